//! Opens a range's next segment on demand: registers it in the metadata, then creates its replicas.
//!
//! A replica is created only after its segment's registration has committed, and only while the segment is in
//! the metadata.

use std::collections::VecDeque;

use metadata::vnode::{Command, RegisterSegment};
use storage::format::batch::Seed;
use storage::{disk, store};
use types::{Offset, RangeId, SegmentId, WallTime};

use super::{
    Env, Error, FollowUp, OpenSegment, RETRY_AFTER, RangeWriter, ReplicaSet, WriterState, placement,
};
use crate::api::action::{LogEvent, SealCause};
use crate::context::Context;
use crate::metadata::{MetadataError, placement_rules};
use crate::probe::probe;
use crate::replica::EPOCH_FIRST;
use crate::runtime::abandonment::Stage;
use crate::runtime::tags::write::{WriteIo, WriteProposal, WriteStep};

impl RangeWriter {
    /// Holds the queued requests until the range's ancestors are sealed.
    pub(super) fn block(&mut self, env: &mut Env<'_>) {
        self.state = WriterState::Blocked;
        self.paused_at.get_or_insert(env.ctx.rt.now);
        env.shared.blocked.insert(self.id);
    }

    /// Gives up on opening a segment.
    pub(super) fn fail_blocked(&mut self, env: &mut Env<'_>, error: Error) {
        env.shared.blocked.remove(&self.id);
        self.state = WriterState::Idle;
        self.paused_at = None;
        self.fail_waiting(env, error);
    }

    /// Proposes the next segment, with this node as its primary and no append time before `time_floor`.
    pub(super) fn register_segment(&mut self, env: &mut Env<'_>, time_floor: WallTime) {
        assert!(
            matches!(self.state, WriterState::Idle | WriterState::Blocked),
            "a range has one active segment at a time"
        );
        assert!(
            env.ctx.meta.state_for(self.id.topic).open_ancestors_of(self.id).is_empty(),
            "a child registers a segment only after its ancestors are sealed"
        );
        env.shared.blocked.remove(&self.id);
        // Another node may have had a segment since these requests were queued.
        self.fail_abandoned(env, Stage::Routing);
        if env.ctx.rt.is_future(self.latest_time()) {
            self.appended_at = env.ctx.rt.wall;
            *self.producers = Default::default();
        }
        self.appended_at = self.appended_at.max(time_floor);
        self.state = WriterState::Registering;
        match next_registration(env.ctx, self.id) {
            Ok(register) => {
                let tag = WriteProposal::Register { segment: register.segment, base: register.start };
                env.ctx.propose(&Command::RegisterSegment(register), tag);
            }
            Err(error) => self.on_registration_failed(env, error),
        }
    }

    /// Routes the queued requests again if another node has had a segment since this one was proposed. After a
    /// move, that segment can be sealed before this node has seen it open.
    pub(super) fn on_registration_rejected(
        &mut self,
        env: &mut Env<'_>,
        segment: SegmentId,
        base: Offset,
        error: Error,
    ) {
        let vnode = env.ctx.meta.state_for(self.id.topic);
        let has_advanced = vnode
            .range(self.id)
            .is_some_and(|range| range.next_segment_seq > segment.seq || range.sealed_end > base);
        if has_advanced && vnode.active_segment(self.id).is_none() {
            self.state = WriterState::Idle;
            self.hand_back(env);
        } else {
            self.on_registration_failed(env, error);
        }
    }

    fn on_registration_failed(&mut self, env: &mut Env<'_>, error: Error) {
        self.state = WriterState::Idle;
        if env.ctx.meta.has_remote_primary(self.id) {
            probe!("write: another node registers the segment first", !self.waiting.is_empty());
            self.hand_back(env);
        } else {
            self.fail_waiting(env, error);
        }
        // The registration may have conflicted with one that a previous process proposed.
        self.mark_if_stale(env);
    }

    /// Creates the replicas as soon as the pacer has a slot for them.
    pub(super) fn create_segment(&mut self, env: &mut Env<'_>, segment: SegmentId, base: Offset) {
        self.state = WriterState::Creating { segment, base };
        self.replica_set = None;
        env.shared.pacer.enqueue(self.id);
    }

