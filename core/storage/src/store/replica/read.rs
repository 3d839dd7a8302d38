//! Replica reads: batch reads, timestamp lookups and verification.

use types::{Offset, WallTime};

use super::Replica;
use crate::disk::{self, Output, Step};
use crate::segment::index::Entry;
use crate::segment::read::{BatchReader, Progress};
use crate::segment::scan::{ResyncSearch, Scan, Stop};
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{Damage, DamageClass, Error, Reply, Report, RequestId};

/// An in-flight read. Reads run concurrently with each other and with appends.
#[derive(Debug)]
pub(in crate::store) struct ReadOp {
    request: RequestId,
    /// Starting byte position. A non-zero value comes from an index entry, which may be wrong.
    start: u64,
    kind: ReadKind,
}

#[derive(Debug)]
enum ReadKind {
    /// `skipped_damage` is corruption that was found before the requested offset.
    Batches {
        reader: BatchReader,
        from: Offset,
        bytes_max: usize,
        skipped_damage: Option<Damage>,
    },
    /// Searching for the next valid frame after corruption.
    Resync {
        search: ResyncSearch,
        from: Offset,
        bytes_max: usize,
        damage: Damage,
    },
    Time {
        scan: Scan,
        at: WallTime,
        /// The end of the last frame appended before `at`. Corrupt frames after it may be newer, so the
        /// result must not skip them.
        older_end: Offset,
        end: Offset,
        found: bool,
        bad_hint: bool,
    },
    Verify {
        scan: Scan,
        end: Offset,
        report: Report,
    },
}

impl Replica {
    pub(super) fn start_read(
        &mut self,
        shared: &mut SharedState,
        request: RequestId,
        from: Offset,
        bytes_max: usize,
    ) {
        let extent = self.extent();
        if from < extent.base {
            return shared.reply(request, Reply::Failed(Error::OutOfRange { base: extent.base }));
        }
        if from >= extent.end {
            // Never report a lost tail as the end of data.
            let error = match self.meta.quarantined.filter(|_| !self.knows_end()) {
                Some(reason) => self.damage.map_or(Error::Quarantined(reason), Error::Damaged),
                None => Error::EndOfData { end: extent.end },
            };
            return shared.reply(request, Reply::Failed(error));
        }
        let cached = self.log.as_ref().and_then(|log| log.read_cached(from, bytes_max));
        let end = cached
            .as_ref()
            .and_then(|batches| batches.last())
            .map_or(from, |batch| batch.header.end_offset());
        // A backfill or a repair is too far behind for the cache, and must not fill it with the range's new batches.
        if cached.is_some() || self.meta.sealed_at.is_none() {
            shared.tail_cache.on_read(shared.now, self.meta.segment.range, from..end);
        }
        if let Some(batches) = cached {
            return shared.reply(request, Reply::Read(batches));
        }
        self.read_batches(shared, request, self.entry_for(from), (from, bytes_max), None);
    }

    fn read_batches(
        &mut self,
        shared: &mut SharedState,
        request: RequestId,
        start: Entry,
        (from, bytes_max): (Offset, usize),
        skipped_damage: Option<Damage>,
    ) {
        let mut reader = BatchReader::new(self.meta.identity(), start, from, bytes_max, self.file_end());
        if let Some(log) = &self.log {
            reader = reader.sized_by(&log.index);
        }
        let kind = ReadKind::Batches { reader, from, bytes_max, skipped_damage };
        self.continue_read(shared, Box::new(ReadOp { request, start: start.position, kind }));
    }

    pub(super) fn start_seek(&mut self, shared: &mut SharedState, request: RequestId, at: WallTime) {
        let start = self.log.as_ref().and_then(|log| log.index.before(at));
        self.seek(shared, request, start.unwrap_or(self.log_start()), at, self.extent().end);
    }

    fn seek(
        &mut self,
        shared: &mut SharedState,
        request: RequestId,
        start: Entry,
        at: WallTime,
        end: Offset,
    ) {
        let scan = Scan::new(self.meta.identity(), start.position, start.offset, self.file_end());
        let kind = ReadKind::Time {
            scan,
            at,
            older_end: start.offset,
            end,
            found: false,
            bad_hint: start.position > 0,
        };
        self.continue_read(shared, Box::new(ReadOp { request, start: start.position, kind }));
    }

