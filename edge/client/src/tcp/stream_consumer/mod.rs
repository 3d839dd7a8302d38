//! The high-level consumer: a stream of records and of everything else that changes for a reader.
//!
//! For each topic, a background task reads from the broker (`member` in a group, otherwise `poller` or
//! `selection`) and fills an inbox. The application touches only the inboxes, in turn, so it can cancel any
//! call and stay busy for any time.

mod builder;
mod member;
mod poller;
mod reader;
mod selection;
mod topics;

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};

pub use self::builder::{Start, StreamConsumerBuilder};
use self::reader::{Reader, Spawner};
use self::topics::{Listing, Topics};
use crate::consumer::{Inbox, Waiter};
use crate::{Error, Event, Reason, Records};

/// Reads topics as a [`Stream`](futures_core::Stream) of [`Event`]s, with at-least-once delivery. Created
/// by [`Client::stream_consumer`](crate::Client::stream_consumer).
///
/// It reconnects by itself, so an error is the stream's last item. A Tokio task sends a member's heartbeats:
/// the application may take any time over an event, as long as it does not block the runtime.
pub struct StreamConsumer {
    topics: Topics,
    spawner: Spawner,
    /// One for each topic, and one that looks for new topics and sends `listings`.
    readers: Vec<Reader>,
    listings: Option<mpsc::Receiver<Listing>>,
    /// The index and the topic of the reader that supplied the latest item.
    latest: (usize, Arc<str>),
    /// Records that the application has yet to receive before its limit. An error sets it to 0.
    remaining: u64,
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

    fn change(&self, change: impl FnOnce(&mut Inbox)) {
        change(&mut self.inbox());
        self.changed.notify_one();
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

    /// The topic that the latest event or error is about. It is the whole list if the consumer waits for a
    /// first match, or cannot list topics.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.latest.1
    }

    /// Whether the consumer has a list or a pattern of topics.
    #[must_use]
    pub fn has_many_topics(&self) -> bool {
        !self.topics.is_single()
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Event, Error>>> {
        if let Some(latest) = self.readers.get(self.latest.0) {
            latest.shared.change(Inbox::on_next);
        }
        if self.remaining == 0 {
            self.end();
            return Poll::Ready(None);
        }
        self.read_new_topics(context);
        let mut otherwise = Poll::Ready(None);
        for step in 1..=self.readers.len() {
            let index = (self.latest.0 + step) % self.readers.len();
            let shared = &self.readers[index].shared;
            let Poll::Ready(item) = shared.inbox().poll(context.waker()) else {
                otherwise = Poll::Pending;
                continue;
            };
            shared.changed.notify_one();
            if let Some(item) = item {
                return Poll::Ready(Some(self.on_item(index, item)));
            }
        }
        otherwise
    }

    /// A topic that appears later is read from its beginning, whatever the start position was.
    fn read_new_topics(&mut self, context: &mut Context<'_>) {
        let Some(listings) = &mut self.listings else { return };
        while let Poll::Ready(Some((mut topics, options))) = listings.poll_recv(context) {
            for reader in &self.readers {
                topics.remove(&*reader.topic);
            }
            self.readers
                .extend(topics.iter().map(|topic| self.spawner.read(topic, None, Arc::clone(&options))));
        }
    }

    fn on_item(&mut self, index: usize, item: Result<Event, Error>) -> Result<Event, Error> {
        let reader = &self.readers[index];
        self.latest = (index, Arc::clone(&reader.topic));
        let is_gone = matches!(item, Ok(Event::WaitingForTopic)) || item.as_ref().is_err_and(is_deletion);
        if is_gone && self.topics.is_optional(&reader.topic) {
            self.readers.remove(index);
            return Ok(Event::TopicDeleted);
        }
        reader
            .needs_commit
            .fetch_or(matches!(item, Ok(Event::Records(_) | Event::Lost(_))), Ordering::Relaxed);
        match &item {
            Ok(Event::Records(records)) => {
                self.remaining = self.remaining.saturating_sub(records.len() as u64)
            }
            Ok(_) => {}
            Err(_) => self.end(),
        }
        item
    }

    fn end(&mut self) {
        (self.remaining, self.listings) = (0, None);
        self.readers.iter().for_each(|reader| reader.shared.change(Inbox::end));
    }

    /// Commits all records returned so far, and waits until that is durable. If the call is cancelled, the
    /// commit goes on in the background.
    ///
    /// After [`Error::AssignmentLost`], keep reading: the records will be delivered again. Without a group,
    /// the error is [`Error::InvalidUsage`].
    pub async fn commit(&self) -> Result<(), Error> {
        self.commit_up_to(None).await
    }

    /// Like [`commit`](Self::commit), but only for `records` and the earlier ones of their topic.
    pub async fn commit_through(&self, records: &Records) -> Result<(), Error> {
        self.commit_up_to(Some(records)).await
    }

    async fn commit_up_to(&self, records: Option<&Records>) -> Result<(), Error> {
        if self.member().is_none() {
            return Err(Error::InvalidUsage("commit requires a consumer group"));
        }
        let mut pending = Vec::new();
        for reader in &self.readers {
            let is_due = match records {
                Some(records) => reader.shared.inbox().is_source_of(records),
                // A quiet topic that once lost its assignment must not fail the commits of the others for ever.
                None => self.topics.is_single() || reader.needs_commit.load(Ordering::Relaxed),
            };
            if is_due {
                let (sender, committed) = oneshot::channel::<Result<(), Error>>();
                reader.shared.change(|inbox| inbox.request_commit(records, Box::new(sender)));
                pending.push((reader, committed));
            }
        }
        if pending.is_empty() && records.is_some_and(|records| !self.topics.is_optional(records.topic())) {
            return Err(Error::InvalidUsage("the records came from another consumer"));
        }
        let mut outcome = Ok(());
        for (reader, committed) in &mut pending {
            match committed.await.unwrap_or(Err(Error::Closed)) {
                Err(error) if is_deletion(&error) && self.topics.is_optional(&reader.topic) => {}
                Err(Error::AssignmentLost) => outcome = Err(Error::AssignmentLost),
                result => result?,
            }
        }
        if records.is_none() {
            pending.iter().for_each(|(reader, _)| reader.needs_commit.store(false, Ordering::Relaxed));
        }
        outcome
    }

    /// Finishes the pending commits and leaves the group, within 5 s. After an error, some of them
    /// may be missing. Dropping the consumer does the same in the background.
    ///
    /// The records of the latest event are not committed, because the application may have failed on them.
    /// Call [`commit`](Self::commit) first if it has not.
    pub async fn close(self) -> Result<(), Error> {
        // This drops the rest of every reader, so they all finish concurrently.
        let tasks: Vec<_> = self.readers.into_iter().map(|reader| reader.task).collect();
        let mut outcome = Ok(());
        for task in tasks {
            outcome = outcome.and(task.await.unwrap_or(Err(Error::Closed)));
        }
        outcome
    }

    /// This consumer's name in its group, or `None` without a group.
    #[must_use]
    pub fn member(&self) -> Option<&Bytes> {
        self.spawner.config.member.as_ref()
    }
}

fn is_deletion(error: &Error) -> bool {
    matches!(error, Error::TopicDeleted | Error::Refused(Reason::NoSuchTopic))
}

impl futures_core::Stream for StreamConsumer {
    type Item = Result<Event, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_event(context)
    }
}

impl std::fmt::Debug for StreamConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamConsumer").field("member", &self.member()).finish_non_exhaustive()
    }
}
