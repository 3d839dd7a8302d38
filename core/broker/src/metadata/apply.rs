//! Applies committed entries, whether they come from a local Raft replica or are observed through a peer.
//!
//! An applied entry completes a local proposal, triggers the reply to a peer that forwarded it, or is
//! reported to the node as an external change.

use bytes::Bytes;
use metadata::vnode::{Command, Reply};
use peer::message::{ProposeRefusal, ProposeReply};
use raft::{Entry, ProposalId};
use types::{Term, VnodeId};

use super::origin::Origin;
use super::redirect::Proposal;
use super::state_machine::Applied;
use super::{CLUSTER, Continuation, Metadata, MetadataEvent, Outcome, ProposalFailure};
use crate::mutants::Mutant;
use crate::node::cluster_events;

impl Metadata {
    /// Applies an entry committed by the local replica.
    pub(super) fn apply(&mut self, group: VnodeId, entry: Entry, proposal: Option<ProposalId>) {
        let (index, (origin, command)) = (entry.index, decode_entry(&entry.data));
        let is_stale = self.has_stale_term(origin, entry.term);
        if group == CLUSTER {
            let applied = self.cluster.apply(self.supported, index, Some(&command));
            self.on_cluster_entry_applied(origin, applied);
        } else if let Some(shard) = self.shards.get_mut(&group) {
            let applied = shard.state_machine.apply(self.supported, index, (!is_stale).then_some(&command));
            self.leader_history.record((group, &entry), origin, &applied.reply);
            self.on_vnode_entry_applied(group, origin, &command, applied);
        }
        if let Some(id) = proposal {
            self.reply_to_proposer(id, ProposeReply::Applied { index, reply: Bytes::new() });
        }
        self.advanced_groups.insert(group);
    }

    /// Emits `BecameLeader` once this node leads a group and has applied all entries of earlier terms.
    pub(super) fn report_new_leadership(&mut self) {
        let (host, mut became_leader) = (&self.host, false);
        self.role_changes.retain(|group| {
            let led = host.group(*group).filter(|group| group.role() == raft::Role::Leader);
            became_leader |= led.is_some_and(raft::Group::is_ready);
            led.is_some_and(|group| !group.is_ready())
        });
        self.events.extend(became_leader.then_some(MetadataEvent::BecameLeader));
    }

    /// Applies an entry observed through a peer. Empty entries carry no command.
    pub(super) fn apply_observed(&mut self, group: VnodeId, entry: Entry) {
        if entry.data.is_empty() {
            return;
        }
        let (index, (origin, command)) = (entry.index, decode_entry(&entry.data));
        let is_stale = self.has_stale_term(origin, entry.term);
        if group == CLUSTER {
            if let Some(applied) = self.cluster.apply_observed(self.supported, index, Some(&command)) {
                self.on_cluster_entry_applied(origin, applied);
            }
        } else {
            let state_machine = &mut self.shards.entry(group).or_default().state_machine;
            if let Some(applied) =
                state_machine.apply_observed(self.supported, index, (!is_stale).then_some(&command))
            {
                self.on_vnode_entry_applied(group, origin, &command, applied);
            }
        }
    }

    /// Whether a leader-only vnode command was appended after its proposer's term ended. Cluster commands
    /// carry the lease's fence token instead.
    fn has_stale_term(&self, origin: Option<Origin>, entry_term: Term) -> bool {
        origin.is_some_and(|origin| origin.has_stale_term(entry_term)) && !self.mutants.has(Mutant::AnyTerm)
    }

    fn on_cluster_entry_applied(
        &mut self,
        origin: Option<Origin>,
        applied: Applied<metadata::cluster::Reply>,
    ) {
        let Applied { reply, unsupported_version, .. } = applied;
        let origin = self.mutate_origin(origin);
        let continuation = origin.and_then(|origin| self.cluster_proposals.remove_if_local(origin));
        self.stop_forwarding(CLUSTER, origin);
        use metadata::cluster::Reply as R;
        self.cluster_changed |=
            matches!(reply, R::NodesChanged(_) | R::RingChanged { .. } | R::FlagEnabled | R::Upgraded(_));
        self.events.extend(cluster_events::events_from_outcome(Outcome::Applied { reply, continuation }));
        self.report_unsupported_version(CLUSTER, unsupported_version);
    }

