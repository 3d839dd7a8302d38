//! One compaction pass: maps the keys of a range's dirty offsets, and applies the map to all earlier records.
//!
//! ```text
//! map ─▶ for each segment of the ancestors, and then of the range:
//!          dry run ─▶ stage ─▶ create ─▶ rewrite it, and more while small ─▶ seal ─▶ verify ─▶ swap
//! ```
//!
//! The dry run spares a segment that would not change. A pass waits for one thing at a time. It leaves out the
//! segments that it cannot read or has too few nodes for, and then ends as stalled.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use metadata::vnode::{Command, CompactionStep, Refusal, Replacement, Segment, Stall};
use storage::format::batch::{Batch, Seed};
use storage::store::{Reply, Request};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, Offset, RangeId, SegmentId, Term, VnodeId, WallTime, limits};

use super::erasure::Erasure;
use super::output::Output;
use super::plan::{self, Backlog};
use super::work::{Step, Work};
use crate::api::task;
use crate::budget::Charge;
use crate::context::Context;
use crate::metadata::nodes;
use crate::payload::has_unknown_outcome;
use crate::payload::{KeyMap, Rewriter, Rules};
use crate::read::may_remove_lost;
use crate::replica::{Attempts, Source, Verdict, largest_batch_bytes, shrink_reservation};
use crate::runtime::tags::maintenance::{MaintenanceIo, MaintenanceProposal, MaintenanceTimer};
use crate::runtime::{InternalEvent, ProposalError, ReplicaResponse, VnodeResult};

/// Limits on the segments of one swap. They bound its Raft entry, and the work that a failure undoes.
const RUN_SEGMENTS_MAX: usize = 256;
const RUN_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// How often a pass asks again for the memory of a large batch.
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What a pass has waited for.
pub(crate) enum Input {
    Timer,
    Replica(Source, ReplicaResponse),
    Computed(Arc<dyn Any + Send + Sync>),
    Proposal(VnodeResult),
}

#[derive(Clone, Copy, Debug)]
#[must_use]
pub(super) enum Progress {
    Waiting,
    Complete {
        freed_bytes: u64,
    },
    Stalled(Stall),
    /// Stalled by a node that may only be restarting.
    Unavailable(Stall),
    /// For example, the leadership or the settings have changed. The next scan decides again.
    Interrupted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Other passes hold the memory that the next read needs.
    AwaitingMemory,
    Reading,
    Staging,
    /// Creating the replicas, or appending to them.
    Writing,
    WritingLast,
    Sealing,
    Verifying,
    Swapping,
    Completing,
}

#[derive(Debug)]
pub(super) struct Pass {
    number: u64,
    pub(super) range: RangeId,
    /// See [`plan::lineage`].
    pub(super) lineage: SortedSet<RangeId>,
    basis: Basis,
    state: State,
    backlog: std::ops::Range<Offset>,
    /// The part of the backlog to map. Ends where the map does, once that is complete.
    dirty: std::ops::Range<Offset>,
    expire_below: Offset,
    /// See [`Backlog::only_aborts`].
    only_aborts: bool,
    erasure: Option<Erasure>,
    /// The range being read, and those to rewrite after it, last first.
    current: RangeId,
    remaining: Vec<RangeId>,
    reading: Option<Reading>,
    /// Pays for a read until its batches are decoded, and what remains of them is appended.
    memory: Charge,
    /// `None` while a task has it.
    work: Option<Work>,
    /// Where the current dry run or replacement began.
    checkpoint: Option<(Offset, Rewriter)>,
    output: Option<Output>,
    /// Each with the lost offsets for which it was left out, if that was the cause.
    left_out: SortedMap<SegmentId, Option<std::ops::Range<Offset>>>,
    /// Why the first of those was left out.
    stall: Option<Stall>,
    suspect: Option<NodeId>,
    freed_bytes: u64,
}

/// The leadership, and the digest of the topic's settings.
type Basis = ((VnodeId, Term), u64);

#[derive(Debug)]
struct Reading {
    segment: SegmentId,
    end: Offset,
    /// `None` until the current read has failed somewhere.
    attempts: Option<Attempts>,
}

fn basis(ctx: &Context, range: RangeId) -> Option<Basis> {
    let topic = ctx.meta.stored(range.topic)?;
    let may_run = ctx.rt.is_serving()
        && !ctx.rt.compaction_pauses.contains_key(&range.topic)
        && !topic.life.is_deleted();
    Some((ctx.raft.topic_leadership(&ctx.meta, range.topic).filter(|_| may_run)?, topic.limits_digest()))
}

