//! Metrics of the audit log and of each listener's certificate.

use prometheus::{IntCounter, IntCounterVec, IntGaugeVec};

use super::Registrar;
use crate::audit::{self, Kind};

/// Mirrors the audit log's counters at scrape time.
#[derive(Debug)]
pub(super) struct AuditSeries {
    events: IntCounterVec,
    dropped: IntCounter,
    expired: IntCounter,
    hijacked: IntCounter,
}

impl AuditSeries {
    pub(super) fn new(registrar: &Registrar<'_>) -> Self {
        Self {
            events: registrar.counters(
                "malachi_audit_events_total",
                "Audit events, by type",
                &["event_type"],
            ),
            dropped: registrar.counter(
                "malachi_audit_events_dropped_total",
                "Audit events lost because the audit file failed or was too slow",
            ),
            expired: registrar
                .counter("malachi_sessions_expired_total", "Session tokens presented after they expired"),
            hijacked: registrar.counter(
                "malachi_session_hijack_attempts_total",
                "Session tokens presented from another address or User-Agent than they are bound to",
            ),
        }
    }

    /// Calls must not overlap.
    pub(super) fn update(&self) {
        let raise = |counter: &IntCounter, total: u64| counter.inc_by(total.saturating_sub(counter.get()));
        for kind in Kind::ALL {
            raise(&self.events.with_label_values(&[kind.as_str()]), audit::count(kind));
        }
        raise(&self.dropped, audit::dropped_events());
        raise(&self.expired, audit::count(Kind::SessionExpired));
        raise(&self.hijacked, audit::count(Kind::SessionHijackAttempt));
    }
}

/// Series by `listener`. They exist only for listeners that use TLS.
#[derive(Clone, Debug)]
pub(crate) struct CertificateSeries {
    pub(crate) expiry: IntGaugeVec,
    pub(crate) failing: IntGaugeVec,
    pub(crate) reloads: IntCounterVec,
}

impl CertificateSeries {
    pub(super) fn new(registrar: &Registrar<'_>) -> Self {
        Self {
            expiry: registrar.gauges(
                "malachi_tls_certificate_expiry_timestamp_seconds",
                "Unix time at which the certificate chain in use expires, for `client`, `http` and `peer`",
                &["listener"],
            ),
            failing: registrar.gauges(
                "malachi_tls_reload_failing",
                "1 while the TLS files on disk are refused and the listener keeps its previous certificate",
                &["listener"],
            ),
            reloads: registrar.counters(
                "malachi_tls_reloads_total",
                "Certificate reloads, by result: `success` or `failure`",
                &["listener", "result"],
            ),
        }
    }
}
