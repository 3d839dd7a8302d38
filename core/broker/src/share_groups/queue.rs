//! One share group on one topic, as the leader of its vnode sees it: which offsets a fetch gets, over all partitions.

use std::sync::Arc;

use metadata::vnode::{Chain, Live, PartitionOutcomes, Run, RunState, Runs, SharePartition};
use types::collections::{SharedSort, SortedMap};
use types::{GroupName, Instant, KeySpan, ResetEpoch};

use super::calls::{
    Acquire, Acquired, Action, GRANTS_MAX, Grant, Holder, Item, OldestLock, PartitionStatus, QueueStatus,
    Readable, Settlement, Stretch,
};
use super::locks::{Held, Locks, NotHeld, Step, Ticket};
use crate::kafka::fetch::start_of;
use crate::metadata::positions::InFlight;
use crate::probe::probe;

#[derive(Debug)]
pub(super) struct Queue {
    /// The topic's when the queue was opened. A later reset of the group ends all locks.
    pub(super) reset_epoch: ResetEpoch,
    partitions: SortedMap<u32, Partition>,
    /// Counts fetches. Of the partitions that have waited equally long, each begins at another.
    turn: u64,
}

#[derive(Debug)]
struct Partition {
    /// A split ends the locks, because their holders were given the keys of both halves.
    span: KeySpan,
    locks: Locks,
    /// The queue's turn when it last had offsets locked, or 0. A fetch begins with the lowest.
    turn: u64,
}

/// The replicated state of a group, and the circumstances of a change.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) topic: Live<'a>,
    pub(super) group: &'a GroupName,
    pub(super) step: Step,
    /// `share.partition.max.record.locks`.
    pub(super) locks_max: u64,
    /// `malachi.key.order`.
    pub(super) is_ordered: bool,
    /// The locks of an unordered group, while the look-ahead works for it.
    pub(super) unordered: Option<&'a Queue>,
}

/// One partition of a [`View`].
#[derive(Clone, Copy)]
pub(super) struct Stored<'a> {
    number: u32,
    pub(super) span: KeySpan,
    /// Its start has passed the expired offsets.
    pub(super) state: SharePartition<'a>,
    /// The start that is stored, which may not have.
    committed_start: u64,
}

impl Stored<'_> {
    /// Finishes the expired offsets. A dead one stays until its dead letter says that it is gone.
    pub(super) fn expired(&self, partition: u32) -> Option<PartitionOutcomes> {
        let first_dead = self.state.runs.dead().next().map_or(u64::MAX, |run| run.start);
        let run = Run {
            start: self.committed_start,
            end: self.state.start.min(first_dead),
            state: RunState::Finished,
        };
        (run.start < run.end).then(|| PartitionOutcomes { partition, span: self.span, runs: vec![run] })
    }

    /// The offsets below the last run that are neither finished nor expired.
    pub(super) fn unfinished(&self) -> u64 {
        let end = self.state.runs.last().map_or(0, |last| last.end);
        end.saturating_sub(self.state.start) - self.state.runs.counts_from(self.state.start).finished
    }
}

impl<'a> View<'a> {
    pub(super) fn partition(self, number: u32) -> Option<Stored<'a>> {
        let chain = self.topic.chain(number)?;
        let committed = self.topic.share_partition(self.group, number)?;
        let state = SharePartition { start: committed.start.max(start_of(self.topic, chain)), ..committed };
        Some(Stored { number, span: chain.span(), state, committed_start: committed.start })
    }

    /// Whether an acknowledgement below `start` may be for a record that a split has moved to another partition. This
    /// one has passed that offset as a hole. To ignore it would confirm a record that is yet to be delivered there.
    pub(super) fn may_name_other_half(self, number: u32, start: u64, item: Item) -> bool {
        if item.start >= start || matches!(item.action, Action::Gap | Action::Return | Action::Hole) {
            return false;
        }
        let end = item.end.min(start);
        let mut links = self.topic.chain(number).into_iter().flat_map(Chain::links);
        links.any(|link| link.is_shared && link.base < end && link.end.is_none_or(|it| item.start < it))
    }
}

