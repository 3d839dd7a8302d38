//! Orders of events on the write path that the simulator rarely or never produces.

use peer::Message;
use peer::message::primary::{AppendReply, Outcome, Refusal, UnknownOutcome};

use super::*;

const STORED: Outcome = Outcome::Stored { count: 1, batches: Vec::new() };
const REFUSED: Outcome = Outcome::NotStored(Refusal::Unavailable);

/// A cluster with the record `first` in topic `t`, and the topic's primary.
pub(super) fn with_primary() -> (Cluster, usize) {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
    let primary = forwarding::primary(&mut cluster, "t");
    (cluster, primary)
}

/// A node that forwards to a primary. The test gets the RPCs, and answers in the primary's place.
struct Sender {
    cluster: Cluster,
    node: usize,
    primary: usize,
}

impl Sender {
    fn new() -> Self {
        let (mut cluster, primary) = with_primary();
        cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
        Self { cluster, node: (primary + 1) % 3, primary }
    }

    /// A sender whose window is open, with a request for `a` in flight.
    fn pipelining() -> (Self, RequestId, RpcId) {
        let mut sender = Self::new();
        let [_, request] = ["opens the window", "a"].map(|value| sender.produce(value));
        let first = sender.expect_rpc(&["opens the window"]);
        sender.respond(first, &[STORED]);
        let rpc = sender.expect_rpc(&["a"]);
        (sender, request, rpc)
    }

    fn broker(&mut self) -> &mut TestBroker {
        &mut self.cluster.nodes[self.node]
    }

    fn produce(&mut self, value: &str) -> RequestId {
        self.broker().send(produce("t", &[value]))
    }

    /// The RPCs up to the end of any backoff, each with the value of every sub-batch.
    fn take_rpcs(&mut self) -> Vec<(RpcId, Vec<String>)> {
        self.cluster.advance(Duration::from_millis(200));
        let value = |records: Bytes| {
            let record = Record::decode(&mut types::codec::Reader::new(records)).unwrap();
            String::from_utf8(record.value.to_vec()).unwrap()
        };
        let describe = |(_, action)| match action {
            Action::SendRequest { rpc, message: Message::Append(append), .. } => {
                (rpc, append.sub_batches.into_iter().map(|it| value(it.records.into_parts().0)).collect())
            }
            action => panic!("{action:?}"),
        };
        self.cluster.held.drain(..).map(describe).collect()
    }

    #[track_caller]
    fn expect_rpc(&mut self, values: &[&str]) -> RpcId {
        let rpcs = self.take_rpcs();
        assert!(rpcs.len() == 1 && rpcs[0].1 == values, "{rpcs:?}");
        rpcs[0].0
    }

    fn respond(&mut self, rpc: RpcId, outcomes: &[Outcome]) {
        let from = id(self.primary);
        let message = Message::AppendReply(AppendReply(outcomes.to_vec()));
        self.broker().step(Event::Peer(from, PeerEvent::Response { rpc, message }));
    }
}

#[test]
fn refused_sub_batch_fails_if_a_later_one_may_be_stored() {
    let unknown = [UnknownOutcome::Timeout, UnknownOutcome::Storage].map(Outcome::Unknown);
    for (outcome, is_refusal_late) in
        [STORED].into_iter().chain(unknown).flat_map(|it| [(it.clone(), false), (it, true)])
    {
        let (mut sender, request, first) = Sender::pipelining();
        sender.produce("b");
        let mut responses = [(first, REFUSED), (sender.expect_rpc(&["b"]), outcome)];
        responses.rotate_left(usize::from(is_refusal_late));
        responses.iter().for_each(|(rpc, outcome)| sender.respond(*rpc, std::slice::from_ref(outcome)));
        assert_eq!(sender.broker().reply(request), Some(failed(Reason::Unavailable)), "{responses:?}");
        assert_eq!(sender.take_rpcs(), [], "{responses:?}");
    }
}

#[test]
fn refusal_drains_the_pipeline_and_restarts_it_with_one_rpc() {
    let (mut sender, _, first) = Sender::pipelining();
    sender.produce("b");
    let second = sender.expect_rpc(&["b"]);
    sender.respond(first, &[REFUSED]);
    sender.produce("c");
    assert_eq!(sender.take_rpcs(), [], "`b` may still be stored");
    sender.respond(second, &[REFUSED]);
    let retry = sender.expect_rpc(&["a", "b", "c"]);
    sender.produce("d");
    assert_eq!(sender.take_rpcs(), [], "the primary could refuse the retry and store `d`");
    sender.respond(retry, &[STORED; 3]);
    sender.expect_rpc(&["d"]);
}

