//! The keys of one partition's unfinished records, and which of those records can be delivered.
//!
//! ```text
//!          start                            scanned
//! records  │ a  b  a  ▓▓ finished ▓▓  c  a  ·  │ keys not read yet ─▶
//!            │  │  └ waits            │  │  └ no key: ready
//!            │  └ ready               │  └ waits
//!            └ locked: blocked        └ backing off: blocked
//! ```
//!
//! A *head* is a record without a key, or the first one of its key here. Only heads are ever delivered.
//!
//! Invariants:
//! - Every offset below `scanned` is among the records, finished, or a dead hole.
//! - Each head is ready, blocked, or *scheduled* for its time. That may be out of date, so it is checked again before a
//!   grant.
//! - Neither a fetch nor a sweep visits the scheduled heads that are not due.

#[cfg(test)]
mod tests;

use std::ops::Range;

use metadata::vnode::{PartitionLocks, RecordToLock, Run, RunState, SharePartition};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, WallTime};

use super::calls::Keys;
use super::delay::Schedule;
use crate::probe::probe;
use crate::share_groups::locks::{Locks, Step};

/// Bounds one step, if many records are due at the same time.
const RELEASES_PER_STEP_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Lookahead {
    scanned: u64,
    /// The hashes of the keys, by offset.
    records: SortedMap<u64, Option<u64>>,
    /// The hash and the offset of each record that has a key.
    by_key: SortedSet<(u64, u64)>,
    /// By hash, the number of records behind the head, unless that is zero.
    followers: SortedMap<u64, u64>,
    /// By offset, for the records that were not due when they were read.
    times: SortedMap<u64, WallTime>,
    /// See [`Schedule::rest_due`].
    rest_due: WallTime,
    ready: SortedSet<u64>,
    /// The ready heads that have used their deliveries, which are not in `ready`. They take turns, or the lowest
    /// offsets would get every fetch.
    spent: SortedSet<u64>,
    /// The next turn is that of the first of them from here on.
    spent_from: u64,
    blocked: SortedSet<u64>,
    /// The heads that wait only for their time, with that time.
    scheduled: SortedSet<(WallTime, u64)>,
    /// The followers of those.
    behind_scheduled: u64,
    /// The heads whose locks are being stored.
    granting: SortedSet<u64>,
    /// An entry stays after its end, so that the same delivery does not start it again.
    backoffs: SortedMap<u64, Backoff>,
    /// No backoff ends before this.
    first_backoff_end: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Backoff {
    /// Those that it follows.
    deliveries: u16,
    until: Instant,
}

/// The replicated state of the partition, and the circumstances of a change.
pub(super) struct State<'a> {
    /// Its start has passed the expired offsets.
    pub(super) stored: SharePartition<'a>,
    pub(super) locks: PartitionLocks<'a>,
    /// Those of an unordered group.
    pub(super) memory_locks: Option<&'a Locks>,
    pub(super) step: Step,
}

/// The head of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) offset: u64,
    pub(super) key: u64,
    /// The key's later records.
    pub(super) followers: u64,
}

impl Lookahead {
    /// The number of records.
    pub(super) fn len(&self) -> u64 {
        self.records.len() as u64
    }

    pub(super) fn ready(&self) -> u64 {
        self.ready_unspent() + self.spent.len() as u64
    }

    /// The ready records that have deliveries left.
    pub(super) fn ready_unspent(&self) -> u64 {
        self.ready.len() as u64
    }

    /// The number of records behind a head that is not scheduled.
    pub(super) fn waiting(&self) -> u64 {
        self.len() - self.ready() - self.blocked.len() as u64 - self.delayed()
    }

    /// The number of scheduled heads and their followers.
    pub(super) fn delayed(&self) -> u64 {
        self.scheduled.len() as u64 + self.behind_scheduled
    }

    /// When the first scheduled head is due.
    pub(super) fn first_time(&self) -> Option<WallTime> {
        self.scheduled.first().map(|(time, _)| *time)
    }

    pub(super) fn rest_due(&self) -> WallTime {
        self.rest_due
    }

    pub(super) fn granting(&self) -> u64 {
        self.granting.len() as u64
    }

    pub(super) fn first_backoff_end(&self) -> Option<Instant> {
        self.first_backoff_end
    }

