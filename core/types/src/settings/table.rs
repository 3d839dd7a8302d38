//! The table of settings. A setting that Kafka has carries Kafka's name.
//!
//! Names are stored in the metadata, so they never change. The cluster's state machine checks its values against
//! this table, so after a release, a new setting of policies or of the cluster needs a new machine version.

use super::{Kind, OFF, REPLICAS_MAX, Scope};
use crate::limits::RAFT_MEMBERS_MAX;

/// Age in milliseconds at which sealed segments are deleted.
pub const RETENTION_MS: &str = "retention.ms";
/// Maximum size of one range.
pub const RETENTION_RANGE_BYTES: &str = "retention.range.bytes";
/// Maximum size of all ranges together.
pub const RETENTION_TOPIC_BYTES: &str = "retention.topic.bytes";
/// Replicas of each segment.
pub const REPLICAS: &str = "replication.factor";
/// The size that each partition keeps: a segment goes only if this much remains without it.
pub const RETENTION_BYTES: &str = "retention.bytes";
/// A list of `compact` and `delete`. Without `delete`, only a bound policy expires records.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// How long a tombstone stays after its key's older records are gone.
pub const DELETE_RETENTION_MS: &str = "delete.retention.ms";
/// Age below which a segment is not compacted.
pub const COMPACTION_LAG_MS_MIN: &str = "min.compaction.lag.ms";
/// Age at which a segment is sealed and compacted, whatever the dirty ratio.
pub const COMPACTION_LAG_MS_MAX: &str = "max.compaction.lag.ms";
/// The share of a range's bytes that must be uncompacted before a pass starts.
pub const DIRTY_RATIO_MIN: &str = "min.cleanable.dirty.ratio";
/// Size of a Kafka producer's batch, as compressed.
pub const MESSAGE_BYTES: &str = "max.message.bytes";
/// The timestamps that Kafka consumers see. Each stored batch keeps the type that it was appended under.
pub const TIMESTAMP_TYPE: &str = "message.timestamp.type";
/// How far a Kafka record's timestamp may lie in the past.
pub const TIMESTAMP_BEFORE_MS: &str = "message.timestamp.before.max.ms";
/// How far a Kafka record's timestamp may lie in the future.
pub const TIMESTAMP_AFTER_MS: &str = "message.timestamp.after.max.ms";
/// Size at which a segment is sealed, if it is below the node's.
pub const SEGMENT_BYTES: &str = "segment.bytes";
/// Age in milliseconds at which a segment is sealed.
pub const SEGMENT_MS: &str = "segment.ms";
/// Replicas that must store a native or `acks=all` write. Every write needs a majority too.
pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
/// Age limit of the segments that every consumer group has read. It needs [`UNREAD_RETENTION_MS`].
pub const READ_RETENTION_MS: &str = "retention.read.ms";
/// Replaces [`RETENTION_MS`] for segments that some group has not read, or that no group ever read.
pub const UNREAD_RETENTION_MS: &str = "retention.unread.ms";
/// Size of all replicas on one node. A topic or policy that turns a size limit off is exempt.
pub const RETENTION_NODE_BYTES: &str = "retention.node.bytes";
/// The only limit of a topic whose policy has no definition.
pub const UNDEFINED_POLICY_RETENTION_MS: &str = "retention.undefined.policy.ms";
/// Whether new records are uploaded and backed up, if the cluster has a location.
pub const REMOTE_STORAGE: &str = "remote.storage.enable";
/// Stops uploads, whatever the topic's [`REMOTE_STORAGE`] says.
pub const REMOTE_COPY_DISABLE: &str = "remote.log.copy.disable";
/// Makes turning [`REMOTE_STORAGE`] off start a recall.
pub const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
/// Age at which uploaded segments are evicted.
pub const LOCAL_RETENTION_MS: &str = "local.retention.ms";
/// The size that each range keeps on the disks: an uploaded segment is evicted if this much remains without it.
pub const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";
/// Whether ranges split and merge by load.
pub const AUTO_SPLIT: &str = "auto.split";
/// The node attribute in which a segment's replicas should differ.
pub const SPREAD_BY: &str = "placement.spread.by";
/// Only matching nodes receive replicas.
pub const REQUIRE: &str = "placement.require";
/// Nodes that match more terms are used first.
pub const PREFER: &str = "placement.prefer";
/// The number of failure domains that a segment should span.
pub const MIN_DOMAINS: &str = "placement.min.domains";
/// The largest difference between a segment's replica counts in any two domains.
pub const MAX_SKEW: &str = "placement.max.skew";
/// Whether a new segment that breaks [`MIN_DOMAINS`] or [`MAX_SKEW`] is refused.
pub const STRICT_DOMAINS: &str = "placement.strict.domains";

