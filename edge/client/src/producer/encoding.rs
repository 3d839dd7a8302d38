//! Builds produce requests: a checksummed batch, after its sequence if it has one.

use bytes::Bytes;
use types::{Compression, ProducerSequence};
use wire::Request;
use wire::request::{Produce, ProduceIdempotent, Routing};

use crate::{Error, batch_codec};

/// Size of a produce request, excluding the sequence, the topic name and the records.
const HEADER_BYTES: usize = wire::request::ENVELOPE_BYTES + 5 + 1 + 4 + 4;
/// Size of a sequence that names its predecessor, and of the routing.
const SEQUENCE_BYTES: usize = 4 + 8 + 4 + 4 + 4 + 8 + 6;

#[derive(Clone, Copy, Debug)]
pub struct Encoding {
    /// Whether each request has a sequence and names its predecessor, so that the broker can reject
    /// duplicates and reordering.
    pub idempotent: bool,
    pub compression: Compression,
    /// The lowest of the client, protocol and broker limits.
    pub frame_bytes_max: usize,
}

impl Encoding {
    pub const OVERHEAD_BYTES_MAX: usize = HEADER_BYTES + SEQUENCE_BYTES;

    /// The size limit applies before compression, so that it does not depend on the records' content.
    pub fn request(
        self,
        produce: Produce,
        sequence: Option<ProducerSequence>,
        routing: Routing,
    ) -> Result<Request, Error> {
        let overhead = if sequence.is_some() || routing != Routing::Current {
            Self::OVERHEAD_BYTES_MAX
        } else {
            HEADER_BYTES
        };
        let bytes = overhead + produce.topic.as_ref().map_or(0, Bytes::len) + produce.records.len();
        if bytes > self.frame_bytes_max {
            return Err(Error::TooLarge { bytes, max: self.frame_bytes_max });
        }
        let batch = batch_codec::compress(produce, self.compression);
        Ok(match (sequence, routing) {
            (Some(sequence), _) => Request::ProduceIdempotent(ProduceIdempotent { sequence, routing, batch }),
            (None, Routing::Partition(partition)) => Request::ProducePartition { partition, batch },
            (None, _) => Request::ProduceBatch(batch),
        })
    }
}
