//! Property tests that check the control plane's invariants after every command of a random history.

use proptest::prelude::*;
use types::collections::SortedSet;
use types::{FenceToken, Incarnation, NodeId, VnodeId};

use super::*;

const NODES: u128 = 4;

/// An abstract operation, turned into a command using the current state.
#[derive(Clone, Debug)]
enum Op {
    Add { node: u128, name: u8, stale: bool },
    Set { node: u128, incarnation: u64, flags: u8 },
    Drain { node: u128, stale: bool },
    Undrain { node: u128 },
    Remove { node: u128, force: bool },
    Seed { count: usize, node: u128 },
    Ring { action: RingAction, stale: bool, fence: i8 },
    Acquire { node: u128, at: u64, duration: u64, expired: Option<i8> },
    Release { node: u128, fence: i8 },
    Enable { flag: u8, all: bool },
}

fn any_node() -> impl Strategy<Value = u128> {
    0..NODES
}

/// True 10% of the time, so that most commands are valid.
fn rarely() -> impl Strategy<Value = bool> {
    prop::bool::weighted(0.1)
}

fn any_skew() -> impl Strategy<Value = i8> {
    prop_oneof![8 => Just(0_i8), 1 => Just(-1), 1 => Just(1)]
}

fn any_ring_action() -> impl Strategy<Value = RingAction> {
    let nodes = || prop::collection::vec(any_node().prop_map(NodeId), 0..3);
    let vnode = || (0..6_u64).prop_map(VnodeId);
    prop_oneof![
        3 => (0..6_u32, nodes()).prop_map(|(token, nodes)| RingAction::BeginSplit { token, nodes }),
        2 => vnode().prop_map(|vnode| RingAction::BeginMerge { vnode }),
        3 => Just(RingAction::Commit),
        1 => Just(RingAction::Abort),
        1 => (vnode(), nodes()).prop_map(|(vnode, nodes)| RingAction::SetPlacement { vnode, nodes }),
    ]
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (any_node(), 0..5_u8, rarely()).prop_map(|(node, name, stale)| Op::Add { node, name, stale }),
        6 => (any_node(), 0..5_u64, 0..4_u8)
            .prop_map(|(node, incarnation, flags)| Op::Set { node, incarnation, flags }),
        1 => (any_node(), rarely()).prop_map(|(node, stale)| Op::Drain { node, stale }),
        1 => any_node().prop_map(|node| Op::Undrain { node }),
        1 => (any_node(), rarely()).prop_map(|(node, force)| Op::Remove { node, force }),
        2 => (0..4_usize, any_node()).prop_map(|(count, node)| Op::Seed { count, node }),
        8 => (any_ring_action(), rarely(), any_skew()).prop_map(|(action, stale, fence)| Op::Ring { action, stale, fence }),
        5 => (any_node(), 0..40_u64, 0..12_u64, prop::option::of(any_skew()))
            .prop_map(|(node, at, duration, expired)| Op::Acquire { node, at, duration, expired }),
        1 => (any_node(), any_skew()).prop_map(|(node, fence)| Op::Release { node, fence }),
        2 => (0..2_u8, any::<bool>()).prop_map(|(flag, all)| Op::Enable { flag, all }),
    ]
}

fn flag_names(bits: u8) -> Vec<Bytes> {
    (0..2_u8).filter(|bit| bits & (1 << bit) != 0).map(|bit| Bytes::from(vec![b'f', b'0' + bit])).collect()
}

fn skewed(fence: FenceToken, skew: i8) -> FenceToken {
    FenceToken(fence.0.saturating_add_signed(i64::from(skew)))
}

