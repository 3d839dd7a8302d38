//! `malachi user`: manages user accounts.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use client::Credentials;
use types::collections::SharedSort;
use views::access::User;
use views::user_transfer::{ExportedUser, ImportEntry, ImportReport};

use super::consent::Consent;
use crate::connect::{self, ConnectArgs};
use crate::{failure, print};

/// Subcommands of `user`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List users with their permissions and roles
    #[command(visible_alias = "ls")]
    List(List),
    /// Create a user, who has no access until --perms or `acl grant` gives some
    #[command(alias = "add")]
    Create(Create),
    /// Change a user's password. Anyone may change their own, by logging in with the current one
    Passwd(Passwd),
    /// Replace a user's cluster-wide permissions
    Perms(Perms),
    /// Delete a user with their ACL entries and sessions
    #[command(visible_alias = "rm")]
    Delete(Delete),
    /// Set a user's role
    Role(Role),
    /// Unlock a user who is locked out after failed logins
    Unlock(Unlock),
    /// Print all users as JSON, without password hashes
    Export(Export),
    /// Create users from password hashes, skipping existing names and malformed entries
    Import(Import),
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
    /// Password (- to read it from standard input; default: generate one and print it)
    password: Option<String>,
    /// Comma-separated cluster-wide permissions: admin, produce, consume (default: none)
    #[arg(long, value_delimiter = ',')]
    perms: Vec<String>,
    /// Role to assign: viewer, operator or admin
    #[arg(long, value_parser = ["viewer", "operator", "admin"])]
    role: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user passwd`.
#[derive(Debug, clap::Args)]
pub(crate) struct Passwd {
    /// User name
    name: String,
    /// New password (- to read it from standard input, before the line of --password-stdin)
    password: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user perms`.
