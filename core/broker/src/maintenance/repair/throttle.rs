//! Kafka's replication throttles: rates for what one node sends or receives of the replicas that a topic lists.
//!
//! They slow the copying of sealed segments, and never the replication of new records. The vnodes' leaders pace that
//! copying, so those with reassignments divide each rate among them.

use std::time::Duration;

use types::collections::SortedMap;
use types::settings::{
    FOLLOWER_THROTTLED_RATE, FOLLOWER_THROTTLED_REPLICAS, LEADER_THROTTLED_RATE, LEADER_THROTTLED_REPLICAS,
};
use types::{Instant, NodeId, RangeId, TopicId};

use crate::context::Context;
use crate::metadata::{Catalog, assignments};
use crate::replica::Source;

/// A waiting copy notices a changed rate or a cancellation within this time.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// The copying of one of a range's segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) range: RangeId,
    pub(crate) from: Source,
    pub(crate) to: NodeId,
}

/// One node's traffic in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Throttle {
    pub(crate) node: NodeId,
    /// The name of its rate.
    pub(crate) setting: &'static str,
}

impl Throttle {
    /// In bytes per second.
    pub(crate) fn rate(self, meta: &Catalog) -> Option<u64> {
        let live = meta.cluster().broker_setting(self.node, self.setting);
        let rate: u64 = live.or(meta.defaults().environment.get(self.setting))?.parse().ok()?;
        (rate < i64::MAX.cast_unsigned()).then_some(rate)
    }

    /// This leader's share of the rate. At least 1.
    fn local_rate(self, ctx: &Context) -> u64 {
        let mut busy = ctx.meta.all_vnodes();
        busy.retain(|vnode| ctx.summaries.is_reassigning(&ctx.meta, *vnode));
        let own = busy.iter().filter(|vnode| ctx.raft.is_ready_leader(**vnode)).count().max(1) as u64;
        let rate = self.rate(&ctx.meta).unwrap_or(u64::MAX);
        (rate / own.max(busy.len() as u64) * own).max(1)
    }
}

/// Whether any throttle can apply to the topic.
pub(super) fn has_throttled_replicas(meta: &Catalog, topic: TopicId) -> bool {
    let lists = [FOLLOWER_THROTTLED_REPLICAS, LEADER_THROTTLED_REPLICAS];
    meta.stored(topic).is_some_and(|topic| lists.iter().any(|list| topic.settings.get(list).is_some()))
}

impl Transfer {
    /// The throttles that apply, and have a rate.
    pub(crate) fn throttles(self, meta: &Catalog) -> Vec<Throttle> {
        let mut throttles = Vec::new();
        if self.listed(meta, FOLLOWER_THROTTLED_REPLICAS).contains(&self.to) {
            throttles.push(Throttle { node: self.to, setting: FOLLOWER_THROTTLED_RATE });
        }
        if let Source::Node(source) = self.from {
            // Tools list the replicas that Metadata reports, but an older segment may be on other nodes.
            let listed = self.listed(meta, LEADER_THROTTLED_REPLICAS);
            let stand_in = listed.first().filter(|_| !self.was_reported(meta, source));
            let sender = listed.iter().find(|node| **node == source).or(stand_in);
            throttles.extend(sender.map(|node| Throttle { node: *node, setting: LEADER_THROTTLED_RATE }));
        }
        throttles.retain(|throttle| throttle.rate(meta).is_some());
        throttles
    }

    /// Whether Metadata named this node before the reassignment, so that the operator could have listed it.
    fn was_reported(self, meta: &Catalog, node: NodeId) -> bool {
        assignments::of(meta, self.range).is_some_and(|assignment| match &assignment.reassignment {
            Some(reassignment) => reassignment.original.contains(&node),
            None => assignment.replicas.contains(&node),
        })
    }

    /// The nodes that the topic's `setting` lists for the range's first partition.
    fn listed(self, meta: &Catalog, setting: &str) -> Vec<NodeId> {
        let Some(topic) = meta.stored(self.range.topic) else { return Vec::new() };
        let Some(list) = topic.settings.get(setting) else { return Vec::new() };
        if list.trim() == "*" {
            return meta.cluster().nodes().map(|(node, _)| node).collect();
        }
        let range = meta.state_for(self.range.topic).range(self.range);
        let number =
            range.and_then(|range| topic.partitions_in(range.span).next()).map(|partition| partition.number);
        let items = list.split(',').filter_map(|item| item.trim().split_once(':'));
        let own = items.filter(|(partition, _)| partition.parse::<u32>().ok() == number);
        own.filter_map(|(_, broker)| meta.cluster().node_of_broker(broker.parse().ok()?)).collect()
    }
}

/// Bytes that were read, and that the rate had not made up for at that time.
#[derive(Clone, Copy, Debug)]
struct Debt {
    bytes: u64,
    at: Instant,
}

impl Debt {
    fn remaining(self, now: Instant, rate: u64) -> u64 {
        let repaid = now.since(self.at).as_micros().saturating_mul(rate.into()) / 1_000_000;
        self.bytes.saturating_sub(repaid.try_into().unwrap_or(u64::MAX))
    }
}

/// Counts in bytes and not in time, so that a raised rate takes effect at once.
#[derive(Debug, Default)]
pub(super) struct Debts(SortedMap<Throttle, Debt>);

impl Debts {
    /// When to ask again, if `transfer` may not read now.
    pub(super) fn wait(&self, ctx: &Context, transfer: Transfer) -> Option<Duration> {
        let wait = |throttle: Throttle| {
            let rate = throttle.local_rate(ctx);
            let bytes = self.0.get(&throttle)?.remaining(ctx.rt.now, rate);
            (bytes > 0)
                .then(|| Duration::from_micros(bytes.saturating_mul(1_000_000).div_ceil(rate)).min(WAIT_MAX))
        };
        transfer.throttles(&ctx.meta).into_iter().filter_map(wait).max()
    }

    pub(super) fn charge(&mut self, ctx: &Context, transfer: Transfer, bytes: u64) {
        let now = ctx.rt.now;
        self.0.retain(|throttle, _| throttle.rate(&ctx.meta).is_some());
        for throttle in transfer.throttles(&ctx.meta) {
            let before =
                self.0.get(&throttle).map_or(0, |debt| debt.remaining(now, throttle.local_rate(ctx)));
            self.0.insert(throttle, Debt { bytes: before.saturating_add(bytes), at: now });
        }
    }
}
