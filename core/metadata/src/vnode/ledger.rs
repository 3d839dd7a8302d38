//! The *ledger* of a range: the open and aborted Kafka transactions in its sealed segments.
//!
//! A range gets one before its first transactional batch. It then follows the seals, from the primary's memory
//! or from a scan, so Raft sees one entry per segment and none per transaction. It refers to offsets and not to
//! segments, which may be replaced.
//!
//! Invariants:
//! - A ledger is a function of the range's records below `through`, which is at most `sealed_end`.
//! - No segment is deleted before the ledger has passed it.
//! - A range with a ledger accepts writes until its topic is deleted, so that a marker can end any transaction.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use types::codec::{self, Codec, Reader, Writer};
use types::transaction::{Aborted, OpenTransaction};
use types::{Offset, ProducerId, RangeId, RangeSeq, TopicId, WallTime};

use super::tables::Tables;
use super::{Attribution, Export, RangeState, Refusal, Reply, Vnode};

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Ledger {
    /// Exclusive end of the records that it covers.
    pub through: Offset,
    /// The transactions that are open at `through`, oldest first.
    pub open: Vec<OpenTransaction>,
    pub aborts: Aborts,
    /// The end of the last lost records. A transaction that starts below it may have had its marker there.
    pub loss_end: Offset,
    /// Set if a recovery could not tell whether the records below this offset are transactional. The ledger admits
    /// no transaction, and is removed if it gets there with nothing to hide.
    pub provisional_end: Option<Offset>,
}

/// Owns the unscanned offsets in [`Aborts`], which thus expire like aborts. It is Kafka's -1, for "no producer".
const UNKNOWN_PRODUCER: ProducerId = ProducerId(u64::MAX);

/// Aborted transactions. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Aborts {
    /// The first offset of each, by producer and marker.
    by_producer: OrdMap<(ProducerId, Offset), Offset>,
    /// Derived from `by_producer`, so that an expiry visits only the aborts that it removes.
    by_marker: OrdSet<(Offset, ProducerId)>,
}

/// The ledgers of a topic's ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledgers {
    ranges: OrdMap<RangeSeq, Arc<Ledger>>,
    /// Derived from `ranges`.
    abort_count: usize,
}

/// Arguments of [`Command::AdvanceLedger`](super::Command::AdvanceLedger).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct AdvanceLedger {
    pub range: RangeId,
    /// Must be the ledger's `through`.
    pub from: Offset,
    /// Has the aborts since `from`.
    pub to: Ledger,
}

impl Ledger {
    /// Every transaction with a record below this offset has ended.
    #[must_use]
    pub fn stable_end(&self) -> Offset {
        self.open.first().map_or(self.through, |oldest| oldest.first)
    }
}

impl Aborts {
    pub fn insert(&mut self, Aborted { producer, first, marker }: Aborted) {
        self.by_producer.insert((producer, marker), first);
        self.by_marker.insert((marker, producer));
    }

    /// The aborts whose markers are at these offsets, oldest first.
    pub fn ended_in(&self, offsets: std::ops::Range<Offset>) -> impl Iterator<Item = Aborted> {
        let end = offsets.end;
        let later = self.by_marker.range((offsets.start, ProducerId(0))..).copied();
        later.take_while(move |(marker, _)| *marker < end).map(move |(marker, producer)| {
            let first = *self.by_producer.get(&(producer, marker)).expect("both indexes have every abort");
            Aborted { producer, first, marker }
        })
    }

    fn remove(&mut self, Aborted { producer, marker, .. }: Aborted) {
        self.by_producer.remove(&(producer, marker));
        self.by_marker.remove(&(marker, producer));
    }

    /// Whether a transactional batch of `producer` at `offset` is aborted.
    #[must_use]
    pub fn covers(&self, producer: ProducerId, offset: Offset) -> bool {
        let next = self.by_producer.get_next(&(producer, offset.plus(1)));
        next.is_some_and(|((owner, _), first)| *owner == producer && *first <= offset)
    }

    /// Records offsets that a scan found lost, but that a restored replica may bring back.
    pub fn insert_unscanned(&mut self, offsets: std::ops::Range<Offset>) {
        self.insert(Aborted { producer: UNKNOWN_PRODUCER, first: offsets.start, marker: offsets.end });
    }

