//! NATS JetStream driver. Each record is published with a reply subject for its acknowledgement. Reads use a
//! push consumer with flow control and no acknowledgements, like the official ordered consumers.

use bytes::{Buf, BytesMut};

use super::outstanding::Outstanding;
use super::{Buffers, Error, Role, Session, Sink};
use crate::logs::Log;
use crate::payload::{Records, VALUE_BYTES_MAX};

/// Longest line.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Maximum message size, including headers.
const MESSAGE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// Subscription id for replies. Record subscriptions use higher ids.
const REPLY_SID: u64 = 1;

/// A connection to NATS.
#[derive(Debug)]
pub(crate) struct Nats {
    role: Role,
    buffers: Buffers,
    /// Reply subject prefix, unique per connection.
    inbox: String,
    state: State,
    outstanding: Outstanding,
    /// Number of reads started. The current subscription id is [`REPLY_SID`] plus this.
    read_passes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    AwaitingInfo,
    /// The `PONG` confirms that the server accepted `CONNECT_TIMEOUT`.
    AwaitingPong,
    CreatingStream,
    Open,
}

impl Nats {
    /// `number` must be unique per connection.
    pub(crate) fn new(role: Role, number: u64) -> Self {
        let (buffers, outstanding) = (Buffers::default(), Outstanding::default());
        let inbox = format!("_INBOX.{number}");
        Self { role, buffers, inbox, state: State::AwaitingInfo, outstanding, read_passes: 0 }
    }

    fn send(&mut self, text: &str) {
        self.buffers.outgoing.extend_from_slice(text.as_bytes());
    }

    fn publish(&mut self, subject: &str, reply: &str, payload: &str) {
        self.send(&format!("PUB {subject} {reply} {}\r\n{payload}\r\n", payload.len()));
    }

    /// The id of the current record subscription.
    fn records_sid(&self) -> u64 {
        REPLY_SID + self.read_passes
    }

    fn on_connected(&mut self) {
        let inbox = self.inbox.clone();
        self.send(&format!("SUB {inbox}.* {REPLY_SID}\r\n"));
        self.state = State::Open;
        if self.role == Role::Create {
            self.create_log(Log::FIRST);
        }
    }

    /// Processes the next operation. Returns `false` if it is incomplete.
    fn process_next(&mut self, sink: &mut dyn Sink) -> Result<bool, Error> {
        let incoming = std::mem::take(&mut self.buffers.incoming);
        let done = match Operation::parse(&incoming) {
            Ok(Some((operation, used))) => self.on_operation(operation, sink).map(|()| Some(used)),
            Ok(None) => Ok(None),
            Err(error) => Err(error),
        };
        self.buffers.incoming = incoming;
        let used = done?;
        self.buffers.incoming.advance(used.unwrap_or(0));
        Ok(used.is_some())
    }

    fn on_operation(&mut self, operation: Operation<'_>, sink: &mut dyn Sink) -> Result<(), Error> {
        match operation {
            Operation::Info if self.state == State::AwaitingInfo => {
                self.send(
                    "CONNECT {\"verbose\":false,\"pedantic\":false,\"headers\":true,\"no_responders\":true,",
                );
                self.send(
                    "\"protocol\":1,\"lang\":\"rust\",\"version\":\"0\",\"name\":\"compare\"}\r\nPING\r\n",
                );
                self.state = State::AwaitingPong;
            }
            Operation::Pong if self.state == State::AwaitingPong => self.on_connected(),
            Operation::Info | Operation::Pong | Operation::Ok => {}
            Operation::Ping => self.send("PONG\r\n"),
            Operation::Error(text) => return Err(refused(text)),
            Operation::Message(message) if message.sid == REPLY_SID => self.on_reply(&message, sink)?,
            Operation::Message(message) if message.sid == self.records_sid() => {
                self.on_push(&message, sink);
            }
            // A message for an earlier subscription.
            Operation::Message(_) => {}
        }
        Ok(())
    }

    fn on_reply(&mut self, message: &Message<'_>, sink: &mut dyn Sink) -> Result<(), Error> {
        // A status header means "no responders".
        if !message.headers.is_empty() {
            return Err(refused(message.headers));
        }
        if message.payload.windows(8).any(|part| part == b"\"error\":") {
            return Err(refused(message.payload));
        }
        if self.state == State::CreatingStream {
            self.state = State::Open;
        }
        if self.role == Role::Append {
            let record = message.subject.rsplit(|byte| *byte == b'.').next().and_then(number);
            let record = record.ok_or(Error::Protocol("acknowledgement without a record number"))?;
            self.outstanding.ack(record).into_iter().for_each(|batch| sink.on_ack(batch));
        }
        Ok(())
    }

    fn on_push(&mut self, message: &Message<'_>, sink: &mut dyn Sink) {
        if message.headers.is_empty() {
            sink.record(message.payload);
        } else if let Some(reply) = message.reply {
            // Flow control: the server sends more after this reply.
            self.send(&format!("PUB {} 0\r\n\r\n", String::from_utf8_lossy(reply)));
        }
    }
}

