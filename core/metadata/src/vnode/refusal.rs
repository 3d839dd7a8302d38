//! Reasons for refusing a vnode command. The `Display` strings are stable names, used in logs and by higher
//! layers.

/// Why a command was refused. A refused command changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Refusal {
    /// The command does not exist at the effective version, or the entry is too short.
    #[error("unknown_command")]
    UnknownCommand,
    /// A known command whose arguments do not decode.
    #[error("invalid_command")]
    InvalidCommand,
    /// The index was applied before.
    #[error("already_applied")]
    AlreadyApplied,
    /// The Raft group runs a version that this build does not support, so this member has stopped applying
    /// entries.
    #[error("later_version")]
    UnsupportedVersion,
    /// The topic's name hashes outside the vnode's token range.
    #[error("not_owner")]
    NotOwner,
    /// The topic is fenced for migration. For a migration command: it is fenced for a different migration.
    #[error("migrating")]
    Migrating,
    #[error("invalid_topic_name")]
    InvalidTopicName,
    /// A topic with that name or id already exists.
    #[error("already_exists")]
    AlreadyExists,
    /// The keyspace width is not between 1 and 32.
    #[error("invalid_keyspace_bits")]
    InvalidKeyspaceBits,
    /// The key hash is unknown at this version.
    #[error("invalid_key_hash")]
    InvalidKeyHash,
    /// The vnode has reached its topic limit.
    #[error("too_many_topics")]
    TooManyTopics,
    #[error("no_such_topic")]
    NoSuchTopic,
    /// The policy name is invalid.
    #[error("invalid_policy")]
    InvalidPolicy,
    #[error("no_such_range")]
    NoSuchRange,
    /// The range no longer accepts writes.
    #[error("sealed")]
    Sealed,
    /// The range covers a single key position.
    #[error("cannot_split")]
    CannotSplit,
    /// The ranges belong to two topics.
    #[error("different_topic")]
    DifferentTopic,
    /// The ranges are not the halves of one block.
    #[error("not_buddies")]
    NotBuddies,
    /// The topic has reached its limit on total or active ranges.
    #[error("too_many_ranges")]
    TooManyRanges,
    #[error("segment_exists")]
    SegmentExists,
    /// The id is not the range's next segment number.
    #[error("invalid_segment_id")]
    InvalidSegmentId,
    /// The replica set is empty, too large, or has duplicates.
    #[error("invalid_replica_set")]
    InvalidReplicaSet,
    /// The current replica set differs from the expected one.
    #[error("stale_replica_set")]
    StaleReplicaSet,
    /// The range, or an ancestor of it, has an active segment.
    #[error("range_has_active_segment")]
    RangeHasActiveSegment,
    /// The segment does not start where the range ends.
    #[error("offset_mismatch")]
    OffsetMismatch,
    #[error("no_such_segment")]
    NoSuchSegment,
    /// The segment was already sealed with different values, which remain in effect.
    #[error("already_sealed")]
    AlreadySealed,
    /// The segment's end offset overflows.
    #[error("invalid_length")]
    InvalidLength,
    /// The segment is not sealed.
    #[error("segment_active")]
    SegmentActive,
    /// Older segments still exist, so deleting this one would leave a gap.
    #[error("segment_not_oldest")]
    SegmentNotOldest,
    #[error("invalid_group")]
    InvalidGroup,
    /// The group has no position on the topic.
    #[error("no_such_group")]
    NoSuchGroup,
    /// The group committed at or after `idle_since`.
    #[error("group_not_idle")]
    GroupNotIdle,
    /// The positions are unsorted, overlap, or lie outside the range they name.
    #[error("invalid_position")]
    InvalidPosition,
    /// The topic has reached its consumer group limit.
    #[error("too_many_groups")]
    TooManyGroups,
    /// The commit would fragment the group's positions into too many spans.
    #[error("too_many_positions")]
    TooManyPositions,
    /// The topic is not fenced for this migration, or was not fenced when it was exported.
    #[error("not_fenced")]
    NotFenced,
    /// The topic's export does not fit one Raft entry.
    #[error("topic_too_large")]
    TopicTooLarge,
    /// The export is outdated: it differs from the topic that is present, or its migration has already
    /// finished.
    #[error("stale_export")]
    StaleExport,
    /// The vnode has a newer ring version, or its ownership differs from the expected one.
    #[error("stale_ring")]
    StaleRing,
    /// The command was decided by a leader of an earlier term than the entry's.
    #[error("stale_term")]
    StaleTerm,
    /// The vnode has seen a newer lease token.
    #[error("stale_fence")]
    StaleFence,
}
