//! Keeps the last stable offsets moving, by a periodic pass over the ranges that have a ledger.
//!
//! - The vnode leader [`scan`]s the sealed records that a failed primary has not added to the ledger.
//! - A range's primary, or else that leader, asks the coordinator about the oldest open transactions once they are
//!   overdue. It aborts and logs those that the coordinator does not know, as after a forced recovery.
//!   An outdated answer does no harm, because a marker ends only the transaction with its number.
//! - After an undelete, it writes the markers whose outcomes the topic's row has stored. After a restore, it aborts
//!   the other transactions that were open.
//!
//! A range that is not being written, and has neither an open transaction nor unscanned records, is visited only as
//! often as [`Pace`] allows.
//!
//! Unlike Kafka, the broker leaves out aborted batches, and a Fetch response lists no aborted transactions. A client
//! could not apply such a list to a batch that was rebuilt for it, and would drop a producer's next transaction if an
//! ABORT marker were lost.
//!
//! A COMMIT marker that is lost before the ledger has it is written again, if its producer has aborted nothing since
//! and has no later batch in the range. Otherwise the transaction counts as aborted there. Transactional batches that a
//! scan found lost stay lost for committed reads and compaction, even if a replica is restored.

mod scan;

use std::time::Duration;

use metadata::vnode::TransactionKey;
use peer::message::transaction::{Answer, Marker, Overdue};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::transaction::OpenTransaction;
use types::{GroupName, Instant, RangeId, TopicId};

use super::Deps;
use crate::api::action::LogEvent;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::fetch::{ActiveProducer, Error};
use crate::api::trace::Requester;
use crate::context::Context;
use crate::deferred::{Deferred, Freshness};
use crate::metadata::Catalog;
use crate::runtime::pace::{Pace, Turn};
use crate::runtime::scan::{STEP_PAUSE, Scan};
use crate::runtime::tags::write::OverdueCall;
use crate::runtime::tags::{Barrier, Scope, Timer};
use crate::runtime::{CallResult, InternalEvent};
use crate::write::placement::preferred_primary;
use crate::write::{Writer, answer_of, ask_coordinator};

const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// A visit may have to choose the range's primary, so it counts as this many items of a scan.
const VISIT_COST: usize = 8;
/// How long a primary has to advance the ledger after its seal, before that is done by a scan.
const SCAN_DELAY: Duration = Duration::from_millis(50);
/// How long a range's last stable offset is unchanged before the coordinators are asked, and between questions.
pub(crate) const OVERDUE_AFTER: Duration = Duration::from_secs(5);
/// The transactions of one range that are asked about at a time.
const QUESTIONS_PER_RANGE_MAX: usize = 32;
/// Leaves most calls to coordinators for the confirmation of writes.
const QUESTIONS_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Ledgers {
    pass: Scan<RangeId>,
    pace: Pace,
    /// Whether the current pass visits all ranges with a ledger.
    is_round: bool,
    /// The ranges that every pass visits, because they have changed or had work at their last visit.
    unsettled: SortedSet<RangeId>,
    pub(crate) scans: scan::Scans,
    /// The oldest open transaction of each range that this node watches.
    blockers: SortedMap<RangeId, Blocker>,
    questions: usize,
    last_marker: u64,
    /// What the coordinator does not know may have ended during a deletion that this node has yet to see.
    unknown: Deferred<(RangeId, OpenTransaction)>,
}

impl Default for Ledgers {
    fn default() -> Self {
        let (pass, scans, blockers) = Default::default();
        Self {
            pass,
            pace: Pace::default(),
            is_round: false,
            unsettled: SortedSet::new(),
            scans,
            blockers,
            questions: 0,
            last_marker: 0,
            unknown: Deferred::new(Barrier::LostTransaction),
        }
    }
}

#[derive(Debug)]
struct Blocker {
    transaction: OpenTransaction,
    ask_at: Instant,
    /// The transactional id and its deadline, if the last answer had them.
    owner: Option<(GroupName, Instant)>,
}

