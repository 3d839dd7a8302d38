//! `malachi consume`: polls a topic and prints its records.
//!
//! A position is committed only after all records before it have been written and flushed, so delivery is
//! at-least-once even if the process is killed.

use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use client::backoff::Backoff;
use client::{Client, Error, Fetch, Options, Page, RetryState};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::output::{self, Output};
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, RetryLog};
use crate::interrupt::Interrupt;
use crate::print;

/// Long-poll timeout with `--follow`.
const WAIT_MS: u32 = 5000;
/// How long to retry without `--follow`: enough for an election, or to move to another broker.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(8);
/// Minimum time between commits while records keep arriving. Each commit is a durable write.
const COMMIT_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for leaving the consumer group on exit.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `consume`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Topic to consume from
    #[arg(env = "MALACHI_TOPIC", default_value = "events")]
    topic: String,
    /// Consumer group: resume from its committed position and commit printed records
    #[arg(long)]
    group: Option<String>,
    /// Join --group under this unique name and share the topic's ranges with the other members (without it,
    /// this consumer reads every range)
    #[arg(long)]
    member: Option<String>,
    /// Keep waiting for new records until interrupted
    #[arg(long)]
    follow: bool,
    /// Maximum records per fetch (1 to 1000)
    #[arg(long, default_value_t = types::limits::FETCH_RECORDS_MAX)]
    max: u32,
    /// Exit after this many records
    #[arg(long)]
    limit: Option<u64>,
    /// Start at the earliest record (the default without --group)
    #[arg(long, conflicts_with_all = ["group", "member"])]
    from_beginning: bool,
    /// Start at the first record appended at or after this Unix time in milliseconds
    #[arg(long, value_name = "MS", conflicts_with_all = ["member", "from_beginning"])]
    from_time: Option<u64>,
    /// Start after the latest record and consume only new ones
    #[arg(long, conflicts_with_all = ["member", "from_beginning", "from_time"])]
    from_end: bool,
    #[command(flatten)]
    output: output::FormatArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Args {
    /// The timestamp to seek to before the first fetch, if any.
    fn start_ms(&self) -> Option<u64> {
        if self.from_end { Some(u64::MAX) } else { self.from_time }
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if args.member.is_some() && args.group.is_none() {
        anyhow::bail!(failure::usage("--member requires --group (a member belongs to a consumer group)"));
    }
    let format = args.output.format();
    let mut options = args.connect.options(connect::CONSUMER)?;
    let client = args.connect.open_with(&mut options).await?;
    let mut reader = Reader::new(&args, client, Interrupt::listen(), &options);
    let mut output = Output::new(format, io::stdout().lock());
    let group =
        args.group.as_ref().map_or_else(String::new, |group| format!("  group={}", print::printable(group)));
    let (address, topic) = (args.connect.address(), &args.topic);
    let heading = output.heading(&format_args!("consume  host={address}  topic={topic}{group}"));
    let result = match heading {
        Ok(()) => reader.run(&mut output).await,
        Err(error) => Err(error.into()),
    };
    reader.leave(options).await;
    match result {
        Ok(Outcome::Done) => output.footer(&format_args!("Done. consumed={}", output.written()))?,
        Ok(Outcome::Interrupted) => output.footer(&format_args!("Stopped. consumed={}", output.written()))?,
        Err(error) if output::is_closed_pipe(&error) => {}
        Err(error) => return Err(error),
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    Interrupted,
}

/// State of the fetch and commit loop.
struct Reader<'a> {
    args: &'a Args,
    client: Client,
    interrupt: Interrupt,
    cursor: Option<Bytes>,
    /// The cursor after the last printed record, until it is committed.
    uncommitted: Option<Bytes>,
    committed_at: Instant,
    /// The fetch of the next page, which runs while the current page is printed.
    prefetched: Option<JoinHandle<Result<Page, Error>>>,
    backoff: Backoff,
    retry: RetryState,
    retry_log: RetryLog,
    /// How long to retry during a connection loss or failover.
    reconnect_timeout: Duration,
}

impl<'a> Reader<'a> {
    fn new(args: &'a Args, client: Client, interrupt: Interrupt, options: &Options) -> Self {
        let committed_at = Instant::now();
        Self {
            args,
            client,
            interrupt,
            cursor: None,
            uncommitted: None,
            committed_at,
            prefetched: None,
            backoff: Backoff::new(options.seed),
            retry: RetryState::default(),
            retry_log: RetryLog::default(),
            reconnect_timeout: if args.follow { options.reconnect_timeout } else { FAILOVER_TIMEOUT },
        }
    }

    async fn run(&mut self, output: &mut Output<impl io::Write>) -> anyhow::Result<Outcome> {
        let read = self.read(output).await;
        // Flush and commit the records read so far, even after a failure.
        let flushed = output.flush().map_err(anyhow::Error::from);
        let committed = match flushed {
            Ok(()) => self.commit().await,
            Err(error) => Err(error),
        };
        read.and_then(|end| committed.map(|()| end))
    }

    async fn read(&mut self, output: &mut Output<impl io::Write>) -> anyhow::Result<Outcome> {
        let (mut wait_ms, mut checked_topic) = (0, false);
        let start_ms = self.args.start_ms();
        while let (Some(at_ms), None) = (start_ms, &self.cursor) {
            match self.client.seek_time(&self.args.topic, at_ms).await {
                Ok(cursor) => self.cursor = Some(cursor),
                Err(error) => self.wait_before_retry(error).await?,
            }
        }
        loop {
            let Some(max) = self.next_fetch_size(output.written()) else { return Ok(Outcome::Done) };
            let Some(page) = self.next(max, wait_ms).await? else { return Ok(Outcome::Interrupted) };
            print::data_loss_warning(&self.args.topic, page.lost);
            // An empty page can still advance the cursor past records that belong to other ranges.
            let advanced = self.args.member.is_none() && self.cursor.as_ref() != Some(&page.next_cursor);
            self.cursor = Some(page.next_cursor.clone());
            if page.count == 0 {
                if page.lost > 0 {
                    // Otherwise the group would lag behind a gap at the end of the topic.
                    self.uncommitted = self.args.group.is_some().then_some(page.next_cursor);
                }
                output.flush()?;
                self.commit().await?;
                if !advanced && !std::mem::replace(&mut checked_topic, true) && output.written() == 0 {
                    self.args.connect.warn_if_topic_missing(&self.client, &self.args.topic).await;
                }
                if !advanced && !self.args.follow {
                    return Ok(Outcome::Done);
                }
                if !advanced {
                    // A long poll blocks the connection, so start one only when nothing is left to commit.
                    wait_ms = WAIT_MS;
                    output.idle()?;
                }
                continue;
            }
            wait_ms = 0;
            self.read_ahead(output.written() + u64::from(page.count));
            output.write_page(&page)?;
            self.uncommitted = self.args.group.is_some().then_some(page.next_cursor);
            if self.commit_is_due() {
                output.flush()?;
                self.commit().await?;
            }
            if self.interrupt.is_set() {
                return Ok(Outcome::Interrupted);
            }
        }
    }

    /// The number of records to request, or `None` once `--limit` is reached.
    fn next_fetch_size(&self, written: u64) -> Option<u32> {
        let max = self.args.max.clamp(1, types::limits::FETCH_RECORDS_MAX);
        match self.args.limit {
            None => Some(max),
            Some(limit) => match limit.saturating_sub(written) {
                0 => None,
                remaining => Some(u32::try_from(remaining).unwrap_or(max).min(max)),
            },
        }
    }

    /// A member fetches from the group's committed position, so it must commit after every page.
    fn commit_is_due(&self) -> bool {
        self.args.member.is_some() || self.committed_at.elapsed() >= COMMIT_INTERVAL
    }

    fn read_ahead(&mut self, written: u64) {
        if self.args.member.is_some() {
            return;
        }
        if let Some(max) = self.next_fetch_size(written) {
            let (client, fetch) = (self.client.clone(), self.fetch(max, 0));
            self.prefetched = Some(tokio::spawn(async move { client.read(fetch).await }));
        }
    }

    fn fetch(&self, max: u32, wait_ms: u32) -> Fetch {
        let string = |text: &Option<String>| text.clone().map(Bytes::from);
        Fetch {
            topic: Some(Bytes::copy_from_slice(self.args.topic.as_bytes())),
            cursor: self.cursor.clone(),
            group: string(&self.args.group),
            member: string(&self.args.member),
            max,
            wait_ms,
        }
    }

    /// Fetches the next page. Returns `None` on Ctrl-C.
    async fn next(&mut self, max: u32, wait_ms: u32) -> anyhow::Result<Option<Page>> {
        loop {
            let prefetched = self.prefetched.take();
            let fetching = async {
                match prefetched {
                    Some(page) => page.await.unwrap_or(Err(Error::Closed)),
                    None => self.client.read(self.fetch(max, wait_ms)).await,
                }
            };
            let mut interrupt = self.interrupt.clone();
            let page = tokio::select! {
                page = fetching => page,
                () = interrupt.wait() => return Ok(None),
            };
            match page {
                Ok(page) => {
                    self.backoff.reset();
                    self.retry.reset();
                    return Ok(Some(page));
                }
                Err(error) => self.wait_before_retry(error).await?,
            }
        }
    }

    /// Commits the printed records. The caller must flush the output first.
    async fn commit(&mut self) -> anyhow::Result<()> {
        let args = self.args;
        let (Some(cursor), Some(group)) = (self.uncommitted.clone(), &args.group) else { return Ok(()) };
        loop {
            match self.client.commit(&self.args.topic, group.as_bytes(), cursor.clone()).await {
                Ok(()) => break,
                Err(error) => {
                    if let Err(error) = self.wait_before_retry(error).await {
                        self.uncommitted = None;
                        return Err(error).context("cannot commit");
                    }
                }
            }
        }
        self.backoff.reset();
        self.retry.reset();
        self.uncommitted = None;
        self.committed_at = Instant::now();
        Ok(())
    }

    /// Sleeps before retrying a transient error. Returns any other error.
    async fn wait_before_retry(&mut self, error: Error) -> anyhow::Result<()> {
        let reconnect_timeout = if self.interrupt.is_set() { Duration::ZERO } else { self.reconnect_timeout };
        let Some(delay) = self.retry.retry_delay(&error, reconnect_timeout, &mut self.backoff) else {
            return Err(error.into());
        };
        self.retry_log.record(&error);
        sleep(delay).await;
        Ok(())
    }

    /// Leaves the consumer group when running as a member. On failure, the membership times out instead.
    async fn leave(self, options: Options) {
        let (Some(group), Some(member)) = (&self.args.group, &self.args.member) else { return };
        // Use a new connection, because a long poll may still be blocking the existing one.
        drop(self.client);
        let leave = async {
            let client = Client::connect_with(options).await.ok()?;
            client.leave_group(&self.args.topic, group.as_bytes(), member.as_bytes()).await.ok()
        };
        let _ = timeout(LEAVE_TIMEOUT, leave).await;
    }
}
