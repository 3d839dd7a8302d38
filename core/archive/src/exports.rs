//! The topics of a backup: their metadata, and where their records are.

use std::ops::Range;

use bytes::Bytes;
use metadata::machine::Version;
use metadata::vnode::{Export, Remote, Segment, Span, UploadName};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, Offset, SegmentId};

use crate::object::{self, FRAME_OVERHEAD_BYTES, corrupt};
use crate::upload::{self, Piece, Sizes, Writer};
use crate::{Result, Store};

/// Locates a list of [`Topic`]s.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Exports {
    pub upload: UploadName,
    /// The blobs to concatenate.
    #[codec(valid = has_one_per_part)]
    pub spans: Vec<Span>,
    pub totals: Totals,
}

/// Repeated spans would let a small object fill the reader's memory.
fn has_one_per_part(spans: &[Span]) -> bool {
    spans.is_sorted_by(|a, b| a.part < b.part)
}

/// What a backup holds of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Topic {
    /// Has all rows, also those beyond a cut.
    pub export: Export,
    /// Omits the segments that their row's `remote` serves.
    pub contents: SortedMap<SegmentId, Content>,
    /// If `export` is from an earlier round: what the current rows name, which the sweep must keep too.
    pub attached: Vec<Remote>,
    /// Whether it may lack records that were acknowledged before the round.
    pub is_behind: bool,
    /// Whether an active segment ends where its reachable replicas did, instead of at its committed end.
    pub is_end_unconfirmed: bool,
    /// Whether `backup create` could not pause the commits of transactions while it cut this topic.
    pub may_split_transactions: bool,
}

/// What a backup holds of one segment.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Content {
    /// Exclusive. Offsets below it that no piece holds are lost.
    pub end: Offset,
    /// In order. That of a folded row locates a list.
    pub pieces: Vec<Piece>,
    /// Whether the backup omits everything after `end`, in this range and in its descendants.
    pub is_cut: bool,
}

/// What `backup list` shows without reading any exports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct Totals {
    pub topics: u64,
    /// The offsets that the pieces span.
    pub records: u64,
    /// The size of one replica of everything.
    pub bytes: u64,
    /// Segments with gaps.
    pub gaps: u64,
    /// Topics that are behind, or whose end is unconfirmed.
    pub behind: u64,
    /// Whether `records` also counts those that compaction has removed.
    pub is_compacted: bool,
}

impl Totals {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            topics: self.topics.saturating_add(other.topics),
            records: self.records.saturating_add(other.records),
            bytes: self.bytes.saturating_add(other.bytes),
            gaps: self.gaps.saturating_add(other.gaps),
            behind: self.behind.saturating_add(other.behind),
            is_compacted: self.is_compacted || other.is_compacted,
        }
    }
}

impl Content {
    #[must_use]
    pub fn new(end: Offset, pieces: Vec<Piece>) -> Self {
        Self { end, pieces, is_cut: false }
    }

    /// What the row alone provides. Without a `remote`, that is a cut at its start, unless it is sealed and empty.
    #[must_use]
    pub fn of_row(row: &Segment) -> Self {
        match row.remote.as_deref().zip(row.end()) {
            Some((&remote, end)) => {
                Self::new(end, vec![Piece { remote, offsets: row.start..end, bytes: row.sealed_bytes() }])
            }
            None => Self { end: row.start, pieces: Vec::new(), is_cut: row.end() != Some(row.start) },
        }
    }

    /// The offsets from `start` that no piece spans. Only a piece's index has the gaps within it.
    pub fn gaps(&self, start: Offset) -> impl Iterator<Item = Range<Offset>> {
        crate::gaps(start..self.end, self.pieces.iter().map(|piece| piece.offsets.clone()))
    }
}

impl Topic {
    #[must_use]
    pub fn new(export: Export, contents: SortedMap<SegmentId, Content>) -> Self {
        Self {
            export,
            contents,
            attached: Vec::new(),
            is_behind: false,
            is_end_unconfirmed: false,
            may_split_transactions: false,
        }
    }

