//! The metrics of the core, the segment store and the Raft log. Each has a name, a help text and an accessor.

use broker::api::kafka::groups::Cause;
use broker::api::tier::Operation;
use broker::budget::Table;
use prometheus::{IntCounter, IntGauge};
use wire::tier_status::TierState;

use super::{CoreStats, Registrar};

/// Reads one value from a core snapshot.
pub(super) type CoreAccessor = fn(&CoreStats) -> u64;
type Series = (&'static str, &'static str, CoreAccessor);

/// Registers the core's gauges.
pub(super) fn core_series(registrar: &Registrar<'_>) -> Vec<(IntGauge, CoreAccessor)> {
    let all = CORE.iter().chain(CLUSTER).chain(STORE).chain(RAFT_LOG).chain(TIER);
    all.map(|(name, help, value)| (registrar.gauge(name, help), *value)).collect()
}

/// Registers the core's counters.
pub(super) fn core_counters(registrar: &Registrar<'_>) -> Vec<(IntCounter, CoreAccessor)> {
    let mut all =
        vec![(registrar.counter(PRODUCER_STATE_READS.0, PRODUCER_STATE_READS.1), PRODUCER_STATE_READS.2)];
    let throttled = registrar
        .counter("malachi_consume_throttled_total", "Fetches and pushes delayed by a byte-rate quota");
    all.push((throttled, |s| s.gauges.reads.throttled));
    all.extend(TIER_COUNTERS.iter().map(|(name, help, value)| (registrar.counter(name, help), *value)));
    all.extend(FETCH_COUNTERS.iter().map(|(name, help, value)| (registrar.counter(name, help), *value)));
    all.extend(SHARE_COUNTERS.iter().map(|(name, help, value)| (registrar.counter(name, help), *value)));
    all.extend(SWITCH_COUNTERS.iter().map(|(name, help, value)| (registrar.counter(name, help), *value)));
    let labelled: [(_, _, &[_]); 9] = [
        (SHARE_ACKNOWLEDGED, "type", &ACKNOWLEDGEMENT_TYPES),
        (TABLE_REFUSALS, "table", &REFUSING_TABLES),
        (("malachi_tier_requests_total", "Requests to the object store"), "operation", &TIER_REQUESTS),
        (REBALANCES, "cause", &REBALANCE_CAUSES),
        (DEDUP, "outcome", &DEDUP_OUTCOMES),
        (ABANDONED, "cause", &ABANDONED_CAUSES),
        (SWITCH_BARRIERS, "outcome", &SWITCH_OUTCOMES),
        (COMMITS, "result", &COMMIT_RESULTS),
        (FAILURES, "reason", &FAILURE_REASONS),
    ];
    for ((name, help), label, values) in labelled {
        let counters = registrar.counters(name, help, &[label]);
        all.extend(
            values.iter().map(|(label_value, value)| (counters.with_label_values(&[*label_value]), *value)),
        );
    }
    all
}

#[rustfmt::skip]
const TIER: &[Series] = &[
    ("malachi_tier_enabled", "1 if the cluster has a location for tiered storage", |s| s.tier.cluster.location.is_some().into()),
    ("malachi_tier_fenced", "1 while the cluster may only read its location", |s| (s.tier.cluster.state == TierState::Fenced).into()),
    ("malachi_tier_local_bytes", "Size of the sealed segments that have replicas, in the vnodes this node leads", |s| s.tier.node.local_bytes),
    ("malachi_tier_remote_bytes", "Size of the uploaded segments, in the vnodes this node leads", |s| s.tier.node.remote_bytes),
    ("malachi_tier_backlog_bytes", "Size of the segments whose upload is due, in the vnodes this node leads", |s| s.tier.node.backlog_bytes),
    ("malachi_tier_store_failing", "1 if this node's latest put, get or list request to the object store has failed", |s| s.tier.node.error.is_some().into()),
    ("malachi_tier_backup_round", "Number of the last backup; 0 if there is none", |s| s.tier.cluster.last_backup.map_or(0, |it| it.round)),
    ("malachi_tier_backup_age_seconds", "Age of the last backup; 0 if there is none", |s| s.tier.cluster.last_backup.map_or(0, |it| it.age_ms / 1000)),
    ("malachi_tier_backup_interval_seconds", "Configured time between backups", |s| s.tier.cluster.backup_interval_ms.div_ceil(1000)),
    ("malachi_tier_backup_behind", "Topics and vnodes whose recent records the last backup lacks", |s| s.tier.cluster.last_backup.map_or(0, |it| it.behind.into())),
    ("malachi_tier_sweep_failing", "1 if the latest attempt to delete unused objects has failed", |s| s.tier.cluster.sweep_error.is_some().into()),
    ("malachi_tier_missing_objects", "Objects that a kept backup needs and the last sweep did not find", |s| s.tier.cluster.missing_objects),
    ("malachi_tier_cache_bytes", "Memory in use for remote reads", |s| s.tier.stats.cache_bytes),
    ("malachi_log_volume_full_in_seconds", "Time until the log volume is full at its recent growth, up to 30 days", |s| s.tier.node.full_in_ms.map_or(30 * 86_400, |ms| ms / 1000)),
];

