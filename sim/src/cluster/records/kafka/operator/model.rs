//! What was written, and which losses the operator has asked for.
//!
//! - `ONCE`: acknowledgements, reads and the disks all show a record at one offset, however late it is retried.
//! - `HOLE`: a key's records go oldest first. Compaction may also take those that have a successor.
//! - INV-1: an acknowledged record goes only for a reason that the operator has given.
//! - INV-3: readers get no record of a transaction that did not commit. If they get one, all are committed.
//!
//! A key has one writer, which has one request in flight. So the order of its records is that of their numbers.
//! A record without a key has no order.

use std::rc::Rc;

use bytes::Bytes;
use metadata::vnode::{self, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::record::Record;
use types::settings::{self, CLEANUP_POLICY, DELETE_RETENTION_MS, MIN_INSYNC_REPLICAS, REPLICAS};
use types::{Offset, RangeSeq, TopicId, TopicName, VnodeId};

use super::Checked;
use super::settings::{Asked, DEFAULT_FACTOR, TRASH_MS, is_age_limit};
use super::sizes::Sizes;
use crate::cluster::records::topic_name;
use crate::invariants::{Violation, ensure};

/// A record's number is the remainder of its timestamp, because a tombstone has no value.
pub(super) const NUMBERS: u64 = 10_000;

/// Whether readers must see a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visibility {
    Forbidden,
    Allowed,
    Required,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) range: RangeSeq,
    pub(super) offset: Offset,
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) topic: usize,
    pub(super) record: Record,
    pub(super) sent_at: u64,
    pub(super) visibility: Visibility,
    /// The records of its transaction, once that was asked to commit.
    pub(super) transaction: Vec<usize>,
    pub(super) place: Option<Place>,
}

#[derive(Default)]
pub(super) struct Topic {
    /// `None` before it is created and after it is purged.
    pub(super) stored: Option<Stored>,
    pub(super) asked: Asked,
    pub(super) may_have_policy: bool,
    /// The factors that reassignments have put in force. Asking for a lower one excuses no missing copy yet.
    assigned_factors: SortedSet<u64>,
    pub(super) may_be_deleted: bool,
    pub(super) may_be_purged: bool,
    /// The highest offset up to which each partition's records were to be deleted.
    pub(super) trims: SortedMap<u64, u64>,
    pub(super) sizes: Sizes,
    /// The records that the final read has found.
    pub(super) contents: SortedSet<usize>,
    histories: SortedMap<Sequence, Vec<usize>>,
}

/// The records of a topic that keep their order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sequence {
    Key(Bytes),
    /// One record without a key, by its number.
    Keyless(usize),
}

impl Sequence {
    pub(super) fn of(record: &Record, number: usize) -> Self {
        record.key.clone().map_or(Self::Keyless(number), Self::Key)
    }
}

/// A topic in the newest state of its vnode.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) id: TopicId,
    pub(super) group: VnodeId,
    pub(super) vnode: Rc<Vnode>,
}

impl Stored {
    pub(super) fn row(&self) -> &vnode::Topic {
        self.vnode.stored(self.id).expect("this state has the topic")
    }
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) topics: Vec<Topic>,
    pub(super) writes: Vec<Write>,
    /// Of the topics that no writer uses, which count toward a node's limit too.
    pub(super) other_sizes: SortedMap<TopicId, Sizes>,
    pub(super) cluster: Asked,
    pub(super) policies: Asked,
    pub(super) has_clock_steps: bool,
}

/// The factors of a topic's partitions, if any has an assignment. That changes the topic's own setting too.
fn assigned_factors(vnode: &Vnode, id: TopicId) -> Vec<u64> {
    if !vnode.has_assignments(id) {
        return Vec::new();
    }
    let own = vnode.stored(id).and_then(|row| row.settings.number(REPLICAS));
    let factors = vnode.ranges_of(id).filter_map(|(_, range)| match &range.assignment {
        Some(assignment) => Some(u64::from(assignment.current_factor())),
        None => own,
    });
    factors.collect()
}

