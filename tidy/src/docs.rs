//! Checks that paths mentioned in the documentation exist, and that its index is complete.

use crate::tree::{File, files, read, root};

const INDEX: &str = "docs/SUMMARY.md";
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

/// The Markdown files in `docs`.
fn pages(files: &[File]) -> impl Iterator<Item = &File> {
    files.iter().filter(|file| file.path.starts_with("docs/") && file.path.ends_with(".md"))
}

fn unlisted<'a>(files: &'a [File], index: &str) -> Vec<&'a str> {
    let is_listed = |path: &str| index.contains(&format!("]({})", path.trim_start_matches("docs/")));
    pages(files).map(|page| page.path.as_str()).filter(|path| *path != INDEX && !is_listed(path)).collect()
}

#[test]
fn index_lists_every_page() {
    let missing = unlisted(&files(), &read(INDEX)).join(", ");
    assert!(missing.is_empty(), "{INDEX}, and so the site, lacks {missing}");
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
    let files = ["README.md", "docs/a.md", "docs/a.svg", "docs/b/a.md", "docs/reference/a.md"]
        .map(|path| File { path: path.to_owned(), text: String::new() });
    assert_eq!(unlisted(&files, "[A](b/a.md) [A](reference/a.md)"), ["docs/a.md"]);
}
