//! Commands of the vnode state machine.
//!
//! Names, keyspace widths, hash ids and replica sets are carried unvalidated. An invalid one is not a
//! decoding error: `apply` refuses it identically on every member.

use bytes::{Bytes, BytesMut};
use types::codec::Variants;
use types::{FenceToken, RangeId, RangeSeq, SegmentId, TopicId};

use super::{
    Commit, CreateTopic, ExpireGroup, ExpiryBasis, Export, Migration, PrepareSegment, Refusal,
    RegisterSegment, SealSegment, SetOwnership, SetSegmentReplicas,
};
use crate::machine::{Envelope, Version};

/// A command in a vnode's Raft log. The discriminant is its number, which is never reused.
#[derive(Clone, Debug, PartialEq, Eq, Variants)]
#[codec(kind = Kind)]
#[repr(u16)]
pub enum Command {
    /// Adds a topic with its settings and its first ranges.
    CreateTopic(CreateTopic) = 1,
    /// Makes every range of a topic permanently read-only. Idempotent.
    SealTopic { topic: TopicId } = 2,
    /// Closes a topic like `SealTopic`, and marks it for the trash, which it enters once no primary can write to it.
    /// With `purges`, it skips the trash. Idempotent.
    BeginDeletion { topic: TopicId, purges: bool } = 3,
    /// Finishes or undoes a deletion that has begun.
    Trash { topic: TopicId, step: super::TrashStep } = 170,
    /// Sets or clears a topic's storage policy binding. The policy need not be defined.
    BindTopicPolicy { topic: TopicId, policy: Option<Bytes> } = 11,
    /// Opens an imported topic to producers. Idempotent.
    FinishImport { topic: TopicId } = 151,
    /// Like `FinishImport`, and has each partition jump to `next` if the topic may, and was not open already.
    ForceFinishImport { topic: TopicId, next: types::Offset } = 270,
    /// Has a range of a mirror jump to the end of `offsets`, if it ends within them. Idempotent.
    JumpImport { range: RangeId, offsets: std::ops::Range<types::Offset> } = 271,
    /// Like `AddPartitions`, for a topic that is importing. Idempotent.
    GrowImport { topic: TopicId, total: u32, by: super::Attribution } = 152,
    /// Like `GrowImport`, and marks the added partitions as `GrowTopic` does.
    GrowMirror { topic: TopicId, total: u32, by: super::Attribution } = 260,
    /// Records an importer's progress and changes the topic's own settings, unless the import is finished.
    ReportImport {
        topic: TopicId,
        report: Box<types::mirror::Report>,
        changes: types::settings::Changes,
        now: types::WallTime,
    } = 153,
    /// Like `TrimRanges`, unless the import is finished.
    TrimImport { topic: TopicId, starts: Vec<(RangeSeq, types::Offset)> } = 154,
    /// Changes some of a topic's own settings. With a `basis`, only while that is the topic's `limits_digest`.
    Configure { topic: TopicId, changes: types::settings::Changes, basis: Option<u64> } = 27,
    /// Makes the topic leave the location, whatever its policy says.
    Recall { topic: TopicId } = 180,
    /// Gives up unreadable records of a topic.
    AcceptLoss { topic: TopicId, loss: types::AcceptedLoss } = 181,
    /// Records that offsets are lost, readable again or given up. Skips those that are not retained. Idempotent.
    ChangeLosses { topic: TopicId, step: super::LossStep, offsets: Vec<types::LostOffsets> } = 250,
    /// Like `DeleteSegment`, unless the topic's limits may have changed since retention decided on it.
    ExpireSegment { segment: SegmentId, basis: ExpiryBasis } = 28,
    /// Voids the expiries that were decided before a policy or the cluster's retention changed.
    PoliciesChanged = 36,
    /// Splits an active range into two halves.
    SplitRange { range: RangeId } = 8,
    /// Like `SplitRange`, also in a pinned topic.
    ForceSplit { range: RangeId } = 40,
    /// Stops splits and merges, or with `None` allows them again. Idempotent.
    SetPin { topic: TopicId, pin: Option<super::Attribution> } = 41,
    /// Stops automatic splits and merges, because `reader` has read the topic without a group. Changes nothing if that
    /// has happened before.
    HoldSplits { topic: TopicId, reader: types::quota::Client } = 280,
    /// Like `SetPin` with `None`, and lifts the topic's hold for good, if it has one. Idempotent.
    AllowSplits { topic: TopicId } = 281,
    /// Gives a Kafka group that has offsets in the topic these offsets, where it has none. Idempotent.
    CommitStarts {
        topic: TopicId,
        group: types::GroupName,
        /// The topic's partition count, as the proposer knows it.
        partitions: u32,
        offsets: types::collections::SortedMap<u32, u64>,
    } = 289,
    /// Marks an elastic topic that has only ever had one range as fixed. Idempotent.
    MakeFixed { topic: TopicId, by: super::Attribution } = 44,
    /// Undoes `MakeFixed`, unless the topic has grown or holds a transaction. Idempotent.
    MakeElastic { topic: TopicId } = 45,
    /// Like `MakeFixed`, and adds empty partitions until the topic has `total`.
    AddPartitions {
        topic: TopicId,
        total: u32,
        by: super::Attribution,
        /// The nodes of each added partition, or empty.
        assignments: Vec<Vec<types::NodeId>>,
    } = 43,
    /// Like `AddPartitions`, and marks the added partitions for each consumer group that has offsets in the topic.
    GrowTopic { topic: TopicId, total: u32, by: super::Attribution, assignments: Vec<Vec<types::NodeId>> } =
        46,
    /// Replaces the assignments of partitions, unless one of them has changed since the proposer read it.
    Assign { topic: TopicId, changes: types::collections::SortedMap<RangeSeq, super::AssignmentChange> } =
        190,
    /// Sets or replaces the automatic assignments of ranges. Refused if it would change none of them.
    AssignAutomatically {
        topic: TopicId,
        changes: types::collections::SortedMap<RangeSeq, super::AutoChange>,
    } = 191,
    /// Replaces a topic's manual assignments by automatic ones on the same nodes. Idempotent.
    ReleaseAssignments(super::ReleaseAssignments) = 192,
    /// Records that nodes may lack records of ranges, or have caught up. Refused if it would change nothing.
    ChangeLags { topic: TopicId, changes: Vec<super::LagChange> } = 193,
    /// Like `SealSegment`, and records that these of its nodes may lack some of its records.
    SealWithLags { seal: SealSegment, lagging: Vec<types::NodeId> } = 196,
    /// Merges two active buddy ranges into one.
    MergeRanges { a: RangeId, b: RangeId } = 9,
    /// An automatic split. Its children are eligible for `MergeByLoad`.
    SplitByLoad { range: RangeId } = 19,
    /// An automatic merge. Both ranges must result from automatic splits.
    MergeByLoad { a: RangeId, b: RangeId } = 20,
    /// Removes some of the retired ranges that, like all their ancestors, have no segments.
    RemoveRanges {
        topic: TopicId,
        /// Spares the ranges that were retired after the topic's `next_range_seq` had this value.
        below: RangeSeq,
    } = 29,
    /// Raises the start offsets of ranges. None may exceed its range's committed end. Idempotent.
    TrimRanges { topic: TopicId, starts: Vec<(RangeSeq, types::Offset)> } = 60,
    /// Lets a user's Kafka consumers pass these offsets of partitions once they have expired. Idempotent.
    BeginReplay { topic: TopicId, user: std::sync::Arc<str>, partitions: Vec<(u32, super::Replay)> } = 59,
    /// Opens the next segment of a range.
    RegisterSegment(RegisterSegment) = 4,
    /// Registers the active segment's successor in advance.
    PrepareSegment(PrepareSegment) = 21,
    /// Seals a segment and records its length.
    SealSegment(SealSegment) = 5,
    /// Precedes a lossy seal that silent replicas may later disprove.
    RecordDoubt(super::Doubt) = 231,
    /// Records what one of those replicas shows.
    Testify { segment: SegmentId, node: types::NodeId, testimony: super::Testimony } = 232,
    /// Gives a sealed segment its summary, unless it has one.
    SummarizeSegment { segment: SegmentId, summary: super::Summary } = 61,
    /// Replaces a sealed segment's replica set.
    SetSegmentReplicas(SetSegmentReplicas) = 10,
    /// Raises the backup round. A lower one changes nothing.
    BeginRound { round: u64 } = 160,
    /// Sets, replaces or clears the `remote` of sealed segments.
    AttachRemote(super::AttachRemote) = 161,
    /// Empties the replica sets of the rows that still have these copies, without gaps. Skips the others.
    EvictSegments { range: RangeId, rows: types::collections::SortedMap<types::SegmentSeq, super::Remote> } =
        162,
    /// Deletes a sealed segment that is empty or the oldest of its range. Its replicas may be deleted once
    /// this succeeds.
    DeleteSegment { segment: SegmentId } = 6,
    /// One step of a compaction pass, such as the swap of sealed segments for their replacement.
    Compact { range: RangeId, step: super::CompactionStep } = 126,
    /// Commits consumer group positions. Each commit succeeds or fails independently.
    CommitPositions {
        /// Applied in this order.
        commits: Vec<Commit>,
    } = 7,
    /// Sets a consumer group's positions, or deletes it if there are none. Earlier reads can no longer commit.
    ResetGroup(Commit) = 33,
    /// Like `ResetGroup` without positions, unless the group has changed since the proposer saw `basis`.
    DeleteGroup { topic: TopicId, group: types::GroupName, basis: super::GroupBasis } = 47,
    /// Moves a consumer group past one record, unless it has moved since the proposer found that record.
    SkipRecord(super::SkipRecord) = 120,
    /// Deletes the positions of an idle consumer group.
    ExpireGroup(ExpireGroup) = 12,
    /// Records what has become of offsets that a share group had locked: all of them, or none. Idempotent.
    StoreOutcomes(super::StoreOutcomes) = 240,
    /// Creates the row of a share group, or resets some of its partitions.
    SetShareStarts(super::SetShareStarts) = 241,
    /// Locks records of an ordered share group: all of them, or none if one is finished, dead or locked, or its key is.
    LockRecords(super::LockRecords) = 242,
    /// Ends locks and records their outcomes: all of them, or none if one of the locks has ended before.
    EndLocks(super::EndLocks) = 243,
    /// Makes finished records available again to one share group: all of them, or none if one has an obstacle.
    Redeliver(super::Redeliver) = 247,
    /// Makes records available again that have used their deliveries, and still wait for their dead letters.
    RetryDead(super::RetryDead) = 248,
    /// Raises the epoch of a coordinator topic, which it creates if necessary.
    OpenCoordinator(super::OpenCoordinator) = 110,
    /// Creates, changes or deletes a Kafka group in a coordinator topic.
    StoreGroup(super::StoreGroup) = 111,
    /// Precedes the first transactional batch in a range of a fixed topic. Idempotent.
    OpenLedger { range: RangeId } = 135,
    /// Adds the transactions of further sealed records to a range's ledger.
    AdvanceLedger(super::AdvanceLedger) = 136,
    /// Adds the Kafka producers of further sealed records to a range's snapshot.
    AdvanceProducers(super::AdvanceProducers) = 143,
    /// Removes idle producers from a range's snapshot.
    ForgetProducers(super::ForgetProducers) = 144,
    /// Fences a topic for migration. Idempotent.
    BeginMigration(Migration) = 13,
    /// Removes a migration fence. Idempotent.
    EndMigration(Migration) = 14,
    /// Removes a fenced topic and returns its export. Succeeds if the topic is absent.
    ExtractTopic(Migration) = 15,
    /// Adds a topic exported by another vnode. Idempotent.
    InsertTopic {
        /// The proposer's lease token.
        lease: FenceToken,
        export: Box<Export>,
    } = 16,
    /// Stores a part of an export that is too large for `InsertTopic`. Idempotent.
    StageTopic { lease: FenceToken, part: super::PartId, bytes: Bytes } = 233,
    /// Like `InsertTopic`, for the export that consists of this many staged parts.
    InsertStaged { lease: FenceToken, topic: TopicId, name: types::TopicName, parts: u32 } = 234,
    /// Creates a topic with its ranges, sealed segments and positions.
    RestoreTopic(Box<Export>) = 22,
    /// Stores an encoded [`ProducerPage`](super::ProducerPage) of a topic that is about to be restored. Idempotent.
    StageProducers { name: types::TopicName, part: super::PartId, page: Bytes } = 145,
    /// Like `RestoreTopic`, for an export whose producers are in this many staged pages.
    RestoreStaged { pages: u32, export: Box<Export> } = 146,
    /// Adds the epochs of names that were used in another vnode. Idempotent.
    InheritNames(super::UsedNames) = 147,
    /// Sets the token range that the vnode owns.
    SetOwnership(SetOwnership) = 17,
    /// Raises the effective version; a lower one changes nothing.
    Upgrade {
        /// A version that every member of the Raft group supports.
        to: Version,
    } = 18,
}

