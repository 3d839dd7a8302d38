//! Counts the unread records in a batch when a group has read only some of its keys.

use storage::format::batch::Batch;
use types::keyspace::KeyHash;
use types::{KeySpan, Keyspace, Offset};

use super::backlog::SpanStart;
use crate::payload::{self, Decoded};

/// How keys map to hash slots in a range.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyLayout {
    /// The range's key span.
    pub(super) span: KeySpan,
    pub(super) keyspace: Keyspace,
    pub(super) hash: KeyHash,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct UnreadCount {
    pub(super) records: u64,
    /// Exclusive end of the offsets examined.
    pub(super) scanned_to: Offset,
}

/// Counts the batch's unread records in `from..end`. An undecodable batch counts as unread, and the consumer
/// that reads it gets the error.
pub(super) fn count_unread(
    batch: &Batch,
    from: Offset,
    end: Offset,
    starts: &[SpanStart],
    layout: KeyLayout,
) -> UnreadCount {
    let scanned_to = batch.header.end_offset().min(end);
    let keys = payload::KeyLayout { keyspace: layout.keyspace, hash: layout.hash };
    let count = |decoded: Decoded| {
        decoded.records().try_fold(0, |unread, record| {
            let (offset, record) = record?;
            let position = keys.stored_position(layout.span, offset, &record);
            let is_unread = |start: &SpanStart| start.span.contains(position) && start.from <= offset;
            Ok(unread + u64::from((from..scanned_to).contains(&offset) && starts.iter().any(is_unread)))
        })
    };
    let all = scanned_to.0.saturating_sub(from.max(batch.header.base_offset).0);
    UnreadCount { records: Decoded::of_batch(batch).and_then(count).unwrap_or(all), scanned_to }
}
