//! What is stored for a transactional id, and the rules by which it changes.
//!
//! ```text
//! Empty ─add─▶ Open ─end, timeout, init─▶ Ending ─all markers durable─▶ Ended ─add─▶ Open
//! ```
//!
//! Nothing here depends on a connection, so another process can commit with a saved producer id and epoch.

use std::sync::Arc;

use peer::message::transaction::{Marker, Part};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, GroupName, ProducerEpoch, ProducerId, TopicId, TopicName, WallTime, limits};

use crate::api::kafka::transactions::{Description, Error, Producer};

/// Kafka's epochs have 15 bits, and a marker may need one more than its batches.
pub(crate) const EPOCH_MAX: ProducerEpoch = ProducerEpoch(32_766);
/// Estimated memory of an id without a transaction, of a topic or group with its name, and of a partition.
pub(crate) const ID_BYTES: usize = 1536;
const NAME_BYTES: usize = 512;
const PARTITION_BYTES: usize = 48;
/// Of one transaction, whose row is written whole.
const PARTS_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub(crate) struct Row {
    /// The first user, who pays for the memory. An administrator who fences the id must not lock it out.
    pub(crate) owner: Arc<str>,
    /// The user of the current producer.
    pub(crate) user: Arc<str>,
    pub(crate) producer: Producer,
    /// What the same process had before, and may repeat a request with until the next transaction begins.
    previous: Option<Producer>,
    /// The last producer id whose epochs ran out.
    pub(crate) retired: Option<ProducerId>,
    pub(crate) timeout_ms: u32,
    pub(crate) state: State,
    /// Of the latest transaction.
    pub(crate) number: u64,
    /// The number of the latest aborted one.
    last_abort: u64,
    pub(crate) started_at: WallTime,
    pub(crate) used_at: WallTime,
    pub(crate) topics: SortedMap<TopicId, (TopicName, SortedSet<Part>)>,
    /// The groups that may send offsets without adding themselves.
    groups: SortedSet<GroupName>,
    parts_bytes: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum State {
    Empty = 0,
    Open = 1,
    Ending(Marker) = 2,
    Ended { is_commit: bool } = 3,
}

/// The circumstances of one change.
pub(crate) struct Step {
    pub(crate) now: WallTime,
    pub(crate) random: u64,
    /// The bytes by which the row may grow.
    pub(crate) room: usize,
    pub(crate) has_changed: bool,
}

impl Step {
    /// A positive id that names the same coordinator topic as `hash`.
    fn new_producer(&self, hash: u64) -> Producer {
        let topics = u64::from(limits::COORDINATOR_TOPICS);
        let id = ((self.random >> 1) | ProducerId::TRANSACTIONAL) / topics * topics + hash % topics;
        Producer { id: ProducerId(id), epoch: ProducerEpoch(0) }
    }
}

impl Row {
    /// `previous` is what the producer had before its id expired.
    pub(crate) fn new(
        step: &Step,
        hash: u32,
        user: &Arc<str>,
        timeout_ms: u32,
        previous: Option<Producer>,
    ) -> Self {
        Self {
            owner: user.clone(),
            user: user.clone(),
            producer: step.new_producer(hash.into()),
            previous,
            retired: None,
            timeout_ms,
            state: State::Empty,
            number: 0,
            last_abort: 0,
            started_at: step.now,
            used_at: step.now,
            topics: SortedMap::new(),
            groups: SortedSet::new(),
            parts_bytes: 0,
        }
    }

    /// Succeeds only once the last transaction has finished, because applications then read up to its end.
    pub(crate) fn init(
        &mut self,
        step: &mut Step,
        user: &Arc<str>,
        timeout_ms: u32,
        current: Option<Producer>,
    ) -> Result<(), Error> {
        let is_repeated = current.is_some() && current == self.previous;
        if !is_repeated && current.is_some_and(|it| it != self.producer) {
            return Err(Error::Fenced);
        }
        if self.state == State::Open {
            self.decide(step, false, true);
            self.previous = current;
        }
        self.check_finished()?;
        if !is_repeated {
            self.raise_epoch(step);
            (self.previous, self.state) = (current, State::Empty);
        }
        (self.user, self.timeout_ms, step.has_changed) = (user.clone(), timeout_ms, true);
        Ok(())
    }

    pub(crate) fn add_group(
        &mut self,
        step: &mut Step,
        by: Producer,
        group: &GroupName,
    ) -> Result<(), Error> {
        self.grow(step, by, if self.groups.contains(group) { 0 } else { NAME_BYTES + group.excess_bytes() })?;
        self.groups.insert(group.clone());
        Ok(())
    }

    pub(crate) fn add(
        &mut self,
        step: &mut Step,
        by: Producer,
        (topic, name): (TopicId, &TopicName),
        part: &Part,
    ) -> Result<(), Error> {
        let bytes = match part {
            _ if self.includes(topic, part) => 0,
            Part::Partition(_) => PARTITION_BYTES,
            Part::Offsets(group) => NAME_BYTES + group.excess_bytes(),
        };
        self.grow(step, by, bytes + if self.topics.contains_key(&topic) { 0 } else { NAME_BYTES })?;
        self.topics.entry(topic).or_insert_with(|| (name.clone(), SortedSet::new())).1.insert(part.clone());
        Ok(())
    }

    /// Checks that an earlier request has announced a write, as transaction version 1 demands.
    pub(crate) fn check_announced(&self, by: Producer, topic: TopicId, part: &Part) -> Result<(), Error> {
        self.check_producer(by)?;
        let has_group = matches!(part, Part::Offsets(group) if self.groups.contains(group));
        let is_announced = self.state == State::Open && (has_group || self.includes(topic, part));
        if is_announced { Ok(()) } else { Err(Error::InvalidState) }
    }

    pub(crate) fn includes(&self, topic: TopicId, part: &Part) -> bool {
        self.topics.get(&topic).is_some_and(|(_, parts)| parts.contains(part))
    }

    /// Begins a transaction unless one is open.
    fn grow(&mut self, step: &mut Step, by: Producer, bytes: usize) -> Result<(), Error> {
        self.check_producer(by)?;
        self.check_finished()?;
        if bytes > step.room || self.parts_bytes as usize + bytes > PARTS_BYTES_MAX {
            return Err(Error::Full);
        }
        if self.state != State::Open {
            // A forced recovery tells recent producers by their numbers.
            self.number = self.number.saturating_add(1).max(step.now.0);
            (self.state, self.started_at, self.previous) = (State::Open, step.now, None);
        }
        self.parts_bytes += bytes as u32;
        step.room -= bytes;
        step.has_changed |= bytes > 0;
        Ok(())
    }

    pub(crate) fn end(
        &mut self,
        step: &mut Step,
        by: Producer,
        is_commit: bool,
        raises_epoch: bool,
    ) -> Result<(), Error> {
        // Flink may repeat a commit in the older version. After an abort, the producer needs the new epoch.
        if self.previous == Some(by) && (raises_epoch || is_commit) {
            return match self.outcome() {
                Some(outcome) if outcome == is_commit => Ok(()),
                Some(true) => Err(Error::InvalidState),
                _ => Err(Error::Fenced),
            };
        }
        self.check_producer(by)?;
        if self.state == State::Open {
            self.decide(step, is_commit, raises_epoch);
        } else if raises_epoch && !is_commit {
            // The producer cannot know whether a batch that is still in flight will begin a transaction.
            self.check_finished()?;
            self.raise_epoch(step);
            self.state = State::Ended { is_commit };
        } else if raises_epoch || self.outcome() != Some(is_commit) {
            return Err(Error::InvalidState);
        }
        Ok(())
    }

    /// The producer must not take its later writes for part of this transaction, so it loses its epoch.
    pub(crate) fn time_out(&mut self, step: &mut Step) {
        self.decide(step, false, true);
    }

    /// An operator's abort, which the producer sees as a timeout. Repeating it changes nothing.
    pub(crate) fn abort(&mut self, step: &mut Step, number: u64) -> Result<(), Error> {
        if self.state == State::Open && self.number == number {
            self.time_out(step);
        }
        if number > 0 && self.last_abort == number { Ok(()) } else { Err(Error::NotFound) }
    }

    /// Makes a row safe whose later changes may be lost. An open transaction ends, because it may have more parts
    /// than the row lists. The id gets a new producer id, because any later epoch may have been used.
    pub(crate) fn recover(&mut self, has_commit_marker: bool, now: WallTime) {
        let random = (self.producer.id.0 ^ now.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut step = Step { now, random, room: 0, has_changed: false };
        if self.state == State::Open {
            self.decide(&mut step, has_commit_marker, false);
        }
        self.retired = Some(self.marker().map_or(self.producer.id, |it| it.producer));
        (self.producer, self.previous) = (step.new_producer(self.producer.id.0), None);
    }

    /// Whether a transaction is known to have committed. Those before the latest abort are forgotten.
    pub(crate) fn has_committed(&self, producer: ProducerId, number: u64) -> bool {
        let is_decided = number < self.number || number == self.number && self.state != State::Open;
        producer == self.producer.id && is_decided && self.last_abort < number
    }

    fn decide(&mut self, step: &mut Step, is_commit: bool, raises_epoch: bool) {
        if !is_commit {
            self.last_abort = self.number;
        }
        let epoch = ProducerEpoch(self.producer.epoch.0 + u32::from(raises_epoch));
        self.state =
            State::Ending(Marker { producer: self.producer.id, epoch, number: self.number, is_commit });
        step.has_changed = true;
        if raises_epoch {
            self.raise_epoch(step);
        }
    }

    fn raise_epoch(&mut self, step: &mut Step) {
        (self.previous, step.has_changed) = (Some(self.producer), true);
        if self.producer.epoch < EPOCH_MAX {
            self.producer.epoch.0 += 1;
        } else {
            (self.retired, self.producer) = (Some(self.producer.id), step.new_producer(self.producer.id.0));
        }
    }

    /// Records that all markers are durable.
    pub(crate) fn finish(&mut self, step: &mut Step) {
        self.state = State::Ended { is_commit: self.outcome().expect("markers follow a decision") };
        (self.topics, self.groups, self.parts_bytes) = Default::default();
        step.has_changed = true;
    }

    fn check_producer(&self, by: Producer) -> Result<(), Error> {
        if by == self.producer {
            return Ok(());
        }
        Err(if self.producer_ids().any(|id| id == by.id) { Error::Fenced } else { Error::UnknownProducer })
    }

    fn check_finished(&self) -> Result<(), Error> {
        if self.marker().is_some() { Err(Error::Concurrent) } else { Ok(()) }
    }

    pub(crate) fn marker(&self) -> Option<Marker> {
        if let State::Ending(marker) = self.state { Some(marker) } else { None }
    }

    /// Whether the latest transaction commits, if that is decided.
    fn outcome(&self) -> Option<bool> {
        match self.state {
            State::Empty | State::Open => None,
            State::Ending(Marker { is_commit, .. }) | State::Ended { is_commit } => Some(is_commit),
        }
    }

    pub(crate) fn producer_ids(&self) -> impl Iterator<Item = ProducerId> + use<> {
        self.retired.into_iter().chain([self.producer.id])
    }

    pub(crate) fn bytes(&self) -> usize {
        ID_BYTES + self.parts_bytes as usize
    }

    pub(crate) fn describe(&self, now: WallTime) -> Description {
        let (state, is_unfinished) = match self.state {
            State::Empty => ("Empty", false),
            State::Open => ("Ongoing", true),
            State::Ending(marker) => (if marker.is_commit { "PrepareCommit" } else { "PrepareAbort" }, true),
            State::Ended { is_commit } => (if is_commit { "CompleteCommit" } else { "CompleteAbort" }, false),
        };
        let started = is_unfinished.then_some((self.started_at, now.0.saturating_sub(self.started_at.0)));
        Description { state, producer: self.producer, timeout_ms: self.timeout_ms, started }
    }
}
