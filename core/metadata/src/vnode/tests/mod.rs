//! Unit tests for the topic, segment and commit commands, and helpers shared by the submodules.

#![allow(clippy::unwrap_used)]

mod added_partitions;
mod automatic;
mod chains;
mod checks;
mod committed_starts;
mod compaction;
mod fuzz;
mod golden;
mod histories;
mod jumps;
mod kafka_offsets;
mod lags;
mod ledgers;
mod losses;
mod migrations;
mod model;
mod overlay;
mod prepared;
mod range_removal;
mod ranges;
mod redelivery;
mod remote;
mod resets;
mod share;
mod share_locks;
mod share_model;
mod snapshots;
mod split_holds;
mod steps;
mod trash;
mod trim;
mod view;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{
    FenceToken, GroupName, KeySpan, NodeId, Offset, Position, RaftIndex, RangeId, RangeSeq, SegmentId,
    SegmentSeq, TopicId, TopicName, WallTime, limits,
};

use super::*;
use crate::machine::Version;

const TOPIC: TopicId = TopicId(0x00aa);
const OTHER: TopicId = TopicId(0x00bb);
const ROOT: RangeId = RangeId { topic: TOPIC, seq: RangeSeq(0) };

fn run(vnode: &mut Vnode, command: &Command) -> Reply {
    vnode.apply(vnode.applied().next(), &command.encode())
}

fn create(name: &str, id: TopicId, keyspace_bits: u8) -> Command {
    let name = Bytes::copy_from_slice(name.as_bytes());
    Command::CreateTopic(CreateTopic::new(name, id, keyspace_bits))
}

fn segment(seq: u64) -> SegmentId {
    SegmentId { range: ROOT, seq: SegmentSeq(seq) }
}

fn register(seq: u64, start: u64) -> Command {
    let replicas = vec![NodeId(1), NodeId(2)];
    let segment = segment(seq);
    let start = Offset(start);
    let opened_at = WallTime(5);
    Command::RegisterSegment(RegisterSegment { segment, start, replicas, opened_at })
}

fn seal(seq: u64, length: u64) -> Command {
    let segment = segment(seq);
    let sealed_at = WallTime(9);
    let byte_size = length.saturating_mul(10);
    Command::SealSegment(SealSegment {
        segment,
        length,
        byte_size,
        lost: 0,
        sealed_at,
        activate_prepared: false,
    })
}

fn seal_and_activate(seq: u64, length: u64) -> Command {
    let segment = segment(seq);
    let byte_size = length * 10;
    let sealed_at = WallTime(9);
    Command::SealSegment(SealSegment {
        segment,
        length,
        byte_size,
        lost: 0,
        sealed_at,
        activate_prepared: true,
    })
}

fn prepare(seq: u64, nodes: &[u128]) -> Command {
    let replicas = nodes.iter().copied().map(NodeId).collect();
    Command::PrepareSegment(PrepareSegment { segment: segment(seq), replicas })
}

fn span_position(start: u64, end: u64, next: u64) -> SpanPosition {
    SpanPosition { range: RangeSeq(0), span: KeySpan::new(start, end).unwrap(), next: Offset(next) }
}

fn commit(group: &str, positions: Vec<SpanPosition>) -> Command {
    let group = Bytes::copy_from_slice(group.as_bytes());
    Command::CommitPositions { commits: vec![Commit::new(TOPIC, group, positions, WallTime(3))] }
}

fn vnode() -> Vnode {
    let mut vnode = Vnode::default();
    assert_eq!(run(&mut vnode, &create("orders", TOPIC, 4)), Reply::TopicCreated { root: ROOT });
    vnode
}

/// Converts a reply for comparison with the reference model.
fn model_reply(reply: &Reply) -> view::ModelReply {
    let Reply::TopicExtracted(export) = reply else { return view::ModelReply::Reply(reply.clone()) };
    view::ModelReply::Extracted(export.as_ref().map(|export| view::observe_export(export)))
}

fn positions(vnode: &Vnode, group: &str) -> Vec<SpanPosition> {
    vnode.positions(TOPIC, &GroupName::new(group.as_bytes()).unwrap()).to_vec()
}

#[track_caller]
fn assert_refused(vnode: &mut Vnode, command: &Command, refusal: Refusal) {
    let mut before = vnode.clone();
    assert_eq!(run(vnode, command), Reply::Refused(refusal));
    before.applied = vnode.applied;
    assert_eq!(*vnode, before, "a refusal must not change the state");
}

