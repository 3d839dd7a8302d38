//! The simulated server side of a connection, which decodes requests and encodes replies.
//!
//! It orders requests as `edge/server` does: produce requests may overlap, all others run exclusively, and an
//! open stream accepts only acknowledgements. The world tracks every frame as a call, in send order, so each
//! decoded request can be compared with what the client sent.

use std::collections::BTreeMap;

use broker::{Event, Fetched, Reply, Request, RequestId, Session};
use bytes::{Bytes, BytesMut};
use rand::Rng;
use wire::request::Envelope;
use wire::{ApiKey, Payload, Reason, Response, VectoredBuf, frame};

use super::model::CallId;
use super::network::{ConnId, request_id};
use super::translate;
use super::world::{SimEvent, World};
use crate::invariants::{Violation, ensure};

/// The server side of a connection.
#[derive(Debug)]
pub(super) struct ServerConn {
    session: Session,
    buffer: BytesMut,
    out: VectoredBuf,
    /// Correlation id of each in-flight request, by request number.
    in_flight: BTreeMap<u64, u32>,
    /// The in-flight request must not overlap with others.
    exclusive: bool,
    /// A decoded frame that is waiting for in-flight requests to finish.
    next: Option<QueuedFrame>,
    next_number: u64,
    /// The connection is closing and ignores further input.
    closing: bool,
    /// The open stream and the correlation id of its pushes.
    stream: Option<(RequestId, u32)>,
}

/// What to do with a decoded frame once ordering allows it.
#[derive(Debug)]
enum QueuedFrame {
    Dispatch(u32, CallId, Request),
    Refuse(u32, CallId, Reason),
    Close(CallId, Reason),
}

impl ServerConn {
    pub(super) fn new(session: Session) -> Self {
        Self {
            session,
            buffer: BytesMut::new(),
            out: VectoredBuf::default(),
            in_flight: BTreeMap::new(),
            exclusive: false,
            next: None,
            next_number: 0,
            closing: false,
            stream: None,
        }
    }

    pub(super) fn out(&mut self) -> &mut VectoredBuf {
        &mut self.out
    }

    fn admits(&self, request: &Request) -> bool {
        self.in_flight.is_empty() || (request.can_pipeline() && !self.exclusive)
    }
}

impl World {
    /// Buffers bytes that arrive at the server.
    pub(super) fn on_server_bytes(&mut self, id: ConnId, bytes: &Bytes) {
        if !self.server_is_open(id) {
            return;
        }
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.server.buffer.extend_from_slice(bytes);
        self.schedule_in(0, SimEvent::PollServer(id));
    }

