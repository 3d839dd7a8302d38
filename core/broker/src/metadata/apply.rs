//! Applies committed entries and snapshots to the catalog, from a local Raft replica or from a peer.
//!
//! This is the one place that turns applied commands into events. It does so on every node that holds the
//! topic, so the effects of a change do not depend on which node proposed it.

use bytes::Bytes;
use metadata::cluster;
use metadata::machine::{Envelope, Version};
use metadata::vnode::{AssignmentChange, Audience, Command, Reply, TrashStep, Vnode};
use peer::Message;
use peer::message::follow::Changes;
use peer::message::group::GroupKey;
use peer::message::{ObserveReply, ProposeReply};
use raft::{Entry, ProposalId};
use types::codec::Codec;
use types::{GroupName, NodeId, RaftIndex, TopicId, VnodeId};

use super::catalog::Catalog;
use super::follower::Follower;
use super::observer::Update;
use super::origin::Origin;
use super::peer_service::PeerService;
use super::proposals::{Pending, Proposals};
use super::raft_groups::RaftGroups;
use super::skipped_proposals::Outcome;
use super::snapshots::free_off_thread;
use super::state_machine::{Applied, RestoreError, StateMachine};
use super::version_mismatch::on_restore_failed;
use super::{CLUSTER, group_name};
use crate::api::action::LogEvent;
use crate::api::event::RpcId;
use crate::api::task::{Output, Priority};
use crate::runtime::{Completion, InternalEvent, ProposalError, Runtime};

/// Borrows the catalog and the owners that must learn of its changes.
pub(super) struct Applier<'a> {
    pub(super) rt: &'a mut Runtime,
    pub(super) meta: &'a mut Catalog,
    pub(super) raft: &'a mut RaftGroups,
    pub(super) proposals: &'a mut Proposals,
    pub(super) follower: &'a mut Follower,
    pub(super) service: &'a mut PeerService,
    /// The highest machine version that this build applies.
    pub(super) supported: Version,
}

