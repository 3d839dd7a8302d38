//! The cached list of all topics, for which some Kafka clients ask every few seconds.
//!
//! - Each request waits for a round that started after it arrived, and concurrent requests share one.
//! - A round reads each vnode's digest behind a read barrier. It lists the topics again only if a digest has
//!   changed or the list is old, so new topics and shrunken ISRs show at once, and new primaries soon.
//! - That listing has only each topic's [`Revision`]. Partitions are fetched for the topics that have changed.
//! - A topic leaves the list only if its vnode confirms that. Otherwise an outage would make the consumers that
//!   subscribe by pattern drop it. Its ISRs are not full meanwhile.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use metadata::machine::Version;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, Instant, TopicName, VnodeId, limits};
use wire::Reason;

use super::revisions::{Describe, Described, ListRevisions, Revision};
use super::{allowed, describe, directory_0_5};
use crate::admin::census::{Answers, Barriers, Merge, Question};
use crate::admin::job::Job;
use crate::admin::{Admin, Outcome, PENDING};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::admin::{Reply, Topic, VisibleTopic};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::jobs::Jobs;
use crate::metadata::Catalog;

const AGE_MAX: Duration = Duration::from_secs(5);
/// A page has this many scan steps' worth of topics or partitions.
const PAGE_STEPS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Directory {
    topics: SortedMap<TopicName, Entry>,
    /// Each vnode's digest from before its topics were listed.
    digests: SortedMap<VnodeId, u128>,
    listed_at: Option<Instant>,
    round: Option<Round>,
    /// The requests that need the next round.
    queued: Vec<(RequestId, Option<Session>)>,
}

#[derive(Debug)]
struct Entry {
    topic: Arc<Topic>,
    /// Without one, the next listing fetches the topic again.
    revision: Option<Revision>,
    is_unconfirmed: bool,
}

impl Entry {
    fn new(topic: Arc<Topic>, revision: Option<Revision>) -> Self {
        Self { topic, revision, is_unconfirmed: false }
    }
}

#[derive(Debug, Default)]
struct Round {
    waiting: Vec<(RequestId, Option<Session>)>,
    is_listing: bool,
    /// Where the last page ended.
    after: Option<TopicName>,
    /// The vnodes that have missed an answer in this round.
    silent: SortedSet<VnodeId>,
}

impl Round {
    /// Notes which vnodes have not answered, and returns what the others have.
    fn accept<A>(&mut self, meta: &Catalog, answers: Answers<A>) -> A {
        // While the ring changes, an absent topic may belong to any vnode.
        let is_moving = meta.cluster().topology().is_some_and(|ring| ring.pending.is_some());
        if answers.failure.is_some() && (is_moving || answers.missing.is_empty()) {
            self.silent.extend(meta.all_vnodes());
        }
        self.silent.extend(answers.missing);
        answers.found
    }
}

#[derive(Debug, Codec)]
pub(crate) struct Page<T> {
    pub(super) digests: SortedMap<VnodeId, u128>,
    pub(super) topics: SortedMap<TopicName, T>,
    /// The page is complete up to and including this name. `None` on the last page.
    pub(super) end: Option<TopicName>,
}

impl<T> Default for Page<T> {
    fn default() -> Self {
        Self { digests: SortedMap::new(), topics: SortedMap::new(), end: None }
    }
}

