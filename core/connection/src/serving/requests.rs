//! Takes one frame at a time from the read buffer to the node.
//!
//! Validating records takes time, and only the node knows permissions. So before the connection validates a
//! costly produce, it asks whether the user may write to that topic. A yes brings the topic's routes. The
//! connection remembers it until the node withdraws them or denies a request, and never remembers a no, so a
//! grant applies at once.
//!
//! Records are decompressed and partitioned only after their memory is paid for, so that a connection that
//! waits for memory holds nothing but its frame.

use std::time::Duration;

use bytes::BytesMut;
use interface::budget::Charge;
use interface::payload::{COMPRESSED_BYTES_MIN, Routes};
use interface::{Dispatch, Event, FetchFormat, NewPassword, Produce, Reply, Request, RequestId};
use types::Instant;
use wire::request::Envelope;
use wire::{ApiKey, Payload, Reason, Response, Str, features, frame};

use super::{Connection, InputState, KEPT_BUFFER_BYTES_MAX, Step};
use crate::in_flight::{Continuation, Slot};
use crate::parse::{CHEAP_PRODUCE_BYTES_MAX, Frame, Outcome, Parsed, Work};
use crate::{Host, JobResult, ORDINARY_REQUEST_BYTES_MAX, ParseJob, Produced, hello};

/// Beyond this many topics, a connection asks again for some.
const PERMITTED_TOPICS_MAX: usize = 512;

/// What the oldest frame that has not started needs.
pub(super) enum Next<C> {
    /// Ask the node whether the user may produce to this topic, or import.
    Authorize(Frame, Str),
    /// The node has had that question since this time.
    Authorizing(Frame, Str, Instant),
    ParseLarge(Frame),
    /// The driver has a [`ParseJob`]. A frame gets its slot once it is parsed.
    Running(Option<Slot<C>>),
    Submit(Slot<C>, Request),
    /// A produce that was allowed to start before its job ran.
    Prepared(Slot<C>, Produce),
    OwnPassword {
        slot: Slot<C>,
        current: Str,
        new: Str,
    },
    /// An invalid produce, which waits for the quota like a valid one.
    Refuse(Slot<C>, Reason),
    /// Respond without the node, after all earlier requests.
    Respond(u32, Response),
}

impl<H: Host> Connection<H> {
    /// Advances the next frame, if the requests in flight allow it.
    pub fn step(&mut self) -> Step {
        if let Some(step) = self.unhashed.take() {
            return *step;
        }
        if self.is_stopping() || self.revoked || self.in_flight.is_opening_stream() {
            return Step::Blocked;
        }
        let Some(next) = self.next.take().or_else(|| self.take_frame()) else { return Step::Blocked };
        self.arrivals.set_blocked(self.in_flight.is_blocking(), self.now);
        let is_alone = self.in_flight.is_empty();
        match next {
            Next::Submit(slot, request) if self.is_abandoned(&request) => {
                self.host.cancel_start();
                self.host.on_request(slot.operation);
                self.next = Some(self.refusal(&slot, Reason::Unavailable));
                return Step::Progress;
            }
            Next::Submit(mut slot, mut request) if self.in_flight.can_start(&request) => {
                if !self.host.may_start(&request, slot.bytes, &mut slot.memory, is_alone) {
                    self.arrivals.on_delayed(self.now);
                    let step = if self.is_abandoned(&request) { Step::Progress } else { Step::Blocked };
                    self.next = Some(Next::Submit(slot, request));
                    return step;
                }
                if let (Request::Fetch(fetch), InputState::Eof) = (&mut request, self.input) {
                    fetch.wait_ms = 0;
                }
                match request {
                    Request::Produce(produce) => return self.prepare_produce(slot, produce),
                    request => self.submit(slot, request),
                }
            }
            Next::Prepared(slot, produce) => self.submit(slot, Request::Produce(produce)),
            Next::Authorize(frame, topic) if self.in_flight.can_pipeline() => {
                let slot = self.slot(frame.envelope, Charge::default()).then(Continuation::Parse);
                let number = self.in_flight.start_internal(slot, true);
                let check = Request::CheckProduce { topic: topic.clone(), is_kafka: false };
                self.send(number, if frame.is_import() { Request::CheckAdmin } else { check });
                self.next = Some(Next::Authorizing(frame, topic, self.now));
            }
            Next::ParseLarge(frame) => {
                self.next = Some(Next::Running(None));
                return Step::Run(ParseJob(Work::Parse(frame)));
            }
            Next::OwnPassword { slot, current, new } if is_alone => {
                return Step::ChangeOwnPassword {
                    number: self.in_flight.start_internal(slot, false),
                    current,
                    new,
                };
            }
            Next::Refuse(slot, reason) if self.host.may_refuse_produce(slot.bytes) => {
                self.next = Some(self.refusal(&slot, reason));
                return Step::Progress;
            }
            Next::Respond(correlation_id, response) if is_alone => {
                response.encode(correlation_id, &mut self.out)
            }
            waiting => {
                self.next = Some(waiting);
                return Step::Blocked;
            }
        }
        if self.buffer.is_empty() { Step::Blocked } else { Step::Progress }
    }

