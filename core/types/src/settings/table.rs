//! The table of settings. A setting that Kafka has carries Kafka's name.
//!
//! A row is all that declares a setting: its values, its one default, its variable with the help for that, and its
//! typed field. Rows are sorted by name.
//!
//! Names are stored in the metadata, so they never change. The cluster's state machine checks its values against
//! this table, so after a release, a new setting of policies or of the cluster needs a new machine version.

use std::time::Duration;

use super::Place::{After, Opens};
use super::typed::table;
use super::variable::variable;
use super::{
    ACCEPTS_DEAD_LETTERS, DEAD_LETTER_COPY, DEAD_LETTER_TOPIC, DELIVERY_DELAY_MS, DELIVERY_TIME_HEADER,
    KEY_ORDER, Kind, OFF, REPLICAS_MAX, RETRY_BACKOFF_MS, SHARE_DELIVERY_LIMIT, SHARE_GROUP_SIZE,
    SHARE_HEARTBEAT_MS, SHARE_ISOLATION, SHARE_LOCK_MS, SHARE_LOCKS, SHARE_OFFSET_RESET, SHARE_RENEWAL,
    SHARE_SESSION_MS, Scope, Syntax, Variable,
};
use crate::collections::SortedMap;
use crate::limits::{KAFKA_GROUP_MEMBERS_MAX, RAFT_MEMBERS_MAX};
use crate::selector::Selector;

/// How long balancing waits for a node or a load. Zero turns it off.
pub const BALANCE_DELAY_MS: &str = "balance.delay.ms";
/// Members of each vnode's Raft group. Its default is only their least number.
pub const VNODE_REPLICAS: &str = "vnode.replication.factor";
/// How long a range of a native group waits for its previous owner's commit.
pub const GROUP_HAND_OVER_MS: &str = "group.hand.over.timeout.ms";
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
/// The settings that only a compacted topic uses.
pub const OF_COMPACTION: [&str; 4] =
    [COMPACTION_LAG_MS_MIN, COMPACTION_LAG_MS_MAX, DELETE_RETENTION_MS, DIRTY_RATIO_MIN];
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
/// How long an empty Kafka group keeps its offsets.
pub const KAFKA_GROUP_RETENTION_MS: &str = "kafka.group.retention.ms";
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
/// The replicas whose moves count against [`LEADER_THROTTLED_RATE`].
pub const LEADER_THROTTLED_REPLICAS: &str = "leader.replication.throttled.replicas";
/// The replicas whose moves count against [`FOLLOWER_THROTTLED_RATE`].
pub const FOLLOWER_THROTTLED_REPLICAS: &str = "follower.replication.throttled.replicas";
/// Bytes per second that a broker sends for throttled replicas.
pub const LEADER_THROTTLED_RATE: &str = "leader.replication.throttled.rate";
/// Bytes per second that a broker receives for throttled replicas.
pub const FOLLOWER_THROTTLED_RATE: &str = "follower.replication.throttled.rate";
/// Kafka's limit on moves between a broker's directories. A node has only one.
pub const LOG_DIR_THROTTLED_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
/// Whether leadership returns to the preferred replicas by itself.
pub const AUTO_LEADER_REBALANCE: &str = "auto.leader.rebalance.enable";
/// Whether a Kafka client's Metadata request may create topics.
pub const AUTO_CREATE: &str = "auto.create.topics.enable";
/// The size of a response to Kafka's Fetch, which its first batch may exceed.
pub const FETCH_BYTES: &str = "fetch.max.bytes";
/// The client connections that a broker accepts from one IP address.
pub const CONNECTIONS_PER_ADDRESS: &str = "max.connections.per.ip";
/// The fetch sessions that a broker keeps.
pub const FETCH_SESSIONS: &str = "max.incremental.fetch.session.cache.slots";
/// Whether topics can be deleted.
pub const TOPIC_DELETION: &str = "delete.topic.enable";
/// The session timeout in a group of Kafka's `consumer` protocol.
pub const CONSUMER_SESSION_MS: &str = "consumer.session.timeout.ms";
/// The interval of heartbeats in a group of Kafka's `consumer` protocol.
pub const CONSUMER_HEARTBEAT_MS: &str = "consumer.heartbeat.interval.ms";
/// Members of a group of Kafka's `consumer` protocol.
pub const CONSUMER_GROUP_SIZE: &str = "group.consumer.max.size";
/// Members of a classic Kafka group.
pub const CLASSIC_GROUP_SIZE: &str = "group.max.size";
/// The directions in which a Kafka group with members may change its protocol.
pub const GROUP_MIGRATION: &str = "group.consumer.migration.policy";
/// The protocols that members of Kafka groups may use.
pub const GROUP_PROTOCOLS: &str = "group.coordinator.rebalance.protocols";
/// The longest timeout that a transactional producer may ask for.
pub const TRANSACTION_TIMEOUT_MS: &str = "transaction.max.timeout.ms";
/// The least severe lines that a node logs. Kafka's tools know it as the logger `root`.
pub const LOG_LEVEL: &str = "log.level";