/// Topics and their settings.
impl Model {
    pub(super) fn row(&self, topic: usize) -> Option<&vnode::Topic> {
        self.topics[topic].stored.as_ref().map(Stored::row)
    }

    pub(super) fn topics_where(&self, matches: impl Fn(&vnode::Topic) -> bool) -> Vec<usize> {
        (0..self.topics.len()).filter(|topic| self.row(*topic).is_some_and(&matches)).collect()
    }

    /// Returns whether the vnode has the topic's current state.
    pub(super) fn observe(
        &mut self,
        index: usize,
        group: VnodeId,
        vnode: &Rc<Vnode>,
    ) -> Result<bool, Violation> {
        let name = TopicName::new(topic_name(index).as_bytes()).expect("the name is valid");
        let topic = &self.topics[index];
        if topic.stored.as_ref().is_some_and(|stored| vnode.has_deleted(stored.id)) {
            let has_short_period = self.cluster.numbers(TRASH_MS).next().is_some();
            let has_left_trash = topic.may_be_deleted && (has_short_period || self.may_lack_room_for(index));
            ensure(topic.may_be_purged || has_left_trash, "INV-1", || format!("nobody purged {name:?}"))?;
            self.topics[index].stored = None;
        }
        // The source of a migration gives up the name first, but has the last changes until the target takes it.
        let was_last_owner = self.topics[index].stored.as_ref().is_some_and(|stored| stored.group == group);
        let Some((id, _)) = vnode.topics_named(&name).next().filter(|_| was_last_owner || vnode.owns(&name))
        else {
            return Ok(false);
        };
        let topic = &mut self.topics[index];
        topic.stored = Some(Stored { id, group, vnode: Rc::clone(vnode) });
        topic.sizes.observe(vnode, id);
        topic.assigned_factors.extend(assigned_factors(vnode, id));
        Ok(true)
    }

    /// The values that the topic or its policy may have had.
    fn chosen(&self, topic: usize, name: &'static str) -> impl Iterator<Item = u64> {
        let topic = &self.topics[topic];
        topic.asked.numbers(name).chain(self.policies.numbers(name).filter(|_| topic.may_have_policy))
    }

    pub(super) fn lowest_limit(&self, topic: usize, is_limit: impl Fn(&str) -> bool) -> Option<u64> {
        let names = settings::ALL.iter().map(|definition| definition.name).filter(|name| is_limit(name));
        names.flat_map(|name| self.chosen(topic, name).chain(self.cluster.numbers(name))).min()
    }

    /// The fewest copies that the operator has asked for, of a segment that has listed `width` replicas at once. A
    /// lowered default shrinks nothing, but holds for the segments that are opened under it.
    pub(super) fn lowest_factor(&self, topic: usize, width: usize) -> usize {
        let defaults = self.cluster.numbers(REPLICAS).map(|factor| factor as usize);
        let inherited = width.clamp(defaults.fold(DEFAULT_FACTOR, usize::min), DEFAULT_FACTOR);
        let default = self.topics[topic].asked.was_unset(REPLICAS).then_some(inherited);
        self.chosen(topic, REPLICAS)
            .chain(self.topics[topic].assigned_factors.iter().copied())
            .map(|factor| factor as usize)
            .chain(default)
            .min()
            .unwrap_or(1)
    }

    /// The copies that every acknowledgement has needed.
    pub(super) fn lowest_min_insync(&self, topic: usize) -> usize {
        if self.topics[topic].asked.was_unset(MIN_INSYNC_REPLICAS) {
            return 1;
        }
        let bounds = self.chosen(topic, MIN_INSYNC_REPLICAS).chain(self.cluster.numbers(REPLICAS));
        self.lowest_factor(topic, DEFAULT_FACTOR).min(bounds.min().unwrap_or(1) as usize)
    }

    pub(super) fn may_compact(&self, topic: usize) -> bool {
        self.topics[topic].asked.values(CLEANUP_POLICY).any(|policy| policy.contains("compact"))
    }

