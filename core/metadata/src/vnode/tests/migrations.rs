//! Unit tests for topic migration, ownership, lease tokens, replica changes, policy bindings, group expiry
//! and upgrades.

use super::*;

const MIGRATION: MigrationId = MigrationId(7);

fn migration(topic: TopicId, id: MigrationId, lease: u64) -> Migration {
    Migration { topic, id, lease: FenceToken(lease) }
}

fn begin(vnode: &mut Vnode) -> Export {
    assert_eq!(run(vnode, &Command::BeginMigration(migration(TOPIC, MIGRATION, 1))), Reply::MigrationBegun);
    vnode.export(TOPIC).unwrap()
}

fn insert(export: &Export, lease: u64) -> Command {
    Command::InsertTopic { export: Box::new(export.clone()), lease: FenceToken(lease) }
}

/// One command of each kind that changes a topic.
fn mutating_commands() -> Vec<Command> {
    let replicas = SetSegmentReplicas {
        segment: segment(0),
        expected: vec![NodeId(1), NodeId(2)],
        replicas: vec![NodeId(3)],
    };
    let expire = ExpireGroup { topic: TOPIC, group: Bytes::from_static(b"g"), idle_since: WallTime(99) };
    vec![
        Command::SealTopic { topic: TOPIC },
        Command::BeginDeletion { topic: TOPIC, purges: true },
        purge(TOPIC),
        Command::BindTopicPolicy { topic: TOPIC, policy: Some(Bytes::from_static(b"p")) },
        Command::SplitRange { range: ROOT },
        Command::MergeRanges { a: ROOT, b: RangeId { topic: OTHER, seq: RangeSeq(0) } },
        register(1, 3),
        seal(0, 3),
        Command::SetSegmentReplicas(replicas),
        Command::DeleteSegment { segment: segment(0) },
        Command::ExpireGroup(expire),
    ]
}

fn populated() -> Vnode {
    let mut vnode = vnode();
    for command in [register(0, 0), seal(0, 3), commit("g", vec![span_position(0, 16, 2)])] {
        run(&mut vnode, &command);
    }
    vnode
}

#[test]
fn fence_freezes_only_its_topic() {
    let mut vnode = populated();
    begin(&mut vnode);
    for command in mutating_commands() {
        assert_refused(&mut vnode, &command, Refusal::Migrating);
    }
    let fenced = Reply::PositionsCommitted(vec![Err(Refusal::Migrating)]);
    assert_eq!(run(&mut vnode, &commit("g", vec![span_position(0, 16, 9)])), fenced);
    assert_refused(&mut vnode, &create("orders", OTHER, 4), Refusal::AlreadyExists);
    assert!(matches!(run(&mut vnode, &create("other", OTHER, 4)), Reply::TopicCreated { .. }));
    let other_root = RangeId { topic: OTHER, seq: RangeSeq(0) };
    assert_refused(&mut vnode, &Command::MergeRanges { a: other_root, b: ROOT }, Refusal::DifferentTopic);
    assert!(matches!(run(&mut vnode, &Command::SplitRange { range: other_root }), Reply::RangeSplit { .. }));
    assert_eq!(vnode.positions(TOPIC, &GroupName::new(b"g").unwrap()), [span_position(0, 16, 2)]);
    // Commands succeed again once the fence is removed.
    assert_eq!(
        run(&mut vnode, &Command::EndMigration(migration(TOPIC, MIGRATION, 1))),
        Reply::MigrationEnded
    );
    assert!(matches!(run(&mut vnode, &Command::SplitRange { range: ROOT }), Reply::RangeSplit { .. }));
}

#[test]
fn fence_belongs_to_one_migration() {
    let mut vnode = vnode();
    let other = migration(TOPIC, MigrationId(8), 1);
    assert_refused(
        &mut vnode,
        &Command::BeginMigration(migration(OTHER, MIGRATION, 1)),
        Refusal::NoSuchTopic,
    );
    assert_refused(&mut vnode, &Command::ExtractTopic(migration(TOPIC, MIGRATION, 1)), Refusal::NotFenced);
    begin(&mut vnode);
    begin(&mut vnode);
    assert_refused(&mut vnode, &Command::BeginMigration(other), Refusal::Migrating);
    assert_refused(&mut vnode, &Command::EndMigration(other), Refusal::Migrating);
    assert_refused(&mut vnode, &Command::ExtractTopic(other), Refusal::NotFenced);
    assert_eq!(vnode.migrating().collect::<Vec<_>>(), [(TOPIC, MIGRATION)]);
    for topic in [OTHER, TOPIC, TOPIC] {
        let end = Command::EndMigration(migration(topic, MIGRATION, 1));
        assert_eq!(run(&mut vnode, &end), Reply::MigrationEnded);
    }
    assert_eq!(vnode.migration_of(TOPIC), None);
}

