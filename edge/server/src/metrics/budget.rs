//! The metrics of the budgets that the server enforces. Those of the core are in `series`.

use prometheus::{IntCounter, IntCounterVec, IntGauge};

use super::Registrar;

#[derive(Clone, Debug)]
pub(crate) struct BudgetSeries {
    pub(crate) limit: IntGauge,
    pub(crate) request_limit: IntGauge,
    pub(crate) request_bytes: IntGauge,
    pub(crate) requests_waiting: IntGauge,
    pub(crate) produces_throttled: IntCounter,
    pub(crate) requests_throttled: IntCounter,
    pub(crate) cut: IntCounterVec,
}

impl BudgetSeries {
    pub(super) fn new(registrar: &Registrar<'_>) -> Self {
        Self {
            limit: registrar
                .gauge("malachi_memory_limit_bytes", "The memory limit that sizes all pools and caches"),
            request_limit: registrar.gauge("malachi_receive_limit_bytes", "Size of the request pool"),
            request_bytes: registrar.gauge(
                "malachi_receive_bytes",
                "Bytes of requests that are being received or await their reply",
            ),
            requests_waiting: registrar.gauge(
                "malachi_receive_waiting",
                "Connections paused because their user's share of the request pool is full",
            ),
            produces_throttled: registrar
                .counter("malachi_produce_throttled_total", "Produce requests delayed by a byte-rate quota"),
            requests_throttled: registrar.counter(
                "malachi_request_throttled_total",
                "Requests delayed by a `request_percentage` quota",
            ),
            cut: registrar.fixed_counters(
                "malachi_slow_client_disconnects_total",
                "Connections closed for holding memory too long; `reason` is `slow_reader` or `slow_sender`",
                "reason",
                &["slow_reader", "slow_sender"],
            ),
        }
    }
}
