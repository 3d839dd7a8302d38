//! Verifies durability claims directly against the disks.
//!
//! - INV-1, INV-2: an acknowledged record is on enough disks to survive a total power loss.
//! - OFFSET: the offsets that an append returns hold its records.
//! - INV-8, INV-9: replicas have no gaps and hold identical batches where they overlap.
//! - INV-19, INV-29: see [`super::segment_history`].
//! - INV-15: a segment's end is chosen from fenced replicas, or by a primary that sealed its own.
//! - INV-32: a complete, listed replica is discarded only if another complete one exists.
//! - INV-34, INV-35: each sealed segment eventually has its full number of complete, identical replicas.
//!
//! Replicas damaged by fault injection are exempt.

use std::rc::Rc;

use broker::api::append::StoredBatch;
use metadata::vnode::{Segment, Vnode};
use rand::RngExt;
use storage::store::State;
use types::collections::{SortedMap, SortedSet};
use types::quorum::{ack_count, seal_count};
use types::{Epoch, NodeId, SegmentId, TopicName, VnodeId};

use super::durable_image::{self, ReplicaImage};
use super::model::{RecordId, record_label};
use crate::cluster::world::World;
use crate::invariants::segments::SealEvidence;
use crate::invariants::{Violation, ensure, repair, segments};

/// The durable replicas of every node.
pub(super) type DiskImages = SortedMap<NodeId, SortedMap<SegmentId, Rc<ReplicaImage>>>;

impl World {
    /// Returns what every node would recover after a power loss now.
    pub(super) fn disk_images(&self) -> Result<DiskImages, Violation> {
        self.nodes.iter().map(|(id, node)| Ok((*id, durable_image::replicas(node)?))).collect()
    }

    /// Returns the newest state, on any node, of the vnode that owns a topic.
    pub(super) fn latest_state_of(&self, topic: &str) -> Option<&Vnode> {
        let record = TopicName::new(topic.as_bytes()).ok()?;
        // A migrating topic is temporarily on two vnodes.
        let lists = |state: &&Vnode| state.topic_by_name(&record).is_some() && state.owns(&record);
        // A node that is cut off may still have the state of a vnode that was merged away.
        let current = self.latest_by_vnode().into_iter().filter(|(vnode, _)| !self.has_left(*vnode));
        current.map(|(_, state)| state).find(lists)
    }

    /// Whether the newest metadata lists the node as a replica of the segment.
    pub(in crate::cluster) fn is_listed_replica(&self, segment: SegmentId, id: NodeId) -> bool {
        let listed = |state: &Vnode| state.segment(segment).is_some_and(|row| row.replicas.contains(&id));
        !self.was_deleted(segment)
            && self.latest_by_vnode().into_iter().any(|(vnode, state)| listed(state) && !self.has_left(vnode))
    }

    /// Whether the topic's owning vnode has deleted the segment or the whole topic. Deletion is final, even
    /// if a previous owner still lists it.
    pub(in crate::cluster) fn was_deleted(&self, segment: SegmentId) -> bool {
        self.latest_vnode_states().into_iter().any(|state| {
            if state.has_deleted(segment.range.topic) {
                return true;
            }
            state.stored(segment.range.topic).is_some_and(|topic| state.owns(&topic.name))
                && state.was_allocated(segment)
                && !state.references_segment(segment)
        })
    }

    /// Returns the newest state of each vnode on any running node. This may include a vnode that has left the
    /// ring, whose state lists segments since deleted elsewhere.
    pub(super) fn latest_vnode_states(&self) -> Vec<&Vnode> {
        self.latest_by_vnode().into_values().collect()
    }

    fn latest_by_vnode(&self) -> SortedMap<VnodeId, &Vnode> {
        let mut latest: SortedMap<VnodeId, &Vnode> = SortedMap::new();
        for id in self.nodes.keys() {
            for group in self.groups_of(*id) {
                let Some(state) = self.complete_state(*id, group) else { continue };
                let newest = latest.entry(group).or_insert(state);
                if newest.applied() < state.applied() {
                    *newest = state;
                }
            }
        }
        latest
    }

