//! `malachi subscribe`: follows a topic, with control over a group member's push stream.

use std::process::ExitCode;
use std::time::Duration;

use super::reading::{ReadArgs, Reading};
use crate::connect::ConnectArgs;
use crate::units;

/// Arguments of `subscribe`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    read: ReadArgs,
    /// Most records that the broker pushes ahead of the printed ones, 1 to 10000 (default: 4000)
    #[arg(long, value_name = "N", requires = "group", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    window: Option<u32>,
    /// Time between the member's heartbeats. Keep it well below the broker's session timeout (default: 1s)
    #[arg(long, value_name = "DURATION", requires = "group", value_parser = units::parse_duration)]
    heartbeat: Option<Duration>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let reading = Reading::open("subscribe", &args.read, &args.connect, true).await?;
    let mut consumer = reading.consumer().window(args.window.unwrap_or(0));
    if let Some(heartbeat) = args.heartbeat {
        consumer = consumer.heartbeat(heartbeat);
    }
    reading.consume(consumer).await
}
