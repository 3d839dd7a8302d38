//! Keeps a consumer that retention has overtaken from skipping the retained records too.
//!
//! Its fetch gets `OFFSET_OUT_OF_RANGE`, on which Streams and `auto.offset.reset=none` rely. With `latest`, the
//! default, it then asks for the partition's end, and would continue there. So that one ListOffsets gets the first
//! retained offset instead. No other is affected: it must be the connection's next request for the partition.

use interface::api::kafka::fetch::Target;
use types::TopicName;
use types::collections::SortedMap;

/// Of one connection. A client resets its partitions at once, so only one that never does can reach this.
const PARTITIONS_MAX: usize = 16 * 1024;

/// The offsets that were out of range in the last fetch of their partitions.
#[derive(Default)]
pub(in crate::kafka) struct Resets {
    topics: SortedMap<TopicName, SortedMap<u32, u64>>,
    count: usize,
}

impl Resets {
    pub(super) fn on_refused(&mut self, topic: &TopicName, partition: u32, offset: u64) {
        if self.count < PARTITIONS_MAX {
            let before = self.topics.entry(topic.clone()).or_default().insert(partition, offset);
            self.count += usize::from(before.is_none());
        }
    }

    pub(super) fn forget(&mut self, topic: &str, partition: u32) {
        let Some(partitions) = self.topics.get_mut(topic) else { return };
        self.count -= usize::from(partitions.remove(&partition).is_some());
        if partitions.is_empty() {
            self.topics.remove(topic);
        }
    }

    /// What to list for a client that asks for the end.
    pub(super) fn end_of(&self, topic: &str, partition: u32) -> Target {
        let refused = self.topics.get(topic).and_then(|partitions| partitions.get(&partition));
        refused.map_or(Target::End, |offset| Target::EndUnlessExpired(*offset))
    }
}
