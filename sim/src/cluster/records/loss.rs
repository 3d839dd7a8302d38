//! The `loss` world: records disappear through retention, or through damage beyond the fault tolerance.
//!
//! Only the records of the affected segments may be dropped. All other checks still apply: nothing else is
//! missing, invented or duplicated, offsets are not reused, every node boots, and ranges stay writable. Loss
//! must never be silent: if a reader misses an acknowledged record, a node must report the skip.

use std::time::Duration;

use broker::api::maintenance_config;
use broker::{Config, Fetched, LogEvent};
use metadata::vnode::{Segment, Vnode};
use rand::RngExt;
use types::collections::{SortedMap, SortedSet};
use types::{Offset, RangeId, SegmentId};

use super::clock_jumps::Clocks;
use super::damage::ReplicaDamage;
use super::durable_image;
use super::model::{Model, RecordId, record_label};
use crate::cluster::world::World;
use crate::invariants::{Violation, deletion};

#[derive(Debug, Default)]
pub(in crate::cluster) struct Loss {
    /// The retention limit per range, in runs where records expire.
    pub(super) bytes_max: Option<u64>,
    /// Set in runs where records expire by age instead, and clocks jump.
    pub(in crate::cluster) clocks: Option<Clocks>,
    /// Set in the `histories` world, where ranges change all the time and records expire at this age.
    pub(super) history_ms: Option<u64>,
    /// Whether this run damages every replica of some segments.
    pub(in crate::cluster) destroys_segments: bool,
    /// The end offset and records of each sealed segment.
    sealed: SortedMap<SegmentId, (Offset, SortedSet<RecordId>)>,
    pub(super) destroyed: SortedSet<SegmentId>,
    /// The range of each dropped record.
    dropped_from: SortedMap<RecordId, RangeId>,
    /// Ranges for which a node reported that a reader skipped records.
    skip_reported: SortedSet<RangeId>,
    /// Segments of which a replica dropped a torn tail. In any world, their seal may reserve offsets. That
    /// excuses no missing record.
    torn: SortedSet<SegmentId>,
    /// The topics that have had such a gap.
    torn_topics: SortedSet<String>,
}

impl Loss {
    pub(super) fn new(seed: u64) -> Self {
        let bytes_max = [None, Some(0), None, Some(3000), Some(20_000)][(seed % 5) as usize];
        let clocks = (seed % 5 >= 3 && seed.is_multiple_of(2)).then(Clocks::default);
        Self { bytes_max, clocks, destroys_segments: bytes_max.is_none(), ..Self::default() }
    }

    pub(super) fn with_long_history(seed: u64) -> Self {
        let history_ms = Some([0, 1500, 6000][(seed % 3) as usize]);
        Self { bytes_max: Some(u64::MAX), history_ms, ..Self::default() }
    }

    /// Whether a reader that has seen only `seen` may be notified that records of `topic` have expired.
    pub(super) fn may_report_expiry(&self, topic: types::TopicId, seen: &SortedSet<RecordId>) -> bool {
        self.history_ms.is_none()
            || self.dropped_from.iter().any(|(record, range)| range.topic == topic && !seen.contains(record))
    }

    pub(in crate::cluster) fn is_enabled(&self) -> bool {
        self.destroys_segments || self.bytes_max.is_some()
    }

    /// Whether a segment was destroyed, or sealed with reserved offsets.
    pub(super) fn has_had_gap(&self) -> bool {
        !self.destroyed.is_empty() || !self.torn_topics.is_empty()
    }

    pub(super) fn configure(&self, config: &mut Config) {
        if self.bytes_max.is_some() {
            config.set_limit("retention.range.bytes", self.bytes_max);
            config.retention.interval = Duration::from_secs(2);
        }
        if self.history_ms.is_some() {
            config.set_limit("retention.ms", self.history_ms);
            config.retention.interval = Duration::from_millis(500);
        }
        if let Some(clocks) = &self.clocks {
            clocks.configure(config);
        }
    }