/// What one fetch could get. The counts of the stretches are those of the earlier deliveries.
#[derive(Default)]
struct Candidates {
    /// Records that have one delivery left.
    last: Vec<Grant>,
    /// The other offsets below the frontiers.
    again: Vec<Grant>,
    new: Vec<Grant>,
}

/// The result of [`Queue::acquire`].
#[derive(Default)]
pub(super) struct Acquisition {
    pub(super) acquired: Acquired,
    /// The offsets that retention has removed before the group finished them.
    pub(super) expired: Vec<PartitionOutcomes>,
    /// Whether only the topic's limit has withheld new offsets.
    pub(super) lacks_room: bool,
}

impl Queue {
    /// A queue without locks is dropped, so a slow worker may meet a new one each time. `random` keeps it from always
    /// beginning at the same partition.
    pub(super) fn new(reset_epoch: ResetEpoch, random: u32) -> Self {
        Self { reset_epoch, partitions: SortedMap::new(), turn: random.into() }
    }

    /// The partition's locks, brought up to date with the replicated state.
    fn locks(&mut self, number: u32, stored: Stored<'_>, step: Step) -> &mut Locks {
        if self.partitions.get(&number).is_some_and(|it| it.span != stored.span) {
            probe!("share: a split ends the locks of a partition");
            self.partitions.remove(&number);
        }
        let open = || Partition {
            span: stored.span,
            locks: Locks::new(stored.state, step.now, step.rules),
            turn: 0,
        };
        let locks = &mut self.partitions.entry(number).or_insert_with(open).locks;
        locks.prune(stored.state.start, step.now);
        locks
    }

    /// Locks offsets, of which at most `room` are new.
    pub(super) fn acquire(&mut self, view: View<'_>, request: &Acquire, room: u64) -> Acquisition {
        let mut result = Acquisition::default();
        let candidates = self.find_candidates(view, request, &mut result);
        let offered = count(&candidates.last) + count(&candidates.again) + count(&candidates.new).min(room);
        result.lacks_room = room == 0 && !candidates.new.is_empty();
        let mut grants = Vec::new();
        let mut wanted = u64::from(request.records_max);
        if request.may_be_alone && !candidates.last.is_empty() {
            result.acquired.is_alone = take(&candidates.last, wanted.min(1), &mut grants) > 0;
        } else {
            wanted -= take(&candidates.again, wanted, &mut grants);
            take(&candidates.new, wanted.min(room), &mut grants);
        }
        self.lock(&grants, &request.holder, view.step);
        grants.shared_sort_by_key(|grant| (grant.partition, grant.stretch.start));
        result.acquired.has_more = offered > count(&grants);
        result.acquired.grants = grants;
        result
    }

    /// Brings the locks of the partitions up to date, for a fetch whose offsets the look-ahead chooses.
    pub(super) fn open(&mut self, view: View<'_>, partitions: &[Readable]) {
        for stored in partitions.iter().filter_map(|readable| view.partition(readable.partition)) {
            self.locks(stored.number, stored, view.step);
        }
    }

    /// `None` if the partition is not open.
    pub(super) fn locks_of(&self, stored: Stored<'_>) -> Option<&Locks> {
        self.partitions.get(&stored.number).filter(|it| it.span == stored.span).map(|it| &it.locks)
    }

    /// The offsets must be free, in partitions that were opened in this step.
    pub(super) fn lock(&mut self, grants: &[Grant], holder: &Holder, step: Step) {
        let holder = Arc::new(holder.clone());
        for grant in grants {
            let partition = self.partitions.get_mut(&grant.partition).expect("a candidate has its locks");
            partition.locks.lock(grant.stretch, &holder, step);
            partition.turn = self.turn;
        }
    }

