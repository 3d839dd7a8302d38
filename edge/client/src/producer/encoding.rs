//! Chooses the form of a produce request that both the client's options and the broker allow.

use bytes::Bytes;
use types::{Compression, ProducerSequence};
use wire::request::{Produce, ProduceIdempotent};
use wire::{Request, features};

use crate::{Error, batch_codec};

/// Size of a produce request, excluding the topic name and the records.
const PLAIN_BYTES: usize = wire::request::ENVELOPE_BYTES + 5 + 4;
/// Extra bytes in a checksummed request: the flags and the CRC.
const CHECKSUM_BYTES: usize = 1 + 4;
/// Extra bytes in an idempotent request.
const SEQUENCE_BYTES: usize = 4 + 8 + 4 + 4 + 4 + 8;

#[derive(Clone, Copy, Debug)]
pub struct Encoding {
    pub idempotent: bool,
    pub checksums: bool,
    pub compression: Compression,
    /// The bootstrap broker's feature bits.
    pub features: u64,
    /// The lowest of the client, protocol and broker limits.
    pub frame_bytes_max: usize,
}

impl Encoding {
    pub const OVERHEAD_BYTES_MAX: usize = PLAIN_BYTES + CHECKSUM_BYTES + SEQUENCE_BYTES;

    fn supports(self, feature: u64) -> bool {
        self.features & feature != 0
    }

    /// Whether each request names its predecessor, so that the broker can reject reordering.
    pub fn enforces_order(self) -> bool {
        self.idempotent && self.supports(features::ORDERED_PRODUCE)
    }

    pub(super) fn can_sequence(self, produce: &Produce) -> bool {
        self.idempotent
            && produce.count > 0
            && self.supports(features::IDEMPOTENCE)
            && plain_bytes(produce) + CHECKSUM_BYTES + SEQUENCE_BYTES <= self.frame_bytes_max
    }

    pub fn check_size(self, produce: &Produce) -> Result<(), Error> {
        let (bytes, max) = (plain_bytes(produce), self.frame_bytes_max);
        if bytes > max { Err(Error::TooLarge { bytes, max }) } else { Ok(()) }
    }

    pub fn request(self, produce: Produce, sequence: Option<ProducerSequence>) -> Result<Request, Error> {
        let compression =
            if self.supports(features::COMPRESSION) { self.compression } else { Compression::None };
        if let Some(sequence) = sequence {
            let batch = batch_codec::compress(produce, compression);
            return Ok(Request::ProduceIdempotent(ProduceIdempotent { sequence, batch }));
        }
        self.check_size(&produce)?;
        let is_batch = (self.checksums || !self.compression.is_none())
            && self.supports(features::BATCHES)
            // Omit the checksum if it would push the request over the frame limit.
            && plain_bytes(&produce) + CHECKSUM_BYTES <= self.frame_bytes_max;
        Ok(if is_batch {
            Request::ProduceBatch(batch_codec::compress(produce, compression))
        } else {
            Request::Produce(produce)
        })
    }
}

fn plain_bytes(produce: &Produce) -> usize {
    PLAIN_BYTES + produce.topic.as_ref().map_or(0, Bytes::len) + produce.records.len()
}
