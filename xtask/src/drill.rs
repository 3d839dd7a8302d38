//! Runs the drills, each of which is a test in `edge/cli/tests/program/drills.rs`.

use crate::harness;
use crate::shell::{Result, output, run, variable};

/// Runs the drill for one kind of faults. It fails if the machine lacks a capability.
pub(crate) fn under(faults: &str, environment: &[(&str, &str)]) -> Result {
    run_test(&format!("drills::nothing_acknowledged_is_lost_under_{faults}"), environment)
}

/// Runs the overload drill, by default for five minutes.
pub(crate) fn overload() -> Result {
    let seconds = variable("DRILL_SECONDS").unwrap_or_else(|| "300".to_owned());
    let environment = [("DRILL_SECONDS", seconds.as_str()), ("DRILL_BINARY", &binary()?)];
    run_test("drills::a_well_behaved_client_is_served_under_overload", &environment)
}

/// Runs the tier drill, by default with ten times the size of a node's volume.
pub(crate) fn tier() -> Result {
    let binary = binary()?;
    let environment = [("DRILL_BINARY", binary.as_str())];
    under("bucket_protections", &environment)?;
    under("tiering", &environment)
}

/// Runs the soak, by default for an hour and with a release build.
pub(crate) fn soak() -> Result {
    let mut binary = binary()?;
    if binary.is_empty() {
        crate::build_broker()?;
        binary = format!("{}/release/malachi", crate::target_dir()?);
    }
    let seconds = variable("DRILL_SECONDS").unwrap_or_else(|| "3600".to_owned());
    under("a_soak", &[("DRILL_SECONDS", &seconds), ("DRILL_BINARY", &binary)])
}

/// `DRILL_BINARY` as an absolute path, because the test runs in another directory.
fn binary() -> Result<String> {
    let path = variable("DRILL_BINARY").map(std::path::absolute).transpose()?;
    Ok(path.unwrap_or_default().to_string_lossy().into_owned())
}

pub(crate) fn run_test(name: &str, environment: &[(&str, &str)]) -> Result {
    let binaries = harness::binaries(&harness::build_workspace()?);
    let program = binaries.iter().find(|binary| binary.kind() == harness::Kind::Processes);
    let program = program.ok_or("cargo built no process tests")?;
    // The harness succeeds if no test has the name.
    if !output(program.command().args(["--list", "--exact", name]))?.contains(name) {
        return Err(format!("there is no test {name}").into());
    }
    if let Some((_, needs)) = program.ignored()?.iter().find(|(ignored, _)| ignored == name)
        && let Some(reason) = harness::missing_capability(needs, environment)?
    {
        return Err(format!("{name} cannot run: {reason}").into());
    }
    run(program
        .command()
        .args(["--include-ignored", "--exact", name])
        .envs(environment.iter().copied())
        .envs(variable("SEED").map(|seed| ("DRILL_SEED", seed))))
}
