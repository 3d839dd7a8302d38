//! The response to `upgrade_status`. A *floor* is the name of the oldest release that can run the cluster.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};

use super::cluster::list;

/// Encoded sizes without the contents of strings and lists.
const STATUS_BYTES_MIN: usize = 2 + 2 + 4 + 4 + 4 + 8 + 4 + 4;
const NODE_BYTES_MIN: usize = 4 + 1 + 4 + 2 + 2 + 2 + 2;
const FLAG_BYTES_MIN: usize = 4 + 2 + 4;

/// The progress of a rolling upgrade, according to the responding node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeBuild {
    pub name: Bytes,
    /// Whether the node is connected, healthy and has finished joining.
    pub alive: bool,
    pub release: Bytes,
    /// The highest machine version that its build supports.
    pub machine_version_max: u16,
    /// The highest machine version that its operator allows; at least 1.
    pub pin: Option<u16>,
    /// The format of its data directories.
    pub format: u16,
    /// The highest format that its build reads.
    pub format_max: u16,
}

/// A feature flag that raises the on-disk format.
#[derive(Clone, Debug, PartialEq, Eq)]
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

    /// The payload's size in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let nodes = self.nodes.iter().map(|node| NODE_BYTES_MIN + node.name.len() + node.release.len());
        let flags = self.flags.iter().map(|flag| FLAG_BYTES_MIN + flag.name.len() + flag.floor.len());
        STATUS_BYTES_MIN + self.floor.len() + self.finalized_floor.len() + nodes.chain(flags).sum::<usize>()
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let node = |r: &mut Reader| {
            Ok(NodeBuild {
                name: r.blob()?,
                alive: r.bool()?,
                release: r.blob()?,
                machine_version_max: r.u16()?,
                pin: Some(r.u16()?).filter(|pin| *pin > 0),
                format: r.u16()?,
                format_max: r.u16()?,
            })
        };
        let flag = |r: &mut Reader| Ok(FormatFlag { name: r.blob()?, format: r.u16()?, floor: r.blob()? });
        Ok(Self {
            machine_version: r.u16()?,
            target_version: r.u16()?,
            vnodes_behind: r.u32()?,
            floor: r.blob()?,
            finalized_floor: r.blob()?,
            segments_at_risk: r.u64()?,
            nodes: list(r, NODE_BYTES_MIN, node)?,
            flags: list(r, FLAG_BYTES_MIN, flag)?,
        })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u16(self.machine_version);
        out.put_u16(self.target_version);
        out.put_u32(self.vnodes_behind);
        out.put_blob(&self.floor);
        out.put_blob(&self.finalized_floor);
        out.put_u64(self.segments_at_risk);
        out.put_count(self.nodes.len());
        for node in &self.nodes {
            out.put_blob(&node.name);
            out.put_bool(node.alive);
            out.put_blob(&node.release);
            for number in [node.machine_version_max, node.pin.unwrap_or(0), node.format, node.format_max] {
                out.put_u16(number);
            }
        }
        out.put_count(self.flags.len());
        for flag in &self.flags {
            out.put_blob(&flag.name);
            out.put_u16(flag.format);
            out.put_blob(&flag.floor);
        }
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
        let mut out = BytesMut::new();
        status.encode(&mut out);
        assert_eq!((&out[..], status.encoded_len()), (&golden[..], golden.len()));
        assert_eq!(UpgradeStatus::decode(&mut Reader::new(out.freeze())), Ok(status));
    }
}
