//! Produces and fetches work on any node, wherever the primary and the replicas are.

use types::{RangeId, RangeSeq, SegmentId};

use super::*;

/// The topic's active segments and their primaries, from `node`'s metadata.
fn primaries(cluster: &Cluster, node: usize, topic: &str) -> Vec<(SegmentId, usize)> {
    let name = TopicName::new(topic.as_bytes()).unwrap();
    let meta = &cluster.nodes[node].node.ctx.meta;
    let Some((id, _)) = meta.topic_by_name(&name) else { return Vec::new() };
    let active = meta
        .state_for(id)
        .segments()
        .filter(|(segment, segment_meta)| segment.range.topic == id && segment_meta.is_active());
    active
        .map(|(segment, segment_meta)| (segment, usize::try_from(segment_meta.replicas[0].0 - 1).unwrap()))
        .collect()
}

/// The primary of a topic's only range, once all nodes have its segment.
pub(super) fn primary(cluster: &mut Cluster, topic: &str) -> usize {
    let nodes = cluster.nodes.len();
    cluster.use_topics(&[topic]);
    cluster.wait_until("every node has the segment", |cluster| {
        (0..nodes).all(|node| primaries(cluster, node, topic).len() == 1)
    });
    primaries(cluster, 0, topic)[0].1
}

fn values(reply: Reply) -> Vec<String> {
    let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
    Page::decode(fetched).values
}

fn fetch_values(cluster: &mut Cluster, node: usize, topic: &'static str) -> Vec<String> {
    values(cluster.call(node, Request::Fetch(Fetch { max: 1000, ..fetch(topic) })))
}

/// Three nodes with one record in topic `t`. Also returns its primary and another node.
pub(super) fn setup(backend: Backend) -> (Cluster, usize, usize) {
    setup_with_replicas(backend, 3)
}

/// Like [`setup`], with a replication factor of `replicas`.
pub(super) fn setup_with_replicas(backend: Backend, replicas: usize) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::with_nodes_on(backend, 3);
    for node in &mut cluster.nodes {
        node.config.set("replication.factor", replicas);
        node.node.ctx.rt.config.set("replication.factor", replicas);
    }
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.wait_until("every node has the topic", |cluster| (0..3).all(|node| cluster.has_topic(node, "t")));
    assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
    let primary = primary(&mut cluster, "t");
    (cluster, primary, (primary + 1) % 3)
}

fn forwards_nothing(node: &Node) -> bool {
    let mut ranges = node.ctx.meta.all_topics().flat_map(|(state, topic, _)| state.ranges_of(topic));
    ranges.all(|(range, _)| node.writer.queue_depths(range).is_none())
}

/// Runs `action` directly on a node and performs the resulting actions.
fn with_node(broker: &mut TestBroker, action: impl FnOnce(&mut crate::Node)) {
    action(&mut broker.node);
    let actions = std::mem::take(&mut broker.node.ctx.rt.out);
    broker.perform(actions);
    broker.step(Event::Timer);
}

#[test]
fn any_node_serves_produces_and_fetches() {
    let (mut cluster, ..) = setup(InMemory);
    for (node, value) in ["a", "b", "c"].into_iter().enumerate() {
        assert_eq!(cluster.call(node, produce("t", &[value, "x"])), produced(2));
        // Every node immediately returns all acknowledged records.
        for reader in 0..3 {
            let read = fetch_values(&mut cluster, reader, "t");
            assert_eq!(read.len(), 1 + 2 * (node + 1), "node {reader} after {value}");
        }
    }
    for reader in 0..3 {
        assert_eq!(fetch_values(&mut cluster, reader, "t"), ["first", "a", "x", "b", "x", "c", "x"]);
    }
    assert_eq!(primaries(&cluster, 0, "t").len(), 1, "there is a single primary");
}

#[test]
fn pipelined_records_of_one_client_keep_their_order() {
    let (mut cluster, _, other) = setup(OnDisk);
    let count = 3 * types::limits::FORWARD_SUB_BATCHES_MAX;
    let numbers: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    let ids: Vec<RequestId> =
        numbers.iter().map(|number| cluster.nodes[other].send(produce("t", &[number]))).collect();
    cluster.advance(Duration::from_millis(100));
    for id in ids {
        assert_eq!(cluster.nodes[other].reply(id), Some(produced(1)));
    }
    assert_eq!(fetch_values(&mut cluster, other, "t")[1..], numbers);
    assert!(forwards_nothing(&cluster.nodes[other].node));
}

