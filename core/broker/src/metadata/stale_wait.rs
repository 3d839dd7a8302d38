//! Defers requests that stale local metadata could answer wrongly, such as a cursor that names an unknown
//! range.
//!
//! The node runs a read barrier (Raft ReadIndex) and retries the request once. If the name is still unknown,
//! the request fails.
//!
//! - Only up-to-date metadata can reject a cursor or report that a topic does not exist.
//! - A consumer group's fetch or stream starts at its latest commit, whichever node handled that commit.
//! - Every request gets one reply, which is `unavailable` if a required barrier fails.
//! - Requests share a barrier only if they need the same Raft groups, so no vnode delays another.

use std::collections::BTreeMap;

use types::{Instant, TopicName, VnodeId, limits};
use wire::Reason;

use crate::api::action::Reply;
use crate::api::event::{Commit, ConnectionId, Fetch, PolicyRequest, RequestId};
use crate::auth::Session;
use crate::metadata::{BarrierPurpose, CLUSTER};
use crate::node::Node;

/// Requests waiting for a read barrier.
#[derive(Debug, Default)]
pub(crate) struct StaleMetadataWait {
    /// A scope has an entry exactly while its barrier is in progress.
    rounds: BTreeMap<Scope, Round>,
}

/// The Raft groups whose metadata a request depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope {
    vnode: Option<VnodeId>,
    cluster: bool,
    all_vnodes: bool,
}

#[derive(Debug)]
struct Round {
    /// Requests that arrived before the current barrier started.
    waiting: Vec<(RequestId, DeferredRequest)>,
    /// Requests that arrived during the current barrier and need the next one.
    queued: Vec<(RequestId, DeferredRequest)>,
}

/// A request to retry after a read barrier.
#[derive(Debug)]
pub(crate) enum DeferredRequest {
    /// A fetch and its deadline.
    Fetch(Fetch, Instant),
    /// A fetch from a group's committed positions. If the barrier fails, it uses the locally known positions,
    /// which may redeliver records but never skips any.
    GroupFetch(Fetch, Instant),
    /// A stream on this topic. It starts like a `GroupFetch`.
    Stream(wire::Str),
    Commit(Session, Commit),
    /// A request that depends on whether a consumer group exists.
    Group(Session, crate::AdminRequest),
    Backup(wire::backup::Request),
    Policies(Session, PolicyRequest),
}

impl DeferredRequest {
    /// The topic that the request is about.
    fn topic(&self) -> Option<TopicName> {
        let name = match self {
            Self::Fetch(request, _) | Self::GroupFetch(request, _) => &request.topic,
            Self::Stream(topic) => topic,
            Self::Group(_, request) => crate::groups::addressed_group(request)?.0,
            Self::Commit(_, request) => &request.topic,
            Self::Policies(_, PolicyRequest::Bind { topic, .. } | PolicyRequest::Get { topic }) => topic,
            Self::Backup(wire::backup::Request::Export { topic }) => return TopicName::new(topic).ok(),
            Self::Policies(..) | Self::Backup(_) => &None,
        };
        TopicName::new(name.as_deref()?).ok()
    }
}

impl StaleMetadataWait {
    /// Drops the requests of a closed connection.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        for round in self.rounds.values_mut() {
            round.waiting.retain(|(id, _)| id.connection != connection);
            round.queued.retain(|(id, _)| id.connection != connection);
        }
    }
}

impl Node {
    /// Whether the cluster has any other node. Counting nodes would not work: a removed node is not
    /// registered itself, but still receives metadata from the others.
    pub(crate) fn metadata_may_be_stale(&self) -> bool {
        let local = self.ctx.config.node;
        self.ctx.meta.cluster().nodes().any(|(node, _)| node != local)
    }

    /// Retries a request after the next read barrier.
    pub(crate) fn defer_until_fresh(&mut self, id: RequestId, deferred: DeferredRequest) {
        let sizes = self.stale_wait.rounds.values().map(|round| round.waiting.len() + round.queued.len());
        if sizes.sum::<usize>() >= limits::PENDING_FETCHES_MAX {
            if let DeferredRequest::Stream(_) = deferred {
                return self.end_stream(id, Reason::Overloaded);
            }
            return self.ctx.reply(id, Reply::Failed(Reason::Overloaded));
        }
        let vnode = deferred.topic().map(|name| self.ctx.meta.vnode_for_name(&name));
        let all_vnodes = vnode.is_none() && matches!(deferred, DeferredRequest::Backup(_));
        let cluster = all_vnodes || matches!(deferred, DeferredRequest::Policies(..));
        let scope = Scope { vnode, cluster, all_vnodes };
        match self.stale_wait.rounds.get_mut(&scope) {
            Some(round) => round.queued.push((id, deferred)),
            None => self.start_deferred_barrier(scope, vec![(id, deferred)]),
        }
    }

    fn knows_fetch_topic(&mut self, request: &Fetch) -> bool {
        request.topic.as_ref().is_some_and(|name| self.topic_entry(name).is_some())
    }

    fn start_deferred_barrier(&mut self, scope: Scope, waiting: Vec<(RequestId, DeferredRequest)>) {
        self.stale_wait.rounds.insert(scope, Round { waiting, queued: Vec::new() });
        let all = if scope.all_vnodes { self.ctx.meta.all_vnodes() } else { Vec::new() };
        let groups = scope.vnode.into_iter().chain(all).chain(scope.cluster.then_some(CLUSTER));
        self.ctx.start_read_barrier(BarrierPurpose::StaleMetadata(scope), groups);
    }

    /// Retries the waiting requests. `confirmed` is false if the barrier failed.
    pub(crate) fn on_deferred_barrier(&mut self, scope: Scope, confirmed: bool) {
        let Some(Round { waiting, queued }) = self.stale_wait.rounds.remove(&scope) else { return };
        if !queued.is_empty() {
            self.start_deferred_barrier(scope, queued);
        }
        for (id, deferred) in waiting {
            // If the local ring was stale, the topic may live in a vnode that the barrier did not cover.
            let is_covered = |name: TopicName| {
                scope.vnode.is_some_and(|vnode| self.ctx.meta.is_authoritative_for(vnode, &name))
            };
            let is_policy = matches!(deferred, DeferredRequest::Policies(..));
            let confirmed = confirmed && (is_policy || deferred.topic().is_none_or(is_covered));
            match deferred {
                DeferredRequest::GroupFetch(request, deadline)
                    if confirmed || self.knows_fetch_topic(&request) =>
                {
                    self.start_fetch(id, request, deadline, true);
                }
                DeferredRequest::Stream(_) => self.start_stream(id),
                _ if !confirmed => self.ctx.reply(id, Reply::Failed(Reason::Unavailable)),
                DeferredRequest::Fetch(request, deadline)
                | DeferredRequest::GroupFetch(request, deadline) => {
                    self.start_fetch(id, request, deadline, true)
                }
                DeferredRequest::Group(session, request) => self.on_admin_request(id, &session, &request),
                DeferredRequest::Backup(request) => crate::admin::backup::serve(&mut self.ctx, id, request),
                DeferredRequest::Commit(session, request) => {
                    self.commit_with_fresh_metadata(id, &session, &request)
                }
                DeferredRequest::Policies(session, request) => {
                    self.policies_with_fresh_metadata(id, &session, request)
                }
            }
        }
    }
}
