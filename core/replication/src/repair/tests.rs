//! Step-by-step tests of the repair state machine.

use super::*;

const TARGET: NodeId = NodeId(9);
const EXPECTED: SealedExtent = SealedExtent { base: Offset(10), end: Offset(20), bytes: 1000 };
const EXACT: RepairReply = RepairReply::Verified { records: 10, bytes: 1000 };

fn repair(sources: &[u128]) -> Repair {
    let mut repair =
        Repair::new(EXPECTED, TARGET, sources.iter().copied().map(NodeId).map(Source::Node), Epoch(2));
    assert_eq!(repair.start(), RepairAction::Fence { node: TARGET, epoch: Epoch(2) });
    repair
}

fn ends_at(end: u64, health: Health) -> RepairReply {
    RepairReply::Status(status(end, health))
}

fn status(end: u64, health: Health) -> ReplicaStatus {
    ReplicaStatus { end: Offset(end), bytes: (end - 10) * 100, epoch: Epoch(2), health }
}

fn backfill(from: u128, at: u64) -> RepairAction {
    RepairAction::Backfill { from: Source::Node(NodeId(from)), to: TARGET, at: Offset(at), epoch: Epoch(2) }
}

#[test]
fn missing_replica_is_created_backfilled_verified_and_sealed() {
    let mut repair = repair(&[1, 2]);
    assert_eq!(repair.on_reply(RepairReply::Missing), RepairAction::Create { node: TARGET, epoch: Epoch(2) });
    assert_eq!(repair.on_reply(RepairReply::Created), backfill(1, 10));
    assert_eq!(repair.on_reply(ends_at(20, Health::Rebuilding)), RepairAction::Verify { node: TARGET });
    assert_eq!(repair.on_reply(EXACT), RepairAction::Seal { node: TARGET });
    assert_eq!(repair.on_reply(ends_at(20, Health::Sealed)), RepairAction::Complete);
}

#[test]
fn backfill_resumes_from_next_source() {
    let mut repair = repair(&[1, 2]);
    assert_eq!(repair.on_reply(ends_at(13, Health::Open)), backfill(1, 13));
    assert_eq!(repair.on_reply(ends_at(15, Health::Open)), backfill(2, 15));
    assert_eq!(repair.on_reply(RepairReply::SourceFailed), RepairAction::Failed(Failure::NoSource));
}

#[test]
fn excess_is_truncated_and_complete_replica_is_untouched() {
    assert_eq!(repair(&[]).on_reply(ends_at(25, Health::Open)), RepairAction::Seal { node: TARGET });
    assert_eq!(repair(&[]).on_reply(ends_at(20, Health::Stopped)), RepairAction::Seal { node: TARGET });
    assert_eq!(repair(&[]).on_reply(ends_at(20, Health::Sealed)), RepairAction::Complete);
}

/// A rebuilt replica must be verified before it is sealed. The right length is not enough.
#[test]
fn rebuilt_replica_that_fails_verification_is_rejected() {
    let mut repair = repair(&[1]);
    assert_eq!(repair.on_reply(ends_at(20, Health::Rebuilding)), RepairAction::Verify { node: TARGET });
    let truncated = RepairReply::Verified { records: 9, bytes: 900 };
    assert_eq!(repair.on_reply(truncated), RepairAction::Failed(Failure::Inconsistent));
}

#[test]
fn rebuilt_replica_with_excess_is_verified_before_it_is_sealed() {
    for (records, next) in
        [(15, RepairAction::Seal { node: TARGET }), (9, RepairAction::Failed(Failure::Inconsistent))]
    {
        let mut repair = repair(&[1]);
        assert_eq!(repair.on_reply(ends_at(25, Health::Rebuilding)), RepairAction::Verify { node: TARGET });
        assert_eq!(repair.on_reply(RepairReply::Verified { records, bytes: records * 100 }), next);
    }
}

#[test]
fn corrupt_replica_is_removed_only_after_source_is_verified() {
    let mut repair = repair(&[1, 2]);
    assert_eq!(repair.on_reply(ends_at(14, Health::Damaged)), RepairAction::Verify { node: NodeId(1) });
    let truncated = RepairReply::Verified { records: 9, bytes: 1000 };
    assert_eq!(repair.on_reply(truncated), RepairAction::Verify { node: NodeId(2) });
    assert_eq!(repair.on_reply(EXACT), RepairAction::Remove { node: TARGET });
    assert_eq!(repair.on_reply(RepairReply::Missing), RepairAction::Create { node: TARGET, epoch: Epoch(2) });
    assert_eq!(repair.on_reply(RepairReply::Created), backfill(2, 10));
    assert_eq!(repair.on_reply(RepairReply::SourceFailed), RepairAction::Failed(Failure::NoSource));
}

