//! Replica state changes that must be durable before they are acknowledged: fence, seal, quarantine and end
//! of rebuild.

use types::{Epoch, Offset, WallTime};

use super::log::FrameBoundary;
use super::{Replica, Task, reason_of};
use crate::disk::{self, ErrorKind, Output, Step};
use crate::segment::scan::{Scan, Stop};
use crate::store::erasure::TailCut;
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{Damage, DamageClass, Error, FailReason, Reply, RequestId};

#[derive(Debug)]
pub(super) struct FenceTask {
    request: RequestId,
}

#[derive(Debug)]
pub(super) struct QuarantineTask {
    request: RequestId,
}

/// Clears the `rebuilding` flag in `copy.meta`.
#[derive(Debug)]
pub(super) struct RebuiltTask {
    request: RequestId,
}

#[derive(Debug)]
pub(super) struct SealTask {
    request: RequestId,
    end: Offset,
    at: WallTime,
    /// The flag's previous value, restored on failure. Sealing clears it, because a sealed replica holds the
    /// complete segment.
    rebuilding: bool,
    /// The search for the byte position of `end`. `None` once the seal is being written.
    scan: Option<Scan>,
}

impl Replica {
    pub(super) fn start_fence(&mut self, shared: &mut SharedState, request: RequestId, epoch: Epoch) {
        if epoch < self.meta.epoch {
            return shared.reply(request, Reply::Failed(Error::Fenced { epoch: self.meta.epoch }));
        }
        // Raise the epoch in memory now and never roll it back. If the write fails, rejecting too much is
        // safe.
        self.meta.epoch = epoch;
        self.update_durable_end();
        self.persist(shared, Task::Fence(FenceTask { request }), !self.is_sealed());
    }

    pub(super) fn on_fence_completed(
        &mut self,
        shared: &mut SharedState,
        task: FenceTask,
        result: Result<Output, disk::Error>,
    ) {
        let recorded = self.check_meta_write(result);
        if recorded.is_ok() {
            self.truncate_after_enospc(shared);
        }
        shared.reply(task.request, recorded.map_or_else(Reply::Failed, |()| Reply::Fenced(self.extent())));
    }

    /// Makes a replica that was stopped by `ENOSPC` writable again once its primary is fenced. A full volume
    /// is not a device failure, and if another node is lost, the segment cannot be sealed without backfilling
    /// this replica.
    fn truncate_after_enospc(&mut self, shared: &mut SharedState) {
        let may_resume = self.meta.epoch > Epoch(1)
            && self.meta.quarantined.is_none()
            && !self.is_sealed()
            && !self.may_be_sealed;
        let Some(log) = self.log.as_mut().filter(|log| may_resume && log.stopped == Some(FailReason::Enospc))
        else {
            return;
        };
        // The current handle is poisoned.
        log.close(shared);
        let file = shared.new_file();
        let path = log.path();
        let len = log.written.position;
        self.task = Some(Box::new(Task::TruncateTail));
        shared.submit(
            JobOwner::Task(self.meta.segment),
            vec![Step::Open { file, path }, Step::Truncate { file, len }, Step::Sync(file)],
        );
        shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
    }

    pub(super) fn on_truncate_completed(&mut self, result: &Result<Output, disk::Error>) {
        if let (Some(log), Ok(_)) = (&mut self.log, result) {
            (log.stopped, log.allocated) = (None, log.written.position);
        }
    }

    pub(super) fn start_quarantine(
        &mut self,
        shared: &mut SharedState,
        request: RequestId,
        reason: FailReason,
    ) {
        self.meta.quarantined.get_or_insert(reason);
        self.update_durable_end();
        self.task = Some(Box::new(Task::Quarantine(QuarantineTask { request })));
        self.replace_meta(shared, JobOwner::Task(self.meta.segment));
    }

    pub(super) fn on_quarantine_completed(
        &mut self,
        shared: &mut SharedState,
        task: QuarantineTask,
        result: Result<Output, disk::Error>,
    ) {
        let reply = self.check_meta_write(result).map_or_else(Reply::Failed, |()| Reply::Quarantined);
        shared.reply(task.request, reply);
    }

