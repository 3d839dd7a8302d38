//! Writes *packs*: uploads with the batches that are new in a round and have no upload of their own yet.
//!
//! The topics with the least to write come first, and the first pack is small. Later ones grow as the store's speed
//! allows. A round therefore ends in time with a slow store too, and only the busiest topics are behind.
//!
//! A piece from an earlier round is given up only for one that covers it, or because it is damaged. A topic that
//! is behind therefore has at least what it had before.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use archive::exports::{Content, Topic};
use archive::upload::{self, Piece, Writer};
use archive::{ErrorKind, Result, cut};
use metadata::cluster::Cluster;
use metadata::vnode::{Command, CompactionStep, Export, Remote, Segment, SegmentState, UploadName, Vnode};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::settings::ClusterConfig;
use types::{NodeId, Offset, SegmentId, VnodeId, WallTime};

use super::ownership::{failure, intact};
use super::store::JobStore;
use super::{JobContext, copy, export};
use crate::api::tier::TierConfig;

const PACK_BYTES_FIRST: u64 = 256 * 1024;
/// A pack is at most this many times as large as the one before it.
const PACK_GROWTH_MAX: u64 = 16;
/// Only orders the work, for an active segment that has no piece yet.
const RECORD_BYTES_GUESS: u64 = 1024;
/// Earlier pieces of which each round checks one block.
const SAMPLES: usize = 8;
/// One live piece keeps a whole pack, and the deleted records in it, for at most this many kept periods.
const LIFETIME_PERIODS: u128 = 7;
const LIFETIME_ROUNDS_MIN: u64 = 8;

/// A topic's backup in the making.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    pub(super) vnode: VnodeId,
    pub(super) export: Export,
    pub(super) previous: Option<Topic>,
    /// The active segments whose ends are not known yet, with their primaries.
    pub(super) open: Vec<(SegmentId, NodeId)>,
    pub(super) ends: SortedMap<SegmentId, Offset>,
    /// Whether an end was still unknown when transactions could commit again.
    pub(super) is_late: bool,
    pub(super) is_tiered: bool,
    packed: SortedMap<SegmentId, Content>,
}

/// The topics that a cut is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// All, with ends for the tiered ones. The sweep needs the others too.
    Round,
    /// Those outside the trash, with ends whether they are tiered or not.
    Request,
}

/// What decides about the pieces of one attempt.
#[derive(Clone)]
pub(super) struct Rules {
    request: export::Export,
    config: TierConfig,
    /// See [`time_limit`].
    time_limit: Duration,
    now: WallTime,
    random: u128,
    /// Earlier pieces may be another owner's, with other records under the same ids.
    first_round: u64,
    are_uploads_stalled: bool,
    /// Uploads from earlier rounds are replaced.
    pub(super) rewrite_before: u64,
}

/// A piece to write, which replaces those within its offsets.
struct Task {
    draft: usize,
    segment: SegmentId,
    offsets: Range<Offset>,
    /// An estimate.
    bytes: u64,
    rank: Rank,
    /// What earlier packs of this round hold of it, while that cannot replace the old pieces yet.
    written: Vec<Piece>,
}

/// Lower ones come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    urgency: Urgency,
    topic_bytes: u64,
    opened_at: WallTime,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// The topic fits in the first pack.
    Quiet,
    /// Compaction may overtake the round.
    Compacted,
    Ordinary,
    /// The segment may get its own upload meanwhile.
    LargeSegment,
}

/// The pieces that replace a segment's earlier ones from their start on, once their pack is verified.
struct Progress {
    draft: usize,
    segment: SegmentId,
    pieces: Vec<Piece>,
}

/// How long one pack may take. A round begins none after half of this, and the topics that are left are behind.
pub(super) fn time_limit(settings: &ClusterConfig) -> Duration {
    settings.backup_interval.max(Duration::from_secs(15))
}

