//! The rows of share groups: their commands, and what every other feature does with them.

use types::codec::Codec;
use types::{ProducerId, ResetEpoch};

use super::kafka_offsets::{g, sent};
use super::range_removal::{REMOVE, apply, expire, id, topic_at, write};
use super::*;
use crate::vnode::share_runs::ShareRuns;

pub(super) fn finished(start: u64, end: u64) -> Run {
    Run { start, end, state: RunState::Finished }
}

pub(super) fn available(start: u64, end: u64, deliveries: u16) -> Run {
    Run { start, end, state: RunState::Available { deliveries } }
}

pub(super) fn dead(start: u64, end: u64, deliveries: u16) -> Run {
    Run { start, end, state: RunState::Dead { deliveries, cause: DeadCause::Rejected } }
}

pub(super) fn starts(starts: &[(u32, u64)]) -> SetShareStarts {
    let starts = starts.iter().copied().collect();
    SetShareStarts { topic: TOPIC, group: g(), at: WallTime(3), starts, is_reset: false }
}

pub(super) fn reset(to: &[(u32, u64)]) -> Command {
    Command::SetShareStarts(SetShareStarts { is_reset: true, ..starts(to) })
}

pub(super) fn outcomes(partitions: Vec<PartitionOutcomes>) -> StoreOutcomes {
    StoreOutcomes { topic: TOPIC, group: g(), reset_epoch: ResetEpoch::ZERO, at: WallTime(3), partitions }
}

/// Outcomes from a leader that knows the current state.
pub(super) fn current(vnode: &Vnode, partition: u32, runs: &[Run]) -> Command {
    let span = vnode.chain(TOPIC, partition).unwrap().span();
    let partitions = vec![PartitionOutcomes { partition, span, runs: runs.to_vec() }];
    Command::StoreOutcomes(StoreOutcomes { reset_epoch: vnode.reset_epoch(TOPIC), ..outcomes(partitions) })
}

/// Checks that the sizes and indexes are those that a snapshot gives.
#[track_caller]
pub(super) fn check(vnode: &Vnode) {
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(vnode));
    checks::check_sizes(vnode);
}

#[track_caller]
pub(super) fn store(vnode: &mut Vnode, partition: u32, runs: &[Run]) {
    let command = current(vnode, partition, runs);
    assert_eq!(run(vnode, &command), Reply::OutcomesStored);
    check(vnode);
}

#[track_caller]
pub(super) fn assert_progress(vnode: &Vnode, partition: u32, start: u64, runs: &[Run]) {
    let topic = vnode.topic_ids().next().unwrap();
    let found = vnode.resolve(topic).unwrap().share_partition(&g(), partition);
    assert_eq!(found, Some(SharePartition { start, runs: &runs.iter().copied().collect() }));
}

/// A topic with ten records, and a share group that starts at 0.
pub(super) fn queue() -> Vnode {
    let mut vnode = topic_at(Version::SHARE_GROUPS, 4);
    write(&mut vnode, ROOT, 10, 1);
    assert_eq!(run(&mut vnode, &Command::SetShareStarts(starts(&[(0, 0)]))), Reply::ShareStartsSet);
    vnode
}

fn deletion() -> Command {
    Command::ResetGroup(Commit::new(TOPIC, "g".into(), Vec::new(), WallTime(3)))
}

fn kafka_commit(step: Option<OffsetsStep>) -> Command {
    let changes = OffsetChanges {
        order: CommitOrder { coordinator_epoch: 1, sequence: 1 },
        offsets: [(0, sent(4))].into(),
        replaces: Some([(0, 0)].into()),
        partitions_seen: 0,
        transaction: step.map(|step| (TransactionKey { producer: ProducerId(1), number: 1 }, step)),
    };
    let plain = Commit::new(TOPIC, "g".into(), Vec::new(), WallTime(3));
    Command::CommitPositions { commits: vec![Commit { kafka: Some(Box::new(changes)), ..plain }] }
}