    /// Dispatches buffered requests as far as the ordering rules allow.
    pub(super) fn poll_server(&mut self, id: ConnId) -> Result<(), Violation> {
        while self.server_is_open(id)
            && let Some(next) = self.next_frame(id)?
        {
            let Some(conn) = self.conns.get_mut(&id) else { return Ok(()) };
            let server = &mut conn.server;
            match next {
                QueuedFrame::Dispatch(correlation_id, call, request) if server.admits(&request) => {
                    let number = server.next_number;
                    server.next_number += 1;
                    server.in_flight.insert(number, correlation_id);
                    server.exclusive = !request.can_pipeline();
                    self.dispatch(id, number, call, request)?;
                }
                QueuedFrame::Refuse(correlation_id, call, reason) if server.in_flight.is_empty() => {
                    self.send_response(id, correlation_id, call, Response::Error(reason));
                }
                QueuedFrame::Close(call, reason) if server.in_flight.is_empty() => {
                    self.send_response(id, 0, call, Response::Error(reason));
                    return self.close_server(id);
                }
                QueuedFrame::Dispatch(..) | QueuedFrame::Refuse(..) | QueuedFrame::Close(..) => {
                    server.next = Some(next);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn dispatch(&mut self, id: ConnId, number: u64, call: CallId, request: Request) -> Result<(), Violation> {
        let request_id = request_id(id, number);
        let Some(session) = self.conns.get(&id).map(|conn| conn.server.session.clone()) else {
            return Ok(());
        };
        self.in_flight.insert(request_id, call);
        self.on_request(call, request_id);
        self.step(Event::Request { id: request_id, session, request })
    }

    fn send_response(&mut self, id: ConnId, correlation_id: u32, call: CallId, response: Response) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        response.encode(correlation_id, &mut conn.server.out);
        self.calls[call].response = Some(response);
        self.send_to_client(id);
    }

    /// Sends the node's reply, unless the connection has closed.
    pub(super) fn send_reply(&mut self, id: ConnId, number: u64, call: CallId, reply: Reply) {
        if !self.server_is_open(id) {
            return;
        }
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let Some(correlation_id) = conn.server.in_flight.remove(&number) else { return };
        conn.server.exclusive = false;
        let delay = self.rng.random_range(0..20);
        self.schedule_in(delay, SimEvent::PollServer(id));
        match (&reply, &self.calls[call].request) {
            (Reply::Subscribed, _) => {
                if let Some(conn) = self.conns.get_mut(&id) {
                    conn.server.stream = Some((request_id(id, number), correlation_id));
                }
            }
            // A successful acknowledgement gets no response.
            (Reply::Acked, _) => self.calls[call].delivered = true,
            (_, request) => {
                let batches = matches!(request, Some(wire::Request::FetchBatches(_)));
                self.send_response(id, correlation_id, call, translate::response(reply, batches));
            }
        }
    }

    /// Sends a page on a stream, unless the connection has closed.
    pub(super) fn send_push(&mut self, stream: RequestId, fetched: Fetched) {
        let id = ConnId(stream.connection.0);
        if !self.server_is_open(id) {
            return;
        }
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let Some((_, correlation_id)) = conn.server.stream.filter(|(id, _)| *id == stream) else { return };
        let page = translate::page(fetched);
        Response::Ok(Payload::Page(page.clone())).encode(correlation_id, &mut conn.server.out);
        conn.pushes.push_back(page);
        self.send_to_client(id);
        // The write completes when the client reads. Some clients are slow and some stall.
        let wait = match self.rng.random_range(0..100) {
            0..=79 => self.rng.random_range(0..200),
            80..=96 => self.rng.random_range(0..50_000),
            _ => self.rng.random_range(0..20_000_000),
        };
        self.schedule_in(wait, SimEvent::PushWritten(self.model.boot_id, stream));
    }

    /// Notifies the node that the last push of a stream was written.
    pub(super) fn on_push_written(&mut self, boot_id: u32, stream: RequestId) -> Result<(), Violation> {
        let open = self.server_is_open(ConnId(stream.connection.0));
        if self.model.boot_id != boot_id || !open {
            return Ok(());
        }
        if let Some(stream) = self.model.streams.get_mut(&stream) {
            stream.pushing = false;
        }
        self.step(Event::Pushed { stream })
    }

    /// Ends a stream by sending a final error and closing the connection.
    pub(super) fn send_stream_end(&mut self, stream: RequestId, reason: Reason) {
        let id = ConnId(stream.connection.0);
        if !self.server_is_open(id) {
            return;
        }
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.server.closing = true;
        if let Some((_, correlation_id)) = conn.server.stream.take() {
            Response::Error(reason).encode(correlation_id, &mut conn.server.out);
            self.send_to_client(id);
        }
        // Defer the close until the node's current actions have all been performed.
        self.schedule_in(0, SimEvent::Close(id));
    }

    /// Decodes the next complete frame, if any.
    fn next_frame(&mut self, id: ConnId) -> Result<Option<QueuedFrame>, Violation> {
        let limit = self.config.frame_bytes_max;
        let Some(conn) = self.conns.get_mut(&id) else { return Ok(None) };
        if let Some(next) = conn.server.next.take() {
            return Ok(Some(next));
        }
        if conn.server.closing {
            return Ok(None);
        }
        let body = frame::take(&mut conn.server.buffer, limit);
        if body == Ok(None) {
            return Ok(None);
        }
        let streaming = conn.server.stream.is_some();
        let call = conn.sent.pop_front();
        let call = call.ok_or_else(|| Violation::new("WIRE", "received a frame that was never sent"))?;
        let Ok(Some(body)) = body else {
            conn.server.closing = true;
            return Ok(Some(QueuedFrame::Close(call, Reason::FrameTooLarge)));
        };
        let Some((envelope, payload)) = Envelope::split(body) else {
            return Ok(Some(QueuedFrame::Refuse(0, call, Reason::MalformedRequest)));
        };
        let decoded = decode(envelope.api_key, payload, streaming);
        let same = match (&decoded, &self.calls[call].request) {
            (Ok(decoded), Some(sent)) => decoded == sent,
            (Err(_), None) => true,
            (Ok(_), None) | (Err(_), Some(_)) => false,
        };
        ensure(same, "WIRE", || format!("{} arrived as {decoded:?}", self.calls[call]))?;
        let correlation_id = envelope.correlation_id;
        Ok(Some(match decoded.and_then(translate::request) {
            Ok(request) => QueuedFrame::Dispatch(correlation_id, call, request),
            Err(reason) => QueuedFrame::Refuse(correlation_id, call, reason),
        }))
    }
}

fn decode(api_key: u16, payload: Bytes, streaming: bool) -> Result<wire::Request, Reason> {
    let key = ApiKey::from_number(api_key).ok_or(Reason::UnknownApiKey)?;
    if streaming && key != ApiKey::StreamAck {
        return Err(Reason::UnexpectedFrame);
    }
    if key.is_authentication() || (key == ApiKey::StreamAck && !streaming) {
        return Err(Reason::UnknownApiKey);
    }
    wire::Request::decode(key, payload).map_err(|_| Reason::MalformedRequest)
}
