//! Runs the rounds of an import, and repeats those that fail temporarily.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Reason};
use futures_util::future::{LocalBoxFuture, try_join_all};
use kafka::source::Committed;
use tokio::time::{Instant, sleep, sleep_until};
use types::collections::SharedSort;

use crate::checkpoint::Checkpoint;
use crate::compare::compare;
use crate::fetch::{FETCH_BYTES_MAX, FETCH_BYTES_MIN, Reader, fetch};
use crate::topic::{Partition, State, Topic, sum};
use crate::{Error, Mode, Options, Progress, Report, Result, Selection, Source, cannot, expiry};

/// Each has its own connections to both clusters, and fetches while its previous appends are in flight.
const WORKERS: usize = 4;
/// A long copy starts a new round this often, so that it also follows the partitions that have caught up.
const ROUND_TIME: Duration = Duration::from_secs(20);
/// The least time between two looks at a source that had nothing more.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);
const WARNINGS_MAX: usize = 10_000;

/// An import from one source into one cluster.
pub struct Importer<'a> {
    pub(crate) options: Options,
    pub(crate) source: Source,
    /// One for each worker.
    pub(crate) clients: Vec<Client>,
    pub(crate) topics: BTreeMap<Rc<str>, Topic>,
    /// A hash of the offsets last copied, by group and topic.
    pub(crate) groups: RefCell<BTreeMap<(String, Rc<str>), u64>>,
    warnings: RefCell<BTreeSet<String>>,
    progress: &'a Cell<Progress>,
    /// Waits until the copy has reached it.
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) checkpoint_due: Instant,
}

impl<'a> Importer<'a> {
    /// `target` must open further connections like `client`.
    pub async fn new(
        source: Source,
        (client, mut target): (Client, client::Options),
        options: Options,
        progress: &'a Cell<Progress>,
    ) -> Self {
        progress.set(Progress { phase: "reading metadata", ..Progress::default() });
        // Workers share a connection rather than wait out a login rate limit.
        target.reconnect_timeout = Duration::ZERO;
        let mut clients = vec![client; WORKERS];
        for client in clients.iter_mut().skip(1).filter(|_| options.mode != Mode::DryRun) {
            let Ok(own) = Box::pin(Client::connect_with(target.clone())).await else { break };
            *client = own;
        }
        let (topics, groups, warnings) = Default::default();
        Self {
            options,
            source,
            clients,
            topics,
            groups,
            warnings,
            progress,
            checkpoint: None,
            checkpoint_due: Instant::now(),
        }
    }