const NEVER: &str = "9223372036854775807";
const DAY: &str = "86400000";
const WEEK: &str = "604800000";
const YEAR_MS: u64 = 365 * 86_400_000;
const LIMIT: Kind = Kind::Limit(0, u64::MAX);
const NATURAL: Kind = Kind::Int(0, i32::MAX);
const POSITIVE: Kind = Kind::Int(1, i32::MAX);
const GROUP_SIZE: Kind = Kind::Int(1, KAFKA_GROUP_MEMBERS_MAX as i32);
const DELIVERIES: Kind = Kind::Int(2, 1000);
const LOCKS: Kind = Kind::Int(100, 10_000);
const LOCK_MS: Kind = Kind::Int(1000, 3_600_000);

table! {
    native("acl.strict", Kind::Boolean, "false").higher_is_safer()
        .for_cluster(variable("ACL_STRICT", After("GROUP_ACL_STRICT"),
            "Requires an ACL grant for topic access, ignoring the global `produce` and `consume` permissions.",
        ).basic())
        => acl_strict: bool,
    broker(AUTO_CREATE, Kind::Boolean, "false")
        .for_cluster(variable("KAFKA_AUTO_CREATE", After("KAFKA_BROKER_CONFIG"),
            "Creates the missing topics that Kafka clients ask for, like `auto.create.topics.enable`. \
             Defaults to `false` in production and `true` elsewhere.",
        ).on_outside_production())
        => auto_create: bool,
    broker(AUTO_LEADER_REBALANCE, Kind::Boolean, "true"),
    native(AUTO_SPLIT, Kind::Boolean, "true").for_policies("auto_split")
        .for_each_node(variable("AUTO_SPLIT", After("LAG_METRICS_MAX_GROUPS"),
            "Automatically splits hot or large ranges and merges them again when their load drops. Manual \
             splits and merges work either way.",
        ).basic()),
    internal("background.threads", POSITIVE, "10"),
    native(BALANCE_DELAY_MS, Kind::Millis(0, YEAR_MS), "60000")
        .for_cluster(variable("BALANCE_DELAY_MS", After("REPLICATE_TIMEOUT_MS"),
            "Time for which a node must be healthy before it gets leaders back, or more work. Loads are averaged \
             over it. 0 turns balancing off, but not repairs, drains or the placement rules.",
        ).alias("PRIMARY_BALANCE_DELAY_MS"))
        => balance_delay: Duration,
    kafka(CLEANUP_POLICY, Kind::List(&["compact", "delete"]), "delete").broker_name("log.cleanup.policy"),
    kafka("compression.gzip.level", Kind::Int(-1, 9), "-1")
        .broker_name("compression.gzip.level")
        .for_brokers(),
    kafka("compression.lz4.level", Kind::Int(1, 17), "9").broker_name("compression.lz4.level").for_brokers(),
    kafka(
        "compression.type",
        Kind::Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "producer",
    )
    .broker_name("compression.type")
    .for_brokers(),
    kafka("compression.zstd.level", Kind::Int(-131_072, 22), "3")
        .broker_name("compression.zstd.level")
        .for_brokers(),
    group("consumer.assignment.interval.ms", Kind::Int(0, 15_000), "1000")
        .broker_name("group.consumer.assignment.interval.ms")
        .for_brokers()
        .without_effect(),
    group("consumer.assignor.offload.enable", Kind::Boolean, "true").without_effect(),
    group(CONSUMER_HEARTBEAT_MS, POSITIVE, "5000").broker_name("group.consumer.heartbeat.interval.ms"),
    group(CONSUMER_SESSION_MS, POSITIVE, "45000")
        .broker_name("group.consumer.session.timeout.ms")
        .for_cluster(variable("KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS", After("KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS"),
            "Time without a heartbeat after which a member with `group.protocol=consumer` loses its \
             partitions. Members send 9 in that time, 1 to 5 s apart.",
        ).takes(Syntax::Millis(3000, YEAR_MS)))
        => consumer_session_timeout: Duration,
    kafka(DELETE_RETENTION_MS, Kind::Long(0), "86400000")
        .broker_name("log.cleaner.delete.retention.ms")
        .higher_is_safer(),
    broker(TOPIC_DELETION, Kind::Boolean, "true"),
    native("erasure.files.ms", Kind::Millis(1000, YEAR_MS), "3600000")
        .for_cluster(variable("ERASURE_FILES_MS", After("TRASH_RETENTION_MS"),
            "Time within which the values of a deleted or compacted segment are gone from every file of a \
             running node.",
        ))
        => erase_files: Duration,
    native("erasure.rewrite.ms", Kind::Millis(1000, YEAR_MS), WEEK)
        .for_cluster(variable("ERASURE_REWRITE_MS", After("ERASURE_FILES_MS"),
            "Time within which a segment or an upload that holds both deleted and retained records is \
             rewritten.",
        ))
        => erase_rewrite: Duration,
    group(DEAD_LETTER_COPY, Kind::Boolean, "false"),
    kafka(ACCEPTS_DEAD_LETTERS, Kind::Boolean, "false"),
    group(DEAD_LETTER_TOPIC, Kind::Topic, ""),
    broker(FETCH_BYTES, Kind::Int(1024, i32::MAX), "16777216").for_brokers(),
    kafka("file.delete.delay.ms", Kind::Long(0), "60000")
        .broker_name("log.segment.delete.delay.ms")
        .for_brokers()
        .without_effect(),
    kafka("flush.messages", Kind::Long(1), NEVER)
        .broker_name("log.flush.interval.messages")
        .for_brokers()
        .without_effect(),
    kafka("flush.ms", Kind::Long(0), NEVER)
        .broker_name("log.flush.interval.ms")
        .for_brokers()
        .without_effect(),
    broker(FOLLOWER_THROTTLED_RATE, Kind::Long(0), NEVER).for_brokers(),
    kafka(FOLLOWER_THROTTLED_REPLICAS, Kind::Replicas, ""),
    native("group.acl.strict", Kind::Boolean, "false").higher_is_safer()
        .for_cluster(variable("GROUP_ACL_STRICT", After("PERMISSIONS_MAX_AGE_MS"),
            "Requires a `group` grant for every consumer group and a `transaction` grant for every \
             transactional id, and not only for those that a grant reserves. Defaults to `true` in production \
             and `false` elsewhere.",
        ).basic().on_in_production())
        => group_acl_strict: bool,
    broker("group.consumer.max.heartbeat.interval.ms", POSITIVE, "15000"),
    broker("group.consumer.max.session.timeout.ms", POSITIVE, "60000"),
    broker(CONSUMER_GROUP_SIZE, GROUP_SIZE, "4096") => consumer_members_max: usize,
    broker(
        GROUP_MIGRATION,
        Kind::Choice(&["bidirectional", "upgrade", "downgrade", "disabled"]),
        "bidirectional",
    ),
    broker("group.consumer.min.heartbeat.interval.ms", POSITIVE, "5000"),
    broker("group.consumer.min.session.timeout.ms", POSITIVE, "45000"),
    broker(GROUP_PROTOCOLS, Kind::List(&["classic", "consumer"]), "classic,consumer"),
    native(GROUP_HAND_OVER_MS, Kind::Millis(2000, 86_400_000), "300000")
        .for_cluster(variable("GROUP_HAND_OVER_TIMEOUT_MS", After("GROUP_SESSION_TIMEOUT_MS"),
            "The longest that a range waits for a live member to commit what it has read, before it moves to \
             another. The session timeout applies if it is longer.",
        ))
        => group_hand_over_timeout: Duration,
    broker("group.initial.rebalance.delay.ms", NATURAL, "3000")
        .for_cluster(variable("KAFKA_GROUP_INITIAL_DELAY_MS", After("KAFKA_PARTITIONS"),
            "Time an empty Kafka group waits for more members before its first rebalance.",
        ).takes(Syntax::Millis(0, YEAR_MS)))
        => group_initial_delay: Duration,
    broker("group.max.session.timeout.ms", POSITIVE, "1800000")
        .for_cluster(variable("KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS", After("KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS"),
            "Highest `session.timeout.ms` of a member of a classic Kafka group.",
        ).takes(Syntax::Millis(1, YEAR_MS)))
        => group_session_timeout_max: Duration,
    broker(CLASSIC_GROUP_SIZE, GROUP_SIZE, "4096") => classic_members_max: usize,
    broker("group.min.session.timeout.ms", POSITIVE, "6000")
        .for_cluster(variable("KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS", After("KAFKA_GROUP_INITIAL_DELAY_MS"),
            "Lowest `session.timeout.ms` of a member of a classic Kafka group.",
        ).takes(Syntax::Millis(1, YEAR_MS)))
        => group_session_timeout_min: Duration,
    native("group.session.timeout.ms", Kind::Millis(2000, 3_600_000), "30000")
        .for_cluster(variable("GROUP_SESSION_TIMEOUT_MS", After("COMPACTION_BYTES_PER_SECOND"),
            "Time after which a silent consumer group member loses its ranges.",
        ))
        => group_session_timeout: Duration,
    broker("group.share.max.delivery.count.limit", DELIVERIES, "1000"),
    broker("group.share.max.heartbeat.interval.ms", POSITIVE, "15000"),
    broker("group.share.max.partition.max.record.locks", LOCKS, "10000"),
    broker("group.share.max.record.lock.duration.ms", LOCK_MS, "3600000"),
    broker("group.share.max.session.timeout.ms", POSITIVE, "60000"),
    broker(SHARE_GROUP_SIZE, GROUP_SIZE, "4096"),
    broker("group.share.min.delivery.count.limit", DELIVERIES, "2"),
    broker("group.share.min.heartbeat.interval.ms", POSITIVE, "5000"),
    broker("group.share.min.partition.max.record.locks", LOCKS, "100"),
    broker("group.share.min.record.lock.duration.ms", LOCK_MS, "1000"),
    broker("group.share.min.session.timeout.ms", POSITIVE, "45000"),
    kafka("index.interval.bytes", Kind::Int(0, i32::MAX), "4096")
        .broker_name("log.index.interval.bytes")
        .for_brokers()
        .without_effect(),
    native(KAFKA_GROUP_RETENTION_MS, Kind::Millis(1, YEAR_MS), WEEK)
        .higher_is_safer()
        .for_cluster(variable("KAFKA_GROUP_RETENTION_MS", After("KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS"),
            "Time after which an empty Kafka group is deleted with its offsets. Unless you set this, it keeps them all \
             while it has unread records in any topic and the table of groups is less than half full.",
        ))
        => kafka_group_retention: Duration,
    native("kafka.transactional.id.retention.ms", Kind::Millis(1, YEAR_MS), WEEK)
        .higher_is_safer()
        .broker_name("transactional.id.expiration.ms")
        .for_cluster(variable("KAFKA_TRANSACTIONAL_ID_RETENTION_MS", After("KAFKA_PRODUCER_RETENTION_MS"),
            "Time after which an unused transactional id is deleted.",
        ))
        => transactional_id_retention: Duration,
    broker(LEADER_THROTTLED_RATE, Kind::Long(0), NEVER).for_brokers(),
    kafka(LEADER_THROTTLED_REPLICAS, Kind::Replicas, ""),
    kafka(LOCAL_RETENTION_BYTES, Kind::Long(-2), OFF)
        .for_policies("retention.local_max_bytes")
        .broker_name("log.local.retention.bytes")
        .higher_is_safer(),
    kafka(LOCAL_RETENTION_MS, Kind::Long(-2), DAY)
        .for_policies("retention.local_max_age_ms")
        .higher_is_safer()
        .broker_name("log.local.retention.ms")
        .for_cluster(variable("TIER_LOCAL_MAX_AGE_MS", After("TIER_SWEEP_INTERVAL_MS"),
            "Default age at which an uploaded segment leaves the disks, like `log.local.retention.ms`.",
        ).takes(Syntax::Millis(0, YEAR_MS))),
    internal("log.cleaner.backoff.ms", Kind::Long(0), "15000"),
    internal("log.cleaner.dedupe.buffer.size", Kind::Long(0), "134217728"),
    internal("log.cleaner.io.buffer.load.factor", Kind::Ratio, "0.9"),
    internal("log.cleaner.io.buffer.size", NATURAL, "524288"),
    internal("log.cleaner.threads", POSITIVE, "1"),
    native(LOG_LEVEL, Kind::Choice(&["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"]), "INFO")
        .for_brokers(),
    group(DELIVERY_DELAY_MS, Kind::Millis(0, 365 * 86_400_000), "0"),
    group(DELIVERY_TIME_HEADER, Kind::Header, ""),
    group(KEY_ORDER, Kind::Boolean, "false"),
    group(RETRY_BACKOFF_MS, Kind::Int(0, 900_000), "0"),
    kafka(COMPACTION_LAG_MS_MAX, Kind::Long(1), NEVER).broker_name("log.cleaner.max.compaction.lag.ms"),
    broker(CONNECTIONS_PER_ADDRESS, POSITIVE, "1000").for_brokers()
        .for_each_node(variable("MAX_CONN_PER_IP", After("CONSUME_BYTE_RATE_BY_USER"),
            "Maximum client connections per IP address. A live `max.connections.per.ip` replaces it, even if \
             the limits are off. If that locks the CLI out, unset it over HTTP.",
        ).takes(Syntax::Integer(1, u32::MAX as u64)).needs("CONNECTION_LIMIT_ENABLED")),
    kafka("max.decompressed.message.bytes", Kind::Int(1, 2_147_483_639), "2147483639")
        .broker_name("max.decompressed.message.bytes")
        .for_brokers(),
    broker(FETCH_SESSIONS, NATURAL, "1000").for_brokers(),
    kafka(MESSAGE_BYTES, Kind::Int(0, i32::MAX), "1048588").broker_name("message.max.bytes").for_brokers(),
    kafka(TIMESTAMP_AFTER_MS, Kind::Long(0), "3600000")
        .broker_name("log.message.timestamp.after.max.ms")
        .for_brokers(),
    kafka(TIMESTAMP_BEFORE_MS, Kind::Long(0), NEVER)
        .broker_name("log.message.timestamp.before.max.ms")
        .for_brokers(),
    kafka(TIMESTAMP_TYPE, Kind::Choice(&["CreateTime", "LogAppendTime"]), "CreateTime")
        .broker_name("log.message.timestamp.type"),
    kafka(DIRTY_RATIO_MIN, Kind::Ratio, "0.5").broker_name("log.cleaner.min.cleanable.ratio"),
    kafka(COMPACTION_LAG_MS_MIN, Kind::Long(0), "0")
        .broker_name("log.cleaner.min.compaction.lag.ms")
        .higher_is_safer(),
    kafka(MIN_INSYNC_REPLICAS, Kind::Int(1, i32::MAX), "1")
        .broker_name("min.insync.replicas")
        .higher_is_safer(),
    native("node.domains", Kind::Pairs, "")
        .for_cluster(variable("NODE_DOMAINS", After("PLACEMENT_POLICY"),
            "Failure domain of each node as `node=value` pairs, for placing Raft members. Overrides the \
             nodes' own attributes.",
        ).alias("LOG_TOPOLOGY"))
        => node_domains: SortedMap<Box<str>, Box<str>>,
    internal("num.io.threads", POSITIVE, "8"),
    internal("num.network.threads", POSITIVE, "3"),
    broker("num.partitions", Kind::Int(1, 1024), "1")
        .for_cluster(variable("KAFKA_PARTITIONS", After("KAFKA_AUTO_CREATE"),
            "Partitions of a topic that a Kafka client creates without giving a count, like `num.partitions`.",
        ))
        => partitions: u32,
    internal("num.recovery.threads.per.data.dir", POSITIVE, "2"),
    internal("num.replica.fetchers", POSITIVE, "1"),
    native(MAX_SKEW, Kind::Limit(1, REPLICAS_MAX as u64), OFF).for_policies("placement.max_skew"),
    native(MIN_DOMAINS, Kind::Limit(1, REPLICAS_MAX as u64), OFF)
        .for_policies("placement.min_domains")
        .for_cluster(variable("MIN_DOMAINS", After("SPREAD_BY"),
            "Minimum number of failure domains that a segment's replicas must span. Without a spread \
             attribute, each node is a domain.",
        ).takes(Syntax::Integer(1, u32::MAX as u64)).alias("LOG_MIN_DOMAINS"))
        => min_domains: Option<usize>,
    native(PREFER, Kind::Selector, "").for_policies("placement.prefer"),
    native(REQUIRE, Kind::Selector, "").for_policies("placement.require"),
    native(SPREAD_BY, Kind::Attribute, "").for_policies("spread_by")
        .for_cluster(variable("SPREAD_BY", After("NODE_ATTRIBUTES"),
            "Attribute that defines failure domains. Unset, it is `zone` or `rack`, whichever more nodes \
             have, once half of them do. Raft members and segment replicas are spread over as many domains as \
             possible. A topic's policy may override it.",
        ).alias("LOG_SPREAD_BY").basic()),
    native(STRICT_DOMAINS, Kind::Boolean, "false")
        .for_policies("placement.strict_domains")
        .for_cluster(variable("PLACEMENT_POLICY", After("MIN_DOMAINS"),
            "With `hard`, a new segment that cannot meet the minimum of domains or the skew limit of the \
             cluster or its policy is rejected and producers get `insufficient_domains`. Repairs are never \
             blocked.",
        ).takes(Syntax::Words(&["hard", "soft"])).alias("LOG_PLACEMENT_POLICY")),
    kafka("preallocate", Kind::Boolean, "false")
        .broker_name("log.preallocate")
        .for_brokers()
        .without_effect(),
    broker("producer.id.expiration.ms", POSITIVE, DAY)
        .higher_is_safer()
        .for_cluster(variable("KAFKA_PRODUCER_RETENTION_MS", After("KAFKA_GROUP_RETENTION_MS"),
            "Time after which a partition forgets an idle idempotent producer, like \
             `producer.id.expiration.ms`. Keep it above the producers' delivery timeout, or a retry can be \
             stored twice.",
        ).takes(Syntax::Millis(1, YEAR_MS)))
        => producer_retention_ms: u64,
    kafka("remote.copy.lag.bytes", Kind::Long(-1), "-1")
        .broker_name("log.remote.copy.lag.bytes")
        .for_brokers()
        .without_effect(),
    kafka("remote.copy.lag.ms", Kind::Long(-1), "0")
        .broker_name("log.remote.copy.lag.ms")
        .for_brokers()
        .without_effect(),
    kafka(REMOTE_COPY_DISABLE, Kind::Boolean, "false"),
    kafka(DELETE_ON_DISABLE, Kind::Boolean, "false"),
    kafka(REMOTE_STORAGE, Kind::Boolean, "true").for_policies("tier"),
    internal(LOG_DIR_THROTTLED_RATE, Kind::Long(0), NEVER),
    native(REPLICAS, Kind::Int(1, REPLICAS_MAX as i32), "3")
        .for_topics()
        .for_policies("replication_factor")
        .higher_is_safer()
        .broker_name("default.replication.factor")
        .for_cluster(variable("REPLICATION_FACTOR", After("CLUSTER_SECRET"),
            "Replicas per segment, at most one per node. A record is acknowledged once a majority has fsynced \
             it.",
        ).alias("LOG_REPLICATION_FACTOR").basic())
        => segment_replicas: usize,
    kafka(RETENTION_BYTES, Kind::Long(i64::MIN), OFF).broker_name("log.retention.bytes").higher_is_safer(),
    kafka(RETENTION_MS, Kind::Long(-1), OFF)
        .broker_name("log.retention.ms")
        .for_policies("retention.max_age_ms")
        .higher_is_safer()
        .for_cluster(variable("RETENTION_MAX_AGE_MS", Opens("Retention"),
            "Deletes a segment this long after it was sealed. Unset means no age limit; 0 deletes at the next \
             sweep. A topic's policy overrides it.",
        ).takes(Syntax::Millis(0, u64::MAX)).basic())
        => age_ms_max: Option<u64>,
    native(RETENTION_NODE_BYTES, Kind::Limit(1, u64::MAX), OFF)
        .higher_is_safer()
        .for_cluster(variable("RETENTION_MAX_NODE_BYTES", After("RETENTION_MAX_TOPIC_BYTES"),
            "Maximum bytes of sealed segments on each node; the oldest are deleted from all their replicas. \
             Topics whose policy turns a size limit off are exempt.",
        ).takes(Syntax::Bytes(1, u64::MAX)).basic())
        => node_bytes_max: Option<u64>,
    native(RETENTION_RANGE_BYTES, LIMIT, OFF)
        .for_policies("retention.max_bytes")
        .higher_is_safer()
        .for_cluster(variable("RETENTION_MAX_BYTES", After("RETENTION_MAX_NODE_BYTES"),
            "Maximum bytes of sealed segments per range; the oldest are deleted first. Unset means no size \
             limit; 0 keeps no sealed segments. A topic's policy or its `retention.bytes` overrides it.",
        ).takes(Syntax::Bytes(0, u64::MAX)))
        => range_bytes_max: Option<u64>,
    native(READ_RETENTION_MS, LIMIT, OFF).for_policies("retention.read_max_age_ms"),
    native(RETENTION_TOPIC_BYTES, Kind::Long(-1), OFF)
        .for_topics()
        .for_policies("retention.max_topic_bytes")
        .higher_is_safer()
        .for_cluster(variable("RETENTION_MAX_TOPIC_BYTES", After("RETENTION_MAX_AGE_MS"),
            "Maximum bytes of sealed segments per topic, however many ranges it has; the oldest are deleted \
             first. A topic's policy or its `retention.bytes` overrides it.",
        ).takes(Syntax::Bytes(0, u64::MAX)).basic())
        => topic_bytes_max: Option<u64>,
    native(UNDEFINED_POLICY_RETENTION_MS, LIMIT, OFF)
        .higher_is_safer()
        .for_cluster(variable("RETENTION_UNRESOLVED_POLICY_MAX_AGE_MS", After("RETENTION_INTERVAL_MS"),
            "Age limit for topics bound to an undefined policy. If unset, such topics keep all data.",
        ).takes(Syntax::Millis(0, u64::MAX)))
        => unresolved_age_ms_max: Option<u64>,
    native(UNREAD_RETENTION_MS, LIMIT, OFF).for_policies("retention.unread_max_age_ms"),
    native("segment.balance", Kind::Boolean, "true").higher_is_safer()
        .for_cluster(variable("SEGMENT_BALANCE", After("SEGMENT_PREPARE"),
            "Moves sealed replicas to nodes that store much less than the others, throttled by \
             `MALACHI_REPAIR_BYTES_PER_SECOND`.",
        ))
        => balance_replicas: bool,
    kafka(SEGMENT_BYTES, Kind::Int(1024 * 1024, i32::MAX), "67108864")
        .broker_name("log.segment.bytes")
        .for_brokers()
        .for_each_node(variable("SEGMENT_MAX_BYTES", After("RAFT_SNAPSHOT_BYTES"),
            "Size at which an active segment is sealed.",
        ).takes(Syntax::Bytes(1, 1 << 40))),
    kafka("segment.index.bytes", Kind::Int(4, i32::MAX), "10485760")
        .broker_name("log.index.size.max.bytes")
        .for_brokers()
        .without_effect(),
    kafka("segment.jitter.ms", Kind::Long(0), "0")
        .broker_name("log.roll.jitter.ms")
        .for_brokers()
        .without_effect(),
    kafka(SEGMENT_MS, Kind::Long(1), WEEK).broker_name("log.roll.ms").for_brokers()
        .for_each_node(variable("SEGMENT_MAX_AGE_MS", After("BACKLOG_READ_PERCENT"),
            "Age at which an active segment is sealed.",
        ).takes(Syntax::Millis(60_000, 100 * YEAR_MS))),
    group("share.assignment.interval.ms", Kind::Int(0, 15_000), "1000").without_effect(),
    group("share.assignor.offload.enable", Kind::Boolean, "true").without_effect(),
    group(SHARE_OFFSET_RESET, Kind::OffsetReset, "latest"),
    group(SHARE_DELIVERY_LIMIT, DELIVERIES, "5").broker_name("group.share.delivery.count.limit"),
    group(SHARE_HEARTBEAT_MS, POSITIVE, "5000").broker_name("group.share.heartbeat.interval.ms"),
    group(SHARE_ISOLATION, Kind::Choice(&["read_committed", "read_uncommitted"]), "read_uncommitted"),
    group(SHARE_LOCKS, LOCKS, "2000").broker_name("group.share.partition.max.record.locks"),
    group(SHARE_LOCK_MS, LOCK_MS, "30000").broker_name("group.share.record.lock.duration.ms"),
    group(SHARE_RENEWAL, Kind::Boolean, "true"),
    group(SHARE_SESSION_MS, POSITIVE, "45000").broker_name("group.share.session.timeout.ms"),
    native("stop.at.data.loss", Kind::Boolean, "false").higher_is_safer()
        .for_cluster(variable("STOP_AT_DATA_LOSS", After("REPLICATION_GROUP_COMMIT_INTERVAL_MS"),
            "Stops native readers with `data_loss` at lost records until `malachi topic accept-loss`, like Kafka \
             consumers. Otherwise they report the loss and go on. Set it on every node.",
        ))
        => stop_at_loss: bool,
    native("tier.backup.interval.ms", Kind::Millis(1, YEAR_MS), "300000")
        .for_cluster(variable("TIER_BACKUP_INTERVAL_MS", Opens("Tiered storage"),
            "Time between backups to the location of `malachi tier enable`.",
        ))
        => backup_interval: Duration,
    native("tier.kept.period.ms", Kind::Millis(0, YEAR_MS), DAY)
        .higher_is_safer()
        .for_cluster(variable("TIER_KEPT_PERIOD_MS", After("TIER_BACKUP_INTERVAL_MS"),
            "How long backups are kept, and with them deleted records. The last three are always kept.",
        ))
        => kept_period: Duration,
    native("tier.kept.spacing.ms", Kind::Millis(1, YEAR_MS), "3600000")
        .for_cluster(variable("TIER_KEPT_SPACING_MS", After("TIER_KEPT_PERIOD_MS"),
            "Time between the backups that are kept.",
        ))
        => kept_spacing: Duration,
    broker(TRANSACTION_TIMEOUT_MS, POSITIVE, "3600000"),
    native("trash.retention.ms", Kind::Millis(0, YEAR_MS), DAY)
        .higher_is_safer()
        .for_cluster(variable("TRASH_RETENTION_MS", After("RETENTION_MAX_BYTES"),
            "Time for which a deleted topic can be undeleted, unless a node runs short of space. With 0, \
             deletions are final.",
        ))
        => trash_retention: Duration,
    kafka("unclean.leader.election.enable", Kind::Boolean, "false")
        .broker_name("unclean.leader.election.enable")
        .for_brokers()
        .without_effect(),
    native("vnode.max.skew", Kind::Limit(1, u32::MAX as u64), OFF)
        .for_cluster(variable("VNODE_MAX_SKEW", After("VNODE_PREFER"),
            "Limits vnode imbalance during placement and rebalancing: a node hosts at most the average \
             (rounded up) plus this value minus one.",
        ).alias("LOG_MAX_SKEW"))
        => vnode_max_skew: Option<usize>,
    native("vnode.prefer", Kind::Selector, "")
        .for_cluster(variable("VNODE_PREFER", After("VNODE_REQUIRE"),
            "A selector over node attributes. Nodes that match more of its terms are used first for vnode \
             members.",
        ))
        => vnode_prefer: Option<Selector>,
    native(VNODE_REPLICAS, Kind::Int(1, RAFT_MEMBERS_MAX as i32), "3")
        .higher_is_safer()
        .for_cluster(variable("VNODE_REPLICATION_FACTOR", After("INITIAL_VNODES"),
            "Members of each vnode's Raft group, at most one per node. Unless it is set, even to 3, a vnode has five \
             where five nodes and their zones allow it.",
        ).alias("LOG_VNODE_REPLICATION_FACTOR"))
        => vnode_replicas: usize,
    native("vnode.require", Kind::Selector, "")
        .for_cluster(variable("VNODE_REQUIRE", After("NODE_DOMAINS"),
            "A selector over node attributes, such as `disk=ssd,!spot`. Vnode members are placed on matching \
             nodes while there are enough of them.",
        ))
        => vnode_require: Option<Selector>,
}

