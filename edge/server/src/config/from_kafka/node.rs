//! Translates a broker's identity, its directories, and how it finds the other nodes.

use std::path::Path;

use kafka::properties::Property;
use types::settings::items;

use super::Directories;
use super::Verdict::{Translated, Unnecessary, Unsupported};
use super::draft::Draft;
use super::listeners::{self, Address};

const VOTERS: &str = "controller.quorum.voters";
const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";
const ZOOKEEPER: &str = "zookeeper.connect";
const LOG_DIRS: [&str; 2] = ["log.dirs", "log.dir"];
const METADATA_DIR: &str = "metadata.log.dir";

/// A controller that is also a broker, and so becomes a node.
struct Seed {
    /// Only a static quorum lists it.
    id: Option<u32>,
    address: Address,
}

pub(super) fn identity(draft: &mut Draft<'_>) {
    match draft.first_of(&["node.id", "broker.id"]) {
        Some(id) if id.value == "-1" => draft.remark(&id.name, Unnecessary, "the cluster assigns an id"),
        Some(id) => {
            draft.translate(id, "KAFKA_BROKER_ID", &id.value);
        }
        None => {}
    }
    if let Some(rack) = draft.get("broker.rack") {
        draft.translate(rack, "NODE_ATTRIBUTES", &format!("rack={}", rack.value));
    }
}

/// Fails if `data_dir` and one of Kafka's directories contain one another.
pub(super) fn directories(draft: &mut Draft<'_>, data_dir: &str) -> Result<(), String> {
    let log_dir = format!("{data_dir}/log");
    let raft_dir = format!("{data_dir}/raft");
    for property in LOG_DIRS.into_iter().chain([METADATA_DIR]).filter_map(|name| draft.get(name)) {
        let overlaps = |theirs: &str| {
            let mut ours = [&log_dir, &raft_dir].into_iter().map(Path::new);
            ours.any(|ours| ours.starts_with(theirs) || Path::new(theirs).starts_with(ours))
        };
        if items(&property.value).filter(|dir| !dir.is_empty()).any(overlaps) {
            return Err(format!(
                "{data_dir} overlaps Kafka's {} on line {}, and neither broker can read the other's files; give \
                 another --data-dir",
                property.name, property.line
            ));
        }
    }
    let log_line = draft.set("LOG_DATA_DIR", log_dir);
    let raft_line = draft.set("RAFT_DATA_DIR", raft_dir);
    draft.set("AUDIT_LOG_FILE", format!("{data_dir}/audit.log"));
    draft.remark(METADATA_DIR, Translated, format!("{raft_line}, a new directory"));
    if let Some(dirs) = draft.first_of(&LOG_DIRS) {
        draft.remark(&dirs.name, Translated, format!("{log_line}, a new directory"));
        if items(&dirs.value).filter(|dir| !dir.is_empty()).count() > 1 {
            draft.remark(&dirs.name, Unsupported, "a node has only one, so join the disks with RAID or LVM");
        }
    }
    draft.step(format!(
        "Mount the data disk at {data_dir}, or give --data-dir. Kafka's own files cannot be used: `malachi import \
         kafka` copies the records."
    ));
    Ok(())
}

pub(super) fn cluster(draft: &mut Draft<'_>, directories: &Directories) {
    let roles = draft.value("process.roles").unwrap_or_default();
    let is_controller = items(roles).any(|role| role == "controller");
    let quorum = draft.first_of(&[VOTERS, BOOTSTRAP_SERVERS]);
    let seeds: Option<Vec<Seed>> = quorum.and_then(|quorum| items(&quorum.value).map(Seed::parse).collect());
    match (quorum, seeds) {
        (Some(quorum), Some(seeds)) if is_controller && is_single_node(&seeds) => {
            draft.remark(&quorum.name, Unnecessary, "a single node needs no seeds");
        }
        (Some(quorum), Some(seeds)) if is_controller && seeds.len() > 1 => {
            join(draft, quorum, &seeds);
            secure_peers(draft, &directories.config);
        }
        _ => {
            for name in [VOTERS, BOOTSTRAP_SERVERS, ZOOKEEPER] {
                let text =
                    "it does not list the brokers, which store the metadata here; list them in seed_nodes";
                draft.remark(name, Unsupported, text);
            }
            draft.step(
                "THIS NODE RUNS ALONE, with one replica of everything, because the file does not name the other \
                 brokers. For a cluster, give every node the same seed_nodes = \"n1@HOST1,n2@HOST2,n3@HOST3\", its \
                 own node_name, and the certificates of `malachi cert init`, before its first start.",
            );
        }
    }
}

