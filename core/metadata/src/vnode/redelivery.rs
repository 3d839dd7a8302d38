//! Makes records that a share group has given up on available to it again. It belongs to machine version 7.
//!
//! A redelivered offset has no run, like one that was never delivered. The group's start falls to it.
//!
//! The row *marks* each such record until it dies again. A marked record is not redelivered, so it does no harm to
//! repeat a request, or to meet a second letter of the same death. A mark names the record by its range, which no split
//! changes.

use imbl::OrdSet;
use types::codec::{self, Codec, Reader, Writer};
use types::collections::SortedMap;
use types::dead_letter::REPLAYS_REMEMBERED;
use types::{GroupName, KeySpan, Offset, RangeSeq, TopicId, WallTime, limits};

use super::share::Progress;
use super::share_runs::SpanRuns;
use super::tables::Tables;
use super::{Chain, DeadCause, Export, Live, Refusal, Reply, Run, RunState, StoreOutcomes, Vnode};

/// The restores in a row after which the first topic's letters still count.
const ORIGINALS_MAX: usize = 8;
const PLACE_BYTES: usize = <Place as Codec>::BYTES_MIN;

/// Arguments of [`Command::Redeliver`](super::Command::Redeliver).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Redeliver {
    pub topic: TopicId,
    pub group: GroupName,
    /// The proposer's clock.
    pub at: WallTime,
    pub records: Vec<Redelivery>,
}

/// Arguments of [`Command::RetryDead`](super::Command::RetryDead).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct RetryDead {
    pub topic: TopicId,
    pub group: GroupName,
    /// The proposer's clock.
    pub at: WallTime,
    pub partition: u32,
    /// The runs that begin below this offset are meant. They keep their delivery counts.
    pub end: u64,
}

/// One record, as its dead letter names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Redelivery {
    pub partition: u32,
    pub offset: u64,
    /// Keys that include the record's, which a split may have moved to another partition. `None` only marks the
    /// record, because its copy was sent elsewhere.
    pub keys: Option<KeySpan>,
}

/// Why a record cannot be redelivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It was redelivered before, and has not died since.
    Marked,
    Expired,
    /// It waits for its dead letter, after which it would be finished.
    Dead,
}

/// A record's range, and its offset there.
type Place = (RangeSeq, Offset);

/// What the row of a share group has for redeliveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct Redelivered {
    /// The commands that have succeeded.
    commands: u64,
    recent: Marks,
    /// Replaced by `recent` when that is full.
    older: Marks,
    /// The topics that this one was restored from, oldest first.
    originals: Vec<Original>,
}

/// A topic whose dead letters name records of this one.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
struct Original {
    id: TopicId,
    /// From here on, the two have different records.
    ends: SortedMap<RangeSeq, Offset>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Marks(OrdSet<Place>);

impl Codec for Marks {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        out.put_count(self.0.len());
        for place in &self.0 {
            place.encode_to(out);
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let places: Vec<Place> = reader.read()?;
        codec::ensure(places.is_sorted_by(|low, high| low < high), "a share group's redeliveries")?;
        Ok(Self(places.into_iter().collect()))
    }
}

impl Redelivered {
    pub(super) fn is_empty(&self) -> bool {
        self.commands == 0 && self.originals.is_empty()
    }

    /// Like `encoded_len`, without visiting the marks.
    pub(super) fn encoded_bytes(&self) -> usize {
        let ends: usize = self.originals.iter().map(|original| original.ends.len()).sum();
        let places = self.recent.0.len() + self.older.0.len() + ends;
        Self::BYTES_MIN + self.originals.len() * Original::BYTES_MIN + places * PLACE_BYTES
    }

    /// Estimated memory, in half-full nodes.
    pub(super) fn bytes(&self) -> usize {
        2 * (self.encoded_bytes() - Self::BYTES_MIN)
    }

    fn has(&self, place: Place) -> bool {
        self.recent.0.contains(&place) || self.older.0.contains(&place)
    }

    fn mark(&mut self, place: Place) {
        if self.recent.0.len() >= REPLAYS_REMEMBERED {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.0.insert(place);
    }

    fn marked_in(&self, places: std::ops::Range<Place>) -> impl Iterator<Item = Place> {
        self.recent.0.range(places.clone()).chain(self.older.0.range(places)).copied()
    }
}

/// `None` if the range is forgotten.
fn place_in(chain: Chain<'_>, offset: u64) -> Option<Place> {
    let at = chain.position_at(offset);
    (chain.offset_of(&[at]) == Some(offset)).then_some((at.range, at.next))
}

impl<'a> Live<'a> {
    /// Changes with each redelivery to the group.
    #[must_use]
    pub fn share_redeliveries(self, group: &GroupName) -> u64 {
        self.redelivered(group).map_or(0, |redelivered| redelivered.commands)
    }

