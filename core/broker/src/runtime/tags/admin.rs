//! What `admin` waits for.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use types::collections::SortedMap;
use types::{NodeId, RangeId, SegmentId, TopicId, TopicName};
use wire::request::NodeChange;
use wire::response::NodeChanged;

use crate::api::event::RequestId;
use crate::api::kafka::assignments::Obstacle;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AdminTimer {
    Summaries,
    /// Reports the failovers for which requests have begun to wait.
    AwaitedFailovers,
}

#[derive(Debug)]
pub(crate) enum AdminCall {
    /// Asks for the members of the group whose offsets an importer sets.
    ImportedGroup(RequestId, Box<peer::message::group::OffsetCommit>),
    ImportedOffsets(RequestId),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AdminIo {
    /// A write to a replica that a restore is staging.
    Restore(RequestId, SegmentId),
    Inspect(RequestId, ReplicaSlot),
}

/// The index of one replica within a page of segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaSlot {
    pub(crate) segment: usize,
    pub(crate) replica: usize,
}

#[derive(Debug)]
pub(crate) struct AdminProposal(pub(crate) RequestId, pub(crate) TopicChange);

#[derive(Debug)]
pub(crate) enum TopicChange {
    /// Creates or restores the topic.
    Create(TopicName),
    Close(TopicId, Closure),
    Undelete(TopicId),
    Purge(TopicName, TopicId),
    /// Changes the topic's settings, binding, pin or kind.
    Configure,
    /// Changes assignments. The reply names the partitions that were left out.
    Assign {
        obstacles: SortedMap<u32, Obstacle>,
        /// The ranges with an automatic assignment whose preferred leader is elected.
        elected: Vec<types::RangeId>,
    },
    /// Adds partitions.
    Grow(TopicName),
    Recall,
    /// One vnode learns of a changed policy. The request's proposals share whether any has failed.
    AnnouncePolicy(Arc<AtomicBool>),
    Split(RangeId),
    Merge([RangeId; 2]),
}

#[derive(Debug)]
pub(crate) struct AdminClusterProposal(pub(crate) RequestId, pub(crate) ClusterChange);

#[derive(Debug)]
pub(crate) enum ClusterChange {
    /// The reply says only whether the command succeeded.
    Plain,
    /// Changes the limits of a policy or the cluster, under which retention may have decided on deletions.
    Limits,
    User,
    /// This user changes their own password.
    OwnPassword(Arc<str>),
    Unlock,
    Node(Box<PendingNodeChange>),
    Flag,
    /// Changes nothing. Once it is applied, the local node table is at least as recent as the request.
    UpgradeBarrier,
}

/// A proposed drain, undrain or removal.
#[derive(Debug)]
pub(crate) struct PendingNodeChange {
    pub(crate) node: NodeId,
    pub(crate) change: NodeChange,
    /// What the node hosted, for the reply.
    pub(crate) usage: NodeChanged,
    /// The number of active nodes that must remain.
    pub(crate) nodes_min: usize,
    /// Whether the change was already retried after a concurrent update of the node list.
    pub(crate) retried: bool,
}

/// Why a request waits until no node can write to a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closure {
    Seal,
    Delete(Deletion),
    Undelete { forces: bool },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deletion {
    /// Goes on without the nodes that do not answer.
    pub(crate) forces: bool,
    /// Skips the trash.
    pub(crate) purges: bool,
}
