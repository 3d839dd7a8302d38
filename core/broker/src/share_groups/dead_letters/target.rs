//! Appends to a dead-letter topic, with the request that a producer would send to a topic of its kind.
//!
//! A fixed topic gets a Kafka batch, in the partition that Kafka would choose. An elastic one gets a native request,
//! which is routed by key and leaves the topic elastic.

use bytes::Bytes;
use metadata::vnode::Absent;
use types::{TopicId, TopicName};
use wire::{Payload, Reason};

use super::Cause;
use crate::api::kafka::{Exchange, produce};
use crate::api::reply::Reply;
use crate::api::request::{Produce, Request};
use crate::api::session::Session;
use crate::metadata::Catalog;
use crate::payload::{DeadLetterBatch, LetterLimits, MalformedBatch, Routes};
use crate::share_groups::Job;

/// A topic that accepts dead letters.
#[derive(Clone, Debug)]
pub(super) struct Target {
    name: TopicName,
    pub(super) form: Form,
    routes: Routes,
}

/// What a batch depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Form {
    id: TopicId,
    /// `None` for an elastic topic.
    partition_count: Option<u32>,
    pub(super) limits: LetterLimits,
}

impl Form {
    fn of(meta: &Catalog, name: &TopicName, source: TopicId) -> Result<Self, Cause> {
        let topic = meta.resolve_for_kafka(name).map_err(|absent| match absent {
            Absent::Gone => Cause::NoTarget,
            Absent::NotLoaded => Cause::Unavailable(Reason::Unavailable),
        })?;
        if topic.id() == source {
            return Err(Cause::SameTopic);
        }
        let config = meta.config(topic.id());
        if !config.accepts_dead_letters {
            return Err(Cause::NotEnabled);
        }
        Ok(Self {
            id: topic.id(),
            partition_count: topic.is_fixed().then_some(topic.partition_count() as u32),
            limits: LetterLimits {
                batch_bytes_max: config.message_bytes_max,
                record_bytes_max: config.record_bytes_max,
                compression: config.compression,
                is_compacted: topic.settings.is_compacted(),
            },
        })
    }
}

impl Target {
    /// Loads the topic, if the session may produce to it.
    pub(super) async fn open(
        job: &Job,
        session: Session,
        name: TopicName,
        source: TopicId,
    ) -> Result<Self, Cause> {
        let check = Request::CheckProduce { topic: Some(bytes_of(&name)), is_kafka: false };
        let routes = match job.request(session, check).await.map_err(cause_of)? {
            Reply::Routes(routes) => routes,
            _ => Routes::default(),
        };
        job.with(move |ctx| Ok(Self { form: Form::of(&ctx.meta, &name, source)?, name, routes })).await
    }

    /// The time that this takes grows with the batch.
    pub(super) fn request(
        &self,
        source_partition: u32,
        letters: DeadLetterBatch,
    ) -> Result<Request, MalformedBatch> {
        let Some(partition_count) = self.form.partition_count else {
            let count = letters.count();
            let mut request = Produce::new(Some(bytes_of(&self.name)), letters.into_native()?, count);
            request.prepare(&self.routes).map_err(|_| MalformedBatch)?;
            return Ok(Request::Produce(request));
        };
        let mut batch = letters.into_kafka(self.form.limits)?;
        batch.topic = Some(self.form.id);
        let batches = vec![(source_partition % partition_count, batch)];
        Ok(produce::Request::Append { topic: self.name.clone(), batches }.into())
    }

    /// Succeeds once the records of a [`request`](Self::request) are durable.
    pub(super) async fn append(
        self,
        job: &Job,
        session: Session,
        request: Request,
        source: TopicId,
    ) -> Result<(), Cause> {
        // The job may have waited long since it opened the topic.
        let name = self.name;
        if job.with(move |ctx| Form::of(&ctx.meta, &name, source)).await? != self.form {
            return Err(Cause::Unconfirmed);
        }
        match job.request(session, request).await.map_err(cause_of)? {
            Reply::Ok(Payload::Stored(_)) => Ok(()),
            reply => kafka_result(reply),
        }
    }
}

fn kafka_result(reply: Reply) -> Result<(), Cause> {
    let result = match produce::Request::reply(reply) {
        Some(produce::Reply::Appended(results)) => results.first().copied(),
        _ => None,
    };
    match result {
        Some(Ok(_)) => Ok(()),
        Some(Err(produce::Error::Transient(reason) | produce::Error::Unknown(reason))) => {
            Err(Cause::Unavailable(reason))
        }
        Some(Err(error)) => Err(Cause::Refused(error.to_string())),
        None => Err(Cause::Unavailable(Reason::InternalError)),
    }
}

fn cause_of(reason: Reason) -> Cause {
    match reason {
        Reason::PermissionDenied => Cause::TargetDenied,
        Reason::NoSuchTopic => Cause::NoTarget,
        _ if !reason.is_retriable() => Cause::Refused(reason.as_str().to_owned()),
        _ => Cause::Unavailable(reason),
    }
}

fn bytes_of(name: &TopicName) -> Bytes {
    Bytes::copy_from_slice(name.as_str().as_bytes())
}
