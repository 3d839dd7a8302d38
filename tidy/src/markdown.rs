//! Checks that relative Markdown links and anchors resolve, and that prose is wrapped.

use crate::tree::{files, root};

const COLUMNS_MAX: usize = 120;
/// Benchmarks and drills write to these pages, and do not wrap their output.
const REPORTS: [&str; 1] = ["docs/performance/comparison.md"];

/// The lines outside fenced code blocks, numbered from 1.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code
    })
}

/// The anchors that GitHub generates for the headings in `text`.
pub(crate) fn anchors(text: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for (_, heading) in prose(text).filter(|(_, line)| line.starts_with('#')) {
        let mut slug = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let mut candidates = std::iter::once(slug.clone()).chain((1..).map(|n| format!("{slug}-{n}")));
        anchors.extend(candidates.find(|candidate| !anchors.contains(candidate)));
    }
    anchors
}

/// Whether `link` resolves from the document at `path`, whose content is `text`.
fn resolves(path: &str, text: &str, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let has_anchor = |text: &str| anchors(text).iter().any(|found| found == anchor);
    let target = root().join(path).with_file_name(file);
    match (file, anchor) {
        ("", _) => has_anchor(text),
        (_, "") => target.exists(),
        _ => std::fs::read_to_string(target).is_ok_and(|text| has_anchor(&text)),
    }
}

fn violations(path: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in prose(text) {
        // Table rows cannot be wrapped.
        if line.chars().count() > COLUMNS_MAX
            && !line.trim_start().starts_with('|')
            && !REPORTS.contains(&path)
        {
            found.push(format!("{path}:{number}: longer than {COLUMNS_MAX} columns"));
        }
        let inline = line.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
        let defined = line.strip_prefix('[').and_then(|rest| rest.split_once("]: ")).map(|(_, link)| link);
        let links = inline.chain(defined);
        let broken = links.filter(|link| !link.contains(':') && !resolves(path, text, link));
        found.extend(broken.map(|link| format!("{path}:{number}: broken link {link}")));
    }
    found
}

#[test]
fn links_resolve_and_prose_is_wrapped() {
    let documents = files().into_iter().filter(|file| file.path.ends_with(".md"));
    let found: Vec<String> = documents.flat_map(|file| violations(&file.path, &file.text)).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rules_detect_violations() {
    let count = |text: &str| violations("docs/new.md", text).len();
    assert_eq!(count("# A `b`?\n## A b\n[x](#a-b) [x](#a-b-1) [x](../README.md)"), 0);
    assert_eq!(count("[x](#gone) [x](gone.md) [x](../README.md#gone)"), 3);
    assert_eq!(count("[x]: ../README.md\n[y]: ../README.md#gone"), 1);
    let long = "x".repeat(COLUMNS_MAX + 1);
    assert_eq!(count(&format!("|{long}\n```\n{long}\n```\n{long}")), 1);
}
