//! Uploads sealed segments. The vnode leader asks a node with a replica, and attaches what that node has verified.
//!
//! Nothing is cleaned up after a failure, because its outcome may be unknown. The sweep finds the leftovers.

use std::time::Duration;

use archive::StoreError;
use archive::object::corrupt;
use metadata::vnode::{AttachRemote, Command, Refusal, Remote, RemoteChange, Sharing};
use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, SegmentId, TopicId};

use super::scan::{Row, UploadOrder};
use super::{Env, JobContext, copy};
use crate::api::action::LogEvent;
use crate::api::tier::TierLog;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::replica::largest_batch_bytes;
use crate::runtime::ProposalError;

/// Uploads that one leader coordinates at once.
const WORKERS_MAX: usize = 64;
const FAILURES_TRACKED_MAX: usize = 4096;
/// Then what no replica has becomes a gap, or every later backup of the range would end there. The replicas stay, and
/// the scrub replaces the upload if their files come back.
const FAILURES_BEFORE_GAP: u32 = 4;
/// An upload times out after a minute, plus the time that its size takes at this rate.
const BYTES_PER_SECOND_MIN: u64 = 64 * 1024;
/// The longest pause after a failure, in scan intervals.
const BACKOFF_SCANS_MAX: u32 = 6;

#[derive(Debug, Default)]
pub(crate) struct Uploads {
    /// The segments of each upload belong to one range.
    queue: SortedMap<UploadOrder, Vec<SegmentId>>,
    /// The work for which no node had a free slot. Each has a worker that will try it again.
    waiting: SortedSet<Work>,
    /// When an upload was last attached, or else became due. `None` if none is due.
    advanced_at: Option<Instant>,
    in_flight: SortedSet<SegmentId>,
    workers: usize,
    pub(super) failures: SortedMap<SegmentId, u32>,
    consecutive_failures: u32,
    /// By how many rounds uploads are named ahead, so that one which outlasts two rounds can be attached.
    rounds_ahead: u64,
    /// The uploads that this node is writing, for any leader.
    writing: usize,
    /// How many more than one the store has proved to take. Each of too many uploads would time out.
    extra_slots: usize,
}

/// The segments of one upload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Work {
    order: UploadOrder,
    segments: Vec<SegmentId>,
}

#[derive(PartialEq, Eq)]
enum Turn {
    /// Also if the upload is no longer needed or allowed.
    Done,
    NoSlot,
}

/// The most uploads that a node writes at once. Each holds one part, so they take about as much memory as the cache.
fn slots(ctx: &Context) -> usize {
    (ctx.rt.config.budget.remote_cache_bytes / ctx.rt.config.tier.part_bytes.max(1)).clamp(2, 8)
}

/// Replaces the queue.
pub(super) async fn start(job: &JobContext, queue: SortedMap<UploadOrder, Vec<SegmentId>>) {
    let added = job
        .with_env(|Env { ctx, state, .. }| {
            let limit = (slots(ctx) * ctx.meta.cluster().nodes().count()).clamp(1, WORKERS_MAX);
            let added = limit.saturating_sub(state.uploads.workers).min(queue.len());
            state.uploads.workers += added;
            let advanced_at = state.uploads.advanced_at.unwrap_or(ctx.rt.now);
            state.uploads.advanced_at = (!queue.is_empty()).then_some(advanced_at);
            state.uploads.queue = queue;
            added
        })
        .await;
    (0..added).for_each(|_| job.spawn(work));
}

async fn work(job: JobContext) {
    let pause_max = job.with(|ctx| ctx.rt.config.tier.scan_interval.saturating_mul(BACKOFF_SCANS_MAX)).await;
    let mut next = job.with_env(|env| env.state.uploads.take_queued()).await;
    while let Some(work) = next {
        let result = upload(&job, &work.segments).await;
        let tried = work.clone();
        if result == Ok(Turn::NoSlot) {
            job.with_env(|env| env.state.uploads.waiting.insert(tried)).await;
            job.back_off(1, Duration::MAX).await;
            next = job.with_env(|env| env.state.uploads.take_back(work)).await;
            continue;
        }
        let failures =
            job.with_env(move |env| env.state.uploads.record(env.ctx, &tried.segments, result.map(drop)));
        if let Some(failures) = failures.await {
            job.back_off(failures, pause_max).await;
        }
        next = job.with_env(move |env| env.state.uploads.take_after(&work)).await;
    }
}

