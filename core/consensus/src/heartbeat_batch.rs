//! Coalesces the heartbeats and heartbeat replies of many groups between two nodes into one envelope.
//!
//! Idle groups send nothing else and there may be thousands of them, so the encoding omits shared fields and
//! uses varints. Heartbeats that confirm a read are sent as ordinary messages.
//!
//! ```text
//!   4 count:n ( kind:u8 group:n from:n to:n term:n commit:n )*     kind 0 heartbeat, 1 reply; n is an LEB128 number
//! ```

use bytes::{BufMut, BytesMut};
use raft::{Body, Member, Message, ReplicaId};
use types::codec::{Error, Reader, Writer};
use types::{NodeId, RaftIndex, Term, VnodeId};

/// Maximum number per envelope. Keeps a batch small enough to stay off the bulk stream.
pub(crate) const HEARTBEATS_MAX: usize = 1024;
const HEARTBEAT_BYTES_MIN: usize = 6;

/// A heartbeat or heartbeat reply in compact form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub group: VnodeId,
    /// The sending replica. Its node is the envelope's sender.
    pub from: ReplicaId,
    /// The receiving replica.
    pub to: ReplicaId,
    /// The sender's term.
    pub term: Term,
    pub commit: RaftIndex,
    pub is_reply: bool,
}

impl Heartbeat {
    /// Returns `None` for other message types and for heartbeats that carry a read round.
    pub(crate) fn from_message(group: VnodeId, message: &Message) -> Option<Self> {
        let (commit, is_reply) = match message.body {
            Body::Heartbeat { commit, round: None } => (commit, false),
            Body::HeartbeatReply { commit, round: None } => (commit, true),
            _ => return None,
        };
        let from = message.from.replica;
        let to = message.to;
        let term = message.term;
        Some(Self { group, from, to, term, commit, is_reply })
    }

    /// Reconstructs the Raft message sent by `node`.
    #[must_use]
    pub fn to_message(&self, node: NodeId) -> Message {
        let Self { from, to, term, commit, is_reply, .. } = *self;
        let body = if is_reply {
            Body::HeartbeatReply { commit, round: None }
        } else {
            Body::Heartbeat { commit, round: None }
        };
        Message { from: Member { replica: from, node }, to, term, body }
    }
}

pub(crate) fn encode(heartbeats: &[Heartbeat], out: &mut BytesMut) {
    out.put_varint(heartbeats.len() as u64);
    for heartbeat in heartbeats {
        out.put_u8(heartbeat.is_reply.into());
        for number in
            [heartbeat.group.0, heartbeat.from.0, heartbeat.to.0, heartbeat.term.0, heartbeat.commit.0]
        {
            out.put_varint(number);
        }
    }
}

/// Decodes a batch, which must use all remaining bytes.
pub(crate) fn decode(mut reader: Reader) -> Result<Vec<Heartbeat>, Error> {
    let count = usize::try_from(reader.varint()?).unwrap_or(usize::MAX);
    if count > HEARTBEATS_MAX || count.saturating_mul(HEARTBEAT_BYTES_MIN) > reader.remaining() {
        return Err(Error::Invalid("heartbeat count"));
    }
    let mut heartbeats = Vec::with_capacity(count);
    for _ in 0..count {
        let is_reply = match reader.u8()? {
            0 => false,
            1 => true,
            _ => return Err(Error::Invalid("heartbeat kind")),
        };
        let mut next = || reader.varint();
        let group = VnodeId(next()?);
        let from = ReplicaId(next()?);
        let to = ReplicaId(next()?);
        let term = Term(next()?);
        let commit = RaftIndex(next()?);
        heartbeats.push(Heartbeat { group, from, to, term, commit, is_reply });
    }
    reader.finish()?;
    Ok(heartbeats)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_heartbeats_without_a_read_round_are_batched() {
        let from = Member { replica: ReplicaId(2), node: NodeId(7) };
        let with_body = |body| Message { from, to: ReplicaId(3), term: Term(4), body };
        let commit = RaftIndex(9);
        for body in [Body::Heartbeat { commit, round: None }, Body::HeartbeatReply { commit, round: None }] {
            let message = with_body(body);
            assert_eq!(Heartbeat::from_message(VnodeId(5), &message).unwrap().to_message(NodeId(7)), message);
        }
        for body in [
            Body::Heartbeat { commit, round: Some(1) },
            Body::HeartbeatReply { commit, round: Some(1) },
            Body::TimeoutNow,
        ] {
            assert_eq!(Heartbeat::from_message(VnodeId(5), &with_body(body)), None);
        }
    }
}
