//! `malachi reshard`: changes the number of vnodes, one split or merge at a time.
//!
//! The command can connect to any node and redirects itself to the lease holder. It repeats the idempotent
//! request until the ring reaches the target, so a new lease holder resumes the work after a failover.

use std::process::ExitCode;
use std::time::Duration;

use client::{Client, Options, Resharding};
use views::change::{ReshardPlan, Resharded};

use super::cluster::{describe_step, lease_holder};
use crate::connect::{self, ConnectArgs};
use crate::print;

/// Time between progress polls.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Arguments of `reshard`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Target number of metadata shards (1 to 4096)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    to: u32,
    /// Print the planned steps without applying them; exit with status 1 if they would be refused
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let mut options = args.connect.options(connect::ADMIN)?;
    let client = args.connect.open_with(&mut options).await?;
    if args.dry_run {
        let (_, plan) = request_reshard(&client, &options, &args).await?;
        print_plan(&args, &plan)?;
        lease_holder::ensure_allowed(&plan)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut progress = print::Progress::of("resharding");
    let mut last_version = None;
    loop {
        let (leader, _) = request_reshard(&client, &options, &args).await?;
        let status = leader.cluster_status(None, 1).await?;
        if status.pending.is_none() && status.vnodes == args.to {
            break;
        }
        progress.set_remaining(status.vnodes.abs_diff(args.to).into());
        if last_version.replace(status.ring_version) != Some(status.ring_version) && !args.json {
            let current_step =
                status.pending.map_or_else(String::new, |step| format!(": {}", describe_step(step)));
            print::line(&format_args!("{} vnodes (target {}){current_step}", status.vnodes, args.to))?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    progress.finish();
    if args.json {
        print::json(&Resharded { vnodes: args.to })?;
    } else {
        print::line(&format_args!("resharded: the ring now has {} vnodes", args.to))?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn request_reshard(
    client: &Client,
    options: &Options,
    args: &Args,
) -> anyhow::Result<(Client, Resharding)> {
    lease_holder::call(client, options, async |node| node.reshard(args.to, args.dry_run).await).await
}

fn print_plan(args: &Args, plan: &Resharding) -> anyhow::Result<()> {
    if args.json {
        return Ok(print::json(&ReshardPlan::from(plan))?);
    }
    print::line(&format_args!("{} to {} vnodes in {} step(s)", plan.from, plan.to, plan.step_count))?;
    for step in &plan.steps {
        print::line(&describe_step(*step))?;
    }
    let omitted = (plan.step_count as usize).saturating_sub(plan.steps.len());
    if omitted > 0 {
        print::line(&format_args!("and {omitted} more"))?;
    }
    Ok(())
}