impl Directory {
    /// Replies with the topics that `viewer` may see, or without one with all names.
    pub(super) fn list(
        &mut self,
        jobs: &mut Jobs<Admin>,
        id: RequestId,
        viewer: Option<&Session>,
    ) -> Outcome {
        if self.queued.len() >= limits::PENDING_FETCHES_MAX {
            return Err(Reason::Overloaded);
        }
        self.queued.push((id, viewer.cloned()));
        self.start_round(jobs);
        PENDING
    }

    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        for requests in self.round.iter_mut().map(|round| &mut round.waiting).chain([&mut self.queued]) {
            requests.retain(|(id, _)| id.connection != connection);
        }
    }

    fn start_round(&mut self, jobs: &mut Jobs<Admin>) {
        if self.round.is_none() && !self.queued.is_empty() {
            self.round = Some(Round { waiting: std::mem::take(&mut self.queued), ..Round::default() });
            jobs.spawn(run_round);
        }
    }

    /// Returns whether the topics must be listed again.
    fn on_digests(&mut self, ctx: &Context, answers: Answers<Page<Revision>>) -> bool {
        let round = self.round.as_mut().expect("a census of the directory has a round");
        let digests = round.accept(&ctx.meta, answers).digests;
        let is_current = self.listed_at.is_some_and(|at| ctx.rt.now.since(at) < AGE_MAX)
            && digests.iter().all(|(vnode, digest)| self.digests.get(vnode) == Some(digest));
        round.is_listing = !is_current;
        round.is_listing
    }

    /// Drops the topics that the page shows to be deleted. Returns it with its `end`, if another page follows.
    fn on_page<T>(&mut self, ctx: &Context, answers: Answers<Page<T>>) -> Page<T> {
        let round = self.round.as_mut().expect("a census of the directory has a round");
        let mut page = round.accept(&ctx.meta, answers);
        if round.after.is_none() {
            self.digests = std::mem::take(&mut page.digests);
        }
        page.end = page.end.filter(|end| Some(end) > round.after.as_ref());
        let covered = (
            round.after.take().map_or(Bound::Unbounded, Bound::Excluded),
            page.end.clone().map_or(Bound::Unbounded, Bound::Included),
        );
        round.after.clone_from(&page.end);
        self.listed_at = Some(ctx.rt.now);
        let absent =
            self.topics.range(covered).map(|(name, _)| name).filter(|it| !page.topics.contains_key(*it));
        self.remove_absent(&ctx.meta, absent.cloned().collect());
        page
    }

    fn remove_absent(&mut self, meta: &Catalog, names: Vec<TopicName>) {
        let round = self.round.as_ref().expect("a census of the directory has a round");
        for name in names {
            if !round.silent.contains(&meta.vnode_for_name(&name)) {
                self.topics.remove(&name);
            }
        }
    }

    /// The topics that are new or have changed, in batches of bounded size.
    fn find_changed(&mut self, ctx: &Context, listed: SortedMap<TopicName, Revision>) -> Vec<Describe> {
        let names_max = ctx.rt.config.scan_batch_max;
        let partitions_max = names_max.saturating_mul(PAGE_STEPS);
        let mut batches = Vec::new();
        let mut names = SortedSet::new();
        let mut partitions = 0_usize;
        for (name, revision) in listed {
            let known = self.topics.get_mut(&name).and_then(|entry| entry.revision.as_mut());
            if known.is_some_and(|known| known.confirm(&revision)) {
                continue;
            }
            names.insert(name);
            partitions = partitions.saturating_add(revision.partitions as usize);
            if names.len() >= names_max || partitions >= partitions_max {
                batches.push(Describe { names: std::mem::take(&mut names) });
                partitions = 0;
            }
        }
        if !names.is_empty() {
            batches.push(Describe { names });
        }
        batches
    }

    fn on_described(
        &mut self,
        meta: &Catalog,
        asked: Describe,
        answers: Answers<SortedMap<TopicName, Described>>,
    ) {
        let round = self.round.as_mut().expect("a census of the directory has a round");
        let found = round.accept(meta, answers);
        self.remove_absent(meta, asked.names.into_iter().filter(|name| !found.contains_key(name)).collect());
        for (name, Described { revision, topic }) in found {
            self.topics.insert(name, Entry::new(topic, Some(revision)));
        }
    }

    fn end_round(&mut self, ctx: &mut Context) {
        let round = self.round.take().expect("a census of the directory has a round");
        for vnode in
            round.silent.iter().copied().filter(|vnode| round.is_listing && ctx.meta.is_partial(*vnode))
        {
            // This node may never have listed the vnode, but knows the topics that it uses.
            let state = ctx.meta.vnode_state(vnode);
            let loaded = state.topics().filter_map(|(id, row)| describe(&ctx.meta, state, id, row));
            self.topics.extend(loaded.map(|topic| (topic.name.clone(), Entry::new(Arc::new(topic), None))));
        }
        self.mark_unconfirmed(&ctx.meta, &round.silent);
        for (id, viewer) in round.waiting {
            let reply = match viewer {
                Some(session) => Reply::AllTopics(self.visible_to(ctx, &session)),
                None => Reply::UnfilteredTopics(self.topics.keys().cloned().collect()),
            };
            ctx.reply(id, reply);
        }
    }

    /// The vnodes lose their digests, so that the first round in which they answer lists them again.
    fn mark_unconfirmed(&mut self, meta: &Catalog, silent: &SortedSet<VnodeId>) {
        if silent.is_empty() {
            return;
        }
        self.digests.retain(|vnode, _| !silent.contains(vnode));
        for (name, entry) in &mut self.topics {
            if !entry.is_unconfirmed && silent.contains(&meta.vnode_for_name(name)) {
                Arc::make_mut(&mut entry.topic).mark_unconfirmed();
                entry.is_unconfirmed = true;
                entry.revision = None;
            }
        }
    }

    /// Checks only the topics that the user's rules name. The rest are all treated alike.
    fn visible_to(&self, ctx: &Context, session: &Session) -> Vec<VisibleTopic> {
        let mut granted = SortedMap::new();
        let patterns = auth::topic_patterns(&ctx.meta, session).into_iter();
        for rule in patterns.filter(|rule| rule.prefix() != Some("")) {
            let first = &rule.name;
            let count = if rule.prefix().is_some() { usize::MAX } else { 1 };
            let rest = self.topics.range::<str, _>((Bound::Included(&**first), Bound::Unbounded)).take(count);
            granted.extend(rest.take_while(|(name, _)| name.as_str().starts_with(&**first)));
        }
        let access = |name: &str| {
            auth::can_access_topic(ctx, session, name.as_bytes()).then(|| allowed(ctx, session, name))
        };
        let global = access("");
        let visible = |entry: &Entry| {
            let topic = &entry.topic;
            let name = &topic.name;
            let allowed = if granted.contains_key(name) { access(name.as_str()) } else { global };
            allowed.map(|allowed| VisibleTopic { topic: Arc::clone(topic), allowed })
        };
        if global.is_none() {
            return granted.values().copied().filter_map(visible).collect();
        }
        self.topics.values().filter_map(visible).collect()
    }
}

