//! Decides which segments a restored topic has, and where their batches come from.

mod reader;
pub mod transactions;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use metadata::vnode::{Export, Remote, Sealed, Segment, SegmentState, UploadName};
use storage::format::batch::Batch;
use storage::format::portable;
use types::collections::{SortedMap, SortedSet};
use types::{Offset, RangeId, SegmentId, SegmentSeq, TopicId, WallTime};

pub use self::reader::{Damage, Reader};
use crate::exports::{Content, Topic};
use crate::manifest::Manifest;
use crate::object::Listing;
use crate::upload::{self, Piece};
use crate::{Result, Store, list};

const SEGMENTS_IN_FLIGHT_MAX: usize = 6;

/// How much [`plan`] reads.
#[derive(Clone, Copy, Debug)]
pub enum Mode<'a> {
    /// Checks every batch, and keeps those that were appended up to this time.
    Copy { until: WallTime },
    /// Leaves whole segments in the location, unread, if their parts are listed.
    Adopt(&'a Inventory),
}

impl Mode<'_> {
    pub const COPY_ALL: Self = Self::Copy { until: WallTime(u64::MAX) };
}

/// The sizes of a location's parts.
#[derive(Debug)]
pub struct Inventory {
    sizes: SortedMap<(UploadName, u32), u64>,
    /// A row must not name a pack, which would keep the deleted records of other topics.
    has_packs: bool,
}

/// What a restore makes of one topic.
#[derive(Debug, Default)]
pub struct Plan {
    /// Parents first.
    pub rows: Vec<Row>,
    pub damaged: Vec<Damage>,
    /// The largest batch that was read.
    pub batch_bytes_max: usize,
}

/// A segment to restore. Only the end of a segment can be lost, so a gap in the original starts a new one.
#[derive(Debug)]
pub struct Row {
    /// In the original topic, but with its new number.
    pub id: SegmentId,
    /// Sealed. It has a `remote` if it is adopted, and otherwise needs replicas.
    pub segment: Segment,
    /// Empty if it is adopted.
    pub pieces: Vec<Piece>,
}

/// The intact batches of a segment up to a point in time.
#[derive(Debug, Default)]
struct Prefix {
    /// In order, with a gap between any two.
    runs: Vec<Run>,
    batch_bytes_max: usize,
    /// Where the first intact batch after that time starts, if there is one.
    cut: Option<Offset>,
    damaged: Vec<Damage>,
}

/// Contiguous batches.
#[derive(Clone, Copy, Debug)]
struct Run {
    start: Offset,
    end: Offset,
    /// Their size in a replica.
    bytes: u64,
    first_append: WallTime,
    last_append: WallTime,
}

/// Plans the restore of `topic`, and passes all batches that it reads to `progress`, in no order.
///
/// Nothing follows a cut, in its range or in a descendant. Each key thus keeps a prefix of its history, even if a
/// clock went backwards.
pub async fn plan(
    store: &impl Store,
    topic: &Topic,
    mode: Mode<'_>,
    progress: &impl AsyncFn(&[Batch]),
) -> Result<Plan> {
    let (until, inventory) = match mode {
        Mode::Copy { until } => (until, None),
        Mode::Adopt(inventory) => (WallTime(u64::MAX), Some(inventory)),
    };
    let sources = stream::iter(topic.segments()).map(|(id, row, content)| async move {
        let adopt = |row: &Segment, content: &Content| inventory?.adopt(row, content);
        if !row.is_folded() || content.is_cut {
            return Result::<_>::Ok(vec![(id, adopt(row, &content), row.clone(), content)]);
        }
        let leaves = Vec::from_iter(unfold(store, id, row).await?.into_iter().map(|(id, row)| {
            let content = Content::of_row(&row);
            (id, adopt(&row, &content), row, content)
        }));
        let stays_folded = leaves.iter().all(|(_, adopted, ..)| adopted.is_some());
        Ok(if stays_folded { vec![(id, Some(row.clone()), row.clone(), content)] } else { leaves })
    });
    let sources: Vec<_> = sources.buffered(SEGMENTS_IN_FLIGHT_MAX).try_concat().await?;
    let scans = stream::iter(sources).map(|(id, adopted, row, content)| async move {
        let mut prefix = Prefix::default();
        if let Some(adopted) = adopted {
            return Result::<_>::Ok((id, vec![adopted], Vec::new(), prefix));
        }
        let end = row.end().map_or(content.end, |end| end.min(content.end));
        let mut reader = Reader::new(store, &content.pieces, row.start..end, id);
        while let Some(batches) = reader.read().await? {
            batches.iter().for_each(|batch| prefix.add(batch, until));
            progress(&batches).await;
        }
        (prefix.damaged, prefix.cut) = (reader.damaged, prefix.cut.or(content.is_cut.then_some(end)));
        Ok((id, prefix.split_at_gaps(&row, end), content.pieces, prefix))
    });
    Ok(assemble(&topic.export, scans.buffered(SEGMENTS_IN_FLIGHT_MAX).try_collect().await?))
}

