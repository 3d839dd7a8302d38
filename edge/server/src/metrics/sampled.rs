//! Metrics sampled at scrape time: core gauges, disk counters and process statistics.
//!
//! The core is queried through its input queue. If it does not reply in time, the previous sample is exported
//! together with its age.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use broker::{Gauges, GroupLags, Volume};
use prometheus::proto::{MetricFamily, MetricType};
use prometheus::{Gauge, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};

use super::disk_writes::DiskWriteSeries;
use super::family::{family, histogram};
use super::process::ProcessStats;
use super::security::AuditSeries;
use super::series::{CoreAccessor, core_counters, core_series};
use super::{Registrar, unix_time, volume};
use crate::disk::Snapshot;
use crate::disk::health::Cause;

/// A snapshot of the core and its disks.
#[derive(Clone, Debug)]
pub struct CoreStats {
    pub(crate) gauges: Gauges,
    pub tier: broker::TierGauges,
    /// The consumer groups with the highest lag, in the vnodes this node leads.
    pub(crate) lags: Arc<GroupLags>,
    /// The (topic, consumer group) pairs whose retention skips are exported before the first one.
    pub groups: Arc<[(String, String)]>,
    /// Length of the core's client queue, in batches.
    pub(crate) requests_waiting: usize,
    /// Length of the core's disk completion queue.
    pub(crate) completions_waiting: usize,
    /// Length of the compute pool's queues.
    pub(crate) tasks_waiting: usize,
    pub(crate) peers_relayed: usize,
    pub(crate) log: Snapshot,
    pub(crate) raft: Snapshot,
    /// What is wrong with the log directory and with the Raft directory.
    pub(crate) unusable: [Option<Cause>; 2],
}

/// Reads one value from a disk's counters.
type DiskAccessor = fn(&Snapshot) -> u64;

/// The sampled series and the most recent sample.
#[derive(Debug)]
pub(crate) struct SampledMetrics {
    pub(super) started: Instant,
    last: Mutex<Option<(Instant, CoreStats)>>,
    uptime: Gauge,
    age: Gauge,
    flush_spacing: Gauge,
    memory: IntGauge,
    descriptors: IntGauge,
    descriptors_max: IntGauge,
    sessions: IntGauge,
    dropped_lines: IntCounter,
    suppressed_lines: IntCounter,
    hashes: IntCounter,
    audit: AuditSeries,
    core: Vec<(IntGauge, CoreAccessor)>,
    core_counters: Vec<(IntCounter, CoreAccessor)>,
    disks: Vec<(IntCounterVec, DiskAccessor)>,
    disk_writes: DiskWriteSeries,
    unusable: IntGaugeVec,
}

impl SampledMetrics {
    pub(super) fn new(registrar: &Registrar<'_>) -> Self {
        registrar
            .float_gauge(
                "malachi_storage_flush_duration_seconds_created",
                "Unix time at which the flush histogram began; changes only at a restart",
            )
            .set(unix_time().as_secs_f64());
        let memory = registrar.gauges("malachi_memory_bytes", "Resident memory of the process", &["kind"]);
        Self {
            started: Instant::now(),
            last: Mutex::default(),
            uptime: registrar.float_gauge("malachi_uptime_seconds", "Time since the process started"),
            age: registrar.float_gauge(
                "malachi_core_sample_age_seconds",
                "Age of the sample behind the core and disk metrics; grows while the core thread is \
                 unresponsive",
            ),
            flush_spacing: registrar.float_gauge(
                "malachi_volume_flush_spacing_seconds",
                "Least time between two flushes that the store has chosen for a limiting log volume; otherwise 0",
            ),
            memory: memory.with_label_values(&["total"]),
            descriptors: registrar
                .gauge("malachi_open_descriptors", "Open file descriptors, including sockets"),
            descriptors_max: registrar
                .gauge("malachi_open_descriptors_max", "Limit on open file descriptors"),
            sessions: registrar.gauge("malachi_active_sessions", "Session tokens held by this node"),
            dropped_lines: registrar.counter(
                "malachi_log_lines_dropped_total",
                "Log and audit lines dropped because standard error failed or was read too slowly",
            ),
            audit: AuditSeries::new(registrar),
            suppressed_lines: registrar.counter(
                "malachi_log_lines_suppressed_total",
                "Repeated lines that the rate limit kept out of the log stream",
            ),
            hashes: registrar.counter("malachi_password_hashes_total", "Passwords hashed for logins"),
            core: core_series(registrar),
            core_counters: core_counters(registrar),
            disks: disk_series(registrar),
            disk_writes: DiskWriteSeries::new(registrar),
            unusable: registrar.gauges(
                "malachi_volume_unusable",
                "1 while a data directory returns I/O errors (`failed`), is removed or replaced (`gone`), or \
                 completes no write for 10 s (`hung`); otherwise 0, also when it is full",
                &["cause", "volume"],
            ),
        }
    }

