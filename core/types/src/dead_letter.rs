//! The marks of a dead letter, which the broker writes and a replay reads.

/// The topic of the dead record.
pub const TOPIC_HEADER: &str = "__dlq.errors.topic";
/// Its partition, as Kafka clients see it.
pub const PARTITION_HEADER: &str = "__dlq.errors.partition";
/// Its offset in that partition.
pub const OFFSET_HEADER: &str = "__dlq.errors.offset";
/// The share group that has given it up.
pub const GROUP_HEADER: &str = "__dlq.errors.group";
/// How often it was delivered.
pub const DELIVERIES_HEADER: &str = "__dlq.errors.delivery.count";
/// Why it died.
pub const MESSAGE_HEADER: &str = "__dlq.errors.message";
/// The id of the dead record's topic, in hexadecimal. It follows Kafka's six headers.
pub const TOPIC_ID_HEADER: &str = "malachi-dlq-topic-id";
/// Follows that if the record is part of a transaction that was not known to have committed.
pub const UNDECIDED_HEADER: &str = "malachi-dlq-undecided";
/// Why the letter lacks parts of its record. It precedes [`OMITTED_HEADER`].
pub const CAUSE_HEADER: &str = "malachi-dlq-cause";
/// The parts that the letter lacks. It counts only as the last header.
pub const OMITTED_HEADER: &str = "malachi-dlq-omitted";
/// The value of [`OMITTED_HEADER`] if the letter has nothing of its record.
pub const ALL_OMITTED: &str = "key,value,headers";
/// Ends the copy of a record without key, value and headers, which would otherwise look like no copy.
pub const COPIED_HEADER: &str = "malachi-dlq-copied";
/// Marks a copy that a replay has appended to a topic. Its value is the [`stand_in_key`].
pub const REPLAYED_HEADER: &str = "malachi-dlq-replayed";

/// A share group remembers at least this many of the records that were last replayed on one topic, and at most twice as
/// many. Changing it needs a new machine version.
pub const REPLAYS_REMEMBERED: usize = 32_768;

/// The key of a letter that lacks its record's, in a compacted dead-letter topic.
#[must_use]
pub fn stand_in_key(topic: &str, partition: u32, offset: u64) -> String {
    format!("{topic}/{partition}/{offset}")
}
