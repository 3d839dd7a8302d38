//! Checks that the patches in `sim/mutants` still apply, which `make mutants` would show only much later.

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::tree::{read, root};

fn applies(patch: &str) -> bool {
    let mut git = Command::new("git");
    git.args(["apply", "--check", "--unidiff-zero"]).current_dir(root());
    let mut git = git.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    git.stdin.take().unwrap().write_all(patch.as_bytes()).unwrap();
    git.wait().unwrap().success()
}

#[test]
fn every_mutant_applies() {
    let patches = std::fs::read_dir(root().join("sim/mutants")).unwrap().map(|entry| entry.unwrap().path());
    let stale: Vec<_> = patches.filter(|path| !applies(&std::fs::read_to_string(path).unwrap())).collect();
    assert!(stale.is_empty(), "update these patches to the changed code: {stale:#?}");
}

#[test]
fn patch_of_changed_code_is_detected() {
    assert!(!applies(&read("sim/mutants/switch.patch").replace("\n pub mod ", "\n pub mod gone_")));
}