    pub(super) fn start_verify(&mut self, shared: &mut SharedState, request: RequestId) {
        let scan = Scan::new(self.meta.identity(), 0, self.meta.base, self.file_end());
        let report = Report { records: 0, bytes: 0, damage: None };
        let kind = ReadKind::Verify { scan, end: self.extent().end, report };
        self.continue_read(shared, Box::new(ReadOp { request, start: 0, kind }));
    }

    /// Submits the operation's next disk read, or finishes it.
    fn continue_read(&mut self, shared: &mut SharedState, op: Box<ReadOp>) {
        let (next_read, payload_left) = match &op.kind {
            ReadKind::Batches { reader, .. } => (Some(reader.next_read()), 0),
            ReadKind::Resync { search, .. } => (search.next_read(), 0),
            ReadKind::Time { scan, .. } | ReadKind::Verify { scan, .. } => {
                (scan.next_read(), scan.payload_left())
            }
        };
        let Some((at, len)) = next_read else { return self.finish_scan(shared, *op) };
        let segment = self.meta.segment;
        let log = self.log.as_mut().expect("a replica is opened before it is read");
        let file = log.file(shared, segment);
        self.reads += 1;
        shared.submit(JobOwner::Read(segment, op), vec![Step::ReadFrames { file, at, len, payload_left }]);
    }

    pub(in crate::store) fn on_read_completed(
        &mut self,
        shared: &mut SharedState,
        mut op: Box<ReadOp>,
        result: Result<Output, disk::Error>,
    ) {
        self.reads -= 1;
        match result {
            Err(error) => {
                // A missing log was never opened. It has lost what an empty one would have.
                let missing = self.damage.filter(|_| error.kind == disk::ErrorKind::NotOpen);
                shared
                    .reply(op.request, Reply::Failed(missing.map_or(Error::Storage(error), Error::Damaged)));
            }
            Ok(Output::Done | Output::Length(_) | Output::Data(_) | Output::Entries(_)) => {
                shared.reply(op.request, Reply::Failed(Error::Overloaded));
            }
            Ok(Output::Frames(data)) => match &mut op.kind {
                ReadKind::Batches { reader, from, bytes_max, skipped_damage } => match reader.feed(*data) {
                    Progress::More => self.continue_read(shared, op),
                    Progress::Done(batches) => shared.reply(op.request, Reply::Read(batches)),
                    Progress::Damaged(_) if op.start > 0 && skipped_damage.is_none() => {
                        // The index entry may be wrong, so rescan from the start of the log.
                        let from = *from;
                        let bytes_max = *bytes_max;
                        self.read_batches(shared, op.request, self.log_start(), (from, bytes_max), None);
                    }
                    Progress::Damaged(damage) => {
                        let query = (*from, *bytes_max);
                        self.start_resync(shared, op.request, query, damage);
                    }
                },
                ReadKind::Resync { search, from, bytes_max, damage } => {
                    let Some(found) = search.feed(&data) else {
                        self.continue_read(shared, op);
                        return self.drain_queue(shared);
                    };
                    let query = (*from, *bytes_max);
                    let damage = *damage;
                    if found.offset <= query.0 {
                        self.read_batches(shared, op.request, found, query, Some(damage));
                    } else {
                        let damage = Damage { resume_at: Some(found.offset), ..damage };
                        shared.reply(op.request, Reply::Failed(Error::Damaged(damage)));
                    }
                }
                ReadKind::Time { scan, at, older_end, found, bad_hint, .. } => {
                    let time = *at;
                    let start = op.start;
                    scan.feed(*data, &mut |frame| {
                        let reached = frame.header.append_time >= time;
                        // The index entry should point at a frame before the target time. If not, an earlier
                        // frame may qualify.
                        if frame.position == start {
                            *bad_hint = reached && start > 0;
                        }
                        *found = reached;
                        if !reached {
                            *older_end = frame.header.end_offset();
                        }
                        !reached
                    });
                    self.continue_read(shared, op);
                }
                ReadKind::Verify { scan, report, .. } => {
                    scan.feed(*data, &mut |frame| {
                        report.records += u64::from(frame.header.record_count);
                        report.bytes += frame.header.frame_len();
                        true
                    });
                    self.continue_read(shared, op);
                }
            },
        }
        self.drain_queue(shared);
    }

