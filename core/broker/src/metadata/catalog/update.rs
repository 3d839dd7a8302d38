//! Changes the catalog, and keeps its map from topics to vnodes in step. Only `metadata` can call this.

use bytes::Bytes;
use metadata::cluster::Cluster;
use metadata::machine::Version;
use metadata::vnode::{Command, Export, Reply, Scope, Topic, Vnode};
use types::collections::SortedMap;
use types::{RaftIndex, TopicId, TopicName, VnodeId};

use super::{Catalog, InTransit, Loaded, Selection, token_of};
use crate::metadata::CLUSTER;
use crate::metadata::state_machine::StateMachine;
use crate::runtime::{InternalEvent, Lifecycle, Runtime};

/// Deleted topics tolerated in the topic-to-vnode map, on top of one per live topic, before it is pruned.
const DELETED_TOPICS_MAX: usize = 1024;

impl Catalog {
    pub(in crate::metadata) fn cluster_machine_mut(&mut self) -> &mut StateMachine<Cluster> {
        self.last_lookup.take();
        self.settings.forget_resolved();
        &mut self.cluster
    }

    /// Creates the state machine if the vnode has none.
    pub(in crate::metadata) fn machine_mut(&mut self, vnode: VnodeId) -> &mut StateMachine<Vnode> {
        self.last_lookup.take();
        self.vnodes.entry(vnode).or_default()
    }

    pub(in crate::metadata) fn with_state_machine(
        &mut self,
        group: VnodeId,
        on_cluster: impl FnOnce(&mut StateMachine<Cluster>),
        on_vnode: impl FnOnce(&mut StateMachine<Vnode>),
    ) {
        self.last_lookup.take();
        if group == CLUSTER {
            self.settings.forget_resolved();
            on_cluster(&mut self.cluster);
        } else if let Some(machine) = self.vnodes.get_mut(&group) {
            on_vnode(machine);
        }
    }

    pub(in crate::metadata) fn selections_mut(&mut self) -> &mut SortedMap<VnodeId, Selection> {
        &mut self.selections
    }

    pub(in crate::metadata) fn peer_names_mut(&mut self) -> &mut SortedMap<TopicId, TopicName> {
        &mut self.peer_names
    }

    pub(in crate::metadata) fn set_loaded(&mut self, loaded: Loaded) {
        self.loaded = loaded;
    }

    pub(in crate::metadata) fn on_observed(&mut self, group: VnodeId, through: RaftIndex) {
        let observed = self.observed.entry(group).or_default();
        *observed = through.max(*observed);
    }

    pub(in crate::metadata) fn report_unsupported_version(
        &mut self,
        rt: &mut Runtime,
        group: VnodeId,
        version: Option<Version>,
    ) {
        self.last_lookup.take();
        if let (None, Some(version)) = (self.left_behind, version) {
            self.left_behind = Some(version);
            rt.report_metadata(Lifecycle::UnsupportedVersion { group, version });
        }
    }

    pub(in crate::metadata) fn mark_cluster_changed(&mut self) {
        self.cluster_changed = true;
    }

    /// Emits `ClusterChanged` if it is due. No owner learns of a change before the settings follow it.
    pub(in crate::metadata) fn report_cluster_change(&mut self, rt: &mut Runtime) {
        if std::mem::take(&mut self.cluster_changed) {
            if self.is_cluster_recovered() {
                self.settings.adopt(rt, self.cluster.state());
            }
            rt.report_metadata(InternalEvent::ClusterChanged);
        }
    }

    #[cfg(test)]
    pub(in crate::metadata) fn reload_defaults(&mut self, config: &crate::api::config::Config) {
        self.settings.reload_if_edited(config);
    }

    pub(in crate::metadata) fn take_migrated_out(&mut self) -> Vec<TopicName> {
        std::mem::take(&mut self.migrated_out)
    }

    /// Updates the topic-to-vnode map after `vnode` applied a command.
    pub(in crate::metadata) fn update_routes(
        &mut self,
        rt: &mut Runtime,
        vnode: VnodeId,
        command: &Bytes,
        reply: &Reply,
    ) {
        self.last_lookup.take();
        match reply {
            // A vnode that is still loading may replay the creation of a topic that has since moved.
            Reply::TopicCreated { root } => self.on_topic_seen(rt, root.topic, vnode),
            Reply::TopicInserted => {
                if let Some(Scope::Arrives(_, topic)) = Command::read(command).as_ref().map(Command::scope) {
                    self.on_topic_seen(rt, topic, vnode);
                }
            }
            Reply::CoordinatorOpened { topic, .. } => self.on_topic_seen(rt, *topic, vnode),
            Reply::TopicExtracted(Some(export)) => {
                let ring_version = self.vnode_state(vnode).ring_version();
                self.on_topic_migrated_out(rt, vnode, export, ring_version, self.is_partial(vnode));
            }
            // The migration was aborted, so topics that seemed in transit are still at the source.
            Reply::MigrationEnded => {
                for topic in self.in_transit.keys().copied().collect::<Vec<_>>() {
                    self.on_topic_seen(rt, topic, vnode);
                }
            }
            Reply::OwnershipSet => {
                self.index_topics(rt, vnode);
                self.prune_in_transit(rt);
            }
            Reply::TopicDeleted { .. } => {
                let live_topics: usize = self.vnodes().map(|it| it.topic_count() + it.trash_counts().0).sum();
                if self.topics.len() > 2 * live_topics + DELETED_TOPICS_MAX {
                    let mut topics = std::mem::take(&mut self.topics);
                    topics.retain(|topic, owner| self.vnode_state(*owner).stored(*topic).is_some());
                    self.topics = topics;
                }
            }
            _ => {}
        }
    }