fn purge(topic: TopicId) -> Command {
    Command::Trash { topic, step: TrashStep::Purge { undone: 0 } }
}

fn delete_topic(vnode: &mut Vnode, topic: TopicId) -> Reply {
    run(vnode, &Command::BeginDeletion { topic, purges: true });
    run(vnode, &purge(topic))
}

#[test]
fn a_topic_begins_with_one_range_over_its_keyspace() {
    let vnode = vnode();
    let (id, topic) = vnode.topic_by_name(&TopicName::new(b"orders").unwrap()).unwrap();
    assert_eq!((id, topic.life, topic.next_range_seq), (TOPIC, Life::Open, RangeSeq(1)));
    let (root, range) = vnode.active_range_at(TOPIC, Position(15)).unwrap();
    assert_eq!((root, range.span), (ROOT, topic.keyspace.full_span()));
    assert_eq!(vnode.active_range_at(TOPIC, Position(16)), None);
}

/// An imported topic of two partitions.
fn import(starts: &[u64]) -> CreateTopic {
    let start =
        ImportStart { source: "old".to_owned(), starts: starts.iter().copied().map(Offset).collect() };
    CreateTopic {
        key_hash: 2,
        ranges: 2,
        import: Some(start),
        ..CreateTopic::new("orders".into(), TOPIC, 14)
    }
}

#[test]
fn import_needs_a_fixed_topic_with_one_start_for_each_partition() {
    let mut vnode = Vnode::default();
    for (create, refusal) in [
        (import(&[5]), Refusal::InvalidPartitions),
        (import(&[5, u64::MAX]), Refusal::InvalidLength),
        (CreateTopic { key_hash: 1, ..import(&[5, 7]) }, Refusal::NotFixed),
        (CreateTopic { keyspace_bits: 4, ..import(&[5, 7]) }, Refusal::InvalidKeyspaceBits),
        (CreateTopic { ranges: 0, ..import(&[]) }, Refusal::InvalidSettings),
    ] {
        assert_refused(&mut vnode, &Command::CreateTopic(create), refusal);
    }
    run(&mut vnode, &Command::CreateTopic(import(&[5, 7])));
    assert_eq!(Vec::from_iter(vnode.ranges_of(TOPIC).map(|(_, range)| range.sealed_end.0)), [5, 7]);
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()), Ok(vnode));
}

#[test]
fn commands_of_an_importer_apply_only_until_the_finish() {
    let mut vnode = Vnode::default();
    run(&mut vnode, &Command::CreateTopic(import(&[5, 7])));
    let now = types::WallTime(9);
    let grow =
        |total| Command::GrowImport { topic: TOPIC, total, by: crate::vnode::Attribution::recovery(now) };
    let report =
        Box::new(types::mirror::Report { caught_up_at: Some(now), checkpoint_at: Some(now), stop: None });
    let report = Command::ReportImport { topic: TOPIC, report, changes: [].into(), now };
    let trim = Command::TrimImport { topic: TOPIC, starts: Vec::new() };
    for command in [&grow(3), &grow(3), &report, &trim] {
        run(&mut vnode, command);
    }
    assert_refused(&mut vnode, &grow(u32::MAX), Refusal::InvalidPartitions);
    assert_eq!(Vec::from_iter(vnode.ranges_of(TOPIC).map(|(_, range)| range.sealed_end.0)), [5, 7, 0]);
    let origin = vnode.stored(TOPIC).unwrap().mirror().unwrap();
    assert_eq!(origin.progress.age_ms(now), Some(0));
    assert_eq!(origin.restored().progress.age_ms(now), None);
    run(&mut vnode, &Command::FinishImport { topic: TOPIC });
    assert_refused(&mut vnode, &grow(4), Refusal::NotImporting);
    assert_refused(&mut vnode, &report, Refusal::NotImporting);
    assert_refused(&mut vnode, &trim, Refusal::NotImporting);
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()), Ok(vnode));
}

#[test]
fn a_bad_topic_is_refused() {
    let mut vnode = vnode();
    for name in ["", "..", "a b", &"x".repeat(250)] {
        assert_refused(&mut vnode, &create(name, OTHER, 4), Refusal::InvalidTopicName);
    }
    assert_refused(&mut vnode, &create("orders", OTHER, 4), Refusal::AlreadyExists);
    assert_refused(&mut vnode, &create("other", TOPIC, 4), Refusal::AlreadyExists);
    assert_refused(&mut vnode, &create("other", OTHER, 0), Refusal::InvalidKeyspaceBits);
    assert_refused(&mut vnode, &create("other", OTHER, 33), Refusal::InvalidKeyspaceBits);
    let Command::CreateTopic(good) = create("other", OTHER, 32) else { unreachable!() };
    let unknown_hash = Command::CreateTopic(CreateTopic { key_hash: 3, ..good });
    assert_refused(&mut vnode, &unknown_hash, Refusal::InvalidKeyHash);
}

