//! Prometheus metrics: names, help texts and recording.
//!
//! Recording on the hot path takes a few atomic operations and one shared lock, for the topic's counters.
//! Statistics kept by the core and the disks are sampled on demand (see `sampled` and `totals`).

mod budget;
mod clients;
mod disk_writes;
#[cfg(test)]
mod docs;
mod family;
pub mod history;
mod json;
mod kafka;
mod lag;
mod maintenance;
pub(crate) mod process;
mod registrar;
mod restricted;
mod sampled;
mod security;
mod series;
mod topic_list;
mod topics;
mod totals;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use broker::{Reply, SealCause, Volume};
use connection::Produced;
use prometheus::proto::MetricFamily;
use prometheus::{
    Counter, Encoder, Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, TextEncoder,
};
use rustls::ProtocolVersion;
use tokio::runtime::Handle;
use types::collections::SharedSort;
use wire::{ApiKey, Payload, Reason};

pub(crate) use self::maintenance::scrub_result_label;
use self::registrar::Registrar;
pub(crate) use self::security::CertificateSeries;
pub(crate) use self::topic_list::first_topics;
use self::topic_list::{TopicListCache, TopicRow};
use self::topics::{Count, TopicSeries};
use self::totals::TotalSeries;

pub(crate) use budget::BudgetSeries;
pub use clients::{Activity, Clients};
pub use json::JsonSnapshot;
pub(crate) use maintenance::MaintenanceSeries;
pub use restricted::RestrictedReader;
pub(crate) use sampled::{CoreStats, SampledMetrics};

/// Content type of the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The kinds of log event that operators are advised to alert on. They are exported from the start.
const ALERTED_LOG_EVENTS: [&str; 12] = [
    "state_log_lost",
    "records_lost",
    "replica_quarantined",
    "replica_stopped",
    "range_stopped",
    "segment_stuck",
    "read_failed",
    "metadata_stopped",
    "registration_conflict",
    "version_mismatch",
    "raft_failed",
    "raft_log_corrupt",
];
/// The highest API key plus one.
const OPERATIONS: usize = ApiKey::ALL[ApiKey::ALL.len() - 1].number() as usize + 1;

/// The metrics registry and the series that are updated as events happen.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    pub(crate) input_bytes: IntCounter,
    pub(crate) output_bytes: IntCounter,
    connections: IntGaugeVec,
    pub(crate) connections_refused: IntCounter,
    /// Indexed by API key.
    requests: Vec<IntCounter>,
    responses_ok: Vec<IntCounter>,
    responses: IntCounterVec,
    pub(crate) produce_seconds: Histogram,
    pub(crate) records_produced: IntCounter,
    bytes_produced: IntCounter,
    records_consumed: IntCounter,
    bytes_consumed: IntCounter,
    auth_ok: IntCounter,
    auth_error: IntCounter,
    failed_auth: IntCounter,
    pub(crate) lockouts: IntCounter,
    rate_limited: IntCounterVec,
    dashboard_auth: IntCounterVec,
    handshakes: IntCounterVec,
    tls_enabled: IntGauge,
    pub(crate) core_busy: Counter,
    pub(crate) core_batches: IntCounter,
    log_events: IntCounterVec,
    pub(crate) certificates: CertificateSeries,
    segments_sealed: IntCounterVec,
    /// Retention, orphans, scrub.
    pub(crate) maintenance: MaintenanceSeries,
    pub(crate) budget: BudgetSeries,
    pub clients: Arc<Clients>,
    pub(crate) kafka: kafka::KafkaSeries,
    pause_seconds: Histogram,
    roll_seconds: Histogram,
    produce_refused: IntCounterVec,
    lockout_blocks: IntCounter,
    tls_versions: IntCounterVec,
    pub(crate) spans_exported: IntCounterVec,
    sampled: SampledMetrics,
    totals: TotalSeries,
    topics: TopicSeries,
    topic_list: TopicListCache,
    /// The runtime that serves clients and peers, for the number of its tasks.
    runtime: Option<Handle>,
    /// Every registered metric, for generating the reference document.
    #[cfg(test)]
    descriptions: Vec<docs::MetricDescription>,
}

/// The `state` label of `malachi_connections`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionState {
    /// Not logged in yet.
    Authenticating,
    /// Serving requests.
    Serving,
    /// Has an open push stream.
    Streaming,
}

