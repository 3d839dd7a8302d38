//! One ordered group on one topic, as the leader of its vnode sees it: which records a fetch gets, which keys are read
//! next, and which locks an acknowledgement ends.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use metadata::vnode::{
    Claim, DeadCause, Lock, LockEnd, LockHolder, LockPlace, LockRecords, PartitionOutcomes, PartitionRecords,
    RecordToLock, Run, RunState, ShareLocks,
};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Instant, KeySpan, NodeId};

use super::calls::{DelayStatus, Details, Keys, KeysReply, ReadKeys, SettleInOrder, Unreadable};
use super::deadlines::{Deadlines, Leaver};
use super::delay::{Arrivals, Clock, Schedule, Timing};
use super::lookahead::{Lookahead, State, holes_in};
use super::status::FAILURES_REPORTED_MIN;
use super::turns::Turns;
use crate::budget::{Account, Charge};
use crate::metadata::positions::InFlight;
use crate::probe::probe;
use crate::share_groups::calls::{
    Acquire, Acquired, Action, GRANTS_MAX, Grant, Item, Readable, Settlement, Stretch,
};
use crate::share_groups::locks::{Locks, NotHeld, Rules, Step, Ticket};
use crate::share_groups::queue::{Stored, View, in_turn};

/// Bounds a Raft entry that grants locks or times them out, and the reply to a read of keys.
const RECORDS_PER_CALL_MAX: u64 = 4096;
/// The records that a partition may read ahead whatever its demand is, and for which it may use the reserve. The
/// partitions share the first figure, within the bounds of the second.
const BASE_RECORDS_PER_TOPIC: u64 = 8192;
const BASE_RECORDS: RangeInclusive<u64> = 32..=256;
/// The look-ahead resumes only with this much room, or each finished record would cause a read.
const ROOM_MIN: u64 = 16;
const READS_MAX: usize = 16;
const READ_RETRY: Duration = Duration::from_millis(250);
/// One part in this many of a group's room is a reserve. Half of that is for the partitions that have few records, so
/// that a stuck key stops only its own partition. The other half is left to the user's other groups.
const RESERVE_DIVISOR: u64 = 5;
/// Estimated memory of a record in the look-ahead, with its indexes.
const RECORD_BYTES: usize = 96;
/// A group may read this many keys whatever its user's other groups hold. The largest of those then gives some back.
const RECORDS_PER_GROUP_MIN: u64 = 512;
/// A stored holder counts as this many unfinished offsets, because it has two names.
const OFFSETS_PER_HOLDER: u64 = 8;
/// A member that holds no lock counts toward the others' shares for this long after a fetch.
const MEMBER_MEMORY: Duration = Duration::from_secs(2);
/// The keys are dropped when nobody has fetched for this long, unless records wait for their time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(in crate::share_groups) struct OrderedQueue {
    pub(super) partitions: SortedMap<u32, Partition>,
    pub(super) deadlines: Deadlines,
    pub(super) turns: Turns,
    /// Counts fetches.
    turn: u64,
    /// When each has last fetched.
    members: SortedMap<Arc<str>, Instant>,
    /// `None` once the queue is idle.
    fetched_at: Option<Instant>,
    /// The nodes whose last fetch has left nothing that it could have got.
    sleepers: SortedSet<NodeId>,
    /// Whether they should ask again.
    has_news: bool,
    /// Whether a proposal to time locks out is in flight.
    pub(super) is_timing_out: bool,
    /// Pays for the records in the partitions.
    memory: Charge,
    counts: Counts,
    /// Set if the group has a delay.
    timing: Option<Timing>,
    /// While other records are ready, those that have used their deliveries get at most every other fetch. After one
    /// has failed again, they also rest for as long as it was held.
    has_retried: bool,
    retries_rest_until: Instant,
}

#[derive(Debug)]
pub(super) struct Partition {
    /// After a split, the keys are read again.
    pub(super) span: KeySpan,
    pub(super) lookahead: Lookahead,
    /// The queue's turn when it last had records locked, or 0. A fetch begins with the lowest.
    turn: u64,
    /// Its unfinished offsets in the replicated state, as of the last change here.
    stored: u64,
    reading: Option<Reading>,
    read_at: Instant,
    /// The reads that have failed since the last that succeeded.
    pub(super) failures: u32,
    /// Whether the last fetch could not have further keys read.
    pub(super) lacks_room: bool,
    arrivals: Arrivals,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    ticket: Ticket,
    count_max: u64,
}

