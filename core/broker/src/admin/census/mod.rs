//! Asks vnodes a question and merges the answers, because no node has the metadata of all topics.
//!
//! This node answers for the vnodes whose full state it has. For each other vnode it asks the leader, and
//! then the other members in turn. A node gets one request for all its vnodes, and may answer for some of them.
//! `call_leader` would need a request and a page of results per vnode.
//!
//! A census of the ring is complete if the answers' token ranges cover it. A ring change leaves a gap, and a
//! topic that moves between two answers is in neither. A topic moves at most once per fence token, so two
//! successive rounds behind read barriers and under the same tokens are complete together.

mod jobs;
mod question;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Codec, FenceToken, NodeId, TokenRange, VnodeId};
use wire::Reason;

use super::{drain, forward, respond};
use crate::api::event::CallId;
use crate::context::Context;
use crate::metadata::{Catalog, cover_all};
use crate::runtime::tags::admin::AdminRpc;
use jobs::{Coverage, Jobs, Request, Response, can_answer};

pub(super) use question::{Findings, Question};

/// First byte of the forwarded body.
pub(super) const TAG: u8 = 0x82;
pub(super) const QUERIES_MAX: usize = 1024;
const ROUNDS_MAX: u8 = 8;
/// Allows for a read barrier and a scan.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Which nodes run a read barrier before they answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Barriers {
    /// A vnode without a quorum answers too.
    None,
    /// The answer includes everything that this node has acknowledged.
    Peers,
    All,
}

/// The result of a census.
#[derive(Debug)]
pub(super) struct Tally {
    /// Partial if there is a `failure`.
    pub(super) found: Findings,
    pub(super) failure: Option<Reason>,
    /// The vnodes for which no member answered.
    pub(super) missing: SortedSet<VnodeId>,
}

impl Tally {
    /// Why the answer to [`Question::Usage`] may omit something that depends on the node.
    pub(super) fn usage_failure(&self) -> Option<Reason> {
        self.failure.or(self.found.demands.unconfirmed.first().map(|_| Reason::Unavailable))
    }

    pub(super) fn complete(self) -> Result<Findings, Reason> {
        self.failure.map_or(Ok(self.found), Err)
    }
}

/// The censuses in progress, each on behalf of a `W`. Drain [`Census::next_finished`] after every call.
#[derive(Debug)]
pub(super) struct Census<W> {
    queries: SortedMap<u64, Query<W>>,
    next_query: u64,
    jobs: Jobs,
    finished: VecDeque<(W, Tally)>,
}

#[derive(Debug)]
struct Query<W> {
    waiter: W,
    question: Question,
    barriers: Barriers,
    is_of_ring: bool,
    rounds: u8,
    round: Round,
    /// The round before, if it ran behind read barriers.
    previous: Option<Round>,
}

#[derive(Debug)]
struct Round {
    ring: RingState,
    /// The vnodes without an answer, each with the nodes left to ask, last first.
    missing: SortedMap<VnodeId, Vec<NodeId>>,
    in_flight: usize,
    answers: Response,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RingState {
    version: Option<u64>,
    /// The latest fence token, if a change is pending.
    changing_under: Option<FenceToken>,
}

impl<W> Census<W> {
    pub(super) fn new() -> Self {
        Self { queries: SortedMap::new(), next_query: 0, jobs: Jobs::default(), finished: VecDeque::new() }
    }

    /// Asks `vnodes`, or the whole ring for `None`.
    pub(super) fn start(
        &mut self,
        ctx: &mut Context,
        waiter: W,
        question: Question,
        barriers: Barriers,
        vnodes: Option<Vec<VnodeId>>,
    ) {
        let is_of_ring = vnodes.is_none();
        let round = Round::new(ctx, &question, vnodes.unwrap_or_else(|| ctx.meta.all_vnodes()));
        let query = Query { waiter, question, barriers, is_of_ring, rounds: 1, round, previous: None };
        if self.queries.len() >= QUERIES_MAX {
            return self.finish(ctx, query, Some(Reason::Overloaded));
        }
        self.next_query += 1;
        self.advance(ctx, self.next_query, query);
    }

