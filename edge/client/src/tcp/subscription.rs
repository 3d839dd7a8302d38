//! Push subscriptions with credit-based flow control.
//!
//! Invariants:
//! - A page is acknowledged, and thereby committed, only when the application requests the next page or calls
//!   [`Subscription::ack`].
//! - After a connection loss, unacknowledged records are redelivered, and pages buffered from the old
//!   connection are discarded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OnceCell, mpsc};
use tokio::task::JoinHandle;
use types::limits;
use wire::Str;
use wire::request::Subscribe;
use wire::response::Page;

use super::Options;
use super::connection::Connection;
use super::consumer::generate_member_name;
use super::stream::{PageAck, ReceivedPage, Task};
use crate::Error;
use crate::consumer::MEMBER_HEARTBEAT;

/// Configures a [`Subscription`]. Created by [`Client::subscription`](super::Client::subscription).
#[derive(Clone, Debug)]
pub struct SubscriptionBuilder {
    options: Arc<Options>,
    shared: Option<Arc<OnceCell<Connection>>>,
    topic: Bytes,
    group: Bytes,
    member: Str,
    joins: bool,
    window: u32,
    max: u32,
    heartbeat: Option<Duration>,
}

impl SubscriptionBuilder {
    pub(super) fn new(
        options: Arc<Options>,
        shared: Option<Arc<OnceCell<Connection>>>,
        topic: &str,
        group: &[u8],
    ) -> Self {
        Self {
            options,
            shared,
            topic: Bytes::copy_from_slice(topic.as_bytes()),
            group: Bytes::copy_from_slice(group),
            member: None,
            joins: true,
            window: 0,
            max: 0,
            heartbeat: None,
        }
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

    /// Sets the maximum number of unacknowledged records, up to 10000. The default, 0, lets the broker
    /// choose.
    #[must_use]
    pub fn window(mut self, window: u32) -> Self {
        self.window = window;
        self
    }

    /// Sets the maximum records per push, up to 1000. The default, 0, lets the broker choose.
    #[must_use]
    pub fn max(mut self, max: u32) -> Self {
        self.max = max;
        self
    }

    /// Sets the heartbeat interval. Keep a member's well below the broker's session timeout. Default: 1 s, or
    /// 10 s with [`all_ranges`](Self::all_ranges).
    #[must_use]
    pub fn heartbeat(mut self, heartbeat: Duration) -> Self {
        self.heartbeat = Some(heartbeat);
        self
    }

    /// Starts the subscription in the background. [`Subscription::next`] reports all errors, including a
    /// failure to connect.
    #[must_use]
    pub fn open(self) -> Subscription {
        self.open_with(|_| {})
    }

    /// Starts the subscription like [`open`](Self::open), and calls `hook` with the error before each
    /// resubscribe.
    #[must_use]
    pub fn open_with(self, hook: impl FnMut(&Error) + Send + 'static) -> Subscription {
        let Self { options, shared, topic, group, member, joins, window, max, heartbeat } = self;
        let member = member.or_else(|| joins.then(generate_member_name));
        let default_heartbeat = if member.is_some() { MEMBER_HEARTBEAT } else { Duration::from_secs(10) };
        let heartbeat = heartbeat.unwrap_or(default_heartbeat).max(Duration::from_millis(1));
        let subscribe = Subscribe { topic: Some(topic), group: Some(group), member, window, max };
        // A page has at least one record, so the window bounds pages as well.
        let window = subscribe.window_effective().min(limits::STREAM_WINDOW_MAX) as usize;
        let (pages_tx, pages) = mpsc::channel(window);
        let (acks, acks_rx) = mpsc::channel(window);
        let generation = Arc::new(AtomicU64::new(0));
        let task = Task {
            options,
            shared,
            subscribe,
            heartbeat,
            pages: pages_tx,
            acks: acks_rx,
            generation: Arc::clone(&generation),
            on_retry: Box::new(hook),
        };
        Subscription { pages, acks, generation, unacked: None, task: tokio::spawn(task.run()) }
    }
}

/// A stream of records pushed by the broker, with at-least-once delivery. Most applications want
/// [`StreamConsumer`](super::StreamConsumer) instead.
#[derive(Debug)]
pub struct Subscription {
    pages: mpsc::Receiver<Result<ReceivedPage, Error>>,
    acks: mpsc::Sender<PageAck>,
    generation: Arc<AtomicU64>,
    unacked: Option<PageAck>,
    task: JoinHandle<()>,
}

/// A page of pushed records. It is never empty.
pub type Push = Page;

impl Subscription {
    /// Acknowledges the previous push and waits indefinitely for the next.
    ///
    /// Transient errors are retried internally, and a lost connection is retried for
    /// [`Options::reconnect_timeout`]. A returned error ends the subscription.
    pub async fn next(&mut self) -> Result<Push, Error> {
        self.ack().await?;
        loop {
            let Some(received) = self.pages.recv().await else { return Err(Error::Closed) };
            let ReceivedPage { generation, assignment, page } = received?;
            if generation == self.generation.load(Ordering::Acquire) {
                let cursor = page.next_cursor.clone();
                self.unacked = Some(PageAck { generation, assignment, cursor, count: page.count });
                return Ok(page);
            }
        }
    }

    /// Acknowledges the last push without waiting for the next. This commits its records and returns credit.
    /// Acknowledgements within 20 ms may be coalesced.
    pub async fn ack(&mut self) -> Result<(), Error> {
        let Some(ack) = self.unacked.take() else { return Ok(()) };
        if self.acks.send(ack).await.is_err() {
            // The task has exited and left its error in the page queue.
            return self.last_error().await;
        }
        Ok(())
    }

    async fn last_error(&mut self) -> Result<(), Error> {
        while let Some(received) = self.pages.recv().await {
            received?;
        }
        Err(Error::Closed)
    }

    /// Sends the outstanding acknowledgements and closes the stream. A member also leaves its group. Dropping
    /// the subscription does the same without waiting.
    pub async fn close(self) {
        let Self { pages, acks, task, .. } = self;
        drop((pages, acks));
        // A task that panicked needs no further cleanup.
        let _ = task.await;
    }
}
