//! The requests to the leader of a topic's vnode, which holds the record locks. They name only offsets.
//!
//! The sender has already authorized its client. All offsets are those of partitions.

use std::sync::Arc;

use bytes::Bytes;
use peer::message::group::GroupKey;
use types::NodeId;
use types::codec::Codec;

use super::beyond_start::InspectBeyondStart;
use super::deliverers::FindDeliverers;
use super::ordered::calls::{
    AcquireDelayed, AcquireInOrder, AcquireInTurn, InspectDetails, MemberLeft, ReadKeys, SettleInOrder, Wake,
    WakeMember, Withdraw,
};
use super::skip::{GiveUp, ListSkippable};
use super::{Job, ShareGroups, queues};
pub(crate) use crate::api::kafka::share::{Action, Item, Readable, Settlement, Stretch};
use crate::jobs::calls::{Call, serve};
use crate::metadata::leader_calls::Retry;

/// The kinds of job calls that belong to share groups.
pub(crate) const KINDS: std::ops::Range<u8> = 96..128;
/// One [`Acquired`] has at most this many grants, because each costs a read.
pub(crate) const GRANTS_MAX: usize = 256;
/// One leader serves every consumer of its topics, and each may have a call waiting for the same commit.
pub(crate) const SERVED_MAX: usize = 16_384;

pub(super) async fn answer(job: Job, kind: u8, body: Bytes) -> Option<Bytes> {
    match kind {
        super::redelivery::Reopen::KIND => serve::<super::redelivery::Reopen>(&job, body).await,
        Acquire::KIND => serve::<Acquire>(&job, body).await,
        Settle::KIND => serve::<Settle>(&job, body).await,
        EndSession::KIND => serve::<EndSession>(&job, body).await,
        FindDeliverers::KIND => serve::<FindDeliverers>(&job, body).await,
        Inspect::KIND => serve::<Inspect>(&job, body).await,
        AcquireInOrder::KIND => serve::<AcquireInOrder>(&job, body).await,
        AcquireDelayed::KIND => serve::<AcquireDelayed>(&job, body).await,
        AcquireInTurn::KIND => serve::<AcquireInTurn>(&job, body).await,
        WakeMember::KIND => serve::<WakeMember>(&job, body).await,
        SettleInOrder::KIND => serve::<SettleInOrder>(&job, body).await,
        Withdraw::KIND => serve::<Withdraw>(&job, body).await,
        MemberLeft::KIND => serve::<MemberLeft>(&job, body).await,
        ReadKeys::KIND => serve::<ReadKeys>(&job, body).await,
        Wake::KIND => serve::<Wake>(&job, body).await,
        InspectDetails::KIND => serve::<InspectDetails>(&job, body).await,
        ListSkippable::KIND => serve::<ListSkippable>(&job, body).await,
        InspectBeyondStart::KIND => serve::<InspectBeyondStart>(&job, body).await,
        GiveUp::KIND => serve::<GiveUp>(&job, body).await,
        _ => None,
    }
}

/// Who holds a lock: one member on one connection.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub(crate) struct Holder {
    /// The node that serves the connection.
    pub(crate) node: NodeId,
    pub(crate) connection: u64,
    pub(crate) member: Arc<str>,
    pub(crate) user: Arc<str>,
}

/// Why the leader did nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(crate) enum Refusal {
    /// The node is no ready leader of the topic's vnode, or the topic is migrating. A retry may succeed.
    Unavailable = 0,
    /// The topic is deleted. No read barrier has confirmed that.
    NoTopic = 1,
    /// The group has no positions on the topic.
    NoGroup = 2,
    /// An ordinary consumer group of this name has positions on the topic.
    WrongGroupKind = 3,
}

/// Locks offsets: redeliveries first, and then new ones. It does not wait for any.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Acquire {
    pub(crate) key: GroupKey,
    pub(crate) holder: Holder,
    pub(crate) records_max: u32,
    /// Whether the fetch has no records yet. Only then can it get a record's last delivery, which is alone.
    pub(crate) may_be_alone: bool,
    /// By ascending partition.
    #[codec(valid = are_ascending)]
    pub(crate) partitions: Vec<Readable>,
}

