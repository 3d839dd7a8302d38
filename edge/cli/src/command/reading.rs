//! What `consume` and `subscribe` share: their common flags, and the loop that prints records and events.
//!
//! A record is committed only after it has been written and flushed, so delivery is at-least-once even if the
//! process is killed. If the output is a [`Pipe`], its reader must also have gone on to later records, and have kept
//! the pipe open. With `--exec`, the command must have succeeded.

use std::io::StdoutLock;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::builder::NonEmptyStringValueParser;
use client::{Client, CommitMode, Error, Event, Page, Start, StreamConsumer, StreamConsumerBuilder};
use serde_json::json;
use views::partition::Place;

use super::decoding::Decoding;
use super::output::{self, Output};
use super::partitions::{self, Kinds};
use super::pipe::Pipe;
use crate::connect::schema_registry::{RegistryArgs, SchemaRegistry};
use crate::connect::{self, ConnectArgs};
use crate::interrupt::{self, Interrupt};
use crate::{failure, print, units};

/// How long a signal waits for the reader of a pipe to finish.
const PIPE_GRACE: Duration = Duration::from_secs(1);
/// After records, the broker sends more or reports the end. A shorter delay does not mean that the topic is idle.
const NEXT_EVENT_WAIT: Duration = Duration::from_secs(10);

/// Arguments of both commands.
#[derive(Debug, clap::Args)]
pub(super) struct ReadArgs {
    /// Topic to read, or comma-separated topics and prefix patterns: `orders,logs.*`
    #[arg(env = "MALACHI_TOPIC", default_value = "events")]
    topic: String,
    /// Join this consumer group: share the topic's ranges with its other members, resume from its committed
    /// position, and commit printed records. If a pipe's reader exits early, the group gets its latest records
    /// again. Only --exec also notices a failure after the last record (default: no group, and nothing is committed)
    #[arg(long, short, short_alias = 'G', value_parser = NonEmptyStringValueParser::new())]
    pub(super) group: Option<String>,
    /// Name of this member within --group. A later process with the same name makes this one exit (default:
    /// generated from the host name and process ID)
    #[arg(long)]
    member: Option<String>,
    /// Give up this member's ranges if the output accepts no record for this long, and rejoin when it does
    /// (default: 5m)
    #[arg(long, value_name = "DURATION", requires = "group", value_parser = units::parse_duration)]
    processing_timeout: Option<std::time::Duration>,
    /// Run this shell command for each record, one at a time, instead of printing. It gets the exact value, or the
    /// line of --format, on standard input, and the variables `RECORD_ID` and `RECORD_TOPIC`. A record is committed
    /// only once the command exits with status 0; any other status stops the consumer
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    exec: Option<String>,
    /// Exit after printing this many records
    #[arg(long, short = 'n', short_alias = 'c', aliases = ["num", "count", "max-messages"], value_name = "N")]
    limit: Option<u64>,
    /// Most records that the broker sends at a time, 1 to 1000 (default: 1000). To stop after N records, use
    /// --limit
    #[arg(long, alias = "max", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    batch_records: Option<u32>,
    /// Start at the earliest record, unless --group has a committed position (the default)
    #[arg(long)]
    from_beginning: bool,
    /// Start after the latest record, unless --group has a committed position
    #[arg(long, alias = "new", conflicts_with = "from_beginning")]
    pub(super) from_end: bool,
    /// Start at the record with this id, unless --group has a committed position. The keys of other ranges start at
    /// its append time
    #[arg(long, value_name = "ID", conflicts_with_all = ["from_beginning", "from_end"])]
    from_id: Option<String>,
    /// Stop and fail at unread records that retention has removed or that are lost. By default the command warns
    /// and goes on, and fails in the end only after a loss that `topic accept-loss` has not accepted
    #[arg(long)]
    fail_on_loss: bool,
    #[command(flatten)]
    output: output::FormatArgs,
    /// Print Avro, Protobuf and JSON Schema keys and values as JSON. The JSON formats also keep the raw bytes
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    registry: Box<RegistryArgs>,
}

impl ReadArgs {
    /// `saved` is the registry of the profile.
    fn decoding(
        &self,
        saved: Option<SchemaRegistry>,
        connect: &ConnectArgs,
    ) -> anyhow::Result<Option<Box<Decoding>>> {
        if !self.decode {
            anyhow::ensure!(!self.registry.is_given(), failure::usage("--schema-registry needs --decode"));
            return Ok(None);
        }
        let registry = self.registry.over(saved, connect.typed_profile().is_none())?;
        let registry = registry.ok_or_else(|| failure::usage("--decode needs --schema-registry"))?;
        Ok(Some(Box::new(Decoding::start(registry.client()?, &self.topic)?)))
    }
}

