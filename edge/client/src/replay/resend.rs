//! Decides when a refused request of a batch is sent again. Giving up would repeat the batch's stored part.

use std::time::Duration;

use wire::{Effect, Reason};

use crate::topic_setup::Requester;

/// How long one request is tried.
const WAIT_MAX: Duration = Duration::from_secs(30);
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Lets a replay wait on its caller's runtime.
pub trait Timer {
    /// Completes after `duration`.
    fn sleep(duration: Duration) -> impl Future<Output = ()> + Send;
}

/// The pause before the next attempt of a request that began `elapsed` ago. `None` once the time is up.
pub(super) fn pause_after(elapsed: Duration) -> Option<Duration> {
    (elapsed < WAIT_MAX).then(|| elapsed.clamp(PAUSE_MIN, PAUSE_MAX))
}

/// Whether the refusal will pass, and the request has stored nothing.
pub(super) fn may_resend_produce<B: Requester>(error: &B::Error) -> bool {
    transient_reason::<B>(error).is_some_and(|reason| reason.effect() == Effect::None)
}

/// Whether the refusal will pass. A commit or a redelivery does no harm if it takes effect twice.
pub(super) fn may_resend_idempotent<B: Requester>(error: &B::Error) -> bool {
    transient_reason::<B>(error).is_some()
}

fn transient_reason<B: Requester>(error: &B::Error) -> Option<Reason> {
    let reason = Reason::ALL.iter().copied().find(|reason| B::is_refusal(error, *reason))?;
    let will_pass = reason.is_retriable() || reason == Reason::RateLimited;
    (will_pass && !reason.closes_connection()).then_some(reason)
}

#[cfg(test)]
mod tests {
    use wire::{Payload, Request};

    use super::*;

    struct Refusing;

    impl Requester for Refusing {
        type Error = Reason;

        fn send(&mut self, _: Request) -> impl Future<Output = Result<Payload, Reason>> + Send {
            std::future::ready(Err(Reason::Overloaded))
        }

        fn refusal(reason: Reason) -> Reason {
            reason
        }

        fn is_refusal(error: &Reason, reason: Reason) -> bool {
            *error == reason
        }
    }

    #[test]
    fn produce_is_resent_only_if_it_has_stored_nothing() {
        for (reason, produce, commit) in [
            (Reason::RateLimited, true, true),
            (Reason::Overloaded, true, true),
            (Reason::StalePermissions, true, true),
            (Reason::Timeout, false, true),
            (Reason::Unavailable, false, true),
            (Reason::ServerShutdown, false, false),
            (Reason::PermissionDenied, false, false),
        ] {
            assert_eq!(may_resend_produce::<Refusing>(&reason), produce, "{reason}");
            assert_eq!(may_resend_idempotent::<Refusing>(&reason), commit, "{reason}");
        }
    }

    #[test]
    fn pauses_grow_and_end() {
        let pauses = [Duration::ZERO, WAIT_MAX / 2, WAIT_MAX].map(pause_after);
        assert_eq!(pauses, [Some(PAUSE_MIN), Some(PAUSE_MAX), None]);
    }
}
