//! The offsets that Kafka clients commit.
//!
//! A commit sets the group's position, which both protocols read. Beside it, the offset and its metadata are
//! kept as they were sent, because Kafka accepts offsets that no position has: negative or expired ones.
//!
//! Invariants:
//! - A partition number becomes a key span only here. A proposer that has missed a split would otherwise
//!   commit for keys that the consumer never received.
//! - An offset is stored by span, so both halves of a split inherit it. A native commit removes it.
//! - A change replaces only what is known to be older, so one that arrives late undoes nothing. Kafka's commits
//!   and deletions have their [`CommitOrder`], and resets their epoch. A native commit has neither: the change
//!   must name its offset, which the coordinator learns from a refusal, and so only while its client waits.

use std::sync::Arc;

use types::codec::Codec;
use types::collections::{SharedSort, SortedMap};
use types::{GroupName, KeySpan, TopicId, TopicName, WallTime, limits};

use super::added_partitions::Marks;
use super::kind::fixed_span;
use super::overlay::{overlay, without};
use super::position::GroupPositions;
use super::reset::{DELETED_GROUPS_MAX, EXCESS_BYTES_MAX};
use super::skip::undoes;
use super::{Chain, Commit, Refusal, Reply, SpanPosition, Vnode};

/// Estimated memory of one stored offset without its metadata, and of an empty table of them.
const OFFSET_BYTES: usize = 112;
const TABLE_BYTES: usize = 640;

/// What a Kafka client has committed for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: i64,
    /// Whether the client named a leader epoch. It gets back the topic's current one.
    pub has_leader_epoch: bool,
    /// At most [`CommittedOffset::METADATA_BYTES_MAX`] bytes.
    pub metadata: Arc<str>,
}

types::encode_as!(
    CommittedOffset => (u64, Arc<str>, bool),
    |it| (it.offset.cast_unsigned(), it.metadata.clone(), it.has_leader_epoch),
    |it| (it.1.len() <= Self::METADATA_BYTES_MAX)
        .then(|| Self { offset: it.0.cast_signed(), metadata: it.1, has_leader_epoch: it.2 })
);

impl CommittedOffset {
    /// Kafka counts the units of UTF-16.
    pub const METADATA_CHARS_MAX: usize = 4096;
    /// Such a unit has up to three bytes in UTF-8.
    pub const METADATA_BYTES_MAX: usize = 3 * Self::METADATA_CHARS_MAX;

    /// An offset without metadata.
    #[must_use]
    pub fn new(offset: i64) -> Self {
        Self { offset, has_leader_epoch: false, metadata: Arc::default() }
    }

    /// What Kafka reports for a partition without a commit.
    #[must_use]
    pub fn none() -> Self {
        Self::new(-1)
    }

    fn bytes(&self) -> usize {
        OFFSET_BYTES + self.metadata.len()
    }
}

/// The order in which a group's coordinators have accepted its commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct CommitOrder {
    /// 0 for imported offsets, which so precede all commits.
    pub coordinator_epoch: u64,
    /// Rises within an epoch.
    pub sequence: u64,
}

/// The part of a [`Commit`] that replaces its positions if it comes from a Kafka client.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct OffsetChanges {
    pub order: CommitOrder,
    /// By partition. `None` deletes the offset.
    pub offsets: SortedMap<u32, Option<CommittedOffset>>,
    /// [`Vnode::native_offsets`] after the first attempt was refused with [`Refusal::NativeOffsets`].
    pub replaces: Option<SortedMap<u32, u64>>,
    /// The fewest partitions that the topic may have had when the client began to read. 0 if that is unknown.
    pub partitions_seen: u32,
    pub transaction: Option<(super::TransactionKey, super::OffsetsStep)>,
}

impl OffsetChanges {
    /// A deletion fences all earlier changes, even if it names no partition.
    #[must_use]
    pub fn is_deletion(&self) -> bool {
        self.offsets.values().all(Option::is_none)
    }

    /// Estimated memory in bytes, which exceeds the encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.offsets.values().map(|it| it.as_ref().map_or(OFFSET_BYTES, CommittedOffset::bytes)).sum()
    }
}

/// Each group's last deletion of offsets on a topic. It must outlast the group's row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(super) enum OffsetDeletions {
    #[default]
    Empty = 0,
    All(DeletionList) = 1,
    Latest(DeletionList, ForgottenDeletions) = 2,
}

