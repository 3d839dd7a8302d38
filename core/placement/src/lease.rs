//! One node's side of the cluster lease: when to acquire or renew it, and whether it is currently held.
//!
//! The lease itself is in the replicated metadata. Safety comes from fencing: every command under the lease
//! carries its fence token, and receivers refuse tokens lower than one they have seen. This state machine
//! only avoids futile work.
//!
//! Invariants:
//! - A renewal counts from when it was *sent*, since it cannot have been applied earlier.
//! - [`LeaseHolder::fence`] checks the time on every call, so a paused process sees the expiry before any
//!   timer fires.
//! - The holder gives up at the renewal deadline, which is shorter than the lease. With equal clock rates, no
//!   other node can acquire it before then.
//!
//! ```text
//! sent      retry      retry      retry            deadline          lease ends
//! |----------|----------|----------|-----------------|----------------|
//! held until the deadline and renewed every retry period; available to others only after it ends
//! ```

use std::time::Duration;

use types::{FenceToken, Instant};

/// The lease duration, renewal deadline and retry period, validated by [`Timing::new`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    duration: Duration,
    renew_deadline: Duration,
    retry_period: Duration,
}

/// The lease timing settings are inconsistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "lease timing must satisfy duration > renewal deadline > retry period > 0, but got {duration:?} > \
     {renew_deadline:?} > {retry_period:?} > 0"
)]
pub struct InvalidTiming {
    duration: Duration,
    renew_deadline: Duration,
    retry_period: Duration,
}

impl Timing {
    /// Refused unless `duration > renew_deadline > retry_period > 0`.
    pub fn new(
        duration: Duration,
        renew_deadline: Duration,
        retry_period: Duration,
    ) -> Result<Self, InvalidTiming> {
        let in_order =
            duration > renew_deadline && renew_deadline > retry_period && retry_period > Duration::ZERO;
        if in_order {
            Ok(Self { duration, renew_deadline, retry_period })
        } else {
            Err(InvalidTiming { duration, renew_deadline, retry_period })
        }
    }

    /// How long the lease lasts after each renewal.
    #[must_use]
    pub fn duration(self) -> Duration {
        self.duration
    }
}

impl Default for Timing {
    /// 15 s, 10 s and 2 s.
    fn default() -> Self {
        Self {
            duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }
}

/// The sequence number of an attempt to acquire or renew the lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt(pub u64);

/// The result of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseReply {
    /// This node holds the lease.
    Granted(FenceToken),
    HeldByOther,
    /// The outcome is unknown.
    Unreachable,
}

/// An instruction or notification for the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Propose to acquire or renew the lease for [`Timing::duration`], and pass the result to
    /// [`LeaseHolder::on_reply`].
    Acquire(Attempt),
    /// Propose to release the lease. The result can be ignored.
    Release(FenceToken),
    /// The lease was acquired. Resume any work that the previous holder left.
    Acquired(FenceToken),
    /// The lease was lost. Stop before the next step.
    Lost(FenceToken),
}

/// One node's view of the lease.
#[derive(Clone, Debug)]
pub struct LeaseHolder {
    timing: Timing,
    grant: Option<Grant>,
    /// The pending attempt and when it was sent.
    in_flight: Option<(Attempt, Instant)>,
    next: Attempt,
    next_attempt_at: Instant,
    /// The last released token. It is never used again, because the release may still be in flight.
    released: Option<FenceToken>,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    fence: FenceToken,
    sent_at: Instant,
}

impl LeaseHolder {
    /// Starts without the lease and tries to acquire it on the first tick.
    #[must_use]
    pub fn new(timing: Timing, now: Instant) -> Self {
        Self { timing, grant: None, in_flight: None, next: Attempt(0), next_attempt_at: now, released: None }
    }

    /// The current fence token, or `None` unless the lease is certainly held at `now`. Does not depend on
    /// timely ticks.
    #[must_use]
    pub fn fence(&self, now: Instant) -> Option<FenceToken> {
        self.grant.filter(|grant| self.is_fresh(grant.sent_at, now)).map(|grant| grant.fence)
    }

    /// The latest time for the next call to [`LeaseHolder::tick`].
    #[must_use]
    pub fn wake_at(&self) -> Instant {
        let expires_at = self.grant.map(|grant| grant.sent_at.plus(self.timing.renew_deadline));
        expires_at.map_or(self.next_attempt_at, |at| at.min(self.next_attempt_at))
    }

    /// Drops an overdue lease and starts an attempt if one is due.
    pub fn tick(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.expire_if_overdue(now, actions);
        if now < self.next_attempt_at {
            return;
        }
        self.next_attempt_at = now.plus(self.timing.retry_period);
        // Keep waiting for a slow reply. Another attempt would only lengthen the queue that it is stuck in.
        if self.in_flight.is_some_and(|(_, sent_at)| self.is_fresh(sent_at, now)) {
            return;
        }
        let attempt = self.next;
        self.next = Attempt(attempt.0 + 1);
        self.in_flight = Some((attempt, now));
        actions.push(Action::Acquire(attempt));
    }

    /// Handles the result of an attempt. Replies to abandoned attempts are ignored.
    pub fn on_reply(&mut self, now: Instant, attempt: Attempt, reply: LeaseReply, actions: &mut Vec<Action>) {
        let Some((in_flight, sent_at)) = self.in_flight else { return };
        if in_flight != attempt {
            return;
        }
        self.in_flight = None;
        match reply {
            LeaseReply::Granted(fence) => self.on_granted(fence, sent_at, actions),
            LeaseReply::HeldByOther => self.lose(actions),
            LeaseReply::Unreachable => {}
        }
        self.expire_if_overdue(now, actions);
    }

    /// Releases the lease so that others need not wait for it to expire. The next attempt comes after one
    /// retry period.
    pub fn release(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if let Some(Grant { fence, .. }) = self.grant {
            self.lose(actions);
            self.released = Some(fence);
            actions.push(Action::Release(fence));
        }
        self.in_flight = None;
        self.next_attempt_at = now.plus(self.timing.retry_period);
    }

    /// Makes the next tick start an attempt without waiting for the retry period.
    pub fn expedite(&mut self, now: Instant) {
        self.next_attempt_at = self.next_attempt_at.min(now);
    }

    /// Releases the lease and immediately tries to acquire it again, to get a new fence token.
    pub fn release_and_reacquire(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.release(now, actions);
        self.next_attempt_at = now;
    }

    fn on_granted(&mut self, fence: FenceToken, sent_at: Instant, actions: &mut Vec<Action>) {
        match self.grant {
            _ if self.released == Some(fence) => actions.push(Action::Release(fence)),
            Some(grant) if grant.fence == fence => {
                self.grant = Some(Grant { fence, sent_at: sent_at.max(grant.sent_at) })
            }
            Some(_) | None => {
                // A different token means that the lease changed hands in between.
                self.lose(actions);
                self.grant = Some(Grant { fence, sent_at });
                actions.push(Action::Acquired(fence));
            }
        }
    }

    fn expire_if_overdue(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.grant.is_some_and(|grant| !self.is_fresh(grant.sent_at, now)) {
            self.lose(actions);
        }
    }

    fn lose(&mut self, actions: &mut Vec<Action>) {
        if let Some(grant) = self.grant.take() {
            actions.push(Action::Lost(grant.fence));
        }
    }

    fn is_fresh(&self, sent_at: Instant, now: Instant) -> bool {
        now.since(sent_at) < self.timing.renew_deadline
    }
}

#[cfg(test)]
mod tests;