#[test]
fn start_passes_finished_runs_and_is_the_ordinary_position() {
    let mut vnode = queue();
    store(&mut vnode, 0, &[available(0, 1, 1), finished(1, 4), dead(6, 7, 2)]);
    assert_progress(&vnode, 0, 0, &[available(0, 1, 1), finished(1, 4), dead(6, 7, 2)]);
    let topic = vnode.resolve(TOPIC).unwrap();
    assert_eq!([topic.share_unfinished(&g()), topic.share_unfinished_total()], [4, 4]);
    assert_eq!(Vec::from_iter(vnode.groups_with_dead_records()), [&(TOPIC, g())]);

    store(&mut vnode, 0, &[finished(0, 1), finished(6, 7)]);
    assert_progress(&vnode, 0, 4, &[finished(6, 7)]);
    assert_eq!(positions(&vnode, "g"), [span_position(0, 16, 4)]);
    assert_eq!(vnode.groups_with_dead_records().count(), 0);

    assert_eq!(run(&mut vnode, &Command::SetShareStarts(starts(&[(0, 9)]))), Reply::ShareStartsSet);
    assert_progress(&vnode, 0, 4, &[finished(6, 7)]);
}

#[test]
fn runs_are_stored_beside_the_tables_with_later_sections() {
    let mut vnode = queue();
    vnode.version = Version::RELEASE_0_6;
    store(&mut vnode, 0, &[finished(3, 5)]);
    let assignment = crate::vnode::AutoAssignment::new(vec![NodeId(1)]).unwrap();
    vnode.tables.automatic.insert(ROOT, assignment);
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(&vnode));
    assert!(Export::decode(vnode.export(TOPIC).unwrap().encode()).is_ok());
}

#[test]
fn bad_outcomes_for_one_partition_change_none() {
    let mut vnode = queue();
    let span = KeySpan::new(0, 16).unwrap();
    let good = PartitionOutcomes { partition: 0, span, runs: vec![finished(0, 2)] };
    let with_runs = |runs: &[Run]| PartitionOutcomes { runs: runs.to_vec(), ..good.clone() };
    for bad in [
        with_runs(&[finished(3, 3)]),
        with_runs(&[finished(4, 3)]),
        with_runs(&[finished(3, 5), finished(4, 6)]),
        with_runs(&[finished(5, 6), finished(3, 4)]),
        with_runs(&[finished(3, u64::MAX)]),
        PartitionOutcomes { partition: 1, ..good.clone() },
        PartitionOutcomes { span: KeySpan::new(0, 8).unwrap(), ..good.clone() },
    ] {
        let command = Command::StoreOutcomes(outcomes(vec![good.clone(), bad]));
        assert_refused(&mut vnode, &command, Refusal::InvalidPosition);
    }
    for bad in [&[][..], &[(1, 0)], &[(0, u64::MAX)]] {
        assert_refused(&mut vnode, &reset(bad), Refusal::InvalidPosition);
    }
    let twice = outcomes(vec![with_runs(&[finished(2, 5)]), good.clone()]);
    assert_eq!(run(&mut vnode, &Command::StoreOutcomes(twice)), Reply::OutcomesStored);
    assert_progress(&vnode, 0, 5, &[]);
}

#[test]
fn reset_and_deletion_refuse_earlier_outcomes() {
    let mut vnode = queue();
    let mut partial = vnode.restricted_to([TOPIC]);
    store(&mut vnode, 0, &[dead(5, 6, 1)]);
    let late = current(&vnode, 0, &[finished(0, 9)]);
    assert_eq!(vnode.audience_of(&late.encode()), None);
    for state in [&mut vnode, &mut partial] {
        assert_eq!(run(state, &reset(&[(0, 2)])), Reply::ShareStartsSet);
    }
    assert_eq!(partial.tables, vnode.restricted_to([TOPIC]).tables);
    assert_progress(&vnode, 0, 2, &[]);
    assert_refused(&mut vnode, &late, Refusal::GroupReset);

    store(&mut vnode, 0, &[dead(5, 6, 1)]);
    let late = current(&vnode, 0, &[finished(0, 9)]);
    assert_eq!(run(&mut vnode, &deletion()), Reply::GroupReset);
    assert_eq!(vnode.tables.positions, Vnode::default().tables.positions);
    let orphan = current(&vnode, 0, &[finished(0, 9)]);
    assert_refused(&mut vnode, &orphan, Refusal::NoSuchGroup);
    run(&mut vnode, &Command::SetShareStarts(starts(&[(0, 0)])));
    assert_refused(&mut vnode, &late, Refusal::GroupReset);
}