    /// Whether the outcome of a transactional batch at `offset` is unknown.
    #[must_use]
    pub fn is_unscanned(&self, offset: Offset) -> bool {
        self.covers(UNKNOWN_PRODUCER, offset)
    }

    pub fn iter(&self) -> impl Iterator<Item = Aborted> {
        self.by_producer.iter().map(|(&(producer, marker), &first)| Aborted { producer, first, marker })
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.by_producer.len()
    }
}

impl Ledgers {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The number of ranges that have a ledger.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    #[must_use]
    pub fn abort_count(&self) -> usize {
        self.abort_count
    }

    fn set(&mut self, range: RangeSeq, ledger: Ledger) {
        self.abort_count += ledger.aborts.count();
        self.abort_count -= self.ranges.insert(range, Arc::new(ledger)).map_or(0, |old| old.aborts.count());
    }
}

impl Vnode {
    /// `None` if the range's sealed segments have no transactional batch.
    #[must_use]
    pub fn ledger(&self, range: RangeId) -> Option<&Ledger> {
        self.tables.ledger(range)
    }

    /// The ranges with a ledger that follow `last`, in order.
    pub fn ledgers_after(&self, last: Option<RangeId>) -> impl Iterator<Item = (RangeId, &Ledger)> {
        let topics = self.tables.topics.with_ledgers.range(last.map_or(TopicId(0), |it| it.topic)..);
        topics.filter_map(|id| Some((*id, self.stored(*id)?))).flat_map(move |(topic, row)| {
            let from =
                last.filter(|it| it.topic == topic).map_or(Bound::Unbounded, |it| Bound::Excluded(it.seq));
            let ledgers = row.ledgers.ranges.range((from, Bound::Unbounded));
            ledgers.map(move |(seq, ledger)| (RangeId { topic, seq: *seq }, &**ledger))
        })
    }

    /// The offset below which the range's transactions have all ended, and the aborted ones.
    #[must_use]
    pub fn settled_transactions(&self, range: RangeId) -> Option<(Offset, impl Iterator<Item = Aborted>)> {
        self.ledger(range).map(|ledger| (ledger.stable_end(), ledger.aborts.iter()))
    }

    /// Has a lost ledger rebuilt from the records at `from` and after. No Raft command reaches this.
    pub fn recover_ledger(
        &mut self,
        range: RangeId,
        from: Offset,
        provisional_end: Option<Offset>,
        now: WallTime,
    ) {
        self.tables.recover_ledger(range, from, provisional_end, now);
    }
}

impl Export {
    /// Allows for a transactional batch in the range's active segment, which may be newer than this export.
    pub fn recover_ledger(&mut self, range: RangeId, now: WallTime) {
        self.tables.recover_ledger(range, Offset(u64::MAX), None, now);
    }
}

impl Tables {
    pub(super) fn ledger(&self, range: RangeId) -> Option<&Ledger> {
        self.topics.get(range.topic)?.ledgers.ranges.get(&range.seq).map(Arc::as_ref)
    }

    fn set_ledger(&mut self, range: RangeId, ledger: Ledger) {
        self.topics.with_ledgers.insert(range.topic);
        self.topics.get_mut(range.topic).expect("a range's topic exists").ledgers.set(range.seq, ledger);
    }

    pub(super) fn open_ledger(&mut self, id: RangeId) -> Result<Reply, Refusal> {
        let (topic, range) =
            self.topics.get(id.topic).zip(self.ranges.get(id)).ok_or(Refusal::NoSuchRange)?;
        if range.state != RangeState::Active || !topic.is_fixed() {
            return Err(Refusal::Sealed);
        }
        self.ensure_ledger(id, range.sealed_end, None);
        Ok(Reply::TopicAltered)
    }

    /// The result is provisional only if the existing ledger is too.
    fn ensure_ledger(&mut self, id: RangeId, through: Offset, provisional_end: Option<Offset>) {
        let new = Ledger { through, provisional_end, ..Ledger::default() };
        let mut ledger = self.ledger(id).cloned().unwrap_or(new);
        ledger.provisional_end = ledger.provisional_end.zip(provisional_end).map(|(old, new)| old.max(new));
        self.set_ledger(id, ledger);
    }

