//! `malachi acl`: manages per-topic permissions.

use std::process::ExitCode;

use views::access;

use crate::connect::{self, ConnectArgs};
use crate::print;

/// Subcommands of `acl`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List a user's ACL entries
    List(List),
    /// Allow a user to produce to or consume from matching topics
    Grant(AclEntry),
    /// Remove an ACL entry from a user
    Revoke(AclEntry),
}

/// Arguments of `acl list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// User name
    #[arg(value_name = "USER")]
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `acl grant` and `acl revoke`.
#[derive(Debug, clap::Args)]
pub(crate) struct AclEntry {
    /// User name (the user does not have to exist yet)
    #[arg(value_name = "USER")]
    name: String,
    /// Operation: produce or consume
    operation: String,
    /// Topic name or prefix pattern such as 'orders.*' (quote it to prevent shell expansion)
    pattern: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(args) => list(args).await,
        Command::Grant(args) => grant(args).await,
        Command::Revoke(args) => revoke(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn list(args: List) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let grants = client.list_acls(&args.name).await?;
    let mut entries: Vec<_> = grants.into_iter().map(access::AclEntry::from).collect();
    entries.sort();
    if args.json {
        return Ok(print::json(&entries)?);
    }
    if entries.is_empty() {
        return print::empty_placeholder("(no acls)");
    }
    let separator = print::separator();
    for access::AclEntry { operation, resource } in &entries {
        let (operation, pattern) = (print::printable(operation), print::printable(resource));
        print::line(&format_args!("{operation}{separator}{pattern}"))?;
    }
    Ok(())
}

async fn grant(args: AclEntry) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    client.grant_acl(&args.name, &args.operation, &args.pattern).await?;
    let AclEntry { name, operation, pattern, .. } = &args;
    Ok(print::line(&format_args!("granted {operation} on \"{pattern}\" to \"{name}\""))?)
}

async fn revoke(args: AclEntry) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    client.revoke_acl(&args.name, &args.operation, &args.pattern).await?;
    let AclEntry { name, operation, pattern, .. } = &args;
    Ok(print::line(&format_args!("revoked {operation} on \"{pattern}\" from \"{name}\""))?)
}
