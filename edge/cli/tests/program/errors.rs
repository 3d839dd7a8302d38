//! Tests that errors name the operation, its target, the broker, the cause and the next step.

use serde_json::{Value, json};
use wire::{Reason, Request};

use crate::shell::fake::{FakeBroker, ScriptAction};
use crate::shell::{assert_ok, malachi, run, run_err, text};

fn refusing(reason: Reason) -> FakeBroker {
    FakeBroker::scripted(move |_| ScriptAction::Refuse(reason))
}

fn error_of(fake: &FakeBroker, line: &str) -> String {
    run_err(fake, &line.split(' ').collect::<Vec<_>>())
}

#[test]
fn every_command_names_its_operation_target_and_broker() {
    let fake = refusing(Reason::PermissionDenied);
    for (line, operation) in [
        ("produce t 1", r#"produce (topic "t")"#),
        ("consume t --group g", r#"consume (topic "t", group "g")"#),
        ("subscribe t", r#"subscribe (topic "t", group "stream")"#),
        ("topic ls", "topic list"),
        ("range merge t 1 2", r#"range merge (topic "t", range "1", other_range "2")"#),
        ("segment verify t 0/1", r#"segment verify (topic "t", segment "0/1")"#),
        ("explain node n1", r#"explain node (node "n1")"#),
        ("policy bind t p", r#"policy bind (topic "t", policy "p")"#),
        ("group reset t g --to-end", r#"group reset (topic "t", group "g")"#),
        ("user create bob s3cret", r#"user create (user "bob")"#),
        ("acl grant bob produce t*", r#"acl grant (user "bob", pattern "t*")"#),
        ("cluster drain n1", r#"cluster drain (node "n1")"#),
        ("ring", "ring"),
        ("reshard --to 2", "reshard"),
        ("rebalance", "rebalance"),
        ("flag enable f", r#"flag enable (flag "f")"#),
        ("loadtest --topic t --prepopulate 1", r#"loadtest (topic "t")"#),
    ] {
        let error = error_of(&fake, line);
        for part in [
            "Error: permission_denied: The user lacks permission for the operation.\n",
            &format!("  Operation: {operation}\n  Broker:    {} (as user \"", fake.address),
            "  Next step: Log in as another user",
        ] {
            assert!(error.contains(part), "{line}: {error}");
        }
        assert!(!error.contains("s3cret"), "{error}");
    }
}

#[test]
fn only_writes_have_an_unknown_outcome() {
    for reason in [Reason::NoQuorum, Reason::Timeout, Reason::Unavailable] {
        let fake = refusing(reason);
        let error = error_of(&fake, "produce t 1");
        for part in [reason.description(), "Outcome:   Unknown", "malachi cluster status"] {
            assert!(error.contains(part), "{error}");
        }
        for line in ["topic list", "consume t", "rebalance --dry-run"] {
            assert!(!error_of(&fake, line).contains("Outcome:"), "{line}");
        }
    }
}

#[test]
fn local_errors_have_a_code_and_a_next_step() {
    let fake = FakeBroker::start();
    for (line, start, advice) in [
        // An empty label fails without a DNS query.
        ("topic list --host no..invalid", "dns_failed: ", "--host"),
        ("topic list --ca missing.pem", "tls_config: ", "PEM"),
        ("produce t --file missing.txt", "local_error: cannot open missing.txt", "path"),
        ("consume t --member m", "invalid_usage: --member requires --group", "--help"),
    ] {
        let error = error_of(&fake, line);
        assert!(error.starts_with(&format!("Error: {start}")), "{error}");
        assert!(error.split_once("Next step:").unwrap().1.contains(advice), "{error}");
    }
}

#[test]
fn wrong_password_names_the_user() {
    let mut command = malachi(&FakeBroker::start(), &["topic", "list", "--user", "bob"]);
    let error = text(&command.env("MALACHI_PASS", "wrong").output().unwrap().stderr);
    assert!(error.contains("(as user \"bob\")\n  Next step: Set `MALACHI_USER`"), "{error}");
}

#[test]
fn json_error_is_one_object_on_standard_error() {
    let fake = refusing(Reason::NoQuorum);
    let error: Value = serde_json::from_str(&error_of(&fake, "produce t 1 --json")).unwrap();
    let expected = json!({
        "code": "no_quorum",
        "cause": Reason::NoQuorum.description(),
        "operation": "produce",
        "target": { "topic": "t" },
        "broker": fake.address,
        "user": "producer",
        "outcome_unknown": true,
        "next_step": Reason::NoQuorum.next_step(),
    });
    assert_eq!(error, json!({ "error": expected }));
}

#[test]
fn a_burst_of_retries_prints_one_line() {
    let mut refusals = 0..3;
    let fake = FakeBroker::scripted(move |request| match request {
        Request::Produce(_) if refusals.next().is_some() => ScriptAction::Refuse(Reason::Migrating),
        _ => ScriptAction::Serve,
    })
    .topic("t");
    let output = run(&fake, &["produce", "t", "1"], None);
    assert_ok(&output);
    let (broker, cause) = (&fake.address, Reason::Migrating.description());
    assert_eq!(
        text(&output.stderr),
        format!("Retry 1 of produce (topic \"t\") at {broker}: migrating: {cause}\n")
    );
}