/// A running `consume` or `subscribe`.
pub(super) struct Reading<'a> {
    args: &'a ReadArgs,
    client: Client,
    output: Output<StdoutLock<'static>>,
    /// Set for a member that prints to a pipe.
    pipe: Option<Pipe>,
    kinds: Kinds,
    decoding: Option<Box<Decoding>>,
    /// Set while received records wait to be printed. If a signal arrives then, they must not be committed.
    has_unprinted: bool,
    /// The first topic in which the reader has passed a loss that no operator has accepted.
    damaged_topic: Option<String>,
}

enum Outcome {
    Done,
    Stopped,
}

impl<'a> Reading<'a> {
    /// Connects, and prints the heading of `command`.
    pub(super) async fn open(
        command: &str,
        args: &'a ReadArgs,
        connect: &ConnectArgs,
        follows: bool,
    ) -> anyhow::Result<Self> {
        if args.member.is_some() && args.group.is_none() {
            anyhow::bail!(failure::usage("--member requires --group (a member belongs to a consumer group)"));
        }
        let mut output = args.output.open()?;
        let settings = connect.settings(connect::CONSUMER)?;
        let decoding = args.decoding(settings.schema_registry.clone(), connect)?;
        let client = Box::pin(connect.open_with(&mut settings.options(connect::CONSUMER)?)).await?;
        let group = args.group.as_ref().map(|group| format!("  group={group}")).unwrap_or_default();
        let heading = format!(
            "{command}  host={}  topic={}{group}",
            crate::failure::brokers().unwrap_or_default(),
            args.topic
        );
        output.caption(&print::printable(&heading))?;
        let pipe = Pipe::of_stdout(follows).filter(|_| args.group.is_some() && args.exec.is_none());
        Ok(Self {
            args,
            client,
            output,
            pipe,
            kinds: Kinds::default(),
            decoding,
            has_unprinted: false,
            damaged_topic: None,
        })
    }

    /// A consumer with the common flags applied.
    pub(super) fn consumer(&self) -> StreamConsumerBuilder {
        let args = self.args;
        let start = if args.from_end { Start::End } else { Start::Beginning };
        let mut builder = (self.client.stream_consumer(&args.topic))
            .start(args.from_id.clone().map_or(start, Start::Record))
            .commit_mode(if self.pipe.is_some() { CommitMode::Manual } else { CommitMode::Auto })
            .max(args.batch_records.unwrap_or(types::limits::FETCH_RECORDS_MAX))
            .fail_on_loss(args.fail_on_loss);
        if let Some(group) = &args.group {
            builder = builder.group(group.clone());
        }
        if let Some(member) = &args.member {
            builder = builder.member(member.clone());
        }
        if let Some(timeout) = args.processing_timeout {
            builder = builder.processing_timeout(timeout);
        }
        if let Some(limit) = args.limit {
            builder = builder.limit(limit);
        }
        builder
    }

    pub(super) async fn print_record(self, id: &str) -> anyhow::Result<ExitCode> {
        let page = self.client.fetch_id(&self.args.topic, id).await?;
        self.print_only(&page).await
    }

    pub(super) async fn print_record_at(self, place: Place) -> anyhow::Result<ExitCode> {
        let page = partitions::fetch(&self.client, &self.args.topic, place).await?;
        self.print_only(&page).await
    }

    pub(super) async fn check_position(&self, partition: u32, offset: Option<u64>) -> anyhow::Result<()> {
        partitions::check_position(&self.client, &self.args.topic, partition, offset).await
    }

    async fn print_only(mut self, page: &Page) -> anyhow::Result<ExitCode> {
        let args = self.args;
        self.learn_kind(&args.topic, page).await;
        let outcome =
            self.output.write(page, None, self.decoding.as_deref_mut()).await.map(|()| Outcome::Done);
        self.finish(outcome)
    }

    /// Tells the output whether the records of `page` have offsets, if its format shows them.
    async fn learn_kind(&mut self, topic: &str, page: &Page) {
        if self.output.shows_offsets() {
            self.output.partition_count = self.kinds.partition_count(&self.client, topic, page).await;
        }
    }

