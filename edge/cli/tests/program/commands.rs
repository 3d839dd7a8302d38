//! Tests the input, output and exit status of `produce` and `consume` against a scripted broker.

use std::io::{BufRead, BufReader, Write};

use crate::shell::fake::{CLOSED_PORT, FakeBroker, ScriptAction};
use crate::shell::{assert_ok, interrupt, malachi, run, text};
use wire::{ApiKey, Reason, Request};

#[test]
fn file_round_trips_byte_for_byte() {
    let fake = FakeBroker::start().topic("t");
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let mut content = Vec::new();
    for n in 0..30_000 {
        content.extend_from_slice(format!("line {n} {}\r\n", "x".repeat(n % 90)).as_bytes());
    }
    content.extend_from_slice(b"\n\xff\xfe not text\n");
    file.write_all(&content).unwrap();

    let path = file.path().to_str().unwrap();
    let produced =
        run(&fake, &["produce", "t", "--format", "raw", "--file", path, "--batch-bytes", "20000"], None);
    assert_ok(&produced);
    assert!(text(&produced.stdout).starts_with("Appended 30002 record(s)\ntime: "), "{produced:?}");
    assert!(fake.state.lock().unwrap().seen.len() > 50, "many requests");

    let consumed = run(&fake, &["consume", "t"], None);
    assert_ok(&consumed);
    assert!(consumed.stdout == content, "the output differs from the input");
    let note = "note: record 1 has a carriage return at its end; for an exact copy, use --format json\n";
    assert_eq!(text(&consumed.stderr), note);
}

#[test]
fn standard_input_is_read_when_it_is_not_a_terminal() {
    let fake = FakeBroker::start().topic("events");
    assert_ok(&run(&fake, &["produce"], Some(b"a\nb")));
    assert_eq!(fake.values("events"), ["a", "b"]);
    assert_ok(&run(&fake, &["produce", "events", "--file", "-"], Some(b"c\n")));
    assert_eq!(fake.values("events"), ["a", "b", "c"]);
}

#[test]
fn sample_flag_generates_records() {
    let fake = FakeBroker::start().topic("t");
    let output = run(&fake, &["produce", "t", "--sample", "3", "--key", "k"], Some(b"ignored\n"));
    assert_ok(&output);
    assert!(text(&output.stdout).starts_with("Appended 3 record(s)"), "{output:?}");
    assert!(fake.values("t")[2].starts_with(br#"{"id":3,"message":"record #3","timestamp":""#));
}

#[test]
fn json_round_trips_unchanged() {
    let fake = FakeBroker::start().topic("t");
    let lines = concat!(
        r#"{"key":"k","value":"v","timestamp":5,"headers":[["a","b"]]}"#,
        "\n",
        r#"{"value_base64":"AP8=","timestamp":6}"#,
        "\n"
    );
    assert_ok(&run(&fake, &["produce", "t", "--format", "json"], Some(lines.as_bytes())));
    let output = run(&fake, &["consume", "t", "--json"], None);
    assert_ok(&output);
    assert_eq!(text(&output.stdout), lines);
}

#[test]
fn full_format_shows_numbers_and_keys() {
    let fake = FakeBroker::start().topic("t");
    assert_ok(&run(&fake, &["produce", "t", "--format", "kv"], Some(b"k\tv\n")));
    assert_ok(&run(&fake, &["produce", "t"], Some(b"w\n")));
    let output = run(&fake, &["consume", "t", "--format", "full"], None);
    assert_ok(&output);
    let stdout = text(&output.stdout);
    assert!(stdout.ends_with("[1] key=k  v\n[2] key=(no key)  w\nDone. consumed=2\n"), "{stdout}");
}

#[test]
fn group_resumes_from_committed_position() {
    let fake = FakeBroker::start().topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some(b"a\nb\nc\n")));
    let first = run(&fake, &["consume", "t", "--group", "g", "--limit", "2"], None);
    assert_eq!(text(&first.stdout), "a\nb\n");
    let second = run(&fake, &["consume", "t", "--group", "g"], None);
    assert_eq!(text(&second.stdout), "c\n");
    let third = run(&fake, &["consume", "t", "--group", "g"], None);
    assert_ok(&third);
    assert_eq!(text(&third.stdout), "");
    let again = run(&fake, &["consume", "t", "--from-beginning"], None);
    assert_eq!(text(&again.stdout), "a\nb\nc\n");
}