    fn find_candidates(&mut self, view: View<'_>, request: &Acquire, result: &mut Acquisition) -> Candidates {
        let mut candidates = Candidates::default();
        self.turn += 1;
        let last_turn = |partition| self.partitions.get(&partition).map_or(0, |known| known.turn);
        for readable in in_turn(&request.partitions, self.turn, last_turn) {
            let partition = readable.partition;
            let Some(stored) = view.partition(partition).filter(|it| it.span == readable.span) else {
                result.acquired.stale.push(partition);
                continue;
            };
            result.expired.extend(stored.expired(partition));
            let free = self.locks(partition, stored, view.step).free(stored.state);
            for stretch in free.stretches.into_iter().filter(|it| it.start < readable.end) {
                let is_last = stretch.deliveries.saturating_add(1) >= view.step.rules.delivery_limit;
                let list = if is_last { &mut candidates.last } else { &mut candidates.again };
                list.push(Grant {
                    partition,
                    stretch: Stretch { end: stretch.end.min(readable.end), ..stretch },
                });
            }
            let room = view.locks_max.saturating_sub(free.unfinished);
            let end = readable.end.min(free.frontier.saturating_add(room));
            if free.frontier < end {
                let stretch = Stretch { start: free.frontier, end, deliveries: 0 };
                candidates.new.push(Grant { partition, stretch });
            }
        }
        result.expired.shared_sort_by_key(|it| it.partition);
        candidates
    }

    /// Returns the outcomes to store under the step's ticket. There may be none.
    pub(super) fn settle(
        &mut self,
        view: View<'_>,
        holder: &Holder,
        settlement: &Settlement,
    ) -> Result<PartitionOutcomes, NotHeld> {
        let partition = settlement.partition;
        let stored = view.partition(partition).ok_or(NotHeld)?;
        if settlement.span.is_some_and(|span| span != stored.span) {
            return Err(NotHeld);
        }
        if settlement.items.iter().any(|item| view.may_name_other_half(partition, stored.state.start, *item))
        {
            return Err(NotHeld);
        }
        let locks = self.locks(partition, stored, view.step);
        let runs = locks.settle(stored.state.start, holder, &settlement.items, view.step)?;
        let runs = without_dead(runs, stored.state.runs);
        if runs.is_empty() {
            // No proposal follows, so nothing else would unlock the offsets that have turned out to be dead.
            locks.on_proposal_ended(view.step.ticket, view.step.now);
        }
        Ok(PartitionOutcomes { partition, span: stored.span, runs })
    }

    /// Releases the locks that `has_ended` selects, and returns the outcomes to store under the step's ticket.
    pub(super) fn release(
        &mut self,
        view: View<'_>,
        has_ended: impl Fn(&Held) -> bool,
    ) -> Vec<PartitionOutcomes> {
        let in_use = self.partitions.iter().filter(|(_, it)| !it.locks.is_empty());
        let in_use: Vec<u32> = in_use.map(|(number, _)| *number).collect();
        let mut outcomes = Vec::new();
        for partition in in_use {
            let Some(stored) = view.partition(partition) else {
                self.partitions.remove(&partition);
                continue;
            };
            let runs = self.locks(partition, stored, view.step).release(&has_ended, view.step);
            if !runs.is_empty() {
                outcomes.push(PartitionOutcomes { partition, span: stored.span, runs });
            }
        }
        outcomes
    }

    pub(super) fn on_proposal_ended(&mut self, partition: u32, ticket: Ticket, now: Instant) {
        if let Some(partition) = self.partitions.get_mut(&partition) {
            partition.locks.on_proposal_ended(ticket, now);
        }
    }

    /// When the first lock times out.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.partitions.values().flat_map(|it| it.locks.held()).map(|(_, held)| held.until).min()
    }

    /// The number of offsets that are held, or whose outcomes are being stored.
    pub(super) fn locked(&self) -> u64 {
        self.partitions.values().map(|it| it.locks.locked()).sum()
    }

    pub(super) fn in_flight(&self) -> InFlight {
        let mut in_flight = InFlight::default();
        for Partition { span, locks, .. } in self.partitions.values().filter(|it| !it.locks.is_empty()) {
            in_flight.offsets.insert(span.start(), locks.locked() + locks.backing_off());
            let newest = locks.held().map(|(_, held)| held.since).max();
            in_flight.delivered_at = in_flight.delivered_at.max(newest);
        }
        in_flight
    }

    /// Fills in the partitions and the oldest lock.
    pub(super) fn status(&mut self, view: View<'_>) -> QueueStatus {
        let mut status = QueueStatus::default();
        for partition in 0..view.topic.partition_count() as u32 {
            let Some(stored) = view.partition(partition) else { continue };
            let locks = self.locks(partition, stored, view.step);
            status.partitions.push(partition_status(partition, stored.state, locks, view.locks_max));
            let Some((offsets, held)) = locks.held().min_by_key(|(_, held)| held.since) else { continue };
            let held_ms = view.step.now.since(held.since).as_millis() as u64;
            if status.oldest_lock.as_ref().is_none_or(|oldest| oldest.held_ms < held_ms) {
                let holder = Holder::clone(&held.holder);
                status.oldest_lock = Some(OldestLock { holder, partition, offset: offsets.start, held_ms });
            }
        }
        status
    }
}