#[test]
fn sealed_topic_is_read_only() {
    let mut vnode = vnode();
    run(&mut vnode, &register(0, 0));
    for _ in 0..2 {
        assert_eq!(run(&mut vnode, &Command::SealTopic { topic: TOPIC }), Reply::TopicSealed);
    }
    assert_eq!(vnode.active_ranges_of(TOPIC).count(), 0);
    assert_eq!(vnode.leaf_ranges_of(TOPIC).count(), 1);
    // The active segment can still be sealed, but no new one can be opened.
    assert_eq!(run(&mut vnode, &seal(0, 3)), Reply::SegmentSealed);
    assert_refused(&mut vnode, &register(1, 3), Refusal::Sealed);
    assert_refused(&mut vnode, &Command::SealTopic { topic: OTHER }, Refusal::NoSuchTopic);
}

#[test]
fn recreated_topic_starts_empty() {
    let mut vnode = vnode();
    run(&mut vnode, &register(0, 0));
    run(&mut vnode, &commit("g", vec![span_position(0, 16, 7)]));
    let replicas = vec![NodeId(1), NodeId(2)];
    let segments = vec![Removed { segment: segment(0), replicas }].into();
    assert_eq!(delete_topic(&mut vnode, TOPIC), Reply::TopicDeleted { segments });
    assert_refused(&mut vnode, &purge(TOPIC), Refusal::NoSuchTopic);
    assert!(vnode.segments().next().is_none());
    run(&mut vnode, &create("orders", OTHER, 4));
    assert_eq!(vnode.positions(OTHER, &GroupName::new(b"g").unwrap()), []);
    assert_eq!(vnode.ranges_of(TOPIC).count(), 0);
}

#[test]
fn segments_must_be_contiguous() {
    let mut vnode = vnode();
    assert_refused(&mut vnode, &register(1, 0), Refusal::InvalidSegmentId);
    assert_refused(&mut vnode, &register(0, 1), Refusal::OffsetMismatch);
    assert_eq!(run(&mut vnode, &register(0, 0)), Reply::SegmentRegistered);
    assert_refused(&mut vnode, &register(0, 0), Refusal::SegmentExists);
    assert_refused(&mut vnode, &register(1, 0), Refusal::RangeHasActiveSegment);
    assert_refused(&mut vnode, &seal(1, 5), Refusal::NoSuchSegment);
    assert_eq!(run(&mut vnode, &seal(0, 5)), Reply::SegmentSealed);
    assert_eq!(run(&mut vnode, &seal(0, 5)), Reply::SegmentSealed);
    assert_refused(&mut vnode, &seal(0, 6), Refusal::AlreadySealed);
    assert_refused(&mut vnode, &register(1, 4), Refusal::OffsetMismatch);
    assert_eq!(run(&mut vnode, &register(1, 5)), Reply::SegmentRegistered);
    assert_refused(&mut vnode, &seal(1, u64::MAX), Refusal::InvalidLength);
    assert_eq!(vnode.active_segment(ROOT).map(|(id, _)| id), Some(segment(1)));
    assert_eq!(
        vnode.range(ROOT).map(|r| (r.next_segment_seq, r.sealed_end)),
        Some((SegmentSeq(2), Offset(5)))
    );
    let unknown_range = RangeId { topic: OTHER, seq: RangeSeq(0) };
    let Command::RegisterSegment(good) = register(0, 0) else { unreachable!() };
    let misdirected =
        RegisterSegment { segment: SegmentId { range: unknown_range, seq: SegmentSeq(0) }, ..good };
    assert_refused(&mut vnode, &Command::RegisterSegment(misdirected), Refusal::NoSuchRange);
}

#[test]
fn replica_set_must_be_non_empty_bounded_and_distinct() {
    let mut vnode = vnode();
    let many = (0..=REPLICAS_MAX as u128).map(NodeId).collect();
    for replicas in [vec![], vec![NodeId(1), NodeId(1)], many] {
        let Command::RegisterSegment(good) = register(0, 0) else { unreachable!() };
        let bad = Command::RegisterSegment(RegisterSegment { replicas, ..good });
        assert_refused(&mut vnode, &bad, Refusal::InvalidReplicaSet);
    }
}

