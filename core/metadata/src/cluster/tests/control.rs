//! Unit tests for the node, ring, lease and feature flag commands.

use super::*;
use types::{FenceToken, Incarnation, NodeId, VnodeId};

pub(super) const A: NodeId = NodeId(0xa);
pub(super) const B: NodeId = NodeId(0xb);
pub(super) const C: NodeId = NodeId(0xc);

pub(super) fn add(cluster: &Cluster, node: NodeId, name: &str) -> Command {
    let name = bytes(name);
    let peer = bytes("h:1");
    let expected = cluster.nodes_revision();
    Command::AddNode(AddNode { node, name, peer, expected, broker_id: None })
}

pub(super) fn set_node(node: NodeId, incarnation: u64, flags: &[&str]) -> Command {
    let flags = flags.iter().map(|flag| bytes(flag)).collect();
    let attributes = vec![(bytes("rack"), bytes("r1"))];
    let incarnation = Incarnation(incarnation);
    let peer = bytes("[::1]:4043");
    let client = Some(bytes("h.x:9"));
    Command::SetNode(SetNode { node, incarnation, peer, client, attributes, flags })
}

fn change(cluster: &Cluster, node: NodeId) -> ChangeNode {
    ChangeNode { node, expected: cluster.nodes_revision() }
}

fn remove(cluster: &Cluster, node: NodeId, force: bool) -> Command {
    Command::RemoveNode { change: change(cluster, node), force }
}

pub(super) fn acquire(candidate: NodeId, at: u64) -> Command {
    Command::AcquireLease(AcquireLease { candidate, duration_ms: 10, at: WallTime(at), expired: None })
}

/// An acquisition by a node that has seen the renewal `(fence, time)` expire.
pub(super) fn take_over(candidate: NodeId, at: u64, expired: (u64, u64)) -> Command {
    let expired = Some(Renewal { fence: FenceToken(expired.0), at: WallTime(expired.1) });
    Command::AcquireLease(AcquireLease { candidate, duration_ms: 10, at: WallTime(at), expired })
}

pub(super) fn change_ring(expected: u64, fence: u64, action: RingAction) -> Command {
    Command::ChangeRing(ChangeRing { expected, fence: FenceToken(fence), action })
}

/// Runs a command built from the current state.
fn run_with(cluster: &mut Cluster, command: impl FnOnce(&Cluster) -> Command) -> Reply {
    let command = command(cluster);
    run(cluster, &command)
}

/// Two active nodes, and a third that has not registered.
fn three_nodes() -> Cluster {
    let mut cluster = Cluster::default();
    for (node, name) in [(A, "a@h"), (B, "b@h"), (C, "c@h")] {
        assert!(matches!(run_with(&mut cluster, |cluster| add(cluster, node, name)), Reply::NodesChanged(_)));
    }
    run(&mut cluster, &set_node(A, 5, &["f"]));
    run(&mut cluster, &set_node(B, 5, &["f"]));
    cluster
}

/// Three nodes and a one-vnode ring. A holds the lease with fence token 1.
pub(super) fn seeded() -> Cluster {
    let mut cluster = three_nodes();
    let seed = Command::SeedRing { placements: vec![vec![A, B]] };
    assert_eq!(run(&mut cluster, &seed), Reply::RingChanged { version: 0 });
    assert_eq!(run(&mut cluster, &acquire(A, 100)), Reply::LeaseGranted(FenceToken(1)));
    cluster
}

fn state(cluster: &Cluster, node: NodeId) -> Option<NodeState> {
    cluster.node(node).map(|node| node.state)
}

