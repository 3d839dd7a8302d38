//! Generates `docs/reference/metrics.md` from the registered metrics and checks that the file is current.
//! Run the test with `UPDATE_DOCS=1` to regenerate it.

use std::fmt::Write;
use std::path::Path;

use prometheus::core::Desc;

use super::sampled::{FLUSHES, SYNCS};
use super::{Metrics, lag, topics};

/// One row of the metrics reference.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MetricDescription {
    name: String,
    labels: Vec<String>,
    help: String,
}

impl MetricDescription {
    pub(super) fn from_desc(desc: &Desc) -> Self {
        Self { name: desc.fq_name.clone(), labels: desc.variable_labels.clone(), help: desc.help.clone() }
    }
}

const INTRO: &str = "\
# Metrics reference

This page lists every metric that `GET /metrics` exports. It is generated from the help texts in
[`edge/server/src/metrics`](../../edge/server/src/metrics); do not edit it by hand. See
[Monitoring](../operators/monitoring.md) for recommended alerts.

Counters end in `_total` and reset when the process restarts. Histograms export `_bucket`, `_sum` and `_count`
series. All other metrics are gauges.

Core, store and Raft log metrics are sampled at scrape time. If the core is too busy to reply, the previous
sample is served, and `malachi_core_sample_age_seconds` gives its age. The `volume` label is `log` for the
segment directory and `raft` for the Raft directory.

The number of `topic`, `group` and `user` labels is [capped](../operators/monitoring.md#labels). The members of a
topic's vnode export the same gauges for it, so take their `max`.
Counters count one node's work, so take their `sum`.

| Metric | Labels | Description |
|---|---|---|
";

fn page() -> String {
    let mut all = Metrics::default().descriptions;
    let mut add = |name: &str, help: &str, labels: &[&str]| {
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        all.push(MetricDescription { name: name.to_owned(), labels, help: help.to_owned() });
    };
    add(SYNCS.0, SYNCS.1, &["volume"]);
    add(FLUSHES.0, FLUSHES.1, &[]);
    lag::PER_GROUP.iter().for_each(|(name, help, _)| add(name, help, &lag::LABELS));
    lag::AGGREGATES.iter().for_each(|(name, help, _)| add(name, help, &[]));
    add(lag::STATES.0, lag::STATES.1, &["state"]);
    topics::COUNTERS.iter().for_each(|(name, help, _)| add(name, help, &["topic"]));
    topics::MAXIMA.iter().for_each(|(name, help, _)| add(name, help, &["topic"]));
    topics::GAUGES.iter().for_each(|(name, help, _)| add(name, help, &["topic"]));
    all.sort();
    let mut page = INTRO.to_owned();
    for MetricDescription { name, labels, help } in all {
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(page, "| `{name}` | {} | {help} |", labels.join(", "))
            .expect("writing to a String cannot fail");
    }
    page
}

#[test]
fn metrics_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let page = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).expect("docs/reference/metrics.md exists");
    assert!(written == page, "docs/reference/metrics.md is out of date; run this test with UPDATE_DOCS=1");
}
