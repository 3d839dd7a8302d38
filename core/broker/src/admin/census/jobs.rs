//! Answers census requests from the vnodes whose full state this node has, in steps of bounded work.
//!
//! A response names the vnodes that it covers. The requester asks other members for the rest.

use std::collections::VecDeque;

use types::collections::{SortedMap, SortedSet};
use types::{Codec, FenceToken, NodeId, RaftIndex, TokenRange, VnodeId, limits};

use super::question::{Findings, Progress, Question};
use crate::admin::respond;
use crate::api::event::CallId;
use crate::context::Context;
use crate::metadata::CLUSTER;
use crate::runtime::scan::STEP_PAUSE;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::admin::AdminTimer;

const JOBS_MAX: usize = 1024;

#[derive(Debug, Codec)]
pub(super) struct Request {
    pub(super) question: Question,
    pub(super) vnodes: SortedSet<VnodeId>,
    pub(super) needs_barrier: bool,
    /// The requester's index in the cluster Raft group. An older state may lack the session's permissions.
    pub(super) cluster_index: RaftIndex,
}

#[derive(Debug, Default, Codec)]
pub(super) struct Response {
    pub(super) vnodes: SortedMap<VnodeId, Coverage>,
    pub(super) found: Findings,
}

/// The part of the ring that a vnode has answered for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(super) struct Coverage {
    pub(super) tokens: Option<TokenRange>,
    /// Every ring change, and every rollback, first raises this in both its vnodes. `None` if the coverage
    /// changed during the scan.
    pub(super) fence: Option<FenceToken>,
}

#[derive(Debug, Default)]
pub(super) struct Jobs {
    awaiting_barrier: SortedMap<u64, CensusScan>,
    next_barrier: u64,
    running: VecDeque<CensusScan>,
}

#[derive(Debug)]
struct CensusScan {
    requester: (NodeId, CallId),
    /// Lists the vnodes that remain.
    request: Request,
    current: Option<(Coverage, Progress)>,
    response: Response,
}

impl Jobs {
    pub(super) fn start(&mut self, ctx: &mut Context, requester: (NodeId, CallId), mut request: Request) {
        let has_room = self.awaiting_barrier.len() + self.running.len() < JOBS_MAX;
        let is_behind =
            request.question.reads_cluster_state() && ctx.meta.cluster().applied() < request.cluster_index;
        let needs_barrier = is_behind || request.needs_barrier;
        let is_cut_off = |vnode| needs_barrier && ctx.raft.is_cut_off_from(vnode);
        request.vnodes.retain(|vnode| has_room && can_answer(ctx, *vnode) && !is_cut_off(*vnode));
        let job = CensusScan { requester, request, current: None, response: Response::default() };
        if !needs_barrier || job.request.vnodes.is_empty() {
            return self.run(ctx, job);
        }
        self.next_barrier += 1;
        let groups = job.request.vnodes.iter().copied().chain(is_behind.then_some(CLUSTER));
        ctx.barriers.start(&mut ctx.rt, Barrier::Census(self.next_barrier), groups);
        self.awaiting_barrier.insert(self.next_barrier, job);
    }

    pub(super) fn on_barrier(&mut self, ctx: &mut Context, barrier: u64, confirmed: bool) {
        let mut job = self.awaiting_barrier.remove(&barrier).expect("a barrier has a job");
        if !confirmed {
            job.request.vnodes.clear();
        }
        self.run(ctx, job);
    }

    pub(super) fn on_timer(&mut self, ctx: &mut Context) {
        let job = self.running.pop_front().expect("the timer is set only while a job runs");
        self.run(ctx, job);
    }

    fn run(&mut self, ctx: &mut Context, mut job: CensusScan) {
        if job.step(ctx) {
            let (node, call) = job.requester;
            let body = job.response.to_bytes();
            let fits = body.len() <= limits::RAFT_MESSAGE_BYTES_MAX || node == ctx.rt.config.node;
            respond(ctx, node, call, fits.then_some(body));
        } else {
            self.running.push_back(job);
        }
        if !self.running.is_empty() {
            ctx.rt.timers.set_earliest(AdminTimer::CensusStep, ctx.rt.now.plus(STEP_PAUSE));
        }
    }
}

impl CensusScan {
    /// Returns whether the job has finished.
    fn step(&mut self, ctx: &Context) -> bool {
        let question = &self.request.question;
        let mut budget = ctx.rt.config.scan_batch_max;
        while let Some(&vnode) = self.request.vnodes.first() {
            let state = ctx.meta.vnode_state(vnode);
            let coverage = Coverage { tokens: ctx.meta.token_range_of(vnode), fence: Some(state.lease()) };
            let (at_start, progress) = self.current.get_or_insert_with(|| (coverage, Progress::default()));
            if !can_answer(ctx, vnode) || question.topic().is_some_and(|topic| state.resolve(topic).is_err())
            {
                self.response = Response::default();
                break;
            }
            if *at_start != coverage {
                // Topics may have moved past the scan.
                *at_start = Coverage { tokens: None, fence: None };
            }
            if budget == 0 || !question.step(ctx, vnode, progress, &mut budget, &mut self.response.found) {
                return false;
            }
            budget = budget.saturating_sub(1);
            self.response.vnodes.insert(vnode, *at_start);
            self.request.vnodes.pop_first();
            self.current = None;
        }
        true
    }
}

pub(super) fn can_answer(ctx: &Context, vnode: VnodeId) -> bool {
    vnode != CLUSTER && ctx.rt.is_serving() && !ctx.meta.is_partial(vnode) && ctx.meta.is_loaded(vnode)
}
