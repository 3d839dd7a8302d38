//! Multi-member groups: elections, replication, reads, leadership transfers and partitions.

use types::Term;

use super::harness::{Cluster, index, node, outcome};
use crate::*;

#[test]
fn a_group_elects_one_leader_and_all_apply_the_same() {
    for count in [2, 3, 5] {
        let (mut cluster, leader) = Cluster::with_leader(count);
        for (id, text) in [(1, "a"), (2, "b"), (3, "c")] {
            cluster.propose(leader, id, text);
        }
        assert_eq!(cluster.at(leader).applied(), [("a", Some(1)), ("b", Some(2)), ("c", Some(3))]);
        cluster.assert_applied(&["a", "b", "c"]);
        for id in cluster.others(leader) {
            assert_eq!(cluster.at(id).group.leader(), Some(leader));
        }
    }
}

#[test]
fn follower_refuses_with_a_leader_hint() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = cluster.others(leader)[0];
    cluster.propose(follower, 1, "a");
    let reason = Refusal::NotLeader { leader: Some(leader) };
    assert_eq!(
        outcome(&cluster.at(follower).actions, 1),
        Some(Action::Refused { id: ProposalId(1), reason })
    );
    cluster.at(follower).step(Event::Read { id: ReadId(1) });
    assert!(cluster.at(follower).actions.contains(&Action::ReadRefused { id: ReadId(1), reason }));
}

#[test]
fn isolated_minority_does_not_block_commits_and_catches_up() {
    let (mut cluster, leader) = Cluster::with_leader(5);
    cluster.isolated = cluster.others(leader)[..2].to_vec();
    cluster.propose(leader, 1, "a");
    cluster.assert_applied(&["a"]);
    cluster.isolated.clear();
    cluster.assert_applied(&["a"]);
}

#[test]
fn leader_without_quorum_steps_down_with_unknown_outcomes() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.isolated = vec![leader];
    cluster.propose(leader, 1, "never committed");
    cluster.at(leader).step(Event::Read { id: ReadId(1) });
    assert!(
        !cluster.at(leader).actions.contains(&Action::ReadReady { id: ReadId(1) }),
        "no quorum confirmed the read"
    );
    cluster.ticks(25);
    let old = cluster.at(leader);
    assert_ne!(old.group.role(), Role::Leader);
    assert_eq!(outcome(&old.actions, 1), Some(Action::OutcomeUnknown { id: ProposalId(1) }));
    let refused = |action: &&Action| matches!(action, Action::ReadRefused { id: ReadId(1), .. });
    assert_eq!(old.actions.iter().filter(refused).count(), 1);
    let new = cluster.elect();
    assert_ne!(new, leader);
    cluster.propose(new, 2, "b");
    cluster.isolated.clear();
    cluster.assert_applied(&["b"]);
    // The isolated member did not raise its term, so it does not disrupt the new leader.
    assert_eq!(cluster.leader(), Some(new));
}

#[test]
fn reads_wait_for_a_quorum_and_share_rounds() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    for id in 1..=3 {
        cluster.at(leader).step(Event::Read { id: ReadId(id) });
    }
    let ready = |cluster: &mut Cluster| {
        let is_ready = |action: &&Action| matches!(action, Action::ReadReady { .. });
        cluster.at(leader).actions.iter().filter(is_ready).count()
    };
    assert_eq!(ready(&mut cluster), 0);
    // One round serves the first read, and a second serves those that arrived meanwhile.
    cluster.run_until_idle();
    assert_eq!(ready(&mut cluster), 3);
}

#[test]
fn read_round_is_retried_until_confirmed() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.isolated = cluster.others(leader);
    cluster.at(leader).step(Event::Read { id: ReadId(1) });
    cluster.run_until_idle();
    cluster.isolated.clear();
    cluster.ticks(2);
    assert!(cluster.at(leader).actions.contains(&Action::ReadReady { id: ReadId(1) }));
}

#[test]
fn leadership_transfers_to_the_target() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.propose(leader, 1, "a");
    let next = cluster.others(leader)[1];
    cluster.at(leader).step(Event::Transfer { to: next });
    cluster.propose(leader, 2, "refused while handing over");
    assert_eq!(cluster.leader(), Some(next));
    cluster.propose(next, 3, "b");
    cluster.assert_applied(&["a", "b"]);
    // A transfer to a non-member or to the leader itself is ignored.
    for to in [node(9), next] {
        cluster.at(next).step(Event::Transfer { to });
        cluster.run_until_idle();
    }
    assert_eq!(cluster.leader(), Some(next));
}