/// As of the last [`OrderedQueue::recount`].
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::share_groups) struct Counts {
    /// What counts toward the topic's limit, besides the stored unfinished offsets.
    pub(in crate::share_groups) charge: u64,
    pub(in crate::share_groups) locked: u64,
    /// The records in the look-ahead.
    pub(in crate::share_groups) keys: u64,
}

/// The memory for keys that a fetch's user has.
pub(super) struct Memory {
    pub(super) account: Account,
    /// The records in the look-ahead of the user's largest other group. It matters only if memory is short.
    pub(super) largest: u64,
}

impl Memory {
    pub(super) fn is_short(&self) -> bool {
        self.free() < RECORDS_PER_GROUP_MIN
    }

    fn free(&self) -> u64 {
        (self.account.room() / RECORD_BYTES) as u64
    }

    /// For a group with `used` records. It includes what the largest would give back, which stays the larger one.
    fn room(&self, used: u64) -> Room {
        let credit = RECORDS_PER_GROUP_MIN.saturating_sub(used).min(self.largest.saturating_sub(used) / 2);
        Room { free: self.free().max(credit), used }
    }
}

/// The records that a limit still allows, and those that the group has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) free: u64,
    pub(super) used: u64,
}

impl Room {
    fn for_partition_with(self, records: u64, base_records: u64) -> u64 {
        let reserve = (self.free + self.used) / RESERVE_DIVISOR;
        let from_reserve = base_records.saturating_sub(records).min(self.free.saturating_sub(reserve / 2));
        self.free.saturating_sub(reserve).max(from_reserve)
    }

    fn take(&mut self, count: u64) {
        let taken = count.min(self.free);
        self.free -= taken;
        self.used += taken;
    }
}

/// The result of [`OrderedQueue::acquire`].
#[derive(Default)]
pub(super) struct Acquisition {
    pub(super) acquired: Acquired,
    /// The grants are valid once these are locked.
    pub(super) records: SortedMap<u32, PartitionRecords>,
    /// To run under the step's ticket.
    pub(super) reads: Vec<Read>,
    /// The offsets that retention has removed before the group finished them.
    pub(super) expired: Vec<PartitionOutcomes>,
    pub(super) lacks_room: bool,
    /// The records of `reads` for which the user's largest look-ahead must make room.
    pub(super) borrowed: u64,
}

pub(super) struct Read {
    pub(super) request: ReadKeys,
    /// Those of the partition's earlier reads.
    pub(super) failures: u32,
}

/// One fetch, while it visits its partitions.
struct Visit<'a> {
    request: &'a Acquire,
    timing: Option<Timing>,
    members: u64,
    records_left: u64,
    /// See [`BASE_RECORDS`].
    base_records: u64,
    topic_room: Room,
    memory_room: Room,
    reads_left: usize,
    /// Whether the fetch may get a record that has used its deliveries, and whether it has.
    may_retry: bool,
    has_retried: bool,
    result: Acquisition,
}

pub(super) type Ends = SortedMap<LockPlace, LockEnd>;

pub(super) fn stored_locks(view: View<'_>) -> &ShareLocks {
    view.topic.share_locks(view.group).expect("a view is that of a share group")
}

pub(super) fn state_of<'a>(view: View<'a>, stored: Stored<'a>) -> State<'a> {
    State {
        stored: stored.state,
        locks: stored_locks(view).of(stored.span),
        memory_locks: view.unordered.and_then(|queue| queue.locks_of(stored)),
        step: view.step,
    }
}

impl OrderedQueue {
    pub(in crate::share_groups) fn counts(&self) -> Counts {
        self.counts
    }

    /// Call after each change.
    pub(in crate::share_groups) fn recount(&mut self, view: View<'_>) {
        let locks = stored_locks(view);
        let ahead: u64 = self.partitions.values().map(|it| it.records().saturating_sub(it.stored)).sum();
        let charge = ahead + locks.holder_count() as u64 * OFFSETS_PER_HOLDER;
        self.counts = Counts { charge, locked: locks.len() as u64, keys: self.records() };
        self.memory.resize(self.counts.keys as usize * RECORD_BYTES);
    }

    /// Call before each change. If the timing is a new one, the records are read again.
    pub(in crate::share_groups) fn follow(&mut self, timing: Option<Timing>) {
        if self.timing == timing {
            return;
        }
        self.timing = timing;
        self.has_news = true;
        for partition in self.partitions.values_mut() {
            partition.forget_keys();
        }
    }

