//! A reader must not miss a wake-up for one range while it is busy with another.

use peer::Message;
use peer::message::primary::WatermarkReply;
use types::{RangeId, RangeSeq};

use super::members::{as_member, commit_cursor, coordinator, fetch_page};
use super::races::carries_entries;
use super::regressions::SECOND;
use super::*;
use crate::SealCause;
use crate::tests::ranges::low_and_high_keys;

const LOW: RangeSeq = RangeSeq(1);
const HIGH: RangeSeq = RangeSeq(2);

/// Two ranges that only the vnode's leader stores, and a reader on another node.
struct Fixture {
    cluster: Cluster,
    primary: usize,
    node: usize,
    reader: RequestId,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    LongPoll,
    MemberPoll,
    Stream,
}

impl Fixture {
    /// The reader waits at the end. [`LOW`] has an active segment, and [`HIGH`] has none.
    fn new(kind: Kind) -> Self {
        let mut cluster = Cluster::with_nodes(3);
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        assert!(matches!(cluster.call(0, split(0)), Reply::Ok(_)));
        cluster.advance(15 * SECOND);
        let primary = coordinator(&cluster);
        let node = (primary + 1) % 3;
        let ctx = &mut cluster.nodes[primary].node.ctx;
        ctx.rt.config.set("replication.factor", 1);
        [node, (primary + 2) % 3].into_iter().for_each(|other| avoid(ctx, id(other)));
        assert_eq!(cluster.call(primary, produce_to(LOW, "old")), produced(1));
        let cursor = fetch_page(&mut cluster, node, &fetch("t")).cursor;
        commit_cursor(&mut cluster, primary, &cursor);
        let consumer = Membership { member: None, ..member("g", "") };
        let reader = cluster.nodes[node].send(match kind {
            Kind::LongPoll => Request::Fetch(Fetch { cursor: Some(cursor), wait_ms: 20_000, ..fetch("t") }),
            Kind::MemberPoll => Request::Fetch(Fetch { wait_ms: 20_000, ..as_member("a") }),
            Kind::Stream => Request::OpenStream(subscription(consumer, 0, 0)),
        });
        cluster.advance(SECOND);
        assert_eq!(cluster.nodes[node].node.gauges().pending_fetches, 1);
        Self { cluster, primary, node, reader }
    }

    fn produce(&mut self, range: RangeSeq) {
        assert_eq!(self.cluster.call(self.primary, produce_to(range, "new")), produced(1));
    }

    fn on_primary(&mut self, seq: RangeSeq, action: fn(&mut Node, RangeId)) {
        let broker = &mut self.cluster.nodes[self.primary];
        let range = RangeId { seq, ..broker.root_range() };
        action(&mut broker.node, range);
        broker.step(Event::Timer);
        self.cluster.deliver_all();
    }

    fn seal(&mut self, range: RangeSeq) {
        self.on_primary(range, |node, id| node.writer.roll_active_segment(&mut node.ctx, id, SealCause::Age));
    }

    /// Leaves the reader waiting for the watermark of a new, empty segment in [`HIGH`].
    fn suspend_reader(&mut self) {
        self.cluster.hold(|_, _, it| matches!(it, Message::Watermark(it) if it.segment.range.seq == HIGH));
        self.on_primary(HIGH, |node, id| node.writer.claim_range(&mut node.ctx, id));
        self.cluster.wait_until("the reader asks for the watermark", |cluster| cluster.held.len() == 1);
    }

    fn fail_watermark_query(&mut self) {
        let Some((from, Action::SendRequest { to, rpc, .. })) = self.cluster.held.pop() else { panic!() };
        self.cluster.in_flight.push_back((from, to, PeerEvent::RpcFailed { rpc }));
        self.cluster.deliver_all();
    }

    /// Answers a held watermark query in place of the primary.
    fn answer_watermark_query(&mut self, index: usize, reply: WatermarkReply) {
        let (from, Action::SendRequest { to, rpc, .. }) = self.cluster.held.remove(index) else { panic!() };
        let message = Message::WatermarkReply(reply);
        self.cluster.in_flight.push_back((from, to, PeerEvent::Response { rpc, message }));
        self.cluster.deliver_all();
    }

