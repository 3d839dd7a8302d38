//! The offsets that Kafka transactions have sent, but neither committed nor aborted.
//!
//! Invariants:
//! - Limits apply when offsets are held. Their commit is decided elsewhere, and cannot be refused.
//! - Committed offsets keep the order in which their group accepted them, as in Kafka. A later commit or reset
//!   therefore wins.
//! - Only the end of its own transaction releases an offset. One that arrives after that stays until the vnode's
//!   leader has asked the coordinator, and is aborted. One that its group's deletion has made void may go earlier.

use std::sync::Arc;

use bytes::BytesMut;
use imbl::OrdMap;
use types::codec::{Codec, Reader, Writer};
use types::collections::SortedSet;
use types::{GroupName, ProducerId, ResetEpoch, TopicId, WallTime};

use super::table::{Table, row_bytes};
use super::tables::Tables;
use super::{Commit, CommitOrder, OffsetChanges, Refusal, Usage, Vnode};
use crate::machine::Version;
use crate::sections::Error;

/// Estimated memory of the pending offsets of one vnode, of one group on one topic, and of an empty row.
const VNODE_BYTES_MAX: usize = 32 * 1024 * 1024;
const GROUP_BYTES_MAX: usize = VNODE_BYTES_MAX / 8;
const ROW_BYTES: usize = 1024;

/// One transaction of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct TransactionKey {
    pub producer: ProducerId,
    pub number: u64,
}

/// What [`OffsetChanges`] do in their transaction. Only `Hold` has offsets.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum OffsetsStep {
    /// Counts against this user's share of the vnode's limit.
    Hold(Arc<str>) = 0,
    Commit = 1,
    Abort = 2,
}

type Key = ((TopicId, GroupName), TransactionKey, CommitOrder);

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
struct Row {
    changes: OffsetChanges,
    reset_epoch: ResetEpoch,
    at: WallTime,
    user: Arc<str>,
}

impl Row {
    fn bytes(&self) -> usize {
        ROW_BYTES + self.changes.bytes()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PendingOffsets {
    rows: OrdMap<Key, Arc<Row>>,
    /// Derived from `rows`.
    usage: Usage,
}

impl PendingOffsets {
    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        !self.of(topic, None).is_empty()
    }

    pub(super) fn has_group(&self, topic: TopicId, group: &GroupName) -> bool {
        !self.of(topic, Some(group)).is_empty()
    }

    /// The rows of one group, or of all.
    fn of(&self, topic: TopicId, group: Option<&GroupName>) -> Vec<(Key, Arc<Row>)> {
        let name = group.cloned().unwrap_or_else(|| GroupName::new(b"").expect("it is short enough"));
        let first = TransactionKey { producer: ProducerId(0), number: 0 };
        let rows = self.rows.range(((topic, name), first, CommitOrder::default())..);
        let rows = rows.take_while(|((it, ..), _)| it.0 == topic && group.is_none_or(|group| *group == it.1));
        rows.map(|(key, row)| (key.clone(), row.clone())).collect()
    }

    /// Removes the group's offsets that were accepted before `epoch`.
    pub(super) fn remove_before(&mut self, topic: TopicId, group: &GroupName, epoch: ResetEpoch) {
        for (key, row) in self.of(topic, Some(group)) {
            if row.reset_epoch < epoch {
                self.remove(&key);
            }
        }
    }

    fn insert(&mut self, key: Key, row: Arc<Row>) {
        self.remove(&key);
        self.usage.replace(&row.user, 0, row.bytes() + name_bytes(&key));
        self.rows.insert(key, row);
    }

    fn remove(&mut self, key: &Key) {
        if let Some(row) = self.rows.remove(key) {
            self.usage.replace(&row.user, row.bytes() + name_bytes(key), 0);
        }
    }
}

fn name_bytes(((_, group), ..): &Key) -> usize {
    group.excess_bytes()
}

impl Table for PendingOffsets {
    const SECTION: u16 = 20;
    const SINCE: Version = Version::FIRST;
    const IS_IN_PARTIAL_STATES: bool = false;

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        for (key, row) in from.of(topic, None) {
            self.insert(key, row);
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        for (key, _) in self.of(topic, None) {
            self.remove(&key);
        }
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.of(topic, None).iter().map(|(key, row)| row_bytes(key, row)).sum()
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.rows.len(), self.rows.iter().map(|(key, row)| (key.clone(), row)));
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        for row in reader.rows()? {
            let (key, row): (Key, Arc<Row>) = row?;
            let ((topic, _), ..) = key;
            tables.topics.get(topic).ok_or(Error::Inconsistent("pending offsets have no topic"))?;
            tables.pending_offsets.insert(key, row);
        }
        Ok(())
    }
}

impl Vnode {
    /// The partitions whose offset an unfinished transaction may change.
    #[must_use]
    pub fn unstable_partitions(&self, topic: TopicId, group: &GroupName) -> SortedSet<u32> {
        let rows = self.tables.pending_offsets.of(topic, Some(group));
        rows.iter().flat_map(|(_, row)| row.changes.offsets.keys().copied()).collect()
    }

