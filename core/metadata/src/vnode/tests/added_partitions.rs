//! Which groups get marks for added partitions, what clears them, and what keeps them.

use super::kafka_offsets::{change, g, sent};
use super::range_removal::{apply, topic_at};
use super::*;

pub(super) fn grow(total: u32) -> Command {
    Command::GrowTopic { topic: TOPIC, total, by: by_ann(), assignments: Vec::new() }
}

pub(super) fn grow_mirror(total: u32) -> Command {
    Command::GrowMirror { topic: TOPIC, total, by: by_ann() }
}

/// An elastic topic with one range, in which `g` has an offset.
pub(super) fn with_offset() -> Vnode {
    let mut vnode = topic_at(Version::RELEASE_0_6, 4);
    change(&mut vnode, 0, sent(0));
    vnode
}

fn marks(vnode: &Vnode) -> Vec<u32> {
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(vnode));
    checks::check_sizes(vnode);
    (0..10).filter(|partition| vnode.is_marked(TOPIC, &g(), *partition)).collect()
}

fn start_of(partition: u64) -> SpanPosition {
    SpanPosition { range: RangeSeq(partition), ..span_position(partition, partition + 1, 0) }
}

fn reset(positions: Vec<SpanPosition>) -> Command {
    Command::ResetGroup(Commit::new(TOPIC, "g".into(), positions, WallTime(3)))
}

#[test]
fn every_write_to_a_partition_clears_its_mark_alone() {
    let mut vnode = with_offset();
    apply(&mut vnode, grow(3));
    apply(&mut vnode, grow(7));
    assert_eq!(marks(&vnode), [1, 2, 3, 4, 5, 6]);
    change(&mut vnode, 4, sent(0));
    change(&mut vnode, 1, None);
    assert_eq!(marks(&vnode), [2, 3, 5, 6]);
    apply(&mut vnode, commit("g", vec![start_of(2)]));
    apply(&mut vnode, reset(vec![start_of(6)]));
    assert_eq!(marks(&vnode), [3, 5]);
    apply(&mut vnode, reset(Vec::new()));
    change(&mut vnode, 0, sent(0));
    assert_eq!(marks(&vnode), [0; 0], "the next group of this name began after the growth");
}

#[test]
fn growth_of_a_mirror_marks_once_and_the_marks_outlast_the_promotion() {
    let mut vnode = Vnode::new(Version::RELEASE_0_7);
    apply(&mut vnode, Command::CreateTopic(import(&[0, 0])));
    change(&mut vnode, 0, sent(0));
    apply(&mut vnode, grow_mirror(4));
    change(&mut vnode, 2, None);
    apply(&mut vnode, grow_mirror(4));
    apply(&mut vnode, grow_mirror(3));
    apply(&mut vnode, Command::FinishImport { topic: TOPIC });
    assert_eq!(marks(&vnode), [3]);
    assert_refused(&mut vnode, &grow_mirror(5), Refusal::NotImporting);
}

#[test]
fn transaction_clears_a_mark_only_by_its_commit() {
    for (end, expected) in [(OffsetsStep::Abort, vec![1]), (OffsetsStep::Commit, Vec::new())] {
        let mut vnode = with_offset();
        apply(&mut vnode, grow(2));
        for step in [OffsetsStep::Hold("ann".into()), end] {
            assert_eq!(marks(&vnode), [1]);
            let changes = OffsetChanges {
                order: CommitOrder { coordinator_epoch: 2, sequence: 1 },
                offsets: [(1, sent(0))].into(),
                replaces: None,
                partitions_seen: 0,
                transaction: Some((TransactionKey { producer: types::ProducerId(7), number: 1 }, step)),
            };
            let commit = Commit::new(TOPIC, "g".into(), Vec::new(), WallTime(3));
            vnode.commit_or_hold(Commit { kafka: Some(Box::new(changes)), ..commit }).unwrap();
        }
        assert_eq!(marks(&vnode), expected);
    }
}

#[test]
fn group_whose_offsets_are_all_deleted_has_no_marks_even_if_its_row_stays() {
    let mut vnode = with_offset();
    apply(&mut vnode, reset(vec![span_position(0, 16, 0)]));
    apply(&mut vnode, grow(2));
    assert_eq!(marks(&vnode), [1]);
    change(&mut vnode, 0, None);
    apply(&mut vnode, grow(3));
    assert_eq!(vnode.position_usage().groups, 1);
    assert_eq!(marks(&vnode), [0; 0]);
}

#[test]
fn marks_wait_for_machine_version_6() {
    let mut old = topic_at(Version::SHARE_GROUPS, 4);
    change(&mut old, 0, sent(0));
    assert_refused(&mut old, &grow(2), Refusal::UnknownCommand);
    apply(&mut old, Command::AddPartitions { topic: TOPIC, total: 2, by: by_ann(), assignments: Vec::new() });
    assert_eq!(marks(&old), [0; 0]);
    run(&mut old, &Command::Upgrade { to: Version::RELEASE_0_6 });
    run(&mut old, &grow(3));
    assert_eq!(marks(&old), [2]);
    assert_eq!(old.export(TOPIC).unwrap().version(), Version::RELEASE_0_6);
}

#[test]
fn exports_restores_and_the_trash_keep_the_marks() {
    let mut vnode = with_offset();
    apply(&mut vnode, grow(3));
    let export = Export::decode(vnode.export(TOPIC).unwrap().encode()).unwrap();
    let restored = Export::decode(export.encode_restored(TOPIC, None, &SortedMap::new())).unwrap();
    apply(&mut vnode, Command::BeginDeletion { topic: TOPIC, purges: false });
    apply(&mut vnode, Command::Trash { topic: TOPIC, step: TrashStep::Enter { undone: 0, at: WallTime(4) } });
    let mut undeleted = vnode.export(TOPIC).unwrap();
    undeleted.undelete(WallTime(5)).unwrap();
    for export in [export, restored, undeleted] {
        assert_eq!(marks(&export.into_vnode()), [1, 2]);
    }
}

#[test]
fn positions_from_before_a_growth_skip_no_added_partition() {
    let mut vnode = with_offset();
    let earlier = vnode.clone();
    apply(&mut vnode, grow(3));
    change(&mut vnode, 1, sent(9));
    let mut backup = vnode.export(TOPIC).unwrap();
    let mut moved_back = backup.clone();
    backup.use_positions_in(&earlier);
    moved_back.move_groups_back(&[g()], earlier.export(TOPIC).as_ref());
    for state in [backup.into_vnode(), moved_back.into_vnode()] {
        assert_eq!(marks(&state), [2]);
        assert_eq!(state.committed_offset(TOPIC, &g(), 0), sent(0));
        assert_eq!(state.committed_offset(TOPIC, &g(), 1), Some(CommittedOffset::new(0)));
    }
    let mut recovered = earlier;
    recovered.update_from_view(&vnode.restricted_to([TOPIC]));
    assert_eq!(marks(&recovered), [1, 2]);
}