impl Uploads {
    /// Whether uploads are due, and none was attached for `period`.
    pub(super) fn are_stalled(&self, now: Instant, period: Duration) -> bool {
        self.advanced_at.is_some_and(|at| now.since(at) >= period)
    }

    fn on_written(&mut self, is_congested: bool) {
        if is_congested {
            self.extra_slots /= 2;
        } else if self.writing > self.extra_slots {
            self.extra_slots += 1;
        }
        self.writing -= 1;
    }

    /// Gives the slot that `finished` has freed to the oldest work, because a backup ends before its oldest missing
    /// segment. Newer work would get there first every time, while the other workers pause.
    fn take_after(&mut self, finished: &Work) -> Option<Work> {
        for id in &finished.segments {
            self.in_flight.remove(id);
        }
        let Some(oldest) = self.waiting.first() else { return self.take_queued() };
        let older = self.queue.iter().take_while(|(order, _)| **order < oldest.order);
        if older.flat_map(|(_, segments)| segments).any(|id| !self.in_flight.contains(id)) {
            return self.take_queued();
        }
        self.waiting.pop_first()
    }

    /// Another worker may have taken `work` meanwhile.
    fn take_back(&mut self, work: Work) -> Option<Work> {
        if self.waiting.remove(&work) { Some(work) } else { self.take_queued() }
    }

    /// `None` ends the worker.
    fn take_queued(&mut self) -> Option<Work> {
        while let Some((order, mut segments)) = self.queue.pop_first() {
            segments.retain(|id| self.in_flight.insert(*id));
            if !segments.is_empty() {
                return Some(Work { order, segments });
            }
        }
        self.workers -= 1;
        None
    }

    /// After a failure, returns the count for the backoff.
    fn record(
        &mut self,
        ctx: &mut Context,
        segments: &[SegmentId],
        result: Result<(), String>,
    ) -> Option<u32> {
        // Retention and compaction may delete what is being read.
        let Some(error) = result.err().filter(|_| segments.iter().all(|id| ctx.meta.segment(*id).is_some()))
        else {
            segments.iter().for_each(|id| _ = self.failures.remove(id));
            self.consecutive_failures = 0;
            return None;
        };
        let own = self.failures.get(&segments[0]).map_or(1, |count| count.saturating_add(1));
        if self.failures.len() >= FAILURES_TRACKED_MAX {
            self.failures.clear();
        }
        self.failures.extend(segments.iter().map(|id| (*id, own)));
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        let failures = own.max(self.consecutive_failures);
        if failures.is_power_of_two() {
            ctx.log(LogEvent::Tier(TierLog::UploadFailed { segment: segments[0], error }));
        }
        Some(failures)
    }
}

/// The tier's epoch and the vnode's round, if this node may upload for the topic.
fn permit(ctx: &Context, topic: TopicId) -> Option<(u64, u64)> {
    let tier = ctx.meta.cluster().tier();
    let round = ctx.meta.state_for(topic).round();
    tier.upload_location(round).zip(ctx.raft.topic_leadership(&ctx.meta, topic))?;
    ctx.meta.is_tiered(topic).then_some((tier.epoch, round))
}

