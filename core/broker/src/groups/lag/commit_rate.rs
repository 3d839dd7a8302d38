//! Estimates consumer groups' commit rates from two progress samples per group.

use std::collections::BTreeMap;
use std::time::Duration;

use types::{Instant, limits};

use crate::groups::GroupKey;

/// No rate is reported until the older sample is this old.
const WINDOW_MIN: Duration = Duration::from_secs(5);
/// Samples rotate so that the rate covers about this long at most.
const WINDOW_MAX: Duration = Duration::from_secs(60);

/// Progress samples for a bounded number of groups.
#[derive(Debug, Default)]
pub(super) struct CommitRates {
    groups: BTreeMap<GroupKey, Samples>,
}

/// A time, and the group's committed record count at that time.
type Sample = (Instant, u64);

#[derive(Clone, Copy, Debug)]
struct Samples {
    older: Sample,
    newer: Sample,
}

impl CommitRates {
    /// Records a group's progress. New groups are ignored once the limit is reached.
    pub(super) fn sample(&mut self, key: &GroupKey, now: Instant, progress: u64) {
        if let Some(samples) = self.groups.get_mut(key) {
            if now.since(samples.newer.0) >= WINDOW_MAX / 2 {
                samples.older = samples.newer;
                samples.newer = (now, progress);
            }
        } else if self.groups.len() < limits::LAG_RATES_MAX {
            let sample = (now, progress);
            self.groups.insert(key.clone(), Samples { older: sample, newer: sample });
        }
    }

    /// The rate in thousandths of a record per second, or `None` if the window is still too short. A group
    /// that was rewound has rate 0.
    pub(super) fn rate(&self, key: &GroupKey, now: Instant, progress: u64) -> Option<u64> {
        let (at, before) = self.groups.get(key)?.older;
        let elapsed = now.since(at);
        if elapsed < WINDOW_MIN {
            return None;
        }
        let scaled_delta = u128::from(progress.saturating_sub(before)) * 1_000_000_000;
        u64::try_from(scaled_delta / elapsed.as_micros().max(1)).ok()
    }

    pub(super) fn retain(&mut self, predicate: impl Fn(&GroupKey) -> bool) {
        self.groups.retain(|key, _| predicate(key));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::{GroupName, TopicId};

    use super::*;

    fn key(n: usize) -> GroupKey {
        GroupKey { topic: TopicId(1), group: GroupName::new(n.to_string().as_bytes()).unwrap() }
    }

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000)
    }

    #[test]
    fn rate_covers_the_last_minute() {
        let mut rates = CommitRates::default();
        rates.sample(&key(0), at(0), 100);
        assert_eq!(rates.rate(&key(0), at(4), 500), None, "the window is too short");
        assert_eq!(rates.rate(&key(0), at(10), 600), Some(50_000), "50 records per second");
        assert_eq!(rates.rate(&key(0), at(10), 40), Some(0), "the group was rewound");
        for second in [15, 30, 45, 60, 75, 90] {
            rates.sample(&key(0), at(second), 600);
        }
        assert_eq!(rates.rate(&key(0), at(100), 600), Some(0), "no progress within the window");
        assert_eq!(rates.rate(&key(1), at(100), 600), None);
    }

    #[test]
    fn tracked_groups_are_bounded() {
        let mut rates = CommitRates::default();
        for n in 0..limits::LAG_RATES_MAX + 10 {
            rates.sample(&key(n), at(0), 0);
        }
        assert_eq!(rates.groups.len(), limits::LAG_RATES_MAX);
        rates.retain(|group| *group == key(3));
        assert_eq!(rates.groups.len(), 1);
    }
}
