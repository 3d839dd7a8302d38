//! Commands of the vnode state machine.
//!
//! Names, keyspace widths, hash ids and replica sets are carried unvalidated. An invalid one is not a
//! decoding error: `apply` refuses it identically on every member.

mod decode;
mod encode;

use bytes::Bytes;
use types::{FenceToken, RangeId, SegmentId, TopicId};

use super::{
    Commit, CreateTopic, ExpireGroup, Export, Migration, PrepareSegment, RegisterSegment, SealSegment,
    SetOwnership, SetSegmentReplicas,
};
use crate::machine::Version;

/// Command numbers. Never reused.
mod kind {
    pub(super) const CREATE_TOPIC: u16 = 1;
    pub(super) const SEAL_TOPIC: u16 = 2;
    pub(super) const DELETE_TOPIC: u16 = 3;
    pub(super) const REGISTER_SEGMENT: u16 = 4;
    pub(super) const SEAL_SEGMENT: u16 = 5;
    pub(super) const DELETE_SEGMENT: u16 = 6;
    pub(super) const COMMIT_POSITIONS: u16 = 7;
    pub(super) const SPLIT_RANGE: u16 = 8;
    pub(super) const MERGE_RANGES: u16 = 9;
    pub(super) const SET_SEGMENT_REPLICAS: u16 = 10;
    pub(super) const BIND_TOPIC_POLICY: u16 = 11;
    pub(super) const EXPIRE_GROUP: u16 = 12;
    pub(super) const BEGIN_MIGRATION: u16 = 13;
    pub(super) const END_MIGRATION: u16 = 14;
    pub(super) const EXTRACT_TOPIC: u16 = 15;
    pub(super) const INSERT_TOPIC: u16 = 16;
    pub(super) const SET_OWNERSHIP: u16 = 17;
    pub(super) const UPGRADE: u16 = 18;
    pub(super) const SPLIT_BY_LOAD: u16 = 19;
    pub(super) const MERGE_BY_LOAD: u16 = 20;
    pub(super) const PREPARE_SEGMENT: u16 = 21;
    pub(super) const RESTORE_TOPIC: u16 = 22;
}

/// A command in a vnode's Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds a topic with one range over its whole keyspace.
    CreateTopic(CreateTopic),
    /// Makes every range of a topic permanently read-only. Idempotent.
    SealTopic { topic: TopicId },
    /// Removes a topic, its ranges, segments and positions.
    DeleteTopic { topic: TopicId },
    /// Sets or clears a topic's storage policy binding. The policy need not be defined.
    BindTopicPolicy { topic: TopicId, policy: Option<Bytes> },
    /// Splits an active range into two halves.
    SplitRange { range: RangeId },
    /// Merges two active buddy ranges into one.
    MergeRanges { a: RangeId, b: RangeId },
    /// An automatic split. Its children are eligible for `MergeByLoad`.
    SplitByLoad { range: RangeId },
    /// An automatic merge. Both ranges must result from automatic splits.
    MergeByLoad { a: RangeId, b: RangeId },
    /// Opens the next segment of a range.
    RegisterSegment(RegisterSegment),
    /// Registers the active segment's successor in advance.
    PrepareSegment(PrepareSegment),
    /// Seals a segment and records its length.
    SealSegment(SealSegment),
    /// Replaces a sealed segment's replica set.
    SetSegmentReplicas(SetSegmentReplicas),
    /// Deletes a sealed segment that is empty or the oldest of its range. Its replicas may be deleted once
    /// this succeeds.
    DeleteSegment { segment: SegmentId },
    /// Commits consumer group positions. Each commit succeeds or fails independently.
    CommitPositions {
        /// Applied in this order.
        commits: Vec<Commit>,
    },
    /// Deletes the positions of an idle consumer group.
    ExpireGroup(ExpireGroup),
    /// Fences a topic for migration. Idempotent.
    BeginMigration(Migration),
    /// Removes a migration fence. Idempotent.
    EndMigration(Migration),
    /// Removes a fenced topic and returns its export. Succeeds if the topic is absent.
    ExtractTopic(Migration),
    /// Adds a topic exported by another vnode. Idempotent.
    InsertTopic {
        export: Box<Export>,
        /// The proposer's lease token.
        lease: FenceToken,
    },
    /// Creates a topic with its ranges, sealed segments and positions. Needs machine version 2.
    RestoreTopic(Box<Export>),
    /// Sets the token range that the vnode owns.
    SetOwnership(SetOwnership),
    /// Raises the effective version; a lower one changes nothing.
    Upgrade {
        /// A version that every member of the Raft group supports.
        to: Version,
    },
}
