//! `malachi explain`: prints the responsible node's diagnosis of a range, node or consumer group.

use std::process::ExitCode;

use client::{Client, ClusterStatus, Depth, Explanation, SegmentInfo};
use serde_json::{Value, json};

use super::cluster::{NodeNames, find_node};
use super::segment;
use crate::connect::{self, ConnectArgs};
use crate::print::{self, Table};

/// Maximum number of a range's segments whose replicas are queried.
const SEGMENTS_CHECKED_MAX: u32 = 256;
const SEGMENTS_REPORTED_MAX: usize = 16;

/// Subcommands of `explain`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show whether a range accepts writes, and if not, why
    Range(Range),
    /// Diagnose a node's health
    Node(Node),
    /// Show whether a consumer group is making progress, and if not, why
    Group(Group),
}

/// Arguments of `explain range`.
#[derive(Debug, clap::Args)]
pub(crate) struct Range {
    /// Topic name
    topic: String,
    /// Range ID, as shown by `malachi range list`
    range: u64,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `explain node`.
#[derive(Debug, clap::Args)]
pub(crate) struct Node {
    /// Node name or ID, as shown by `malachi cluster status`
    node: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `explain group`.
#[derive(Debug, clap::Args)]
pub(crate) struct Group {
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

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Range(Range { topic, range, json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let status = client.cluster().await?;
            let mut explanation = client.explain_range(&topic, range).await?;
            let degraded = degraded_segments(&client, &topic, range, &NodeNames::from_status(&status)).await;
            explanation.facts.extend(degraded.into_iter().map(|text| ("degraded".into(), text.into())));
            show(&explanation, &status, json)
        }
        Command::Node(Node { node, json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let status = client.cluster().await?;
            let id = find_node(&status, &node)?.node;
            let explanation = client.explain_node(id).await?;
            show(&explanation, &status, json)
        }
        Command::Group(Group { topic, group, json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let status = client.cluster().await?;
            show(&client.explain_group(&topic, group.as_bytes()).await?, &status, json)
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Describes the range's oldest sealed segments that have an unhealthy replica, one per line.
async fn degraded_segments(client: &Client, topic: &str, range: u64, names: &NodeNames) -> Vec<String> {
    let page = match client.list_segments(topic, (range, 0), SEGMENTS_CHECKED_MAX, Depth::Replicas).await {
        Ok(page) => page,
        Err(error) => return vec![format!("cannot check sealed segments: {error}")],
    };
    let line = |info: &SegmentInfo| {
        let unhealthy = info.replicas.iter().filter(|replica| !replica.health.is_healthy());
        let unhealthy: Vec<String> = unhealthy
            .map(|replica| format!("{} on {}", replica.health.name(), names.name_of(replica.node)))
            .collect();
        (!unhealthy.is_empty()).then(|| format!("segment {}: {}", info.segment, unhealthy.join(", ")))
    };
    let sealed = page.segments.iter().filter(|info| info.range == range && info.end.is_some());
    let mut lines: Vec<String> = sealed.filter_map(line).take(SEGMENTS_REPORTED_MAX).collect();
    let truncated = page.more && page.segments.last().is_some_and(|last| last.range == range);
    if truncated || lines.len() == SEGMENTS_REPORTED_MAX {
        lines.push("later segments omitted; see `malachi segment ls`".to_owned());
    }
    lines
}

fn show(explanation: &Explanation, status: &ClusterStatus, as_json: bool) -> anyhow::Result<()> {
    let names = NodeNames::from_status(status);
    if as_json {
        return Ok(print::line(&to_json(explanation, &names))?);
    }
    let field = |name: &str, text: &str| {
        print::line(&format_args!("{name}{}{}", print::separator(), print::printable(text)))
    };
    field("verdict", explanation.verdict.name())?;
    field("cause", &print::lossy(&explanation.cause))?;
    field("detail", &print::lossy(&explanation.text))?;
    if let Some(since) = explanation.since_ms {
        field("duration_ms", &since.to_string())?;
    }
    field("next", &print::lossy(&explanation.next))?;
    field("reported_by", &names.name_of(explanation.reported_by))?;
    for (name, text) in &explanation.facts {
        field(&print::printable(&print::lossy(name)), &print::lossy(text))?;
    }
    let Some(segment) = &explanation.segment else { return Ok(()) };
    let mut table = Table::new(&["NODE", "HEALTH", "END", "DETAIL"]);
    for replica in &segment.replicas {
        table.row(vec![
            names.name_of(replica.node),
            replica.health.name().to_owned(),
            replica.end.map(|end| end.to_string()).unwrap_or_default(),
            print::lossy(&replica.detail),
        ]);
    }
    Ok(table.print("(no replicas)")?)
}

fn to_json(explanation: &Explanation, names: &NodeNames) -> Value {
    let facts: Vec<Value> = explanation
        .facts
        .iter()
        .map(|(name, text)| json!([print::lossy(name), print::lossy(text)]))
        .collect();
    json!({
        "verdict": explanation.verdict.name(),
        "cause": print::lossy(&explanation.cause),
        "detail": print::lossy(&explanation.text),
        "duration_ms": explanation.since_ms,
        "next": print::lossy(&explanation.next),
        "reported_by": names.name_of(explanation.reported_by),
        "facts": facts,
        "segment": explanation.segment.as_ref().map(|info| segment::to_json(info, names)),
    })
}
