//! In-memory tests of ring changes (C-3, C-4, C-5). Lease holders stop after any command, their successors
//! resume or roll back, stale commands arrive late or twice, and clients keep creating, splitting and
//! deleting topics.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use malachi_metadata::cluster::{
    self, AcquireLease, AddNode, ChangeRing, Cluster, NodesRevision, RingAction,
};
use malachi_metadata::ring_change::{Direction, NextStep, next_step};
use malachi_metadata::vnode::{Command, CreateTopic, Refusal, Reply, TrashStep, Vnode};
use proptest::prelude::*;
use types::collections::SortedMap;
use types::keyspace::KeyHash;
use types::{FenceToken, NodeId, TopicId, TopicName, VnodeId, WallTime};

const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

/// A lease holder, which may have lost the lease without knowing it.
#[derive(Clone, Copy, Debug)]
struct Holder {
    fence: FenceToken,
    direction: Direction,
}

/// A command sent to a vnode or to the cluster Raft group.
#[derive(Clone, Debug)]
enum Proposal {
    Vnode(VnodeId, Command),
    Ring(ChangeRing),
}

struct World {
    cluster: Cluster,
    vnodes: SortedMap<VnodeId, Vnode>,
    holder: Holder,
    now: u64,
    holder_index: usize,
    last_topic_id: u128,
    /// The topics that clients know to exist, with their number of active ranges.
    topics: SortedMap<&'static str, (TopicId, usize)>,
    /// How many topics have had each name.
    creations: SortedMap<&'static str, u32>,
    history: Vec<Proposal>,
    /// The change that each fence token was used for. As in the broker, a holder uses it for no other.
    changes: SortedMap<FenceToken, u64>,
}

fn apply(vnode: &mut Vnode, command: &Command) -> Reply {
    vnode.apply(vnode.applied().next(), &command.encode())
}

fn hash(name: &str) -> u32 {
    KeyHash::Xxh32.of(name.as_bytes())
}

