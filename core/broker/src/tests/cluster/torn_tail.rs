//! Failover after an acknowledged write was damaged and dropped as torn.

use types::{Offset, SegmentId};

use super::kafka_produce::{numbered, offset};
use super::repair::{gossip_status, node_index};
use super::*;
use crate::api::kafka::produce::Error::WrongSequence;
use crate::api::repair_log::RepairLogEvent;
use crate::tests::kafka_fetch::{at, kafka_fetch, results};

/// A byte in a batch's payload, counted from the start of the batch.
const IN_PAYLOAD: usize = 80;
/// A byte in the second batch's payload. Each batch has a 72-byte header and an 18-byte record.
const IN_B: usize = 170;

fn has_logged(cluster: &Cluster, is_match: impl Fn(&RepairLogEvent) -> bool) -> bool {
    let mut events = cluster.nodes.iter().flat_map(|node| &node.log_events);
    events.any(|event| matches!(event, LogEvent::Repair(event) if is_match(event)))
}

/// The primary and one follower acknowledge `b`. One of them then drops it as torn, and the other is cut off.
/// Returns those two nodes, in that order, while the failover waits.
fn with_waiting_failover(tears_primary: bool) -> (Cluster, SegmentId, [usize; 2]) {
    with_waiting_failover_after(tears_primary, |cluster, node, _, value| {
        assert_eq!(cluster.call(node, produce("t", &[value])), produced(1));
    })
}