#[rustfmt::skip]
const FETCH_COUNTERS: &[Series] = &[
    ("malachi_kafka_fetch_sessions_evicted_total", "Fetch sessions that were abandoned or had to make room", |s| s.gauges.fetch_sessions.evicted),
    ("malachi_kafka_fetch_sessions_declined_total", "Fetches that asked for a session and were served without one, for lack of room", |s| s.gauges.fetch_sessions.declined),
    ("malachi_kafka_fetch_partitions_total", "Partitions that Kafka fetches have examined. Those passed over as unchanged do not count", |s| s.gauges.fetched_partitions),
];

#[rustfmt::skip]
const SHARE_COUNTERS: &[Series] = &[
    ("malachi_share_acquired_records_total", "Offsets that this node has locked for the fetches of share groups, including redeliveries", |s| s.gauges.share_groups.acquired),
    ("malachi_share_dead_letters_total", "Dead letters that this node has written. One that is repeated after a failure counts again", |s| s.gauges.share_groups.dead_lettered),
    ("malachi_share_discarded_records_total", "Records that were rejected or out of deliveries, and got no dead letter: their group has no such topic, or they expired while it refused them", |s| s.gauges.share_groups.discarded),
    ("malachi_share_incomplete_dead_letters_total", "Dead letters that should copy their records, but lack parts that were too large or gone", |s| s.gauges.share_groups.incomplete_letters),
    ("malachi_share_redelivered_records_total", "Offsets that this node has locked for a second or later delivery", |s| s.gauges.share_groups.redelivered),
    ("malachi_share_timed_out_records_total", "Record locks that ended because they timed out, or because the node of their holder went down", |s| s.gauges.share_groups.timed_out),
];

const SHARE_ACKNOWLEDGED: (&str, &str) = (
    "malachi_share_acknowledged_records_total",
    "Records that the members of share groups have acknowledged, by type, in the vnodes this node leads",
);

const ACKNOWLEDGEMENT_TYPES: [(&str, CoreAccessor); 4] = [
    ("accept", |s| s.gauges.share_groups.accepted),
    ("release", |s| s.gauges.share_groups.released),
    ("reject", |s| s.gauges.share_groups.rejected),
    ("renew", |s| s.gauges.share_groups.renewed),
];

#[rustfmt::skip]
const TIER_COUNTERS: &[Series] = &[
    ("malachi_tier_request_errors_total", "Requests that the object store refused or did not answer", |s| s.tier.node.failed),
    ("malachi_tier_sent_bytes_total", "Bytes sent to the object store", |s| s.tier.stats.requests[Operation::Put as usize].bytes),
    ("malachi_tier_received_bytes_total", "Bytes read from the object store, also to verify uploads", |s| s.tier.stats.requests[Operation::Get as usize].bytes),
    ("malachi_tier_uploaded_segments_total", "Segments uploaded and verified", |s| s.tier.stats.uploaded_segments),
    ("malachi_tier_evicted_segments_total", "Uploaded segments whose replicas were removed", |s| s.tier.stats.evicted_segments),
    ("malachi_tier_damaged_total", "Reads and checks that found an object missing or corrupt", |s| s.tier.stats.damaged),
    ("malachi_tier_cache_hits_total", "Remote reads served from memory", |s| s.tier.stats.cache_hits),
    ("malachi_tier_cache_misses_total", "Remote reads that waited for the object store", |s| s.tier.stats.cache_misses),
];

