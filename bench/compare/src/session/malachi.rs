//! Malachi driver, built on the client's sans-I/O layer: idempotent produce and cursor-based fetch.

use std::collections::BTreeSet;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use client::link::{Link, Received};
use client::{Batch, Fetch, Payload, ProduceBatch, ProduceIdempotent, Reason, Request, Response};
use types::record::RecordScanner;
use types::{ProducerEpoch, ProducerId, ProducerSequence, WallTime, limits};

use super::{Error, Role, Session, Sink};
use crate::logs::Log;
use crate::payload::Records;

/// Admin credentials of a development broker.
const USER: [&str; 2] = ["admin", "admin123"];
/// Upper bound on per-record overhead.
const RECORD_BYTES: usize = 64;
/// Long-poll timeout of a tailing consumer.
const WAIT_MS: u32 = 1000;

/// A connection to Malachi.
#[derive(Debug)]
pub(crate) struct Malachi {
    role: Role,
    link: Link<RequestTag>,
    is_open: bool,
    /// The producer id, the broker's clock (ms) when it was issued, and the local time of receipt.
    producer: Option<(ProducerId, u64, Instant)>,
    batches: u64,
    /// First sequence number of each in-flight batch.
    in_flight: BTreeSet<u32>,
    value: BytesMut,
    fetch_in_flight: bool,
    /// Restart from the beginning when the in-flight fetch completes.
    restart_pending: bool,
    /// The log being read.
    log: Log,
    cursor: Option<Bytes>,
}

#[derive(Clone, Copy, Debug)]
enum RequestTag {
    Login,
    Producer,
    CreateTopic,
    Batch { number: u64, first: u32 },
    Page,
}

fn text(text: &str) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(text.as_bytes()))
}

fn topic(log: Log) -> Option<Bytes> {
    Some(log.to_string().into())
}

impl Malachi {
    pub(crate) fn new(role: Role) -> Self {
        Self {
            role,
            link: Link::new(limits::FRAME_BYTES_MAX),
            is_open: false,
            producer: None,
            batches: 0,
            in_flight: BTreeSet::new(),
            value: BytesMut::new(),
            fetch_in_flight: false,
            restart_pending: false,
            log: Log::FIRST,
            cursor: None,
        }
    }

    fn fetch_page(&mut self) {
        let (max, wait_ms) = match self.role {
            Role::Read(max) => (max, 0),
            Role::Follow(max) => (max, WAIT_MS),
            Role::Create | Role::Append => return,
        };
        let fetch =
            Fetch { topic: topic(self.log), cursor: self.cursor.clone(), max, wait_ms, ..Fetch::default() };
        self.link.send(&Request::Fetch(fetch), RequestTag::Page);
        self.fetch_in_flight = true;
    }

    fn on_login(&mut self) {
        match self.role {
            Role::Create => self.create_log(Log::FIRST),
            Role::Append => {
                self.link.send(&Request::NewProducer { topic: topic(Log::FIRST) }, RequestTag::Producer)
            }
            Role::Read(_) | Role::Follow(_) => self.is_open = true,
        }
    }

    fn on_response(&mut self, tag: RequestTag, response: Response, sink: &mut dyn Sink) -> Result<(), Error> {
        let payload = match response {
            Response::Ok(payload) => payload,
            Response::Error(Reason::AlreadyExists) if matches!(tag, RequestTag::CreateTopic) => {
                Payload::Empty
            }
            Response::Error(reason) => return Err(Error::Refused(reason.to_string())),
            Response::UnknownError(token) => {
                return Err(Error::Refused(String::from_utf8_lossy(&token).into_owned()));
            }
        };
        match (tag, payload) {
            (RequestTag::Login, _) => self.on_login(),
            (RequestTag::Producer, Payload::Producer { id, now_ms }) => {
                self.producer = Some((ProducerId(id), now_ms, Instant::now()));
                self.is_open = true;
            }
            (RequestTag::CreateTopic, _) => self.is_open = true,
            (RequestTag::Batch { number, first }, Payload::Stored(_)) => {
                self.in_flight.remove(&first);
                sink.on_ack(number);
            }
            (RequestTag::Page, Payload::Page(page)) => {
                self.cursor = Some(page.next_cursor);
                self.fetch_in_flight = false;
                // Request the next page before processing this one.
                if std::mem::take(&mut self.restart_pending) {
                    self.read(self.log);
                } else {
                    self.fetch_page();
                }
                page.records.iter().try_for_each(|slice| deliver_records(slice, sink))?;
            }
            _ => return Err(Error::Protocol("unexpected response type")),
        }
        Ok(())
    }
}

fn deliver_records(slice: &[u8], sink: &mut dyn Sink) -> Result<(), Error> {
    for span in RecordScanner::new(slice) {
        let span = span.map_err(|_| Error::Protocol("malformed record"))?;
        let value = span.start + span.key.map_or(1, |key| 5 + key.len()) + 4;
        sink.record(&slice[value..value + span.value_bytes]);
    }
    Ok(())
}

fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl Session for Malachi {
    fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        self.link.buffers()
    }

    fn open(&mut self) {
        let [username, password] = USER.map(text);
        self.link.send(&Request::Auth { username, password }, RequestTag::Login);
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn create_log(&mut self, log: Log) {
        self.is_open = false;
        self.link
            .send(&Request::CreateTopic { topic: topic(log), keyspace_bits: 0 }, RequestTag::CreateTopic);
    }

    fn append(&mut self, log: Log, records: &Records) {
        let mut batch = Batch::with_capacity((records.bytes + RECORD_BYTES) * records.count as usize);
        let now = wall_ms();
        for index in 0..records.count {
            self.value.clear();
            records.put(index, &mut self.value);
            batch.push_parts(None, &self.value, now);
        }
        let (producer, broker_ms, received_at) = self.producer.expect("the session is open");
        let first = u32::try_from(records.first).expect("the sequence number fits in u32");
        self.in_flight.insert(first);
        let oldest_in_flight = self.in_flight.first().copied().unwrap_or(first);
        let created_ms =
            broker_ms.saturating_add(u64::try_from(received_at.elapsed().as_millis()).unwrap_or(u64::MAX));
        let sequence = ProducerSequence {
            after: None,
            producer,
            epoch: ProducerEpoch(0),
            first,
            resolved_below: oldest_in_flight,
            first_sent_at: WallTime(created_ms.max(1)),
        };
        let batch = ProduceBatch::from_produce(batch.into_produce(topic(log)));
        let tag = RequestTag::Batch { number: self.batches, first };
        self.link.send(&Request::ProduceIdempotent(ProduceIdempotent { sequence, batch }), tag);
        self.batches += 1;
    }

    fn read(&mut self, log: Log) {
        self.log = log;
        if self.fetch_in_flight {
            self.restart_pending = true;
            return;
        }
        self.cursor = None;
        self.fetch_page();
    }

    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        loop {
            match self.link.receive()? {
                None => return Ok(()),
                Some(Received::Response(tag, response)) => self.on_response(tag, response, sink)?,
                Some(
                    Received::Push(_)
                    | Received::StreamEnded(..)
                    | Received::AckRefused(..)
                    | Received::StreamResponse(..),
                ) => {
                    return Err(Error::Protocol("stream message without a subscription"));
                }
            }
        }
    }
}