    /// Checks that an acknowledged request is durable on a quorum. Checks all retried requests and a sample
    /// of the others.
    pub(super) fn audit_acknowledged(&mut self, request: u64, is_retry: bool) -> Result<(), Violation> {
        let Some(settings) = self.records.settings else { return Ok(()) };
        if !self.records.rng.random_ratio(1, settings.audit_one_in) && !is_retry {
            return Ok(());
        }
        let disks = self.disk_images()?;
        check_replicas_match(&disks)?;
        self.clear_repaired(&disks);
        self.check_discarded_replicas(&disks)?;
        let locations = record_locations(&disks, request);
        let empty = SortedMap::new();
        let count = u32::try_from(self.records.model.count(request)).unwrap_or(u32::MAX);
        let needs_no_replica =
            |record| self.records.model.is_dropped(record) || self.tiering.evicted.contains(&record);
        for index in 0..count {
            let record = (request, index);
            let found = locations.get(&record).unwrap_or(&empty);
            let has_quorum = found.iter().any(|(segment, nodes)| {
                let replicas = self.records.history.replicas_of(*segment);
                // The reply may arrive long after the write, so a replica may be rebuilding by now.
                let is_rebuilding = |id: NodeId| {
                    self.records.write_failed.contains(&(id, *segment))
                        && disks[&id].get(segment).is_none_or(|image| image.extent.rebuilding)
                };
                let exempt =
                    replicas.iter().filter(|id| self.is_exempt(**id, *segment) || is_rebuilding(**id));
                !replicas.is_empty() && nodes.len() + exempt.count() >= ack_count(replicas.len())
            });
            segments::on_a_quorum(record_label(record), has_quorum || needs_no_replica(record), || {
                format!("{found:?}")
            })?;
        }
        if !(0..count).any(|index| needs_no_replica((request, index))) {
            let stored = batches_of(&disks, request);
            ensure(self.records.returned.iter().all(|batch| stored.contains(batch)), "OFFSET", || {
                format!("produce {request} returned {:?}, but is in {stored:?}", self.records.returned)
            })?;
        }
        self.summary.audits += 1;
        Ok(())
    }

    /// Whether a replica may lack data, because its node was wiped or the simulator damaged it.
    pub(super) fn is_exempt(&self, id: NodeId, segment: SegmentId) -> bool {
        !self.nodes.contains_key(&id) || self.records.damaged.contains(&(id, segment))
    }

    /// Ends the exemption of damaged replicas that have been repaired.
    fn clear_repaired(&mut self, disks: &DiskImages) {
        let history = &self.records.history;
        self.records.damaged.retain(|(id, segment)| {
            let image = disks.get(id).and_then(|disk| disk.get(segment)).map(Rc::as_ref);
            let end = history.end_of(*segment);
            let is_complete = |image: &ReplicaImage| image.is_intact() && end == Some(image.extent.end);
            !image.is_some_and(is_complete)
        });
        self.records.damaged_after_verify.retain(|replica| self.records.damaged.contains(replica));
    }

    /// Checks INV-32 for listed replicas that were complete at the last audit and no longer are.
    fn check_discarded_replicas(&mut self, disks: &DiskImages) -> Result<(), Violation> {
        let mut complete: SortedMap<SegmentId, SortedSet<NodeId>> = SortedMap::new();
        for (id, disk) in disks {
            for (segment, image) in disk {
                let end = self.records.history.end_of(*segment);
                if image.is_intact() && end.is_some_and(|end| image.extent.end >= end) {
                    complete.entry(*segment).or_default().insert(*id);
                }
            }
        }
        let first = |segment: SegmentId| self.records.history.replicas_of(segment).first().copied();
        let empty = SortedSet::new();
        for (segment, (nodes, previous_first)) in &self.records.complete {
            let complete_now = complete.get(segment).unwrap_or(&empty);
            let listed = self.records.history.replicas_of(*segment);
            let lost = nodes
                .difference(complete_now)
                .filter(|id| listed.contains(id) && !self.is_exempt(**id, *segment));
            for id in lost {
                // A replica quarantined by a disk error or corruption has not been discarded.
                let image = disks.get(id).and_then(|disk| disk.get(segment)).map(Rc::as_ref);
                if image.is_some_and(|image| !image.is_intact() && !image.extent.rebuilding) {
                    continue;
                }
                // The segment has expired or its topic was deleted.
                if !self.records.history.is_listed(*segment) {
                    continue;
                }
                let others = listed.iter().filter(|other| complete_now.contains(other)).count();
                let is_first = *previous_first == Some(*id) && first(*segment) == Some(*id);
                repair::check_discarded(*segment, *id, others, is_first)?;
            }
        }
        self.records.complete =
            complete.into_iter().map(|(segment, nodes)| (segment, (nodes, first(segment)))).collect();
        Ok(())
    }

