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
//! - Each head is either ready or blocked. That may be out of date, so it is checked again before a grant.

#[cfg(test)]
mod tests;

use std::ops::Range;

use metadata::vnode::{PartitionLocks, RecordToLock, Run, RunState, SharePartition};
use types::Instant;
use types::collections::{SortedMap, SortedSet};

use super::calls::Keys;
use crate::probe::probe;
use crate::share_groups::locks::Step;

#[derive(Debug, Default)]
pub(super) struct Lookahead {
    scanned: u64,
    /// The hashes of the keys, by offset.
    records: SortedMap<u64, Option<u64>>,
    /// The hash and the offset of each record that has a key.
    by_key: SortedSet<(u64, u64)>,
    ready: SortedSet<u64>,
    blocked: SortedSet<u64>,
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
        self.ready.len() as u64
    }

    /// The number of records that are not heads.
    pub(super) fn waiting(&self) -> u64 {
        self.len() - self.ready() - self.blocked.len() as u64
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

    /// The first unfinished offset whose key has not been read.
    pub(super) fn next_to_read(&self, stored: SharePartition<'_>) -> u64 {
        let next = self.scanned.max(stored.start);
        stored.runs.at(next).filter(|run| run.state == RunState::Finished).map_or(next, |run| run.end)
    }

    /// Adds the unfinished records of `keys`, whose [holes](holes_in) must be stored. Returns whether they continue
    /// the earlier ones. Otherwise nothing changes.
    pub(super) fn admit(&mut self, keys: &Keys, state: &State<'_>) -> bool {
        let next = self.next_to_read(state.stored);
        if keys.start > next {
            return false;
        }
        for record in keys.records.iter().filter(|record| record.offset >= next) {
            if state.stored.state_at(record.offset) == Some(RunState::Finished) {
                continue;
            }
            let is_head = record.hash.is_none_or(|key| self.head_of(key).is_none());
            probe!("share: a record waits for its key", !is_head);
            self.records.insert(record.offset, record.hash);
            if let Some(key) = record.hash {
                self.by_key.insert((key, record.offset));
            }
            if is_head {
                self.refresh(record.offset, state);
            }
        }
        self.scanned = next.max(keys.end);
        true
    }

    /// The first record below `end` that can be delivered now.
    pub(super) fn first_ready(&mut self, end: u64, state: &State<'_>) -> Option<RecordToLock> {
        loop {
            let offset = self.ready.first().copied().filter(|offset| *offset < end)?;
            let key = self.records[&offset];
            let stored = state.stored.state_at(offset);
            if self.is_free(offset, key, stored, state) {
                return Some(RecordToLock {
                    offset,
                    key,
                    deliveries: state.step.rules.next_delivery(deliveries_of(stored)),
                });
            }
            self.refresh(offset, state);
        }
    }

    /// `offset` must be ready. It is blocked until [`Self::end_grant`], and from then on by its lock.
    pub(super) fn begin_grant(&mut self, offset: u64) {
        assert!(self.ready.remove(&offset), "only a ready record is granted");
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

    /// Checks the head again that a lock has blocked. The lock's own record may be gone.
    pub(super) fn on_lock_ended(&mut self, offset: u64, key: Option<u64>, state: &State<'_>) {
        let head =
            if self.blocked.contains(&offset) { Some(offset) } else { key.and_then(|key| self.head_of(key)) };
        if let Some(head) = head {
            self.refresh(head, state);
        }
    }

    /// Catches up with all that no event reports: ends of backoffs, expired records and proposals whose results were lost.
    pub(super) fn sweep(&mut self, state: &State<'_>) {
        self.first_backoff_end = None;
        self.backoffs.retain(|offset, _| state.stored.is_deliverable(*offset));
        for offset in Vec::from_iter(self.ready.range(..state.stored.start).copied()) {
            self.refresh(offset, state);
        }
        self.refresh_blocked(0..u64::MAX, state);
    }

    /// Visits every record that has a key.
    pub(super) fn heads(&self) -> Vec<Head> {
        let mut heads: Vec<Head> = Vec::new();
        for &(key, offset) in self.by_key.iter() {
            match heads.last_mut() {
                Some(head) if head.key == key => head.followers += 1,
                _ => heads.push(Head { offset, key, followers: 0 }),
            }
        }
        heads
    }

    fn head_of(&self, key: u64) -> Option<u64> {
        self.by_key.range((key, 0)..=(key, u64::MAX)).next().map(|(_, offset)| *offset)
    }

    /// Makes the head at `offset` ready or blocked. If it is finished, its key's next record takes its place.
    fn refresh(&mut self, mut offset: u64, state: &State<'_>) {
        if !self.blocked.remove(&offset) {
            self.ready.remove(&offset);
        }
        let key = self.records[&offset];
        let mut stored = state.stored.state_at(offset);
        while stored == Some(RunState::Finished) {
            self.records.remove(&offset);
            self.backoffs.remove(&offset);
            let Some(key) = key else { return };
            self.by_key.remove(&(key, offset));
            let Some(next) = self.head_of(key) else { return };
            offset = next;
            stored = state.stored.state_at(offset);
        }
        if self.is_free(offset, key, stored, state) {
            self.ready.insert(offset);
        } else {
            self.blocked.insert(offset);
        }
    }

    /// Whether the head at `offset`, which has the outcome `stored`, can be delivered now.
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
