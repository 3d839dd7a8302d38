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

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};

pub use self::builder::{Start, StreamConsumerBuilder};
use self::reader::{Reader, Spawner};
use self::topics::{Listing, Topics};
use crate::consumer::{Checkpoint, Inbox, Waiter};
use crate::{Consumed, Error, Event, Reason, Records};

/// Reads topics as a [`Stream`](futures_core::Stream) of [`Event`]s, with at-least-once delivery. Created
/// by [`Client::stream_consumer`](crate::Client::stream_consumer).
///
/// It reconnects by itself, so an error is the stream's last item. A Tokio task sends a member's heartbeats:
/// the application must not block the runtime, and may take up to the
/// [processing timeout](StreamConsumerBuilder::processing_timeout) over a record.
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
    /// The matches of a pattern that were reported as denied. Each listing tries them again.
    denied: BTreeSet<Arc<str>>,
}

/// One topic's part of a commit.
struct PendingCommit {
    done: oneshot::Receiver<Result<(), Error>>,
    is_optional: bool,
    /// The reader's count of received events, if the commit covers them all.
    covered: Option<(Arc<Shared>, u64)>,
}

struct Shared {
    inbox: Mutex<Inbox>,
    /// Wakes the task after the application has changed the inbox.
    changed: Notify,
    /// How many of the reader's received events a `commit` has dealt with.
    settled: AtomicU64,
}

