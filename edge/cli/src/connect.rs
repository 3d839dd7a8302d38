//! Connection flags shared by all client commands.

use std::io::BufRead;
use std::path::PathBuf;

use anyhow::{Context, bail};
use client::{Client, ClusterId, Compression, Options, Reason, Tls, TlsFiles};

use crate::failure;
use crate::print;

/// Default credentials of a development broker. Production brokers have none.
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
    #[arg(long, env = "MALACHI_HOST", default_value = "localhost")]
    host: String,
    /// Client port of that broker
    #[arg(long, env = "MALACHI_PORT", default_value_t = 4040, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Comma-separated brokers of the same cluster to try if --host is unreachable
    #[arg(
        long = "fallback-brokers",
        env = "MALACHI_FALLBACK_BROKERS",
        value_name = "HOST:PORT",
        value_delimiter = ','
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
    #[arg(long, env = "MALACHI_USER")]
    user: Option<String>,
    /// Read the password from the first line of standard input
    #[arg(long)]
    pub(crate) password_stdin: bool,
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
    /// PEM client certificate for mutual TLS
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

    /// The user that will log in.
    pub(crate) fn user(&self, default: Login) -> &str {
        self.user.as_deref().unwrap_or(default.user)
    }

    /// Builds the client options, reading the password and the TLS files.
    pub(crate) fn options(&self, default: Login) -> anyhow::Result<Options> {
        failure::set_user(self.user(default));
        let tls = self.tls.load()?;
        let password = match std::env::var("MALACHI_PASS") {
            _ if self.password_stdin => password_from_stdin()?,
            Ok(password) => password,
            Err(std::env::VarError::NotPresent) => default.password.to_owned(),
            Err(std::env::VarError::NotUnicode(_)) => bail!(failure::usage("MALACHI_PASS is not UTF-8")),
        };
        let fallback_addresses = self.fallback_addresses.clone();
        Ok(Options {
            tls,
            fallback_addresses,
            direct_routing: !self.no_direct_routing,
            cluster_id: self.cluster_id,
            ..Options::new(self.address(), self.user(default), password)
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
