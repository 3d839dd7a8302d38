//! The polling consumer.
//!
//! A group member always fetches its assigned ranges from the group's committed position. With `all_ranges`,
//! a consumer with a group starts at the committed position and then follows its cursor. A consumer without
//! a group uses only its cursor.
//!
//! Invariants:
//! - The position advances only when a page is returned, so a failed or retried poll skips nothing.
//! - Fetching never commits. Uncommitted records are redelivered after a restart, or on the next poll for a
//!   member.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use wire::request::Fetch;
use wire::response::Page;
use wire::{Reason, Str};

use super::client::string;
use super::{Client, Options};
use crate::Error;
use crate::backoff::Backoff;

/// Configures a [`Consumer`]. Created by [`Client::consumer`].
#[derive(Clone, Debug)]
pub struct ConsumerBuilder {
    options: Arc<Options>,
    topic: String,
    group: Str,
    member: Str,
    joins: bool,
    cursor: Str,
    max: u32,
    wait: Duration,
}

impl ConsumerBuilder {
    pub(super) fn new(options: Arc<Options>, topic: &str) -> Self {
        let (topic, wait) = (topic.to_owned(), Duration::from_secs(5));
        Self { options, topic, group: None, member: None, joins: true, cursor: None, max: 0, wait }
    }

    /// Joins this consumer group. Each poll then reads the assigned ranges from the committed position, so
    /// commit every page, and poll again within the broker's session timeout.
    #[must_use]
    pub fn group(mut self, group: impl Into<Bytes>) -> Self {
        self.group = Some(group.into());
        self
    }

    /// Uses the group's position without joining the group, and so reads every range. Only one such reader
    /// should use a group at a time. [`member`](Self::member) overrides this.
    #[must_use]
    pub fn all_ranges(mut self) -> Self {
        self.joins = false;
        self
    }

    /// Sets the member name, which must be unique in the group. Default: `HOST-PID-RANDOM`.
    #[must_use]
    pub fn member(mut self, member: impl Into<Bytes>) -> Self {
        self.member = Some(member.into());
        self
    }

    /// Starts at a saved cursor. With a group, this requires [`all_ranges`](Self::all_ranges).
    #[must_use]
    pub fn cursor(mut self, cursor: impl Into<Bytes>) -> Self {
        self.cursor = Some(cursor.into());
        self
    }

    /// Sets the maximum records per page, up to 1000. The default, 0, lets the broker choose.
    #[must_use]
    pub fn max(mut self, max: u32) -> Self {
        self.max = max;
        self
    }

    /// Sets how long a poll waits for records, up to 30 s. Default: 5 s.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Opens the consumer's connection. Returns [`Error::InvalidUsage`] if a member has no group or has a
    /// cursor.
    pub async fn open(self) -> Result<Consumer, Error> {
        let Self { options, topic, group, member, joins, cursor, max, wait } = self;
        let member = member.or_else(|| (joins && group.is_some()).then(generate_member_name));
        if member.is_some() && group.is_none() {
            return Err(Error::InvalidUsage("a member requires a consumer group"));
        }
        if member.is_some() && cursor.is_some() {
            return Err(MEMBER_CANNOT_SEEK);
        }
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        Ok(Consumer {
            backoff: Backoff::new(options.seed),
            reconnect_timeout: options.reconnect_timeout,
            client: Client::open(options).await?,
            topic,
            group,
            member,
            max,
            wait_ms,
            cursor,
            uncommitted: None,
            on_retry: Box::new(|_| {}),
        })
    }
}

/// A unique member name that tells an operator where the member runs.
pub(super) fn generate_member_name() -> Bytes {
    let system = rustix::system::uname();
    let random = RandomState::new().hash_one(()) >> 32;
    format!("{:.64}-{}-{random:08x}", system.nodename().to_string_lossy(), std::process::id()).into()
}

const MEMBER_CANNOT_SEEK: Error =
    Error::InvalidUsage("a group member reads from the committed position and cannot seek");

/// Polls one topic for records. Most applications want [`StreamConsumer`](super::StreamConsumer) instead.
///
/// The transient errors `not_owner`, `migrating` and `overloaded` are retried indefinitely. Connection and
/// failover errors are retried for [`Options::reconnect_timeout`]. All other errors are returned.
pub struct Consumer {
    client: Client,
    topic: String,
    group: Str,
    member: Str,
    max: u32,
    wait_ms: u32,
    /// Start of the next page. Group members do not send it.
    cursor: Str,
    /// End of the last returned page, until it is committed.
    uncommitted: Str,
    backoff: Backoff,
    reconnect_timeout: Duration,
    on_retry: Box<dyn FnMut(&Error) + Send>,
}

impl Consumer {
    /// Registers a hook that is called with the error before each retry.
    pub fn on_retry(&mut self, hook: impl FnMut(&Error) + Send + 'static) {
        self.on_retry = Box::new(hook);
    }