    /// Whether a dead letter of the topic `id` means the record that this topic has at its offset.
    #[must_use]
    pub fn has_record_of(self, id: TopicId, group: &GroupName, record: Redelivery) -> bool {
        if id == self.id() {
            return true;
        }
        let mut originals = self.redelivered(group).into_iter().flat_map(|it| &it.originals);
        let Some(original) = originals.find(|original| original.id == id) else { return false };
        // A range without an end had expired before the backup.
        let end_of = |range: RangeSeq| match original.ends.last_key_value() {
            Some((newest, _)) if range <= *newest => original.ends.get(&range).map_or(u64::MAX, |end| end.0),
            _ => 0,
        };
        self.place_of(record).is_none_or(|(range, offset)| offset.0 < end_of(range))
    }

    /// `None` if [`Redeliver`] accepts the record.
    #[must_use]
    pub fn obstacle_to(self, group: &GroupName, record: Redelivery) -> Option<Obstacle> {
        let marks = self.redelivered(group).zip(self.place_of(record));
        if marks.is_some_and(|(redelivered, place)| redelivered.has(place)) {
            return Some(Obstacle::Marked);
        }
        record.keys?;
        let offsets = self.offsets_of(record);
        let is_dead = |(chain, offset): &(Chain<'_>, u64)| {
            let stored = self.vnode().tables.share_partition(self.id(), group, *chain);
            matches!(stored.and_then(|it| it.state_at(*offset)), Some(RunState::Dead { .. }))
        };
        if offsets.is_empty() {
            Some(Obstacle::Expired)
        } else {
            offsets.iter().any(is_dead).then_some(Obstacle::Dead)
        }
    }

    fn redelivered(self, group: &GroupName) -> Option<&'a Redelivered> {
        Some(&self.vnode().tables.share_runs(self.id(), group)?.redelivered)
    }

    fn place_of(self, record: Redelivery) -> Option<Place> {
        place_in(self.chain(record.partition)?, record.offset)
    }

    /// The record's offset in each partition that has its keys, unless it has expired.
    fn offsets_of(self, record: Redelivery) -> Vec<(Chain<'a>, u64)> {
        let Some((keys, (range, offset))) = record.keys.zip(self.place_of(record)) else { return Vec::new() };
        let find = |number: u32| {
            let chain = self.chain(number)?;
            let link = chain.link(range)?;
            (self.start_of_keys(range, chain.span()) <= offset)
                .then(|| (chain, link.partition_offset(offset)))
        };
        self.row().partitions_in(keys).filter_map(|partition| find(partition.number)).collect()
    }
}

impl Vnode {
    pub(super) fn retry_dead(&mut self, request: &RetryDead) -> Result<Reply, Refusal> {
        let topic = request.topic;
        let group = &request.group;
        self.writable_tables(topic)?;
        let chain = self.tables.chain(topic, request.partition).ok_or(Refusal::InvalidPosition)?;
        let stored = self.tables.share_partition(topic, group, chain).ok_or(Refusal::NoSuchGroup)?;
        let mut runs = stored.runs.clone();
        for &run in stored.runs.dead().take_while(|run| run.start < request.end) {
            if let RunState::Dead { deliveries, cause: DeadCause::DeliveryLimit } = run.state {
                runs.remove(run);
                runs.record(stored.start, Run { state: RunState::Available { deliveries }, ..run });
            }
        }
        let mut progress = Progress::default();
        progress.set(chain, SpanRuns { span: chain.span(), start: stored.start, runs });
        self.count_expired_in(topic, group, &progress.spans(), request.at, |vnode| {
            vnode.tables.store_progress(topic, group, progress, request.at)
        })?;
        self.tables.update_redelivered(topic, group, |it| it.commands = it.commands.saturating_add(1));
        Ok(Reply::OutcomesStored)
    }

