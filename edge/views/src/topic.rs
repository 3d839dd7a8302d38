//! Topics and their ranges.

use std::collections::BTreeMap;

use serde::Serialize;
use types::limits::LIST_ITEMS_MAX;
use utoipa::ToSchema;
use wire::request::Depth;
use wire::response::{RangeInfo, SegmentInfo, TopicSummary};

use crate::history::TrafficHistory;
use crate::{Source, lossy};

wire_enum! {
    /// A sealed topic is permanently read-only. A deleting one waits for nodes that may still write to it.
    TopicState: Active, Sealed, Deleting
}

wire_enum! {
    /// A range is `sealed` with its topic, and `replaced` once it has been split or merged.
    RangeState: Active, Sealed, Replaced
}

/// A topic's state and totals.
#[derive(Debug, Serialize, ToSchema)]
pub struct Topic {
    #[schema(example = "orders")]
    pub topic: String,
    pub state: TopicState,
    /// Keys hash to `2^keyspace_bits` positions.
    #[schema(example = 16)]
    pub keyspace_bits: u8,
    /// Number of ranges, including replaced ones.
    pub ranges: u32,
    pub active_ranges: u32,
    pub segments: u32,
    /// Size of one replica of the sealed segments.
    pub sealed_bytes: u64,
    /// `sealed_bytes` plus the active segments whose primaries answered.
    pub bytes: u64,
    /// The part of `bytes` that is on the nodes' disks. Absent without tiered storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_bytes: Option<u64>,
    /// The part that is uploaded, which may be local too. Absent without tiered storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote_bytes: Option<u64>,
    /// The cluster's last backup has all records that are older than this. Absent if the topic has no backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_age_ms: Option<u64>,
    /// Number of consumer groups with a committed position.
    pub groups: u32,
}

impl From<&TopicSummary> for Topic {
    fn from(topic: &TopicSummary) -> Self {
        Self {
            topic: lossy(&topic.name),
            state: topic.state.into(),
            keyspace_bits: topic.keyspace_bits,
            ranges: topic.ranges,
            active_ranges: topic.active_ranges,
            segments: topic.segments,
            sealed_bytes: topic.bytes,
            bytes: topic.bytes,
            local_bytes: None,
            remote_bytes: None,
            backup_age_ms: None,
            groups: topic.groups,
        }
    }
}

impl Topic {
    pub fn set_tiers(&mut self, remote: Option<wire::tier_status::RemoteBytes>) {
        self.local_bytes = remote.map(|it| self.bytes.saturating_sub(it.evicted));
        self.remote_bytes = remote.map(|it| it.uploaded);
        self.backup_age_ms = remote.and_then(|remote| remote.backup_age_ms);
    }

    /// Describes a topic, and asks its primaries for the size of the active segments.
    pub async fn gather(source: &mut impl Source, summary: &TopicSummary) -> Self {
        let mut topic = Self::from(summary);
        if topic.segments > 0 {
            let bounds = segment_bounds(source, &topic.topic, 0, u64::MAX).await;
            let primaries =
                bounds.iter().filter(|info| info.end.is_none()).filter_map(|info| info.replicas.first());
            topic.bytes = primaries.map(|primary| primary.bytes).fold(topic.bytes, u64::saturating_add);
        }
        topic
    }
}

/// The first and last segment of the ranges `first` to `last`. Empty if a request fails.
async fn segment_bounds(source: &mut impl Source, topic: &str, first: u64, last: u64) -> Vec<SegmentInfo> {
    let mut bounds = Vec::new();
    let mut from = (first, 0);
    while from.0 <= last {
        // Two segments per range, and one more to see that the last range is complete.
        let wanted = (last - from.0).saturating_mul(2).saturating_add(3);
        let max = u32::try_from(wanted).unwrap_or(LIST_ITEMS_MAX);
        let Ok(page) = source.segments(topic, from, max, Depth::Bounds).await else {
            bounds.clear();
            break;
        };
        let next = page.segments.last().map(|info| (info.range, info.segment.saturating_add(1)));
        bounds.extend(page.segments);
        let Some(next) = next.filter(|next| page.more && *next > from) else { break };
        from = next;
    }
    bounds
}

