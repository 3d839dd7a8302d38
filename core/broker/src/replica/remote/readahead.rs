//! Downloads ahead of sequential readers, across segments.
//!
//! A reader's window is twice what it has read in sequence. All windows share a third of the cache, so that
//! blocks are not evicted before their turn.

use std::time::Duration;

use archive::upload::{Block, byte_range};
use types::collections::SortedMap;
use types::{Instant, Offset, RangeId, SegmentId};

use super::cache::{Place, Skip};
use super::downloads::{Downloads, Target};
use crate::metadata::Catalog;
use crate::runtime::Runtime;

const WINDOW_BYTES_MAX: u64 = 32 * 1024 * 1024;
const REQUESTS_PER_WINDOW: u64 = 4;
/// Bounds the work for a window of small segments.
const STEPS_MAX: usize = 64;
const READERS_MAX: usize = 4096;
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The start of each reader's next block, with the bytes that it has read in sequence, and when it got there.
#[derive(Debug, Default)]
pub(super) struct Readahead(SortedMap<(RangeId, Offset), (u64, Instant)>);

impl Readahead {
    pub(super) fn forget_idle(&mut self, now: Instant) {
        self.0.retain(|_, (_, at)| now.since(*at) < IDLE_TIMEOUT);
    }

    /// Follows a read that has reached the end of `block`.
    pub(super) fn advance(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        downloads: &mut Downloads,
        segment: SegmentId,
        block: &Block,
    ) {
        let range = segment.range;
        let topic = segment.range.topic;
        let before = self.0.remove(&(range, block.start)).map_or(0, |(bytes, _)| bytes);
        if self.0.len() >= READERS_MAX {
            return;
        }
        let reader = self.0.entry((range, block.end)).or_default();
        let streak = reader.0.max(before + u64::from(block.span.len));
        *reader = (streak, rt.now);
        // Searches and lookups read single blocks.
        if before == 0 {
            return;
        }
        let share = (rt.config.budget.remote_cache_bytes / 3 / self.0.len()) as u64;
        let window = (2 * streak).min(share).min(WINDOW_BYTES_MAX);

        let mut next = block.end;
        let mut ahead = 0;
        for _ in 0..STEPS_MAX {
            let found = meta.state_for(topic).segment_at(range, next);
            let found = found.filter(|(id, row)| ahead < window && (row.is_evicted() || *id == segment));
            let Some(row) = found.and_then(|(_, row)| Some((row, *row.remote.as_deref()?))) else { return };
            next = next.max(row.0.start);
            let target = match downloads.cache.search(row, &mut next, Skip::Nothing, &mut Vec::new()) {
                Place::Unknown { remote, end, bytes } => {
                    next = end;
                    ahead = ahead.saturating_add(bytes);
                    Target { topic, remote, blocks: Vec::new() }
                }
                Place::Block(remote, index, number) => {
                    let is_absent = |block: &Block| downloads.is_absent((remote.upload, block.span));
                    let blocks = adjacent(&index.blocks[number..], window / REQUESTS_PER_WINDOW, is_absent);
                    for block in &blocks {
                        next = block.end;
                        ahead += u64::from(block.span.len);
                    }
                    if ahead > window {
                        return;
                    }
                    Target { topic, remote, blocks }
                }
                Place::Gap(_) | Place::End | Place::Invalid(_) => return,
            };
            if downloads.is_absent(target.key()) && !downloads.start(rt, meta, target, true) {
                return;
            }
        }
    }
}

/// The first of `blocks`, and those that one request of `bytes_max` should read with it.
fn adjacent(blocks: &[Block], bytes_max: u64, mut is_absent: impl FnMut(&Block) -> bool) -> Vec<Block> {
    let end = byte_range(blocks[0].span).start + bytes_max;
    let joined = blocks.windows(2).take_while(|pair| {
        let last = pair[0].span;
        let next = pair[1].span;
        (last.part, byte_range(last).end) == (next.part, byte_range(next).start)
            && byte_range(next).end <= end
            && pair.iter().all(&mut is_absent)
    });
    blocks[..=joined.count()].to_vec()
}
