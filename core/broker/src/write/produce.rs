//! The start of the write path: authorizes, partitions and admits produce requests.
//!
//! A request is split into one sub-batch per range. Each sub-batch goes to the local `range_writer` or is
//! forwarded to the range's primary. The reply is sent when all of them have completed.
//!
//! Invariants:
//! - Every record is routed before any is appended.
//! - `Stored` is sent only when every sub-batch is durable.
//! - A request counts against the admission limits from acceptance until its single reply, so the counters
//!   are zero when nothing is in flight.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use metadata::vnode::RangeState;
use peer::message::primary::{
    Append, AppendReply, Outcome, Refusal, SubBatch as ForwardedSubBatch, UnknownOutcome,
};
use types::{NodeId, RangeId, limits};
use wire::{Effect, Reason};

use crate::api::action::{Action, Reply};
use crate::api::event::{CallId, Produce, RequestId};
use crate::auth::{Operation, Session};
use crate::metadata::MetadataError;
use crate::metadata::lookup::{PrimaryLocation, RouteError};
use crate::node::Node;
use crate::write::partitioner::SubBatch;
use crate::write::range_writer::{PendingAppend, RangeWriter};
use crate::write::records::Records;

/// Why records were not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The session may not produce.
    #[error("not allowed to produce")]
    Denied,
    #[error("no such topic")]
    NoSuchTopic,
    /// No active range covers a record's key.
    #[error("no active range covers the record's key")]
    Unroutable,
    /// Too many requests are in flight. Nothing was stored.
    #[error("too many requests in flight")]
    Overloaded,
    /// The replica or its disk failed. The outcome is unknown.
    #[error("the replica failed")]
    Storage,
    /// The metadata could not be written. Nothing was stored.
    #[error("metadata could not be written")]
    Unavailable,
    /// There are too few failure domains to place a new segment. Nothing was stored.
    #[error("too few failure domains for a new segment")]
    InsufficientDomains,
    /// The topic's metadata is migrating to another vnode. Nothing was stored.
    #[error("the topic is migrating")]
    Migrating,
    /// The topic was sealed during the request. Some sub-batches may be stored.
    #[error("the topic was sealed before every sub-batch was stored")]
    Sealed,
    /// The primary did not reply. The outcome is unknown.
    #[error("no reply from the primary")]
    Timeout,
    /// A quorum did not acknowledge in time. The outcome is unknown.
    #[error("too few replicas acknowledged")]
    NoQuorum,
    /// A sub-batch exceeds the peer message size limit. Nothing was stored.
    #[error("too large to be sent to another node")]
    TooLarge,
    /// The request is too old to check for duplicates. This attempt was not stored.
    #[error("the request is older than the deduplication window")]
    ProducerForgotten,
    /// The request's first-send time is later than both the primary's clock (given here in milliseconds) and
    /// everything in the range, so the producer's time base is ahead. This attempt was not stored.
    #[error("the request's first-send time is ahead of the primary's clock ({0})")]
    ClockAhead(u64),
    /// A newer incarnation of the producer has fenced this one. Nothing was stored.
    #[error("the producer was fenced by a newer incarnation")]
    Fenced,
    /// The preceding request has not been stored. Nothing was stored.
    #[error("the request is out of order")]
    OutOfOrder,
    /// Some sub-batches may be stored, and the others are too old to check for duplicates.
    #[error("some sub-batches are older than the deduplication window")]
    OutOfWindow,
}