    /// A fetch from the current end that does not wait for new records.
    fn fetch_at_end(&mut self) -> Request {
        let cursor = fetch_page(&mut self.cluster, self.node, &fetch("t")).cursor;
        Request::Fetch(Fetch { cursor: Some(cursor), ..fetch("t") })
    }

    fn hold_watermark_queries(&mut self) {
        self.cluster.hold(|_, _, message| matches!(message, Message::Watermark(it) if it.wait_ms == 0));
    }

    /// What the reader has received a second later.
    fn received(&mut self) -> Vec<String> {
        self.cluster.advance(SECOND);
        let broker = &mut self.cluster.nodes[self.node];
        match (broker.reply(self.reader), broker.pushes.pop()) {
            (Some(Reply::Fetched(fetched)), _) | (_, Some((_, fetched))) => Page::decode(fetched).values,
            _ => Vec::new(),
        }
    }
}

fn produce_to(range: RangeSeq, value: &str) -> Request {
    let (low, high) = low_and_high_keys();
    produce_keyed("t", &[(if range == LOW { &low } else { &high }, value)])
}

/// The snapshot first wakes the reader for the range whose watermark it tracks, which has nothing new. So
/// that wake-up is still queued when all other ranges are woken.
fn after_a_snapshot(kind: Kind) -> Vec<String> {
    let mut fixture = Fixture::new(kind);
    let node = fixture.node;
    let primary = fixture.primary;
    fixture.cluster.hold(move |_, to, message| {
        to == node && (carries_entries(message) || matches!(message, Message::WatermarkReply(_)))
    });
    fixture.cluster.wait_until("the leader gives up on the follower", |cluster| {
        cluster.nodes[primary].node.ctx.raft.group(FIRST_VNODE).unwrap().peers().any(|peer| !peer.is_active)
    });
    fixture.seal(LOW);
    fixture.produce(HIGH);
    fixture.seal(HIGH);
    // Refused commands also add log entries, which forces a snapshot.
    (0..30).for_each(|_| drop(fixture.cluster.call(primary, create("t"))));
    fixture.cluster.hold = None;
    fixture.cluster.wait_until("the node has caught up", |cluster| cluster.segments(node, "t").len() == 2);
    fixture.received()
}

#[test]
fn stream_sees_a_range_that_advances_just_before_it_parks() {
    assert_eq!(after_a_snapshot(Kind::Stream), ["new"]);
}

#[test]
fn member_sees_a_range_that_advances_just_after_another_has_woken_it() {
    assert_eq!(after_a_snapshot(Kind::MemberPoll), ["new"]);
}

#[test]
fn reader_sees_a_range_that_advances_while_it_queries_another() {
    let kinds = [Kind::LongPoll, Kind::MemberPoll, Kind::Stream];
    let received = kinds.map(|kind| {
        [false, true].map(|query_fails| {
            let mut fixture = Fixture::new(kind);
            fixture.suspend_reader();
            fixture.produce(LOW);
            if query_fails {
                fixture.fail_watermark_query()
            } else {
                fixture.cluster.release()
            }
            fixture.received()
        })
    });
    assert!(received.as_flattened().iter().all(|values| *values == ["new"]), "{received:?}");
}

#[test]
fn page_with_records_leaves_a_new_segment_to_the_next_page_unless_it_must_be_complete() {
    for (wait_ms, expected) in [(20_000, vec!["old", "new"]), (0, vec![])] {
        let mut fixture = Fixture::new(Kind::LongPoll);
        fixture.produce(LOW);
        assert_eq!(fixture.received(), ["new"]);
        fixture.seal(LOW);
        fixture.produce(LOW);
        fixture.cluster.advance(SECOND);

        fixture.cluster.hold(|_, _, message| matches!(message, Message::Watermark(_)));
        let request = Fetch { wait_ms, format: FetchFormat::Compressed, ..fetch("t") };
        fixture.reader = fixture.cluster.nodes[fixture.node].send(Request::Fetch(request.clone()));
        assert_eq!(fixture.received(), expected);

        fixture.cluster.release();
        fixture.cluster.advance(SECOND);
        assert_eq!(fetch_page(&mut fixture.cluster, fixture.node, &request).values, ["old", "new", "new"]);
    }
}

