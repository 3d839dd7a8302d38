//! Reads of ranges that another node stores: their round trips, and replies that cannot be trusted.

use peer::Message;
use peer::message::replica;
use types::Offset;

use super::members::{as_member, coordinator, fetch_page};
use super::regressions::SECOND;
use super::*;

const RANGES: u64 = 64;
const RECORDS: usize = 900;

/// Returns a cluster, the node that alone stores the topic's ranges, and the two others.
pub(super) fn stored_on_one_node(ranges: u64) -> (Cluster, usize, [usize; 2]) {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for range in 0..ranges - 1 {
        assert!(matches!(cluster.call(0, split(range)), Reply::Ok(_)));
    }
    cluster.advance(15 * SECOND);
    let primary = coordinator(&cluster);
    let others = [(primary + 1) % 3, (primary + 2) % 3];
    let ctx = &mut cluster.nodes[primary].node.ctx;
    ctx.rt.config.set("replication.factor", 1);
    others.into_iter().for_each(|other| avoid(ctx, id(other)));
    (cluster, primary, others)
}

fn produce_to_all_ranges(cluster: &mut Cluster, primary: usize) {
    let keys: Vec<String> = (0..RECORDS).map(|key| format!("k{key}")).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (&**key, &**key)).collect();
    assert!(matches!(cluster.call(primary, produce_keyed("t", &records)), Reply::Ok(_)));
    assert_eq!(cluster.segments(primary, "t").len() as u64, RANGES);
}

/// Returns the reply, and the number of sequential round trips to the primary that preceded it.
fn count_round_trips(cluster: &mut Cluster, node: usize, request: Request) -> (Reply, usize) {
    let request = cluster.nodes[node].send(request);
    let mut round_trips = 0;
    loop {
        cluster.hold(move |from, _, it| {
            from == node && matches!(it, Message::Watermark(_) | Message::Replica(_))
        });
        cluster.deliver_all();
        if let Some(reply) = cluster.nodes[node].reply(request) {
            cluster.hold = None;
            return (reply, round_trips);
        }
        cluster.release();
        round_trips += 1;
    }
}

#[test]
fn fetch_needs_no_round_trip_per_range() {
    let (mut cluster, primary, [node, other]) = stored_on_one_node(RANGES);
    let read = |cluster: &mut Cluster, node, cursor| {
        let request = Request::Fetch(Fetch { cursor, max: 1000, ..fetch("t") });
        let (Reply::Fetched(fetched), round_trips) = count_round_trips(cluster, node, request) else {
            panic!()
        };
        (fetched.count as usize, round_trips, Some(fetched.cursor))
    };
    produce_to_all_ranges(&mut cluster, primary);
    let (count, first, end) = read(&mut cluster, node, None);
    assert_eq!(count, RECORDS);
    let (count, stale, _) = read(&mut cluster, node, end.clone());
    assert_eq!(count, 0);
    let (count, unknown, _) = read(&mut cluster, other, end.clone());
    assert_eq!(count, 0);
    produce_to_all_ranges(&mut cluster, primary);
    let (count, advanced, end) = read(&mut cluster, node, end);
    assert_eq!(count, RECORDS);
    let (count, ahead, _) = read(&mut cluster, other, end);
    assert_eq!(count, 0);
    assert_eq!([stale, unknown, ahead], [3; 3], "watermarks are queried for 1, 8 and 64 ranges at a time");
    assert!(first <= 12 && advanced <= 12, "{first} and {advanced} round trips");
}

/// Each round trip to a replica takes half a second.
fn fetch_slowly(cluster: &mut Cluster, node: usize, request: Fetch) -> Page {
    let request = cluster.nodes[node].send(Request::Fetch(request));
    loop {
        cluster.hold(move |from, _, it| from == node && matches!(it, Message::Replica(_)));
        cluster.advance(SECOND / 2);
        if let Some(reply) = cluster.nodes[node].reply(request) {
            let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
            return Page::decode(fetched);
        }
        cluster.release();
    }
}

#[test]
fn slow_reads_give_short_pages_that_take_turns_and_skip_nothing() {
    let (mut cluster, primary, [node, _]) = stored_on_one_node(RANGES);
    let mut cursor = None;
    let mut next_page = |cluster: &mut Cluster| {
        let page = fetch_slowly(cluster, node, Fetch { cursor: cursor.take(), max: 1000, ..fetch("t") });
        cursor = Some(page.cursor);
        page.values
    };
    produce_to_all_ranges(&mut cluster, primary);
    let mut values = next_page(&mut cluster);
    assert!((1..RECORDS).contains(&values.len()), "{} records", values.len());
    produce_to_all_ranges(&mut cluster, primary);
    let mut page = next_page(&mut cluster);
    assert!(!values.contains(&page[0]), "an unread range comes next");
    while !page.is_empty() {
        values.extend(page);
        page = next_page(&mut cluster);
    }
    let mut expected = Vec::from_iter((0..2 * RECORDS).map(|it| format!("k{}", it / 2)));
    values.sort();
    expected.sort();
    assert_eq!(values, expected);
}

/// Returns a cluster with 40 aborted segments before the record `last`, and the nodes that store none of them.
fn with_aborted_segments() -> (Cluster, [usize; 2]) {
    let (mut cluster, primary, others) = stored_on_one_node(1);
    cluster.nodes[primary].node.ctx.rt.config.segment_bytes = 1;
    let client = super::transactions::Client::new(&mut cluster, "billing");
    (0..40).for_each(|sequence| client.write(&mut cluster, "t", sequence, "aborted"));
    client.end(&mut cluster, false).unwrap();
    cluster.advance(SECOND);
    assert_eq!(cluster.call(primary, produce("t", &["last"])), produced(1));
    (cluster, others)
}