    fn recover_ledger(&mut self, id: RangeId, from: Offset, provisional_end: Option<Offset>, now: WallTime) {
        let Some(range) = self.ranges.get(id).filter(|it| it.state == RangeState::Active) else { return };
        let through = from.min(range.sealed_end);
        if self.topics.get(id.topic).is_some_and(|topic| !topic.is_fixed()) {
            // A mere doubt must not stop a native topic's scaling.
            if provisional_end.is_some() || self.make_fixed(id.topic, Attribution::recovery(now)).is_err() {
                return;
            }
        }
        self.ensure_ledger(id, through, provisional_end);
    }

    /// Only for a ledger without aborts.
    fn remove_ledger(&mut self, id: RangeId) {
        let ledgers = &mut self.topics.get_mut(id.topic).expect("a range's topic exists").ledgers;
        ledgers.ranges.remove(&id.seq);
        if ledgers.is_empty() {
            self.topics.with_ledgers.remove(&id.topic);
        }
    }

    pub(super) fn advance_ledger(&mut self, advance: AdvanceLedger) -> Result<Reply, Refusal> {
        let AdvanceLedger { range: id, from, to } = advance;
        let (ledger, range) = self.ledger(id).zip(self.ranges.get(id)).ok_or(Refusal::NoSuchRange)?;
        if from != ledger.through || !(from..=range.sealed_end).contains(&to.through) {
            return Err(Refusal::OffsetMismatch);
        }
        let mut aborts = ledger.aborts.clone();
        to.aborts.iter().for_each(|aborted| aborts.insert(aborted));
        // Unscanned offsets prove no transaction, but keep the ledger until they expire.
        let may_be_plain = to.open.is_empty() && aborts.iter().all(|it| it.producer == UNKNOWN_PRODUCER);
        let provisional_end = ledger.provisional_end.filter(|_| may_be_plain);
        if provisional_end.is_some_and(|end| end <= to.through) && aborts.count() == 0 {
            self.remove_ledger(id);
        } else {
            let loss_end = ledger.loss_end.max(to.loss_end);
            self.set_ledger(id, Ledger { aborts, loss_end, provisional_end, ..to });
        }
        Ok(Reply::SegmentSummarized)
    }

    /// Follows the removal of all aborted records below an offset.
    pub(super) fn forget_aborts(&mut self, range: RangeId, below: Offset) {
        let Some(before) = self.ledger(range) else { return };
        let mut ledger = before.clone();
        for aborted in before.aborts.ended_in(Offset::ZERO..below) {
            ledger.aborts.remove(aborted);
        }
        self.set_ledger(range, ledger);
    }

    /// Has a range scanned again if a restore has cut it short. Any transaction may have lost its marker.
    pub(super) fn rewind_ledger(&mut self, range: RangeId, end: Offset) {
        if self.ledger(range).is_some_and(|ledger| ledger.through > end) {
            let through = self.segments.of_range(range).next().map_or(end, |(_, first)| first.start);
            self.set_ledger(range, Ledger { through, ..Ledger::default() });
        } else if self.ledger(range).is_some() {
            // The records may be newer than a provisional ledger.
            self.ensure_ledger(range, end, Some(end));
        }
    }

    /// For the commands that would keep markers out of a range.
    pub(super) fn without_ledgers(&mut self, topic: TopicId) -> Result<&mut Self, Refusal> {
        if self.topics.with_ledgers.contains(&topic) { Err(Refusal::Transactional) } else { Ok(self) }
    }

    /// Checks the invariants of a decoded topic.
    pub(super) fn fits_ledgers(&self, topic: TopicId, ledgers: &Ledgers) -> bool {
        ledgers.ranges.iter().all(|(&seq, ledger)| {
            self.ranges.get(RangeId { topic, seq }).is_some_and(|it| ledger.through <= it.sealed_end)
        })
    }
}

impl Codec for Aborts {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        out.put_rows(self.by_producer.len(), self.by_producer.iter().map(|(key, first)| (*key, first)));
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let mut aborts = Self::default();
        for row in reader.rows()? {
            let ((producer, marker), first) = row?;
            aborts.insert(Aborted { producer, first, marker });
        }
        Ok(aborts)
    }
}

impl Codec for Ledgers {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        out.put_rows(self.ranges.len(), self.ranges.iter().map(|(range, ledger)| (*range, &**ledger)));
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let mut ledgers = Self::default();
        for row in reader.rows()? {
            let (range, ledger) = row?;
            ledgers.set(range, ledger);
        }
        Ok(ledgers)
    }
}
