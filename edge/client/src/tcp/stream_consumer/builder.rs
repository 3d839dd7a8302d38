//! Configures a stream consumer, resolves its start position and starts its task.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use types::limits;
use wire::request::ResetGroup;
use wire::{Payload, Reason, Request, Str};

use super::StreamConsumer;
use super::reader::{Reader, Spawner};
use super::topics::Topics;
use crate::consumer::{CommitMode, Config, Outage};
use crate::tcp::client::string;
use crate::tcp::clock::Clock;
use crate::{Client, Error, Event, Selection};

/// How long another member may take to create a new group on its next topic.
const GROUP_CREATION_GRACE: Duration = Duration::from_secs(1);

/// Where a [`StreamConsumer`] starts, unless its group already exists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// At the earliest retained record.
    #[default]
    Beginning,
    /// After the latest record. Not for a group that reads a pattern.
    End,
    /// At the first record appended at or after this time, in Unix milliseconds.
    Time(u64),
    /// At a cursor that a consumer without a group saved.
    Cursor(Bytes),
    /// At the record with this id. See [`Client::seek_record`] for the other ranges.
    Record(String),
}

/// Configures a [`StreamConsumer`]. Created by [`Client::stream_consumer`].
#[derive(Clone, Debug)]
#[must_use]
pub struct StreamConsumerBuilder {
    client: Client,
    start: Start,
    selection: Option<Selection>,
    reconnect_timeout: Option<Duration>,
    config: Config,
}

impl Client {
    /// Starts building a [`StreamConsumer`], which opens a connection for each of up to 256 topics.
    ///
    /// `topics` is one name, or names and patterns separated by commas: `orders,logs.*`. A pattern is a prefix
    /// followed by `*`, and also matches the topics that are created later.
    pub fn stream_consumer(&self, topics: &str) -> StreamConsumerBuilder {
        let client = self.clone().without_retries();
        let config = Config::new(topics);
        StreamConsumerBuilder {
            client,
            start: Start::Beginning,
            selection: None,
            reconnect_timeout: None,
            config,
        }
    }
}

impl StreamConsumerBuilder {
    /// Joins this consumer group, and shares the topic's ranges with its other members. By default the
    /// consumer reads all ranges and commits nothing.
    pub fn group(mut self, group: impl Into<Bytes>) -> Self {
        self.config.group = Some(group.into());
        self
    }

    /// Sets the member name. A consumer of the same user that opens later with that name replaces this one, whose
    /// stream then ends with `member_fenced`. Default: `HOST-PID-RANDOM`.
    pub fn member(mut self, member: impl Into<Bytes>) -> Self {
        self.config.member = Some(member.into());
        self
    }

    /// Sets where to start. A group that has members or a committed position ignores it, and a topic that
    /// does not exist yet is read from its beginning.
    pub fn start(mut self, start: Start) -> Self {
        self.start = start;
        self
    }

    /// Reads only the selected records of one topic, like [`Client::scan`], without a group. The selection takes
    /// the place of [`start`](Self::start) and [`follow`](Self::follow).
    pub fn select(mut self, selection: Selection) -> Self {
        self.selection = Some(selection);
        self
    }

    /// Sets when a member commits. Default: [`CommitMode::Auto`].
    pub fn commit_mode(mut self, mode: CommitMode) -> Self {
        self.config.commit_mode = mode;
        self
    }

    /// Ends the stream with [`Error::RecordsLost`] in place of [`Event::Lost`]. The group
    /// stays before the gap. Default: `false`.
    pub fn fail_on_loss(mut self, fail: bool) -> Self {
        self.config.fail_on_loss = fail;
        self
    }

    /// Sets whether to wait for new records, and for a missing topic. Otherwise the stream ends once it has
    /// caught up, or with `no_such_topic`. Default: `true`.
    pub fn follow(mut self, follow: bool) -> Self {
        self.config.follow = follow;
        self
    }

    /// Ends the stream after exactly this many records. With several topics, each event then has one record.
    pub fn limit(mut self, records: u64) -> Self {
        self.config.limit = records;
        self
    }

    /// Sets the maximum records per event, capped at 1000. That is also the default, and the meaning of 0.
    pub fn max(mut self, max: u32) -> Self {
        self.config.max = if max == 0 { u32::MAX } else { max }.min(limits::FETCH_RECORDS_MAX);
        self
    }

    /// Sets how many records a member reads ahead of the application, capped at 10000. The default, 0, starts
    /// at 100 and grows while the application keeps up, to 4000 records or about 32 MiB.
    pub fn window(mut self, window: u32) -> Self {
        self.config.window = (window > 0).then_some(window.min(limits::STREAM_WINDOW_MAX));
        self
    }

