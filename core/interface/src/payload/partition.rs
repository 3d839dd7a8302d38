//! Splits the records of a produce request into one sub-batch per range.
//!
//! Invariants:
//! - Every record is in exactly one sub-batch, and each sub-batch keeps the request's order.
//! - Partitioning fails as a whole unless every record maps to a range.
//! - Records that all belong to one range keep the client's bytes and checksum.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use compression::Compressor;
use types::settings::TopicCompression;
use types::{Encoding, KeySpan, Offset, Position, RangeId};

use super::{Decoded, KeyLayout, KeySample, MalformedBatch, Records, SAMPLE_PREFIX_RECORDS};

/// A smaller sub-batch is stored uncompressed. It would save little, and a codec's fixed cost would dominate.
pub const COMPRESSED_BYTES_MIN: usize = 512;
/// Small sub-batches share allocations of this size. One that waits long keeps no more than this alive.
const SHARED_BUFFER_BYTES: usize = 16 * 1024;

/// The records of one request that go to one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubBatch {
    pub range: RangeId,
    pub records: Records,
}

/// Consecutive records for one range. There may be one per record, so it is small.
struct Run {
    /// The start of the range's key span.
    span_start: u32,
    at: Range<u32>,
    count: u32,
}

/// Returns the sub-batches and their key spans, in ascending order, or `None` if a record has no range.
///
/// Keyless records all go to the range at the position `rotate()`, unless the request is idempotent: then every
/// retry must choose the same position. `seed` chooses the key samples.
pub fn partition(
    (request, decoded): (&Records, &Decoded),
    layout: KeyLayout,
    seed: u32,
    mut rotate: impl FnMut() -> Position,
    mut range_at: impl FnMut(Position) -> Option<(RangeId, KeySpan)>,
) -> Option<(Vec<SubBatch>, Vec<KeySpan>)> {
    let mut keyless =
        request.sequence.map(|sequence| sequence.keyless_position(layout.keyspace, layout.hash));
    let mut runs = Vec::<Run>::new();
    let mut last_span = None::<KeySpan>;
    for record in decoded.records() {
        let (_, record) = record.ok()?;
        let position = layout.position(&record).unwrap_or_else(|| *keyless.get_or_insert_with(&mut rotate));
        let at = u32::try_from(record.at.start).ok()?..u32::try_from(record.at.end).ok()?;
        if let Some(run) = runs.last_mut().filter(|_| last_span.is_some_and(|span| span.contains(position))) {
            (run.at.end, run.count) = (at.end, run.count + 1);
        } else {
            let span = last_span.insert(range_at(position)?.1);
            runs.push(Run { span_start: u32::try_from(span.start()).ok()?, at, count: 1 });
        }
    }
    if let [run] = &runs[..] {
        let (range, span) = range_at(Position(run.span_start))?;
        return Some((vec![SubBatch { range, records: request.sampled(decoded, layout, seed) }], vec![span]));
    }
    runs.sort_unstable_by_key(|run| (run.span_start, run.at.start));
    let by_range = || runs.chunk_by(|a, b| a.span_start == b.span_start);
    let mut encoder = Encoder::new(request, layout, seed);
    let mut sub_batches = Vec::with_capacity(by_range().count());
    let mut spans = Vec::with_capacity(sub_batches.capacity());
    for runs in by_range() {
        let parts = runs.iter().map(|run| &decoded.bytes[run.at.start as usize..run.at.end as usize]);
        let records = encoder.encode(parts, runs.iter().map(|run| run.count).sum());
        let (range, span) = range_at(Position(runs[0].span_start))?;
        sub_batches.push(SubBatch { range, records });
        spans.push(span);
    }
    Some((sub_batches, spans))
}

impl Records {
    /// The records whose positions are outside `spans`. Keyless ones have the position `keyless`.
    pub fn outside(
        &self,
        spans: &[KeySpan],
        layout: KeyLayout,
        keyless: Position,
    ) -> Result<Self, MalformedBatch> {
        let decoded = self.decode()?;
        let mut kept = Vec::new();
        let mut count = 0;
        for record in decoded.records() {
            let (_, record) = record?;
            let position = layout.position(&record).unwrap_or(keyless);
            if !spans.iter().any(|span| span.contains(position)) {
                kept.push(&decoded.bytes[record.at]);
                count += 1;
            }
        }
        Ok(Encoder::new(self, layout, self.crc).encode(kept.iter().copied(), count))
    }

