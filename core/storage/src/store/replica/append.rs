//! The append path. Appends are buffered immediately, flushed by group commit, and acknowledged once durable.

use bytes::Bytes;
use types::{Epoch, Offset};

use super::log::{BufferedFrame, FrameBoundary, Log, PendingAppend};
use super::{Replica, Task, reason_of};
use crate::disk::{self, FileId, Output, Step};
use crate::format::batch::{Batch, HEADER_BYTES};
use crate::segment::index::Entry;
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{Error, FailReason, LogEvent, Reply, RequestId};

impl Replica {
    /// The error for an append with `epoch`, or `None` if the replica accepts it.
    fn append_error(&self, epoch: Epoch) -> Option<Error> {
        if let Some(reason) = self.meta.quarantined {
            return Some(Error::Quarantined(reason));
        }
        if self.meta.sealed_at.is_some() {
            return Some(Error::Sealed { end: self.meta.durable_end });
        }
        if epoch < self.meta.epoch {
            return Some(Error::Fenced { epoch: self.meta.epoch });
        }
        self.log.as_ref().and_then(|log| log.stopped).map(Error::Quarantined)
    }

    pub(super) fn append(
        &mut self,
        shared: &mut SharedState,
        id: RequestId,
        epoch: Epoch,
        batches: Vec<Batch>,
    ) {
        if let Some(error) = self.append_error(epoch) {
            return shared.reply(id, Reply::Failed(error));
        }
        let segment = self.meta.segment;
        let identity = self.meta.identity();
        let log = self.log.as_mut().expect("an unsealed replica is opened before its first append");
        // Only a replica that counts towards no quorum may take a gap.
        let refuses_gap = !self.meta.rebuilding && batches.iter().any(Batch::is_gap);
        if refuses_gap || !is_contiguous(log.appended.end, &batches) {
            return shared.reply(id, Reply::Failed(Error::OutOfSync { end: log.appended.end }));
        }
        let before = log.appended;
        // Producers write only in the first epoch. Repair, compaction and restore use a later one.
        let is_backfill = epoch > Epoch(1) || self.meta.rebuilding;
        for batch in batches {
            let position = log.appended.position;
            let boundary = FrameBoundary {
                end: batch.header.end_offset(),
                position: position + batch.header.frame_len(),
            };
            let offset = batch.header.base_offset;
            let time = batch.header.append_time;
            log.appended = boundary;
            log.last_time = log.last_time.max(time);
            let header = if batch.is_gap() {
                [0; HEADER_BYTES]
            } else {
                log.index.add_frame(Entry { offset, time, position });
                batch.header.encode(identity, log.written.position)
            };
            log.buffered.push_back(BufferedFrame { header, batch, boundary, is_backfill });
        }
        log.pending_appends.push_back(PendingAppend { request: id, boundary: log.appended });
        shared.on_appended(
            segment,
            log.appended.end.since(before.end),
            log.appended.position - before.position,
        );
        // Appends after a fence are backfill, a few batches per round trip. Do not delay each round by the
        // flush interval.
        if epoch > Epoch(1) {
            shared.request_flush(segment);
        }
    }

