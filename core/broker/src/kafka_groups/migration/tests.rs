//! Members of both protocols in one group, without a node.

use std::time::Duration;

use bytes::Bytes;
use kafka::consumer;
use proptest::prelude::*;
use types::collections::SortedMap;
use types::{Instant, ProducerEpoch, ProducerId, Rng, TopicId, TopicName};

use self::Kind::{Cooperative, Eager, Modern};
use super::*;
use crate::api::event::ConnectionId;
use crate::api::kafka::consumer_groups::{LEAVING, MigrationPolicy, RESTARTING};
use crate::api::kafka::group_config::GroupConfig;
use crate::api::kafka::groups::{Committer, GroupReply, GroupState, Identity, Joined, SyncGroup};
use crate::api::kafka::transactions::{IdDigest, InTransaction, Producer};
use crate::kafka_groups::machine::Effects;
use crate::kafka_groups::watches::{Shape, Watches};

const TOPIC: TopicId = TopicId(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Eager,
    Cooperative,
    /// Uses the `consumer` protocol.
    Modern,
}

#[derive(Clone, Debug, Default)]
struct Process {
    kind: Kind,
    who: Identity,
    generation: i32,
    owned: Vec<i32>,
    /// Otherwise a classic member must join.
    is_synced: bool,
    joined: Option<Joined>,
    pending: Option<RequestId>,
}

#[derive(Default)]
struct World {
    machine: Machine,
    config: GroupConfig,
    now: Instant,
    topics: Watches,
    partitions: i32,
    last_number: u64,
    replies: SortedMap<RequestId, GroupReply>,
}

fn topic() -> TopicName {
    TopicName::new(b"t").unwrap()
}

fn process(kind: Kind, instance: Option<&str>) -> Process {
    Process {
        kind,
        who: Identity { id: Arc::default(), instance: instance.map(Arc::from) },
        ..Process::default()
    }
}

impl Process {
    fn join(&self) -> Join {
        // Version 1 appends the owned partitions, in the form of an assignment.
        let owned = consumer::assignment(&[("t", self.owned.clone())]);
        let metadata = [&[0_u8, 1][..], &consumer::subscription(&["t"])[2..], &owned[2..]].concat();
        Join {
            member: self.who.clone(),
            client: Default::default(),
            session_timeout_ms: 30_000,
            rebalance_timeout_ms: 10_000,
            protocol_type: consumer::PROTOCOL_TYPE.into(),
            protocols: vec![("any".into(), metadata.into())],
            topics: vec![topic()],
            reason: None,
            can_retry_with_id: true,
            can_skip_assignment: true,
        }
    }

    fn obey(&mut self, reply: GroupReply) {
        match reply {
            GroupReply::Done | GroupReply::Failed(GroupError::UnreleasedInstance) => {}
            GroupReply::MemberIdRequired(id) => self.who.id = id,
            GroupReply::Joined(joined) => {
                self.who.id = joined.member.clone();
                self.generation = joined.generation;
                self.joined = Some(joined);
            }
            GroupReply::Synced { assignment, .. } => {
                let assigned = numbers(consumer::assigned_partitions(&assignment));
                self.is_synced = self.owned.iter().all(|number| assigned.contains(number));
                self.owned = assigned;
            }
            GroupReply::Member(member) => {
                self.generation = member.epoch;
                self.owned =
                    member.assignment.unwrap().iter().map(|(_, number)| number.cast_signed()).collect();
            }
            GroupReply::Failed(GroupError::RebalanceInProgress | GroupError::NotCoordinator) => {
                self.is_synced = false
            }
            GroupReply::Failed(GroupError::UnknownMember) if self.owned.is_empty() => {
                *self = process(self.kind, self.who.instance.as_deref());
            }
            other => panic!("{self:?} got {other:?}"),
        }
    }
}

fn numbers(topics: Option<Vec<(&str, Vec<i32>)>>) -> Vec<i32> {
    topics.unwrap().into_iter().flat_map(|(_, numbers)| numbers).collect()
}

