//! `malachi profile`: saves connections under a name.

use std::io::IsTerminal;
use std::process::ExitCode;

use serde_json::{Value, json};

use super::consent::Consent;
use crate::connect::profile::{NONE, Profile, Profiles};
use crate::connect::schema_registry::RegistryArgs;
use crate::connect::{self, ConnectArgs};
use crate::failure;
use crate::print::{self, Table};

/// Subcommands of `profile`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Save the connection options and their variables, including MALACHI_PASS, as a new profile
    ///
    /// The first profile becomes the current one. With --profile, the new one starts as a copy of that one.
    /// For example: `malachi profile create prod --brokers n1,n2,n3 --ca ca.pem --user alice`.
    #[command(aliases = ["add", "save"])]
    Create(Save),
    /// Change the given connection options of a profile, and keep the others
    Set(Save),
    /// Make a profile the current one ("none" for no profile)
    #[command(alias = "select")]
    Use(Name),
    /// List the profiles
    #[command(visible_alias = "ls")]
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a profile without its secrets
    #[command(aliases = ["describe", "info", "print"])]
    Show {
        /// Profile name (default: the current one)
        #[arg(env = "MALACHI_PROFILE")]
        name: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a profile
    #[command(visible_alias = "rm")]
    Delete {
        /// Profile name
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

/// Arguments of `profile use`.
#[derive(Debug, clap::Args)]
pub(crate) struct Name {
    /// Profile name
    name: String,
}

/// Arguments of `profile create` and `profile set`.
#[derive(Debug, clap::Args)]
pub(crate) struct Save {
    /// Profile name
    #[arg(value_parser = parse_name)]
    name: String,
    /// Also make it the current profile
    #[arg(long = "use", alias = "select")]
    select: bool,
    #[command(flatten)]
    registry: Box<RegistryArgs>,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_valid = text != NONE && types::name::is_valid(text.as_bytes(), 64);
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected 1 to 64 characters from `A-Z a-z 0-9 . _ @ : / + -`, other than \"none\"")
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let file = Profiles::load().map_err(failure::usage)?;
    match command {
        Command::Create(args) => save(&file, &args, true)?,
        Command::Set(args) => save(&file, &args, false)?,
        Command::List { json } => list(&file, json)?,
        Command::Show { name, json } => show(&file, name, json)?,
        Command::Use(Name { name }) => {
            Profiles::update(|file| {
                file.current = (name != NONE).then(|| file.get(&name).map(|_| name.clone())).transpose()?;
                Ok(())
            })?;
            print::line(&format_args!("Current profile: {name}"))?;
        }
        Command::Delete { name, consent } => {
            file.get(&name).map_err(failure::usage)?;
            consent.confirm_permanent(&format!(
                "Profile {name:?} will be deleted, with any secret that it has."
            ))?;
            Profiles::update(|file| {
                file.get(&name)?;
                file.profiles.remove(&name);
                file.current.take_if(|current| *current == name);
                Ok(())
            })?;
            print::line(&format_args!("Profile {name:?} deleted"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn save(file: &Profiles, args: &Save, is_new: bool) -> anyhow::Result<()> {
    let name = &args.name;
    let base = args.connect.typed_profile().or((!is_new).then_some(name.as_str()));
    let base = base.map(|name| file.get(name)).transpose().map_err(failure::usage)?;
    let mut profile = args.connect.over(base)?;
    if profile.lacks_password() && std::io::stdin().is_terminal() {
        profile.password = Some(connect::password_from_stdin("Password (empty to save none): ")?);
    }
    profile.password.take_if(|password| password.is_empty());
    // The profile must work from any directory.
    for path in [&mut profile.ca, &mut profile.cert, &mut profile.cert_key, &mut profile.token_file]
        .into_iter()
        .flatten()
    {
        *path = std::path::absolute(&*path)?;
    }
    // Finds unreadable files now, not at the first use.
    profile.options(connect::ADMIN)?;
    profile.schema_registry = args.registry.over(profile.schema_registry.take(), base.is_none())?;
    if let Some(registry) = &profile.schema_registry {
        registry.client()?;
    }
    let mut is_current = false;
    let path = Profiles::update(|file| {
        if args.select || file.profiles.is_empty() {
            file.current = Some(name.clone());
        }
        is_current = file.current.as_ref() == Some(name);
        match file.profiles.insert(name.clone(), profile) {
            Some(_) if is_new => {
                Err(format!("profile {name:?} exists; change it with `malachi profile set`"))
            }
            _ => Ok(()),
        }
    })?;
    let status = if is_current {
        "it is the current profile".to_owned()
    } else {
        format!("select it with `malachi profile use {}`", types::text::quote(name))
    };
    Ok(print::line(&format_args!("Profile {name:?} saved in {}; {status}", path.display()))?)
}

fn list(file: &Profiles, json: bool) -> std::io::Result<()> {
    if json {
        return print::json(
            &file.profiles.iter().map(|(name, profile)| view(file, name, profile)).collect::<Value>(),
        );
    }
    let yes_no = |yes| if yes { "yes" } else { "no" }.to_owned();
    let mut table = Table::new(&["PROFILE", "CURRENT", "BROKERS", "TLS", "LOGIN"]);
    for (name, profile) in &file.profiles {
        table.row(vec![
            name.clone(),
            yes_no(file.current.as_ref() == Some(name)),
            profile.brokers.join(","),
            yes_no(profile.uses_tls()),
            profile.login().unwrap_or("-").to_owned(),
        ]);
    }
    table.print("(no profiles; see `malachi profile create --help`)")
}

fn show(file: &Profiles, name: Option<String>, json: bool) -> anyhow::Result<()> {
    let name = name.or(file.current.clone()).ok_or_else(|| failure::usage("there is no current profile"))?;
    let view = view(file, &name, file.get(&name).map_err(failure::usage)?);
    if json {
        return Ok(print::json(&view)?);
    }
    let mut table = Table::new(&["FIELD", "VALUE"]);
    for (field, value) in view.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        table.row(vec![field.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned)]);
    }
    Ok(table.print("")?)
}

fn view(file: &Profiles, name: &str, profile: &Profile) -> Value {
    let [password, token] =
        [&profile.password, &profile.token].map(|secret| secret.as_ref().map(|_| "(hidden)".to_owned()));
    let mut view = json!(Profile { password, token, ..profile.clone() });
    if profile.schema_registry.as_ref().is_some_and(|registry| registry.password.is_some()) {
        view["schema_registry"]["password"] = "(hidden)".into();
    }
    view["name"] = name.into();
    view["tls"] = profile.uses_tls().into();
    view["current"] = (file.current.as_deref() == Some(name)).into();
    view
}