wire_enum! {
    /// Ranges split and merge if `elastic`, and can only be added if `fixed`.
    TopicKind: Elastic, Fixed
}

/// A row of a topic list.
#[derive(Debug, Serialize, ToSchema)]
pub struct ListedTopic {
    #[serde(flatten)]
    pub topic: Topic,
    /// Null if it was not reported.
    #[schema(required)]
    pub kind: Option<TopicKind>,
    /// Null until the upgrade to 0.6 is finalized.
    #[schema(required)]
    pub health: Option<TopicHealth>,
}

wire_enum! {
    /// `unknown` if the node that reports is cut off, the vnode has no leader, or a replica's node has just started.
    TopicHealthStatus: Healthy, Unknown, UnderReplicated, Offline
}

/// Whether a topic's ranges have all their replicas, in active and sealed segments alike. Each partition of a fixed
/// topic is one range.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicHealth {
    pub status: TopicHealthStatus,
    /// That of the widest partition, capped at the number of nodes that can get a replica.
    pub replication_factor: u8,
    /// Ranges with a replica that is down, behind or missing. Those that are offline do not count.
    pub under_replicated_ranges: u32,
    /// Ranges that accept no writes or have unreadable records, because too many replicas are down.
    pub offline_ranges: u32,
}

impl From<wire::response::TopicHealth> for TopicHealth {
    fn from(health: wire::response::TopicHealth) -> Self {
        Self {
            status: health.status.into(),
            replication_factor: health.replication_factor,
            under_replicated_ranges: health.under_replicated_ranges,
            offline_ranges: health.offline_ranges,
        }
    }
}

/// A row of the HTTP API's topic list.
#[derive(Debug, Serialize, ToSchema)]
pub struct MeasuredTopic {
    #[serde(flatten)]
    pub listed: ListedTopic,
    /// Records appended per second, over the last 10 to 20 s.
    pub records_per_s: f64,
    /// Their stored bytes, before replication.
    pub bytes_per_s: f64,
    pub retention: Retention,
    /// Only with `traffic_minutes`, and once the upgrade to 0.6 is finalized.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<TrafficHistory>,
    /// Only while the topic is being imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<Mirror>,
}

/// The limits in effect on a topic, from its policy, its own settings or the defaults. Null is no limit.
#[derive(Debug, Serialize, ToSchema)]
pub struct Retention {
    #[schema(required)]
    pub max_age_ms: Option<u64>,
    /// Of the whole topic.
    #[schema(required)]
    pub max_bytes: Option<u64>,
    /// Of each range.
    #[schema(required)]
    pub max_range_bytes: Option<u64>,
    /// Kafka's `retention.bytes`: a segment goes if each of its partitions has this much without it.
    #[schema(required)]
    pub min_partition_bytes: Option<u64>,
}

/// How a topic is partitioned, and what is set on it.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicSetup {
    pub kind: TopicKind,
    /// The number that Kafka clients see. It never falls.
    pub partitions: u32,
    /// Null unless the topic is pinned.
    #[schema(required)]
    pub pin: Option<Attribution>,
    /// Null unless the topic is fixed, and was created elastic.
    #[schema(required)]
    pub fixed_by: Option<Attribution>,
    /// True if the topic does not split or merge by itself, because a Kafka consumer has read it without a group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub splits_held: bool,
    /// The Kafka topic from which this one is being imported. Absent once the topic accepts producers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub importing_from: Option<String>,
    /// Absent unless the topic is being imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<Mirror>,
    /// The topic's own settings, by Kafka's names.
    pub settings: BTreeMap<String, String>,
    /// Those of `settings` that tune Kafka's internals, or that the cleanup policy ignores.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings_without_effect: Vec<String>,
    /// For each of those, one sentence that says why.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<String>,
}

impl TopicSetup {
    /// Whether the cleanup policy has `compact`.
    pub fn is_compacted(&self) -> bool {
        let policy = self.settings.get(types::settings::CLEANUP_POLICY);
        policy.is_some_and(|list| types::settings::items(list).any(|item| item == "compact"))
    }
}

