//! `make test`, `make lint` and `make test-sim`: their stages, and how they overlap.
//!
//! The process, Python and browser tests mostly wait. They therefore run beside the tests that only compute.
//! A background stage can get less than 1 % of a processor, so it holds no test with a socket or a deadline.

use std::fs;
use std::time::Instant;

use crate::harness::{self, Binary, Kind};
use crate::shell::{Result, cargo, run};
use crate::simulator::Simulator;
use crate::stage::{self, Outcome, Stage, in_parallel, processors};
use crate::{check, console, python, target_dir};

const BUILD: Stage = Stage::new("build", "test build");
/// The sequences of stages that start together after `BUILD`.
const AFTER_BUILD: [&[Stage]; 3] = [
    // Beside the process tests, a browser takes ten times as long, and can pass its timeouts.
    &[
        Stage::new("processes", "test processes"),
        Stage::new("edge", "test edge"),
        Stage::new("console", "test console"),
    ],
    &[Stage::new("python", "test python")],
    &[
        Stage::new("core", "test core").in_background(),
        Stage::new("doctests", "test doctests").in_background(),
    ],
];
const LINT: [Stage; 3] = [
    Stage::new("format", "test format"),
    Stage::new("clippy", "test clippy"),
    Stage::new("rustdoc", "test rustdoc"),
];
const SIMULATION: [Stage; 2] =
    [Stage::new("simulator", "test simulator"), Stage::new("benchmarks", "test benchmarks")];
/// The capabilities that are a tool to install, each with what `make test` skips without it.
const OPTIONAL_TOOLS: [(&str, &str); 9] = [
    ("node", "npm and Node.js 26 or later, the console's tests"),
    ("chromium", "Chromium, the browser tests"),
    ("python", "Python 3.15 or later and its venv module, the tests with Python clients"),
    ("java", "JDK 25 and Maven 3.10 or later, the tests with Kafka's Java client"),
    ("kcat", "kcat, the tests with that client"),
    ("faketime", "libfaketime, the tests with wrong clocks"),
    ("prometheus", "Prometheus and promtool, the tests of the alerts"),
    ("minio", "MinIO and curl, the tests with S3"),
    ("haproxy", "HAProxy, the tests behind a proxy"),
];
/// A process test uses about a third of a processor.
const PROCESS_TESTS_PER_PROCESSOR: usize = 3;
/// More at once would make the tests compete for the disk.
const PROCESS_TESTS_MAX: usize = 24;

/// `make test`, which compiles the workspace once.
pub(crate) fn all() -> Result {
    let dir = log_dir()?;
    let named = stage::selected([BUILD].iter().chain(AFTER_BUILD.into_iter().flatten()))?;
    let run_lane = |lane: &&[Stage]| -> Vec<Outcome> {
        lane.iter().filter(|stage| named.contains(&stage.name)).map(|stage| stage.run(&dir)).collect()
    };
    for (capability, consequence) in OPTIONAL_TOOLS {
        if harness::missing_capability(&format!("needs {capability}"), &[])?.is_some() {
            println!("warning: without {consequence} will be skipped");
        }
    }
    println!("The output of each stage goes to {dir}.");
    let started = Instant::now();
    let mut outcomes = vec![BUILD.run(&dir)];
    if outcomes[0].passed {
        outcomes.extend(in_parallel(&AFTER_BUILD, AFTER_BUILD.len(), run_lane).into_iter().flatten());
    }
    finish(&outcomes, started)
}

/// `make lint`.
pub(crate) fn lint() -> Result {
    in_sequence(&LINT)
}

/// `make test-sim`. The simulator has its own build directory, so it can run beside the other two.
pub(crate) fn simulator() -> Result {
    in_sequence(&SIMULATION)
}

fn in_sequence(stages: &[Stage]) -> Result {
    let dir = log_dir()?;
    let named = stage::selected(stages.iter())?;
    let selected = stages.iter().filter(|stage| named.contains(&stage.name));
    let started = Instant::now();
    let outcomes: Vec<Outcome> = selected.map(|stage| stage.run(&dir)).collect();
    finish(&outcomes, started)
}

fn finish(outcomes: &[Outcome], started: Instant) -> Result {
    if summarize(outcomes, started.elapsed().as_secs()) {
        return Ok(());
    }
    // An error message would follow the totals, which must be the last line.
    std::process::exit(1)
}

