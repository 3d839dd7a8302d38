//! Applies committed entries, whether they come from a local Raft replica or are observed through a peer.
//!
//! This is the one place that turns applied commands into events. It does so on every node that holds the
//! topic, so the effects of a change do not depend on which node proposed it.

use bytes::Bytes;
use metadata::cluster;
use metadata::vnode::{Audience, Command, Reply};
use peer::message::{ProposeRefusal, ProposeReply};
use raft::{Entry, ProposalId};
use types::codec::Codec;
use types::{GroupName, VnodeId};

use super::origin::Origin;
use super::proposals::Pending;
use super::skipped_proposals::Outcome;
use super::state_machine::Applied;
use super::{CLUSTER, Metadata};
use crate::runtime::{Completion, InternalEvent, ProposalError, ProposalFailure};

impl Metadata {
    /// Applies an entry committed by the local replica.
    pub(super) fn apply(&mut self, group: VnodeId, entry: Entry, proposal: Option<ProposalId>) {
        let (index, (origin, command, is_stale)) = (entry.index, decode_entry(&entry));
        let mut outcome = None;
        if group == CLUSTER {
            let applied = self.cluster.apply(self.supported, index, Some(&command));
            self.on_cluster_entry_applied(origin, applied);
        } else if let Some(shard) = self.shards.get_mut(&group) {
            let audience = shard.state_machine.state().audience_of(&command);
            let applied = shard.state_machine.apply(self.supported, index, (!is_stale).then_some(&command));
            #[cfg(any(test, feature = "test-hooks"))]
            self.leader_decisions.extend(super::LeaderDecision::of(group, &entry, origin, &applied.reply));
            outcome = proposal.and_then(|_| Outcome::of(&applied.reply));
            self.end_view_if_complete(group);
            self.journal(group, &entry, audience, &applied);
            self.on_vnode_entry_applied(group, origin, &command, applied);
        }
        if let Some(id) = proposal {
            let reply = outcome.map_or_else(Bytes::new, |outcome| outcome.to_bytes());
            self.reply_to_proposer(id, ProposeReply::Applied { index, reply });
        }
        self.advanced_groups.insert(group);
    }

    /// Applies an entry observed through a peer. Empty entries carry no command.
    pub(super) fn apply_observed(&mut self, group: VnodeId, entry: Entry) {
        if entry.data.is_empty() {
            return;
        }
        let (index, (origin, command, is_stale)) = (entry.index, decode_entry(&entry));
        if group == CLUSTER {
            if let Some(applied) = self.cluster.apply_observed(self.supported, index, Some(&command)) {
                self.on_cluster_entry_applied(origin, applied);
            }
        } else {
            let state = &mut self.shards.entry(group).or_default().state_machine;
            let audience = state.state().audience_of(&command);
            if let Some(applied) =
                state.apply_observed(self.supported, index, (!is_stale).then_some(&command))
            {
                self.journal(group, &entry, audience, &applied);
                self.on_vnode_entry_applied(group, origin, &command, applied);
            }
        }
    }

    /// Keeps an entry that changed the visible state, for the partial views of other nodes.
    fn journal(
        &mut self,
        vnode: VnodeId,
        entry: &Entry,
        audience: Option<Audience>,
        applied: &Applied<Reply>,
    ) {
        let is_change = !applied.is_replay && !matches!(applied.reply, Reply::Refused(_));
        if let Some(audience) = audience.filter(|_| is_change && !self.is_partial(vnode)) {
            self.feeds.record(vnode, entry, audience);
            self.advanced_groups.insert(vnode);
        }
    }

    /// Emits `BecameLeader` once this node leads a group and has applied all entries of earlier terms.
    pub(super) fn report_new_leadership(&mut self) {
        let (host, mut became_leader) = (&self.host, false);
        self.role_changes.retain(|group| {
            let led = host.group(*group).filter(|group| group.role() == raft::Role::Leader);
            became_leader |= led.is_some_and(raft::Group::is_ready);
            led.is_some_and(|group| !group.is_ready())
        });
        if became_leader {
            self.emit(InternalEvent::BecameLeader);
        }
    }

    fn on_cluster_entry_applied(&mut self, origin: Option<Origin>, applied: Applied<cluster::Reply>) {
        use cluster::Reply as R;
        #[cfg(any(test, feature = "test-hooks"))]
        self.count_applied();
        let Applied { reply, unsupported_version, .. } = applied;
        // The reply comes first, because a password change revokes the session that waits for it.
        if let Some(Pending::Cluster(tag)) = self.take_pending(CLUSTER, origin) {
            let result = match &reply {
                R::Refused(refusal) => Err(ProposalError::Refused(*refusal)),
                reply => Ok(reply.clone()),
            };
            self.completions.push(Completion::ClusterProposal(tag, result));
        }
        if let R::UserDeleted { user: Some(user), revision } | R::PasswordChanged { user, revision } = &reply
        {
            self.emit(InternalEvent::SessionsRevoked { user: user.shared(), revision: *revision });
        }
        if matches!(reply, R::UserChanged | R::UserDeleted { .. } | R::Granted | R::Revoked) {
            self.emit(InternalEvent::AccessChanged);
        }
        self.cluster_changed |=
            matches!(reply, R::NodesChanged(_) | R::RingChanged { .. } | R::FlagEnabled | R::Upgraded(_));
        self.report_unsupported_version(CLUSTER, unsupported_version);
    }

    /// A snapshot may contain any change, and no events were emitted for the entries that it covers.
    pub(super) fn on_cluster_state_replaced(&mut self) {
        self.cluster_changed = true;
        if self.ready.0 {
            self.emit(InternalEvent::AccessChanged);
        }
    }