#[derive(Debug, clap::Args)]
pub(crate) struct Perms {
    /// User name
    name: String,
    /// Comma-separated permissions: admin, produce, consume (none leaves only the user's ACL entries)
    permissions: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user export`.
#[derive(Debug, clap::Args)]
pub(crate) struct Export {
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user import`.
#[derive(Debug, clap::Args)]
pub(crate) struct Import {
    /// JSON list of objects with username, password_hash (Argon2), permissions and role (- for standard input)
    file: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user delete`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("yes", |yes| yes.help("Do not ask (it only warns when standard input is not a terminal)")))]
pub(crate) struct Delete {
    /// User name
    name: String,
    #[command(flatten)]
    consent: Consent,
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
        Command::Perms(args) => perms(args).await,
        Command::Export(args) => export(args).await,
        Command::Import(args) => import(args).await,
        Command::Delete(args) => delete(args).await,
        Command::Role(args) => role(args).await,
        Command::Unlock(args) => unlock(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn list(args: List) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let mut users: Vec<_> = client.users().await?.into_iter().map(User::from).collect();
    users.shared_sort();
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

/// Returns 192 random bits as text.
pub(super) fn generate_password() -> anyhow::Result<String> {
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes).map_err(|error| anyhow::anyhow!("cannot generate a password: {error}"))?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

async fn create(args: Create) -> anyhow::Result<()> {
    let password = match &args.password {
        Some(argument) => connect::read_password(argument)?,
        None => generate_password()?,
    };
    let permissions = parse_permissions(args.perms.iter().map(String::as_str));
    let client = args.connect.open(connect::ADMIN).await?;
    match &args.role {
        Some(role) => client.create_user_with_role(&args.name, &password, &permissions, role).await?,
        None => client.create_user(&args.name, &password, &permissions).await?,
    }
    let name = &args.name;
    print::line(&format_args!("created user \"{name}\" [{}]", permissions.join(", ")))?;
    if args.password.is_none() {
        print::line(&format_args!("password: {password}"))?;
    }
    if let Some(role) = &args.role {
        print::line(&format_args!("set role of \"{name}\" to {role}"))?;
    }
    if name == types::acl::ANONYMOUS {
        print::note(
            &"warning: in production, this account gives nothing to the clients that do not log in; use \
              `malachi acl grant ANONYMOUS`",
        );
    }
    Ok(())
}

async fn passwd(args: Passwd) -> anyhow::Result<()> {
    let password = connect::read_password(&args.password)?;
    let mut options = args.connect.options(connect::ADMIN)?;
    let client = args.connect.open_with(&mut options).await?;
    match &options.credentials {
        Credentials::Password { user, password: current } if *user == args.name => {
            client.change_own_password(current, &password).await?
        }
        _ => client.change_password(&args.name, &password).await?,
    }
    Ok(print::line(&format_args!("changed password for \"{}\"", args.name))?)
}

async fn perms(args: Perms) -> anyhow::Result<()> {
    let permissions = parse_permissions(args.permissions.split(','));
    let client = args.connect.open(connect::ADMIN).await?;
    client.set_permissions(&args.name, &permissions).await?;
    Ok(print::line(&format_args!("set permissions of \"{}\" to [{}]", args.name, permissions.join(", ")))?)
}

/// The broker validates the names, and so refuses `none` in a longer list.
fn parse_permissions<'a>(items: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let names: Vec<_> = items.map(str::trim).filter(|name| !name.is_empty()).collect();
    if names == ["none"] { Vec::new() } else { names }
}

async fn export(args: Export) -> anyhow::Result<()> {
    let users = args.connect.open(connect::ADMIN).await?.export_users().await?;
    Ok(print::json(&users.into_iter().map(ExportedUser::from).collect::<Vec<_>>())?)
}

async fn import(args: Import) -> anyhow::Result<()> {
    // With --password-stdin, the password precedes the list.
    let mut options = args.connect.options(connect::ADMIN)?;
    let text = if args.file == Path::new("-") {
        types::text::read(&mut *crate::input::stdin_text())
    } else {
        std::fs::File::open(&args.file).and_then(types::text::read)
    };
    let text = text.with_context(|| format!("cannot read {}", args.file.display()))?;
    let entries: Vec<serde_json::Value> = serde_json::from_str(&text)
        .map_err(|error| failure::usage(format!("expected a JSON list of users: {error}")))?;
    let client = args.connect.open_with(&mut options).await?;
    let mut report = ImportReport::default();
    let mut progress = print::Progress::of("importing users");
    for (done, entry) in (0..).zip(&entries) {
        progress.set(done, entries.len() as u64);
        let outcome = match ImportEntry::parse(entry) {
            Ok((user, hash)) => match client.import_user(user, &hash).await {
                Ok(()) => Ok(()),
                Err(error) => Err(error.reason().ok_or(error)?),
            },
            Err(reason) => Err(reason),
        };
        report.record(outcome).map_err(client::Error::Refused)?;
    }
    progress.finish();
    if args.json {
        return Ok(print::json(&report)?);
    }
    report.problems.iter().for_each(|problem| print::note(&format_args!("skipped {problem}")));
    Ok(print::line(&format_args!("imported {}, skipped {}", report.imported, report.skipped))?)
}

async fn delete(args: Delete) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    // Deleting a user does not need the permission to list them, so this may fail.
    let users = client.users().await;
    let name = Some(args.name.as_bytes());
    let is_unknown = users.is_ok_and(|users| users.iter().all(|user| user.username.as_deref() != name));
    args.consent.confirm_on_terminal(&format!(
        "User {:?} loses its password, ACL entries and sessions.",
        args.name
    ))?;
    client.delete_user(&args.name).await?;
    print::line(&format_args!("deleted user {:?}", args.name))?;
    print::note(if is_unknown { &NO_ACCOUNT_NOTE } else { &CERTIFICATES_NOTE });
    Ok(())
}

const CERTIFICATES_NOTE: &str = "Client certificates with this name are refused on every port, but only while the \
    cluster remembers the deletion. Only a deny rule is permanent: see `malachi acl add --help`.";
const NO_ACCOUNT_NOTE: &str = "There was no such account, so this stops no client certificate of that name. Only a \
    deny rule does that permanently: see `malachi acl add --help`.";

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
