//! The consistent hash ring that maps each topic's metadata to a vnode.
//!
//! This module contains only the arithmetic of hash slots, tokens and token ranges. The authoritative ring,
//! and the rules for changing it, are part of the replicated metadata.
//!
//! Invariants:
//! - Vnodes and tokens map one to one for as long as the vnode is on the ring.
//! - Token ranges partition the ring: each hash is in exactly one, that of the vnode it routes to.
//! - Adding a vnode takes hashes from exactly one vnode, and removing one gives hashes to exactly one.

use std::collections::BTreeMap;

use crate::VnodeId;
use crate::codec::Codec;

/// Number of hash slots on the ring.
pub const HASH_SLOTS: u64 = 1 << 32;

/// The interval `(after, upto]` of 32-bit hashes, wrapping around if necessary. Equal bounds mean the whole
/// ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct TokenRange {
    /// The previous vnode's token; exclusive.
    pub after: u32,
    /// This vnode's token; inclusive.
    pub upto: u32,
}

impl TokenRange {
    #[must_use]
    pub fn covers(self, hash: u32) -> bool {
        // Measure from the first slot of the range, so that `after` is the farthest.
        let from_first = |slot: u32| slot.wrapping_sub(self.after).wrapping_sub(1);
        from_first(hash) <= from_first(self.upto)
    }

    /// Number of hash slots, from 1 to [`HASH_SLOTS`].
    #[must_use]
    pub fn slot_count(self) -> u64 {
        u64::from(self.upto.wrapping_sub(self.after).wrapping_sub(1)) + 1
    }

    /// The token that halves the range, or `None` if it has a single slot.
    #[must_use]
    pub fn midpoint(self) -> Option<u32> {
        let file_index = u32::try_from(self.slot_count() / 2).expect("half the ring fits in 32 bits");
        (file_index > 0).then(|| self.after.wrapping_add(file_index))
    }
}

/// Why a vnode was not added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum AddError {
    /// The vnode is already on the ring.
    #[error("already_present")]
    AlreadyPresent,
    /// Another vnode has that token.
    #[error("token_taken")]
    TokenTaken,
}

/// No such vnode on the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not_found")]
pub struct NotFound;

/// Vnodes and their tokens. A token is the last hash slot of its vnode's token range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ring {
    by_token: BTreeMap<u32, VnodeId>,
    tokens: BTreeMap<VnodeId, u32>,
}

impl Ring {
    /// A new cluster's ring: vnodes `0..count`, evenly spaced. Returns `None` if `count` is 0.
    #[must_use]
    pub fn initial(count: u32) -> Option<Self> {
        let mut ring = Self::default();
        for i in 0..u64::from(count) {
            let token =
                u32::try_from(i * HASH_SLOTS / u64::from(count)).expect("the token is below HASH_SLOTS");
            ring.add(VnodeId(i), token).expect("ids and tokens strictly increase");
        }
        (count > 0).then_some(ring)
    }

    /// Adds a vnode, which takes over the slots between the previous token and its own.
    pub fn add(&mut self, vnode: VnodeId, token: u32) -> Result<(), AddError> {
        if self.tokens.contains_key(&vnode) {
            return Err(AddError::AlreadyPresent);
        }
        if self.by_token.contains_key(&token) {
            return Err(AddError::TokenTaken);
        }
        self.tokens.insert(vnode, token);
        self.by_token.insert(token, vnode);
        Ok(())
    }

    /// Removes a vnode and returns its token. Its slots pass to its successor.
    pub fn remove(&mut self, vnode: VnodeId) -> Result<u32, NotFound> {
        let token = self.tokens.remove(&vnode).ok_or(NotFound)?;
        self.by_token.remove(&token);
        Ok(token)
    }

    /// The vnode that owns `hash`: the first with a token at or after it, wrapping around. `None` on an empty
    /// ring.
    #[must_use]
    pub fn route(&self, hash: u32) -> Option<VnodeId> {
        let owner = self.by_token.range(hash..).next().or_else(|| self.by_token.iter().next());
        owner.map(|(_, vnode)| *vnode)
    }

    #[must_use]
    pub fn token(&self, vnode: VnodeId) -> Option<u32> {
        self.tokens.get(&vnode).copied()
    }

    /// The token range that a vnode owns. A sole vnode owns the whole ring.
    pub fn token_range(&self, vnode: VnodeId) -> Result<TokenRange, NotFound> {
        let upto = self.token(vnode).ok_or(NotFound)?;
        let before = self.by_token.range(..upto).next_back().or_else(|| self.by_token.iter().next_back());
        before.map(|(after, _)| TokenRange { after: *after, upto }).ok_or(NotFound)
    }

    /// The next vnode on the ring, which takes over if this one is removed. `None` if `vnode` is absent or
    /// the only one.
    #[must_use]
    pub fn successor(&self, vnode: VnodeId) -> Option<VnodeId> {
        let next = self.route(self.token(vnode)?.wrapping_add(1))?;
        (next != vnode).then_some(next)
    }

    /// The vnode with the largest token range; ties go to the larger id. `None` on an empty ring.
    #[must_use]
    pub fn largest(&self) -> Option<(VnodeId, TokenRange)> {
        self.token_ranges().max_by_key(|(vnode, range)| (range.slot_count(), *vnode))
    }

    /// Every vnode with its token range, in token order.
    pub fn token_ranges(&self) -> impl Iterator<Item = (VnodeId, TokenRange)> {
        let last = self.by_token.keys().next_back().copied();
        self.by_token.iter().scan(last, |before, (upto, vnode)| {
            let after = before.replace(*upto)?;
            Some((*vnode, TokenRange { after, upto: *upto }))
        })
    }