    /// Drops the last `count` records of the largest partitions.
    pub(super) fn give_back(&mut self, mut count: u64) {
        while count > 0
            && let Some(largest) = self.partitions.values_mut().max_by_key(|it| it.records())
            && largest.records() > 0
        {
            let before = largest.records();
            largest.reading = None;
            largest.lookahead.truncate(before.saturating_sub(count));
            count = count.saturating_sub(before - largest.records());
        }
    }

    fn records(&self) -> u64 {
        self.partitions.values().map(Partition::records).sum()
    }

    /// Whether it needs its sweeps.
    pub(in crate::share_groups) fn is_active(&self) -> bool {
        self.fetched_at.is_some()
            || self.counts.locked > 0
            || self.is_timing_out
            || self.deadlines.has_leavers()
    }

    /// When the next lock, backoff or delay may end.
    pub(super) fn next_due(&self, step: Step) -> Option<Instant> {
        let backoffs = self.partitions.values().filter_map(|it| it.lookahead.first_backoff_end());
        let first_time = self.partitions.values().filter_map(|it| it.lookahead.first_time()).min();
        let delay =
            first_time.map(|at| step.now.plus(Duration::from_millis(at.0.saturating_sub(step.reached.0))));
        backoffs.chain(self.deadlines.first()).chain(delay).min()
    }

    /// Offsets that the look-ahead has passed are unfinished again, in the partitions with these `keys` or else in any.
    pub(in crate::share_groups) fn read_keys_again(&mut self, keys: Option<&[KeySpan]>) {
        let has_keys =
            |span: KeySpan| keys.is_none_or(|keys| keys.iter().any(|it| it.intersection(span).is_some()));
        for partition in self.partitions.values_mut().filter(|partition| has_keys(partition.span)) {
            partition.reading = None;
            partition.lookahead.forget_keys();
        }
        self.has_news = true;
    }

    /// The nodes to wake.
    pub(super) fn take_wakeups(&mut self) -> SortedSet<NodeId> {
        if std::mem::take(&mut self.has_news) { std::mem::take(&mut self.sleepers) } else { SortedSet::new() }
    }

