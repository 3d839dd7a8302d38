//! Tests `malachi subscribe` against a scripted broker.

use std::io::{BufRead, BufReader};
use std::process::Child;

use crate::shell::fake::{FakeBroker, ScriptAction};
use crate::shell::{assert_ok, interrupt, malachi, run, run_err, run_ok, text};
use wire::{Reason, Request};

fn lines(child: &mut Child, count: usize) -> Vec<String> {
    let reader = BufReader::new(child.stdout.as_mut().unwrap());
    reader.lines().take(count).map(|line| line.unwrap()).collect()
}

fn committed(fake: &FakeBroker, group: &'static str) -> Option<usize> {
    fake.with(|state| state.positions.get(&("t".into(), group.into())).copied())
}

#[test]
fn records_are_printed_as_they_come_and_committed() {
    let fake = FakeBroker::start().topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some(b"a\nb\n")));
    let mut child = malachi(&fake, &["subscribe", "t", "--group", "g"]).spawn().unwrap();
    assert_eq!(lines(&mut child, 2), ["a", "b"]);
    assert_ok(&run(&fake, &["produce", "t"], Some(b"c\n")));
    assert_eq!(lines(&mut child, 1), ["c"]);
    fake.wait_until(|state| state.positions.get(&("t".into(), "g".into())) == Some(&3));
    interrupt(child);
}

#[test]
fn limit_exits_with_all_printed_records_committed() {
    let fake = FakeBroker::start().topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some(b"a\nb\nc\nd\n")));
    let args = ["subscribe", "t", "--group", "g", "--limit", "3", "--max", "1"];
    assert_eq!(run_ok(&fake, &args), "a\nb\nc\n");
    assert_eq!(committed(&fake, "g"), Some(3));
    assert_eq!(
        run_ok(&fake, &["subscribe", "t", "--group", "g", "--limit", "1", "--json"]).lines().count(),
        1
    );
    assert_eq!(committed(&fake, "g"), Some(4));
    let full = run_ok(&fake, &["subscribe", "t", "--group", "h", "--limit", "4", "--format", "full"]);
    assert!(full.ends_with("[4] key=(no key)  d\nDone. consumed=4\n"), "{full}");
}

#[test]
fn member_sends_heartbeats() {
    let fake = FakeBroker::start().topic("t");
    let args = ["subscribe", "t", "--group", "g", "--member", "m1", "--heartbeat", "5ms"];
    let child = malachi(&fake, &args).spawn().unwrap();
    fake.wait_until(|state| state.heartbeats.len() >= 3);
    interrupt(child);
}

#[test]
fn stream_error_prints_the_reason() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::OpenStream(_) => ScriptAction::Refuse(Reason::PermissionDenied),
        _ => ScriptAction::Serve,
    })
    .topic("t");
    assert!(run_err(&fake, &["subscribe", "t", "--group", "g"]).starts_with("Error: permission_denied: "));

    let fake = FakeBroker::scripted(|request| match request {
        Request::AckStream { .. } => ScriptAction::Refuse(Reason::InvalidCursor),
        _ => ScriptAction::Serve,
    })
    .topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some(b"a\n")));
    let output = run(&fake, &["subscribe", "t", "--group", "g"], None);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(text(&output.stdout), "a\n");
    assert!(text(&output.stderr).contains("Error: invalid_cursor: The cursor"), "{output:?}");
}

#[test]
fn a_closed_pipe_ends_quietly() {
    let fake = FakeBroker::start().topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some("line\n".repeat(50_000).as_bytes())));
    let mut child = malachi(&fake, &["subscribe", "t", "--group", "g"]).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_ok(&output);
    assert!(!text(&output.stderr).contains("pipe"), "{output:?}");
    assert_eq!(committed(&fake, "g"), None, "nothing was printed, nothing is committed");
}

#[test]
fn reading_can_start_at_the_end() {
    let fake = FakeBroker::start().topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some(b"a\nb\nc\n")));
    assert_eq!(run_ok(&fake, &["consume", "t", "--from-end"]), "");
    assert_eq!(run_ok(&fake, &["consume", "t", "--from-end", "--group", "g"]), "");
}
