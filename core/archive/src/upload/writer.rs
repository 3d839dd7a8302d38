//! Writes an upload part by part, and reads it back.

use bytes::Bytes;
use metadata::vnode::{Remote, Span, UploadName};
use storage::format::batch::{Batch, Header, SHARED_BYTES, Seed};
use storage::format::portable;
use types::{Codec, Offset, SegmentId, WallTime};

use super::index::digest;
use super::{Block, Entry, Index, PARTS_MAX, Piece, path};
use crate::object::{self, FRAME_OVERHEAD_BYTES, corrupt, crc_of};
use crate::{ErrorKind, Result, Store, StoreError};

/// Upper bounds, which only a single batch or blob exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    pub block_bytes: usize,
    pub part_bytes: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { block_bytes: 1024 * 1024, part_bytes: 16 * 1024 * 1024 }
    }
}

/// Holds one part in memory. What it returns is valid only once [`finish`](Self::finish) has succeeded.
#[derive(Debug)]
pub struct Writer<'a, S> {
    pub(crate) store: &'a S,
    pub(crate) name: UploadName,
    pub(crate) sizes: Sizes,
    timestamp_max: fn(&Batch) -> Option<u64>,
    bytes_wanted: u64,
    /// The length and CRC of each part that was sent.
    sent: Vec<(usize, u32)>,
    part: Vec<Bytes>,
    part_len: usize,
    open: Option<OpenPiece>,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct OpenPiece {
    segment: SegmentId,
    opened_at: WallTime,
    index: Index,
}

impl<'a, S: Store> Writer<'a, S> {
    /// `name` must never have been used.
    pub fn new(store: &'a S, name: UploadName, sizes: Sizes) -> Self {
        let (sent, part, entries) = Default::default();
        Self {
            store,
            name,
            sizes,
            timestamp_max: |_| None,
            bytes_wanted: u64::MAX,
            sent,
            part,
            part_len: 0,
            open: None,
            entries,
        }
    }

    /// Sets the function that finds an intact batch's largest record timestamp. It runs in [`Store::compute`].
    #[must_use]
    pub fn with_timestamps(self, timestamp_max: fn(&Batch) -> Option<u64>) -> Self {
        Self { timestamp_max, ..self }
    }

    /// Sets the size from which the upload [`is_full`](Self::is_full).
    #[must_use]
    pub fn with_size(self, bytes_wanted: u64) -> Self {
        Self { bytes_wanted, ..self }
    }

