//! The JSON form of `/metrics` and `/stream`.

use std::sync::Arc;

use prometheus::IntCounterVec;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::topic_list::{self, TopicList};
use super::{Metrics, process, unix_time};
use crate::audit::{self, Kind};

#[derive(Debug, Serialize)]
pub struct JsonSnapshot {
    system: Value,
    #[serde(serialize_with = "topic_list::serialize")]
    topics: Arc<TopicList>,
}

impl Metrics {
    pub fn json_snapshot(&self, topics: Arc<TopicList>, sessions: usize, tls_required: bool) -> JsonSnapshot {
        let totals = self.totals.last();
        let get = |counters: &IntCounterVec, label: &str| counters.with_label_values(&[label]).get();
        let audit_events = Kind::ALL.map(|kind| (kind.as_str().to_owned(), Value::from(audit::count(kind))));
        let system = json!({
            "timestamp": unix_time().as_secs(),
            "uptime_seconds": self.sampled.started.elapsed().as_secs(),
            "process_count": self.runtime.as_ref().map(|runtime| runtime.metrics().num_alive_tasks()),
            "memory": { "total_mb": process::memory_bytes() as f64 / (1024.0 * 1024.0) },
            "io": { "input_bytes": self.input_bytes.get(), "output_bytes": self.output_bytes.get() },
            "rate_limiting": {
                "auth_blocked": get(&self.rate_limited, "auth"),
                "publish_blocked": get(&self.rate_limited, "publish"),
                "subscribe_blocked": get(&self.rate_limited, "subscribe"),
                "connection_blocks": self.connections_refused.get(),
            },
            "security": {
                "failed_auth_attempts": self.failed_auth.get(),
                "account_lockouts": self.lockouts.get(),
                "lockout_blocks": self.lockout_blocks.get(),
                "active_lockouts": totals.active_lockouts,
                "active_sessions": sessions,
                "dashboard": {
                    "auth_success": get(&self.dashboard_auth, "success"),
                    "auth_failed": get(&self.dashboard_auth, "failed"),
                    "auth_blocked": get(&self.dashboard_auth, "blocked"),
                },
                "audit_events": Map::from_iter(audit_events),
            },
            "tls": {
                "enabled": self.tls_enabled.get() == 1,
                "required": tls_required,
                "handshakes_success": get(&self.handshakes, "success"),
                "handshakes_failed": get(&self.handshakes, "failed"),
                "versions": {
                    "tlsv1.3": get(&self.tls_versions, "tlsv1.3"),
                    "tlsv1.2": get(&self.tls_versions, "tlsv1.2"),
                },
            },
            "operations": {
                "records_produced": self.records_produced.get(),
                "bytes_produced": self.bytes_produced.get(),
                "records_consumed": self.records_consumed.get(),
                "auth_ok": self.auth_ok.get(),
                "auth_error": self.auth_error.get(),
                "replication_ok": totals.quorums.reached,
                "replication_no_quorum": totals.quorums.missed,
            },
        });
        JsonSnapshot { system, topics }
    }
}
