//! A segment store that keeps its replicas in memory, for unit tests and large simulations.
//!
//! It answers every request at once, shares the payloads that it is given, and has no background work.

use std::ops::Bound;

use types::collections::SortedMap;
use types::{Epoch, Instant, Offset, SegmentId, WallTime};

use super::replica::is_contiguous;
use super::{
    Action, Error, Extent, FailReason, Gauges, Reply, Report, Request, RequestId, SegmentStore, State,
    Status, Totals,
};
use crate::format::batch::Batch;

/// Segment replicas that last as long as this value. To model a restart, start a clone.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    replicas: SortedMap<SegmentId, Replica>,
    totals: Totals,
    is_started: bool,
}

impl SegmentStore for MemoryStore {
    fn start(&mut self, out: &mut Vec<Action>) {
        (self.is_started, self.totals) = (true, Totals::default());
        out.push(Action::Started { replicas: self.replicas.len(), foreign: Vec::new() });
    }

    fn request(&mut self, _: Instant, id: RequestId, request: Request, out: &mut Vec<Action>) {
        out.push(Action::Reply(id, self.handle(request).unwrap_or_else(Reply::Failed)));
    }

    fn status(&self, segment: SegmentId) -> Option<Status> {
        self.replicas.get(&segment).map(|replica| Status::Present(replica.extent))
    }

    fn replicas_after(&self, after: Option<SegmentId>) -> Box<dyn Iterator<Item = (SegmentId, Status)> + '_> {
        let rest = self.replicas.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        Box::new(rest.map(|(segment, replica)| (*segment, Status::Present(replica.extent))))
    }

    fn knows_end(&self, segment: SegmentId) -> bool {
        self.replicas.get(&segment).is_some_and(Replica::knows_end)
    }

    fn totals(&self) -> Totals {
        self.totals
    }

    fn gauges(&self) -> Gauges {
        let mut gauges = Gauges { replicas: self.replicas.len(), ..Gauges::default() };
        self.replicas().for_each(|(_, status)| gauges.count(status));
        gauges
    }
}

impl MemoryStore {
    fn handle(&mut self, request: Request) -> Result<Reply, Error> {
        if !self.is_started {
            return Err(Error::Overloaded);
        }
        let replica = self.replicas.get_mut(&request.segment()).ok_or(Error::NoSuchSegment);
        match request {
            Request::Create { .. } if replica.is_ok() => Err(Error::Exists),
            Request::Create { segment, base, epoch, rebuilding, .. } => {
                self.replicas.insert(segment, Replica::new(base, epoch, rebuilding));
                Ok(Reply::Created)
            }
            Request::Delete { segment } => {
                self.replicas.remove(&segment);
                Ok(Reply::Deleted)
            }
            Request::Append { epoch, batches, .. } => replica?.append(epoch, batches, &mut self.totals),
            Request::Read { from, bytes_max, .. } => replica?.read(from, bytes_max),
            Request::SeekTime { at, .. } => Ok(replica?.seek(at)),
            Request::Fence { epoch, .. } => replica?.fence(epoch),
            Request::Seal { end, at, .. } => replica?.seal(end, at),
            Request::Rebuilt { .. } => replica?.finish_rebuild(),
            Request::Quarantine { reason, .. } => Ok(replica?.quarantine(reason)),
            Request::Patch { position, batches, .. } => replica?.patch(position, &batches),
            Request::Verify { .. } => Ok(replica?.verify()),
            Request::Inspect { .. } => Ok(Reply::Inspected(replica?.extent)),
        }
    }
}

#[derive(Clone, Debug)]
struct Replica {
    extent: Extent,
    /// Stays set when a quarantine replaces [`State::Sealed`].
    is_sealed: bool,
    batches: Vec<Batch>,
}

impl Replica {
    fn new(base: Offset, epoch: Epoch, rebuilding: bool) -> Self {
        let extent =
            Extent { base, end: base, bytes: 0, epoch, last_append: None, rebuilding, state: State::Active };
        Self { extent, is_sealed: false, batches: Vec::new() }
    }