    pub(super) fn is_backing_off(&self, offset: u64, now: Instant) -> bool {
        self.backoffs.get(&offset).is_some_and(|backoff| backoff.until > now)
    }

    pub(super) fn backing_off(&self, now: Instant) -> u64 {
        self.backoffs.values().filter(|backoff| backoff.until > now).count() as u64
    }

    pub(super) fn has_backoffs(&self) -> bool {
        !self.backoffs.is_empty()
    }

    /// The count stops at its limit, so it cannot tell that the record has failed once more.
    pub(super) fn forget_backoff(&mut self, offset: u64) {
        self.backoffs.remove(&offset);
    }

    /// Whether the key has a record after `offset`.
    pub(super) fn has_follower(&self, key: u64, offset: u64) -> bool {
        self.by_key.range((key, offset + 1)..=(key, u64::MAX)).next().is_some()
    }

    /// Keeps only the backoffs. A worker that fetches rarely would otherwise find each of them just begun.
    pub(super) fn forget_keys(&mut self) {
        *self = Self { backoffs: std::mem::take(&mut self.backoffs), ..Self::default() };
    }

    /// Keeps only the first `len` records. The others will be read again.
    pub(super) fn truncate(&mut self, len: u64) {
        while self.len() > len
            && let Some((&offset, _)) = self.records.last_key_value()
        {
            self.unlist(offset);
            self.remove(offset);
            self.scanned = offset;
            self.rest_due = WallTime(0);
        }
    }

    /// The first unfinished offset whose key has not been read.
    pub(super) fn next_to_read(&self, stored: SharePartition<'_>) -> u64 {
        let next = self.scanned.max(stored.start);
        stored.runs.at(next).filter(|run| run.state == RunState::Finished).map_or(next, |run| run.end)
    }

    /// Adds the unfinished records of `keys`, whose [holes](holes_in) must be stored. Returns whether they continue
    /// the earlier ones. Otherwise nothing changes.
    pub(super) fn admit(&mut self, keys: &Keys, schedule: &Schedule, state: &State<'_>) -> bool {
        let next = self.next_to_read(state.stored);
        if keys.start > next {
            return false;
        }
        for record in keys.records.iter().filter(|record| record.offset >= next) {
            if state.stored.state_at(record.offset) == Some(RunState::Finished) {
                continue;
            }
            let head = record.hash.and_then(|key| self.head_of(key));
            probe!("share: a record waits for its key", head.is_some());
            self.records.insert(record.offset, record.hash);
            if let Some(time) = schedule.times.get(&record.offset) {
                self.times.insert(record.offset, *time);
            }
            if let Some(key) = record.hash {
                self.by_key.insert((key, record.offset));
            }
            if let Some((key, head)) = record.hash.zip(head) {
                *self.followers.entry(key).or_default() += 1;
                self.behind_scheduled += u64::from(self.is_scheduled(head));
            } else {
                self.refresh(record.offset, state);
            }
        }
        self.rest_due = schedule.rest_due;
        self.scanned = next.max(keys.end);
        true
    }

    /// The record below `end` whose turn it is, among those that have used their deliveries.
    pub(super) fn next_spent(&mut self, end: u64, state: &State<'_>) -> Option<RecordToLock> {
        loop {
            let next = self.spent.range(self.spent_from..).next().filter(|offset| **offset < end);
            let offset = next.or(self.spent.first()).copied().filter(|offset| *offset < end)?;
            let key = self.records[&offset];
            let stored = state.stored.state_at(offset);
            if self.is_free(offset, key, stored, state) && self.time_ahead(offset, state.step).is_none() {
                self.spent_from = offset + 1;
                let deliveries = state.step.rules.next_delivery(deliveries_of(stored));
                return Some(RecordToLock { offset, key, deliveries });
            }
            self.refresh(offset, state);
        }
    }

    /// The first other record below `end` that can be delivered now.
    pub(super) fn first_ready(&mut self, end: u64, state: &State<'_>) -> Option<RecordToLock> {
        loop {
            let offset = self.ready.first().copied().filter(|offset| *offset < end)?;
            let key = self.records[&offset];
            let stored = state.stored.state_at(offset);
            if self.is_free(offset, key, stored, state) && self.time_ahead(offset, state.step).is_none() {
                let earlier = deliveries_of(stored);
                // Only an ordered group's count stops at the limit.
                let deliveries = match state.memory_locks {
                    Some(_) => earlier.saturating_add(1),
                    None => state.step.rules.next_delivery(earlier),
                };
                return Some(RecordToLock { offset, key, deliveries });
            }
            self.refresh(offset, state);
        }
    }

