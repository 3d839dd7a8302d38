//! Rewrites shared uploads without their deleted segments, so that the sweep can delete the originals.
//!
//! Retention takes one segment of an upload after another, and a rewrite for each would copy the rest many times. A
//! vnode's leader therefore looks for remainders only when it takes over, and twice in each `erasure.rewrite.ms`.
//!
//! The new name contains the family of the original, which a manifest must name. Every sweep keeps a rewrite as long as
//! its original, so a take-over cannot delete it before its own first manifest.

use std::time::Duration;

use archive::upload::{self, Writer};
use archive::{Result, object};
use metadata::vnode::{AttachRemote, Command, Remote, RemoteChange, Sharing, UploadName, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, RangeId, SegmentSeq, VnodeId, WallTime};

use super::ownership::failure;
use super::store::JobStore;
use super::{Env, JobContext, copy, scan};
use crate::api::action::LogEvent;
use crate::api::tier::TierLog;
use crate::context::Context;
use crate::runtime::scan::STEP_PAUSE;

/// The longest pause after a failure, in scan intervals.
const BACKOFF_SCANS_MAX: u32 = 60;
/// After each failure, a rewrite is named one round further ahead, because it may have been too slow.
const ROUNDS_AHEAD_MAX: u32 = 64;

/// The ranges that had remainders at the last look, each with its failed attempts.
type Pending = SortedMap<RangeId, u32>;

struct Rewrite {
    location: String,
    epoch: u64,
    name: UploadName,
    segments: Vec<Survivor>,
}

/// A segment that still uses the upload.
struct Survivor {
    seq: SegmentSeq,
    opened_at: WallTime,
    remote: Remote,
}

/// Half of the period, which leaves the other half for the work and its retries.
pub(super) fn rewrite_interval(ctx: &Context) -> Duration {
    ctx.rt.config.settings().erase_rewrite / 2
}

pub(super) async fn run(job: JobContext) {
    let scan_interval = job.with(|ctx| ctx.rt.config.tier.scan_interval).await;
    let mut looked_at = SortedMap::new();
    let mut pending = Pending::new();
    loop {
        job.sleep(scan_interval).await;
        for range in find_due(&job, &mut looked_at).await {
            pending.entry(range).or_default();
        }
        work_off(&job, &mut pending).await;
        let failing = pending.values().filter(|failures| **failures > 0).count() as u64;
        job.with(move |ctx| ctx.rt.tier_stats.unerased_ranges = failing).await;
        if let Some(failures @ 1..) = pending.values().copied().max() {
            job.back_off(failures, scan_interval.saturating_mul(BACKOFF_SCANS_MAX)).await;
        }
    }
}

async fn find_due(job: &JobContext, looked_at: &mut SortedMap<VnodeId, Instant>) -> Vec<RangeId> {
    let now = job.with(|ctx| ctx.rt.now).await;
    let interval = job.with(|ctx| rewrite_interval(ctx)).await;
    let states = job.with(|ctx| scan::led_states(ctx)).await;
    let led = SortedSet::from_iter(states.iter().map(|(vnode, _)| *vnode));
    looked_at.retain(|vnode, at| led.contains(vnode) && now.since(*at) < interval);
    let mut due = Vec::new();
    for (vnode, state) in states {
        if !looked_at.contains_key(&vnode) {
            due.extend(job.compute(move || ranges_with_remainders(&state)).await);
            looked_at.insert(vnode, now);
        }
    }
    due
}

fn ranges_with_remainders(state: &Vnode) -> Vec<RangeId> {
    let ranges = state.topic_ids().flat_map(|topic| state.ranges_of(topic)).map(|(range, _)| range);
    ranges.filter(|range| !state.remainders(*range).is_empty()).collect()
}

