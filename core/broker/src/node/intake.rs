//! Enforces the [`Needs`] of every client request. It can wait for metadata in three places before an owner gets it.
//!
//! Access comes first, because only a permitted request may make the node load its topic. Names come last,
//! because a topic that is not loaded always seems to be missing.

use wire::Reason;

use super::freshness::Waiting;
use super::gate::{Gate, Inbound};
use super::recheck::Recheck;
use crate::admin::Admin;
use crate::api::event::ConnectionId;
use crate::api::kafka;
use crate::api::needs::Needs;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::context::Context;
use crate::needs;
use crate::runtime::InternalEvent;

#[derive(Debug)]
pub(super) struct Intake {
    pub(super) access: Recheck,
    gate: Gate,
    pub(super) names: Recheck,
}

pub(super) fn has_batches(request: &Request) -> bool {
    matches!(request, Request::Kafka(request) if matches!(**request, kafka::Request::Produce(_)))
}

/// Whether a Kafka connection holds batches until it has the reply.
pub(super) fn precedes_batches(request: &Request) -> bool {
    match request {
        Request::Kafka(request) => {
            matches!(
                **request,
                kafka::Request::Admin(kafka::admin::Request::TopicNames { has_batches: true, .. })
            )
        }
        _ => matches!(request, Request::CheckProduce { is_kafka: true, .. }),
    }
}

impl Intake {
    pub(super) fn new() -> Self {
        Self { access: Recheck::of_access(), gate: Gate::default(), names: Recheck::of_names() }
    }

    /// Whether the request need not wait, and passes [`check`]. Spares it the moves from stage to stage.
    pub(super) fn passes(&self, ctx: &mut Context, session: &Session, request: &Request) -> bool {
        if !(self.gate.is_open(ctx) && self.access.is_empty() && self.names.is_empty()) {
            return false;
        }
        let needs = request.needs();
        check(ctx, session, &needs).is_ok() && needs::lacks_name(ctx, session, &needs).is_none()
    }

    /// The sender of each Kafka batch that is waiting: here, for a read barrier, or for the name of a topic id.
    pub(super) fn batch_senders<'a>(
        &'a self,
        waiting: &'a Waiting,
        admin: &'a Admin,
    ) -> impl Iterator<Item = ConnectionId> {
        let held = self.access.requests().chain(self.gate.requests()).chain(self.names.requests());
        held.chain(waiting.requests())
            .filter(|(.., request)| has_batches(request) || precedes_batches(request))
            .map(|(id, ..)| id.connection)
            .chain(admin.topic_ids.batch_senders())
    }

    /// Returns the request unless it has to wait.
    pub(super) fn admit(&mut self, ctx: &mut Context, request: Inbound) -> Option<Inbound> {
        let request = self.access.admit(ctx, request)?;
        let request = self.gate.admit(ctx, request)?;
        self.names.admit(ctx, request)
    }

    /// Runs on `Timer::Gate`. Returns the requests that can run now, with those of one topic in order.
    pub(super) fn release(&mut self, ctx: &mut Context) -> Vec<Inbound> {
        let mut ready = self.names.release(ctx);
        let mut loaded = self.gate.release(ctx);
        let permitted = self.access.release(ctx);
        loaded.extend(permitted.into_iter().filter_map(|request| self.gate.admit(ctx, request)));
        ready.extend(loaded.into_iter().filter_map(|request| self.names.admit(ctx, request)));
        ready
    }

    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        self.access.on_event(event);
        self.gate.on_event(ctx, event);
        self.names.on_event(event);
    }
}

/// Decides about a request that has finished waiting. Nothing may happen between this and its handler.
pub(super) fn check(ctx: &Context, session: &Session, needs: &Needs<'_>) -> Result<(), Reason> {
    if ctx.rt.is_serving() { needs::check(ctx, session, needs) } else { Err(Reason::Unavailable) }
}
