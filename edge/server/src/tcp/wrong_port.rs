//! Recognises a client that has connected to the wrong port, and names the right one.
//!
//! Every listener looks at a connection's first bytes without consuming them. A client of another protocol gets a
//! line in the log, which `log_limit` throttles. A native client is also told, because its protocol can say so.
//! Any other connection goes on to the port's own protocol, so a wrong guess costs only that line.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use wire::request::Envelope;
use wire::response::WrongPort;
use wire::{ApiKey, Request, VectoredBuf, frame};

use super::socket::{self, Socket};
use crate::config::Config;

/// Clients speak first, and at once. The port's own timeouts deal with one that is silent for longer.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(1);
/// Enough for a native login or `hello` with ordinary names.
const FIRST_BYTES_MAX: usize = 512;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A handshake record, and the first byte of every version.
pub const TLS_PREFIX: [u8; 2] = [0x16, 0x03];
const HTTP_PREFIXES: [&[u8]; 6] = [b"GET /", b"HEAD /", b"POST /", b"PUT /", b"DELETE /", b"PRI * "];
/// The requests with which Kafka clients begin: Metadata, SaslHandshake and ApiVersions.
const KAFKA_FIRST_KEYS: [u16; 3] = [3, 17, 18];
/// Far above the latest version of those requests.
const KAFKA_VERSION_MAX: u16 = 63;

/// What a client speaks, or a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speech {
    Native,
    Kafka,
    Http,
    Peer,
}

impl Speech {
    /// `None` for TLS, and for bytes that no protocol of ours begins with.
    fn of(bytes: &[u8]) -> Option<Self> {
        if peer::starts_with_hello(bytes) {
            Some(Self::Peer)
        } else if HTTP_PREFIXES.iter().any(|prefix| bytes.starts_with(prefix)) {
            Some(Self::Http)
        } else if is_native(bytes) {
            Some(Self::Native)
        } else {
            is_kafka(bytes).then_some(Self::Kafka)
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Kafka => "Kafka",
            Self::Http => "HTTP",
            Self::Peer => "peer",
        }
    }
}

/// Whether `bytes` begin with a native `hello` or login. This closes the connection, so it must be certain.
fn is_native(bytes: &[u8]) -> bool {
    let Some((prefix, rest)) = bytes.split_first_chunk::<{ frame::PREFIX_BYTES }>() else { return false };
    let length = u32::from_be_bytes(*prefix) as usize;
    let body = Bytes::copy_from_slice(rest.get(..length).unwrap_or(rest));
    let Some((envelope, payload)) = Envelope::split(body) else { return false };
    let Some(key) = ApiKey::from_number(envelope.api_key) else { return false };
    // Our clients log in with this id, which Kafka would read as the version -1. A token may be too long to decode.
    if key.is_authentication() && envelope.correlation_id == u32::MAX {
        return true;
    }
    // A Kafka header with a small correlation id has a native one of 0, or of its version times 65,536.
    matches!(key, ApiKey::Hello | ApiKey::Auth)
        && (1..=u32::from(u16::MAX)).contains(&envelope.correlation_id)
        && rest.len() >= length
        && Request::decode(key, payload).is_ok()
}

/// Whether `bytes` begin with `length:u32 key:u16 version:u16 correlation_id:u32 client_id_length:i16`.
fn is_kafka(bytes: &[u8]) -> bool {
    const HEADER_BYTES: i64 = 10;
    let Some(&[l0, l1, l2, l3, k0, k1, v0, v1, _, _, _, _, c0, c1]) = bytes.first_chunk() else {
        return false;
    };
    let length = i64::from(u32::from_be_bytes([l0, l1, l2, l3]));
    let client_id_length = i64::from(i16::from_be_bytes([c0, c1]));
    KAFKA_FIRST_KEYS.contains(&u16::from_be_bytes([k0, k1]))
        && u16::from_be_bytes([v0, v1]) <= KAFKA_VERSION_MAX
        && (-1..=length - HEADER_BYTES).contains(&client_id_length)
}

/// The ports on which this node listens. `None` if it has no such port.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodePorts {
    native: u16,
    kafka: Option<u16>,
    dashboard: u16,
    console: Option<u16>,
    peer: u16,
}

impl NodePorts {
    /// `kafka` is the main Kafka port as it was bound, which may differ from the default in `config`.
    pub(crate) fn new(config: &Config, kafka: Option<u16>) -> Self {
        Self {
            native: config.ports.tcp,
            kafka,
            dashboard: config.ports.dashboard,
            console: config.http.console_port,
            peer: config.peer.port,
        }
    }

    /// Looks at a new connection to a port that `serves` a protocol. Returns `false` if it has answered and closed
    /// the connection.
    pub async fn screen(&self, socket: &mut Socket, serves: Speech, client: IpAddr) -> bool {
        match socket {
            Socket::Plain(stream) => self.screen_tcp(stream, serves, false, client).await,
            Socket::Tls(stream) => self.screen_tls(stream, serves, client).await,
        }
    }