#[test]
fn migration_carries_all_topic_metadata() {
    let mut from = populated();
    let mut to = Vnode::default();
    run(&mut from, &Command::SplitRange { range: ROOT });
    run(&mut from, &Command::BindTopicPolicy { topic: TOPIC, policy: Some(Bytes::from_static(b"cold")) });
    let export = begin(&mut from);
    assert_eq!(export.migration(), Some(MIGRATION));
    for _ in 0..2 {
        assert_eq!(run(&mut to, &insert(&export, 1)), Reply::TopicInserted);
    }
    let extract = Command::ExtractTopic(migration(TOPIC, MIGRATION, 1));
    assert_eq!(run(&mut from, &extract), Reply::TopicExtracted(Some(Box::new(export.clone()))));
    assert_eq!(run(&mut from, &extract), Reply::TopicExtracted(None));
    assert_eq!((from.topic_count(), from.migrating().count()), (0, 0));
    assert_eq!(to.export(TOPIC), Some(export));
    assert_eq!(to.migrating().count(), 0, "the fence is not exported");
    assert_eq!(to.positions(TOPIC, &GroupName::new(b"g").unwrap()), [span_position(0, 16, 2)]);
    assert!(matches!(run(&mut to, &Command::SealTopic { topic: TOPIC }), Reply::TopicSealed));
}

#[test]
fn an_export_never_rolls_a_topic_back() {
    let mut from = populated();
    let mut to = Vnode::default();
    let unfenced = from.export(TOPIC).unwrap();
    assert_refused(&mut to, &insert(&unfenced, 1), Refusal::NotFenced);
    let export = begin(&mut from);
    assert_refused(&mut from, &insert(&export, 1), Refusal::StaleExport);
    run(&mut to, &insert(&export, 1));
    run(&mut to, &commit("g", vec![span_position(0, 16, 3)]));
    assert_refused(&mut to, &insert(&export, 1), Refusal::StaleExport);
    let mut name_taken = Vnode::default();
    run(&mut name_taken, &create("orders", OTHER, 4));
    assert_refused(&mut name_taken, &insert(&export, 1), Refusal::AlreadyExists);
    // An insert that arrives after the migration has finished could resurrect a deleted topic.
    let mut finished = Vnode::default();
    let assign = |expected, ownership| {
        Command::SetOwnership(SetOwnership { ring_version: 1, expected, ownership, lease: FenceToken(1) })
    };
    let all = Ownership::Tokens(TokenRange { after: 3, upto: 3 });
    run(&mut finished, &assign(Ownership::All, all));
    assert_refused(&mut finished, &insert(&export, 1), Refusal::StaleExport);
    run(&mut finished, &assign(all, Ownership::Nothing));
    assert_refused(&mut finished, &create("orders", OTHER, 4), Refusal::NotOwner);
    assert_eq!(run(&mut finished, &insert(&export, 1)), Reply::TopicInserted);
    assert_refused(&mut finished, &Command::SealTopic { topic: TOPIC }, Refusal::NotOwner);
}

#[test]
fn export_must_contain_exactly_one_topic() {
    let mut two = populated();
    run(&mut two, &create("other", OTHER, 4));
    let both = Export { tables: two.tables.clone() };
    assert!(Export::decode(both.encode()).is_err());
    assert!(Export::decode(Export { tables: Vnode::default().tables }.encode()).is_err());
    let one = populated().export(TOPIC).unwrap().encode();
    assert!(Export::decode(one.slice(..one.len() - 1)).is_err());
    assert!(Export::decode([&one[..], &[0]].concat().into()).is_err());
}

#[test]
fn stale_lease_token_is_refused() {
    let mut vnode = populated();
    let export = begin(&mut vnode);
    run(&mut vnode, &Command::EndMigration(migration(TOPIC, MIGRATION, 5)));
    assert_eq!(vnode.lease(), FenceToken(5));
    for command in [
        Command::BeginMigration(migration(TOPIC, MIGRATION, 4)),
        Command::EndMigration(migration(TOPIC, MIGRATION, 4)),
        Command::ExtractTopic(migration(TOPIC, MIGRATION, 4)),
        insert(&export, 4),
        Command::SetOwnership(SetOwnership {
            ring_version: 9,
            expected: Ownership::All,
            ownership: Ownership::All,
            lease: FenceToken(4),
        }),
    ] {
        assert_refused(&mut vnode, &command, Refusal::StaleFence);
    }
}

