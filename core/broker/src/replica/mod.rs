//! Owns the segment store, and offers one interface to local and remote replicas.
//!
//! - Each request gets exactly one response, always after the call that made it has returned.
//! - Requests for one segment with the same priority arrive in order.

mod append_batcher;
mod attempts;
mod copy_budget;
mod delete_precondition;
pub(crate) mod disk_health;
mod guard;
mod inbound;
mod remote;
mod selector;
mod translate;
mod zone_reads;

use std::time::Duration;

use peer::Message;
use peer::message::replica;
use storage::disk;
use storage::store::{self, Damage, DamageClass, Request, SegmentStore};
use types::collections::SortedMap;
use types::{Epoch, NodeId, SegmentId, limits};

use crate::api::action::{Action, LogEvent, StopReason};
use crate::api::event::Volume;
use crate::api::repair_log::RepairLogEvent;
use crate::budget::Limits;
use crate::metadata::Catalog;
use crate::probe::probe;
use crate::runtime::tags::Io;
use crate::runtime::tags::replica::{ReplicaRpc, ReplicaTimer};
use crate::runtime::tags::write::{WriteIo, WriteStep};
use crate::runtime::{Completion, InternalEvent, Lifecycle, ReplicaResponse, Runtime};
use disk_health::DiskHealth;

pub(crate) use attempts::{Attempts, Verdict};
pub(crate) use copy_budget::{SMALL_BATCH_BYTES, Span, largest_batch_bytes, shrink_reservation};
pub(crate) use replication::source::Source;
pub(crate) use translate::storage_error;
pub(crate) use zone_reads::SegmentRead;

/// The epoch of a newly registered segment.
pub(crate) const EPOCH_FIRST: Epoch = Epoch(1);
/// Replaces the epoch in the reply to a fence if the replica still lacks a tail that it dropped as torn. The
/// sender knows the real epoch.
pub(crate) const EPOCH_TORN: Epoch = Epoch(0);
/// Timeout for a request that needs at most one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for creating the replica of a new segment on a disk that is busy with other writes.
pub(crate) const BUSY_CREATE_TIMEOUT: Duration = Duration::from_secs(15);
/// A new replica takes several fsyncs, and waits for those of the seals and creations before it.
const CREATE_FSYNCS_MAX: u32 = 40;
const CREATE_EXTRA_MAX: Duration = Duration::from_secs(60);
/// Timeout for a read or a timestamp lookup.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeouts grow by a second for this many bytes, or a slow link could never carry a large batch.
const BYTES_PER_SECOND_MIN: usize = 2 * 1024 * 1024;
/// Timeout for a request that reads the entire replica.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(120);
const STORE_TICK: Duration = Duration::from_millis(250);
/// Maximum number of unrecognized file names logged at startup.
const UNKNOWN_NAMES_MAX: usize = 10;

#[derive(Debug)]
pub(crate) struct Replicas {
    store: Box<dyn SegmentStore>,
    /// Empty between calls. Kept for its capacity.
    store_actions: Vec<store::Action>,
    waiters: SortedMap<store::RequestId, (Io, SegmentId)>,
    next_request: u64,
    /// Appends to send at the end of the event batch.
    appends: SortedMap<(NodeId, SegmentId), append_batcher::AppendGroup>,
    inbound: SortedMap<NodeId, inbound::InboundLoad>,
    delete_precondition: delete_precondition::DeletePrecondition,
    disk_health: DiskHealth,
    pub(crate) remote: remote::RemoteReader,
    pub(crate) copy_budget: copy_budget::CopyBudget,
    /// Until when new segments should not be placed on each node.
    avoided: SortedMap<NodeId, types::Instant>,
    /// When each node last finished a write, if that was recently.
    written_at: SortedMap<NodeId, types::Instant>,
    zone: zone_reads::ZoneReads,
}

impl Replicas {
    pub(crate) fn new(store: Box<dyn SegmentStore>, budget: &Limits) -> Self {
        Self {
            store,
            store_actions: Vec::new(),
            waiters: SortedMap::new(),
            next_request: 0,
            appends: SortedMap::new(),
            inbound: SortedMap::new(),
            delete_precondition: Default::default(),
            disk_health: DiskHealth::default(),
            remote: remote::RemoteReader::default(),
            copy_budget: copy_budget::CopyBudget::new(budget),
            avoided: SortedMap::new(),
            written_at: SortedMap::new(),
            zone: zone_reads::ZoneReads::default(),
        }
    }

    pub(crate) fn store(&self) -> &dyn SegmentStore {
        &*self.store
    }

    /// Status of this node's replica of `segment`, if it has one.
    pub(crate) fn local(&self, segment: SegmentId) -> Option<store::Status> {
        self.store.status(segment)
    }

