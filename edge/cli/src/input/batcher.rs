//! Parses input lines into records and groups them into batches.
//!
//! Invariants:
//! - Every line becomes exactly one record, in order, regardless of chunk boundaries. Only a blank line that cannot be
//!   a record is skipped: one that would need JSON or a key.
//! - A line of text ends with a newline, or a carriage return and a newline. A raw line keeps its carriage return.
//! - A final line without a newline still counts.
//! - With [`Format::Whole`], the input is one line, even if it is empty or has newlines.
//! - At most one partial line is buffered. A line that exceeds the frame limit is rejected without reading
//!   the rest of it.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Buf, Bytes, BytesMut};
use client::{Batch, Header, Record};
use memchr::{memchr, memchr_iter, memmem};
use views::record as json;

use super::placement::Placement;
use crate::print;

/// The default key delimiter.
pub(crate) const TAB: &str = "\t";

/// Parses `--key-delimiter`, in which `\t` stands for a tab.
pub(crate) fn parse_delimiter(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains('\n') {
        return Err("expected at least one character, and no newline");
    }
    Ok(text.replace("\\t", TAB))
}

/// Whether the start of the input is not UTF-8, or has control characters that neither text nor a terminal uses.
pub(crate) fn looks_binary(start: &[u8]) -> bool {
    std::str::from_utf8(start).is_err_and(|error| error.error_len().is_some())
        || start.iter().any(|byte| matches!(byte, 0..=6 | 0x0e..=0x1a))
}

/// The format of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Each line of text is a record value. A byte-order mark and Windows line ends are no part of it
    Lines,
    /// The bytes up to each newline are a record value, or with -K a key and a value, byte for byte
    #[value(alias = "value")]
    Raw,
    /// Key and value separated by a tab
    Kv,
    /// A JSON object with key, value (a string or any JSON), timestamp and headers, as `consume` prints it
    #[value(alias = "json-nested")]
    Json,
    /// The whole input is the value of one record, byte for byte
    Whole,
}

/// An invalid input line. Line numbers start at 1.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("line {line}: the record exceeds the frame limit of {frame_bytes} bytes (see --frame-bytes)")]
    TooLong { line: u64, frame_bytes: usize },
    #[error(
        "the input does not fit in one record: the frame limit is {frame_bytes} bytes (see --frame-bytes)"
    )]
    WholeTooLong { frame_bytes: usize },
    #[error(
        "the lines end with a carriage return alone; convert them with `tr '\\r' '\\n'`, or use --format raw to \
         store them as one record"
    )]
    NoNewline,
    #[error("line {line}: no {} between key and value", .delimiter.replace(TAB, "TAB"))]
    NoDelimiter { line: u64, delimiter: String },
    #[error("line {line}: the value is not a JSON object with the field {field:?} (see --key-field)")]
    NoKeyField { line: u64, field: String },
    #[error("line {line}: {error} (to store each line as it is, leave out --format json)")]
    Json { line: u64, error: json::Error },
    #[error("line {line}: cannot tell whether the topic has the record's partition: {error}")]
    Placement { line: u64, error: client::Error },
}

#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) format: Format,
    /// Whether every byte but the newline belongs to a record.
    pub(crate) is_raw: bool,
    pub(crate) placement: Placement,
    /// The key for records that do not specify one.
    pub(crate) key: Option<Bytes>,
    /// The field of a JSON value that is tried before `key`.
    pub(crate) key_field: Option<String>,
    /// What ends the key in [`Format::Kv`].
    pub(crate) delimiter: String,
    /// Added to every record, after its own.
    pub(crate) headers: Vec<Header>,
    /// Whether an empty value makes a tombstone.
    pub(crate) tombstones: bool,
    /// Maximum batch size. A larger record gets a batch of its own.
    pub(crate) batch_bytes: usize,
    /// Maximum request size that the broker accepts.
    pub(crate) frame_bytes: usize,
    /// Size of a request without its records.
    pub(crate) overhead_bytes: usize,
}

/// Converts input chunks into batches.
#[derive(Debug)]
pub(crate) struct Batcher {
    config: Config,
    /// An incomplete line carried over from earlier chunks.
    partial: BytesMut,
    batch: Batch,
    full: Option<Batch>,
    line: u64,
    has_noted_blank: bool,
}

impl Batcher {
    pub(crate) fn new(config: Config) -> Self {
        Self {
            config,
            partial: BytesMut::new(),
            batch: Batch::default(),
            full: None,
            line: 0,
            has_noted_blank: false,
        }
    }

