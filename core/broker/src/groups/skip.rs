//! Lists the records that a consumer group reads next, and moves the group past one of them.
//!
//! Members share current ranges, so each of those has its own next record, even while an ancestor stores it.
//! Any node finds the record and proposes the skip. The vnode refuses it if the position has moved meanwhile,
//! and afterwards keeps late commits from undoing it.
//!
//! A share group has no single next record. The leader of the vnode names those that have failed, and
//! [gives one up](crate::share_groups::skip).
//!
//! Invariants:
//! - A skip passes no other record that can be read.
//! - Only the member that reads the record's keys restarts.

use std::collections::VecDeque;
use std::task::Poll;

use metadata::machine::Version;
use metadata::vnode::{Command, Live, Refusal, SkipRecord};
use peer::Message;
use peer::message::JobReply;
use peer::message::group::GroupKey;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::cursor::SpanPosition;
use types::{KeySpan, RangeId, RangeSeq, RecordId, ResetEpoch, limits};
use wire::response::{NextRecord, NextRecords};
use wire::{Payload, Reason};

use super::commit::Error;
use super::members::positions_of;
use super::offset_reset::GroupOperation;
use super::{Deps, Groups};
use crate::api::event::{ConnectionId, RequestId, requests_of};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::jobs::calls::{self, Call};
use crate::metadata::Catalog;
use crate::metadata::leader_calls::Target;
use crate::native::next_records::{Next, Search};
use crate::native::positions;
use crate::read::Caller;
use crate::runtime::tags::groups::{GroupsCall, GroupsProposal};
use crate::runtime::tags::read::{GroupsRead, ReadTag};
use crate::runtime::{CallResult, ProposalError, VnodeResult};
use crate::share_groups::skip::{GiveUp, GiveUpReply, ListSkippable, Skippable};

/// How much of other keys' records a list reads. A skip has no limit, or such a range could never be skipped.
const LIST_FILTERED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bounds a page in which merges have left many positions.
const LIST_RECORDS_MAX: usize = 4 * NextRecords::RANGES_MAX;
const READ_BYTES: usize = 64 * 1024;
/// The ranges that a list searches at once. Each may need a round trip for its end, and one for its record.
const SEARCHES_MAX: usize = 32;
/// How often a skip starts while concurrent commits move its position.
const ATTEMPTS_MAX: u8 = 4;

/// What a request asks for.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    List { ranges: Vec<u64>, from_range: u64 },
    Skip { record: RecordId, attempt: u8 },
}

#[derive(Debug, Default)]
pub(super) struct Skips {
    reading: SortedMap<RequestId, PendingSkip>,
    proposed: SortedMap<RequestId, (PendingSkip, NextRecord)>,
    /// The tasks of share groups that wait for the leader. A skip has its record.
    asking: SortedMap<RequestId, (PendingSkip, Option<NextRecord>)>,
}

#[derive(Debug)]
struct PendingSkip {
    session: Session,
    key: GroupKey,
    task: Task,
    is_share: bool,
    /// The group's positions when the job started.
    committed: Vec<SpanPosition>,
    ticket: u64,
    allowed_bytes: usize,
    /// A skip first reads the record, whose key tells the range, and then searches that range.
    searches: VecDeque<Search>,
    /// The searches that wait for a read.
    suspended: SortedMap<RangeSeq, (Search, Caller)>,
    slot: Option<KeySpan>,
    page: NextRecords,
}

enum Outcome {
    Listed,
    Passed,
    IsNext(Next),
}

impl Groups {
    /// Runs `task` for a session that is permitted to.
    pub(crate) fn find_next(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        key: GroupKey,
        task: Task,
    ) {
        self.start_report(deps, id, key, GroupOperation::Next(session.clone(), task));
    }

    pub(super) fn on_skip_applied(&mut self, deps: &mut Deps<'_>, id: RequestId, result: VnodeResult) {
        let (job, mut skipped) = self.skips.proposed.remove(&id).expect("the caller has found the skip");
        match (result, &job.task) {
            (Ok(_), _) => {
                skipped.preview.take_if(|_| !job.may_read(deps.ctx));
                deps.ctx.reply(id, Ok(Payload::Skipped(Some(Box::new(skipped)))));
            }
            (Err(ProposalError::Refused(Refusal::PositionMoved)), &Task::Skip { record, attempt }) => {
                if attempt >= ATTEMPTS_MAX {
                    return deps.ctx.reply(id, Err(Reason::Unavailable));
                }
                self.find_next(deps, id, &job.session, job.key, Task::Skip { record, attempt: attempt + 1 });
            }
            (Err(error), _) => deps.ctx.reply(id, Err(Error::Meta(error.into()).reason())),
        }
    }
}

