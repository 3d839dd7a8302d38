//! What is shown of the core, its store and its Raft log: a name, a help text, and where the number is.

use prometheus::{IntCounter, IntGauge};

use super::{Maker, Observed};

/// How a series is read off the core.
pub(super) type OfCore = fn(&Observed) -> u64;
type Series = (&'static str, &'static str, OfCore);

/// Every one of them, registered.
pub(super) fn core_series(make: &Maker<'_>) -> Vec<(IntGauge, OfCore)> {
    let all = CORE.iter().chain(CLUSTER).chain(STORE).chain(RAFT_LOG);
    all.map(|(name, help, value)| (make.gauge(name, help), *value)).collect()
}

/// What the core counts, registered.
pub(super) fn core_counters(make: &Maker<'_>) -> Vec<(IntCounter, OfCore)> {
    let mut all = vec![(make.counter(READS.0, READS.1), READS.2)];
    let labelled: [(_, _, &[_]); 3] = [
        (REPEATS, "outcome", &REPEATS_BY),
        (COMMITS, "result", &COMMITS_BY),
        (FAILURES, "reason", &FAILURES_BY),
    ];
    for ((name, help), label, values) in labelled {
        let counters = make.counters(name, help, &[label]);
        all.extend(values.iter().map(|(word, value)| (counters.with_label_values(&[*word]), *value)));
    }
    all
}

#[rustfmt::skip]
const CORE: &[Series] = &[
    ("malachi_core_requests_waiting", "Batches of requests that wait for the core", |o| count(o.requests_waiting)),
    ("malachi_core_completions_waiting", "Disk jobs done that wait for the core", |o| count(o.completions_waiting)),
    ("malachi_topics", "Topics", |o| count(o.gauges.topics)),
    ("malachi_ranges", "Ranges this node appends to, or has to end a segment of", |o| count(o.gauges.ranges)),
    ("malachi_open_segments", "Segments that take records", |o| count(o.gauges.open_segments)),
    ("malachi_stopped_ranges", "Ranges that take no records until a person has looked", |o| count(o.gauges.stopped_ranges)),
    ("malachi_segments_unavailable", "Segments to be ended of which too few copies can tell where", |o| count(o.gauges.unavailable_segments)),
    ("malachi_segments_under_replicated", "Ended segments with fewer whole copies than they shall have, as last seen by this node, which leads their vnode", |o| count(o.gauges.under_replicated_segments)),
    ("malachi_segments_mending", "Ended segments whose copies this node looks at, or makes whole", |o| count(o.gauges.mending_segments)),
    ("malachi_blocked_ranges", "Ranges that wait for the ones they came of to end", |o| count(o.gauges.blocked_ranges)),
    ("malachi_produces_waiting", "Produce requests without an answer", |o| count(o.gauges.produces.0)),
    ("malachi_produce_bytes_waiting", "Their bytes", |o| count(o.gauges.produces.1)),
    ("malachi_parked_readers", "Long polls and streams that wait for records", |o| count(o.gauges.parked)),
    ("malachi_streams", "Open push streams", |o| count(o.gauges.streams)),
    ("malachi_groups", "Groups with members", |o| count(o.gauges.groups.0)),
    ("malachi_members", "Members of groups", |o| count(o.gauges.groups.1)),
    ("malachi_producers", "Producers remembered by the ranges this node appends to, one for each range", |o| count(o.gauges.producers.0)),
    ("malachi_producer_requests", "Requests remembered of them", |o| count(o.gauges.producers.1)),
];

#[rustfmt::skip]
const CLUSTER: &[Series] = &[
    ("malachi_nodes", "Nodes the cluster lists", |o| count(o.gauges.cluster.nodes)),
    ("malachi_peers_up", "Other nodes this one is connected to", |o| count(o.gauges.cluster.peers_up)),
    ("malachi_raft_groups", "Raft groups this node has a replica of", |o| count(o.gauges.cluster.groups)),
    ("malachi_raft_groups_led", "Those it leads", |o| count(o.gauges.cluster.led)),
    ("malachi_raft_groups_leaderless", "Those whose leader it does not know", |o| count(o.gauges.cluster.leaderless)),
    ("malachi_raft_applied_lag", "Entries committed and not applied here, of all groups", |o| o.gauges.cluster.applied_lag),
    ("malachi_raft_learners", "Members without a vote in the groups this node leads", |o| count(o.gauges.cluster.learners)),
    ("malachi_raft_members_silent", "Members this node hears nothing of, in the groups it leads", |o| count(o.gauges.cluster.silent)),
    ("malachi_raft_members_behind", "Members that answer and lack many entries, in the groups this node leads", |o| count(o.gauges.cluster.behind)),
    ("malachi_raft_replicas_out", "Replicas of this node that take no part: their log failed, or they are damaged and wait to be replaced", |o| count(o.gauges.cluster.out)),
];

