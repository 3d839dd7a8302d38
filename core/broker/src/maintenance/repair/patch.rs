//! Patches the corrupt batches of a local replica of a sealed segment with batches from the other replicas.
//!
//! `sealed_segment` rebuilds a corrupt replica only from a source that passes verification. A node whose
//! replica fails that verification reads through it, and asks each other replica for the batches that it
//! cannot read. The replica passes the next verification unless a batch is intact nowhere.
//!
//! Invariants:
//! - Only regions that the store reported as corrupt are overwritten, and nothing is deleted.
//! - Records are logged as lost only if every replica reports them as corrupt.

use std::collections::BTreeMap;
use std::time::Duration;

use storage::format::batch::Batch;
use storage::store::{Damage, Error, FailReason, Reply, Request};
use types::{Instant, NodeId, Offset, SegmentId};

use super::backfill::READ_BYTES;
use super::{REPAIR_QUEUE_MAX, REPAIRS_MAX, RequestPurpose};
use crate::api::action::LogEvent;
use crate::api::maintenance_config::{self, ScrubResult};
use crate::mutants::Mutant;
use crate::node::Node;
use crate::replica::ReplicaResponse;
use crate::write::data_loss::is_data_corruption;

/// How long a replica that lacks only lost batches is left alone.
const RETRY_LOST_AFTER: Duration = Duration::from_secs(3600);

/// All patching on this node.
#[derive(Debug, Default)]
pub(super) struct Patches {
    jobs: BTreeMap<SegmentId, PatchJob>,
    /// Segments with lost batches, and when to try them again.
    retry_at: BTreeMap<SegmentId, Instant>,
}

impl Patches {
    pub(super) fn is_throttled(&self) -> bool {
        self.jobs.values().any(|job| matches!(job.step, Step::Throttled))
    }
}

/// One pass over one replica. It has at most one request in flight.
#[derive(Debug)]
struct PatchJob {
    /// The first offset that has not been checked.
    next: Offset,
    step: Step,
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
    Throttled,
    /// Reading the local replica.
    Reading,
    Fetching(Hole),
    Verifying,
}

/// A corrupt region of the local replica that includes the job's next offset.
#[derive(Debug)]
struct Hole {
    /// Byte position of the next offset. Unknown behind a lost batch of the same region.
    position: Option<u64>,
    end: Offset,
    untried: Vec<NodeId>,
    /// The end of what is corrupt in all replicas tried so far. `None` if one gave another reply.
    lost_end: Option<Offset>,
}

impl Node {
    /// Starts patching a local replica that failed verification. At the concurrency limit, the next
    /// verification does.
    pub(crate) fn patch_replica(&mut self, segment: SegmentId) {
        let (now, patches) = (self.ctx.now, &mut self.repair.patches);
        patches.retry_at.retain(|_, at| *at > now);
        let may_start = patches.jobs.len() < REPAIRS_MAX
            && !patches.jobs.contains_key(&segment)
            && !patches.retry_at.contains_key(&segment)
            && !self.ctx.config.has_mutant(Mutant::NeverPatch);
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let Some(entry) = entry.filter(|entry| may_start && !entry.is_active()) else { return };
        let job = PatchJob {
            next: entry.start,
            step: Step::Writing,
            masked: None,
            found_loss: false,
            may_retry: false,
        };
        let request = Request::Quarantine { segment, reason: FailReason::Other };
        self.send_patch_request(self.ctx.config.node, job, request);
    }

    fn send_patch_request(&mut self, node: NodeId, job: PatchJob, request: Request) {
        let segment = request.segment();
        self.repair.patches.jobs.insert(segment, job);
        self.send_repair_request(node, RequestPurpose::Patch { segment }, true, request);
    }

    pub(super) fn on_patch_reply(&mut self, segment: SegmentId, reply: ReplicaResponse) {
        let Some(mut job) = self.repair.patches.jobs.remove(&segment) else { return };
        match (std::mem::replace(&mut job.step, Step::Writing), reply.into_store_reply()) {
            (Step::Writing, Reply::Quarantined | Reply::Inspected(_)) => self.find_next_hole(segment, job),
            (Step::Verifying, Reply::Verified(report)) => {
                self.throttle_repair(report.bytes);
                let is_further = |damage: &Damage| job.masked.is_none_or(|last| damage.offset > last.offset);
                if let Some(damage) = report.damage.filter(is_further) {
                    self.find_next_hole(
                        segment,
                        PatchJob { next: damage.offset, masked: Some(damage), ..job },
                    );
                }
            }
            (Step::Reading, Reply::Read(batches)) => {
                if let Some((damage, first)) =
                    job.masked.filter(|damage| damage.offset == job.next).zip(batches.first())
                {
                    let (position, end) = (Some(damage.position), first.header.end_offset());
                    let hole = Hole { position, end, untried: Vec::new(), lost_end: None };
                    return self.fill_hole(segment, job, &hole, batches);
                }
                job.next = batches.last().map_or(job.next, |batch| batch.header.end_offset());
                self.throttle_repair(batches.iter().map(|batch| batch.header.frame_len()).sum());
                self.find_next_hole(segment, job);
            }
            (Step::Reading, Reply::Failed(Error::Damaged(damage))) => {
                self.on_hole_found(segment, job, damage)
            }
            (Step::Fetching(hole), Reply::Read(batches)) => self.fill_hole(segment, job, &hole, batches),
            (Step::Fetching(mut hole), reply) => {
                let corrupt_end = match reply {
                    Reply::Failed(Error::Damaged(damage)) => corrupt_end(damage, job.next),
                    _ => None,
                };
                hole.lost_end = hole.lost_end.zip(corrupt_end).map(|(ours, theirs)| ours.min(theirs));
                self.fetch_hole(segment, job, hole);
            }
            // The replica is shorter than the segment, has been removed, or its disk failed.
            (Step::Writing | Step::Throttled | Step::Reading | Step::Verifying, _) => {
                self.finish_patch(segment, &job)
            }
        }
    }