    /// Updates the registered series and returns the families that are rebuilt on every scrape.
    pub(super) fn update(&self, stats: Option<CoreStats>, sessions: usize) -> Vec<MetricFamily> {
        let now = Instant::now();
        let process = ProcessStats::read();
        self.uptime.set(now.duration_since(self.started).as_secs_f64());
        set(&self.memory, process.memory_bytes);
        set(&self.descriptors, process.descriptors);
        set(&self.descriptors_max, process.descriptors_max);
        set(&self.sessions, sessions as u64);
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        self.dropped_lines.inc_by(crate::stderr::dropped_lines().saturating_sub(self.dropped_lines.get()));
        self.hashes.inc_by(crate::identity::password_hashes().saturating_sub(self.hashes.get()));
        let suppressed = crate::log_limit::suppressed_lines();
        self.suppressed_lines.inc_by(suppressed.saturating_sub(self.suppressed_lines.get()));
        self.audit.update();
        if let Some(stats) = stats {
            *last = Some((now, stats));
        }
        let Some((at, stats)) = &*last else { return Vec::new() };
        self.age.set(now.duration_since(*at).as_secs_f64());
        let volume_limit = stats.gauges.store.volume_limit.unwrap_or_default();
        self.flush_spacing.set(volume_limit.flush_spacing.as_secs_f64());
        for (gauge, value) in &self.core {
            set(gauge, value(stats));
        }
        for (counter, value) in &self.core_counters {
            counter.inc_by(value(stats).saturating_sub(counter.get()));
        }
        let disks = [(Volume::Log, &stats.log), (Volume::Raft, &stats.raft)];
        for (counters, value) in &self.disks {
            for (disk, snapshot) in &disks {
                let counter = counters.with_label_values(&[volume(*disk)]);
                // Both values are monotonic, and the lock excludes concurrent updates.
                counter.inc_by(value(snapshot).saturating_sub(counter.get()));
            }
        }
        for (disk, snapshot) in &disks {
            self.disk_writes.update(volume(*disk), snapshot);
        }
        for ((disk, _), current) in disks.iter().zip(stats.unusable) {
            for cause in Cause::ALL {
                let gauge = self.unusable.with_label_values(&[cause.label(), volume(*disk)]);
                gauge.set(i64::from(current == Some(cause)));
            }
        }
        let mut families = super::lag::families(&stats.lags);
        // One bucket per doubling is enough for fsyncs.
        let syncs =
            disks.map(|(disk, counters)| histogram(&[("volume", volume(disk))], &counters.sync_durations, 4));
        let flushes = vec![histogram(&[], &stats.log.flush_durations, 1)];
        for ((name, help), metrics) in [(SYNCS, syncs.into()), (FLUSHES, flushes)] {
            families.push(family(name, help, MetricType::HISTOGRAM, metrics));
        }
        families
    }
}

pub(super) fn set(gauge: &IntGauge, value: u64) {
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
}

fn disk_series(registrar: &Registrar<'_>) -> Vec<(IntCounterVec, DiskAccessor)> {
    let series: [(&str, &str, DiskAccessor); 5] = [
        (
            "malachi_disk_flushes_total",
            "Group commits: batches of disk jobs written and fsynced together",
            |s| s.flushes,
        ),
        (
            "malachi_disk_flushed_jobs_total",
            "Disk jobs included in flushes; divide by flushes for the average batch size",
            |s| s.flushed_jobs,
        ),
        ("malachi_disk_reads_total", "File read operations", |s| s.reads),
        ("malachi_disk_read_bytes_total", "Bytes read from files", |s| s.read_bytes),
        (
            "malachi_disk_failures_total",
            "Disk jobs that failed with an I/O error, a full or read-only volume, or a system error",
            |s| s.failures,
        ),
    ];
    series
        .into_iter()
        .map(|(name, help, value)| (registrar.counters(name, help, &["volume"]), value))
        .collect()
}

/// Names and help texts of the histograms that are rebuilt from the disk counters on every scrape.
pub(super) const SYNCS: (&str, &str) =
    ("malachi_disk_sync_duration_seconds", "Latency of file and directory fsyncs");
pub(super) const FLUSHES: (&str, &str) = (
    "malachi_storage_flush_duration_seconds",
    "Latency of successful flushes that wrote records, including write and fsync",
);

#[cfg(test)]
mod tests {
    use super::super::Metrics;
    use super::*;
    use crate::disk::DURATION_BOUNDS;
    use crate::disk::purpose::{Purpose, WrittenBytes};

