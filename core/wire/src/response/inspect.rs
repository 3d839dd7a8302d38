//! Diagnostic responses: segment and replica listings, and `explain` results.

use bytes::{BufMut, Bytes, BytesMut};
use types::NodeId;
use types::codec::{Error, Reader, Writer};

use crate::Malformed;
use crate::request::node;

/// Minimum encoded segment: active, with no replicas.
const SEGMENT_BYTES_MIN: usize = 8 + 8 + 8 + 1 + 8 + 4;
/// Minimum encoded replica: unknown end and empty detail.
const REPLICA_BYTES_MIN: usize = 16 + 1 + 1 + 8 + 4;
/// Minimum encoded fact: empty name and value.
const FACT_BYTES_MIN: usize = 4 + 4;

/// One page of a topic's segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentPage {
    /// Sorted by range and segment number.
    pub segments: Vec<SegmentInfo>,
    /// Whether another page follows.
    pub more: bool,
}

/// A segment and the status of its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The range number.
    pub range: u64,
    /// The segment number within the range.
    pub segment: u64,
    /// Offset of its first record.
    pub start: u64,
    /// Exclusive end offset; `None` while the segment is active.
    pub end: Option<u64>,
    /// Stored size of the records; 0 while the segment is active.
    pub bytes: u64,
    /// For an active segment, the primary comes first.
    pub replicas: Vec<ReplicaInfo>,
}

/// One replica of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaInfo {
    pub node: NodeId,
    pub health: ReplicaHealth,
    /// Exclusive end offset of the durable records, as reported by the replica.
    pub end: Option<u64>,
    /// Size of the durable records.
    pub bytes: u64,
    /// Human-readable detail; may be empty.
    pub detail: Bytes,
}

/// The health of a segment replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaHealth {
    /// The replica's node was not queried.
    NotChecked,
    /// Sealed at the segment's end, with all records.
    Complete,
    /// Has all records, but is not sealed yet.
    InSync,
    /// Is missing records at the end.
    Lagging,
    /// Is being rebuilt and cannot serve requests yet.
    Rebuilding,
    /// A write failed. The replica rejects appends but is still readable.
    Stopped,
    /// Permanently out of service.
    Quarantined,
    /// Contains corrupt data.
    Damaged,
    /// The node has no such replica.
    Missing,
    /// The node is unreachable or did not respond.
    Unreachable,
}

/// The diagnosis of a range, node or consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The node whose in-memory state the diagnosis is based on.
    pub reported_by: NodeId,
    pub verdict: Verdict,
    /// A stable, machine-readable cause code.
    pub cause: Bytes,
    /// A human-readable description of the cause.
    pub text: Bytes,
    /// How long the condition has lasted, in milliseconds, if known.
    pub since_ms: Option<u64>,
    /// What will happen automatically, or what an operator can do.
    pub next: Bytes,
    /// Supporting details as name-value pairs, in display order.
    pub facts: Vec<(Bytes, Bytes)>,
    /// The segment involved, if any.
    pub segment: Option<SegmentInfo>,
}

/// The severity of a diagnosis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// Making progress, or idle and able to.
    Progressing,
    /// Waiting for a condition that resolves without intervention.
    Waiting,
    /// Blocked until something external changes.
    Stalled,
}

impl ReplicaHealth {
    /// All variants, indexed by wire number.
    pub const ALL: [Self; 10] = [
        Self::NotChecked,
        Self::Complete,
        Self::InSync,
        Self::Lagging,
        Self::Rebuilding,
        Self::Stopped,
        Self::Quarantined,
        Self::Damaged,
        Self::Missing,
        Self::Unreachable,
    ];

    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NotChecked => "not_checked",
            Self::Complete => "complete",
            Self::InSync => "in_sync",
            Self::Lagging => "lagging",
            Self::Rebuilding => "rebuilding",
            Self::Stopped => "stopped",
            Self::Quarantined => "quarantined",
            Self::Damaged => "damaged",
            Self::Missing => "missing",
            Self::Unreachable => "unreachable",
        }
    }

    /// Whether the replica can serve every record it should have.
    #[must_use]
    pub fn is_healthy(self) -> bool {
        matches!(self, Self::Complete | Self::InSync)
    }

    fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let number = usize::from(reader.u8()?);
        Self::ALL.get(number).copied().ok_or(Error::Invalid("a replica's health"))
    }

    fn number(self) -> u8 {
        match self {
            Self::NotChecked => 0,
            Self::Complete => 1,
            Self::InSync => 2,
            Self::Lagging => 3,
            Self::Rebuilding => 4,
            Self::Stopped => 5,
            Self::Quarantined => 6,
            Self::Damaged => 7,
            Self::Missing => 8,
            Self::Unreachable => 9,
        }
    }
}

