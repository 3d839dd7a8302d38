//! `malachi cluster recover`: forces the Raft groups that have lost their quorum, through the local node.

use std::path::PathBuf;

use server::recovery::Report;

use crate::command::consent::Consent;
use crate::command::data::raft_dir_variable;
use crate::failure::{self, Code};
use crate::print;

/// Arguments of `cluster recover`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("mode").required(true))]
pub(crate) struct Recover {
    /// Names or IDs of the nodes that will never return, except those already removed
    #[arg(value_name = "LOST_NODE")]
    lost: Vec<String>,
    /// Show which Raft groups would be forced and what may be lost, without changing anything
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Remove the lost nodes permanently and force the Raft groups
    #[arg(long, group = "mode")]
    force: bool,
    #[command(flatten)]
    consent: Consent,
    /// The Raft directory of the running node on this machine
    #[arg(long, value_name = "DIR", env = raft_dir_variable(), default_value = "data/raft")]
    raft_dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: Recover) -> anyhow::Result<()> {
    if args.force && !args.consent.is_given() {
        for line in describe(&request(&args, true).await?) {
            print::note(&line);
        }
        args.consent
            .confirm_permanent("The lost nodes can never rejoin, and what only they had will be lost.")?;
    }
    let report = request(&args, args.dry_run).await?;
    if args.json {
        return Ok(print::line(&serde_json::to_value(&report)?)?);
    }
    for line in describe(&report) {
        print::line(&line)?;
    }
    Ok(print::line(&if args.dry_run {
        "dry run: nothing was changed; use --force to recover"
    } else {
        "recovered; keep all nodes running until `malachi cluster status` shows no degraded Raft group"
    })?)
}

async fn request(args: &Recover, dry_run: bool) -> anyhow::Result<Report> {
    let report = server::recovery::request(&args.raft_dir, &args.lost, dry_run).await;
    report.map_err(|cause| failure::error(Code::RECOVERY_FAILED, cause))
}

fn describe(report: &Report) -> Vec<String> {
    let mut lines: Vec<String> = report.forced.iter().map(|group| format!("force: {group}")).collect();
    lines.extend(report.removed_nodes.iter().map(|name| format!("remove: node {name}")));
    lines.extend(report.may_lose.iter().map(|risk| format!("may lose ({}): {}", risk.kind, risk.detail)));
    lines.iter().map(|line| print::printable(line)).collect()
}
