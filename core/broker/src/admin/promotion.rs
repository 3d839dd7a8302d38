//! Finishes an import, and acknowledges that only once no append of an importer can still take effect.
//!
//! A primary appends without Raft, so the committed entry alone does not stop it. One that has applied the entry
//! refuses the importer, and it opens a later segment only after that. This leaves the segments that were active. Each
//! is fenced once its primary knows of the finish and has committed the importer's last batch, or once it is sealed.
//!
//! Producers need not wait. An imported batch is stored only at its own offset, so none can follow theirs.
//!
//! A forced finish also has the partitions jump. That seals their segments, so it is acknowledged only after the seals.

use std::ops::Range;
use std::time::Duration;

use ::kafka::{Matcher, Pattern};
use futures_util::future::join_all;
use metadata::machine::Version;
use metadata::vnode::Command;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, NodeId, Offset, RangeId, SegmentId, TopicId, TopicName, VnodeId};
use wire::import::Guard;
use wire::{Payload, Reason};

use super::census::Question;
use super::census::topics::topics_after;
use super::job::Job;
use super::{Admin, Deps, Outcome, ready, topics};
use crate::api::action::SealCause;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::{Catalog, retriable_if_stale};
use crate::runtime::InternalEvent;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::admin::TopicChange;

const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a primary has to confirm before its segments fail over.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const LEADER_PAUSE: Duration = Duration::from_millis(200);

/// Fails unless the topic's vnode has the commands that make it jump.
pub(super) fn check_version(meta: &Catalog, topic: TopicId) -> Result<(), Reason> {
    if meta.cluster().version() < Version::RELEASE_0_7 {
        return Err(Reason::UpgradePending);
    }
    // The vnode follows a finalized cluster in a moment.
    if meta.state_for(topic).version() < Version::RELEASE_0_7 {
        return Err(Reason::Unavailable);
    }
    Ok(())
}

async fn propose(job: &Job, command: Command) -> Result<(), Reason> {
    let result = job.propose(command).await;
    result.map(drop).map_err(|error| retriable_if_stale(topics::reason(&TopicChange::Configure, error)))
}

/// Has a range of a mirror jump `offsets`, and waits until its primary has sealed the active segment for that.
pub(super) async fn jump(job: Job, range: RangeId, offsets: Range<Offset>) -> Outcome {
    let next = offsets.end;
    propose(&job, Command::JumpImport { range, offsets }).await?;
    let since = job.with(|ctx| ctx.rt.now).await;
    while job.with(move |ctx| ctx.meta.state_for(range.topic).is_jump_due(range)).await {
        if job.with(move |ctx| ctx.rt.now.since(since)).await >= WAIT_MAX {
            return Err(Reason::Timeout);
        }
        job.sleep(RETRY_PAUSE).await;
    }
    let end = job.with(move |ctx| ctx.meta.state_for(range.topic).sealed_end_of(range)).await;
    if end >= Some(next) { ready(Payload::Empty) } else { Err(Reason::OutOfOrder) }
}

/// `finish` is the command that opens the topic.
pub(super) async fn promote(job: Job, topic: TopicId, finish: Command) -> Outcome {
    propose(&job, finish).await?;
    // The topic is open now, so no later failure may claim that nothing has changed.
    let since = job.with(|ctx| ctx.rt.now).await;
    // The vnode may change its leader, and the topic its vnode.
    while !ask_leader_to_fence(&job, topic).await {
        if job.with(move |ctx| ctx.rt.now.since(since)).await >= WAIT_MAX {
            return Err(Reason::Timeout);
        }
        job.sleep(LEADER_PAUSE).await;
    }
    ready(Payload::Empty)
}

async fn ask_leader_to_fence(job: &Job, topic: TopicId) -> bool {
    let Some(vnode) = job.with(move |ctx| ctx.meta.owner_of(topic)).await else { return false };
    let reply = job.call_leader(vnode, FenceImporter { topic }, WAIT_MAX + 2 * CONFIRM_TIMEOUT).await;
    reply.is_some_and(|(_, is_fenced)| is_fenced)
}

/// Asks the vnode's leader, which runs the failovers. It replies whether every segment is fenced.
#[derive(Debug, Codec)]
pub(crate) struct FenceImporter {
    topic: TopicId,
}

impl Call for FenceImporter {
    const KIND: u8 = 160;
    type Host = Admin;
    type Reply = bool;

    async fn serve(self, job: &Job) -> bool {
        fence(job, self.topic).await.is_some()
    }
}

