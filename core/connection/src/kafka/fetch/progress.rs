//! What a connection remembers of its fetches: the topics that the node has resolved, and where each partition's
//! last fetch ended and when it last got records.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use interface::api::kafka::admin;
use interface::api::kafka::fetch::{Error, PartitionData, PartitionFetch, Reply, Request};
use kafka::messages::fetch_request::FetchTopic;
use kafka::{ErrorCode, Uuid};
use types::collections::SortedMap;
use types::{KeySpan, TopicId, TopicName};
use wire::Reason;

use super::{Call, TOPIC_ID_VERSION, code_of_reason};

/// Topics and partitions beyond which those that a fetch does not name are forgotten.
const ENTRIES_MAX: usize = 16 * 1024;
const RESOLVING_MAX: usize = 64;
/// How long new topics may delay a fetch of others. The node goes on loading them.
const RESOLVE_WAIT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(in crate::kafka) struct Progress(SortedMap<Key, Topic>);

/// How a fetch names a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::kafka) enum Key {
    Name(TopicName),
    Id(TopicId),
    Invalid(Box<str>),
}

/// A topic of a fetch, with the highest partition and the highest leader epoch that are asked for.
pub(in crate::kafka) struct Needed<'a> {
    pub(in crate::kafka) key: &'a Key,
    pub(in crate::kafka) highest: u32,
    pub(in crate::kafka) leader_epoch: i32,
}

#[derive(Debug)]
pub(in crate::kafka) struct Topic {
    pub(in crate::kafka) name: TopicName,
    id: TopicId,
    pub(in crate::kafka) leader_epoch: i32,
    /// 0 while the topic must be resolved again.
    partition_count: usize,
    delivered: SortedMap<u32, Delivered>,
    /// See [`PartitionFetch::turn`]. A partition can have one without ever having had a result.
    turns: SortedMap<u32, u64>,
}

#[derive(Clone, Copy, Debug)]
struct Delivered {
    span: KeySpan,
    /// The offset that the client will ask for.
    position: u64,
    /// The partition has no records from there to this offset. Only a gap marker could tell the client.
    scanned: u64,
}

impl Key {
    pub(super) fn new(version: i16, name: &str, id: Uuid) -> Self {
        if version >= TOPIC_ID_VERSION {
            Self::Id(TopicId(id.as_u128()))
        } else {
            TopicName::new(name.as_bytes()).map_or_else(|_| Self::Invalid(name.into()), Self::Name)
        }
    }

    pub(super) fn of(version: i16, topic: &FetchTopic) -> Self {
        Self::new(version, topic.topic.as_str(), topic.topic_id)
    }

    /// Empty for an id.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Name(name) => name.as_str(),
            Self::Id(_) => "",
            Self::Invalid(name) => name,
        }
    }
}

impl Progress {
    pub(in crate::kafka) fn get(&mut self, key: &Key) -> Option<&mut Topic> {
        self.0.get_mut(key)
    }

