//! Defers requests that stale local metadata could answer wrongly, such as a cursor that names an unknown
//! range.
//!
//! The node runs a read barrier (Raft ReadIndex) and retries the request once. If the name is still unknown,
//! the request fails.
//!
//! - Only up-to-date metadata can reject a cursor or report that a topic does not exist.
//! - A consumer group's fetch or stream starts at its latest commit, whichever node handled that commit.
//! - Every request gets one reply, which is `unavailable` if a required barrier fails.

use std::collections::BTreeSet;

use types::{Instant, TopicName, VnodeId, limits};
use wire::Reason;

use crate::api::action::Reply;
use crate::api::event::{Commit, ConnectionId, Fetch, PolicyRequest, RequestId};
use crate::auth::Session;
use crate::metadata::BarrierPurpose;
use crate::node::Node;

/// Requests waiting for a read barrier.
#[derive(Debug, Default)]
pub(crate) struct StaleMetadataWait {
    /// Requests that arrived before the current barrier started.
    waiting: Vec<(RequestId, DeferredRequest)>,
    /// The Raft groups that the current barrier covers.
    groups: BTreeSet<VnodeId>,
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
    Policies(Session, PolicyRequest),
}

impl DeferredRequest {
    /// The Raft groups whose metadata the request depends on.
    fn groups(&self, vnode_of: impl Fn(&TopicName) -> VnodeId) -> Vec<VnodeId> {
        if let Self::Policies(_, request) = self {
            return request.groups(vnode_of);
        }
        self.topic().map(|name| vnode_of(&name)).into_iter().collect()
    }

    /// The topic that the request reads or commits to.
    fn topic(&self) -> Option<TopicName> {
        let name = match self {
            Self::Fetch(request, _) | Self::GroupFetch(request, _) => &request.topic,
            Self::Stream(topic) => topic,
            Self::Commit(_, request) => &request.topic,
            Self::Policies(..) => &None,
        };
        TopicName::new(name.as_deref()?).ok()
    }
}

impl StaleMetadataWait {
    /// Drops the requests of a closed connection.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        self.waiting.retain(|(id, _)| id.connection != connection);
        self.queued.retain(|(id, _)| id.connection != connection);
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
        if self.stale_wait.waiting.len() + self.stale_wait.queued.len() >= limits::PENDING_FETCHES_MAX {
            if let DeferredRequest::Stream(_) = deferred {
                return self.end_stream(id, Reason::Overloaded);
            }
            return self.ctx.reply(id, Reply::Failed(Reason::Overloaded));
        }
        self.stale_wait.queued.push((id, deferred));
        if self.stale_wait.waiting.is_empty() {
            self.start_deferred_barrier();
        }
    }

    fn knows_fetch_topic(&mut self, request: &Fetch) -> bool {
        request.topic.as_ref().is_some_and(|name| self.topic_entry(name).is_some())
    }

    fn start_deferred_barrier(&mut self) {
        self.stale_wait.waiting = std::mem::take(&mut self.stale_wait.queued);
        let meta = &self.ctx.meta;
        let groups = self
            .stale_wait
            .waiting
            .iter()
            .flat_map(|(_, deferred)| deferred.groups(|name| meta.vnode_for_name(name)));
        let groups: BTreeSet<VnodeId> = groups.collect();
        self.stale_wait.groups.clone_from(&groups);
        self.ctx.start_read_barrier(BarrierPurpose::StaleMetadata, groups);
    }

    /// Retries the waiting requests. `confirmed` is false if the barrier failed.
    pub(crate) fn on_deferred_barrier(&mut self, confirmed: bool) {
        for (id, deferred) in std::mem::take(&mut self.stale_wait.waiting) {
            // If the local ring was stale, the topic may live in a vnode that the barrier did not cover.
            let is_covered = |name: TopicName| {
                self.stale_wait.groups.iter().any(|group| self.ctx.meta.is_authoritative_for(*group, &name))
            };
            let confirmed = confirmed && deferred.topic().is_none_or(is_covered);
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
                DeferredRequest::Commit(session, request) => {
                    self.commit_with_fresh_metadata(id, &session, &request)
                }
                DeferredRequest::Policies(session, request) => {
                    self.policies_with_fresh_metadata(id, &session, request)
                }
            }
        }
        if !self.stale_wait.queued.is_empty() {
            self.start_deferred_barrier();
        }
    }
}
