//! Copies a sealed segment in which some batches are intact on no replica.
//!
//! The new replica has every surviving batch at its original byte position, and zeros in between. To readers
//! and to repair it is a corrupt replica like its sources, so the loss is reported as before.
//!
//! ```text
//! fence ─▶ Survey ─▶ (delete ─▶ create ─▶) Copy ─▶ seal ─▶ verify ─▶ Check
//! ```
//!
//! Invariants:
//! - A batch counts as lost only if every member of the replica set answers that it cannot read it.
//! - An earlier replica on the target is deleted only if the survey found all its batches elsewhere. The
//!   fence precedes the survey, so the deletion fails if another leader has relied on that replica since.
//! - The copy succeeds only if a second reading finds no batch that the remaining replicas lack.

use replication::repair::SealedExtent;
use storage::format::batch::{Batch, HEADER_BYTES, Seed};
use storage::store::{Error, Extent, Reply, Request};
use types::collections::{SharedSort, SortedSet};
use types::{Epoch, NodeId, Offset, SegmentId, limits};

use super::backfill::READ_BYTES;
use super::failover::create_replica_request;
use super::rate_limit::RateLimit;
use super::read_memory::ReadMemory;
use crate::context::Context;
use crate::replica::{Attempts, EPOCH_FIRST, Source, Verdict, is_absent_or_unreadable};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::maintenance::{RepairIo, RepairStep};

/// The nodes involved in a copy.
#[derive(Debug)]
pub(super) struct Plan {
    /// Where the copy goes. A replica that is already there stays if the check passes with it.
    pub(super) target: NodeId,
    /// The replica set, without removed nodes. In a recall, the location.
    pub(super) members: Vec<Source>,
    /// Other nodes that have a replica.
    pub(super) strays: Vec<NodeId>,
    /// The replicas that together must have every surviving batch in the end.
    pub(super) remaining: Vec<NodeId>,
    /// The replica set to commit after a success.
    pub(super) set: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// Every batch is intact somewhere, so patching restores a complete replica.
    NoGap,
    SourceFailed,
    TargetFailed,
}

/// A copy in progress. It has at most one request in flight.
#[derive(Debug)]
pub(super) struct GapCopy {
    pub(super) plan: Plan,
    /// Replicas that supplied a batch, or may have one that no other has.
    pub(super) needed: SortedSet<NodeId>,
    segment: SegmentId,
    expected: SealedExtent,
    epoch: Epoch,
    /// The replica that the target had at the start.
    existing: Option<Extent>,
    /// That replica is being checked, and is replaced if it lacks a batch.
    may_start_over: bool,
    gaps: Vec<Gap>,
    pass: Pass,
    step: Step,
    /// Kept between reads, because the zeros for a gap can be as large as a batch.
    memory: ReadMemory,
    /// The first offset that this pass has not covered.
    next: Offset,
    /// In the survey, the bytes since the last gap. In the copy, the bytes on the target.
    bytes: u64,
}

/// Consecutive offsets that no replica can read.
#[derive(Debug)]
struct Gap {
    offsets: std::ops::Range<Offset>,
    /// No reply names this byte position. It follows from where the next gap starts or the segment ends.
    end_position: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Survey,
    Copy,
    Check,
}

#[derive(Debug)]
enum Step {
    Fencing,
    /// Deleting, creating, appending to or sealing the target.
    Writing,
    /// Verifying the remaining replica with this index. That drops its cache, and other leaders' right to
    /// delete it.
    Verifying(usize),
    Reading(Search),
    /// No request is in flight, because of the rate limit or for lack of memory.
    Idle,
}

/// The search for a replica that can read the next offset.
#[derive(Debug)]
struct Search {
    /// In the order in which they are asked.
    sources: Vec<Source>,
    attempts: Attempts,
}

impl GapCopy {
    pub(super) fn start(ctx: &mut Context, segment: SegmentId, expected: SealedExtent, plan: Plan) -> Self {
        let epoch = EPOCH_FIRST.next();
        let mut copy = Self {
            plan,
            needed: SortedSet::new(),
            segment,
            expected,
            epoch,
            existing: None,
            may_start_over: false,
            gaps: Vec::new(),
            pass: Pass::Survey,
            step: Step::Idle,
            memory: ReadMemory::default(),
            next: expected.base,
            bytes: 0,
        };
        copy.send(ctx, copy.plan.target, Step::Fencing, Request::Fence { segment, epoch });
        copy
    }