    fn on_vnode_entry_applied(
        &mut self,
        group: VnodeId,
        origin: Option<Origin>,
        command: &Bytes,
        applied: Applied<Reply>,
    ) {
        #[cfg(any(test, feature = "test-hooks"))]
        self.count_applied();
        let Applied { reply, is_replay, unsupported_version } = applied;
        // A replayed entry must not affect routing: its topic may since have migrated or been deleted.
        if !is_replay {
            self.update_routes(group, command, &reply);
        }
        let pending = self.take_pending(group, origin);
        // During recovery, nothing depends on the metadata yet.
        if (pending.is_some() || self.is_loaded(group))
            && let Some(event) = self.event_for(command, &reply)
        {
            self.emit(event);
        }
        if let Some(pending) = pending {
            self.complete(group, pending, command, reply);
        }
        self.report_unsupported_version(group, unsupported_version);
    }

    /// Emits `MetadataAdvanced` after the next step, even if it applies only entries that have no event.
    pub(crate) fn announce_next_step(&mut self) {
        self.announces_next_step = true;
    }

    /// The event for an applied command, or `None` if no in-memory state depends on it.
    fn event_for(&mut self, command: &Bytes, reply: &Reply) -> Option<InternalEvent> {
        let removed = match reply {
            Reply::Refused(_) | Reply::PositionsCommitted(_) => return None,
            Reply::TopicDeleted { segments } => Some(segments.clone()),
            _ => None,
        };
        Some(match Command::read(command)? {
            Command::CreateTopic(create) | Command::CreateTopicWith { create, .. } => {
                InternalEvent::TopicCreated(create.name)
            }
            Command::RestoreTopic(export) => {
                InternalEvent::TopicCreated(export.topic().1.name.as_str().to_owned().into())
            }
            Command::SealTopic { topic } => InternalEvent::TopicSealed(topic),
            Command::BeginDeletion { topic } => InternalEvent::TopicDeleting(topic),
            Command::DeleteTopic { topic } => {
                InternalEvent::TopicDeleted { topic, name: self.names.forget(topic), segments: removed }
            }
            Command::SplitRange { range } | Command::SplitByLoad { range } => {
                InternalEvent::RangesReplaced(vec![range])
            }
            Command::MergeRanges { a, b } | Command::MergeByLoad { a, b } => {
                InternalEvent::RangesReplaced(vec![a, b])
            }
            Command::RegisterSegment(register) => InternalEvent::SegmentRegistered(register.segment),
            Command::SealSegment(seal) => InternalEvent::SegmentSealed(seal.segment),
            Command::DeleteSegment { segment } | Command::ExpireSegment { segment, .. } => {
                InternalEvent::SegmentDeleted(segment)
            }
            Command::SetOwnership(_) => InternalEvent::OwnershipChanged,
            Command::ResetGroup(to) if to.positions.is_empty() => {
                InternalEvent::GroupDeleted { topic: to.topic, group: GroupName::new(&to.group).ok()? }
            }
            Command::ExpireGroup(expire) => InternalEvent::GroupDeleted {
                topic: expire.topic,
                group: GroupName::new(&expire.group).ok()?,
            },
            _ => return None,
        })
    }

    /// Completes a local proposal to a vnode, or redirects it if it reached the wrong one.
    pub(super) fn complete(&mut self, vnode: VnodeId, pending: Pending, command: &Bytes, reply: Reply) {
        match (pending, reply) {
            (Pending::Commits(ids), Reply::PositionsCommitted(results)) => {
                self.on_commits_applied(vnode, ids, command, results);
            }
            (Pending::Commits(ids), Reply::Refused(refusal)) => {
                self.fail_commits(vnode, ids, ProposalError::Refused(refusal));
            }
            (Pending::Routed(tag, deadline), Reply::Refused(refusal)) => {
                match self.misrouted_command(vnode, command, refusal) {
                    Some(command) => self.redirect(command, tag, deadline),
                    None => self.fail(tag, ProposalError::Refused(refusal)),
                }
            }
            (Pending::Pinned(tag), Reply::Refused(refusal)) => {
                self.fail(tag, ProposalError::Refused(refusal))
            }
            (Pending::Pinned(tag) | Pending::Routed(tag, _), reply) => {
                self.completions.push(Completion::Proposal(tag, Ok(reply)));
            }
            (pending, reply) => unreachable!("unexpected reply to {pending:?}: {reply:?}"),
        }
    }

    pub(super) fn on_proposal_refused(&mut self, group: VnodeId, id: ProposalId, reason: raft::Refusal) {
        let reply = match reason {
            raft::Refusal::NotLeader { leader } => ProposeReply::NotLeader { hint: leader },
            raft::Refusal::TooLarge => ProposeReply::Refused(ProposeRefusal::TooLarge),
            _ => ProposeReply::Refused(ProposeRefusal::Overloaded),
        };
        if !self.reply_to_proposer(id, reply) {
            self.on_proposal_lost((group, id.0), ProposalFailure::NotCommitted);
        }
    }
}

/// Returns an entry's origin and command, and whether it is a leader-only command that was appended after its
/// proposer's term ended. A malformed entry yields an empty command, which every replica rejects alike.
fn decode_entry(entry: &Entry) -> (Option<Origin>, Bytes, bool) {
    match Origin::decode_entry(&entry.data) {
        Ok((origin, command)) => (Some(origin), command, origin.has_stale_term(entry.term)),
        Err(_) => (None, Bytes::new(), false),
    }
}
