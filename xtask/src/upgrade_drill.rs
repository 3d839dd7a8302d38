//! `make drill-upgrade`: builds an earlier commit and this tree with the canary, and runs the drill on them.

use std::path::Path;

use crate::shell::{Result, cargo, command, output, run, variable};
use crate::{target_dir, test};

/// The last commit of the previous release.
const PREVIOUS_RELEASE: &str = "52e4717";

pub(crate) fn build_and_run() -> Result {
    let target = target_dir()?;
    let dir = format!("{target}/upgrade-drill");
    let from = variable("FROM").unwrap_or_else(|| PREVIOUS_RELEASE.to_owned());
    let commit = output(command("git", "rev-parse --short --verify").arg(format!("{from}^{{commit}}")))?;
    let [old, new] = [commit.trim(), "canary"].map(|name| format!("{dir}/malachi-{name}"));
    if !Path::new(&old).exists() {
        let source = format!("{old}-source");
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
            .current_dir("/"))?;
        std::fs::rename(format!("{source}/target/debug/malachi"), &old)?;
        std::fs::remove_dir_all(&source)?;
    }
    // The same packages as the tests, so that only the top crate is built again.
    run(&mut cargo(
        "test --no-run --locked --workspace --exclude malachi-sim --test program --features canary",
    ))?;
    std::fs::copy(format!("{target}/debug/malachi"), &new)?;
    test::drill_with("an_upgrade", &[("DRILL_OLD_BINARY", &old), ("DRILL_NEW_BINARY", &new)])
}