    /// Returns the next page. It is empty if no record arrives within [`ConsumerBuilder::wait`].
    pub async fn poll(&mut self) -> Result<Page, Error> {
        let mut retry = RetryState::default();
        loop {
            match self.client.read(self.request()).await {
                Ok(page) => {
                    self.backoff.reset();
                    self.cursor = Some(page.next_cursor.clone());
                    self.uncommitted = self.cursor.clone();
                    return Ok(page);
                }
                Err(error) => self.wait_before_retry(&mut retry, error).await?,
            }
        }
    }

    fn request(&self) -> Fetch {
        let (topic, max, wait_ms) = (string(self.topic.as_bytes()), self.max, self.wait_ms);
        let is_member = self.member.is_some();
        let cursor = if is_member { None } else { self.cursor.clone() };
        let group = if cursor.is_some() { None } else { self.group.clone() };
        Fetch { topic, cursor, group, member: self.member.clone(), max, wait_ms }
    }

    /// Commits all records returned so far. Does nothing if they are already committed.
    pub async fn commit(&mut self) -> Result<(), Error> {
        let Some(cursor) = self.uncommitted.clone() else { return Ok(()) };
        self.commit_cursor(cursor).await?;
        self.uncommitted = None;
        Ok(())
    }

    /// Commits a specific cursor, from an earlier page or from [`Client::seek_time`]. Requires a consumer
    /// group.
    pub async fn commit_cursor(&mut self, cursor: Bytes) -> Result<(), Error> {
        let Some(group) = self.group.clone() else {
            return Err(Error::InvalidUsage("commit requires a consumer group"));
        };
        let mut retry = RetryState::default();
        loop {
            match self.client.commit(&self.topic, &group, cursor.clone()).await {
                Ok(()) => {
                    self.backoff.reset();
                    return Ok(());
                }
                // Commits are idempotent, so retrying is safe.
                Err(error) => self.wait_before_retry(&mut retry, error).await?,
            }
        }
    }

    /// Returns the cursor of the next page, which [`ConsumerBuilder::cursor`] can resume from. It is `None`
    /// before the first page, and not meaningful for a group member.
    #[must_use]
    pub fn position(&self) -> Option<&Bytes> {
        self.cursor.as_ref()
    }

    /// Seeks to a cursor. Like every seek, this fails with [`Error::InvalidUsage`] for a group member.
    pub fn seek(&mut self, cursor: impl Into<Bytes>) -> Result<(), Error> {
        if self.member.is_some() {
            return Err(MEMBER_CANNOT_SEEK);
        }
        self.cursor = Some(cursor.into());
        self.uncommitted = self.cursor.clone();
        Ok(())
    }

    /// Seeks to the first record appended at or after `at_ms` (Unix milliseconds).
    pub async fn seek_time(&mut self, at_ms: u64) -> Result<(), Error> {
        if self.member.is_some() {
            return Err(MEMBER_CANNOT_SEEK);
        }
        let mut retry = RetryState::default();
        loop {
            match self.client.seek_time(&self.topic, at_ms).await {
                Ok(cursor) => return self.seek(cursor),
                Err(error) => self.wait_before_retry(&mut retry, error).await?,
            }
        }
    }

    /// Seeks to the earliest retained record.
    pub async fn seek_beginning(&mut self) -> Result<(), Error> {
        self.seek_time(0).await
    }

    /// Seeks past the latest record, so that only new records are returned.
    pub async fn seek_end(&mut self) -> Result<(), Error> {
        self.seek_time(u64::MAX).await
    }

    /// Leaves the group without committing, so that this member's ranges are reassigned immediately.
    pub async fn leave(self) -> Result<(), Error> {
        match (&self.group, &self.member) {
            (Some(group), Some(member)) => self.client.leave_group(&self.topic, group, member).await,
            (_, None) | (None, Some(_)) => Ok(()),
        }
    }

    /// Sleeps until the next attempt, or returns the error if it should not be retried.
    async fn wait_before_retry(&mut self, retry: &mut RetryState, error: Error) -> Result<(), Error> {
        let Some(delay) = retry.retry_delay(&error, self.reconnect_timeout, &mut self.backoff) else {
            return Err(error);
        };
        (self.on_retry)(&error);
        sleep(delay).await;
        Ok(())
    }
}

/// Tracks how long an idempotent operation has been failing, to bound its retries.
#[derive(Debug, Default)]
pub struct RetryState {
    failing_since: Option<Instant>,
}

impl RetryState {
    /// Returns the delay before the next attempt, or `None` if the error is permanent or `reconnect_timeout`
    /// has expired.
    pub fn retry_delay(
        &mut self,
        error: &Error,
        reconnect_timeout: Duration,
        backoff: &mut Backoff,
    ) -> Option<Duration> {
        if let Some(delay) = error.reason().and_then(|reason: Reason| backoff.retry_delay(reason)) {
            // The broker responded, so any earlier outage is over.
            self.failing_since = None;
            return Some(delay);
        }
        if !error.is_temporary() {
            return None;
        }
        let now = Instant::now();
        let failing_since = *self.failing_since.get_or_insert(now);
        (now - failing_since < reconnect_timeout).then(|| backoff.next_delay())
    }

    /// Clears the failure timer. Call this after a success.
    pub fn reset(&mut self) {
        self.failing_since = None;
    }
}
