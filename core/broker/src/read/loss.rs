//! Decides what a loss means to its readers, and keeps the metadata's list of losses current.
//!
//! A read still tries every replica first, so records that an operator restores are served even if their loss was
//! accepted. See [`metadata::vnode::LossState`].
//!
//! A reader learns of a loss only once the metadata has it. Any node then lists it among the topic's gaps.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use metadata::machine::Version;
use metadata::vnode::{Command, LossState, LossStep};
use types::collections::{SharedSort, SortedMap};
use types::{Instant, LostOffsets, Offset, OpenGap, RangeId, SegmentId, TopicId};

use super::range_reader::{Answer, RangeReader};
use super::{Gap, Reader};
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::tags::Proposal;
use crate::runtime::tags::read::ReadTag;

/// Maximum number of findings that a node remembers.
const FINDINGS_MAX: usize = 256;
/// The time between two attempts to record a finding.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a read waits for its finding to be recorded, before it fails as unavailable.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether losses can be accepted, and so stop readers. Until then, readers pass them as in release 0.6.
///
/// A vnode's own version would not do: the state of a topic that is moving between two has a lower one.
pub(crate) fn stops_at_losses(meta: &Catalog) -> bool {
    meta.cluster().version() >= Version::RELEASE_0_7
}

/// The offsets that this node has found intact in no replica, oldest first.
#[derive(Debug, Default)]
pub(super) struct Findings {
    all: VecDeque<Finding>,
    retry_at: Instant,
    /// The reads that wait for their findings to be recorded.
    held: SortedMap<ReadTag, Held>,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    topic: TopicId,
    gap: Gap,
    until: Instant,
}

#[derive(Debug)]
struct Finding {
    segment: SegmentId,
    offsets: Range<Offset>,
    /// Whether the metadata has had it. Another node may since have found it readable, which must stand.
    is_settled: bool,
}

impl Finding {
    fn is_unrecorded(&self, meta: &Catalog) -> bool {
        let range = self.segment.range;
        !self.is_settled
            && meta.contains_segment(self.segment)
            && !meta.state_for(range.topic).is_loss_recorded(range, self.offsets.clone())
            && !is_given_up(meta, self.segment)
    }
}

impl Findings {
    /// Gives a gap at `from` its state, and records a loss that it has found within a segment. Returns `None` if the
    /// read has to wait for that.
    pub(super) fn judge(
        &mut self,
        ctx: &mut Context,
        tag: ReadTag,
        (range, from): (RangeId, Offset),
        mut gap: Gap,
    ) -> Option<Gap> {
        let vnode = ctx.meta.state_for(range.topic);
        let is_enforced = stops_at_losses(&ctx.meta);
        let offsets = from..gap.next;
        let Some((segment, row)) = vnode.segment_at(range, from).filter(|(_, row)| row.start <= from) else {
            gap.state = is_enforced.then(|| vnode.state_of_gaps(ctx.meta.cluster(), range, offsets));
            return Some(gap);
        };
        // Only a forced removal leaves a node in a replica set, and it gives up whatever the others lack.
        let is_forced = !gap.is_corrupt
            && row.replicas.iter().any(|node| ctx.meta.cluster().is_node_removed(*node))
            && vnode.found_losses(range, offsets.clone()).next().is_none();
        let is_accepted = is_forced || is_accepted(&ctx.meta, segment, offsets.clone());
        gap.state = is_enforced.then_some(if is_accepted { LossState::Accepted } else { LossState::Certain });
        let finding = Finding { segment, offsets, is_settled: is_accepted };
        let must_wait = finding.is_unrecorded(&ctx.meta) && can_record(ctx, range.topic);
        self.insert(ctx, finding);
        if must_wait {
            self.held.insert(tag, Held { topic: range.topic, gap, until: ctx.rt.now.plus(HOLD_TIMEOUT) });
            return None;
        }
        Some(gap)
    }

