//! Responses that list and describe consumer groups.

use std::collections::BTreeSet;

use bytes::Bytes;
use types::codec::{self, Codec, Reader, Writer};

use super::Headroom;
use crate::formats::NonNull;

/// One page of the consumer groups that have members or committed positions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct GroupNames {
    /// Sorted bytewise.
    #[codec(with = Vec<NonNull>)]
    pub names: Vec<Bytes>,
    /// Whether another page follows.
    pub more: bool,
}

/// What a reset does to a consumer group. One reset can do both, because each partition or key moves by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct ResetEffect {
    /// Records that the group had not committed, and will not get.
    pub skipped: u64,
    /// Records that the group had committed, and will get again.
    pub repeated: u64,
    /// If false, both are estimates.
    pub is_exact: bool,
}

/// One page of consumer groups, with a row for each of their topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupRows {
    /// Sorted by group and then by topic.
    pub rows: Vec<GroupRow>,
    /// The group and the topic at which the next page starts, if there is one.
    pub next: Option<(Bytes, Bytes)>,
}

/// The rows' types follow the page if any is known, because the rows of release 0.5 have none.
impl Codec for GroupRows {
    const BYTES_MIN: usize = <Vec<GroupRow>>::BYTES_MIN + <Option<(Bytes, Bytes)>>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        self.rows.encode_to(out);
        self.next.encode_to(out);
        if self.rows.iter().any(|row| row.group_type.is_some()) {
            for row in &self.rows {
                row.group_type.encode_to(out);
            }
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let mut rows: Vec<GroupRow> = reader.read()?;
        let next = reader.read()?;
        if reader.remaining() > 0 {
            for row in &mut rows {
                row.group_type = reader.read()?;
            }
        }
        Ok(Self { rows, next })
    }
}

/// What was last measured of a consumer group on one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct GroupRow {
    pub group: Bytes,
    pub topic: String,
    /// `None` if the coordinator did not answer.
    pub members: Option<u32>,
    /// `None` until it has been measured.
    pub progress: Option<GroupProgress>,
    /// See [`GroupLag::oldest_ms`].
    pub oldest_ms: Option<u64>,
    /// `None` until the upgrade to 0.6 is finalized, and for a client without
    /// [`SHARE_DETAILS`](crate::features::SHARE_DETAILS). [`GroupRows`] encodes it.
    #[codec(absent = None)]
    pub group_type: Option<GroupType>,
}

/// How a group divides a topic's records among its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum GroupType {
    /// Each range has one reader.
    Consumer = 0,
    /// Members lock single records.
    Share = 1,
    /// A share group that has at most one record of each key in flight.
    OrderedShare = 2,
}

impl GroupType {
    #[must_use]
    pub fn of_share_group(is_ordered: bool) -> Self {
        if is_ordered { Self::OrderedShare } else { Self::Share }
    }

    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::OrderedShare => "ordered_share",
        }
    }
}

/// A consumer group's members and total lag.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct GroupInfo {
    /// Generation of the current assignment; 0 if there is none.
    pub generation: u64,
    /// Sorted by name.
    pub members: Vec<MemberInfo>,
    /// Records stored and not yet committed by the group.
    pub lag: u64,
    /// See [`GroupLag::exact`].
    pub lag_exact: bool,
    /// One for each member, in the same order. Empty for a client without `MEMBER_PROGRESS`.
    #[codec(trailing)]
    pub clients: Vec<MemberClient>,
}

/// Who runs a member, and whether it makes progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct MemberClient {
    /// Empty if unknown.
    pub user: String,
    /// The client's IP address; empty if unknown.
    pub address: String,
    /// How long it has held records without finishing one. `None` if its client does not report that.
    pub held_ms: Option<u64>,
    /// Whether that is 20 s or more, or half of its processing timeout.
    pub is_blocked: bool,
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct MemberInfo {
    #[codec(with = NonNull)]
    pub name: Bytes,
    /// Number of assigned ranges.
    pub ranges: u32,
    /// Milliseconds since the member's last heartbeat.
    pub idle_ms: u64,
}

/// A consumer group as its Kafka coordinator sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct KafkaGroup {
    /// Kafka's name for the state, such as `Stable`.
    pub state: String,
    /// `classic`, `consumer` or `share`.
    pub protocol: String,
    /// Empty if none has been chosen.
    pub assignor: String,
    /// The generation or group epoch; 0 if the group has never had members.
    pub generation: u64,
    /// The members that read the requested topic.
    pub members: Vec<KafkaMember>,
}

/// A group member that uses the Kafka protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct KafkaMember {
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub user: String,
    /// Its partitions of the requested topic.
    pub partitions: Vec<u32>,
    /// The current ranges of those partitions.
    pub ranges: BTreeSet<u64>,
    /// Milliseconds since the member's last heartbeat.
    pub idle_ms: u64,
}