#[test]
fn long_poll_wakes_on_a_remote_append() {
    let (mut cluster, primary, other) = setup(InMemory);
    let cursor = match cluster.call(other, Request::Fetch(fetch("t"))) {
        Reply::Fetched(fetched) => fetched.cursor,
        reply => panic!("{reply:?}"),
    };
    let poll = Request::Fetch(Fetch { cursor: Some(cursor), wait_ms: 30_000, ..fetch("t") });
    let pending = cluster.nodes[other].send(poll.clone());
    cluster.advance(Duration::from_secs(25));
    assert_eq!(cluster.nodes[other].reply(pending), None, "there is nothing yet, and time left");
    assert_eq!(cluster.call(primary, produce("t", &["late"])), produced(1));
    cluster.deliver_all();
    assert_eq!(values(cluster.nodes[other].reply(pending).expect("the long poll completed")), ["late"]);
    // A long poll from the start returns the existing records without waiting for its timeout.
    let pending = cluster.nodes[(other + 1) % 3].send(Request::Fetch(Fetch {
        wait_ms: 1_000,
        topic: name("t"),
        cursor: None,
        group: None,
        member: None,
        max: 0,
        format: FetchFormat::Records,
        scan: None,
        stops_at_loss: false,
    }));
    cluster.advance(Duration::from_millis(200));
    assert_eq!(values(cluster.nodes[(other + 1) % 3].reply(pending).unwrap()), ["first", "late"]);
}

#[test]
fn long_poll_on_an_empty_topic_works_on_any_node() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.wait_until("every node has the topic", |cluster| (0..3).all(|node| cluster.has_topic(node, "t")));
    let poll = || Request::Fetch(Fetch { wait_ms: 30_000, ..fetch("t") });
    let pending: Vec<RequestId> = (0..3).map(|node| cluster.nodes[node].send(poll())).collect();
    cluster.advance(Duration::from_millis(200));
    assert_eq!(cluster.call(1, produce("t", &["a"])), produced(1));
    cluster.advance(Duration::from_millis(500));
    for (node, id) in pending.into_iter().enumerate() {
        assert_eq!(
            values(cluster.nodes[node].reply(id).expect("the long poll completed")),
            ["a"],
            "node {node}"
        );
    }
}

#[test]
fn stream_survives_a_restart_of_the_remote_primary() {
    let (mut cluster, primary, other) = setup(InMemory);
    let membership = Membership { topic: name("t"), group: name("g"), member: None };
    let subscribe = Request::Subscribe(subscription(membership, 100, 10));
    let stream = cluster.nodes[other].send(subscribe);
    cluster.advance(Duration::from_millis(100));
    let pushed = |cluster: &mut Cluster| {
        let pushes = std::mem::take(&mut cluster.nodes[other].pushes);
        cluster.nodes[other].step(Event::Pushed { stream });
        pushes.into_iter().flat_map(|(_, fetched)| Page::decode(fetched).values).collect::<Vec<_>>()
    };
    assert_eq!(pushed(&mut cluster), ["first"]);
    assert_eq!(cluster.call(primary, produce("t", &["second"])), produced(1));
    cluster.advance(Duration::from_millis(100));
    assert_eq!(pushed(&mut cluster), ["second"]);
    cluster.restart(primary);
    cluster.wait_until("the primary is ready again", |cluster| cluster.nodes[primary].ready);
    assert_eq!(cluster.call(other, produce("t", &["third"])), produced(1));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(pushed(&mut cluster), ["third"]);
    assert!(cluster.nodes[other].ended_streams.is_empty());
}

#[test]
fn group_resumes_on_another_node() {
    let (mut cluster, primary, other) = setup(InMemory);
    let third = 3 - primary - other;
    assert_eq!(cluster.call(primary, produce("t", &["second"])), produced(1));
    let group_fetch = || Request::Fetch(Fetch { group: name("g"), max: 1, ..fetch("t") });
    let Reply::Fetched(fetched) = cluster.call(other, group_fetch()) else {
        panic!("expected a fetch reply")
    };
    assert_eq!(cluster.call(other, commit("t", "g", &fetched.cursor)), Reply::DONE);
    assert_eq!(Page::decode(fetched).values, ["first"]);
    cluster.advance(Duration::from_millis(500));
    assert_eq!(values(cluster.call(third, group_fetch())), ["second"]);
}

