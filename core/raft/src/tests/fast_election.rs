//! Fast elections after the leader is reported unreachable.

use types::{NodeId, Term};

use super::harness::{Cluster, node};
use crate::{Event, Role};

/// Longer than any stagger in a small group, but shorter than the election timeout.
const FAST_TICKS: u32 = 6;

/// Reports the leader as unreachable to the `notified` members, then ticks once.
fn tick(cluster: &mut Cluster, notified: &[NodeId]) {
    for id in notified {
        cluster.at(*id).step(Event::LeaderUnreachable);
    }
    cluster.tick();
}

fn term(cluster: &mut Cluster, id: NodeId) -> Term {
    cluster.at(id).group.term()
}

#[test]
fn unreachable_leader_is_replaced_immediately_by_the_first_voter() {
    for count in [3, 5] {
        let (mut cluster, old_leader) = Cluster::with_leader(count);
        let before = term(&mut cluster, old_leader);
        cluster.isolated.push(old_leader);
        let others = cluster.others(old_leader);
        tick(&mut cluster, &others);
        assert_eq!(cluster.leader(), Some(others[0]), "of {count}");
        assert_eq!(term(&mut cluster, others[0]), Term(before.0 + 1));
    }
}

#[test]
fn candidate_retries_until_its_peer_is_notified() {
    let (mut cluster, old_leader) = Cluster::with_leader(3);
    cluster.isolated.push(old_leader);
    let others = cluster.others(old_leader);
    // The other follower ignores the pre-vote while it believes that the leader is alive.
    tick(&mut cluster, &others[..1]);
    assert_eq!(cluster.leader(), None);
    assert_eq!(cluster.at(others[0]).group.role(), Role::Candidate);
    cluster.at(others[1]).step(Event::Unreachable(old_leader));
    (1..FAST_TICKS).for_each(|_| tick(&mut cluster, &others));
    assert!(others.contains(&cluster.leader().unwrap()));
}

/// The first member retries just as the second starts to campaign, so each gets only its own vote.
#[test]
fn split_vote_is_resolved_quickly() {
    let (mut cluster, old_leader) = Cluster::with_leader(3);
    let before = term(&mut cluster, old_leader);
    let others = cluster.others(old_leader);
    cluster.isolated = vec![old_leader, others[0]];
    tick(&mut cluster, &others);
    cluster.isolated = vec![old_leader];
    (0..2).for_each(|_| tick(&mut cluster, &others));
    assert!(cluster.leader().is_none() && others.iter().all(|id| term(&mut cluster, *id) > before));
    (0..FAST_TICKS).for_each(|_| tick(&mut cluster, &others));
    assert!(others.contains(&cluster.leader().unwrap()));
}

#[test]
fn next_voter_campaigns_if_the_first_is_also_unreachable() {
    let (mut cluster, old_leader) = Cluster::with_leader(5);
    let others = cluster.others(old_leader);
    cluster.isolated.extend([old_leader, others[0]]);
    (0..FAST_TICKS).for_each(|_| tick(&mut cluster, &others[1..]));
    assert!(others[1..].contains(&cluster.leader().unwrap()));
}

#[test]
fn lagging_candidate_yields_to_an_up_to_date_one() {
    let (mut cluster, old_leader) = Cluster::with_leader(3);
    let others = cluster.others(old_leader);
    cluster.isolated.push(others[0]);
    cluster.propose(old_leader, 1, "x");
    cluster.isolated = vec![old_leader];
    (0..FAST_TICKS).for_each(|_| tick(&mut cluster, &others));
    assert_eq!(cluster.leader(), Some(others[1]));
}

#[test]
fn false_report_does_not_disrupt_the_leader() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let before = term(&mut cluster, leader);
    let others = cluster.others(leader);
    cluster.isolated.push(others[0]);
    (0..40).for_each(|_| tick(&mut cluster, &others[..1]));
    cluster.isolated.clear();
    // The member still cannot reach the leader, but can reach the other follower.
    let campaign = |cluster: &mut Cluster| {
        cluster.at(others[0]).step(Event::LeaderUnreachable);
        cluster.at(others[0]).step(Event::Tick);
        let sent = std::mem::take(&mut cluster.at(others[0]).sent);
        let sent_count = sent.len();
        for (to, message) in sent.into_iter().filter(|(to, _)| *to != leader) {
            cluster.deliver(others[0], to, message);
        }
        cluster.run_until_idle();
        sent_count
    };
    assert!((0..FAST_TICKS).map(|_| campaign(&mut cluster)).sum::<usize>() > 0);
    assert_eq!((cluster.leader(), term(&mut cluster, leader)), (Some(leader), before));
    cluster.ticks(3);
    assert_eq!(cluster.at(others[0]).group.leader(), Some(leader));
    // The report has expired, so the normal election timeout applies again.
    cluster.ticks(30);
    assert_eq!((cluster.leader(), term(&mut cluster, leader)), (Some(leader), before));
    assert_eq!(cluster.at(others[0]).group.last_known_leader(), Some(leader));
}

#[test]
fn no_fast_election_without_a_known_leader() {
    let mut cluster = Cluster::bootstrapped(3);
    let all = [node(1), node(2), node(3)];
    (0..FAST_TICKS).for_each(|_| tick(&mut cluster, &all));
    assert_eq!(cluster.leader(), None);
    assert!(all.iter().all(|id| cluster.nodes[id].group.last_known_leader().is_none()));
}
