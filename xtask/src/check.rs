//! `make check`: formatting, clippy, tidy and the unit tests of changed crates.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::harness::{self, WORKSPACE};
use crate::shell::{Result, cargo, command, output, run};
use crate::stage::processors;

pub(crate) fn format() -> Result {
    run(&mut cargo("fmt --all -- --check"))
}

pub(crate) fn lint() -> Result {
    run(&mut cargo("clippy --locked --workspace --all-targets -- -D warnings"))
}

pub(crate) fn changed_crates() -> Result {
    format()?;
    lint()?;
    let root = std::env::current_dir()?;
    let files = changed_files()?;
    let affects_all = files.lines().any(|file| matches!(file, "Cargo.toml" | "Cargo.lock"));
    let changed: BTreeSet<PathBuf> =
        files.lines().chain(["tidy"]).filter_map(|file| crate_dir(&root.join(file))).collect();
    // Selecting crates with `-p` would resolve different features and rebuild their dependencies. Reuse the
    // build of `make test` instead, and pick from its test binaries.
    let messages = harness::build(&mut cargo(&format!("test --no-run --lib --bins {WORKSPACE}")))?;
    for binary in harness::binaries(&messages) {
        if affects_all || changed.contains(&binary.dir) {
            binary.run(processors())?;
        }
    }
    Ok(())
}

/// Lists the files changed in the working tree or in commits that are not upstream, one per line. A branch
/// without an upstream is compared with `main`.
fn changed_files() -> Result<String> {
    let base = ["@{upstream}", "origin/main", "main"].into_iter().find(|base| {
        command("git", "merge-base HEAD").arg(base).output().is_ok_and(|output| output.status.success())
    });
    let diff = "diff --name-only --no-renames --merge-base";
    let tracked = output(command("git", diff).arg(base.unwrap_or("HEAD")))?;
    Ok(tracked + &output(&mut command("git", "ls-files --others --exclude-standard"))?)
}

/// The directory of the innermost crate that contains `file`.
fn crate_dir(file: &Path) -> Option<PathBuf> {
    file.ancestors().find(|dir| dir.join("Cargo.toml").exists()).map(Path::to_owned)
}