impl Session for Nats {
    fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        self.buffers.both()
    }

    fn open(&mut self) {}

    fn is_open(&self) -> bool {
        self.state == State::Open
    }

    fn create_log(&mut self, log: Log) {
        self.state = State::CreatingStream;
        let stream = format!(
            r#"{{"name":"{log}","subjects":["{log}"],"storage":"file","num_replicas":1,"retention":"limits","discard":"new"}}"#
        );
        self.publish(&format!("$JS.API.STREAM.CREATE.{log}"), &format!("{}.made", self.inbox), &stream);
    }

    fn append(&mut self, log: Log, records: &Records) {
        let (out, log) = (&mut self.buffers.outgoing, log.to_string());
        for (index, number) in (0..records.count).zip(self.outstanding.sent()..) {
            let head = format!("PUB {log} {}.{number} {}\r\n", self.inbox, records.bytes);
            out.extend_from_slice(head.as_bytes());
            records.put(index, out);
            out.extend_from_slice(b"\r\n");
        }
        self.outstanding.send(records.count);
    }

    fn read(&mut self, log: Log) {
        if self.read_passes > 0 {
            self.send(&format!("UNSUB {}\r\n", self.records_sid()));
        }
        self.read_passes += 1;
        let (sid, inbox) = (self.records_sid(), self.inbox.clone());
        let deliver = format!("{inbox}.read.{sid}");
        self.send(&format!("SUB {deliver} {sid}\r\n"));
        let consumer = format!(
            r#"{{"stream_name":"{log}","config":{{"deliver_subject":"{deliver}","deliver_policy":"all","ack_policy":"none","replay_policy":"instant","flow_control":true,"idle_heartbeat":5000000000,"mem_storage":true}}}}"#
        );
        self.publish(&format!("$JS.API.CONSUMER.CREATE.{log}"), &format!("{inbox}.consumer"), &consumer);
    }

    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        while self.process_next(sink)? {}
        Ok(())
    }
}

fn refused(text: &[u8]) -> Error {
    Error::Refused(String::from_utf8_lossy(text).trim().to_owned())
}

