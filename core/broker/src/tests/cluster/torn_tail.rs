//! Failover after an acknowledged write was damaged and dropped as torn.

use types::{Offset, SegmentId};

use super::repair::node_index;
use super::*;
use crate::api::repair_log::RepairLogEvent;

/// A byte in the second batch's payload. Each batch has a 72-byte header and an 18-byte record.
const IN_B: usize = 170;

fn has_logged(cluster: &Cluster, is_match: impl Fn(&RepairLogEvent) -> bool) -> bool {
    let mut events = cluster.nodes.iter().flat_map(|node| &node.log_events);
    events.any(|event| matches!(event, LogEvent::Repair(event) if is_match(event)))
}

/// The primary and one follower acknowledge `b`. One of them then drops it as torn, and the other is cut off.
/// Returns those two nodes, in that order, while the failover waits.
fn with_waiting_failover(tears_primary: bool) -> (Cluster, SegmentId, [usize; 2]) {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    cluster.advance(Duration::from_secs(3));
    let (segment, row) = cluster.segments(0, "t").remove(0);
    let [primary, follower, lagging] = [0, 1, 2].map(|at: usize| node_index(row.replicas[at]));
    cluster.hold(move |_, to, message| to == lagging && matches!(message, peer::Message::Replica(_)));
    assert_eq!(cluster.call(primary, produce("t", &["b"])), produced(1));
    cluster.hold = None;
    let [torn, silent] = if tears_primary { [primary, follower] } else { [follower, primary] };
    cluster.nodes[torn].log.flip("s0/00000000000000000000.log", IN_B);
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
}