    pub(super) fn start_rebuilt(&mut self, shared: &mut SharedState, request: RequestId) {
        if let Some(reason) = self.meta.quarantined {
            return shared.reply(request, Reply::Failed(Error::Quarantined(reason)));
        }
        if !self.meta.rebuilding {
            return shared.reply(request, Reply::Rebuilt(self.extent()));
        }
        self.meta.rebuilding = false;
        self.update_durable_end();
        self.task = Some(Box::new(Task::Rebuilt(RebuiltTask { request })));
        self.replace_meta(shared, JobOwner::Task(self.meta.segment));
    }

    pub(super) fn on_rebuilt_completed(
        &mut self,
        shared: &mut SharedState,
        task: &RebuiltTask,
        result: Result<Output, disk::Error>,
    ) {
        let result = self.check_meta_write(result);
        // After a failure the on-disk flag is unknown, so the replica must not be relied on yet.
        self.meta.rebuilding = result.is_err();
        shared.reply(task.request, result.map_or_else(Reply::Failed, |()| Reply::Rebuilt(self.extent())));
    }

    pub(super) fn start_seal(
        &mut self,
        shared: &mut SharedState,
        request: RequestId,
        end: Offset,
        at: WallTime,
    ) {
        let extent = self.extent();
        if self.meta.sealed_at.is_some() {
            let reply = if end == extent.end {
                Reply::Sealed(extent)
            } else {
                Reply::Failed(Error::Sealed { end: extent.end })
            };
            return shared.reply(request, reply);
        }
        if let Some(reason) = self.meta.quarantined {
            return shared.reply(request, Reply::Failed(Error::Quarantined(reason)));
        }
        if end < extent.base || end > extent.end {
            return shared.reply(request, Reply::Failed(Error::CannotSeal { end: extent.end }));
        }
        let task = SealTask { request, end, at, rebuilding: self.meta.rebuilding, scan: None };
        if end == extent.end {
            return self.record_seal(shared, task, extent.bytes);
        }
        let start = self.entry_for(end);
        let scan = Scan::new(self.meta.identity(), start.position, start.offset, extent.bytes);
        self.locate_seal_position(shared, task, scan);
    }

    /// Finds the byte position of the seal's end.
    fn locate_seal_position(&mut self, shared: &mut SharedState, mut task: SealTask, scan: Scan) {
        if scan.next_offset() == task.end {
            let position = scan.byte_position();
            return self.record_seal(shared, task, position);
        }
        match (scan.stop(), scan.next_read()) {
            (Some(Stop::Bad(damage)), _) => {
                self.quarantine_damaged(shared, damage);
                shared.reply(task.request, Reply::Failed(Error::Damaged(damage)));
            }
            (None, Some((at, len))) => {
                let segment = self.meta.segment;
                let file =
                    self.log.as_mut().expect("a replica is opened before it is sealed").file(shared, segment);
                task.scan = Some(scan);
                self.task = Some(Box::new(Task::Seal(task)));
                shared.submit(JobOwner::Task(segment), vec![Step::Read { file, at, len }]);
            }
            (Some(Stop::Limit { .. }) | None, _) => {
                shared.reply(task.request, Reply::Failed(Error::CannotSeal { end: self.extent().end }));
            }
        }
    }

    fn record_seal(&mut self, shared: &mut SharedState, task: SealTask, position: u64) {
        let extent = self.extent();
        assert!((extent.base..=extent.end).contains(&task.end), "a seal lies within the durable records");
        let may_defer = task.end == extent.end && !task.rebuilding;
        self.meta.sealed_at = Some(task.at);
        self.meta.rebuilding = false;
        self.meta.durable_position = position;
        self.meta.durable_end = task.end;
        self.persist(shared, Task::Seal(SealTask { scan: None, ..task }), may_defer);
    }

    pub(super) fn on_seal_step(
        &mut self,
        shared: &mut SharedState,
        mut task: SealTask,
        result: Result<Output, disk::Error>,
    ) {
        if let Some(mut scan) = task.scan.take() {
            return match result {
                Ok(Output::Data(data)) => {
                    let end = task.end;
                    scan.feed(data, &mut |frame| frame.header.end_offset() < end);
                    self.locate_seal_position(shared, task, scan);
                }
                Ok(Output::Done | Output::Length(_) | Output::Frames(_) | Output::Entries(_)) => {
                    shared.reply(task.request, Reply::Failed(Error::Overloaded));
                }
                Err(error) => shared.reply(task.request, Reply::Failed(Error::Storage(error))),
            };
        }
        if let Err(error) = self.check_meta_write(result) {
            // The seal may have reached the disk, so no more appends are allowed.
            self.meta.sealed_at = None;
            self.meta.rebuilding = task.rebuilding;
            self.update_durable_end();
            self.retract_seal(shared);
            if let (Some(log), Error::Storage(error)) = (&mut self.log, &error) {
                log.stopped.get_or_insert(reason_of(error));
            }
            return shared.reply(task.request, Reply::Failed(error));
        }
        self.trim(shared);
        shared.on_sealed(self.meta.segment);
        shared.reply(task.request, Reply::Sealed(self.extent()));
    }