const NEVER: &str = "9223372036854775807";
const DAY: &str = "86400000";
const WEEK: &str = "604800000";
const YEAR_MS: u64 = 365 * 86_400_000;
const LIMIT: Kind = Kind::Limit(0, u64::MAX);

/// Every setting, sorted by name. Most of Kafka's without a constant above are only validated, stored and reported.
pub static ALL: &[Definition] = &[
    native("acl.strict", Kind::Boolean, "false").for_cluster("ACL_STRICT").higher_is_safer(),
    native(AUTO_SPLIT, Kind::Boolean, "true").for_policies("auto_split"),
    kafka(CLEANUP_POLICY, Kind::List(&["compact", "delete"]), "delete").broker_name("log.cleanup.policy"),
    kafka("compression.gzip.level", Kind::Int(-1, 9), "-1"),
    kafka("compression.lz4.level", Kind::Int(1, 17), "9"),
    kafka(
        "compression.type",
        Kind::Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "producer",
    )
    .broker_name("compression.type"),
    kafka("compression.zstd.level", Kind::Int(-131_072, 22), "3"),
    kafka(DELETE_RETENTION_MS, Kind::Long(0), "86400000").broker_name("log.cleaner.delete.retention.ms"),
    native("erasure.files.ms", Kind::Millis(1000, YEAR_MS), "3600000").for_cluster("ERASURE_FILES_MS"),
    native("erasure.rewrite.ms", Kind::Millis(1000, YEAR_MS), WEEK).for_cluster("ERASURE_REWRITE_MS"),
    kafka("errors.deadletterqueue.group.enable", Kind::Boolean, "false"),
    kafka("file.delete.delay.ms", Kind::Long(0), "60000").broker_name("log.segment.delete.delay.ms"),
    kafka("flush.messages", Kind::Long(1), NEVER).broker_name("log.flush.interval.messages"),
    kafka("flush.ms", Kind::Long(0), NEVER).broker_name("log.flush.interval.ms"),
    kafka("follower.replication.throttled.replicas", Kind::Replicas, ""),
    native("group.acl.strict", Kind::Boolean, "false").for_cluster("GROUP_ACL_STRICT").higher_is_safer(),
    native("group.hand.over.timeout.ms", Kind::Millis(2000, 86_400_000), "300000")
        .for_cluster("GROUP_HAND_OVER_TIMEOUT_MS"),
    native("group.session.timeout.ms", Kind::Millis(2000, 3_600_000), "30000")
        .for_cluster("GROUP_SESSION_TIMEOUT_MS"),
    kafka("index.interval.bytes", Kind::Int(0, i32::MAX), "4096").broker_name("log.index.interval.bytes"),
    native("kafka.group.retention.ms", Kind::Millis(1, YEAR_MS), WEEK)
        .for_cluster("KAFKA_GROUP_RETENTION_MS")
        .higher_is_safer(),
    native("kafka.transactional.id.retention.ms", Kind::Millis(1, YEAR_MS), WEEK)
        .for_cluster("KAFKA_TRANSACTIONAL_ID_RETENTION_MS")
        .higher_is_safer(),
    kafka("leader.replication.throttled.replicas", Kind::Replicas, ""),
    kafka(LOCAL_RETENTION_BYTES, Kind::Long(-2), OFF).for_policies("retention.local_max_bytes"),
    kafka(LOCAL_RETENTION_MS, Kind::Long(-2), DAY)
        .for_policies("retention.local_max_age_ms")
        .for_cluster("TIER_LOCAL_MAX_AGE_MS")
        .higher_is_safer(),
    kafka(COMPACTION_LAG_MS_MAX, Kind::Long(1), NEVER).broker_name("log.cleaner.max.compaction.lag.ms"),
    kafka("max.decompressed.message.bytes", Kind::Int(1, i32::MAX), "2147483639"),
    kafka(MESSAGE_BYTES, Kind::Int(0, i32::MAX), "1048588").broker_name("message.max.bytes"),
    kafka(TIMESTAMP_AFTER_MS, Kind::Long(0), NEVER).broker_name("log.message.timestamp.after.max.ms"),
    kafka(TIMESTAMP_BEFORE_MS, Kind::Long(0), NEVER).broker_name("log.message.timestamp.before.max.ms"),
    kafka(TIMESTAMP_TYPE, Kind::Choice(&["CreateTime", "LogAppendTime"]), "CreateTime")
        .broker_name("log.message.timestamp.type"),
    kafka(DIRTY_RATIO_MIN, Kind::Ratio, "0.5").broker_name("log.cleaner.min.cleanable.ratio"),
    kafka(COMPACTION_LAG_MS_MIN, Kind::Long(0), "0").broker_name("log.cleaner.min.compaction.lag.ms"),
    kafka(MIN_INSYNC_REPLICAS, Kind::Int(1, i32::MAX), "1").broker_name("min.insync.replicas"),
    native("node.domains", Kind::Pairs, "").for_cluster("NODE_DOMAINS"),
    native(MAX_SKEW, Kind::Limit(1, REPLICAS_MAX as u64), OFF).for_policies("placement.max_skew"),
    native(MIN_DOMAINS, Kind::Limit(1, REPLICAS_MAX as u64), OFF)
        .for_policies("placement.min_domains")
        .for_cluster("MIN_DOMAINS"),
    native(PREFER, Kind::Selector, "").for_policies("placement.prefer"),
    native(REQUIRE, Kind::Selector, "").for_policies("placement.require"),
    native(SPREAD_BY, Kind::Attribute, "").for_policies("spread_by").for_cluster("SPREAD_BY"),
    native(STRICT_DOMAINS, Kind::Boolean, "false")
        .for_policies("placement.strict_domains")
        .for_cluster("PLACEMENT_POLICY"),
    kafka("preallocate", Kind::Boolean, "false").broker_name("log.preallocate"),
    kafka("remote.copy.lag.bytes", Kind::Long(-1), "-1"),
    kafka("remote.copy.lag.ms", Kind::Long(-1), "0"),
    kafka(REMOTE_COPY_DISABLE, Kind::Boolean, "false"),
    kafka(DELETE_ON_DISABLE, Kind::Boolean, "false"),
    kafka(REMOTE_STORAGE, Kind::Boolean, "true").for_policies("tier"),
    native(REPLICAS, Kind::Int(1, REPLICAS_MAX as i32), "3")
        .for_topics()
        .for_policies("replication_factor")
        .for_cluster("REPLICATION_FACTOR")
        .higher_is_safer(),
    kafka(RETENTION_BYTES, Kind::Long(i64::MIN), OFF).broker_name("log.retention.bytes"),
    kafka(RETENTION_MS, Kind::Long(-1), OFF)
        .broker_name("log.retention.ms")
        .for_policies("retention.max_age_ms")
        .for_cluster("RETENTION_MAX_AGE_MS")
        .higher_is_safer(),
    native(RETENTION_NODE_BYTES, Kind::Limit(1, u64::MAX), OFF)
        .for_cluster("RETENTION_MAX_NODE_BYTES")
        .higher_is_safer(),
    native(RETENTION_RANGE_BYTES, LIMIT, OFF)
        .for_policies("retention.max_bytes")
        .for_cluster("RETENTION_MAX_BYTES")
        .higher_is_safer(),
    native(READ_RETENTION_MS, LIMIT, OFF).for_policies("retention.read_max_age_ms"),
    native(RETENTION_TOPIC_BYTES, Kind::Long(-1), OFF)
        .for_topics()
        .for_policies("retention.max_topic_bytes")
        .for_cluster("RETENTION_MAX_TOPIC_BYTES")
        .higher_is_safer(),
    native(UNDEFINED_POLICY_RETENTION_MS, LIMIT, OFF)
        .for_cluster("RETENTION_UNRESOLVED_POLICY_MAX_AGE_MS")
        .higher_is_safer(),
    native(UNREAD_RETENTION_MS, LIMIT, OFF).for_policies("retention.unread_max_age_ms"),
    native("segment.balance", Kind::Boolean, "true").for_cluster("SEGMENT_BALANCE").higher_is_safer(),
    kafka(SEGMENT_BYTES, Kind::Int(1024 * 1024, i32::MAX), "67108864").broker_name("log.segment.bytes"),
    kafka("segment.index.bytes", Kind::Int(4, i32::MAX), "10485760").broker_name("log.index.size.max.bytes"),
    kafka("segment.jitter.ms", Kind::Long(0), "0"),
    kafka(SEGMENT_MS, Kind::Long(1), NEVER).broker_name("log.roll.ms"),
    native("stop.at.data.loss", Kind::Boolean, "false").for_cluster("STOP_AT_DATA_LOSS").higher_is_safer(),
    native("tier.backup.interval.ms", Kind::Millis(1, YEAR_MS), "300000")
        .for_cluster("TIER_BACKUP_INTERVAL_MS"),
    native("tier.kept.period.ms", Kind::Millis(0, YEAR_MS), DAY)
        .for_cluster("TIER_KEPT_PERIOD_MS")
        .higher_is_safer(),
    native("tier.kept.spacing.ms", Kind::Millis(1, YEAR_MS), "3600000").for_cluster("TIER_KEPT_SPACING_MS"),
    native("trash.retention.ms", Kind::Millis(0, YEAR_MS), DAY)
        .for_cluster("TRASH_RETENTION_MS")
        .higher_is_safer(),
    kafka("unclean.leader.election.enable", Kind::Boolean, "false")
        .broker_name("unclean.leader.election.enable"),
    native("vnode.max.skew", Kind::Limit(1, u32::MAX as u64), OFF).for_cluster("VNODE_MAX_SKEW"),
    native("vnode.prefer", Kind::Selector, "").for_cluster("VNODE_PREFER"),
    native("vnode.replication.factor", Kind::Int(1, RAFT_MEMBERS_MAX as i32), "3")
        .for_cluster("VNODE_REPLICATION_FACTOR")
        .higher_is_safer(),
    native("vnode.require", Kind::Selector, "").for_cluster("VNODE_REQUIRE"),
];

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Definition {
    pub name: &'static str,
    pub kind: Kind,
    /// The value if nothing sets another.
    pub default: &'static str,
    /// Whether Kafka's topics have it.
    pub is_kafka: bool,
    /// The setting of Kafka's brokers that holds its default.
    pub broker_name: Option<&'static str>,
    /// Its key in a policy's JSON, if policies can set it.
    pub policy_key: Option<&'static str>,
    /// The variable, without `MALACHI_`, on whose value the nodes agree, if it is a setting of the cluster.
    pub variable: Option<&'static str>,
    /// Whether a higher value, no limit or `true` keeps more records or permits less. A stricter placement is not
    /// safer: one that cannot be met stops all writes.
    pub is_higher_safer: bool,
    is_for_topics: bool,
}

