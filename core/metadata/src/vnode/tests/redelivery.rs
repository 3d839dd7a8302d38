//! Records that a share group gets again.

use types::dead_letter::REPLAYS_REMEMBERED;

use super::kafka_offsets::g;
use super::range_removal::{apply, expire, write};
use super::share::{assert_progress, available, check, dead, finished, queue, reset, store};
use super::*;
use crate::golden::assert_golden;

fn record(offset: u64) -> Redelivery {
    Redelivery { partition: 0, offset, keys: KeySpan::new(0, 16) }
}

fn of(records: Vec<Redelivery>) -> Command {
    Command::Redeliver(Redeliver { topic: TOPIC, group: g(), at: WallTime(3), records })
}

pub(super) fn command(offsets: &[u64]) -> Command {
    of(offsets.iter().copied().map(record).collect())
}

/// A group that has finished all ten records.
fn finished_queue() -> Vnode {
    let mut vnode = queue();
    vnode.version = Version::RELEASE_0_7;
    store(&mut vnode, 0, &[dead(0, 10, 5)]);
    store(&mut vnode, 0, &[finished(0, 10)]);
    vnode
}

#[track_caller]
fn redeliver(vnode: &mut Vnode, command: &Command) {
    assert_eq!(run(vnode, command), Reply::OutcomesStored);
    check(vnode);
}

fn obstacle(vnode: &Vnode, offset: u64) -> Option<Obstacle> {
    vnode.resolve(TOPIC).unwrap().obstacle_to(&g(), record(offset))
}

#[test]
fn command_and_section_match_golden_file() {
    let mut vnode = finished_queue();
    redeliver(&mut vnode, &command(&[1]));
    let mut section = bytes::BytesMut::new();
    vnode.tables.positions.put_redelivery_section(&mut section);
    assert_golden("vnode/golden/redelivery.hex", [command(&[1]).encode(), section.freeze()]);
    assert_eq!(vnode.export(TOPIC).unwrap().version(), Version::RELEASE_0_7);
}

#[test]
fn record_is_redelivered_once_for_each_death() {
    let mut vnode = finished_queue();
    redeliver(&mut vnode, &command(&[6, 2, 3]));
    assert_progress(&vnode, 0, 2, &[finished(4, 6), finished(7, 10)]);
    assert_eq!(positions(&vnode, "g"), [span_position(0, 16, 2)]);

    store(&mut vnode, 0, &[finished(2, 3), dead(3, 4, 1), available(6, 7, 1)]);
    let obstacles = [2, 3, 6].map(|offset| obstacle(&vnode, offset));
    assert_eq!(obstacles, [Obstacle::Marked, Obstacle::Dead, Obstacle::Marked].map(Some));
    assert_refused(&mut vnode, &command(&[8, 2]), Refusal::InvalidPosition);

    store(&mut vnode, 0, &[finished(3, 4)]);
    redeliver(&mut vnode, &command(&[3]));
    assert_progress(&vnode, 0, 3, &[finished(4, 6), available(6, 7, 1), finished(7, 10)]);

    apply(&mut vnode, reset(&[(0, 10)]));
    assert_eq!(obstacle(&vnode, 2), Some(Obstacle::Marked));
    expire(&mut vnode, |_| true);
    assert_eq!(obstacle(&vnode, 8), Some(Obstacle::Expired));
}

#[test]
fn record_goes_to_the_half_that_has_its_key() {
    let mut vnode = finished_queue();
    apply(&mut vnode, Command::SplitRange { range: ROOT });
    redeliver(&mut vnode, &of(vec![Redelivery { keys: KeySpan::new(12, 13), ..record(4) }]));
    assert_progress(&vnode, 0, 10, &[]);
    assert_progress(&vnode, 1, 4, &[finished(5, 10)]);
    assert_eq!(obstacle(&vnode, 4), Some(Obstacle::Marked));

    store(&mut vnode, 1, &[dead(4, 5, 1)]);
    store(&mut vnode, 1, &[finished(4, 5)]);
    assert_eq!(obstacle(&vnode, 4), None);
}

#[test]
fn marks_are_bounded_and_a_mark_alone_moves_nothing() {
    const REMEMBERED: u64 = REPLAYS_REMEMBERED as u64;
    let mut vnode = finished_queue();
    let marks = (0..=2 * REMEMBERED).map(|offset| Redelivery { keys: None, ..record(offset) });
    redeliver(&mut vnode, &of(marks.collect()));
    assert_progress(&vnode, 0, 10, &[]);
    assert_eq!(
        [REMEMBERED - 1, REMEMBERED].map(|offset| obstacle(&vnode, offset)),
        [None, Some(Obstacle::Marked)]
    );
}

#[test]
fn restored_topic_takes_the_letters_of_the_records_that_it_has() {
    let mut vnode = finished_queue();
    write(&mut vnode, ROOT, 10, 2);
    redeliver(&mut vnode, &command(&[4]));
    let range = RangeId { topic: OTHER, ..ROOT };
    let rows = vnode.segments().take(1).map(|(id, row)| (SegmentId { range, ..id }, row.clone()));
    let bytes = vnode.export(TOPIC).unwrap().encode_restored(OTHER, None, &rows.collect());
    let mut export = Export::decode(bytes).unwrap();
    export.inherit_dead_letters(TOPIC);
    let restored = Export::decode(export.encode()).unwrap().into_vnode();
    assert_progress(&restored, 0, 4, &[finished(5, 10)]);
    let topic = restored.resolve(OTHER).unwrap();
    assert_eq!([9, 10].map(|offset| topic.has_record_of(TOPIC, &g(), record(offset))), [true, false]);
    assert!(!topic.has_record_of(TopicId(1), &g(), record(9)));
    assert_eq!(topic.obstacle_to(&g(), record(4)), Some(Obstacle::Marked));
}

pub(super) fn retry_dead() -> Command {
    let group = super::kafka_offsets::g();
    Command::RetryDead(crate::vnode::RetryDead { topic: TOPIC, group, at: WallTime(5), partition: 1, end: 9 })
}

#[test]
fn retry_of_dead_records_matches_golden_file() {
    assert_golden("vnode/golden/retry-dead.hex", [retry_dead().encode()]);
}
