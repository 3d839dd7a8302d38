//! Checks the node's disk jobs and metadata changes against the deletion rules.

use metadata::vnode::{Segment, Vnode};
use storage::disk::{DiskJob, Step};
use storage::segment::layout;
use types::collections::{SortedMap, SortedSet};
use types::{Offset, RangeId, SegmentId, TopicId};

use super::retention::{RetentionLimits, effective_limits, read_by_all};
use crate::invariants::{Violation, deletion, ensure};

/// Maximum time from a retention decision to its commit, in microseconds. Any limits in force during this
/// window may justify an expiry.
const DECISION_WINDOW: u64 = 20_000_000;

#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The segments in the latest metadata.
    pub(super) listed: SortedMap<SegmentId, Segment>,
    topics: SortedSet<TopicId>,
    /// Each topic's current retention limits.
    current: SortedMap<TopicId, RetentionLimits>,
    /// Each topic's recent limits, with the time each was last in force.
    recent: SortedMap<TopicId, SortedMap<RetentionLimits, u64>>,
    /// The highest offset that all of a topic's groups had committed at any one time. Positions never rewind
    /// here, but a new group can lower the current minimum.
    consumed: SortedMap<TopicId, u64>,
    /// Segments that were opened. The directory of any other segment never held data.
    pub(super) created: SortedSet<SegmentId>,
    /// When the current process could first have seen each orphan, in microseconds.
    pub(super) orphaned_since: SortedMap<SegmentId, u64>,
    /// Segments registered in advance as successors of active ones.
    prepared: SortedSet<SegmentId>,
    /// Replicas with an injected bit flip.
    pub(super) corrupt: SortedSet<SegmentId>,
    /// Replicas that the node reported as damaged.
    pub(super) reported: SortedSet<SegmentId>,
    /// The highest wall-clock time seen, in milliseconds.
    pub(super) wall_max: u64,
}

impl Checker {
    pub(super) fn on_crash(&mut self) {
        self.orphaned_since.clear();
    }

    /// Checks a job before it is submitted to the data volume.
    pub(super) fn check_job(
        &self,
        job: &DiskJob,
        expiring: impl Fn(SegmentId) -> bool,
    ) -> Result<(), Violation> {
        for step in &job.steps {
            match step {
                Step::CreateDir(name) => {
                    if let Some(segment) = layout::parse_dir(name.as_str()) {
                        // One step may have applied both the segment's registration and its topic's deletion.
                        let topic_deleted = !self.topics.contains(&segment.range.topic);
                        let is_listed =
                            self.listed.contains_key(&segment) || self.prepared.contains(&segment);
                        ensure(topic_deleted || is_listed, "INV-40", || {
                            format!("a directory is being created for the unregistered {segment}")
                        })?;
                    }
                }
                Step::Remove(path) | Step::Rename { from: path, .. } => {
                    let segment = path.dir.as_ref().and_then(|dir| layout::parse_dir(dir.as_str()));
                    let is_log = path.name.as_str().ends_with(".log");
                    if let Some(segment) = segment.filter(|_| is_log) {
                        let listed = self.listed.contains_key(&segment) && self.created.contains(&segment);
                        ensure(!(listed && expiring(segment)), "INV-37", || {
                            format!("the log of {segment} is being removed before its removal has committed")
                        })?;
                        ensure(!listed, "INV-36", || {
                            format!("the log of {segment} is being removed while the metadata lists it")
                        })?;
                    }
                }
                Step::RemoveDir(_)
                | Step::SyncDir(_)
                | Step::Open { .. }
                | Step::Create { .. }
                | Step::Close(_)
                | Step::Write { .. }
                | Step::Zero { .. }
                | Step::Sync(_)
                | Step::Allocate { .. }
                | Step::Truncate { .. }
                | Step::Read { .. }
                | Step::ReadFrames { .. }
                | Step::List(_) => {}
            }
        }
        Ok(())
    }