    /// Checks INV-15 and INV-19 for a newly committed seal.
    pub(super) fn audit_seal(&mut self, segment: SegmentId, listed: &Segment) -> Result<(), Violation> {
        if self.records.settings.is_none() {
            return Ok(());
        }
        // An empty segment needs no replicas.
        let Some(end) = listed.end().filter(|end| *end > listed.start) else { return Ok(()) };
        self.track_for_expiry(segment, end)?;
        let total = listed.replicas.len();
        let needed = seal_count(total);
        let mut complete = 0;
        let mut intact_fenced = 0;
        let mut fenced = 0;
        let mut by_primary = false;
        let mut any_longer = false;
        for (index, id) in listed.replicas.iter().enumerate() {
            let disk = self.nodes.get(id).map(|node| durable_image::replica(node, segment));
            let image = disk.transpose()?.flatten();
            let image = image.as_deref();
            let is_exempt = self.is_exempt(*id, segment);
            let is_intact = image.is_some_and(ReplicaImage::is_intact);
            let is_fenced_or_sealed =
                |image: &ReplicaImage| image.extent.epoch > Epoch(1) || image.extent.state == State::Sealed;
            let is_fenced = image.is_some_and(is_fenced_or_sealed);
            let is_sealed =
                |image: &ReplicaImage| image.extent.state == State::Sealed && image.extent.end == end;
            complete +=
                usize::from((is_intact && image.is_some_and(|image| image.extent.end >= end)) || is_exempt);
            intact_fenced += usize::from((is_intact && is_fenced) || is_exempt);
            fenced += usize::from(is_fenced || is_exempt);
            by_primary |= index == 0 && image.is_some_and(is_sealed);
            any_longer |= image.is_some_and(|image| image.extent.end > end);
        }
        let by_primary = by_primary || (complete >= ack_count(total) && !any_longer);
        self.summary.audits += 1;
        segments::seal_has_evidence(
            segment,
            end,
            SealEvidence { intact_fenced, fenced, total, needed, by_primary },
        )?;
        segments::seal_is_replicated(segment, end, complete, needed)
    }

    /// Checks replicas that were added to a sealed segment's replica set.
    pub(super) fn audit_added(
        &mut self,
        segment: SegmentId,
        listed: &Segment,
        added: &[NodeId],
    ) -> Result<(), Violation> {
        if self.records.settings.is_none() {
            return Ok(());
        }
        let Some(end) = listed.end() else { return Ok(()) };
        for id in added {
            let Some(node) = self.nodes.get(id) else { continue };
            let image = durable_image::replica(node, segment)?;
            let image = image.as_deref();
            let is_complete = image.is_some_and(|image| image.is_intact() && image.extent.end == end);
            if self.is_exempt(*id, segment) {
                continue;
            }
            // The copy of a segment with lost batches inherits the damage, but must reach the end.
            let has_gaps = |image: &ReplicaImage| {
                image.is_damaged && !image.extent.rebuilding && image.extent.end == end
            };
            if self.records.loss.destroyed.contains(&segment) && image.is_some_and(has_gaps) {
                self.records.damaged.insert((*id, segment));
                continue;
            }
            repair::added_is_eligible(segment, *id, image.map(|image| &image.extent))?;
            ensure(is_complete, "INV-29", || {
                format!("node {id} was added to {segment} with an incomplete replica")
            })?;
            repair::sealed(segment, *id, image.map(|image| &image.extent), end)?;
        }
        Ok(())
    }

    /// Checks INV-31 after replicas were removed from a sealed segment's replica set.
    pub(super) fn audit_removed(
        &mut self,
        segment: SegmentId,
        listed: &Segment,
        before: &[NodeId],
    ) -> Result<(), Violation> {
        let Some(end) = listed.end().filter(|_| self.records.is_enabled()) else { return Ok(()) };
        let count_complete = |ids: &[NodeId], is_retained: bool| {
            let mut complete = 0;
            for node in ids.iter().filter_map(|id| self.nodes.get(id)) {
                let image = durable_image::replica(node, segment)?;
                self.clock.log(|| {
                    format!(
                        "durable state on {} of {segment}: {:?}",
                        node.state.name,
                        image.as_ref().map(|image| (image.extent, image.is_damaged))
                    )
                });
                // A replica quarantined by a read error after the repair checked it still holds its records.
                let is_complete = |image: &ReplicaImage| {
                    (image.is_intact() || (is_retained && !image.is_damaged && !image.extent.rebuilding))
                        && image.extent.end >= end
                };
                complete += usize::from(image.as_deref().is_some_and(is_complete));
            }
            Ok(complete)
        };
        // The repair cannot know of damage or a wipe that followed its verification.
        let lost_after_verify = |id: &&NodeId| {
            self.records.damaged_after_verify.contains(&(**id, segment))
                || (!self.nodes.contains_key(id) && self.was_recently_verified(**id, segment))
        };
        let exempt = listed.replicas.iter().filter(lost_after_verify).count();
        repair::not_fewer(
            segment,
            count_complete(before, false)?.min(listed.replicas.len()),
            count_complete(&listed.replicas, true)? + exempt,
        )
    }