/// Entries.
impl Applier<'_> {
    /// Applies an entry committed by the local replica.
    pub(super) fn apply(&mut self, group: VnodeId, entry: Entry, proposal: Option<ProposalId>) {
        let index = entry.index;
        let (origin, command, is_stale) = decode_entry(&entry);
        let mut outcome = None;
        if group == CLUSTER {
            let applied = self.meta.cluster_machine_mut().apply(self.supported, index, Some(&command));
            self.on_cluster_entry_applied(origin, &command, applied);
        } else if self.meta.machines().contains_key(&group) {
            let machine = self.meta.machine_mut(group);
            let audience = machine.state().audience_of(&command);
            let applied = machine.apply(self.supported, index, (!is_stale).then_some(&command));
            #[cfg(any(test, feature = "test-hooks"))]
            self.raft.history.record(super::LeaderDecision::of(group, &entry, origin, &applied.reply));
            outcome = proposal.and_then(|_| Outcome::of(&applied.reply));
            self.end_view_if_complete(group);
            self.journal(group, &entry, audience.as_ref(), &applied);
            self.on_vnode_entry_applied(group, origin, &command, audience, applied);
        }
        if let Some(id) = proposal {
            let reply = outcome.map_or_else(Bytes::new, |outcome| outcome.to_bytes());
            self.service.reply_to_proposer(id, ProposeReply::Applied { index, reply });
        }
        self.service.on_advanced(group);
    }

    /// Applies an entry observed through a peer. Empty entries carry no command.
    fn apply_observed(&mut self, group: VnodeId, entry: Entry) {
        if entry.data.is_empty() {
            return;
        }
        let index = entry.index;
        let (origin, command, is_stale) = decode_entry(&entry);
        if group == CLUSTER {
            if let Some(applied) =
                self.meta.cluster_machine_mut().apply_observed(self.supported, index, Some(&command))
            {
                self.on_cluster_entry_applied(origin, &command, applied);
            }
        } else {
            let state = self.meta.machine_mut(group);
            let audience = state.state().audience_of(&command);
            if let Some(applied) =
                state.apply_observed(self.supported, index, (!is_stale).then_some(&command))
            {
                self.journal(group, &entry, audience.as_ref(), &applied);
                self.on_vnode_entry_applied(group, origin, &command, audience, applied);
            }
        }
    }

    /// Keeps an entry that changed the visible state, for the partial views of other nodes.
    fn journal(
        &mut self,
        vnode: VnodeId,
        entry: &Entry,
        audience: Option<&Audience>,
        applied: &Applied<Reply>,
    ) {
        let is_change = !applied.is_replay && !matches!(applied.reply, Reply::Refused(_));
        if let Some(audience) = audience.filter(|_| is_change && !self.meta.is_partial(vnode)) {
            self.service.feeds.record(vnode, self.meta.vnode_state(vnode), entry, audience.clone());
            self.service.on_advanced(vnode);
        }
    }

    fn on_cluster_entry_applied(
        &mut self,
        origin: Option<Origin>,
        command: &Bytes,
        applied: Applied<cluster::Reply>,
    ) {
        use cluster::Reply as R;
        #[cfg(any(test, feature = "test-hooks"))]
        {
            self.raft.history.applied_count += 1;
        }
        let Applied { reply, unsupported_version, is_replay } = applied;
        if !is_replay && cluster::Command::may_revoke(command) {
            self.raft.last_applied_revocation = self.meta.cluster().applied();
        }
        // The reply comes first, because a password change revokes the session that waits for it.
        if let Some(Pending::Cluster(tag)) = self.proposals.take_pending(CLUSTER, origin) {
            let result = match &reply {
                R::Refused(refusal) => Err(ProposalError::Refused(*refusal)),
                reply => Ok(reply.clone()),
            };
            self.rt.report_metadata(Completion::ClusterProposal(tag, result));
        }
        if let R::UserDeleted { user: Some(user), revision } | R::PasswordChanged { user, revision } = &reply
        {
            self.rt
                .report_metadata(InternalEvent::SessionsRevoked { user: user.shared(), revision: *revision });
        }
        if !is_replay
            && matches!(reply, R::NodesChanged(_))
            && let Some(node) = undrained_node(command)
        {
            self.rt.report_metadata(InternalEvent::NodeUndrained(node));
        }
        if matches!(reply, R::UserChanged | R::UserDeleted { .. } | R::Granted | R::Revoked) {
            self.rt.report_metadata(InternalEvent::AccessChanged);
        }
        if matches!(
            reply,
            R::NodesChanged(_) | R::RingChanged { .. } | R::FlagEnabled | R::SettingsChanged | R::Upgraded(_)
        ) {
            self.meta.mark_cluster_changed();
        }
        self.meta.report_unsupported_version(self.rt, CLUSTER, unsupported_version);
    }

    fn on_vnode_entry_applied(
        &mut self,
        group: VnodeId,
        origin: Option<Origin>,
        command: &Bytes,
        audience: Option<Audience>,
        applied: Applied<Reply>,
    ) {
        #[cfg(any(test, feature = "test-hooks"))]
        {
            self.raft.history.applied_count += 1;
        }
        let Applied { reply, is_replay, unsupported_version } = applied;
        // A replayed entry must not affect routing: its topic may since have migrated or been deleted.
        if !is_replay {
            self.meta.update_routes(self.rt, group, command, &reply);
        }
        // Many commands can move a partition's start or end, and not all of them have an event.
        match &audience {
            Some(Audience::Topic(topic, _)) => self.rt.changes.on_topic_changed(*topic),
            Some(Audience::All | Audience::Reload) => self.rt.changes.on_all_changed(),
            None => {}
        }
        let pending = self.proposals.take_pending(group, origin);
        // The proposer audits the change even if it has stopped waiting, because a retry changes nothing.
        if let Reply::TopicFixed { topic, user } = &reply
            && origin.is_some_and(|origin| self.proposals.is_own(origin))
            && (pending.is_some() || !is_replay)
        {
            let is_write = matches!(Command::read(command), Some(Command::MakeFixed { .. }));
            let cause = if is_write { "kafka_produce" } else { "add_partitions" };
            let topic = self.meta.topic_display_name(*topic);
            self.rt.log(LogEvent::TopicFixed { topic, user: user.clone(), cause });
        }
        // During recovery, nothing depends on the metadata yet.
        if (pending.is_some() || self.meta.is_loaded(group))
            && let Some(event) = event_for(command, audience, &reply)
        {
            self.rt.report_metadata(event);
        }
        if let Some(pending) = pending {
            self.proposals.complete(self.rt, self.meta, group, pending, command, reply);
        }
        self.meta.report_unsupported_version(self.rt, group, unsupported_version);
    }
}