    pub(super) fn cancel(&mut self, tag: ReadTag) {
        self.held.remove(&tag);
    }

    fn take_held(&mut self, is_due: impl Fn(&Held) -> bool) -> Vec<(ReadTag, Gap)> {
        let due = self.held.iter().filter(|(_, held)| is_due(held));
        let due = Vec::from_iter(due.map(|(tag, held)| (*tag, held.gap)));
        for (tag, _) in &due {
            self.held.remove(tag);
        }
        due
    }

    fn insert(&mut self, ctx: &mut Context, finding: Finding) {
        let is_same = |other: &Finding| other.segment == finding.segment && other.offsets == finding.offsets;
        let is_proposed = self.all.iter().any(|other| is_same(other) && !other.is_settled);
        if !is_proposed && finding.is_unrecorded(&ctx.meta) {
            propose(ctx, finding.segment.range, LossStep::Found, vec![finding.offsets.clone()]);
        }
        if let Some(known) = self.all.iter_mut().find(|other| is_same(other)) {
            known.is_settled = finding.is_settled;
            return;
        }
        if self.all.len() >= FINDINGS_MAX {
            self.all.pop_front();
        }
        self.all.push_back(finding);
    }

    /// Records the findings whose proposal was lost, or that were made before the upgrade was finalized.
    fn retry(&mut self, ctx: &mut Context) {
        if self.all.is_empty() || ctx.rt.now < self.retry_at {
            return;
        }
        self.retry_at = ctx.rt.now.plus(RETRY_INTERVAL);
        for finding in &mut self.all {
            finding.is_settled = !finding.is_unrecorded(&ctx.meta);
            if !finding.is_settled {
                propose(ctx, finding.segment.range, LossStep::Found, vec![finding.offsets.clone()]);
            }
        }
    }

    /// Ends the losses at offsets that a replica has supplied or verified.
    pub(super) fn on_readable(&mut self, ctx: &mut Context, segment: SegmentId, offsets: Range<Offset>) {
        self.all.retain(|finding| finding.segment != segment || !offsets.contains(&finding.offsets.start));
        let range = segment.range;
        let vnode = ctx.meta.state_for(range.topic);
        // A replica that was never sealed may hold more than its segment.
        let Some(end) = vnode.segment(segment).and_then(|row| row.end()) else { return };
        // The outcome of a transaction is lost for good once the ledger has passed its batches unread.
        let is_restored = |lost: &Range<Offset>| {
            !lost.is_empty()
                && !vnode.ledger(range).is_some_and(|ledger| ledger.aborts.is_unscanned(lost.start))
        };
        let found = vnode.found_losses(range, offsets.start..offsets.end.min(end));
        let restored = Vec::from_iter(found.filter(is_restored).take(OpenGap::LIST_MAX));
        if !restored.is_empty() {
            propose(ctx, range, LossStep::Readable, restored);
        }
    }
}

impl RangeReader {
    pub(super) fn on_losses_changed(&mut self, ctx: &mut Context, topic: TopicId) {
        for (tag, gap) in self.losses.take_held(|held| held.topic == topic) {
            self.answer(ctx, tag, Answer::Loss(Some(gap)));
        }
    }

    pub(super) fn tick_losses(&mut self, ctx: &mut Context) {
        self.losses.retry(ctx);
        let now = ctx.rt.now;
        for (tag, _) in self.losses.take_held(|held| held.until <= now) {
            self.answer(ctx, tag, Answer::Loss(None));
        }
    }
}

fn can_record(ctx: &Context, topic: TopicId) -> bool {
    ctx.serves_topic(topic) && ctx.meta.state_for(topic).version() >= Version::RELEASE_0_7
}

fn propose(ctx: &mut Context, range: RangeId, step: LossStep, offsets: Vec<Range<Offset>>) {
    let topic = range.topic;
    if can_record(ctx, topic) {
        let offsets = offsets.into_iter().map(|offsets| LostOffsets::new(range.seq, offsets)).collect();
        ctx.propose(&Command::ChangeLosses { topic, step, offsets }, Proposal::Ignore);
    }
}