#[test]
fn token_range_excludes_its_start_and_wraps() {
    let range = |after, upto| TokenRange { after, upto };
    for (range, inside, outside) in [
        (range(10, 20), [11, 15, 20], [10, 21, u32::MAX]),
        (range(u32::MAX - 1, 1), [u32::MAX, 0, 1], [2, 100, u32::MAX - 1]),
        (range(4, 5), [5, 5, 5], [4, 6, 0]),
        (range(u32::MAX, 0), [0, 0, 0], [1, 2, u32::MAX]),
    ] {
        assert!(inside.iter().all(|hash| range.covers(*hash)), "{range:?}");
        assert!(!outside.iter().any(|hash| range.covers(*hash)), "{range:?}");
    }
    assert!(
        [0, 7, 8, u32::MAX].iter().all(|hash| range(7, 7).covers(*hash)),
        "equal ends are the whole ring"
    );
}

#[test]
fn unowned_topic_is_kept_but_refuses_commands() {
    let mut vnode = populated();
    // xxHash32 of "orders".
    let slot = types::keyspace::KeyHash::Xxh32.of(b"orders");
    let set = |ring_version, expected, ownership| {
        Command::SetOwnership(SetOwnership { ring_version, expected, ownership, lease: FenceToken(1) })
    };
    let without = Ownership::Tokens(TokenRange { after: slot, upto: slot.wrapping_sub(1) });
    assert_eq!(run(&mut vnode, &set(3, Ownership::All, without)), Reply::OwnershipSet);
    assert_eq!((vnode.ownership(), vnode.ring_version()), (without, 3));
    let name = TopicName::new(b"orders").unwrap();
    assert!(!vnode.owns(&name) && vnode.topic_by_name(&name).is_some());
    for command in mutating_commands() {
        assert_refused(&mut vnode, &command, Refusal::NotOwner);
    }
    let foreign = Reply::PositionsCommitted(vec![Err(Refusal::NotOwner)]);
    assert_eq!(run(&mut vnode, &commit("g", vec![span_position(0, 16, 9)])), foreign);
    // Ownership is checked before the arguments and before the fence.
    assert_refused(&mut vnode, &create("orders", TOPIC, 99), Refusal::NotOwner);
    begin(&mut vnode);
    assert_refused(&mut vnode, &Command::SealTopic { topic: TOPIC }, Refusal::NotOwner);
    assert_refused(&mut vnode, &set(2, without, Ownership::All), Refusal::StaleRing);
    assert_refused(&mut vnode, &set(3, Ownership::All, Ownership::Nothing), Refusal::StaleRing);
    let only = Ownership::Tokens(TokenRange { after: slot.wrapping_sub(1), upto: slot });
    assert_eq!(run(&mut vnode, &set(3, without, only)), Reply::OwnershipSet);
    assert_refused(&mut vnode, &Command::SealTopic { topic: TOPIC }, Refusal::Migrating);
    assert_refused(&mut vnode, &create("other", OTHER, 4), Refusal::NotOwner);
    let unknown_topic = Command::SealTopic { topic: OTHER };
    assert_refused(&mut vnode, &unknown_topic, Refusal::NoSuchTopic);
}

#[test]
fn replica_change_requires_a_sealed_segment_and_the_expected_set() {
    let mut vnode = vnode();
    let set = |expected: &[u128], replicas: &[u128]| {
        let nodes = |ids: &[u128]| ids.iter().map(|id| NodeId(*id)).collect();
        let expected = nodes(expected);
        let replicas = nodes(replicas);
        Command::SetSegmentReplicas(SetSegmentReplicas { segment: segment(0), expected, replicas })
    };
    assert_refused(&mut vnode, &set(&[1, 2], &[3]), Refusal::NoSuchSegment);
    run(&mut vnode, &register(0, 0));
    assert_refused(&mut vnode, &set(&[1, 2], &[]), Refusal::InvalidReplicaSet);
    assert_refused(&mut vnode, &set(&[1, 2], &[3]), Refusal::SegmentActive);
    run(&mut vnode, &seal(0, 4));
    assert_refused(&mut vnode, &set(&[2, 1], &[3]), Refusal::StaleReplicaSet);
    assert_refused(&mut vnode, &set(&[1, 2], &[3, 3]), Refusal::InvalidReplicaSet);
    assert_eq!(run(&mut vnode, &set(&[1, 2], &[3, 1])), Reply::ReplicasSet);
    assert_refused(&mut vnode, &set(&[1, 2], &[3]), Refusal::StaleReplicaSet);
    assert_eq!(vnode.segment(segment(0)).unwrap().replicas, [NodeId(3), NodeId(1)]);
}

