//! Finds the record that an id names: `fetch_record` returns it, and `seek_record` the cursor before it.
//! `fetch_offset` returns the record at a partition and offset.
//!
//! All read the record with a fetch of one offset, after a read barrier on the topic.

use bytes::Bytes;
use metadata::vnode::Live;
use types::RecordId;
use types::cursor::{Cursor, SpanPosition};
use wire::Reason;
use wire::scan::TimeBound;

use crate::api::request::{Fetch, FetchFormat, Scan};
use crate::metadata::{Catalog, absent_reason};

/// What the client wants of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    Fetch,
    Seek(TimeBound),
}

/// How the client names a record.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Address<'a> {
    Id(&'a [u8]),
    Offset { partition: u32, offset: u64 },
}

impl Address<'_> {
    fn position(self, topic: Live<'_>) -> Result<SpanPosition, Reason> {
        match self {
            Self::Id(text) => {
                let RecordId { range, offset, .. } =
                    RecordId::parse(text, topic.id()).map_err(|_| Reason::InvalidRecordId)?;
                let missing =
                    if topic.is_range_removed(range) { Reason::RecordExpired } else { Reason::NoSuchRecord };
                Ok(SpanPosition { range, span: topic.range(range).ok_or(missing)?.span, next: offset })
            }
            Self::Offset { partition, offset } => {
                let chain = topic.chain(partition).ok_or(Reason::NoSuchPartition)?;
                let link = chain.locate(offset).ok_or(Reason::RecordExpired)?;
                let next = link.range_offset(offset);
                if !next.is_bounded() {
                    return Err(Reason::NoSuchRecord);
                }
                Ok(SpanPosition { range: link.range.seq, span: chain.span(), next })
            }
        }
    }
}

/// The fetch that returns exactly the record at `address`, if it exists.
pub(super) fn fetch_of(meta: &Catalog, name: &Bytes, address: Address<'_>) -> Result<Fetch, Reason> {
    let topic = meta.resolve(name).map_err(absent_reason)?;
    let position = address.position(topic)?;
    Ok(Fetch {
        topic: Some(name.clone()),
        cursor: Some(Cursor::new(topic.id(), vec![position]).encode()),
        group: None,
        member: None,
        max: 1,
        wait_ms: 0,
        format: FetchFormat::Compressed,
        scan: Some(Scan { span: Some(position.span), until: Some(position.next.plus(1)) }),
        stops_at_loss: true,
    })
}
