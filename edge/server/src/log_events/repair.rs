//! Log lines for segment failover and replica repair.

use broker::api::repair_log::{Failure, RepairLogEvent};

use super::names::{Names, join};

/// Logs an event at the appropriate level.
pub(super) fn log(event: &RepairLogEvent, names: &mut Names<'_>) {
    match event {
        RepairLogEvent::Sealed { segment, end, complete } => {
            tracing::info!(
                topic = names.topic(segment.range), %segment, offset = %end, complete_replicas = complete,
                "failover sealed a segment without its primary"
            );
        }
        RepairLogEvent::Unavailable { segment, counted: responded, needed, suppressed } => {
            tracing::warn!(
                topic = names.topic(segment.range), %segment, responded, needed, suppressed,
                "cannot seal segment: too few replicas reported their end offset; will retry"
            );
        }
        RepairLogEvent::UnconfirmedEnd { segment, end, nodes } => {
            let node_names = join(nodes.iter().map(|node| names.node(*node)));
            let nodes = join(nodes.iter().map(|node| Some(node.to_string())));
            tracing::warn!(
                topic = names.topic(segment.range), %segment, offset = %end, nodes, node_names,
                "sealing a segment after a torn write without a replica that may have more records"
            );
        }
        RepairLogEvent::LossWithdrawn { segment, end } => {
            tracing::info!(
                topic = names.topic(segment.range), %segment, offset = %end,
                "loss report withdrawn: a late replica shows that no acknowledged record is missing"
            );
        }
        RepairLogEvent::Truncating { segment, end, records } => {
            tracing::info!(
                topic = names.topic(segment.range), %segment, offset = %end, records,
                "discarding records beyond the sealed end"
            );
        }
        RepairLogEvent::Repaired { segment, node } => {
            tracing::info!(
                topic = names.topic(segment.range), %segment, %node, node_name = names.node(*node),
                "segment replica repaired"
            );
        }
        RepairLogEvent::RepairFailed { segment, node, failure, error, suppressed } => {
            tracing::warn!(
                topic = names.topic(segment.range), %segment, %node, node_name = names.node(*node),
                reason = failure_label(*failure), error, suppressed,
                "failed to repair segment replica; will retry"
            );
        }
        RepairLogEvent::RepairInterrupted { segment, node, suppressed } => {
            tracing::info!(
                topic = names.topic(segment.range), %segment, %node, node_name = names.node(*node),
                suppressed,
                "repair interrupted: the node did not answer; will retry"
            );
        }
        RepairLogEvent::Moved { segment, replicas, reason } => {
            let nodes = join(replicas.iter().map(|node| Some(node.to_string())));
            let node_names = join(replicas.iter().map(|node| names.node(*node)));
            tracing::info!(
                topic = names.topic(segment.range), %segment, nodes, node_names, reason = reason.name(),
                "segment replica set changed"
            );
        }
        RepairLogEvent::NoReplacement { segment, node, suppressed } => {
            tracing::warn!(
                topic = names.topic(segment.range), %segment, %node, node_name = names.node(*node),
                suppressed,
                "no eligible node to replace an out-of-service segment replica"
            );
        }
    }
}

fn failure_label(failure: Failure) -> &'static str {
    match failure {
        Failure::NoSource => "no_source",
        Failure::Target => "target_failed",
        Failure::OutOfService => "out_of_service",
        Failure::Inconsistent => "inconsistent",
    }
}

/// The event's `kind` metric label.
pub(super) fn kind(event: &RepairLogEvent) -> &'static str {
    match event {
        RepairLogEvent::Sealed { .. } => "segment_failover",
        RepairLogEvent::Unavailable { .. } => "segment_unavailable",
        RepairLogEvent::UnconfirmedEnd { .. } => "segment_end_unconfirmed",
        RepairLogEvent::LossWithdrawn { .. } => "loss_withdrawn",
        RepairLogEvent::Truncating { .. } => "replica_truncated",
        RepairLogEvent::Repaired { .. } => "replica_repaired",
        RepairLogEvent::RepairFailed { .. } => "replica_repair_failed",
        RepairLogEvent::RepairInterrupted { .. } => "replica_repair_interrupted",
        RepairLogEvent::Moved { .. } => "segment_moved",
        RepairLogEvent::NoReplacement { .. } => "no_replacement_node",
    }
}
