//! Minimal reproductions of bugs that the simulator found. Each test's comment describes the original bug.

use types::cursor::{Cursor, SpanPosition};
use types::{KeySpan, Offset, RangeSeq};

use super::ranges::low_and_high_keys;
use super::*;

const HOUR_MS: u64 = 3_600_000;

impl TestBroker {
    /// Advances the wall clock by one second and returns the new time.
    fn tick_wall_clock(&mut self) -> u64 {
        self.wall = WallTime(self.wall.0 + 1000);
        self.wall.0
    }

    /// Runs only the Raft disk, until it is idle.
    pub(super) fn run_raft_disk(&mut self) {
        while let Some(completion) = self.raft.run_one() {
            self.step(Event::Disk(Volume::Raft, completion));
        }
    }

    /// The append time of each batch in the first page of topic `t`.
    fn append_times(&mut self) -> Vec<u64> {
        match self.call(Request::Fetch(fetch("t"))) {
            Reply::Fetched(fetched) => fetched.slices.iter().map(|slice| slice.batch.append_time.0).collect(),
            reply => panic!("{reply:?}"),
        }
    }

    fn seek_time(&mut self, at_ms: u64) -> Bytes {
        match self.call(wire::Request::SeekTime { topic: name("t"), at_ms }) {
            Reply::Ok(Payload::Cursor(cursor)) => cursor,
            reply => panic!("{reply:?}"),
        }
    }
}

/// Merges two ranges. Returns a cursor at a time after the high parent's last record and at the low parent's
/// first.
fn broker_with_merged_range() -> (TestBroker, Bytes) {
    let mut broker = TestBroker::with_topic();
    let (low, high) = low_and_high_keys();
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(broker.call(produce_keyed("t", &[(&high, "early")])), produced(1));
    let at = broker.tick_wall_clock();
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "late")])), produced(1));
    assert_eq!(broker.call(merge(1, 2)), Reply::Ok(Payload::Merged(3)));
    broker.tick_wall_clock();
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "last"), (&high, "last")])), produced(2));
    let cursor = broker.seek_time(at);
    (broker, cursor)
}

/// A seek by time can leave one span in the merged range and the other in its parent. The reader waited for
/// the first span to drain its parent, which it had already left, so the second never advanced.
#[test]
fn reader_does_not_wait_for_a_merge_parent_it_has_passed() {
    let (mut broker, cursor) = broker_with_merged_range();
    let page = broker.fetch_page(Fetch { cursor: Some(cursor), ..fetch("t") });
    let mut values = page.values.clone();
    values.sort();
    assert_eq!(values, ["last", "last", "late"]);
    assert_eq!(broker.fetch_page(Fetch { cursor: Some(page.cursor), ..fetch("t") }).values, [""; 0]);
}

/// When one span was positioned in a range, that range was not counted for another span that had yet to reach
/// it.
#[test]
fn lag_counts_every_span_of_a_position() {
    let (mut broker, cursor) = broker_with_merged_range();
    let topic = Cursor::decode(&cursor).unwrap().topic;
    let half = |start, end, range, next| SpanPosition {
        range: RangeSeq(range),
        span: KeySpan::new(start, end).unwrap(),
        next: Offset(next),
    };
    // The high span has read the merged range, and the low span has not started its parent.
    let positions = vec![half(0, 1 << 15, 1, 0), half(1 << 15, 1 << 16, 3, 2)];
    let cursor = Cursor::new(topic, positions).encode();
    assert_eq!(broker.call(commit("t", "g", &cursor)), Reply::DONE);
    let group = broker.call(wire::Request::DescribeGroup { topic: name("t"), group: name("g") });
    let Reply::Ok(Payload::Group(info)) = group else { panic!("{group:?}") };
    assert!(info.lag >= 2 && !info.lag_exact, "{info:?}");
    assert_eq!(broker.fetch_page(Fetch { group: name("g"), ..fetch("t") }).values, ["late", "last"]);
}