/// Oldest first.
type DeletionList = Arc<Vec<(GroupName, CommitOrder)>>;
/// The highest forgotten order of each coordinator topic. Its groups share one sequence, so a retry is above it.
type ForgottenDeletions = Arc<SortedMap<TopicName, CommitOrder>>;

impl OffsetDeletions {
    /// No deletion of the group's offsets is later than this.
    fn last(&self, group: &GroupName) -> Option<CommitOrder> {
        let find = |list: &DeletionList| list.iter().find(|(name, _)| name == group).map(|(_, order)| *order);
        match self {
            Self::Empty => None,
            Self::All(list) => find(list),
            Self::Latest(list, forgotten) => {
                find(list).or_else(|| forgotten.get(&group.coordinator_topic()).copied())
            }
        }
    }

    fn record(&mut self, group: &GroupName, order: CommitOrder) {
        let (mut list, mut forgotten) = match std::mem::take(self) {
            Self::Empty => (DeletionList::default(), ForgottenDeletions::default()),
            Self::All(list) => (list, ForgottenDeletions::default()),
            Self::Latest(list, forgotten) => (list, forgotten),
        };
        let entries = Arc::make_mut(&mut list);
        entries.retain(|(name, _)| name != group);
        let mut excess_bytes: usize = entries.iter().map(|(name, _)| name.excess_bytes()).sum();
        while entries.len() >= DELETED_GROUPS_MAX || excess_bytes > EXCESS_BYTES_MAX {
            let (oldest, deleted_at) = entries.remove(0);
            excess_bytes -= oldest.excess_bytes();
            let highest = Arc::make_mut(&mut forgotten).entry(oldest.coordinator_topic()).or_default();
            *highest = deleted_at.max(*highest);
        }
        entries.push((group.clone(), order));
        *self = if forgotten.is_empty() { Self::All(list) } else { Self::Latest(list, forgotten) };
    }
}

/// What a group's row has once a Kafka client has committed to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub(super) struct KafkaOffsets {
    /// That of the last change.
    coordinator_epoch: u64,
    /// Whether only Kafka clients have ever written the row.
    expires: bool,
    /// Whether a partition's first commit came after a split that its client may have read across.
    is_partial: bool,
    /// Whether a transaction has ever committed offsets to the row.
    pub(super) is_transactional: bool,
    /// The sum over `offsets`.
    bytes: u64,
    /// Disjoint, and keyed by the start of the span.
    offsets: SortedMap<u64, (KeySpan, CommittedOffset, CommitOrder)>,
}

impl KafkaOffsets {
    pub(super) fn bytes(&self) -> usize {
        TABLE_BYTES + self.bytes as usize
    }

    /// Like `encoded_len`, without visiting the offsets.
    pub(super) fn encoded_bytes(&self) -> usize {
        const ENTRY_BYTES: usize = <(u64, (KeySpan, CommittedOffset, CommitOrder))>::BYTES_MIN;
        let metadata_bytes = self.bytes as usize - self.offsets.len() * OFFSET_BYTES;
        Self::BYTES_MIN + self.offsets.len() * ENTRY_BYTES + metadata_bytes
    }

    pub(super) fn on_native_commit(&mut self, positions: &[SpanPosition]) {
        self.expires = false;
        positions.iter().for_each(|position| self.remove(position.span));
    }

    /// Another cluster's epochs mean nothing, and an old backup must not expire as soon as it is restored.
    pub(super) fn on_restored(&mut self) {
        (self.coordinator_epoch, self.expires) = (0, false);
        self.offsets.values_mut().for_each(|(.., order)| *order = CommitOrder::default());
    }

    /// Keeps only the offset of partition 0, which the partitions of the first growth must not inherit.
    pub(super) fn narrow(&mut self) {
        self.bytes = 0;
        if let Some((_, offset, order)) = std::mem::take(&mut self.offsets).remove(&0) {
            self.insert(fixed_span(0), offset, order);
        }
    }

    /// Whether the partition with this span is stored as having no offset.
    pub(super) fn is_blank(&self, span: KeySpan) -> bool {
        self.last_overlapping(span).is_some_and(|(_, offset, _)| *offset == CommittedOffset::none())
    }

