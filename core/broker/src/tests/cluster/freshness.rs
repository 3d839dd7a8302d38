//! Stale watermarks and stale assignments, in situations that the simulator's `reads` world rarely reaches.

use peer::Message;
use wire::request::Routing;

use super::false_end::read_to_the_end;
use super::forwarding::{primary, setup};
use super::members::{as_member, cluster_with_four_ranges, coordinator, fetch_page, join, produce_numbered};
use super::races::{carries_entries, make_leader};
use super::regressions::SECOND;
use super::remote_positions::{OUTSIDER, cluster_with_outsider};
use super::*;
use crate::Subscribe;
use crate::tests::fixed_writes::{grow, routed};
use crate::tests::topic_kinds::create_fixed;

fn seek(at_ms: u64) -> Request {
    wire::Request::SeekTime { topic: name("t"), at_ms }.into()
}

#[test]
fn no_node_reports_an_end_while_the_primary_cannot_read_an_acknowledged_record() {
    let (mut cluster, at_end) = read_to_the_end(OnDisk, 3);
    let primary = primary(&mut cluster, "t");
    cluster.nodes[primary].log.stalled = true;
    assert_eq!(cluster.call(primary, produce("t", &["new"])), produced(1));
    let requests = [Request::Fetch(at_end), seek(u64::MAX), seek(u64::MAX - 1)];
    let ids = [0, 1, 2].map(|node| requests.clone().map(|request| cluster.nodes[node].send(request)));
    let consumer = Membership { member: None, ..member("g", "") };
    let stream = Request::OpenStream(Subscribe { notices: true, ..subscription(consumer, 0, 0) });
    cluster.nodes.iter_mut().for_each(|broker| _ = broker.send(stream.clone()));
    cluster.advance(3 * SECOND);
    for (broker, ids) in cluster.nodes.iter_mut().zip(ids) {
        assert!(broker.pushes.is_empty());
        assert_eq!(ids.map(|id| broker.reply(id)), [(); 3].map(|()| Some(failed(Reason::Unavailable))));
    }
}

fn is_append(message: &Message) -> bool {
    use peer::message::replica::Request::Append;
    matches!(message, Message::Replica(it) if matches!(it.request, Append { .. }))
}

/// The parent's segment has no committed record yet, so a seek by time would search on in its children.
#[test]
fn seek_does_not_pass_a_parent_whose_primary_has_missed_the_split() {
    for at_ms in [u64::MAX, u64::MAX - 1] {
        let mut cluster = Cluster::with_nodes(3);
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        cluster.hold(|_, _, message| is_append(message));
        cluster.nodes[0].send(produce("t", &["earlier"]));
        let primary = primary(&mut cluster, "t");
        let other = (primary + 1) % 3;
        if coordinator(&cluster) != other {
            make_leader(&mut cluster, FIRST_VNODE, other);
        }
        cluster.hold(move |_, to, message| is_append(message) || to == primary && carries_entries(message));
        assert!(matches!(cluster.call(other, split(0)), Reply::Ok(_)));
        let Reply::Ok(Payload::Cursor(end)) = cluster.call(other, seek(at_ms)) else { panic!("no cursor") };
        let later = cluster.nodes[primary].send(produce("t", &["later"]));
        cluster.release();
        cluster.advance(SECOND);
        assert_eq!(cluster.nodes[primary].reply(later), Some(produced(1)));
        let page = fetch_page(&mut cluster, other, &Fetch { cursor: Some(end), ..fetch("t") });
        assert_eq!(page.values, ["earlier", "later"]);
    }
}

