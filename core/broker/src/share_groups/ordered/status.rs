//! What an ordered group reports about itself.

use std::cmp::Reverse;
use std::time::Duration;

use metadata::vnode::{Lock, LockPlace, RunState};
use types::collections::SharedSort;

use super::calls::{BlockedKey, Blocker, Details, OrderStatus, Unreadable};
use super::lookahead::{Head, Lookahead, State, deliveries_of};
use super::queue::{OrderedQueue, Partition, state_of};
use crate::metadata::positions::InFlight;
use crate::share_groups::calls::{Holder, OldestLock, PartitionStatus, QueueStatus};
use crate::share_groups::queue::{View, stored_status};
use crate::share_groups::skip::first_failed;

const BLOCKED_KEYS_MAX: usize = 5;
/// A download or a failover makes a read fail once or twice.
pub(super) const FAILURES_REPORTED_MIN: u32 = 3;
/// A shorter hold is no sign of trouble, however short the locks are.
const STUCK_HOLD_MIN: Duration = Duration::from_secs(5);
/// A worker that renews its lock may take this many times as long as one that does not.
const RENEWED_HOLD_FACTOR: u32 = 12;

impl BlockedKey {
    /// Whether its record has failed, or takes long for a group whose locks last `lock_duration`.
    pub(crate) fn is_stuck(&self, lock_duration: Duration) -> bool {
        let long_hold = STUCK_HOLD_MIN.max(lock_duration / 2);
        match self.state {
            Blocker::BackingOff | Blocker::Dead => true,
            Blocker::Held { held_ms, .. } => {
                self.deliveries > 1 || Duration::from_millis(held_ms) >= long_hold
            }
            Blocker::Ready => self.deliveries > 1,
        }
    }
}

fn keep_worst_keys(keys: &mut Vec<BlockedKey>, lock_duration: Duration) {
    keys.shared_sort_by_key(|key| Reverse((key.waiting, key.deliveries)));
    // Keys that are merely busy must not hide all that are stuck.
    let first_stuck = keys.iter().position(|key| key.is_stuck(lock_duration));
    if let Some(index) = first_stuck.filter(|index| *index >= BLOCKED_KEYS_MAX) {
        keys.swap(index, BLOCKED_KEYS_MAX - 1);
    }
    keys.truncate(BLOCKED_KEYS_MAX);
}

impl OrderedQueue {
    /// Fills in the partitions, the oldest lock and the order.
    pub(in crate::share_groups) fn details(&self, view: View<'_>) -> Details {
        let mut status = QueueStatus::default();
        let mut order = OrderStatus::default();
        for number in 0..view.topic.partition_count() as u32 {
            let Some(stored) = view.partition(number) else { continue };
            let state = state_of(view, stored);
            let locked = state.locks.len() as u64;
            let mut row = PartitionStatus {
                locked,
                is_full: locked >= view.locks_max,
                ..stored_status(number, stored.state)
            };
            if let Some(partition) = self.partitions.get(&number).filter(|it| it.span == stored.span) {
                row.frontier = row.frontier.max(partition.lookahead.next_to_read(stored.state));
                row.backing_off = partition.lookahead.backing_off(view.step.now);
                self.add_order(row, partition, &state, &mut order);
            }
            self.add_first_failed(number, &state, &mut order);
            keep_worst_keys(&mut order.blocked_keys, view.step.rules.lock_duration);
            status.partitions.push(row);
            let oldest = self.oldest_lock(number, &state);
            status.oldest_lock = status.oldest_lock.into_iter().chain(oldest).max_by_key(|lock| lock.held_ms);
        }
        // A partition that only waits for its turn has no cause to report, unless nothing moves.
        if order.ready == 0 && self.partitions.values().any(|partition| partition.lacks_room) {
            order.is_lookahead_full = order.waiting > 0;
            status.is_topic_full = order.waiting == 0;
        }
        Details { status, dead_total: 0, order: Some(order), delay: None }
    }

    fn add_order(
        &self,
        row: PartitionStatus,
        partition: &Partition,
        state: &State<'_>,
        order: &mut OrderStatus,
    ) {
        let lookahead = &partition.lookahead;
        order.waiting += lookahead.waiting();
        order.ready += lookahead.ready();
        order.full_partitions += u32::from(row.is_full && lookahead.ready() > 0);
        order.is_lookahead_full |= partition.lacks_room && lookahead.ready() == 0 && lookahead.waiting() > 0;
        if partition.failures >= FAILURES_REPORTED_MIN {
            let offset = lookahead.next_to_read(state.stored);
            order.unreadable.get_or_insert(Unreadable { partition: row.partition, offset });
        }
        let keys = lookahead
            .heads()
            .into_iter()
            .filter_map(|head| self.blocked_key(row.partition, lookahead, head, state));
        order.blocked_keys.extend(keys);
    }