#[test]
fn node_lifecycle_from_join_to_removal() {
    let mut cluster = three_nodes();
    assert_eq!((state(&cluster, A), state(&cluster, C)), (Some(NodeState::Active), Some(NodeState::Joining)));
    assert_eq!(cluster.nodes_revision(), NodesRevision(5), "three additions and two registrations");
    let early = remove(&cluster, A, false);
    assert_refused(&mut cluster, &early, Refusal::NotDrained);
    for _ in 0..2 {
        let drained = run_with(&mut cluster, |cluster| Command::DrainNode(change(cluster, A)));
        assert_eq!(drained, Reply::NodesChanged(NodesRevision(6)));
    }
    run_with(&mut cluster, |cluster| Command::UndrainNode(change(cluster, A)));
    assert_eq!(state(&cluster, A), Some(NodeState::Active));
    run_with(&mut cluster, |cluster| Command::DrainNode(change(cluster, A)));
    // Registering again does not cancel the drain.
    run(&mut cluster, &set_node(A, 6, &[]));
    assert_eq!(state(&cluster, A), Some(NodeState::Draining));
    assert_eq!(run_with(&mut cluster, |c| remove(c, A, false)), Reply::NodesChanged(NodesRevision(9)));
    assert!(cluster.is_node_removed(A) && cluster.node(A).is_none());
    assert_refused(&mut cluster, &set_node(A, 9, &[]), Refusal::NodeRemoved);
    let again = add(&cluster, A, "new");
    assert_refused(&mut cluster, &again, Refusal::NodeRemoved);
    assert_refused(&mut cluster, &acquire(A, 1), Refusal::NodeRemoved);
    // A node with a new id can reuse the name.
    assert!(matches!(run_with(&mut cluster, |c| add(c, NodeId(0xd), "a@h")), Reply::NodesChanged(_)));
}

#[test]
fn stale_revision_and_last_node_are_refused() {
    let mut cluster = three_nodes();
    let drain = Command::DrainNode(change(&cluster, A));
    let stale = Command::DrainNode(change(&cluster, B));
    run(&mut cluster, &drain);
    assert_refused(&mut cluster, &stale, Refusal::StaleRevision);
    let last = Command::DrainNode(change(&cluster, B));
    assert_refused(&mut cluster, &last, Refusal::LastNode);
    let last = remove(&cluster, B, true);
    assert_refused(&mut cluster, &last, Refusal::LastNode);
    // A node that never registered returns to `Joining`.
    run_with(&mut cluster, |cluster| Command::DrainNode(change(cluster, C)));
    run_with(&mut cluster, |cluster| Command::UndrainNode(change(cluster, C)));
    assert_eq!(state(&cluster, C), Some(NodeState::Joining));
}

#[test]
fn invalid_node_fields_are_refused() {
    let mut cluster = three_nodes();
    for name in ["", "a b", &"x".repeat(256), "n\u{e9}"] {
        let bad = add(&cluster, NodeId(9), name);
        assert_refused(&mut cluster, &bad, Refusal::InvalidNode);
    }
    let same_id = add(&cluster, A, "z");
    assert_refused(&mut cluster, &same_id, Refusal::NodeExists);
    let same_name = add(&cluster, NodeId(9), "a@h");
    assert_refused(&mut cluster, &same_name, Refusal::NodeNameTaken);
    for good in ["h:1", "10.0.0.1:4043", "[2001:db8::1]:65535", "n.example.com:80"] {
        assert!(NodeAddress::new(good.as_bytes()).is_ok(), "{good}");
    }
    let long = format!("{}:1", "x".repeat(300));
    for bad in ["", "h", ":1", "h:", "h:0", "h:65536", "h:+1", "a b:1", "h/x:1", &long] {
        assert!(NodeAddress::new(bad.as_bytes()).is_err(), "{bad}");
    }
    let Command::SetNode(good) = set_node(A, 7, &[]) else { panic!() };
    let attribute = |key: &str, value: &str| vec![(bytes(key), bytes(value))];
    for attributes in [
        attribute("", "v"),
        attribute("k", "a\nb"),
        vec![(bytes("k"), bytes("v")); limits::NODE_ATTRIBUTES_MAX + 1],
    ] {
        let bad = Command::SetNode(SetNode { attributes, ..good.clone() });
        assert_refused(&mut cluster, &bad, Refusal::InvalidNode);
    }
    let bad = Command::SetNode(SetNode { client: Some(bytes("x")), ..good.clone() });
    assert_refused(&mut cluster, &bad, Refusal::InvalidNode);
    assert_refused(&mut cluster, &set_node(A, 7, &["Not a flag"]), Refusal::InvalidFlag);
    assert_refused(&mut cluster, &set_node(NodeId(9), 7, &[]), Refusal::NoSuchNode);
}

