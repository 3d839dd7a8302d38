//! Rewrites the frames of one range without the records that compaction may drop.
//!
//! Invariants:
//! - The output spans exactly the offsets of the input. A record keeps its offset, bytes and append time.
//! - A record goes only if it is superseded, aborted, deleted, or an expired tombstone.
//! - A transaction marker stays while a consumer may need it to end its transaction.
//! - A new primary answers a retry as it would have before, or knows that it has forgotten the request.

use bytes::Bytes;
use kafka::batch::STORED_HEADER_BYTES;
use storage::format::batch::{self, Batch, Flags, Header, Seed};
use types::collections::SortedSet;
use types::keyspace::KeyHash;
use types::{Codec as _, Encoding, KeySet, KeySpan, Offset, WallTime, limits};

use super::{Contents, Entry, KeyMap, Producer, Source, transactional_producer};
use crate::payload::{MalformedBatch, Removed, original_kafka_checksum, sparse};

/// A frame up to this size absorbs the removed run after it, which saves a frame header.
const ABSORBING_BYTES_MAX: usize = 4096;
/// The index of a sparse native frame takes a byte for each record, which must not undo that saving.
const ABSORBING_RECORDS_MAX: u32 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Tombstones and transaction markers below this offset have expired. The records that those tombstones
    /// supersede must be gone already, also from the range's ancestors.
    pub expire_below: Offset,
    pub now: WallTime,
    pub kafka_producer_retention_ms: u64,
    /// That of the segment that is being written.
    pub seed: Seed,
}

/// The records of a range that no reader gets any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deleted {
    pub below: Offset,
    pub keys: KeySet,
    /// All keys of the range.
    pub span: KeySpan,
    pub hash: KeyHash,
}

impl Deleted {
    fn contains(&self, offset: Offset, key: Option<&[u8]>) -> bool {
        offset < self.below || self.keys.contains(self.span.stored_position(self.hash, key, offset))
    }
}

/// Takes the frames of a range in offset order, from the first that is retained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewriter {
    source: Source,
    deleted: Option<Deleted>,
    /// The last frame that was kept, if it may absorb `run`. It is not written yet.
    held: Option<(Header, Bytes)>,
    /// The removed frames that are not written yet, with the append time of the first.
    run: Option<(Header, Removed)>,
    /// The producers of which a record was kept since their last marker.
    unmarked: SortedSet<u64>,
    /// After unseen frames, `unmarked` is known only for these producers, which have had a marker since.
    known: Option<SortedSet<u64>>,
}

enum Kept {
    All,
    Part(Header, Bytes),
    Nothing,
}

impl Rewriter {
    pub fn new(source: Source) -> Self {
        Self { source, deleted: None, held: None, run: None, unmarked: SortedSet::new(), known: None }
    }

    /// Also drops these records.
    #[must_use]
    pub fn erasing(self, deleted: Option<Deleted>) -> Self {
        Self { deleted, ..self }
    }

    /// Notes that the caller leaves out some frames.
    pub fn skip(&mut self) {
        self.known = Some(SortedSet::new());
    }

    /// Rewrites the next frame. Returns whether anything of it was dropped.
    pub fn push(
        &mut self,
        map: &KeyMap,
        batch: &Batch,
        rules: Rules,
        out: &mut Vec<Batch>,
    ) -> Result<bool, MalformedBatch> {
        let header = batch.header;
        if batch.is_gap() {
            self.skip();
            self.flush(rules.seed, out);
            out.push(Batch::gap(rules.seed, header.base_offset, header.record_count, header.payload_len));
            return Ok(false);
        }
        let (header, payload, has_dropped) = match self.judge(map, batch, rules)? {
            Kept::All => (header, batch.payload.clone(), false),
            Kept::Part(header, payload) => (header, payload, true),
            Kept::Nothing => return self.remove(map, batch, rules, out),
        };
        self.unmarked.extend(transactional_producer(batch).filter(|_| !sparse::is_empty(batch)));
        self.flush(rules.seed, out);
        // The reply to a retry has the frame's span as its record count.
        let may_be_retried =
            Producer::of(batch).is_some_and(|(it, rank)| !map.outranks(self.source.range, it, rank));
        let is_small = payload.len() <= ABSORBING_BYTES_MAX
            && (header.flags.has(Flags::SPARSE) || header.record_count <= ABSORBING_RECORDS_MAX);
        match is_small && !may_be_retried && !sparse::is_empty(batch) {
            true => self.held = Some((header, payload)),
            false => out.push(frame(header, payload, rules.seed)),
        }
        Ok(has_dropped)
    }

