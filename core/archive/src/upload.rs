//! An *upload*: batches and metadata in the objects `objects/RANDOM-ROUND.PART`.
//!
//! ```text
//! upload  = (block* index | blob)* trailer     split into parts between any two of these
//! block   = contiguous batches in `format::portable`
//! blob    = version:u8 body crc:u32            the CRC also covers the part's path and the position
//! index   = a blob with an `Index`
//! trailer = a blob with a list of `Entry`, then its position:u32
//! ```

mod index;
mod writer;

use std::ops::Range;

use bytes::Bytes;
use metadata::vnode::{Remote, Span, UploadName};
use storage::format::batch::{Batch, Seed};
use storage::format::portable;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, Offset, SegmentId, WallTime};

pub use self::index::{Block, Index};
pub use self::writer::{Sizes, Writer};
use crate::object::{self, Listing, corrupt, is_damage};
use crate::{Result, Store};

pub const DIRECTORY: &str = "objects";
/// Part numbers have five digits, so that they are listed in order.
pub(crate) const PARTS_MAX: u32 = 100_000;

/// Consecutive offsets of one segment in an upload.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Piece {
    pub remote: Remote,
    /// Including any gaps.
    pub offsets: Range<Offset>,
    /// The size of its batches in a replica. For a whole segment without gaps, this is the seal's `byte_size`.
    pub bytes: u64,
}

/// What the trailer records of a piece. Its segment is `piece.remote.seed`.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Entry {
    pub piece: Piece,
    /// Tells segments with one id apart: a node that starts from an old copy of its directories reuses ids.
    pub opened_at: WallTime,
}

/// The random half comes first, which spreads the load over a bucket's partitions.
#[must_use]
pub fn path(upload: UploadName, part: u32) -> String {
    format!("{DIRECTORY}/{:032x}-{}.{part:05}", upload.random, upload.round)
}

/// The sweep deletes uploads with the same family only together.
#[must_use]
pub fn family(upload: UploadName) -> u64 {
    upload.random as u64
}

/// Names the rewrite of a part of `original`. It has a family of its own, so it does not keep the original.
#[must_use]
pub fn rewrite_of(original: UploadName, random: u64, round: u64) -> UploadName {
    UploadName { random: u128::from(family(original)) << 64 | u128::from(random), round }
}

/// Whether the sweep keeps an upload because of these reachable families.
///
/// A rewrite stays as long as its original. Evicted rows name it before any manifest does, so a cluster that takes the
/// location meanwhile would otherwise sweep their only copy.
#[must_use]
pub fn is_kept(upload: UploadName, families: &SortedSet<u64>) -> bool {
    let original = (upload.random >> 64) as u64;
    families.contains(&family(upload)) || families.contains(&original)
}

/// The inverse of [`path`]. Accepts no other spelling.
#[must_use]
pub fn parse(text: &str) -> Option<(UploadName, u32)> {
    let (random, rest) = text.split_once('/')?.1.split_once('-')?;
    let (round, part) = rest.split_once('.')?;
    let upload = UploadName { random: u128::from_str_radix(random, 16).ok()?, round: round.parse().ok()? };
    Some((upload, part.parse().ok()?)).filter(|(upload, part)| path(*upload, *part) == text)
}

/// The bytes of its part that `span` covers.
#[must_use]
pub fn byte_range(span: Span) -> Range<u64> {
    u64::from(span.position)..u64::from(span.position) + u64::from(span.len)
}

/// Downloads `span` without checking it.
pub async fn get(store: &impl Store, upload: UploadName, span: Span) -> Result<Bytes> {
    object::get(store, &path(upload, span.part), byte_range(span)).await
}

/// Checks the bytes at `span`, and returns what was passed to [`Writer::blob`].
pub fn decode_blob(bytes: &Bytes, upload: UploadName, span: Span) -> Result<Bytes> {
    object::unframe(&path(upload, span.part), span.position, bytes)
}

/// Decodes a blob that holds one value.
pub fn decode_value<T: Codec>(bytes: &Bytes, upload: UploadName, span: Span) -> Result<T> {
    T::from_bytes(decode_blob(bytes, upload, span)?)
        .map_err(|error| corrupt(&path(upload, span.part), &format!("does not decode: {error}")))
}

