//! What a new user does first, on a real broker: `server --dev`, topic settings, groups and profiles.

use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::http::client::with_console;
use crate::process::{Fixture, wait_for};
use crate::shell::text;

/// Builds a command from a shell-like line, whose leading `NAME=value` words set `MALACHI_NAME`.
fn command(fixture: &Fixture, line: &str) -> Command {
    let words: Vec<&str> = line.split(' ').collect();
    let variables: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
    let mut command = fixture.command(&words[variables.len()..]);
    command.envs(variables.iter().map(|(name, value)| (format!("MALACHI_{name}"), value)));
    command.current_dir(&fixture.dir);
    command
}

/// Returns standard output followed by standard error.
fn run(fixture: &Fixture, line: &str) -> Result<String, String> {
    let output = command(fixture, line).output().unwrap();
    let all = text(&output.stdout) + &text(&output.stderr);
    if output.status.success() { Ok(all) } else { Err(all) }
}

#[track_caller]
fn prints(fixture: &Fixture, line: &str, expected: &str) {
    let output = run(fixture, line).expect(line);
    assert!(output.contains(expected), "{line}: {output}");
}

#[track_caller]
fn fails(fixture: &Fixture, line: &str, expected: &str) {
    let output = run(fixture, line).expect_err(line);
    assert!(output.contains(expected), "{line}: {output}");
}

/// A fixture whose commands find the broker through a profile.
fn with_profile() -> Fixture {
    let fixture = Fixture::new();
    prints(&fixture, &format!("profile create local -b {}", fixture.address()), "it is the current profile");
    fixture
}

struct Running(Child);

