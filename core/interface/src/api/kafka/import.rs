//! The native operations that import a Kafka topic. They address partitions, and so run as Kafka's requests do.

use types::TopicName;
use wire::import::{Append, Response, SOURCE_BYTES_MAX, Step, Target};
use wire::{Payload, Reason};

use super::fetch::{self, Error};
use super::{Access, Metadata, Needs};
use crate::payload::ImportedFrames;

#[derive(Clone, Debug)]
pub struct Request {
    pub topic: TopicName,
    pub source: String,
    pub op: Op,
}

#[derive(Clone, Debug)]
pub enum Op {
    Step(Step),
    Append(u32, ImportedFrames),
}

/// There is none of its own: a step gets a native reply, or that of the Kafka request that it runs as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {}

impl Request {
    pub fn new(Target { topic, source }: Target, op: Op) -> Result<Self, Reason> {
        if !types::name::is_printable(source.as_bytes(), SOURCE_BYTES_MAX) {
            return Err(Reason::MalformedRequest);
        }
        Ok(Self { topic: TopicName::new(&topic).map_err(|_| Reason::InvalidTopicName)?, source, op })
    }

    pub fn append(Append { target, partition, offsets, batches }: Append) -> Result<Self, Reason> {
        let frames = ImportedFrames::new(offsets, &batches).map_err(|_| Reason::InvalidBatch)?;
        Self::new(target, Op::Append(partition, frames))
    }

    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        let needs = Needs::topic(&self.topic, Access::Superuser);
        // A group's config is left out if the cluster seems to have it.
        let configures_group = matches!(self.op, Op::Step(Step::ConfigureGroup { .. }));
        Needs {
            leader: matches!(self.op, Op::Step(_)),
            importing: Some(&self.source),
            fresh: if configures_group { Metadata::ClusterAndTopic } else { Metadata::Topic },
            ..needs
        }
    }

    /// Whether the request only changes metadata.
    pub fn is_administrative(&self) -> bool {
        matches!(
            self.op,
            Op::Step(
                Step::Create { .. }
                    | Step::SetOffsets { .. }
                    | Step::SetShareStarts { .. }
                    | Step::SetShareProgress { .. }
                    | Step::ConfigureGroup { .. }
                    | Step::Finish
                    | Step::ForceFinish
                    | Step::Jump { .. }
                    | Step::Grow { .. }
                    | Step::Report { .. }
                    | Step::AddRules { .. }
                    | Step::RemoveRules { .. }
            )
        )
    }
}

/// The native response to a step that has run as a Kafka request.
pub fn payload(reply: super::Reply) -> Result<Payload, Reason> {
    let reason = |error| match error {
        Error::NoSuchPartition => Reason::NoSuchRange,
        Error::OutOfRange => Reason::PositionBeyondEnd,
        Error::Storage => Reason::Storage,
        Error::Lost => Reason::DataLoss,
        Error::Denied | Error::NotDeletable => Reason::PermissionDenied,
        Error::Unavailable | Error::Unresolved | Error::Split => Reason::Unavailable,
    };
    Ok(Payload::Import(match reply {
        super::Reply::Fetch(fetch::Reply::Offsets { results, .. }) => {
            let offsets = results.into_iter().map(|it| Ok(it?.ok_or(Error::Unavailable)?.offset));
            Response::Offsets(offsets.collect::<Result<_, Error>>().map_err(reason)?)
        }
        super::Reply::Fetch(fetch::Reply::Fetched(mut fetched)) => {
            let data = fetched.partitions.pop().ok_or(Reason::InternalError)?.map_err(reason)?;
            let served = data.frames.serve(true).map_err(|_| Reason::Storage)?;
            Response::Batches { next: data.next, batches: served.parts.concat().into() }
        }
        _ => return Err(Reason::InternalError),
    }))
}
