//! Names, types and bounds of a topic's own settings. A setting that Kafka has carries Kafka's name.

/// Age in milliseconds at which sealed segments are deleted.
pub const RETENTION_MS: &str = "retention.ms";
/// Size of all ranges together. Kafka's `retention.bytes` limits one partition instead.
pub const RETENTION_TOPIC_BYTES: &str = "retention.topic.bytes";
/// Replicas of each segment.
pub const REPLICAS: &str = "replication.factor";
/// Size of one range.
pub const RETENTION_BYTES: &str = "retention.bytes";
/// A list of `compact` and `delete`. Without `delete`, only a bound policy expires records.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// How long a tombstone stays after its key's older records are gone.
pub const DELETE_RETENTION_MS: &str = "delete.retention.ms";
/// Age below which a segment is not compacted.
pub const COMPACTION_LAG_MS_MIN: &str = "min.compaction.lag.ms";
/// Age at which a segment is sealed and compacted, whatever the dirty ratio.
pub const COMPACTION_LAG_MS_MAX: &str = "max.compaction.lag.ms";
/// The token, from `explain`, of a segment whose lost batches compaction may remove.
pub const COMPACTION_ACCEPT_LOSS: &str = "compaction.accept.loss";
/// A backup round. Missing or corrupt objects up to it count as lost, so nothing waits for them.
pub const REMOTE_ACCEPT_LOSS: &str = "remote.accept.loss";
/// The share of a range's bytes that must be uncompacted before a pass starts.
pub const DIRTY_RATIO_MIN: &str = "min.cleanable.dirty.ratio";
/// Size of a Kafka producer's batch, as compressed.
pub const MESSAGE_BYTES: &str = "max.message.bytes";
/// The timestamps that Kafka consumers see. It applies on reading, so it cannot change.
pub const TIMESTAMP_TYPE: &str = "message.timestamp.type";
/// Size at which a segment is sealed, if it is below the node's.
pub const SEGMENT_BYTES: &str = "segment.bytes";
/// Age in milliseconds at which a segment is sealed.
pub const SEGMENT_MS: &str = "segment.ms";
/// Only stored: a write always needs a majority of the replicas.
pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
/// The value that turns a limit off.
pub const OFF: &str = "-1";

/// The highest replication factor.
pub const REPLICAS_MAX: usize = 16;
/// Settings of one topic.
pub const COUNT_MAX: usize = 64;
/// Length of a name or a value.
pub const BYTES_MAX: usize = 256;
/// The default of [`MESSAGE_BYTES`].
pub const MESSAGE_BYTES_DEFAULT: usize = 1_048_588;

const NEVER: &str = "9223372036854775807";

/// Every setting, sorted by name. Most of those without a constant above are only validated, stored and reported.
pub const ALL: &[Definition] = &[
    kafka(CLEANUP_POLICY, Kind::List(&["compact", "delete"]), "delete"),
    native(COMPACTION_ACCEPT_LOSS, Kind::Long(-1), OFF),
    kafka("compression.gzip.level", Kind::Int(-1, 9), "-1"),
    kafka("compression.lz4.level", Kind::Int(1, 17), "9"),
    kafka(
        "compression.type",
        Kind::Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "producer",
    ),
    kafka("compression.zstd.level", Kind::Int(-131_072, 22), "3"),
    kafka(DELETE_RETENTION_MS, Kind::Long(0), "86400000"),
    kafka("errors.deadletterqueue.group.enable", Kind::Boolean, "false"),
    kafka("file.delete.delay.ms", Kind::Long(0), "60000"),
    kafka("flush.messages", Kind::Long(1), NEVER),
    kafka("flush.ms", Kind::Long(0), NEVER),
    kafka("follower.replication.throttled.replicas", Kind::Replicas, ""),
    kafka("index.interval.bytes", Kind::Int(0, i32::MAX), "4096"),
    kafka("leader.replication.throttled.replicas", Kind::Replicas, ""),
    kafka("local.retention.bytes", Kind::Long(-2), "-2"),
    kafka("local.retention.ms", Kind::Long(-2), "-2"),
    kafka(COMPACTION_LAG_MS_MAX, Kind::Long(1), NEVER),
    kafka("max.decompressed.message.bytes", Kind::Int(1, i32::MAX), "2147483639"),
    kafka(MESSAGE_BYTES, Kind::Int(0, i32::MAX), "1048588"),
    kafka("message.timestamp.after.max.ms", Kind::Long(0), NEVER),
    kafka("message.timestamp.before.max.ms", Kind::Long(0), NEVER),
    kafka(TIMESTAMP_TYPE, Kind::Choice(&["CreateTime", "LogAppendTime"]), "CreateTime"),
    kafka(DIRTY_RATIO_MIN, Kind::Ratio, "0.5"),
    kafka(COMPACTION_LAG_MS_MIN, Kind::Long(0), "0"),
    kafka(MIN_INSYNC_REPLICAS, Kind::Int(1, i32::MAX), "1"),
    kafka("preallocate", Kind::Boolean, "false"),
    native(REMOTE_ACCEPT_LOSS, Kind::Long(-1), OFF),
    kafka("remote.copy.lag.bytes", Kind::Long(-1), "-1"),
    kafka("remote.copy.lag.ms", Kind::Long(-1), "0"),
    kafka("remote.log.copy.disable", Kind::Boolean, "false"),
    kafka("remote.log.delete.on.disable", Kind::Boolean, "false"),
    kafka("remote.storage.enable", Kind::Boolean, "false"),
    native(REPLICAS, Kind::Int(1, REPLICAS_MAX as i32), "3"),
    kafka(RETENTION_BYTES, Kind::Long(i64::MIN), OFF),
    kafka(RETENTION_MS, Kind::Long(-1), OFF),
    native(RETENTION_TOPIC_BYTES, Kind::Long(-1), OFF),
    kafka(SEGMENT_BYTES, Kind::Int(1024 * 1024, i32::MAX), "67108864"),
    kafka("segment.index.bytes", Kind::Int(4, i32::MAX), "10485760"),
    kafka("segment.jitter.ms", Kind::Long(0), "0"),
    kafka(SEGMENT_MS, Kind::Long(1), NEVER),
    kafka("unclean.leader.election.enable", Kind::Boolean, "false"),
];

