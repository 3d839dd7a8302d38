//! What a broker in production refuses without being told to.

use kafka::messages::{FindCoordinatorRequest, MetadataRequest};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use serde_json::json;

use super::kafka_port::{Client, connect, with_kafka};
use super::{assert_cli_fails, log_in, path, secure};
use crate::doctor::expect;
use crate::http::client::{Http, with_console};
use crate::process::raw::auth;
use crate::process::{Fixture, write};

const PASSWORD: &str = "plum-Orbit-47-ladder";

/// The CLI logs in with `PASSWORD`.
fn production(fixture: Fixture) -> Fixture {
    fixture
        .with("MALACHI_CONFIG_ENV", "prod")
        .with("MALACHI_ADMIN_PASS", PASSWORD)
        .with("MALACHI_PASS", PASSWORD)
}

fn without_tls(fixture: Fixture) -> Fixture {
    fixture.with("MALACHI_REQUIRE_TLS", "false")
}

fn with_tls(fixture: Fixture) -> Fixture {
    fixture.run("cert init --dir . n1=127.0.0.1").unwrap();
    let [certificate, key] = ["n1.pem", "n1-key.pem"].map(|name| path(&fixture, name));
    fixture.with("MALACHI_TLS_CERTFILE", &certificate).with("MALACHI_TLS_KEYFILE", &key)
}

fn with_certificate_logins(fixture: Fixture) -> Fixture {
    let ca = path(&fixture, "ca.pem");
    fixture
        .with("MALACHI_TLS_CACERTFILE", &ca)
        .with("MALACHI_TLS_VERIFY", "verify_peer")
        .with("MALACHI_MTLS_AUTH", "true")
}

#[test]
fn development_passwords_of_a_directory_log_in_nowhere() {
    let (fixture, kafka) = with_kafka(Fixture::new().with("MALACHI_KAFKA_SCRAM", "true"));
    let (fixture, api) = with_console(fixture);
    let broker = fixture.start();
    fixture.run("user create ann consumer123 --role viewer").unwrap();
    assert!(broker.stop().success());

    let fixture = without_tls(production(fixture)).with("MALACHI_MAX_AUTH_ATTEMPTS", "1");
    let report = fixture.run("config check").unwrap();
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    type LogIn<'a> = &'a (dyn Fn(&str, &str) -> bool + Sync);
    let ways: [LogIn<'_>; 4] = [
        &|user, password| log_in(&fixture, &auth(user, password)).is_ok(),
        &|user, password| connect(kafka).offer("PLAIN", format!("\0{user}\0{password}")).is_ok(),
        &|user, password| connect(kafka).scram(user, password).is_ok(),
        &|user, password| api.try_login(user, password).status == 200,
    ];
    // Each refusal takes a second.
    std::thread::scope(|scope| {
        for (user, password) in [("admin", "admin123"), ("app", "app123"), ("ann", "consumer123")] {
            for (index, way) in ways.iter().enumerate() {
                scope.spawn(move || assert!(!way(user, password), "{user} by way {index}"));
            }
        }
    });
    // They have caused no lockout.
    assert_eq!(ways.map(|way| way("admin", PASSWORD)), [true; 4]);
    for user in ["admin", "ann", "app", "consumer", "producer"] {
        assert!(report.contains(&format!("user {user:?} has a development password")), "{report}");
    }
    expect(&fixture, "doctor", 2, &["production refuses: ann, app, consumer, producer"]);

    fixture.run("user passwd admin another-Ladder-93-plum").unwrap();
    assert!(broker.stop().success());
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    assert!(ways[0]("admin", "another-Ladder-93-plum"), "the variable replaces no other password");
}

#[test]
fn admin_returns_if_the_only_administrator_has_a_development_password() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    for line in ["user create root admin123 --perms admin", "user passwd admin demoted-Orbit-11"] {
        fixture.run(line).unwrap();
    }
    let fixture = fixture.with("MALACHI_PASS", "admin123");
    fixture.run("user perms admin none --user root").unwrap();
    assert!(broker.stop().success());

    let fixture = without_tls(fixture.with("MALACHI_CONFIG_ENV", "prod"));
    let mut broker = fixture.start();
    broker.allow_log("no administrator can log in");
    assert_cli_fails(&fixture, "user list --user root", "invalid_credentials");
    broker.wait_for_output("restart with MALACHI_ADMIN_PASS");
    assert!(broker.stop().success());

    let fixture = production(fixture);
    let mut broker = fixture.start();
    broker.allow_log("no administrator can log in");
    fixture.run("user list").unwrap();
}

