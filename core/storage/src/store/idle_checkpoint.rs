//! Writes `copy.meta` in the background, so that a directory describes itself: first for the replicas whose
//! creation, fence or seal is only in the state log, and then for idle ones whose durable end has advanced.
//!
//! Each checkpoint costs two fsyncs. No request waits for it, but it competes with appends for the device, so
//! a tick's checkpoints run in small sequential groups. If that takes too long, the rest are submitted
//! together, because on a slow device latency dominates the cost.

use std::collections::VecDeque;
use std::ops::Bound;
use std::time::Duration;

use types::{Instant, SegmentId, limits};

use super::Store;
use super::shared_state::SharedState;
use crate::disk::{self, ErrorKind, Output};
use crate::format::meta::Meta;
use crate::format::state_log::{Entry, MetaFile};

/// Maximum checkpoints per tick.
const PER_TICK: usize = 32;
/// Concurrent checkpoints. This bounds how many an append can queue behind.
const PER_GROUP: usize = 4;
/// How long after a tick its checkpoints are limited to small groups.
const THROTTLE_WINDOW: Duration = Duration::from_millis(50);
/// This many creations, fences and seals in one tick suggest a failover, which needs the device.
const BURST_CHANGES: usize = 16;
/// How long after a burst or a failure each tick runs only one group.
const BACKOFF: Duration = Duration::from_secs(1);
/// Once a deferred `copy.meta` has waited this long, the writes keep pace with the changes even in a burst.
const DEFER_MAX: Duration = Duration::from_secs(30);
/// Deferred files that a shutdown writes. The next process writes the rest.
const AT_SHUTDOWN: usize = 256;

/// Checkpoints remaining from the last tick.
#[derive(Debug, Default)]
pub(super) struct IdleCheckpoints {
    due: VecDeque<SegmentId>,
    /// Replicas whose `copy.meta` lags behind the state log, oldest first.
    deferred: VecDeque<(Instant, SegmentId)>,
    /// How many of those the last tick has left to write.
    deferred_due: usize,
    /// Creations, fences and seals since the last tick.
    changes: usize,
    backoff_until: Instant,
    ticked_at: Instant,
    /// Round-robin cursor: the last replica of a tick that reached its limit.
    last: Option<SegmentId>,
    pub(super) in_flight: usize,
}

impl SharedState {
    pub(super) fn is_meta_deferred(&self, segment: SegmentId) -> bool {
        self.state_log.meta_file(segment) != MetaFile::Current
    }

    /// Notes a change that `copy.meta` will get later, and returns what the replica's entry must say about it.
    pub(super) fn defer_meta(&mut self, segment: SegmentId) -> MetaFile {
        self.checkpoints.changes += 1;
        if self.is_meta_deferred(segment) {
            return self.state_log.meta_file(segment);
        }
        self.queue_deferred_meta(segment);
        MetaFile::Outdated
    }

    pub(super) fn queue_deferred_meta(&mut self, segment: SegmentId) {
        self.checkpoints.deferred.push_back((self.now, segment));
    }

    fn on_meta_written(&mut self, meta: Meta) {
        let Some(entry) = self.state_log.get(meta.segment).filter(|it| it.meta_file != MetaFile::Current)
        else {
            return;
        };
        // The replica may have been fenced or sealed during the write.
        let meta_file = if entry.apply_to(meta) == meta { MetaFile::Current } else { MetaFile::Outdated };
        self.state_log.record(self.now, Entry { meta_file, ..entry });
    }

    fn is_idle_since(&self, since: Instant) -> bool {
        self.now.since(since) >= Duration::from_millis(limits::IDLE_CHECKPOINT_MS)
    }
}

impl Store {
    /// Writes some deferred files at once, or all checkpoints if the next process cannot rely on the state log.
    pub(super) fn checkpoint_now(&mut self) {
        let has_log = self.shared.may_defer_meta();
        let deferred = self.shared.checkpoints.deferred.len();
        (0..if has_log { deferred.min(AT_SHUTDOWN) } else { deferred })
            .for_each(|_| self.write_next_deferred());
        if has_log {
            return;
        }
        for segment in self.shared.needs_checkpoint.keys().copied().collect::<Vec<_>>() {
            self.with_replica(segment, |replica, shared| replica.checkpoint(shared));
        }
    }

