//! Finds out which printed records the reader of a pipe has processed, so that a group commits no others.
//!
//! Bytes in a pipe are not consumed, and a reader that has taken them may still fail on them. So records go out
//! in chunks, one at a time, and a chunk counts as processed once the reader has taken the next. Chunks have one
//! record for a slow reader, and grow for a fast one.
//!
//! A reader that reads ahead, or passes records on to another, has not even processed those. All that shows its
//! failure is that it closes the pipe. So a processed chunk is *held*, and never committed if the pipe closes
//! meanwhile. The hold is limited, because a member that reconnects prints all uncommitted records again.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use client::{RecordId, Records, StreamConsumer};
use rustix::fs::{FileType, fstat};
use types::{RangeSeq, TopicId};

/// How long the reader should need for one chunk.
const CHUNK_TIME: Duration = Duration::from_millis(50);
/// The bounds on how long a reader must outlive a chunk that no other follows.
const LINGER_MIN: Duration = Duration::from_millis(100);
const LINGER_MAX: Duration = Duration::from_secs(20);
/// How long a processed chunk is held at least, unless the command ends or the group rebalances.
const HOLD: Duration = Duration::from_secs(60);
/// The same for a command that follows its topic, whose group must not seem to lag.
const FOLLOWER_HOLD: Duration = Duration::from_secs(5);
/// The most ranges for which a warning says how to read them again.
const STARTS_MAX: usize = 16;

/// Standard output as a pipe, for a consumer with manual commits.
#[derive(Default)]
pub(super) struct Pipe {
    chunk_records: u32,
    /// The chunk that the reader has taken last, and when.
    taken: Option<(Records, Instant)>,
    /// How long the reader needed for the chunk before that.
    pace: Duration,
    /// The chunk that was still in the pipe at the last look.
    unread: Option<Records>,
    hold: Duration,
    /// The held chunks that are committed next.
    older: Held,
    /// Those that were processed since `turned_at`.
    newer: Held,
    turned_at: Option<Instant>,
    processed_at: Option<Instant>,
    /// How many records are committed, and the last of them.
    committed: (u64, Option<RecordId>),
    /// The first processed record in each range, with its topic.
    starts: BTreeMap<(TopicId, RangeSeq), (String, RecordId)>,
}

/// Consecutive chunks that are processed, and not committed.
#[derive(Default)]
struct Held {
    /// The last one of each topic.
    chunks: BTreeMap<String, Records>,
    count: u64,
    last: Option<RecordId>,
}

impl Pipe {
    /// Returns `None` unless standard output is a pipe.
    pub(super) fn of_stdout(follows: bool) -> Option<Self> {
        let is_pipe = FileType::from_raw_mode(fstat(io::stdout()).ok()?.st_mode) == FileType::Fifo;
        let hold = if follows { FOLLOWER_HOLD } else { HOLD };
        is_pipe.then(|| Self { chunk_records: 1, hold, ..Self::default() })
    }

    /// The most records to print at once.
    pub(super) fn chunk_records(&self) -> u32 {
        self.chunk_records
    }

    /// Whether [`deliver`](Self::deliver) was cancelled before the reader had taken its records.
    pub(super) fn has_unread(&self) -> bool {
        self.unread.is_some()
    }

    /// Waits until the reader has taken `records`, whose printing began at `started`.
    pub(super) async fn deliver(
        &mut self,
        records: Records,
        started: Instant,
        consumer: &StreamConsumer,
    ) -> io::Result<()> {
        self.unread = Some(records);
        while !self.poll_taken(consumer)? {
            // Nothing signals that a pipe is empty, and the runtime's timers are too coarse for a fast reader.
            match (started.elapsed() / 8).min(CHUNK_TIME) {
                pause if pause < Duration::from_millis(1) => std::thread::sleep(pause),
                pause => tokio::time::sleep(pause).await,
            }
        }
        Ok(())
    }

