//! Each group's recent lag, so that a chart has history when it opens.
//!
//! A node keeps its samples after it stops coordinating a group, and the HTTP API joins those of the vnode's members.

use std::collections::VecDeque;
use std::time::Duration;

use peer::message::group::GroupKey;
use types::collections::SortedMap;
use types::{TopicId, WallTime};

use crate::api::overview::LagSample;

/// Half an hour at the default interval.
const SAMPLES_PER_GROUP_MAX: usize = 120;
/// 8 MiB. With many groups, each has fewer samples.
const SAMPLES_MAX: usize = 1 << 18;
const GROUPS_MAX: usize = SAMPLES_MAX / 4;

#[derive(Debug, Default)]
pub(super) struct Charts(SortedMap<GroupKey, VecDeque<LagSample>>);

impl Charts {
    pub(super) fn get(&self, key: &GroupKey) -> Option<&VecDeque<LagSample>> {
        self.0.get(key)
    }

    /// Keeps the last measurement of each `interval`, however often the group is asked about.
    pub(super) fn add(&mut self, key: &GroupKey, mut sample: LagSample, interval: Duration) {
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(key) {
            return;
        }
        let max = SAMPLES_PER_GROUP_MAX.min(SAMPLES_MAX / (self.0.len() + 1));
        let slot = |sample: &LagSample| u128::from(sample.at.0) / interval.as_millis().max(1);
        let samples = self.0.entry(key.clone()).or_default();
        // This also drops what is ahead of a clock that was set back.
        let kept = samples.partition_point(|old| slot(old) < slot(&sample));
        // Only some measurements read the age.
        sample.oldest_ms =
            sample.oldest_ms.or_else(|| samples.get(kept)?.oldest_ms.filter(|_| sample.records > 0));
        samples.truncate(kept);
        samples.drain(..(kept + 1).saturating_sub(max));
        samples.push_back(sample);
        samples.shrink_to(max);
    }

    /// Forgets the groups that have had no sample for a chart's length.
    pub(super) fn expire(&mut self, now: WallTime, interval: Duration) {
        let length = interval.as_millis() * SAMPLES_PER_GROUP_MAX as u128;
        self.0.retain(|_, samples| {
            samples.back().is_some_and(|last| u128::from(now.0.abs_diff(last.at.0)) <= length)
        });
    }

    pub(super) fn remove_topic(&mut self, topic: TopicId) {
        self.0.retain(|key, _| key.topic != topic);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(10);

    fn key(topic: u128) -> GroupKey {
        GroupKey { topic: TopicId(topic), group: types::GroupName::new(b"g").unwrap() }
    }

    fn add(charts: &mut Charts, topic: u128, at: u64, oldest_ms: Option<u64>) {
        charts.add(&key(topic), LagSample { at: WallTime(at), records: 1, oldest_ms }, INTERVAL);
    }

    #[test]
    fn a_group_has_one_sample_per_interval_in_ascending_order_until_it_expires() {
        let mut charts = Charts::default();
        let samples =
            |charts: &Charts| Vec::from_iter(charts.0[&key(1)].iter().map(|it| (it.at.0, it.oldest_ms)));
        for (at, oldest_ms) in [(1, Some(7)), (9, None), (10, None), (35, None)] {
            add(&mut charts, 1, at, oldest_ms);
        }
        assert_eq!(samples(&charts), [(9, Some(7)), (10, None), (35, None)]);
        add(&mut charts, 1, 20, None);
        charts.expire(WallTime(1220), INTERVAL);
        assert_eq!(samples(&charts), [(9, Some(7)), (10, None), (20, None)]);
        charts.expire(WallTime(1221), INTERVAL);
        assert!(charts.0.is_empty());
    }

    #[test]
    fn many_groups_share_the_samples() {
        let mut charts = Charts::default();
        (0..200).for_each(|round| add(&mut charts, 0, round * 10, None));
        assert_eq!(charts.0[&key(0)].len(), SAMPLES_PER_GROUP_MAX);
        (0..8191).rev().for_each(|topic| add(&mut charts, topic, 5000, None));
        assert_eq!(charts.0[&key(0)].len(), SAMPLES_MAX / 8192);
    }
}