    /// `offset` must be ready. It is blocked until [`Self::end_grant`], and from then on by its lock.
    pub(super) fn begin_grant(&mut self, offset: u64) {
        assert!(self.ready.remove(&offset) || self.spent.remove(&offset), "only a ready record is granted");
        self.blocked.insert(offset);
        self.granting.insert(offset);
    }

    pub(super) fn end_grant(&mut self, offset: u64, is_locked: bool, state: &State<'_>) {
        self.granting.remove(&offset);
        if !is_locked {
            self.refresh_blocked(offset..offset + 1, state);
        }
    }

    /// Checks the blocked heads among `offsets` again. `offsets` must not be empty.
    pub(super) fn refresh_blocked(&mut self, offsets: Range<u64>, state: &State<'_>) {
        for offset in Vec::from_iter(self.blocked.range(offsets).copied()) {
            self.refresh(offset, state);
        }
    }

    /// Checks the scheduled heads among `offsets` again.
    pub(super) fn refresh_scheduled(&mut self, offsets: Range<u64>, state: &State<'_>) {
        let timed = self.times.range(offsets).map(|(offset, _)| *offset);
        for offset in Vec::from_iter(timed.filter(|offset| self.is_scheduled(*offset))) {
            self.refresh(offset, state);
        }
    }

    /// Makes the first scheduled heads ready, if their time has come.
    pub(super) fn release_due(&mut self, state: &State<'_>) {
        let due = self.scheduled.iter().take_while(|(time, _)| *time <= state.step.reached);
        for offset in Vec::from_iter(due.take(RELEASES_PER_STEP_MAX).map(|(_, offset)| *offset)) {
            self.refresh(offset, state);
        }
    }

    /// Checks the head again that a lock has blocked. The lock's own record may be gone.
    pub(super) fn on_lock_ended(&mut self, offset: u64, key: Option<u64>, state: &State<'_>) {
        let head =
            if self.blocked.contains(&offset) { Some(offset) } else { key.and_then(|key| self.head_of(key)) };
        if let Some(head) = head {
            self.refresh(head, state);
        }
    }

    /// Catches up with all that no event reports: ends of backoffs and delays, expired records, and lost results.
    pub(super) fn sweep(&mut self, state: &State<'_>) {
        self.first_backoff_end = None;
        self.backoffs.retain(|offset, _| state.stored.is_deliverable(*offset));
        let expired = self.ready.range(..state.stored.start).chain(self.spent.range(..state.stored.start));
        for offset in Vec::from_iter(expired.copied()) {
            self.refresh(offset, state);
        }
        self.refresh_scheduled(0..state.stored.start, state);
        self.refresh_blocked(0..u64::MAX, state);
        self.release_due(state);
    }

    /// Leaves out the scheduled ones. Visits every record that has a key.
    pub(super) fn heads(&self) -> Vec<Head> {
        let mut heads: Vec<Head> = Vec::new();
        for &(key, offset) in self.by_key.iter() {
            match heads.last_mut() {
                Some(head) if head.key == key => head.followers += 1,
                _ => heads.push(Head { offset, key, followers: 0 }),
            }
        }
        heads.retain(|head| !self.is_scheduled(head.offset));
        heads
    }

    fn head_of(&self, key: u64) -> Option<u64> {
        self.by_key.range((key, 0)..=(key, u64::MAX)).next().map(|(_, offset)| *offset)
    }

    fn is_scheduled(&self, offset: u64) -> bool {
        self.times.get(&offset).is_some_and(|time| self.scheduled.contains(&(*time, offset)))
    }

    /// `None` if the record is due.
    fn time_ahead(&self, offset: u64, step: Step) -> Option<WallTime> {
        self.times.get(&offset).copied().filter(|time| *time > step.reached)
    }

    fn followers_of(&self, key: Option<u64>) -> u64 {
        key.and_then(|key| self.followers.get(&key).copied()).unwrap_or(0)
    }

