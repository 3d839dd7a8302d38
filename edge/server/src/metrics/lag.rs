//! Consumer lag metrics: individual series for the groups with the highest lag, and an aggregate for the
//! rest.
//!
//! The series are rebuilt on every scrape, so a group that drops out of the list leaves no stale series.
//! `MALACHI_LAG_METRICS_MAX_GROUPS` bounds the cardinality.

use broker::{GroupLags, LaggingGroup};
use prometheus::proto::{MetricFamily, MetricType};
use wire::response::GroupState;

use super::family::{family, gauge};

/// A per-group metric: name, help text and accessor.
type Series = (&'static str, &'static str, fn(&LaggingGroup) -> Option<f64>);

/// An aggregate metric: name, help text and accessor.
type AggregateSeries = (&'static str, &'static str, fn(&GroupLags) -> f64);

/// Labels of the per-group series.
pub(super) const LABELS: [&str; 2] = ["topic", "group"];

pub(super) const PER_GROUP: [Series; 9] = [
    (
        "malachi_group_lag_records",
        "Records after the consumer group's committed position; exported by the topic's vnode leader for \
         the groups in trouble or with the highest lag",
        |group| Some(float(group.lag.records)),
    ),
    (
        "malachi_group_lag_seconds",
        "Age of the oldest record that the consumer group has not committed",
        |group| {
            if group.lag.records == 0 { Some(0.0) } else { group.lag.oldest_ms.map(seconds) }
        },
    ),
    (
        "malachi_group_delayed_records",
        "Records that wait for their time of delivery, which are no part of the lag; absent unless the share group \
         has a delay",
        |group| group.delayed.map(float),
    ),
    (
        "malachi_group_records_per_second",
        "Recent commit rate of the consumer group, in records per second",
        |group| group.lag.commit_rate.map(|rate| float(rate) / 1000.0),
    ),
    (
        "malachi_group_retention_headroom_seconds",
        "Estimated time until retention deletes records that the consumer group has not committed, or until its \
         offsets expire if that is earlier; absent if no loss is projected",
        |group| group.progress.headroom.ms().map(seconds),
    ),
    (
        "malachi_group_offsets_expiry_seconds",
        "Time until the offsets of a Kafka group expire; absent unless it has a lag and no members",
        |group| group.progress.headroom.offsets_ms().map(seconds),
    ),
    (
        "malachi_group_stalled_seconds",
        "Time for which a range has had unread records and no commit, or a share group a stuck record; absent \
         unless the consumer group is stalled",
        |group| group.progress.stalled_ms.map(seconds),
    ),
    (
        "malachi_group_blocked_seconds",
        "Age of the open transaction that blocks the consumer group; absent unless one does",
        |group| group.progress.blocked_ms.map(seconds),
    ),
    (
        "malachi_group_lost_records",
        "Records that retention deleted before the consumer group committed them; absent from an hour after it \
         has moved past them",
        |group| Some(group.progress.lost_records).filter(|lost| *lost > 0).map(float),
    ),
];

/// Aggregates over the groups that have no series of their own.
pub(super) const AGGREGATES: [AggregateSeries; 2] = [
    (
        "malachi_group_lag_other_groups",
        "Consumer groups without their own lag series, in the vnodes this node leads",
        |lags| float(lags.others.0 as u64),
    ),
    (
        "malachi_group_lag_other_records",
        "Upper bound on the total lag of consumer groups without their own series, in records",
        |lags| float(lags.others.1),
    ),
];

pub(super) const STATES: (&str, &str) =
    ("malachi_group_states", "Consumer groups in each measured state, in the vnodes this node leads");

/// Builds all lag metric families, omitting empty ones.
pub(super) fn families(lags: &GroupLags) -> Vec<MetricFamily> {
    let per_group = PER_GROUP.iter().map(|(name, help, value)| {
        let metrics = lags.groups.iter().filter_map(|group| {
            Some(gauge(&[(LABELS[0], &group.topic), (LABELS[1], &group.group)], value(group)?))
        });
        family(name, help, MetricType::GAUGE, metrics.collect())
    });
    let aggregates = AGGREGATES
        .iter()
        .map(|(name, help, value)| family(name, help, MetricType::GAUGE, vec![gauge(&[], value(lags))]));
    let count =
        |(state, count): (&GroupState, &usize)| gauge(&[("state", state.name())], float(*count as u64));
    let states = family(STATES.0, STATES.1, MetricType::GAUGE, lags.states.iter().map(count).collect());
    per_group.chain(aggregates).chain([states]).filter(|family| !family.get_metric().is_empty()).collect()
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus samples are floats")]
fn float(number: u64) -> f64 {
    number as f64
}

fn seconds(ms: u64) -> f64 {
    float(ms) / 1000.0
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use prometheus::{Encoder, TextEncoder};
    use wire::response::{GroupLag, GroupProgress, Headroom};

    use super::*;

    fn group(name: &str, lag: GroupLag) -> LaggingGroup {
        let GroupLag { retention_headroom_ms, records: lost_records, .. } = lag;
        let headroom = Headroom::new(retention_headroom_ms, retention_headroom_ms.map(|ms| ms * 2));
        let progress = GroupProgress { headroom, lost_records, ..GroupProgress::default() };
        LaggingGroup { topic: "orders".to_owned(), group: name.to_owned(), lag, progress, delayed: None }
    }

    #[test]
    fn unknown_values_are_omitted_and_other_groups_are_aggregated() {
        let lag = GroupLag {
            records: 7,
            oldest_ms: Some(1500),
            commit_rate: Some(2500),
            retention_headroom_ms: Some(60_000),
            ..GroupLag::default()
        };
        let lags = GroupLags {
            groups: vec![group("bill\"ing", lag), group("idle", GroupLag::default())],
            others: (3, 12),
            states: [(GroupState::Stalled, 5)].into(),
        };
        let mut text = Vec::new();
        TextEncoder::new().encode(&families(&lags), &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            samples,
            [
                r#"malachi_group_lag_records{topic="orders",group="bill\"ing"} 7"#,
                r#"malachi_group_lag_records{topic="orders",group="idle"} 0"#,
                r#"malachi_group_lag_seconds{topic="orders",group="bill\"ing"} 1.5"#,
                r#"malachi_group_lag_seconds{topic="orders",group="idle"} 0"#,
                r#"malachi_group_records_per_second{topic="orders",group="bill\"ing"} 2.5"#,
                r#"malachi_group_retention_headroom_seconds{topic="orders",group="bill\"ing"} 60"#,
                r#"malachi_group_offsets_expiry_seconds{topic="orders",group="bill\"ing"} 120"#,
                r#"malachi_group_lost_records{topic="orders",group="bill\"ing"} 7"#,
                "malachi_group_lag_other_groups 3",
                "malachi_group_lag_other_records 12",
                r#"malachi_group_states{state="stalled"} 5"#,
            ]
        );
    }
}
