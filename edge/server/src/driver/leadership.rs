//! Logs the Raft leaderships that this node gains and loses.
//!
//! Sampling bounds the log to two short lines per interval, however many vnodes change hands.

use std::time::{Duration, Instant};

use broker::Node;
use types::VnodeId;
use types::collections::SortedSet;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct LeadershipLog {
    led: SortedSet<VnodeId>,
    sampled_at: Option<Instant>,
}

impl LeadershipLog {
    pub(super) fn tick(&mut self, node: &Node, now: Instant) {
        let [gained, lost] = self.sample(node.led_raft_groups(), now);
        if let Some(groups) = gained {
            tracing::info!(groups, led = self.led.len(), "gained raft leadership");
        }
        if let Some(groups) = lost {
            tracing::info!(groups, led = self.led.len(), "lost raft leadership");
        }
    }

    /// Names the groups gained and lost since the previous sample, if another is due.
    fn sample(&mut self, led: impl Iterator<Item = VnodeId>, now: Instant) -> [Option<String>; 2] {
        if self.sampled_at.is_some_and(|at| now < at + SAMPLE_INTERVAL) {
            return [None, None];
        }
        self.sampled_at = Some(now);
        let before = std::mem::replace(&mut self.led, led.collect());
        [self.led.difference(&before), before.difference(&self.led)]
            .map(|groups| Some(Node::raft_group_names(groups.copied())).filter(|names| !names.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_summarized_once_per_interval() {
        let mut log = LeadershipLog::default();
        let start = Instant::now();
        let mut sample =
            |led: std::ops::Range<u64>, ms| log.sample(led.map(VnodeId), start + Duration::from_millis(ms));
        assert!(
            matches!(sample(0..4000, 0), [Some(gained), None] if gained.ends_with("vnode 7 and 3992 more"))
        );
        assert_eq!(sample(1..4001, 999), [None, None]);
        assert_eq!(sample(1..4001, 1000), [Some("vnode 4000".to_owned()), Some("vnode 0".to_owned())]);
        assert_eq!(sample(1..4001, 2000), [None, None]);
    }
}
