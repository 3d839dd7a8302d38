//! Malachi, by the client's own pure half: requests that bear stamps, and pages by cursor.

use std::collections::BTreeSet;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use client::link::{Link, Received};
use client::{Batch, Fetch, Payload, ProduceBatch, ProduceOnce, Reason, Request, Response};
use types::record::Walk;
use types::{ProducerEpoch, ProducerId, Stamp, WallTime, limits};

use super::{Error, Role, Session, Sink};
use crate::logs::Log;
use crate::payload::Records;

/// Who may do everything with a broker that was started for development.
const USER: [&str; 2] = ["admin", "admin123"];
/// Bytes of a record besides its value, at the most.
const RECORD_BYTES: usize = 64;
/// How long a follower lets an empty page wait for records.
const WAIT_MS: u32 = 1000;

/// A connection to Malachi.
#[derive(Debug)]
pub(crate) struct Malachi {
    role: Role,
    link: Link<Ticket>,
    is_open: bool,
    /// Who it is, what time it was when it was told, and when that was.
    producer: Option<(ProducerId, u64, Instant)>,
    batches: u64,
    /// First sequences of the batches under way.
    under_way: BTreeSet<u32>,
    value: BytesMut,
    /// A page is on its way.
    is_asked: bool,
    /// Once it is there, reading begins anew.
    begins_anew: bool,
    /// The one that is read.
    log: Log,
    cursor: Option<Bytes>,
}

#[derive(Clone, Copy, Debug)]
enum Ticket {
    Login,
    Producer,
    Made,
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
            under_way: BTreeSet::new(),
            value: BytesMut::new(),
            is_asked: false,
            begins_anew: false,
            log: Log::FIRST,
            cursor: None,
        }
    }

    fn ask(&mut self) {
        let (max, wait_ms) = match self.role {
            Role::Read(max) => (max, 0),
            Role::Follow(max) => (max, WAIT_MS),
            Role::Make | Role::Append => return,
        };
        let fetch =
            Fetch { topic: topic(self.log), cursor: self.cursor.clone(), max, wait_ms, ..Fetch::default() };
        self.link.send(&Request::Fetch(fetch), Ticket::Page);
        self.is_asked = true;
    }

    fn logged_in(&mut self) {
        match self.role {
            Role::Make => self.make(Log::FIRST),
            Role::Append => {
                self.link.send(&Request::NewProducer { topic: topic(Log::FIRST) }, Ticket::Producer)
            }
            Role::Read(_) | Role::Follow(_) => self.is_open = true,
        }
    }

    fn answer(&mut self, ticket: Ticket, response: Response, sink: &mut dyn Sink) -> Result<(), Error> {
        let payload = match response {
            Response::Ok(payload) => payload,
            Response::Error(Reason::AlreadyExists) if matches!(ticket, Ticket::Made) => Payload::Empty,
            Response::Error(reason) => return Err(Error::Refused(reason.to_string())),
            Response::UnknownError(token) => {
                return Err(Error::Refused(String::from_utf8_lossy(&token).into_owned()));
            }
        };
        match (ticket, payload) {
            (Ticket::Login, _) => self.logged_in(),
            (Ticket::Producer, Payload::Producer { id, now_ms }) => {
                self.producer = Some((ProducerId(id), now_ms, Instant::now()));
                self.is_open = true;
            }
            (Ticket::Made, _) => self.is_open = true,
            (Ticket::Batch { number, first }, Payload::Stored(_)) => {
                self.under_way.remove(&first);
                sink.acknowledged(number);
            }
            (Ticket::Page, Payload::Page(page)) => {
                self.cursor = Some(page.next_cursor);
                self.is_asked = false;
                // What is asked for now arrives while these are looked at.
                if std::mem::take(&mut self.begins_anew) {
                    self.read(self.log);
                } else {
                    self.ask();
                }
                page.records.iter().try_for_each(|slice| take_in(slice, sink))?;
            }
            _ => return Err(Error::Protocol("an answer of another kind")),
        }
        Ok(())
    }
}

fn take_in(slice: &[u8], sink: &mut dyn Sink) -> Result<(), Error> {
    for span in Walk::new(slice) {
        let span = span.map_err(|_| Error::Protocol("a record that is none"))?;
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
        self.link.send(&Request::Auth { username, password }, Ticket::Login);
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn make(&mut self, log: Log) {
        self.is_open = false;
        self.link.send(&Request::CreateTopic { topic: topic(log), keyspace_bits: 0 }, Ticket::Made);
    }

    fn append(&mut self, log: Log, records: &Records) {
        let mut batch = Batch::with_capacity((records.bytes + RECORD_BYTES) * records.count as usize);
        let now = wall_ms();
        for index in 0..records.count {
            self.value.clear();
            records.put(index, &mut self.value);
            batch.push_parts(None, &self.value, now);
        }
        let (producer, told_ms, at) = self.producer.expect("only what is open appends");
        let first = u32::try_from(records.first).expect("no run is so long that it numbers more");
        self.under_way.insert(first);
        let settled = self.under_way.first().copied().unwrap_or(first);
        let born = told_ms.saturating_add(u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX));
        let stamp = Stamp {
            after: None,
            producer,
            epoch: ProducerEpoch(0),
            first,
            settled,
            born: WallTime(born.max(1)),
        };
        let batch = ProduceBatch::of(batch.into_produce(topic(log)));
        let ticket = Ticket::Batch { number: self.batches, first };
        self.link.send(&Request::ProduceOnce(ProduceOnce { stamp, batch }), ticket);
        self.batches += 1;
    }

    fn read(&mut self, log: Log) {
        self.log = log;
        if self.is_asked {
            self.begins_anew = true;
            return;
        }
        self.cursor = None;
        self.ask();
    }

    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        loop {
            match self.link.receive()? {
                None => return Ok(()),
                Some(Received::Answer(ticket, response)) => self.answer(ticket, response, sink)?,
                Some(
                    Received::Push(_)
                    | Received::Ended(..)
                    | Received::AckRefused(..)
                    | Received::Streamed(..),
                ) => {
                    return Err(Error::Protocol("a push, and no stream was asked for"));
                }
            }
        }
    }
}