/// Decrements a gauge when dropped.
#[derive(Debug)]
pub(crate) struct GaugeGuard(IntGauge);

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Topics with a label of their own.
    pub(crate) topics_max: usize,
    /// (topic, consumer group) pairs with their own series of retention skips.
    pub(crate) groups_max: usize,
    /// `MALACHI_REQUIRE_TLS`, which the JSON form reports.
    pub tls_required: bool,
}

#[cfg(test)]
impl Default for Metrics {
    fn default() -> Self {
        Self::new(Settings { topics_max: 2, groups_max: 1, tls_required: false })
    }
}

impl Metrics {
    pub(crate) fn new(settings: Settings) -> Self {
        let registry = Registry::new();
        let registrar = Registrar {
            registry: &registry,
            #[cfg(test)]
            descriptions: std::cell::RefCell::default(),
        };
        let io = registrar.counters(
            "malachi_io_bytes_total",
            "Bytes received and sent on the native and Kafka ports, without the traffic of peers and of HTTP",
            &["direction"],
        );
        let requests =
            registrar.counters("malachi_requests_total", "Client requests received", &["operation"]);
        let responses = registrar.counters(
            "malachi_responses_total",
            "Responses sent to clients; `result` is `ok` or the error reason",
            &["operation", "result"],
        );
        let auth = registrar.counters(
            "malachi_auth_attempts_total",
            "Login attempts on the client port",
            &["result"],
        );
        registrar.gauge("malachi_up", "Always 1 while the process is running").set(1);
        registrar
            .gauges("malachi_build_info", "Always 1; the label carries the broker version", &["version"])
            .with_label_values(&[env!("CARGO_PKG_VERSION")])
            .set(1);
        let metrics = Self {
            input_bytes: io.with_label_values(&["input"]),
            output_bytes: io.with_label_values(&["output"]),
            connections: registrar.gauges(
                "malachi_connections",
                "Open client connections by state: `authenticating`, `serving` or `streaming`",
                &["state"],
            ),
            connections_refused: registrar.counter(
                "malachi_connection_limit_blocked_total",
                "Client connections rejected by a connection limit",
            ),
            requests: by_operation(|name| requests.with_label_values(&[name])),
            responses_ok: by_operation(|name| responses.with_label_values(&[name, "ok"])),
            responses,
            produce_seconds: registrar.latency_histogram(
                "malachi_produce_duration_seconds",
                "Latency of successful produce requests, from arrival to acknowledgement",
            ),
            records_produced: registrar
                .counter("malachi_records_produced_total", "Records acknowledged to producers"),
            bytes_produced: registrar.counter(
                "malachi_bytes_produced_total",
                "Value bytes of records acknowledged to producers, before compression",
            ),
            records_consumed: registrar
                .counter("malachi_records_consumed_total", "Records delivered to consumers by fetch or push"),
            bytes_consumed: registrar
                .counter("malachi_bytes_consumed_total", "Stored bytes of records delivered to consumers"),
            auth_ok: auth.with_label_values(&["ok"]),
            auth_error: auth.with_label_values(&["error"]),
            failed_auth: registrar
                .counter("malachi_failed_auth_total", "Failed logins that count toward an account lockout"),
            lockouts: registrar
                .counter("malachi_account_lockouts_total", "Account lockouts caused by failed logins"),
            rate_limited: registrar.fixed_counters(
                "malachi_rate_limit_blocked_total",
                "Requests rejected by a rate limit",
                "action",
                &["auth", "publish", "subscribe", "dashboard_auth"],
            ),
            dashboard_auth: registrar.fixed_counters(
                "malachi_dashboard_auth_total",
                "Authentication attempts on the HTTP endpoint",
                "outcome",
                &["success", "failed", "blocked"],
            ),
            handshakes: registrar.fixed_counters(
                "malachi_tls_handshakes_total",
                "TLS handshakes on the client port",
                "outcome",
                &["success", "failed"],
            ),
            tls_enabled: registrar.gauge("malachi_tls_enabled", "1 if the client port uses TLS, otherwise 0"),
            core_busy: registrar.seconds_counter(
                "malachi_core_busy_seconds_total",
                "Time the core thread spent processing events; its rate is the thread's utilization",
            ),
            core_batches: registrar
                .counter("malachi_core_event_batches_total", "Event batches processed by the core thread"),
            log_events: registrar.fixed_counters(
                "malachi_log_events_total",
                "State changes and failures reported by the node, by kind",
                "kind",
                &ALERTED_LOG_EVENTS,
            ),
            certificates: CertificateSeries::new(&registrar),
            segments_sealed: registrar.fixed_counters(
                "malachi_segments_sealed_total",
                "Segments sealed, by cause",
                "cause",
                &["size", "restart", "failure", "age", "replaced", "moved", "lost"],
            ),
            budget: BudgetSeries::new(&registrar),
            clients: Clients::new(&registrar),
            kafka: kafka::KafkaSeries::new(&registrar),
            pause_seconds: registrar.latency_histogram(
                "malachi_range_pause_seconds",
                "Time producers waited for a new range to accept writes after a split or merge",
            ),
            roll_seconds: registrar.latency_histogram(
                "malachi_segment_roll_seconds",
                "Time from a segment reaching its size or age limit until the next segment accepts writes",
            ),
            produce_refused: registrar.fixed_counters(
                "malachi_produce_refused_total",
                "Produce requests refused as `overloaded` or `rate_limited`",
                "reason",
                &["overloaded", "rate_limited"],
            ),
            lockout_blocks: registrar
                .counter("malachi_lockout_blocked_total", "Logins refused because of an account lockout"),
            tls_versions: registrar.fixed_counters(
                "malachi_tls_versions_total",
                "Successful TLS handshakes on the client port, by negotiated version",
                "version",
                &["tlsv1.2", "tlsv1.3"],
            ),
            spans_exported: registrar.fixed_counters(
                "malachi_spans_exported_total",
                "Trace spans that the collector accepted (`ok`) or that could not be sent (`error`)",
                "result",
                &["ok", "error"],
            ),
            totals: TotalSeries::new(&registrar),
            topics: TopicSeries::new(settings.topics_max),
            topic_list: TopicListCache::default(),
            runtime: Handle::try_current().ok(),
            maintenance: MaintenanceSeries::new(&registrar, settings),
            sampled: SampledMetrics::new(&registrar),
            #[cfg(test)]
            descriptions: registrar.descriptions.take(),
            registry,
        };
        for state in [ConnectionState::Authenticating, ConnectionState::Serving, ConnectionState::Streaming] {
            metrics.connection_gauge(state).set(0);
        }
        metrics
    }