#[test]
fn a_member_commits_and_leaves() {
    let fake = FakeBroker::start().topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some(b"a\nb\nc\n")));
    let output = run(&fake, &["consume", "t", "--group", "g", "--member", "m", "--max", "2"], None);
    assert_ok(&output);
    assert_eq!(text(&output.stdout), "a\nb\nc\n");
    assert_eq!(fake.with(|state| state.positions.get(&("t".into(), "g".into())).copied()), Some(3));
    fake.wait_until(|state| !state.departed_members.is_empty());
}

#[test]
fn transient_errors_are_retried() {
    let mut refusal = Some(Reason::Unavailable);
    let fake = FakeBroker::scripted(move |request| {
        refusal
            .take_if(|_| request.api_key() == ApiKey::FetchCompressed)
            .map_or(ScriptAction::Serve, ScriptAction::Refuse)
    })
    .topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some(b"a\n")));
    let output = run(&fake, &["consume", "t"], None);
    assert_ok(&output);
    assert_eq!(text(&output.stdout), "a\n");
    assert!(text(&output.stderr).contains("reconnecting"), "{output:?}");
}

#[test]
fn a_closed_pipe_ends_quietly_and_commits_nothing_unread() {
    let fake = FakeBroker::start().topic("t");
    let lines: String = (0..200_000).map(|n| format!("{n}\n")).collect();
    assert_ok(&run(&fake, &["produce", "t"], Some(lines.as_bytes())));
    let mut child = malachi(&fake, &["consume", "t", "--group", "g"]).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_ok(&output);
    assert!(!text(&output.stderr).contains("pipe"), "{output:?}");
    assert!(fake.state.lock().unwrap().positions.is_empty());
}

#[test]
fn partial_failure_reports_acknowledged_records() {
    let mut produces = 0;
    let fake = FakeBroker::scripted(move |request| {
        if let Request::ProduceIdempotent(_) = request {
            produces += 1;
            if produces == 3 {
                return ScriptAction::Refuse(Reason::OutOfWindow);
            }
        }
        ScriptAction::Serve
    })
    .topic("t");
    let lines = "a line of some length\n".repeat(100);
    let args = ["produce", "t", "--batch-bytes", "400", "--in-flight", "1"];
    let output = run(&fake, &args, Some(lines.as_bytes()));
    assert_eq!(output.status.code(), Some(1));
    let stored = fake.values("t").len();
    assert!(stored > 0);
    let stderr = text(&output.stderr);
    assert!(stderr.contains("Error: out_of_window: "), "{stderr}");
    let expected = format!("{stored} record(s) acknowledged (including the first {stored} of the input)");
    assert!(stderr.contains(&expected), "{stderr}");
}

#[test]
fn invalid_input_reports_its_line_number() {
    let fake = FakeBroker::start().topic("t");
    let output = run(&fake, &["produce", "t", "--format", "kv"], Some(b"k\tv\nno tab\n"));
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).starts_with("Error: invalid_input: line 2: no TAB"), "{output:?}");
    assert_eq!(fake.values("t"), ["v"], "the lines before it are stored");
}

