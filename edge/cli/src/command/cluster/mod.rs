//! `malachi cluster`: cluster status and node membership.

mod add;
mod change;
pub(super) mod lease_holder;
pub(super) mod raft_health;
mod removal_risks;
mod status;

use std::collections::BTreeMap;
use std::process::ExitCode;

use client::{ClusterNode, ClusterStatus, NodeId};

use crate::connect::ConnectArgs;
use crate::failure;
use crate::print;

pub(super) use status::{describe_step, step_json};

/// Subcommands of `cluster`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show the health of all nodes and Raft groups
    Status(Status),
    /// Print the settings that a new node needs to join this cluster
    Add(Add),
    /// Move all replicas off a node and stop placing new ones on it
    Drain(Drain),
    /// Cancel a drain and return the node to service
    Undrain(NodeArgs),
    /// Permanently remove a drained node from the cluster
    Remove(Remove),
}

/// Arguments of `cluster status`.
#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster add`.
#[derive(Debug, clap::Args)]
pub(crate) struct Add {
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of the commands that act on one node.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Node name or ID, as shown by `malachi cluster status`
    node: String,
    /// Show the impact without applying the change; exit with status 1 if it would be refused
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster drain`.
#[derive(Debug, clap::Args)]
pub(crate) struct Drain {
    /// Print progress until the node has left all Raft groups and holds no replicas
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    #[command(flatten)]
    target: NodeArgs,
}

/// Arguments of `cluster remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// Remove a permanently dead node without draining it; data with no other replica is lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: NodeArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Status(args) => status::run(args).await,
        Command::Add(args) => add::run(args).await,
        Command::Drain(args) => change::drain(args).await,
        Command::Undrain(args) => change::undrain(args).await,
        Command::Remove(args) => change::remove(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Maps node ids to display names.
pub(super) struct NodeNames(BTreeMap<NodeId, String>);

impl NodeNames {
    pub(super) fn from_status(status: &ClusterStatus) -> Self {
        Self(status.nodes.iter().map(|node| (node.node, print::lossy(&node.name))).collect())
    }

    /// The node's name, or its id if it is not registered.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        self.0.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }
}

/// Finds a node by full name, then by id, then by a unique match on either part of `name@host`.
pub(super) fn find_node<'a>(status: &'a ClusterStatus, query: &str) -> anyhow::Result<&'a ClusterNode> {
    let by_name = status.nodes.iter().find(|node| node.name == query.as_bytes());
    let found = by_name.or_else(|| status.nodes.iter().find(|node| node.node.to_string() == query));
    let matches_part = |node: &&ClusterNode| {
        print::lossy(&node.name).split_once('@').is_some_and(|(name, host)| name == query || host == query)
    };
    let partial_matches: Vec<&ClusterNode> = status.nodes.iter().filter(matches_part).collect();
    let found = found.or_else(|| partial_matches.first().copied().filter(|_| partial_matches.len() == 1));
    found.ok_or_else(|| {
        let names: Vec<String> = status.nodes.iter().map(|node| print::lossy(&node.name)).collect();
        let cause = format!("unknown node {query:?}; the cluster's nodes are: {}", names.join(", "));
        failure::error(client::Reason::NoSuchNode, cause)
    })
}