/// `write` gets a node, a sequence number and a value.
fn with_waiting_failover_after(
    tears_primary: bool,
    write: fn(&mut Cluster, usize, i32, &'static str),
) -> (Cluster, SegmentId, [usize; 2]) {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    write(&mut cluster, 0, 0, "a");
    cluster.advance(Duration::from_secs(3));
    let (segment, row) = cluster.segments(0, "t").remove(0);
    let [primary, follower, lagging] = [0, 1, 2].map(|at: usize| node_index(row.replicas[at]));
    cluster.hold(move |_, to, message| to == lagging && matches!(message, peer::Message::Replica(_)));
    let b_start = usize::try_from(cluster.extent(primary, segment).unwrap().bytes).unwrap();
    write(&mut cluster, primary, 1, "b");
    cluster.hold = None;
    let [torn, silent] = if tears_primary { [primary, follower] } else { [follower, primary] };
    cluster.nodes[torn].log.flip("s0/00000000000000000000.log", b_start + IN_PAYLOAD);
    cluster.restart_without_recovery(torn);
    cluster.isolate(silent);
    cluster.wait_until("an attempt to seal fails", |cluster| {
        has_logged(cluster, |event| matches!(event, RepairLogEvent::Unavailable { .. }))
    });
    cluster.advance(Duration::from_secs(40));
    for (node, end) in [(torn, 1), (lagging, 1), (silent, 2)] {
        let extent = cluster.extent(node, segment).unwrap();
        assert_eq!((extent.end, extent.state), (Offset(end), storage::store::State::Active));
    }
    (cluster, segment, [torn, silent])
}

#[test]
fn failover_waits_for_the_replica_that_has_the_torn_write() {
    for tears_primary in [true, false] {
        let (mut cluster, _, [torn, silent]) = with_waiting_failover(tears_primary);
        cluster.reconnect(silent);
        cluster.wait_until("all replicas are complete", |cluster| cluster.is_fully_replicated(torn, "t", 3));
        assert_eq!(cluster.read_all(torn, "t"), ["a", "b"]);
        assert!(!has_logged(&cluster, |event| matches!(event, RepairLogEvent::UnconfirmedEnd { .. })));
    }
}

#[test]
fn explain_names_the_torn_tail_and_the_deadline() {
    let (mut cluster, _, [torn, _]) = with_waiting_failover(true);
    let subject = wire::request::Subject::Range { topic: Some(Bytes::from_static(b"t")), range: 0 };
    let reply = format!("{:?}", cluster.call(torn, wire::Request::Explain(subject)));
    assert!(
        reply.contains("torn_tail") && reply.contains("s, or the segment is sealed with a gap"),
        "{reply}"
    );
}

#[test]
fn failover_that_stops_waiting_reports_what_it_leaves_out() {
    let (mut cluster, segment, [torn, silent]) = with_waiting_failover(true);
    let end = Offset(1);
    cluster.wait_until("the seal", |cluster| cluster.segments(torn, "t")[0].1.end() == Some(end));
    let unconfirmed = RepairLogEvent::UnconfirmedEnd { segment, end, nodes: vec![id(silent)] };
    assert!(has_logged(&cluster, |event| *event == unconfirmed));
    assert_eq!(cluster.call(torn, produce("t", &["c"])), produced(1));
    cluster.reconnect(silent);
    let truncating = RepairLogEvent::Truncating { segment, end, records: 1 };
    cluster.wait_until("the count is logged", |cluster| has_logged(cluster, |event| *event == truncating));
    cluster.wait_until("all replicas are complete", |cluster| cluster.is_fully_replicated(torn, "t", 3));
    let Reply::Fetched(fetched) = cluster.call(torn, Request::Fetch(fetch("t"))) else { panic!("no page") };
    let lost = fetched.lost;
    let cursor = Some(fetched.cursor);
    let request = Request::Fetch(crate::Fetch { cursor, ..fetch("t") });
    let Reply::Fetched(next) = cluster.call(torn, request) else { panic!("no page") };
    assert_eq!(lost.max(next.lost), wire::response::Page::LOST_UNKNOWN);
    assert_eq!(cluster.read_all(torn, "t"), ["a", "c"]);
    assert!(cluster.segments(torn, "t")[1].1.start > Offset(2), "the offset of b is not reused");
    // The disks look the same as if `b` had never been acknowledged, so that report must stay too.
    let subject = wire::request::Subject::Range { topic: name("t"), range: 0 };
    let explanation = format!("{:?}", cluster.call(torn, wire::Request::Explain(subject)));
    assert!(explanation.contains("some may have been acknowledged"), "{explanation}");
}

#[test]
fn torn_write_that_a_survivor_has_leaves_no_gap() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    cluster.advance(Duration::from_secs(3));
    let (_, row) = cluster.segments(0, "t").remove(0);
    let [torn, silent, survivor] = [0, 1, 2].map(|at: usize| node_index(row.replicas[at]));
    assert_eq!(cluster.call(torn, produce("t", &["b"])), produced(1));
    cluster.nodes[torn].log.flip("s0/00000000000000000000.log", IN_B);
    cluster.restart_without_recovery(torn);
    cluster.isolate(silent);
    cluster.advance(Duration::from_secs(30));
    assert_eq!(cluster.segments(survivor, "t")[0].1.next_start(), Some(Offset(2)));
}

#[test]
fn failover_still_waits_after_a_second_restart() {
    let (mut cluster, segment, [torn, silent]) = with_waiting_failover(true);
    cluster.restart_without_recovery(torn);
    cluster.isolate(silent);
    cluster.advance(Duration::from_secs(5));
    assert!(cluster.nodes[torn].node.ctx.replicas.store().torn_end(segment).is_some());
    cluster.reconnect(silent);
    cluster.wait_until("all replicas are complete", |cluster| cluster.is_fully_replicated(torn, "t", 3));
    assert_eq!(cluster.read_all(torn, "t"), ["a", "b"]);
}

#[test]
fn torn_first_write_leaves_an_empty_segment_with_a_gap() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    let (segment, row) = cluster.segments(0, "t").remove(0);
    let [torn, also_torn, silent] = [0, 1, 2].map(|at: usize| node_index(row.replicas[at]));
    for node in [torn, also_torn] {
        cluster.nodes[node].log.flip("s0/00000000000000000000.log", IN_PAYLOAD);
        cluster.restart_without_recovery(node);
    }
    cluster.isolate(silent);
    cluster.advance(Duration::from_secs(40));
    cluster.wait_until("the seal", |cluster| cluster.segments(torn, "t")[0].1.end() == Some(Offset::ZERO));
    assert_eq!(cluster.call(torn, produce("t", &["b"])), produced(1));
    cluster.reconnect(silent);
    cluster.wait_until("all replicas are complete", |cluster| cluster.is_fully_replicated(torn, "t", 3));
    let rows = cluster.segments(torn, "t");
    assert!(rows[0].0 == segment && rows[1].1.start > Offset(1), "{rows:?}");
    let Reply::Fetched(fetched) = cluster.call(torn, Request::Fetch(fetch("t"))) else { panic!("no page") };
    assert_eq!(fetched.lost, wire::response::Page::LOST_UNKNOWN);
    assert_eq!(Page::decode(fetched).values, ["b"]);
}

