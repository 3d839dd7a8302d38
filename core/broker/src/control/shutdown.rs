//! Graceful shutdown: transfers leadership of each Raft group to an up-to-date member.
//!
//! This only saves the other members an election timeout. Correctness does not depend on it, so the driver
//! may stop waiting at any time.

use std::time::Duration;

use types::{NodeId, VnodeId};

use crate::api::action::Action;
use crate::node::Node;

/// How often to check whether the transfers have completed.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShutdownState {
    Running,
    Transferring,
    /// The driver has been told that nothing is left to transfer.
    Done,
}

impl Node {
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.control.shutdown != ShutdownState::Running
    }

    /// Starts the transfers. The control loop takes on no new work from now on.
    pub(crate) fn begin_graceful_shutdown(&mut self) {
        if self.control.shutdown == ShutdownState::Running {
            self.control.shutdown = ShutdownState::Transferring;
            self.transfer_all_leaderships();
        }
    }

    /// Transfers the groups still led by this node, and notifies the driver once no more can be transferred.
    pub(super) fn transfer_all_leaderships(&mut self) {
        if self.control.shutdown != ShutdownState::Transferring {
            return;
        }
        let led: Vec<VnodeId> = self.ctx.meta.led_groups().collect();
        let successors: Vec<(VnodeId, NodeId)> =
            led.into_iter().filter_map(|id| Some((id, self.leadership_successor(id)?))).collect();
        if successors.is_empty() {
            self.control.shutdown = ShutdownState::Done;
            self.hand_over_members();
            self.ctx.out.push(Action::HandoffComplete);
        } else {
            self.control.reconcile_at = Some(self.ctx.now.plus(CHECK_INTERVAL));
        }
        for (id, successor) in successors {
            self.ctx.transfer_leadership(id, Some(successor));
        }
        self.tick_lease();
    }

    /// The first other member that could take over the group immediately.
    fn leadership_successor(&self, id: VnodeId) -> Option<NodeId> {
        let group = self.ctx.meta.group(id)?;
        group.peers().map(|peer| peer.member.node).find(|node| self.can_take_leadership(group, *node))
    }
}
