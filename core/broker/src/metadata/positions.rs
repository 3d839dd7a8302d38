//! Committed positions, which only the members of a topic's vnode store.
//!
//! Any other node has just the answers that `groups` has fetched for its own consumers. For every other
//! consumer group the positions are unknown, which must not be mistaken for "never committed".

use metadata::vnode::{Live, RunState, Runs};
use peer::message::group::{Committed, GroupKey, ShareOutcomes};
use types::collections::{SortedMap, SortedSet};
use types::cursor::SpanPosition;
use types::{GroupName, Instant, ResetEpoch, TopicId, WallTime};

use super::catalog::Catalog;

#[derive(Debug, Default)]
pub(crate) struct Positions {
    pub(crate) fetched: SortedMap<GroupKey, Answer>,
    /// For the share groups whose locks this node holds. `share_groups` updates it every second while they fetch.
    pub(crate) in_flight: SortedMap<GroupKey, InFlight>,
    /// Counts the redeliveries that this node is proposing. Retention must not go by their groups' positions meanwhile.
    pub(crate) redelivering: SortedMap<TopicId, u32>,
}

/// The records of a share group that are locked or backing off. They count as lag, but no member could fetch them.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    /// Their number in each partition, by the start of its key span.
    pub(crate) offsets: SortedMap<u64, u64>,
    /// Likewise, the records that wait for their time, or behind one of their key that does. They are no lag, and not
    /// among `offsets`.
    pub(crate) delayed: SortedMap<u64, u64>,
    /// When the newest of the locks began.
    pub(crate) delivered_at: Option<Instant>,
    /// The partitions in which a key's records wait for a worker that seems to hang, by the start of their spans.
    pub(crate) hung: SortedSet<u64>,
    /// Those whose further records an ordered group's bound holds back.
    pub(crate) bounded: SortedSet<u64>,
    /// Whether the topic's limit on unfinished offsets keeps the group from new ones.
    pub(crate) is_topic_full: bool,
}

/// A member's answer. It includes every commit that was acknowledged before query `ticket` started.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) committed: Committed,
    /// Set for a share group.
    pub(crate) outcomes: Option<ShareOutcomes>,
    pub(crate) ticket: u64,
    pub(crate) received_at: Instant,
}

impl Positions {
    pub(crate) fn on_redelivery_ended(&mut self, topic: TopicId) {
        if let Some(count) = self.redelivering.remove(&topic).filter(|count| *count > 1) {
            self.redelivering.insert(topic, count - 1);
        }
    }

    /// Empty if the group has never committed, and `None` if this node does not know or the topic is absent.
    pub(crate) fn committed<'a>(&'a self, meta: &'a Catalog, key: &GroupKey) -> Option<&'a [SpanPosition]> {
        let topic = meta.resolve(key.topic).ok()?;
        match meta.holds_positions(key.topic) {
            true => Some(topic.positions(&key.group)),
            false => Some(&self.fetched.get(key)?.committed.positions),
        }
    }

    /// False also if this node does not know the group's positions.
    pub(crate) fn is_share_group(&self, meta: &Catalog, key: &GroupKey) -> bool {
        match meta.holds_positions(key.topic) {
            true => meta.state_for(key.topic).is_share_group(key.topic, &key.group),
            false => self.fetched.get(key).is_some_and(|answer| answer.outcomes.is_some()),
        }
    }

    /// What lies above a share group's [`committed`](Self::committed) positions. `None` for any other group.
    pub(crate) fn share_outcomes(&self, meta: &Catalog, key: &GroupKey) -> Option<ShareOutcomes> {
        let topic = meta.resolve(key.topic).ok()?;
        match meta.holds_positions(key.topic) {
            true => topic.is_share_group(&key.group).then(|| count_outcomes(topic, &key.group)),
            false => self.fetched.get(key)?.outcomes.clone(),
        }
    }

    /// The number of a share group's records that wait for their time, by the start of their partition's span. Only the
    /// leader of the vnode knows them.
    pub(crate) fn delayed(&self, key: &GroupKey) -> SortedMap<u64, u64> {
        self.in_flight.get(key).map(|it| it.delayed.clone()).unwrap_or_default()
    }

    /// The epoch of the state that [`committed`](Self::committed) positions come from.
    pub(crate) fn committed_epoch(&self, meta: &Catalog, key: &GroupKey) -> ResetEpoch {
        match meta.holds_positions(key.topic) {
            true => meta.state_for(key.topic).reset_epoch(key.topic),
            false => self.fetched.get(key).map(|it| it.committed.reset_epoch).unwrap_or_default(),
        }
    }

    /// The time of the group's last commit that this node knows of.
    pub(crate) fn committed_at(&self, meta: &Catalog, key: &GroupKey) -> Option<WallTime> {
        match meta.holds_positions(key.topic) {
            true => meta.state_for(key.topic).committed_at(key.topic, &key.group),
            false => self.fetched.get(key)?.committed.at,
        }
    }

    /// The number of groups on the key's topic, and the bytes that count against a member's budget for them.
    pub(crate) fn position_load(&self, meta: &Catalog, key: &GroupKey) -> Option<(u64, u64)> {
        if !meta.holds_positions(key.topic) {
            let committed = &self.fetched.get(key)?.committed;
            return Some((committed.topic_groups, committed.charged_bytes));
        }
        let vnode = meta.state_for(key.topic);
        let own = vnode.expected_position_usage(key.topic).bytes().max(vnode.position_bytes_of(key.topic));
        let bytes = own.saturating_add(meta.position_bytes());
        Some((vnode.group_load(key.topic) as u64, bytes as u64))
    }
}

/// Divides the runs of each partition among the ranges of its chain.
fn count_outcomes(topic: Live<'_>, group: &GroupName) -> ShareOutcomes {
    let mut outcomes = ShareOutcomes::new();
    for partition in 0..topic.partition_count() as u32 {
        let Some(stored) = topic.share_partition(group, partition) else { continue };
        let Some(last) = stored.runs.last() else { continue };
        let Some(chain) = topic.chain(partition) else { continue };
        for link in chain.links() {
            let Some(range) = topic.range(link.range.seq) else { continue };
            let retained = link.partition_offset(topic.start_of_keys(link.range.seq, chain.span()));
            let start = stored.start.max(retained);
            let end = link.end.map_or(last.end, |end| end.min(last.end));
            if start >= end {
                continue;
            }
            // The group finishes a jump as a whole, before it gets any later offset.
            let jumped = topic.vnode().jumped(link.range, link.range_offset(start)..link.range_offset(end));
            let finished = count_finished(stored.runs, start, end).saturating_sub(jumped);
            let parts = range.span.size() / chain.span().size();
            let counts = outcomes.entry(link.range.seq).or_default();
            counts.finished += finished / parts;
            counts.unfinished += (end - start - jumped - finished).div_ceil(parts);
            counts.is_estimate |= link.is_shared;
        }
    }
    outcomes
}

fn count_finished(runs: &Runs, start: u64, end: u64) -> u64 {
    if runs.last().is_some_and(|last| last.end <= end) {
        return runs.counts_from(start).finished;
    }
    let within = runs.ending_after(start).take_while(|run| run.start < end);
    let finished = within.filter(|run| run.state == RunState::Finished);
    finished.map(|run| run.end.min(end).saturating_sub(run.start.max(start))).sum()
}
