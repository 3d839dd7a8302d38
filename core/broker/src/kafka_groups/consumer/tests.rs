//! The `consumer` protocol, without a node.

use proptest::prelude::*;
use types::Rng;

use super::*;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::consumer_groups::{Assignor, Heartbeat, JOINING, LEAVING, Membership};
use crate::api::kafka::group_config::GroupConfig;
use crate::api::kafka::groups::GroupError::*;
use crate::api::kafka::groups::{GroupReply, GroupState, Identity};
use crate::kafka_groups::machine::Effects;
use crate::kafka_groups::watches::{Shape, Watches};

const REQUEST: RequestId = RequestId { connection: ConnectionId(1), number: 1 };

#[derive(Default)]
struct World {
    group: Consumer,
    now: Instant,
    topics: Watches,
    wake_at: Option<Instant>,
    stores: usize,
}

fn topic(id: u8) -> TopicName {
    TopicName::new(format!("t{id}").as_bytes()).unwrap()
}

/// A client, as the heartbeat that it will send next. An id such as `host/2` is that of a static member.
fn client(id: &str, topics: &[u8]) -> Heartbeat {
    Heartbeat {
        member: Identity { id: id.into(), instance: id.split_once('/').map(|it| it.0.into()) },
        rebalance_timeout_ms: Some(10_000),
        topics: Some(topics.iter().copied().map(topic).collect()),
        owned: Some(Partitions::new()),
        ..Heartbeat::default()
    }
}

fn numbers(client: &Heartbeat) -> Vec<u32> {
    client.owned.iter().flatten().map(|(_, number)| *number).collect()
}

impl World {
    /// Clients that have settled on topic 0.
    fn stable<const N: usize>(partitions: u32, ids: [&str; N]) -> (Self, [Heartbeat; N]) {
        let mut world = Self::default();
        let mut clients = ids.map(|id| client(id, &[0]));
        world.set_topic(0, partitions, false);
        world.settle(&mut clients);
        (world, clients)
    }

