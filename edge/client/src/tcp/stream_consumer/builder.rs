//! Configures a stream consumer, resolves its start position and starts its task.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};
use types::{TopicName, limits};
use wire::request::ResetGroup;
use wire::{Reason, Request, Str};

use super::{Shared, StreamConsumer};
use crate::consumer::{CommitMode, Config, Inbox, Member, Outage, Poller};
use crate::tcp::client::string;
use crate::tcp::clock::Clock;
use crate::{Client, Error};

/// Where a [`StreamConsumer`] starts, unless its group already exists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// At the earliest retained record.
    #[default]
    Beginning,
    /// After the latest record.
    End,
    /// At the first record appended at or after this time, in Unix milliseconds.
    Time(u64),
    /// At a cursor that a consumer without a group saved.
    Cursor(Bytes),
}

/// Configures a [`StreamConsumer`]. Created by [`Client::stream_consumer`].
#[derive(Clone, Debug)]
#[must_use]
pub struct StreamConsumerBuilder {
    client: Client,
    start: Start,
    reconnect_timeout: Option<Duration>,
    config: Config,
}

impl Client {
    /// Starts building a [`StreamConsumer`], which opens its own connection.
    pub fn stream_consumer(&self, topic: &str) -> StreamConsumerBuilder {
        let (client, config) = (self.clone(), Config::new(topic));
        StreamConsumerBuilder { client, start: Start::Beginning, reconnect_timeout: None, config }
    }
}

impl StreamConsumerBuilder {
    /// Joins this consumer group, and shares the topic's ranges with its other members. By default the
    /// consumer reads all ranges and commits nothing.
    pub fn group(mut self, group: impl Into<Bytes>) -> Self {
        self.config.group = Some(group.into());
        self
    }

    /// Sets the member name, which must be unique in the group. Default: `HOST-PID-RANDOM`.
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

    /// Sets when a member commits. Default: [`CommitMode::Auto`].
    pub fn commit_mode(mut self, mode: CommitMode) -> Self {
        self.config.commit_mode = mode;
        self
    }

    /// Ends the stream with [`Error::RecordsLost`] in place of [`Event::Lost`](crate::Event::Lost). The group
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

    /// Ends the stream after exactly this many records.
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
        if self.config.group.is_some() {
            self.config.member.get_or_insert_with(generate_member_name);
        } else if self.config.member.is_some() {
            return Err(Error::InvalidUsage("a member requires a consumer group"));
        }
        TopicName::new(self.config.topic.as_bytes()).map_err(|_| Error::Refused(Reason::InvalidTopicName))?;
        let options = Arc::clone(self.client.options());
        // No event can reach the application yet, so this wait is never unlimited by default.
        let mut outage =
            Outage::new(self.reconnect_timeout.unwrap_or(options.reconnect_timeout), options.seed);
        let clock = Clock::start();
        let cursor = loop {
            match self.resolve_start().await {
                Ok(cursor) => break cursor,
                Err(Error::Refused(Reason::NoSuchTopic)) => break None,
                Err(error) => tokio::time::sleep(outage.retry_delay(&error, clock.now()).ok_or(error)?).await,
            }
        };

        let config = self.config;
        let default_timeout = if config.follow { Duration::MAX } else { options.reconnect_timeout };
        let outage = Outage::new(self.reconnect_timeout.unwrap_or(default_timeout), options.seed);
        let shared =
            Arc::new(Shared { inbox: Mutex::new(Inbox::new(config.clone())), changed: Notify::new() });
        let (open, closed) = oneshot::channel();
        let member = config.member.clone();
        let task = match member {
            Some(_) => {
                tokio::spawn(super::member::run(Member::new(outage), options, Arc::clone(&shared), closed))
            }
            None => tokio::spawn(super::poller::run(
                Poller::new(outage, cursor),
                options,
                Arc::clone(&shared),
                closed,
            )),
        };
        Ok(StreamConsumer { shared, member, open, task })
    }

    /// Returns the cursor to start at. A new group is created there.
    async fn resolve_start(&self) -> Result<Str, Error> {
        let cursor = match &self.start {
            Start::Beginning => return Ok(None),
            Start::End => self.client.seek_time(&self.config.topic, u64::MAX).await?,
            Start::Time(at_ms) => self.client.seek_time(&self.config.topic, *at_ms).await?,
            Start::Cursor(cursor) => cursor.clone(),
        };
        if let Some(group) = &self.config.group {
            self.create_group_if_new(group, cursor.clone()).await?;
        }
        Ok(Some(cursor))
    }

    async fn create_group_if_new(&self, group: &Bytes, cursor: Bytes) -> Result<(), Error> {
        let (client, topic) = (&self.client, &self.config.topic);
        let (topic, group, cursor) = (string(topic.as_bytes()), Some(group.clone()), Some(cursor));
        let create = ResetGroup { topic, group, cursor, source_group: None, force: false, dry_run: false };
        match client.call(Request::CreateGroup(create)).await {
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