#[test]
fn transfer_waits_for_the_outcome_of_proposals_unless_the_disk_hangs() {
    for (count, hangs) in [(2, false), (3, false), (5, false), (3, true)] {
        let (mut cluster, leader) = Cluster::with_leader(count);
        let next = cluster.others(leader)[0];
        cluster.at(leader).propose(1, "a");
        cluster.at(leader).step(Event::Transfer { to: next });
        cluster.stalled = Some(leader);
        cluster.ticks(if hangs { 6 } else { 2 });
        assert_eq!(cluster.leader() == Some(next), hangs);
        cluster.stalled = None;
        cluster.run_until_idle();
        assert_eq!(cluster.leader(), Some(next));
        let outcome = outcome(&cluster.at(leader).actions, 1).unwrap();
        assert_eq!(matches!(outcome, Action::Apply { .. }), !hangs, "{count} voters: {outcome:?}");
        cluster.assert_applied(&["a"]);
    }
}

#[test]
fn proposals_are_refused_during_transfer_to_an_unreachable_member() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let next = cluster.others(leader)[0];
    cluster.isolated = vec![next];
    cluster.propose(leader, 1, "a");
    cluster.at(leader).step(Event::Transfer { to: next });
    cluster.propose(leader, 2, "b");
    let refused = Action::Refused { id: ProposalId(2), reason: Refusal::NotLeader { leader: None } };
    assert_eq!(outcome(&cluster.at(leader).actions, 2), Some(refused));
    // The transfer is abandoned after an election timeout.
    cluster.ticks(11);
    cluster.propose(leader, 3, "c");
    assert!(matches!(outcome(&cluster.at(leader).actions, 3), Some(Action::Apply { .. })));
}

#[test]
fn a_member_that_restarts_catches_up_and_leads_only_in_a_later_term() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.propose(leader, 1, "a");
    let term = cluster.at(leader).group.term();
    cluster.restart(leader);
    assert_eq!((cluster.at(leader).group.role(), cluster.at(leader).group.term()), (Role::Follower, term));
    for (id, text) in [(2, "b"), (3, "c")] {
        let leader = cluster.elect();
        assert!(cluster.at(leader).group.term() > term);
        cluster.propose(leader, id, text);
    }
    cluster.assert_applied(&["a", "b", "c"]);
}

#[test]
fn group_survives_a_full_restart() {
    let (mut cluster, leader) = Cluster::with_leader(5);
    cluster.propose(leader, 1, "a");
    cluster.ticks(3);
    for number in 1..=5 {
        cluster.restart(node(number));
    }
    let leader = cluster.elect();
    cluster.propose(leader, 2, "b");
    cluster.assert_applied(&["a", "b"]);
}

#[test]
fn uncommitted_entry_is_overwritten_by_the_new_leader() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.isolated = vec![leader];
    cluster.propose(leader, 1, "lost");
    assert_eq!(cluster.at(leader).stored.entries.last().unwrap().index, index(3));
    cluster.restart(leader);
    let new = cluster.elect();
    cluster.propose(new, 2, "b");
    cluster.isolated.clear();
    cluster.assert_applied(&["b"]);
    let old_leader_log = cluster.at(leader).stored.entries.clone();
    let new_leader_log = cluster.at(new).stored.entries.clone();
    assert_eq!(old_leader_log, new_leader_log);
}

#[test]
fn a_group_that_is_idle_writes_nothing() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.propose(leader, 1, "a");
    cluster.ticks(3);
    let writes: Vec<_> = (1..=3).map(|number| cluster.at(node(number)).stored.hard_state).collect();
    for _ in 0..50 {
        for id in (1..=3).map(node) {
            cluster.at(id).step(Event::Tick);
            assert!(cluster.at(id).pending_writes.is_empty());
        }
        cluster.run_until_idle();
    }
    let now: Vec<_> = (1..=3).map(|number| cluster.at(node(number)).stored.hard_state).collect();
    assert_eq!(now, writes);
}

#[test]
fn isolated_member_does_not_increase_its_term() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let isolated = cluster.others(leader)[0];
    let term = cluster.at(leader).group.term();
    cluster.isolated = vec![isolated];
    cluster.ticks(200);
    assert_eq!(cluster.at(isolated).group.term(), term, "pre-votes do not raise the term");
    cluster.isolated.clear();
    cluster.ticks(20);
    assert_eq!((cluster.leader(), cluster.at(leader).group.term()), (Some(leader), term));
    assert!(term < Term(6), "the election took only a few terms");
}

#[test]
fn a_member_sees_the_progress_of_others() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.propose(leader, 1, "a");
    let last = cluster.at(leader).group.applied();
    let peers: Vec<PeerView> = cluster.at(leader).group.peers().collect();
    assert_eq!(peers.len(), 2);
    assert!(
        peers.iter().all(|peer| peer.matched == last && peer.is_active && peer.role == MemberRole::Voter)
    );
}
