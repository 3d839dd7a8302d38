//! Responses that list and describe consumer groups.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};

use super::inspect::{opt_u64, put_opt_u64};

/// Minimum encoded name: non-null and empty.
const NAME_BYTES_MIN: usize = 1 + 4;
/// Minimum encoded member: an empty name.
const MEMBER_BYTES_MIN: usize = NAME_BYTES_MIN + 4 + 8;
/// Minimum encoded range lag: no optional fields.
const RANGE_BYTES_MIN: usize = 8 + 8 + 1 + 1 + 1;

/// One page of the consumer groups that have members or committed positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupNames {
    /// Sorted bytewise; never null.
    pub names: Vec<Bytes>,
    /// Whether another page follows.
    pub more: bool,
}

/// A consumer group's members and total lag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupInfo {
    /// Generation of the current assignment; 0 if there is none.
    pub generation: u64,
    /// Sorted by name.
    pub members: Vec<MemberInfo>,
    /// Records stored and not yet committed by the group.
    pub lag: u64,
    /// If false, `lag` is an upper bound.
    pub lag_exact: bool,
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// Never null.
    pub name: Bytes,
    /// Number of assigned ranges.
    pub ranges: u32,
    /// Milliseconds since the member's last heartbeat.
    pub idle_ms: u64,
}

/// A consumer group's lag on a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLag {
    /// Records stored and not committed by the group, over all ranges.
    pub records: u64,
    /// If false, `records` is an upper bound.
    pub exact: bool,
    /// Age of the oldest uncommitted record, in milliseconds. `None` if there is no lag or no such record
    /// could be read.
    pub oldest_ms: Option<u64>,
    /// Recent commit rate, in thousandths of a record per second. `None` if not yet known.
    pub commit_rate: Option<u64>,
    /// Estimated milliseconds until retention deletes uncommitted records, at current rates. `None` if no
    /// loss is expected.
    pub retention_headroom_ms: Option<u64>,
    /// One page of the ranges the group is reading or has yet to reach, sorted by number.
    pub ranges: Vec<RangeLag>,
    /// Whether another page follows.
    pub more: bool,
}

/// A consumer group's lag on one range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeLag {
    /// The range number.
    pub range: u64,
    /// See [`GroupLag::records`].
    pub records: u64,
    /// See [`GroupLag::exact`].
    pub exact: bool,
    /// See [`GroupLag::oldest_ms`].
    pub oldest_ms: Option<u64>,
    /// See [`GroupLag::retention_headroom_ms`].
    pub retention_headroom_ms: Option<u64>,
}

fn name(reader: &mut Reader) -> Result<Bytes, Error> {
    reader.opt_blob()?.ok_or(Error::Invalid("a null name"))
}

impl GroupNames {
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let mut names = Vec::new();
        for _ in 0..reader.count(NAME_BYTES_MIN)? {
            names.push(name(reader)?);
        }
        Ok(Self { names, more: reader.bool()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_count(self.names.len());
        self.names.iter().for_each(|name| out.put_opt_blob(Some(name)));
        out.put_bool(self.more);
    }
}

impl GroupInfo {
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let generation = reader.u64()?;
        let mut members = Vec::new();
        for _ in 0..reader.count(MEMBER_BYTES_MIN)? {
            members.push(MemberInfo { name: name(reader)?, ranges: reader.u32()?, idle_ms: reader.u64()? });
        }
        Ok(Self { generation, members, lag: reader.u64()?, lag_exact: reader.bool()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.generation);
        out.put_count(self.members.len());
        for member in &self.members {
            out.put_opt_blob(Some(&member.name));
            out.put_u32(member.ranges);
            out.put_u64(member.idle_ms);
        }
        out.put_u64(self.lag);
        out.put_bool(self.lag_exact);
    }
}

impl GroupLag {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (records, exact) = (r.u64()?, r.bool()?);
        let (oldest_ms, commit_rate, retention_headroom_ms) = (opt_u64(r)?, opt_u64(r)?, opt_u64(r)?);
        let mut ranges = Vec::new();
        for _ in 0..r.count(RANGE_BYTES_MIN)? {
            ranges.push(RangeLag::decode(r)?);
        }
        Ok(Self { records, exact, oldest_ms, commit_rate, retention_headroom_ms, ranges, more: r.bool()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.records);
        out.put_bool(self.exact);
        put_opt_u64(out, self.oldest_ms);
        put_opt_u64(out, self.commit_rate);
        put_opt_u64(out, self.retention_headroom_ms);
        out.put_count(self.ranges.len());
        self.ranges.iter().for_each(|range| range.encode(out));
        out.put_bool(self.more);
    }
}

impl RangeLag {
    fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (range, records, exact) = (r.u64()?, r.u64()?, r.bool()?);
        Ok(Self { range, records, exact, oldest_ms: opt_u64(r)?, retention_headroom_ms: opt_u64(r)? })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.range);
        out.put_u64(self.records);
        out.put_bool(self.exact);
        put_opt_u64(out, self.oldest_ms);
        put_opt_u64(out, self.retention_headroom_ms);
    }
}