    fn last_overlapping(&self, span: KeySpan) -> Option<&(KeySpan, CommittedOffset, CommitOrder)> {
        let (_, last) = self.offsets.range(..span.end()).next_back()?;
        (last.0.end() > span.start()).then_some(last)
    }

    fn insert(&mut self, span: KeySpan, offset: CommittedOffset, order: CommitOrder) {
        self.bytes += offset.bytes() as u64;
        self.offsets.insert(span.start(), (span, offset, order));
    }

    fn remove(&mut self, span: KeySpan) {
        while let Some((stored, offset, order)) = self.last_overlapping(span).cloned() {
            self.offsets.remove(&stored.start());
            self.bytes -= offset.bytes() as u64;
            if let Some((low, high)) = stored.split().filter(|_| !span.covers(stored)) {
                self.insert(low, offset.clone(), order);
                self.insert(high, offset, order);
            }
        }
    }

    fn is_valid(&self) -> bool {
        self.offsets.iter().all(|(start, (span, ..))| *start == span.start())
            && self.offsets.values().is_sorted_by(|(a, ..), (b, ..)| a.end() <= b.start())
            && self.bytes == self.offsets.values().map(|(_, offset, _)| offset.bytes() as u64).sum::<u64>()
    }
}

impl GroupPositions {
    fn offset(&self, chain: Chain<'_>) -> Option<CommittedOffset> {
        match self.kafka.as_ref().and_then(|kafka| kafka.last_overlapping(chain.span())) {
            Some((_, sent, _)) => (*sent != CommittedOffset::none()).then(|| sent.clone()),
            None => {
                Some(CommittedOffset::new(chain.offset_of(&self.positions)?.try_into().unwrap_or(i64::MAX)))
            }
        }
    }

    pub(super) fn has_offset_in(&self, chain: Chain<'_>, offsets: &std::ops::Range<u64>) -> bool {
        let offset = self.offset(chain).and_then(|committed| u64::try_from(committed.offset).ok());
        offset.is_some_and(|offset| offsets.contains(&offset))
    }

    /// Moves a partition past offsets that have no record. That is no commit, so its metadata and order stay.
    pub(super) fn move_to(&mut self, position: SpanPosition, offset: u64) {
        if !overlay(&mut self.positions, &[position], limits::CURSOR_POSITIONS_MAX) {
            return;
        }
        if let Some(share) = &mut self.share {
            share.remove(position.span);
        }
        if let Some(kafka) = &mut self.kafka
            && let Some((_, sent, order)) = kafka.last_overlapping(position.span).cloned()
        {
            kafka.remove(position.span);
            kafka.insert(position.span, CommittedOffset { offset: offset.cast_signed(), ..sent }, order);
        }
    }

    /// The order of the partition's last commit, if that came from a Kafka client.
    fn kafka_order(&self, chain: Chain<'_>) -> Option<CommitOrder> {
        self.kafka.as_ref()?.last_overlapping(chain.span()).map(|(.., order)| *order)
    }

    fn native_offset(&self, chain: Chain<'_>) -> Option<u64> {
        self.kafka_order(chain).is_none().then(|| chain.offset_of(&self.positions))?
    }

    /// Whether the partition was written after `changes` were accepted. They then count as overwritten there.
    fn supersedes(&self, changes: &OffsetChanges, partition: u32, chain: Chain<'_>) -> Result<bool, Refusal> {
        let Some(native) = self.native_offset(chain) else {
            return Ok(self.kafka_order(chain) >= Some(changes.order));
        };
        let replaces = changes.replaces.as_ref().ok_or(Refusal::NativeOffsets)?;
        Ok(replaces.get(&partition) != Some(&native))
    }
}

impl Vnode {
    /// A group's offset in a partition, whichever protocol committed it. `None` if there is none, as for a share group.
    #[must_use]
    pub fn committed_offset(
        &self,
        topic: TopicId,
        group: &GroupName,
        partition: u32,
    ) -> Option<CommittedOffset> {
        let row = self.tables.positions.get(topic, group).filter(|row| row.share.is_none())?;
        row.offset(self.chain(topic, partition)?)
    }

    /// A group's offsets in the partitions whose last commit or reset was native.
    #[must_use]
    pub fn native_offsets(&self, topic: TopicId, group: &GroupName) -> SortedMap<u32, u64> {
        let row = self.tables.positions.get(topic, group);
        let partitions = 0..self.stored(topic).map_or(0, |it| it.partition_count() as u32);
        partitions.filter_map(|it| Some((it, row?.native_offset(self.chain(topic, it)?)?))).collect()
    }