#[test]
fn share_group_refuses_the_commands_of_ordinary_ones() {
    let mut vnode = queue();
    apply(&mut vnode, Command::MakeFixed { topic: TOPIC, by: by_ann() });
    let before = vnode.tables.clone();
    let to = span_position(0, 16, 4);
    for command in
        [commit("g", vec![to]), kafka_commit(None), kafka_commit(Some(OffsetsStep::Hold("u".into())))]
    {
        assert_eq!(run(&mut vnode, &command), Reply::PositionsCommitted(vec![Err(Refusal::WrongGroupKind)]));
    }
    assert_eq!(vnode.tables, before);
    for command in [
        Command::ResetGroup(Commit::new(TOPIC, "g".into(), vec![to], WallTime(3))),
        Command::SkipRecord(SkipRecord::new((TOPIC, g()), &positions(&vnode, "g"), to, WallTime(3))),
        Command::ExpireGroup(ExpireGroup { topic: TOPIC, group: "g".into(), idle_since: WallTime(99) }),
    ] {
        assert_refused(&mut vnode, &command, Refusal::WrongGroupKind);
    }
    assert_eq!(vnode.expirable_since(TOPIC, &g()), None);
    assert_eq!(vnode.committed_offset(TOPIC, &g(), 0), None);
}

#[test]
fn positions_and_held_offsets_refuse_the_commands_of_share_groups() {
    for first in
        [commit("g", vec![span_position(0, 16, 4)]), kafka_commit(Some(OffsetsStep::Hold("u".into())))]
    {
        let mut vnode = topic_at(Version::SHARE_GROUPS, 4);
        apply(&mut vnode, Command::MakeFixed { topic: TOPIC, by: by_ann() });
        assert_eq!(run(&mut vnode, &first), Reply::PositionsCommitted(vec![Ok(())]));
        for command in [Command::SetShareStarts(starts(&[(0, 0)])), reset(&[(0, 0)])] {
            assert_refused(&mut vnode, &command, Refusal::WrongGroupKind);
        }
        run(&mut vnode, &kafka_commit(Some(OffsetsStep::Commit)));
        let outcomes = current(&vnode, 0, &[finished(4, 5)]);
        assert_refused(&mut vnode, &outcomes, Refusal::WrongGroupKind);
        assert_eq!(vnode.resolve(TOPIC).unwrap().share_partition(&g(), 0), None);
    }
}

#[test]
fn halves_of_a_split_inherit_the_runs_and_then_go_their_own_ways() {
    let mut vnode = queue();
    store(&mut vnode, 0, &[finished(0, 2), available(3, 4, 2)]);
    let late = current(&vnode, 0, &[finished(2, 10)]);
    apply(&mut vnode, Command::SplitRange { range: ROOT });
    assert_refused(&mut vnode, &late, Refusal::InvalidPosition);
    store(&mut vnode, 1, &[finished(2, 12)]);
    assert_progress(&vnode, 0, 2, &[available(3, 4, 2)]);
    assert_progress(&vnode, 1, 12, &[]);
    let in_child = SpanPosition { range: RangeSeq(2), ..span_position(8, 16, 2) };
    assert_eq!(positions(&vnode, "g"), [span_position(0, 8, 2), in_child]);

    expire(&mut vnode, |_| true);
    apply(&mut vnode, REMOVE);
    assert!(vnode.is_range_removed(id(0)));
    store(&mut vnode, 0, &[finished(2, 3)]);
    assert_progress(&vnode, 0, 3, &[available(3, 4, 2)]);
}