/// Whether any of the changes sets a value that release 0.5 does not know. Every cluster can remove one.
#[must_use]
pub fn changes_need_release_0_6(changes: &super::Changes) -> bool {
    [BALANCE_DELAY_MS, KEY_ORDER].iter().any(|name| changes.get(*name).is_some_and(Option::is_some))
}

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Definition {
    pub name: &'static str,
    pub kind: Kind,
    /// The value if nothing sets another.
    pub default: &'static str,
    /// Whether Kafka's topics have it.
    pub is_kafka: bool,
    /// Its name, or that of its default, among the configs of Kafka's brokers.
    pub broker_name: Option<&'static str>,
    /// Its key in a policy's JSON, if policies can set it.
    pub policy_key: Option<&'static str>,
    /// The variable on whose value the nodes agree, if it has one of its own.
    pub variable: Option<Variable>,
    /// The variable of a setting for which each node has its own value.
    pub node_variable: Option<Variable>,
    /// Whether a higher value, no limit or `true` keeps more records or permits less. A stricter placement is not
    /// safer: one that cannot be met stops all writes.
    pub is_higher_safer: bool,
    /// False if it tunes a part of Kafka that does not exist here. It is then only validated, stored and reported.
    pub has_effect: bool,
    is_for_topics: bool,
    is_for_brokers: bool,
    is_for_groups: bool,
}

