//! Golden tests that pin the encoding of the snapshot and every command. The hex files are in `../golden`.

use types::transaction::{Aborted, OpenTransaction};

use super::remote::{attach, upload};
use super::*;
use crate::golden::assert_golden;
use crate::vnode::snapshot::Error;

fn sample() -> Vnode {
    let mut vnode = vnode();
    for command in commands() {
        let reply = run(&mut vnode, &command);
        assert!(!matches!(reply, Reply::Refused(_)), "{command:?}: {reply:?}");
    }
    vnode
}

/// The commands that build the sample.
fn commands() -> Vec<Command> {
    let lease = FenceToken(1);
    let migration = |topic, id| Migration { topic, id: MigrationId(id), lease };
    let range = |seq| RangeId { seq: RangeSeq(seq), ..ROOT };
    vec![
        create("other", OTHER, 16),
        Command::SealTopic { topic: OTHER },
        Command::BeginDeletion { topic: OTHER, purges: true },
        purge(OTHER),
        register(0, 0),
        seal(0, 5),
        register(1, 5),
        seal(1, 2),
        register(2, 7),
        prepare(3, &[1, 3]),
        seal_and_activate(2, 4),
        prepare(4, &[1, 2, 3]),
        Command::DeleteSegment { segment: segment(0) },
        create("sealed", TopicId(0x99), 1),
        Command::SealTopic { topic: TopicId(0x99) },
        commit("readers", vec![span_position(0, 8, 3), span_position(8, 12, 4)]),
        commit("leavers", vec![span_position(0, 16, 1)]),
        Command::ExpireGroup(ExpireGroup {
            topic: TOPIC,
            group: Bytes::from_static(b"leavers"),
            idle_since: WallTime(4),
        }),
        Command::SplitRange { range: ROOT },
        Command::SplitRange { range: range(2) },
        Command::MergeRanges { a: range(4), b: range(3) },
        Command::SplitByLoad { range: range(5) },
        Command::SplitByLoad { range: range(6) },
        Command::MergeByLoad { a: range(8), b: range(9) },
        commit("readers", vec![SpanPosition { range: RangeSeq(5), ..span_position(12, 16, 9) }]),
        Command::SetSegmentReplicas(SetSegmentReplicas {
            segment: segment(1),
            expected: vec![NodeId(1), NodeId(2)],
            replicas: vec![NodeId(2), NodeId(3), NodeId(4)],
        }),
        Command::BindTopicPolicy { topic: TOPIC, policy: Some(Bytes::from_static(b"archive")) },
        Command::BindTopicPolicy { topic: TopicId(0x99), policy: None },
        Command::InsertTopic { export: Box::new(sample_export()), lease },
        Command::BeginMigration(migration(TopicId(0x99), 8)),
        Command::EndMigration(migration(TopicId(0x99), 8)),
        Command::BeginMigration(migration(TOPIC, 8)),
        Command::BeginMigration(migration(TopicId(0x77), 9)),
        Command::ExtractTopic(migration(TopicId(0x77), 9)),
        Command::InsertTopic { export: Box::new(sample_export()), lease },
        Command::SetOwnership(SetOwnership {
            ring_version: 1,
            expected: Ownership::All,
            ownership: Ownership::All,
            lease,
        }),
        Command::SetOwnership(SetOwnership {
            ring_version: 2,
            expected: Ownership::All,
            ownership: Ownership::Tokens(TokenRange { after: 5, upto: 3 }),
            lease,
        }),
        Command::Upgrade { to: Version::FIRST },
    ]
}

/// A topic exported from another vnode.
fn sample_export() -> Export {
    let topic = TopicId(0x77);
    let mut from = Vnode::default();
    run(&mut from, &create("moved", topic, 2));
    run(&mut from, &Command::SplitRange { range: RangeId { topic, seq: RangeSeq(0) } });
    run(&mut from, &Command::BeginMigration(Migration { topic, id: MigrationId(7), lease: FenceToken(0) }));
    from.export(topic).unwrap()
}

#[test]
fn snapshot_matches_golden_file() {
    let bytes = sample().encode_snapshot();
    assert_golden("vnode/golden/snapshot.hex", [bytes.clone()]);
    assert_eq!(Vnode::decode_snapshot(bytes).unwrap(), sample());
}

#[test]
fn commands_match_golden_file() {
    let lines = commands().into_iter().map(|command| command.encode());
    assert_golden("vnode/golden/commands.hex", lines);
}

