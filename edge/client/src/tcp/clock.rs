//! Converts between Tokio's clock and the time that the state machines take.

use types::Instant;

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock(tokio::time::Instant);

impl Clock {
    pub(super) fn start() -> Self {
        Self(tokio::time::Instant::now())
    }

    pub(super) fn now(self) -> Instant {
        Instant(0).plus(self.0.elapsed())
    }

    pub(super) async fn sleep_until(self, at: Instant) {
        tokio::time::sleep_until(self.0 + at.since(Instant(0))).await;
    }
}
