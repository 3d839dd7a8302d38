//! Checks each reply as it arrives, and audits each replica in full after a crash.

use storage::disk::Path;
use storage::format::batch::{Batch, HEADER_BYTES, Header};
use storage::format::meta::Meta;
use storage::format::state_log::FILES;
use storage::segment::layout;
use storage::store::{DamageClass, Error, Extent, Reply, Request, State};
use types::{Epoch, Offset, SegmentId};

use super::model::{Corruption, Exists, Frame, Replica};
use super::world::{PendingRequest, Stop, World};
use crate::disk::Layer;
use crate::invariants::{Violation, ensure, recovery};

impl World {
    /// Checks a reply against the model, then updates the model.
    pub(super) fn check_reply(&mut self, pending: &PendingRequest, reply: &Reply) -> Result<(), Violation> {
        let segment = pending.segment;
        let log_exists = self.disk.bytes(&self.log_path(segment).to_string(), Layer::Cached).is_some();
        let both_headers_corrupt = self.journal_headers_flipped == [true; 2];
        let Some(replica) = self.model.get_mut(&segment) else { return Ok(()) };
        if matches!(reply, Reply::Deleted) && !replica.half_created {
            ensure(!log_exists, "INV-36", || format!("{segment}: deleted, but its log file still exists"))?;
        }
        if replica.exists == Exists::Yes && !replica.delete_pending && !replica.unreadable {
            recovery::ignores_index(
                segment,
                replica.corruption.is_none()
                    && !replica.meta_corrupt
                    && !replica.may_fail
                    && !replica.journal_corrupt,
                reply,
            )?;
            recovery::failure_is_contained(segment, replica.is_healthy(), reply)?;
        }
        match &pending.request {
            Request::Create { base, epoch, rebuilding, .. } => match reply {
                Reply::Created => {
                    *replica = Replica {
                        exists: Exists::Yes,
                        base: *base,
                        fenced: *epoch,
                        epoch_max: *epoch,
                        rebuilding: Some(*rebuilding),
                        half_created: false,
                        // Journal damage found at startup predates this replica, however long it stays on
                        // disk.
                        journal_corrupt: false,
                        journal_header_corrupt: replica.journal_header_corrupt && both_headers_corrupt,
                        ..replica.absent()
                    };
                }
                _ => {
                    replica.half_created = true;
                    // Without its entry in the state log, the new replica is stopped.
                    replica.may_fail |=
                        self.state_log.is_faulty && matches!(reply, Reply::Failed(Error::Storage(_)));
                    if replica.exists == Exists::No {
                        replica.exists = Exists::Maybe;
                    }
                }
            },
            Request::Append { epoch, batches, .. } => {
                recovery::fence_holds(segment, *epoch, replica.fenced, reply)?;
                self.check_append_reply(segment, batches, reply)?;
            }
            Request::Read { from, .. } => self.check_read_reply(pending, *from, reply)?,
            Request::SeekTime { at, .. } => {
                if let Reply::OffsetForTime(offset) = reply {
                    let replica = &self.model[&segment];
                    let first = replica.frames.iter().find(|frame| frame.batch.header.append_time >= *at);
                    let acked_frame = first
                        .filter(|frame| frame.acked && frame.batch.header.end_offset() <= pending.acked_end);
                    let is_correct = match acked_frame {
                        Some(frame) => *offset == frame.batch.header.base_offset,
                        None => *offset >= pending.acked_end.min(replica.acked_end()),
                    };
                    // The store cannot know the time of a lost frame, so it must not seek past one.
                    let is_early = first.is_none_or(|frame| *offset < frame.batch.header.base_offset);
                    let is_exempt = replica.corruption.is_some()
                        || (is_early && self.is_lost_with_journal(segment, *offset));
                    ensure(is_correct || is_exempt, "SEEK", || {
                        format!("{segment}: seek to time {at} returned the wrong offset {offset}")
                    })?;
                }
            }
            Request::Fence { epoch, .. } => {
                replica.epoch_max = replica.epoch_max.max(*epoch);
                if let Reply::Fenced(extent) = reply {
                    replica.fenced = replica.fenced.max(*epoch);
                    if extent.state == State::Active {
                        replica.recorded_bytes = replica.recorded_bytes.max(extent.bytes);
                    }
                    let lost_acks = replica.corruption.is_none() && extent.end < replica.acked_end();
                    ensure(!lost_acks, "INV-15", || {
                        format!("{segment}: fenced at {}, below an acknowledged offset", extent.end)
                    })?;
                }
            }
            Request::Seal { end, .. } => self.check_seal_reply(pending, *end, reply)?,
            Request::Quarantine { .. } => match reply {
                Reply::Quarantined => replica.quarantined = true,
                _ => replica.quarantine_pending = true,
            },
            Request::Verify { .. } => {
                if let Reply::Verified(report) = reply {
                    let clean = replica.corruption.is_none() && !replica.may_fail && !replica.journal_corrupt;
                    ensure(!clean || report.damage.is_none(), "VERIFY", || {
                        format!("{segment}: verification reported damage in an intact replica: {report:?}")
                    })?;
                    let found = report.damage.is_some()
                        || report.bytes
                            < replica.corruption.as_ref().map_or(0, |corruption| corruption.position);
                    let must_detect = replica.corruption_is_detectable()
                        && replica.sealed.is_some_and(|end| {
                            replica
                                .corruption
                                .as_ref()
                                .and_then(|corruption| replica.offset_at(corruption.position))
                                .is_some_and(|at| at < end)
                        });
                    ensure(found || !must_detect, "VERIFY", || {
                        format!("{segment}: verification missed the corruption")
                    })?;
                }
            }
            Request::Delete { .. } => match reply {
                Reply::Deleted => *replica = replica.absent(),
                Reply::Failed(Error::Damaged(_) | Error::Overloaded) => {}
                _ => replica.delete_pending = true,
            },
            Request::Rebuilt { .. } => match reply {
                Reply::Rebuilt(extent) => {
                    ensure(!extent.rebuilding, "REBUILDING", || {
                        format!("{segment}: still rebuilding after it was marked rebuilt")
                    })?;
                    replica.rebuilding = Some(false);
                }
                Reply::Failed(Error::Storage(_)) => replica.mark_rebuild_unknown(),
                _ => {}
            },
            Request::Inspect { .. } | Request::Patch { .. } => {}
        }
        Ok(())
    }

