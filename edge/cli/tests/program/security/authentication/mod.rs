//! Login by certificate and by token, and the checks that precede any login.

mod certificates;
mod credentials;
pub(crate) mod kafka_port;
mod production;
mod provider;
mod sign_on;
mod tokens;

use std::net::TcpStream;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use wire::{ApiKey, Payload, Reason, Request, Response, features};

use crate::http::client::{Http, with_console};
use crate::process::raw::RawClient;
use crate::process::{Fixture, wait_for};
use crate::shell::text;

fn path(fixture: &Fixture, name: &str) -> String {
    fixture.dir.path().join(name).display().to_string()
}

#[track_caller]
fn assert_cli_fails(fixture: &Fixture, line: &str, code: &str) {
    let report = fixture.run(line).unwrap_err();
    assert!(report.contains(code), "{report}");
}

/// Returns the connection and its session token.
fn log_in(fixture: &Fixture, login: &Request) -> Result<(RawClient, String), Reason> {
    let mut raw = RawClient::open(fixture);
    raw.request(1, login);
    match raw.reply().decode(login.api_key()).unwrap() {
        Response::Ok(Payload::Token(token)) => Ok((raw, text(&token))),
        Response::Error(reason) => Err(reason),
        other => panic!("{other:?}"),
    }
}

/// Starts TLS, with the client certificate of that name.
fn secure(
    fixture: &Fixture,
    stream: TcpStream,
    name: Option<&str>,
) -> rustls::StreamOwned<rustls::ClientConnection, TcpStream> {
    let load = |name: &str| CertificateDer::from_pem_file(path(fixture, &format!("{name}.pem"))).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(load("ca")).unwrap();
    let config = crate::process::tls_client().with_root_certificates(roots);
    let config = match name {
        None => config.with_no_client_auth(),
        Some(name) => {
            let key = PrivateKeyDer::from_pem_file(path(fixture, &format!("{name}-key.pem"))).unwrap();
            config.with_client_auth_cert(vec![load(name)], key).unwrap()
        }
    };
    let tls = rustls::ClientConnection::new(Arc::new(config), "127.0.0.1".try_into().unwrap()).unwrap();
    rustls::StreamOwned::new(tls, stream)
}

#[test]
fn a_verified_certificate_logs_in_as_its_user() {
    let (fixture, kafka) = kafka_port::with_kafka(Fixture::new());
    let (mut fixture, api) = with_console(fixture);
    for line in [
        "init --dir . n1=127.0.0.1",
        "client --dir . consumer",
        "client --dir . stranger",
        "init --dir foreign n1=127.0.0.1",
        "client --dir foreign consumer",
    ] {
        fixture.run(&format!("cert {line}")).unwrap();
    }
    for (name, file) in [
        ("TLS_CACERTFILE", "ca.pem"),
        ("TLS_CERTFILE", "n1.pem"),
        ("TLS_KEYFILE", "n1-key.pem"),
        ("HTTP_TLS_CERTFILE", "n1.pem"),
        ("HTTP_TLS_KEYFILE", "n1-key.pem"),
    ] {
        fixture.env.push((format!("MALACHI_{name}"), path(&fixture, file)));
    }
    let fixture = fixture
        .with("MALACHI_ENABLE_TLS", "true")
        .with("MALACHI_TLS_VERIFY", "verify_peer")
        .with("MALACHI_MTLS_AUTH", "true")
        .with("MALACHI_MTLS_POLICY", "by_port")
        .with("MALACHI_MAX_AUTH_ATTEMPTS", "1");
    let mut broker = fixture.spawn();
    broker.allow_log("locked");
    let by =
        |name: &str, line: &str| format!("{line} --ca ca.pem --cert {name}.pem --cert-key {name}-key.pem");
    wait_for("a login", || fixture.run(&by("consumer", "topic list")).is_ok());
    assert_cli_fails(&fixture, &by("consumer", "user list"), "permission_denied");
    assert_cli_fails(&fixture, &by("stranger", "topic list"), "invalid_credentials");
    broker.wait_for_output("unknown_identity");
    assert_cli_fails(&fixture, &by("foreign/consumer", "topic list"), "alert");

    // With a user, the password counts. A certificate neither feels nor clears that password's lockout.
    let wrong_password = by("consumer", "user list --user consumer");
    assert_cli_fails(&fixture, &wrong_password, "invalid_credentials");
    fixture.run(&by("consumer", "topic list")).unwrap();
    assert_cli_fails(&fixture, &wrong_password, "account_locked");

    fixture.run("user role consumer viewer --ca ca.pem").unwrap();
    let sees_topic = |name| {
        let mut client = kafka_port::Client(secure(&fixture, kafka_port::connect(kafka).0, name));
        let request = ::kafka::messages::MetadataRequest::default().with_topics(None);
        !client.call(request).expect("a subject needs no account").topics.is_empty()
    };
    fixture.run("topic create t --ca ca.pem").unwrap();
    assert!(sees_topic(None));
    assert!(!sees_topic(Some("stranger")), "a certificate must not become the anonymous user");
    fixture.run("acl grant CN=stranger consume t --ca ca.pem").unwrap();
    assert!(sees_topic(Some("stranger")));
    assert!(!sees_topic(Some("consumer")), "Kafka's principal is CN=consumer");
    let me = |api: &Http, name| api.send_over(secure(&fixture, api.connect(), name), "GET", "/api/v1/me", "");
    assert_eq!(me(&api, Some("consumer")).ok()["username"], "consumer");
    assert_eq!(me(&api, Some("stranger")).error(), "401 errors.auth.invalid_credentials");
    assert_eq!(me(&api, None).error(), "401 errors.auth.authentication_required");
    assert_eq!(me(&api.with("Authorization", "Bearer wrong"), Some("consumer")).status, 401);
}

