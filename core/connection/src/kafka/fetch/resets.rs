//! Keeps a consumer that retention has overtaken from skipping the retained records too.
//!
//! Its fetch gets `OFFSET_OUT_OF_RANGE`, on which Streams and `auto.offset.reset=none` rely. With `latest`, the
//! default, it then asks for the partition's end, and would continue there. So that one ListOffsets gets the first
//! retained offset instead. No other is affected: it must be the connection's next request for the partition.
//! `offsets::expired` has the clients that reset in other ways.

use interface::api::kafka::admin::{Reply, Request};
use interface::api::kafka::fetch::{Error, Target};
use types::TopicName;
use types::collections::SortedMap;

use super::{Call, Converted};

/// Of one connection. A client resets its partitions at once, so only one that never does can reach this.
const PARTITIONS_MAX: usize = 16 * 1024;

/// librdkafka lists offsets at the leader even while it reads from a follower. So a follower sends it there first.
pub(super) async fn leave_to_leaders(cx: &Call, refused: Vec<(TopicName, u32, &mut Converted)>) {
    if refused.is_empty() {
        return;
    }
    let mut partitions: SortedMap<TopicName, Vec<u32>> = SortedMap::new();
    for (topic, number, _) in &refused {
        partitions.entry(topic.clone()).or_default().push(*number);
    }
    let reply = cx.send(Request::LedElsewhere(cx.listener, Vec::from_iter(partitions))).await;
    for (topic, number, result) in refused {
        let is_leader = matches!(&reply, Ok(Reply::LedElsewhere(others))
            if others.get(&topic).is_none_or(|numbers| !numbers.contains(&number)));
        if !is_leader {
            *result = Err(Error::Unavailable);
        }
    }
}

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
