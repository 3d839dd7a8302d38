//! Cluster settings: the node's name and addresses, seed nodes, replication and placement.
//!
//! The seed list drives discovery on the first startup. After that, the cluster metadata defines membership.

use std::sync::Arc;
use std::time::Duration;

use broker::control::bootstrap::{Quorum, Role};
use broker::{Rebalance, Timing};
use types::collections::SortedMap;
use types::limits;

use super::Values;
use super::peer::Peer;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node's name, unique in the cluster.
    pub name: Arc<str>,
    /// The name of the whole cluster, if set.
    pub(crate) cluster_name: Option<String>,
    /// The address advertised to other nodes, as `host:port`.
    pub(crate) peer: Arc<str>,
    /// The address advertised to clients, as `host:port`.
    pub client: Arc<str>,
    /// Whether the node bootstraps or joins on its first startup.
    pub role: Role,
    /// How many seeds must answer before this node creates a cluster.
    pub(crate) bootstrap_quorum: Quorum,
    /// How long an empty node without seeds listens for an existing cluster.
    pub(crate) bootstrap_wait: Duration,
    /// The entries of `MALACHI_SEED_NODES`, excluding this node.
    pub(crate) seeds: Vec<Seed>,
    /// Whether to open the peer port.
    pub(crate) peering_enabled: bool,
    /// Initial number of vnodes, if this node bootstraps the cluster.
    pub vnodes: u32,
    /// How long a produce request waits for a quorum.
    pub(crate) replicate_timeout: Duration,
    /// How long a follower may be unreachable or lagging.
    pub(crate) follower_lag_max: Duration,
    pub(crate) follower_lag_bytes_max: u64,
    pub(crate) repair_bytes_per_second: u64,
    /// How long a node must be dead before its replicas are rebuilt elsewhere.
    pub(crate) replace_after: Duration,
    pub(crate) machine_version_pin: Option<broker::MachineVersion>,
    /// This node's placement attributes, such as its rack or zone.
    pub(crate) attributes: SortedMap<Arc<str>, Arc<str>>,
    /// The number of seeds, including this node if it is one.
    pub(crate) initial_nodes: usize,
    /// Duration and renewal timing of the cluster lease.
    pub(crate) lease: Timing,
    /// `None` unless it is set, because its default depends on the machine version.
    pub(crate) auto_rebalance: Option<bool>,
    /// `None` unless one of its two variables is set.
    pub(crate) rebalance: Option<Rebalance>,
}

/// A node to contact during discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seed {
    /// The list entry without its port.
    pub(crate) name: String,
    /// `host:port`.
    pub(crate) address: String,
}

impl Seed {
    /// Parses `[name@]host[:port]`, using `port` as the default.
    fn parse(item: &str, port: u16) -> Option<Self> {
        let host = item.split_once('@').map_or(item, |(_, host)| host);
        let prefix = &item[..item.len() - host.len()];
        let (bare, address) = match host.rsplit_once(':') {
            // An IPv6 address contains colons, so it must be in brackets.
            Some((bare, _)) if !host.ends_with(']') && (bare.ends_with(']') || !bare.contains(':')) => {
                (bare, host.to_owned())
            }
            Some(_) if !host.ends_with(']') => return None,
            Some(_) | None => (host, format!("{host}:{port}")),
        };
        let name = format!("{prefix}{}", bare.trim_matches(['[', ']']));
        let is_valid = prefix != "@" && !bare.is_empty() && is_name(&name) && is_address(&address);
        is_valid.then_some(Self { name, address })
    }

    /// Whether `name` equals this entry, its name part or its host part.
    fn matches(&self, name: &str) -> bool {
        let parts = self.name.split_once('@');
        self.name == name || parts.is_some_and(|(short, host)| name == short || name == host)
    }
}

