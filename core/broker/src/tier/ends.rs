//! Finds where a backup of each active segment ends, without pausing producers.
//!
//! A segment that is active in an export has no successor or descendant with records in it. Any committed end of it
//! therefore leaves each key with a prefix of its history.

use std::time::Duration;

use archive::Result;
use futures_util::future::join_all;
use storage::store;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{NodeId, Offset, SegmentId, VnodeId, WallTime};

use super::export::{States, states};
use super::pack::Draft;
use super::round::CALL_TIMEOUT;
use super::{Env, JobContext};
use crate::jobs::calls::Call;
use crate::read::high_watermark::locate::Location;

const SEGMENTS_PER_CALL: usize = 1024;
/// With their backoff, these last about ten seconds: longer than a failover.
const RETRIES_MAX: u32 = 6;
pub(super) const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);
/// These give a primary the time to learn of a new segment.
const PROMPT_RETRIES_MAX: u32 = 2;
const PROMPT_RETRY_PAUSE: Duration = Duration::from_millis(25);

/// Asks a primary for the end of what it has acknowledged, including the records of open transactions.
#[derive(Codec)]
pub(super) struct Ends {
    #[codec(len = ..=SEGMENTS_PER_CALL)]
    segments: Vec<SegmentId>,
}

enum End {
    At(Offset),
    /// A previous process wrote the only replica.
    OfReplica(NodeId),
}

impl Call for Ends {
    const KIND: u8 = 23;
    type Host = super::Tier;
    type Reply = SortedMap<SegmentId, Offset>;

    async fn serve(self, job: &JobContext) -> Self::Reply {
        let mut ends = SortedMap::new();
        for segment in self.segments {
            let mut stored = None;
            if let Some(End::OfReplica(node)) = job.with_env(move |env| end_of(env, segment)).await
                && let store::Reply::Inspected(extent) =
                    job.replica(node, store::Request::Inspect { segment }).await.into_store_reply()
            {
                stored = Some(extent.end);
            }
            // A produce may have reopened the segment meanwhile.
            let end = match job.with_env(move |env| end_of(env, segment)).await {
                Some(End::At(end)) => Some(end),
                other => other.and(stored),
            };
            ends.extend(end.map(|end| (segment, end)));
        }
        ends
    }
}

fn end_of(Env { ctx, writer, reader, .. }: &mut Env<'_>, id: SegmentId) -> Option<End> {
    ctx.follower.want_topic(&ctx.meta, id.range.topic);
    let row = ctx.meta.segment(id).filter(|row| row.is_active() && ctx.serves_topic(id.range.topic))?;
    let published = match reader.locate(ctx, writer, id.range, row.start) {
        Location::End => row.start,
        Location::Segment { end: None, known: false, .. } => return Some(End::OfReplica(ctx.rt.config.node)),
        Location::Segment { end, .. } => end?,
        Location::Unknown => return None,
    };
    Some(End::At(writer.unpublished(id.range).map_or(published, |offsets| offsets.end)))
}

/// Fills in the ends that the primaries give within `timeout`, while the commits of transactions are paused.
pub(super) async fn find_promptly(
    job: &JobContext,
    vnodes: &[VnodeId],
    mut drafts: Vec<Draft>,
    timeout: Duration,
) -> Result<Vec<Draft>> {
    drafts = ask_all(job, vnodes, drafts, timeout).await?;
    for _ in 0..PROMPT_RETRIES_MAX {
        if drafts.iter().all(|draft| draft.open.is_empty() || !draft.export.has_transactions()) {
            break;
        }
        job.sleep(PROMPT_RETRY_PAUSE).await;
        drafts = ask_all(job, vnodes, drafts, timeout).await?;
    }
    for draft in &mut drafts {
        draft.is_late = !draft.open.is_empty();
    }
    Ok(drafts)
}

/// Fills in the other ends. Those of unavailable ranges stay unknown.
pub(super) async fn find_rest(
    job: &JobContext,
    vnodes: &[VnodeId],
    mut drafts: Vec<Draft>,
    pause_max: Duration,
) -> Result<Vec<Draft>> {
    for retries in 1..=RETRIES_MAX {
        if drafts.iter().all(|draft| draft.open.is_empty()) {
            break;
        }
        job.back_off(retries, pause_max).await;
        drafts = ask_all(job, vnodes, drafts, CALL_TIMEOUT).await?;
    }
    Ok(drafts)
}

async fn ask_all(
    job: &JobContext,
    vnodes: &[VnodeId],
    mut drafts: Vec<Draft>,
    timeout: Duration,
) -> Result<Vec<Draft>> {
    let mut by_primary = SortedMap::<_, Vec<_>>::new();
    for (segment, primary) in drafts.iter().flat_map(|draft| &draft.open) {
        by_primary.entry(*primary).or_default().push(*segment);
    }
    if by_primary.is_empty() {
        return Ok(drafts);
    }
    let ends =
        join_all(by_primary.into_iter().map(|(node, segments)| ask(job, node, segments, timeout))).await;
    let later = states(job, vnodes).await?;
    let now = job.with(|ctx| ctx.rt.wall).await;
    let apply = move || {
        let ends = ends.into_iter().flatten().collect();
        for draft in &mut drafts {
            set_ends(draft, &ends, &later, now);
        }
        drafts
    };
    Ok(job.compute(apply).await)
}

async fn ask(
    job: &JobContext,
    node: NodeId,
    segments: Vec<SegmentId>,
    timeout: Duration,
) -> SortedMap<SegmentId, Offset> {
    let mut ends = SortedMap::new();
    for chunk in segments.chunks(SEGMENTS_PER_CALL) {
        let Some(found) = job.call(node, Ends { segments: chunk.to_vec() }, timeout).await else {
            break;
        };
        ends.extend(found);
    }
    ends
}

/// `later` is newer than `ends`. A range's end lies in a segment only if that is still active there.
fn set_ends(draft: &mut Draft, ends: &SortedMap<SegmentId, Offset>, later: &States, now: WallTime) {
    let later = &later[&draft.vnode];
    for (id, primary) in std::mem::take(&mut draft.open) {
        let Some(row) = later.segment(id) else { continue };
        match row.end().or(ends.get(&id).copied()) {
            Some(end) => _ = draft.ends.insert(id, end),
            None => draft.open.push((id, primary)),
        }
        // Without its ledger, a restored range would show the records of aborted transactions.
        if later.ledger(id.range).is_some_and(|ledger| ledger.provisional_end.is_none()) {
            draft.export.recover_ledger(id.range, now);
        }
    }
}