#[rustfmt::skip]
const STORE: &[Series] = &[
    ("malachi_store_copies", "Segment copies, whatever became of them", |o| count(o.gauges.store.copies)),
    ("malachi_store_active_copies", "Copies that take appends, as far as is known without opening them", |o| count(o.gauges.store.active)),
    ("malachi_store_stopped_copies", "Copies a write failed on since the start", |o| count(o.gauges.store.stopped)),
    ("malachi_store_latched_copies", "Damaged copies, out of service until they are made anew from another", |o| count(o.gauges.store.latched)),
    ("malachi_store_unreadable_copies", "Copies whose copy.meta cannot be read", |o| count(o.gauges.store.unreadable)),
    ("malachi_storage_failed_copies", "Copies that are stopped, latched or unreadable", |o| count(o.gauges.store.stopped + o.gauges.store.latched + o.gauges.store.unreadable)),
    ("malachi_store_unlisted_copies", "Copies that no topic listed at the last search for orphans, and those being removed", |o| count(o.gauges.unlisted_copies)),
    ("malachi_store_open_files", "Log files of copies that are open", |o| count(o.gauges.store.open_files)),
    ("malachi_store_dirty_copies", "Copies with appends that were not sent to the disk yet", |o| count(o.gauges.store.dirty)),
    ("malachi_store_tail_cache_bytes", "Batches kept in memory because they were appended lately", |o| count(o.gauges.store.tail_cache_bytes)),
    ("malachi_store_held_bytes", "Batches in memory because the file of their copy lacks them", |o| o.gauges.store.held_bytes),
    ("malachi_store_appends_waiting", "Appends without an answer", |o| count(o.gauges.store.unanswered)),
    ("malachi_store_requests_waiting", "Requests that wait for their copy", |o| count(o.gauges.store.queued)),
    ("malachi_store_reads", "Reads under way", |o| count(o.gauges.store.reads)),
    ("malachi_store_journal_bytes", "Bytes in the present use of the journal", |o| o.gauges.store.journal_bytes),
    ("malachi_store_journal_copies", "Copies whose own files lack what the journal holds, for each of its two files", |o| count(o.gauges.store.journal_copies)),
    ("malachi_store_journal_usable", "1 while many small appends can share one sync", |o| u64::from(o.gauges.store.journal_usable)),
    ("malachi_store_recycled_files", "Files of removed copies, free for reuse", |o| count(o.gauges.store.recycled_files)),
    ("malachi_store_spare_files", "Files of zeros, free for use", |o| count(o.gauges.store.spare_files)),
];

#[rustfmt::skip]
const RAFT_LOG: &[Series] = &[
    ("malachi_raft_log_groups", "Raft groups in the log", |o| count(o.gauges.raft_log.groups)),
    ("malachi_raft_log_damaged_groups", "Groups that cannot be vouched for", |o| count(o.gauges.raft_log.groups_damaged)),
    ("malachi_raft_log_entry_bytes", "Entries behind the snapshots, all in memory", |o| count(o.gauges.raft_log.entry_bytes)),
    ("malachi_raft_log_changes_waiting", "Changes that wait for the flush under way", |o| count(o.gauges.raft_log.waiting)),
    ("malachi_raft_log_files", "Log files that are needed", |o| count(o.gauges.raft_log.files)),
    ("malachi_raft_log_spare_files", "Log files made ahead", |o| count(o.gauges.raft_log.spare_files)),
    ("malachi_raft_log_snapshots", "Snapshot files", |o| count(o.gauges.raft_log.snapshots)),
    ("malachi_raft_log_failed", "1 once a write failed: the metadata takes no writes until the next start", |o| u64::from(o.gauges.raft_log.failed)),
];

/// What the core counts of requests that bear a stamp.
pub(super) const REPEATS: (&str, &str) = (
    "malachi_producer_requests_total",
    "Requests of idempotent producers that were not plainly new, one for each range, by what became of them: `repeated` were answered like what they repeat, `completed` stored what an ancestor lacked, `forgotten`, `fenced` and `ahead` (of the clock here) were refused for good, `unread` for now",
);

pub(super) const REPEATS_BY: [(&str, OfCore); 6] = [
    ("repeated", |o| o.gauges.repeats.answered),
    ("completed", |o| o.gauges.repeats.completed),
    ("forgotten", |o| o.gauges.repeats.forgotten),
    ("fenced", |o| o.gauges.repeats.fenced),
    ("ahead", |o| o.gauges.repeats.ahead),
    ("unread", |o| o.gauges.repeats.unread),
];

const COMMITS: (&str, &str) = (
    "malachi_replication_commits_total",
    "Appends this node was primary of: `ok` were synced on a quorum of the copies, `no_quorum` were not in time",
);

const COMMITS_BY: [(&str, OfCore); 2] =
    [("ok", |o| o.gauges.quorums.reached), ("no_quorum", |o| o.gauges.quorums.missed)];

const FAILURES: (&str, &str) = (
    "malachi_storage_failures_total",
    "Requests to copies here that failed in storage, by why; a copy taken out of service for damage counts as `other`",
);

const FAILURES_BY: [(&str, OfCore); 4] = [
    ("enospc", |o| o.gauges.failures.enospc),
    ("eio", |o| o.gauges.failures.eio),
    ("erofs", |o| o.gauges.failures.erofs),
    ("other", |o| o.gauges.failures.other),
];

/// Reads of earlier segments for what they say of producers.
pub(super) const READS: (&str, &str, OfCore) = (
    "malachi_producer_reads_total",
    "Reads of earlier segments for what they say of producers, after a change of primary",
    |o| o.gauges.repeats.reads,
);

fn count(count: usize) -> u64 {
    count as u64
}
