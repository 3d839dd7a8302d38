//! Finds the names of topic ids. The ring places topics by name, so an id that this node does not know costs a
//! census.
//!
//! A user has one such census at a time, and a pause after it. Requests wait instead of failing, so a client
//! that asks for a deleted topic in a loop does not lock out the user's other clients.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::Vnode;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, TopicId};
use wire::Reason;

use crate::admin::census::{Barriers, Census, Findings, Question, Tally};
use crate::admin::cluster_wide::Waiter;
use crate::admin::{Outcome, PENDING, ready, text};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::admin::Reply;
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::tags::admin::AdminTimer;

const PAUSE: Duration = Duration::from_millis(100);
/// Per census. A request's further ids fail with a transient error.
const IDS_MAX: usize = 1024;
/// Per user.
const REQUESTS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct TopicIds {
    /// A user has an entry during a census and the pause after it.
    users: SortedMap<Arc<str>, Lookup>,
}

#[derive(Debug, Default)]
struct Lookup {
    /// The ids of the census in progress. `None` during the pause.
    asked: Option<SortedSet<TopicId>>,
    waiting: Vec<Pending>,
    queued: VecDeque<Pending>,
}

type Pending = (RequestId, Session, Vec<TopicId>);

impl TopicIds {
    pub(super) fn resolve(
        &mut self,
        ctx: &mut Context,
        census: &mut Census<Waiter>,
        id: RequestId,
        session: &Session,
        topics: Vec<TopicId>,
    ) -> Outcome {
        if topics.iter().all(|topic| local_name(&ctx.meta, *topic).is_some()) {
            return ready(answer(ctx, session, &topics, |_| Err(Reason::Unavailable)));
        }
        let is_idle = !self.users.contains_key(&session.user);
        let lookup = self.users.entry(session.user.clone()).or_default();
        if lookup.queued.len() >= REQUESTS_MAX {
            return Err(Reason::Overloaded);
        }
        lookup.queued.push_back((id, session.clone(), topics));
        if is_idle {
            lookup.start(ctx, census, &session.user);
        }
        PENDING
    }

    pub(in crate::admin) fn on_tally(&mut self, ctx: &mut Context, user: &str, tally: &Tally) {
        let lookup = self.users.get_mut(user).expect("a user has an entry during a census");
        let asked = lookup.asked.take().unwrap_or_default();
        let remote_name = |topic: TopicId| match tally.found.rows.get(&topic.to_bytes()) {
            Some(name) => Ok(Bytes::copy_from_slice(name)),
            None if asked.contains(&topic) => Err(tally.failure.unwrap_or(Reason::NoSuchTopic)),
            None => Err(Reason::Overloaded),
        };
        for (id, session, topics) in lookup.waiting.drain(..) {
            ctx.reply(id, answer(ctx, &session, &topics, remote_name));
        }
        ctx.rt.timers.set_earliest(AdminTimer::TopicIds, ctx.rt.now.plus(PAUSE));
    }

    pub(in crate::admin) fn on_timer(&mut self, ctx: &mut Context, census: &mut Census<Waiter>) {
        self.users.retain(|_, lookup| lookup.asked.is_some() || !lookup.queued.is_empty());
        for (user, lookup) in self.users.iter_mut().filter(|(_, lookup)| lookup.asked.is_none()) {
            lookup.start(ctx, census, user);
        }
    }

    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        for lookup in self.users.values_mut() {
            lookup.waiting.retain(|(id, ..)| id.connection != connection);
            lookup.queued.retain(|(id, ..)| id.connection != connection);
        }
    }
}

impl Lookup {
    fn start(&mut self, ctx: &mut Context, census: &mut Census<Waiter>, user: &Arc<str>) {
        let mut topics = SortedSet::new();
        while topics.len() < IDS_MAX
            && let Some(request) = self.queued.pop_front()
        {
            let unknown = request.2.iter().copied().filter(|topic| local_name(&ctx.meta, *topic).is_none());
            topics.extend(unknown.take(IDS_MAX - topics.len()));
            self.waiting.push(request);
        }
        self.asked = Some(topics.clone());
        census.start(ctx, Waiter::TopicIds(user.clone()), Question::Names { topics }, Barriers::All, None);
    }
}

fn answer(
    ctx: &Context,
    session: &Session,
    topics: &[TopicId],
    remote_name: impl Fn(TopicId) -> Result<Bytes, Reason>,
) -> Reply {
    let name = |topic: &TopicId| {
        let name = local_name(&ctx.meta, *topic).map_or_else(|| remote_name(*topic), Ok)?;
        if auth::can_access_topic(ctx, session, &name) { Ok(name) } else { Err(Reason::PermissionDenied) }
    };
    Reply::TopicNames(topics.iter().map(name).collect())
}

fn local_name(meta: &Catalog, topic: TopicId) -> Option<Bytes> {
    name_in(meta.state_for(topic), topic)
}

fn name_in(state: &Vnode, topic: TopicId) -> Option<Bytes> {
    state.resolve(topic).ok().filter(|row| !row.name.is_internal()).map(|row| text(row.name.as_str()))
}

/// Answers [`Question::Names`].
pub(crate) fn add_names(state: &Vnode, topics: &SortedSet<TopicId>, found: &mut Findings) {
    found.rows.extend(topics.iter().filter_map(|id| name_in(state, *id).map(|name| (id.to_bytes(), name))));
}