#[test]
fn a_policy_is_bound_by_name_and_unbound() {
    let mut vnode = vnode();
    let bind = |topic, policy: Option<&[u8]>| {
        let policy = policy.map(Bytes::copy_from_slice);
        Command::BindTopicPolicy { topic, policy }
    };
    assert_refused(&mut vnode, &bind(OTHER, None), Refusal::NoSuchTopic);
    for bad in [&b""[..], &[b'x'; limits::POLICY_NAME_BYTES_MAX + 1], b"\xff"] {
        assert_refused(&mut vnode, &bind(TOPIC, Some(bad)), Refusal::InvalidPolicy);
    }
    for policy in [Some(&b"cold"[..]), Some(b"hot"), None] {
        assert_eq!(run(&mut vnode, &bind(TOPIC, policy)), Reply::PolicyBound);
        let bound = vnode.stored(TOPIC).unwrap().policy.as_ref().map(|name| name.as_str().as_bytes());
        assert_eq!(bound, policy);
    }
}

#[test]
fn a_group_expires_unless_it_committed_meanwhile() {
    let mut vnode = vnode();
    let expire = |topic, group: &'static [u8], idle_since| {
        let group = Bytes::from_static(group);
        let idle_since = WallTime(idle_since);
        Command::ExpireGroup(ExpireGroup { topic, group, idle_since })
    };
    run(&mut vnode, &commit("g", vec![span_position(0, 16, 2)]));
    let group = GroupName::new(b"g").unwrap();
    assert_eq!(vnode.committed_at(TOPIC, &group), Some(WallTime(3)));
    assert_refused(&mut vnode, &expire(OTHER, b"g", 9), Refusal::NoSuchTopic);
    assert_refused(&mut vnode, &expire(TOPIC, b"h", 9), Refusal::NoSuchGroup);
    assert_refused(&mut vnode, &expire(TOPIC, vec![b'x'; 32_768].leak(), 9), Refusal::InvalidGroup);
    assert_refused(&mut vnode, &expire(TOPIC, b"g", 3), Refusal::GroupNotIdle);
    assert_eq!(run(&mut vnode, &expire(TOPIC, b"g", 4)), Reply::GroupExpired);
    assert_eq!((vnode.groups_of(TOPIC).count(), vnode.committed_at(TOPIC, &group)), (0, None));
    assert_refused(&mut vnode, &expire(TOPIC, b"g", 4), Refusal::NoSuchGroup);
    // A clock that steps back does not lower `committed_at`.
    for at in [8, 2] {
        let group = Bytes::from_static(b"g");
        let positions = vec![span_position(0, 16, 2)];
        let commits = vec![Commit::new(TOPIC, group, positions, WallTime(at))];
        run(&mut vnode, &Command::CommitPositions { commits });
    }
    assert_eq!(vnode.committed_at(TOPIC, &group), Some(WallTime(8)));
}

#[test]
fn the_effective_version_only_rises_and_never_past_the_build() {
    let mut vnode = vnode();
    for to in [0, 1] {
        assert_eq!(run(&mut vnode, &Command::Upgrade { to: Version(to) }), Reply::Upgraded(Version::FIRST));
    }
    let before = vnode.clone();
    let entry = Command::Upgrade { to: Version(Version::BUILD.0 + 1) }.encode();
    let after = create("other", OTHER, 4).encode();
    for entry in [entry, after] {
        let reply = vnode.apply(vnode.applied().next(), &entry);
        assert_eq!(reply, Reply::Refused(Refusal::UnsupportedVersion));
        assert_eq!(vnode.unsupported_version(), Some(Version(Version::BUILD.0 + 1)));
        assert_eq!((vnode.applied(), vnode.encode_snapshot()), (before.applied(), before.encode_snapshot()));
    }
    // A snapshot taken while halted is still readable, by this build and by the newer one.
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()), Ok(before));
}