const fn kafka(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    Definition { is_kafka: true, ..native(name, kind, default).for_topics() }
}

const fn broker(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    native(name, kind, default).broker_name(name)
}

const fn group(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    Definition { is_for_groups: true, ..native(name, kind, default) }
}

const fn internal(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    broker(name, kind, default).for_brokers().without_effect()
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
        node_variable: None,
        is_higher_safer: false,
        has_effect: true,
        is_for_topics: false,
        is_for_brokers: false,
        is_for_groups: false,
    }
}

impl Definition {
    /// Whether it can be set there.
    #[must_use]
    pub const fn has_scope(&self, scope: Scope) -> bool {
        match scope {
            Scope::Cluster => self.variable.is_some() || self.broker_name.is_some() || self.is_for_brokers,
            Scope::Broker => self.is_for_brokers,
            Scope::Group => self.is_for_groups,
            Scope::Policy => self.policy_key.is_some(),
            Scope::Topic => self.is_for_topics,
        }
    }

    /// Whether all nodes must use the same value.
    #[must_use]
    pub const fn needs_agreement(&self) -> bool {
        self.has_scope(Scope::Cluster) && !self.is_for_brokers
    }

    /// Its variable, whether or not the nodes agree on it.
    #[must_use]
    pub fn any_variable(&self) -> Option<Variable> {
        self.variable.or(self.node_variable)
    }

