//! Generates the runbook from the alert rules and their comments, and checks that each rule links to its entry.

use crate::markdown::anchors;
use crate::tree::{read, root};

const RULES: &str = "deploy/prometheus/alerts.yml";
const PAGE: &str = "docs/operators/alerts.md";
const TITLE: &str = "# Alerts

<!-- Generated from alerts.yml: UPDATE_DOCS=1 cargo test -p malachi-tidy alerts -->
";

/// Writes a template such as `{{ $labels.topic }}` as `TOPIC`.
fn without_templates(summary: &str) -> String {
    let mut parts = summary.split("{{");
    let mut text = parts.next().unwrap().to_owned();
    for (template, rest) in parts.map(|part| part.split_once("}}").unwrap()) {
        let variable = template.split_whitespace().next().unwrap();
        text += &variable.rsplit(['$', '.']).next().unwrap().to_uppercase();
        text += rest;
    }
    text
}

/// Each rule gives a heading and its summary. The comments that start with `#:` are copied.
fn runbook(rules: &str) -> String {
    let mut lines = vec![TITLE.to_owned()];
    let mut severity = "";
    let mut is_in_comment = false;
    for line in rules.lines().map(str::trim) {
        let comment = line.strip_prefix("#:");
        if let Some(text) = comment {
            lines.push(text.trim_start().to_owned());
        } else if is_in_comment {
            lines.push(String::new());
        }
        is_in_comment = comment.is_some();
        if let Some(name) = line.strip_prefix("- alert: ") {
            lines.push(format!("### {name}\n"));
        } else if let Some(rest) = line.strip_prefix("labels: { severity: ") {
            severity = rest.trim_end_matches([' ', '}']);
        } else if let Some(summary) = line.strip_prefix("summary: ") {
            lines.push(format!("> `{severity}`: {}.\n", without_templates(summary.trim_matches('"'))));
        }
    }
    lines.join("\n") + "\n"
}

/// The rules that lack a link to their own entry, or the comment that must follow it.
fn undocumented(rules: &str) -> Vec<&str> {
    let rules: Vec<(&str, &str)> =
        rules.split("- alert: ").skip(1).map(|rule| rule.split_once('\n').unwrap()).collect();
    let headings: Vec<String> = rules.iter().map(|(name, _)| format!("### {name}")).collect();
    let mut found = Vec::new();
    for ((name, rule), anchor) in rules.iter().zip(anchors(&headings.join("\n"))) {
        let after_link = rule.split_once(&format!("runbook: {PAGE}#{anchor}\n"));
        if !after_link.is_some_and(|(_, rest)| rest.starts_with("        #: ")) {
            found.push(*name);
        }
    }
    found
}

#[test]
fn runbook_is_up_to_date() {
    let page = runbook(&read(RULES));
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(root().join(PAGE), &page).unwrap();
    }
    assert!(read(PAGE) == page, "{PAGE} is out of date; run this test with UPDATE_DOCS=1");
}

#[test]
fn every_alert_links_to_its_own_entry() {
    let found = undocumented(&read(RULES)).join(", ");
    assert!(found.is_empty(), "{RULES}: these need a runbook link, and a `#:` comment after it: {found}");
}

#[test]
fn rule_detects_violations() {
    let rule = |anchor: &str, comment: &str| format!("- alert: A\n runbook: {PAGE}#{anchor}\n{comment}\n");
    let comment = "        #: Restart it.";
    assert!(undocumented(&(rule("a", comment) + &rule("a-1", comment))).is_empty());
    assert_eq!(undocumented(&rule("a", comment).repeat(2)), ["A"]);
    assert_eq!(undocumented(&rule("a", "")), ["A"]);
    assert_eq!(without_templates("{{ $labels.topic }} lags {{ $value | humanize }}"), "TOPIC lags VALUE");
}