impl Op {
    fn command(&self, cluster: &Cluster) -> Command {
        let revision = |stale: bool| NodesRevision(cluster.nodes_revision().0 + u64::from(stale));
        let change = |node: u128, stale| ChangeNode { node: NodeId(node), expected: revision(stale) };
        match self.clone() {
            Self::Add { node, name, stale } => {
                let name = if name == 4 { bytes("bad name") } else { Bytes::from(vec![b'a' + name]) };
                let node = NodeId(node);
                let peer = bytes("h:1");
                let expected = revision(stale);
                Command::AddNode(AddNode { node, name, peer, expected, broker_id: None })
            }
            Self::Set { node, incarnation, flags } => {
                let incarnation = Incarnation(incarnation);
                let attributes = vec![(bytes("k"), bytes("v"))];
                let node = NodeId(node);
                let flags = flag_names(flags);
                Command::SetNode(SetNode {
                    node,
                    incarnation,
                    peer: bytes("h:2"),
                    client: None,
                    attributes,
                    flags,
                })
            }
            Self::Drain { node, stale } => Command::DrainNode(change(node, stale)),
            Self::Undrain { node } => Command::UndrainNode(change(node, false)),
            Self::Remove { node, force } => Command::RemoveNode { change: change(node, false), force },
            Self::Seed { count, node } => Command::SeedRing { placements: vec![vec![NodeId(node)]; count] },
            Self::Ring { action, stale, fence } => {
                let version = cluster.topology().map_or(0, |topology| topology.version);
                let fence = skewed(cluster.lease().fence, fence);
                Command::ChangeRing(ChangeRing { expected: version + u64::from(stale), fence, action })
            }
            Self::Acquire { node, at, duration, expired } => Command::AcquireLease(AcquireLease {
                candidate: NodeId(node),
                duration_ms: duration,
                at: WallTime(at),
                expired: expired.map(|skew| Renewal {
                    fence: cluster.lease().fence,
                    at: WallTime(cluster.lease().renewed_at.0.saturating_add_signed(i64::from(skew))),
                }),
            }),
            Self::Release { node, fence } => {
                Command::ReleaseLease { candidate: NodeId(node), fence: skewed(cluster.lease().fence, fence) }
            }
            Self::Enable { flag, all } => {
                let observe = |(node, row): (NodeId, &Node)| NodeCapabilities {
                    node,
                    incarnation: row.incarnation,
                    flags: if all {
                        flag_names(3)
                    } else {
                        row.flags.iter().map(|f| bytes(f.as_str())).collect()
                    },
                };
                let capabilities = cluster.nodes().map(observe).collect();
                Command::EnableFlag(EnableFlag { flag: flag_names(1 << flag)[0].clone(), capabilities })
            }
        }
    }
}

/// Checks invariants, including those that span the whole history.
#[derive(Default)]
struct Checker {
    removed: SortedSet<NodeId>,
    /// Every vnode id ever allocated, with its token.
    vnodes: Vec<(VnodeId, u32)>,
}

impl Checker {
    fn check_step(&mut self, before: &Cluster, command: &Command, reply: &Reply, after: &Cluster) {
        self.check_lease(before, command, reply, after);
        // C-10.
        for flag in before.flags() {
            assert!(after.is_enabled(flag.as_str()), "an enabled flag stays enabled");
            let supports = |node: &Node| node.flags.contains(flag.as_str()) || node.incarnation.0 == 0;
            assert!(after.nodes().all(|(_, node)| supports(node)), "every registered node supports it");
        }
        self.check_nodes(before, after);
        self.check_ring(before, command, after);
        assert_eq!(Cluster::decode_snapshot(after.encode_snapshot()).as_ref(), Ok(after));
    }

    /// Checks C-2 and the rules for changing the holder.
    fn check_lease(&self, before: &Cluster, command: &Command, reply: &Reply, after: &Cluster) {
        let old = before.lease();
        let new = after.lease();
        assert!(new.fence >= old.fence);
        let changed_holder = new.holder.is_some() && new.holder != old.holder;
        assert_eq!(new.fence.0 - old.fence.0, u64::from(changed_holder), "{command:?}");
        let Command::AcquireLease(AcquireLease { candidate, at, expired, .. }) = command else { return };
        let expired = old.holder.is_none() || expired.is_some_and(|renewal| renewal == old.renewal());
        if let Reply::LeaseGranted(fence) = reply {
            assert!(expired || old.holder == Some(*candidate));
            assert_eq!((new.holder, new.fence), (Some(*candidate), *fence));
            assert!(new.renewed_at > old.renewed_at && new.renewed_at >= *at);
        } else if let Reply::LeaseHeld { holder } = reply {
            assert!(!expired && old.holder == Some(*holder) && holder != candidate);
            assert_eq!(new, old);
        } else {
            assert!(matches!(reply, Reply::Refused(Refusal::NoSuchNode | Refusal::NodeRemoved)), "{reply:?}");
        }
    }