    /// Selects the replicas that are due and starts their checkpoints, unless some from the last tick are
    /// still queued.
    pub(super) fn checkpoint_idle(&mut self) {
        let shared = &mut self.shared;
        let changes = std::mem::take(&mut shared.checkpoints.changes);
        if changes >= BURST_CHANGES {
            shared.checkpoints.backoff_until = shared.now.plus(BACKOFF);
        }
        if shared.starting || !shared.checkpoints.due.is_empty() || shared.checkpoints.deferred_due > 0 {
            return;
        }
        // Limit the work while files are being opened, or a reader of many replicas would wait for every
        // group.
        let is_busy = shared.opening > 0 || shared.now < shared.checkpoints.backoff_until;
        let limit = match shared.checkpoints.deferred.front() {
            Some((since, _)) if shared.now.since(*since) >= DEFER_MAX => PER_TICK + changes,
            _ if is_busy => PER_GROUP,
            _ => PER_TICK,
        };
        shared.checkpoints.deferred_due = shared.checkpoints.deferred.len().min(limit);
        let limit = limit - shared.checkpoints.deferred_due;
        let last = shared.checkpoints.last;
        let after =
            shared.needs_checkpoint.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let before = shared.needs_checkpoint.iter().take_while(|(segment, _)| Some(**segment) <= last);
        let due = after.chain(before).filter(|(_, since)| shared.is_idle_since(**since));
        let due: VecDeque<SegmentId> = due.map(|(segment, _)| *segment).take(limit).collect();
        shared.checkpoints.last = limit.checked_sub(1).map_or(last, |index| due.get(index).copied());
        (shared.checkpoints.due, shared.checkpoints.ticked_at) = (due, shared.now);
        self.start_next_checkpoints();
    }

    /// Handles a completed write of `meta`. A failure is harmless.
    pub(super) fn on_checkpoint_completed(&mut self, meta: Meta, result: &Result<Output, disk::Error>) {
        let shared = &mut self.shared;
        let segment = meta.segment;
        shared.checkpoints.in_flight -= 1;
        match result {
            Ok(_) => shared.on_meta_written(meta),
            // The directory has been removed, so a retry cannot succeed.
            Err(error) if error.kind == ErrorKind::NotFound => return self.start_next_checkpoints(),
            Err(_) => shared.checkpoints.backoff_until = shared.now.plus(BACKOFF),
        }
        if shared.is_meta_deferred(segment) {
            shared.queue_deferred_meta(segment);
        } else if meta.sealed_at.is_some() {
            shared.on_sealed(segment);
        }
        self.start_next_checkpoints();
    }

    fn write_next_deferred(&mut self) {
        if let Some((_, segment)) = self.shared.checkpoints.deferred.pop_front() {
            self.with_replica(segment, |replica, shared| replica.write_deferred_meta(shared));
        }
    }

    fn start_next_checkpoints(&mut self) {
        if self.shared.checkpoints.in_flight > 0 {
            return;
        }
        let is_slow = self.shared.now.since(self.shared.checkpoints.ticked_at) > THROTTLE_WINDOW;
        while is_slow || self.shared.checkpoints.in_flight < PER_GROUP {
            if self.shared.checkpoints.deferred_due > 0 {
                self.shared.checkpoints.deferred_due -= 1;
                self.write_next_deferred();
                continue;
            }
            let Some(segment) = self.shared.checkpoints.due.pop_front() else { break };
            // The replica may have become active again.
            if self
                .shared
                .needs_checkpoint
                .get(&segment)
                .is_some_and(|since| self.shared.is_idle_since(*since))
            {
                self.shared.needs_checkpoint.remove(&segment);
                self.with_replica(segment, |replica, shared| replica.checkpoint(shared));
            }
        }
    }
}