impl Rules {
    pub(super) async fn new(job: &JobContext, request: &export::Export, first_round: u64) -> Self {
        let (config, settings, now, random) = job
            .with(|ctx| (ctx.rt.config.tier, ctx.rt.config.settings().clone(), ctx.rt.wall, ctx.rt.random()))
            .await;
        let time_limit = time_limit(&settings);
        let rounds =
            LIFETIME_PERIODS * settings.kept_period.as_millis() / settings.backup_interval.as_millis().max(1);
        let lifetime = u64::try_from(rounds).unwrap_or(u64::MAX).max(LIFETIME_ROUNDS_MIN);
        let rewrite_before = request.round.saturating_sub(lifetime).max(request.rewrite_before);
        let are_uploads_stalled =
            job.with_env(move |env| env.state.uploads.are_stalled(env.ctx.rt.now, time_limit)).await;
        Self {
            request: request.clone(),
            config,
            time_limit,
            now,
            random,
            first_round,
            are_uploads_stalled,
            rewrite_before,
        }
    }

    /// Whether the segment's own upload is a whole interval late. Packing it would slow the uploads further.
    ///
    /// But while no upload finishes, only packs advance the backup: they keep what each round has written.
    fn is_overdue(&self, row: &Segment) -> bool {
        let SegmentState::Sealed(sealed) = &row.state else { return false };
        let age = Duration::from_millis(self.now.0.saturating_sub(sealed.at.0));
        !self.are_uploads_stalled
            && sealed.byte_size >= self.config.small_bytes
            && age > self.time_limit + self.config.scan_interval
    }

    /// Where the new piece starts. It absorbs the earlier ones that are old, or small beside `new_bytes`.
    fn next_start(&self, row: &Segment, pieces: &[Piece], new_bytes: u64) -> Offset {
        let recent = pieces.iter().take_while(|it| it.remote.upload.round >= self.rewrite_before).count();
        end_of(row, &pieces[..recent.min(cut::pieces_to_keep(pieces, new_bytes))])
    }
}

fn end_of(row: &Segment, pieces: &[Piece]) -> Offset {
    pieces.last().map_or(row.start, |piece| piece.offsets.end)
}

/// Only a replica knows the size of new batches, so this assumes records like the others.
fn estimate_bytes(row: &Segment, pieces: &[Piece], offsets: &Range<Offset>) -> u64 {
    let per_record = |bytes: u64, end: Offset| bytes.div_ceil(end.0.saturating_sub(row.start.0).max(1));
    let packed_bytes = pieces.iter().map(|piece| piece.bytes).fold(0, u64::saturating_add);
    let record_bytes = match row.end() {
        Some(end) => per_record(row.sealed_bytes(), end),
        None if pieces.is_empty() => RECORD_BYTES_GUESS,
        None => per_record(packed_bytes, end_of(row, pieces)),
    };
    record_bytes.saturating_mul(offsets.end.0.saturating_sub(offsets.start.0))
}

impl Draft {
    /// The topics of `state`, with the group positions of `begun`.
    pub(super) fn all(
        cluster: &Cluster,
        defaults: &types::settings::Defaults,
        scope: Scope,
        vnode: VnodeId,
        begun: &Vnode,
        state: &Vnode,
    ) -> Vec<Self> {
        let draft = |id| {
            let topic = state.stored(id).filter(|it| !it.name.is_internal())?;
            if scope == Scope::Request && topic.life.is_deleted() {
                return None;
            }
            let mut export = state.portable_export(id)?;
            let is_tiered = topic.layers(cluster, defaults).resolve().tier.value;
            export.use_positions_in(begun);
            let active = state.active_segments_of(id).filter(|_| is_tiered || scope == Scope::Request);
            let open = active.filter_map(|(id, row)| Some((id, *row.replicas.first()?))).collect();
            let (ends, packed) = Default::default();
            Some(Self { vnode, export, previous: None, open, ends, is_late: false, is_tiered, packed })
        };
        state.topic_ids().filter_map(draft).collect()
    }