    fn check_nodes(&mut self, before: &Cluster, after: &Cluster) {
        let removed = before.nodes().map(|(id, _)| id).filter(|id| after.node(*id).is_none());
        self.removed.extend(removed);
        assert!(self.removed.iter().all(|id| after.is_node_removed(*id) && after.node(*id).is_none()));
        let names: SortedSet<&str> = after.nodes().map(|(_, node)| node.name.as_str()).collect();
        assert_eq!(names.len(), after.nodes().count());
        for (id, node) in after.nodes() {
            let old = before.node(id);
            assert!(old.is_none_or(|old| old.incarnation <= node.incarnation && old.name == node.name));
            assert!(
                node.state == NodeState::Joining
                    || node.incarnation.0 > 0
                    || node.state == NodeState::Draining
            );
        }
        let active_count =
            |cluster: &Cluster| cluster.nodes().filter(|(_, n)| n.state == NodeState::Active).count();
        assert!(active_count(before) == 0 || active_count(after) > 0);
        let states =
            |cluster: &Cluster| cluster.nodes().map(|(id, node)| (id, node.state)).collect::<Vec<_>>();
        let changed = states(before) != states(after);
        assert_eq!(after.nodes_revision().0 - before.nodes_revision().0, u64::from(changed));
        // A removed node may still hold the lease.
        let is_known = |holder| after.node(holder).is_some() || after.is_node_removed(holder);
        assert!(after.lease().holder.is_none_or(is_known));
    }

    /// C-1, C-5, C-6.
    fn check_ring(&mut self, before: &Cluster, command: &Command, after: &Cluster) {
        let old = before.topology();
        let new = after.topology();
        if old == new {
            return;
        }
        let new = new.expect("a seeded ring is never removed");
        let Some(old) = old else {
            assert_eq!(new.version, 0);
            self.check_tokens(new);
            return;
        };
        let Command::ChangeRing(change) = command else { panic!("{command:?} changed the ring") };
        assert_eq!((change.fence, change.expected), (before.lease().fence, old.version));
        assert_eq!(new.version, old.version + 1);
        match (&change.action, &old.pending) {
            (RingAction::BeginSplit { .. } | RingAction::BeginMerge { .. }, None) => {
                assert_eq!((&new.ring, &new.placements), (&old.ring, &old.placements));
                assert_eq!(new.pending.as_ref().map(|intent| intent.start_version), Some(new.version));
                if let Some(Intent { change: RingChange::Split { vnode, .. }, .. }) = &new.pending {
                    assert!(*vnode >= old.next_vnode && self.vnodes.iter().all(|(used, _)| used != vnode));
                }
            }
            (RingAction::Commit, Some(_)) => {
                assert_eq!((&new.ring, &new.pending), (&old.ring_after(), &None));
                assert_eq!(new.ring.len().abs_diff(old.ring.len()), 1);
            }
            (RingAction::Abort, Some(_)) => assert_eq!((&new.ring, &new.pending), (&old.ring, &None)),
            (RingAction::SetPlacement { .. }, pending) => {
                assert_eq!((&new.ring, &new.pending), (&old.ring, pending));
            }
            (action, pending) => panic!("{action:?} with {pending:?}"),
        }
        self.check_tokens(new);
    }