impl Error {
    /// The error code sent to the client.
    #[must_use]
    pub fn reason(self) -> Reason {
        match self {
            Self::Denied => Reason::PermissionDenied,
            Self::NoSuchTopic => Reason::NoSuchTopic,
            Self::Unroutable => Reason::Unroutable,
            Self::Overloaded => Reason::Overloaded,
            Self::Storage => Reason::Storage,
            Self::Unavailable => Reason::Unavailable,
            Self::InsufficientDomains => Reason::InsufficientDomains,
            Self::Migrating => Reason::Migrating,
            Self::Sealed => Reason::Sealed,
            Self::Timeout => Reason::Timeout,
            Self::NoQuorum => Reason::NoQuorum,
            Self::TooLarge => Reason::FrameTooLarge,
            // The producer reacts by requesting a new id and time base.
            Self::ProducerForgotten | Self::ClockAhead(_) => Reason::ProducerForgotten,
            Self::Fenced => Reason::ProducerFenced,
            Self::OutOfOrder => Reason::OutOfOrder,
            Self::OutOfWindow => Reason::OutOfWindow,
        }
    }

    /// Adjusts the error for a request that may be partly stored, so that it never claims that nothing was
    /// stored.
    fn for_partial_write(self) -> Self {
        match self {
            Self::Overloaded | Self::TooLarge => Self::Storage,
            Self::Unroutable => Self::Sealed,
            Self::OutOfOrder => Self::Unavailable,
            Self::ProducerForgotten | Self::ClockAhead(_) | Self::Fenced => Self::OutOfWindow,
            // `NoSuchTopic` stays accurate, because deleting a topic deletes any stored sub-batches.
            Self::Denied
            | Self::NoSuchTopic
            | Self::Storage
            | Self::Unavailable
            | Self::InsufficientDomains
            | Self::Migrating
            | Self::Sealed
            | Self::Timeout
            | Self::NoQuorum
            | Self::OutOfWindow => self,
        }
    }
}

impl From<RouteError> for Error {
    fn from(error: RouteError) -> Self {
        match error {
            RouteError::NoSuchTopic => Self::NoSuchTopic,
            RouteError::NoActiveRange => Self::Unroutable,
            // The client retries, and the request is then partitioned from scratch.
            RouteError::Merged => Self::Unavailable,
        }
    }
}

impl From<MetadataError> for Error {
    fn from(error: MetadataError) -> Self {
        match error {
            MetadataError::NoSuchTopic => Self::NoSuchTopic,
            MetadataError::Sealed => Self::Unroutable,
            MetadataError::Migrating => Self::Migrating,
            MetadataError::InsufficientDomains => Self::InsufficientDomains,
            MetadataError::Unavailable
            | MetadataError::Unknown
            | MetadataError::AlreadyExists
            | MetadataError::InvalidTopicName
            | MetadataError::TooManyGroups
            | MetadataError::NoSuchRange
            | MetadataError::CannotSplit
            | MetadataError::NotBuddies
            | MetadataError::TooManyRanges
            | MetadataError::Refused => Self::Unavailable,
        }
    }
}

/// The party waiting for records to become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requester {
    /// A client of this node.
    Client(RequestId),
    /// A peer that forwarded a sub-batch on behalf of its client.
    Peer {
        node: NodeId,
        call: CallId,
        /// Zero-based index of the sub-batch within the RPC.
        index: u32,
    },
}

impl Requester {
    /// The request id, if the requester is a local client.
    pub(crate) fn client(self) -> Option<RequestId> {
        match self {
            Self::Client(id) => Some(id),
            Self::Peer { .. } => None,
        }
    }
}

/// Admission control and completion tracking for in-flight produce requests.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    requests: usize,
    bytes: usize,
    /// Set if the operator also limits the number of in-flight records.
    record_limit: Option<RecordLimit>,
    /// Requests that have more than one sub-batch.
    split_requests: BTreeMap<Requester, SplitRequest>,
    /// Forwarded RPCs, with the outcome of each sub-batch so far.
    peer_calls: BTreeMap<(NodeId, CallId), Vec<Option<Outcome>>>,
}

/// Counts in-flight records against a limit.
#[derive(Debug)]
struct RecordLimit {
    by_requester: BTreeMap<Requester, u64>,
    total: u64,
    max: u64,
}