/// Commits a Kafka offset with 4 KiB of metadata in each of the first `partitions`. 256 of them take 1 MiB.
fn commit_large(
    vnode: &mut Vnode,
    group: usize,
    partitions: u32,
    step: Option<OffsetsStep>,
) -> Result<(), Refusal> {
    let metadata = "m".repeat(CommittedOffset::METADATA_CHARS_MAX).into();
    let offset = CommittedOffset { metadata, ..CommittedOffset::new(0) };
    let changes = OffsetChanges {
        order: CommitOrder { coordinator_epoch: 1, sequence: partitions.into() },
        offsets: (0..partitions).map(|partition| (partition, Some(offset.clone()))).collect(),
        replaces: None,
        partitions_seen: 0,
        transaction: step.map(|step| (TransactionKey { producer: types::ProducerId(7), number: 1 }, step)),
    };
    let commit = Commit::new(TOPIC, group.to_string().into(), Vec::new(), WallTime(1));
    vnode.commit_or_hold(Commit { kafka: Some(Box::new(changes)), ..commit })
}

/// A topic of 512 partitions with as many groups of 1 MiB as it admits.
fn full_of_groups() -> Vnode {
    let mut vnode = Vnode::default();
    let create = CreateTopic { ranges: 512, ..CreateTopic::new("orders".into(), TOPIC, 16) };
    run(&mut vnode, &Command::CreateTopic(create));
    for group in 0..32 {
        commit_large(&mut vnode, group, 256, None).unwrap();
    }
    vnode
}

#[test]
fn new_groups_cannot_keep_a_topic_from_migrating() {
    let mut vnode = full_of_groups();
    run(&mut vnode, &Command::SetPin { topic: TOPIC, pin: Some(by_ann()) });
    for step in [None, Some(OffsetsStep::Hold("ann".into()))] {
        assert_eq!(commit_large(&mut vnode, 32, 1, step), Err(Refusal::TooManyGroups));
    }
    let native = commit("new", vec![span_position(0, 16, 0)]);
    assert_eq!(run(&mut vnode, &native), Reply::PositionsCommitted(vec![Err(Refusal::TooManyGroups)]));

    assert_eq!(
        run(&mut vnode, &Command::BeginMigration(migration(TOPIC, MIGRATION, 1))),
        Reply::MigrationBegun
    );
    let entry = insert(&vnode.export(TOPIC).unwrap(), 1).encode();
    assert!(entry.len() <= limits::RAFT_COMMAND_BYTES_MAX);
    let mut target = Vnode::default();
    assert_eq!(target.apply(RaftIndex(1), &entry), Reply::TopicInserted);

    assert_eq!(commit_large(&mut target, 32, 1, None), Err(Refusal::TooManyGroups));
    run(&mut target, &Command::ResetGroup(Commit::new(TOPIC, "0".into(), Vec::new(), WallTime(1))));
    assert_eq!(commit_large(&mut target, 32, 1, None), Ok(()));
}

/// Existing groups may always commit, so they can outgrow the entry.
#[test]
fn a_topic_that_does_not_fit_one_entry_moves_in_parts() {
    let mut vnode = full_of_groups();
    for group in 0..32 {
        commit_large(&mut vnode, group, 512, None).unwrap();
    }
    let begin = Command::BeginMigration(migration(TOPIC, MIGRATION, 1));
    assert_eq!(run(&mut vnode, &begin), Reply::MigrationBegun);
    let export = vnode.export(TOPIC).unwrap();
    let encoded = export.encode();
    assert!(encoded.len() > limits::RAFT_COMMAND_BYTES_MAX);
    let plan = |target: &Vnode| crate::ring_change::insert_in_parts(target, &export, &encoded, FenceToken(1));

    // One part arrives out of order, and the target restarts.
    let mut target = Vnode::default();
    let commands = plan(&target);
    assert_eq!(run(&mut target, &commands[3]), Reply::PartStaged);
    assert_refused(&mut target, commands.last().unwrap(), Refusal::StaleExport);
    let mut target = Vnode::decode_snapshot(target.encode_snapshot()).unwrap();

    let rest = plan(&target);
    assert_eq!(rest.len(), commands.len() - 1);
    for (index, command) in (100..).zip(rest) {
        let entry = command.encode();
        assert!(entry.len() < limits::RAFT_COMMAND_BYTES_MAX);
        assert!(!matches!(target.apply(RaftIndex(index), &entry), Reply::Refused(_)));
    }
    assert!(target.export(TOPIC).unwrap().is_same_topic(&export) && target.staged.is_empty());
}