    /// Returns the outcome once the copy has ended.
    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        limit: &mut RateLimit,
        source: Source,
        reply: Reply,
    ) -> Option<Outcome> {
        let segment = self.segment;
        match (std::mem::replace(&mut self.step, Step::Idle), reply) {
            (Step::Fencing, Reply::Failed(Error::Fenced { epoch })) if epoch > self.epoch => {
                self.epoch = epoch;
                self.send(ctx, source, Step::Fencing, Request::Fence { segment, epoch });
            }
            (Step::Fencing, Reply::Fenced(extent)) => self.existing = Some(extent),
            (Step::Fencing, Reply::Failed(error)) if is_absent_or_unreadable(&error) => {}
            (Step::Writing, Reply::Created | Reply::Appended { .. }) => {}
            (Step::Writing, Reply::Deleted) => {
                self.write(ctx, create_replica_request(&ctx.meta, segment, self.epoch, true))
            }
            (Step::Writing, Reply::Sealed(extent)) if extent.bytes == self.expected.bytes => {
                self.verify(ctx, 0)
            }
            (Step::Verifying(index), Reply::Verified(_)) => self.verify(ctx, index + 1),
            (Step::Reading(_), Reply::Read(batches)) => {
                limit.charge(ctx, batches.iter().map(|batch| batch.header.frame_len()).sum());
                return self.on_batches(ctx, source, batches).or_else(|| self.advance(ctx, limit));
            }
            (Step::Reading(search), reply) => {
                return self.on_failed_read(ctx, source, search, reply).or_else(|| self.advance(ctx, limit));
            }
            _ => return Some(Outcome::TargetFailed),
        }
        self.advance(ctx, limit)
    }

    /// Sends the next request, unless one is in flight.
    fn advance(&mut self, ctx: &mut Context, limit: &RateLimit) -> Option<Outcome> {
        let segment = self.segment;
        let end = self.expected.end;
        match self.pass {
            _ if !matches!(self.step, Step::Idle) => {}
            Pass::Survey if self.next >= end => {
                return self.start_copy(ctx).or_else(|| self.advance(ctx, limit));
            }
            Pass::Copy if self.next >= end => {
                self.write(ctx, Request::Seal { segment, end, at: ctx.rt.wall })
            }
            Pass::Check if self.next >= end => return Some(Outcome::Done),
            Pass::Copy if self.next_gap().is_some() => {
                let Some(gap) = self.gap_batch() else { return Some(Outcome::SourceFailed) };
                return self.take(ctx, vec![gap]);
            }
            _ => self.resume(ctx, limit),
        }
        None
    }

    /// Reads at the next offset, if no request is in flight and the rate limit and the memory allow it.
    pub(super) fn resume(&mut self, ctx: &mut Context, limit: &RateLimit) {
        if !matches!(self.step, Step::Idle) || !limit.admits(ctx) || !self.memory.reserve(ctx, self.segment) {
            return;
        }
        let Plan { target, members, strays, .. } = &self.plan;
        let mut sources = members.clone();
        sources.extend(strays.iter().copied().map(Source::Node));
        sources.retain(|source| *source != Source::Node(*target));
        sources.push(Source::Node(*target));
        if self.pass == Pass::Check {
            sources.shared_sort_by_key(|source| !self.remains(*source));
        }
        let first = sources[0];
        self.read(ctx, first, Search { sources, attempts: Attempts::new(self.segment, self.next) });
    }

    fn remains(&self, source: Source) -> bool {
        source.node().is_some_and(|node| self.plan.remaining.contains(&node))
    }

    fn read(&mut self, ctx: &mut Context, source: Source, search: Search) {
        let request = Request::Read { segment: self.segment, from: self.next, bytes_max: READ_BYTES };
        self.send(ctx, source, Step::Reading(search), request);
    }

    fn on_batches(&mut self, ctx: &mut Context, source: Source, batches: Vec<Batch>) -> Option<Outcome> {
        if self.pass == Pass::Check && !self.remains(source) {
            if !std::mem::take(&mut self.may_start_over) {
                return Some(Outcome::TargetFailed);
            }
            (self.pass, self.next, self.bytes) = (Pass::Copy, self.expected.base, 0);
            self.write(ctx, Request::Delete { segment: self.segment });
            return None;
        }
        self.needed.extend(source.node());
        self.take(ctx, batches)
    }

    /// Moves past the batches, and appends them to the target during the copy.
    fn take(&mut self, ctx: &mut Context, mut batches: Vec<Batch>) -> Option<Outcome> {
        if self.pass == Pass::Copy {
            batches.truncate(limits::PEER_BATCH_MESSAGES_MAX);
        }
        batches.retain(|Batch { header, .. }| {
            let fits = header.base_offset == self.next && header.end_offset() <= self.expected.end;
            if fits {
                (self.next, self.bytes) = (header.end_offset(), self.bytes + header.frame_len());
            }
            fits
        });
        if batches.is_empty() {
            return Some(Outcome::SourceFailed);
        }
        if self.pass == Pass::Copy {
            self.write(ctx, Request::Append { segment: self.segment, epoch: self.epoch, batches });
        }
        None
    }

    fn on_failed_read(
        &mut self,
        ctx: &mut Context,
        source: Source,
        mut search: Search,
        reply: Reply,
    ) -> Option<Outcome> {
        search.attempts.record(&ctx.rt, &ctx.meta, source, &ReplicaResponse::Store(reply));
        if search.attempts.may_have(source) && !self.plan.members.contains(&source) {
            if source == Source::Node(self.plan.target) {
                return Some(Outcome::TargetFailed);
            }
            // A stray replica does not hold up the copy, but it is kept.
            self.needed.extend(source.node());
            search.sources.retain(|other| *other != source);
        }
        let offsets = match search.attempts.verdict_among(&search.sources, self.expected.end) {
            Verdict::Try(next) => {
                self.read(ctx, next, search);
                return None;
            }
            Verdict::Later => return Some(Outcome::SourceFailed),
            // The vnode refuses the new replica set unless the old one was current.
            Verdict::Confirm { until } | Verdict::Lost { until } => self.next..until,
        };
        self.next = offsets.end;
        match (self.pass, self.gaps.last_mut(), search.attempts.position()) {
            (Pass::Check, ..) => return None,
            (Pass::Survey, Some(last), _) if last.offsets.end == offsets.start => {
                last.offsets.end = offsets.end;
                return None;
            }
            (Pass::Survey, Some(last), Some(position)) => {
                last.end_position = position.saturating_sub(self.bytes)
            }
            (Pass::Survey, None, _) => {}
            (Pass::Survey | Pass::Copy, ..) => return Some(Outcome::SourceFailed),
        }
        self.bytes = 0;
        self.gaps.push(Gap { offsets, end_position: 0 });
        None
    }

    fn start_copy(&mut self, ctx: &mut Context) -> Option<Outcome> {
        let Some(last) = self.gaps.last_mut() else { return Some(Outcome::NoGap) };
        last.end_position = self.expected.bytes.saturating_sub(self.bytes);
        (self.pass, self.next, self.bytes) = (Pass::Copy, self.expected.base, 0);
        let is_needed = self.needed.contains(&self.plan.target);
        match self.existing {
            // Another leader may be about to commit a finished copy, so it goes only if it fails the check.
            Some(extent) if !extent.rebuilding && extent.bytes == self.expected.bytes => {
                self.may_start_over = !is_needed;
                self.verify(ctx, 0);
            }
            Some(extent) if is_needed => (self.next, self.bytes) = (extent.end, extent.bytes),
            Some(_) => self.write(ctx, Request::Delete { segment: self.segment }),
            None => self.write(ctx, create_replica_request(&ctx.meta, self.segment, self.epoch, true)),
        }
        None
    }

    fn next_gap(&self) -> Option<&Gap> {
        let index = self.gaps.partition_point(|gap| gap.offsets.end <= self.next);
        self.gaps.get(index).filter(|gap| gap.offsets.contains(&self.next))
    }

    /// The next piece of the gap at the next offset. `None` if the sizes contradict the metadata.
    fn gap_batch(&self) -> Option<Batch> {
        let gap = self.next_gap()?;
        let records = gap.offsets.end.since(self.next);
        let bytes = gap.end_position.checked_sub(self.bytes)?;
        let pieces = bytes.div_ceil(READ_BYTES as u64).clamp(1, records);
        let payload_len = usize::try_from(bytes / pieces).ok()?.checked_sub(HEADER_BYTES)?;
        let count = u32::try_from(records / pieces).ok()?;
        let fits = (1..=limits::REPLICA_FRAME_BYTES_MAX).contains(&payload_len);
        fits.then(|| Batch::gap(Seed::of(self.segment), self.next, count, payload_len as u32))
    }

    /// Verifies the remaining replicas from `index` on. The check follows.
    fn verify(&mut self, ctx: &mut Context, index: usize) {
        (self.pass, self.next) = (Pass::Check, self.expected.base);
        if let Some(&node) = self.plan.remaining.get(index) {
            self.send(ctx, node, Step::Verifying(index), Request::Verify { segment: self.segment });
        }
    }

    fn write(&mut self, ctx: &mut Context, request: Request) {
        self.send(ctx, self.plan.target, Step::Writing, request);
    }

    fn send(&mut self, ctx: &mut Context, to: impl Into<Source>, step: Step, request: Request) {
        self.step = step;
        ctx.request_replica(to, RepairIo::Job(self.segment, RepairStep::GapCopy), request);
    }
}
