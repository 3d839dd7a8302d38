//! A consumer in a group: one push stream on a connection of its own.
//!
//! One request is in flight at a time, so an older cursor never overtakes a newer one. Any failure of the
//! stream closes the connection, which leaves the group, and the member joins again through the next broker.
//!
//! A member that loses a range drops what it has read ahead and rewinds its stream, so the hand-over waits only
//! for the records that the application has. One that is evicted stays out until the application reads again.

use std::time::Duration;

use types::cursor::Cursor;
use types::{Instant, TopicId};
use wire::request::{Fetch, Subscribe};
use wire::{Payload, Reason, Request};

use super::inbox::Ack;
use super::{ACK_INTERVAL, Checkpoint, Config, Delivery, Inbox, Outage, SILENCE_MAX};
use crate::backoff::ROUTING_RETRY_DELAY;
use crate::link::{Link, Received, into_payload};
use crate::{Error, Event};

/// How long a commit may take, or keep being refused. It allows for an election.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Most hand-overs end sooner, and are not worth an event.
const HAND_OVER_NOTICE_DELAY: Duration = Duration::from_secs(3);
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new stream may be silent before the member asks whether the topic exists.
const TOPIC_CHECK_DELAY: Duration = Duration::from_secs(1);
/// A member whose application has been busy for this long does not take ranges that it would only hold up.
const BUSY_MAX: Duration = Duration::from_secs(20);

/// What outlasts a connection.
pub struct Member {
    outage: Outage,
    /// The topic that was read first. Another id under the same name is another topic.
    topic: Option<TopicId>,
}

/// A member's state on one connection.
pub struct Stream {
    id: u32,
    /// Whether the broker has accepted the stream.
    is_open: bool,
    is_leaving: bool,
    /// Set from the loss of a range until the broker has confirmed the rewind. Pushes are dropped meanwhile.
    is_rewinding: bool,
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
}

enum InFlight {
    Open,
    TopicCheck,
    Ack(Ack),
    Rewind,
    Close,
}

/// What a member receives. Decoding is a step of its own, so that the inbox is not locked during it.
pub enum Message {
    Push(Delivery),
    Response(Result<Payload, Error>),
}

impl Message {
    /// Fails if the stream has ended.
    pub fn decode<T>(received: Received<T>, bytes_max: usize) -> Result<Self, Error> {
        match received {
            Received::StreamResponse(_, push) => {
                Delivery::decode(into_payload(push)?, bytes_max).map(Self::Push)
            }
            Received::Response(_, response) => Ok(Self::Response(into_payload(response))),
            _ => unreachable!("a member does not use `subscribe`"),
        }
    }
}

impl Member {
    pub fn new(outage: Outage) -> Self {
        Self { outage, topic: None }
    }

    /// Call after any error, once the connection and its stream are dropped. Returns the delay before the
    /// member joins again, or the error that ends the consumer. It must not join while the inbox
    /// [is paused](Inbox::is_paused).
    pub fn on_failure(&mut self, error: Error, inbox: &mut Inbox, now: Instant) -> Result<Duration, Error> {
        match error.reason() {
            Some(Reason::NoSuchTopic) if self.topic.is_some() => Err(Error::TopicDeleted),
            // Keep the buffer: another attempt would fail at the same place and discard it again.
            Some(Reason::DataLoss | Reason::Storage | Reason::ObjectUnreadable) => Err(error),
            Some(Reason::MemberNameTaken) if self.topic.is_none() => Err(error),
            Some(reason @ (Reason::ProcessingTimeout | Reason::MemberEvicted)) => {
                inbox.lose_assignment();
                inbox.report(Event::Evicted(reason));
                inbox.pause(reason == Reason::ProcessingTimeout);
                self.outage.suspend();
                Ok(Duration::ZERO)
            }
            _ => {
                let timeout = Duration::from_millis(inbox.config.process.processing_timeout_ms.into());
                let is_blocked = inbox.held_for(now) >= BUSY_MAX.min(timeout / 2) || inbox.is_in_slow_batch();
                inbox.lose_assignment();
                let delay = self.outage.on_failure(error, inbox, now)?;
                if is_blocked {
                    inbox.pause(false);
                    self.outage.suspend();
                }
                Ok(delay)
            }
        }
    }

    pub fn on_message(
        &mut self,
        stream: &mut Stream,
        message: Message,
        inbox: &mut Inbox,
        now: Instant,
    ) -> Result<(), Error> {
        match message {
            Message::Push(delivery) => self.on_push(stream, delivery, inbox, now),
            Message::Response(response) => self.on_response(stream, response, inbox, now),
        }
    }

    fn on_push(
        &mut self,
        stream: &mut Stream,
        delivery: Delivery,
        inbox: &mut Inbox,
        now: Instant,
    ) -> Result<(), Error> {
        if !std::mem::replace(&mut stream.is_open, true) {
            stream.in_flight = None;
            return Ok(());
        }
        if !std::mem::replace(&mut stream.has_pushed, true)
            && let Ok(Cursor { topic, .. }) = Cursor::decode(&delivery.page.next_cursor)
            && *self.topic.get_or_insert(topic) != topic
        {
            return Err(Error::TopicDeleted);
        }
        stream.needs_topic_check = false;
        self.outage.end(inbox);
        if let Some(assignment) = &delivery.notices.assignment {
            stream.pending_since = (assignment.pending > 0).then_some(now);
            stream.is_rewinding |= inbox.would_lose(&assignment.ranges);
        }
        inbox.deliver(delivery)?;
        if stream.is_rewinding {
            inbox.drop_buffered();
        }
        Ok(())
    }

