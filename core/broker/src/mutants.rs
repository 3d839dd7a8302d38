//! Mutants: deliberately injected bugs that prove the simulator can detect them.
//!
//! Mutants are behind a Cargo feature that production builds never enable.

use metadata::vnode::RangeState;
use storage::format::batch::Batch;
use storage::store::{self, Extent};
use types::cursor::SpanPosition;
use types::{Offset, RangeId, RangeSeq};

use crate::api::action::{Reply, SealCause};
use crate::api::config::Config;
use crate::node::{Node, StoreWaiter};
use crate::read::batch_slice::BatchSlice;
use crate::write::produce::{self, Requester};
use crate::write::range_writer::{InFlightAppend, OpenSegment, RangeWriter, WriterState};

/// A deliberately injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Acknowledges a produce when the append is submitted instead of when it is durable.
    AckEarly,
    /// Serves records from memory before they are durable.
    ReadUncommitted,
    /// Resumes appending to a segment that a previous process opened.
    ResumeSegment,
    /// Seals a full segment at its committed end from before the drain.
    SealShort,
    /// Acknowledges a position commit before it is in the metadata.
    LoseCommit,
    /// Skips the first record of a segment when reading.
    SkipAtBoundary,
    /// Replies twice to a produce that completes while its segment drains.
    ReplyTwice,
    /// Attributes every store reply to the oldest in-flight append. This is wrong because an overload
    /// rejection overtakes earlier appends.
    CompleteOldest,
    /// Treats Raft entries as durable as soon as they are submitted to the log.
    PersistEarly,
    /// Sometimes fails to wake readers when records arrive.
    ForgetWake,
    /// Treats a failed read as the end of the data.
    ErrorIsEnd,
    /// Keeps using a segment after a failed append.
    IgnoreFailure,
    /// Replies to a failed login before recording it.
    CountLate,
    /// Seals the parent of a split or merge while appends are in flight.
    SplitEarly,
    /// Drops the requests queued on the parent of a split or merge.
    ForgetWaiting,
    /// Moves a reader past a merge after it has drained only one parent.
    MergeOneSide,
    /// Omits the key filter for a reader of part of a range.
    ReadSiblings,
    /// Omits the key filter on merged ranges, so readers of both halves get every record.
    MergedUnfiltered,
    /// Derives a keyless record's position from the reader's key span instead of the range's.
    KeylessWrongSpan,
    /// Moves a reader out of a split or merged range before its last record.
    LeaveEarly,
    /// Pushes to a stream regardless of its credit.
    IgnoreCredit,
    /// Lets a member commit positions for ranges that are now assigned to others.
    CommitForOthers,
    /// Does not wake readers waiting in a parent range for its children's records.
    MissChildWake,
    /// Acknowledges a multi-range request although one sub-batch failed.
    IgnoreFailedSubBatch,
    /// Does not reassign the ranges of a member that leaves.
    LeaveOwnerless,
    /// Forgets the previous assignment in every rebalance.
    AssignFromScratch,
    /// Lets a child range's append times start before its parent's last one.
    TimeGoesBack,
    /// Removes a member that still has an open stream.
    LeaveStreaming,
    /// Keeps a departed member's long polls, which make it rejoin.
    RejoinAfterLeave,
    /// Rejects writes to all of a topic's ranges while one range cannot seal.
    BlockAllRanges,
    /// Sends a stream's next push before the previous one was written.
    PushAhead,
    /// Keeps a stream open after its connection closes.
    KeepStreams,
    /// Never collects orphaned replicas.
    KeepOrphans,
    /// Lets a Raft observer keep applying entries after it missed one.
    ObservePastGap,
    /// Lets any node that knows the leader serve read barriers as if it were the leader.
    FollowerReadIndex,
    /// Trusts the stored metadata at startup without a read barrier.
    SkipStartupBarrier,
    /// Resends a proposal whose outcome is unknown.
    ResendUnknown,
    /// Counts a learner as a voter.
    CountLearner,
    /// Matches applied entries to local proposals by number alone, ignoring the proposer.
    MatchForeignProposal,
    /// Reads a remote primary's segment beyond the high watermark.
    ReadPastCommitted,
    /// Sends ring changes with whatever fence token the metadata currently shows.
    AnyFence,
    /// Treats another node's lease as expired immediately.
    TakeLease,
    /// Merges a restarted node's old registered attributes into its current ones.
    KeepAttributes,
    /// Serves clients before the vnodes have been assigned their token ranges.
    ReadyUncovered,
    /// Acknowledges records as soon as the primary has them.
    AckUnreplicated,
    /// Counts the primary's replica in place of a follower's as well.
    CountPrimaryTwice,
    /// Counts a rebuilding replica toward the quorum. Only its dedicated scenario detects this.
    CountRebuilding,
    /// Seals a segment at its shortest replica instead of its longest.
    SealShortest,
    /// Retries a failing repair target forever. Only its dedicated scenario detects this.
    KeepFailing,
    /// Truncates a replica below the sealed length.
    TrimBelowSeal,
    /// Deletes a moved replica before the new replica set is committed.
    DeleteBeforeCommit,
    /// Never spreads replicas across more failure domains.
    NeverSpread,
    /// Repairs onto nodes that a hard constraint excludes. Only its dedicated scenario detects this.
    RepairOnExcluded,
    /// Counts a quarantined replica when sealing. Only its dedicated scenario detects this.
    CountQuarantined,
    /// Recreates a sealed segment's replica for a stale primary. Only its dedicated scenario detects this.
    RecreateSealed,
    /// Moves a reader past a merge parent's expired records without counting them.
    SkipUncounted,
    /// Acknowledges a duplicate of a sealed batch that may be on only half of an even replica set.
    AckSealedDuplicate,
    /// Appends an idempotent request although its predecessor was not appended.
    AppendOutOfOrder,
    /// Collects orphans without a read barrier. Only its dedicated scenario detects this.
    SweepCached,
    /// Treats a topic as deleted when it has left one vnode and not yet appeared in another.
    DeleteMigrating,
    /// Removes topics during a ring change before they are copied.
    RemoveUncopied,
    /// Lifts a migrating topic's fence and its token range's fence between the copy and the removal. Only its
    /// dedicated scenario detects this.
    UnfenceEarly,
    /// Opens a segment without recovering idempotent producer state.
    ForgetProducers,
    /// Does not inherit producer state from ancestors after a split or merge.
    ForgetParents,
    /// Treats a request older than the deduplication window as new.
    AcceptForgotten,
    /// Acknowledges a duplicate before the original is durable.
    AckDuplicateEarly,
    /// Treats in-flight batches beyond the sealed end as stored when deduplicating.
    KeepUnstored,
    /// Routes an idempotent request's keyless records round-robin on every retry.
    KeylessRoundRobin,
    /// Appends two sub-batches of one idempotent request to the same merged range.
    JoinSubBatches,
    /// Applies a vnode leader's decision although it was recorded after that leader's term ended.
    AnyTerm,
    /// Keeps making decisions for a vnode after losing its leadership.
    ActAfterStepDown,
    /// Removes outgoing Raft members before the incoming ones are voters.
    ShrinkFirst,
    /// Deletes an expiring segment's replicas before the deletion is committed.
    RemoveFirst,
    /// Applies default retention to a topic whose policy does not exist.
    ExpireUnresolved,
    /// Deletes an orphan as soon as it is found.
    SweepWithoutGrace,
    /// Repairs a corrupt replica only from a replica that is intact as a whole.
    NeverPatch,
    /// Treats every connected node as healthy.
    TrustConnected,
    /// Reports the end of a topic from local state alone.
    TrustLocalEnd,
    /// Serves nothing after a start until every vnode has a quorum.
    AwaitAllVnodes,
    /// Expires segments by the local wall clock.
    TrustWallClock,
    /// Keeps a range's time in the future after the clock was corrected.
    StayInFuture,
}

