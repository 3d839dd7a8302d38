//! Chooses up to two of Kafka's listeners, and gives them our ports and addresses.
//!
//! A listener that cannot be understood stays closed. So does one that would be reachable on more interfaces than it
//! was, only because both of our ports share a bind address.

use std::net::IpAddr;

use broker::api::kafka::Listener as Role;
use kafka::properties::Property;
use types::settings::items;

use super::Verdict::{Translated, Unnecessary, Unsupported};
use super::draft::Draft;
use super::logins::admits_anonymous;

const LISTENERS: &str = "listeners";
const ADVERTISED: &str = "advertised.listeners";
const PROTOCOL_MAP: &str = "listener.security.protocol.map";
/// The settings from before Kafka had listeners.
const LEGACY: [&str; 4] = ["host.name", "port", "advertised.host.name", "advertised.port"];

/// An item of `listeners` or `advertised.listeners`.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    /// In upper case.
    pub(super) name: String,
    pub(super) address: Address,
}

#[derive(Clone, Debug)]
pub(super) struct Address {
    /// Empty for all interfaces. An IPv6 address has its brackets.
    pub(super) host: String,
    pub(super) port: u16,
}

/// One of Kafka's security protocols.
#[derive(Clone, Copy, Debug)]
pub(super) struct Protocol {
    pub(super) has_tls: bool,
    pub(super) has_sasl: bool,
}

/// A listener that becomes one of our Kafka ports.
pub(super) struct Port {
    pub(super) role: Role,
    pub(super) endpoint: Endpoint,
    pub(super) protocol: Protocol,
}

impl Address {
    /// Parses `host:port`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let is_host = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:[]%".contains(&byte));
        let port = port.parse().ok().filter(|port| *port > 0)?;
        is_host.then(|| Self { host: host.to_owned(), port })
    }

    /// `None` for a name that only the node's own network can resolve.
    pub(super) fn ip(&self) -> Option<IpAddr> {
        match self.host.trim_matches(['[', ']']) {
            "localhost" => Some(IpAddr::from([127, 0, 0, 1])),
            host => host.parse().ok(),
        }
    }

    pub(super) fn is_wildcard(&self) -> bool {
        self.host.is_empty() || self.ip().is_some_and(|ip| ip.is_unspecified())
    }
}

impl Endpoint {
    fn parse(text: &str) -> Option<Self> {
        let (name, address) = text.split_once("://")?;
        let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        let address = Address::parse(address).filter(|_| is_name)?;
        Some(Self { name: name.to_ascii_uppercase(), address })
    }
}

impl Port {
    /// The listener's own value of a config.
    pub(super) fn own<'a>(&self, draft: &Draft<'a>, name: &str) -> Option<&'a Property> {
        draft.get(&format!("listener.name.{}.{name}", self.endpoint.name.to_ascii_lowercase()))
    }

    /// The listener's own value of a config, or else the broker's.
    pub(super) fn get<'a>(&self, draft: &Draft<'a>, name: &str) -> Option<&'a Property> {
        self.own(draft, name).or_else(|| draft.get(name))
    }
}

/// Returns the main port first.
pub(super) fn translate(draft: &mut Draft<'_>) -> Vec<Port> {
    let mut ports: Vec<Port> = Vec::new();
    for endpoint in for_clients(draft) {
        let name = &endpoint.name;
        let Some(protocol) = protocol(draft, name) else {
            close(draft, name, &format!("{PROTOCOL_MAP} gives it no security protocol"));
            continue;
        };
        let role = match &ports[..] {
            [] => Role::Main,
            [main]
                if endpoint.address.is_wildcard() || endpoint.address.host == main.endpoint.address.host =>
            {
                Role::Internal
            }
            [main] => {
                let cause = format!(
                    "it would listen on the interfaces of {}; if that is safe, give both the same host",
                    main.endpoint.name
                );
                close(draft, name, &cause);
                continue;
            }
            _ => {
                close(draft, name, "a node has two Kafka ports");
                continue;
            }
        };
        ports.push(Port { role, endpoint, protocol });
    }
    for port in &ports {
        open(draft, port);
    }
    match ports.first() {
        Some(main) => bind(draft, &main.endpoint, &ports),
        None => draft.step("No listener could be translated, so no Kafka port is open. Set kafka_port."),
    }
    ports
}

