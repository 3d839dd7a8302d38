//! Patches the corrupt batches of a local replica of a sealed segment with batches from the other replicas.
//!
//! `sealed_segment` rebuilds a corrupt replica only from a source that passes verification. A node whose
//! replica fails that verification reads through it, and asks each other replica for the batches that it
//! cannot read. The replica passes the next verification unless a batch is intact nowhere.
//!
//! Invariants:
//! - Only regions that the store reported as corrupt are overwritten, and nothing is deleted.
//! - Records are logged as lost only if every replica reports them as corrupt.

use std::time::Duration;

use storage::format::batch::Batch;
use storage::store::{Damage, Error, FailReason, Reply, Request};
use types::collections::SortedMap;
use types::{Instant, Offset, SegmentId};

use super::backfill::READ_BYTES;
use super::rate_limit::RateLimit;
use super::read_memory::ReadMemory;
use super::{REPAIR_QUEUE_MAX, REPAIRS_MAX};
use crate::api::action::LogEvent;
use crate::api::maintenance_config::{self, ScrubResult};
use crate::context::Context;
use crate::read::Reader;
use crate::replica::{Source, is_data_corruption};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::maintenance::RepairIo;

/// How long a replica that lacks only lost batches is left alone.
const RETRY_LOST_AFTER: Duration = Duration::from_secs(3600);

/// All patching on this node.
#[derive(Debug, Default)]
pub(super) struct Patches {
    jobs: SortedMap<SegmentId, PatchJob>,
    /// Segments with lost batches, and when to try them again.
    retry_at: SortedMap<SegmentId, Instant>,
}

/// One pass over one replica. It has at most one request in flight.
#[derive(Debug)]
struct PatchJob {
    segment: SegmentId,
    /// The first offset that has not been checked.
    next: Offset,
    step: Step,
    /// Pays for a read until its batches are dropped or written.
    memory: ReadMemory,
    /// Corruption that verification found after the reads had passed it, because they hit the tail cache.
    masked: Option<Damage>,
    found_loss: bool,
    /// A batch could not be patched, but may be intact somewhere.
    may_retry: bool,
}

#[derive(Debug)]
enum Step {
    /// Quarantining or patching the local replica.
    Writing,
    /// Waiting for the rate limit, or for memory.
    Throttled,
    /// Reading the local replica.
    Reading,
    Fetching(Hole),
    Verifying,
    Done,
}

/// A corrupt region of the local replica that includes the job's next offset.
#[derive(Debug)]
struct Hole {
    /// Byte position of the next offset. Unknown behind a lost batch of the same region.
    position: Option<u64>,
    end: Offset,
    untried: Vec<Source>,
    /// The end of what is corrupt in all replicas tried so far. `None` if one gave another reply.
    lost_end: Option<Offset>,
}

impl Patches {
    /// Starts patching a local replica that failed verification. At the concurrency limit, the next
    /// verification does.
    pub(super) fn start(&mut self, ctx: &mut Context, segment: SegmentId) {
        self.retry_at.retain(|_, at| *at > ctx.rt.now);
        let may_start = self.jobs.len() < REPAIRS_MAX
            && !self.jobs.contains_key(&segment)
            && !self.retry_at.contains_key(&segment);
        let entry = ctx.meta.segment(segment);
        let Some(entry) = entry.filter(|entry| may_start && !entry.is_active()) else { return };
        let mut job = PatchJob {
            segment,
            next: entry.start,
            step: Step::Writing,
            memory: ReadMemory::default(),
            masked: None,
            found_loss: false,
            may_retry: false,
        };
        let request = Request::Quarantine { segment, reason: FailReason::Other };
        job.send(ctx, ctx.rt.config.node, Step::Writing, request);
        self.jobs.insert(segment, job);
    }

    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        reader: &mut Reader,
        limit: &mut RateLimit,
        segment: SegmentId,
        reply: ReplicaResponse,
    ) {
        let mut job = self.jobs.remove(&segment).expect("a job outlives its request");
        job.on_reply(ctx, reader, limit, reply.into_store_reply());
        self.keep_or_finish(ctx, job);
    }

    pub(super) fn resume_throttled(&mut self, ctx: &mut Context, limit: &RateLimit) {
        for mut job in std::mem::take(&mut self.jobs).into_values() {
            if matches!(job.step, Step::Throttled) {
                job.find_next_hole(ctx, limit);
            }
            self.keep_or_finish(ctx, job);
        }
    }

    fn keep_or_finish(&mut self, ctx: &mut Context, job: PatchJob) {
        let segment = job.segment;
        if !matches!(job.step, Step::Done) {
            self.jobs.insert(segment, job);
        } else if job.found_loss {
            let result = ScrubResult::Unrepairable;
            ctx.rt.log_maintenance(maintenance_config::LogEvent::Scrubbed { segment, result });
            if !job.may_retry && self.retry_at.len() < REPAIR_QUEUE_MAX {
                self.retry_at.insert(segment, ctx.rt.now.plus(RETRY_LOST_AFTER));
            }
        }
    }
}

impl PatchJob {
    fn send(&mut self, ctx: &mut Context, source: impl Into<Source>, step: Step, request: Request) {
        self.step = step;
        ctx.request_replica(source, RepairIo::Patch(self.segment), request);
    }