    /// Runs `work` on a partition whose keys are being read, unless it has split since.
    fn change(&mut self, view: View<'_>, number: u32, work: impl FnOnce(&mut Partition, &State<'_>)) {
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        let Some(stored) = view.partition(number).filter(|stored| stored.span == partition.span) else {
            self.partitions.remove(&number);
            self.has_news = true;
            return;
        };
        work(partition, &state_of(view, stored));
        partition.stored = stored.unfinished();
    }

    /// Chooses records for a fetch, and the keys to read for the next ones.
    pub(super) fn acquire(
        &mut self,
        view: View<'_>,
        request: &Acquire,
        topic_room: Room,
        memory: &Memory,
    ) -> Acquisition {
        let holder = &request.holder;
        if self.deadlines.is_leaving(&Leaver { user: holder.user.clone(), member: holder.member.clone() }) {
            return Acquisition::default();
        }
        self.turn += 1;
        self.fetched_at = Some(view.step.now);
        self.members.insert(holder.member.clone(), view.step.now);
        self.memory = memory.account.take(self.memory.amount());
        let records = self.records();
        let reads = self.partitions.values().filter(|partition| partition.reading.is_some()).count();
        let base_records = BASE_RECORDS_PER_TOPIC / view.topic.partition_count().max(1) as u64;
        let mut asked = request.partitions.iter().filter_map(|it| self.partitions.get(&it.partition));
        let has_other_work = asked.any(|partition| partition.lookahead.ready_unspent() > 0);
        let is_turn_of_retries = !self.has_retried && self.retries_rest_until <= view.step.now;
        let mut visit = Visit {
            may_retry: is_turn_of_retries || !has_other_work,
            has_retried: false,
            request,
            timing: self.timing.clone(),
            members: self.members.len().max(stored_locks(view).holder_count()) as u64,
            records_left: u64::from(request.records_max).min(RECORDS_PER_CALL_MAX),
            base_records: base_records.clamp(*BASE_RECORDS.start(), *BASE_RECORDS.end()),
            topic_room,
            memory_room: memory.room(records),
            reads_left: READS_MAX.saturating_sub(reads),
            result: Acquisition::default(),
        };
        let last_turn = |partition| self.partitions.get(&partition).map_or(0, |known| known.turn);
        for readable in in_turn(&request.partitions, self.turn, last_turn) {
            self.visit(view, readable, &mut visit);
        }
        self.has_retried = visit.has_retried;
        let mut result = visit.result;
        result.borrowed = (visit.memory_room.used - records).saturating_sub(memory.free());
        result.acquired.grants.shared_sort_by_key(|grant| (grant.partition, grant.stretch.start));
        result.expired.shared_sort_by_key(|outcomes| outcomes.partition);
        if !result.acquired.has_more {
            self.sleepers.insert(holder.node);
        }
        result
    }

    fn visit(&mut self, view: View<'_>, readable: Readable, visit: &mut Visit<'_>) {
        let number = readable.partition;
        let Some(stored) = view.partition(number).filter(|it| it.span == readable.span) else {
            return visit.result.acquired.stale.push(number);
        };
        visit.result.expired.extend(stored.expired(number));
        if self.partitions.get(&number).is_some_and(|known| known.span != stored.span) {
            probe!("share: a split drops the keys of a partition");
            self.partitions.remove(&number);
        }
        if !self.partitions.contains_key(&number) && readable.end <= stored.state.start {
            return;
        }
        let partition =
            self.partitions.entry(number).or_insert_with(|| Partition::new(stored.span, view.step.now));
        let state = state_of(view, stored);
        partition.stored = stored.unfinished();
        if let Some(timing) = &visit.timing {
            partition.arrivals.note(readable.end, view.step.now, timing.fixed_delay());
            partition.lookahead.release_due(&state);
        }
        let records = partition.grant(readable, &state, view.locks_max, visit);
        if !records.is_empty() {
            partition.turn = self.turn;
            visit.result.records.insert(number, PartitionRecords { span: stored.span, records });
        }
        partition.read_ahead(readable, &state, view.locks_max, visit);
    }

    /// Starts the time of the locks that `command` has stored. If it has failed, its records are ready again.
    pub(super) fn on_grant_ended(&mut self, view: View<'_>, command: &LockRecords, is_stored: bool) {
        self.has_news |= !is_stored;
        let holder = Arc::new(command.holder.clone());
        for PartitionRecords { span, records } in command.partitions.values().filter(|_| is_stored) {
            for record in records {
                let place = LockPlace { span: *span, offset: record.offset };
                self.deadlines.start(place, &command.lock_on(*record, &holder), view.step);
            }
        }
        self.end_grants(view, &command.partitions, is_stored);
    }

    pub(super) fn end_grants(
        &mut self,
        view: View<'_>,
        granted: &SortedMap<u32, PartitionRecords>,
        is_locked: bool,
    ) {
        for (&number, PartitionRecords { records, .. }) in granted {
            self.change(view, number, |partition, state| {
                for record in records {
                    partition.lookahead.end_grant(record.offset, is_locked, state);
                }
            });
        }
    }

    pub(super) fn is_reading(&self, number: u32, ticket: Ticket) -> bool {
        self.partitions.get(&number).and_then(|it| it.reading).is_some_and(|reading| reading.ticket == ticket)
    }

    /// Says when the records are due, and adds the outcomes to store before [`Self::on_read_ended`] gets them.
    /// `None` if they are of no use.
    pub(super) fn judge(
        &self,
        view: View<'_>,
        read: &ReadKeys,
        keys: &Keys,
        clock: Clock<'_>,
        outcomes: &mut Vec<PartitionOutcomes>,
    ) -> Option<Schedule> {
        let stored = view.partition(read.partition).filter(|stored| stored.span == read.span)?;
        let arrivals = &self.partitions.get(&read.partition)?.arrivals;
        let mut schedule = match &self.timing {
            Some(_) if keys.times.len() != keys.records.len() => return None,
            Some(timing) => timing.schedule(keys, stored.state, arrivals, clock),
            None => Schedule::default(),
        };
        for runs in [holes_in(keys, stored.state), std::mem::take(&mut schedule.dead)] {
            outcomes.push(PartitionOutcomes { partition: read.partition, span: read.span, runs });
        }
        Some(schedule)
    }

    /// `reply` is `None` if it is lost, or its outcomes could not be stored.
    pub(super) fn on_read_ended(
        &mut self,
        view: View<'_>,
        number: u32,
        ticket: Ticket,
        mut reply: Option<KeysReply>,
        schedule: &Schedule,
    ) {
        if !self.is_reading(number, ticket) {
            return;
        }
        if let Some(KeysReply::Keys(keys)) = &mut reply
            && self.timing.as_ref().is_some_and(|timing| !timing.is_ordered)
        {
            for record in &mut keys.records {
                record.hash = None;
            }
        }
        let mut has_news = false;
        self.change(view, number, |partition, state| {
            partition.reading = None;
            match &reply {
                Some(KeysReply::Keys(keys)) if partition.lookahead.admit(keys, schedule, state) => {
                    partition.failures = 0;
                    has_news = true;
                }
                Some(KeysReply::NoSession) => has_news = true,
                Some(KeysReply::Keys(_) | KeysReply::Unreadable) | None => {
                    probe!("share: a failed read of keys stops a partition");
                    partition.failures = partition.failures.saturating_add(1);
                    partition.read_at = state.step.now.plus(READ_RETRY);
                }
            }
        });
        self.has_news |= has_news;
    }

    /// Applies all renewals of `settlement` and returns all its ends of locks, or does neither.
    pub(super) fn settle(
        &mut self,
        view: View<'_>,
        request: &SettleInOrder,
        settlement: &Settlement,
    ) -> Result<Ends, NotHeld> {
        let stored = view.partition(settlement.partition).ok_or(NotHeld)?;
        let locks = stored_locks(view).of(stored.span);
        let mut ends = Ends::new();
        let mut renewals = Vec::new();
        for &item in &settlement.items {
            let mut held: Vec<(LockPlace, &Lock)> = locks.within(item.start..item.end).collect();
            held.retain(|(_, lock)| may_settle(request, item.action, lock));
            if item.action == Action::Renew {
                held.retain(|(place, lock)| !self.deadlines.has_run_out(*place, lock, view.step.now));
            }
            check_complete(view, settlement.partition, stored.state.start, item, &held)?;
            if item.action == Action::Renew {
                renewals.append(&mut held);
            }
            for (place, lock) in held {
                probe!("share: a lock from before a split is settled", place.span != stored.span);
                let outcome = outcome_of(item.action, lock.deliveries, view.step.rules);
                ends.insert(place, LockEnd { claim: lock.claim(), outcome });
            }
        }
        for (place, lock) in renewals {
            self.deadlines.renew(place, lock, view.step);
            self.turns.on_renewed(Leaver::of(&lock.holder), view.step.now);
        }
        self.restart_backoffs(view, &ends);
        Ok(ends)
    }

    /// Has a new backoff follow each of the `ends` that is a failed delivery.
    fn restart_backoffs(&mut self, view: View<'_>, ends: &Ends) {
        for (place, end) in ends {
            if !matches!(end.outcome, Some(RunState::Available { .. })) {
                continue;
            }
            if let Some(lock) = stored_locks(view).get(*place)
                && view.step.rules.is_spent(lock.deliveries)
                && let Some(since) = self.deadlines.since(*place, lock)
            {
                let rest_end = view.step.now.plus(view.step.now.since(since));
                self.retries_rest_until = self.retries_rest_until.max(rest_end);
            }
            for inside in view.topic.partitions_in(place.span) {
                if let Some(partition) = self.partitions.get_mut(&inside.number) {
                    partition.lookahead.forget_backoff(place.offset);
                }
            }
        }
    }

    /// The ends of all locks with this claim, which count as no delivery.
    pub(super) fn withdraw(view: View<'_>, claim: Claim) -> Ends {
        let claimed = stored_locks(view).iter().filter(|(_, lock)| lock.claim() == claim);
        claimed.map(|(place, _)| (place, LockEnd { claim, outcome: None })).collect()
    }

    /// A proposal to end these locks is over. Each is given with the hash of its key.
    pub(super) fn on_locks_ended(
        &mut self,
        view: View<'_>,
        ended: &[(LockPlace, Option<u64>)],
        is_stored: bool,
    ) {
        for of_span in ended.chunk_by(|(a, _), (b, _)| a.span == b.span) {
            if is_stored {
                for (place, _) in of_span {
                    self.deadlines.on_ended(*place);
                }
            }
            for number in view.topic.partitions_in(of_span[0].0.span).map(|partition| partition.number) {
                self.refresh(view, number, |lookahead, state| {
                    for (place, key) in of_span {
                        lookahead.on_lock_ended(place.offset, *key, state);
                    }
                });
            }
        }
    }

    /// The dead letters of these runs may be written.
    pub(super) fn on_dead_records_finished(&mut self, view: View<'_>, number: u32, runs: &[Run]) {
        self.refresh(view, number, |lookahead, state| {
            for run in runs {
                lookahead.refresh_blocked(run.start..run.end, state);
            }
        });
    }

    /// See [`leader::on_unlocked`](super::leader::on_unlocked).
    pub(super) fn on_unlocked(&mut self, view: View<'_>, offsets: &[(u32, Range<u64>)]) {
        for of_partition in offsets.chunk_by(|(a, _), (b, _)| a == b) {
            self.refresh(view, of_partition[0].0, |lookahead, state| {
                for (_, offsets) in of_partition {
                    lookahead.refresh_blocked(offsets.clone(), state);
                    lookahead.refresh_scheduled(offsets.clone(), state);
                }
            });
        }
    }

    /// A record that was ready before is news too, because the limit on locks may have held it back.
    fn refresh(&mut self, view: View<'_>, number: u32, work: impl FnOnce(&mut Lookahead, &State<'_>)) {
        self.change(view, number, |partition, state| work(&mut partition.lookahead, state));
        self.has_news |= self.partitions.get(&number).is_some_and(|it| it.lookahead.ready() > 0);
    }

    /// Returns the ends of the locks that have timed out. [`Self::is_timing_out`] is then set, unless there are none.
    pub(super) fn sweep(&mut self, view: View<'_>) -> Ends {
        let now = view.step.now;
        self.members.retain(|_, fetched_at| now.since(*fetched_at) < MEMBER_MEMORY);
        let has_delayed = self.partitions.values().any(|partition| partition.lookahead.delayed() > 0);
        if !has_delayed && self.fetched_at.is_some_and(|at| now.since(at) >= IDLE_TIMEOUT) {
            self.fetched_at = None;
            self.partitions.retain(|_, partition| {
                partition.forget_keys();
                partition.lookahead.has_backoffs()
            });
            self.sleepers.clear();
        }
        for number in Vec::from_iter(self.partitions.keys().copied()) {
            self.refresh(view, number, Lookahead::sweep);
        }
        self.turns.sweep(stored_locks(view), now);
        let run_out = self.deadlines.sweep(stored_locks(view), view.step);
        if self.is_timing_out {
            return Ends::new();
        }
        self.is_timing_out = !run_out.is_empty();
        let end_of = |lock: &Lock| LockEnd {
            claim: lock.claim(),
            outcome: Some(view.step.rules.released(lock.deliveries)),
        };
        let first = run_out.into_iter().take(RECORDS_PER_CALL_MAX as usize);
        let ends: Ends = first.map(|(place, lock)| (place, end_of(lock))).collect();
        self.restart_backoffs(view, &ends);
        ends
    }

    /// Adds the records that no member could fetch now.
    pub(in crate::share_groups) fn add_in_flight(&self, view: View<'_>, in_flight: &mut InFlight) {
        for (&number, partition @ Partition { span, lookahead, .. }) in &self.partitions {
            // The look-ahead of an unordered group includes its locked records.
            let offsets = in_flight.offsets.entry(span.start()).or_default();
            *offsets = (*offsets).max(lookahead.len() - lookahead.ready() - lookahead.delayed());
            if self.timing.is_some() {
                in_flight.delayed.insert(span.start(), self.delayed_in(view, number, partition));
            }
        }
        let delivered =
            stored_locks(view).iter().filter_map(|(place, lock)| self.deadlines.since(place, lock));
        in_flight.delivered_at = in_flight.delivered_at.max(delivered.max());
    }

    /// Adds what a group with a delay reports of it.
    pub(in crate::share_groups) fn add_delay(&self, view: View<'_>, details: &mut Details) {
        if self.timing.is_none() {
            return;
        }
        let mut status = DelayStatus::default();
        for row in &mut details.status.partitions {
            row.is_full = row.locked >= view.locks_max;
            let Some(partition) = self.partitions.get(&row.partition) else { continue };
            let lookahead = &partition.lookahead;
            status.waiting += self.delayed_in(view, row.partition, partition);
            status.next_due = status.next_due.into_iter().chain(lookahead.first_time()).min();
            if partition.failures >= FAILURES_REPORTED_MIN
                && let Some(stored) = view.partition(row.partition)
            {
                let offset = lookahead.next_to_read(stored.state);
                status.unreadable.get_or_insert(Unreadable { partition: row.partition, offset });
            }
        }
        let read_and_waiting: u64 = self.partitions.values().map(|it| it.lookahead.delayed()).sum();
        let is_stopped = self.partitions.values().any(|it| it.lacks_room && it.lookahead.ready() == 0);
        status.is_holding_back = is_stopped && 2 * read_and_waiting > self.records();
        details.delay = Some(status);
    }

    /// The records that wait for their time. Under a fixed delay, most of them are not read yet.
    fn delayed_in(&self, view: View<'_>, number: u32, partition: &Partition) -> u64 {
        let Partition { span, lookahead, arrivals, .. } = partition;
        let Some(stored) = view.partition(number).filter(|stored| stored.span == *span) else { return 0 };
        let mut first = lookahead.next_to_read(stored.state);
        if lookahead.rest_due() <= view.step.reached {
            let delay = self.timing.as_ref().map_or(Duration::ZERO, Timing::fixed_delay);
            first = first.max(arrivals.first_within(delay, view.step.now));
        }
        lookahead.delayed() + arrivals.end().saturating_sub(first)
    }
}

