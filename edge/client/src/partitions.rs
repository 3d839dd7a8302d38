//! Lists a topic's partitions, checks an offset against them, and says why an offset has no record.
//!
//! The CLI and the HTTP API share these functions, so they give the same answers.

use bytes::Bytes;
use types::limits::LIST_ITEMS_MAX;
pub use wire::partitions::{PartitionBroker, PartitionInfo, PartitionPage};
use wire::response::TopicKind;
use wire::{Payload, Reason, Request};

use crate::topic_setup::Requester;

/// Why a partition or an offset cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OffsetError<E> {
    /// The reason, and an explanation for people.
    #[error("{1}")]
    Refused(Reason, String),
    /// A request failed.
    #[error("{0}")]
    Failed(E),
}

/// Returns up to `max` partitions, from the number `from` on.
pub async fn page<B: Requester>(
    broker: &mut B,
    topic: &str,
    from: u32,
    max: u32,
) -> Result<PartitionPage, B::Error> {
    let topic = Some(Bytes::copy_from_slice(topic.as_bytes()));
    match broker.send(Request::ListPartitions { topic, from, max }).await? {
        Payload::Partitions(page) => Ok(page),
        _ => Err(B::refusal(Reason::InternalError)),
    }
}

/// Returns all partitions as one page.
pub async fn list<B: Requester>(broker: &mut B, topic: &str) -> Result<PartitionPage, B::Error> {
    let mut all = page(broker, topic, 0, LIST_ITEMS_MAX).await?;
    while all.more {
        let next = page(broker, topic, all.partitions.len() as u32, LIST_ITEMS_MAX).await?;
        all.more = next.more && !next.partitions.is_empty();
        all.partitions.extend(next.partitions);
    }
    Ok(all)
}

/// The partitions whose newest records a read may miss, because they follow the start of an open transaction.
/// Fails if that is unknown for any partition.
pub async fn unstable<B: Requester>(broker: &mut B, topic: &str) -> Result<Vec<u32>, B::Error> {
    let all = list(broker, topic).await?;
    unstable_among(&all.partitions).ok_or_else(|| B::refusal(Reason::Unavailable))
}

fn unstable_among(rows: &[PartitionInfo]) -> Option<Vec<u32>> {
    let unstable = rows.iter().filter(|row| row.stable_end != row.end).map(|row| row.partition);
    rows.iter().all(|row| row.end.is_some()).then(|| unstable.collect())
}

/// Checks that a fixed topic has this partition, and that `offset` is retained or is the partition's end.
pub async fn check_position<B: Requester>(
    broker: &mut B,
    topic: &str,
    partition: u32,
    offset: Option<u64>,
) -> Result<(), OffsetError<B::Error>> {
    let page = page(broker, topic, partition, 1).await.map_err(OffsetError::Failed)?;
    if page.kind != TopicKind::Fixed {
        let message = "The topic is elastic, so a position in it is a time or a record id. To get the id, look up the \
            one record at the partition and offset that a Kafka consumer has logged.";
        return Err(OffsetError::Refused(Reason::NoSuchPartition, message.to_owned()));
    }
    let Some(row) = page.partitions.first() else { return Err(no_partition(partition, page.total)) };
    match (offset, row.end) {
        (Some(offset), _) if offset < row.start => Err(expired(row, offset)),
        (Some(offset), Some(end)) if offset > end => {
            Err(OffsetError::Refused(Reason::PositionBeyondEnd, not_written(partition, offset, end)))
        }
        (Some(_), None) => Err(OffsetError::Failed(B::refusal(Reason::Unavailable))),
        _ => Ok(()),
    }
}

