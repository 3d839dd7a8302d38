//! What Kafka's producers need of a topic's kind: a fixed topic to write to, and stable partitions to read from.
//!
//! The checks change nothing. The vnode orders a mark and a split that race, and refuses the later one.

use std::time::Duration;

use metadata::vnode::{Attribution, Command};
use types::collections::SortedMap;
use types::{Instant, TopicId};

use crate::api::action::LogEvent;
use crate::api::session::Session;
use crate::context::Context;
use crate::runtime::VnodeResult;
use crate::runtime::tags::write::MarkProposal;

/// This bounds the Raft entries that the producers of one topic cause while its mark fails.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The least time between two log lines for one topic and reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const NOT_FIXED: &str = "Kafka producers write only to fixed topics, and this elastic topic has had several \
    ranges. Create one with `malachi topic create NAME --partitions N`, or write with a native client.";
const NOT_PINNED: &str = "A transaction cannot commit offsets of an elastic topic whose ranges may split. Run \
    `malachi topic alter TOPIC --pin`.";

#[derive(Debug, Default)]
pub(crate) struct Kinds {
    /// `None` for a mark in progress, or when a failed one may be proposed again.
    marks: SortedMap<TopicId, Option<Instant>>,
    /// Until when each refusal is not logged again.
    logged: SortedMap<(TopicId, &'static str), Instant>,
}

impl Kinds {
    /// Fails, with a message for the client, if the topic neither is fixed nor can become so.
    pub(crate) fn check_output(
        &mut self,
        ctx: &mut Context,
        topic: TopicId,
        session: &Session,
    ) -> Result<(), &'static str> {
        if ctx.meta.resolve(topic).is_ok_and(|row| !row.can_be_fixed()) {
            self.log_refusal(ctx, topic, session, NOT_FIXED);
            return Err(NOT_FIXED);
        }
        Ok(())
    }

    /// Fails if the topic can split, which would deliver a transaction's uncommitted input to a second one.
    pub(crate) fn check_input(
        &mut self,
        ctx: &mut Context,
        topic: TopicId,
        session: &Session,
    ) -> Result<(), &'static str> {
        if ctx.meta.resolve(topic).is_ok_and(|row| row.can_split()) {
            self.log_refusal(ctx, topic, session, NOT_PINNED);
            return Err(NOT_PINNED);
        }
        Ok(())
    }

    fn log_refusal(&mut self, ctx: &mut Context, id: TopicId, session: &Session, reason: &'static str) {
        let now = ctx.rt.now;
        if self.logged.get(&(id, reason)).is_some_and(|until| now < *until) {
            return;
        }
        self.logged.retain(|_, until| now < *until);
        self.logged.insert((id, reason), now.plus(LOG_INTERVAL));
        let topic = ctx.meta.topic_display_name(id);
        ctx.log(LogEvent::ElasticTopicRefused { topic, user: session.user.to_string(), reason });
    }

    /// Starts to make a topic fixed, for a valid and authorized write. The caller repeats this until it is.
    pub(super) fn mark(&mut self, ctx: &mut Context, topic: TopicId, session: &Session) {
        if self.marks.get(&topic).is_some_and(|retry| retry.is_none_or(|at| ctx.rt.now < at)) {
            return;
        }
        self.marks.insert(topic, None);
        let by = Attribution { user: session.user.to_string(), at: ctx.rt.wall };
        ctx.propose(&Command::MakeFixed { topic, by }, MarkProposal { topic });
    }

    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, mark: MarkProposal, result: VnodeResult) {
        self.marks.retain(|topic, retry| *topic != mark.topic && retry.is_none_or(|at| ctx.rt.now < at));
        if result.is_err() {
            self.marks.insert(mark.topic, Some(ctx.rt.now.plus(RETRY_DELAY)));
        }
    }
}
