//! Retention and orphan collection with replicated segments.

use super::*;
use crate::api::maintenance_config::LogEvent as MaintenanceEvent;

/// Three nodes that put every record in its own segment and retain it for `age`.
fn cluster_with_retention(age: Duration) -> Cluster {
    let age = u64::try_from(age.as_millis()).unwrap();
    let configure = move |config: &mut Config| {
        config.segment_bytes = 1;
        config.retention.interval = Duration::from_secs(1);
        config.set("retention.ms", age);
        config.orphan_sweep.interval = Duration::from_secs(1);
        config.orphan_sweep.min_age = Duration::from_secs(2);
    };
    let mut cluster = Cluster::new_with(configure);
    for at in 1..3 {
        cluster.nodes.push(TestBroker::started(cluster.nodes[0].backend(), |config| {
            set_identity(config, at);
            config.bootstrap = BootstrapMode::Join;
            configure(config);
        }));
        (0..at).for_each(|other| cluster.connect(other, at));
    }
    cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
    cluster.wait_until("the Raft groups have three voters", |cluster| {
        [CLUSTER, FIRST_VNODE].iter().all(|group| cluster.voters(*group) == 3)
    });
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster
}

impl Cluster {
    /// The number of sealed segments of `t` in `node`'s metadata.
    fn sealed(&self, node: usize) -> usize {
        self.segments(node, "t").iter().filter(|(_, segment_meta)| !segment_meta.is_active()).count()
    }

    /// The total number of replicas on all nodes.
    fn replica_count(&self) -> usize {
        self.nodes.iter().map(|node| node.node.ctx.replicas.store().replicas().count()).sum()
    }

    fn count_events(&self, node: usize, filter: impl Fn(&MaintenanceEvent) -> bool) -> usize {
        let is_match = |log_event: &&LogEvent| matches!(log_event, LogEvent::Maintenance(log_event) if filter(log_event));
        self.nodes[node].log_events.iter().filter(is_match).count()
    }
}

#[test]
fn expired_segments_are_deleted_on_every_node() {
    let mut cluster = cluster_with_retention(Duration::from_secs(20));
    for value in ["a", "b", "c"] {
        assert_eq!(cluster.call(0, produce("t", &[value])), produced(1));
    }
    cluster.wait_until("all are sealed", |cluster| cluster.sealed(0) == 3);
    cluster.advance(Duration::from_secs(5));
    assert!(cluster.sealed(0) == 3 && cluster.replica_count() >= 3, "no segment is old enough");
    cluster.wait_until("all have expired", |cluster| (0..3).all(|node| cluster.sealed(node) == 0));
    cluster.wait_until("no replica is left", |cluster| cluster.replica_count() == 0);
    let expired = |log_event: &MaintenanceEvent| matches!(log_event, MaintenanceEvent::SegmentExpired { .. });
    let logged: usize = (0..3).map(|node| cluster.count_events(node, expired)).sum();
    assert_eq!(logged, 3, "once, by the leader of its vnode");
}

/// A leader must confirm that its policies are current before it expires anything.
#[test]
fn isolated_leader_expires_nothing_and_collects_orphans_later() {
    let mut cluster = cluster_with_retention(Duration::from_secs(30));
    for value in ["a", "b", "c"] {
        assert_eq!(cluster.call(0, produce("t", &[value])), produced(1));
    }
    cluster.wait_until("all segments are sealed and fully replicated", |cluster| {
        cluster.sealed(0) == 3 && cluster.replica_count() == 9
    });
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.isolate(leader);
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    cluster.wait_until("the other nodes expire the segments", |cluster| {
        others.iter().all(|node| cluster.sealed(*node) == 0)
    });
    assert_eq!(cluster.sealed(leader), 3, "the isolated leader expires nothing");
    let replicas = cluster.nodes[leader].node.ctx.replicas.store().replicas().count();
    assert_eq!(replicas, 3, "the isolated leader removes nothing");
    // Add enough entries that the old leader catches up by snapshot.
    for _ in 0..25 {
        assert_eq!(cluster.call(others[0], create("t")), Reply::Failed(Reason::AlreadyExists));
    }
    cluster.reconnect(leader);
    cluster.wait_until("the orphan replicas are removed", |cluster| cluster.replica_count() == 0);
}
