//! The names of the topics in one request. They are resolved and remembered as for a Fetch.

use interface::api::kafka::fetch;
use interface::api::kafka::share::Partition;
use kafka::ErrorCode;
use types::collections::{SortedMap, SortedSet};
use types::{TopicId, TopicName};

use super::Call;
use super::failure::Failure;
use crate::kafka::fetch::progress::{Key, Needed, Progress};

#[derive(Default)]
pub(super) struct Topics {
    known: SortedMap<TopicId, Topic>,
    failed: SortedMap<Partition, Failure>,
}

pub(super) struct Topic {
    pub(super) name: TopicName,
    pub(super) leader_epoch: i32,
}

impl Topics {
    /// Waits only for the topics and partitions that are new to the connection.
    pub(super) async fn resolve(
        cx: &Call,
        progress: &mut Progress,
        partitions: SortedSet<Partition>,
    ) -> Self {
        let partitions: Vec<Partition> = partitions.into_iter().collect();
        let by_topic: Vec<&[Partition]> = partitions.chunk_by(|a, b| a.topic == b.topic).collect();
        let keys: Vec<Key> = by_topic.iter().map(|of_topic| Key::Id(of_topic[0].topic)).collect();
        let mut needed = Vec::new();
        for (key, of_topic) in keys.iter().zip(&by_topic) {
            needed.push(Needed { key, highest: of_topic[of_topic.len() - 1].number, leader_epoch: -1 });
        }
        let errors = progress.resolve(cx, &needed).await;
        let mut topics = Self::default();
        for (index, of_topic) in by_topic.into_iter().enumerate() {
            let found = progress.get(&keys[index]);
            for partition in of_topic {
                if !found.as_ref().is_some_and(|found| found.has(partition.number)) {
                    topics.failed.insert(*partition, errors[index].into());
                }
            }
            if let Some(found) = found {
                let topic = Topic { name: found.name.clone(), leader_epoch: found.leader_epoch };
                topics.known.insert(of_topic[0].topic, topic);
            }
        }
        topics
    }

    pub(super) fn get(&self, partition: Partition) -> Result<&Topic, Failure> {
        match self.failed.get(&partition) {
            Some(failure) => Err(*failure),
            None => self.known.get(&partition.topic).ok_or(ErrorCode::UnknownTopicId.into()),
        }
    }
}

/// Has the next request resolve the topics that the node may have evicted, deleted or denied.
pub(super) fn forget_failed(progress: &mut Progress, failed: impl Iterator<Item = (Partition, Failure)>) {
    use ErrorCode::{NotLeaderOrFollower, TopicAuthorizationFailed, UnknownTopicId};
    for (partition, failure) in failed {
        if matches!(failure.code, NotLeaderOrFollower | TopicAuthorizationFailed | UnknownTopicId)
            && let Some(topic) = progress.get(&Key::Id(partition.topic))
        {
            topic.on_error(partition.number, fetch::Error::Unresolved);
        }
    }
}
