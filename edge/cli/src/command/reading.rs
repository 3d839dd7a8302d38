//! What `consume` and `subscribe` share: their common flags, and the loop that prints records and events.
//!
//! A record is committed only after it has been written and flushed, so delivery is at-least-once even if the
//! process is killed.

use std::io::StdoutLock;
use std::process::ExitCode;

use anyhow::Context;
use clap::builder::NonEmptyStringValueParser;
use client::{Client, Error, Event, Start, StreamConsumer, StreamConsumerBuilder};
use serde_json::json;

use super::output::{self, Output};
use crate::connect::{self, ConnectArgs};
use crate::interrupt::{self, Interrupt};
use crate::{failure, print};

/// Arguments of both commands.
#[derive(Debug, clap::Args)]
pub(super) struct ReadArgs {
    /// Topic to read, or comma-separated topics and prefix patterns: `orders,logs.*`
    #[arg(env = "MALACHI_TOPIC", default_value = "events")]
    topic: String,
    /// Join this consumer group: share the topic's ranges with its other members, resume from its committed
    /// position, and commit printed records (default: no group, and nothing is committed)
    #[arg(long, short, short_alias = 'G', value_parser = NonEmptyStringValueParser::new())]
    pub(super) group: Option<String>,
    /// Name of this member, unique within --group (default: generated from the host name and process ID)
    #[arg(long)]
    member: Option<String>,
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
    /// Fail, instead of warning and going on, if unread records were removed by retention or are damaged
    #[arg(long)]
    fail_on_loss: bool,
    #[command(flatten)]
    output: output::FormatArgs,
}

/// A running `consume` or `subscribe`.
pub(super) struct Reading<'a> {
    args: &'a ReadArgs,
    client: Client,
    output: Output<StdoutLock<'static>>,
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
    ) -> anyhow::Result<Self> {
        if args.member.is_some() && args.group.is_none() {
            anyhow::bail!(failure::usage("--member requires --group (a member belongs to a consumer group)"));
        }
        let mut output = args.output.open()?;
        let client = connect.open(connect::CONSUMER).await?;
        let group = args.group.as_ref().map(|group| format!("  group={group}")).unwrap_or_default();
        let heading = format!(
            "{command}  host={}  topic={}{group}",
            crate::failure::brokers().unwrap_or_default(),
            args.topic
        );
        output.caption(&print::printable(&heading))?;
        Ok(Self { args, client, output })
    }

    /// A consumer with the common flags applied.
    pub(super) fn consumer(&self) -> StreamConsumerBuilder {
        let args = self.args;
        let mut builder = (self.client.stream_consumer(&args.topic))
            .start(if args.from_end { Start::End } else { Start::Beginning })
            .max(args.batch_records.unwrap_or(types::limits::FETCH_RECORDS_MAX))
            .fail_on_loss(args.fail_on_loss);
        if let Some(group) = &args.group {
            builder = builder.group(group.clone());
        }
        if let Some(member) = &args.member {
            builder = builder.member(member.clone());
        }
        if let Some(limit) = args.limit {
            builder = builder.limit(limit);
        }
        builder
    }

    /// Prints everything that the consumer delivers, then commits and leaves its group.
    pub(super) async fn consume(mut self, builder: StreamConsumerBuilder) -> anyhow::Result<ExitCode> {
        let mut consumer = builder.open().await?;
        let mut outcome = until_stopped(self.print_events(&mut consumer)).await;
        // After an error, the last records may not have been printed.
        if outcome.is_ok() && self.args.group.is_some() {
            match consumer.commit().await {
                Ok(()) => {}
                Err(Error::AssignmentLost) => report(&self.args.topic, &Event::AssignmentLost),
                Err(error) => outcome = Err(error).context("cannot commit"),
            }
        }
        // Nothing depends on this any more: the broker also removes a member whose connection closes.
        let _ = consumer.close().await;
        self.finish(outcome)
    }

    async fn print_events(&mut self, consumer: &mut StreamConsumer) -> anyhow::Result<()> {
        // Asking for an event lets the consumer commit the previous ones.
        while let Some(event) = consumer.next().await {
            let topic = consumer.has_many_topics().then(|| consumer.topic());
            let event = match topic {
                Some(topic) => event.with_context(|| format!("topic {topic}"))?,
                None => event?,
            };
            match event {
                Event::Records(records) => self.output.write_page(records.page(), topic)?,
                Event::CaughtUp => {}
                event => report(consumer.topic(), &event),
            }
            // Notice a signal even if the next event is ready.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn finish(mut self, outcome: anyhow::Result<Outcome>) -> anyhow::Result<ExitCode> {
        let count = self.output.written();
        match outcome {
            Ok(Outcome::Done) => self.output.caption(&format!("Done. consumed={count}"))?,
            Ok(Outcome::Stopped) => self.output.caption(&format!("Stopped. consumed={count}"))?,
            Err(error) if output::is_closed_pipe(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(ExitCode::SUCCESS)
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

/// Prints an event on standard error.
fn report(topic: &str, event: &Event) {
    if failure::reports_json() {
        let mut fields = json!({ "kind": event.kind(), "topic": topic, "message": event.to_string() });
        if let Event::Lost(loss) = event {
            fields["records"] = loss.count.into();
        }
        return print::note(&json!({ "event": fields }));
    }
    let label = match event {
        Event::Assigned { .. } | Event::Reconnected | Event::WaitingForTopic => "note",
        _ => "warning",
    };
    let mut line = format!("{label}: topic {topic}: {event}");
    if let Event::MoreMembersThanRanges { members, .. } = event {
        line += &format!(" (`malachi topic alter {topic} --ranges {members}`)");
    }
    print::note(&print::printable(&line));
}
