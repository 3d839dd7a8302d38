//! Pins a topic before a producer that chooses its own partitions writes to it.
//!
//! The vnode decides even when the local metadata predicts a refusal, because an operator may have just pinned
//! the topic through another node, and a client does not retry a refusal.

use std::collections::BTreeMap;
use std::time::Duration;

use metadata::vnode::{Command, Pin, Refusal, Reply, TopicKind};
use types::{Instant, TopicId};

use crate::api::action::LogEvent;
use crate::api::session::Session;
use crate::context::Context;
use crate::runtime::tags::write::PinProposal;
use crate::runtime::{ProposalError, VnodeResult};

/// How long a failure stands. This bounds the Raft entries and log lines that refused producers cause.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PinState {
    /// Each partition has a range of its own.
    Ready,
    /// The caller asks again when the metadata advances, and periodically.
    Pending,
    /// With a message for the client.
    Refused(&'static str),
}

/// The proposals in progress, and the recent failures with their expiry.
#[derive(Debug, Default)]
pub(crate) struct Pins(BTreeMap<TopicId, (PinState, Option<Instant>)>);

impl Pins {
    /// Starts to pin an elastic topic, to which `session` must be allowed to produce.
    pub(crate) fn ensure(&mut self, ctx: &mut Context, topic: TopicId, session: &Session) -> PinState {
        if ctx.meta.stored(topic).is_some_and(|row| row.kind() != TopicKind::Elastic) {
            return PinState::Ready;
        }
        if let Some(&(state, expiry)) = self.0.get(&topic)
            && expiry.is_none_or(|at| ctx.rt.now < at)
        {
            return state;
        }
        self.0.insert(topic, (PinState::Pending, None));
        let pin = Pin { user: session.user.to_string(), at: ctx.rt.wall, is_implicit: true };
        ctx.propose(&Command::PinTopic { topic, pin }, PinProposal(topic, session.user.clone()));
        PinState::Pending
    }

    pub(crate) fn on_proposal(
        &mut self,
        ctx: &mut Context,
        PinProposal(id, user): PinProposal,
        result: VnodeResult,
    ) {
        self.0.retain(|other, (_, expiry)| *other != id && expiry.is_none_or(|at| ctx.rt.now < at));
        let (topic, user) = (ctx.meta.topic_display_name(id), user.to_string());
        let state = match result {
            Ok(Reply::TopicPinned { .. }) => return ctx.log(LogEvent::TopicPinned { topic, user }),
            Ok(_) => return,
            Err(ProposalError::Refused(refusal)) => {
                explain(refusal).map_or(PinState::Pending, PinState::Refused)
            }
            Err(ProposalError::Lost(_)) => PinState::Pending,
        };
        if let PinState::Refused(reason) = state {
            ctx.log(LogEvent::PinRefused { topic, user, reason });
        }
        self.0.insert(id, (state, Some(ctx.rt.now.plus(RETRY_DELAY))));
    }
}

/// Returns `None` if a retry may succeed.
fn explain(refusal: Refusal) -> Option<&'static str> {
    Some(match refusal {
        Refusal::SplitByLoad => {
            "The topic has split automatically, and Kafka producers would stop that. To allow them, run \
             `malachi topic alter --pin TOPIC`."
        }
        Refusal::TooManyRanges => "The topic has too many partitions to give each a range of its own.",
        Refusal::Sealed => "The topic is sealed.",
        _ => return None,
    })
}
