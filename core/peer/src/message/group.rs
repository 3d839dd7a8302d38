//! Messages between a consumer group's coordinator and the nodes that its members are connected to. Cursors
//! are opaque here.

use std::sync::Arc;

use bytes::Bytes;
use types::codec::Codec;
use types::collections::SortedMap;
use types::cursor::SpanPosition;
use types::{
    Generation, GroupName, Instant, MemberName, NodeId, RaftIndex, RangeSeq, ResetEpoch, TopicId, WallTime,
    limits,
};

/// Identifies a consumer group. It uses the topic id, so a recreated topic has distinct groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct GroupKey {
    pub topic: TopicId,
    pub group: GroupName,
}

/// A heartbeat that a node sends on behalf of a member connected to it.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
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
    pub claim: Claim,
    pub profile: Option<Profile>,
}

/// The client behind a member, as the member's node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Profile {
    #[codec(len = ..=limits::USER_NAME_BYTES_MAX)]
    pub user: Arc<str>,
    /// The client's IP address; empty if unknown.
    #[codec(len = ..=limits::NODE_ADDRESS_BYTES_MAX)]
    pub address: Arc<str>,
    /// Orders the processes that use one member name. `None` if the client does not tell, in which case it
    /// reports neither of the durations.
    pub process: Option<(u64, u64)>,
    pub processing_timeout_ms: u32,
    /// How long it has held records without finishing one.
    pub held_ms: u32,
    /// When it joined, on its node's clock. This tells an evicted member from the one that has joined again.
    pub joined_at: Instant,
}

/// Why a client may not be the member that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Dismissal {
    /// A newer process has the name.
    Fenced = 0,
    /// Another user's process has the name.
    NameTaken = 1,
    Evicted = 2,
}

/// The outcome of a request to evict a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum EvictReply {
    Evicted = 0,
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    } = 1,
    NoSuchMember = 2,
}

/// What a member holds in its known generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Claim {
    /// In ascending order. A new coordinator leaves them with the member.
    #[codec(valid = are_assignable)]
    pub ranges: Vec<RangeSeq>,
    /// The member has committed everything that it received from other ranges.
    pub has_released: bool,
    /// The sender is shutting down while the member is between polls, so it will be slow to reconnect.
    pub is_relocating: bool,
}

/// A member's situation in one generation, apart from the ranges that it reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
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
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum MemberStatus {
    /// The node already has the current assignment.
    Unchanged = 1,
    /// The member is no longer in the group.
    Removed = 2,
    /// The group or the coordinator has reached its member limit.
    Full = 3,
    /// The receiver does not coordinate groups on this topic.
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    } = 4,
    /// The member is in the group, but its assignment did not fit in this reply. Send another heartbeat.
    Retry = 5,
    /// The member's current assignment.
    Assignment {
        generation: Generation,
        /// The vnode log index at which the assignment was computed. A node must have applied this index
        /// before it uses the assignment.
        #[codec(valid = RaftIndex::is_bounded)]
        as_of: RaftIndex,
        /// In ascending order.
        #[codec(valid = are_assignable)]
        ranges: Vec<RangeSeq>,
        standing: Standing,
    } = 6,
    /// The client with the heartbeat's profile must be instructed to stop.
    Dismissed(Dismissal) = 7,
}

/// Notification that a consumer group has a new assignment.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct AssignmentChanged {
    pub key: GroupKey,
    /// The new generation.
    pub generation: Generation,
}

/// A request to commit a member's positions.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct MemberCommit {
    pub key: GroupKey,
    /// A cursor that was issued to the member.
    #[codec(len = ..=limits::CURSOR_BYTES_MAX)]
    pub cursor: Bytes,
}

/// Offsets that a Kafka group's coordinator has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct OffsetCommit {
    pub key: GroupKey,
    /// Who is charged for a new group.
    pub user: Arc<str>,
    pub is_from_member: bool,
    /// The metadata's `OffsetChanges` and the topic's [`ResetEpoch`] when they were accepted, encoded.
    pub changes: Bytes,
}

/// What a Kafka coordinator knows of a group.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum KafkaGroupReply {
    /// The client protocol's `KafkaGroup`, encoded.
    Group(Bytes) = 0,
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    } = 1,
    NoSuchGroup = 2,
    /// Like `Group`, for one that has no members on any topic. From machine version 6 on.
    EmptyGroup {
        group: Bytes,
        since: types::WallTime,
    } = 3,
}

