use std::time::Duration;

use bytes::BytesMut;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use wire::Effect;

use super::*;
use crate::{Options, Transport};

const DEADLINE: Duration = Duration::from_secs(20);

/// A CA with one broker certificate and one client certificate.
struct Pki {
    dir: tempfile::TempDir,
    server: Arc<ServerConfig>,
}

impl Pki {
    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn files(&self) -> TlsFiles {
        TlsFiles { ca_file: Some(self.file("ca.pem")), ..TlsFiles::default() }
    }

    fn files_with_identity(&self) -> TlsFiles {
        TlsFiles { identity: Some((self.file("client.pem"), self.file("client.key"))), ..self.files() }
    }
}

fn pki(require_client_cert: bool) -> Pki {
    let dir = tempfile::tempdir().unwrap();
    let ca_key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&ca_key).unwrap();
    let issuer = Issuer::new(params, ca_key);
    let signed = |name: &str| {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.signed_by(&key, &issuer).unwrap(), key)
    };
    let (server, server_key) = signed("localhost");
    let (client, client_key) = signed("client");
    std::fs::write(dir.path().join("ca.pem"), ca.pem()).unwrap();
    std::fs::write(dir.path().join("client.pem"), client.pem()).unwrap();
    std::fs::write(dir.path().join("client.key"), client_key.serialize_pem()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = if require_client_cert {
        let mut roots = RootCertStore::empty();
        roots.add(ca.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        builder.with_client_cert_verifier(verifier.build().unwrap())
    } else {
        builder.with_no_client_auth()
    };
    let key = PrivateKeyDer::try_from(server_key.serialize_der()).unwrap();
    let server = builder.with_single_cert(vec![server.der().clone()], key).unwrap();
    Pki { dir, server: Arc::new(server) }
}

/// Starts an echo server for one connection and returns its port.
async fn echo(pki: &Pki) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let acceptor = TlsAcceptor::from(Arc::clone(&pki.server));
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        // The handshake fails if the client rejects the certificate.
        let Ok(stream) = acceptor.accept(stream).await else { return };
        let (mut read, mut write) = tokio::io::split(stream);
        let _ = tokio::io::copy(&mut read, &mut write).await;
    });
    port
}

fn options(port: u16, files: &TlsFiles) -> Options {
    // The certificate is issued for a host name, not an IP address.
    let tls = Some(Tls::open(files).unwrap());
    Options { tls, ..Options::new(format!("localhost:{port}"), "u", "p") }
}

async fn open(port: u16, files: &TlsFiles) -> Result<Transport, Error> {
    timeout(DEADLINE, Transport::open(&options(port, files))).await.unwrap()
}

/// Sends `bytes` bytes and checks that they are echoed.
async fn assert_echoes(transport: &mut Transport, bytes: usize) {
    let sent: Vec<u8> = (0..bytes).map(|n| n as u8).collect();
    let mut outgoing = BytesMut::from(&sent[..]);
    let mut incoming = BytesMut::new();
    let work = async {
        while incoming.len() < bytes {
            assert_ne!(transport.transfer(&mut outgoing, &mut incoming).await.unwrap(), Some(0));
        }
    };
    timeout(DEADLINE, work).await.unwrap();
    assert!(outgoing.is_empty() && incoming == sent);
}

#[tokio::test]
async fn transfer_is_full_duplex() {
    let pki = pki(false);
    let mut transport = open(echo(&pki).await, &pki.files()).await.unwrap();
    // 32 MiB exceeds the socket and TLS buffers, so writing without reading would deadlock.
    for bytes in [1, 100, 32 * 1024 * 1024, 3] {
        assert_echoes(&mut transport, bytes).await;
    }
}

/// TLS accepts more bytes than the socket does. The excess must be sent even if nothing else is written.
#[tokio::test]
async fn buffered_tls_data_is_flushed() {
    let pki = pki(false);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let acceptor = TlsAcceptor::from(Arc::clone(&pki.server));
    let (size_tx, size_rx) = tokio::sync::oneshot::channel::<usize>();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = acceptor.accept(stream).await.unwrap();
        let mut received = vec![0; size_rx.await.unwrap()];
        stream.read_exact(&mut received).await.unwrap();
        stream.write_all(&[1]).await.unwrap();
        stream.flush().await.unwrap();
    });
    let mut transport = open(port, &pki.files()).await.unwrap();
    let mut outgoing = BytesMut::new();
    let mut incoming = BytesMut::new();
    let mut written = 0;
    // Fill both the socket buffer and the TLS buffer.
    loop {
        outgoing.resize(16 * 1024, 7);
        if timeout(Duration::from_millis(500), transport.transfer(&mut outgoing, &mut incoming))
            .await
            .is_err()
        {
            break;
        }
        written += 16 * 1024 - outgoing.len();
    }
    outgoing.clear();
    size_tx.send(written).unwrap();
    let work = async {
        while incoming.is_empty() {
            assert_ne!(transport.transfer(&mut outgoing, &mut incoming).await.unwrap(), Some(0));
        }
    };
    timeout(DEADLINE, work).await.unwrap();
}