    /// Whether a Kafka client has ever written the group's positions on a topic.
    #[must_use]
    pub fn has_kafka_commit(&self, topic: TopicId, group: &GroupName) -> bool {
        self.tables.positions.get(topic, group).is_some_and(|row| row.kafka.is_some())
    }

    /// Whether a commit may have covered only one half of the partition that its client had begun to read. The
    /// partitions without an offset must then not be left to `auto.offset.reset`.
    #[must_use]
    pub fn has_partial_commit(&self, topic: TopicId, group: &GroupName) -> bool {
        let kafka = self.tables.positions.get(topic, group).and_then(|row| row.kafka.as_ref());
        kafka.is_some_and(|kafka| kafka.is_partial)
    }

    /// The time of a group's last commit on a topic, if all of them came from Kafka clients.
    #[must_use]
    pub fn expirable_since(&self, topic: TopicId, group: &GroupName) -> Option<WallTime> {
        let row = self.tables.positions.get(topic, group)?;
        // No group can commit while its topic is in the trash.
        let since = row.committed_at.max(self.resolve(topic).ok()?.deletions.undone_at);
        row.kafka.as_ref()?.expires.then_some(since)
    }

    /// The consumer groups with committed positions that sort after `after`, by name and then topic id.
    /// Includes those of trashed topics.
    pub fn groups_by_name(
        &self,
        after: std::ops::Bound<(GroupName, TopicId)>,
    ) -> impl Iterator<Item = &(GroupName, TopicId)> {
        self.tables.positions.by_name(after)
    }

    pub(super) fn commit_offsets(&mut self, commit: &Commit, changes: OffsetChanges) -> Result<(), Refusal> {
        let topic = commit.topic;
        let group = GroupName::new(&commit.group).map_err(|_| Refusal::InvalidGroup)?;
        // The topic's row lists such a group until `ResetGroup` deletes it.
        let must_stay = self.has_been_reset(topic, &group);
        let skips: Vec<_> = self.skips_since(topic, &group, commit.reset_epoch).map(|(_, to)| to).collect();
        let tables = self.writable_tables(topic)?;
        let row = tables.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        tables.check_not_share(topic, &group)?;
        let deleted_at = row.offset_deletions.last(&group);
        let has_split = row.has_split_beyond(changes.partitions_seen);
        let mut is_partial = false;
        let old = tables.positions.get(topic, &group);
        let order = changes.order;
        let epoch = old.and_then(|row| row.kafka.as_ref()).map_or(0, |kafka| kafka.coordinator_epoch);
        let is_import = order.coordinator_epoch == 0 && row.origin.is_some();
        if is_import && epoch > 0 {
            return Err(Refusal::GroupHasCommits);
        }
        // The importer must learn that its offsets were not stored, which a consumer need not.
        let mut stored =
            old.and_then(|row| row.kafka.as_ref()).into_iter().flat_map(|it| it.offsets.values());
        if is_import && (!row.is_importing() || stored.any(|(.., other)| *other >= order)) {
            return Err(Refusal::StaleCommit);
        }
        // An operator deletes a group after a trial run, to have it imported again.
        let deleted_at = deleted_at.filter(|_| !is_import);
        // A transaction commits now, whichever coordinator accepted its offsets.
        let (epoch, deleted_at) = if changes.transaction.is_some() { (0, None) } else { (epoch, deleted_at) };
        if order.coordinator_epoch < epoch || Some(order) <= deleted_at {
            return Err(Refusal::StaleCommit);
        }
        let mut set = Vec::new();
        let mut deleted = Vec::new();
        let mut sent = Vec::new();
        for (&partition, offset) in &changes.offsets {
            let chain = tables.chain(topic, partition).ok_or(Refusal::InvalidPosition)?;
            if old.map_or(Ok(false), |row| row.supersedes(&changes, partition, chain))? {
                continue;
            }
            is_partial |= has_split && offset.is_some() && old.is_none_or(|row| row.offset(chain).is_none());
            let offset = offset.clone().or_else(|| must_stay.then(CommittedOffset::none));
            let position =
                chain.position_at(offset.as_ref().map_or(0, |it| it.offset.max(0).cast_unsigned()));
            if skips.iter().any(|to| undoes(position, *to)) {
                continue;
            }
            (if offset.is_some() { &mut set } else { &mut deleted }).push(position);
            sent.push((chain.span(), offset));
        }
        [&mut set, &mut deleted].into_iter().for_each(|it| it.shared_sort_by_key(|at| at.span.start()));
        let mut positions = without(old.map_or(&[], |row| &row.positions), &deleted);
        let max = limits::CURSOR_POSITIONS_MAX;
        if positions.len() > max || !overlay(&mut positions, &set, max) {
            return Err(Refusal::TooManyPositions);
        }
        let is_new = old.is_none();
        if changes.is_deletion() {
            tables.topics.get_mut(topic).expect("looked up above").offset_deletions.record(&group, order);
        }
        if sent.is_empty() {
            return Ok(());
        } else if positions.is_empty() {
            tables.positions.remove(topic, &group);
            return Ok(());
        } else if is_new && changes.transaction.is_none() && tables.positions.is_full(topic) {
            return Err(Refusal::TooManyGroups);
        } else if is_new {
            let new = tables.new_group(topic, &group);
            tables.positions.set(topic, group.clone(), new);
        }
        tables.positions.update(topic, &group, |row| {
            (row.positions, row.committed_at) = (positions, row.committed_at.max(commit.at));
            let kafka = row.kafka.get_or_insert_default();
            kafka.coordinator_epoch = kafka.coordinator_epoch.max(order.coordinator_epoch);
            // An import may follow for longer than an idle group is kept, and sends only offsets that have changed.
            kafka.expires |= is_new && !is_import;
            kafka.is_transactional |= changes.transaction.is_some();
            for (span, offset) in sent {
                kafka.remove(span);
                row.marks.clear(span);
                offset.into_iter().for_each(|offset| kafka.insert(span, offset, order));
            }
            kafka.is_partial = (kafka.is_partial || is_partial)
                && kafka.offsets.values().any(|(_, offset, _)| *offset != CommittedOffset::none());
            // A group whose offsets are all deleted starts again, whether or not its row must stay.
            if !row.marks.is_empty() && !row.has_offsets() {
                row.marks = Marks::default();
            }
        });
        Ok(())
    }
}