#[test]
fn lagging_node_learns_of_a_growth_before_it_routes_by_the_new_count() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = coordinator(&cluster);
    let lagging = (leader + 1) % 3;
    assert_eq!(cluster.call(lagging, create_fixed(1)), Reply::DONE);
    cluster.hold(move |_, to, message| to == lagging && carries_entries(message));
    assert_eq!(cluster.call(leader, grow(3)), Reply::DONE);
    let requests = [Routing::Count(3), Routing::Partition(2)]
        .map(|routing| routed(produce_keyed("t", &[("a", "v")]), routing));
    let asked = cluster.nodes[lagging].send(Request::Wire(wire::Request::NewProducer { topic: name("t") }));
    let ids = requests.map(|request| cluster.nodes[lagging].send(request));
    cluster.deliver_all();
    cluster.release();
    cluster.advance(SECOND);
    for id in ids {
        assert_eq!(cluster.await_reply(lagging, id), produced(1));
    }
    assert!(matches!(
        cluster.await_reply(lagging, asked),
        Reply::Ok(Payload::Producer { partitions: 3, .. })
    ));
    let written = cluster.segments(leader, "t").into_iter().map(|segment| segment.0.range.seq.0);
    assert_eq!(Vec::from_iter(written), [1, 2]);
}

#[test]
fn lagging_node_does_not_deny_a_new_topic() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = coordinator(&cluster);
    let lagging = (leader + 1) % 3;
    cluster.hold(move |_, to, message| to == lagging && carries_entries(message));
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    let ids = [Request::Fetch(fetch("t")), seek(0)].map(|request| cluster.nodes[lagging].send(request));
    cluster.deliver_all();
    assert_eq!(ids.map(|id| cluster.nodes[lagging].reply(id)), [None, None]);
    cluster.release();
    cluster.advance(SECOND);
    let replies = ids.map(|id| cluster.nodes[lagging].reply(id));
    assert!(matches!(replies, [Some(Reply::Fetched(_)), Some(Reply::Ok(_))]), "{replies:?}");
}

#[test]
fn report_denies_a_topic_only_after_a_confirmed_barrier() {
    for is_confirmed in [true, false] {
        let (mut cluster, leader, set) = super::deletion::with_record(3, 3);
        let node = set[0];
        cluster.hold(move |from, _, message| from == node && matches!(message, Message::ReadIndex { .. }));
        let id = cluster.nodes[node].send(wire::Request::DescribeLayout { topic: name("t") });
        cluster.succeed(leader, super::deletion::delete());
        if is_confirmed {
            cluster.release();
        }
        let reason = if is_confirmed { Reason::NoSuchTopic } else { Reason::Unavailable };
        assert_eq!(cluster.await_reply(node, id), failed(reason));
    }
}

/// The followers open the segment while the primary's disk is paused, and it never gets a record.
#[test]
fn empty_segment_of_a_split_range_is_sealed_once_the_primary_has_its_replica() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.nodes.iter_mut().for_each(|broker| broker.log.stalled = true);
    let id = cluster.nodes[0].send(produce("t", &["a"]));
    let primary = primary(&mut cluster, "t");
    assert!(matches!(cluster.call(0, split(0)), Reply::Ok(_)));
    cluster.advance(SECOND / 5);
    for node in [(primary + 1) % 3, (primary + 2) % 3, primary] {
        cluster.nodes[node].log.stalled = false;
        cluster.deliver_all();
    }
    cluster.advance(SECOND / 2);
    assert_eq!(cluster.nodes[0].reply(id), Some(produced(1)));
}

/// Returns the primary, which alone has the record after "old".
fn with_uncommitted_record() -> (Cluster, usize) {
    let (mut cluster, _) = read_to_the_end(OnDisk, 3);
    let primary = primary(&mut cluster, "t");
    cluster.hold(|_, _, message| is_append(message));
    let id = cluster.nodes[primary].send(produce("t", &["new"]));
    cluster.deliver_all();
    assert_eq!(cluster.nodes[primary].reply(id), None);
    (cluster, primary)
}

