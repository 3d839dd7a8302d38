//! Golden tests that pin the encoding of the snapshot and every command. The hex files are in `../golden`.

use types::settings::{
    AUTO_SPLIT, OFF, READ_RETENTION_MS, RETENTION_MS, RETENTION_RANGE_BYTES, SPREAD_BY, UNREAD_RETENTION_MS,
};

use super::*;
use crate::cluster::snapshot::Error;
use crate::golden::assert_golden;

fn sample() -> Cluster {
    let mut cluster = Cluster::default();
    for command in commands() {
        run(&mut cluster, &command);
    }
    cluster
}

fn commands() -> Vec<Command> {
    [user_commands(), control_commands()].concat()
}

fn control_commands() -> Vec<Command> {
    use control::{A, B, C, acquire, change_ring, set_node, take_over};
    use types::{FenceToken, Incarnation, NodeId, VnodeId};
    let add = |node, name: &str, expected| {
        let name = bytes(name);
        let peer = bytes("h.example.com:4043");
        let expected = NodesRevision(expected);
        Command::AddNode(AddNode { node, name, peer, expected, broker_id: None })
    };
    let change = |node, expected| ChangeNode { node, expected: NodesRevision(expected) };
    let remove = |node, expected, force| Command::RemoveNode { change: change(node, expected), force };
    let split = |token, nodes: &[NodeId]| RingAction::BeginSplit { token, nodes: nodes.to_vec() };
    let capabilities =
        |node| NodeCapabilities { node, incarnation: Incarnation(7), flags: vec![bytes("f"), bytes("g")] };
    let enable = EnableFlag { flag: bytes("g"), capabilities: vec![capabilities(A), capabilities(B)] };
    let minimal = SetNode {
        node: B,
        incarnation: Incarnation(8),
        peer: bytes("10.0.0.2:1"),
        client: None,
        attributes: vec![],
        flags: vec![bytes("g")],
    };
    vec![
        add(A, "a@h", 0),
        add(B, "b@h", 1),
        add(C, "c@h", 2),
        set_node(A, 7, &["f", "g"]),
        Command::SetNode(minimal),
        Command::DrainNode(change(C, 5)),
        remove(C, 6, true),
        Command::EnableFlag(enable),
        Command::SeedRing { placements: vec![vec![A, B], vec![B]] },
        acquire(A, 5_000),
        take_over(A, 5_000, (1, 5_000)),
        change_ring(0, 1, split(77, &[B])),
        change_ring(1, 1, RingAction::Commit),
        change_ring(2, 1, RingAction::BeginMerge { vnode: VnodeId(1) }),
        change_ring(3, 1, RingAction::Abort),
        change_ring(4, 1, RingAction::SetPlacement { vnode: VnodeId(0), nodes: vec![B, A] }),
        change_ring(5, 1, split(9, &[A, B])),
        Command::DrainNode(change(B, 7)),
        Command::UndrainNode(change(B, 8)),
        Command::ShrinkCluster(change(B, 9)),
        Command::ReleaseLease { candidate: B, fence: FenceToken(1) },
    ]
}

fn user_commands() -> Vec<Command> {
    let permissions = Permissions { admin: true, produce: false, consume: true };
    let rules = LockoutRules { attempts_max: NonZeroU32::new(2).unwrap(), ..RULES };
    let attempt = Attempt { user: bytes("ann"), address: bytes("::1"), at: WallTime(700) };
    let lock = Command::RecordFailure { attempt, rules };
    let policy = Policy::default()
        .with(RETENTION_MS, 86_400_000)
        .with(RETENTION_RANGE_BYTES, OFF)
        .with(READ_RETENTION_MS, 60_000)
        .with(UNREAD_RETENTION_MS, 604_800_000)
        .with(SPREAD_BY, "rack")
        .with(AUTO_SPLIT, true);
    vec![
        create("ann", 5),
        create("bob@example.com", 6),
        create("gone", 7),
        delete("gone"),
        change_password("ann", "second", 8),
        Command::SetPermissions { user: bytes("ann"), permissions, at: WallTime(9) },
        Command::SetRole { user: bytes("bob@example.com"), role: Some(Role::Viewer), at: WallTime(10) },
        grant("ann", GrantKind::Produce, "orders"),
        grant("ann", GrantKind::Consume, "logs.*"),
        grant("ann", GrantKind::Consume, "x"),
        revoke("ann", GrantKind::Consume, "x"),
        grant("nobody", GrantKind::Consume, "*"),
        Command::AddRules(vec![Rule::deny("*", Operation::All, Resource::Topic(b"secret"))]),
        Command::RemoveRules(vec![Rule::allow("ann", Operation::Alter, Resource::Cluster)]),
        lock.clone(),
        lock,
        failure("ann", "10.0.0.1", 800),
        failure("bob", "10.0.0.1", 900),
        Command::RecordSuccess { user: bytes("bob"), address: bytes("10.0.0.1") },
        Command::Unlock { user: bytes("carl"), address: None },
        Command::Unlock { user: bytes("carl"), address: Some(bytes("::1")) },
        Command::ExpireLockouts { at: WallTime(1) },
        Command::DefinePolicy { name: bytes("short"), policy },
        Command::DefinePolicy { name: bytes("none"), policy: Policy::default() },
        Command::DeletePolicy { name: bytes("none") },
        Command::Upgrade { to: crate::machine::Version::FIRST },
    ]
}

