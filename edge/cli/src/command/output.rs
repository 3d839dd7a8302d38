//! Record output formats for `consume` and `subscribe`.
//!
//! The `value` format writes each value verbatim with a newline, so it reproduces the input of `produce --format raw`.
//! Only on a terminal does every format escape what would control it.

use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use client::{Page, Record, RecordId, Records};
use memchr::{memchr, memmem};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use schema::DecodedRecord;
use types::name::escape_except;
use types::record::RecordScanner;
use views::partition::Place;
use views::record::{Decoded, JsonRecord};

use super::decoding::Decoding;
use crate::input::batcher::{TAB, parse_delimiter};
use crate::{failure, print};

const BUFFER_BYTES: usize = 256 * 1024;

/// How to print a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// The raw value followed by a newline
    #[value(aliases = ["lines", "raw"])]
    Value,
    /// The raw key, a tab, the raw value and a newline
    Kv,
    /// For people: record number, key, headers and value, with control characters escaped
    Full,
    /// One JSON object per line, from which `produce --format json` restores any record exactly
    Json,
    /// Like json, but a value that is a JSON object or array is nested instead of quoted
    JsonNested,
}

/// The flags that choose a format.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FormatArgs {
    /// Output format (default: full on a terminal, otherwise value)
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Shorthand for --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Use --format kv, with this text instead of the tab
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = parse_delimiter, conflicts_with = "json")]
    key_delimiter: Option<String>,
    /// Print each record's id: before a tab in the formats value and kv. JSON always has it
    #[arg(long)]
    print_ids: bool,
    /// Print each record's PARTITION:OFFSET and a tab in the formats value and kv, or a dash unless the topic is fixed.
    /// The other formats always have them
    #[arg(long)]
    print_offsets: bool,
}

impl FormatArgs {
    /// Locks standard output for records in the chosen format.
    pub(super) fn open(&self) -> anyhow::Result<Output<StdoutLock<'static>>> {
        let is_terminal = io::stdout().is_terminal();
        let default = if is_terminal { Format::Full } else { Format::Value };
        Ok(Output { is_terminal, ..self.open_on(io::stdout().lock(), default)? })
    }

    /// The input of a command that handles `record`: exactly its value, unless a flag has chosen a format.
    pub(super) async fn render(
        &self,
        record: &Records,
        topic: Option<&str>,
        partition_count: Option<u32>,
        decoding: Option<&mut Decoding>,
    ) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        // A single record needs no warning about its delimiters.
        Output { is_ambiguous: true, partition_count, ..self.open_on(&mut bytes, Format::Value)? }
            .write(record.page(), topic, decoding)
            .await?;
        if matches!(
            self,
            Self { format: None, json: false, key_delimiter: None, print_ids: false, print_offsets: false }
        ) {
            bytes.pop();
        }
        Ok(bytes)
    }

    fn open_on<W: Write>(&self, out: W, default: Format) -> anyhow::Result<Output<W>> {
        let format = match (self.format, &self.key_delimiter) {
            _ if self.json => Format::Json,
            (None | Some(Format::Kv), Some(_)) => Format::Kv,
            (Some(_), Some(_)) => anyhow::bail!(failure::usage("--key-delimiter needs --format kv")),
            (Some(format), None) => format,
            (None, None) => default,
        };
        let output = Output::new(format, self.key_delimiter.as_deref().unwrap_or(TAB), out);
        Ok(Output { prints_ids: self.print_ids, prints_offsets: self.print_offsets, ..output })
    }
}

/// Whether the reader of standard output closed the pipe, which is not a failure.
pub(super) fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Whether the reader of standard output has closed the pipe by now.
pub(super) fn is_closed() -> bool {
    poll(&mut [PollFd::new(&io::stdout(), PollFlags::empty())], Some(&Timespec::default())) == Ok(1)
}

/// Waits until the reader of standard output has closed the pipe. On an idle topic, no write would reveal it.
pub(super) async fn closed() -> io::Error {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        // With no events requested, only an error or a hang-up ends the wait.
        let wait = || poll(&mut [PollFd::new(&io::stdout(), PollFlags::empty())], None);
        rustix::io::retry_on_intr(wait).map(|_| sender.send(()))
    });
    match receiver.await {
        Ok(()) => io::ErrorKind::BrokenPipe.into(),
        Err(_) => std::future::pending().await,
    }
}