    /// Consumes lines from `chunk` until a batch is full or the chunk is empty. Call again after each
    /// returned batch.
    pub(crate) fn fill(&mut self, chunk: &mut Bytes) -> Result<Option<Batch>, Error> {
        if self.config.format == Format::Whole {
            return self.buffer_partial(&std::mem::take(chunk)).map(|()| None);
        }
        let now = now();
        if !self.partial.is_empty() {
            let Some(end) = memchr(b'\n', chunk) else {
                self.buffer_partial(chunk)?;
                chunk.clear();
                return Ok(None);
            };
            self.buffer_partial(&chunk[..end])?;
            chunk.advance(end + 1);
            let line = self.partial.split();
            self.add(&line, now)?;
        }
        let mut start = 0;
        for end in memchr_iter(b'\n', chunk) {
            if self.full.is_some() {
                break;
            }
            self.add(&chunk[start..end], now)?;
            start = end + 1;
        }
        chunk.advance(start);
        if self.full.is_none() && !chunk.is_empty() && memchr(b'\n', chunk).is_none() {
            self.buffer_partial(chunk)?;
            chunk.clear();
        }
        Ok(self.full.take())
    }

    /// Takes the current batch. An incomplete line stays buffered.
    pub(crate) fn take(&mut self) -> Batch {
        let next = Batch::with_capacity(self.batch.bytes());
        std::mem::replace(&mut self.batch, next)
    }

    /// Whether the current batch has no records.
    pub(crate) fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Whether the input so far ends in the middle of a line.
    pub(crate) fn has_partial_line(&self) -> bool {
        !self.partial.is_empty() || self.config.format == Format::Whole
    }

    /// Ends the last line at the end of the input. Returns a batch like [`fill`](Self::fill).
    pub(crate) fn finish(&mut self) -> Result<Option<Batch>, Error> {
        if self.has_partial_line() {
            let line = self.partial.split();
            if self.line == 0 && !self.config.is_raw && line.trim_ascii_end().contains(&b'\r') {
                return Err(Error::NoNewline);
            }
            self.add(&line, now())?;
        }
        Ok(self.full.take())
    }

    /// Adds a generated record in place of a line. Returns a batch like [`fill`](Self::fill).
    pub(crate) fn push(&mut self, record: Record) -> Result<Option<Batch>, Error> {
        self.line += 1;
        self.add_record(record, None)?;
        Ok(self.full.take())
    }

    fn buffer_partial(&mut self, part: &[u8]) -> Result<(), Error> {
        // JSON escaping can make a line up to six times longer than its record.
        let limit = match self.config.format {
            Format::Lines | Format::Raw | Format::Kv | Format::Whole => self.config.frame_bytes,
            Format::Json => self.config.frame_bytes.saturating_mul(6),
        };
        if self.partial.len() + part.len() > limit {
            return Err(self.too_long(self.line + 1));
        }
        self.partial.extend_from_slice(part);
        Ok(())
    }

    fn too_long(&self, line: u64) -> Error {
        let Config { format, frame_bytes, .. } = self.config;
        if format == Format::Whole {
            Error::WholeTooLong { frame_bytes }
        } else {
            Error::TooLong { line, frame_bytes }
        }
    }

    fn add(&mut self, line: &[u8], now: u64) -> Result<(), Error> {
        self.line += 1;
        let line = line.strip_suffix(b"\r").filter(|_| !self.config.is_raw).unwrap_or(line);
        let is_blank = || line.trim_ascii().is_empty();
        let (key, value) = match self.config.format {
            Format::Lines if self.config.key_field.is_some() && is_blank() => return Ok(()),
            Format::Lines if is_blank() => {
                self.note_blank(line);
                (None, line)
            }
            Format::Lines | Format::Raw | Format::Whole => (None, line),
            Format::Kv => {
                let delimiter = &self.config.delimiter;
                match memmem::find(line, delimiter.as_bytes()) {
                    Some(at) => (Some(&line[..at]), &line[at + delimiter.len()..]),
                    None if is_blank() => return Ok(()),
                    None => return Err(Error::NoDelimiter { line: self.line, delimiter: delimiter.clone() }),
                }
            }
            Format::Json if is_blank() => return Ok(()),
            Format::Json => return self.add_json(line, now),
        };
        if self.config.tombstones && !self.config.is_raw && !value.is_empty() && value.trim_ascii().is_empty()
        {
            self.note_blank(value);
        }
        if self.config.key_field.is_some() || !self.config.headers.is_empty() || self.config.tombstones {
            let key = key.map(Bytes::copy_from_slice);
            let value = Bytes::copy_from_slice(value);
            return self.add_record(Record { key, value, timestamp: now, headers: Vec::new() }, None);
        }
        // The common case allocates nothing per record.
        let key_bytes = key.or(self.config.key.as_deref()).map_or(1, |key| 5 + key.len());
        self.ensure_capacity(key_bytes + value.len() + 16, false)?;
        self.batch.push_parts(key.or(self.config.key.as_deref()), value, now);
        Ok(())
    }

