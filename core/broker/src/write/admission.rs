//! Limits the appends in flight, and completes each once all of its sub-batches have completed.
//!
//! - Success is reported only when every sub-batch is durable.
//! - A request counts against the limits from acceptance until its single completion.
//! - Forwarded sub-batches have their own limits. Otherwise two nodes that are full of requests for each other
//!   would refuse them all.

use types::collections::Entry;
use types::collections::SortedMap;
use types::limits;

use super::Error;
use crate::api::append::{Appended, Failure, Outcome};
use crate::api::trace::Requester;
use crate::context::Context;
use crate::runtime::Completion;

/// Admission control and completion tracking for in-flight produce requests.
#[derive(Debug, Default)]
pub(super) struct Admission {
    local: InFlight,
    forwarded: InFlight,
    /// Set if the operator also limits the number of in-flight records.
    records_max: Option<u64>,
    /// Empty without that limit.
    records_by_requester: SortedMap<Requester, u64>,
    /// Requests that have more than one sub-batch.
    split_requests: SortedMap<Requester, SplitRequest>,
}

#[derive(Debug, Default)]
struct InFlight {
    requests: usize,
    bytes: usize,
    records: u64,
}

/// Progress of a request with several sub-batches.
#[derive(Debug)]
struct SplitRequest {
    /// Sub-batches that have not completed.
    remaining: usize,
    /// The sum of the sub-batches that succeeded.
    appended: Appended,
    failed: Option<Error>,
    /// What to report if any sub-batch fails.
    outcome: Outcome,
}

impl Admission {
    pub(super) fn new(records_max: Option<u64>) -> Self {
        Self { records_max, ..Self::default() }
    }

    /// Number and total bytes of in-flight requests.
    pub(super) fn in_flight(&self) -> (usize, usize) {
        (self.local.requests + self.forwarded.requests, self.local.bytes + self.forwarded.bytes)
    }

    fn pool_of(&mut self, requester: Requester) -> &mut InFlight {
        let is_forwarded = matches!(requester, Requester::Peer { .. });
        if is_forwarded { &mut self.forwarded } else { &mut self.local }
    }

    pub(super) fn admit(&mut self, requester: Requester, count: u32, bytes: usize) -> Result<(), Error> {
        let records_max = self.records_max;
        let pool = self.pool_of(requester);
        let fits = pool.requests < limits::PRODUCES_IN_FLIGHT_MAX
            && pool.bytes.saturating_add(bytes) <= limits::PRODUCE_BYTES_IN_FLIGHT_MAX
            && records_max.is_none_or(|max| pool.records + u64::from(count) <= max);
        // An empty pool admits even a request that exceeds the limits by itself.
        if !fits && pool.requests > 0 {
            return Err(Error::Overloaded);
        }
        pool.requests += 1;
        pool.bytes += bytes;
        if records_max.is_some() {
            pool.records += u64::from(count);
            *self.records_by_requester.entry(requester).or_default() += u64::from(count);
        }
        Ok(())
    }

    /// Records that a request or sub-batch was split into `sub_batches` pieces.
    pub(super) fn split(&mut self, requester: Requester, sub_batches: usize) {
        assert!(sub_batches > 0, "a split yields at least one sub-batch");
        if sub_batches > 1 {
            let request = self.split_requests.entry(requester).or_insert(SplitRequest {
                remaining: 1,
                appended: Appended { count: 0, batches: Vec::with_capacity(sub_batches) },
                failed: None,
                outcome: Outcome::NotStored,
            });
            request.remaining += sub_batches - 1;
        }
    }

    /// Completes one sub-batch of `bytes`. Returns the request's result if this was its last sub-batch.
    fn complete(
        &mut self,
        requester: Requester,
        bytes: usize,
        result: Result<Appended, Error>,
    ) -> Option<Result<Appended, Failure>> {
        let pool = self.pool_of(requester);
        assert!(pool.bytes >= bytes, "released more bytes than were admitted");
        pool.bytes -= bytes;
        let result = match self.split_requests.entry(requester) {
            Entry::Vacant(_) => result.map_err(Failure::from),
            Entry::Occupied(mut entry) => {
                let request = entry.get_mut();
                assert!(request.remaining > 0, "a request ends with its last sub-batch");
                request.remaining -= 1;
                if !matches!(result, Err(cause) if cause.outcome() == Outcome::NotStored) {
                    request.outcome = Outcome::Unknown;
                }
                match result {
                    Ok(Appended { count, batches }) => {
                        request.appended.count += count;
                        request.appended.batches.extend(batches);
                    }
                    Err(cause) => request.failed = request.failed.or(Some(cause)),
                }
                if request.remaining > 0 {
                    return None;
                }
                match entry.remove() {
                    SplitRequest { failed: None, appended, .. } => Ok(appended),
                    SplitRequest { failed: Some(cause), outcome, appended, .. } => {
                        assert!(
                            appended.count == 0 || outcome == Outcome::Unknown,
                            "a request that is partly stored is never reported as not stored"
                        );
                        Err(Failure { cause, outcome })
                    }
                }
            }
        };
        let records = self.records_by_requester.remove(&requester).unwrap_or_default();
        let pool = self.pool_of(requester);
        assert!(pool.requests > 0, "a request completed twice");
        pool.requests -= 1;
        assert!(pool.records >= records, "a request releases only the records that it was admitted with");
        pool.records -= records;
        #[cfg(any(test, feature = "test-hooks"))]
        self.check_invariants();
        Some(result)
    }

