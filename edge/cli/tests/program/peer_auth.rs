//! Tests peer authentication and version negotiation between real processes. A rejected peer is logged on
//! both sides and changes no cluster state.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use crate::process::node::{Node, create_topic, runtime, wait_converged, wait_for_topic};
use crate::process::{Broker, DEADLINE, wait_for, write};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

/// The start of the hello frame in every protocol version.
const MAGIC: &[u8; 8] = b"malachi\x01";
const HELLO: u16 = 1;
const REFUSED: u16 = 3;

/// Issues node certificates for one cluster.
struct CertificateAuthority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for `name` (a host name or IP address) and configures the node to use it.
    fn certify(&self, node: Node, name: &str) -> Node {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let mut fixture = node.fixture.with("MALACHI_DIST_TLS", "true");
        for (variable, file, content) in [
            ("CERTFILE", "node.pem", certificate.pem()),
            ("KEYFILE", "key.pem", key.serialize_pem()),
            ("CACERTFILE", "ca.pem", self.pem.clone()),
        ] {
            let path = fixture.dir.path().join(file);
            write(&path, &content);
            restrict_permissions(&path);
            fixture = fixture.with(&format!("MALACHI_PEER_TLS_{variable}"), path.to_str().unwrap());
        }
        Node { fixture, ..node }
    }
}

fn restrict_permissions(path: &Path) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
}

fn without_secret(mut node: Node) -> Node {
    node.fixture.env.retain(|(name, _)| name != "MALACHI_CLUSTER_SECRET");
    node
}

/// Waits until both nodes log the rejection, then checks that the joiner did not join.
#[track_caller]
fn assert_both_reject(member: (&Node, &Broker), joiner: (&Node, &Broker), reasons: [&str; 2]) {
    let logged = |broker: &Broker, message: &str, reason: &str| {
        broker.output().lines().any(|line| line.contains(message) && line.contains(reason))
    };
    wait_for("both sides to log the rejection", || {
        logged(member.1, "peer connection refused", reasons[0])
            && logged(joiner.1, "failed to connect to peer", reasons[1])
    });
    assert_eq!((member.0.metric("malachi_nodes"), member.0.metric("malachi_peers_up")), (Some(1), Some(0)));
    assert_eq!(joiner.0.cluster_id(), None);
    assert!(member.0.is_ready() && !joiner.0.is_ready());
}

#[test]
fn peer_tls_works_with_and_without_a_secret() {
    for has_secret in [true, false] {
        let authority = CertificateAuthority::new();
        let new_node = |name| {
            let node = authority.certify(Node::new(name), "127.0.0.1");
            if has_secret { node } else { without_secret(node) }
        };
        let a = new_node("a");
        let seeds = a.seed_entry();
        let b = new_node("b").with_seeds(&seeds);
        let c = new_node("c").with_seeds(&seeds);
        let brokers = [&a, &b, &c].map(Node::start);
        wait_converged(&[&a, &b, &c]);
        let runtime = runtime();
        create_topic(&c, "t", &runtime);
        for node in [&a, &b, &c] {
            wait_for_topic(node, "t", &runtime);
        }
        drop(brokers);
    }
}

#[test]
fn untrusted_certificate_is_rejected_and_logged_on_both_sides() {
    let a = CertificateAuthority::new().certify(Node::new("a"), "127.0.0.1");
    let mut first = a.start();
    first.allow_log("peer connection refused");
    let b = CertificateAuthority::new().certify(Node::new("b").with_seeds(&a.seed_entry()), "127.0.0.1");
    let second = b.spawn();
    // Each side distrusts the other's certificate, and either may fail first.
    assert_both_reject((&a, &first), (&b, &second), ["", "certificate"]);
    let log = first.output();
    let line = log.lines().find(|line| line.contains("peer connection refused")).unwrap();
    assert!(line.contains("ertificate") || line.contains("fatal alert"), "{line}");
    assert!(second.stop().success());
}

#[test]
fn hostname_mismatch_is_rejected_and_logged_on_both_sides() {
    let authority = CertificateAuthority::new();
    // The node is dialled by IP address, but its certificate has only a host name.
    let a = authority.certify(Node::new("a"), "elsewhere.test");
    let mut first = a.start();
    first.allow_log("does not cover 127.0.0.1");
    first.allow_log("peer connection refused");
    let b = authority.certify(Node::new("b").with_seeds(&a.seed_entry()), "127.0.0.1");
    let second = b.spawn();
    assert_both_reject((&a, &first), (&b, &second), ["ertificate", "certificate"]);
}

#[test]
fn missing_secret_is_rejected_and_logged_on_both_sides() {
    let a = Node::new("a");
    let mut first = a.start();
    first.allow_log("peer connection refused");
    let b = without_secret(Node::new("b").with_seeds(&a.seed_entry()));
    let mut second = b.spawn();
    second.allow_log("configuration");
    assert_both_reject((&a, &first), (&b, &second), ["authentication_differs", "authentication_differs"]);
}

#[test]
fn plaintext_does_not_reach_a_node_with_certificates() {
    let a = CertificateAuthority::new().certify(Node::new("a"), "127.0.0.1");
    let first = a.start();
    let b = Node::new("b").with_seeds(&a.seed_entry());
    let second = b.spawn();
    wait_for("the connection failure to be logged", || second.output().contains("failed to connect to peer"));
    assert_eq!((a.metric("malachi_nodes"), b.cluster_id()), (Some(1), None));
    assert!(first.stop().success());
}