/// How far an imported topic is behind its source.
#[derive(Debug, Serialize, ToSchema)]
pub struct Mirror {
    /// It has all records and committed offsets that are older. Null before the first checkpoint.
    #[schema(required)]
    pub age_ms: Option<u64>,
    /// It has all records that are older. Null until it has caught up once.
    #[schema(required)]
    pub records_age_ms: Option<u64>,
    /// Whether `age_ms` is above five minutes.
    pub behind: bool,
    /// Why it no longer follows, such as `diverged`, `stale` or `deleted`. Null while it does.
    #[schema(required)]
    pub stopped: Option<String>,
    /// What the importer found. Null unless it has stopped.
    #[schema(required)]
    pub stop_detail: Option<String>,
}

impl From<&wire::response::ImportInfo> for Mirror {
    fn from(import: &wire::response::ImportInfo) -> Self {
        let age_ms = import.progress.age_ms(import.now);
        let stop = import.progress.stop.as_ref();
        Self {
            age_ms,
            records_age_ms: import.progress.records_age_ms(import.now),
            behind: age_ms > Some(types::mirror::BEHIND_AFTER_MS),
            stopped: stop.map(|stop| stop.cause.name().to_owned()),
            stop_detail: stop.map(|stop| stop.detail.clone()),
        }
    }
}

/// Who made a change, and when.
#[derive(Debug, Serialize, ToSchema)]
pub struct Attribution {
    pub user: String,
    /// Unix milliseconds.
    pub at_ms: u64,
}

impl From<wire::response::Attribution> for Attribution {
    fn from(by: wire::response::Attribution) -> Self {
        Self { user: by.user, at_ms: by.at_ms }
    }
}

impl From<wire::response::TopicSetup> for TopicSetup {
    fn from(setup: wire::response::TopicSetup) -> Self {
        let settings: BTreeMap<String, String> = setup.settings.into_iter().collect();
        let mut own = types::settings::Settings::default();
        own.merge(settings.clone().into_iter().map(|(name, value)| (name, Some(value))));
        let (settings_without_effect, ignored) =
            settings.keys().filter_map(|name| Some((name.clone(), own.why_ignored(name)?))).unzip();
        let import = setup.import.filter(|import| !import.is_finished);
        Self {
            kind: setup.kind.into(),
            partitions: setup.partitions,
            pin: setup.pin.map(Into::into),
            fixed_by: setup.fixed_by.map(Into::into),
            splits_held: setup.extras.are_splits_held,
            mirror: import.as_ref().map(Mirror::from),
            importing_from: import.map(|import| import.source),
            settings_without_effect,
            ignored,
            settings,
        }
    }
}

/// A topic with all its ranges.
#[derive(Debug, Serialize)]
pub struct TopicWithRanges {
    #[serde(flatten)]
    pub topic: Topic,
    #[serde(flatten)]
    pub setup: TopicSetup,
    pub range_list: Vec<Range>,
}

/// An ordered log for one span of a topic's keyspace.
#[derive(Debug, Serialize, ToSchema)]
pub struct Range {
    /// Unique in the topic. A later split or merge creates higher ids.
    pub range: u64,
    pub state: RangeState,
    /// First key position.
    pub key_start: u64,
    /// One past the last key position.
    #[schema(example = 65536)]
    pub key_end: u64,
    /// The ranges it replaced: none for a topic's first range, one after a split, two after a merge.
    pub parents: Vec<u64>,
    pub segments: u32,
    /// Retained offsets, including those of records that compaction has removed. A lower bound if `end_offset` is null.
    pub records: u64,
    /// Size of one replica of the sealed segments.
    pub sealed_bytes: u64,
    /// `sealed_bytes` plus the active segment. A lower bound if `end_offset` is null.
    pub bytes: u64,
    /// Offset of the next record. Retention does not lower it, so its rate of change is the range's load. Null
    /// if the range has no segment, or its primary could not be queried.
    #[schema(required)]
    pub end_offset: Option<u64>,
    /// Id of the node that appends to the active segment, if there is one.
    #[schema(required)]
    pub primary: Option<String>,
}

