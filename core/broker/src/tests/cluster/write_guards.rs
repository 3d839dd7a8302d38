//! What a node refuses, or gives up, as the primary of a range.

use peer::Message;
use peer::message::ProposeReply;
use peer::message::primary::{AppendReply, Outcome, Refusal};
use storage::store;
use types::{Offset, SegmentId, SegmentSeq};

use super::members::coordinator;
use super::races::make_leader;
use super::regressions::{SECOND, drain};
use super::write_order::with_primary;
use super::*;
use crate::replica::EPOCH_FIRST;
use crate::runtime::tags::write::{WriteIo, WriteStep};

/// A sub-batch that a node has forwarded, and that arrives only after `change`.
fn outcome_of_late_sub_batch(change: impl FnOnce(&mut Cluster, usize)) -> Vec<Outcome> {
    let (mut cluster, primary) = with_primary();
    cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
    cluster.nodes[(primary + 1) % 3].send(produce("t", &["late"]));
    cluster.deliver_all();
    let (from, append) = cluster.held.remove(0);
    change(&mut cluster, primary);
    // The sender must be able to reroute it without waiting for a seal or for the vnode's leader.
    cluster.hold(|_, _, message| matches!(message, Message::Raft(_) | Message::AppendReply(_)));
    cluster.route(from, append);
    cluster.deliver_all();
    let outcomes = cluster.held.into_iter().flat_map(|(_, action)| match action {
        Action::SendResponse { message: Message::AppendReply(AppendReply(outcomes)), .. } => outcomes,
        _ => Vec::new(),
    });
    outcomes.collect()
}

#[test]
fn sub_batch_for_a_retired_range_is_refused_at_once() {
    let outcomes = outcome_of_late_sub_batch(|cluster, primary| {
        // The parent cannot be sealed while this append is in flight.
        cluster.hold(|_, _, message| matches!(message, Message::ReplicaReply(_)));
        cluster.nodes[primary].send(produce("t", &["parent"]));
        assert!(matches!(cluster.call(primary, split(0)), Reply::Ok(_)));
    });
    assert_eq!(outcomes, [Outcome::NotStored(Refusal::Sealed)]);
}

#[test]
fn sub_batch_for_a_former_primary_is_refused_at_once() {
    let mut hint = None;
    let outcomes = outcome_of_late_sub_batch(|cluster, primary| {
        let next = (primary + 2) % 3;
        let range = cluster.nodes[primary].root_range();
        let Node { writer, ctx, .. } = &mut cluster.nodes[primary].node;
        writer.roll_active_segment(ctx, range, crate::SealCause::Age);
        cluster.nodes[primary].step(Event::Timer);
        cluster.wait_until("it is sealed", |cluster| !cluster.segments(next, "t")[0].1.is_active());
        let Node { writer, ctx, .. } = &mut cluster.nodes[next].node;
        writer.claim_range(ctx, range);
        cluster.nodes[next].step(Event::Timer);
        cluster.wait_until("the next one is registered", |cluster| cluster.segments(primary, "t").len() == 2);
        hint = Some(id(next));
    });
    assert_eq!(outcomes, [Outcome::NotStored(Refusal::NotPrimary { hint })]);
}

/// Nothing else finishes the seal if the node that fenced the follower has failed since.
#[test]
fn primary_gives_up_a_segment_once_it_finds_a_follower_fenced() {
    let (mut cluster, primary) = with_primary();
    let follower = (primary + 1) % 3;
    let segment = cluster.segments(primary, "t")[0].0;
    let fence = store::Request::Fence { segment, epoch: EPOCH_FIRST.next() };
    cluster.with_context(follower, |ctx| ctx.submit_to_store(WriteIo(segment, WriteStep::Fence), fence));
    cluster.nodes[follower].step(Event::Timer);
    cluster.disconnect(primary, follower);
    cluster.connect(primary, follower);
    cluster.advance(SECOND / 2);
    assert_eq!(cluster.segments(primary, "t")[0].1.end(), Some(Offset(1)));
}

#[test]
fn retried_seal_of_a_lost_replica_still_reserves_its_offsets() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    cluster.nodes.iter_mut().for_each(|broker| broker.node.ctx.rt.config.set("replication.factor", 1));
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    let primary = forwarding::primary(&mut cluster, "t");
    if coordinator(&cluster) == primary {
        make_leader(&mut cluster, FIRST_VNODE, (primary + 1) % 3);
    }
    let segment = cluster.segments(primary, "t")[0].0;
    cluster.nodes[primary].log.remove(&segment.to_string());
    cluster.hold(move |from, _, message| {
        from == primary && matches!(message, Message::Propose(it) if it.vnode == FIRST_VNODE)
    });
    cluster.restart(primary);
    cluster.wait_until("the primary proposes the seal", |cluster| !cluster.held.is_empty());
    cluster.hold = None;
    cluster.answer_proposal(ProposeReply::Unknown);
    cluster.wait_until("the retry commits", |cluster| {
        cluster.segments(primary, "t").first().is_none_or(|(_, entry)| !entry.is_active())
    });
    let meta = &cluster.nodes[primary].node.ctx.meta;
    assert!(meta.state_for(segment.range.topic).range(segment.range).unwrap().sealed_end >= Offset(1));
}

/// As after a creation that succeeded but was reported as failed. Every retry would find the same replica.
#[test]
fn segment_whose_replica_already_exists_is_replaced() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let segment = SegmentId { range: broker.root_range(), seq: SegmentSeq(0) };
    let base = Offset::ZERO;
    let epoch = EPOCH_FIRST;
    let create = store::Request::Create { segment, base, epoch, expect_full: false, rebuilding: false };
    broker.node.ctx.submit_to_store(WriteIo(segment, WriteStep::Create), create);
    broker.step(Event::Timer);
    broker.run_to_idle();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
}

#[test]
fn avoided_nodes_are_used_rather_than_too_few_replicas() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    (1..3).for_each(|node| avoid(&mut cluster.nodes[0].node.ctx, id(node)));
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert_eq!(cluster.segments(0, "t")[0].1.replicas.len(), 2);
}

/// It may be shut down at any moment.
#[test]
fn draining_node_opens_no_segment_even_if_it_avoids_all_others() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    drain(&mut cluster, 0, 0);
    (1..3).for_each(|node| avoid(&mut cluster.nodes[0].node.ctx, id(node)));
    assert_eq!(cluster.call(0, produce("t", &["a"])), failed(Reason::Unavailable));
    assert!(cluster.segments(0, "t").is_empty());
}

#[test]
fn another_node_opens_the_segment_if_the_preferred_one_is_not_serving() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let preferred =
        repair::node_index(preferred_primary(&cluster.nodes[0].node.ctx, cluster.nodes[0].root_range()));
    let node = (preferred + 1) % 3;
    cluster.hold(move |_, to, message| to == preferred && matches!(message, Message::Append(_)));
    let request = cluster.nodes[node].send(produce("t", &["a"]));
    cluster.wait_until("the node forwards it", |cluster| !cluster.held.is_empty());
    let (_, Action::SendRequest { to, rpc, .. }) = cluster.held.remove(0) else { unreachable!() };
    let refusal = Outcome::NotStored(Refusal::NotPrimary { hint: None });
    let message = Message::AppendReply(AppendReply(vec![refusal]));
    cluster.in_flight.push_back((node, to, PeerEvent::Response { rpc, message }));
    cluster.advance(SECOND / 2);
    assert_eq!(cluster.nodes[node].reply(request), Some(produced(1)));
}
