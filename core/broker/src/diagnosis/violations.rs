//! Counts the segments that break their placement rules, in the background, so that a scrape visits none.

use std::time::Duration;

use types::collections::SortedMap;
use types::{SegmentId, TopicId, VnodeId};

use crate::api::stats::DomainViolations;
use crate::context::Context;
use crate::metadata::{Catalog, placement_rules};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::Timer;

/// The pause after a pass, for each step that it took.
const PAUSE_PER_STEP: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Violations {
    scan: Scan<(VnodeId, SegmentId)>,
    steps: u32,
    counting: Counts,
    counted: Counts,
}

#[derive(Debug, Default)]
struct Counts {
    by_topic: SortedMap<TopicId, usize>,
    in_led_vnodes: usize,
}

impl Violations {
    /// Rules that cannot be met count as at least one.
    pub(crate) fn of_topic(&self, meta: &Catalog, topic: TopicId) -> usize {
        let is_unmet = || !placement_rules::placement_warnings(meta, &meta.config(topic)).is_empty();
        self.counted.by_topic.get(&topic).copied().unwrap_or_else(|| is_unmet().into())
    }

    pub(crate) fn totals(&self, ctx: &Context) -> DomainViolations {
        DomainViolations {
            segments: self.counted.in_led_vnodes,
            vnodes: placement_rules::vnode_violations(&ctx.meta, &ctx.raft),
        }
    }

    /// Starts counting if a rule has appeared.
    pub(super) fn wake(ctx: &mut Context) {
        if placement_rules::has_segment_rules(&ctx.meta)
            && ctx.rt.timers.deadline(Timer::Violations).is_none()
        {
            ctx.rt.after(STEP_PAUSE, Timer::Violations);
        }
    }

    pub(super) fn step(&mut self, ctx: &mut Context) {
        let meta = &ctx.meta;
        let mut budget = ctx.rt.config.scan_batch_max;
        if !placement_rules::has_segment_rules(meta) {
            *self = Self::default();
            return;
        }
        let mut rules = SortedMap::new();
        let segments = |after| meta.segments_after(after, |vnode| !meta.is_partial(vnode));
        let is_finished = self.scan.step(&mut budget, segments, |(vnode, id), segment| {
            let topic = id.range.topic;
            let policy = meta.stored(topic).and_then(|row| row.policy.as_ref());
            let rules = rules.entry(policy).or_insert_with(|| placement_rules::segment_rules(meta, topic));
            let is_violation = !segment.is_evicted()
                && rules.can_be_violated()
                && rules.cost(&segment.replicas).is_violation();
            if is_violation && meta.owner_of(topic) == Some(vnode) {
                *self.counting.by_topic.entry(topic).or_default() += 1;
                self.counting.in_led_vnodes += usize::from(ctx.raft.is_ready_leader(vnode));
            }
            Visit::Cost(1)
        });
        self.steps += 1;
        if !is_finished {
            return ctx.rt.after(STEP_PAUSE, Timer::Violations);
        }
        self.counted = std::mem::take(&mut self.counting);
        let pause = PAUSE_PER_STEP * std::mem::take(&mut self.steps);
        ctx.rt.after(pause.min(PAUSE_MAX), Timer::Violations);
    }
}