    /// Counts a connection in this state until the guard is dropped.
    pub(crate) fn track_connection(&self, state: ConnectionState) -> GaugeGuard {
        let gauge = self.connection_gauge(state);
        gauge.inc();
        GaugeGuard(gauge)
    }

    fn connection_gauge(&self, state: ConnectionState) -> IntGauge {
        let label = match state {
            ConnectionState::Authenticating => "authenticating",
            ConnectionState::Serving => "serving",
            ConnectionState::Streaming => "streaming",
        };
        self.connections.with_label_values(&[label])
    }

    /// Counts a decoded request.
    pub fn record_request(&self, operation: ApiKey) {
        self.requests[usize::from(operation.number())].inc();
    }

    /// Counts an error response from the core or the connection.
    pub fn record_refusal(&self, operation: ApiKey, reason: Reason) {
        self.responses.with_label_values(&[operation.name(), reason.as_str()]).inc();
        if matches!(reason, Reason::Overloaded | Reason::RateLimited)
            && operation.name().starts_with("produce")
        {
            self.produce_refused.with_label_values(&[reason.as_str()]).inc();
        }
    }

    /// Counts a reply that the core sent `elapsed` after the request arrived.
    pub fn record_reply(&self, operation: ApiKey, reply: &Reply, elapsed: Duration) {
        if let Reply::Failed(reason) = reply {
            return self.record_refusal(operation, *reason);
        }
        self.responses_ok[usize::from(operation.number())].inc();
        match reply {
            Reply::Ok(payload @ (Payload::Stored(_) | Payload::StoredAt(_))) => {
                self.records_produced.inc_by(payload.stored_count().map_or(0, u64::from));
                self.produce_seconds.observe(elapsed.as_secs_f64());
            }
            Reply::Fetched(fetched) => self.record_consumed(fetched),
            _ => {}
        }
    }

