//! The header that identifies an entry's proposer.
//!
//! ```text
//! entry = node:u128  incarnation:u64  number:u64  leader_term:u64  command      leader_term is 0 if unset
//! ```
//!
//! A node recognizes its own proposals by this header when it applies them. A proposal therefore completes in
//! the same way if it was forwarded or the leader changed, and its effect is always visible locally by the
//! time it completes.
//!
//! A leader-only command carries the term in which its proposer was leader. If the entry was appended in a
//! later term, every node skips the command.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader};
use types::{NodeId, Term};

/// Uniquely identifies a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) node: NodeId,
    /// Distinguishes this process from other boots of the node.
    pub(crate) incarnation: u64,
    /// Unique within the incarnation.
    pub(crate) number: u64,
    /// For a leader-only command, the term in which the proposer was leader.
    pub(crate) leader_term: Option<Term>,
}

impl Origin {
    /// Prefixes `command` with this header.
    pub(crate) fn encode_entry(self, command: &[u8]) -> Bytes {
        let mut entry = BytesMut::with_capacity(40 + command.len());
        entry.put_u128(self.node.0);
        entry.put_u64(self.incarnation);
        entry.put_u64(self.number);
        entry.put_u64(self.leader_term.unwrap_or_default().0);
        entry.extend_from_slice(command);
        entry.freeze()
    }

    /// Splits an entry into its header and command.
    pub(crate) fn decode_entry(entry: &Bytes) -> Result<(Self, Bytes), Error> {
        let mut reader = Reader::new(entry.clone());
        let node = NodeId(reader.u128()?);
        let incarnation = reader.u64()?;
        let number = reader.u64()?;
        let leader_term = Some(Term(reader.u64()?)).filter(|term| *term > Term::default());
        let origin = Self { node, incarnation, number, leader_term };
        let command = reader.take(reader.remaining())?;
        Ok((origin, command))
    }

    /// Whether this is a leader-only command from a term before `entry_term`.
    pub(crate) fn has_stale_term(self, entry_term: Term) -> bool {
        self.leader_term.is_some_and(|leader_term| leader_term < entry_term)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn origin(leader_term: Option<Term>) -> Origin {
        Origin { node: NodeId(7), incarnation: 8, number: 9, leader_term }
    }

    #[test]
    fn origin_round_trips() {
        for leader_term in [None, Some(Term(1)), Some(Term(u64::MAX))] {
            let entry = origin(leader_term).encode_entry(b"command");
            assert_eq!(
                Origin::decode_entry(&entry).unwrap(),
                (origin(leader_term), Bytes::from_static(b"command"))
            );
        }
        assert!(Origin::decode_entry(&origin(None).encode_entry(b"").slice(1..)).is_err());
    }

    #[test]
    fn only_an_earlier_leader_term_is_stale() {
        let is_stale = |leader_term| origin(leader_term).has_stale_term(Term(5));
        assert_eq!(
            [None, Some(Term(4)), Some(Term(5)), Some(Term(6))].map(is_stale),
            [false, true, false, false]
        );
    }
}