    /// Has the node resolve the topics and partitions that are new. Returns, for each topic, the error of the
    /// partitions that are still unknown.
    pub(in crate::kafka) async fn resolve(&mut self, cx: &Call, topics: &[Needed<'_>]) -> Vec<ErrorCode> {
        if self.0.values().map(|topic| 1 + topic.delivered.len().max(topic.turns.len())).sum::<usize>()
            > ENTRIES_MAX
        {
            self.0 = topics.iter().filter_map(|topic| self.0.remove_entry(topic.key)).collect();
        }
        let mut errors = vec![ErrorCode::UnknownTopicOrPartition; topics.len()];
        let mut new = Vec::new();
        for (index, topic) in topics.iter().enumerate() {
            // Another epoch may mean that the name has passed on since this connection resolved it.
            let epoch = topic.leader_epoch;
            let known = self.0.get(topic.key).filter(|known| epoch == -1 || epoch == known.leader_epoch);
            if known.is_none_or(|known| !known.has(topic.highest)) {
                errors[index] = ErrorCode::NotLeaderOrFollower;
                new.push((index, topic.highest));
            }
        }
        let mut has_known = new.len() < topics.len();
        let mut pending = FuturesUnordered::new();
        let deadline = cx.now().plus(RESOLVE_WAIT);
        while !new.is_empty() || !pending.is_empty() {
            while pending.len() < RESOLVING_MAX
                && let Some((index, highest)) = new.pop()
            {
                let key = topics[index].key;
                pending.push(async move { (index, resolve(cx, key, highest).await) });
            }
            let timeout = async move {
                if has_known { cx.sleep_until(deadline).await } else { std::future::pending().await }
            };
            let Either::Left((Some((index, result)), _)) = select(pending.next(), pin!(timeout)).await else {
                break;
            };
            has_known |= result.is_ok();
            errors[index] = self.on_resolved(topics[index].key, result);
        }
        errors
    }

    fn on_resolved(&mut self, key: &Key, result: Result<Topic, Reason>) -> ErrorCode {
        match result {
            Ok(mut topic) => {
                if let Some(before) = self.0.remove(key).filter(|before| before.id == topic.id) {
                    topic.delivered = before.delivered;
                    topic.turns = before.turns;
                }
                self.0.insert(key.clone(), topic);
                ErrorCode::UnknownTopicOrPartition
            }
            Err(Reason::NoSuchTopic) if matches!(key, Key::Id(_)) => ErrorCode::UnknownTopicId,
            Err(reason) => code_of_reason(reason),
        }
    }
}

async fn resolve(cx: &Call, key: &Key, partition: u32) -> Result<Topic, Reason> {
    let name = match key {
        Key::Name(name) => name.clone(),
        Key::Id(id) => {
            let reply = cx.send(admin::Request::TopicNames { ids: vec![*id], has_batches: false }).await?;
            let admin::Reply::TopicNames(mut names) = reply else { return Err(Reason::InternalError) };
            TopicName::new(&names.pop().ok_or(Reason::InternalError)??).map_err(|_| Reason::NoSuchTopic)?
        }
        Key::Invalid(_) => return Err(Reason::NoSuchTopic),
    };
    match cx.send(Request::Resolve { topic: name.clone(), partition }).await? {
        // The topic was recreated, and this node may know only the earlier one.
        Reply::Resolved { topic, .. } if matches!(key, Key::Id(id) if *id != topic) => {
            Err(Reason::Unavailable)
        }
        Reply::Resolved { topic: id, partition_count, leader_epoch } => Ok(Topic {
            name,
            id,
            leader_epoch: leader_epoch.cast_signed(),
            partition_count,
            delivered: SortedMap::new(),
            turns: SortedMap::new(),
        }),
        _ => Err(Reason::InternalError),
    }
}

impl Topic {
    pub(in crate::kafka) fn has(&self, partition: u32) -> bool {
        (partition as usize) < self.partition_count
    }

    /// Its id and leader epoch, unless it must be resolved again.
    pub(super) fn identity(&self) -> Option<(TopicId, i32)> {
        self.has(0).then_some((self.id, self.leader_epoch))
    }

    pub(super) fn plan(&self, partition: u32, offset: u64, bytes_max: usize) -> PartitionFetch {
        let last = self.delivered.get(&partition);
        let resumed = last.filter(|last| last.position == offset).map(|last| last.scanned);
        let offset = resumed.unwrap_or(offset);
        let span = last.map(|last| last.span);
        PartitionFetch {
            topic: self.id,
            partition,
            offset,
            until: u64::MAX,
            bytes_max,
            span,
            continues: resumed.is_some(),
            turn: self.turns.get(&partition).copied().unwrap_or(0),
        }
    }

    pub(super) fn set_turn(&mut self, partition: u32, turn: u64) {
        self.turns.insert(partition, turn);
    }

    pub(super) fn on_delivered(&mut self, partition: u32, position: u64, data: &PartitionData) {
        self.delivered.insert(partition, Delivered { span: data.span, position, scanned: data.next });
    }

    pub(in crate::kafka) fn on_error(&mut self, partition: u32, error: Error) {
        match error {
            Error::Split => _ = self.delivered.remove(&partition),
            Error::Unresolved | Error::Denied => self.partition_count = 0,
            _ => {}
        }
    }
}
