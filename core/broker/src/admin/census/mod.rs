//! Asks vnodes a question and merges the answers, because no node has the metadata of all topics.
//!
//! This node answers for the vnodes whose full state it has. For each other vnode it asks the leader, and
//! then the other members in turn. A node gets one request for all its vnodes, and may answer for some of them.
//! `call_leader` would need a request and a page of results per vnode.
//!
//! A census of the ring is complete if the answers' token ranges cover it. A ring change leaves a gap, and a
//! topic that moves between two answers is in neither. A topic moves at most once per fence token, so two
//! successive rounds behind read barriers and under the same tokens are complete together.

mod answer;
mod question;
#[cfg(test)]
mod tests;
pub(crate) mod topics;
pub(crate) mod usage;

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{FenceToken, NodeId, TokenRange, VnodeId};
use wire::Reason;

use super::job::Job;
use super::{Admin, Deps, Outcome, drain};
use crate::api::event::RequestId;
use crate::context::Context;
use crate::metadata::{Catalog, cover_all};
use answer::{Coverage, Response, can_answer};
use question::merge_all;

pub(crate) use answer::{Answerer, DecodeQuestion, Request, begin};
pub(crate) use question::{Merge, Question};

const ROUNDS_MAX: u8 = 8;
/// Allows for a read barrier and a scan.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Which nodes run a read barrier before they answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Barriers {
    /// A vnode without a quorum answers too.
    None,
    /// The answer includes everything that this node has acknowledged.
    Peers,
    All,
}

/// The result of a census.
#[derive(Debug)]
pub(crate) struct Answers<A> {
    /// Partial if there is a `failure`.
    pub(crate) found: A,
    pub(crate) failure: Option<Reason>,
    /// The vnodes for which no member answered.
    pub(crate) missing: SortedSet<VnodeId>,
}

impl<A> Answers<A> {
    pub(crate) fn complete(self) -> Result<A, Reason> {
        self.failure.map_or(Ok(self.found), Err)
    }
}

impl Job {
    /// Asks `vnodes`, or the whole ring for `None`.
    pub(crate) async fn ask_vnodes<Q: Question>(
        &self,
        question: Q,
        barriers: Barriers,
        vnodes: Option<Vec<VnodeId>>,
    ) -> Answers<Q::Answer> {
        let encoded = Encoded {
            kind: Q::KIND,
            body: question.to_bytes(),
            timeout: if Q::IS_LOOKUP { LOOKUP_TIMEOUT } else { SCAN_TIMEOUT },
            needs_members: Q::NEEDS_MEMBERS,
        };
        let Answers { found: parts, failure, missing } = run(self, encoded, barriers, vnodes).await;
        let rounds = merge_all::<Q::Answer>(parts.last).zip(merge_all::<Q::Answer>(parts.earlier));
        let Some((mut found, earlier)) = rounds else {
            return Answers {
                found: Default::default(),
                failure: Some(Reason::Unavailable),
                missing: SortedSet::new(),
            };
        };
        found.merge_round(earlier);
        self.with(move |ctx| {
            Q::remember(ctx, &mut found);
            Answers { found, failure, missing }
        })
        .await
    }
}

impl Admin {
    /// Serves a request that needs one census, with whose answers `resume` continues it.
    pub(crate) fn after_census<Q: Question>(
        &mut self,
        id: RequestId,
        question: Q,
        barriers: Barriers,
        vnodes: Option<Vec<VnodeId>>,
        resume: impl FnOnce(&mut Admin, &mut Deps<'_>, Answers<Q::Answer>) -> Outcome + 'static,
    ) -> Outcome {
        self.serve(id, move |job| async move {
            let answers = job.ask_vnodes(question, barriers, vnodes).await;
            job.with_env(move |env| resume(env.admin, &mut env.deps, answers)).await
        })
    }
}

/// A question without its type, so that the rounds are compiled once.
#[derive(Debug)]
struct Encoded {
    kind: u8,
    body: Bytes,
    timeout: Duration,
    needs_members: bool,
}

/// The encoded answers of the last round, and of the one before if the two are complete only together.
struct Parts {
    last: Vec<Bytes>,
    earlier: Vec<Bytes>,
}

#[derive(Debug)]
struct Query {
    question: Encoded,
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
    covered: SortedMap<VnodeId, Coverage>,
    /// The encoded answer of each response.
    parts: Vec<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RingState {
    version: Option<u64>,
    /// The latest fence token, if a change is pending.
    changing_under: Option<FenceToken>,
}

async fn run(
    job: &Job,
    question: Encoded,
    barriers: Barriers,
    vnodes: Option<Vec<VnodeId>>,
) -> Answers<Parts> {
    let timeout = question.timeout;
    let mut query = job
        .with(move |ctx| {
            let is_of_ring = vnodes.is_none();
            let round = Round::new(ctx, &question, vnodes.unwrap_or_else(|| ctx.meta.all_vnodes()));
            Box::new(Query { question, barriers, is_of_ring, rounds: 1, round, previous: None })
        })
        .await;
    loop {
        let (mut waiting, requests) = match job.with(move |ctx| query.advance(ctx)).await {
            ControlFlow::Continue(next) => next,
            ControlFlow::Break(answers) => return answers,
        };
        let nodes = Vec::from_iter(requests.iter().map(|(node, _)| *node));
        let calls = requests.into_iter().map(|(node, request)| job.call(node, request, timeout));
        for (node, response) in nodes.into_iter().zip(join_all(calls).await) {
            waiting.round.add(node, response);
        }
        query = waiting;
    }
}

type Requests = Vec<(NodeId, Request)>;

impl Query {
    fn advance(mut self: Box<Self>, ctx: &Context) -> ControlFlow<Answers<Parts>, (Box<Self>, Requests)> {
        loop {
            let requests = self.next_requests(ctx);
            if !requests.is_empty() {
                return ControlFlow::Continue((self, requests));
            }
            if let Some(result) = self.end_round(ctx) {
                let Round { parts, missing, .. } = self.round;
                let failure = result.as_ref().err().copied();
                let found = Parts { last: parts, earlier: result.unwrap_or_default() };
                return ControlFlow::Break(Answers {
                    found,
                    failure,
                    missing: missing.into_keys().collect(),
                });
            }
        }
    }