#[test]
fn failed_watermark_query_is_repeated_only_after_a_backoff() {
    let mut fixture = Fixture::new(Kind::Stream);
    fixture.suspend_reader();
    fixture.fail_watermark_query();
    assert!(fixture.cluster.held.is_empty());
    fixture.cluster.wait_until("the query is repeated", |cluster| cluster.held.len() == 1);
}

#[test]
fn primary_that_has_yet_to_learn_of_its_segment_is_asked_again_soon_and_then_less_often() {
    let mut fixture = Fixture::new(Kind::Stream);
    fixture.suspend_reader();
    let cluster = &mut fixture.cluster;
    let steps = [(); 8].map(|()| {
        let Some((from, Action::SendRequest { to, rpc, .. })) = cluster.held.pop() else { panic!() };
        let message = Message::WatermarkReply(WatermarkReply::NotPrimary { hint: None });
        cluster.in_flight.push_back((from, to, PeerEvent::Response { rpc, message }));
        cluster.deliver_all();
        (1..100).find(|_| {
            cluster.advance(SECOND / 50);
            !cluster.held.is_empty()
        })
    });
    assert_eq!(steps, [1, 1, 1, 2, 4, 8, 13, 13].map(Some));
}

/// The late reply says that the segment is sealed, which is not true of the range's new one.
#[test]
fn reply_for_a_replaced_segment_does_not_end_the_poll_of_the_next_one() {
    let mut fixture = Fixture::new(Kind::Stream);
    fixture.cluster.hold(|_, _, message| matches!(message, Message::WatermarkReply(_)));
    fixture.seal(LOW);
    fixture.cluster.hold = None;
    fixture.on_primary(LOW, |node, id| node.writer.claim_range(&mut node.ctx, id));
    fixture.cluster.advance(SECOND);
    fixture.cluster.rpc_log.clear();
    fixture.cluster.release();
    fixture.cluster.advance(SECOND);
    assert!(!fixture.cluster.rpc_log.iter().any(|message| matches!(message, Message::Watermark(_))));
    fixture.produce(LOW);
    assert_eq!(fixture.received(), ["new"]);
}

/// The reader would look for the next segment's records in the one that it takes for active.
#[test]
fn primary_does_not_answer_for_a_sealed_segment_with_the_next_ones_watermark() {
    let mut fixture = Fixture::new(Kind::LongPoll);
    let node = fixture.node;
    fixture.cluster.hold(move |_, to, message| to == node && carries_entries(message));
    fixture.seal(LOW);
    fixture.produce(LOW);
    fixture.cluster.advance(SECOND / 2);
    assert_eq!(fixture.cluster.nodes[node].reply(fixture.reader), None);
    fixture.cluster.release();
    assert_eq!(fixture.received(), ["new"]);
}

#[test]
fn fetch_without_a_wait_catches_up_with_a_seal_that_the_primary_reports() {
    let mut fixture = Fixture::new(Kind::LongPoll);
    let node = fixture.node;
    let request = fixture.fetch_at_end();
    fixture.cluster.hold(move |_, to, message| to == node && carries_entries(message));
    fixture.seal(LOW);
    fixture.produce(LOW);
    fixture.reader = fixture.cluster.nodes[node].send(request);
    fixture.cluster.advance(SECOND / 10);
    assert_eq!(fixture.cluster.nodes[node].reply(fixture.reader), None);
    fixture.cluster.release();
    assert_eq!(fixture.received(), ["new"]);
}

/// The backoff of one range ends while the fetch waits for the other one's watermark.
#[test]
fn final_pass_retries_a_disputed_range_whose_wake_up_it_has_missed() {
    for disputed in 0..2 {
        let mut fixture = Fixture::new(Kind::LongPoll);
        fixture.produce(HIGH);
        let request = fixture.fetch_at_end();
        fixture.hold_watermark_queries();
        fixture.cluster.rpc_log.clear();
        let id = fixture.cluster.nodes[fixture.node].send(request);
        fixture.cluster.deliver_all();
        while !fixture.cluster.rpc_log.iter().any(|message| matches!(message, Message::ReadIndex { .. })) {
            assert_eq!(fixture.cluster.nodes[fixture.node].reply(id), None);
            fixture.answer_watermark_query(0, WatermarkReply::NotPrimary { hint: None });
        }
        fixture.answer_watermark_query(disputed, WatermarkReply::NotPrimary { hint: None });
        fixture.cluster.advance(SECOND * 3 / 10);
        fixture.cluster.release();
        let reply = fixture.cluster.await_reply(fixture.node, id);
        assert!(matches!(reply, Reply::Fetched(_)), "{disputed}: {reply:?}");
    }
}