#[test]
fn snapshot_matches_golden_file() {
    let bytes = sample().encode_snapshot();
    assert_golden("cluster/golden/snapshot.hex", [bytes.clone()]);
    assert_eq!(Cluster::decode_snapshot(bytes).unwrap(), sample());
}

#[test]
fn sample_populates_every_control_table() {
    let cluster = sample();
    let topology = cluster.topology().unwrap();
    assert_eq!((cluster.nodes().count(), cluster.flags().count()), (2, 1));
    assert_eq!((topology.version, topology.ring.len(), topology.pending.is_some()), (6, 3, true));
    assert!(cluster.lease().holder.is_some());
}

#[test]
fn commands_match_golden_file() {
    let lines = commands().into_iter().map(|command| command.encode());
    assert_golden("cluster/golden/commands.hex", lines);
}

fn kafka_commands() -> Vec<Command> {
    use crate::cluster::scram::{Changes, Mechanism};
    let node = types::NodeId(1);
    let incarnation = types::Incarnation(2);
    let addresses = [(0, NodeAddress::new(b"h:9092").unwrap())].into();
    let verifiers = [(Mechanism::Sha256, Some("v".into())), (Mechanism::Sha512, None)].into();
    vec![
        Command::SetKafkaAddresses { node, incarnation, addresses },
        Command::SetRoleAt { user: "ann".into(), revision: 9, role: None, at: WallTime(7) },
        Command::SetVerifiers { user: "ann".into(), changes: Changes { verifiers }, at: WallTime(7) },
    ]
}

#[test]
fn kafka_commands_match_golden_file() {
    assert_golden("cluster/golden/commands-kafka.hex", kafka_commands().iter().map(Command::encode));
}

fn credential_commands() -> Vec<Command> {
    use crate::cluster::scram::{Changes, Mechanism};
    let verifiers = [(Mechanism::Sha256, Some("v".into())), (Mechanism::Sha512, None)].into();
    vec![Command::SetCredentials { user: "ann".into(), changes: Changes { verifiers }, at: WallTime(7) }]
}

#[test]
fn credential_commands_match_golden_file() {
    assert_golden(
        "cluster/golden/commands-credentials.hex",
        credential_commands().iter().map(Command::encode),
    );
}

fn access_commands() -> Vec<Command> {
    use crate::cluster::AccessChange;
    let user = || bytes("ann");
    let at = WallTime(7);
    let changes = crate::cluster::scram::Changes { verifiers: Default::default() };
    let all = [
        AccessChange::DeleteUser { user: user() },
        AccessChange::SetPermissions { user: user(), permissions: PRODUCER, at },
        AccessChange::SetRole { user: user(), role: None, at },
        AccessChange::SetCredentials { user: user(), changes, at },
        AccessChange::AddRules(Vec::new()),
    ];
    all.map(Command::ChangeAccess).to_vec()
}

#[test]
fn access_commands_match_golden_file() {
    assert_golden("cluster/golden/commands-access.hex", access_commands().iter().map(Command::encode));
}