/// A range was split while its segment was being created, and the create failed. The children waited for a
/// seal that never came.
#[test]
fn failed_segment_create_does_not_block_split_children() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    broker.log.fail_creates_matching = Some("r0-s0");
    let waiting = broker.send(produce("t", &["a"]));
    let split_id = broker.send(split(0));
    broker.run_to_idle();
    assert_eq!(broker.reply(split_id), Some(Reply::Ok(Payload::Split { left: 1, right: 2 })));
    assert!(broker.reply(waiting).is_some(), "the produce gets a reply either way");
    broker.log.fail_creates_matching = None;
    broker.advance(Duration::from_secs(10));
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    assert_eq!(broker.node.gauges().blocked_ranges, 0);
}

/// INV-52: a parent whose segment cannot be sealed blocks no other range of the topic.
#[test]
fn unsealable_parent_blocks_only_its_own_keys() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let (low, high) = low_and_high_keys();
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "0"), (&high, "0")])), produced(2));
    // Without its listing, the fence after a restart must write a file of this replica alone.
    broker.log.fail_lists_matching = Some("r1-s0");
    broker.log.fail_creates_matching = Some("r1-s0/copy.meta");
    broker.restart();
    assert_eq!(broker.call(split(1)), Reply::Ok(Payload::Split { left: 3, right: 4 }));
    for _ in 0..3 {
        // The volume counts as full only until the other range's next write succeeds.
        let reply = broker.call(produce_keyed("t", &[(&low, "1")]));
        assert!(matches!(reply, Reply::Failed(Reason::StorageFull | Reason::Storage)), "{reply:?}");
        assert_eq!(broker.call(produce_keyed("t", &[(&high, "1")])), produced(1));
        let page = broker.fetch_page(fetch("t"));
        assert!(page.values.contains(&"0".to_owned()), "{page:?}");
    }
    broker.log.fail_creates_matching = None;
    broker.advance(Duration::from_secs(10));
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "2"), (&high, "2")])), produced(2));
    assert_eq!(broker.fetch_page(fetch("t")).values.len(), 7);
}

/// After a restart, a child used the open time of its parent's segment as its minimum timestamp. If the clock
/// had stepped back, a key's timestamps went out of order and seeks returned wrong results.
#[test]
fn child_timestamps_never_precede_the_parents() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let (low, high) = low_and_high_keys();
    for _ in 0..3 {
        assert_eq!(broker.call(produce_keyed("t", &[(&low, "0"), (&high, "0")])), produced(2));
        broker.tick_wall_clock();
    }
    broker.wall = WallTime(broker.wall.0 - HOUR_MS);
    broker.restart_and_run_jobs(0);
    while !broker.ready {
        assert_eq!(broker.run_jobs(1), 0, "startup makes progress");
    }
    let split_id = broker.send(split(0));
    let later = broker.send(produce_keyed("t", &[(&low, "1"), (&high, "1")]));
    broker.run_to_idle();
    assert_eq!(broker.reply(split_id), Some(Reply::Ok(Payload::Split { left: 1, right: 2 })));
    assert_eq!(broker.reply(later), Some(produced(2)));
    let times = broker.append_times();
    assert!(times.is_sorted(), "{times:?}");
}

/// Timestamps also went backwards when a segment was registered under a stepped-back clock and never written.
#[test]
fn registered_but_unused_segment_does_not_rewind_timestamps() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 1);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.wall = WallTime(broker.wall.0 - HOUR_MS);
    broker.send(produce("t", &["lost"]));
    broker.run_raft_disk();
    broker.restart();
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    broker.restart();
    assert_eq!(broker.call(produce("t", &["c"])), produced(1));
    let times = broker.append_times();
    assert!(times.is_sorted() && times.len() == 3, "{times:?}");
}

/// Cursors pushed to a member had no generation, so they could commit ranges that had since been reassigned.
#[test]
fn member_stream_cursors_carry_the_generation() {
    let mut broker = TestBroker::with_topic();
    broker.call(produce("t", &["0"]));
    broker.send(Request::Subscribe(subscription(member("g", "m"), 0, 0)));
    broker.run_to_idle();
    let (_, pushed) = broker.pushes.remove(0);
    let tag = Cursor::decode(&pushed.cursor).unwrap().member.unwrap();
    let fetched = broker.fetch_page(Fetch { group: name("g"), member: name("m"), ..fetch("t") });
    assert_eq!(Some(tag), Cursor::decode(&fetched.cursor).unwrap().member);
}