fn topic_name(name: &str) -> TopicName {
    TopicName::new(name.as_bytes()).unwrap()
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            cluster: Cluster::default(),
            vnodes: SortedMap::from([(VnodeId(0), Vnode::default())]),
            holder: Holder { fence: FenceToken::ZERO, direction: Direction::Forward },
            now: 0,
            holder_index: 0,
            last_topic_id: 0,
            topics: SortedMap::new(),
            creations: SortedMap::new(),
            history: Vec::new(),
            changes: SortedMap::new(),
        };
        for (node, name) in NODES.into_iter().zip(["one", "two"]) {
            let name = Bytes::from_static(name.as_bytes());
            let peer = Bytes::from_static(b"h:1");
            let expected = NodesRevision(world.cluster.nodes_revision().0);
            world.cluster(&cluster::Command::AddNode(AddNode {
                node,
                name,
                peer,
                expected,
                broker_id: None,
            }));
        }
        world.cluster(&cluster::Command::SeedRing { placements: vec![vec![NODES[0]]] });
        world.take_over(Direction::Forward);
        world
    }

    fn cluster(&mut self, command: &cluster::Command) -> cluster::Reply {
        self.cluster.apply(self.cluster.applied().next(), &command.encode())
    }

    /// Hands the lease to the other node, which resumes the change or rolls it back.
    fn take_over(&mut self, direction: Direction) {
        (self.now, self.holder_index) = (self.now + 10, 1 - self.holder_index);
        let candidate = NODES[self.holder_index];
        let at = WallTime(self.now);
        let expired = Some(self.cluster.lease().renewal());
        let acquire = AcquireLease { candidate, duration_ms: 10, at, expired };
        let reply = self.cluster(&cluster::Command::AcquireLease(acquire));
        let cluster::Reply::LeaseGranted(fence) = reply else { panic!("{reply:?}") };
        self.holder = Holder { fence, direction };
    }

    /// Begins a change under a new fence token, unless one is pending.
    fn begin(&mut self, action: RingAction) {
        if self.cluster.topology().unwrap().pending.is_none() {
            self.take_over(Direction::Forward);
            let expected = self.cluster.topology().unwrap().version;
            let fence = self.holder.fence;
            self.cluster(&cluster::Command::ChangeRing(ChangeRing { expected, fence, action }));
        }
    }

    /// Runs a holder's next step. Returns `false` if no change is pending, or its token belongs to another.
    fn step(&mut self, holder: Holder, commands_max: usize) -> bool {
        let topology = self.cluster.topology().unwrap().clone();
        let change = topology.pending.as_ref().map(|intent| intent.start_version);
        if change.is_some_and(|change| *self.changes.entry(holder.fence).or_insert(change) != change) {
            return false;
        }
        let Some(next) =
            next_step(&topology, holder.fence, holder.direction, |vnode| self.vnodes.get(&vnode))
        else {
            return false;
        };
        match next {
            NextStep::CreateGroup { vnode, nodes } => {
                assert!(!nodes.is_empty());
                assert!(self.vnodes.insert(vnode, Vnode::default()).is_none());
            }
            NextStep::Propose { vnode, commands } => {
                assert!(!commands.is_empty());
                for (i, command) in commands.into_iter().enumerate() {
                    // Commands past the limit stay in flight and may arrive at any time, or never.
                    if i < commands_max {
                        self.send(Proposal::Vnode(vnode, command), holder.fence == self.holder.fence);
                    } else {
                        self.history.push(Proposal::Vnode(vnode, command));
                    }
                }
            }
            NextStep::Finish(change) => {
                if commands_max > 0 {
                    self.send(Proposal::Ring(change), holder.fence == self.holder.fence);
                } else {
                    self.history.push(Proposal::Ring(change));
                }
            }
            next @ (NextStep::Read(_) | NextStep::Conflict(_)) => panic!("{next:?}"),
        }
        true
    }

    fn send(&mut self, proposal: Proposal, is_current: bool) {
        let refused = self.deliver(&proposal);
        assert!(!is_current || !refused, "refused: {proposal:?}");
        self.history.push(proposal);
    }

    /// Applies a proposal and returns whether it was refused.
    fn deliver(&mut self, proposal: &Proposal) -> bool {
        let refused = match proposal {
            Proposal::Vnode(vnode, command) => {
                let Some(vnode) = self.vnodes.get_mut(vnode) else { return true };
                matches!(apply(vnode, command), Reply::Refused(_))
            }
            Proposal::Ring(change) => {
                let reply = self.cluster(&cluster::Command::ChangeRing(change.clone()));
                self.remove_departed_vnodes();
                matches!(reply, cluster::Reply::Refused(_))
            }
        };
        self.check();
        refused
    }

    /// Once no change is pending, drops the vnodes that are not on the ring. They must be empty.
    fn remove_departed_vnodes(&mut self) {
        let topology = self.cluster.topology().unwrap();
        if topology.pending.is_none() {
            self.vnodes.retain(|id, vnode| {
                let on_ring = topology.ring.token(*id).is_some();
                assert!(on_ring || vnode.topic_count() == 0);
                on_ring
            });
        }
    }

    fn owner(&mut self, name: &str) -> &mut Vnode {
        let vnode = self.cluster.topology().unwrap().ring.route(hash(name)).unwrap();
        self.vnodes.get_mut(&vnode).unwrap()
    }

    /// Routes a client command by the ring. During a migration it gets a retriable refusal.
    fn client(&mut self, name: &'static str, operation: u8) {
        self.last_topic_id += 1;
        let id = TopicId(self.last_topic_id);
        let known = self.topics.get(name).copied();
        let command = match (known, operation) {
            (None, _) => {
                let name = Bytes::from_static(name.as_bytes());
                Command::CreateTopic(CreateTopic::new(name, id, 8))
            }
            (Some((topic, _)), 0) => {
                apply(self.owner(name), &Command::BeginDeletion { topic, purges: true });
                Command::Trash { topic, step: TrashStep::Purge { undone: 0 } }
            }
            (Some((topic, _)), _) => {
                let vnode = self.owner(name);
                // The topic has already migrated away from this vnode.
                let Some((range, _)) = vnode.active_ranges_of(topic).next() else { return };
                Command::SplitRange { range }
            }
        };
        let reply = apply(self.owner(name), &command);
        if let Reply::TopicCreated { .. } = reply {
            assert!(self.topics.insert(name, (id, 1)).is_none());
            let epoch = self.owner(name).stored(id).unwrap().name_epoch;
            let creations = self.creations.entry(name).or_default();
            assert_eq!(epoch, *creations, "the name epoch of {name}");
            *creations += 1;
        } else if let Reply::TopicDeleted { .. } = reply {
            assert!(self.topics.remove(name).is_some());
        } else if let Reply::RangeSplit { .. } = reply {
            self.topics.get_mut(name).unwrap().1 += 1;
        } else if reply == Reply::Refused(Refusal::NoSuchTopic) {
            // A command by id cannot detect a wrong vnode, so the caller checks ownership by name.
            assert!(!self.owner(name).owns(&topic_name(name)));
        } else {
            let retriable = [Refusal::NotOwner, Refusal::Migrating, Refusal::CannotSplit].map(Reply::Refused);
            assert!(retriable.contains(&reply), "{command:?}: {reply:?}");
        }
        self.check();
    }

    /// C-3: every known topic exists in its latest state, and no other topic exists. A topic on two vnodes is
    /// the same on both. At most one vnode accepts commands for a name.
    fn check(&self) {
        for name in NAMES {
            let topic_name = topic_name(name);
            let hosts: Vec<&Vnode> =
                self.vnodes.values().filter(|vnode| vnode.topic_by_name(&topic_name).is_some()).collect();
            let known = self.topics.get(name);
            assert_eq!(known.is_some(), !hosts.is_empty(), "{name}");
            assert!(hosts.len() <= 2, "{name}");
            for host in &hosts {
                let (id, _) = host.topic_by_name(&topic_name).unwrap();
                assert_eq!(known, Some(&(id, host.active_ranges_of(id).count())), "{name}");
            }
            let owners =
                self.vnodes.values().filter(|vnode| vnode.ring_version() > 0 && vnode.owns(&topic_name));
            assert!(owners.count() <= 1, "{name}");
        }
    }

    /// C-4 and C-5.
    fn check_quiescent(&self) {
        let topology = self.cluster.topology().unwrap();
        assert_eq!(topology.pending, None);
        for name in NAMES {
            let topic_name = topic_name(name);
            let owner = topology.ring.route(hash(name)).unwrap();
            for (id, vnode) in &self.vnodes {
                let is_owner = *id == owner;
                assert_eq!(
                    vnode.topic_by_name(&topic_name).is_some(),
                    is_owner && self.topics.contains_key(name)
                );
                // A vnode that was never assigned a token range may not be on the ring.
                let is_assigned = topology.version > 0 && (vnode.ring_version() > 0 || is_owner);
                assert!(!is_assigned || vnode.owns(&topic_name) == is_owner, "{name} on {id}");
                assert_eq!(vnode.migrating().count(), 0);
            }
        }
    }

    /// Lets the current holder finish the pending change.
    fn finish(&mut self) {
        for _ in 0..500 {
            if !self.step(self.holder, usize::MAX) {
                return self.check_quiescent();
            }
        }
        panic!("the ring change did not finish");
    }
}