#[test]
fn kafka_producer_and_consumer_continue_across_the_gap() {
    for tears_primary in [true, false] {
        let (mut cluster, _, [torn, silent]) =
            with_waiting_failover_after(tears_primary, |cluster, node, first, value| {
                assert!(offset(cluster.call(node, numbered(first, &[value]))).is_ok());
            });
        cluster.wait_until("the seal", |cluster| cluster.segments(torn, "t")[0].1.end() == Some(Offset(1)));
        let next = cluster.segments(torn, "t")[0].1.next_start().unwrap().0;
        cluster.reconnect(silent);
        cluster.wait_until("all is repaired", |cluster| cluster.is_fully_replicated(silent, "t", 3));
        cluster.wait_for_permissions(silent);
        // A primary that was only cut off still has `b` in its producer table.
        let primary = if tears_primary { torn } else { silent };
        let replies = [(0, "a"), (2, "c"), (1, "b"), (1, "b"), (2, "c")]
            .map(|(first, value)| offset(cluster.call(primary, numbered(first, &[value]))));
        assert_eq!(replies, [Ok(0), Err(WrongSequence), Ok(next), Ok(next), Ok(next + 1)]);
        // A consumer that had read `b` is at offset 2, inside the gap.
        assert_eq!(crate::tests::kafka_fetch::accept_gaps(|request| cluster.call(primary, request)), 1);
        for from in [1, 2] {
            let request = kafka_fetch(&[at(&cluster.nodes[primary], from)], 0);
            assert_eq!(results(cluster.call(primary, request)), [Ok((2, next + 2, next + 2))]);
        }
    }
}

/// Only the primary gets `b`, and tears it. With `is_late_torn`, so does the follower that then stays away until the
/// segment has been sealed with a gap. Returns those two nodes.
fn with_gap_after_torn_write(nodes: usize, is_late_torn: bool) -> (Cluster, [usize; 2]) {
    let mut cluster = Cluster::with_nodes_on(OnDisk, nodes);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    cluster.advance(Duration::from_secs(3));
    let (segment, row) = cluster.segments(0, "t").remove(0);
    let [primary, late] = [0, 1].map(|at: usize| node_index(row.replicas[at]));
    let torn = if is_late_torn { vec![primary, late] } else { vec![primary] };
    let receivers = torn.clone();
    cluster.hold(move |_, to, message| {
        matches!(message, peer::Message::ReplicaReply(_))
            || !receivers.contains(&to) && matches!(message, peer::Message::Replica(_))
    });
    cluster.nodes[primary].send(produce("t", &["b"]));
    cluster.advance(Duration::from_millis(10));
    cluster.hold = None;
    for node in torn {
        assert_eq!(cluster.extent(node, segment).unwrap().end, Offset(2));
        cluster.nodes[node].log.flip("s0/00000000000000000000.log", IN_B);
        cluster.restart_without_recovery(node);
    }
    cluster.isolate(late);
    cluster.advance(Duration::from_secs(50));
    cluster.wait_until("the seal", |cluster| cluster.segments(primary, "t")[0].1.lost() > 0);
    assert_eq!(cluster.call(primary, produce("t", &["c"])), produced(1));
    assert!(reports_missing_records(&mut cluster, primary));
    let counts = [0, 1].map(|from| {
        let request = kafka_fetch(&[at(&cluster.nodes[primary], from)], 0);
        results(cluster.call(primary, request))[0].map(|(count, ..)| count)
    });
    assert_eq!(
        counts,
        [Ok(1), Err(crate::api::kafka::fetch::Error::Storage)],
        "a suspected loss is retriable"
    );
    (cluster, [primary, late])
}

