//! Routes each request of a client to the file that owns its subject. Decides nothing.

use types::limits::SHARED_PUSH_BYTES_MAX;
use wire::Reason;

use crate::action::Reply;
use crate::auth::Session;
use crate::event::{Admin, Request, RequestId};
use crate::node::Node;

impl Node {
    pub(crate) fn request(&mut self, id: RequestId, session: &Session, request: Request) {
        if !self.serves() {
            return self.core.reply(id, Reply::Failed(Reason::Unavailable));
        }
        match request {
            Request::CreateTopic { topic, keyspace_bits } => {
                self.create_topic(id, session, topic.as_ref(), keyspace_bits);
            }
            Request::Produce(request) => self.produce(id, session, request),
            Request::NewProducer { topic } => self.new_producer(id, session, topic.as_ref()),
            Request::Routes { topic } => self.routes(id, session, topic.as_ref()),
            Request::Fetch(request) => self.fetch(id, session, request),
            Request::Commit(request) => self.commit(id, session, &request),
            Request::LeaveGroup(who) => self.leave_group(id, session, &who),
            Request::Subscribe(request) => self.subscribe(id, session, request, usize::MAX),
            Request::OpenStream(request) => self.subscribe(id, session, request, SHARED_PUSH_BYTES_MAX),
            Request::AckStream { stream, cursor, count } => {
                self.ack_stream(id, stream, cursor.as_ref(), count)
            }
            Request::CloseStream { stream } => self.close_stream(id, stream),
            Request::StreamAck(request) => self.stream_ack(id, &request),
            Request::Admin(request) => self.admin(id, session, &request),
            Request::Users(request) => self.users(id, session, request),
            Request::Cluster(request) => self.of_cluster(id, session, &request),
            Request::Policies(request) => self.policies(id, session, request),
        }
    }

    fn admin(&mut self, id: RequestId, session: &Session, request: &Admin) {
        match request {
            Admin::ListTopics { prefix, after, max } => {
                self.list_topics(id, session, prefix.as_ref(), after.as_ref(), *max);
            }
            Admin::DescribeTopic { topic, from_range, max } => {
                self.describe_topic(id, session, topic.as_ref(), *from_range, *max);
            }
            Admin::SealTopic { topic } => self.seal_topic(id, session, topic.as_ref()),
            Admin::DeleteTopic { topic } => self.delete_topic(id, session, topic.as_ref()),
            Admin::SplitRange { topic, range } => self.split_range(id, session, topic.as_ref(), *range),
            Admin::MergeRanges { topic, a, b } => self.merge_ranges(id, session, topic.as_ref(), [*a, *b]),
            Admin::SeekTime { topic, at_ms } => self.seek_time(id, session, topic.as_ref(), *at_ms),
            Admin::ListGroups { topic, after, max } => {
                self.list_groups(id, session, topic.as_ref(), after.as_ref(), *max);
            }
            Admin::MoveGroup(request) => self.move_group(id, session, request),
            Admin::DeleteGroup { topic, group, force } => {
                self.delete_group(id, session, (topic.as_ref(), group.as_ref()), *force);
            }
            Admin::GroupLag { topic, group, from_range, max } => {
                self.group_lag(id, session, (topic.as_ref(), group.as_ref()), (*from_range, *max));
            }
            Admin::DescribeGroup { topic, group } => {
                self.describe_group(id, session, topic.as_ref(), group.as_ref());
            }
        }
    }
}
