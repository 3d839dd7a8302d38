//! Answers census requests from the vnodes whose full state this node has, in steps of bounded work.
//!
//! A response names the vnodes that it covers. The requester asks other members for the rest.

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, FenceToken, RaftIndex, TokenRange, VnodeId};

use super::Question;
use crate::admin::Admin;
use crate::admin::job::Job;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::tags::Barrier;

/// Finds the question of this kind. The list is in `node`, because it names all who ask.
pub(crate) type DecodeQuestion = fn(kind: u8, body: Bytes) -> Option<Box<dyn Answerer>>;

#[derive(Debug, Codec)]
pub(crate) struct Request {
    pub(super) kind: u8,
    pub(super) question: Bytes,
    pub(super) vnodes: SortedSet<VnodeId>,
    pub(super) needs_barrier: bool,
    /// The requester's index in the cluster Raft group. An older state may lack the session's permissions.
    pub(super) cluster_index: RaftIndex,
}

#[derive(Debug, Default, Codec)]
pub(crate) struct Response {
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
pub(crate) trait Answerer {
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

pub(crate) fn begin<Q: Question>(body: Bytes) -> Option<Box<dyn Answerer>> {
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
        let planned = job.with_env(move |env| {
            let answerer = (env.admin.decode_question)(self.kind, self.question.clone())?;
            let plan = self.plan(env.deps.ctx, answerer.reads_cluster_state());
            Some((answerer, plan))
        });
        let Some((answerer, Plan { vnodes, barrier })) = planned.await else { return Response::default() };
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
