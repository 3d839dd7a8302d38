//! `malachi range`: lists, splits and merges the ranges of a topic's keyspace.

use std::io::IsTerminal;
use std::process::ExitCode;

use client::RangeState;
use types::collections::SharedSort;
use views::cluster::Node;
use views::topic::{Range, RangeSplit, RangesMerged, TopicKind, TopicSetup};

use super::consent::Consent;
use crate::connect::{self, ConnectArgs};
use crate::print::{self, Table};
use crate::source::Remote;

const KAFKA_NOTE: &str = "Note: a split can add a Kafka partition. Consumer groups follow it. Restart Kafka \
    readers that assign their own partitions (kcat -C), or they miss the moved keys. Kafka producers cannot \
    write to a topic that has split.";

/// Subcommands of `range`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List a topic's ranges, or the sizes of a fixed topic's partitions
    #[command(visible_alias = "ls")]
    List(List),
    /// Split a range into two halves (existing records are not moved)
    ///
    /// The first split of a topic asks, because Kafka producers can never write to it afterwards.
    Split(Split),
    /// Merge two adjacent ranges that could result from one split
    Merge(Merge),
}

/// Arguments of `range list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Topic name
    topic: String,
    /// Include ranges that have been split or merged
    #[arg(long)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `range split`.
#[derive(Debug, clap::Args)]
pub(crate) struct Split {
    /// Topic name
    topic: String,
    /// ID of the range to split, as shown by `malachi range list`
    #[arg(required_unless_present = "key")]
    range: Option<u64>,
    /// Split the range that owns this key; run the command repeatedly to isolate a hot key
    #[arg(long, conflicts_with = "range")]
    key: Option<String>,
    /// Split even if the topic is pinned. A reader that stores its own offsets then rereads the moved keys
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `range merge`.
#[derive(Debug, clap::Args)]
pub(crate) struct Merge {
    /// Topic name
    topic: String,
    /// ID of the first range
    range: u64,
    /// ID of the second range
    other_range: u64,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(args) => list(args).await,
        Command::Split(args) => split(args).await,
        Command::Merge(args) => merge(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn list(args: List) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let (_, mut ranges) = client.topic(&args.topic).await?;
    ranges.retain(|range| args.all || range.state != RangeState::Replaced);
    let mut ranges = Range::gather(&mut Remote(&client), &args.topic, &ranges).await;
    // Keyspace order is more useful than id order, which only reflects creation time.
    ranges.shared_sort_by_key(|range| (range.key_start, range.range));
    if args.json {
        return Ok(print::json(&ranges)?);
    }
    let setup = TopicSetup::from(client.describe_setup(&args.topic).await?);
    let is_fixed = setup.kind == TopicKind::Fixed;
    let unit = if is_fixed { "PARTITION" } else { "RANGE" };
    let counted = if setup.is_compacted() { "OFFSETS" } else { "RECORDS" };
    let headings = [unit, "STATE", "KEY START", "KEY END", "PARENTS", "SEGMENTS", counted, "SIZE"];
    let mut table = Table::new(&headings);
    for range in &ranges {
        let parents: Vec<String> = range.parents.iter().map(u64::to_string).collect();
        table.row(vec![
            range.range.to_string(),
            range.state.name().to_owned(),
            range.key_start.to_string(),
            range.key_end.to_string(),
            parents.join(","),
            range.segments.to_string(),
            range.records.to_string(),
            crate::units::size_cell(range.bytes),
        ]);
    }
    // Scripts count the fields, so only a terminal loses those that say nothing about a partition.
    if is_fixed && std::io::stdout().is_terminal() {
        table.filled_columns(&[unit, "STATE", "SEGMENTS", counted, "SIZE"]).print("")?;
        print::note(&format_args!(
            "note: `malachi topic partitions {}` shows leaders and offsets",
            args.topic
        ));
        return Ok(());
    }
    Ok(table.print("(no ranges)")?)
}

async fn split(args: Split) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let topic = &args.topic;
    let range = match args.range {
        Some(range) => range,
        None => client.range_of(topic, args.key.unwrap_or_default().as_bytes()).await?,
    };
    if !args.consent.is_given() {
        let setup = TopicSetup::from(client.describe_setup(topic).await?);
        match setup.pin {
            None => confirm_split(args.consent, topic, &setup)?,
            Some(_) if args.force => args.consent.confirm_permanent(
                "The topic is pinned. Readers that store their own offsets will read the moved keys again, and Kafka \
                 producers cannot write to a topic that has split.",
            )?,
            // The broker refuses it.
            Some(_) => {}
        }
    }
    let (left, right) = if args.force {
        client.force_split_range(topic, range).await?
    } else {
        client.split_range(topic, range).await?
    };
    let status = client.cluster_status(None, 0).await;
    if status.is_ok_and(|status| status.nodes.iter().any(|node| Node::from(node).kafka.is_some())) {
        print::note(&KAFKA_NOTE);
    }
    if args.json {
        return Ok(print::json(&RangeSplit { topic: args.topic, range, left, right })?);
    }
    Ok(print::line(&format_args!("Range {range} of \"{topic}\" split into {left} and {right}"))?)
}

/// Asks if this is the first split of an elastic topic. A merge undoes any other.
pub(super) fn confirm_split(consent: Consent, topic: &str, setup: &TopicSetup) -> anyhow::Result<()> {
    if setup.kind == TopicKind::Elastic && setup.partitions == 1 {
        consent.confirm_permanent(&format!(
            "Once \"{topic}\" has split, Kafka producers can never write to it, even if its ranges merge again. A \
             running Kafka consumer without a group can miss the records of the keys that move."
        ))?;
    }
    Ok(())
}

async fn merge(args: Merge) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let child = client.merge_ranges(&args.topic, args.range, args.other_range).await?;
    let Merge { topic, range: a, other_range: b, .. } = args;
    if args.json {
        return Ok(print::json(&RangesMerged { topic, a, b, child })?);
    }
    Ok(print::line(&format_args!("Ranges {a} and {b} of \"{topic}\" merged into {child}"))?)
}
