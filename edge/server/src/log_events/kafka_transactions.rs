//! Log lines about Kafka transactions.

use broker::api::kafka::transactions::Change;
use types::GroupName;

pub(super) fn log(id: &GroupName, change: &Change) {
    let transactional_id = types::name::abbreviate(id.as_bytes());
    match change {
        Change::TimedOut { timeout_ms } => {
            tracing::warn!(transactional_id, timeout_ms, "kafka transaction timed out and is aborted");
        }
        Change::Fenced => {
            tracing::info!(transactional_id, "kafka transaction is aborted, because its producer restarted");
        }
        Change::Stalled { topic } => {
            let topic = topic.as_str();
            tracing::warn!(transactional_id, topic, "kafka transaction cannot end until a topic is writable");
        }
    }
}

pub(super) fn kind(change: &Change) -> &'static str {
    match change {
        Change::TimedOut { .. } => "kafka_transaction_timed_out",
        Change::Fenced => "kafka_transaction_fenced",
        Change::Stalled { .. } => "kafka_transaction_stalled",
    }
}