#[test]
fn errors_show_the_broker_error_code() {
    let fake = FakeBroker::start();
    let missing = run(&fake, &["produce", "nowhere"], Some(b"a\n"));
    assert_eq!(missing.status.code(), Some(1));
    assert!(text(&missing.stderr).starts_with("Error: no_such_topic: "), "{missing:?}");

    assert_ok(&run(&fake, &["topic", "create", "t"], None));
    let duplicate = run(&fake, &["topic", "create", "t"], None);
    assert_eq!(duplicate.status.code(), Some(1));
    assert!(text(&duplicate.stderr).starts_with("Error: already_exists: "), "{duplicate:?}");
    let lenient = run(&fake, &["topic", "create", "t", "--if-not-exists", "--json"], None);
    assert_ok(&lenient);
    assert_eq!(text(&lenient.stdout), "{\"created\":false,\"topic\":\"t\"}\n");

    let created = run(&fake, &["produce", "t", "--create"], Some(b"a\n"));
    assert_eq!(created.status.code(), Some(1));
    assert!(fake.values("t").is_empty(), "nothing is sent if the topic already exists");
}

#[test]
fn consumer_is_warned_about_a_missing_topic() {
    let fake = FakeBroker::start().topic("empty");
    for args in [vec!["consume", "nowhere"], vec!["consume", "nowhere", "--group", "g"]] {
        let missing = run(&fake, &args, None);
        assert_eq!(missing.status.code(), Some(1));
        assert!(text(&missing.stderr).starts_with("Error: no_such_topic"), "{missing:?}");
    }
    let mut subscriber = malachi(&fake, &["subscribe", "nowhere"]).spawn().unwrap();
    let mut note = String::new();
    BufReader::new(subscriber.stderr.take().unwrap()).read_line(&mut note).unwrap();
    subscriber.kill().unwrap();
    subscriber.wait().unwrap();
    assert!(note.contains("topic nowhere: ") && note.contains("does not exist"), "{note}");
    // An existing empty topic produces no note.
    let empty = run(&fake, &["consume", "empty"], None);
    assert_ok(&empty);
    assert_eq!(text(&empty.stderr), "");
}

#[test]
fn connect_failure_shows_the_address() {
    let fake = FakeBroker::start();
    let mut command = malachi(&fake, &["consume"]);
    let output = command.env("MALACHI_PORT", CLOSED_PORT.to_string()).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let stderr = text(&output.stderr);
    assert!(stderr.starts_with("Error: connect_failed: ") && stderr.contains("refused"), "{stderr}");
    assert!(stderr.contains(&format!("Is the server running at 127.0.0.1:{CLOSED_PORT}?")), "{stderr}");
}

#[test]
fn usage_errors_exit_with_1_and_help_with_0() {
    let fake = FakeBroker::start();
    assert_eq!(run(&fake, &["produce", "--nonsense"], None).status.code(), Some(1));
    assert_eq!(run(&fake, &["consume", "--member", "m"], None).status.code(), Some(1));
    assert_eq!(run(&fake, &[], None).status.code(), Some(1));
    assert_ok(&run(&fake, &["--help"], None));
    assert_ok(&run(&fake, &["consume", "--help"], None));
    assert_ok(&run(&fake, &["--version"], None));
}

#[test]
fn a_password_can_come_from_standard_input() {
    let fake = FakeBroker::start().topic("t");
    let right = run(&fake, &["produce", "t", "--sample", "1", "--password-stdin"], Some(b"right\n"));
    assert_ok(&right);
    let wrong = run(&fake, &["produce", "t", "--sample", "1", "--password-stdin"], Some(b"wrong\n"));
    assert!(text(&wrong.stderr).starts_with("Error: invalid_credentials: "), "{wrong:?}");
}

#[test]
fn interrupt_stops_follow_gracefully() {
    let fake = FakeBroker::start().topic("t");
    assert_ok(&run(&fake, &["produce", "t"], Some(b"a\n")));
    let mut child = malachi(&fake, &["consume", "t", "--follow", "--group", "g"]).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "a\n");
    interrupt(child);
    let state = fake.state.lock().unwrap();
    assert_eq!(state.positions.get(&("t".into(), "g".into())), Some(&1));
}