impl Skips {
    /// Starts a task for a group that exists, and whose positions this node knows.
    pub(super) fn start(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: Session,
        key: GroupKey,
        task: Task,
    ) -> Result<(), Reason> {
        if self.reading.len() + self.proposed.len() + self.asking.len() >= limits::LAG_QUERIES_MAX {
            return Err(Reason::Overloaded);
        }
        let is_share = deps.ctx.positions.is_share_group(&deps.ctx.meta, &key);
        let mut job = PendingSkip {
            is_share,
            committed: positions_of(deps.ctx, &key).to_vec(),
            session,
            key,
            task,
            ticket: deps.reader.next_ticket(),
            allowed_bytes: usize::MAX,
            searches: VecDeque::new(),
            suspended: SortedMap::new(),
            slot: None,
            page: NextRecords::default(),
        };
        job.plan(&deps.ctx.meta)?;
        if is_share && matches!(job.task, Task::List { .. }) {
            ask_leader(deps.ctx, id, &job.key, &ListSkippable { key: job.key.clone() })?;
            self.asking.insert(id, (job, None));
            return Ok(());
        }
        self.reading.insert(id, job);
        self.resume(deps, id, None);
        Ok(())
    }

    /// Goes on with a task of a share group.
    pub(super) fn on_leader_reply(&mut self, deps: &mut Deps<'_>, id: RequestId, result: CallResult) {
        let (mut job, skipped) = self.asking.remove(&id).expect("a call has one outcome");
        let reply = result.map(|(_, reply)| reply);
        let may_be_old = deps.ctx.meta.cluster().version() < Version::RELEASE_0_7;
        if may_be_old && matches!(reply, Ok(Message::JobReply(JobReply::Overloaded))) {
            return deps.ctx.reply(id, Err(Reason::UpgradePending));
        }
        let Some(mut skipped) = skipped else {
            let Ok(Some(partitions)) = reply.and_then(calls::decode::<ListSkippable>) else {
                return deps.ctx.reply(id, Err(Reason::Unavailable));
            };
            job.plan_failed(partitions);
            self.reading.insert(id, job);
            return self.resume(deps, id, None);
        };
        if !job.may_read(deps.ctx) {
            skipped.preview = None;
        }
        let outcome = match reply.and_then(calls::decode::<GiveUp>) {
            Ok(GiveUpReply::Done) => Ok(Payload::Skipped(Some(Box::new(skipped)))),
            Ok(GiveUpReply::Passed) => Ok(Payload::Skipped(None)),
            Ok(GiveUpReply::NotFailed) => Err(Reason::NotNextRecord),
            // The record may have been given up.
            Ok(GiveUpReply::Unavailable) | Err(_) => Err(Reason::Timeout),
        };
        deps.ctx.reply(id, outcome);
    }

    /// Goes on reading, and then replies or proposes the skip.
    pub(super) fn resume(&mut self, deps: &mut Deps<'_>, id: RequestId, woken: Option<RangeSeq>) {
        let Some(Poll::Ready(outcome)) = self.reading.get_mut(&id).map(|job| job.read(deps, id, woken))
        else {
            return;
        };
        let mut job = self.reading.remove(&id).expect("it has just been read");
        let ctx = &mut *deps.ctx;
        match outcome {
            Err(reason) => ctx.reply(id, Err(reason)),
            Ok(Outcome::Passed) => ctx.reply(id, Ok(Payload::Skipped(None))),
            Ok(Outcome::Listed) => {
                // A list needs only `Describe`, so it also runs with expired permissions.
                if ctx.have_permissions_expired() || !job.may_read(ctx) {
                    job.page.records.iter_mut().for_each(|record| record.preview = None);
                }
                ctx.reply(id, Ok(Payload::NextRecords(job.page)));
            }
            Ok(Outcome::IsNext(Next { record, slot, .. })) if job.is_share => {
                let request = GiveUp { key: job.key.clone(), record: record.id, slot };
                match ask_leader(ctx, id, &job.key, &request) {
                    Ok(()) => _ = self.asking.insert(id, (job, Some(record))),
                    Err(reason) => ctx.reply(id, Err(reason)),
                }
            }
            Ok(Outcome::IsNext(Next { record, after, .. })) => {
                let skip = SkipRecord::new(
                    (job.key.topic, job.key.group.clone()),
                    &job.committed,
                    after,
                    ctx.rt.wall,
                );
                ctx.propose(&Command::SkipRecord(skip), GroupsProposal(id));
                self.proposed.insert(id, (job, record));
            }
        }
    }

