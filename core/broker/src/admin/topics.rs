//! Creates, seals and deletes topics.
//!
//! An invalid keyspace width falls back to the default instead of failing, because existing clients send
//! arbitrary values.

use bytes::Bytes;
use metadata::vnode::Removed;
use types::keyspace::{KeyHash, Keyspace};
use types::{RangeId, RangeSeq, TopicId, TopicName};
use wire::Reason;

use crate::api::action::{LogEvent, Reply};
use crate::api::event::RequestId;
use crate::auth::{Operation, Role, Session};
use crate::metadata::MetadataError;
use crate::node::Node;
use crate::write::produce;

impl Node {
    /// Proposes a new topic. The reply follows when the proposal completes.
    pub(crate) fn create_topic(&mut self, id: RequestId, session: &Session, topic: Option<&Bytes>, bits: u8) {
        let name = topic.map(|name| &name[..]).unwrap_or_default();
        if !self.is_authorized(session, Operation::Produce, name) && !self.has_role(session, Role::Operator) {
            return self.ctx.reply(id, Reply::Failed(Reason::PermissionDenied));
        }
        let Some(Ok(name)) = topic.map(|name| TopicName::new(name)) else {
            return self.ctx.reply(id, Reply::Failed(Reason::InvalidTopicName));
        };
        if !self.admit_topic(session, &name) {
            return self.ctx.reply(id, Reply::Failed(Reason::TooManyTopics));
        }
        let keyspace = Keyspace::requested(bits)
            .or_else(|| Keyspace::from_bits(Keyspace::DEFAULT_BITS))
            .expect("the default width is allowed");
        // Zero is reserved for cursors of topics that do not exist yet (`Cursor::for_missing_topic`).
        let topic = TopicId(self.ctx.rng.u128().max(1));
        self.ctx.create_topic(id, name, topic, keyspace, KeyHash::Xxh32);
    }

    /// Whether there is memory for the topic. The last quarter of the limit is rationed, except to operators.
    fn admit_topic(&mut self, session: &Session, name: &TopicName) -> bool {
        let (count, max) = (self.ctx.meta.topic_count(), self.ctx.config.budget.topics);
        if count < max / 4 * 3 || self.topic(&name.as_str().to_owned().into()).is_some() {
            return true;
        }
        count < max
            && (self.has_role(session, Role::Operator)
                || self.topic_reserve.take(&session.user, name, self.ctx.now))
    }

    pub(crate) fn on_topic_created(
        &mut self,
        id: RequestId,
        name: &TopicName,
        result: Result<RangeId, MetadataError>,
    ) {
        match result {
            Ok(range) => {
                self.ctx.log(LogEvent::TopicCreated { topic: name.as_str().to_owned(), range });
                self.ctx.reply(id, Reply::Created);
                // A consumer may already be waiting for this topic.
                self.wake_readers(name.as_str().as_bytes(), None);
            }
            Err(error) => self.ctx.reply(id, Reply::Failed(reason(error))),
        }
    }

    /// Proposes closing a topic to writes. The reply follows when the proposal completes.
    pub(crate) fn seal_topic(&mut self, id: RequestId, session: &Session, topic: Option<&Bytes>) {
        match self.admin_topic(session, topic) {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok(topic) => self.ctx.seal_topic(id, topic),
        }
    }

    pub(crate) fn on_topic_sealed(
        &mut self,
        id: RequestId,
        topic: TopicId,
        result: Result<(), MetadataError>,
    ) {
        if let Err(error) = result {
            return self.ctx.reply(id, Reply::Failed(reason(error)));
        }
        if let Some(name) = self.topic_name(topic) {
            self.ctx.log(LogEvent::TopicSealed { topic: String::from_utf8_lossy(&name).into_owned() });
        }
        for range in self.local_ranges_of(topic) {
            self.retire_range(range);
        }
        self.ctx.reply(id, Reply::Done);
    }

    /// Proposes deleting a topic. The reply follows when the proposal completes.
    pub(crate) fn delete_topic(&mut self, id: RequestId, session: &Session, topic: Option<&Bytes>) {
        let found = self.admin_topic(session, topic);
        let named =
            found.map(|id| self.ctx.meta.state_for(id).topic(id).map(|topic| (id, topic.name.clone())));
        match named {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok(None) => self.ctx.reply(id, Reply::Failed(Reason::NoSuchTopic)),
            Ok(Some((topic, name))) => self.ctx.delete_topic(id, topic, name),
        }
    }

