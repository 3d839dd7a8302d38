//! Checks that paths mentioned in the documentation exist.

use crate::tree::{files, root};

const FOLDERS: [&str; 8] = ["core/", "edge/", "sim/", "docs/", "bench/", "tidy/", "xtask/", ".ci/"];

/// The repository paths that appear in backticks or as link targets.
fn named_paths(text: &str) -> Vec<String> {
    let quoted = text.split('`').skip(1).step_by(2);
    let linked = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let is_path = |word: &&str| FOLDERS.iter().any(|folder| word.starts_with(folder));
    let is_literal = |word: &&str| !word.contains(['*', '{', ' ', '<', '\n', '…']);
    let paths = quoted.chain(linked).filter(is_path).filter(is_literal);
    paths.map(|path| path.split('#').next().unwrap_or_default().trim_end_matches('/').to_owned()).collect()
}

#[test]
fn paths_named_in_documents_exist() {
    let files = files();
    let documents = files.iter().filter(|file| file.path.ends_with(".md"));
    let mut missing = Vec::new();
    for document in documents {
        let broken = named_paths(&document.text).into_iter().filter(|path| !root().join(path).exists());
        missing.extend(broken.map(|path| format!("{}: {path} does not exist", document.path)));
    }
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn rules_detect_violations() {
    let text = "see `core/gone.rs`, `core/*/src` and [here](docs/gone.md#top), not `cargo run`";
    assert_eq!(named_paths(text), ["core/gone.rs", "docs/gone.md"]);
}