    /// A snapshot may contain any change, and no events were emitted for the entries that it covers.
    pub(super) fn on_cluster_state_replaced(&mut self) {
        self.cluster_changed = true;
        let event = MetadataEvent::Cluster(cluster_events::ClusterEvent::AccessChanged);
        self.events.extend(self.ready.0.then_some(event));
    }

    fn on_vnode_entry_applied(
        &mut self,
        group: VnodeId,
        origin: Option<Origin>,
        command: &Bytes,
        applied: Applied<Reply>,
    ) {
        let Applied { reply, is_replay, unsupported_version } = applied;
        // A replayed entry must not affect routing: its topic may since have migrated or been deleted.
        if !is_replay {
            self.update_routes(group, command, &reply);
        }
        self.stop_forwarding(group, origin);
        if let Some(proposal) = origin.and_then(|origin| self.vnode_proposals.remove_if_local(origin)) {
            if origin.is_some_and(|origin| origin.leader_term.is_some()) {
                // Leader-only commands are not redirected. The leader of the topic's new vnode makes its own
                // decision.
                self.complete_proposal(proposal.continuation, reply);
            } else {
                self.complete_or_redirect(group, proposal, command, reply);
            }
        } else if self.is_loaded(group) {
            self.report_external_change(command, reply);
        }
        self.report_unsupported_version(group, unsupported_version);
    }

    /// Completes a local proposal, or redirects it if it reached the wrong vnode.
    pub(super) fn complete_or_redirect(
        &mut self,
        group: VnodeId,
        proposal: Proposal,
        command: &Bytes,
        reply: Reply,
    ) {
        match (proposal.continuation, reply) {
            (Continuation::Commit { ids, .. }, Reply::PositionsCommitted(results)) => {
                self.on_commits_applied(group, ids, command, results);
            }
            (Continuation::RingStep { fence }, reply) => {
                self.complete_proposal(Continuation::RingStep { fence }, reply)
            }
            (continuation, Reply::Refused(refusal)) => {
                match self.misrouted_command(group, command, refusal) {
                    Some(command) => {
                        self.redirect(Proposal { continuation, deadline: proposal.deadline }, command)
                    }
                    None => self.complete_proposal(continuation, Reply::Refused(refusal)),
                }
            }
            (continuation, reply) => self.complete_proposal(continuation, reply),
        }
    }

    /// Reports a change that no local proposal is waiting for. Not called during recovery, when nothing
    /// depends on the metadata yet.
    fn report_external_change(&mut self, command: &Bytes, reply: Reply) {
        let removed = match reply {
            Reply::Refused(_) | Reply::PositionsCommitted(_) => return,
            Reply::TopicDeleted { segments } => segments,
            _ => Vec::new(),
        };
        let command = Command::read(command).map(Box::new);
        self.events.extend(command.map(|command| MetadataEvent::ExternalChange { command, removed }));
    }

    fn stop_forwarding(&mut self, group: VnodeId, origin: Option<Origin>) {
        if let Some(origin) = origin.filter(|origin| self.vnode_proposals.is_local(*origin)) {
            self.forwarder.remove((group, origin.number));
        }
    }

    pub(super) fn on_proposal_refused(&mut self, group: VnodeId, id: ProposalId, reason: raft::Refusal) {
        let reply = match reason {
            raft::Refusal::NotLeader { leader } => ProposeReply::NotLeader { hint: leader },
            raft::Refusal::TooLarge => ProposeReply::Refused(ProposeRefusal::TooLarge),
            raft::Refusal::Stopped | raft::Refusal::Busy | raft::Refusal::InvalidChange(_) => {
                ProposeReply::Refused(ProposeRefusal::Overloaded)
            }
        };
        if !self.reply_to_proposer(id, reply) {
            self.on_proposal_failed(group, id, ProposalFailure::NotCommitted);
        }
    }
}

/// Splits an entry into its origin and command. A malformed entry yields no origin and an empty command,
/// which every replica rejects in the same way.
fn decode_entry(entry: &Bytes) -> (Option<Origin>, Bytes) {
    Origin::decode_entry(entry).map_or((None, Bytes::new()), |(origin, command)| (Some(origin), command))
}