impl Partition {
    fn new(span: KeySpan, now: Instant) -> Self {
        Self {
            span,
            lookahead: Lookahead::default(),
            turn: 0,
            stored: 0,
            reading: None,
            read_at: now,
            failures: 0,
            lacks_room: false,
            arrivals: Arrivals::default(),
        }
    }

    fn forget_keys(&mut self) {
        self.reading = None;
        self.failures = 0;
        self.lacks_room = false;
        self.lookahead.forget_keys();
    }

    /// Including those that are being read.
    fn records(&self) -> u64 {
        self.lookahead.len() + self.reading.map_or(0, |reading| reading.count_max)
    }

    /// Takes the fetch's share of the ready records. A fetch that took them all would hold their keys while it works
    /// through them one by one, and the other members would have nothing to do.
    fn grant(
        &mut self,
        readable: Readable,
        state: &State<'_>,
        locks_max: u64,
        visit: &mut Visit<'_>,
    ) -> Vec<RecordToLock> {
        let locked = state.locks.len() as u64
            + state.memory_locks.map_or(0, Locks::locked)
            + self.lookahead.granting();
        let share = (self.lookahead.ready() + locked).div_ceil(visit.members);
        let acquired = &mut visit.result.acquired;
        let may_retry = visit.may_retry && locked < locks_max;
        let is_alone = visit.request.may_be_alone && acquired.grants.is_empty() && visit.records_left > 0;
        if may_retry
            && is_alone
            && let Some(record) = self.lookahead.next_spent(readable.end, state)
            && add_grant(&mut acquired.grants, readable.partition, record)
        {
            self.lookahead.begin_grant(record.offset);
            acquired.is_alone = true;
            acquired.has_more |= self.lookahead.ready() > 0;
            visit.records_left = 0;
            visit.has_retried = true;
            return vec![record];
        }
        acquired.has_more |=
            may_retry && !is_alone && self.lookahead.ready() > self.lookahead.ready_unspent();
        let mut records = Vec::new();
        while locked + (records.len() as u64) < locks_max
            && let Some(record) = self.lookahead.first_ready(readable.end, state)
        {
            let is_last = record.deliveries >= state.step.rules.delivery_limit;
            let may_be_alone = visit.request.may_be_alone && acquired.grants.is_empty();
            let is_full = visit.records_left == 0 || records.len() as u64 >= share;
            if is_full
                || (is_last && !may_be_alone)
                || !add_grant(&mut acquired.grants, readable.partition, record)
            {
                acquired.has_more = true;
                break;
            }
            self.lookahead.begin_grant(record.offset);
            records.push(record);
            acquired.is_alone = is_last;
            visit.records_left = if is_last { 0 } else { visit.records_left - 1 };
        }
        records
    }

