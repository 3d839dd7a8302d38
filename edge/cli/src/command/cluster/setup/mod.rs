//! `malachi cluster init`, and `cluster add` with a node: write the files of production nodes.
//!
//! - The broker's own checks pass for every node before any file is created.
//! - No file is replaced, and only its owner can read one that has a secret.

mod claims;
mod clients;
mod node;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use server::config::differs_by_node;
use views::join::JoinSetting;

pub(super) use self::claims::Claims;
use self::node::{Node, Override, Settings, parse_node, parse_override};
use crate::command::cert::{NewFile, Store, Subject, create_all};
use crate::command::user::generate_password;
use crate::failure::{self, Code};
use crate::{print, units};

const PLAN_FILE: &str = "setup.toml";
const CERTS_DIR: &str = "certs";
/// The setting that `--retention` writes.
const RETENTION: &str = "retention_max_age_ms";

/// Every node of a new cluster starts from these.
const DEFAULTS: [(&str, &str); 5] = [
    ("config_env", "prod"),
    ("kafka_port", "9092"),
    ("kafka_scram", "true"),
    ("acl_strict", "true"),
    ("group_acl_strict", "true"),
];
/// With other values, the nodes would not form one cluster, or the clients' files would not work.
const RESERVED: [&str; 13] = [
    "config_env",
    "node_name",
    "seed_nodes",
    "cluster_secret",
    "admin_pass",
    "default_users",
    "disable_default_users",
    "require_tls",
    "tls_certfile",
    "tls_fail_if_no_peer_cert",
    "kafka_scram",
    "kafka_tls",
    "kafka_sasl_mechanisms",
];

/// Arguments of `cluster init`.
#[derive(Debug, clap::Args)]
pub(crate) struct Init {
    /// `HOST` or `NAME=HOST,HOST`: every DNS name and IP address of a node, the one to advertise first
    #[arg(required = true, value_name = "NODE", value_parser = parse_node)]
    nodes: Vec<(String, Subject)>,
    /// How long topics keep records unless they set their own limit, such as 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_retention)]
    retention: String,
    /// Directory to write to
    #[arg(long, default_value = "cluster")]
    dir: PathBuf,
    /// Take ca.pem, and each node's NAME.pem and NAME-key.pem, from here (default: create them)
    #[arg(long, value_name = "DIR")]
    certs: Option<PathBuf>,
    /// Where each node will have its files; `{node}` stands for its name
    #[arg(long, value_name = "DIR", default_value = "/etc/malachi", value_parser = parse_absolute)]
    config_dir: String,
    /// Where each node will store its data; `{node}` stands for its name
    #[arg(long, value_name = "DIR", default_value = "/var/lib/malachi", value_parser = parse_absolute)]
    data_dir: String,
    /// Any other setting, as `NAME=VALUE` for all nodes or `NODE:NAME=VALUE` for one (repeatable)
    #[arg(long, value_name = "SETTING", value_parser = parse_override)]
    set: Vec<Override>,
}

/// The arguments with which `cluster add` writes files.
#[derive(Debug, clap::Args)]
pub(super) struct NewNode {
    /// `HOST` or `NAME=HOST,HOST`: write this node's files, for a cluster that `cluster init` has set up
    #[arg(value_parser = parse_node)]
    pub(super) node: Option<(String, Subject)>,
    /// The directory that `cluster init` wrote
    #[arg(long, default_value = "cluster", requires = "node")]
    dir: PathBuf,
    /// A setting of the new node, as `NAME=VALUE` (repeatable)
    #[arg(long, value_name = "SETTING", value_parser = parse_override, requires = "node")]
    set: Vec<Override>,
}

/// What `init` leaves for `add`, because no running node tells it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Plan {
    config_dir: String,
    data_dir: String,
    /// Absolute, or relative to the directory of this file.
    certs: PathBuf,
    cluster_secret: String,
}

/// The running node whose settings a new one copies.
pub(super) struct Model {
    pub(super) name: String,
    pub(super) seeds: Vec<String>,
    /// Those of all nodes of its cluster.
    pub(super) claims: Claims,
    pub(super) settings: Vec<JoinSetting>,
}

