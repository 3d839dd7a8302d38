//! Reads one topic from a stopped node, and accounts for every offset that it cannot deliver.
//!
//! Segments are read in id order. A range's number is higher than its parents', so this keeps each key's
//! order across splits and merges, even without metadata.

use std::ops::Range;
use std::{fmt, io};

use broker::metadata::recovery::{LocalReplica, Outcome, Outcomes, range_kind_of};
use broker::metadata::salvage::Segment;
use storage::format::batch::{Batch, Flags};
use storage::format::meta::Meta;
use storage::salvage::{Item, Replica, Salvage};
use storage::segment::layout;
use types::collections::SharedSort;
use types::record::Record;
use types::{Offset, RecordId, SegmentId};
use views::partition::Place;

use super::files::{self, Source};
use super::{NodeData, Topic};

/// Takes a batch with its records. Only committed ones are counted, and an unknown outcome is a gap.
type Sink<'a> = dyn FnMut(SegmentId, &Batch, &[(Offset, Record)]) -> io::Result<Outcome> + 'a;

/// Which logs to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Takes the length of sealed replicas from `copy.meta`.
    Unsealed,
    /// Also reads the sealed replicas that can show a lost mark, ledger or commit.
    UnsealedInMetadata,
    All,
}

/// Why records cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The local bytes are corrupt, truncated or unreadable.
    Damaged,
    /// This node should have the records, but its replica is absent or short.
    Missing,
    /// Nothing says that this node should have the records.
    NotLocal,
    /// The location has the records, and this node need not.
    Remote,
    /// This node does not know whether their Kafka transaction commits.
    OpenTransaction,
}

/// Consecutive offsets of a range that cannot be read. A bound is `None` if nothing records it.
#[derive(Clone, Debug)]
pub struct Gap {
    pub cause: Cause,
    pub start: Option<Offset>,
    pub end: Option<Offset>,
    /// The damaged part of the log file.
    pub bytes: Option<Range<u64>>,
}

impl Cause {
    /// A stable identifier for scripts.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Missing => "missing",
            Self::NotLocal => "not_local",
            Self::Remote => "remote",
            Self::OpenTransaction => "open_transaction",
        }
    }
}

impl Gap {
    /// The number of records, if both bounds are known.
    #[must_use]
    pub fn records(&self) -> Option<u64> {
        Some(self.end?.since(self.start?))
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [start, end] = [self.start, self.end].map(|at| at.map_or("?".to_owned(), |at| at.to_string()));
        let count = self.records().map(|count| format!(", {count} record(s)")).unwrap_or_default();
        let bytes = self.bytes.as_ref().map(|bytes| format!(", bytes {bytes:?}")).unwrap_or_default();
        write!(out, "{}, offsets {start}..{end}{count}{bytes}", self.cause.name())
    }
}

/// What a node has of one segment.
#[derive(Debug)]
pub struct SegmentReport {
    pub id: SegmentId,
    /// The replica's state: `active`, `sealed`, `quarantined`, `rebuilding`, `unknown` or `absent`.
    pub state: &'static str,
    pub start: Option<Offset>,
    /// The exclusive end according to the metadata, or else to a sealed replica.
    pub sealed_end: Option<Offset>,
    /// Readable records.
    pub records: u64,
    pub torn_tail: bool,
    /// The segment is unsealed and replicated, so another node may have more acknowledged records.
    pub may_lag: bool,
    /// Gaps in this segment, and between it and the next.
    pub gaps: Vec<Gap>,
    pub problems: Vec<String>,
    /// The replica up to its last readable batch, if it has one.
    pub(super) local: Option<LocalReplica>,
}

impl SegmentReport {
    fn count(&mut self, outcome: Outcome, Range { start, end }: Range<Offset>, records: usize) {
        let cause = Cause::OpenTransaction;
        match outcome {
            Outcome::Committed => self.records += records as u64,
            Outcome::Aborted => {}
            Outcome::Unknown(..) => {
                let adjacent = self.gaps.pop_if(|last| last.cause == cause && last.end == Some(start));
                self.add_gap(cause, adjacent.map_or(Some(start), |last| last.start), Some(end));
            }
        }
    }

