//! Gives each node its own network namespace on a shared bridge, so that tests can partition them.
//!
//! Each host has an IPv4 and an IPv6 address on the bridge for peer traffic. A separate link to the test
//! keeps a partitioned host reachable for queries. Everything is removed on drop, and the next run removes
//! leftovers of a killed test.
//!
//! A partition points the sender's neighbour entry at an unused MAC address. Unlike a reject route, this
//! drops packets silently, as a broken switch does. All neighbour entries are static, so address resolution
//! never depends on the reverse direction.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use super::Fixture;
use super::node::{Node, SECRET};

/// Namespaces are named with this prefix and the owning process id.
const PREFIX: &str = "malachi";
/// Each host's interface on the bridge.
const PEER_INTERFACE: &str = "data";
/// A MAC address that no host has.
const BLACKHOLE_MAC: &str = "02:00:00:00:00:ff";

/// The hosts of one test.
pub(crate) struct Hosts {
    tag: String,
    names: Vec<&'static str>,
}

/// The kind of peer address that nodes advertise.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Addressing {
    Ipv4,
    Ipv6,
    /// A host name, resolved through the namespace's hosts file.
    Name,
}

impl Hosts {
    /// Creates one host per name. Mark the calling test `#[ignore = "needs netns"]`.
    pub(crate) fn new(names: &[&'static str]) -> Self {
        static NEXT_ID: AtomicU32 = AtomicU32::new(0);
        remove_stale();
        let id = std::process::id();
        let hosts = Self {
            tag: format!("{PREFIX}-{id}-{}", NEXT_ID.fetch_add(1, Ordering::Relaxed)),
            names: names.to_vec(),
        };
        if let Err(error) = hosts.create() {
            panic!("cannot create network namespaces (needs root and iproute2): {error}");
        }
        hosts
    }

    fn create(&self) -> Result<(), String> {
        let switch = self.namespace("switch");
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {switch} link add name switch type bridge mcast_snooping 0"))?;
        ip(&format!("-n {switch} link set switch up"))?;
        for (index, name) in self.names.iter().enumerate() {
            let namespace = self.namespace(name);
            ip(&format!("netns add {namespace}"))?;
            ip(&format!("-n {namespace} link set lo up"))?;
            ip(&format!(
                "-n {switch} link add name port-{name} type veth peer name {PEER_INTERFACE} netns {namespace}"
            ))?;
            ip(&format!("-n {switch} link set port-{name} master switch up"))?;
            ip(&format!("-n {namespace} link set {PEER_INTERFACE} address {} up", mac(index)))?;
            ip(&format!("-n {namespace} addr add {}/24 dev {PEER_INTERFACE}", v4(index)))?;
            ip(&format!("-n {namespace} addr add {}/64 dev {PEER_INTERFACE} nodad", v6(index)))?;
            // The link to the test needs an interface name and subnet that are unique on this machine.
            let (outside, inside) = self.test_addresses(index);
            let test_interface = self.test_interface(index);
            ip(&format!("link add name {test_interface} type veth peer name test netns {namespace}"))?;
            ip(&format!("link set {test_interface} up"))?;
            ip(&format!("addr add {outside}/64 dev {test_interface} nodad"))?;
            ip(&format!("-n {namespace} link set test up"))?;
            ip(&format!("-n {namespace} addr add {inside}/64 dev test nodad"))?;
            self.write_hosts_file(index, &[])?;
        }
        for from in 0..self.names.len() {
            for to in (0..self.names.len()).filter(|to| *to != from) {
                self.set_neighbour(from, to, &mac(to))?;
            }
        }
        Ok(())
    }

    /// Configures a node that runs on host `index` and advertises that host's address.
    pub(crate) fn node(&self, index: usize, addressing: Addressing) -> Node {
        let mut fixture = Fixture::new();
        (fixture.port, fixture.http_port) = (4040, 4041);
        fixture.host = self.test_addresses(index).1;
        fixture.command_prefix =
            ["ip", "netns", "exec", &self.namespace(self.names[index])].map(str::to_owned).to_vec();
        let host = match addressing {
            Addressing::Ipv4 => v4(index),
            Addressing::Ipv6 => format!("[{}]", v6(index)),
            Addressing::Name => format!("{}.test", self.names[index]),
        };
        let fixture = fixture
            .with("MALACHI_BIND_ADDRESS", "::")
            .with("MALACHI_NODE_NAME", self.names[index])
            .with("MALACHI_PEER_ADDRESS", &format!("{host}:4043"))
            .with("MALACHI_DASHBOARD_AUTH_ENABLED", "false")
            .with("MALACHI_BOOTSTRAP_WAIT_MS", "0")
            .with("MALACHI_CLUSTER_SECRET", SECRET);
        Node { fixture, name: self.names[index], host, peer_port: 4043 }
    }

    /// Drops packets from `from` to `to`. The reverse direction is unaffected.
    pub(crate) fn partition_one_way(&self, from: usize, to: usize) {
        self.set_neighbour(from, to, BLACKHOLE_MAC).unwrap();
    }

    /// Drops packets between two hosts in both directions.
    pub(crate) fn partition(&self, one: usize, other: usize) {
        self.partition_one_way(one, other);
        self.partition_one_way(other, one);
    }

    /// Restores both directions between two hosts.
    pub(crate) fn heal(&self, one: usize, other: usize) {
        self.set_neighbour(one, other, &mac(other)).unwrap();
        self.set_neighbour(other, one, &mac(one)).unwrap();
    }

    /// Makes host `to` drop the IPv4 packets above 1,400 bytes from the hosts `from`, and no others. Needs
    /// the capability `nftables`.
    pub(crate) fn drop_large_packets(&self, from: &[usize], to: usize) {
        let rule = |from: &usize| format!("; add rule ip t c ip saddr {} meta length > 1400 drop", v4(*from));
        let rules: String = from.iter().map(rule).collect();
        let chain = "flush ruleset; add table ip t; add chain ip t c { type filter hook input priority 0; }";
        ip(&format!("netns exec {} nft {chain}{rules}", self.namespace(self.names[to]))).unwrap();
    }

    /// Brings the host's peer interface up or down.
    pub(crate) fn set_link_up(&self, index: usize, is_up: bool) {
        let namespace = self.namespace(self.names[index]);
        ip(&format!("-n {namespace} link set {PEER_INTERFACE} {}", if is_up { "up" } else { "down" }))
            .unwrap();
        if !is_up {
            return;
        }
        // Taking the link down removed its IPv6 address and static neighbours.
        ip(&format!("-n {namespace} addr replace {}/64 dev {PEER_INTERFACE} nodad", v6(index))).unwrap();
        for to in (0..self.names.len()).filter(|to| *to != index) {
            self.set_neighbour(index, to, &mac(to)).unwrap();
        }
    }

    /// Gives the host a new IPv4 address and updates every hosts file.
    pub(crate) fn change_address(&self, index: usize) {
        let namespace = self.namespace(self.names[index]);
        ip(&format!("-n {namespace} addr flush dev {PEER_INTERFACE}")).unwrap();
        ip(&format!("-n {namespace} addr add {}/24 dev {PEER_INTERFACE}", alternate_v4(index))).unwrap();
        for host in 0..self.names.len() {
            self.write_hosts_file(host, &[index]).unwrap();
            if host != index {
                self.set_neighbour(index, host, &mac(host)).unwrap();
            }
        }
    }

    /// Sets the MAC address that host `from` uses for host `to`.
    fn set_neighbour(&self, from: usize, to: usize, mac: &str) -> Result<(), String> {
        for address in [v4(to), v6(to), alternate_v4(to)] {
            let namespace = self.namespace(self.names[from]);
            ip(&format!(
                "-n {namespace} neigh replace {address} lladdr {mac} dev {PEER_INTERFACE} nud permanent"
            ))?;
        }
        Ok(())
    }

    /// Rewrites the namespace's hosts file in place, so that running processes see the change.
    fn write_hosts_file(&self, host: usize, readdressed: &[usize]) -> Result<(), String> {
        let address =
            |index: usize| if readdressed.contains(&index) { alternate_v4(index) } else { v4(index) };
        let line = |(index, name): (usize, &&str)| format!("{} {name}.test\n", address(index));
        let lines: String = self.names.iter().enumerate().map(line).collect();
        let dir = config_dir(&self.namespace(self.names[host]));
        std::fs::create_dir_all(&dir).map_err(|error| error.to_string())?;
        std::fs::write(dir.join("hosts"), lines).map_err(|error| error.to_string())
    }

    fn namespace(&self, name: &str) -> String {
        format!("{}-{name}", self.tag)
    }

    /// The test-side interface of the link to a host.
    fn test_interface(&self, index: usize) -> String {
        format!("m{:x}-{}-{index}", std::process::id(), self.instance_id())
    }

    fn instance_id(&self) -> &str {
        self.tag.rsplit('-').next().unwrap()
    }

    /// The test's and the host's addresses on the link between them.
    pub(crate) fn test_addresses(&self, index: usize) -> (String, String) {
        let id = std::process::id();
        let net = format!("fd6d:{:x}:{:x}:{}{index:02x}", id >> 16, id & 0xffff, self.instance_id());
        (format!("{net}::1"), format!("{net}::2"))
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for (index, name) in self.names.iter().enumerate() {
            // Delete the link explicitly, because a lingering connection keeps its namespace alive.
            drop(ip(&format!("link del {}", self.test_interface(index))));
            remove(&self.namespace(name));
        }
        remove(&self.namespace("switch"));
    }
}

fn v4(index: usize) -> String {
    format!("10.77.0.{}", index + 1)
}

fn alternate_v4(index: usize) -> String {
    format!("10.77.0.{}", index + 101)
}

fn v6(index: usize) -> String {
    format!("fd77::{}", index + 1)
}

fn mac(index: usize) -> String {
    format!("02:00:00:00:00:{:02x}", index + 1)
}

fn config_dir(namespace: &str) -> PathBuf {
    PathBuf::from("/etc/netns").join(namespace)
}

/// Deletes a namespace and its configuration. Its processes must have exited.
fn remove(namespace: &str) {
    drop(ip(&format!("netns del {namespace}")));
    drop(std::fs::remove_dir_all(config_dir(namespace)));
}

/// Deletes namespaces left behind by killed test processes.
fn remove_stale() {
    let Ok(listed) = Command::new("ip").args(["netns", "list"]).output() else { return };
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    for namespace in listed.lines().filter_map(|line| line.split_whitespace().next()) {
        let id = namespace.strip_prefix(PREFIX).and_then(|rest| rest.split('-').nth(1)?.parse::<u32>().ok());
        if id.is_some_and(|id| !PathBuf::from(format!("/proc/{id}")).exists()) {
            remove(namespace);
        }
    }
}

fn ip(arguments: &str) -> Result<(), String> {
    let output = Command::new("ip").args(arguments.split(' ')).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("ip: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
