//! `make certify`: the checks that take too long for `make test`, and the record of their results.
//!
//! The record is rewritten after every stage. It holds each stage's latest result and the commit that it
//! applies to, so an interrupted or failed run can be resumed.

use std::fmt::Write as _;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::shell::{Result, cargo, command, output, run, variable};
use crate::simulator::Simulator;
use crate::stage::{self, Stage};
use crate::target_dir;

/// They run one at a time: the first two use every processor, and the drills have deadlines.
const STAGES: [Stage; 12] = [
    Stage::new("seeds", "certify seeds"),
    Stage::new("mutants", "mutants"),
    Stage::new("drill-chaos", "certify drill-chaos"),
    Stage::new("drill-storage", "certify drill-storage"),
    Stage::new("drill-disks", "certify drill-disks"),
    Stage::new("drill-config", "certify drill-config"),
    Stage::new("drill-kafka", "certify drill-kafka"),
    Stage::new("drill-restore", "certify drill-restore"),
    Stage::new("drill-tier", "certify drill-tier"),
    Stage::new("drill-overload", "certify drill-overload"),
    Stage::new("drill-upgrade", "certify drill-upgrade"),
    Stage::new("docs", "certify docs"),
];
const SIM_SECONDS: &str = "600";
/// A drill always injects each of its faults once, even if that takes longer.
const DRILL_SECONDS: &str = "45";
/// Starts the line of a stage's output that goes into the record.
const SUMMARY: &str = "summary: ";

/// The latest result of one stage.
#[derive(Debug, PartialEq)]
struct Row {
    stage: String,
    passed: bool,
    commit: String,
    seconds: u64,
    summary: String,
}

pub(crate) fn all() -> Result {
    let dir = format!("{}/certify", target_dir()?);
    fs::create_dir_all(&dir)?;
    let path = format!("{dir}/record.md");
    let named = stage::selected(STAGES.iter())?;
    let resume = variable("RESUME").is_some();
    let is_partial = resume || named.len() < STAGES.len();
    let mut rows =
        if is_partial { parse(&fs::read_to_string(&path).unwrap_or_default()) } else { Vec::new() };
    for stage in STAGES.iter().filter(|stage| named.contains(&stage.name)) {
        if resume && rows.iter().any(|row| row.stage == stage.name && row.passed) {
            continue;
        }
        // An interruption must not leave an earlier pass in the record.
        rows.retain(|row| row.stage != stage.name);
        let before = commit()?;
        fs::write(&path, render(&rows, &before))?;
        let outcome = stage.run(&dir);
        let summary = outcome.output.lines().rev().find_map(|line| line.strip_prefix(SUMMARY));
        rows.push(Row {
            stage: stage.name.to_owned(),
            passed: outcome.passed,
            commit: if commit()? == before { before } else { format!("{before}-changed") },
            seconds: outcome.seconds,
            summary: summary.unwrap_or_default().to_owned(),
        });
        fs::write(&path, render(&rows, &commit()?))?;
    }
    println!("\n{}\nThis record is in {path}, beside the output of each stage.", render(&rows, &commit()?));
    match rows.iter().find(|row| !row.passed && named.contains(&row.stage.as_str())) {
        Some(row) => Err(format!("{} failed; after a fix, run `make certify RESUME=1`", row.stage).into()),
        None => Ok(()),
    }
}

/// Runs the work of one stage in this process.
pub(crate) fn stage(name: &str) -> Result {
    let or_default = |name, default: &str| variable(name).unwrap_or_else(|| default.to_owned());
    match name {
        "seeds" => {
            // Far enough apart that no two runs share a seed.
            let fresh = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() * 100_000;
            run(Simulator::build()?
                .command()
                .args(["--world", "all", "--require-probes", "--min-seeds", "200"])
                .args(["--from", &or_default("FROM", &fresh.to_string())])
                .args(["--seconds", &or_default("SIM_SECONDS", SIM_SECONDS)]))
        }
        "docs" => {
            crate::docs()?;
            run(cargo("doc --locked --workspace --no-deps --document-private-items")
                .env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links"))
        }
        // `FROM` is a seed here, but a commit to the upgrade drill.
        drill => run(cargo("xtask")
            .arg(drill)
            .env("DRILL_SECONDS", or_default("DRILL_SECONDS", DRILL_SECONDS))
            .env_remove("FROM")),
    }
}

/// Names the checked-out commit, with `-dirty` if a file differs from it or is new.
fn commit() -> Result<String> {
    let hash = output(&mut command("git", "rev-parse --short HEAD"))?;
    let is_clean = output(&mut command("git", "status --porcelain"))?.is_empty();
    Ok(format!("{}{}", hash.trim(), if is_clean { "" } else { "-dirty" }))
}

fn render(rows: &[Row], commit: &str) -> String {
    let row = |stage: &Stage| rows.iter().find(|row| row.stage == stage.name);
    let verdict = if rows.iter().any(|row| !row.passed) {
        "failed"
    } else if STAGES.iter().any(|stage| row(stage).is_none()) {
        "incomplete"
    } else if commit.contains('-') || rows.iter().any(|row| row.commit != commit) {
        "passed, but not every stage on exactly this commit"
    } else {
        "passed"
    };
    let minutes = rows.iter().map(|row| row.seconds).sum::<u64>().div_ceil(60);
    let mut text =
        format!("Certification of commit {commit}: {verdict}. The stages took {minutes} minutes.\n\n");
    text.push_str("| stage | result | commit | seconds | summary |\n|---|---|---|---:|---|\n");
    for Row { stage, passed, commit, seconds, summary } in STAGES.iter().filter_map(row) {
        let result = if *passed { "passed" } else { "FAILED" };
        writeln!(text, "| {stage} | {result} | {commit} | {seconds} | {summary} |")
            .expect("a string accepts it");
    }
    text
}

fn parse(record: &str) -> Vec<Row> {
    let row = |line: &str| {
        let mut cells = line.strip_prefix('|')?.strip_suffix('|')?.splitn(5, '|').map(str::trim);
        Some(Row {
            stage: cells.next()?.to_owned(),
            passed: cells.next()? == "passed",
            commit: cells.next()?.to_owned(),
            seconds: cells.next()?.parse().ok()?,
            summary: cells.next()?.to_owned(),
        })
    };
    record.lines().filter_map(row).collect()
}

#[test]
fn record_survives_a_resume_and_claims_only_what_ran_on_the_commit() {
    let row = |stage: &Stage| Row {
        stage: stage.name.to_owned(),
        passed: true,
        commit: "abc".to_owned(),
        seconds: 30,
        summary: String::new(),
    };
    let mut rows: Vec<Row> = STAGES.iter().map(row).collect();
    assert!(render(&rows, "abc").contains("abc: passed. The stages took 6 minutes"));
    assert!(render(&rows, "def").contains("def: passed, but"));
    assert!(render(&rows[1..], "abc").contains("abc: incomplete"));
    (rows[1].passed, rows[1].summary) = (false, "3 of 4 | caught".to_owned());
    assert!(render(&rows, "abc").contains("abc: failed"));
    assert_eq!(parse(&render(&rows, "abc")), rows);
}