/// The listener of the controller on this node.
pub(super) fn of_controller(draft: &Draft<'_>) -> Option<Endpoint> {
    let name = items(draft.value("controller.listener.names")?).next()?;
    find(draft, LISTENERS, name)
}

/// Whether Kafka's brokers or controllers use TLS among themselves.
pub(super) fn peers_use_tls(draft: &Draft<'_>) -> bool {
    let controllers = items(draft.value("controller.listener.names").unwrap_or_default());
    let mut names = controllers.chain([inter_broker_name(draft)]);
    names.any(|name| protocol(draft, name).is_some_and(|protocol| protocol.has_tls))
}

/// The hosts on which this broker listens, and those that it advertises.
pub(super) fn own_hosts(draft: &Draft<'_>) -> Vec<String> {
    let lists = [LISTENERS, ADVERTISED].into_iter().filter_map(|name| draft.value(name));
    lists.flat_map(items).filter_map(Endpoint::parse).map(|endpoint| endpoint.address.host).collect()
}

fn inter_broker_name<'a>(draft: &Draft<'a>) -> &'a str {
    let name = draft.value("inter.broker.listener.name");
    name.or_else(|| draft.value("security.inter.broker.protocol")).unwrap_or("PLAINTEXT")
}

fn find(draft: &Draft<'_>, list: &str, name: &str) -> Option<Endpoint> {
    let mut endpoints = items(draft.value(list)?).filter_map(Endpoint::parse);
    endpoints.find(|endpoint| endpoint.name.eq_ignore_ascii_case(name))
}

/// The listeners that clients can use. That of the brokers comes last, because it is the first to give up.
fn for_clients(draft: &mut Draft<'_>) -> Vec<Endpoint> {
    let Some(list) = draft.value(LISTENERS) else {
        let address = legacy_address(draft, "host.name", "port", 9092);
        return Vec::from_iter(address.map(|address| Endpoint { name: "PLAINTEXT".to_owned(), address }));
    };
    for name in LEGACY {
        draft.remark(name, Unnecessary, "listeners replaces it");
    }
    let controllers = draft.value("controller.listener.names").unwrap_or_default();
    let control_plane = draft.value("control.plane.listener.name");
    let mut endpoints = Vec::new();
    for item in items(list).filter(|item| !item.is_empty()) {
        let Some(endpoint) = Endpoint::parse(item) else {
            draft.remark(LISTENERS, Unsupported, "an item is not NAME://HOST:PORT, and stays closed");
            continue;
        };
        if items(controllers).chain(control_plane).any(|name| name.eq_ignore_ascii_case(&endpoint.name)) {
            draft.remark(LISTENERS, Unnecessary, format!("{} needs no Kafka port", endpoint.name));
        } else {
            endpoints.push(endpoint);
        }
    }
    let inter_broker = inter_broker_name(draft);
    endpoints.sort_by_key(|endpoint| endpoint.name.eq_ignore_ascii_case(inter_broker));
    endpoints
}

fn legacy_address(draft: &mut Draft<'_>, host: &str, port: &str, default_port: u16) -> Option<Address> {
    let number = draft.value(port).map_or(default_port.to_string(), str::to_owned);
    let address = Address::parse(&format!("{}:{number}", draft.value(host).unwrap_or_default()));
    for name in [host, port] {
        match &address {
            Some(address) => draft.remark(name, Translated, format!("as {}:{}", address.host, address.port)),
            None => draft.remark(name, Unsupported, format!("{host} and {port} make no address")),
        }
    }
    address
}

