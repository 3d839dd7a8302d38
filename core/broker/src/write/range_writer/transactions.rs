//! Admits transactional batches and markers to the open segment, and tracks their transactions.
//!
//! - A batch needs a *grant*: the coordinator's word that this user's transaction was open at some time after the
//!   segment opened. Its marker therefore reaches this segment or a later one.
//! - A marker voids its producer's grants, also those that are only requested. So no batch follows its marker.
//! - A marker is appended even if nothing is open. Only its commit shows that no newer primary exists.
//! - A marker never ends a transaction with another number.
//! - Each segment starts from the range's ledger, so nothing has to be undone when a seal drops appends.

use std::collections::VecDeque;
use std::task::{Poll, ready};
use std::time::Duration;

use metadata::vnode::{Aborts, AdvanceLedger, Command, Ledger};
use peer::Message;
use peer::message::primary::{TransactionRefusal, TransactionStep};
use peer::message::transaction::{Answer, Overdue, Part, Question, Write};
use storage::format::batch::{Batch, Producer};
use types::collections::SortedMap;
use types::transaction::OpenTransaction;
use types::{Offset, ProducerId, RangeId, SegmentId, limits};

use super::transaction_shares::{Load, Shares};
use super::{Env, Error, RangeWriter, Ranges};
use crate::api::trace::Requester;
use crate::budget::Table;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::metadata::leader_calls::{Retry, Target};
use crate::payload::{TransactionTracker, transaction_fields};
use crate::probe::probe;
use crate::runtime::tags::write::{ConfirmCall, WriteTimer};
use crate::runtime::tags::{Call, Proposal};
use crate::runtime::{CallError, CallResult, Completion};

const LEDGER_WAIT: Duration = Duration::from_secs(3);
/// After `Unavailable`, a forwarder would hold up the range's other producers while it retries.
pub(super) const TRY_LATER: Error = Error::Transaction(TransactionRefusal::Unavailable);

/// The transactions of the segment that this process opened last.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    segment: Option<SegmentId>,
    /// Set before the segment's first transactional batch or marker. Includes uncommitted appends.
    tracker: Option<TransactionTracker>,
    /// The transactions whose markers may be beyond the high watermark, with the offsets of those.
    ending: VecDeque<(OpenTransaction, Offset)>,
    grants: SortedMap<ProducerId, Vec<(Write, Grant)>>,
    /// Outlasts the segment.
    shares: Shares,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Grant {
    Requested {
        ticket: u64,
        asker: Requester,
    },
    Given {
        number: u64,
    },
    /// Lasts only while the waiting batches are failed.
    Refused(Error, Requester),
}

impl Transactions {
    pub(super) fn start_segment(&mut self, segment: SegmentId) {
        let shares = std::mem::take(&mut self.shares);
        *self = Self { segment: Some(segment), shares, ..Self::default() };
    }

    /// Whether every append to `segment` went through this state.
    pub(crate) fn covers(&self, segment: SegmentId) -> bool {
        self.segment == Some(segment)
    }

    /// The segment's aborts, committed or not. `None` if it has changed no transaction.
    pub(crate) fn aborts(&self) -> Option<&Aborts> {
        self.tracker.as_ref().map(|tracker| &tracker.aborts)
    }

    /// The transactions that are open at the high watermark `end`, if the segment has changed any.
    pub(crate) fn open_at(&self, end: Offset) -> impl Iterator<Item = OpenTransaction> {
        let ending = self.ending.iter().filter(move |(_, marker)| *marker >= end).map(|(open, _)| open);
        self.tracker
            .iter()
            .flat_map(|tracker| tracker.open.values())
            .chain(ending)
            .filter(move |open| open.first < end)
            .copied()
    }

    pub(super) fn is_full(&self) -> bool {
        self.aborts().is_some_and(|aborts| aborts.count() >= limits::ABORTS_PER_SEGMENT_MAX)
    }

    fn grant(&self, producer: ProducerId, write: &Write) -> Option<Grant> {
        self.grants.get(&producer)?.iter().find(|(granted, _)| granted == write).map(|(_, grant)| *grant)
    }

    /// The frame's producer fields for an admitted step.
    pub(super) fn fields(&self, step: &TransactionStep) -> Producer {
        match step {
            TransactionStep::End(marker) => transaction_fields(marker.producer, marker.number),
            TransactionStep::Write(producer, write) => match self.grant(*producer, write) {
                Some(Grant::Given { number }) => transaction_fields(*producer, number),
                grant => unreachable!("a batch was admitted with {grant:?}"),
            },
        }
    }