/// A stream on an invalid topic name could not be acknowledged, and so could not be kept alive.
#[test]
fn stream_on_an_invalid_topic_name_accepts_acks() {
    for topic in [name("a/b"), None] {
        let mut broker = TestBroker::new();
        let membership = Membership { topic, group: name("g"), member: None };
        let stream = broker.send(Request::Subscribe(subscription(membership.clone(), 0, 0)));
        assert_eq!(broker.reply(stream), Some(Reply::Subscribed));
        assert_eq!(broker.call(stream_ack(membership, None, 0)), Reply::Acked);
    }
}

/// An emptied group restarted its generation from the wall clock, which could be below generations already
/// issued. A stale cursor then passed as current.
#[test]
fn generation_is_never_reused() {
    let mut broker = TestBroker::with_topic();
    let mut latest = 0;
    for round in 0..5 {
        for member_id in ["a", "b", "c"] {
            let page = broker.fetch_page(Fetch { group: name("g"), member: name(member_id), ..fetch("t") });
            let tag = Cursor::decode(&page.cursor).unwrap().member.unwrap();
            assert!(tag.generation.0 > latest || member_id != "a", "round {round}: {tag:?}, {latest}");
            latest = latest.max(tag.generation.0);
        }
        for member_id in ["a", "b", "c"] {
            assert_eq!(broker.call(leave(member_id)), Reply::DONE);
        }
    }
}

/// Sets up two members. One has no records, but must scan its parent range on disk to find that out. Returns
/// that member's in-flight fetch and the other member's name.
pub(super) fn two_members() -> (TestBroker, RequestId, &'static str) {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let (_, high) = low_and_high_keys();
    assert_eq!(broker.call(produce_keyed("t", &[(&high, "0")])), produced(1));
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    // Empty the cache.
    broker.restart();
    let has_high = |broker: &mut TestBroker, member_id| {
        let page = broker.fetch_page(Fetch { group: name("g"), member: name(member_id), ..fetch("t") });
        Cursor::decode(&page.cursor).unwrap().positions.iter().any(|position| position.span.start() > 0)
    };
    let names = ["m0", "m1", "m2", "m3", "m4", "m5", "m6", "m7"];
    for member_id in names {
        has_high(&mut broker, member_id);
    }
    let high = names.into_iter().find(|member_id| has_high(&mut broker, member_id)).unwrap();
    let low =
        names.into_iter().find(|member_id| *member_id != high && !has_high(&mut broker, member_id)).unwrap();
    for member_id in names.into_iter().filter(|member_id| *member_id != low && *member_id != high) {
        broker.call(leave(member_id));
    }
    let request = Fetch { group: name("g"), member: name(low), wait_ms: 9000, ..fetch("t") };
    let waiting = broker.send(Request::Fetch(request));
    (broker, waiting, high)
}

/// A member's assignment grew during a read that found nothing, and it then long-polled on the old
/// assignment.
#[test]
fn member_rechecks_its_assignment_before_long_polling() {
    let (mut broker, waiting, other) = two_members();
    let left = broker.send(leave(other));
    broker.run_to_idle();
    assert_eq!(broker.reply(left), Some(Reply::DONE));
    let Some(Reply::Fetched(fetched)) = broker.reply(waiting) else {
        panic!("still long-polling although records are available")
    };
    assert_eq!(Page::decode(fetched).values, ["0"]);
}

/// A connection closed during a read, and its fetch still became a long poll. That took a long-poll slot and
/// kept its member alive.
#[test]
fn fetch_of_a_closed_connection_does_not_long_poll() {
    let (mut broker, waiting, _) = two_members();
    broker.step(Event::Disconnected(ConnectionId(1)));
    broker.run_to_idle();
    assert_eq!((broker.reply(waiting), broker.node.gauges().pending_fetches), (None, 0));
    broker.advance(Duration::from_secs(45));
    assert_eq!(broker.node.gauges().groups, (0, 0));
}

