//! Takes local snapshots and installs snapshots from the leader.
//!
//! Storage saves one snapshot at a time, so a received snapshot waits until a local one has been saved or has
//! failed.

use bytes::Bytes;
use types::{RaftIndex, Term};

use super::Group;
use super::snapshot_transfer::Transfers;
use crate::engine::{StateRole, ToEngine, snapshot_message};
use crate::event::{Action, EntryId, Snapshot, SnapshotMark, SnapshotRequest};
use crate::image::Image;
use crate::members::ReplicaId;

/// Snapshots become rarer once they would write this many times the bytes of the entries that they replace.
const AMPLIFICATION: u64 = 4;
/// The limit of that stretching. The entries stay in memory, and one step frees them all.
const STRETCH_MAX: u64 = 4;

#[derive(Debug)]
pub(super) struct Snapshots {
    /// The latest durable snapshot.
    latest: SnapshotMark,
    since_last: AppliedStats,
    /// Multiplies the configured distance between snapshots.
    stretch: u64,
    /// A local snapshot whose save is in flight.
    saving: Option<SnapshotRequest>,
    /// Fully received, but not yet passed to the engine.
    received: Option<ReceivedSnapshot>,
    /// Accepted by the engine and being persisted.
    installing: Option<ReceivedSnapshot>,
    pub(super) transfers: Transfers,
}

#[derive(Clone, Copy, Debug, Default)]
struct AppliedStats {
    bytes: u64,
    entries: u64,
}

/// A complete snapshot from a leader.
#[derive(Clone, Debug)]
pub(super) struct ReceivedSnapshot {
    pub(super) from: ReplicaId,
    pub(super) term: Term,
    pub(super) mark: SnapshotMark,
    pub(super) image: Bytes,
    pub(super) decoded: Image,
}

impl Snapshots {
    pub(super) fn new(latest: SnapshotMark) -> Self {
        Self {
            latest,
            since_last: AppliedStats::default(),
            stretch: 1,
            saving: None,
            received: None,
            installing: None,
            transfers: Transfers::default(),
        }
    }

    pub(super) fn latest(&self) -> SnapshotMark {
        self.latest
    }

    pub(super) fn on_applied(&mut self, bytes: u64) {
        self.since_last.bytes += bytes;
        self.since_last.entries += 1;
    }

    /// Whether this snapshot is already received or being installed.
    pub(super) fn has(&self, mark: SnapshotMark) -> bool {
        [&self.received, &self.installing].into_iter().flatten().any(|received| received.mark == mark)
    }

    pub(super) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Aborts outgoing transfers after a loss of leadership.
    pub(super) fn stop_sending(&mut self) {
        self.transfers.stop_sending();
    }
}

impl Group {
    /// Spaces further snapshots out in proportion to the size of the last one.
    pub fn set_snapshot_size(&mut self, bytes: usize) {
        let unit = self.config.snapshot_bytes.saturating_mul(AMPLIFICATION).max(1);
        self.snapshots.stretch = (bytes as u64).div_ceil(unit).clamp(1, STRETCH_MAX);
    }

    pub(super) fn maybe_request_snapshot(&mut self, out: &mut Vec<Action>) {
        let AppliedStats { bytes, entries } = self.snapshots.since_last;
        let bytes = bytes / self.snapshots.stretch;
        let entries = entries / self.snapshots.stretch;
        let due = bytes >= self.config.snapshot_bytes || entries >= self.config.snapshot_entries;
        let busy = self.snapshots.saving.is_some()
            || self.snapshots.received.is_some()
            || self.snapshots.installing.is_some();
        if due && !busy && self.applied.index > self.snapshots.latest.index {
            let mark = SnapshotMark { index: self.applied.index, term: self.applied.term };
            let request = SnapshotRequest { mark, members: self.members.clone() };
            self.snapshots.saving = Some(request.clone());
            self.snapshots.since_last = AppliedStats::default();
            out.push(Action::TakeSnapshot(request));
        }
    }

    pub(super) fn on_snapshot_saved(&mut self, index: RaftIndex, out: &mut Vec<Action>) {
        if let Some(request) = self.snapshots.saving.take_if(|request| request.mark.index == index) {
            self.snapshots.latest = request.mark;
            self.engine.mut_store().on_snapshot_saved(request.mark, request.members.to_engine());
            self.compact();
        }
        self.try_install_received(out);
    }

    pub(super) fn on_snapshot_failed(&mut self, index: RaftIndex, out: &mut Vec<Action>) {
        self.snapshots.saving.take_if(|request| request.mark.index == index);
        self.try_install_received(out);
    }

    /// Drops entries covered by the snapshot, except those that an active peer still needs. That peer would
    /// otherwise be sent a snapshot for lack of a few entries.
    fn compact(&mut self) {
        let mut needed_from = self.snapshots.latest.index.next();
        if self.engine.raft.state == StateRole::Leader {
            for peer in self.peers().filter(|peer| peer.is_active) {
                needed_from = needed_from.min(peer.matched.next());
            }
            if let Some(mark) = self.snapshots.transfers.oldest_sent() {
                needed_from = needed_from.min(mark.index.next());
            }
        }
        let bytes_max = self.config.snapshot_bytes;
        self.engine.mut_store().compact(needed_from.0, bytes_max);
    }

    /// Handles a fully received snapshot.
    pub(super) fn on_snapshot_received(&mut self, received: ReceivedSnapshot, out: &mut Vec<Action>) {
        self.snapshots.received = Some(received);
        self.try_install_received(out);
    }

    fn try_install_received(&mut self, out: &mut Vec<Action>) {
        let busy = self.snapshots.saving.is_some() || self.snapshots.installing.is_some();
        if busy || !self.is_running() {
            return;
        }
        let Some(received) = self.snapshots.received.take() else { return };
        let message = snapshot_message(
            received.from,
            self.me.replica,
            received.term,
            received.mark,
            &received.decoded.members,
        );
        // The engine installs nothing if the snapshot is stale or the log already has its last entry.
        let _ = self.engine.step(message);
        if self.engine.snap().is_some() {
            self.snapshots.installing = Some(received);
        }
        self.drive(out);
    }

    /// Resets the log and membership to the snapshot that the engine accepted, and returns it for persisting.
    pub(super) fn install(&mut self) -> Snapshot {
        let received =
            self.snapshots.installing.as_ref().expect("the engine only emits a snapshot that it was given");
        let members = &received.decoded.members;
        self.engine.mut_store().restore(received.mark, members.to_engine());
        self.members = members.clone();
        self.members_since = received.mark.index;
        Snapshot { mark: received.mark, image: received.image.clone() }
    }

    /// Restores the state machine once the snapshot is durable.
    pub(super) fn on_snapshot_installed(&mut self, out: &mut Vec<Action>) {
        let ReceivedSnapshot { mark, decoded, .. } =
            self.snapshots.installing.take().expect("a persisted snapshot is being installed");
        self.snapshots.latest = mark;
        self.snapshots.since_last = AppliedStats::default();
        self.applied = EntryId { index: mark.index, term: mark.term };
        self.engine.advance_apply_to(mark.index.0);
        out.push(Action::Restore { mark, state: decoded.state, members: decoded.members });
        self.try_install_received(out);
    }
}