/// Progress of a request with several sub-batches.
#[derive(Debug)]
struct SplitRequest {
    /// Sub-batches that have not completed.
    remaining: usize,
    /// Total number of records.
    count: u32,
    failed: Option<Error>,
    /// At least one sub-batch was or may have been stored.
    maybe_stored: bool,
}

impl Admission {
    pub(crate) fn new(records_max: Option<u64>) -> Self {
        let record_limit =
            records_max.map(|max| RecordLimit { by_requester: BTreeMap::new(), total: 0, max });
        Self { record_limit, ..Self::default() }
    }

    /// Number and total bytes of in-flight requests.
    pub(crate) fn in_flight(&self) -> (usize, usize) {
        (self.requests, self.bytes)
    }

    /// Whether the request has more than one sub-batch.
    pub(crate) fn is_split(&self, requester: Requester) -> bool {
        self.split_requests.contains_key(&requester)
    }

    fn admit(&mut self, requester: Requester, count: u32, bytes: usize) -> Result<(), Error> {
        let fits = self.requests < limits::PRODUCES_IN_FLIGHT_MAX
            && self.bytes.saturating_add(bytes) <= limits::PRODUCE_BYTES_IN_FLIGHT_MAX
            && self.record_limit.as_ref().is_none_or(|limit| limit.total + u64::from(count) <= limit.max);
        // An idle node admits even a request that exceeds the limits by itself.
        if !fits && self.requests > 0 {
            return Err(Error::Overloaded);
        }
        self.requests += 1;
        self.bytes += bytes;
        if let Some(limit) = &mut self.record_limit {
            *limit.by_requester.entry(requester).or_default() += u64::from(count);
            limit.total += u64::from(count);
        }
        Ok(())
    }

    /// Records that a request or sub-batch of `count` records was split into `sub_batches` pieces.
    pub(crate) fn split(&mut self, requester: Requester, count: u32, sub_batches: usize) {
        assert!(sub_batches > 0, "a split yields at least one sub-batch");
        if sub_batches > 1 {
            let request = self.split_requests.entry(requester).or_insert(SplitRequest {
                remaining: 1,
                count,
                failed: None,
                maybe_stored: false,
            });
            request.remaining += sub_batches - 1;
        }
    }

    /// Completes one sub-batch of `bytes`. Returns the request's result if this was its last sub-batch.
    fn complete(
        &mut self,
        requester: Requester,
        bytes: usize,
        result: Result<u32, Error>,
    ) -> Option<Result<u32, Error>> {
        assert!(self.bytes >= bytes, "released more bytes than were admitted");
        self.bytes -= bytes;
        let result = match self.split_requests.entry(requester) {
            Entry::Vacant(_) => result,
            Entry::Occupied(mut entry) => {
                let request = entry.get_mut();
                request.remaining -= 1;
                request.maybe_stored |=
                    result.map_or_else(|error| error.reason().effect() == Effect::Unknown, |_| true);
                request.failed = request.failed.or(result.err());
                if request.remaining > 0 {
                    return None;
                }
                match entry.remove() {
                    SplitRequest { failed: None, count, .. } => Ok(count),
                    SplitRequest { failed: Some(error), maybe_stored: true, .. } => {
                        Err(error.for_partial_write())
                    }
                    SplitRequest { failed: Some(error), maybe_stored: false, .. } => Err(error),
                }
            }
        };
        assert!(self.requests > 0, "a request completed twice");
        self.requests -= 1;
        if let Some(limit) = &mut self.record_limit {
            limit.total -= limit.by_requester.remove(&requester).unwrap_or_default();
        }
        Some(result)
    }
}

impl Node {
    /// Handles a produce request. The reply follows once the records are durable, or immediately on refusal.
    pub(crate) fn produce(&mut self, id: RequestId, session: &Session, request: Produce) {
        if let Err(error) = self.accept_produce(id, session, request) {
            self.ctx.reply(id, Reply::Failed(error.reason()));
        }
    }

