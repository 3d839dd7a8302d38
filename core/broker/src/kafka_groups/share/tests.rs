//! The members of a share group, without a node.

use types::{Rng, TopicId};

use super::*;
use crate::api::event::ConnectionId;
use crate::api::kafka::consumer_groups::JOINING;
use crate::api::kafka::group_config::GroupConfig;
use crate::kafka_groups::machine::Effects;
use crate::kafka_groups::watches::{Shape, Watches};

const REQUEST: RequestId = RequestId { connection: ConnectionId(1), number: 1 };
const RULES: Rules = Rules {
    heartbeat_interval: Duration::from_secs(5),
    session_timeout: Duration::from_secs(45),
    members_max: 2,
};

struct World {
    group: Share,
    now: Instant,
    room: usize,
    topics: Watches,
    wake_at: Option<Instant>,
}

fn name(name: &str) -> TopicName {
    TopicName::new(name.as_bytes()).unwrap()
}

fn beat(member: &str, epoch: i32) -> Heartbeat {
    Heartbeat { member: member.into(), epoch, ..Heartbeat::default() }
}

fn join(member: &str) -> Heartbeat {
    Heartbeat { topics: Some([name("t")].into()), ..beat(member, JOINING) }
}

fn only_t(id: u128, partitions: u32) -> Topics {
    [(name("t"), Topic { id: TopicId(id), partitions })].into()
}

impl World {
    /// The topic `t` has the id 1 and two partitions.
    fn new() -> Self {
        let mut world = Self {
            group: Share::default(),
            now: Instant(0),
            room: 1 << 20,
            topics: Watches::default(),
            wake_at: None,
        };
        world.set_topic(1, 2);
        world
    }

    fn set_topic(&mut self, id: u128, partitions: u32) {
        self.topics
            .set(name("t"), Some(Shape { id: TopicId(id), partitions, is_elastic: true, last_split: 0 }));
    }

    fn run(
        &mut self,
        work: impl FnOnce(&mut Share, &mut Step<'_>) -> Result<(), GroupError>,
    ) -> Result<Effects, GroupError> {
        let before = self.group.to_row();
        let config = &GroupConfig::default();
        let effects = Effects::default();
        let mut step =
            Step { now: self.now, room: self.room, rng: Rng::new(0), config, topics: &self.topics, effects };
        let result = work(&mut self.group, &mut step);
        assert!(step.effects.must_store || self.group.to_row() == before, "a change must be stored");
        assert!(step.effects.assigned.is_empty(), "a split must not interrupt a share group");
        self.wake_at = Instant::earliest([self.wake_at, step.effects.wake_at]);
        result.map(|()| step.effects)
    }

    fn send(&mut self, beat: &Heartbeat) -> Result<Membership, GroupError> {
        let mut effects = self.run(|group, step| {
            group.admit(step, beat, RULES)?;
            group.reconcile(step, REQUEST, beat, RULES);
            Ok(())
        })?;
        match (effects.replies.pop(), effects.announcements.pop()) {
            (None, Some((_, GroupReply::ShareMember(membership)))) => Ok(membership),
            (Some((_, GroupReply::ShareMember(membership))), None) if membership.epoch == beat.epoch => {
                Ok(membership)
            }
            other => panic!("news must wait until they are stored: {other:?}"),
        }
    }

    /// Sends a heartbeat as a connection does that finds every row.
    fn send_and_prepare(&mut self, first: &Heartbeat) -> Membership {
        let membership = self.send(first).unwrap();
        if membership.withheld.is_empty() {
            return membership;
        }
        let ready = membership.withheld.values().map(|topic| topic.id).collect();
        self.send(&Heartbeat { ready, ..beat(&first.member, first.epoch) }).unwrap()
    }

    fn on_timer(&mut self) {
        let timer = |group: &mut Share, step: &mut Step<'_>| {
            group.on_timer(step);
            Ok(())
        };
        self.run(timer).unwrap();
    }

    fn advance(&mut self, time: Duration) {
        let until = self.now.plus(time);
        while let Some(at) = self.wake_at.filter(|at| *at <= until) {
            self.now = at;
            self.wake_at = None;
            self.on_timer();
        }
        self.now = until;
    }

    /// Another node loads the group, but none of its topics yet.
    fn fail_over(&mut self) {
        self.group = Share::from_row(self.group.to_row()).unwrap();
        self.topics = Watches::default();
        self.wake_at = None;
        self.on_timer();
    }

    fn hold(&mut self) -> Result<(), GroupError> {
        self.run(|group, step| group.hold(step, REQUEST)).map(drop)
    }

    fn release(&mut self) {
        let release = |group: &mut Share, step: &mut Step<'_>| {
            group.release(step, REQUEST);
            Ok(())
        };
        self.run(release).unwrap();
    }
}

