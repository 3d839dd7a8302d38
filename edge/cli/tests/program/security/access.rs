//! Least privilege: grants, revocation, passwords, import and export, names and the development bind address.

use std::net::TcpStream;

use serde_json::{Value, json};
use wire::{Reason, Request};

use crate::http::client::with_console;
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes, wait_for_topic};
use crate::process::raw::{RawClient, text};
use crate::process::{Fixture, wait_for, write};

const ADMIN: (&str, &str) = ("admin", "admin123");
const STRONG: &str = "correct-horse-battery";

/// Runs the CLI and returns its stdout followed by its stderr.
fn run(fixture: &Fixture, (user, password): (&str, &str), line: &str) -> Result<String, String> {
    let mut command = fixture.client(&line.split(' ').collect::<Vec<_>>());
    let output = command.env("MALACHI_USER", user).env("MALACHI_PASS", password).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
fn assert_refused(result: Result<String, String>, reason: &str) {
    assert!(result.as_ref().is_err_and(|text| text.contains(reason)), "{result:?}");
}

#[test]
fn tenant_diagnoses_its_own_resources_and_an_operator_the_cluster() {
    let fixture = Fixture::new().with("MALACHI_ACL_STRICT", "true").with("MALACHI_NODE_NAME", "n1");
    let (fixture, api) = with_console(fixture);
    let _broker = fixture.start();
    let admin = |line: &str| run(&fixture, ADMIN, line).unwrap();
    let app = |line: &str| run(&fixture, ("app", "app123"), line);
    admin("topic create orders");
    admin("produce orders --sample 1");
    admin("topic create payroll");
    admin("acl grant app consume orders");
    admin("acl grant consumer group theirs");
    for line in ["explain range orders 0", "explain group orders mine", "segment ls orders"] {
        let shown = app(line).unwrap();
        assert!(shown.contains("n1"), "{line}: {shown}");
    }
    assert!(app("policy get orders").unwrap().contains("retention.max_age_ms"));
    admin("group create orders mine --to-start");
    let http = api.login("app", "app123");
    let status = |path: String| http.get(&format!("/api/v1/topics/{path}")).status;
    for path in ["", "/ranges", "/ranges/0/explain", "/segments", "/groups/mine", "/groups/mine/explain"] {
        let statuses = ["orders", "payroll", "absent"].map(|topic| status(format!("{topic}{path}")));
        assert_eq!(statuses, [200, 403, 403], "{path}");
    }
    for path in ["", "/explain", "/next-records"] {
        let statuses = ["mine", "theirs"].map(|group| status(format!("orders/groups/{group}{path}")));
        assert_eq!(statuses, [200, 403], "{path}");
    }
    let foreign = [
        "policy get payroll",
        "explain range payroll 0",
        "explain group orders theirs",
        "explain node n1",
        "cluster status",
        "topic seal payroll --yes",
    ];
    for line in foreign {
        assert_refused(app(line), "permission_denied");
    }
    admin("user role app operator");
    for line in foreign {
        app(line).unwrap();
    }
    assert_refused(app("user list"), "permission_denied");

    admin("user role app admin");
    app("user list").unwrap();
    // No role reaches records, not by a backup either.
    let mut client = RawClient::logged_in(&fixture, "app");
    let export = Request::Backup(wire::backup::Request::Export { topic: "payroll".into() });
    let cut = Request::Backup(wire::backup::Request::BeginCut);
    for request in [crate::process::raw::fetch("payroll", 0), export, cut] {
        client.request(2, &request);
        client.expect_error(2, Reason::PermissionDenied);
    }
}

#[test]
fn change_of_a_topic_needs_its_own_operations_and_is_denied_as_a_whole() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let admin = |line: &str| run(&fixture, ADMIN, line).unwrap();
    let app = |line: &str| run(&fixture, ("app", "app123"), line);
    let described = |topic: &str| admin(&format!("topic describe {topic} --json"));
    admin("topic create fixed --partitions 2");
    admin("topic create elastic");
    admin("acl add allow app alter --topic fixed");
    admin("acl add allow app alter_configs --topic elastic");

    for (topic, shape) in [("fixed", "--elastic"), ("elastic", "--ranges 2"), ("elastic", "--pin")] {
        let before = described(topic);
        assert_refused(app(&format!("topic alter {topic} {shape} --replicas 1 --yes")), "permission_denied");
        assert_eq!(described(topic), before, "{shape}");
    }
    app("topic alter fixed --partitions 3 --yes").unwrap();
    app("topic alter elastic --replicas 1").unwrap();
}

