//! The jumps of restored topics and of mirrors.

use super::kafka_offsets::{change, g, sent};
use super::range_removal::{REMOVE, apply, expire, id, topic_at, write};
use super::share::{assert_progress, check, starts};
use super::*;
use crate::golden::assert_golden;

const NOW: WallTime = WallTime(1_800_000_000_000);
const LATER: WallTime = WallTime(NOW.0 + 1000);

pub(super) fn commands() -> Vec<Command> {
    vec![
        Command::JumpImport { range: ROOT, offsets: Offset(5)..Offset(90) },
        Command::ForceFinishImport { topic: TOPIC, next: Offset(900) },
    ]
}

/// Its first partition has five records.
fn mirror() -> Vnode {
    let mut vnode = Vnode::new(Version::RELEASE_0_7);
    apply(&mut vnode, Command::CreateTopic(import(&[0, 0])));
    write(&mut vnode, ROOT, 5, 1);
    vnode
}

fn ends(vnode: &Vnode) -> Vec<u64> {
    check(vnode);
    let end = |partition| {
        let tail = vnode.chain(TOPIC, partition).unwrap().tail();
        tail.partition_offset(vnode.range(tail.range).unwrap().sealed_end)
    };
    (0..vnode.stored(TOPIC).unwrap().partition_count() as u32).map(end).collect()
}

/// Restores the segments that `keeps` selects, under the same id.
fn restore(source: &Vnode, now: WallTime, keeps: impl Fn(&Segment) -> bool) -> Vnode {
    let rows = source.segments().filter(|(_, row)| keeps(row)).map(|(id, row)| (id, row.clone()));
    let bytes = source.export(TOPIC).unwrap().encode_restored(TOPIC, None, &rows.collect());
    let mut export = Export::decode(bytes).unwrap();
    export.jump(now);
    let mut vnode = Vnode::new(Version::RELEASE_0_7);
    assert_eq!(run(&mut vnode, &Command::RestoreTopic(Box::new(export))), Reply::TopicCreated { root: ROOT });
    vnode
}

#[test]
fn commands_and_section_match_golden_file() {
    let mut vnode = mirror();
    apply(&mut vnode, commands().remove(0));
    apply(&mut vnode, register(1, 90));
    apply(&mut vnode, commands().remove(1));
    let mut section = bytes::BytesMut::new();
    crate::vnode::table::put_table(&mut section, &vnode.tables.jumps);
    assert_golden("vnode/golden/jumps.hex", commands().iter().map(Command::encode).chain([section.freeze()]));
}

#[test]
fn forced_finish_jumps_once_and_waits_for_the_active_segment() {
    let mut vnode = mirror();
    apply(&mut vnode, register(1, 5));
    apply(&mut vnode, prepare(2, &[1, 2]));
    change(&mut vnode, 0, sent(8));
    apply(&mut vnode, commands().remove(1));
    assert_eq!(ends(&vnode), [5, 900]);
    assert!(vnode.is_jump_due(ROOT));

    apply(&mut vnode, seal_and_activate(1, 3));
    assert_eq!(ends(&vnode), [900, 900]);
    assert_eq!(vnode.active_segment(ROOT), None);
    assert_eq!(vnode.jump_at(ROOT, Offset(8)), Some(Offset(8)..Offset(900)));
    assert_eq!(vnode.committed_offset(TOPIC, &g(), 0), sent(900));
    apply(&mut vnode, Command::ForceFinishImport { topic: TOPIC, next: Offset(9000) });
    assert_eq!(ends(&vnode), [900, 900]);
}

#[test]
fn mirror_jumps_only_from_within_the_offsets_and_not_by_a_restore() {
    let mut vnode = mirror();
    apply(&mut vnode, Command::JumpImport { range: ROOT, offsets: Offset(6)..Offset(90) });
    assert_eq!(ends(&vnode), [5, 0]);
    apply(&mut vnode, commands().remove(0));
    assert_eq!(ends(&restore(&vnode, NOW, |_| true)), [90, 0]);
    apply(&mut vnode, Command::FinishImport { topic: TOPIC });
    assert_refused(&mut vnode, &commands().remove(0), Refusal::NotImporting);
}

#[test]
fn every_restore_continues_above_the_one_before_whichever_backup_it_takes() {
    let mut source = topic_at(Version::RELEASE_0_7, 4);
    write(&mut source, ROOT, 5, 1);
    let mut first = restore(&source, NOW, |_| true);
    write(&mut first, ROOT, 3, 2);
    let of_same_backup = restore(&source, LATER, |_| true);
    let of_restored = restore(&first, LATER, |_| true);
    let before_the_jump = restore(&first, LATER, |row| row.start == Offset::ZERO);
    for (second, records) in [(of_same_backup, 5), (of_restored, 8), (before_the_jump, 5)] {
        assert!(ends(&second) > ends(&first));
        assert_eq!(second.used(ROOT, Offset::ZERO..Offset(ends(&second)[0])), records);
    }
}

#[test]
fn partitions_of_a_merged_range_all_pass_the_source_with_their_groups() {
    let mut source = topic_at(Version::RELEASE_0_7, 4);
    apply(&mut source, Command::SplitRange { range: ROOT });
    write(&mut source, id(1), 5, 1);
    write(&mut source, id(2), 70, 1);
    apply(&mut source, Command::MergeRanges { a: id(1), b: id(2) });
    let [short, long] = if ends(&source)[0] == 5 { [0, 1] } else { [1, 0] };
    apply(&mut source, Command::SetShareStarts(starts(&[(short, 5), (long, 69)])));
    let restored = restore(&source, NOW, |_| true);
    let next = source.continuation(TOPIC, NOW).0;
    assert_eq!(ends(&restored).into_iter().min(), Some(next));
    assert_progress(&restored, short, next, &[]);
    assert_progress(&restored, long, 69, &[]);
}

#[test]
fn jump_never_counts_as_expired_and_outlasts_its_range() {
    let mut source = topic_at(Version::RELEASE_0_7, 4);
    write(&mut source, ROOT, 5, 1);
    apply(&mut source, commit("g", vec![span_position(0, 16, 3)]));
    let mut vnode = restore(&source, NOW, |_| true);
    write(&mut vnode, ROOT, 4, 2);
    expire(&mut vnode, |_| true);
    assert_eq!(vnode.lost_records(TOPIC, &g(), NOW), 6);
    apply(&mut vnode, Command::SplitRange { range: ROOT });
    apply(&mut vnode, REMOVE);
    assert_eq!(restore(&vnode, LATER, |_| true).lost_records(TOPIC, &g(), NOW), 6);
}

#[test]
fn added_partition_starts_above_the_source_too() {
    let mut vnode = mirror();
    apply(&mut vnode, commands().remove(1));
    let by = Attribution::recovery(NOW);
    apply(&mut vnode, Command::GrowTopic { topic: TOPIC, total: 3, by, assignments: Vec::new() });
    assert_eq!(ends(&vnode), [900, 900, 900]);
}
