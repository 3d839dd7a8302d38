//! Answers census requests from the vnodes whose full state this node has, in steps of bounded work.
//!
//! A response names the vnodes that it covers. The requester asks other members for the rest.

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, FenceToken, RaftIndex, TokenRange, VnodeId};

use super::{Question, topics, usage};
use crate::admin::job::Job;
use crate::admin::kafka::{directory, reassignments, topic_ids};
use crate::admin::share_offsets::questions::{KindsOf, OffsetsAndKind, ShareGroupsOf};
use crate::admin::{Admin, group_offsets, overview, promotion, trash};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::tags::Barrier;

fn decode(kind: u8, body: Bytes) -> Option<Box<dyn Answerer>> {
    match kind {
        topics::Summarize::KIND => begin::<topics::Summarize>(body),
        topics::ListTopics::KIND => begin::<topics::ListTopics>(body),
        topics::BoundPolicies::KIND => begin::<topics::BoundPolicies>(body),
        topics::Lowered::KIND => begin::<topics::Lowered>(body),
        topics::CountGroups::KIND => begin::<topics::CountGroups>(body),
        topics::ListGroups::KIND => begin::<topics::ListGroups>(body),
        topics::ExportTopic::KIND => begin::<topics::ExportTopic>(body),
        usage::HostedBy::KIND => begin::<usage::HostedBy>(body),
        usage::NeedsRunning::KIND => begin::<usage::NeedsRunning>(body),
        directory::Digests::KIND => begin::<directory::Digests>(body),
        directory::Partitions::KIND => begin::<directory::Partitions>(body),
        topic_ids::Names::KIND => begin::<topic_ids::Names>(body),
        reassignments::Unsettled::KIND => begin::<reassignments::Unsettled>(body),
        group_offsets::OffsetsOf::KIND => begin::<group_offsets::OffsetsOf>(body),
        group_offsets::TopicsOf::KIND => begin::<group_offsets::TopicsOf>(body),
        group_offsets::GroupsOf::KIND => begin::<group_offsets::GroupsOf>(body),
        KindsOf::KIND => begin::<KindsOf>(body),
        ShareGroupsOf::KIND => begin::<ShareGroupsOf>(body),
        OffsetsAndKind::KIND => begin::<OffsetsAndKind>(body),
        overview::Query::KIND => begin::<overview::Query>(body),
        overview::group_states::ListKeys::KIND => begin::<overview::group_states::ListKeys>(body),
        promotion::FindPromoted::KIND => begin::<promotion::FindPromoted>(body),
        trash::Query::KIND => begin::<trash::Query>(body),
        _ => None,
    }
}

#[derive(Debug, Codec)]
pub(in crate::admin) struct Request {
    pub(super) kind: u8,
    pub(super) question: Bytes,
    pub(super) vnodes: SortedSet<VnodeId>,
    pub(super) needs_barrier: bool,
    /// The requester's index in the cluster Raft group. An older state may lack the session's permissions.
    pub(super) cluster_index: RaftIndex,
}

#[derive(Debug, Default, Codec)]
pub(in crate::admin) struct Response {
    pub(super) vnodes: SortedMap<VnodeId, Coverage>,
    pub(super) found: Bytes,
}

/// The part of the ring that a vnode has answered for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(super) struct Coverage {
    pub(super) tokens: Option<TokenRange>,
    /// Every ring change, and every rollback, first raises this in both its vnodes. `None` if the coverage
    /// changed during the scan.
    pub(super) fence: Option<FenceToken>,
}

/// A question with its answer so far. Hiding their types lets the rest be compiled once.
trait Answerer {
    fn reads_cluster_state(&self) -> bool;
    fn lacks_topic(&self, meta: &Catalog, vnode: VnodeId) -> bool;
    /// Returns whether the vnode is done.
    fn step(&mut self, ctx: &Context, vnode: VnodeId, budget: &mut usize) -> bool;
    fn encode(&self) -> Bytes;
}

struct Answering<Q: Question> {
    question: Q,
    progress: Q::Progress,
    found: Q::Answer,
}

fn begin<Q: Question>(body: Bytes) -> Option<Box<dyn Answerer>> {
    let question = Q::from_bytes(body).ok()?;
    Some(Box::new(Answering::<Q> { question, progress: Default::default(), found: Default::default() }))
}

