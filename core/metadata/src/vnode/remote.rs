//! Where a sealed segment lies in the cluster's location, and the commands that change that.

use types::codec::Codec;
use types::collections::SortedMap;
use types::{RangeId, SegmentId, SegmentSeq, TopicId};

use super::segment::is_valid_replica_set;
use super::segment_table::Totals;
use super::tables::Tables;
use super::{Refusal, Reply, Segment, Sharing, Vnode};

/// Names an upload, whose parts are the objects `objects/RANDOM-ROUND.PART`. Every attempt draws a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct UploadName {
    pub random: u128,
    /// The backup round in which the attempt began, or a later one if it needs more time.
    pub round: u64,
}

/// Some bytes within one part of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct Span {
    pub part: u32,
    pub position: u32,
    pub len: u32,
}

/// The verified copy of a segment in the location.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct Remote {
    pub upload: UploadName,
    /// The segment's index, or the list of a folded row. No block of the segment is in a later part.
    pub index: Span,
    /// The id that seeds the checksums. It differs from the row's own after a restore.
    pub seed: SegmentId,
    /// The levels of lists between this row and the records. 0 unless the row is folded.
    pub depth: u8,
    /// Whether the copy lacks batches that were intact on no replica. The replicas then stay.
    pub has_gaps: bool,
    pub sharing: Sharing,
}

/// Arguments of [`Command::AttachRemote`](super::Command::AttachRemote).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct AttachRemote {
    /// The vnode's round when the proposer last saw that the location was the same. Closing a location skips two
    /// rounds, which the name of a slow upload would survive.
    pub round: u64,
    pub range: RangeId,
    /// Rows that are gone are skipped, so that retention cannot void the upload of their neighbours.
    pub rows: SortedMap<SegmentSeq, RemoteChange>,
}

/// A compare-and-set on one row's `remote`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct RemoteChange {
    pub expected: Option<Remote>,
    pub remote: Option<Remote>,
}

/// Bytes of sealed segments, however many replicas they have. A segment in both tiers counts in both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierTotals {
    pub local_bytes: u64,
    pub remote_bytes: u64,
    /// Not uploaded, whether or not the topic is tiered.
    pub pending_bytes: u64,
    pub remote_rows: usize,
}

impl From<Totals> for TierTotals {
    fn from(totals: Totals) -> Self {
        let narrow = |bytes| u64::try_from(bytes).unwrap_or(u64::MAX);
        Self {
            local_bytes: narrow(totals.local_bytes),
            remote_bytes: narrow(totals.remote_bytes),
            pending_bytes: narrow(totals.sealed_bytes - totals.remote_bytes),
            remote_rows: totals.remote,
        }
    }
}

impl Segment {
    /// Whether only the location has the records.
    #[must_use]
    pub fn is_evicted(&self) -> bool {
        self.replicas.is_empty()
    }

    /// Whether the row stands for a list of evicted rows.
    #[must_use]
    pub fn is_folded(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| remote.depth > 0)
    }

    /// Whether the location has every batch.
    #[must_use]
    pub fn is_uploaded(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| !remote.has_gaps)
    }

    /// Whether a damaged replica could be rebuilt from another, or from the location.
    #[must_use]
    pub fn is_redundant(&self) -> bool {
        self.replicas.len() > 1 || self.is_uploaded()
    }

    pub(super) fn has_valid_tiers(&self) -> bool {
        if self.is_active() && self.remote.is_some() {
            return false;
        }
        if self.is_evicted() {
            self.is_uploaded()
        } else {
            is_valid_replica_set(&self.replicas) && !self.is_folded()
        }
    }
}

impl Vnode {
    /// The backup round that names new uploads. 0 before the first one.
    #[must_use]
    pub fn round(&self) -> u64 {
        self.round
    }

    /// Refuses an upload that a sweep may have deleted. Every command that introduces one must call this.
    pub fn check_upload(&self, name: UploadName) -> Result<(), Refusal> {
        if name.round < self.round().saturating_sub(1) { Err(Refusal::StaleUpload) } else { Ok(()) }
    }

    /// Visits no rows.
    #[must_use]
    pub fn tier_totals(&self, topic: TopicId) -> TierTotals {
        self.tables.segments.totals(topic).into()
    }

    /// Like [`tier_totals`](Self::tier_totals), for one range.
    #[must_use]
    pub fn range_tier_totals(&self, range: RangeId) -> TierTotals {
        self.tables.segments.range_totals(range).into()
    }

    /// Like [`tier_totals`](Self::tier_totals), for all topics.
    #[must_use]
    pub fn all_tier_totals(&self) -> TierTotals {
        self.tables.segments.sum().into()
    }

    pub(super) fn begin_round(&mut self, round: u64) -> Reply {
        self.round = self.round.max(round);
        Reply::RoundBegun
    }

    pub(super) fn attach_remote(&mut self, attach: AttachRemote) -> Result<Reply, Refusal> {
        let AttachRemote { round, range, rows } = attach;
        self.writable_tables(range.topic)?;
        for remote in rows.values().filter_map(|change| change.remote) {
            self.check_upload(UploadName { round: round.min(remote.upload.round), ..remote.upload })?;
            self.tables.check_not_recalled(range.topic)?;
        }
        let mut changed = Vec::new();
        for (seq, RemoteChange { expected, remote }) in rows {
            let id = SegmentId { range, seq };
            let Some(old) = self.segment(id) else { continue };
            if old.remote.as_deref() != expected.as_ref() {
                return Err(Refusal::StaleRemote);
            }
            let new = Segment { remote: remote.map(Box::new), ..old.clone() };
            if !new.has_valid_tiers() || new.is_folded() != old.is_folded() {
                return Err(Refusal::InvalidReplicaSet);
            }
            changed.push((id, new));
        }
        changed.into_iter().for_each(|(id, row)| self.tables.segments.insert(id, row));
        Ok(Reply::RemoteAttached)
    }
}

impl Tables {
    fn check_not_recalled(&self, topic: TopicId) -> Result<(), Refusal> {
        let topic = self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        if topic.is_recalled { Err(Refusal::LimitsChanged) } else { Ok(()) }
    }

    pub(super) fn evict_segments(
        &mut self,
        range: RangeId,
        rows: SortedMap<SegmentSeq, Remote>,
    ) -> Result<Reply, Refusal> {
        self.check_not_recalled(range.topic)?;
        let mut evicted = Vec::new();
        for (seq, expected) in rows {
            let segment = SegmentId { range, seq };
            let is_safe = |row: &&Segment| row.is_uploaded() && row.remote.as_deref() == Some(&expected);
            let Some(mut row) = self.segments.get(segment).filter(is_safe).cloned() else { continue };
            row.replicas = Vec::new();
            evicted.push(segment);
            self.segments.insert(segment, row);
        }
        Ok(Reply::SegmentsEvicted(evicted))
    }
}
