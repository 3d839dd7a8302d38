//! Names and bounds of a topic's own settings. A setting that Kafka has carries Kafka's name.

/// Age in milliseconds at which sealed segments are deleted.
pub const RETENTION_MS: &str = "retention.ms";
/// Size of all ranges together. Kafka's `retention.bytes` limits one partition instead.
pub const RETENTION_TOPIC_BYTES: &str = "retention.topic.bytes";
/// Replicas of each segment.
pub const REPLICAS: &str = "replication.factor";
/// The value that turns a limit off.
pub const OFF: &str = "-1";

/// The highest replication factor.
pub const REPLICAS_MAX: usize = 16;
/// Settings of one topic.
pub const COUNT_MAX: usize = 64;
/// Length of a name or a value.
pub const BYTES_MAX: usize = 256;
