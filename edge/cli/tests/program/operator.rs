//! Tests operator-facing behaviour: configuration errors, the generated admin password, metrics and TLS.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::process::Fixture;
use crate::process::raw::{RawClient, auth, create, frame, produce, subscribe};
use wire::{ApiKey, Payload, Response};

#[test]
fn invalid_configuration_reports_every_problem() {
    let fixture = Fixture::new();
    let file = fixture.dir.path().join("settings.toml");
    crate::process::write(&file, "tcp_prot = 4040\nsegment_max_bytes = \"64XB\"\n");
    let fixture = fixture.with("MALACHI_CONFIG_FILE", file.to_str().unwrap());
    let output = fixture.command(&["server"]).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert!(lines[0].contains("tcp_prot is not a setting; did you mean tcp_port?"), "{text}");
    assert!(lines[1].starts_with("MALACHI_SEGMENT_MAX_BYTES: \"64XB\" from "), "{text}");
    assert!(!fixture.log_dir().exists(), "nothing was touched");

    let checked = fixture.command(&["config", "check"]).output().unwrap();
    assert_eq!(checked.status.code(), Some(1));
    assert_eq!(String::from_utf8(checked.stdout).unwrap(), text, "`config check` matches the startup errors");
}

#[test]
fn config_file_is_applied_and_shown_as_the_source() {
    let fixture = Fixture::new();
    let file = fixture.dir.path().join("settings.toml");
    crate::process::write(&file, "admin_pass = \"from-the-file\"\nmax_conn_per_ip = 7\n");
    let fixture = fixture.with("MALACHI_CONFIG_FILE", file.to_str().unwrap());
    let _broker = fixture.start();
    let mut raw = RawClient::open(&fixture);
    raw.request(1, &auth("admin", "from-the-file"));
    assert!(raw.reply().ok);
    let shown = fixture.command(&["config", "show"]).output().unwrap();
    assert!(shown.status.success());
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(shown.contains("MALACHI_MAX_CONN_PER_IP\t7\tfile\n"), "{shown}");
    assert!(shown.contains("MALACHI_ADMIN_PASS\t***\tfile\n") && !shown.contains("from-the-file"), "{shown}");
    assert!(shown.contains(&format!("MALACHI_TCP_PORT\t{}\tenvironment\n", fixture.port)), "{shown}");
    let checked = fixture.command(&["config", "check"]).output().unwrap();
    assert!(checked.status.success());
}

#[test]
fn production_rejects_default_passwords_and_saves_a_generated_one_privately() {
    let production =
        || Fixture::new().with("MALACHI_CONFIG_ENV", "prod").with("MALACHI_REQUIRE_TLS", "false");
    let (code, line) = production().with("MALACHI_ADMIN_PASS", "admin123").start_expecting_failure();
    assert!(code == Some(1) && line.contains("\"admin\"") && line.contains("well known"), "{line}");
    assert!(!line.contains("admin123"), "{line}");
    let (code, line) = production()
        .with("MALACHI_REQUIRE_STRONG_PASSWORDS", "true")
        .with("MALACHI_APP_PASS", "short")
        .start_expecting_failure();
    assert!(code == Some(1) && line.contains("5 characters"), "{line}");

    let fixture = production();
    let mut broker = fixture.start();
    broker.allow_log("administrator created");
    let log = broker.wait_for_output("administrator created");
    let file = fixture.raft_dir().join("admin.password");
    assert!(log.contains(file.to_str().unwrap()), "{log}");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&file.metadata().unwrap()) & 0o777, 0o600);
    let password = std::fs::read_to_string(&file).unwrap().trim_end().to_owned();
    assert_eq!(password.len(), 32);
    std::fs::remove_file(&file).unwrap();
    let mut raw = RawClient::open(&fixture);
    raw.request(1, &auth("admin", &password));
    assert!(raw.reply().ok);
    for known in ["admin123", "producer123"] {
        let mut raw = RawClient::open(&fixture);
        raw.request(1, &auth("producer", known));
        assert!(!raw.reply().ok);
    }
    assert!(broker.stop().success());

    let mut restarted = fixture.start();
    restarted.allow_log("administrator created");
    let mut raw = RawClient::open(&fixture);
    raw.request(1, &auth("admin", &password));
    assert!(raw.reply().ok, "the password survives a restart");
    assert!(restarted.stop().success());
    assert!(!std::fs::read_to_string(fixture.output_path()).unwrap().contains(&password));
    assert!(!file.exists(), "the second start saves none");
}