fn kafka_commands() -> Vec<Command> {
    let topic = OTHER;
    let seq = RangeSeq(1);
    let group = types::GroupName::new(b"g").unwrap();
    let range = RangeId { topic, seq };
    let summary = Summary { timestamp_max: 8, lead_ms_max: 3 };
    let members = vec![("a".into(), Some("row".into())), ("b".into(), None)];
    let producer = types::ProducerId(2);
    let epoch = types::ProducerEpoch(3);
    let first = Offset(6);
    let open = vec![OpenTransaction { producer, epoch, number: 4, first, since: WallTime(7) }];
    let mut to = crate::vnode::Ledger { through: Offset(9), open, loss_end: Offset(8), ..Default::default() };
    to.aborts.insert(Aborted { producer, first: Offset(1), marker: Offset(5) });
    let mut changed = Box::<crate::vnode::ProducerRows>::default();
    changed.push(crate::vnode::ProducerRow {
        id: producer,
        user: types::UserTag(3),
        used_at: WallTime(4),
        start: Offset(6),
        end: Offset(7),
        state: &[5],
    });
    let assigned = crate::vnode::Assignment::new(vec![types::NodeId(1)]).unwrap();
    let new = assigned.reassigned(vec![types::NodeId(2)], 1);
    let reassignment = crate::vnode::AssignmentChange { expected: Some(assigned), new };
    let committed = [span_position(0, 8, 9)];
    let skip = SkipRecord::new((topic, group.clone()), &committed, span_position(0, 8, 10), WallTime(3));
    vec![
        Command::ForceSplit { range },
        Command::SetPin { topic, pin: Some(by_ann()) },
        Command::MakeFixed { topic, by: by_ann() },
        Command::MakeElastic { topic },
        Command::AddPartitions { topic, total: 5, by: by_ann(), assignments: vec![vec![types::NodeId(1)]] },
        Command::Assign { topic, changes: [(seq, reassignment)].into_iter().collect() },
        Command::TrimRanges { topic, starts: vec![(seq, Offset(9))] },
        Command::SummarizeSegment { segment: SegmentId { range, seq: SegmentSeq(2) }, summary },
        Command::OpenCoordinator(OpenCoordinator {
            name: types::TopicName::coordinator(5),
            id: topic,
            now: WallTime(7),
        }),
        Command::StoreGroup(StoreGroup { topic, epoch: 4, group, header: Some("h".into()), members }),
        Command::BeginReplay {
            topic,
            user: "ann".into(),
            partitions: vec![(1, Replay { start: 2, end: 3 })],
        },
        Command::CreateTopic(import(&[5, 7])),
        Command::SkipRecord(skip),
        Command::OpenLedger { range },
        Command::AdvanceLedger(crate::vnode::AdvanceLedger { range, from: Offset(1), to }),
        Command::AdvanceProducers(crate::vnode::AdvanceProducers {
            range,
            offsets: Offset(1)..Offset(9),
            changed,
        }),
        Command::ForgetProducers(crate::vnode::ForgetProducers {
            range,
            until: WallTime(4),
            idle_end: Offset(7),
            latest: WallTime(8),
        }),
    ]
}

#[test]
fn kafka_commands_match_golden_file() {
    assert_golden("vnode/golden/commands-kafka.hex", kafka_commands().iter().map(Command::encode));
}

fn compaction_commands() -> Vec<Command> {
    use crate::vnode::{CompactionStep as Step, Replacement, Stall};
    let range = RangeId { topic: OTHER, seq: RangeSeq(1) };
    let old = SegmentSeq(2);
    let node = types::NodeId(4);
    let seq = old.with_revision(3);
    let segment = SegmentId { range, seq: old };
    let offset = Offset(9);
    let steps = [
        Step::Stage(seq),
        Step::Discard(seq),
        Step::Replace(Replacement {
            seq,
            expected: vec![old],
            byte_size: 5,
            replicas: vec![node],
            limits: 6,
        }),
        Step::Complete { clean: offset, tombstones_at: Some(WallTime(7)), expired: Offset(8) },
        Step::Stall(Stall::Damaged { segment, offset }),
        Step::Stall(Stall::Unreachable { segment }),
        Step::Stall(Stall::DiskFull { node }),
        Step::Stall(Stall::WriteFailed { node }),
        Step::Stall(Stall::TooFewNodes),
        Step::Pause,
        Step::ForgetAborts { below: offset },
        Step::Erased(crate::vnode::Erased { start: offset, positions: 2, at: WallTime(3) }),
    ];
    steps.map(|step| Command::Compact { range, step }).into()
}

