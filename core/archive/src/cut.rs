//! Decides where a round's backup of a topic ends, and which pieces a pack replaces.

use metadata::vnode::{Export, Segment};
use types::SegmentId;
use types::collections::SortedMap;

use crate::exports::{Content, Topic};
use crate::upload::Piece;

/// Cuts a topic at the prefix that the location has.
///
/// `packed` has the pieces of each segment, and the committed end of each active one. An active segment without an
/// entry has an unknown end. `previous` is the topic in the newest manifest. An entry that is already cut
/// overrides the row's `remote`.
///
/// A prefix of a compacted topic can lack a key altogether, because the record that superseded the removed ones lies
/// beyond it. Such a topic keeps its previous backup, or else ends before its compacted segments.
#[must_use]
pub fn topic(export: Export, mut packed: SortedMap<SegmentId, Content>, previous: Option<&Topic>) -> Topic {
    let content = |(id, row): (SegmentId, &Segment)| {
        let content = match packed.remove(&id)? {
            content if content.is_cut => return Some((id, content)),
            content => prefix(row, content),
        };
        // Packs may still have batches that the replicas lost before the upload.
        row.remote.as_ref().is_none_or(|remote| remote.has_gaps && !content.is_cut).then_some((id, content))
    };
    let contents = export.segments().filter_map(content).collect();
    let mut topic = Topic::new(export, contents);
    let is_behind = topic.segments().any(|(.., content)| content.is_cut);
    if is_behind && compacted(&topic.export).next().is_some() {
        if let Some(previous) = previous.filter(|it| it.export.topic().0 == topic.export.topic().0) {
            return Topic { attached: topic.remotes().collect(), is_behind, ..previous.clone() };
        }
        for (id, row) in compacted(&topic.export) {
            topic.contents.insert(id, Content { end: row.start, pieces: Vec::new(), is_cut: true });
        }
    }
    Topic { is_behind, ..topic }
}

/// Keeps the pieces that are contiguous from the segment's start.
#[must_use]
pub fn prefix(row: &Segment, Content { end, mut pieces, .. }: Content) -> Content {
    let mut next = row.start;
    pieces.retain(|Piece { offsets, .. }| {
        // A recovery can seal a segment below what was packed.
        let fits = offsets.start == next && row.end().is_none_or(|end| offsets.end <= end);
        next = if fits { offsets.end } else { next };
        fits
    });
    Content { end: next, pieces, is_cut: next < row.end().unwrap_or(end) }
}

/// The rows from which compaction may have removed records.
pub fn compacted(export: &Export) -> impl Iterator<Item = (SegmentId, &Segment)> {
    let ranges = export.ranges().filter(|(_, range)| range.compaction().has_rewritten());
    ranges.flat_map(|(id, range)| {
        let restored_end = range.compaction().restored_end;
        export.segments_of(id).filter(move |(id, row)| id.seq.revision() > 0 || row.start < restored_end)
    })
}

/// How many of a segment's `pieces` stay when about `new_bytes` follow them. The new piece starts where these end.
///
/// It absorbs its predecessor while that is less than twice its size, so the number of pieces is logarithmic.
#[must_use]
pub fn pieces_to_keep(mut pieces: &[Piece], mut new_bytes: u64) -> usize {
    while let [rest @ .., last] = pieces
        && last.bytes < new_bytes.saturating_mul(2)
    {
        (pieces, new_bytes) = (rest, new_bytes.saturating_add(last.bytes));
    }
    pieces.len()
}
