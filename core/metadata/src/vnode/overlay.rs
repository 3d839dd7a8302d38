//! Merges a commit into a group's existing positions, keeping them in canonical form.
//!
//! Both inputs are sorted by span start and disjoint. In canonical form, two buddy spans never have the same
//! range and offset, because they would be coalesced. Each mapping from keys to offsets therefore has one
//! representation.

use types::KeySpan;

use super::SpanPosition;

/// Overwrites the parts of `base` that `update` covers. `base` must be canonical and remains so. Returns
/// `false` and changes nothing if the result would exceed `positions_max` entries.
pub(super) fn overlay(base: &mut Vec<SpanPosition>, update: &[SpanPosition], positions_max: usize) -> bool {
    let (Some(first), Some(last)) = (update.first(), update.last()) else { return true };
    let from = base.partition_point(|position| position.span.end() <= first.span.start());
    let upto = base.partition_point(|position| position.span.start() < last.span.end());
    let patch = build_patch(&base[from..upto], update);
    if base.len() - (upto - from) + patch.len() <= positions_max {
        splice(base, from, upto, patch);
        return true;
    }
    // The result can only fit after coalescing, so try it on a copy.
    let mut joined = base.clone();
    splice(&mut joined, from, upto, patch);
    let fits = joined.len() <= positions_max;
    if fits {
        *base = joined;
    }
    fits
}

/// Whether no two adjacent positions can be coalesced.
pub(super) fn is_canonical(positions: &[SpanPosition]) -> bool {
    // Checking pairs is enough, because any multi-level merge starts with one pair.
    positions.windows(2).all(|pair| join(pair[0], pair[1]).is_none())
}

/// Returns `update` plus the parts of `base` that it does not cover, as sorted, aligned blocks.
fn build_patch(base: &[SpanPosition], update: &[SpanPosition]) -> Vec<SpanPosition> {
    let mut all = update.to_vec();
    append_uncovered(base, update, &mut all);
    all.sort_unstable_by_key(|position| position.span.start());
    all
}

/// The parts of `base` outside the spans of `removed`. Canonical if `base` is.
pub(super) fn without(base: &[SpanPosition], removed: &[SpanPosition]) -> Vec<SpanPosition> {
    let mut rest = Vec::with_capacity(base.len());
    append_uncovered(base, removed, &mut rest);
    rest
}

fn append_uncovered(base: &[SpanPosition], update: &[SpanPosition], out: &mut Vec<SpanPosition>) {
    for position in base {
        // Both lists are sorted, so the entries of `update` that overlap this one are contiguous.
        let first = update.partition_point(|o| o.span.end() <= position.span.start());
        let last = update.partition_point(|o| o.span.start() < position.span.end());
        keep_uncovered(*position, &update[first..last], out);
    }
}

/// Appends the aligned blocks of `position` that `update` does not overlap. Every entry of `update` must
/// overlap `position`. Recursion depth is bounded by the keyspace width.
fn keep_uncovered(position: SpanPosition, update: &[SpanPosition], out: &mut Vec<SpanPosition>) {
    if update.is_empty() {
        out.push(position);
    } else if !update[0].span.covers(position.span) {
        // Aligned blocks nest, so an entry that overlaps without covering lies within one half.
        let (low, high) = position.span.split().expect("a span of size 1 cannot be partly covered");
        let middle = update.partition_point(|o| o.span.end() <= low.end());
        keep_uncovered(SpanPosition { span: low, ..position }, &update[..middle], out);
        keep_uncovered(SpanPosition { span: high, ..position }, &update[middle..], out);
    }
}

/// Replaces `positions[from..upto]` with `patch` and coalesces the result.
fn splice(positions: &mut Vec<SpanPosition>, from: usize, upto: usize, patch: Vec<SpanPosition>) {
    let mut rest = positions.split_off(upto).into_iter();
    positions.truncate(from);
    for position in patch {
        push(positions, position);
    }
    // The tail was canonical, so coalescing stops at its first entry that does not merge.
    for position in rest.by_ref() {
        if !push(positions, position) {
            break;
        }
    }
    positions.extend(rest);
}

/// Appends a position and coalesces it with its predecessors. Returns whether it merged.
fn push(positions: &mut Vec<SpanPosition>, position: SpanPosition) -> bool {
    let mut last = position;
    let mut joined = false;
    while let Some(merged) = positions.last().and_then(|low| join(*low, last)) {
        positions.pop();
        last = merged;
        joined = true;
    }
    positions.push(last);
    joined
}

/// Merges two positions if their spans are buddies and they have the same range and offset.
fn join(low: SpanPosition, high: SpanPosition) -> Option<SpanPosition> {
    let same_offset = low.range == high.range && low.next == high.next;
    let span: KeySpan = low.span.merge(high.span).filter(|_| same_offset)?;
    Some(SpanPosition { span, ..low })
}