    /// Runs until the [`Mode`] is satisfied. It may be cancelled at any time.
    // Boxed, so that it is compiled here, and not in the less optimized caller.
    #[inline(never)]
    pub fn run(&mut self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async {
            let mut failing_since = None;
            loop {
                let before = self.work_done();
                let result = self.round(failing_since.is_some()).await;
                let is_overloaded =
                    matches!(result, Err(Error::Target(_, client::Error::Refused(Reason::Overloaded))));
                let bytes = self.source.fetch_bytes / 4 * if is_overloaded { 2 } else { 5 };
                self.source.fetch_bytes = bytes.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
                match result {
                    Ok(true) => return Ok(()),
                    Ok(false) => failing_since = None,
                    // A source that never answered is more likely misconfigured than down.
                    Err(error) if !error.is_temporary() || self.source.brokers.is_empty() => {
                        return Err(error);
                    }
                    Err(error) => {
                        failing_since = failing_since.filter(|_| self.work_done() == before);
                        let elapsed = failing_since.get_or_insert_with(Instant::now).elapsed();
                        if elapsed >= self.options.retry_timeout {
                            return Err(error);
                        }
                        (self.options.on_warning)(&format!("{error}; retrying"));
                        self.progress.update(|it| Progress { phase: "retrying", ..it });
                        sleep(elapsed.clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)).await;
                    }
                }
            }
        })
    }

    /// Changes whenever the import advances.
    fn work_done(&self) -> u64 {
        sum(self.partitions().flat_map(|(_, it)| [it.copied.get(), it.compared.get().unwrap_or(0)]))
    }

    /// Returns whether the import is complete.
    async fn round(&mut self, is_retry: bool) -> Result<bool> {
        let mode = self.options.mode;
        self.refresh(is_retry).await?;
        let next_poll = Instant::now() + POLL_INTERVAL;
        match mode {
            Mode::DryRun => {
                for offsets in self.read_groups().await? {
                    self.store_group(&offsets).await?;
                }
                self.check_expiry().await?;
                return Ok(true);
            }
            Mode::Finish => self.partitions().try_for_each(|(_, it)| it.check_idle())?,
            Mode::Copy | Mode::Follow => {
                if self.checkpoint.is_none() && Instant::now() >= self.checkpoint_due {
                    self.begin_checkpoint().await?;
                }
            }
        }
        let is_following = self.progress.get().phase == "following";
        self.begin(if is_following { "following" } else { "copying" }, |it| it.copied.get());
        self.copy(Instant::now() + ROUND_TIME).await?;
        let is_copied = self.partitions().all(|(_, it)| it.copied.get() >= it.goal);
        if mode == Mode::Finish {
            return if is_copied { self.finish(next_poll).await } else { Ok(false) };
        }
        self.store_checkpoint().await?;
        let blocking = self.blocking_partition();
        if let Some(Partition { log, .. }) = blocking {
            self.warn(format!(
                "the groups' offsets are not copied while {log} has an open transaction in Kafka"
            ));
        }
        if mode == Mode::Copy && is_copied && (self.checkpoint.is_none() || blocking.is_some()) {
            self.check_expiry().await?;
            return Ok(true);
        }
        if mode == Mode::Follow {
            let has_caught_up = self.partitions().all(|(_, it)| it.copied.get() >= it.log.last_stable);
            self.begin(if has_caught_up { "following" } else { "copying" }, |it| it.copied.get());
        }
        sleep_until(next_poll).await;
        Ok(false)
    }

    /// Reads the source's topics and offsets, checks that they continue the copy, and creates the new topics.
    pub(crate) async fn refresh(&mut self, reads_ends: bool) -> Result<()> {
        let client = &self.clients[0];
        let dry_run = self.options.mode == Mode::DryRun;
        // A creation that failed may have been applied.
        self.topics.retain(|_, it| it.state != State::New);
        for topic in self.topics.values().filter(|it| reads_ends && it.state == State::Importing) {
            topic.read_ends(client).await?;
        }
        let originals = self.source.topics(&self.options.topics).await?;
        let mut gone: BTreeSet<_> = self.topics.keys().cloned().collect();
        if originals.is_empty() {
            let problem = "Kafka has no selected topic that this user may describe".to_owned();
            return Err(if gone.is_empty() { Error::Refused(problem) } else { Error::Unavailable(problem) });
        }
        for original in originals {
            gone.remove(&original.name);
            if let Some(topic) = self.topics.get_mut(&original.name) {
                topic.update(original)?;
            } else {
                let (topic, warnings) = Topic::inspect(&self.source, client, &self.options, original).await?;
                warnings.into_iter().for_each(|it| self.warn(it));
                self.topics.insert(topic.name.clone(), topic);
            }
        }
        for name in gone {
            self.topics.remove(&name);
            self.warn(format!("topic {name:?} is no longer in Kafka"));
        }
        for (topic, partition) in self.partitions() {
            self.check_continuity(topic, partition).await?;
        }
        for topic in self.topics.values_mut().filter(|it| it.state == State::New && !dry_run) {
            topic.create(client, false).await?;
        }
        Ok(())
    }

    async fn check_continuity(&self, topic: &Topic, partition: &Partition) -> Result<()> {
        let log = &partition.log;
        let copied = partition.copied.get();
        if copied > log.high_watermark {
            let end = log.high_watermark;
            return Err(Error::Changed(format!(
                "Kafka truncated {log}: it ends at {end}, and the copy at {copied}"
            )));
        } else if copied >= log.start {
            return Ok(());
        } else if !self.options.allow_gaps {
            let last = log.start - 1;
            return Err(Error::Changed(format!(
                "Kafka deleted offsets {copied} to {last} of {log} before they were copied (--allow-gaps continues)"
            )));
        }
        self.warn(format!("Kafka deleted records of {topic} before they were copied"));
        if self.options.mode == Mode::DryRun {
            return Ok(());
        }
        let gap = Committed { offsets: copied..log.start, batches: Bytes::new(), records: 0 };
        self.append(&self.clients[0], (topic, partition), gap).await
    }

    /// Copies up to the last stable offsets. Stops after `deadline`, once every partition has had its turn.
    async fn copy(&self, deadline: Instant) -> Result<()> {
        let mut readers: Vec<_> =
            self.partitions().filter_map(|(topic, it)| Reader::new(topic, it, it.copied.get())).collect();
        readers.shared_sort_by_key(|it| it.partition.log.last_stable - it.partition.copied.get());
        let worker = async |(number, client): (usize, &Client)| -> Result<()> {
            let mut queue: VecDeque<_> = readers.iter().skip(number).step_by(WORKERS).copied().collect();
            let mut fetched = Vec::<(Reader<'_>, Committed)>::new();
            while !queue.is_empty() || !fetched.is_empty() {
                if Instant::now() >= deadline {
                    queue.retain(|it| !it.has_advanced);
                }
                let appends =
                    fetched.into_iter().map(|(it, read)| self.append(client, (it.topic, it.partition), read));
                (_, fetched) = tokio::try_join!(try_join_all(appends), fetch(&self.source, &mut queue))?;
            }
            Ok(())
        };
        try_join_all(self.clients.iter().enumerate().map(worker)).await.map(drop)
    }

    async fn append(
        &self,
        client: &Client,
        (topic, partition): (&Topic, &Partition),
        read: Committed,
    ) -> Result<()> {
        let Committed { offsets, batches, records } = read;
        let bytes = batches.len() as u64;
        let from = offsets.start;
        let end = offsets.end;
        let appended = topic.at(client).append(partition.index(), offsets, batches).await;
        appended.map_err(cannot("append to", format_args!("{} at offset {from}", partition.log)))?;
        partition.copied.set(end);
        self.progress.update(|it| Progress { records: it.records + records, bytes: it.bytes + bytes, ..it });
        self.advance(end - from);
        Ok(())
    }

    /// Copies the offsets of a source that should be idle. Returns false if it has a new topic to copy first.
    async fn copy_final_offsets(&mut self) -> Result<bool> {
        self.begin_checkpoint().await?;
        self.partitions().try_for_each(|(_, partition)| partition.check_idle())?;
        self.store_checkpoint().await
    }

    /// Only warns unless the import is finishing, so that the operator knows before the cut-over.
    async fn check_expiry(&self) -> Result<()> {
        let client = &self.clients[0];
        let mut losses = Vec::new();
        for topic in self.topics.values().filter(|topic| topic.state == State::Importing) {
            losses.extend(expiry::by_retention(client, &topic.name).await?);
            if !topic.is_compacted && topic.is_compacted_in(client).await? {
                losses.push(format!(
                    "compaction would delete records of {topic}, which Kafka does not compact"
                ));
            }
        }
        let is_accepted = self.options.allow_expiry || self.options.mode != Mode::Finish;
        expiry::check(losses, is_accepted, |loss| self.warn(format!("after the import, {loss}")))
    }

    /// Compares, and opens the topics if the source is still unchanged at `next_poll` or later.
    async fn finish(&mut self, next_poll: Instant) -> Result<bool> {
        let prefix = format!("{}/", self.source.cluster_id);
        for (name, source) in unfinished(&self.clients[0], &self.options.topics).await? {
            if source.starts_with(&prefix) && !self.topics.contains_key(&*name) {
                return Err(Error::Changed(format!(
                    "topic {name:?} is no longer in Kafka, or this user may not describe it"
                )));
            }
        }
        if !self.copy_final_offsets().await? {
            return Ok(false);
        }
        // Before the comparison, which is downtime.
        self.check_expiry().await?;
        self.compare_all().await?;
        self.progress.update(|it| Progress { phase: "finishing", ..it });
        sleep_until(next_poll).await;
        self.refresh(true).await?;
        // Offsets that differ from the first copy mean that a group has committed.
        let is_copied = self.copy_final_offsets().await?;
        // The source may have a new topic.
        if !is_copied || self.partitions().any(|(_, it)| it.compared.get().is_none()) {
            return Ok(false);
        }
        // Records have aged during the comparison.
        self.check_expiry().await?;
        for topic in self.topics.values_mut().filter(|it| it.state == State::Importing) {
            topic.at(&self.clients[0]).finish().await.map_err(cannot("open", &topic))?;
            topic.state = State::Finished;
        }
        Ok(true)
    }

    async fn compare_all(&self) -> Result<()> {
        self.begin("comparing", |it| it.compared.get().map_or(0, |_| it.goal));
        let jobs = RefCell::new(self.partitions().filter(|(_, it)| it.compared.get().is_none()));
        let next = || jobs.borrow_mut().next();
        let workers = self.clients.iter().map(async |client| -> Result<()> {
            while let Some(job) = next() {
                job.1
                    .compared
                    .set(Some(compare(&self.source, client, job, |count| self.advance(count)).await?));
            }
            Ok(())
        });
        try_join_all(workers).await.map(drop)
    }

    /// The partitions of the topics that are not finished.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (&Topic, &Partition)> {
        let topics = self.topics.values().filter(|it| it.state != State::Finished);
        topics.flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
    }

    fn begin(&self, phase: &'static str, position: fn(&Partition) -> u64) {
        let [done, total] = [position, |it| it.log.last_stable]
            .map(|offset| sum(self.partitions().map(|(_, it)| offset(it).saturating_sub(it.log.start))));
        self.progress.update(|it| Progress { phase, done: done.min(total), total, ..it });
    }

    fn advance(&self, offsets: u64) {
        self.progress.update(|it| Progress { done: it.done.saturating_add(offsets).min(it.total), ..it });
    }

    pub(crate) fn warn(&self, text: String) {
        let mut warnings = self.warnings.borrow_mut();
        if !warnings.contains(&text) {
            (self.options.on_warning)(&text);
            if warnings.len() < WARNINGS_MAX {
                warnings.insert(text);
            }
        }
    }

    /// What has been done so far.
    #[must_use]
    pub fn report(self) -> Report {
        let topics: Vec<_> = self.topics.values().map(Topic::report).collect();
        let mut groups: Vec<_> = self.groups.take().into_keys().map(|it| it.0).collect();
        groups.dedup();
        Report {
            groups,
            copied_records: self.progress.get().records,
            copied_bytes: self.progress.get().bytes,
            compared_records: self
                .topics
                .values()
                .flat_map(|it| &it.partitions)
                .filter_map(|it| it.compared.get())
                .sum(),
            remaining_offsets: sum(topics.iter().map(|it| it.remaining_offsets)),
            finished: !topics.is_empty() && self.partitions().next().is_none(),
            dry_run: self.options.mode == Mode::DryRun,
            warnings: self.warnings.take().into_iter().collect(),
            topics,
        }
    }
}