    fn check_append_reply(
        &mut self,
        segment: SegmentId,
        batches: &[Batch],
        reply: &Reply,
    ) -> Result<(), Violation> {
        if let Reply::Appended { end } = reply {
            let last = batches.last().map(|batch| batch.header.end_offset());
            ensure(last == Some(*end), "INV-9", || format!("{segment}: acknowledged {end}"))?;
            return batches.iter().try_for_each(|batch| self.check_acked_batch(segment, batch));
        }
        let Some(replica) = self.model.get_mut(&segment) else { return Ok(()) };
        if let Reply::Failed(Error::Storage(_) | Error::Quarantined(_)) = reply {
            replica.write_failed = true;
        } else if let Reply::Failed(_) = reply {
            // A refused append stores none of its batches.
            replica.frames.retain(|frame| !batches.contains(&frame.batch));
        }
        Ok(())
    }

    fn check_acked_batch(&mut self, segment: SegmentId, batch: &Batch) -> Result<(), Violation> {
        let durable_log = self.log_bytes(segment, Layer::Durable);
        let in_journal = self.journal_contains(batch);
        let Some(replica) = self.model.get_mut(&segment) else { return Ok(()) };
        let Some(at) = replica.frames.iter().position(|frame| frame.batch == *batch) else { return Ok(()) };
        replica.frames[at].acked = true;
        ensure(replica.frames[..at].iter().all(|frame| frame.acked), "INV-9", || {
            let end = batch.header.end_offset();
            format!("{segment}: {end} was acknowledged before an earlier batch")
        })?;
        let position = replica.frames_with_positions().nth(at).map_or(0, |(position, _)| position);
        if !in_journal {
            recovery::frame_is_durable(segment, &durable_log, position, batch)?;
        }
        Ok(())
    }

