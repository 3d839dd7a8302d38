//! Finds the record that an id names: `fetch_record` returns it, and `seek_record` the cursor before it.
//!
//! Both read the record with a fetch of one offset, after a read barrier on the topic.

use bytes::Bytes;
use types::cursor::{Cursor, SpanPosition};
use types::{RangeId, RecordId};
use wire::Reason;

use crate::api::request::{Fetch, FetchFormat, Scan};
use crate::metadata::Catalog;

/// What the client wants of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    Fetch,
    Seek,
}

/// The fetch that returns exactly the record with the id `text`, if it exists.
pub(super) fn fetch_of(meta: &Catalog, name: &Bytes, text: &[u8]) -> Result<Fetch, Reason> {
    let topic = meta.topic(name).ok_or(Reason::NoSuchTopic)?;
    let RecordId { range, offset, .. } = RecordId::parse(text, topic).map_err(|_| Reason::InvalidRecordId)?;
    let (vnode, id) = (meta.state_for(topic), RangeId { topic, seq: range });
    let missing = || if vnode.is_range_removed(id) { Reason::RecordExpired } else { Reason::NoSuchRecord };
    let span = vnode.range(id).ok_or_else(missing)?.span;
    Ok(Fetch {
        topic: Some(name.clone()),
        cursor: Some(Cursor::new(topic, vec![SpanPosition { range, span, next: offset }]).encode()),
        group: None,
        member: None,
        max: 1,
        wait_ms: 0,
        format: FetchFormat::Compressed,
        scan: Some(Scan { span: Some(span), until: Some(offset.plus(1)) }),
        stops_at_loss: true,
    })
}
