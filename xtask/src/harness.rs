//! Builds the Rust test binaries and runs them without cargo, whose build lock would keep them from overlapping
//! with a compiler.
//!
//! A test that needs privileges or special tools is marked `#[ignore = "needs ..."]`. It runs with the others if
//! its [`capabilities`] work on this machine, and is otherwise reported as skipped.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::capabilities;
use crate::shell::{Result, cargo, check_status, command, json_path, output, variable};

/// `--lib` adds the native module of the Python package.
const TARGETS: &str = "--lib --bins --tests --examples";

/// Process tests that keep the processors busy against the clock of a lock, a login or a timeout. Beside others they
/// would get too little done before it ends, so they run afterwards, one at a time.
const RUN_ALONE: [&str; 8] = [
    "kafka_clients::ordered_queue::backlog_in_one_of_six_partitions_keeps_every_worker_busy",
    "kafka_clients::ordered_queue::frozen_node_leaves_some_workers_of_librdkafka_at_work",
    "kafka_clients::ordered_queue::keys_stay_in_order_through_crashes_failovers_handovers_and_a_split",
    "kafka_clients::ordered_queue::renewed_long_jobs_leave_each_job_to_run_once_and_in_order",
    "kafka_clients::ordered_queue::rolling_restart_leaves_no_key_waiting_for_its_lock",
    "loadtest::tail_measures_end_to_end_latency",
    "replay::long_replay_follows_splits_and_resumes_after_a_restart",
    "security::logins::two_hundred_consumers_from_one_address_return_after_a_restart_for_one_hash",
];

pub(crate) struct Binary {
    path: String,
    /// The directory of its package.
    dir: PathBuf,
}

/// Decides which stage runs a test binary.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// The tests in `edge/cli/tests/program`, which start real brokers.
    Processes,
    /// Tests that use no clock, and so pass however little processor time they get.
    Core,
    /// All other tests.
    Edge,
}

/// Runs a `cargo build` or `cargo test --no-run` command, and returns its JSON messages for [`binaries`].
pub(crate) fn build(cargo: &mut Command) -> Result<String> {
    output(cargo.arg("--message-format=json-render-diagnostics"))
}

/// Builds every program and test of the workspace's default members, without optimisation. Other tasks select the
/// same packages, so that cargo resolves the same features and they share this build.
pub(crate) fn build_workspace() -> Result<String> {
    build(&mut cargo(&format!("build --locked {TARGETS}")))
}

/// Builds the tests of `bench`. Selecting the other packages too keeps the features of [`build_workspace`], so no
/// dependency is compiled again.
pub(crate) fn build_benchmark_tests() -> Result<String> {
    let packages = "--workspace --exclude malachi-sim";
    build(&mut cargo(&format!("test --no-run --locked {packages} --bin malachi-compare --test benchmarks")))
}

/// The test binaries that the messages of a [`build`] name.
pub(crate) fn binaries(messages: &str) -> Vec<Binary> {
    let binary = |message: &str| {
        // The message's target has a field `test` too, which only says that it can be tested.
        message.split_once("\"profile\":{")?.1.split_once('}')?.0.contains("\"test\":true").then_some(())?;
        let dir = Path::new(json_path(message, "manifest_path")?).parent()?.to_owned();
        Some(Binary { path: json_path(message, "executable")?.to_owned(), dir })
    };
    messages.lines().filter_map(binary).collect()
}

impl Binary {
    pub(crate) fn kind(&self) -> Kind {
        let file_name = self.path.rsplit('/').next().unwrap_or_default();
        if self.dir.ends_with("edge/cli") && file_name.starts_with("program-") {
            Kind::Processes
        } else if self.dir.parent().is_some_and(|parent| parent.ends_with("core")) {
            Kind::Core
        } else {
            Kind::Edge
        }
    }

