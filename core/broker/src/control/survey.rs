//! What the lease holder knows of the Raft groups that other nodes lead, and of their backups.
//!
//! A placement is only a wish, and a group takes a while to follow it. The lease holder asks while it has steps to take,
//! so a balanced cluster sends nothing. `admin::vnode_survey` carries the question.

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::{Codec, Instant, NodeId, VnodeId};

use super::members;
use crate::context::Context;
use crate::metadata::CLUSTER;
use crate::runtime::InternalEvent;

/// A little less than the time between passes.
const REFRESH_AFTER: Duration = Duration::from_millis(400);
const USABLE_FOR: Duration = Duration::from_millis(1500);

/// The answer of one node, or those of all together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct Report {
    /// The voters of each vnode that has no learner, and no member that lags.
    voters: SortedMap<VnodeId, SortedSet<NodeId>>,
    /// Whether a backup is making its cut.
    pub(super) is_cutting: bool,
}

impl Report {
    /// Describes the vnodes that this node leads.
    pub(crate) fn of_node(ctx: &Context, is_cutting: bool) -> Self {
        let led = ctx.raft.led_groups().filter(|group| *group != CLUSTER);
        let voters = led.filter_map(|vnode| Some((vnode, members::voters_at_rest(ctx, vnode)?))).collect();
        Self { voters, is_cutting }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.voters.extend(other.voters);
        self.is_cutting |= other.is_cutting;
    }

    /// Whether the vnode's Raft group consists of exactly these voters, and all of them are up to date.
    pub(super) fn has_members(&self, vnode: VnodeId, members: &[NodeId]) -> bool {
        self.voters.get(&vnode).is_some_and(|voters| {
            voters.len() == members.len() && members.iter().all(|node| voters.contains(node))
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    latest: Option<Report>,
    received_at: Instant,
    is_wanted: bool,
    in_flight: bool,
}

impl Survey {
    /// The latest report if it is recent. The pass then asks for the next one.
    pub(super) fn current(&mut self, now: Instant) -> Option<&Report> {
        self.is_wanted = true;
        self.peek(now)
    }

    pub(super) fn peek(&self, now: Instant) -> Option<&Report> {
        self.latest.as_ref().filter(|_| now.since(self.received_at) < USABLE_FOR)
    }

    /// Ends a pass.
    pub(super) fn ask_if_wanted(&mut self, ctx: &mut Context) {
        let is_wanted = std::mem::take(&mut self.is_wanted);
        if is_wanted && !self.in_flight && ctx.rt.now.since(self.received_at) >= REFRESH_AFTER {
            self.in_flight = true;
            ctx.emit(InternalEvent::VnodeSurveyWanted);
        }
    }

    pub(super) fn on_report(&mut self, report: Report, now: Instant) {
        self.latest = Some(report);
        self.received_at = now;
        self.in_flight = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_of_a_report_is_pinned() {
        let report = Report { voters: [(VnodeId(2), [NodeId(3)].into())].into(), is_cutting: true };
        let expected = [&[0, 0, 0, 1][..], &2_u64.to_be_bytes(), &[0, 0, 0, 1], &3_u128.to_be_bytes(), &[1]];
        assert_eq!(report.to_bytes(), expected.concat());
    }
}
