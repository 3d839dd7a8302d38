//! Encodes a Fetch response. The codec's encoder would copy the records twice.

use std::ops::Range;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka::ErrorCode;

use super::progress::Key;
use crate::kafka::dispatch;

const LOG_START_VERSION: i16 = 5;
const SESSION_VERSION: i16 = 7;
const READ_REPLICA_VERSION: i16 = 11;
/// From this version on, lengths are varints, and each struct ends with its tagged fields.
const FLEXIBLE_VERSION: i16 = 12;

/// A partition's start and high watermark, its last stable offset, and its batches.
pub(super) type Partition = Result<(Range<u64>, u64, Vec<Bytes>), Unserved>;

/// Why a partition has neither offsets nor batches.
#[derive(Clone, Copy)]
pub(super) enum Unserved {
    Failed(ErrorCode),
    /// The client should fetch from this broker, which is in its rack.
    Referred(i32),
    /// `NOT_LEADER_OR_FOLLOWER`, with a referral to this leader. After the error alone, franz-go would stay with its
    /// follower until the leader or its epoch changes.
    SentBack(i32),
}

impl From<ErrorCode> for Unserved {
    fn from(error: ErrorCode) -> Self {
        Self::Failed(error)
    }
}

pub(super) struct Body {
    version: i16,
    parts: Vec<Bytes>,
    /// Follows `parts`.
    fields: BytesMut,
    errors: Vec<ErrorCode>,
}

impl Body {
    /// [`Self::start_topics`] follows.
    pub(super) fn new(version: i16, throttle: Duration, error: Option<ErrorCode>, session_id: i32) -> Self {
        let mut body = Self {
            version,
            parts: Vec::new(),
            fields: BytesMut::with_capacity(256),
            errors: Vec::from_iter(error),
        };
        body.fields.put_i32(throttle.as_millis().try_into().unwrap_or(i32::MAX));
        if version >= SESSION_VERSION {
            body.fields.put_i16(error.map_or(0, |error| error.code()));
            body.fields.put_i32(session_id);
        }
        body
    }

    pub(super) fn start_topics(&mut self, count: usize) {
        self.put_length::<4>(count);
    }

    /// Its partitions follow, and then [`Self::end_struct`].
    pub(super) fn start_topic(&mut self, topic: &Key, partition_count: usize) {
        if let Key::Id(id) = topic {
            self.fields.put_u128(id.0);
        } else {
            self.put_length::<2>(topic.name().len());
            self.fields.put_slice(topic.name().as_bytes());
        }
        self.put_length::<4>(partition_count);
    }

    pub(super) fn put_partition(&mut self, partition: i32, result: Partition) {
        let mut read_replica = -1;
        let (code, start, end, stable, records) = match result {
            Ok((bounds, stable, records)) => {
                (0, bounds.start.cast_signed(), bounds.end.cast_signed(), stable.cast_signed(), records)
            }
            Err(Unserved::Failed(error)) => {
                self.errors.push(error);
                (error.code(), -1, -1, -1, Vec::new())
            }
            Err(Unserved::Referred(broker)) => {
                read_replica = broker;
                (0, -1, -1, -1, Vec::new())
            }
            Err(Unserved::SentBack(leader)) => {
                read_replica = leader;
                self.errors.push(ErrorCode::NotLeaderOrFollower);
                (ErrorCode::NotLeaderOrFollower.code(), -1, -1, -1, Vec::new())
            }
        };
        self.fields.put_i32(partition);
        self.fields.put_i16(code);
        self.fields.put_i64(end);
        self.fields.put_i64(stable);
        if self.version >= LOG_START_VERSION {
            self.fields.put_i64(start);
        }
        // The node leaves out aborted batches. A client could not match a list of them to batches that were
        // rebuilt, and would drop the producer's next transaction if an ABORT marker were lost.
        self.put_length::<4>(0);
        if self.version >= READ_REPLICA_VERSION {
            self.fields.put_i32(read_replica);
        }
        self.put_length::<4>(records.iter().map(Bytes::len).sum());
        if !records.is_empty() {
            self.parts.push(self.fields.split().freeze());
            self.parts.extend(records);
        }
        self.end_struct();
    }

    pub(super) fn end_struct(&mut self) {
        if self.version >= FLEXIBLE_VERSION {
            self.fields.put_u8(0);
        }
    }

    pub(super) fn finish(mut self) -> dispatch::Body {
        self.end_struct();
        self.parts.push(self.fields.freeze());
        dispatch::Body::Encoded { parts: self.parts, errors: self.errors }
    }

    fn put_length<const FIXED_BYTES: usize>(&mut self, length: usize) {
        if self.version < FLEXIBLE_VERSION {
            return self.fields.put_uint(length as u64, FIXED_BYTES);
        }
        let mut rest = length + 1;
        while rest > 0 {
            self.fields.put_u8((rest & 0x7f) as u8 | if rest > 0x7f { 0x80 } else { 0 });
            rest >>= 7;
        }
    }
}
