//! Derives uploads, evictions and detachments from the rows of the vnodes that this node leads.
//!
//! A scan walks a clone of each state in small steps. What it finds may be stale, so every command is a
//! compare-and-set. It never waits for the location, or for the work that it has started.

use std::rc::Rc;
use std::time::Duration;

use metadata::vnode::{RangeState, Segment, Vnode};
use types::collections::SortedMap;
use types::{RangeId, SegmentId, TopicId, VnodeId, WallTime};

use super::evict::{self, Excess};
use super::pacer::Pacer;
use super::{JobContext, detach, scrub, upload};
use crate::api::action::LogEvent;
use crate::api::tier::{TierConfig, TierLog};
use crate::context::Context;
use crate::metadata::CLUSTER;
use crate::runtime::scan::STEP_PAUSE;

/// Items of each kind that one scan keeps. The next one finds the rest.
const FOUND_MAX: usize = 1024;
const SHARING_SEGMENTS_MAX: usize = 128;
/// After this many failures, a segment no longer holds back its neighbours.
const SHARED_FAILURES_MAX: u32 = 3;
/// How long the frames that native producers may retry stay on a node that is short of room.
const PRODUCER_STATE_AGE_MIN: Duration = Duration::from_secs(300);

pub(super) type Row = (SegmentId, Segment);
type SealOrder = (Option<WallTime>, SegmentId);
/// By number of failures first, so that the uploads which keep failing block no others.
pub(super) type UploadOrder = (u32, SealOrder);

/// What applies to one topic.
struct Rules {
    is_tiered: bool,
    is_recalled: bool,
    local_age: Duration,
    local_bytes: u64,
    first_round: u64,
    now: WallTime,
}

impl Rules {
    fn of(ctx: &Context, topic: TopicId) -> Option<Self> {
        let config = ctx.meta.config_of(ctx.meta.stored(topic)?);
        Some(Self {
            is_tiered: config.tier.value,
            is_recalled: ctx.meta.is_recalled(topic),
            local_age: config.local_age_ms_max.value.map_or(Duration::MAX, Duration::from_millis),
            local_bytes: config.local_bytes_min.value.unwrap_or(u64::MAX),
            first_round: ctx.meta.cluster().tier().first_round,
            now: ctx.rt.wall,
        })
    }

    /// A segment that a wrong clock dated far ahead must not stay local until then.
    fn age(&self, row: &Segment) -> Duration {
        Duration::from_millis(row.sealed_at().map_or(0, |at| at.0.abs_diff(self.now.0)))
    }

    /// An earlier owner of the location may have deleted the uploads from before the first round.
    fn needs_upload(&self, row: &Segment) -> bool {
        self.is_tiered
            && row.next_start() > Some(row.start)
            && row.remote.as_ref().is_none_or(|it| it.upload.round < self.first_round)
    }
}

#[derive(Default)]
struct Scan {
    config: TierConfig,
    step_items: usize,
    visited: usize,
    excess: Excess,
    failures: SortedMap<SegmentId, u32>,
    damaged: scrub::Damaged,
    uploads: SortedMap<UploadOrder, Vec<SegmentId>>,
    backlog_bytes: u64,
    untiered_topics: u64,
    /// The flag marks those that are within their topic's local limits.
    evictions: SortedMap<(bool, SealOrder), Row>,
    detachments: SortedMap<SegmentId, Segment>,
    /// The size of the largest segment that awaits its recall.
    recall_bytes_max: u64,
}

pub(super) fn led_states(ctx: &Context) -> Vec<(VnodeId, Vnode)> {
    let led = ctx.raft.led_groups().filter(|it| *it != CLUSTER && ctx.raft.is_ready_leader(*it));
    let led = led.filter(|_| ctx.meta.cluster().tier().location().is_some());
    led.map(|vnode| (vnode, ctx.meta.vnode_state(vnode).clone())).collect()
}

