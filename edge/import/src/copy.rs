//! The work of one round: checks that the source continues each copy, and copies up to the listed ends.

use std::collections::VecDeque;
use std::rc::Rc;
use std::slice;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Reason};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use kafka::source::Committed;
use tokio::time::Instant;
use types::collections::SharedSort;

use crate::compare::Pair;
use crate::entries::Status;
use crate::fetch::{FETCH_BYTES_MAX, FETCH_BYTES_MIN, Fetched, Reader, base_offset, fetch, invalid_batch};
use crate::moment::Moment;
use crate::topic::{Partition, Topic, partitions};
use crate::{Error, Importer, Mode, Progress, Result, StopCause, cannot, concurrently, jumps};

/// Each has its own connections to both clusters, and fetches while its previous appends are in flight.
pub(crate) const WORKERS: usize = 4;
/// A long copy starts a new round this often, so that it also follows the partitions that have caught up.
const ROUND_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Limits {
    /// After it, only the partitions that have not had a turn get one.
    deadline: Instant,
    fetch_bytes: i32,
}

impl Importer<'_> {
    /// Must directly follow the listing that began at `listed_at`.
    pub(crate) async fn copy(&self, listed_at: Moment) -> Result<()> {
        let mut topics = self.attached();
        // Another importer may have copied more than an older listing shows.
        topics.retain(|topic| topic.attached_at <= listed_at);
        let listed = topics.len();
        topics.retain(|topic| self.entries.borrow()[&topic.name].quarantine.is_none());
        let has_quarantined = topics.len() < listed;
        let quarters = if self.was_overloaded.take() { 2 } else { 5 };
        self.fetch_bytes.set((self.fetch_bytes.get() / 4 * quarters).clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX));
        self.check_partitions(&self.workers, &topics).await?;
        // A topic may never get to the end of a round, if another importer is always faster.
        for topic in &topics {
            topic.settle(listed_at);
        }
        let (first, others): (Vec<_>, Vec<_>) =
            topics.iter().cloned().partition(|topic| self.options.first.matches(&topic.name));
        self.copy_records(&first).await?;
        let has_more = has_quarantined || others.iter().any(|topic| !topic.is_copied());
        if has_more && self.has_copied_first(&first)? {
            self.first_copied_at.set(Some(listed_at));
            self.copy_records(&others).await?;
        }
        for topic in &topics {
            topic.settle(listed_at);
        }
        Ok(())
    }

    /// Gives each partition of a quarantined topic one turn.
    pub(crate) async fn copy_alone(&self, client: &Client, topic: &Rc<Topic>) -> Result<()> {
        let topics = slice::from_ref(topic);
        self.check_partitions(slice::from_ref(client), topics).await?;
        let limits = Limits { deadline: Instant::now(), fetch_bytes: FETCH_BYTES_MIN };
        self.work(client, readers(topics).into(), limits).await
    }

    /// `first` has those of the topics of `--first` that take part in this round.
    fn has_copied_first(&self, first: &[Rc<Topic>]) -> Result<bool> {
        for entry in self.entries_where(|entry| self.options.first.matches(&entry.original.name)) {
            let name = &entry.original.name;
            if first.iter().any(|topic| topic.name == *name && topic.is_copied()) {
                continue;
            }
            match entry.status {
                Status::Attached => {}
                Status::Finished => self.tolerate(Error::Refused(format!(
                    "topic {name:?} is promoted, so new records may need schemas that it lacks (--first '' continues)"
                )))?,
                Status::Waiting | Status::Stopped => {
                    self.remind(format!("all other topics wait for topic {name:?}, because of --first"));
                }
            }
            return Ok(false);
        }
        Ok(true)
    }

    pub(crate) async fn check_partitions(&self, clients: &[Client], topics: &[Rc<Topic>]) -> Result<()> {
        let unchecked = partitions(topics).filter(|(topic, partition)| {
            let log = &partition.log;
            let continues = partition.is_verified.get()
                && (log.start..=log.high_watermark).contains(&partition.copied.get());
            log.error.is_none() && !topic.has_failed.get() && !continues
        });
        let jobs = unchecked.zip(clients.iter().cycle()).map(|((topic, partition), client)| async move {
            let began = Instant::now();
            let result = Box::pin(self.check_continuity(client, topic, partition)).await;
            partition.is_verified.set(result.is_ok());
            self.conclude(client, topic, result, began.elapsed()).await
        });
        concurrently(jobs).await.map(drop)
    }

    /// Takes a topic out of the round at its first error.
    async fn conclude(
        &self,
        client: &Client,
        topic: &Topic,
        result: Result<()>,
        took: Duration,
    ) -> Result<()> {
        let Err(error) = result else { return Ok(()) };
        if error.reason() == Some(Reason::Overloaded) {
            self.was_overloaded.set(true);
        }
        self.quarantine_if_slow(&topic.name, took);
        if topic.has_failed.replace(true) {
            return Ok(());
        }
        self.fail(client, &topic.name, error).await
    }

    async fn check_continuity(&self, client: &Client, topic: &Topic, partition: &Partition) -> Result<()> {
        let log = &partition.log;
        let copied = partition.copied.get();
        if copied > log.high_watermark {
            let end = log.high_watermark;
            let text = format!("Kafka truncated {log}: it ends at {end}, and the copy at {copied}");
            return Err(Error::Stopped(StopCause::Truncated, text));
        }
        if copied >= log.start {
            let pair = Pair { source: &self.source, client, topic, partition };
            return pair.check_last_record().await;
        }
        if !self.options.allow_gaps {
            let last = log.start - 1;
            let text = format!(
                "Kafka deleted offsets {copied} to {last} of {log} before they were copied (--allow-gaps continues)"
            );
            return Err(Error::Stopped(StopCause::Gap, text));
        }
        self.warn(format!("Kafka deleted records of {topic} before they were copied"));
        if self.options.mode == Mode::DryRun {
            return Ok(());
        }
        let gap = Committed { offsets: copied..log.start, batches: Bytes::new(), records: 0 };
        self.append(client, topic, partition, gap).await
    }

    /// Copies up to the last stable offsets. Stops after [`ROUND_TIME`], once every partition has had its turn.
    async fn copy_records(&self, topics: &[Rc<Topic>]) -> Result<()> {
        let limits = Limits { deadline: Instant::now() + ROUND_TIME, fetch_bytes: self.fetch_bytes.get() };
        let mut readers = readers(topics);
        readers.shared_sort_by_key(|it| it.partition.log.last_stable - it.partition.copied.get());
        let workers = self.workers.iter().enumerate().map(|(number, client)| {
            self.work(client, readers.iter().skip(number).step_by(WORKERS).copied().collect(), limits)
        });
        try_join_all(workers).await.map(drop)
    }

    async fn work(&self, client: &Client, mut queue: VecDeque<Reader<'_>>, limits: Limits) -> Result<()> {
        let mut fetched = Vec::<Fetched<'_>>::new();
        let mut fetch_time = Duration::ZERO;
        while !queue.is_empty() || !fetched.is_empty() {
            queue.retain(|reader| !reader.topic.has_failed.get());
            if Instant::now() >= limits.deadline {
                queue.retain(|reader| !reader.has_advanced);
            }
            let appends = try_join_all(
                fetched.into_iter().map(|(reader, read)| self.store(client, reader, read, fetch_time)),
            );
            let began = Instant::now();
            let next = fetch(&self.source, &mut queue, limits.fetch_bytes)
                .map(|read| Ok::<_, Error>((read, began.elapsed())));
            (fetched, fetch_time) = tokio::try_join!(appends, next)?.1;
        }
        Ok(())
    }

    async fn store(
        &self,
        client: &Client,
        reader: Reader<'_>,
        read: Result<Committed>,
        fetch_time: Duration,
    ) -> Result<()> {
        match read {
            Ok(_) if reader.topic.has_failed.get() => Ok(()),
            Ok(read) => {
                let began = Instant::now();
                let result = self.append(client, reader.topic, reader.partition, read).await;
                self.conclude(client, reader.topic, result, began.elapsed()).await
            }
            Err(error) => self.conclude(client, reader.topic, Err(error), fetch_time).await,
        }
    }

    /// An expired tombstone leaves an unused offset, and matters only if earlier records were copied.
    fn check_tombstones(&self, topic: &Topic, partition: &Partition, read: &Committed) -> Result<()> {
        let from = read.offsets.start;
        let first = base_offset(&read.batches).map_or(from, |base| base.min(from));
        let uses_all_offsets = read.records >= read.offsets.end - first;
        if uses_all_offsets || from <= partition.log.start || !topic.may_miss_tombstones() {
            return Ok(());
        }
        let problem =
            format!("{topic} has not caught up for its delete.retention.ms, and may keep deleted keys");
        if self.options.allow_stale {
            self.warn(problem);
            return Ok(());
        }
        let place = format!("partition {} has unused offsets from {from} on", partition.index());
        Err(Error::Stopped(StopCause::Stale, format!("{problem}: {place} (--allow-stale continues)")))
    }

    async fn append(
        &self,
        client: &Client,
        topic: &Topic,
        partition: &Partition,
        read: Committed,
    ) -> Result<()> {
        self.check_tombstones(topic, partition, &read)?;
        let log = &partition.log;
        let Committed { offsets, batches, records } = read;
        let bytes = batches.len() as u64;
        let from = offsets.start;
        let end = offsets.end;
        let appended = jumps::append(client, topic, partition.index(), offsets, batches.clone()).await;
        match appended {
            Ok(()) => partition.copied.set(end),
            Err(error) if blames_batch(&error, batches.len()) => {
                return Err(invalid_batch(log, from, &batches, &error));
            }
            Err(error) => return Err(cannot("append to", log)(error)),
        }
        self.progress.update(|it| Progress { records: it.records + records, bytes: it.bytes + bytes, ..it });
        self.advance(end - from);
        Ok(())
    }
}

/// One for each partition that lacks records.
fn readers(topics: &[Rc<Topic>]) -> Vec<Reader<'_>> {
    partitions(topics)
        .filter_map(|(topic, partition)| Reader::new(topic, partition, partition.copied.get()))
        .collect()
}

/// An oversized frame closes its connection, and so also fails the appends of other topics. Those fit into a fetch.
fn blames_batch(error: &client::Error, bytes: usize) -> bool {
    match error.reason() {
        Some(Reason::InvalidBatch) => true,
        Some(Reason::FrameTooLarge) => bytes > FETCH_BYTES_MAX as usize,
        _ => matches!(error, client::Error::TooLarge { .. }),
    }
}