pub(super) fn cluster(
    values: &mut Values,
    peer: &Peer,
    client_port: u16,
    peer_bind: Option<std::net::IpAddr>,
) -> Cluster {
    let entries = parse_seeds(values, peer.port);
    let cluster_name = text(values, "CLUSTER_NAME");
    if cluster_name.as_ref().is_some_and(|name| name.len() > 255 || name.contains(char::is_control)) {
        values.refuse("CLUSTER_NAME", "is longer than 255 bytes or contains control characters");
    }
    let node_name = node_name(values);
    if !is_name(&node_name) {
        values.refuse(
            "NODE_NAME",
            "is not a valid node name: use 1 to 255 characters from A-Z a-z 0-9 . _ - @ :",
        );
    }
    let own: Vec<usize> = (0..entries.len()).filter(|index| entries[*index].matches(&node_name)).collect();
    if own.len() > 1 {
        let problem = format!(
            "has several nodes that match {node_name}; set MALACHI_NODE_NAME to this node's full entry"
        );
        values.refuse("SEED_NODES", &problem);
    }
    let own = own.first().map(|index| entries[*index].clone());
    let seeds: Vec<Seed> = entries.iter().filter(|seed| Some(*seed) != own.as_ref()).cloned().collect();
    let role = match &own {
        _ if seeds.is_empty() => Role::Standalone,
        Some(own) if seeds.iter().all(|other| own.name < other.name) => Role::Founder,
        Some(_) | None => Role::Joiner,
    };
    let seed_address = own.as_ref().map(|own| own.address.clone());
    let address = peer.address.clone().or(seed_address).unwrap_or_else(|| match peer_bind {
        // The host name would not lead to this listener.
        Some(ip) if ip.is_loopback() => std::net::SocketAddr::new(ip, peer.port).to_string(),
        _ => format!("{}:{}", host_name(), peer.port),
    });
    let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
    let client = advertised_address(values, "ADVERTISED_ADDRESS", client_port)
        .unwrap_or_else(|| format!("{host}:{client_port}"));
    let attributes = attributes(values);
    super::from_table::check_placement(values);
    Cluster {
        name: own.map_or(node_name, |own| own.name).into(),
        cluster_name,
        client: client.into(),
        peer: address.as_str().into(),
        role,
        bootstrap_quorum: if values.flag("BOOTSTRAP_WITH_MAJORITY") { Quorum::Majority } else { Quorum::All },
        bootstrap_wait: values.millis("BOOTSTRAP_WAIT_MS"),
        peering_enabled: peering_enabled(values),
        seeds,
        vnodes: u32::try_from(values.number("INITIAL_VNODES")).expect("the setting's range fits"),
        replicate_timeout: values.millis("REPLICATE_TIMEOUT_MS"),
        follower_lag_max: values.millis("FOLLOWER_LAG_MS"),
        follower_lag_bytes_max: values.number("FOLLOWER_LAG_BYTES"),
        repair_bytes_per_second: values.number("REPAIR_BYTES_PER_SECOND"),
        replace_after: values.millis("REPLACE_AFTER_MS"),
        // On the wire, a pin of 0 means no pin.
        machine_version_pin: values
            .optional_number("RA_MACHINE_VERSION")
            .map(|pin| broker::MachineVersion(u16::try_from(pin.max(1)).unwrap_or(u16::MAX))),
        attributes,
        initial_nodes: values.list("SEED_NODES").len(),
        lease: lease(values),
        auto_rebalance: values.is_set("AUTO_REBALANCE").then(|| values.flag("AUTO_REBALANCE")),
        rebalance: rebalance(values),
    }
}

/// The `host:port` advertised to clients, if set explicitly.
pub(super) fn advertised_address(values: &mut Values, name: &str, port: u16) -> Option<String> {
    let address = super::peer::address(values, name, port)?;
    let is_wildcard = address.parse::<std::net::SocketAddr>().is_ok_and(|at| at.ip().is_unspecified());
    if is_wildcard || !is_address(&address) {
        values.refuse(name, "is not a host or host:port that clients can connect to");
    }
    Some(address)
}

/// Whether any setting indicates a multi-node cluster.
pub(super) fn peering_enabled(values: &Values) -> bool {
    let names = ["CLUSTER_SECRET", "PEER_ADDRESS"];
    let is_set = |name: &str| values.is_set(name) && text(values, name).is_some();
    // The default port does not affect the name.
    let is_other = |item: &String| Seed::parse(item, 1).is_some_and(|seed| !seed.matches(&node_name(values)));
    names.into_iter().any(is_set)
        || super::peer_tls::is_requested(values)
        || values.list("SEED_NODES").iter().any(is_other)
}

fn node_name(values: &Values) -> String {
    text(values, "NODE_NAME").unwrap_or_else(host_name)
}

fn text(values: &Values, name: &str) -> Option<String> {
    values.text(name).map(str::to_owned)
}

