//! What `transactions` waits for.

use metadata::vnode::TransactionKey;
use peer::message::group::GroupKey;
use types::{GroupName, Term, TopicName, VnodeId};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TransactionsTimer {
    /// The id has changes to store, or one of its deadlines may have passed.
    Id(GroupName),
    /// Opens the coordinator topics that a failed proposal has closed.
    Reopen,
    /// Looks for pending offsets that have outlasted their transaction.
    Orphans,
}

#[derive(Debug)]
pub(crate) enum TransactionsProposal {
    Open {
        topic: TopicName,
        leadership: (VnodeId, Term),
    },
    Store {
        id: GroupName,
        /// Which loading of the id has proposed it.
        load: u64,
    },
    /// The delivery with this number, to a deleted topic.
    Marker(u64),
}

#[derive(Debug)]
pub(crate) enum TransactionsCall {
    /// The delivery with this number, to a group's offsets.
    Marker(u64),
    CheckOrphan(Box<(GroupKey, TransactionKey)>),
    EndOrphan,
}
