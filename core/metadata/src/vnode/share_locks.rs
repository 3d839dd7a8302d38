//! The record locks of a share group that keeps each key in order, and their two commands.
//!
//! Other share groups have their locks only in the leader's memory. Here a new leader must not hand out a record that a
//! worker still has, or that worker's late effect could follow the next record's.
//!
//! Invariants:
//! - A lock is stored once, under the key span that its partition had when it was granted. Every partition inside that
//!   span sees it, so both halves of a split inherit it, and its outcome counts in both.
//! - Among the locks that a partition sees, no two have the same offset or the same key.
//! - A lock does not depend on its record or on the group's start. Only [`EndLocks`] that names it, a reset or a
//!   restore ends it.

use std::ops::Range;
use std::sync::Arc;

use imbl::OrdMap;
use types::codec::{self, Codec, Reader, Writer};
use types::collections::SortedMap;
use types::{GroupName, KeySpan, ResetEpoch, TopicId, WallTime, limits};

use super::runs::OFFSET_MAX;
use super::tables::Tables;
use super::{Live, PartitionOutcomes, Refusal, Reply, Run, RunState, StoreOutcomes, Vnode};

/// Estimated memory of a lock, of a span's table without its locks, and of a holder without its names.
const LOCK_BYTES: usize = 160;
const SPAN_BYTES: usize = 1536;
const HOLDER_BYTES: usize = 128;

/// One share session of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct LockHolder {
    pub user: Arc<str>,
    pub member: Arc<str>,
    /// See [`Claim::first`].
    pub session: u64,
}

/// Where a lock is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct LockPlace {
    /// The partition's keys when the lock was granted.
    pub span: KeySpan,
    pub offset: u64,
}

/// Tells apart the locks that one offset has over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Claim {
    /// That of the [`LockHolder`].
    pub session: u64,
    /// Rises with each of the session's requests for records. The session chooses it, and so can give up a grant
    /// whose reply was lost.
    pub number: u64,
}

impl Claim {
    /// Leaves room for the requests of one millisecond.
    const COUNT_BITS: u32 = 10;

    /// For a new session at the broker with this id.
    #[must_use]
    pub fn first(broker: u32, random: u32) -> Self {
        Self { session: (u64::from(broker) << u32::BITS) | u64::from(random), number: 0 }
    }

    /// Raises the number so that it tells the time.
    pub fn stamp(&mut self, now: WallTime) {
        self.number = self.number.max(now.0 << Self::COUNT_BITS);
    }

    /// In 1970 for a claim of release 0.6.
    #[must_use]
    pub fn stamped_at(self) -> WallTime {
        WallTime(self.number >> Self::COUNT_BITS)
    }

    /// Random for a claim of release 0.6.
    #[must_use]
    pub fn broker(self) -> u32 {
        (self.session >> u32::BITS) as u32
    }
}

/// The lock on one record.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Lock {
    /// It is stored once for all its locks.
    #[codec(absent = Arc::default())]
    pub holder: Arc<LockHolder>,
    /// See [`Claim::number`].
    pub number: u64,
    /// The hash of the record's key, unless that is null.
    pub key: Option<u64>,
    /// Including this one.
    pub deliveries: u16,
    /// What its holder was told. The group's config may have changed by the time that a new leader inherits it.
    pub duration_ms: u32,
}

impl Lock {
    #[must_use]
    pub fn claim(&self) -> Claim {
        Claim { session: self.holder.session, number: self.number }
    }
}

/// Arguments of [`Command::LockRecords`](super::Command::LockRecords).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct LockRecords {
    pub topic: TopicId,
    pub group: GroupName,
    /// The topic's epoch when the keys were read.
    pub reset_epoch: ResetEpoch,
    pub holder: LockHolder,
    /// See [`Claim::number`].
    pub number: u64,
    pub duration_ms: u32,
    /// By partition.
    pub partitions: SortedMap<u32, PartitionRecords>,
}

impl LockRecords {
    /// The lock that it puts on one of its records. `holder` is its own, to be shared by all of them.
    #[must_use]
    pub fn lock_on(
        &self,
        RecordToLock { key, deliveries, .. }: RecordToLock,
        holder: &Arc<LockHolder>,
    ) -> Lock {
        Lock { holder: holder.clone(), number: self.number, key, deliveries, duration_ms: self.duration_ms }
    }
}