#[test]
fn seek_by_time_works_on_any_node() {
    let (mut cluster, _, other) = setup(InMemory);
    cluster.advance(Duration::from_secs(2));
    let later = cluster.nodes[other].wall;
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.call(other, produce("t", &["second"])), produced(1));
    for node in 0..3 {
        let mut from = |at_ms: u64| {
            let seek = Request::Wire(wire::Request::SeekTime { topic: name("t"), at_ms });
            let Reply::Ok(Payload::Cursor(cursor)) = cluster.call(node, seek) else {
                panic!("expected a cursor")
            };
            values(cluster.call(node, Request::Fetch(Fetch { cursor: Some(cursor), ..fetch("t") })))
        };
        assert_eq!(from(0), ["first", "second"]);
        assert_eq!(from(later.0), ["second"], "node {node}");
        assert!(from(u64::MAX).is_empty());
    }
}

#[test]
fn unreachable_only_replica_is_unavailable_until_it_returns() {
    let (mut cluster, primary, other) = setup_with_replicas(OnDisk, 1);
    cluster.isolate(primary);
    cluster.wait_until("another node leads", |cluster| {
        (0..3).any(|node| node != primary && cluster.nodes[node].node.ctx.raft.leads(FIRST_VNODE))
    });
    // Fetches must not report an empty topic, and produces must not be accepted.
    assert_eq!(cluster.call(other, Request::Fetch(fetch("t"))), failed(Reason::Unavailable));
    let poll = Request::Fetch(Fetch { wait_ms: 2_000, ..fetch("t") });
    assert_eq!(cluster.call(other, poll), failed(Reason::Unavailable));
    let started_at = cluster.nodes[other].now;
    assert_eq!(cluster.call(other, produce("t", &["lost"])), failed(Reason::Unavailable));
    assert_eq!(cluster.nodes[other].now, started_at, "the range is known to be stuck");
    let pending = cluster.nodes[other].send(Request::Fetch(Fetch { wait_ms: 30_000, ..fetch("t") }));
    cluster.advance(Duration::from_secs(1));
    cluster.reconnect(primary);
    cluster.deliver_all();
    // These meet the fence of the pending failover.
    let writes = ["second", "third"].map(|value| cluster.nodes[other].send(produce("t", &[value])));
    cluster.advance(Duration::from_secs(2));
    for write in writes {
        assert_eq!(cluster.nodes[other].reply(write), Some(produced(1)));
    }
    let Some(reply) = cluster.nodes[other].reply(pending) else {
        panic!("the long poll should have completed")
    };
    assert_eq!(values(reply)[0], "first");
    assert_eq!(fetch_values(&mut cluster, other, "t"), ["first", "second", "third"]);
}

#[test]
fn lost_reply_is_an_unknown_outcome_and_is_not_resent() {
    let (mut cluster, primary, other) = setup(OnDisk);
    let request_id = cluster.nodes[other].send(produce("t", &["maybe"]));
    // Deliver the request to the primary, and drop the reply.
    for action in std::mem::take(&mut cluster.nodes[other].outgoing) {
        cluster.route(other, action);
    }
    while let Some((to, from, event)) = cluster.in_flight.pop_front() {
        if to == primary {
            cluster.nodes[to].step(Event::Peer(from, event));
        }
    }
    cluster.nodes[primary].run_to_idle();
    cluster.nodes[primary].outgoing.clear();
    cluster.disconnect(primary, other);
    cluster.deliver_all();
    assert_eq!(cluster.nodes[other].reply(request_id), Some(failed(Reason::Timeout)));
    cluster.connect(primary, other);
    cluster.advance(Duration::from_secs(1));
    assert_eq!(fetch_values(&mut cluster, other, "t"), ["first", "maybe"]);
    assert!(forwards_nothing(&cluster.nodes[other].node));
}

