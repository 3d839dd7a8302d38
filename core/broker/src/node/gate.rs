//! Holds client and peer requests until their topic's metadata is loaded, so that no owner has to.
//!
//! The requests of one topic leave in arrival order, and all together. If the topic cannot be loaded, they
//! leave anyway and are refused like those for an unavailable vnode.

use std::time::Duration;

use peer::Message;
use peer::message::follow::TopicKey;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, limits};

use crate::api::event::{CallId, RequestId};
use crate::api::request::Request;
use crate::api::session::Session;
use crate::context::Context;
use crate::groups::Groups;
use crate::metadata::follower::Load;
use crate::needs;
use crate::read::Reader;
use crate::runtime::InternalEvent;
use crate::runtime::tags::Timer;
use crate::write::{ForwardedAppend, Writer};

const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// A topic waits longer while it moves between vnodes, as its commands do.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) enum Inbound {
    Client(RequestId, Session, Request),
    Peer(NodeId, CallId, Message),
    Forwarded(ForwardedAppend),
}

#[derive(Debug, Default)]
pub(super) struct Gate {
    queues: SortedMap<TopicKey, Queue>,
    /// The number of requests. The senders' in-flight limits bound their bytes.
    count: usize,
}

#[derive(Debug)]
struct Queue {
    requests: Vec<Inbound>,
    deadline: Instant,
}

impl Inbound {
    fn topic(&self) -> Option<TopicKey> {
        let range = match self {
            Self::Client(_, _, request) => return request.needs().topic.key(),
            Self::Peer(_, _, request @ Message::Job { .. }) => {
                let subject = crate::diagnosis::explain::calls::subject_to_explain(request)?;
                return Request::Wire(wire::Request::Explain(subject)).needs().topic.key();
            }
            Self::Peer(_, _, Message::Replica(request)) => request.segment.range,
            Self::Forwarded(request) => request.append.range,
            Self::Peer(_, _, Message::Watermark(request)) => request.segment.range,
            Self::Peer(_, _, Message::ConfirmClosed { topic, .. }) => return Some(TopicKey::Id(*topic)),
            Self::Peer(..) => return None,
        };
        Some(TopicKey::Id(range.topic))
    }

    fn must_wait(&self, ctx: &mut Context, topic: &TopicKey) -> bool {
        let peer = match self {
            Self::Client(..) => None,
            Self::Peer(node, ..) | Self::Forwarded(ForwardedAppend { node, .. }) => Some(*node),
        };
        ctx.rt.is_serving()
            && ctx.follower.load(&mut ctx.rt, &ctx.meta, &ctx.raft, topic, peer) == Load::Pending
    }
}

impl Gate {
    /// Whether no request has to wait.
    pub(super) fn is_open(&self, ctx: &Context) -> bool {
        !ctx.follower.tracks_interest() && self.queues.is_empty()
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = (&RequestId, &Session, &Request)> {
        self.queues.values().flat_map(|queue| &queue.requests).filter_map(|held| match held {
            Inbound::Client(id, session, request) => Some((id, session, request)),
            _ => None,
        })
    }

    /// Returns the request unless it has to wait.
    pub(super) fn admit(&mut self, ctx: &mut Context, request: Inbound) -> Option<Inbound> {
        if self.is_open(ctx) {
            return Some(request);
        }
        let Some(topic) = request.topic() else { return Some(request) };
        // It will be denied, and must not make the node load anything.
        if let Inbound::Client(_, session, asked) = &request
            && !needs::is_permitted(ctx, session, &asked.needs())
        {
            return Some(request);
        }
        let is_probe = matches!(&request, Inbound::Peer(_, _, Message::Replica(message))
            if ctx.replicas.is_probe_of_nothing(&ctx.meta, message));
        if !self.queues.contains_key(&topic) && (is_probe || !request.must_wait(ctx, &topic)) {
            return Some(request);
        }
        let is_moving = ctx.meta.cluster().topology().is_some_and(|ring| ring.pending.is_some());
        let deadline = ctx.rt.now.plus(if is_moving { MIGRATION_TIMEOUT } else { LOAD_TIMEOUT });
        let queue = self.queues.entry(topic).or_insert(Queue { requests: Vec::new(), deadline });
        queue.requests.push(request);
        self.count += 1;
        if self.count > limits::PENDING_FETCHES_MAX {
            queue.deadline = ctx.rt.now;
            ctx.rt.timers.set(Timer::Gate, ctx.rt.now);
        } else if ctx.rt.timers.deadline(Timer::Gate).is_none() {
            ctx.rt.after(TIMEOUT_CHECK_INTERVAL, Timer::Gate);
        }
        None
    }

    /// Removes the requests that have waited long enough.
    pub(super) fn release(&mut self, ctx: &mut Context) -> Vec<Inbound> {
        let mut released = Vec::new();
        self.queues.retain(|topic, Queue { requests, deadline }| {
            if !requests.first().is_some_and(|first| first.must_wait(ctx, topic)) || *deadline <= ctx.rt.now {
                released.append(requests);
            }
            !requests.is_empty()
        });
        self.count -= released.len();
        if !self.queues.is_empty() {
            ctx.rt.after(TIMEOUT_CHECK_INTERVAL, Timer::Gate);
        }
        released
    }

    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        match *event {
            _ if self.queues.is_empty() => {}
            InternalEvent::MetadataAdvanced => ctx.rt.timers.set(Timer::Gate, ctx.rt.now),
            InternalEvent::ClientDisconnected(closed) => {
                self.forget(|it| matches!(it, Inbound::Client(id, ..) if id.connection == closed));
            }
            _ => {}
        }
    }

    fn forget(&mut self, is_gone: impl Fn(&Inbound) -> bool) {
        for queue in self.queues.values_mut() {
            self.count -= queue.requests.extract_if(.., |request| is_gone(request)).count();
        }
    }
}

/// Runs `Timer::EvictTopics` or `Timer::RestrictVnode`, which must spare the topics that the owners use.
pub(super) fn evict(ctx: &mut Context, writer: &Writer, reader: &Reader, groups: &Groups, timer: &Timer) {
    reader.want_topics(ctx);
    let store = ctx.replicas.store();
    let missing: SortedSet<_> = store.missing_replicas().map(|segment| segment.range.topic).collect();
    let is_in_use = |topic| {
        ctx.replicas.has_topic(topic)
            || missing.contains(&topic)
            || writer.uses_topic(topic)
            || groups.uses_topic(topic)
    };
    match timer {
        Timer::RestrictVnode => {
            ctx.follower.restrict_next_vnode(&mut ctx.rt, &mut ctx.meta, &ctx.raft, is_in_use)
        }
        _ => ctx.follower.evict_idle_topics(&mut ctx.rt, &mut ctx.meta, is_in_use),
    }
}