    /// Prints everything that the consumer delivers, then commits and leaves its group.
    pub(super) async fn consume(mut self, builder: StreamConsumerBuilder) -> anyhow::Result<ExitCode> {
        let mut consumer = builder.open().await?;
        let mut outcome = until_stopped(self.print_events(&mut consumer)).await;
        if let (Some(pipe), Ok(Outcome::Stopped)) = (&mut self.pipe, &outcome) {
            // The signal can fall between the reader's last read and the next poll.
            outcome = pipe.poll_taken(&consumer).map(|_| Outcome::Stopped).map_err(Into::into);
        }
        // After an error, the last records may not have been printed.
        let is_processed =
            self.args.group.is_some() && !self.has_unprinted && self.is_all_processed(&outcome).await;
        match &mut self.pipe {
            Some(pipe) if is_processed => pipe.commit_processed(&consumer),
            Some(pipe) => pipe.commit_if_reader_survives(&consumer).await,
            None => {}
        }
        if is_processed && self.pipe.as_ref().is_none_or(|pipe| pipe.uncommitted() == 0) {
            match consumer.commit().await {
                Ok(()) => {}
                Err(Error::AssignmentLost) => {
                    report(&self.client, &self.args.topic, &Event::AssignmentLost).await
                }
                Err(error) => outcome = Err(error).context("cannot commit"),
            }
        }
        let is_at_end =
            matches!(outcome, Ok(Outcome::Done)) && self.args.limit.is_none() && !consumer.has_many_topics();
        // Nothing depends on this any more: the broker also removes a member whose connection closes.
        let _ = consumer.close().await;
        self.report_pipe_commits();
        if is_at_end {
            super::transaction::note_withheld(&self.client, &self.args.topic).await;
        }
        self.finish(outcome)
    }

    /// A reader that is still running can fail after this process has exited, so it gets a warning too.
    fn report_pipe_commits(&self) {
        let (Some(pipe), Some(group)) = (&self.pipe, &self.args.group) else { return };
        let is_closed = output::is_closed();
        if is_closed && let count @ 1.. = pipe.uncommitted() {
            let message = format!(
                "the pipe was closed, so the last {count} record(s) that the reader took are not committed"
            );
            warn("pipe_uncommitted", &self.args.topic, &message);
        }
        let Some(message) = pipe.warning(&print::printable(group)) else { return };
        if is_closed {
            warn("pipe_closed", &self.args.topic, &format!("the pipe was closed. {message}"));
        } else {
            warn(
                "pipe_unconfirmed",
                &self.args.topic,
                &format!("the output's reader is still running. {message}"),
            );
        }
    }

    async fn is_all_processed(&mut self, outcome: &anyhow::Result<Outcome>) -> bool {
        match (&mut self.pipe, outcome) {
            (Some(pipe), Ok(Outcome::Stopped)) if pipe.has_unread() => false,
            (Some(pipe), Ok(Outcome::Stopped)) => tokio::select! {
                biased;
                _ = output::closed() => false,
                lingered = tokio::time::timeout(PIPE_GRACE, pipe.linger()) => lingered.is_ok(),
            },
            _ => outcome.is_ok(),
        }
    }

    /// Asking for an event lets the consumer commit the previous ones, unless the reader of a pipe decides that.
    async fn next_event(
        &mut self,
        consumer: &mut StreamConsumer,
        follows_records: bool,
    ) -> Option<Result<Event, Error>> {
        let Some(pipe) = &mut self.pipe else {
            return consumer.next_up_to(if self.args.exec.is_some() { 1 } else { u32::MAX }).await;
        };
        if follows_records
            && let Ok(event) =
                tokio::time::timeout(NEXT_EVENT_WAIT, consumer.next_up_to(pipe.chunk_records())).await
        {
            return event;
        }
        tokio::select! {
            biased;
            event = consumer.next_up_to(pipe.chunk_records()) => return event,
            () = pipe.outlast_holds() => commit_all(pipe, consumer),
        }
        consumer.next_up_to(pipe.chunk_records()).await
    }

