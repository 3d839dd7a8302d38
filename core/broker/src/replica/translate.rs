//! Converts store requests and replies to and from peer messages.
//!
//! Every batch received from a peer must pass both its header and payload checksums. The exception is an
//! appended [`Batch::gap`], whose payload is never read.

#![warn(clippy::wildcard_enum_match_arm, reason = "every store request, reply and error needs a peer form")]

use bytes::Bytes;
use peer::message::replica::{self, Frame, ReplicaRequest};
use storage::disk;
use storage::format::batch::{Batch, Header, Seed};
use storage::store::{Error, Reply, Report, Request};
use types::{SegmentId, limits};

/// A frame that fails its checksums or uses a newer format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the batch failed checksum validation")]
pub(crate) struct InvalidFrame;

/// Converts a store request into a peer message.
pub(super) fn to_peer(request: &Request, bulk: bool) -> ReplicaRequest {
    let segment = request.segment();
    let request = match request {
        Request::Create { base, epoch, expect_full, rebuilding, .. } => replica::Request::Create {
            base: *base,
            epoch: *epoch,
            expect_full: *expect_full,
            rebuilding: *rebuilding,
        },
        Request::Append { epoch, batches, .. } => {
            let seed = Seed::of(segment);
            let frames = batches.iter().map(|batch| encode_frame(batch, seed)).collect();
            replica::Request::Append { epoch: *epoch, frames }
        }
        Request::Read { from, bytes_max, .. } => {
            replica::Request::Read { from: *from, bytes_max: u32::try_from(*bytes_max).unwrap_or(u32::MAX) }
        }
        Request::SeekTime { at, .. } => replica::Request::SeekTime { at: *at },
        Request::Fence { epoch, .. } => replica::Request::Fence { epoch: *epoch },
        Request::Seal { end, at, .. } => replica::Request::Seal { end: *end, at: *at },
        Request::Quarantine { reason, .. } => replica::Request::Quarantine { reason: *reason },
        Request::Verify { .. } => replica::Request::Verify,
        Request::Delete { .. } => replica::Request::Delete,
        Request::Inspect { .. } => replica::Request::Inspect,
        Request::Rebuilt { .. } => replica::Request::Rebuilt,
        Request::Patch { .. } => unreachable!("a node patches only its own replicas"),
    };
    ReplicaRequest { segment, bulk, request }
}

/// Converts a peer message into a store request, validating batches and capping the read size.
pub(super) fn from_peer(message: ReplicaRequest) -> Result<Request, InvalidFrame> {
    let ReplicaRequest { segment, bulk, request } = message;
    Ok(match request {
        replica::Request::Create { base, epoch, expect_full, rebuilding } => {
            Request::Create { segment, base, epoch, expect_full, rebuilding }
        }
        replica::Request::Append { epoch, frames } => {
            let seed = Seed::of(segment);
            let batches =
                frames.into_iter().map(|frame| decode_frame(frame, seed, true)).collect::<Result<_, _>>()?;
            Request::Append { segment, epoch, batches }
        }
        replica::Request::Read { from, bytes_max } => {
            let limit =
                if bulk { limits::REPLICA_BULK_READ_BYTES_MAX } else { limits::REPLICA_READ_BYTES_MAX };
            Request::Read { segment, from, bytes_max: limit.min(bytes_max as usize) }
        }
        replica::Request::SeekTime { at } => Request::SeekTime { segment, at },
        replica::Request::Fence { epoch } => Request::Fence { segment, epoch },
        replica::Request::Seal { end, at } => Request::Seal { segment, end, at },
        replica::Request::Quarantine { reason } => Request::Quarantine { segment, reason },
        replica::Request::Verify => Request::Verify { segment },
        replica::Request::Delete => Request::Delete { segment },
        replica::Request::Inspect => Request::Inspect { segment },
        replica::Request::Rebuilt => Request::Rebuilt { segment },
    })
}

