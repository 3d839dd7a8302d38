//! The classic protocol, without a node.

use std::time::Duration;

use types::{Rng, TopicId};

use super::*;
use crate::api::event::ConnectionId;
use crate::api::kafka::group_config::GroupConfig;
use crate::api::kafka::groups::GroupError::*;
use crate::api::kafka::groups::{Client, Join, Joined};
use crate::kafka_groups::machine::Effects;
use crate::kafka_groups::watches::{Shape, Watches};

#[derive(Default)]
struct World {
    group: Classic,
    now: Instant,
    config: GroupConfig,
    topics: Watches,
    calls: u64,
    wake_at: Option<Instant>,
    row: Option<StoredGroup>,
    replies: SortedMap<RequestId, GroupReply>,
    causes: Vec<Cause>,
}

impl World {
    /// A stable group in generation 1. The leader is returned first.
    fn stable<const N: usize>(joins: [Join; N]) -> (Self, [Joined; N]) {
        let mut world = Self::default();
        let requests = joins.map(|join| world.join(join));
        world.advance(3);
        let mut members = requests.map(|request| world.joined(request));
        members.sort_by_key(|it| it.member != it.leader);
        for member in &members {
            world.sync(member);
        }
        assert_eq!((world.group.state(), world.causes.drain(..).count()), (Stable, 1));
        (world, members)
    }