/// Snapshots of the local replica.
impl Applier<'_> {
    /// Resets the local replica's state machine to a snapshot, or to the empty state for `None`.
    pub(super) fn load_state(&mut self, group: VnodeId, state: Option<Bytes>) -> Result<(), RestoreError> {
        if group == CLUSTER {
            let result = self.meta.cluster_machine_mut().restore(self.supported, state);
            self.on_cluster_state_replaced();
            return result;
        }
        let state_machine = self.meta.machine_mut(group);
        let before = state_machine.state().clone();
        state_machine.restore(self.supported, state)?;
        self.on_vnode_state_replaced(group, &before);
        Ok(())
    }

    pub(super) fn restore(&mut self, group: VnodeId, state: Bytes) {
        free_off_thread(self.rt, self.meta, group);
        if let Err(error) = self.load_state(group, Some(state)) {
            on_restore_failed(self.rt, self.meta, group, error);
        }
        self.proposals.resolve_skipped_proposals(self.rt, self.meta, group);
        self.service.on_advanced(group);
    }

    pub(super) fn on_decoded(
        &mut self,
        vnode: VnodeId,
        incarnation: u64,
        bytes: Bytes,
        state: Option<Box<Vnode>>,
    ) {
        let is_current = self.raft.host.install_snapshot(vnode, incarnation);
        match state {
            Some(state) if is_current && self.meta.machines().contains_key(&vnode) => {
                self.meta.machine_mut(vnode).set_decoded(bytes, *state)
            }
            // If decoding failed, restoring repeats it and reports the error.
            state => self.rt.discard((bytes, state)),
        }
    }

    /// A snapshot may contain any change, and no events were emitted for the entries that it covers.
    fn on_cluster_state_replaced(&mut self) {
        self.raft.last_applied_revocation = self.meta.cluster().applied();
        self.meta.mark_cluster_changed();
        if self.meta.is_cluster_recovered() {
            self.rt.report_metadata(InternalEvent::AccessChanged);
        }
    }

    fn on_vnode_state_replaced(&mut self, vnode: VnodeId, before: &Vnode) {
        self.rt.changes.on_all_changed();
        self.end_view_if_complete(vnode);
        self.service.feeds.restart(vnode, self.meta.vnode_state(vnode).applied());
        self.meta.on_snapshot_installed(self.rt, vnode, before);
    }

    pub(super) fn on_group_left(&mut self, group: VnodeId) {
        self.meta.with_state_machine(group, StateMachine::drop_replica, StateMachine::drop_replica);
        self.service.release_observers(group);
        self.drop_removed_vnodes();
    }

    /// Drops the state of vnodes that have left the ring.
    pub(super) fn drop_removed_vnodes(&mut self) {
        // A stored replica would bring a dropped vnode back, with older rows.
        if !self.raft.host.is_log_loaded() {
            return;
        }
        let is_gone = |vnode: &VnodeId| self.meta.is_removed(*vnode) && !self.raft.hosts_group(*vnode);
        for vnode in Vec::from_iter(self.meta.machines().keys().copied().filter(is_gone)) {
            self.follower.on_vnode_dropped(vnode);
            self.meta.drop_vnode(self.rt, vnode);
            self.proposals.on_vnode_dropped(self.rt, vnode);
        }
        self.meta.prune_in_transit(self.rt);
    }
}