#[test]
fn search_by_time_passes_a_lost_tail_only_once_it_is_accepted() {
    use crate::api::kafka::fetch::{Error, Reply as Listed, Target};
    use crate::tests::kafka_fetch::{accept_gaps, list};
    let (mut cluster, [node, _]) = with_gap_after_torn_write(3, false);
    let segments = cluster.segments(node, "t");
    let at_ms = segments[0].1.sealed_at().unwrap().0 - 1000;
    let seek = |cluster: &mut Cluster| {
        let reply = cluster.call(node, wire::Request::SeekTime { topic: name("t"), at_ms });
        let Reply::Ok(wire::Payload::Cursor(cursor)) = reply else { panic!("{reply:?}") };
        types::cursor::Cursor::decode(&cursor).unwrap().positions[0].next
    };
    let listed = |result| Reply::from(Listed::Offsets { results: vec![result], leader_epoch: 0 });
    assert_eq!(seek(&mut cluster), Offset(1));
    assert_eq!(cluster.call(node, list(Target::Time(1 << 60))), listed(Err(Error::Storage)));
    let before_the_gap = cluster.call(node, list(Target::Time(0)));
    assert_eq!(accept_gaps(|request| cluster.call(node, request)), 1);
    assert_eq!(seek(&mut cluster), segments[1].1.start);
    assert_eq!(cluster.call(node, list(Target::Time(1 << 60))), listed(Ok(None)));
    assert_eq!(cluster.call(node, list(Target::Time(0))), before_the_gap);
}

fn reports_missing_records(cluster: &mut Cluster, node: usize) -> bool {
    let mut cursor = None;
    for _ in 0..3 {
        let reply = cluster.call(node, Request::Fetch(crate::Fetch { cursor, ..fetch("t") }));
        let Reply::Fetched(page) = reply else { panic!("{reply:?}") };
        if page.lost > 0 || page.notices.expired > 0 {
            return true;
        }
        cursor = Some(page.cursor);
    }
    false
}

fn assert_loss_is_withdrawn(cluster: &mut Cluster, node: usize) {
    cluster.wait_until("the withdrawal", |cluster| {
        has_logged(cluster, |event| matches!(event, RepairLogEvent::LossWithdrawn { .. }))
    });
    cluster.wait_until("all replicas are complete", |cluster| cluster.is_fully_replicated(node, "t", 3));
    assert!(!reports_missing_records(cluster, node));
    cluster.nodes[node].node.ctx.rt.config.set("stop.at.data.loss", true);
    assert_eq!(cluster.read_all(node, "t"), ["a", "c"]);
    let request = kafka_fetch(&[at(&cluster.nodes[node], 1)], 0);
    assert!(results(cluster.call(node, request))[0].is_ok());
    let subject = wire::request::Subject::Range { topic: name("t"), range: 0 };
    let explanation = format!("{:?}", cluster.call(node, wire::Request::Explain(subject)));
    assert!(!explanation.contains("surviving replica"), "{explanation}");
}

#[test]
fn late_replica_without_the_torn_write_withdraws_the_loss() {
    for is_late_torn in [false, true] {
        let (mut cluster, [primary, late]) = with_gap_after_torn_write(3, is_late_torn);
        cluster.reconnect(late);
        assert_loss_is_withdrawn(&mut cluster, primary);
    }
}

#[test]
fn late_replica_that_was_replaced_still_withdraws_the_loss() {
    let (mut cluster, [primary, late]) = with_gap_after_torn_write(4, false);
    for broker in &mut cluster.nodes {
        broker.node.ctx.rt.config.replace_after = Duration::from_secs(20);
    }
    gossip_status(&mut cluster, late, membership::Status::Down);
    cluster.wait_until("the replacement", |cluster| {
        !cluster.segments(primary, "t")[0].1.replicas.contains(&id(late))
    });
    cluster.reconnect(late);
    assert_loss_is_withdrawn(&mut cluster, primary);
}
