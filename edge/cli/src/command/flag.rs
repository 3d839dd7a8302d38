//! `malachi flag`: cluster-wide feature flags. An enabled flag cannot be disabled.

use std::process::ExitCode;

use client::{Client, Reason};
use views::change::{FlagEnabled, Flags};

use super::consent;
use crate::connect::{self, ConnectArgs};
use crate::failure;
use crate::print::{self, Table};

/// Subcommands of `flag`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the feature flags that the broker supports or that are enabled
    #[command(visible_alias = "ls", long_flag = "list")]
    List(List),
    /// Permanently enable a feature flag (every node must be alive and support it)
    Enable(Enable),
}

/// Arguments of `flag list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `flag enable`.
#[derive(Debug, clap::Args)]
pub(crate) struct Enable {
    /// Feature flag name
    flag: String,
    /// Only show the rollback floor before and after; exit with status 1 if the flag cannot be enabled
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(args) => list(args).await,
        Command::Enable(args) => enable(args).await,
    }
}

async fn list(args: List) -> anyhow::Result<ExitCode> {
    let client = args.connect.open(connect::ADMIN).await?;
    let flags = client.list_flags().await?;
    if args.json {
        print::json(&Flags::from(&flags))?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(&["FLAG", "ENABLED", "SUPPORTED", "UNSUPPORTED BY"]);
    let yes_or_no = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
    for flag in &flags.flags {
        let unsupported_by = names(&flag.unsupported_by).join(",");
        table.row(vec![
            print::lossy(&flag.name),
            yes_or_no(flag.enabled),
            yes_or_no(flag.known),
            unsupported_by,
        ]);
    }
    table.print("(no feature flags)")?;
    Ok(ExitCode::SUCCESS)
}

async fn enable(args: Enable) -> anyhow::Result<ExitCode> {
    let client = args.connect.open(connect::ADMIN).await?;
    let check = client.enable_flag(&args.flag, true).await?;
    let before = client.upgrade_status(None).await?;
    let view = FlagEnabled::new(&args.flag, args.dry_run, &check, Some(&before));
    if args.json {
        print::json(&view)?;
    } else if let Some(floor) = &view.rollback_floor
        && (check.refusal.is_none() || view.format.is_some())
    {
        let format = view.format.map_or("unchanged".to_owned(), |format| format!("rises to {format}"));
        print::line(&format_args!("on-disk format: {format}\n{floor}"))?;
    }
    if check.refusal.as_deref() == Some(Reason::FlagUnsupported.as_str().as_bytes()) {
        let nodes = names(&check.unsupported_by).join(", ");
        let cause = format!("these nodes are not alive or do not support that flag: {nodes}.");
        return Err(failure::error(Reason::FlagUnsupported, cause));
    }
    if let Some(token) = check.refusal {
        return Err(failure::refusal(&token));
    }
    if args.dry_run {
        if !args.json {
            print::line(&format_args!("would permanently enable flag {}", args.flag))?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    if !args.yes {
        print::note(&"A flag cannot be disabled, and enabling it can end rollback to an older release.");
        consent::ask("enabling a flag")?;
    }
    enable_flag(&client, &args).await?;
    if !args.json {
        print::line(&format_args!("permanently enabled flag {}", args.flag))?;
        if before.machine_version < before.target_version {
            print::line(&"next: the upgrade is not finalized yet; see `malachi upgrade status`")?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn enable_flag(client: &Client, args: &Enable) -> Result<(), client::Error> {
    client.enable_flag(&args.flag, false).await.map(drop)
}

fn names(names: &[bytes::Bytes]) -> Vec<String> {
    names.iter().map(|name| print::lossy(name)).collect()
}