/// What `Follower` has fetched.
impl Applier<'_> {
    pub(super) fn on_observe_reply(
        &mut self,
        rpc: RpcId,
        group: VnodeId,
        from: RaftIndex,
        reply: Option<ObserveReply>,
    ) {
        // Discard the reply in two cases. If this node has since become a member, its replica is about to
        // apply the same entries, and their proposers would be notified that they were already applied. If the
        // vnode has left the ring, no state remains to apply them to. Treat both as a failed RPC, because
        // entries counted as received but not applied would leave a gap.
        let reply = reply.filter(|_| self.raft.is_observed(self.meta, group) && !self.meta.is_removed(group));
        // Unfiltered entries must not reach a partial state.
        let reply =
            reply.filter(|it| !(self.meta.is_partial(group) && matches!(it, ObserveReply::Entries(_))));
        match self.follower.observer.on_reply(group, from, rpc, reply, self.rt.now) {
            Some(Update::Entries(entries)) => {
                self.meta.on_observed(group, RaftIndex((from.0 + entries.len() as u64).saturating_sub(1)));
                for (index, (term, data)) in (from.0..).zip(entries) {
                    self.apply_observed(group, Entry { index: RaftIndex(index), term, data });
                }
            }
            Some(Update::Snapshot(index, bytes)) if group == CLUSTER => {
                self.follower.observer.finish_snapshot(group, index, true);
                self.restore_observed(group, index, bytes);
            }
            Some(Update::Snapshot(index, bytes)) => {
                let supported = self.supported;
                self.rt.compute(Priority::Snapshot(group), move || {
                    let state = Vnode::decode_snapshot_up_to(supported, bytes.clone()).ok().map(Box::new);
                    Output::Observed { vnode: group, snapshot: (index, bytes.clone()), state }
                });
            }
            None => {}
        }
    }

    /// Installs an observed snapshot, unless the vnode is no longer observed.
    pub(super) fn on_observed_snapshot(
        &mut self,
        vnode: VnodeId,
        (index, bytes): (RaftIndex, Bytes),
        state: Option<Box<Vnode>>,
    ) {
        let is_needed = self.raft.is_observed(self.meta, vnode) && !self.meta.is_removed(vnode);
        if !self.follower.observer.finish_snapshot(vnode, index, is_needed) {
            return self.rt.discard(state);
        }
        free_off_thread(self.rt, self.meta, vnode);
        if let Some(state) = state {
            self.meta.machine_mut(vnode).set_decoded(bytes.clone(), *state);
        }
        self.restore_observed(vnode, index, bytes);
    }

    fn restore_observed(&mut self, group: VnodeId, index: RaftIndex, state: Bytes) {
        self.meta.on_observed(group, index);
        let result = if group == CLUSTER {
            let result = self.meta.cluster_machine_mut().restore_observed(self.supported, state);
            self.on_cluster_state_replaced();
            result
        } else {
            let state_machine = self.meta.machine_mut(group);
            let before = state_machine.state().clone();
            let result = state_machine.restore_observed(self.supported, state);
            self.on_vnode_state_replaced(group, &before);
            result
        };
        if let Err(RestoreError::NewerVersion(version)) = result {
            self.meta.report_unsupported_version(self.rt, group, Some(version));
        } else if let Err(error) = result {
            let detail =
                format!("cannot load a peer's snapshot of {} at index {index}: {error:?}", group_name(group));
            self.rt.log(LogEvent::MetadataStopped { detail });
        }
        self.proposals.resolve_skipped_proposals(self.rt, self.meta, group);
    }

    pub(super) fn on_follow_reply(&mut self, vnode: VnodeId, rpc: RpcId, response: Option<Message>) {
        let reply = self.follower.on_follow_reply(self.rt, self.meta, vnode, rpc, response);
        let Some((poll, Changes { through, entries, is_reset, .. }, rows)) = reply else { return };
        for (index, term, data) in entries {
            self.apply_observed(vnode, Entry { index, term, data });
        }
        let state = self.meta.machine_mut(vnode).state_mut();
        let added: Vec<TopicId> = rows
            .all_topics()
            .map(|(topic, _)| topic)
            .filter(|topic| state.stored(*topic).is_none())
            .collect();
        let before = is_reset.then(|| {
            let tombstones = state.restricted_to(state.deleted_after(RaftIndex::ZERO));
            std::mem::replace(state, tombstones)
        });
        state.merge(&rows);

        self.follower.on_changes_applied(self.rt, self.meta, vnode, poll, through);
        self.follower.select_by_name(self.meta, vnode, &added);
        if let Some(before) = before {
            self.on_vnode_state_replaced(vnode, &before);
        }
        for topic in added {
            self.meta.on_topic_seen(self.rt, topic, vnode);
            self.announce_loaded(vnode, topic);
        }
        self.meta.prune_in_transit(self.rt);
        self.proposals.resolve_skipped_proposals(self.rt, self.meta, vnode);
        self.rt.announce_metadata_step();
    }

    fn announce_loaded(&mut self, vnode: VnodeId, topic: TopicId) {
        if self.meta.is_loaded(vnode) {
            self.rt.report_metadata(InternalEvent::TopicLoaded(topic));
        }
    }

    /// Drops the view once a snapshot or the local replica has replaced the partial state.
    fn end_view_if_complete(&mut self, vnode: VnodeId) {
        if !self.meta.is_partial(vnode) || self.meta.vnode_state(vnode).is_partial() {
            return;
        }
        self.follower.end_view(self.meta, vnode);
        self.service.feeds.restart(vnode, self.meta.vnode_state(vnode).applied());
        let topics = self.meta.vnode_state(vnode).topic_ids();
        let added: Vec<TopicId> = topics.filter(|topic| self.meta.owner_of(*topic) != Some(vnode)).collect();
        self.meta.index_topics(self.rt, vnode);
        added.into_iter().for_each(|topic| self.announce_loaded(vnode, topic));
        self.meta.prune_in_transit(self.rt);
        self.rt.announce_metadata_step();
    }
}