    fn add_gap(&mut self, cause: Cause, start: Option<Offset>, end: Option<Offset>) {
        self.gaps.push(Gap { cause, start, end, bytes: None });
    }
}

/// A segment that is about to be read.
struct Plan<'a> {
    report: SegmentReport,
    replica: Option<Replica>,
    listed: Option<&'a Segment>,
    /// Where later segments take over. A deposed primary may hold unacknowledged records beyond it.
    successor_start: Option<Offset>,
}

/// Around a swap, a node has two segments for the same offsets. Keeps the highest revision that is complete.
fn drop_replaced(plans: &mut Vec<Plan<'_>>) {
    plans.retain(|Plan { report, .. }| report.id.seq.revision() == 0 || report.sealed_end.is_some());
    let local = plans.iter().filter(|plan| plan.report.id.seq.revision() > 0 && plan.replica.is_some());
    let mut replacements: Vec<_> =
        local.map(|it| (it.report.id, it.report.start..it.report.sealed_end)).collect();
    replacements.shared_sort_by_key(|(id, _)| std::cmp::Reverse(id.seq.revision()));
    for (id, span) in replacements {
        // A discarded replacement can overlap a later one in part, and then replaces nothing.
        if plans.iter().any(|plan| plan.report.id == id) {
            plans.retain(|Plan { report, .. }| {
                let revision = report.id.seq.revision();
                let reaches_it = revision > 0 && (report.start..report.sealed_end).contains(&span.start);
                revision >= id.seq.revision() || !(span.contains(&report.start) || reaches_it)
            });
        }
    }
}

impl NodeData {
    /// Passes the topic's committed records to `sink` as lines of JSON, each key's in order. Fails only if `sink` does.
    /// A record has a partition if the metadata says that its topic is fixed.
    pub fn export(
        &self,
        topic: &Topic,
        mut sink: impl FnMut(&str) -> io::Result<()>,
    ) -> io::Result<Vec<SegmentReport>> {
        let partition_count = self.catalog.partition_count(topic.id);
        let mut outcomes: Option<Outcomes> = None;
        self.read(topic, Depth::All, &mut |segment, batch, records| {
            let outcome = match &outcomes {
                _ if Outcomes::is_plain(batch) => Outcome::Committed,
                Some(known) => known.of(segment.range, batch),
                // Only a topic with transactions is read twice.
                None => outcomes.insert(self.outcomes(topic)?).of(segment.range, batch),
            };
            if outcome == Outcome::Committed {
                for (offset, record) in records {
                    let id = RecordId { topic: topic.id, range: segment.range.seq, offset: *offset };
                    let place = partition_count.map(|_| Place::in_fixed_topic(id));
                    sink(&views::record::encode(record, place, partition_count))?;
                }
            }
            Ok(outcome)
        })
    }

    fn outcomes(&self, topic: &Topic) -> io::Result<Outcomes> {
        let mut outcomes = Outcomes::default();
        self.visit(topic, Depth::All, |segment, batch| outcomes.add(segment, batch))?;
        self.catalog.complete(&mut outcomes);
        Ok(outcomes)
    }

    /// Passes the batches that `depth` reads to `visit`. The reports count uncommitted records too.
    pub(super) fn visit(
        &self,
        topic: &Topic,
        depth: Depth,
        mut visit: impl FnMut(SegmentId, &Batch),
    ) -> io::Result<Vec<SegmentReport>> {
        self.read(topic, depth, &mut |segment, batch, _| {
            visit(segment, batch);
            Ok(Outcome::Committed)
        })
    }