    /// A command with the directory and environment that `cargo test` would give it.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.current_dir(&self.dir).env("CARGO_MANIFEST_DIR", &self.dir).arg("--format=pretty");
        command
    }

    /// The name and reason of every ignored test.
    pub(crate) fn ignored(&self) -> Result<Vec<(String, String)>> {
        let listing = output(self.command().args(["--list", "--ignored"]))?;
        let names: Vec<&str> = listing.lines().filter_map(|line| line.strip_suffix(": test")).collect();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        // The harness only reveals a reason when it declines to run the test.
        let declined = output(self.command().arg("--exact").args(&names))?;
        let reason = |name: &&str| {
            let prefix = format!("test {name} ... ignored, ");
            let reason = declined.lines().find_map(|line| line.strip_prefix(&prefix));
            Ok(((*name).to_owned(), reason.ok_or(format!("{name} is ignored without a reason"))?.to_owned()))
        };
        names.iter().map(reason).collect()
    }

    /// Runs every test that this machine can run, and prints a `SKIPPED` line for each of the others.
    pub(crate) fn run(&self, threads: usize) -> Result {
        let skipped = self.skipped()?;
        let command = |threads: usize| {
            let mut command = self.command();
            command.args(["--include-ignored", "--exact", &format!("--test-threads={threads}")]);
            command.args(skipped.iter().flat_map(|name| ["--skip", name]));
            command
        };
        println!("Running {}", self.path);
        if self.kind() != Kind::Processes {
            return run_quietly(&mut command(threads));
        }
        let together = run_quietly(command(threads).args(RUN_ALONE.iter().flat_map(|name| ["--skip", name])));
        let alone = run_quietly(command(1).args(RUN_ALONE));
        together.and(alone)
    }

    /// Prints and returns the tests that will not run.
    fn skipped(&self) -> Result<Vec<String>> {
        let mut skipped = Vec::new();
        for (name, needs) in self.ignored()? {
            // A drill takes minutes and needs the whole machine.
            let is_drill = name.starts_with("drills::");
            let reason = if is_drill {
                let target = if name.ends_with("soak") { "`make soak`" } else { "`make certify`" };
                Some(format!("runs in {target}"))
            } else {
                skip_reason(&name, &needs)?
            };
            if let Some(reason) = reason {
                println!("SKIPPED {name}: {reason}");
                skipped.push(name);
            }
        }
        Ok(skipped)
    }
}

/// Says why an ignored test will not run: a capability is missing, or the test's name contains one of the
/// words in `SKIP_TESTS`.
pub(crate) fn skip_reason(name: &str, needs: &str) -> Result<Option<String>> {
    if variable("SKIP_TESTS").is_some_and(|words| words.split_whitespace().any(|word| name.contains(word))) {
        return Ok(Some("excluded by SKIP_TESTS".to_owned()));
    }
    missing_capability(needs, &[])
}

/// Names the first capability in an ignore reason that does not work with this `environment`, and the cause.
pub(crate) fn missing_capability(needs: &str, environment: &[(&str, &str)]) -> Result<Option<String>> {
    for (capability, script) in
        capabilities::required(needs).ok_or(format!("unknown ignore reason {needs:?}"))?
    {
        let probe = command("sh", "-ec").arg(script).envs(environment.iter().copied()).output()?;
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

/// Runs a test harness, and prints only its failures, warnings and totals.
pub(crate) fn run_quietly(harness: &mut Command) -> Result {
    let mut child = harness.stdout(Stdio::piped()).spawn()?;
    for line in BufReader::new(child.stdout.take().ok_or("the harness has no stdout")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        if !line.is_empty() && !line.ends_with(" ... ok") {
            println!("{line}");
        }
    }
    check_status(harness, child.wait()?)
}

#[test]
fn only_binaries_built_as_tests_are_listed() {
    let message = |test: bool, executable: &str| {
        format!(
            r#"{{"manifest_path":"/m/edge/cli/Cargo.toml","target":{{"test":true}},"profile":{{"test":{test}}},"executable":{executable}}}"#
        )
    };
    let messages =
        [message(false, "\"/t/malachi\""), message(false, "null"), message(true, "\"/t/out/program-1\"")];
    let found = binaries(&messages.join("\n"));
    assert!(matches!(&found[..], [binary] if binary.kind() == Kind::Processes));
}