/// The event for an applied command, or `None` if no in-memory state depends on it.
fn event_for(command: &Bytes, audience: Option<Audience>, reply: &Reply) -> Option<InternalEvent> {
    let removed = match reply {
        Reply::Refused(_) | Reply::PositionsCommitted(_) => return None,
        Reply::Compacted { removed } if !removed.is_empty() => {
            return Some(InternalEvent::SegmentsReplaced(removed.clone()));
        }
        Reply::TopicDeleted { segments } => Some(segments.clone()),
        _ => None,
    };
    let name = || match audience {
        Some(Audience::Topic(_, name)) => Some(Bytes::from(name.as_str().to_owned())),
        _ => None,
    };
    Some(match Command::read(command)? {
        Command::CreateTopic(create) => InternalEvent::TopicCreated(create.name),
        Command::RestoreTopic(export) | Command::RestoreStaged { export, .. } => {
            InternalEvent::TopicCreated(export.topic().1.name.as_str().to_owned().into())
        }
        Command::Configure { topic, .. } | Command::BindTopicPolicy { topic, .. } => {
            InternalEvent::TopicConfigured(topic)
        }
        Command::ReportImport { topic, changes, .. } if !changes.is_empty() => {
            InternalEvent::TopicConfigured(topic)
        }
        Command::ForceFinishImport { topic, .. } => InternalEvent::JumpsDue(topic),
        Command::JumpImport { range, .. } => InternalEvent::JumpsDue(range.topic),
        Command::SealTopic { topic } => InternalEvent::TopicSealed(topic),
        Command::BeginDeletion { topic, .. } => InternalEvent::TopicDeleting(topic),
        Command::Trash { topic, step: TrashStep::Purge { .. } } => {
            InternalEvent::TopicDeleted { topic, name: name(), segments: removed }
        }
        Command::Trash { topic, step: TrashStep::Enter { .. } } => {
            InternalEvent::TopicTrashed(topic, name().unwrap_or_default())
        }
        Command::Trash { step: TrashStep::Undelete { .. }, .. } => InternalEvent::TopicCreated(name()?),
        Command::AddPartitions { topic, .. }
        | Command::GrowTopic { topic, .. }
        | Command::GrowMirror { topic, .. }
        | Command::GrowImport { topic, .. } => InternalEvent::PartitionsAdded(topic),
        Command::SplitRange { range } | Command::SplitByLoad { range } | Command::ForceSplit { range } => {
            InternalEvent::RangesReplaced(vec![range])
        }
        Command::MergeRanges { a, b } | Command::MergeByLoad { a, b } => {
            InternalEvent::RangesReplaced(vec![a, b])
        }
        Command::RegisterSegment(register) => InternalEvent::SegmentRegistered(register.segment),
        Command::SealSegment(seal) | Command::SealWithLags { seal, .. } => {
            InternalEvent::SegmentSealed(seal.segment)
        }
        Command::DeleteSegment { segment } | Command::ExpireSegment { segment, .. } => {
            InternalEvent::SegmentDeleted(segment)
        }
        Command::ChangeLosses { topic, .. } => InternalEvent::LossesChanged(topic),
        Command::OpenLedger { range } => InternalEvent::LedgerChanged(range),
        Command::AdvanceLedger(it) => InternalEvent::LedgerChanged(it.range),
        Command::Compact { range, step: metadata::vnode::CompactionStep::Pause } => {
            InternalEvent::CompactionPaused(range.topic)
        }
        Command::Assign { topic, changes } if changes.values().any(AssignmentChange::changes_replicas) => {
            InternalEvent::Reassigned(topic)
        }
        Command::AssignAutomatically { topic, changes } => {
            InternalEvent::AutoAssigned { topic, ranges: changes.into_keys().collect() }
        }
        Command::ReleaseAssignments(release) => InternalEvent::Reassigned(release.topic),
        Command::SetOwnership(_) => InternalEvent::OwnershipChanged,
        Command::ResetGroup(to) if to.positions.is_empty() => {
            InternalEvent::GroupDeleted { topic: to.topic, group: GroupName::new(&to.group).ok()? }
        }
        Command::DeleteGroup { topic, group, .. } => InternalEvent::GroupDeleted { topic, group },
        Command::SkipRecord(skip) => InternalEvent::RecordSkipped { topic: skip.topic, group: skip.group },
        Command::StoreOutcomes(outcomes) if outcomes.has_dead_records() => {
            InternalEvent::RecordsDied(GroupKey { topic: outcomes.topic, group: outcomes.group })
        }
        Command::EndLocks(ended) if ended.dead_records() > 0 => {
            InternalEvent::RecordsDied(GroupKey { topic: ended.topic, group: ended.group })
        }
        Command::ExpireGroup(expire) => {
            InternalEvent::GroupDeleted { topic: expire.topic, group: GroupName::new(&expire.group).ok()? }
        }
        _ => return None,
    })
}

/// Returns an entry's origin and command, and whether it is a leader-only command that was appended after its
/// proposer's term ended. A malformed entry yields an empty command, which every replica rejects alike.
fn decode_entry(entry: &Entry) -> (Option<Origin>, Bytes, bool) {
    match Origin::decode_entry(&entry.data) {
        Ok((origin, command)) => (Some(origin), command, origin.has_stale_term(entry.term)),
        Err(_) => (None, Bytes::new(), false),
    }
}

/// `None` unless the cluster's command is an undrain.
fn undrained_node(command: &Bytes) -> Option<NodeId> {
    match cluster::Command::decode(Envelope::decode(command).ok()?) {
        Ok(cluster::Command::UndrainNode(change)) => Some(change.node),
        _ => None,
    }
}