#[tokio::test]
async fn unknown_ca_is_rejected_unless_insecure() {
    let pki = pki(false);
    let other = self::pki(false);
    let error = open(echo(&pki).await, &other.files()).await.unwrap_err();
    assert!(matches!(error, Error::Tls(_)) && error.effect() == Effect::None, "{error}");
    let insecure = TlsFiles { insecure: true, ..TlsFiles::default() };
    assert_echoes(&mut open(echo(&pki).await, &insecure).await.unwrap(), 10).await;
}

#[tokio::test]
async fn hostname_mismatch_is_rejected() {
    let pki = pki(false);
    let port = echo(&pki).await;
    let tls = Some(Tls::open(&pki.files()).unwrap());
    let by_address = Options { tls, ..Options::new(format!("127.0.0.1:{port}"), "u", "p") };
    let error = timeout(DEADLINE, Transport::open(&by_address)).await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Tls(_)), "{error}");
}

#[tokio::test]
async fn client_certificate_is_presented_when_required() {
    let pki = pki(true);
    assert_echoes(&mut open(echo(&pki).await, &pki.files_with_identity()).await.unwrap(), 10).await;
    // Depending on the TLS version, the rejection arrives during or after the handshake.
    let attempt = async {
        let mut transport = open(echo(&pki).await, &pki.files()).await?;
        let mut reply = [0];
        let read = transport.read_exact(&mut reply).await;
        read.map(drop).map_err(|error| Error::Tls(Arc::new(error)))
    };
    assert!(attempt.await.is_err());
}

#[tokio::test]
async fn plaintext_server_is_distinguished_from_connect_failure() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(&[0, 0, 0, 9, 0, 0, 0, 0, 0, 1, 1]).await.unwrap();
        // Keep the socket open until the client has read the bytes.
        let mut rest = Vec::new();
        let _ = stream.read_to_end(&mut rest).await;
        // Close the second connection without sending anything.
        drop(listener.accept().await);
    });
    let pki = pki(false);
    let error = open(port, &pki.files()).await.unwrap_err();
    assert!(matches!(error, Error::Tls(_)), "{error}");
    let error = open(port, &pki.files()).await.unwrap_err();
    assert!(matches!(error, Error::ConnectFailed(_)), "{error}");
}

#[test]
fn config_error_names_the_file() {
    let pki = pki(false);
    let empty = pki.file("empty.pem");
    std::fs::write(&empty, "nothing").unwrap();
    let missing = pki.file("missing.pem");
    let client = pki.file("client.pem");
    for (files, path) in [
        (TlsFiles { ca_file: Some(missing.clone()), ..TlsFiles::default() }, &missing),
        (TlsFiles { ca_file: Some(empty.clone()), ..TlsFiles::default() }, &empty),
        (TlsFiles { identity: Some((client.clone(), missing.clone())), ..pki.files() }, &missing),
        (TlsFiles { identity: Some((client.clone(), empty.clone())), ..pki.files() }, &empty),
    ] {
        let error = Tls::open(&files).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{}: ", path.display())), "{error}");
    }
}

#[tokio::test]
async fn each_connection_uses_the_current_files_or_says_why_not() {
    let old = pki(true);
    let new = pki(true);
    let shared = options(0, &old.files_with_identity());
    let to =
        async |pki: &Pki| Options { address: format!("localhost:{}", echo(pki).await), ..shared.clone() };
    let refusal = async || match crate::Client::connect_with(to(&new).await).await.unwrap_err() {
        Error::Tls(cause) => cause.to_string(),
        other => panic!("{other:?}"),
    };
    let read = |pki: &Pki, name: &str| std::fs::read_to_string(pki.file(name)).unwrap();
    assert!(refusal().await.contains("invalid peer certificate"));
    std::fs::write(old.file("ca.pem"), read(&old, "ca.pem") + &read(&new, "ca.pem")).unwrap();
    assert!(refusal().await.contains("the client certificate was refused"));

    // The certificate and the key do not match for a while.
    std::fs::write(old.file("client.pem"), read(&new, "client.pem")).unwrap();
    assert_echoes(&mut Transport::open(&to(&old).await).await.unwrap(), 10).await;
    assert!(refusal().await.contains(&format!("cannot reload {}", old.file("client.pem").display())));
    std::fs::write(old.file("client.key"), read(&new, "client.key")).unwrap();
    assert_echoes(&mut Transport::open(&to(&new).await).await.unwrap(), 10).await;
}
