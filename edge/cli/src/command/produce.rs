//! `malachi produce`: produces records from a file or standard input, or generates samples.
//!
//! The command always reports exactly how many records were acknowledged, including after a failure.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use client::{Batch, Client, Error, Producer};
use tokio::time::timeout;
use types::limits;

use crate::connect::{self, ConnectArgs};
use crate::failure::{self, RetryLog};
use crate::input::batcher::{Batcher, Config, Format, now};
use crate::input::{self, sample};
use crate::interrupt::Interrupt;
use crate::print;

/// A partial batch is sent after the input has been idle for this long.
const LINGER: Duration = Duration::from_millis(5);
/// Time between records with `--continuous`.
const CONTINUOUS_INTERVAL: Duration = Duration::from_secs(1);
/// How long requests in flight may still complete after Ctrl-C.
const INTERRUPT_GRACE: Duration = Duration::from_secs(2);

/// Arguments of `produce`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Topic to produce to
    #[arg(env = "MALACHI_TOPIC", default_value = "events")]
    topic: String,
    /// Number of sample records to generate (default: 10)
    count: Option<u64>,
    /// Read records from this file (- for standard input)
    #[arg(long, short, value_name = "PATH", conflicts_with_all = ["count", "continuous"])]
    file: Option<PathBuf>,
    /// Format of each input line
    #[arg(long, value_enum, default_value_t = Format::Lines)]
    format: Format,
    /// Key for records that do not specify one; records with the same key stay in order
    #[arg(long)]
    key: Option<String>,
    /// Create the topic first; fails if it already exists
    #[arg(long)]
    create: bool,
    /// Produce one sample record per second until interrupted
    #[arg(long, conflicts_with = "count")]
    continuous: bool,
    /// Maximum unacknowledged batches
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    in_flight: u16,
    /// Maximum batch size in bytes
    #[arg(long, default_value_t = 1024 * 1024)]
    batch_bytes: usize,
    /// Maximum request size in bytes (default: the broker's MALACHI_MAX_FRAME_SIZE)
    #[arg(long, value_parser = clap::builder::ValueParser::new(frame_bytes))]
    frame_bytes: Option<usize>,
    /// Batch compression on the wire and on disk: none, lz4 or zstd
    #[arg(long, default_value = "none", value_parser = connect::parse_compression)]
    compression: client::Compression,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn frame_bytes(text: &str) -> Result<usize, String> {
    let range = limits::FRAME_BYTES_MIN..=limits::FRAME_BYTES_MAX;
    let bytes = text.parse().map_err(|_| "not a number".to_owned())?;
    if range.contains(&bytes) { Ok(bytes) } else { Err(format!("not in {range:?}")) }
}

/// Where the records come from.
enum Source {
    Input(PathBuf),
    Samples(u64),
    Continuous,
}

impl Args {
    fn source(&self) -> anyhow::Result<Source> {
        let piped = !std::io::stdin().is_terminal() && !self.connect.password_stdin;
        let source = match (&self.file, self.count) {
            _ if self.continuous => Source::Continuous,
            (Some(path), _) => Source::Input(path.clone()),
            (None, Some(count)) => Source::Samples(if count == 0 { DEFAULT_COUNT } else { count }),
            (None, None) if piped => Source::Input("-".into()),
            (None, None) => Source::Samples(DEFAULT_COUNT),
        };
        if matches!(&source, Source::Input(path) if path == Path::new("-")) && self.connect.password_stdin {
            bail!(failure::usage("cannot read both the password and the records from standard input"));
        }
        Ok(source)
    }

    /// `broker_limit` is the maximum frame size that the broker advertised, if any.
    fn batcher(&self, broker_limit: Option<usize>) -> Batcher {
        Batcher::new(Config {
            format: self.format,
            key: self.key(),
            batch_bytes: self.batch_bytes,
            frame_bytes: self.frame_bytes.or(broker_limit).unwrap_or(limits::FRAME_BYTES_DEFAULT),
            overhead_bytes: Producer::REQUEST_OVERHEAD_BYTES + self.topic.len(),
        })
    }

    fn key(&self) -> Option<Bytes> {
        self.key.clone().map(Bytes::from)
    }
}

const DEFAULT_COUNT: u64 = 10;

enum Outcome {
    Done,
    Interrupted,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let source = args.source()?;
    let chunks = match &source {
        Source::Input(path) => {
            Some(input::open(path).with_context(|| format!("cannot open {}", path.display()))?)
        }
        Source::Samples(_) | Source::Continuous => None,
    };
    let verbose = chunks.is_none() && !args.json;
    if verbose {
        heading(&args, &source)?;
    }
    let mut options =
        client::Options { compression: args.compression, ..args.connect.options(connect::PRODUCER)? };
    let client = args.connect.open_with(&mut options).await?;
    if verbose {
        print::line(&format_args!("Connected (authenticated as {})", args.connect.user(connect::PRODUCER)))?;
    }
    if args.create {
        client.create_topic(&args.topic, 0).await?;
        if !args.json {
            print::line(&format_args!("Topic \"{}\" created", args.topic))?;
        }
    }
    let interrupt = Interrupt::listen();
    if matches!(source, Source::Continuous) {
        return continuous(&args, &client, interrupt).await;
    }