fn are_ascending(partitions: &[Readable]) -> bool {
    partitions.is_sorted_by(|a, b| a.partition < b.partition)
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum AcquireReply {
    Acquired(Acquired) = 0,
    Refused(Refusal) = 1,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct Acquired {
    /// Sorted by partition and offset. A read barrier has passed since they were locked.
    pub(crate) grants: Vec<Grant>,
    /// The partitions that are unknown, or have another span than the request names.
    pub(crate) stale: Vec<u32>,
    /// The only grant is a record's last delivery, so the fetch must take no other record.
    pub(crate) is_alone: bool,
    /// Another fetch of the same partitions would get offsets too.
    pub(crate) has_more: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(crate) struct Grant {
    pub(crate) partition: u32,
    /// Its count includes this delivery.
    pub(crate) stretch: Stretch,
}

impl Call for Acquire {
    const KIND: u8 = 96;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = AcquireReply;

    async fn serve(self, job: &Job) -> AcquireReply {
        queues::acquire(job, self).await.map_or_else(AcquireReply::Refused, AcquireReply::Acquired)
    }
}

/// Ends or renews locks. The leader answers once the outcomes are committed, with one verdict for each partition.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Settle {
    pub(crate) key: GroupKey,
    pub(crate) holder: Holder,
    /// By ascending partition.
    #[codec(valid = are_distinct)]
    pub(crate) partitions: Vec<Settlement>,
}

fn are_distinct(partitions: &[Settlement]) -> bool {
    partitions.is_sorted_by(|a, b| a.partition < b.partition)
}

/// The result of one [`Settlement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum Verdict {
    Done = 0,
    /// The holder does not hold one of the offsets, and nothing has changed in the partition.
    NotHeld = 1,
    /// The locks have ended, but the outcomes may not be stored. The records may be delivered again.
    Unknown = 2,
    Refused(Refusal) = 3,
}

impl Call for Settle {
    const KIND: u8 = 97;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = Vec<Verdict>;

    async fn serve(self, job: &Job) -> Vec<Verdict> {
        queues::settle(job, self).await
    }
}

/// Releases all of a holder's records on a topic. Each counts as delivered.
#[derive(Clone, Debug, Codec)]
pub(crate) struct EndSession {
    pub(crate) key: GroupKey,
    pub(crate) holder: Holder,
}

impl Call for EndSession {
    const KIND: u8 = 98;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = ();

    async fn serve(self, job: &Job) {
        queues::end_session(job, self).await;
    }
}

/// Describes a group on a topic, after a read barrier.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Inspect {
    pub(crate) key: GroupKey,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum InspectReply {
    Status(QueueStatus) = 0,
    Refused(Refusal) = 1,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct QueueStatus {
    /// All of the topic's partitions, in order.
    pub(crate) partitions: Vec<PartitionStatus>,
    pub(crate) oldest_lock: Option<OldestLock>,
    /// Whether the topic's limit on unfinished offsets keeps the group from new ones.
    pub(crate) is_topic_full: bool,
    /// Why dead records cannot reach their dead-letter topic.
    pub(crate) dead_letter_failure: Option<String>,
}

/// All counts are of offsets at or above `start`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct PartitionStatus {
    pub(crate) partition: u32,
    /// Everything below it is finished or expired.
    pub(crate) start: u64,
    /// The first offset that is known to be new. It may be behind the partition's end, but never beyond it.
    pub(crate) frontier: u64,
    pub(crate) finished: u64,
    pub(crate) locked: u64,
    /// Delivered before, and neither finished nor dead. Some may be locked or backing off.
    pub(crate) redeliveries: u64,
    pub(crate) backing_off: u64,
    /// Waiting for their dead letters.
    pub(crate) dead: u64,
    /// Whether `share.partition.max.record.locks` keeps the group from new offsets.
    pub(crate) is_full: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub(crate) struct OldestLock {
    pub(crate) holder: Holder,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    /// Since its delivery, whatever renewals there were.
    pub(crate) held_ms: u64,
}

impl Call for Inspect {
    const KIND: u8 = 99;
    const RETRY: Retry = Retry::Idempotent;
    type Host = ShareGroups;
    type Reply = InspectReply;

    async fn serve(self, job: &Job) -> InspectReply {
        let details = queues::inspect(job, self.key).await;
        details.map_or_else(InspectReply::Refused, |details| InspectReply::Status(details.status))
    }
}