    /// Afterwards the record is neither ready, blocked nor scheduled.
    fn unlist(&mut self, offset: u64) {
        if self.blocked.remove(&offset) || self.ready.remove(&offset) || self.spent.remove(&offset) {
            return;
        }
        if let Some(time) = self.times.get(&offset)
            && self.scheduled.remove(&(*time, offset))
        {
            self.behind_scheduled -= self.followers_of(self.records[&offset]);
        }
    }

    /// Drops a record that is not listed. Returns the head that its key has then.
    fn remove(&mut self, offset: u64) -> Option<u64> {
        self.times.remove(&offset);
        let key = self.records.remove(&offset).flatten()?;
        self.by_key.remove(&(key, offset));
        let head = self.head_of(key)?;
        match self.followers.get_mut(&key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.followers.remove(&key),
        }
        self.behind_scheduled -= u64::from(self.is_scheduled(head));
        Some(head)
    }

    /// Makes the head at `offset` ready, blocked or scheduled. If it is finished, its successor takes its place.
    fn refresh(&mut self, mut offset: u64, state: &State<'_>) {
        self.unlist(offset);
        let key = self.records[&offset];
        let mut stored = state.stored.state_at(offset);
        while stored == Some(RunState::Finished) {
            self.backoffs.remove(&offset);
            let Some(next) = self.remove(offset) else { return };
            offset = next;
            stored = state.stored.state_at(offset);
        }
        if !self.is_free(offset, key, stored, state) {
            self.blocked.insert(offset);
        } else if let Some(time) = self.time_ahead(offset, state.step) {
            probe!("share: a record waits for its time");
            self.scheduled.insert((time, offset));
            self.behind_scheduled += self.followers_of(key);
        } else if state.step.rules.is_spent(deliveries_of(stored)) {
            self.spent.insert(offset);
        } else {
            self.ready.insert(offset);
        }
    }

    /// Whether the head at `offset`, which has the outcome `stored`, can be delivered once it is due.
    fn is_free(
        &mut self,
        offset: u64,
        key: Option<u64>,
        stored: Option<RunState>,
        state: &State<'_>,
    ) -> bool {
        matches!(stored, None | Some(RunState::Available { .. }))
            && !self.granting.contains(&offset)
            && state.locks.blocking(offset, key).is_none()
            && !self.backs_off(offset, deliveries_of(stored), state.step)
            && state.memory_locks.is_none_or(|locks| !locks.is_taken(offset, state.step.now))
    }

    /// A backoff starts when this leader first sees the delivery that it follows.
    fn backs_off(&mut self, offset: u64, deliveries: u16, Step { now, rules, .. }: Step) -> bool {
        if deliveries == 0 || rules.backoff_after(deliveries).is_zero() {
            return false;
        }
        let known = self.backoffs.get(&offset).filter(|backoff| backoff.deliveries == deliveries);
        let until = known.map_or(now.plus(rules.backoff_after(deliveries)), |backoff| backoff.until);
        self.backoffs.insert(offset, Backoff { deliveries, until });
        if until > now {
            self.first_backoff_end = Some(self.first_backoff_end.map_or(until, |first| first.min(until)));
        }
        until > now
    }
}

pub(super) fn deliveries_of(state: Option<RunState>) -> u16 {
    match state {
        Some(RunState::Available { deliveries } | RunState::Dead { deliveries, .. }) => deliveries,
        Some(RunState::Finished) | None => 0,
    }
}

/// The outcomes that finish the offsets of `keys` without a record. A dead one is left to its dead letter.
///
/// They must be stored before a later record is granted. A replica that has yet to compact may still serve such a
/// record to the next leader, which would deliver it after its key's newer ones.
pub(super) fn holes_in(keys: &Keys, stored: SharePartition<'_>) -> Vec<Run> {
    let mut holes = Vec::new();
    let mut add = |start, end| {
        if start < end {
            holes.push(Run { start, end, state: RunState::Finished });
        }
    };
    let mut next = keys.start.max(stored.start);
    for gap_end in keys.records.iter().map(|record| record.offset).chain([keys.end]) {
        if next < gap_end {
            let runs = stored.runs.ending_after(next).take_while(|run| run.start < gap_end);
            for run in runs.filter(|run| !matches!(run.state, RunState::Available { .. })) {
                add(next, run.start);
                next = run.end;
            }
            add(next, gap_end);
        }
        next = next.max(gap_end.saturating_add(1));
    }
    holes
}
