//! Checks that the references of log messages, causes and bounded tables name the same entries as the code.
//!
//! Their explanations are written by hand. The code has no table of them, so a generator could only copy the page.

use crate::tree::{File, files, read, strip_comments_and_strings};

/// The source of the files whose paths start with `prefix`, without their tests.
fn sources<'a>(files: &'a [File], prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let is_wanted = move |file: &&File| file.is_rust() && file.path.starts_with(prefix);
    let sources = files.iter().filter(is_wanted).filter(|file| !file.path.contains("tests"));
    sources.map(|file| file.text.split("\nmod tests {").next().unwrap())
}

/// The rows of the page's tables whose first column has this heading.
fn rows<'a>(page: &'a str, heading: &str) -> Vec<Vec<&'a str>> {
    let tables = page.split("\n\n").filter(|block| block.starts_with(&format!("| {heading} |")));
    let rows = tables.flat_map(|table| table.lines().skip(2));
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

fn code_spans(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// For each call that starts with `opening`, its first argument that is only a string.
fn string_arguments(source: &str, opening: &str) -> Vec<String> {
    let text: Vec<char> = source.chars().collect();
    let code = strip_comments_and_strings(source);
    let mut found = Vec::new();
    for (at, _) in code.match_indices(opening) {
        let rest = &code[at + opening.len()..];
        let text = &text[code[..at].chars().count() + opening.len()..];
        let mut depth = 0;
        let mut start = 0;
        for (index, c) in rest.chars().enumerate() {
            if depth == 0 && [',', ')'].contains(&c) {
                let argument: String = text[start..index].iter().collect();
                let string = argument.trim().strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
                found.extend(
                    string.map(|string| string.split("\\\n").map(str::trim_start).collect::<String>()),
                );
                if string.is_some() || c == ')' {
                    break;
                }
                start = index + 1;
            }
            depth += i32::from("([{".contains(c)) - i32::from(")]}".contains(c));
        }
    }
    found
}

/// The page may shorten a message, and omit those of the level INFO.
fn log_differences(page: &str, sources: &[&str]) -> Vec<String> {
    let rows = rows(page, "Level");
    let mut found = Vec::new();
    for level in ["ERROR", "WARN", "INFO"] {
        let opening = format!("{}!(", level.to_lowercase());
        let sources = sources.iter().filter(|source| source.contains(&opening));
        let logged: Vec<String> = sources.flat_map(|source| string_arguments(source, &opening)).collect();
        let listed: Vec<&str> =
            rows.iter().filter(|row| row[0].contains(level)).flat_map(|row| code_spans(row[1])).collect();
        let stale = listed.iter().filter(|start| !logged.iter().any(|message| message.starts_with(**start)));
        found.extend(stale.map(|start| format!("is never logged: {level} {start}")));
        let missing = logged.iter().filter(|message| !listed.iter().any(|start| message.starts_with(*start)));
        found.extend(missing.filter(|_| level != "INFO").map(|message| format!("lacks {level} {message}")));
    }
    found
}

/// A code that reaches `Cause` through a variable is checked only from the page to the source.
fn cause_differences(page: &str, source: &str) -> Vec<String> {
    let rows = rows(page, "Cause");
    let listed: Vec<&str> = rows.iter().flat_map(|row| code_spans(row[0])).collect();
    let stale = listed.iter().filter(|code| !source.contains(&format!("\"{code}\"")));
    let mut found: Vec<String> = stale.map(|code| format!("is never reported: {code}")).collect();
    for opening in ["Cause::progressing(", "Cause::waiting(", "Cause::stalled("] {
        let calls = source.split(opening).skip(1).filter_map(|rest| rest.trim_start().strip_prefix('"'));
        let codes = calls.filter_map(|rest| rest.split('"').next());
        found.extend(codes.filter(|code| !listed.contains(code)).map(|code| format!("lacks {code}")));
    }
    found
}

#[test]
fn reference_lists_the_log_messages() {
    let files = files();
    let sources: Vec<&str> = sources(&files, "core/").chain(sources(&files, "edge/")).collect();
    let found = log_differences(&read("docs/reference/log-messages.md"), &sources);
    assert!(found.is_empty(), "docs/reference/log-messages.md:\n{}", found.join("\n"));
}

#[test]
fn reference_lists_the_causes() {
    let files = files();
    let source = sources(&files, "core/broker/src/diagnosis/explain/").collect::<Vec<_>>().concat();
    let found = cause_differences(&read("docs/reference/explain.md"), &source);
    assert!(found.is_empty(), "docs/reference/explain.md:\n{}", found.join("\n"));
}

#[test]
fn reference_lists_the_tables_that_refuse_entries() {
    let source = read("core/interface/src/budget/table.rs");
    let names = source.split("=> \"").skip(1).filter_map(|rest| rest.split('"').next());
    let mut names: Vec<&str> = names.collect();
    let page = read("docs/reference/bounded-tables.md");
    let mut listed: Vec<&str> = rows(&page, "`table`").iter().flat_map(|row| code_spans(row[0])).collect();
    names.sort_unstable();
    listed.sort_unstable();
    assert!(!names.is_empty());
    assert_eq!(listed, names, "docs/reference/bounded-tables.md");
}

#[test]
fn rules_detect_violations() {
    let source =
        "warn!(a = \"é\", b = f(1, \"x\"), \"disk is \\\n  slow; wait\"); error!(\"new\"); info!(\"up\");";
    let page = "| Level | Message |\n|-|-|\n| WARN | `disk is slow`, `up` |";
    assert_eq!(log_differences(page, &[source]), ["lacks ERROR new", "is never logged: WARN up"]);
    let source = "Cause::waiting(\n\"new\", text); Cause::stalled(code, \"text\"); (\"full\", 1)";
    let page = "| Cause | Verdict |\n|-|-|\n| `full` | stalled |\n| `gone` | stalled |";
    assert_eq!(cause_differences(page, source), ["is never reported: gone", "lacks new"]);
}
