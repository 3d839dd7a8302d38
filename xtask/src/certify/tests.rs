use std::path::Path;

use super::*;

/// The stages that a change of this file voids.
fn voided_by(file: &str) -> Vec<&'static str> {
    let reads = |check: &&Check| inputs::input_area(Path::new(file), check.ignored_areas).is_some();
    CHECKS.iter().filter(reads).map(|check| check.stage.name).collect()
}

fn conditions(inputs: &[(&str, &str)], drill_seconds: &str) -> Conditions {
    Conditions {
        inputs: inputs.iter().map(|(area, hash)| ((*area).to_owned(), (*hash).to_owned())).collect(),
        parameters: [("DRILL_SECONDS".to_owned(), drill_seconds.to_owned())].into(),
    }
}

/// A record with one run of 60 seconds, as it is read back from its text.
fn record_of(verdict: Verdict) -> Record {
    let run = Run {
        verdict,
        conditions: conditions(&[("core", "1"), ("edge", "2")], "60"),
        commit: String::new(),
        seconds: "61".to_owned(),
        processor_seconds: "70".to_owned(),
        summary: "3 | 4".to_owned(),
    };
    let mut record = Record::default();
    record.insert("drill", &run);
    let reread = Record::parse(&record.render()).expect("a valid record");
    assert_eq!(reread.render(), record.render());
    reread
}

#[test]
fn documents_void_only_docs_and_the_record_voids_nothing() {
    for file in ["README.md", "docs/kafka.md", "docs/reference/openapi.json", "edge/client/README.md"] {
        assert_eq!(voided_by(file), ["docs"], "{file}");
    }
    assert!(voided_by(RECORD).is_empty());
}

#[test]
fn shared_and_unknown_files_void_every_stage() {
    for file in ["Cargo.lock", "core/new/src/lib.rs", "edge/client/src/lib.rs", "new/file", "docs2/a.rs"] {
        assert_eq!(voided_by(file).len(), CHECKS.len(), "{file}");
    }
}

#[test]
fn simulator_and_server_void_their_own_stages() {
    assert_eq!(voided_by("sim/mutants/ack-early.patch"), ["seeds", "mutants", "scale", "docs"]);
    let all_but_the_simulator: Vec<&str> = CHECKS[3..].iter().map(|check| check.stage.name).collect();
    for file in ["edge/server/src/lib.rs", "bench/load/src/lib.rs", "compat/brokers.py"] {
        assert_eq!(voided_by(file), all_but_the_simulator, "{file}");
    }
}

#[test]
fn pass_holds_until_an_input_changes_or_a_longer_run_is_wanted() {
    let record = record_of(Verdict::Passed);
    let why_due = |inputs, seconds| record.why_due("drill", &conditions(inputs, seconds)).unwrap_or_default();
    let same = [("core", "1"), ("edge", "2")];
    assert_eq!(why_due(&same, "45"), "");
    assert_eq!(why_due(&same, "100"), "its pass does not cover DRILL_SECONDS=100");
    assert_eq!(why_due(&[("core", "1"), ("edge", "3")], "45"), "its inputs have changed: edge");
    assert_eq!(why_due(&[("core", "1"), ("other", "2")], "45"), "its inputs have changed: edge, other");
    assert!(record.why_due("another", &conditions(&same, "45")).is_some());
}

#[test]
fn only_a_full_and_undisturbed_pass_counts() {
    let outcome = |passed| Outcome { passed, ..Outcome::default() };
    let counts = |verdict| {
        let wanted = conditions(&[("core", "1"), ("edge", "2")], "45");
        record_of(verdict).why_due("drill", &wanted).is_none()
    };
    assert!(counts(verdict(&outcome(true), false, false)));
    assert!(!counts(verdict(&outcome(false), false, false)));
    assert!(!counts(verdict(&outcome(true), true, false)));
    assert!(!counts(verdict(&outcome(true), false, true)));
    assert!(!counts(Verdict::Unfinished));
}

#[test]
fn shorter_or_narrower_run_is_partial() {
    let partial_with = |name: &str, value: &str| -> Vec<&str> {
        let variable = |wanted: &str| (wanted == name).then(|| value.to_owned());
        let is_partial = |check: &&Check| check.parameters(variable).expect("a valid value").is_partial;
        CHECKS.iter().filter(is_partial).map(|check| check.stage.name).collect()
    };
    assert!(partial_with("DRILL_SECONDS", "45").is_empty());
    assert_eq!(partial_with("DRILL_SECONDS", "44").len(), 9);
    assert_eq!(partial_with("DRILL_BINARY", "malachi").len(), 9);
    assert_eq!(partial_with("SIM_SECONDS", "599"), ["seeds"]);
    assert_eq!(partial_with("FROM", "0"), ["seeds"]);
    assert_eq!(partial_with("ONLY", "ack-early"), ["mutants"]);
}

#[test]
fn record_with_a_merge_conflict_or_a_malformed_row_is_refused() {
    let record = record_of(Verdict::Passed).render();
    assert!(Record::parse(&format!("{record}<<<<<<< HEAD\n")).is_err());
    assert!(Record::parse(&format!("{record}| docs | passed |\n")).is_err());
}

#[test]
fn committed_record_is_as_this_program_writes_it() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(RECORD);
    let text = fs::read_to_string(path).expect("the record exists");
    assert_eq!(Record::parse(&text).expect("a valid record").render(), text);
}
