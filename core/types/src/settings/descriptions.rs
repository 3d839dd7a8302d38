//! What each of Kafka's configs does here, for DescribeConfigs and the guide.

use super::Definition;

impl Definition {
    /// `None` for a setting that Kafka lacks.
    #[must_use]
    pub fn description(&self) -> Option<&'static str> {
        Some(match self.name {
            "auto.create.topics.enable" => {
                "Whether a client creates a topic by asking for it. It is on outside production."
            }
            "auto.leader.rebalance.enable" => {
                "Whether leadership returns to the preferred replicas by itself."
            }
            "cleanup.policy" => {
                "Whether old records are deleted, compacted, or both. The cluster's default is always `delete`."
            }
            "compression.gzip.level" => "The level at which the broker compresses with gzip.",
            "compression.lz4.level" => "The level at which the broker compresses with LZ4.",
            "compression.type" => "The codec in which new batches are stored.",
            "compression.zstd.level" => "The level at which the broker compresses with Zstandard.",
            "consumer.heartbeat.interval.ms" => {
                "For `group.protocol=consumer`. Unless set, a ninth of the session timeout, from 1 to 5 s."
            }
            "consumer.session.timeout.ms" => {
                "Time after which a silent member with `group.protocol=consumer` is removed."
            }
            "delete.retention.ms" => "How long a tombstone stays after its key's older records are gone.",
            "delete.topic.enable" => "Whether topics can be deleted, by any protocol.",
            "errors.deadletterqueue.copy.record.enable" => {
                "Whether a dead letter has the key, value and headers of its record. With `malachi.key.order`, the default is true."
            }
            "errors.deadletterqueue.group.enable" => {
                "Whether share groups may write their dead letters to the topic."
            }
            "errors.deadletterqueue.topic.name" => {
                "The topic for a share group's dead records. Without one, they are discarded."
            }
            "fetch.max.bytes" => {
                "The largest response to a fetch, but for its first batch. 16 MiB always applies."
            }
            "flush.messages" | "flush.ms" => "Has no effect: the node's own settings decide when it fsyncs.",
            "follower.replication.throttled.rate" => {
                "Bytes per second that a broker receives for throttled replicas."
            }
            "follower.replication.throttled.replicas" => {
                "The replicas whose moves are throttled at the receiver."
            }
            "group.consumer.max.heartbeat.interval.ms" => "The highest heartbeat interval that can be set.",
            "group.consumer.max.session.timeout.ms" => {
                "The highest `consumer.session.timeout.ms` that can be set."
            }
            "group.consumer.max.size" => "Members of a group with `group.protocol=consumer`, at most 4,096.",
            "group.consumer.migration.policy" => {
                "The directions in which a group with members may change its protocol."
            }
            "group.consumer.min.heartbeat.interval.ms" => "The lowest heartbeat interval that can be set.",
            "group.consumer.min.session.timeout.ms" => {
                "The lowest `consumer.session.timeout.ms` that can be set."
            }
            "group.coordinator.rebalance.protocols" => {
                "With `classic` alone, consumers with `group.protocol=consumer` fail, also running ones."
            }
            "group.initial.rebalance.delay.ms" => {
                "Time for which an empty classic group waits for more members."
            }
            "group.max.session.timeout.ms" => "The highest session timeout of a classic group's member.",
            "group.max.size" => "Members of a classic group, at most 4,096.",
            "group.min.session.timeout.ms" => "The lowest session timeout of a classic group's member.",
            "group.share.max.delivery.count.limit" => {
                "The highest `share.delivery.count.limit` that can be set."
            }
            "group.share.max.heartbeat.interval.ms" => {
                "The highest `share.heartbeat.interval.ms` that can be set."
            }
            "group.share.max.partition.max.record.locks" => {
                "The highest `share.partition.max.record.locks` that can be set."
            }
            "group.share.max.record.lock.duration.ms" => {
                "The highest `share.record.lock.duration.ms` that can be set."
            }
            "group.share.max.session.timeout.ms" => "The highest `share.session.timeout.ms` that can be set.",
            "group.share.max.size" => "Members of a share group, at most 4,096.",
            "group.share.min.delivery.count.limit" => {
                "The lowest `share.delivery.count.limit` that can be set."
            }
            "group.share.min.heartbeat.interval.ms" => {
                "The lowest `share.heartbeat.interval.ms` that can be set."
            }
            "group.share.min.partition.max.record.locks" => {
                "The lowest `share.partition.max.record.locks` that can be set."
            }
            "group.share.min.record.lock.duration.ms" => {
                "The lowest `share.record.lock.duration.ms` that can be set."
            }
            "group.share.min.session.timeout.ms" => "The lowest `share.session.timeout.ms` that can be set.",
            "kafka.transactional.id.retention.ms" => {
                "Time after which an unused transactional id is deleted."
            }
            "leader.replication.throttled.rate" => {
                "Bytes per second that a broker sends for throttled replicas."
            }
            "leader.replication.throttled.replicas" => {
                "The replicas whose moves are throttled at the sender."
            }
            "local.retention.bytes" => "The size that a tiered partition keeps on the disks.",
            "local.retention.ms" => "Age at which uploaded segments leave the disks.",
            "malachi.delivery.delay.ms" => "How long after its append a share group gets a record.",
            "malachi.delivery.time.header" => {
                "The header with a record's earliest delivery to a share group, in milliseconds since 1970."
            }
            "malachi.key.order" => {
                "Whether a share group gets each key's records one at a time and in order."
            }
            "malachi.retry.backoff.ms" => {
                "The wait before a share group's first redelivery. It doubles with each one, up to 15 min. With `malachi.key.order`, the default is 1000."
            }
            "max.compaction.lag.ms" => "Age at which records are compacted, whatever the dirty ratio.",
            "max.connections.per.ip" => {
                "Kafka and native connections from one address to one broker. Those that have logged in stay open."
            }
            "max.decompressed.message.bytes" => {
                "The largest record of a compressed batch, once it is decompressed."
            }
            "max.incremental.fetch.session.cache.slots" => {
                "The fetch sessions that a broker keeps. 0 turns them off."
            }
            "max.message.bytes" => "The largest batch of a Kafka producer, as compressed.",
            "message.timestamp.after.max.ms" => {
                "How far a record's timestamp may lie in the future. Native and HTTP writes obey it in fixed and pinned topics."
            }
            "message.timestamp.before.max.ms" => "How far a Kafka record's timestamp may lie in the past.",
            "message.timestamp.type" => {
                "The timestamps that Kafka consumers see. A change applies to new records."
            }
            "min.cleanable.dirty.ratio" => {
                "The share of a partition that must be uncompacted before it is compacted."
            }
            "min.compaction.lag.ms" => "Age below which records are not compacted.",
            "min.insync.replicas" => {
                "Replicas that must store a write with `acks=all`. Every write also needs a majority."
            }
            "num.partitions" => "Partitions of a topic whose creator gives no count, at most 1,024.",
            "producer.id.expiration.ms" => {
                "Time after which a partition forgets an idle idempotent producer."
            }
            "remote.copy.lag.bytes" | "remote.copy.lag.ms" => {
                "Has no effect: each backup uploads all new records."
            }
            "remote.log.copy.disable" => "Stops uploads, and keeps what was uploaded.",
            "remote.log.delete.on.disable" => {
                "Makes `remote.storage.enable=false` bring the uploaded records back to the disks."
            }
            "remote.storage.enable" => {
                "Whether records are uploaded and backed up, once the cluster has a location."
            }
            "replication.factor" => {
                "Replicas of the topics that were created without a factor, existing ones included."
            }
            "retention.bytes" => "The size that each partition keeps. Older segments are deleted.",
            "retention.ms" => "Time from a segment's seal to its deletion. Record timestamps play no part.",
            "segment.bytes" => "The largest size of a segment. `MALACHI_SEGMENT_MAX_BYTES` also applies.",
            "segment.ms" => "Age at which a segment is sealed, but no sooner than after a second.",
            "share.auto.offset.reset" => {
                "Where a share group begins in a new topic: `latest`, `earliest`, or `by_duration:PT1H`."
            }
            "share.delivery.count.limit" => {
                "The deliveries after which a record is dead, from 2 to 1,000. An ordered group without a dead-letter topic keeps retrying it."
            }
            "share.heartbeat.interval.ms" => "The interval of heartbeats in a share group.",
            "share.isolation.level" => {
                "With `read_committed`, a share group receives no records of open or aborted transactions."
            }
            "share.partition.max.record.locks" => {
                "A partition's records that may be delivered and not finished, from 100 to 10,000."
            }
            "share.record.lock.duration.ms" => "How long a member holds a record, from 1 s to 1 h.",
            "share.renew.acknowledge.enable" => "Whether a member may renew its locks.",
            "share.session.timeout.ms" => "Time after which a silent member of a share group is removed.",
            "transaction.max.timeout.ms" => "The longest timeout that a transactional producer may ask for.",
            "unclean.leader.election.enable" => "Has no effect: no election is unclean.",
            _ if !self.has_effect => "Has no effect: it tunes Kafka's internals.",
            _ => return None,
        })
    }
}