    fn append(&mut self, epoch: Epoch, batches: Vec<Batch>, totals: &mut Totals) -> Result<Reply, Error> {
        self.check_in_service()?;
        if self.is_sealed {
            return Err(Error::Sealed { end: self.extent.end });
        }
        self.check_epoch(epoch)?;
        if !is_contiguous(self.extent.end, &batches) || batches.iter().any(Batch::is_gap) {
            return Err(Error::OutOfSync { end: self.extent.end });
        }
        for Batch { header, .. } in &batches {
            self.extent.end = header.end_offset();
            self.extent.bytes += header.frame_len();
            self.extent.last_append = self.extent.last_append.max(Some(header.append_time));
            totals.flushed_records += u64::from(header.record_count);
            totals.flushed_bytes += header.frame_len();
        }
        self.batches.extend(batches);
        Ok(Reply::Appended { end: self.extent.end })
    }

    fn read(&self, from: Offset, bytes_max: usize) -> Result<Reply, Error> {
        let Extent { base, end, .. } = self.extent;
        if from < base {
            return Err(Error::OutOfRange { base });
        }
        if from >= end {
            if !self.knows_end() {
                self.check_in_service()?;
            }
            return Err(Error::EndOfData { end });
        }
        let rest = &self.batches[self.index_of(from)..];
        let mut bytes = 0;
        let fitting = rest.iter().take_while(|batch| {
            bytes += batch.header.frame_len();
            bytes <= bytes_max as u64
        });
        Ok(Reply::Read(rest[..fitting.count().max(1)].to_vec()))
    }

    fn seek(&self, at: WallTime) -> Reply {
        let found = self.batches.iter().find(|batch| batch.header.append_time >= at);
        Reply::OffsetForTime(found.map_or(self.extent.end, |batch| batch.header.base_offset))
    }

    fn fence(&mut self, epoch: Epoch) -> Result<Reply, Error> {
        self.check_epoch(epoch)?;
        self.extent.epoch = epoch;
        Ok(Reply::Fenced(self.extent))
    }

    fn seal(&mut self, end: Offset, at: WallTime) -> Result<Reply, Error> {
        let before = self.extent;
        if self.is_sealed {
            return if end == before.end {
                Ok(Reply::Sealed(before))
            } else {
                Err(Error::Sealed { end: before.end })
            };
        }
        self.check_in_service()?;
        let kept = self.index_of(end);
        if end != self.batches.get(kept).map_or(before.end, |batch| batch.header.base_offset) {
            return Err(Error::CannotSeal { end: before.end });
        }
        self.batches.truncate(kept);
        let bytes = frame_bytes(&self.batches);
        let last_append = before.last_append.max(Some(at));
        self.extent = Extent { end, bytes, last_append, rebuilding: false, state: State::Sealed, ..before };
        self.is_sealed = true;
        Ok(Reply::Sealed(self.extent))
    }

    fn finish_rebuild(&mut self) -> Result<Reply, Error> {
        self.check_in_service()?;
        self.extent.rebuilding = false;
        Ok(Reply::Rebuilt(self.extent))
    }

    fn quarantine(&mut self, reason: FailReason) -> Reply {
        if self.check_in_service().is_ok() {
            self.extent.state = State::Quarantined(reason);
        }
        Reply::Quarantined
    }

    /// A patch restores the batches that were appended, which memory still holds.
    fn patch(&self, position: u64, batches: &[Batch]) -> Result<Reply, Error> {
        if self.check_in_service().is_ok()
            || position.saturating_add(frame_bytes(batches)) > self.extent.bytes
        {
            return Err(Error::OutOfSync { end: self.extent.end });
        }
        Ok(Reply::Inspected(self.extent))
    }

    fn verify(&self) -> Reply {
        let Extent { base, end, bytes, .. } = self.extent;
        Reply::Verified(Report { records: end.since(base), bytes, damage: None })
    }

    fn knows_end(&self) -> bool {
        let device_failed =
            matches!(self.extent.state, State::Quarantined(reason) if reason != FailReason::Other);
        self.is_sealed || !(self.extent.rebuilding || device_failed)
    }

    /// The index of the first batch that ends after `offset`.
    fn index_of(&self, offset: Offset) -> usize {
        self.batches.partition_point(|batch| batch.header.end_offset() <= offset)
    }

    fn check_in_service(&self) -> Result<(), Error> {
        match self.extent.state {
            State::Quarantined(reason) => Err(Error::Quarantined(reason)),
            _ => Ok(()),
        }
    }

    fn check_epoch(&self, epoch: Epoch) -> Result<(), Error> {
        if epoch < self.extent.epoch { Err(Error::Fenced { epoch: self.extent.epoch }) } else { Ok(()) }
    }
}

fn frame_bytes(batches: &[Batch]) -> u64 {
    batches.iter().map(|batch| batch.header.frame_len()).sum()
}