/// A record writer that counts records.
pub(super) struct Output<W: Write> {
    format: Format,
    delimiter: String,
    prints_ids: bool,
    prints_offsets: bool,
    /// Set if the next page comes from a fixed topic.
    pub(super) partition_count: Option<u32>,
    is_terminal: bool,
    out: BufWriter<W>,
    written: u64,
    /// Whether a raw format has printed a record that `produce` would read back differently.
    is_ambiguous: bool,
}

impl<W: Write> Output<W> {
    fn new(format: Format, delimiter: &str, out: W) -> Self {
        let out = BufWriter::with_capacity(BUFFER_BYTES, out);
        Self {
            format,
            delimiter: delimiter.to_owned(),
            prints_ids: false,
            prints_offsets: false,
            partition_count: None,
            is_terminal: false,
            out,
            written: 0,
            is_ambiguous: false,
        }
    }

    pub(super) fn shows_offsets(&self) -> bool {
        self.prints_offsets || !matches!(self.format, Format::Value | Format::Kv)
    }

    /// Records written so far.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Counts a record that went to a command instead.
    pub(super) fn count_handled(&mut self) {
        self.written += 1;
    }

    /// Prints a heading or a summary, in the `full` format only.
    pub(super) fn caption(&mut self, line: &str) -> io::Result<()> {
        if self.format != Format::Full {
            return Ok(());
        }
        print::ignore_broken_pipe(writeln!(self.out, "{line}").and_then(|()| self.out.flush()))
    }

    /// Writes and flushes the records of `page`. It waits only with `decoding`.
    pub(super) async fn write(
        &mut self,
        page: &Page,
        topic: Option<&str>,
        decoding: Option<&mut Decoding>,
    ) -> anyhow::Result<()> {
        match decoding {
            Some(decoding) => Box::pin(decoding.write_page(self, page, topic)).await,
            None => self.write_page(page, topic),
        }
    }