#[test]
fn deny_rule_is_enforced_and_shown_until_it_is_removed() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let admin = |line: &str| run(&fixture, ADMIN, line).unwrap();
    let app = ("app", "app123");
    let http = api.login(app.0, app.1);
    admin("topic create orders");
    admin("acl add deny * all --topic * --from 10.0.0.1");
    for (void, why) in [
        ("all --cluster --from localhost", "not a name"),
        ("read --cluster", "only these operations"),
        ("all --topic orders,payroll", "no topic can match"),
        ("all --group *-secret", "only a final"),
    ] {
        assert_refused(run(&fixture, ADMIN, &format!("acl add deny app {void}")), why);
    }
    let rule = "deny app all --topic ord* --from 127.0.0.1";
    admin(&format!("acl add {rule}"));
    assert!(admin("acl grant app consume orders").contains("another rule still applies: deny"));
    assert!(!run(&fixture, app, "topic list").unwrap().contains("orders"));
    assert_eq!(http.get("/api/v1/topics/orders/records").status, 403);

    let listed = admin("acl list app");
    let expected = [
        "consume\torders",
        "rule\tdeny User:* all on topic \"*\" from 10.0.0.1",
        "rule\tdeny User:app all on topic prefix \"ord\" from 127.0.0.1",
    ];
    assert_eq!(Vec::from_iter(listed.lines()), expected);
    let console = api.login(ADMIN.0, ADMIN.1);
    assert_eq!(console.get("/api/v1/users/app/acls").ok()["rules"][1]["pattern_type"], "prefixed");
    assert_eq!(console.get("/api/v1/acls").ok()["rules"].as_array().unwrap().len(), 4);

    assert!(admin(&format!("acl remove {rule}")).starts_with("removed"));
    assert!(run(&fixture, app, "topic list").unwrap().contains("orders"));
    http.get("/api/v1/topics/orders/records").ok();
}

#[test]
fn new_user_has_exactly_the_granted_access() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let admin = |line: &str| run(&fixture, ADMIN, line).unwrap();
    admin("topic create orders");
    admin("topic create payroll");
    admin("group create orders billing --to-start");
    let created = admin("user create reports");
    let reports = ("reports", created.split("password: ").nth(1).unwrap().trim());
    assert!(!admin("acl grant reports consume o*").contains("warning"));
    let http = api.login(reports.0, reports.1);
    http.get("/api/v1/topics/orders/records?group=billing").ok();
    assert_eq!(http.get("/api/v1/topics/payroll/records").status, 403);
    assert_eq!(
        http.post("/api/v1/topics/orders/records", json!({ "records": [{ "value": "v" }] })).status,
        403
    );
    for line in [
        "group reset orders billing --to-end --yes",
        "group delete orders billing --yes",
        "user perms reports admin",
        "user export",
    ] {
        assert_refused(run(&fixture, reports, line), "permission_denied");
    }
    admin("acl grant app group bill*");
    assert_eq!(http.get("/api/v1/topics/orders/records?group=billing").status, 403);
    run(&fixture, ("app", "app123"), "group delete orders billing --yes").unwrap();

    assert!(admin("acl grant app consume o*").contains("global consume permission"));
    let http_admin = api.login(ADMIN.0, ADMIN.1);
    http_admin.post("/api/v1/users", json!({ "username": "ann", "password": STRONG })).ok();
    assert!(admin("user list").contains("ann\t[]"));
    http_admin.put("/api/v1/users/ann/permissions", json!({ "permissions": ["produce"] })).ok();
    let granted =
        http_admin.post("/api/v1/users/ann/acls", json!({ "operation": "produce", "pattern": "t" }));
    assert!(granted.ok()["warning"].as_str().unwrap().contains("global produce permission"));

    let mut tail = http.events("/api/v1/topics/orders/records/tail");
    tail.next().unwrap();
    admin("acl revoke reports consume o*");
    assert_eq!(tail.last().unwrap().name, "end");
}

