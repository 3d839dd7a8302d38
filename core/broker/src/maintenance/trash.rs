//! Purges trashed topics. The vnode leader does so when their period ends, and any node when it is short of
//! space. The limits on topics, ranges and positions purge nothing: they count the trash, and
//! refuse what would exceed them.

use std::time::Duration;

use metadata::vnode::{Command, TrashStep, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, TopicId};

use crate::api::action::LogEvent;
use crate::api::event::{Volume, VolumeSpace};
use crate::context::Context;
use crate::runtime::InternalEvent;
use crate::runtime::tags::maintenance::{MaintenanceProposal, MaintenanceTimer};

const INTERVAL: Duration = Duration::from_secs(1);
/// Topics that one step purges.
const BATCH_MAX: usize = 256;
/// The trash leaves a twentieth of the log volume free, or this much if that is less.
const HEADROOM_BYTES_MAX: u64 = 10 << 30;
/// How long the replicas of purged topics may take to go, before the volume is judged again.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Trash {
    /// The proposals in flight, with the topic's name and the cause.
    purging: SortedMap<TopicId, (String, &'static str)>,
    /// The bytes that the log volume lacked at its last measurement.
    shortfall: u64,
    /// The writes that had failed for lack of space when a purge last freed some.
    failures_seen: u64,
    /// The deleted topics that may still take up space.
    freeing: SortedSet<TopicId>,
    /// Limits the wait for them, so that a stream of small deletions cannot hide a full volume.
    waiting_since: Option<Instant>,
}

impl Trash {
    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        use InternalEvent as E;
        match *event {
            E::TopicDeleted { topic, .. }
                if ctx.replicas.has_topic(topic) && self.freeing.len() < BATCH_MAX =>
            {
                self.freeing.insert(topic);
            }
            E::Serving
            | E::VnodeLoaded
            | E::OwnershipChanged
            | E::SnapshotInstalled(_)
            | E::TopicTrashed(..)
            | E::TopicCreated(_)
            | E::TopicLoaded(_) => schedule(ctx),
            _ => {}
        }
    }

    pub(crate) fn on_volume_measured(&mut self, volume: Volume, space: VolumeSpace) {
        if volume == Volume::Log {
            self.shortfall =
                (space.total_bytes / 20).min(HEADROOM_BYTES_MAX).saturating_sub(space.free_bytes);
        }
    }

    /// Whether this node has too little space to keep `topic` in the trash.
    pub(crate) fn lacks_room_for(&self, ctx: &Context, topic: TopicId) -> bool {
        let config = &ctx.rt.config;
        // Retention holds a node just below its limit, which the next seal exceeds.
        let is_at_limit = excess_bytes(ctx, config.segment_bytes) > 0 && !ctx.meta.is_tiered(topic);
        let is_short = self.shortfall > 0 || ctx.rt.space.is_log_volume_full || is_at_limit;
        is_short && ctx.meta.state_for(topic).bytes_on(config.node, topic).is_some()
    }

    pub(super) fn step(&mut self, ctx: &mut Context) {
        schedule(ctx);
        if !self.purging.is_empty() || !ctx.rt.is_serving() {
            return;
        }
        let (cause, topics) = self.choose(ctx).unwrap_or_default();
        // A proposal may apply other entries, such as an undelete.
        let rows = topics.into_iter().filter_map(|topic| {
            let row = ctx.meta.stored(topic).filter(|row| row.is_trashed())?;
            Some((topic, row.name.as_str().to_owned(), TrashStep::Purge { undone: row.deletions.undone }))
        });
        for (topic, name, step) in Vec::from_iter(rows) {
            self.purging.insert(topic, (name, cause));
            ctx.propose(&Command::Trash { topic, step }, MaintenanceProposal::Purge(topic));
        }
    }

    pub(super) fn on_proposal(&mut self, ctx: &mut Context, id: TopicId, is_purged: bool) {
        if let Some((topic, cause)) = self.purging.remove(&id).filter(|_| is_purged) {
            ctx.log(LogEvent::TrashPurged { topic, id, cause });
            ctx.rt.timers.set(MaintenanceTimer::Trash, ctx.rt.now);
        }
    }

    /// The first cause that calls for a purge, and its topics.
    fn choose(&mut self, ctx: &Context) -> Option<(&'static str, Vec<TopicId>)> {
        let config = &ctx.rt.config;
        let meta = &ctx.meta;
        let local_bytes = |state: &Vnode, topic| state.bytes_on(config.node, topic).map_or(0, |it| it.max(1));
        let mut found = vec![
            ("volume_full", oldest(ctx, self.missing_space(ctx), local_bytes)),
            ("expired", expired(ctx)),
        ];
        // Migrating topics would count twice.
        if meta.cluster().topology().is_some_and(|it| it.pending.is_none()) {
            // A node with tiered topics exceeds its limit with every seal, until an eviction follows.
            let untiered_bytes =
                |state: &Vnode, topic| if meta.is_tiered(topic) { 0 } else { local_bytes(state, topic) };
            found.push(("node_byte_limit", oldest(ctx, excess_bytes(ctx, 0), untiered_bytes)));
        }
        found.into_iter().find(|(_, topics)| !topics.is_empty())
    }

    /// A measurement or a failed write counts only if no deletion has freed space since.
    fn missing_space(&mut self, ctx: &Context) -> u64 {
        let failures = ctx.replicas.disk_health().failures.enospc;
        if self.freeing.is_empty()
            || ctx.rt.now.since(*self.waiting_since.get_or_insert(ctx.rt.now)) >= REMOVAL_TIMEOUT
        {
            (self.freeing, self.waiting_since) = Default::default();
        } else {
            self.freeing.retain(|topic| ctx.replicas.has_topic(*topic));
            (self.shortfall, self.failures_seen) = (0, failures);
        }
        self.shortfall.max(u64::from(ctx.rt.space.is_log_volume_full && failures > self.failures_seen))
    }
}