    let mut progress = print::Progress::start(chunks.is_some() && !args.json);
    let mut producer = client.producer(&args.topic, args.in_flight.into());
    producer.on_retry(RetryLog::hook());
    let mut stop = interrupt.clone();
    let grace_expired = async {
        stop.wait().await;
        tokio::time::sleep(INTERRUPT_GRACE).await;
    };
    let send_all = async {
        let sent = match (chunks, &source) {
            (Some(chunks), _) => {
                let broker_limit = client.server_info().map(|server| server.frame_bytes_max as usize);
                let batcher = args.batcher(broker_limit);
                send_input(chunks, batcher, &mut producer, &mut progress, interrupt).await
            }
            (None, Source::Samples(count)) => send_samples(&args, *count, &mut producer, interrupt).await,
            (None, Source::Input(_) | Source::Continuous) => Ok(Outcome::Done),
        };
        // Flush even after a failure, so that the counts are exact.
        let flushed = producer.flush().await.map_err(anyhow::Error::from);
        sent.and_then(|end| flushed.map(|()| end))
    };
    let end = tokio::select! {
        end = send_all => end,
        () = grace_expired => {
            producer.abandon();
            Ok(Outcome::Interrupted)
        }
    };
    report(&args, &producer, end, progress.finish())
}

fn heading(args: &Args, source: &Source) -> std::io::Result<()> {
    let (address, user) = (args.connect.address(), args.connect.user(connect::PRODUCER));
    let count = match source {
        Source::Samples(count) => format!("  count={count}"),
        Source::Continuous | Source::Input(_) => String::new(),
    };
    let key = args.key.as_ref().map_or_else(String::new, |key| format!("  key={key}"));
    print::line(&format_args!("produce  host={address}  user={user}  topic={}{count}{key}", args.topic))
}

async fn send_input(
    mut chunks: Chunks,
    mut batcher: Batcher,
    producer: &mut Producer,
    progress: &mut print::Progress,
    mut interrupt: Interrupt,
) -> anyhow::Result<Outcome> {
    loop {
        let next = async {
            if batcher.is_empty() {
                return Some(chunks.recv().await);
            }
            timeout(LINGER, chunks.recv()).await.ok()
        };
        let next = tokio::select! {
            next = next => next,
            () = interrupt.wait() => return Ok(Outcome::Interrupted),
        };
        match next {
            // The input is idle, so send the partial batch.
            None => producer.send(batcher.take()).await?,
            Some(Some(chunk)) => {
                let mut chunk = chunk.context("cannot read the input")?;
                while let Some(batch) = batcher.fill(&mut chunk)? {
                    producer.send(batch).await?;
                    progress.show(producer.progress().stored);
                    if interrupt.is_set() {
                        return Ok(Outcome::Interrupted);
                    }
                }
            }
            Some(None) => break,
        }
    }
    for batch in batcher.finish()? {
        producer.send(batch).await?;
    }
    Ok(Outcome::Done)
}

type Chunks = tokio::sync::mpsc::Receiver<std::io::Result<Bytes>>;

async fn send_samples(
    args: &Args,
    count: u64,
    producer: &mut Producer,
    interrupt: Interrupt,
) -> anyhow::Result<Outcome> {
    let key = args.key();
    let mut batch = Batch::default();
    for n in 1..=count {
        let record = sample::record(n, key.as_ref());
        if !batch.is_empty() && batch.bytes() + record.encoded_len() > args.batch_bytes {
            producer.send(std::mem::take(&mut batch)).await?;
            if interrupt.is_set() {
                return Ok(Outcome::Interrupted);
            }
        }
        batch.push(&record);
    }
    producer.send(batch).await?;
    Ok(Outcome::Done)
}

/// Prints the final counts and the error, if any.
fn report(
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
    } else if matches!(end, Ok(Outcome::Done)) {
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
            failure::report(&error);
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

async fn continuous(args: &Args, client: &Client, mut interrupt: Interrupt) -> anyhow::Result<ExitCode> {
    let (mut appended, mut errors) = (0_u64, 0_u64);
    let mut last_error = None;
    let key = args.key();
    for n in 1_u64.. {
        let record = [sample::record(n, key.as_ref())];
        let produced: Result<u32, Error> = tokio::select! {
            produced = client.produce(&args.topic, &record) => produced,
            () = interrupt.wait() => break,
        };
        match produced {
            Ok(_) => {
                appended += 1;
                let mark = print::Style::Success.on_stdout("✓");
                print::line(&format_args!("{mark} [{n}]  {}", sample::iso_8601(now())))?;
            }
            Err(error) => {
                errors += 1;
                let mark = print::Style::Failure.on_stdout("✗");
                print::line(&format_args!("{mark} [{n}] {error}"))?;
                // Explain an error once, not every second.
                if last_error.replace(error.to_string()) != last_error {
                    failure::report(&error.into());
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(CONTINUOUS_INTERVAL) => {}
            () = interrupt.wait() => break,
        }
    }
    print::line(&format_args!("Stopped. appended={appended} errors={errors}"))?;
    Ok(ExitCode::SUCCESS)
}