    pub(in crate::cluster) fn on_log_event(&mut self, log_event: &LogEvent) {
        if let LogEvent::Maintenance(maintenance_config::LogEvent::Skipped { range, .. }) = log_event {
            self.skip_reported.insert(*range);
        } else if let LogEvent::Store(storage::store::LogEvent::TornTail { segment, .. }) = log_event {
            self.torn.insert(*segment);
        }
    }

    /// Whether the page reports a loss in a topic of which the simulator has destroyed records.
    pub(super) fn reports_destroyed(&self, fetched: &Fetched) -> bool {
        fetched.lost > 0 && self.destroyed.iter().any(|id| Some(id.range.topic) == fetched.topic_id)
    }

    /// The segments that were sealed with reserved offsets after a torn tail.
    pub(super) fn torn_gaps<'a>(&self, state: &'a Vnode) -> Vec<(SegmentId, &'a Segment)> {
        let rows = self.torn.iter().filter_map(|id| Some((*id, state.segment(*id)?)));
        rows.filter(|(_, row)| row.lost() >= types::limits::RESERVED_OFFSETS_MIN).collect()
    }

    fn topics_with_torn_gaps(&self, state: &Vnode) -> SortedSet<String> {
        let topics = self.torn_gaps(state).into_iter().filter_map(|(id, _)| state.stored(id.range.topic));
        topics.map(|topic| topic.name.as_str().to_owned()).collect()
    }

    /// Compaction keeps a gap, but gives its segment another id.
    pub(super) fn remember_torn_gaps(&mut self, state: &Vnode) {
        let topics = self.topics_with_torn_gaps(state);
        self.torn_topics.extend(topics);
    }

    /// Removes and returns the sealed segments that this state has seen sealed but no longer lists.
    pub(super) fn take_expired(&mut self, state: &Vnode) -> Vec<(SegmentId, SortedSet<RecordId>)> {
        let is_expired = |(segment, (end, _)): &(&SegmentId, &(Offset, _))| {
            state.is_range_removed(segment.range)
                || state.range(segment.range).is_some_and(|range| range.sealed_end >= *end)
                    && state.segments_of(segment.range).next().is_none_or(|(_, first)| first.start >= *end)
        };
        let expired: Vec<SegmentId> =
            self.sealed.iter().filter(is_expired).map(|(segment, _)| *segment).collect();
        expired.into_iter().filter_map(|segment| Some((segment, self.sealed.remove(&segment)?.1))).collect()
    }

    /// Removes and returns the records that have expired because a later range with their keys has lost a record.
    pub(super) fn take_overtaken(
        &mut self,
        state: &Vnode,
        model: &Model,
    ) -> Vec<(SegmentId, SortedSet<RecordId>)> {
        let mut overtaken = Vec::new();
        for (segment, (_, record_ids)) in self.sealed.iter_mut().filter(|(_, (_, ids))| !ids.is_empty()) {
            let spans = deletion::overtaken_keys(state, segment.range);
            let Some(topic) = state.stored(segment.range.topic).filter(|_| !spans.is_empty()) else {
                continue;
            };
            let is_overtaken = |id: &RecordId| {
                let key = model.sent(*id).and_then(|record| record.key.as_ref());
                key.is_none_or(|key| spans.contains(topic.keyspace.position(topic.key_hash, key)))
            };
            overtaken.push((*segment, record_ids.iter().copied().filter(is_overtaken).collect()));
            record_ids.retain(|id| !is_overtaken(id));
        }
        overtaken
    }
}

impl World {
    pub(super) fn has_torn_gap(&self, topic: &str) -> bool {
        let loss = &self.records.loss;
        // The seal may have been applied in this same step.
        loss.torn_topics.contains(topic)
            || self.latest_vnode_states().into_iter().any(|it| loss.topics_with_torn_gaps(it).contains(topic))
    }

