//! Ends the pending offsets that no coordinator will end: those that arrived after their transaction's marker,
//! and those whose transaction a forced recovery has lost. They would block their group for good.
//!
//! This runs on the leader of the offsets' own vnode.

use std::time::Duration;

use metadata::vnode::{OffsetsStep, TransactionKey};
use peer::Message;
use peer::message::group::GroupKey;
use peer::message::transaction::{Answer, Marker, Overdue, Part, Question};
use types::TopicName;
use types::collections::SortedMap;

use super::markers::end_offsets;
use crate::context::Context;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::CallResult;
use crate::runtime::tags::transactions::{TransactionsCall, TransactionsTimer};

/// Between two checks. Younger offsets are not asked about.
const INTERVAL: Duration = Duration::from_secs(5);
/// Confirmations of writes have the same limit on calls, which one user's offsets must not use up.
const IN_FLIGHT_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Orphans {
    /// What the current check has yet to ask about.
    suspects: SortedMap<(GroupKey, TransactionKey), TopicName>,
    in_flight: usize,
}

pub(super) fn schedule(ctx: &mut Context) {
    if ctx.meta.serves_kafka() {
        ctx.rt.timers.set_earliest(TransactionsTimer::Orphans, ctx.rt.now.plus(INTERVAL));
    }
}

impl Orphans {
    pub(super) fn check(&mut self, ctx: &mut Context) {
        schedule(ctx);
        if !self.suspects.is_empty() {
            return;
        }
        for state in ctx.raft.led_groups().map(|vnode| ctx.meta.vnode_state(vnode)) {
            for ((topic, group), transaction, at) in state.pending_offsets() {
                let key = GroupKey { topic: *topic, group: group.clone() };
                if Duration::from_millis(ctx.rt.wall.0.abs_diff(at.0)) >= INTERVAL
                    && let Ok(row) = state.resolve(*topic)
                {
                    self.suspects.insert((key, transaction), row.name.clone());
                }
            }
        }
        self.ask(ctx);
    }

    fn ask(&mut self, ctx: &mut Context) {
        while self.in_flight < IN_FLIGHT_MAX
            && let Some(((key, transaction), name)) = self.suspects.pop_first()
        {
            self.in_flight += 1;
            let producer = transaction.producer;
            let part = Part::Offsets(key.group.clone());
            let overdue = Some(Overdue { number: transaction.number, spans_loss: false });
            let question =
                Box::new(Question { producer, topic: key.topic, name, part, write: None, overdue });
            let target = Target::Coordinator(producer);
            let tag = TransactionsCall::CheckOrphan(Box::new((key, transaction)));
            ctx.call_leader(target, Message::Transaction(question), Retry::Idempotent, tag);
        }
    }

    pub(super) fn on_answer(
        &mut self,
        ctx: &mut Context,
        suspect: (GroupKey, TransactionKey),
        result: CallResult,
    ) {
        assert!(self.in_flight > 0, "a question is answered once");
        self.in_flight -= 1;
        self.ask(ctx);
        let Ok((_, Message::TransactionReply(answer))) = result else { return };
        let (key, transaction) = suspect;
        if answer == Answer::Committed {
            return end_offsets(ctx, key, (transaction, OffsetsStep::Commit), TransactionsCall::EndOrphan);
        }
        let is_orphan = match answer {
            Answer::Open { number, .. } | Answer::Ending(Marker { number, .. }) => {
                number != transaction.number
            }
            _ => answer == Answer::NotIncluded,
        };
        if is_orphan {
            end_offsets(ctx, key, (transaction, OffsetsStep::Abort), TransactionsCall::EndOrphan);
        }
    }
}