    /// Records a new metadata state and checks the segments that it dropped.
    pub(super) fn on_metadata_change(
        &mut self,
        vnode: &Vnode,
        now: u64,
        limits_of: impl Fn(TopicId) -> Option<RetentionLimits>,
    ) -> Result<(), Violation> {
        let topics: SortedSet<TopicId> = vnode.topics().map(|(id, _)| id).collect();
        let previous = std::mem::take(&mut self.current);
        for (topic, limits) in previous {
            self.recent.entry(topic).or_default().insert(limits, now);
        }
        self.recent.retain(|topic, _| topics.contains(topic));
        self.recent.values_mut().for_each(|all| all.retain(|_, at| *at + DECISION_WINDOW >= now));
        self.current = topics.iter().filter_map(|topic| Some((*topic, limits_of(*topic)?))).collect();
        for topic in &topics {
            let consumed = self.consumed.entry(*topic).or_default();
            *consumed = read_by_all(vnode, *topic).max(*consumed);
        }
        self.consumed.retain(|topic, _| topics.contains(topic));
        let ranges = topics.iter().flat_map(|topic| vnode.ranges_of(*topic));
        let prepared = ranges.filter_map(|(range, _)| vnode.prepared_segment(range));
        let prepared: SortedSet<SegmentId> = prepared.map(|(segment, _)| segment).collect();
        for dropped in self.prepared.difference(&prepared) {
            self.orphaned_since.insert(*dropped, now);
        }
        self.prepared = prepared;
        let listed: SortedMap<SegmentId, Segment> =
            vnode.segments().map(|(id, segment)| (id, segment.clone())).collect();
        let removed: Vec<SegmentId> =
            self.listed.keys().filter(|id| !listed.contains_key(id)).copied().collect();
        for segment in removed {
            if topics.contains(&segment.range.topic) {
                self.check_expiry(segment)?;
            }
            self.listed.remove(&segment);
            self.corrupt.remove(&segment);
            self.orphaned_since.insert(segment, now);
        }
        self.topics = topics;
        self.listed = listed;
        Ok(())
    }

    /// Checks a segment that was dropped from a topic that still exists.
    fn check_expiry(&self, segment: SegmentId) -> Result<(), Violation> {
        let row = &self.listed[&segment];
        if row.end() == Some(row.start) {
            return Ok(());
        }
        let range = self.segments_of(segment.range);
        let is_oldest = range.first().is_some_and(|(first, _)| *first == segment);
        deletion::oldest(segment, row.is_active(), is_oldest)?;
        let segments: Vec<Segment> = range.into_iter().map(|(_, segment)| segment.clone()).collect();
        let topic = segment.range.topic;
        let recent = self.recent.get(&topic).into_iter().flat_map(SortedMap::keys);
        let mut candidates = recent.chain(self.current.get(&topic));
        let consumed = self.consumed.get(&topic).copied().unwrap_or_default();
        let allowed = candidates.any(|limits| limits.allows_expiry(&segments, consumed, self.wall_max));
        ensure(allowed, "INV-38", || format!("{segment} expired without exceeding a retention limit"))
    }

    fn segments_of(&self, range: RangeId) -> Vec<(SegmentId, &Segment)> {
        self.listed.iter().filter(|(id, _)| id.range == range).map(|(id, segment)| (*id, segment)).collect()
    }

    /// Counts the offsets in `from..to` that belong to corrupt segments. These are the only listed offsets
    /// that readers may skip.
    pub(super) fn corrupt_offsets_between(&self, range: RangeId, from: Offset, to: Offset) -> u64 {
        let corrupt = self.corrupt.iter().filter(|segment| segment.range == range);
        let extent = |segment: &SegmentId| {
            let listed = self.listed.get(segment)?;
            Some(listed.end()?.min(to).0.saturating_sub(listed.start.max(from).0))
        };
        corrupt.filter_map(extent).sum()
    }

    /// Starts the grace period of the orphans present at startup.
    pub(super) fn on_startup_scan(&mut self, on_disk: &SortedSet<SegmentId>, now: u64) {
        let is_listed =
            |segment: &SegmentId| self.listed.contains_key(segment) || self.prepared.contains(segment);
        let unlisted = on_disk.iter().filter(|segment| !is_listed(segment));
        self.orphaned_since.extend(unlisted.map(|segment| (*segment, now)));
    }

    /// Checks INV-39 for a removed orphan.
    pub(super) fn check_orphan_removal(
        &self,
        segment: SegmentId,
        now: u64,
        rules: &broker::api::maintenance_config::OrphanSweepConfig,
    ) -> Result<(), Violation> {
        let known_for = self.orphaned_since.get(&segment).map_or(0, |since| now.saturating_sub(*since));
        let passes = rules.interval * (rules.passes_min.max(1) - 1);
        let grace_period = u64::try_from(rules.min_age.max(passes).as_micros()).unwrap_or(u64::MAX);
        deletion::grace_period_elapsed(segment, self.listed.contains_key(&segment), known_for, grace_period)
    }
}

/// Computes a topic's retention limits from the node's metadata.
pub(super) fn limits_of(
    config: &broker::Config,
    cluster: &metadata::cluster::Cluster,
    vnode: &Vnode,
    topic: TopicId,
) -> Option<RetentionLimits> {
    vnode.stored(topic).map(|topic| effective_limits(config, cluster, topic))
}