impl Pass {
    /// Returns `None` if there is nothing to do.
    pub(super) fn start(
        ctx: &mut Context,
        number: u64,
        range: RangeId,
        resume: Option<Offset>,
    ) -> Option<Self> {
        let basis = basis(ctx, range)?;
        let Backlog { mut dirty, expire_below, only_aborts, erasure, .. } =
            Backlog::of(ctx, range).filter(Backlog::is_due)?;
        let backlog = dirty.clone();
        dirty.start = resume.filter(|at| backlog.contains(at)).unwrap_or(dirty.start);
        let vnode = ctx.meta.state_for(range.topic);
        let work = Work {
            map: KeyMap::new(ctx.rt.config.compaction.map_bytes_max, ctx.rt.random()),
            source: plan::source(vnode, range)?,
            rewriter: None,
            input: VecDeque::new(),
            keys_from: dirty.start,
            next: if dirty.is_empty() {
                dirty.start
            } else {
                plan::producer_search_start(vnode, range, dirty.start)
            },
            output: Vec::new(),
            has_tombstones: false,
            last_step: Step::default(),
        };
        let suspect = vnode.range(range)?.compaction().stall.and_then(super::failed_node);
        ctx.rt.timers.set(MaintenanceTimer::CompactionStep(number), ctx.rt.now);
        Some(Self {
            number,
            range,
            lineage: plan::lineage(vnode, range),
            basis,
            state: State::Reading,
            backlog,
            dirty,
            expire_below,
            only_aborts,
            erasure,
            current: range,
            remaining: Vec::new(),
            reading: None,
            memory: Charge::default(),
            work: Some(work),
            checkpoint: None,
            output: None,
            left_out: SortedMap::new(),
            stall: None,
            suspect,
            freed_bytes: 0,
        })
    }

    /// Where the map was full, if a left-out segment holds the clean offset back. The next pass goes on from
    /// there, or the keys beyond it would never be compacted.
    pub(super) fn resume_at(&self) -> Option<Offset> {
        let is_held_back = self.stall.is_some() || self.dirty.start > self.backlog.start;
        (is_held_back && self.has_left_backlog()).then_some(self.dirty.end)
    }

    pub(super) fn has_left_backlog(&self) -> bool {
        self.dirty.end < self.backlog.end
    }

    pub(super) fn staged(&self) -> Option<SegmentId> {
        self.output.as_ref().map(|output| output.segment)
    }

    /// `paced_until` is when the node's rate limit allows the next step of any pass.
    pub(super) fn advance(&mut self, ctx: &mut Context, input: Input, paced_until: &mut Instant) -> Progress {
        match input {
            Input::Computed(work) => {
                let work: Work = Arc::unwrap_or_clone(work.downcast().expect("a task returns the work"));
                let rate = ctx.rt.config.compaction.bytes_per_second.max(1);
                let pause = Duration::from_nanos(work.last_step.bytes.saturating_mul(1_000_000_000) / rate);
                *paced_until = paced_until.plus(pause).max(ctx.rt.now);
                ctx.rt.timers.set(MaintenanceTimer::CompactionStep(self.number), *paced_until);
                self.work = Some(work);
                Progress::Waiting
            }
            _ if basis(ctx, self.range) != Some(self.basis) => Progress::Interrupted,
            Input::Timer if self.state == State::AwaitingMemory => {
                self.state = State::Reading;
                self.read_on(ctx)
            }
            Input::Timer => self.after_step(ctx),
            Input::Replica(source, reply) if self.state == State::Reading => self.on_read(ctx, source, reply),
            Input::Replica(Source::Node(node), ReplicaResponse::Unreachable | ReplicaResponse::NoReply)
                if !nodes::is_full(&ctx.rt, node) =>
            {
                Progress::Unavailable(Stall::WriteFailed { node })
            }
            Input::Replica(source, reply) => match self.output().on_reply(ctx, source.expect_node(), reply) {
                Ok(true) => self.on_written(ctx),
                Ok(false) => Progress::Waiting,
                Err(stall) => Progress::Stalled(stall),
            },
            Input::Proposal(result) => self.on_proposal(ctx, result),
        }
    }

    fn work(&mut self) -> &mut Work {
        self.work.as_mut().expect("no task is running")
    }