/// Converts a store reply into a peer message.
pub(super) fn reply_to_peer(segment: SegmentId, reply: Reply) -> replica::Reply {
    match reply {
        Reply::Created => replica::Reply::Created,
        Reply::Appended { end } => replica::Reply::Appended { end },
        Reply::Read(batches) => {
            let seed = Seed::of(segment);
            replica::Reply::Read(batches.iter().map(|batch| encode_frame(batch, seed)).collect())
        }
        Reply::OffsetForTime(offset) => replica::Reply::OffsetForTime(offset),
        Reply::Fenced(extent) => replica::Reply::Fenced(extent),
        Reply::Sealed(extent) => replica::Reply::Sealed(extent),
        Reply::Quarantined => replica::Reply::Quarantined,
        Reply::Verified(Report { records, bytes, damage }) => {
            replica::Reply::Verified { records, bytes, damage }
        }
        Reply::Deleted => replica::Reply::Deleted,
        Reply::Inspected(extent) => replica::Reply::Inspected(extent),
        Reply::Rebuilt(extent) => replica::Reply::Rebuilt(extent),
        Reply::Failed(error) => replica::Reply::Failed(error_to_peer(&error)),
    }
}

/// Converts a peer message into a store reply. Returns `None` if the peer did not serve the request.
pub(super) fn reply_from_peer(segment: SegmentId, reply: replica::Reply) -> Option<Reply> {
    Some(match reply {
        replica::Reply::Created => Reply::Created,
        replica::Reply::Appended { end } => Reply::Appended { end },
        replica::Reply::Read(frames) => {
            let seed = Seed::of(segment);
            let batches: Result<Vec<Batch>, InvalidFrame> =
                frames.into_iter().map(|frame| decode_frame(frame, seed, false)).collect();
            match batches {
                Ok(batches) => Reply::Read(batches),
                Err(invalid) => Reply::Failed(storage_error(invalid.to_string())),
            }
        }
        replica::Reply::OffsetForTime(offset) => Reply::OffsetForTime(offset),
        replica::Reply::Fenced(extent) => Reply::Fenced(extent),
        replica::Reply::Sealed(extent) => Reply::Sealed(extent),
        replica::Reply::Quarantined => Reply::Quarantined,
        replica::Reply::Verified { records, bytes, damage } => {
            Reply::Verified(Report { records, bytes, damage })
        }
        replica::Reply::Deleted => Reply::Deleted,
        replica::Reply::Inspected(extent) => Reply::Inspected(extent),
        replica::Reply::Rebuilt(extent) => Reply::Rebuilt(extent),
        replica::Reply::Failed(error) => Reply::Failed(error_from_peer(error)),
        replica::Reply::NotServed | replica::Reply::TooLarge => return None,
    })
}

/// Size of the frames that a request carries.
pub(super) fn request_bytes(request: &replica::Request) -> usize {
    let replica::Request::Append { frames, .. } = request else { return 0 };
    frames.iter().map(Frame::encoded_bytes).sum()
}

/// Size of the frames that a reply carries.
pub(super) fn reply_bytes(reply: &replica::Reply) -> usize {
    let replica::Reply::Read(frames) = reply else { return 0 };
    frames.iter().map(Frame::encoded_bytes).sum()
}

/// Wraps a remote or transport failure as a storage error.
pub(crate) fn storage_error(detail: String) -> Error {
    Error::Storage(disk::Error { kind: disk::ErrorKind::Other, step: 0, detail })
}

fn encode_frame(batch: &Batch, seed: Seed) -> Frame {
    Frame { header: batch.header.encode_shared(seed), payload: batch.payload.clone().into() }
}

