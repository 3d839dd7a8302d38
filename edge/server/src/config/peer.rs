//! Peer settings: the port, the advertised address and peer authentication.
//!
//! Nodes authenticate with a shared secret, mutual TLS, or both. `peer_tls` has the TLS settings.

use peer::Secret;
use types::limits;

use super::{Environment, Values, cluster, peer_tls};

#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) port: u16,
    /// The advertised `host:port`, if set explicitly.
    pub(crate) address: Option<String>,
    /// The shared cluster secret.
    pub(crate) secret: Option<Secret>,
}

pub(super) fn peer(values: &mut Values, environment: Environment) -> Peer {
    let port = u16::try_from(values.number("PEER_PORT")).expect("a port has 16 bits");
    for name in ["TCP_PORT", "DASHBOARD_PORT"] {
        if values.number(name) == u64::from(port) {
            let culprit = if values.is_set("PEER_PORT") { "PEER_PORT" } else { name };
            let other = if culprit == name { "PEER_PORT" } else { name };
            values.refuse(culprit, &format!("conflicts with MALACHI_{other}"));
        }
    }
    let peer = Peer { port, address: address(values, "PEER_ADDRESS", port), secret: secret(values) };
    if cluster::peering_enabled(values) && peer.secret.is_none() && !peer_tls::is_requested(values) {
        let problem = "is not set and mutual TLS (MALACHI_PEER_TLS) is off, so the peer port would accept \
             unauthenticated connections";
        if environment != Environment::Production {
            values.warnings.push(format!("MALACHI_CLUSTER_SECRET {problem}"));
        } else if values.is_set("PEER_TLS") {
            // Without that opt-out, the missing certificate is the error.
            values.refuse("CLUSTER_SECRET", problem);
        }
    }
    peer
}

/// Returns the advertised address in the setting `name`, appending `port` if it has none.
pub(super) fn address(values: &mut Values, name: &str, port: u16) -> Option<String> {
    let address = values.text(name).unwrap_or_default().trim().to_owned();
    if address.is_empty() {
        return None;
    }
    // An IPv6 address contains colons, so it must be in brackets.
    let has_port = address.rsplit_once(':').is_some_and(|(host, port)| {
        let is_host = host.ends_with(']') || !host.contains(':');
        !host.is_empty() && is_host && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    let is_host = !address.contains(':') || (address.starts_with('[') && address.ends_with(']'));
    let with_port = if has_port { address.clone() } else { format!("{address}:{port}") };
    let fits = with_port.len() <= limits::NODE_ADDRESS_BYTES_MAX;
    if !(has_port || is_host) || !fits || !with_port.bytes().all(|byte| byte.is_ascii_graphic()) {
        values.refuse(name, "is not a valid host or host:port; put IPv6 addresses in brackets");
        return None;
    }
    Some(with_port)
}

fn secret(values: &mut Values) -> Option<Secret> {
    let secret = values.text("CLUSTER_SECRET").unwrap_or_default().to_owned();
    if secret.is_empty() {
        return None;
    }
    match Secret::new(secret.as_bytes()) {
        Ok(secret) => Some(secret),
        Err(too_short) => {
            values.refuse("CLUSTER_SECRET", &format!("is too short: {too_short}"));
            None
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::sources::Sources;
    use super::super::{LoadedConfig, load_from};
    use super::*;

    fn load(environment: &str, pairs: &[(&str, &str)]) -> Result<LoadedConfig, Vec<String>> {
        let plain = [("CONFIG_ENV", environment), ("REQUIRE_TLS", "false")];
        let pairs = plain.iter().chain(pairs);
        let pairs = pairs.map(|(name, text)| (format!("MALACHI_{name}"), (*text).to_owned()));
        let loaded = load_from(Sources::read(pairs, None));
        loaded.map_err(|problems| problems.iter().map(ToString::to_string).collect())
    }

    fn load_error(pairs: &[(&str, &str)]) -> String {
        load("dev", pairs).unwrap_err().join("\n")
    }

    #[test]
    fn default_has_no_peer_authentication() {
        let peer = load("prod", &[]).unwrap().config.peer;
        assert_eq!((peer.port, peer.address, peer.secret), (4043, None, None));
    }

    #[test]
    fn production_cluster_requires_peer_authentication() {
        assert!(load("prod", &[("LOG_CLUSTER", "c")]).is_ok(), "a name alone makes no cluster");
        let cluster = ("SEED_NODES", "other@elsewhere");
        let opt_out = ("PEER_TLS", "false");
        let lines = load("prod", &[cluster, opt_out]).unwrap_err();
        assert!(lines.len() == 1 && lines[0].contains("MALACHI_CLUSTER_SECRET"), "{lines:?}");
        let warnings = load("dev", &[cluster]).unwrap().warnings;
        assert!(warnings.iter().any(|line| line.contains("MALACHI_CLUSTER_SECRET")), "{warnings:?}");
        let secret = ("CLUSTER_SECRET", "0123456789abcdef");
        let lines = load("prod", &[cluster, secret]).unwrap_err();
        assert!(lines.len() == 1 && lines[0].contains("malachi cert init"), "{lines:?}");
        let loaded = load("prod", &[cluster, secret, opt_out]).unwrap();
        assert!(loaded.warnings.iter().any(|line| line.contains("clear text")), "{:?}", loaded.warnings);
        assert_eq!(loaded.config.peer.secret, Some(Secret::new(b"0123456789abcdef").unwrap()));
        let line = load_error(&[("CLUSTER_SECRET", "short")]);
        assert!(line.contains("at least 16 bytes") && !line.contains("short\""), "{line}");
    }

    #[test]
    fn peer_address_port_is_optional() {
        let address =
            |text: &str| load("dev", &[("PEER_ADDRESS", text)]).map(|loaded| loaded.config.peer.address);
        for (text, with_port) in [
            ("h.example", "h.example:4043"),
            ("h.example:5", "h.example:5"),
            ("10.0.0.1", "10.0.0.1:4043"),
            ("[::1]", "[::1]:4043"),
            ("[::1]:7", "[::1]:7"),
        ] {
            assert_eq!(address(text), Ok(Some(with_port.to_owned())));
        }
        assert_eq!(address(" "), Ok(None));
        for bad in ["::1", "h:0", "h:x", ":5", "a b", &"h".repeat(300)] {
            assert!(address(bad).unwrap_err()[0].contains("MALACHI_PEER_ADDRESS"), "{bad}");
        }
    }

    #[test]
    fn port_conflicts_and_incomplete_tls_are_refused() {
        assert!(load_error(&[("PEER_PORT", "4040")]).contains("MALACHI_PEER_PORT"));
        assert!(load_error(&[("TCP_PORT", "4043")]).contains("MALACHI_TCP_PORT"));
        assert!(load_error(&[("PEER_TLS_KEYFILE", "k.pem"), ("PEER_TLS", "false")]).contains("is false"));
        assert_eq!(load("dev", &[("PEER_TLS", "true")]).unwrap_err().len(), 3);
        let files = [
            ("PEER_TLS", "true"),
            ("PEER_TLS_CERTFILE", "none.pem"),
            ("PEER_TLS_KEYFILE", "none.pem"),
            ("PEER_TLS_CACERTFILE", "none.pem"),
        ];
        assert!(load_error(&files).contains("none.pem"));
    }
}