fn parse_seeds(values: &mut Values, port: u16) -> Vec<Seed> {
    let mut entries: Vec<Seed> = Vec::new();
    for item in values.list("SEED_NODES").to_vec() {
        let problem = match Seed::parse(&item, port) {
            None => format!("contains {item:?}, which is not name@host or name@host:port"),
            Some(seed) if entries.iter().any(|other| other.name == seed.name) => {
                format!("lists {} twice; nodes on the same host need distinct names", seed.name)
            }
            Some(seed) => {
                entries.push(seed);
                continue;
            }
        };
        values.refuse("SEED_NODES", &problem);
    }
    entries
}

/// Builds the lease timing. Inconsistent values are reported by `assemble`, so the fallback is never used.
fn lease(values: &Values) -> Timing {
    let [duration, deadline, retry] =
        ["LEASE_DURATION_MS", "LEASE_RENEW_DEADLINE_MS", "LEASE_RETRY_PERIOD_MS"]
            .map(|name| values.millis(name));
    Timing::new(duration, deadline, retry).unwrap_or_default()
}

fn rebalance(values: &Values) -> Option<Rebalance> {
    let stabilization = u32::try_from(values.number("AUTO_REBALANCE_STABILIZATION")).unwrap_or(u32::MAX);
    let interval = values.millis("AUTO_REBALANCE_INTERVAL_MS");
    let is_set = values.is_set("AUTO_REBALANCE_STABILIZATION") || values.is_set("AUTO_REBALANCE_INTERVAL_MS");
    is_set.then_some(Rebalance { interval, stabilization })
}

fn attributes(values: &mut Values) -> SortedMap<Arc<str>, Arc<str>> {
    let pairs = values.pairs("NODE_ATTRIBUTES").into_iter().map(|(key, value)| (key.into(), value.into()));
    let attributes: SortedMap<Arc<str>, Arc<str>> = pairs.collect();
    let has_valid_length = |text: &str| (1..=limits::NODE_ATTRIBUTE_BYTES_MAX).contains(&text.len());
    let all_valid = attributes.iter().all(|(key, value)| has_valid_length(key) && has_valid_length(value));
    if !all_valid || attributes.len() > limits::NODE_ATTRIBUTES_MAX {
        let max = limits::NODE_ATTRIBUTES_MAX;
        let problem = format!("has more than {max} attributes, or one that is too long");
        values.refuse("NODE_ATTRIBUTES", &problem);
    }
    attributes
}

fn is_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'@' | b':');
    (1..=limits::NODE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed)
}

fn is_address(address: &str) -> bool {
    let allowed =
        |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b':' | b'[' | b']' | b'%');
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    address.len() <= limits::NODE_ADDRESS_BYTES_MAX
        && address.bytes().all(allowed)
        && port.is_some_and(|port| port > 0)
}