/// A protocol message from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation<'a> {
    Info,
    Ping,
    Pong,
    Ok,
    Error(&'a [u8]),
    Message(Message<'a>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Message<'a> {
    subject: &'a [u8],
    sid: u64,
    reply: Option<&'a [u8]>,
    /// Empty if the message has no headers.
    headers: &'a [u8],
    payload: &'a [u8],
}

impl<'a> Operation<'a> {
    /// Parses one operation and returns it with its length, or `None` if more bytes are needed.
    fn parse(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Error> {
        let Some(end) = bytes.windows(2).take(LINE_BYTES_MAX).position(|two| two == b"\r\n") else {
            let too_long = bytes.len() > LINE_BYTES_MAX;
            return if too_long { Err(Error::Protocol("line too long")) } else { Ok(None) };
        };
        let (line, body) = (&bytes[..end], end + 2);
        let (word, rest) = line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(end));
        let operation = match word {
            b"INFO" => Self::Info,
            b"PING" => Self::Ping,
            b"PONG" => Self::Pong,
            b"+OK" => Self::Ok,
            b"-ERR" => Self::Error(rest),
            b"MSG" | b"HMSG" => return Message::parse(rest, word == b"HMSG", bytes, body),
            _ => return Err(Error::Protocol("an unknown operation")),
        };
        Ok(Some((operation, body)))
    }
}

impl<'a> Message<'a> {
    /// `line` is what follows the operation's name; the body of the message begins at `body`.
    fn parse(
        line: &'a [u8],
        has_headers: bool,
        bytes: &'a [u8],
        body: usize,
    ) -> Result<Option<(Operation<'a>, usize)>, Error> {
        let mut words = [&b""[..]; 5];
        let mut count = 0;
        for word in line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()) {
            *words.get_mut(count).ok_or(Error::Protocol("too many message fields"))? = word;
            count += 1;
        }
        // subject sid [reply] [bytes of headers] bytes
        let (required_fields, has_reply) =
            (3 + usize::from(has_headers), count == 4 + usize::from(has_headers));
        if count != required_fields && !has_reply {
            return Err(Error::Protocol("too few message fields"));
        }
        let size = |word: &[u8]| {
            let size = number(word).and_then(|size| usize::try_from(size).ok());
            size.filter(|size| *size <= MESSAGE_BYTES_MAX).ok_or(Error::Protocol("invalid message size"))
        };
        let total = size(words[count - 1])?;
        let headers = if has_headers { size(words[count - 2])? } else { 0 };
        if headers > total {
            return Err(Error::Protocol("headers longer than their message"));
        }
        let Some(content) = bytes.get(body..body + total + 2) else { return Ok(None) };
        let message = Self {
            subject: words[0],
            sid: number(words[1]).ok_or(Error::Protocol("invalid subscription id"))?,
            reply: has_reply.then_some(words[2]),
            headers: &content[..headers],
            payload: &content[headers..total],
        };
        Ok(Some((Operation::Message(message), body + total + 2)))
    }
}

fn number(word: &[u8]) -> Option<u64> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::RecordingSink;
    use super::*;

    fn open_session(role: Role) -> Nats {
        let mut session = Nats::new(role, 9);
        session.open();
        assert!(feed(&mut session, b"INFO {\"headers\":true}\r\n").is_ok() && !session.is_open());
        assert!(take_sent(&mut session).ends_with("}\r\nPING\r\n"));
        feed(&mut session, b"PONG\r\n").unwrap();
        session
    }

    fn feed(session: &mut Nats, bytes: &[u8]) -> Result<RecordingSink, Error> {
        let mut sink = RecordingSink::default();
        session.buffers().1.extend_from_slice(bytes);
        session.receive(&mut sink).map(|()| sink)
    }

    fn take_sent(session: &mut Nats) -> String {
        String::from_utf8_lossy(&session.buffers.outgoing.split()).into_owned()
    }

    #[test]
    fn stream_creation_succeeds_or_is_refused() {
        let mut session = open_session(Role::Create);
        assert!(!session.is_open());
        assert!(take_sent(&mut session).contains("\r\nPUB $JS.API.STREAM.CREATE.log _INBOX.9.made "));
        feed(&mut session, b"MSG _INBOX.9.made 1 13\r\n{\"type\":\"ok\"}\r\n").unwrap();
        assert!(session.is_open());
        let refused = feed(&mut open_session(Role::Create), b"MSG _INBOX.9.made 1 12\r\n{\"error\":{}}\r\n");
        assert_eq!(refused.unwrap_err().to_string(), "refused: {\"error\":{}}");
        let no_responders =
            feed(&mut open_session(Role::Create), b"HMSG _INBOX.9.made 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n");
        assert_eq!(no_responders.unwrap_err().to_string(), "refused: NATS/1.0 503");
    }

    #[test]
    fn each_record_has_an_acknowledgement_of_its_own() {
        let mut session = open_session(Role::Append);
        assert_eq!((session.is_open(), &*take_sent(&mut session)), (true, "SUB _INBOX.9.* 1\r\n"));
        let records = Records { connection: 1, first: 7, count: 2, bytes: 100 };
        session.append(Log::FIRST, &records);
        session.append(Log::FIRST, &records);
        let sent = session.buffers.outgoing.split();
        let mut expected = BytesMut::from(&b"PUB log _INBOX.9.0 100\r\n"[..]);
        records.put(0, &mut expected);
        expected.extend_from_slice(b"\r\nPUB log _INBOX.9.1 100\r\n");
        assert_eq!(sent[..expected.len()], expected);
        let acknowledgement = |n| format!("MSG _INBOX.9.{n} 1 20\r\n{{\"stream\":\"log\",\"q\"}}\r\n");
        let mut feed_one = |n| feed(&mut session, acknowledgement(n).as_bytes()).unwrap().batches;
        assert_eq!((feed_one(3), feed_one(0), feed_one(2), feed_one(1)), (vec![], vec![], vec![1], vec![0]));
    }

    #[test]
    fn pushes_are_delivered_with_flow_control() {
        let mut session = open_session(Role::Read(10));
        take_sent(&mut session);
        session.read(Log::FIRST);
        assert!(
            take_sent(&mut session).starts_with("SUB _INBOX.9.read.2 2\r\nPUB $JS.API.CONSUMER.CREATE.log ")
        );
        let pushed = b"MSG log 2 $JS.ACK.log.x.1 4\r\nok\r\n\r\nMSG log 2 $JS.ACK.log.x.2 0\r\n\r\nPING\r\n";
        let (head, tail) = pushed.split_at(33);
        assert!(feed(&mut session, head).unwrap().values.is_empty());
        assert_eq!(feed(&mut session, tail).unwrap().values, [&b"ok\r\n"[..], b""]);
        let flow = b"HMSG _INBOX.9.read.2 2 $JS.FC.x 16 16\r\nNATS/1.0 100\r\n\r\n\r\n";
        assert!(feed(&mut session, flow).unwrap().values.is_empty());
        assert_eq!(take_sent(&mut session), "PONG\r\nPUB $JS.FC.x 0\r\n\r\n");
        session.read(Log::FIRST);
        assert!(take_sent(&mut session).starts_with("UNSUB 2\r\nSUB _INBOX.9.read.3 3\r\n"));
        assert!(feed(&mut session, pushed).unwrap().values.is_empty(), "the old subscription is ignored");
    }

    proptest! {
        #[test]
        fn malformed_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut session = open_session(Role::Append);
            let _ = feed(&mut session, &[&bytes[..], b"\r\n"].concat());
            let _ = feed(&mut open_session(Role::Append), &[b"HMSG ", &bytes[..], b"\r\n"].concat());
            for bad in ["MSG a 1 99999999\r\n", "HMSG a 1 5 4\r\n1234\r\n", "MSG a x 0\r\n\r\n", "MSG a\r\n", "MSG a b c d e f g\r\n"] {
                prop_assert!(feed(&mut open_session(Role::Append), bad.as_bytes()).is_err(), "{}", bad);
            }
        }
    }
}