    /// Adds all topics of `vnode` to the topic-to-vnode map.
    pub(in crate::metadata) fn index_topics(&mut self, rt: &mut Runtime, vnode: VnodeId) {
        self.last_lookup.take();
        let topics: Vec<TopicId> = self.vnode_state(vnode).topic_ids().collect();
        for topic in topics {
            // Only a topic that has moved needs the slower comparison of its two states.
            if self.in_transit.contains_key(&topic) || *self.topics.entry(topic).or_insert(vnode) != vnode {
                self.on_topic_seen(rt, topic, vnode);
            }
        }
    }

    /// Updates routing after a snapshot replaced the state `before` of `vnode`.
    pub(in crate::metadata) fn on_snapshot_installed(
        &mut self,
        rt: &mut Runtime,
        vnode: VnodeId,
        before: &Vnode,
    ) {
        self.last_lookup.take();
        self.index_topics(rt, vnode);
        let current = self.vnode_state(vnode);
        let missing = before
            .topic_ids()
            .filter(|topic| current.stored(*topic).is_none() && self.owner_of(*topic) == Some(vnode));
        let (deleted, migrated): (Vec<_>, Vec<_>) =
            missing.partition(|topic| before.stored(*topic).is_some_and(|row| current.owns(&row.name)));
        deleted.into_iter().for_each(|topic| self.on_topic_vanished(rt, before, topic));
        self.on_topics_migrated_out(rt, vnode, before, &migrated);
        self.prune_in_transit(rt);
        if self.is_recovered() {
            let trash = self.vnode_state(vnode).trash().filter(|(_, it)| before.resolve(*it).is_ok());
            trash.for_each(|(_, topic)| self.report_if_trashed(rt, topic));
            rt.report_metadata(InternalEvent::SnapshotInstalled(vnode));
        }
    }

    /// Records `vnode` as the owner of `topic`, unless a more recent state of the topic is known.
    pub(in crate::metadata) fn on_topic_seen(&mut self, rt: &mut Runtime, topic: TopicId, vnode: VnodeId) {
        self.last_lookup.take();
        let Some(name) = self.vnode_state(vnode).stored(topic).map(|row| row.name.clone()) else { return };
        if self
            .in_transit
            .get(&topic)
            .is_some_and(|known| !is_at_least_as_recent(self.vnode_state(vnode), &known.state, topic))
        {
            return;
        }
        let current_owner =
            self.owner_of(topic).filter(|owner| self.vnode_state(*owner).stored(topic).is_some());
        let stays = current_owner.is_some_and(|current_owner| {
            current_owner == vnode || !self.is_newer_owner(vnode, current_owner, token_of(&name))
        });
        let was_in_transit = self.in_transit.remove(&topic).is_some();
        if stays && !was_in_transit {
            return;
        }
        let before = self.topics.insert(topic, vnode);
        if self.is_recovered() && (was_in_transit || before.is_some_and(|before| before != vnode)) {
            self.report_if_trashed(rt, topic);
            rt.report_metadata(InternalEvent::TopicMigrated(topic));
        }
    }

    /// Of two vnodes that both list a topic at `token`, whether `candidate` is the more recent owner.
    fn is_newer_owner(&self, candidate: VnodeId, other: VnodeId, token: u32) -> bool {
        let rank = |vnode| (self.covers(vnode, token), self.vnode_state(vnode).ring_version());
        rank(candidate) > rank(other)
    }

    /// Handles topics that `vnode` had in state `before` and no longer has. They left at a later ring version
    /// than the one under which it owned them.
    fn on_topics_migrated_out(
        &mut self,
        rt: &mut Runtime,
        vnode: VnodeId,
        before: &Vnode,
        topics: &[TopicId],
    ) {
        self.last_lookup.take();
        for export in topics.iter().filter_map(|topic| before.export(*topic)) {
            let was_owner = before.owns(&export.topic().1.name);
            let ring_version = before.ring_version() + u64::from(was_owner);
            self.on_topic_migrated_out(rt, vnode, &export, ring_version, before.is_partial());
        }
    }