    /// The values that it takes there. Only a topic's limits have Kafka's bounds.
    #[must_use]
    pub fn kind_in(&self, scope: Scope) -> Kind {
        match self.kind {
            // A broker's local limit of -2 evicts nothing, like -1.
            Kind::Long(-2) if scope == Scope::Cluster => self.kind,
            Kind::Long(min) if min < 0 && scope != Scope::Topic => LIMIT,
            kind => kind,
        }
    }

    const fn for_topics(self) -> Self {
        Self { is_for_topics: true, ..self }
    }

    /// For what a node applies to its own work. Retention and the like act on all replicas at once.
    const fn for_brokers(self) -> Self {
        Self { is_for_brokers: true, ..self }
    }

    const fn without_effect(self) -> Self {
        Self { has_effect: false, ..self }
    }

    const fn for_policies(self, key: &'static str) -> Self {
        Self { policy_key: Some(key), ..self }
    }

    const fn for_each_node(self, variable: Variable) -> Self {
        Self { node_variable: Some(variable), ..self }
    }

    const fn for_cluster(self, variable: Variable) -> Self {
        Self { variable: Some(variable), ..self }
    }

    const fn broker_name(self, name: &'static str) -> Self {
        Self { broker_name: Some(name), ..self }
    }

    const fn higher_is_safer(self) -> Self {
        Self { is_higher_safer: true, ..self }
    }
}
