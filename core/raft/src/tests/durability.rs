//! Checks that no message reveals state before it is durable.

use super::harness::{Cluster, Node, node, settings};
use crate::*;

/// Three members of a new group, before any message is delivered.
fn initial_members() -> Vec<Node> {
    let voters: Vec<_> = (1..=3).map(node).collect();
    let config = |number| Config { voters: voters.clone(), ..settings(number) };
    let mut nodes: Vec<Node> =
        (1..=3).map(|number| Node::new(config(number), Recovered::default())).collect();
    for node in &mut nodes {
        node.step(Event::Start);
    }
    nodes
}

fn tick_until_candidate(node: &mut Node) {
    for _ in 0..50 {
        node.step(Event::Tick);
        if node.group.role() == Role::Candidate {
            return;
        }
    }
    panic!("the member never campaigned");
}

#[test]
fn no_vote_request_before_bootstrap_is_durable() {
    let mut node = initial_members().remove(0);
    tick_until_candidate(&mut node);
    assert!(node.sent.is_empty());
    node.write_one();
    assert_eq!(node.sent.len(), 2);
}

#[test]
fn votes_are_requested_and_granted_after_the_term_is_durable() {
    let mut nodes = initial_members();
    nodes.iter_mut().for_each(Node::write_all);
    let [candidate, voter, _] = &mut nodes[..] else { panic!("there are three") };
    tick_until_candidate(candidate);
    // A pre-vote needs no write.
    let (_, request) = candidate.sent.pop_front().unwrap();
    assert!(matches!(request.body, Body::Vote { pre: true, .. }));
    voter.step(Event::Receive(request));
    assert!(voter.pending_writes.is_empty());
    let (_, pre_vote) = voter.sent.pop_front().unwrap();
    candidate.sent.clear();
    candidate.step(Event::Receive(pre_vote));
    // The request reveals the candidate's term and its vote for itself.
    assert_eq!((candidate.pending_writes.len(), candidate.sent.len()), (1, 0));
    candidate.write_one();
    let (_, request) = candidate.sent.pop_front().unwrap();
    assert!(matches!(request.body, Body::Vote { pre: false, .. }));
    candidate.sent.clear();
    voter.step(Event::Receive(request.clone()));
    assert_eq!((voter.pending_writes.len(), voter.sent.len()), (1, 0));
    assert_eq!(voter.pending_writes[0].hard_state.term, request.term);
    assert!(voter.pending_writes[0].hard_state.voted_for.is_some());
    voter.write_one();
    let (_, vote) = voter.sent.pop_front().unwrap();
    assert!(matches!(vote.body, Body::VoteReply { pre: false, granted: true, .. }));
    candidate.step(Event::Receive(vote));
    assert_eq!(candidate.group.role(), Role::Leader);
    // The leader sends entries in parallel with its own write.
    assert_eq!((candidate.pending_writes.len(), candidate.sent.len()), (1, 2));
}

#[test]
fn only_durable_entries_count_towards_the_quorum() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = cluster.others(leader)[0];
    cluster.at(leader).propose(1, "a");
    let sent: Vec<_> = cluster.at(leader).sent.drain(..).collect();
    let (_, append) = sent.into_iter().find(|(to, _)| *to == follower).unwrap();
    cluster.at(follower).step(Event::Receive(append));
    assert!(cluster.at(follower).sent.is_empty(), "the entry is not durable on the follower yet");
    cluster.at(follower).write_one();
    let (_, reply) = cluster.at(follower).sent.pop_front().unwrap();
    cluster.at(leader).step(Event::Receive(reply));
    assert_eq!(cluster.at(leader).applied(), [], "one replica of three; the leader's write is in flight");
    cluster.at(leader).write_one();
    assert_eq!(cluster.at(leader).applied(), [("a", Some(1))]);
}

#[test]
fn followers_commit_but_the_leader_applies_after_its_own_write() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.at(leader).propose(1, "a");
    for (to, message) in std::mem::take(&mut cluster.at(leader).sent) {
        cluster.at(to).step(Event::Receive(message));
        cluster.at(to).write_all();
        for (_, message) in std::mem::take(&mut cluster.at(to).sent) {
            cluster.at(leader).step(Event::Receive(message));
        }
    }
    let commit = cluster.at(leader).group.commit();
    assert_eq!(commit, cluster.at(leader).pending_writes[0].entries[0].index, "two of three have it");
    assert_eq!(cluster.at(leader).applied(), []);
    cluster.at(leader).write_one();
    assert_eq!(cluster.at(leader).applied(), [("a", Some(1))]);
}

#[test]
fn sole_voter_sends_nothing_before_its_term_is_durable() {
    // With one voter and one learner, the voter wins without requesting votes.
    let (mut cluster, voter) = Cluster::with_leader(1);
    cluster.reconfigure(voter, 1, Change::AddLearner(node(2)));
    cluster.join(2, voter);
    cluster.restart(voter);
    let leader = cluster.at(voter);
    assert_eq!(leader.group.role(), Role::Candidate);
    assert!(leader.sent.is_empty(), "a restart could use the term again");
    leader.write_one();
    assert_eq!(leader.group.role(), Role::Leader);
    assert!(!leader.sent.is_empty());
    cluster.assert_applied(&[]);
}

#[test]
fn every_write_carries_the_commit_index() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    for id in 1..5 {
        cluster.propose(leader, id, "x");
        let stored = &cluster.at(leader).stored;
        let last = stored.entries.last().unwrap().index;
        assert_eq!(stored.hard_state.commit.0, last.0 - 1, "the commit index at the time of the write");
    }
}
