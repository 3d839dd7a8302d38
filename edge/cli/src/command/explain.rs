//! `malachi explain`: why something does or does not move, in the words of whoever would move it.

use std::process::ExitCode;

use client::{Client, ClusterStatus, Depth, Explanation, SegmentInfo};
use serde_json::{Value, json};

use super::cluster::{Names, find};
use super::segment;
use crate::connect::{self, Connect};
use crate::print::{self, Table};

/// Segments of a range whose copies are asked how they are, and those of them that are named.
const LOOKED_AT_MAX: u32 = 256;
const NAMED_MAX: usize = 16;

/// What to explain.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Why a range does or does not take records
    Range(Range),
    /// How a node is
    Node(Node),
    /// Why a group does or does not get on
    Group(Group),
}

/// A range.
#[derive(Debug, clap::Args)]
pub(crate) struct Range {
    /// Topic
    topic: String,
    /// Number of the range
    range: u64,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// A node.
#[derive(Debug, clap::Args)]
pub(crate) struct Node {
    /// Name or id of the node, as `malachi cluster status` shows them
    node: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// A group.
#[derive(Debug, clap::Args)]
pub(crate) struct Group {
    /// Topic
    topic: String,
    /// Group
    group: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Range(Range { topic, range, json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let status = client.cluster().await.map_err(|error| connect.explain(error))?;
            let mut told =
                client.explain_range(&topic, range).await.map_err(|error| connect.explain(error))?;
            let ended = ended_segments(&client, &topic, range, &Names::of(&status)).await;
            told.facts.extend(ended.into_iter().map(|text| ("not_whole".into(), text.into())));
            show(&told, &status, json)
        }
        Command::Node(Node { node, json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let status = client.cluster().await.map_err(|error| connect.explain(error))?;
            let id = find(&status, &node)?.node;
            let told = client.explain_node(id).await.map_err(|error| connect.explain(error))?;
            show(&told, &status, json)
        }
        Command::Group(Group { topic, group, json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let status = client.cluster().await.map_err(|error| connect.explain(error))?;
            let told = client.explain_group(&topic, group.as_bytes()).await;
            show(&told.map_err(|error| connect.explain(error))?, &status, json)
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

/// A line for each of the first ended segments of a range that have a copy which is not whole.
async fn ended_segments(client: &Client, topic: &str, range: u64, names: &Names) -> Vec<String> {
    let page = match client.list_segments(topic, (range, 0), LOOKED_AT_MAX, Depth::Copies).await {
        Ok(page) => page,
        Err(error) => return vec![format!("not known of ended segments: {error}")],
    };
    let line = |info: &SegmentInfo| {
        let broken = info.copies.iter().filter(|copy| !copy.health.is_whole());
        let broken: Vec<String> =
            broken.map(|copy| format!("{} at {}", copy.health.name(), names.of_node(copy.node))).collect();
        (!broken.is_empty()).then(|| format!("segment {}: {}", info.segment, broken.join(", ")))
    };
    let ended = page.segments.iter().filter(|info| info.range == range && info.end.is_some());
    let mut lines: Vec<String> = ended.filter_map(line).take(NAMED_MAX).collect();
    let goes_on = page.more && page.segments.last().is_some_and(|last| last.range == range);
    if goes_on || lines.len() == NAMED_MAX {
        lines.push("later segments are not told: see `malachi segment ls`".to_owned());
    }
    lines
}

fn show(told: &Explanation, status: &ClusterStatus, as_json: bool) -> anyhow::Result<()> {
    let names = Names::of(status);
    if as_json {
        return Ok(print::line(&value(told, &names))?);
    }
    let field = |name: &str, text: &str| {
        print::line(&format_args!("{name}{}{}", print::separator(), print::printable(text)))
    };
    field("verdict", told.verdict.name())?;
    field("cause", &print::name(&told.cause))?;
    field("because", &print::name(&told.text))?;
    if let Some(since) = told.since_ms {
        field("for_ms", &since.to_string())?;
    }
    field("next", &print::name(&told.next))?;
    field("told_by", &names.of_node(told.told_by))?;
    for (name, text) in &told.facts {
        field(&print::printable(&print::name(name)), &print::name(text))?;
    }
    let Some(segment) = &told.segment else { return Ok(()) };
    let mut table = Table::new(&["NODE", "COPY", "END", "DETAIL"]);
    for copy in &segment.copies {
        table.row(vec![
            names.of_node(copy.node),
            copy.health.name().to_owned(),
            copy.end.map(|end| end.to_string()).unwrap_or_default(),
            print::name(&copy.detail),
        ]);
    }
    Ok(table.print("(no copies)")?)
}

fn value(told: &Explanation, names: &Names) -> Value {
    let facts: Vec<Value> =
        told.facts.iter().map(|(name, text)| json!([print::name(name), print::name(text)])).collect();
    json!({
        "verdict": told.verdict.name(),
        "cause": print::name(&told.cause),
        "because": print::name(&told.text),
        "for_ms": told.since_ms,
        "next": print::name(&told.next),
        "told_by": names.of_node(told.told_by),
        "facts": facts,
        "segment": told.segment.as_ref().map(|info| segment::value(info, names)),
    })
}
