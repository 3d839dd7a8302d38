//! Sends a client back to a partition's leader.
//!
//! Any node serves any partition, and clients rarely refresh their metadata without an error. After a failover they
//! would stay with the stand-in, and depend on two nodes instead of one. A client that cannot move is still served,
//! apart from one `NOT_LEADER_OR_FOLLOWER` a minute. A node that is stopping sends it away at once, and every second.
//!
//! Without sequence numbers, only the client keeps its retries in order. Java reverses two batches that fail
//! together, and librdkafka may learn of the leader and send it a later batch before the refusal arrives. Such a
//! producer is therefore redirected only while it has one batch of the partition in flight at a time.

use std::time::Duration;

use interface::api::kafka::admin::{Reply, Request};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, TopicName, limits};

use super::Call;

/// How long another broker must have led the partition. By then all nodes name it.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const REDIRECT_INTERVAL: Duration = Duration::from_secs(60);
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const USUAL: Timing = Timing { check: CHECK_INTERVAL, settle: SETTLE_TIME, repeat: REDIRECT_INTERVAL };
/// Each redirect uses one of a producer's retries, of which sarama has three.
const HURRIED: Timing =
    Timing { check: Duration::from_millis(100), settle: Duration::ZERO, repeat: Duration::from_secs(1) };
/// Clients refresh their metadata this often anyway.
const IDLE_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// How long after a redirect a batch can arrive that was sent before it.
const PIPELINE_TIME: Duration = Duration::from_secs(1);
/// A quota delays such batches, but their clients give up after this time.
const THROTTLED_PIPELINE_TIME: Duration = Duration::from_secs(30);
/// Further partitions are served without redirects.
pub(super) const PARTITIONS_MAX: usize = limits::ACTIVE_RANGES_PER_TOPIC_MAX;

/// The partitions that a connection has used recently.
#[derive(Default)]
pub(super) struct Redirects {
    partitions: SortedMap<(TopicName, u32), Partition>,
    /// Those whose redirect begins with the current Produce.
    unsent: Vec<(TopicName, u32)>,
    checked_at: Instant,
    throttled_until: Instant,
    is_hurried: bool,
}

#[derive(Clone, Copy)]
struct Timing {
    check: Duration,
    settle: Duration,
    repeat: Duration,
}

/// A batch whose producer expects a response.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) received_at: Instant,
    pub(super) crc: u32,
    pub(super) is_sequenced: bool,
    /// Whether another request has arrived behind its own.
    pub(super) has_successor: bool,
}

#[derive(Default)]
struct Partition {
    used_at: Instant,
    led_elsewhere_since: Option<Instant>,
    redirected_at: Option<Instant>,
    /// The checksum of the batch that was redirected, until the batches behind it have passed.
    refused: Option<u32>,
    /// The batches without sequence numbers that await their response.
    unanswered: usize,
    answered_at: Instant,
    /// When one of them last arrived before the response to its predecessor.
    pipelined_at: Option<Instant>,
}

/// Asks the node for the leaders of the connection's partitions, if that is due.
pub(super) async fn refresh(cx: &Call) {
    let now = cx.now();
    let topics = cx.state(|state| state.redirects.start_check(now));
    if topics.is_empty() {
        return;
    }
    let elsewhere = match cx.send(Request::LedElsewhere(cx.listener, topics)).await {
        Ok(Reply::LedElsewhere(elsewhere)) => elsewhere,
        _ => SortedMap::new(),
    };
    cx.state(|state| state.redirects.finish_check(now, &elsewhere));
}

impl Redirects {
    /// The node is about to close the connection.
    pub(super) fn hurry(&mut self) {
        self.is_hurried = true;
    }

    fn timing(&self) -> Timing {
        if self.is_hurried { HURRIED } else { USUAL }
    }

    /// Notes a use of the partition. Returns whether to redirect it, which then counts as done.
    pub(super) fn redirects(&mut self, now: Instant, topic: &TopicName, number: u32) -> bool {
        let timing = self.timing();
        self.use_partition(now, topic, number).is_some_and(|partition| partition.take_redirect(now, timing))
    }