    /// Replies to a deletion and, on success, removes the topic's local replicas and state.
    pub(crate) fn on_topic_deleted(
        &mut self,
        id: RequestId,
        topic: TopicId,
        name: &TopicName,
        result: Result<Vec<Removed>, MetadataError>,
    ) {
        let removed = match result {
            Ok(removed) => removed,
            Err(error) => return self.ctx.reply(id, Reply::Failed(reason(error))),
        };
        self.topics.remove(name.as_str().as_bytes());
        let event = LogEvent::TopicDeleted { topic: name.as_str().to_owned(), segments: removed.len() };
        self.ctx.log(event);
        for Removed { segment, .. } in removed {
            self.remove_replica(segment);
        }
        self.drop_topic(topic);
        self.ctx.reply(id, Reply::Done);
        self.end_streams_of(topic);
        self.wake_readers(name.as_str().as_bytes(), None);
    }

    /// Drops the in-memory state of a deleted topic.
    pub(crate) fn drop_topic(&mut self, topic: TopicId) {
        for range in self.local_ranges_of(topic) {
            self.forget_range(range);
        }
        self.keyless_rotation.remove(&topic);
        self.drop_topic_watermarks(topic);
        self.remove_topic_groups(topic);
        self.forget_retention(topic);
        self.lags.remove_topic(topic);
        self.auto_split.forget_topic(topic);
    }

    /// Drops the write state of a deleted topic's range and fails its requests.
    fn forget_range(&mut self, id: RangeId) {
        self.release_recovery_slot(id);
        self.stale.remove(&id);
        self.blocked.remove(&id);
        self.fail_waiting(id, produce::Error::NoSuchTopic);
        let Some(range) = self.ranges.remove(&id) else { return };
        // Later store replies find no range and are ignored.
        for append in range.into_in_flight() {
            self.complete_sub_batch(append.requester, append.bytes, Err(produce::Error::NoSuchTopic));
            for duplicate in append.duplicates {
                self.complete_sub_batch(
                    duplicate.requester,
                    duplicate.bytes(),
                    Err(produce::Error::NoSuchTopic),
                );
            }
        }
    }

    /// The topic's ranges for which this node has write state.
    pub(crate) fn local_ranges_of(&self, topic: TopicId) -> Vec<RangeId> {
        let all = RangeId { topic, seq: RangeSeq(0) }..=RangeId { topic, seq: RangeSeq(u64::MAX) };
        self.ranges.range(all).map(|(id, _)| *id).collect()
    }

    /// Resolves a topic name for a request that requires the admin permission or the operator role.
    pub(crate) fn admin_topic(
        &mut self,
        session: &Session,
        topic: Option<&Bytes>,
    ) -> Result<TopicId, Reason> {
        if !self.has_role(session, Role::Operator) {
            return Err(Reason::PermissionDenied);
        }
        topic.and_then(|name| self.topic(name)).ok_or(Reason::NoSuchTopic)
    }

    /// The topic's name, in the form that long polls are indexed by.
    pub(crate) fn topic_name(&self, topic: TopicId) -> Option<Bytes> {
        let topic = self.ctx.meta.state_for(topic).topic(topic)?;
        Some(Bytes::copy_from_slice(topic.name.as_str().as_bytes()))
    }
}

fn reason(error: MetadataError) -> Reason {
    match error {
        MetadataError::AlreadyExists => Reason::AlreadyExists,
        MetadataError::InvalidTopicName => Reason::InvalidTopicName,
        MetadataError::NoSuchTopic => Reason::NoSuchTopic,
        MetadataError::Unknown => Reason::Timeout,
        MetadataError::Unavailable => Reason::Unavailable,
        MetadataError::Migrating => Reason::Migrating,
        MetadataError::Sealed
        | MetadataError::NoSuchRange
        | MetadataError::CannotSplit
        | MetadataError::NotBuddies
        | MetadataError::InsufficientDomains
        | MetadataError::TooManyRanges
        | MetadataError::TooManyGroups
        | MetadataError::Refused => Reason::InternalError,
    }
}