    fn read(&self, topic: &Topic, depth: Depth, sink: &mut Sink<'_>) -> io::Result<Vec<SegmentReport>> {
        let mut reports = Vec::new();
        // A topic without metadata is not recovered.
        let depth =
            if depth == Depth::UnsealedInMetadata && !topic.in_metadata { Depth::Unsealed } else { depth };
        for range in topic.segments.chunk_by(|a, b| a.range == b.range) {
            let mut plans: Vec<Plan<'_>> = range.iter().filter_map(|id| self.plan(*id)).collect();
            drop_replaced(&mut plans);
            let mut successor_start = None;
            for plan in plans.iter_mut().rev() {
                plan.successor_start = successor_start;
                // An empty replica that the metadata does not list may never have become active.
                if plan.listed.is_some() || plan.replica.is_some_and(|replica| self.has_frames(replica)) {
                    successor_start = successor_start.into_iter().chain(plan.report.start).min();
                } else if plan.replica.is_some() {
                    plan.successor_start = None;
                }
            }
            for mut plan in plans {
                let reached = match plan.replica {
                    Some(replica) => self.read_replica(&mut plan, replica, depth, sink)?,
                    None => plan.report.start,
                };
                self.account_for_rest(&mut plan, reached);
                reports.push(plan.report);
            }
        }
        Ok(reports)
    }