/// The records to lock in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct PartitionRecords {
    /// The partition's keys when they were read.
    pub span: KeySpan,
    pub records: Vec<RecordToLock>,
}

/// A record that is about to be delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct RecordToLock {
    pub offset: u64,
    /// The hash of its key, unless that is null.
    pub key: Option<u64>,
    /// Including this one.
    pub deliveries: u16,
}

/// Arguments of [`Command::EndLocks`](super::Command::EndLocks).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct EndLocks {
    pub topic: TopicId,
    pub group: GroupName,
    /// The proposer's clock.
    pub at: WallTime,
    pub locks: SortedMap<LockPlace, LockEnd>,
}

/// How one lock ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct LockEnd {
    pub claim: Claim,
    /// `None` if the record never reached its holder.
    pub outcome: Option<RunState>,
}

impl EndLocks {
    /// The number of records that it gives up.
    #[must_use]
    pub fn dead_records(&self) -> u64 {
        self.locks.values().filter(|end| matches!(end.outcome, Some(RunState::Dead { .. }))).count() as u64
    }

    /// The outcomes for the partitions in each span.
    fn runs(&self) -> SortedMap<KeySpan, Vec<Run>> {
        let mut spans: SortedMap<KeySpan, Vec<Run>> = SortedMap::new();
        for (place, end) in &self.locks {
            let Some(state) = end.outcome else { continue };
            let runs = spans.entry(place.span).or_default();
            match runs.last_mut() {
                Some(last) if last.end == place.offset && last.state == state => last.end += 1,
                _ => runs.push(Run { start: place.offset, end: place.offset + 1, state }),
            }
        }
        spans
    }
}

/// All locks of one group on one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareLocks {
    /// None is empty.
    spans: OrdMap<KeySpan, SpanLocks>,
    /// Each with the number of its locks, which is not zero.
    holders: OrdMap<Arc<LockHolder>, usize>,
    len: usize,
    /// Of the holders and their locks.
    encoded_bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SpanLocks {
    by_offset: OrdMap<u64, Lock>,
    offsets_by_key: OrdMap<u64, u64>,
}

/// The locks that one partition sees: its own, and those from before its splits.
#[derive(Clone, Debug)]
pub struct PartitionLocks<'a>(Vec<(KeySpan, &'a SpanLocks)>);

impl<'a> PartitionLocks<'a> {
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(|(_, locks)| locks.by_offset.len()).sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The lock on the record at `offset`, or else the one that holds its key.
    #[must_use]
    pub fn blocking(&self, offset: u64, key: Option<u64>) -> Option<(LockPlace, &'a Lock)> {
        self.at(offset).or_else(|| {
            let key = key?;
            self.at(self.0.iter().find_map(|(_, locks)| locks.offsets_by_key.get(&key).copied())?)
        })
    }

    fn at(&self, offset: u64) -> Option<(LockPlace, &'a Lock)> {
        self.0
            .iter()
            .find_map(|&(span, locks)| Some((LockPlace { span, offset }, locks.by_offset.get(&offset)?)))
    }

    /// In no particular order. `offsets` must not be empty.
    pub fn within(&self, offsets: Range<u64>) -> impl Iterator<Item = (LockPlace, &'a Lock)> {
        self.0.iter().flat_map(move |&(span, locks)| {
            let found = locks.by_offset.range(offsets.clone());
            found.map(move |(&offset, lock)| (LockPlace { span, offset }, lock))
        })
    }
}

impl ShareLocks {
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The sessions that have at least one lock.
    #[must_use]
    pub fn holder_count(&self) -> usize {
        self.holders.len()
    }

    /// Those of one member that have at least one lock.
    #[must_use]
    pub fn sessions_of(&self, user: &Arc<str>, member: &Arc<str>) -> Vec<u64> {
        let holder = |session| Arc::new(LockHolder { user: user.clone(), member: member.clone(), session });
        self.holders.range(holder(0)..=holder(u64::MAX)).map(|(holder, _)| holder.session).collect()
    }

    /// Sorted by place.
    pub fn iter(&self) -> impl Iterator<Item = (LockPlace, &Lock)> {
        self.spans.iter().flat_map(|(&span, locks)| {
            locks.by_offset.iter().map(move |(&offset, lock)| (LockPlace { span, offset }, lock))
        })
    }