#[derive(Clone, Debug)]
enum Step {
    Client(usize, u8),
    Split(u32),
    Merge(usize),
    /// The holder runs one step, delivering at most this many commands.
    Advance(usize),
    /// Another node takes the lease. It rolls back if the flag is set.
    TakeOver(bool),
    /// A former holder runs a step with its old token.
    StaleHolder(prop::sample::Index),
    /// Any earlier proposal is delivered, possibly again.
    Redeliver(prop::sample::Index),
    /// The n-th most recent proposal is delivered.
    DeliverRecent(usize),
    Finish,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..NAMES.len(), 0..4_u8).prop_map(|(name, operation)| Step::Client(name, operation)),
        3 => any::<u32>().prop_map(Step::Split),
        3 => (0..6_usize).prop_map(Step::Merge),
        14 => (0..4_usize).prop_map(Step::Advance),
        2 => prop::bool::weighted(0.35).prop_map(Step::TakeOver),
        3 => any::<prop::sample::Index>().prop_map(Step::StaleHolder),
        4 => any::<prop::sample::Index>().prop_map(Step::Redeliver),
        4 => (0..4_usize).prop_map(Step::DeliverRecent),
        1 => Just(Step::Finish),
    ]
}

fn run_history(steps: &[Step]) -> World {
    let mut world = World::new();
    let mut stale_holders: Vec<Holder> = Vec::new();
    for step in steps {
        let holder = world.holder;
        match step {
            Step::Client(name, operation) => world.client(NAMES[*name], *operation),
            Step::Split(token) => {
                world.begin(RingAction::BeginSplit { token: *token, nodes: vec![NODES[1]] });
            }
            Step::Merge(at) => {
                let ring = &world.cluster.topology().unwrap().ring;
                let (vnode, _) = ring.iter().nth(at % ring.len()).unwrap();
                world.begin(RingAction::BeginMerge { vnode });
            }
            Step::Advance(commands_max) => {
                world.step(world.holder, *commands_max);
            }
            Step::TakeOver(rolls_back) => {
                world.take_over(if *rolls_back { Direction::Rollback } else { Direction::Forward });
            }
            Step::StaleHolder(at) if !stale_holders.is_empty() => {
                world.step(stale_holders[at.index(stale_holders.len())], 1);
            }
            Step::Redeliver(at) if !world.history.is_empty() => {
                let proposal = world.history[at.index(world.history.len())].clone();
                world.deliver(&proposal);
            }
            Step::DeliverRecent(back) if *back < world.history.len() => {
                let proposal = world.history[world.history.len() - 1 - back].clone();
                world.deliver(&proposal);
            }
            Step::StaleHolder(_) | Step::Redeliver(_) | Step::DeliverRecent(_) => {}
            Step::Finish => world.finish(),
        }
        if world.holder.fence != holder.fence {
            stale_holders.push(holder);
        }
        world.check();
    }
    world.finish();
    world
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, ..ProptestConfig::default() })]

    #[test]
    fn a_change_may_be_interrupted_anywhere(steps in prop::collection::vec(any_step(), 1..160)) {
        run_history(&steps);
    }
}