    fn run(&mut self, work: impl FnOnce(&mut Consumer, &mut Step<'_>)) -> Effects {
        let before = self.group.to_row();
        let config = &GroupConfig::default();
        let effects = Effects::default();
        let mut step =
            Step { now: self.now, room: 1 << 20, rng: Rng::new(0), config, topics: &self.topics, effects };
        work(&mut self.group, &mut step);
        assert!(step.effects.must_store || self.group.to_row() == before, "a change must be stored");
        self.stores += usize::from(step.effects.must_store);
        self.wake_at = Instant::earliest([self.wake_at, step.effects.wake_at]);
        step.effects
    }

    fn set_topic(&mut self, id: u8, partitions: u32, is_elastic: bool) {
        self.topics
            .set(topic(id), Some(Shape { id: TopicId(id.into()), partitions, is_elastic, last_split: 0 }));
        self.run(Consumer::on_topics_changed);
    }

    /// Sends a heartbeat, whose reply the client does not see.
    fn send(&mut self, beat: &Heartbeat) -> Result<Membership, GroupError> {
        let mut result = Ok(false);
        let mut effects = self.run(|group, step| {
            result = group.admit(step, REQUEST, &"user".into(), beat);
            if result == Ok(true) {
                group.on_topics_changed(step);
                result = group.reconcile(step, REQUEST, beat).map(|()| true);
            }
        });
        result?;
        match (effects.replies.pop(), effects.announcements.pop()) {
            (None, Some((_, GroupReply::Member(it)))) => Ok(it),
            (Some((_, GroupReply::Member(it))), None)
                if it.epoch == beat.epoch && it.assignment.is_none() =>
            {
                Ok(it)
            }
            other => panic!("news must wait until they are stored: {other:?}"),
        }
    }

    /// The client obeys the reply. Returns its partition numbers.
    fn beat(&mut self, client: &mut Heartbeat) -> Vec<u32> {
        let reply = self.send(client).unwrap();
        (client.epoch, client.owned) = (reply.epoch, reply.assignment);
        numbers(client)
    }

    fn settle(&mut self, clients: &mut [Heartbeat]) {
        (0..5).for_each(|_| clients.iter_mut().for_each(|client| drop(self.beat(client))));
        assert_eq!(self.group.state(), GroupState::Stable);
    }

    fn advance(&mut self, seconds: u64) {
        let until = self.now.plus(Duration::from_secs(seconds));
        while let Some(at) = self.wake_at.take_if(|at| *at <= until) {
            self.now = at;
            self.run(Consumer::on_timer);
        }
        self.now = until;
    }

    fn fail_over(&mut self) {
        (self.group, self.wake_at) = (Consumer::from_row(self.group.to_row()).unwrap(), None);
        self.run(Consumer::on_timer);
        self.run(Consumer::on_topics_changed);
    }

    fn commit(&self, member: &str, generation: i32, partition: u32) -> Result<(), GroupError> {
        let mut by = Committer {
            member: member.into(),
            instance: None,
            generation,
            knows_member_epochs: true,
            leader_epoch: None,
            topic_id: None,
            transaction: None,
        };
        by.generation = self.group.epoch_of_commit(&by, &topic(0), [partition].into_iter())?;
        self.group.check_commit(&by)
    }
}

/// A heartbeat that reports nothing.
fn bare(client: &Heartbeat) -> Heartbeat {
    Heartbeat { member: client.member.clone(), epoch: client.epoch, ..Heartbeat::default() }
}

#[test]
fn partition_moves_only_after_its_release() {
    let (mut world, [mut a]) = World::stable(2, ["a"]);
    let mut b = client("b", &[0]);
    assert!(world.beat(&mut b).is_empty());
    assert_eq!(world.send(&bare(&a)).unwrap().assignment, Some([(TopicId(0), 0)].into()));
    assert_eq!(world.send(&bare(&a)).unwrap().assignment, None);
    assert_eq!((world.beat(&mut a), a.epoch), (vec![0], 1));
    world.fail_over();
    assert!(world.beat(&mut b).is_empty());
    assert_eq!(world.commit("a", 1, 1), Ok(()));

    assert_eq!((world.beat(&mut a), a.epoch), (vec![0], 2));
    assert_eq!(world.send(&bare(&b)).unwrap().assignment, Some([(TopicId(0), 1)].into()));
    assert_eq!(world.commit("a", 1, 1), Err(StaleEpoch));
    assert_eq!(world.commit("a", 1, 0), Ok(()));
    assert_eq!(world.commit("a", 3, 0), Err(StaleEpoch));
    assert_eq!(world.commit("", -1, 0), Err(UnknownMember));

    world.send(&Heartbeat { epoch: LEAVING, ..b }).unwrap();
    assert_eq!(world.beat(&mut a), [0, 1]);
    assert_eq!(world.commit("a", 1, 1), Err(StaleEpoch), "another member had it in between");
}

#[test]
fn member_that_keeps_its_epoch_cannot_commit_what_it_has_released() {
    let (mut world, [mut a]) = World::stable(3, ["a"]);
    let mut b = client("b", &[0]);
    world.beat(&mut b);
    assert_eq!(world.beat(&mut a), [0, 1]);
    world.beat(&mut client("c", &[0]));
    assert_eq!((world.beat(&mut a), a.epoch), (vec![0], 1));
    assert_eq!(world.beat(&mut b), [2]);
    world.fail_over();
    assert_eq!([0, 1, 2].map(|it| world.commit("a", 1, it)), [Ok(()), Ok(()), Err(StaleEpoch)]);
}

#[test]
fn members_that_are_silent_or_do_not_release_are_removed() {
    let (mut world, [a]) = World::stable(2, ["a"]);
    let mut b = client("b", &[0]);
    world.beat(&mut b);
    for _ in 0..10 {
        world.send(&a).unwrap();
        world.advance(1);
    }
    assert_eq!(world.send(&a), Err(UnknownMember));
    assert_eq!(world.beat(&mut b), [0, 1]);
    world.advance(44);
    assert_eq!(world.group.state(), GroupState::Stable);
    world.advance(1);
    assert_eq!((world.group.state(), world.group.roster.bytes()), (GroupState::Empty, 0));

    assert_eq!(world.beat(&mut client("a", &[0])), [0, 1]);
    assert_eq!(world.commit("a", a.epoch, 0), Err(StaleEpoch));
}

#[test]
fn only_a_member_that_missed_one_reply_may_use_an_old_epoch() {
    let (mut world, [a, _]) = World::stable(2, ["a", "b"]);
    let old = Heartbeat { epoch: 1, ..a.clone() };
    assert_eq!(world.send(&old).unwrap().epoch, 2);
    assert_eq!(world.send(&bare(&old)), Err(FencedEpoch));
    assert_eq!(world.send(&Heartbeat { owned: Some([(TopicId(0), 1)].into()), ..old }), Err(FencedEpoch));
    assert_eq!(world.send(&Heartbeat { epoch: 3, ..a }), Err(FencedEpoch));
}

#[test]
fn static_member_restarts_without_a_rebalance() {
    let (mut world, [old, mut b]) = World::stable(2, ["a/1", "b"]);
    let mut new = client("a/2", &[0]);
    assert_eq!(world.send(&new), Err(UnreleasedInstance));
    world.send(&Heartbeat { epoch: RESTARTING, ..bare(&old) }).unwrap();
    world.fail_over();
    assert_eq!(world.send(&old), Err(FencedEpoch));
    assert_eq!(world.commit("a/1", old.epoch, 0), Err(StaleEpoch));
    assert_eq!(world.beat(&mut b), [1]);
    assert_eq!((world.beat(&mut new), new.epoch), (vec![0], old.epoch));
    assert_eq!(world.send(&old), Err(FencedInstance));
}

#[test]
fn new_coordinator_changes_nothing_while_its_view_is_missing_or_old() {
    let (mut world, mut clients) = World::stable(4, ["a", "b"]);
    (world.topics, world.stores) = Default::default();
    world.fail_over();
    world.settle(&mut clients);
    world.set_topic(0, 3, false);
    world.settle(&mut clients);
    assert_eq!(world.stores, 0);
    world.topics.set(topic(0), None);
    assert!(world.beat(&mut clients[0]).is_empty());
}

#[test]
fn partition_of_a_split_waits_for_the_reader_of_its_keys() {
    for is_elastic in [false, true] {
        let (mut world, [mut a, mut b]) = World::stable(1, ["a", "b"]);
        world.set_topic(0, 2, is_elastic);
        world.fail_over();
        assert_eq!(world.beat(&mut a).is_empty(), is_elastic);
        assert_eq!(world.beat(&mut b).is_empty(), is_elastic);
        assert_eq!([world.beat(&mut a), world.beat(&mut b)], [[0], [1]]);
    }
}

#[test]
fn large_group_assigns_once_a_second_and_within_its_room() {
    let (mut world, [mut a]) = World::stable(2000, ["a"]);
    let mut b = client("b", &[0]);
    world.beat(&mut b);
    assert_eq!((world.group.state(), b.epoch), (GroupState::Assigning, 1));
    world.advance(1);
    assert_eq!(world.beat(&mut a).len(), 1000);
    world.set_topic(0, 16_000, false);
    assert_eq!(world.send(&a), Err(Unavailable));
}

#[test]
fn range_gives_a_member_the_same_run_of_each_topic() {
    let mut world = World::default();
    let mut clients = ["a", "z/1"].map(|id| client(id, &[0, 1]));
    clients[0].assignor = Some(Assignor::Range);
    (0..2).for_each(|id| world.set_topic(id, 3, false));
    world.settle(&mut clients);
    assert_eq!(clients.each_ref().map(numbers), [vec![2, 2], vec![0, 1, 0, 1]]);
}

#[test]
fn uniform_moves_only_what_a_new_member_needs() {
    let mut world = World::default();
    let mut clients = vec![client("0", &[0, 1])];
    (0..2).for_each(|id| world.set_topic(id, 6, false));
    world.settle(&mut clients);
    for count in 2..8 {
        let before = clients.clone();
        clients.push(client(&count.to_string(), &[0, 1]));
        world.settle(&mut clients);
        assert_eq!(numbers(&clients[count - 1]).len(), 12 / count);
        for (before, after) in before.into_iter().zip(clients.clone()) {
            assert!(after.owned.unwrap().is_subset(&before.owned.unwrap()));
        }
    }
}

proptest! {
    #[test]
    fn partition_never_has_two_readers_and_finally_has_one(
        steps in prop::collection::vec((0..12_u8, 0..3_u8, 0..8_u8), 0..50),
    ) {
        let mut world = World::default();
        let mut counts = [1; 3];
        let mut clients = ["a", "b", "c/1"].map(|id| client(id, &[0, 1, 2]));
        let restart = |it: &mut Heartbeat| (it.epoch, it.owned) = (JOINING, Some(Partitions::new()));
        let beat = |world: &mut World, it: &mut Heartbeat| match world.send(it) {
            Ok(reply) => (it.epoch, it.owned) = (reply.epoch, reply.assignment),
            Err(_) => restart(it),
        };
        (0..3).for_each(|id| world.set_topic(id, 1, false));
        for (action, index, bits) in steps {
            let client = &mut clients[usize::from(index)];
            let count = &mut counts[usize::from(index)];
            match action {
                0 => client.topics = Some((0..3).filter(|id| bits >> id & 1 == 1).map(topic).collect()),
                1 => world.fail_over(),
                2 => drop(world.send(client)),
                3 => {
                    client.epoch = if client.member.instance.is_some() { RESTARTING } else { LEAVING };
                    drop(world.send(client));
                    restart(client);
                }
                4 => {
                    *count += u32::from(bits);
                    world.set_topic(index, *count, index == 0);
                }
                _ => beat(&mut world, client),
            }
            let mut read = Partitions::new();
            prop_assert!(clients.iter().flat_map(|it| it.owned.iter().flatten()).all(|it| read.insert(*it)));
        }
        clients.iter_mut().for_each(|client| beat(&mut world, client));
        world.settle(&mut clients);
        for (id, count) in (0..).zip(counts) {
            let subscribers = || clients.iter().filter(|it| it.topics.as_ref().unwrap().contains(&topic(id)));
            let Some(lightest) = subscribers().map(|it| numbers(it).len()).min() else { continue };
            for partition in (0..count).map(|number| (TopicId(id.into()), number)) {
                let reader = subscribers().find(|it| it.owned.as_ref().unwrap().contains(&partition));
                prop_assert!(reader.is_some_and(|it| numbers(it).len() <= lightest + 1));
            }
        }
    }
}
