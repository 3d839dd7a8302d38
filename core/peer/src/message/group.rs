//! Messages between a consumer group's coordinator and the nodes that its members are connected to. Cursors
//! are opaque here.
//!
//! ```text
//! heartbeats         = list<heartbeat> [opt<claim>*]                 at least one; then one opt for each
//! heartbeat          = key member:name known_generation:u64 idle_ms:u64 leaving:bool
//!                      waiting_ms:opt<u64> since_delivery_ms:opt<u64>
//! claim              = list<range:u64> has_released:bool is_relocating:bool
//! heartbeat_reply    = list<status>                                  one per heartbeat, in order
//! status             = 0 generation:u64 as_of:u64 list<range:u64> | 1 | 2 | 3 | 4 hint:opt<u128> | 5
//!                    | 6 generation:u64 as_of:u64 list<range:u64> standing
//! standing           = members:u32 pending:u32 must_release:bool reset_after:u64
//! assignment_changed = key generation:u64
//! member_commit      = key cursor:blob
//! commit_reply       = 0 as_of:u64 | 1 hint:opt<u128> | 2 refusal:u8 | 3
//! members            = key
//! members_reply      = 0 generation:u64 list<member:name ranges:u32 idle_ms:u64> commit_rate:opt<u64>
//!                    | 1 hint:opt<u128>
//! readers            = key
//! readers_reply      = bool
//! key                = topic:u128 group:name
//! name               = blob
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error as CodecError, Reader, Writer};
use types::{Generation, GroupName, MemberName, NodeId, RaftIndex, RangeSeq, TopicId, limits};

use super::codec::index;
use crate::hello::{opt_u64, opt_u128, put_opt_u64, put_opt_u128};
use crate::rope::Rope;

/// Identifies a consumer group. It uses the topic id, so a recreated topic has distinct groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupKey {
    pub topic: TopicId,
    pub group: GroupName,
}

/// A heartbeat that a node sends on behalf of a member connected to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberHeartbeat {
    pub key: GroupKey,
    pub member: MemberName,
    /// The assignment generation that the node has; 0 for none.
    pub known_generation: Generation,
    /// Milliseconds since the member was last active; 0 while it has a pending fetch.
    pub idle_ms: u64,
    /// The member is leaving the group.
    pub leaving: bool,
    /// How long the member's fetch or stream has been waiting for records; `None` if none is.
    pub waiting_ms: Option<u64>,
    /// Milliseconds since the member last received records on this node; `None` if it never has.
    pub since_delivery_ms: Option<u64>,
    /// `None` before machine version 2.
    pub claim: Option<Claim>,
}

/// What a member holds in its known generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// In ascending order. A new coordinator leaves them with the member.
    pub ranges: Vec<RangeSeq>,
    /// The member has committed everything that it received from other ranges.
    pub has_released: bool,
    /// The sender is shutting down while the member is between polls, so it will be slow to reconnect.
    pub is_relocating: bool,
}

/// A member's situation in one generation, apart from the ranges that it reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Number of members in the group.
    pub members: u32,
    /// Number of ranges that are being handed over to the member.
    pub pending: u32,
    /// A hand-over is waiting for this member's [`Claim::has_released`].
    pub must_release: bool,
    /// The last generation before the group was reset; 0 for none.
    pub reset_after: Generation,
}

/// The coordinator's reply to one heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberStatus {
    /// The member's current assignment.
    Assignment {
        generation: Generation,
        /// The vnode log index at which the assignment was computed. A node must have applied this index
        /// before it uses the assignment.
        as_of: RaftIndex,
        /// In ascending order.
        ranges: Vec<RangeSeq>,
        /// Present if the heartbeat had a claim.
        standing: Option<Standing>,
    },
    /// The node already has the current assignment.
    Unchanged,
    /// The member is no longer in the group.
    Removed,
    /// The group or the coordinator has reached its member limit.
    Full,
    /// The receiver does not coordinate groups on this topic.
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    },
    /// The member is in the group, but its assignment did not fit in this reply. Send another heartbeat.
    Retry,
}

/// Notification that a consumer group has a new assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignmentChanged {
    pub key: GroupKey,
    /// The new generation.
    pub generation: Generation,
}

/// A request to commit a member's positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberCommit {
    pub key: GroupKey,
    /// A cursor that was issued to the member.
    pub cursor: Bytes,
}

/// The outcome of a [`MemberCommit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitReply {
    /// The positions that the member was entitled to advance are committed.
    Stored {
        /// The vnode log index that a node must have applied to see the commit.
        as_of: RaftIndex,
    },
    /// Not committed: the receiver does not coordinate groups on this topic.
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    },
    /// Not committed.
    Refused(Refusal),
    /// The outcome is unknown: the commit may have been applied, or may still be.
    Unknown,
}

/// Why a commit was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The cursor was not issued for the topic.
    InvalidCursor,
    NoSuchTopic,
    /// The topic has reached its consumer group limit.
    TooManyGroups,
    Overloaded,
    /// The metadata is temporarily not writable.
    Unavailable,
    /// The topic is migrating to another vnode.
    Migrating,
}

