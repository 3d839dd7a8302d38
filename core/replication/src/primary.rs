//! The primary of a segment: replicates batches to followers and computes the committed offset.
//!
//! The caller assigns offsets, supplies the time, and uses [`Primary::status`] to decide when to seal the
//! segment.
//!
//! A follower that is caught up receives batches from an in-memory buffer. A lagging follower catches up
//! through reads of the primary's local replica. Nothing is queued for a follower beyond its window.
//!
//! Invariants:
//! - `committed` is the highest end offset that a quorum of replicas has fsynced, and never decreases.
//! - A replica counts only for what it has acknowledged itself, and not at all while it is being rebuilt.
//! - A batch stays buffered until it is committed and readable from the local replica.

use std::collections::VecDeque;
use std::time::Duration;

use types::{Instant, Offset};

use crate::follower::{ExclusionReason, Follower, FollowerState, Priority, Window};
use crate::lag_index::LagIndex;
use crate::quorum::Quorum;

/// Consecutive `OutOfSync` replies tolerated before the primary backs off.
const MISMATCHES_MAX: u32 = 8;

/// Flow control and retry settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryConfig {
    /// Limit on in-flight data per follower.
    pub window: Window,
    /// Maximum size of one catch-up read, in bytes.
    pub read_bytes: usize,
    /// Delay before retrying an unresponsive follower.
    pub retry_after: Duration,
}

/// A control request from the primary to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerRequest {
    /// Create the replica.
    Create {
        /// The new replica replaces one that was lost.
        rebuilding: bool,
    },
    /// Report the replica's status.
    Inspect,
    /// Clear the rebuilding flag, because the replica has caught up.
    MarkRebuilt,
}

/// A follower's reply, or the reason there was none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerReply {
    Created,
    /// The replica already exists.
    Exists,
    /// The replica does not exist.
    Missing,
    /// The follower has fsynced everything below `end`.
    Appended {
        /// End offset, exclusive.
        end: Offset,
    },
    /// The append was rejected because it did not start at `end`.
    OutOfSync {
        /// Exclusive end of the accepted records, which may not be durable yet.
        end: Offset,
    },
    /// The follower rejected this epoch, or its replica is sealed.
    Superseded,
    Status {
        /// Exclusive durable end.
        end: Offset,
        /// The replica is being rebuilt and does not count toward the quorum.
        rebuilding: bool,
        /// The replica accepts appends.
        writable: bool,
    },
    /// The rebuilding flag is cleared, so the replica counts toward the quorum again.
    Rebuilt,
    /// The replica is out of service.
    Failed,
    /// The follower is overloaded and did not process the request.
    Busy,
    /// The request was never sent.
    Unreachable,
    /// The request was sent, but its outcome is unknown.
    NoReply,
}

/// The offsets and size of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSpan {
    /// Offset of the first record.
    pub from: Offset,
    /// End offset, exclusive.
    pub end: Offset,
    /// Size of the stored frame.
    pub bytes: u64,
}

/// Work for the caller. `follower` is an index into the replica set, where the primary is 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<B> {
    /// Send a control request, then pass the reply and `round` to [`Primary::on_reply`].
    Request { follower: usize, round: u32, request: FollowerRequest },
    /// Send a batch at live priority, then pass the reply and `round` to [`Primary::on_reply`].
    Send { follower: usize, round: u32, batch: B },
    /// Read the local replica, then pass the result and `round` to [`Primary::on_catch_up_read`].
    Read { follower: usize, round: u32, from: Offset, bytes_max: usize },
}

/// Health summary of the replica set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationStatus {
    /// Another node is sealing the segment.
    pub superseded: bool,
    /// At least one follower's replica is out of service.
    pub failed: bool,
    /// Number of responsive replicas, including the primary.
    pub responsive: usize,
    /// How long the slowest follower has been lagging.
    pub follower_lag: Duration,
    /// How long the local replica has lagged the committed offset. Followers can commit without it, but
    /// readers wait for it.
    pub local_lag: Duration,
}

