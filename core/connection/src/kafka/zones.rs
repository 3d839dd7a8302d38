//! Refers a consumer with `client.rack` to a replica in its zone (KIP-392).
//!
//! Only a node outside the zone refers at once, so two nodes that disagree cannot pass a client back and forth. One
//! inside it that has lost the partition serves it until [`redirects`](super::redirects) sends the client to the leader.
//!
//! A client may be unable to use the replica, or not have it in its metadata yet. If it returns without progress, it
//! is served here for a while, which is longer each time.

use std::time::Duration;

use interface::api::kafka::admin::{ReadReplica, Reply, Request};
use types::collections::SortedMap;
use types::{Instant, TopicName};

use super::Call;
use super::redirects::{CHECK_INTERVAL, PARTITIONS_MAX};

/// Enough for a client to refresh its metadata.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const BACKOFF_FACTOR: u32 = 4;
/// Twice as long as clients keep to a replica by default, so that their return is recognized.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// The partitions that a connection has recently fetched with a rack.
#[derive(Default)]
pub(super) struct Zones {
    partitions: SortedMap<(TopicName, u32), Partition>,
    pruned_at: Instant,
}

#[derive(Default)]
struct Partition {
    /// The node's last answer, and when to ask again.
    replica: Option<ReadReplica>,
    check_at: Instant,
    /// The offset at which the client was referred, until it returns.
    referred_offset: Option<i64>,
    backoff: Duration,
    served_until: Instant,
}

/// Asks the node about those of a fetch's partitions that are new or due.
pub(super) async fn refresh(cx: &Call, rack: &str, mut topics: Vec<(TopicName, Vec<u32>)>) {
    let now = cx.now();
    cx.state(|state| state.zones.start_check(now, &mut topics));
    if topics.is_empty() {
        return;
    }
    let request = Request::ReadReplicas { listener: cx.listener, rack: rack.to_owned(), topics };
    if let Ok(Reply::ReadReplicas(found)) = cx.send(request).await {
        cx.state(|state| state.zones.finish_check(found));
    }
}

impl Zones {
    /// Where the client should fetch `offset`. A referral counts as sent. With `None`, its rack makes no difference.
    pub(super) fn route(
        &mut self,
        now: Instant,
        topic: &TopicName,
        number: u32,
        offset: i64,
    ) -> Option<ReadReplica> {
        let partition = self.partitions.get_mut(&(topic.clone(), number))?;
        match partition.referred_offset.take() {
            Some(referred) if referred == offset => {
                partition.backoff = (partition.backoff * BACKOFF_FACTOR).clamp(BACKOFF_MIN, BACKOFF_MAX);
                partition.served_until = now.plus(partition.backoff);
            }
            Some(_) => partition.backoff = Duration::ZERO,
            None => {}
        }
        if matches!(partition.replica, Some(ReadReplica::Other(_))) {
            if now < partition.served_until {
                return None;
            }
            partition.referred_offset = Some(offset);
        }
        partition.replica
    }

    /// Leaves only the partitions to ask about.
    fn start_check(&mut self, now: Instant, topics: &mut Vec<(TopicName, Vec<u32>)>) {
        if now.since(self.pruned_at) >= CHECK_INTERVAL {
            self.pruned_at = now;
            self.partitions.retain(|_, partition| now < partition.check_at.plus(IDLE_TIME_MAX));
        }
        for (topic, numbers) in topics.iter_mut() {
            numbers.retain(|number| self.take_check(now, (topic.clone(), *number)));
        }
        topics.retain(|(_, numbers)| !numbers.is_empty());
    }

    fn take_check(&mut self, now: Instant, key: (TopicName, u32)) -> bool {
        if self.partitions.len() >= PARTITIONS_MAX && !self.partitions.contains_key(&key) {
            return false;
        }
        let partition = self.partitions.entry(key).or_default();
        let is_due = now >= partition.check_at;
        if is_due {
            partition.check_at = now.plus(CHECK_INTERVAL);
            partition.replica = None;
        }
        is_due
    }

    fn finish_check(&mut self, found: SortedMap<(TopicName, u32), ReadReplica>) {
        for (key, replica) in found {
            if let Some(partition) = self.partitions.get_mut(&key) {
                partition.replica = Some(replica);
            }
        }
    }
}