pub async fn read_blob(store: &impl Store, upload: UploadName, span: Span) -> Result<Bytes> {
    let bytes = get(store, upload, span).await?;
    store.compute(move || decode_blob(&bytes, upload, span)).await
}

/// `remote` must not be that of a folded row.
pub async fn read_index(store: &impl Store, remote: &Remote) -> Result<Index> {
    let bytes = get(store, remote.upload, remote.index).await?;
    let remote = *remote;
    store.compute(move || Index::decode(&bytes, &remote)).await
}

/// Returns a block's batches with the checksums of the segment `target`.
pub async fn read_block(
    store: &impl Store,
    remote: &Remote,
    block: &Block,
    target: SegmentId,
) -> Result<Vec<Batch>> {
    let bytes = get(store, remote.upload, block.span).await?;
    let remote = *remote;
    let block = *block;
    store.compute(move || block.decode(bytes, &remote, target)).await
}

/// Returns the intact batches of a block that [`read_block`] found damaged.
pub async fn salvage_block(
    store: &impl Store,
    remote: &Remote,
    block: &Block,
    target: SegmentId,
) -> Result<Vec<Batch>> {
    let batches = salvage(store, remote, block.span, block.start..block.end, target).await?;
    if batches.len() < block.batches as usize {
        return Ok(batches);
    }
    // Either the damage was in the download, or these are intact batches from another upload.
    unless_damaged(read_block(store, remote, block, target).await)
}

/// Returns the intact batches of `piece` in one part, without its index. They lie in the parts up to the index's.
pub async fn salvage_part(
    store: &impl Store,
    piece: &Piece,
    part: u32,
    target: SegmentId,
) -> Result<Vec<Batch>> {
    salvage(store, &piece.remote, Span { part, position: 0, len: u32::MAX }, piece.offsets.clone(), target)
        .await
}

async fn salvage(
    store: &impl Store,
    remote: &Remote,
    span: Span,
    offsets: Range<Offset>,
    target: SegmentId,
) -> Result<Vec<Batch>> {
    let bytes = unless_damaged(get(store, remote.upload, span).await)?;
    let seed = Seed::of(remote.seed);
    let work = move || {
        let mut batches = portable::salvage(&bytes, seed, offsets);
        portable::reseed(&mut batches, seed, Seed::of(target));
        batches
    };
    Ok(store.compute(work).await)
}

/// Turns a missing or corrupt object into the default value.
pub fn unless_damaged<T: Default>(result: Result<T>) -> Result<T> {
    result.or_else(|error| if is_damage(&error) { Ok(T::default()) } else { Err(error) })
}

/// Reads and checks an index and all its blocks.
pub async fn verify(store: &impl Store, remote: &Remote) -> Result<()> {
    for block in read_index(store, remote).await?.blocks {
        read_block(store, remote, &block, remote.seed).await?;
    }
    Ok(())
}

/// The pieces in the `wanted` uploads that have a trailer. Their writer may have stopped before its read-back, so
/// [`verify`] each one before using it.
pub async fn discover(store: &impl Store, wanted: impl Fn(UploadName) -> bool) -> Result<Vec<Entry>> {
    let mut listing = Listing::new(DIRECTORY, None);
    let mut last_parts = SortedMap::new();
    while let Some(page) = listing.next_page(store).await? {
        last_parts.extend(page.iter().filter_map(|(path, size)| {
            let (upload, part) = parse(path).filter(|(upload, _)| wanted(*upload))?;
            Some((upload, (part, u32::try_from(*size).ok()?)))
        }));
    }
    let mut entries = Vec::new();
    for (upload, (part, size)) in last_parts {
        entries.extend(unless_damaged(read_trailer(store, upload, part, size).await)?);
    }
    Ok(entries)
}

async fn read_trailer(store: &impl Store, upload: UploadName, part: u32, size: u32) -> Result<Vec<Entry>> {
    let Some(end) = size.checked_sub(4) else { return Ok(Vec::new()) };
    let position =
        u32::from_bytes(get(store, upload, Span { part, position: end, len: 4 }).await?).unwrap_or(end);
    let span = Span { part, position, len: end.saturating_sub(position) };
    let bytes = get(store, upload, span).await?;
    store.compute(move || decode_value(&bytes, upload, span)).await
}