/// A dynamic quorum need not list all of its members.
fn is_single_node(seeds: &[Seed]) -> bool {
    let [only] = seeds else { return false };
    only.id.is_some() || only.address.ip().is_some_and(|ip| ip.is_loopback())
}

impl Seed {
    /// Parses `[id@]host:port`.
    fn parse(item: &str) -> Option<Self> {
        let (id, address) = match item.split_once('@') {
            Some((id, address)) => (Some(id.parse().ok()?), address),
            None => (None, item),
        };
        Some(Self { id, address: Address::parse(address).filter(|address| !address.is_wildcard())? })
    }

    /// Nodes that share a host need distinct names.
    fn name(&self, index: usize) -> String {
        self.id.map_or_else(|| format!("seed{}", index + 1), |id| format!("n{id}"))
    }
}

/// The controllers' port becomes the peer port, which the firewalls between the nodes already allow.
fn join(draft: &mut Draft<'_>, quorum: &Property, seeds: &[Seed]) {
    let entries = seeds.iter().enumerate().map(|(index, seed)| {
        let Address { host, port } = &seed.address;
        format!("{}@{host}:{port}", seed.name(index))
    });
    draft.translate(quorum, "SEED_NODES", &Vec::from_iter(entries).join(","));

    let listener = listeners::of_controller(draft).map(|endpoint| endpoint.address);
    let id = draft.value("node.id").and_then(|id| id.parse::<u32>().ok());
    let hosts = listeners::own_hosts(draft);
    let is_own = |seed: &Seed| match seed.id {
        Some(_) => seed.id == id,
        None => {
            let has_port = listener.as_ref().is_some_and(|listener| listener.port == seed.address.port);
            has_port && hosts.contains(&seed.address.host)
        }
    };
    match seeds.iter().position(is_own) {
        Some(index) => {
            draft.set("NODE_NAME", seeds[index].name(index));
            draft.set("PEER_PORT", seeds[index].address.port.to_string());
        }
        None => draft.step(
            "Set node_name to the name of this node's entry in seed_nodes. If it has none, set peer_address to its host.",
        ),
    }
    let Some(listener) = listener else { return };
    let line = draft.set("PEER_PORT", listener.port.to_string());
    draft.remark("controller.listener.names", Translated, line);
    if let Some(ip) = listener.ip().filter(|ip| !ip.is_unspecified()) {
        draft.set("PEER_BIND_ADDRESS", ip.to_string());
    } else if draft.settings.iter().any(|setting| setting.name == "BIND_ADDRESS") {
        draft.set("PEER_BIND_ADDRESS", "0.0.0.0");
    }
    draft.step(format!("Let the nodes reach each other on port {}, with UDP as well as TCP.", listener.port));
}

/// The node does not start without the secret, which this command must neither invent nor print.
fn secure_peers(draft: &mut Draft<'_>, config_dir: &str) {
    if listeners::peers_use_tls(draft) {
        draft.set("PEER_TLS_CERTFILE", format!("{config_dir}/peer.pem"));
        draft.set("PEER_TLS_KEYFILE", format!("{config_dir}/peer-key.pem"));
        draft.set("PEER_TLS_CACERTFILE", format!("{config_dir}/peer-ca.pem"));
        draft.step(format!(
            "Nodes need certificates from a CA of their own. Run `malachi cert init n1=HOST1 n2=HOST2 ...` once, \
             and copy this node's files and ca.pem to peer.pem, peer-key.pem and peer-ca.pem in {config_dir}."
        ));
    } else {
        draft.set("PEER_TLS", "false");
        draft.step(
            "Give every node the same MALACHI_CLUSTER_SECRET, such as one from `openssl rand -hex 32`, or it does \
             not start. Traffic between the nodes is not encrypted, as it was not in Kafka.",
        );
    }
}