#[test]
fn next_primary_gets_nothing_until_the_previous_one_has_responded() {
    let (mut sender, _, rpc) = Sender::pipelining();
    let cluster = &mut sender.cluster;
    let next = 3 - sender.node - sender.primary;
    let range = cluster.nodes[next].root_range();
    let Node { writer, ctx, .. } = &mut cluster.nodes[sender.primary].node;
    writer.roll_active_segment(ctx, range, crate::SealCause::Age);
    cluster.nodes[sender.primary].step(Event::Timer);
    cluster.wait_until("the segment is sealed", |cluster| !cluster.segments(next, "t")[0].1.is_active());
    let Node { writer, ctx, .. } = &mut cluster.nodes[next].node;
    writer.claim_range(ctx, range);
    cluster.nodes[next].step(Event::Timer);
    cluster.wait_until("the next one is registered", |cluster| cluster.segments(sender.node, "t").len() == 2);
    sender.produce("b");
    assert_eq!(sender.take_rpcs(), []);
    sender.respond(rpc, &[REFUSED]);
    sender.expect_rpc(&["a", "b"]);
}

#[test]
fn sub_batches_that_exceed_one_rpc_are_sent_in_order() {
    let (mut sender, ..) = Sender::pipelining();
    let values = ["b", "c"].map(|it| it.repeat(types::limits::FORWARD_GROUP_BYTES * 2 / 3));
    values.iter().for_each(|value| _ = sender.broker().send_without_flush(produce("t", &[value])));
    sender.broker().step(Event::Timer);
    let sent = sender.take_rpcs().into_iter().map(|(_, values)| values);
    assert!(sent.eq(values.map(|value| vec![value])));
}

#[test]
fn second_rpc_waits_for_the_first_although_that_is_full() {
    let mut sender = Sender::new();
    let values = ["a", "b"].map(|it| it.repeat(types::limits::FORWARD_GROUP_BYTES * 2 / 3));
    for value in &values {
        sender.broker().send_without_flush(produce("t", &[value]));
    }
    sender.broker().step(Event::Timer);
    let rpcs = sender.take_rpcs();
    assert_eq!(rpcs.len(), 1, "the primary could refuse the first and store the second");
    sender.respond(rpcs[0].0, &[STORED]);
    sender.expect_rpc(&[&values[1]]);
}

/// Its client has been notified that it failed, and may have sent the next request through another node.
#[test]
fn rpc_that_fails_before_it_is_sent_is_dropped() {
    let mut sender = Sender::new();
    let request = sender.broker().send_without_flush(produce("t", &["a"]));
    let primary = id(sender.primary);
    // The new connection replaces the one that the RPC was meant for.
    sender.broker().step(Event::Peer(primary, PeerEvent::Up));
    assert_eq!(sender.broker().reply(request), Some(failed(Reason::Timeout)));
    assert_eq!(sender.take_rpcs(), []);
}

#[test]
fn sub_batch_with_another_stored_count_is_not_acknowledged() {
    let (mut sender, request, rpc) = Sender::pipelining();
    sender.respond(rpc, &[Outcome::Stored { count: 2, batches: Vec::new() }]);
    assert_eq!(sender.broker().reply(request), Some(failed(Reason::Storage)));
}

#[test]
fn corrupted_sub_batch_is_retried_before_the_rest_of_its_rpc() {
    let mut sender = Sender::new();
    let requests = ["a", "b", "c"].map(|value| sender.broker().send_without_flush(produce("t", &[value])));
    sender.broker().step(Event::Timer);
    let Sender { mut cluster, node, .. } = sender;
    cluster.deliver_all();
    let [(_, Action::SendRequest { message: Message::Append(append), .. })] = &mut cluster.held[..] else {
        panic!("{:?}", cluster.held)
    };
    append.sub_batches[1].records = append.sub_batches[0].records.clone();
    cluster.release();
    cluster.advance(Duration::from_millis(200));
    assert_eq!(requests.map(|request| cluster.nodes[node].reply(request)), [1; 3].map(produced).map(Some));
    assert_eq!(cluster.read_all(node, "t"), ["first", "a", "b", "c"]);
}

