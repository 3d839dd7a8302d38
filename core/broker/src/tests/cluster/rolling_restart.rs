//! Consumer groups while nodes shut down gracefully and the coordinator changes.

use wire::request::NodeChange;

use super::members::{
    MEMBERS, as_member, cluster_with_four_ranges, consume_round, coordinator, fetch_page, join, numbers,
    produce_numbered,
};
use super::*;

impl Cluster {
    /// Shuts a node down gracefully and disconnects it.
    fn shut_down(&mut self, node: usize) {
        self.nodes[node].step(Event::Shutdown);
        self.advance(Duration::from_millis(100));
        self.isolate(node);
        self.deliver_all();
    }

    /// The records that the members receive, without committing. A range with two owners yields duplicates.
    fn peek_all(&mut self, members: &[(usize, &'static str)]) -> Vec<usize> {
        let pages = members.iter().map(|(node, member)| fetch_page(self, *node, &as_member(member)));
        numbers(&pages.collect::<Vec<_>>())
    }
}

#[test]
fn each_record_reaches_one_member_exactly_once_within_two_seconds() {
    // The pause decides where commits fall among the new coordinator's heartbeats and first assignment.
    [140, 300, 560].map(Duration::from_millis).into_iter().for_each(restart_each_node_under_load);
}

fn restart_each_node_under_load(pause: Duration) {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let mut members = MEMBERS;
    let mut next = 0;
    join(&mut cluster, &members);
    let mut run_load = |cluster: &mut Cluster, via: usize, members: &[(usize, &'static str)]| {
        for _ in 0..10 {
            let sent_at = cluster.nodes[via].now;
            let batch = next..next + 20;
            next = batch.end;
            produce_numbered(cluster, via, batch.clone());
            assert_eq!(numbers(&consume_round(cluster, members)), batch.collect::<Vec<_>>());
            let delay = cluster.nodes[via].now.since(sent_at);
            assert!(delay < Duration::from_secs(2), "{delay:?}");
            cluster.advance(pause);
        }
    };
    let first = coordinator(&cluster);
    for node in (first..first + 3).map(|node| node % 3) {
        let other = (node + 1) % 3;
        cluster.shut_down(node);
        members.iter_mut().filter(|(at, _)| *at == node).for_each(|(at, _)| *at = other);
        run_load(&mut cluster, other, &members);
        cluster.restart(node);
        run_load(&mut cluster, other, &members);
    }
}

#[test]
fn busy_members_of_a_stopped_coordinator_keep_their_ranges() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let stopped = coordinator(&cluster);
    let survivor = [((stopped + 1) % 3, "a")];
    join(&mut cluster, &[survivor[0], (stopped, "b"), (stopped, "c")]);
    produce_numbered(&mut cluster, 0, 0..40);
    let before = cluster.peek_all(&survivor);
    assert!(before.len() < 40);
    cluster.shut_down(stopped);
    cluster.advance(Duration::from_secs(10));
    assert_eq!(cluster.peek_all(&survivor), before);
}

/// No connection closes, and no periodic heartbeat is due, so only the announcement makes proxies report.
#[test]
fn no_range_has_two_owners_after_a_leadership_transfer() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let first = coordinator(&cluster);
    join(&mut cluster, &MEMBERS);
    produce_numbered(&mut cluster, 0, 0..40);
    cluster.call(first, operator::change_node(first, NodeChange::Shrink, false));
    for _ in 0..60 {
        cluster.advance(Duration::from_millis(100));
        assert_eq!(cluster.peek_all(&MEMBERS), (0..40).collect::<Vec<_>>());
    }
    assert_ne!(coordinator(&cluster), first);
}

#[test]
fn returning_leader_coordinates_while_it_recovers_its_replicas() {
    let mut cluster = cluster_with_four_ranges(OnDisk);
    let node = coordinator(&cluster);
    let members = [((node + 1) % 3, "a"), ((node + 2) % 3, "b")];
    cluster.shut_down(node);
    produce_numbered(&mut cluster, members[0].0, 0..40);
    cluster.restart_without_recovery(node);
    // The store's recovery never finishes.
    cluster.nodes[node].log.jobs.clear();
    // With a balance delay, the leadership would wait until the node has settled.
    for broker in &mut cluster.nodes {
        broker.node.ctx.rt.config.set_balance_delay(Duration::ZERO);
    }
    cluster.wait_until("the leadership returns", |cluster| cluster.leader(FIRST_VNODE) == Some(node));
    let since = cluster.nodes[node].now;
    join(&mut cluster, &members);
    // Polling again releases the ranges that moved to the second member.
    join(&mut cluster, &members[..1]);
    assert_eq!(numbers(&consume_round(&mut cluster, &members)), (0..40).collect::<Vec<_>>());
    assert!(!cluster.nodes[node].ready && cluster.nodes[node].now.since(since) < Duration::from_millis(2500));
}
