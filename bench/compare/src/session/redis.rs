//! Redis Streams driver over RESP2: appends with `XADD`, pages with `XRANGE` and tails with `XREAD BLOCK`.
//!
//! A batch is a pipeline of one command per record, and completes with the last reply.

use bytes::{Buf, BytesMut};

use super::outstanding::Outstanding;
use super::{Buffers, Error, Role, Session, Sink};
use crate::logs::Log;
use crate::payload::{Records, VALUE_BYTES_MAX};

/// Longest line of a reply.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Maximum bulk string size.
const STRING_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// Tokens in front of the entries that `XREAD` gives: the list of streams, the one pair in it, its name.
const XREAD_WRAPPING: u8 = 3;

/// A connection to Redis.
#[derive(Debug)]
pub(crate) struct Redis {
    role: Role,
    buffers: Buffers,
    is_open: bool,
    outstanding: Outstanding,
    /// Records acknowledged: replies come in the order of the commands.
    replies: u64,
    page: Page,
}

/// State of the current read.
#[derive(Debug, Default)]
struct Page {
    log: Log,
    /// Tokens still to come in front of the entries.
    wrapping: u8,
    fetch_in_flight: bool,
    /// Entries remaining in the current reply.
    entries: Option<i64>,
    /// The last entry seen.
    last: Option<Vec<u8>>,
    /// Restart from the beginning when the in-flight fetch completes.
    restart_pending: bool,
}

impl Redis {
    pub(crate) fn new(role: Role) -> Self {
        let (buffers, outstanding, page) = (Buffers::default(), Outstanding::default(), Page::default());
        Self { role, buffers, is_open: false, outstanding, replies: 0, page }
    }

    fn fetch_page(&mut self) {
        let (Role::Read(count) | Role::Follow(count)) = self.role else { return };
        let (log, count) = (self.page.log.to_string(), count.to_string());
        let (log, count) = (log.as_bytes(), count.as_bytes());
        let (last, out) = (self.page.last.as_deref(), &mut self.buffers.outgoing);
        if let Role::Follow(_) = self.role {
            command(&[b"XREAD", b"COUNT", count, b"BLOCK", b"0", b"STREAMS", log, last.unwrap_or(b"0")], out);
            self.page.wrapping = XREAD_WRAPPING;
        } else {
            let start = last.map_or(b"-".to_vec(), |last| [b"(", last].concat());
            command(&[b"XRANGE", log, &start, b"+", b"COUNT", count], out);
        }
        self.page.fetch_in_flight = true;
    }

    /// Processes the next reply or entry. Returns `false` if it is incomplete.
    fn process_next(&mut self, sink: &mut dyn Sink) -> Result<bool, Error> {
        if let Some(entries @ 1..) = self.page.entries {
            let Some((entry, used)) = Entry::parse(&self.buffers.incoming)? else { return Ok(false) };
            sink.record(entry.value);
            self.page.entries = Some(entries - 1);
            if entries == 1 {
                self.page.last = Some(entry.id.to_vec());
                self.on_page_end();
            }
            self.buffers.incoming.advance(used);
            return Ok(true);
        }
        let Some((token, used)) = Token::parse(&self.buffers.incoming)? else { return Ok(false) };
        match token {
            Token::Error(text) => return Err(Error::Refused(String::from_utf8_lossy(text).into_owned())),
            Token::Simple(_) | Token::String(_) if !self.is_open => self.is_open = true,
            Token::Array(_) | Token::String(_) if self.page.wrapping > 0 => self.page.wrapping -= 1,
            Token::String(_) if self.role == Role::Append => {
                let done = self.outstanding.ack(self.replies);
                self.replies += 1;
                done.into_iter().for_each(|batch| sink.on_ack(batch));
            }
            Token::Array(count) if self.page.fetch_in_flight => {
                self.page.entries = Some(count);
                if count <= 0 {
                    self.page.fetch_in_flight = false;
                    self.restart_if_pending();
                }
            }
            Token::Simple(_) | Token::String(_) | Token::Array(_) | Token::Integer => {
                return Err(Error::Protocol("unexpected reply"));
            }
        }
        self.buffers.incoming.advance(used);
        Ok(true)
    }

    /// Asks for the next page.
    fn on_page_end(&mut self) {
        self.page.fetch_in_flight = false;
        if !self.restart_if_pending() {
            self.fetch_page();
        }
    }

    fn restart_if_pending(&mut self) -> bool {
        let restart = std::mem::take(&mut self.page.restart_pending);
        if restart {
            self.read(self.page.log);
        }
        restart
    }
}

