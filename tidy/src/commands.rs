//! Checks that documented `make` targets exist, that CI runs every check, and that missing tools are named.

use std::process::Command;

use crate::tree::{files, read, root};

/// The targets defined in a Makefile.
fn targets(makefile: &str) -> Vec<&str> {
    let rules = makefile.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_lowercase()));
    let rules = rules.filter(|line| !line.starts_with("make ")); // Help text.
    rules.filter_map(|line| line.split_once(':')).flat_map(|(names, _)| names.split_whitespace()).collect()
}

/// The `make` targets that `text` mentions in backticks or at the start of a line.
fn documented_targets(text: &str) -> Vec<&str> {
    let word_len = |rest: &'_ str| {
        rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next().unwrap_or_default().len()
    };
    let quoted = text.match_indices("`make ").map(|(at, found)| at + found.len());
    let lines = text.match_indices("\nmake ").map(|(at, found)| at + found.len());
    quoted.chain(lines).map(|at| &text[at..at + word_len(&text[at..])]).collect()
}

#[test]
fn commands_in_documents_exist() {
    let makefile = read("Makefile");
    let targets = targets(&makefile);
    let files = files();
    for document in
        files.iter().filter(|file| file.path.ends_with(".md") || file.is_rust() && file.path != file!())
    {
        for target in documented_targets(&document.text) {
            assert!(targets.contains(&target), "{}: make target {target} does not exist", document.path);
        }
    }
    let readme = read("README.md");
    assert!(documented_targets(&readme).contains(&"run") && documented_targets(&readme).contains(&"test"));
}

#[test]
fn ci_runs_every_check() {
    let script = read(".ci/run");
    for command in ["make test ", "make lint ", "make test-sim "] {
        let is_run = script.lines().any(|line| !line.starts_with('#') && line.contains(command));
        assert!(is_run, "CI must run {command}");
    }
}

/// The errors of the tool check on a machine that has nothing but this `cargo` command.
fn missing_tools(target: &str, cargo: &str) -> String {
    let mut check = Command::new(root().join("xtask/check-tools"));
    check.arg(target).current_dir(root()).env_clear().env("PATH", "/nonexistent").env("CARGO", cargo);
    let output = check.output().unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn every_missing_tool_is_named_at_once() {
    let errors = missing_tools("test", "cargo");
    for tool in ["Rust", "a C compiler", "git", "the kill program"] {
        assert!(errors.contains(&format!("needs {tool}")), "{errors}");
    }
    assert!(missing_tools("run", "echo cargo 1.63.0").contains("but found cargo 1.63.0"));
    let errors = missing_tools("run", "echo cargo 1.200.1");
    assert!(!errors.contains("Rust") && !errors.contains("git"), "{errors}");
}

#[test]
fn rule_detects_violations() {
    assert_eq!(targets("A := 1\nrun: build\n\techo x:\ntest:\n"), ["run", "test"]);
    assert_eq!(documented_targets("`make run`\n\nmake sim SEED=1\nor make it so\n"), ["run", "sim"]);
}
