//! Brings transactions to an end before a planned move, because the next coordinator would take their EndTxn only on
//! a new connection, and would repeat the markers of one whose completion is not stored.
//!
//! For a moment, no AddPartitionsToTxn or AddOffsetsToTxn begins a transaction. Those requests wait, and are then sent
//! to the next coordinator. Producers of transaction version 2 send neither, and are not held up. Safety does not rest
//! on any of this.
//!
//! Passing the connections' ages on would not do. The client's connection to the next coordinator is as old as one that
//! may hold a delayed end from an earlier term of that node.

use std::time::Duration;

use metadata::vnode::Ownership;
use types::{GroupName, Instant, TopicName, VnodeId};

use super::{Entry, Transactions, wake};
use crate::context::Context;
use crate::metadata::token_of;
use crate::metadata::transaction_row::State;

/// How long a move waits for open transactions.
pub(crate) const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long it may then take to begin.
const MOVE_TIME: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Handover {
    /// The tokens that stay.
    kept: Ownership,
    until: Instant,
    /// The ids whose transactions have yet to end.
    unfinished: Vec<GroupName>,
}

impl Entry {
    /// Whether an EndTxn that names no transaction is still to come, or to be answered.
    fn awaits_unnamed_end(&self) -> bool {
        self.deciders.has_adder() && (self.row.state == State::Open || !self.held.is_empty())
    }

    /// Markers that are stalled already would only use up the whole wait.
    fn delays_handover(&self, now: Instant) -> bool {
        let is_stalled = self.ending.as_ref().is_some_and(|it| it.since.plus(HANDOVER_WAIT_MAX) <= now);
        let is_completing = matches!(self.row.state, State::Ended { .. }) && self.stored < self.changed;
        self.awaits_unnamed_end() || self.row.marker().is_some() && !is_stalled || is_completing
    }
}

impl Transactions {
    pub(crate) fn begin_handover(&mut self, ctx: &Context, vnode: VnodeId, kept: Ownership) {
        let now = ctx.rt.now;
        let leaves =
            |topic: &TopicName| self.topics[topic].leadership.0 == vnode && !kept.covers(token_of(topic));
        let open = self.ids.iter().filter(|(_, entry)| entry.delays_handover(now) && leaves(&entry.topic));
        let unfinished = open.map(|(id, _)| id.clone()).collect();
        self.handovers.retain(|_, handover| now < handover.until);
        self.handovers
            .insert(vnode, Handover { kept, until: now.plus(HANDOVER_WAIT_MAX + MOVE_TIME), unfinished });
    }

    /// Has the completions stored without their usual delay. Returns whether all transactions have ended.
    pub(crate) fn continue_handover(&mut self, ctx: &mut Context, vnode: VnodeId) -> bool {
        let Some(handover) = self.handovers.get_mut(&vnode) else { return true };
        handover
            .unfinished
            .retain(|id| self.ids.get(id).is_some_and(|entry| entry.delays_handover(ctx.rt.now)));
        for id in &handover.unfinished {
            let entry = self.ids.get_mut(id).expect("the others were just removed");
            if ctx.rt.now < entry.store_at {
                entry.store_at = ctx.rt.now;
                wake(ctx, id, entry.store_at);
            }
        }
        handover.unfinished.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn has_handover(&self) -> bool {
        !self.handovers.is_empty()
    }

    /// Whether the id's next transaction has to wait.
    pub(super) fn delay_beginning(&self, ctx: &mut Context, id: &GroupName) -> bool {
        let topic = &self.ids[id].topic;
        let Some(handover) = self.handovers.get(&self.topics[topic].leadership.0) else { return false };
        let must_wait = ctx.rt.now < handover.until && !handover.kept.covers(token_of(topic));
        if must_wait {
            wake(ctx, id, handover.until);
        }
        must_wait
    }
}
