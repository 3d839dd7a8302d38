//! Decides where and as whom a command connects.
//!
//! Flags win over variables, and variables over the profile. Two exceptions keep a command and its credentials
//! from reaching the wrong cluster: `--profile` on the command line ignores the variables, and a profile that
//! is merely the current one does not apply to a host that it does not list.

mod flags;
pub(crate) mod profile;
pub(crate) mod schema_registry;

use std::io::{BufRead, IsTerminal};

use anyhow::Context;
use clap::ArgMatches;
use clap::parser::ValueSource;
use client::{Client, Compression, Credentials, Options, Reason, Tls, TlsFiles, TokenSource};

use self::flags::Flags;
use self::profile::{Profile, Profiles};
use crate::failure;
use crate::print;

/// Default credentials of a development broker. They are never sent to any other broker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Login {
    user: &'static str,
    password: &'static str,
}

/// Default for commands that produce.
pub(crate) const PRODUCER: Login = Login { user: "producer", password: "producer123" };
/// Default for commands that consume.
pub(crate) const CONSUMER: Login = Login { user: "consumer", password: "consumer123" };

/// Default for admin commands.
pub(crate) const ADMIN: Login = Login { user: "admin", password: "admin123" };
/// Default for commands that both produce and consume.
pub(crate) const APP: Login = Login { user: "app", password: "app123" };

/// Parses the value of `--compression`.
pub(crate) fn parse_compression(name: &str) -> Result<Compression, String> {
    let known = Compression::ALL.into_iter().find(|compression| compression.name() == name);
    known.ok_or_else(|| format!("expected one of: {}", Compression::ALL.map(Compression::name).join(", ")))
}

/// The connection flags as given, before a profile fills their gaps.
#[derive(Clone, Debug)]
pub(crate) struct ConnectArgs {
    flags: Box<Flags>,
    /// Tells flags from variables and defaults.
    matches: ArgMatches,
    pub(crate) password_stdin: bool,
}

impl clap::Args for ConnectArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Flags::augment_args_for_update(command)
    }
}

