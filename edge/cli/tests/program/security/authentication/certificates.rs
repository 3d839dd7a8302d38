//! One certificate on all the ports, which know it by two names.

use std::io::Read;

use kafka::messages::MetadataRequest;

use super::kafka_port::{Client, connect, with_kafka};
use super::{assert_cli_fails, path, secure};
use crate::http::client::with_console;
use crate::process::{Fixture, wait_for};
use crate::shell::text;

#[test]
fn what_stops_a_certificate_on_one_port_stops_it_on_all() {
    let (fixture, kafka) = with_kafka(Fixture::new());
    let (mut fixture, api) = with_console(fixture);
    fixture.run("cert init --dir . n1=127.0.0.1").unwrap();
    fixture.run("cert client --dir . alice").unwrap();
    fixture.env.push(("MALACHI_TLS_CACERTFILE".to_owned(), path(&fixture, "ca.pem")));
    for prefix in ["MALACHI_TLS", "MALACHI_HTTP_TLS"] {
        fixture.env.push((format!("{prefix}_CERTFILE"), path(&fixture, "n1.pem")));
        fixture.env.push((format!("{prefix}_KEYFILE"), path(&fixture, "n1-key.pem")));
    }
    let fixture = fixture
        .with("MALACHI_ENABLE_TLS", "true")
        .with("MALACHI_TLS_VERIFY", "verify_peer")
        .with("MALACHI_MTLS_AUTH", "true")
        .with("MALACHI_MTLS_POLICY", "by_port");
    let _broker = fixture.spawn();
    let admin = |line: &str| fixture.run(&format!("{line} --ca ca.pem"));
    wait_for("a login", || admin("topic list").is_ok());
    for line in [
        "user create alice --role viewer",
        "topic create news",
        "topic create payroll",
        "topic create plans",
        "acl add allow * read --topic *",
    ] {
        admin(line).unwrap();
    }
    let connect_to_kafka = || Client(secure(&fixture, connect(kafka).0, Some("alice")));
    let mut open = connect_to_kafka();
    let all_topics = MetadataRequest::default().with_topics(None);
    assert_eq!(open.call(all_topics.clone()).unwrap().topics.len(), 3);

    admin("acl add deny alice all --topic payroll").unwrap();
    admin("acl add deny CN=alice all --topic plans").unwrap();
    let list_natively = "topic list --ca ca.pem --cert alice.pem --cert-key alice-key.pem";
    let list_over_http =
        || api.send_over(secure(&fixture, api.connect(), Some("alice")), "GET", "/api/v1/topics", "");
    for listed in [
        format!("{:?}", open.call(all_topics.clone()).unwrap().topics),
        fixture.run(list_natively).unwrap(),
        list_over_http().ok().to_string(),
    ] {
        assert_eq!(
            ["news", "payroll", "plans"].map(|topic| listed.contains(topic)),
            [true, false, false],
            "{listed}"
        );
    }
    let verdict = fixture.cli("acl check CN=alice read --topic payroll --ca ca.pem").output().unwrap();
    assert!(text(&verdict.stdout).starts_with("denied") && text(&verdict.stdout).contains("User:alice"));

    let deletion = fixture.cli("user delete alice --ca ca.pem").output().unwrap();
    assert!(text(&deletion.stderr).contains("Only a deny rule is permanent"), "{deletion:?}");
    let closed = open.0.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(closed, Ok(0) | Err(std::io::ErrorKind::UnexpectedEof)), "{closed:?}");
    assert!(connect_to_kafka().call(all_topics).is_none());
    assert_cli_fails(&fixture, list_natively, "invalid_credentials");
    assert_eq!(list_over_http().status, 401);
}