/// A follower's state, for diagnostics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerActivity {
    /// The follower is creating its replica.
    Creating,
    /// The primary is waiting for the replica's status.
    Inspecting,
    /// The follower is accepting appends.
    Replicating,
    /// The follower is accepting appends but does not count toward the quorum yet.
    Rebuilding,
    /// The follower did not reply and will be retried.
    Backoff,
    /// The replica is out of service.
    Failed,
    /// The replica has a higher epoch or is sealed.
    Superseded,
}

#[derive(Clone, Debug)]
struct BufferedBatch<B> {
    span: BatchSpan,
    batch: B,
}

/// Replication state of one active segment. `B` is the caller's batch type.
#[derive(Clone, Debug)]
pub struct Primary<B> {
    config: PrimaryConfig,
    base: Offset,
    appended_end: Offset,
    /// Exclusive durable end of the local replica; `None` until the replica exists.
    synced_end: Option<Offset>,
    followers: Vec<Follower>,
    quorum: Quorum,
    /// Contiguous batches up to `appended_end`. Always empty if there are no followers.
    buffer: VecDeque<BufferedBatch<B>>,
    buffered_bytes: u64,
    lag_index: LagIndex,
    /// A committed offset and the time it was sampled. Resampled once the local replica reaches that offset.
    local_lag_checkpoint: (Offset, Instant),
}

impl<B: Clone> Primary<B> {
    /// Creates the primary for a segment that starts at `base`. `replicas` includes the primary.
    #[must_use]
    pub fn new(now: Instant, config: PrimaryConfig, base: Offset, replicas: usize) -> Self {
        Self {
            config,
            base,
            appended_end: base,
            synced_end: None,
            followers: (1..replicas).map(|_| Follower::new(base, now)).collect(),
            quorum: Quorum::new(replicas),
            buffer: VecDeque::new(),
            buffered_bytes: 0,
            lag_index: LagIndex::default(),
            local_lag_checkpoint: (base, now),
        }
    }

    #[must_use]
    pub fn has_followers(&self) -> bool {
        !self.followers.is_empty()
    }