#[test]
fn request_joins_those_that_await_a_parents_seal_although_another_primary_is_now_preferred() {
    let (mut cluster, primary) = with_primary();
    // The parent cannot be sealed while this append is in flight.
    cluster.hold(|_, _, message| matches!(message, Message::ReplicaReply(_) | Message::Append(_)));
    cluster.nodes[primary].send(produce("t", &["parent"]));
    assert_eq!(cluster.call(primary, split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    let mut produce_avoiding = |nodes: &[usize], value| {
        let ctx = &mut cluster.nodes[primary].node.ctx;
        nodes.iter().for_each(|node| ctx.replicas.avoid(ctx.rt.now, id(*node), Duration::from_millis(10)));
        let request = cluster.nodes[primary].send(produce_keyed("t", &[("key", value)]));
        cluster.advance(Duration::from_millis(20));
        request
    };
    let requests =
        [produce_avoiding(&[(primary + 1) % 3, (primary + 2) % 3], "a"), produce_avoiding(&[primary], "b")];
    let is_forwarded = |(_, action): &(usize, Action)| {
        matches!(action, Action::SendRequest { message: Message::Append(_), .. })
    };
    assert!(!cluster.held.iter().any(is_forwarded), "`b` could overtake `a`");
    cluster.release();
    cluster.advance(Duration::from_millis(200));
    assert_eq!(requests.map(|request| cluster.nodes[primary].reply(request)), [1; 2].map(produced).map(Some));
    assert_eq!(cluster.read_all(primary, "t"), ["first", "parent", "a", "b"]);
}

#[test]
fn duplicates_are_retried_with_an_original_that_a_failover_cut_off() {
    let (mut cluster, primary) = with_primary();
    let producer = crate::tests::idempotence::Producer::new(&mut cluster.nodes[primary]);
    cluster.isolate(primary);
    let requests = [0, 0].map(|first| cluster.nodes[primary].send(producer.send(first, &["a"])));
    let other = (primary + 1) % 3;
    cluster
        .wait_until("failover seals the segment", |cluster| !cluster.segments(other, "t")[0].1.is_active());
    cluster.reconnect(primary);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(requests.map(|request| cluster.nodes[primary].reply(request)), [1; 2].map(produced).map(Some));
    assert_eq!(cluster.read_all(other, "t"), ["first", "a"]);
}

#[test]
fn sub_batch_that_the_primarys_disk_failed_is_not_resent() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.set("replication.factor", 1));
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
    let primary = forwarding::primary(&mut cluster, "t");
    cluster.nodes[primary].log.fail_writes = Some(ErrorKind::Io);
    assert_eq!(cluster.call((primary + 1) % 3, produce("t", &["maybe"])), failed(Reason::Storage));
}

