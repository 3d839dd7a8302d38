//! `malachi produce`: produces records from a file or standard input, or generates samples.
//!
//! The command always reports exactly how many records were acknowledged, including after a failure.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use client::{Batch, Client, Header, Producer, Reason, Receipt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use types::limits;

use super::explain::Shape;
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, RetryLog};
use crate::input::batcher::{self, Batcher, Config, Format};
use crate::input::placement::Placement;
use crate::input::{self, Chunks, sample};
use crate::interrupt::{self, Interrupt};
use crate::{print, units};

/// Time between records with `--continuous`.
const CONTINUOUS_INTERVAL: Duration = Duration::from_secs(1);
/// How long an orderly stop may take before the command prints what it waits for.
const QUIET_STOP: Duration = Duration::from_secs(1);
/// Ctrl-C also kills the program that writes the input, and its end may arrive this much before the signal.
const SIGNAL_DELAY: Duration = Duration::from_millis(10);
/// The flags that describe input lines.
const INPUT_FLAGS: [&str; 4] = ["file", "format", "key_field", "key_delimiter"];

/// Arguments of `produce`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Topic to produce to
    #[arg(env = "MALACHI_TOPIC", default_value = "events")]
    topic: String,
    /// Always refused, with advice: `nats pub` takes a value here.
    #[arg(hide = true)]
    stray: Option<String>,
    /// Read this file instead of standard input
    #[arg(long, short, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Format of the input (default: lines)
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Use --format kv, with this text instead of the tab
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = batcher::parse_delimiter)]
    key_delimiter: Option<String>,
    /// Key for records that have no other; records with the same key stay in order
    #[arg(long, short)]
    key: Option<OsString>,
    /// Take the key of a record that has none from this field of its JSON value, such as id or user.id. A
    /// value without the field is an error, unless --key is given
    #[arg(long, value_name = "FIELD")]
    key_field: Option<String>,
    /// Send every record to this partition of a fixed topic, instead of the one that its key hashes to or its JSON names
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Add a header to every record, as NAME=VALUE or NAME:VALUE. May be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    header: Vec<Header>,
    /// Send each record with an empty value as a tombstone, which deletes its key from a compacted topic. It goes to
    /// one partition; `topic delete-key` finds a key in all
    #[arg(long, short = 'Z')]
    tombstones: bool,
    /// Create the topic first; fails if it already exists
    #[arg(long, conflicts_with = "partition")]
    create: bool,
    /// Generate N sample records instead of reading any input
    #[arg(long, value_name = "N", conflicts_with_all = INPUT_FLAGS)]
    sample: Option<u64>,
    /// Generate one sample record per second, until interrupted or --sample is reached
    #[arg(long, conflicts_with_all = INPUT_FLAGS)]
    continuous: bool,
    /// Maximum unacknowledged batches, 1 to 256
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    in_flight: u16,
    /// Maximum batch size before compression. A larger record is sent by itself
    #[arg(long, value_name = "SIZE", default_value = "1MiB", value_parser = units::parse_size)]
    batch_bytes: u64,
    /// Maximum request size, if lower than the broker's MALACHI_MAX_FRAME_SIZE
    #[arg(long, value_name = "SIZE", value_parser = parse_frame_bytes)]
    frame_bytes: Option<usize>,
    /// Batch compression on the wire and on disk: none, lz4 or zstd
    #[arg(long, short = 'z', default_value = "none", value_parser = connect::parse_compression)]
    compression: client::Compression,
    /// Print the result as JSON. For JSON input, use --format json
    #[arg(long)]
    json: bool,
    /// Print one line for each record, in the order of the input: its id once it is acknowledged, or else a dash
    #[arg(long, conflicts_with = "json")]
    print_ids: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn parse_frame_bytes(text: &str) -> Result<usize, String> {
    let range = limits::FRAME_BYTES_MIN..=limits::FRAME_BYTES_MAX;
    let bytes = usize::try_from(units::parse_size(text)?).ok().filter(|bytes| range.contains(bytes));
    bytes.ok_or_else(|| format!("expected {} to {} bytes", range.start(), range.end()))
}