/// Runs the work of one stage in this process.
pub(crate) fn stage(name: &str) -> Result {
    let messages_file = format!("{}/build.json", log_dir()?);
    let run_built = |kind, threads| {
        let mut binaries = harness::binaries(&fs::read_to_string(&messages_file)?);
        binaries.retain(|binary| binary.kind() == kind);
        run_all(&binaries, threads)
    };
    match name {
        "build" => {
            console::build()?;
            Ok(fs::write(&messages_file, harness::build_workspace()?)?)
        }
        "processes" => {
            let threads = (processors() * PROCESS_TESTS_PER_PROCESSOR).min(PROCESS_TESTS_MAX);
            run_built(Kind::Processes, threads)
        }
        "edge" => run_built(Kind::Edge, processors()),
        "core" => run_built(Kind::Core, processors()),
        "python" => python::test_if_possible(),
        "console" => console::test(),
        // Only the client has any, as `tidy` checks. With the CLI, cargo resolves the features of the build above.
        "doctests" => {
            harness::run_quietly(&mut cargo("test --doc --locked -p malachi-client -p malachi-cli"))
        }
        "format" => {
            check::format()?;
            python::lint()?;
            console::check_format()
        }
        "clippy" => clippy(),
        // Not left to `make certify`, where the repair of one comment would void every stage.
        "rustdoc" => run(cargo("doc --locked --workspace --no-deps --document-private-items --keep-going")
            .env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links")),
        "simulator" => run_all(&harness::binaries(&Simulator::build()?.messages), processors()),
        "benchmarks" => run_all(&harness::binaries(&harness::build_benchmark_tests()?), processors()),
        _ => Err("unknown stage".into()),
    }
}

/// Checks the workspace, and then the sans-I/O client and the client-only CLI.
fn clippy() -> Result {
    check::lint()?;
    for package in ["malachi-client", "malachi-cli"] {
        run(&mut cargo(&format!("clippy --locked -p {package} --no-default-features -- -D warnings")))?;
    }
    Ok(())
}

fn log_dir() -> Result<String> {
    let dir = format!("{}/test", target_dir()?);
    fs::create_dir_all(&dir)?;
    Ok(dir)
}

/// Runs every binary, also after a failure.
fn run_all(binaries: &[Binary], threads: usize) -> Result {
    let results: Vec<Result> = binaries.iter().map(|binary| binary.run(threads)).collect();
    if results.is_empty() {
        return Err("cargo reported no test binary".into());
    }
    results.into_iter().collect()
}

/// Prints the skipped tests, the first panics, a table of the stages and the totals. Returns whether all stages passed.
fn summarize(outcomes: &[Outcome], seconds: u64) -> bool {
    println!();
    let lines = outcomes.iter().flat_map(|outcome| outcome.output.lines());
    lines.filter(|line| line.starts_with("SKIPPED ")).for_each(|line| println!("{line}"));
    for outcome in outcomes.iter().filter(|outcome| !outcome.passed) {
        let with_next = outcome.output.lines().zip(outcome.output.lines().skip(1));
        let panics = with_next.filter(|(line, _)| line.contains(" panicked at ")).take(10);
        panics.for_each(|(place, message)| println!("{place} {message:.500}"));
    }
    println!(
        "\n{:10} {:>7} {:>9} {:>7} {:>7} {:>7}",
        "stage", "seconds", "processor", "passed", "failed", "skipped"
    );
    let mut totals = [0; 3];
    for outcome in outcomes {
        let counts @ [passed, failed, skipped] = count_tests(outcome);
        let Outcome { name, seconds, processor_seconds, .. } = outcome;
        println!("{name:10} {seconds:7} {processor_seconds:9} {passed:7} {failed:7} {skipped:7}");
        totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    let [passed, failed, skipped] = totals;
    let processor_seconds: u64 = outcomes.iter().map(|outcome| outcome.processor_seconds).sum();
    println!("{:10} {seconds:7} {processor_seconds:9}", "overall");
    println!("\n{passed} passed, {failed} failed, {skipped} skipped");
    failed == 0
}

/// The passed, failed and skipped tests in the output of a stage. A stage that fails outside its tests, as on a
/// compile error, counts as one failed test.
fn count_tests(outcome: &Outcome) -> [usize; 3] {
    // libtest, Vitest, and then pytest and Playwright, whose totals start with a number.
    let is_total = |line: &&str| {
        line.starts_with("test result: ")
            || line.starts_with("Tests ")
            || line.starts_with(|c: char| c.is_ascii_digit())
    };
    let lines = || outcome.output.lines().map(str::trim_start);
    let count = |label: &str| -> usize {
        let in_line = |line: &str| line.split_once(label)?.0.rsplit(' ').next()?.parse::<usize>().ok();
        lines().filter(is_total).filter_map(in_line).sum()
    };
    let failed = if outcome.passed { 0 } else { count(" failed").max(1) };
    [count(" passed"), failed, lines().filter(|line| line.starts_with("SKIPPED ")).count()]
}

#[test]
fn totals_of_every_test_runner_are_counted() {
    let count =
        |passed, output: &str| count_tests(&Outcome { passed, output: output.into(), ..Outcome::default() });
    let libtest = "SKIPPED a::b: needs netns\ntest result: ok. 7 passed; 0 failed; 0 ignored\n\
        test result: FAILED. 20 passed; 2 failed; 0 ignored\n";
    assert_eq!(count(false, libtest), [27, 2, 1]);
    assert_eq!(count(false, "3 failed, 46 passed in 60.1s"), [46, 3, 0]);
    assert_eq!(
        count(true, " Test Files  4 passed (4)\n      Tests  18 passed (18)\n  2 passed (30s)"),
        [20, 0, 0]
    );
    assert_eq!(count(false, "error: could not compile"), [0, 1, 0]);
}