    pub(super) fn is_proposed(&self, id: RequestId) -> bool {
        self.proposed.contains_key(&id)
    }

    /// Stops reading for a closed connection.
    pub(super) fn forget(&mut self, deps: &mut Deps<'_>, connection: ConnectionId) {
        for id in self.reading.range(requests_of(connection)).map(|(id, _)| *id).collect::<Vec<_>>() {
            for (_, caller) in
                self.reading.remove(&id).into_iter().flat_map(|job| job.suspended.into_values())
            {
                deps.reader.cancel(deps.ctx, caller.tag);
            }
            // The audit log needs the outcome of a skip.
            deps.ctx.reply(id, Err(Reason::Unavailable));
        }
    }
}

fn ask_leader<C: Call>(ctx: &mut Context, id: RequestId, key: &GroupKey, request: &C) -> Result<(), Reason> {
    let vnode = ctx.meta.owner_of(key.topic).ok_or(Reason::Unavailable)?;
    let message = calls::encode(Some(vnode), request).ok_or(Reason::Overloaded)?;
    ctx.call_leader(Target::Group(vnode), message, C::RETRY, GroupsCall::Skip(id));
    Ok(())
}

impl PendingSkip {
    /// Replaces the planned searches with those for the failed records of the same ranges.
    fn plan_failed(&mut self, partitions: Vec<Skippable>) {
        let wanted: SortedSet<RangeSeq> = self.searches.drain(..).map(|search| search.range).collect();
        for Skippable { range, records } in partitions.into_iter().filter(|it| wanted.contains(&it.range)) {
            let range = RangeId { topic: self.key.topic, seq: range };
            self.searches.push_back(Search::for_records(range, records));
        }
    }

    fn plan(&mut self, meta: &Catalog) -> Result<(), Reason> {
        let topic = meta.resolve(self.key.topic).map_err(|_| Reason::Unavailable)?;
        let span_of = |seq| Some(topic.range(seq)?.span);
        match &self.task {
            Task::Skip { record, .. } => {
                let is_removed = topic.is_range_removed(record.range);
                let span = span_of(record.range).ok_or(if is_removed {
                    Reason::RecordExpired
                } else {
                    Reason::NoSuchRecord
                })?;
                self.searches.push_back(Search::for_record(*record, span));
            }
            Task::List { ranges, from_range } => {
                let spans: Vec<_> = ranges.iter().filter_map(|seq| span_of(RangeSeq(*seq))).collect();
                let leaves = topic.leaves().filter(|(id, range)| {
                    id.seq.0 >= *from_range
                        && (ranges.is_empty() || spans.iter().any(|it| overlap(*it, range.span)))
                });
                let mut leaves: Vec<_> = leaves.map(|(id, range)| (id, range.span)).collect();
                leaves.shared_sort();
                self.page.next_range = leaves.get(NextRecords::RANGES_MAX).map(|(id, _)| id.seq.0);
                leaves.truncate(NextRecords::RANGES_MAX);
                self.searches = leaves
                    .into_iter()
                    .map(|(id, span)| Search::new(id, self.start_of(topic, span)))
                    .collect();
                self.allowed_bytes = LIST_FILTERED_BYTES_MAX;
            }
        }
        Ok(())
    }

    /// Where a member starts to read the keys of `span`.
    fn start_of(&self, topic: Live<'_>, span: KeySpan) -> Vec<SpanPosition> {
        positions::leave_removed(topic, &positions::resolve_in(topic, &self.committed, &[], &[span]))
    }

