//! Field types for the diagnostic requests `list_segments` and `explain`.

use bytes::{BufMut, Bytes, BytesMut};
use types::NodeId;
use types::codec::{Error, Reader, Writer};

use super::node;
use crate::{Malformed, Str};

/// How thoroughly `list_segments` inspects replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Depth {
    /// Report only what the metadata records.
    Metadata,
    /// Query each replica's node for its status.
    Replicas,
    /// Have each node read and verify its whole replica.
    Verify,
    /// List only each range's first and last segment, and query only the primary of an active one.
    Bounds,
}

impl Depth {
    /// All variants, indexed by wire number.
    pub const ALL: [Self; 4] = [Self::Metadata, Self::Replicas, Self::Verify, Self::Bounds];

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let number = usize::from(reader.u8()?);
        Self::ALL.get(number).copied().ok_or(Error::Invalid("a depth"))
    }

    pub(super) fn number(self) -> u8 {
        match self {
            Self::Metadata => 0,
            Self::Replicas => 1,
            Self::Verify => 2,
            Self::Bounds => 3,
        }
    }
}

/// The target of an `explain` request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Whether a range accepts writes, and if not, why.
    Range { topic: Str, range: u64 },
    /// A node's health.
    Node { node: NodeId },
    /// Whether a consumer group is making progress, and if not, why.
    Group { topic: Str, group: Str },
}

impl Subject {
    /// Encodes the subject without a frame, for forwarding to another node.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.encode(&mut out);
        out.freeze()
    }

    /// Decodes the output of [`to_bytes`](Self::to_bytes) and rejects trailing bytes.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let subject = Self::decode(&mut reader)?;
        reader.finish()?;
        Ok(subject)
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        match r.u8()? {
            0 => Ok(Self::Range { topic: r.opt_blob()?, range: r.u64()? }),
            1 => Ok(Self::Node { node: node(r)? }),
            2 => Ok(Self::Group { topic: r.opt_blob()?, group: r.opt_blob()? }),
            _ => Err(Error::Invalid("an explain subject")),
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Range { topic, range } => {
                out.put_u8(0);
                out.put_opt_blob(topic.as_deref());
                out.put_u64(*range);
            }
            Self::Node { node } => {
                out.put_u8(1);
                out.put_u128(node.0);
            }
            Self::Group { topic, group } => {
                out.put_u8(2);
                out.put_opt_blob(topic.as_deref());
                out.put_opt_blob(group.as_deref());
            }
        }
    }
}