    pub(super) fn create_segment_now(&mut self, env: &mut Env<'_>, segment: SegmentId, base: Offset) {
        let vnode = env.ctx.meta.state_for(self.id.topic);
        let row = vnode.segment(segment).filter(|row| !row.is_evicted());
        let Some(replicas) = row.map(|row| row.replicas.clone()) else {
            // A registration result can arrive late, from a vnode that the topic has left, after the segment
            // was sealed and then deleted or evicted.
            let error =
                if vnode.stored(self.id.topic).is_some() { Error::Unavailable } else { Error::NoSuchTopic };
            return self.on_registration_failed(env, error);
        };
        let replica_set = create_replicas(env.ctx, segment, base, replicas);
        self.await_replicas(env, segment, base, replica_set);
    }

    pub(super) fn on_replica_created(&mut self, env: &mut Env<'_>, created: SegmentId, reply: store::Reply) {
        if let Some(next) = self.prepared_mut().filter(|next| next.segment == created) {
            next.create_reply = Some(reply);
            return;
        }
        let (segment, base) = match self.state {
            // Nothing was requested for this segment yet.
            _ if self.is_awaiting_slot() => return,
            WriterState::Creating { segment, base } if segment == created => (segment, base),
            _ => {
                probe!("write: the local replica is created after its segment was opened or abandoned");
                // The followers alone may have opened the segment. If it stays empty, no append reports the
                // local replica, for which its seal waits.
                let is_created = self.segment() == Some(created) && !matches!(reply, store::Reply::Failed(_));
                if let Some(replica_set) = self.replica_set.as_mut().filter(|_| is_created) {
                    replica_set.primary.on_local_created();
                    self.advance_commit(env);
                }
                return;
            }
        };
        let store::Reply::Failed(error) = reply else {
            self.replica_set.as_mut().expect("a new segment has a replica set").primary.on_local_created();
            return self.open_if_quorum(env, segment, base);
        };
        if matches!(error, store::Error::Exists) {
            // An earlier attempt succeeded despite reporting failure. Seal that replica instead of reusing
            // it.
            return self.start_seal(env, SealCause::Failure);
        }
        env.ctx.log(LogEvent::SegmentStuck { segment, detail: error.to_string() });
        on_local_replica_failed(env, &error);
        if self.has_followers() {
            self.abandon_segment(env);
        } else if placement::declines_primary(env.ctx, self.id) {
            self.start_seal(env, SealCause::Failure);
        } else {
            self.state =
                WriterState::CreateFailed { segment, base, retry_at: env.ctx.rt.now.plus(RETRY_AFTER) };
            self.fail_waiting(env, Error::Storage);
            // If the range was split in the meantime, its children are waiting for this segment to be sealed.
            self.seal_if_retired(env);
        }
    }

    /// Opens the segment for appends once a quorum of its replicas exists.
    pub(super) fn open_if_quorum(&mut self, env: &mut Env<'_>, segment: SegmentId, base: Offset) {
        let now = env.ctx.rt.now;
        let Some(set) = self.replica_set.as_ref().filter(|set| set.has_quorum()) else { return };
        assert!(matches!(self.state, WriterState::Creating { .. }), "only a new segment opens");
        assert_eq!(set.primary.committed(), Some(base), "a segment opens empty");
        self.state = WriterState::Open(OpenSegment {
            segment,
            seed: Seed::of(segment),
            base,
            appended_end: base,
            committed_end: base,
            bytes: 0,
            opened_at: now,
            in_flight: VecDeque::new(),
            next_prepared: false,
        });
        env.shared.pacer.opened_at = now;
        let paused = self.paused_at.take().map(|since| now.since(since));
        let rolled = self.rolled_at.take().map(|since| now.since(since));
        let replicas = set.replicas.len();
        env.ctx.replicas.expect_reader(&env.ctx.rt, segment, base);
        self.init_producer_state(env.ctx, segment, base);
        self.transactions.start_segment(segment);
        env.ctx.log(LogEvent::SegmentOpened { segment, base, replicas, paused, rolled });
        self.compare_with_assignment(env, segment);
        self.rewind_if_ahead(env);
        self.roll_if_jump_is_due(env);
        self.append_waiting(env);
        probe!("write: a segment opens in a retired range", !env.ctx.meta.is_range_active(self.id));
        // The range may have been split while the segment was being created.
        self.seal_if_retired(env);
    }

