//! Log lines about Kafka groups.

use broker::api::kafka::groups::{Cause, Change};
use types::GroupName;
use types::name::abbreviate;

pub(super) fn log(group: &GroupName, change: &Change) {
    let group = abbreviate(group.as_bytes());
    match change {
        Change::Rebalancing { cause, is_first, subject, client_reason } => {
            let subject = abbreviate(subject.as_bytes());
            let client_reason = client_reason.as_ref().map(|reason| abbreviate(reason.as_bytes()));
            let is_eviction = is_eviction(*cause);
            let cause = cause.name();
            if is_eviction {
                tracing::warn!(
                    group,
                    cause,
                    subject,
                    "kafka group rebalances without an unresponsive member"
                );
            } else if *is_first {
                tracing::info!(group, cause, subject, client_reason, "kafka group rebalances");
            } else {
                tracing::info!(
                    group,
                    cause,
                    subject,
                    client_reason,
                    "kafka group changed during a rebalance"
                );
            }
        }
        Change::Stable { generation, members, took } => {
            tracing::info!(
                group,
                generation,
                members,
                took_ms = took.as_millis() as u64,
                "kafka group is stable"
            );
        }
        Change::Replaced { subject } => {
            tracing::info!(
                group,
                subject = abbreviate(subject.as_bytes()),
                "static member of a kafka group restarted"
            );
        }
        Change::Converted { protocol } => {
            tracing::info!(group, protocol, "kafka group changed its protocol");
        }
        Change::Rewound { topic } => {
            tracing::warn!(
                group,
                topic = topic.as_str(),
                "a topic was replaced or split under a kafka group, which reads partitions without a commit from the start"
            );
        }
        Change::OffsetsTrashed { topic } => {
            tracing::warn!(
                group,
                topic = topic.as_str(),
                "kafka group asked for its offsets in a deleted topic; stop its consumers before an undelete"
            );
        }
        Change::StaleCommit { topic } => {
            tracing::warn!(
                group,
                topic = topic.as_str(),
                "refused a kafka group's offsets, which may be those of an earlier topic of this name"
            );
        }
        Change::UnverifiedCommit { topic } => {
            tracing::info!(
                group,
                topic = topic.as_str(),
                "cannot tell which topic of this name a transaction has read; it sent no member id or leader epoch"
            );
        }
        Change::Full => {
            tracing::warn!(group, "kafka group cannot grow: it has too many members");
        }
    }
}

pub(super) fn kind(change: &Change) -> &'static str {
    match change {
        Change::Rebalancing { cause, .. } if is_eviction(*cause) => "kafka_member_evicted",
        Change::Rebalancing { .. } => "kafka_group_rebalancing",
        Change::Stable { .. } => "kafka_group_stable",
        Change::Replaced { .. } => "kafka_member_replaced",
        Change::Converted { .. } => "kafka_group_converted",
        Change::Rewound { .. } => "kafka_group_rewound",
        Change::OffsetsTrashed { .. } => "kafka_group_offsets_trashed",
        Change::StaleCommit { .. } => "kafka_group_stale_commit",
        Change::UnverifiedCommit { .. } => "kafka_group_unverified_commit",
        Change::Full => "kafka_group_full",
    }
}

fn is_eviction(cause: Cause) -> bool {
    matches!(cause, Cause::SessionExpired | Cause::RebalanceTimeout)
}