#[test]
fn stale_incarnation_is_refused() {
    let mut cluster = three_nodes();
    assert_refused(&mut cluster, &set_node(A, 4, &[]), Refusal::StaleIncarnation);
    assert_refused(&mut cluster, &set_node(C, 0, &[]), Refusal::StaleIncarnation);
    // The same incarnation may update its registration.
    assert_eq!(run(&mut cluster, &set_node(A, 5, &["g"])), Reply::NodesChanged(NodesRevision(5)));
    let node = cluster.node(A).unwrap();
    assert_eq!(
        (node.peer.as_str(), node.attributes.get("rack").map(|rack| &**rack)),
        ("[::1]:4043", Some("r1"))
    );
    assert!(node.flags.contains("g") && !node.flags.contains("f"));
}

#[test]
fn nodes_are_bounded() {
    let mut cluster = Cluster::default();
    for i in 0..limits::NODES_MAX {
        run_with(&mut cluster, |cluster| add(cluster, NodeId(i as u128), &format!("n{i}")));
    }
    let more = add(&cluster, NodeId(u128::MAX), "more");
    assert_refused(&mut cluster, &more, Refusal::TooManyNodes);
    assert_eq!(Cluster::decode_snapshot(cluster.encode_snapshot()), Ok(cluster));
}

#[test]
fn lease_changes_holder_after_expiry_or_release() {
    let mut cluster = three_nodes();
    let granted = |fence| Reply::LeaseGranted(FenceToken(fence));
    let held = |holder| Reply::LeaseHeld { holder };
    let release = |candidate, fence| Command::ReleaseLease { candidate, fence: FenceToken(fence) };
    for (command, reply) in [
        (acquire(A, 100), granted(1)),
        // Wall-clock time alone never expires the lease.
        (acquire(B, 1_000_000), held(A)),
        (acquire(A, 105), granted(1)),
        // A superseded renewal, a wrong fence token, and a renewal that never happened.
        (take_over(B, 200, (1, 100)), held(A)),
        (take_over(B, 200, (2, 105)), held(A)),
        (take_over(B, 200, (1, 106)), held(A)),
        (take_over(B, 200, (1, 105)), granted(2)),
        (acquire(A, 126), held(B)),
        // Renewals stay distinct when the clock steps back or stalls.
        (acquire(B, 50), granted(2)),
        (take_over(A, 60, (2, 200)), held(B)),
        (acquire(B, 201), granted(2)),
        (take_over(A, 60, (2, 201)), held(B)),
        (take_over(A, 60, (2, 202)), granted(3)),
        // A release with the wrong token or holder is a no-op.
        (release(A, 2), Reply::LeaseReleased),
        (release(B, 3), Reply::LeaseReleased),
        (acquire(B, 60), held(A)),
        (release(A, 3), Reply::LeaseReleased),
        (acquire(A, 61), granted(4)),
        (release(A, 4), Reply::LeaseReleased),
        (acquire(B, 61), granted(5)),
        (acquire(B, u64::MAX), granted(5)),
        (acquire(B, u64::MAX), granted(5)),
        (take_over(A, 1, (5, 1 << 62)), held(B)),
        (take_over(A, 1, (5, (1 << 62) + 1)), granted(6)),
        (acquire(B, u64::MAX - 1), held(A)),
    ] {
        assert_eq!(run(&mut cluster, &command), reply, "{command:?}");
    }
    assert_refused(&mut cluster, &acquire(NodeId(9), 1), Refusal::NoSuchNode);
    // A removed node may not know it, so it keeps its lease until expiry.
    assert!(matches!(run_with(&mut cluster, |cluster| remove(cluster, A, true)), Reply::NodesChanged(_)));
    assert_eq!(run(&mut cluster, &acquire(B, 1)), held(A));
    assert_eq!(run(&mut cluster, &take_over(B, 1, (6, (1 << 62) + 2))), granted(7));
}