    /// Has further keys read, unless the members' next fetches will find enough ready records.
    fn read_ahead(&mut self, readable: Readable, state: &State<'_>, locks_max: u64, visit: &mut Visit<'_>) {
        let acquire = visit.request;
        let demand = u64::from(acquire.records_max) * visit.members / acquire.partitions.len() as u64;
        let wanted = 2 * demand.clamp(1, locks_max);
        let start = self.lookahead.next_to_read(state.stored);
        self.lacks_room = false;
        if start >= readable.end {
            // Retention may have removed what could not be read.
            self.failures = 0;
        }
        if start >= readable.end || self.lookahead.ready_unspent() >= wanted {
            return;
        }
        if self.reading.is_some() || self.read_at > state.step.now || visit.reads_left == 0 {
            return;
        }
        let delay = visit.timing.as_ref().map(|timing| timing.delay.clone());
        let has_header = delay.as_ref().is_some_and(|delay| delay.header.is_some());
        // Headers are read even then, so that a bad one is found at once.
        let is_rest_early = self.lookahead.rest_due() > state.step.reached;
        if is_rest_early && !has_header {
            return;
        }
        let records = self.lookahead.len();
        let mut room = visit.memory_room.for_partition_with(records, visit.base_records);
        let mut end = readable.end;
        // The more records have turned out to wait, the further it is to the next that is due.
        let mut count_max =
            wanted.max(self.lookahead.delayed()).clamp(visit.base_records, RECORDS_PER_CALL_MAX);
        match state.stored.runs.last().filter(|last| start < last.end) {
            // These offsets already count toward the topic's limit, which must not keep a new leader from them.
            Some(last) => {
                end = end.min(last.end);
                count_max = RECORDS_PER_CALL_MAX;
            }
            None => room = room.min(visit.topic_room.for_partition_with(records, visit.base_records)),
        }
        if room < ROOM_MIN.min(end - start) {
            self.lacks_room = !is_rest_early;
            visit.result.lacks_room |= self.lacks_room && self.lookahead.ready() == 0;
            return;
        }
        let count_max = count_max.min(room).min(end - start);
        visit.memory_room.take(count_max);
        visit.topic_room.take(count_max);
        visit.reads_left -= 1;
        self.reading = Some(Reading { ticket: state.step.ticket, count_max });
        let request = ReadKeys {
            key: acquire.key.clone(),
            holder: acquire.holder.clone(),
            partition: readable.partition,
            span: self.span,
            start,
            end,
            count_max: count_max as u32,
            delay,
        };
        visit.result.reads.push(Read { request, failures: self.failures });
    }
}

