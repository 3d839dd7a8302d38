//! Folds and unfolds the rows of the vnodes that this node leads. `metadata::vnode` decides which.

use archive::{ErrorKind, StoreError, list, object, upload};
use metadata::vnode::{Command, CompactionStep, Fold, Remote, Segment, Span, UploadName, Vnode};
use types::{RangeId, SegmentId, VnodeId};

use super::ownership::intact;
use super::pacer::Pacer;
use super::{Env, JobContext};
use crate::api::action::LogEvent;
use crate::api::tier::TierLog;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::pace::Pace;
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};

/// The longest pause after a failure, in scan intervals.
const BACKOFF_SCANS_MAX: u32 = 12;

enum Work {
    Fold(UploadName, list::List),
    Unfold(SegmentId, Remote),
}

pub(super) async fn run(job: JobContext) {
    let interval = job.with(|ctx| ctx.rt.config.tier.scan_interval).await;
    let mut failures = 0_u32;
    let mut pacer = Pacer::default();
    loop {
        job.sleep(interval).await;
        if !pacer.is_due(&job).await {
            continue;
        }
        let Some((range, error)) = pass(&job, &mut pacer.pace).await else {
            failures = 0;
            continue;
        };
        failures = failures.saturating_add(1);
        if failures.is_power_of_two() {
            job.with(move |ctx| ctx.log(LogEvent::Tier(TierLog::FoldFailed { range, error: error.detail })))
                .await;
        }
        job.back_off(failures, interval.saturating_mul(BACKOFF_SCANS_MAX)).await;
    }
}

/// Returns the last failure. A damaged list holds up only its own range.
async fn pass(job: &JobContext, pace: &mut Pace) -> Option<(RangeId, StoreError)> {
    let mut next = Some(Scan::default());
    let mut failure = None;
    while let Some(scan) = next {
        let Candidates { ranges, cost, rest } = job.with(|ctx| candidates(ctx, scan)).await;
        next = rest;
        pace.count(cost);
        for range in ranges {
            match settle(job, range, pace).await {
                Err(error) if error.kind == ErrorKind::Unavailable => return Some((range, error)),
                Err(error) => failure = Some((range, error)),
                Ok(()) => {}
            }
        }
        job.sleep(STEP_PAUSE).await;
    }
    failure
}

type RangeScan = Scan<(VnodeId, RangeId)>;

/// What one step of a pass has found.
struct Candidates {
    ranges: Vec<RangeId>,
    cost: usize,
    rest: Option<RangeScan>,
}

fn candidates(ctx: &Context, mut scan: RangeScan) -> Candidates {
    let mut budget = ctx.rt.config.scan_batch_max;
    let mut found = Vec::new();
    let has_uploads = |state: &Vnode, topic| state.tier_totals(topic).remote_rows > 0;
    let ranges = |after| ctx.raft.wanted_ranges_after(&ctx.meta, after, has_uploads);
    let is_finished = scan.step(&mut budget, ranges, |(vnode, range), _| {
        let rows = ctx.meta.vnode_state(vnode).range_tier_totals(range).remote_rows;
        found.extend((rows > 0).then_some(range));
        Visit::Cost(1 + rows)
    });
    Candidates {
        ranges: found,
        cost: ctx.rt.config.scan_batch_max - budget,
        rest: (!is_finished).then_some(scan),
    }
}

async fn settle(job: &JobContext, range: RangeId, pace: &mut Pace) -> Result<(), StoreError> {
    while let Some((location, work)) = job.with_env(move |env| plan(env, range)).await {
        pace.wake();
        let store = job.store(location);
        let step = match work {
            Work::Fold(name, rows) => CompactionStep::Fold(Box::new(Fold {
                list: list::write(&store, name, range, &rows).await?,
                rows,
            })),
            Work::Unfold(id, list) => {
                let damage =
                    || object::corrupt(&upload::path(list.upload, list.index.part), "is missing or corrupt");
                let rows = match intact(|| list::read(&store, &list)).await? {
                    Some(rows) => rows,
                    None => job.with(move |ctx| give_up(&ctx.meta, id, list)).await.ok_or_else(damage)?,
                };
                CompactionStep::Unfold(id.seq, Box::new(Fold { rows, list }))
            }
        };
        // The next pass plans again from the current rows.
        if job.propose(Command::Compact { range, step }).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Replaces a lost list by one segment without a readable index. That cannot be undone, so it takes a recall.
fn give_up(meta: &Catalog, id: SegmentId, list: Remote) -> Option<list::List> {
    let is_allowed = meta.is_recalled(id.range.topic) && meta.accepts_loss_in(id.range.topic, &list);
    let row = meta.segment(id).filter(|_| is_allowed)?.clone();
    // Under its own span, the list may still be cached.
    let remote = Remote { depth: 0, index: Span { len: 1, ..list.index }, ..list };
    Some(vec![(id.seq, Segment { remote: Some(Box::new(remote)), ..row })])
}

/// Unfolding only reads the location, so a fenced cluster does it too.
fn plan(Env { ctx, state, .. }: &mut Env<'_>, range: RangeId) -> Option<(String, Work)> {
    ctx.raft.topic_leadership(&ctx.meta, range.topic)?;
    let tier = ctx.meta.cluster().tier();
    let vnode = ctx.meta.state_for(range.topic);
    let is_paused = ctx.rt.compaction_pauses.get(&range.topic).is_some_and(|until| ctx.rt.now < *until);
    if is_paused || vnode.range(range)?.compaction().staged.is_some() {
        return None;
    }
    if let Some((id, list)) = vnode.next_unfold(range) {
        return Some((tier.location()?.to_owned(), Work::Unfold(id, list)));
    }
    let location = tier.upload_location(vnode.round())?;
    let count = ctx.rt.config.tier.fold_rows;
    let rows =
        (vnode.range_tier_totals(range).remote_rows > count).then(|| vnode.next_fold(range, count))??;
    // The list is kept through the upload of its last row, which may be a rewrite that no manifest names yet.
    let (seq, last) = rows.last()?;
    let owner = ctx.meta.owner_of(range.topic)?;
    let segment = SegmentId { range, seq: *seq };
    if !last.is_folded() && !state.rounds.is_exported(&ctx.meta, owner, segment, last.remote.as_deref()?) {
        return None;
    }
    let name = UploadName { random: ctx.rt.random(), round: vnode.round() };
    Some((location.as_str().to_owned(), Work::Fold(name, rows)))
}