#[test]
fn revocation_ends_idle_streams_long_polls_and_membership_on_every_node() {
    let nodes = three_nodes();
    let runtime = runtime();
    let _brokers = start_cluster(&nodes);
    create_topic(&nodes[0], "t", &runtime);
    let mut consumers = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        wait_for_topic(node, "t", &runtime);
        let [streaming, polling] = ["s", "p"].map(|kind| text(&format!("{kind}{index}")));
        let subscribe = wire::request::Subscribe {
            topic: text("t"),
            group: text("g"),
            member: streaming,
            window: 0,
            max: 0,
            process: None,
        };
        let fetch = wire::request::Fetch {
            topic: text("t"),
            cursor: None,
            group: text("g"),
            member: polling,
            max: 0,
            wait_ms: 30_000,
        };
        for request in [Request::Subscribe(subscribe), Request::Fetch(fetch)] {
            let mut consumer = RawClient::logged_in(&node.fixture, "consumer");
            consumer.request(2, &request);
            consumers.push(consumer);
        }
    }
    let admin = runtime.block_on(nodes[0].admin());
    let members = || match runtime.block_on(admin.describe_group("t", b"g")) {
        Ok(group) => Some(group.members.len()),
        // A group that never committed ends with its last member.
        Err(error) => (error.reason() == Some(Reason::NoSuchGroup)).then_some(0),
    };
    wait_for("the members to join", || members() == Some(6));
    wait_for("the revocation", || run(&nodes[0].fixture, ADMIN, "user perms consumer none").is_ok());
    consumers.iter_mut().for_each(|consumer| consumer.expect_error(2, Reason::PermissionDenied));
    wait_for("the members to leave", || members() == Some(0));
}

#[test]
fn users_change_their_own_password_and_wrong_guesses_lock_them_out() {
    let (fixture, api) = with_console(Fixture::new().with("MALACHI_MAX_AUTH_ATTEMPTS", "2"));
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    let change = |current, new| json!({ "current_password": current, "new_password": new });
    assert_refused(run(&fixture, ("app", "app123"), "user passwd admin mine"), "permission_denied");
    run(&fixture, ("app", "app123"), "user passwd app second").unwrap();
    api.login("app", "second").put("/api/v1/me/password", change("second", "app123")).ok();

    let http = api.login("app", "app123");
    let mut raw = RawClient::logged_in(&fixture, "app");
    raw.request(2, &Request::ChangeOwnPassword { current_password: text("guess"), new_password: text("x") });
    raw.expect_error(2, Reason::InvalidCredentials);
    raw.expect_closed();
    assert_eq!(http.put("/api/v1/me/password", change("guess", "x")).status, 403);
    assert!(http.put("/api/v1/me/password", change("app123", "x")).error().ends_with("account_locked"));
}

