//! Checks that the operation and reason tables in `docs/reference/protocol.md` match the code.

#![allow(clippy::unwrap_used)]

extern crate malachi_wire as wire;

use wire::{ApiKey, Effect, Reason, Retry};

const PAGE: &str = include_str!("../../../docs/reference/protocol.md");

/// Returns the cells of each row of the table under `heading`.
fn rows(heading: &str) -> Vec<Vec<&'static str>> {
    let section = PAGE.split("\n## ").find_map(|section| section.strip_prefix(heading)).unwrap();
    let rows = section.lines().filter(|line| line.starts_with('|')).skip(2);
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

#[test]
fn every_operation_is_listed_by_its_number() {
    let listed: Vec<(String, String)> =
        rows("Operations").iter().map(|row| (row[0].to_owned(), row[1].to_owned())).collect();
    let expected: Vec<(String, String)> =
        ApiKey::ALL.iter().map(|key| (key.number().to_string(), format!("`{}`", key.name()))).collect();
    assert_eq!(listed, expected);
}

#[test]
fn every_reason_is_listed_with_its_classification() {
    let listed: Vec<[String; 4]> =
        rows("Reasons").iter().map(|row| [row[0], row[2], row[3], row[4]].map(str::to_owned)).collect();
    let expected: Vec<[String; 4]> = Reason::ALL.iter().map(|reason| expected_row(*reason)).collect();
    for row in &expected {
        assert!(listed.contains(row), "docs/reference/protocol.md is missing {row:?}");
    }
    for row in &listed {
        assert!(expected.contains(row), "docs/reference/protocol.md lists {row:?}, which matches no reason");
    }
    assert_eq!(listed.len(), expected.len(), "a reason is listed twice");
}

fn expected_row(reason: Reason) -> [String; 4] {
    let retry = match reason.retry() {
        Retry::Never => "never",
        Retry::AfterChange => "after change",
        Retry::BackOff => "back-off",
        Retry::Soon => "soon",
    };
    let effect = match reason.effect() {
        Effect::None => "nothing",
        Effect::Unknown => "unknown",
    };
    let closes = if reason.closes_connection() { "yes" } else { "no" };
    [format!("`{reason}`"), retry.to_owned(), effect.to_owned(), closes.to_owned()]
}
