//! Certificates as operators make them with OpenSSL: with P-521 keys, and of X.509 version 1.

use std::process::Command;

use crate::process::{Broker, Fixture};
use crate::shell::outcome;

/// A CA of version 1, and from it a certificate `v1` and a certificate `v3`. Every key has the curve P-521.
const ISSUE: &str = "
    request() { openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -keyout $1.key -subj /CN=$1; }
    printf 'subjectAltName=IP:127.0.0.1' > extensions
    request ca | openssl x509 -req -signkey ca.key -out ca.pem
    request v1 | openssl x509 -req -CA ca.pem -CAkey ca.key -set_serial 1 -days 99 -out v1.pem
    request v3 | openssl x509 -req -CA ca.pem -CAkey ca.key -set_serial 2 -days 99 -out v3.pem -extfile extensions";

/// A broker that presents the certificate `name`, and verifies those of its clients.
fn start(name: &str) -> (Fixture, Broker) {
    let fixture = Fixture::new();
    outcome(Command::new("sh").args(["-ec", ISSUE]).current_dir(&fixture.dir)).unwrap();
    let dir = fixture.dir.path().display().to_string();
    let fixture = fixture
        .with("MALACHI_ENABLE_TLS", "true")
        .with("MALACHI_TLS_CERTFILE", &format!("{dir}/{name}.pem"))
        .with("MALACHI_TLS_KEYFILE", &format!("{dir}/{name}.key"))
        .with("MALACHI_TLS_CACERTFILE", &format!("{dir}/ca.pem"))
        .with("MALACHI_TLS_VERIFY", "verify_peer")
        .with("MALACHI_PASS", "admin123");
    let mut broker = fixture.spawn();
    broker.allow_log("X.509 version 1");
    broker.wait_for_output("ready port=");
    (fixture, broker)
}

fn list(fixture: &Fixture, flags: &str) -> Result<String, String> {
    fixture.run(&format!("topic list --host 127.0.0.1 --ca ca.pem --user admin {flags}"))
}

#[test]
#[ignore = "needs openssl"]
fn p521_is_accepted_and_a_client_of_version_1_is_explained() {
    let (fixture, broker) = start("v3");
    list(&fixture, "--cert v3.pem --cert-key v3.key").unwrap();
    let refusal = list(&fixture, "--cert v1.pem --cert-key v1.key").unwrap_err();
    assert!(refusal.contains("X.509 version 1") && refusal.contains("-extfile"), "{refusal}");
    assert!(broker.wait_for_output("refused a client certificate").contains("X.509 version 1"));
    let mismatch = list(&fixture, "--cert v1.pem --cert-key v3.key").unwrap_err();
    assert!(mismatch.contains("KeyMismatch"), "{mismatch}");
}

#[test]
#[ignore = "needs openssl"]
fn server_of_version_1_serves_other_clients_and_is_explained_to_ours() {
    let (fixture, broker) = start("v1");
    broker.wait_for_output("Malachi's own clients cannot connect");
    let script = format!(
        "openssl s_client -verify_return_error -CAfile ca.pem -connect {} </dev/null",
        fixture.address()
    );
    let printed = outcome(Command::new("sh").args(["-c", &script]).current_dir(&fixture.dir)).unwrap();
    assert!(printed.contains("Verification: OK"), "{printed}");
    let refusal = list(&fixture, "").unwrap_err();
    assert!(refusal.contains("X.509 version 1") && !refusal.contains("host name"), "{refusal}");
}
