//! `malachi health` and `malachi doctor`.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::http::client::with_console;
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes};
use crate::process::{Fixture, wait_for, wait_until};
use crate::shell::text;

/// Returns the exit status and all output.
fn run(fixture: &Fixture, arguments: &str) -> (i32, String) {
    let output = fixture.cli(arguments).output().unwrap();
    (output.status.code().unwrap(), text(&output.stdout) + &text(&output.stderr))
}

/// Repeats a command until it exits with `status` and prints all of `parts`. Runs of spaces count as one.
#[track_caller]
pub(crate) fn expect(fixture: &Fixture, arguments: &str, status: i32, parts: &[&str]) -> String {
    let mut last = (0, String::new());
    let is_met = wait_until(|| {
        last = run(fixture, arguments);
        let words = last.1.split_whitespace().collect::<Vec<_>>().join(" ");
        last.0 == status && parts.iter().all(|part| words.contains(part))
    });
    assert!(is_met, "{arguments} exited with {}:\n{}", last.0, last.1);
    last.1
}

/// Creates a certificate for 127.0.0.1, and sets it for the listener whose variables start with `prefix`.
fn with_certificate(fixture: Fixture, prefix: &str) -> Fixture {
    expect(&fixture, "cert init --dir certs a=127.0.0.1", 0, &[]);
    let dir = fixture.dir.path().join("certs").display().to_string();
    fixture
        .with(&format!("{prefix}_CERTFILE"), &format!("{dir}/a.pem"))
        .with(&format!("{prefix}_KEYFILE"), &format!("{dir}/a-key.pem"))
}

#[test]
fn health_follows_the_bind_address_tls_and_proxy_settings() {
    let fixture = with_certificate(Fixture::new(), "MALACHI_HTTP_TLS")
        .with("MALACHI_DASHBOARD_BIND_ADDRESS", "127.0.0.2")
        .with("MALACHI_HTTP_PROXY_PROTOCOL_RANGES", "127.0.0.0/8");
    expect(&fixture, "health", 1, &["not ready: no answer from 127.0.0.2:"]);
    let broker = fixture.spawn();
    assert_eq!(expect(&fixture, "health", 0, &[]), "ready\n");
    expect(&fixture, "health --config absent.toml", 1, &["absent.toml: cannot be read"]);
    let fixture = fixture.with("MALACHI_SEGMENT_MAX_BYTES", "a typo made since the start");
    expect(&fixture, "health --live", 0, &["live"]);
    broker.signal("-STOP");
    expect(&fixture, "health --live --timeout 100ms", 1, &["not live", "timed out"]);
    broker.kill();
}

#[test]
fn node_that_waits_for_its_cluster_is_live_but_not_ready() {
    let [_, Node { fixture, .. }, _] = three_nodes();
    let mut broker = fixture.spawn();
    broker.allow_log(" WARN ");
    expect(&fixture, "health --live", 0, &[]);
    expect(&fixture, "health", 1, &["not ready: starting: "]);
}

#[test]
fn doctor_checks_every_node_and_passes_none_that_is_down() {
    let [a, b, c] = three_nodes();
    let fixture = c.fixture.with("MALACHI_ACL_STRICT", "true");
    let nodes = [a, b, Node { fixture: fixture.with("MALACHI_CONNECTION_LIMIT_ENABLED", "false"), ..c }];
    let mut brokers = start_cluster(&nodes);
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log(" WARN "));
    let fixture = &nodes[0].fixture;
    for topic in ["orders", "scratch"] {
        create_topic(&nodes[0], topic, &runtime());
    }
    expect(fixture, "policy define cheap --replication-factor 1 --max-age-ms 60000", 0, &[]);
    expect(fixture, "policy bind scratch cheap --yes", 0, &[]);
    let findings = [
        "FAIL mode development",
        "FAIL passwords public development password, which production refuses: admin, app, consumer, producer",
        "FAIL tls traffic between nodes",
        "FAIL acls the produce",
        "FAIL replication topics with one replica, which is unavailable while its node is down: scratch Fix:",
        "FAIL retention topics that grow until the disk is full: orders Fix:",
        "FAIL limits [c] the connection limits are off",
        "FAIL settings [c] MALACHI_ACL_STRICT is true, but the cluster's value applies: false",
        "pass clock within",
        "log volume: median",
        " 0 unknown",
    ];
    expect(fixture, "doctor", 2, &findings);
    assert!(brokers[2].as_ref().unwrap().output().contains("using the cluster's value of a setting"));
    for command in ["explain node c", "explain node c --json"] {
        let explanation = expect(fixture, command, 0, &[]);
        assert!(!explanation.contains("checkup") && !explanation.contains("join_settings"), "{explanation}");
    }

    brokers[2].take().unwrap().kill();
    let command = "doctor --json --skip cluster,mode,passwords,tls,acls,replication,retention,disk,fsync";
    let report: Value = serde_json::from_str(&expect(fixture, command, 3, &["did not answer"])).unwrap();
    let is_of_c = |finding: &&Value| finding["nodes"].as_array().unwrap().contains(&"c".into());
    let of_c = report["findings"].as_array().unwrap().iter().filter(is_of_c);
    assert_eq!(of_c.map(|finding| finding["status"].as_str().unwrap()).collect::<Vec<_>>(), ["unknown"; 3]);
}