    /// Every vnode with its token, in id order.
    pub fn iter(&self) -> impl Iterator<Item = (VnodeId, u32)> {
        self.tokens.iter().map(|(vnode, token)| (*vnode, *token))
    }

    /// Number of vnodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tokens.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn initial_ring_is_evenly_spaced() {
        assert_eq!(Ring::initial(0), None);
        let tokens = |count| Ring::initial(count).unwrap().iter().map(|(_, token)| token).collect::<Vec<_>>();
        assert_eq!(tokens(1), [0]);
        assert_eq!(tokens(3), [0, 1_431_655_765, 2_863_311_530]);
        assert_eq!(tokens(4), [0, 1 << 30, 2 << 30, 3 << 30]);
    }

    #[test]
    fn add_and_remove_report_errors() {
        let mut ring = Ring::default();
        assert_eq!((ring.route(7), ring.largest(), ring.successor(VnodeId(0))), (None, None, None));
        assert_eq!(ring.token_range(VnodeId(0)), Err(NotFound));
        ring.add(VnodeId(5), 9).unwrap();
        assert_eq!(ring.token_range(VnodeId(5)), Ok(TokenRange { after: 9, upto: 9 }));
        assert_eq!(
            (ring.token_range(VnodeId(5)).unwrap().slot_count(), ring.successor(VnodeId(5))),
            (HASH_SLOTS, None)
        );
        // A duplicate vnode is reported before a duplicate token.
        assert_eq!(ring.add(VnodeId(5), 9), Err(AddError::AlreadyPresent));
        assert_eq!(ring.add(VnodeId(6), 9), Err(AddError::TokenTaken));
        assert_eq!(ring.remove(VnodeId(6)), Err(NotFound));
        assert_eq!((ring.remove(VnodeId(5)), ring.is_empty()), (Ok(9), true));
    }

    #[test]
    fn single_slot_range_has_no_midpoint() {
        assert_eq!(TokenRange { after: 4, upto: 5 }.midpoint(), None);
        assert_eq!(TokenRange { after: u32::MAX, upto: 1 }.midpoint(), Some(0));
        assert_eq!(TokenRange { after: 7, upto: 7 }.midpoint(), Some(7 + (1 << 31)));
    }

    /// Biased towards both ends of the ring to provoke collisions and wraparound.
    fn any_slot() -> impl Strategy<Value = u32> {
        prop_oneof![0..9_u32, u32::MAX - 9..=u32::MAX, any::<u32>()]
    }

    fn any_ring() -> impl Strategy<Value = Ring> {
        prop::collection::btree_set(any_slot(), 1..12).prop_map(|tokens| {
            let mut ring = Ring::default();
            for (i, token) in (0..).zip(tokens) {
                ring.add(VnodeId(i * 7 % 13), token).unwrap();
            }
            ring
        })
    }

    /// Reference implementation: the first sorted token that is not below `hash`, or else the lowest token.
    fn reference_route(ring: &Ring, hash: u32) -> VnodeId {
        let mut tokens: Vec<(u32, VnodeId)> = ring.iter().map(|(vnode, token)| (token, vnode)).collect();
        tokens.sort_unstable();
        tokens.iter().find(|(token, _)| *token >= hash).unwrap_or(&tokens[0]).1
    }

    proptest! {
        #[test]
        fn every_hash_has_one_owner(ring in any_ring(), hash in any_slot()) {
            let owner = reference_route(&ring, hash);
            prop_assert_eq!(ring.route(hash), Some(owner));
            let covering: Vec<VnodeId> =
                ring.token_ranges().filter(|(_, range)| range.covers(hash)).map(|(vnode, _)| vnode).collect();
            prop_assert_eq!(covering, [owner]);
            for (vnode, range) in ring.token_ranges() {
                prop_assert_eq!(ring.token_range(vnode), Ok(range));
            }
            prop_assert_eq!(ring.token_ranges().map(|(_, range)| range.slot_count()).sum::<u64>(), HASH_SLOTS);
        }

        #[test]
        fn adding_and_removing_a_vnode_affects_one_neighbor(
            ring in any_ring(),
            token in any_slot(),
            hashes in prop::collection::vec(any_slot(), 1..40),
        ) {
            let new = VnodeId(99);
            let mut grown = ring.clone();
            if grown.add(new, token).is_err() {
                return Ok(());
            }
            let source = reference_route(&ring, token);
            let gained = grown.token_range(new).unwrap();
            prop_assert_eq!(grown.successor(new), Some(source));
            for hash in hashes {
                let expected = if gained.covers(hash) { new } else { reference_route(&ring, hash) };
                prop_assert_eq!(grown.route(hash), Some(expected));
                prop_assert!(expected != new || reference_route(&ring, hash) == source);
            }
            prop_assert_eq!(grown.remove(new), Ok(token));
            prop_assert_eq!(grown, ring);
        }

        #[test]
        fn midpoint_splits_a_range_evenly(after in any_slot(), upto in any_slot()) {
            let range = TokenRange { after, upto };
            let Some(midpoint) = range.midpoint() else {
                prop_assert_eq!(range.slot_count(), 1);
                return Ok(());
            };
            let low = TokenRange { after, upto: midpoint };
            let high = TokenRange { after: midpoint, upto };
            prop_assert_eq!(low.slot_count() + high.slot_count(), range.slot_count());
            prop_assert!(high.slot_count() - low.slot_count() <= 1);
        }
    }
}
