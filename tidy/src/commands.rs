//! Checks that documented `make` targets exist and that CI runs `make test`.

use crate::tree::{files, read};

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
    assert!(read(".ci/run").lines().any(|line| line.trim() == "make test"), "CI must run `make test`");
}

#[test]
fn rule_detects_violations() {
    assert_eq!(targets("A := 1\nrun: build\n\techo x:\ntest:\n"), ["run", "test"]);
    assert_eq!(documented_targets("`make run`\n\nmake sim SEED=1\nor make it so\n"), ["run", "sim"]);
}
