//! The replicas of one replacement. They all get each request, and all must succeed before the next.

use metadata::vnode::{Segment, Stall};
use placement::rank::{Item, rank};
use storage::format::batch::Batch;
use storage::store::{Reply, Report, Request};
use types::collections::SharedSort;
use types::{NodeId, Offset, SegmentId, SegmentSeq, WallTime};

use crate::context::Context;
use crate::metadata::redundancy::Redundancy;
use crate::metadata::{assignments, nodes, placement_rules};
use crate::replica::EPOCH_FIRST;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::maintenance::MaintenanceIo;

#[derive(Debug)]
pub(super) struct Output {
    pass: u64,
    pub(super) segment: SegmentId,
    pub(super) replicas: Vec<NodeId>,
    /// The segments that it replaces, including the one being read.
    pub(super) inputs: Vec<(SegmentSeq, Segment)>,
    pub(super) bytes: u64,
    offsets: std::ops::Range<Offset>,
    appended_at: WallTime,
    awaited: usize,
}

impl Output {
    /// Prefers the nodes of `first`, and does without a full or `suspect` one if another can stand in.
    pub(super) fn place(
        ctx: &Context,
        pass: u64,
        segment: SegmentId,
        first: (SegmentSeq, Segment),
        suspect: Option<NodeId>,
    ) -> Option<Self> {
        let meta = &ctx.meta;
        let topic = segment.range.topic;
        let old = &first.1.replicas;
        let rules = placement_rules::segment_rules(meta, topic);
        let factor = placement_rules::replication_factor(meta, segment.range);
        let redundancy = Redundancy::of_replacement(meta, segment.range, old.len());
        let mut ranked =
            rank(Item::Segment(segment), &Vec::from_iter(nodes::node_view(&ctx.rt, meta).eligible));
        ranked.shared_sort_by_key(|node| old.iter().position(|it| it == node).unwrap_or(usize::MAX));
        let assignment = assignments::in_force(meta, segment.range);
        if let Some(assignment) = assignment {
            ranked.retain(|node| assignment.replicas.contains(node) || old.contains(node));
            ranked.shared_sort_by_key(|node| assignment.rank(*node));
        }
        let choose = |nodes: &[NodeId]| {
            let assigned =
                nodes.get(..redundancy.wanted).filter(|set| assignment.is_some() && rules.accepts(set));
            let set = assigned.map_or_else(|| rules.choose(nodes, redundancy.wanted), <[NodeId]>::to_vec);
            let is_wide = set.len() >= placement_rules::replicas_min(meta, factor)
                && redundancy.is_met_by(&ctx.rt, meta, &set);
            (rules.accepts(&set) && is_wide).then_some(set)
        };
        let healthy =
            ranked.iter().copied().filter(|node| Some(*node) != suspect && !nodes::is_full(&ctx.rt, *node));
        let replicas = choose(&Vec::from_iter(healthy)).or_else(|| choose(&ranked))?;
        let offsets = first.1.start..first.1.start;
        let appended_at = WallTime(0);
        Some(Self {
            pass,
            segment,
            replicas,
            inputs: vec![first],
            bytes: 0,
            offsets,
            appended_at,
            awaited: 0,
        })
    }

    /// Whether these replicas are enough to let those of `input` go.
    pub(super) fn can_replace(&self, ctx: &Context, input: SegmentSeq) -> bool {
        let row = ctx.meta.segment(SegmentId { seq: input, ..self.segment });
        let current = row.map_or(0, |row| row.replicas.len());
        let redundancy = Redundancy::of_replacement(&ctx.meta, self.segment.range, current);
        // Records must not return to a node that a reassignment has taken them from.
        let assignment = assignments::in_force(&ctx.meta, self.segment.range);
        let may_hold = |node: &NodeId| {
            assignment.is_none_or(|assignment| assignment.replicas.contains(node))
                || row.is_some_and(|row| row.replicas.contains(node))
        };
        self.replicas.iter().all(may_hold) && redundancy.is_met_by(&ctx.rt, &ctx.meta, &self.replicas)
    }

    pub(super) fn input_bytes(&self) -> u64 {
        self.inputs.iter().map(|(_, row)| row.sealed_bytes()).fold(0, u64::saturating_add)
    }

    /// The epoch is that of a backfill, which the store flushes without delay.
    pub(super) fn create(&mut self, ctx: &mut Context) {
        let segment = self.segment;
        let base = self.offsets.start;
        let epoch = EPOCH_FIRST.next();
        self.send(ctx, &Request::Create { segment, base, epoch, expect_full: false, rebuilding: true });
    }

    pub(super) fn append(&mut self, ctx: &mut Context, mut batches: Vec<Batch>) {
        for Batch { header, .. } in &mut batches {
            assert_eq!(header.base_offset, self.offsets.end, "a replacement covers every offset");
            // Times may fall back between segments, but not within one.
            self.appended_at = self.appended_at.max(header.append_time);
            header.append_time = self.appended_at;
            self.offsets.end = header.end_offset();
            self.bytes += header.frame_len();
        }
        self.send(ctx, &Request::Append { segment: self.segment, epoch: EPOCH_FIRST.next(), batches });
    }

    pub(super) fn seal(&mut self, ctx: &mut Context) {
        let end = self.offsets.end;
        assert_eq!(
            self.inputs.last().and_then(|(_, row)| row.end()),
            Some(end),
            "a replacement ends with its run"
        );
        self.send(ctx, &Request::Seal { segment: self.segment, end, at: ctx.rt.wall });
    }

    pub(super) fn verify(&mut self, ctx: &mut Context) {
        self.send(ctx, &Request::Verify { segment: self.segment });
    }

    fn send(&mut self, ctx: &mut Context, request: &Request) {
        self.awaited = self.replicas.len();
        for node in &self.replicas {
            ctx.request_replica(*node, MaintenanceIo::Compaction(self.pass), request.clone());
        }
    }

    /// Returns whether all replicas have now done the request.
    pub(super) fn on_reply(
        &mut self,
        ctx: &Context,
        node: NodeId,
        reply: ReplicaResponse,
    ) -> Result<bool, Stall> {
        let intact =
            Report { records: self.offsets.end.since(self.offsets.start), bytes: self.bytes, damage: None };
        match reply.into_store_reply() {
            Reply::Created | Reply::Appended { .. } | Reply::Sealed(_) => {}
            Reply::Verified(report) if report == intact => {}
            _ if nodes::is_full(&ctx.rt, node) => return Err(Stall::DiskFull { node }),
            _ => return Err(Stall::WriteFailed { node }),
        }
        self.awaited -= 1;
        Ok(self.awaited == 0)
    }
}
