//! Searches the local replicas for batches that show the kind of their topic, and for transactions.
//!
//! A lost mark or ledger precedes its batches, so they are in segments that no survivor knows to be sealed. The
//! markers of a lost decision can be in any range with a ledger. The search has a time limit, because the vnode is
//! down meanwhile. A repeated command continues it.

use std::collections::VecDeque;
use std::time::Duration;

use metadata::vnode::{RangeKind, Segment};
use storage::format::batch::Flags;
use storage::store;
use types::codec::Codec;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Instant, Offset, SegmentId, WallTime};

use super::survey::SegmentReplica;
use crate::context::Context;
use crate::metadata::recovery::{Evidence, range_kind_of};
use crate::runtime::tags::Io;

const TIME_MAX: Duration = Duration::from_secs(5);
const READS_MAX: usize = 16;
/// Unit tests read one batch at a time.
const READ_BYTES: usize = if cfg!(test) { 1 } else { 512 * 1024 };

#[derive(Clone, Debug, Default, Codec)]
pub(super) struct Found {
    pub(super) with_kafka: SortedSet<SegmentId>,
    pub(super) range_kinds: SortedMap<SegmentId, RangeKind>,
    /// The replicas that were read to their end, and the number of others.
    pub(super) complete: SortedSet<SegmentId>,
    pub(super) unread: u64,
    pub(super) transactions: Evidence,
}

#[derive(Debug, Default)]
pub(super) struct LogSearch {
    pub(super) found: Found,
    started: SortedSet<SegmentId>,
    /// Replicas take turns.
    queue: VecDeque<Cursor>,
    /// Those that are known to be sealed come last, the newest first.
    sealed: SortedMap<(WallTime, SegmentId), Cursor>,
    reading: SortedMap<SegmentId, Cursor>,
    deadline: Option<Instant>,
}

#[derive(Debug)]
struct Cursor {
    replica: SegmentReplica,
    /// `None` for the first read, which is of the last batch: that is the likeliest to follow a mark.
    next: Option<Offset>,
}

impl LogSearch {
    /// Adds the replicas that are new. Returns whether the search has ended.
    pub(super) fn poll(&mut self, ctx: &mut Context, replicas: &[SegmentReplica]) -> bool {
        // Newest first, for a node that does not know which segments are sealed.
        let mut by_age = Vec::from_iter(replicas.iter().copied().filter(|it| it.end > it.base));
        by_age.shared_sort_by_key(|it| (it.is_sealed, std::cmp::Reverse(it.segment.seq)));
        for replica @ SegmentReplica { segment, .. } in by_age {
            self.deadline.get_or_insert(ctx.rt.now.plus(TIME_MAX));
            let vnode = ctx.meta.state_for(segment.range.topic);
            let sealed_at = vnode.segment(segment).and_then(Segment::sealed_at);
            if (sealed_at.is_none() || vnode.ledger(segment.range).is_some()) && self.started.insert(segment)
            {
                self.found.unread += 1;
                let cursor = Cursor { replica, next: None };
                match sealed_at {
                    Some(at) => _ = self.sealed.insert((at, segment), cursor),
                    None => self.queue.push_back(cursor),
                }
            }
        }
        self.read(ctx);
        self.is_idle()
    }

    /// Gives the next poll with replicas a new time limit.
    pub(super) fn pause(&mut self) {
        self.deadline = None;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.reading.is_empty()
    }

    /// Returns `false` if the search has not asked for this.
    pub(super) fn on_read(&mut self, ctx: &mut Context, segment: SegmentId, reply: &store::Reply) -> bool {
        let Some(Cursor { replica, next }) = self.reading.remove(&segment) else { return false };
        if let store::Reply::Read(batches) = reply
            && let Some(last) = batches.last()
        {
            let next = if next.is_some() { last.header.end_offset() } else { replica.base };
            if batches.iter().any(|batch| batch.header.flags.has(Flags::KAFKA)) {
                self.found.with_kafka.insert(segment);
            }
            if let Some(kind) = batches.iter().find_map(range_kind_of) {
                self.found.range_kinds.insert(segment, kind);
            }
            batches.iter().for_each(|batch| self.found.transactions.add(segment.range, batch));
            if next < replica.end {
                self.queue.push_back(Cursor { replica, next: Some(next) });
            } else {
                self.found.complete.insert(segment);
                self.found.unread -= 1;
            }
        }
        self.read(ctx);
        true
    }

    fn read(&mut self, ctx: &mut Context) {
        while self.reading.len() < READS_MAX
            && Some(ctx.rt.now) < self.deadline
            && let Some(cursor) = self.queue.pop_front().or_else(|| Some(self.sealed.pop_last()?.1))
        {
            let SegmentReplica { segment, end, .. } = cursor.replica;
            let from = cursor.next.unwrap_or(Offset(end.0 - 1));
            self.reading.insert(segment, cursor);
            ctx.submit_to_store(
                Io::Recovery(segment),
                store::Request::Read { segment, from, bytes_max: READ_BYTES },
            );
        }
    }
}