const TIER_REQUESTS: [(&str, CoreAccessor); 4] = [
    ("put", |s| s.tier.node.puts),
    ("get", |s| s.tier.node.gets),
    ("list", |s| s.tier.node.lists),
    ("delete", |s| s.tier.node.deletes),
];

#[rustfmt::skip]
const CORE: &[Series] = &[
    ("malachi_reply_bytes", "Bytes of records that are being read for clients or sent to them", |s| count(s.gauges.reads.replies.used)),
    ("malachi_reply_limit_bytes", "Size of the reply pool", |s| count(s.gauges.reads.replies.capacity)),
    ("malachi_reply_users_waiting", "Users whose reads wait because their share of the reply pool is full", |s| count(s.gauges.reads.replies.waiting)),
    ("malachi_read_cache_bytes", "Bytes of readahead, of reads that consumers share and of partly delivered batches", |s| count(s.gauges.reads.cached_bytes)),
    ("malachi_core_requests_waiting", "Client requests queued for the core thread", |s| count(s.requests_waiting)),
    ("malachi_core_completions_waiting", "Disk completions queued for the core thread", |s| count(s.completions_waiting)),
    ("malachi_core_tasks_waiting", "Tasks queued for the compute pool, such as key filtering, compaction and metadata snapshots", |s| count(s.tasks_waiting)),
    ("malachi_topics", "Topics in the cluster metadata", |s| count(s.gauges.topics)),
    ("malachi_trash_bytes", "Bytes of this node's sealed replicas that belong to deleted topics in the trash", |s| count(s.gauges.trash_bytes as usize)),
    ("malachi_ranges", "Ranges that this node writes to or must seal a segment of", |s| count(s.gauges.ranges)),
    ("malachi_open_segments", "Segments accepting writes with this node as primary", |s| count(s.gauges.open_segments)),
    ("malachi_stopped_ranges", "Ranges that reject writes until an operator intervenes", |s| count(s.gauges.stopped_ranges)),
    ("malachi_oldest_open_transaction_seconds", "Age of the oldest Kafka transaction that holds up readers of this node's ranges", |s| count(s.gauges.transaction_age_max.as_secs() as usize)),
    ("malachi_transaction_scans", "Ranges whose readers wait for this node to scan a segment for transactions", |s| count(s.gauges.transaction_scans)),
    ("malachi_segments_unavailable", "Segments that cannot be sealed because too few replicas can report their end offset", |s| count(s.gauges.unavailable_segments)),
    ("malachi_segments_under_replicated", "Sealed segments with fewer complete replicas than required at the last check, in the vnodes \
         this node leads", |s| count(s.gauges.under_replicated_segments)),
    ("malachi_node_leaders", "Ranges whose assignment prefers this node as their leader", |s| s.gauges.assigned_leaders),
    ("malachi_node_load_bytes", "Bytes that this node appends and serves each second by its assignments, plus the cost of the requests", |s| s.gauges.assigned_load),
    ("malachi_partitions_reassigning", "Partitions with an unfinished reassignment, in the vnodes this node leads", |s| count(s.gauges.reassigning_partitions)),
    ("malachi_segments_repairing", "Sealed segments whose replicas this node is checking or repairing", |s| count(s.gauges.repairing_segments)),
    ("malachi_compaction_due_ranges", "Ranges that wait for a compaction pass or are in one, in the vnodes this node leads", |s| count(s.gauges.compaction.ranges_due)),
    ("malachi_compaction_backlog_bytes", "Uncompacted sealed bytes of the ranges that are due for compaction", |s| s.gauges.compaction.backlog_bytes),
    ("malachi_compaction_stalled_ranges", "Ranges whose last compaction pass was incomplete, in the vnodes this node leads", |s| count(s.gauges.compaction.stalled_ranges)),
    ("malachi_blocked_ranges", "Ranges waiting for their parents to be sealed after a split or merge", |s| count(s.gauges.blocked_ranges)),
    ("malachi_produce_requests_in_flight", "Produce requests awaiting a response", |s| count(s.gauges.produces_in_flight.0)),
    ("malachi_produce_bytes_in_flight", "Bytes of produce requests awaiting a response", |s| count(s.gauges.produces_in_flight.1)),
    ("malachi_fetches_pending", "Long-poll fetches and push streams waiting for new records", |s| count(s.gauges.pending_fetches)),
    ("malachi_streams", "Open push streams", |s| count(s.gauges.streams)),
    ("malachi_consumer_groups", "Consumer groups with at least one member", |s| count(s.gauges.groups.0)),
    ("malachi_consumer_group_members", "Members of consumer groups", |s| count(s.gauges.groups.1)),
    ("malachi_kafka_fetch_sessions", "Fetch sessions of Kafka consumers", |s| count(s.gauges.fetch_sessions.count)),
    ("malachi_kafka_fetch_session_bytes", "Estimated memory of the fetch sessions, and of the partitions kept between full fetches", |s| count(s.gauges.fetch_sessions.memory.used)),
    ("malachi_kafka_fetch_session_limit_bytes", "Size of the pool for fetch sessions", |s| count(s.gauges.fetch_sessions.memory.capacity)),
    ("malachi_kafka_groups", "Kafka groups that this node coordinates, including empty ones", |s| count(s.gauges.kafka_groups.groups)),
    ("malachi_kafka_groups_rebalancing", "Kafka groups that are in a rebalance", |s| count(s.gauges.kafka_groups.rebalancing)),
    ("malachi_kafka_transactional_ids", "Transactional ids that this node coordinates", |s| count(s.gauges.kafka_transactions.ids)),
    ("malachi_kafka_transactions_open", "Undecided transactions that this node coordinates", |s| count(s.gauges.kafka_transactions.open)),
    ("malachi_kafka_transactions_ending", "Decided transactions whose markers this node has yet to write", |s| count(s.gauges.kafka_transactions.ending)),
    ("malachi_kafka_transactions_committed_total", "Commits that this node has finished as the coordinator", |s| s.gauges.kafka_transactions.committed),
    ("malachi_kafka_transactions_aborted_total", "Aborts that this node has finished as the coordinator", |s| s.gauges.kafka_transactions.aborted),
    ("malachi_kafka_group_members", "Members of the Kafka groups that this node coordinates", |s| count(s.gauges.kafka_groups.members)),
    ("malachi_kafka_group_memory_bytes", "Estimated memory of the Kafka groups that this node coordinates", |s| count(s.gauges.kafka_groups.bytes)),
    ("malachi_share_locked_records", "Offsets that the members of share groups hold, in the vnodes this node leads", |s| s.gauges.share_groups.locked),
    ("malachi_producers", "Idempotent producers tracked for deduplication, counted once per range", |s| count(s.gauges.producers.0)),
    ("malachi_kafka_producers", "Kafka producers that count against this node's limit, once per partition", |s| count(s.gauges.kafka_producers)),
    ("malachi_kafka_producers_forgotten_early_total", "Kafka producers that were forgotten after 15 idle minutes, because the table was three quarters full", |s| s.gauges.dedup.forgotten_early),
    ("malachi_producer_snapshots_behind", "Ranges whose producer snapshots wait for a scan by this node. Their retention, compaction and eviction wait too", |s| count(s.gauges.producer_snapshots_behind)),
    ("malachi_producer_state_losses_total", "Reads for producer state that found their records lost. The producers of those records may get an error", |s| s.gauges.dedup.lost_reads),
    ("malachi_producer_dedup_entries", "Produce requests tracked for deduplication", |s| count(s.gauges.producers.1)),
];

