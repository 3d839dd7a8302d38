//! Reads the responses and batches of a Kafka cluster that is imported. Its bytes are not trusted.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use kafka_protocol::protocol::HeaderVersion;

use crate::batch::{self, Error, PREFIX_BYTES, Records, WireBatch};
use crate::bounds::Walk;
use crate::client::{self, Request};
use crate::generated::SOURCE_RESPONSES;
use crate::reader::Reader;

/// Limits the memory of one decoded response. It allows the metadata of 400,000 partitions.
const HEAP_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The versions in which an import may send a request. `None` for all that could change the source.
#[must_use]
pub fn versions(key: i16) -> Option<RangeInclusive<i16>> {
    SOURCE_RESPONSES.iter().find(|it| it.0 == key).map(|it| it.1.clone())
}

/// Like [`client::response`], after a bounds check.
pub fn response<R: Request>(version: i16, frame: Bytes) -> Option<(i32, R::Response)> {
    check_bounds(R::KEY, version, R::Response::header_version(version) >= 1, &frame)?;
    client::response::<R>(version, frame)
}

fn check_bounds(key: i16, version: i16, flexible: bool, frame: &[u8]) -> Option<()> {
    let (.., fields) = SOURCE_RESPONSES.iter().find(|it| it.0 == key && it.1.contains(&version))?;
    let mut walk = Walk::new(Reader(frame.get(8..)?), version, flexible);
    walk.elements_left = frame.len();
    walk.fields(&[]).and_then(|()| walk.fields(fields)).ok().filter(|()| walk.heap_bytes <= HEAP_BYTES_MAX)
}

/// What a `read_committed` consumer keeps of one partition of a Fetch response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Committed {
    /// Includes the offsets of everything that was left out. Empty if no batch was complete.
    pub offsets: Range<u64>,
    /// Whole batches. The first may start before `offsets`.
    pub batches: Bytes,
    pub records: u64,
}

/// Drops markers, empty and aborted batches, and an incomplete last one.
///
/// `stable` runs from the fetched offset to the last stable offset. `aborted` has the first offset and the producer
/// of each aborted transaction.
pub fn committed(
    fetched: &Bytes,
    stable: Range<u64>,
    mut aborted: Vec<(i64, i64)>,
) -> Result<Committed, Error> {
    aborted.sort_unstable_by(|a, b| b.cmp(a));
    let mut at = 0;
    let mut end = stable.start;
    let mut records = 0;
    let mut aborting = BTreeSet::new();
    let mut kept = Vec::<Range<usize>>::new();
    while let Some((wire, offsets)) = first_batch(&fetched[at..])?.filter(|(_, it)| it.end <= stable.end) {
        let span = at..at + wire.len();
        at = span.end;
        // The checksum does not cover the base offset.
        if end > stable.start && offsets.start < end {
            return Err(Error::Offsets);
        }
        end = end.max(offsets.end);
        if wire.try_into().is_ok_and(batch::is_empty_batch) {
            continue;
        }
        let WireBatch { header, body, .. } = WireBatch::split_off(&mut { wire })?;
        while let Some((_, producer)) = aborted.pop_if(|(first, _)| *first < offsets.end.cast_signed()) {
            aborting.insert(producer);
        }
        match header.producer.filter(|it| aborting.contains(&it.id)) {
            Some(producer) if header.control && is_abort_marker(body)? => _ = aborting.remove(&producer.id),
            Some(_) if header.transactional => {}
            _ if header.control || offsets.end <= stable.start => {}
            _ => {
                records += u64::from(header.count);
                let start = kept.pop_if(|last| last.end == span.start).map_or(span.start, |last| last.start);
                kept.push(start..span.end);
            }
        }
    }
    let batches = match &kept[..] {
        [only] => fetched.slice(only.clone()),
        all => Vec::from_iter(all.iter().map(|span| &fetched[span.clone()])).concat().into(),
    };
    Ok(Committed { offsets: stable.start..end, batches, records })
}

/// The size and the offsets of each whole batch, up to the first that is malformed.
pub fn extents(mut batches: &[u8]) -> impl Iterator<Item = (usize, Range<u64>)> {
    std::iter::from_fn(move || {
        let (wire, offsets) = first_batch(batches).ok()??;
        batches = &batches[wire.len()..];
        Some((wire.len(), offsets))
    })
}

/// A batch's bytes and offsets.
type Framed<'a> = (&'a [u8], Range<u64>);

fn first_batch(batches: &[u8]) -> Result<Option<Framed<'_>>, Error> {
    if batches.get(PREFIX_BYTES).is_some_and(|magic| *magic != 2) {
        return Err(Error::Format);
    }
    let mut reader = Reader(batches);
    let (Some(base), Some(len)) = (reader.i64(), reader.i32()) else { return Ok(None) };
    let Some(body) = reader.take(len.try_into().map_err(|_| Error::Malformed)?) else { return Ok(None) };
    // It follows the leader epoch, the magic number, the checksum and the attributes.
    let last_delta = Reader(body.get(11..).unwrap_or_default()).i32().ok_or(Error::Malformed)?;
    let end = base.checked_add(i64::from(last_delta) + 1).filter(|end| (0..*end).contains(&base));
    let offsets = base.cast_unsigned()..end.ok_or(Error::Offsets)?.cast_unsigned();
    Ok(Some((&batches[..batches.len() - reader.0.len()], offsets)))
}

/// The key of a control record is a version and a type. Redpanda has types that end no transaction.
fn is_abort_marker(body: &[u8]) -> Result<bool, Error> {
    let records = Records::of(body)?;
    let first = records.iter().next().transpose()?;
    Ok(matches!(first.and_then(|it| it.key), Some([_, _, 0, 0, ..])))
}

/// A record, reduced to what a comparison needs. Hashes are comparable only within one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    pub offset: u64,
    pub key: Option<u64>,
    pub is_tombstone: bool,
    /// Covers the timestamp, the value and the headers.
    pub content: u64,
}

/// Removes the first of `batches`, and returns its records from the offset `from` on.
pub fn digests(batches: &mut &[u8], from: u64) -> Result<Vec<Digest>, Error> {
    let WireBatch { base_offset, header, body } = WireBatch::split_off(batches)?;
    let mut all = Vec::new();
    for record in Records::within(body, batch::DECOMPRESSED_BYTES_MAX)?.iter().filter(|_| !header.control) {
        let record = record?;
        let offset = base_offset.cast_unsigned().saturating_add(record.offset_delta.into());
        let content =
            record.headers().fold(hash((record.timestamp, record.value)), |sum, it| hash((sum, it)));
        let digest =
            Digest { offset, key: record.key.map(hash), is_tombstone: record.value.is_none(), content };
        all.extend((offset >= from).then_some(digest));
    }
    Ok(all)
}

#[expect(clippy::disallowed_types, reason = "the hashes are never stored or sent")]
fn hash(value: impl Hash) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
