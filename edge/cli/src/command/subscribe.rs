//! `malachi subscribe`: prints records from a push stream.
//!
//! A push is acknowledged, and thereby committed, only after its records have been written and flushed, so
//! delivery is at-least-once.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use client::Subscription;

use super::output::{self, Output};
use crate::connect::{self, ConnectArgs};
use crate::failure::RetryLog;
use crate::interrupt::Interrupt;
use crate::print;

/// Arguments of `subscribe`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Topic to subscribe to
    #[arg(env = "MALACHI_TOPIC", default_value = "events")]
    topic: String,
    /// Consumer group: resume from its committed position and commit printed records
    #[arg(long, default_value = "stream")]
    group: String,
    /// Join --group under this unique name and share the topic's ranges with the other members (without it,
    /// this consumer receives every range)
    #[arg(long)]
    member: Option<String>,
    /// Maximum unacknowledged records (1 to 10000; 0 uses the default)
    #[arg(long, default_value_t = 100)]
    window: u32,
    /// Maximum records per push (1 to 1000; 0 uses the default)
    #[arg(long, default_value_t = 100)]
    max: u32,
    /// Heartbeat interval of an idle group member, in milliseconds (0 uses the default)
    #[arg(long, value_name = "MS", default_value_t = 10_000)]
    heartbeat: u64,
    /// Exit after receiving at least this many records
    #[arg(long)]
    limit: Option<u64>,
    #[command(flatten)]
    output: output::FormatArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let client = args.connect.open(connect::CONSUMER).await?;
    args.connect.warn_if_topic_missing(&client, &args.topic).await;
    let interrupt = Interrupt::listen();
    let heartbeat = Duration::from_millis(if args.heartbeat == 0 { 10_000 } else { args.heartbeat });
    let builder = client.subscription(&args.topic, args.group.as_bytes());
    let mut builder = builder.window(args.window).max(args.max).heartbeat(heartbeat);
    if let Some(member) = &args.member {
        builder = builder.member(member.clone());
    }
    let mut output = Output::new(args.output.format(), io::stdout().lock());
    let mut subscription = builder.open_with(RetryLog::hook());
    let result = receive(&args, &mut subscription, &mut output, interrupt).await;
    // Closing also leaves the group and waits for the broker to receive the last acknowledgement.
    subscription.close().await;
    match result {
        Ok(Outcome::Done) => output.footer(&format_args!("Done. received={}", output.written()))?,
        Ok(Outcome::Interrupted) => output.footer(&format_args!("Stopped. received={}", output.written()))?,
        Err(error) if output::is_closed_pipe(&error) => {}
        Err(error) => return Err(error),
    }
    Ok(ExitCode::SUCCESS)
}

enum Outcome {
    Done,
    Interrupted,
}

async fn receive(
    args: &Args,
    subscription: &mut Subscription,
    output: &mut Output<impl Write>,
    mut interrupt: Interrupt,
) -> anyhow::Result<Outcome> {
    let member = args
        .member
        .as_ref()
        .map_or_else(String::new, |member| format!("  member={}", print::printable(member)));
    let (address, Args { topic, group, .. }) = (args.connect.address(), args);
    let group = print::printable(group);
    output.heading(&format_args!("subscribe  host={address}  topic={topic}  group={group}{member}"))?;
    loop {
        let push = tokio::select! {
            push = subscription.next() => push?,
            () = interrupt.wait() => return Ok(Outcome::Interrupted),
        };
        print::data_loss_warning(topic, push.lost);
        output.write_page(&push)?;
        output.flush()?;
        subscription.ack().await?;
        if args.limit.is_some_and(|limit| output.written() >= limit) {
            return Ok(Outcome::Done);
        }
        if interrupt.is_set() {
            return Ok(Outcome::Interrupted);
        }
    }
}