/// With all topics present, stops a change after each command in turn. Another node then completes it or
/// rolls it back.
#[test]
fn change_resumes_or_rolls_back_from_every_step() {
    for merges in [false, true] {
        for direction in [Direction::Forward, Direction::Rollback] {
            let mut points = 0;
            for stop in 0.. {
                let mut world = World::new();
                NAMES.iter().for_each(|name| world.client(name, 1));
                if merges {
                    world.begin(RingAction::BeginSplit { token: 1 << 31, nodes: vec![NODES[1]] });
                    world.finish();
                    world.begin(RingAction::BeginMerge { vnode: VnodeId(0) });
                } else {
                    world.begin(RingAction::BeginSplit { token: 1 << 31, nodes: vec![NODES[1]] });
                }
                let before = world.cluster.topology().unwrap().clone();
                let mut is_finished = false;
                for _ in 0..stop {
                    is_finished = !world.step(world.holder, 1);
                }
                NAMES.iter().for_each(|name| world.client(name, 1));
                world.take_over(direction);
                world.finish();
                NAMES.iter().for_each(|name| world.client(name, 1));
                world.check_quiescent();
                let after = world.cluster.topology().unwrap();
                let has_advanced = after.ring == before.ring_after();
                let has_finished = is_finished || world.cluster.topology().unwrap().version > before.version;
                assert!(has_finished && (has_advanced || after.ring == before.ring));
                assert!(direction == Direction::Rollback || has_advanced);
                if is_finished {
                    points = stop;
                    break;
                }
                assert!(direction == Direction::Forward || !has_advanced || stop > 5);
            }
            assert!(points > 10, "only {points} interruption points");
        }
    }
}

/// Replaying a finished migration must not restore a topic that was deleted afterwards.
#[test]
fn redelivered_commands_do_not_resurrect_deleted_topics() {
    let mut world = World::new();
    NAMES.iter().for_each(|name| world.client(name, 1));
    world.begin(RingAction::BeginSplit { token: 1 << 31, nodes: vec![NODES[1]] });
    world.finish();
    NAMES.iter().for_each(|name| world.client(name, 0));
    assert!(world.topics.is_empty());
    let history = world.history.clone();
    assert!(
        history.iter().any(|proposal| matches!(proposal, Proposal::Vnode(_, Command::InsertTopic { .. })))
    );
    for proposal in history {
        world.deliver(&proposal);
    }
    world.check_quiescent();
}

#[test]
fn trashed_topic_follows_its_successor_in_a_later_batch() {
    let mut world = World::new();
    for name in NAMES {
        world.client(name, 0);
        let (topic, _) = world.topics.remove(name).unwrap();
        for command in [
            Command::BeginDeletion { topic, purges: false },
            Command::Trash { topic, step: TrashStep::Enter { undone: 0, at: WallTime(1) } },
        ] {
            apply(world.owner(name), &command);
        }
        world.client(name, 0);
    }
    world.begin(RingAction::BeginSplit { token: u32::MAX / 2, nodes: vec![NODES[1]] });
    assert!((0..500).any(|_| !world.step(world.holder, 1)));
    world.check_quiescent();
    assert!(world.vnodes.values().all(|it| it.topic_count() > 0 && it.trash_counts().0 == it.topic_count()));
}