    #[must_use]
    pub fn get(&self, place: LockPlace) -> Option<&Lock> {
        self.spans.get(&place.span)?.by_offset.get(&place.offset)
    }

    /// The locks of the partition with these keys.
    #[must_use]
    pub fn of(&self, partition: KeySpan) -> PartitionLocks<'_> {
        let ancestors = std::iter::successors(Some(partition), |span| span.parent());
        let tables = ancestors.filter_map(|span| Some((span, self.spans.get(&span)?)));
        // With one partition, this ends at the first lookup.
        PartitionLocks(tables.take(self.spans.len()).collect())
    }

    /// Estimated memory.
    pub(super) fn bytes(&self) -> usize {
        self.len * LOCK_BYTES
            + self.spans.len() * SPAN_BYTES
            + self.holders.len() * HOLDER_BYTES
            + self.encoded_bytes
    }

    /// Like `encoded_len`, without visiting the locks.
    pub(super) fn encoded_bytes(&self) -> usize {
        Self::BYTES_MIN + self.encoded_bytes
    }

    /// Keeps only the locks that `whole` sees, and gives them the span `part`.
    pub(super) fn narrow(&mut self, whole: KeySpan, part: KeySpan) {
        let before = std::mem::take(self);
        for (place, lock) in before.of(whole).within(0..u64::MAX) {
            if self.insert(part, &lock.holder, [(place.offset, lock.clone())]).is_err() {
                *self = Self::default();
                return;
            }
        }
    }

    /// Adds locks of one holder, each with its offset. Fails if the partition with the keys `span` sees another lock on
    /// one of their offsets or keys, and `self` must be discarded then.
    fn insert(
        &mut self,
        span: KeySpan,
        holder: &Arc<LockHolder>,
        new: impl IntoIterator<Item = (u64, Lock)>,
    ) -> Result<(), Refusal> {
        let holder = self.holders.get_key_value(holder).map_or(holder, |(stored, _)| stored).clone();
        let mut own = self.spans.remove(&span).unwrap_or_default();
        let inherited = self.of(span);
        let mut count = 0;
        let mut bytes = 0;
        for (offset, lock) in new {
            bytes += LockPlace { span, offset }.encoded_len() + lock.encoded_len();
            count += 1;
            let is_taken = inherited.blocking(offset, lock.key).is_some()
                || lock.key.is_some_and(|key| own.offsets_by_key.insert(key, offset).is_some())
                || own.by_offset.insert(offset, Lock { holder: holder.clone(), ..lock }).is_some();
            if is_taken || offset >= OFFSET_MAX {
                return Err(Refusal::InvalidPosition);
            }
        }
        if !own.by_offset.is_empty() {
            self.spans.insert(span, own);
        }
        if count > 0 {
            if !self.holders.contains_key(&holder) {
                bytes += holder_bytes(&holder);
            }
            *self.holders.entry(holder).or_default() += count;
        }
        self.len += count;
        self.encoded_bytes += bytes;
        Ok(())
    }

    /// Fails unless each of the locks has its claim, and `self` must be discarded then.
    fn remove(&mut self, ends: &SortedMap<LockPlace, LockEnd>) -> Result<(), Refusal> {
        let mut holders = Vec::with_capacity(ends.len());
        for (place, end) in ends {
            let locks = self.spans.get_mut(&place.span).ok_or(Refusal::InvalidPosition)?;
            let lock = locks.by_offset.remove(&place.offset).filter(|lock| lock.claim() == end.claim);
            let lock = lock.ok_or(Refusal::InvalidPosition)?;
            if let Some(key) = lock.key {
                locks.offsets_by_key.remove(&key);
            }
            if locks.by_offset.is_empty() {
                self.spans.remove(&place.span);
            }
            self.encoded_bytes -= place.encoded_len() + lock.encoded_len();
            holders.push(lock.holder);
        }
        self.len -= holders.len();
        for same in holders.chunk_by(Arc::ptr_eq) {
            let holder = &same[0];
            let held = self.holders.get_mut(holder).expect("a lock has its holder");
            *held -= same.len();
            if *held == 0 {
                self.holders.remove(holder);
                self.encoded_bytes -= holder_bytes(holder);
            }
        }
        Ok(())
    }
}

