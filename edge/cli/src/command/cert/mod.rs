//! `malachi cert`: creates a CA and certificates in a local directory.
//!
//! A certificate is `NAME.pem` and its key is `NAME-key.pem`. No command destroys the content of a file.

mod authority;
#[cfg(feature = "server")]
mod credentials;

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use rcgen::KeyPair;

use self::authority::{Authority, CA_DAYS};
use crate::print;

pub(super) use authority::Subject;
#[cfg(feature = "server")]
pub(super) use credentials::Credentials;

pub(super) const CA: &str = "ca";
const DAYS_DEFAULT: u32 = 365;

/// Subcommands of `cert`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a CA and a certificate for each node, and print the settings that use them
    ///
    /// For example: `malachi cert init n1=10.0.0.1 n2=10.0.0.2 n3=n3.example.com,10.0.0.3`.
    Init(Nodes),
    /// Issue certificates for more nodes from the existing CA
    Node(Nodes),
    /// Issue a client certificate, which is never accepted as a node
    Client {
        /// The certificate's common name. It logs in as the user CN=NAME
        #[arg(value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        store: Store,
    },
    /// Extend certificates, keeping their keys; each old one is kept as NAME.pem.1, .2 and so on
    Renew {
        /// Names of nodes or clients
        #[arg(required = true, value_name = "NAME", value_parser = parse_name)]
        names: Vec<String>,
        #[command(flatten)]
        store: Store,
    },
}

/// Arguments of `cert init` and `cert node`.
#[derive(Debug, clap::Args)]
pub(crate) struct Nodes {
    /// `HOST` or `NAME=HOST,HOST`: every DNS name and IP address of a node, its peer address first
    #[arg(required = true, value_name = "NODE", value_parser = parse_node)]
    nodes: Vec<(String, Subject)>,
    #[command(flatten)]
    store: Store,
}

/// The flags that all subcommands share.
#[derive(Debug, clap::Args)]
pub(crate) struct Store {
    /// Directory of the CA and the certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Days until the certificates expire; the CA lasts ten years
    #[arg(long, default_value_t = DAYS_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(CA_DAYS)))]
    days: u32,
}

pub(crate) struct NewFile {
    pub(super) path: PathBuf,
    content: String,
    mode: u32,
}

impl NewFile {
    pub(super) fn public(path: PathBuf, content: String) -> Self {
        Self { path, content, mode: 0o644 }
    }

    pub(super) fn private(path: PathBuf, content: String) -> Self {
        Self { path, content, mode: 0o600 }
    }
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Init(Nodes { nodes, store }) => {
            let exists = store.certificate(CA).exists();
            anyhow::ensure!(!exists, "{} already has a CA; use `malachi cert node`", store.dir.display());
            let key = new_key()?;
            let pem = Authority::self_sign(&key)?;
            let files = store.pair(CA, pem.clone(), &key).into();
            let created = DirBuilder::new().recursive(true).mode(0o700).create(&store.dir);
            created.with_context(|| format!("cannot create {}", store.dir.display()))?;
            store.issue(&Authority::open(&pem, key)?, &nodes, files)?;
        }
        Command::Node(Nodes { nodes, store }) => store.issue(&store.authority()?, &nodes, Vec::new())?,
        Command::Client { name, store } => {
            let subject = Subject { common_name: name.clone(), hosts: Vec::new() };
            store.issue(&store.authority()?, &[(name, subject)], Vec::new())?;
        }
        Command::Renew { names, store } => store.renew(&names)?,
    }
    Ok(ExitCode::SUCCESS)
}

impl Store {
    /// Creates `files` and a certificate and key for each subject, and prints how to use them.
    fn issue(
        &self,
        ca: &Authority,
        subjects: &[(String, Subject)],
        mut files: Vec<NewFile>,
    ) -> anyhow::Result<()> {
        for (name, subject) in subjects {
            let key = new_key()?;
            files.extend(self.pair(name, ca.issue(subject, &key, self.days)?, &key));
        }
        create_all(&files)?;
        print::line(&format!("# Keep {} private. No node or client needs it.", self.key(CA).display()))?;
        subjects.iter().try_for_each(|(name, subject)| self.print_usage(name, subject))
    }

    fn print_usage(&self, name: &str, subject: &Subject) -> anyhow::Result<()> {
        let show = |path| std::path::absolute(path).map(|path| types::text::quote(path.display()));
        let ca = show(self.certificate(CA))?;
        let cert = show(self.certificate(name))?;
        let key = show(self.key(name))?;
        let Some(host) = subject.peer_host() else {
            print::line(&format!(
                "\n# Broker settings that verify client certificates\nMALACHI_TLS_VERIFY=verify_peer\n\
                 MALACHI_TLS_CACERTFILE={ca}\nMALACHI_MTLS_AUTH=true\n\n\
                 # Flags for client {name}, which logs in as the user CN={name}\n--ca {ca} --cert {cert} --cert-key {key}"
            ))?;
            return Ok(());
        };
        print::line(&format!("\n# Settings for node {name}. Clients connect with --ca {ca}"))?;
        print::line(&format!("MALACHI_PEER_ADDRESS={host}\nMALACHI_PEER_TLS_CACERTFILE={ca}"))?;
        for prefix in ["MALACHI_PEER_TLS", "MALACHI_TLS"] {
            print::line(&format!("{prefix}_CERTFILE={cert}\n{prefix}_KEYFILE={key}"))?;
        }
        Ok(())
    }

