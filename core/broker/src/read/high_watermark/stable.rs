//! The last stable offset of a range, and its aborted batches.
//!
//! The range's ledger covers its sealed segments, and the primary its active one. While either is missing,
//! only a lower bound is known, and a reader that reaches it must not be notified that it is at the end.

use metadata::vnode::{Aborts, Ledger};
use storage::format::batch::Batch;
use types::transaction::OpenTransaction;
use types::{Offset, RangeId, SegmentId};

use super::Watermarks;
use crate::context::Context;
use crate::payload;
use crate::read::Reader;
use crate::write::Writer;

/// What a remote primary has reported of the transactions in its segment, up to the cached watermark.
#[derive(Debug, Default)]
pub(super) struct Reported {
    pub(super) oldest: Option<OpenTransaction>,
    pub(super) aborts: Aborts,
}

/// How far a range with transactions can be read by those who see only committed records.
#[derive(Clone, Debug)]
pub(crate) struct Stable {
    /// Every transaction with a record below this offset has a committed marker.
    pub(crate) end: Offset,
    /// Whether `end` is as recent as the high watermark, and not just a lower bound.
    pub(crate) is_current: bool,
    /// The transaction that starts at `end`.
    pub(crate) oldest: Option<OpenTransaction>,
    /// From the ledger.
    sealed_aborts: Option<Aborts>,
    /// From the primary of the active segment.
    active_aborts: Option<Aborts>,
}

impl Stable {
    /// What is known without the active segment. `end` has yet to be lowered to the oldest open transaction.
    fn of_sealed_segments(ledger: Option<&Ledger>, sealed_end: Offset) -> Self {
        Self {
            end: ledger.map_or(sealed_end, |ledger| ledger.through),
            is_current: ledger.is_none_or(|ledger| ledger.through == sealed_end),
            oldest: ledger.and_then(|ledger| ledger.open.first().copied()),
            sealed_aborts: ledger.map(|ledger| ledger.aborts.clone()),
            active_aborts: None,
        }
    }

    /// Whether a batch below `end` holds aborted records.
    pub(crate) fn is_aborted(&self, batch: &Batch) -> bool {
        let Some((transaction, _)) = payload::transaction_of(batch) else { return false };
        let mut known = self.sealed_aborts.iter().chain(&self.active_aborts);
        known.any(|aborts| aborts.covers(transaction.producer, transaction.first))
    }

    /// Whether the batch is transactional, and was lost when the ledger scanned its segment.
    pub(crate) fn has_unknown_outcome(&self, batch: &Batch) -> bool {
        self.sealed_aborts.as_ref().is_some_and(|aborts| payload::has_unknown_outcome(batch, aborts))
    }
}

impl Watermarks {
    /// `None` if no transaction has a record below the high watermark.
    pub(crate) fn stable(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Option<Stable> {
        let vnode = ctx.meta.state_for(range.topic);
        let ledger = vnode.ledger(range);
        // A primary can report transactions before this node has applied the opening of their ledger.
        let has_report = self.ranges.get(&range).is_some_and(|watermark| watermark.reported.is_some());
        if ledger.is_none() && !has_report {
            return None;
        }
        let sealed_end = vnode.range(range)?.sealed_end;
        let mut stable = Stable::of_sealed_segments(ledger, sealed_end);
        if stable.is_current
            && let Some((segment, _)) = vnode.active_segment(range)
        {
            self.add_active_segment(ctx, writer, segment, sealed_end, &mut stable);
        }
        if let Some(ledger) = ledger
            && stable.is_current
        {
            assert_eq!(ledger.through, sealed_end, "no reader passes sealed records that the ledger lacks");
        }
        if let Some(oldest) = stable.oldest {
            stable.end = oldest.first;
        }
        Some(stable)
    }

    /// Extends `stable` to the high watermark, with the transactions that the segment's primary knows.
    fn add_active_segment(
        &self,
        ctx: &Context,
        writer: &Writer,
        segment: SegmentId,
        sealed_end: Offset,
        stable: &mut Stable,
    ) {
        let range = segment.range;
        let local = writer.range(range).map(|primary| &primary.transactions);
        let local = local.filter(|transactions| transactions.covers(segment));
        match self.high_watermark(ctx, writer, range) {
            Some(end) if local.is_some() || end == sealed_end || ctx.meta.has_remote_primary(range) => {
                stable.end = end;
            }
            // The watermark is unknown, or a previous process wrote the segment. Only a scan shows its transactions.
            _ => {
                stable.end = sealed_end;
                stable.is_current = false;
            }
        }
        if stable.is_current
            && let Some(local) = local
            && let Some(aborts) = local.aborts()
        {
            stable.oldest = local.open_at(stable.end).min_by_key(|open| open.first);
            stable.active_aborts = Some(aborts.clone());
        } else if let Some(reported) = self.reported_of(segment) {
            stable.oldest = reported.oldest;
            stable.active_aborts = Some(reported.aborts.clone());
        }
    }

    fn reported_of(&self, segment: SegmentId) -> Option<&Reported> {
        let watermark = self.ranges.get(&segment.range).filter(|watermark| watermark.segment == segment)?;
        watermark.reported.as_deref()
    }
}

/// The end of a range, which readers of committed records do not get until a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Withheld {
    pub(crate) by: OpenTransaction,
    pub(crate) from: Offset,
    /// At least 1. It includes other producers' records, and the markers of their transactions.
    pub(crate) offsets: u64,
}

impl Reader {
    /// As recent as the range's high watermark on this node.
    pub(crate) fn withheld(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Option<Withheld> {
        let by = self.stable(ctx, writer, range).filter(|stable| stable.is_current)?.oldest?;
        let bounds = self.bounds(ctx, writer, range);
        let from = by.first.max(bounds.start);
        let offsets = ctx.meta.state_for(range.topic).used(range, from..bounds.committed);
        (offsets > 0).then_some(Withheld { by, from, offsets })
    }

    /// `None` if the range is stable up to its high watermark, and has no aborted records.
    pub(crate) fn stable(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Option<Stable> {
        self.ranges.watermarks.stable(ctx, writer, range)
    }
}