/// With the count of its locks.
fn holder_bytes(holder: &LockHolder) -> usize {
    holder.encoded_len() + u32::BYTES_MIN
}

type ByHolder = SortedMap<Arc<LockHolder>, SortedMap<LockPlace, Lock>>;

impl Codec for ShareLocks {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        let mut by_holder = ByHolder::new();
        for (place, lock) in self.iter() {
            by_holder.entry(lock.holder.clone()).or_default().insert(place, lock.clone());
        }
        by_holder.encode_to(out);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let mut all = Self::default();
        for (holder, locks) in reader.read::<ByHolder>()? {
            codec::ensure(!locks.is_empty(), "a holder's locks")?;
            for (place, lock) in locks {
                codec::ensure(
                    all.insert(place.span, &holder, [(place.offset, lock)]).is_ok(),
                    "a record lock",
                )?;
            }
        }
        Ok(all)
    }
}

impl<'a> Live<'a> {
    /// `None` if the topic has no such share group. Only a group that keeps its keys in order stores any locks.
    #[must_use]
    pub fn share_locks(self, group: &GroupName) -> Option<&'a ShareLocks> {
        Some(&self.vnode().tables.share_runs(self.id(), group)?.extension.locks)
    }
}

impl Vnode {
    pub(super) fn lock_records(&mut self, request: &LockRecords) -> Result<Reply, Refusal> {
        let topic = request.topic;
        let group = &request.group;
        let mut locks = self.writable_tables(topic)?.locks_of(topic, group)?.clone();
        if request.reset_epoch < self.oldest_valid_epoch(topic, group) {
            return Err(Refusal::GroupReset);
        }
        let holder = Arc::new(request.holder.clone());
        for (&partition, PartitionRecords { span, records }) in &request.partitions {
            // After a split, the other half would not see these locks.
            let chain = self.tables.chain(topic, partition).filter(|chain| chain.span() == *span);
            let stored = chain.and_then(|chain| self.tables.share_partition(topic, group, chain));
            let stored = stored.ok_or(Refusal::InvalidPosition)?;
            if !records.iter().all(|record| stored.is_deliverable(record.offset)) {
                return Err(Refusal::InvalidPosition);
            }
            let new = records.iter().map(|record| (record.offset, request.lock_on(*record, &holder)));
            locks.insert(*span, &holder, new)?;
        }
        if locks.len() > limits::UNFINISHED_OFFSETS_PER_TOPIC_MAX {
            return Err(Refusal::TooManyPositions);
        }
        self.tables.set_locks(topic, group, locks);
        Ok(Reply::LocksChanged)
    }

    pub(super) fn end_locks(&mut self, request: &EndLocks) -> Result<Reply, Refusal> {
        let topic = request.topic;
        let group = &request.group;
        let mut locks = self.writable_tables(topic)?.locks_of(topic, group)?.clone();
        locks.remove(&request.locks)?;
        let row = self.tables.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        let mut partitions = Vec::new();
        for (span, runs) in request.runs() {
            for partition in row.partitions_in(span) {
                let runs = runs.clone();
                partitions.push(PartitionOutcomes {
                    partition: partition.number,
                    span: partition.span,
                    runs,
                });
            }
        }
        if !partitions.is_empty() {
            let reset_epoch = self.reset_epoch(topic);
            self.advance(&StoreOutcomes {
                topic,
                group: group.clone(),
                reset_epoch,
                at: request.at,
                partitions,
            })?;
        }
        self.tables.set_locks(topic, group, locks);
        self.count_dead(topic, group, request.dead_records());
        Ok(Reply::LocksChanged)
    }
}

impl Tables {
    fn locks_of(&self, topic: TopicId, group: &GroupName) -> Result<&ShareLocks, Refusal> {
        self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        let row = self.positions.get(topic, group).ok_or(Refusal::NoSuchGroup)?;
        Ok(&row.share.as_ref().ok_or(Refusal::WrongGroupKind)?.extension.locks)
    }

    pub(super) fn set_locks(&mut self, topic: TopicId, group: &GroupName, locks: ShareLocks) {
        self.update_extension(topic, group, |extension| extension.locks = locks);
    }
}