    /// Truncates a newly sealed replica's log to its sealed length and writes its index.
    ///
    /// Both are best effort: the recorded seal is authoritative, and opening the replica truncates again.
    fn trim(&mut self, shared: &mut SharedState) {
        let segment = self.meta.segment;
        let boundary = FrameBoundary { end: self.meta.durable_end, position: self.meta.durable_position };
        shared.needs_checkpoint.remove(&segment);
        let Some(mut log) = self.log.take() else { return };
        log.trim(boundary);
        self.write_index(shared, &log.index);
        if log.stopped.is_some() {
            // The current handle is poisoned.
            let file = shared.new_file();
            let path = log.path();
            log.close(shared);
            let open = Step::Open { file, path };
            shared.submit(
                JobOwner::BestEffort,
                vec![open, Step::Truncate { file, len: boundary.position }, Step::Sync(file)],
            );
            shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
            return;
        }
        if log.has_file() {
            let file = log.file(shared, segment);
            // An fsync here would delay the first append to the next segment.
            shared.submit(JobOwner::BestEffort, vec![Step::Truncate { file, len: boundary.position }]);
        }
        self.log = Some(log);
    }

    /// Removes what a reused log file still has of a deleted replica, after this replica's last frame.
    pub(in crate::store) fn cut_tail(&mut self, shared: &mut SharedState, is_retry: bool) -> TailCut {
        let segment = self.meta.segment;
        // A damaged log may have acknowledged records after what seems to be its end. Repair replaces it.
        if self.is_meta_unavailable() || self.meta.quarantined.is_some() || self.meta.deleting {
            return TailCut::Done;
        }
        let is_opening = self.log.as_ref().is_some_and(|log| log.opening);
        if self.task.is_some() || is_opening || shared.prealloc.busy {
            return TailCut::Busy;
        }
        let Some(log) = &mut self.log else {
            if !shared.may_open() {
                self.wait_for_descriptor(shared);
                return TailCut::Busy;
            }
            self.start_open(shared, None);
            return TailCut::Opening;
        };
        let len = log.appended.position;
        // A stopped log is cut by its seal, and a short file was not a recycled one.
        let is_short = log.allocated <= len || log.allocated < shared.config.recycled_bytes_min;
        if log.stopped.is_some() || (is_short && !is_retry) {
            return TailCut::Done;
        }
        log.allocated = len;
        log.filled = log.filled.min(len);
        if log.has_file() {
            let file = log.file(shared, segment);
            shared.submit(JobOwner::CutTail(segment), vec![Step::Truncate { file, len }, Step::Sync(file)]);
        } else {
            let file = shared.new_file();
            let open = Step::Open { file, path: log.path() };
            shared.submit(
                JobOwner::CutTail(segment),
                vec![open, Step::Truncate { file, len }, Step::Sync(file)],
            );
            shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
        }
        // Frames that are only in the journal have yet to overwrite their part of the file.
        shared.request_flush(segment);
        TailCut::Done
    }

    /// Updates the durable end in `meta`, to be persisted with the next `copy.meta` write.
    pub(super) fn update_durable_end(&mut self) {
        if self.meta.sealed_at.is_none()
            && self.log.is_some()
            && !self.must_preserve_watermark()
            && let Some(log) = &self.log
        {
            self.meta.durable_position = log.written.position;
            self.meta.durable_end = log.written.end;
        }
    }

    pub(super) fn check_meta_write(&mut self, result: Result<Output, disk::Error>) -> Result<(), Error> {
        result.map(drop).map_err(|error| {
            self.meta_tmp_absent = false;
            match error.kind {
                // The directory was removed while the log was open. The replica will not survive a restart,
                // so repair must rebuild it.
                ErrorKind::NotFound => {
                    let position = 0;
                    let offset = self.meta.base;
                    let class = DamageClass::Meta;
                    Error::Damaged(Damage { position, offset, class, resume_at: None })
                }
                _ => Error::Storage(error),
            }
        })
    }
}