    /// Sets the time between a member's heartbeats, limited to between 1 ms and 1 h. Keep it well below the
    /// broker's session timeout. Default: 1 s.
    pub fn heartbeat(mut self, heartbeat: Duration) -> Self {
        self.config.heartbeat = heartbeat.clamp(Duration::from_millis(1), Duration::from_secs(3600));
        self
    }

    /// Sets how long a member may hold records without finishing one, limited to between 1 ms and 49 days. It
    /// then loses its ranges, and gets [`Event::Evicted`] when it reads again. Default: 5 minutes.
    pub fn processing_timeout(mut self, timeout: Duration) -> Self {
        self.config.process.processing_timeout_ms = timeout.as_millis().try_into().unwrap_or(u32::MAX).max(1);
        self
    }

    /// Sets how long an outage may last before the stream fails. By default there is no limit, or
    /// [`Options::reconnect_timeout`](crate::Options::reconnect_timeout) if [`follow`](Self::follow) is off.
    pub fn reconnect_timeout(mut self, timeout: Duration) -> Self {
        self.reconnect_timeout = Some(timeout);
        self
    }

    /// Fixes the start position and starts reading in the background, so [`Start::End`] misses no record that
    /// is produced after this returns.
    ///
    /// Fails with [`Error::InvalidUsage`] for a member without a group, with `invalid_topic_name`, or if the
    /// start position cannot be resolved. The stream reports all other errors.
    pub async fn open(mut self) -> Result<StreamConsumer, Error> {
        self.config.activity = Arc::default();
        if self.config.group.is_some() && self.config.member.is_some() {
            (self.config.process.started_ms, self.config.process.id) = self.rank().await?;
        }
        if self.config.group.is_some() {
            self.config.member.get_or_insert_with(generate_member_name);
        } else if self.config.member.is_some() {
            return Err(Error::InvalidUsage("a member requires a consumer group"));
        }
        let topics = Topics::parse(&self.config.topic)?;
        // A group exists only on its topics. If none of them is left, it cannot be distinguished from a new one.
        let starts_at_end = matches!(self.start, Start::End | Start::Time(u64::MAX));
        if starts_at_end && topics.has_patterns() && self.config.group.is_some() {
            return Err(Error::InvalidUsage(
                "a group cannot start a pattern at the end, because a restart could skip the records of new \
                 topics; start it at the end once with the topics' names, then use the pattern with the default start",
            ));
        }
        if !topics.is_single() {
            if self.selection.is_some() || matches!(self.start, Start::Cursor(_) | Start::Record(_)) {
                return Err(Error::InvalidUsage("a selection, a cursor or a record id needs a single topic"));
            }
            // The topics share the limit, so none may take a page that exceeds it.
            self.config.max = if self.config.limit < u64::MAX { 1 } else { self.config.max };
        }
        // A scanner follows by itself.
        self.config.follow &= self.selection.is_none();
        let options = self.client.connection().options();
        let default_timeout = if self.config.follow { Duration::MAX } else { options.reconnect_timeout };
        let reconnect_timeout = self.reconnect_timeout.unwrap_or(default_timeout);
        let spawner = Spawner { config: self.config.clone(), reconnect_timeout, runtime: Handle::current() };
        let mut readers = match self.selection.take() {
            Some(selection) => vec![Box::pin(self.scan(selection, &spawner)).await?],
            None => Box::pin(self.read(&topics, &spawner)).await?,
        };
        let mut listings = None;
        if topics.has_patterns() && self.config.follow {
            let (sender, receiver) = mpsc::channel(1);
            let outage = Outage::new(reconnect_timeout, options.seed);
            let watcher = spawner.until_closed(&self.config.topic, |shared| {
                topics.clone().watch(options, outage, sender, shared)
            });
            if readers.is_empty() {
                watcher.shared.inbox().report(Event::WaitingForTopic);
            }
            readers.push(watcher);
            listings = Some(receiver);
        }
        let last = readers.len().checked_sub(1).ok_or(Error::Refused(Reason::NoSuchTopic))?;
        let latest = (last, self.config.topic.into());
        let remaining = self.config.limit;
        Ok(StreamConsumer { topics, spawner, readers, listings, latest, remaining, denied: BTreeSet::new() })
    }

    /// Places this consumer after all that were opened before it. It uses the cluster's time, because the clocks
    /// of the clients' hosts may differ.
    async fn rank(&self) -> Result<(u64, u64), Error> {
        let local = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let Payload::Time(started_ms) = self.retry(|| self.client.call(Request::ClusterTime)).await? else {
            return Err(crate::link::unexpected_payload());
        };
        Ok((started_ms, local.as_nanos() as u64))
    }