/// Builds the hello frame of a peer that supports this version range. The rest of its body has an unknown
/// format.
fn hello(versions: (u16, u16)) -> Vec<u8> {
    let mut body = MAGIC.to_vec();
    body.extend(versions.0.to_be_bytes());
    body.extend(versions.1.to_be_bytes());
    body.extend(b"unknown handshake payload");
    frame(HELLO, &body)
}

fn frame(kind: u16, body: &[u8]) -> Vec<u8> {
    let mut frame = u32::try_from(body.len()).unwrap().to_be_bytes().to_vec();
    frame.extend([0; 4]);
    frame.extend(kind.to_be_bytes());
    frame.extend(body);
    frame
}

/// Returns the kind and body of the last frame in `bytes`.
fn last_frame(mut bytes: &[u8]) -> (u16, Vec<u8>) {
    loop {
        let length = u32::from_be_bytes(*bytes.first_chunk().unwrap()) as usize;
        let (frame, rest) = bytes.split_at(10 + length);
        if rest.is_empty() {
            return (u16::from_be_bytes([frame[8], frame[9]]), frame[10..].to_vec());
        }
        bytes = rest;
    }
}

#[test]
fn inbound_version_mismatch_is_rejected_and_logged() {
    let a = Node::new("a");
    let mut first = a.start();
    first.allow_log("peer connection refused");
    for (versions, shown) in [((2, 2), "from a release before 0.4"), ((5, 7), "version 5 to 7")] {
        let mut stream = TcpStream::connect(("127.0.0.1", a.peer_port)).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        stream.write_all(&hello(versions)).unwrap();
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).unwrap();
        assert_eq!(last_frame(&reply), (REFUSED, vec![0, 1]), "the refusal carries only the error code");
        wait_for("the rejection to be logged", || {
            // The message is throttled to one per second, so reconnect until it appears.
            first.output().lines().any(|line| line.contains("no_common_version") && line.contains(shown)) || {
                let mut retry = TcpStream::connect(("127.0.0.1", a.peer_port)).unwrap();
                drop(retry.write_all(&hello(versions)));
                drop(retry.read_to_end(&mut Vec::new()));
                false
            }
        });
    }
    assert_eq!((a.metric("malachi_nodes"), a.is_ready()), (Some(1), true));
}

#[test]
fn outbound_version_mismatch_is_rejected_and_logged() {
    for versions in [(2, 2), (5, 7)] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let b = Node::new("b").with_seeds(&format!("other@{}", listener.local_addr().unwrap()));
        let broker = b.spawn();
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let mut header = vec![0; 10];
        stream.read_exact(&mut header).unwrap();
        assert_eq!(header[8..], HELLO.to_be_bytes());
        stream.write_all(&hello(versions)).unwrap();
        let mut rest = Vec::new();
        match stream.read_to_end(&mut rest) {
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
        }
        wait_for("the rejection to be logged", || {
            let output = broker.output();
            output
                .lines()
                .any(|line| line.contains("failed to connect to peer") && line.contains("no_common_version"))
        });
        assert_eq!((b.cluster_id(), b.is_ready()), (None, false));
        assert!(broker.stop().success());
    }
}

#[test]
fn unresolvable_peer_address_is_logged_once_with_a_hint() {
    let mut a = Node::new("a");
    a.fixture = a.fixture.with("MALACHI_PEER_ADDRESS", "no-such-host.invalid:4043");
    let mut first = a.start();
    first.allow_log("advertised peer address does not resolve");
    first.allow_log("development mode listens on");
    wait_for("the warning to be logged", || {
        first.output().contains("advertised peer address does not resolve")
    });
    let log = first.output();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("advertised peer address")).collect();
    let [line] = lines[..] else { panic!("{log}") };
    assert!(line.contains("WARN") && line.contains("no-such-host.invalid:4043"), "{line}");
    assert!(line.contains("MALACHI_PEER_ADDRESS"), "{line}");
    assert!(a.is_ready(), "the node still serves, since peers may be able to resolve the name");
    assert!(first.stop().success());
}

#[test]
fn cluster_member_refuses_to_start_without_cluster_settings() {
    let a = Node::new("a");
    let b = Node::new("b").with_seeds(&a.seed_entry());
    let brokers = [a.start(), b.start()];
    wait_converged(&[&a, &b]);
    let [first, second] = brokers;
    assert!(first.stop().success() && second.stop().success());
    for node in [&a, &b] {
        let mut bare = node.fixture.command(&["server"]);
        for name in ["CLUSTER_SECRET", "LOG_NODES", "PEER_ADDRESS", "PEER_PORT"] {
            bare.env_remove(format!("MALACHI_{name}"));
        }
        let output = bare.env("MALACHI_PEER_PORT", node.peer_port.to_string()).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(78), "{text}");
        let refusals: Vec<&str> = text.lines().filter(|line| line.starts_with("REFUSING TO START")).collect();
        let [line] = refusals[..] else { panic!("{text}") };
        assert!(line.contains("MALACHI_CLUSTER_SECRET"), "{line}");
    }
    // With the settings restored, both nodes start.
    let restarted = [a.spawn(), b.spawn()];
    wait_converged(&[&a, &b]);
    drop(restarted);
}
