//! `malachi ring`: lists the vnodes (metadata shards).

use std::process::ExitCode;

use client::VnodeInfo;
use serde_json::{Value, json};

use super::cluster::raft_health::{self, RaftGroup};
use super::cluster::{NodeNames, describe_step, step_json};
use crate::connect::{self, ConnectArgs};
use crate::print::{self, Table};

/// Total number of hash slots on the ring.
const HASH_SLOTS: f64 = types::ring::HASH_SLOTS as f64;

/// Arguments of `ring`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Ignored; accepted for compatibility with earlier releases
    #[arg(long, hide = true)]
    show: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let client = args.connect.open(connect::ADMIN).await?;
    let ring = client.ring().await?;
    let status = client.cluster().await?;
    if args.json {
        let vnodes: Vec<Value> = ring.vnodes.iter().map(to_json).collect();
        let pending = status.pending.map(step_json);
        print::line(&json!({ "version": ring.version, "vnodes": vnodes, "pending": pending }))?;
        return Ok(ExitCode::SUCCESS);
    }
    let names = NodeNames::from_status(&status);
    let mut table = Table::new(&["VNODE", "TOKEN", "SHARE %", "MEMBERS", "LEADER", "TOPICS", "STATE"]);
    for vnode in &ring.vnodes {
        let state = RaftGroup { name: vnode.vnode.to_string(), desired: &vnode.members, state: &vnode.group };
        let members: Vec<String> = vnode.members.iter().map(|node| names.name_of(*node)).collect();
        table.row(vec![
            vnode.vnode.to_string(),
            vnode.token.to_string(),
            format!("{:.3}", ring_fraction(vnode) * 100.0),
            members.join(","),
            vnode.leader.map_or_else(|| "unknown".to_owned(), |node| names.name_of(node)),
            vnode.topics.to_string(),
            state.cell(&names),
        ]);
    }
    table.print("(no ring)")?;
    if let Some(pending) = status.pending {
        print::line(&format_args!("in progress: {}", describe_step(pending)))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn ring_fraction(vnode: &VnodeInfo) -> f64 {
    vnode.hash_slots as f64 / HASH_SLOTS
}

fn to_json(vnode: &VnodeInfo) -> Value {
    json!({
        "vnode": vnode.vnode.0,
        "token": vnode.token,
        "hash_slots": vnode.hash_slots,
        "share": ring_fraction(vnode),
        "members": vnode.members.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "leader": vnode.leader.map(|node| node.to_string()),
        "topics": vnode.topics,
        "raft_group": raft_health::to_json(&vnode.group),
    })
}