#[test]
fn printed_settings_leave_room_for_a_proxy_and_a_subject_needs_no_account() {
    let fixture = Fixture::new();
    let printed = fixture.run("cert init --dir . n1=127.0.0.1").unwrap();
    assert!(printed.contains("MALACHI_TLS_CERTFILE") && !printed.contains("HTTP_TLS"), "{printed}");
    let _broker = fixture.start();
    let is_warned_of = |user| {
        let output = fixture.client(&["acl", "grant", user, "consume", "t"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("there is no user")
    };
    assert_eq!(["billing", "CN=billing"].map(is_warned_of), [true, false]);
}

#[test]
fn group_needs_a_grant() {
    let (fixture, kafka) = with_kafka(without_tls(production(Fixture::new())));
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    for line in [&format!("user create ann {PASSWORD}"), "topic create t", "acl grant ann consume t"] {
        fixture.run(&format!("{line} --user admin")).unwrap();
    }
    let mut client = connect(kafka);
    client.offer("PLAIN", format!("\0ann\0{PASSWORD}")).unwrap();
    let mut find =
        || client.call(FindCoordinatorRequest::default().with_key("billing".into())).unwrap().error_code;
    let denied = kafka::ErrorCode::GroupAuthorizationFailed.code();
    assert_eq!(find(), denied);
    assert_cli_fails(&fixture, "consume t --group billing --user ann", "permission_denied");
    fixture.run("acl grant ann group billing").unwrap();
    assert_ne!(find(), denied);
}

#[test]
fn http_ports_serve_only_the_probes_without_tls() {
    let (fixture, api) = with_console(production(with_tls(Fixture::new())));
    let broker = fixture.start();
    let dashboard = Http::dashboard(&fixture);
    let login = json!({ "username": "admin", "password": PASSWORD }).to_string();
    for (http, path) in [(&dashboard, "/login"), (&api, "/api/v1/login")] {
        assert_eq!(http.send("POST", path, &login).error(), "403 errors.auth.tls_required");
        let response = http.send_over(secure(&fixture, http.connect(), None), "POST", path, &login);
        assert!(response.ok()["token"].is_string());
        assert_eq!(http.get("/").status, 403, "no page asks for a password");
    }
    assert_eq!(dashboard.get("/metrics").status, 403);
    for probe in ["/health", "/ready"] {
        dashboard.get(probe).ok();
        dashboard.send_over(secure(&fixture, dashboard.connect(), None), "GET", probe, "").ok();
    }
    assert_eq!(fixture.run("health").unwrap(), "ready\n");
    assert!(broker.stop().success());

    let fixture = fixture.with("MALACHI_HTTP_TLS_PROXY", "true");
    let _broker = fixture.start();
    api.login("admin", PASSWORD);
}

#[test]
fn certificate_is_not_the_user_of_its_common_name() {
    let (fixture, kafka) = with_kafka(with_certificate_logins(production(with_tls(Fixture::new()))));
    let (fixture, api) = with_console(fixture);
    let read = |name| std::fs::read_to_string(path(&fixture, name)).unwrap();
    let ca =
        Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca-key.pem")).unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "admin");
    params.distinguished_name.push(DnType::OrganizationName, "Marketing");
    write(&fixture.dir.path().join("other.pem"), &params.signed_by(&key, &ca).unwrap().pem());
    write(&fixture.dir.path().join("other-key.pem"), &key.serialize_pem());
    let _broker = fixture.start();

    let flags = "--ca ca.pem --cert other.pem --cert-key other-key.pem";
    let natively = |line: &str| {
        crate::shell::outcome(fixture.cli(&format!("{line} {flags}")).env_remove("MALACHI_PASS"))
    };
    assert!(natively("user list").unwrap_err().contains("permission_denied"));
    let over_http = |path| api.send_over(secure(&fixture, api.connect(), Some("other")), "GET", path, "");
    assert_eq!(over_http("/api/v1/users").status, 403);

    // The subject's grants apply on every port, and so does a deny rule that was written for the common name.
    for line in [
        "topic create news",
        "topic create payroll",
        "acl grant O=Marketing,CN=admin consume *",
        "acl add deny admin all --topic payroll",
    ] {
        fixture.run(&format!("{line} --ca ca.pem --user admin")).unwrap();
    }
    let mut client = Client(secure(&fixture, connect(kafka).0, Some("other")));
    let topics = client.call(MetadataRequest::default().with_topics(None)).unwrap().topics;
    for listed in [natively("topic list").unwrap(), format!("{topics:?}")] {
        assert!(listed.contains("news") && !listed.contains("payroll"), "{listed}");
    }
}

#[test]
fn last_administrator_stays_before_and_after_an_upgrade_is_finalized() {
    for version in ["6", "7"] {
        let (fixture, api) = with_console(Fixture::new().with("MALACHI_RA_MACHINE_VERSION", version));
        let _broker = fixture.start();
        // A deny rule could stop this one.
        fixture.run("user create ann admin123 --role admin").unwrap();
        for line in ["user perms admin consume", "user delete admin --yes"] {
            assert_cli_fails(&fixture, line, "last_administrator");
        }
        let refusal = api.login("ann", "admin123").delete("/api/v1/users/admin");
        assert_eq!(refusal.error(), "409 errors.user.last_administrator");
        fixture.run("user perms ann admin").unwrap();
        fixture.run("user delete admin --yes").unwrap();
    }
}

#[test]
fn administrator_with_a_development_password_replaces_no_other() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    fixture.run("user create root admin123 --perms admin").unwrap();
    assert!(broker.stop().success());

    let fixture = without_tls(production(fixture));
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    for line in ["user perms admin consume", "user delete admin --yes"] {
        assert_cli_fails(&fixture, line, "last_administrator");
    }
    fixture.run("user passwd root another-Ladder-93-plum").unwrap();
    fixture.run("user delete admin --yes").unwrap();
}

#[test]
fn check_and_doctor_name_whom_the_upgrade_locks_out() {
    let fixture =
        with_certificate_logins(production(with_tls(Fixture::new()))).with("MALACHI_RA_MACHINE_VERSION", "6");
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    for line in [&format!("user create ann {PASSWORD}"), "acl grant ann consume t"] {
        fixture.run(&format!("{line} --ca ca.pem --user admin")).unwrap();
    }
    let findings = ["can use no consumer group: ann", "no longer as: admin, ann", "proxies that use http://"];
    expect(&fixture, "doctor --ca ca.pem", 2, &findings);
    expect(&fixture, "config check", 0, &findings);
    let fixture = fixture
        .with("MALACHI_GROUP_ACL_STRICT", "false")
        .with("MALACHI_MTLS_POLICY", "by_port")
        .with("MALACHI_HTTP_TLS_PROXY", "true");
    assert_eq!(fixture.run("config check").unwrap(), "the configuration is valid\n");
}