    /// Editors leave blanks that nobody sees.
    fn note_blank(&mut self, value: &[u8]) {
        if !std::mem::replace(&mut self.has_noted_blank, true) {
            let outcome = match (value.is_empty(), self.config.tombstones) {
                (true, true) => "is empty, and each empty line becomes a tombstone",
                (true, false) => "is empty, and each empty line becomes a record with an empty value",
                (false, true) => "has only spaces as its value, so it is stored and deletes nothing",
                (false, false) => "has only spaces, and becomes a record too",
            };
            print::note(&format_args!("note: line {} {outcome}", self.line));
        }
    }

    fn add_json(&mut self, text: &[u8], now: u64) -> Result<(), Error> {
        let line = self.line;
        let (record, named) =
            json::parse_with_partition(text, now).map_err(|error| Error::Json { line, error })?;
        let Config { key, key_field, placement, .. } = &mut self.config;
        let gets_key = record.key.is_none() && (key.is_some() || key_field.is_some());
        let partition = placement.of(named, gets_key).map_err(|error| Error::Placement { line, error })?;
        self.add_record(record, partition)
    }

    fn add_record(&mut self, mut record: Record, partition: Option<u32>) -> Result<(), Error> {
        if self.config.tombstones && record.value.is_empty() {
            record = record.into_tombstone();
        }
        let Config { key, key_field, headers, .. } = &self.config;
        let from_field = || json::field(&record.value, key_field.as_ref()?).map(Bytes::from);
        record.key = record.key.or_else(from_field).or_else(|| key.clone());
        if let (None, Some(field)) = (&record.key, key_field) {
            return Err(Error::NoKeyField { line: self.line, field: field.clone() });
        }
        record.headers.extend_from_slice(headers);
        self.ensure_capacity(record.encoded_len(), partition.is_some())?;
        match partition {
            Some(partition) => self.batch.push_to(partition, &record),
            None => self.batch.push(&record),
        }
        Ok(())
    }

    /// Starts a new batch if a record of `bytes` bytes would exceed the batch size, or is routed in another way.
    fn ensure_capacity(&mut self, bytes: usize, has_partition: bool) -> Result<(), Error> {
        if self.config.overhead_bytes + bytes > self.config.frame_bytes {
            return Err(self.too_long(self.line));
        }
        let limit = self.config.batch_bytes.min(self.config.frame_bytes - self.config.overhead_bytes);
        let fits = self.batch.bytes() + bytes <= limit && self.batch.has_partitions() == has_partition;
        if !self.batch.is_empty() && !fits {
            let batch = self.take();
            self.full = Some(batch);
        }
        Ok(())
    }
}