/// Returns false if the record would need one grant too many.
fn add_grant(grants: &mut Vec<Grant>, partition: u32, record: RecordToLock) -> bool {
    let RecordToLock { offset, deliveries, .. } = record;
    if let Some(last) = grants.last_mut()
        && last.partition == partition
        && last.stretch.end == offset
        && last.stretch.deliveries == deliveries
    {
        last.stretch.end += 1;
    } else if grants.len() < GRANTS_MAX {
        grants.push(Grant { partition, stretch: Stretch { start: offset, end: offset + 1, deliveries } });
    } else {
        return false;
    }
    true
}

/// Whether `action` is meant for this lock, and not for an earlier one on the same record.
fn may_settle(request: &SettleInOrder, action: Action, lock: &Lock) -> bool {
    let LockHolder { user, member, session } = &*lock.holder;
    if *user != request.settle.holder.user || *member != request.settle.holder.member {
        return false;
    }
    if *session == request.next_claim.session {
        return lock.number < request.next_claim.number;
    }
    // The member has reconnected since its fetch.
    match action {
        Action::Gap | Action::Accept | Action::Reject | Action::Renew => true,
        // After the first attempt, the record may have gone to the member's next session.
        Action::Release => !request.is_repeat,
        Action::Return | Action::Hole => false,
    }
}