    pub(super) fn next_finished(&mut self) -> Option<(W, Tally)> {
        self.finished.pop_front()
    }

    pub(super) fn forget(&mut self, is_gone: impl Fn(&W) -> bool) {
        self.queries.retain(|_, query| !is_gone(&query.waiter));
    }

    pub(super) fn answer(&mut self, ctx: &mut Context, node: NodeId, call: CallId, body: Bytes) {
        match <(u8, Request)>::from_bytes(body) {
            Ok((_, request)) => self.jobs.start(ctx, (node, call), request),
            Err(_) => respond(ctx, node, call, None),
        }
    }

    pub(super) fn on_barrier(&mut self, ctx: &mut Context, barrier: u64, confirmed: bool) {
        self.jobs.on_barrier(ctx, barrier, confirmed);
    }

    pub(super) fn on_timer(&mut self, ctx: &mut Context) {
        self.jobs.on_timer(ctx);
    }

    pub(super) fn on_reply(&mut self, ctx: &mut Context, id: u64, from: NodeId, body: Option<Bytes>) {
        let response = body.and_then(|body| Response::from_bytes(body).ok());
        let Some(mut query) = self.queries.remove(&id) else { return };
        let round = &mut query.round;
        round.in_flight -= 1;
        match response.filter(|it| it.vnodes.keys().all(|vnode| round.missing.contains_key(vnode))) {
            Some(Response { vnodes, found }) => {
                vnodes.keys().for_each(|vnode| drop(round.missing.remove(vnode)));
                round.answers.vnodes.extend(vnodes);
                round.answers.found.merge(&query.question, found);
            }
            None => round.missing.values_mut().for_each(|nodes| nodes.retain(|node| *node != from)),
        }
        self.advance(ctx, id, query);
    }

    fn advance(&mut self, ctx: &mut Context, id: u64, mut query: Query<W>) {
        while query.round.in_flight == 0 && !self.send_requests(ctx, id, &mut query) {
            if let Some(result) = query.end_round(ctx) {
                return self.finish(ctx, query, result.err());
            }
        }
        self.queries.insert(id, query);
    }

    /// Asks the next node for each missing vnode. Returns whether there was any.
    fn send_requests(&mut self, ctx: &mut Context, id: u64, query: &mut Query<W>) -> bool {
        let local = ctx.rt.config.node;
        let needs_barrier =
            |node| query.barriers == Barriers::All || query.barriers == Barriers::Peers && node != local;
        let mut by_node: SortedMap<NodeId, SortedSet<VnodeId>> = SortedMap::new();
        for (vnode, nodes) in &mut query.round.missing {
            nodes.retain(|node| *node == local || ctx.raft.is_connected(*node));
            if let Some(node) = nodes.pop().filter(|it| !needs_barrier(*it) || !ctx.raft.lacks_quorum(*vnode))
            {
                by_node.entry(node).or_default().insert(*vnode);
            }
        }
        let is_lookup = matches!(
            query.question,
            Question::Summary | Question::Digests | Question::Names { .. } | Question::Topic { .. }
        );
        let timeout = if is_lookup { LOOKUP_TIMEOUT } else { SCAN_TIMEOUT };
        query.round.in_flight = by_node.len();
        for (node, vnodes) in by_node {
            let question = query.question.clone();
            let cluster_index = ctx.meta.cluster().applied();
            let request = Request { question, vnodes, needs_barrier: needs_barrier(node), cluster_index };
            ctx.rt.call(node, AdminRpc::Census(id), forward((TAG, request).to_bytes()), timeout);
        }
        query.round.in_flight > 0
    }