#[test]
fn prepared_segment_stays_closed_if_its_range_splits_during_the_roll() {
    let (mut cluster, primary) = with_primary();
    let config = &mut cluster.nodes[primary].node.ctx.rt.config;
    (config.prepare_segments, config.segment_bytes) = (true, 1000);
    assert_eq!(cluster.call(primary, produce("t", &[&"x".repeat(700)])), produced(1));
    cluster.hold(|_, _, message| matches!(message, Message::ReplicaReply(_)));
    let range = cluster.nodes[primary].root_range();
    let meta = &cluster.nodes[primary].node.ctx.meta;
    let (prepared, _) = meta.state_for(range.topic).prepared_segment(range).unwrap();
    let request = cluster.nodes[primary].send(produce("t", &[&"x".repeat(300)]));
    assert_eq!(cluster.call(primary, split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    cluster.release();
    cluster.advance(Duration::from_millis(200));
    assert_eq!(cluster.nodes[primary].reply(request), Some(produced(1)));
    let is_opened =
        |event: &LogEvent| matches!(event, LogEvent::SegmentOpened { segment, .. } if *segment == prepared);
    assert!(!cluster.nodes[primary].log_events.iter().any(is_opened));
}

/// Later requests may be in the children already.
#[test]
fn append_that_a_retired_range_lost_is_not_retried() {
    let (mut cluster, primary) = with_primary();
    let other = (primary + 1) % 3;
    cluster.isolate(primary);
    let request = cluster.nodes[primary].send(produce("t", &["lost"]));
    cluster
        .wait_until("failover seals the segment", |cluster| !cluster.segments(other, "t")[0].1.is_active());
    assert_eq!(cluster.call(other, split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    // A snapshot shows the primary the split and the seal at once.
    (0..25).for_each(|_| drop(cluster.call(other, create("t"))));
    assert_eq!(cluster.nodes[primary].reply(request), None);
    cluster.reconnect(primary);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.nodes[primary].reply(request), Some(failed(Reason::Unavailable)));
    assert_eq!(cluster.read_all(other, "t"), ["first"]);
}

#[test]
fn duplicate_is_not_acknowledged_while_the_second_of_two_replicas_lacks_its_original() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.set("replication.factor", 2));
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
    let primary = forwarding::primary(&mut cluster, "t");
    let follower = repair::node_index(cluster.segments(primary, "t")[0].1.replicas[1]);
    let producer = crate::tests::idempotence::Producer::new(&mut cluster.nodes[primary]);
    // The follower neither gets the record, nor can it fetch the record for a repair.
    cluster.hold(move |from, to, message| {
        use peer::message::replica::Request::{Append, Read};
        let Message::Replica(message) = message else { return false };
        match message.request {
            Append { .. } => to == follower,
            Read { .. } => from == follower,
            _ => false,
        }
    });
    let original = cluster.nodes[primary].send(producer.send(0, &["a"]));
    cluster
        .wait_until("failover seals the segment", |cluster| !cluster.segments(primary, "t")[0].1.is_active());
    assert_eq!(cluster.nodes[primary].reply(original), Some(failed(Reason::NoQuorum)));
    // The first retry has the replicas inspected, and the second uses their replies.
    for _ in 0..2 {
        assert_eq!(cluster.call(primary, producer.send(0, &["a"])), failed(Reason::NoQuorum));
    }
    cluster.release();
    cluster.wait_until("the follower is repaired", |cluster| cluster.is_fully_replicated(primary, "t", 2));
    cluster.call(primary, producer.send(0, &["a"]));
    assert_eq!(cluster.call(primary, producer.send(0, &["a"])), produced(1));
    assert_eq!(cluster.read_all(primary, "t"), ["first", "a"]);
}

/// Nothing shows where the segment ended, so the append may be neither acknowledged nor retried.
#[test]
fn append_to_a_segment_that_was_sealed_and_deleted_has_an_unknown_outcome() {
    let (mut cluster, primary) = with_primary();
    let other = (primary + 1) % 3;
    let (segment, _) = cluster.segments(other, "t").remove(0);
    cluster.hold(|_, _, message| matches!(message, Message::ReplicaReply(_)));
    let request = cluster.nodes[primary].send(produce("t", &["stored"]));
    cluster.deliver_all();
    cluster.isolate(primary);
    cluster.release();
    cluster
        .wait_until("failover seals the segment", |cluster| !cluster.segments(other, "t")[0].1.is_active());
    let delete = Command::DeleteSegment { segment };
    cluster.with_context(other, |ctx| ctx.propose(&delete, crate::runtime::tags::Proposal::Ignore));
    // Refused commands add log entries too, so the primary gets a snapshot in place of the seal.
    (0..25).for_each(|_| drop(cluster.call(other, create("t"))));
    assert_eq!(cluster.nodes[primary].reply(request), None);
    cluster.reconnect(primary);
    cluster.wait_until("the primary has the snapshot", |cluster| {
        !cluster.nodes[primary].node.ctx.meta.contains_segment(segment)
    });
    assert_eq!(cluster.nodes[primary].reply(request), Some(failed(Reason::NoQuorum)));
}

#[test]
fn replies_for_an_earlier_segment_do_not_affect_a_replicated_one() {
    let (mut cluster, primary) = with_primary();
    let (earlier, _) = cluster.segments(primary, "t").remove(0);
    let extent = cluster.extent(primary, earlier).unwrap();
    let Node { writer, ctx, .. } = &mut cluster.nodes[primary].node;
    writer.roll_active_segment(ctx, earlier.range, crate::SealCause::Age);
    cluster.nodes[primary].step(Event::Timer);
    cluster.deliver_all();
    // One round trip to the followers at a time: the next segment is created, and then appended to.
    let request = cluster.nodes[primary].send(produce("t", &["second"]));
    for _ in 0..2 {
        cluster.hold(|_, _, message| matches!(message, Message::ReplicaReply(_)));
        cluster.deliver_all();
        cluster.nodes[primary].ignores_late_replies(earlier, extent);
        assert_eq!(cluster.nodes[primary].reply(request), None);
        cluster.release();
    }
    cluster.deliver_all();
    assert_eq!(cluster.nodes[primary].reply(request), Some(produced(1)));
}