    fn check_read_reply(
        &mut self,
        pending: &PendingRequest,
        from: Offset,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let segment = pending.segment;
        let Some(replica) = self.model.get(&segment) else { return Ok(()) };
        if replica.unreadable || replica.exists != Exists::Yes {
            return Ok(());
        }
        let readable = pending.acked_end.min(replica.readable_end());
        if from >= replica.base && replica.audited && !replica.delete_pending {
            // Without evidence that the frame was synced, corruption may be mistaken for a torn tail.
            let required_end =
                if replica.corruption_is_detectable() { replica.acked_end() } else { replica.readable_end() };
            recovery::no_false_end(segment, from, pending.acked_end.min(required_end), reply)?;
        }
        match reply {
            Reply::Read(batches) => {
                let first = batches.first().ok_or_else(|| Violation::new("INV-25", "an empty read"))?;
                let contains_offset = (first.header.base_offset..first.header.end_offset()).contains(&from);
                ensure(contains_offset, "INV-9", || {
                    format!("{segment}: requested {from}, got {}", first.header.base_offset)
                })?;
                let skipped =
                    replica.frames.iter().filter(|frame| frame.batch.header.end_offset() <= from).count();
                let expected: Vec<Batch> = replica.batches().split_off(skipped);
                recovery::holds_appended(segment, first.header.base_offset, batches, &expected)?;
                for (read, frame) in batches.iter().zip(&replica.frames[skipped..]) {
                    recovery::reads_what_was_appended(segment, read, &frame.batch)?;
                    // A quarantined replica is read-only, so recovery does not fsync the tail that a crash
                    // left.
                    let is_exempt = frame.acked || replica.quarantined;
                    // Recovery adopts the frames behind corruption like any others: by making them durable.
                    let is_adopted = || {
                        let durable = self.log_bytes(segment, Layer::Durable);
                        replica.corruption.is_some()
                            && replica.frames_with_positions().any(|(at, frame)| {
                                frame.batch == *read
                                    && recovery::frame_is_durable(segment, &durable, at, read).is_ok()
                            })
                    };
                    ensure(is_exempt || is_adopted(), "INV-41", || {
                        format!("{segment}: read an unacknowledged batch")
                    })?;
                }
                self.summary.batches_checked += batches.len() as u64;
            }
            Reply::Failed(Error::Damaged(_)) => {
                let is_lost = from >= readable || self.is_lost_with_journal(segment, from);
                ensure(is_lost || replica.may_fail, "INV-25", || {
                    format!("{segment}: {from} is intact ({readable}) and was refused as damaged")
                })?;
            }
            _ => {}
        }
        Ok(())
    }