    /// Checks ACLs and in-flight limits, then routes one sub-batch to each affected range.
    fn accept_produce(&mut self, id: RequestId, session: &Session, request: Produce) -> Result<(), Error> {
        let name = request.topic.unwrap_or_default();
        if !self.is_authorized(session, Operation::Produce, &name) {
            return Err(Error::Denied);
        }
        let (topic, only_range) = self.topic_and_only_range(&name).ok_or(Error::NoSuchTopic)?;
        let Produce { records, compression, count, crc, sequence, .. } = request;
        if count == 0 {
            self.ctx.reply(id, Reply::Stored(0));
            return Ok(());
        }
        let records = Records { records, compression, count, crc, sequence };
        let bytes = records.uncompressed_len();
        let requester = Requester::Client(id);
        if let Some(range) = only_range {
            self.admission.admit(requester, count, bytes)?;
            self.route_sub_batch(range, PendingAppend { requester, records }, None);
            return Ok(());
        }
        let sub_batches = self.partition_records(topic, records)?;
        self.admission.admit(requester, count, bytes)?;
        self.admission.split(requester, count, sub_batches.len());
        for SubBatch { range, records } in sub_batches {
            self.route_sub_batch(range, PendingAppend { requester, records }, None);
        }
        Ok(())
    }

    /// Appends a sub-batch locally, or queues it in the range's forwarder: at `order` if given, else last.
    fn route_sub_batch(&mut self, range: RangeId, request: PendingAppend, order: Option<u64>) {
        let is_writing = self.ranges.get(&range).is_some_and(RangeWriter::is_writing);
        if self.must_queue_in_forwarder(range)
            || !is_writing && self.primary_of(range) != PrimaryLocation::Local
        {
            return self.forward(range, request, order);
        }
        if !is_writing {
            self.ensure_range(range);
        }
        if self.mutate_block_range(range) {
            return self.complete_sub_batch(request.requester, request.bytes(), Err(Error::Storage));
        }
        self.append_to_range(range, request);
    }

    /// Reroutes a queued sub-batch whose range no longer accepts writes.
    pub(crate) fn reroute_sub_batch(&mut self, original: RangeId, request: PendingAppend, order: u64) {
        let PendingAppend { requester, records } = request;
        let (bytes, count) = (records.uncompressed_len(), records.count);
        if let Requester::Peer { .. } = requester {
            // The forwarding node reroutes it, because only that node knows its client's request order.
            return self.complete_sub_batch(requester, bytes, Err(Error::Unroutable));
        }
        match self.repartition_records(original, records) {
            Ok(sub_batches) => {
                self.admission.split(requester, count, sub_batches.len());
                for SubBatch { range, records } in sub_batches {
                    self.route_sub_batch(range, PendingAppend { requester, records }, Some(order));
                }
            }
            Err(error) => self.complete_sub_batch(requester, bytes, Err(error.into())),
        }
    }

    /// Completes one sub-batch of `bytes` and replies if the whole request is done.
    pub(crate) fn complete_sub_batch(
        &mut self,
        requester: Requester,
        bytes: usize,
        result: Result<u32, Error>,
    ) {
        let result = self.mutate_sub_batch_result(requester, result);
        let Some(result) = self.admission.complete(requester, bytes, result) else { return };
        match requester {
            Requester::Client(id) => {
                let reply = match result {
                    Ok(count) => Reply::Stored(count),
                    Err(error) => Reply::Failed(self.produce_failure_reason(error.reason())),
                };
                self.ctx.reply(id, reply);
            }
            Requester::Peer { node, call, index } => {
                self.complete_forwarded_sub_batch(node, call, index, to_peer_outcome(result))
            }
        }
    }