impl Mutant {
    pub const ALL: [Self; 81] = [
        Self::AckEarly,
        Self::ReadUncommitted,
        Self::ResumeSegment,
        Self::SealShort,
        Self::LoseCommit,
        Self::SkipAtBoundary,
        Self::ReplyTwice,
        Self::CompleteOldest,
        Self::PersistEarly,
        Self::ForgetWake,
        Self::ErrorIsEnd,
        Self::IgnoreFailure,
        Self::CountLate,
        Self::SplitEarly,
        Self::ForgetWaiting,
        Self::MergeOneSide,
        Self::ReadSiblings,
        Self::MergedUnfiltered,
        Self::KeylessWrongSpan,
        Self::LeaveEarly,
        Self::IgnoreCredit,
        Self::CommitForOthers,
        Self::MissChildWake,
        Self::IgnoreFailedSubBatch,
        Self::LeaveOwnerless,
        Self::AssignFromScratch,
        Self::TimeGoesBack,
        Self::LeaveStreaming,
        Self::RejoinAfterLeave,
        Self::BlockAllRanges,
        Self::PushAhead,
        Self::KeepStreams,
        Self::KeepOrphans,
        Self::ObservePastGap,
        Self::FollowerReadIndex,
        Self::SkipStartupBarrier,
        Self::ResendUnknown,
        Self::CountLearner,
        Self::MatchForeignProposal,
        Self::ReadPastCommitted,
        Self::AnyFence,
        Self::TakeLease,
        Self::KeepAttributes,
        Self::ReadyUncovered,
        Self::AckUnreplicated,
        Self::CountPrimaryTwice,
        Self::CountRebuilding,
        Self::SealShortest,
        Self::KeepFailing,
        Self::TrimBelowSeal,
        Self::DeleteBeforeCommit,
        Self::NeverSpread,
        Self::RepairOnExcluded,
        Self::CountQuarantined,
        Self::RecreateSealed,
        Self::AckSealedDuplicate,
        Self::AppendOutOfOrder,
        Self::SkipUncounted,
        Self::SweepCached,
        Self::DeleteMigrating,
        Self::RemoveUncopied,
        Self::UnfenceEarly,
        Self::ForgetProducers,
        Self::ForgetParents,
        Self::AcceptForgotten,
        Self::AckDuplicateEarly,
        Self::KeepUnstored,
        Self::KeylessRoundRobin,
        Self::JoinSubBatches,
        Self::AnyTerm,
        Self::ActAfterStepDown,
        Self::ShrinkFirst,
        Self::RemoveFirst,
        Self::ExpireUnresolved,
        Self::SweepWithoutGrace,
        Self::NeverPatch,
        Self::TrustConnected,
        Self::TrustLocalEnd,
        Self::AwaitAllVnodes,
        Self::TrustWallClock,
        Self::StayInFuture,
    ];
}