    fn run<T>(&mut self, work: impl FnOnce(&mut Classic, &mut Step<'_>) -> T) -> T {
        self.calls += 1;
        let rng = Rng::new(self.calls);
        let effects = Effects::default();
        let mut step =
            Step { now: self.now, room: 10_000, rng, config: &self.config, topics: &self.topics, effects };
        let result = work(&mut self.group, &mut step);
        if !step.effects.announcements.is_empty() {
            self.group.on_announced(&mut step);
        }
        let Effects { replies, announcements, must_store, wake_at, changes, .. } = step.effects;
        for (request, reply) in replies.into_iter().chain(announcements) {
            assert_eq!(self.replies.insert(request, reply), None, "a request has one reply");
        }
        if must_store {
            self.row = Some(self.group.to_row());
        }
        self.wake_at = Instant::earliest([self.wake_at, wake_at]);
        self.causes.extend(changes.into_iter().filter_map(|change| match change {
            Change::Rebalancing { cause, is_first: true, .. } => Some(cause),
            _ => None,
        }));
        result
    }

    fn send(
        &mut self,
        work: impl FnOnce(&mut Classic, &mut Step<'_>, RequestId) -> Result<(), GroupError>,
    ) -> RequestId {
        let id = RequestId { connection: ConnectionId(1), number: self.calls };
        self.run(|group, step| {
            work(group, step, id).unwrap_or_else(|it| step.reply(id, GroupReply::Failed(it)))
        });
        id
    }

    fn advance(&mut self, seconds: u64) {
        let until = self.now.plus(Duration::from_secs(seconds));
        while let Some(at) = self.wake_at.take_if(|at| *at <= until) {
            self.now = at;
            self.run(Classic::on_timer);
        }
        self.now = until;
    }

    fn fail_over(&mut self) {
        self.replies
            .extend(self.group.parked().into_iter().map(|id| (id, GroupReply::Failed(NotCoordinator))));
        self.group =
            self.row.clone().map(|row| Classic::from_row(row, self.now).unwrap()).unwrap_or_default();
        self.wake_at = None;
        self.run(Classic::on_timer);
    }

    fn join(&mut self, join: Join) -> RequestId {
        self.send(|group, step, id| group.join(step, id, &"user".into(), join))
    }

    #[track_caller]
    fn joined(&self, request: RequestId) -> Joined {
        match self.replies.get(&request) {
            Some(GroupReply::Joined(joined)) => joined.clone(),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn join_now(&mut self, join: Join) -> Joined {
        let request = self.join(join);
        self.joined(request)
    }

    /// A leader gives each member one partition.
    fn sync(&mut self, member: &Joined) -> RequestId {
        let assignments =
            member.members.iter().zip(0..).map(|((it, _), at)| (it.id.clone(), assignment(at))).collect();
        let sync = SyncGroup {
            member: who(member),
            generation: member.generation,
            assignments,
            ..SyncGroup::default()
        };
        self.send(|group, step, id| group.sync(step, id, sync))
    }

    fn leave(&mut self, member: Identity) -> RequestId {
        self.send(|group, step, id| {
            group.leave(step, id, vec![(member, None)]);
            Ok(())
        })
    }

    fn heartbeat(&mut self, member: &Joined) -> Result<(), GroupError> {
        self.run(|group, step| group.heartbeat(step, &who(member), member.generation))
    }

    fn commit(&mut self, member: &str, instance: Option<&str>, generation: i32) -> Result<(), GroupError> {
        let by = Committer {
            member: member.into(),
            instance: instance.map(Arc::from),
            generation,
            knows_member_epochs: false,
            leader_epoch: None,
            topic_id: None,
            transaction: None,
        };
        self.run(|group, step| group.check_commit(step, &by))
    }
}

fn topic() -> TopicName {
    TopicName::new(b"t").unwrap()
}

fn assignment(partition: i32) -> Bytes {
    kafka::consumer::assignment(&[("t", vec![partition])])
}

fn who(member: &Joined) -> Identity {
    Identity { id: member.member.clone(), instance: None }
}

fn offering(protocols: &[&str]) -> Join {
    Join {
        member: Identity::default(),
        client: Client::default(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".into(),
        protocols: protocols.iter().map(|name| ((*name).into(), name.to_string().into())).collect(),
        topics: vec![topic()],
        reason: None,
        can_retry_with_id: false,
        can_skip_assignment: false,
    }
}

fn new() -> Join {
    offering(&["range"])
}

fn again(member: &Joined) -> Join {
    Join { member: who(member), ..new() }
}

fn instance(name: &str) -> Join {
    Join {
        member: Identity { id: "".into(), instance: Some(name.into()) },
        session_timeout_ms: 100_000,
        ..new()
    }
}

#[test]
fn each_early_member_extends_the_initial_delay_up_to_the_rebalance_timeout() {
    let mut world = World::default();
    for _ in 0..15 {
        assert!(world.replies.is_empty());
        world.join(new());
        world.advance(2);
    }
    assert_eq!((world.replies.len(), world.group.generation()), (15, 1));
}

#[test]
fn most_preferred_common_protocol_wins_and_unfit_joins_change_nothing() {
    let (mut world, [leader, follower, _]) =
        World::stable([offering(&["x", "a", "b"]), offering(&["x", "b", "a"]), offering(&["b", "a"])]);
    assert_eq!((&*leader.protocol, leader.members.len(), follower.members.len()), ("b", 3, 0));
    assert!(leader.members.iter().all(|(_, metadata)| metadata == "b"));
    for (join, error) in [
        (offering(&["x"]), InconsistentProtocol),
        (offering(&[]), InconsistentProtocol),
        (Join { protocol_type: "connect".into(), ..offering(&["a"]) }, InconsistentProtocol),
        (Join { session_timeout_ms: 5999, ..offering(&["a"]) }, InvalidSessionTimeout),
        (Join { session_timeout_ms: 1_800_001, ..offering(&["a"]) }, InvalidSessionTimeout),
        (
            Join { member: Identity { id: "made-up".into(), instance: None }, ..offering(&["a"]) },
            UnknownMember,
        ),
        (Join { protocols: vec![("a".into(), vec![0; 10_000].into())], ..new() }, Unavailable),
    ] {
        let request = world.join(join);
        assert_eq!((&world.replies[&request], world.group.state()), (&GroupReply::Failed(error), Stable));
    }
}

#[test]
fn only_members_of_the_current_generation_commit() {
    let (mut world, [old]) = World::stable([new()]);
    assert_eq!(world.commit("", None, -1), Err(UnknownMember));
    world.join(new());
    assert_eq!(
        (world.heartbeat(&old), world.commit(&old.member, None, 1)),
        (Err(RebalanceInProgress), Ok(()))
    );
    let current = world.join_now(again(&old));
    assert_eq!(world.commit(&old.member, None, 2), Err(RebalanceInProgress));
    world.sync(&current);
    assert_eq!([1, 2].map(|it| world.commit(&old.member, None, it)), [Err(IllegalGeneration), Ok(())]);
    world.advance(10);
    assert_eq!(
        (world.commit(&old.member, None, 2), world.commit("", None, -1)),
        (Err(UnknownMember), Ok(()))
    );
    assert_eq!(world.causes, [Cause::MemberJoined, Cause::SessionExpired]);
}

#[test]
fn parked_member_outlasts_a_leader_that_only_sends_heartbeats() {
    for stalls_in_sync in [false, true] {
        let (mut world, [mut leader]) = World::stable([new()]);
        let mut parked = world.join(new());
        if stalls_in_sync {
            leader = world.join_now(again(&leader));
            parked = world.sync(&world.joined(parked));
        }
        for _ in 0..6 {
            assert!(world.heartbeat(&leader) != Err(UnknownMember) && !world.replies.contains_key(&parked));
            world.advance(5);
        }
        assert_eq!((world.heartbeat(&leader), world.group.roster.len()), (Err(UnknownMember), 1));
        assert_eq!(world.replies[&parked] == GroupReply::Failed(RebalanceInProgress), stalls_in_sync);
    }
}

#[test]
fn follower_causes_a_rebalance_only_with_new_metadata() {
    let (mut world, [_, follower]) = World::stable([new(), new()]);
    assert_eq!(world.join_now(again(&follower)), follower);
    world.join(Join {
        protocols: vec![("range".into(), "fewer owned partitions".into())],
        ..again(&follower)
    });
    assert_eq!(world.causes, [Cause::MemberRejoined]);
}

#[test]
fn restarted_static_leader_keeps_its_assignment_and_fences_its_former_self() {
    for can_skip_assignment in [false, true] {
        let (mut world, [former]) = World::stable([instance("a")]);
        let current = world.join_now(Join { can_skip_assignment, ..instance("a") });
        assert_eq!([current.leader == current.member, current.skip_assignment], [can_skip_assignment; 2]);
        world.fail_over();
        let sync = world.sync(&Joined { members: Vec::new(), ..current });
        assert!(
            matches!(&world.replies[&sync], GroupReply::Synced { assignment: it, .. } if *it == assignment(0))
        );
        assert_eq!(world.commit(&former.member, Some("a"), 1), Err(FencedInstance));
        world.join(Join { topics: Vec::new(), ..instance("a") });
        assert_eq!(world.causes, [Cause::SubscriptionChanged]);
    }
}

#[test]
fn absent_static_member_keeps_its_place_until_it_is_removed() {
    let (mut world, _) = World::stable([instance("a")]);
    let request = world.join(new());
    world.advance(30);
    assert_eq!(world.joined(request).members.len(), 2);
    for expected in [Ok(()), Err(UnknownMember)] {
        let request = world.leave(instance("a").member);
        assert_eq!(world.replies[&request], GroupReply::Left(vec![expected]));
    }
}

#[test]
fn split_causes_one_rebalance_even_if_it_happens_during_a_failover() {
    let (mut world, [member]) = World::stable([new()]);
    for (is_elastic, expected) in [(false, Ok(())), (true, Err(RebalanceInProgress))] {
        world.topics.set(topic(), Some(Shape { id: TopicId(1), partitions: 2, is_elastic, last_split: 0 }));
        world.fail_over();
        world.run(Classic::on_topics_changed);
        assert_eq!(world.heartbeat(&member), expected);
    }
    // This leader goes on assigning only partition 0.
    let member = world.join_now(again(&member));
    world.sync(&member);
    assert_eq!((world.group.state(), world.causes), (Stable, vec![Cause::PartitionsChanged]));
}

#[test]
fn rebalance_is_repeated_while_a_new_partition_is_unassigned() {
    // The leader learns of the split in its nth rebalance, or never.
    for (learns_in, fails_over, expected) in [(1, true, 1), (3, false, 3), (3, true, 3), (99, false, 9)] {
        let (mut world, [mut member]) = World::stable([new()]);
        world
            .topics
            .set(topic(), Some(Shape { id: TopicId(1), partitions: 2, is_elastic: true, last_split: 0 }));
        world.run(Classic::on_topics_changed);
        for _ in 0..3600 {
            if world.heartbeat(&member).is_err() {
                member = world.join_now(again(&member));
                let last = i32::from(world.causes.len() >= learns_in);
                let sync = SyncGroup {
                    member: who(&member),
                    generation: member.generation,
                    assignments: vec![(member.member.clone(), assignment(last))],
                    ..SyncGroup::default()
                };
                world.send(|group, step, id| group.sync(step, id, sync));
                if fails_over {
                    world.fail_over();
                }
            }
            world.advance(1);
        }
        assert_eq!(world.causes, vec![Cause::PartitionsChanged; expected]);
    }
}

#[test]
fn any_history_answers_every_request_reuses_no_generation_and_leaks_nothing() {
    for seed in 0..100 {
        let mut world = World::default();
        let mut rng = Rng::new(seed);
        let mut sent = Vec::new();
        for _ in 0..100 {
            let generation = world.group.generation();
            let joined = world.replies.values().rev().filter_map(|reply| match reply {
                GroupReply::Joined(joined) => Some(joined.clone()),
                _ => None,
            });
            let member = { joined }.nth(rng.u64() as usize % 3);
            match (rng.u64() % 12, member) {
                (0, _) => sent.push(world.join(Join { can_retry_with_id: rng.u64() & 1 == 0, ..new() })),
                (1, _) => sent.push(world.join(instance(["a", "b"][rng.u64() as usize % 2]))),
                (2..=4, Some(member)) => sent.push(world.join(again(&member))),
                (5..=7, Some(member)) => sent.push(world.sync(&member)),
                (8, Some(member)) => sent.push(world.leave(who(&member))),
                (9, _) => world.fail_over(),
                _ => world.advance(rng.u64() % 12),
            }
            assert!(world.group.generation() >= generation, "seed {seed}");
        }
        world.advance(600);
        assert_eq!(Vec::from_iter(world.replies.into_keys()), sent, "seed {seed}");
        assert_eq!((world.group.state(), world.group.roster.bytes()), (Empty, 0), "seed {seed}");
    }
}