/// Splits at the first `=`, as `kcat` does, or `:`, as `rpk` and `nats` do.
fn parse_header(text: &str) -> Result<Header, &'static str> {
    let parts = text.split_once(['=', ':']).filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or("expected NAME=VALUE")?;
    Ok(Header { name: name.to_owned().into(), value: value.to_owned().into() })
}

impl Args {
    /// Checks the flags and opens the input. Returns `None` if the user asked for samples.
    fn open_input(&self) -> anyhow::Result<Option<std::fs::File>> {
        if let Some(stray) = &self.stray {
            bail!(failure::usage(format_args!(
                "unexpected argument {stray:?}: records come from standard input (echo VALUE | malachi \
                 produce TOPIC), from --file PATH or from --sample N"
            )));
        }
        if self.key_delimiter.is_some() && self.format() != Format::Kv {
            bail!(failure::usage("--key-delimiter needs --format kv"));
        }
        if self.sample.is_some() || self.continuous {
            return Ok(None);
        }
        let path = self.file.as_deref().filter(|path| *path != Path::new("-"));
        if path.is_none() && self.connect.password_stdin {
            bail!(failure::usage("cannot read both the password and the records from standard input"));
        }
        let name = path.unwrap_or(Path::new("standard input")).display();
        input::open(path).map(Some).with_context(|| format!("cannot open {name}"))
    }

    fn format(&self) -> Format {
        match self.format {
            None | Some(Format::Raw) if self.key_delimiter.is_some() => Format::Kv,
            format => format.unwrap_or(Format::Lines),
        }
    }

    fn is_raw(&self) -> bool {
        matches!(self.format, Some(Format::Raw | Format::Whole))
    }

    async fn placement(&self, client: &Client) -> Placement {
        if self.partition.is_some() || self.format() != Format::Json {
            return Placement::ByFlag;
        }
        match Shape::of(client, &self.topic).await {
            Ok(Shape { is_fixed: true, partition_count }) => {
                Placement::Fixed { partition_count, has_noted_difference: false }
            }
            Err(error) if error.reason() != Some(Reason::NoSuchTopic) => Placement::Unknown(error),
            _ => Placement::Elastic,
        }
    }

    /// `broker_limit` is the maximum frame size that the broker advertised.
    fn batcher(&self, broker_limit: usize, placement: Placement) -> Batcher {
        Batcher::new(Config {
            format: self.format(),
            is_raw: self.is_raw(),
            placement,
            key: self.key(),
            key_field: self.key_field.clone(),
            delimiter: self.key_delimiter.as_deref().unwrap_or(batcher::TAB).to_owned(),
            headers: self.header.clone(),
            tombstones: self.tombstones,
            batch_bytes: usize::try_from(self.batch_bytes).unwrap_or(usize::MAX),
            frame_bytes: self.frame_bytes.map_or(broker_limit, |own| own.min(broker_limit)),
            overhead_bytes: Producer::REQUEST_OVERHEAD_BYTES + self.topic.len(),
        })
    }

    fn key(&self) -> Option<Bytes> {
        self.key.clone().map(|key| key.into_vec().into())
    }
}

