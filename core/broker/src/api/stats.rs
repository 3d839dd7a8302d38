//! Node statistics for metrics and monitoring.

use metadata::vnode::TopicOverview;
use storage::{raft_log, store};
use types::TopicId;

use crate::DomainViolations;
use crate::api::action::SealCause;
use crate::node::Node;
use crate::replica::disk_health::StorageFailures;
use crate::write::idempotence::DedupStats;
use crate::write::range_writer::WriterState;

/// A point-in-time snapshot of a node's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Topics in the metadata.
    pub topics: usize,
    /// Ranges that this node has appended to or must seal a segment of.
    pub ranges: usize,
    /// Segments that accept writes.
    pub open_segments: usize,
    /// Segments being sealed because they reached their size or age limit.
    pub rolling_segments: usize,
    /// Ranges that reject writes until an operator intervenes.
    pub stopped_ranges: usize,
    /// Segments that cannot be sealed because too few replicas are available.
    pub unavailable_segments: usize,
    /// Sealed segments that are being checked or repaired, or are queued for it.
    pub repairing_segments: usize,
    /// Sealed segments in locally led vnodes that had too few complete replicas at the last check.
    pub under_replicated_segments: usize,
    /// Ranges waiting for an ancestor's segment to be sealed.
    pub blocked_ranges: usize,
    /// Number and total bytes of unacknowledged produce requests.
    pub produces_in_flight: (usize, usize),
    /// Long polls and streams that wait for records.
    pub pending_fetches: usize,
    /// Open push streams.
    pub streams: usize,
    /// Number of consumer groups with members, and total number of members.
    pub groups: (usize, usize),
    /// Number of idempotent producers and of their requests in the deduplication tables.
    pub producers: (usize, usize),
    /// Idempotent produce counters since startup.
    pub dedup: DedupStats,
    /// Append outcomes since startup.
    pub quorums: QuorumStats,
    /// Segment store failures since startup.
    pub failures: StorageFailures,
    /// Local replicas that are not in the metadata, including those being deleted.
    pub orphan_replicas: usize,
    pub reads: crate::budget::ReadGauges,
    pub store: store::Gauges,
    pub raft_log: raft_log::Gauges,
    pub cluster: ClusterGauges,
    /// Placements that span too few failure domains.
    pub domain_violations: DomainViolations,
}

/// Outcomes of the appends for which this node was the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuorumStats {
    /// Appends that a quorum fsynced.
    pub reached: u64,
    /// Appends that timed out waiting for a quorum.
    pub missed: u64,
}

/// Peer connectivity and Raft health as seen by this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterGauges {
    /// The machine version of the cluster Raft group, as far as this node has applied its log.
    pub machine_version: u16,
    /// The highest machine version that this build supports.
    pub machine_version_max: u16,
    /// Whether a Raft group has moved past that version.
    pub left_behind: bool,
    /// Nodes registered in the cluster.
    pub nodes: usize,
    /// Connected peers.
    pub peers_up: usize,
    /// Raft groups this node has a replica of.
    pub groups: usize,
    /// Raft groups that this node leads.
    pub led: usize,
    /// Raft groups with no known leader.
    pub leaderless: usize,
    /// Entries committed but not yet applied locally, summed over all groups.
    pub applied_lag: u64,
    /// Non-voting members of the groups that this node leads.
    pub learners: usize,
    /// Unresponsive members of the groups that this node leads.
    pub unreachable: usize,
    /// Responsive members that are far behind, in the groups that this node leads.
    pub lagging: usize,
    /// Local Raft replicas whose log failed, or that are corrupt and awaiting replacement.
    pub failed: usize,
}

/// A topic's totals, according to this node's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicStats {
    pub overview: TopicOverview,
    /// Segments that break a placement rule.
    pub domain_violations: usize,
}

impl Node {
    /// Describes at most `max` topics in id order, starting at `first`, and returns where the next page starts.
    /// Segments are visited only if the topic has placement rules.
    #[must_use]
    pub fn topic_stats(&self, first: TopicId, max: usize) -> (Vec<TopicStats>, Option<TopicId>) {
        let ids = self.ctx.meta.topic_ids_from(first, max + 1);
        let stats = ids.iter().take(max).filter_map(|id| {
            let overview = self.ctx.meta.state_for(*id).topic_overview(*id)?;
            Some(TopicStats { overview, domain_violations: self.ctx.topic_domain_violations(*id) })
        });
        (stats.collect(), ids.get(max).copied())
    }

    /// The name, applied index and state hash of each Raft group that this node follows. Equal indexes must
    /// have equal hashes on all nodes. Takes time linear in the size of the metadata.
    #[must_use]
    pub fn state_hashes(&self) -> Vec<(String, types::RaftIndex, u64)> {
        let (meta, cluster) = (&self.ctx.meta, self.ctx.meta.cluster());
        let vnodes = cluster.topology().into_iter().flat_map(|ring| ring.placements.keys());
        let vnodes = vnodes.map(|id| (id, meta.vnode_state(*id)));
        vnodes
            .map(|(id, state)| (format!("vnode {id}"), state.applied(), state.state_hash()))
            .chain([("cluster".to_owned(), cluster.applied(), cluster.state_hash())])
            .collect()
    }

    /// What the segment store has flushed and found corrupt since startup. Takes constant time.
    #[must_use]
    pub fn store_totals(&self) -> store::Totals {
        let mut totals = self.ctx.store().totals();
        totals.damaged.truncated += self.scrub.mismatches;
        totals
    }

    /// Append outcomes since startup. Takes constant time.
    #[must_use]
    pub fn quorum_totals(&self) -> QuorumStats {
        self.quorum_stats
    }

    /// The number of (user, address) pairs that are locked out now.
    #[must_use]
    pub fn active_lockout_count(&self) -> usize {
        self.ctx.meta.cluster().locked_count(self.ctx.wall)
    }

    /// Collects statistics in time linear in the number of ranges and replicas. Call it at most a few times a
    /// minute.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        let mut gauges = Gauges {
            topics: self.ctx.meta.topic_count(),
            ranges: self.ranges.len(),
            unavailable_segments: self.repair.unavailable(),
            repairing_segments: self.repair.repairing(),
            under_replicated_segments: self.repair.under_replicated(),
            blocked_ranges: self.blocked.len(),
            produces_in_flight: self.admission.in_flight(),
            pending_fetches: self.long_polls.len(),
            streams: self.streams.len(),
            groups: self.groups.count(),
            orphan_replicas: self.orphans.count(),
            reads: self.reads.gauges(),
            store: self.ctx.store().gauges(),
            raft_log: self.ctx.meta.log_gauges(),
            cluster: self.ctx.meta.cluster_gauges(),
            domain_violations: self.ctx.domain_violations(),
            dedup: self.dedup_stats,
            quorums: self.quorum_stats,
            failures: self.ctx.disk_health.failures,
            ..Gauges::default()
        };
        for range in self.ranges.values() {
            let (producers, requests) = range.producers.len();
            gauges.producers = (gauges.producers.0 + producers, gauges.producers.1 + requests);
            match &range.state {
                WriterState::Open(_) => gauges.open_segments += 1,
                WriterState::Stopped => gauges.stopped_ranges += 1,
                WriterState::Sealing(sealer) => {
                    gauges.rolling_segments +=
                        usize::from(matches!(sealer.cause, SealCause::Size | SealCause::Age));
                }
                _ => {}
            }
        }
        gauges
    }
}