    /// Completes an operation whose scan has stopped.
    fn finish_scan(&mut self, shared: &mut SharedState, op: ReadOp) {
        let extent = self.extent();
        match op.kind {
            ReadKind::Batches { .. } => {}
            ReadKind::Resync { damage, .. } => {
                let damage = Damage { resume_at: Some(extent.end), ..damage };
                shared.reply(op.request, Reply::Failed(Error::Damaged(damage)));
            }
            ReadKind::Time { mut scan, at, older_end, end, found, bad_hint } => {
                let bad = match scan.stop() {
                    Some(Stop::Bad(damage)) => Some(damage),
                    Some(Stop::Limit { .. }) | None => None,
                };
                if op.start > 0 && (bad_hint || bad.is_some()) {
                    return self.seek(shared, op.request, self.log_start(), at, end);
                }
                if let Some(damage) = bad {
                    self.quarantine_damaged(shared, damage);
                }
                if scan.skip_damage() {
                    let kind = ReadKind::Time { scan, at, older_end, end, found, bad_hint };
                    return self.continue_read(shared, Box::new(ReadOp { kind, ..op }));
                }
                let reply = match self.damage.filter(|_| !found && !self.knows_end()) {
                    _ if found || bad.is_some() => Reply::OffsetForTime(older_end),
                    Some(damage) => Reply::Failed(Error::Damaged(damage)),
                    // Not the current end: the scan has not seen what was appended since it started.
                    None => Reply::OffsetForTime(end),
                };
                shared.reply(op.request, reply);
            }
            ReadKind::Verify { scan, end: expected_end, mut report } => {
                report.damage = match scan.stop() {
                    Some(Stop::Bad(damage)) => Some(damage),
                    Some(Stop::Limit { position, end }) if end != expected_end => {
                        Some(Damage { position, offset: end, class: DamageClass::Order, resume_at: None })
                    }
                    Some(Stop::Limit { .. }) | None => self.damage,
                };
                match report.damage {
                    Some(damage) => self.count_damage(shared, damage.class),
                    None => self.is_damage_counted = false,
                }
                if report.damage.is_none() && self.meta.sealed_at.is_some() {
                    return self.recheck(shared, op.request, report);
                }
                shared.reply(op.request, Reply::Verified(report));
            }
        }
    }

    /// How far the log's file can be read.
    fn file_end(&self) -> u64 {
        let written =
            self.log.as_ref().filter(|_| self.meta.sealed_at.is_none()).map(|log| log.written.position);
        written.unwrap_or(self.meta.durable_position)
    }

    /// Handles corruption at or before the requested offset: quarantines the replica and searches for the
    /// next intact frame.
    fn start_resync(
        &mut self,
        shared: &mut SharedState,
        request: RequestId,
        query: (Offset, usize),
        damage: Damage,
    ) {
        self.quarantine_damaged(shared, damage);
        let search = ResyncSearch::new(self.meta.identity(), &damage, self.file_end(), self.extent().end);
        let (from, bytes_max) = query;
        let kind = ReadKind::Resync { search, from, bytes_max, damage };
        self.continue_read(shared, Box::new(ReadOp { request, start: damage.position, kind }));
    }

    /// An index entry for the start of the log.
    pub(super) fn log_start(&self) -> Entry {
        Entry { offset: self.meta.base, time: WallTime::default(), position: 0 }
    }

    /// The index entry from which to read `offset`, or the start of the log if there is none.
    pub(super) fn entry_for(&self, offset: Offset) -> Entry {
        self.log.as_ref().and_then(|log| log.index.floor(offset)).unwrap_or(self.log_start())
    }
}
