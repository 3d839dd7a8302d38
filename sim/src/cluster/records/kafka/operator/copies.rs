//! Counts the copies of records on the disks, including those of nodes that are down.
//!
//! - `COPIES`: when a complete copy of retained records leaves a disk, as many remain as before, or as many as the
//!   operator has asked for by a factor or by a shrink. That holds for repair, balancing, compaction and removed nodes.
//!   A reshard likewise gives no topic a smaller Raft group.
//! - `MIN-INSYNC`: an acknowledged record is on `min.insync.replicas` disks.

use std::rc::Rc;

use metadata::cluster::{Cluster, RingChange};
use metadata::vnode::Segment;
use storage::segment::layout;
use types::collections::{SortedMap, SortedSet};
use types::record::Record;
use types::{NodeId, Offset, RangeId, SegmentId, VnodeId};

use super::model::{Place, Stored};
use super::{Checked, SECOND, state};
use crate::cluster::records::durable_image::{self, ReplicaImage};
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

const CHECK_INTERVAL: u64 = SECOND / 10;

#[derive(Default)]
pub(super) struct Copies {
    segments: SortedMap<SegmentId, Tracked>,
    vnodes: Option<Vnodes>,
    checked_at: u64,
}

/// The ring at the previous check.
#[derive(Clone, Copy)]
struct Vnodes {
    /// The id of the next new vnode.
    next: VnodeId,
    /// The size of the smallest placement, or of the cluster.
    members_min: usize,
}

/// A sealed segment, until its last copy is gone.
#[derive(Debug)]
struct Tracked {
    topic: usize,
    last: Offset,
    listed: Vec<NodeId>,
    holders: SortedSet<NodeId>,
    /// The most copies that it has had, including the extra one during a move.
    peak: usize,
    /// The most replicas that it has listed at once.
    width: usize,
    /// The smallest size of the cluster that the operator has agreed to, at any time since the seal.
    staying: usize,
    /// The digests of incomplete copies, which are read again only when they change.
    incomplete: SortedMap<NodeId, u64>,
}

impl Stored {
    /// The segment that has this offset now, unless it has expired or is evicted.
    fn local_segment(&self, range: RangeId, offset: Offset) -> Option<(SegmentId, &Segment)> {
        let (id, row) = self.vnode.segment_at(range, offset)?;
        (row.start <= offset && !row.is_evicted()).then_some((id, row))
    }
}

impl World {
    /// The node's durable copy, if it is readable through `last`.
    fn copy_on(
        &self,
        id: NodeId,
        segment: SegmentId,
        last: Offset,
    ) -> Result<Option<Rc<ReplicaImage>>, Violation> {
        let Some(node) = self.nodes.get(&id) else { return Ok(None) };
        let reaches = |image: &Rc<ReplicaImage>| {
            image.batches.last().is_some_and(|batch| last < batch.header.end_offset())
        };
        Ok(durable_image::replica(node, segment)?.filter(reaches))
    }

    fn holders_of(&self, segment: SegmentId, last: Offset) -> Result<Vec<NodeId>, Violation> {
        let mut holders = Vec::new();
        for id in self.ids() {
            if self.copy_on(id, segment, last)?.is_some() {
                holders.push(id);
            }
        }
        Ok(holders)
    }

    fn staying_members(&self) -> usize {
        // A node that has just started knows no members.
        self.newest_cluster().filter(|cluster| cluster.active_count() > 0).map_or(usize::MAX, Cluster::size)
    }

    /// Notes the topic's new sealed segments and replica sets.
    pub(super) fn track_segments(&mut self, topic: usize) -> Checked {
        let Some(stored) = state(self).model.topics[topic].stored.clone() else { return Ok(()) };
        let staying = self.staying_members();
        self.careless().copies.segments.retain(|id, tracked| {
            tracked.topic != topic || stored.local_segment(id.range, tracked.last).is_some()
        });
        for (id, row) in
            stored.vnode.ranges_of(stored.id).flat_map(|(range, _)| stored.vnode.segments_of(range))
        {
            let Some(end) = row.end().filter(|end| row.start < *end && !row.is_evicted()) else { continue };
            let known = state(self).copies.segments.get(&id);
            if known.is_some_and(|tracked| tracked.listed == row.replicas) {
                continue;
            }
            self.clock
                .log(|| format!("segment {id} of r{topic}, {}..{end}, lists {:?}", row.start, row.replicas));
            let last = Offset(end.0 - 1);
            if known.is_none() {
                self.locate_records(topic, id, &row.replicas, last)?;
            }
            let tracked = self.careless().copies.segments.entry(id).or_insert_with(|| Tracked {
                topic,
                last,
                listed: Vec::new(),
                holders: SortedSet::new(),
                peak: 0,
                width: 0,
                staying,
                incomplete: SortedMap::new(),
            });
            tracked.listed.clone_from(&row.replicas);
            tracked.width = tracked.width.max(row.replicas.len());
            tracked.staying = tracked.staying.min(staying);
        }
        Ok(())
    }

    /// Finds the duplicates that expire before anybody reads them.
    fn locate_records(
        &mut self,
        topic: usize,
        segment: SegmentId,
        replicas: &[NodeId],
        last: Offset,
    ) -> Checked {
        for (offset, record) in self.sealed_records(segment, replicas, last)? {
            let model = &mut self.careless().model;
            let number = model.identify(topic, &record)?;
            model.locate(number, Place { range: segment.range.seq, offset })?;
        }
        Ok(())
    }

