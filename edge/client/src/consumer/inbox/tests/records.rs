//! Progress within a page.

use types::cursor::{Cursor, SpanPosition};
use types::{KeySpan, Offset, RangeSeq, RecordId, TopicId};
use wire::response::Run;

use super::*;
use crate::Batch;

const TOPIC: TopicId = TopicId(7);
/// Range 0 has both keys, and is split into 1 and 2, which merge into 3.
const SPANS: [(u64, u64); 4] = [(0, 2), (0, 1), (1, 2), (0, 2)];

fn span(range: u64) -> KeySpan {
    let (start, end) = SPANS[range as usize];
    KeySpan::new(start, end).unwrap()
}

/// Pushes runs of (range, offset, count), and a cursor of (range, offset).
fn push_runs(inbox: &mut Inbox, runs: &[(u64, u64, u32)], end: &[(u64, u64)]) {
    let at = |&(range, next)| SpanPosition { range: RangeSeq(range), span: span(range), next: Offset(next) };
    let mut page =
        Page { next_cursor: Cursor::new(TOPIC, end.iter().map(at).collect()).encode(), ..Page::default() };
    for &(range, offset, count) in runs {
        let first = RecordId { topic: TOPIC, range: RangeSeq(range), offset: Offset(offset) };
        let run = Run { first, count, span: span(range) };
        let mut batch = Batch::default();
        run.ids().for_each(|id| batch.push_parts(None, id.to_string().as_bytes(), 0));
        page.count += count;
        page.records.push(batch.into_produce(None).records);
        page.runs.push(run);
    }
    inbox.deliver(Delivery { page, ..Delivery::default() }).unwrap();
}

fn take_one(inbox: &mut Inbox) -> Option<RecordId> {
    let Poll::Ready(Some(Ok(Event::Records(records)))) = inbox.poll_up_to(Waker::noop(), 1) else {
        return None;
    };
    let [record] = &records.each().collect::<Vec<_>>()[..] else { panic!("{records:?}") };
    assert_eq!(record.value, record.id.unwrap().to_string());
    record.id
}

fn places(inbox: &mut Inbox) -> Vec<(u64, u64)> {
    let positions = committed(inbox).last().map(|token| Cursor::decode(token).unwrap().positions);
    positions.iter().flatten().map(|at| (at.range.0, at.next.0)).collect()
}

#[test]
fn each_finished_record_is_committed_through_a_split_and_a_merge() {
    let mut inbox = member(|_| {});
    push_runs(&mut inbox, &[(0, 8, 2), (1, 0, 2), (2, 0, 1), (3, 0, 2)], &[(3, 2)]);
    let expected: [&[_]; 8] = [
        &[],
        &[(0, 9)],
        &[(1, 0), (2, 0)],
        &[(1, 1), (2, 0)],
        &[(3, 0), (2, 0)],
        &[(3, 0)],
        &[(3, 1)],
        &[(3, 2)],
    ];
    for (step, expected) in expected.into_iter().enumerate() {
        let is_holding = take_one(&mut inbox).is_some();
        assert_eq!(places(&mut inbox), expected, "step {step}");
        assert_eq!((inbox.commits.unfinished() > 0, is_holding), (step < 7, step < 7));
    }
}

#[test]
fn only_an_application_that_iterates_slowly_gets_single_records() {
    for iterates in [true, false] {
        let mut inbox = member(|config| config.window = Some(20));
        push_runs(&mut inbox, &[(0, 0, 10)], &[(0, 10)]);
        push_runs(&mut inbox, &[(0, 10, 10)], &[(0, 20)]);
        let take = |inbox: &mut Inbox| loop {
            match inbox.poll(Waker::noop()) {
                Poll::Ready(Some(Ok(Event::Records(records)))) => break records,
                other => assert!(other.is_ready()),
            }
        };
        let batch = take(&mut inbox);
        let mut records = batch.iter();
        for step in 0..10 {
            drop(iterates.then(|| records.next()));
            let held = inbox.held_for(types::Instant(step * 4_000_000));
            assert_eq!(held.as_secs(), if iterates { 0 } else { step * 4 });
        }
        assert_eq!(take(&mut inbox).len(), if iterates { 1 } else { 10 });
    }
}

#[test]
fn after_a_timeout_batches_grow_only_if_they_are_finished_quickly() {
    for (record_secs, expected) in [(200, [1, 1, 1, 1]), (20, [1, 2, 4, 4])] {
        let mut inbox = member(|config| config.window = Some(20));
        push_runs(&mut inbox, &[(0, 0, 10)], &[(0, 10)]);
        take(&mut inbox);
        inbox.lose_assignment();
        inbox.pause(true);
        drain(&mut inbox);
        push_runs(&mut inbox, &[(0, 0, 20)], &[(0, 20)]);
        let mut now = types::Instant(0);
        let sizes = [(); 4].map(|()| {
            inbox.held_for(now);
            let size = take(&mut inbox).len();
            inbox.held_for(now);
            now = now.plus(std::time::Duration::from_secs(record_secs * size as u64));
            drop(commit(&mut inbox, None));
            size
        });
        assert_eq!(sizes, expected);
    }
}

#[test]
fn only_returned_records_are_found_by_id() {
    let mut inbox = member(|config| config.commit_mode = CommitMode::Manual);
    push_runs(&mut inbox, &[(0, 0, 3)], &[(0, 3)]);
    let [first, second] = [(); 2].map(|()| take_one(&mut inbox).unwrap());
    assert!(inbox.find(&RecordId { offset: Offset(2), ..second }.to_string()).is_none());
    inbox.request_commit_at(inbox.find(&first.to_string()), Box::new(oneshot::channel().0));
    assert_eq!(places(&mut inbox), [(0, 1)]);
}

#[test]
fn without_runs_a_page_is_committed_only_at_its_end() {
    let mut inbox = member(|_| {});
    assign(&mut inbox, &[0], 1);
    drain(&mut inbox);
    let mut batch = Batch::default();
    (0..2).for_each(|_| batch.push_parts(None, b"v", 0));
    let mut delivery = page(2, "end", Notices::default());
    delivery.page.records.push(batch.into_produce(None).records);
    inbox.deliver(delivery).unwrap();
    for expected in [&[][..], &["assigned"], &["end"]] {
        let _ = inbox.poll_up_to(Waker::noop(), 1);
        assert_eq!(committed(&mut inbox), expected);
    }
}

#[test]
fn dropped_records_return_their_credit_and_are_never_committed() {
    let mut inbox = member(|_| {});
    assert_eq!(inbox.drop_buffered(), None);
    push_runs(&mut inbox, &[(1, 0, 3), (2, 0, 2)], &[(1, 3), (2, 2)]);
    push_runs(&mut inbox, &[(2, 2, 1), (1, 3, 2)], &[(1, 5), (2, 3)]);
    take_one(&mut inbox);
    let cursor = inbox.drop_buffered();
    assert_eq!(take_one(&mut inbox), None);
    let ack = inbox.next_ack(true);
    assert_eq!((ack.credit, ack.checkpoint.unwrap().cursor()), (8, cursor));
    assert_eq!(places(&mut inbox), [(1, 1), (2, 0)]);
    inbox.lose_assignment();
    assert_eq!(inbox.drop_buffered(), None);
}