impl World {
    fn stable(partitions: i32, processes: &mut [Process]) -> Self {
        let config = GroupConfig { initial_delay: Duration::ZERO, ..GroupConfig::default() };
        let mut world = Self { config, ..Self::default() };
        world.set_topic(partitions, false);
        world.settle(processes);
        world
    }

    fn run<T>(&mut self, work: impl FnOnce(&mut Machine, &mut Step<'_>) -> T) -> T {
        self.last_number += 1;
        let mut step = Step {
            now: self.now,
            room: 1 << 20,
            rng: Rng::new(self.last_number),
            config: &self.config,
            topics: &self.topics,
            effects: Effects::default(),
        };
        let result = work(&mut self.machine, &mut step);
        self.machine.downgrade_if_due(&mut step);
        self.machine.on_announced(&mut step);
        self.replies.extend(step.effects.replies.into_iter().chain(step.effects.announcements));
        result
    }

    fn set_topic(&mut self, partitions: i32, is_elastic: bool) {
        self.partitions = partitions;
        self.topics.set(
            topic(),
            Some(Shape { id: TOPIC, partitions: partitions.cast_unsigned(), is_elastic, last_split: 0 }),
        );
        self.run(Machine::on_topics_changed);
    }

    fn advance(&mut self, seconds: u64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
        self.run(Machine::on_timer);
    }

    fn fail_over(&mut self) {
        for request in self.machine.parked() {
            self.replies.insert(request, GroupReply::Failed(GroupError::NotCoordinator));
        }
        let (kind, row) = self.machine.to_row();
        self.machine = Machine::from_row(kind, row, self.now).unwrap();
        self.run(Machine::on_timer);
    }

    fn next_request(&self) -> RequestId {
        RequestId { connection: ConnectionId(1), number: self.last_number }
    }

    /// Sends the next request of a process.
    fn send(&mut self, process: &mut Process) -> Result<(), GroupError> {
        let request = self.next_request();
        process.pending = Some(request);
        if process.kind == Modern {
            return self.send_modern(request, process);
        }
        if let Some(joined) = process.joined.take() {
            let sync = SyncGroup {
                member: process.who.clone(),
                generation: joined.generation,
                assignments: self.assign(&joined),
                ..SyncGroup::default()
            };
            return self.run(|machine, step| machine.sync(step, request, sync));
        }
        if process.is_synced {
            self.replies.insert(request, GroupReply::Done);
            return self.run(|machine, step| machine.heartbeat(step, &process.who, process.generation));
        }
        if process.kind == Eager {
            process.owned.clear();
        }
        self.run(|machine, step| machine.join(step, request, &"user".into(), process.join()))
    }

    fn send_modern(&mut self, request: RequestId, process: &mut Process) -> Result<(), GroupError> {
        if process.who.id.is_empty() {
            process.who.id = request.number.to_string().into();
        }
        let beat = Heartbeat {
            member: process.who.clone(),
            epoch: process.generation,
            rebalance_timeout_ms: Some(10_000),
            topics: Some([topic()].into()),
            owned: Some(process.owned.iter().map(|number| (TOPIC, number.cast_unsigned())).collect()),
            ..Heartbeat::default()
        };
        self.run(|machine, step| {
            if !machine.admit(step, request, &"user".into(), &beat)? {
                return Ok(());
            }
            let Machine::Consumer(group) = machine else { panic!("the group is still classic") };
            group.on_topics_changed(step);
            group.reconcile(step, request, &beat)
        })
    }

    /// A leader deals the partitions out in turn, but holds back those that another member owns.
    fn assign(&self, joined: &Joined) -> Vec<(Arc<str>, Bytes)> {
        let mut assignments = Vec::new();
        for (first, (who, _)) in (0..).zip(&joined.members) {
            let others = joined.members.iter().filter(|(other, _)| other != who);
            let taken = Vec::from_iter(
                others.flat_map(|(_, metadata)| numbers(consumer::owned_partitions(metadata))),
            );
            let share = (first..self.partitions)
                .step_by(joined.members.len())
                .filter(|number| !taken.contains(number));
            assignments.push((who.id.clone(), consumer::assignment(&[("t", share.collect())])));
        }
        assignments
    }

    /// The process sends a request, or reads the reply to its last one.
    fn act(&mut self, process: &mut Process) {
        if let Some(request) = process.pending {
            if let Some(reply) = self.replies.remove(&request) {
                process.pending = None;
                process.obey(reply);
            }
        } else if let Err(error) = self.send(process) {
            self.replies.insert(process.pending.unwrap(), GroupReply::Failed(error));
        }
    }

    fn exchange(&mut self, process: &mut Process) {
        self.act(process);
        if process.pending.is_some() {
            self.act(process);
        }
    }

    fn restart(&mut self, old: &mut Process, kind: Kind) {
        let is_static = old.who.instance.is_some();
        let request = self.next_request();
        if old.kind == Modern {
            old.generation = if is_static { RESTARTING } else { LEAVING };
            _ = self.send(old);
        } else if !is_static {
            self.run(|machine, step| machine.leave(step, request, vec![(old.who.clone(), None)]));
        }
        *old = process(kind, old.who.instance.as_deref());
    }

    /// Takes long enough for an unused member id to lapse.
    fn settle(&mut self, processes: &mut [Process]) {
        for _ in 0..50 {
            for index in 0..processes.len() {
                self.exchange(&mut processes[index]);
                self.check_owners(processes);
            }
            self.advance(1);
        }
        let owned: usize = processes.iter().map(|process| process.owned.len()).sum();
        assert_eq!(owned as i32, self.partitions, "{processes:?} in {:?}", self.machine);
        assert_eq!(self.machine.state(), GroupState::Stable);
    }

    fn check_owners(&self, processes: &[Process]) {
        for number in 0..self.partitions {
            let owners = processes.iter().filter(|process| process.owned.contains(&number));
            assert!(owners.count() <= 1, "{number} has two owners: {processes:?} in {:?}", self.machine);
        }
    }

    fn commit(&mut self, process: &Process, transaction: Option<InTransaction>) -> Result<(), GroupError> {
        let mut by = Committer {
            member: process.who.id.clone(),
            instance: process.who.instance.clone(),
            generation: process.generation,
            knows_member_epochs: false,
            leader_epoch: None,
            topic_id: None,
            transaction,
        };
        if let Machine::Consumer(group) = &self.machine {
            by.generation = group.epoch_of_commit(
                &by,
                &topic(),
                process.owned.iter().map(|number| number.cast_unsigned()),
            )?;
        }
        self.run(|machine, step| machine.check_commit(step, &by))
    }
}

#[test]
fn group_rolls_to_the_consumer_protocol_and_back() {
    for classic in [Eager, Cooperative] {
        for instances in [[None, None], [Some("a"), Some("b")]] {
            let mut all = instances.map(|instance| process(classic, instance));
            let mut world = World::stable(4, &mut all);
            for (index, kind, protocol) in [
                (0, Modern, "consumer"),
                (1, Modern, "consumer"),
                (0, classic, "consumer"),
                (1, classic, "classic"),
            ] {
                world.restart(&mut all[index], kind);
                world.exchange(&mut all[index]);
                world.fail_over();
                world.settle(&mut all);
                assert_eq!((world.machine.kind(), all[0].owned.len()), (protocol, 2), "{all:?}");
            }
        }
    }
}

#[test]
fn classic_member_commits_until_it_has_released() {
    let producer = Producer { id: ProducerId(1), epoch: ProducerEpoch(0) };
    for transaction in [None, Some(InTransaction { id: IdDigest::of(b"x"), producer, may_add: true })] {
        let mut all = [process(Cooperative, None), process(Modern, None)];
        let mut world = World::stable(2, &mut all[..1]);
        let before = all[0].clone();
        world.exchange(&mut all[1]);
        assert_eq!(world.commit(&before, transaction), Ok(()));
        world.settle(&mut all);
        assert_eq!(world.commit(&before, transaction), Err(GroupError::IllegalGeneration));

        // Neither a downgrade nor an epoch that it has missed costs the member its commit.
        let mut brief = process(Modern, None);
        world.exchange(&mut brief);
        world.restart(&mut brief, Modern);
        world.restart(&mut all[1], Modern);
        assert_eq!(world.commit(&all[0], transaction), Ok(()));
        world.settle(&mut all[..1]);
        assert_eq!(world.machine.kind(), "classic");
    }
}

#[test]
fn upgrade_between_two_cooperative_rounds_waits_for_the_release() {
    let mut all = [process(Cooperative, None), process(Cooperative, None), process(Modern, None)];
    let mut world = World::stable(6, &mut all[..1]);
    for index in [1, 1, 0, 0] {
        world.exchange(&mut all[index]);
    }
    // The leader has not read the reply to its SyncGroup.
    world.act(&mut all[0]);
    assert_eq!((world.machine.state(), all[0].owned.len()), (GroupState::Stable, 6));
    world.exchange(&mut all[2]);
    assert!(all[2].owned.is_empty(), "{all:?}");
    world.settle(&mut all);
}

#[test]
fn upgrade_after_a_split_waits_for_the_reader_of_its_keys() {
    let mut all = [process(Eager, None), process(Modern, None)];
    let mut world = World::stable(1, &mut all[..1]);
    world.set_topic(2, true);
    world.exchange(&mut all[1]);
    assert!(all[1].owned.is_empty(), "{all:?}");
    world.settle(&mut all);
}

#[test]
fn classic_member_that_does_not_join_is_removed_and_told_so() {
    let mut all = [process(Cooperative, None), process(Modern, None)];
    let mut world = World::stable(2, &mut all[..1]);
    world.exchange(&mut all[1]);
    world.exchange(&mut all[0]);
    world.advance(10);
    world.exchange(&mut all[1]);
    assert_eq!(all[1].owned, [0, 1]);
    assert_eq!(world.send(&mut all[0]), Err(GroupError::UnknownMember));
}

#[test]
fn static_downgrade_needs_no_rebalance_but_finds_added_partitions() {
    let mut all = [process(Modern, Some("a"))];
    let mut world = World::stable(2, &mut all);
    let epoch = all[0].generation;
    world.restart(&mut all[0], Eager);
    world.settle(&mut all);
    assert_eq!((world.machine.kind(), all[0].generation), ("classic", epoch));
    world.fail_over();
    world.set_topic(3, false);
    world.settle(&mut all);

    world.exchange(&mut process(Modern, Some("a")));
    assert_eq!(world.commit(&all[0], None), Err(GroupError::FencedInstance));
    assert_eq!(world.send(&mut all[0]), Err(GroupError::FencedInstance));
}

#[test]
fn policy_forbids_a_direction() {
    let mut all = [process(Eager, None), process(Modern, None)];
    let mut world = World::stable(2, &mut all[..1]);
    world.config.migration = MigrationPolicy::of("downgrade");
    assert_eq!(world.send(&mut all[1].clone()), Err(GroupError::UpgradeDisabled));
    world.config.migration = MigrationPolicy::of("UPGRADE");
    world.settle(&mut all);
    world.restart(&mut all[1], Eager);
    world.settle(&mut all);
    assert_eq!(world.machine.kind(), "consumer");
}

proptest! {
    #[test]
    fn partition_never_has_two_owners_while_members_change_protocol(
        steps in prop::collection::vec((0..30_usize, 0..3_usize), 0..150),
    ) {
        let mut all = [process(Eager, None), process(Cooperative, None), process(Cooperative, Some("c"))];
        let mut world = World::stable(5, &mut all);
        for (action, index) in steps {
            match action {
                0..3 => world.restart(&mut all[index], [Eager, Cooperative, Modern][action]),
                3 => world.fail_over(),
                _ => world.act(&mut all[index]),
            }
            world.check_owners(&all);
        }
        // A classic group does not notice if a static member restarts instead of beginning the second round.
        let kind = all[1].kind;
        world.restart(&mut all[0], kind);
        world.settle(&mut all);
    }
}
