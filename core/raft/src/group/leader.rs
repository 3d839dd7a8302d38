//! Leader requests: proposals, membership changes and leadership transfers.

use bytes::Bytes;
use types::{NodeId, RaftIndex, limits};

use super::Group;
use crate::engine::{ProgressState, conf_change_to_engine};
use crate::entry::Payload;
use crate::event::{Action, ProposalId, Refusal, Role};
use crate::members::{Change, ConfChange, InvalidChange, MemberRole};

/// A replicating learner may be promoted when it is within this many entries of the commit index.
const CAUGHT_UP_ENTRIES: u64 = 128;

impl Group {
    pub(super) fn propose(&mut self, id: ProposalId, data: Bytes, out: &mut Vec<Action>) {
        let refusal = match self.refusal() {
            // The transfer target may already have won its election, so the leader is unknown.
            None if self.is_transferring_leadership() => Some(Refusal::NotLeader { leader: None }),
            None if data.len() > limits::RAFT_COMMAND_BYTES_MAX => Some(Refusal::TooLarge),
            None if self.proposals.len() >= limits::RAFT_PROPOSALS_MAX => Some(Refusal::Busy),
            refusal => refusal,
        };
        if let Some(reason) = refusal {
            return out.push(Action::Refused { id, reason });
        }
        let data = Payload::Command(data).encode();
        // The engine refuses when its limit on uncommitted bytes is reached.
        match self.engine.propose(Vec::new(), data.into()) {
            Ok(()) => self.await_entry(id),
            Err(_) => out.push(Action::Refused { id, reason: Refusal::Busy }),
        }
        self.drive(out);
    }

    fn await_entry(&mut self, id: ProposalId) {
        let index = RaftIndex(self.engine.raft.raft_log.last_index());
        self.proposals.insert(index, id);
    }

    pub(super) fn reconfigure(&mut self, id: ProposalId, change: Change, out: &mut Vec<Action>) {
        match self.check_change(change) {
            Err(reason) => out.push(Action::Refused { id, reason }),
            Ok(conf_change) => {
                let stored = Payload::ConfChange(conf_change).encode();
                let change = conf_change_to_engine(conf_change);
                match self.engine.propose_conf_change(stored.into(), change) {
                    Ok(()) => self.await_entry(id),
                    Err(_) => out.push(Action::Refused { id, reason: Refusal::Busy }),
                }
                self.drive(out);
            }
        }
    }

    fn check_change(&self, change: Change) -> Result<ConfChange, Refusal> {
        if let Some(reason) = self.refusal() {
            return Err(reason);
        }
        // A leader that has not committed in its term cannot know whether a change is pending, and two
        // concurrent changes could produce disjoint quorums.
        let raft = &self.engine.raft;
        if !self.is_ready() || raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return Err(Refusal::Busy);
        }
        let conf_change = self.members.resolve(change)?;
        match conf_change {
            ConfChange::Remove(replica) if replica == self.me.replica => Err(InvalidChange::IsLeader.into()),
            ConfChange::Promote(replica) if !self.has_caught_up(replica.0) => {
                Err(InvalidChange::NotCaughtUp.into())
            }
            ConfChange::Add(_) | ConfChange::Promote(_) | ConfChange::Remove(_) => Ok(conf_change),
        }
    }

    /// Whether a learner is replicating with little lag, or has everything committed. A learner restored from
    /// a snapshot stays in `Probe` until the next proposal.
    fn has_caught_up(&self, replica: u64) -> bool {
        let raft = &self.engine.raft;
        let committed = raft.raft_log.committed;
        raft.prs().get(replica).is_some_and(|progress| {
            progress.recent_active
                && match progress.state {
                    ProgressState::Replicate => progress.matched + CAUGHT_UP_ENTRIES >= committed,
                    ProgressState::Probe => progress.matched >= committed,
                    ProgressState::Snapshot => false,
                }
        })
    }

    pub(super) fn transfer(&mut self, to: NodeId, out: &mut Vec<Action>) {
        if let Some((replica, MemberRole::Voter)) = self.members.of_node(to)
            && self.is_running()
            && self.role() == Role::Leader
        {
            self.engine.transfer_leader(replica.0);
            self.drive(out);
        }
    }
}
