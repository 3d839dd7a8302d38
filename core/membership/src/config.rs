//! Membership configuration: identity, packet key and timing.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use types::{Incarnation, NodeId};

use crate::address::Address;

/// This node's identity and protocol settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's id. Zero is reserved.
    pub node: NodeId,
    /// The display name, truncated to [`types::limits::NODE_NAME_BYTES_MAX`] bytes.
    pub name: Arc<str>,
    /// The address advertised to other nodes.
    pub address: Address,
    /// The initial incarnation, which must never have been used before (see [`crate::incarnation`]).
    pub incarnation: Incarnation,
    /// The highest durably reserved incarnation, inclusive. At least `incarnation`.
    pub ceiling: Incarnation,
    /// The cluster id.
    pub control_plane: u128,
    /// The key that authenticates packets.
    pub key: Key,
    pub tuning: Tuning,
}

impl Config {
    /// Creates a configuration with the default tuning.
    #[must_use]
    pub fn new(
        node: NodeId,
        name: Arc<str>,
        address: Address,
        (incarnation, ceiling): (Incarnation, Incarnation),
        control_plane: u128,
        key: Key,
    ) -> Self {
        Self { node, name, address, incarnation, ceiling, control_plane, key, tuning: Tuning::default() }
    }
}

/// Protocol timing. Use the same values on all nodes.
///
/// Only `suspicion_timeout` is worth tuning. A longer one gives fewer false positives on a lossy network, but
/// detects real failures later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// One member is probed per period.
    pub probe_period: Duration,
    /// How long to wait for a direct ack before probing indirectly. At most half of `probe_period`.
    pub probe_timeout: Duration,
    /// Number of members asked to probe indirectly.
    pub indirect_count: usize,
    /// Time from suspect to down in a cluster of up to 15 nodes. Each doubling of the size adds a quarter.
    pub suspicion_timeout: Duration,
    /// Interval between direct messages to a suspect.
    pub suspect_probe_interval: Duration,
    /// Interval between gossip rounds while updates are pending.
    pub gossip_interval: Duration,
    /// How many times each update is transmitted.
    pub transmissions_max: u8,
    /// Interval between requests for a random member's full member list.
    pub sync_interval: Duration,
    /// Interval between announcements to the seeds while the node is joining.
    pub join_interval: Duration,
    /// Interval between attempts to reach dead members and seeds with no live member.
    pub reconnect_interval: Duration,
    /// Dead members are forgotten after this.
    pub forget_after: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            probe_period: Duration::from_millis(1000),
            probe_timeout: Duration::from_millis(500),
            indirect_count: 3,
            suspicion_timeout: Duration::from_millis(3000),
            suspect_probe_interval: Duration::from_millis(500),
            gossip_interval: Duration::from_millis(200),
            transmissions_max: 10,
            sync_interval: Duration::from_secs(10),
            join_interval: Duration::from_millis(1000),
            reconnect_interval: Duration::from_secs(5),
            forget_after: Duration::from_secs(24 * 60 * 60),
        }
    }
}

impl Tuning {
    /// The suspicion timeout for a cluster of `member_count` nodes.
    #[must_use]
    pub fn suspicion_timeout_for(&self, member_count: usize) -> Duration {
        let doublings = (member_count.max(8).ilog2()).saturating_sub(3);
        self.suspicion_timeout * (4 + doublings) / 4
    }
}

/// The HMAC key for membership packets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Key([u8; 32]);

impl Key {
    /// Derives the key from the cluster secret.
    #[must_use]
    pub fn from_secret(secret: &[u8], control_plane: u128) -> Self {
        Self::derive(secret, b"malachi membership packets, secret", control_plane)
    }

    /// Derives a key from the cluster id alone. It separates clusters and detects corruption, but does not
    /// authenticate.
    #[must_use]
    pub fn without_secret(control_plane: u128) -> Self {
        Self::derive(&[], b"malachi membership packets, open", control_plane)
    }

    fn derive(secret: &[u8], label: &[u8], control_plane: u128) -> Self {
        let mac = Self::keyed(secret).chain_update(label).chain_update(control_plane.to_be_bytes());
        Self(mac.finalize().into_bytes().into())
    }

    fn keyed(key: &[u8]) -> Hmac<Sha256> {
        Hmac::new_from_slice(key).expect("HMAC takes a key of any length")
    }

    /// The untruncated MAC of `bytes`.
    pub(crate) fn mac(&self, bytes: &[u8]) -> Hmac<Sha256> {
        Self::keyed(&self.0).chain_update(bytes)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_timeout_grows_logarithmically() {
        let tuning = Tuning::default();
        let millis = |count| tuning.suspicion_timeout_for(count).as_millis();
        assert_eq!(
            [millis(1), millis(15), millis(16), millis(50), millis(500)],
            [3000, 3000, 3750, 4500, 6750]
        );
    }

    #[test]
    fn keys_differ_by_secret_and_by_cluster_and_are_not_printed() {
        let keys = [
            Key::from_secret(b"a", 1),
            Key::from_secret(b"b", 1),
            Key::from_secret(b"a", 2),
            Key::from_secret(b"", 1),
            Key::without_secret(1),
        ];
        for (index, key) in keys.iter().enumerate() {
            assert!(!keys[..index].contains(key));
        }
        assert_eq!(format!("{:?}", keys[0]), "Key");
    }
}
