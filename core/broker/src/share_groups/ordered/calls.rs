//! The requests between the nodes that serve an ordered group and the leader that holds its locks.
//!
//! They are sent only at machine version 6. All offsets are those of partitions.

use std::sync::Arc;

use metadata::vnode::Claim;
use peer::message::group::GroupKey;
use types::codec::Codec;
use types::{GroupName, KeySpan, WallTime};

use super::{leader, scan, turns};
use crate::api::kafka::share::{Member, Purpose};
use crate::api::kafka::share_config::Delay;
use crate::jobs::calls::Call;
use crate::metadata::leader_calls::Retry;
use crate::payload::{RecordKey, RecordTime};
use crate::share_groups::calls::{
    Acquire, AcquireReply, Acquired, Holder, QueueStatus, Refusal, SERVED_MAX, Settle, Verdict,
};
use crate::share_groups::{Job, ShareGroups};

/// Like [`Acquire`]. The leader answers once the locks are committed, or with `None` if they may be.
#[derive(Clone, Debug, Codec)]
pub(crate) struct AcquireInOrder {
    pub(crate) acquire: Acquire,
    pub(crate) claim: Claim,
}

impl Call for AcquireInOrder {
    const KIND: u8 = 100;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = Option<AcquireReply>;

    async fn serve(self, job: &Job) -> Option<AcquireReply> {
        leader::acquire(job, self).await
    }
}

/// An [`Acquire`], or with a claim an [`AcquireInOrder`], of a group that has a delay. It needs machine version 7.
///
/// A leader that knows another delay grants nothing. Its config may be behind, as after a restart.
#[derive(Clone, Debug, Codec)]
pub(crate) struct AcquireDelayed {
    pub(crate) acquire: Acquire,
    pub(crate) claim: Option<Claim>,
    pub(crate) delay: Delay,
}

impl Call for AcquireDelayed {
    const KIND: u8 = 123;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = Option<AcquireReply>;

    async fn serve(self, job: &Job) -> Option<AcquireReply> {
        let Self { acquire, claim, delay } = self;
        let group = acquire.key.group.clone();
        if job.with(move |ctx| ctx.meta.share_config(&group).delay).await != Some(delay) {
            return Some(AcquireReply::Acquired(Acquired::default()));
        }
        match claim {
            Some(claim) => AcquireInOrder { acquire, claim }.serve(job).await,
            None => Some(acquire.serve(job).await),
        }
    }
}

/// Like [`AcquireInOrder`], for a member that may have only one batch at a time. Sent from machine version 7 on.
#[derive(Clone, Debug, Codec)]
pub(crate) struct AcquireInTurn {
    pub(crate) request: AcquireInOrder,
    /// See [`AcquireDelayed`].
    pub(crate) delay: Option<Delay>,
    pub(crate) purpose: Purpose,
    /// Whether the session's client has yet to acknowledge some of its last delivery.
    pub(crate) is_holding: bool,
    /// Since the fetch began.
    pub(crate) waited_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum TurnReply {
    Answered(Option<AcquireReply>) = 0,
    /// Nothing was locked. A [`WakeMember`] follows when the member is free.
    Wait = 1,
}

impl Call for AcquireInTurn {
    const KIND: u8 = 110;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = TurnReply;

    async fn serve(self, job: &Job) -> TurnReply {
        turns::acquire(job, self).await
    }
}

/// Has the member's fetch ask again, after a [`TurnReply::Wait`].
#[derive(Clone, Debug, Codec)]
pub(crate) struct WakeMember {
    pub(crate) group: GroupName,
    pub(crate) member: Arc<str>,
}

impl Call for WakeMember {
    const KIND: u8 = 111;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = ();

    async fn serve(self, job: &Job) {
        let member = Member { group: self.group, id: self.member };
        job.with_env(move |env| env.share.sessions.wake_member(&mut env.deps, &mut env.share.jobs, &member))
            .await;
    }
}

/// Like [`Settle`], for stored locks. A member may also acknowledge what it was given in another session.
#[derive(Clone, Debug, Codec)]
pub(crate) struct SettleInOrder {
    pub(crate) settle: Settle,
    /// The session's next one. The request ends no lock that the session has asked for since.
    pub(crate) next_claim: Claim,
    /// Whether an earlier attempt may have taken effect.
    pub(crate) is_repeat: bool,
}

impl Call for SettleInOrder {
    const KIND: u8 = 101;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = Vec<Verdict>;

    async fn serve(self, job: &Job) -> Vec<Verdict> {
        leader::settle(job, self).await
    }
}

/// Ends the locks of one [`AcquireInOrder`], whose records never reach the client. Replies whether none is left.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Withdraw {
    pub(crate) key: GroupKey,
    pub(crate) claim: Claim,
}

impl Call for Withdraw {
    const KIND: u8 = 102;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = bool;

    async fn serve(self, job: &Job) -> bool {
        leader::withdraw(job, self).await
    }
}

/// A member has left its group, so its locks end early. If this is lost, they time out. It is not repeated, because
/// the member may have joined again by then.
#[derive(Clone, Debug, Codec)]
pub(crate) struct MemberLeft {
    pub(crate) key: GroupKey,
    pub(crate) member: Arc<str>,
    /// Who has sent the request to leave. Only this user's locks end.
    pub(crate) user: Arc<str>,
}

