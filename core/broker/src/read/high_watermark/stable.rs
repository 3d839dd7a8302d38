//! The last stable offset of a range, and its aborted batches.
//!
//! The range's ledger covers its sealed segments, and the primary its active one. While either is missing,
//! only a lower bound is known, and a reader that reaches it must not be notified that it is at the end.

use metadata::vnode::Aborts;
use storage::format::batch::Batch;
use types::transaction::OpenTransaction;
use types::{Offset, RangeId};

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
    aborts: [Option<Aborts>; 2],
}

impl Stable {
    /// Whether a batch below `end` holds aborted records.
    pub(crate) fn is_aborted(&self, batch: &Batch) -> bool {
        payload::transaction_of(batch).is_some_and(|(it, _)| {
            self.aborts.iter().flatten().any(|aborts| aborts.covers(it.producer, it.first))
        })
    }

    pub(crate) fn has_unknown_outcome(&self, batch: &Batch) -> bool {
        self.aborts[0].as_ref().is_some_and(|aborts| payload::has_unknown_outcome(batch, aborts))
    }
}

impl Watermarks {
    /// `None` if no transaction has a record below the high watermark.
    pub(crate) fn stable(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Option<Stable> {
        let vnode = ctx.meta.state_for(range.topic);
        // A primary can report transactions before this node has applied the opening of their ledger.
        let reported = self.ranges.get(&range).and_then(|it| Some((it.segment, it.reported.as_deref()?)));
        let ledger = vnode.ledger(range);
        if ledger.is_none() && reported.is_none() {
            return None;
        }
        let sealed_end = vnode.range(range)?.sealed_end;
        let mut stable = Stable {
            end: ledger.map_or(sealed_end, |it| it.through),
            is_current: ledger.is_none_or(|it| it.through == sealed_end),
            oldest: ledger.and_then(|it| it.open.first().copied()),
            aborts: [ledger.map(|it| it.aborts.clone()), None],
        };
        if let Some((segment, _)) = vnode.active_segment(range).filter(|_| stable.is_current) {
            let local = writer.range(range).map(|it| &it.transactions).filter(|it| it.covers(segment));
            // Only a scan shows the transactions in a segment that a previous process wrote.
            let is_known =
                |end: &Offset| local.is_some() || *end == sealed_end || ctx.meta.has_remote_primary(range);
            let end = self.high_watermark(ctx, writer, range).filter(is_known);
            (stable.end, stable.is_current) = (end.unwrap_or(sealed_end), end.is_some());
            if let Some(local) = local.filter(|it| stable.is_current && it.aborts().is_some()) {
                stable.oldest = local.open_at(stable.end).min_by_key(|it| it.first);
                stable.aborts[1] = local.aborts().cloned();
            } else if let Some((_, reported)) = reported.filter(|(of, _)| *of == segment) {
                (stable.oldest, stable.aborts[1]) = (reported.oldest, Some(reported.aborts.clone()));
            }
        }
        stable.end = stable.oldest.map_or(stable.end, |oldest| oldest.first);
        Some(stable)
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
        (from < bounds.committed).then(|| Withheld { by, from, offsets: bounds.committed.since(from) })
    }

    /// `None` if the range is stable up to its high watermark, and has no aborted records.
    pub(crate) fn stable(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Option<Stable> {
        self.ranges.watermarks.stable(ctx, writer, range)
    }
}