    fn renew(&self, names: &[String]) -> anyhow::Result<()> {
        let ca = self.authority()?;
        let mut files = Vec::new();
        for name in names {
            let path = self.certificate(name);
            let renewed = self.read(name).and_then(|(pem, key)| ca.renew(&pem, &key, self.days));
            let content = renewed.with_context(|| format!("cannot renew {name}"))?;
            files.push(NewFile::public(path.with_extension("pem.new"), content));
        }
        create_all(&files)?;
        for (name, new) in names.iter().zip(files) {
            let path = self.certificate(name);
            let mut backups = (1..u32::MAX).map(|number| path.with_extension(format!("pem.{number}")));
            let backup =
                backups.find(|backup| backup.symlink_metadata().is_err()).context("too many backups")?;
            // The rename lets a running broker see either the old or the new certificate.
            let replaced = fs::copy(&path, &backup).and_then(|_| fs::rename(new.path, &path));
            replaced.with_context(|| format!("cannot replace {}", path.display()))?;
            print::line(&format!("renewed {}; the old certificate is {}", path.display(), backup.display()))?;
        }
        Ok(())
    }

    fn authority(&self) -> anyhow::Result<Authority> {
        let opened = self.read(CA).and_then(|(pem, key)| Authority::open(&pem, key));
        opened.with_context(|| format!("no usable CA in {} (see `malachi cert init`)", self.dir.display()))
    }

    fn read(&self, name: &str) -> anyhow::Result<(String, KeyPair)> {
        let read = |path: &Path| {
            File::open(path).and_then(types::text::read).with_context(|| path.display().to_string())
        };
        Ok((read(&self.certificate(name))?, KeyPair::from_pem(&read(&self.key(name))?)?))
    }

    fn pair(&self, name: &str, certificate: String, key: &KeyPair) -> [NewFile; 2] {
        [
            NewFile::public(self.certificate(name), certificate),
            NewFile::private(self.key(name), key.serialize_pem()),
        ]
    }

    fn certificate(&self, name: &str) -> PathBuf {
        // A user name may contain slashes.
        self.dir.join(format!("{}.pem", name.replace('/', "_")))
    }

    fn key(&self, name: &str) -> PathBuf {
        self.certificate(&format!("{name}-key"))
    }
}

/// Creates every file or none. Fails if one exists.
pub(super) fn create_all(files: &[NewFile]) -> anyhow::Result<()> {
    let mut created = Vec::new();
    let result = files.iter().try_for_each(|NewFile { path, content, mode }| {
        let written =
            File::options().write(true).create_new(true).mode(*mode).open(path).and_then(|mut file| {
                created.push(path);
                file.write_all(content.as_bytes())?;
                file.sync_all()
            });
        written.with_context(|| format!("cannot create {}, so nothing was changed", path.display()))
    });
    result.inspect_err(|_| created.into_iter().for_each(|path| drop(fs::remove_file(path))))
}

fn parse_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._@:/+-".contains(c);
    // It is also part of file names.
    let bytes_max = 128;
    if !(1..=bytes_max).contains(&name.len()) || !name.chars().all(is_allowed) {
        return Err(format!("a name has 1 to {bytes_max} letters, digits or characters of ._@:/+-"));
    }
    Ok(name.to_owned())
}

pub(super) fn parse_node(text: &str) -> Result<(String, Subject), String> {
    let (name, hosts) = text.split_once('=').unwrap_or((text, text));
    let is_label = |label: &str| {
        (1..64).contains(&label.len()) && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let hosts = hosts.split(',').map(|host| host.trim_matches(['[', ']'])).map(|host| {
        let is_dns_name = host.split('.').all(is_label) && host.contains(char::is_alphabetic);
        let is_valid = is_dns_name || host.parse::<IpAddr>().is_ok();
        is_valid
            .then(|| host.to_owned())
            .ok_or(format!("{host:?} is not a DNS name or IP address without a port"))
    });
    // The prefix keeps a node from logging in as the user of the same name.
    let subject = Subject { common_name: format!("node {name}"), hosts: hosts.collect::<Result<_, _>>()? };
    Ok((parse_name(name)?, subject))
}

/// Every TLS client supports P-256. The library's default has changed before, to a curve with slower handshakes.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