#[test]
fn metrics_require_admin_and_count_activity() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let assert_rejected = |headers: &str, status: &str, reason: &str| {
        let response = fixture.http_with("/metrics", headers).unwrap();
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(reason),
            "{response}"
        );
    };
    assert_rejected("", "401", "authentication_required");
    assert_rejected("Authorization: Bearer x\r\n", "403", "invalid_session");
    // producer:producer123, admin:wrong
    assert_rejected(
        "Authorization: Basic cHJvZHVjZXI6cHJvZHVjZXIxMjM=\r\n",
        "403",
        "insufficient_permissions",
    );
    assert_rejected("Authorization: Basic YWRtaW46d3Jvbmc=\r\n", "403", "invalid_credentials");

    let mut admin = RawClient::open(&fixture);
    admin.request(1, &auth("admin", "admin123"));
    let Ok(Response::Ok(Payload::Token(token))) = admin.reply().decode(ApiKey::Auth) else {
        panic!("a token")
    };
    let token = String::from_utf8(token.to_vec()).unwrap();
    admin.request(2, &create("t"));
    assert!(admin.reply().ok);
    admin.request(3, &produce("t", &["a", "b"]));
    assert!(admin.reply().ok);
    admin.request(4, &produce("unknown", &["a"]));
    assert!(!admin.reply().ok);
    let mut stream = RawClient::logged_in(&fixture, "consumer");
    stream.request(5, &subscribe("t", "g", 0));
    assert!(stream.reply().ok);

    // admin:admin123
    for credentials in [format!("Bearer {token}"), "Basic YWRtaW46YWRtaW4xMjM=".to_owned()] {
        let text = fixture.http_with("/metrics", &format!("Authorization: {credentials}\r\n")).unwrap();
        assert!(text.contains("content-type: text/plain; version=0.0.4"), "{text}");
        for line in [
            r#"malachi_responses_total{operation="produce",result="ok"} 1"#,
            r#"malachi_responses_total{operation="produce",result="no_such_topic"} 1"#,
            r#"malachi_connections{state="streaming"} 1"#,
            r#"malachi_connections{state="serving"} 1"#,
            r#"malachi_log_events_total{kind="topic_created"} 1"#,
            "malachi_records_produced_total 2",
            "malachi_records_consumed_total 2",
            "malachi_produce_duration_seconds_count 1",
            "malachi_failed_auth_total 1",
            "malachi_streams 1",
            "malachi_topics 1",
            "malachi_open_segments 1",
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line}\n{text}");
        }
        let syncs = text.lines().find_map(|line| {
            line.strip_prefix(r#"malachi_disk_sync_duration_seconds_count{volume="log"} "#)?
                .parse::<u64>()
                .ok()
        });
        assert!(syncs.is_some_and(|syncs| syncs > 0), "{text}");
    }
    let open = Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false");
    let _broker = open.start();
    assert!(open.http("/metrics").unwrap().contains("malachi_up 1\n"));
}

#[test]
fn only_wrong_passwords_over_http_are_limited() {
    let fixture = Fixture::new().with("MALACHI_DASHBOARD_AUTH_RATE_LIMIT", "2");
    let _broker = fixture.start();
    let good = "Authorization: Basic YWRtaW46YWRtaW4xMjM=\r\n";
    for _ in 0..5 {
        assert!(fixture.http_with("/metrics", good).unwrap().starts_with("HTTP/1.1 200"));
    }
    for _ in 0..2 {
        let response = fixture.http_with("/metrics", "Authorization: Bearer x\r\n").unwrap();
        assert!(response.starts_with("HTTP/1.1 403"), "{response}");
        assert!(fixture.http_with("/metrics", good).unwrap().starts_with("HTTP/1.1 200"));
        fixture.http_with("/metrics", "Authorization: Basic YWRtaW46eA==\r\n").unwrap();
    }
    let response = fixture.http_with("/metrics", good).unwrap();
    assert!(response.starts_with("HTTP/1.1 429") && response.contains("retry_after_ms"), "{response}");
    assert!(response.to_ascii_lowercase().contains("retry-after: "), "{response}");
}