pub(super) async fn run(job: JobContext) {
    let evicting = Rc::new(());
    let detaching = Rc::new(());
    let mut was_recall_paused = false;
    let mut pacer = Pacer::default();
    loop {
        let Some(scan) = Scan::complete(&job, &mut pacer).await else {
            job.sleep(job.with(|ctx| ctx.rt.config.tier.scan_interval).await).await;
            continue;
        };
        let Scan { excess, backlog_bytes, untiered_topics, recall_bytes_max, evictions, detachments, .. } =
            scan;
        let report = job.with(move |ctx| {
            (ctx.rt.tier_stats.backlog_bytes, ctx.rt.tier_stats.untiered_topics) =
                (backlog_bytes, untiered_topics);
            let is_recall_paused = recall_bytes_max > ctx.rt.space.recall.room;
            if is_recall_paused && !was_recall_paused {
                ctx.log(LogEvent::Tier(TierLog::RecallPaused));
            }
            is_recall_paused
        });
        was_recall_paused = report.await;
        upload::start(&job, scan.uploads).await;
        let evictions = evictions.into_iter().map(|((is_early, _), row)| (is_early, row)).collect();
        spawn_unless_running(&job, &evicting, evict::evict(job.clone(), evictions, excess));
        spawn_unless_running(&job, &detaching, detach::detach_all(job.clone(), detachments));
        job.sleep(scan.config.scan_interval).await;
    }
}

fn spawn_unless_running(job: &JobContext, token: &Rc<()>, work: impl Future<Output = ()> + 'static) {
    if Rc::strong_count(token) == 1 {
        let token = Rc::clone(token);
        job.spawn(|_| async move {
            work.await;
            drop(token);
        });
    }
}

fn keep_lowest<K: Ord, T>(found: &mut SortedMap<K, T>, key: K, item: T) {
    found.insert(key, item);
    if found.len() > FOUND_MAX {
        found.pop_last();
    }
}

impl Scan {
    /// `None` if no scan is due.
    async fn complete(job: &JobContext, pacer: &mut Pacer) -> Option<Self> {
        // Asked before the states are cloned, or the pacer would take a change as seen that this scan cannot see.
        let is_due = pacer.is_due(job).await;
        let (states, mut scan) = job
            .with_env(|env| {
                let meta = &env.ctx.meta;
                let config = &env.ctx.rt.config;
                env.state
                    .uploads
                    .failures
                    .retain(|id, _| meta.segment(*id).is_some_and(|it| !it.is_evicted()));
                env.state.damaged.retain(|id, remote| {
                    meta.segment(*id).is_some_and(|it| it.remote.as_deref() == Some(&*remote))
                });
                let failures = env.state.uploads.failures.clone();
                let damaged = env.state.damaged.clone();
                (
                    led_states(env.ctx),
                    Self {
                        config: config.tier,
                        step_items: config.scan_batch_max,
                        failures,
                        damaged,
                        ..Self::default()
                    },
                )
            })
            .await;
        if !states.is_empty() {
            scan.excess = evict::measure(job).await;
        }
        if !is_due && scan.excess.is_empty() && scan.damaged.is_empty() {
            return None;
        }
        for (_, state) in &states {
            for topic in state.topic_ids() {
                scan.pace(job).await;
                let Some(rules) = job.with(move |ctx| Rules::of(ctx, topic)).await else { continue };
                let is_listed = state.resolve(topic).is_ok_and(|it| !it.name.is_internal());
                scan.untiered_topics += u64::from(is_listed && !rules.is_tiered);
                let has_uploads = state.tier_totals(topic).remote_rows > 0;
                let may_have_work = has_uploads || rules.is_tiered && state.has_sealed_segments(topic);
                for (range, _) in state.ranges_of(topic).take_while(|_| may_have_work) {
                    scan.visit_range(job, state, range, &rules).await;
                }
            }
        }
        pacer.pace.count(scan.visited);
        if scan.has_work() {
            pacer.pace.wake();
        }
        Some(scan)
    }

    fn has_work(&self) -> bool {
        !self.uploads.is_empty()
            || !self.evictions.is_empty()
            || !self.detachments.is_empty()
            || self.recall_bytes_max > 0
    }