fn assemble(export: &Export, scans: Vec<(SegmentId, Vec<Segment>, Vec<Piece>, Prefix)>) -> Plan {
    let mut plan = Plan::default();
    let mut cut = SortedSet::new();
    let mut scans = scans.into_iter().peekable();
    for (range, entry) in export.ranges() {
        let mut is_cut = entry.parents.iter().any(|parent| cut.contains(parent));
        // Never decreases, because a folded row needs the numbers up to its successor.
        let mut shift = 0;
        while let Some((id, segments, pieces, prefix)) = scans.next_if(|(id, ..)| id.range == range) {
            if is_cut {
                continue;
            }
            is_cut = prefix.cut.is_some();
            plan.damaged.extend(prefix.damaged);
            plan.batch_bytes_max = plan.batch_bytes_max.max(prefix.batch_bytes_max);
            for (index, segment) in segments.into_iter().enumerate() {
                shift += u64::from(index > 0);
                let id = SegmentId { range, seq: SegmentSeq(id.seq.number() + shift) };
                plan.rows.push(Row { id, segment, pieces: pieces.clone() });
            }
        }
        cut.extend(is_cut.then_some(range.seq));
    }
    plan
}

/// The rows that `row` stands for, with its revision. A row whose list is damaged stays folded.
pub async fn unfold(store: &impl Store, id: SegmentId, row: &Segment) -> Result<Vec<(SegmentId, Segment)>> {
    let mut pending = vec![(id, row.clone())];
    let mut leaves = Vec::new();
    while let Some((id, row)) = pending.pop() {
        let rows = match row.remote.as_deref().filter(|_| row.is_folded()) {
            Some(remote) => upload::unless_damaged(list::read(store, remote).await)?,
            None => Vec::new(),
        };
        let bounds = rows.first().zip(rows.last());
        let bounds = bounds.filter(|(first, last)| (first.1.start, last.1.end()) == (row.start, row.end()));
        let Some(first) = bounds.map(|(first, _)| first.0.number()) else {
            leaves.push((id, row));
            continue;
        };
        pending.extend(rows.into_iter().rev().map(|(seq, row)| {
            let seq = SegmentSeq(id.seq.number() + (seq.number() - first)).with_revision(id.seq.revision());
            (SegmentId { seq, ..id }, row)
        }));
    }
    Ok(leaves)
}

/// The argument of [`Export::encode_restored`], which also moves the positions that lie beyond these rows.
#[must_use]
pub fn segments(rows: &[Row], topic: TopicId) -> SortedMap<SegmentId, Segment> {
    rows.iter().map(|row| (row.id_in(topic), row.segment.clone())).collect()
}

impl Row {
    #[must_use]
    pub fn id_in(&self, topic: TopicId) -> SegmentId {
        SegmentId { range: RangeId { topic, ..self.id.range }, ..self.id }
    }

    #[must_use]
    pub fn end(&self) -> Offset {
        self.segment.end().unwrap_or(self.segment.start)
    }