    fn finish(&mut self, ctx: &mut Context, query: Query<W>, failure: Option<Reason>) {
        let mut found = query.round.answers.found;
        let missing = query.round.missing.into_keys().collect();
        ctx.summaries.record(&ctx.meta, ctx.rt.now, std::mem::take(&mut found.summaries));
        self.finished.push_back((query.waiter, Tally { found, failure, missing }));
    }
}

impl<W> Query<W> {
    /// Returns the census's outcome, or sets up another round.
    fn end_round(&mut self, ctx: &Context) -> Option<Result<(), Reason>> {
        let is_answered = self.round.missing.is_empty();
        let round = &mut self.round;
        let tokens: Vec<TokenRange> = round.answers.vnodes.values().filter_map(|it| it.tokens).collect();
        let is_complete = if self.is_of_ring { cover_all(&tokens) } else { is_answered };
        if is_complete {
            return Some(Ok(()));
        }
        if !is_answered && (!self.is_of_ring || round.ring == RingState::of(&ctx.meta)) {
            return Some(Err(Reason::Unavailable));
        }
        if let Some(previous) = self.previous.take().filter(|it| is_answered && it.pairs_with(round)) {
            let usage = round.answers.found.usage.max(previous.answers.found.usage);
            round.answers.found.merge(&self.question, previous.answers.found);
            round.answers.found.usage = usage;
            return Some(Ok(()));
        }
        if self.rounds == ROUNDS_MAX {
            return Some(Err(Reason::Migrating));
        }
        let ended = std::mem::replace(round, Round::new(ctx, &self.question, ctx.meta.all_vnodes()));
        self.previous = (self.barriers == Barriers::All).then_some(ended);
        (self.barriers, self.rounds) = (Barriers::All, self.rounds + 1);
        None
    }
}

impl Round {
    fn new(ctx: &Context, question: &Question, vnodes: Vec<VnodeId>) -> Self {
        let needs_members = matches!(question, Question::Usage { .. });
        let mut missing = SortedMap::new();
        for vnode in vnodes {
            let mut nodes = sources(ctx, vnode);
            if needs_members && drain::current_members(ctx, vnode).is_none() {
                // This node may have the vnode's topics, but is then only the last resort.
                nodes.shared_sort_by_key(|node| *node != ctx.rt.config.node);
            }
            missing.insert(vnode, nodes);
        }
        Self { ring: RingState::of(&ctx.meta), missing, in_flight: 0, answers: Response::default() }
    }

    /// Whether both rounds saw the same stage of a ring change that this node knows of.
    fn pairs_with(&self, next: &Self) -> bool {
        let is_known = |it: &Coverage| it.fence.is_some() && it.fence <= self.ring.changing_under;
        self.ring == next.ring
            && self.answers.vnodes == next.answers.vnodes
            && self.answers.vnodes.values().all(is_known)
    }
}

impl RingState {
    fn of(meta: &Catalog) -> Self {
        let ring = meta.cluster().topology();
        let fence = meta.cluster().lease().fence;
        Self {
            version: ring.map(|ring| ring.version),
            changing_under: ring.and_then(|ring| ring.pending.as_ref()).map(|_| fence),
        }
    }
}

/// The nodes that may answer for `vnode`, with the best last.
pub(super) fn sources(ctx: &Context, vnode: VnodeId) -> Vec<NodeId> {
    let local = ctx.rt.config.node;
    let leader = ctx.raft.leader(vnode);
    let mut nodes: Vec<NodeId> = ctx.meta.placement(vnode).into_iter().rev().chain(leader).collect();
    nodes.retain(|node| *node != local && ctx.raft.is_connected(*node));
    nodes.shared_sort_by_key(|node| (ctx.rt.liveness.is_usable(*node), Some(*node) == leader));
    nodes.dedup();
    nodes.extend(can_answer(ctx, vnode).then_some(local));
    nodes
}