    pub(crate) fn is_quarantined(&self, segment: SegmentId) -> bool {
        let Some(store::Status::Present(extent)) = self.local(segment) else { return false };
        matches!(extent.state, store::State::Quarantined(_))
    }

    pub(crate) fn has_topic(&self, topic: types::TopicId) -> bool {
        let range = types::RangeId { topic, seq: types::RangeSeq(0) };
        let store = self.store();
        let first = SegmentId { range, seq: types::SegmentSeq(0) };
        store.status(first).is_some()
            || store.replicas_after(Some(first)).next().is_some_and(|(id, _)| id.range.topic == topic)
    }

    pub(crate) fn disk_health(&self) -> &DiskHealth {
        &self.disk_health
    }

    pub(crate) fn mark_disk_slow(&mut self, rt: &Runtime) {
        self.disk_health.mark_slow(rt.now);
    }

    pub(crate) fn start(&mut self, rt: &mut Runtime) {
        rt.timers.set(ReplicaTimer::StoreTick, rt.now);
        self.store.start(&mut self.store_actions);
        self.drain(rt);
    }

    pub(crate) fn checkpoint_for_shutdown(&mut self, rt: &mut Runtime) {
        self.store.checkpoint_for_shutdown(&mut self.store_actions);
        self.drain(rt);
    }

    pub(crate) fn expect_reader(&mut self, rt: &Runtime, segment: SegmentId, from: types::Offset) {
        self.store.expect_reader(rt.now, segment.range, from);
    }

    pub(crate) fn set_tail_cache_bytes(&mut self, bytes: usize) {
        self.store.set_tail_cache_bytes(bytes);
    }

    pub(crate) fn on_disk_completion(&mut self, rt: &mut Runtime, completion: disk::Completion) {
        self.store.complete(rt.now, completion, &mut self.store_actions);
        self.drain(rt);
    }

    /// The `Flush` timer only has to wake the node, because a flush ends every batch of events.
    pub(crate) fn on_timer(&mut self, rt: &mut Runtime, meta: &Catalog, timer: ReplicaTimer) {
        if timer == ReplicaTimer::HeldReads {
            self.release_held_reads(rt, meta);
        } else if timer == ReplicaTimer::StoreTick {
            rt.after(STORE_TICK, timer);
            self.written_at.retain(|_, at| rt.now.since(*at) < WRITE_TIMEOUT);
            let is_measured_full = rt.space.log_volume.is_some_and(|volume| volume.is_full());
            if !is_measured_full && self.disk_health.expire_lack_of_space(rt.now) {
                rt.set_log_volume_full(false);
            }
            self.remote.tick(rt, meta);
            self.tick_zone_reads(rt, meta);
            self.store.set_erasure_period(rt.config.settings().erase_files);
            self.store.tick(rt.now, &mut self.store_actions);
            let is_sealed = |id| meta.segment(id).is_some_and(|segment| !segment.is_active());
            self.store.release_entries(&is_sealed, &mut self.store_actions);
            self.drain(rt);
        }
    }

    /// Sends the queued appends and lets the store write them.
    pub(crate) fn flush(&mut self, rt: &mut Runtime, meta: &Catalog) {
        self.flush_appends(rt, meta);
        if std::mem::take(&mut self.zone.has_written) {
            self.release_held_reads(rt, meta);
        }
        loop {
            self.store.flush(rt.now, &mut self.store_actions);
            if self.store_actions.is_empty() {
                break;
            }
            self.drain(rt);
        }
        if let Some(at) = self.store.next_flush() {
            rt.timers.set(ReplicaTimer::Flush, at);
        }
    }

    /// Submits a request to the local store.
    pub(crate) fn submit(&mut self, rt: &mut Runtime, tag: Io, request: Request) {
        if request.is_mutating()
            && let Some((tag, append)) = self.take_appends(rt.config.node, request.segment())
        {
            self.submit(rt, tag, append);
        }
        if let Request::Seal { segment, end, .. } = request
            && let Some(store::Status::Present(extent)) = self.local(segment)
            && matches!(extent.state, store::State::Active | store::State::Stopped(_))
            && extent.end > end
        {
            let records = extent.end.since(end);
            rt.log(LogEvent::Repair(RepairLogEvent::Truncating { segment, end, records }));
        }
        assert!(self.store_actions.is_empty(), "the store's actions are drained after every call");
        let id = store::RequestId(self.next_request);
        self.next_request += 1;
        self.waiters.insert(id, (tag, request.segment()));
        self.disk_health.on_request(rt.now, id, &request);
        self.store.request(rt.now, id, request, &mut self.store_actions);
        self.drain(rt);
    }

