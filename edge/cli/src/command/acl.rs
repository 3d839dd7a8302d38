//! `malachi acl`: manages access to single topics and consumer groups.

use std::process::ExitCode;

use client::Client;
use types::collections::SharedSort;
use views::access;

use crate::connect::{self, ConnectArgs};
use crate::print;

/// Subcommands of `acl`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List a user's ACL entries
    #[command(visible_alias = "ls")]
    List(List),
    /// Allow a user to produce to, consume from or manage matching topics, or to use matching consumer groups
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
    /// Operation: produce, consume, manage or group. A manage grant allows creating, altering and deleting
    /// topics. A group grant also allows reset and delete and, unless its
    /// pattern is '*', closes the matching groups to users without one. Narrower ones are create, describe,
    /// describe_configs, describe_group and, with the pattern '*', describe_cluster. For Kafka's transactional
    /// ids, transaction and describe_transaction work like the group grants
    operation: String,
    /// Topic, group or transactional id, or a prefix pattern such as 'orders.*' (quote it to prevent shell expansion)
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
    entries.shared_sort();
    if args.json {
        return Ok(print::json(&entries)?);
    }
    if entries.is_empty() {
        return print::empty_placeholder("(no acls)");
    }
    let separator = print::separator();
    for access::AclEntry { operation, resource } in &entries {
        let operation = print::printable(operation);
        let pattern = print::printable(resource);
        print::line(&format_args!("{operation}{separator}{pattern}"))?;
    }
    Ok(())
}

async fn grant(args: AclEntry) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    client.grant_acl(&args.name, &args.operation, &args.pattern).await?;
    warn_if_ineffective(&client, &args).await;
    let AclEntry { name, operation, pattern, .. } = &args;
    if operation == "group" && pattern != "*" {
        print::note(&"Note: the matching groups are now closed to users without a grant for them");
    }
    Ok(print::line(&format_args!("granted {operation} on \"{pattern}\" to \"{name}\""))?)
}

async fn revoke(args: AclEntry) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    client.revoke_acl(&args.name, &args.operation, &args.pattern).await?;
    warn_if_ineffective(&client, &args).await;
    let AclEntry { name, operation, pattern, .. } = &args;
    if operation == "group" {
        print::note(
            &"Note: a group that no grant reserves is open to all consumers of its topic, unless the broker \
              sets MALACHI_GROUP_ACL_STRICT",
        );
    }
    Ok(print::line(&format_args!("revoked {operation} on \"{pattern}\" from \"{name}\""))?)
}

/// The change is already made, so a failure of this lookup is ignored.
async fn warn_if_ineffective(client: &Client, entry: &AclEntry) {
    if let Ok(page) = client.describe_users(entry.name.as_bytes(), 1).await
        && let Some(warning) = access::acl_warning(&page, &entry.name, &entry.operation)
    {
        print::note(&format_args!("warning: {warning} (see `malachi user --help`)"));
    }
}