#[test]
fn compaction_commands_match_golden_file() {
    assert_golden("vnode/golden/commands-compaction.hex", compaction_commands().iter().map(Command::encode));
}

fn other_commands() -> Vec<Command> {
    use types::mirror::{Report, Stop, StopCause};
    let topic = OTHER;
    let segment = segment(2);
    let lease = FenceToken(3);
    let node = NodeId(4);
    let remote = upload(5, true);
    let stop = Stop { cause: StopCause::Stale, at: WallTime(3), detail: "d".to_owned() };
    let report =
        Report { caught_up_at: Some(WallTime(2)), checkpoint_at: Some(WallTime(1)), stop: Some(stop) };
    let mut commands = vec![
        Command::FinishImport { topic },
        Command::TrimImport { topic, starts: vec![(types::RangeSeq(1), Offset(9))] },
        Command::GrowImport { topic, total: 5, by: by_ann() },
        Command::ReportImport { topic, report: Box::new(report), changes: [].into(), now: WallTime(4) },
        Command::Configure {
            topic,
            changes: [("retention.ms".to_owned(), Some("7".to_owned()))].into(),
            basis: None,
        },
        Command::Recall { topic },
        Command::AcceptLoss { topic, loss: types::AcceptedLoss::Batches { token: 6 } },
        Command::ExpireSegment { segment, basis: ExpiryBasis { limits: 6, policy_epoch: 7 } },
        Command::PoliciesChanged,
        Command::RemoveRanges { topic, below: RangeSeq(6) },
        Command::BeginRound { round: 6 },
        attach(6, None, Some(remote)),
        Command::EvictSegments { range: ROOT, rows: [(segment.seq, remote)].into() },
        Command::ResetGroup(Commit::new(topic, "g".into(), vec![span_position(0, 8, 9)], WallTime(6))),
        Command::RestoreTopic(Box::new(sample_export())),
        Command::StageTopic { lease, part: PartId { topic, index: 6 }, bytes: "part".into() },
        Command::InsertStaged { lease, topic, name: TopicName::new(b"t").unwrap(), parts: 7 },
        Command::StageProducers {
            name: TopicName::new(b"t").unwrap(),
            part: PartId { topic, index: 6 },
            page: "page".into(),
        },
        Command::RestoreStaged { pages: 7, export: Box::new(sample_export()) },
        Command::InheritNames(crate::vnode::UsedNames { by_hash: [(6, 7)].into(), floor: 3 }),
        Command::RecordDoubt(Doubt {
            segment,
            end: Offset(9),
            witnesses: vec![node],
            confirmations_needed: 1,
            unknown_ends: 2,
        }),
    ];
    for testimony in [Testimony::Confirms, Testimony::Torn, Testimony::Inconclusive] {
        commands.push(Command::Testify { segment, node, testimony });
    }
    commands
}

#[test]
fn other_commands_match_golden_file() {
    assert_golden("vnode/golden/commands-other.hex", other_commands().iter().map(Command::encode));
}

fn share_commands() -> Vec<Command> {
    use super::share::{available, dead, finished, outcomes, starts};
    let exhausted = RunState::Dead { deliveries: 5, cause: DeadCause::DeliveryLimit };
    let runs =
        vec![available(3, 4, 1), finished(5, 7), dead(7, 8, 2), Run { start: 8, end: 9, state: exhausted }];
    let partitions = vec![PartitionOutcomes { partition: 0, span: KeySpan::new(0, 16).unwrap(), runs }];
    vec![
        Command::SetShareStarts(SetShareStarts { is_reset: true, ..starts(&[(0, 2)]) }),
        Command::StoreOutcomes(StoreOutcomes { reset_epoch: types::ResetEpoch(1), ..outcomes(partitions) }),
    ]
}

#[test]
fn share_commands_and_their_section_match_golden_file() {
    let mut vnode = range_removal::topic_at(Version::SHARE_GROUPS, 4);
    for command in share_commands() {
        range_removal::apply(&mut vnode, command);
    }
    let mut section = bytes::BytesMut::new();
    vnode.tables.positions.put_share_section(&mut section);
    let commands = share_commands();
    assert_golden("vnode/golden/share.hex", commands.iter().map(Command::encode).chain([section.freeze()]));
}

fn lock_commands() -> Vec<Command> {
    use super::share_locks::{end, lock, ordered_queue};
    let rejected = RunState::Dead { deliveries: 1, cause: DeadCause::Rejected };
    vec![
        lock(&ordered_queue(), 0, 1, &[(0, Some(5)), (1, None), (2, None), (3, Some(6))]),
        end(KeySpan::new(0, 16).unwrap(), 1, &[(2, None), (3, Some(rejected))]),
    ]
}