impl super::tables::Tables {
    /// The offsets precede every commit, and do not postpone the group's expiry.
    pub(super) fn commit_starts(
        &mut self,
        topic: TopicId,
        group: &GroupName,
        partitions_seen: u32,
        offsets: &SortedMap<u32, u64>,
    ) -> Result<Reply, Refusal> {
        let has_split = self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?.has_split_beyond(partitions_seen);
        let row = self.positions.get(topic, group).filter(|row| row.kafka.is_some() && row.has_offsets());
        let row = row.ok_or(Refusal::NoSuchGroup)?;
        let mut starts = Vec::new();
        for (&partition, &offset) in offsets {
            let chain = self.chain(topic, partition).ok_or(Refusal::InvalidPosition)?;
            if row.kafka_order(chain).is_none()
                && row.offset(chain).is_none()
                && !row.marks.contains(partition)
            {
                starts.push((chain.position_at(offset), CommittedOffset::new(offset.cast_signed())));
            }
        }
        starts.shared_sort_by_key(|(at, _)| at.span.start());
        let added = Vec::from_iter(starts.iter().map(|(at, _)| *at));
        let mut positions = row.positions.clone();
        if !overlay(&mut positions, &added, limits::CURSOR_POSITIONS_MAX) {
            return Err(Refusal::TooManyPositions);
        }
        self.positions.update(topic, group, |row| {
            row.positions = positions;
            let kafka = row.kafka.get_or_insert_default();
            kafka.is_partial |= has_split && !starts.is_empty();
            for (at, offset) in starts {
                kafka.insert(at.span, offset, CommitOrder::default());
            }
        });
        Ok(Reply::PositionsCommitted(vec![Ok(())]))
    }

    pub(super) fn forget_offset_deletions(&mut self) {
        let used = self.topics.iter().filter(|(_, topic)| topic.offset_deletions != OffsetDeletions::Empty);
        for id in Vec::from_iter(used.map(|(id, _)| id)) {
            self.topics.get_mut(id).expect("listed above").offset_deletions = OffsetDeletions::default();
        }
    }
}