fn decode_frame(frame: Frame, seed: Seed, may_be_gap: bool) -> Result<Batch, InvalidFrame> {
    let header = Header::decode_shared(&frame.header, seed).map_err(|_| InvalidFrame)?;
    let (payload, crc) = frame.payload.into_parts();
    let len = u64::from(header.payload_len);
    let is_intact = payload.len() as u64 == len && seed.combine(crc, len) == header.payload_crc;
    let batch = Batch { header, payload };
    if is_intact || (may_be_gap && batch.is_gap()) { Ok(batch) } else { Err(InvalidFrame) }
}

fn error_to_peer(error: &Error) -> replica::Error {
    match error {
        Error::NoSuchSegment => replica::Error::NoSuchSegment,
        Error::Exists => replica::Error::Exists,
        Error::Sealed { end } => replica::Error::Sealed { end: *end },
        Error::Fenced { epoch } => replica::Error::Fenced { epoch: *epoch },
        Error::OutOfSync { end } => replica::Error::OutOfSync { end: *end },
        Error::OutOfRange { base } => replica::Error::OutOfRange { base: *base },
        Error::EndOfData { end } => replica::Error::EndOfData { end: *end },
        Error::CannotSeal { end } => replica::Error::CannotSeal { end: *end },
        Error::Damaged(damage) => replica::Error::Damaged(*damage),
        Error::Quarantined(reason) => replica::Error::Quarantined(*reason),
        Error::Storage(error) => replica::Error::Storage { detail: truncate_detail(&error.to_string()) },
        Error::Overloaded => replica::Error::Overloaded,
    }
}

fn error_from_peer(error: replica::Error) -> Error {
    match error {
        replica::Error::NoSuchSegment => Error::NoSuchSegment,
        replica::Error::Exists => Error::Exists,
        replica::Error::Sealed { end } => Error::Sealed { end },
        replica::Error::Fenced { epoch } => Error::Fenced { epoch },
        replica::Error::OutOfSync { end } => Error::OutOfSync { end },
        replica::Error::OutOfRange { base } => Error::OutOfRange { base },
        replica::Error::EndOfData { end } => Error::EndOfData { end },
        replica::Error::CannotSeal { end } => Error::CannotSeal { end },
        replica::Error::Damaged(damage) => Error::Damaged(damage),
        replica::Error::Quarantined(reason) => Error::Quarantined(reason),
        // The text may come from a different build, so decode it leniently and use it only for display.
        replica::Error::Storage { detail } => storage_error(String::from_utf8_lossy(&detail).into_owned()),
        replica::Error::Overloaded => Error::Overloaded,
    }
}

