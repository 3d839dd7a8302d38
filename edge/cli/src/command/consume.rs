//! `malachi consume`: prints a topic's records, or a selection of them.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use anyhow::bail;
use client::Selection;
use views::partition::Place;

use super::reading::{ReadArgs, Reading};
use crate::connect::ConnectArgs;
use crate::{failure, units};

/// Arguments of `consume`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    read: ReadArgs,
    /// Keep waiting for new records, and reconnect for as long as it takes
    #[arg(long, short)]
    follow: bool,
    /// Print only the record with this id
    #[arg(long, value_name = "ID")]
    #[arg(conflicts_with_all = ["follow", "group", "limit", "from_beginning", "from_end", "from_id", "SelectArgs"])]
    #[arg(conflicts_with = "exec")]
    id: Option<String>,
    /// Print only the record that a Kafka client has at this partition and offset, or say why there is none
    #[arg(long, value_name = "PARTITION:OFFSET", value_parser = super::partitions::parse_place)]
    #[arg(conflicts_with_all = ["follow", "group", "limit", "from_beginning", "from_end", "from_id", "SelectArgs"])]
    #[arg(conflicts_with_all = ["exec", "id"])]
    at: Option<Place>,
    #[command(flatten)]
    select: SelectArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, clap::Args)]
#[group(conflicts_with_all = ["batch_records", "from_id"])]
struct SelectArgs {
    /// Start with the newest N records of the whole topic, oldest first. Counts only those that match --key,
    /// --since and --until
    #[arg(long, alias = "tail", value_name = "N", conflicts_with_all = ["from_beginning", "from_end"])]
    last: Option<u64>,
    /// Only records with exactly this key. Reads only the ranges that can hold it
    #[arg(long, short)]
    key: Option<OsString>,
    /// Only records in this partition of a fixed topic
    #[arg(long, value_name = "N", conflicts_with = "group")]
    partition: Option<u32>,
    /// Start at this offset of --partition, or at the next record if the offset has none
    #[arg(long, value_name = "OFFSET", requires = "partition")]
    #[arg(conflicts_with_all = ["from_beginning", "from_end", "group"])]
    offset: Option<u64>,
    /// Only records appended at or after this time: a duration ago (10m) or RFC 3339 (2026-01-31T08:00:00Z)
    #[arg(long, alias = "from-time", value_name = "TIME", value_parser = units::parse_time)]
    #[arg(allow_hyphen_values = true, conflicts_with_all = ["from_beginning", "from_end"])]
    since: Option<u64>,
    /// Only records appended before this time, written like --since. With --follow, exit at that time
    #[arg(long, value_name = "TIME", value_parser = units::parse_time, allow_hyphen_values = true)]
    until: Option<u64>,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { read, follow, id, at, select, connect } = args;
    let SelectArgs { last, key, partition, offset, since, until } = select;
    let needs_scan =
        last.is_some() || key.is_some() || partition.is_some() || since.is_some() || until.is_some();
    if read.group.is_some() && needs_scan {
        bail!(failure::usage(
            "--group cannot be combined with --last, --key, --since or --until, because the group would \
             commit records that were not printed; to move a group, use `malachi group reset`"
        ));
    }
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        bail!(failure::usage("--since is later than --until (a duration counts back from now)"));
    }
    let reading = Reading::open("consume", &read, &connect, follow).await?;
    if let Some(id) = id {
        return reading.print_record(&id).await;
    }
    if let Some(place) = at {
        return reading.print_record_at(place).await;
    }
    if let Some(partition) = partition {
        reading.check_position(partition, offset).await?;
    }
    if needs_scan {
        let key = key.map(|key| key.into_vec().into());
        let last = last.or(read.from_end.then_some(0));
        let selection = Selection { key, partition, offset, since_ms: since, until_ms: until, last, follow };
        let consumer = reading.consumer().select(selection);
        return reading.consume(consumer).await;
    }
    let consumer = reading.consumer().follow(follow);
    reading.consume(consumer).await
}
