//! The rows of share groups, their two commands and their reads.
//!
//! A share group's ordinary position is its *start*, below which every offset is finished. Retention, resharding,
//! the trash and backups therefore treat it like any other group. [`share_runs`](super::share_runs) has what lies
//! above the start. Only groups that keep their keys in order store [locks](super::share_locks).
//!
//! Invariants:
//! - A row keeps its kind until it is deleted. Each kind refuses the commands of the other.
//! - Apart from a [redelivery](super::redelivery), whatever else moves a position drops the runs of its span. That
//!   can repeat a record, but never skips one.
//! - A share group's row never expires.

use types::codec::Codec;
use types::collections::SortedMap;
use types::{GroupName, KeySpan, Offset, RangeId, ResetEpoch, TopicId, WallTime, limits};

use super::position::GroupPositions;
use super::runs::{OFFSET_MAX, Run, RunState, Runs, are_ordered};
use super::share_locks::ShareLocks;
use super::share_runs::{Extension, ShareRuns, SpanRuns};
use super::tables::Tables;
use super::{Chain, Export, Live, Refusal, Reply, SpanPosition, Vnode};
use crate::machine::Version;

/// The runs of one topic, at which outcomes that add more are refused. Changing it needs a new machine version.
///
/// The leader's limit on unfinished offsets allows half as many. Only splits, which copy runs, can reach this one,
/// and an outcome that finishes a partition's first offsets is accepted even then.
const RUNS_PER_TOPIC_MAX: usize = 1 << 20;
const _: () = assert!(2 * limits::UNFINISHED_OFFSETS_PER_TOPIC_MAX < RUNS_PER_TOPIC_MAX);

/// What has become of some offsets of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct PartitionOutcomes {
    pub partition: u32,
    /// The partition's keys when its records were read.
    pub span: KeySpan,
    /// Sorted and disjoint. Offsets below the group's start are ignored.
    pub runs: Vec<Run>,
}

/// Arguments of [`Command::StoreOutcomes`](super::Command::StoreOutcomes).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct StoreOutcomes {
    pub topic: TopicId,
    pub group: GroupName,
    /// The topic's epoch when the offsets were locked.
    pub reset_epoch: ResetEpoch,
    /// The proposer's clock.
    pub at: WallTime,
    /// Applied in this order. A partition may be listed more than once.
    pub partitions: Vec<PartitionOutcomes>,
}

impl StoreOutcomes {
    #[must_use]
    pub fn has_dead_records(&self) -> bool {
        let mut runs = self.partitions.iter().flat_map(|partition| &partition.runs);
        runs.any(|run| matches!(run.state, RunState::Dead { .. }))
    }

    pub(super) fn needs_release_0_7(&self) -> bool {
        self.partitions.iter().flat_map(|partition| &partition.runs).any(|run| run.state.needs_release_0_7())
    }
}

/// Arguments of [`Command::SetShareStarts`](super::Command::SetShareStarts).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct SetShareStarts {
    pub topic: TopicId,
    pub group: GroupName,
    /// The proposer's clock.
    pub at: WallTime,
    /// The first offset to deliver, by partition. At least one.
    pub starts: SortedMap<u32, u64>,
    /// Whether a row that exists is moved too. That drops the runs of these partitions, ends all locks, and raises the
    /// reset epoch.
    pub is_reset: bool,
}

/// A share group's stored progress in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharePartition<'a> {
    /// Every offset below this is finished.
    pub start: u64,
    /// None is below `start`.
    pub runs: &'a Runs,
}

impl SharePartition<'_> {
    /// `None` if the offset has no stored delivery.
    #[must_use]
    pub fn state_at(self, offset: u64) -> Option<RunState> {
        if offset < self.start { Some(RunState::Finished) } else { self.runs.state_at(offset) }
    }

    /// Whether the offset is neither finished nor dead.
    #[must_use]
    pub fn is_deliverable(self, offset: u64) -> bool {
        matches!(self.state_at(offset), None | Some(RunState::Available { .. }))
    }
}