/// The reply to a request for a consumer group's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersReply {
    Members {
        /// Generation of the current assignment.
        generation: Generation,
        /// Sorted by name.
        members: Vec<Member>,
        /// Recent commit rate in thousandths of a record per second, if known.
        commit_rate: Option<u64>,
    },
    /// The receiver does not coordinate groups on this topic.
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    },
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub name: MemberName,
    /// Number of assigned ranges.
    pub ranges: u32,
    /// Milliseconds since the member was last active.
    pub idle_ms: u64,
}

impl GroupKey {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u128(self.topic.0);
        out.put_blob(self.group.as_bytes());
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        let topic = TopicId(reader.u128()?);
        let group = GroupName::new(&reader.blob()?).map_err(|_| CodecError::Invalid("a group's name"))?;
        Ok(Self { topic, group })
    }
}

fn member(reader: &mut Reader) -> Result<MemberName, CodecError> {
    MemberName::new(&reader.blob()?).map_err(|_| CodecError::Invalid("a member's name"))
}

pub(super) fn encode_heartbeats(members: &[MemberHeartbeat], out: &mut BytesMut) {
    out.put_count(members.len());
    for heartbeat in members {
        heartbeat.key.encode(out);
        out.put_blob(heartbeat.member.as_bytes());
        out.put_u64(heartbeat.known_generation.0);
        out.put_u64(heartbeat.idle_ms);
        out.put_bool(heartbeat.leaving);
        put_opt_u64(out, heartbeat.waiting_ms);
        put_opt_u64(out, heartbeat.since_delivery_ms);
    }
    if members.iter().any(|heartbeat| heartbeat.claim.is_some()) {
        for heartbeat in members {
            out.put_bool(heartbeat.claim.is_some());
            if let Some(claim) = &heartbeat.claim {
                put_ranges(&claim.ranges, out);
                out.put_bool(claim.has_released);
                out.put_bool(claim.is_relocating);
            }
        }
    }
}

fn put_ranges(ranges: &[RangeSeq], out: &mut BytesMut) {
    out.put_count(ranges.len());
    ranges.iter().for_each(|range| out.put_u64(range.0));
}

fn read_ranges(reader: &mut Reader) -> Result<Vec<RangeSeq>, CodecError> {
    let count = reader.count(8)?;
    if count > limits::ACTIVE_RANGES_PER_TOPIC_MAX {
        return Err(CodecError::Invalid("a range count"));
    }
    let ranges: Vec<RangeSeq> = (0..count).map(|_| reader.u64().map(RangeSeq)).collect::<Result<_, _>>()?;
    if !ranges.is_sorted_by(|previous, next| previous < next) {
        return Err(CodecError::Invalid("the sort order"));
    }
    Ok(ranges)
}

pub(super) fn read_heartbeats(reader: &mut Reader) -> Result<Vec<MemberHeartbeat>, CodecError> {
    let count = reader.count(16 + 4 + 4 + 8 + 8 + 1 + 1 + 1)?;
    if count == 0 || count > limits::HEARTBEAT_MEMBERS_MAX {
        return Err(CodecError::Invalid("a member count"));
    }
    let read_heartbeat = |_| {
        let (key, member) = (GroupKey::read(reader)?, member(reader)?);
        let (known_generation, idle_ms) = (Generation(reader.u64()?), reader.u64()?);
        let (leaving, waiting_ms, since_delivery_ms) = (reader.bool()?, opt_u64(reader)?, opt_u64(reader)?);
        Ok(MemberHeartbeat {
            key,
            member,
            known_generation,
            idle_ms,
            leaving,
            waiting_ms,
            since_delivery_ms,
            claim: None,
        })
    };
    let mut members = (0..count).map(read_heartbeat).collect::<Result<Vec<_>, CodecError>>()?;
    if reader.remaining() > 0 {
        for heartbeat in &mut members {
            if reader.bool()? {
                heartbeat.claim = Some(Claim {
                    ranges: read_ranges(reader)?,
                    has_released: reader.bool()?,
                    is_relocating: reader.bool()?,
                });
            }
        }
        if members.iter().all(|heartbeat| heartbeat.claim.is_none()) {
            return Err(CodecError::Invalid("an empty list of claims"));
        }
    }
    Ok(members)
}

