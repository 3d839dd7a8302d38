//! Membership changes.

use types::{NodeId, Term};

use super::harness::{Cluster, Node, node, outcome, settings};
use crate::*;

fn refused(cluster: &mut Cluster, at: types::NodeId, id: u64) -> Option<Refusal> {
    match outcome(&cluster.at(at).actions, id) {
        Some(Action::Refused { reason, .. }) => Some(reason),
        _ => None,
    }
}

#[test]
fn group_grows_to_three_and_outlives_its_first_member() {
    let (mut cluster, first) = Cluster::with_leader(1);
    cluster.propose(first, 1, "a");
    for number in [2, 3] {
        cluster.reconfigure(first, 10 * number as u64, Change::AddLearner(node(number)));
        cluster.join(number, first);
        assert_eq!(cluster.at(node(number)).group.role(), Role::Learner);
        assert_eq!(cluster.at(node(number)).texts(), ["a"]);
        cluster.reconfigure(first, 10 * number as u64 + 1, Change::Promote(node(number)));
        assert_eq!(cluster.at(node(number)).group.role(), Role::Follower);
    }
    assert_eq!(cluster.at(first).group.members().voters().count(), 3);
    cluster.at(first).step(Event::Transfer { to: node(2) });
    cluster.run_until_idle();
    let leader = cluster.elect();
    cluster.reconfigure(leader, 40, Change::Remove(first));
    assert!(matches!(outcome(&cluster.at(leader).actions, 40), Some(Action::MembersChanged { .. })));
    cluster.nodes.remove(&first);
    cluster.propose(leader, 41, "b");
    cluster.assert_applied(&["a", "b"]);
    for id in [node(2), node(3)] {
        assert_eq!(cluster.at(id).group.members().len(), 2);
    }
}

#[test]
fn invalid_changes_are_refused_with_a_reason() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let other = cluster.others(leader)[0];
    for (id, change, reason) in [
        (1, Change::AddLearner(other), InvalidChange::AlreadyMember),
        (2, Change::Promote(other), InvalidChange::AlreadyVoter),
        (3, Change::Promote(node(9)), InvalidChange::NoSuchMember),
        (4, Change::Remove(node(9)), InvalidChange::NoSuchMember),
        (5, Change::Remove(leader), InvalidChange::IsLeader),
    ] {
        cluster.reconfigure(leader, id, change);
        assert_eq!(refused(&mut cluster, leader, id), Some(Refusal::InvalidChange(reason)));
    }
    cluster.reconfigure(other, 6, Change::AddLearner(node(9)));
    assert_eq!(refused(&mut cluster, other, 6), Some(Refusal::NotLeader { leader: Some(leader) }));
    // Node 9 is not running, so it cannot catch up.
    cluster.reconfigure(leader, 7, Change::AddLearner(node(9)));
    cluster.reconfigure(leader, 8, Change::Promote(node(9)));
    assert_eq!(refused(&mut cluster, leader, 8), Some(Refusal::InvalidChange(InvalidChange::NotCaughtUp)));
    let (mut cluster, leader) = Cluster::with_leader(1);
    cluster.reconfigure(leader, 1, Change::Remove(leader));
    assert_eq!(refused(&mut cluster, leader, 1), Some(Refusal::InvalidChange(InvalidChange::LastVoter)));
}

#[test]
fn one_change_at_a_time() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let add = |number| Change::AddLearner(node(number));
    cluster.at(leader).step(Event::Reconfigure { id: ProposalId(1), change: add(8) });
    cluster.at(leader).step(Event::Reconfigure { id: ProposalId(2), change: add(9) });
    cluster.run_until_idle();
    assert_eq!(refused(&mut cluster, leader, 2), Some(Refusal::Busy));
    cluster.reconfigure(leader, 3, add(9));
    let members = cluster.at(leader).group.members().clone();
    assert_eq!(members.learners().map(|member| member.replica.0).collect::<Vec<_>>(), [4, 5]);
}

