//! The metrics of the Kafka ports. Their bytes, records and logins count in those of the client port.

use std::sync::OnceLock;
use std::time::Duration;

use kafka::{APIS, ApiKey, ErrorCode};
use prometheus::{Histogram, HistogramVec, IntCounterVec, IntGauge};

use super::{GaugeGuard, Registrar};

const SECONDS: [f64; 14] =
    [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0];

#[derive(Debug)]
pub(crate) struct KafkaSeries {
    connections: IntGauge,
    pub(crate) disconnects: IntCounterVec,
    durations: HistogramVec,
    /// In the order of `APIS`. Only the requests that clients use get a series.
    duration_by_api: Vec<OnceLock<Histogram>>,
    errors: IntCounterVec,
}

impl KafkaSeries {
    pub(super) fn new(registrar: &Registrar<'_>) -> Self {
        let series = Self {
            connections: registrar.gauge("malachi_kafka_connections", "Open connections on the Kafka ports"),
            disconnects: registrar.counters(
                "malachi_kafka_disconnects_total",
                "Kafka connections that the broker closed, by cause",
                &["cause"],
            ),
            durations: registrar.histograms(
                "malachi_kafka_request_duration_seconds",
                "Time from a Kafka request's arrival to its response, including any wait for records or members",
                &["api"],
                SECONDS.into(),
            ),
            duration_by_api: APIS.iter().map(|_| OnceLock::new()).collect(),
            errors: registrar.counters(
                "malachi_kafka_errors_total",
                "Kafka responses that contain this error, at any level",
                &["api", "error"],
            ),
        };
        // One of these is worth an alert, and Prometheus sees no increase in a series that starts at 1.
        series.errors.with_label_values(&["Fetch", &error_name(ErrorCode::OffsetOutOfRange)]);
        series
    }

    /// Counts a connection until the guard is dropped.
    pub(crate) fn track_connection(&self) -> GaugeGuard {
        self.connections.inc();
        GaugeGuard(self.connections.clone())
    }

    pub(crate) fn record_response(&self, key: ApiKey, elapsed: Duration, errors: &[ErrorCode]) {
        let Some((api, duration)) = APIS.iter().zip(&self.duration_by_api).find(|it| it.0.key == key) else {
            return;
        };
        duration.get_or_init(|| self.durations.with_label_values(&[api.name])).observe(elapsed.as_secs_f64());
        for error in errors {
            self.errors.with_label_values(&[api.name, &error_name(*error)]).inc();
        }
    }
}

/// The name in Kafka's documentation, such as `NOT_COORDINATOR`.
pub(super) fn error_name(error: ErrorCode) -> String {
    let mut name = String::new();
    for letter in format!("{error:?}").chars() {
        name.extend((letter.is_ascii_uppercase() && !name.is_empty()).then_some('_'));
        name.push(letter.to_ascii_uppercase());
    }
    name
}
