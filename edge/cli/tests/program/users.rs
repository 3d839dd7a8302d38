//! Tests user management, ACLs, lockouts, rate limits and auditing against a real broker.

use crate::process::Fixture;
use crate::process::raw::{RawClient, auth, create, fetch, frame, produce, text};
use wire::request::Acl;
use wire::{ApiKey, Payload, Reason, Request, Response};

fn create_user(name: &str, password: Option<&str>, permissions: &[&str]) -> Request {
    let permissions = permissions.iter().map(|permission| text(permission)).collect();
    Request::CreateUser { username: text(name), password: password.and_then(text), permissions }
}

fn change_password(name: &str, password: &str) -> Request {
    Request::ChangePassword { username: text(name), new_password: text(password) }
}

fn try_login(fixture: &Fixture, user: &str, password: &str) -> Result<RawClient, Reason> {
    let mut raw = RawClient::open(fixture);
    raw.request(1, &auth(user, password));
    let reply = raw.reply();
    match reply.decode(ApiKey::Auth).unwrap() {
        Response::Ok(_) => Ok(raw),
        Response::Error(reason) => {
            raw.expect_closed();
            Err(reason)
        }
        Response::UnknownError(token) => panic!("{token:?}"),
    }
}

#[test]
fn only_admins_create_change_and_delete_users() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    let mut admin = RawClient::logged_in(&fixture, "admin");
    let mut producer = RawClient::logged_in(&fixture, "producer");
    // The permission check runs before the payload is decoded.
    producer.send(&[0, 0, 0, 7, 0, 8, 0, 0, 0, 5, 9]);
    producer.expect_error(5, Reason::PermissionDenied);
    producer.request(6, &create_user("alice", Some("secret"), &["root"]));
    producer.expect_error(6, Reason::PermissionDenied);
    producer.request(7, &create_user("alice", Some("secret"), &[]));
    producer.expect_error(7, Reason::PermissionDenied);
    admin.send(&[0, 0, 0, 7, 0, 8, 0, 0, 0, 5, 9]);
    admin.expect_error(5, Reason::MalformedRequest);
    for (request, reason) in [
        (create_user("alice", Some("secret"), &["root"]), Reason::InvalidPermissions),
        (create_user("alice", Some(""), &["produce"]), Reason::InvalidPassword),
        (create_user("alice", None, &["produce"]), Reason::InvalidPassword),
        (create_user("a\n", Some("secret"), &["produce"]), Reason::InvalidUsername),
        (create_user("admin", Some("secret"), &["produce"]), Reason::UserExists),
        (change_password("nobody", "secret"), Reason::UserNotFound),
    ] {
        admin.request(6, &request);
        admin.expect_error(6, reason);
    }
    admin.request(7, &create_user("alice", Some("secret"), &["produce"]));
    assert!(admin.reply().ok);
    let mut alice = try_login(&fixture, "alice", "secret").unwrap();
    admin.request(8, &change_password("alice", "other"));
    assert!(admin.reply().ok);
    // Sessions that used the old password are closed.
    alice.expect_closed();
    assert_eq!(try_login(&fixture, "alice", "secret").err(), Some(Reason::InvalidCredentials));
    assert!(broker.stop().success());

    let _broker = fixture.start();
    let mut alice = try_login(&fixture, "alice", "other").unwrap();
    let mut admin = RawClient::logged_in(&fixture, "admin");
    admin.request(2, &Request::ListUsers);
    let Ok(Response::Ok(Payload::Users(users))) = admin.reply().decode(ApiKey::ListUsers) else {
        panic!("users")
    };
    assert_eq!(users.len(), 5);
    admin.request(3, &Request::DeleteUser { username: text("alice") });
    assert!(admin.reply().ok);
    alice.expect_closed();
    admin.request(4, &Request::DeleteUser { username: text("alice") });
    assert!(admin.reply().ok, "deleting is idempotent");
}

#[test]
fn changing_own_password_keeps_the_current_connection() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut admin = RawClient::logged_in(&fixture, "admin");
    let mut other = RawClient::logged_in(&fixture, "admin");
    admin.request(2, &change_password("admin", "another-one"));
    let reply = admin.reply();
    assert_eq!((reply.correlation_id, reply.ok), (2, true));
    other.expect_closed();
    assert!(try_login(&fixture, "admin", "another-one").is_ok());
    // The connection that changed the password stays authenticated.
    admin.request(3, &Request::ListUsers);
    assert!(admin.reply().ok);
    admin.request(4, &change_password("admin", "a-third-one"));
    assert!(admin.reply().ok);
}