    fn start_search(&mut self, id: RequestId) -> Option<(Search, Caller)> {
        let search = (self.suspended.len() < SEARCHES_MAX).then(|| self.searches.pop_front())??;
        let tag = ReadTag::Groups(GroupsRead::Next(id, search.range));
        let mut caller = Caller::new(tag, self.session.client(), READ_BYTES);
        (caller.ticket, caller.waits, caller.window_bytes) = (self.ticket, false, READ_BYTES);
        Some((search, caller))
    }

    /// Continues the search of the `woken` range, and starts as many others as there is room for.
    fn read(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        woken: Option<RangeSeq>,
    ) -> Poll<Result<Outcome, Reason>> {
        let mut woken = woken.and_then(|range| self.suspended.remove(&range));
        while let Some((mut search, mut caller)) = woken.take().or_else(|| self.start_search(id)) {
            if search.run(deps, &mut caller, &mut self.allowed_bytes).is_pending() {
                self.suspended.insert(search.range, (search, caller));
                continue;
            }
            let Search { range, found, failed, .. } = search;
            let Task::Skip { record, .. } = self.task else {
                let room = LIST_RECORDS_MAX - self.page.records.len();
                self.page.unknown.extend((failed.is_some() || found.len() > room).then_some(range.0));
                self.page.records.extend(found.into_iter().take(room).map(|next| next.record));
                continue;
            };
            let found = found.into_iter().find(|next| next.record.id == record);
            if let Some(outcome) = self.judge(&deps.ctx.meta, record, found, failed).transpose() {
                return Poll::Ready(outcome);
            }
        }
        if !self.suspended.is_empty() {
            return Poll::Pending;
        }
        self.page.records.shared_sort_by_key(|record| record.range);
        self.page.unknown.shared_sort();
        Poll::Ready(Ok(Outcome::Listed))
    }

    /// Takes the result of one of a skip's two searches. Returns `None` if the second is still to run.
    fn judge(
        &mut self,
        meta: &Catalog,
        record: RecordId,
        found: Option<Next>,
        failed: Option<Reason>,
    ) -> Result<Option<Outcome>, Reason> {
        let topic = meta.resolve(self.key.topic).map_err(|_| Reason::Unavailable)?;
        if self.slot.is_some() {
            return found
                .map(|next| Some(Outcome::IsNext(next)))
                .ok_or(failed.unwrap_or(Reason::NotNextRecord));
        }
        let absent =
            failed.filter(|reason| *reason != Reason::PositionBeyondEnd).unwrap_or(Reason::NoSuchRecord);
        let mut found = found.ok_or(absent)?;
        let slot = *self.slot.insert(found.slot);
        let (id, leaf) =
            topic.leaves().find(|(_, range)| range.span.covers(slot)).ok_or(Reason::Unavailable)?;
        if self.is_share {
            found.record.range = id.seq.0;
            return Ok(Some(Outcome::IsNext(found)));
        }
        // A child range has a higher number than its parents.
        if self.start_of(topic, slot).iter().any(|at| (at.range, at.next) > (record.range, record.offset)) {
            return Ok(Some(Outcome::Passed));
        }
        self.searches.push_back(Search::new(id, self.start_of(topic, leaf.span)));
        Ok(None)
    }

    fn may_read(&self, ctx: &Context) -> bool {
        ctx.meta
            .topic_name(self.key.topic)
            .is_some_and(|name| auth::can_consume(ctx, &self.session, &name, None))
    }
}

/// Whether a member's stream at `positions` may have pushed a record that was skipped since `epoch`. Its client
/// must then discard what it has read ahead. Otherwise this raises `epoch`, so that no skip is checked again.
pub(super) fn must_restart(
    ctx: &Context,
    key: &GroupKey,
    positions: &[SpanPosition],
    epoch: &mut ResetEpoch,
) -> bool {
    let Ok(topic) = ctx.meta.resolve(key.topic) else { return false };
    // A restart needs committed positions that include the skip.
    let known = ctx.positions.committed_epoch(&ctx.meta, key).min(topic.reset_epoch());
    let is_affected = topic
        .skips_since(&key.group, *epoch)
        .any(|(at, to)| at <= known && !positions::overlapping(positions, to.span).is_empty());
    if !is_affected {
        *epoch = known.max(*epoch);
    }
    is_affected
}

pub(super) fn overlap(a: KeySpan, b: KeySpan) -> bool {
    a.covers(b) || b.covers(a)
}
