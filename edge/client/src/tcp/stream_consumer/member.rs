//! The task of a stream consumer in a group: one push stream on a connection of its own.
//!
//! One request is in flight at a time, so an older cursor never overtakes a newer one. Any failure of the
//! stream closes the connection, which leaves the group, and the member joins again through the next broker.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};
use types::TopicId;
use types::cursor::Cursor;
use wire::request::{Fetch, Subscribe};
use wire::{Payload, Reason, Request, features};

use super::builder::Config;
use super::inbox::{Ack, Delivery};
use super::outage::Outage;
use super::{SILENCE_MAX, Shared};
use crate::backoff::ROUTING_RETRY_DELAY;
use crate::link::{Link, Received};
use crate::tcp::client::{into_payload, string, unexpected_payload};
use crate::tcp::connection::Ticket;
use crate::tcp::failover::Brokers;
use crate::tcp::multiplexed::ACK_INTERVAL;
use crate::tcp::socket::Socket;
use crate::{Error, Event, Options};

/// How long a commit may take, or keep being refused. It allows for an election.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Most hand-overs end sooner, and are not worth an event.
const HAND_OVER_NOTICE_DELAY: Duration = Duration::from_secs(3);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new stream may be silent before the member asks whether the topic exists.
const TOPIC_CHECK_DELAY: Duration = Duration::from_secs(1);
/// The silence that counts as caught up with a broker that does not report it.
const ASSUMED_END_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Member {
    options: Arc<Options>,
    config: Config,
    shared: Arc<Shared>,
    outage: Outage,
    brokers: Brokers,
    /// The topic that was read first. Another id under the same name is another topic.
    topic: Option<TopicId>,
}

struct Stream {
    socket: Socket,
    id: u32,
    has_notices: bool,
    /// Whether the broker has accepted the stream.
    is_open: bool,
    has_pushed: bool,
    needs_topic_check: bool,
    in_flight: Option<InFlight>,
    sent_at: Instant,
    /// When the response to `in_flight` is overdue.
    deadline: Instant,
    /// Bytes of an incomplete frame at the previous deadline.
    partial_bytes: usize,
    /// The earliest time for a commit that nobody waits for.
    commit_at: Instant,
    refused_since: Option<Instant>,
    /// Since when the member has been waiting for ranges, until that is reported.
    pending_since: Option<Instant>,
    /// When records last arrived or were still buffered. `None` once the end has been assumed.
    busy_at: Option<Instant>,
}

enum InFlight {
    Open,
    TopicCheck,
    Ack(Ack),
    Close,
}

impl Member {
    pub(super) fn new(options: Arc<Options>, config: Config, shared: Arc<Shared>, outage: Outage) -> Self {
        Self { brokers: Brokers::new(Options::clone(&options)), options, config, shared, outage, topic: None }
    }

    pub(super) async fn run(mut self, closed: oneshot::Receiver<()>) -> Result<(), Error> {
        let mut stream = None;
        tokio::select! {
            result = self.read_to_end(&mut stream) => result.unwrap_or_else(|error| self.shared.inbox().fail(error)),
            _ = closed => {}
        }
        let Some(stream) = stream.filter(|stream| stream.is_open) else { return Ok(()) };
        timeout(CLOSE_TIMEOUT, self.leave(stream)).await.unwrap_or(Err(Error::TimedOut))
    }

    /// Cancel safe: the stream in use stays in `slot`.
    async fn read_to_end(&mut self, slot: &mut Option<Stream>) -> Result<(), Error> {
        loop {
            let Err(error) = self.read(slot).await else { return Ok(()) };
            *slot = None;
            if self.topic.is_some() && error.reason() == Some(Reason::NoSuchTopic) {
                return Err(Error::TopicDeleted);
            }
            // Keep the buffer: another attempt would fail at the same place and discard it again.
            if matches!(error.reason(), Some(Reason::DataLoss | Reason::Storage)) {
                return Err(error);
            }
            self.shared.inbox().lose_assignment();
            self.outage.wait(error, &self.shared).await?;
        }
    }