/// A damaged upload holds up no other.
async fn work_off(job: &JobContext, pending: &mut Pending) {
    for (range, failures) in pending.clone() {
        job.sleep(STEP_PAUSE).await;
        let mut last_error = None;
        for rewrite in job.with_env(move |env| plan(env, range, failures)).await.unwrap_or_default() {
            if let Err(error) = rewrite.run(job, range).await {
                last_error = Some(error);
            }
        }
        if !job.with(move |ctx| has_work(ctx, range)).await {
            pending.remove(&range);
        } else if let Some(error) = last_error {
            let failures = failures.saturating_add(1);
            pending.insert(range, failures);
            if failures > 1 && failures.is_power_of_two() {
                job.with(move |ctx| {
                    ctx.log(LogEvent::Tier(TierLog::RewriteFailed { range, error: error.detail }))
                })
                .await;
            }
        }
    }
}

/// A recall gives up all of the topic's uploads.
fn has_work(ctx: &Context, range: RangeId) -> bool {
    ctx.raft.topic_leadership(&ctx.meta, range.topic).is_some()
        && !ctx.meta.is_recalled(range.topic)
        && !ctx.meta.state_for(range.topic).remainders(range).is_empty()
}

/// The rewrites that can start now. A manifest must name the original: see [`upload::is_kept`].
fn plan(Env { ctx, state, .. }: &mut Env<'_>, range: RangeId, failures: u32) -> Option<Vec<Rewrite>> {
    let owner = ctx.meta.owner_of(range.topic).filter(|_| has_work(ctx, range))?;
    let vnode = ctx.meta.vnode_state(owner);
    let tier = ctx.meta.cluster().tier();
    let location = tier.upload_location(vnode.round())?.as_str();
    let round = vnode.round().saturating_add(failures.min(ROUNDS_AHEAD_MAX).into());
    let mut rewrites = Vec::new();
    for remainder in vnode.remainders(range) {
        let mut segments = Vec::new();
        let mut is_exported = true;
        for (id, row) in &remainder.rows {
            let remote = *row.remote.as_deref()?;
            is_exported &= state.rounds.is_exported(&ctx.meta, owner, *id, &remote);
            segments.push(Survivor { seq: id.seq, opened_at: row.opened_at, remote });
        }
        if is_exported && remainder.folded_successor().is_none() {
            let name = upload::rewrite_of(segments[0].remote.upload, ctx.rt.random() as u64, round);
            rewrites.push(Rewrite { location: location.to_owned(), epoch: tier.epoch, name, segments });
        }
    }
    Some(rewrites)
}

impl Rewrite {
    async fn run(self, job: &JobContext, range: RangeId) -> Result<()> {
        let Self { location, epoch, name, segments } = self;
        let store = job.store(location);
        let mut writer = copy::named_writer(job, &store, name).await;
        let mut remotes = Vec::new();
        for segment in &segments {
            remotes.push(segment.copy(&store, &mut writer).await?);
        }
        writer.finish().await?;
        Sharing::mark(&mut remotes);

        let mut rows = SortedMap::new();
        for (segment, remote) in segments.iter().zip(remotes) {
            rows.insert(segment.seq, RemoteChange { expected: Some(segment.remote), remote: Some(remote) });
        }
        let round = job.with(move |ctx| {
            let tier = ctx.meta.cluster().tier();
            let round = ctx.meta.state_for(range.topic).round();
            (tier.epoch == epoch && tier.upload_location(round).is_some()).then_some(round)
        });
        let round = round.await.ok_or_else(|| failure("the location has changed"))?;
        let attached = job.propose(Command::AttachRemote(AttachRemote { round, range, rows })).await;
        attached.map(drop).map_err(|_| failure("the vnode did not accept the upload"))
    }
}

impl Survivor {
    /// Reads the original, because the segment may have no replicas.
    async fn copy(&self, store: &JobStore, writer: &mut Writer<'_, JobStore>) -> Result<Remote> {
        let original = &self.remote;
        let index = upload::read_index(store, original).await?;
        writer.begin(original.seed, self.opened_at, index.start);
        for block in &index.blocks {
            writer.skip_to(block.start);
            writer.push(upload::read_block(store, original, block, original.seed).await?).await?;
        }
        writer.skip_to(index.end);
        let piece = writer.end().await?;
        if piece.bytes != index.byte_size() {
            return Err(object::corrupt(&format!("segment {}", original.seed), "differs from its index"));
        }
        Ok(piece.remote)
    }
}
