//! What no two nodes may share: their broker id, and the addresses that they advertise.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use client::ClusterStatus;
use server::config::Preview;
use views::cluster::Node;
use views::join::short_name;

use super::node::SETTINGS_FILE;

/// The name of the node that has each value.
#[derive(Default)]
pub(in crate::command::cluster) struct Claims {
    addresses: BTreeMap<String, String>,
    broker_ids: BTreeMap<i64, String>,
}

impl Claims {
    /// A replacement may take over the addresses of a dead node, but its id only once that node is removed.
    pub(in crate::command::cluster) fn of_cluster(status: &ClusterStatus) -> Self {
        let mut claims = Self::default();
        for member in &status.nodes {
            let name = short_name(member);
            let node = Node::from(member);
            let mut addresses = vec![node.peer];
            addresses.extend(node.client);
            if let Some(kafka) = node.kafka {
                claims.broker_ids.insert(kafka.id.into(), name.clone());
                addresses.extend(kafka.addresses);
            }
            if node.connected {
                claims
                    .addresses
                    .extend(addresses.iter().map(|address| (address.to_lowercase(), name.clone())));
            }
        }
        claims
    }

    /// Fails if another node has one of the values of `node`.
    pub(super) fn add(&mut self, node: &str, preview: &Preview) -> Result<(), String> {
        for address in preview.kafka.iter().chain([&preview.peer, &preview.client]) {
            if let Some(other) = self.addresses.insert(address.to_lowercase(), node.to_owned()) {
                return Err(format!(
                    "{other} and {node} would both advertise {address}; give each node its own host or ports"
                ));
            }
        }
        if let Some(id) = preview.broker_id
            && let Some(other) = self.broker_ids.insert(id.into(), node.to_owned())
        {
            return Err(format!(
                "{other} and {node} would both have the broker id {id}; give each node its own, as in \
                 --set {node}:kafka_broker_id=ID"
            ));
        }
        Ok(())
    }
}

/// Fails if a node's files in `dir` have the broker id. The cluster does not know a node that has yet to start.
pub(super) fn check_written(dir: &Path, broker_id: i32) -> Result<(), String> {
    let entries = fs::read_dir(dir).map_err(|error| format!("cannot read {}: {error}", dir.display()))?;
    let mut paths = entries.flatten().map(|entry| entry.path());
    match paths.find(|path| written_broker_id(path) == Some(broker_id.into())) {
        Some(other) => Err(format!(
            "{} has the broker id {broker_id} already; choose another, or delete that directory if its node was \
             removed or will never start",
            other.display()
        )),
        None => Ok(()),
    }
}

fn written_broker_id(node_dir: &Path) -> Option<i64> {
    let settings: toml::Table =
        fs::File::open(node_dir.join(SETTINGS_FILE)).and_then(types::text::read).ok()?.parse().ok()?;
    let id = settings.get("kafka_broker_id")?;
    id.as_integer().or_else(|| id.as_str()?.trim().parse().ok())
}
