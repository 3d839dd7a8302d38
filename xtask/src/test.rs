//! `make test`: its stages, and how they overlap.
//!
//! The process, Python and browser tests mostly wait. They therefore run while clippy and the simulator compile.
//! A background stage can get less than 1 % of a processor, so it holds no test with a socket or a deadline.

use std::fs;

use crate::harness::{self, SIMULATOR, WORKSPACE};
use crate::shell::{Result, cargo, run};
use crate::stage::{self, Outcome, Stage, in_parallel, processors};
use crate::{check, console, python, target_dir};

const FORMAT: Stage = Stage::new("format", "test format");
const BUILD: Stage = Stage::new("build", "test build");
/// Has its own build directory, so it needs no other stage, and uses whatever processor time they leave.
/// Its largest crates compile on one processor each, in turn. It therefore goes before the other background stages,
/// which can fill the remaining processors meanwhile.
const SIMULATION: Stage = Stage::new("simulator", "test simulator").in_background(11);
/// The sequences of stages that start together after `BUILD`.
const AFTER_BUILD: [&[Stage]; 3] = [
    &[Stage::new("processes", "test processes"), Stage::new("edge", "test edge")],
    &[Stage::new("python", "test python"), Stage::new("console", "test console")],
    &[
        Stage::new("core", "test core").in_background(19),
        Stage::new("doctests", "test doctests").in_background(19),
        Stage::new("clippy", "test clippy").in_background(19),
    ],
];
/// A process test uses about a fifth of a processor.
const PROCESS_TESTS_PER_PROCESSOR: usize = 4;
/// More at once would make the tests compete for the disk.
const PROCESS_TESTS_MAX: usize = 24;

pub(crate) fn all() -> Result {
    let dir = log_dir()?;
    fs::create_dir_all(&dir)?;
    let named = stage::selected([FORMAT, BUILD, SIMULATION].iter().chain(AFTER_BUILD.into_iter().flatten()))?;
    let is_selected = |stage: &&Stage| named.contains(&stage.name);
    let run =
        |stages: &&[Stage]| stages.iter().filter(is_selected).map(|it| it.run(&dir)).collect::<Vec<_>>();

    println!("The output of each stage goes to {dir}. On two cores, the first run takes 30 to 60 minutes.");
    let started = std::time::Instant::now();
    let mut outcomes = run(&&[FORMAT][..]);
    std::thread::scope(|scope| {
        let simulation = scope.spawn(|| run(&&[SIMULATION][..]));
        if AFTER_BUILD.into_iter().flatten().chain([&BUILD]).any(|stage| is_selected(&stage)) {
            let build = BUILD.run(&dir);
            let lanes = if build.passed { &AFTER_BUILD[..] } else { &[] };
            outcomes.push(build);
            outcomes.extend(in_parallel(lanes, lanes.len(), run).into_iter().flatten());
        }
        outcomes.extend(simulation.join().expect("the simulator's stage panicked"));
    });
    if summarize(&outcomes, started.elapsed().as_secs()) {
        return Ok(());
    }
    // An error message would follow the totals, which must be the last line.
    std::process::exit(1)
}

/// Runs the work of one stage in this process.
pub(crate) fn stage(name: &str) -> Result {
    // Asking cargo again would wait for clippy's build lock.
    let messages_file = format!("{}/build.json", log_dir()?);
    let built = || fs::read_to_string(&messages_file).map(|messages| harness::binaries(&messages));
    match name {
        "format" => check::format(),
        "build" => {
            console::build()?;
            Ok(fs::write(&messages_file, harness::build_workspace()?)?)
        }
        "simulator" => {
            let messages = harness::build(&mut cargo(&format!("test --no-run {SIMULATOR}")))?;
            run_all(harness::binaries(&messages).iter(), processors())
        }
        "processes" => {
            let threads = (processors() * PROCESS_TESTS_PER_PROCESSOR).min(PROCESS_TESTS_MAX);
            run_all(built()?.iter().filter(|binary| binary.is_program()), threads)
        }
        "python" => python::test_if_possible(),
        "console" => console::test(),
        "core" => run_all(built()?.iter().filter(|binary| binary.is_core()), processors()),
        "edge" => run_all(built()?.iter().filter(|it| !it.is_core() && !it.is_program()), processors()),
        "doctests" => harness::run_quietly(&mut cargo(&format!("test --doc --no-fail-fast {WORKSPACE}"))),
        "clippy" => {
            check::lint()?;
            // The sans-I/O client and the client-only CLI.
            ["client", "cli"].iter().try_for_each(|package| {
                let arguments = format!("clippy --locked -p malachi-{package} --no-default-features");
                run(cargo(&arguments).args(["--", "-D", "warnings"]))
            })
        }
        _ => Err("unknown stage".into()),
    }
}

fn log_dir() -> Result<String> {
    Ok(format!("{}/test", target_dir()?))
}

/// Runs every binary, also after a failure.
fn run_all<'a>(binaries: impl Iterator<Item = &'a harness::Binary>, threads: usize) -> Result {
    let results: Vec<Result> = binaries.map(|binary| binary.run(threads)).collect();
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
    println!("\n{:10} {:>7} {:>7} {:>7} {:>7}", "stage", "seconds", "passed", "failed", "skipped");
    let mut totals = [0; 3];
    for outcome in outcomes {
        let counts @ [passed, failed, skipped] = count_tests(outcome);
        println!("{:10} {:7} {passed:7} {failed:7} {skipped:7}", outcome.name, outcome.seconds);
        totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    let [passed, failed, skipped] = totals;
    println!("{:10} {seconds:7}\n\n{passed} passed, {failed} failed, {skipped} skipped", "overall");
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
        |passed, output: &str| count_tests(&Outcome { name: "", passed, seconds: 0, output: output.into() });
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