pub(super) fn init(args: &Init) -> anyhow::Result<()> {
    args.check().map_err(failure::usage)?;
    let certs = args.certs.as_ref().map(std::path::absolute).transpose()?;
    let plan = Plan {
        config_dir: args.config_dir.clone(),
        data_dir: args.data_dir.clone(),
        certs: certs.unwrap_or_else(|| CERTS_DIR.into()),
        cluster_secret: generate_password()?,
    };
    let password = generate_password()?;
    let store = Store::at(args.dir.join(&plan.certs));
    let mut files = Vec::new();
    if args.certs.is_none() {
        files.extend(store.new_authority()?);
    }

    let mut shared: Settings =
        DEFAULTS.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    shared.insert("admin_pass".into(), password.clone());
    shared.insert(RETENTION.into(), args.retention.clone());
    shared.insert("initial_vnodes".into(), args.nodes.len().to_string());
    let mut nodes = Vec::new();
    let mut seeds = Vec::new();
    for (name, subject) in &args.nodes {
        let credentials = store.credentials(name, subject, &mut files).map_err(bad_input)?;
        let mut node = Node::new(name, subject, credentials, &plan);
        node.settings.extend(shared.clone());
        node.settings.extend(plan.paths(name));
        node.apply(&args.set);
        if args.nodes.len() >= 3 {
            node.require_two_replicas();
        }
        let peer = node.preview()?.peer;
        seeds.push(if peer.starts_with(&format!("{name}:")) { peer } else { format!("{name}@{peer}") });
        nodes.push(node);
    }

    let mut access = clients::Access::new(password, nodes[0].credentials.ca.clone());
    let mut claims = Claims::default();
    for node in &mut nodes {
        node.settings.insert("seed_nodes".into(), seeds.join(","));
        let preview = node.validate()?;
        claims.add(&node.name, &preview).map_err(failure::usage)?;
        access.add(&node.name, preview).map_err(failure::usage)?;
        files.extend(node.files(&args.dir)?);
    }
    files.extend(access.files(&args.dir)?);
    files.push(NewFile::private(args.dir.join(PLAN_FILE), toml::to_string(&plan).map_err(failure::usage)?));
    write(&files)?;

    print_start(&nodes, &args.dir)?;
    access.print_usage(&args.dir)?;
    if nodes.len() < 3 {
        print::note(&"warning: with fewer than three nodes, one failure stops the cluster");
    }
    Ok(())
}

impl Init {
    fn check(&self) -> Result<(), String> {
        if self.dir.join(PLAN_FILE).exists() {
            return Err(format!("{} already has a cluster; see `malachi cluster add`", self.dir.display()));
        }
        let names: Vec<&str> = self.nodes.iter().map(|(name, _)| name.as_str()).collect();
        for (index, name) in names.iter().enumerate() {
            if names[..index].contains(name) {
                return Err(format!("two nodes have the name {name}"));
            }
        }
        let addresses =
            Vec::from_iter(self.nodes.iter().filter_map(|(_, subject)| node::advertised_ip(subject)));
        if let Some(local) = addresses.iter().find(|ip| ip.is_loopback())
            && let Some(remote) = addresses.iter().find(|ip| !ip.is_loopback())
        {
            return Err(format!("the node at {remote} could not reach the one at {local}"));
        }
        if let Some(set) = self.set.iter().find(|set| RESERVED.contains(&set.name.as_str())) {
            return Err(format!(
                "the written files depend on {}; edit them afterwards to change it",
                set.name
            ));
        }
        self.check_retention()?;
        self.check_bind_addresses()?;
        node::check_overrides(&self.set, &names)
    }

    fn check_retention(&self) -> Result<(), String> {
        let millis = |text: &str| text.parse().ok().or_else(|| units::parse_millis(text).ok());
        let contradicts =
            |set: &&Override| set.name == RETENTION && millis(&set.value) != millis(&self.retention);
        match self.set.iter().find(contradicts) {
            Some(set) => Err(format!(
                "--set {RETENTION}={} contradicts --retention {}; give only --retention",
                set.value, self.retention
            )),
            None => Ok(()),
        }
    }

    /// Nodes on different hosts cannot all listen on the address of one.
    fn check_bind_addresses(&self) -> Result<(), String> {
        let (first_name, first) = &self.nodes[0];
        if self.nodes.iter().all(|(_, subject)| subject.peer_host() == first.peer_host()) {
            return Ok(());
        }
        for Override { node, name, value } in &self.set {
            let is_shared = node.is_none() && name.ends_with("bind_address");
            if is_shared && differs_by_node(&name.to_ascii_uppercase(), value) {
                return Err(format!(
                    "{name}={value} cannot suit all nodes; give each its own, as in --set {first_name}:{name}=ADDRESS"
                ));
            }
        }
        Ok(())
    }
}

