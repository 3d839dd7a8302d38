//! Compares a node's replicas with the metadata, once in each process.
//!
//! A node can return without some of its files, and only it can find that out cheaply. It reports a lag for each sealed
//! segment that it does not have in full, and for each open one. When all of those have committed, it tells its peers
//! with every heartbeat. Until then, no partition that it stores has a full ISR.
//!
//! This reads no file. A node starts with the rows of all topics that list it, and keeps them.

use std::time::Duration;

use metadata::machine::Version;
use metadata::vnode::Segment;
use storage::store::Status;
use types::{SegmentId, VnodeId};

use super::rejoin::is_complete;
use super::updates::Updates;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::InternalEvent;
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::maintenance::IsrTimer;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Audit {
    scan: Scan<(VnodeId, SegmentId)>,
    is_scanned: bool,
}

impl Audit {
    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        if ctx.rt.liveness.has_audited_replicas {
            return;
        }
        match event {
            InternalEvent::Serving | InternalEvent::ClusterChanged => {}
            // The topic may have passed the scan, or its reports may have found no vnode.
            InternalEvent::TopicMigrated(_) => *self = Self::default(),
            _ => return,
        }
        if ctx.meta.cluster().version() >= Version::RELEASE_0_6 {
            ctx.rt.timers.set_earliest(IsrTimer::Audit, ctx.rt.now);
        }
    }

    pub(super) fn step(&mut self, ctx: &mut Context, updates: &mut Updates) {
        if !self.is_scanned && can_record_lags(&ctx.meta) {
            self.is_scanned = self.scan_next(ctx, updates);
            if !self.is_scanned {
                return ctx.rt.after(STEP_PAUSE, IsrTimer::Audit);
            }
        }
        let is_in_transit = ctx.meta.in_transit().next().is_some();
        if !self.is_scanned || is_in_transit || updates.is_reporting(ctx.rt.config.node) {
            return ctx.rt.after(POLL_INTERVAL, IsrTimer::Audit);
        }
        ctx.rt.liveness.has_audited_replicas = true;
        ctx.emit(InternalEvent::ReplicasAudited);
    }

    /// Returns whether the scan has finished.
    fn scan_next(&mut self, ctx: &mut Context, updates: &mut Updates) -> bool {
        let local = ctx.rt.config.node;
        let store = ctx.replicas.store();
        let mut budget = ctx.rt.config.scan_batch_max;
        let mut doubtful = Vec::new();
        let segments = |after| ctx.meta.segments_after(after, |_| true);
        let is_finished = self.scan.step(&mut budget, segments, |(_, segment), row: &Segment| {
            let has_all_records =
                || matches!(store.status(segment), Some(Status::Present(extent)) if is_complete(row, &extent));
            if row.replicas.contains(&local) && !has_all_records() {
                doubtful.push(segment);
            }
            Visit::Cost(1)
        });
        for segment in doubtful {
            updates.report(ctx, segment, local);
        }
        is_finished
    }
}

fn can_record_lags(meta: &Catalog) -> bool {
    let has_lags = |vnode: VnodeId| meta.vnode_state(vnode).version() >= Version::RELEASE_0_6;
    meta.is_fully_loaded() && meta.ring_vnodes().into_iter().all(has_lags)
}