    /// Like [`Self::screen`], for a bare stream. `uses_tls` says that the port's TLS handshake comes next.
    pub(crate) async fn screen_tcp(
        &self,
        stream: &mut TcpStream,
        serves: Speech,
        uses_tls: bool,
        client: IpAddr,
    ) -> bool {
        let mut buffer = [0; FIRST_BYTES_MAX];
        let Ok(Ok(count)) = timeout(FIRST_BYTES_TIMEOUT, stream.peek(&mut buffer)).await else { return true };
        let bytes = &buffer[..count];
        let speaks = Speech::of(bytes);
        let port = local_port(stream);
        if uses_tls && speaks == Some(serves) {
            tracing::info!(%client, port, serves = serves.name(), "plaintext client on a TLS port");
        } else if !uses_tls && serves == Speech::Native && bytes.starts_with(&TLS_PREFIX) {
            // Only a handshake could tell what the client is. A Kafka port has a line of its own for this.
            let advice =
                format!("turn the client's TLS off; if it is a Kafka client, {}", self.advice(Speech::Kafka));
            tracing::info!(%client, port, advice, "TLS client on a plaintext port");
        }
        self.turn_away(stream, Arrival { client, port, serves, speaks }).await
    }

    async fn screen_tls(&self, stream: &mut TlsStream<TcpStream>, serves: Speech, client: IpAddr) -> bool {
        let Ok(Ok(bytes)) = timeout(FIRST_BYTES_TIMEOUT, stream.fill_buf()).await else { return true };
        let speaks = Speech::of(&bytes[..bytes.len().min(FIRST_BYTES_MAX)]);
        let port = local_port(stream.get_ref().0);
        self.turn_away(stream, Arrival { client, port, serves, speaks }).await
    }

    async fn turn_away(&self, stream: &mut (impl AsyncRead + AsyncWrite + Unpin), arrival: Arrival) -> bool {
        let Arrival { client, port, serves, speaks } = arrival;
        let Some(speaks) = speaks.filter(|speaks| *speaks != serves) else { return true };
        let advice = self.advice(speaks);
        // Each statement is throttled by itself, so a health check cannot hide a Kafka client.
        if speaks == Speech::Kafka {
            tracing::info!(%client, port, serves = serves.name(), advice, "Kafka client on the wrong port");
        } else {
            let speaks = speaks.name();
            tracing::info!(%client, port, serves = serves.name(), speaks, advice, "client on the wrong port");
        }
        if speaks != Speech::Native {
            return true;
        }
        let mut out = VectoredBuf::new();
        WrongPort { serves: self.name_of(serves, port).to_owned(), native_port: self.native }
            .encode(&mut out);
        if let Ok(Ok(())) = timeout(ANSWER_TIMEOUT, stream.write_all_buf(&mut out)).await {
            socket::drain(stream).await;
        }
        false
    }

    /// Where a client that `speaks` a protocol should connect.
    fn advice(&self, speaks: Speech) -> String {
        match (speaks, self.kafka, self.console) {
            (Speech::Native, ..) => format!("use the native port, {}", self.native),
            (Speech::Kafka, Some(port), _) => format!("use the Kafka port, {port}"),
            (Speech::Kafka, None, _) => "this node has no Kafka port; set MALACHI_KAFKA_PORT".to_owned(),
            (Speech::Http, _, Some(console)) => {
                format!("use the console port, {console}, or for health and metrics {}", self.dashboard)
            }
            (Speech::Http, _, None) => format!("use the dashboard port, {}", self.dashboard),
            (Speech::Peer, ..) => format!("put the peer port, {}, in MALACHI_SEED_NODES", self.peer),
        }
    }

    fn name_of(&self, serves: Speech, port: u16) -> &'static str {
        match serves {
            Speech::Http if self.console == Some(port) => "console",
            Speech::Http => "dashboard",
            Speech::Native | Speech::Kafka | Speech::Peer => serves.name(),
        }
    }
}

/// A new connection, as far as its first bytes describe it.
struct Arrival {
    client: IpAddr,
    port: u16,
    serves: Speech,
    speaks: Option<Speech>,
}

fn local_port(stream: &TcpStream) -> u16 {
    stream.local_addr().map_or(0, |address| address.port())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    fn native(request: &Request, correlation_id: u32) -> BytesMut {
        let mut out = BytesMut::new();
        request.encode(correlation_id, &mut out);
        out
    }

    fn kafka(key: u16, version: u16, body: &[u8]) -> Vec<u8> {
        let length = 14 + body.len() as u32;
        let header = [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0, 0, 0, 1, 0, 4], b"kcat"].concat();
        [&length.to_be_bytes()[..], &header, body].concat()
    }

    #[test]
    fn each_protocol_is_known_by_its_first_bytes() {
        let hello = Request::Hello { client: None, features: 0, software: String::new() };
        let password = Request::Auth { username: Some("a".into()), password: Some("b".into()) };
        let token = Request::TokenAuth { jwt: Some(vec![b'x'; 2 * FIRST_BYTES_MAX].into()) };
        assert_eq!(Speech::of(&native(&hello, 1)), Some(Speech::Native));
        assert_eq!(Speech::of(&native(&password, 1)), Some(Speech::Native));
        assert_eq!(Speech::of(&native(&token, u32::MAX)[..FIRST_BYTES_MAX]), Some(Speech::Native));
        assert_eq!(Speech::of(&kafka(18, 3, &[0])), Some(Speech::Kafka));
        assert_eq!(Speech::of(b"GET /health HTTP/1.1\r\n"), Some(Speech::Http));
        assert_eq!(Speech::of(&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3, 9, 9, 9, 9]), None);
        assert_eq!(Speech::of(&[]), None);
    }

    /// Produce, Heartbeat, LeaveGroup and DeleteAcls have the numbers of native logins and of `hello`.
    #[test]
    fn no_kafka_request_is_taken_for_a_native_client() {
        for key in 0..100 {
            for version in 0..20 {
                for body_bytes in 0..32 {
                    assert!(
                        !is_native(&kafka(key, version, &vec![0; body_bytes])),
                        "{key}, version {version}"
                    );
                }
            }
        }
    }
}