/// Only a complete state has groups.
impl<'a> Live<'a> {
    #[must_use]
    pub fn is_share_group(self, group: &GroupName) -> bool {
        self.vnode().is_share_group(self.id(), group)
    }

    /// `None` if the topic has no such share group or partition.
    #[must_use]
    pub fn share_partition(self, group: &GroupName, partition: u32) -> Option<SharePartition<'a>> {
        self.vnode().tables.share_partition(self.id(), group, self.chain(partition)?)
    }

    /// The records that were rejected or ran out of deliveries, since the vnode has had machine version 6.
    #[must_use]
    pub fn share_dead_total(self, group: &GroupName) -> u64 {
        self.vnode().tables.share_runs(self.id(), group).map_or(0, |runs| runs.extension.dead_total)
    }

    /// The offsets below the last run of each partition that the group has not finished. Those that both halves of
    /// a split have inherited count once. O(1).
    #[must_use]
    pub fn share_unfinished(self, group: &GroupName) -> u64 {
        let runs = self.vnode().tables.share_runs(self.id(), group);
        runs.map_or(0, |runs| runs.totals().unfinished())
    }

    /// The sum of [`share_unfinished`](Self::share_unfinished) over the topic's groups. O(1).
    #[must_use]
    pub fn share_unfinished_total(self) -> u64 {
        self.vnode().tables.positions.shares().totals_of(self.id()).unfinished()
    }
}

impl Vnode {
    /// Whether the group's row on the topic is that of a share group.
    #[must_use]
    pub fn is_share_group(&self, topic: TopicId, group: &GroupName) -> bool {
        self.tables.share_runs(topic, group).is_some()
    }

    /// The share groups with records that wait for their dead letter, except those of trashed topics. Uses an index.
    pub fn groups_with_dead_records(&self) -> impl Iterator<Item = &(TopicId, GroupName)> {
        self.tables.positions.shares().with_dead_records().filter(|(topic, _)| !self.is_trashed(*topic))
    }

    pub(super) fn store_outcomes(&mut self, outcomes: &StoreOutcomes) -> Result<Reply, Refusal> {
        let topic = outcomes.topic;
        let group = &outcomes.group;
        self.writable_tables(topic)?.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        if outcomes.reset_epoch < self.oldest_valid_epoch(topic, group) {
            return Err(Refusal::GroupReset);
        }
        let died = self.advance(outcomes)?;
        self.count_dead(topic, group, died);
        Ok(Reply::OutcomesStored)
    }

    /// Stores all of the outcomes, or none. Returns the number of offsets that were not dead before.
    pub(super) fn advance(&mut self, outcomes: &StoreOutcomes) -> Result<u64, Refusal> {
        let topic = outcomes.topic;
        let group = &outcomes.group;
        let progress = self.tables.progress_after(outcomes)?;
        let died = progress.died;
        self.count_expired_in(topic, group, &progress.spans(), outcomes.at, |vnode| {
            vnode.tables.store_progress(topic, group, progress, outcomes.at)
        })?;
        self.tables.unmark_dead(outcomes);
        Ok(died)
    }

    pub(super) fn count_dead(&mut self, topic: TopicId, group: &GroupName, died: u64) {
        if died > 0 && self.version >= Version::RELEASE_0_6 {
            self.tables
                .update_extension(topic, group, |it| it.dead_total = it.dead_total.saturating_add(died));
        }
    }

    pub(super) fn set_share_starts(&mut self, set: &SetShareStarts) -> Result<Reply, Refusal> {
        let topic = set.topic;
        let group = &set.group;
        let row = self.writable_tables(topic)?.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        let is_whole = set.starts.len() == row.partition_count();
        self.tables.check_may_share(topic, group)?;
        let is_change = set.is_reset || !self.is_share_group(topic, group);
        if is_change && !self.is_partial {
            let progress = self.tables.progress_at(topic, &set.starts)?;
            self.count_expired_in(topic, group, &progress.spans(), set.at, |vnode| {
                vnode.tables.store_progress(topic, group, progress, set.at)
            })?;
        }
        if !set.is_reset {
            return Ok(Reply::ShareStartsSet);
        }
        self.tables.record_reset(topic, group.clone(), false)?;
        self.tables.set_locks(topic, group, ShareLocks::default());
        if is_whole {
            self.forget_expired(topic, group);
        }
        Ok(Reply::ShareStartsSet)
    }
}