#[test]
fn topic_is_withheld_from_each_member_until_its_row_is_reported() {
    let mut world = World::new();
    assert_eq!(world.send_and_prepare(&join("a")).assigned, only_t(1, 2));
    let second = world.send(&join("b")).unwrap();
    assert_eq!(second.withheld, only_t(1, 2));
    assert!(second.assigned.is_empty());
    let other_topic = Heartbeat { ready: [TopicId(9)].into(), ..beat("b", second.epoch) };
    assert_eq!(world.send(&other_topic), Ok(second.clone()));
    assert_eq!(world.send_and_prepare(&beat("b", second.epoch)).assigned, only_t(1, 2));
}

#[test]
fn assignment_follows_growth_recreation_and_deletion() {
    let mut world = World::new();
    let joined = world.send_and_prepare(&join("a"));
    world.set_topic(1, 3);
    let grown = world.send(&beat("a", joined.epoch)).unwrap();
    assert_eq!(grown.assigned, only_t(1, 3));
    assert_ne!(grown.epoch, joined.epoch);

    world.set_topic(2, 1);
    let replaced = world.send(&beat("a", grown.epoch)).unwrap();
    assert!(replaced.assigned.is_empty());
    assert_eq!(replaced.withheld, only_t(2, 1));
    let prepared = world.send_and_prepare(&beat("a", replaced.epoch));
    assert_eq!(prepared.assigned, only_t(2, 1));

    world.topics.set(name("t"), None);
    let deleted = world.send(&beat("a", prepared.epoch)).unwrap();
    assert!(deleted.assigned.is_empty() && deleted.withheld.is_empty());
}

#[test]
fn lost_reply_fences_nobody_but_an_older_epoch_is_fenced() {
    let mut world = World::new();
    let joined = world.send_and_prepare(&join("a"));
    // This raises the member's epoch twice.
    world.set_topic(2, 1);
    let lost = world.send_and_prepare(&beat("a", joined.epoch));
    assert_eq!(world.send(&beat("a", joined.epoch)), Ok(lost.clone()));

    world.set_topic(2, 2);
    let current = world.send(&beat("a", lost.epoch)).unwrap();
    for epoch in [joined.epoch, current.epoch + 1] {
        assert_eq!(world.send(&beat("a", epoch)), Err(GroupError::FencedEpoch));
    }
    assert_eq!(world.send(&join("a")).unwrap().assigned, only_t(2, 2));
}

#[test]
fn repeat_of_a_join_does_not_bring_back_a_member_that_has_left() {
    let mut world = World::new();
    world.send(&join("a")).unwrap();
    world.run(|group, step| group.leave(step, REQUEST, "a")).unwrap();
    let repeat = Heartbeat { ready: [TopicId(1)].into(), ..beat("a", JOINING) };
    assert_eq!(world.send(&repeat), Err(GroupError::UnknownMember));
    assert_eq!(world.group.roster.bytes(), 0);
}

#[test]
fn new_coordinator_changes_nothing_and_restarts_the_sessions() {
    let mut world = World::new();
    let kept = world.send_and_prepare(&join("a"));
    let silent = world.send_and_prepare(&join("b"));
    world.advance(Duration::from_secs(40));
    world.fail_over();
    world.advance(Duration::from_secs(40));
    assert_eq!(world.send(&beat("a", kept.epoch)), Ok(kept.clone()));
    world.set_topic(1, 1);
    assert_eq!(world.send(&beat("a", kept.epoch)), Ok(kept), "this node's view of the topic is older");
    assert_eq!(world.group.roster.len(), 2);

    world.advance(Duration::from_secs(5));
    assert_eq!(world.send(&beat("b", silent.epoch)), Err(GroupError::UnknownMember));
    assert_eq!(world.group.roster.len(), 1);
}

#[test]
fn members_and_their_memory_are_limited() {
    let mut world = World::new();
    let first = world.send(&join("a")).unwrap();
    world.room = 0;
    assert_eq!(world.send(&join("b")), Err(GroupError::Unavailable));
    let wider = Heartbeat { topics: Some([name("t"), name("u")].into()), ..beat("a", first.epoch) };
    assert_eq!(world.send(&wider), Err(GroupError::Unavailable));
    assert_eq!(world.send_and_prepare(&beat("a", first.epoch)).assigned, only_t(1, 2));

    world.room = 1 << 20;
    world.send(&join("b")).unwrap();
    assert_eq!(world.send(&join("c")), Err(GroupError::Full));
    assert!(world.send(&join("b")).is_ok());
}

#[test]
fn holds_keep_members_out_until_all_are_released_or_time_out() {
    let mut world = World::new();
    world.hold().unwrap();
    world.hold().unwrap();
    world.release();
    world.fail_over();
    world.advance(HOLD_TIMEOUT / 2);
    assert_eq!(world.send(&join("a")), Err(GroupError::Unavailable));
    world.advance(HOLD_TIMEOUT / 2);
    assert!(world.send(&join("a")).is_ok());
    assert_eq!(world.hold(), Err(GroupError::NonEmpty));

    world.run(|group, step| group.leave(step, REQUEST, "a")).unwrap();
    world.hold().unwrap();
    world.release();
    assert!(world.send(&join("a")).is_ok());
}