    /// Counts the bytes and the topic of an acknowledged request, which its reply does not carry.
    pub fn record_produced(&self, produced: &Produced, records: u32) {
        self.record_produced_to(&produced.topic, records, produced.value_bytes);
    }

    pub(crate) fn record_produced_to(&self, topic: &[u8], records: u32, bytes: u64) {
        self.bytes_produced.inc_by(bytes);
        self.topics.add(topic, &[(Count::RecordsProduced, records.into()), (Count::BytesProduced, bytes)]);
    }

    pub(crate) fn record_maintenance(&self, event: &broker::api::maintenance_config::LogEvent) {
        self.maintenance.record(event, &self.topics);
    }

    /// Counts records delivered to a consumer.
    pub(crate) fn record_consumed(&self, fetched: &broker::Fetched) {
        self.record_consumed_from(&fetched.topic, fetched.count, stored_bytes(fetched) as u64);
    }

    pub(crate) fn record_consumed_from(&self, topic: &[u8], records: u32, bytes: u64) {
        self.records_consumed.inc_by(records.into());
        self.bytes_consumed.inc_by(bytes);
        // An empty reply may name a topic that does not exist, which must not take a label.
        if records > 0 {
            self.topics
                .add(topic, &[(Count::RecordsConsumed, records.into()), (Count::BytesConsumed, bytes)]);
        }
    }

    /// Counts a login on the client port.
    pub(crate) fn record_login(&self, result: Result<(), Reason>) {
        match result {
            Ok(()) => self.auth_ok.inc(),
            Err(reason) => {
                self.auth_error.inc();
                self.record_login_failure("auth", reason);
            }
        }
    }

    /// Counts an authentication attempt on the HTTP endpoint.
    pub fn record_http_login(&self, result: Result<(), Reason>) {
        let outcome = match result {
            Ok(()) => "success",
            Err(Reason::RateLimitExceeded) => "blocked",
            Err(_) => "failed",
        };
        self.dashboard_auth.with_label_values(&[outcome]).inc();
        if let Err(reason) = result {
            self.record_login_failure("dashboard_auth", reason);
        }
    }

    fn record_login_failure(&self, action: &str, reason: Reason) {
        if reason == Reason::InvalidCredentials {
            self.failed_auth.inc();
        } else if reason == Reason::AccountLocked {
            self.lockout_blocks.inc();
        } else if reason == Reason::RateLimitExceeded {
            self.record_rate_limited(action);
        }
    }

    pub(crate) fn set_tls_enabled(&self, enabled: bool) {
        self.tls_enabled.set(i64::from(enabled));
    }

    /// Counts a handshake, which failed if it has no `version`.
    pub(crate) fn record_tls_handshake(&self, version: Option<ProtocolVersion>) {
        if let Some(version) = version {
            let label = if version == ProtocolVersion::TLSv1_2 { "tlsv1.2" } else { "tlsv1.3" };
            self.tls_versions.with_label_values(&[label]).inc();
        }
        let outcome = if version.is_some() { "success" } else { "failed" };
        self.handshakes.with_label_values(&[outcome]).inc();
    }

    pub fn record_rate_limited(&self, action: &str) {
        self.rate_limited.with_label_values(&[action]).inc();
    }

    pub(crate) fn record_log_event(&self, kind: &str) {
        self.log_events.with_label_values(&[kind]).inc();
    }

    /// Records the write pause before a new segment: `paused` after a split or merge, `rolled` after a
    /// segment roll.
    pub(crate) fn record_segment_opened(&self, paused: Option<Duration>, rolled: Option<Duration>) {
        if let Some(paused) = paused {
            self.pause_seconds.observe(paused.as_secs_f64());
        }
        if let Some(rolled) = rolled {
            self.roll_seconds.observe(rolled.as_secs_f64());
        }
    }

    pub(crate) fn record_segment_sealed(&self, cause: SealCause) {
        let label = seal_cause_label(cause);
        self.segments_sealed.with_label_values(&[label]).inc();
    }

    /// Collects all metrics. If `stats` is `None`, the previous core sample is used.
    pub fn gather(
        &self,
        stats: Option<CoreStats>,
        topics: &[TopicRow],
        sessions: usize,
    ) -> Vec<MetricFamily> {
        if let Some(stats) = &stats {
            self.maintenance.export_skips_of(&stats.groups);
        }
        let mut families = self.sampled.update(stats, sessions);
        families.extend(self.registry.gather());
        families.extend(self.topics.families(topics));
        families
    }

