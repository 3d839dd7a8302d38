//! Redis, by RESP2: a stream, appended to by `XADD`, read by `XRANGE` page by page, followed by `XREAD BLOCK`.
//!
//! The records of a batch are so many commands in one piece, and it is done with the last reply.

use bytes::{Buf, BytesMut};

use super::outstanding::Outstanding;
use super::{Buffers, Error, Role, Session, Sink};
use crate::logs::Log;
use crate::payload::{Records, VALUE_BYTES_MAX};

/// Longest line of a reply.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Longest string of a reply: a value with room to spare.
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

/// What a reader has asked for.
#[derive(Debug, Default)]
struct Page {
    log: Log,
    /// Tokens still to come in front of the entries.
    wrapping: u8,
    /// A reply is on its way, or its entries are.
    is_asked: bool,
    /// Entries still to come of the reply that has begun.
    entries: Option<i64>,
    /// The last entry seen.
    last: Option<Vec<u8>>,
    /// Once the reply is there, it begins anew.
    begins_anew: bool,
}

impl Redis {
    pub(crate) fn new(role: Role) -> Self {
        let (buffers, outstanding, page) = (Buffers::default(), Outstanding::default(), Page::default());
        Self { role, buffers, is_open: false, outstanding, replies: 0, page }
    }

    fn ask(&mut self) {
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
        self.page.is_asked = true;
    }

    /// Takes in the reply that is at the front; whether there was a whole one.
    fn reply(&mut self, sink: &mut dyn Sink) -> Result<bool, Error> {
        if let Some(entries @ 1..) = self.page.entries {
            let Some((entry, used)) = Entry::split(&self.buffers.incoming)? else { return Ok(false) };
            sink.record(entry.value);
            self.page.entries = Some(entries - 1);
            if entries == 1 {
                self.page.last = Some(entry.id.to_vec());
                self.page_ended();
            }
            self.buffers.incoming.advance(used);
            return Ok(true);
        }
        let Some((token, used)) = Token::split(&self.buffers.incoming)? else { return Ok(false) };
        match token {
            Token::Error(text) => return Err(Error::Refused(String::from_utf8_lossy(text).into_owned())),
            Token::Simple(_) | Token::String(_) if !self.is_open => self.is_open = true,
            Token::Array(_) | Token::String(_) if self.page.wrapping > 0 => self.page.wrapping -= 1,
            Token::String(_) if self.role == Role::Append => {
                let done = self.outstanding.one(self.replies);
                self.replies += 1;
                done.into_iter().for_each(|batch| sink.acknowledged(batch));
            }
            Token::Array(count) if self.page.is_asked => {
                self.page.entries = Some(count);
                if count <= 0 {
                    self.page.is_asked = false;
                    self.start_over();
                }
            }
            Token::Simple(_) | Token::String(_) | Token::Array(_) | Token::Integer => {
                return Err(Error::Protocol("a reply that was not asked for"));
            }
        }
        self.buffers.incoming.advance(used);
        Ok(true)
    }

    /// Asks for the next page.
    fn page_ended(&mut self) {
        self.page.is_asked = false;
        if !self.start_over() {
            self.ask();
        }
    }

    fn start_over(&mut self) -> bool {
        let begins = std::mem::take(&mut self.page.begins_anew);
        if begins {
            self.read(self.page.log);
        }
        begins
    }
}

impl Session for Redis {
    fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        self.buffers.both()
    }

    fn open(&mut self) {
        if self.role == Role::Make {
            self.make(Log::FIRST);
        } else {
            command(&[b"PING"], &mut self.buffers.outgoing);
        }
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn make(&mut self, log: Log) {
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
        if self.page.is_asked {
            self.page.begins_anew = true;
            return;
        }
        self.page.last = None;
        self.ask();
    }

    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        while self.reply(sink)? {}
        Ok(())
    }
}

/// Puts a command behind `out`.
fn command(words: &[&[u8]], out: &mut BytesMut) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    words.iter().for_each(|word| string(word, out));
}

fn string(word: &[u8], out: &mut BytesMut) {
    out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

/// The smallest parts of replies. An array is only its length: its items follow.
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
    /// The one at the front and how many bytes it takes; `None` when more bytes are needed.
    fn split(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Error> {
        let Some(kind) = bytes.first() else { return Ok(None) };
        let Some(end) = bytes.windows(2).take(LINE_BYTES_MAX).position(|two| two == b"\r\n") else {
            let too_long = bytes.len() > LINE_BYTES_MAX;
            return if too_long { Err(Error::Protocol("a long line")) } else { Ok(None) };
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
            return Err(Error::Protocol("a long string"));
        }
        match bytes.get(start..start + len + 2) {
            Some([string @ .., b'\r', b'\n']) => Ok(Some((Self::String(string), start + len + 2))),
            Some(_) => Err(Error::Protocol("a string that does not end")),
            None => Ok(None),
        }
    }
}

fn number(line: &[u8]) -> Result<i64, Error> {
    let text = std::str::from_utf8(line).ok();
    text.and_then(|text| text.parse().ok()).ok_or(Error::Protocol("a length that is no number"))
}

/// An entry of a stream with one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry<'a> {
    id: &'a [u8],
    value: &'a [u8],
}

