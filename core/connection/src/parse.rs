//! The part of decoding whose time grows with the request: checksums, decompression and partitioning.

use bytes::Bytes;
use interface::budget::Charge;
use interface::payload::Routes;
use interface::{Dispatch, Produce};
use types::codec::Reader;
use types::{ProducerSequence, limits};
use wire::request::{Envelope, Routing};
use wire::{ApiKey, Reason, Str};

/// Larger requests are parsed on another thread and have a share of memory of their own, so that ordinary
/// ones never wait behind them.
pub const ORDINARY_REQUEST_BYTES_MAX: usize = 1024 * 1024 + limits::RECEIVE_UNRESERVED_BYTES;
/// Validating this many bytes costs about as much as asking the node for permission.
pub(crate) const CHEAP_PRODUCE_BYTES_MAX: usize = 4 * 1024;

/// A complete frame, and the memory that was reserved for it.
pub(crate) struct Frame {
    pub(crate) envelope: Envelope,
    pub(crate) payload: Bytes,
    /// The size of the payload before it was parsed.
    pub(crate) bytes: usize,
    pub(crate) memory: Charge,
}

pub(crate) type Parsed = Result<Dispatch, Reason>;

impl Frame {
    /// Consumes the payload.
    pub(crate) fn parse(&mut self) -> Parsed {
        Dispatch::decode(self.envelope.api_key, std::mem::take(&mut self.payload))
    }

    /// Whether parsing the frame decompresses batches, which only an administrator may cause.
    pub(crate) fn is_import(&self) -> bool {
        self.envelope.api_key == ApiKey::ImportAppend.number()
    }

    /// If this produce is compressed or exceeds `bytes`, returns its topic without reading its records.
    pub(crate) fn topic_of_costly_produce(&self, bytes: usize) -> Option<Str> {
        let key = ApiKey::from_number(self.envelope.api_key)?;
        let mut reader = Reader::new(self.payload.clone());
        let topic = match key {
            ApiKey::Produce | ApiKey::ProduceBatch => reader.read().ok()?,
            ApiKey::ProduceIdempotent => reader.read::<(ProducerSequence, Str)>().ok()?.1,
            ApiKey::ProduceAfter => reader.read::<(u32, ProducerSequence, Str)>().ok()?.2,
            ApiKey::ProduceRouted => reader.read::<((Routing, Option<u32>), ProducerSequence, Str)>().ok()?.2,
            ApiKey::ProducePartition => reader.read::<(u32, Str)>().ok()?.1,
            _ => return None,
        };
        let is_compressed = key != ApiKey::Produce && reader.read::<u8>().ok()? != 0;
        (is_compressed || self.payload.len() > bytes).then_some(topic)
    }
}

/// What to count once a produce request is acknowledged.
#[derive(Debug)]
pub struct Produced {
    pub topic: Bytes,
    pub value_bytes: u64,
}

impl Produced {
    /// Runs [`Produce::prepare`].
    pub fn prepare(produce: &mut Produce, routes: &Routes) -> Result<Self, Reason> {
        let value_bytes = produce.prepare(routes)? as u64;
        let mut topic = produce.topic.clone().unwrap_or_default();
        if produce.partitioned.is_some() {
            // A slice would keep the frame in memory beside its sub-batches, until the reply.
            topic = Bytes::copy_from_slice(&topic);
        }
        Ok(Self { topic, value_bytes })
    }
}

/// Work that may take long, so the driver decides when it runs, and on which thread.
pub struct ParseJob(pub(crate) Work);

pub(crate) enum Work {
    Parse(Frame),
    Prepare { produce: Produce, bytes: usize, routes: Routes },
}

/// For [`Connection::on_job_done`](crate::Connection::on_job_done).
pub struct JobResult(pub(crate) Outcome);

pub(crate) enum Outcome {
    Parsed(Frame, Parsed),
    Prepared(Result<Produced, Reason>, Produce),
}

impl ParseJob {
    /// Whether the request exceeds [`ORDINARY_REQUEST_BYTES_MAX`], if need be after decompression, or takes as long.
    #[must_use]
    pub fn is_large(&self) -> bool {
        let Work::Prepare { bytes, routes, .. } = &self.0 else { return true };
        *bytes > ORDINARY_REQUEST_BYTES_MAX || routes.compression().unwrap_or_default().is_slow_for(*bytes)
    }

    #[must_use]
    pub fn run(self) -> JobResult {
        JobResult(match self.0 {
            Work::Parse(mut frame) => {
                let parsed = frame.parse();
                Outcome::Parsed(frame, parsed)
            }
            Work::Prepare { mut produce, routes, .. } => {
                Outcome::Prepared(Produced::prepare(&mut produce, &routes), produce)
            }
        })
    }
}