    /// Returns `None` for a replica whose deletion was interrupted, unless the segment still exists.
    fn plan(&self, id: SegmentId) -> Option<Plan<'_>> {
        let listed = self.catalog.segments.get(&id);
        let mut problems = Vec::new();
        let bytes = files::load(self.log_dir.join(layout::meta(id).to_string()), &mut problems);
        let decoded = Meta::decode_correcting(&bytes).ok().filter(|(meta, _)| meta.segment == id);
        if let Some((_, true)) = decoded {
            problems.push("copy.meta has a flipped bit, which the broker corrects at startup".to_owned());
        }
        let meta = self.current_meta(id, decoded.map(|(meta, _)| meta));
        let base = match meta {
            Some(meta) if meta.deleting && listed.is_none() => return None,
            Some(meta) => (!meta.deleting).then_some(meta.base),
            None => self.base_from_log_name(id),
        };
        let state = match meta {
            _ if base.is_none() => "absent",
            None => {
                problems.push(
                    "copy.meta is missing or cannot be decoded; see `malachi data rebuild-meta`".to_owned(),
                );
                "unknown"
            }
            Some(Meta { quarantined: Some(_), .. }) => {
                problems.push("the broker quarantined this replica; it may lack its last records".to_owned());
                "quarantined"
            }
            Some(Meta { sealed_at: Some(_), .. }) => "sealed",
            Some(Meta { rebuilding: true, .. }) => "rebuilding",
            Some(_) => "active",
        };
        let sealed_end = listed.and_then(Segment::end).or(meta.and_then(local_seal));
        let committed_end = sealed_end.unwrap_or_default();
        let replica = base.map(|base| Replica { segment: id, base, meta, committed_end });
        let start = listed.map(|listed| listed.start).or(base);
        let report = SegmentReport {
            id,
            state,
            start,
            sealed_end,
            records: 0,
            torn_tail: false,
            may_lag: sealed_end.is_none() && listed.is_some_and(|listed| listed.replicas.len() > 1),
            gaps: Vec::new(),
            local: None,
            problems,
        };
        Some(Plan { report, replica, listed, successor_start: None })
    }

    /// Ignores an empty log, which an interrupted creation leaves behind.
    pub(super) fn base_from_log_name(&self, id: SegmentId) -> Option<Offset> {
        let names = files::list(&self.log_dir.join(layout::dir(id).as_str())).ok()?;
        let base = names.iter().find_map(|name| layout::parse_log(name))?;
        (self.open_log(id, base).len > 0).then_some(base)
    }

    fn open_log(&self, id: SegmentId, base: Offset) -> Source {
        Source::open(self.log_dir.join(layout::log(id, base).to_string()))
    }

    fn has_frames(&self, replica: Replica) -> bool {
        replica.meta.is_some_and(|meta| meta.durable_end > meta.base) || {
            let mut log = self.open_log(replica.segment, replica.base);
            Salvage::new(replica, &self.journal, log.len, |at, buffer| log.read(at, buffer))
                .any(|item| item != Item::TornTail)
        }
    }

    /// Returns the offset up to which records were delivered or reported, or `None` after an open-ended gap.
    fn read_replica(
        &self,
        plan: &mut Plan<'_>,
        replica: Replica,
        depth: Depth,
        sink: &mut Sink<'_>,
    ) -> io::Result<Option<Offset>> {
        // `next_start` includes the offsets that the broker gave up after corruption. Some may be intact.
        let limit =
            plan.listed.and_then(Segment::next_start).or(plan.successor_start).unwrap_or(Offset(u64::MAX));
        let report = &mut plan.report;
        let base = replica.base;
        let mut position = 0;
        let mut log = self.open_log(replica.segment, base);
        let may_skip = match depth {
            Depth::Unsealed => true,
            Depth::UnsealedInMetadata => {
                plan.listed.and_then(Segment::end).is_some()
                    && !self.catalog.has_ledger(replica.segment.range)
            }
            Depth::All => false,
        };
        // `copy.meta` cannot speak for a log that is missing or truncated.
        if let Some(Meta { sealed_at: Some(_), durable_end: end, durable_position: bytes, .. }) = replica.meta
            && may_skip
            && log.len >= bytes
            && end <= limit
        {
            report.records = end.since(base);
            report.local = (end > base).then_some(LocalReplica {
                base,
                end,
                bytes,
                is_sealed: true,
                sample_key: None,
                has_kafka_batch: false,
                range_kind: None,
            });
            return Ok(Some(end));
        }
        let mut items = Salvage::new(replica, &self.journal, log.len, |at, buffer| log.read(at, buffer));
        let mut reached = Some(replica.base);
        while let Some(start) = reached.filter(|offset| *offset < limit)
            && let Some(item) = items.next()
        {
            match item {
                Item::Batch(batch) => {
                    let end = batch.header.end_offset().min(limit);
                    reached = Some(end);
                    position += batch.header.frame_len();
                    let Ok(mut records) = broker::payload::records_of(&batch) else {
                        report.add_gap(Cause::Damaged, Some(start), reached);
                        continue;
                    };
                    records.retain(|(offset, _)| *offset < end);
                    report.count(sink(replica.segment, &batch, &records)?, start..end, records.len());
                    // Copy the key, so that it does not keep the read buffer in memory.
                    let key = || records.iter().find_map(|(_, it)| Some(it.key.as_ref()?.to_vec().into()));
                    let is_kafka = batch.header.flags.has(Flags::KAFKA);
                    let has_kafka_batch =
                        is_kafka || report.local.as_ref().is_some_and(|it| it.has_kafka_batch);
                    let range_kind = range_kind_of(&batch).or_else(|| report.local.as_ref()?.range_kind);
                    // A Kafka producer's key says nothing about the span of its range.
                    let key = || key().filter(|_| !is_kafka);
                    let sample_key = report.local.take().and_then(|local| local.sample_key).or_else(key);
                    let is_sealed = report.sealed_end == Some(end);
                    report.local = Some(LocalReplica {
                        base,
                        end,
                        bytes: position,
                        is_sealed,
                        sample_key,
                        has_kafka_batch,
                        range_kind,
                    });
                }
                Item::Gap { end, bytes, .. } => {
                    position = bytes.end;
                    reached = end.or(report.sealed_end.filter(|end| *end > start)).map(|end| end.min(limit));
                    report.gaps.push(Gap {
                        cause: Cause::Damaged,
                        start: Some(start),
                        end: reached,
                        bytes: Some(bytes),
                    });
                }
                Item::TornTail => report.torn_tail = true,
            }
        }
        report.problems.extend(log.problem());
        // A failed read is never reported as the end of the log.
        let may_continue =
            log.problem().is_some() || self.journal_unreadable || self.journal.may_have_lost(replica.meta);
        let is_behind = replica.meta.is_some_and(|meta| meta.rebuilding);
        if (may_continue || is_behind)
            && report.sealed_end.is_none()
            && reached.is_some_and(|end| end < limit)
        {
            report.add_gap(if may_continue { Cause::Damaged } else { Cause::Missing }, reached.take(), None);
        }
        Ok(reached)
    }

    /// Reports the offsets between `reached` and the next segment.
    fn account_for_rest(&self, plan: &mut Plan<'_>, reached: Option<Offset>) {
        let Plan { report, replica, listed, successor_start } = plan;
        let holders = listed.map_or(&[][..], |listed| &listed.replicas);
        let is_assigned = self.node.is_some_and(|node| holders.contains(&node));
        let sealed_end = listed.and_then(Segment::end);
        if replica.is_none() && sealed_end.is_none() {
            if !report.problems.is_empty() || (is_assigned && self.journal.entries().contains_key(&report.id))
            {
                report.add_gap(Cause::Missing, reached, *successor_start);
            } else if holders.len() > usize::from(is_assigned) {
                report.add_gap(Cause::NotLocal, reached, *successor_start);
            }
            return;
        }
        let Some(mut reached) = reached else { return };
        if let Some(end) = sealed_end.filter(|end| reached < *end) {
            let elsewhere =
                if listed.is_some_and(Segment::is_uploaded) { Cause::Remote } else { Cause::NotLocal };
            report.add_gap(if is_assigned { Cause::Missing } else { elsewhere }, Some(reached), Some(end));
            reached = end;
        }
        // After corruption the broker skips as many offsets as the segment could have held. That distance
        // is not a number of records, so such a gap has no end.
        let is_damaged = report.gaps.iter().any(|gap| gap.cause == Cause::Damaged);
        if listed.and_then(Segment::next_start).is_some_and(|next| reached < next) {
            if !is_damaged {
                report.add_gap(Cause::Damaged, Some(reached), None);
            }
        } else if successor_start
            .is_some_and(|next| self.catalog.after_jump(report.id.range, reached, next) < next)
        {
            report.add_gap(Cause::NotLocal, Some(reached), successor_start.filter(|_| !is_damaged));
        }
    }
}