/// The enabled mutant, for code that has no access to the configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ActiveMutant {
    #[cfg(feature = "mutants")]
    mutant: Option<Mutant>,
}

impl ActiveMutant {
    #[cfg_attr(
        not(feature = "mutants"),
        expect(unused_variables, reason = "keeps the signature identical with and without mutants")
    )]
    pub(crate) fn from_config(config: &Config) -> Self {
        Self {
            #[cfg(feature = "mutants")]
            mutant: config.mutant,
        }
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn has(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Always false: mutants are compiled out of this build.
    #[cfg(not(feature = "mutants"))]
    #[expect(clippy::unused_self, reason = "keeps the signature identical with and without mutants")]
    pub(crate) fn has(self, _: Mutant) -> bool {
        false
    }
}

/// Mutant hooks, kept here so that the production code stays readable. Each is a no-op unless its mutant is
/// enabled.
impl Node {
    /// Runs before an append is submitted to the store.
    pub(crate) fn mutate_before_append(&mut self, id: RangeId, batch: &Batch) {
        let early = self.ctx.config.has_mutant(Mutant::AckEarly);
        let dirty = self.ctx.config.has_mutant(Mutant::ReadUncommitted);
        if !(early || dirty) {
            return;
        }
        let Some(RangeWriter { state: WriterState::Open(open), .. }) = self.ranges.get_mut(&id) else {
            return;
        };
        let Some(append) = open.in_flight.back().cloned() else { return };
        if dirty && let Ok(slice) = BatchSlice::from_batch(open.segment, batch, batch.header.base_offset) {
            open.committed_end = open.appended_end;
            self.reads.cache_slice(open.segment, slice);
        }
        if early {
            self.complete_sub_batch(append.requester, append.bytes, Ok(append.count));
        }
    }

    /// Runs after an append's reply is sent.
    pub(crate) fn mutate_after_reply(
        &mut self,
        id: RangeId,
        append: &InFlightAppend,
        result: Result<u32, produce::Error>,
    ) {
        if self.ctx.config.has_mutant(Mutant::ReplyTwice)
            && let Ok(count) = result
            && self.ranges.get(&id).is_some_and(|range| matches!(range.state, WriterState::Sealing(_)))
        {
            append.requester.client().into_iter().for_each(|id| self.ctx.reply(id, Reply::Stored(count)));
        }
    }

    /// Runs before a fence. Returns `true` if the replica was inspected instead.
    pub(crate) fn mutate_before_fence(&mut self, id: RangeId) -> bool {
        let Some(RangeWriter { state: WriterState::Sealing(sealer), .. }) = self.ranges.get(&id) else {
            return false;
        };
        let (segment, restarted) = (sealer.segment, sealer.cause == SealCause::Restart);
        let enabled = restarted && self.ctx.config.has_mutant(Mutant::ResumeSegment);
        if enabled {
            self.ctx.submit_to_store(StoreWaiter::Inspect(segment), store::Request::Inspect { segment });
        }
        enabled
    }

    /// Returns `true` if a previous process's segment was reopened instead of sealed.
    pub(crate) fn mutate_resume_segment(&mut self, id: RangeId, extent: Extent) -> bool {
        let enabled = self.ctx.config.has_mutant(Mutant::ResumeSegment);
        let Some(range) = self.ranges.get_mut(&id) else { return false };
        let WriterState::Sealing(sealer) = &range.state else { return false };
        if !enabled || extent.state != store::State::Active || sealer.cause != SealCause::Restart {
            return false;
        }
        range.state = WriterState::Open(OpenSegment {
            segment: sealer.segment,
            seed: storage::format::batch::Seed::of(sealer.segment),
            base: extent.base,
            appended_end: extent.end,
            committed_end: extent.end,
            bytes: extent.bytes,
            opened_at: self.ctx.now,
            in_flight: std::collections::VecDeque::new(),
            next_prepared: true,
        });
        self.append_waiting(id);
        true
    }

    /// May turn a sub-batch's failure into success.
    pub(crate) fn mutate_sub_batch_result(
        &self,
        requester: Requester,
        result: Result<u32, produce::Error>,
    ) -> Result<u32, produce::Error> {
        let enabled =
            self.ctx.config.has_mutant(Mutant::IgnoreFailedSubBatch) && self.admission.is_split(requester);
        if enabled { Ok(0) } else { result }
    }

    /// Whether to reject a write because another range of the topic cannot seal.
    pub(crate) fn mutate_block_range(&self, id: RangeId) -> bool {
        let stuck =
            |range: &RangeWriter| matches!(&range.state, WriterState::Sealing(sealer) if sealer.is_stuck());
        let first = RangeId { topic: id.topic, seq: RangeSeq(0) };
        let siblings = || self.ranges.range(first..).take_while(|(other, _)| other.topic == id.topic);
        self.ctx.config.has_mutant(Mutant::BlockAllRanges) && siblings().any(|(_, range)| stuck(range))
    }

    /// May lower the end offset that readers see in a split or merged range.
    pub(crate) fn mutate_range_end(&self, range: RangeId, end: Option<Offset>) -> Option<Offset> {
        let enabled = self.ctx.config.has_mutant(Mutant::LeaveEarly);
        let replaced = |range: &metadata::vnode::Range| range.state == RangeState::Replaced;
        if enabled && self.ctx.meta.state_for(range.topic).range(range).is_some_and(replaced) {
            return end.map(|end| Offset(end.0.saturating_sub(1)));
        }
        end
    }

    /// Whether to skip waking readers after a split or merge.
    pub(crate) fn mutate_skip_wake(&self) -> bool {
        self.ctx.config.has_mutant(Mutant::MissChildWake)
    }

    /// Whether a woken reader should ignore the change in `range`.
    pub(crate) fn mutate_ignore_wake(&self, positions: &[SpanPosition], range: Option<RangeId>) -> bool {
        let is_reading = |range: RangeId| positions.iter().any(|position| position.range == range.seq);
        self.ctx.config.has_mutant(Mutant::MissChildWake) && !range.is_none_or(is_reading)
    }
}
