//! The audit file, its session events and their counters.

use serde_json::{Value, json};

use crate::http::client::{Http, with_console};
use crate::process::{Fixture, wait_for, write};

pub(super) fn fixture() -> Fixture {
    let fixture = Fixture::new();
    let path = fixture.dir.path().join("audit/log");
    fixture.with("MALACHI_AUDIT_LOG_FILE", path.to_str().unwrap())
}

pub(super) fn events(fixture: &Fixture, event_type: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(fixture.dir.path().join("audit/log")).unwrap();
    let events = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    events.filter(|event| event["event_type"] == event_type).collect()
}

fn metrics(fixture: &Fixture) -> String {
    fixture.http_with("/metrics", "Authorization: Basic YWRtaW46YWRtaW4xMjM=\r\n").unwrap()
}

#[test]
fn file_has_every_event_up_to_the_shutdown() {
    let fixture = fixture().with("MALACHI_AUDIT_LOG_OUTPUT", "file").with("MALACHI_MAX_AUTH_ATTEMPTS", "1");
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    let anonymous = Http::dashboard(&fixture);
    let admin = anonymous.login("admin", "admin123");
    admin.new_user("ann", &[], None);
    anonymous.try_login("ann", "wrong");
    admin.post("/users/ann/unlock", json!({})).ok();
    admin.delete("/users/ann").ok();
    broker.terminate();
    assert!(broker.wait().success() && !broker.output().contains("[AUDIT]"));
    for (event_type, user, result, key, value) in [
        ("session_created", "admin", "success", "ip_binding_disabled", json!(false)),
        ("dashboard_access", "admin", "success", "path", json!("/users")),
        ("user_created", "admin", "success", "target", json!("ann")),
        ("auth_lockout", "ann", "automatic", "lockout_duration_ms", json!(300_000)),
        ("account_unlocked", "admin", "success", "cleared_ips", json!(1)),
        ("session_revoked", "ann", "success", "session_count", json!(1)),
        ("user_deleted", "admin", "success", "target", json!("ann")),
    ] {
        let event = events(&fixture, event_type).into_iter().next().expect(event_type);
        let found = json!([event["actor"]["username"], event["result"], event["metadata"][key]]);
        assert_eq!(found, json!([user, result, value]), "{event}");
    }
    let fixture = fixture.with("MALACHI_TLS_VERIFY", "maybe");
    assert_eq!(fixture.start_expecting_failure().0, Some(1));
    assert!(events(&fixture, "config_validation_failed")[0].to_string().contains("MALACHI_TLS_VERIFY"));
}

#[test]
fn backup_is_audited_for_each_topic() {
    let fixture = fixture();
    let broker = fixture.start();
    let dir = fixture.dir.path().join("backup").display().to_string();
    for line in ["topic create orders", "topic create payroll", &format!("backup create {dir}")] {
        fixture.run(line).unwrap();
    }
    assert!(broker.stop().success());
    let exports = events(&fixture, "topic_exported");
    for topic in ["orders", "payroll"] {
        assert!(exports.iter().any(|event| event["metadata"]["target"] == topic), "{exports:?}");
    }
}

#[test]
fn each_request_that_lacks_its_role_is_audited() {
    let (fixture, api) = with_console(fixture());
    let broker = fixture.start();
    let app = api.login("app", "app123");
    for _ in 0..3 {
        assert_eq!(app.delete("/api/v1/users/admin").status, 403);
    }
    assert!(broker.stop().success());
    assert_eq!(events(&fixture, "dashboard_auth_failure").len(), 3);
}

#[test]
fn stolen_and_expired_tokens_are_audited_and_counted() {
    let fixture = fixture()
        .with("MALACHI_SESSION_UA_BINDING", "true")
        .with("MALACHI_SESSION_TIMEOUT_SEC", "1")
        .with("MALACHI_DASHBOARD_AUTH_RATE_LIMIT", "100000");
    let broker = fixture.start();
    let thief = Http::dashboard(&fixture).login("admin", "admin123").with("User-Agent", "thief");
    let mut attempts = 0;
    wait_for("the session to expire", || {
        attempts += 1;
        thief.get("/users").body.contains("session_expired")
    });
    let metrics = metrics(&fixture);
    assert!(metrics.contains("\nmalachi_sessions_expired_total 1\n"));
    assert!(metrics.contains(&format!("\nmalachi_session_hijack_attempts_total {attempts}\n")));
    assert!(broker.stop().success());
    let prefix = events(&fixture, "session_created")[0]["metadata"]["token_prefix"].clone();
    assert_eq!(events(&fixture, "session_expired")[0]["metadata"], json!({ "token_prefix": prefix }));
    let hijacks = events(&fixture, "session_hijack_attempt");
    assert_eq!((hijacks.len(), &hijacks[0]["metadata"]["mismatch"]), (attempts, &json!(["user_agent"])));
}

#[test]
fn unusable_file_is_reported_and_retried() {
    let fixture = fixture();
    let obstacle = fixture.dir.path().join("audit");
    write(&obstacle, "");
    let mut broker = fixture.start();
    broker.allow_log("cannot write the audit log");
    broker.wait_for_output("cannot write the audit log");
    wait_for("a lost event", || !metrics(&fixture).contains("\nmalachi_audit_events_dropped_total 0\n"));
    std::fs::remove_file(obstacle).unwrap();
    Http::dashboard(&fixture).login("admin", "admin123");
    assert!(broker.stop().success());
    assert_eq!(events(&fixture, "dashboard_login_success").len(), 1);
}