#[test]
fn lock_commands_and_their_section_match_golden_file() {
    let mut vnode = super::share_locks::ordered_queue();
    let commands = lock_commands();
    for command in &commands {
        assert_eq!(run(&mut vnode, command), Reply::LocksChanged);
    }
    let mut section = bytes::BytesMut::new();
    vnode.tables.positions.put_share_extension_section(&mut section);
    assert_golden("vnode/golden/locks.hex", commands.iter().map(Command::encode).chain([section.freeze()]));
}

fn group_commands() -> Vec<Command> {
    let positions = vec![span_position(0, 8, 9)];
    let basis = GroupBasis { last_reset: types::ResetEpoch(1), committed_at: Some(WallTime(2)), positions };
    let group = GroupName::new(b"g").unwrap();
    vec![super::added_partitions::grow(3), Command::DeleteGroup { topic: TOPIC, group, basis }]
}

#[test]
fn group_commands_and_the_section_of_marks_match_golden_file() {
    let mut vnode = super::added_partitions::with_offset();
    range_removal::apply(&mut vnode, super::added_partitions::grow(3));
    let mut section = bytes::BytesMut::new();
    vnode.tables.positions.put_mark_section(&mut section);
    let commands = group_commands();
    assert_golden("vnode/golden/groups.hex", commands.iter().map(Command::encode).chain([section.freeze()]));
}

#[test]
fn growth_of_a_mirror_matches_golden_file() {
    assert_golden("vnode/golden/mirror.hex", [super::added_partitions::grow_mirror(3).encode()]);
}

fn assignment_commands() -> Vec<Command> {
    let expected = AutoAssignment::new(vec![NodeId(1), NodeId(2)]);
    let change =
        AutoChange { expected, replicas: vec![NodeId(3), NodeId(2)], leader: NodeId(2), is_urgent: true };
    vec![
        Command::AssignAutomatically { topic: TOPIC, changes: [(RangeSeq(0), change)].into() },
        Command::ReleaseAssignments(ReleaseAssignments { topic: TOPIC, widest: 3, sets_factor: true }),
    ]
}

#[test]
fn layout_and_automatic_assignments_match_golden_file() {
    let mut vnode = Vnode::new(Version::RELEASE_0_6);
    let layout = Layout::new(vec![vec![NodeId(1), NodeId(2)]]).unwrap();
    let entry = layout.prefix(&create("orders", TOPIC, 4).encode_within(Footprint { topics: 5, ranges: 6 }));
    vnode.apply(RaftIndex(1), &entry);
    run(&mut vnode, &register(0, 0));
    let commands = assignment_commands();
    assert_eq!(run(&mut vnode, &commands[0]), Reply::TopicAltered);
    let mut section = bytes::BytesMut::new();
    crate::vnode::table::put_table(&mut section, &vnode.tables.automatic);
    let encodings = commands.iter().map(Command::encode).chain([entry, section.freeze()]);
    assert_golden("vnode/golden/automatic.hex", encodings);
}

#[test]
fn every_kind_of_command_has_golden_bytes() {
    let pinned = [
        commands(),
        super::lags::commands(),
        super::jumps::commands(),
        super::losses::commands(),
        kafka_commands(),
        compaction_commands(),
        super::split_holds::commands(),
        vec![super::committed_starts::commit_starts(3)],
        other_commands(),
        group_commands(),
        vec![super::added_partitions::grow_mirror(3)],
        share_commands(),
        lock_commands(),
        vec![super::redelivery::command(&[1]), super::redelivery::retry_dead()],
        assignment_commands(),
    ]
    .concat();
    for kind in crate::vnode::command::Kind::ALL {
        assert!(pinned.iter().any(|command| command.kind() == kind), "add {kind:?} to `other_commands`");
    }
}

#[test]
fn truncated_mutated_or_newer_snapshot_is_rejected() {
    let good = sample().encode_snapshot();
    for len in 0..good.len() {
        assert!(Vnode::decode_snapshot(good.slice(..len)).is_err(), "{len}");
    }
    let decode_mutated = |at: usize, value: u8| {
        let mut bytes = good.to_vec();
        bytes[at] = value;
        Vnode::decode_snapshot(bytes.into())
    };
    assert_eq!(decode_mutated(3, 2), Err(Error::UnsupportedFormat(2)));
    assert_eq!(decode_mutated(5, 9), Err(Error::UnsupportedVersion(crate::machine::Version(9))));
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
