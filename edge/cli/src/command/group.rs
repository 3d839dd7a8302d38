//! `malachi group`: inspects consumer groups and manages their committed positions.

use std::process::ExitCode;

use client::{Error, GroupLag, GroupReset, RangeLag, Reason, ResetTarget};
use views::group::{Group, id_of, name_of, per_second};

use crate::connect::{self, ConnectArgs};
use crate::failure;
use crate::print::{self, Table};
use crate::source::Remote;

/// Subcommands of `group`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List a topic's consumer groups
    List(List),
    /// Show a consumer group's members and lag
    Describe(Describe),
    /// Reset a consumer group's committed position to the start, the end, a timestamp or another group's
    /// position
    Reset(Reset),
    /// Delete a consumer group and its committed position
    Delete(Delete),
}

/// Arguments of `group list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Topic name
    topic: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `group describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct Describe {
    /// Topic name
    topic: String,
    /// Consumer group name
    group: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `group reset`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("to").required(true).multiple(false))]
pub(crate) struct Reset {
    /// Topic name
    topic: String,
    /// Consumer group name
    group: String,
    /// Reset to the earliest retained record
    #[arg(long, group = "to")]
    to_start: bool,
    /// Reset to after the latest record
    #[arg(long, group = "to")]
    to_end: bool,
    /// Reset to the first record appended at or after this Unix time in milliseconds
    #[arg(long, group = "to", value_name = "MS")]
    to_time: Option<u64>,
    /// Reset to the position of another consumer group on this topic
    #[arg(long, group = "to", value_name = "GROUP")]
    to_group: Option<String>,
    /// Reset even if the group has active members
    #[arg(long)]
    force: bool,
    /// Show the resulting lag without changing the position
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `group delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Delete {
    /// Topic name
    topic: String,
    /// Consumer group name
    group: String,
    /// Delete even if the group has active members
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(args) => list(args).await,
        Command::Describe(args) => describe(args).await,
        Command::Reset(args) => reset(args).await,
        Command::Delete(args) => delete(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn list(args: List) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let names = client.groups(&args.topic).await?;
    // An old name that cannot be printed or typed is listed by its id, which the other subcommands accept.
    let is_printable = |name: &[u8]| types::name::escape(name).as_bytes() == name;
    let names = names.iter().map(|name| if is_printable(name) { print::lossy(name) } else { id_of(name) });
    if args.json {
        return Ok(print::json(&names.collect::<Vec<_>>())?);
    }
    let mut table = Table::new(&["GROUP"]);
    names.for_each(|name| table.row(vec![name]));
    Ok(table.print("(no groups)")?)
}

async fn describe(args: Describe) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let group = client.describe_group(&args.topic, &name_of(&args.group)).await?;
    let lag = match client.group_lag(&args.topic, &name_of(&args.group)).await {
        // An older broker reports only the total lag.
        Err(Error::Refused(Reason::UnknownApiKey)) => {
            GroupLag { records: group.lag, exact: group.lag_exact, ..GroupLag::default() }
        }
        lag => lag?,
    };
    if args.json {
        let view =
            Group::gather(&mut Remote(&client), &args.topic, &name_of(&args.group), &group, &lag).await;
        return Ok(print::json(&view)?);
    }
    let bound = if lag.exact { "" } else { "at most " };
    print::line(&format_args!("lag\t{bound}{}", lag.records))?;
    if let Some(age) = lag.oldest_ms {
        print::line(&format_args!("oldest_age_ms\t{age}"))?;
    }
    if let Some(rate) = lag.commit_rate {
        print::line(&format_args!("committed_records_per_s\t{}", per_second(rate)))?;
    }
    if let Some(headroom) = lag.retention_headroom_ms {
        print::line(&format_args!("retention_headroom_ms\t{headroom}"))?;
    }
    print::line(&format_args!("generation\t{}", group.generation))?;
    let mut table = Table::new(&["MEMBER", "RANGES", "IDLE MS"]);
    for member in &group.members {
        let numbers = [u64::from(member.ranges), member.idle_ms].map(|number| number.to_string());
        table.row([vec![print::lossy(&member.name)], numbers.to_vec()].concat());
    }
    table.print("(no members)")?;
    let lagging: Vec<&RangeLag> = lag.ranges.iter().filter(|range| range.records > 0).collect();
    if lagging.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&["RANGE", "LAG", "OLDEST AGE MS", "RETENTION HEADROOM MS"]);
    let or_dash = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
    for range in lagging {
        let bound = if range.exact { "" } else { "at most " };
        let lag = format!("{bound}{}", range.records);
        table.row(vec![
            range.range.to_string(),
            lag,
            or_dash(range.oldest_ms),
            or_dash(range.retention_headroom_ms),
        ]);
    }
    Ok(table.print("")?)
}

async fn reset(args: Reset) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let at_ms = args.to_time.unwrap_or(if args.to_end { u64::MAX } else { 0 });
    let cursor = match &args.to_group {
        Some(_) => None,
        None => Some(client.seek_time(&args.topic, at_ms).await?),
    };
    let source = args.to_group.as_deref().map(name_of);
    let to = match (&cursor, &source) {
        (_, Some(source)) => ResetTarget::Group(source),
        (Some(cursor), None) => ResetTarget::Cursor(cursor),
        (None, None) => anyhow::bail!(failure::usage("no reset target specified")),
    };
    let request = GroupReset { to, force: args.force, dry_run: args.dry_run };
    let (lag_before, lag_after) = client.reset_group(&args.topic, &name_of(&args.group), request).await?;
    if args.json {
        let Reset { topic, group, dry_run, .. } = args;
        return Ok(print::json(&views::group::GroupReset { topic, group, lag_before, lag_after, dry_run })?);
    }
    let verb = if args.dry_run { "would reset" } else { "reset" };
    Ok(print::line(&format_args!(
        "{verb} group \"{}\" on topic \"{}\": lag {lag_before} before, {lag_after} after",
        print::printable(&args.group),
        args.topic
    ))?)
}

async fn delete(args: Delete) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    client.delete_group(&args.topic, &name_of(&args.group), args.force).await?;
    Ok(print::line(&format_args!(
        "deleted group \"{}\" on topic \"{}\"",
        print::printable(&args.group),
        args.topic
    ))?)
}