/// By how much this node would exceed its byte limit with `added` more bytes.
fn excess_bytes(ctx: &Context, added: u64) -> u64 {
    let config = &ctx.rt.config;
    let own = ctx.meta.vnodes().flat_map(Vnode::node_totals).filter(|(node, ..)| *node == config.node);
    let stored = own.map(|(.., bytes)| bytes).fold(added, u64::saturating_add);
    stored.saturating_sub(config.settings().node_bytes_max.unwrap_or(u64::MAX))
}

fn schedule(ctx: &mut Context) {
    if ctx.meta.vnodes().any(|state| state.trash_counts().0 > 0) {
        ctx.rt.timers.set_earliest(MaintenanceTimer::Trash, ctx.rt.now.plus(INTERVAL));
    }
}

fn expired(ctx: &Context) -> Vec<TopicId> {
    let is_over = |at| ctx.has_period_passed(at, ctx.rt.config.settings().trash_retention);
    let led = ctx.raft.led_groups().map(|vnode| ctx.meta.vnode_state(vnode));
    let over = led.flat_map(|state| state.trash().take_while(|(at, _)| is_over(*at)));
    over.map(|(_, topic)| topic).take(BATCH_MAX).collect()
}

/// The oldest trashed topics that together gain `needed`. Those that gain nothing stay.
fn oldest(ctx: &Context, mut needed: u64, gain: impl Fn(&Vnode, TopicId) -> u64) -> Vec<TopicId> {
    let mut useful = SortedMap::new();
    for vnode in ctx.meta.all_vnodes() {
        if needed > 0 && ctx.meta.is_loaded(vnode) && !ctx.raft.lacks_quorum(vnode) {
            let state = ctx.meta.vnode_state(vnode);
            let gains = state.trash().map(|key| (key, gain(state, key.1)));
            useful.extend(gains.filter(|(_, gain)| *gain > 0).take(BATCH_MAX));
        }
    }
    let chosen = useful.into_iter().take(BATCH_MAX).map_while(|((_, topic), gain)| {
        let is_needed = needed > 0;
        needed = needed.saturating_sub(gain);
        is_needed.then_some(topic)
    });
    chosen.collect()
}