#[test]
fn slow_aborted_segments_give_empty_pages_only_to_readers_that_continue() {
    let (mut cluster, [node, other]) = with_aborted_segments();
    let mut read =
        |node, format, cursor| fetch_slowly(&mut cluster, node, Fetch { format, cursor, ..fetch("t") });
    let mut page = read(node, crate::FetchFormat::Compressed, None);
    assert!(page.values.is_empty(), "the progress comes first");
    while page.values.is_empty() {
        let cursor = page.cursor;
        page = read(node, crate::FetchFormat::Compressed, Some(cursor.clone()));
        assert_ne!(page.cursor, cursor, "this is not the end");
    }
    assert_eq!(page.values, ["last"]);
    for _ in 0..2 {
        assert_eq!(read(other, crate::FetchFormat::Records, None).values, ["last"]);
    }
}

/// Like `fetch_slowly`, but the client disconnects after six round trips.
fn fetch_or_time_out(cluster: &mut Cluster, node: usize, request: &Fetch) -> Option<Vec<String>> {
    let request = cluster.nodes[node].send(Request::Fetch(request.clone()));
    for _ in 0..6 {
        cluster.hold(move |from, _, it| from == node && matches!(it, Message::Replica(_)));
        cluster.advance(SECOND / 2);
        if !cluster.held.is_empty() {
            cluster.release();
        }
        if let Some(reply) = cluster.nodes[node].reply(request) {
            let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
            return Some(Page::decode(fetched).values);
        }
    }
    cluster.nodes[node].step(Event::Disconnected(request.connection));
    cluster.advance(SECOND);
    None
}

#[test]
fn every_kind_of_read_gets_further_after_a_timeout() {
    let format = crate::FetchFormat::Compressed;
    for kind in ["old", "member", "log order", "span", "window"] {
        let (mut cluster, [node, _]) = with_aborted_segments();
        let meta = &cluster.nodes[node].node.ctx.meta;
        let (topic, _) = meta.topic_by_name(&TopicName::new(b"t").unwrap()).unwrap();
        let span = meta.state_for(topic).full_span_of(topic);
        let scan = |span, until| Fetch { format, scan: Some(crate::Scan { span, until }), ..fetch("t") };
        let request = match kind {
            "old" => fetch("t"),
            "member" => Fetch { format, ..as_member("a") },
            "log order" => scan(None, None),
            "span" => scan(span, None),
            _ => scan(span, Some(Offset(100))),
        };
        assert_eq!(fetch_or_time_out(&mut cluster, node, &request), None, "{kind}");
        let values = (0..40).find_map(|_| fetch_or_time_out(&mut cluster, node, &request));
        assert_eq!(values.expect(kind), ["last"], "{kind}");
        let window = fetch_slowly(&mut cluster, node, scan(span, Some(Offset(2))));
        assert_eq!(types::cursor::Cursor::decode(&window.cursor).unwrap().positions[0].next, Offset(2));
    }
}

#[test]
fn fetch_that_fails_keeps_its_progress_for_the_retry() {
    let (mut cluster, [node, _]) = with_aborted_segments();
    cluster.hold(move |sender, _, it| {
        let Message::Replica(it) = it else { return false };
        sender == node && matches!(it.request, replica::Request::Read { from, .. } if from >= Offset(39))
    });
    let request = cluster.nodes[node].send(Request::Fetch(fetch("t")));
    let reply = (0..100).find_map(|_| {
        for (_, action) in std::mem::take(&mut cluster.held) {
            let Action::SendRequest { to, rpc, .. } = action else { panic!() };
            cluster.in_flight.push_back((node, to, PeerEvent::RpcFailed { rpc }));
        }
        cluster.advance(SECOND / 10);
        cluster.nodes[node].reply(request)
    });
    assert_eq!(reply, Some(Reply::Failed(Reason::Unavailable)));
    cluster.hold = None;
    cluster.advance(10 * SECOND);
    assert_eq!(fetch_or_time_out(&mut cluster, node, &fetch("t")).unwrap(), ["last"]);
}

#[test]
fn seek_needs_no_round_trip_per_range() {
    let (mut cluster, primary, [node, _]) = stored_on_one_node(RANGES);
    produce_to_all_ranges(&mut cluster, primary);
    for (at_ms, expected) in [(u64::MAX, (1, 0)), (1, (5, RECORDS))] {
        let seek = Request::Wire(wire::Request::SeekTime { topic: name("t"), at_ms });
        let (Reply::Ok(Payload::Cursor(cursor)), round_trips) = count_round_trips(&mut cluster, node, seek)
        else {
            panic!()
        };
        let page = fetch_page(&mut cluster, node, &Fetch { cursor: Some(cursor), max: 1000, ..fetch("t") });
        assert_eq!((round_trips, page.values.len()), expected);
    }
}

#[test]
fn replica_that_returns_a_later_batch_fails_the_fetch() {
    let (mut cluster, primary, [node, _]) = stored_on_one_node(1);
    for value in ["a", "b"] {
        assert_eq!(cluster.call(primary, produce("t", &[value])), produced(1));
    }
    cluster.hold(move |from, _, it| from == node && matches!(it, Message::Replica(_)));
    let request = cluster.nodes[node].send(Request::Fetch(fetch("t")));
    cluster.wait_until("the node reads", |cluster| cluster.held.len() == 1);
    let Action::SendRequest { message: Message::Replica(read), .. } = &mut cluster.held[0].1 else {
        panic!()
    };
    read.request = replica::Request::Read { from: Offset(1), bytes_max: 1000 };
    cluster.release();
    assert_eq!(cluster.await_reply(node, request), Reply::Failed(Reason::Storage));
    assert_eq!(fetch_page(&mut cluster, node, &fetch("t")).values, ["a", "b"]);
}
