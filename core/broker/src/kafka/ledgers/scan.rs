//! Advances a range's ledger by reading its sealed records.
//!
//! The result depends only on those records, so it does not matter which leader or primary proposes it first.

use std::task::Poll;

use metadata::vnode::{AdvanceLedger, Command, Ledger};
use types::collections::{SortedMap, SortedSet};
use types::{Offset, RangeId, limits};

use crate::api::action::LogEvent;
use crate::context::Context;
use crate::kafka::Deps;
use crate::metadata::Catalog;
use crate::payload::{TransactionTracker, transaction_of};
use crate::probe::probe;
use crate::read::{Caller, Found};
use crate::runtime::tags::read::ReadTag;
use crate::runtime::tags::write::LedgerProposal;

const SCANS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Scans {
    /// Each waits for a read or for its proposal.
    running: SortedMap<RangeId, Scan>,
    queued: SortedSet<RangeId>,
    /// The ranges whose last scan has failed. The next pass queues them again.
    failed: SortedSet<RangeId>,
}

#[derive(Debug)]
struct Scan {
    from: Offset,
    next: Offset,
    /// The end of one segment, so that readers can follow a long scan.
    end: Offset,
    loss_end: Offset,
    is_provisional: bool,
    tracker: TransactionTracker,
    caller: Caller,
}

pub(super) fn leads(ctx: &Context, range: RangeId) -> bool {
    ctx.meta.owner_of(range.topic).is_some_and(|vnode| ctx.raft.leads(vnode))
}

/// Whether the range's ledger is behind, and this node has to see to it.
pub(super) fn is_due(ctx: &Context, range: RangeId) -> bool {
    let vnode = ctx.meta.state_for(range.topic);
    vnode.ledger(range).is_some_and(|it| Some(it.through) < vnode.sealed_end_of(range))
        && leads(ctx, range)
        && ctx.serves_topic(range.topic)
}

/// Whether a restored replica could fill a loss at this offset. Nothing can after a sealed end.
fn is_restorable(meta: &Catalog, range: RangeId, at: Offset) -> bool {
    meta.state_for(range.topic).segment_at(range, at).is_some_and(|(_, it)| it.start <= at)
}

impl Scans {
    /// The number of ranges whose readers wait for a scan.
    pub(crate) fn backlog(&self) -> usize {
        self.running.len() + self.queued.len() + self.failed.len()
    }

    pub(super) fn forget_failures(&mut self, ctx: &Context) {
        self.failed.retain(|range| is_due(ctx, *range));
    }

    pub(super) fn start_if_due(&mut self, deps: &mut Deps<'_>, range: RangeId) {
        if is_due(deps.ctx, range) && !self.running.contains_key(&range) {
            self.failed.remove(&range);
            self.queued.insert(range);
        }
        self.start_queued(deps);
    }

    fn start_queued(&mut self, deps: &mut Deps<'_>) {
        while self.running.len() < SCANS_MAX
            && let Some(range) = self.queued.pop_first()
        {
            let vnode = deps.ctx.meta.state_for(range.topic);
            let Some((ledger, sealed_end)) = vnode.ledger(range).zip(vnode.sealed_end_of(range)) else {
                continue;
            };
            let from = ledger.through;
            let end = vnode.segment_at(range, from).and_then(|(_, it)| it.next_start()).unwrap_or(sealed_end);
            let mut caller = Caller::of_node(ReadTag::Ledger(range));
            (caller.needs_whole_batches, caller.reads_uncommitted) = (true, true);
            caller.window_bytes = limits::CATCH_UP_READ_BYTES_MAX;
            probe!("transactions: a scan starts within a transaction", !ledger.open.is_empty());
            self.running.insert(
                range,
                Scan {
                    from,
                    next: from,
                    end,
                    loss_end: ledger.loss_end,
                    is_provisional: ledger.provisional_end.is_some(),
                    tracker: TransactionTracker::after(ledger),
                    caller,
                },
            );
            self.advance(deps, range);
        }
    }

    pub(crate) fn on_read(&mut self, deps: &mut Deps<'_>, range: RangeId) {
        self.advance(deps, range);
        self.start_queued(deps);
    }

    fn advance(&mut self, deps: &mut Deps<'_>, range: RangeId) {
        let scan = self.running.get_mut(&range).expect("a scan waits for its read");
        while scan.next < scan.end {
            match deps.reader.read(deps.ctx, deps.writer, &mut scan.caller, range, scan.next..scan.end) {
                Poll::Pending => return,
                Poll::Ready(Ok(Found::Batches(mut batches))) => {
                    while let Some(batch) = batches.next_whole_if(|_| true) {
                        if let Some(ended) = scan.tracker.apply(batch)
                            && transaction_of(batch).is_some_and(|(it, _)| it.number != ended.number)
                        {
                            let producer = ended.producer;
                            let offset = ended.first;
                            deps.ctx.log(LogEvent::TransactionLost { range, producer, offset });
                        }
                    }
                    scan.next = batches.offsets.end;
                }
                Poll::Ready(Ok(Found::Gap(gap)))
                    if gap.is_loss() && is_restorable(&deps.ctx.meta, range, scan.next) =>
                {
                    // An operator who has all readers stop at a loss may yet bring the markers back.
                    let may_be_plain = scan.is_provisional && scan.tracker.open.is_empty();
                    let waits = gap.is_open_loss() && deps.ctx.rt.config.settings().stop_at_loss;
                    if !waits || may_be_plain {
                        scan.tracker.aborts.insert_unscanned(scan.next..gap.next);
                        (scan.next, scan.loss_end) = (gap.next, gap.next);
                    }
                    // One loss for each proposal bounds its size.
                    break;
                }
                Poll::Ready(Ok(Found::Gap(gap))) => {
                    scan.next = gap.next;
                    scan.loss_end = if gap.is_loss() { gap.next } else { scan.loss_end };
                }
                Poll::Ready(_) => break,
            }
        }
        if scan.next > scan.from {
            let to = Ledger { loss_end: scan.loss_end, ..scan.tracker.to_ledger(scan.next) };
            let advance = AdvanceLedger { range, from: scan.from, to };
            deps.ctx.propose(&Command::AdvanceLedger(advance), LedgerProposal(range));
        } else {
            self.running.remove(&range);
            self.failed.insert(range);
        }
    }

    pub(crate) fn on_proposal(&mut self, deps: &mut Deps<'_>, range: RangeId, succeeded: bool) {
        self.running.remove(&range);
        if succeeded { self.start_if_due(deps, range) } else { self.start_queued(deps) }
    }
}