    fn drain(&mut self, rt: &mut Runtime) {
        for action in self.store_actions.drain(..) {
            match action {
                store::Action::Disk(job) => rt.out.push(Action::Disk(Volume::Log, job)),
                store::Action::Reply(id, mut reply) => {
                    self.disk_health.on_reply(rt.now, id, &reply);
                    if is_write(&reply) {
                        self.written_at.insert(rt.config.node, rt.now);
                        self.zone.has_written = true;
                    }
                    rt.set_log_volume_full(self.disk_health.is_full());
                    if matches!(reply, store::Reply::Deleted) {
                        rt.emit(InternalEvent::ReplicaDeleted);
                    }
                    let (tag, segment) = self.waiters.remove(&id).expect("the store answers a request once");
                    if matches!(reply, store::Reply::Quarantined) {
                        rt.emit(InternalEvent::ReplicaLags(segment, rt.config.node));
                    }
                    if let store::Reply::Fenced(extent) = &mut reply
                        && self.store.torn_end(segment).is_some()
                    {
                        extent.epoch = EPOCH_TORN;
                    }
                    respond(rt, rt.config.node, tag, ReplicaResponse::Store(reply));
                }
                store::Action::Started { replicas, foreign } => {
                    if !foreign.is_empty() {
                        let names = foreign.iter().take(UNKNOWN_NAMES_MAX).cloned().collect();
                        rt.log(LogEvent::UnknownFiles { count: foreign.len(), names });
                    }
                    rt.complete(Completion::Lifecycle(Lifecycle::StoreStarted(replicas)));
                }
                store::Action::StartFailed(error) => {
                    rt.stop(StopReason::Unreadable { volume: Volume::Log, detail: error.to_string() });
                }
                store::Action::LogEvent(event) => {
                    use store::LogEvent::{StateLogDegraded, StateLogFailed, StateLogLost};
                    probe!("replica: one state log file stands in for the other", event == StateLogDegraded);
                    probe!("replica: a lost state log fences the replicas", event == StateLogLost);
                    probe!("replica: a write to the state log fails", matches!(event, StateLogFailed { .. }));
                    self.disk_health.on_log_event(&event);
                    if let store::LogEvent::Quarantined { segment, .. } = event {
                        rt.emit(InternalEvent::ReplicaLags(segment, rt.config.node));
                    }
                    rt.log(LogEvent::Store(event));
                }
            }
        }
    }

    /// Sends a request to a local or remote replica. The location answers only `Read` and `SeekTime`.
    pub(crate) fn request(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        source: Source,
        tag: Io,
        request: Request,
    ) {
        let Source::Node(node) = source else { return self.remote.request(rt, meta, tag, &request) };
        if node != rt.config.node {
            if request.is_mutating() {
                self.flush_appends_to(rt, meta, node, request.segment());
            }
            let transfer = if is_bulk(meta, tag, &request) { Transfer::Bulk } else { Transfer::Ordinary };
            send_rpc(rt, node, tag, request, transfer);
        } else if self.delete_precondition.check(node, &request) {
            self.submit(rt, tag, request);
        } else {
            respond(rt, node, tag, ReplicaResponse::Unreachable);
        }
    }

    /// Passes a remote replica's response on to the owner that made the request.
    pub(crate) fn on_rpc(
        &mut self,
        rt: &mut Runtime,
        node: NodeId,
        rpc: ReplicaRpc,
        response: Option<Message>,
    ) {
        let response = match (response, rpc.retry) {
            (Some(Message::ReplicaReply(replica::Reply::TooLarge)), Some(request)) => {
                return send_rpc(rt, node, rpc.tag, *request, Transfer::LargeRead);
            }
            (Some(Message::ReplicaReply(reply)), _) => translate::reply_from_peer(rpc.segment, reply)
                .map_or(ReplicaResponse::Unreachable, ReplicaResponse::Store),
            _ => ReplicaResponse::NoReply,
        };
        if matches!(&response, ReplicaResponse::Store(reply) if is_write(reply)) {
            self.written_at.insert(node, rt.now);
        }
        respond(rt, node, rpc.tag, response);
    }

    /// Whether the node's disk has recently finished a write. If so, it is at worst busy, and not hung.
    pub(crate) fn is_making_progress(&self, now: types::Instant, node: NodeId) -> bool {
        self.written_at.get(&node).is_some_and(|at| now.since(*at) < WRITE_TIMEOUT)
    }
}

/// How much longer `node` may take to create a replica, because its fsyncs are known to be slow. With a fixed timeout,
/// a cluster whose disks are all slow would abandon each new segment in turn.
pub(crate) fn create_extra(rt: &Runtime, node: NodeId) -> Duration {
    let fsync = rt.liveness.long_fsyncs.get(&node).copied().unwrap_or_default();
    fsync.saturating_mul(CREATE_FSYNCS_MAX).min(CREATE_EXTRA_MAX)
}