    /// These records, with a key sample if the node would have to decompress them to take one.
    pub(super) fn sampled(&self, decoded: &Decoded, layout: KeyLayout, seed: u32) -> Self {
        Self { sample: (!self.encoding.is_plain()).then(|| sample(decoded, layout, seed)), ..self.clone() }
    }
}

/// Gives uncompressed sub-batches the topic's codec, where that is possible and worthwhile.
pub(super) fn compress(sub_batches: &mut [SubBatch], target: TopicCompression, layout: KeyLayout, seed: u32) {
    let Some(codec) = target.native() else { return };
    let mut compressor = Compressor::new(codec);
    if let TopicCompression::Zstd { level } = target {
        compressor = compressor.with_zstd_level(level);
    }
    for SubBatch { records, .. } in sub_batches {
        if records.records.len() >= COMPRESSED_BYTES_MIN
            && let Some(compressed) = compressor.compress(&records.records)
        {
            records.sample = records.decode().ok().map(|plain| sample(&plain, layout, seed));
            records.records = Bytes::copy_from_slice(compressed);
            records.crc = crc32fast::hash(compressed);
            records.encoding = codec.into();
        }
    }
}

fn sample(decoded: &Decoded, layout: KeyLayout, seed: u32) -> KeySample {
    decoded.sample(layout, (seed % decoded.count.clamp(1, SAMPLE_PREFIX_RECORDS)) as usize)
}

/// Encodes the sub-batches of one request, which share a compression context and buffers.
struct Encoder<'a> {
    request: &'a Records,
    layout: KeyLayout,
    seed: u32,
    compressor: Compressor,
    /// The compressor's input.
    plain: BytesMut,
    out: BytesMut,
}

impl<'a> Encoder<'a> {
    fn new(request: &'a Records, layout: KeyLayout, seed: u32) -> Self {
        let Encoding::Native(codec) = request.encoding else { unreachable!("a Kafka batch stays whole") };
        let compressor = Compressor::new(codec);
        Self { request, layout, seed, compressor, plain: BytesMut::new(), out: BytesMut::new() }
    }

    /// Joins `parts`, which hold `count` records, and compresses them like the request if that is worthwhile.
    fn encode<'p>(&mut self, parts: impl Iterator<Item = &'p [u8]> + Clone, count: u32) -> Records {
        let len = parts.clone().map(<[u8]>::len).sum();
        let mut compressed = None;
        let mut key_sample = None;
        if !self.request.encoding.is_plain() && len >= COMPRESSED_BYTES_MIN {
            self.plain.reserve(len);
            parts.clone().for_each(|part| self.plain.extend_from_slice(part));
            let plain = Decoded {
                bytes: self.plain.split().freeze(),
                first: Offset::ZERO,
                count,
                offsets: Default::default(),
            };
            compressed = self.compressor.compress(&plain.bytes);
            key_sample = Some(sample(&plain, self.layout, self.seed));
        }
        let len = compressed.map_or(len, <[u8]>::len);
        if self.out.capacity() < len {
            // Only small sub-batches share, so that little of a buffer stays unused.
            let shared = if len <= SHARED_BUFFER_BYTES / 4 { SHARED_BUFFER_BYTES } else { 0 };
            self.out = BytesMut::with_capacity(shared.min(self.request.records.len()).max(len));
        }
        match compressed {
            Some(compressed) => self.out.extend_from_slice(compressed),
            None => parts.for_each(|part| self.out.extend_from_slice(part)),
        }
        Records {
            crc: crc32fast::hash(&self.out),
            records: self.out.split().freeze(),
            encoding: compressed.map_or(Encoding::PLAIN, |_| self.request.encoding),
            count,
            sequence: self.request.sequence,
            user: self.request.user,
            sample: key_sample,
            transaction: None,
            import: None,
            acks: types::Acks::All,
        }
    }
}