#[test]
fn unreadable_replica_is_overwritten_after_source_is_verified() {
    let mut repair = repair(&[1]);
    assert_eq!(repair.on_reply(RepairReply::Unreadable), RepairAction::Verify { node: NodeId(1) });
    assert_eq!(repair.on_reply(EXACT), RepairAction::Remove { node: TARGET });
    assert_eq!(
        repair.on_reply(RepairReply::Unreadable),
        RepairAction::Create { node: TARGET, epoch: Epoch(2) }
    );
    assert_eq!(repair.on_reply(RepairReply::Created), backfill(1, 10));
}

#[test]
fn nothing_is_removed_without_an_intact_source() {
    let mut no_sources = repair(&[]);
    assert_eq!(no_sources.on_reply(ends_at(14, Health::Damaged)), RepairAction::Failed(Failure::NoSource));
    for other in [
        RepairReply::NoReply,
        RepairReply::Unreadable,
        RepairReply::Missing,
        RepairReply::Verified { records: 10, bytes: 999 },
    ] {
        let mut repair = repair(&[1]);
        assert_eq!(repair.on_reply(ends_at(14, Health::Damaged)), RepairAction::Verify { node: NodeId(1) });
        assert_eq!(repair.on_reply(other), RepairAction::Failed(Failure::NoSource));
    }
}

#[test]
fn unwritable_or_inconsistent_replica_is_reported() {
    let failed = |reply| repair(&[1]).on_reply(reply);
    assert_eq!(failed(ends_at(14, Health::OutOfService)), RepairAction::Failed(Failure::OutOfService));
    assert_eq!(failed(ends_at(14, Health::Stopped)), RepairAction::Failed(Failure::OutOfService));
    assert_eq!(failed(ends_at(14, Health::Sealed)), RepairAction::Failed(Failure::Inconsistent));
    let wrong_size = ReplicaStatus { bytes: 999, ..status(20, Health::Open) };
    assert_eq!(failed(RepairReply::Status(wrong_size)), RepairAction::Failed(Failure::Inconsistent));
}

/// For example, the target's disk was full and no other node can host the replica.
#[test]
fn rebuild_in_place_verifies_source_first() {
    for health in [Health::OutOfService, Health::Stopped] {
        let mut repair = repair(&[1]).rebuild_in_place();
        assert_eq!(repair.on_reply(ends_at(14, health)), RepairAction::Verify { node: NodeId(1) });
        assert_eq!(repair.on_reply(EXACT), RepairAction::Remove { node: TARGET });
        assert_eq!(
            repair.on_reply(RepairReply::Missing),
            RepairAction::Create { node: TARGET, epoch: Epoch(2) }
        );
        assert_eq!(repair.on_reply(RepairReply::Created), backfill(1, 10));
        assert_eq!(repair.on_reply(ends_at(20, Health::Rebuilding)), RepairAction::Verify { node: TARGET });
        assert_eq!(repair.on_reply(EXACT), RepairAction::Seal { node: TARGET });
        assert_eq!(repair.on_reply(ends_at(20, Health::Sealed)), RepairAction::Complete);
    }
    let mut no_sources = repair(&[]).rebuild_in_place();
    assert_eq!(no_sources.on_reply(ends_at(14, Health::Stopped)), RepairAction::Failed(Failure::NoSource));
    let inconsistent = ends_at(14, Health::Sealed);
    assert_eq!(
        repair(&[1]).rebuild_in_place().on_reply(inconsistent),
        RepairAction::Failed(Failure::Inconsistent)
    );
}

#[test]
fn higher_epoch_is_adopted() {
    let mut repair = repair(&[1]);
    let refence = RepairAction::Fence { node: TARGET, epoch: Epoch(5) };
    assert_eq!(repair.on_reply(RepairReply::Refused { epoch: Epoch(5) }), refence);
    assert_eq!(
        repair.on_reply(RepairReply::Refused { epoch: Epoch(5) }),
        RepairAction::Failed(Failure::Target)
    );
}

#[test]
fn replica_is_not_created_without_a_source() {
    assert_eq!(repair(&[]).on_reply(RepairReply::Missing), RepairAction::Failed(Failure::NoSource));
    let empty_extent = SealedExtent { end: Offset(10), bytes: 0, ..EXPECTED };
    let mut empty = Repair::new(empty_extent, TARGET, [], Epoch(2));
    let _ = empty.start();
    assert_eq!(empty.on_reply(RepairReply::Missing), RepairAction::Create { node: TARGET, epoch: Epoch(2) });
    assert_eq!(empty.on_reply(RepairReply::Created), RepairAction::Verify { node: TARGET });
}
