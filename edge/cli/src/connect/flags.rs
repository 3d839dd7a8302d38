//! The connection flags and their variables, and how they override a profile.

use std::path::PathBuf;

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::profile::{self, Profile};
use crate::environment;

/// Broker address and credentials.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(super) struct Flags {
    /// Saved connection to use, or "none" (default: the current one; see `malachi profile`)
    #[arg(long, alias = "context", env = "MALACHI_PROFILE", value_name = "NAME")]
    pub(super) profile: Option<String>,
    /// Comma-separated brokers of one cluster, tried in order; short for --host, --port and --fallback-brokers
    #[arg(long, short, aliases = ["bootstrap-server", "server"], value_name = "HOST[:PORT]")]
    #[arg(value_delimiter = ',', value_parser = parse_broker)]
    brokers: Vec<String>,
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
    cluster_id: Option<String>,
    /// User to authenticate as, with the password in MALACHI_PASS (default: a development broker's built-in
    /// producer, consumer, app or admin user, depending on the command)
    #[arg(long, env = "MALACHI_USER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Read the password from the first line of standard input, or ask for it on a terminal
    #[arg(long)]
    pub(super) password_stdin: bool,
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

impl Flags {
    /// Lays these flags over `saved`. Variables count too if `with_variables` is set.
    pub(super) fn over(
        &self,
        saved: Profile,
        matches: &ArgMatches,
        with_variables: bool,
    ) -> Result<Profile, String> {
        let is_typed = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        let counts = |id: &str| {
            is_typed(id) || (with_variables && matches.value_source(id) == Some(ValueSource::EnvVariable))
        };
        if is_typed("brokers") && (is_typed("host") || is_typed("fallback_addresses")) {
            return Err("--brokers cannot be combined with --host or --fallback-brokers".to_owned());
        }
        let mut profile = Profile { brokers: self.brokers_over(&saved.brokers, counts), ..saved };
        profile.no_direct_routing |= self.no_direct_routing;
        if counts("cluster_id") {
            profile.cluster_id.clone_from(&self.cluster_id);
        }
        self.tls.apply(&mut profile);

        // A login replaces the saved one as a whole, so that no password is tried for another user.
        let has_token = |given: &dyn Fn(&str) -> bool| given("token") || given("token_file");
        if has_token(&is_typed) || (has_token(&counts) && !is_typed("user")) {
            (profile.user, profile.password) = (None, None);
            (profile.token, profile.token_file) = (self.token.clone(), self.token_file.clone());
            return Ok(profile);
        }
        if counts("user") && self.user != profile.user {
            (profile.user, profile.password) = (self.user.clone(), None);
        }
        if counts("user") || self.password_stdin {
            (profile.token, profile.token_file) = (None, None);
        }
        if (with_variables || profile.lacks_password())
            && let Some(password) = std::env::var_os("MALACHI_PASS")
        {
            profile.password = Some(password.into_string().map_err(|_| "MALACHI_PASS is not UTF-8")?);
        }
        Ok(profile)
    }

    /// Returns at least one `HOST:PORT`.
    fn brokers_over(&self, saved: &[String], counts: impl Fn(&str) -> bool) -> Vec<String> {
        let first = saved.first().and_then(|address| address.rsplit_once(':'));
        let host = first.filter(|_| !counts("host")).map_or(&*self.host, |(host, _)| host);
        let port =
            first.filter(|_| !counts("port")).and_then(|(_, port)| port.parse().ok()).unwrap_or(self.port);
        let with_port = |broker: &str| match environment::parse_host(broker) {
            Ok(host) if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
            Ok(host) => format!("{host}:{port}"),
            Err(_) => broker.to_owned(),
        };
        if !self.brokers.is_empty() {
            return self.brokers.iter().map(|broker| with_port(broker)).collect();
        }
        let mut brokers = vec![with_port(host)];
        if counts("fallback_addresses") {
            brokers.extend_from_slice(&self.fallback_addresses);
        } else if !counts("host") && !counts("port") {
            brokers.extend(saved.iter().skip(1).cloned());
        }
        brokers
    }
}

impl TlsFlags {
    fn apply(&self, profile: &mut Profile) {
        profile.tls |= self.tls;
        if self.ca.is_some() || self.insecure {
            (profile.ca, profile.insecure) = (self.ca.clone(), self.insecure);
        }
        if self.cert.is_some() {
            (profile.cert, profile.cert_key) = (self.cert.clone(), self.cert_key.clone());
        }
    }
}

fn parse_broker(text: &str) -> Result<String, &'static str> {
    environment::parse_host(text).or_else(|_| environment::parse_address(text))
}

fn parse_cluster_id(text: &str) -> Result<String, &'static str> {
    profile::parse_cluster_id(text).map(|_| text.to_owned())
}