    /// Reads the batches from the offset `from`, for the restored `topic`.
    pub fn reader<'a, S: Store>(&'a self, store: &'a S, from: Offset, topic: TopicId) -> Reader<'a, S> {
        Reader::new(store, &self.pieces, from..self.end(), self.id_in(topic))
    }
}

impl Inventory {
    /// Lists the location of `manifest`.
    pub async fn list(store: &impl Store, manifest: &Manifest) -> Result<Self> {
        let mut listing = Listing::new(upload::DIRECTORY, None);
        let mut sizes = SortedMap::new();
        while let Some(page) = listing.next_page(store).await? {
            sizes.extend(page.iter().filter_map(|(path, size)| Some((upload::parse(path)?, *size))));
        }
        Ok(Self { sizes, has_packs: manifest.shards.iter().any(|shard| shard.vnode.is_some()) })
    }

    /// Whether the parts up to that of the index are listed, and the last is long enough.
    #[must_use]
    pub fn has(&self, &Remote { upload, index, .. }: &Remote) -> bool {
        let size = |part| self.sizes.get(&(upload, part)).copied().unwrap_or(0);
        size(index.part) >= upload::byte_range(index).end && (0..index.part).all(|part| size(part) > 0)
    }

    fn adopt(&self, row: &Segment, content: &Content) -> Option<Segment> {
        let [Piece { remote, offsets, .. }] = &content.pieces[..] else { return None };
        let is_whole = *offsets == (row.start..row.end()?) && !remote.has_gaps && remote.depth == 0;
        let is_pack = self.has_packs && row.remote.as_deref() != Some(remote);
        let mut adopted = *remote;
        // `backup create` mixes topics in one upload. As a remainder, the segment gets one of its own in time.
        adopted.sharing.with_previous |= !self.has_packs;
        (is_whole && !is_pack && self.has(remote)).then(|| row.evicted_to(adopted))
    }
}

impl Prefix {
    fn add(&mut self, batch: &Batch, until: WallTime) {
        let header = batch.header;
        if self.cut.is_some() || header.append_time > until {
            self.cut.get_or_insert(header.base_offset);
            return;
        }
        let continued = self.runs.pop_if(|run| run.end == header.base_offset);
        let run = continued.unwrap_or(Run::empty(header.base_offset, header.append_time));
        let end = header.end_offset();
        let bytes = run.bytes + header.frame_len();
        self.runs.push(Run { end, bytes, last_append: header.append_time, ..run });
        self.batch_bytes_max = self.batch_bytes_max.max(portable::len(batch));
    }

    /// One sealed segment for each run of `row`, which ends at `end`. A gap just before the cut counts as lost,
    /// because its append times are unknown.
    fn split_at_gaps(&mut self, row: &Segment, end: Offset) -> Vec<Segment> {
        let mut runs = std::mem::take(&mut self.runs);
        if runs.first().is_none_or(|first| first.start > row.start) {
            runs.insert(0, Run::empty(row.start, row.opened_at));
        }
        let mut segments = Vec::new();
        let mut opened_at = row.opened_at;
        for (index, run) in runs.iter().enumerate() {
            let last_append = run.last_append.max(opened_at);
            let (next_start, at) = match (runs.get(index + 1), self.cut) {
                (Some(next), _) => (next.start, next.first_append.max(opened_at)),
                (None, Some(cut)) => (cut, last_append),
                (None, None) => (row.next_start().unwrap_or(end), row.sealed_at().unwrap_or(last_append)),
            };
            if next_start > run.start {
                let length = run.end.since(run.start);
                let lost = next_start.since(run.end);
                let sealed = Sealed { length, byte_size: run.bytes, lost, at, summary: row.summary() };
                let state = SegmentState::Sealed(sealed);
                segments.push(Segment { start: run.start, opened_at, state, ..row.without_remote() });
            }
            opened_at = at;
        }
        segments
    }
}

impl Run {
    fn empty(start: Offset, at: WallTime) -> Self {
        Self { start, end: start, bytes: 0, first_append: at, last_append: at }
    }
}