/// Names a segment to `accept-loss`. It covers the revision, so an operator's consent ends with the segment.
pub(crate) fn loss_token(segment: SegmentId) -> u32 {
    crc32fast::hash(&segment.to_bytes())
}

/// Whether an operator has named the segment's token, or the round of its upload.
fn is_given_up(meta: &Catalog, segment: SegmentId) -> bool {
    let topic = segment.range.topic;
    let remote = meta.segment(segment).and_then(|row| row.remote.as_deref());
    has_accepted_token(meta, segment) || remote.is_some_and(|remote| meta.accepts_loss_in(topic, remote))
}

fn has_accepted_token(meta: &Catalog, segment: SegmentId) -> bool {
    meta.stored(segment.range.topic).and_then(|row| row.accepted_losses.token) == Some(loss_token(segment))
}

fn is_accepted(meta: &Catalog, segment: SegmentId, offsets: Range<Offset>) -> bool {
    may_remove_lost(meta, segment, offsets) || is_given_up(meta, segment)
}

/// Whether compaction may remove these lost offsets. Giving up a round is not enough, because it names no records.
pub(crate) fn may_remove_lost(meta: &Catalog, segment: SegmentId, offsets: Range<Offset>) -> bool {
    let range = segment.range;
    meta.state_for(range.topic).is_loss_accepted(range, offsets) || has_accepted_token(meta, segment)
}

/// The topic's losses that the metadata has, and that nobody has accepted in any way.
pub(crate) fn recorded_gaps(meta: &Catalog, topic: TopicId) -> Vec<OpenGap> {
    let vnode = meta.state_for(topic);
    let mut gaps = vnode.open_gaps(meta.cluster(), topic);
    gaps.retain(|OpenGap { lost, .. }| {
        let holder = vnode.segment_at(RangeId { topic, seq: lost.range }, lost.start);
        !holder.is_some_and(|(segment, row)| row.start <= lost.start && is_given_up(meta, segment))
    });
    gaps
}

impl Reader {
    /// For those that read the replicas themselves, and find these offsets intact in none.
    pub(crate) fn record_loss(&mut self, ctx: &mut Context, segment: SegmentId, offsets: Range<Offset>) {
        self.ranges.losses.insert(ctx, Finding { segment, offsets, is_settled: false });
    }

    /// What this node has found lost in `range`, accepted or not.
    pub(crate) fn found_losses(
        &self,
        meta: &Catalog,
        range: RangeId,
    ) -> impl Iterator<Item = (SegmentId, Range<Offset>)> {
        let all = self.ranges.losses.all.iter().map(|finding| (finding.segment, finding.offsets.clone()));
        all.filter(move |(segment, _)| segment.range == range && meta.contains_segment(*segment))
    }

    /// The losses that this node has found, and that the metadata does not have yet.
    pub(crate) fn unrecorded_gaps(&self, meta: &Catalog) -> impl Iterator<Item = (TopicId, OpenGap)> {
        self.ranges.losses.all.iter().filter(move |finding| finding.is_unrecorded(meta)).map(|finding| {
            let range = finding.segment.range;
            let lost = LostOffsets::new(range.seq, finding.offsets.clone());
            (range.topic, OpenGap { lost, is_suspected: false })
        })
    }

    /// All the topic's losses that this node knows of and nobody has accepted, by range and offset.
    pub(crate) fn open_gaps(&self, meta: &Catalog, topic: TopicId) -> Vec<OpenGap> {
        let mut gaps = recorded_gaps(meta, topic);
        gaps.extend(self.unrecorded_gaps(meta).filter(|(id, _)| *id == topic).map(|(_, gap)| gap));
        gaps.shared_sort_by_key(|gap| gap.lost);
        gaps
    }
}