#[test]
fn transferring_leader_refuses_proposals_without_a_leader_hint() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let next = cluster.others(leader)[0];
    cluster.at(leader).step(Event::Transfer { to: next });
    assert!(cluster.at(leader).group.is_transferring_leadership());
    cluster.at(leader).propose(1, "a");
    assert_eq!(refused(&mut cluster, leader, 1), Some(Refusal::NotLeader { leader: None }));
    cluster.run_until_idle();
    assert!(!cluster.at(leader).group.is_transferring_leadership());
    assert_eq!(cluster.elect(), next);
    cluster.assert_applied(&[]);
}

#[test]
fn learner_does_not_count_towards_quorums() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.reconfigure(leader, 1, Change::AddLearner(node(4)));
    cluster.join(4, leader);
    cluster.isolated = cluster.others(leader).into_iter().filter(|id| *id != node(4)).collect();
    cluster.propose(leader, 2, "a");
    cluster.at(leader).step(Event::Read { id: ReadId(1) });
    cluster.run_until_idle();
    assert_eq!(outcome(&cluster.at(leader).actions, 2), None, "the leader and a learner are not a quorum");
    assert!(!cluster.at(leader).actions.contains(&Action::ReadReady { id: ReadId(1) }));
    cluster.ticks(60);
    assert_eq!(cluster.at(node(4)).group.role(), Role::Learner);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn rejoined_node_ignores_messages_for_its_old_replica() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let removed = cluster.others(leader)[0];
    let first = cluster.at(removed).group.replica();
    cluster.propose(leader, 1, "a");
    cluster.at(leader).propose(2, "b");
    let delayed: Vec<_> = cluster.at(leader).sent.iter().filter(|(to, _)| *to == removed).cloned().collect();
    assert!(!delayed.is_empty());
    cluster.run_until_idle();
    cluster.nodes.remove(&removed);
    cluster.reconfigure(leader, 3, Change::Remove(removed));
    cluster.reconfigure(leader, 4, Change::AddLearner(removed));
    let (second, _) = cluster.at(leader).group.members().of_node(removed).unwrap();
    assert!(second > first);
    let mut rejoined =
        Node::new(Config { replica: Some(second), node: removed, ..settings(1) }, Recovered::default());
    rejoined.step(Event::Start);
    for (_, message) in delayed {
        rejoined.step(Event::Receive(message));
    }
    assert!(rejoined.sent.is_empty() && rejoined.pending_writes.is_empty());
    cluster.nodes.insert(removed, rejoined);
    cluster.assert_applied(&["a", "b"]);
}

#[test]
fn a_leader_that_was_removed_stops_leading() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    // The next leader removes the old one; the old one is elected again with that entry in its log.
    let next = cluster.others(leader)[0];
    cluster.at(leader).step(Event::Transfer { to: next });
    cluster.run_until_idle();
    assert_eq!(cluster.elect(), next);
    cluster.at(next).step(Event::Reconfigure { id: ProposalId(1), change: Change::Remove(leader) });
    // Only the member being removed receives the entry, so it wins the next election.
    let sent: Vec<_> = cluster.at(next).sent.drain(..).collect();
    for (to, message) in sent.into_iter().filter(|(to, _)| *to == leader) {
        cluster.deliver(next, to, message);
    }
    cluster.at(leader).write_all();
    cluster.isolated = vec![next];
    assert_eq!(cluster.elect_any(), leader);
    cluster.ticks(1);
    assert_ne!(cluster.at(leader).group.role(), Role::Leader);
    assert_eq!(cluster.at(leader).group.members().of_node(leader), None);
    cluster.isolated.clear();
    let new_leader = cluster.elect();
    assert_ne!(new_leader, leader);
    cluster.propose(new_leader, 2, "a");
    assert_eq!(cluster.at(new_leader).texts(), ["a"]);
}

#[test]
fn members_survive_restarts() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.reconfigure(leader, 1, Change::AddLearner(node(4)));
    cluster.join(4, leader);
    cluster.reconfigure(leader, 2, Change::Promote(node(4)));
    let members = cluster.at(leader).group.members().clone();
    for number in 1..=4 {
        cluster.restart(node(number));
    }
    let leader = cluster.elect();
    cluster.propose(leader, 3, "a");
    cluster.assert_applied(&["a"]);
    for number in 1..=4 {
        assert_eq!(*cluster.at(node(number)).group.members(), members);
    }
}

