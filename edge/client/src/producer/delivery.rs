//! One produce request over all its attempts: whether it may be stored, and whether to try again.

use std::sync::Arc;
use std::time::Duration;

use types::{Instant, ProducerSequence};
use wire::request::{Produce, Routing};
use wire::{Effect, Reason};

use crate::Error;
use crate::backoff::Backoff;

pub(super) struct Delivery<R> {
    pub(super) produce: Produce,
    pub(super) receipts: Vec<R>,
    /// The caller's batch that this sub-batch came from.
    pub(super) batch_id: u64,
    pub(super) broker: usize,
    /// Order is preserved among requests with the same range.
    pub(super) range: Option<usize>,
    /// The sequence number decides the range. `range` is then `None`, unless the request has met a stuck range.
    pub(super) is_keyless: bool,
    /// Reused by every retry.
    pub(super) sequence: Option<ProducerSequence>,
    /// Changes only together with `sequence`.
    pub(super) routing: Routing,
    /// An earlier attempt may have been stored, so a retry must not get a new sequence number.
    pub(super) maybe_stored: bool,
    /// The last attempt failed before sending, for lack of a producer id or a connection.
    pub(super) unsent: bool,
    /// No retry starts after this time.
    pub(super) deadline: Instant,
}

/// A request whose last attempt failed. It may still have been stored.
pub(super) struct Failed<R> {
    pub(super) delivery: Delivery<R>,
    pub(super) error: Error,
}

impl<R> Delivery<R> {
    /// Whether another attempt cannot store the records twice, whatever the error was.
    pub(super) fn is_safe_to_repeat(&self) -> bool {
        self.sequence.is_some() || self.unsent
    }

    pub(super) fn fail(mut self, error: Error) -> Failed<R> {
        // A failed direct connection sent nothing, so the batch can go through the bootstrap broker.
        self.unsent |= self.broker > 0 && matches!(error, Error::ConnectFailed(_));
        // The broker answers every request that it has started before it ends an expired session.
        self.unsent |= error.reason() == Some(Reason::SessionExpired);
        self.maybe_stored |= error.effect() == Effect::Unknown && !self.unsent;
        Failed { delivery: self, error }
    }
}

impl<R> Failed<R> {
    /// The error for the caller. It accounts for all attempts, not only the last.
    pub(super) fn reported_error(&self) -> Error {
        with_outcome(self.error.clone(), self.delivery.maybe_stored)
    }

    /// Whether the request's count is that of an earlier topic with the same name.
    pub(super) fn has_excess_count(&self) -> bool {
        self.error.reason() == Some(Reason::NoSuchPartition)
            && matches!(self.delivery.routing, Routing::Count(_))
    }

    /// Whether the broker says that the request's range takes no writes for now.
    pub(super) fn is_range_stuck(&self) -> bool {
        matches!(self.error, Error::Refused(Reason::Unavailable | Reason::NotEnoughReplicas))
            && self.delivery.sequence.is_some()
    }

    /// Whether the records can only be sent as a new request.
    pub(super) fn needs_new_sequence(&self) -> bool {
        self.error.reason() == Some(Reason::ProducerForgotten) || self.has_excess_count()
    }

    /// Returns the delay before the next attempt, or `None` to give up. Without a sequence number, only
    /// transient errors that stored nothing are retried.
    pub(super) fn retry_delay(&self, backoff: &mut Backoff, now: Instant) -> Option<Duration> {
        let reason = self.error.reason();
        if !self.delivery.is_safe_to_repeat() {
            return backoff.retry_delay(reason?);
        }
        let retriable = if self.needs_new_sequence() {
            !self.delivery.maybe_stored
        } else {
            reason.is_some_and(Reason::is_retriable) || self.error.is_temporary()
        };
        (retriable && now < self.delivery.deadline).then(|| backoff.next_delay())
    }
}

/// Keeps a refusal from hiding that records may be stored.
pub(super) fn with_outcome(error: Error, maybe_stored: bool) -> Error {
    if maybe_stored && error.effect() == Effect::None {
        Error::UnknownOutcome(Arc::new(error))
    } else {
        error
    }
}