    fn output(&mut self) -> &mut Output {
        self.output.as_mut().expect("a replacement is being written")
    }

    fn wait(&mut self, state: State) -> Progress {
        self.state = state;
        Progress::Waiting
    }

    fn propose(&mut self, ctx: &mut Context, step: CompactionStep, state: State) -> Progress {
        let command = Command::Compact { range: self.current, step };
        ctx.propose_as_leader(&command, MaintenanceProposal::Compaction(self.number));
        self.wait(state)
    }

    /// Whether the pass covers this segment of the current range.
    fn covers(&self, row: &Segment) -> bool {
        !row.is_active() && (self.current != self.range || row.start < self.dirty.end)
    }

    /// Moves on to the segment at `work.next`, the next range or the end of the pass.
    fn next_segment(&mut self, ctx: &mut Context) -> Progress {
        let vnode = ctx.meta.state_for(self.range.topic);
        loop {
            let next = self.work().next;
            let is_mapping = self.work().rewriter.is_none();
            if self.work().is_map_closing() && next > self.dirty.start {
                self.dirty.end = self.dirty.end.min(next);
            }
            let found = vnode.segment_at(self.current, next).filter(|(_, row)| self.covers(row));
            let Some((id, row)) = found.filter(|_| !is_mapping || next < self.dirty.end) else {
                if is_mapping {
                    self.left_out.retain(|id, lost| {
                        !lost.clone().is_some_and(|lost| may_remove_lost(&ctx.meta, *id, lost))
                    });
                    self.remaining.push(self.range);
                    if !self.dirty.is_empty() {
                        self.remaining.extend(plan::ancestors(vnode, self.range));
                    }
                }
                let Some(range) = self.remaining.pop() else { return self.finish(ctx) };
                let Some(source) = plan::source(vnode, range) else { return Progress::Interrupted };
                self.current = range;
                let first_abort = source.aborted.iter().map(|it| it.first).min().unwrap_or(self.dirty.end);
                let from = if self.only_aborts { first_abort } else { Offset::ZERO };
                let deleted = self.erasure.as_ref().map(|erasure| erasure.deleted.clone());
                let work = self.work();
                work.next = from;
                work.rewriter = Some(Rewriter::new(source).erasing(deleted));
                continue;
            };
            // A folded row has no aborted records. Any other pass runs again once the row is unfolded.
            if row.is_folded() && !self.only_aborts {
                return Progress::Interrupted;
            } else if row.is_folded() {
                self.left_out.insert(id, None);
            }
            if self.left_out.contains_key(&id) {
                self.work().next = row.end().expect("it is sealed");
                self.work().rewriter.iter_mut().for_each(Rewriter::skip);
                continue;
            }
            self.open(id, row, if is_mapping { next.max(row.start) } else { row.start });
            self.checkpoint = self.work().rewriter.clone().map(|rewriter| (row.start, rewriter));
            let merges = !is_mapping && self.can_merge(ctx, id, row);
            return if merges { self.stage(ctx) } else { self.read_on(ctx) };
        }
    }

    fn open(&mut self, segment: SegmentId, row: &Segment, from: Offset) {
        let end = row.end().expect("only sealed segments are compacted");
        self.reading = Some(Reading { segment, end, attempts: None });
        let work = self.work();
        (work.next, work.input, work.output) = (from, VecDeque::new(), Vec::new());
    }

    /// Whether a replacement of this segment would take in the next one.
    fn can_merge(&self, ctx: &Context, id: SegmentId, row: &Segment) -> bool {
        let Some((next, _)) = self.successor(ctx, row, (id, row), row.sealed_bytes()) else { return false };
        let output = Output::place(ctx, self.number, id, (id.seq, row.clone()), self.suspect);
        output.is_some_and(|output| output.can_replace(ctx, next.seq))
    }

    /// The segment to merge into a replacement that has `bytes` for those from `first` to `last`.
    fn successor(
        &self,
        ctx: &Context,
        first: &Segment,
        (id, last): (SegmentId, &Segment),
        bytes: u64,
    ) -> Option<(SegmentId, Segment)> {
        let vnode = ctx.meta.state_for(id.range.topic);
        let (id, next) = vnode.segments_of_from(SegmentId { seq: id.seq.next(), ..id }).next()?;
        let follows = Some(next.start) == last.end() && self.covers(next) && !self.left_out.contains_key(&id);
        let compacts = !self.only_aborts && self.erasure.is_none();
        (follows && compacts && plan::should_merge(ctx, id.range.topic, bytes, [first, last, next]))
            .then(|| (id, next.clone()))
    }

