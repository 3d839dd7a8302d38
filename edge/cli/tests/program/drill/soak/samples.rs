//! Samples of resource use, their plot, and the judgement whether they level off.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use ::load::Stat;
use ::load::chart::lines::{LineChart, LinePanel};

use super::lists::{self, State, States};
use crate::process::node::Node;

pub(super) const MIB: f64 = 1024.0 * 1024.0;
/// How much the last quarter of a run may exceed the second. Steady growth from zero gives 2.3.
const GROWTH_MAX: f64 = 1.2;
/// The node that keeps its process.
const SURVIVOR: &str = "a";
/// The sum over the nodes, for what moves between them.
const ALL: &str = "all";
const BUCKET: &str = "Bucket (MiB)";
/// Plotted here, and judged by [`lists::judge`].
const LISTS: &str = "Capped lists in the metadata (KiB)";

enum Source {
    /// With the unit.
    Metric(&'static str, f64),
    /// With the bytes that count.
    Metadata(fn(&State) -> f64),
    Disk,
    Bucket,
}

/// The title, the source, the line that is judged, and the growth that counts as noise beyond [`GROWTH_MAX`].
const RESOURCES: [(&str, Source, &str, f64); 11] = [
    ("Memory (MiB)", Source::Metric("malachi_memory_bytes", MIB), SURVIVOR, 0.0),
    ("File descriptors", Source::Metric("malachi_open_descriptors", 1.0), SURVIVOR, 20.0),
    (LISTS, Source::Metadata(State::list_bytes), ALL, 0.0),
    ("Other metadata (KiB)", Source::Metadata(|it| it.bytes - it.list_bytes()), ALL, 0.0),
    ("Disk (MiB)", Source::Disk, ALL, 0.0),
    (BUCKET, Source::Bucket, ALL, 0.0),
    ("Segment replicas", Source::Metric("malachi_store_replicas", 1.0), ALL, 50.0),
    ("Ranges", Source::Metric("malachi_topic_ranges", 1.0), ALL, 50.0),
    ("Producers", Source::Metric("malachi_producers", 1.0), ALL, 100.0),
    ("Kafka groups", Source::Metric("malachi_kafka_groups", 1.0), ALL, 5.0),
    ("Transactional ids", Source::Metric("malachi_kafka_transactional_ids", 1.0), ALL, 5.0),
];

/// Sums a metric in a scrape over all label values, unless `name` has labels.
pub(super) fn sum(scrape: &str, name: &str) -> f64 {
    let series =
        scrape.lines().filter_map(|line| line.strip_prefix(name)).filter(|it| it.starts_with([' ', '{']));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).fold(0.0, |sum, it| sum + it)
}

fn metadata_kib(states: Option<&States>, bytes: fn(&State) -> f64) -> Option<f64> {
    Some(states?.values().map(bytes).sum::<f64>() / 1024.0)
}

/// Counts the journal's two files from the start, because chance decides when a node first needs them.
fn disk_mib(node: &Node) -> Option<f64> {
    let output =
        Command::new("du").arg("-skc").args([node.fixture.log_dir(), node.fixture.raft_dir()]).output();
    let text = String::from_utf8(output.ok()?.stdout).ok()?;
    let reserved =
        if node.fixture.log_dir().join("journal").exists() { 0 } else { 2 * types::limits::JOURNAL_BYTES };
    Some(text.lines().last()?.split('\t').next()?.parse::<f64>().ok()? / 1024.0 + reserved as f64 / MIB)
}

/// Minutes and values, by resource and node.
#[derive(Default)]
pub(super) struct Samples(BTreeMap<(&'static str, &'static str), Vec<[f64; 2]>>);

impl Samples {
    /// Returns each node's metadata.
    pub(super) fn take(
        &mut self,
        minute: f64,
        nodes: &[Node],
        scrapes: &[String],
        bucket_mib: Option<f64>,
    ) -> Vec<Option<States>> {
        let states = Vec::from_iter(nodes.iter().map(lists::read));
        for (title, source, ..) in &RESOURCES {
            let mut add = |line, value: Option<f64>| {
                self.0.entry((*title, line)).or_default().extend(value.map(|value| [minute, value]));
                value
            };
            let values = Vec::from_iter(nodes.iter().enumerate().map(|(at, node)| match source {
                Source::Metric(name, unit) => add(node.name, Some(sum(&scrapes[at], name) / unit)),
                Source::Metadata(bytes) => add(node.name, metadata_kib(states[at].as_ref(), *bytes)),
                Source::Disk => add(node.name, disk_mib(node)),
                Source::Bucket => None,
            }));
            add(ALL, if matches!(source, Source::Bucket) { bucket_mib } else { values.into_iter().sum() });
        }
        states
    }

    pub(super) fn write(&self, dir: &Path) {
        let mut csv = "resource,node,minute,value\n".to_owned();
        for ((title, line), points) in &self.0 {
            for [minute, value] in points {
                writeln!(csv, "{title},{line},{minute:.2},{value:.1}").unwrap();
            }
        }
        std::fs::write(dir.join("samples.csv"), csv).unwrap();
        let panels = RESOURCES.map(|(title, _, judged, _)| {
            let others =
                self.0.iter().filter(|((it, line), _)| *it == title && ![judged, ALL].contains(line));
            let note = match judged {
                _ if title == BUCKET => "",
                SURVIVOR => "thick: the node that is never restarted; thin: the others",
                _ => "thick: the sum; thin: each node",
            };
            LinePanel {
                title: title.to_owned(),
                note: note.to_owned(),
                thick: self.0[&(title, judged)].clone(),
                thin: others.map(|(_, points)| points.clone()).collect(),
            }
        });
        let chart = LineChart { title: "Soak: five nodes under faults".to_owned(), panels: panels.into() };
        std::fs::write(dir.join("soak.svg"), chart.to_string()).unwrap();
    }

    /// For each resource, its medians in each quarter of the run, and whether they level off.
    pub(super) fn levels(&self) -> impl Iterator<Item = (String, [f64; 4], bool)> {
        RESOURCES.into_iter().filter(|it| it.0 != LISTS).map(|(title, _, judged, noise)| {
            let (medians, is_level) = judge(self.0.get(&(title, judged)).map_or(&[], Vec::as_slice), noise);
            (format!("{title} of {judged}"), medians, is_level)
        })
    }
}

fn judge(points: &[[f64; 2]], noise: f64) -> ([f64; 4], bool) {
    let values = Vec::from_iter(points.iter().map(|[_, value]| *value));
    let medians =
        [0, 1, 2, 3].map(|it| Stat::of(&values[it * values.len() / 4..(it + 1) * values.len() / 4]).median);
    // A metric that no longer exists must not pass.
    (medians, medians[1] > 0.0 && medians[3] <= medians[1] * GROWTH_MAX + noise)
}

#[test]
fn only_a_measured_resource_that_stops_growing_is_level() {
    let is_level =
        |at: fn(f64) -> f64| judge(&Vec::from_iter((0..60).map(f64::from).map(|it| [it, at(it)])), 0.0).1;
    assert!(is_level(|minute| minute.min(15.0) * 10.0 + minute % 7.0 * 10.0));
    assert!(!is_level(|minute| 100.0 + minute));
    assert!(!is_level(|_| 0.0));
    assert!(!judge(&[], 0.0).1);
}