    /// Takes offsets whose batches are lost as removed ones. They were appended within `times`.
    pub fn drop_lost(
        &mut self,
        first: Offset,
        count: u32,
        times: [WallTime; 2],
        seed: Seed,
        out: &mut Vec<Batch>,
    ) {
        let [append_time, until] = times;
        self.skip();
        self.flush(seed, out);
        // A gap differs from a removed run by its epoch of 0.
        let header =
            Header { append_time, epoch: types::Epoch(1), ..Batch::gap(seed, first, count, 0).header };
        self.run =
            Some((header, Removed { native_forgotten: until, kafka_forgotten: until, ..Removed::default() }));
    }

    /// Writes the pending frames. Call it at the end of each segment.
    pub fn flush(&mut self, seed: Seed, out: &mut Vec<Batch>) {
        if let Some((mut header, mut payload)) = self.held.take() {
            if let Some((run, _)) =
                self.run.take_if(|(run, it)| can_extend(&header, run) && *it == Removed::default())
            {
                if !header.flags.has(Flags::KAFKA) {
                    header.producer = batch::Producer::default();
                    if !header.flags.has(Flags::SPARSE) {
                        payload = sparse::encode(&Vec::from_iter(0..header.record_count), &payload);
                    }
                }
                header.flags = header.flags.with(Flags::SPARSE);
                header.record_count += run.record_count;
            }
            out.push(frame(header, payload, seed));
        }
        out.extend(self.run.take().map(|(header, removed)| frame(header, removed.to_bytes(), seed)));
    }

    fn judge(&mut self, map: &KeyMap, batch: &Batch, rules: Rules) -> Result<Kept, MalformedBatch> {
        let base = batch.header.base_offset;
        let is_aborted = self.source.is_aborted(batch);
        if sparse::is_empty(batch) {
            // A consumer that knows of an abort drops the producer's batches until it meets the marker.
            let is_needed = transactional_producer(batch)
                .is_some_and(|id| self.end_transaction(id) || is_aborted || base >= rules.expire_below);
            return Ok(if is_needed { Kept::All } else { Kept::Nothing });
        } else if is_aborted {
            return Ok(Kept::Nothing);
        }
        let contents = Contents::of(batch)?;
        let mut deltas = Vec::new();
        let mut count = 0;
        contents.for_each(|Entry { offset, key, is_tombstone }| {
            let has_expired = is_tombstone && offset < rules.expire_below;
            let is_deleted = self.deleted.as_ref().is_some_and(|deleted| deleted.contains(offset, key));
            if !is_deleted && !key.is_some_and(|key| has_expired || map.supersedes(&self.source, key, offset))
            {
                deltas.push(offset.since(base) as u32);
            }
            count += 1;
        })?;
        match deltas.len() {
            0 => Ok(Kept::Nothing),
            kept if kept == count => Ok(Kept::All),
            _ => retain(batch, &contents, &deltas),
        }
    }

    /// Returns whether records of the transaction may remain.
    fn end_transaction(&mut self, producer: u64) -> bool {
        let is_unknown = self.known.as_mut().is_some_and(|known| {
            if known.len() > limits::PRODUCERS_PER_RANGE_MAX {
                known.clear();
            }
            known.insert(producer)
        });
        self.unmarked.remove(&producer) || is_unknown
    }

