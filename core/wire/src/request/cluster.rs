//! Field types and codecs for cluster administration requests.

use bytes::{BufMut, BytesMut};
use types::NodeId;
use types::codec::{Error, Reader, Writer};

/// A change to a node's cluster membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeChange {
    /// Stop placing replicas on the node and move its existing ones elsewhere.
    Drain,
    /// Cancel a drain.
    Undrain,
    /// Permanently remove a node that holds no replicas.
    Remove,
    /// Permanently remove a dead node, even if it holds replicas.
    ForceRemove,
}

impl NodeChange {
    /// All variants, indexed by wire number.
    pub const ALL: [Self; 4] = [Self::Drain, Self::Undrain, Self::Remove, Self::ForceRemove];

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let number = usize::from(reader.u8()?);
        Self::ALL.get(number).copied().ok_or(Error::Invalid("a node change"))
    }

    pub(super) fn number(self) -> u8 {
        match self {
            Self::Drain => 0,
            Self::Undrain => 1,
            Self::Remove => 2,
            Self::ForceRemove => 3,
        }
    }
}

pub(crate) fn node(reader: &mut Reader) -> Result<NodeId, Error> {
    Ok(NodeId(reader.u128()?))
}

pub(crate) fn opt_node(reader: &mut Reader) -> Result<Option<NodeId>, Error> {
    Ok(if reader.bool()? { Some(node(reader)?) } else { None })
}

pub(crate) fn put_opt_node(out: &mut BytesMut, node: Option<NodeId>) {
    out.put_bool(node.is_some());
    if let Some(node) = node {
        out.put_u128(node.0);
    }
}
