//! `malachi explain`: prints the responsible node's diagnosis of a topic, a node, a consumer group or the balance.

use std::process::ExitCode;

use client::{Client, ClusterNode, ClusterStatus, Explanation, Reason};
use views::cluster::NodeNames;
use views::explain::{Verdict, explain_group, explain_range};
use views::topic::TopicKind;

use super::cluster::find_node;
use super::group_topics::GroupTopics;
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::print::{self, Table};
use crate::source::Remote;

/// Subcommands of `explain`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show whether all partitions or ranges of a topic accept writes, and list those that have a problem
    Topic(super::topic::TopicArgs),
    /// Show whether a partition accepts writes, and if not, why
    Partition(Partition),
    /// Show whether a range accepts writes, and if not, why
    Range(Range),
    /// Diagnose a node's health
    Node(Node),
    /// Show whether a consumer group is making progress, and if not, why
    Group(GroupTopics),
    /// Show whether the cluster is balanced, what is moving, and what it waits for
    Balance(Balance),
}

/// Arguments of `explain partition`.
#[derive(Debug, clap::Args)]
pub(crate) struct Partition {
    /// Topic name, or TOPIC-PARTITION as in Kafka's logs
    topic: String,
    /// Partition number
    partition: Option<u32>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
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
    /// Node name, ID or Kafka broker id, as shown by `malachi cluster status`
    node: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `explain balance`.
#[derive(Debug, clap::Args)]
pub(crate) struct Balance {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Topic(args) => super::explain_topic::run(args).await,
        Command::Partition(args) => partition(args).await,
        Command::Range(Range { topic, range, json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let names = NodeNames::new(client.node_names().await?);
            let explanation = explain_range(&mut Remote(&client), &topic, range, &names).await?;
            show(&explanation, &names, json)
        }
        Command::Node(Node { node, json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let status = client.cluster().await?;
            let id =
                find_node(&status, &node).or_else(|error| find_broker(&status, &node).ok_or(error))?.node;
            let explanation = client.explain_node(id).await?;
            show(&explanation, &NodeNames::from_status(&status), json)
        }
        Command::Group(args) => group(args).await,
        Command::Balance(Balance { json, connect }) => {
            let client = connect.open(connect::ADMIN).await?;
            let names = NodeNames::new(client.node_names().await?);
            show(&client.explain_balance().await?, &names, json)
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn partition(args: Partition) -> anyhow::Result<()> {
    let given = args.partition.map(|number| (args.topic.as_str(), number));
    let (topic, number) = given
        .or_else(|| split_partition(&args.topic))
        .ok_or_else(|| failure::usage("give a partition's number, or use `malachi explain topic`"))?;
    let client = args.connect.open(connect::ADMIN).await?;
    let Shape { is_fixed, partition_count } = Shape::of(&client, topic).await?;
    // Until an elastic topic splits, its only partition is its only range.
    if !is_fixed && partition_count > 1 {
        let next_step = "Use `malachi explain topic TOPIC`, or `malachi explain range TOPIC RANGE`.";
        let code = Code { next_step, ..Reason::NoSuchPartition.into() };
        return Err(failure::error(code, "The topic is elastic, so it has ranges instead of partitions."));
    }
    if number >= partition_count {
        let last = partition_count.saturating_sub(1);
        let cause = format!("Topic {topic:?} has no partition {number}; its last one is {last}.");
        return Err(failure::error(Reason::NoSuchPartition, cause));
    }
    let names = NodeNames::new(client.node_names().await?);
    let explanation = explain_range(&mut Remote(&client), topic, number.into(), &names).await?;
    show(&explanation, &names, args.json)
}

/// Splits `orders-3`.
fn split_partition(text: &str) -> Option<(&str, u32)> {
    let (topic, number) = text.rsplit_once('-')?;
    Some((topic, number.parse().ok()?))
}

/// What every user who may describe a topic can learn of its parts.
pub(super) struct Shape {
    pub(super) is_fixed: bool,
    pub(super) partition_count: u32,
}

impl Shape {
    pub(super) async fn of(client: &Client, topic: &str) -> Result<Self, client::Error> {
        // A page beyond the last partition waits for no leader.
        let page = client::partitions::page(&mut client.clone(), topic, u32::MAX, 1).await?;
        Ok(Self { is_fixed: TopicKind::from(page.kind) == TopicKind::Fixed, partition_count: page.total })
    }
}

/// The JSON of `explain group` on one topic.
#[derive(serde::Serialize)]
struct GroupExplanation {
    topic: String,
    #[serde(flatten)]
    explanation: views::explain::Explanation,
}

async fn group(args: GroupTopics) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let names = NodeNames::new(client.node_names().await?);
    let name = args.name();
    let show_topic = async |topic: &str| {
        let explanation = explain_group(&mut Remote(&client), topic, &name).await?;
        if args.json && args.topic().is_none() {
            let explanation = views::explain::Explanation::new(&explanation, &names);
            return Ok(Some(GroupExplanation { topic: topic.to_owned(), explanation }));
        }
        show(&explanation, &names, args.json)?;
        Ok(None)
    };
    args.show_each(&client, show_topic).await
}

pub(super) fn print_field(name: &str, text: &str) -> std::io::Result<()> {
    print::line(&format_args!("{name}{}{}", print::separator(), print::printable(text)))
}

fn print_fact(name: &str, text: &str) -> std::io::Result<()> {
    let (name, text) = crate::units::field(name, text);
    print_field(&print::printable(&name), &text)
}

fn find_broker<'a>(status: &'a ClusterStatus, broker_id: &str) -> Option<&'a ClusterNode> {
    let id: u32 = broker_id.parse().ok()?;
    status
        .nodes
        .iter()
        .find(|node| views::cluster::Node::from(*node).kafka.is_some_and(|kafka| kafka.id == id))
}

fn show(explanation: &Explanation, names: &NodeNames, as_json: bool) -> anyhow::Result<()> {
    if as_json {
        return Ok(print::json(&views::explain::Explanation::new(explanation, names))?);
    }
    print_field("verdict", Verdict::of(explanation).name())?;
    print_field("cause", &print::lossy(&explanation.cause))?;
    print_field("detail", &print::lossy(&explanation.text))?;
    if let Some(since) = explanation.since_ms {
        print_fact("duration_ms", &since.to_string())?;
    }
    print_field("next", &print::lossy(&explanation.next))?;
    print_field("reported_by", &names.name_of(explanation.reported_by))?;
    for (name, text) in explanation.facts.iter().filter(|(name, _)| views::explain::is_displayed(name)) {
        print_fact(&print::lossy(name), &print::lossy(text))?;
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
