//! Logins on the Kafka ports, and when those ports are open.

use std::io::{Read, Write};
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka::batch::{Codec, Record};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{
    MetadataRequest, ProduceRequest, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use ring::{digest, hmac, pbkdf2};

use super::{path, secure};
use crate::http::client::with_console;
use crate::process::raw::{RawClient, auth};
use crate::process::{DEADLINE, Fixture, ports, wait_for};

pub(crate) fn with_kafka(fixture: Fixture) -> (Fixture, u16) {
    let [port] = ports::allocate();
    (fixture.with("MALACHI_KAFKA_PORT", &port.to_string()), port)
}

pub(crate) struct Client<S>(pub(crate) S);

pub(crate) fn connect(port: u16) -> Client<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    Client(stream)
}

impl<S: Read + Write> Client<S> {
    /// Returns `None` if the broker closes the connection.
    pub(crate) fn call<R: kafka::client::Request>(&mut self, request: R) -> Option<R::Response> {
        self.call_in(R::VERSIONS.min.max(1), request)
    }

    pub(crate) fn call_in<R: kafka::client::Request>(
        &mut self,
        version: i16,
        request: R,
    ) -> Option<R::Response> {
        self.0.write_all(&kafka::client::request(version, 7, &request)).ok()?;
        self.receive::<R>(version)
    }

    pub(crate) fn receive<R: kafka::client::Request>(&mut self, version: i16) -> Option<R::Response> {
        let mut length = [0; 4];
        let read = self.0.read_exact(&mut length);
        read.inspect_err(|error| assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock)).ok()?;
        let mut body = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut body).unwrap();
        Some(kafka::client::response::<R>(version, [&length[..], &body].concat().into()).unwrap().1)
    }

    /// The broker's advertised address, if it serves this client.
    pub(super) fn address(&mut self) -> Option<String> {
        let brokers = self.call(MetadataRequest::default())?.brokers;
        Some(format!("{}:{}", brokers[0].host, brokers[0].port))
    }

    pub(crate) fn offer(
        &mut self,
        mechanism: &'static str,
        message: String,
    ) -> Result<SaslAuthenticateResponse, String> {
        assert_eq!(
            self.call(SaslHandshakeRequest::default().with_mechanism(mechanism.into())).unwrap().error_code,
            0
        );
        self.authenticate(message)
    }

    fn authenticate(&mut self, message: String) -> Result<SaslAuthenticateResponse, String> {
        let response = self.call(SaslAuthenticateRequest::default().with_auth_bytes(message.into())).unwrap();
        if response.error_code == 0 { Ok(response) } else { Err(response.error_message.unwrap().to_string()) }
    }

    /// Returns the final message for this password, and the salt.
    pub(super) fn start_scram(&mut self, user: &str, password: &str) -> (String, String) {
        let challenge = self.offer("SCRAM-SHA-512", format!("n,,n={user},r=abc")).unwrap().auth_bytes;
        let challenge = str::from_utf8(&challenge).unwrap();
        let [nonce, salt, count] = [0, 1, 2].map(|index| &challenge.split(',').nth(index).unwrap()[2..]);
        let mut salted = [0; 64];
        let count = count.parse().unwrap();
        let raw_salt = BASE64.decode(salt).unwrap();
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, count, &raw_salt, password.as_bytes(), &mut salted);
        let sign =
            |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, key), text.as_bytes());
        let key = sign(&salted, "Client Key");
        let transcript = format!("n={user},r=abc,{challenge},c=biws,r={nonce}");
        let signature = sign(digest::digest(&digest::SHA512, key.as_ref()).as_ref(), &transcript);
        let proof: Vec<u8> = key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        (format!("c=biws,r={nonce},p={}", BASE64.encode(proof)), salt.to_owned())
    }

    pub(crate) fn scram(&mut self, user: &str, password: &str) -> Result<SaslAuthenticateResponse, String> {
        let (proof, _) = self.start_scram(user, password);
        self.authenticate(proof)
    }
}