#[test]
fn strict_mode_allows_only_acl_grants() {
    let fixture = Fixture::new().with("MALACHI_ACL_STRICT", "true");
    let _broker = fixture.start();
    let mut admin = RawClient::logged_in(&fixture, "admin");
    for topic in ["orders.eu", "other"] {
        admin.request(2, &create(topic));
        assert!(admin.reply().ok);
    }
    let mut producer = RawClient::logged_in(&fixture, "producer");
    producer.request(3, &produce("orders.eu", &["a"]));
    producer.expect_error(3, Reason::PermissionDenied);
    let acl = Acl { username: text("producer"), operation: text("produce"), pattern: text("orders.*") };
    admin.request(4, &Request::GrantAcl(acl.clone()));
    assert!(admin.reply().ok);
    producer.request(5, &produce("orders.eu", &["a"]));
    assert!(producer.reply().ok);
    producer.request(6, &produce("other", &["a"]));
    producer.expect_error(6, Reason::PermissionDenied);
    admin.request(7, &Request::ListAcls { username: text("producer") });
    let Ok(Response::Ok(Payload::Grants(grants))) = admin.reply().decode(ApiKey::ListAcls) else {
        panic!("grants")
    };
    assert_eq!((grants.len(), grants[0].pattern.clone()), (1, text("orders.*")));
    admin.request(8, &Request::RevokeAcl(acl));
    assert!(admin.reply().ok);
    producer.request(9, &produce("orders.eu", &["a"]));
    producer.expect_error(9, Reason::PermissionDenied);
    let bad = Acl { username: text("x"), operation: text("write"), pattern: text("*") };
    admin.request(10, &Request::GrantAcl(bad));
    admin.expect_error(10, Reason::InvalidOperation);
}

#[test]
fn failed_logins_lock_the_user_out_and_the_lock_survives_a_restart() {
    let fixture = Fixture::new().with("MALACHI_MAX_AUTH_ATTEMPTS", "3");
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    for _ in 0..3 {
        assert_eq!(try_login(&fixture, "app", "wrong").err(), Some(Reason::InvalidCredentials));
    }
    assert_eq!(try_login(&fixture, "app", "app123").err(), Some(Reason::AccountLocked));
    assert!(try_login(&fixture, "admin", "admin123").is_ok(), "other users are not locked");
    assert!(broker.stop().success());
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    assert_eq!(try_login(&fixture, "app", "app123").err(), Some(Reason::AccountLocked));
}

#[test]
fn login_and_produce_rate_limits_apply() {
    let fixture = Fixture::new()
        .with("MALACHI_AUTH_RATE_LIMIT", "3")
        .with("MALACHI_AUTH_RATE_WINDOW_MS", "600000")
        .with("MALACHI_PUBLISH_RATE_LIMIT", "2")
        .with("MALACHI_PUBLISH_RATE_WINDOW_MS", "600000");
    let _broker = fixture.start();
    let mut admin = RawClient::logged_in(&fixture, "admin");
    let mut producer = RawClient::logged_in(&fixture, "producer");
    admin.request(2, &create("t"));
    assert!(admin.reply().ok);
    for id in [2, 3] {
        producer.request(id, &produce("t", &["a"]));
        assert!(producer.reply().ok);
    }
    producer.request(4, &produce("t", &["a"]));
    producer.expect_error(4, Reason::RateLimited);
    admin.request(5, &produce("t", &["a"]));
    assert!(admin.reply().ok, "the limit is per user");
    admin.request(6, &fetch("t", 0));
    assert!(admin.reply().ok);
    for _ in 0..3 {
        assert!(try_login(&fixture, "app", "app123").is_ok(), "successful logins do not count");
        assert_eq!(try_login(&fixture, "app", "wrong").err(), Some(Reason::InvalidCredentials));
    }
    assert_eq!(try_login(&fixture, "app", "app123").err(), Some(Reason::RateLimitExceeded));
    let mut mtls = RawClient::open(&fixture);
    mtls.send(&frame(3, &Request::MtlsAuth));
    mtls.expect_error(3, Reason::MtlsAuthDisabled);
}