impl Export {
    /// The topic's share groups, sorted bytewise.
    pub fn share_groups(&self) -> impl Iterator<Item = &GroupName> {
        self.tables.positions.iter().filter(|(.., row)| row.share.is_some()).map(|(_, group, _)| group)
    }
}

/// The new progress of some partitions, by the start of their spans.
#[derive(Default)]
pub(super) struct Progress {
    runs: SortedMap<u64, SpanRuns>,
    positions: SortedMap<u64, SpanPosition>,
    /// The offsets that it makes dead.
    died: u64,
}

impl Progress {
    pub(super) fn set(&mut self, chain: Chain<'_>, runs: SpanRuns) {
        self.positions.insert(chain.span().start(), chain.position_at(runs.start));
        self.runs.insert(chain.span().start(), runs);
    }

    pub(super) fn spans(&self) -> Vec<KeySpan> {
        self.runs.values().map(|runs| runs.span).collect()
    }

    /// How many more runs the row has with this progress. Inherited runs stay with the other half of their split.
    fn runs_added_to(&self, stored: &ShareRuns) -> usize {
        let own = |new: &SpanRuns| stored.covering(new.span).filter(|old| old.span == new.span);
        let replaced: usize = self.runs.values().filter_map(own).map(|old| old.runs.len()).sum();
        let new: usize = self.runs.values().map(|new| new.runs.len()).sum();
        new.saturating_sub(replaced)
    }
}

impl Tables {
    pub(super) fn share_runs(&self, topic: TopicId, group: &GroupName) -> Option<&ShareRuns> {
        self.positions.get(topic, group)?.share.as_deref()
    }

    /// Whether a record has died of a cause that release 0.6 does not know. Visits only the dead runs.
    pub(super) fn has_deaths_of_release_0_7(&self) -> bool {
        let groups = self.positions.shares().with_dead_records();
        let spans =
            groups.filter_map(|(topic, group)| self.share_runs(*topic, group)).flat_map(ShareRuns::spans);
        spans.flat_map(|span| span.runs.dead()).any(|run| run.state.needs_release_0_7())
    }