    /// Reduces a frame to its producer's header, or adds it to the removed run.
    fn remove(
        &mut self,
        map: &KeyMap,
        batch: &Batch,
        Rules { now, kafka_producer_retention_ms, seed, .. }: Rules,
        out: &mut Vec<Batch>,
    ) -> Result<bool, MalformedBatch> {
        let is_new = !batch.header.flags.has(Flags::CONTROL);
        let mut removed =
            if is_new { Removed::default() } else { Removed::of(batch).ok_or(MalformedBatch)? };
        let mut header =
            Header { flags: Flags::CONTROL, producer: batch::Producer::default(), ..batch.header };
        let producer = Producer::of(batch);
        let age_ms = now.0.saturating_sub(header.append_time.0);
        match producer.filter(|(producer, rank)| !map.outranks(self.source.range, *producer, *rank)) {
            None => {}
            Some((Producer::Native(_), _)) if age_ms > limits::PRODUCER_IDLE_MS => {
                removed.native_forgotten = header.append_time;
            }
            Some((Producer::Kafka(_), _)) if age_ms > kafka_producer_retention_ms => {
                removed.kafka_forgotten = header.append_time;
            }
            Some(_) => {
                header.producer = batch.header.producer;
                if batch.header.flags.has(Flags::KAFKA) {
                    let first_sequence = original_kafka_checksum(batch);
                    header.producer = batch::Producer { first_sequence, epoch: 0, ..header.producer };
                    removed.kafka_header = batch.payload.slice(..STORED_HEADER_BYTES);
                }
                self.flush(seed, out);
                out.push(frame(header, removed.to_bytes(), seed));
                return Ok(is_new);
            }
        }
        match &mut self.run {
            Some((run, all)) if can_extend(run, &header) => {
                run.record_count += header.record_count;
                all.native_forgotten = all.native_forgotten.max(removed.native_forgotten);
                all.kafka_forgotten = all.kafka_forgotten.max(removed.kafka_forgotten);
            }
            run => {
                if run.is_some() {
                    self.flush(seed, out);
                }
                self.run = Some((header, Removed { kafka_header: Bytes::new(), ..removed }));
            }
        }
        Ok(is_new || producer.is_some())
    }
}

/// The frame with only the records at these distances from its base offset.
fn retain(batch: &Batch, contents: &Contents<'_>, deltas: &[u32]) -> Result<Kept, MalformedBatch> {
    let mut header = Header { flags: batch.header.flags.with(Flags::SPARSE), ..batch.header };
    let decoded = match contents {
        Contents::Native(decoded) => decoded,
        Contents::Kafka(_, records) => {
            if transactional_producer(batch).is_none() {
                header.producer.first_sequence = original_kafka_checksum(batch);
            }
            return Ok(Kept::Part(header, records.retain(deltas)?));
        }
    };
    let mut wanted = deltas.iter().map(|delta| decoded.first.plus((*delta).into())).peekable();
    let kept = decoded.records().flatten().filter(|(offset, _)| wanted.next_if_eq(offset).is_some());
    let plain = kept.map(|(_, record)| &decoded.bytes[record.at]).collect::<Vec<_>>().concat();
    let Encoding::Native(codec) = header.flags.encoding() else { return Err(MalformedBatch) };
    let records = compression::compress(codec, &plain).unwrap_or_else(|| {
        let has_append_time = header.flags.has(Flags::APPEND_TIME);
        header.flags = if has_append_time { Flags::SPARSE.with(Flags::APPEND_TIME) } else { Flags::SPARSE };
        plain.into()
    });
    Ok(Kept::Part(header, sparse::encode(deltas, &records)))
}

fn can_extend(first: &Header, next: &Header) -> bool {
    first.end_offset() == next.base_offset && first.record_count <= u32::MAX - next.record_count
}

fn frame(header: Header, payload: Bytes, seed: Seed) -> Batch {
    let payload_len = payload.len() as u32;
    let payload_crc = seed.crc(&payload);
    Batch { header: Header { payload_len, payload_crc, ..header }, payload }
}
