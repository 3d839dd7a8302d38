//! Confines a vnode's outage to its own topics.
//!
//! - A node serves nothing of a vnode that it has not loaded since it started, neither to clients nor to peers.
//! - Of a loaded vnode without a quorum, it serves what needs no leader.

#![warn(clippy::wildcard_enum_match_arm, reason = "every request must say what it needs")]

use bytes::Bytes;
use types::{TopicId, TopicName, VnodeId};

use super::Node;
use super::health::HealthLogEvent;
use crate::api::action::LogEvent;
use crate::api::event::{AdminRequest, ClusterRequest, PolicyRequest, Request};
use crate::auth::Session;
use crate::write::range_writer::WriterState;

/// What a request needs from the vnodes.
enum Need<'a> {
    Nothing,
    /// The local state of the named topic.
    State(&'a Option<Bytes>),
    /// The leader of the named topic's vnode.
    Leader(&'a Option<Bytes>),
    AllStates,
}

impl Node {
    pub(crate) fn serves_topic(&self, topic: TopicId) -> bool {
        self.is_serving() && self.ctx.meta.is_topic_loaded(topic)
    }

    /// Whether the request could only time out or get a wrong answer.
    pub(super) fn needs_unavailable_vnode(&self, session: &Session, request: &Request) -> bool {
        let meta = &self.ctx.meta;
        if meta.are_all_vnodes_available() {
            return false;
        }
        let (topic, needs_leader) = match need_of(request) {
            Need::Nothing => return false,
            Need::AllStates => return !meta.is_fully_loaded(),
            Need::State(topic) => (topic, false),
            Need::Leader(topic) => (topic, true),
        };
        let topic = topic.as_deref().unwrap_or_default();
        let Ok(name) = TopicName::new(topic) else { return false };
        // This node may have missed the vnode's last entries, so it cannot say that a topic does not exist.
        !meta.is_name_loaded(&name)
            || meta.lacks_quorum(meta.vnode_for_name(&name))
                && (needs_leader || meta.topic_by_name(&name).is_none())
                && self.can_access_topic(session, topic)
    }

    pub(super) fn log_partial_start(&mut self) {
        if !self.ctx.meta.is_fully_loaded() {
            let unloaded = self.ctx.meta.unloaded_vnodes().count();
            self.ctx.log(LogEvent::Health(HealthLogEvent::StartedPartially { unloaded }));
        }
    }

    /// Does for a late vnode what the start did for the others.
    pub(super) fn on_vnode_loaded(&mut self, vnode: VnodeId, is_untouched: bool) {
        if !self.is_serving() {
            return;
        }
        // A replica that is being written may rightly be ahead of the local metadata.
        if is_untouched && let Some(reason) = self.check_stale_metadata(Some(vnode)) {
            return self.stop(reason);
        }
        self.ctx.log(LogEvent::Health(HealthLogEvent::VnodeLoaded { vnode }));
        self.mark_stale_segments();
        self.on_snapshot_installed(vnode);
        self.seal_stale_segments();
    }

    /// Queues the seal of each segment that a previous process opened, because a primary never resumes one.
    pub(super) fn mark_stale_segments(&mut self) {
        let (meta, local) = (&self.ctx.meta, self.ctx.config.node);
        let own = meta.active_segments().filter(|(segment, entry, _)| {
            entry.replicas.first() == Some(&local) && meta.is_topic_loaded(segment.range.topic)
        });
        for (segment, base) in own.map(|(segment, entry, _)| (segment, entry.start)).collect::<Vec<_>>() {
            let id = segment.range;
            self.ensure_range(id);
            let floor = self.append_time_floor(id).max(self.ancestor_time_floor(id));
            if let Some(range) = self.ranges.get_mut(&id)
                && matches!(range.state, WriterState::Idle)
            {
                (range.state, range.appended_at) = (WriterState::Stale { segment, base }, floor);
                self.stale.insert(id);
            }
        }
    }
}

fn need_of(request: &Request) -> Need<'_> {
    match request {
        Request::Produce(produce) => Need::State(&produce.topic),
        Request::Fetch(fetch) if fetch.group.is_some() => Need::Leader(&fetch.topic),
        Request::Fetch(fetch) => Need::State(&fetch.topic),
        Request::NewProducer { topic }
        | Request::Routes { topic }
        | Request::Cluster(ClusterRequest::Segments { topic, .. }) => Need::State(topic),
        Request::CreateTopic { topic, .. }
        | Request::Policies(PolicyRequest::Bind { topic, .. } | PolicyRequest::Get { topic }) => {
            Need::Leader(topic)
        }
        Request::Commit(commit) => Need::Leader(&commit.topic),
        Request::LeaveGroup(member) => Need::State(&member.topic),
        Request::Subscribe(stream) | Request::OpenStream(stream) => Need::Leader(&stream.consumer.topic),
        Request::Backup(_) => Need::AllStates,
        Request::Admin(request) => need_of_admin(request),
        Request::StreamAck(_)
        | Request::AckStream { .. }
        | Request::CloseStream { .. }
        | Request::Users(_)
        | Request::Cluster(_)
        | Request::Policies(_) => Need::Nothing,
    }
}

fn need_of_admin(request: &AdminRequest) -> Need<'_> {
    match request {
        AdminRequest::ListTopics { .. } => Need::AllStates,
        AdminRequest::DescribeTopic { topic, .. }
        | AdminRequest::Layout { topic }
        | AdminRequest::ListGroups { topic, .. }
        | AdminRequest::GroupLag { topic, .. } => Need::State(topic),
        AdminRequest::SealTopic { topic }
        | AdminRequest::DeleteTopic { topic }
        | AdminRequest::SplitRange { topic, .. }
        | AdminRequest::MergeRanges { topic, .. }
        | AdminRequest::SeekTime { topic, .. }
        | AdminRequest::DeleteGroup { topic, .. }
        | AdminRequest::DescribeGroup { topic, .. } => Need::Leader(topic),
        AdminRequest::ResetGroup(reset) | AdminRequest::CreateGroup(reset) => Need::Leader(&reset.topic),
    }
}