/// `None` if the time runs out, or if this node's rows are missing or older than the finish.
async fn fence(job: &Job, topic: TopicId) -> Option<()> {
    let since = job.with(|ctx| ctx.rt.now).await;
    let mut unfenced = job.with(move |ctx| active_segments(ctx, topic)).await?;
    loop {
        let primaries: SortedSet<NodeId> = unfenced.values().copied().collect();
        let calls = primaries.into_iter().map(|node| job.call(node, ListFenced { topic }, CONFIRM_TIMEOUT));
        for segment in join_all(calls).await.into_iter().flatten().flatten() {
            unfenced.remove(&segment);
        }
        let active = job.with(move |ctx| active_segments(ctx, topic)).await?;
        unfenced.retain(|segment, _| active.contains_key(segment));
        if unfenced.is_empty() {
            return Some(());
        }
        let waited = job.with(move |ctx| ctx.rt.now.since(since)).await;
        if waited >= WAIT_MAX {
            return None;
        }
        if waited >= CONFIRM_TIMEOUT {
            let segments = Vec::from_iter(unfenced.keys().copied());
            job.with(move |ctx| fail_over(ctx, topic, &segments)).await;
        }
        job.sleep(RETRY_PAUSE.max(waited / 8)).await;
    }
}

/// Each with its primary. `None` unless this node knows that the import is finished.
fn active_segments(ctx: &Context, topic: TopicId) -> Option<SortedMap<SegmentId, NodeId>> {
    if !ctx.serves_topic(topic) || ctx.meta.stored(topic)?.is_importing() {
        return None;
    }
    let active = ctx.meta.state_for(topic).active_segments_of(topic);
    Some(active.map(|(id, segment)| (id, segment.replicas[0])).collect())
}

fn fail_over(ctx: &mut Context, topic: TopicId, segments: &[SegmentId]) {
    if ctx.raft.topic_leadership(&ctx.meta, topic).is_some() {
        for segment in segments {
            ctx.emit(InternalEvent::FailoverNeeded(*segment, SealCause::PrimaryLost));
        }
    }
}

/// Asks a primary for those of its open segments that an importer can no longer change.
#[derive(Debug, Codec)]
pub(crate) struct ListFenced {
    topic: TopicId,
}

impl Call for ListFenced {
    const KIND: u8 = 161;
    type Host = Admin;
    type Reply = Vec<SegmentId>;

    async fn serve(self, job: &Job) -> Vec<SegmentId> {
        let topic = self.topic;
        job.with_env(move |env| fenced_segments(&env.deps, topic)).await
    }
}

fn fenced_segments(deps: &Deps<'_>, topic: TopicId) -> Vec<SegmentId> {
    let active = active_segments(deps.ctx, topic).unwrap_or_default();
    let vnode = deps.ctx.meta.state_for(topic);
    let staying = active.keys().filter(|segment| !vnode.is_jump_due(segment.range));
    let open = staying.filter_map(|segment| deps.writer.range(segment.range)?.open());
    open.filter(|open| open.has_committed_all_imports()).map(|open| open.segment).collect()
}

/// One of the selected topics whose import is finished.
#[derive(Debug, Codec)]
pub(crate) struct FindPromoted {
    pub(super) guard: Box<Guard>,
}

#[derive(Default)]
pub(crate) struct PromotedScan {
    topics: Scan<TopicName>,
    /// The guard's expressions. They are compiled at the first promoted topic, which a standby does not have.
    patterns: Option<Box<[Option<Matcher>; 2]>>,
}

/// This runs on the node's thread, so a [`Matcher`] bounds the work of the whole scan. An expression that cannot be
/// used selects every topic, which stops the import.
fn is_selected(matchers: &mut [Option<Matcher>; 2], name: &str) -> bool {
    let [Some(include), Some(exclude)] = matchers else { return true };
    include.matches(name) != Ok(false) && exclude.matches(name) != Ok(true)
}

impl Question for FindPromoted {
    const KIND: u8 = 160;
    type Answer = Option<TopicName>;
    type Progress = PromotedScan;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let Guard { source_prefix, include, exclude } = &*self.guard;
        let state = ctx.meta.vnode_state(vnode);
        let rows = |last| topics_after(state, "", last);
        progress.topics.step(budget, rows, |_, (_, topic)| {
            let is_of_source =
                topic.origin.as_ref().is_some_and(|origin| origin.source.starts_with(source_prefix.as_str()));
            if !is_of_source || topic.is_importing() {
                return Visit::Cost(1);
            }
            let name = topic.name.as_str();
            let Some(matchers) = &mut progress.patterns else {
                let compile = |expression: &str| Pattern::for_topics(expression).ok().map(Matcher::new);
                progress.patterns = Some(Box::new([compile(include), compile(exclude)]));
                // Compiling can take as long as a whole step.
                return Visit::Again;
            };
            if !is_selected(matchers, name) {
                return Visit::Cost(1);
            }
            *found = Some(topic.name.clone());
            Visit::Finish
        })
    }
}