    /// Returns why sealed segments are not yet fully repaired and cleaned up, or `None` if they are.
    pub(super) fn replication_blocker(&self, factor: usize) -> Result<Option<String>, Violation> {
        let disks = self.disk_images()?;
        check_replicas_match(&disks)?;
        let target = factor.min(self.nodes.len());
        for topic in &self.records.topics {
            let Some(state) = self.latest_state_of(topic) else { continue };
            for (segment, listed) in state.segments() {
                let Some(end) = listed.end() else { continue };
                // A node can be wiped while it registers an unreplicated segment, which leaves nothing to
                // copy.
                let is_void =
                    end == listed.start && !listed.replicas.iter().any(|id| self.nodes.contains_key(id));
                if is_void || listed.is_evicted() || self.records.loss.destroyed.contains(&segment) {
                    continue;
                }
                if let Some(problem) = repair::under_replicated(segment, &listed.replicas, target) {
                    return Ok(Some(problem));
                }
                if let Some(problem) = self.rack_spread_violation(state, segment, &listed.replicas) {
                    return Ok(Some(problem));
                }
                for id in &listed.replicas {
                    let image = disks.get(id).and_then(|disk| disk.get(&segment));
                    if let Some(problem) = repair::incomplete(image.map(|image| &image.extent), end) {
                        let replicas = &listed.replicas;
                        let damaged = &self.records.damaged;
                        let damaged = damaged.contains(&(*id, segment));
                        return Ok(Some(format!(
                            "{segment} of {replicas:?} on node {id}, sealed at {end}, damaged {damaged}: \
                             {problem}"
                        )));
                    }
                    if image.is_some_and(|image| image.is_damaged) {
                        return Ok(Some(format!("{segment} on node {id} is damaged")));
                    }
                }
            }
        }
        Ok(self.find_orphan(&disks))
    }

    /// Describes a replica on disk that no metadata assigns to its node, if any.
    fn find_orphan(&self, disks: &DiskImages) -> Option<String> {
        let state = self.latest_vnode_states();
        let is_listed = |id: NodeId, segment: SegmentId| {
            let mut listed = state.iter().filter_map(|state| state.segment(segment));
            let mut prepared = state.iter().filter_map(|state| state.prepared_segment(segment.range));
            self.records.loss.destroyed.contains(&segment)
                || listed.any(|listed| listed.replicas.contains(&id))
                || prepared.any(|(prepared, replicas)| prepared == segment && replicas.contains(&id))
        };
        let mut replicas = disks.iter().flat_map(|(id, disk)| disk.keys().map(|segment| (*id, *segment)));
        let (id, segment) = replicas.find(|(id, segment)| !is_listed(*id, *segment))?;
        Some(format!("{segment} is an orphan on node {id}"))
    }
}

/// Maps each record of a request to the segments and nodes that store it.
fn record_locations(
    disks: &DiskImages,
    request: u64,
) -> SortedMap<RecordId, SortedMap<SegmentId, SortedSet<NodeId>>> {
    let mut all: SortedMap<RecordId, SortedMap<SegmentId, SortedSet<NodeId>>> = SortedMap::new();
    for (id, disk) in disks {
        // A rebuilding replica does not count, whatever it holds.
        for (segment, image) in disk.iter().filter(|(_, image)| !image.extent.rebuilding) {
            for record in image.record_ids.iter().copied().filter(|record| record.0 == request) {
                all.entry(record).or_default().entry(*segment).or_default().insert(*id);
            }
        }
    }
    all
}

/// The batches on any disk that hold records of `request`, and no others.
fn batches_of(disks: &DiskImages, request: u64) -> Vec<StoredBatch> {
    let mut found = Vec::new();
    for (segment, image) in disks.values().flatten() {
        for header in image.batches.iter().map(|batch| batch.header) {
            let base = header.base_offset;
            let count = header.record_count;
            let time = header.append_time;
            let first = base.since(image.extent.base) as usize;
            let ids = image.record_ids.get(first..first + count as usize);
            if ids.is_some_and(|ids| ids.iter().all(|id| id.0 == request)) {
                found.push(StoredBatch { range: segment.range.seq, base, count, time });
            }
        }
    }
    found
}

/// Checks that replicas have no gaps and agree with each other.
fn check_replicas_match(disks: &DiskImages) -> Result<(), Violation> {
    let mut longest: SortedMap<SegmentId, (NodeId, &ReplicaImage)> = SortedMap::new();
    for (id, disk) in disks {
        for (segment, image) in disk {
            segments::gapless(*segment, *id, image.extent.base, &image.batches)?;
            if let Some((other, before)) = longest.get(segment) {
                segments::identical(*segment, (*other, &before.batches), (*id, &image.batches))?;
            }
            let is_longer =
                longest.get(segment).is_none_or(|(_, other)| other.batches.len() < image.batches.len());
            if is_longer {
                longest.insert(*segment, (*id, image));
            }
        }
    }
    Ok(())
}