/// A client must hold all the offsets of `item`. Those below `start` are finished, and so can be ignored.
fn check_complete(
    view: View<'_>,
    partition: u32,
    start: u64,
    item: Item,
    held: &[(LockPlace, &Lock)],
) -> Result<(), NotHeld> {
    if matches!(item.action, Action::Return | Action::Hole) || held.len() as u64 == item.end - item.start {
        return Ok(());
    }
    let first_unfinished = start.clamp(item.start, item.end);
    let held_unfinished = held.iter().filter(|(place, _)| place.offset >= first_unfinished).count() as u64;
    let lacks_unfinished = held_unfinished < item.end - first_unfinished;
    // A worker that renews must learn that its key has gone on without it.
    if lacks_unfinished || item.action == Action::Renew || view.may_name_other_half(partition, start, item) {
        return Err(NotHeld);
    }
    Ok(())
}

fn outcome_of(action: Action, deliveries: u16, rules: Rules) -> Option<RunState> {
    match action {
        Action::Gap | Action::Accept | Action::Hole => Some(RunState::Finished),
        Action::Release => Some(rules.released(deliveries)),
        Action::Reject => Some(RunState::Dead { deliveries, cause: DeadCause::Rejected }),
        Action::Return | Action::Renew => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_key_leaves_room_for_other_partitions_and_those_for_other_groups() {
        let mut room = Room { free: 131_072, used: 0 };
        room.take(room.for_partition_with(0, 256));
        assert!(room.used > 100_000);
        assert_eq!(room.for_partition_with(room.used, 256), 0);
        assert_eq!(room.for_partition_with(0, 256), 256);
        for _ in 0..1000 {
            room.take(room.for_partition_with(0, 256));
        }
        assert!(room.free > 13_000);
    }
}