impl Running {
    fn spawn(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

#[test]
fn dev_flag_is_offered_and_never_overrides_production() {
    let fixture = &with_profile().with("MALACHI_CONFIG_ENV", "prod");
    fails(fixture, "server", "run `malachi server --dev`");
    fails(fixture, "server --dev", "--dev: contradicts MALACHI_CONFIG_ENV");
    let _broker = Running::spawn(command(fixture, "server --dev").env_remove("MALACHI_CONFIG_ENV"));
    wait_for("a login without credentials", || run(fixture, "topic list").is_ok());
}

#[test]
fn ranges_of_different_widths_get_a_note() {
    let fixture = &with_profile();
    let _broker = fixture.start();
    prints(fixture, "topic create t --ranges 3", "1 of 3 will get 2 times as many keys");
    prints(fixture, "topic alter t --ranges 6 --yes", "8 ranges would be equal");
    for line in
        ["topic alter t --ranges 8 --yes", "topic create u --ranges 4", "topic create v --partitions 3"]
    {
        assert!(!run(fixture, line).unwrap().contains("width"), "{line}");
    }
}

#[test]
fn topics_are_created_and_altered_with_settings() {
    let (fixture, api) = &with_console(with_profile());
    let _broker = fixture.start();
    for (line, error) in [
        ("topic create t --ranges 0", "1 to 16384 ranges"),
        ("topic create t --ranges 5 --keyspace-bits 2", "1 to 4 ranges"),
        ("topic create t --retention 7", "with a unit"),
        ("topic create t --retention 0", "would delete every record"),
        ("topic create t! --retention 1d", "invalid_topic_name"),
        ("USER=producer PASS=producer123 topic create t --ranges 2", "permission_denied"),
    ] {
        fails(fixture, line, error);
    }
    assert_eq!(["topic ls", "policy ls"].map(|line| run(fixture, line).unwrap()), ["", ""]);

    prints(fixture, "topic create orders --ranges 5 --retention 7d", "created");
    let api = api.login("admin", "admin123");
    api.post("/api/v1/topics", json!({ "topic": "web", "ranges": 3, "retention": "1w" })).ok();
    fails(fixture, "topic create orders --retention 1s", "already_exists");
    prints(fixture, "topic create orders --retention 1s --if-not-exists", "keeps its settings");
    fails(fixture, "topic alter orders --ranges 4 --retention 1s --yes", "already has 5 ranges");
    prints(fixture, "topic alter orders --ranges 8 --retention-size 10GB --yes", "altered");
    prints(fixture, "topic describe orders", "retention\t604800000\nretention_size\t10000000000\n");
    prints(fixture, "topic describe web", "retention\t604800000\nretention_size\toff\n");
    let ranges: Vec<Value> = serde_json::from_str(&run(fixture, "range ls orders --json").unwrap()).unwrap();
    assert!(ranges.iter().map(|range| range["key_start"].as_u64().unwrap()).eq((0..65536).step_by(8192)));

    let patch = |body| api.send("PATCH", "/api/v1/topics/web", body);
    assert_eq!(patch(r#"{"retention":"7"}"#).status, 400);
    assert_eq!(patch(r#"{"retention":"default"}"#).ok()["active_ranges"], 3);
    prints(fixture, "topic describe web", "policy\t-\n");
    prints(fixture, "policy define shared --max-age 1h --max-topic-bytes 1KiB", "defined");
    prints(fixture, "topic alter web --retention 2d", "altered");
    prints(fixture, "policy bind web shared", "the policy \"shared\" overrides the topic's own retention");
    fails(fixture, "topic alter web --retention 1d", "policy_violation");
    assert_eq!(patch(r#"{"retention":"off"}"#).status, 409);
    prints(fixture, "topic describe web", "retention\t3600000\nretention_size\t1024\n");

    prints(fixture, "produce orders --sample 10", "10");
    wait_for("the active segments to count", || {
        run(fixture, "topic ls orders").unwrap().split('\t').nth(4).unwrap() != "0"
    });
    for line in ["topic describe ordres", "consume order", "produce oders --sample 1", "group ls Orders"] {
        fails(fixture, line, "Did you mean \"orders\"?");
    }
}

#[test]
fn a_change_that_deletes_records_is_shown_first_and_affects_no_other_topic() {
    let fixture = &with_profile();
    let _broker = fixture.start();
    for topic in ["a", "b"] {
        prints(fixture, &format!("topic create {topic} --ranges 2 --retention 90d --replicas 1"), "created");
        prints(fixture, &format!("produce {topic} --sample 10"), "10");
    }
    assert_eq!(run(fixture, "policy ls").unwrap(), "");
    prints(fixture, "policy define brief --max-age 1s", "defined");
    for line in ["topic alter a --retention 1s", "topic alter a --retention-size 1", "policy bind a brief"] {
        fails(fixture, line, "topic \"a\": 10 records");
    }
    prints(fixture, "topic describe a", "retention\t7776000000\nretention_size\toff\n");
    prints(fixture, "policy define long --max-age 30d", "defined");
    prints(fixture, "topic alter a --retention 30s --yes", "altered");
    prints(fixture, "policy bind a long", "overrides");
    fails(fixture, "topic alter a --retention 1s --replicas default", "policy_violation");
    prints(fixture, "topic alter a --replicas default", "overrides");
    prints(
        fixture,
        "topic describe a",
        "retention_from\tpolicy \"long\"\nretention_size_from\tdefault\nreplicas_from\tdefault",
    );
    for line in ["policy define long --max-age 1s", "policy define long", "policy unbind a"] {
        fails(fixture, line, "topic \"a\": 10 records");
    }
    prints(fixture, "policy unbind a --yes", "topic \"a\": 10 records");
    prints(fixture, "policy unbind a", "its own settings");
    prints(fixture, "explain range a 1", "retention 30 s (topic)");
    prints(fixture, "policy get b", "retention.max_age_ms\t7776000000\ttopic");
}

#[test]
fn idle_members_of_a_fixed_topic_need_more_partitions() {
    let fixture = &with_profile();
    let _broker = fixture.start();
    run(fixture, "topic create f --partitions 1").unwrap();
    let _members = [(); 2].map(|()| Running::spawn(&mut command(fixture, "consume f -g g --follow")));
    let advice = "topic alter f --partitions 2";
    wait_for("the advice", || run(fixture, "group describe f g").is_ok_and(|group| group.contains(advice)));
    run(fixture, &format!("{advice} --yes")).unwrap();
}

#[test]
fn groups_are_listed_together_and_get_a_range_for_each_member() {
    let fixture = &with_profile();
    let _broker = fixture.start();
    prints(fixture, "produce a --create --sample 3", "3");
    prints(fixture, "produce b --create --sample 2", "2");
    prints(fixture, "group create a billing --to-end", "lag 0");
    prints(fixture, "group create b audit", "lag 2");
    for line in
        ["describe a biling", "reset a biling --to-end", "rm a biling", "create a x --to-group biling"]
    {
        fails(
            fixture,
            &format!("group {line}"),
            r#"no such group "biling" on topic "a". Did you mean "billing"?"#,
        );
    }
    prints(fixture, "group list", "audit\tb\t0\t2\t");
    prints(fixture, "group list", "\nbilling\ta\t0\t0\t-\tcaught_up\n");
    fails(fixture, "group reset a billing --yes", "required");
    fails(fixture, "group reset a billing --to-time 1700000000 --yes", "ambiguous");
    prints(fixture, "group reset a billing --to-time 1h --yes", "lag 0 before, 3 after");

    let _members = [(); 3].map(|()| Running::spawn(&mut command(fixture, "consume a -g billing --follow")));
    let describe = || run(fixture, "group describe a billing").unwrap();
    wait_for("the notice", || {
        describe().contains("2 idle; to give each a range, run `malachi group split a billing`")
    });
    prints(fixture, "group split a billing --yes", "3 range(s) for 3 member(s)");
    wait_for("one range each", || {
        let group = describe();
        let mut ids: Vec<_> = group.lines().filter_map(|line| line.split('\t').nth(3)).collect();
        ids.sort_unstable();
        ids == ["2", "3", "4"] && !group.contains("idle")
    });
}

#[test]
fn a_profile_carries_brokers_tls_and_login_to_every_command() {
    let mut fixture = Fixture::new()
        .with("MALACHI_ENABLE_TLS", "true")
        .with("MALACHI_TLS_VERIFY", "verify_peer")
        .with("MALACHI_MTLS_AUTH", "true");
    for (name, file) in [("CACERT", "ca.pem"), ("CERT", "n1.pem"), ("KEY", "n1-key.pem")] {
        let path = fixture.dir.path().join(file).display().to_string();
        fixture.env.push((format!("MALACHI_TLS_{name}FILE"), path));
    }
    let fixture = &fixture;
    run(fixture, "cert init --dir . n1=127.0.0.1").unwrap();
    run(fixture, "cert client --dir . consumer").unwrap();
    let _broker = fixture.start();
    let target = format!("-b 127.0.0.1:1,{} --ca ca.pem", fixture.address());
    prints(fixture, &format!("PASS=admin123 profile create prod {target} --user admin"), "current");
    prints(
        fixture,
        &format!("profile create reader {target} --cert consumer.pem --cert-key consumer-key.pem"),
        "select it",
    );

    for line in [
        "produce t --create --sample 1",
        "consume t",
        "backup create saved",
        "loadtest --duration 1s --connections 1 --rate 5",
    ] {
        run(fixture, line).expect(line);
    }
    fails(fixture, "doctor", "development mode");
    assert!(command(fixture, "topic ls").current_dir("/").output().unwrap().status.success());
    run(fixture, "acl grant CN=consumer consume t").unwrap();
    prints(fixture, "topic ls --profile reader", "t\tactive");
    fails(fixture, "PROFILE=reader user ls", "permission_denied");
}

#[test]
fn flags_override_variables_and_variables_the_profile() {
    let fixture = &Fixture::new();
    prints(fixture, "PASS=s3cret profile create prod -b 127.0.0.1:1,127.0.0.1:2 --user ann", "saved");
    prints(fixture, "TOKEN=s3cret profile create sso -b 127.0.0.1:3", "saved");
    for (line, destination) in [
        ("ring", r#"127.0.0.1:1,127.0.0.1:2 (as user "ann", profile "prod")"#),
        ("PORT=4 USER=bob ring", r#"127.0.0.1:4 (as user "bob", profile "prod")"#),
        ("PORT=4 TOKEN=t ring --port 5 --user cy", r#"127.0.0.1:5 (as user "cy", profile "prod")"#),
        ("PORT=4 USER=bob ring --profile sso", r#"127.0.0.1:3 (as user "<token>", profile "sso")"#),
        ("ring --profile sso --user bob", r#"127.0.0.1:3 (as user "bob", profile "sso")"#),
        ("ring -b 127.0.0.2:1", r#"127.0.0.2:1 (as user "admin")"#),
        ("ring -b 127.0.0.1:1 --profile none", r#"127.0.0.1:1 (as user "admin")"#),
    ] {
        fails(fixture, line, &format!("Broker:    {destination}\n"));
    }
    fails(fixture, "ring --profile prd", "Did you mean \"prod\"?");
    fails(fixture, "profile create prod", "exists");
    fails(fixture, "profile set prod --ca missing.pem", "tls_config");
    for line in ["profile show", "profile show sso", "profile ls --json"] {
        assert!(!run(fixture, line).unwrap().contains("s3cret"), "{line}");
    }

    let path = fixture.dir.path().join("malachi/profiles.toml");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let set_mode = |mode| std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
    set_mode(0o644);
    fails(fixture, "ring", "chmod 600");
    set_mode(0o600);
    prints(fixture, "profile set prod --user bob", "saved");
    prints(fixture, "profile use sso", "sso");
    prints(fixture, "profile rm sso --yes", "deleted");
    fails(fixture, "profile show", "no current profile");
    assert!(!std::fs::read_to_string(&path).unwrap().contains("s3cret"), "bob inherits no password");
}