    /// Gives up the current dry run or replacement, and decides again from its start.
    fn start_over(&mut self, ctx: &mut Context) -> Progress {
        self.output = None;
        if let Some((start, rewriter)) = self.checkpoint.take() {
            let work = self.work();
            (work.next, work.rewriter) = (start, Some(rewriter));
        }
        self.next_segment(ctx)
    }

    fn read_on(&mut self, ctx: &mut Context) -> Progress {
        let from = self.work().next;
        let is_buffered = !self.work().input.is_empty();
        if !is_buffered {
            self.memory = Charge::default();
        }
        let Some(reading) = self.reading.as_ref().filter(|it| from < it.end) else {
            return self.on_segment_end(ctx);
        };
        let segment = reading.segment;
        if is_buffered {
            return self.compute(ctx, segment);
        }
        // Retention has deleted it.
        let Some(row) = ctx.meta.segment(segment) else { return self.start_over(ctx) };
        let batch_bytes = largest_batch_bytes(&ctx.meta, segment, row);
        let source = match reading.attempts.as_ref().map(|attempts| ctx.verdict(attempts)) {
            None => ctx.first_source(segment, from),
            Some(Verdict::Try(source)) => source,
            Some(Verdict::Later) => return self.leave_out(ctx, segment, Stall::Unreachable { segment }),
            // A pass changes nothing unless its node still leads the vnode, and so has the current row.
            Some(Verdict::Confirm { until } | Verdict::Lost { until }) => return self.on_lost(ctx, until),
        };
        let Some(memory) = ctx.replicas.copy_budget.reserve_for_compaction(batch_bytes) else {
            ctx.rt.after(MEMORY_RETRY_INTERVAL, MaintenanceTimer::CompactionStep(self.number));
            return self.wait(State::AwaitingMemory);
        };
        self.memory = memory;
        let request = Request::Read { segment, from, bytes_max: limits::BACKFILL_READ_BYTES };
        ctx.request_replica(source, MaintenanceIo::Compaction(self.number), request);
        self.wait(State::Reading)
    }

    fn on_read(&mut self, ctx: &mut Context, source: Source, reply: ReplicaResponse) -> Progress {
        let (reading, work) = self.reading.as_mut().zip(self.work.as_mut()).expect("a read was sent");
        let mut attempts = reading.attempts.take().unwrap_or(Attempts::new(reading.segment, work.next));
        match reply {
            ReplicaResponse::Store(Reply::Read(batches)) => {
                let mut resumes = None;
                let ledger = ctx.meta.state_for(self.range.topic).ledger(self.current);
                // A replica that was never sealed may hold more, which is not part of the log.
                let mut next = work.next;
                work.input.extend(batches.into_iter().take_while(|batch| {
                    let offsets = batch.header.base_offset..batch.header.end_offset();
                    let from = std::mem::replace(&mut next, offsets.end);
                    let is_aligned =
                        offsets.start == from || work.rewriter.is_none() && offsets.contains(&from);
                    // It must neither supersede a committed record nor vanish without an operator's consent.
                    if is_aligned && ledger.is_some_and(|it| has_unknown_outcome(batch, &it.aborts)) {
                        resumes = Some(offsets.end);
                        return false;
                    }
                    is_aligned && offsets.end <= reading.end && !batch.is_gap()
                }));
                if work.input.is_empty() {
                    attempts.record_unusable(source, resumes);
                }
            }
            failure => {
                attempts.record(&ctx.rt, &ctx.meta, source, &failure);
                if source == Source::Node(ctx.rt.config.node) && attempts.is_corrupt(source) {
                    ctx.emit(InternalEvent::ReadFailed(reading.segment));
                }
            }
        }
        if work.input.is_empty() {
            reading.attempts = Some(attempts);
        }
        let bytes: u64 = work.input.iter().map(|batch| batch.header.frame_len()).sum();
        shrink_reservation(&mut self.memory, usize::try_from(bytes).unwrap_or(usize::MAX));
        self.read_on(ctx)
    }