    /// The transactions that hold offsets, with the time of each request.
    pub fn pending_offsets(&self) -> impl Iterator<Item = (&(TopicId, GroupName), TransactionKey, WallTime)> {
        self.tables
            .pending_offsets
            .rows
            .iter()
            .map(|((group, transaction, _), row)| (group, *transaction, row.at))
    }

    pub(super) fn commit_or_hold(&mut self, commit: Commit) -> Result<(), Refusal> {
        if self.is_trashed(commit.topic) {
            return Err(Refusal::NoSuchTopic);
        }
        let Some((transaction, step)) = commit.kafka.as_ref().and_then(|it| it.transaction.clone()) else {
            return self.commit_unless_reset(commit);
        };
        let topic = commit.topic;
        let group = GroupName::new(&commit.group).map_err(|_| Refusal::InvalidGroup)?;
        self.writable_tables(topic)?.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        if let OffsetsStep::Hold(user) = step {
            self.tables.check_not_share(topic, &group)?;
            if self.tables.topics.get(topic).is_some_and(super::Topic::can_split) {
                return Err(Refusal::NotPinned);
            }
            return self.hold_offsets(commit, group, transaction, user);
        }
        self.end_pending_offsets((topic, Some(&group)), transaction, step == OffsetsStep::Commit, commit.at);
        Ok(())
    }

    /// Ends what a transaction holds for one group, or for all.
    pub(super) fn end_pending_offsets(
        &mut self,
        (topic, group): (TopicId, Option<&GroupName>),
        transaction: TransactionKey,
        is_commit: bool,
        at: WallTime,
    ) {
        let rows = self.tables.pending_offsets.of(topic, group);
        for (key, row) in rows.into_iter().filter(|(key, _)| key.1 == transaction) {
            self.tables.pending_offsets.remove(&key);
            if is_commit {
                let ((_, group), ..) = key;
                let commit = Commit::new(topic, group.as_bytes().to_vec().into(), Vec::new(), at);
                let replaces = Some(self.native_offsets(topic, &group));
                let kafka = Some(Box::new(OffsetChanges { replaces, ..row.changes.clone() }));
                // It fails if the group has been reset meanwhile.
                _ = self.commit_unless_reset(Commit { kafka, reset_epoch: row.reset_epoch, ..commit });
            }
        }
    }

    /// Lets the held offsets outlast the next reset, which moves only `reset_partition` and begins `reset_epoch`.
    /// Otherwise their transaction would commit without them, and its input be processed twice.
    pub(super) fn renew_pending_offsets(
        &mut self,
        topic: TopicId,
        group: &GroupName,
        reset_epoch: ResetEpoch,
        reset_partition: u32,
    ) {
        let previous = self.last_reset(topic, group);
        for (key, held) in self.tables.pending_offsets.of(topic, Some(group)) {
            let mut renewed = Row { reset_epoch, ..Row::clone(&held) };
            renewed.changes.offsets.remove(&reset_partition);
            // The reset forgets the skips that would have stopped these offsets at their commit.
            for (_, to) in self.skips_since(topic, group, held.reset_epoch) {
                let partition = to.range.0 as u32;
                let pending = held.changes.offsets.get(&partition).and_then(Option::as_ref);
                if pending.is_some_and(|it| it.offset.max(0).cast_unsigned() < to.next.0) {
                    renewed.changes.offsets.remove(&partition);
                }
            }
            if held.reset_epoch >= previous && !renewed.changes.offsets.is_empty() {
                self.tables.pending_offsets.insert(key, Arc::new(renewed));
            }
        }
    }

    fn hold_offsets(
        &mut self,
        commit: Commit,
        group: GroupName,
        transaction: TransactionKey,
        user: Arc<str>,
    ) -> Result<(), Refusal> {
        let Commit { topic, at, reset_epoch, kafka, .. } = commit;
        let new = Row { changes: *kafka.expect("it names the transaction"), reset_epoch, at, user };
        let order = new.changes.order;
        let offsets = &new.changes.offsets;
        if reset_epoch < self.oldest_valid_epoch(topic, &group) {
            return Err(Refusal::GroupReset);
        } else if offsets.keys().any(|partition| self.chain(topic, *partition).is_none()) {
            return Err(Refusal::InvalidPosition);
        }
        // The group's coordinator has yet to learn of a split, and to remove the members that read across it.
        let row = self.tables.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        if !row.is_fixed() && (1..row.partition_count()).contains(&(new.changes.partitions_seen as usize)) {
            return Err(Refusal::StaleCommit);
        }
        let positions = &self.tables.positions;
        let pending = &mut self.tables.pending_offsets;
        let rows = pending.of(topic, Some(&group));
        if new.bytes() > pending.usage.room(&new.user, VNODE_BYTES_MAX)
            || rows.iter().map(|(_, row)| row.bytes()).sum::<usize>() + new.bytes() > GROUP_BYTES_MAX
            || positions.get(topic, &group).is_none() && positions.is_full(topic)
        {
            return Err(Refusal::TooManyGroups);
        }
        // Some applications send their offsets after each record.
        for (key, row) in rows.iter().filter(|(key, _)| key.1 == transaction && key.2 < order) {
            if row.changes.offsets.keys().all(|partition| offsets.contains_key(partition)) {
                pending.remove(key);
            }
        }
        pending.insert(((topic, group), transaction, order), Arc::new(new));
        Ok(())
    }
}