async fn upload(job: &JobContext, segments: &[SegmentId]) -> Result<Turn, String> {
    loop {
        let segments = segments.to_vec();
        let Some((request, nodes)) = job.with_env(move |env| Upload::plan(env, &segments)).await else {
            return Ok(Turn::Done);
        };
        let mut outcome = Outcome::Busy;
        for node in nodes {
            if matches!(outcome, Outcome::Busy) {
                let reply = job.call(node, request.clone(), request.timeout()).await;
                outcome = reply.ok_or_else(|| format!("node {node} did not answer"))?;
            }
        }
        match outcome {
            Outcome::Busy => return Ok(Turn::NoSlot),
            Outcome::Failed(error) => return Err(error),
            Outcome::Missing(error) => {
                job.with_env(move |env| request.record_duration(env)).await;
                return Err(error);
            }
            Outcome::Verified(remotes) => {
                if attach(job, request, remotes).await? {
                    return Ok(Turn::Done);
                }
            }
        }
    }
}

/// Returns false if the upload took too many rounds.
async fn attach(job: &JobContext, request: Upload, remotes: Vec<Remote>) -> Result<bool, String> {
    let segment = request.rows[0].0;
    let segments = request.rows.len();
    let bytes = request.bytes();
    let Some(attach) = job.with_env(move |env| request.to_attach(env, remotes)).await? else {
        return Ok(true);
    };
    match job.propose(Command::AttachRemote(attach)).await {
        Ok(_) => {
            job.with_env(move |Env { ctx, state, .. }| {
                state.uploads.advanced_at = Some(ctx.rt.now);
                ctx.rt.tier_stats.uploaded_segments += segments as u64;
                ctx.log(LogEvent::Tier(TierLog::Uploaded { segment, segments, bytes }));
            })
            .await
        }
        Err(ProposalError::Refused(refusal)) => return Ok(refusal != Refusal::StaleUpload),
        Err(_) => return Err("the vnode did not confirm the upload".to_owned()),
    }
    Ok(true)
}

/// Asks a node to write and verify one upload. It carries the rows, because that node's metadata may lag.
#[derive(Clone, Debug, Codec)]
pub(super) struct Upload {
    epoch: u64,
    round: u64,
    rounds_ahead: u64,
    rows: Vec<Row>,
    is_missing_lost: bool,
}

#[derive(Debug, Codec)]
#[repr(u8)]
pub(super) enum Outcome {
    /// In the order of the rows.
    Verified(Vec<Remote>) = 0,
    Busy = 1,
    Failed(String) = 2,
    /// Failed, perhaps because the upload was so slow that a sweep took its first parts.
    Missing(String) = 3,
}

impl Upload {
    /// Also returns the nodes to ask. One whose replica is incomplete reads the rest from the others.
    fn plan(Env { ctx, state, .. }: &mut Env<'_>, segments: &[SegmentId]) -> Option<(Self, Vec<NodeId>)> {
        let (epoch, round) = permit(ctx, segments.first()?.range.topic)?;
        let first_round = ctx.meta.cluster().tier().first_round;
        let mut rows =
            Vec::from_iter(segments.iter().filter_map(|id| Some((*id, ctx.meta.segment(*id)?.clone()))));
        rows.retain(|(_, row)| {
            !row.is_evicted() && row.remote.as_ref().is_none_or(|it| it.upload.round < first_round)
        });
        let mut nodes = rows.iter().max_by_key(|(_, row)| row.sealed_bytes())?.1.replicas.clone();
        nodes.retain(|node| ctx.rt.liveness.is_usable(*node));
        if nodes.is_empty() {
            nodes.push(ctx.rt.config.node);
        }
        nodes.sort_by_cached_key(|node| (ctx.rt.liveness.is_slow(*node), ctx.rt.random()));
        let is_missing_lost = state.uploads.failures.get(&rows[0].0) >= Some(&FAILURES_BEFORE_GAP);
        Some((Self { epoch, round, rounds_ahead: state.uploads.rounds_ahead, rows, is_missing_lost }, nodes))
    }

    fn record_duration(&self, Env { ctx, state, .. }: &mut Env<'_>) {
        let permit = permit(ctx, self.rows[0].0.range.topic).filter(|(epoch, _)| *epoch == self.epoch);
        let Some((_, round)) = permit else { return };
        let needed = round.saturating_sub(self.round + 1) * 2;
        state.uploads.rounds_ahead = needed.max(state.uploads.rounds_ahead / 2);
    }

