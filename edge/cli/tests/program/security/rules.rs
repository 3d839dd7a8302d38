//! Editing ACL rules over HTTP, and asking what they decide.

use serde_json::{Value, json};

use crate::http::client::{Http, with_console};
use crate::process::Fixture;

fn deny_rule() -> Value {
    json!({
        "effect": "deny", "principal": "User:ann", "operation": "write",
        "resource_type": "topic", "pattern_type": "prefixed", "name": "pay", "host": "127.0.0.0/8",
    })
}

/// `question` is a user, an operation, a type of resource and a name.
fn check(api: &Http, question: &str, address: &str) -> Value {
    let fields = ["user", "operation", "resource_type", "name"].into_iter().zip(question.split(' '));
    let query = Vec::from_iter(fields.map(|(field, value)| format!("{field}={value}"))).join("&");
    api.get(&format!("/api/v1/acls/check?{query}&address={address}")).ok()
}

#[test]
fn check_agrees_with_real_requests_while_rules_are_edited() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let api = api.login("admin", "admin123");
    let ann = api.new_user("ann", &[], None);
    fixture.run("topic create payments").unwrap();
    let decide = || {
        let decision = check(&api, "ann write topic payments", "127.0.0.1");
        let response = ann.post("/api/v1/topics/payments/records", json!({ "records": [{ "value": "v" }] }));
        assert_eq!(decision["allowed"], response.status != 403, "{decision} {response:?}");
        let printed = fixture.run("acl check ann write --topic payments --from 127.0.0.1");
        assert_eq!(decision["allowed"], printed.is_ok(), "{printed:?}");
        decision
    };
    assert_eq!(decide()["decided_by"], "no_rule");
    fixture.run("acl grant ann produce payments").unwrap();
    assert_eq!(decide()["rule"]["grant"], "produce");

    api.post("/api/v1/acls", deny_rule()).ok();
    assert_eq!(decide()["rule"]["host"], "127.0.0.0/8");
    let elsewhere = check(&api, "ann write topic payments", "10.0.0.1");
    assert_eq!(elsewhere["decided_by"], "allow_rule");
    assert!(elsewhere["notes"][0].as_str().unwrap().contains("127.0.0.0/8"));

    let remove = || api.send("DELETE", "/api/v1/acls", &deny_rule().to_string());
    remove().ok();
    assert_eq!(decide()["decided_by"], "allow_rule");
    assert_eq!(remove().error(), "404 errors.acl.no_such_rule");

    let before = api.get("/api/v1/acls?search=ann").ok();
    assert_eq!(before["rules"].as_array().unwrap().len(), 3);
    for (field, value) in [
        ("effect", "forbid"),
        ("principal", "Group:ann"),
        ("operation", "cluster_action"),
        ("name", "pay*"),
        ("host", "localhost"),
    ] {
        let mut rule = deny_rule();
        rule[field] = json!(value);
        assert_eq!(api.post("/api/v1/acls", rule).status, 400, "{field}");
    }
    assert_eq!(ann.post("/api/v1/acls", deny_rule()).status, 403);
    assert_eq!(api.get("/api/v1/acls?search=ann").ok(), before);
    assert_eq!(api.get("/api/v1/acls?search=nobody").ok()["rules"], json!([]));
}

#[test]
fn check_names_what_decides() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let api = api.login("admin", "admin123");
    api.new_user("ops", &["consume"], Some("operator"));
    fixture.run("acl add deny * describe --topic hidden").unwrap();
    fixture.run("acl add allow robot create --cluster").unwrap();
    fixture.run("acl grant robot group billing").unwrap();
    for (question, basis) in [
        ("admin describe topic hidden", "admin_permission"),
        ("ops delete topic t", "role"),
        ("ops delete topic hidden", "deny_rule"),
        ("ops read topic t", "global_permission"),
        ("ops read group g", "open"),
        ("ops read group billing", "no_rule"),
        ("ops alter_configs cluster", "no_rule"),
        ("robot read group g", "no_rule"),
        ("robot create topic t", "allow_rule"),
    ] {
        let decision = check(&api, question, "10.0.0.1");
        assert_eq!(decision["decided_by"], basis, "{question}");
        assert_eq!(decision["rule"].is_object(), matches!(basis, "allow_rule" | "deny_rule"), "{question}");
    }
    let reserved = check(&api, "ops read group billing", "10.0.0.1");
    assert!(reserved["notes"][0].as_str().unwrap().contains("User:robot"));
    assert!(fixture.run("acl check admin all --topic t").unwrap_err().contains("one operation"));
    assert!(fixture.run("acl check admin read --topic t*").unwrap_err().contains("exact name"));
}