    fn write_page(&mut self, page: &Page, topic: Option<&str>) -> anyhow::Result<()> {
        if matches!(self.format, Format::Value | Format::Kv) {
            return self.write_raw(page);
        }
        let mut ids = page.ids();
        for record in &page.decode_records()? {
            self.write_record(record, &DecodedRecord::default(), ids.next(), topic)?;
        }
        Ok(self.flush()?)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    /// The JSON formats write what is decoded beside the raw bytes, and the others instead of them. The formats
    /// that are not raw include `topic`.
    pub(super) fn write_record(
        &mut self,
        record: &Record,
        decoded: &DecodedRecord,
        id: Option<RecordId>,
        topic: Option<&str>,
    ) -> io::Result<()> {
        let key = decoded.key_json().or(record.key.as_deref());
        let value = decoded.value_json().unwrap_or(&record.value[..]);
        let json = match self.format {
            Format::Value | Format::Kv => return self.write_raw_line(key, value, id),
            Format::Full => None,
            Format::Json => Some(to_json(record, decoded).into_line()),
            Format::JsonNested => Some(to_json(record, decoded).into_nested_line()),
        };
        self.written += 1;
        let place = self.place_of(id);
        let out = &mut self.out;
        if let Some(json) = json {
            let json = if self.is_terminal { print::printable_json(&json) } else { json };
            // Neither a topic name nor an id needs escaping, and a record is never an empty object.
            out.write_all(b"{")?;
            topic.map_or(Ok(()), |topic| write!(out, r#""topic":"{topic}","#))?;
            id.map_or(Ok(()), |id| write!(out, r#""id":"{id}","#))?;
            if let Some((Place { partition, offset }, count)) = place.zip(self.partition_count) {
                write!(out, r#""partition":{partition},"offset":"{offset}","partition_count":{count},"#)?;
            }
            writeln!(out, "{}", &json[1..])
        } else {
            write!(out, "[{}] ", self.written)?;
            topic.map_or(Ok(()), |topic| write!(out, "topic={topic} "))?;
            id.filter(|_| self.prints_ids).map_or(Ok(()), |id| write!(out, "id={id} "))?;
            if let Some(Place { partition, offset }) = place {
                write!(out, "partition={partition} offset={offset} ")?;
            }
            writeln!(out, "{}", format_full(key, record, value))
        }
    }

    fn place_of(&self, id: Option<RecordId>) -> Option<Place> {
        self.partition_count.and(id).map(Place::in_fixed_topic)
    }

    fn write_raw(&mut self, page: &Page) -> anyhow::Result<()> {
        let mut ids = page.ids();
        let spans =
            page.records.iter().flat_map(|slice| RecordScanner::new(slice).map(move |span| (slice, span)));
        for (slice, span) in spans {
            let span = span?;
            let value =
                &slice[span.start + span.key.map_or(1, |key| 5 + key.len()) + 4..][..span.value_bytes];
            self.write_raw_line(span.key, value, ids.next())?;
        }
        Ok(self.flush()?)
    }

    fn write_raw_line(&mut self, key: Option<&[u8]>, value: &[u8], id: Option<RecordId>) -> io::Result<()> {
        self.written += 1;
        if self.prints_offsets {
            match self.place_of(id) {
                Some(Place { partition, offset }) => write!(self.out, "{partition}:{offset}\t")?,
                None => self.out.write_all(b"-\t")?,
            }
        }
        if self.prints_ids {
            match id {
                Some(id) => write!(self.out, "{id}\t")?,
                None => self.out.write_all(b"-\t")?,
            }
        }
        if self.format == Format::Kv {
            let prefix = [key.unwrap_or_default(), self.delimiter.as_bytes()].concat();
            let key_len = memmem::find(&prefix, self.delimiter.as_bytes());
            if key_len != key.map(<[u8]>::len) || prefix.contains(&b'\n') {
                self.warn_once("no key, or a delimiter in its key");
            }
            self.write_part(&prefix)?;
        }
        if memchr(b'\n', value).is_some() {
            self.warn_once("a newline in its value");
        } else if value.ends_with(b"\r") {
            self.warn_once("a carriage return at its end");
        }
        self.write_part(value)?;
        self.out.write_all(b"\n")
    }

    fn write_part(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_terminal {
            self.out.write_all(print::printable_lines(bytes).as_bytes())
        } else {
            self.out.write_all(bytes)
        }
    }

    fn warn_once(&mut self, problem: &str) {
        if !std::mem::replace(&mut self.is_ambiguous, true) {
            let n = self.written;
            print::note(&format_args!(
                "note: record {n} has {problem}; for an exact copy, use --format json"
            ));
        }
    }
}

fn to_json(record: &Record, decoded: &DecodedRecord) -> JsonRecord {
    let view =
        |part: &schema::Decoded| Decoded::boxed(part.id, part.format.map(schema::Format::name), &part.json);
    JsonRecord {
        key_decoded: decoded.key.as_ref().map(view),
        value_decoded: decoded.value.as_ref().map(view),
        ..JsonRecord::from(record)
    }
}

fn format_full(key: Option<&[u8]>, record: &Record, value: &[u8]) -> String {
    let printable = |bytes: &[u8]| escape_except(bytes, &['\t']);
    let mut line = format!("key={}", key.map_or_else(|| "(no key)".to_owned(), printable));
    for (name, value) in record.nullable_headers() {
        line += &format!(" [{}={}]", printable(name), value.map_or_else(|| "(null)".to_owned(), printable));
    }
    line + "  " + &printable(value)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use client::{Batch, Header};

    use super::*;

    fn record(key: Option<&'static str>, value: &'static str) -> Record {
        let headers = vec![Header { name: "h".into(), value: "v".into() }];
        Record { key: key.map(Bytes::from), value: value.into(), timestamp: 7, headers }
    }

    fn printed(format: Format, topic: Option<&str>, records: &[Record]) -> String {
        let batch: Batch = records.iter().collect();
        let produce = batch.into_produce(None);
        let page = Page { count: produce.count, records: vec![produce.records], ..Page::default() };
        let mut out = Vec::new();
        let mut output = Output::new(format, TAB, &mut out);
        output.write_page(&page, topic).unwrap();
        assert_eq!(output.written(), records.len() as u64);
        drop(output);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn values_are_written_verbatim() {
        let records = [record(None, "a\r"), record(Some("key"), ""), record(Some(""), "\u{1b}[2Jc")];
        assert_eq!(printed(Format::Value, Some("t"), &records), "a\r\n\n\u{1b}[2Jc\n");
    }

    #[test]
    fn full_format_shows_keys_and_escapes_control_bytes() {
        let records = [record(None, "a"), record(Some("k"), "\u{1b}[2J")];
        assert_eq!(
            printed(Format::Full, None, &records),
            "[1] key=(no key) [h=v]  a\n[2] key=k [h=v]  \\u{1b}[2J\n"
        );
    }

    #[test]
    fn json_output_is_valid_produce_input() {
        let records = [record(Some("k"), "v"), record(None, "w")];
        let lines = printed(Format::Json, Some("t"), &records);
        assert!(lines.starts_with(r#"{"topic":"t","key":"k","#), "{lines}");
        let parsed: Vec<Record> =
            lines.lines().map(|line| views::record::parse(line.as_bytes(), 0).unwrap()).collect();
        assert_eq!(parsed, records);
    }
}
