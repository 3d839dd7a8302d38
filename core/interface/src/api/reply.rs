//! Replies to clients. The driver turns them into responses, so that decompression, checksums and JSON stay
//! off the node's thread.

use std::sync::Arc;

use bytes::Bytes;
use types::{KeySpan, RecordId, TopicId};
use wire::response::Run;
use wire::{BatchPage, Page, Payload, Reason, Response};

use crate::api::policy::{self, ListedPolicy, TopicPolicy};
use crate::api::request::FetchFormat;
use crate::api::session::Session;
use crate::payload::{BatchSlice, MalformedBatch, Routes};

/// The reply to a [`Request`](crate::Request) or a [`Login`](crate::Login).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A result as the client receives it. Any change that it reports is durable.
    Ok(Payload),
    /// The request was refused or failed. `Reason::effect` tells whether it may have taken effect.
    Failed(Reason),
    /// Records, possibly none.
    Fetched(Fetched),
    /// The stream is open. The client sees only the pushes, not this reply.
    Subscribed,
    /// The positions were committed and the credit returned. Not sent to the client.
    Acked,
    /// The session may produce to the topic, and its requests can be partitioned with these routes.
    Routes(Routes),
    /// The group could be deleted in this state.
    GroupChecked(Box<metadata::vnode::GroupBasis>),
    Credentials(Credentials),
    Authenticated(Session),
    Policy(Box<TopicPolicy>),
    /// All storage policies, sorted by name.
    Policies(Vec<ListedPolicy>),
    Kafka(Box<super::kafka::Reply>),
    Overview(Box<super::overview::Report>),
}

impl From<Payload> for Reply {
    fn from(payload: Payload) -> Self {
        Self::Ok(payload)
    }
}

impl From<Result<Payload, Reason>> for Reply {
    fn from(result: Result<Payload, Reason>) -> Self {
        result.map_or_else(Self::Failed, Self::Ok)
    }
}

impl Reply {
    /// Success without a result.
    pub const DONE: Self = Self::Ok(Payload::Empty);

    /// Returns `None` if the protocol sends nothing for this reply.
    #[must_use]
    pub fn into_response(self, format: FetchFormat) -> Option<Response> {
        Some(match self {
            Self::Ok(payload) => Response::Ok(payload),
            Self::Failed(reason) => Response::Error(reason),
            Self::Fetched(fetched) => fetched.into_response(format),
            Self::Kafka(reply) => {
                super::kafka::import::payload(*reply).map_or_else(Response::Error, Response::Ok)
            }
            Self::Subscribed | Self::Acked | Self::Routes(_) | Self::GroupChecked(_) | Self::Overview(_) => {
                return None;
            }
            // The handshake consumes all login replies.
            Self::Credentials(_) | Self::Authenticated(_) => Response::Error(Reason::InternalError),
            Self::Policy(effective) => Response::Ok(policy::encode_effective(*effective)),
            Self::Policies(policies) => Response::Ok(policy::encode_list(policies)),
        })
    }
}

/// The records of a fetch reply or stream push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The name of the topic.
    pub topic: Bytes,
    /// `None` if the topic does not exist, or if the response must not have record ids.
    pub topic_id: Option<TopicId>,
    /// Whether the records come from a fixed topic, so that their ranges are partitions.
    pub is_fixed: bool,
    /// Total number of records in `slices`.
    pub count: u32,
    /// In delivery order.
    pub slices: Vec<RecordSlice>,
    /// The encoded [`types::cursor::Cursor`] to resume from.
    pub cursor: Bytes,
    /// See [`wire::response::Page::lost`].
    pub lost: u64,
    pub notices: wire::response::Notices,
    /// Counts `slices` against the user's share of the reply memory. Keep it until they are sent.
    pub memory: crate::budget::Charge,
}

impl Fetched {
    /// Builds the response for a fetch or push.
    #[must_use]
    pub fn into_response(self, format: FetchFormat) -> Response {
        self.into_payload(format).map_or(Response::Error(Reason::Storage), Response::Ok)
    }

    /// Where the records are stored, in their order.
    #[must_use]
    pub fn runs(&self) -> Vec<Run> {
        let mut runs = Vec::new();
        let Some(topic) = self.topic_id else { return runs };
        for &RecordSlice { ref batch, range, span } in &self.slices {
            assert_eq!(batch.end.since(batch.first), u64::from(batch.count), "a run has no holes");
            let first = RecordId { topic, range, offset: batch.first };
            Run { first, count: batch.count, span }.append_to(&mut runs);
        }
        runs
    }

    fn into_payload(self, format: FetchFormat) -> Result<Payload, MalformedBatch> {
        let runs = if format == FetchFormat::Compressed { self.runs() } else { Vec::new() };
        let Self { count, slices, cursor: next_cursor, lost, notices, .. } = self;
        let slices = slices.into_iter().map(|slice| slice.batch);
        let payload = match format {
            FetchFormat::Records => {
                let records = slices.map(|slice| slice.decompressed()).collect::<Result<_, _>>()?;
                return Ok(Payload::Page(Page { count, records, next_cursor, lost, runs }));
            }
            FetchFormat::Batches => Payload::Batches,
            FetchFormat::Compressed => Payload::CompressedBatches,
        };
        let batches = slices.map(|slice| slice.into_wire(format == FetchFormat::Compressed));
        Ok(payload(BatchPage {
            batches: batches.collect::<Result<_, _>>()?,
            next_cursor,
            lost,
            notices,
            runs,
        }))
    }
}

/// Consecutive records from one stored batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordSlice {
    pub batch: BatchSlice,
    /// The range that stores the records.
    pub range: types::RangeSeq,
    /// The keys that the reader was reading in that range.
    pub span: KeySpan,
}

/// The stored credentials that the server verifies a password against.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// PHC string; `None` when there is no such user.
    pub hash: Option<Arc<str>>,
    /// That of the password before the last change.
    pub previous_hash: Option<Arc<str>>,
    /// Pass this back in `Login::Succeeded`.
    pub revision: u64,
    /// Whether the user is currently locked out at this address.
    pub locked: bool,
    /// `false` if the node may have missed the creation of the user or a new password.
    pub is_fresh: bool,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { revision, locked, .. } = self;
        f.debug_struct("Credentials")
            .field("revision", revision)
            .field("locked", locked)
            .finish_non_exhaustive()
    }
}
