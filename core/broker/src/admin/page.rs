//! Bounds the lists in replies.

use types::limits;
use wire::{Reason, Str};

use crate::context::Context;

/// Size of a reply excluding its list, allowing for the longest reason string.
pub(crate) const REPLY_OVERHEAD_BYTES: usize = 128;

/// The page size for a client's `max`, of which 0 selects the default.
pub(crate) fn size(max: u32) -> usize {
    wire::request::list_max_effective(max) as usize
}

/// Takes up to `max` items, and returns whether more remain.
pub(super) fn take<T>(mut items: impl Iterator<Item = T>, max: u32) -> (Vec<T>, bool) {
    (items.by_ref().take(size(max)).collect(), items.next().is_some())
}

/// Takes up to `max` items that fit in `budget` bytes, and returns whether more remain. Fails with
/// `Unsupported` if the first item does not fit.
pub(super) fn take_fitting<T>(
    items: impl Iterator<Item = T>,
    max: u32,
    mut budget: usize,
    bytes: fn(&T) -> usize,
) -> Result<(Vec<T>, bool), Reason> {
    let mut taken = Vec::new();
    for item in items {
        let fits = budget.checked_sub(bytes(&item));
        match fits {
            Some(rest) if taken.len() < size(max) => budget = rest,
            None if taken.is_empty() => return Err(Reason::Unsupported),
            Some(_) | None => return Ok((taken, true)),
        }
        taken.push(item);
    }
    Ok((taken, false))
}

/// How many items fit in an unpaginated reply.
pub(super) fn items_max(ctx: &Context, item_bytes: usize) -> usize {
    let budget = ctx.rt.config.frame_bytes_max.saturating_sub(REPLY_OVERHEAD_BYTES) / item_bytes;
    budget.min(limits::LIST_ITEMS_MAX as usize)
}

/// Where to start in a list of names: the longest prefix that is UTF-8, which sorts no later than `cursor`.
pub(crate) fn start(cursor: &Str) -> &str {
    cursor.as_deref().unwrap_or_default().utf8_chunks().next().map_or("", |chunk| chunk.valid())
}