impl Verdict {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Progressing => "progressing",
            Self::Waiting => "waiting",
            Self::Stalled => "stalled",
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, Error> {
        match reader.u8()? {
            0 => Ok(Self::Progressing),
            1 => Ok(Self::Waiting),
            2 => Ok(Self::Stalled),
            _ => Err(Error::Invalid("a verdict")),
        }
    }

    fn number(self) -> u8 {
        match self {
            Self::Progressing => 0,
            Self::Waiting => 1,
            Self::Stalled => 2,
        }
    }
}

pub(super) fn opt_u64(r: &mut Reader) -> Result<Option<u64>, Error> {
    Ok(if r.bool()? { Some(r.u64()?) } else { None })
}

pub(super) fn put_opt_u64(out: &mut BytesMut, number: Option<u64>) {
    out.put_bool(number.is_some());
    if let Some(number) = number {
        out.put_u64(number);
    }
}

impl SegmentPage {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let count = r.count(SEGMENT_BYTES_MIN)?;
        let segments = (0..count).map(|_| SegmentInfo::decode(r)).collect::<Result<_, _>>()?;
        Ok(Self { segments, more: r.bool()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_count(self.segments.len());
        self.segments.iter().for_each(|segment| segment.encode(out));
        out.put_bool(self.more);
    }
}

impl SegmentInfo {
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let replica = |replica: &ReplicaInfo| {
            REPLICA_BYTES_MIN + 8 * usize::from(replica.end.is_some()) + replica.detail.len()
        };
        let replicas: usize = self.replicas.iter().map(replica).sum();
        SEGMENT_BYTES_MIN + 8 * usize::from(self.end.is_some()) + replicas
    }

    fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (range, segment, start) = (r.u64()?, r.u64()?, r.u64()?);
        let (end, bytes) = (opt_u64(r)?, r.u64()?);
        let count = r.count(REPLICA_BYTES_MIN)?;
        let replicas = (0..count).map(|_| ReplicaInfo::decode(r)).collect::<Result<_, _>>()?;
        Ok(Self { range, segment, start, end, bytes, replicas })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.range);
        out.put_u64(self.segment);
        out.put_u64(self.start);
        put_opt_u64(out, self.end);
        out.put_u64(self.bytes);
        out.put_count(self.replicas.len());
        for replica in &self.replicas {
            out.put_u128(replica.node.0);
            out.put_u8(replica.health.number());
            put_opt_u64(out, replica.end);
            out.put_u64(replica.bytes);
            out.put_blob(&replica.detail);
        }
    }
}

impl ReplicaInfo {
    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            node: node(r)?,
            health: ReplicaHealth::decode(r)?,
            end: opt_u64(r)?,
            bytes: r.u64()?,
            detail: r.blob()?,
        })
    }
}

impl Explanation {
    /// Encodes the explanation without a frame, for sending to another node.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.encode(&mut out);
        out.freeze()
    }

    /// Decodes the output of [`to_bytes`](Self::to_bytes) and rejects trailing bytes.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let explanation = Self::decode(&mut reader)?;
        reader.finish()?;
        Ok(explanation)
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (reported_by, verdict) = (node(r)?, Verdict::decode(r)?);
        let (cause, text, since_ms, next) = (r.blob()?, r.blob()?, opt_u64(r)?, r.blob()?);
        let count = r.count(FACT_BYTES_MIN)?;
        let facts = (0..count).map(|_| Ok((r.blob()?, r.blob()?))).collect::<Result<_, Error>>()?;
        let segment = if r.bool()? { Some(SegmentInfo::decode(r)?) } else { None };
        Ok(Self { reported_by, verdict, cause, text, since_ms, next, facts, segment })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u128(self.reported_by.0);
        out.put_u8(self.verdict.number());
        out.put_blob(&self.cause);
        out.put_blob(&self.text);
        put_opt_u64(out, self.since_ms);
        out.put_blob(&self.next);
        out.put_count(self.facts.len());
        for (name, value) in &self.facts {
            out.put_blob(name);
            out.put_blob(value);
        }
        out.put_bool(self.segment.is_some());
        if let Some(segment) = &self.segment {
            segment.encode(out);
        }
    }
}
