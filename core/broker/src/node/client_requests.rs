//! Dispatches each client request to the module that handles it.

#![warn(clippy::wildcard_enum_match_arm, reason = "every request needs a handler")]

use types::limits::SHARED_PUSH_BYTES_MAX;
use wire::Reason;

use crate::api::action::Reply;
use crate::api::event::{AdminRequest, Request, RequestId};
use crate::auth::Session;
use crate::metadata::stale_wait::DeferredRequest;
use crate::node::Node;

impl Node {
    pub(crate) fn on_client_request(&mut self, id: RequestId, session: &Session, request: Request) {
        if !self.is_serving() || self.needs_unavailable_vnode(session, &request) {
            return self.ctx.reply(id, Reply::Failed(Reason::Unavailable));
        }
        match request {
            Request::CreateTopic { topic, keyspace_bits } => {
                self.create_topic(id, session, topic.as_ref(), keyspace_bits);
            }
            Request::Produce(request) => self.produce(id, session, request),
            Request::NewProducer { topic } => self.new_producer(id, session, topic.as_ref()),
            Request::Routes { topic } => self.on_routes_request(id, session, topic.as_ref()),
            Request::Fetch(request) => self.fetch(id, session, request),
            Request::Commit(request) => self.commit(id, session, &request),
            Request::LeaveGroup(consumer) => self.leave_group(id, session, &consumer),
            Request::Subscribe(request) => self.subscribe(id, session, request, usize::MAX),
            Request::OpenStream(request) => self.subscribe(id, session, request, SHARED_PUSH_BYTES_MAX),
            Request::AckStream { stream, cursor, count } => {
                self.ack_stream(id, stream, cursor.as_ref(), count)
            }
            Request::CloseStream { stream } => self.close_stream(id, stream),
            Request::StreamAck(request) => self.ack_sole_stream(id, &request),
            Request::Admin(request) if self.needs_fresh_groups(&request) => {
                self.defer_until_fresh(id, DeferredRequest::Group(session.clone(), request));
            }
            Request::Admin(request) => self.on_admin_request(id, session, &request),
            Request::Users(request) => self.handle_user_request(id, session, request),
            Request::Cluster(request) => self.handle_cluster_request(id, session, &request),
            Request::Backup(request) => crate::admin::backup::on_request(self, id, session, request),
            Request::Policies(request) => self.on_policy_request(id, session, request),
        }
    }

    pub(crate) fn on_admin_request(&mut self, id: RequestId, session: &Session, request: &AdminRequest) {
        match request {
            AdminRequest::ListTopics { prefix, after, max } => {
                self.list_topics(id, session, prefix.as_ref(), after.as_ref(), *max);
            }
            AdminRequest::DescribeTopic { topic, from_range, max } => {
                self.describe_topic(id, session, topic.as_ref(), *from_range, *max);
            }
            AdminRequest::SealTopic { topic } => self.seal_topic(id, session, topic.as_ref()),
            AdminRequest::DeleteTopic { topic } => self.delete_topic(id, session, topic.as_ref()),
            AdminRequest::SplitRange { topic, range } => {
                self.split_range(id, session, topic.as_ref(), *range)
            }
            AdminRequest::MergeRanges { topic, a, b } => {
                self.merge_ranges(id, session, topic.as_ref(), [*a, *b])
            }
            AdminRequest::Layout { topic } => self.describe_layout(id, session, topic.as_ref()),
            AdminRequest::SeekTime { topic, at_ms } => self.seek_time(id, session, topic.as_ref(), *at_ms),
            AdminRequest::ListGroups { topic, after, max } => {
                self.list_groups(id, session, topic.as_ref(), after.as_ref(), *max);
            }
            AdminRequest::ResetGroup(request) => self.reset_group(id, session, request),
            AdminRequest::CreateGroup(request) => self.create_group(id, session, request),
            AdminRequest::DeleteGroup { topic, group } => {
                self.delete_group(id, session, (topic.as_ref(), group.as_ref()));
            }
            AdminRequest::GroupLag { topic, group, from_range, max } => {
                self.group_lag(id, session, (topic.as_ref(), group.as_ref()), (*from_range, *max));
            }
            AdminRequest::DescribeGroup { topic, group } => {
                self.describe_group(id, session, topic.as_ref(), group.as_ref());
            }
        }
    }
}