    /// The records through `last`, from the first of the replicas that has them all.
    pub(super) fn sealed_records(
        &self,
        segment: SegmentId,
        replicas: &[NodeId],
        last: Offset,
    ) -> Result<Vec<(Offset, Record)>, Violation> {
        let image =
            replicas.iter().find_map(|id| self.copy_on(*id, segment, last).transpose()).transpose()?;
        let mut all = Vec::new();
        for batch in
            image.iter().flat_map(|image| &image.batches).filter(|batch| batch.header.base_offset <= last)
        {
            let records = broker::payload::records_of(batch);
            all.extend(records.map_err(|error| Violation::new("CODEC", error.to_string()))?);
        }
        Ok(all)
    }

    pub(super) fn check_copies(&mut self) -> Checked {
        let now = self.clock.now;
        if now < state(self).copies.checked_at + CHECK_INTERVAL {
            return Ok(());
        }
        let staying = self.staying_members();
        let mut segments = std::mem::take(&mut self.careless().copies.segments);
        for (segment, tracked) in &mut segments {
            tracked.staying = tracked.staying.min(staying);
            self.find_removed_copies(*segment, tracked)?;
            self.find_new_copies(*segment, tracked)?;
        }
        let vnodes = self.check_new_vnodes(staying)?;
        self.careless().copies = Copies { segments, vnodes, checked_at: now };
        Ok(())
    }

    fn check_new_vnodes(&self, staying: usize) -> Result<Option<Vnodes>, Violation> {
        let before = state(self).copies.vnodes;
        let Some(topology) = self.newest_cluster().and_then(Cluster::topology) else { return Ok(before) };
        let mut now = Vnodes { next: topology.next_vnode, members_min: staying };
        let before = before.unwrap_or(now);
        let promised = before.members_min.min(staying);
        let pending = topology.pending.iter().filter_map(|intent| match &intent.change {
            RingChange::Split { vnode, nodes, .. } => Some((vnode, nodes)),
            RingChange::Merge { .. } => None,
        });
        for (vnode, nodes) in topology.placements.iter().chain(pending) {
            ensure(*vnode < before.next || nodes.len() >= promised, "COPIES", || {
                format!("vnode {vnode} starts on {nodes:?}, and takes topics that were on {promised} nodes")
            })?;
            now.members_min = now.members_min.min(nodes.len());
        }
        // The nodes that are up may know only an older ring.
        now.next = now.next.max(before.next);
        Ok(Some(now))
    }

    fn find_new_copies(&self, segment: SegmentId, tracked: &mut Tracked) -> Checked {
        for id in &tracked.listed {
            let Some(node) = self.nodes.get(id).filter(|_| !tracked.holders.contains(id)) else { continue };
            let dir = layout::dir(segment);
            if !node.disks[0].has_dir(dir.as_str()) {
                continue;
            }
            let digest = node.disks[0].digest_of(dir.as_str(), |_| true);
            let has_changed = tracked.incomplete.insert(*id, digest) != Some(digest);
            if has_changed && self.copy_on(*id, segment, tracked.last)?.is_some_and(|image| image.is_intact())
            {
                tracked.holders.insert(*id);
            }
        }
        tracked.peak = tracked.peak.max(tracked.holders.len());
        Ok(())
    }

    fn find_removed_copies(&mut self, segment: SegmentId, tracked: &mut Tracked) -> Checked {
        let dir = layout::dir(segment);
        let has_dir =
            |id: &NodeId| self.nodes.get(id).is_some_and(|node| node.disks[0].has_dir(dir.as_str()));
        let removed = Vec::from_iter(tracked.holders.iter().copied().filter(|id| !has_dir(id)));
        let model = &state(self).model;
        let Some(stored) = model.topics[tracked.topic].stored.as_ref().filter(|_| !removed.is_empty()) else {
            return Ok(());
        };
        let Some((current, row)) = stored.local_segment(segment.range, tracked.last) else { return Ok(()) };
        let remaining = self.holders_of(current, tracked.last)?;
        // A copy that has had a disk error was taken by that fault.
        let failed =
            self.records.write_failed.iter().filter(|(_, other)| [segment, current].contains(other)).count();
        let promised =
            tracked.peak.min(tracked.staying).min(model.lowest_factor(tracked.topic, tracked.width));
        ensure(!remaining.is_empty() && remaining.len() + failed >= promised, "COPIES", || {
            format!(
                "{removed:?} gave up {segment}, which leaves {current} on {remaining:?} and not on {promised} \
                 disks; it lists {:?}; {tracked:?}; {}",
                row.replicas,
                model.describe_topic(tracked.topic)
            )
        })?;
        tracked.holders.retain(|id| !removed.contains(id));
        tracked.incomplete.clear();
        self.summary.copies_removed += removed.len() as u64;
        Ok(())
    }

    /// Takes a record that has just been acknowledged.
    pub(super) fn check_min_insync(&mut self, number: usize) -> Checked {
        let model = &state(self).model;
        let write = &model.writes[number];
        let needed = model.lowest_min_insync(write.topic);
        let (Some(place), Some(stored), 2..) = (write.place, &model.topics[write.topic].stored, needed)
        else {
            return Ok(());
        };
        let range = RangeId { topic: stored.id, seq: place.range };
        let Some((segment, _)) = stored.local_segment(range, place.offset) else { return Ok(()) };
        let holders = self.holders_of(segment, place.offset)?;
        let failed = self.records.write_failed.iter().filter(|(_, other)| *other == segment).count();
        ensure(holders.len() + failed >= needed, "MIN-INSYNC", || {
            let topic = model.describe_topic(write.topic);
            format!(
                "{} is acknowledged, but only {holders:?} have it in {segment}; {topic}",
                model.describe(number)
            )
        })?;
        self.summary.min_insync_audits += 1;
        Ok(())
    }
}
