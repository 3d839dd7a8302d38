//! Finds out which printed records the reader of a pipe has processed, so that a group commits no others.
//!
//! Bytes in a pipe are not consumed, and a reader that has taken them may still fail on them. So records go out
//! in chunks, one at a time, and a chunk counts as processed once the reader has taken the next. Chunks have one
//! record for a slow reader, and grow for a fast one.

use std::io;
use std::time::{Duration, Instant};

use client::{Records, StreamConsumer};
use rustix::fs::{FileType, fstat};

/// How long the reader should need for one chunk.
const CHUNK_TIME: Duration = Duration::from_millis(50);
/// The bounds on how long a reader must outlive a chunk that no other follows.
const LINGER_MIN: Duration = Duration::from_millis(100);
const LINGER_MAX: Duration = Duration::from_secs(20);

/// Standard output as a pipe, for a consumer with manual commits.
pub(super) struct Pipe {
    chunk_records: u32,
    /// The chunk that the reader has taken last, and when.
    taken: Option<(Records, Instant)>,
    /// How long the reader needed for the chunk before that.
    pace: Duration,
    has_unread: bool,
}

impl Pipe {
    /// Returns `None` unless standard output is a pipe.
    pub(super) fn of_stdout() -> Option<Self> {
        let is_pipe = FileType::from_raw_mode(fstat(io::stdout()).ok()?.st_mode) == FileType::Fifo;
        is_pipe.then_some(Self { chunk_records: 1, taken: None, pace: Duration::ZERO, has_unread: false })
    }

    /// The most records to print at once.
    pub(super) fn chunk_records(&self) -> u32 {
        self.chunk_records
    }

    /// Whether [`deliver`](Self::deliver) was cancelled before the reader had taken its records.
    pub(super) fn has_unread(&self) -> bool {
        self.has_unread
    }

    /// Waits until the reader has taken `records`, whose printing began at `started`, and commits the chunk before.
    pub(super) async fn deliver(
        &mut self,
        records: Records,
        started: Instant,
        consumer: &StreamConsumer,
    ) -> io::Result<()> {
        self.has_unread = true;
        while rustix::io::ioctl_fionread(io::stdout())? > 0 {
            // Nothing signals that a pipe is empty, and the runtime's timers are too coarse for a fast reader.
            match (started.elapsed() / 8).min(CHUNK_TIME) {
                pause if pause < Duration::from_millis(1) => std::thread::sleep(pause),
                pause => tokio::time::sleep(pause).await,
            }
        }
        self.has_unread = false;
        let is_full = records.len() >= self.chunk_records as usize;
        if let Some((before, taken_at)) = self.taken.replace((records, Instant::now())) {
            drop(consumer.commit_through(&before));
            self.pace = taken_at.elapsed();
            let fitting = CHUNK_TIME.as_micros() * before.len() as u128 / self.pace.as_micros().max(1);
            let limit = self.chunk_records << u32::from(is_full);
            self.chunk_records = u32::try_from(fitting).unwrap_or(u32::MAX).clamp(1, limit);
        }
        Ok(())
    }

    /// Waits until the reader would have failed on its last chunk by now. Cancel safe.
    pub(super) async fn linger(&mut self) {
        if let Some((_, taken_at)) = &self.taken {
            let linger = self.pace.mul_f32(1.25).clamp(LINGER_MIN, LINGER_MAX);
            tokio::time::sleep_until((*taken_at + linger).into()).await;
        }
        (self.taken, self.chunk_records) = (None, 1);
    }
}