#[test]
fn retention_removes_from_the_front_only() {
    let mut vnode = vnode();
    let delete = |seq| Command::DeleteSegment { segment: segment(seq) };
    for (seq, start, length) in [(0, 0, 5), (1, 5, 0), (2, 5, 5)] {
        run(&mut vnode, &register(seq, start));
        run(&mut vnode, &seal(seq, length));
    }
    run(&mut vnode, &register(3, 10));
    assert_refused(&mut vnode, &delete(3), Refusal::SegmentActive);
    assert_refused(&mut vnode, &delete(2), Refusal::SegmentNotOldest);
    assert_refused(&mut vnode, &delete(4), Refusal::NoSuchSegment);
    assert!(
        matches!(run(&mut vnode, &delete(1)), Reply::SegmentDeleted(_)),
        "deleting an empty segment leaves no gap"
    );
    assert!(matches!(run(&mut vnode, &delete(0)), Reply::SegmentDeleted(_)));
    assert_eq!(vnode.segments_of(ROOT).map(|(id, _)| id.seq.0).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn segment_at_finds_the_containing_or_next_segment() {
    let mut vnode = vnode();
    let at = |vnode: &Vnode, offset| vnode.segment_at(ROOT, Offset(offset)).map(|(id, _)| id.seq.0);
    assert_eq!(at(&vnode, 0), None);
    for (seq, start, length) in [(0, 0, 5), (1, 5, 0), (2, 5, 5)] {
        run(&mut vnode, &register(seq, start));
        run(&mut vnode, &seal(seq, length));
    }
    assert_eq!([0, 4, 5, 9, 10].map(|offset| at(&vnode, offset)), [Some(0), Some(0), Some(2), Some(2), None]);
    run(&mut vnode, &register(3, 10));
    assert_eq!(at(&vnode, 10), Some(3));
    assert_eq!(at(&vnode, 99), Some(3), "an active segment has no recorded end");
    run(&mut vnode, &Command::DeleteSegment { segment: segment(0) });
    assert_eq!(at(&vnode, 0), Some(2));
}

#[test]
fn commit_replaces_only_the_spans_it_covers() {
    let mut vnode = vnode();
    let ok = Reply::PositionsCommitted(vec![Ok(())]);
    assert_eq!(run(&mut vnode, &commit("g", vec![span_position(0, 16, 7)])), ok);
    assert_eq!(run(&mut vnode, &commit("g", vec![span_position(4, 8, 9)])), ok);
    assert_eq!(
        positions(&vnode, "g"),
        [span_position(0, 4, 7), span_position(4, 8, 9), span_position(8, 16, 7)]
    );
    assert_eq!(run(&mut vnode, &commit("g", vec![span_position(0, 2, 1), span_position(14, 16, 1)])), ok);
    assert_eq!(
        positions(&vnode, "g"),
        [
            span_position(0, 2, 1),
            span_position(2, 4, 7),
            span_position(4, 8, 9),
            span_position(8, 12, 7),
            span_position(12, 14, 7),
            span_position(14, 16, 1)
        ]
    );
    // A commit may move backwards. Buddy spans at the same offset coalesce.
    assert_eq!(run(&mut vnode, &commit("g", vec![span_position(0, 8, 7), span_position(8, 16, 7)])), ok);
    assert_eq!(positions(&vnode, "g"), [span_position(0, 16, 7)]);
    assert_eq!(positions(&vnode, "h"), []);
}

#[test]
fn an_empty_commit_changes_nothing() {
    let mut vnode = vnode();
    assert_eq!(run(&mut vnode, &commit("g", vec![])), Reply::PositionsCommitted(vec![Ok(())]));
    assert_eq!(vnode.groups_of(TOPIC).count(), 0);
}

#[test]
fn commits_in_one_entry_are_validated_independently() {
    let mut vnode = vnode();
    let entry = |topic, group: &[u8], positions| {
        Commit::new(topic, Bytes::copy_from_slice(group), positions, WallTime(3))
    };
    let mut outside = span_position(0, 16, 1);
    outside.span = KeySpan::new(16, 32).unwrap();
    let unknown_range = SpanPosition { range: RangeSeq(1), ..span_position(0, 16, 1) };
    let commits = vec![
        entry(OTHER, b"g", vec![span_position(0, 16, 1)]),
        entry(TOPIC, "x".repeat(32_768).as_bytes(), vec![span_position(0, 16, 1)]),
        entry(TOPIC, b"g", vec![outside]),
        entry(TOPIC, b"g", vec![unknown_range]),
        entry(TOPIC, b"g", vec![span_position(8, 16, 1), span_position(0, 8, 1)]),
        entry(TOPIC, b"g", vec![span_position(0, 8, 1), span_position(4, 8, 1)]),
        entry(TOPIC, b"", vec![span_position(0, 16, 4)]),
    ];
    let reply = run(&mut vnode, &Command::CommitPositions { commits });
    let bad = Err(Refusal::InvalidPosition);
    let expected = vec![Err(Refusal::NoSuchTopic), Err(Refusal::InvalidGroup), bad, bad, bad, bad, Ok(())];
    assert_eq!(reply, Reply::PositionsCommitted(expected));
    assert_eq!(positions(&vnode, ""), [span_position(0, 16, 4)]);
}

#[test]
fn positions_per_group_are_bounded() {
    let mut vnode = Vnode::default();
    run(&mut vnode, &create("wide", TOPIC, 32));
    let singles = |from: u64, count: u64, next: u64| {
        (0..count).map(|i| span_position((from + i) * 2, (from + i) * 2 + 1, next)).collect::<Vec<_>>()
    };
    let limit = limits::CURSOR_POSITIONS_MAX as u64;
    let ok = Reply::PositionsCommitted(vec![Ok(())]);
    assert_eq!(run(&mut vnode, &commit("g", singles(0, limit, 1))), ok);
    let full = Reply::PositionsCommitted(vec![Err(Refusal::TooManyPositions)]);
    assert_eq!(run(&mut vnode, &commit("g", singles(limit, 1, 1))), full);
    assert_eq!(run(&mut vnode, &commit("g", vec![span_position(0, 1 << 32, 5)])), ok);
    assert_eq!(positions(&vnode, "g").len(), 1);
}

#[test]
fn malformed_entries_are_refused() {
    let mut vnode = vnode();
    let mut before = vnode.clone();
    let good = create("other", OTHER, 4).encode();
    let newer_version = [&[0, good[1] + 1], &good[2..]].concat();
    let unknown_kind = [&good[..2], &[0, 99], &good[4..]].concat();
    let trailing_byte = [&good[..], &[0]].concat();
    for (bytes, refusal) in [
        (Vec::new(), Refusal::UnknownCommand),
        (good[..3].to_vec(), Refusal::UnknownCommand),
        (newer_version, Refusal::UnknownCommand),
        (unknown_kind, Refusal::UnknownCommand),
        (trailing_byte, Refusal::InvalidCommand),
        (good[..good.len() - 1].to_vec(), Refusal::InvalidCommand),
    ] {
        assert_eq!(vnode.apply(vnode.applied().next(), &bytes.into()), Reply::Refused(refusal));
    }
    before.applied = vnode.applied;
    assert_eq!(vnode, before);
}

#[test]
fn an_entry_is_applied_once() {
    let mut vnode = vnode();
    let before = vnode.clone();
    let entry = create("other", OTHER, 4).encode();
    for index in [RaftIndex(0), vnode.applied()] {
        assert_eq!(vnode.apply(index, &entry), Reply::Refused(Refusal::AlreadyApplied));
    }
    assert_eq!(vnode, before);
    assert!(matches!(vnode.apply(RaftIndex(50), &entry), Reply::TopicCreated { .. }));
}

#[test]
fn stale_term_entry_is_skipped() {
    let mut vnode = vnode();
    let mut before = vnode.clone();
    for (index, refusal) in [(vnode.applied(), Refusal::AlreadyApplied), (RaftIndex(50), Refusal::StaleTerm)]
    {
        assert_eq!(vnode.refuse_stale_term(index), Reply::Refused(refusal));
    }
    before.applied = RaftIndex(50);
    assert_eq!(vnode, before);
    vnode.unsupported_version = Some(crate::machine::Version(99));
    assert_eq!(vnode.refuse_stale_term(RaftIndex(51)), Reply::Refused(Refusal::UnsupportedVersion));
    assert_eq!(vnode.applied(), RaftIndex(50));
}

#[test]
fn a_command_above_the_effective_version_is_gated() {
    let mut vnode = Vnode::new(crate::machine::Version(0));
    assert_refused(&mut vnode, &create("orders", TOPIC, 4), Refusal::UnknownCommand);
}

fn by_ann() -> Attribution {
    Attribution { user: "ann".to_owned(), at: WallTime(7) }
}