    pub(super) fn describe_topic(&self, index: usize) -> String {
        let Topic { asked, trims, may_have_policy, .. } = &self.topics[index];
        let policies = may_have_policy.then_some(&self.policies);
        let cluster = &self.cluster;
        format!(
            "{} has {asked:?}, trims {trims:?}, policy {policies:?}, cluster {cluster:?}",
            topic_name(index)
        )
    }
}

/// Records.
impl Model {
    /// Numbers the record, which moves its timestamp by a few seconds.
    pub(super) fn add(&mut self, topic: usize, mut record: Record, sent_at: u64) -> usize {
        let number = self.writes.len();
        assert!((number as u64) < NUMBERS, "a run writes fewer records");
        record.timestamp = record.timestamp / NUMBERS * NUMBERS + number as u64;
        self.topics[topic].histories.entry(Sequence::of(&record, number)).or_default().push(number);
        let visibility = Visibility::Allowed;
        self.writes.push(Write { topic, record, sent_at, visibility, transaction: Vec::new(), place: None });
        number
    }

    pub(super) fn set_visibility(&mut self, records: &[usize], visibility: Visibility) {
        for record in records {
            self.writes[*record].visibility = visibility;
        }
    }

    pub(super) fn describe(&self, number: usize) -> String {
        let Write { record, sent_at, place, .. } = &self.writes[number];
        let kind = if record.is_tombstone() { "tombstone" } else { "record" };
        format!("{kind} {number} (key {:?}, sent at {sent_at}, {place:?})", record.key)
    }

    pub(super) fn identify(&self, topic: usize, record: &Record) -> Result<usize, Violation> {
        let number = (record.timestamp % NUMBERS) as usize;
        // The Kafka readers drop the headers.
        let is_same = |own: &Record| {
            let has_headers =
                own.headers == record.headers || record.headers.is_empty() && !own.is_tombstone();
            has_headers
                && own.key == record.key
                && own.value == record.value
                && own.timestamp == record.timestamp
        };
        let is_known =
            self.writes.get(number).is_some_and(|write| write.topic == topic && is_same(&write.record));
        ensure(is_known, "INV-3", || format!("nobody wrote {record:?} to {}", topic_name(topic)))?;
        Ok(number)
    }

    pub(super) fn locate(&mut self, number: usize, place: Place) -> Checked {
        let first = *self.writes[number].place.get_or_insert(place);
        ensure(first == place, "ONCE", || {
            let topic = self.describe_topic(self.writes[number].topic);
            format!("{} is stored again at {place:?}; {topic}", self.describe(number))
        })
    }

    /// Returns the number of a record that a reader got.
    pub(super) fn on_read(&mut self, topic: usize, record: &Record) -> Result<usize, Violation> {
        let number = self.identify(topic, record)?;
        ensure(self.writes[number].visibility != Visibility::Forbidden, "INV-3", || {
            format!(
                "{} is read, but was never committed; {}",
                self.describe(number),
                self.describe_topic(topic)
            )
        })?;
        let transaction = std::mem::take(&mut self.writes[number].transaction);
        self.set_visibility(&transaction, Visibility::Required);
        self.set_visibility(&[number], Visibility::Required);
        Ok(number)
    }

    fn is_required(&self, number: usize) -> bool {
        self.writes[number].visibility == Visibility::Required
    }

    /// The records of each key of a topic, oldest first.
    pub(super) fn histories(&self, topic: usize) -> impl Iterator<Item = &[usize]> {
        self.topics[topic].histories.values().map(Vec::as_slice)
    }

    /// The records that have the key of this one, oldest first.
    pub(super) fn history_of(&self, number: usize) -> &[usize] {
        let Write { topic, record, .. } = &self.writes[number];
        &self.topics[*topic].histories[&Sequence::of(record, number)]
    }

    /// The last committed record of the same key before this one.
    pub(super) fn predecessor(&self, number: usize) -> Option<usize> {
        self.history_of(number).iter().copied().rfind(|other| *other < number && self.is_required(*other))
    }