    pub(super) fn redeliver(&mut self, request: &Redeliver) -> Result<Reply, Refusal> {
        let topic = request.topic;
        let group = &request.group;
        self.writable_tables(topic)?;
        let live = self.resolve(topic).map_err(|_| Refusal::NoSuchTopic)?;
        if !live.is_share_group(group) {
            return Err(Refusal::NoSuchGroup);
        }
        let mut spans: SortedMap<u64, (Chain<'_>, SpanRuns)> = SortedMap::new();
        let mut places = Vec::new();
        let mut reopened = 0;
        for &record in &request.records {
            if live.obstacle_to(group, record).is_some() {
                return Err(Refusal::InvalidPosition);
            }
            places.extend(live.place_of(record));
            for (chain, offset) in live.offsets_of(record) {
                let stored = self.tables.share_partition(topic, group, chain).ok_or(Refusal::NoSuchGroup)?;
                let span = chain.span();
                let before = || (chain, SpanRuns { span, start: stored.start, runs: stored.runs.clone() });
                spans.entry(span.start()).or_insert_with(before).1.reopen(offset);
                reopened += 1;
            }
        }
        let room =
            (limits::UNFINISHED_OFFSETS_PER_TOPIC_MAX as u64).saturating_sub(live.share_unfinished_total());
        if reopened > room {
            return Err(Refusal::TooManyPositions);
        }
        let mut progress = Progress::default();
        for (chain, runs) in spans.into_values() {
            progress.set(chain, runs);
        }
        if reopened > 0 {
            self.count_expired_in(topic, group, &progress.spans(), request.at, |vnode| {
                vnode.tables.store_progress(topic, group, progress, request.at)
            })?;
        }
        self.tables.update_redelivered(topic, group, |redelivered| {
            redelivered.commands = redelivered.commands.saturating_add(1);
            for place in places {
                redelivered.mark(place);
            }
        });
        Ok(Reply::OutcomesStored)
    }
}

impl Tables {
    /// Does nothing unless the topic has this share group.
    pub(super) fn update_redelivered(
        &mut self,
        topic: TopicId,
        group: &GroupName,
        change: impl FnOnce(&mut Redelivered),
    ) {
        self.positions.update(topic, group, |row| {
            if let Some(share) = &mut row.share {
                change(&mut share.redelivered);
            }
        });
    }

    /// Lets the records that die in these outcomes be redelivered once more.
    pub(super) fn unmark_dead(&mut self, outcomes: &StoreOutcomes) {
        let topic = outcomes.topic;
        let row = self.share_runs(topic, &outcomes.group);
        let Some(redelivered) = row.map(|row| &row.redelivered).filter(|it| it.commands > 0) else { return };
        let mut places = Vec::new();
        for partition in &outcomes.partitions {
            let Some(chain) = self.chain(topic, partition.partition) else { continue };
            for run in partition.runs.iter().filter(|run| matches!(run.state, RunState::Dead { .. })) {
                for link in chain.links().take_while(|link| link.base < run.end) {
                    let place = |offset| (link.range.seq, link.range_offset(offset));
                    places.extend(redelivered.marked_in(place(run.start)..place(run.end)));
                }
            }
        }
        if places.is_empty() {
            return;
        }
        self.update_redelivered(topic, &outcomes.group, |redelivered| {
            for place in &places {
                redelivered.recent.0.remove(place);
                redelivered.older.0.remove(place);
            }
        });
    }
}

impl Export {
    /// Whether any share group has given up on a record, which a dead letter may then name by this topic's id.
    #[must_use]
    pub fn has_dead_letters(&self) -> bool {
        self.groups_with_dead_letters().next().is_some()
    }

    /// Lets the dead letters of the topic `original` count for this one, which is restored from it.
    pub fn inherit_dead_letters(&mut self, original: TopicId) {
        let (topic, _) = self.topic();
        let ends: SortedMap<RangeSeq, Offset> =
            self.ranges().map(|(id, row)| (id.seq, row.sealed_end)).collect();
        for group in Vec::from_iter(self.groups_with_dead_letters().cloned()) {
            self.tables.update_redelivered(topic, &group, |Redelivered { originals, .. }| {
                for earlier in originals.iter_mut() {
                    let cut = |(range, end): (&RangeSeq, &Offset)| Some((*range, *end.min(ends.get(range)?)));
                    earlier.ends = earlier.ends.iter().filter_map(cut).collect();
                }
                if originals.len() >= ORIGINALS_MAX {
                    originals.remove(0);
                }
                originals.push(Original { id: original, ends: ends.clone() });
            });
        }
    }

    fn groups_with_dead_letters(&self) -> impl Iterator<Item = &GroupName> {
        let rows = self.tables.positions.iter();
        rows.filter(|(.., row)| row.extension().is_some_and(|it| it.dead_total > 0))
            .map(|(_, group, _)| group)
    }
}
