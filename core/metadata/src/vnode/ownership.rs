//! The token range that a vnode owns, which determines the topics that belong to it.
//!
//! A vnode stores only its own token range and the ring version it came from. The full ring is in the cluster
//! state.
//!
//! A topic id does not reveal the owning vnode, so a command for an absent id fails with `no_such_topic`
//! regardless of ownership. A caller that knows the name should check [`Vnode::owns`] before trusting that
//! refusal.

use types::codec::Codec;
use types::keyspace::KeyHash;
use types::{FenceToken, TokenRange, TopicName};

use super::{Refusal, Reply, Vnode};

/// The part of the hash ring that a vnode owns. Topics are placed by the hash of their name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Ownership {
    /// The entire ring. This is the initial value, until a `SetOwnership` command changes it.
    #[default]
    All = 0,
    /// One token range.
    Tokens(TokenRange) = 1,
    /// The vnode is joining the ring or has left it.
    Nothing = 2,
}

impl Ownership {
    /// Whether the hash slot is owned.
    #[must_use]
    pub fn covers(self, hash: u32) -> bool {
        match self {
            Self::All => true,
            Self::Tokens(range) => range.covers(hash),
            Self::Nothing => false,
        }
    }
}

/// Arguments of [`Command::SetOwnership`](super::Command::SetOwnership).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct SetOwnership {
    /// The ring version that the ownership is derived from. Must be at least the recorded one.
    pub ring_version: u64,
    /// The ownership that the proposer read. A delayed command is refused if it has changed.
    pub expected: Ownership,
    /// The new ownership. The command also succeeds if this is already the current value.
    pub ownership: Ownership,
    /// The fence token of the proposer's lease.
    pub lease: FenceToken,
}

/// A vnode's view of the ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct RingView {
    pub(super) ring_version: u64,
    pub(super) ownership: Ownership,
}

impl RingView {
    /// Whether the vnode owns this topic name.
    pub(super) fn covers(self, name: &[u8]) -> bool {
        self.ownership.covers(KeyHash::Xxh32.of(name))
    }

    /// Whether the name is in an explicitly assigned token range, which means that its migration here has
    /// finished.
    pub(super) fn is_assigned(self, name: &[u8]) -> bool {
        self.ownership != Ownership::All && self.covers(name)
    }
}

impl Vnode {
    pub(super) fn set_ownership(&mut self, set: SetOwnership) -> Result<Reply, Refusal> {
        self.check_lease(set.lease)?;
        if set.ring_version < self.ring_view.ring_version {
            return Err(Refusal::StaleRing);
        }
        if ![set.expected, set.ownership].contains(&self.ring_view.ownership) {
            return Err(Refusal::StaleRing);
        }
        self.lease = set.lease;
        self.ring_view = RingView { ring_version: set.ring_version, ownership: set.ownership };
        // Every attempt at a ring change begins and ends here, so no two of them mix their parts.
        self.staged.clear();
        Ok(Reply::OwnershipSet)
    }

    /// Whether the vnode owns this topic name. During a migration, a topic can be present but not owned, or
    /// owned but not yet present.
    #[must_use]
    pub fn owns(&self, name: &TopicName) -> bool {
        self.ring_view.covers(name.as_str().as_bytes())
    }

    #[must_use]
    pub fn ownership(&self) -> Ownership {
        self.ring_view.ownership
    }

    /// The ring version that the ownership is derived from; 0 if it was never set.
    #[must_use]
    pub fn ring_version(&self) -> u64 {
        self.ring_view.ring_version
    }
}
