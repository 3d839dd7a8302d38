//! The three places where a request can wait for metadata before an owner gets it.
//!
//! Access comes first, because only a permitted request may make the node load its topic. Names come last,
//! because a topic that is not loaded always seems to be missing.

use super::gate::{Gate, Inbound};
use super::recheck::Recheck;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::context::Context;
use crate::runtime::InternalEvent;

#[derive(Debug)]
pub(super) struct Intake {
    pub(super) access: Recheck,
    gate: Gate,
    pub(super) names: Recheck,
}

impl Intake {
    pub(super) fn new() -> Self {
        Self { access: Recheck::of_access(), gate: Gate::default(), names: Recheck::of_names() }
    }

    /// Whether [`admit`](Self::admit) would certainly return the request. Spares it the moves from stage to stage.
    pub(super) fn passes(&self, ctx: &mut Context, session: &Session, request: &Request) -> bool {
        self.gate.is_open(ctx)
            && self.access.passes(ctx, session, request)
            && self.names.passes(ctx, session, request)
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
