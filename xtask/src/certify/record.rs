//! The committed record of `make certify`: a Markdown table with a row for each stage's latest run.
//!
//! It states only what happened. Whether a pass still holds depends on the tree, and [`Record::why_due`] works it out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;

use crate::shell::Result;

pub(super) const RECORD: &str = "CERTIFICATION.md";
const INTRODUCTION: &str = "# Certification record

`make certify` writes this page. Do not edit it. Each row is the latest run of one stage, and a stage without a row has
not run. A pass holds while its inputs have the hashes that it lists: `make certify LIST=1` compares them with your
tree. See [Certification](docs/internals/certification.md).

| Stage | Result | Commit | Seconds | CPU seconds | Summary | Parameters | Inputs |
|---|---|---|--:|--:|---|---|---|
";

/// The cells of a row, after the name of its stage.
type Row = [String; 7];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verdict {
    Passed,
    /// It passed, but a variable made it shorter or narrower than a certification.
    Partial,
    /// It passed, but on inputs that changed meanwhile.
    Disturbed,
    Failed,
    /// It is running, or was interrupted.
    Unfinished,
}

impl Verdict {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Partial => "only a partial run",
            Self::Disturbed => "inputs changed during the run",
            Self::Failed => "FAILED",
            Self::Unfinished => "not finished",
        }
    }
}

/// What decides whether a run stands for another. No name or value has a space.
#[derive(Clone, Default)]
pub(super) struct Conditions {
    pub(super) inputs: BTreeMap<String, String>,
    /// The variables of the run. In one that passed, they are all durations.
    pub(super) parameters: BTreeMap<String, String>,
}

/// One run of a stage.
pub(super) struct Run {
    pub(super) verdict: Verdict,
    pub(super) conditions: Conditions,
    /// This and the following fields are for people, and may be empty.
    pub(super) commit: String,
    pub(super) seconds: String,
    pub(super) processor_seconds: String,
    pub(super) summary: String,
}

/// The row of each stage.
#[derive(Default)]
pub(super) struct Record {
    rows: BTreeMap<String, Row>,
}

impl Record {
    pub(super) fn read() -> Result<Self> {
        match fs::read_to_string(RECORD) {
            Ok(text) => Self::parse(&text),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(format!("{RECORD}: {error}").into()),
        }
    }

    /// Replaces the row of `stage` in the file.
    pub(super) fn save(stage: &str, run: &Run) -> Result {
        let mut record = Self::read()?;
        record.insert(stage, run);
        Ok(fs::write(RECORD, record.render())?)
    }

    pub(super) fn parse(text: &str) -> Result<Self> {
        // Either side's row could be the last one read.
        if text.contains("\n<<<<<<<") {
            return Err(format!("{RECORD} has a merge conflict; keep one side's row of each stage").into());
        }
        let mut record = Self::default();
        for line in text.lines().filter(|line| line.starts_with('|')).skip(2) {
            let mut cells = line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned());
            let stage = cells.next().unwrap_or_default();
            let row = Row::try_from(cells.collect::<Vec<_>>());
            record.rows.insert(stage, row.map_err(|_| format!("{RECORD} has a malformed row: {line}"))?);
        }
        Ok(record)
    }

    pub(super) fn render(&self) -> String {
        let rows = self.rows.iter().map(|(stage, row)| format!("| {stage} | {} |\n", row.join(" | ")));
        INTRODUCTION.to_owned() + &rows.collect::<Vec<_>>().concat()
    }

    pub(super) fn insert(&mut self, stage: &str, run: &Run) {
        let row = [
            run.verdict.text().to_owned(),
            run.commit.clone(),
            run.seconds.clone(),
            run.processor_seconds.clone(),
            run.summary.replace('|', "/"),
            render_pairs(&run.conditions.parameters),
            render_pairs(&run.conditions.inputs),
        ];
        self.rows.insert(stage.to_owned(), row);
    }

    /// Says why `stage` must run, or returns `None` if its recorded pass stands for a run under `wanted`.
    pub(super) fn why_due(&self, stage: &str, wanted: &Conditions) -> Option<String> {
        let Some([verdict, .., parameters, inputs]) = self.rows.get(stage) else {
            return Some("it has not run yet".to_owned());
        };
        if verdict != Verdict::Passed.text() {
            return Some(format!("its last result is \"{verdict}\""));
        }
        let inputs = parse_pairs(inputs);
        let areas: BTreeSet<&str> = inputs.keys().chain(wanted.inputs.keys()).map(String::as_str).collect();
        let changed: Vec<&str> =
            areas.into_iter().filter(|area| inputs.get(*area) != wanted.inputs.get(*area)).collect();
        if !changed.is_empty() {
            return Some(format!("its inputs have changed: {}", changed.join(", ")));
        }
        let parameters = parse_pairs(parameters);
        for (name, value) in &wanted.parameters {
            let recorded = parameters.get(name).and_then(|seconds| seconds.parse::<u64>().ok());
            let is_covered =
                recorded.zip(value.parse().ok()).is_some_and(|(recorded, wanted)| recorded >= wanted);
            if !is_covered {
                return Some(format!("its pass does not cover {name}={value}"));
            }
        }
        None
    }
}

fn render_pairs(pairs: &BTreeMap<String, String>) -> String {
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

fn parse_pairs(cell: &str) -> BTreeMap<String, String> {
    let pairs = cell.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