impl Session for Redis {
    fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        self.buffers.both()
    }

    fn open(&mut self) {
        if self.role == Role::Create {
            self.create_log(Log::FIRST);
        } else {
            command(&[b"PING"], &mut self.buffers.outgoing);
        }
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn create_log(&mut self, log: Log) {
        self.is_open = false;
        // An entry that is trimmed at once leaves an empty stream.
        let (out, log) = (&mut self.buffers.outgoing, log.to_string());
        command(&[b"XADD", log.as_bytes(), b"MAXLEN", b"0", b"*", b"v", b""], out);
    }

    fn append(&mut self, log: Log, records: &Records) {
        let (out, log) = (&mut self.buffers.outgoing, log.to_string());
        for index in 0..records.count {
            out.extend_from_slice(b"*5\r\n");
            [b"XADD", log.as_bytes(), b"*", b"v"].into_iter().for_each(|word| string(word, out));
            out.extend_from_slice(format!("${}\r\n", records.bytes).as_bytes());
            records.put(index, out);
            out.extend_from_slice(b"\r\n");
        }
        self.outstanding.send(records.count);
    }

    fn read(&mut self, log: Log) {
        self.page.log = log;
        if self.page.fetch_in_flight {
            self.page.restart_pending = true;
            return;
        }
        self.page.last = None;
        self.fetch_page();
    }

    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        while self.process_next(sink)? {}
        Ok(())
    }
}

/// Appends a command to `out`.
fn command(words: &[&[u8]], out: &mut BytesMut) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    words.iter().for_each(|word| string(word, out));
}