/// The current time in Unix milliseconds.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;
    use types::codec::Reader;

    use super::*;

    fn config(format: Format) -> Config {
        Config {
            format,
            is_raw: matches!(format, Format::Raw | Format::Whole),
            placement: Placement::ByFlag,
            key: None,
            key_field: None,
            tombstones: false,
            delimiter: TAB.to_owned(),
            headers: Vec::new(),
            batch_bytes: 100,
            frame_bytes: 200,
            overhead_bytes: 20,
        }
    }

    fn batches(config: &Config, chunks: &[&[u8]]) -> Result<Vec<Batch>, Error> {
        let mut batcher = Batcher::new(config.clone());
        let mut batches = Vec::new();
        for chunk in chunks {
            let mut chunk = Bytes::copy_from_slice(chunk);
            while let Some(batch) = batcher.fill(&mut chunk)? {
                batches.push(batch);
            }
            assert!(chunk.is_empty());
        }
        batches.extend(batcher.finish()?);
        batches.extend(Some(batcher.take()).filter(|batch| !batch.is_empty()));
        Ok(batches)
    }

    fn records(batches: Vec<Batch>) -> Vec<Record> {
        let mut records = Vec::new();
        for batch in batches {
            let mut reader = Reader::new(batch.into_produce(None).records);
            while reader.remaining() > 0 {
                records.push(Record::decode(&mut reader).unwrap());
            }
        }
        records
    }

    fn values(format: Format, input: &[u8]) -> Vec<Bytes> {
        records(batches(&config(format), &[input]).unwrap()).into_iter().map(|record| record.value).collect()
    }

    #[test]
    fn every_line_becomes_a_record() {
        assert_eq!(values(Format::Raw, b"a\r\n\n b \nc"), ["a\r", "", " b ", "c"]);
        assert_eq!(values(Format::Lines, b"a\r\n\r\n b\r \nc"), ["a", "", " b\r ", "c"]);
        assert!(matches!(batches(&config(Format::Lines), &[b"a\rb\r"]), Err(Error::NoNewline)));
        assert!(values(Format::Lines, b"").is_empty());
        assert_eq!(values(Format::Lines, b"\n"), [""]);
    }

    #[test]
    fn whole_input_is_one_record_of_bounded_size() {
        let whole = |chunks: &[&[u8]]| batches(&config(Format::Whole), chunks).map(records);
        let values: Vec<_> = whole(&[b"a\n\0", b"\xff\n"]).unwrap().into_iter().map(|it| it.value).collect();
        assert_eq!(values, [&b"a\n\0\xff\n"[..]]);
        assert_eq!(whole(&[]).unwrap().len(), 1);
        assert!(matches!(whole(&[&b"\n"[..]; 300]), Err(Error::WholeTooLong { .. })));
    }

    #[test]
    fn colours_and_a_cut_character_are_not_binary() {
        assert!(!looks_binary(b"\x1b[1ma\tb\r\n\xc3"));
        assert!(looks_binary(b"\x89PNG\r\n") && looks_binary(b"\n\x03abc"));
    }

    #[test]
    fn first_tab_separates_key_and_value() {
        let records = records(batches(&config(Format::Kv), &[b"k\tv\tw\n\tempty key\n"]).unwrap());
        let parts: Vec<_> = records.iter().map(|r| (r.key.as_deref().unwrap(), &r.value[..])).collect();
        assert_eq!(parts, [(&b"k"[..], &b"v\tw"[..]), (b"", b"empty key")]);
        assert!(matches!(
            batches(&config(Format::Kv), &[b"k\tv\nx\n"]),
            Err(Error::NoDelimiter { line: 2, .. })
        ));
    }

    #[test]
    fn oversized_record_reports_its_line_number() {
        let long = [b'x'; 200 - 20 - 17 + 1];
        let fits = &long[1..];
        assert_eq!(values(Format::Lines, fits).len(), 1);
        let input = [b"a\n", &long[..], b"\n"].concat();
        assert!(matches!(batches(&config(Format::Lines), &[&input]), Err(Error::TooLong { line: 2, .. })));
        // A line without a newline is not buffered indefinitely.
        let endless = [&b"x"[..]; 300];
        assert!(matches!(batches(&config(Format::Lines), &endless), Err(Error::TooLong { line: 1, .. })));
    }

    #[test]
    fn invalid_json_reports_its_line_number() {
        let input = b"{\"value\":\"a\"}\n{\"value\":}\n";
        assert!(matches!(batches(&config(Format::Json), &[input]), Err(Error::Json { line: 2, .. })));
    }

    proptest! {
        #[test]
        fn lines_round_trip_for_any_chunking(
            lines in prop::collection::vec(prop::collection::vec(prop::sample::select(b"ab\r\t".to_vec()), 0..60), 1..40),
            trailing_newline in any::<bool>(), chunk_size in 1_usize..90,
        ) {
            let mut input = lines.join(&b'\n');
            // An empty final line exists only if it ends with a newline.
            let trailing_newline = trailing_newline || lines.last().unwrap().is_empty();
            if trailing_newline {
                input.push(b'\n');
            }
            let chunks: Vec<&[u8]> = input.chunks(chunk_size).collect();
            let batches = batches(&config(Format::Raw), &chunks).unwrap();
            prop_assert!(batches.iter().all(|batch| batch.bytes() <= 100 && !batch.is_empty()));
            let values: Vec<Vec<u8>> = records(batches).iter().map(|record| record.value.to_vec()).collect();
            prop_assert_eq!(values, lines);
        }
    }
}