impl Command {
    /// Encodes the command as a Raft log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        Envelope::write_header(self.version(), self.kind().number(), &mut out);
        self.encode_fields(&mut out);
        out.freeze()
    }

    /// Decodes an entry without applying the version gate. Returns `None` if this build cannot decode it.
    #[must_use]
    pub fn read(entry: &Bytes) -> Option<Self> {
        let mut entry = entry.clone();
        super::layout::take_layout(&mut entry);
        super::footprint::take_ceiling(&mut entry);
        Self::decode(Envelope::decode(&entry).ok()?).ok()
    }

    /// Decodes the command in an envelope that passed the version gate.
    pub(super) fn decode(Envelope { version, kind, body }: Envelope) -> Result<Self, Refusal> {
        let kind = Kind::from_number(kind).filter(|_| version >= Version::FIRST);
        let kind = kind.ok_or(Refusal::UnknownCommand)?;
        let command = Self::decode_fields(kind, body).ok();
        command.filter(|command| command.version() == version).ok_or(Refusal::InvalidCommand)
    }

    /// The lowest machine version that applies this command.
    #[must_use]
    pub fn version(&self) -> Version {
        match self {
            Self::ForceFinishImport { .. } | Self::JumpImport { .. } => Version::RELEASE_0_7,
            Self::InsertTopic { export, .. }
            | Self::RestoreTopic(export)
            | Self::RestoreStaged { export, .. } => export.version(),
            Self::GrowMirror { .. } | Self::HoldSplits { .. } | Self::AllowSplits { .. } => {
                Version::RELEASE_0_7
            }
            Self::StoreOutcomes(outcomes) if outcomes.needs_release_0_7() => Version::RELEASE_0_7,
            Self::StoreOutcomes(_) | Self::SetShareStarts(_) => Version::SHARE_GROUPS,
            Self::GrowTopic { .. }
            | Self::DeleteGroup { .. }
            | Self::AssignAutomatically { .. }
            | Self::ChangeLags { .. }
            | Self::SealWithLags { .. }
            | Self::LockRecords(_)
            | Self::EndLocks(_)
            | Self::ReleaseAssignments(_) => Version::RELEASE_0_6,
            Self::ChangeLosses { .. }
            | Self::CommitStarts { .. }
            | Self::Redeliver(_)
            | Self::RetryDead(_) => Version::RELEASE_0_7,
            _ => Version::FIRST,
        }
    }
}

types::encode_as!(Export => Bytes, Self::encode, |bytes| Self::decode(bytes).ok());