fn string(word: &[u8], out: &mut BytesMut) {
    out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

/// A RESP token. An array token holds only the length; its items follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token<'a> {
    Simple(&'a [u8]),
    Error(&'a [u8]),
    Integer,
    /// Empty for a null.
    String(&'a [u8]),
    /// Negative for a null.
    Array(i64),
}

impl<'a> Token<'a> {
    /// Parses one token and returns it with its length, or `None` if more bytes are needed.
    fn parse(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Error> {
        let Some(kind) = bytes.first() else { return Ok(None) };
        let Some(end) = bytes.windows(2).take(LINE_BYTES_MAX).position(|two| two == b"\r\n") else {
            let too_long = bytes.len() > LINE_BYTES_MAX;
            return if too_long { Err(Error::Protocol("line too long")) } else { Ok(None) };
        };
        let (line, used) = (&bytes[1..end.max(1)], end + 2);
        let token = match kind {
            b'+' => Self::Simple(line),
            b'-' => Self::Error(line),
            b':' => Self::Integer,
            b'*' => Self::Array(number(line)?),
            b'$' => return Self::string(bytes, used, number(line)?),
            _ => return Err(Error::Protocol("an unknown kind of reply")),
        };
        Ok(Some((token, used)))
    }

    fn string(bytes: &'a [u8], start: usize, len: i64) -> Result<Option<(Self, usize)>, Error> {
        let Ok(len) = usize::try_from(len) else { return Ok(Some((Self::String(b""), start))) };
        if len > STRING_BYTES_MAX {
            return Err(Error::Protocol("string too long"));
        }
        match bytes.get(start..start + len + 2) {
            Some([string @ .., b'\r', b'\n']) => Ok(Some((Self::String(string), start + len + 2))),
            Some(_) => Err(Error::Protocol("unterminated string")),
            None => Ok(None),
        }
    }
}

fn number(line: &[u8]) -> Result<i64, Error> {
    let text = std::str::from_utf8(line).ok();
    text.and_then(|text| text.parse().ok()).ok_or(Error::Protocol("invalid length"))
}

/// An entry of a stream with one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry<'a> {
    id: &'a [u8],
    value: &'a [u8],
}

impl<'a> Entry<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Error> {
        let mut at = 0;
        let mut tokens = [Token::Integer; 5];
        for token in &mut tokens {
            let Some((found, used)) = Token::parse(&bytes[at..])? else { return Ok(None) };
            *token = found;
            at += used;
        }
        match tokens {
            [
                Token::Array(2),
                Token::String(id),
                Token::Array(2),
                Token::String(b"v"),
                Token::String(value),
            ] => Ok(Some((Self { id, value }, at))),
            _ => Err(Error::Protocol("malformed stream entry")),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::RecordingSink;
    use super::*;

    fn open_session(role: Role) -> Redis {
        let mut session = Redis::new(role);
        session.open();
        assert_eq!(&session.buffers.outgoing.split()[..], b"*1\r\n$4\r\nPING\r\n");
        feed(&mut session, b"+PONG\r\n").unwrap();
        assert!(session.is_open());
        session
    }

    fn feed(session: &mut Redis, bytes: &[u8]) -> Result<RecordingSink, Error> {
        let mut sink = RecordingSink::default();
        session.buffers().1.extend_from_slice(bytes);
        session.receive(&mut sink).map(|()| sink)
    }

    #[test]
    fn appends_are_commands_and_a_batch_ends_with_its_last_reply() {
        let mut session = open_session(Role::Append);
        let records = Records { connection: 1, first: 7, count: 2, bytes: 100 };
        session.append(Log::FIRST, &records);
        let sent = session.buffers.outgoing.split();
        let head = b"*5\r\n$4\r\nXADD\r\n$3\r\nlog\r\n$1\r\n*\r\n$1\r\nv\r\n$100\r\n";
        assert_eq!((&sent[..head.len()], sent.len()), (&head[..], 2 * (head.len() + 102)));
        let mut value = BytesMut::new();
        records.put(0, &mut value);
        assert_eq!(sent[head.len()..][..100], value);
        assert!(feed(&mut session, b"$3\r\n1-0\r\n$3").unwrap().batches.is_empty());
        assert_eq!(feed(&mut session, b"\r\n1-1\r\n").unwrap().batches, [0]);
        let refused = feed(&mut session, b"-OOM no room\r\n").unwrap_err();
        assert_eq!(refused.to_string(), "refused: OOM no room");
    }

    #[test]
    fn read_resumes_after_last_entry_and_restarts() {
        let mut session = open_session(Role::Read(2));
        session.read(Log::FIRST);
        let request = |start: &str| {
            format!(
                "*6\r\n$6\r\nXRANGE\r\n$3\r\nlog\r\n${}\r\n{start}\r\n$1\r\n+\r\n$5\r\nCOUNT\r\n$1\r\n2\r\n",
                start.len()
            )
        };
        assert_eq!(session.buffers.outgoing.split(), request("-"));
        let entry = |id: &str, value: &str| {
            format!("*2\r\n$3\r\n{id}\r\n*2\r\n$1\r\nv\r\n${}\r\n{value}\r\n", value.len())
        };
        let page = format!("*2\r\n{}{}", entry("1-0", "one"), entry("1-1", "second"));
        let (head, tail) = page.split_at(40);
        assert_eq!(feed(&mut session, head.as_bytes()).unwrap().values, [b"one"]);
        assert_eq!(feed(&mut session, tail.as_bytes()).unwrap().values, [b"second"]);
        assert_eq!(session.buffers.outgoing.split(), request("(1-1"));
        session.read(Log::FIRST);
        assert!(session.buffers.outgoing.is_empty(), "the in-flight fetch must complete first");
        feed(&mut session, b"*0\r\n").unwrap();
        assert_eq!(session.buffers.outgoing.split(), request("-"));
        let other = "*1\r\n*2\r\n$3\r\n1-0\r\n*2\r\n$1\r\nw\r\n$1\r\nx\r\n";
        assert!(feed(&mut session, other.as_bytes()).is_err());
    }

    #[test]
    fn tailing_read_blocks_after_last_entry() {
        let mut session = open_session(Role::Follow(2));
        session.read(Log(7));
        assert!(session.buffers.outgoing.split().ends_with(b"log-7\r\n$1\r\n0\r\n"));
        let page = b"*1\r\n*2\r\n$5\r\nlog-7\r\n*1\r\n*2\r\n$3\r\n1-0\r\n*2\r\n$1\r\nv\r\n$1\r\nx\r\n";
        let values = page.chunks(1).flat_map(|byte| feed(&mut session, byte).unwrap().values);
        assert_eq!(values.collect::<Vec<_>>(), [b"x"]);
        assert!(session.buffers.outgoing.ends_with(b"log-7\r\n$3\r\n1-0\r\n"));
    }

    proptest! {
        #[test]
        fn malformed_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            for role in [Role::Append, Role::Read(2)] {
                let mut session = open_session(role);
                session.read(Log::FIRST);
                let _ = feed(&mut session, &bytes);
            }
            let mut session = open_session(Role::Append);
            let _ = feed(&mut session, &[b"$", &bytes[..]].concat());
            let long = format!("${}\r\n", STRING_BYTES_MAX + 1);
            prop_assert!(feed(&mut session, long.as_bytes()).is_err());
        }
    }
}
