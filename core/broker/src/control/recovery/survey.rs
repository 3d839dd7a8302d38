//! Collects from every connected node its Raft replicas, its views of the metadata and its segment replicas.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use peer::Message;
use peer::message::survey::{Survey, SurveyReply};
use storage::store::{self, Extent, State, Status};
use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, Offset, SegmentId, VnodeId, limits};

use super::Recovery;
use super::log_search::{Found, LogSearch};
use super::plan::name_of;
use crate::api::event::{CallId, RpcId};
use crate::context::Context;
use crate::metadata::forced::{self, GroupReport};
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::Phase;
use crate::runtime::tags::control::RecoveryTimer;
use crate::runtime::tags::{Io, Rpc};

/// Unit tests use small chunks, so that every report needs several.
const CHUNK_BYTES: usize = if cfg!(test) { 1024 } else { 512 * 1024 };
const REPORT_BYTES_MAX: usize = 2 * limits::RAFT_SNAPSHOT_BYTES_MAX;
const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node keeps its report after the last request.
const REPORT_TTL: Duration = Duration::from_secs(60);
const OPENING_MAX: usize = 256;

pub(super) type Reports = SortedMap<NodeId, Report>;

/// What one node has.
#[derive(Debug, Codec)]
pub(super) struct Report {
    pub(super) connected: SortedSet<NodeId>,
    pub(super) groups: SortedMap<VnodeId, GroupReport>,
    /// Those of the wanted vnodes, and of topics that the node does not know.
    pub(super) replicas: Vec<SegmentReplica>,
    /// Snapshots of migrating topics, which may have reached only lost members.
    pub(super) in_transit: Vec<Bytes>,
    pub(super) batches: Found,
}

#[derive(Clone, Copy, Debug, Codec)]
pub(super) struct SegmentReplica {
    pub(super) segment: SegmentId,
    pub(super) base: Offset,
    pub(super) end: Offset,
    pub(super) bytes: u64,
    pub(super) is_sealed: bool,
}

/// The answering side.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    /// The report that a peer is fetching.
    encoded: Option<(NodeId, Bytes)>,
    /// After a restart, the store knows the end of an unsealed replica only once it has opened it.
    opened: SortedSet<SegmentId>,
    search: LogSearch,
    /// The requests to open a replica that are in flight.
    opening: usize,
}

impl Recovery {
    pub(crate) fn on_survey(&mut self, ctx: &mut Context, node: NodeId, call: CallId, survey: &Survey) {
        let reply = match self.job {
            Some(_) => Err("is running another recovery"),
            None => self.reporter.chunk(ctx, node, survey),
        };
        let reply = reply.unwrap_or_else(|reason| SurveyReply::Declined(reason.to_owned()));
        ctx.rt.respond(node, call, Message::SurveyReply(reply));
    }

    pub(crate) fn on_replica(&mut self, ctx: &mut Context, segment: SegmentId, reply: &store::Reply) {
        if !self.reporter.search.on_read(ctx, segment, reply) {
            self.reporter.opening -= 1;
        }
    }
}

impl Reporter {
    pub(super) fn clear(&mut self) {
        let search = Some(std::mem::take(&mut self.search)).filter(|it| !it.is_idle()).unwrap_or_default();
        *self = Self { opening: self.opening, search, ..Self::default() };
    }

    fn chunk(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        survey: &Survey,
    ) -> Result<SurveyReply, &'static str> {
        ctx.rt.after(REPORT_TTL, RecoveryTimer::DropReport);
        if survey.offset == 0 {
            self.encoded = Some((node, self.report(ctx, &survey.groups)?.to_bytes()));
        }
        let start = usize::try_from(survey.offset).unwrap_or(usize::MAX);
        let encoded = self.encoded.as_ref().filter(|(reader, all)| *reader == node && start < all.len());
        let (_, all) = encoded.ok_or("is reporting to another recovery")?;
        let end = all.len().min(start + CHUNK_BYTES);
        Ok(SurveyReply::Chunk { bytes: all.slice(start..end), is_last: end == all.len() })
    }

    fn report(&mut self, ctx: &mut Context, wanted: &SortedSet<VnodeId>) -> Result<Report, &'static str> {
        const LOADING: &str = "is still reading its data directories";
        ctx.rt.after(REPORT_TTL, RecoveryTimer::DropReport);
        if ctx.raft.has_log_failed() {
            return Err("cannot write its Raft log; repair the volume and restart that node");
        }
        if matches!(ctx.rt.phase, Phase::Recovering { replicas: None, .. }) {
            return Err(LOADING);
        }
        let has_vnodes = wanted.iter().any(|group| *group != CLUSTER);
        let mut replicas = if has_vnodes { list_replicas(ctx, wanted) } else { Vec::new() };
        if !has_vnodes {
            self.search.pause();
        }
        for &SegmentReplica { segment, is_sealed, .. } in &replicas {
            if !is_sealed && self.opening < OPENING_MAX && self.opened.insert(segment) {
                self.opening += 1;
                ctx.submit_to_store(Io::Recovery(segment), store::Request::Inspect { segment });
            }
        }
        if self.opening > 0 || !self.search.poll(ctx, &replicas) {
            return Err(LOADING);
        }
        replicas.retain(|it| is_wanted(&ctx.meta, wanted, it.segment));
        let groups = forced::group_reports(&ctx.meta, &ctx.raft, wanted).ok_or(LOADING)?;
        let in_transit = if has_vnodes { forced::in_transit_snapshots(&ctx.meta) } else { Vec::new() };
        let connected = ctx.raft.connected_peers().clone();
        let batches = self.search.found.clone();
        Ok(Report { connected, groups, replicas, in_transit, batches })
    }
}

