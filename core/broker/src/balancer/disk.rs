//! Measures this node's log volume, and its own part of that.

use placement::load::DiskUse;
use storage::store::Status;

use super::{Balancer, Job};
use crate::context::Context;
use crate::runtime::scan::{Scan, Visit};

/// The size of the local replicas. A survey does not wait for the count, because there may be millions.
#[derive(Debug, Default)]
pub(super) struct Stored {
    bytes: u64,
    is_counting: bool,
}

impl Balancer {
    /// Starts the count for the next survey. `None` if the volume reports no size.
    pub(super) fn measure_disk(&mut self, ctx: &Context) -> Option<DiskUse> {
        let space = ctx.rt.space.log_volume.filter(|space| space.total_bytes > 0)?;
        if !self.stored.is_counting {
            self.stored.is_counting = true;
            self.jobs.spawn(count);
        }
        Some(DiskUse {
            used_bytes: space.total_bytes.saturating_sub(space.free_bytes),
            capacity_bytes: space.total_bytes.saturating_sub(space.headroom_bytes),
            stored_bytes: self.stored.bytes,
        })
    }
}

async fn count(job: Job) {
    let counting = job.scan((Scan::default(), 0_u64), |(scan, bytes), env| {
        let store = env.ctx.replicas.store();
        let mut budget = env.ctx.rt.config.scan_batch_max;
        let replicas = |after| store.replicas_after(after);
        scan.step(&mut budget, replicas, |_, status| {
            if let Status::Present(extent) = status {
                *bytes = bytes.saturating_add(extent.bytes);
            }
            Visit::Cost(1)
        })
    });
    let (_, bytes) = counting.await;
    job.with_env(move |env| env.balancer.stored = Stored { bytes, is_counting: false }).await;
}
