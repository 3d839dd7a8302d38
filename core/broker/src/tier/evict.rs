//! Eviction: the vnode leader empties replica sets, and then each node deletes its own files.

use std::time::Duration;

use futures_util::future::join_all;
use metadata::vnode::{Command, Remote, Reply};
use storage::store::{Request, Status};
use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RangeId, SegmentId};

use super::pacer::Pacer;
use super::scan::Row;
use super::{Env, JobContext, scrub};
use crate::api::action::LogEvent;
use crate::api::tier::TierLog;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::maintenance::ask_if_witness;
use crate::runtime::ReplicaResponse;

const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);
/// Segments that are checked, or replicas that are deleted, at once.
const CONCURRENCY: usize = 16;
const PURGE_STEP_PAUSE: Duration = Duration::from_millis(20);

/// The nodes that are short of room, and the bytes that each should free.
pub(super) type Excess = SortedMap<NodeId, u64>;

/// Asks a node by how much it exceeds its byte limit or the threshold of its volume, and how much room they leave.
#[derive(Debug, Codec)]
#[repr(u8)]
pub(super) enum Measure {
    Excess = 0,
}

impl Call for Measure {
    const KIND: u8 = 2;
    type Host = super::Tier;
    type Reply = (u64, u64);

    async fn serve(self, job: &JobContext) -> (u64, u64) {
        job.with(|Context { rt, meta, .. }| {
            let totals =
                meta.vnodes().flat_map(|state| state.node_totals()).filter(|it| it.0 == rt.config.node);
            let stored = totals.map(|(.., bytes)| bytes).fold(0, u64::saturating_add);
            let limit = rt.config.settings().node_bytes_max.unwrap_or(u64::MAX);
            let free_percent = u64::from(100_u8.saturating_sub(rt.config.tier.eviction_percent));
            let (free, reserve) = rt
                .space
                .log_volume
                .map_or((u64::MAX, 0), |it| (it.free_bytes, it.total_bytes / 100 * free_percent));
            let excess = stored.saturating_sub(limit).max(reserve.saturating_sub(free));
            // A quota can refuse writes while the volume reports free space.
            match rt.space.is_log_volume_full {
                true => (excess.max(rt.config.segment_bytes), 0),
                false => (excess, limit.saturating_sub(stored).min(free.saturating_sub(reserve))),
            }
        })
        .await
    }
}

/// Also renews the budget for recalls.
pub(super) async fn measure(job: &JobContext) -> Excess {
    let counted = job.with(|ctx| ctx.rt.space.recall.finished).await;
    let nodes = job.with(|ctx| Vec::from_iter(ctx.meta.cluster().nodes().map(|(node, _)| node))).await;
    let replies = join_all(nodes.iter().map(|node| job.call(*node, Measure::Excess, MEASURE_TIMEOUT))).await;
    let room = replies.iter().flatten().map(|(_, room)| *room).min().unwrap_or(0);
    job.with(move |ctx| {
        let recall = &mut ctx.rt.space.recall;
        (recall.room, recall.finished) = (room, recall.finished - counted);
    })
    .await;
    nodes
        .into_iter()
        .zip(replies)
        .filter_map(|(node, reply)| Some((node, reply.filter(|(excess, _)| *excess > 0)?.0)))
        .collect()
}

fn is_backed_up(env: &mut Env<'_>, id: SegmentId, remote: &Remote) -> bool {
    let vnode = env.ctx.meta.owner_of(id.range.topic).filter(|_| env.ctx.meta.cluster().tier().is_owner());
    vnode.is_some_and(|vnode| env.state.rounds.is_backed_up(&env.ctx.meta, vnode, id, remote))
}

/// Takes the candidates in order, and those that are marked as early only while their nodes lack room.
fn choose(env: &mut Env<'_>, candidates: Vec<(bool, Row)>, mut excess: Excess) -> Vec<(SegmentId, Remote)> {
    let mut chosen = Vec::new();
    let mut needs_round = false;
    for (is_early, (id, row)) in candidates {
        let lacks_room = row.replicas.iter().any(|node| excess.get(node) > Some(&0));
        let Some(&remote) = row.remote.as_deref().filter(|_| lacks_room || !is_early) else { continue };
        if !is_backed_up(env, id, &remote) {
            needs_round |= lacks_room;
            continue;
        }
        for node in &row.replicas {
            excess.entry(*node).and_modify(|bytes| *bytes = bytes.saturating_sub(row.sealed_bytes()));
        }
        chosen.push((id, remote));
    }
    if needs_round {
        env.state.rounds.request_early(env.ctx);
    }
    chosen
}