    /// Returns whether the reader has emptied the pipe. If that is new, commits the chunks whose hold has ended.
    pub(super) fn poll_taken(&mut self, consumer: &StreamConsumer) -> io::Result<bool> {
        if rustix::io::ioctl_fionread(io::stdout())? > 0 {
            return Ok(false);
        }
        let Some(records) = self.unread.take() else { return Ok(true) };
        let is_full = records.len() >= self.chunk_records as usize;
        if let Some((before, taken_at)) = self.taken.replace((records, Instant::now())) {
            self.pace = taken_at.elapsed();
            let fitting = CHUNK_TIME.as_micros() * before.len() as u128 / self.pace.as_micros().max(1);
            let limit = self.chunk_records << u32::from(is_full);
            self.chunk_records = u32::try_from(fitting).unwrap_or(u32::MAX).clamp(1, limit);
            self.on_processed(before);
        }
        if self.turned_at.is_some_and(|at| at.elapsed() >= self.hold) {
            self.turn(consumer);
        }
        Ok(true)
    }

    /// Waits until the reader would have failed on its last chunk by now. Cancel safe.
    pub(super) async fn linger(&mut self) {
        if let Some((_, taken_at)) = &self.taken {
            let linger = self.pace.mul_f32(1.25).clamp(LINGER_MIN, LINGER_MAX);
            tokio::time::sleep_until((*taken_at + linger).into()).await;
        }
        if let Some((last, _)) = self.taken.take() {
            self.on_processed(last);
        }
        self.chunk_records = 1;
    }

    /// Waits until the hold of every chunk has ended. Cancel safe.
    pub(super) async fn outlast_holds(&mut self) {
        self.linger().await;
        if let Some(at) = self.processed_at {
            tokio::time::sleep_until((at + self.hold).into()).await;
        }
    }

    /// Ends all holds, unless the reader has closed the pipe.
    pub(super) fn commit_processed(&mut self, consumer: &StreamConsumer) {
        if !super::output::is_closed() {
            self.turn(consumer);
            self.turn(consumer);
        }
    }

    /// The same for a command that stops early. The signal that stops it may be about to end the reader too.
    pub(super) async fn commit_if_reader_survives(&mut self, consumer: &StreamConsumer) {
        tokio::time::sleep(LINGER_MIN).await;
        self.commit_processed(consumer);
    }

    /// Commits the older chunks, and gives their place to the newer ones.
    fn turn(&mut self, consumer: &StreamConsumer) {
        let newer = std::mem::take(&mut self.newer);
        let due = std::mem::replace(&mut self.older, newer);
        for last in due.chunks.values() {
            drop(consumer.commit_through(last));
        }
        self.committed = (self.committed.0 + due.count, due.last.or(self.committed.1));
        self.turned_at = (self.older.count > 0).then(Instant::now);
    }

    fn on_processed(&mut self, records: Records) {
        let now = Instant::now();
        self.turned_at.get_or_insert(now);
        self.processed_at = Some(now);
        self.newer.count += records.len() as u64;
        for run in &records.page().runs {
            self.newer.last = Some(run.id(run.count.saturating_sub(1)));
            if self.starts.len() <= STARTS_MAX {
                let start = self.starts.entry((run.first.topic, run.first.range));
                start.or_insert_with(|| (records.topic().to_owned(), run.first));
            }
        }
        self.newer.chunks.insert(records.topic().to_owned(), records);
    }

    /// How many records the reader has taken that are not committed.
    pub(super) fn uncommitted(&self) -> u64 {
        let taken = self.taken.as_ref().map_or(0, |(records, _)| records.len() as u64);
        self.older.count + self.newer.count + taken
    }

    /// What the reader may miss if it has read ahead, if anything.
    ///
    /// It does not advise `group reset --to-id`, which could move other ranges forward, past unread records.
    pub(super) fn warning(&self, group: &str) -> Option<String> {
        let (count @ 1.., last) = self.committed else { return None };
        let last = last.map(|id| format!(", up to {id}")).unwrap_or_default();
        let group = types::text::quote(group);
        let mut text = format!(
            "The group commits {count} record(s) that the reader took{last}, whether or not it handles them; \
             --exec avoids that. To go back, run `malachi group reset TOPIC {group} --to-time TIME` with a time \
             before the oldest unhandled record"
        );
        if (1..=STARTS_MAX).contains(&self.starts.len()) {
            let commands =
                self.starts.values().map(|(topic, id)| format!("`malachi consume {topic} --from-id {id}`"));
            text += &format!(", or print them again with {}", Vec::from_iter(commands).join(" and "));
        }
        Some(text)
    }
}