    async fn pace(&mut self, job: &JobContext) {
        self.visited += 1;
        if self.visited.is_multiple_of(self.step_items) {
            job.sleep(STEP_PAUSE).await;
        }
    }

    async fn visit_range(&mut self, job: &JobContext, state: &Vnode, range: RangeId, rules: &Rules) {
        self.pace(job).await;
        let config = self.config;
        let mut later_bytes = state.range_tier_totals(range).local_bytes;
        let is_retired = state.range(range).is_some_and(|it| it.state != RangeState::Active);
        let mut sharing = Vec::new();
        let mut sharing_bytes = 0_u64;
        let mut is_due = false;
        for (id, row) in state.segments_of(range) {
            self.pace(job).await;
            if rules.is_recalled && row.is_evicted() && !row.is_folded() {
                self.recall_bytes_max = self.recall_bytes_max.max(row.sealed_bytes());
            }
            // Only adjacent segments share an upload, so no more will join the small ones before this one.
            if row.is_evicted() || row.remote.is_some() && !rules.needs_upload(row) {
                self.add_upload(&std::mem::take(&mut sharing));
                sharing_bytes = 0;
                is_due = false;
            }
            if row.is_active() || row.is_evicted() {
                continue;
            }
            let age = rules.age(row);
            let lacks_room = row.replicas.iter().any(|node| self.excess.contains_key(node));
            later_bytes = later_bytes.saturating_sub(row.sealed_bytes());
            // The size of the active segment is not known here, so it counts as one byte.
            let exceeds_limits = age >= rules.local_age || later_bytes.saturating_add(1) >= rules.local_bytes;
            if !rules.needs_upload(row) {
                let state_age = config.producer_state_age.min(if lacks_room {
                    PRODUCER_STATE_AGE_MIN
                } else {
                    Duration::MAX
                });
                let has_producer_state = later_bytes < config.producer_state_bytes && age < state_age;
                let awaits_ledger = state.ledger(range).is_some_and(|it| Some(it.through) < row.next_start());
                if row.remote.is_some() && (rules.is_recalled || self.damaged.contains_key(&id)) {
                    keep_lowest(&mut self.detachments, id, row.clone());
                } else if row.is_uploaded()
                    // With tiering off, an older upload is never replaced, and would crowd out the other candidates.
                    && row.remote.as_ref().is_some_and(|it| it.upload.round >= rules.first_round)
                    && (exceeds_limits || lacks_room)
                    && !has_producer_state
                    && !awaits_ledger
                    && !row.end().is_some_and(|end| state.awaits_producers(range, end))
                {
                    keep_lowest(
                        &mut self.evictions,
                        (!exceeds_limits, (row.sealed_at(), id)),
                        (id, row.clone()),
                    );
                }
            } else if self.failures.get(&id) >= Some(&SHARED_FAILURES_MAX) {
                self.add_upload(&[(id, row)]);
            } else {
                sharing.push((id, row));
                sharing_bytes = sharing_bytes.saturating_add(row.sealed_bytes());
                is_due |= is_retired
                    || exceeds_limits
                    || lacks_room
                    || age >= config.small_age
                    || row.remote.is_some();
                if sharing_bytes >= config.small_bytes || sharing.len() == SHARING_SEGMENTS_MAX {
                    self.add_upload(&std::mem::take(&mut sharing));
                    (sharing_bytes, is_due) = (0, false);
                }
            }
        }
        if is_due {
            self.add_upload(&sharing);
        }
    }

    fn add_upload(&mut self, rows: &[(SegmentId, &Segment)]) {
        let Some(&(first, oldest)) = rows.first() else { return };
        self.backlog_bytes =
            rows.iter().map(|(_, row)| row.sealed_bytes()).fold(self.backlog_bytes, u64::saturating_add);
        // A backup ends before its oldest missing segment, so a few timeouts must not put that behind a long backlog.
        let setbacks = self.failures.get(&first).copied().unwrap_or(0) / SHARED_FAILURES_MAX;
        let key = (setbacks, (oldest.sealed_at(), first));
        keep_lowest(&mut self.uploads, key, rows.iter().map(|(id, _)| *id).collect());
    }
}