impl Call for MemberLeft {
    const KIND: u8 = 103;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = ();

    async fn serve(self, job: &Job) {
        job.with_env(move |env| leader::on_member_left(env.share, env.deps.ctx, &self)).await;
    }
}

/// Asks the node of a fetch for the keys of a partition's records. It reads them as that fetch's user.
#[derive(Clone, Debug, Codec)]
pub(crate) struct ReadKeys {
    pub(crate) key: GroupKey,
    pub(crate) holder: Holder,
    pub(crate) partition: u32,
    pub(crate) span: KeySpan,
    pub(crate) start: u64,
    /// Exclusive.
    pub(crate) end: u64,
    pub(crate) count_max: u32,
    /// If this is set, the reply has the records' times too. It needs machine version 7.
    #[codec(trailing)]
    pub(crate) delay: Option<Delay>,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum KeysReply {
    Keys(Keys) = 0,
    /// The first record is corrupt, or no replica serves it now.
    Unreadable = 1,
    /// The session has ended.
    NoSession = 2,
}

/// The keys of all records from `start` to `end`. The other offsets are holes.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Keys::is_valid)]
pub(crate) struct Keys {
    /// Above the requested one if those records have expired.
    pub(crate) start: u64,
    /// Exclusive.
    pub(crate) end: u64,
    pub(crate) records: Vec<RecordKey>,
    /// One for each of the records, if they were asked for.
    #[codec(trailing)]
    pub(crate) times: Vec<RecordTime>,
}

impl Keys {
    fn is_valid(&self) -> bool {
        self.records.is_sorted_by(|a, b| a.offset < b.offset)
            && self.records.iter().all(|record| (self.start..self.end).contains(&record.offset))
    }
}

impl Call for ReadKeys {
    const KIND: u8 = 104;
    type Host = ShareGroups;
    type Reply = KeysReply;

    async fn serve(self, job: &Job) -> KeysReply {
        scan::read_keys(job, self).await
    }
}

/// Tells a node whose last fetch has taken all that it could that there may be more.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Wake {
    pub(crate) key: GroupKey,
}

impl Call for Wake {
    const KIND: u8 = 105;
    type Host = ShareGroups;
    type Reply = ();

    async fn serve(self, job: &Job) {
        job.with_env(move |env| env.share.sessions.wake_group(&mut env.deps, &mut env.share.jobs, &self.key))
            .await;
    }
}

/// Like [`Inspect`](crate::share_groups::calls::Inspect), with what machine version 6 has added for any share group.
#[derive(Clone, Debug, Codec)]
pub(crate) struct InspectDetails {
    pub(crate) key: GroupKey,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum DetailsReply {
    Status(Box<Details>) = 0,
    Refused(Refusal) = 1,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct Details {
    pub(crate) status: QueueStatus,
    /// The records that were rejected or ran out of deliveries, since machine version 6.
    pub(crate) dead_total: u64,
    /// Set if the group keeps its keys in order.
    pub(crate) order: Option<OrderStatus>,
    /// Set if the group has a delay, which needs machine version 7.
    #[codec(trailing)]
    pub(crate) delay: Option<DelayStatus>,
}

/// The leader learns of waiting records only through the group's fetches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct DelayStatus {
    /// The records that wait for their time, or behind one of their key that does.
    pub(crate) waiting: u64,
    pub(crate) next_due: Option<WallTime>,
    /// Whether waiting records leave a partition no room to read further ones, which may be due.
    pub(crate) is_holding_back: bool,
    pub(crate) unreadable: Option<Unreadable>,
}

/// The counts cover the records whose keys the leader has read. It reads only as far as the fetches need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct OrderStatus {
    /// The records behind an unfinished one of their key.
    pub(crate) waiting: u64,
    /// The records that a fetch could get now.
    pub(crate) ready: u64,
    /// The partitions whose ready records `share.partition.max.record.locks` holds back.
    pub(crate) full_partitions: u32,
    /// Whether a partition has nothing to deliver, and no room to read further keys.
    pub(crate) is_lookahead_full: bool,
    pub(crate) unreadable: Option<Unreadable>,
    /// A few keys, by descending number of waiting records.
    pub(crate) blocked_keys: Vec<BlockedKey>,
}

/// No record of the partition from this offset on is delivered, because the keys there cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(crate) struct Unreadable {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
}

/// A key with waiting records, described by the record that they wait for.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub(crate) struct BlockedKey {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) waiting: u64,
    /// Including the present one, if it is held.
    pub(crate) deliveries: u16,
    pub(crate) state: Blocker,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum Blocker {
    /// `held_ms` counts from its delivery, or from when this leader has inherited the lock.
    Held {
        member: Arc<str>,
        held_ms: u64,
    } = 0,
    BackingOff = 1,
    /// Waiting for its dead letter.
    Dead = 2,
    /// Waiting for a fetch.
    Ready = 3,
}

impl Call for InspectDetails {
    const KIND: u8 = 106;
    const RETRY: Retry = Retry::Idempotent;
    type Host = ShareGroups;
    type Reply = DetailsReply;

    async fn serve(self, job: &Job) -> DetailsReply {
        let details = crate::share_groups::queues::inspect(job, self.key).await;
        details.map_or_else(DetailsReply::Refused, |details| DetailsReply::Status(Box::new(details)))
    }
}
