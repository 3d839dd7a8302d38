//! Which records of a batch somebody has not read, who has read some of its keys.
//!
//! Pure.

use storage::format::batch::Batch;
use types::keyspace::KeyHash;
use types::record::Walk;
use types::{KeySpan, Keyspace, Offset};

use super::parts::Part;

/// How the keys of a range are placed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placing {
    /// The range's slice.
    pub(super) stored: KeySpan,
    pub(super) keyspace: Keyspace,
    pub(super) hash: KeyHash,
}

/// What was found in a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) records: u64,
    /// Exclusive end of what was looked at.
    pub(super) upto: Offset,
}

/// The unread records of a batch from one offset to another (exclusive). Bytes that are no records count as unread:
/// they are looked at by whoever reads them.
pub(super) fn unread_in(batch: &Batch, from: Offset, end: Offset, parts: &[Part], placing: Placing) -> Found {
    let first = batch.header.base_offset;
    let upto = first.plus(u64::from(batch.header.record_count)).min(end);
    let Ok(plain) = crate::records::plain(batch.header.flags.compression(), &batch.payload) else {
        return Found { records: upto.0.saturating_sub(from.max(first).0), upto };
    };
    let mut records = 0;
    for (offset, span) in (first.0..upto.0).zip(Walk::new(&plain)) {
        let offset = Offset(offset);
        if offset < from {
            continue;
        }
        let Ok(span) = span else { return Found { records: records + upto.since(offset), upto } };
        let position = match span.key {
            Some(key) => placing.keyspace.position(placing.hash, key),
            None => placing.stored.keyless_position(placing.hash, offset),
        };
        let part = parts.iter().find(|part| part.span.contains(position));
        records += u64::from(part.is_some_and(|part| part.from <= offset));
    }
    Found { records, upto }
}