    fn to_attach(&self, env: &mut Env<'_>, remotes: Vec<Remote>) -> Result<Option<AttachRemote>, String> {
        self.record_duration(env);
        let ctx = &*env.ctx;
        let range = self.rows[0].0.range;
        let mut rows = SortedMap::new();
        let Some((_, round)) = permit(ctx, range.topic).filter(|(epoch, _)| *epoch == self.epoch) else {
            return Ok(None);
        };
        for ((id, row), remote) in self.rows.iter().zip(remotes) {
            let has_moved = ctx.meta.segment(*id).is_some_and(|now| now.replicas != row.replicas);
            if remote.has_gaps && (has_moved || row.is_uploaded()) {
                return Err(format!("the replicas of segment {id} lack batches that repair may find"));
            }
            rows.insert(
                id.seq,
                RemoteChange { expected: row.remote.as_deref().copied(), remote: Some(remote) },
            );
        }
        Ok(Some(AttachRemote { round, range, rows }))
    }

    fn bytes(&self) -> u64 {
        self.rows.iter().map(|(_, row)| row.sealed_bytes()).fold(0, u64::saturating_add)
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(60 + (self.bytes() / BYTES_PER_SECOND_MIN).min(86_400))
    }

    async fn write(&self, job: &JobContext, location: String) -> Result<Vec<Remote>, StoreError> {
        let store = job.store(location);
        let mut remotes = Vec::new();
        let mut writer = copy::writer(job, &store, self.round.saturating_add(self.rounds_ahead)).await;
        for (id, row) in &self.rows {
            let offsets = row.start..row.end().unwrap_or(row.start);
            writer.begin(*id, row.opened_at, row.start);
            copy::copy(job, &mut writer, *id, &row.replicas, offsets.clone(), self.is_missing_lost).await?;
            let piece = writer.end().await?;
            if piece.offsets != offsets || (piece.bytes != row.sealed_bytes() && !piece.remote.has_gaps) {
                return Err(corrupt(&format!("segment {id}"), "differs from its seal"));
            }
            remotes.push(piece.remote);
        }
        Sharing::mark(&mut remotes);
        writer.finish().await.map(|_| remotes)
    }
}

impl Call for Upload {
    const KIND: u8 = 1;
    type Host = super::Tier;
    type Reply = Outcome;

    async fn serve(self, job: &JobContext) -> Outcome {
        let epoch = self.epoch;
        let rows = self.rows.clone();
        let admitted = job.with_env(move |Env { ctx, state, .. }| {
            let limit = slots(ctx).min(1 + state.uploads.extra_slots);
            let tier = ctx.meta.cluster().tier();
            let location =
                tier.location().filter(|_| tier.epoch == epoch && state.uploads.writing < limit)?;
            let batch_bytes = rows.iter().map(|(id, row)| largest_batch_bytes(&ctx.meta, *id, row)).max();
            let memory = ctx.replicas.copy_budget.reserve_for_upload(batch_bytes.unwrap_or(0))?;
            state.uploads.writing += 1;
            Some((location.to_owned(), memory))
        });
        let Some((location, _memory)) = admitted.await else { return Outcome::Busy };
        let began = job.with(|ctx| ctx.rt.now).await;
        let result = job.timeout(self.timeout(), self.write(job, location)).await;
        let elapsed = job.with(move |ctx| ctx.rt.now.since(began)).await;
        let is_congested = match &result {
            // Much slower, and its requests would time out.
            Some(Ok(_)) => elapsed > self.timeout() / 4,
            Some(Err(error)) => error.kind == archive::ErrorKind::Unavailable,
            None => true,
        };
        job.with_env(move |env| env.state.uploads.on_written(is_congested)).await;
        match result {
            Some(Ok(remotes)) => Outcome::Verified(remotes),
            Some(Err(error)) if error.kind == archive::ErrorKind::NotFound => Outcome::Missing(error.detail),
            Some(Err(error)) => Outcome::Failed(error.detail),
            None => Outcome::Failed("the upload timed out".to_owned()),
        }
    }
}
