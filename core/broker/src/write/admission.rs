//! Limits the appends in flight, and completes each once all of its sub-batches have completed.
//!
//! - Success is reported only when every sub-batch is durable.
//! - A request counts against the limits from acceptance until its single completion.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use types::limits;

use super::Error;
use crate::api::append::{Appended, Failure, Outcome};
use crate::api::trace::Requester;
use crate::context::Context;
use crate::runtime::Completion;

/// Admission control and completion tracking for in-flight produce requests.
#[derive(Debug, Default)]
pub(super) struct Admission {
    requests: usize,
    bytes: usize,
    /// Set if the operator also limits the number of in-flight records.
    record_limit: Option<RecordLimit>,
    /// Requests that have more than one sub-batch.
    split_requests: BTreeMap<Requester, SplitRequest>,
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
    /// The sum of the sub-batches that succeeded.
    appended: Appended,
    failed: Option<Error>,
    /// What to report if any sub-batch fails.
    outcome: Outcome,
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
        assert!(self.bytes >= bytes, "released more bytes than were admitted");
        self.bytes -= bytes;
        let result = match self.split_requests.entry(requester) {
            Entry::Vacant(_) => result.map_err(Failure::from),
            Entry::Occupied(mut entry) => {
                let request = entry.get_mut();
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
                    SplitRequest { failed: Some(cause), outcome, .. } => Err(Failure { cause, outcome }),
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
    use super::*;
    use crate::api::event::{ConnectionId, RequestId};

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
        assert!(admission.split_requests.is_empty() && admission.requests == 0 && admission.bytes == 0);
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