#[test]
fn fetch_and_seek_wait_a_second_for_a_primary_that_disputes_its_segment() {
    let disputes = [WatermarkReply::Sealed, WatermarkReply::NotPrimary { hint: None }];
    for (is_seek, dispute) in
        [true, false].into_iter().flat_map(|it| disputes.clone().map(|reply| (it, reply)))
    {
        for (steps, succeeds) in [(5, true), (60, false)] {
            let mut fixture = Fixture::new(Kind::LongPoll);
            let request = match is_seek {
                true => wire::Request::SeekTime { topic: name("t"), at_ms: u64::MAX }.into(),
                false => fixture.fetch_at_end(),
            };
            fixture.hold_watermark_queries();
            let id = fixture.cluster.nodes[fixture.node].send(request);
            for _ in 0..steps {
                fixture.cluster.advance(SECOND / 50);
                while !fixture.cluster.held.is_empty() {
                    fixture.answer_watermark_query(0, dispute.clone());
                }
            }
            fixture.cluster.hold = None;
            let reply = fixture.cluster.await_reply(fixture.node, id);
            match succeeds {
                true => assert!(!matches!(reply, Reply::Failed(_)), "seek {is_seek}, {dispute:?}: {reply:?}"),
                false => assert_eq!(reply, failed(Reason::Unavailable), "seek {is_seek}, {dispute:?}"),
            }
        }
    }
}

#[test]
fn lookup_of_many_partitions_does_not_wait_a_second_for_each_dispute() {
    use crate::api::kafka::fetch::{Request as Read, Target};
    let mut fixture = Fixture::new(Kind::LongPoll);
    fixture.hold_watermark_queries();
    let topic = TopicName::new(b"t").unwrap();
    let list = Read::ListOffsets { topic, partitions: vec![(0, Target::End); 160], is_committed: false };
    let id = fixture.cluster.nodes[fixture.node].send(list);
    for _ in 0..200 {
        fixture.cluster.advance(SECOND / 50);
        while !fixture.cluster.held.is_empty() {
            fixture.answer_watermark_query(0, WatermarkReply::Sealed);
        }
    }
    let reply = fixture.cluster.nodes[fixture.node].reply(id);
    assert!(reply.as_ref().is_some_and(|reply| !matches!(reply, Reply::Failed(_))), "{reply:?}");
}

#[test]
fn position_at_the_end_does_not_hide_an_unavailable_one_in_the_same_range() {
    use types::cursor::{Cursor, SpanPosition};
    let mut cluster = Cluster::with_nodes(3);
    compaction::configure(&mut cluster, |config| config.set("replication.factor", 1));
    cluster.succeed(0, create("t"));
    cluster.call(0, split(0));
    cluster.call(0, merge(1, 2));
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    let primary = forwarding::primary(&mut cluster, "t");
    let mut cursor = Cursor::decode(&members::fetch_page(&mut cluster, primary, &fetch("t")).cursor).unwrap();
    cluster.succeed(0, wire::Request::SealTopic { topic: name("t") });
    cluster.wait_until("the seal", |it| !it.segments(0, "t")[0].1.is_active());
    cluster.isolate(primary);
    cluster.advance(5 * SECOND);
    let end = cursor.positions[0];
    let (low, high) = end.span.split().unwrap();
    // Successive fetches start at alternate positions.
    for behind in [low, low, high, high] {
        let at = |span| SpanPosition { span, next: types::Offset((span != behind).into()), ..end };
        cursor.positions = vec![at(low), at(high)];
        let request = Request::Fetch(Fetch { cursor: Some(cursor.encode()), ..fetch("t") });
        assert_eq!(cluster.call((primary + 1) % 3, request), Reply::Failed(Reason::Unavailable));
    }
}