/// How long a node may take to read a batch from a peer, and to append it.
pub(crate) fn copy_timeout(batch_bytes: usize) -> Duration {
    READ_TIMEOUT + WRITE_TIMEOUT + Duration::from_secs((batch_bytes / BYTES_PER_SECOND_MIN) as u64)
}

fn is_write(reply: &store::Reply) -> bool {
    use store::Reply::{Appended, Created, Fenced, Sealed};
    matches!(reply, Created | Appended { .. } | Fenced(_) | Sealed(_))
}

fn respond(rt: &mut Runtime, source: impl Into<Source>, tag: Io, response: ReplicaResponse) {
    rt.complete(Completion::Replica { source: source.into(), tag, response });
}

/// Whether to send the request at low priority.
fn is_bulk(meta: &Catalog, tag: Io, request: &Request) -> bool {
    let is_background = match tag {
        Io::Write(WriteIo(_, WriteStep::Replicate { bulk, .. })) => bulk,
        Io::Maintenance(tag) => tag.is_bulk(),
        Io::Job(_) => true,
        _ => false,
    };
    match request {
        Request::Append { batches, .. } if is_background => {
            let bytes: u64 = batches.iter().map(|batch| batch.header.frame_len()).sum();
            bytes <= limits::REPLICA_BULK_READ_BYTES_MAX as u64
        }
        // Reads of sealed segments are catch-up traffic.
        Request::Read { segment, .. } => {
            is_background || meta.segment(*segment).is_none_or(|row| !row.is_active())
        }
        _ => false,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transfer {
    Ordinary,
    Bulk,
    /// Repeats a read whose batch was too large for a bulk stream.
    LargeRead,
}

fn send_rpc(rt: &mut Runtime, node: NodeId, tag: Io, request: Request, transfer: Transfer) {
    if !rt.liveness.is_up(node) {
        return respond(rt, node, tag, ReplicaResponse::Unreachable);
    }
    let segment = request.segment();
    let bulk = transfer == Transfer::Bulk;
    let message = translate::to_peer(&request, bulk);
    let bytes = match transfer {
        Transfer::LargeRead => limits::REPLICA_FRAME_BYTES_MAX,
        Transfer::Ordinary | Transfer::Bulk => translate::request_bytes(&message.request),
    };
    if bytes > limits::REPLICA_FRAME_BYTES_MAX {
        let refused = storage_error("the batch is too large to send".to_owned());
        return respond(rt, node, tag, ReplicaResponse::Store(store::Reply::Failed(refused)));
    }
    let timeout = match request {
        Request::Read { .. } | Request::SeekTime { .. } => READ_TIMEOUT,
        Request::Verify { .. } => VERIFY_TIMEOUT,
        Request::Create { epoch: EPOCH_FIRST, rebuilding: false, .. } => {
            BUSY_CREATE_TIMEOUT + create_extra(rt, node)
        }
        _ => WRITE_TIMEOUT,
    };
    let timeout = timeout + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
    let retry = (bulk && matches!(request, Request::Read { .. })).then(|| Box::new(request));
    rt.call(node, ReplicaRpc { segment, tag, retry }, Message::Replica(message), timeout);
}

impl ReplicaResponse {
    /// Converts transport failures into store errors, for callers that try another replica on any failure.
    pub(crate) fn into_store_reply(self) -> store::Reply {
        match self {
            Self::Store(reply) => reply,
            Self::Unreachable => store::Reply::Failed(storage_error("the node cannot be reached".to_owned())),
            Self::NoReply => store::Reply::Failed(storage_error("the node did not reply".to_owned())),
        }
    }
}

/// Whether the error says that the node has no replica that it can open. A `Create` overwrites what is there.
pub(crate) fn is_absent_or_unreadable(error: &store::Error) -> bool {
    matches!(error, store::Error::NoSuchSegment | store::Error::Damaged(_))
}

/// Whether the record data itself is permanently corrupt.
pub(crate) fn is_data_corruption(damage: Damage) -> bool {
    match damage.class {
        DamageClass::Header | DamageClass::Payload | DamageClass::Order | DamageClass::Truncated => true,
        // A newer build can read an unsupported format, and an operator can rewrite replica metadata.
        DamageClass::Unsupported | DamageClass::Meta => false,
    }
}

/// Whether the node has been removed from the cluster and will not answer again.
pub(crate) fn is_node_gone(rt: &Runtime, meta: &Catalog, node: NodeId) -> bool {
    meta.cluster().is_node_removed(node) && !rt.liveness.is_up(node)
}