impl Ledgers {
    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        use InternalEvent as E;
        match *event {
            E::SegmentSealed(segment) if has_ledger(&ctx.meta, segment.range) => {
                self.unsettled.insert(segment.range);
                if scan::is_due(ctx, segment.range) {
                    ctx.rt.timers.set_earliest(Timer::Ledgers, ctx.rt.now.plus(SCAN_DELAY));
                }
            }
            E::LedgerChanged(range) => {
                self.unsettled.insert(range);
                Self::schedule_pass(ctx);
            }
            E::Serving
            | E::VnodeLoaded
            | E::TopicCreated(_)
            | E::TopicLoaded(_)
            | E::TopicMigrated(_)
            | E::OwnershipChanged
            | E::SnapshotInstalled(_) => {
                self.pace.wake();
                Self::schedule_pass(ctx);
            }
            _ => {}
        }
    }

    fn schedule_pass(ctx: &mut Context) {
        if ctx.meta.vnodes().any(|vnode| vnode.ledgers_after(None).next().is_some()) {
            ctx.rt.timers.set_earliest(Timer::Ledgers, ctx.rt.now.plus(PASS_INTERVAL));
        }
    }

    /// The next ranges of the pass, and whether they are its last.
    fn next_ranges(&mut self, ctx: &Context, writer: &Writer) -> (Vec<RangeId>, bool) {
        let max = ctx.rt.config.scan_batch_max;
        let last = self.pass.last();
        if last.is_none() {
            self.is_round = self.pace.is_due(Turn::new(&ctx.rt.config, PASS_INTERVAL));
            self.unsettled
                .extend(writer.active_ranges().iter().filter(|range| has_ledger(&ctx.meta, **range)));
        }
        if !self.is_round {
            return self.pass.next_keys(max, |rest| self.unsettled.range(rest).copied());
        }
        let ledgers = ctx.meta.vnodes().flat_map(|vnode| vnode.ledgers_after(last).take(max + 1));
        let mut ranges = Vec::from_iter(ledgers.map(|(id, _)| id));
        ranges.shared_sort();
        self.pass.next_keys(max, |_| ranges.into_iter())
    }

    pub(crate) fn on_timer(&mut self, deps: &mut Deps<'_>) {
        let (ranges, is_last) = self.next_ranges(deps.ctx, deps.writer);
        if self.is_round {
            self.pace.count(ranges.len() * VISIT_COST);
        }
        for range in ranges {
            self.scans.start_if_due(deps, range);
            self.watch(deps, range);
            if self.blockers.contains_key(&range) || has_work(&deps.ctx.meta, range) {
                self.unsettled.insert(range);
            } else {
                self.unsettled.remove(&range);
            }
        }
        if is_last {
            self.blockers.retain(|range, _| deps.ctx.meta.is_range_active(*range));
            self.unsettled.retain(|range| has_ledger(&deps.ctx.meta, *range));
            self.scans.forget_failures(deps.ctx);
            Self::schedule_pass(deps.ctx);
        } else {
            deps.ctx.rt.after(STEP_PAUSE, Timer::Ledgers);
        }
    }

    fn watch(&mut self, Deps { ctx, writer, .. }: &mut Deps<'_>, range: RangeId) {
        let is_watched = ctx.serves_topic(range.topic)
            && ctx.meta.is_range_active(range)
            && (ctx.meta.state_for(range.topic).active_segment(range).is_some() || scan::leads(ctx, range)
                // That node explains an idle range.
                || preferred_primary(ctx, range) == ctx.rt.config.node);
        let open = open_transactions(&ctx.meta, writer, range).filter(|_| is_watched).unwrap_or_default();
        let stored = open.iter().filter_map(|it| stored_marker(&ctx.meta, range, *it));
        for marker in Vec::from_iter(stored.take(QUESTIONS_MAX)) {
            self.last_marker += 1;
            writer.append_marker(ctx, range, marker, Requester::Overdue(self.last_marker));
        }
        let known = self.blockers.remove(&range);
        let (Some(&transaction), ask_at) = (open.first(), ctx.rt.now.plus(OVERDUE_AFTER)) else { return };
        let mut blocker = known.filter(|it| it.transaction == transaction).unwrap_or(Blocker {
            transaction,
            ask_at,
            owner: None,
        });
        if blocker.ask_at <= ctx.rt.now && self.questions < QUESTIONS_MAX {
            blocker.ask_at = ask_at;
            for it in open.into_iter().take(QUESTIONS_PER_RANGE_MAX) {
                self.questions += 1;
                let ledger = ctx.meta.state_for(range.topic).ledger(range);
                let spans_loss = ledger.is_some_and(|ledger| it.first < ledger.loss_end);
                let overdue = Overdue { number: it.number, spans_loss };
                ask_coordinator(
                    ctx,
                    range,
                    it.producer,
                    (None, Some(overdue)),
                    OverdueCall(range, it).into(),
                );
            }
        }
        self.blockers.insert(range, blocker);
    }

    pub(crate) fn on_call(
        &mut self,
        deps: &mut Deps<'_>,
        OverdueCall(range, asked): OverdueCall,
        result: CallResult,
    ) {
        self.questions -= 1;
        let OpenTransaction { producer, epoch, number, .. } = asked;
        let mut owner = None;
        let marker = match answer_of(result) {
            Answer::Open { number: open, id, remaining_ms } if open == number => {
                owner = Some((id, deps.ctx.rt.now.plus(Duration::from_millis(remaining_ms.into()))));
                None
            }
            Answer::Ending(marker) if marker.number == number => Some(marker),
            Answer::Committed => Some(Marker { producer, epoch, number, is_commit: true }),
            Answer::Open { .. } | Answer::Ending(_) | Answer::NotIncluded => {
                let name = deps.ctx.meta.topic_name(range.topic);
                let id = RequestId { connection: ConnectionId(u64::MAX), number: 0 };
                // Otherwise a later pass asks again.
                _ = name.is_some()
                    && self.unknown.defer(deps.ctx, id, Freshness::Topic(name.as_deref()), (range, asked));
                None
            }
            _ => None,
        };
        if let Some(blocker) = self.blockers.get_mut(&range).filter(|it| it.transaction == asked) {
            blocker.owner = owner;
        }
        self.end(deps, (range, asked), marker, false);
    }

    pub(crate) fn on_barrier(&mut self, deps: &mut Deps<'_>, scope: Scope, confirmed: bool) {
        for (_, (range, asked), is_fresh) in self.unknown.on_barrier(deps.ctx, scope, confirmed) {
            let OpenTransaction { producer, epoch, number, .. } = asked;
            if is_fresh && stored_marker(&deps.ctx.meta, range, asked).is_none() {
                self.end(
                    deps,
                    (range, asked),
                    Some(Marker { producer, epoch, number, is_commit: false }),
                    true,
                );
            }
        }
    }

    fn end(
        &mut self,
        deps: &mut Deps<'_>,
        (range, asked): (RangeId, OpenTransaction),
        marker: Option<Marker>,
        is_lost: bool,
    ) {
        let is_open = || {
            open_transactions(&deps.ctx.meta, deps.writer, range).is_some_and(|open| open.contains(&asked))
        };
        if let Some(marker) = marker.filter(|_| is_open()) {
            if is_lost {
                deps.ctx.log(LogEvent::TransactionLost {
                    range,
                    producer: asked.producer,
                    offset: asked.first,
                });
            }
            self.last_marker += 1;
            deps.writer.append_marker(deps.ctx, range, marker, Requester::Overdue(self.last_marker));
        }
    }

    /// The transactional id of an overdue transaction, and when its coordinator aborts it.
    pub(crate) fn owner(
        &self,
        range: RangeId,
        transaction: OpenTransaction,
    ) -> Option<&(GroupName, Instant)> {
        self.blockers.get(&range).filter(|it| it.transaction == transaction)?.owner.as_ref()
    }

    /// The age of the oldest open transaction in the ranges that this node watches.
    pub(crate) fn oldest_age(&self, ctx: &Context) -> Duration {
        let since = self.blockers.values().map(|it| it.transaction.since).min();
        Duration::from_millis(since.map_or(0, |since| ctx.rt.wall.0.saturating_sub(since.0)))
    }
}

