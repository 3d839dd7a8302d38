//! Holds requests that stale local metadata could answer wrongly, such as a cursor that names an unknown
//! range.
//!
//! The owner gets each request back after a read barrier (Raft ReadIndex) that started after it arrived, and
//! retries it once. Requests share a barrier only if they need the same Raft groups, so no vnode delays
//! another.
//!
//! A barrier misses a topic that is moving between vnodes. It is then repeated, until its timeout has passed.

use std::time::Duration;

use types::collections::SortedMap;
use types::{Instant, TopicName, VnodeId, limits};

use crate::api::event::{ConnectionId, RequestId};
use crate::context::Context;
use crate::metadata::{CLUSTER, Coverage, barriers};
use crate::probe::probe;
use crate::runtime::tags::metadata::MetadataTimer;
use crate::runtime::tags::{Barrier, Scope};

/// The pause before a barrier is repeated. Each step of a move takes a round trip and an fsync.
const REPEAT_DELAY: Duration = Duration::from_millis(20);

/// The metadata that must be up to date. A missing or invalid topic name needs no vnode.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Freshness<'a> {
    Topic(Option<&'a [u8]>),
    ClusterAndTopic(Option<&'a [u8]>),
    Cluster,
    Vnode(VnodeId),
    /// The vnodes of which this node has all topics.
    CompleteVnodes,
    Everything,
}

#[derive(Debug)]
pub(crate) struct Deferred<T> {
    tag: fn(Scope) -> Barrier,
    /// A scope has an entry exactly while its barrier is in progress.
    rounds: SortedMap<Scope, Round<T>>,
}

#[derive(Debug)]
struct Round<T> {
    /// Requests that arrived before the current barrier started.
    waiting: Vec<Entry<T>>,
    /// Requests that need the next barrier.
    queued: Vec<Entry<T>>,
}

#[derive(Debug)]
struct Entry<T> {
    id: RequestId,
    topic: Option<TopicName>,
    arrived_at: Instant,
    request: T,
}

impl<T> Deferred<T> {
    pub(crate) fn new(tag: fn(Scope) -> Barrier) -> Self {
        Self { tag, rounds: SortedMap::new() }
    }

    /// Holds a request until the next barrier. Returns `false` if too many are waiting.
    #[must_use]
    pub(crate) fn defer(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        needs: Freshness<'_>,
        request: T,
    ) -> bool {
        let sizes = self.rounds.values().map(|round| round.waiting.len() + round.queued.len());
        if sizes.sum::<usize>() >= limits::PENDING_FETCHES_MAX {
            return false;
        }
        let (topic, cluster, all_vnodes) = match needs {
            Freshness::Topic(topic) => (topic, false, false),
            Freshness::ClusterAndTopic(topic) => (topic, true, false),
            Freshness::Cluster => (None, true, false),
            Freshness::Vnode(_) => (None, false, false),
            Freshness::CompleteVnodes => (None, false, true),
            Freshness::Everything => (None, true, true),
        };
        let topic = topic.and_then(|name| TopicName::new(name).ok());
        let vnode = match needs {
            Freshness::Vnode(vnode) => Some(vnode),
            _ => topic.as_ref().map(|name| ctx.meta.vnode_for_name(name)),
        };
        let skips_partial = matches!(needs, Freshness::CompleteVnodes);
        let scope = Scope { vnode, cluster, all_vnodes, skips_partial, is_repeated: false };
        probe!("read: a deferred request waits for the next barrier", self.rounds.contains_key(&scope));
        self.enqueue(ctx, scope, Entry { id, topic, arrived_at: ctx.rt.now, request });
        true
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = (&RequestId, &T)> {
        let entries = self.rounds.values().flat_map(|round| round.waiting.iter().chain(&round.queued));
        entries.map(|entry| (&entry.id, &entry.request))
    }

    fn enqueue(&mut self, ctx: &mut Context, scope: Scope, entry: Entry<T>) {
        match self.rounds.get_mut(&scope) {
            Some(round) => round.queued.push(entry),
            None => self.start(ctx, scope, vec![entry]),
        }
    }

    fn start(&mut self, ctx: &mut Context, scope: Scope, waiting: Vec<Entry<T>>) {
        self.rounds.insert(scope, Round { waiting, queued: Vec::new() });
        let tag = (self.tag)(scope);
        if let Some(vnode) = scope.vnode.filter(|_| scope.is_repeated) {
            ctx.rt.after(REPEAT_DELAY, MetadataTimer::StartBarrier(tag, vnode));
            return;
        }
        let mut all = if scope.all_vnodes { ctx.meta.all_vnodes() } else { Vec::new() };
        all.retain(|vnode| !(scope.skips_partial && ctx.meta.is_partial(*vnode)));
        let groups = scope.vnode.into_iter().chain(all).chain(scope.cluster.then_some(CLUSTER));
        ctx.barriers.start(&mut ctx.rt, tag, groups);
    }

    /// Returns the requests that need wait no longer, each with whether its metadata is now up to date.
    pub(crate) fn on_barrier(
        &mut self,
        ctx: &mut Context,
        scope: Scope,
        confirmed: bool,
    ) -> Vec<(RequestId, T, bool)> {
        let Round { waiting, queued } = self.rounds.remove(&scope).expect("a barrier has a round");
        if !queued.is_empty() {
            self.start(ctx, scope, queued);
        }
        let timeout = barriers::timeout((self.tag)(scope));
        let mut finished = Vec::new();
        for entry in waiting {
            let coverage = match scope.vnode.zip(entry.topic.as_ref()) {
                Some((vnode, name)) if !scope.cluster => ctx.meta.barrier_coverage(vnode, name),
                _ => Coverage::Covered,
            };
            let may_repeat = confirmed && ctx.rt.now.since(entry.arrived_at) < timeout;
            match coverage {
                Coverage::Moving { next } if may_repeat => {
                    self.enqueue(ctx, Scope { vnode: Some(next), is_repeated: true, ..scope }, entry);
                }
                _ => finished.push((entry.id, entry.request, confirmed && coverage == Coverage::Covered)),
            }
        }
        finished
    }

    /// Drops the requests of a closed connection.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        for round in self.rounds.values_mut() {
            round.waiting.retain(|entry| entry.id.connection != connection);
            round.queued.retain(|entry| entry.id.connection != connection);
        }
    }
}