    /// Whether the client has given the next request up, and its retry would not be recognized.
    fn is_abandoned(&self, request: &Request) -> bool {
        matches!(request, Request::Produce(Produce { sequence: None, .. })) && self.arrivals.is_abandoned()
    }

    /// Takes the result of the latest [`Step::Run`].
    pub fn on_job_done(&mut self, result: JobResult) {
        self.next = Some(match (self.next.take(), result.0) {
            (Some(Next::Running(None)), Outcome::Parsed(frame, parsed)) => self.on_parsed(frame, parsed),
            (Some(Next::Running(Some(slot))), Outcome::Prepared(result, produce)) => {
                self.on_prepared(slot, result, produce)
            }
            _ => panic!("this job was not running"),
        });
    }

    /// A produce whose check has failed is refused, because it would be stored without its topic's codec.
    pub(super) fn on_authorized(&mut self, slot: &Slot<H::Change>, reply: &Reply) {
        let Some(Next::Authorizing(frame, topic, asked_at)) = self.next.take() else {
            panic!("no frame awaits permission")
        };
        self.arrivals.on_stalled(asked_at, self.now);
        if let Reply::Failed(reason @ (Reason::PermissionDenied | Reason::StalePermissions)) = *reply {
            if frame.is_import()
                && let Some(check) = self.host.describe_request(&Request::CheckAdmin)
            {
                self.host.audit(&check, &self.session.user, slot.operation, reply);
            }
            self.host.on_denied(frame.payload.len());
            self.next = Some(if self.host.is_rate_limited(&self.session.user, self.last_read_at) {
                self.refusal(slot, Reason::RateLimited)
            } else {
                self.host.on_request(slot.operation);
                self.refusal(slot, self.known_reason(reason))
            });
            return;
        }
        if let Reply::Failed(reason) = reply {
            self.host.on_request(slot.operation);
            self.next = Some(self.refusal(slot, self.known_reason(*reason)));
            return;
        }
        self.may_import |= frame.is_import();
        let topic = topic.unwrap_or_default();
        // Only an existing topic has routes, so the length of its name is limited.
        if let Reply::Routes(routes) = reply {
            if self.permitted_topics.len() == PERMITTED_TOPICS_MAX
                && !self.permitted_topics.contains_key(&topic[..])
            {
                self.permitted_topics.pop_first();
            }
            // A copy, because a slice would keep the whole frame in memory.
            self.permitted_topics.insert(topic[..].into(), routes.clone());
        }
        self.next = Some(self.parse(frame));
    }

    pub(super) fn submit(&mut self, slot: Slot<H::Change>, mut request: Request) {
        if let Request::Produce(produce @ Produce { sequence: None, .. }) = &mut request {
            produce.arrival = Some(self.arrivals.arrival());
            self.has_sent_unsequenced = true;
        }
        self.host.on_request(slot.operation);
        let number = self.in_flight.start(slot, &request);
        self.send(number, request);
    }

    fn send(&mut self, number: u64, request: Request) {
        let id = RequestId { connection: self.id, number };
        let session = interface::Session { address: self.host.address(), ..self.session.clone() };
        self.events.push(Event::Request { id, session, request });
    }

