//! The wire format of messages between Raft hosts.
//!
//! ```text
//!   0 message        a Raft message
//!   1 replica:u64    the replica was removed and may delete its state
//!   2 replica:u64    the replica has no leader and asks whether it is still a member
//!   3 replica:u64    the replica has lost its data and must be replaced
//!   4 heartbeats     heartbeats of many groups: see `heartbeat_batch`
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use raft::{Message, ReplicaId};
use types::codec::{Error, Reader};

use crate::heartbeat_batch::{self, Heartbeat};

/// Large enough for most envelopes.
const INITIAL_CAPACITY: usize = 128;

const MESSAGE: u8 = 0;
const FORGET: u8 = 1;
const MEMBERSHIP_PROBE: u8 = 2;
const LOST: u8 = 3;
const HEARTBEATS: u8 = 4;

/// A message between Raft hosts. The transport carries the group id separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftEnvelope {
    Message(Message),
    /// Sent by a leader once a quorum knows that the replica was removed. It may delete its state.
    Forget(ReplicaId),
    /// Sent by a leaderless or lost replica, which may have been removed while it was unreachable.
    MembershipProbe(ReplicaId),
    /// The reply to a message for a replica whose data is corrupt or missing.
    Lost(ReplicaId),
    /// Heartbeats of many groups. The accompanying group id is ignored.
    Heartbeats(Vec<Heartbeat>),
}

impl RaftEnvelope {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(INITIAL_CAPACITY);
        match self {
            Self::Message(message) => {
                bytes.put_u8(MESSAGE);
                message.encode_to(&mut bytes);
            }
            Self::Forget(replica) => {
                bytes.put_u8(FORGET);
                bytes.put_u64(replica.0);
            }
            Self::MembershipProbe(replica) => {
                bytes.put_u8(MEMBERSHIP_PROBE);
                bytes.put_u64(replica.0);
            }
            Self::Lost(replica) => {
                bytes.put_u8(LOST);
                bytes.put_u64(replica.0);
            }
            Self::Heartbeats(heartbeats) => {
                bytes.put_u8(HEARTBEATS);
                heartbeat_batch::encode(heartbeats, &mut bytes);
            }
        }
        bytes.freeze()
    }

    /// Decodes an envelope. The caller must validate the sender.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        match reader.u8()? {
            MESSAGE => Ok(Self::Message(Message::decode(reader.take(reader.remaining())?)?)),
            HEARTBEATS => Ok(Self::Heartbeats(heartbeat_batch::decode(reader)?)),
            kind @ (FORGET | MEMBERSHIP_PROBE | LOST) => {
                let replica = ReplicaId(reader.u64()?);
                reader.finish()?;
                Ok(match kind {
                    FORGET => Self::Forget(replica),
                    MEMBERSHIP_PROBE => Self::MembershipProbe(replica),
                    _ => Self::Lost(replica),
                })
            }
            _ => Err(Error::Invalid("envelope kind")),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;
    use raft::{Body, Member};
    use types::{NodeId, Term, VnodeId};

    use super::*;

    #[test]
    fn envelopes_round_trip() {
        let from = Member { replica: ReplicaId(2), node: NodeId(7) };
        let message = Message { from, to: ReplicaId(3), term: Term(4), body: Body::TimeoutNow };
        let others = [
            RaftEnvelope::Forget(ReplicaId(9)),
            RaftEnvelope::MembershipProbe(ReplicaId(8)),
            RaftEnvelope::Lost(ReplicaId(7)),
        ];
        let heartbeat = |group, is_reply| Heartbeat {
            group: VnodeId(group),
            from: ReplicaId(300),
            to: ReplicaId(u64::MAX),
            term: Term(0),
            commit: types::RaftIndex(1 << 40),
            is_reply,
        };
        let heartbeats = (0..heartbeat_batch::HEARTBEATS_MAX as u64)
            .map(|group| heartbeat(group, group % 2 == 0))
            .collect();
        let others = others
            .into_iter()
            .chain([RaftEnvelope::Heartbeats(heartbeats), RaftEnvelope::Heartbeats(Vec::new())]);
        for envelope in [RaftEnvelope::Message(message)].into_iter().chain(others) {
            assert_eq!(RaftEnvelope::decode(envelope.encode()), Ok(envelope));
        }
        // A count above the limit, then a count above the number of entries present.
        assert!(RaftEnvelope::decode(Bytes::from_static(&[4, 0x81, 8])).is_err());
        assert!(RaftEnvelope::decode(Bytes::from_static(&[4, 2, 0, 1, 1, 1, 1, 1])).is_err());
        assert!(RaftEnvelope::decode(Bytes::new()).is_err());
        assert!(RaftEnvelope::decode(Bytes::from_static(&[1, 0, 0, 0, 0, 0, 0, 0, 9, 1])).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip_or_fail_to_decode(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(envelope) = RaftEnvelope::decode(bytes.clone().into()) {
                prop_assert_eq!(&envelope.encode()[..], &bytes[..]);
            }
        }
    }
}