impl clap::FromArgMatches for ConnectArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = Box::new(Flags::from_arg_matches(matches)?);
        Ok(Self { password_stdin: flags.password_stdin, flags, matches: matches.clone() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl ConnectArgs {
    /// The profile that `--profile` names on the command line.
    pub(crate) fn typed_profile(&self) -> Option<&str> {
        let is_typed = self.matches.value_source("profile") == Some(ValueSource::CommandLine);
        self.flags.profile.as_deref().filter(|name| is_typed && *name != profile::NONE)
    }

    /// Lays the flags over `saved`, or over the variables if there is no profile. Reads `--password-stdin`.
    pub(crate) fn over(&self, saved: Option<&Profile>) -> anyhow::Result<Profile> {
        let merged = self.flags.over(saved.cloned().unwrap_or_default(), &self.matches, saved.is_none());
        self.with_password(merged.map_err(failure::usage)?)
    }

    fn with_password(&self, mut settings: Profile) -> anyhow::Result<Profile> {
        if self.password_stdin {
            settings.password = Some(password_from_stdin("Password: ")?);
        }
        Ok(settings)
    }

    /// Returns the settings in effect, and the name of the profile that they come from.
    fn resolve(&self) -> Result<(Profile, Option<String>), String> {
        let over = |saved| self.flags.over(saved, &self.matches, self.typed_profile().is_none());
        // An empty variable counts as unset. An empty flag is a script's mistake, and names no profile.
        let named = self.typed_profile().or(self.flags.profile.as_deref().filter(|name| !name.is_empty()));
        let file = if named == Some(profile::NONE) { Profiles::default() } else { Profiles::load()? };
        if let Some(name) = named.or(file.current.as_deref()).filter(|name| *name != profile::NONE) {
            let saved = file.get(name)?;
            saved.check().map_err(|problem| format!("profile {name:?}: {problem}"))?;
            let merged = over(saved.clone())?;
            let Some(host) = merged
                .hosts()
                .find(|host| named.is_none() && !saved.hosts().any(|own| own == *host))
                .map(str::to_owned)
            else {
                return Ok((merged, Some(name.to_owned())));
            };
            print::note(&format_args!(
                "note: not using profile {name:?}, which does not list {host}; see --profile"
            ));
        }
        Ok((over(Profile::default())?, None))
    }

    /// Builds the client options, reading the profile, the password and the TLS files.
    pub(crate) fn options(&self, default: Login) -> anyhow::Result<Options> {
        self.settings(default)?.options(default)
    }

    /// The settings in effect. Reads the profile and the password.
    pub(crate) fn settings(&self, default: Login) -> anyhow::Result<Profile> {
        let (settings, profile) = self.resolve().map_err(failure::usage)?;
        let settings = self.with_password(settings)?;
        let user = settings.login().unwrap_or(default.user).to_owned();
        failure::set_destination(failure::Destination { brokers: settings.brokers.join(","), user, profile });
        Ok(settings)
    }

    /// Connects and authenticates.
    pub(crate) async fn open(&self, default: Login) -> anyhow::Result<Client> {
        self.open_with(&mut self.options(default)?).await
    }

    /// Connects and authenticates with previously built options. Pins the cluster id in them, so that further
    /// connections reach the same cluster.
    pub(crate) async fn open_with(&self, options: &mut Options) -> anyhow::Result<Client> {
        let client = match Client::connect_with(options.clone()).await {
            Ok(client) => client,
            Err(error) => return Err(Box::pin(failure::on_connect(error, options)).await),
        };
        options.cluster_id = Some(client.cluster_id());
        failure::set_client(&client);
        Ok(client)
    }

    /// Prints a note if the topic does not exist, because a consumer would otherwise see it as empty.
    ///
    /// This is not an error: a topic may be created after its consumers start. Other failures are left for
    /// the fetch to report.
    pub(crate) async fn warn_if_topic_missing(&self, client: &Client, topic: &str) {
        let found = client.describe_topic(topic, 0, 1).await;
        if found.is_err_and(|error| error.reason() == Some(Reason::NoSuchTopic)) {
            let advice = "see `malachi topic list` and `malachi topic create`";
            print::note(&format_args!("Note: topic {topic:?} does not exist yet ({advice})"));
        }
    }
}

impl Profile {
    /// Who logs in, for display, or `None` for a development broker's user. Only the broker knows whom a token
    /// or certificate names.
    pub(crate) fn login(&self) -> Option<&str> {
        if self.uses_token() {
            Some("<token>")
        } else if self.logs_in_by_certificate() {
            Some("<certificate>")
        } else {
            self.user.as_deref()
        }
    }

    fn logs_in_by_certificate(&self) -> bool {
        self.cert.is_some() && self.user.is_none() && self.password.is_none()
    }

    /// Builds the client options, reading the TLS files.
    pub(crate) fn options(&self, default: Login) -> anyhow::Result<Options> {
        self.check().map_err(failure::usage)?;
        let cluster_id = self.cluster_id.as_deref().map(profile::parse_cluster_id).transpose();
        Ok(Options {
            tls: self.load_tls()?,
            fallback_addresses: self.brokers[1..].to_vec(),
            direct_routing: !self.no_direct_routing,
            cluster_id: cluster_id.map_err(|problem| failure::usage(format!("cluster_id: {problem}")))?,
            on_retry: std::sync::Arc::new(failure::RetryLog::record_opening),
            ..Options::with_credentials(self.brokers[0].clone(), self.credentials(default)?)
        })
    }

    /// Chooses a token, else a password, else the certificate, else the development default.
    fn credentials(&self, default: Login) -> anyhow::Result<Credentials> {
        if let Some(token) = &self.token {
            anyhow::ensure!(!token.trim().is_empty(), failure::usage("--token or MALACHI_TOKEN is empty"));
            return Ok(Credentials::Token(TokenSource::fixed(token)));
        }
        if let Some(path) = &self.token_file {
            let file = std::fs::metadata(path).with_context(|| format!("cannot read {}", path.display()))?;
            // A pipe could be read for the first connection only.
            anyhow::ensure!(
                file.is_file() && file.len() > 0,
                failure::usage("--token-file is empty or not a regular file")
            );
            return Ok(Credentials::Token(TokenSource::file(path)));
        }
        if self.logs_in_by_certificate() {
            return Ok(Credentials::Certificate);
        }
        let user = self.user.as_deref().unwrap_or(default.user).to_owned();
        Ok(match self.password.clone() {
            Some(password) => Credentials::Password { user, password },
            None => Credentials::DevelopmentPassword { user, password: default.password.to_owned() },
        })
    }

    fn load_tls(&self) -> anyhow::Result<Option<Tls>> {
        if !self.uses_tls() {
            return Ok(None);
        }
        let files = TlsFiles {
            ca_file: self.ca.clone(),
            identity: self.cert.clone().zip(self.cert_key.clone()),
            insecure: self.insecure,
            ..TlsFiles::default()
        };
        if self.insecure {
            print::note(
                &"warning: --insecure skips certificate verification; the password is sent to an \
                 unverified server",
            );
        }
        Ok(Some(Tls::open(&files)?))
    }
}

/// Resolves a password argument. `-` reads the first line of standard input. Any other value is used with a
/// warning, because arguments are visible to all users of the host.
pub(crate) fn read_password(argument: &str) -> anyhow::Result<String> {
    if argument == "-" {
        return password_from_stdin("New password: ");
    }
    print::note(
        &"warning: a password on the command line is visible to other users of this host; pass - to \
             read it from standard input",
    );
    Ok(argument.to_owned())
}

/// Reads the next line that is not empty. A terminal shows `prompt` and does not echo.
pub(crate) fn password_from_stdin(prompt: &str) -> anyhow::Result<String> {
    if std::io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt).context("cannot read the password");
    }
    let mut input = crate::input::stdin_text();
    for line in (&mut *input).lines() {
        let line = line.context("cannot read the password")?;
        let password = line.trim_end_matches('\r');
        if !password.is_empty() {
            return Ok(password.to_owned());
        }
    }
    Ok(String::new())
}