#[test]
fn removed_replica_may_forget_once_a_quorum_persisted_the_removal() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let removed = cluster.others(leader)[0];
    let remaining = cluster.others(leader)[1];
    let replica = cluster.at(removed).group.replica();
    assert!(!cluster.at(leader).group.may_forget(replica), "it is a member");
    // The remaining follower misses the removal.
    cluster.isolated = vec![remaining];
    cluster.reconfigure(leader, 1, Change::Remove(removed));
    assert!(matches!(outcome(&cluster.at(leader).actions, 1), Some(Action::MembersChanged { .. })));
    assert!(!cluster.at(leader).group.may_forget(replica), "the other two may need its vote");
    cluster.isolated.clear();
    cluster.ticks(3);
    assert!(cluster.at(leader).group.may_forget(replica));
    assert!(!cluster.at(remaining).group.may_forget(replica), "only a leader knows");
    assert!(!cluster.at(leader).group.may_forget(ReplicaId(77)), "this id may still be allocated");
    // After a restart, the remaining members make progress without the removed one.
    cluster.nodes.remove(&removed);
    for id in [leader, remaining] {
        cluster.restart(id);
    }
    let leader = cluster.elect();
    cluster.propose(leader, 2, "a");
    cluster.assert_applied(&["a"]);
}

#[test]
fn group_shrunk_to_one_survives_a_restart() {
    let (mut cluster, leader) = Cluster::with_leader(2);
    let removed = cluster.others(leader)[0];
    cluster.reconfigure(leader, 1, Change::Remove(removed));
    let replica = cluster.at(removed).group.replica();
    assert!(cluster.at(leader).group.may_forget(replica));
    cluster.nodes.remove(&removed);
    cluster.restart(leader);
    cluster.run_until_idle();
    assert!(cluster.at(leader).group.is_ready(), "a sole voter needs no votes");
}

/// Regression setup: a promoted learner has the longest log, but the leader dies before telling it that the
/// promotion committed. It used to reject all vote requests and never campaign itself.
fn promoted_but_unaware() -> (Cluster, NodeId, NodeId) {
    let (mut cluster, leader) = Cluster::with_leader(2);
    let other = cluster.others(leader)[0];
    let learner = node(3);
    cluster.reconfigure(leader, 1, Change::AddLearner(learner));
    cluster.join(3, leader);
    let send = |cluster: &mut Cluster, from: NodeId, recipients: &[NodeId]| {
        cluster.at(from).write_all();
        for (to, message) in std::mem::take(&mut cluster.at(from).sent) {
            if recipients.contains(&to) {
                cluster.deliver(from, to, message);
            }
        }
    };
    cluster.at(leader).step(Event::Reconfigure { id: ProposalId(2), change: Change::Promote(learner) });
    send(&mut cluster, leader, &[other, learner]);
    cluster.at(leader).propose(3, "late");
    send(&mut cluster, leader, &[learner]);
    send(&mut cluster, other, &[leader]);
    // The other voter learns the commit index from a heartbeat.
    send(&mut cluster, leader, &[]);
    (0..5).for_each(|_| cluster.at(leader).step(Event::Tick));
    send(&mut cluster, leader, &[other]);
    send(&mut cluster, learner, &[]);
    send(&mut cluster, other, &[]);
    assert_eq!(cluster.at(other).group.members().voters().count(), 3);
    assert_eq!(cluster.at(learner).group.role(), Role::Learner);
    cluster.nodes.remove(&leader);
    (cluster, other, learner)
}

#[test]
fn voter_learns_of_its_promotion_from_a_vote_request() {
    let (mut cluster, _, learner) = promoted_but_unaware();
    let leader = cluster.elect();
    assert_eq!(leader, learner, "the promoted learner has the longer log");
    cluster.propose(leader, 4, "a");
    cluster.assert_applied(&["late", "a"]);
}

/// The candidate is in a later term, as if its first real vote request had been lost.
#[test]
fn voter_learns_of_its_promotion_from_a_later_term() {
    let (mut cluster, other, learner) = promoted_but_unaware();
    let term = cluster.at(other).group.term();
    cluster.at(other).stored.hard_state.term = Term(term.0 + 3);
    cluster.restart(other);
    let leader = cluster.elect();
    assert_eq!(leader, learner);
    cluster.propose(leader, 4, "a");
    cluster.assert_applied(&["late", "a"]);
}
