//! The choice of partitions for a native write.

use crate::codec::Codec;

/// How a request's records are divided among the partitions of a fixed topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Routing {
    /// By key, over the partitions that the topic has now. For a request that is never retried.
    Current = 0,
    /// By key, over this many partitions, even if the topic has grown since. An elastic topic counts as 1, and
    /// still routes by its ranges.
    Count(u32) = 1,
    /// All to this partition, whatever their keys are.
    Partition(u32) = 2,
    /// What `produce_idempotent` and `produce_after` imply. A fixed topic with several partitions refuses it, because
    /// it cannot know how an earlier attempt was divided.
    Unstated = 3,
}
