//! Creating the default users while proposals get lost.

use peer::Message;
use peer::message::{ProposeRefusal, ProposeReply};

use super::*;

const USER: &str = "late";

/// Restarts a follower with one more default user, and holds its proposal. Returns the follower.
fn with_held_proposal() -> (Cluster, usize) {
    let mut cluster = Cluster::with_nodes(3);
    let node = (cluster.leader(CLUSTER).unwrap() + 1) % 3;
    let user = SeedUser { name: USER.into(), hash: "$own$".into(), permissions: Permissions::default() };
    cluster.nodes[node].config.seed_users.push(user);
    cluster.hold(|_, _, message| {
        matches!(message, Message::Propose(it) if it.command.windows(5).any(|bytes| bytes == b"$own$"))
    });
    cluster.restart(node);
    cluster.wait_until("the node proposes the user", |cluster| !cluster.held.is_empty());
    (cluster, node)
}

/// Waits for the user. Returns how often the node reported creating it, and how many warnings it logged.
fn outcome(cluster: &mut Cluster, node: usize) -> (usize, usize) {
    cluster.hold = None;
    cluster.wait_until("the user exists", |cluster| {
        cluster.nodes.iter().all(|it| it.ready && it.node.ctx.meta.cluster().user(USER).is_some())
    });
    cluster.advance(Duration::from_secs(15));
    let TestBroker { seeded, log_events, .. } = &cluster.nodes[node];
    let warnings = log_events.iter().filter(|event| matches!(event, LogEvent::SeedFailed { .. }));
    (seeded.iter().filter(|user| *user == USER).count(), warnings.count())
}

#[test]
fn lost_proposal_is_retried_without_a_warning() {
    for reply in [ProposeReply::Unknown, ProposeReply::Refused(ProposeRefusal::Overloaded)] {
        let (mut cluster, node) = with_held_proposal();
        cluster.answer_proposal(reply);
        assert!(!cluster.nodes[node].ready);
        assert_eq!(outcome(&mut cluster, node), (1, 0));
    }
}

/// Otherwise a generated administrator password would never reach the operator.
#[test]
fn user_is_reported_if_a_proposal_with_an_unknown_outcome_commits() {
    let (mut cluster, node) = with_held_proposal();
    cluster.answer_proposal(ProposeReply::Unknown);
    cluster.release();
    assert_eq!(outcome(&mut cluster, node), (1, 0));
}

#[test]
fn user_that_another_node_created_is_not_reported() {
    let (mut cluster, node) = with_held_proposal();
    let change = NewPassword::Create { username: USER.into(), permissions: Permissions::default() };
    let request = Request::SetPassword { change, hash: "$other$".into() };
    assert_eq!(cluster.call((node + 1) % 3, request), Reply::DONE);
    cluster.answer_proposal(ProposeReply::Unknown);
    assert_eq!(outcome(&mut cluster, node), (0, 0));
}

#[test]
fn retries_continue_after_startup_stops_waiting() {
    let (mut cluster, node) = with_held_proposal();
    cluster.wait_until("the node serves", |cluster| cluster.nodes[node].ready);
    assert_eq!(cluster.held.len(), 1, "one proposal is in flight at a time");
    assert_eq!(outcome(&mut cluster, node), (1, 1));
}