    async fn scan(&self, selection: Selection, spawner: &Spawner) -> Result<Reader, Error> {
        if self.config.group.is_some() {
            return Err(Error::InvalidUsage("a group would commit the records that a selection leaves out"));
        }
        let mut scanner = self.client.scan(&self.config.topic, selection).await?;
        if let Some(timeout) = self.reconnect_timeout {
            scanner.set_reconnect_timeout(timeout);
        }
        Ok(spawner.until_closed(&self.config.topic, |shared| super::selection::run(scanner, shared)))
    }

    async fn read(&self, topics: &Topics, spawner: &Spawner) -> Result<Vec<Reader>, Error> {
        let names = self.retry(|| topics.resolve(&self.client)).await?;
        // A match that an existing group has not seen was created since it started, perhaps while all its
        // members were down. The start position would skip that topic's first records.
        let resumes =
            topics.has_patterns() && self.start != Start::Beginning && self.group_exists(&names).await?;
        let mut starts = Vec::new();
        for topic in &names {
            let cursor = if resumes && topics.is_optional(topic) {
                None
            } else {
                match self.retry(|| self.resolve_start(topic)).await {
                    Err(Error::Refused(Reason::NoSuchTopic)) => None,
                    // The topic's reader reports it.
                    Err(Error::Refused(Reason::PermissionDenied)) if topics.is_optional(topic) => None,
                    Err(Error::Refused(Reason::RecordExpired)) if self.group_exists(&names).await? => None,
                    resolved => resolved?,
                }
            };
            starts.push((topic, cursor));
        }
        let options = self.client.connection().options();
        Ok(starts
            .into_iter()
            .map(|(topic, cursor)| spawner.read(topic, cursor, Arc::clone(&options)))
            .collect())
    }

    /// No event can reach the application yet, so this wait is never unlimited by default.
    async fn retry<T, F: Future<Output = Result<T, Error>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, Error> {
        let options = self.client.options();
        let clock = Clock::start();
        let mut outage =
            Outage::new(self.reconnect_timeout.unwrap_or(options.reconnect_timeout), options.seed);
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let Some(delay) = outage.retry_delay(&error, clock.now()) else { return Err(error) };
            (options.on_retry)(&error);
            tokio::time::sleep(delay).await;
        }
    }

    /// Whether the group exists on any of the topics. Waits while another member is creating it on the rest.
    async fn group_exists(&self, topics: &BTreeSet<String>) -> Result<bool, Error> {
        let Some(group) = &self.config.group else { return Ok(false) };
        let mut previous = 0;
        loop {
            let mut found = 0;
            for topic in topics {
                match self.retry(|| self.client.describe_group(topic, group)).await {
                    Ok(_) => found += 1,
                    Err(Error::Refused(Reason::NoSuchGroup | Reason::NoSuchTopic)) => {}
                    Err(error) => return Err(error),
                }
            }
            if found <= previous || found == topics.len() {
                return Ok(found.max(previous) > 0);
            }
            previous = found;
            tokio::time::sleep(GROUP_CREATION_GRACE).await;
        }
    }

    /// Returns the cursor to start at. A new group is created there.
    async fn resolve_start(&self, topic: &str) -> Result<Str, Error> {
        let cursor = match &self.start {
            Start::Beginning => return Ok(None),
            Start::End => self.client.seek_time(topic, u64::MAX).await?,
            Start::Time(at_ms) => self.client.seek_time(topic, *at_ms).await?,
            Start::Cursor(cursor) => cursor.clone(),
            Start::Record(id) => self.client.seek_record(topic, id).await?,
        };
        if let Some(group) = &self.config.group {
            self.create_group_if_new(topic, group, cursor.clone()).await?;
        }
        Ok(Some(cursor))
    }

    async fn create_group_if_new(&self, topic: &str, group: &Bytes, cursor: Bytes) -> Result<(), Error> {
        let topic = string(topic.as_bytes());
        let group = Some(group.clone());
        let cursor = Some(cursor);
        let create = ResetGroup { topic, group, cursor, source_group: None, force: false, dry_run: false };
        match self.client.call(Request::CreateGroup(create)).await {
            Ok(_) | Err(Error::Refused(Reason::AlreadyExists)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// A unique member name that tells an operator where the member runs.
fn generate_member_name() -> Bytes {
    let system = rustix::system::uname();
    let random = RandomState::new().hash_one(()) >> 32;
    format!("{:.64}-{}-{random:08x}", system.nodename().to_string_lossy(), std::process::id()).into()
}
