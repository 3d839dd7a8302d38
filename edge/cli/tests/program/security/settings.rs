//! Tests that settings are understood, refused or reported, by the broker and by the CLI.

use crate::process::Fixture;
use crate::process::node::{Node, wait_ready};

/// Runs a client command against the fixture's broker. Returns its success and standard error.
fn list_topics(fixture: &Fixture, variables: &[(&str, &str)]) -> (bool, String) {
    let mut command = fixture.client(&["topic", "list"]);
    let output = command.envs(variables.iter().copied()).output().unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn server_check_and_show_report_the_same_problems() {
    let fixture = Fixture::new()
        .with("MALACHI_CONFIG_ENV", "staging")
        .with("MALACHI_REQUIRE_TLS", "no")
        .with("MALACHI_ACL_STRICT", "ture")
        .with("MALACHI_LOCKOUT_DURATION_MS", "5M")
        .with("MALACHI_METRICS_TOKEN", "s3cret");
    let output = fixture.command(&["server"]).output().unwrap();
    let code = output.status.code();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!((code, text.matches("from the environment").count()), (Some(1), 4), "{text}");
    assert!(!text.contains("s3cret") && !fixture.log_dir().exists(), "{text}");
    let [check, show] =
        ["check", "show"].map(|action| fixture.command(&["config", action]).output().unwrap());
    for (status, report) in [(check.status, check.stdout), (show.status, show.stderr)] {
        assert_eq!((status.code(), String::from_utf8(report).unwrap().trim()), (Some(1), text.trim()));
    }
}

#[test]
fn variable_without_its_unit_stops_the_start() {
    let fixture = Fixture::new().with("MALACHI_RETENTION_MAX_AGE", "30d");
    let check = fixture.command(&["config", "check"]).output().unwrap();
    assert_eq!(check.status.code(), Some(1));
    let (code, line) = fixture.start_expecting_failure();
    let advice = "MALACHI_RETENTION_MAX_AGE is not a setting; did you mean MALACHI_RETENTION_MAX_AGE_MS?";
    assert!(code == Some(1) && line.ends_with(advice), "{line}");
}

#[test]
fn protection_takes_effect_or_stops_the_start() {
    let plaintext = || Fixture::new().with("MALACHI_CONFIG_ENV", "prod").with("MALACHI_REQUIRE_TLS", "false");
    for (fixture, named) in [
        (Fixture::new().with("MALACHI_REQUIRE_TLS", "true"), "MALACHI_TLS_CERTFILE"),
        (plaintext().with("MALACHI_ENABLE_TLS", "true"), "MALACHI_ENABLE_TLS"),
        (
            plaintext().with("MALACHI_MIN_PASSWORD_LEN", "30").with("MALACHI_ADMIN_PASS", "s3cret-Orbit-47"),
            "30 are required",
        ),
        (Fixture::new().with("MALACHI_DASHBOARD_REQUIRE_ADMIN", "true"), "MALACHI_DASHBOARD_REQUIRE_ADMIN"),
        (Fixture::new().with("MALACHI_DASHBOARD_PASS", "s3cret"), "MALACHI_DASHBOARD_PASS"),
    ] {
        let check = fixture.command(&["config", "check"]).output().unwrap();
        let report = String::from_utf8(check.stdout).unwrap();
        assert_eq!(check.status.code(), Some(1), "{named}: {report}");
        assert!(report.contains(named) && !report.contains("s3cret"), "{report}");
    }
}

#[test]
fn settings_that_stored_state_overrides_are_reported() {
    let fixture = Fixture::new()
        .with("MALACHI_INITIAL_VNODES", "2")
        .with("MALACHI_ADMIN_PASS", "an-unchanged-passphrase")
        .with("MALACHI_APP_PASS", "the-first-passphrase");
    assert!(fixture.start().stop().success());
    let fixture = fixture
        .with("MALACHI_INITIAL_VNODES", "8")
        .with("MALACHI_APP_PASS", "the-second-passphrase")
        .with("RELEASE_NODE", "malachi@host");
    let mut broker = fixture.start();
    for warning in
        ["RELEASE_NODE from", "with 2 vnode(s)", "user app, who already exists with another password"]
    {
        broker.allow_log(warning);
        assert!(!broker.wait_for_output(warning).contains("passphrase"));
    }
}

#[test]
fn another_cluster_name_is_refused() {
    let fixture = Fixture::new().with("MALACHI_CLUSTER_NAME", "blue");
    assert!(fixture.start().stop().success());
    let fixture = fixture.with("MALACHI_CLUSTER_NAME", "green");
    let check = fixture.command(&["config", "check"]).output().unwrap();
    assert!(!check.status.success());
    let (code, text) = fixture.start_expecting_failure();
    assert!(code == Some(78) && text.contains("\"blue\"") && text.contains("\"green\""), "{text}");
    assert!(fixture.with("MALACHI_CLUSTER_NAME", "blue").start().stop().success());
}

#[test]
fn node_with_another_cluster_name_neither_forms_nor_joins_a_cluster() {
    const IGNORED: &str = "ignoring a node with another cluster name";
    let named = |node: Node, name| Node { fixture: node.fixture.with("MALACHI_LOG_CLUSTER", name), ..node };
    let spawn = |node: &Node| {
        let mut broker = node.spawn();
        broker.allow_log(IGNORED);
        broker
    };
    let nodes =
        [("a", "blue"), ("b", "green"), ("c", "green")].map(|(node, name)| named(Node::new(node), name));
    let seeds = format!("{},{}", nodes[0].seed_entry(), nodes[1].seed_entry());
    let [a, b, c] = nodes.map(|node| node.with_seeds(&seeds));
    let first = spawn(&a);
    let second = spawn(&b);
    first.wait_for_output(IGNORED);
    second.wait_for_output(IGNORED);
    assert!(second.stop().success());
    assert_eq!((a.cluster_id(), b.cluster_id()), (None, None));
    let b = named(b, "blue");
    let _second = spawn(&b);
    wait_ready(&[&a, &b]);

    let mut third = c.spawn();
    assert_eq!((third.wait().code(), c.cluster_id()), (Some(78), None));
    third.wait_for_output(r#"is "green" here, but "blue" on node"#);
    let c = named(c, "blue");
    let _third = c.start();
    assert_eq!(c.cluster_id(), a.cluster_id());
}

#[test]
fn kubernetes_service_variables_disturb_neither_broker_nor_cli() {
    let mut fixture = Fixture::new();
    for service in ["MALACHI", "MALACHI_HEADLESS", "MALACHI_CONSOLE"] {
        for (suffix, value) in [
            ("SERVICE_HOST", "127.0.0.9"),
            ("SERVICE_PORT", "4040"),
            ("SERVICE_PORT_CLIENT", "4040"),
            ("PORT", "tcp://127.0.0.9:4040"),
            ("PORT_4040_TCP", "tcp://127.0.0.9:4040"),
            ("PORT_4040_TCP_PORT", "4040"),
            ("PORT_4043_UDP_PROTO", "udp"),
        ] {
            fixture = fixture.with(&format!("{service}_{suffix}"), value);
        }
    }
    let _broker = fixture.start();
    let (is_success, text) = list_topics(&fixture, &[]);
    assert!(is_success && !text.contains("MALACHI_"), "{text}");
    // The default port may belong to another broker, so fail after parsing but before connecting.
    let output = fixture.command(&["topic", "list", "--ca", "missing.pem"]).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains("missing.pem") && !text.contains("tcp://"), "{text}");
}

#[test]
fn cli_names_the_variable_that_is_invalid_or_misspelt() {
    let fixture = Fixture::new();
    for (name, value) in [
        ("MALACHI_PORT", "40x"),
        ("MALACHI_PORT", ""),
        ("MALACHI_HOST", "localhost:4040"),
        ("MALACHI_FALLBACK_BROKERS", "localhost:1,localhost"),
        ("MALACHI_CLUSTER_ID", "blue"),
        ("MALACHI_USER", ""),
    ] {
        let (is_success, text) = list_topics(&fixture, &[(name, value)]);
        assert!(!is_success && text.contains(&format!("environment variable {name}.")), "{text}");
    }
    let (_, text) = list_topics(&fixture, &[("MALACHI_PASSWORD", "s3cret")]);
    assert!(text.contains("did you mean MALACHI_PASS?") && !text.contains("s3cret"), "{text}");
}
