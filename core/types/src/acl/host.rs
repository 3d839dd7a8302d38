//! The clients that a rule's host matches.

use std::net::IpAddr;

use super::WILDCARD;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    Any,
    /// The addresses that share this many leading bits with `base`. An IPv4 address is in no IPv6 network.
    Network {
        base: IpAddr,
        bits: u32,
    },
    /// A host name, for example. Kafka stores those too, and never resolves them.
    Nobody,
}

impl Host {
    /// Understands `*`, an IP address, and a network such as `10.0.0.0/8`.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        if text == WILDCARD { Self::Any } else { Self::parse_network(text).unwrap_or(Self::Nobody) }
    }

    fn parse_network(text: &str) -> Option<Self> {
        let mut parts = text.splitn(2, '/');
        let base = parts.next()?.parse::<IpAddr>().ok()?.to_canonical();
        let width = if base.is_ipv4() { u32::BITS } else { u128::BITS };
        let bits: u32 = parts.next().map_or(Some(width), |bits| bits.parse().ok())?;
        (bits <= width).then_some(Self::Network { base, bits })
    }

    /// `None` if that depends on the address, and it is unknown.
    #[must_use]
    pub fn matches(self, address: Option<IpAddr>) -> Option<bool> {
        let Self::Network { base, bits } = self else { return Some(self == Self::Any) };
        Some(match (base, address?.to_canonical()) {
            (IpAddr::V4(base), IpAddr::V4(address)) => {
                (base.to_bits() ^ address.to_bits()).leading_zeros() >= bits
            }
            (IpAddr::V6(base), IpAddr::V6(address)) => {
                (base.to_bits() ^ address.to_bits()).leading_zeros() >= bits
            }
            _ => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_matches_its_address_or_network_in_any_spelling() {
        for (host, inside, outside) in [
            ("10.0.0.1", "::ffff:10.0.0.1", "10.0.0.0"),
            ("0:0:0:0:0:0:0:1", "::1", "127.0.0.1"),
            ("10.0.0.0/9", "10.127.255.255", "10.128.0.0"),
            ("0.0.0.0/0", "255.0.0.1", "::1"),
            ("2001:db8::/32", "2001:db8:ffff::1", "2001:db9::"),
        ] {
            let found = [inside, outside].map(|address| Host::parse(host).matches(address.parse().ok()));
            assert_eq!(found, [Some(true), Some(false)], "{host}");
        }
        for host in ["", "localhost", "10.0.0.0/33", "10.0.0.0/", "10.0.0.*"] {
            assert_eq!(Host::parse(host), Host::Nobody, "{host}");
        }
    }
}
