//! Repairs one replica of a sealed segment.
//!
//! A missing replica is created, an incomplete one is backfilled, and a corrupt one is rebuilt. The replica
//! is then sealed at the length recorded in the metadata. The caller chooses the target node and adds it to
//! the replica set only after the repair succeeds.
//!
//! ```text
//! Fencing ─▶ (Creating ─▶) Backfilling ─▶ Verifying ─▶ Sealing ─▶ Done
//!    └ corrupt ─▶ VerifyingSource ─▶ Removing ─▶ Creating
//! ```
//!
//! Invariants:
//! - A replica is removed only after another replica has been read in full and has every record intact.
//! - A created or backfilled replica is reported complete only after it has been verified itself.
//! - A replica with the right record count but the wrong byte size is reported and left untouched.

use std::collections::VecDeque;

use types::{Epoch, NodeId, Offset};

use crate::source::Source;
use crate::status::{Health, ReplicaStatus};

/// The extent of a sealed segment according to the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealedExtent {
    /// Offset of the first record.
    pub base: Offset,
    /// End offset, exclusive.
    pub end: Offset,
    /// Total size of the stored frames.
    pub bytes: u64,
}

impl SealedExtent {
    /// Whether an intact prefix of this size holds the whole segment. An unsealed replica may have more.
    #[must_use]
    pub fn is_covered_by(&self, records: u64, bytes: u64) -> bool {
        let length = self.end.since(self.base);
        (records, bytes) == (length, self.bytes) || (records > length && bytes > self.bytes)
    }

    /// Compares a replica's status with this extent.
    #[must_use]
    pub fn diagnose(&self, status: &ReplicaStatus) -> Diagnosis {
        let exact = (status.end, status.bytes) == (self.end, self.bytes);
        match status.health {
            Health::OutOfService => Diagnosis::Replace,
            Health::Damaged => Diagnosis::Rebuild,
            Health::Sealed if exact => Diagnosis::Complete,
            Health::Sealed => Diagnosis::Inconsistent,
            Health::Open | Health::Stopped if status.end > self.end || exact => Diagnosis::Seal,
            Health::Rebuilding if status.end > self.end || exact => Diagnosis::Verify,
            Health::Open | Health::Stopped | Health::Rebuilding if status.end == self.end => {
                Diagnosis::Inconsistent
            }
            Health::Open | Health::Rebuilding => Diagnosis::Backfill,
            // A stopped replica accepts no appends, so it cannot be backfilled.
            Health::Stopped => Diagnosis::Replace,
        }
    }
}

/// The repair that a replica needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Diagnosis {
    /// No repair is needed.
    Complete,
    /// The replica has every record, and possibly extra ones. Seal it at the recorded length.
    Seal,
    /// A rebuilt replica has every record. Verify it, then seal it.
    Verify,
    /// The replica is missing records.
    Backfill,
    /// The replica is corrupt.
    Rebuild,
    /// The replica can be neither backfilled nor trusted. Create one on another node instead.
    Replace,
    /// The replica contradicts the metadata.
    Inconsistent,
}

/// The repair of one replica.
#[derive(Clone, Debug)]
pub struct Repair {
    expected: SealedExtent,
    target: NodeId,
    /// Sources not tried yet, in order of preference.
    sources: VecDeque<Source>,
    epoch: Epoch,
    stage: Stage,
    /// The target has already been recreated once and will not be removed again.
    removed: bool,
    /// Treat [`Diagnosis::Replace`] like [`Diagnosis::Rebuild`].
    rebuild_in_place: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Fencing,
    VerifyingSource(Source),
    Removing,
    Creating,
    Backfilling(Source),
    Verifying,
    Sealing,
    Done,
}