#[test]
fn ring_is_seeded_once_with_known_nodes() {
    let mut cluster = three_nodes();
    let seed = |placements: Vec<Vec<NodeId>>| Command::SeedRing { placements };
    let too_many: Vec<NodeId> = (0..17).map(NodeId).collect();
    for (placements, refusal) in [
        (vec![], Refusal::LastVnode),
        (vec![vec![A]; limits::VNODES_MAX + 1], Refusal::TooManyVnodes),
        (vec![vec![A], vec![]], Refusal::InvalidReplicaSet),
        (vec![vec![A, A]], Refusal::InvalidReplicaSet),
        (vec![too_many], Refusal::InvalidReplicaSet),
        (vec![vec![A, NodeId(9)]], Refusal::NoSuchNode),
    ] {
        assert_refused(&mut cluster, &seed(placements), refusal);
    }
    assert_refused(&mut cluster, &change_ring(0, 1, RingAction::Abort), Refusal::NoTopology);
    run(&mut cluster, &seed(vec![vec![A, B], vec![B]]));
    assert_refused(&mut cluster, &seed(vec![vec![A]]), Refusal::AlreadySeeded);
    let topology = cluster.topology().unwrap();
    assert_eq!((topology.version, topology.next_vnode, &topology.pending), (0, VnodeId(2), &None));
    assert_eq!(topology.ring, types::Ring::initial(2).unwrap());
    assert_eq!(topology.placements[&VnodeId(1)], [B]);
}

