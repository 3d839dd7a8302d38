//! Finds the record that an id names: `fetch_record` returns it, and `seek_record` the cursor before it.
//!
//! Both read the record with a fetch of one offset, after a read barrier on the topic.

use bytes::Bytes;
use types::RecordId;
use types::cursor::{Cursor, SpanPosition};
use wire::Reason;

use crate::api::request::{Fetch, FetchFormat, Scan};
use crate::metadata::{Catalog, absent_reason};

/// What the client wants of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    Fetch,
    Seek,
}

/// The fetch that returns exactly the record with the id `text`, if it exists.
pub(super) fn fetch_of(meta: &Catalog, name: &Bytes, text: &[u8]) -> Result<Fetch, Reason> {
    let topic = meta.resolve(name).map_err(absent_reason)?;
    let RecordId { range, offset, .. } =
        RecordId::parse(text, topic.id()).map_err(|_| Reason::InvalidRecordId)?;
    let missing = || if topic.is_range_removed(range) { Reason::RecordExpired } else { Reason::NoSuchRecord };
    let span = topic.range(range).ok_or_else(missing)?.span;
    Ok(Fetch {
        topic: Some(name.clone()),
        cursor: Some(Cursor::new(topic.id(), vec![SpanPosition { range, span, next: offset }]).encode()),
        group: None,
        member: None,
        max: 1,
        wait_ms: 0,
        format: FetchFormat::Compressed,
        scan: Some(Scan { span: Some(span), until: Some(offset.plus(1)) }),
        stops_at_loss: true,
    })
}