#[test]
fn records_follow_a_split_of_another_nodes_range() {
    let (mut cluster, primary, other) = setup(InMemory);
    let third = 3 - primary - other;
    let keys: Vec<String> = (0..40).map(|key| format!("k{key}")).collect();
    let produce_round = |cluster: &mut Cluster, node: usize, value: &str| {
        let records: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), value)).collect();
        assert_eq!(cluster.call(node, produce_keyed("t", &records)), produced(40));
    };
    produce_round(&mut cluster, other, "0");
    assert_eq!(cluster.call(third, split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    produce_round(&mut cluster, other, "1");
    produce_round(&mut cluster, primary, "2");
    assert!(matches!(cluster.call(other, merge(1, 2)), Reply::Ok(Payload::Merged(_))));
    produce_round(&mut cluster, third, "3");
    cluster.advance(Duration::from_secs(1));
    for node in 0..3 {
        let read = fetch_values(&mut cluster, node, "t");
        assert_eq!(read.len(), 1 + 4 * 40, "node {node}");
        let mut rounds = read[1..].to_vec();
        rounds.dedup();
        assert_eq!(rounds.first().map(String::as_str), Some("0"));
        assert_eq!(rounds.last().map(String::as_str), Some("3"));
    }
}

/// Each range of a topic may have a different primary.
#[test]
fn fetch_spans_ranges_on_all_nodes() {
    // The hash scatters the children of a split. With an assignment, they would stay on their parent's node.
    let mut cluster = Cluster::with_configured_nodes(InMemory, 3, pin_to_release_0_5);
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.set("replication.factor", 1);
    }
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
    primary(&mut cluster, "t");
    for (node, range) in [0, 1, 2, 3, 4, 5, 6].into_iter().enumerate() {
        assert!(matches!(cluster.call(node % 3, split(range)), Reply::Ok(Payload::Split { .. })), "{range}");
    }
    let keys: Vec<String> = (0..200).map(|key| format!("k{key}")).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), "v")).collect();
    for node in 0..3 {
        assert_eq!(cluster.call(node, produce_keyed("t", &records)), produced(200));
    }
    let primary_nodes: SortedSet<usize> =
        primaries(&cluster, 0, "t").into_iter().map(|(_, node)| node).collect();
    assert!(primary_nodes.len() > 1, "the ranges have several primaries: {primary_nodes:?}");
    for node in 0..3 {
        assert_eq!(fetch_values(&mut cluster, node, "t").len(), 601);
    }
}

#[test]
fn isolated_incomplete_replica_is_not_reported_as_damaged() {
    let (mut cluster, primary, _) = setup_with_replicas(InMemory, 3);
    let (segment, _) = primaries(&cluster, 0, "t")[0];
    let segment_meta =
        cluster.nodes[primary].node.ctx.meta.state_for(segment.range.topic).segment(segment).unwrap();
    let replica_nodes: Vec<usize> =
        segment_meta.replicas.iter().map(|node| usize::try_from(node.0 - 1).unwrap()).collect();
    // Isolate the follower that readers try first.
    let lagging = replica_nodes[1];
    let other = replica_nodes[2];
    cluster.isolate(lagging);
    assert_eq!(cluster.call(primary, produce("t", &["second"])), produced(1));
    with_node(&mut cluster.nodes[primary], |node| {
        node.writer.roll_active_segment(&mut node.ctx, segment.range, crate::SealCause::Age);
    });
    // The follower learns of the seal, but is disconnected again before it can be backfilled.
    cluster.hold(move |from, to, message| {
        [from, to].contains(&lagging) && matches!(message, peer::Message::Replica(_))
    });
    cluster.connect(lagging, other);
    cluster
        .wait_until("the follower applies the seal", |cluster| primaries(cluster, lagging, "t").is_empty());
    cluster.disconnect(lagging, other);
    cluster.hold = None;
    assert_eq!(fetch_values(&mut cluster, lagging, "t"), ["first"]);
    let Reply::Fetched(fetched) = cluster.call(lagging, Request::Fetch(fetch("t"))) else { panic!() };
    let rest = Fetch { cursor: Some(fetched.cursor), ..fetch("t") };
    assert_eq!(cluster.call(lagging, Request::Fetch(rest)), Reply::Failed(Reason::Unavailable));
    let is_read_failure = |log_event: &LogEvent| matches!(log_event, LogEvent::ReadFailed { .. });
    assert!(
        !cluster.nodes[lagging].log_events.iter().any(is_read_failure),
        "{:?}",
        cluster.nodes[lagging].log_events
    );
    cluster.reconnect(lagging);
    cluster.wait_until("the follower is reconnected", |cluster| {
        cluster.nodes[lagging].node.ctx.rt.liveness.is_up(id(primary))
    });
    assert_eq!(fetch_values(&mut cluster, lagging, "t"), ["first", "second"]);
}

