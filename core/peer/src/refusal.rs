//! Reasons for refusing a peer connection, sent in a final frame before it closes.
//!
//! Numbers are never reused. The peer receives only the number; the details stay on the refusing node.

use std::fmt;

/// Why a peer connection was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The two builds have no version of the protocol in common.
    Version = 1,
    /// The two sides use different authentication methods.
    Authentication = 2,
    /// The proof failed: the secrets differ, or there is a man in the middle.
    Secret = 3,
    /// The nodes belong to different clusters.
    ControlPlane = 4,
    /// Both sides have the same node id: a copied data directory, or a node that dialed itself.
    SameNode = 5,
    /// The node that accepted is not the one the dialer expected.
    UnexpectedNode = 6,
    /// A newer incarnation of the same node is connected.
    Superseded = 7,
    /// The two nodes already have a connection.
    AlreadyConnected = 8,
    /// The connection limit has been reached.
    Busy = 9,
    /// The node is shutting down.
    Closing = 10,
    /// The peer violated the protocol.
    Malformed = 11,
    /// Another live process with the same node id is connected. One of the two runs on a copied data
    /// directory.
    Duplicate = 12,
    /// The network path drops large packets, or loses too many.
    BadPath = 13,
}

impl Refusal {
    /// All variants, sorted by number.
    pub const ALL: [Self; 13] = [
        Self::Version,
        Self::Authentication,
        Self::Secret,
        Self::ControlPlane,
        Self::SameNode,
        Self::UnexpectedNode,
        Self::Superseded,
        Self::AlreadyConnected,
        Self::Busy,
        Self::Closing,
        Self::Malformed,
        Self::Duplicate,
        Self::BadPath,
    ];

    /// The number on the wire.
    #[must_use]
    pub fn number(self) -> u16 {
        self as u16
    }

    /// Returns `None` for a number introduced by a newer build.
    #[must_use]
    pub fn from_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|refusal| refusal.number() == number)
    }

    /// The name used in logs and documentation.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Version => "no_common_version",
            Self::Authentication => "authentication_differs",
            Self::Secret => "wrong_secret",
            Self::ControlPlane => "another_control_plane",
            Self::SameNode => "same_node_id",
            Self::UnexpectedNode => "another_node",
            Self::Superseded => "superseded",
            Self::AlreadyConnected => "connected_already",
            Self::Busy => "busy",
            Self::Closing => "closing",
            Self::Malformed => "malformed",
            Self::Duplicate => "duplicate_node",
            Self::BadPath => "bad_path",
        }
    }

    /// Follows the name in the log of the refused node, which gets no detail from its peer.
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::Version => {
                "; it runs an incompatible release, such as one before 0.4; see docs/operators/upgrading.md"
            }
            _ => "",
        }
    }

    /// Whether a retry may succeed without operator action.
    #[must_use]
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Superseded | Self::AlreadyConnected | Self::Busy | Self::Closing | Self::BadPath)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_numbers_are_stable() {
        for (number, refusal) in (1..).zip(Refusal::ALL) {
            assert_eq!(refusal.number(), number);
            assert_eq!(Refusal::from_number(number), Some(refusal));
        }
        assert_eq!((Refusal::from_number(0), Refusal::from_number(14)), (None, None));
    }
}
