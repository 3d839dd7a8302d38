//! `make certify`: the checks that take too long for `make test`.
//!
//! A stage runs only if the [`record`] has no pass for its present [`inputs`]. The record is rewritten before and after
//! every stage, so the next run continues one that failed or was interrupted.

mod inputs;
mod record;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::shell::{Result, cargo, command, run, variable};
use crate::simulator::Simulator;
use crate::stage::{self, Outcome, Stage};
use crate::target_dir;
use inputs::{APART_FROM_DRILLS, APART_FROM_SIMULATOR, Inputs};
use record::{Conditions, RECORD, Record, Run, Verdict};

/// They run one at a time: the first two use every processor, and the drills have deadlines.
const CHECKS: [Check; 13] = [
    Check {
        stage: Stage::new("seeds", "certify seeds"),
        ignored_areas: APART_FROM_SIMULATOR,
        length: Some(SIM_SECONDS),
        narrowed_by: &["FROM"],
    },
    Check {
        stage: Stage::new("mutants", "mutants"),
        ignored_areas: APART_FROM_SIMULATOR,
        length: None,
        narrowed_by: &["ONLY"],
    },
    Check {
        stage: Stage::new("scale", "certify scale"),
        ignored_areas: APART_FROM_SIMULATOR,
        length: None,
        narrowed_by: &[],
    },
    Check::drill("drill-chaos", "certify drill-chaos"),
    Check::drill("drill-storage", "certify drill-storage"),
    Check::drill("drill-disks", "certify drill-disks"),
    Check::drill("drill-config", "certify drill-config"),
    Check::drill("drill-kafka", "certify drill-kafka"),
    Check::drill("drill-restore", "certify drill-restore"),
    Check::drill("drill-tier", "certify drill-tier"),
    Check::drill("drill-overload", "certify drill-overload"),
    Check::drill("drill-upgrade", "certify drill-upgrade"),
    // The pages link to files in every area.
    Check { stage: Stage::new("docs", "certify docs"), ignored_areas: &[], length: None, narrowed_by: &[] },
];
const SIM_SECONDS: Length = Length { variable: "SIM_SECONDS", full_seconds: 600 };
/// A drill always injects each of its faults once, even if that takes longer.
const DRILL_SECONDS: Length = Length { variable: "DRILL_SECONDS", full_seconds: 45 };
/// Every world runs this many seeds, even if that takes longer. The slow ones find most faults.
const SEEDS_MIN: &str = "200";
/// Starts the line of a stage's output that goes into the record.
const SUMMARY: &str = "summary: ";

/// A stage, and what its result depends on.
struct Check {
    stage: Stage,
    ignored_areas: &'static [&'static str],
    length: Option<Length>,
    /// The variables that choose its seeds, its size or its binary. A run with one of them certifies nothing.
    narrowed_by: &'static [&'static str],
}

/// The variable that sets a stage's duration, and its default, below which a run certifies nothing.
#[derive(Clone, Copy)]
struct Length {
    variable: &'static str,
    full_seconds: u64,
}

/// The variables of one run of a stage.
struct Parameters {
    values: BTreeMap<String, String>,
    is_partial: bool,
}

/// Runs the stages that are due. It succeeds only if every selected stage then has a pass that holds.
pub(crate) fn all() -> Result {
    let named = stage::selected(CHECKS.iter().map(|check| &check.stage))?;
    let selected: Vec<&Check> = CHECKS.iter().filter(|check| named.contains(&check.stage.name)).collect();
    let due = list_due(&selected)?;
    let to_run = if is_on("FORCE") { &selected } else { &due };
    if is_on("LIST") || to_run.is_empty() {
        return Ok(());
    }
    let dir = format!("{}/certify", target_dir()?);
    fs::create_dir_all(&dir)?;
    let own_sources = || -> Result<Option<String>> { Ok(Inputs::read(&[])?.hashes.remove("xtask")) };
    let built_from = own_sources()?;
    println!();
    for check in to_run {
        // The stage would run this program, and be recorded with the hash of another.
        if own_sources()? != built_from {
            return Err("xtask has changed; run `make certify` again".into());
        }
        check.run_and_record(&dir)?;
    }
    println!("\nThe results are in {RECORD}, which you should commit. The output is in {dir}.\n");
    if list_due(&selected)?.is_empty() { Ok(()) } else { Err("not every stage is certified".into()) }
}

fn is_on(name: &str) -> bool {
    variable(name).is_some_and(|value| value != "0")
}