    fn check_seal_reply(
        &mut self,
        pending: &PendingRequest,
        end: Offset,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let segment = pending.segment;
        let Some(replica) = self.model.get_mut(&segment) else { return Ok(()) };
        match reply {
            Reply::Sealed(extent) => {
                ensure(extent.end == end, "INV-18", || {
                    format!("{segment}: sealed at {}, not {end}", extent.end)
                })?;
                let resealed = replica.sealed.is_some_and(|sealed| sealed != end);
                ensure(!resealed, "INV-18", || format!("{segment}: sealed a second time, at {end}"))?;
                replica.sealed = Some(end);
                replica.rebuilding = Some(false);
                replica.seals_pending.clear();
                replica.seal(end);
            }
            Reply::Failed(Error::Storage(_)) => {
                replica.seals_pending.push(end);
                replica.mark_rebuild_unknown();
                replica.write_failed = true;
            }
            Reply::Failed(Error::CannotSeal { .. }) => {
                let boundary = end == replica.base
                    || replica.frames.iter().any(|frame| frame.batch.header.end_offset() == end);
                let must_succeed = boundary
                    && end >= replica.base
                    && end <= pending.acked_end
                    && replica.corruption.is_none()
                    && replica.audited;
                ensure(!must_succeed, "SEAL", || {
                    format!("{segment}: seal at batch boundary {end} was refused")
                })?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks a replica's reported state and all of its data after a crash.
    pub(super) fn audit(&mut self, segment: SegmentId) -> Result<(), Stop> {
        let on_disk = self.frames_on_disk(segment);
        let reply = self.call(Request::Inspect { segment })?;
        let replica = &self.model[&segment];
        recovery::creation_survives(
            segment,
            replica.exists == Exists::Yes && !replica.delete_pending,
            &reply,
        )?;
        match reply {
            Reply::Inspected(extent) => {
                ensure(replica.exists != Exists::No || replica.half_created, "INV-12", || {
                    format!("{segment}: a deleted replica reappeared")
                })?;
                // An entry that outlived its replica reports it as lost, also once a creation has made the
                // directory again.
                let is_stale_entry = self.state_log.may_be_stale
                    && replica.exists != Exists::Yes
                    && extent.state != State::Active
                    && self
                        .disk
                        .bytes(&layout::log(segment, extent.base).to_string(), Layer::Cached)
                        .is_none();
                if replica.delete_pending || is_stale_entry {
                    // The interrupted deletion may have stopped at any stage, so just finish it.
                    self.call(Request::Delete { segment })?;
                    return Ok(());
                }
                self.reconcile(segment, &extent, &on_disk)?;
                self.read_all(segment)?;
                self.seek_sample(segment)?;
                self.check_corruption_preserved(segment)?;
            }
            Reply::Failed(Error::NoSuchSegment) if replica.delete_pending => {
                self.call(Request::Delete { segment })?;
            }
            Reply::Failed(Error::NoSuchSegment) => {
                let exists = if replica.half_created { Exists::Maybe } else { Exists::No };
                let absent = Replica { exists, ..replica.absent() };
                self.model.insert(segment, absent);
            }
            Reply::Failed(Error::Damaged(damage)) if damage.class == DamageClass::Meta => {
                ensure(replica.meta_corrupt || replica.may_fail, "INV-24", || {
                    format!("{segment}: copy.meta is damaged without an injected fault")
                })?;
                self.mark_unreadable(segment);
            }
            other => {
                ensure(replica.may_fail || replica.corruption.is_some(), "INV-27", || {
                    format!("{segment}: {other:?} without a fault")
                })?;
            }
        }
        Ok(())
    }

    fn mark_unreadable(&mut self, segment: SegmentId) {
        let replica = self.model.get_mut(&segment).expect("audited replicas are in the model");
        replica.unreadable = true;
        replica.audited = true;
    }

    /// Checks the extent that a recovered replica reports, and updates the model to match.
    fn reconcile(&mut self, segment: SegmentId, extent: &Extent, on_disk: &[Batch]) -> Result<(), Violation> {
        self.clear_repaired_corruption(segment);
        let replica = self.model.get_mut(&segment).expect("audited replicas are in the model");
        replica.journal_corrupt |= replica.journal_header_corrupt && replica.sealed.is_none();
        replica.audited = true;
        replica.poisoned = false;
        replica.half_created = false;
        if replica.exists != Exists::Yes {
            *replica = Replica {
                exists: Exists::Yes,
                base: extent.base,
                fenced: extent.epoch,
                epoch_max: extent.epoch,
                rebuilding: None,
                ..replica.absent()
            };
        }
        ensure(extent.epoch >= replica.fenced, "INV-14", || {
            format!("{segment}: fenced at {}, now {}", replica.fenced, extent.epoch)
        })?;
        ensure(
            !replica.has_lost_seal || extent.state != State::Active || extent.epoch > Epoch(1),
            "INV-14",
            || format!("{segment}: was sealed, and now accepts its primary's appends"),
        )?;
        // INV-15: a replica that lost its rebuilding flag would vouch for records it never had.
        let is_correct = replica.rebuilding.is_none_or(|rebuilding| extent.rebuilding == rebuilding);
        ensure(is_correct && !(extent.rebuilding && extent.state == State::Sealed), "REBUILDING", || {
            format!("{segment}: expected rebuilding = {:?}, got {extent:?}", replica.rebuilding)
        })?;
        let is_quarantined = matches!(extent.state, State::Quarantined(_));
        ensure(is_quarantined || !replica.quarantined, "QUARANTINE", || {
            format!("{segment}: was quarantined, is now {:?}", extent.state)
        })?;
        let allowed = replica.quarantine_pending
            || replica.quarantined
            || replica.corruption.is_some()
            || replica.journal_corrupt;
        ensure(!is_quarantined || allowed, "INV-22", || {
            format!("{segment}: quarantined without damage: {extent:?}")
        })?;
        // A sealed replica refuses every epoch, so it needs to keep only the fences that it acknowledged.
        if replica.sealed.is_none() && extent.state != State::Sealed {
            replica.fenced = replica.fenced.max(extent.epoch);
        }
        replica.epoch_max = replica.epoch_max.max(extent.epoch);
        replica.quarantined |= is_quarantined
            && (replica.quarantine_pending || (replica.journal_corrupt && replica.corruption.is_none()));
        replica.quarantine_pending &= is_quarantined;
        if extent.state == State::Sealed
            || (is_quarantined
                && replica.corruption.is_none()
                && extent.end != replica.acked_end()
                && replica.seals_pending.contains(&extent.end))
        {
            let was_requested = replica
                .sealed
                .map_or(replica.seals_pending.contains(&extent.end), |sealed| sealed == extent.end);
            ensure(was_requested, "INV-18", || {
                format!("{segment}: sealed at {} without a matching request", extent.end)
            })?;
            replica.sealed = Some(extent.end);
        }
        replica.seals_pending.clear();
        if let Some(sealed) = replica.sealed {
            ensure(extent.end == sealed, "INV-20", || {
                format!("{segment}: sealed at {sealed}, ends at {}", extent.end)
            })?;
            replica.seal(sealed);
            return Ok(());
        }
        self.reconcile_end(segment, extent, on_disk, is_quarantined)
    }

    fn reconcile_end(
        &mut self,
        segment: SegmentId,
        extent: &Extent,
        on_disk: &[Batch],
        is_quarantined: bool,
    ) -> Result<(), Violation> {
        let replica = self.model.get_mut(&segment).expect("audited replicas are in the model");
        let boundary = extent.end == replica.base
            || replica.frames.iter().any(|frame| frame.batch.header.end_offset() == extent.end);
        ensure(boundary, "INV-9", || {
            format!("{segment}: ends at {}, which is not a batch boundary", extent.end)
        })?;
        let corrupt_offset =
            replica.corruption.as_ref().and_then(|corruption| replica.offset_at(corruption.position));
        if replica.corruption_is_detectable() {
            ensure(is_quarantined, "INV-22", || {
                format!("{segment}: corruption below byte {} was not detected", replica.synced_watermark())
            })?;
        }
        let lost = replica.journal_corrupt && is_quarantined;
        let allowed = lost || (corrupt_offset == Some(extent.end) && !replica.corruption_is_detectable());
        if !allowed {
            recovery::keeps_acknowledged(segment, extent.end, replica.acked_end())?;
        }
        recovery::keeps_intact_frames(segment, extent.end, on_disk)?;
        if lost {
            // The batches in the corrupt journal are lost. Quarantining the replica reports that.
            replica.truncate(extent.end);
        }
        if !is_quarantined {
            replica.corruption =
                replica.corruption.take().filter(|corruption| corruption.position < extent.bytes);
            replica.truncate(extent.end);
        }
        Ok(())
    }

    /// Reads a replica from its base offset until a read fails or reaches the end.
    fn read_all(&mut self, segment: SegmentId) -> Result<(), Stop> {
        let mut from = self.model[&segment].base;
        loop {
            let bytes_max = [1, 200, 3000][usize::try_from(from.0 % 3).unwrap_or(0)];
            match self.call(Request::Read { segment, from, bytes_max })? {
                Reply::Read(batches) => from = batches[batches.len() - 1].header.end_offset(),
                _ => return Ok(()),
            }
        }
    }

    /// Seeks to the timestamps of two batches in a sealed replica, to exercise the index loaded from disk.
    fn seek_sample(&mut self, segment: SegmentId) -> Result<(), Stop> {
        let replica = &self.model[&segment];
        if replica.sealed.is_none() || replica.frames.is_empty() || replica.delete_pending {
            return Ok(());
        }
        let cycle = usize::try_from(self.summary.cycles).unwrap_or(0);
        let sample_time = replica.frames[cycle % replica.frames.len()].batch.header.append_time;
        for at in [sample_time, replica.last_time()] {
            self.call(Request::SeekTime { segment, at })?;
        }
        Ok(())
    }

    /// Checks that the store has not modified a corrupt log.
    pub(super) fn check_corruption_preserved(&mut self, segment: SegmentId) -> Result<(), Violation> {
        self.clear_repaired_corruption(segment);
        let replica = &self.model[&segment];
        let Some(corruption) = &replica.corruption else { return Ok(()) };
        let Some(preserved) = &corruption.preserved else { return Ok(()) };
        let removing = |pending: &PendingRequest| {
            pending.segment == segment && matches!(pending.request, Request::Delete { .. })
        };
        if replica.delete_pending || self.pending.values().any(removing) {
            return Ok(());
        }
        let log = self.log_bytes(segment, Layer::Cached);
        recovery::keeps_corrupt_bytes(
            segment,
            corruption.position,
            preserved,
            &log[..log.len().min(preserved.len())],
        )
    }

    /// Updates the model if startup repaired the corrupt frame, which happens when the journal still held it
    /// or it had never reached the log file.
    fn clear_repaired_corruption(&mut self, segment: SegmentId) {
        let replica = &self.model[&segment];
        let Some(corruption) = replica.corruption.as_ref().filter(|_| replica.journaled) else { return };
        let frame = replica.frames_with_positions().find(|(at, _)| *at == corruption.position);
        if frame.is_some_and(|(at, frame)| self.log_holds(segment, at, &frame.batch)) {
            // A quarantined replica stays quarantined even though its data is correct again.
            let quarantined = self.meta(segment).is_some_and(|meta| meta.quarantined.is_some());
            let replica = self.model.get_mut(&segment).expect("looked up above");
            replica.corruption = replica
                .corruption
                .take()
                .filter(|_| quarantined)
                .map(|corruption| Corruption { preserved: None, ..corruption });
        }
    }

    /// Whether the only durable copy of the frame that contains `offset` was in a corrupt journal record.
    /// Recovery replays the records around it, which leaves a hole in the log.
    fn is_lost_with_journal(&self, segment: SegmentId, offset: Offset) -> bool {
        self.model[&segment].frames_with_positions().any(
            |(at, Frame { batch, journal_record_corrupt, .. })| {
                *journal_record_corrupt
                    && (batch.header.base_offset..batch.header.end_offset()).contains(&offset)
                    && !self.log_holds(segment, at, batch)
            },
        )
    }

    /// Whether the log file has an intact frame of `batch` at byte `position`.
    fn log_holds(&self, segment: SegmentId, position: u64, batch: &Batch) -> bool {
        let log = self.log_bytes(segment, Layer::Cached);
        let frame = usize::try_from(position).ok().and_then(|at| log.get(at..));
        let frame = frame.and_then(<[u8]>::split_first_chunk::<HEADER_BYTES>);
        frame.zip(self.meta(segment)).is_some_and(|((header, rest), meta)| {
            Header::decode(header, meta.identity()).is_ok_and(|(header, _)| header == batch.header)
                && rest.starts_with(&batch.payload)
        })
    }

    /// The replica's state on disk, unless it is missing or corrupt.
    pub(super) fn meta(&self, segment: SegmentId) -> Option<Meta> {
        let file = self.meta_file(segment, Layer::Cached);
        let Some(entry) = self.logged(FILES, segment) else { return file };
        file.map(|meta| entry.apply_to(meta)).or(entry.unwritten_meta())
    }

    pub(super) fn meta_file(&self, segment: SegmentId, layer: Layer) -> Option<Meta> {
        let bytes = self.disk.bytes(&layout::meta(segment).to_string(), layer)?;
        Meta::decode_correcting(&bytes.to_vec().into()).ok().map(|(meta, _)| meta)
    }

    pub(super) fn log_path(&self, segment: SegmentId) -> Path {
        layout::log(segment, self.model[&segment].base)
    }

    pub(super) fn log_bytes(&self, segment: SegmentId, layer: Layer) -> Vec<u8> {
        self.disk.bytes(&self.log_path(segment).to_string(), layer).unwrap_or_default().to_vec()
    }

    /// Whether the journal durably contains `batch`. Payloads are random, so a byte search is enough.
    fn journal_contains(&self, batch: &Batch) -> bool {
        ["journal/a.log", "journal/b.log"].iter().any(|path| {
            let bytes = self.disk.bytes(path, Layer::Durable).unwrap_or_default();
            let payload = &batch.payload[..];
            (payload.len() < 16 && !bytes.is_empty())
                || bytes.windows(payload.len()).any(|window| window == payload)
        })
    }

    /// The intact frames currently on disk in an unsealed log, in order from its base offset.
    fn frames_on_disk(&self, segment: SegmentId) -> Vec<Batch> {
        let replica = &self.model[&segment];
        let Some(meta) = self.meta(segment) else { return Vec::new() };
        // After a failed fsync, the contents of the reopened file are unpredictable.
        if meta.sealed_at.is_some() || meta.deleting || replica.audited || replica.poisoned {
            return Vec::new();
        }
        let log: bytes::Bytes = self.log_bytes(segment, Layer::Cached).into();
        let mut at = 0;
        let mut next = meta.base;
        let mut on_disk = Vec::new();
        while let Some(bytes) = log[at..].first_chunk::<HEADER_BYTES>() {
            let Ok((header, _)) = Header::decode(bytes, meta.identity()) else { break };
            let end = at + HEADER_BYTES + header.payload_len as usize;
            if header.base_offset != next || end > log.len() {
                break;
            }
            let batch = Batch { header, payload: log.slice(at + HEADER_BYTES..end) };
            if !batch.is_intact(meta.identity().seed) {
                break;
            }
            (at, next) = (end, header.end_offset());
            on_disk.push(batch);
        }
        on_disk
    }
}