/// A consumer group's lag on a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct GroupLag {
    /// Records stored and not committed by the group, over all ranges.
    pub records: u64,
    /// If false, `records` is an estimate: an upper bound for the ranges whose primary has answered.
    pub exact: bool,
    /// Age of the oldest uncommitted record, in milliseconds. `None` if there is no lag or no such record
    /// could be read.
    pub oldest_ms: Option<u64>,
    /// Recent commit rate, in thousandths of a record per second. `None` if not yet known.
    pub commit_rate: Option<u64>,
    /// Estimated milliseconds until retention deletes uncommitted records, at current rates. `None` if no
    /// such loss is expected. [`GroupProgress::headroom`] also covers the expiry of the group's offsets.
    pub retention_headroom_ms: Option<u64>,
    /// One page of the ranges the group is reading or has yet to reach, sorted by number.
    pub ranges: Vec<RangeLag>,
    /// Whether another page follows.
    pub more: bool,
}

/// A consumer group's lag on one range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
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
    /// Only in a fixed topic, where the range is the partition of the same number.
    pub offsets: Option<LagOffsets>,
}

/// Where a consumer group is in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct LagOffsets {
    /// The next offset to read. `None` if the group has not committed in this partition.
    pub committed: Option<u64>,
    /// The high watermark. `None` if it could not be confirmed.
    pub end: Option<u64>,
}

/// What the coordinator has measured of a consumer group's progress. Rates are in thousandths of a record per
/// second, over the last 10 to 30 s, and `None` until they are known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct GroupProgress {
    pub state: GroupState,
    /// See [`GroupLag::records`].
    pub lag: u64,
    /// See [`GroupLag::exact`].
    pub lag_exact: bool,
    pub append_rate: Option<u64>,
    pub commit_rate: Option<u64>,
    /// Estimated milliseconds until the lag is zero. `None` unless the group progresses and its lag shrinks.
    pub catch_up_ms: Option<u64>,
    /// The time until the group loses records, to retention or to the expiry of its offsets.
    pub headroom: Headroom,
    /// For how many milliseconds a stalled range has had unread records and no commit, at least.
    pub stalled_ms: Option<u64>,
    /// Records that were deleted before the group committed them. They count until an hour after the group has
    /// moved past them, or until it is reset.
    pub lost_records: u64,
    /// The first 64 of the ranges that are stalled, blocked or falling behind.
    pub ranges: Vec<u64>,
    /// The part of `lag` that open transactions keep from the group.
    pub withheld: u64,
    /// The age of the oldest transaction that blocks the group, in milliseconds.
    pub blocked_ms: Option<u64>,
}

impl GroupProgress {
    /// Whether the group only waits for someone to start a consumer, and has time for that. It is measured as
    /// [`GroupState::Stalled`], but is in no trouble. `members` counts those of all protocols, if it is known.
    #[must_use]
    pub fn is_idle(&self, members: Option<usize>) -> bool {
        let has_stopped = self.state == GroupState::Stalled && self.stalled_ms.is_some();
        has_stopped && members == Some(0) && !self.headroom.is_short()
    }
}

/// Whether a consumer group keeps up with its topic, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum GroupState {
    /// It has committed every record, and no open transaction withholds any.
    CaughtUp = 0,
    /// It commits in every range with lag, and at least as fast as records arrive.
    Progressing = 1,
    /// The coordinator has not measured for long enough, or cannot learn the end of a range.
    #[default]
    Unknown = 2,
    /// It commits, but its lag keeps growing or retention will overtake it.
    FallingBehind = 3,
    /// It has read up to a transaction that has been open for long.
    Blocked = 4,
    /// A range has unread records, and the group has stopped committing there.
    Stalled = 5,
    /// Records were deleted before it committed them.
    LostRecords = 6,
}

impl GroupState {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::CaughtUp => "caught_up",
            Self::Progressing => "progressing",
            Self::Unknown => "unknown",
            Self::FallingBehind => "falling_behind",
            Self::Blocked => "blocked",
            Self::Stalled => "stalled",
            Self::LostRecords => "lost_records",
        }
    }

    /// Whether an operator should look at the group, unless it [is idle](GroupProgress::is_idle).
    #[must_use]
    pub fn is_trouble(self) -> bool {
        self > Self::Unknown
    }
}

/// The records that a consumer group reads next from its committed positions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct NextRecords {
    /// One for each lagging range. After a merge, one for each parent that is not consumed.
    pub records: Vec<NextRecord>,
    /// The ranges whose records are unavailable, or took too long to find.
    pub unknown: Vec<u64>,
    /// The `from_range` of the next page, if there is one.
    pub next_range: Option<u64>,
}

impl NextRecords {
    /// The most ranges that a request may name, and that a page covers.
    pub const RANGES_MAX: usize = 128;
}

/// The first uncommitted record of some keys.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct NextRecord {
    pub id: types::RecordId,
    /// The current range of the record's key. After a split or merge, an ancestor may store the record.
    pub range: u64,
    /// In Unix milliseconds.
    pub append_time: u64,
    /// The expired or lost records between the committed position and this one. A skip passes them too.
    pub missing: u64,
    /// `None` unless the user may consume the topic. In a list, also if the node's permissions have expired.
    pub preview: Option<Preview>,
}

/// The first [`Preview::BYTES_MAX`] bytes of a record's key and of its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Preview {
    pub key: Option<Bytes>,
    pub value: Bytes,
    /// The length of the whole key.
    pub key_bytes: u64,
    /// The length of the whole value.
    pub value_bytes: u64,
}

impl Preview {
    pub const BYTES_MAX: usize = 256;
}