    fn read(&mut self, ctx: &mut Context, source: impl Into<Source>, step: Step) {
        self.send(
            ctx,
            source,
            step,
            Request::Read { segment: self.segment, from: self.next, bytes_max: READ_BYTES },
        );
    }

    /// The job is done unless the reply leads to another step.
    fn on_reply(&mut self, ctx: &mut Context, reader: &mut Reader, limit: &mut RateLimit, reply: Reply) {
        if let Reply::Read(batches) = &reply {
            limit.charge(ctx, batches.iter().map(|batch| batch.header.frame_len()).sum());
        }
        match (std::mem::replace(&mut self.step, Step::Done), reply) {
            (Step::Writing, Reply::Quarantined | Reply::Inspected(_)) => self.find_next_hole(ctx, limit),
            (Step::Verifying, Reply::Verified(report)) => {
                limit.charge(ctx, report.bytes);
                let is_further = |damage: &Damage| self.masked.is_none_or(|last| damage.offset > last.offset);
                if let Some(damage) = report.damage.filter(is_further) {
                    (self.next, self.masked) = (damage.offset, Some(damage));
                    self.find_next_hole(ctx, limit);
                }
            }
            (Step::Reading, Reply::Read(batches)) => {
                let masked = self.masked.filter(|damage| damage.offset == self.next);
                if let Some((damage, first)) = masked.zip(batches.first()) {
                    let position = Some(damage.position);
                    let end = first.header.end_offset();
                    let hole = Hole { position, end, untried: Vec::new(), lost_end: None };
                    return self.fill_hole(ctx, limit, &hole, batches);
                }
                self.next = batches.last().map_or(self.next, |batch| batch.header.end_offset());
                self.find_next_hole(ctx, limit);
            }
            (Step::Reading, Reply::Failed(Error::Damaged(damage))) => {
                if let Some(hole) = self.hole_at(ctx, damage) {
                    self.fetch_hole(ctx, reader, limit, hole);
                }
            }
            (Step::Fetching(hole), Reply::Read(batches)) => self.fill_hole(ctx, limit, &hole, batches),
            (Step::Fetching(mut hole), reply) => {
                let corrupt_end = match reply {
                    Reply::Failed(Error::Damaged(damage)) => corrupt_end(damage, self.next),
                    _ => None,
                };
                hole.lost_end = hole.lost_end.zip(corrupt_end).map(|(ours, theirs)| ours.min(theirs));
                self.fetch_hole(ctx, reader, limit, hole);
            }
            // The replica is shorter than the segment, has been removed, or its disk failed.
            _ => {}
        }
    }

    fn find_next_hole(&mut self, ctx: &mut Context, limit: &RateLimit) {
        let segment = self.segment;
        let local = ctx.rt.config.node;
        let is_at_end = ctx.meta.segment(segment).is_none_or(|entry| entry.end() <= Some(self.next));
        self.memory.shrink(ctx, 0);
        match is_at_end {
            true if self.found_loss || self.may_retry => self.step = Step::Done,
            true => self.send(ctx, local, Step::Verifying, Request::Verify { segment }),
            false if limit.admits(ctx) && self.memory.reserve(ctx, segment) => {
                self.read(ctx, local, Step::Reading)
            }
            false => self.step = Step::Throttled,
        }
    }

    fn hole_at(&self, ctx: &Context, damage: Damage) -> Option<Hole> {
        let entry = ctx.meta.segment(self.segment)?;
        let end = corrupt_end(damage, self.next)?;
        let end = end.min(entry.end().unwrap_or(end));
        let others = entry.replicas.iter().copied().filter(|node| *node != ctx.rt.config.node);
        let untried = entry.remote.iter().map(|_| Source::Location).chain(others.map(Source::Node)).collect();
        let position = (damage.offset == self.next).then_some(damage.position);
        Some(Hole { position, end, untried, lost_end: Some(end) })
    }

    /// Asks the next replica, or moves on if none is left.
    fn fetch_hole(&mut self, ctx: &mut Context, reader: &mut Reader, limit: &RateLimit, mut hole: Hole) {
        if let Some(source) = hole.untried.pop() {
            return self.read(ctx, source, Step::Fetching(hole));
        }
        let segment = self.segment;
        if let Some(resumes_at) = hole.lost_end {
            ctx.log(LogEvent::RecordsLost { segment, end: self.next, resumes_at });
            reader.record_loss(ctx, segment, self.next..resumes_at);
            (self.next, self.found_loss) = (resumes_at, true);
        } else {
            (self.next, self.may_retry) = (hole.end, true);
        }
        self.find_next_hole(ctx, limit);
    }

    fn fill_hole(&mut self, ctx: &mut Context, limit: &RateLimit, hole: &Hole, mut batches: Vec<Batch>) {
        batches.retain(|batch| {
            let fits = batch.header.base_offset == self.next && batch.header.end_offset() <= hole.end;
            if fits {
                self.next = batch.header.end_offset();
            }
            fits
        });
        let segment = self.segment;
        let local = ctx.rt.config.node;
        match hole.position {
            _ if batches.is_empty() => {}
            Some(position) => {
                self.send(ctx, local, Step::Writing, Request::Patch { segment, position, batches })
            }
            None => self.find_next_hole(ctx, limit),
        }
    }
}

/// The end of the corrupt records that a read at `from` met.
fn corrupt_end(damage: Damage, from: Offset) -> Option<Offset> {
    damage.resume_at.filter(|end| *end > from && is_data_corruption(damage))
}