    /// Bytes accepted and not yet sent to the disk.
    pub(in crate::store) fn unsent_bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, |log| log.unsent_bytes())
    }

    /// The payload size of this replica's next journal record.
    pub(in crate::store) fn unjournaled_bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, |log| log.appended.position - log.journal_from())
    }

    /// Bytes that have not been sent to the log file, whether or not they are journaled.
    pub(in crate::store) fn unwritten_bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, |log| log.appended.position - log.file_submitted.position)
    }

    pub(in crate::store) fn is_stopped(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.stopped.is_some())
    }

    /// Whether a flush to the log file would change no file-system metadata.
    pub(in crate::store) fn is_filled(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.appended.position <= log.filled)
    }

    /// Whether a journal file has frames whose write-back has not started.
    pub(in crate::store) fn needs_write_back(&self, file_index: usize) -> bool {
        self.log.as_ref().is_some_and(|log| log.file_submitted.position < log.journaled[file_index])
    }

    /// Whether buffered frames may go to journal generation `journal_sequence`. They may not while a queued
    /// request needs them in the log file.
    pub(in crate::store) fn may_journal(&self, shared: &SharedState, journal_sequence: u64) -> bool {
        self.queue.is_empty()
            && self.meta.first_journal_sequence <= journal_sequence
            && self.log.as_ref().is_some_and(|log| log.is_preallocated(shared))
    }

    /// Writes and fsyncs buffered frames to the log file, up to the flush size limit. Returns the byte count,
    /// or `None` if there is nothing to write.
    pub(in crate::store) fn flush(&mut self, shared: &mut SharedState, flush_group: u64) -> Option<u64> {
        let segment = self.meta.segment;
        if matches!(self.task.as_deref(), Some(Task::Open(_))) {
            return None;
        }
        let log = self.log.as_mut()?;
        // After a failure, only journaled frames remain, and all are rewritten. Attempts must not overlap,
        // because a queued request is failed only once no flush is in flight.
        if log.stopped.is_some() && log.flushes > 0 {
            return None;
        }
        let from = log.file_submitted.position;
        // Cover at least the journaled frames, so that `submitted` never moves backwards.
        let limit = log.submitted.position.saturating_add(shared.config.flush_bytes);
        let last = log.buffered.get(log.buffered.partition_point(|frame| frame.boundary.position < limit));
        let boundary = last.map_or(log.appended, |frame| frame.boundary);
        let data = log.frames(from, boundary.position);
        if data.is_empty() {
            return None;
        }
        if boundary.position < log.appended.position {
            shared.request_flush(segment);
        }
        // Count all in-flight bytes, because many small jobs may share one large fsync.
        let in_flight = boundary.position - log.written.position;
        shared.on_flush_submitted(in_flight);
        let mut steps = Vec::with_capacity(4);
        let file = log.file_or_open(shared, segment, &mut steps);
        let (allocate, zeros) = log.plan_space(shared, boundary.position);
        shared.count_flush_for_pool(boundary.position - from, log.wants_zeros);
        steps.extend(allocate.map(|len| Step::Allocate { file, len }));
        steps.push(Step::Write { file, at: from, data });
        if zeros > 0 {
            steps.push(Step::Zero { file, at: boundary.position, len: zeros });
        }
        steps.push(Step::Sync(file));
        (log.submitted, log.file_submitted) = (boundary, boundary);
        log.flushes += 1;
        shared.submit(JobOwner::Flush { flush_group, segment, boundary }, steps);
        Some(boundary.position - from)
    }

    /// The region after the log's end to zero-fill, as `(file, position, length)`, so that the next appends
    /// need not extend the file. `None` while the replica is busy.
    pub(in crate::store) fn next_prealloc(&mut self, shared: &mut SharedState) -> Option<(FileId, u64, u64)> {
        let segment = self.meta.segment;
        let eligible =
            self.task.is_none() && self.meta.sealed_at.is_none() && self.meta.quarantined.is_none();
        let log = self.log.as_mut().filter(|_| eligible)?;
        let len = log.idle_prealloc_len(shared)?;
        let at = log.allocated.max(log.appended.position);
        Some((log.file(shared, segment), at, len))
    }

    /// Handles a completed tail preallocation. A failure poisons the handle, so the file is closed and the
    /// next append reopens it.
    pub(in crate::store) fn on_tail_preallocated(
        &mut self,
        shared: &mut SharedState,
        file: FileId,
        end: u64,
        failed: bool,
    ) {
        let idle = self.task.is_none() && self.reads == 0;
        let Some(log) = self.log.as_mut().filter(|log| log.is_file(file)) else { return };
        if !failed {
            (log.allocated, log.filled) = (log.allocated.max(end), log.filled.max(end));
        } else if idle && log.flushes == 0 {
            log.close(shared);
        }
    }

    /// Returns the frames to journal, with their start position and end boundary. They stay buffered until
    /// they are written back.
    pub(in crate::store) fn take_unjournaled(&mut self) -> Option<(u64, FrameBoundary, Vec<Bytes>)> {
        let log = self.log.as_mut()?;
        let from = log.journal_from();
        let data = log.take_unjournaled();
        log.flushes += 1;
        Some((from, log.appended, data))
    }

    /// Handles a completed flush to the log file.
    pub(in crate::store) fn on_flush_completed(
        &mut self,
        shared: &mut SharedState,
        boundary: FrameBoundary,
        result: Result<Output, disk::Error>,
    ) {
        let segment = self.meta.segment;
        let Some(log) = &mut self.log else { return };
        log.flushes -= 1;
        log.opening = false;
        match result {
            // A write that follows a failed one leaves a hole, so it does not count.
            Ok(_) if log.stopped.is_none() || boundary.position <= log.synced.position => {
                log.on_written(shared, segment, boundary);
                let written = log.written.position;
                shared.on_log_grown(written);
                shared.journal.on_written_back(segment, &log.journaled, written);
                self.ack_durable(shared, boundary);
                shared.needs_checkpoint.insert(segment, shared.now);
            }
            Ok(_) => {}
            Err(error) => self.on_flush_failed(shared, &error),
        }
        self.drain_queue(shared);
    }

    /// Records that the journal durably holds everything below `boundary`.
    pub(in crate::store) fn on_journaled(&mut self, shared: &mut SharedState, boundary: FrameBoundary) {
        if let Some(log) = &mut self.log {
            log.flushes -= 1;
            if log.stopped.is_none() {
                self.ack_durable(shared, boundary);
            }
        }
        self.drain_queue(shared);
    }

    /// Falls back to the log file after a failed journal write.
    pub(in crate::store) fn on_journal_failed(&mut self, shared: &mut SharedState) {
        if let Some(log) = &mut self.log {
            log.flushes -= 1;
            shared.request_flush(self.meta.segment);
        }
        self.drain_queue(shared);
    }

    /// Acknowledges the appends that are now durable.
    fn ack_durable(&mut self, shared: &mut SharedState, boundary: FrameBoundary) {
        let Some(log) = &mut self.log else { return };
        if boundary.position > log.synced.position {
            shared.totals.flushed_records += boundary.end.0.saturating_sub(log.synced.end.0);
            shared.totals.flushed_bytes += boundary.position - log.synced.position;
            log.synced = boundary;
        }
        while log
            .pending_appends
            .front()
            .is_some_and(|append| append.boundary.position <= log.synced.position)
        {
            let Some(append) = log.pending_appends.pop_front() else { break };
            shared.reply(append.request, Reply::Appended { end: append.boundary.end });
        }
        self.record_checkpoint(shared);
    }

    fn on_flush_failed(&mut self, shared: &mut SharedState, error: &disk::Error) {
        let segment = self.meta.segment;
        let reason = reason_of(error);
        if reason == FailReason::Enospc {
            shared.on_disk_full();
        }
        if error.kind == disk::ErrorKind::NotFound {
            shared.write_state_again(segment);
        }
        let Some(log) = &mut self.log else { return };
        if log.stopped.is_none() {
            shared.log_event(LogEvent::Stopped {
                segment,
                reason,
                detail: format!("failed in storage: {error}"),
            });
        }
        let pending = stop(log, reason);
        // The handle is poisoned, but in-flight reads still need it.
        if self.reads == 0 {
            log.close(shared);
        }
        for append in pending {
            shared.reply(append.request, Reply::Failed(Error::Storage(error.clone())));
        }
        // Fail the request that is waiting for the write-back. A new request retries it.
        if !log.buffered.is_empty()
            && self.log.as_ref().is_some_and(|log| log.flushes == 0)
            && let Some((id, _)) = self.queue.pop_front()
        {
            shared.reply(id, Reply::Failed(Error::Storage(error.clone())));
        }
    }
}

/// Whether `batches` is non-empty, starts at `end` and has no gaps.
pub(in crate::store) fn is_contiguous(end: Offset, batches: &[Batch]) -> bool {
    let mut next = end;
    let follows = |batch: &Batch| {
        let fits = batch.header.base_offset == next;
        next = batch.header.end_offset();
        fits
    };
    !batches.is_empty() && batches.iter().all(follows)
}

fn stop(log: &mut Log, reason: FailReason) -> Vec<PendingAppend> {
    log.stop(log.stopped.unwrap_or(reason));
    log.pending_appends.drain(..).collect()
}