/// A setting that topics can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Definition {
    pub name: &'static str,
    pub kind: Kind,
    /// The value unless the topic, its policy or the cluster has another.
    pub default: &'static str,
    /// Whether Kafka has it.
    pub is_kafka: bool,
}

const fn kafka(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    Definition { name, kind, default, is_kafka: true }
}

const fn native(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    Definition { name, kind, default, is_kafka: false }
}

/// The values that a setting takes. Bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Boolean,
    /// From a minimum to a maximum.
    Int(i32, i32),
    /// From a minimum.
    Long(i64),
    /// From 0 to 1.
    Ratio,
    Choice(&'static [&'static str]),
    /// Any of these, separated by commas.
    List(&'static [&'static str]),
    /// A list of `partition:broker`, or `*`.
    Replicas,
}

impl Kind {
    fn accepts(self, text: &str) -> bool {
        let is_id = |text: &str| text.parse::<u32>().is_ok();
        let is_replica = |item: &str| item.split_once(':').is_some_and(|(a, b)| is_id(a) && is_id(b));
        match self {
            Self::Boolean => text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false"),
            Self::Int(min, max) => text.parse().is_ok_and(|number: i32| (min..=max).contains(&number)),
            Self::Long(min) => text.parse().is_ok_and(|number: i64| number >= min),
            Self::Ratio => text.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)),
            Self::Choice(choices) => choices.contains(&text),
            Self::List(choices) => items(text).all(|item| choices.contains(&item)),
            Self::Replicas => text == "*" || items(text).all(is_replica),
        }
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Boolean => f.write_str("true or false"),
            Self::Int(min, max) => write!(f, "an integer from {min} to {max}"),
            Self::Long(i64::MIN) => f.write_str("a 64-bit integer"),
            Self::Long(min) => write!(f, "a 64-bit integer of at least {min}"),
            Self::Ratio => f.write_str("a number from 0 to 1"),
            Self::Choice(choices) => write!(f, "one of {}", choices.join(", ")),
            Self::List(choices) => write!(f, "a list of {}", choices.join(", ")),
            Self::Replicas => f.write_str("a list of partition:broker, or *"),
        }
    }
}

/// Why a topic cannot have a setting. It quotes at most [`BYTES_MAX`] characters of the input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("Unknown topic config name: {0}")]
    Unknown(String),
    #[error("The value of {0} is longer than {max} bytes", max = BYTES_MAX)]
    TooLong(&'static str),
    #[error("Invalid value {value} for configuration {name}: expected {kind}")]
    Invalid { name: &'static str, value: String, kind: Kind },
}

/// The setting with this name.
#[must_use]
pub fn definition(name: &str) -> Option<&'static Definition> {
    ALL.iter().find(|definition| definition.name == name)
}

/// Checks that a topic can have this value. `None` removes the setting. Spaces around a value do not count.
pub fn check(name: &str, value: Option<&str>) -> Result<(), Error> {
    let unknown = || Error::Unknown(name.chars().take(BYTES_MAX).collect());
    let &Definition { name, kind, .. } = definition(name).ok_or_else(unknown)?;
    match value.map(str::trim) {
        Some(value) if value.len() > BYTES_MAX => Err(Error::TooLong(name)),
        Some(value) if !kind.accepts(value) => Err(Error::Invalid { name, value: value.to_owned(), kind }),
        Some(_) | None => Ok(()),
    }
}

/// The items of a list.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').filter(move |_| !list.is_empty()).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_can_have_every_default_at_once() {
        assert!(ALL.len() <= COUNT_MAX && ALL.is_sorted_by(|a, b| a.name < b.name));
        ALL.iter().for_each(|it| assert_eq!(check(it.name, Some(it.default)), Ok(())));
        assert_eq!(definition(MESSAGE_BYTES).map(|it| it.default.parse()), Some(Ok(MESSAGE_BYTES_DEFAULT)));
    }

    #[test]
    fn values_are_checked_as_in_kafka() {
        for (name, good, bad) in [
            (CLEANUP_POLICY, "compact, delete", "compact,"),
            (CLEANUP_POLICY, "", "Compact"),
            (RETENTION_MS, " -1 ", "-2"),
            (RETENTION_MS, "0", &"0".repeat(BYTES_MAX + 1)),
            (RETENTION_BYTES, "-5", "9223372036854775808"),
            (SEGMENT_BYTES, "1048576", "1048575"),
            (MESSAGE_BYTES, "0", "2147483648"),
            ("preallocate", "TRUE", "1"),
            ("min.cleanable.dirty.ratio", "1e-2", "NaN"),
            ("leader.replication.throttled.replicas", "0:1,1:2", "0:1,*"),
        ] {
            assert_eq!([good, bad].map(|it| check(name, Some(it)).is_ok()), [true, false], "{name}");
        }
        assert_eq!(check("typo", None), Err(Error::Unknown("typo".to_owned())));
    }
}
