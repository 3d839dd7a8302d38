//! Reasons for refusing a vnode command. The `Display` strings are stable names, used in logs and by higher
//! layers.

use types::codec::Codec;

/// Why a command was refused. A refused command changes nothing. The numbers are sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error, Codec)]
pub enum Refusal {
    /// The command does not exist at the effective version, or the entry is too short.
    #[error("unknown_command")]
    UnknownCommand = 0,
    /// A known command whose arguments do not decode.
    #[error("invalid_command")]
    InvalidCommand = 1,
    /// The index was applied before.
    #[error("already_applied")]
    AlreadyApplied = 2,
    /// The Raft group runs a version that this build does not support, so this member has stopped applying
    /// entries.
    #[error("later_version")]
    UnsupportedVersion = 3,
    /// The topic's name hashes outside the vnode's token range.
    #[error("not_owner")]
    NotOwner = 4,
    /// The topic is fenced for migration. For a migration command: it is fenced for a different migration.
    #[error("migrating")]
    Migrating = 5,
    #[error("invalid_topic_name")]
    InvalidTopicName = 6,
    /// A topic with that name or id already exists.
    #[error("already_exists")]
    AlreadyExists = 7,
    /// The keyspace width is not between 1 and 32.
    #[error("invalid_keyspace_bits")]
    InvalidKeyspaceBits = 8,
    /// The key hash is unknown at this version.
    #[error("invalid_key_hash")]
    InvalidKeyHash = 9,
    /// The vnode has reached its topic limit.
    #[error("too_many_topics")]
    TooManyTopics = 10,
    /// The vnode would have more topics than the entry's ceiling.
    #[error("topic_limit")]
    TopicLimit = 210,
    /// The vnode would have more ranges than the entry's ceiling.
    #[error("range_limit")]
    RangeLimit = 211,
    #[error("no_such_topic")]
    NoSuchTopic = 11,
    /// The policy name is invalid.
    #[error("invalid_policy")]
    InvalidPolicy = 12,
    #[error("no_such_range")]
    NoSuchRange = 13,
    /// The range no longer accepts writes.
    #[error("sealed")]
    Sealed = 14,
    /// The range covers a single key position.
    #[error("cannot_split")]
    CannotSplit = 15,
    /// The ranges belong to two topics.
    #[error("different_topic")]
    DifferentTopic = 16,
    /// The ranges are not the halves of one block.
    #[error("not_buddies")]
    NotBuddies = 17,
    /// The topic has reached its limit on total or active ranges.
    #[error("too_many_ranges")]
    TooManyRanges = 18,
    #[error("segment_exists")]
    SegmentExists = 19,
    /// The id is not the range's next segment number.
    #[error("invalid_segment_id")]
    InvalidSegmentId = 20,
    /// The replica set is empty, too large, or has duplicates.
    #[error("invalid_replica_set")]
    InvalidReplicaSet = 21,
    /// The current replica set differs from the expected one.
    #[error("stale_replica_set")]
    StaleReplicaSet = 22,
    /// The range, or an ancestor of it, has an active segment.
    #[error("range_has_active_segment")]
    RangeHasActiveSegment = 23,
    /// The segment does not start where the range ends.
    #[error("offset_mismatch")]
    OffsetMismatch = 24,
    #[error("no_such_segment")]
    NoSuchSegment = 25,
    /// The segment was already sealed with different values, which remain in effect.
    #[error("already_sealed")]
    AlreadySealed = 26,
    /// The segment's end offset overflows.
    #[error("invalid_length")]
    InvalidLength = 27,
    /// The segment is not sealed.
    #[error("segment_active")]
    SegmentActive = 28,
    /// Older segments still exist, so deleting this one would leave a gap.
    #[error("segment_not_oldest")]
    SegmentNotOldest = 29,
    #[error("invalid_group")]
    InvalidGroup = 30,
    /// The group has no position on the topic.
    #[error("no_such_group")]
    NoSuchGroup = 31,
    /// The group committed at or after `idle_since`.
    #[error("group_not_idle")]
    GroupNotIdle = 32,
    /// The positions are unsorted, overlap, or lie outside the range they name.
    #[error("invalid_position")]
    InvalidPosition = 33,
    /// The topic has reached its consumer group limit.
    #[error("too_many_groups")]
    TooManyGroups = 34,
    /// The commit would fragment the group's positions into too many spans.
    #[error("too_many_positions")]
    TooManyPositions = 35,
    /// The topic is not fenced for this migration, or was not fenced when it was exported.
    #[error("not_fenced")]
    NotFenced = 36,
    /// The topic's export does not fit one Raft entry.
    #[error("topic_too_large")]
    TopicTooLarge = 37,
    /// The export is outdated: it differs from the topic that is present, or its migration has already
    /// finished.
    #[error("stale_export")]
    StaleExport = 38,
    /// The vnode has a newer ring version, or its ownership differs from the expected one.
    #[error("stale_ring")]
    StaleRing = 39,
    /// The command was decided by a leader of an earlier term than the entry's.
    #[error("stale_term")]
    StaleTerm = 40,
    /// The vnode has seen a newer lease token.
    #[error("stale_fence")]
    StaleFence = 41,
    /// The topic's settings or its initial range count exceed their bounds.
    #[error("invalid_settings")]
    InvalidSettings = 50,
    /// The settings under which the command was decided may no longer apply.
    #[error("limits_changed")]
    LimitsChanged = 51,
    /// The topic is pinned, so only a forced split changes its ranges.
    #[error("pinned")]
    Pinned = 70,
    /// The topic is fixed, so its ranges neither split nor merge.
    #[error("fixed")]
    Fixed = 71,
    /// The topic is elastic, and cannot become fixed because it has had several ranges.
    #[error("not_fixed")]
    NotFixed = 72,
    /// The partition count is not above the current one, or is above the limit.
    #[error("invalid_partitions")]
    InvalidPartitions = 73,
    /// A transaction cannot hold offsets of a topic whose ranges can split.
    #[error("not_pinned")]
    NotPinned = 74,
    /// The topic must keep the shape of its source until its import is finished.
    #[error("importing")]
    Importing = 150,
    /// Imported offsets would replace those that the group has committed in this cluster.
    #[error("group_has_commits")]
    GroupHasCommits = 151,
    /// An importer's command has arrived after the import's end.
    #[error("not_importing")]
    NotImporting = 152,
    /// The name belongs to a topic that is being deleted.
    #[error("deleting")]
    Deleting = 45,
    /// The topic was trashed or undeleted since the proposer saw it.
    #[error("deletion_changed")]
    DeletionChanged = 170,
    /// The undelete is not forced, and Kafka consumers may no longer start from the topic's committed offsets.
    #[error("consumers_may_skip")]
    ConsumersMaySkip = 171,
    /// The consumer group was reset or deleted after the commit's read had started.
    #[error("group_reset")]
    GroupReset = 60,
    /// The consumer group has committed other positions than a skip expects.
    #[error("position_moved")]
    PositionMoved = 120,
    /// The command is for share groups and the name is an ordinary group's, or the reverse.
    #[error("wrong_group_kind")]
    WrongGroupKind = 240,
    /// A newer coordinator has stored offsets of the group, or a later request has deleted some.
    #[error("stale_commit")]
    StaleCommit = 90,
    /// A Kafka commit would replace native ones that its coordinator has not seen.
    #[error("native_offsets")]
    NativeOffsets = 91,
    /// The coordinator topic was opened again since the proposer opened it.
    #[error("coordinator_replaced")]
    CoordinatorReplaced = 110,
    /// The coordinator topic would become too large to migrate.
    #[error("coordinator_full")]
    CoordinatorFull = 111,
    /// The topic has had Kafka transactions.
    #[error("transactional")]
    Transactional = 135,
    /// The range's ledger has yet to pass the segment.
    #[error("ledger_behind")]
    LedgerBehind = 136,
    /// The range's producer snapshot has yet to cover the segment.
    #[error("producers_behind")]
    ProducersBehind = 143,
    /// The upload is so old that a sweep may have deleted it.
    #[error("stale_upload")]
    StaleUpload = 160,
    /// The row's `remote` differs from the expected one.
    #[error("stale_remote")]
    StaleRemote = 161,
    /// A partition of the topic is being reassigned.
    #[error("reassigning")]
    Reassigning = 192,
}
