//! Passwords that Kafka's AlterUserScramCredentials changes, on every port.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest};
use ring::pbkdf2;
use wire::Request;

use super::kafka_port::{Client, connect, with_kafka};
use super::log_in;
use crate::http::client::{Http, with_console};
use crate::process::raw::auth;
use crate::process::{Fixture, wait_for};

const USER: &str = "app";
const SHA_512: i8 = 2;

struct Ports {
    fixture: Fixture,
    kafka: u16,
    api: Http,
}

impl Ports {
    fn new() -> Self {
        let (fixture, kafka) = with_kafka(Fixture::new());
        let (fixture, api) = with_console(fixture.with("MALACHI_KAFKA_SCRAM", "true"));
        Self { fixture, kafka, api }
    }

    fn admin(&self) -> Client<std::net::TcpStream> {
        let mut client = connect(self.kafka);
        client.scram("admin", "admin123").unwrap();
        client
    }

    /// Sets the user's SHA-512 credential or deletes it, and returns the message of a refusal.
    fn alter(&self, password: Option<&str>) -> Result<(), String> {
        let mut request = AlterUserScramCredentialsRequest::default();
        if let Some(password) = password {
            let salt = format!("the salt of {password}");
            let mut salted = vec![0; 64];
            let iterations = 4096.try_into().unwrap();
            pbkdf2::derive(
                pbkdf2::PBKDF2_HMAC_SHA512,
                iterations,
                salt.as_bytes(),
                password.as_bytes(),
                &mut salted,
            );
            let new = ScramCredentialUpsertion::default().with_name(USER.into()).with_mechanism(SHA_512);
            let new = new.with_iterations(4096).with_salt(salt.into()).with_salted_password(salted.into());
            request.upsertions.push(new);
        } else {
            request
                .deletions
                .push(ScramCredentialDeletion::default().with_name(USER.into()).with_mechanism(SHA_512));
        }
        let result = self.admin().call_in(0, request).unwrap().results.remove(0);
        if result.error_code == 0 { Ok(()) } else { Err(result.error_message.unwrap().to_string()) }
    }

    fn listed_users(&self) -> Vec<String> {
        let response = self.admin().call_in(0, DescribeUserScramCredentialsRequest::default()).unwrap();
        response.results.iter().map(|result| result.user.to_string()).collect()
    }

    /// Whether the password logs in natively, with PLAIN, with SCRAM and over HTTP. A refusal can take a second.
    fn accept(&self, password: &str) -> [bool; 4] {
        std::thread::scope(|scope| {
            let logins = [
                scope.spawn(|| log_in(&self.fixture, &auth(USER, password)).is_ok()),
                scope.spawn(|| connect(self.kafka).offer("PLAIN", format!("\0{USER}\0{password}")).is_ok()),
                scope.spawn(|| connect(self.kafka).scram(USER, password).is_ok()),
                scope.spawn(|| self.api.try_login(USER, password).status == 200),
            ];
            logins.map(|login| login.join().unwrap())
        })
    }
}

#[test]
fn only_the_latest_password_logs_in_with_either_tool() {
    let ports = Ports::new();
    let broker = ports.fixture.start();
    assert_eq!(ports.accept("app123"), [true; 4]);
    ports.alter(Some("second")).unwrap();
    assert_eq!(ports.accept("app123"), [false; 4]);
    assert_eq!(ports.accept("second"), [true; 4]);
    assert_eq!(ports.listed_users(), [USER]);

    broker.kill();
    let _broker = ports.fixture.start();
    assert_eq!(ports.accept("app123"), [false; 4], "a default user does not get its password back");

    ports.fixture.run("user passwd app third").unwrap();
    assert_eq!(ports.accept("second"), [false; 4]);
    assert_eq!(ports.listed_users(), [""; 0]);
    assert!(ports.alter(None).unwrap_err().contains("malachi user delete"));
    assert_eq!(ports.accept("third"), [true; 4]);
}

