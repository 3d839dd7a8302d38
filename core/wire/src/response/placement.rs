//! Responses for metadata rebalancing and feature flags.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::{NodeId, VnodeId};

use super::cluster::list;
use crate::Str;
use crate::request::node;

/// Minimum encoded move: no members added or removed.
const MOVE_BYTES_MIN: usize = 8 + 4 + 4;
/// Minimum encoded flag: empty name and node list.
const FLAG_BYTES_MIN: usize = 4 + 1 + 1 + 4;

/// The plan for moving the Raft replicas of vnodes to their preferred nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebalancing {
    /// Number of vnodes whose membership changes.
    pub move_count: u32,
    /// The moves, sorted by token. May be truncated.
    pub moves: Vec<VnodeMove>,
    /// In a dry run, why the request would be refused. Otherwise null.
    pub refusal: Str,
}

/// The membership change for one vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodeMove {
    pub vnode: VnodeId,
    /// Members to add, most preferred first.
    pub add: Vec<NodeId>,
    /// Members to remove once the new ones are voters.
    pub remove: Vec<NodeId>,
}

/// The feature flags that are enabled or that the responding node supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flags {
    /// Sorted by name.
    pub flags: Vec<Flag>,
}

/// A cluster feature flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flag {
    /// Never null.
    pub name: Bytes,
    /// Whether the responding node's build supports the flag.
    pub known: bool,
    /// Whether the flag is enabled. Enabling is permanent.
    pub enabled: bool,
    /// Names of the nodes that are down or do not support the flag.
    pub unsupported_by: Vec<Bytes>,
}

/// The result of enabling a feature flag, or of a dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlagEnabled {
    /// Why the request was refused; null on success.
    pub refusal: Str,
    /// Names of the nodes that are down or do not support the flag.
    pub unsupported_by: Vec<Bytes>,
}

impl Rebalancing {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let move_count = r.u32()?;
        Ok(Self { move_count, moves: list(r, MOVE_BYTES_MIN, VnodeMove::decode)?, refusal: r.opt_blob()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32(self.move_count);
        out.put_count(self.moves.len());
        self.moves.iter().for_each(|vnode_move| vnode_move.encode(out));
        out.put_opt_blob(self.refusal.as_deref());
    }
}

impl VnodeMove {
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        MOVE_BYTES_MIN + 16 * (self.add.len() + self.remove.len())
    }

    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self { vnode: VnodeId(r.u64()?), add: list(r, 16, node)?, remove: list(r, 16, node)? })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.vnode.0);
        for nodes in [&self.add, &self.remove] {
            out.put_count(nodes.len());
            nodes.iter().for_each(|node| out.put_u128(node.0));
        }
    }
}

impl Flags {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self { flags: list(r, FLAG_BYTES_MIN, Flag::decode)? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_count(self.flags.len());
        for Flag { name, known, enabled, unsupported_by } in &self.flags {
            out.put_blob(name);
            out.put_bool(*known);
            out.put_bool(*enabled);
            put_names(out, unsupported_by);
        }
    }
}

impl Flag {
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        FLAG_BYTES_MIN
            + self.name.len()
            + self.unsupported_by.iter().map(|name| 4 + name.len()).sum::<usize>()
    }

    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            name: r.blob()?,
            known: r.bool()?,
            enabled: r.bool()?,
            unsupported_by: list(r, 4, Reader::blob)?,
        })
    }
}

impl FlagEnabled {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self { refusal: r.opt_blob()?, unsupported_by: list(r, 4, Reader::blob)? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_opt_blob(self.refusal.as_deref());
        put_names(out, &self.unsupported_by);
    }
}

fn put_names(out: &mut BytesMut, names: &[Bytes]) {
    out.put_count(names.len());
    names.iter().for_each(|name| out.put_blob(name));
}
