//! Throttles repeated repair log events to one per minute for each cause.
//!
//! A node with a full volume fails thousands of replicas in the same way. An operator needs one line with a
//! count.

use std::time::Duration;

use replication::repair::Failure;
use types::collections::SortedMap;
use types::{Instant, NodeId};

use crate::api::action::LogEvent;
use crate::api::repair_log::RepairLogEvent;
use crate::context::Context;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Events with the same key are throttled together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ThrottleKey {
    RepairFailed(NodeId, Failure),
    RepairInterrupted(NodeId),
    NoReplacement(NodeId),
    Unavailable,
}

/// The last log time and suppressed count for each key. There are only a few keys per node.
#[derive(Debug, Default)]
pub(super) struct LogThrottle(SortedMap<ThrottleKey, (Instant, u64)>);

impl LogThrottle {
    /// Logs an event that may repeat for many segments. `event` receives the suppressed count.
    pub(super) fn log(
        &mut self,
        ctx: &mut Context,
        key: ThrottleKey,
        event: impl FnOnce(u64) -> RepairLogEvent,
    ) {
        if let Some(suppressed) = self.should_log(ctx.rt.now, key) {
            ctx.log(LogEvent::Repair(event(suppressed)));
        }
    }

    /// Returns the number of suppressed events if this one should be logged, or else `None`.
    fn should_log(&mut self, now: Instant, key: ThrottleKey) -> Option<u64> {
        let Some((at, suppressed)) = self.0.get_mut(&key) else {
            self.0.retain(|_, (at, suppressed)| *suppressed > 0 || now.since(*at) < LOG_INTERVAL);
            self.0.insert(key, (now, 0));
            return Some(0);
        };
        if now.since(*at) < LOG_INTERVAL {
            *suppressed += 1;
            return None;
        }
        *at = now;
        Some(std::mem::take(suppressed))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_logged_immediately_then_once_a_minute() {
        let at = |seconds| Instant(0).plus(Duration::from_secs(seconds));
        let full = ThrottleKey::RepairFailed(NodeId(1), Failure::OutOfService);
        let other = ThrottleKey::NoReplacement(NodeId(1));
        let mut throttle = LogThrottle::default();
        assert_eq!(throttle.should_log(at(0), full), Some(0));
        for second in 0..60 {
            assert_eq!(throttle.should_log(at(second), full), None);
        }
        assert_eq!(throttle.should_log(at(1), other), Some(0), "keys are throttled independently");
        assert_eq!(throttle.should_log(at(60), full), Some(60));
        assert_eq!(throttle.should_log(at(61), full), None);
        // Expired keys are dropped, unless they have a suppressed count.
        assert_eq!(throttle.should_log(at(200), ThrottleKey::Unavailable), Some(0));
        assert_eq!(throttle.0.len(), 2);
        assert_eq!(throttle.should_log(at(201), full), Some(1));
    }
}
