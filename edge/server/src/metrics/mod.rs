//! Prometheus metrics: names, help texts and recording.
//!
//! Recording on the hot path takes one or two atomic operations and no lock. Statistics kept by the core and
//! the disks are sampled at scrape time (see `sampled`).

#[cfg(test)]
mod docs;
mod lag;
mod maintenance;
mod process;
mod sampled;
mod series;

use std::time::Duration;

use broker::{Reply, SealCause, Volume};
use prometheus::{
    Counter, Encoder, Gauge, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    Opts, Registry, TextEncoder,
};
use wire::{ApiKey, Reason};

pub(crate) use self::maintenance::scrub_result_label;
use crate::audit::Kind;
use crate::tcp::recv_budget::Gauges;

pub(crate) use maintenance::MaintenanceSeries;
pub(crate) use sampled::{CoreStats, SampledMetrics};

/// Content type of the Prometheus text format.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The highest API key plus one.
const OPERATIONS: usize = ApiKey::ALL[ApiKey::ALL.len() - 1].number() as usize + 1;

/// The metrics registry and the series that are updated as events happen.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) input_bytes: IntCounter,
    pub(crate) output_bytes: IntCounter,
    connections: IntGaugeVec,
    pub(crate) connections_refused: IntCounter,
    /// Indexed by API key.
    requests: Vec<IntCounter>,
    responses_ok: Vec<IntCounter>,
    responses: IntCounterVec,
    produce_seconds: Histogram,
    records_produced: IntCounter,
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
    audit_events: IntCounterVec,
    segments_sealed: IntCounterVec,
    /// Retention, orphans, scrub.
    pub(crate) maintenance: MaintenanceSeries,
    /// Usage of the receive budget for large frames.
    pub(crate) recv_budget: Gauges,
    pause_seconds: Histogram,
    roll_seconds: Histogram,
    sampled: SampledMetrics,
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

/// Creates and registers metrics.
struct Registrar<'a> {
    registry: &'a Registry,
    #[cfg(test)]
    descriptions: std::cell::RefCell<Vec<docs::MetricDescription>>,
}

const VALID_NAME: &str = "metric names are valid and unique";