#[test]
fn production_refuses_trivial_passwords_on_every_surface() {
    let production = |password| {
        let fixture = Fixture::new().with("MALACHI_CONFIG_ENV", "prod").with("MALACHI_REQUIRE_TLS", "false");
        fixture.with("MALACHI_ADMIN_PASS", password)
    };
    assert!(production("Admin2026!").start_expecting_failure().1.contains("not an acceptable password"));
    let (fixture, api) = with_console(production(STRONG));
    let mut broker = fixture.start();
    broker.allow_log("TLS");
    for line in ["user create ann x", "user passwd admin Password1"] {
        assert_refused(run(&fixture, ("admin", STRONG), line), "invalid_password");
    }
    let created = api
        .login("admin", STRONG)
        .post("/api/v1/users", json!({ "username": "reports", "password": "reports123" }));
    assert!(created.error().ends_with("invalid_password"));
    assert!(TcpStream::connect(("127.0.0.2", fixture.port)).is_ok(), "production listens on all addresses");
}

#[test]
fn development_listens_on_one_loopback_address() {
    let node = Node::new("n1");
    let seed = node.seed_entry();
    let (fixture, api) = with_console(node.fixture.with("MALACHI_LOG_NODES", &seed));
    let mut broker = fixture.start();
    broker.allow_log("peer");
    for port in [fixture.port, fixture.http_port, api.port, node.peer_port] {
        wait_for("the listener", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        assert!(TcpStream::connect(("127.0.0.2", port)).is_err());
    }
}

#[test]
fn imported_users_log_in_and_are_exported_without_hashes() {
    // A test vector of the Argon2 reference implementation, for the password "password".
    const HASH: &str = "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";
    // Small frames force the export into several pages.
    let (fixture, api) = with_console(Fixture::new().with("MALACHI_MAX_FRAME_SIZE", "1024"));
    let _broker = fixture.start();
    let entries = |name| {
        json!([
            { "username": name, "password_hash": HASH, "permissions": ["consume"], "role": "viewer" },
            { "username": "admin", "password_hash": HASH },
            { "username": "costly", "password_hash": HASH.replace("m=256", "m=4194304") },
            { "username": "a\nb", "password_hash": HASH },
            { "username": "root", "password_hash": HASH, "role": "root" },
            7,
        ])
    };
    let file = fixture.dir.path().join("users.json");
    write(&file, &entries("ann").to_string());
    let import = format!("user import {}", file.display());
    assert_refused(run(&fixture, ("app", "app123"), &import), "permission_denied");
    assert!(run(&fixture, ADMIN, &import).unwrap().starts_with("imported 1, skipped 5\n"));
    let admin = api.login(ADMIN.0, ADMIN.1);
    let report = admin.post("/api/v1/user-import", json!({ "users": entries("bob") })).ok();
    assert_eq!([&report["imported"], &report["skipped"]], [1, 5]);
    assert_eq!(api.login("ann", "password").get("/api/v1/me").ok()["role"], "viewer");

    let export = run(&fixture, ADMIN, "user export").unwrap();
    let users: Vec<Value> = serde_json::from_str(&export).unwrap();
    assert!(users.len() == 6 && users[1]["created_at"].as_u64() > Some(0) && !export.contains("argon2"));
    let page = admin.get("/api/v1/user-export?after=admin&limit=1").ok();
    assert_eq!(page, json!({ "users": [users[1]], "next": "ann" }));
}

#[test]
fn hostile_names_are_refused_and_never_printed_raw() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    run(&fixture, ADMIN, "topic create t").unwrap();
    let mut printed = String::new();
    for line in [
        "topic create N",
        "user create N",
        "policy define N",
        "group create t N --to-end",
        "acl grant app group N",
        "subscribe t --group N",
        "consume t --group g --member N",
    ] {
        let error = run(&fixture, ADMIN, &line.replace('N', "a\u{202e}\x1b[2J\nforged")).unwrap_err();
        assert!(error.contains("Error: invalid_"), "{line}: {error:?}");
        printed += &error;
    }
    assert_refused(run(&fixture, ADMIN, "policy define a\"b"), "invalid_policy");
    printed += &broker.wait_for_output("invalid_acl");
    assert!(!printed.contains(['\u{202e}', '\x1b']) && !printed.contains("\nforged"), "{printed:?}");
}
