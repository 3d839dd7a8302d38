//! Node statistics for metrics and monitoring.

use metadata::vnode::TopicOverview;
use storage::{raft_log, store};

use crate::budget::Table;

/// A point-in-time snapshot of a node's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Topics in the cluster. The counts of vnodes without a local replica may lag.
    pub topics: usize,
    /// Sealed bytes of the local replicas of trashed topics.
    pub trash_bytes: u64,
    /// Ranges that this node has appended to or must seal a segment of.
    pub ranges: usize,
    /// Segments that accept writes.
    pub open_segments: usize,
    /// Segments being sealed because they reached their size or age limit.
    pub rolling_segments: usize,
    /// Ranges that reject writes until an operator intervenes.
    pub stopped_ranges: usize,
    /// The age of the oldest open transaction, in the ranges that this node watches.
    pub transaction_age_max: std::time::Duration,
    /// Ranges whose ledger this node has to advance by a scan.
    pub transaction_scans: usize,
    /// Segments that cannot be sealed because too few replicas are available.
    pub unavailable_segments: usize,
    /// Sealed segments that are being checked or repaired, or are queued for it.
    pub repairing_segments: usize,
    /// The ranges whose assignment prefers this node as their leader, as of the balancer's last round.
    pub assigned_leaders: u64,
    /// This node's load by its assignments, in bytes per second, as of the same round.
    pub assigned_load: u64,
    /// Partitions with an unfinished reassignment, in the vnodes that this node leads.
    pub reassigning_partitions: usize,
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
    pub fetch_sessions: super::kafka::fetch::SessionStats,
    /// The partitions that Kafka fetches have read since startup, once per fetch.
    pub fetched_partitions: u64,
    pub kafka_groups: super::kafka::groups::Stats,
    pub share_groups: super::kafka::share_stats::ShareStats,
    pub kafka_transactions: super::kafka::transactions::Stats,
    /// Number of idempotent producers and of their requests in the deduplication tables.
    pub producers: (usize, usize),
    /// Kafka producers in the tables and the snapshots, counted once per partition.
    pub kafka_producers: usize,
    /// Ranges whose producer snapshots wait for a scan by this node.
    pub producer_snapshots_behind: usize,
    /// Idempotent produce counters since startup.
    pub dedup: DedupStats,
    pub abandoned: AbandonedStats,
    pub switches: SwitchStats,
    /// Append outcomes since startup.
    pub quorums: QuorumStats,
    /// Segment store failures since startup.
    pub failures: StorageFailures,
    /// Local replicas that are not in the metadata, including those being deleted.
    pub orphan_replicas: usize,
    /// The entries that each [`Table`] has refused since startup.
    pub table_refusals: [u64; Table::ALL.len()],
    pub compaction: CompactionGauges,
    /// Peers to which the direct network path fails its test.
    pub bad_paths: usize,
    /// Whether this node leaves primaries and Raft leaderships to nodes with faster disks.
    pub is_slow: bool,
    pub reads: crate::budget::ReadGauges,
    pub store: store::Gauges,
    pub raft_log: raft_log::Gauges,
    pub cluster: ClusterGauges,
    /// Placements that span too few failure domains.
    pub domain_violations: DomainViolations,
}

/// Batches without a sequence number that the node has refused since startup, because their clients may have given
/// them up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AbandonedStats {
    /// They arrived before the end of a pause of this node.
    pub paused: u64,
    /// They found no primary in time.
    pub expired: u64,
    /// Their client or the node that forwarded them had closed the connection.
    pub closed: u64,
    /// They were sent behind a refused batch, and would have overtaken its retry.
    pub pipelined: u64,
}

/// The barriers behind which this node has held batches without a sequence number since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SwitchStats {
    /// Every other node has confirmed that its earlier batches have their results.
    pub confirmed: u64,
    /// The batches went on without that.
    pub unconfirmed: u64,
    /// How long both kinds have lasted, in total.
    pub waited: std::time::Duration,
    /// The batches that were refused because their barrier took too long.
    pub refused_batches: u64,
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
    /// Those of them in which one zone holds half or more of the voters, if the cluster has three zones or more.
    pub unspread: usize,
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
    /// This node only uses the topic, and knows neither its consumer groups nor its violations.
    pub is_partial: bool,
    /// Segments that break a placement rule.
    pub domain_violations: usize,
    /// `None` if the topic has no backups.
    pub backup_age_ms: Option<u64>,
    /// `None` unless the topic is being imported.
    pub mirror: Option<MirrorStats>,
}

/// How far a mirror is behind. An unknown age counts from 1970, so that it is never below the true one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorStats {
    pub age_ms: u64,
    pub records_age_ms: u64,
    pub is_stopped: bool,
}

/// Counts of placements that break their rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DomainViolations {
    /// Segments in the vnodes that this node leads.
    pub segments: usize,
    /// Raft groups of the vnodes that this node leads.
    pub vnodes: usize,
}

/// Idempotent produce counters since startup, per sub-batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DedupStats {
    /// Duplicates that got the original's outcome and stored nothing.
    pub duplicates: u64,
    /// Retries that were partly stored in an ancestor range, so only the rest was appended.
    pub partial_duplicates: u64,
    /// Refused because they were too old to check for duplicates.
    pub forgotten: u64,
    /// Refused because the producer has a newer epoch.
    pub fenced: u64,
    /// Refused because their first-send time was ahead of the local clock.
    pub clock_ahead: u64,
    /// Refused because no replica could be read to recover the producer state.
    pub unreadable: u64,
    /// Idle Kafka producers that were forgotten while memory was short.
    pub forgotten_early: u64,
    /// Reads for producer state that found their records lost.
    pub lost_reads: u64,
    /// Reads of earlier segments to recover producer state.
    pub reads: u64,
}

/// Storage errors and corrupt replicas since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageFailures {
    /// The volume was full.
    pub enospc: u64,
    /// The device failed.
    pub eio: u64,
    /// The volume was read-only.
    pub erofs: u64,
    /// Corruption and all other errors.
    pub other: u64,
}

/// The compacted ranges of the vnodes that this node leads, at its last scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionGauges {
    /// Ranges that wait for a pass or are in one.
    pub ranges_due: usize,
    /// Their uncompacted bytes.
    pub backlog_bytes: u64,
    /// Ranges whose last pass was incomplete.
    pub stalled_ranges: usize,
}

/// The hash and size of one Raft group's state.
#[derive(Debug)]
pub struct StateHash {
    pub group: String,
    pub applied: types::RaftIndex,
    pub hash: u64,
    /// Includes `capped_lists`.
    pub bytes: usize,
    pub capped_lists: Vec<metadata::machine::CappedList>,
}
