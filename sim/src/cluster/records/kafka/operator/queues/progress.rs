//! The history of what the vnodes have stored for each queue, and what that means for one record.
//!
//! A record's offset may become known long after a group has passed it. So the states are kept, and are applied to
//! the records at the end of the run.
//!
//! `QUEUE-BOUND`: a partition has no more unfinished offsets than `share.partition.max.record.locks`.

use metadata::vnode::{Live, Run, RunState};
use types::settings::SHARE_LOCKS;
use types::{GroupName, ResetEpoch};

use super::super::model::{Place, Stored, Write};
use super::{Checked, Queue, QueueId, queues};
use crate::cluster::world::World;
use crate::invariants::ensure;
use crate::invariants::queues::{Address, Point, State};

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
}

#[derive(Debug, PartialEq, Eq)]
struct PartitionProgress {
    start: u64,
    /// The first offset that retention has left.
    log_start: u64,
    runs: Vec<Run>,
}

impl Progress {
    fn of(topic: Live<'_>, group: &GroupName) -> Self {
        let numbers = 0..topic.partition_count() as u32;
        let partitions = numbers.map_while(|number| PartitionProgress::of(topic, group, number)).collect();
        Self { epoch: topic.vnode().last_reset(topic.id(), group), partitions }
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
        Some(Self { start: stored.start, log_start, runs: stored.runs.to_vec() })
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
        self.snapshots.last().map_or(State::NoRow, |snapshot| self.point(snapshot, write, place).state)
    }

    /// The record in the state in which it was sent, and in all later ones.
    pub(super) fn points(&self, write: &Write, place: Place) -> Vec<Point> {
        let first = self.snapshots.partition_point(|it| it.at < write.sent_at).saturating_sub(1);
        self.snapshots[first..].iter().map(|snapshot| self.point(snapshot, write, place)).collect()
    }

    fn point(&self, snapshot: &Snapshot, write: &Write, place: Place) -> Point {
        let Snapshot { at, stored, progress } = snapshot;
        let mut point = Point { at: *at, epoch: progress.epoch, ..Point::default() };
        if progress.partitions.is_empty() {
            return point;
        }
        let topic = stored.vnode.resolve(stored.id).expect("no snapshot has a trashed topic");
        let partition = partition_of(topic, write, place);
        let Some(link) = topic.chain(partition).and_then(|chain| chain.link(place.range)) else {
            // Otherwise the record's range is yet to come.
            point.state =
                if topic.is_range_removed(place.range) { State::Expired } else { State::Available(0) };
            return point;
        };
        let offset = link.partition_offset(place.offset);
        let progress = &progress.partitions[partition as usize];
        point.address = Address { partition, offset };
        point.state = progress.state_of(offset);
        point.is_below_chosen_start =
            self.chosen_starts.iter().any(|chosen| offset < *chosen && *chosen <= progress.start);
        point
    }
}

fn partition_of(topic: Live<'_>, write: &Write, place: Place) -> u32 {
    if topic.is_fixed() {
        return place.range.0 as u32;
    }
    let position = topic.keyspace.position(topic.key_hash, write.record.key.as_deref().unwrap_or_default());
    let found = topic.row().partitions().find(|partition| partition.span.contains(position));
    found.expect("the partitions cover the keyspace").number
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
        let unfinished = progress.partitions.iter().map(PartitionProgress::unfinished).max().unwrap_or(0);
        ensure(unfinished <= group.highest(SHARE_LOCKS), "QUEUE-BOUND", || {
            format!("a partition of {id:?} has {unfinished} unfinished offsets: {progress:?}")
        })?;
        self.summary.share_resets += u64::from(is_reset);
        let snapshot = Snapshot { at: self.clock.now, stored: stored.clone(), progress };
        self.queues_mut().queue(id).snapshots.push(snapshot);
        Ok(())
    }
}