#[test]
fn doctor_suggests_a_reshard_after_which_every_node_leads_a_vnode() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    for broker in brokers.iter_mut().flatten() {
        broker.allow_log(" WARN ");
    }
    let fixture = &nodes[0].fixture;
    expect(fixture, "doctor", 2, &["WARN vnodes only 1 of 3 nodes", "`malachi cluster reshard --to 3`"]);
    expect(fixture, "cluster reshard --to 3", 0, &[]);
    expect(fixture, "doctor", 2, &["pass vnodes 3 vnode(s) for 3 active node(s)"]);
    let runtime = runtime();
    wait_for("three different leaders", || {
        let ring = runtime.block_on(async { nodes[0].admin().await.ring().await.unwrap() });
        let leaders: BTreeSet<_> = ring.vnodes.iter().filter_map(|vnode| vnode.leader).collect();
        leaders.len() == 3
    });
}

#[test]
fn doctor_finds_passwords_left_from_development_and_locks_nobody_out() {
    const PASSWORD: &str = "correct-horse-battery";
    let fixture = Fixture::new().with("MALACHI_ADMIN_PASS", PASSWORD).with("MALACHI_PASS", PASSWORD);
    fixture.start().stop();
    let fixture = with_certificate(fixture, "MALACHI_TLS")
        .with("MALACHI_CONFIG_ENV", "prod")
        .with("MALACHI_MAX_AUTH_ATTEMPTS", "1")
        .with("MALACHI_ACL_STRICT", "true")
        .with("MALACHI_RETENTION_MAX_AGE_MS", "7d");
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    // The disks of a test machine may be full, slow or temporary.
    let doctor = "doctor --ca certs/ca.pem --skip replication,disk,fsync";
    expect(&fixture, doctor, 2, &["refuses: app, consumer, producer", " 1 failed"]);
    for user in ["producer", "consumer", "app"] {
        expect(&fixture, &format!("user passwd {user} {PASSWORD} --ca certs/ca.pem"), 0, &[]);
    }
    expect(&fixture, doctor, 0, &["pass passwords", "pass retention", "pass tls", "makes no backups"]);
    expect(&fixture, &format!("{doctor} --strict"), 2, &[" 0 failed"]);
    expect(&fixture, &format!("{doctor} --user app"), 1, &["permission_denied"]);
    assert!(!broker.output().contains("auth_failure"));
}

#[test]
fn only_a_topic_that_stays_on_the_disks_fills_them() {
    let location = tempfile::tempdir().unwrap();
    let fixture = Fixture::new();
    let _broker = fixture.start();
    fixture.run("topic create archive --local-max-age 1s").unwrap();
    fixture.run("topic create local --tier off").unwrap();
    expect(&fixture, "doctor", 2, &["until the disk is full: archive, local Fix:"]);

    fixture.run(&format!("tier enable {}", location.path().display())).unwrap();
    let findings = ["until the disk is full: local Fix:", "every record in tiered storage: archive Fix:"];
    expect(&fixture, "doctor", 2, &findings);
}

#[test]
fn http_route_gives_an_admin_the_findings_of_the_command() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    fixture.run("topic create orders").unwrap();
    let admin = api.login("admin", "admin123");
    // These two show measurements, which differ from run to run.
    let report = admin.get("/api/v1/doctor?skip=disk,fsync").ok();
    let printed = expect(&fixture, "doctor --json --skip disk,fsync", 2, &["until the disk is full: orders"]);
    assert_eq!(report, serde_json::from_str::<Value>(&printed).unwrap());
    assert_eq!(admin.get("/api/v1/doctor?skip=disks").status, 400);
    assert_eq!(admin.new_user("oscar", &[], Some("operator")).get("/api/v1/doctor").status, 403);
}

#[test]
fn idle_group_with_weeks_to_spare_is_in_no_trouble() {
    let fixture = Fixture::new()
        .with("MALACHI_LAG_INTERVAL_MS", "100")
        .with("MALACHI_LAG_STALL_MS", "200")
        .with("MALACHI_LAG_METRICS_MAX_GROUPS", "1");
    let _broker = fixture.start();
    for (topic, retention) in [("weeks", "21d"), ("hours", "2h")] {
        fixture.run(&format!("topic create {topic} --retention {retention}")).unwrap();
        fixture.run(&format!("produce {topic} --sample 5")).unwrap();
        fixture.run(&format!("consume {topic} --group of-{topic} --limit 1")).unwrap();
    }
    // Its larger lag must not win it the only place among the named groups.
    fixture.run("produce weeks --sample 50").unwrap();
    expect(&fixture, "explain group weeks of-weeks", 0, &["verdict idle cause no_members"]);
    expect(&fixture, "group describe weeks of-weeks", 0, &["state idle"]);
    expect(&fixture, "group list weeks", 0, &[" idle"]);
    expect(&fixture, "explain group hours of-hours", 0, &["verdict stalled cause no_members"]);
    let findings = expect(&fixture, "doctor", 2, &["group of-hours of topic hours is stalled"]);
    assert!(!findings.contains("of-weeks"), "{findings}");
}

#[test]
fn stalled_group_is_warned_of_retention_until_it_catches_up() {
    let fixture = Fixture::new()
        .with("MALACHI_RETENTION_MAX_AGE_MS", "1h")
        .with("MALACHI_LAG_INTERVAL_MS", "100")
        .with("MALACHI_LAG_STALL_MS", "200");
    let mut broker = fixture.start();
    broker.allow_log("stalled");
    fixture.run("produce orders --sample 1 --create").unwrap();
    fixture.run("consume orders --group billing").unwrap();
    fixture.run("produce orders --sample 5").unwrap();
    expect(&fixture, "doctor", 2, &["group billing of topic orders is stalled, and will lose records in"]);
    fixture.run("consume orders --group billing").unwrap();
    wait_for("the warning to end", || !run(&fixture, "doctor").1.contains("group billing"));
}