#[test]
fn passwords_have_the_lockouts_audit_and_revocation_of_the_client_port() {
    let (fixture, port) = with_kafka(Fixture::new());
    let fixture = fixture
        .with("MALACHI_KAFKA_ANONYMOUS_USER", "none")
        .with("MALACHI_KAFKA_SCRAM", "true")
        .with("MALACHI_MAX_AUTH_ATTEMPTS", "2");
    let mut broker = fixture.start();
    broker.allow_log("locked");
    assert_eq!(connect(port).address(), None);
    broker.wait_for_output("did not log in with SASL");

    let [mut plain, mut scram, mut late] = [port; 3].map(connect);
    plain.offer("PLAIN", "\0consumer\0consumer123".to_owned()).unwrap();
    scram.scram("consumer", "consumer123").unwrap();
    assert!(plain.address().is_some() && scram.address().is_some());

    let (right_proof, _) = late.start_scram("consumer", "consumer123");
    let wrong = connect(port).scram("consumer", "wrong").unwrap_err();
    assert_eq!(connect(port).scram("stranger", "wrong"), Err(wrong));
    assert_eq!(connect(port).start_scram("stranger", "").1, connect(port).start_scram("stranger", "").1);
    for _ in 0..2 {
        connect(port).offer("PLAIN", "\0consumer\0wrong".to_owned()).unwrap_err();
    }
    assert!(late.authenticate(right_proof).unwrap_err().contains("locked out"));
    assert!(broker.wait_for_output("user_not_found").contains("kafka:scram"));

    fixture.run("user delete consumer").unwrap();
    assert_eq!([plain, scram].map(|mut it| it.0.read(&mut [0]).unwrap()), [0, 0]);
}

#[test]
fn clients_that_keep_the_previous_password_lock_nobody_out() {
    let (fixture, port) = with_kafka(Fixture::new());
    let (fixture, api) = with_console(
        fixture
            .with("MALACHI_KAFKA_SCRAM", "true")
            .with("MALACHI_MAX_AUTH_ATTEMPTS", "1")
            .with("MALACHI_AUTH_RATE_LIMIT", "2")
            .with("MALACHI_DASHBOARD_AUTH_RATE_LIMIT", "1"),
    );
    let broker = fixture.start();
    let native = |password| {
        let mut client = RawClient::open(&fixture);
        client.request(1, &auth("app", password));
        client.reply().ok
    };
    let plain = |password| connect(port).offer("PLAIN", format!("\0app\0{password}"));
    assert!(native("app123"));
    fixture.run("user passwd app second").unwrap();
    assert!(!native("app123"));
    assert!(plain("app123").unwrap_err().contains("invalid user name or password"));
    assert!(api.try_login("app", "app123").error().contains("invalid_credentials"));
    broker.wait_for_output("previous_password");
    let mut started_at = std::time::Instant::now();
    for _ in 0..5 {
        started_at = std::time::Instant::now();
        assert!(connect(port).scram("app", "a guess").unwrap_err().contains("invalid user name or password"));
    }
    connect(port).scram("app", "second").unwrap();
    assert!(started_at.elapsed().as_secs() >= 1, "the sixth attempt waits for its turn");
    assert!(native("second"));
    plain("second").unwrap();
    api.login("app", "second");

    fixture.run("user passwd app second").unwrap();
    assert!(!native("app123"));
    assert!(native("second"), "it is now both the current and the previous password");
}

#[test]
fn scram_clients_with_the_previous_password_take_no_turns() {
    let (fixture, port) = with_kafka(Fixture::new());
    let fixture = fixture.with("MALACHI_KAFKA_SCRAM", "true");
    let broker = fixture.start();
    for _ in 0..2 {
        fixture.run("user passwd app second").unwrap();
    }
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                let error = connect(port).scram("app", "app123").unwrap_err();
                assert!(error.contains("invalid user name or password"), "{error}");
            });
        }
        connect(port).scram("app", "second").unwrap();
    });
    broker.wait_for_output("previous_password");
}

#[test]
fn each_port_advertises_its_own_address() {
    let (fixture, port) = with_kafka(Fixture::new().with_shared_thread());
    let [internal] = ports::allocate();
    let fixture = fixture
        .with("MALACHI_KAFKA_ADVERTISED_ADDRESS", "outside.test:1")
        .with("MALACHI_KAFKA_INTERNAL_PORT", &internal.to_string());
    let broker = fixture.start();
    let [mut outside, mut inside] = [port, internal].map(connect);
    assert_eq!(outside.address().unwrap(), "outside.test:1");
    assert!(inside.address().unwrap().ends_with(&format!(":{internal}")));
    assert!(broker.stop().success());
}

