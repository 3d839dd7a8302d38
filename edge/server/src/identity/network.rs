//! CIDR networks.

use std::net::IpAddr;
use std::str::FromStr;

/// An IP network. An address without a prefix length is a single host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Network {
    address: IpAddr,
    prefix_len: u32,
}

impl Network {
    /// Whether the network contains `address`, which must be in canonical form.
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let (network, candidate, width) = match (self.address, address) {
            (IpAddr::V4(network), IpAddr::V4(candidate)) => {
                (u128::from(network.to_bits()), u128::from(candidate.to_bits()), 32)
            }
            (IpAddr::V6(network), IpAddr::V6(candidate)) => (network.to_bits(), candidate.to_bits(), 128),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
        };
        // For `::/0` the shift overflows, and every address matches.
        (network ^ candidate).checked_shr(width - self.prefix_len).is_none_or(|difference| difference == 0)
    }
}

impl FromStr for Network {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (address, prefix_len) =
            text.split_once('/').map_or((text, None), |(address, prefix_len)| (address, Some(prefix_len)));
        let address: IpAddr = address.parse().map_err(drop)?;
        let width = if address.is_ipv4() { 32 } else { 128 };
        let prefix_len = match prefix_len {
            Some(prefix_len) if prefix_len.bytes().all(|b| b.is_ascii_digit()) => {
                prefix_len.parse().map_err(drop)?
            }
            Some(_) => return Err(()),
            None => width,
        };
        if prefix_len > width { Err(()) } else { Ok(Self { address, prefix_len }) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn contains_compares_the_prefix() {
        for (network, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("192.0.2.7", "192.0.2.7", "192.0.2.8"),
            ("192.0.2.4/31", "192.0.2.5", "192.0.2.6"),
            ("0.0.0.0/0", "255.255.255.255", "::1"),
            ("::/0", "ffff::1", "1.2.3.4"),
            ("2001:db8::/32", "2001:db8:ffff::1", "2001:db9::1"),
        ] {
            let network: Network = network.parse().unwrap();
            assert!(network.contains(inside.parse().unwrap()), "{network:?} {inside}");
            assert!(!network.contains(outside.parse().unwrap()), "{network:?} {outside}");
        }
    }

    #[test]
    fn malformed_cidr_is_rejected() {
        for bad in
            ["", "10.0.0.0/33", "10.0.0/8", "::/129", "10.0.0.0/", "10.0.0.0/+8", "host/8", "1.2.3.4/8/8"]
        {
            assert_eq!(bad.parse::<Network>(), Err(()), "{bad}");
        }
    }
}