/// Runs the CLI as an administrator. Returns stdout on success, or stderr.
fn malachi(fixture: &Fixture, args: &[&str]) -> Result<String, String> {
    crate::shell::outcome(&mut fixture.client(args))
}

#[test]
fn admin_can_unlock_a_user() {
    let fixture = Fixture::new().with("MALACHI_MAX_AUTH_ATTEMPTS", "2");
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    for _ in 0..2 {
        assert_eq!(try_login(&fixture, "app", "wrong").err(), Some(Reason::InvalidCredentials));
    }
    assert_eq!(try_login(&fixture, "app", "app123").err(), Some(Reason::AccountLocked));
    let unlock = |args: &[&str]| malachi(&fixture, &[&["user", "unlock", "app"], args].concat()).unwrap();
    assert_eq!(unlock(&["--ip", "192.0.2.7"]), "unlocked \"app\" (0 addresses)\n");
    assert_eq!(try_login(&fixture, "app", "app123").err(), Some(Reason::AccountLocked));
    assert_eq!(unlock(&[]), "unlocked \"app\" (1 addresses)\n");
    assert!(try_login(&fixture, "app", "app123").is_ok());
}

#[test]
fn role_grants_metrics_access_and_is_listed() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    // A refused role leaves no user behind, so the name is still free.
    let mut admin = RawClient::logged_in(&fixture, "admin");
    let owner = Request::CreateUserWithRole {
        username: text("eve"),
        password: text("secret-of-eve"),
        role: text("owner"),
        permissions: Vec::new(),
    };
    admin.request(2, &owner);
    admin.expect_error(2, Reason::InvalidRole);
    let create = ["user", "create", "eve", "secret-of-eve", "--perms", "", "--role", "viewer"];
    malachi(&fixture, &create).unwrap();
    let listed = malachi(&fixture, &["user", "list"]).unwrap();
    assert!(listed.lines().any(|line| line == "eve\t[]\trole=viewer"), "{listed}");
    // eve:secret-of-eve
    let metrics =
        || fixture.http_with("/metrics", "Authorization: Basic ZXZlOnNlY3JldC1vZi1ldmU=\r\n").unwrap();
    assert!(metrics().starts_with("HTTP/1.1 200"));
    assert!(metrics().contains("malachi_store_replicas 0"));
    let refused = malachi(&fixture, &["user", "role", "eve", "owner"]).unwrap_err();
    assert!(refused.starts_with("Error: invalid_role: "), "{refused}");
    malachi(&fixture, &["user", "role", "eve", "none"]).unwrap();
    assert!(metrics().starts_with("HTTP/1.1 403"));
}

#[test]
fn audit_log_records_changes_and_actors() {
    let fixture = Fixture::new().with("MALACHI_LOG_FORMAT", "json");
    let broker = fixture.start();
    malachi(&fixture, &["user", "create", "eve", "secret-of-eve", "--perms", "produce"]).unwrap();
    malachi(&fixture, &["acl", "grant", "eve", "consume", "orders.*"]).unwrap();
    malachi(&fixture, &["topic", "create", "orders", "--user", "app"]).unwrap_err();
    let mut producer = RawClient::logged_in(&fixture, "producer");
    producer.request(2, &create_user("mallory", Some("x"), &["admin"]));
    producer.expect_error(2, Reason::PermissionDenied);
    assert_eq!(try_login(&fixture, "app", "wrong").err(), Some(Reason::InvalidCredentials));
    let read_audit_log = || -> Vec<String> {
        let output = broker.output();
        let lines = output.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let audit = lines.filter(|line| line["target"] == "audit");
        let fields = ["event_type", "actor", "client", "result", "reason", "object", "detail"];
        audit.map(|line| fields.map(|field| line[field].as_str().unwrap().to_owned()).join("|")).collect()
    };
    let expected = [
        "user_created|admin|127.0.0.1|success||eve|permissions=produce",
        "acl_granted|admin|127.0.0.1|success||eve|operation=consume pattern=orders.*",
        "user_created|producer|127.0.0.1|failure|permission_denied|mallory|permissions=admin",
        "auth_failure|app|127.0.0.1|failure|invalid_password||",
    ];
    crate::process::wait_for("the audit log", || {
        let entries = read_audit_log();
        expected.iter().all(|line| entries.iter().any(|entry| entry == line))
    });
    assert!(!broker.output().contains("secret-of-eve"));
}