impl<Q: Question> Answerer for Answering<Q> {
    fn reads_cluster_state(&self) -> bool {
        Q::READS_CLUSTER_STATE
    }

    fn lacks_topic(&self, meta: &Catalog, vnode: VnodeId) -> bool {
        self.question.topic().is_some_and(|topic| meta.vnode_state(vnode).resolve(topic).is_err())
    }

    fn step(&mut self, ctx: &Context, vnode: VnodeId, budget: &mut usize) -> bool {
        let is_done = self.question.step(ctx, vnode, &mut self.progress, budget, &mut self.found);
        if is_done {
            self.progress = Default::default();
        }
        is_done
    }

    fn encode(&self) -> Bytes {
        self.found.to_bytes()
    }
}

impl Call for Request {
    const KIND: u8 = 128;
    type Host = Admin;
    type Reply = Response;

    async fn serve(self, job: &Job) -> Response {
        let Some(answerer) = decode(self.kind, self.question.clone()) else { return Response::default() };
        let reads_cluster_state = answerer.reads_cluster_state();
        let Plan { vnodes, barrier } = job.with(move |ctx| self.plan(ctx, reads_cluster_state)).await;
        if vnodes.is_empty() {
            return Response::default();
        }
        if !barrier.is_empty() && !job.barrier_as(Barrier::Census, barrier).await {
            return Response::default();
        }
        let scan = CensusScan { answerer, remaining: vnodes, current: None, covered: SortedMap::new() };
        let scan = job.scan(scan, |scan, env| scan.step(env.deps.ctx)).await;
        if scan.covered.is_empty() {
            return Response::default();
        }
        Response { found: scan.answerer.encode(), vnodes: scan.covered }
    }
}

struct Plan {
    /// Those for which this node can answer.
    vnodes: SortedSet<VnodeId>,
    /// The Raft groups that must pass a read barrier first.
    barrier: Vec<VnodeId>,
}

impl Request {
    fn plan(self, ctx: &Context, reads_cluster_state: bool) -> Plan {
        let is_behind = reads_cluster_state && ctx.meta.cluster().applied() < self.cluster_index;
        let needs_barrier = is_behind || self.needs_barrier;
        let is_cut_off = |vnode| needs_barrier && ctx.raft.is_cut_off_from(vnode);
        let mut vnodes = self.vnodes;
        vnodes.retain(|vnode| can_answer(ctx, *vnode) && !is_cut_off(*vnode));
        let mut barrier = Vec::new();
        if needs_barrier {
            barrier.extend(vnodes.iter().copied().chain(is_behind.then_some(CLUSTER)));
        }
        Plan { vnodes, barrier }
    }
}

struct CensusScan {
    answerer: Box<dyn Answerer>,
    remaining: SortedSet<VnodeId>,
    /// That of the first remaining vnode when its scan began.
    current: Option<Coverage>,
    covered: SortedMap<VnodeId, Coverage>,
}

impl CensusScan {
    /// Returns whether the scan has finished.
    fn step(&mut self, ctx: &Context) -> bool {
        let mut budget = ctx.rt.config.scan_batch_max;
        while let Some(&vnode) = self.remaining.first() {
            if !can_answer(ctx, vnode) || self.answerer.lacks_topic(&ctx.meta, vnode) {
                self.covered.clear();
                break;
            }
            let fence = Some(ctx.meta.vnode_state(vnode).lease());
            let coverage = Coverage { tokens: ctx.meta.token_range_of(vnode), fence };
            let at_start = self.current.get_or_insert(coverage);
            if *at_start != coverage {
                // Topics may have moved past the scan.
                *at_start = Coverage { tokens: None, fence: None };
            }
            if budget == 0 || !self.answerer.step(ctx, vnode, &mut budget) {
                return false;
            }
            budget = budget.saturating_sub(1);
            self.covered.insert(vnode, *at_start);
            self.remaining.pop_first();
            self.current = None;
        }
        true
    }
}

pub(super) fn can_answer(ctx: &Context, vnode: VnodeId) -> bool {
    vnode != CLUSTER && ctx.rt.is_serving() && !ctx.meta.is_partial(vnode) && ctx.meta.is_loaded(vnode)
}
