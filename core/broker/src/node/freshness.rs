//! Holds a request until this node has the fresh metadata that the request declares.

use types::GroupName;
use wire::Reason;

use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::Request as KafkaRequest;
use crate::api::needs::Metadata;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::context::Context;
use crate::deferred::{Deferred, Freshness};
use crate::groups::{self, GroupKey};
use crate::runtime::tags::Barrier;

/// The requests that wait for a read barrier.
#[derive(Debug)]
pub(super) struct Waiting {
    /// These fail if their barrier does.
    pub(super) required: Deferred<(Session, Request)>,
    /// These run even if their barrier fails.
    pub(super) reported: Deferred<(Session, Request)>,
}

impl Waiting {
    pub(super) fn new() -> Self {
        Self { required: Deferred::new(Barrier::DeferredAdmin), reported: Deferred::new(Barrier::Report) }
    }

    /// Keeps a copy of the request if it needs a barrier, and returns whether it does.
    pub(super) fn hold(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        request: &Request,
    ) -> Result<bool, Reason> {
        if is_for_imported_records(request) {
            return Ok(false);
        }
        let needs = request.needs();
        let (queue, barrier) = if let Some(barrier) = barrier(ctx, needs.fresh, needs.topic.name()) {
            (&mut self.required, barrier)
        } else if let Some(barrier) = barrier(ctx, needs.reported, needs.topic.name()) {
            (&mut self.reported, barrier)
        } else {
            return Ok(false);
        };
        let has_room = queue.defer(ctx, id, barrier, (session.clone(), request.clone()));
        if has_room { Ok(true) } else { Err(Reason::Overloaded) }
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = (&RequestId, &Session, &Request)> {
        let all = self.required.requests().chain(self.reported.requests());
        all.map(|(id, (session, request))| (id, session, request))
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.required.forget(connection);
        self.reported.forget(connection);
    }
}

/// All requests of an import declare a fresh topic, but only those that change metadata wait for it here.
fn is_for_imported_records(request: &Request) -> bool {
    let Request::Kafka(request) = request else { return false };
    matches!(&**request, KafkaRequest::Import(import) if !import.is_administrative())
}

/// The barrier after which the request runs even if it fails.
pub(super) fn reported<'a>(ctx: &Context, request: &'a Request) -> Option<Freshness<'a>> {
    let needs = request.needs();
    barrier(ctx, needs.reported, needs.topic.name())
}

fn barrier<'a>(ctx: &Context, metadata: Metadata<'_>, topic: &'a [u8]) -> Option<Freshness<'a>> {
    let meta = &ctx.meta;
    let of_topic = Freshness::Topic(Some(topic));
    let id = || meta.topic_and_only_range(topic).map(|(id, _)| id);
    match metadata {
        Metadata::Nothing => None,
        Metadata::Cluster => Some(Freshness::Cluster),
        Metadata::UnknownUser(user) => {
            meta.cluster().user(str::from_utf8(user).ok()?).is_none().then_some(Freshness::Cluster)
        }
        Metadata::Topic => Some(of_topic),
        Metadata::ClusterAndTopic => Some(Freshness::ClusterAndTopic(Some(topic))),
        Metadata::KnownTopic => id().and(Some(of_topic)),
        Metadata::FixedTopic => meta.resolve(id()?).ok()?.is_fixed().then_some(of_topic),
        Metadata::UnknownGroup(group) => {
            let key = GroupKey { topic: id()?, group: GroupName::new(group).ok()? };
            (!groups::has_positions(ctx, &key)).then_some(of_topic)
        }
        Metadata::SegmentCopies(segment) if meta.cluster().tier().location().is_some() => {
            Some(meta.owner_of(segment.range.topic).map_or(Freshness::Everything, Freshness::Vnode))
        }
        Metadata::UnknownSegment(segment) | Metadata::SegmentCopies(segment) => {
            (!meta.contains_segment(segment)).then_some(Freshness::Everything)
        }
        Metadata::CompleteVnodes => Some(Freshness::CompleteVnodes),
    }
}