    pub(super) fn resume_throttled_patches(&mut self) {
        for (segment, job) in std::mem::take(&mut self.repair.patches.jobs) {
            if matches!(job.step, Step::Throttled) {
                self.find_next_hole(segment, job);
            } else {
                self.repair.patches.jobs.insert(segment, job);
            }
        }
    }

    fn find_next_hole(&mut self, segment: SegmentId, job: PatchJob) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        if entry.is_none_or(|entry| entry.end() <= Some(job.next)) {
            if job.found_loss || job.may_retry {
                return self.finish_patch(segment, &job);
            }
            let job = PatchJob { step: Step::Verifying, ..job };
            return self.send_patch_request(self.ctx.config.node, job, Request::Verify { segment });
        }
        if self.repair.throttled_until > self.ctx.now {
            self.repair.patches.jobs.insert(segment, PatchJob { step: Step::Throttled, ..job });
            return;
        }
        let request = Request::Read { segment, from: job.next, bytes_max: READ_BYTES };
        self.send_patch_request(self.ctx.config.node, PatchJob { step: Step::Reading, ..job }, request);
    }

    fn on_hole_found(&mut self, segment: SegmentId, job: PatchJob, damage: Damage) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let Some((entry, end)) = entry.zip(corrupt_end(damage, job.next)) else {
            return self.finish_patch(segment, &job);
        };
        let end = end.min(entry.end().unwrap_or(end));
        let untried = entry.replicas.iter().copied().filter(|node| *node != self.ctx.config.node).collect();
        let position = (damage.offset == job.next).then_some(damage.position);
        self.fetch_hole(segment, job, Hole { position, end, untried, lost_end: Some(end) });
    }

    /// Asks the next replica, or moves on if none is left.
    fn fetch_hole(&mut self, segment: SegmentId, mut job: PatchJob, mut hole: Hole) {
        if let Some(node) = hole.untried.pop() {
            let request = Request::Read { segment, from: job.next, bytes_max: READ_BYTES };
            return self.send_patch_request(node, PatchJob { step: Step::Fetching(hole), ..job }, request);
        }
        if let Some(resumes_at) = hole.lost_end {
            self.ctx.log(LogEvent::RecordsLost { segment, end: job.next, resumes_at });
            self.skips.record_corruption(segment, job.next, resumes_at);
            (job.next, job.found_loss) = (resumes_at, true);
        } else {
            (job.next, job.may_retry) = (hole.end, true);
        }
        self.find_next_hole(segment, job);
    }

    fn fill_hole(&mut self, segment: SegmentId, mut job: PatchJob, hole: &Hole, mut batches: Vec<Batch>) {
        self.throttle_repair(batches.iter().map(|batch| batch.header.frame_len()).sum());
        batches.retain(|batch| {
            let fits = batch.header.base_offset == job.next && batch.header.end_offset() <= hole.end;
            if fits {
                job.next = batch.header.end_offset();
            }
            fits
        });
        match hole.position {
            _ if batches.is_empty() => self.finish_patch(segment, &job),
            Some(position) => self.send_patch_request(
                self.ctx.config.node,
                job,
                Request::Patch { segment, position, batches },
            ),
            None => self.find_next_hole(segment, job),
        }
    }

    fn finish_patch(&mut self, segment: SegmentId, job: &PatchJob) {
        if !job.found_loss {
            return;
        }
        let result = ScrubResult::Unrepairable;
        self.ctx.log_maintenance(maintenance_config::LogEvent::Scrubbed { segment, result });
        let retry_at = &mut self.repair.patches.retry_at;
        if !job.may_retry && retry_at.len() < REPAIR_QUEUE_MAX {
            retry_at.insert(segment, self.ctx.now.plus(RETRY_LOST_AFTER));
        }
    }
}

/// The end of the corrupt records that a read at `from` met.
fn corrupt_end(damage: Damage, from: Offset) -> Option<Offset> {
    damage.resume_at.filter(|end| *end > from && is_data_corruption(damage))
}
