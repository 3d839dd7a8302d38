//! What a call to a leader repeats, and in which order.

use peer::Message;
use peer::message::group::CommitReply;

use super::members::{as_member, coordinator, fetch_page};
use super::remote_positions::{OUTSIDER, cluster_with_outsider};
use super::*;

/// Holds a follower's two commits in flight to the coordinator: after 10 of the 40 records, then after 30.
fn with_two_held_commits() -> (Cluster, usize, [RequestId; 2]) {
    let mut cluster = cluster_with_outsider();
    let node = (coordinator(&cluster) + 1) % 3;
    let cursors = [10, 30].map(|max| fetch_page(&mut cluster, node, &Fetch { max, ..as_member("a") }).cursor);
    cluster.hold(|_, _, message| matches!(message, Message::MemberCommit(_)));
    let ids = cursors.map(|cursor| cluster.nodes[node].send(commit("t", "g", &cursor)));
    cluster.deliver_all();
    assert_eq!(cluster.held.len(), 2);
    cluster.hold = None;
    (cluster, node, ids)
}

/// Ends a held RPC in place of its receiver.
fn end_rpc(cluster: &mut Cluster, index: usize, event: impl FnOnce(RpcId) -> PeerEvent) {
    let (node, Action::SendRequest { to, rpc, .. }) = cluster.held.remove(index) else { panic!("no RPC") };
    cluster.in_flight.push_back((node, to, event(rpc)));
    cluster.deliver_all();
}

fn refusal(rpc: RpcId) -> PeerEvent {
    PeerEvent::Response { rpc, message: Message::CommitReply(CommitReply::NotCoordinator { hint: None }) }
}

fn unread(cluster: &mut Cluster, node: usize) -> usize {
    fetch_page(cluster, node, &as_member("a")).values.len()
}

#[test]
fn commit_with_an_unknown_outcome_is_not_repeated() {
    let (mut cluster, node, [_, last]) = with_two_held_commits();
    end_rpc(&mut cluster, 1, |rpc| PeerEvent::RpcFailed { rpc });
    assert_eq!(cluster.await_reply(node, last), failed(Reason::Timeout));
    assert_eq!(unread(&mut cluster, node), 40);
}

#[test]
fn refused_commits_are_repeated_in_order() {
    let (mut cluster, node, ids) = with_two_held_commits();
    end_rpc(&mut cluster, 1, refusal);
    cluster.advance(Duration::from_millis(40));
    end_rpc(&mut cluster, 0, refusal);
    assert_eq!(ids.map(|id| cluster.await_reply(node, id)), [Reply::DONE, Reply::DONE]);
    assert_eq!(unread(&mut cluster, node), 10);
}

#[test]
fn refused_commit_does_not_undo_a_later_one() {
    let (mut cluster, node, ids) = with_two_held_commits();
    end_rpc(&mut cluster, 0, refusal);
    cluster.advance(Duration::from_millis(140));
    cluster.release();
    assert_eq!(ids.map(|id| cluster.await_reply(node, id)), [failed(Reason::NotOwner), Reply::DONE]);
    assert_eq!(unread(&mut cluster, node), 10);
}

#[test]
fn idempotent_query_moves_on_from_a_member_that_does_not_answer() {
    let mut cluster = cluster_with_outsider();
    cluster.hold(|_, _, message| matches!(message, Message::Positions(_)));
    let request = cluster.nodes[OUTSIDER].send(Request::Fetch(Fetch { group: name("g"), ..fetch("t") }));
    cluster.wait_until("the query is sent", |cluster| !cluster.held.is_empty());
    let (_, Action::SendRequest { to: silent, .. }) = cluster.held[0] else { panic!("no RPC") };
    cluster.hold(move |_, to, message| id(to) == silent && matches!(message, Message::Positions(_)));
    end_rpc(&mut cluster, 0, |rpc| PeerEvent::RpcFailed { rpc });
    assert!(matches!(cluster.await_reply(OUTSIDER, request), Reply::Fetched(_)));
}

#[test]
fn coordinator_stops_as_soon_as_its_term_ends() {
    let mut cluster = cluster_with_outsider();
    let old = coordinator(&cluster);
    fetch_page(&mut cluster, (old + 1) % 3, &as_member("a"));
    assert_eq!(cluster.nodes[old].node.gauges().groups, (1, 1));
    cluster.isolate(old);
    cluster.wait_until("it steps down", |cluster| !cluster.nodes[old].node.ctx.raft.leads(FIRST_VNODE));
    assert_eq!(cluster.nodes[old].node.gauges().groups, (0, 0));
}
