//! `make drill-upgrade`: builds the previous release and the canary, and runs the tests that need them.

use std::path::Path;

use crate::shell::{Result, cargo, command, output, run, variable};
use crate::{drill, target_dir};

/// The last commit of the previous release.
const PREVIOUS_RELEASE: &str = "2ed8cde6";

pub(crate) fn build_and_run() -> Result {
    let target = target_dir()?;
    let dir = format!("{target}/upgrade-drill");
    std::fs::create_dir_all(&dir)?;
    let old = match variable("DRILL_OLD_BINARY") {
        // The tests run in another directory.
        Some(path) => std::path::absolute(path)?.to_string_lossy().into_owned(),
        None => build_commit(&dir, &variable("FROM").unwrap_or_else(|| PREVIOUS_RELEASE.to_owned()))?,
    };
    // With the examples, cargo resolves the same features as for the tests, and builds only the top crate again.
    run(&mut cargo("build --locked --bins --examples --features canary"))?;
    let new = format!("{dir}/malachi-canary");
    std::fs::copy(format!("{target}/debug/malachi"), &new)?;
    // Each of these first builds the workspace again, which puts back the binary without the canary.
    let environment = [("DRILL_OLD_BINARY", old.as_str()), ("DRILL_NEW_BINARY", &new)];
    drill::run_test("upgrade::format_rises_only_when_the_operator_asks", &environment)?;
    drill::run_test("upgrade::version_rises_only_when_the_operator_asks", &environment)?;
    drill::under("an_upgrade", &environment)
}

/// Returns the path of the commit's binary, which is kept for later runs.
fn build_commit(dir: &str, from: &str) -> Result<String> {
    let commit = output(command("git", "rev-parse --short --verify").arg(format!("{from}^{{commit}}")))?;
    let binary = format!("{dir}/malachi-{}", commit.trim());
    if !Path::new(&binary).exists() {
        let source = format!("{binary}-source");
        std::fs::create_dir_all(&source)?;
        run(command("git", "archive --output").args([&format!("{source}/tree.tar"), commit.trim()]))?;
        run(command("tar", "-xf tree.tar").current_dir(&source))?;
        // From outside this tree, whose Cargo configuration does not fit another commit.
        run(cargo("build --locked -p malachi-cli")
            .args([
                "--manifest-path",
                &format!("{source}/Cargo.toml"),
                "--target-dir",
                &format!("{source}/target"),
            ])
            .envs([("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "false")])
            .current_dir("/"))?;
        std::fs::rename(format!("{source}/target/debug/malachi"), &binary)?;
        std::fs::remove_dir_all(&source)?;
    }
    Ok(binary)
}
