//! The encoding of one row of each table.
//!
//! ```text
//! topic    = id:u128 name:blob bits:u8 hash:u8 state:u8 next_range:u64
//!            policy(opt_blob) last_migration(00 | 01 u128)
//! range    = id span state:u8 parents(count:u32 u64*) next_segment:u64 sealed_end:u64 load_splits:u8
//!            flags:u8 [bit 1: removed_until:u64] [bit 0: prepared_segment:u64 replicas(count:u32 u128*)]
//! segment  = id start:u64 replicas(count:u32 u128*) opened:u64 state:u8 [length:u64 bytes:u64 at:u64 [lost:u64]]
//! position = topic:u128 group:blob committed:u64 positions(count:u32 span_position*)
//! ```
//!
//! This module validates each row on its own. `tables` checks consistency between rows.

use bytes::{BufMut, BytesMut};
use types::codec::{Reader, Writer};
use types::keyspace::KeyHash;
use types::{
    GroupName, Keyspace, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, TopicName, WallTime,
    limits,
};

use super::fields::{self, put_nodes, put_positions, put_range_id, put_segment_id, put_span};
use super::position::GroupPositions;
use super::segment::is_valid_replica_set;
use super::snapshot::Error;
use super::{Prepared, Range, RangeState, Sealed, Segment, SegmentState, Topic, TopicState};
use crate::cluster::PolicyName;

/// Minimum encoded size of a topic row.
pub(super) const TOPIC_BYTES_MIN: usize = 16 + 4 + 1 + 1 + 1 + 8 + 1 + 1;
/// Minimum encoded size of a range row.
pub(super) const RANGE_BYTES_MIN: usize = 24 + 16 + 1 + 4 + 8 + 8 + 1 + 1;
/// Minimum encoded size of a segment row.
pub(super) const SEGMENT_BYTES_MIN: usize = 32 + 8 + 4 + 8 + 1;
/// Minimum encoded size of a position row.
pub(super) const POSITION_BYTES_MIN: usize = 16 + 4 + 8 + 4;

pub(super) fn put_topic(out: &mut BytesMut, id: TopicId, topic: &Topic) {
    out.put_u128(id.0);
    out.put_blob(topic.name.as_str().as_bytes());
    out.put_u8(topic.keyspace.bits());
    out.put_u8(topic.key_hash.id());
    out.put_u8(match topic.state {
        TopicState::Active => 1,
        TopicState::Sealed => 2,
    });
    out.put_u64(topic.next_range_seq.0);
    out.put_opt_blob(topic.policy.as_ref().map(|name| name.as_str().as_bytes()));
    out.put_bool(topic.last_migration.is_some());
    if let Some(id) = topic.last_migration {
        out.put_u128(id.0);
    }
}

pub(super) fn topic(reader: &mut Reader) -> Result<(TopicId, Topic), Error> {
    let id = fields::topic_id(reader)?;
    let name = TopicName::new(&reader.blob()?).map_err(|_| Error::Inconsistent("invalid topic name"))?;
    let keyspace = Keyspace::from_bits(reader.u8()?).ok_or(Error::Inconsistent("invalid keyspace width"))?;
    let key_hash = KeyHash::from_id(reader.u8()?).ok_or(Error::Inconsistent("unknown key hash"))?;
    let state = match reader.u8()? {
        1 => TopicState::Active,
        2 => TopicState::Sealed,
        _ => return Err(Error::Inconsistent("invalid topic state")),
    };
    let next_range_seq = RangeSeq(reader.u64()?);
    let policy = reader.opt_blob()?.map(|name| PolicyName::new(&name)).transpose();
    let policy = policy.map_err(|_| Error::Inconsistent("invalid policy name"))?;
    let last_migration = if reader.bool()? { Some(fields::migration_id(reader)?) } else { None };
    Ok((id, Topic { name, keyspace, key_hash, state, next_range_seq, policy, last_migration }))
}

pub(super) fn put_range(out: &mut BytesMut, id: RangeId, range: &Range) {
    put_range_id(out, id);
    put_span(out, range.span);
    out.put_u8(match range.state {
        RangeState::Active => 1,
        RangeState::Sealed => 2,
        RangeState::Replaced => 3,
    });
    out.put_count(range.parents.len());
    for parent in &range.parents {
        out.put_u64(parent.0);
    }
    out.put_u64(range.next_segment_seq.0);
    out.put_u64(range.sealed_end.0);
    out.put_u8(range.load_splits);
    let has_removed = range.removed_until > WallTime(0);
    out.put_u8(u8::from(range.prepared.is_some()) | u8::from(has_removed) << 1);
    if has_removed {
        out.put_u64(range.removed_until.0);
    }
    if let Some(prepared) = &range.prepared {
        out.put_u64(prepared.seq.0);
        put_nodes(out, &prepared.replicas);
    }
}