    /// Starts each segment from its earlier pieces.
    fn inherit(&mut self, rules: &Rules) {
        let previous = self.previous.as_ref().filter(|_| !self.export.topic().1.is_recalled);
        for (id, row) in self.export.segments().filter(|(_, row)| !row.is_uploaded()) {
            let earlier = previous.and_then(|it| it.contents.get(&id)).into_iter().flat_map(|it| &it.pieces);
            let pieces = earlier.filter(|it| it.remote.upload.round >= rules.first_round).cloned().collect();
            let Content { end, pieces, .. } = cut::prefix(row, Content::new(row.start, pieces));
            self.packed.insert(id, Content::new(end, pieces));
        }
    }

    /// Drops the damaged pieces, and lists what to write.
    fn plan(&mut self, draft: usize, rules: &Rules, damaged: &SortedSet<UploadName>) -> Vec<Task> {
        let mut tasks = Vec::new();
        let mut overdue = SortedSet::new();
        let was_behind = self.previous.as_ref().is_some_and(|previous| previous.is_behind);
        // A prefix of a compacted topic is of no use.
        let is_compacted = cut::compacted(&self.export).next().is_some();
        for (range, entry) in self.export.ranges() {
            let mut is_overdue = entry.parents.iter().any(|parent| overdue.contains(parent));
            let mut opened_at = WallTime(0);
            for (segment, row) in self.export.segments_of(range) {
                // Keeps the range's order, whatever the clocks of its primaries said.
                opened_at = opened_at.max(row.opened_at);
                let Some(content) = self.packed.get_mut(&segment) else { continue };
                let had = content.end;
                let known = row.end().or(self.ends.get(&segment).copied());
                let is_wanted = self.is_tiered && row.remote.is_none();
                is_overdue |= is_wanted && !is_compacted && known > Some(had) && rules.is_overdue(row);
                let end = known.filter(|_| is_wanted && !is_overdue).map_or(had, |end| end.max(had));
                let intact =
                    content.pieces.iter().take_while(|it| !damaged.contains(&it.remote.upload)).count();
                content.pieces.truncate(intact);
                content.end = known.unwrap_or(Offset(u64::MAX));
                let new = end_of(row, &content.pieces)..end;
                // A topic that is catching up has no time to write its earlier pieces again.
                let offsets = if was_behind {
                    new
                } else {
                    rules.next_start(row, &content.pieces, estimate_bytes(row, &content.pieces, &new))..end
                };
                let bytes = estimate_bytes(row, &content.pieces, &offsets);
                let urgency = if is_compacted && !was_behind {
                    Urgency::Compacted
                } else if row.sealed_bytes() >= rules.config.small_bytes.max(1) {
                    Urgency::LargeSegment
                } else {
                    Urgency::Ordinary
                };
                // A new piece would have the same gaps as the row's upload.
                if !offsets.is_empty() && row.remote.is_none() {
                    tasks.push(Task {
                        draft,
                        segment,
                        offsets,
                        bytes,
                        rank: Rank { urgency, topic_bytes: 0, opened_at },
                        written: Vec::new(),
                    });
                }
            }
            overdue.extend(is_overdue.then_some(range.seq));
        }
        let total = tasks.iter().map(|task| task.bytes).fold(0, u64::saturating_add);
        let least_urgent = tasks.iter().map(|task| task.rank.urgency).max().unwrap_or(Urgency::Quiet);
        for task in &mut tasks {
            task.rank.topic_bytes = total;
            if total <= PACK_BYTES_FIRST {
                task.rank.urgency = Urgency::Quiet;
            } else if was_behind {
                // The round may not reach them all, and a segment is of no use without the older ones.
                task.rank.urgency = least_urgent;
            }
        }
        tasks
    }

    fn add(&mut self, Progress { segment, pieces: new, .. }: Progress) {
        let pieces = &mut self.packed.get_mut(&segment).expect("a task has its content").pieces;
        pieces.retain(|piece| piece.offsets.end <= new[0].offsets.start);
        pieces.extend(new);
    }

