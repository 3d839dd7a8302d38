//! Builds the metric families that are assembled on every scrape instead of being registered, so that a
//! deleted topic or consumer group leaves no stale series.

use prometheus::proto::{Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

pub(super) fn family(name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_help(help.to_owned());
    family.set_field_type(kind);
    family.set_metric(metrics);
    family
}

pub(super) fn gauge(labels: &[(&str, &str)], value: f64) -> Metric {
    let mut metric = labelled(labels);
    let mut gauge = Gauge::default();
    gauge.set_value(value);
    metric.set_gauge(gauge);
    metric
}

pub(super) fn counter(labels: &[(&str, &str)], value: u64) -> Metric {
    let mut metric = labelled(labels);
    let mut counter = Counter::default();
    counter.set_value(value as f64);
    metric.set_counter(counter);
    metric
}

/// Exports every `step`-th bound of `durations`. The encoder derives `+Inf` from the sample count.
pub(super) fn histogram(labels: &[(&str, &str)], durations: &Histogram, step: usize) -> Metric {
    let mut metric = labelled(labels);
    let mut histogram = durations.clone();
    histogram.set_bucket(durations.get_bucket().iter().step_by(step).cloned().collect());
    metric.set_histogram(histogram);
    metric
}

fn labelled(labels: &[(&str, &str)]) -> Metric {
    let pairs = labels.iter().map(|(name, value)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        // The id of a Kafka group can have 32 KiB.
        let is_long = value.len() > types::limits::GROUP_NAME_BYTES_MAX;
        pair.set_value(if is_long { types::name::abbreviate(value.as_bytes()) } else { (*value).to_owned() });
        pair
    });
    Metric::from_label(pairs.collect())
}