    pub(super) fn share_partition(
        &self,
        topic: TopicId,
        group: &GroupName,
        chain: Chain<'_>,
    ) -> Option<SharePartition<'_>> {
        let row = self.positions.get(topic, group)?;
        Some(match row.share.as_ref()?.covering(chain.span()) {
            Some(stored) => SharePartition { start: stored.start, runs: &stored.runs },
            None => SharePartition { start: row.start_in(chain), runs: Runs::none() },
        })
    }

    /// Does nothing unless the topic has this share group.
    pub(super) fn update_extension(
        &mut self,
        topic: TopicId,
        group: &GroupName,
        change: impl FnOnce(&mut Extension),
    ) {
        self.positions.update(topic, group, |row| {
            if let Some(share) = &mut row.share {
                change(&mut share.extension);
            }
        });
    }

    /// Refuses a command of ordinary groups on the row of a share group.
    pub(super) fn check_not_share(&self, topic: TopicId, group: &GroupName) -> Result<(), Refusal> {
        if self.share_runs(topic, group).is_some() { Err(Refusal::WrongGroupKind) } else { Ok(()) }
    }

    /// Offsets that a transaction holds reserve the name for an ordinary group, because their commit cannot fail.
    fn check_may_share(&self, topic: TopicId, group: &GroupName) -> Result<(), Refusal> {
        let is_ordinary = match self.positions.get(topic, group) {
            Some(row) => row.share.is_none(),
            None => self.pending_offsets.has_group(topic, group),
        };
        if is_ordinary { Err(Refusal::WrongGroupKind) } else { Ok(()) }
    }

    fn progress_at(&self, topic: TopicId, starts: &SortedMap<u32, u64>) -> Result<Progress, Refusal> {
        if starts.is_empty() || starts.values().any(|start| *start > OFFSET_MAX) {
            return Err(Refusal::InvalidPosition);
        }
        let mut progress = Progress::default();
        for (&partition, &start) in starts {
            let chain = self.chain(topic, partition).ok_or(Refusal::InvalidPosition)?;
            progress.set(chain, SpanRuns::without_runs(chain.span(), start));
        }
        Ok(progress)
    }

    fn progress_after(&self, outcomes: &StoreOutcomes) -> Result<Progress, Refusal> {
        let topic = outcomes.topic;
        let row = self.positions.get(topic, &outcomes.group).ok_or(Refusal::NoSuchGroup)?;
        let stored = row.share.as_deref().ok_or(Refusal::WrongGroupKind)?;
        let mut progress = Progress::default();
        for PartitionOutcomes { partition, span, runs } in &outcomes.partitions {
            let chain = self.chain(topic, *partition).ok_or(Refusal::InvalidPosition)?;
            // After a split, the other half's records would be finished without a delivery.
            if chain.span() != *span || !are_ordered(runs) {
                return Err(Refusal::InvalidPosition);
            }
            let before = progress.runs.get(&span.start()).or(stored.covering(*span)).cloned();
            let before = before.unwrap_or_else(|| SpanRuns::without_runs(*span, row.start_in(chain)));
            let after = before.after(runs);
            let died = after.runs.counts().dead.saturating_sub(before.runs.counts().dead);
            progress.died = progress.died.saturating_add(died);
            progress.set(chain, SpanRuns { span: *span, ..after });
        }
        let added = progress.runs_added_to(stored);
        if added > 0 && self.positions.shares().totals_of(topic).runs + added > RUNS_PER_TOPIC_MAX {
            return Err(Refusal::TooManyPositions);
        }
        Ok(progress)
    }

    /// Creates the row if there is none. `progress` must not be empty then.
    pub(super) fn store_progress(
        &mut self,
        topic: TopicId,
        group: &GroupName,
        progress: Progress,
        at: WallTime,
    ) -> Result<(), Refusal> {
        if self.positions.get(topic, group).is_some() {
            let stored = self.positions.update(topic, group, |row| row.store_progress(progress, at));
            return stored.expect("looked up above");
        }
        if self.positions.is_full(topic) {
            return Err(Refusal::TooManyGroups);
        }
        let mut row = self.new_group(topic, group);
        row.store_progress(progress, at)?;
        self.positions.set(topic, group.clone(), row);
        Ok(())
    }

    /// The offset up to which all partitions in `span` keep their records, if each range ends at its `end_of`.
    pub(super) fn surviving_end(
        &self,
        topic: TopicId,
        span: KeySpan,
        end_of: impl Fn(RangeId) -> Option<Offset>,
    ) -> u64 {
        let end_in = |chain: Chain<'_>| {
            let cut = chain.links().find_map(|link| {
                let end = link.partition_offset(end_of(link.range)?);
                link.end.is_none_or(|former| end < former).then_some(end)
            });
            cut.unwrap_or(u64::MAX)
        };
        let partitions = self.topics.get(topic).into_iter().flat_map(|row| row.partitions_in(span));
        partitions.filter_map(|partition| self.chain(topic, partition.number)).map(end_in).min().unwrap_or(0)
    }
}

impl GroupPositions {
    /// A partition that was added after the group's first assignment has no position.
    fn start_in(&self, chain: Chain<'_>) -> u64 {
        chain.offset_of(&self.positions).unwrap_or(0)
    }

    fn store_progress(&mut self, progress: Progress, at: WallTime) -> Result<(), Refusal> {
        self.merge(&Vec::from_iter(progress.positions.into_values()), at)?;
        let stored = self.share.get_or_insert_default();
        for runs in progress.runs.into_values() {
            stored.set(runs);
        }
        Ok(())
    }
}