fn is_wanted(meta: &Catalog, wanted: &SortedSet<VnodeId>, segment: SegmentId) -> bool {
    meta.owner_of(segment.range.topic).is_none_or(|vnode| wanted.contains(&vnode))
}

/// Includes the ranges of other vnodes that have transactions, because a wanted one may coordinate those.
fn list_replicas(ctx: &Context, wanted: &SortedSet<VnodeId>) -> Vec<SegmentReplica> {
    let listed = ctx.replicas.store().replicas().filter_map(|(segment, status)| {
        let Status::Present(Extent { base, end, bytes, state, .. }) = status else { return None };
        let topic = segment.range.topic;
        let is_sealed = state == State::Sealed;
        let is_wanted = is_wanted(&ctx.meta, wanted, segment)
            || ctx.meta.state_for(topic).ledger(segment.range).is_some();
        (is_wanted && !ctx.meta.has_tombstone(topic)).then_some(SegmentReplica {
            segment,
            base,
            end,
            bytes,
            is_sealed,
        })
    });
    listed.collect()
}

/// One survey of this node and its connected peers.
#[derive(Debug, Default)]
pub(super) struct Round {
    wanted: SortedSet<VnodeId>,
    /// What each request's peer has sent so far.
    in_flight: SortedMap<RpcId, BytesMut>,
    reports: Reports,
    failure: Option<String>,
}

impl Round {
    pub(super) fn start(ctx: &mut Context, reporter: &mut Reporter, wanted: &SortedSet<VnodeId>) -> Self {
        let mut round = Self { wanted: wanted.clone(), ..Self::default() };
        let local = reporter.report(ctx, wanted);
        round.record(&ctx.meta, ctx.rt.config.node, local);
        for node in ctx.raft.connected_peers().clone() {
            round.request(ctx, node, BytesMut::new());
        }
        round
    }

    /// Returns `None` until every peer has replied or timed out.
    pub(super) fn take_result(&mut self) -> Option<Result<Reports, String>> {
        self.in_flight
            .is_empty()
            .then(|| self.failure.take().map_or(Ok(std::mem::take(&mut self.reports)), Err))
    }

    fn request(&mut self, ctx: &mut Context, node: NodeId, received: BytesMut) {
        let survey = Survey { groups: self.wanted.clone(), offset: received.len() as u64 };
        self.in_flight
            .insert(ctx.rt.call(node, Rpc::Recovery, Message::Survey(survey), RPC_TIMEOUT), received);
    }

    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        rpc: RpcId,
        response: Option<Message>,
    ) {
        let Some(mut received) = self.in_flight.remove(&rpc) else { return };
        let report = match &response {
            Some(Message::SurveyReply(SurveyReply::Chunk { bytes, is_last })) => {
                received.extend_from_slice(bytes);
                if !is_last && !bytes.is_empty() && received.len() < REPORT_BYTES_MAX {
                    return self.request(ctx, node, received);
                }
                Report::from_bytes(received.freeze()).map_err(|_| "sent an invalid or oversized report")
            }
            Some(Message::SurveyReply(SurveyReply::Declined(reason))) => Err(reason.as_str()),
            _ => Err("did not answer, or runs a release without `malachi cluster recover`"),
        };
        self.record(&ctx.meta, node, report);
    }

    fn record(&mut self, meta: &Catalog, node: NodeId, report: Result<Report, &str>) {
        match report {
            Ok(report) => drop(self.reports.insert(node, report)),
            Err(reason) => self.failure = Some(format!("{} {reason}", name_of(meta.cluster(), node))),
        }
    }
}
