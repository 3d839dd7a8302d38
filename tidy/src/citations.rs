//! Checks the pages and sections that files other than documents cite: in messages, alerts, comments and scripts.

use crate::markdown::anchors;
use crate::tree::{files, root};

/// A page's path, and the anchor of a section or nothing.
type Citation = (String, String);

fn anchor_of(heading: &str) -> String {
    anchors(&format!("# {heading}")).concat()
}

/// Finds `docs/PAGE.md`, with an anchor after it or with `"Heading" in` before it.
fn cited(text: &str) -> Vec<Citation> {
    let mut found = Vec::new();
    for (at, _) in text.match_indices("docs/") {
        let is_in_link = |c: char| c.is_ascii_alphanumeric() || "/-_.#".contains(c);
        let link = text[at..].split(|c| !is_in_link(c)).next().unwrap().trim_end_matches('.');
        let (page, anchor) = link.split_once('#').unwrap_or((link, ""));
        let quoted = text[..at].trim_end_matches('`').strip_suffix("\" in ");
        let heading = quoted.and_then(|before| before.rsplit('"').next());
        if page.ends_with(".md") {
            found.push((page.to_owned(), heading.map_or(anchor.to_owned(), anchor_of)));
        }
    }
    found
}

/// The sections whose commands `deploy/check` runs. It needs too much for CI, which would not notice a new heading.
fn followed(script: &str) -> Vec<Citation> {
    let calls = script.split("follow(\"").skip(1).filter_map(|rest| rest.split_once("\")"));
    let citation = |(arguments, _): (&str, &str)| {
        let (page, heading) = arguments.split_once("\", \"").unwrap_or(("upgrading.md", arguments));
        (format!("docs/operators/{page}"), anchor_of(heading))
    };
    calls.map(citation).collect()
}

fn exists((page, anchor): &Citation) -> bool {
    let text = std::fs::read_to_string(root().join(page));
    text.is_ok_and(|text| anchor.is_empty() || anchors(&text).contains(anchor))
}

#[test]
fn cited_pages_and_sections_exist() {
    let mut broken = Vec::new();
    let mut count = 0;
    for file in files().iter().filter(|file| !file.path.ends_with(".md") && !file.path.starts_with("tidy/")) {
        let mut citations = cited(&file.text);
        if file.path.starts_with("deploy/check/") {
            citations.extend(followed(&file.text));
        }
        count += citations.len();
        let missing = citations.iter().filter(|citation| !exists(citation));
        broken.extend(missing.map(|(page, anchor)| format!("{}: {page}#{anchor} does not exist", file.path)));
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(count > 100, "found only {count} citations");
}

#[test]
fn rule_detects_violations() {
    let verdicts = |citations: Vec<Citation>| citations.iter().map(exists).collect::<Vec<_>>();
    assert_eq!(
        verdicts(cited("See docs/kafka.md. Or docs/gone.md, docs/kafka.md#gone")),
        [true, false, false]
    );
    let headings = "\"Scale up\" in `docs/operators/kubernetes.md`, \"Gone\" in docs/operators/kubernetes.md";
    assert_eq!(verdicts(cited(headings)), [true, false]);
    assert_eq!(
        verdicts(followed("follow(\"kubernetes.md\", \"Scale up\")\nfollow(\"Gone\")")),
        [true, false]
    );
}
