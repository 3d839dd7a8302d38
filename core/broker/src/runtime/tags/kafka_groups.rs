//! What `kafka_groups` waits for.

use types::{GroupName, Term, TopicName, VnodeId};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KafkaGroupsTimer {
    /// One of the group's deadlines may have passed.
    Group(GroupName),
    /// Nobody has continued the group's deletion in time.
    Deletion(GroupName),
    /// Looks at the subscribed topics.
    Watch,
    /// Opens the coordinator topics that a failed proposal has closed.
    Reopen,
    /// Looks for groups that have been empty for too long.
    Expiry,
}

#[derive(Debug)]
pub(crate) enum KafkaGroupsProposal {
    Open { topic: TopicName, leadership: (VnodeId, Term) },
    Store { group: GroupName, epoch: u64 },
    CommitStarts { group: GroupName, topic: TopicName },
}

#[derive(Debug)]
pub(crate) enum KafkaGroupsCall {
    /// The node that answers for this vnode is its leader.
    FindLeader(VnodeId),
    /// The change of offsets with this sequence number.
    Commit(u64),
    /// That change waits for the coordinator of its transaction.
    Confirm(u64),
}

/// The topics on which a census has found positions of a group.
#[derive(Debug, Default)]
pub(crate) struct GroupTopics {
    pub(crate) kafka: Vec<TopicName>,
    /// Those on which it is no share group, and no Kafka client has committed.
    pub(crate) native: Vec<TopicName>,
    pub(crate) is_complete: bool,
}