impl Shared {
    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut Inbox)) {
        change(&mut self.inbox());
        self.changed.notify_one();
    }

    /// Like `change`, but lets the task sleep while the application is in the middle of a page.
    fn step<T>(&self, step: impl FnOnce(&mut Inbox) -> T) -> T {
        let mut inbox = self.inbox();
        let before = inbox.agenda();
        let result = step(&mut inbox);
        if inbox.agenda() != before {
            self.changed.notify_one();
        }
        result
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
    /// as `permission_denied` or `member_fenced`, or with the last error of an outage that outlasted the reconnect timeout.
    pub async fn next(&mut self) -> Option<Result<Event, Error>> {
        self.next_up_to(u32::MAX).await
    }

    /// Like [`next`](Self::next), but returns one [`Event::Record`] at a time in place of [`Event::Records`].
    /// Commits and hand-overs then follow each record, which suits handlers that are slow or may fail.
    pub async fn next_record(&mut self) -> Option<Result<Event, Error>> {
        Some(self.next_up_to(1).await?.map(|event| match event {
            Event::Records(records) => Event::Record(records.each().next().expect("an event has records")),
            other => other,
        }))
    }

    /// Like [`next`](Self::next), but returns at most `max` records, and at least 1.
    pub async fn next_up_to(&mut self, max: u32) -> Option<Result<Event, Error>> {
        std::future::poll_fn(|context| self.poll_up_to(context, max)).await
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

    /// [`next_up_to`](Self::next_up_to) for callers that poll.
    pub fn poll_up_to(&mut self, context: &mut Context<'_>, max: u32) -> Poll<Option<Result<Event, Error>>> {
        // Polling an inbox does this too, so a single one need not be locked twice for each record.
        if (self.remaining == 0 || !self.topics.is_single())
            && let Some(latest) = self.readers.get(self.latest.0)
        {
            latest.shared.step(Inbox::on_next);
        }
        if self.remaining == 0 {
            self.end();
            return Poll::Ready(None);
        }
        self.read_new_topics(context);
        let mut otherwise = Poll::Ready(None);
        for step in 1..=self.readers.len() {
            let index = (self.latest.0 + step) % self.readers.len();
            let polled =
                self.readers[index].shared.step(|inbox| inbox.poll_up_to(context.waker(), max.max(1)));
            match polled {
                Poll::Pending => otherwise = Poll::Pending,
                Poll::Ready(None) => {}
                Poll::Ready(Some(item)) => {
                    let item = self.on_item(index, item);
                    return if item.is_some() { Poll::Ready(item) } else { self.poll_up_to(context, max) };
                }
            }
        }
        otherwise
    }

    /// A topic that appears later is read from its beginning, whatever the start position was.
    fn read_new_topics(&mut self, context: &mut Context<'_>) {
        let Some(listings) = &mut self.listings else { return };
        while let Poll::Ready(Some((mut topics, options))) = listings.poll_recv(context) {
            self.denied.retain(|topic| topics.contains(&**topic));
            for reader in &self.readers {
                topics.remove(&*reader.topic);
            }
            self.readers
                .extend(topics.iter().map(|topic| self.spawner.read(topic, None, Arc::clone(&options))));
        }
    }

    /// Returns `None` for what the application has already received.
    fn on_item(&mut self, index: usize, item: Result<Event, Error>) -> Option<Result<Event, Error>> {
        let reader = &mut self.readers[index];
        self.latest = (index, Arc::clone(&reader.topic));
        let is_gone = matches!(item, Ok(Event::WaitingForTopic)) || item.as_ref().is_err_and(is_deletion);
        if is_gone && self.topics.is_optional(&reader.topic) {
            self.readers.remove(index);
            return Some(Ok(Event::TopicDeleted));
        }
        if item.as_ref().is_err_and(is_denial) && self.topics.is_optional(&reader.topic) {
            return self.denied.insert(self.readers.remove(index).topic).then_some(Ok(Event::TopicDenied));
        }
        if matches!(item, Ok(Event::Records(_) | Event::Lost(_))) {
            reader.received += 1;
            self.denied.remove(&reader.topic);
        }
        match &item {
            Ok(Event::Records(records)) => {
                self.remaining = self.remaining.saturating_sub(records.len() as u64)
            }
            Ok(_) => {}
            Err(_) => self.end(),
        }
        Some(item)
    }

    fn end(&mut self) {
        (self.remaining, self.listings) = (0, None);
        self.readers.iter().for_each(|reader| reader.shared.change(Inbox::end));
    }

    /// Commits all records returned so far. The commit starts at once and goes on in the background; the future
    /// only waits until it is durable, and may be dropped.
    ///
    /// After [`Error::AssignmentLost`], keep reading: the records will be delivered again. Without a group,
    /// the error is [`Error::InvalidUsage`].
    pub fn commit(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.commit_up_to(Ok(None))
    }

    /// Like [`commit`](Self::commit), but only for `records` and the earlier ones of their topic.
    pub fn commit_through(&self, records: &Records) -> impl Future<Output = Result<(), Error>> + use<> {
        self.commit_up_to(Ok(Some(records.end.clone())))
    }

    /// Like [`commit`](Self::commit), but only for `record` and the earlier ones of its topic.
    pub fn commit_record(&self, record: &Consumed) -> impl Future<Output = Result<(), Error>> + use<> {
        self.commit_up_to(Ok(Some(record.end.clone())))
    }

    /// Like [`commit_record`](Self::commit_record), given the record's id. Fails with [`Error::InvalidUsage`]
    /// if this consumer has not returned the record, or if it is thousands of events old or was committed long ago.
    pub fn commit_id(&self, id: &str) -> impl Future<Output = Result<(), Error>> + use<> {
        let found = self.readers.iter().find_map(|reader| reader.shared.inbox().find(id));
        let unknown = Error::InvalidUsage("this consumer has not recently returned a record with that id");
        self.commit_up_to(found.map(Some).ok_or(unknown))
    }

    fn commit_up_to(
        &self,
        last: Result<Option<Checkpoint>, Error>,
    ) -> impl Future<Output = Result<(), Error>> + use<> {
        let requested = last.and_then(|last| self.request_commits(last.as_ref()));
        async move {
            let mut outcome = Ok(());
            for PendingCommit { done, is_optional, covered } in requested? {
                match done.await.unwrap_or(Err(Error::Closed)) {
                    Err(error) if is_optional && (is_deletion(&error) || is_denial(&error)) => {}
                    Err(Error::AssignmentLost) => outcome = Err(Error::AssignmentLost),
                    result => result?,
                }
                if let Some((shared, received)) = covered {
                    shared.settled.fetch_max(received, Ordering::Relaxed);
                }
            }
            outcome
        }
    }

    fn request_commits(&self, last: Option<&Checkpoint>) -> Result<Vec<PendingCommit>, Error> {
        if self.member().is_none() {
            return Err(Error::InvalidUsage("commit requires a consumer group"));
        }
        let mut pending = Vec::new();
        for Reader { topic, shared, received, .. } in &self.readers {
            let is_due = match last {
                Some(last) => shared.inbox().is_source_of(last),
                // A quiet topic that once lost its assignment must not fail the commits of the others for ever.
                None => self.topics.is_single() || shared.settled.load(Ordering::Relaxed) < *received,
            };
            if is_due {
                let (sender, done) = oneshot::channel::<Result<(), Error>>();
                shared.change(|inbox| inbox.request_commit_at(last.cloned(), Box::new(sender)));
                let covered = last.is_none().then(|| (Arc::clone(shared), *received));
                pending.push(PendingCommit { done, is_optional: self.topics.is_optional(topic), covered });
            }
        }
        if pending.is_empty() && last.is_some_and(|last| !self.topics.is_optional(&last.origin.topic)) {
            return Err(Error::InvalidUsage("the records came from another consumer"));
        }
        Ok(pending)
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

fn is_denial(error: &Error) -> bool {
    matches!(error, Error::Refused(Reason::PermissionDenied))
}

impl futures_core::Stream for StreamConsumer {
    type Item = Result<Event, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_up_to(context, u32::MAX)
    }
}

impl std::fmt::Debug for StreamConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamConsumer").field("member", &self.member()).finish_non_exhaustive()
    }
}