#[test]
fn credential_of_a_development_password_admits_no_padded_one_in_production() {
    let mut ports = Ports::new();
    let broker = ports.fixture.start();
    ports.alter(Some("app123")).unwrap();
    ports.api.login(USER, "app123\0");
    assert!(broker.stop().success());

    ports.fixture = ports
        .fixture
        .with("MALACHI_CONFIG_ENV", "prod")
        .with("MALACHI_REQUIRE_TLS", "false")
        .with("MALACHI_ADMIN_PASS", "plum-Orbit-47-ladder");
    let mut broker = ports.fixture.start();
    broker.allow_log(" WARN ");
    for password in ["app123", "app123\0"] {
        assert!(log_in(&ports.fixture, &auth(USER, password)).is_err(), "{password:?}");
        assert_eq!(ports.api.try_login(USER, password).status, 403, "{password:?}");
    }
}

#[test]
fn replaced_credential_leaves_connections_open_but_opens_no_more() {
    let ports = Ports::new();
    let _broker = ports.fixture.start();
    ports.alter(Some("second")).unwrap();
    let mut open = connect(ports.kafka);
    open.scram(USER, "second").unwrap();
    ports.alter(Some("third")).unwrap();
    assert!(open.address().is_some());

    let (_connection, token) = log_in(&ports.fixture, &auth(USER, "third")).unwrap();
    ports.fixture.run("user role app viewer").unwrap();
    let browser = ports.api.login(USER, "third");
    assert_eq!(browser.get("/api/v1/me").status, 200);
    let mut overtaken = connect(ports.kafka);
    let (proof, _) = overtaken.start_scram(USER, "third");
    ports.alter(Some("fourth")).unwrap();
    let proof = kafka::messages::SaslAuthenticateRequest::default().with_auth_bytes(proof.into());
    assert!(overtaken.call(proof).is_none(), "clients retry after a disconnect");
    assert!(log_in(&ports.fixture, &Request::ResumeSession { token: Some(token.into()) }).is_err());
    assert_eq!(browser.get("/api/v1/me").status, 401);
    assert_eq!(ports.accept("third"), [false; 4]);

    ports.alter(None).unwrap();
    assert_eq!(open.address(), None);
    assert_eq!(ports.accept("fourth"), [false; 4]);
}

#[test]
fn unknown_names_get_salts_like_those_of_users_also_after_a_restart() {
    let ports = Ports::new();
    let broker = ports.fixture.start();
    let upsertion = ScramCredentialUpsertion::default().with_name(USER.into()).with_mechanism(SHA_512);
    let upsertion = upsertion.with_iterations(8192).with_salt("1k3v0qz7m2x9c4b8n6w5e0r1ty".into());
    let mut request = AlterUserScramCredentialsRequest::default();
    request.upsertions.push(upsertion.with_salted_password(vec![7; 64].into()));
    assert_eq!(ports.admin().call_in(0, request).unwrap().results[0].error_code, 0);
    let challenge = |number: usize| {
        let reply =
            connect(ports.kafka).offer("SCRAM-SHA-512", format!("n,,n=stranger{number},r=abc")).unwrap();
        let fields = Vec::from_iter(str::from_utf8(&reply.auth_bytes).unwrap().split(','));
        (BASE64.decode(&fields[1][2..]).unwrap(), fields[2].to_owned())
    };
    let is_like_java = |(salt, iterations): &(Vec<u8>, String)| {
        iterations == "i=8192" && salt.len() > 20 && salt.iter().all(u8::is_ascii_alphanumeric)
    };
    let challenges = || Vec::from_iter((0..30).map(challenge));
    wait_for("a salt like Java's", || challenges().iter().any(is_like_java));
    let before = challenges();
    assert!(before.iter().any(|(salt, iterations)| salt.len() == 16 && iterations == "i=4096"));
    assert!(broker.stop().success());
    let _broker = ports.fixture.start();
    assert_eq!(challenges(), before);
}