    fn on_response(
        &mut self,
        stream: &mut Stream,
        response: Result<Payload, Error>,
        inbox: &mut Inbox,
        now: Instant,
    ) -> Result<(), Error> {
        match (stream.in_flight.take(), response) {
            (Some(InFlight::TopicCheck), Ok(Payload::CompressedBatches(page)))
                if !stream.has_pushed && page.next_cursor == Cursor::for_missing_topic().encode() =>
            {
                if self.topic.is_some() {
                    return Err(Error::TopicDeleted);
                }
                self.outage.end(inbox);
                inbox.report(Event::WaitingForTopic);
            }
            (Some(InFlight::TopicCheck), _) => {}
            (Some(InFlight::Rewind), Ok(_)) => stream.is_rewinding = false,
            (Some(InFlight::Ack(ack)), Ok(_)) => {
                stream.refused_since = None;
                if ack.checkpoint.is_some() {
                    stream.commit_at = now.plus(ACK_INTERVAL);
                }
                inbox.on_acked(&ack);
            }
            (Some(InFlight::Ack(_)), Err(Error::Refused(reason))) if reason.is_retriable() => {
                if now.since(*stream.refused_since.get_or_insert(stream.sent_at)) >= COMMIT_TIMEOUT {
                    return Err(Error::Refused(reason));
                }
            }
            (_, response) => drop(response?),
        }
        Ok(())
    }
}

impl Stream {
    /// Joins the group on a new connection.
    pub fn open<T>(link: &mut Link<T>, inbox: &mut Inbox, now: Instant) -> Self {
        let Config { topic, group, member, max, process, .. } = inbox.config.clone();
        let window = inbox.open_window();
        Self {
            id: link.open_stream(Subscribe {
                topic: Some(topic.into()),
                group,
                member,
                window,
                max,
                process: Some(process),
            }),
            is_open: false,
            is_leaving: false,
            is_rewinding: false,
            has_pushed: false,
            needs_topic_check: true,
            in_flight: Some(InFlight::Open),
            sent_at: now,
            deadline: now.plus(COMMIT_TIMEOUT),
            partial_bytes: 0,
            commit_at: now,
            refused_since: None,
            pending_since: None,
        }
    }

    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether a request is in flight, so that a change of the inbox leads to nothing yet.
    pub fn is_waiting(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Sends the outstanding commits and closes the stream, which then ends with `stream_closed`.
    pub fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Sends the next request if it is due. Returns when to call [`on_timer`](Self::on_timer) and poll again.
    pub fn poll<T: Default>(&mut self, link: &mut Link<T>, inbox: &mut Inbox, now: Instant) -> Instant {
        if self.pending_since.take_if(|since| now.since(*since) >= HAND_OVER_NOTICE_DELAY).is_some() {
            inbox.report(Event::WaitingForHandOver);
        }
        let held = inbox.held_for(now);
        if self.is_waiting() {
            return self.deadline;
        }
        let due_at = self.next_request_at(inbox);
        let (request, in_flight, limit) = if self.is_leaving && !inbox.has_commit() {
            (Request::CloseStream { stream: self.id }, InFlight::Close, CLOSE_TIMEOUT)
        } else if self.is_rewinding {
            let rewind = Request::RewindStream { stream: self.id, cursor: inbox.drop_buffered() };
            (rewind, InFlight::Rewind, SILENCE_MAX)
        } else if now < due_at {
            return due_at;
        } else if std::mem::take(&mut self.needs_topic_check) {
            // Unlike `describe_topic`, a fetch never takes a topic for missing because of stale metadata.
            let fetch = Fetch { topic: Some(inbox.config.topic.clone().into()), max: 1, ..Fetch::default() };
            (Request::FetchCompressed(fetch), InFlight::TopicCheck, COMMIT_TIMEOUT)
        } else {
            let ack = inbox.next_ack(self.commit_at <= now);
            let cursor = ack.checkpoint.as_ref().and_then(Checkpoint::cursor);
            let held_ms = held.as_millis().try_into().unwrap_or(u32::MAX);
            let limit = if cursor.is_some() { COMMIT_TIMEOUT } else { SILENCE_MAX };
            (
                Request::AckStream { stream: self.id, cursor, count: ack.credit, held_ms },
                InFlight::Ack(ack),
                limit,
            )
        };
        link.send(&request, T::default());
        (self.in_flight, self.sent_at, self.deadline) = (Some(in_flight), now, now.plus(limit));
        self.deadline
    }

    fn next_request_at(&self, inbox: &Inbox) -> Instant {
        if self.needs_topic_check {
            self.sent_at.plus(TOPIC_CHECK_DELAY)
        } else if self.refused_since.is_some() {
            self.sent_at.plus(ROUTING_RETRY_DELAY)
        } else if inbox.is_ack_urgent() {
            self.sent_at
        } else if inbox.has_commit() {
            self.commit_at
        } else {
            self.sent_at.plus(inbox.config.heartbeat)
        }
    }

    /// Gives up on an overdue response, unless it is queued behind a push that is still arriving.
    pub fn on_timer<T>(&mut self, link: &mut Link<T>, now: Instant) -> Result<(), Error> {
        if self.is_waiting() && self.deadline <= now {
            let bytes = link.incoming().len();
            if std::mem::replace(&mut self.partial_bytes, bytes) == bytes || bytes == 0 {
                return Err(Error::TimedOut);
            }
            self.deadline = now.plus(SILENCE_MAX);
        }
        Ok(())
    }
}