#[test]
fn fetch_and_seek_stop_before_an_uncommitted_record() {
    let (mut cluster, primary) = with_uncommitted_record();
    let page = fetch_page(&mut cluster, primary, &fetch("t"));
    assert_eq!(page.values, ["old"]);
    assert_eq!(cluster.call(primary, seek(u64::MAX - 1)), Reply::Ok(Payload::Cursor(page.cursor)));
}

#[test]
fn restarted_primary_does_not_serve_an_uncommitted_record() {
    let (mut cluster, primary) = with_uncommitted_record();
    // Keeps the segment from being sealed.
    cluster.hold(|_, _, message| matches!(message, Message::Replica(_)));
    cluster.restart(primary);
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[primary].ready);
    assert_eq!(cluster.call(primary, Request::Fetch(fetch("t"))), failed(Reason::Unavailable));
}

fn open(cluster: &mut Cluster, node: usize, name: &'static str) -> RequestId {
    let request = subscription(member("g", name), 1000, 1000);
    let stream = cluster.nodes[node].send(Request::OpenStream(request));
    cluster.advance(SECOND);
    stream
}

fn is_heartbeat(message: &Message) -> bool {
    matches!(message, Message::MemberHeartbeats(_))
}

/// The last reply is slow, so the member's node must count the session from its heartbeat.
#[test]
fn stream_stops_when_the_coordinator_may_have_evicted_its_member() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let node = (coordinator(&cluster) + 1) % 3;
    let session = cluster.nodes[0].config.settings().group_session_timeout;
    open(&mut cluster, node, "a");
    cluster.hold(|_, _, message| matches!(message, Message::MemberHeartbeatReply(_)));
    cluster.wait_until("the coordinator replies", |cluster| !cluster.held.is_empty());
    cluster.advance(SECOND * 3 / 2);
    cluster.release();
    cluster.deliver_all();
    // The heartbeats fail at once from now on.
    cluster.hold(|_, _, message| is_heartbeat(message));
    for _ in 0..(session - SECOND).as_millis() / 100 {
        cluster.advance(SECOND / 10);
        for (from, action) in std::mem::take(&mut cluster.held) {
            let Action::SendRequest { to, rpc, .. } = action else {
                unreachable!("a heartbeat is a request")
            };
            cluster.in_flight.push_back((from, to, PeerEvent::RpcFailed { rpc }));
        }
    }
    produce_numbered(&mut cluster, node, 0..40);
    cluster.advance(SECOND / 10);
    assert!(cluster.nodes[node].pushes.is_empty());
}

#[test]
fn fetch_does_not_use_an_expired_assignment_while_a_heartbeat_is_in_flight() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let node = (coordinator(&cluster) + 1) % 3;
    produce_numbered(&mut cluster, node, 0..40);
    join(&mut cluster, &[(node, "a")]);
    cluster.hold(|_, _, message| is_heartbeat(message));
    cluster.advance(cluster.nodes[0].config.settings().group_session_timeout);
    let id = cluster.nodes[node].send(Request::Fetch(as_member("a")));
    cluster.advance(SECOND);
    assert_eq!(cluster.nodes[node].reply(id), None);
}

#[test]
fn cut_off_coordinator_does_not_give_its_local_member_the_others_ranges() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let old = coordinator(&cluster);
    join(&mut cluster, &[(old, "a"), ((old + 1) % 3, "b")]);
    let rebalances = |cluster: &Cluster| {
        let events = cluster.nodes[old].log_events.iter();
        events.filter(|event| matches!(event, LogEvent::GroupRebalanced { .. })).count()
    };
    let before = rebalances(&cluster);
    cluster.isolate(old);
    cluster.advance(5 * SECOND);
    assert_eq!(rebalances(&cluster), before);
}

#[test]
fn former_node_of_a_member_does_not_release_its_ranges() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let leader = coordinator(&cluster);
    let [former, current] = [(leader + 1) % 3, (leader + 2) % 3];
    join(&mut cluster, &[(former, "a")]);
    produce_numbered(&mut cluster, leader, 0..40);
    assert_eq!(fetch_page(&mut cluster, current, &as_member("a")).values.len(), 40);
    open(&mut cluster, leader, "b");
    cluster.advance(5 * SECOND);
    assert!(cluster.nodes[leader].pushes.is_empty());
}