/// Prints whether each stage must run and why, and returns those that must.
fn list_due<'a>(checks: &[&'a Check]) -> Result<Vec<&'a Check>> {
    let record = Record::read()?;
    let mut due = Vec::new();
    for check in checks {
        let name = check.stage.name;
        let inputs = Inputs::read(check.ignored_areas)?.hashes;
        let parameters = check.parameters(variable)?.values;
        match record.why_due(name, &Conditions { inputs, parameters }) {
            Some(reason) => {
                println!("{name:15} due: {reason}");
                due.push(*check);
            }
            None => println!("{name:15} certified: it has passed with these inputs"),
        }
    }
    Ok(due)
}

impl Check {
    const fn drill(name: &'static str, task: &'static str) -> Self {
        Self {
            stage: Stage::new(name, task),
            ignored_areas: APART_FROM_DRILLS,
            length: Some(DRILL_SECONDS),
            narrowed_by: &["SEED", "DRILL_SEED", "DRILL_MB", "DRILL_BINARY", "DRILL_OLD_BINARY"],
        }
    }

    fn parameters(&self, variable: impl Fn(&str) -> Option<String>) -> Result<Parameters> {
        let mut parameters = Parameters { values: BTreeMap::new(), is_partial: false };
        if let Some(length) = self.length {
            let seconds = length.seconds(&variable)?;
            parameters.values.insert(length.variable.to_owned(), seconds.to_string());
            parameters.is_partial = seconds < length.full_seconds;
        }
        for name in self.narrowed_by.iter().filter(|name| variable(name).is_some()) {
            // The value may be a path of this machine.
            parameters.values.insert((*name).to_owned(), "set".to_owned());
            parameters.is_partial = true;
        }
        Ok(parameters)
    }

    fn run_and_record(&self, dir: &str) -> Result {
        let before = Inputs::read(self.ignored_areas)?;
        let parameters = self.parameters(variable)?;
        let mut run = Run {
            verdict: Verdict::Unfinished,
            conditions: Conditions { inputs: before.hashes.clone(), parameters: parameters.values },
            commit: commit()?,
            seconds: String::new(),
            processor_seconds: String::new(),
            summary: String::new(),
        };
        // An interruption may hide a failure, so it must not leave an earlier pass in the record.
        Record::save(self.stage.name, &run)?;

        let outcome = self.stage.run(dir);
        let is_disturbed = Inputs::read(self.ignored_areas)? != before;
        run.verdict = verdict(&outcome, is_disturbed, parameters.is_partial);
        let summary = outcome.output.lines().rev().find_map(|line| line.strip_prefix(SUMMARY));
        summary.unwrap_or_default().clone_into(&mut run.summary);
        run.seconds = outcome.seconds.to_string();
        run.processor_seconds = outcome.processor_seconds.to_string();
        Record::save(self.stage.name, &run)
    }
}

impl Length {
    fn seconds(self, variable: impl Fn(&str) -> Option<String>) -> Result<u64> {
        let Some(text) = variable(self.variable) else { return Ok(self.full_seconds) };
        Ok(text.parse().map_err(|_| format!("{}={text} is not a number of seconds", self.variable))?)
    }
}

fn verdict(outcome: &Outcome, is_disturbed: bool, is_partial: bool) -> Verdict {
    if !outcome.passed {
        Verdict::Failed
    } else if is_disturbed {
        Verdict::Disturbed
    } else if is_partial {
        Verdict::Partial
    } else {
        Verdict::Passed
    }
}

/// Names the checked-out commit, or nothing outside a repository. It helps a reader, and decides nothing.
fn commit() -> Result<String> {
    let git = command("git", "--git-dir=.git rev-parse --short HEAD").output()?;
    Ok(String::from_utf8(git.stdout)?.trim().to_owned())
}

/// Runs the work of one stage in this process.
pub(crate) fn stage(name: &str) -> Result {
    match name {
        "seeds" => {
            // Far enough apart that no two runs share a seed.
            let fresh = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() * 100_000;
            run(Simulator::build()?
                .command()
                .args(["--world", "all", "--require-probes", "--min-seeds", SEEDS_MIN])
                .args(["--from", &variable("FROM").unwrap_or_else(|| fresh.to_string())])
                .args(["--seconds", &SIM_SECONDS.seconds(variable)?.to_string()]))
        }
        "scale" => run(Simulator::build()?.command().args(["--world", "scale"])),
        "docs" => crate::docs(),
        // `FROM` is a seed here, but a commit to the upgrade drill.
        drill => run(cargo("xtask")
            .arg(drill)
            .env(DRILL_SECONDS.variable, DRILL_SECONDS.seconds(variable)?.to_string())
            .env_remove("FROM")),
    }
}