    /// Records the outcome of one forwarded sub-batch and responds to the peer once all are known.
    fn complete_forwarded_sub_batch(&mut self, node: NodeId, call: CallId, index: u32, outcome: Outcome) {
        let Some(outcomes) = self.admission.peer_calls.get_mut(&(node, call)) else { return };
        if let Some(slot) = outcomes.get_mut(index as usize) {
            *slot = Some(outcome);
        }
        if let Some(outcomes) = outcomes.iter().copied().collect() {
            self.admission.peer_calls.remove(&(node, call));
            let message = peer::Message::AppendReply(AppendReply(outcomes));
            self.ctx.out.push(Action::SendResponse { to: node, call, message });
        }
    }

    /// Appends sub-batches that a peer forwarded to this primary.
    pub(crate) fn on_forwarded_append(&mut self, node: NodeId, call: CallId, append: Append) {
        let Append { range, sub_batches } = append;
        self.admission.peer_calls.insert((node, call), vec![None; sub_batches.len()]);
        let mut refused = None;
        for (index, sub_batch) in (0..).zip(sub_batches) {
            let requester = Requester::Peer { node, call, index };
            // After one refusal, refuse the rest too, so that the sender can retry them in order.
            let accepted = refused
                .map_or(Ok(()), Err)
                .and_then(|()| self.accept_forwarded_sub_batch(requester, range, sub_batch));
            if let Err(refusal) = accepted {
                refused = Some(refusal);
                self.complete_forwarded_sub_batch(node, call, index, Outcome::NotStored(refusal));
            }
        }
    }

    fn accept_forwarded_sub_batch(
        &mut self,
        requester: Requester,
        range: RangeId,
        sub_batch: ForwardedSubBatch,
    ) -> Result<(), Refusal> {
        let ForwardedSubBatch { count, crc, records, compression, sequence } = sub_batch;
        if !self.is_serving() {
            return Err(Refusal::NotPrimary { hint: None });
        }
        if !self.serves_topic(range.topic) {
            return Err(Refusal::Unavailable);
        }
        let vnode = self.ctx.meta.state_for(range.topic);
        let entry = vnode.range(range).ok_or(Refusal::NoSuchTopic)?;
        if entry.state != RangeState::Active {
            return Err(Refusal::Sealed);
        }
        let primary = vnode.active_segment(range).and_then(|(_, active)| active.replicas.first().copied());
        if primary.is_some_and(|primary| primary != self.ctx.config.node) {
            return Err(Refusal::NotPrimary { hint: primary });
        }
        if primary.is_none() && self.ctx.declines_primary(range.topic) {
            return Err(Refusal::NotPrimary { hint: Some(self.preferred_primary(range)) });
        }
        // Replicas will store this checksum. A mismatch means that the records were corrupted after leaving
        // the client.
        if crc32fast::hash(&records) != crc {
            return Err(Refusal::Unavailable);
        }
        let records = Records { records, compression, count, crc, sequence };
        self.admission
            .admit(requester, count, records.uncompressed_len())
            .map_err(|_| Refusal::Overloaded)?;
        self.ensure_range(range);
        self.append_to_range(range, PendingAppend { requester, records });
        Ok(())
    }
}

