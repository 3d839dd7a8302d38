//! Gives the lines of a patched Rust file the numbers that they have in the original, by joining the added lines.

use std::fs;
use std::path::Path;

use crate::shell::{Result, command};

/// A run of lines that differs between the two files.
struct Hunk {
    old_count: usize,
    /// The index of its first line in the patched file, or of the next line if it has none there.
    new_index: usize,
    new_count: usize,
}

/// Rewrites the file `patched`.
pub(crate) fn restore(original: &Path, patched: &Path) -> Result {
    let options = "diff --no-index --no-ext-diff --no-color --unified=0 --inter-hunk-context=0";
    // Its exit status says only whether the files differ.
    let diff = command("git", options).arg(original).arg(patched).output()?;
    let text = fold(&fs::read_to_string(patched)?, &String::from_utf8(diff.stdout)?);
    Ok(fs::write(patched, text)?)
}

fn fold(patched: &str, diff: &str) -> String {
    let mut lines: Vec<String> = patched.lines().map(|line| format!("{line}\n")).collect();
    for Hunk { old_count, new_index, new_count } in diff.lines().filter_map(parse_header) {
        for added in lines.iter_mut().skip(new_index).take(new_count.saturating_sub(old_count)) {
            *added = without_line_break(added);
        }
        if let Some(line) = lines.get_mut(new_index) {
            line.insert_str(0, &"\n".repeat(old_count.saturating_sub(new_count)));
        }
    }
    lines.concat()
}

fn without_line_break(line: &str) -> String {
    if line.trim_start().starts_with("//") {
        String::new()
    } else if line.contains("//") {
        // A comment would swallow the next line. A wrong line number does less harm.
        line.to_owned()
    } else {
        line.replace('\n', " ")
    }
}

/// Parses a line such as `@@ -7,2 +9 @@`.
fn parse_header(line: &str) -> Option<Hunk> {
    let (old, rest) = line.strip_prefix("@@ -")?.split_once(" +")?;
    let (new, _) = rest.split_once(' ')?;
    let (_, old_count) = old.split_once(',').unwrap_or((old, "1"));
    let (new_start, new_count) = new.split_once(',').unwrap_or((new, "1"));
    let new_start: usize = new_start.parse().ok()?;
    let new_count = new_count.parse().ok()?;
    // Git numbers lines from 1, and names the line before an empty run.
    let new_index = if new_count == 0 { new_start } else { new_start - 1 };
    Some(Hunk { old_count: old_count.parse().ok()?, new_index, new_count })
}

#[test]
fn unchanged_lines_keep_their_numbers() {
    let patched = "one\n// why\nadded\ntwo\nthree a\nthree b\nfour\nsix\n";
    let diff = "@@ -1,0 +2,2 @@ one\n@@ -3 +5,2 @@\n@@ -5 +7,0 @@\n";
    assert_eq!(fold(patched, diff), "one\nadded two\nthree a three b\nfour\n\nsix\n");
}

#[test]
fn no_code_is_joined_to_a_comment() {
    assert_eq!(fold("added // why\none\n", "@@ -0,0 +1 @@\n"), "added // why\none\n");
}
