//! Multiplexed streams, which avoid head-of-line blocking on a peer connection.
//!
//! A stream is identified by a priority class and a lane number. Messages are ordered within a stream but not
//! across streams, and control streams are sent first. Streams are never opened explicitly: every valid id
//! always exists, so the id space is kept small.

use types::limits;

/// A stream's traffic class, in descending order of urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Raft and membership traffic. Always sent first.
    Control,
    /// Requests and replies.
    Request,
    /// Catch-up and snapshots.
    Bulk,
}

impl Class {
    fn number(self) -> u16 {
        match self {
            Self::Control => 1,
            Self::Request => 2,
            Self::Bulk => 3,
        }
    }

    /// Maximum message size on a stream of this class.
    pub(crate) fn message_bytes_max(self) -> usize {
        match self {
            Self::Control | Self::Request => limits::PEER_MESSAGE_BYTES_MAX,
            Self::Bulk => limits::PEER_BULK_MESSAGE_BYTES_MAX,
        }
    }

    /// The flow-control window. A message may start only while fewer bytes than this are in flight.
    pub(crate) fn window(self) -> u64 {
        match self {
            Self::Control | Self::Request => limits::PEER_WINDOW_BYTES,
            Self::Bulk => limits::PEER_BULK_WINDOW_BYTES,
        }
    }
}

/// Identifies a stream. Each direction of a connection has an independent stream with this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    class: Class,
    lane: u16,
}

impl StreamId {
    /// Maps an ordering key to a stream of `class`. Messages with equal keys stay in order.
    #[must_use]
    pub fn for_key(class: Class, key: u64) -> Self {
        let lane =
            u16::try_from(key % u64::from(limits::PEER_LANES_MAX)).expect("lane is below PEER_LANES_MAX");
        Self { class, lane }
    }

    #[must_use]
    pub fn class(self) -> Class {
        self.class
    }

    /// The number on the wire. 0 is reserved for connection-level frames.
    pub(crate) fn number(self) -> u32 {
        u32::from(self.class.number()) << 16 | u32::from(self.lane)
    }

    /// Validates a stream number received from the peer.
    pub(crate) fn from_number(number: u32) -> Option<Self> {
        let class = match number >> 16 {
            1 => Class::Control,
            2 => Class::Request,
            3 => Class::Bulk,
            _ => return None,
        };
        let lane = (number & 0xffff) as u16;
        (lane < limits::PEER_LANES_MAX).then_some(Self { class, lane })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_numbers_round_trip_and_are_bounded() {
        let mut count = 0;
        for number in 0..0x5_0000 {
            if let Some(stream) = StreamId::from_number(number) {
                assert_eq!(stream.number(), number);
                count += 1;
            }
        }
        assert_eq!(count, 3 * u32::from(limits::PEER_LANES_MAX));
        assert_eq!(StreamId::from_number(u32::MAX), None);
        assert_eq!(StreamId::for_key(Class::Bulk, u64::MAX), StreamId::for_key(Class::Bulk, 15));
    }
}
