//! Counts the unread records in a batch when a group has read only some of its keys.

use storage::format::batch::Batch;
use types::keyspace::KeyHash;
use types::record::RecordScanner;
use types::{KeySpan, Keyspace, Offset};

use super::backlog::SpanStart;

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

/// Counts the batch's unread records in `from..end`. Undecodable records count as unread, and the consumer
/// that reads them gets the error.
pub(super) fn count_unread(
    batch: &Batch,
    from: Offset,
    end: Offset,
    starts: &[SpanStart],
    layout: KeyLayout,
) -> UnreadCount {
    let first = batch.header.base_offset;
    let scanned_to = first.plus(u64::from(batch.header.record_count)).min(end);
    let Ok(uncompressed) =
        crate::write::records::decompress(batch.header.flags.compression(), &batch.payload)
    else {
        return UnreadCount { records: scanned_to.0.saturating_sub(from.max(first).0), scanned_to };
    };
    let mut records = 0;
    for (offset, record) in (first.0..scanned_to.0).zip(RecordScanner::new(&uncompressed)) {
        let offset = Offset(offset);
        if offset < from {
            continue;
        }
        let Ok(record) = record else {
            return UnreadCount { records: records + scanned_to.since(offset), scanned_to };
        };
        let position = match record.key {
            Some(key) => layout.keyspace.position(layout.hash, key),
            None => layout.span.keyless_position(layout.hash, offset),
        };
        let start = starts.iter().find(|start| start.span.contains(position));
        records += u64::from(start.is_some_and(|start| start.from <= offset));
    }
    UnreadCount { records, scanned_to }
}
