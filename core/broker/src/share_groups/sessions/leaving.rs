//! Takes the outstanding acknowledgements before clients leave this node, because it stops or a partition has moved.
//!
//! Clients send an acknowledgement only to the broker that has delivered the record. They drop it if the connection
//! closes or they learn of another leader, and in an ordered group its key then waits for the whole lock. So this node
//! grants nothing more, and sends a session away only once that has acknowledged what it has. Meanwhile Metadata goes
//! on naming this node: see [`deliverers`](crate::share_groups::deliverers). No lock ends early.

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::{Instant, TopicId};

use super::{Entry, Key, Sessions};
use crate::api::kafka::Listener;
use crate::api::kafka::share::{Action, Member, Partition, Readable, Settlement};
use crate::context::Context;
use crate::metadata::{assignments, brokers};
use crate::probe::probe;
use crate::share_groups::calls::Grant;
use crate::share_groups::deliverers::naming_time;
use crate::share_groups::queue::count;

/// A client that stays this much longer than Metadata can have named this node cannot move, and is served again.
const TIME_TO_MOVE: Duration = Duration::from_secs(1);
/// A client that has been away for this long may not have seen the earlier refusals out.
const REFUSAL_GAP_MAX: Duration = Duration::from_secs(2);

/// The partitions that ordered groups have fetched here while this node led them. Others are served wherever they are
/// asked for, except to a client that needs the leader: its Metadata may be from before this node restarted.
#[derive(Debug, Default)]
pub(super) struct Led(SortedMap<TopicId, SortedSet<u32>>);

/// What one session has yet to do before it may leave.
#[derive(Debug, Default)]
pub(super) struct Departure {
    /// The last of each partition. Clients acknowledge their deliveries in order.
    deliveries: SortedMap<Partition, Delivery>,
    refusals: SortedMap<Partition, Refusals>,
}

#[derive(Debug)]
struct Delivery {
    start: u64,
    /// Exclusive.
    end: u64,
    /// The offsets in between that were granted, and are not acknowledged. At least 1.
    left: u64,
    /// Or when it was last renewed.
    locked_at: Instant,
}

#[derive(Debug)]
struct Refusals {
    first_at: Instant,
    last_at: Instant,
}

/// The readable partitions of one call to a leader.
#[derive(Default)]
pub(super) struct Screened {
    /// Those for which the client is not sent to another broker.
    pub(super) kept: Vec<Readable>,
    /// Those of them that may get records.
    pub(super) granted: Vec<Readable>,
    pub(super) is_any_withheld: bool,
}

impl Led {
    pub(super) fn forget(&mut self, topic: TopicId) {
        self.0.remove(&topic);
    }
}

impl Departure {
    /// The grants are sorted by partition and offset.
    pub(super) fn on_granted(&mut self, topic: TopicId, grants: &[Grant], now: Instant) {
        for grants in grants.chunk_by(|a, b| a.partition == b.partition) {
            let start = grants[0].stretch.start;
            let end = grants[grants.len() - 1].stretch.end;
            let delivery = Delivery { start, end, left: count(grants), locked_at: now };
            self.deliveries.insert(Partition { topic, number: grants[0].partition }, delivery);
        }
    }

    pub(super) fn on_settled(&mut self, topic: TopicId, settlements: &[Settlement], now: Instant) {
        for settlement in settlements {
            let partition = Partition { topic, number: settlement.partition };
            let Some(delivery) = self.deliveries.get_mut(&partition) else { continue };
            for item in &settlement.items {
                if item.action == Action::Renew {
                    delivery.locked_at = now;
                    continue;
                }
                let shared = item.end.min(delivery.end).saturating_sub(item.start.max(delivery.start));
                delivery.left = delivery.left.saturating_sub(shared);
            }
            if delivery.left == 0 {
                self.deliveries.remove(&partition);
            }
        }
    }

    fn has_locks(&self, ctx: &Context, member: &Member) -> bool {
        let lock_duration = ctx.meta.share_config(&member.group).lock_duration;
        self.deliveries.values().any(|delivery| delivery.is_locked(ctx.rt.now, lock_duration))
    }