#[test]
fn replica_that_was_never_created_is_not_reported_as_damaged() {
    let (mut cluster, primary, absent) = setup(InMemory);
    let range = primaries(&cluster, 0, "t")[0].0.range;
    let Reply::Fetched(first) = cluster.call(absent, Request::Fetch(fetch("t"))) else { panic!() };
    let roll = |cluster: &mut Cluster| {
        with_node(&mut cluster.nodes[primary], |node| {
            node.writer.roll_active_segment(&mut node.ctx, range, crate::SealCause::Age);
        });
        cluster.advance(Duration::from_millis(200));
    };
    cluster.hold(move |from, to, message| {
        [from, to].contains(&absent) && matches!(message, peer::Message::Replica(_))
    });
    roll(&mut cluster);
    let seek = wire::Request::SeekTime { topic: name("t"), at_ms: cluster.nodes[primary].wall.0 };
    assert_eq!(cluster.call(primary, produce("t", &["second"])), produced(1));
    roll(&mut cluster);
    cluster.wait_until("the node is listed for a sealed segment that it lacks", |cluster| {
        let segments = cluster.segments(absent, "t");
        segments.get(1).is_some_and(|(_, row)| !row.is_active() && row.replicas.contains(&id(absent)))
    });
    let seek = cluster.nodes[absent].send(seek);
    cluster.deliver_all();
    cluster.isolate(absent);
    cluster.hold = None;
    assert_eq!(cluster.await_reply(absent, seek), failed(Reason::Unavailable));

    let rest = Request::Fetch(Fetch { cursor: Some(first.cursor), ..fetch("t") });
    assert_eq!(cluster.call(absent, rest.clone()), failed(Reason::Unavailable));
    cluster.reconnect(absent);
    cluster
        .wait_until("the node is reconnected", |it| it.nodes[absent].node.ctx.rt.liveness.is_up(id(primary)));
    assert_eq!(values(cluster.call(absent, rest)), ["second"]);
    let events = &cluster.nodes[absent].log_events;
    assert!(!events.iter().any(|event| matches!(event, LogEvent::ReadFailed { .. })), "{events:?}");
}

#[test]
fn former_primary_reads_from_the_new_one() {
    let (mut cluster, primary, other) = setup_with_replicas(OnDisk, 1);
    let start_poll = |cluster: &mut Cluster, node: usize| {
        let Reply::Fetched(fetched) = cluster.call(node, Request::Fetch(fetch("t"))) else { panic!() };
        let poll = Fetch { cursor: Some(fetched.cursor), wait_ms: 30_000, ..fetch("t") };
        cluster.nodes[node].send(Request::Fetch(poll))
    };
    let long_poll = start_poll(&mut cluster, primary);
    // Have another node open the next segment first.
    let range = primaries(&cluster, 0, "t")[0].0.range;
    assert_eq!(range, RangeId { topic: range.topic, seq: RangeSeq(0) });
    with_node(&mut cluster.nodes[primary], |node| {
        node.writer.roll_active_segment(&mut node.ctx, range, crate::SealCause::Age);
    });
    cluster.wait_until("the segment is sealed", |cluster| {
        (0..3).all(|node| primaries(cluster, node, "t").is_empty())
    });
    with_node(&mut cluster.nodes[other], |node| {
        node.writer.claim_range(&mut node.ctx, range);
    });
    cluster.wait_until("another node is primary", |cluster| {
        (0..3).all(|node| primaries(cluster, node, "t").first().is_some_and(|(_, node)| *node == other))
    });
    assert_eq!(cluster.call(primary, produce("t", &["second"])), produced(1));
    cluster.advance(Duration::from_millis(500));
    let reply = cluster.nodes[primary].reply(long_poll).expect("the long poll completed");
    assert_eq!(values(reply), ["second"]);
    for node in 0..3 {
        assert_eq!(fetch_values(&mut cluster, node, "t"), ["first", "second"]);
    }
}