fn local_seal(meta: Meta) -> Option<Offset> {
    meta.sealed_at.map(|_| meta.durable_end)
}

#[cfg(test)]
mod tests {
    use types::{RangeId, RangeSeq, SegmentSeq, TopicId};

    use super::*;

    /// A local replica, by revision, start and sealed end. Its start is also its number.
    fn plan(&(revision, start, end): &(u32, u64, Option<u64>)) -> Plan<'static> {
        let range = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
        let id = SegmentId { range, seq: SegmentSeq(start).with_revision(revision) };
        let base = Offset(start);
        let (state, records, torn_tail, may_lag, gaps, problems, local) = Default::default();
        let start = Some(base);
        let sealed_end = end.map(Offset);
        Plan {
            report: SegmentReport {
                id,
                state,
                start,
                sealed_end,
                records,
                torn_tail,
                may_lag,
                gaps,
                problems,
                local,
            },
            replica: Some(Replica { segment: id, base, meta: None, committed_end: base }),
            listed: None,
            successor_start: None,
        }
    }

    #[test]
    fn each_offset_is_read_from_one_revision() {
        let originals = [(0, 0, Some(1)), (0, 1, Some(2)), (0, 2, Some(3))];
        for (newest, expected) in [
            ((2, 0, None), &[1][..]),
            ((2, 0, Some(3)), &[2]),
            ((2, 0, Some(1)), &[2, 0, 0]),
            ((2, 1, Some(2)), &[0, 2, 0]),
        ] {
            let mut plans = Vec::from_iter(originals.iter().chain(&[(1, 0, Some(3)), newest]).map(plan));
            plans.sort_by_key(|it| it.report.id);
            drop_replaced(&mut plans);
            assert_eq!(Vec::from_iter(plans.iter().map(|it| it.report.id.seq.revision())), expected);
        }
    }
}