    fn finish(mut self, first_round: u64) -> Topic {
        let served = self.previous.iter().flat_map(Topic::segments).flat_map(|(.., content)| content.pieces);
        let served = SortedSet::from_iter(served.map(|piece| piece.remote));
        // The previous owner may have swept such an upload. The topic ends there until the row has a new one.
        let is_in_doubt = |it: &Remote| it.upload.round < first_round && !served.contains(it);
        for (id, row) in self.export.segments() {
            if !row.is_evicted() && row.remote.as_deref().is_some_and(is_in_doubt) {
                self.packed.insert(id, Content { end: row.start, pieces: Vec::new(), is_cut: true });
            }
        }
        let misses_common_cut = self.is_late && self.export.has_transactions();
        let topic = cut::topic(self.export, self.packed, self.previous.as_ref().filter(|_| self.is_tiered));
        Topic { is_behind: self.is_tiered && (topic.is_behind || misses_common_cut), ..topic }
    }
}

/// Packs what the drafts lack, and cuts each at what the location then has.
pub(super) async fn write(
    job: &JobContext,
    store: &JobStore,
    rules: &Rules,
    drafts: Vec<Draft>,
) -> Result<SortedMap<VnodeId, Vec<Topic>>> {
    let (mut drafts, tasks) = plan(job, store, rules, drafts).await?;
    let mut tasks = VecDeque::from(tasks);
    let limit = rules.time_limit;
    let began = job.with(|ctx| ctx.rt.now).await;
    let mut size = PACK_BYTES_FIRST;
    let mut sent = 0;
    while !tasks.is_empty() {
        let pack = Box::pin(write_one(job, store, rules, &drafts, &mut tasks, size));
        let (progress, bytes) = match job.timeout(limit, pack).await {
            Some(Ok(written)) => written,
            Some(Err(error)) if rules.request.is_strict || sent == 0 => return Err(error),
            _ => break,
        };
        for step in progress {
            let draft = &mut drafts[step.draft];
            draft.add(step);
        }
        sent += bytes;
        let elapsed = job.with(move |ctx| ctx.rt.now.since(began)).await;
        let Some(left) = (limit / 2).checked_sub(elapsed) else { break };
        let affordable = u128::from(sent) * left.as_micros() / elapsed.as_micros().max(1);
        let affordable = u64::try_from(affordable).unwrap_or(u64::MAX);
        size = affordable.clamp(PACK_BYTES_FIRST, size.saturating_mul(PACK_GROWTH_MAX));
    }
    let first_round = rules.first_round;
    let finish = move || {
        let mut topics = SortedMap::<_, Vec<_>>::new();
        drafts.into_iter().for_each(|it| topics.entry(it.vnode).or_default().push(it.finish(first_round)));
        topics
    };
    Ok(job.compute(finish).await)
}

