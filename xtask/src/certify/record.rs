//! The committed record of `make certify`: a Markdown page with a section for each stage's latest run.
//!
//! It states only what happened. Whether a pass still holds depends on the tree, and [`Record::why_due`] works it out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;

use crate::shell::Result;

pub(super) const RECORD: &str = "CERTIFICATION.md";
const INTRODUCTION: &str = "# Certification record

`make certify` writes this page. Do not edit it. Each section is the latest run of one stage, and a stage without a
section has not run. A pass holds while its inputs have the hashes that it lists: `make certify LIST=1` compares them
with your tree. See [Certification](docs/internals/certification.md).
";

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
    /// Further rows of its table, for people.
    pub(super) facts: Vec<(&'static str, String)>,
    /// A Markdown table that follows, or nothing.
    pub(super) details: String,
}

/// The text of each stage's section, from the verdict in its heading.
#[derive(Default)]
pub(super) struct Record {
    sections: BTreeMap<String, String>,
}

impl Record {
    pub(super) fn read() -> Result<Self> {
        match fs::read_to_string(RECORD) {
            Ok(text) => Self::parse(&text),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(format!("{RECORD}: {error}").into()),
        }
    }

    /// Replaces the section of `stage` in the file.
    pub(super) fn save(stage: &str, run: &Run) -> Result {
        let mut record = Self::read()?;
        record.insert(stage, run);
        Ok(fs::write(RECORD, record.render())?)
    }

    pub(super) fn parse(text: &str) -> Result<Self> {
        // One side's verdict must not be read with the other's hashes.
        if text.contains("\n<<<<<<<") {
            return Err(format!("{RECORD} has a merge conflict; keep one side's whole section").into());
        }
        let sections = text.split("\n## ").skip(1).filter_map(|section| section.split_once(": "));
        Ok(Self { sections: sections.map(|(stage, rest)| (stage.to_owned(), rest.to_owned())).collect() })
    }

    pub(super) fn render(&self) -> String {
        let sections = self.sections.iter().map(|(stage, section)| format!("\n## {stage}: {section}"));
        INTRODUCTION.to_owned() + &sections.collect::<Vec<_>>().concat()
    }

    pub(super) fn insert(&mut self, stage: &str, run: &Run) {
        let mut rows = run.facts.clone();
        rows.push(("parameters", render_pairs(&run.conditions.parameters)));
        rows.push(("inputs", render_pairs(&run.conditions.inputs)));
        let mut section = format!("{}\n\n| | |\n|---|---|\n", run.verdict.text());
        for (name, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
            section += &format!("| {name} | {} |\n", value.replace('|', "/"));
        }
        if !run.details.is_empty() {
            section += &format!("\n{}\n", run.details);
        }
        self.sections.insert(stage.to_owned(), section);
    }

    /// Says why `stage` must run, or returns `None` if its recorded pass stands for a run under `wanted`.
    pub(super) fn why_due(&self, stage: &str, wanted: &Conditions) -> Option<String> {
        let Some(section) = self.sections.get(stage) else { return Some("it has not run yet".to_owned()) };
        let verdict = section.lines().next().unwrap_or_default();
        if verdict != Verdict::Passed.text() {
            return Some(format!("its last result is \"{verdict}\""));
        }
        let inputs = parse_pairs(section, "inputs");
        let areas: BTreeSet<&str> = inputs.keys().chain(wanted.inputs.keys()).map(String::as_str).collect();
        let changed: Vec<&str> =
            areas.into_iter().filter(|area| inputs.get(*area) != wanted.inputs.get(*area)).collect();
        if !changed.is_empty() {
            return Some(format!("its inputs have changed: {}", changed.join(", ")));
        }
        let parameters = parse_pairs(section, "parameters");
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

fn parse_pairs(section: &str, row: &str) -> BTreeMap<String, String> {
    let prefix = format!("| {row} | ");
    let cell = section.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap_or_default();
    let pairs = cell.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