/// Converts a sub-batch result for the peer that forwarded it.
fn to_peer_outcome(result: Result<u32, Error>) -> Outcome {
    let refusal = match result {
        Ok(count) => return Outcome::Stored { count },
        Err(Error::Storage) => return Outcome::Unknown(UnknownOutcome::Storage),
        Err(Error::Timeout | Error::NoQuorum) => return Outcome::Unknown(UnknownOutcome::Timeout),
        // These errors apply only to client requests, never to a single forwarded sub-batch.
        Err(Error::Denied | Error::Sealed | Error::OutOfWindow) => {
            return Outcome::Unknown(UnknownOutcome::Storage);
        }
        Err(Error::NoSuchTopic) => Refusal::NoSuchTopic,
        Err(Error::Unroutable) => Refusal::Sealed,
        Err(Error::Overloaded) => Refusal::Overloaded,
        Err(Error::TooLarge) => Refusal::Unroutable,
        Err(Error::Unavailable | Error::Migrating) => Refusal::Unavailable,
        Err(Error::ProducerForgotten) => Refusal::ProducerForgotten,
        Err(Error::ClockAhead(now_ms)) => Refusal::ClockAhead { now_ms },
        Err(Error::Fenced) => Refusal::Fenced,
        Err(Error::OutOfOrder) => Refusal::OutOfOrder,
        Err(Error::InsufficientDomains) => Refusal::InsufficientDomains,
    };
    Outcome::NotStored(refusal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::event::ConnectionId;

    fn client(order: u64) -> Requester {
        Requester::Client(RequestId { connection: ConnectionId(1), number: order })
    }

    #[test]
    fn request_over_limit_is_refused_without_side_effects() {
        let mut admission = Admission::default();
        for _ in 0..limits::PRODUCES_IN_FLIGHT_MAX {
            assert_eq!(admission.admit(client(1), 1, 1), Ok(()));
        }
        assert_eq!(admission.admit(client(1), 1, 1), Err(Error::Overloaded));
        assert_eq!(admission.complete(client(1), 1, Ok(1)), Some(Ok(1)));
        assert_eq!(admission.admit(client(1), 1, 1), Ok(()));
    }

    #[test]
    fn byte_limit_admits_one_oversized_request() {
        let mut admission = Admission::default();
        let large = limits::PRODUCE_BYTES_IN_FLIGHT_MAX + 1;
        assert_eq!(admission.admit(client(1), 1, large), Ok(()));
        assert_eq!(admission.admit(client(1), 1, 1), Err(Error::Overloaded));
        assert_eq!(admission.complete(client(1), large, Ok(1)), Some(Ok(1)));
        assert_eq!(admission.admit(client(1), 1, limits::PRODUCE_BYTES_IN_FLIGHT_MAX), Ok(()));
        assert_eq!(admission.admit(client(1), 1, 1), Err(Error::Overloaded));
    }

    #[test]
    fn split_request_completes_last_and_reports_first_error() {
        let mut admission = Admission::default();
        assert_eq!(admission.admit(client(1), 1, 10), Ok(()));
        admission.split(client(1), 7, 2);
        // One of the two sub-batches is split again.
        admission.split(client(1), 4, 2);
        assert_eq!(admission.complete(client(1), 5, Ok(3)), None);
        assert_eq!(admission.complete(client(1), 2, Err(Error::Storage)), None);
        assert_eq!(admission.complete(client(1), 3, Err(Error::Unroutable)), Some(Err(Error::Storage)));
        assert!(admission.split_requests.is_empty() && admission.requests == 0 && admission.bytes == 0);
        assert_eq!(admission.admit(client(1), 1, 10), Ok(()));
        admission.split(client(1), 7, 2);
        assert_eq!(admission.complete(client(1), 5, Ok(3)), None);
        assert_eq!(admission.complete(client(1), 5, Ok(4)), Some(Ok(7)));
    }

    #[test]
    fn partial_write_never_reports_not_stored() {
        let mut admission = Admission::default();
        let mut combine = |first, second| {
            assert_eq!(admission.admit(client(1), 1, 10), Ok(()));
            admission.split(client(1), 7, 2);
            assert_eq!(admission.complete(client(1), 5, first), None);
            admission.complete(client(1), 5, second).unwrap()
        };
        assert_eq!(combine(Ok(3), Err(Error::Unroutable)), Err(Error::Sealed));
        assert_eq!(combine(Err(Error::Overloaded), Ok(4)), Err(Error::Storage));
        assert_eq!(combine(Err(Error::Overloaded), Err(Error::Storage)), Err(Error::Storage));
        assert_eq!(combine(Err(Error::Overloaded), Err(Error::Unroutable)), Err(Error::Overloaded));
        let errors = [Error::Overloaded, Error::Unroutable, Error::Storage, Error::Unavailable];
        for error in errors.into_iter().chain([Error::Timeout, Error::TooLarge]) {
            assert_eq!(error.for_partial_write().reason().effect(), Effect::Unknown, "{error}");
        }
    }
}