/// Writes and verifies a pack of about `size` bytes, and removes what it holds from `tasks`. Also returns its size.
async fn write_one(
    job: &JobContext,
    store: &JobStore,
    rules: &Rules,
    drafts: &[Draft],
    tasks: &mut VecDeque<Task>,
    size: u64,
) -> Result<(Vec<Progress>, u64)> {
    let export::Export { nonce, round, is_strict, .. } = rules.request;
    let mut writer = copy::writer(job, store, round).await.with_size(size);
    let mut progress = Vec::new();
    while let Some(mut task) = tasks.pop_front() {
        if writer.bytes() > 0 && writer.bytes().saturating_add(task.bytes) >= size {
            tasks.push_front(task);
            break;
        }
        if job.with_env(|env| env.state.rounds.attempt.nonce).await != nonce {
            return Err(failure("another attempt has begun"));
        }
        let Task { draft, segment, .. } = task;
        let start = task.offsets.start;
        let vnode = drafts[draft].vnode;
        let had = drafts[draft].packed[&segment].pieces.last().map_or(start, |piece| piece.offsets.end);
        let Some(new) = piece(job, &mut writer, segment, task.offsets.clone()).await? else {
            if is_strict && job.with(move |ctx| ctx.meta.vnode_state(vnode).is_replaced(segment, start)).await
            {
                // Compaction of a busy topic could otherwise overtake every round.
                _ = job.propose(Command::Compact { range: segment.range, step: CompactionStep::Pause }).await;
                return Err(failure("compaction has replaced a segment during the round"));
            }
            continue;
        };
        if new.remote.has_gaps && start < had {
            // The earlier pieces may hold what the replicas have lost.
            task.written.clear();
            task.offsets.start = had;
        } else {
            task.offsets.start = new.offsets.end;
            task.written.retain(|piece| piece.offsets.end <= new.offsets.start);
            task.written.push(new);
            if task.offsets.start >= had {
                progress.push(Progress { draft, segment, pieces: std::mem::take(&mut task.written) });
            }
        }
        if !task.offsets.is_empty() {
            tasks.push_front(task);
        }
    }
    let bytes = if writer.bytes() > 0 { writer.finish().await? } else { 0 };
    Ok((progress, bytes))
}

async fn plan(
    job: &JobContext,
    store: &JobStore,
    rules: &Rules,
    mut drafts: Vec<Draft>,
) -> Result<(Vec<Draft>, Vec<Task>)> {
    let first = rules.clone();
    let second = rules.clone();
    let inherit = move || {
        drafts.iter_mut().for_each(|draft| draft.inherit(&first));
        let pieces = drafts.iter().flat_map(|it| it.packed.values()).flat_map(|it| &it.pieces);
        let mut samples = Vec::from_iter(pieces.map(|piece| piece.remote));
        let start = first.random.checked_rem(samples.len() as u128).unwrap_or(0);
        samples.rotate_left(start as usize);
        samples.truncate(SAMPLES);
        (drafts, samples)
    };
    let (mut drafts, samples) = job.compute(inherit).await;
    let mut damaged = rules.request.missing.clone();
    let check = async {
        for remote in samples {
            if intact(|| sample(store, &remote, rules.random >> 64)).await?.is_none() {
                damaged.insert(remote.upload);
            }
        }
        Result::<()>::Ok(())
    };
    // With a slow store, new records matter more.
    job.timeout(rules.time_limit / 4, Box::pin(check)).await.transpose()?;
    let plan = move || {
        let tasks =
            drafts.iter_mut().enumerate().flat_map(|(index, draft)| draft.plan(index, &second, &damaged));
        let mut tasks = Vec::from_iter(tasks);
        tasks.shared_sort_by_key(|task| task.rank);
        (drafts, tasks)
    };
    Ok(job.compute(plan).await)
}

async fn sample(store: &JobStore, remote: &Remote, random: u128) -> Result<()> {
    let blocks = upload::read_index(store, remote).await?.blocks;
    let Some(chosen) = random.checked_rem(blocks.len() as u128) else { return Ok(()) };
    upload::read_block(store, remote, &blocks[chosen as usize], remote.seed).await.map(drop)
}

/// Returns a piece with as much of `offsets` as fits, or `None` if no replica serves them.
async fn piece(
    job: &JobContext,
    writer: &mut Writer<'_, JobStore>,
    segment: SegmentId,
    offsets: Range<Offset>,
) -> Result<Option<Piece>> {
    let Some(row) = job.with(move |ctx| ctx.meta.segment(segment).cloned()).await else { return Ok(None) };
    if row.is_uploaded() && row.end() == Some(offsets.end) {
        return Ok(Content::of_row(&row).pieces.pop());
    }
    writer.begin(segment, row.opened_at, offsets.start);
    match copy::copy(job, writer, segment, &row.replicas, offsets, false).await {
        Ok(()) => writer.end().await.map(Some),
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