/// A hole may reach over a dead offset whose record is gone. Only its dead letter may finish that.
fn without_dead(outcomes: Vec<Run>, stored: &Runs) -> Vec<Run> {
    if stored.dead().next().is_none() {
        return outcomes;
    }
    let mut kept = Vec::new();
    for mut rest in outcomes {
        let overlapping = stored.ending_after(rest.start).take_while(move |run| run.start < rest.end);
        for dead in overlapping.filter(|run| matches!(run.state, RunState::Dead { .. })) {
            kept.push(Run { end: dead.start, ..rest });
            rest.start = dead.end;
        }
        kept.push(rest);
    }
    kept.retain(|run| run.start < run.end);
    kept
}

fn partition_status(
    partition: u32,
    stored: SharePartition<'_>,
    locks: &Locks,
    locks_max: u64,
) -> PartitionStatus {
    let free = locks.free(stored);
    PartitionStatus {
        frontier: free.frontier,
        locked: locks.locked(),
        backing_off: locks.backing_off(),
        is_full: free.unfinished >= locks_max,
        ..stored_status(partition, stored)
    }
}

/// What follows from the start and the runs alone.
pub(super) fn stored_status(partition: u32, stored: SharePartition<'_>) -> PartitionStatus {
    let counts = stored.runs.counts_from(stored.start);
    PartitionStatus {
        partition,
        start: stored.start,
        frontier: stored.runs.last().map_or(0, |last| last.end).max(stored.start),
        finished: counts.finished,
        redeliveries: counts.available,
        dead: counts.dead,
        ..PartitionStatus::default()
    }
}

/// Puts the partitions first that have waited longest, by the `last_turn` in which each had offsets locked. A rotation
/// alone could stay in step with a worker that asks two brokers in turn, for different partitions.
pub(super) fn in_turn(partitions: &[Readable], turn: u64, last_turn: impl Fn(u32) -> u64) -> Vec<Readable> {
    let mut ordered = partitions.to_vec();
    ordered.rotate_left((turn % partitions.len().max(1) as u64) as usize);
    ordered.shared_sort_by_key(|readable| last_turn(readable.partition));
    ordered
}

/// Adds the first `wanted` offsets of `candidates` to `grants`, each with its next delivery count. Returns how many.
fn take(candidates: &[Grant], wanted: u64, grants: &mut Vec<Grant>) -> u64 {
    let mut taken = 0;
    for &Grant { partition, stretch } in candidates {
        if taken == wanted || grants.len() == GRANTS_MAX {
            break;
        }
        let offsets = (stretch.end - stretch.start).min(wanted - taken);
        let deliveries = stretch.deliveries.saturating_add(1);
        let stretch = Stretch { start: stretch.start, end: stretch.start + offsets, deliveries };
        grants.push(Grant { partition, stretch });
        taken += offsets;
    }
    taken
}

pub(super) fn count(grants: &[Grant]) -> u64 {
    grants.iter().map(|grant| grant.stretch.end - grant.stretch.start).sum()
}

#[cfg(test)]
mod tests {
    use metadata::vnode::DeadCause;

    use super::*;

    #[test]
    fn hole_leaves_dead_offsets_to_their_dead_letters() {
        let dead = |start, end| Run {
            start,
            end,
            state: RunState::Dead { deliveries: 1, cause: DeadCause::Rejected },
        };
        let finished = |start, end| Run { start, end, state: RunState::Finished };
        let stored = [dead(0, 2), finished(3, 4), dead(5, 6), dead(8, 12)].into_iter().collect();
        assert_eq!(without_dead(vec![finished(1, 10)], &stored), [finished(2, 5), finished(6, 8)]);
    }
}