    #[cfg(test)]
    fn render(&self, stats: Option<CoreStats>, topics: &[TopicRow], sessions: usize) -> String {
        encode(self.gather(stats, topics, sessions))
    }
}

/// Renders metrics in the Prometheus text format.
#[must_use]
pub fn encode(mut families: Vec<MetricFamily>) -> String {
    // The encoder rejects a family without series.
    families.retain(|family| !family.get_metric().is_empty());
    families.shared_sort_by(|a, b| a.name().cmp(b.name()));
    let mut text = Vec::new();
    if let Err(error) = TextEncoder::new().encode(&families, &mut text) {
        tracing::error!(reason = %error, "failed to encode metrics");
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// The size of a reply's records as they are stored.
#[must_use]
pub fn stored_bytes(fetched: &broker::Fetched) -> usize {
    fetched.slices.iter().map(|slice| slice.batch.cut_len()).sum()
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn by_operation(counter: impl Fn(&str) -> IntCounter) -> Vec<IntCounter> {
    let name = |number| u16::try_from(number).ok().and_then(ApiKey::from_number).map(ApiKey::name);
    (0..OPERATIONS)
        .map(|number| {
            // Unassigned API keys get an unregistered placeholder, so they export no series.
            name(number)
                .map_or_else(|| IntCounter::new("unused", "unused").expect("the name is valid"), &counter)
        })
        .collect()
}

/// The `volume` label of a data directory.
fn volume(volume: Volume) -> &'static str {
    match volume {
        Volume::Log => "log",
        Volume::Raft => "raft",
    }
}

/// The name of a seal cause in metric labels and log fields.
pub(crate) fn seal_cause_label(cause: SealCause) -> &'static str {
    match cause {
        SealCause::Size => "size",
        SealCause::Restart => "restart",
        SealCause::Failure => "failure",
        SealCause::Age => "age",
        SealCause::Replaced => "replaced",
        SealCause::Moved => "moved",
        SealCause::PrimaryLost => "lost",
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_has_a_counter_slot() {
        assert!(ApiKey::ALL.iter().all(|key| usize::from(key.number()) < OPERATIONS));
    }

    #[test]
    fn recorded_values_are_rendered_with_one_help_and_type_line() {
        let metrics = Metrics::default();
        metrics.record_request(ApiKey::Produce);
        metrics.record_reply(ApiKey::Produce, &Reply::Ok(Payload::Stored(3)), Duration::from_millis(2));
        metrics.record_reply(ApiKey::Produce, &Reply::Failed(Reason::Overloaded), Duration::ZERO);
        metrics.record_login(Err(Reason::InvalidCredentials));
        metrics.record_segment_sealed(SealCause::Age);
        let guard = metrics.track_connection(ConnectionState::Streaming);
        let text = metrics.render(None, &[], 5);
        for line in [
            r#"malachi_requests_total{operation="produce"} 1"#,
            r#"malachi_responses_total{operation="produce",result="ok"} 1"#,
            r#"malachi_responses_total{operation="produce",result="overloaded"} 1"#,
            r#"malachi_auth_attempts_total{result="error"} 1"#,
            r#"malachi_connections{state="streaming"} 1"#,
            r#"malachi_connections{state="serving"} 0"#,
            r#"malachi_segments_sealed_total{cause="age"} 1"#,
            "malachi_records_produced_total 3",
            "malachi_produce_duration_seconds_count 1",
            "malachi_active_sessions 5",
            "malachi_failed_auth_total 1",
            r#"malachi_produce_refused_total{reason="overloaded"} 1"#,
            "malachi_up 1",
        ] {
            assert!(text.lines().any(|actual| actual == line), "{line}\n{text}");
        }
        for prefix in ["# HELP ", "# TYPE "] {
            let mut names: Vec<&str> = text
                .lines()
                .filter_map(|line| line.strip_prefix(prefix))
                .filter_map(|line| line.split(' ').next())
                .collect();
            let count = names.len();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), count, "{text}");
        }
        drop(guard);
        assert!(metrics.render(None, &[], 0).contains(r#"malachi_connections{state="streaming"} 0"#));
    }
}
