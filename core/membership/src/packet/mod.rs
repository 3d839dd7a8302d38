//! The packet format: an authenticated envelope around the engine's messages.
//!
//! ```text
//!   magic "ML":2  version:u8 = 1  kind:u8  cluster id:u128  fields  MAC:16
//!
//!   kind 1, gossip    sequence:u64  suspected:(0 | 1 u16)  engine: length:u16 bytes  digests: to the end
//!   kind 2, conflict  to: node:u128 incarnation:u64   kept: incarnation:u64 address
//! ```
//!
//! Integers are big-endian. The MAC is HMAC-SHA-256 over the preceding bytes, truncated to 16 bytes. Only the
//! 20-byte header is parsed before the MAC is verified.

mod engine_codec;
#[cfg(test)]
mod tests;

pub(crate) use engine_codec::{
    ANY_NODE, EngineCodec, EngineMessage, get_address, get_incarnation, put_address,
};

use bytes::{BufMut, Bytes, BytesMut};
use hmac::Mac;
use types::codec::Reader;
use types::{Incarnation, NodeId, limits};

use crate::address::Address;
use crate::config::Key;
use crate::digest::MemberInfo;

const MAGIC: u16 = u16::from_be_bytes(*b"ML");
const VERSION: u8 = 1;
const GOSSIP: u8 = 1;
const CONFLICT: u8 = 2;
pub(crate) const MAC_BYTES: usize = 16;

/// Why a packet was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PacketError {
    /// Not a membership packet, or an unknown version.
    #[error("not a membership packet of this version")]
    Foreign,
    /// The header, which is not yet authenticated, has another cluster's id.
    #[error("the packet is from another cluster")]
    ControlPlane,
    /// The packet was signed with another key or modified in transit.
    #[error("the MAC does not match")]
    Mac,
    /// The MAC is valid, but the content does not decode.
    #[error(transparent)]
    Malformed(#[from] types::codec::Error),
}

/// A decoded packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Packet {
    Gossip(Envelope),
    Conflict(Conflict),
}

/// An engine message and the data piggybacked on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// Increases with each packet that a process sends.
    pub(crate) sequence: u64,
    /// Set if the sender suspects the receiver. Holds the refutation count that the suspicion applies to.
    pub(crate) suspected: Option<u16>,
    pub(crate) engine: Bytes,
    pub(crate) infos: Vec<MemberInfo>,
}

/// Tells a node that its id is already known at another address or with a higher incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conflict {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) kept_incarnation: Incarnation,
    pub(crate) kept: Address,
}

/// Encodes and signs packets, and verifies and decodes them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PacketCodec {
    pub(crate) key: Key,
    pub(crate) control_plane: u128,
}

impl PacketCodec {
    pub(crate) fn encode(&self, packet: &Packet) -> Bytes {
        let mut bytes = BytesMut::with_capacity(limits::MEMBER_PACKET_BYTES_MAX);
        bytes.put_u16(MAGIC);
        bytes.put_u8(VERSION);
        bytes.put_u8(match packet {
            Packet::Gossip(_) => GOSSIP,
            Packet::Conflict(_) => CONFLICT,
        });
        bytes.put_u128(self.control_plane);
        match packet {
            Packet::Gossip(envelope) => {
                bytes.put_u64(envelope.sequence);
                match envelope.suspected {
                    None => bytes.put_u8(0),
                    Some(refutations) => {
                        bytes.put_u8(1);
                        bytes.put_u16(refutations);
                    }
                }
                bytes.put_u16(
                    u16::try_from(envelope.engine.len()).expect("engine messages have a size limit"),
                );
                bytes.extend_from_slice(&envelope.engine);
                for info in &envelope.infos {
                    info.encode(&mut bytes);
                }
            }
            Packet::Conflict(conflict) => {
                bytes.put_u128(conflict.node.0);
                bytes.put_u64(conflict.incarnation.0);
                bytes.put_u64(conflict.kept_incarnation.0);
                put_address(&mut bytes, &conflict.kept);
            }
        }
        let mac = self.key.mac(&bytes).finalize().into_bytes();
        bytes.extend_from_slice(&mac[..MAC_BYTES]);
        debug_assert!(bytes.len() <= limits::MEMBER_PACKET_BYTES_MAX, "all sections must fit in one packet");
        bytes.freeze()
    }

    /// Verifies the cluster id and the MAC, then decodes the packet.
    pub(crate) fn decode(&self, bytes: Bytes) -> Result<Packet, PacketError> {
        if bytes.len() > limits::MEMBER_PACKET_BYTES_MAX || bytes.len() < 20 + MAC_BYTES {
            return Err(PacketError::Foreign);
        }
        let (signed, mac) = bytes.split_at(bytes.len() - MAC_BYTES);
        let mut reader = Reader::new(bytes.slice(..signed.len()));
        if reader.u16()? != MAGIC || reader.u8()? != VERSION {
            return Err(PacketError::Foreign);
        }
        let kind = reader.u8()?;
        if reader.u128()? != self.control_plane {
            return Err(PacketError::ControlPlane);
        }
        if self.key.mac(signed).verify_truncated_left(mac).is_err() {
            return Err(PacketError::Mac);
        }
        match kind {
            GOSSIP => decode_envelope(reader).map(Packet::Gossip),
            CONFLICT => decode_conflict(reader).map(Packet::Conflict),
            _ => Err(PacketError::Foreign),
        }
    }
}

fn decode_envelope(mut reader: Reader) -> Result<Envelope, PacketError> {
    let sequence = reader.u64()?;
    let suspected = if reader.bool()? { Some(reader.u16()?) } else { None };
    let len = usize::from(reader.u16()?);
    if len > limits::MEMBER_GOSSIP_BYTES_MAX {
        return Err(types::codec::Error::Invalid("the engine message length").into());
    }
    let engine = reader.take(len)?;
    let mut infos = Vec::new();
    while reader.remaining() > 0 {
        infos.push(MemberInfo::decode(&mut reader)?);
    }
    Ok(Envelope { sequence, suspected, engine, infos })
}

fn decode_conflict(mut reader: Reader) -> Result<Conflict, PacketError> {
    let conflict = Conflict {
        node: NodeId(reader.u128()?),
        incarnation: Incarnation(reader.u64()?),
        kept_incarnation: Incarnation(reader.u64()?),
        kept: get_address(&mut reader)?,
    };
    reader.finish()?;
    Ok(conflict)
}
