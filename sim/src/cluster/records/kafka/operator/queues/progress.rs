//! The history of what the vnodes have stored for each queue, and what that means for one record.
//!
//! A record's offset may become known long after a group has passed it. So the states are kept, and are applied to
//! the records at the end of the run.
//!
//! `QUEUE-BOUND`: a partition has no more unfinished offsets than `share.partition.max.record.locks`. In an
//! ordered group, that limits its locks instead. Records that are redelivered or wait for their time come on top.

use metadata::vnode::{Claim, Live, LockPlace, Run, RunState};
use types::settings::SHARE_LOCKS;
use types::{GroupName, KeySpan, ResetEpoch};

use super::super::model::{Place, Stored, Write};
use super::{Checked, Queue, QueueId, queues};
use crate::cluster::world::World;
use crate::invariants::ensure;
use crate::invariants::queues::{Address, Lock, Point, State, Story};

/// A state of the vnode in which the queue's progress has changed. The topic is not in the trash.
pub(super) struct Snapshot {
    at: u64,
    stored: Stored,
    progress: Progress,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Progress {
    epoch: ResetEpoch,
    /// By number. Empty if the group has no row.
    partitions: Vec<PartitionProgress>,
    /// By offset.
    locks: Vec<LockId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LockId {
    place: LockPlace,
    claim: Claim,
}

#[derive(Debug, PartialEq, Eq)]
struct PartitionProgress {
    span: KeySpan,
    start: u64,
    /// The first offset that retention has left.
    log_start: u64,
    runs: Vec<Run>,
}

impl Progress {
    fn of(topic: Live<'_>, group: &GroupName) -> Self {
        let numbers = 0..topic.partition_count() as u32;
        let partitions = numbers.map_while(|number| PartitionProgress::of(topic, group, number)).collect();
        let stored = topic.share_locks(group).into_iter().flat_map(|locks| locks.iter());
        let mut locks = Vec::from_iter(stored.map(|(place, lock)| LockId { place, claim: lock.claim() }));
        locks.sort_by_key(|lock| lock.place.offset);
        Self { epoch: topic.vnode().last_reset(topic.id(), group), partitions, locks }
    }

    fn locks_at(&self, offset: u64) -> impl Iterator<Item = LockId> {
        let first = self.locks.partition_point(|lock| lock.place.offset < offset);
        self.locks[first..].iter().copied().take_while(move |lock| lock.place.offset == offset)
    }

    /// A lock from before a split counts in both halves.
    fn locks_on(&self, address: Address) -> impl Iterator<Item = LockId> {
        let span = self.partitions[address.partition as usize].span;
        self.locks_at(address.offset).filter(move |lock| lock.place.span.covers(span))
    }

    fn lock_count(&self, partition: &PartitionProgress) -> u64 {
        self.locks.iter().filter(|lock| lock.place.span.covers(partition.span)).count() as u64
    }

    /// The locks whose partition has split since they were granted.
    fn split_locks(&self) -> usize {
        let is_whole = |lock: &&LockId| self.partitions.iter().any(|it| it.span == lock.place.span);
        self.locks.iter().filter(|lock| !is_whole(lock)).count()
    }
}

impl PartitionProgress {
    fn of(topic: Live<'_>, group: &GroupName, number: u32) -> Option<Self> {
        let stored = topic.share_partition(group, number)?;
        let chain = topic.chain(number)?;
        let mut log_start = 0;
        for link in chain.links() {
            log_start = link.partition_offset(topic.start_of_keys(link.range.seq, chain.span()));
            if link.end.is_none_or(|end| log_start < end) {
                break;
            }
        }
        Some(Self {
            span: chain.span(),
            start: stored.start,
            log_start,
            runs: stored.runs.iter().copied().collect(),
        })
    }

    fn state_of(&self, offset: u64) -> State {
        let run = self.runs.iter().find(|run| (run.start..run.end).contains(&offset));
        match run.map(|run| run.state) {
            _ if offset < self.log_start => State::Expired,
            _ if offset < self.start => State::Finished,
            None => State::Available(0),
            Some(RunState::Available { deliveries }) => State::Available(deliveries),
            Some(RunState::Dead { deliveries, cause }) => State::Dead(deliveries, cause),
            Some(RunState::Finished) => State::Finished,
        }
    }

    /// The retained offsets below the last run's end that are not finished.
    fn unfinished(&self) -> u64 {
        let from = self.start.max(self.log_start);
        let width = self.runs.last().map_or(0, |last| last.end.saturating_sub(from));
        let finished = self.runs.iter().filter(|run| run.state == RunState::Finished);
        width - finished.map(|run| run.end.saturating_sub(run.start.max(from))).sum::<u64>()
    }

    fn has_dead_records(&self) -> bool {
        self.runs.iter().any(|run| matches!(run.state, RunState::Dead { .. }) && run.end > self.log_start)
    }
}

impl Queue {
    pub(super) fn has_had_row(&self) -> bool {
        self.snapshots.iter().any(|snapshot| !snapshot.progress.partitions.is_empty())
    }

    pub(super) fn has_dead_records(&self) -> bool {
        let newest = self.snapshots.last();
        newest.is_some_and(|it| it.progress.partitions.iter().any(PartitionProgress::has_dead_records))
    }

    pub(super) fn newest_state(&self, write: &Write, place: Place) -> State {
        self.snapshots.last().map_or(State::NoRow, |it| self.point(it, it.locate(write, place)).state)
    }

    /// Adds the record's state when it was sent, all later ones, and its locks.
    pub(super) fn add_history(&self, story: &mut Story, write: &Write, place: Place) {
        let first = self.snapshots.partition_point(|it| it.at < write.sent_at).saturating_sub(1);
        // Those of `story.locks`. A lock may outlast the range of its record, and with it the record's address.
        let mut ids: Vec<LockId> = Vec::new();
        for snapshot in &self.snapshots[first..] {
            let address = snapshot.locate(write, place);
            story.add_point(self.point(snapshot, address));
            for (id, lock) in ids.iter().zip(&mut story.locks) {
                if lock.until == u64::MAX && !snapshot.progress.locks_at(id.place.offset).any(|it| it == *id)
                {
                    lock.until = snapshot.at;
                }
            }
            let Ok(address) = address else { continue };
            for id in snapshot.progress.locks_on(address) {
                if !ids.contains(&id) {
                    ids.push(id);
                    story.locks.push(Lock { from: snapshot.at, until: u64::MAX });
                }
            }
        }
    }

    fn point(&self, snapshot: &Snapshot, address: Result<Address, State>) -> Point {
        let point = Point { at: snapshot.at, epoch: snapshot.progress.epoch, ..Point::default() };
        let address = match address {
            Ok(address) => address,
            Err(state) => return Point { state, ..point },
        };
        let progress = &snapshot.progress.partitions[address.partition as usize];
        let is_below_chosen_start =
            self.chosen_starts.iter().any(|chosen| address.offset < *chosen && *chosen <= progress.start);
        Point { address, state: progress.state_of(address.offset), is_below_chosen_start, ..point }
    }
}

impl Snapshot {
    /// Returns the record's state instead if it has no address in this one.
    fn locate(&self, write: &Write, place: Place) -> Result<Address, State> {
        if self.progress.partitions.is_empty() {
            return Err(State::NoRow);
        }
        let topic = self.stored.vnode.resolve(self.stored.id).expect("no snapshot has a trashed topic");
        match address_of(topic, write, place) {
            Some(address) => Ok(address),
            None if topic.is_range_removed(place.range) => Err(State::Expired),
            // The record's range is yet to come.
            None => Err(State::Available(0)),
        }
    }
}

fn address_of(topic: Live<'_>, write: &Write, place: Place) -> Option<Address> {
    let partition = if topic.is_fixed() {
        place.range.0 as u32
    } else {
        let position = match write.record.key.as_deref() {
            Some(key) => topic.keyspace.position(topic.key_hash, key),
            None => topic.range(place.range)?.span.stored_position(topic.key_hash, None, place.offset),
        };
        let found = topic.row().partitions().find(|partition| partition.span.contains(position));
        found.expect("the partitions cover the keyspace").number
    };
    let link = topic.chain(partition)?.link(place.range)?;
    Some(Address { partition, offset: link.partition_offset(place.offset) })
}

impl World {
    pub(super) fn observe_progress(&mut self, id: QueueId, stored: &Stored) -> Checked {
        let Ok(topic) = stored.vnode.resolve(stored.id) else { return Ok(()) };
        let group = &queues(self).groups[id.group];
        let progress = Progress::of(topic, &group.name);
        let none = Progress::default();
        let newest = queues(self).by_id.get(&id).and_then(|queue| queue.snapshots.last());
        let before = newest.map_or(&none, |snapshot| &snapshot.progress);
        if progress == *before {
            return Ok(());
        }
        self.clock.log(|| format!("{id:?} has {progress:?}"));
        let is_reset = progress.epoch != before.epoch;
        let keeps_row = progress.partitions.len() >= before.partitions.len();
        ensure(if is_reset { group.may_be_reset } else { keeps_row }, "QUEUE-LOST", || {
            format!("nobody has reset {id:?}, but {progress:?} follows {before:?}")
        })?;
        let redelivered = queues(self).by_id.get(&id).map_or(0, |queue| queue.redelivered().count() as u64);
        for partition in progress.partitions.iter().filter(|_| group.is_ordered() || !group.has_delay()) {
            let count = if group.is_ordered() {
                progress.lock_count(partition)
            } else {
                partition.unfinished().saturating_sub(redelivered)
            };
            ensure(count <= group.highest(SHARE_LOCKS), "QUEUE-BOUND", || {
                format!("a partition of {id:?} has {count} offsets that count as locks: {progress:?}")
            })?;
        }
        if progress.partitions.len() > before.partitions.len() {
            self.summary.ordered_locks_split += progress.split_locks() as u64;
        }
        if is_reset {
            let now = self.clock.now;
            self.queues_mut().queue(id).resets.push(now);
            self.summary.share_resets += 1;
        }
        let snapshot = Snapshot { at: self.clock.now, stored: stored.clone(), progress };
        self.queues_mut().queue(id).snapshots.push(snapshot);
        Ok(())
    }
}