    async fn read(&mut self, slot: &mut Option<Stream>) -> Result<(), Error> {
        if self.shared.inbox().is_finished() {
            return std::future::pending().await;
        }
        let stream = slot.insert(self.join().await?);
        while !self.shared.inbox().may_leave() {
            self.step(stream).await?;
            if stream.pending_since.take_if(|since| since.elapsed() >= HAND_OVER_NOTICE_DELAY).is_some() {
                self.shared.inbox().report(Event::WaitingForHandOver);
            }
        }
        Ok(())
    }

    async fn join(&mut self) -> Result<Stream, Error> {
        let mut socket = self.brokers.connect().await?;
        self.brokers.advance();
        let has_notices =
            socket.hello.as_ref().is_some_and(|hello| hello.features & features::READER_NOTICES != 0);
        let Config { topic, group, member, max, .. } = self.config.clone();
        let window = self.shared.inbox().open_window(has_notices);
        let id = socket.link.open_stream(Subscribe { topic: Some(topic.into()), group, member, window, max });
        let now = Instant::now();
        Ok(Stream {
            socket,
            id,
            has_notices,
            is_open: false,
            has_pushed: false,
            needs_topic_check: true,
            in_flight: Some(InFlight::Open),
            sent_at: now,
            deadline: now + COMMIT_TIMEOUT,
            partial_bytes: 0,
            commit_at: now,
            refused_since: None,
            pending_since: None,
            busy_at: Some(now),
        })
    }

    /// Sends the outstanding commits, and waits until the broker has closed the stream.
    async fn leave(&mut self, mut stream: Stream) -> Result<(), Error> {
        loop {
            if stream.in_flight.is_none() && !self.shared.inbox().has_commit() {
                stream.send(&Request::CloseStream { stream: stream.id }, InFlight::Close, CLOSE_TIMEOUT);
            }
            match self.step(&mut stream).await {
                Err(Error::Refused(Reason::StreamClosed)) => return Ok(()),
                result => result?,
            }
        }
    }

    /// Sends the next request if it is due, then waits for one thing to happen. Cancel safe.
    async fn step(&mut self, stream: &mut Stream) -> Result<(), Error> {
        if stream.in_flight.is_none() && self.next_request_at(stream) <= Instant::now() {
            self.send_request(stream);
        }
        let is_waiting = stream.in_flight.is_some();
        let wake_at = if is_waiting { stream.deadline } else { self.next_request_at(stream) };
        tokio::select! {
            biased;
            received = stream.socket.read(Link::receive) => match received? {
                Received::StreamResponse(_, response) => self.on_push(stream, into_payload(response)?),
                Received::Response(_, response) => self.on_response(stream, into_payload(response)),
                Received::Push(_) | Received::StreamEnded(..) | Received::AckRefused(..) => {
                    unreachable!("a member does not use `subscribe`")
                }
            },
            () = sleep_until(wake_at) => if is_waiting { stream.on_deadline() } else { Ok(()) },
            () = self.shared.changed.notified(), if !is_waiting => Ok(()),
        }
    }

    fn next_request_at(&self, stream: &Stream) -> Instant {
        let inbox = self.shared.inbox();
        if stream.needs_topic_check {
            stream.sent_at + TOPIC_CHECK_DELAY
        } else if stream.refused_since.is_some() {
            stream.sent_at + ROUTING_RETRY_DELAY
        } else if inbox.is_ack_urgent() {
            stream.sent_at
        } else if inbox.has_commit() {
            stream.commit_at
        } else {
            stream.sent_at + self.config.heartbeat
        }
    }