/// The next step for the caller, who passes its result to [`Repair::on_reply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairAction {
    Fence {
        node: NodeId,
        epoch: Epoch,
    },
    /// Create an empty replica with the rebuilding flag set.
    Create {
        node: NodeId,
        epoch: Epoch,
    },
    Remove {
        node: NodeId,
    },
    /// Copy records from one replica to another.
    Backfill {
        from: Source,
        to: NodeId,
        /// First missing offset. Only a hint: the target's actual end takes precedence.
        at: Offset,
        epoch: Epoch,
    },
    /// Read the entire replica and check its checksums.
    Verify {
        node: NodeId,
    },
    /// Like `Verify`, for the upload in the location.
    VerifyLocation,
    /// Seal the replica at the recorded length.
    Seal {
        node: NodeId,
    },
    /// The repair succeeded. No further actions follow.
    Complete,
    /// The repair failed. No further actions follow.
    Failed(Failure),
}

/// Why a repair failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Failure {
    /// No other replica could supply the missing records.
    NoSource,
    /// A request to the target failed.
    Target,
    /// The target's device rejects writes, or the replica was taken out of service.
    OutOfService,
    /// The target contradicts the metadata.
    Inconsistent,
}

/// The result of a [`RepairAction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairReply {
    /// The replica's status after a fence, backfill or seal.
    Status(ReplicaStatus),
    /// The replica has already accepted this higher epoch.
    Refused {
        epoch: Epoch,
    },
    /// The replica does not exist or has been removed.
    Missing,
    Created,
    /// The replica to be created already exists.
    Exists,
    /// The number of intact records and bytes before the first corruption, if any.
    Verified {
        records: u64,
        bytes: u64,
    },
    /// The backfill source could not supply the records.
    SourceFailed,
    /// The replica is too corrupt to report a status.
    Unreadable,
    /// The request timed out or failed.
    NoReply,
}

impl Repair {
    /// Prepares a repair of the replica on `target`.
    ///
    /// `sources` may each have the complete segment, best first. `epoch` must exceed every
    /// epoch that the segment's primary used.
    #[must_use]
    pub fn new(
        expected: SealedExtent,
        target: NodeId,
        sources: impl IntoIterator<Item = Source>,
        epoch: Epoch,
    ) -> Self {
        let sources = sources.into_iter().filter(|source| *source != Source::Node(target)).collect();
        Self {
            expected,
            target,
            sources,
            epoch,
            stage: Stage::Fencing,
            removed: false,
            rebuild_in_place: false,
        }
    }

    /// Rebuilds an unusable replica on the same node, as if it were corrupt. Use this when no other node can
    /// host a replacement.
    #[must_use]
    pub fn rebuild_in_place(self) -> Self {
        Self { rebuild_in_place: true, ..self }
    }

    /// Returns the first action.
    #[must_use]
    pub fn start(&mut self) -> RepairAction {
        self.stage = Stage::Fencing;
        RepairAction::Fence { node: self.target, epoch: self.epoch }
    }

    /// Takes the result of the previous action and returns the next one.
    #[must_use]
    pub fn on_reply(&mut self, reply: RepairReply) -> RepairAction {
        match (self.stage, reply) {
            (Stage::Fencing, RepairReply::Status(status)) => self.on_fenced(status),
            (Stage::Fencing, RepairReply::Missing) => self.create(),
            (Stage::Fencing | Stage::Backfilling(_), RepairReply::Refused { epoch })
                if epoch > self.epoch =>
            {
                self.epoch = epoch;
                self.start()
            }
            (Stage::Fencing, RepairReply::Unreadable) => self.verify_next_source(),
            (Stage::VerifyingSource(_), RepairReply::Verified { records, bytes })
                if self.expected.is_covered_by(records, bytes) =>
            {
                assert!(!self.removed, "a repair removes its target at most once");
                self.stage = Stage::Removing;
                RepairAction::Remove { node: self.target }
            }
            (Stage::VerifyingSource(_), _) => self.verify_next_source(),
            // An unreadable replica cannot be removed, but creating a new one overwrites it.
            (Stage::Removing, RepairReply::Missing | RepairReply::Unreadable) => {
                self.removed = true;
                self.create()
            }
            (Stage::Creating, RepairReply::Created) => {
                self.removed = true;
                self.backfill(self.expected.base)
            }
            (Stage::Creating, RepairReply::Exists) => self.start(),
            (Stage::Backfilling(_), RepairReply::Status(status)) => self.on_backfilled(status),
            (Stage::Backfilling(_), RepairReply::SourceFailed) => self.backfill(self.expected.base),
            (Stage::Verifying, RepairReply::Verified { records, bytes })
                if self.expected.is_covered_by(records, bytes) =>
            {
                self.seal()
            }
            (Stage::Verifying, RepairReply::Verified { .. }) => self.fail(Failure::Inconsistent),
            (Stage::Sealing, RepairReply::Status(status))
                if self.expected.diagnose(&status) == Diagnosis::Complete =>
            {
                self.stage = Stage::Done;
                RepairAction::Complete
            }
            (
                Stage::Fencing
                | Stage::Removing
                | Stage::Creating
                | Stage::Backfilling(_)
                | Stage::Verifying
                | Stage::Sealing
                | Stage::Done,
                _,
            ) => self.fail(Failure::Target),
        }
    }

