//! Requires a module doc comment and a bounded length in every Rust source file.

use crate::tree::files;

/// The hard limit. Consider splitting a file once it passes 600 lines.
const LINES_MAX: usize = 1_000;

fn violations(path: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let lines = text.lines().count();
    if lines > LINES_MAX {
        found.push(format!("{path}: {lines} lines is too long; split the file"));
    }
    // A `tests.rs` is documented by its parent module.
    let is_module = path.contains("/src/") && !path.ends_with("/tests.rs");
    if is_module && !text.starts_with("//! ") {
        found.push(format!("{path}: must start with a //! module comment"));
    }
    found
}

#[test]
fn files_are_short_and_have_a_module_doc() {
    let files = files();
    let rust = files.iter().filter(|file| file.is_rust());
    let found: Vec<String> = rust.flat_map(|file| violations(&file.path, &file.text)).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rule_detects_violations() {
    let path = "core/types/src/lib.rs";
    assert!(violations(path, "//! Module doc.\n").is_empty());
    assert_eq!(violations(path, "use std::fmt;\n").len(), 1);
    assert!(violations("core/types/src/record/tests.rs", "use super::*;\n").is_empty());
    assert_eq!(violations(path, &format!("//! Module doc.\n{}", "\n".repeat(LINES_MAX))).len(), 1);
}