    fn send_request(&self, stream: &mut Stream) {
        if std::mem::take(&mut stream.needs_topic_check) {
            // Unlike `describe_topic`, a fetch never takes a topic for missing because of stale metadata.
            let fetch = Fetch { topic: string(self.config.topic.as_bytes()), max: 1, ..Fetch::default() };
            return stream.send(&Request::Fetch(fetch), InFlight::TopicCheck, COMMIT_TIMEOUT);
        }
        let ack = self.shared.inbox().next_ack(stream.commit_at <= Instant::now());
        let cursor = ack.checkpoint.as_ref().map(|checkpoint| checkpoint.cursor.clone());
        let limit = if cursor.is_some() { COMMIT_TIMEOUT } else { SILENCE_MAX };
        stream.send(
            &Request::AckStream { stream: stream.id, cursor, count: ack.credit },
            InFlight::Ack(ack),
            limit,
        );
    }

    fn on_push(&mut self, stream: &mut Stream, payload: Payload) -> Result<(), Error> {
        let Payload::CompressedBatches(page) = payload else { return Err(unexpected_payload()) };
        if !std::mem::replace(&mut stream.is_open, true) {
            stream.in_flight = None;
            return Ok(());
        }
        if !std::mem::replace(&mut stream.has_pushed, true)
            && let Ok(Cursor { topic, .. }) = Cursor::decode(&page.next_cursor)
            && *self.topic.get_or_insert(topic) != topic
        {
            return Err(Error::TopicDeleted);
        }
        (stream.needs_topic_check, stream.busy_at) = (false, Some(Instant::now()));
        self.outage.end(&self.shared);
        if let Some(assignment) = &page.notices.assignment {
            stream.pending_since = (assignment.pending > 0).then(Instant::now);
        }
        let delivery = Delivery::decode(page, self.options.frame_bytes_max)?;
        self.shared.inbox().deliver(delivery)
    }

    fn on_response(&mut self, stream: &mut Stream, response: Result<Payload, Error>) -> Result<(), Error> {
        match (stream.in_flight.take(), response) {
            (Some(InFlight::TopicCheck), Ok(Payload::Page(page)))
                if !stream.has_pushed && page.next_cursor == Cursor::for_missing_topic().encode() =>
            {
                if self.topic.is_some() {
                    return Err(Error::TopicDeleted);
                }
                stream.busy_at = None;
                self.outage.end(&self.shared);
                self.shared.inbox().report(Event::WaitingForTopic);
            }
            (Some(InFlight::TopicCheck), _) => {}
            (Some(InFlight::Ack(ack)), Ok(_)) => self.on_acked(stream, &ack),
            (Some(InFlight::Ack(_)), Err(Error::Refused(reason))) if reason.is_retriable() => {
                if stream.refused_since.get_or_insert(stream.sent_at).elapsed() >= COMMIT_TIMEOUT {
                    return Err(Error::Refused(reason));
                }
            }
            (_, response) => drop(response?),
        }
        Ok(())
    }

    fn on_acked(&mut self, stream: &mut Stream, ack: &Ack) {
        let now = Instant::now();
        stream.refused_since = None;
        if ack.checkpoint.is_some() {
            stream.commit_at = now + ACK_INTERVAL;
        }
        self.shared.inbox().on_acked(ack);
        if stream.has_notices {
            return;
        }
        // An older broker pushes nothing but records.
        self.outage.end(&self.shared);
        let mut inbox = self.shared.inbox();
        if ack.credit > 0 || !inbox.is_drained() {
            stream.busy_at = Some(now);
        } else if stream.busy_at.take_if(|at| now - *at >= ASSUMED_END_DELAY).is_some() {
            inbox.report(Event::CaughtUp);
        }
    }
}

impl Stream {
    fn send(&mut self, request: &Request, in_flight: InFlight, limit: Duration) {
        self.socket.link.send(request, Ticket::None);
        self.sent_at = Instant::now();
        (self.in_flight, self.deadline) = (Some(in_flight), self.sent_at + limit);
    }

    /// Gives up on the response, unless it is queued behind a push that is still arriving.
    fn on_deadline(&mut self) -> Result<(), Error> {
        let bytes = self.socket.link.incoming().len();
        if std::mem::replace(&mut self.partial_bytes, bytes) == bytes || bytes == 0 {
            return Err(Error::TimedOut);
        }
        self.deadline = Instant::now() + SILENCE_MAX;
        Ok(())
    }
}