pub(super) async fn evict(job: JobContext, candidates: Vec<(bool, Row)>, excess: Excess) {
    for rows in job.with_env(|env| choose(env, candidates, excess)).await.chunks(CONCURRENCY) {
        // The upload may be a day old, and the replicas are the last chance to replace it.
        let checks = join_all(rows.iter().map(|(id, remote)| scrub::is_stored(&job, *id, *remote))).await;
        let stored = Vec::from_iter(
            rows.iter().zip(&checks).filter(|(_, it)| **it == Some(true)).map(|(row, _)| *row),
        );
        let by_range = job
            .with_env(|env| {
                let mut by_range: SortedMap<RangeId, SortedMap<_, _>> = SortedMap::new();
                for (id, remote) in stored {
                    if is_backed_up(env, id, &remote) && !env.state.damaged.contains_key(&id) {
                        by_range.entry(id.range).or_default().insert(id.seq, remote);
                    }
                }
                by_range
            })
            .await;
        let proposals =
            by_range.into_iter().map(|(range, rows)| job.propose(Command::EvictSegments { range, rows }));
        for result in join_all(proposals).await {
            let Ok(Reply::SegmentsEvicted(segments)) = result else { continue };
            job.with(|ctx| {
                ctx.rt.tier_stats.evicted_segments += segments.len() as u64;
                segments
                    .into_iter()
                    .for_each(|segment| ctx.log(LogEvent::Tier(TierLog::Evicted { segment })));
            })
            .await;
        }
        if checks.iter().all(Option::is_none) {
            return;
        }
    }
}

/// A recall builds its replicas while the row still has none.
fn is_leftover(ctx: &Context, id: SegmentId) -> bool {
    let state = ctx.meta.state_for(id.range.topic);
    let is_evicted = match (state.segment(id), ctx.replicas.local(id)) {
        (Some(row), _) => row.is_evicted(),
        (None, Some(Status::Present(extent))) if !state.references_segment(id) && !state.is_staged(id) => {
            state.segment_at(id.range, extent.base).is_some_and(|(_, row)| row.is_folded())
        }
        (None, _) => false,
    };
    is_evicted && ctx.serves_topic(id.range.topic) && !ctx.meta.is_recalled(id.range.topic)
}

/// Deletes this node's replicas of evicted segments. A scan also finds the evictions that the node has missed.
pub(super) async fn purge(job: JobContext) {
    let interval = job.with(|ctx| ctx.rt.config.tier.scan_interval).await;
    let mut after = None;
    let mut pacer = Pacer::default();
    loop {
        if after.is_none() && !pacer.is_due(&job).await {
            job.sleep(interval).await;
            continue;
        }
        let (leftovers, vnodes, last, visited) = job
            .with(move |ctx| {
                let store = ctx.replicas.store();
                let config = &ctx.rt.config;
                let mut ids =
                    Vec::from_iter(store.replicas_after(after).take(config.scan_batch_max).map(|(id, _)| id));
                let visited = ids.len();
                let last = ids.last().copied().filter(|_| ids.len() == config.scan_batch_max);
                for id in ids.iter().filter(|id| !ctx.meta.is_topic_loaded(id.range.topic)) {
                    ctx.follower.want_topic(&ctx.meta, id.range.topic);
                }
                ids.retain(|id| is_leftover(ctx, *id));
                let vnodes =
                    SortedSet::from_iter(ids.iter().filter_map(|id| ctx.meta.owner_of(id.range.topic)));
                (ids, vnodes, last, visited)
            })
            .await;
        pacer.pace.count(visited);
        if !leftovers.is_empty() {
            pacer.pace.wake();
        }
        for vnode in vnodes {
            // A stale view may predate a recall.
            if job.with(move |ctx| !ctx.raft.lacks_quorum(vnode)).await && job.barrier(vec![vnode]).await {
                for ids in leftovers.chunks(CONCURRENCY) {
                    join_all(ids.iter().map(|id| delete(&job, vnode, *id))).await;
                }
            }
        }
        after = last;
        job.sleep(last.map_or(interval, |_| PURGE_STEP_PAUSE)).await;
    }
}

/// Decides in the same step that submits the request, so that any later verification sees its effect.
async fn delete(job: &JobContext, vnode: types::VnodeId, segment: SegmentId) -> ReplicaResponse {
    job.wait(move |Env { ctx, .. }, tag| {
        let local = ctx.rt.config.node;
        let is_witness = ask_if_witness(ctx, segment, local);
        let may_delete =
            !is_witness && ctx.meta.owner_of(segment.range.topic) == Some(vnode) && is_leftover(ctx, segment);
        ctx.submit_to_store(
            tag,
            if may_delete { Request::Delete { segment } } else { Request::Inspect { segment } },
        );
    })
    .await
}