#[test]
fn added_partitions_inherit_nothing() {
    let mut vnode = queue();
    store(&mut vnode, 0, &[finished(0, 2), finished(3, 6)]);
    let earlier = vnode.clone();
    apply(
        &mut vnode,
        Command::AddPartitions { topic: TOPIC, total: 2, by: by_ann(), assignments: Vec::new() },
    );
    let mut backed_up = vnode.export(TOPIC).unwrap();
    backed_up.use_positions_in(&earlier);
    let mut recovered = earlier.clone();
    recovered.update_from_view(&vnode.restricted_to([TOPIC]));
    for state in [&vnode, &backed_up.into_vnode(), &recovered] {
        assert_progress(state, 0, 2, &[finished(3, 6)]);
        assert_progress(state, 1, 0, &[]);
        check(state);
    }
    store(&mut vnode, 1, &[finished(1, 2)]);
    assert_progress(&vnode, 1, 0, &[finished(1, 2)]);
}

#[test]
fn records_that_were_finished_before_they_expired_are_no_loss() {
    let mut vnode = queue();
    let lost = |vnode: &Vnode| vnode.lost_records(TOPIC, &g(), WallTime(3));
    store(&mut vnode, 0, &[available(0, 1, 1), finished(1, 8)]);
    expire(&mut vnode, |_| true);
    assert_eq!(lost(&vnode), 3);
    store(&mut vnode, 0, &[finished(9, 10)]);
    assert_eq!(lost(&vnode), 3);
    store(&mut vnode, 0, &[finished(0, 10)]);
    assert_eq!(lost(&vnode), 3);
    run(&mut vnode, &reset(&[(0, 0)]));
    store(&mut vnode, 0, &[finished(0, 10)]);
    assert_eq!(lost(&vnode), 0);
}

#[test]
fn restore_cuts_the_runs_at_its_end() {
    let mut vnode = queue();
    write(&mut vnode, ROOT, 10, 2);
    store(&mut vnode, 0, &[dead(3, 4, 1), finished(8, 12), available(15, 16, 1)]);
    let restored = |vnode: &Vnode, segments: usize| {
        let range = RangeId { topic: OTHER, ..ROOT };
        let rows = vnode.segments().take(segments).map(|(id, row)| (SegmentId { range, ..id }, row.clone()));
        let bytes = vnode.export(TOPIC).unwrap().encode_restored(OTHER, None, &rows.collect());
        Export::decode(bytes).unwrap().into_vnode()
    };
    assert_progress(&restored(&vnode, 2), 0, 0, &[dead(3, 4, 1), finished(8, 12), available(15, 16, 1)]);
    assert_progress(&restored(&vnode, 1), 0, 0, &[dead(3, 4, 1), finished(8, 10)]);
    assert_progress(&restored(&vnode, 0), 0, 0, &[]);

    apply(&mut vnode, Command::SplitRange { range: ROOT });
    store(&mut vnode, 1, &[finished(0, 14), finished(21, 22)]);
    assert_progress(&restored(&vnode, 2), 1, 14, &[available(15, 16, 1)]);
    let cut = restored(&vnode, 1);
    assert_progress(&cut, 0, 0, &[dead(3, 4, 1), finished(8, 10)]);
    assert_progress(&cut, 1, 10, &[]);
}

#[test]
fn group_that_is_moved_back_loses_its_runs() {
    let mut vnode = queue();
    store(&mut vnode, 0, &[finished(0, 2), finished(3, 6)]);
    let mut export = vnode.export(TOPIC).unwrap();
    export.move_groups_back(&[g()], None);
    assert_progress(&export.into_vnode(), 0, 0, &[]);
}