    /// Whether a limit or a deletion of records can have taken it by now.
    pub(super) fn may_have_expired(&self, number: usize, now: u64) -> bool {
        let Write { topic, sent_at, place, .. } = self.writes[number];
        let age_ms = if self.has_clock_steps { u64::MAX } else { (now - sent_at).div_ceil(1000) };
        let trims = &self.topics[topic].trims;
        let is_trimmed = match place.filter(|_| self.row(topic).is_some_and(vnode::Topic::is_fixed)) {
            Some(place) => trims.get(&place.range.0).is_some_and(|end| place.offset.0 < *end),
            None => !trims.is_empty(),
        };
        is_trimmed
            || self.lowest_limit(topic, is_age_limit).is_some_and(|limit| limit <= age_ms)
            || self.may_exceed_size(number)
    }

    /// From when a reader may have found no record at its offset, although that had not expired. It needs the topic's
    /// final contents.
    pub(super) fn removable_from(&self, number: usize) -> u64 {
        let Write { topic, record, sent_at, .. } = &self.writes[number];
        if !self.is_required(number) {
            return 0;
        }
        if !self.may_compact(*topic) || self.topics[*topic].contents.contains(&number) {
            return u64::MAX;
        }
        if record.is_tombstone() {
            return *sent_at;
        }
        let history = self.history_of(number);
        let mut later = history.iter().filter(|other| **other > number).map(|other| &self.writes[*other]);
        later.find(|write| write.visibility != Visibility::Forbidden).map_or(u64::MAX, |write| write.sent_at)
    }

    pub(super) fn may_lose_its_start(&self, topic: usize) -> bool {
        !self.topics[topic].trims.is_empty()
            || self.lowest_limit(topic, settings::is_retention_limit).is_some()
    }

    /// Checks everything that a topic holds at one moment. Returns how many committed records are gone.
    pub(super) fn check_contents(
        &self,
        topic: usize,
        found: &SortedSet<usize>,
        now: u64,
    ) -> Result<u64, Violation> {
        let compacts = self.may_compact(topic);
        let drops_tombstones =
            compacts && self.lowest_limit(topic, |name| name == DELETE_RETENTION_MS).is_some();
        let mut gone = 0;
        for history in self.histories(topic) {
            for (index, &number) in history.iter().enumerate() {
                if found.contains(&number) || !self.is_required(number) {
                    continue;
                }
                gone += 1;
                let (earlier, rest) = history.split_at(index);
                if compacts && rest.iter().any(|later| found.contains(later)) {
                    continue;
                }
                let context = || format!("{} is gone; {}", self.describe(number), self.describe_topic(topic));
                if let Some(older) = earlier.iter().rfind(|older| found.contains(older)) {
                    let detail = format!("{} is read, but the later {}", self.describe(*older), context());
                    return Err(Violation::new("HOLE", detail));
                }
                let may_be_last = |later: &usize| {
                    let write = &self.writes[*later];
                    write.visibility != Visibility::Forbidden && write.record.is_tombstone()
                };
                let is_deleted = drops_tombstones && rest.iter().any(may_be_last);
                ensure(is_deleted || self.may_have_expired(number, now), "INV-1", context)?;
            }
        }
        Ok(gone)
    }
}

#[cfg(test)]
mod tests {
    use super::super::settings::Changes;
    use super::*;

    #[test]
    fn lowered_default_holds_only_for_segments_that_were_never_wider() {
        let mut model = Model { topics: vec![Topic::default()], ..Model::default() };
        model.topics[0].asked.add(&Changes::from([(REPLICAS, None)]));
        assert_eq!([1, 2, 3, 4].map(|width| model.lowest_factor(0, width)), [3, 3, 3, 3]);
        model.cluster.add(&Changes::from([(REPLICAS, Some("2"))]));
        assert_eq!([1, 2, 3, 4].map(|width| model.lowest_factor(0, width)), [2, 2, 3, 3]);
    }
}