#[test]
fn children_of_an_unreachable_parent_refuse_writes_until_it_returns() {
    let (mut cluster, primary, other) = setup_with_replicas(InMemory, 1);
    cluster.isolate(primary);
    cluster.wait_until("another node leads", |cluster| {
        (0..3).any(|node| node != primary && cluster.nodes[node].node.ctx.raft.leads(FIRST_VNODE))
    });
    assert_eq!(cluster.call(other, split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    let started_at = cluster.nodes[other].now;
    assert_eq!(cluster.call(other, produce("t", &["b"])), failed(Reason::Unavailable));
    assert!(cluster.nodes[other].now < started_at.plus(Duration::from_secs(2)));
    cluster.reconnect(primary);
    cluster.deliver_all();
    let pending = cluster.nodes[other].send(produce("t", &["c"]));
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.nodes[other].reply(pending), Some(produced(1)));
    assert_eq!(fetch_values(&mut cluster, other, "t"), ["first", "c"]);
}

/// The expected cost is one message to the primary, one to each follower, and one reply to each.
#[test]
fn event_batch_of_small_produces_uses_one_message_per_hop() {
    let (mut cluster, primary, other) = setup(OnDisk);
    let ids: Vec<RequestId> =
        (0..5).map(|_| cluster.nodes[other].send_without_flush(produce("t", &["a"]))).collect();
    cluster.nodes[other].step(Event::Timer);
    cluster.rpc_log.clear();
    cluster.nodes[other].step(Event::Timer);
    cluster.deliver_all();
    for id in ids {
        assert_eq!(cluster.nodes[other].reply(id), Some(produced(1)));
    }
    let kind = |message: &peer::Message| match message {
        peer::Message::Append(append) => Some(("parts", append.sub_batches.len())),
        peer::Message::AppendReply(reply) => Some(("outcomes", reply.0.len())),
        peer::Message::Replica(replica_request) => match &replica_request.request {
            peer::message::replica::Request::Append { frames, .. } => Some(("frames", frames.len())),
            _ => None,
        },
        peer::Message::ReplicaReply(peer::message::replica::Reply::Appended { .. }) => Some(("ends", 1)),
        _ => None,
    };
    let mut kinds: Vec<_> = cluster.rpc_log.iter().filter_map(kind).collect();
    kinds.sort_unstable();
    assert_eq!(
        kinds,
        [("ends", 1), ("ends", 1), ("frames", 5), ("frames", 5), ("outcomes", 5), ("parts", 5)]
    );
    assert_eq!(fetch_values(&mut cluster, primary, "t").len(), 6);
}

/// Fakes a primary that refuses one sub-batch and accepts later ones, which a real primary does not do.
#[test]
fn each_sub_batch_gets_its_own_outcome() {
    use peer::message::primary::{AppendReply, Outcome, Refusal};
    let (mut cluster, _, other) = setup(OnDisk);
    let sub_batches = [["a"].as_slice(), &["b", "b"], &["c", "c", "c"], &["d", "d", "d", "d"]];
    let ids: Vec<RequestId> =
        sub_batches.iter().map(|values| cluster.nodes[other].send(produce("t", values))).collect();
    let mut rpcs = VecDeque::new();
    // The first sub-batch opens the window, and the rest are sent together.
    let mut take = |cluster: &mut Cluster| {
        for action in std::mem::take(&mut cluster.nodes[other].outgoing) {
            if let Action::SendRequest { to, rpc, message: peer::Message::Append(append), .. } = action {
                rpcs.push_back((
                    to,
                    rpc,
                    append.sub_batches.iter().map(|sub_batch| sub_batch.count).collect::<Vec<_>>(),
                ));
            }
        }
        std::mem::take(&mut rpcs)
    };
    let respond = |cluster: &mut Cluster, (to, rpc, _): &(NodeId, RpcId, Vec<u32>), outcomes: &[Outcome]| {
        let to = *to;
        let rpc = *rpc;
        let message = peer::Message::AppendReply(AppendReply(outcomes.to_vec()));
        cluster.nodes[other].step(Event::Peer(to, PeerEvent::Response { rpc, message }));
    };
    let first = take(&mut cluster);
    assert_eq!(first.len(), 1);
    respond(&mut cluster, &first[0], &[Outcome::Stored { count: 1, batches: Vec::new() }]);
    let rest = take(&mut cluster);
    assert!(rest.len() == 1 && rest[0].2 == [2, 3, 4], "the rest share one message: {rest:?}");
    let refused = Outcome::NotStored(Refusal::NoSuchTopic);
    let outcomes = [
        refused,
        Outcome::Stored { count: 3, batches: Vec::new() },
        Outcome::Stored { count: 4, batches: Vec::new() },
    ];
    respond(&mut cluster, &rest[0], &outcomes);
    let replies: Vec<_> = ids.iter().map(|id| cluster.nodes[other].reply(*id)).collect();
    let stored = |count| Some(produced(count));
    assert_eq!(replies, [stored(1), Some(failed(Reason::Unavailable)), stored(3), stored(4)]);
    assert!(forwards_nothing(&cluster.nodes[other].node));
}

/// A node with stale metadata must not reject a range that it has merely not seen yet.
#[test]
fn cursor_is_rejected_only_after_a_read_barrier() {
    let (mut cluster, primary, other) = setup(InMemory);
    let third = 3 - primary - other;
    assert!(matches!(cluster.call(other, split(0)), Reply::Ok(Payload::Split { .. })));
    assert_eq!(cluster.call(other, produce_keyed("t", &[("a", "1"), ("b", "2")])), produced(2));
    // A cursor in the new ranges.
    let Reply::Fetched(fetched) = cluster.call(other, Request::Fetch(fetch("t"))) else { panic!() };
    let cursor = Some(fetched.cursor);
    // Forge a cursor that looks as if it came from a split this node has not applied.
    let unknown = types::cursor::Cursor::decode(cursor.as_ref().unwrap()).unwrap();
    let mut positions = unknown.positions.clone();
    positions[0].range = RangeSeq(77);
    let forged = types::cursor::Cursor { positions, ..unknown };
    let invalid = Request::Fetch(Fetch { cursor: Some(forged.encode()), ..fetch("t") });
    assert_eq!(cluster.call(third, invalid), failed(Reason::InvalidCursor));
    let invalid = commit("t", "g", &forged.encode());
    assert_eq!(cluster.call(third, invalid), failed(Reason::InvalidCursor));
    let valid = Request::Fetch(Fetch { cursor: cursor.clone(), ..fetch("t") });
    assert!(values(cluster.call(third, valid)).is_empty());
    // Without a read barrier the node cannot tell whether the cursor is valid.
    cluster.isolate(third);
    let invalid = Request::Fetch(Fetch { cursor: Some(forged.encode()), ..fetch("t") });
    assert_eq!(cluster.call(third, invalid), failed(Reason::Unavailable));
    let missing_topic = Request::Fetch(Fetch { group: name("g"), ..fetch("nowhere") });
    assert_eq!(cluster.call(third, missing_topic.clone()), failed(Reason::Unavailable));
    cluster.reconnect_without_catching_up(third);
    assert!(values(cluster.call(third, missing_topic)).is_empty());
}

#[test]
fn cursor_works_on_a_node_with_stale_metadata() {
    let (mut cluster, primary, other) = setup(InMemory);
    let third = 3 - primary - other;
    assert_eq!(cluster.call(other, create("late")), Reply::DONE);
    assert_eq!(cluster.call(other, produce("late", &["a", "b"])), produced(2));
    let page = Request::Fetch(Fetch { max: 1, ..fetch("late") });
    let Reply::Fetched(fetched) = cluster.call(other, page) else { panic!() };
    // This works whether or not the node has applied the topic's creation.
    let more = Request::Fetch(Fetch { cursor: Some(fetched.cursor), ..fetch("late") });
    assert_eq!(values(cluster.call(third, more)), ["b"]);
}

#[test]
fn routes_name_the_primary_and_other_nodes_forward() {
    let (mut cluster, primary, other) = setup(InMemory);
    let routes = |cluster: &mut Cluster, node: usize| {
        let reply = cluster.call(node, wire::Request::Routes { topic: name("t") });
        let Reply::Ok(Payload::Routes(routes)) = reply else { panic!("{reply:?}") };
        (routes.brokers, routes.routes)
    };
    let keyspace_end = 1 << 16;
    let route_to = |broker| vec![wire::response::Route { key_end: keyspace_end, broker }];
    let address = Bytes::from(format!("n{primary}:4040"));
    assert_eq!(routes(&mut cluster, primary), (Vec::new(), route_to(None)), "this node is the primary");
    assert_eq!(routes(&mut cluster, other), (vec![address.clone()], route_to(Some(0))));
    assert_eq!(cluster.call(other, produce("t", &["second"])), produced(1));
    let split_range = Request::Wire(wire::Request::SplitRange { topic: name("t"), range: 0 });
    // The children may have different primaries, but the routes cover the whole keyspace.
    assert!(matches!(cluster.call(other, split_range), Reply::Ok(Payload::Split { .. })));
    let (brokers, halves) = routes(&mut cluster, other);
    assert_eq!(halves.last().map(|route| route.key_end), Some(keyspace_end));
    let known = |route: &wire::response::Route| route.broker.is_none_or(|at| usize::from(at) < brokers.len());
    assert!(halves.iter().all(known) && !brokers.contains(&Bytes::from(format!("n{other}:4040"))));
    // Unreachable nodes are not advertised.
    cluster.disconnect(other, primary);
    cluster.deliver_all();
    let (brokers, _) = routes(&mut cluster, other);
    assert!(!brokers.contains(&address));

    // A refusal needs the Raft leaders.
    cluster.connect(other, primary);
    let denied = cluster.call_as(other, NO_PERMISSIONS, wire::Request::Routes { topic: name("t") });
    assert_eq!(denied, failed(Reason::PermissionDenied));
    assert_eq!(
        cluster.call(other, wire::Request::Routes { topic: name("unknown") }),
        failed(Reason::NoSuchTopic)
    );
}

/// A node's clock may be wrong by days. The time it gives to producers must not leak into another primary's
/// append times, nor lock those producers out.
#[test]
fn fast_clock_neither_skews_append_times_nor_blocks_producers() {
    use types::{ProducerEpoch, ProducerId, ProducerSequence, WallTime};

    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    let topic = cluster.nodes[0].node.ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
    let range = types::RangeId { topic, seq: types::RangeSeq(0) };
    let state = cluster.nodes[0].node.ctx.meta.state_for(topic);
    let primary = state.active_segment(range).unwrap().1.replicas[0];
    let entry_node = (0..3).find(|node| cluster.nodes[*node].config.node != primary).unwrap();
    let primary_node = (0..3).find(|node| cluster.nodes[*node].config.node == primary).unwrap();
    cluster.nodes[entry_node].wall.0 += types::limits::PRODUCER_CLOCK_SKEW_MS + 3_600_000;
    let new_producer = |cluster: &mut Cluster| {
        let Reply::Ok(Payload::Producer { id, now_ms, .. }) =
            cluster.call(entry_node, wire::Request::NewProducer { topic: name("t") })
        else {
            panic!("expected a producer id")
        };
        let id = types::ProducerId(id);
        let now = WallTime(now_ms);
        (id, now)
    };
    let send = |cluster: &mut Cluster, (id, created_at): (ProducerId, WallTime)| {
        let Request::Produce(request) = produce("t", &["b"]) else { panic!() };
        let sequence = ProducerSequence {
            after: None,
            producer: id,
            epoch: ProducerEpoch(0),
            first: 0,
            resolved_below: 0,
            first_sent_at: created_at,
            is_retry: false,
        };
        cluster.call(entry_node, Request::Produce(Produce { sequence: Some(sequence), ..request }))
    };
    let first = new_producer(&mut cluster);
    assert!(first.1 > cluster.nodes[primary_node].wall, "the producer got the skewed time");
    assert_eq!(send(&mut cluster, first), failed(Reason::ProducerForgotten), "nothing was stored");
    let second = new_producer(&mut cluster);
    assert_eq!(send(&mut cluster, second), produced(1), "the node has corrected the time it gives out");
    let appended_at = cluster.nodes[primary_node].node.writer.appended_at(range);
    let wall = cluster.nodes[primary_node].wall;
    assert!(appended_at.0 <= wall.0 + types::limits::PRODUCER_CLOCK_SKEW_MS, "{appended_at:?} at {wall:?}");
}
