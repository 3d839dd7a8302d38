//! Keeps the topics that groups subscribe to loaded, and notices when their partitions change.
//!
//! The scan is periodic, because a topic stays loaded only while something asks for it. Events only bring the
//! next scan forward, so a change that arrives in a snapshot is noticed too.

use std::time::Duration;

use peer::message::follow::TopicKey;
use types::collections::{SortedMap, SortedSet};
use types::{GroupName, TopicId, TopicName};

use super::roster::Roster;
use crate::context::Context;
use crate::runtime::scan::{STEP_PAUSE, Scan};
use crate::runtime::tags::kafka_groups::KafkaGroupsTimer;

const INTERVAL: Duration = Duration::from_secs(1);
/// Lets a burst of events share one scan.
const EVENT_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Watches {
    topics: SortedMap<TopicName, Watch>,
    scan: Scan<TopicName>,
}

#[derive(Debug, Default)]
struct Watch {
    groups: SortedSet<GroupName>,
    /// `None` until the name is loaded, and `Some(None)` if no topic has it.
    seen: Option<Option<Shape>>,
    /// Whether some of the groups have yet to learn of `seen`.
    has_changed: bool,
}

impl Watch {
    fn refresh(&mut self, ctx: &mut Context, name: &TopicName) {
        let is_new = look_up(ctx, name).is_some_and(|shape| self.seen.replace(shape) != Some(shape));
        self.has_changed |= is_new && !self.groups.is_empty();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) id: TopicId,
    pub(super) partitions: u32,
    /// Whether a new partition takes over keys of an existing one.
    pub(super) is_elastic: bool,
    /// The partition whose keys the newest one has taken over, if the topic has split.
    pub(super) last_split: u32,
}

impl Watches {
    /// The last known shape of a watched topic.
    pub(super) fn get(&self, name: &TopicName) -> Option<Shape> {
        self.topics.get(name)?.seen?
    }

    /// The groups that subscribe to the topic.
    pub(super) fn groups_of(&self, name: &TopicName) -> impl Iterator<Item = &GroupName> + use<'_> {
        self.topics.get(name).into_iter().flat_map(|watch| watch.groups.iter())
    }

    /// Whether `None` from [`Self::get`] means that there is no such topic.
    pub(super) fn is_known(&self, name: &TopicName) -> bool {
        self.topics.get(name).is_some_and(|watch| watch.seen.is_some())
    }

    /// Catches up with a group's subscriptions. Returns whether it has a new one.
    pub(super) fn follow(&mut self, ctx: &mut Context, group: &GroupName, roster: &mut Roster) -> bool {
        let mut has_new = false;
        for name in roster.take_touched() {
            if roster.has_topic(&name) {
                let watch = self.topics.entry(name.clone()).or_default();
                // A group that joins after a split must not pass for one that ran across it.
                watch.refresh(ctx, &name);
                has_new |= watch.groups.insert(group.clone());
            } else {
                self.unwatch(group, &name);
            }
        }
        if has_new {
            self.check_soon(ctx);
        }
        has_new
    }

    /// Makes the next scan return the topic's groups.
    pub(super) fn mark_changed(&mut self, name: &TopicName) {
        if let Some(watch) = self.topics.get_mut(name) {
            watch.has_changed = true;
        }
    }

    pub(super) fn forget(&mut self, group: &GroupName, roster: &Roster) {
        roster.topics().for_each(|name| self.unwatch(group, name));
    }

    fn unwatch(&mut self, group: &GroupName, name: &TopicName) {
        if self.topics.get_mut(name).is_some_and(|it| it.groups.remove(group) && it.groups.is_empty()) {
            self.topics.remove(name);
        }
    }

    pub(super) fn check_soon(&self, ctx: &mut Context) {
        self.check_within(ctx, EVENT_DELAY);
    }

    fn check_within(&self, ctx: &mut Context, delay: Duration) {
        if !self.topics.is_empty() {
            ctx.rt.timers.set_earliest(KafkaGroupsTimer::Watch, ctx.rt.now.plus(delay));
        }
    }

    /// Runs one step of the scan. Returns the groups whose topics have changed.
    pub(super) fn check(&mut self, ctx: &mut Context) -> SortedSet<GroupName> {
        let (names, is_finished) = self.scan.next_keys(ctx.rt.config.scan_batch_max, |bounds| {
            self.topics.range(bounds).map(|(name, _)| name.clone())
        });
        let mut affected = SortedSet::new();
        for name in names {
            let watch = self.topics.get_mut(&name).expect("listed above");
            watch.refresh(ctx, &name);
            if std::mem::take(&mut watch.has_changed) {
                affected.extend(watch.groups.iter().cloned());
            }
        }
        self.check_within(ctx, if is_finished { INTERVAL } else { STEP_PAUSE });
        affected
    }

    #[cfg(test)]
    pub(super) fn set(&mut self, name: TopicName, shape: Option<Shape>) {
        self.topics.insert(name, Watch { seen: Some(shape), ..Watch::default() });
    }
}

/// Also starts to load the topic, or postpones its eviction.
fn look_up(ctx: &mut Context, name: &TopicName) -> Option<Option<Shape>> {
    if ctx.follower.tracks_interest() {
        ctx.follower.load(&mut ctx.rt, &ctx.meta, &ctx.raft, &TopicKey::Name(name.clone()), None);
    }
    ctx.meta.is_name_loaded(name).then(|| {
        let topic = ctx.meta.resolve_for_kafka(name).ok()?;
        let partitions = topic.partition_count() as u32;
        let both_halves =
            topic.partition(partitions.saturating_sub(1)).and_then(|newest| newest.span.parent());
        let lower_half = both_halves.and_then(|span| topic.partitions_in(span).next());
        let last_split = lower_half.map_or(0, |partition| partition.number);
        Some(Shape { id: topic.id(), partitions, is_elastic: !topic.is_fixed(), last_split })
    })
}