#[test]
fn refusals_follow_the_order_of_the_protocol() {
    let fixture = Fixture::new()
        .with("MALACHI_MTLS_AUTH", "true")
        .with("MALACHI_OIDC_AUTH", "true")
        .with("MALACHI_AUTH_RATE_LIMIT", "1");
    let certificate = Request::MtlsAuth;
    let token = Request::TokenAuth { jwt: None };
    let start = |fixture: &Fixture| {
        let mut broker = fixture.start();
        ["OIDC_ISSUER", "TLS_VERIFY"].into_iter().for_each(|name| broker.allow_log(name));
        broker.wait_for_output("token login is misconfigured");
        broker
    };
    let broker = start(&fixture);
    assert_eq!(log_in(&fixture, &certificate).err(), Some(Reason::MtlsAuthUnavailable));
    broker.kill();

    let fixture = fixture.with("MALACHI_TLS_VERIFY", "verify_peer");
    let _broker = start(&fixture);
    assert_eq!(log_in(&fixture, &token).err(), Some(Reason::OidcMisconfigured));
    assert_eq!(log_in(&fixture, &certificate).err(), Some(Reason::NoPeerCertificate));
    // Only wrong passwords use up the address's limit, and only passwords are refused by it.
    let guess = |user: &'static str| {
        log_in(&fixture, &Request::Auth { username: Some(user.into()), password: Some("wrong".into()) }).err()
    };
    assert_eq!(["", "", "app"].map(guess), [Some(Reason::InvalidCredentials); 3]);
    assert_eq!(guess("admin"), Some(Reason::RateLimitExceeded));
    assert_eq!(log_in(&fixture, &certificate).err(), Some(Reason::NoPeerCertificate));
    assert_eq!(log_in(&fixture, &token).err(), Some(Reason::OidcMisconfigured));
}

#[test]
fn no_password_reaches_a_broker_that_it_is_not_meant_for() {
    const PASSWORD: &str = "correct-horse-battery";
    let mut fixture = Fixture::new()
        .with("MALACHI_CONFIG_ENV", "prod")
        .with("MALACHI_REQUIRE_TLS", "false")
        .with("MALACHI_ADMIN_PASS", PASSWORD)
        .with("MALACHI_MAX_AUTH_ATTEMPTS", "1");
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    assert_cli_fails(&fixture, "user list", "credentials_required");
    assert_cli_fails(&fixture, "loadtest --user admin", "credentials_required");
    fixture = fixture.with("MALACHI_PASS", "of-another-cluster");
    assert_cli_fails(&fixture, &format!("user list --cluster-id {:032}", 1), "wrong_cluster");
    // Any of those passwords would have locked the account.
    fixture = fixture.with("MALACHI_PASS", PASSWORD);
    fixture.run("user list").unwrap();

    let hello = |features| Request::Hello { client: Some("test".into()), features, software: String::new() };
    assert_eq!(log_in(&fixture, &hello(0)).err(), Some(Reason::AuthRequired));
    let mut raw = RawClient::open(&fixture);
    raw.request(1, &hello(u64::MAX));
    let Ok(Response::Ok(Payload::Hello(early))) = raw.reply().decode(ApiKey::Hello) else {
        panic!("no hello")
    };
    assert_eq!(
        (early.features, early.server),
        (features::EARLY_HELLO | features::CLUSTER_ID, "malachi".into())
    );
    raw.request(2, &hello(u64::MAX));
    raw.expect_error(2, Reason::AuthRequired);
}
