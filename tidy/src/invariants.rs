//! Checks that every numbered simulator invariant is stated and is checked somewhere.

use crate::tree::files;

/// Invariants are numbered from 1.
const INVARIANT_COUNT: u32 = 53;

fn violation(number: u32, simulator: &str) -> Option<String> {
    let missing = [format!("//! INV-{number}: "), format!("\"INV-{number}\"")]
        .into_iter()
        .find(|it| !simulator.contains(it))?;
    Some(format!("sim/src has no `{missing}`"))
}

#[test]
fn every_invariant_is_stated_and_checked() {
    let simulator = files().into_iter().filter(|file| file.path.starts_with("sim/src/"));
    let simulator: String = simulator.map(|file| file.text).collect();
    let found: Vec<String> =
        (1..=INVARIANT_COUNT).filter_map(|number| violation(number, &simulator)).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rule_detects_violations() {
    let rule = "//! INV-7: nothing is lost.";
    let check = "ensure(x, \"INV-7\", y)";
    assert!(violation(7, rule).is_some() && violation(7, check).is_some());
    assert_eq!(violation(7, &[rule, check].concat()), None);
}