/// Truncates an error message to the wire limit at a character boundary.
pub(super) fn truncate_detail(text: &str) -> Bytes {
    let ends = (0..=replica::DETAIL_BYTES_MAX.min(text.len())).rev();
    let end = ends.into_iter().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    Bytes::copy_from_slice(&text.as_bytes()[..end])
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use storage::format::batch::{Flags, Producer};
    use storage::store::{Damage, DamageClass, Extent, FailReason, State};
    use types::{Epoch, Offset, RangeId, RangeSeq, SegmentSeq, TopicId, WallTime};

    use super::*;

    fn segment(seq: u64) -> SegmentId {
        let range = RangeId { topic: TopicId(7), seq: RangeSeq(0) };
        SegmentId { range, seq: SegmentSeq(seq) }
    }

    fn sample_batch(segment: SegmentId) -> Batch {
        let payload = Bytes::from_static(b"records");
        let header = Header {
            flags: Flags::default(),
            payload_len: 7,
            record_count: 2,
            base_offset: Offset(5),
            append_time: WallTime(9),
            epoch: Epoch(1),
            producer: Producer::default(),
            payload_crc: Seed::of(segment).crc(&payload),
        };
        Batch { header, payload }
    }

    #[test]
    fn requests_round_trip() {
        let segment = segment(3);
        let requests = [
            Request::Create {
                segment,
                base: Offset(1),
                epoch: Epoch(2),
                expect_full: true,
                rebuilding: true,
            },
            Request::Append {
                segment,
                epoch: Epoch(2),
                batches: vec![sample_batch(segment), sample_batch(segment)],
            },
            Request::Read { segment, from: Offset(4), bytes_max: 77 },
            Request::SeekTime { segment, at: WallTime(6) },
            Request::Fence { segment, epoch: Epoch(8) },
            Request::Seal { segment, end: Offset(8), at: WallTime(9) },
            Request::Quarantine { segment, reason: FailReason::Erofs },
            Request::Verify { segment },
            Request::Delete { segment },
            Request::Inspect { segment },
            Request::Rebuilt { segment },
        ];
        for request in requests {
            let decoded = from_peer(to_peer(&request, true)).unwrap();
            assert_eq!(format!("{decoded:?}"), format!("{request:?}"));
        }
    }

    #[test]
    fn replies_round_trip() {
        let segment = segment(3);
        let damage =
            Damage { position: 3, offset: Offset(4), class: DamageClass::Order, resume_at: Some(Offset(9)) };
        let extent = |state| Extent {
            base: Offset(1),
            end: Offset(9),
            bytes: 77,
            epoch: Epoch(2),
            last_append: Some(WallTime(5)),
            rebuilding: true,
            state,
        };
        let replies = [
            Reply::Created,
            Reply::Appended { end: Offset(9) },
            Reply::Read(vec![sample_batch(segment), sample_batch(segment)]),
            Reply::OffsetForTime(Offset(3)),
            Reply::Fenced(extent(State::Active)),
            Reply::Sealed(extent(State::Sealed)),
            Reply::Quarantined,
            Reply::Verified(Report { records: 1, bytes: 2, damage: Some(damage) }),
            Reply::Deleted,
            Reply::Inspected(extent(State::Stopped(FailReason::Enospc))),
            Reply::Rebuilt(extent(State::Quarantined(FailReason::Eio))),
            Reply::Failed(Error::NoSuchSegment),
            Reply::Failed(Error::Exists),
            Reply::Failed(Error::Sealed { end: Offset(3) }),
            Reply::Failed(Error::Fenced { epoch: Epoch(3) }),
            Reply::Failed(Error::OutOfSync { end: Offset(3) }),
            Reply::Failed(Error::OutOfRange { base: Offset(3) }),
            Reply::Failed(Error::EndOfData { end: Offset(3) }),
            Reply::Failed(Error::CannotSeal { end: Offset(3) }),
            Reply::Failed(Error::Damaged(damage)),
            Reply::Failed(Error::Quarantined(FailReason::Other)),
            Reply::Failed(Error::Overloaded),
        ];
        for reply in replies {
            let decoded = reply_from_peer(segment, reply_to_peer(segment, reply.clone())).unwrap();
            assert_eq!(format!("{decoded:?}"), format!("{reply:?}"));
        }
        let failed = reply_to_peer(segment, Reply::Failed(storage_error("ü".repeat(2000))));
        assert!(matches!(&failed, replica::Reply::Failed(replica::Error::Storage { detail })
            if detail.len() <= replica::DETAIL_BYTES_MAX));
        assert!(reply_from_peer(segment, replica::Reply::NotServed).is_none());
    }

    #[test]
    fn corrupt_or_misdirected_batch_is_rejected() {
        let append = |batch| Request::Append {
            segment: segment(3),
            epoch: Epoch(2),
            batches: vec![sample_batch(segment(3)), batch],
        };
        let mut sent = to_peer(&append(sample_batch(segment(3))), false);
        sent.segment = segment(4);
        assert!(from_peer(sent).is_err());
        let other = Batch { payload: Bytes::from_static(b"recordz"), ..sample_batch(segment(3)) };
        assert!(from_peer(to_peer(&append(other.clone()), false)).is_err());
        let decoded = reply_from_peer(segment(3), reply_to_peer(segment(3), Reply::Read(vec![other])));
        assert!(matches!(decoded, Some(Reply::Failed(Error::Storage(_)))));
    }
}