fn protocol(draft: &Draft<'_>, listener: &str) -> Option<Protocol> {
    let mut pairs =
        items(draft.value(PROTOCOL_MAP).unwrap_or_default()).filter_map(|pair| pair.split_once(':'));
    let name = match pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener)) {
        Some((_, protocol)) => protocol.trim(),
        // A name says nothing once there is a map: PLAINTEXT may stand for SSL.
        None if draft.get(PROTOCOL_MAP).is_some() => return None,
        None => listener,
    };
    match name.to_ascii_uppercase().as_str() {
        "PLAINTEXT" => Some(Protocol { has_tls: false, has_sasl: false }),
        "SSL" => Some(Protocol { has_tls: true, has_sasl: false }),
        "SASL_PLAINTEXT" => Some(Protocol { has_tls: false, has_sasl: true }),
        "SASL_SSL" => Some(Protocol { has_tls: true, has_sasl: true }),
        _ => None,
    }
}

fn close(draft: &mut Draft<'_>, name: &str, cause: &str) {
    draft.remark(LISTENERS, Unsupported, format!("{name} stays closed, because {cause}"));
}

fn open(draft: &mut Draft<'_>, port: &Port) {
    let Endpoint { name, address } = &port.endpoint;
    let (port_setting, address_setting) = match port.role {
        Role::Main => ("KAFKA_PORT", "KAFKA_ADVERTISED_ADDRESS"),
        Role::Internal => ("KAFKA_INTERNAL_PORT", "KAFKA_INTERNAL_ADVERTISED_ADDRESS"),
    };
    let line = draft.set(port_setting, address.port.to_string());
    draft.remark(LISTENERS, Translated, format!("{name} is {line}"));
    draft.remark(PROTOCOL_MAP, Translated, "into the TLS and logins of each port");

    let advertised = match draft.value(ADVERTISED) {
        Some(list) => {
            if items(list).any(|item| !item.is_empty() && Endpoint::parse(item).is_none()) {
                let text = "an item is not NAME://HOST:PORT; check the advertised addresses";
                draft.remark(ADVERTISED, Unsupported, text);
            }
            find(draft, ADVERTISED, name).map(|endpoint| endpoint.address)
        }
        None if draft.get(LISTENERS).is_some() => None,
        None => legacy_address(draft, "advertised.host.name", "advertised.port", address.port),
    };
    let advertised = advertised.unwrap_or_else(|| address.clone());
    if !advertised.is_wildcard() {
        let line = draft.set(address_setting, format!("{}:{}", advertised.host, advertised.port));
        draft.remark(ADVERTISED, Translated, line);
    } else if advertised.port != address.port {
        let text = format!("{name} has a port but no host; set {}", address_setting.to_ascii_lowercase());
        draft.remark(ADVERTISED, Unsupported, text);
    }
}

fn bind(draft: &mut Draft<'_>, main: &Endpoint, ports: &[Port]) {
    let Endpoint { name, address } = main;
    if address.is_wildcard() {
        return;
    }
    let would_expose = |port: &Port| !port.endpoint.address.is_wildcard() && admits_anonymous(draft, port);
    match address.ip() {
        // The interface may be all that protects such a port. The broker refuses a name, which `add_refusals` announces.
        None if ports.iter().any(would_expose) => {
            draft.set("BIND_ADDRESS", &address.host);
            let text = format!("{name} needs no login, so give the IP address of its host in bind_address");
            draft.remark(LISTENERS, Unsupported, text);
        }
        Some(ip) => {
            let line = draft.set("BIND_ADDRESS", ip.to_string());
            draft.remark(LISTENERS, Translated, format!("{line}, for every port"));
        }
        None => draft.step(format!(
            "The node listens on all interfaces, while {name} listened only on {}. To keep that, set bind_address \
             to its IP address.",
            address.host
        )),
    }
}
