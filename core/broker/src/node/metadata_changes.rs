//! Updates in-memory state after metadata changes that no local request is waiting for.
//!
//! These changes come from other nodes, from local proposals that timed out, or from snapshots. The handlers
//! retire ranges, drop deleted topics and wake readers. All of them are idempotent.

use metadata::vnode::{Command, RangeState, Removed};
use types::{RangeId, SegmentId, TopicId, VnodeId};

use crate::mutants::Mutant;
use crate::node::Node;
use crate::write::range_writer::{RangeWriter, WriterState};

impl Node {
    /// Handles an applied command that another node proposed or that this node stopped waiting for.
    pub(crate) fn on_metadata_change(&mut self, command: &Command, removed: Vec<Removed>) {
        match command {
            Command::CreateTopic(create) => self.wake_readers(&create.name, None),
            Command::RestoreTopic(export) => {
                self.wake_readers(export.topic().1.name.as_str().as_bytes(), None)
            }
            Command::SealTopic { topic } => {
                self.local_ranges_of(*topic).into_iter().for_each(|range| self.retire_range(range));
            }
            Command::DeleteTopic { topic } => {
                let segments = removed.into_iter().map(|removed| removed.segment);
                self.clean_up_deleted_topic(*topic, segments.collect());
            }
            Command::SplitRange { range } | Command::SplitByLoad { range } => {
                self.retire_range(*range);
                self.on_ranges_changed(*range);
            }
            Command::MergeRanges { a, b } | Command::MergeByLoad { a, b } => {
                self.retire_range(*a);
                self.retire_range(*b);
                self.on_ranges_changed(*a);
            }
            Command::RegisterSegment(register) => {
                self.recover_stale_segment(register.segment.range);
                self.on_active_segment_changed(register.segment.range);
            }
            Command::SealSegment(seal) => {
                self.on_seal_observed(seal.segment);
                self.discard_prepared_replica(seal.segment);
                self.recover_stale_segment(seal.segment.range);
                self.on_active_segment_changed(seal.segment.range);
                self.repair_on_segment_sealed(seal.segment);
            }
            Command::DeleteSegment { segment } => self.delete_replica_if_local(*segment),
            Command::SetOwnership(_) => self.wake_all_readers(None),
            Command::ExpireGroup(expire) => {
                if let Ok(group) = types::GroupName::new(&expire.group) {
                    self.fence_deleted_group(&crate::groups::GroupKey { topic: expire.topic, group });
                }
            }
            // No in-memory state depends on these.
            Command::BindTopicPolicy { .. }
            | Command::PrepareSegment(_)
            | Command::SetSegmentReplicas(_)
            | Command::CommitPositions { .. }
            | Command::BeginMigration(_)
            | Command::EndMigration(_)
            | Command::ExtractTopic(_)
            | Command::InsertTopic { .. }
            | Command::Upgrade { .. } => {}
        }
    }

    /// Reconciles all state for `vnode` after a snapshot skipped log entries that this node never applied.
    pub(crate) fn on_snapshot_installed(&mut self, vnode: VnodeId) {
        let ranges: Vec<RangeId> = self.ranges.keys().copied().collect();
        let in_vnode = |id: &RangeId| self.ctx.meta.owner_of(id.topic) == Some(vnode);
        let ranges = ranges.into_iter().filter(in_vnode).collect();
        self.reconcile_ranges(ranges);
        self.revalidate_watermarks();
        self.wake_all_readers(Some(vnode));
    }

    /// Wakes readers of every topic in `vnode`, or in all vnodes. This node may have missed a topic's
    /// creation.
    fn wake_all_readers(&mut self, vnode: Option<VnodeId>) {
        for name in self.long_polls.topics() {
            if self
                .topic(&name)
                .is_some_and(|topic| vnode.is_none() || self.ctx.meta.owner_of(topic) == vnode)
            {
                self.wake_readers(&name, None);
            }
        }
    }

    /// Reconciles a topic that moved to another vnode. This node may have missed the last entries from the
    /// old vnode.
    pub(crate) fn on_topic_moved(&mut self, topic: TopicId) {
        self.reconcile_ranges(self.local_ranges_of(topic));
        let name = self.topic_name(topic);
        self.reassign_topic(topic);
        if let Some(name) = name {
            self.wake_readers(&name, None);
        }
    }

    /// Handles a topic that is absent from the local metadata although no deletion was observed.
    ///
    /// The local views of different vnodes can differ in age, so absence is not enough to delete data.
    /// Without a tombstone, the replicas are left to orphan GC, which runs a read barrier first.
    pub(crate) fn on_topic_missing(&mut self, topic: TopicId) {
        let mut replicas = Vec::new();
        if self.ctx.meta.has_tombstone(topic) || self.ctx.config.has_mutant(Mutant::DeleteMigrating) {
            replicas.extend(
                self.ctx
                    .store()
                    .replicas()
                    .map(|(segment, _)| segment)
                    .filter(|segment| segment.range.topic == topic),
            );
        }
        self.clean_up_deleted_topic(topic, replicas);
    }

    /// Brings the in-memory state of `ranges` in line with the metadata.
    fn reconcile_ranges(&mut self, ranges: Vec<RangeId>) {
        for id in ranges {
            if let Some(segment) = self.ranges.get(&id).and_then(RangeWriter::segment) {
                self.finish_if_sealed(id, segment);
            }
            match self.ctx.meta.state_for(id.topic).range(id).map(|range| range.state) {
                None => self.on_topic_missing(id.topic),
                Some(RangeState::Active) => self.recover_stale_segment(id),
                Some(RangeState::Replaced | RangeState::Sealed) => {
                    self.retire_range(id);
                    self.on_ranges_changed(id);
                }
            }
        }
    }

    fn clean_up_deleted_topic(&mut self, topic: TopicId, segments: Vec<SegmentId>) {
        let names = self.topics.iter().filter(|(_, id)| **id == topic).map(|(name, _)| name.clone());
        let names: Vec<_> = names.collect();
        self.drop_topic(topic);
        self.end_streams_of(topic);
        segments.into_iter().for_each(|segment| self.delete_replica_if_local(segment));
        for name in names {
            self.topics.remove(&name);
            self.wake_readers(&name, None);
        }
    }

    fn delete_replica_if_local(&mut self, segment: SegmentId) {
        if self.ctx.local_replica(segment).is_some() {
            self.remove_replica(segment);
        }
    }

    /// Unblocks everything that was waiting for `segment` to be sealed, including a local seal in progress.
    pub(crate) fn on_seal_observed(&mut self, segment: SegmentId) {
        let id = segment.range;
        if !self.finish_if_sealed(id, segment) {
            self.on_ancestor_sealed(id);
            self.wake_retired_range_readers(id);
        }
    }

    /// Seals an active segment that names this node as its primary but was not opened by this process.
    pub(crate) fn recover_stale_segment(&mut self, id: RangeId) {
        let active = self.ctx.meta.state_for(id.topic).active_segment(id);
        let local = active.filter(|(_, entry)| entry.replicas.first() == Some(&self.ctx.config.node));
        let Some((segment, base)) = local.map(|(segment, entry)| (segment, entry.start)) else { return };
        self.ensure_range(id);
        let Some(range) = self.ranges.get_mut(&id) else { return };
        if matches!(range.state, WriterState::Idle) && self.is_serving() {
            if let Some(range) = self.ranges.get_mut(&id) {
                range.state = WriterState::Stale { segment, base };
            }
            self.stale.insert(id);
            self.seal_stale_segments();
        }
    }
}