    pub(super) fn on_append(&mut self, step: &TransactionStep, batch: &Batch, committed_end: Offset) {
        assert!(
            self.tracker.is_some() || matches!(step, TransactionStep::End(_)),
            "a transactional batch is tracked from the ledger on"
        );
        assert!(
            self.ending.back().is_none_or(|(_, marker)| *marker < batch.header.base_offset),
            "markers are noted in the order of their offsets"
        );
        if let TransactionStep::End(marker) = step {
            self.grants.remove(&marker.producer);
        }
        let committed = self.ending.partition_point(|(_, marker)| *marker < committed_end);
        self.ending.drain(..committed);
        if let Some(tracker) = &mut self.tracker
            && let Some(ended) = tracker.apply(batch)
        {
            self.ending.push_back((ended, batch.header.base_offset));
        }
    }
}

impl RangeWriter {
    /// Decides whether a step may be appended now. After `Pending`, the waiting requests are checked again.
    pub(super) fn admit_step(
        &mut self,
        env: &mut Env<'_>,
        requester: Requester,
        step: &TransactionStep,
    ) -> Poll<Result<(), Error>> {
        if self.ledger(&env.ctx.meta).is_none() {
            let is_provisional = env.ctx.meta.state_for(self.id.topic).ledger(self.id).is_some();
            // Nothing is granted until the range has a ledger. Before that the topic could still become elastic, and
            // an elastic topic gets no marker that would void the grant.
            return match step {
                TransactionStep::End(_) if !is_provisional => Poll::Ready(Ok(())),
                _ => self.tracker(env.ctx).map(|_| Err(TRY_LATER)),
            };
        }
        let (producer, number) = match step {
            TransactionStep::Write(producer, write) => {
                (*producer, ready!(self.confirm(env, requester, *producer, write))?)
            }
            TransactionStep::End(marker) => (marker.producer, marker.number),
        };
        let topic = env.ctx.meta.stored(self.id.topic);
        let aborts = topic.map_or(0, |row| row.ledgers.abort_count());
        ready!(self.tracker(env.ctx));
        let Transactions { tracker, shares, .. } = &mut self.transactions;
        let load = Load { open: &tracker.as_ref().expect("it is ready").open, aborts };
        match (load.open.get(&producer), step) {
            // Either the marker is late, or the coordinator has lost the open transaction, which becomes overdue.
            (Some(other), _) if other.number != number => return Poll::Ready(Err(TRY_LATER)),
            (Some(_), TransactionStep::End(marker)) => shares.on_end(load, marker, env.ctx.rt.now),
            (Some(_), TransactionStep::Write(..)) | (None, TransactionStep::End(_)) => {}
            (None, TransactionStep::Write(_, write)) => {
                if let Err(table) = shares.admit(load, producer, &write.user, env.ctx.rt.now) {
                    env.ctx.rt.refuse_entry(table, &write.user);
                    return Poll::Ready(Err(match table {
                        Table::AbortedTransactions => Error::Transaction(TransactionRefusal::TooManyAborts),
                        _ => Error::TableFull,
                    }));
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// The number of the transaction that a write belongs to.
    fn confirm(
        &mut self,
        env: &mut Env<'_>,
        requester: Requester,
        producer: ProducerId,
        write: &Write,
    ) -> Poll<Result<u64, Error>> {
        match self.transactions.grant(producer, write) {
            Some(Grant::Given { number }) => return Poll::Ready(Ok(number)),
            Some(Grant::Refused(error, asker)) if asker == requester => return Poll::Ready(Err(error)),
            // The answer may be older than this batch, whose producer may have added the partition since.
            Some(Grant::Refused(..)) => return Poll::Ready(Err(TRY_LATER)),
            Some(Grant::Requested { .. }) => {}
            None => {
                env.shared.last_ticket += 1;
                let range = self.id;
                let ticket = env.shared.last_ticket;
                self.transactions
                    .grants
                    .entry(producer)
                    .or_default()
                    .push((write.clone(), Grant::Requested { ticket, asker: requester }));
                ask_coordinator(
                    env.ctx,
                    range,
                    producer,
                    (Some(write.clone()), None),
                    ConfirmCall { range, producer, ticket }.into(),
                );
            }
        }
        Poll::Pending
    }

    fn on_confirmation(&mut self, env: &mut Env<'_>, call: ConfirmCall, answer: &Answer) {
        let ConfirmCall { producer, ticket, .. } = call;
        let mut grants = self.transactions.grants.get_mut(&producer).into_iter().flatten();
        let asked = grants.find_map(|(_, grant)| match *grant {
            Grant::Requested { ticket: its, asker } if its == ticket => Some((grant, asker)),
            _ => None,
        });
        probe!("transactions: a marker or a seal voids a confirmation", asked.is_none());
        if let Some((grant, asker)) = asked {
            let refused = |refusal| Grant::Refused(Error::Transaction(refusal), asker);
            *grant = match *answer {
                Answer::Open { number, .. } => Grant::Given { number },
                Answer::Fenced => Grant::Refused(Error::Fenced, asker),
                Answer::NotIncluded => refused(TransactionRefusal::NotIncluded),
                Answer::UnknownProducer => refused(TransactionRefusal::UnknownProducer),
                Answer::Denied => refused(TransactionRefusal::Denied),
                _ => Grant::Refused(TRY_LATER, asker),
            };
        }
        self.append_waiting(env);
        let mut grants = self.transactions.grants.remove(&producer).unwrap_or_default();
        grants.retain(|(_, grant)| !matches!(grant, Grant::Refused(..)));
        if !grants.is_empty() {
            self.transactions.grants.insert(producer, grants);
        }
    }

    /// The range's ledger, unless it may yet be removed.
    fn ledger<'a>(&self, meta: &'a Catalog) -> Option<&'a Ledger> {
        meta.state_for(self.id.topic).ledger(self.id).filter(|ledger| ledger.provisional_end.is_none())
    }

    /// Whether the ledger has reached the open segment, and no step has made use of that yet.
    pub(super) fn may_start_tracking(&self, meta: &Catalog) -> bool {
        let through = || Some(self.ledger(meta)?.through);
        self.transactions.tracker.is_none() && self.open().is_some_and(|open| through() == Some(open.base))
    }

    /// Waits until the range has a ledger that reaches the open segment.
    fn tracker(&mut self, ctx: &mut Context) -> Poll<&TransactionTracker> {
        if self.transactions.tracker.is_none() {
            let ledger = self.ledger(&ctx.meta);
            let timer = WriteTimer::AwaitLedger(self.id);
            self.transactions.tracker =
                ledger.filter(|_| self.may_start_tracking(&ctx.meta)).map(TransactionTracker::after);
            if self.transactions.tracker.is_some() {
                assert_eq!(
                    ledger.map(|ledger| ledger.through),
                    self.open().map(|open| open.base),
                    "a segment's transactions start from a ledger that reaches it"
                );
                ctx.rt.timers.cancel(timer);
            } else if ctx.rt.timers.deadline(timer).is_none() {
                probe!("transactions: a write waits for the ledger", ledger.is_some());
                if ledger.is_none() {
                    ctx.propose(&Command::OpenLedger { range: self.id }, Proposal::Ignore);
                }
                ctx.rt.after(LEDGER_WAIT, timer);
            }
        }
        self.transactions.tracker.as_ref().map_or(Poll::Pending, Poll::Ready)
    }

    pub(super) fn on_ledger_timeout(&mut self, env: &mut Env<'_>) {
        self.append_waiting(env);
        if self.transactions.tracker.is_none() {
            for request in std::mem::take(&mut self.waiting) {
                match request.records.transaction {
                    Some(_) => env.complete(&request, Err(TRY_LATER)),
                    None => self.waiting.push_back(request),
                }
            }
        }
    }

    /// Follows the proposal to seal a segment whose appends, from `from` to `end`, are all committed.
    pub(super) fn propose_ledger(&self, ctx: &mut Context, from: Offset, end: Offset) {
        let ledger = ctx.meta.state_for(self.id.topic).ledger(self.id);
        if let Some(ledger) = ledger.filter(|ledger| ledger.through == from && from < end) {
            let to = self
                .transactions
                .tracker
                .as_ref()
                .unwrap_or(&TransactionTracker::after(ledger))
                .to_ledger(end);
            ctx.propose(
                &Command::AdvanceLedger(AdvanceLedger { range: self.id, from, to }),
                Proposal::Ignore,
            );
        }
    }
}

impl Ranges {
    pub(in crate::write) fn on_confirmation(&mut self, ctx: &mut Context, call: ConfirmCall, answer: Answer) {
        self.update(ctx, call.range, |range, env| range.on_confirmation(env, call, &answer));
        self.run_follow_ups(ctx);
    }
}

/// Asks whether the producer's transaction includes the range. `tag` comes back once.
pub(crate) fn ask_coordinator(
    ctx: &mut Context,
    range: RangeId,
    producer: ProducerId,
    (write, overdue): (Option<Write>, Option<Overdue>),
    tag: Call,
) {
    let topic = range.topic;
    let vnode = ctx.meta.state_for(range.topic);
    let question = vnode.stored(topic).zip(vnode.range(range)).and_then(|(row, range)| {
        let part = Part::Partition(row.partitions_in(range.span).next()?.number);
        Some(Box::new(Question { producer, topic, name: row.name.clone(), part, write, overdue }))
    });
    let target = Target::Coordinator(producer);
    match question {
        Some(question) => ctx.call_leader(target, Message::Transaction(question), Retry::Idempotent, tag),
        None => ctx.rt.complete(Completion::Call(Box::new((tag, Err(CallError::NoLeader))))),
    }
}

pub(crate) fn answer_of(result: CallResult) -> Answer {
    if let Ok((_, Message::TransactionReply(answer))) = result { answer } else { Answer::Unavailable }
}
