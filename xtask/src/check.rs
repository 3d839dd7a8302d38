//! `make check`: formatting, clippy, tidy and the unit tests of changed crates.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::harness;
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
    let files = changed_files()?;
    if files.lines().any(|file| matches!(file, "Cargo.toml" | "Cargo.lock")) {
        return unit_tests(&mut cargo("test --no-run --locked --lib --bins"));
    }
    let changed: BTreeSet<&Path> = files.lines().chain(["tidy"]).filter_map(crate_dir).collect();
    // One crate at a time: cargo then resolves the same features whatever else has changed, and reuses the build of
    // `cargo test -p`.
    for dir in changed {
        let mut build = cargo("test --no-run --locked --manifest-path");
        build.arg(dir.join("Cargo.toml"));
        build.arg(if dir.join("src/lib.rs").exists() { "--lib" } else { "--bins" });
        unit_tests(&mut build)?;
    }
    Ok(())
}

fn unit_tests(build: &mut Command) -> Result {
    for binary in harness::binaries(&harness::build(build)?) {
        binary.run(processors())?;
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

/// The directory of the innermost crate that contains `file`. Both are relative to the root, which is no crate.
fn crate_dir(file: &str) -> Option<&Path> {
    let mut dirs = Path::new(file).ancestors().filter(|dir| !dir.as_os_str().is_empty());
    dirs.find(|dir| dir.join("Cargo.toml").exists())
}
