//! Holds the client requests that the local metadata would refuse, until a read barrier has shown whether
//! another node acknowledged the missing grant, topic or range.
//!
//! - A refusal stands only after a barrier that started after the request arrived. Otherwise the client gets
//!   a retriable error.
//! - A connection's requests for one topic leave in arrival order, so no produce overtakes a held one.
//! - One barrier per Raft group is in progress, however many names the clients make up. The connections'
//!   in-flight limits bound the bytes that are held.

use peer::message::follow::TopicKey;
use types::collections::{SortedMap, SortedSet};
use wire::Reason;

use super::gate::Inbound;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::needs::Needs;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::context::Context;
use crate::deferred::{Deferred, Freshness};
use crate::needs;
use crate::runtime::InternalEvent;
use crate::runtime::tags::{Barrier, Scope, Timer};

type Key = (ConnectionId, Option<TopicKey>);

#[derive(Debug)]
pub(super) struct Recheck {
    /// Returns the metadata in which the request lacks something, if any.
    lacks: for<'a> fn(&Context, &Session, &Needs<'a>) -> Option<Freshness<'a>>,
    /// The error if that cannot be confirmed.
    unconfirmed: Reason,
    barriers: Deferred<Key>,
    /// Each queue is indexed by request number.
    queues: SortedMap<Key, SortedMap<u64, Held>>,
    /// The queues for which a barrier has ended since the last release.
    due: SortedSet<Key>,
}

#[derive(Debug)]
struct Held {
    request: (RequestId, Session, Request),
    /// `None` while the request waits for a barrier.
    is_fresh: Option<bool>,
}

impl Recheck {
    pub(super) fn of_access() -> Self {
        Self {
            lacks: needs::lacks_access,
            unconfirmed: Reason::StalePermissions,
            barriers: Deferred::new(Barrier::Access),
            queues: SortedMap::new(),
            due: SortedSet::new(),
        }
    }

    pub(super) fn of_names() -> Self {
        Self {
            lacks: needs::lacks_name,
            unconfirmed: Reason::Unavailable,
            barriers: Deferred::new(Barrier::Name),
            ..Self::of_access()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = (&RequestId, &Session, &Request)> {
        let held = self.queues.values().flat_map(SortedMap::values);
        held.map(|Held { request: (id, session, request), .. }| (id, session, request))
    }

    /// Returns the request unless it has to wait.
    pub(super) fn admit(&mut self, ctx: &mut Context, inbound: Inbound) -> Option<Inbound> {
        let Inbound::Client(id, session, request) = inbound else { return Some(inbound) };
        let needs = self.needs(ctx, &session, &request);
        if needs.is_none() && self.queues.is_empty() {
            return Some(Inbound::Client(id, session, request));
        }
        let key = (id.connection, request.needs().topic.key());
        if let Some(needs) = needs {
            if !self.barriers.defer(ctx, id, needs, key.clone()) {
                ctx.reply(id, Err(self.unconfirmed));
                return None;
            }
        } else if key.1.is_none() || !self.queues.contains_key(&key) {
            return Some(Inbound::Client(id, session, request));
        }
        let is_fresh = needs.is_none().then_some(false);
        let held = Held { request: (id, session, request), is_fresh };
        self.queues.entry(key).or_default().insert(id.number, held);
        None
    }

    fn needs<'a>(&self, ctx: &mut Context, session: &Session, request: &'a Request) -> Option<Freshness<'a>> {
        if ctx.rt.is_serving() { (self.lacks)(ctx, session, &request.needs()) } else { None }
    }

    /// A timer releases the requests, because a barrier can end while earlier ones are being released.
    pub(super) fn on_barrier(&mut self, ctx: &mut Context, scope: Scope, confirmed: bool) {
        for (id, key, is_fresh) in self.barriers.on_barrier(ctx, scope, confirmed) {
            // The connection may have closed.
            if let Some(held) = self.queues.get_mut(&key).and_then(|queue| queue.get_mut(&id.number)) {
                held.is_fresh = Some(is_fresh);
                self.due.insert(key);
            }
        }
        ctx.rt.timers.set(Timer::Gate, ctx.rt.now);
    }

    /// Returns the requests that can go on, and fails those whose refusal is not confirmed.
    pub(super) fn release(&mut self, ctx: &mut Context) -> Vec<Inbound> {
        let mut released = Vec::new();
        for key in std::mem::take(&mut self.due) {
            let mut queue = self.queues.remove(&key).unwrap_or_default();
            while let Some(first) = queue.first_entry()
                && let Some(is_fresh) = first.get().is_fresh
            {
                let (id, session, request) = first.remove().request;
                if is_fresh || self.needs(ctx, &session, &request).is_none() {
                    released.push(Inbound::Client(id, session, request));
                } else {
                    ctx.reply(id, Err(self.unconfirmed));
                }
            }
            if !queue.is_empty() {
                self.queues.insert(key, queue);
            }
        }
        released
    }

    pub(super) fn on_event(&mut self, event: &InternalEvent) {
        let InternalEvent::ClientDisconnected(closed) = *event else { return };
        let keys = self.queues.range((closed, None)..).map(|(key, _)| key.clone());
        for key in keys.take_while(|key| key.0 == closed).collect::<Vec<_>>() {
            self.queues.remove(&key);
        }
    }
}