    /// Chooses the next node for each missing vnode.
    fn next_requests(&mut self, ctx: &Context) -> Requests {
        let barriers = self.barriers;
        let local = ctx.rt.config.node;
        let needs_barrier = |node| barriers == Barriers::All || barriers == Barriers::Peers && node != local;
        let mut by_node: SortedMap<NodeId, SortedSet<VnodeId>> = SortedMap::new();
        for (vnode, nodes) in &mut self.round.missing {
            nodes.retain(|node| *node == local || ctx.raft.is_connected(*node));
            if let Some(node) = nodes.pop().filter(|it| !needs_barrier(*it) || !ctx.raft.lacks_quorum(*vnode))
            {
                by_node.entry(node).or_default().insert(*vnode);
            }
        }
        let mut requests = Vec::new();
        for (node, vnodes) in by_node {
            let request = Request {
                kind: self.question.kind,
                question: self.question.body.clone(),
                vnodes,
                needs_barrier: needs_barrier(node),
                cluster_index: ctx.meta.cluster().applied(),
            };
            requests.push((node, request));
        }
        requests
    }

    /// Returns the census's outcome, with the earlier answers that complete it, or sets up another round.
    fn end_round(&mut self, ctx: &Context) -> Option<Result<Vec<Bytes>, Reason>> {
        let is_answered = self.round.missing.is_empty();
        let round = &mut self.round;
        let tokens: Vec<TokenRange> = round.covered.values().filter_map(|it| it.tokens).collect();
        let is_complete = if self.is_of_ring { cover_all(&tokens) } else { is_answered };
        if is_complete {
            return Some(Ok(Vec::new()));
        }
        if !is_answered && (!self.is_of_ring || round.ring == RingState::of(&ctx.meta)) {
            return Some(Err(Reason::Unavailable));
        }
        if let Some(previous) = self.previous.take().filter(|it| is_answered && it.pairs_with(round)) {
            return Some(Ok(previous.parts));
        }
        if self.rounds == ROUNDS_MAX {
            return Some(Err(Reason::Migrating));
        }
        let ended = std::mem::replace(round, Round::new(ctx, &self.question, ctx.meta.all_vnodes()));
        self.previous = (self.barriers == Barriers::All).then_some(ended);
        self.barriers = Barriers::All;
        self.rounds += 1;
        None
    }
}

impl Round {
    fn new(ctx: &Context, question: &Encoded, vnodes: Vec<VnodeId>) -> Self {
        let mut missing = SortedMap::new();
        for vnode in vnodes {
            let mut nodes = sources(ctx, vnode);
            if question.needs_members && drain::current_members(ctx, vnode).is_none() {
                // This node may have the vnode's topics, but is then only the last resort.
                nodes.shared_sort_by_key(|node| *node != ctx.rt.config.node);
            }
            missing.insert(vnode, nodes);
        }
        Self { ring: RingState::of(&ctx.meta), missing, covered: SortedMap::new(), parts: Vec::new() }
    }

    fn add(&mut self, from: NodeId, response: Option<Response>) {
        let is_wanted =
            |response: &Response| response.vnodes.keys().all(|vnode| self.missing.contains_key(vnode));
        let Some(Response { vnodes, found }) = response.filter(is_wanted) else {
            for nodes in self.missing.values_mut() {
                nodes.retain(|node| *node != from);
            }
            return;
        };
        if !vnodes.is_empty() {
            self.missing.retain(|vnode, _| !vnodes.contains_key(vnode));
            self.covered.extend(vnodes);
            self.parts.push(found);
        }
    }

    /// Whether both rounds saw the same stage of a ring change that this node knows of.
    fn pairs_with(&self, next: &Self) -> bool {
        let is_known = |it: &Coverage| it.fence.is_some() && it.fence <= self.ring.changing_under;
        self.ring == next.ring && self.covered == next.covered && self.covered.values().all(is_known)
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
    let mut nodes: Vec<NodeId> = ctx.meta.placement(vnode).iter().copied().rev().chain(leader).collect();
    nodes.retain(|node| *node != local && ctx.raft.is_connected(*node));
    nodes.shared_sort_by_key(|node| (ctx.rt.liveness.is_usable(*node), Some(*node) == leader));
    nodes.dedup();
    nodes.extend(can_answer(ctx, vnode).then_some(local));
    nodes
}
