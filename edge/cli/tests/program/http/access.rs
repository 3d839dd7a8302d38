//! Roles, users, ACLs, lockouts and policies over HTTP.

use serde_json::json;

use super::client::{Http, with_console};
use crate::process::Fixture;

#[test]
fn each_role_adds_rights_but_none_gives_access_to_records() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let admin = api.login("admin", "admin123");
    admin.post("/api/v1/topics", json!({ "topic": "t" })).ok();
    admin.post("/api/v1/topics/t/groups/g", json!({ "to": "end" })).ok();
    let ann = admin.new_user("ann", &[], None);
    // The first number is the lowest index in `roles` that is allowed.
    let roles = [None, Some("viewer"), Some("operator"), Some("admin")];
    let requests = [
        (1, "GET", "/me", ""),
        (1, "GET", "/cluster", ""),
        (1, "GET", "/topics/t/ranges", ""),
        (1, "GET", "/topics/t/segments", ""),
        (1, "GET", "/topics/t/groups", ""),
        (1, "GET", "/topics/t/policy", ""),
        (2, "POST", "/topics", r#"{"topic":"u"}"#),
        (2, "POST", "/topics/t/groups/h", r#"{"to":"end","dry_run":true}"#),
        (2, "POST", "/topics/t/groups/g/reset", r#"{"to":"end"}"#),
        (2, "PATCH", "/topics/u", r#"{"ranges":2}"#),
        (3, "PATCH", "/topics/u", r#"{"retention":"1d"}"#),
        (2, "DELETE", "/topics/u", ""),
        (2, "DELETE", "/topics/t/policy", ""),
        (3, "PUT", "/policies/p", "{}"),
        (3, "GET", "/users", ""),
        (3, "GET", "/lockouts", ""),
        (4, "GET", "/topics/t/records", ""),
        (4, "POST", "/topics/t/records", r#"{"records":[{"value":"v"}]}"#),
    ];
    for (level, role) in roles.into_iter().enumerate() {
        admin.put("/api/v1/users/ann/role", json!({ "role": role })).ok();
        for (level_min, method, path, body) in requests {
            let response = ann.send(method, &format!("/api/v1{path}"), body);
            let expected = if level >= level_min { 200..300 } else { 403..404 };
            assert!(expected.contains(&response.status), "{role:?} {method} {path}: {response:?}");
        }
    }
    admin.delete("/api/v1/users/ann").ok();
    assert_eq!(ann.get("/api/v1/me").error(), "401 errors.auth.invalid_session");
}

#[test]
fn users_and_acls_are_managed_on_the_dashboard_port() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    let admin = Http::dashboard(&fixture).login("admin", "admin123");
    let create = |key: &str, value| {
        let mut user = json!({ "username": "a/b", "password": "first-password" });
        user[key] = value;
        admin.post("/users", user)
    };
    assert_eq!(create("role", json!("owner")).error(), "400 invalid_role");
    assert_eq!(create("permissions", json!(["root"])).error(), "400 invalid_permissions");
    assert_eq!(create("password", json!("")).error(), "400 invalid_password");
    assert_eq!(create("permisions", json!([])).error(), "400 invalid_request");
    assert_eq!(create("role", json!("viewer")).status, 201);
    assert_eq!(create("role", json!("admin")).error(), "409 user_exists");
    assert_eq!(admin.put("/users/a%2Fb/role", json!({})).error(), "400 invalid_request");
    let user = json!({ "username": "a/b", "permissions": [], "role": "viewer" });
    assert_eq!(admin.get("/users?limit=1").ok(), json!({ "s": "ok", "users": [user], "next": "a/b" }));
    assert_eq!(admin.get("/users?after=a/b").ok()["users"][0]["username"], "admin");
    admin.put("/users/a%2Fb/password", json!({ "password": "second-password" })).ok();
    assert_eq!(admin.login("a/b", "second-password").get("/users").error(), "403 insufficient_permissions");

    let acls = "/users/app/acls";
    let acl = |operation| json!({ "operation": operation, "pattern": "t.*" });
    assert_eq!(admin.post(acls, acl("drop")).error(), "400 invalid_operation");
    assert_eq!(["produce", "consume"].map(|operation| admin.post(acls, acl(operation)).status), [201; 2]);
    admin.send("DELETE", acls, &acl("produce").to_string()).ok();
    assert_eq!(
        admin.get(acls).ok(),
        json!({ "s": "ok", "acls": [{ "operation": "consume", "resource": "t.*" }] })
    );
    assert!(!broker.wait_for_output("acl_revoked").contains("second-password"));
}

#[test]
fn lockouts_are_listed_and_cleared() {
    let (fixture, api) = with_console(Fixture::new().with("MALACHI_MAX_AUTH_ATTEMPTS", "1"));
    let mut broker = fixture.start();
    broker.allow_log("locked");
    let admin = api.login("admin", "admin123");
    for user in ["app", "nobody"] {
        assert_eq!(api.try_login(user, "wrong").error(), "403 errors.auth.invalid_credentials");
    }
    assert_eq!(api.try_login("app", "app123").error(), "403 errors.auth.account_locked");
    let first = admin.get("/api/v1/lockouts?limit=1").ok();
    let next = first["next"].as_str().unwrap().replace(' ', "%20");
    let second = admin.get(&format!("/api/v1/lockouts?after={next}")).ok();
    assert_eq!([first, second].map(|page| page["lockouts"][0]["username"].clone()), ["app", "nobody"]);
    assert_eq!(admin.post("/api/v1/users/app/unlock", json!({ "ip": "::1" })).ok()["cleared"], 0);
    assert_eq!(admin.send("POST", "/api/v1/users/app/unlock", "").ok()["cleared"], 1);
    api.login("app", "app123");
}

#[test]
fn policies_are_bound_and_bad_input_changes_nothing() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let admin = api.login("admin", "admin123");
    admin.post("/api/v1/topics", json!({ "topic": "t" })).ok();
    let policy = "/api/v1/policies/p";
    let settings = json!({ "retention.max_bytes": 5, "spread_by": null });
    admin.put(policy, settings.clone()).ok();
    admin.put("/api/v1/topics/t/policy", json!({ "policy": "p" })).ok();
    let oversized = format!("{{}}{}", " ".repeat((1 << 20) - 1));
    for (method, suffix, body, error) in [
        ("PUT", "", r#"{"typo":1}"#, "400 errors.policy.invalid_policy"),
        ("PUT", "", "[]", "400 errors.request.invalid_request"),
        ("PUT", "%ff", "{}", "400 errors.request.invalid_request"),
        ("PUT", "", &oversized, "413 errors.request.body_too_large"),
        ("PATCH", "", "{}", "405 errors.request.method_not_allowed"),
        ("DELETE", "?force=maybe", "", "400 errors.request.invalid_request"),
        ("DELETE", "", "", "409 errors.policy.policy_in_use"),
    ] {
        let response = admin.send(method, &format!("{policy}{suffix}"), body);
        assert_eq!(response.error(), error);
        assert!(response.json()["message"].is_string());
    }
    assert_eq!(admin.get(policy).ok()["settings"], settings);
    let effective = || admin.get("/api/v1/topics/t/policy").ok();
    assert_eq!(effective()["settings"]["retention.max_bytes"], json!({ "value": 5, "from": "policy" }));
    admin.delete("/api/v1/topics/t/policy").ok();
    admin.delete(policy).ok();
    assert!(effective()["policy"].is_null());
}

#[test]
fn no_change_ignores_a_misplaced_dry_run() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let admin = api.login("admin", "admin123");
    for (template, operations) in api.get("/api/v1/openapi.json").ok()["paths"].as_object().unwrap() {
        let path = template.replace(['{', '}'], "");
        for (method, operation) in
            operations.as_object().unwrap().iter().filter(|(method, _)| *method != "get")
        {
            let refusal =
                |path: &str, body| admin.send(&method.to_uppercase(), path, body).json().to_string();
            assert!(refusal(&format!("{path}?dry_run=true"), "{}").contains("no query parameter"), "{path}");
            if operation.get("requestBody").is_none() {
                assert!(refusal(&path, r#"{"dry_run":true}"#).contains("no request body"), "{path}");
            }
        }
    }
    let dashboard = Http::dashboard(&fixture).login("admin", "admin123");
    assert_eq!(dashboard.delete("/users/app?dry_run=true").status, 400);
}
