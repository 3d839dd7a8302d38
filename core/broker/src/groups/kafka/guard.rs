//! Keeps native and HTTP consumers from moving the offsets of a Kafka group that has members on the topic.
//!
//! Only the group's Kafka coordinator knows those members, so each new stream and each commit waits for an answer to a
//! query that began after it arrived. Requests for one group share a query.
//!
//! Without an answer the request fails as unavailable, because no other node can know that the group has no members. A
//! query outlasts an election, so a failover of that coordinator's vnode only delays native groups.

use std::collections::VecDeque;

use peer::message::group::GroupKey;
use types::TopicId;
use types::collections::SortedMap;

use super::query_kafka_group;
use crate::api::event::RequestId;
use crate::api::kafka::share_groups::SHARE;
use crate::context::Context;
use crate::groups::commit::Error;
use crate::metadata::MetadataError;
use crate::runtime::tags::groups::{KafkaAnswer, KafkaQuery};

#[derive(Debug, Default)]
pub(in crate::groups) struct Guard {
    /// Each has a call in progress.
    queries: SortedMap<GroupKey, Query>,
    pub(in crate::groups) decided: VecDeque<(Guarded, Result<(), Error>)>,
}

#[derive(Debug, Default)]
struct Query {
    waiting: Vec<Guarded>,
    /// Requests that need the next query.
    queued: Vec<Guarded>,
}

/// What waits for a decision.
#[derive(Debug)]
pub(in crate::groups) enum Guarded {
    Stream(RequestId, TopicId),
    Commit(RequestId),
}

impl Guard {
    /// The request appears in [`Self::decided`] once the coordinator has answered, or has failed to.
    pub(in crate::groups) fn check(&mut self, ctx: &mut Context, key: &GroupKey, request: Guarded) {
        match self.queries.get_mut(key) {
            Some(query) => query.queued.push(request),
            None => self.ask(ctx, key, vec![request]),
        }
    }

    fn ask(&mut self, ctx: &mut Context, key: &GroupKey, waiting: Vec<Guarded>) {
        self.queries.insert(key.clone(), Query { waiting, queued: Vec::new() });
        query_kafka_group(ctx, key.clone(), KafkaQuery::Guard);
    }

    pub(super) fn on_answer(&mut self, ctx: &mut Context, key: &GroupKey, answer: &KafkaAnswer) {
        let Query { waiting, queued } = self.queries.remove(key).expect("a query ends once");
        let result = match answer {
            Ok(Some(group)) if group.members.is_empty() => Ok(()),
            Ok(Some(group)) if group.protocol == SHARE => Err(Error::Meta(MetadataError::WrongGroupKind)),
            Ok(Some(_)) => Err(Error::KafkaMembers),
            Ok(None) => Ok(()),
            Err(_) => Err(Error::Meta(MetadataError::Unavailable)),
        };
        self.decided.extend(waiting.into_iter().map(|request| (request, result)));
        if !queued.is_empty() {
            self.ask(ctx, key, queued);
        }
    }
}
