//! What a dead-letter topic accepts, and how a dead letter above its limit is compressed to fit.

use kafka::batch::{self, Builder, HEADER_BYTES, NATIVE_BYTES_MAX, Record};
use types::settings::TopicCompression;

use crate::payload::{KafkaBatch, MalformedBatch};

/// The version of Produce only decides about codecs, and these batches are built without one.
pub(super) const PRODUCE_VERSION: i16 = 3;
/// Every Kafka client reads gzip. Zstandard finds the repetitions that are too far apart for it.
const GZIP: TopicCompression = TopicCompression::Gzip { level: -1 };
const ZSTD: TopicCompression = TopicCompression::Zstd { level: 3 };

/// The settings of a dead-letter topic that a batch depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LetterLimits {
    /// `max.message.bytes`, which counts the compressed batch.
    pub batch_bytes_max: usize,
    /// `max.decompressed.message.bytes`.
    pub record_bytes_max: usize,
    pub compression: TopicCompression,
    pub is_compacted: bool,
}

/// The bytes of an uncompressed batch in each encoding.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) kafka: usize,
    pub(super) native: usize,
}

impl Size {
    pub(super) fn of_only(letter: &Record<'_>) -> Self {
        Self { kafka: HEADER_BYTES + letter.wire_len(0), native: letter.marked_native_len() }
    }

    pub(super) fn largest(self) -> usize {
        self.kafka.max(self.native)
    }
}

impl LetterLimits {
    /// Whether a batch with this size is valid without compression.
    pub(super) fn allows(self, size: Size) -> bool {
        size.kafka <= self.batch_bytes_max && size.largest() <= NATIVE_BYTES_MAX
    }

    /// A valid batch with only this letter, if there is one. A topic that demands a codec gets no other.
    pub(super) fn batch_of_only(self, letter: &Record<'_>) -> Result<Option<KafkaBatch>, MalformedBatch> {
        let size = Size::of_only(letter);
        let may_compress = size.largest() <= NATIVE_BYTES_MAX && letter.wire_len(0) <= self.record_bytes_max;
        if !self.allows(size) && !may_compress {
            return Ok(None);
        }
        let mut builder = Builder::new(0, size.kafka);
        builder.push(0, letter);
        let plain = into_batch(builder)?;
        if self.allows(size) {
            return Ok(Some(plain));
        }
        let codecs: &[TopicCompression] = match &self.compression {
            TopicCompression::Producer => &[GZIP, ZSTD],
            demanded => std::slice::from_ref(demanded),
        };
        let mut last = plain.clone();
        for &codec in codecs {
            last = plain.clone().compressed(codec)?;
            if last.wire_len() <= self.batch_bytes_max {
                return Ok(Some(last));
            }
        }
        // The highest levels are slow, and rarely save more than a third.
        let is_near = last.wire_len() / 3 * 2 <= self.batch_bytes_max;
        let Some(strongest) = strongest_level(self.compression).filter(|_| is_near) else { return Ok(None) };
        let smallest = plain.compressed(strongest)?;
        Ok((smallest.wire_len() <= self.batch_bytes_max).then_some(smallest))
    }
}

fn strongest_level(compression: TopicCompression) -> Option<TopicCompression> {
    match compression {
        TopicCompression::Producer | TopicCompression::Zstd { .. } => {
            Some(TopicCompression::Zstd { level: 19 })
        }
        TopicCompression::Gzip { .. } => Some(TopicCompression::Gzip { level: 9 }),
        TopicCompression::Lz4 { .. } => Some(TopicCompression::Lz4 { level: 17 }),
        TopicCompression::Uncompressed | TopicCompression::Snappy => None,
    }
}

/// `builder` must have a record.
pub(super) fn into_batch(builder: Builder) -> Result<KafkaBatch, MalformedBatch> {
    Ok(KafkaBatch::new(batch::validate(&builder.finish(None), PRODUCE_VERSION, NATIVE_BYTES_MAX)?))
}