    #[test]
    fn last_sample_is_served_when_the_core_does_not_reply() {
        let metrics = Metrics::default();
        assert!(
            !metrics.render(None, &[], 0).contains("malachi_disk_sync_duration_seconds"),
            "no sample yet"
        );
        let durations = |sum| {
            let options = prometheus::HistogramOpts::new("seconds", "test").buckets(DURATION_BOUNDS.to_vec());
            let histogram = prometheus::Histogram::with_opts(options).expect("valid bounds");
            [DURATION_BOUNDS[3], DURATION_BOUNDS[3], 60.0]
                .into_iter()
                .for_each(|sample| histogram.observe(sample));
            let mut snapshot = prometheus::core::Metric::metric(&histogram).get_histogram().clone();
            snapshot.set_sample_sum(sum);
            snapshot
        };
        let sync_durations = durations(0.005);
        let flush_durations = durations(0.008);
        let mut log = Snapshot { flushes: 7, sync_durations, flush_durations, ..Snapshot::default() };
        let journal = &mut log.by_purpose[Purpose::Journal as usize];
        journal.bytes = WrittenBytes { data: 21, padding: 22, zeros: 23 };
        journal.calls = 24;
        journal.syncs = 25;
        let flush_spacing = std::time::Duration::from_millis(3);
        let volume_limit = Some(storage::store::VolumeLoad { flush_spacing, ..Default::default() });
        let store = storage::store::Gauges {
            buffered_bytes: 12,
            journal_usable: true,
            volume_limit,
            ..Default::default()
        };
        let raft_log = storage::raft_log::Gauges { entry_bytes: 13, ..Default::default() };
        let gauges = Gauges {
            streams: 4,
            produces_in_flight: (1, 100),
            orphan_replicas: 2,
            producers: (3, 8),
            dedup: broker::DedupStats { duplicates: 5, ..Default::default() },
            quorums: broker::QuorumStats { reached: 6, missed: 1 },
            failures: broker::StorageFailures { enospc: 2, ..Default::default() },
            store,
            raft_log,
            ..Gauges::default()
        };
        let stats = CoreStats {
            tier: broker::TierGauges::default(),
            unusable: [None; 2],
            gauges,
            lags: Arc::default(),
            groups: Arc::default(),
            peers_relayed: 0,
            requests_waiting: 9,
            completions_waiting: 0,
            tasks_waiting: 0,
            log,
            raft: Snapshot::default(),
        };
        for text in [metrics.render(Some(stats), &[], 0), metrics.render(None, &[], 0)] {
            for line in [
                "malachi_streams 4",
                "malachi_produce_bytes_in_flight 100",
                "malachi_core_requests_waiting 9",
                "malachi_store_buffered_bytes 12",
                "malachi_store_journal_usable 1",
                "malachi_store_orphaned_replicas 2",
                "malachi_producers 3",
                r#"malachi_producer_requests_total{outcome="duplicate"} 5"#,
                r#"malachi_producer_requests_total{outcome="clock_ahead"} 0"#,
                r#"malachi_replication_commits_total{result="no_quorum"} 1"#,
                r#"malachi_storage_failures_total{reason="enospc"} 2"#,
                r#"malachi_storage_failures_total{reason="eio"} 0"#,
                "malachi_raft_log_entry_bytes 13",
                r#"malachi_disk_flushes_total{volume="log"} 7"#,
                r#"malachi_disk_written_bytes_total{part="data",purpose="journal",volume="log"} 21"#,
                r#"malachi_disk_written_bytes_total{part="padding",purpose="journal",volume="log"} 22"#,
                r#"malachi_disk_written_bytes_total{part="zeros",purpose="journal",volume="log"} 23"#,
                r#"malachi_disk_write_calls_total{purpose="journal",volume="log"} 24"#,
                r#"malachi_disk_syncs_total{purpose="journal",volume="log"} 25"#,
                r#"malachi_disk_syncs_total{purpose="segment",volume="log"} 0"#,
                "malachi_volume_limiting 1",
                "malachi_volume_flush_spacing_seconds 0.003",
                r#"malachi_disk_sync_duration_seconds_bucket{volume="log",le="0.000008"} 0"#,
                r#"malachi_disk_sync_duration_seconds_bucket{volume="log",le="0.000016"} 2"#,
                r#"malachi_disk_sync_duration_seconds_bucket{volume="log",le="+Inf"} 3"#,
                r#"malachi_disk_sync_duration_seconds_sum{volume="log"} 0.005"#,
                r#"malachi_disk_sync_duration_seconds_count{volume="raft"} 0"#,
                "malachi_storage_flush_duration_seconds_sum 0.008",
            ] {
                assert!(text.lines().any(|actual| actual == line), "{line}\n{text}");
            }
        }
    }
}