    fn check_tokens(&mut self, topology: &Topology) {
        let pending = match topology.pending.as_ref().map(|intent| &intent.change) {
            Some(RingChange::Split { vnode, token, .. }) => Some((*vnode, *token)),
            Some(RingChange::Merge { .. }) | None => None,
        };
        for (vnode, token) in topology.ring.iter().chain(pending) {
            match self.vnodes.iter().find(|(used, _)| *used == vnode) {
                Some((_, at)) => assert_eq!(*at, token, "a token never moves"),
                None => self.vnodes.push((vnode, token)),
            }
        }
        assert!(
            topology.placements.keys().eq(topology
                .ring
                .iter()
                .map(|(vnode, _)| vnode)
                .collect::<Vec<_>>()
                .iter())
        );
    }
}

fn run_history(ops: &[Op]) -> (Cluster, Vec<Command>, SortedSet<&'static str>) {
    let mut cluster = Cluster::default();
    let mut checker = Checker::default();
    let mut commands = Vec::new();
    let mut covered = SortedSet::new();
    for op in ops {
        let command = op.command(&cluster);
        let before = cluster.clone();
        let reply = run(&mut cluster, &command);
        if matches!(reply, Reply::Refused(_)) {
            assert_eq!(cluster, Cluster { applied: cluster.applied, ..before.clone() });
        } else {
            covered.insert(match op {
                Op::Ring { action: RingAction::Commit, .. } => "advanced",
                Op::Ring { .. } => "ring",
                Op::Remove { .. } => "removed",
                Op::Enable { .. } => "enabled",
                Op::Acquire { .. } | Op::Release { .. } => "lease",
                Op::Seed { .. } => "seeded",
                Op::Add { .. } | Op::Set { .. } | Op::Drain { .. } | Op::Undrain { .. } => "nodes",
            });
        }
        checker.check_step(&before, &command, &reply, &cluster);
        commands.push(command);
    }
    (cluster, commands, covered)
}

/// Guards against a generator whose commands are all refused.
#[test]
fn histories_cover_every_command_family() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut covered = SortedSet::new();
    for _ in 0..60 {
        let ops = prop::collection::vec(any_op(), 80).new_tree(&mut runner).unwrap().current();
        covered.extend(run_history(&ops).2);
    }
    assert_eq!(
        covered.into_iter().collect::<Vec<_>>(),
        ["advanced", "enabled", "lease", "nodes", "removed", "ring", "seeded"]
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn random_histories_preserve_invariants(
        ops in prop::collection::vec(any_op(), 1..80),
        snapshot_at in any::<prop::sample::Index>(),
    ) {
        let (cluster, commands, _) = run_history(&ops);
        let mut other = Cluster::default();
        for (at, command) in commands.iter().enumerate() {
            if at == snapshot_at.index(commands.len()) {
                other = Cluster::decode_snapshot(other.encode_snapshot()).unwrap();
            }
            other.apply(RaftIndex(at as u64 + 1), &command.encode());
            let envelope = crate::machine::Envelope::decode(&command.encode()).unwrap();
            prop_assert_eq!(Command::decode(envelope), Ok(command.clone()));
        }
        prop_assert_eq!(other.state_hash(), cluster.state_hash());
    }

    /// A mutated snapshot must fail to decode, or re-encode identically and keep applying commands.
    #[test]
    fn mutated_snapshot_is_rejected_or_canonical(
        ops in prop::collection::vec(any_op(), 1..60),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..3),
        further_ops in prop::collection::vec(any_op(), 1..10),
    ) {
        let mut snapshot = run_history(&ops).0.encode_snapshot().to_vec();
        for (at, value) in changes {
            let at = at.index(snapshot.len());
            snapshot[at] = value;
        }
        if let Ok(mut state) = Cluster::decode_snapshot(snapshot.clone().into()) {
            prop_assert_eq!(&state.encode_snapshot()[..], &snapshot[..]);
            for op in further_ops {
                let command = op.command(&state);
                state.apply(RaftIndex(state.applied().0.saturating_add(1)), &command.encode());
            }
        }
    }
}
