//! Advances the producer snapshots that no primary has advanced, as after a failover, a restart or a restore.
//!
//! The vnode leader scans one segment at a time. That needs neither a primary nor room on a data volume, so idle,
//! sealed and trashed topics are covered too. It does not matter which leader or primary proposes an update first.
//!
//! After a restart, every range needs a scan. So a node's scans together read no faster than its repairs may.

use std::time::Duration;

use storage::store::Reply;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, Offset, RangeId};

use super::chunk::{ChunkEvent, Progress};
use super::kafka_recovery::KafkaProducers;
use super::{Env, Ranges};
use crate::context::Context;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::write::{SnapshotProposal, WriteTimer};

/// Leaves time for the primary's own update, and keeps the scans out of a failover's pause.
const SCAN_DELAY: Duration = Duration::from_secs(1);
const SCANS_MAX: usize = 4;
/// How far the scans may get ahead of their rate.
const BURST: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct SnapshotScans {
    /// Each waits for a chunk.
    running: SortedMap<RangeId, Scan>,
    /// Each waits for `paid_at`.
    paused: SortedMap<RangeId, Scan>,
    /// When the rate will have allowed the reads so far.
    paid_at: Instant,
    proposed: SortedSet<RangeId>,
    queued: SortedSet<RangeId>,
    /// The queue is served in turn, so that ranges whose scans keep failing block no others.
    last_started: Option<RangeId>,
    /// A scan has started since the periodic pass last asked.
    has_started: bool,
}

#[derive(Debug)]
struct Scan {
    producers: KafkaProducers,
    end: Offset,
}

/// Whether the range's snapshot is behind, and this node has to see to it.
fn is_due(ctx: &Context, id: RangeId) -> bool {
    let vnode = ctx.meta.state_for(id.topic);
    vnode.sealed_end_of(id).is_some_and(|end| vnode.awaits_producers(id, end))
        && ctx.raft.topic_leadership(&ctx.meta, id.topic).is_some()
        && ctx.serves_topic(id.topic)
}

impl SnapshotScans {
    /// Returns whether a scan is due.
    pub(crate) fn queue_if_due(&mut self, ctx: &mut Context, id: RangeId) -> bool {
        if !is_due(ctx, id) {
            return false;
        }
        self.queued.insert(id);
        ctx.rt.timers.set_earliest(WriteTimer::ScanProducers, ctx.rt.now.plus(SCAN_DELAY));
        true
    }

    pub(super) fn take_has_started(&mut self) -> bool {
        std::mem::take(&mut self.has_started)
    }

    fn dequeue(&mut self) -> Option<RangeId> {
        let next = self.last_started.and_then(|last| self.queued.range(last..).find(|id| **id != last));
        let id = *next.or(self.queued.first())?;
        self.queued.remove(&id);
        self.last_started = Some(id);
        Some(id)
    }

    fn start(&mut self, env: &mut Env<'_>, id: RangeId) {
        if !is_due(env.ctx, id)
            || self.running.contains_key(&id)
            || self.paused.contains_key(&id)
            || self.proposed.contains(&id)
        {
            return;
        }
        self.has_started = true;
        let vnode = env.ctx.meta.state_for(id.topic);
        let oldest = vnode.segment_at(id, vnode.producers_end(id));
        let end = oldest.and_then(|(_, row)| row.next_start()).or(vnode.sealed_end_of(id));
        let end = end.expect("a range that is due has a row");
        let scan = Scan { producers: KafkaProducers::before(vnode, id, end), end };
        self.advance(env, id, scan);
    }

    fn charge(&mut self, ctx: &Context, event: &ChunkEvent<'_>) {
        if let ChunkEvent::Read(_, ReplicaResponse::Store(Reply::Read(frames))) = event {
            let bytes: u64 = frames.iter().map(|frame| frame.header.frame_len()).sum();
            let micros = bytes.saturating_mul(1_000_000) / ctx.rt.config.repair_bytes_per_second.max(1);
            self.paid_at = self.paid_at.max(ctx.rt.now).plus(Duration::from_micros(micros));
        }
    }

    fn advance(&mut self, env: &mut Env<'_>, id: RangeId, mut scan: Scan) {
        if self.paid_at > env.ctx.rt.now.plus(BURST) && scan.producers.needs_chunk(env.ctx, id) {
            self.paused.insert(id, scan);
            env.ctx.rt.timers.set_earliest(WriteTimer::ScanProducers, self.paid_at);
        } else if scan.producers.read_tail(env, id) {
            self.running.insert(id, scan);
        } else if let Some(update) = scan.producers.snapshot_update(env.ctx, id, scan.end) {
            self.proposed.insert(id);
            env.ctx.propose(&update, SnapshotProposal(id));
        }
    }
}

impl Ranges {
    pub(in crate::write) fn start_snapshot_scans(&mut self, ctx: &mut Context) {
        let scans = &mut self.snapshot_scans;
        let env = &mut Env { ctx, shared: &mut self.shared };
        for (id, scan) in std::mem::take(&mut scans.paused) {
            if is_due(env.ctx, id) {
                scans.advance(env, id, scan);
            }
        }
        while scans.running.len() + scans.paused.len() + scans.proposed.len() < SCANS_MAX
            && let Some(id) = scans.dequeue()
        {
            scans.start(env, id);
        }
    }

    /// Hands the event to the scan or the primary that has the ticket, if either still does.
    pub(in crate::write) fn on_kafka_chunk_event(
        &mut self,
        ctx: &mut Context,
        id: RangeId,
        ticket: u64,
        event: &ChunkEvent<'_>,
    ) {
        let scans = &mut self.snapshot_scans;
        if !scans.running.get(&id).is_some_and(|scan| scan.producers.awaits(ticket)) {
            self.update(ctx, id, |range, env| range.on_kafka_chunk_event(env, ticket, event));
            return self.run_follow_ups(ctx);
        }
        let mut scan = scans.running.remove(&id).expect("looked up above");
        scans.charge(ctx, event);
        let env = &mut Env { ctx, shared: &mut self.shared };
        // The periodic pass queues a failed scan again.
        if scan.producers.on_chunk_event(env, id, event) != Progress::Unavailable {
            scans.advance(env, id, scan);
        }
        self.start_snapshot_scans(ctx);
    }

    pub(in crate::write) fn on_snapshot_proposal(&mut self, ctx: &mut Context, id: RangeId, succeeded: bool) {
        self.snapshot_scans.proposed.remove(&id);
        if succeeded {
            self.snapshot_scans.queued.insert(id);
        }
        self.start_snapshot_scans(ctx);
    }
}