pub(super) fn add(args: &NewNode, name: &str, subject: &Subject, mut model: Model) -> anyhow::Result<()> {
    node::check_overrides(&args.set, &[name]).map_err(failure::usage)?;
    if let Some(set) = args.set.iter().find(|set| set.name == "node_name" && set.value != name) {
        return Err(failure::usage(format!("--set node_name={} contradicts the name {name}", set.value)));
    }
    let plan = Plan::read(&args.dir)?;
    check_is_new(&args.dir.join(name))?;
    let mut files = Vec::new();
    let store = Store::at(args.dir.join(&plan.certs));
    let credentials = store.credentials(name, subject, &mut files).map_err(bad_input)?;
    let mut node = Node::new(name, subject, credentials, &plan);
    // The node is none of its own seeds, so it never creates a cluster.
    node.settings.insert("seed_nodes".into(), model.seeds.join(","));
    node.apply(&args.set);

    let model_paths = plan.paths(&model.name);
    let own_paths = plan.paths(name);
    let mut missing = Vec::new();
    let mut store_variables = Vec::new();
    for setting in model.settings {
        let Some(key) = setting.name.strip_prefix("MALACHI_").map(str::to_ascii_lowercase) else {
            store_variables.push(setting);
            continue;
        };
        if let Some(value) = setting.value {
            let value = if model_paths.get(&key) == Some(&value) { own_paths[&key].clone() } else { value };
            node.settings.entry(key).or_insert(value);
        } else if !node.settings.contains_key(&key) {
            missing.push(format!("--set {key}=... ({})", setting.hint.unwrap_or_default()));
        }
    }
    anyhow::ensure!(missing.is_empty(), failure::usage(format!("{name} also needs {}", missing.join(", "))));
    let preview = node.validate()?;
    model.claims.add(name, &preview).map_err(failure::usage)?;
    if let Some(id) = preview.broker_id {
        claims::check_written(&args.dir, id).map_err(failure::usage)?;
    }
    files.extend(node.files(&args.dir)?);
    let environment = args.dir.join(name).join("secrets.env");
    if !store_variables.is_empty() {
        files
            .push(NewFile::private(environment.clone(), store_variables.iter().map(variable_line).collect()));
    }
    write(&files)?;

    print_start(&[node], &args.dir)?;
    if !store_variables.is_empty() {
        // A node may have these without a bucket, because other programs use them too.
        print::line(&format_args!(
            "\nThe AWS_ variables of {} are in {}, which the systemd unit loads.",
            print::printable(&model.name),
            environment.display()
        ))?;
    }
    if store_variables.iter().any(|variable| variable.value.is_none()) {
        print::line(&"If the cluster uses a bucket, first fill in those that are commented out.")?;
    }
    Ok(())
}

fn check_is_new(node_dir: &Path) -> anyhow::Result<()> {
    if node_dir.join(node::SETTINGS_FILE).exists() {
        let next_step = "To write the node's files again, delete that directory and repeat the command. Or edit its \
                         malachi.toml, or choose another name.";
        let cause = format!("{} exists already, so nothing was changed", node_dir.display());
        return Err(failure::error(Code { next_step, ..Code::INVALID_USAGE }, cause));
    }
    Ok(())
}

fn variable_line(JoinSetting { name, value, .. }: &JoinSetting) -> String {
    match value {
        Some(value) => format!("{name}={value:?}\n"),
        None => format!("# {name}=\n"),
    }
}

impl Plan {
    fn read(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(PLAN_FILE);
        let text = fs::File::open(&path).and_then(types::text::read).map_err(|error| {
            failure::usage(format!(
                "cannot read {}: {error}. Give the --dir of `cluster init`, or no node to print the settings",
                path.display()
            ))
        })?;
        // The parser's error would quote the secret.
        toml::from_str(&text).map_err(|_| failure::usage(format!("{} is damaged", path.display())))
    }

    fn config_dir_of(&self, node: &str) -> String {
        self.config_dir.replace("{node}", node)
    }

    /// The settings that name the files and directories of `node`.
    fn paths(&self, node: &str) -> Settings {
        let config = self.config_dir_of(node);
        let data = self.data_dir.replace("{node}", node);
        let mut paths = Settings::new();
        paths.insert("log_data_dir".into(), format!("{data}/log"));
        paths.insert("raft_data_dir".into(), format!("{data}/raft"));
        paths.insert("audit_log_file".into(), format!("{data}/audit.log"));
        paths.insert("peer_tls_cacertfile".into(), format!("{config}/ca.pem"));
        for listener in ["tls", "peer_tls"] {
            paths.insert(format!("{listener}_certfile"), format!("{config}/node.pem"));
            paths.insert(format!("{listener}_keyfile"), format!("{config}/node-key.pem"));
        }
        paths
    }
}

fn write(files: &[NewFile]) -> anyhow::Result<()> {
    for dir in files.iter().filter_map(|file| file.path.parent()) {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.with_context(|| format!("cannot create {}", dir.display()))?;
    }
    create_all(files)
}

fn print_start(nodes: &[Node], dir: &Path) -> std::io::Result<()> {
    print::line(&"Copy each node's files to its machine, owned by the broker's user, and start it there:\n")?;
    for Node { name, config_dir, .. } in nodes {
        print::line(&format_args!(
            "  {} -> {config_dir}    malachi server --config {}",
            dir.join(name).display(),
            types::text::quote(format_args!("{config_dir}/malachi.toml"))
        ))?;
    }
    Ok(())
}

fn bad_input(error: anyhow::Error) -> anyhow::Error {
    failure::usage(format!("{error:#}"))
}

fn parse_retention(text: &str) -> Result<String, String> {
    match units::parse_millis(text)? {
        0 => Err("0 would delete records at once; it does not turn the limit off".to_owned()),
        _ => Ok(text.to_owned()),
    }
}

pub(in crate::command) fn parse_absolute(text: &str) -> Result<String, &'static str> {
    let dir = text.trim_end_matches('/');
    if dir.starts_with('/') { Ok(dir.to_owned()) } else { Err("expected an absolute path below /") }
}
