//! `malachi topic`: creates, lists, describes, seals and deletes topics.

use std::io::{BufRead, IsTerminal};
use std::process::ExitCode;

use client::{Error, Reason};
use views::topic::{Range, Topic, TopicCreated, TopicDeleted, TopicSealed, TopicWithRanges};

use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::print::{self, Table};
use crate::source::Remote;

/// Subcommands of `topic`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List topics
    #[command(visible_alias = "ls")]
    List(List),
    /// Show a topic's state, size, and range and segment counts
    Describe(TopicArgs),
    /// Create a topic
    ///
    /// There is no partition count: a topic starts with one range, which splits automatically under load or
    /// with `malachi range split`. The broker's MALACHI_REPLICATION_FACTOR sets the number of replicas.
    /// Set retention with `malachi policy`.
    Create(Create),
    /// Make a topic permanently read-only
    Seal(TopicArgs),
    /// Permanently delete a topic, its records and its consumer groups' positions
    Delete(Delete),
}

/// Arguments of `topic list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// List only topics whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of the commands that act on one topic.
#[derive(Debug, clap::Args)]
pub(crate) struct TopicArgs {
    /// Topic name
    topic: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic create`.
#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    /// Topic name: 1 to 200 characters from `A-Z a-z 0-9 . _ -`
    topic: String,
    /// Size of the key hash space in bits, which limits how often a range can split (1 to 32; 0 means 16)
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=32))]
    keyspace_bits: u8,
    /// Succeed if the topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Delete {
    /// Skip the confirmation prompt (required when standard input is not a terminal)
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    target: TopicArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(args) => list(args).await,
        Command::Describe(args) => describe(args).await,
        Command::Create(args) => create(args).await,
        Command::Seal(args) => seal(args).await,
        Command::Delete(args) => delete(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn list(args: List) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let topics = client.topics(&args.prefix).await?;
    if args.json {
        return Ok(print::json(&topics.iter().map(Topic::from).collect::<Vec<_>>())?);
    }
    let mut table = Table::new(&["TOPIC", "STATE", "ACTIVE RANGES", "SEGMENTS", "SEALED BYTES", "GROUPS"]);
    for topic in &topics {
        let numbers =
            [u64::from(topic.active_ranges), topic.segments.into(), topic.bytes, topic.groups.into()];
        let mut row = vec![print::lossy(&topic.name), topic.state.name().to_owned()];
        row.extend(numbers.map(|number| number.to_string()));
        table.row(row);
    }
    Ok(table.print("(no topics)")?)
}

async fn describe(args: TopicArgs) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let (topic, ranges) = client.topic(&args.topic).await?;
    let ranges = Range::gather(&mut Remote(&client), &args.topic, &ranges).await;
    if args.json {
        return Ok(print::json(&TopicWithRanges { topic: Topic::from(&topic), range_list: ranges })?);
    }
    let mut table = Table::new(&["FIELD", "VALUE"]);
    let mut field = |name: &str, value: String| table.row(vec![name.to_owned(), value]);
    field("topic", print::lossy(&topic.name));
    field("state", topic.state.name().to_owned());
    field("keyspace_bits", topic.keyspace_bits.to_string());
    field("ranges", topic.ranges.to_string());
    field("active_ranges", topic.active_ranges.to_string());
    field("segments", topic.segments.to_string());
    field("records", ranges.iter().map(|range| range.records).sum::<u64>().to_string());
    field("sealed_bytes", topic.bytes.to_string());
    field("groups", topic.groups.to_string());
    Ok(table.print("")?)
}

async fn create(args: Create) -> anyhow::Result<()> {
    let client = args.connect.open(connect::PRODUCER).await?;
    let created = match client.create_topic(&args.topic, args.keyspace_bits).await {
        Ok(()) => true,
        Err(Error::Refused(Reason::AlreadyExists)) if args.if_not_exists => false,
        Err(error) => return Err(error.into()),
    };
    if args.json {
        print::json(&TopicCreated { topic: args.topic, created })?;
    } else if created {
        print::line(&format_args!("Topic \"{}\" created", args.topic))?;
    } else {
        print::line(&format_args!("Topic \"{}\" already exists", args.topic))?;
    }
    Ok(())
}

async fn seal(args: TopicArgs) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    client.seal_topic(&args.topic).await?;
    print_result(&args, "sealed", &TopicSealed { topic: args.topic.clone(), sealed: true })
}

async fn delete(args: Delete) -> anyhow::Result<()> {
    let Delete { target, yes } = args;
    if !yes && !confirm_delete(&target.topic)? {
        anyhow::bail!(failure::error(
            Code::CANCELLED,
            "confirmation did not match; the topic was not deleted"
        ));
    }
    let client = target.connect.open(connect::ADMIN).await?;
    client.delete_topic(&target.topic).await?;
    print_result(&target, "deleted", &TopicDeleted { topic: target.topic.clone(), deleted: true })
}

fn print_result(args: &TopicArgs, action: &str, view: &impl serde::Serialize) -> anyhow::Result<()> {
    if args.json {
        return Ok(print::json(view)?);
    }
    Ok(print::line(&format_args!("Topic \"{}\" {action}", args.topic))?)
}

fn confirm_delete(topic: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        anyhow::bail!(failure::usage(
            "deleting a topic requires --yes when standard input is not a terminal"
        ));
    }
    print::note(&format_args!(
        "This permanently deletes all records in \"{topic}\". Type the topic name to confirm:"
    ));
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']) == topic)
}
