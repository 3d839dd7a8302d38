//! The response to `upgrade_status`. A *floor* is the name of the oldest release that can run the cluster.

use bytes::Bytes;
use types::codec::Codec;

use crate::formats::NoneAs;

/// The progress of a rolling upgrade, according to the responding node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct UpgradeStatus {
    /// The machine version of the cluster Raft group.
    pub machine_version: u16,
    /// The machine version after finalizing.
    pub target_version: u16,
    /// Vnodes that have not reached `machine_version` yet.
    pub vnodes_behind: u32,
    /// The floor now.
    pub floor: Bytes,
    /// The floor after finalizing.
    pub finalized_floor: Bytes,
    /// Segments that have no quorum without the request's `stop` node; 0 if it named none.
    pub segments_at_risk: u64,
    /// All registered nodes, sorted by name.
    pub nodes: Vec<NodeBuild>,
    /// The feature flags that would raise some node's format.
    pub flags: Vec<FormatFlag>,
}

/// What a node last registered about its build.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct NodeBuild {
    pub name: Bytes,
    /// Whether the node is connected, healthy and has finished joining.
    pub alive: bool,
    pub release: Bytes,
    /// The highest machine version that its build supports.
    pub machine_version_max: u16,
    /// The highest machine version that its operator allows; at least 1.
    #[codec(with = NoneAs<0>)]
    pub pin: Option<u16>,
    /// The format of its data directories.
    pub format: u16,
    /// The highest format that its build reads.
    pub format_max: u16,
}

/// A feature flag that raises the on-disk format.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct FormatFlag {
    pub name: Bytes,
    pub format: u16,
    /// The floor after enabling it.
    pub floor: Bytes,
}

/// Why a node prevents finalizing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeBlocker {
    /// It might return on any build.
    Down,
    OldBuild,
    /// It is pinned to this version.
    Pinned(u16),
}

impl UpgradeStatus {
    /// The nodes that prevent finalizing. Empty if the cluster is at the target version already.
    pub fn blockers(&self) -> impl Iterator<Item = (&NodeBuild, UpgradeBlocker)> {
        self.nodes.iter().filter(|_| self.machine_version < self.target_version).filter_map(|node| {
            let blocker = if !node.alive {
                UpgradeBlocker::Down
            } else if node.machine_version_max < self.target_version {
                UpgradeBlocker::OldBuild
            } else {
                UpgradeBlocker::Pinned(node.pin.filter(|pin| *pin < self.target_version)?)
            };
            Some((node, blocker))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_status_has_a_stable_encoding() {
        let node = NodeBuild {
            name: "n".into(),
            alive: true,
            release: "r".into(),
            machine_version_max: 5,
            pin: Some(6),
            format: 7,
            format_max: 8,
        };
        let status = UpgradeStatus {
            machine_version: 1,
            target_version: 2,
            vnodes_behind: 3,
            floor: "a".into(),
            finalized_floor: "b".into(),
            segments_at_risk: 4,
            nodes: vec![node],
            flags: vec![FormatFlag { name: "f".into(), format: 9, floor: "c".into() }],
        };
        let golden = b"\0\x01\0\x02\0\0\0\x03\0\0\0\x01a\0\0\0\x01b\0\0\0\0\0\0\0\x04\
            \0\0\0\x01\0\0\0\x01n\x01\0\0\0\x01r\0\x05\0\x06\0\x07\0\x08\
            \0\0\0\x01\0\0\0\x01f\0\x09\0\0\0\x01c";
        let out = status.to_bytes();
        assert_eq!((&out[..], status.encoded_len()), (&golden[..], golden.len()));
        assert_eq!(UpgradeStatus::from_bytes(out), Ok(status));
    }
}