#[rustfmt::skip]
const CLUSTER: &[Series] = &[
    ("malachi_nodes", "Nodes registered in the cluster", |s| count(s.gauges.cluster.nodes)),
    ("malachi_peers_up", "Peers that this node is connected to", |s| count(s.gauges.cluster.peers_up)),
    ("malachi_peers_bad_path", "Peers whose direct link is not used, because its test fails: a node is short of CPU, or packets are lost", |s| count(s.gauges.bad_paths)),
    ("malachi_node_slow", "1 while this node leaves primaries and Raft leaderships to others, because its disk is slow", |s| count(usize::from(s.gauges.is_slow))),
    ("malachi_peers_relayed", "Peers that this node reaches only through another node", |s| count(s.peers_relayed)),
    ("malachi_vnode_domain_violations", "Vnodes led by this node whose members break a constraint or span fewer failure domains than MALACHI_MIN_DOMAINS", |s| count(s.gauges.domain_violations.vnodes)),
    ("malachi_machine_version", "Machine version of the cluster Raft group, as far as this node has applied its log", |s| s.gauges.cluster.machine_version.into()),
    ("malachi_machine_version_max", "Highest machine version that this node's release supports", |s| s.gauges.cluster.machine_version_max.into()),
    ("malachi_machine_version_stuck", "1 if this node has stopped applying metadata because its release is too old", |s| s.gauges.cluster.left_behind.into()),
    ("malachi_raft_groups", "Raft groups with a replica on this node", |s| count(s.gauges.cluster.groups)),
    ("malachi_raft_groups_led", "Raft groups that this node leads", |s| count(s.gauges.cluster.led)),
    ("malachi_raft_groups_leaderless", "Raft groups on this node with no known leader", |s| count(s.gauges.cluster.leaderless)),
    ("malachi_raft_groups_unspread", "Raft groups led by this node in which one zone holds half or more of the voters; 0 with fewer than three zones", |s| count(s.gauges.cluster.unspread)),
    ("malachi_raft_applied_lag", "Raft entries committed but not yet applied on this node, summed over all Raft groups", |s| s.gauges.cluster.applied_lag),
    ("malachi_raft_learners", "Learners (non-voting members) in the Raft groups this node leads", |s| count(s.gauges.cluster.learners)),
    ("malachi_raft_members_unreachable", "Unreachable members in the Raft groups this node leads", |s| count(s.gauges.cluster.unreachable)),
    ("malachi_raft_members_lagging", "Reachable members that lag far behind in the Raft groups this node leads", |s| count(s.gauges.cluster.lagging)),
    ("malachi_raft_replicas_failed", "Raft replicas on this node that are out of service because their log failed or they are corrupt \
         and await replacement", |s| count(s.gauges.cluster.failed)),
];