fn has_ledger(meta: &Catalog, range: RangeId) -> bool {
    meta.state_for(range.topic).ledger(range).is_some()
}

/// Whether the ledger is behind or has open transactions. That becomes this node's work if it is elected.
fn has_work(meta: &Catalog, range: RangeId) -> bool {
    let vnode = meta.state_for(range.topic);
    vnode.ledger(range).is_some_and(|it| !it.open.is_empty() || Some(it.through) < vnode.sealed_end_of(range))
}

/// The marker of a transaction that ended while its topic was deleted, or that was open in its backup.
fn stored_marker(meta: &Catalog, range: RangeId, open: OpenTransaction) -> Option<Marker> {
    let OpenTransaction { producer, epoch, number, .. } = open;
    let topic = meta.stored(range.topic)?;
    let is_restored = topic.restored_ends.get(&range.seq).is_some_and(|end| open.first < *end);
    let outcome = topic.deletions.outcomes.get(&TransactionKey { producer, number }).copied();
    let is_commit = outcome.or(is_restored.then_some(false))?;
    Some(Marker { producer, epoch, number, is_commit })
}

/// A range's open transactions, oldest first. `None` if only another node or a scan can tell.
fn open_transactions(meta: &Catalog, writer: &Writer, range: RangeId) -> Option<Vec<OpenTransaction>> {
    let vnode = meta.state_for(range.topic);
    let Some(ledger) = vnode.ledger(range) else { return Some(Vec::new()) };
    if let Some((segment, _)) = vnode.active_segment(range) {
        let local = writer.range(range).map(|it| &it.transactions).filter(|it| it.covers(segment))?;
        if local.aborts().is_some() {
            let mut open = Vec::from_iter(local.open_at(writer.committed_end(range)?));
            open.shared_sort_by_key(|it| it.first);
            return Some(open);
        }
    }
    (Some(ledger.through) == vnode.sealed_end_of(range)).then(|| ledger.open.clone())
}

/// The producers that the local primary remembers, and all that have an open transaction.
pub(super) fn producers(
    deps: &Deps<'_>,
    topic: TopicId,
    partition: u32,
) -> Result<Vec<ActiveProducer>, Error> {
    let tail = deps.ctx.meta.state_for(topic).chain(topic, partition).ok_or(Error::NoSuchPartition)?.tail();
    let open = open_transactions(&deps.ctx.meta, deps.writer, tail.range);
    let open = open.filter(|_| !deps.ctx.meta.has_remote_primary(tail.range)).ok_or(Error::Unavailable)?;
    let known = deps.writer.kafka_producers(&deps.ctx.meta, tail.range).into_iter();
    let mut all: SortedMap<_, _> = known.map(|it| (it.id, it)).collect();
    for OpenTransaction { producer: id, epoch, first, since, .. } in open {
        let new =
            ActiveProducer { id, epoch, last_sequence: None, last_append: since, transaction_start: None };
        all.entry(id).or_insert(new).transaction_start = Some(tail.partition_offset(first));
    }
    Ok(all.into_values().collect())
}