    /// Such a page moves the cursor, so it does not mean the end even if it has no records.
    pub(super) fn reports_torn_gap(&self, topic: &str, fetched: &Fetched) -> bool {
        fetched.lost == wire::response::Page::LOST_UNKNOWN && self.has_torn_gap(topic)
    }

    /// Returns the records of a segment found on any disk, below `end` if given.
    fn record_ids_in(
        &self,
        segment: SegmentId,
        end: Option<Offset>,
    ) -> Result<SortedSet<RecordId>, Violation> {
        let mut record_ids = SortedSet::new();
        for node in self.nodes.values() {
            if let Some(image) = durable_image::replica(node, segment)? {
                let with_offsets = (image.extent.base.0..).zip(&image.record_ids);
                record_ids.extend(
                    with_offsets
                        .filter(|(offset, _)| end.is_none_or(|end| *offset < end.0))
                        .map(|(_, record)| *record),
                );
            }
        }
        Ok(record_ids)
    }

    /// Remembers the records of a newly sealed segment, which may now expire.
    pub(super) fn track_for_expiry(&mut self, segment: SegmentId, end: Offset) -> Result<(), Violation> {
        if self.records.loss.bytes_max.is_some() {
            let record_ids = self.record_ids_in(segment, Some(end))?;
            self.records.loss.sealed.insert(segment, (end, record_ids));
        }
        Ok(())
    }

    pub(super) fn mark_dropped(&mut self, segment: SegmentId, record_ids: SortedSet<RecordId>) {
        for record in record_ids {
            self.records.model.mark_dropped(record);
            self.records.loss.dropped_from.insert(record, segment.range);
            self.summary.records_dropped += 1;
        }
    }

    /// Cuts power to all replica nodes of a random segment and damages every replica.
    pub(super) fn destroy_random_segment(&mut self) -> Result<(), Violation> {
        let state = self.records.topics.iter().filter_map(|topic| self.latest_state_of(topic));
        let all: Vec<_> = state.flat_map(Vnode::segments).map(|(id, listed)| (id, listed.clone())).collect();
        if all.is_empty() {
            return Ok(());
        }
        let (segment, listed) = &all[self.records.rng.random_range(0..all.len())];
        listed.replicas.iter().for_each(|id| self.stop_process(*id, true));
        let record_ids = self.record_ids_in(*segment, listed.end())?;
        self.records.model.dedup_state_lost.extend(record_ids.iter().filter(|_| listed.is_active()));
        self.mark_dropped(*segment, record_ids);
        self.records.loss.destroyed.insert(*segment);
        for id in &listed.replicas {
            // Delete unsealed replicas, because damage to their last flush would look like a torn write.
            let image = durable_image::replica(&self.nodes[id], *segment)?;
            let is_sealed = image.is_some_and(|image| image.extent.state == storage::store::State::Sealed);
            let damage = if (listed.is_active() && !is_sealed) || self.records.rng.random_bool(0.3) {
                ReplicaDamage::Remove
            } else {
                [ReplicaDamage::CorruptLog, ReplicaDamage::Truncate][self.records.rng.random_range(0..2)]
            };
            self.damage(*id, *segment, damage);
        }
        Ok(())
    }

    /// Describes an acknowledged record that a reader missed without any node reporting a skip, if any.
    pub(super) fn find_unreported_loss(&self) -> Option<String> {
        let records = &self.records;
        let mut unreported =
            records.loss.dropped_from.iter().filter(|(_, range)| !records.loss.skip_reported.contains(range));
        unreported.find_map(|(record, range)| {
            let topic = records.model.acknowledged_topic(*record)?;
            let affected = records
                .readers
                .iter()
                .find(|reader| reader.topic == topic && !reader.progress.seen.contains(record))?;
            Some(format!(
                "{} of {range:?} was lost without being reported: {}",
                record_label(*record),
                affected.last_reply
            ))
        })
    }
}