    /// Like [`redirects`](Self::redirects), for a batch. Those that were pipelined behind a
    /// redirected batch are refused too, or they would overtake its retry.
    pub(super) fn refuses_batch(&mut self, topic: &TopicName, number: u32, batch: Arrival) -> bool {
        let Arrival { received_at: now, crc, is_sequenced, has_successor } = batch;
        let throttled_until = self.throttled_until;
        let timing = self.timing();
        // A producer that is back after a move may know more than the last check, and has not shown that it is serial.
        let may_have_returned = self.checked_at < now && self.is_unused(now, topic, number);
        let Some(partition) = self.use_partition(now, topic, number) else { return false };
        let is_pipelined = partition.unanswered > 0 || now < partition.answered_at;
        if is_pipelined || may_have_returned {
            partition.pipelined_at = Some(now);
        }
        if !is_sequenced {
            partition.unanswered += 1;
        }
        if let (Some(refused), Some(at)) = (partition.refused, partition.redirected_at) {
            let resumed_at = throttled_until.clamp(at, at.plus(THROTTLED_PIPELINE_TIME));
            let is_retry = crc == refused && now >= at;
            let follows_refusal = is_pipelined && now < at.plus(THROTTLED_PIPELINE_TIME);
            if follows_refusal || (!is_retry && now < resumed_at.plus(PIPELINE_TIME)) {
                return true;
            }
        }
        let is_serial = partition.pipelined_at.is_none_or(|at| now >= at.plus(SETTLE_TIME));
        // Requests that lay unread during a quota's pause only seem to be serial.
        let keeps_order = is_sequenced || (is_serial && !has_successor);
        let is_redirected = keeps_order && partition.take_redirect(now, timing);
        partition.refused = is_redirected.then_some(crc);
        if is_redirected {
            self.unsent.push((topic.clone(), number));
        }
        is_redirected
    }

    fn is_unused(&self, now: Instant, topic: &TopicName, number: u32) -> bool {
        let partition = self.partitions.get(&(topic.clone(), number));
        partition.is_some_and(|partition| now.since(partition.used_at) >= SETTLE_TIME)
    }

    /// Call for each batch without sequence numbers that [`refuses_batch`](Self::refuses_batch) has seen.
    pub(super) fn on_answered(&mut self, now: Instant, topic: &TopicName, number: u32) {
        if let Some(partition) = self.use_partition(now, topic, number) {
            partition.unanswered = partition.unanswered.saturating_sub(1);
            partition.answered_at = now;
        }
    }

    /// The partitions that need [`on_refusal_sent`](Self::on_refusal_sent).
    pub(super) fn take_unsent(&mut self) -> Vec<(TopicName, u32)> {
        std::mem::take(&mut self.unsent)
    }

    /// Call when the client is notified of a refused batch, which can be long after the decision.
    pub(super) fn on_refusal_sent(&mut self, now: Instant, topic: &TopicName, number: u32) {
        if let Some(partition) = self.use_partition(now, topic, number) {
            partition.redirected_at = Some(now);
        }
    }

    pub(super) fn on_throttle(&mut self, until: Instant) {
        self.throttled_until = until;
    }

    fn use_partition(&mut self, now: Instant, topic: &TopicName, number: u32) -> Option<&mut Partition> {
        let key = (topic.clone(), number);
        if self.partitions.len() >= PARTITIONS_MAX && !self.partitions.contains_key(&key) {
            return None;
        }
        let partition = self.partitions.entry(key).or_default();
        partition.used_at = now;
        Some(partition)
    }

    /// The partitions to ask about, if it is time to.
    fn start_check(&mut self, now: Instant) -> Vec<(TopicName, Vec<u32>)> {
        let mut topics: Vec<(TopicName, Vec<u32>)> = Vec::new();
        if now.since(self.checked_at) < self.timing().check {
            return topics;
        }
        self.checked_at = now;
        self.partitions.retain(|_, partition| now.since(partition.used_at) < IDLE_TIME_MAX);
        for (topic, number) in self.partitions.keys() {
            match topics.last_mut() {
                Some((last, numbers)) if *last == *topic => numbers.push(*number),
                _ => topics.push((topic.clone(), vec![*number])),
            }
        }
        topics
    }

    fn finish_check(&mut self, now: Instant, elsewhere: &SortedMap<TopicName, SortedSet<u32>>) {
        for ((topic, number), partition) in self.partitions.iter_mut() {
            if elsewhere.get(topic).is_some_and(|numbers| numbers.contains(number)) {
                partition.led_elsewhere_since.get_or_insert(now);
            } else {
                partition.led_elsewhere_since = None;
            }
        }
    }
}

impl Partition {
    fn take_redirect(&mut self, now: Instant, timing: Timing) -> bool {
        let is_due = self.led_elsewhere_since.is_some_and(|since| now.since(since) >= timing.settle)
            && self.redirected_at.is_none_or(|at| now.since(at) >= timing.repeat);
        if is_due {
            self.redirected_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant(millis * 1000)
    }

    #[test]
    fn producer_that_returns_is_redirected_only_by_a_fresh_check() {
        let topic = TopicName::new(b"t").unwrap();
        let batch =
            |millis| Arrival { received_at: at(millis), crc: 0, is_sequenced: false, has_successor: false };
        for (returns_at, is_redirected) in [(21_000, false), (20_000, true)] {
            let mut redirects = Redirects::default();
            assert!(!redirects.redirects(at(0), &topic, 0));
            for now in [at(2_000), at(20_000)] {
                redirects.start_check(now);
                redirects.finish_check(now, &[(topic.clone(), [0].into())].into());
            }
            assert_eq!(redirects.refuses_batch(&topic, 0, batch(returns_at)), is_redirected);
        }
    }
}