impl MemberStatus {
    fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Assignment { generation, as_of, ranges, standing } => {
                out.put_u8(if standing.is_some() { 6 } else { 0 });
                out.put_u64(generation.0);
                out.put_u64(as_of.0);
                put_ranges(ranges, out);
                if let Some(standing) = standing {
                    out.put_u32(standing.members);
                    out.put_u32(standing.pending);
                    out.put_bool(standing.must_release);
                    out.put_u64(standing.reset_after.0);
                }
            }
            Self::Unchanged => out.put_u8(1),
            Self::Removed => out.put_u8(2),
            Self::Full => out.put_u8(3),
            Self::NotCoordinator { hint } => {
                out.put_u8(4);
                put_opt_u128(out, hint.map(|node| node.0));
            }
            Self::Retry => out.put_u8(5),
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            tag @ (0 | 6) => {
                let (generation, as_of) = (Generation(reader.u64()?), index(reader)?);
                let ranges = read_ranges(reader)?;
                let mut standing = None;
                if tag == 6 {
                    let (members, pending, must_release) = (reader.u32()?, reader.u32()?, reader.bool()?);
                    let reset_after = Generation(reader.u64()?);
                    standing = Some(Standing { members, pending, must_release, reset_after });
                }
                Self::Assignment { generation, as_of, ranges, standing }
            }
            1 => Self::Unchanged,
            2 => Self::Removed,
            3 => Self::Full,
            4 => Self::NotCoordinator { hint: opt_u128(reader)?.map(NodeId) },
            5 => Self::Retry,
            _ => return Err(CodecError::Invalid("a member status")),
        })
    }
}

pub(super) fn encode_statuses(statuses: &[MemberStatus], out: &mut BytesMut) {
    out.put_count(statuses.len());
    statuses.iter().for_each(|status| status.encode(out));
}

pub(super) fn read_statuses(reader: &mut Reader) -> Result<Vec<MemberStatus>, CodecError> {
    let count = reader.count(1)?;
    if count > limits::HEARTBEAT_MEMBERS_MAX {
        return Err(CodecError::Invalid("a member count"));
    }
    (0..count).map(|_| MemberStatus::read(reader)).collect()
}

impl AssignmentChanged {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        self.key.encode(out);
        out.put_u64(self.generation.0);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(Self { key: GroupKey::read(reader)?, generation: Generation(reader.u64()?) })
    }
}

impl MemberCommit {
    pub(super) fn encode(&self, out: &mut Rope) {
        self.key.encode(out.fields());
        out.fields().put_count(self.cursor.len());
        out.push_shared(self.cursor.clone());
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        let (key, cursor) = (GroupKey::read(reader)?, reader.blob()?);
        let fits = cursor.len() <= limits::CURSOR_BYTES_MAX;
        if fits { Ok(Self { key, cursor }) } else { Err(CodecError::Invalid("the size of a cursor")) }
    }
}

impl CommitReply {
    pub(super) fn encode(self, out: &mut BytesMut) {
        match self {
            Self::Stored { as_of } => {
                out.put_u8(0);
                out.put_u64(as_of.0);
            }
            Self::NotCoordinator { hint } => {
                out.put_u8(1);
                put_opt_u128(out, hint.map(|node| node.0));
            }
            Self::Refused(refusal) => {
                out.put_u8(2);
                out.put_u8(match refusal {
                    Refusal::InvalidCursor => 0,
                    Refusal::NoSuchTopic => 1,
                    Refusal::TooManyGroups => 2,
                    Refusal::Overloaded => 3,
                    Refusal::Unavailable => 4,
                    Refusal::Migrating => 5,
                });
            }
            Self::Unknown => out.put_u8(3),
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => Self::Stored { as_of: index(reader)? },
            1 => Self::NotCoordinator { hint: opt_u128(reader)?.map(NodeId) },
            2 => Self::Refused(match reader.u8()? {
                0 => Refusal::InvalidCursor,
                1 => Refusal::NoSuchTopic,
                2 => Refusal::TooManyGroups,
                3 => Refusal::Overloaded,
                4 => Refusal::Unavailable,
                5 => Refusal::Migrating,
                _ => return Err(CodecError::Invalid("a refusal")),
            }),
            3 => Self::Unknown,
            _ => return Err(CodecError::Invalid("an outcome")),
        })
    }
}

impl MembersReply {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Members { generation, members, commit_rate } => {
                out.put_u8(0);
                out.put_u64(generation.0);
                out.put_count(members.len());
                for Member { name, ranges, idle_ms } in members {
                    out.put_blob(name.as_bytes());
                    out.put_u32(*ranges);
                    out.put_u64(*idle_ms);
                }
                put_opt_u64(out, *commit_rate);
            }
            Self::NotCoordinator { hint } => {
                out.put_u8(1);
                put_opt_u128(out, hint.map(|node| node.0));
            }
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        match reader.u8()? {
            0 => {
                let generation = Generation(reader.u64()?);
                let count = reader.count(4 + 4 + 8)?;
                if count > limits::MEMBERS_PER_GROUP_MAX {
                    return Err(CodecError::Invalid("a member count"));
                }
                let read_member =
                    |_| Ok(Member { name: member(reader)?, ranges: reader.u32()?, idle_ms: reader.u64()? });
                let members: Vec<Member> = (0..count).map(read_member).collect::<Result<_, CodecError>>()?;
                if !members.is_sorted_by(|previous, next| previous.name < next.name) {
                    return Err(CodecError::Invalid("the sort order"));
                }
                Ok(Self::Members { generation, members, commit_rate: opt_u64(reader)? })
            }
            1 => Ok(Self::NotCoordinator { hint: opt_u128(reader)?.map(NodeId) }),
            _ => Err(CodecError::Invalid("an outcome")),
        }
    }
}