/// A reader was at the end of two merging ranges. Only the span that received records was re-examined, and it
/// waited for the other, which had not been advanced when its segment was sealed.
#[test]
fn reader_leaves_a_parent_range_when_its_segment_is_sealed() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let (low, high) = low_and_high_keys();
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "0"), (&high, "0")])), produced(2));
    let page = broker.fetch_page(fetch("t"));
    assert_eq!(page.values, ["0", "0"]);
    let long_poll =
        broker.send(Request::Fetch(Fetch { cursor: Some(page.cursor), wait_ms: 9000, ..fetch("t") }));
    for (request, expected) in [
        (split(1), Reply::Ok(Payload::Split { left: 3, right: 4 })),
        (merge(3, 4), Reply::Ok(Payload::Merged(5))),
        (merge(5, 2), Reply::Ok(Payload::Merged(6))),
        (split(6), Reply::Ok(Payload::Split { left: 7, right: 8 })),
    ] {
        let request_id = broker.send(request);
        broker.run_raft_disk();
        assert_eq!(broker.reply(request_id), Some(expected));
    }
    broker.run_to_idle();
    assert_eq!(broker.reply(long_poll), None);
    assert_eq!(broker.call(produce_keyed("t", &[(&high, "1")])), produced(1));
    let Some(Reply::Fetched(fetched)) = broker.reply(long_poll) else {
        panic!("still long-polling although records are available")
    };
    assert_eq!(Page::decode(fetched).values, ["1"]);
}

/// A seek by time was clamped to the start of a segment whose end was not known yet.
#[test]
fn seek_by_time_works_on_a_segment_left_open_by_a_crash() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["earlier"])), produced(1));
    broker.wall = WallTime(broker.wall.0 + 1_000);
    let at_ms = broker.wall.0;
    broker.step(Event::Timer);
    assert_eq!(broker.call(produce("t", &["later"])), produced(1));
    // Each iteration seeks at a later stage of sealing the segment.
    for jobs in 0..40 {
        broker.restart_and_run_jobs(jobs);
        let id = broker.send(wire::Request::SeekTime { topic: name("t"), at_ms });
        broker.run_to_idle();
        match broker.reply(id).expect("the reply arrives once the disks are idle") {
            Reply::Ok(Payload::Cursor(cursor)) => {
                let page = broker.fetch_page(Fetch { cursor: Some(cursor), ..fetch("t") });
                assert_eq!(page.values, ["later"], "after {jobs} jobs");
            }
            reply => assert_eq!(reply, failed(Reason::Unavailable), "after {jobs} jobs"),
        }
    }
}

/// A registration result arrived after its segment was sealed and deleted. The segment was opened as if it
/// had one replica, and acknowledged writes without a quorum.
#[test]
fn late_registration_does_not_open_a_deleted_segment() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let request = broker.send(produce("t", &["a"]));
    let range = broker.root_range();
    let segment = types::SegmentId { range, seq: types::SegmentSeq(7) };
    broker.report_registered(segment);
    assert_eq!(broker.reply(request), Some(failed(Reason::Unavailable)));
}

/// A replayed deletion closes the writer of a topic that has been restored since. Its successor must ignore
/// the replies that are still due.
#[test]
fn append_of_a_closed_writer_is_ignored_by_its_successor() {
    use crate::runtime::InternalEvent::{SegmentRegistered, TopicDeleted};
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let request = broker.send(produce("t", &["b"]));
    let range = broker.root_range();
    broker.node.ctx.emit(TopicDeleted { topic: range.topic, name: None, segments: Some(Vec::new().into()) });
    broker.node.ctx.emit(SegmentRegistered(types::SegmentId { range, seq: types::SegmentSeq(0) }));
    broker.step(Event::Timer);
    assert_eq!(broker.reply(request), Some(failed(Reason::Unavailable)));
    assert_eq!(broker.call(produce("t", &["c"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b", "c"]);
}