    /// Opens the next segment if requests are queued, or hands them back if this node declines to be the
    /// primary.
    pub(super) fn reopen_if_needed(&mut self, env: &mut Env<'_>) {
        self.state = WriterState::Idle;
        if self.waiting.is_empty() {
            self.rolled_at = None;
        } else if placement::declines_primary(env.ctx, self.id) || self.is_yielding(env.ctx) {
            self.hand_back(env);
        } else {
            env.follow_up(self.id, FollowUp::OpenNext);
        }
    }
}

impl From<MetadataError> for Error {
    fn from(error: MetadataError) -> Self {
        match error {
            MetadataError::NoSuchTopic => Self::NoSuchTopic,
            MetadataError::Sealed => Self::Unroutable,
            MetadataError::Migrating => Self::Migrating,
            MetadataError::InsufficientDomains => Self::InsufficientDomains,
            _ => Self::Unavailable,
        }
    }
}

fn next_registration(ctx: &Context, id: RangeId) -> Result<RegisterSegment, Error> {
    let missing = || if ctx.meta.knows_range(id) { Error::Unavailable } else { Error::NoSuchTopic };
    let range = ctx.meta.state_for(id.topic).range(id).ok_or_else(missing)?;
    let segment = SegmentId { range: id, seq: range.next_segment_seq };
    let replicas = placement::choose_replicas(ctx, segment).ok_or(Error::InsufficientDomains)?;
    if replicas.len()
        < placement_rules::replicas_min(&ctx.meta, placement_rules::replication_factor(&ctx.meta, id))
    {
        return Err(Error::Unavailable);
    }
    Ok(RegisterSegment { segment, start: range.sealed_end, replicas, opened_at: ctx.rt.wall })
}

/// Asks every node in `replicas` to create its replica.
pub(super) fn create_replicas(
    ctx: &mut Context,
    segment: SegmentId,
    base: Offset,
    replicas: Vec<types::NodeId>,
) -> Box<ReplicaSet> {
    let replica_set = Box::new(ReplicaSet::start(ctx, segment, base, replicas));
    let request = create_request(ctx, segment, base, false);
    ctx.submit_to_store(WriteIo(segment, WriteStep::Create), request);
    replica_set
}

pub(super) fn create_request(
    ctx: &Context,
    segment: SegmentId,
    base: Offset,
    rebuilding: bool,
) -> store::Request {
    // A range that rolls small segments would have a whole file zero-filled for each.
    let vnode = ctx.meta.state_for(segment.range.topic);
    let last =
        vnode.segments_of(segment.range).rev().find_map(|(_, row)| row.end().map(|_| row.sealed_bytes()));
    // Without a sealed segment, the range is either rolling its first or so quiet that all have expired.
    let is_rolling = vnode.active_segment(segment.range).is_some_and(|(active, _)| active != segment);
    let expected_bytes = last.unwrap_or(if is_rolling { ctx.rt.config.segment_bytes } else { 0 });
    let is_small = expected_bytes < ctx.rt.config.store.prealloc_file_bytes / 8;
    let expect_full = base > Offset::ZERO && !is_small;
    store::Request::Create { segment, base, epoch: EPOCH_FIRST, expect_full, rebuilding }
}

/// Backs off after a local storage failure and steers new segments to other nodes.
pub(super) fn on_local_replica_failed(env: &mut Env<'_>, error: &store::Error) {
    use store::Error::{Damaged, Quarantined, Storage};
    if matches!(error, Storage(error) if error.kind == disk::ErrorKind::Full) {
        env.shared.disk_full_until = env.ctx.rt.now.plus(RETRY_AFTER);
    }
    if matches!(error, Damaged(_) | Quarantined(_) | Storage(_)) {
        placement::avoid(env.ctx, env.ctx.rt.config.node);
    }
}