    /// Checks that completed requests leave nothing behind, which would shrink the limits for good.
    #[cfg(any(test, feature = "test-hooks"))]
    fn check_invariants(&self) {
        for pool in [&self.local, &self.forwarded] {
            assert!(pool.requests > 0 || pool.bytes == 0, "sub-batches release all of their request's bytes");
            assert!(pool.requests > 0 || pool.records == 0, "a request releases all of its records");
        }
        let (requests, _) = self.in_flight();
        assert!(self.split_requests.len() <= requests, "only requests in flight have sub-batches");
        assert!(self.records_by_requester.len() <= requests, "only requests in flight hold records");
    }

    /// Completes one sub-batch of `bytes` and, if it was the last, the whole append.
    pub(super) fn complete_sub_batch(
        &mut self,
        ctx: &mut Context,
        requester: Requester,
        bytes: usize,
        result: Result<Appended, Error>,
    ) {
        if let Some(result) = self.complete(requester, bytes, result) {
            ctx.rt.complete(Completion::Append(requester, result));
        }
    }
}

#[cfg(test)]
mod tests {
    use types::NodeId;

    use super::*;
    use crate::api::event::{CallId, ConnectionId, RequestId};

    fn appended(count: u32) -> Appended {
        Appended { count, batches: Vec::new() }
    }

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
        assert_eq!(admission.complete(client(1), 1, Ok(appended(1))), Some(Ok(appended(1))));
        assert_eq!(admission.admit(client(1), 1, 1), Ok(()));
    }

    #[test]
    fn byte_limit_admits_one_oversized_request() {
        let mut admission = Admission::default();
        let large = limits::PRODUCE_BYTES_IN_FLIGHT_MAX + 1;
        assert_eq!(admission.admit(client(1), 1, large), Ok(()));
        assert_eq!(admission.admit(client(1), 1, 1), Err(Error::Overloaded));
        assert_eq!(admission.complete(client(1), large, Ok(appended(1))), Some(Ok(appended(1))));
        assert_eq!(admission.admit(client(1), 1, limits::PRODUCE_BYTES_IN_FLIGHT_MAX), Ok(()));
        assert_eq!(admission.admit(client(1), 1, 1), Err(Error::Overloaded));
    }

    #[test]
    fn node_that_is_full_of_its_own_requests_admits_forwarded_ones() {
        let peer = |index| Requester::Peer { node: NodeId(2), call: CallId(1), index };
        for (count, bytes) in [(18, 1), (1, limits::PRODUCE_BYTES_IN_FLIGHT_MAX)] {
            let mut admission = Admission::new(Some(20));
            assert_eq!(admission.admit(client(1), count, bytes), Ok(()));
            assert_eq!(admission.admit(peer(0), count, bytes), Ok(()));
            assert_eq!(admission.admit(peer(1), count, bytes), Err(Error::Overloaded));
            assert!(admission.complete(peer(0), bytes, Ok(appended(count))).is_some());
            assert_eq!(admission.admit(client(2), count, bytes), Err(Error::Overloaded));
            assert_eq!(admission.admit(peer(1), count, bytes), Ok(()));
        }
    }

    #[test]
    fn split_request_completes_last_and_reports_first_error() {
        let mut admission = Admission::default();
        assert_eq!(admission.admit(client(1), 1, 10), Ok(()));
        admission.split(client(1), 2);
        // One of the two sub-batches is split again.
        admission.split(client(1), 2);
        assert_eq!(admission.complete(client(1), 5, Ok(appended(3))), None);
        assert_eq!(admission.complete(client(1), 2, Err(Error::Storage)), None);
        assert_eq!(
            admission.complete(client(1), 3, Err(Error::Unroutable)),
            Some(Err(Error::Storage.into()))
        );
        assert!(admission.split_requests.is_empty() && admission.in_flight() == (0, 0));
        assert_eq!(admission.admit(client(1), 1, 10), Ok(()));
        admission.split(client(1), 2);
        assert_eq!(admission.complete(client(1), 5, Ok(appended(3))), None);
        assert_eq!(admission.complete(client(1), 5, Ok(appended(4))), Some(Ok(appended(7))));
    }

    #[test]
    fn partial_write_never_reports_not_stored() {
        let mut admission = Admission::default();
        let mut combine = |first, second| {
            assert_eq!(admission.admit(client(1), 1, 10), Ok(()));
            admission.split(client(1), 2);
            assert_eq!(admission.complete(client(1), 5, first), None);
            admission.complete(client(1), 5, second).unwrap()
        };
        let unknown = |cause| Err(Failure { cause, outcome: Outcome::Unknown });
        assert_eq!(combine(Ok(appended(3)), Err(Error::Unroutable)), unknown(Error::Unroutable));
        assert_eq!(combine(Err(Error::Overloaded), Ok(appended(4))), unknown(Error::Overloaded));
        assert_eq!(combine(Err(Error::Overloaded), Err(Error::Storage)), unknown(Error::Overloaded));
        let refused = Failure { cause: Error::Overloaded, outcome: Outcome::NotStored };
        assert_eq!(combine(Err(Error::Overloaded), Err(Error::Unroutable)), Err(refused));
    }
}