enum Outcome {
    Done,
    /// A signal left records unsent or unacknowledged.
    Interrupted,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let input = args.open_input()?;
    let mut options =
        client::Options { compression: args.compression, ..args.connect.options(connect::PRODUCER)? };
    let client = args.connect.open_with(&mut options).await?;
    if args.create {
        client.create_topic(&args.topic, 0).await?;
        if !args.json && !args.print_ids {
            print::line(&format_args!("Topic \"{}\" created", args.topic))?;
        }
    }
    let placement = args.placement(&client).await;
    let interrupt = Interrupt::listen()?;
    let is_typed = input.as_ref().is_some_and(IsTerminal::is_terminal);
    if is_typed {
        args.connect.warn_if_topic_missing(&client, &args.topic).await;
        let what = if args.format() == Format::Whole { "one record" } else { "one record per line" };
        print::note(&format_args!("Type {what} for {:?}. Press Ctrl-D to finish.", args.topic));
    }
    let (receipts, awaited) = mpsc::channel(args.in_flight.into());
    let receipts = args.print_ids.then_some(receipts);
    let printer = tokio::spawn(print_ids(awaited));
    let mut sender = Sender {
        receipts,
        producer: match args.partition {
            Some(partition) => client.partition_producer(&args.topic, partition, args.in_flight.into()),
            None => client.producer(&args.topic, args.in_flight.into()),
        },
        batcher: args.batcher(client.server_info().frame_bytes_max as usize, placement),
        progress: print::Progress::start(!is_typed && !args.json),
        interrupt: interrupt.clone(),
        expects_text: !args.is_raw() && args.format() != Format::Json,
    };
    sender.producer.on_event(RetryLog::hook());
    let end = tokio::select! {
        end = sender.run(&args, input) => end,
        () = grace_expired(interrupt) => {
            sender.producer.abandon();
            Ok(Outcome::Interrupted)
        }
    };
    sender.receipts = None;
    let printed = printer.await?.context("cannot print the record ids");
    let end = end.and_then(|outcome| printed.map(|()| outcome));
    report(&args, &sender.producer, end, sender.progress.finish()).await
}

async fn print_ids(mut awaited: mpsc::Receiver<Vec<Receipt>>) -> std::io::Result<()> {
    while let Some(receipts) = awaited.recv().await {
        let mut lines = Vec::with_capacity(receipts.len());
        for receipt in receipts {
            lines.push(
                receipt.stored().await.ok().flatten().map_or_else(|| "-".to_owned(), |id| id.to_string()),
            );
        }
        tokio::task::spawn_blocking(move || print::line(&lines.join("\n"))).await??;
    }
    Ok(())
}

async fn grace_expired(mut interrupt: Interrupt) {
    interrupt.wait().await;
    sleep(QUIET_STOP).await;
    print::note(&"Waiting for the last records to be acknowledged. Press Ctrl-C to give up.");
    sleep(interrupt::GRACE - QUIET_STOP).await;
}

struct Sender {
    producer: Producer,
    /// Set with `--print-ids`.
    receipts: Option<mpsc::Sender<Vec<Receipt>>>,
    batcher: Batcher,
    progress: print::Progress,
    interrupt: Interrupt,
    /// Whether binary input still needs a warning: it is read as lines of text, and has not had one.
    expects_text: bool,
}

impl Sender {
    async fn run(&mut self, args: &Args, input: Option<std::fs::File>) -> anyhow::Result<Outcome> {
        let (is_finite, sent) = match input {
            Some(file) => {
                let size = Some(file.metadata()?).filter(|it| it.is_file()).map(|it| it.len());
                let is_finite = size.is_some() || args.format() == Format::Whole;
                (
                    is_finite,
                    self.send_input(input::read(file, args.is_raw(), self.interrupt.clone()), size).await,
                )
            }
            None => (args.sample.is_some(), self.send_samples(args).await),
        };
        // A signal is the normal end of a stream, but leaves a file unfinished.
        let outcome = if is_finite && self.interrupt.is_set() { Outcome::Interrupted } else { Outcome::Done };
        // Store everything before an invalid line too, so that the result does not depend on timing.
        self.send_partial_batch().await?;
        self.producer.flush().await?;
        sent.map(|()| outcome)
    }

    /// No timer holds a line back. Batches grow only while all requests are in flight, or from a file.
    async fn send_input(&mut self, mut chunks: Chunks, file_size: Option<u64>) -> anyhow::Result<()> {
        let mut arrived = Vec::new();
        let mut bytes = 0;
        while self.producer.drive_until(chunks.recv_many(&mut arrived, usize::MAX)).await? > 0 {
            for chunk in arrived.drain(..) {
                let mut chunk = chunk.context("cannot read the input")?;
                self.warn_if_binary(&chunk, bytes == 0);
                bytes += chunk.len() as u64;
                self.progress.set(bytes, file_size.unwrap_or(0));
                while let Some(batch) = self.batcher.fill(&mut chunk)? {
                    self.send(batch).await?;
                }
            }
            if file_size.is_none() {
                self.send_partial_batch().await?;
                self.producer.ready().await?;
            }
        }
        if self.batcher.has_partial_line() && timeout(SIGNAL_DELAY, self.interrupt.wait()).await.is_ok() {
            print::note(&"note: the signal cut the last record short, so it was not sent");
        } else if let Some(batch) = self.batcher.finish()? {
            self.send(batch).await?;
        }
        Ok(())
    }