    /// Leaves out the segment, or removes its offsets up to `resumes` if an operator has accepted their loss.
    fn on_lost(&mut self, ctx: &mut Context, resumes: Offset) -> Progress {
        let &Reading { segment, .. } = self.reading.as_ref().expect("a segment is being read");
        let offset = self.work().next;
        let is_accepted = may_remove_lost(&ctx.meta, segment, offset..resumes);
        // The map must not skip a batch, which could be readable again when the segment is rewritten.
        if let Some(row) = ctx.meta.segment(segment).filter(|_| is_accepted && self.work().rewriter.is_some())
        {
            let Some(staged) = self.staged() else { return self.stage(ctx) };
            // Within a segment, the frame takes the time of its predecessor.
            let since = if offset == row.start { row.opened_at } else { WallTime(0) };
            let times = [since, row.sealed_at().unwrap_or(since)];
            let mut batches = std::mem::take(&mut self.work().output);
            let count = u32::try_from(resumes.since(offset)).unwrap_or(u32::MAX);
            if let Some(rewriter) = &mut self.work().rewriter {
                rewriter.drop_lost(offset, count, times, Seed::of(staged), &mut batches);
            }
            self.open(segment, row, offset.plus(count.into()));
            return self.append(ctx, batches);
        }
        self.left_out.insert(segment, Some(offset..resumes));
        self.leave_out(ctx, segment, Stall::Damaged { segment, offset })
    }

    fn leave_out(&mut self, ctx: &mut Context, segment: SegmentId, stall: Stall) -> Progress {
        self.reading = None;
        self.stall.get_or_insert(stall);
        self.left_out.entry(segment).or_insert(None);
        self.start_over(ctx)
    }

    fn compute(&mut self, ctx: &mut Context, segment: SegmentId) -> Progress {
        let rules = Rules {
            // An ancestor's tombstones are left to its own passes.
            expire_below: if self.current == self.range { self.expire_below } else { Offset::ZERO },
            // By a clock that may be wrong, no producer is forgotten.
            now: ctx.rt.confirmed_age_ms(ctx.rt.wall).map_or(WallTime(0), |_| ctx.rt.wall),
            kafka_producer_retention_ms: ctx.rt.config.settings().producer_retention_ms,
            seed: Seed::of(self.staged().unwrap_or(segment)),
        };
        let mut work = self.work.take().expect("no task is running");
        let number = self.number;
        ctx.rt.compute(task::Priority::Background, move || {
            work.step(rules);
            task::Output::Compaction(number, Arc::new(work))
        });
        Progress::Waiting
    }

    fn after_step(&mut self, ctx: &mut Context) -> Progress {
        let end = self.reading.as_ref().map(|it| it.end);
        let work = self.work();
        let step = work.last_step;
        let is_map_closing = work.is_map_closing();
        if let Some(resumes) = step.malformed_until {
            return self.on_lost(ctx, resumes);
        }
        let is_due = work.has_full_output() || Some(work.next) == end;
        let batches = if is_due { std::mem::take(&mut work.output) } else { Vec::new() };
        match self.output {
            None if is_map_closing => self.next_segment(ctx),
            None if step.has_removed => self.stage(ctx),
            _ => self.append(ctx, batches),
        }
    }

    /// A dry run drops the batches.
    fn append(&mut self, ctx: &mut Context, batches: Vec<Batch>) -> Progress {
        match &mut self.output {
            Some(output) if !batches.is_empty() => {
                output.append(ctx, batches);
                self.wait(State::Writing)
            }
            _ => self.read_on(ctx),
        }
    }

    /// Begins a replacement, at the start of the segment being read.
    fn stage(&mut self, ctx: &mut Context) -> Progress {
        let id = self.reading.as_ref().expect("a segment is being read").segment;
        let vnode = ctx.meta.state_for(id.range.topic);
        let Some((range, row)) = vnode.range(id.range).zip(vnode.segment(id)) else {
            return self.start_over(ctx);
        };
        self.open(id, row, row.start);
        self.work().rewriter = self.checkpoint.clone().map(|(_, rewriter)| rewriter);
        let seq = id.seq.with_revision(range.compaction().revision.saturating_add(1));
        self.output =
            Output::place(ctx, self.number, SegmentId { seq, ..id }, (id.seq, row.clone()), self.suspect);
        // The segments that were written during an outage have fewer replicas, so the log need not grow meanwhile.
        if self.output.is_none() {
            return self.leave_out(ctx, id, Stall::TooFewNodes);
        }
        self.propose(ctx, CompactionStep::Stage(seq), State::Staging)
    }

