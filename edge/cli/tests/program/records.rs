//! Tests `produce`, `consume` and `subscribe` against a real broker: terminals, signals, formats and selections.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Output, Stdio};
use std::time::UNIX_EPOCH;

use crate::process::consume::without_ids;
use crate::process::{Broker, Fixture, wait_for};
use crate::shell::{assert_ok, text};

/// A broker with the topic `t`.
struct Shell {
    _broker: Broker,
    fixture: Fixture,
}

impl Shell {
    fn start(fixture: Fixture) -> Self {
        let shell = Self { _broker: fixture.start(), fixture };
        shell.ok("topic create t");
        shell
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.fixture.command(&line.split_whitespace().collect::<Vec<_>>());
        command.args(["--port", &self.fixture.port.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn spawn(&self, line: &str) -> Running {
        Running(self.command(line).spawn().unwrap())
    }

    fn run(&self, line: &str, input: &str) -> Output {
        let mut child = self.command(line).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    }

    #[track_caller]
    fn feed(&self, line: &str, input: &str) -> String {
        let output = self.run(line, input);
        assert_ok(&output);
        text(&output.stdout)
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.feed(line, "")
    }

    /// The values that `consume t` prints with these flags, separated by spaces.
    #[track_caller]
    fn values(&self, flags: &str) -> String {
        self.ok(&format!("consume t {flags}")).lines().collect::<Vec<_>>().join(" ")
    }

    /// The number of records that the broker has sent to consumers.
    fn consumed(&self) -> u64 {
        let page = self.fixture.http("/metrics").unwrap();
        let count = page.lines().find_map(|line| line.strip_prefix("malachi_records_consumed_total "));
        count.unwrap().parse().unwrap()
    }
}

/// A command that does not outlive a failed test.
struct Running(Child);

impl Running {
    #[track_caller]
    fn expect_output(&mut self, expected: &str) {
        let mut found = vec![0; expected.len()];
        self.0.stdout.as_mut().unwrap().read_exact(&mut found).unwrap();
        assert_eq!(text(&found), expected);
    }

    #[track_caller]
    fn exit_code(&mut self) -> Option<i32> {
        wait_for("the command to exit", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// A time after every earlier append, and no later than the next.
fn boundary() -> u128 {
    let now = || UNIX_EPOCH.elapsed().unwrap().as_millis();
    let time = now() + 2;
    wait_for("the clock", || now() > time + 1);
    time
}

fn numbers(range: std::ops::Range<u32>) -> String {
    range.map(|n| format!("{n}\n")).collect()
}

#[test]
fn a_terminal_is_read_line_by_line() {
    let shell = Shell::start(Fixture::new());
    let (mut keyboard, terminal) = crate::process::terminal::open();
    let terminal = || terminal.try_clone().unwrap();
    let mut producer =
        Running(shell.command("produce t").stdin(terminal()).stderr(terminal()).spawn().unwrap());
    let prompt = BufReader::new(&keyboard).lines().next().unwrap().unwrap();
    assert!(prompt.contains("Ctrl-D"), "{prompt}");
    keyboard.write_all(b"one\n").unwrap();
    wait_for("the typed line", || shell.values("") == "one");
    keyboard.write_all(b"two\n\x04").unwrap();
    assert_eq!((producer.exit_code(), shell.values("")), (Some(0), "one two".to_owned()));
}

#[test]
fn a_signal_flushes_every_complete_line() {
    let shell = Shell::start(Fixture::new());
    for signal in ["INT", "TERM"] {
        shell.ok(&format!("topic create {signal}"));
        let stored = || shell.ok(&format!("consume {signal}"));
        let mut producer = shell.spawn(&format!("produce {signal}"));
        let mut input = producer.0.stdin.take().unwrap();
        input.write_all(b"0\n").unwrap();
        wait_for("the first line", || stored() == "0\n");
        input.write_all((numbers(1..20_000) + "cut sho").as_bytes()).unwrap();
        let pid = producer.0.id().to_string();
        assert!(Command::new("kill").args(["-s", signal, &pid]).status().unwrap().success());
        assert_eq!(producer.exit_code(), Some(0));
        assert!(stored() == numbers(0..20_000), "{signal}");
    }
}

#[test]
fn a_binary_file_is_sent_whole_or_cut_with_a_warning() {
    let shell = Shell::start(Fixture::new());
    // More than a pipe holds, so the write returns only once the command is reading.
    let content = "\0binary\n".repeat(40_000);
    let mut producer = shell.spawn("produce t --format whole");
    let mut input = producer.0.stdin.take().unwrap();
    input.write_all(content.as_bytes()).unwrap();
    assert!(Command::new("kill").arg(producer.0.id().to_string()).status().unwrap().success());
    assert_eq!((producer.exit_code(), shell.values("").len()), (Some(1), 0), "a part is never stored");

    let path = shell.fixture.dir.path().join("file");
    std::fs::write(&path, &content).unwrap();
    shell.ok(&format!("produce t --format whole -k name --file {}", path.display()));
    let record = views::record::parse(shell.ok("consume t --json").as_bytes(), 0).unwrap();
    assert!(record.value == content && record.key.unwrap() == "name");

    let warns = |line, input| text(&shell.run(line, input).stderr).contains("--format whole");
    assert!(warns("produce t", "\n\x03abc"));
    assert!(
        text(&shell.run("produce t -K: -Z", "k: \n").stderr).contains("line 1 has only spaces as its value")
    );
    assert!(!warns("produce t --format raw", "\0\n") && !warns("produce t", "é\n"));
}

#[test]
fn a_refusal_is_reported_while_the_input_is_idle() {
    let shell = Shell::start(Fixture::new());
    let mut producer = shell.spawn("produce nowhere");
    producer.0.stdin.as_mut().unwrap().write_all(b"a\n").unwrap();
    assert_eq!(producer.exit_code(), Some(1));
}

#[test]
fn keys_headers_and_binary_data_round_trip() {
    let shell = Shell::start(Fixture::new());
    let object = r#"{"user":{"id":12345678901234567890123}, "price":1.10}"#;
    shell.feed("produce t --key-field user.id -H a=b:c -H a:d=e", object);
    shell.feed("produce t --format json", &format!("{{\"key\":\"u1\",\"value\":{object}}}\n\n"));
    shell.feed("produce t -K ::", "a:b::c::d");
    assert_eq!(shell.values("-K |"), format!("12345678901234567890123|{object} u1|{object} a:b|c::d"));
    assert!(shell.values("--json -n 1").ends_with(r#""headers":[["a","b:c"],["a","d=e"]]}"#));
    let refused = shell.run("produce t --key-field id", object);
    assert!(text(&refused.stderr).contains("line 1: the value is not a JSON object with"), "{refused:?}");

    let awkward = r#"{"key_base64":"/w==","value_base64":"AAr/","timestamp":1,"headers_base64":[["/w==",""]]}
{"key":"","value":"","timestamp":2}
{"value":"{\n}","timestamp":3}
"#;
    shell.feed("produce t --format json", awkward);
    let original = without_ids(&shell.ok("consume t --json"));
    assert!(original.ends_with(awkward), "{original}");
    for format in ["json", "json-nested"] {
        shell.ok(&format!("topic create {format}"));
        let lines = shell.ok(&format!("consume t --format {format}"));
        shell.feed(&format!("produce {format} --format {format}"), &lines);
        assert_eq!(without_ids(&shell.ok(&format!("consume {format} --json"))), original);
    }
    assert!(text(&shell.run("consume t", "").stderr).contains("record 4 has a newline"));
}

#[test]
fn a_json_copy_keeps_partitions_only_if_the_topics_have_equally_many() {
    let shell = Shell::start(Fixture::new());
    for (topic, count) in [("source", 3), ("equal", 3), ("wider", 5), ("hashed", 5)] {
        shell.ok(&format!("topic create {topic} --partitions {count}"));
    }
    // No hash puts one key into every partition.
    for partition in [2, 0, 1, 2] {
        let lines = format!(
            r#"{{"key":"k","value":"{partition}","timestamp":1,"headers":[["a",null],["a",""],["a","1"]]}}
            {{"value":"keyless","timestamp":2,"headers_base64":[["YQ==","/w=="],["Yg==",null]]}}
            {{"key":"k","timestamp":3,"headers":{{"a":null}},"tombstone":true}}"#
        );
        shell.feed(&format!("produce source --format json --partition {partition}"), &lines);
    }
    let content = |topic: &str| {
        let lines = without_ids(&shell.ok(&format!("consume {topic} --json")));
        let mut lines = Vec::from_iter(lines.lines().map(str::to_owned));
        lines.sort();
        lines
    };
    let source = shell.ok("consume source --json");
    assert!(source.contains(r#"[["a",null],["a",""],["a","1"]]"#) && source.contains(r#"["Yg==",null]"#));
    shell.feed("produce equal --format json --batch-bytes 400", &source);
    assert_eq!(content("equal"), content("source"));

    let keyed = shell.ok("consume source --json --key k");
    let notes = text(&shell.run("produce wider --format json", &keyed).stderr);
    assert!(notes.contains("the topic has 5 partitions and the input has 3"), "{notes}");
    shell.feed("produce hashed -k k", "v");
    let home = content("hashed")[0].split(',').next().unwrap().to_owned();
    assert_eq!(content("wider").iter().filter(|line| line.starts_with(&home)).count(), 8);
}

#[test]
fn no_format_lets_a_record_control_a_terminal() {
    let shell = Shell::start(Fixture::new());
    let hostile = "\x1b]0;x\x07\u{9b}2J\u{202e}\x7f";
    shell.feed(
        &format!("produce t -K: -H {hostile}={hostile}"),
        &format!("{hostile}:[\"\u{9b}\"]\nk:{hostile}"),
    );
    let show =
        |format: &str| crate::process::terminal::show(shell.command(&format!("consume t --format {format}")));
    for format in ["value", "kv", "full", "json", "json-nested"] {
        let shown = show(format);
        assert!(
            shown.contains("2J") && shown.chars().all(|c| c.is_ascii_graphic() || " \t\n".contains(c)),
            "{shown:?}"
        );
    }
    let shown = show("json");
    assert_eq!(views::record::parse(shown.lines().last().unwrap().as_bytes(), 0).unwrap().value, hostile);
    assert!(shell.ok("consume t").ends_with(&format!("{hostile}\n")), "a pipe gets every byte");
}

#[test]
fn selections_span_splits_and_merges() {
    let shell = Shell::start(Fixture::new());
    assert_eq!(shell.values("--last 3"), "");
    let mut times = Vec::new();
    for change in ["split t 0 --yes", "split t 1", "merge t 3 4", "split t 2"] {
        for _ in 0..4 {
            let n = times.len();
            times.push(boundary());
            shell.feed(&format!("produce t -k k{}", n % 5), &n.to_string());
        }
        shell.ok(&format!("range {change}"));
    }
    for last in [0, 1, 6, 13, 99] {
        assert_eq!(shell.ok(&format!("consume t --last {last}")), numbers(16_u32.saturating_sub(last)..16));
    }
    assert_eq!(shell.values("--key k0"), "0 5 10 15");
    assert_eq!(shell.values("--key k1 --last 2"), "6 11");
    assert_eq!(shell.values("--key k"), "");
    assert_eq!(shell.values(&format!("--since {} --until {}", times[3], times[9])), "3 4 5 6 7 8");
    assert_eq!(shell.values(&format!("--last 3 --until {} --follow", times[9])), "6 7 8");
    assert_eq!(shell.values(&format!("--last 9 --since {}", times[14])), "14 15");
    assert_eq!(shell.values("--since 1h -n 3"), "0 1 2");
    assert_eq!(shell.values("--until 2020-01-01T00:00:00Z"), "");

    let mut followers = ["", "--key k0"].map(|key| shell.spawn(&format!("consume t --last 1 -f -n 2 {key}")));
    followers.iter_mut().for_each(|follower| follower.expect_output("15\n"));
    shell.ok("range merge t 6 7");
    shell.ok("range split t 5");
    shell.feed("produce t -k k0", "16");
    for mut follower in followers {
        assert_eq!(follower.exit_code(), Some(0));
        follower.expect_output("16\n");
    }
    assert_eq!(shell.values(&format!("--last 1 --follow --until {}", boundary() + 300)), "16");
}

#[test]
fn selections_read_only_a_part_of_the_topic() {
    let shell = Shell::start(Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false"));
    (0..3).for_each(|range| drop(shell.ok(&format!("range split t {range} --yes"))));
    shell.ok("produce t --sample 8000 -z lz4");
    boundary();
    shell.feed("produce t -k k -z zstd", &numbers(0..100));
    assert_eq!(shell.ok("consume t --last 30"), numbers(70..100));
    assert!(shell.consumed() < 500);
    assert!(shell.values("--key key-77").starts_with(r#"{"id":77,"#));
    wait_for("one range of four to be counted", || (1500..3000).contains(&shell.consumed()));
}

#[test]
fn last_handles_records_that_outgrow_a_response() {
    let shell = Shell::start(Fixture::new());
    let large: String = (0..8).map(|n| n.to_string().repeat(900_000) + "\n").collect();
    let input = large + "small\n";
    shell.feed("produce t", &input);
    assert!(shell.ok("consume t --last 8") == input[900_001..]);
}

#[test]
fn only_printed_records_are_committed_and_only_to_a_named_group() {
    let shell = Shell::start(Fixture::new());
    shell.feed("produce t", &numbers(0..10));
    let mut subscriber = shell.spawn("subscribe t");
    subscriber.expect_output(&numbers(0..10));
    drop(subscriber.0.stdout.take());
    assert_eq!(subscriber.exit_code(), Some(0), "a closed pipe is noticed without another record");
    assert_eq!(shell.ok("group list t --json"), "[]\n");

    assert_eq!(shell.ok("subscribe t -g g -n 3"), numbers(0..3));
    assert_eq!(shell.values("-g g -n 3 --batch-records 2"), "3 4 5");
    let full_disk = File::options().write(true).open("/dev/full").unwrap();
    assert!(!shell.command("consume t -g g").stdout(full_disk).output().unwrap().status.success());
    assert_eq!(shell.values("-g g"), "6 7 8 9");

    assert_eq!(shell.values("-g new --from-end"), "");
    shell.feed("produce t", "10");
    assert_eq!(shell.values("-g new --from-end"), "10", "only a new group starts at the end");
}

#[test]
fn contradictory_arguments_are_refused() {
    let shell = Shell::start(Fixture::new());
    for (line, advice) in [
        ("produce t 10", "--sample N"),
        ("produce t -H novalue", "NAME=VALUE"),
        ("produce t --sample 1 --format kv", "cannot be used"),
        ("consume t -g g --last 1", "group reset"),
        ("consume t --since 1m --until 2m", "later than"),
        ("consume t -K : --format full", "--format kv"),
        ("consume nowhere --last 1", "no_such_topic"),
    ] {
        let output = shell.run(line, "");
        assert!(!output.status.success() && text(&output.stderr).contains(advice), "{line}: {output:?}");
    }
    assert_eq!(shell.values(""), "");
}
