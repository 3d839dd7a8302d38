//! Text files give the same result however an editor has saved them, and printed commands survive a shell.

use std::fs::{self, File};
use std::process::Command;

use serde_json::{Value, json};

use crate::process::Fixture;
use crate::shell::outcome;

/// `text` as Unix tools, Notepad and PowerShell save it.
fn saved(text: &str) -> [Vec<u8>; 4] {
    let windows = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{windows}\r\n");
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into(), windows.into(), marked.into(), utf16]
}

fn feed(fixture: &Fixture, line: &str, input: &[u8]) -> Result<String, String> {
    let path = fixture.dir.path().join("input");
    fs::write(&path, input).unwrap();
    outcome(fixture.cli(line).stdin(File::open(path).unwrap()))
}

#[test]
fn records_and_tombstones() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let json = "{\"key\":\"é\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"\"}\n";
    let inputs = [("-K:", "é:1\nb:\n"), ("--format json", json)];
    let inputs = inputs.iter().flat_map(|(flags, text)| saved(text).map(|input| (flags, input)));
    for (n, (flags, input)) in inputs.enumerate() {
        feed(&fixture, &format!("produce t{n} --create --tombstones {flags}"), &input).unwrap();
        let lines = fixture.run(&format!("consume t{n} --json")).unwrap();
        let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let records = Value::from_iter(records.map(|it| json!([it["key"], it["value"], it["tombstone"]])));
        assert_eq!(records, json!([["é", "1", null], ["b", "", true]]), "{}", input.escape_ascii());
    }
}

#[test]
fn raw_input_stays_exact() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let input = b"\xff\xfea:\xe9\r\n";
    for (topic, flags, printed) in [
        ("raw", "--format raw", &b":\xff\xfea:\xe9\r\n"[..]),
        ("keyed", "--format raw -K:", &input[..]),
        ("whole", "--format whole", &b":\xff\xfea:\xe9\r\n\n"[..]),
    ] {
        feed(&fixture, &format!("produce {topic} --create {flags}"), input).unwrap();
        assert_eq!(fixture.cli(&format!("consume {topic} -K:")).output().unwrap().stdout, printed);
    }
}

#[test]
fn password_and_the_list_that_follows_it() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    for input in saved("admin123\n[]\n") {
        let printed = feed(&fixture, "user import - --user admin --password-stdin", &input);
        assert_eq!(printed.unwrap(), "imported 0, skipped 0\n");
    }
}

#[test]
fn configuration_and_certificates_in_a_directory_with_an_awkward_name() {
    let fixture = Fixture::new();
    let dir = fixture.dir.path().join("Ann's $HOME");
    let printed = outcome(fixture.command(&["cert", "init", "n1=127.0.0.1", "--dir"]).arg(&dir)).unwrap();
    let script = format!("{printed}\ncat \"$MALACHI_TLS_CERTFILE\"");
    let certificate = outcome(Command::new("sh").args(["-ec", &script])).unwrap();
    assert_eq!(certificate, fs::read_to_string(dir.join("n1.pem")).unwrap());

    let key = fs::read_to_string(dir.join("n1-key.pem")).unwrap();
    let files = [
        ("n1.pem", saved(&certificate)),
        ("n1-key.pem", saved(&key)),
        ("malachi.toml", saved("enable_tls = true\ntls_certfile = 'n1.pem'\ntls_keyfile = 'n1-key.pem'\n")),
    ];
    for variant in 0..4 {
        files.iter().for_each(|(name, variants)| fs::write(dir.join(name), &variants[variant]).unwrap());
        let mut check = fixture.command(&["config", "check", "--config", "malachi.toml"]);
        outcome(check.current_dir(&dir)).unwrap();
    }
}