/// Explains the `error` of a lookup by offset, if it says that there is no such record.
pub async fn explain_absence<B: Requester>(
    broker: &mut B,
    topic: &str,
    partition: u32,
    offset: u64,
    error: B::Error,
) -> OffsetError<B::Error> {
    let absences = [Reason::NoSuchPartition, Reason::NoSuchRecord, Reason::RecordExpired];
    let reason = absences.into_iter().find(|reason| B::is_refusal(&error, *reason));
    let Some(reason) = reason else { return OffsetError::Failed(error) };
    match page(broker, topic, partition, 1).await {
        Ok(page) => absence(&page, partition, offset, reason).unwrap_or(OffsetError::Failed(error)),
        Err(_) => OffsetError::Failed(error),
    }
}

/// `None` if `page` does not explain `reason`, as when the record has arrived since.
fn absence<E>(page: &PartitionPage, partition: u32, offset: u64, reason: Reason) -> Option<OffsetError<E>> {
    let Some(row) = page.partitions.first() else { return Some(no_partition(partition, page.total)) };
    if offset < row.start {
        return Some(expired(row, offset));
    }
    if reason == Reason::RecordExpired {
        let alternative = match page.kind {
            TopicKind::Fixed => "it is a transaction's marker or an aborted record",
            TopicKind::Elastic => "a split has given its key to another partition",
        };
        let message = format!(
            "Partition {partition} has no record at offset {offset}. Compaction has removed it, or {alternative}."
        );
        return Some(OffsetError::Refused(reason, message));
    }
    let end = row.end?;
    if offset >= end {
        return Some(OffsetError::Refused(reason, not_written(partition, offset, end)));
    }
    let stable_end = row.stable_end.filter(|stable_end| *stable_end <= offset)?;
    let message = format!(
        "Offset {offset} of partition {partition} is withheld until the open transaction at offset {stable_end} ends."
    );
    Some(OffsetError::Refused(reason, message))
}

fn no_partition<E>(partition: u32, total: u32) -> OffsetError<E> {
    let last = total.saturating_sub(1);
    let message = format!("The topic has no partition {partition}. Its last one is {last}.");
    OffsetError::Refused(Reason::NoSuchPartition, message)
}

fn expired<E>(row: &PartitionInfo, offset: u64) -> OffsetError<E> {
    let PartitionInfo { partition, start, .. } = row;
    let message =
        format!("Offset {offset} is no longer retained. Partition {partition} starts at offset {start}.");
    OffsetError::Refused(Reason::RecordExpired, message)
}

fn not_written(partition: u32, offset: u64, end: u64) -> String {
    format!("Offset {offset} is not written yet. The next offset of partition {partition} is {end}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_with_an_unknown_end_does_not_pass_for_stable() {
        let unstable = |stable_end, end| {
            unstable_among(&[PartitionInfo {
                partition: 3,
                start: 0,
                end,
                stable_end,
                leader: None,
                replicas: Vec::new(),
            }])
        };
        assert_eq!(unstable(Some(2), Some(2)), Some(Vec::new()));
        assert_eq!(unstable(Some(1), Some(2)), Some(vec![3]));
        assert_eq!(unstable(None, None), None);
    }

    #[test]
    fn each_side_of_each_bound_has_its_explanation() {
        let row = PartitionInfo {
            partition: 3,
            start: 10,
            end: Some(30),
            stable_end: Some(20),
            leader: None,
            replicas: Vec::new(),
        };
        let page = PartitionPage { kind: TopicKind::Fixed, total: 4, partitions: vec![row], more: false };
        for (offset, reason, expected) in [
            (9, Reason::RecordExpired, "starts at offset 10"),
            (10, Reason::RecordExpired, "Compaction"),
            (20, Reason::NoSuchRecord, "open transaction at offset 20"),
            (29, Reason::NoSuchRecord, "open transaction at offset 20"),
            (30, Reason::NoSuchRecord, "not written yet"),
        ] {
            let text =
                absence::<String>(&page, 3, offset, reason).expect("the bounds explain it").to_string();
            assert!(text.contains(expected), "{offset}: {text}");
        }
        assert_eq!(absence::<String>(&page, 3, 19, Reason::NoSuchRecord), None);
    }
}
