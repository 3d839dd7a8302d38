//! Log lines about share groups.

use broker::api::share_log::{DeadCause, ShareEvent};
use types::{GroupName, TopicName};

pub(super) fn log(topic: &str, group: &GroupName, event: &ShareEvent) {
    let group = types::name::abbreviate(group.as_bytes());
    match event {
        ShareEvent::Discarded { partition, offset, count, cause } => {
            let cause = match cause {
                DeadCause::Rejected => "rejected",
                DeadCause::DeliveryLimit => "delivery_limit",
                DeadCause::MalformedTime => "malformed_time",
                DeadCause::TimeTooLate => "time_too_late",
            };
            tracing::warn!(topic, group, partition, offset, count, cause, "share group discarded records");
        }
        ShareEvent::DeadRecordsExpired { partition, offset, count } => {
            tracing::warn!(
                topic,
                group,
                partition,
                offset,
                count,
                "records expired before their dead letters"
            );
        }
        ShareEvent::DeadLettersIncomplete { partition, letters } => {
            let offset = letters.offset;
            let count = letters.count;
            let cause = letters.cause.name();
            tracing::warn!(
                topic,
                group,
                partition,
                offset,
                count,
                cause,
                "dead letters lack parts of their records"
            );
        }
        ShareEvent::DeadLettersFailing { target, reason } => {
            let dead_letter_topic = target.as_ref().map(TopicName::as_str);
            tracing::warn!(topic, group, dead_letter_topic, reason, "cannot write dead letters");
        }
        ShareEvent::DeadLettersRecovered => {
            tracing::info!(topic, group, "dead letters are no longer held up")
        }
    }
}

pub(super) fn kind(event: &ShareEvent) -> &'static str {
    match event {
        ShareEvent::Discarded { .. } => "share_records_discarded",
        ShareEvent::DeadRecordsExpired { .. } => "dead_records_expired",
        ShareEvent::DeadLettersIncomplete { .. } => "dead_letters_incomplete",
        ShareEvent::DeadLettersFailing { .. } => "dead_letters_failing",
        ShareEvent::DeadLettersRecovered => "dead_letters_recovered",
    }
}
