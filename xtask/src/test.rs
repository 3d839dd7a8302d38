//! `make test` and the drills.
//!
//! A test that needs privileges or special tools is marked `#[ignore = "needs ..."]`. The first pass collects
//! these tests from the harness output. A second pass runs those whose [`capabilities`] work on this machine,
//! and the rest are reported as skipped.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::shell::{Result, cargo, check_status, command, run, variable};
use crate::{capabilities, check, console, python};

/// Every task selects the same packages, so that all of them share one build.
pub(crate) const TESTS: &str = "test --locked --quiet --no-fail-fast --workspace --exclude malachi-sim";
pub(crate) const SIM_TESTS: &str = "test --locked --quiet --no-fail-fast --profile sim -p malachi-sim";

pub(crate) fn all() -> Result {
    console::build()?;
    check::format_and_lint()?;
    // The sans-I/O client and the client-only CLI.
    for package in ["malachi-client", "malachi-cli"] {
        run(&mut cargo(&format!("clippy --locked -p {package} --no-default-features -- -D warnings")))?;
    }
    println!("Building and running the unit and integration tests");
    let first_pass = run_tests(cargo(TESTS).arg("--"))?;
    let (mut runnable, mut skipped) = (Vec::new(), Vec::new());
    for (name, needs) in &first_pass.ignored {
        match skip_reason(name, needs)? {
            None => runnable.push(name.as_str()),
            Some(reason) => skipped.push(format!("SKIPPED {name}: {reason}")),
        }
    }
    // With a duration of zero, a drill injects each kind of fault once.
    run_ignored(cargo(TESTS).env("DRILL_SECONDS", "0").env_remove("RECORD"), &runnable)?;
    skipped.extend(python::test_if_possible()?);
    skipped.extend(console::test()?);
    println!("Building and running the simulator's tests");
    let passed = first_pass.passed + runnable.len() + run_tests(cargo(SIM_TESTS).arg("--"))?.passed;
    skipped.iter().for_each(|line| println!("{line}"));
    println!("{passed} tests passed, {} skipped", skipped.len());
    Ok(())
}

/// Runs one drill at full length. It fails if the machine lacks the privileges.
pub(crate) fn drill(faults: &str) -> Result {
    drill_with(faults, &[])
}

pub(crate) fn drill_with(faults: &str, environment: &[(&str, &str)]) -> Result {
    let name = format!("drills::nothing_acknowledged_is_lost_under_{faults}");
    run_ignored(
        cargo(TESTS)
            .envs(environment.iter().copied())
            .envs(variable("SEED").map(|seed| ("DRILL_SEED", seed))),
        &[&name],
    )
}

/// Runs the overload drill, by default for five minutes.
pub(crate) fn drill_overload() -> Result {
    let binary = variable("DRILL_BINARY").map(std::path::absolute).transpose()?;
    run(cargo(TESTS)
        .env("DRILL_SECONDS", variable("DRILL_SECONDS").as_deref().unwrap_or("300"))
        .envs(binary.map(|path| ("DRILL_BINARY", path)))
        .args(["--test", "program", "drills::a_well_behaved_client_is_served_under_overload"]))
}

/// Says why an ignored test will not run: a capability is missing, or the test's name contains one of the
/// words in `SKIP_TESTS`.
pub(crate) fn skip_reason(name: &str, needs: &str) -> Result<Option<String>> {
    let required = capabilities::required(needs).ok_or(format!("{name}: unknown ignore reason {needs:?}"))?;
    if variable("SKIP_TESTS").is_some_and(|words| words.split_whitespace().any(|word| name.contains(word))) {
        return Ok(Some("excluded by SKIP_TESTS".to_owned()));
    }
    for (capability, script) in required {
        let probe = command("sh", "-ec").arg(script).output()?;
        if !probe.status.success() {
            let error = String::from_utf8_lossy(&probe.stderr);
            return Ok(Some(format!(
                "needs {capability} ({})",
                error.lines().next().unwrap_or("unavailable")
            )));
        }
    }
    Ok(None)
}

/// Runs the named ignored tests one at a time, because some measure latency.
fn run_ignored(cargo: &mut Command, names: &[&str]) -> Result {
    if names.is_empty() {
        return Ok(());
    }
    names.iter().for_each(|name| println!("Running {name}"));
    let report =
        run_tests(cargo.args(["--tests", "--", "--ignored", "--exact", "--test-threads=1"]).args(names))?;
    if report.passed != names.len() {
        return Err(format!("expected {} tests to run, but {} did", names.len(), report.passed).into());
    }
    Ok(())
}

/// Runs a `cargo test ... --` command, and prints its failures and totals.
fn run_tests(cargo: &mut Command) -> Result<Report> {
    let mut child = cargo.arg("--format=pretty").stdout(Stdio::piped()).spawn()?;
    let mut report = Report::default();
    for line in BufReader::new(child.stdout.take().ok_or("cargo has no stdout")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        report.read(&line);
        let is_noise = line.is_empty()
            || line.ends_with(" ... ok")
            || line == "running 0 tests"
            || line.starts_with("test result: ok. 0 passed");
        if !is_noise {
            println!("{line}");
        }
    }
    check_status(cargo, child.wait()?)?;
    if report.ignored.len() != report.ignored_total {
        return Err("the test output does not give a name and reason for every ignored test".into());
    }
    Ok(report)
}

/// The results of all test binaries in one run.
#[derive(Default)]
struct Report {
    passed: usize,
    /// The name and reason of each ignored test.
    ignored: Vec<(String, String)>,
    /// The harness's own count, to detect an ignored test that the parser missed.
    ignored_total: usize,
}

impl Report {
    fn read(&mut self, line: &str) {
        let Some(line) = line.strip_prefix("test ") else { return };
        if let Some(totals) = line.strip_prefix("result: ok. ") {
            let count = |label| totals.split("; ").find_map(|part| part.strip_suffix(label)?.parse().ok());
            self.passed += count(" passed").unwrap_or(0);
            self.ignored_total += count(" ignored").unwrap_or(0);
        } else if let Some((name, reason)) = line.split_once(" ... ignored, ") {
            self.ignored.push((name.to_owned(), reason.to_owned()));
        }
    }
}

#[test]
fn report_collects_totals_and_ignored_tests() {
    let mut report = Report::default();
    report.read("test a::b ... ok");
    report.read("test a::c ... ignored, needs netns, tmpfs");
    report.read("test result: ok. 7 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out");
    assert_eq!((report.passed, report.ignored_total), (7, 1));
    assert_eq!(report.ignored, [("a::c".to_owned(), "needs netns, tmpfs".to_owned())]);
}
