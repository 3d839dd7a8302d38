//! Finds tests that no stage would run. `make test` runs only the client's doctests, and `make test-sim` names the
//! test targets of `bench`.

use crate::tree::files;

const CRATE_WITH_DOCTESTS: &str = "edge/client/";
/// The languages of code blocks that rustdoc leaves alone.
const NOT_RUST: [&str; 4] = ["text", "toml", "sh", "json"];

/// The numbers of the lines at which rustdoc may find a test.
fn doctests(text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut in_block = false;
    let mut in_paragraph = false;
    for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
        if line.starts_with('#') && line.contains("doc = include_str!") {
            found.push(number);
        }
        let doc = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")).unwrap_or_default();
        if let Some(language) = ["```", "~~~"].iter().find_map(|fence| doc.trim().strip_prefix(fence)) {
            if !in_block && !NOT_RUST.contains(&language) {
                found.push(number);
            }
            in_block = !in_block;
        } else if !in_block && !in_paragraph && doc.starts_with("     ") {
            // Markdown takes indented text for code.
            found.push(number);
        }
        in_paragraph = !doc.is_empty();
    }
    found
}

#[test]
fn only_the_client_has_doctests() {
    for file in files().iter().filter(|file| file.is_rust() && !file.path.starts_with(CRATE_WITH_DOCTESTS)) {
        let lines = doctests(&file.text);
        assert!(
            lines.is_empty(),
            "{}: no stage runs the doctests at {lines:?}; see xtask/src/test.rs",
            file.path
        );
    }
}

#[test]
fn benchmarks_have_one_integration_test() {
    let mut paths: Vec<String> = files().into_iter().map(|file| file.path).collect();
    paths.retain(|path| path.starts_with("bench/tests/"));
    assert_eq!(paths, ["bench/tests/benchmarks.rs"], "name each target in xtask/src/harness.rs");
}

#[test]
fn rule_detects_violations() {
    assert_eq!(doctests("/// ```\n/// f();\n/// ```\n    //! ```no_run\n    //! ```"), [1, 4]);
    assert_eq!(doctests("/// Call it:\n///\n///     f();\n#[doc = include_str!(\"a.md\")]"), [3, 4]);
    assert!(doctests("//! ```text\n//!\n//!      a\n//! ```\n//! - a\n//!     b").is_empty());
}