impl Range {
    /// Describes `ranges`, which are sorted by id. Only a primary knows how far its active segment has grown,
    /// so this queries the primaries. If that fails, the ranges are described from the metadata alone.
    pub async fn gather(source: &mut impl Source, topic: &str, ranges: &[RangeInfo]) -> Vec<Self> {
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Vec::new() };
        let bounds = segment_bounds(source, topic, first.range, last.range).await;
        ranges.iter().map(|range| Self::new(range, &bounds)).collect()
    }

    fn new(range: &RangeInfo, bounds: &[SegmentInfo]) -> Self {
        let bounds = &bounds[bounds.partition_point(|info| info.range < range.range)..];
        let bounds = &bounds[..bounds.partition_point(|info| info.range == range.range)];
        let primary = bounds.last().filter(|last| last.end.is_none()).and_then(|last| last.replicas.first());
        let end_offset = bounds.last().and_then(|last| last.end.or_else(|| primary?.end));
        let retained =
            bounds.first().zip(end_offset).map_or(0, |(first, end)| end.saturating_sub(first.start));
        Self {
            range: range.range,
            state: range.state.into(),
            key_start: range.key_start,
            key_end: range.key_end,
            parents: range.parents.clone(),
            segments: range.segments,
            records: range.records.max(retained),
            sealed_bytes: range.bytes,
            bytes: range.bytes.saturating_add(primary.map_or(0, |replica| replica.bytes)),
            end_offset,
            primary: primary.map(|replica| replica.node.to_string()),
        }
    }
}

/// The result of creating a topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicCreated {
    pub topic: String,
    /// False if the topic already existed.
    pub created: bool,
    /// Explains the two kinds of topic, if one was created without a choice between them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl TopicCreated {
    /// The note for a topic of the default kind. `option` is how the user asks for partitions.
    #[must_use]
    pub fn explain_default(option: &str) -> String {
        format!(
            "The topic is elastic, which suits Malachi's own producers: its ranges split and merge with the load. \
             For Kafka producers, give {option} to get a fixed topic; they would fix this one at one partition, or be \
             refused once it has split."
        )
    }
}

/// The result of sealing a topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicSealed {
    pub topic: String,
    pub sealed: bool,
}

/// The result of deleting a topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicDeleted {
    pub topic: String,
    pub deleted: bool,
}

/// `range` was replaced by its lower half `left` and its upper half `right`.
#[derive(Debug, Serialize, ToSchema)]
pub struct RangeSplit {
    pub topic: String,
    pub range: u64,
    pub left: u64,
    pub right: u64,
}

/// The ranges `a` and `b` were replaced by `child`.
#[derive(Debug, Serialize, ToSchema)]
pub struct RangesMerged {
    pub topic: String,
    pub a: u64,
    pub b: u64,
    pub child: u64,
}

#[cfg(test)]
mod tests {
    use wire::response::{self, ReplicaHealth, ReplicaInfo};

    use super::*;

    #[test]
    fn range_counts_from_its_oldest_segment_to_the_end_on_its_primary() {
        let segment = |range, start, end, replica_end| {
            let node = types::NodeId(1);
            let health = ReplicaHealth::InSync;
            let replicas = vec![ReplicaInfo { node, health, end: replica_end, bytes: 7, detail: "".into() }];
            SegmentInfo { range, segment: start, start, end, bytes: 0, replicas, remote: None }
        };
        let bounds = [
            segment(0, 0, Some(10), None),
            segment(1, 50, Some(60), None),
            segment(1, 60, None, Some(65)),
            segment(2, 10, None, None),
        ];
        let view = |range| {
            let state = response::RangeState::Active;
            let parents = Vec::new();
            let info = RangeInfo {
                range,
                state,
                key_start: 0,
                key_end: 1,
                parents,
                segments: 2,
                records: 10,
                bytes: 100,
            };
            Range::new(&info, &bounds)
        };
        assert_eq!((view(0).end_offset, view(0).bytes, view(0).primary), (Some(10), 100, None));
        assert_eq!((view(1).end_offset, view(1).bytes, view(1).records), (Some(65), 107, 15));
        assert_eq!((view(2).end_offset, view(2).records), (None, 10), "the primary did not answer");
    }
}