async fn run_round(job: Job) {
    let answers = job.ask_vnodes(Digests {}, Barriers::All, None).await;
    if job.with_env(move |env| env.admin.directory.on_digests(env.deps.ctx, answers)).await {
        // These need no barriers, so the members of a vnode that lacks a quorum answer too.
        if job.with(|ctx| ctx.meta.cluster().version() >= Version::RELEASE_0_6).await {
            fetch_changed_topics(&job).await;
        } else {
            fetch_all_topics(&job).await;
        }
    }
    job.with_env(|env| {
        env.admin.directory.end_round(env.deps.ctx);
        env.admin.directory.start_round(&mut env.admin.jobs);
    })
    .await;
}

async fn fetch_changed_topics(job: &Job) {
    let mut after = None;
    loop {
        let answers = job.ask_vnodes(ListRevisions { after }, Barriers::None, None).await;
        let planned = job.with_env(move |env| {
            let page = env.admin.directory.on_page(env.deps.ctx, answers);
            (env.admin.directory.find_changed(env.deps.ctx, page.topics), page.end)
        });
        let (batches, end) = planned.await;
        for batch in batches {
            // A topic may have moved since it was listed, so the whole ring is asked.
            let answers = job.ask_vnodes(batch.clone(), Barriers::None, None).await;
            job.with_env(move |env| env.admin.directory.on_described(&env.deps.ctx.meta, batch, answers))
                .await;
        }
        if end.is_none() {
            return;
        }
        after = end;
    }
}

/// Nodes of release 0.5 know no revisions.
async fn fetch_all_topics(job: &Job) {
    let mut after = None;
    loop {
        let answers = directory_0_5::ask(job, after).await;
        let end = job.with_env(move |env| {
            let directory = &mut env.admin.directory;
            let page = directory.on_page(env.deps.ctx, answers);
            directory
                .topics
                .extend(page.topics.into_iter().map(|(name, topic)| (name, Entry::new(topic, None))));
            page.end
        });
        after = end.await;
        if after.is_none() {
            return;
        }
    }
}

/// A vnode's share of a page.
pub(super) fn page_share(ctx: &Context) -> usize {
    let vnodes = ctx.meta.cluster().topology().map_or(1, |topology| topology.ring.len());
    ctx.rt.config.scan_batch_max.saturating_mul(PAGE_STEPS) / vnodes
}

impl<T> Page<T> {
    pub(super) fn add_digest(&mut self, meta: &Catalog, vnode: VnodeId) {
        let state = meta.vnode_state(vnode);
        // Nodes of release 0.5 must get the same digest.
        let of_replicas = if state.version() >= Version::RELEASE_0_6 { state.replicas_digest() } else { 0 };
        self.digests.entry(vnode).or_insert(state.topics_digest() ^ u128::from(of_replicas));
    }

    pub(super) fn end_by(&mut self, name: Option<TopicName>) {
        self.end = self.end.take().into_iter().chain(name).min();
    }
}

impl<T: Codec + 'static> Merge for Page<T> {
    fn merge(&mut self, other: Self) {
        self.digests.extend(other.digests);
        self.topics.extend(other.topics);
        self.end_by(other.end);
    }
}

/// Whether each vnode's topics have changed.
#[derive(Debug, Codec)]
pub(crate) struct Digests {}

impl Question for Digests {
    const KIND: u8 = 30;
    const IS_LOOKUP: bool = true;
    /// It has no topics.
    type Answer = Page<Revision>;
    type Progress = ();

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        _progress: &mut Self::Progress,
        _budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        found.add_digest(&ctx.meta, vnode);
        true
    }
}
