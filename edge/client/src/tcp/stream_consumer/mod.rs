//! The high-level consumer: a stream of records and of everything else that changes for a reader.
//!
//! A background task reads from the broker (`member` in a group, otherwise `poller`) and fills the `inbox`.
//! The application touches only the inbox, so it can cancel any call and stay busy for any time.

mod builder;
mod member;
mod poller;

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

pub use self::builder::{Start, StreamConsumerBuilder};
use crate::consumer::{Inbox, Waiter};
use crate::{Error, Event, Records};

/// Reads one topic as a [`Stream`](futures_core::Stream) of [`Event`]s, with at-least-once delivery. Created
/// by [`Client::stream_consumer`](crate::Client::stream_consumer).
///
/// It reconnects by itself, so an error is the stream's last item. A Tokio task sends a member's heartbeats:
/// the application may take any time over an event, as long as it does not block the runtime.
pub struct StreamConsumer {
    shared: Arc<Shared>,
    member: Option<Bytes>,
    /// Dropping this tells the task to finish.
    open: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

struct Shared {
    inbox: Mutex<Inbox>,
    /// Wakes the task after the application has changed the inbox.
    changed: Notify,
}

impl Shared {
    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiter for oneshot::Sender<Result<(), Error>> {
    fn complete(self: Box<Self>, result: Result<(), Error>) {
        drop(self.send(result));
    }

    fn is_cancelled(&self) -> bool {
        self.is_closed()
    }
}

impl StreamConsumer {
    /// Waits for the next event. Cancel safe.
    ///
    /// With [`CommitMode::Auto`](crate::CommitMode::Auto), this declares all earlier records processed.
    ///
    /// Fails with [`Error::TopicDeleted`], with [`Error::RecordsLost`] if so configured, with a refusal such
    /// as `permission_denied`, or with the last error of an outage that outlasted the reconnect timeout.
    pub async fn next(&mut self) -> Option<Result<Event, Error>> {
        std::future::poll_fn(|context| self.poll_event(context)).await
    }

    fn poll_event(&self, context: &Context<'_>) -> Poll<Option<Result<Event, Error>>> {
        let event = self.shared.inbox().poll(context.waker());
        self.shared.changed.notify_one();
        event
    }

    /// Commits all records returned so far, and waits until that is durable. If the call is cancelled, the
    /// commit goes on in the background.
    ///
    /// After [`Error::AssignmentLost`], keep reading: the records will be delivered again. Without a group,
    /// the error is [`Error::InvalidUsage`].
    pub async fn commit(&self) -> Result<(), Error> {
        self.commit_up_to(None).await
    }

    /// Like [`commit`](Self::commit), but only for `records` and those returned before them.
    pub async fn commit_through(&self, records: &Records) -> Result<(), Error> {
        self.commit_up_to(Some(records)).await
    }

    async fn commit_up_to(&self, records: Option<&Records>) -> Result<(), Error> {
        if self.member.is_none() {
            return Err(Error::InvalidUsage("commit requires a consumer group"));
        }
        let (sender, committed) = oneshot::channel();
        self.shared.inbox().request_commit(records, Box::new(sender));
        self.shared.changed.notify_one();
        committed.await.unwrap_or(Err(Error::Closed))
    }

    /// Finishes the pending commits and leaves the group, within 5 s. After an error, some of them
    /// may be missing. Dropping the consumer does the same in the background.
    ///
    /// The records of the latest event are not committed, because the application may have failed on them.
    /// Call [`commit`](Self::commit) first if it has not.
    pub async fn close(self) -> Result<(), Error> {
        drop(self.open);
        self.task.await.unwrap_or(Err(Error::Closed))
    }

    /// This consumer's name in its group, or `None` without a group.
    #[must_use]
    pub fn member(&self) -> Option<&Bytes> {
        self.member.as_ref()
    }
}

impl futures_core::Stream for StreamConsumer {
    type Item = Result<Event, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_event(context)
    }
}

impl std::fmt::Debug for StreamConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamConsumer").field("member", &self.member).finish_non_exhaustive()
    }
}
