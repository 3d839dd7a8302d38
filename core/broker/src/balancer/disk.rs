//! Measures this node's log volume, and its own part of that.
//!
//! A node's *usable space* is what its own replicas take, plus what is free. The cluster evens out the replicas'
//! fractions of that, so the disks become full together, even if they hold other files. Whether a node is nearly full
//! depends only on the used fraction of its volume.

use placement::load::DiskUse;
use storage::store::Status;

use super::{Balancer, Job, round_period};
use crate::context::Context;
use crate::runtime::pace::{Pace, Turn};
use crate::runtime::scan::{Scan, Visit};

/// The replicas are counted again at once when the volume's use has changed by one part in this many of their size.
const CHANGE_PARTS: u64 = 256;
/// Less than this is the noise of Raft logs and other files.
const CHANGE_BYTES_MIN: u64 = 16 << 20;

/// The size of the local replicas. A survey does not wait for the count, because there may be millions.
#[derive(Debug, Default)]
pub(super) struct Stored {
    bytes: u64,
    is_counting: bool,
    pace: Pace,
    /// The volume's used bytes when the last count began.
    counted_at_use: u64,
}

impl Balancer {
    /// Starts the count for the next survey, if it is due. `None` if the volume reports no size.
    pub(super) fn measure_disk(&mut self, ctx: &Context) -> Option<DiskUse> {
        let space = ctx.rt.space.log_volume.filter(|space| space.total_bytes > 0)?;
        let used_bytes = space.total_bytes.saturating_sub(space.free_bytes);
        let stored = &mut self.stored;
        if used_bytes.abs_diff(stored.counted_at_use) > CHANGE_BYTES_MIN.max(stored.bytes / CHANGE_PARTS) {
            stored.pace.wake();
        }
        if !stored.is_counting && stored.pace.is_due(Turn::new(&ctx.rt.config, round_period(ctx))) {
            stored.is_counting = true;
            stored.counted_at_use = used_bytes;
            self.jobs.spawn(count);
        }
        Some(DiskUse {
            used_bytes,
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
            env.balancer.stored.pace.count(1);
            Visit::Cost(1)
        })
    });
    let (_, bytes) = counting.await;
    job.with_env(move |env| {
        env.balancer.stored.bytes = bytes;
        env.balancer.stored.is_counting = false;
    })
    .await;
}