/// The host name, or `localhost` if it is not a valid node name.
pub(super) fn host_name() -> String {
    let uname = rustix::system::uname();
    let name = uname.nodename().to_str().unwrap_or_default();
    if is_name(name) && !name.contains([':', '@']) { name.to_owned() } else { "localhost".to_owned() }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::load_from;
    use super::super::sources::Sources;
    use super::*;

    fn load(pairs: &[(&str, &str)]) -> Result<Cluster, Vec<String>> {
        let plain = [("CONFIG_ENV", "dev")];
        let pairs = plain.iter().chain(pairs);
        let pairs = pairs.map(|(name, text)| (format!("MALACHI_{name}"), (*text).to_owned()));
        let loaded = load_from(Sources::read(pairs, None));
        let lines =
            |problems: Vec<super::super::ConfigError>| problems.iter().map(ToString::to_string).collect();
        loaded.map(|loaded| loaded.config.cluster).map_err(lines)
    }

    #[test]
    fn default_is_a_standalone_node() {
        let cluster = load(&[]).unwrap();
        assert_eq!((cluster.role, cluster.peering_enabled, cluster.vnodes), (Role::Standalone, false, 1));
        assert!(cluster.seeds.is_empty() && cluster.peer.ends_with(":4043"));
        assert!(cluster.client.ends_with(":4040") && cluster.attributes.is_empty());
        for setting in [("CLUSTER_SECRET", "0123456789abcdef"), ("PEER_ADDRESS", "h")] {
            let cluster = load(&[setting]).unwrap();
            assert_eq!((cluster.role, cluster.peering_enabled), (Role::Standalone, true), "{setting:?}");
        }
        assert!(!load(&[("CLUSTER_NAME", "c")]).unwrap().peering_enabled);
    }

    #[test]
    fn lowest_name_bootstraps_and_the_others_join() {
        let nodes = ("SEED_NODES", "b@h2,a@h1:5000,c@h3");
        let role = |name| load(&[nodes, ("NODE_NAME", name)]).map(|cluster| (cluster.name, cluster.role));
        for (name, full_name, expected_role) in [
            ("a@h1", "a@h1", Role::Founder),
            ("a", "a@h1", Role::Founder),
            ("h1", "a@h1", Role::Founder),
            ("b@h2", "b@h2", Role::Joiner),
            ("x@h9", "x@h9", Role::Joiner),
        ] {
            assert_eq!(role(name), Ok((full_name.into(), expected_role)));
        }
        let cluster = load(&[nodes, ("NODE_NAME", "a")]).unwrap();
        let addresses: Vec<&str> = cluster.seeds.iter().map(|seed| seed.address.as_str()).collect();
        assert_eq!((addresses, &*cluster.peer), (vec!["h2:4043", "h3:4043"], "h1:5000"));
        let standalone = load(&[("SEED_NODES", "a@h1"), ("NODE_NAME", "a@h1")]).unwrap();
        assert_eq!((standalone.role, standalone.peering_enabled), (Role::Standalone, false));
        // A single entry that names another node is a seed.
        let joins = load(&[("SEED_NODES", "a@h1"), ("NODE_NAME", "b@h2")]).unwrap();
        assert_eq!((joins.role, joins.peering_enabled), (Role::Joiner, true));
    }

    #[test]
    fn seed_parses_into_name_and_address() {
        for (item, name, address) in [
            ("a@h", "a@h", "h:7"),
            ("a@h:9", "a@h", "h:9"),
            ("h:9", "h", "h:9"),
            ("a@[::1]:9", "a@::1", "[::1]:9"),
            ("[::1]", "::1", "[::1]:7"),
        ] {
            let seed = Seed { name: name.to_owned(), address: address.to_owned() };
            assert_eq!(Seed::parse(item, 7), Some(seed), "{item}");
        }
        for bad in ["", "@h", "a@", "a@::1", "a@h:0", "a@h:x", "a b@h", "a@h:99999"] {
            assert_eq!(Seed::parse(bad, 7), None, "{bad}");
        }
    }

    #[test]
    fn auto_rebalance_says_what_was_set() {
        let is_on = |pairs: &[(&str, &str)]| load(pairs).unwrap().auto_rebalance;
        assert_eq!(is_on(&[]), None);
        assert_eq!(is_on(&[("AUTO_REBALANCE", "false")]), Some(false));
        let rebalance = |pairs: &[(&str, &str)]| load(pairs).unwrap().rebalance;
        let on = ("AUTO_REBALANCE", "true");
        assert_eq!(rebalance(&[on]), None);
        assert_eq!(rebalance(&[("AUTO_REBALANCE_STABILIZATION", "3")]), Some(Rebalance::default()));
        let set = [on, ("AUTO_REBALANCE_INTERVAL_MS", "500"), ("AUTO_REBALANCE_STABILIZATION", "2")];
        let interval = Duration::from_millis(500);
        assert_eq!(rebalance(&set), Some(Rebalance { interval, stabilization: 2 }));
        let lease =
            load(&[("LEASE_DURATION_MS", "9000"), ("LEASE_RENEW_DEADLINE_MS", "6000")]).unwrap().lease;
        assert_eq!(lease.duration(), Duration::from_secs(9));
    }

    #[test]
    fn ambiguous_or_malformed_settings_are_refused() {
        for (pairs, part) in [
            (&[("SEED_NODES", "a@h,a@h:9")][..], "twice"),
            (&[("SEED_NODES", "m@h1,m@h2"), ("NODE_NAME", "m")], "several nodes"),
            (&[("SEED_NODES", "::1,a@h")], "not name@host"),
            (&[("NODE_NAME", "a b")], "not a valid node name"),
            (&[("INITIAL_VNODES", "5000")], "to 4096"),
            (&[("NODE_ATTRIBUTES", "zone=")], "key=value"),
        ] {
            let lines = load(pairs).unwrap_err();
            assert!(lines.len() == 1 && lines[0].contains(part), "{lines:?}");
        }
    }

    #[test]
    fn attributes_are_trimmed_and_sorted() {
        let attributes = load(&[("NODE_ATTRIBUTES", "zone=a, rack = r=1 ,")]).unwrap().attributes;
        let pairs: Vec<(&str, &str)> = attributes.iter().map(|(key, value)| (&**key, &**value)).collect();
        assert_eq!(pairs, [("rack", "r=1"), ("zone", "a")]);
    }
}