#[rustfmt::skip]
const STORE: &[Series] = &[
    ("malachi_store_replicas", "Segment replicas on this node, in any state", |s| count(s.gauges.store.replicas)),
    ("malachi_store_active_replicas", "Segment replicas that accept appends, judged without opening their logs", |s| count(s.gauges.store.active)),
    ("malachi_store_stopped_replicas", "Segment replicas stopped by a write failure since startup", |s| count(s.gauges.store.stopped)),
    ("malachi_store_quarantined_replicas", "Corrupt segment replicas, out of service until they are rebuilt from another replica", |s| count(s.gauges.store.quarantined)),
    ("malachi_store_unreadable_replicas", "Segment replicas whose metadata file (copy.meta) is unreadable", |s| count(s.gauges.store.unreadable)),
    ("malachi_storage_failed_copies", "Segment replicas that are stopped, quarantined or unreadable", |s| count(s.gauges.store.stopped + s.gauges.store.quarantined + s.gauges.store.unreadable)),
    ("malachi_store_orphaned_replicas", "Segment replicas that the metadata did not reference at the last orphan sweep, including those \
         being deleted", |s| count(s.gauges.orphan_replicas)),
    ("malachi_store_open_files", "Open segment log files", |s| count(s.gauges.store.open_files)),
    ("malachi_store_dirty_replicas", "Segment replicas with appends not yet submitted to the disk", |s| count(s.gauges.store.dirty)),
    ("malachi_store_tail_cache_bytes", "Bytes of recently appended batches in the tail cache", |s| count(s.gauges.store.tail_cache_bytes)),
    ("malachi_store_tail_cache_limit_bytes", "Bytes that the tail cache may hold, which memory pressure lowers", |s| count(s.gauges.store.tail_cache_limit_bytes)),
    ("malachi_store_buffered_bytes", "Bytes of batches held in memory until they are written to their segment log file", |s| s.gauges.store.buffered_bytes),
    ("malachi_store_appends_in_flight", "Appends that the store has not acknowledged yet", |s| count(s.gauges.store.pending_appends)),
    ("malachi_store_requests_waiting", "Store requests queued for their replica", |s| count(s.gauges.store.queued)),
    ("malachi_store_reads_in_flight", "Store reads in flight", |s| count(s.gauges.store.reads)),
    ("malachi_store_journal_bytes", "Bytes written to the current generation of the journal", |s| s.gauges.store.journal_bytes),
    ("malachi_store_journal_replicas", "Segment replicas with data that is only in the journal, counted once per journal file", |s| count(s.gauges.store.journal_replicas)),
    ("malachi_store_journal_usable", "1 if the journal is available, so that small appends to many segments can share one fsync; \
         otherwise 0", |s| u64::from(s.gauges.store.journal_usable)),
    ("malachi_store_state_log_failing", "1 while the state log cannot be written; otherwise 0", |s| u64::from(s.gauges.store.state_log_failing)),
    ("malachi_volume_limiting", "1 while the log volume limits appends, or has recently; otherwise 0", |s| u64::from(s.gauges.store.volume_limit.is_some())),
    ("malachi_store_recycled_files", "Log files of deleted replicas kept for reuse", |s| count(s.gauges.store.recycled_files)),
    ("malachi_store_preallocated_files", "Preallocated, zero-filled log files ready for use", |s| count(s.gauges.store.preallocated_files)),
];

