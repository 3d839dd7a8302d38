//! The cached list of all topics, for which some Kafka clients ask every few seconds.
//!
//! - Each request waits for a round that started after it arrived, and concurrent requests share one.
//! - A round reads each vnode's digest behind a read barrier. It lists the topics again only if a digest has
//!   changed or the list is old, so new topics and shrunken ISRs show at once, and new primaries soon.
//! - A topic leaves the list only if its vnode confirms that. Otherwise an outage would make the consumers that
//!   subscribe by pattern drop it. Its ISRs are not full meanwhile.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use metadata::machine::Version;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, Instant, TopicName, VnodeId, limits};
use wire::Reason;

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
use crate::runtime::scan::{Scan, Visit};

const AGE_MAX: Duration = Duration::from_secs(5);
/// A page has this many scan steps' worth of partitions, divided among the vnodes.
const PAGE_STEPS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Directory {
    topics: SortedMap<TopicName, Arc<Topic>>,
    /// Each vnode's digest from before its topics were listed.
    digests: SortedMap<VnodeId, u128>,
    listed_at: Option<Instant>,
    round: Option<Round>,
    /// The requests that need the next round.
    queued: Vec<(RequestId, Option<Session>)>,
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

#[derive(Debug, Default, Codec)]
pub(crate) struct Page {
    pub(super) digests: SortedMap<VnodeId, u128>,
    pub(super) topics: SortedMap<TopicName, Arc<Topic>>,
    /// The page is complete up to and including this name. `None` on the last page.
    pub(super) end: Option<TopicName>,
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

    /// Returns the question for the next page, or ends the round.
    fn on_answers(&mut self, ctx: &mut Context, answers: Answers<Page>) -> Option<Partitions> {
        let mut round = self.round.take().expect("a census of the directory has a round");
        let page = answers.found;
        // While the ring changes, an absent topic may belong to any vnode.
        let is_moving = ctx.meta.cluster().topology().is_some_and(|ring| ring.pending.is_some());
        if answers.failure.is_some() && (is_moving || answers.missing.is_empty()) {
            round.silent.extend(ctx.meta.all_vnodes());
        }
        round.silent.extend(answers.missing);
        let is_done =
            if round.is_listing { self.apply(ctx, &mut round, page) } else { self.is_current(ctx, &page) };
        if !is_done {
            let question = Partitions { after: round.after.clone() };
            self.round = Some(Round { is_listing: true, ..round });
            return Some(question);
        }
        for vnode in
            round.silent.iter().copied().filter(|vnode| round.is_listing && ctx.meta.is_partial(*vnode))
        {
            // This node may never have listed the vnode, but knows the topics that it uses.
            let state = ctx.meta.vnode_state(vnode);
            let loaded = state.topics().filter_map(|(id, row)| describe(&ctx.meta, state, id, row));
            self.topics.extend(loaded.map(|topic| (topic.name.clone(), Arc::new(topic))));
        }
        self.mark_unconfirmed(&ctx.meta, &round.silent);
        for (id, viewer) in round.waiting {
            let reply = match viewer {
                Some(session) => Reply::AllTopics(self.visible_to(ctx, &session)),
                None => Reply::UnfilteredTopics(self.topics.keys().cloned().collect()),
            };
            ctx.reply(id, reply);
        }
        None
    }

    /// The vnodes lose their digests, so that the first round in which they answer lists them again.
    fn mark_unconfirmed(&mut self, meta: &Catalog, silent: &SortedSet<VnodeId>) {
        if silent.is_empty() {
            return;
        }
        self.digests.retain(|vnode, _| !silent.contains(vnode));
        for (name, topic) in &mut self.topics {
            if silent.contains(&meta.vnode_for_name(name)) {
                Arc::make_mut(topic).mark_unconfirmed();
            }
        }
    }

    fn is_current(&self, ctx: &Context, page: &Page) -> bool {
        self.listed_at.is_some_and(|at| ctx.rt.now.since(at) < AGE_MAX)
            && page.digests.iter().all(|(vnode, digest)| self.digests.get(vnode) == Some(digest))
    }

    /// Returns whether that was the last page.
    fn apply(&mut self, ctx: &Context, round: &mut Round, page: Page) -> bool {
        if round.after.is_none() {
            self.digests = page.digests;
        }
        self.digests.retain(|vnode, _| !round.silent.contains(vnode));
        let end = page.end.filter(|end| Some(end) > round.after.as_ref());
        let covered = (
            round.after.take().map_or(Bound::Unbounded, Bound::Excluded),
            end.clone().map_or(Bound::Unbounded, Bound::Included),
        );
        let absent =
            self.topics.range(covered).map(|(name, _)| name).filter(|it| !page.topics.contains_key(*it));
        let deleted: Vec<_> =
            absent.filter(|it| !round.silent.contains(&ctx.meta.vnode_for_name(it))).cloned().collect();
        deleted.iter().for_each(|name| drop(self.topics.remove(name)));
        self.topics.extend(page.topics);
        (round.after, self.listed_at) = (end, Some(ctx.rt.now));
        round.after.is_none()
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
        let visible = |topic: &Arc<Topic>| {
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
    let mut answers = job.ask_vnodes(Digests {}, Barriers::All, None).await;
    loop {
        let next = job.with_env(move |env| env.admin.directory.on_answers(env.deps.ctx, answers)).await;
        let Some(question) = next else { break };
        let is_finalized = job.with(|ctx| ctx.meta.cluster().version() >= Version::RELEASE_0_6).await;
        // Without barriers, the members of a vnode that lacks a quorum answer too.
        answers = if is_finalized {
            job.ask_vnodes(question, Barriers::None, None).await
        } else {
            directory_0_5::ask(&job, question).await
        };
    }
    job.with_env(|env| env.admin.directory.start_round(&mut env.admin.jobs)).await;
}

impl Page {
    fn add_digest(&mut self, meta: &Catalog, vnode: VnodeId) {
        let state = meta.vnode_state(vnode);
        // Nodes of release 0.5 must get the same digest.
        let of_replicas = if state.version() >= Version::RELEASE_0_6 { state.replicas_digest() } else { 0 };
        self.digests.entry(vnode).or_insert(state.topics_digest() ^ u128::from(of_replicas));
    }

    fn end_by(&mut self, name: Option<TopicName>) {
        self.end = self.end.take().into_iter().chain(name).min();
    }
}

impl Merge for Page {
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
    type Answer = Page;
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

/// A page of topics with their partitions. It belongs to machine version 6.
#[derive(Debug, Codec)]
pub(crate) struct Partitions {
    after: Option<TopicName>,
}

#[derive(Debug, Default)]
pub(crate) struct Listing {
    scan: Scan<TopicName>,
    partitions: usize,
}

impl Question for Partitions {
    const KIND: u8 = 83;
    type Answer = Page;
    type Progress = Listing;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        found.add_digest(&ctx.meta, vnode);
        let state = ctx.meta.vnode_state(vnode);
        let vnodes = ctx.meta.cluster().topology().map_or(1, |topology| topology.ring.len());
        let partitions_max = ctx.rt.config.scan_batch_max.saturating_mul(PAGE_STEPS) / vnodes;
        let rows = |last: Option<TopicName>| {
            let last = last.or_else(|| self.after.clone());
            let rows = state.topics_from(last.as_ref().map_or("", TopicName::as_str));
            rows.map(|row| (row.1.name.clone(), row)).filter(move |(name, _)| Some(name) != last.as_ref())
        };
        progress.scan.step(budget, rows, |name, (id, row)| {
            let Some(topic) = describe(&ctx.meta, state, id, row) else { return Visit::Cost(1) };
            let count = topic.partitions.len();
            found.topics.insert(name.clone(), Arc::new(topic));
            progress.partitions += count;
            if progress.partitions < partitions_max {
                return Visit::Cost(count);
            }
            found.end_by(Some(name));
            Visit::Finish
        })
    }
}
