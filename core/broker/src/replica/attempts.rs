//! Decides whether a record that cannot be read is lost. Readers, searches, compaction, repair, uploads and backups
//! all act on this one verdict.
//!
//! - A record is lost only if every source has answered that it lacks the record, or that it is corrupt.
//! - A damaged `copy.meta`, a frame of a newer format and a failing disk prove nothing: an operator can fix them.
//! - A replica on a removed node lacks every record, because the operator has declared it lost.
//! - The location lacks only the records that its index lists as gaps, or that an operator has given up.
//! - A missing replica may only have moved, so that verdict must be confirmed with current metadata.

use storage::store::{Error, FailReason, Reply};
use types::{NodeId, Offset, SegmentId};

use super::{Replicas, Source, is_data_corruption, is_node_gone};
use crate::metadata::Catalog;
use crate::runtime::{ReplicaResponse, Runtime};

/// The failed attempts to read one offset of a segment.
#[derive(Clone, Debug)]
pub(crate) struct Attempts {
    segment: SegmentId,
    from: Offset,
    failures: Vec<Failure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Verdict {
    Try(Source),
    /// No source serves the record now, but one may have it.
    Later,
    /// Like `Lost`, unless the local metadata is stale. It holds if the segment has the same sources after a read
    /// barrier.
    Confirm {
        until: Offset,
    },
    /// No source has the records before `until`, which is above the offset that was read.
    Lost {
        until: Offset,
    },
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    source: Source,
    finding: Finding,
}

/// What a failed read says about its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Corrupt {
        /// Where the source is readable again. `None` if it ends at the corruption.
        resumes: Option<Offset>,
        /// The byte position of the offset that was read, if the corruption starts there.
        position: Option<u64>,
    },
    /// The replica ends before the offset.
    Short,
    Missing,
    /// The source is unreachable or overloaded.
    Unanswered,
    /// The source failed in a way that may pass, or that an operator can fix.
    Fixable,
}

impl Finding {
    fn of(source: Source, from: Offset, response: &ReplicaResponse) -> Self {
        let ReplicaResponse::Store(reply) = response else { return Self::Unanswered };
        let Reply::Failed(error) = reply else { return Self::Fixable };
        match error {
            Error::Damaged(damage) if is_data_corruption(*damage) => Self::Corrupt {
                resumes: damage.resume_at.filter(|resumes| *resumes > from),
                position: (damage.offset == from).then_some(damage.position),
            },
            Error::Overloaded => Self::Unanswered,
            _ if source == Source::Location => Self::Fixable,
            Error::EndOfData { .. } | Error::Quarantined(FailReason::Other) => Self::Short,
            Error::NoSuchSegment => Self::Missing,
            _ => Self::Fixable,
        }
    }
}

impl Attempts {
    pub(crate) fn new(segment: SegmentId, from: Offset) -> Self {
        Self { segment, from, failures: Vec::new() }
    }

    /// Records a response that did not supply the record.
    pub(crate) fn record(
        &mut self,
        rt: &Runtime,
        meta: &Catalog,
        source: Source,
        response: &ReplicaResponse,
    ) {
        let is_gone = source.node().is_some_and(|node| is_node_gone(rt, meta, node));
        let finding = match Finding::of(source, self.from, response) {
            Finding::Unanswered if is_gone => Finding::Missing,
            finding => finding,
        };
        self.failures.push(Failure { source, finding });
    }

    /// Records that the source's batches pass their checksums, but can never be used before `resumes`.
    pub(crate) fn record_unusable(&mut self, source: Source, resumes: Option<Offset>) {
        let resumes = resumes.filter(|resumes| *resumes > self.from);
        self.failures.push(Failure { source, finding: Finding::Corrupt { resumes, position: None } });
    }

    /// The verdict over the sources that the local metadata names. No record of an active segment is lost before
    /// its seal.
    pub(crate) fn verdict(&self, replicas: &Replicas, rt: &Runtime, meta: &Catalog) -> Verdict {
        let tried: Vec<Source> = self.failures.iter().map(|failure| failure.source).collect();
        if let Some(source) = replicas.next_source(rt, meta, self.segment, self.from, &tried) {
            return Verdict::Try(source);
        }
        match meta.segment(self.segment).and_then(|row| row.end()) {
            Some(end) => self.verdict_among(&tried, end),
            None => Verdict::Later,
        }
    }

