//! Leaves one file in the simulator that performs the broker's actions, so that every world runs a node the same way.

use crate::tree::{files, strip_comments_and_strings};

const DRIVER: &str = "sim/src/driver/actions.rs";
/// Sorts the actions of a step for the `broker` world's model, and hands them back to the driver.
const SORTER: &str = "sim/src/broker/action_order.rs";

/// Whether the code imports the broker's `Action` or names it by its path. Other crates have actions too.
fn names_broker_action(text: &str) -> bool {
    let code = strip_comments_and_strings(text);
    let is_separator = |character: char| !character.is_alphanumeric() && !"_:*".contains(character);
    code.split("broker::").skip(1).any(|rest| {
        let end = if rest.starts_with('{') { rest.find(';') } else { rest.find(is_separator) };
        let mut paths = rest[..end.unwrap_or(rest.len())].split(is_separator);
        paths.any(|path| matches!(path.trim_start_matches("api::").split("::").next(), Some("Action" | "*")))
    })
}

#[test]
fn one_file_performs_the_actions_of_a_simulated_node() {
    let mut found = Vec::new();
    for file in files().iter().filter(|file| file.is_rust() && file.path.starts_with("sim/")) {
        if names_broker_action(&file.text) {
            found.push(file.path.clone());
        }
    }
    found.sort();
    assert_eq!(found, [SORTER, DRIVER], "a world implements `driver::Host` instead of matching on `Action`");
}

#[test]
fn rule_detects_violations() {
    for bad in [
        "use broker::Action;",
        "use broker::{\n    Action, Event,\n};",
        "use broker::*;",
        "if let broker::Action::Ready = action {}",
    ] {
        assert!(names_broker_action(bad), "{bad}");
    }
    for good in [
        "use broker::{Actions, Event}; use raft::Action;",
        "use broker::share::Action;",
        "use client::producer::{Action, Pipeline}; // broker::Action",
    ] {
        assert!(!names_broker_action(good), "{good}");
    }
}
