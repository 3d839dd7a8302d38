//! Who decides the number of vnodes. The ring itself is in `ring`.

use types::WallTime;
use types::codec::Codec;

use super::{Cluster, Reply};

/// Whether the ring grows with the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum VnodeCount {
    #[default]
    Automatic = 0,
    /// An operator has chosen the number.
    Fixed = 1,
    /// It is automatic, but a split was rolled back at that time, by the proposer's clock.
    RolledBack { at: WallTime, cause: RollbackCause } = 2,
}

/// Why a topic could not move to another vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum RollbackCause {
    TopicTooLarge = 0,
    TooManyTopics = 1,
}

impl RollbackCause {
    /// The error that an operator's `reshard` gets for it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::TopicTooLarge => "topic_too_large",
            Self::TooManyTopics => "too_many_topics",
        }
    }
}

impl Cluster {
    #[must_use]
    pub fn vnode_count(&self) -> VnodeCount {
        self.vnode_count
    }

    /// A former leader's late report of a rollback must not undo an operator's choice.
    pub(super) fn set_vnode_count(&mut self, count: VnodeCount) -> Reply {
        if self.vnode_count != VnodeCount::Fixed || count == VnodeCount::Automatic {
            self.vnode_count = count;
        }
        Reply::SettingsChanged
    }
}