    /// Bytes buffered because they are not yet committed or not yet durable locally.
    #[must_use]
    pub fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes
    }

    /// Exclusive end of what a quorum has fsynced; `None` until a quorum of replicas exists.
    #[must_use]
    pub fn committed(&self) -> Option<Offset> {
        self.quorum.committed()
    }

    /// Exclusive end of the records that are both committed and readable from the local replica.
    #[must_use]
    pub fn readable_end(&self) -> Offset {
        self.committed().min(self.synced_end).unwrap_or(self.base)
    }

    /// Whether every appended batch is durable both locally and on a quorum.
    #[must_use]
    pub fn is_fully_committed(&self) -> bool {
        self.readable_end() == self.appended_end && self.synced_end.is_some()
    }

    /// Whether every replica is fully caught up, so that [`tick`](Self::tick) can be skipped.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.is_idle_without(|_| false)
    }

    /// Like [`is_idle`](Self::is_idle), but leaves out the followers for whose index `is_absent` holds.
    #[must_use]
    pub fn is_idle_without(&self, is_absent: impl Fn(usize) -> bool) -> bool {
        let is_caught_up = |follower: &Follower| {
            follower.state == FollowerState::Replicating
                && follower.durable_end == self.appended_end
                && !follower.rebuilding
        };
        let mut followers = (1..).zip(&self.followers);
        self.is_fully_committed()
            && followers.all(|(index, follower)| is_caught_up(follower) || is_absent(index))
    }

    /// Asks every follower to create its replica.
    pub fn start(&mut self, out: &mut Vec<Action<B>>) {
        for (index, follower) in self.followers.iter().enumerate() {
            out.push(request_action(index, follower, FollowerRequest::Create { rebuilding: false }));
        }
    }

    /// Records that the empty local replica now exists.
    pub fn on_local_created(&mut self) {
        self.synced_end = self.synced_end.max(Some(self.base));
        self.quorum.report(0, self.base);
    }

    /// Replicates a batch that directly follows the previous one. Calls `batch` only if there are followers.
    pub fn on_append(&mut self, span: BatchSpan, batch: impl FnOnce() -> B, out: &mut Vec<Action<B>>) {
        assert!(span.from == self.appended_end && span.end > span.from, "offsets must be assigned in order");
        self.appended_end = span.end;
        if self.followers.is_empty() {
            return;
        }
        self.buffered_bytes += span.bytes;
        self.lag_index.record(span.end, span.bytes);
        self.buffer.push_back(BufferedBatch { span, batch: batch() });
        for index in 0..self.followers.len() {
            self.replicate_to(index, out);
        }
    }

    /// Records that the local replica has fsynced everything below `end`.
    pub fn on_local_synced(&mut self, now: Instant, end: Offset, out: &mut Vec<Action<B>>) {
        assert!(end <= self.appended_end, "cannot sync past the appended end");
        self.synced_end = self.synced_end.max(Some(end));
        self.quorum.report(0, end);
        if self.followers.is_empty() {
            return;
        }
        self.update_progress(now);
        for index in 0..self.followers.len() {
            self.replicate_to(index, out);
        }
    }

    /// Inspects a follower after it reconnects, because it may have restarted.
    pub fn on_connected(&mut self, now: Instant, follower: usize, out: &mut Vec<Action<B>>) {
        let Some(index) = self.index(follower) else { return };
        if !matches!(self.followers[index].state, FollowerState::Excluded(_)) {
            self.inspect(now, index, out);
        }
    }

    pub fn on_disconnected(&mut self, now: Instant, follower: usize) {
        let Some(index) = self.index(follower) else { return };
        if !matches!(self.followers[index].state, FollowerState::Excluded(_)) {
            self.back_off(now, index);
        }
    }

    /// Retries followers whose backoff has expired and resumes stalled replication.
    pub fn tick(&mut self, now: Instant, out: &mut Vec<Action<B>>) {
        for index in 0..self.followers.len() {
            let due =
                matches!(self.followers[index].state, FollowerState::Backoff { retry_at } if retry_at <= now);
            if due {
                self.inspect(now, index, out);
            }
            self.replicate_to(index, out);
            self.probe(index, out);
        }
        self.update_progress(now);
    }

    #[must_use]
    pub fn status(&self, now: Instant) -> ReplicationStatus {
        let committed = self.committed().unwrap_or(self.base);
        let any_excluded =
            |reason| self.followers.iter().any(|follower| follower.state == FollowerState::Excluded(reason));
        let lagging_since =
            self.followers.iter().filter_map(|follower| follower.lagging_since(committed)).min();
        ReplicationStatus {
            superseded: any_excluded(ExclusionReason::Superseded),
            failed: any_excluded(ExclusionReason::Failed),
            responsive: 1 + self.followers.iter().filter(|follower| follower.is_responsive()).count(),
            follower_lag: lagging_since.map_or(Duration::ZERO, |since| now.since(since)),
            local_lag: if self.synced_end.unwrap_or(self.base) < self.local_lag_checkpoint.0.min(committed) {
                now.since(self.local_lag_checkpoint.1)
            } else {
                Duration::ZERO
            },
        }
    }

    /// Returns `None` if `follower` is not a valid follower index.
    #[must_use]
    pub fn follower_activity(&self, follower: usize) -> Option<FollowerActivity> {
        let follower = &self.followers[self.index(follower)?];
        Some(match follower.state {
            FollowerState::Creating => FollowerActivity::Creating,
            FollowerState::Inspecting => FollowerActivity::Inspecting,
            FollowerState::Replicating if follower.rebuilding => FollowerActivity::Rebuilding,
            FollowerState::Replicating => FollowerActivity::Replicating,
            FollowerState::Backoff { .. } => FollowerActivity::Backoff,
            FollowerState::Excluded(ExclusionReason::Failed) => FollowerActivity::Failed,
            FollowerState::Excluded(ExclusionReason::Superseded) => FollowerActivity::Superseded,
        })
    }

    /// Followers that have been lagging or unresponsive for at least `lag_max`, or are more than `bytes_max`
    /// behind.
    pub fn lagging_followers(
        &self,
        now: Instant,
        lag_max: Duration,
        bytes_max: u64,
    ) -> impl Iterator<Item = usize> {
        let committed = self.committed().unwrap_or(self.base);
        let is_lagging = move |follower: &Follower| {
            let lagged_too_long =
                follower.lagging_since(committed).is_some_and(|since| now.since(since) >= lag_max);
            lagged_too_long || self.lag_index.bytes_behind(follower.durable_end) > bytes_max
        };
        self.followers
            .iter()
            .enumerate()
            .filter(move |(_, follower)| is_lagging(follower))
            .map(|(index, _)| index + 1)
    }

    /// Followers whose replica is out of service.
    pub fn failed_followers(&self) -> impl Iterator<Item = usize> {
        let has_failed =
            |follower: &Follower| follower.state == FollowerState::Excluded(ExclusionReason::Failed);
        self.followers
            .iter()
            .enumerate()
            .filter(move |(_, follower)| has_failed(follower))
            .map(|(index, _)| index + 1)
    }

    /// Size of the replica set, including the primary.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.quorum.replicas()
    }

    /// Exclusive end that a replica has acknowledged, like Raft's `matchIndex`. The primary is replica 0.
    #[must_use]
    pub fn matched(&self, replica: usize) -> Option<Offset> {
        self.quorum.matched(replica)
    }

    pub fn on_reply(
        &mut self,
        now: Instant,
        follower: usize,
        round: u32,
        reply: FollowerReply,
        out: &mut Vec<Action<B>>,
    ) {
        let Some(index) = self.index(follower).filter(|index| self.followers[*index].round == round) else {
            return;
        };
        if matches!(self.followers[index].state, FollowerState::Excluded(_)) {
            return;
        }
        match reply {
            FollowerReply::Created => self.on_created(now, index),
            FollowerReply::Exists => self.inspect(now, index, out),
            FollowerReply::Missing => self.on_missing(now, index, out),
            FollowerReply::Appended { end } => self.on_acked(now, index, end),
            FollowerReply::OutOfSync { end } => self.on_out_of_sync(now, index, end),
            FollowerReply::Superseded => self.exclude(now, index, ExclusionReason::Superseded),
            FollowerReply::Status { writable: false, .. } | FollowerReply::Failed => {
                self.exclude(now, index, ExclusionReason::Failed)
            }
            FollowerReply::Status { end, rebuilding, writable: true } => {
                self.on_status(now, index, end, rebuilding)
            }
            FollowerReply::Rebuilt => self.on_rebuilt(now, index),
            FollowerReply::Busy | FollowerReply::Unreachable | FollowerReply::NoReply => {
                self.back_off(now, index)
            }
        }
        self.replicate_to(index, out);
        self.update_progress(now);
    }

    /// Handles a completed catch-up read and returns how many of the batches to send, and at which priority.
    ///
    /// `spans` lists the batches in order, starting at the requested offset. It is empty if the read failed.
    pub fn on_catch_up_read(
        &mut self,
        now: Instant,
        follower: usize,
        round: u32,
        spans: &[BatchSpan],
    ) -> (usize, Priority) {
        let Some(index) = self.index(follower).filter(|index| self.followers[*index].round == round) else {
            return (0, Priority::Bulk);
        };
        let window = self.config.window;
        let retry_at = now.plus(self.config.retry_after);
        let closes_gap = spans.last().is_some_and(|last| Some(last.end) >= self.synced_end);
        let was_appended = |span: &BatchSpan| span.from < span.end && span.end <= self.appended_end;
        let is_plausible = spans.iter().all(was_appended);
        let follower = &mut self.followers[index];
        if matches!(follower.state, FollowerState::Excluded(_)) {
            return (0, Priority::Bulk);
        }
        follower.reading = false;
        if !is_plausible || spans.first().is_none_or(|first| first.from != follower.next) {
            // The local read failed. The caller is responsible for checking the local replica's health.
            follower.begin_round(follower.durable_end);
            follower.set_state(FollowerState::Backoff { retry_at }, now);
            return (0, Priority::Bulk);
        }
        // Send the last catch-up batches at live priority, so that the live batches after them cannot
        // overtake them.
        let priority =
            follower.priority().unwrap_or(if closes_gap { Priority::Live } else { Priority::Bulk });
        let mut count = 0;
        for span in spans {
            if span.from != follower.next || !follower.can_send(window, priority, span.bytes) {
                break;
            }
            follower.on_sent(priority, span.end, span.bytes);
            count += 1;
        }
        (count, priority)
    }

    /// Continues replicating to a follower after the caller has sent the batches of a catch-up read.
    pub fn resume(&mut self, follower: usize, out: &mut Vec<Action<B>>) {
        if let Some(index) = self.index(follower) {
            self.replicate_to(index, out);
        }
    }

    fn index(&self, follower: usize) -> Option<usize> {
        follower.checked_sub(1).filter(|index| *index < self.followers.len())
    }

    fn inspect(&mut self, now: Instant, index: usize, out: &mut Vec<Action<B>>) {
        let follower = &mut self.followers[index];
        follower.begin_round(follower.durable_end);
        follower.set_state(FollowerState::Inspecting, now);
        out.push(request_action(index, follower, FollowerRequest::Inspect));
    }

    fn back_off(&mut self, now: Instant, index: usize) {
        let retry_at = now.plus(self.config.retry_after);
        let follower = &mut self.followers[index];
        follower.begin_round(follower.durable_end);
        follower.set_state(FollowerState::Backoff { retry_at }, now);
    }

    fn exclude(&mut self, now: Instant, index: usize, reason: ExclusionReason) {
        let follower = &mut self.followers[index];
        follower.begin_round(follower.durable_end);
        follower.set_state(FollowerState::Excluded(reason), now);
    }

    fn on_created(&mut self, now: Instant, index: usize) {
        let follower = &mut self.followers[index];
        if follower.state != FollowerState::Creating {
            return;
        }
        follower.created = true;
        follower.next = self.base;
        follower.durable_end = self.base;
        follower.set_state(FollowerState::Replicating, now);
        if !follower.rebuilding {
            self.quorum.report(index + 1, self.base);
        }
    }

    /// Recreates a replica that was lost or never created.
    fn on_missing(&mut self, now: Instant, index: usize, out: &mut Vec<Action<B>>) {
        let follower = &mut self.followers[index];
        if follower.state == FollowerState::Creating {
            // The follower is still deleting an earlier replica.
            return self.back_off(now, index);
        }
        follower.rebuilding = follower.created;
        follower.durable_end = self.base;
        follower.begin_round(self.base);
        follower.set_state(FollowerState::Creating, now);
        self.quorum.forget(index + 1);
        out.push(request_action(
            index,
            follower,
            FollowerRequest::Create { rebuilding: follower.rebuilding },
        ));
    }

    fn on_acked(&mut self, now: Instant, index: usize, end: Offset) {
        let follower = &mut self.followers[index];
        if end > follower.next || end < self.base {
            return self.exclude(now, index, ExclusionReason::Failed);
        }
        follower.on_acked(end);
        if !follower.rebuilding {
            self.quorum.report(index + 1, end);
        }
    }

    /// Resumes from the follower's `end`. Records below it count only once the follower reports them durable.
    fn on_out_of_sync(&mut self, now: Instant, index: usize, end: Offset) {
        if end < self.base || end > self.appended_end {
            return self.exclude(now, index, ExclusionReason::Failed);
        }
        let follower = &mut self.followers[index];
        follower.mismatches += 1;
        if follower.mismatches > MISMATCHES_MAX {
            follower.mismatches = 0;
            return self.back_off(now, index);
        }
        follower.begin_round(end);
    }

    fn on_status(&mut self, now: Instant, index: usize, end: Offset, rebuilding: bool) {
        let follower = &mut self.followers[index];
        let probed = std::mem::take(&mut follower.probing);
        // A replica that holds less than it acknowledged has lost data.
        let lost = !rebuilding && end < self.quorum.matched(index + 1).unwrap_or(self.base);
        if lost || end < self.base || end > self.appended_end || (probed && end > follower.next) {
            return self.exclude(now, index, ExclusionReason::Failed);
        }
        if rebuilding {
            self.quorum.forget(index + 1);
        }
        follower.created = true;
        follower.rebuilding = rebuilding;
        if !probed {
            follower.durable_end = end;
            follower.next = end;
            follower.set_state(FollowerState::Replicating, now);
        }
        self.on_acked(now, index, end);
    }

    fn on_rebuilt(&mut self, now: Instant, index: usize) {
        let follower = &mut self.followers[index];
        follower.rebuilding = false;
        follower.marking_rebuilt = false;
        let durable_end = follower.durable_end;
        self.on_acked(now, index, durable_end);
    }

    /// Requests the durable end of a follower that has unacknowledged records but nothing in flight.
    fn probe(&mut self, index: usize, out: &mut Vec<Action<B>>) {
        let follower = &mut self.followers[index];
        let needs_probe = follower.state == FollowerState::Replicating
            && follower.is_idle()
            && follower.durable_end < follower.next
            && !(follower.reading || follower.probing || follower.marking_rebuilt);
        if needs_probe {
            follower.probing = true;
            out.push(request_action(index, follower, FollowerRequest::Inspect));
        }
    }

    /// Sends as much as the follower's window allows, or starts a catch-up read.
    fn replicate_to(&mut self, index: usize, out: &mut Vec<Action<B>>) {
        let window = self.config.window;
        let follower = &mut self.followers[index];
        if follower.state != FollowerState::Replicating {
            return;
        }
        if follower.rebuilding
            && !follower.marking_rebuilt
            && Some(follower.durable_end) >= self.quorum.committed()
        {
            follower.marking_rebuilt = true;
            out.push(request_action(index, follower, FollowerRequest::MarkRebuilt));
        }
        let first = self.buffer.partition_point(|entry| entry.span.from < follower.next);
        let mut live = self.buffer.iter().skip(first).peekable();
        if live.peek().is_some_and(|entry| entry.span.from == follower.next) {
            for BufferedBatch { span, batch } in live {
                if !follower.can_send(window, Priority::Live, span.bytes) {
                    break;
                }
                follower.on_sent(Priority::Live, span.end, span.bytes);
                out.push(Action::Send { follower: index + 1, round: follower.round, batch: batch.clone() });
            }
            return;
        }
        let capacity = follower.bytes_left(window);
        // Wait until half the window is free, to avoid many small reads.
        let worth_reading = follower.is_idle() || capacity >= window.bytes / 2;
        if Some(follower.next) < self.synced_end && worth_reading && !follower.reading {
            follower.reading = true;
            let bytes_max =
                self.config.read_bytes.min(usize::try_from(capacity).unwrap_or(usize::MAX)).max(1);
            let round = follower.round;
            let from = follower.next;
            out.push(Action::Read { follower: index + 1, round, from, bytes_max });
        }
    }

    /// Drops buffered batches that are no longer needed and updates the lag checkpoints.
    fn update_progress(&mut self, now: Instant) {
        let end = self.readable_end();
        while let Some(oldest) = self.buffer.front()
            && oldest.span.end <= end
        {
            self.buffered_bytes -= oldest.span.bytes;
            self.buffer.pop_front();
        }
        let committed = self.committed().unwrap_or(self.base);
        if self.synced_end.unwrap_or(self.base) >= self.local_lag_checkpoint.0 {
            self.local_lag_checkpoint = (committed, now);
        }
        for follower in &mut self.followers {
            follower.update_lag_checkpoint(committed, now);
        }
        self.check_invariants();
    }

    /// Takes a few comparisons for each replica. No reply can break these: one that contradicts them excludes its
    /// follower first.
    fn check_invariants(&self) {
        assert!(self.committed() <= Some(self.appended_end), "only appended records are committed");
        for (index, follower) in self.followers.iter().enumerate() {
            assert!(follower.next <= self.appended_end, "only appended records are sent");
            assert!(
                !follower.rebuilding || self.matched(index + 1).is_none(),
                "a replica does not count while it is being rebuilt"
            );
        }
        if let Some(newest) = self.buffer.back() {
            assert_eq!(newest.span.end, self.appended_end, "the buffer ends with the last append");
        } else {
            assert_eq!(self.buffered_bytes, 0, "an empty buffer holds no bytes");
        }
        let buffered_from = self.buffer.front().map_or(self.appended_end, |oldest| oldest.span.from);
        assert!(
            !self.has_followers() || buffered_from <= self.readable_end(),
            "a batch stays buffered until it is committed and readable"
        );
    }
}

fn request_action<B>(index: usize, follower: &Follower, rpc: FollowerRequest) -> Action<B> {
    Action::Request { follower: index + 1, round: follower.round, request: rpc }
}

#[cfg(test)]
mod tests;