    fn on_segment_end(&mut self, ctx: &mut Context) -> Progress {
        let Some(Reading { segment, .. }) = self.reading.take() else { return self.next_segment(ctx) };
        let open = self
            .output
            .as_ref()
            .filter(|it| it.inputs.len() < RUN_SEGMENTS_MAX && it.input_bytes() < RUN_BYTES_MAX);
        let next = open.and_then(|it| {
            self.successor(ctx, &it.inputs.first()?.1, (segment, &it.inputs.last()?.1), it.bytes)
        });
        if let Some((id, row)) = next
            && self.output().can_replace(ctx, id.seq)
        {
            self.open(id, &row, row.start);
            self.output().inputs.push((id.seq, row));
            return self.read_on(ctx);
        }
        let seed = Seed::of(self.staged().unwrap_or(segment));
        let mut batches = Vec::new();
        if let Some(rewriter) = &mut self.work().rewriter {
            rewriter.flush(seed, &mut batches);
        }
        let Some(output) = &mut self.output else { return self.next_segment(ctx) };
        self.state = State::WritingLast;
        if batches.is_empty() {
            return self.on_written(ctx);
        }
        output.append(ctx, batches);
        Progress::Waiting
    }

    fn on_written(&mut self, ctx: &mut Context) -> Progress {
        match self.state {
            State::Writing => self.read_on(ctx),
            State::WritingLast => {
                self.output().seal(ctx);
                self.wait(State::Sealing)
            }
            State::Sealing => {
                self.output().verify(ctx);
                self.wait(State::Verifying)
            }
            State::Verifying => self.swap(ctx),
            state => unreachable!("a replica has replied while {state:?}"),
        }
    }

    fn swap(&mut self, ctx: &mut Context) -> Progress {
        let limits = self.basis.1;
        let view = nodes::node_view(&ctx.rt, &ctx.meta);
        let output = &*self.output();
        let Output { segment, replicas, inputs, bytes, .. } = output;
        let suffices = inputs.iter().all(|(seq, _)| output.can_replace(ctx, *seq));
        // A drain does not wait for staged replicas.
        if !suffices || !replicas.iter().all(|node| view.keeps(*node)) {
            return self.start_over(ctx);
        }
        let expected = inputs.iter().map(|(seq, _)| *seq).collect();
        let with =
            Replacement { seq: segment.seq, expected, byte_size: *bytes, replicas: replicas.clone(), limits };
        self.propose(ctx, CompactionStep::Replace(with), State::Swapping)
    }

    fn on_proposal(&mut self, ctx: &mut Context, result: VnodeResult) -> Progress {
        match (self.state, result) {
            (State::Staging, Ok(_)) => {
                self.output().create(ctx);
                self.wait(State::Writing)
            }
            (State::Swapping, Ok(_)) => {
                self.freed_bytes +=
                    self.output.take().map_or(0, |it| it.input_bytes().saturating_sub(it.bytes));
                self.next_segment(ctx)
            }
            (State::Swapping, Err(ProposalError::Refused(Refusal::NoSuchSegment))) => self.start_over(ctx),
            (State::Completing, Ok(_)) => Progress::Complete { freed_bytes: self.freed_bytes },
            _ => Progress::Interrupted,
        }
    }

    fn finish(&mut self, ctx: &mut Context) -> Progress {
        // The records in a segment that was left out would outlive their tombstones.
        if let Some(stall) = self.stall {
            return match stall {
                Stall::Damaged { segment, .. } if !ctx.meta.contains_segment(segment) => {
                    Progress::Interrupted
                }
                Stall::Unreachable { .. } | Stall::TooFewNodes => Progress::Unavailable(stall),
                _ => Progress::Stalled(stall),
            };
        }
        // The keys that a resumed pass has skipped are still to be applied to what was left out.
        if self.dirty.start > self.backlog.start {
            return Progress::Interrupted;
        }
        if let Some(erasure) = self.erasure.take() {
            return self.propose(ctx, CompactionStep::Erased(erasure.result), State::Completing);
        }
        if self.only_aborts {
            return self.propose(
                ctx,
                CompactionStep::ForgetAborts { below: self.dirty.end },
                State::Completing,
            );
        }
        let tombstones_at = self.work().has_tombstones.then_some(ctx.rt.wall);
        let step =
            CompactionStep::Complete { clean: self.dirty.end, tombstones_at, expired: self.expire_below };
        self.propose(ctx, step, State::Completing)
    }
}