    /// Notes that the session asks for a partition that has moved. Returns whether it gets nothing.
    fn refuses(&mut self, ctx: &Context, partition: Partition) -> bool {
        let now = ctx.rt.now;
        let refusals = self.refusals.entry(partition).or_insert(Refusals { first_at: now, last_at: now });
        if refusals.last_at.since(refusals.first_at) >= naming_time(ctx) + TIME_TO_MOVE {
            return false;
        }
        if now.since(refusals.last_at) > REFUSAL_GAP_MAX {
            refusals.first_at = now;
        }
        refusals.last_at = now;
        true
    }
}

impl Delivery {
    fn is_locked(&self, now: Instant, lock_duration: Duration) -> bool {
        now.since(self.locked_at) < lock_duration
    }
}

impl Sessions {
    /// Whether a session has records that it has not acknowledged, or may be about to get some.
    pub(in crate::share_groups) fn awaits_acknowledgements(&self, ctx: &Context) -> bool {
        let mut sessions = self.connections.values().flatten();
        let is_granting = self.fetches.values().any(|fetch| fetch.has_grants);
        is_granting
            || sessions.any(|(member, entry)| entry.jobs > 0 || entry.departure.has_locks(ctx, member))
    }

    /// Whether a session of an ordered group has records that it has not acknowledged.
    pub(in crate::share_groups) fn holds_keys(&self, ctx: &Context) -> bool {
        let mut ordered = self.connections.values().flatten().filter(|(_, entry)| entry.is_ordered);
        ordered.any(|(member, entry)| entry.departure.has_locks(ctx, member))
    }

    /// Call before the session's claim is taken for the call.
    pub(super) fn screen(
        &mut self,
        ctx: &Context,
        key: &Key,
        topic: TopicId,
        all: Vec<Readable>,
        needs_leader: bool,
    ) -> Screened {
        let mut screened = Screened::default();
        let members = self.connections.get_mut(&key.connection);
        let Some(entry) = members.and_then(|members| members.get_mut(&key.member)) else { return screened };
        let mut leads_all = true;
        for readable in all {
            let partition = Partition { topic, number: readable.partition };
            let is_elsewhere = entry.is_ordered && is_led_elsewhere(ctx, partition);
            if entry.is_ordered && !is_elsewhere {
                self.led.0.entry(topic).or_default().insert(partition.number);
                entry.departure.refusals.remove(&partition);
            }
            let was_led = self.led.0.get(&topic).is_some_and(|it| it.contains(&partition.number));
            let has_moved = is_elsewhere && (was_led || needs_leader);
            let is_withheld =
                ctx.rt.is_shutting_down() || has_moved && entry.departure.refuses(ctx, partition);
            probe!("share: a node that stops or has lost a partition grants nothing", is_withheld);
            if !is_withheld {
                leads_all &= !is_elsewhere;
                screened.granted.push(readable);
            }
            if !is_withheld || entry.owes_acknowledgement(ctx, key, partition) {
                screened.kept.push(readable);
            }
            screened.is_any_withheld |= is_withheld;
        }
        // Otherwise a client that cannot move would keep Metadata from ever naming the leader.
        if leads_all && !screened.granted.is_empty() {
            entry.next_claim.stamp(ctx.rt.wall);
        }
        screened
    }
}

impl Entry {
    fn owes_acknowledgement(&self, ctx: &Context, key: &Key, partition: Partition) -> bool {
        self.departure.deliveries.get(&partition).is_some_and(|delivery| {
            delivery.is_locked(ctx.rt.now, ctx.meta.share_config(&key.member.group).lock_duration)
        })
    }
}

/// Behind one shared address, a client could not choose the leader.
fn is_led_elsewhere(ctx: &Context, partition: Partition) -> bool {
    let local = ctx.rt.config.node;
    let chain = ctx.meta.resolve(partition.topic).ok().and_then(|topic| topic.chain(partition.number));
    let leader = chain.and_then(|chain| assignments::acting_leader(&ctx.rt, &ctx.meta, chain.leaf()));
    let address_of =
        |node| brokers::broker(&ctx.meta, node, Listener::Main as u8).map(|it| (it.host, it.port));
    let other = leader.filter(|leader| *leader != local).and_then(address_of);
    other.is_some() && other != address_of(local)
}