/// The outcome of a [`MemberCommit`] or an [`OffsetCommit`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum CommitReply {
    /// The positions that the member was entitled to advance are committed.
    Stored {
        /// The vnode log index that a node must have applied to see the commit.
        #[codec(valid = RaftIndex::is_bounded)]
        as_of: RaftIndex,
    } = 0,
    /// Not committed: the receiver does not coordinate groups on this topic.
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    } = 1,
    /// Not committed.
    Refused(Refusal) = 2,
    /// The outcome is unknown: the commit may have been applied, or may still be.
    Unknown = 3,
    /// Not committed: an [`OffsetCommit`] must name the native offsets that it replaces. By partition.
    NativeOffsets(types::collections::SortedMap<u32, u64>) = 9,
}

/// Why a commit was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Refusal {
    /// The cursor was not issued for the topic.
    InvalidCursor = 0,
    NoSuchTopic = 1,
    /// The topic has reached its consumer group limit.
    TooManyGroups = 2,
    Overloaded = 3,
    /// The metadata is temporarily not writable.
    Unavailable = 4,
    /// The topic is migrating to another vnode.
    Migrating = 5,
    /// An [`OffsetCommit`] that is from no member has found native members.
    GroupActive = 6,
    /// The name is a share group's, which only a cluster at machine version 5 has.
    ShareGroup = 7,
}

/// The reply to a request for a consumer group's members.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum MembersReply {
    Members {
        /// Generation of the current assignment.
        generation: Generation,
        /// Sorted by name.
        #[codec(len = ..=limits::MEMBERS_PER_GROUP_MAX, valid = are_sorted)]
        members: Vec<Member>,
        /// Recent commit rate in thousandths of a record per second, if known.
        commit_rate: Option<u64>,
        /// One for each member, in the same order.
        #[codec(len = ..=limits::MEMBERS_PER_GROUP_MAX)]
        profiles: Vec<Profile>,
        /// The number of a share group's records that wait for their time, by the start of their partition's span.
        /// Empty below machine version 7.
        #[codec(trailing)]
        delayed: SortedMap<u64, u64>,
    } = 0,
    /// The receiver does not coordinate groups on this topic.
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    } = 1,
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Member {
    pub name: MemberName,
    /// Number of assigned ranges.
    pub ranges: u32,
    /// Milliseconds since the member was last active.
    pub idle_ms: u64,
}

/// The reply to a request for a consumer group's positions.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum PositionsReply {
    /// The receiver does not store them, or could not confirm that they are current.
    Unavailable = 0,
    Ordinary(Committed) = 1,
    /// Only a cluster at machine version 5 has share groups.
    Share(Box<SharePositions>) = 2,
}

/// A consumer group's committed positions, read after a read barrier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Committed {
    /// Sorted and disjoint. Empty if the group has never committed.
    #[codec(len = ..=limits::CURSOR_POSITIONS_MAX, valid = are_disjoint)]
    pub positions: Vec<SpanPosition>,
    /// The time of the last commit.
    pub at: Option<WallTime>,
    /// Number of consumer groups with positions on the topic.
    pub topic_groups: u64,
    /// What counts against the sender's budget for positions when the topic gets a new group.
    pub charged_bytes: u64,
    /// The vnode's leader, if known.
    pub leader: Option<NodeId>,
    /// The topic's epoch at these positions.
    pub reset_epoch: ResetEpoch,
}

/// A share group's start offsets, and what lies above them in the same state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct SharePositions {
    pub committed: Committed,
    pub outcomes: ShareOutcomes,
}

/// Has only the ranges with stored outcomes.
pub type ShareOutcomes = SortedMap<RangeSeq, RangeOutcomes>;

/// Counts a range's retained offsets between a share group's start and its last stored outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct RangeOutcomes {
    pub finished: u64,
    pub unfinished: u64,
    /// Several partitions read the range, and each counts for its part of the keys.
    pub is_estimate: bool,
}

fn are_disjoint(positions: &[SpanPosition]) -> bool {
    positions.is_sorted_by(|a, b| a.span.end() <= b.span.start())
}

fn are_assignable(ranges: &[RangeSeq]) -> bool {
    ranges.len() <= limits::ACTIVE_RANGES_PER_TOPIC_MAX && ranges.is_sorted_by(|a, b| a < b)
}

fn are_sorted(members: &[Member]) -> bool {
    members.is_sorted_by(|a, b| a.name < b.name)
}