impl<'a> Entry<'a> {
    fn split(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Error> {
        let mut at = 0;
        let mut tokens = [Token::Integer; 5];
        for token in &mut tokens {
            let Some((found, used)) = Token::split(&bytes[at..])? else { return Ok(None) };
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
            _ => Err(Error::Protocol("an entry of another shape")),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::Kept;
    use super::*;

    fn opened(role: Role) -> Redis {
        let mut session = Redis::new(role);
        session.open();
        assert_eq!(&session.buffers.outgoing.split()[..], b"*1\r\n$4\r\nPING\r\n");
        feed(&mut session, b"+PONG\r\n").unwrap();
        assert!(session.is_open());
        session
    }

    fn feed(session: &mut Redis, bytes: &[u8]) -> Result<Kept, Error> {
        let mut kept = Kept::default();
        session.buffers().1.extend_from_slice(bytes);
        session.receive(&mut kept).map(|()| kept)
    }

    #[test]
    fn appends_are_commands_and_a_batch_ends_with_its_last_reply() {
        let mut session = opened(Role::Append);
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
    fn reading_goes_on_behind_the_last_entry_and_begins_anew() {
        let mut session = opened(Role::Read(2));
        session.read(Log::FIRST);
        let asked = |start: &str| {
            format!(
                "*6\r\n$6\r\nXRANGE\r\n$3\r\nlog\r\n${}\r\n{start}\r\n$1\r\n+\r\n$5\r\nCOUNT\r\n$1\r\n2\r\n",
                start.len()
            )
        };
        assert_eq!(session.buffers.outgoing.split(), asked("-"));
        let entry = |id: &str, value: &str| {
            format!("*2\r\n$3\r\n{id}\r\n*2\r\n$1\r\nv\r\n${}\r\n{value}\r\n", value.len())
        };
        let page = format!("*2\r\n{}{}", entry("1-0", "one"), entry("1-1", "second"));
        let (head, tail) = page.split_at(40);
        assert_eq!(feed(&mut session, head.as_bytes()).unwrap().values, [b"one"]);
        assert_eq!(feed(&mut session, tail.as_bytes()).unwrap().values, [b"second"]);
        assert_eq!(session.buffers.outgoing.split(), asked("(1-1"));
        session.read(Log::FIRST);
        assert!(session.buffers.outgoing.is_empty(), "the page that was asked for comes first");
        feed(&mut session, b"*0\r\n").unwrap();
        assert_eq!(session.buffers.outgoing.split(), asked("-"));
        let other = "*1\r\n*2\r\n$3\r\n1-0\r\n*2\r\n$1\r\nw\r\n$1\r\nx\r\n";
        assert!(feed(&mut session, other.as_bytes()).is_err());
    }

    #[test]
    fn a_follower_waits_behind_the_last_entry() {
        let mut session = opened(Role::Follow(2));
        session.read(Log(7));
        assert!(session.buffers.outgoing.split().ends_with(b"log-7\r\n$1\r\n0\r\n"));
        let page = b"*1\r\n*2\r\n$5\r\nlog-7\r\n*1\r\n*2\r\n$3\r\n1-0\r\n*2\r\n$1\r\nv\r\n$1\r\nx\r\n";
        let values = page.chunks(1).flat_map(|byte| feed(&mut session, byte).unwrap().values);
        assert_eq!(values.collect::<Vec<_>>(), [b"x"]);
        assert!(session.buffers.outgoing.ends_with(b"log-7\r\n$3\r\n1-0\r\n"));
    }

    proptest! {
        #[test]
        fn what_makes_no_sense_is_an_error(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            for role in [Role::Append, Role::Read(2)] {
                let mut session = opened(role);
                session.read(Log::FIRST);
                let _ = feed(&mut session, &bytes);
            }
            let mut session = opened(Role::Append);
            let _ = feed(&mut session, &[b"$", &bytes[..]].concat());
            let long = format!("${}\r\n", STRING_BYTES_MAX + 1);
            prop_assert!(feed(&mut session, long.as_bytes()).is_err());
        }
    }
}