/// Options of [`force_finish`].
#[derive(Debug)]
pub struct ForceOptions {
    pub topics: Selection,
    /// Turns [`Error::WouldExpire`] into warnings.
    pub allow_expiry: bool,
    pub dry_run: bool,
    pub on_warning: fn(&str),
}

/// Opens the selected topics as they are, without their source. Returns their names.
pub async fn force_finish(client: &Client, options: &ForceOptions) -> Result<Vec<String>> {
    let warn = |text: String| (options.on_warning)(&text);
    let topics = unfinished(client, &options.topics).await?;
    let mut losses = Vec::new();
    for name in topics.keys() {
        losses.extend(expiry::by_retention(client, name).await?);
        // The source may have been lost before the first checkpoint.
        if client.groups(name).await.map_err(cannot("list the groups of", name))?.is_empty() {
            warn(format!(
                "no group has offsets on topic {name:?}, so its consumers follow auto.offset.reset"
            ));
        }
    }
    expiry::check(losses, options.allow_expiry || options.dry_run, warn)?;
    for (name, source) in topics.iter().filter(|_| !options.dry_run) {
        client.import(name, source).finish().await.map_err(cannot("open the topic", name))?;
    }
    Ok(topics.into_keys().collect())
}

/// The target's selected topics that are being imported, and their sources.
async fn unfinished(client: &Client, selection: &Selection) -> Result<BTreeMap<String, String>> {
    let topics = client.topics("").await.map_err(cannot("list", "the topics"))?;
    let mut found = BTreeMap::new();
    for name in topics.iter().map(|it| String::from_utf8_lossy(&it.name)).filter(|it| selection.contains(it))
    {
        let setup = match client.describe_setup(&name).await {
            Err(error) if error.reason() == Some(Reason::NoSuchTopic) => None,
            result => Some(result.map_err(cannot("describe the topic", &name))?),
        };
        let import = setup.and_then(|it| it.import).filter(|it| !it.is_finished);
        found.extend(import.map(|it| (name.into_owned(), it.source)));
    }
    Ok(found)
}