#[test]
fn a_ring_changes_one_step_at_a_time_under_the_lease() {
    let mut cluster = seeded();
    let split = |token| RingAction::BeginSplit { token, nodes: vec![B] };
    let merge = |vnode| RingAction::BeginMerge { vnode: VnodeId(vnode) };
    let changed = |version| Reply::RingChanged { version };
    for fence in [0, 2] {
        assert_refused(&mut cluster, &change_ring(0, fence, split(7)), Refusal::StaleFence);
    }
    for (expected, action, refusal) in [
        (1, split(7), Refusal::StaleRing),
        (0, split(0), Refusal::TokenTaken),
        (0, RingAction::BeginSplit { token: 7, nodes: vec![] }, Refusal::InvalidReplicaSet),
        (0, merge(0), Refusal::LastVnode),
        (0, merge(5), Refusal::NoSuchVnode),
        (0, RingAction::Commit, Refusal::NothingPending),
        (0, RingAction::Abort, Refusal::NothingPending),
        (0, RingAction::SetPlacement { vnode: VnodeId(1), nodes: vec![A] }, Refusal::NoSuchVnode),
    ] {
        assert_refused(&mut cluster, &change_ring(expected, 1, action), refusal);
    }
    assert_eq!(run(&mut cluster, &change_ring(0, 1, split(7))), changed(1));
    for action in [split(8), merge(0)] {
        assert_refused(&mut cluster, &change_ring(1, 1, action), Refusal::ChangePending);
    }
    let topology = cluster.topology().unwrap();
    assert_eq!((topology.ring.len(), topology.ring_after().len()), (1, 2), "the old ring is still in effect");
    // An aborted split still consumes its vnode id.
    assert_eq!(run(&mut cluster, &change_ring(1, 1, RingAction::Abort)), changed(2));
    assert_eq!(run(&mut cluster, &change_ring(2, 1, split(7))), changed(3));
    let placement = RingAction::SetPlacement { vnode: VnodeId(0), nodes: vec![C] };
    assert_eq!(run(&mut cluster, &change_ring(3, 1, placement)), changed(4));
    // The next lease holder continues the change, and the previous one is refused.
    run(&mut cluster, &take_over(B, 200, (1, 100)));
    assert_refused(&mut cluster, &change_ring(4, 1, RingAction::Commit), Refusal::StaleFence);
    assert_eq!(run(&mut cluster, &change_ring(4, 2, RingAction::Commit)), changed(5));
    let topology = cluster.topology().unwrap();
    let vnodes: Vec<_> = topology.ring.iter().collect();
    assert_eq!(vnodes, [(VnodeId(0), 0), (VnodeId(2), 7)]);
    assert_eq!(
        (&topology.placements[&VnodeId(0)][..], &topology.placements[&VnodeId(2)][..]),
        (&[C][..], &[B][..])
    );
    // A draining node cannot be removed while it is a member of a vnode.
    run_with(&mut cluster, |cluster| Command::DrainNode(change(cluster, C)));
    let placed = remove(&cluster, C, false);
    assert_refused(&mut cluster, &placed, Refusal::NotDrained);
    run(&mut cluster, &change_ring(5, 2, merge(0)));
    assert_eq!(cluster.topology().unwrap().pending.as_ref().unwrap().start_version, 6);
    assert_eq!(run(&mut cluster, &change_ring(6, 2, RingAction::Commit)), changed(7));
    assert!(matches!(run_with(&mut cluster, |cluster| remove(cluster, C, false)), Reply::NodesChanged(_)));
    assert_eq!(cluster.topology().unwrap().ring.iter().collect::<Vec<_>>(), [(VnodeId(2), 7)]);
}

#[test]
fn flag_is_enabled_only_if_every_node_supports_it() {
    let mut cluster = three_nodes();
    let capabilities = |node, incarnation, flags: &[&str]| NodeCapabilities {
        node,
        incarnation: Incarnation(incarnation),
        flags: flags.iter().map(|flag| bytes(flag)).collect(),
    };
    let enable = |capabilities: &[NodeCapabilities]| {
        Command::EnableFlag(EnableFlag { flag: bytes("f"), capabilities: capabilities.to_vec() })
    };
    let all = [capabilities(A, 5, &["f"]), capabilities(B, 5, &["f", "g"]), capabilities(C, 1, &["f"])];
    assert_refused(&mut cluster, &enable(&all[..2]), Refusal::CapabilitiesChanged);
    let unsupported = [all[0].clone(), capabilities(B, 5, &["g"]), all[2].clone()];
    assert_refused(&mut cluster, &enable(&unsupported), Refusal::FlagUnsupported);
    let bad = Command::EnableFlag(EnableFlag { flag: bytes("F"), capabilities: all.to_vec() });
    assert_refused(&mut cluster, &bad, Refusal::InvalidFlag);
    // B downgraded after its capabilities were observed.
    run(&mut cluster, &set_node(B, 6, &[]));
    assert_refused(&mut cluster, &enable(&all), Refusal::CapabilitiesChanged);
    run(&mut cluster, &set_node(B, 7, &["f"]));
    assert_eq!(run(&mut cluster, &enable(&all)), Reply::FlagEnabled);
    assert!(cluster.is_enabled("f"));
    assert_eq!(run(&mut cluster, &enable(&[])), Reply::FlagEnabled, "enabling is idempotent");
    // A node cannot register with a build that lacks an enabled flag.
    assert_refused(&mut cluster, &set_node(B, 8, &["g"]), Refusal::FlagUnsupported);
    assert_eq!(cluster.flags().map(FlagName::as_str).collect::<Vec<_>>(), ["f"]);
}
