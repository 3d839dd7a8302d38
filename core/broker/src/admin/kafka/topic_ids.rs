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
use types::{Codec, TopicId, VnodeId};
use wire::Reason;

use crate::admin::census::{Answers, Barriers, Question};
use crate::admin::job::Job;
use crate::admin::{Admin, Outcome, PENDING, ready, text};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::admin::Reply;
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::jobs::Jobs;
use crate::metadata::Catalog;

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
    /// The ids of the census in progress.
    asked: SortedSet<TopicId>,
    waiting: Vec<Pending>,
    queued: VecDeque<Pending>,
}

#[derive(Debug)]
pub(super) struct Pending {
    pub(super) id: RequestId,
    pub(super) session: Session,
    pub(super) topics: Vec<TopicId>,
    pub(super) has_batches: bool,
}

impl TopicIds {
    pub(super) fn resolve(&mut self, ctx: &mut Context, jobs: &mut Jobs<Admin>, request: Pending) -> Outcome {
        let Pending { session, topics, .. } = &request;
        if topics.iter().all(|topic| local_name(&ctx.meta, *topic).is_some()) {
            return ready(answer(ctx, session, topics, |_| Err(Reason::Unavailable)));
        }
        let user = session.user.clone();
        let is_idle = !self.users.contains_key(&user);
        let lookup = self.users.entry(user.clone()).or_default();
        if lookup.queued.len() >= REQUESTS_MAX {
            return Err(Reason::Overloaded);
        }
        lookup.queued.push_back(request);
        if is_idle {
            jobs.spawn(move |job| look_up(job, user));
        }
        PENDING
    }

    fn reply(&mut self, ctx: &mut Context, user: &str, answers: &Answers<SortedMap<TopicId, Bytes>>) {
        let lookup = self.users.get_mut(user).expect("a user has an entry during a census");
        let asked = std::mem::take(&mut lookup.asked);
        let remote_name = |topic: TopicId| match answers.found.get(&topic) {
            Some(name) => Ok(Bytes::copy_from_slice(name)),
            None if asked.contains(&topic) => Err(answers.failure.unwrap_or(Reason::NoSuchTopic)),
            None => Err(Reason::Overloaded),
        };
        for request in lookup.waiting.drain(..) {
            ctx.reply(request.id, answer(ctx, &request.session, &request.topics, remote_name));
        }
    }

    /// Removes the user's entry if no request is left.
    fn next_question(&mut self, meta: &Catalog, user: &str) -> Option<Names> {
        let lookup = self.users.get_mut(user)?;
        if lookup.queued.is_empty() {
            self.users.remove(user);
            return None;
        }
        Some(lookup.start(meta))
    }

    /// The connections whose batches wait for the name of their topic.
    pub(crate) fn batch_senders(&self) -> impl Iterator<Item = ConnectionId> {
        let requests = self.users.values().flat_map(|lookup| lookup.waiting.iter().chain(&lookup.queued));
        requests.filter(|request| request.has_batches).map(|request| request.id.connection)
    }

    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        for lookup in self.users.values_mut() {
            lookup.waiting.retain(|request| request.id.connection != connection);
            lookup.queued.retain(|request| request.id.connection != connection);
        }
    }
}

async fn look_up(job: Job, user: Arc<str>) {
    loop {
        let asking = user.clone();
        let next =
            job.with_env(move |env| env.admin.topic_ids.next_question(&env.deps.ctx.meta, &asking)).await;
        let Some(question) = next else { return };
        let answers = job.ask_vnodes(question, Barriers::All, None).await;
        let user = user.clone();
        job.with_env(move |env| env.admin.topic_ids.reply(env.deps.ctx, &user, &answers)).await;
        job.sleep(PAUSE).await;
    }
}

impl Lookup {
    fn start(&mut self, meta: &Catalog) -> Names {
        let mut topics = SortedSet::new();
        while topics.len() < IDS_MAX
            && let Some(request) = self.queued.pop_front()
        {
            let unknown = request.topics.iter().copied().filter(|topic| local_name(meta, *topic).is_none());
            topics.extend(unknown.take(IDS_MAX - topics.len()));
            self.waiting.push(request);
        }
        self.asked = topics.clone();
        Names { topics }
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

#[derive(Debug, Codec)]
pub(crate) struct Names {
    topics: SortedSet<TopicId>,
}

impl Question for Names {
    const KIND: u8 = 32;
    const IS_LOOKUP: bool = true;
    type Answer = SortedMap<TopicId, Bytes>;
    type Progress = ();

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        _progress: &mut Self::Progress,
        _budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        found.extend(self.topics.iter().filter_map(|id| name_in(state, *id).map(|name| (*id, name))));
        true
    }
}
