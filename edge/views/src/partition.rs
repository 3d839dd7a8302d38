//! Partitions and offsets, as Kafka clients see them.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use types::RecordId;
use utoipa::ToSchema;
use wire::partitions::PartitionInfo;

use crate::cluster::NodeNames;

/// An offset in a request: a string of digits, as in responses, or a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Value")]
pub struct OffsetInput(pub u64);

impl TryFrom<Value> for OffsetInput {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let offset = value.as_u64().or_else(|| value.as_str()?.parse().ok());
        offset.map(Self).ok_or("an offset must be a whole number that is not negative")
    }
}

/// The partition and offset of a record in a fixed topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub partition: u32,
    pub offset: u64,
}

impl Place {
    /// Each partition of a fixed topic is one range, with the same number and the same offsets.
    #[must_use]
    pub fn in_fixed_topic(id: RecordId) -> Self {
        Self { partition: id.range.0 as u32, offset: id.offset.0 }
    }
}

/// A partition. Its offsets are strings, because JavaScript rounds large numbers.
#[derive(Debug, Serialize, ToSchema)]
pub struct Partition {
    pub partition: u32,
    /// The first retained offset.
    pub start_offset: String,
    /// The offset of the next record. Null if it could not be confirmed.
    #[schema(required)]
    pub end_offset: Option<String>,
    /// Where the oldest open transaction starts, or else `end_offset`. Null if it is unknown.
    #[schema(required)]
    pub stable_offset: Option<String>,
    /// The leader's broker id. Null while all replicas are down.
    #[schema(required)]
    pub leader: Option<u32>,
    pub replicas: Vec<PartitionReplica>,
}

/// A broker that stores a partition's newest segment, or is expected to store the next one.
#[derive(Debug, Serialize, ToSchema)]
pub struct PartitionReplica {
    pub broker_id: u32,
    /// The node's name.
    pub name: String,
    pub in_sync: bool,
}

impl Partition {
    #[must_use]
    pub fn new(info: &PartitionInfo, names: &NodeNames) -> Self {
        let replicas = info.replicas.iter().map(|replica| PartitionReplica {
            broker_id: replica.broker,
            name: names.name_of(replica.node),
            in_sync: replica.is_in_sync,
        });
        Self {
            partition: info.partition,
            start_offset: info.start.to_string(),
            end_offset: info.end.map(|end| end.to_string()),
            stable_offset: info.stable_end.map(|end| end.to_string()),
            leader: info.leader,
            replicas: replicas.collect(),
        }
    }
}

/// The last value of a key in one partition, or in an elastic topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct DeletedValue {
    /// The record's id.
    pub id: String,
    /// Null in an elastic topic.
    #[schema(required)]
    pub partition: Option<u32>,
    /// Null in an elastic topic.
    #[schema(required)]
    pub offset: Option<String>,
}

/// What a tombstone does to the earlier values of its key. `is_compacted` is `None` if the user may not know that.
pub fn tombstone_effect(is_compacted: Option<bool>) -> &'static str {
    match is_compacted {
        Some(true) => {
            "The key's values stay readable until compaction removes them, for which only max.compaction.lag.ms \
             sets a deadline."
        }
        Some(false) => {
            "The topic is not compacted, so a tombstone removes nothing. Consumers get it, and the key's values stay \
             readable until retention deletes them, if it ever does."
        }
        None => "The key's values stay readable, unless the topic is compacted and compaction removes them.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_is_exact_or_refused() {
        let parse = |json: &str| serde_json::from_str::<OffsetInput>(json).ok();
        for json in ["9007199254740993", r#""9007199254740993""#] {
            assert_eq!(parse(json), Some(OffsetInput((1 << 53) + 1)));
        }
        for json in ["-1", "1.5", "1e30", r#""""#, r#""1,842""#, "[1]"] {
            assert_eq!(parse(json), None, "{json}");
        }
    }
}