    fn take_frame(&mut self) -> Option<Next<H::Change>> {
        if matches!(self.input, InputState::Refused(_) | InputState::Closing) {
            return None;
        }
        let limit = self.frame_bytes_max();
        let buffered = self.buffer.len();
        let Ok(body) = frame::take(&mut self.buffer, limit) else {
            self.input = InputState::Refused(Reason::FrameTooLarge);
            return None;
        };
        let body = body?;
        self.arrivals.on_frame(buffered, self.buffer.len());
        let memory = self.host.finish_frame();
        if body.len() > KEPT_BUFFER_BYTES_MAX {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        let Some((envelope, payload)) = Envelope::split(body) else {
            return Some(Next::Respond(0, Response::Error(Reason::MalformedRequest)));
        };
        let frame = Frame { envelope, bytes: payload.len(), payload, memory };
        // The routes also say whether to compress, which is worth one question, but not one for each request.
        let remembers_answer = self.permitted_topics.len() < PERMITTED_TOPICS_MAX;
        let unasked_bytes = if remembers_answer { COMPRESSED_BYTES_MIN } else { CHEAP_PRODUCE_BYTES_MAX };
        Some(if self.streams.is_exclusive() {
            self.parse_stream_ack(frame)
        } else if frame.is_import() && !self.may_import {
            Next::Authorize(frame, None)
        } else if let Some(topic) = frame.topic_of_costly_produce(unasked_bytes)
            && self.routes(&topic).is_withdrawn()
        {
            Next::Authorize(frame, topic)
        } else {
            self.parse(frame)
        })
    }

    /// Nothing else is valid on an exclusive stream.
    fn parse_stream_ack(&self, Frame { envelope, payload, memory, .. }: Frame) -> Next<H::Change> {
        if envelope.api_key != ApiKey::StreamAck.number() {
            return Next::Respond(envelope.correlation_id, Response::Error(Reason::UnexpectedFrame));
        }
        match wire::Request::decode(ApiKey::StreamAck, payload) {
            Ok(ack) => Next::Submit(self.slot(envelope, memory), ack.into()),
            Err(_) => Next::Respond(0, Response::Error(Reason::MalformedRequest)),
        }
    }

    fn parse(&mut self, mut frame: Frame) -> Next<H::Change> {
        if frame.payload.len() > ORDINARY_REQUEST_BYTES_MAX || frame.is_import() {
            return Next::ParseLarge(frame);
        }
        let parsed = frame.parse();
        self.on_parsed(frame, parsed)
    }

    fn on_parsed(&mut self, frame: Frame, dispatch: Parsed) -> Next<H::Change> {
        if ApiKey::from_number(frame.envelope.api_key).is_none() {
            return Next::Respond(frame.envelope.correlation_id, Response::Error(Reason::UnknownApiKey));
        }
        let mut slot = self.slot(frame.envelope, frame.memory);
        // The node must confirm that the user is an administrator before a password is hashed or an error is
        // revealed.
        let if_admin = match dispatch {
            Err(reason) if is_produce(slot.operation) => {
                return Next::Refuse(Slot { bytes: frame.bytes, ..slot }, reason);
            }
            Err(reason) => return self.refusal(&slot, reason),
            Ok(Dispatch::Core(Request::Produce(produce))) => return self.measure_produce(slot, produce),
            Ok(Dispatch::Core(request)) => return self.prepare(slot, request),
            Ok(Dispatch::Hello { client, features, software }) => {
                return self.greet(&slot, client, features, &software);
            }
            Ok(Dispatch::OwnPassword { current, new }) => {
                let change = NewPassword::Own { username: self.session.user.to_string().into() };
                slot.change = self.host.describe_password(&change);
                return Next::OwnPassword {
                    slot: slot.then(Continuation::ApplyPassword(change)),
                    current,
                    new,
                };
            }
            Ok(Dispatch::ImportHash(change, hash)) => match self.host.importable_hash(&hash) {
                Some(hash) => return self.prepare(slot, Request::SetPassword { change, hash: hash.into() }),
                None => Continuation::Refuse(Reason::InvalidPassword),
            },
            Ok(Dispatch::HashPassword(change, password)) => {
                slot.change = self.host.describe_password(&change);
                if self.host.allows_password(change.username(), &password) {
                    Continuation::HashPassword(change, password)
                } else {
                    Continuation::Refuse(Reason::InvalidPassword)
                }
            }
            Ok(Dispatch::Refuse(reason)) => Continuation::Refuse(reason),
        };
        if slot.change.is_none() {
            slot.change = self.host.describe_request(&Request::CheckAdmin);
        }
        Next::Submit(slot.then(if_admin), Request::CheckAdmin)
    }

    fn measure_produce(&mut self, mut slot: Slot<H::Change>, mut produce: Produce) -> Next<H::Change> {
        produce.wants_ids = self.has_feature(features::RECORD_IDS);
        if self.host.is_rate_limited(&self.session.user, self.last_read_at) {
            return self.refusal(&slot, Reason::RateLimited);
        }
        // Charge the decompressed size, which is what the batch may occupy in the node.
        slot.bytes = match produce.uncompressed_len(self.settings.frame_bytes_max) {
            Ok(bytes) => bytes,
            Err(reason) => return Next::Refuse(Slot { bytes: produce.records.len(), ..slot }, reason),
        };
        Next::Submit(slot, Request::Produce(produce))
    }

    /// An ordinary uncompressed request takes about as long to partition as to parse, so it needs no job.
    fn prepare_produce(&mut self, slot: Slot<H::Change>, mut produce: Produce) -> Step {
        let routes = self.routes(&produce.topic);
        let bytes = slot.bytes;
        let codec = routes.compression().unwrap_or_default().native();
        let stays_plain = bytes < COMPRESSED_BYTES_MIN || codec.is_none_or(types::Compression::is_none);
        if produce.compression.is_none() && stays_plain && bytes <= ORDINARY_REQUEST_BYTES_MAX {
            match Produced::prepare(&mut produce, &routes) {
                Ok(produced) => {
                    self.submit(Slot { produced: Some(produced), ..slot }, Request::Produce(produce))
                }
                Err(reason) => self.next = Some(self.refusal(&slot, reason)),
            }
            return if self.buffer.is_empty() && self.next.is_none() {
                Step::Blocked
            } else {
                Step::Progress
            };
        }
        self.next = Some(Next::Running(Some(slot)));
        Step::Run(ParseJob(Work::Prepare { produce, bytes, routes }))
    }

    fn on_prepared(
        &mut self,
        slot: Slot<H::Change>,
        result: Result<Produced, Reason>,
        produce: Produce,
    ) -> Next<H::Change> {
        match result {
            Ok(produced) => Next::Prepared(Slot { produced: Some(produced), ..slot }, produce),
            Err(reason) => self.refusal(&slot, reason),
        }
    }

    fn routes(&self, topic: &Str) -> Routes {
        self.permitted_topics.get(topic.as_deref().unwrap_or_default()).cloned().unwrap_or_default()
    }

    fn prepare(&mut self, mut slot: Slot<H::Change>, mut request: Request) -> Next<H::Change> {
        if let Err(reason) = self.streams.admit(slot.correlation_id, &mut request) {
            return self.refusal(&slot, reason);
        }
        let hides_loss = !self.has_feature(features::LOSS_REPORTING);
        match &mut request {
            Request::Fetch(fetch) => {
                fetch.stops_at_loss = hides_loss || fetch.format != FetchFormat::Compressed
            }
            Request::Subscribe(stream) => stream.stops_at_loss = true,
            Request::OpenStream(stream) => {
                (stream.notices, stream.stops_at_loss) =
                    (self.has_feature(features::READER_NOTICES), hides_loss);
            }
            _ => {}
        }
        (slot.change, slot.format) = (self.host.describe_request(&request), request.fetch_format());
        Next::Submit(slot, request)
    }

    fn greet(
        &mut self,
        slot: &Slot<H::Change>,
        client: Str,
        requested: u64,
        software: &str,
    ) -> Next<H::Change> {
        self.features = requested;
        let mut hello = hello::full(self.settings.frame_bytes_max);
        hello.cluster_id = self.has_feature(features::CLUSTER_ID).then_some(self.settings.cluster_id);
        if self.has_feature(features::BROKER_DISCOVERY) {
            hello.brokers = self.host.other_brokers();
        }
        self.session.client_id = types::quota::client_id(&client.unwrap_or_default()).into();
        self.host.on_hello(&self.session.client_id, software);
        self.host.on_request(slot.operation);
        self.host.on_reply(slot.operation, &Reply::DONE, Duration::ZERO, None);
        Next::Respond(slot.correlation_id, Response::Ok(Payload::Hello(hello)))
    }

    fn refusal(&mut self, slot: &Slot<H::Change>, reason: Reason) -> Next<H::Change> {
        self.host.on_reply(slot.operation, &Reply::Failed(reason), Duration::ZERO, None);
        Next::Respond(slot.correlation_id, Response::Error(reason))
    }

    fn slot(&self, envelope: Envelope, memory: Charge) -> Slot<H::Change> {
        let operation = ApiKey::from_number(envelope.api_key).expect("the API key was validated");
        Slot::new(envelope.correlation_id, operation, self.last_read_at, memory)
    }
}

fn is_produce(key: ApiKey) -> bool {
    use ApiKey as K;
    matches!(
        key,
        K::Produce
            | K::ProduceBatch
            | K::ProduceIdempotent
            | K::ProduceAfter
            | K::ProduceRouted
            | K::ProducePartition
    )
}