pub(super) fn range(reader: &mut Reader) -> Result<(RangeId, Range), Error> {
    let id = fields::range_id(reader)?;
    let span = fields::span(reader)?;
    let state = match reader.u8()? {
        1 => RangeState::Active,
        2 => RangeState::Sealed,
        3 => RangeState::Replaced,
        _ => return Err(Error::Inconsistent("invalid range state")),
    };
    let count = reader.count(8)?;
    let parents = (0..count).map(|_| reader.u64().map(RangeSeq)).collect::<Result<_, _>>()?;
    let next_segment_seq = SegmentSeq(reader.u64()?);
    let sealed_end = Offset(reader.u64()?);
    let load_splits = reader.u8()?;
    let flags = reader.u8()?;
    let removed_until = WallTime(if flags & 2 != 0 { reader.u64()? } else { 0 });
    if flags >> 1 != u8::from(removed_until > WallTime(0)) {
        return Err(Error::Inconsistent("invalid range flags"));
    }
    let prepared = if flags & 1 != 0 { Some(Box::new(prepared(reader)?)) } else { None };
    if prepared.as_ref().is_some_and(|prepared| prepared.seq.0.checked_add(1) != Some(next_segment_seq.0)) {
        return Err(Error::Inconsistent("a prepared segment is not the last of its range"));
    }
    Ok((
        id,
        Range { span, state, parents, next_segment_seq, sealed_end, removed_until, load_splits, prepared },
    ))
}

fn prepared(reader: &mut Reader) -> Result<Prepared, Error> {
    let seq = SegmentSeq(reader.u64()?);
    let replicas = fields::nodes(reader)?;
    if is_valid_replica_set(&replicas) {
        Ok(Prepared { seq, replicas })
    } else {
        Err(Error::Inconsistent("invalid replica set in a prepared segment"))
    }
}

pub(super) fn put_segment(out: &mut BytesMut, id: SegmentId, segment: &Segment) {
    put_segment_id(out, id);
    out.put_u64(segment.start.0);
    put_nodes(out, &segment.replicas);
    out.put_u64(segment.opened_at.0);
    match segment.state {
        SegmentState::Active => out.put_u8(1),
        SegmentState::Sealed(sealed) => {
            out.put_u8(if sealed.lost > 0 { 3 } else { 2 });
            out.put_u64(sealed.length);
            out.put_u64(sealed.byte_size);
            out.put_u64(sealed.at.0);
            if sealed.lost > 0 {
                out.put_u64(sealed.lost);
            }
        }
    }
}

pub(super) fn segment(reader: &mut Reader) -> Result<(SegmentId, Segment), Error> {
    let id = fields::segment_id(reader)?;
    let start = Offset(reader.u64()?);
    let replicas = fields::nodes(reader)?;
    let opened_at = WallTime(reader.u64()?);
    let state = match reader.u8()? {
        1 => SegmentState::Active,
        kind @ (2 | 3) => {
            let (length, byte_size, at) = (reader.u64()?, reader.u64()?, WallTime(reader.u64()?));
            let lost = if kind == 3 { reader.u64()? } else { 0 };
            if (kind == 3) != (lost > 0) {
                return Err(Error::Inconsistent("segment is marked as lossy but lost no records"));
            }
            SegmentState::Sealed(Sealed { length, byte_size, lost, at })
        }
        _ => return Err(Error::Inconsistent("invalid segment state")),
    };
    let end_in_range = match state {
        SegmentState::Active => true,
        SegmentState::Sealed(Sealed { length, lost, .. }) => {
            start.checked_add(length).and_then(|end| end.checked_add(lost)).is_some()
        }
    };
    if !end_in_range || !is_valid_replica_set(&replicas) {
        return Err(Error::Inconsistent("invalid segment extent or replica set"));
    }
    Ok((id, Segment { start, replicas, opened_at, state }))
}

pub(super) fn put_position(
    out: &mut BytesMut,
    topic: TopicId,
    group: &GroupName,
    committed: &GroupPositions,
) {
    out.put_u128(topic.0);
    out.put_blob(group.as_bytes());
    out.put_u64(committed.committed_at.0);
    put_positions(out, &committed.positions);
}

pub(super) fn position(reader: &mut Reader) -> Result<(TopicId, GroupName, GroupPositions), Error> {
    let topic = fields::topic_id(reader)?;
    let group = GroupName::new(&reader.blob()?).map_err(|_| Error::Inconsistent("invalid group name"))?;
    let committed_at = WallTime(reader.u64()?);
    let positions = fields::positions(reader)?;
    if positions.is_empty() || positions.len() > limits::CURSOR_POSITIONS_MAX {
        return Err(Error::Inconsistent("group has no positions or too many"));
    }
    Ok((topic, group, GroupPositions { positions, committed_at }))
}
