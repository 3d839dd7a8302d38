//! Looking through the tables for what has to be done.
//!
//! Owns which segments are ended, and what a pass begins with. That takes time in proportion to the active segments; the
//! sealed ones are `walk`'s.

use std::ops::Bound;

use metadata::vnode::Segment;
use storage::store;
use types::{Instant, NodeId, RangeId, SegmentId};

use super::{AWAY_AFTER, NEVER_SEEN_AFTER, What};
use crate::action::Cause;
use crate::copies::CopyAnswer;
use crate::ending::{Ending, Step};
use crate::node::Node;
use crate::segments::{Range, State};

/// Segments that were whole and are looked at again, and copies taken out of service, in one pass.
const AGAIN_MAX: usize = 256;

impl Node {
    /// Whether the leader of the segment's vnode is this node, and knows everything about it.
    pub(super) fn leads_segment(&self, segment: SegmentId) -> bool {
        let meta = &self.core.meta;
        meta.home(segment.range.topic).and_then(|vnode| meta.group(vnode)).is_some_and(raft::Group::is_ready)
    }

    /// Ends the segments whose primary is gone.
    pub(super) fn end_lost(&mut self) {
        let (meta, mut lost) = (&self.core.meta, Vec::new());
        let is_lost = |segment: &Segment| segment.replicas.first().is_some_and(|node| self.is_lost(*node));
        for vnode in meta.led_groups() {
            let active = meta.tables_of(vnode).active_segments();
            let ids = active.filter(|(_, segment)| is_lost(segment)).map(|(id, _)| id);
            // While a topic moves it may be in two.
            lost.extend(ids.filter(|id| meta.home(id.range.topic) == Some(vnode)));
        }
        for segment in lost {
            self.seal_segment(segment, Cause::Lost);
        }
    }

    /// Whether a primary on that node can be counted on no more.
    fn is_lost(&self, node: NodeId) -> bool {
        if self.core.liveness.is_up(node) {
            return false;
        }
        let now = self.core.now;
        let long = |since: Option<Instant>, pause| since.is_some_and(|since| now.since(since) >= pause);
        let healing = &self.healing;
        match healing.parted.get(&node) {
            Some(since) => long(Some(*since), AWAY_AFTER),
            None => long(healing.began, NEVER_SEEN_AFTER),
        }
    }

    /// Begins a pass.
    pub(super) fn heal(&mut self) {
        if !self.has_others() {
            return;
        }
        self.end_lost();
        self.drain_leaving();
        self.latch_damaged();
        self.end_latched();
        self.forget_unled();
        if self.healing.walk.is_none() {
            self.look_again();
            self.begin_walk();
        }
    }

    /// What was found of segments counts only while their vnode is led here.
    fn forget_unled(&mut self) {
        let (meta, healing) = (&self.core.meta, &mut self.healing);
        let is_led = |segment: &SegmentId| {
            meta.home(segment.range.topic)
                .and_then(|vnode| meta.group(vnode))
                .is_some_and(raft::Group::is_ready)
        };
        // They are many: looked through only when vnodes have changed their leader, or topics their vnode.
        let ring = meta.cluster().topology().filter(|ring| ring.pending.is_none());
        let led = ring.map(|ring| (ring.version, meta.led_groups().collect()));
        if led.is_none() || led != healing.led {
            healing.settled.retain(is_led);
        }
        healing.led = led;
        healing.short.retain(|segment, _| is_led(segment) && meta.lists(*segment));
    }

    /// Some of the segments that were whole are looked at again, so that each is before long.
    fn look_again(&mut self) {
        let healing = &mut self.healing;
        let from = healing.looked.map_or(Bound::Unbounded, Bound::Excluded);
        let next: Vec<SegmentId> =
            healing.settled.range((from, Bound::Unbounded)).take(AGAIN_MAX).copied().collect();
        healing.looked = next.last().copied().filter(|_| next.len() == AGAIN_MAX);
        for segment in &next {
            healing.settled.remove(segment);
        }
    }

    /// Copies here whose damage was found while they were read through go out of service, so that whoever looks after
    /// their segments sees it. Where nobody else has one, what is left of it stays as it is.
    fn latch_damaged(&mut self) {
        let has_others = |segment: &SegmentId| {
            let listed = self.core.meta.of(segment.range.topic).segment(*segment);
            listed.is_some_and(|listed| !listed.is_active() && listed.replicas.len() > 1)
        };
        let damaged = self.scrub.damaged().map(|(segment, _)| segment).filter(has_others);
        for segment in damaged.take(AGAIN_MAX).collect::<Vec<_>>() {
            self.latch_copy(self.core.config.node, segment);
        }
    }

    /// Open segments whose primary's copy, here, is out of service are ended from the others, also while no record comes
    /// that would fail.
    fn end_latched(&mut self) {
        let is_latched = |segment| match self.core.copy(segment) {
            Some(store::Status::Here(extent)) => matches!(extent.state, store::State::Latched(_)),
            Some(_) | None => false,
        };
        let is_due = |(_, range): &(&RangeId, &Range)| {
            range.crew.is_some() && matches!(&range.state, State::Open(open) if is_latched(open.segment))
        };
        for id in self.ranges.iter().filter(is_due).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.abandon(id);
        }
    }

    /// Takes a copy that was found damaged out of service; it is made anew from the others then.
    pub(crate) fn latch_copy(&mut self, holder: NodeId, segment: SegmentId) {
        let request = store::Request::Latch { segment, reason: store::FailReason::Other };
        self.heal_ask(holder, What::Latch { segment }, true, request);
    }

    /// That it is damaged is known to the copy from now on.
    pub(super) fn damage_latched(&mut self, segment: SegmentId, answer: &CopyAnswer) {
        if matches!(answer, CopyAnswer::Store(store::Reply::Latched)) {
            self.scrub.forget(segment);
        }
    }

    fn roll(&mut self, id: RangeId, cause: Cause) {
        if let Some(Range { state: State::Open(_), .. }) = self.ranges.get(&id) {
            self.drain(id, cause);
            self.drained(id);
        } else if let Some(Range { state: State::Unmade { segment, base, .. }, .. }) = self.ranges.get(&id) {
            self.end(id, Ending::new(*segment, *base, cause, Step::Fencing));
        }
    }

    /// Ends the segments whose primary is here when one of their nodes is to be emptied: the next one lies elsewhere.
    fn drain_leaving(&mut self) {
        let own = self.core.config.node;
        let living = self.living();
        // Whoever is not listed yet does not leave.
        if self.core.meta.cluster().node(own).is_none() && !self.core.is_on_its_way_out() {
            return;
        }
        let leaves = |id: SegmentId, segment: &Segment| {
            // What is prepared behind it is forgotten only when it ends, and no more may ever come.
            let next = self
                .core
                .meta
                .of(id.range.topic)
                .prepared_segment(id.range)
                .map_or(&[][..], |(_, next)| next);
            segment.is_active()
                && segment.replicas.first() == Some(&own)
                && segment.replicas.iter().chain(next).any(|node| !living.belonging.contains(node))
        };
        let active =
            self.ranges.keys().filter_map(|range| self.core.meta.of(range.topic).active_segment(*range));
        let leaving: Vec<SegmentId> =
            active.filter(|(id, listed)| leaves(*id, listed)).map(|(id, _)| id).collect();
        for segment in leaving {
            self.roll(segment.range, Cause::Moved);
        }
    }
}