const fn kafka(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    Definition { is_kafka: true, ..native(name, kind, default).for_topics() }
}

const fn native(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    Definition {
        name,
        kind,
        default,
        is_kafka: false,
        broker_name: None,
        policy_key: None,
        variable: None,
        is_higher_safer: false,
        is_for_topics: false,
    }
}

impl Definition {
    /// Whether it can be set there.
    #[must_use]
    pub fn has_scope(&self, scope: Scope) -> bool {
        match scope {
            Scope::Cluster => self.variable.is_some(),
            Scope::Policy => self.policy_key.is_some(),
            Scope::Topic => self.is_for_topics,
        }
    }

    /// The values that it takes there. Only a topic's limits have Kafka's bounds.
    #[must_use]
    pub fn kind_in(&self, scope: Scope) -> Kind {
        match self.kind {
            Kind::Long(min) if min < 0 && scope != Scope::Topic => LIMIT,
            kind => kind,
        }
    }

    const fn for_topics(self) -> Self {
        Self { is_for_topics: true, ..self }
    }

    const fn for_policies(self, key: &'static str) -> Self {
        Self { policy_key: Some(key), ..self }
    }

    const fn for_cluster(self, variable: &'static str) -> Self {
        Self { variable: Some(variable), ..self }
    }

    const fn broker_name(self, name: &'static str) -> Self {
        Self { broker_name: Some(name), ..self }
    }

    const fn higher_is_safer(self) -> Self {
        Self { is_higher_safer: true, ..self }
    }
}
