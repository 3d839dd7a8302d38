//! Checks that the patches in `sim/mutants` still apply, which `make test-sim` would show only much later.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::tree::{read, root};

fn patches() -> Vec<PathBuf> {
    std::fs::read_dir(root().join("sim/mutants")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn applies(patch: &str) -> bool {
    let mut git = Command::new("git");
    git.args(["apply", "--check", "--unidiff-zero"]).current_dir(root());
    // Inside another repository, git would resolve the paths against its root, and skip every patch.
    git.env("GIT_CEILING_DIRECTORIES", root().parent().unwrap());
    let mut git = git.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    git.stdin.take().unwrap().write_all(patch.as_bytes()).unwrap();
    git.wait().unwrap().success()
}

#[test]
fn every_mutant_applies() {
    let mut stale = patches();
    stale.retain(|path| !applies(&std::fs::read_to_string(path).unwrap()));
    assert!(stale.is_empty(), "update these patches to the changed code: {stale:#?}");
}

/// The optimised simulator is built with all of them, so no patch may replace a line that another needs.
#[test]
fn mutants_apply_together() {
    let mut paths = patches();
    paths.sort_by_key(|path| path.with_extension(""));
    let all: String = paths.iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
    assert!(applies(&all), "a patch is stale or conflicts with another; `make sim` names it");
}

#[test]
fn patch_of_changed_code_is_detected() {
    assert!(!applies(&read("sim/mutants/switch.patch").replace("\n pub mod ", "\n pub mod gone_")));
}
