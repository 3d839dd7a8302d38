//! Keeps native and HTTP consumers from moving the offsets of a Kafka group that has members on the topic.
//!
//! Only the group's Kafka coordinator knows those members, so each new stream and each commit waits for an answer to a
//! query that began after it arrived. Requests for one group share a query.
//!
//! An outage of that coordinator's vnode must not stop the native groups whose names merely hash to it. Without an
//! answer, a request therefore passes if the group has passed recently, or if no Kafka client has committed to it.

use std::collections::VecDeque;
use std::time::Duration;

use peer::message::group::GroupKey;
use types::collections::SortedMap;
use types::{Instant, TopicId};

use super::query_kafka_group;
use crate::api::event::RequestId;
use crate::api::kafka::share_groups::SHARE;
use crate::context::Context;
use crate::groups::commit::Error;
use crate::metadata::{Catalog, MetadataError};
use crate::runtime::tags::groups::{KafkaAnswer, KafkaQuery};

/// How long after its last request a group that has passed still counts as running natively.
const PASS_TTL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(in crate::groups) struct Guard {
    /// Each has a call in progress.
    queries: SortedMap<GroupKey, Query>,
    passed_at: SortedMap<GroupKey, Instant>,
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
            Err(_) if self.passed_at.contains_key(key) || has_no_kafka_commit(&ctx.meta, key) => Ok(()),
            Err(_) => Err(Error::Meta(MetadataError::Unavailable)),
        };
        if result.is_ok() {
            self.passed_at.insert(key.clone(), ctx.rt.now);
        } else {
            self.passed_at.remove(key);
        }
        self.decided.extend(waiting.into_iter().map(|request| (request, result)));
        if !queued.is_empty() {
            self.ask(ctx, key, queued);
        }
    }

    pub(in crate::groups) fn forget_idle_groups(&mut self, now: Instant) {
        self.passed_at.retain(|_, at| now.since(*at) < PASS_TTL);
    }
}

/// `false` also if this node does not store the group's positions.
fn has_no_kafka_commit(meta: &Catalog, key: &GroupKey) -> bool {
    meta.holds_positions(key.topic)
        && meta.resolve(key.topic).is_ok_and(|topic| !topic.has_kafka_commit(&key.group))
}