    /// After the first chunk, looks only for a zero byte, which costs almost nothing.
    fn warn_if_binary(&mut self, chunk: &[u8], is_first: bool) {
        if self.expects_text
            && (is_first && batcher::looks_binary(chunk) || memchr::memchr(0, chunk).is_some())
        {
            self.expects_text = false;
            print::note(
                &"warning: the input looks binary or is not UTF-8, and will be cut into records at every line end; \
                  save text as UTF-8, use --format whole to send one record, or --format raw for binary lines",
            );
        }
    }

    async fn send_samples(&mut self, args: &Args) -> anyhow::Result<()> {
        let key = args.key();
        for n in 1..=args.sample.unwrap_or(u64::MAX) {
            if args.continuous && n > 1 {
                self.send_partial_batch().await?;
                let _ =
                    self.producer.drive_until(timeout(CONTINUOUS_INTERVAL, self.interrupt.wait())).await?;
            }
            if self.interrupt.is_set() {
                break;
            }
            if let Some(batch) = self.batcher.push(sample::record(n, key.as_ref()))? {
                self.progress.set(n, args.sample.unwrap_or(0));
                self.send(batch).await?;
            }
        }
        Ok(())
    }

    async fn send_partial_batch(&mut self) -> anyhow::Result<()> {
        if self.batcher.is_empty() {
            return Ok(());
        }
        let batch = self.batcher.take();
        self.send(batch).await
    }

    async fn send(&mut self, batch: Batch) -> anyhow::Result<()> {
        if let Some(printer) = &self.receipts {
            let receipts = self.producer.send_with_receipts(batch).await?;
            // The printer's error is reported at the end.
            drop(self.producer.drive_until(printer.send(receipts)).await?);
        } else {
            self.producer.send(batch).await?;
        }
        self.progress.show(self.producer.progress().stored);
        Ok(())
    }
}

/// Prints the final counts and the error, if any.
async fn report(
    args: &Args,
    producer: &Producer,
    end: anyhow::Result<Outcome>,
    elapsed: Duration,
) -> anyhow::Result<ExitCode> {
    let counts = producer.progress();
    if counts.reordered > 0 {
        print::note(&format_args!(
            "note: {} record(s) were stored out of order because earlier batches were retried; use \
             --in-flight 1 to preserve order",
            counts.reordered
        ));
    }
    let rate = print::per_second(counts.stored, elapsed);
    if args.json {
        print::line(&serde_json::json!({
            "topic": args.topic,
            "stored": counts.stored,
            "stored_prefix": counts.stored_prefix,
            "unknown": counts.unknown,
            "elapsed_ms": u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
            "records_per_s": rate,
            "complete": matches!(end, Ok(Outcome::Done)),
        }))?;
    } else if matches!(end, Ok(Outcome::Done)) && !args.print_ids {
        print::line(&format_args!("Appended {} record(s)", counts.stored))?;
        print::line(&format_args!("time: {}ms   rate: {rate} rec/s", elapsed.as_millis()))?;
    }
    match end {
        Ok(Outcome::Done) => Ok(ExitCode::SUCCESS),
        Ok(Outcome::Interrupted) => {
            print::note(&format_args!("Stopped. appended={} unknown={}", counts.stored, counts.unknown));
            Ok(ExitCode::FAILURE)
        }
        Err(error) => {
            failure::report(&failure::suggest(error).await);
            if !args.json {
                let prefix = match counts.stored {
                    0 => String::new(),
                    _ => format!(" (including the first {} of the input)", counts.stored_prefix),
                };
                print::note(&format_args!(
                    "{} record(s) acknowledged{prefix}, {} with unknown outcome",
                    counts.stored, counts.unknown
                ));
            }
            Ok(ExitCode::FAILURE)
        }
    }
}