    /// Adds the partition's first failed record, even if it has no key, no record waits for it, or no key is read.
    fn add_first_failed(&self, partition: u32, state: &State<'_>, order: &mut OrderStatus) {
        let Some(failed) = first_failed(state.stored) else { return };
        let offset = failed.offset;
        if order.blocked_keys.iter().any(|key| key.partition == partition && key.offset == offset) {
            return;
        }
        let lookahead = self.partitions.get(&partition).map(|known| &known.lookahead);
        let mut deliveries = failed.deliveries;
        let blocker = if let Some((place, lock)) = state.locks.blocking(offset, None) {
            deliveries = lock.deliveries;
            Blocker::Held { member: lock.holder.member.clone(), held_ms: self.held_ms(place, lock, state) }
        } else if lookahead.is_some_and(|lookahead| lookahead.is_backing_off(offset, state.step.now)) {
            Blocker::BackingOff
        } else {
            Blocker::Ready
        };
        order.blocked_keys.push(BlockedKey { partition, offset, waiting: 0, deliveries, state: blocker });
    }

    /// Adds the partitions that are at a bound, and those in which a key waits for a worker that seems to hang.
    pub(in crate::share_groups) fn add_obstacles(
        &self,
        view: View<'_>,
        stall_after: Duration,
        in_flight: &mut InFlight,
    ) {
        let now = view.step.now;
        let lock_duration = view.step.rules.lock_duration;
        let patience = stall_after.max(STUCK_HOLD_MIN).max(lock_duration / 2);
        for (number, partition) in &self.partitions {
            let Some(stored) = view.partition(*number).filter(|it| it.span == partition.span) else {
                continue;
            };
            let locks = state_of(view, stored).locks;
            if partition.lacks_room && partition.lookahead.ready() == 0
                || locks.len() as u64 >= view.locks_max
            {
                in_flight.bounded.insert(partition.span.start());
            }
            let is_hung = |(place, lock): (LockPlace, &Lock)| {
                let held = self.deadlines.since(place, lock).map_or(Duration::ZERO, |since| now.since(since));
                let is_renewed = !self.deadlines.has_run_out(
                    place,
                    lock,
                    now.plus(lock_duration.saturating_sub(patience)),
                );
                held >= patience
                    && (!is_renewed || held >= stall_after * RENEWED_HOLD_FACTOR)
                    && lock.key.is_some_and(|key| partition.lookahead.has_follower(key, place.offset))
            };
            if locks.within(0..u64::MAX).any(is_hung) {
                in_flight.hung.insert(partition.span.start());
            }
        }
    }

    /// `None` if no record of the key waits.
    fn blocked_key(
        &self,
        partition: u32,
        lookahead: &Lookahead,
        head: Head,
        state: &State<'_>,
    ) -> Option<BlockedKey> {
        let key = if let Some((place, lock)) = state.locks.blocking(head.offset, Some(head.key)) {
            let held_ms = self.held_ms(place, lock, state);
            BlockedKey {
                partition,
                offset: place.offset,
                // Compaction or retention may have removed the locked record.
                waiting: head.followers + u64::from(place.offset != head.offset),
                deliveries: lock.deliveries,
                state: Blocker::Held { member: lock.holder.member.clone(), held_ms },
            }
        } else {
            let stored = state.stored.state_at(head.offset);
            let blocker = match stored {
                Some(RunState::Dead { .. }) => Blocker::Dead,
                _ if lookahead.is_backing_off(head.offset, state.step.now) => Blocker::BackingOff,
                _ => Blocker::Ready,
            };
            let deliveries = deliveries_of(stored);
            BlockedKey { partition, offset: head.offset, waiting: head.followers, deliveries, state: blocker }
        };
        (key.waiting > 0).then_some(key)
    }

    fn oldest_lock(&self, partition: u32, state: &State<'_>) -> Option<OldestLock> {
        let locks = state.locks.within(0..u64::MAX);
        let (place, lock) = locks.min_by_key(|(place, lock)| Reverse(self.held_ms(*place, lock, state)))?;
        // A stored lock outlives its node and its connection, and names neither.
        let holder = Holder {
            node: types::NodeId(0),
            connection: 0,
            member: lock.holder.member.clone(),
            user: lock.holder.user.clone(),
        };
        Some(OldestLock {
            holder,
            partition,
            offset: place.offset,
            held_ms: self.held_ms(place, lock, state),
        })
    }

    fn held_ms(&self, place: LockPlace, lock: &Lock, state: &State<'_>) -> u64 {
        self.deadlines.since(place, lock).map_or(0, |since| state.step.now.since(since).as_millis() as u64)
    }
}
