//! Messages by which a node follows some topics of a vnode that it is not a member of.
//!
//! Each request names all its topics, so any member can answer.

use bytes::Bytes;
use types::codec::Codec;
use types::collections::SortedSet;
use types::{NodeId, RaftIndex, Term, TopicId, TopicName, VnodeId, limits};

/// Selects the topic with this name or id, whether it exists now or is created later.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
#[repr(u8)]
pub enum TopicKey {
    Name(TopicName) = 0,
    Id(TopicId) = 1,
}

/// A long poll for changes to the selected topics. It ends the sender's previous one for the same vnode.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Follow {
    pub vnode: VnodeId,
    /// The sender has the state of `loaded` at this index.
    #[codec(valid = RaftIndex::is_bounded)]
    pub after: RaftIndex,
    /// If above `after`, the receiver replies once it has applied this index, even if nothing changed.
    #[codec(valid = RaftIndex::is_bounded)]
    pub until: RaftIndex,
    #[codec(len = ..=Follow::KEYS_MAX)]
    pub loaded: SortedSet<TopicKey>,
    /// The topics whose rows the sender needs.
    #[codec(len = ..=Follow::KEYS_MAX)]
    pub missing: SortedSet<TopicKey>,
    /// Also asks for the rows of every topic that lists the sender in a replica set.
    pub is_starting: bool,
    /// Long-poll timeout, in milliseconds.
    pub wait_ms: u32,
}

impl Follow {
    /// A node that uses more topics of one vnode observes the whole vnode instead.
    pub const KEYS_MAX: usize = 4096;
}

/// The reply to [`Follow`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum FollowReply {
    Changes(Changes) = 0,
    /// The receiver has no replica that has reached `after`, or a newer request has replaced this one.
    NotServed {
        /// The vnode's leader, if known.
        hint: Option<NodeId>,
    } = 1,
    /// The rows are too many for one reply. The sender must fetch the vnode's snapshot.
    TooLarge = 2,
}

/// Brings all topics of a [`Follow`] to the index `through`.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Changes {
    #[codec(valid = RaftIndex::is_bounded)]
    pub through: RaftIndex,
    /// The entries that changed the loaded topics, or the vnode's ownership or version, in log order.
    #[codec(len = ..=limits::PEER_BATCH_MESSAGES_MAX)]
    pub entries: Vec<(RaftIndex, Term, Bytes)>,
    /// Those entries are no longer retained, so `rows` has the loaded topics too.
    pub is_reset: bool,
    /// A vnode snapshot with only the missing topics, and without positions.
    pub rows: Bytes,
}