    /// The segments to restore, parents first. Nothing follows a cut, so each key keeps a prefix of its history.
    pub fn segments(&self) -> impl Iterator<Item = (SegmentId, &Segment, Content)> {
        let mut segments = Vec::new();
        let mut cut = SortedSet::new();
        for (range, entry) in self.export.ranges() {
            let mut is_cut = entry.parents.iter().any(|parent| cut.contains(parent));
            let mut rows = self.export.segments_of(range);
            while !is_cut && let Some((id, row)) = rows.next() {
                let content = self.contents.get(&id).cloned().unwrap_or_else(|| Content::of_row(row));
                is_cut = content.is_cut;
                segments.push((id, row, content));
            }
            cut.extend(is_cut.then_some(range.seq));
        }
        segments.into_iter()
    }

    /// What the rows name, also beyond a cut.
    pub(crate) fn remotes(&self) -> impl Iterator<Item = Remote> {
        self.export.segments().filter_map(|(_, row)| row.remote.as_deref()).chain(&self.attached).copied()
    }

    #[must_use]
    pub fn totals(&self) -> Totals {
        let behind = (self.is_behind || self.is_end_unconfirmed).into();
        let is_compacted = crate::cut::compacted(&self.export).next().is_some();
        let mut totals = Totals { topics: 1, behind, is_compacted, ..Totals::default() };
        for (_, row, content) in self.segments() {
            let has_inner_gap = content.pieces.iter().any(|piece| piece.remote.has_gaps);
            totals.gaps += u64::from(has_inner_gap || content.gaps(row.start).next().is_some());
            for Piece { offsets, bytes, .. } in content.pieces {
                let records = offsets.end.0.saturating_sub(offsets.start.0);
                totals = totals.plus(Totals { records, bytes, ..Totals::default() });
            }
        }
        totals
    }
}

/// Writes and verifies an upload with `topics`.
pub async fn write(
    store: &impl Store,
    upload: UploadName,
    sizes: Sizes,
    topics: Vec<Topic>,
) -> Result<Exports> {
    let mut writer = Writer::new(store, upload, sizes);
    let exports = append(&mut writer, topics).await?;
    writer.finish().await.map(|_| exports)
}

/// Adds `topics` to an upload that several vnodes share.
pub async fn append(writer: &mut Writer<'_, impl Store>, topics: Vec<Topic>) -> Result<Exports> {
    let store = writer.store;
    let upload = writer.name;
    let sizes = writer.sizes;
    let version = match topics.iter().map(|topic| topic.export.version()).max() {
        Some(needed) if needed >= Version::RELEASE_0_7 => object::RELEASE_0_7_VERSION,
        Some(needed) if needed >= Version::RELEASE_0_6 => object::RELEASE_0_6_VERSION,
        Some(needed) if needed >= Version::SHARE_GROUPS => object::SHARE_GROUPS_VERSION,
        _ => object::VERSION,
    };
    let encode =
        move || (topics.to_bytes(), topics.iter().map(Topic::totals).fold(Totals::default(), Totals::plus));
    let (bytes, totals) = store.compute(encode).await;
    let mut spans = Vec::new();
    for chunk in bytes.chunks(sizes.part_bytes.saturating_sub(FRAME_OVERHEAD_BYTES).max(1)) {
        spans.push(writer.blob_of_version(version, bytes.slice_ref(chunk)).await?);
    }
    Ok(Exports { upload, spans, totals })
}

pub async fn read(store: &impl Store, exports: &Exports) -> Result<Vec<Topic>> {
    let mut chunks = Vec::new();
    for span in &exports.spans {
        chunks.push(upload::read_blob(store, exports.upload, *span).await?);
    }
    let topics = store.compute(move || Vec::from_bytes(Bytes::from(chunks.concat()))).await;
    topics.map_err(|error| corrupt(&upload::path(exports.upload, 0), &format!("does not decode: {error}")))
}
