//! Limits the produce requests in flight, and replies to each once all of its sub-batches have completed.
//!
//! - Success is reported only when every sub-batch is durable.
//! - A request counts against the limits from acceptance until its single reply.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use peer::message::primary::{AppendReply, Outcome};
use types::{NodeId, limits};
use wire::{Effect, Payload};

use super::error::{Error, to_peer_outcome};
use crate::api::event::CallId;
use crate::api::reply::Reply;
use crate::api::trace::Requester;
use crate::context::Context;
use crate::probe::probe;

/// Admission control and completion tracking for in-flight produce requests.
#[derive(Debug, Default)]
pub(super) struct Admission {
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
    pub(super) fn new(records_max: Option<u64>) -> Self {
        let record_limit =
            records_max.map(|max| RecordLimit { by_requester: BTreeMap::new(), total: 0, max });
        Self { record_limit, ..Self::default() }
    }

    /// Number and total bytes of in-flight requests.
    pub(super) fn in_flight(&self) -> (usize, usize) {
        (self.requests, self.bytes)
    }

    pub(super) fn admit(&mut self, requester: Requester, count: u32, bytes: usize) -> Result<(), Error> {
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
    pub(super) fn split(&mut self, requester: Requester, count: u32, sub_batches: usize) {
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
                        probe!(
                            "write: a refused request is partly stored",
                            error.reason().effect() == Effect::None
                        );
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

    /// Completes one sub-batch of `bytes` and replies if the whole request is done.
    pub(super) fn complete_sub_batch(
        &mut self,
        ctx: &mut Context,
        requester: Requester,
        bytes: usize,
        result: Result<u32, Error>,
    ) {
        match (requester, self.complete(requester, bytes, result)) {
            (_, None) => {}
            (Requester::Client(id), Some(Ok(count))) => ctx.reply(id, Reply::Ok(Payload::Stored(count))),
            (Requester::Client(id), Some(Err(error))) => {
                let reason = ctx.meta.produce_failure_reason(&ctx.rt, error.reason());
                ctx.reply(id, Reply::Failed(ctx.meta.retriable_if_stale(reason)));
            }
            (Requester::Peer { node, call, index }, Some(result)) => {
                self.record_outcome(ctx, (node, call), index, to_peer_outcome(result));
            }
        }
    }

    pub(super) fn open_peer_call(&mut self, caller: (NodeId, CallId), sub_batches: usize) {
        self.peer_calls.insert(caller, vec![None; sub_batches]);
    }

    /// Records the outcome of one forwarded sub-batch and responds to the peer once all are known.
    pub(super) fn record_outcome(
        &mut self,
        ctx: &mut Context,
        caller: (NodeId, CallId),
        index: u32,
        outcome: Outcome,
    ) {
        let outcomes = self.peer_calls.get_mut(&caller).expect("a call stays open until its last outcome");
        outcomes[index as usize] = Some(outcome);
        if let Some(outcomes) = outcomes.iter().copied().collect() {
            self.peer_calls.remove(&caller);
            ctx.rt.respond(caller.0, caller.1, peer::Message::AppendReply(AppendReply(outcomes)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::event::{ConnectionId, RequestId};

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
            assert_eq!(error.for_partial_write().reason().effect(), Effect::Unknown, "{error:?}");
        }
    }
}