    fn on_fenced(&mut self, status: ReplicaStatus) -> RepairAction {
        self.epoch = self.epoch.max(status.epoch);
        match self.expected.diagnose(&status) {
            Diagnosis::Complete => {
                self.stage = Stage::Done;
                RepairAction::Complete
            }
            Diagnosis::Seal => self.seal(),
            Diagnosis::Verify => self.verify(),
            Diagnosis::Backfill => self.backfill(status.end),
            Diagnosis::Rebuild => self.verify_next_source(),
            Diagnosis::Replace if self.rebuild_in_place && !self.removed => self.verify_next_source(),
            Diagnosis::Replace => self.fail(Failure::OutOfService),
            Diagnosis::Inconsistent => self.fail(Failure::Inconsistent),
        }
    }

    fn on_backfilled(&mut self, status: ReplicaStatus) -> RepairAction {
        match self.expected.diagnose(&status) {
            Diagnosis::Complete | Diagnosis::Seal | Diagnosis::Verify => self.verify(),
            // This source ran out of records. Try the next one.
            Diagnosis::Backfill => self.backfill(status.end),
            Diagnosis::Rebuild | Diagnosis::Replace => self.fail(Failure::Target),
            Diagnosis::Inconsistent => self.fail(Failure::Inconsistent),
        }
    }

    fn backfill(&mut self, at: Offset) -> RepairAction {
        if self.expected.base == self.expected.end {
            return self.verify();
        }
        let Some(from) = self.sources.pop_front() else { return self.fail(Failure::NoSource) };
        assert!(from != Source::Node(self.target), "a replica is not its own source");
        self.stage = Stage::Backfilling(from);
        RepairAction::Backfill { from, to: self.target, at, epoch: self.epoch }
    }

    /// Looks for an intact source, which makes it safe to remove the corrupt target.
    fn verify_next_source(&mut self) -> RepairAction {
        if self.removed {
            return self.fail(Failure::Target);
        }
        let last = match self.stage {
            Stage::VerifyingSource(source) => Some(source),
            _ => None,
        };
        // A source that failed verification must not be used for the backfill.
        if let Some(last) = last {
            self.sources.retain(|source| *source != last);
        }
        let Some(source) = self.sources.front().copied() else { return self.fail(Failure::NoSource) };
        assert!(source != Source::Node(self.target), "only another copy justifies the removal of a replica");
        self.stage = Stage::VerifyingSource(source);
        match source {
            Source::Node(node) => RepairAction::Verify { node },
            Source::Location => RepairAction::VerifyLocation,
        }
    }

    fn create(&mut self) -> RepairAction {
        // Do not leave behind an empty replica that cannot be backfilled.
        if self.sources.is_empty() && self.expected.base != self.expected.end {
            return self.fail(Failure::NoSource);
        }
        self.stage = Stage::Creating;
        RepairAction::Create { node: self.target, epoch: self.epoch }
    }

    fn verify(&mut self) -> RepairAction {
        self.stage = Stage::Verifying;
        RepairAction::Verify { node: self.target }
    }

    fn seal(&mut self) -> RepairAction {
        self.stage = Stage::Sealing;
        RepairAction::Seal { node: self.target }
    }

    fn fail(&mut self, failure: Failure) -> RepairAction {
        self.stage = Stage::Done;
        RepairAction::Failed(failure)
    }
}

#[cfg(test)]
mod tests;