#[test]
fn each_port_has_its_own_tls_and_mechanisms() {
    let (mut fixture, plaintext) = with_kafka(Fixture::new());
    let [encrypted] = ports::allocate();
    fixture.run("cert init --dir . n1=127.0.0.1").unwrap();
    fixture.run("cert client --dir . shop").unwrap();
    for (name, file) in [("CACERTFILE", "ca.pem"), ("CERTFILE", "n1.pem"), ("KEYFILE", "n1-key.pem")] {
        fixture.env.push((format!("MALACHI_TLS_{name}"), path(&fixture, file)));
    }
    let fixture = fixture
        .with("MALACHI_ENABLE_TLS", "true")
        .with("MALACHI_TLS_VERIFY", "verify_peer")
        .with("MALACHI_MTLS_AUTH", "true")
        .with("MALACHI_KAFKA_ANONYMOUS_USER", "none")
        .with("MALACHI_KAFKA_SCRAM", "true")
        .with("MALACHI_KAFKA_TLS", "false")
        .with("MALACHI_KAFKA_SASL_MECHANISMS", "SCRAM-SHA-512")
        .with("MALACHI_KAFKA_INTERNAL_PORT", &encrypted.to_string())
        .with("MALACHI_KAFKA_INTERNAL_SASL_MECHANISMS", "PLAIN");
    let mut broker = fixture.spawn();
    broker.allow_log("makes that port plaintext");
    wait_for("a login", || fixture.run("topic list --ca ca.pem").is_ok());

    let mut client = connect(plaintext);
    client.scram("app", "app123").unwrap();
    assert!(client.address().unwrap().ends_with(&format!(":{plaintext}")));
    assert_eq!(connect(plaintext).address(), None, "the plaintext port needs a login too");
    let plain = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
    let refusal = connect(plaintext).call(plain).unwrap();
    assert_eq!(refusal.error_code, kafka::ErrorCode::UnsupportedSaslMechanism.code());
    assert_eq!(refusal.mechanisms, [kafka::string("SCRAM-SHA-512")]);

    let over_tls = |name| Client(secure(&fixture, connect(encrypted).0, name));
    assert!(over_tls(Some("shop")).address().unwrap().ends_with(&format!(":{encrypted}")));
    over_tls(None).offer("PLAIN", "\0app\0app123".to_owned()).unwrap();
}

#[test]
fn client_behind_a_proxy_is_audited_by_its_own_address_and_throttled() {
    let (fixture, port) = with_kafka(Fixture::new());
    let fixture =
        fixture.with("MALACHI_PROXY_PROTOCOL_RANGES", "127.0.0.1").with("MALACHI_PRODUCE_BYTE_RATE", "1000");
    let broker = fixture.start();
    let [mut anonymous, mut client] = [port; 2].map(connect);
    for it in [&mut anonymous, &mut client] {
        it.0.write_all(b"PROXY TCP4 198.51.100.7 127.0.0.1 1 2\r\n").unwrap();
    }
    assert_eq!(anonymous.address(), None, "a proxy's clients are not local");
    client.offer("PLAIN", "\0producer\0producer123".to_owned()).unwrap();
    let topic = MetadataRequestTopic::default().with_name(Some(kafka::string("t").into()));
    client.call(MetadataRequest::default().with_topics(Some(vec![topic]))).unwrap();
    let log = broker.wait_for_output("kafka:Metadata");
    assert!(log.lines().any(|line| line.contains("topic_created") && line.contains("198.51.100.7")), "{log}");

    let batch = kafka::client::batch(&[Record::new(1, Some(&vec![0; 500_000]), None)], Codec::Lz4, None);
    let mut topic = TopicProduceData::default().with_name(kafka::string("t").into());
    topic.partition_data = vec![PartitionProduceData::default().with_records(Some(batch))];
    let response = client.call(ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])).unwrap();
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    assert!(response.throttle_time_ms > 0);
}