    /// Handles a topic that left `vnode` at `ring_version` or later.
    fn on_topic_migrated_out(
        &mut self,
        rt: &mut Runtime,
        vnode: VnodeId,
        export: &Export,
        ring_version: u64,
        is_partial: bool,
    ) {
        self.last_lookup.take();
        let (topic, row) = export.topic();
        if self.owner_of(topic) != Some(vnode) {
            return;
        }
        // The destination may be a partial view.
        self.migrated_out.push(row.name.clone());
        let token = token_of(&row.name);
        let state = export.clone().into_vnode();
        // Otherwise its groups would seem never to have committed.
        let state = if is_partial { state.restricted_to([topic]) } else { state };
        let has_topic = |other: &VnodeId| is_at_least_as_recent(self.vnode_state(*other), &state, topic);
        if let Some(other) = self.vnodes.keys().copied().find(has_topic) {
            return self.on_topic_seen(rt, topic, other);
        }
        self.topics.remove(&topic);
        let in_transit = InTransit { state, token, ring_version };
        // Check now: the destination may already be so far ahead that no further entry will trigger the
        // check.
        if self.was_deleted(topic, &in_transit, &self.all_vnodes()) {
            return self.on_topic_vanished(rt, &in_transit.state, topic);
        }
        self.in_transit.insert(topic, in_transit);
    }

    /// An in-transit topic was deleted if the vnode that now covers its token does not list it.
    fn was_deleted(&self, topic: TopicId, in_transit: &InTransit, vnodes: &[VnodeId]) -> bool {
        vnodes.iter().any(|vnode| {
            self.covers(*vnode, in_transit.token)
                && in_transit.state.all_topics().all(|(_, row)| self.selects_name(*vnode, &row.name))
                && self.vnode_state(*vnode).stored(topic).is_none()
                && self.vnode_state(*vnode).ring_version() >= in_transit.ring_version
        })
    }

    /// Drops in-transit topics that turn out to have been deleted.
    pub(in crate::metadata) fn prune_in_transit(&mut self, rt: &mut Runtime) {
        self.last_lookup.take();
        if self.in_transit.is_empty() {
            return;
        }
        let vnodes = self.all_vnodes();
        let deleted: Vec<TopicId> = self
            .in_transit
            .iter()
            .filter(|(topic, in_transit)| self.was_deleted(**topic, in_transit, &vnodes))
            .map(|(topic, _)| *topic)
            .collect();
        for topic in deleted {
            let last = self.in_transit.remove(&topic).expect("listed above");
            self.on_topic_vanished(rt, &last.state, topic);
        }
    }

    fn report_if_trashed(&self, rt: &mut Runtime, topic: TopicId) {
        if self.state_for(topic).is_trashed(topic) {
            rt.report_metadata(InternalEvent::TopicTrashed(topic, self.topic_display_name(topic).into()));
        }
    }

    fn on_topic_vanished(&self, rt: &mut Runtime, before: &Vnode, topic: TopicId) {
        if self.is_recovered() {
            let name = before.stored(topic).map(|row| row.name.as_str().to_owned().into());
            rt.report_metadata(InternalEvent::TopicDeleted { topic, name, segments: None });
        }
    }

    pub(in crate::metadata) fn on_evicted(&mut self, rt: &mut Runtime, vnode: VnodeId, topic: TopicId) {
        self.last_lookup.take();
        if self.owner_of(topic) == Some(vnode) {
            self.topics.remove(&topic);
            rt.report_metadata(InternalEvent::TopicEvicted(topic));
        }
    }

    /// Drops the state of a vnode that has left the ring.
    pub(in crate::metadata) fn drop_vnode(&mut self, rt: &mut Runtime, vnode: VnodeId) {
        self.last_lookup.take();
        self.selections.remove(&vnode);
        self.observed.remove(&vnode);
        if let Some(machine) = self.vnodes.remove(&vnode) {
            self.on_topics_migrated_out(
                rt,
                vnode,
                machine.state(),
                &Vec::from_iter(machine.state().topic_ids()),
            );
        }
    }
}

/// Whether `state` has every range and segment of `topic` that `known` has. Prevents the stale state of a
/// former owner from rolling the topic back.
fn is_at_least_as_recent(state: &Vnode, known: &Vnode, topic: TopicId) -> bool {
    if state.stored(topic).map(Topic::life_progress) < known.stored(topic).map(Topic::life_progress) {
        return false;
    }
    let removed = |vnode: &Vnode| vnode.stored(topic).map_or(0, Topic::removed_ranges);
    removed(state) >= removed(known)
        && known.ranges_of(topic).all(|(id, known)| {
            state.is_range_removed(id)
                || state.range(id).is_some_and(|range| {
                    let [new, old] =
                        [range, known].map(|it| (it.compaction().revision, it.compaction().staged.is_none()));
                    range.next_segment_seq >= known.next_segment_seq
                        && range.sealed_end >= known.sealed_end
                        && new >= old
                })
        })
}