#[test]
fn member_that_leaves_during_a_position_query_does_not_rejoin() {
    let mut cluster = cluster_with_outsider();
    join(&mut cluster, &[(OUTSIDER, "a")]);
    cluster.hold(|_, _, message| matches!(message, Message::PositionsReply(_)));
    let id = cluster.nodes[OUTSIDER].send(Request::Fetch(as_member("a")));
    assert_eq!(cluster.call(OUTSIDER, leave("a")), Reply::DONE);
    cluster.release();
    cluster.advance(SECOND);
    assert_eq!(cluster.nodes[OUTSIDER].reply(id), Some(failed(Reason::NotOwner)));
}

#[test]
fn notification_that_overtakes_a_heartbeat_reply_causes_another_heartbeat() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let leader = coordinator(&cluster);
    let node = (leader + 1) % 3;
    join(&mut cluster, &[(node, "a"), (leader, "b")]);
    cluster.hold(|_, _, message| matches!(message, Message::MemberHeartbeatReply(_)));
    cluster.wait_until("the coordinator replies", |cluster| !cluster.held.is_empty());
    produce_numbered(&mut cluster, leader, 0..40);
    assert_eq!(cluster.call(leader, leave("b")), Reply::DONE);
    cluster.advance(SECOND / 10);
    cluster.release();
    cluster.advance(SECOND / 10);
    assert_eq!(fetch_page(&mut cluster, node, &as_member("a")).values.len(), 40);
}

#[test]
fn expired_long_poll_does_not_trust_the_cached_watermark() {
    let (mut cluster, at_end) = read_to_the_end(InMemory, 3);
    let primary = primary(&mut cluster, "t");
    let node = (primary + 1) % 3;
    assert!(fetch_page(&mut cluster, node, &at_end).values.is_empty());
    cluster.hold(|_, _, message| matches!(message, Message::WatermarkReply(_)));
    assert_eq!(cluster.call(primary, produce("t", &["new"])), produced(1));
    let id = cluster.nodes[node].send(Request::Fetch(Fetch { wait_ms: 100, ..at_end }));
    cluster.advance(SECOND / 2);
    cluster.release();
    cluster.deliver_all();
    let reply = cluster.nodes[node].reply(id);
    assert!(matches!(reply, Some(Reply::Fetched(Fetched { count: 1, .. }))), "{reply:?}");
}

#[test]
fn long_poll_wakes_for_a_segment_that_is_already_sealed_when_its_node_learns_of_it() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for config in cluster.nodes.iter_mut().map(|broker| &mut broker.node.ctx.rt.config) {
        (config.segment_bytes, config.prepare_segments) = (1, false);
    }
    let leader = coordinator(&cluster);
    let lagging = (leader + 1) % 3;
    let id = cluster.nodes[lagging].send(Request::Fetch(Fetch { wait_ms: 20_000, ..fetch("t") }));
    cluster.isolate(lagging);
    cluster.deliver_all();
    assert_eq!(cluster.call(leader, produce("t", &["a"])), produced(1));
    cluster.reconnect(lagging);
    cluster.advance(SECOND);
    let reply = cluster.nodes[lagging].reply(id);
    assert!(matches!(reply, Some(Reply::Fetched(Fetched { count: 1, .. }))), "{reply:?}");
}

#[test]
fn leader_of_several_voters_passes_no_barrier_alone() {
    let (mut cluster, ..) = setup(InMemory);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let request = cluster.nodes[leader].send(produce("missing", &["a"]));
    assert_eq!(cluster.nodes[leader].reply(request), None);
    cluster.deliver_all();
    assert_eq!(cluster.nodes[leader].reply(request), Some(failed(Reason::NoSuchTopic)));
}