fn vnode_count_commands() -> Vec<Command> {
    use crate::cluster::{RollbackCause, VnodeCount};
    let rolled_back = VnodeCount::RolledBack { at: WallTime(7), cause: RollbackCause::TooManyTopics };
    [VnodeCount::Fixed, rolled_back, VnodeCount::Automatic, rolled_back].map(Command::SetVnodeCount).to_vec()
}

#[test]
fn vnode_count_matches_golden_file() {
    let mut cluster = Cluster::new(crate::machine::Version::RELEASE_0_6);
    let mut encodings = Vec::new();
    let mut counts = Vec::new();
    for command in vnode_count_commands() {
        run(&mut cluster, &command);
        assert_eq!(Cluster::decode_snapshot(cluster.encode_snapshot()).as_ref(), Ok(&cluster));
        encodings.push(command.encode());
        counts.push(cluster.vnode_count());
    }
    assert_eq!(counts[1], counts[0], "a rollback does not undo an operator's choice");
    assert_ne!(counts[3], counts[2]);
    encodings.push(cluster.encode_snapshot());
    assert_golden("cluster/golden/vnode-count.hex", encodings);
}

fn other_commands() -> Vec<Command> {
    use crate::cluster::{DeclaredValue, Scope, TierChange};
    let settings = [("name".into(), DeclaredValue { text: "value".into(), safety: 3 })].into();
    let changes = [(RETENTION_MS.to_owned(), Some("7".to_owned()))].into();
    vec![
        Command::RetirePolicy { name: "p".into() },
        Command::PurgePolicy { name: "p".into(), retired_at: RaftIndex(4) },
        Command::DeclareSettings { node: types::NodeId(1), incarnation: types::Incarnation(2), settings },
        Command::Configure { scope: Scope::Cluster, changes },
        Command::ChangeTier { epoch: 5, change: TierChange::Attempt { round: 6, nonce: 7 } },
        Command::Noop { version: crate::machine::Version::FIRST },
    ]
}

#[test]
fn other_commands_match_golden_file() {
    assert_golden("cluster/golden/commands-other.hex", other_commands().iter().map(Command::encode));
}

#[test]
fn every_kind_of_command_has_golden_bytes() {
    let pinned = [
        commands(),
        kafka_commands(),
        credential_commands(),
        access_commands(),
        vnode_count_commands(),
        other_commands(),
    ]
    .concat();
    for kind in crate::cluster::command::Kind::ALL {
        assert!(pinned.iter().any(|command| command.kind() == kind), "add {kind:?} to `other_commands`");
    }
}

#[test]
fn truncated_mutated_or_newer_snapshot_is_rejected() {
    let good = sample().encode_snapshot();
    for len in 0..good.len() {
        assert!(Cluster::decode_snapshot(good.slice(..len)).is_err(), "{len}");
    }
    let decode_mutated = |at: usize, value: u8| {
        let mut bytes = good.to_vec();
        bytes[at] = value;
        Cluster::decode_snapshot(bytes.into())
    };
    assert_eq!(decode_mutated(3, 3), Err(Error::UnsupportedFormat(3)));
    assert_eq!(decode_mutated(5, 9), Err(Error::UnsupportedVersion(crate::machine::Version(9))));
    let first_section = 3 + 1 + 2 + 8;
    assert_eq!(decode_mutated(first_section + 1, 99), Err(Error::UnknownSection(99)));
    // Any single-byte change must fail to decode, or survive a round trip.
    for at in 0..good.len() {
        for flip in [0x01, 0x80, 0xff] {
            if let Ok(state) = decode_mutated(at, good[at] ^ flip) {
                assert_ne!(state.encode_snapshot(), good);
                assert_eq!(state.encode_snapshot()[at], good[at] ^ flip);
            }
        }
    }
}

#[test]
fn inconsistent_rows_are_rejected() {
    let decode_modified = |change: &dyn Fn(&mut Cluster)| {
        let mut cluster = sample();
        change(&mut cluster);
        Cluster::decode_snapshot(cluster.encode_snapshot())
    };
    let early = decode_modified(&|cluster| cluster.users.next_revision = UserRevision(1));
    assert_eq!(early, Err(Error::Inconsistent("user revision has not been issued")));
    // A future log entry would collide with a lockout's index in the eviction order.
    let future = decode_modified(&|cluster| cluster.applied = RaftIndex(3));
    assert!(matches!(future, Err(Error::Inconsistent(_))), "{future:?}");
}
