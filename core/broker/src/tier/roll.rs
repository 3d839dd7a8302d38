//! Keeps active segments from filling the log volume. Only sealed ones can be evicted, and with many ranges the
//! volume is full before any segment is.

use storage::store::Status;
use types::SegmentId;

use super::pacer::Pacer;
use super::{Env, JobContext};
use crate::api::action::SealCause;
use crate::metadata::retention_rules::ROLL_DIVISOR;
use crate::runtime::scan::STEP_PAUSE;

/// A pass is due at once when writes have taken one part in this many of the volume since the last.
const GROWTH_PARTS: u64 = 256;

/// One pass over this node's replicas. It counts the active ones of tiered topics that fill at least a block.
#[derive(Default)]
struct Pass {
    /// Larger ones are sealed. Set if the previous pass found too much.
    share: Option<u64>,
    after: Option<SegmentId>,
    count: u64,
    bytes: u64,
}

pub(super) async fn run(job: JobContext) {
    let interval = job.with(|ctx| ctx.rt.config.tier.scan_interval).await;
    let mut pass = Pass::default();
    let mut pacer = Pacer::default();
    let mut free_at_last_pass = 0;
    loop {
        if pass.after.is_none() {
            let volume = job.with(|ctx| ctx.rt.space.log_volume).await;
            let free_bytes = volume.map_or(0, |it| it.free_bytes);
            let step_bytes = volume.map_or(0, |it| it.total_bytes / GROWTH_PARTS);
            if pass.share.is_some() || free_bytes.abs_diff(free_at_last_pass) > step_bytes {
                pacer.pace.wake();
            }
            if !pacer.is_due(&job).await {
                job.sleep(interval).await;
                continue;
            }
            free_at_last_pass = free_bytes;
        }
        pass = job.with_env(move |env| pass.step(env)).await;
        // Only a full page has a successor, and the last one fits into a turn.
        if pass.after.is_some() {
            pacer.pace.count(job.with(|ctx| ctx.rt.config.scan_batch_max).await);
        }
        job.sleep(pass.after.map_or(interval, |_| STEP_PAUSE)).await;
    }
}

impl Pass {
    fn step(mut self, Env { ctx, writer, .. }: &mut Env<'_>) -> Self {
        let Some(volume) = ctx.rt.space.log_volume else { return Self::default() };
        let page_max = ctx.rt.config.scan_batch_max;
        let page = Vec::from_iter(ctx.replicas.store().replicas_after(self.after).take(page_max));
        self.after = page.last().map(|(id, _)| *id).filter(|_| page.len() == page_max);
        for (id, status) in page {
            let (Some(row), Status::Present(extent)) = (ctx.meta.segment(id), status) else { continue };
            let is_large = extent.bytes >= ctx.rt.config.tier.block_bytes as u64;
            if row.is_active() && is_large && ctx.meta.is_tiered(id.range.topic) {
                (self.count, self.bytes) = (self.count + 1, self.bytes.saturating_add(extent.bytes));
                let is_primary = row.replicas.first() == Some(&ctx.rt.config.node);
                if is_primary && self.share.is_some_and(|share| extent.bytes > share) {
                    writer.roll_active_segment(ctx, id.range, SealCause::Size);
                }
            }
        }
        if self.after.is_some() {
            return self;
        }
        let limit = volume.total_bytes / ROLL_DIVISOR;
        Self { share: (limit > 0 && self.bytes > limit).then(|| limit / self.count), ..Self::default() }
    }
}