#[rustfmt::skip]
const RAFT_LOG: &[Series] = &[
    ("malachi_raft_log_groups", "Raft groups stored in this node's Raft log", |s| count(s.gauges.raft_log.groups)),
    ("malachi_raft_log_damaged_groups", "Raft groups affected by corruption in this node's Raft log", |s| count(s.gauges.raft_log.groups_damaged)),
    ("malachi_raft_log_entry_bytes", "Bytes of Raft entries since the last snapshots, all held in memory", |s| count(s.gauges.raft_log.entry_bytes)),
    ("malachi_raft_log_changes_waiting", "Raft log writes queued behind the in-flight flush", |s| count(s.gauges.raft_log.waiting)),
    ("malachi_raft_log_files", "Raft log files in use", |s| count(s.gauges.raft_log.files)),
    ("malachi_raft_log_preallocated_files", "Preallocated Raft log files", |s| count(s.gauges.raft_log.preallocated_files)),
    ("malachi_raft_log_snapshots", "Raft snapshot files", |s| count(s.gauges.raft_log.snapshots)),
    ("malachi_raft_log_failed", "1 if a Raft log write has failed, which blocks metadata writes on this node until it restarts; \
         otherwise 0", |s| u64::from(s.gauges.raft_log.failed)),
];

/// Deduplication outcomes of idempotent produce requests.
pub(super) const DEDUP: (&str, &str) = (
    "malachi_producer_requests_total",
    "Idempotent produce requests that were not plain new appends, counted per range. `duplicate`: given \
     the original result. `completed`: stored the records that a parent range lacked. `expired`, \
     `fenced`, `clock_ahead`: rejected permanently. `state_unavailable`: rejected until producer state \
     is recovered",
);

pub(super) const DEDUP_OUTCOMES: [(&str, CoreAccessor); 6] = [
    ("duplicate", |s| s.gauges.dedup.duplicates),
    ("completed", |s| s.gauges.dedup.partial_duplicates),
    ("expired", |s| s.gauges.dedup.forgotten),
    ("fenced", |s| s.gauges.dedup.fenced),
    ("clock_ahead", |s| s.gauges.dedup.clock_ahead),
    ("state_unavailable", |s| s.gauges.dedup.unreadable),
];

const TABLE_REFUSALS: (&str, &str) =
    ("malachi_table_refusals_total", "Entries that a full table has refused. The log names the user");

