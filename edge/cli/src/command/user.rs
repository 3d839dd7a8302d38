//! `malachi user`: manages user accounts.

use std::net::IpAddr;
use std::process::ExitCode;

use client::{UserV2, features};
use views::access::User;

use crate::connect::{self, ConnectArgs};
use crate::print;

/// Subcommands of `user`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List users with their permissions and roles
    List(List),
    /// Create a user
    Create(Create),
    /// Change a user's password
    Passwd(Passwd),
    /// Delete a user with their ACL entries and sessions
    Delete(Delete),
    /// Set a user's role for the web console and HTTP API
    Role(Role),
    /// Unlock a user who is locked out after failed logins
    Unlock(Unlock),
}

/// Arguments of `user list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user create`.
#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    /// User name
    name: String,
    /// Password (- to read it from standard input)
    password: String,
    /// Comma-separated cluster-wide permissions: admin, produce, consume
    #[arg(long, value_delimiter = ',', default_value = "produce,consume")]
    perms: Vec<String>,
    /// Role for the web console and HTTP API: viewer, operator or admin
    #[arg(long)]
    role: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user passwd`.
#[derive(Debug, clap::Args)]
pub(crate) struct Passwd {
    /// User name
    name: String,
    /// New password (- to read it from standard input)
    password: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Delete {
    /// User name
    name: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user role`.
#[derive(Debug, clap::Args)]
pub(crate) struct Role {
    /// User name
    name: String,
    /// Role to assign: viewer, operator or admin (none removes the role)
    role: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user unlock`.
#[derive(Debug, clap::Args)]
pub(crate) struct Unlock {
    /// User name
    name: String,
    /// Unlock only logins from this IP address
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<IpAddr>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(args) => list(args).await,
        Command::Create(args) => create(args).await,
        Command::Passwd(args) => passwd(args).await,
        Command::Delete(args) => delete(args).await,
        Command::Role(args) => role(args).await,
        Command::Unlock(args) => unlock(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn list(args: List) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let features = client.server_info().map_or(0, |server| server.features);
    let users = if features & features::USER_ADMIN != 0 {
        client.users().await?
    } else if features & features::ROLES != 0 {
        client.list_users_v2().await?
    } else {
        let users = client.list_users().await?.into_iter();
        users
            .map(|user| UserV2 { username: user.username, permissions: user.permissions, role: None })
            .collect()
    };
    let mut users: Vec<_> = users.into_iter().map(User::from).collect();
    users.sort();
    if args.json {
        return Ok(print::json(&users)?);
    }
    let separator = print::separator();
    if users.is_empty() {
        return print::empty_placeholder("(no users)");
    }
    for user in users {
        let name = print::printable(&user.username);
        let permissions = print::printable(&user.permissions.join(", "));
        let role = user
            .role
            .as_ref()
            .map_or_else(String::new, |role| format!("{separator}role={}", print::printable(role)));
        print::line(&format_args!("{name}{separator}[{permissions}]{role}"))?;
    }
    Ok(())
}

async fn create(args: Create) -> anyhow::Result<()> {
    let password = connect::read_password(&args.password)?;
    let permissions: Vec<&str> =
        args.perms.iter().map(|item| item.trim()).filter(|p| !p.is_empty()).collect();
    let client = args.connect.open(connect::ADMIN).await?;
    client.create_user(&args.name, &password, &permissions).await?;
    let name = &args.name;
    print::line(&format_args!("created user \"{name}\" [{}]", permissions.join(", ")))?;
    if let Some(role) = &args.role {
        // This is a second request. If the cluster does not support roles yet, the user remains without one.
        client.set_role(name, Some(role)).await?;
        print::line(&format_args!("set role of \"{name}\" to {role}"))?;
    }
    Ok(())
}

async fn passwd(args: Passwd) -> anyhow::Result<()> {
    let password = connect::read_password(&args.password)?;
    let client = args.connect.open(connect::ADMIN).await?;
    client.change_password(&args.name, &password).await?;
    Ok(print::line(&format_args!("changed password for \"{}\"", args.name))?)
}

async fn delete(args: Delete) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    client.delete_user(&args.name).await?;
    Ok(print::line(&format_args!("deleted user \"{}\"", args.name))?)
}

async fn role(args: Role) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let role = (args.role != "none").then_some(&args.role[..]);
    client.set_role(&args.name, role).await?;
    Ok(print::line(&format_args!("set role of \"{}\" to {}", args.name, args.role))?)
}

async fn unlock(args: Unlock) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let addresses = client.unlock_user(&args.name, args.ip).await?;
    Ok(print::line(&format_args!("unlocked \"{}\" ({addresses} addresses)", args.name))?)
}