    /// Whether the caller should finish the upload.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes() >= self.bytes_wanted
    }

    /// The size of the upload so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.sent.iter().map(|(len, _)| *len as u64).sum::<u64>() + self.part_len as u64
    }

    /// Begins a piece of `segment` at `start`. Abandons a piece that has not ended.
    pub fn begin(&mut self, segment: SegmentId, opened_at: WallTime, start: Offset) {
        self.open =
            Some(OpenPiece { segment, opened_at, index: Index { start, end: start, blocks: Vec::new() } });
    }

    fn open(&mut self) -> &mut OpenPiece {
        self.open.as_mut().expect("a piece has begun")
    }

    /// Leaves a gap in the piece, up to `next`.
    pub fn skip_to(&mut self, next: Offset) {
        let index = &mut self.open().index;
        index.end = index.end.max(next);
    }

    /// Appends to the piece. Unless all batches are intact and continue it, fails with [`ErrorKind::Corrupt`] and
    /// changes nothing, so the caller can try another replica. After any other error, start a new upload.
    pub async fn push(&mut self, batches: Vec<Batch>) -> Result<()> {
        let segment = self.open().segment;
        let mut next = self.open().index.end;
        let timestamp_max = self.timestamp_max;
        let encode = move || {
            let seed = Seed::of(segment);
            let mut headers = Vec::new();
            for batch in &batches {
                if batch.header.base_offset != next || !batch.is_intact(seed) {
                    return Err(corrupt(
                        &format!("segment {segment}"),
                        &format!("has no intact batch at offset {next}"),
                    ));
                }
                next = batch.header.end_offset();
                headers.push((batch.header, timestamp_max(batch)));
            }
            Ok((portable::encode(&batches, seed), headers))
        };
        let (mut frames, headers) = self.store.compute(encode).await?;
        let mut placed = 0;
        let block_bytes = self.sizes.block_bytes;
        for (header, timestamp) in headers {
            let len = SHARED_BYTES + header.payload_len as usize;
            if self.lacks_room(len) {
                self.part.push(frames.split_to(std::mem::take(&mut placed)));
                self.send().await?;
            }
            let span = self.reserve(len)?;
            self.open().add(&header, timestamp, span, block_bytes);
            placed += len;
        }
        self.part.push(frames);
        Ok(())
    }

    /// Ends the piece with its index.
    pub async fn end(&mut self) -> Result<Piece> {
        let OpenPiece { segment, opened_at, index } = self.open.take().expect("a piece has begun");
        let span = self.blob(index.to_bytes()).await?;
        let has_gaps = index.gaps().next().is_some();
        let remote = Remote {
            upload: self.name,
            index: span,
            seed: segment,
            depth: 0,
            has_gaps,
            sharing: Default::default(),
        };
        let piece = Piece { remote, offsets: index.start..index.end, bytes: index.byte_size() };
        self.entries.push(Entry { piece: piece.clone(), opened_at });
        Ok(piece)
    }

    /// Appends checksummed bytes, within one part. Abandons a piece that has not ended.
    pub async fn blob(&mut self, body: Bytes) -> Result<Span> {
        self.blob_of_version(object::VERSION, body).await
    }

    pub(crate) async fn blob_of_version(&mut self, version: u8, body: Bytes) -> Result<Span> {
        self.open = None;
        let len = body.len() + FRAME_OVERHEAD_BYTES;
        if self.lacks_room(len) {
            self.send().await?;
        }
        self.append_frame(version, body).await
    }

    async fn append_frame(&mut self, version: u8, body: Bytes) -> Result<Span> {
        let span = self.reserve(body.len() + FRAME_OVERHEAD_BYTES)?;
        let path = path(self.name, span.part);
        self.part.push(self.store.compute(move || object::frame(version, &path, span.position, &body)).await);
        Ok(span)
    }

    /// Writes the last part, then downloads every part and compares it with what was sent. Returns their total size.
    pub async fn finish(mut self) -> Result<u64> {
        let trailer = self.entries.to_bytes();
        if self.lacks_room(trailer.len() + FRAME_OVERHEAD_BYTES + u32::BYTES_MIN) {
            self.send().await?;
        }
        let position = self.append_frame(object::VERSION, trailer).await?.position.to_bytes();
        self.reserve(position.len())?;
        self.part.push(position);
        self.send().await?;
        for (part, &(len, crc)) in (0..).zip(&self.sent) {
            let path = path(self.name, part);
            let stored = object::get(self.store, &path, 0..len as u64 + 1).await?;
            if self.store.compute(move || (stored.len(), crc_of([stored]))).await != (len, crc) {
                return Err(corrupt(&path, "differs from what was uploaded"));
            }
        }
        Ok(self.bytes())
    }

    fn lacks_room(&self, len: usize) -> bool {
        self.part_len > 0 && self.part_len + len > self.sizes.part_bytes
    }

    fn reserve(&mut self, len: usize) -> Result<Span> {
        let position = self.part_len;
        self.part_len += len;
        match [self.sent.len(), position, len].map(u32::try_from) {
            [Ok(part @ ..PARTS_MAX), Ok(position), Ok(len)] => Ok(Span { part, position, len }),
            _ => Err(StoreError::new(ErrorKind::Unavailable, "the upload is too large")),
        }
    }

    async fn send(&mut self) -> Result<()> {
        let path = path(self.name, self.reserve(0)?.part);
        let data = std::mem::take(&mut self.part);
        let (crc, data) = self.store.compute(move || (crc_of(&data), data)).await;
        // Recorded first, so that `finish` notices a missing part even if the caller ignores this error.
        self.sent.push((std::mem::take(&mut self.part_len), crc));
        object::put(self.store, &path, data).await
    }
}

impl OpenPiece {
    fn add(&mut self, header: &Header, timestamp_max: Option<u64>, span: Span, block_bytes: usize) {
        let start = header.base_offset;
        let end = header.end_offset();
        let time = header.append_time;
        let continued = self.index.blocks.pop_if(|last| {
            last.end == start
                && last.span.part == span.part
                && last.span.len as usize + span.len as usize <= block_bytes
        });
        let span_so_far = Span { len: 0, ..span };
        let empty = Block {
            start,
            end,
            span: span_so_far,
            batches: 0,
            first_append: time,
            last_append: time,
            timestamp_max,
            digest: 0,
        };
        let block = continued.unwrap_or(empty);
        self.index.end = end;
        self.index.blocks.push(Block {
            end,
            span: Span { len: block.span.len + span.len, ..block.span },
            batches: block.batches + 1,
            last_append: block.last_append.max(time),
            timestamp_max: block.timestamp_max.zip(timestamp_max).map(|(a, b)| a.max(b)),
            digest: digest(block.digest, header),
            ..block
        });
    }
}
