//! Connection flags shared by all client commands.

use std::io::BufRead;
use std::path::PathBuf;

use anyhow::{Context, bail};
use client::{Client, ClusterId, Compression, Credentials, Options, Reason, Tls, TlsFiles, TokenSource};

use crate::environment;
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

fn parse_cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32 && !text.starts_with('+'));
    id.map(ClusterId).ok_or("expected 32 hexadecimal digits, as printed by `malachi cluster status`")
}

/// Broker address and credentials.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectArgs {
    /// Host name or IP address of any broker in the cluster (the bootstrap server)
    #[arg(long, env = "MALACHI_HOST", default_value = "localhost", value_parser = environment::parse_host)]
    host: String,
    /// Client port of that broker
    #[arg(long, env = environment::port_variable(), default_value_t = 4040, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Comma-separated brokers of the same cluster to try if --host is unreachable
    #[arg(
        long = "fallback-brokers",
        env = "MALACHI_FALLBACK_BROKERS",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        value_parser = environment::parse_address
    )]
    fallback_addresses: Vec<String>,
    /// Connect only to --host and --fallback-brokers, never to the addresses that brokers advertise
    #[arg(long)]
    no_direct_routing: bool,
    /// Use only brokers of this cluster; `malachi cluster status` prints the ID (default: the cluster of the
    /// first broker reached)
    #[arg(long, env = "MALACHI_CLUSTER_ID", value_name = "ID", value_parser = parse_cluster_id)]
    cluster_id: Option<ClusterId>,
    /// User to authenticate as, with the password in MALACHI_PASS (default: a development broker's built-in
    /// producer, consumer, app or admin user, depending on the command)
    #[arg(long, env = "MALACHI_USER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Read the password from the first line of standard input
    #[arg(long)]
    pub(crate) password_stdin: bool,
    /// Log in with this JSON Web Token instead of a password. Prefer the variable: other users of this host can
    /// see arguments
    #[arg(long, env = "MALACHI_TOKEN", hide_env_values = true, value_name = "JWT", conflicts_with_all = ["token_file", "password_stdin"])]
    token: Option<String>,
    /// Log in with the JSON Web Token in this file, which is read again for every connection
    #[arg(long, env = "MALACHI_TOKEN_FILE", value_name = "FILE", conflicts_with = "password_stdin")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsFlags,
}

/// TLS flags. Any of them enables TLS.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "TLS")]
struct TlsFlags {
    /// Connect with TLS (implied by --ca, --cert and --insecure)
    #[arg(long)]
    tls: bool,
    /// PEM file of trusted CA certificates (default: the system trust store)
    #[arg(long, value_name = "FILE", conflicts_with = "insecure")]
    ca: Option<PathBuf>,
    /// PEM client certificate for mutual TLS. Without a user, password or token, it is also the login
    #[arg(long, value_name = "FILE", requires = "cert_key")]
    cert: Option<PathBuf>,
    /// PEM private key for --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    cert_key: Option<PathBuf>,
    /// Skip verification of the broker's certificate
    #[arg(long)]
    insecure: bool,
}

impl TlsFlags {
    fn enabled(&self) -> bool {
        self.tls || self.ca.is_some() || self.cert.is_some() || self.insecure
    }

    fn load(&self) -> anyhow::Result<Option<Tls>> {
        if !self.enabled() {
            return Ok(None);
        }
        let files = TlsFiles {
            ca_file: self.ca.clone(),
            identity: self.cert.clone().zip(self.cert_key.clone()),
            insecure: self.insecure,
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

impl ConnectArgs {
    /// `host:port`.
    pub(crate) fn address(&self) -> String {
        // An IPv6 address needs brackets.
        if self.host.contains(':') && !self.host.starts_with('[') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// The broker and its fallbacks, separated by commas.
    pub(crate) fn all_addresses(&self) -> String {
        [&[self.address()], &self.fallback_addresses[..]].concat().join(",")
    }

    /// The user that will log in, for display. Only the broker knows whom a token or certificate names.
    pub(crate) fn user(&self, default: Login) -> &str {
        if self.token.is_some() || self.token_file.is_some() {
            "<token>"
        } else if self.logs_in_by_certificate() {
            "<certificate>"
        } else {
            self.user.as_deref().unwrap_or(default.user)
        }
    }

    fn logs_in_by_certificate(&self) -> bool {
        let has_password = self.password_stdin || std::env::var_os("MALACHI_PASS").is_some();
        self.tls.cert.is_some() && self.user.is_none() && !has_password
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
        let user = self.user(default).to_owned();
        Ok(match std::env::var("MALACHI_PASS") {
            _ if self.password_stdin => Credentials::Password { user, password: password_from_stdin()? },
            Ok(password) => Credentials::Password { user, password },
            Err(std::env::VarError::NotPresent) => {
                Credentials::DevelopmentPassword { user, password: default.password.to_owned() }
            }
            Err(std::env::VarError::NotUnicode(_)) => bail!(failure::usage("MALACHI_PASS is not UTF-8")),
        })
    }

    /// Builds the client options, reading the password and the TLS files.
    pub(crate) fn options(&self, default: Login) -> anyhow::Result<Options> {
        failure::set_user(self.user(default));
        let tls = self.tls.load()?;
        let fallback_addresses = self.fallback_addresses.clone();
        Ok(Options {
            tls,
            fallback_addresses,
            direct_routing: !self.no_direct_routing,
            cluster_id: self.cluster_id,
            on_login_retry: failure::RetryLog::record_login,
            ..Options::with_credentials(self.address(), self.credentials(default)?)
        })
    }

    /// Connects and authenticates.
    pub(crate) async fn open(&self, default: Login) -> anyhow::Result<Client> {
        self.open_with(&mut self.options(default)?).await
    }

    /// Connects and authenticates with previously built options. Pins the cluster id in them, so that further
    /// connections reach the same cluster.
    pub(crate) async fn open_with(&self, options: &mut Options) -> anyhow::Result<Client> {
        let client = Client::connect_with(options.clone()).await.map_err(failure::on_connect)?;
        options.cluster_id = client.cluster_id();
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

/// Resolves a password argument. `-` reads the first line of standard input. Any other value is used with a
/// warning, because arguments are visible to all users of the host.
pub(crate) fn read_password(argument: &str) -> anyhow::Result<String> {
    if argument == "-" {
        return password_from_stdin();
    }
    print::note(
        &"warning: a password on the command line is visible to other users of this host; pass - to \
             read it from standard input",
    );
    Ok(argument.to_owned())
}

fn password_from_stdin() -> anyhow::Result<String> {
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line).context("cannot read the password")?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
