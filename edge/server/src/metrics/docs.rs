//! `docs/metrics.md` is the series, written out. This test fails when one of them was changed alone; run it with
//! `UPDATE_DOCS=1` to write the page anew.

use std::fmt::Write;
use std::path::Path;

use prometheus::core::Desc;

use super::observed::DURATIONS;
use super::{Metrics, lag};

/// What one series is called and means.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Described {
    name: String,
    labels: Vec<String>,
    help: String,
}

impl Described {
    pub(super) fn of(desc: &Desc) -> Self {
        Self { name: desc.fq_name.clone(), labels: desc.variable_labels.clone(), help: desc.help.clone() }
    }
}

const HEAD: &str = "# Metrics

Every series of `GET /metrics`. Written from the names and help texts in `edge/server/src/metrics/mod.rs` and \
`edge/server/src/metrics/series.rs`; a test keeps the two equal. Names end in their unit and are not renamed. Which \
ones are worth an alert: `docs/operations.md`. No label is a name that a client chose, but for the groups furthest \
behind, of which there are at most `MALACHI_LAG_METRICS_MAX_GROUPS`.

What is counted since the start ends in `_total`; everything else but the histograms (`_seconds` with `_bucket`, \
`_sum` and `_count`) is a number of the moment. Those of the core, the store and the Raft log are asked for when \
somebody looks; `malachi_core_seen_seconds` tells how old they are. Flushes are counted by volume \
(`malachi_disk_*`); the ranges, segments and bytes of one topic are told by `malachi topic describe`.

| series | labels | means |
|---|---|---|
";

fn page() -> String {
    let mut all = Metrics::new().described;
    all.extend(DURATIONS.map(|(name, help, _)| Described {
        name: name.to_owned(),
        labels: vec!["volume".to_owned()],
        help: help.to_owned(),
    }));
    let labels: Vec<String> = lag::LABELS.map(str::to_owned).to_vec();
    all.extend(lag::OF_GROUP.iter().map(|(name, help, _)| Described {
        name: (*name).to_owned(),
        labels: labels.clone(),
        help: (*help).to_owned(),
    }));
    all.extend(lag::OF_OTHERS.iter().map(|(name, help, _)| Described {
        name: (*name).to_owned(),
        labels: Vec::new(),
        help: (*help).to_owned(),
    }));
    all.sort();
    let mut page = HEAD.to_owned();
    for Described { name, labels, help } in all {
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(page, "| `{name}` | {} | {help} |", labels.join(", ")).expect("a string takes everything");
    }
    page
}

#[test]
fn the_page_says_what_is_shown() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/metrics.md");
    let page = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).expect("docs/metrics.md is there");
    assert!(written == page, "docs/metrics.md is not what is shown; run this test with UPDATE_DOCS=1");
}