#[test]
fn trash_keeps_the_runs_and_a_purge_leaves_nothing() {
    let mut vnode = queue();
    store(&mut vnode, 0, &[dead(3, 4, 1)]);
    let late = current(&vnode, 0, &[finished(3, 4)]);
    let trash = |step| Command::Trash { topic: TOPIC, step };
    apply(&mut vnode, Command::BeginDeletion { topic: TOPIC, purges: false });
    apply(&mut vnode, trash(TrashStep::Enter { undone: 0, at: WallTime(4) }));
    assert_refused(&mut vnode, &late, Refusal::NoSuchTopic);
    assert_eq!(vnode.groups_with_dead_records().count(), 0);
    let mut undeleted = vnode.export(TOPIC).unwrap();
    undeleted.undelete(WallTime(5)).unwrap();
    assert_eq!(undeleted.into_vnode().groups_with_dead_records().count(), 1);
    apply(&mut vnode, purge(TOPIC));
    assert_eq!(vnode.tables.positions, Vnode::default().tables.positions);
}

#[test]
fn version_4_takes_no_share_group() {
    let vnode = queue();
    let export = Box::new(vnode.export(TOPIC).unwrap());
    assert_eq!(Vec::from_iter(export.share_groups()), [&g()]);
    let restore = Command::RestoreTopic(export);
    let mut old = Vnode::default();
    for command in [&Command::SetShareStarts(starts(&[(0, 0)])), &current(&vnode, 0, &[]), &restore] {
        assert_refused(&mut old, command, Refusal::UnknownCommand);
    }
    run(&mut old, &Command::Upgrade { to: Version::SHARE_GROUPS });
    assert_eq!(run(&mut old, &restore), Reply::TopicCreated { root: ROOT });
    assert!(old.is_share_group(TOPIC, &g()));

    let mislabeled = Vnode { version: Version::FIRST, ..vnode.clone() };
    assert!(Vnode::decode_snapshot(mislabeled.encode_snapshot()).is_err());
    let mut vnode = vnode;
    run(&mut vnode, &deletion());
    assert_eq!(vnode.export(TOPIC).unwrap().version(), Version::FIRST);
}

#[test]
fn decoder_takes_only_canonical_runs() {
    let span = KeySpan::new(0, 16).unwrap();
    let at_two = |runs: &[Run]| (span, 2_u64, runs.to_vec());
    let decodes = |spans: Vec<(KeySpan, u64, Vec<Run>)>| ShareRuns::from_bytes(spans.to_bytes()).is_ok();
    let good = at_two(&[available(2, 3, 1), finished(3, 4)]);
    assert!(decodes(vec![good.clone()]));
    assert!(!decodes(vec![good.clone(), good]));
    for runs in [
        &[][..],
        &[available(1, 3, 1)],
        &[finished(2, 3)],
        &[finished(3, 4), finished(4, 5)],
        &[finished(5, 6), finished(3, 4)],
        &[finished(4, 3)],
    ] {
        assert!(!decodes(vec![at_two(runs)]), "{runs:?}");
    }
}

#[test]
fn death_by_a_bad_time_needs_version_7_until_its_letter_is_written() {
    let state = RunState::Dead { deliveries: 0, cause: DeadCause::MalformedTime };
    let deaths = [Run { start: 1, end: 2, state }];
    let mut vnode = queue();
    let early = current(&vnode, 0, &deaths);
    assert_eq!(run(&mut vnode, &early), Reply::Refused(Refusal::UnknownCommand));
    run(&mut vnode, &Command::Upgrade { to: Version::RELEASE_0_7 });
    store(&mut vnode, 0, &deaths);
    assert_eq!(vnode.tables.version(), Version::RELEASE_0_7);
    store(&mut vnode, 0, &[finished(1, 2)]);
    assert_eq!(vnode.tables.version(), Version::RELEASE_0_6);
}

#[test]
fn full_topic_refuses_more_runs_and_still_drains() {
    let mut vnode = queue();
    let alternating = Vec::from_iter((0..1_u64 << 20).map(|index| finished(2 * index + 1, 2 * index + 2)));
    let fill = current(&vnode, 0, &alternating);
    apply(&mut vnode, fill);
    let more = current(&vnode, 0, &[available(0, 1, 1)]);
    assert_eq!(run(&mut vnode, &more), Reply::Refused(Refusal::TooManyPositions));
    let first = current(&vnode, 0, &[finished(0, 1)]);
    assert_eq!(run(&mut vnode, &first), Reply::OutcomesStored);
}