    /// The verdict for a caller that chooses the sources and their order, and reads committed records up to `end`.
    pub(crate) fn verdict_among(&self, sources: &[Source], end: Offset) -> Verdict {
        if let Some(source) = sources.iter().find(|source| self.finding(**source).is_none()) {
            return Verdict::Try(*source);
        }
        if sources.is_empty() || self.from >= end {
            return Verdict::Later;
        }
        let mut until = end;
        let mut any_resumes = false;
        let mut any_missing = false;
        for finding in sources.iter().filter_map(|source| self.finding(*source)) {
            match finding {
                Finding::Unanswered | Finding::Fixable => return Verdict::Later,
                Finding::Corrupt { resumes: Some(resumes), .. } => {
                    until = until.min(resumes);
                    any_resumes = true;
                }
                Finding::Missing => any_missing = true,
                Finding::Corrupt { resumes: None, .. } | Finding::Short => {}
            }
        }
        assert!(
            self.from < until && until <= end,
            "a loss starts at the offset that was read, and ends in its segment"
        );
        if any_resumes && !any_missing { Verdict::Lost { until } } else { Verdict::Confirm { until } }
    }

    /// Whether the source has yet to show that it lacks the record.
    pub(crate) fn may_have(&self, source: Source) -> bool {
        matches!(self.finding(source), None | Some(Finding::Unanswered | Finding::Fixable))
    }

    /// Whether each of these replicas has answered that it cannot serve the read.
    pub(crate) fn have_answered(&self, replicas: &[NodeId]) -> bool {
        replicas
            .iter()
            .all(|node| !matches!(self.finding(Source::Node(*node)), None | Some(Finding::Unanswered)))
    }

    pub(crate) fn any_unanswered(&self) -> bool {
        self.failures.iter().any(|failure| failure.finding == Finding::Unanswered)
    }

    pub(crate) fn is_corrupt(&self, source: Source) -> bool {
        matches!(self.finding(source), Some(Finding::Corrupt { .. }))
    }

    pub(crate) fn any_corrupt(&self) -> bool {
        self.failures.iter().any(|failure| matches!(failure.finding, Finding::Corrupt { .. }))
    }

    /// The byte position of the record, if a source has reported it.
    pub(crate) fn position(&self) -> Option<u64> {
        self.failures.iter().find_map(|failure| match failure.finding {
            Finding::Corrupt { position, .. } => position,
            _ => None,
        })
    }

    fn finding(&self, source: Source) -> Option<Finding> {
        self.failures.iter().rfind(|failure| failure.source == source).map(|failure| failure.finding)
    }
}

#[cfg(test)]
mod tests {
    use storage::store::{Damage, DamageClass};
    use types::{RangeId, RangeSeq, SegmentSeq, TopicId};

    use super::*;

    const FROM: Offset = Offset(10);
    const END: Offset = Offset(100);
    const FIRST: Source = Source::Node(NodeId(1));
    const SECOND: Source = Source::Node(NodeId(2));

    fn failed(error: Error) -> ReplicaResponse {
        ReplicaResponse::Store(Reply::Failed(error))
    }

    fn damaged(class: DamageClass, resumes: u64) -> ReplicaResponse {
        failed(Error::Damaged(Damage { position: 0, offset: FROM, class, resume_at: Some(Offset(resumes)) }))
    }

    /// The verdict if the first replica is corrupt up to offset 30, and the only other source gives `response`.
    fn verdict(other: Source, response: &ReplicaResponse) -> Verdict {
        let range = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
        let mut attempts = Attempts::new(SegmentId { range, seq: SegmentSeq(0) }, FROM);
        for (source, response) in [(FIRST, &damaged(DamageClass::Payload, 30)), (other, response)] {
            assert_eq!(attempts.verdict_among(&[FIRST, other], END), Verdict::Try(source));
            attempts.failures.push(Failure { source, finding: Finding::of(source, FROM, response) });
        }
        attempts.verdict_among(&[FIRST, other], END)
    }

    #[test]
    fn a_loss_ends_where_any_source_is_readable_again() {
        for (resumes, until) in [(20, 20), (40, 30), (FROM.0, 30)] {
            let response = damaged(DamageClass::Header, resumes);
            assert_eq!(verdict(SECOND, &response), Verdict::Lost { until: Offset(until) });
        }
    }

    #[test]
    fn a_failure_that_can_be_fixed_is_no_loss() {
        for response in [
            damaged(DamageClass::Meta, 20),
            damaged(DamageClass::Unsupported, 20),
            failed(Error::Quarantined(FailReason::Eio)),
            failed(Error::Overloaded),
            ReplicaResponse::NoReply,
        ] {
            assert_eq!(verdict(SECOND, &response), Verdict::Later, "{response:?}");
        }
    }

    #[test]
    fn a_missing_replica_needs_confirmation_and_a_missing_object_is_no_loss() {
        let missing = failed(Error::NoSuchSegment);
        assert_eq!(verdict(SECOND, &missing), Verdict::Confirm { until: Offset(30) });
        assert_eq!(verdict(Source::Location, &missing), Verdict::Later);
    }
}