    async fn print_events(&mut self, consumer: &mut StreamConsumer) -> anyhow::Result<()> {
        let mut follows_records = false;
        while let Some(event) = self.next_event(consumer, follows_records).await {
            follows_records = matches!(event, Ok(Event::Records(_)));
            // The next owner of a range waits for the commit.
            if let (Err(_) | Ok(Event::Assigned { .. }), Some(pipe)) = (&event, &mut self.pipe) {
                pipe.linger().await;
                commit_all(pipe, consumer);
            }
            let topic = consumer.has_many_topics().then(|| consumer.topic());
            let event = match topic {
                Some(topic) => event.with_context(|| format!("topic {topic}"))?,
                None => event?,
            };
            if let Event::Records(records) = &event {
                self.has_unprinted = true;
                self.learn_kind(consumer.topic(), records.page()).await;
            }
            match (event, &self.args.exec) {
                (Event::Records(record), Some(command)) => {
                    let decoding = self.decoding.as_deref_mut();
                    let input = self
                        .args
                        .output
                        .render(&record, topic, self.output.partition_count, decoding)
                        .await?;
                    super::exec::run(command, &record, &input)?;
                    self.output.count_handled();
                    self.has_unprinted = false;
                }
                (Event::Records(records), None) => {
                    let started = Instant::now();
                    self.output.write(records.page(), topic, self.decoding.as_deref_mut()).await?;
                    self.has_unprinted = false;
                    if let Some(pipe) = &mut self.pipe {
                        pipe.deliver(records, started, consumer).await?;
                    }
                }
                (Event::CaughtUp, _) => {}
                (event, _) => {
                    report(&self.client, consumer.topic(), &event).await;
                    self.note_loss(consumer.topic(), &event).await;
                }
            }
            // Notice a signal even if the next event is ready.
            tokio::task::yield_now().await;
        }
        if let Some(pipe) = &mut self.pipe {
            pipe.linger().await;
        }
        Ok(())
    }

    /// A loss counts as accepted only if the broker says that the topic has no other kind.
    async fn note_loss(&mut self, topic: &str, event: &Event) {
        if self.damaged_topic.is_none()
            && matches!(event, Event::Lost(loss) if loss.cause == client::LossCause::Damage)
            && !self.client.list_gaps(topic).await.is_ok_and(|gaps| gaps.is_empty())
        {
            self.damaged_topic = Some(topic.to_owned());
        }
    }

    fn finish(mut self, outcome: anyhow::Result<Outcome>) -> anyhow::Result<ExitCode> {
        let count = self.output.written();
        match outcome {
            Ok(Outcome::Done) => self.output.caption(&format!("Done. consumed={count}"))?,
            Ok(Outcome::Stopped) => self.output.caption(&format!("Stopped. consumed={count}"))?,
            Err(error) if output::is_closed_pipe(&error) => {}
            Err(error) => return Err(error),
        }
        if let Some(topic) = &self.damaged_topic {
            let cause = format!("topic {topic} has lost records, which the output lacks");
            return Err(failure::error(client::Reason::DataLoss, cause));
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Also commits the losses that were reported after the last records.
fn commit_all(pipe: &mut Pipe, consumer: &StreamConsumer) {
    pipe.commit_processed(consumer);
    if pipe.uncommitted() == 0 {
        drop(consumer.commit());
    }
}

/// Runs `printing` until it ends, a signal arrives or nobody reads standard output any more.
async fn until_stopped(printing: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<Outcome> {
    let mut interrupt = Interrupt::listen()?;
    let mut watchdog = interrupt.clone();
    // Neither a full pipe nor an unreachable broker may keep the process from stopping.
    tokio::spawn(async move {
        watchdog.wait().await;
        tokio::time::sleep(interrupt::GRACE).await;
        print::note(&"Stopped without finishing. A group will receive its uncommitted records again.");
        std::process::exit(1);
    });
    tokio::select! {
        biased;
        () = interrupt.wait() => Ok(Outcome::Stopped),
        error = output::closed() => Err(error.into()),
        printed = printing => printed.map(|()| Outcome::Done),
    }
}

/// Prints a warning on standard error. `kind` names it in JSON.
pub(super) fn warn(kind: &str, topic: &str, message: &str) {
    if failure::reports_json() {
        return print::note(&json!({ "event": { "kind": kind, "topic": topic, "message": message } }));
    }
    print::note(&format_args!("warning: topic {topic}: {message}"));
}

/// Prints an event on standard error.
async fn report(client: &Client, topic: &str, event: &Event) {
    let terms = match event {
        Event::Assigned { .. } | Event::WaitingForHandOver | Event::MoreMembersThanRanges { .. } => {
            partitions::terms_of(client, topic).await
        }
        _ => types::Terms::ELASTIC,
    };
    let message = event.display(terms).to_string();
    if failure::reports_json() {
        let mut fields = json!({ "kind": event.kind(), "topic": topic, "message": message });
        if let Event::Lost(loss) = event {
            fields["records"] = loss.count.into();
        }
        return print::note(&json!({ "event": fields }));
    }
    let label = match event {
        Event::Assigned { .. } | Event::Reconnected | Event::WaitingForTopic => "note",
        _ => "warning",
    };
    let mut line = format!("{label}: topic {topic}: {message}");
    if let Event::MoreMembersThanRanges { members, .. } = event {
        line += &format!(" (`malachi topic alter {topic} --{}s {members}`)", terms.range);
    }
    print::note(&print::printable(&line));
}