impl Registrar<'_> {
    fn register<C: prometheus::core::Collector + Clone + 'static>(
        &self,
        collector: prometheus::Result<C>,
    ) -> C {
        let collector = collector.expect(VALID_NAME);
        #[cfg(test)]
        self.descriptions
            .borrow_mut()
            .extend(collector.desc().into_iter().map(docs::MetricDescription::from_desc));
        self.registry.register(Box::new(collector.clone())).expect(VALID_NAME);
        collector
    }

    fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.register(IntCounter::new(name, help))
    }

    fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.register(IntCounterVec::new(Opts::new(name, help), labels))
    }

    fn seconds_counter(&self, name: &str, help: &str) -> Counter {
        self.register(Counter::new(name, help))
    }

    fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.register(IntGauge::new(name, help))
    }

    fn float_gauge(&self, name: &str, help: &str) -> Gauge {
        self.register(Gauge::new(name, help))
    }

    fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.register(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    /// A histogram with two buckets per doubling, from 64 µs to about 33 s.
    fn latency_histogram(&self, name: &str, help: &str) -> Histogram {
        let bounds = (0..39).map(|k| 64e-6 * 2_f64.powf(f64::from(k) / 2.0)).collect();
        self.register(Histogram::with_opts(HistogramOpts::new(name, help).buckets(bounds)))
    }
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let registrar = Registrar {
            registry: &registry,
            #[cfg(test)]
            descriptions: std::cell::RefCell::default(),
        };
        let io = registrar.counters(
            "malachi_io_bytes_total",
            "Bytes received and sent on client connections",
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
                "Encoded bytes of records acknowledged to producers",
            ),
            records_consumed: registrar
                .counter("malachi_records_consumed_total", "Records delivered to consumers by fetch or push"),
            bytes_consumed: registrar
                .counter("malachi_bytes_consumed_total", "Encoded bytes of records delivered to consumers"),
            auth_ok: auth.with_label_values(&["ok"]),
            auth_error: auth.with_label_values(&["error"]),
            failed_auth: registrar
                .counter("malachi_failed_auth_total", "Failed logins that count toward an account lockout"),
            lockouts: registrar
                .counter("malachi_account_lockouts_total", "Account lockouts caused by failed logins"),
            rate_limited: registrar.counters(
                "malachi_rate_limit_blocked_total",
                "Requests rejected by a rate limit",
                &["action"],
            ),
            dashboard_auth: registrar.counters(
                "malachi_dashboard_auth_total",
                "Authentication attempts on the HTTP endpoint",
                &["outcome"],
            ),
            handshakes: registrar.counters(
                "malachi_tls_handshakes_total",
                "TLS handshakes on the client port",
                &["outcome"],
            ),
            tls_enabled: registrar.gauge("malachi_tls_enabled", "1 if the client port uses TLS, otherwise 0"),
            core_busy: registrar.seconds_counter(
                "malachi_core_busy_seconds_total",
                "Time the core thread spent processing events; its rate is the thread's utilization",
            ),
            core_batches: registrar
                .counter("malachi_core_event_batches_total", "Event batches processed by the core thread"),
            log_events: registrar.counters(
                "malachi_log_events_total",
                "State changes and failures reported by the node, by kind",
                &["kind"],
            ),
            audit_events: registrar.counters(
                "malachi_audit_events_total",
                "Audit log records, by event type",
                &["event_type"],
            ),
            segments_sealed: registrar.counters(
                "malachi_segments_sealed_total",
                "Segments sealed, by cause",
                &["cause"],
            ),
            recv_budget: Gauges {
                bytes: registrar.gauge(
                    "malachi_receive_bytes",
                    "Receive budget in use by large request bodies, in bytes",
                ),
                waiting: registrar.gauge(
                    "malachi_receive_waiting",
                    "Connections paused because the receive budget is exhausted",
                ),
            },
            pause_seconds: registrar.latency_histogram(
                "malachi_range_pause_seconds",
                "Time producers waited for a new range to accept writes after a split or merge",
            ),
            roll_seconds: registrar.latency_histogram(
                "malachi_segment_roll_seconds",
                "Time from a segment reaching its size or age limit until the next segment accepts writes",
            ),
            maintenance: MaintenanceSeries::new(&registrar),
            sampled: SampledMetrics::new(&registrar),
            #[cfg(test)]
            descriptions: registrar.descriptions.take(),
            registry,
        };
        // Export zeros from the start: an alert cannot detect the first increment of an absent series.
        for kind in Kind::ALL {
            metrics.audit_events.with_label_values(&[kind.as_str()]).reset();
        }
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
    pub(crate) fn record_request(&self, operation: ApiKey) {
        self.requests[usize::from(operation.number())].inc();
    }

    /// Counts an error response from the core or the connection.
    pub(crate) fn record_refusal(&self, operation: ApiKey, reason: Reason) {
        self.responses.with_label_values(&[operation.name(), reason.as_str()]).inc();
    }

    /// Counts a reply that the core sent `elapsed` after the request arrived.
    pub(crate) fn record_reply(&self, operation: ApiKey, reply: &Reply, elapsed: Duration) {
        if let Reply::Failed(reason) = reply {
            return self.record_refusal(operation, *reason);
        }
        self.responses_ok[usize::from(operation.number())].inc();
        match reply {
            Reply::Stored(count) => {
                self.records_produced.inc_by(u64::from(*count));
                self.produce_seconds.observe(elapsed.as_secs_f64());
            }
            Reply::Fetched(fetched) => self.record_consumed(fetched),
            _ => {}
        }
    }

    pub(crate) fn record_produced_bytes(&self, bytes: usize) {
        self.bytes_produced.inc_by(bytes as u64);
    }

    /// Counts records delivered to a consumer.
    pub(crate) fn record_consumed(&self, fetched: &broker::Fetched) {
        let bytes: usize = fetched.slices.iter().map(|slice| slice.records.len()).sum();
        self.records_consumed.inc_by(u64::from(fetched.count));
        self.bytes_consumed.inc_by(bytes as u64);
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
    pub(crate) fn record_http_login(&self, result: Result<(), Reason>) {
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
        } else if reason == Reason::RateLimitExceeded {
            self.record_rate_limited(action);
        }
    }

    pub(crate) fn set_tls_enabled(&self, enabled: bool) {
        self.tls_enabled.set(i64::from(enabled));
    }

    pub(crate) fn record_tls_handshake(&self, succeeded: bool) {
        let outcome = if succeeded { "success" } else { "failed" };
        self.handshakes.with_label_values(&[outcome]).inc();
    }

    pub(crate) fn record_rate_limited(&self, action: &str) {
        self.rate_limited.with_label_values(&[action]).inc();
    }

    pub(crate) fn record_log_event(&self, kind: &str) {
        self.log_events.with_label_values(&[kind]).inc();
    }

    pub(crate) fn record_audit_event(&self, kind: Kind) {
        self.audit_events.with_label_values(&[kind.as_str()]).inc();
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

    /// Renders all metrics in the Prometheus text format. If `stats` is `None`, the previous core sample is
    /// used.
    pub(crate) fn render(&self, stats: Option<CoreStats>, sessions: usize) -> String {
        let mut families = self.sampled.update(stats, sessions);
        families.extend(self.registry.gather());
        families.sort_by(|a, b| a.name().cmp(b.name()));
        let mut text = Vec::new();
        if let Err(error) = TextEncoder::new().encode(&families, &mut text) {
            tracing::error!(reason = %error, "failed to encode metrics");
        }
        String::from_utf8_lossy(&text).into_owned()
    }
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
        let metrics = Metrics::new();
        metrics.record_request(ApiKey::Produce);
        metrics.record_reply(ApiKey::Produce, &Reply::Stored(3), Duration::from_millis(2));
        metrics.record_reply(ApiKey::Produce, &Reply::Failed(Reason::Overloaded), Duration::ZERO);
        metrics.record_login(Err(Reason::InvalidCredentials));
        metrics.record_segment_sealed(SealCause::Age);
        let guard = metrics.track_connection(ConnectionState::Streaming);
        let text = metrics.render(None, 5);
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
        assert!(metrics.render(None, 0).contains(r#"malachi_connections{state="streaming"} 0"#));
    }
}