macro_rules! by_table {
    ($($table:ident),*) => {
        [$((Table::$table.name(), |s| s.gauges.table_refusals[Table::$table as usize])),*]
    };
}

const REFUSING_TABLES: [(&str, CoreAccessor); Table::ALL.len()] = by_table!(
    Topics,
    Ranges,
    Positions,
    KafkaGroups,
    KafkaProducers,
    TransactionalIds,
    OpenTransactions,
    AbortedTransactions,
    RecordLocks
);

const REBALANCES: (&str, &str) = (
    "malachi_kafka_group_rebalances_total",
    "Rebalances of Kafka groups, by what started them. The log names the group and the member",
);

macro_rules! by_cause {
    ($($cause:ident),*) => {
        [$((Cause::$cause.name(), |s| s.gauges.kafka_groups.rebalances[Cause::$cause as usize])),*]
    };
}

const REBALANCE_CAUSES: [(&str, CoreAccessor); 8] = by_cause!(
    MemberJoined,
    MemberLeft,
    SessionExpired,
    RebalanceTimeout,
    SubscriptionChanged,
    MemberRejoined,
    PartitionsChanged,
    TopicReplaced
);

const ABANDONED: (&str, &str) = (
    "malachi_abandoned_batches_total",
    "Batches without a sequence number that were refused with a retriable error, because their clients may \
     have sent them again. `paused`: they arrived before this node resumed. `expired`: they found no primary \
     in 5 s. `closed`: their sender had disconnected. `pipelined`: they followed a refused one",
);

const ABANDONED_CAUSES: [(&str, CoreAccessor); 4] = [
    ("paused", |s| s.gauges.abandoned.paused),
    ("expired", |s| s.gauges.abandoned.expired),
    ("closed", |s| s.gauges.abandoned.closed),
    ("pipelined", |s| s.gauges.abandoned.pipelined),
];

const SWITCH_BARRIERS: (&str, &str) = (
    "malachi_switch_barriers_total",
    "Barriers behind which this node held a connection's batches without sequence numbers. `confirmed`: the \
     other nodes had finished their earlier batches. `unconfirmed`: the wait ended without that, so a \
     producer that changed its broker may have been reordered",
);

const SWITCH_OUTCOMES: [(&str, CoreAccessor); 2] =
    [("confirmed", |s| s.gauges.switches.confirmed), ("unconfirmed", |s| s.gauges.switches.unconfirmed)];

#[rustfmt::skip]
const SWITCH_COUNTERS: &[Series] = &[
    ("malachi_switch_barrier_wait_seconds_total", "Total duration of this node's switch barriers, in whole seconds", |s| s.gauges.switches.waited.as_secs()),
    ("malachi_switch_refused_batches_total", "Batches that were refused with a retriable error, because another node had not finished its earlier ones within 5 s", |s| s.gauges.switches.refused_batches),
];

const COMMITS: (&str, &str) = (
    "malachi_replication_commits_total",
    "Appends with this node as primary: `ok` if a quorum fsynced them, `no_quorum` if they timed out",
);

const COMMIT_RESULTS: [(&str, CoreAccessor); 2] =
    [("ok", |s| s.gauges.quorums.reached), ("no_quorum", |s| s.gauges.quorums.missed)];

const FAILURES: (&str, &str) = (
    "malachi_storage_failures_total",
    "Failed storage operations on local replicas, by reason; a quarantine for corruption counts as `other`",
);

const FAILURE_REASONS: [(&str, CoreAccessor); 4] = [
    ("enospc", |s| s.gauges.failures.enospc),
    ("eio", |s| s.gauges.failures.eio),
    ("erofs", |s| s.gauges.failures.erofs),
    ("other", |s| s.gauges.failures.other),
];

pub(super) const PRODUCER_STATE_READS: (&str, &str, CoreAccessor) = (
    "malachi_producer_state_reads_total",
    "Reads of earlier segments to recover idempotent producer state after a primary change",
    |s| s.gauges.dedup.reads,
);

fn count(count: usize) -> u64 {
    count as u64
}