#[test]
fn an_http_connection_is_for_one_request_of_bounded_size() {
    let fixture = Fixture::new().with("MALACHI_DASHBOARD_MAX_HEADER_COUNT", "20");
    let broker = fixture.start();
    let health = fixture.http("/health").unwrap();
    assert!(health.starts_with("HTTP/1.1 200"), "{health}");
    let many: String = (0..30).map(|n| format!("X-{n}: x\r\n")).collect();
    let response = fixture.http_with("/health", &many).unwrap();
    assert!(response.starts_with("HTTP/1.1 431"), "{response}");
    let long = format!("X: {}\r\n", "x".repeat(100_000));
    // The broker may close the connection while the request is still being sent.
    if let Some(response) = fixture.http_with("/health", &long) {
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 431"), "{response}");
    }
    // The broker closes after one response even without `Connection: close`.
    let mut stream = TcpStream::connect(("127.0.0.1", fixture.http_port)).unwrap();
    stream.write_all(b"GET /ready HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.ends_with(r#"{"status":"ready"}"#), "{response}");
    // A broker that waited for an idle connection could never exit before the header timeout of 5 s. One that
    // does not wait may still be that slow, but not every time.
    let mut broker = Some(broker);
    crate::process::wait_for("a shutdown that an idle connection does not delay", || {
        let broker = broker.take().unwrap_or_else(|| fixture.start());
        let started = Instant::now();
        let _silent = TcpStream::connect(("127.0.0.1", fixture.http_port)).unwrap();
        assert!(fixture.http("/health").is_some(), "connections are accepted in order");
        assert!(broker.stop().success());
        started.elapsed() < Duration::from_secs(5)
    });
}

#[test]
fn log_lines_can_be_json() {
    let fixture = Fixture::new().with("MALACHI_LOG_FORMAT", "json");
    let broker = fixture.start();
    let log = broker.wait_for_output("\"ready\"");
    let ready = log.lines().find(|line| line.contains("\"ready\"")).unwrap();
    let line: serde_json::Value = serde_json::from_str(ready).unwrap();
    assert_eq!((line["message"].as_str(), line["level"].as_str()), (Some("ready"), Some("INFO")));
    assert_eq!(line["port"], fixture.port);
}

/// Writes a self-signed certificate and key to `dir`, and returns a root store that trusts it.
fn certificate(dir: &std::path::Path) -> rustls::RootCertStore {
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    crate::process::write(&dir.join("cert.pem"), &certificate.pem());
    let key_file = dir.join("key.pem");
    crate::process::write(&key_file, &key.serialize_pem());
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&key_file, private).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.der().clone()).unwrap();
    roots
}

#[test]
fn production_serves_tls_and_nothing_else_on_the_client_port() {
    let fixture = Fixture::new();
    let roots = certificate(fixture.dir.path());
    let file = |name: &str| fixture.dir.path().join(name).to_str().unwrap().to_owned();
    let cert = file("cert.pem");
    let key = file("key.pem");
    let fixture = fixture
        .with("MALACHI_CONFIG_ENV", "prod")
        .with("MALACHI_ADMIN_PASS", "a-long-passphrase")
        .with("MALACHI_TLS_CERTFILE", &cert)
        .with("MALACHI_TLS_KEYFILE", &key);
    let broker = fixture.start();
    let provider = std::sync::Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let config = std::sync::Arc::new(config);
    let log_in = || {
        let name = "localhost".try_into().unwrap();
        let connection = rustls::ClientConnection::new(config.clone(), name).unwrap();
        let mut stream = rustls::StreamOwned::new(connection, RawClient::open(&fixture).0);
        stream.write_all(&frame(1, &auth("admin", "a-long-passphrase"))).unwrap();
        let mut response = [0; 4 + 6 + 5 + 43];
        stream.read_exact(&mut response).unwrap();
        response[8..10] == [0, 0]
    };
    assert!(log_in());
    let malachi = |args: &[&str]| {
        let mut command = fixture.command(&[&["topic", "list"], args].concat());
        command.env("MALACHI_HOST", "localhost").env("MALACHI_PORT", fixture.port.to_string());
        let output =
            command.env("MALACHI_USER", "admin").env("MALACHI_PASS", "a-long-passphrase").output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(malachi(&["--ca", &cert]), (true, String::new()));
    assert!(malachi(&["--insecure"]).0);
    for (args, hint) in [(&["--tls"][..], "--ca"), (&[], "--tls"), (&["--ca", &key], "key.pem")] {
        let (succeeded, stderr) = malachi(args);
        assert!(!succeeded && stderr.contains(hint), "{args:?}: {stderr}");
    }
    // A plaintext client gets at most a TLS alert before the connection closes.
    let mut plain = RawClient::open(&fixture);
    plain.send(&frame(1, &auth("admin", "a-long-passphrase")));
    let mut rest = Vec::new();
    // A connection reset also counts as closed.
    let _ = plain.0.read_to_end(&mut rest);
    assert!(rest.len() < 32, "{rest:?}");
    // SIGHUP reloads the certificates, and the broker keeps serving.
    broker.signal("-HUP");
    crate::process::wait_for("the reload", || broker.output().contains("certificates reloaded"));
    assert!(log_in());
    assert!(broker.stop().success());
}
