//! Finds out what listens on a port after a connection to it has failed, so that the error can name it.
//!
//! The probes carry no credential, so they need not verify a certificate.

use std::time::Duration;

use bytes::BytesMut;
use client::{Error, Options, Reason, Request, Tls, TlsFiles, Transport, WrongPort, features};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{Code, Failure};
use crate::print;

/// The longest that one probe may delay the error.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// More than any answer needs to be recognised.
const ANSWER_BYTES_MAX: u64 = 256;
/// Both protocols repeat this right after the length of their response.
const CORRELATION_ID: u32 = 0x0000_7072;
/// An alert record, and the first byte of every version.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// What answers on a port.
#[derive(Debug, PartialEq, Eq)]
enum Listener {
    /// Another port of a node, which names its native port.
    OtherPort(WrongPort),
    Native {
        uses_tls: bool,
    },
    /// Apache Kafka, or the Kafka port of release 0.5.
    Kafka,
    Http,
    /// It does not answer through TLS, as if it wants a client certificate.
    Tls,
}

/// Converts an error from connecting or logging in, when no request can have been applied yet.
pub(crate) async fn on_connect(error: Error, options: &Options) -> anyhow::Error {
    let failure = Failure { outcome_unknown: false, ..Failure::from(&error) };
    if !may_be_wrong_port(&error) {
        return failure.into();
    }
    let address = error.broker().unwrap_or(&options.address);
    let found = identify(&Options { address: address.to_owned(), ..options.clone() }).await;
    let Some((code, cause)) = found.and_then(|found| describe(found, address, options.tls.is_some())) else {
        return failure.into();
    };
    Failure { code, cause, ..failure }.into()
}

/// Whether something accepted the connection, and then did not answer as a native port does.
fn may_be_wrong_port(error: &Error) -> bool {
    use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};
    match error {
        // These are from a TLS handshake.
        Error::ConnectFailed(io) => matches!(io.kind(), UnexpectedEof | ConnectionReset),
        Error::Refused(reason) => *reason == Reason::WrongPort,
        Error::Closed | Error::Network(_) | Error::Tls(_) | Error::Protocol(_) => true,
        _ => false,
    }
}

/// `None` if the port is the right kind, so that the original error says more.
fn describe(found: Listener, address: &str, has_tls: bool) -> Option<(Code, String)> {
    let wrong_port = |next_step| Code { next_step, ..Reason::WrongPort.into() };
    Some(match found {
        Listener::OtherPort(WrongPort { serves, native_port }) => (
            wrong_port("Use `--port` with the native port, or with the one that is forwarded to it."),
            format!(
                "{address} is the node's {} port. This command needs its native port, {native_port}.",
                print::printable(&serves)
            ),
        ),
        Listener::Kafka => (
            wrong_port(
                "Use `--port` with a Malachi node's `MALACHI_TCP_PORT`, by default 4040. To copy topics from \
                 Apache Kafka, see `malachi import kafka`.",
            ),
            format!("{address} is a Kafka port. This command needs a Malachi node's native port."),
        ),
        Listener::Http => (
            Reason::WrongPort.into(),
            format!(
                "{address} is an HTTP port, such as the console's. This command needs a node's native port."
            ),
        ),
        Listener::Native { uses_tls: true } | Listener::Tls if !has_tls => (
            Code { next_step: "Add `--tls`, or `--ca FILE` for a private CA.", ..Code::TLS_FAILED },
            format!("{address} requires TLS."),
        ),
        Listener::Native { uses_tls: false } if has_tls => (
            Code { next_step: "Leave out `--tls`, `--ca`, `--cert` and `--insecure`.", ..Code::TLS_FAILED },
            format!("{address} does not use TLS."),
        ),
        Listener::Native { .. } | Listener::Tls => return None,
    })
}

/// A node's other ports answer a plaintext `hello` even if they use TLS. Anything else may need all four probes.
async fn identify(options: &Options) -> Option<Listener> {
    let plain = Options { tls: None, ..options.clone() };
    let found = probe(&plain).await;
    if found.as_ref().is_some_and(|found| *found != Listener::Tls) {
        return found;
    }
    let unverified = Tls::open(&TlsFiles { insecure: true, ..TlsFiles::default() }).ok()?;
    // Only the user's own settings have a client certificate.
    for tls in options.tls.iter().cloned().chain([unverified]) {
        if let Some(found) = probe(&Options { tls: Some(tls), ..options.clone() }).await {
            return Some(found);
        }
    }
    found
}

async fn probe(options: &Options) -> Option<Listener> {
    let mut hello = BytesMut::new();
    let client = Some(options.client_name.clone().into());
    Request::Hello { client, features: features::EARLY_HELLO, software: String::new() }
        .encode(CORRELATION_ID, &mut hello);
    let answer = exchange(options, &hello).await;
    if let Some(other) = WrongPort::decode(&answer) {
        Some(Listener::OtherPort(other))
    } else if repeats_id(&answer) {
        Some(Listener::Native { uses_tls: options.tls.is_some() })
    } else if answer.starts_with(b"HTTP/") {
        Some(Listener::Http)
    } else if answer.starts_with(&TLS_ALERT) {
        Some(Listener::Tls)
    } else {
        repeats_id(&exchange(options, &api_versions()).await).then_some(Listener::Kafka)
    }
}

/// Kafka's ApiVersions in version 0 and without a client id, which every broker answers before a login.
fn api_versions() -> Vec<u8> {
    [&[0, 0, 0, 10, 0, 18, 0, 0][..], &CORRELATION_ID.to_be_bytes(), &[0xff, 0xff]].concat()
}

fn repeats_id(answer: &[u8]) -> bool {
    answer.get(4..8) == Some(&CORRELATION_ID.to_be_bytes())
}

/// Sends `request` on a new connection. Returns what arrives before a response is recognised or the connection ends.
async fn exchange(options: &Options, request: &[u8]) -> Vec<u8> {
    let mut answer = Vec::new();
    let talk = async {
        let mut transport = Transport::connect(options).await.ok()?;
        transport.write_all(request).await.ok()?;
        transport.flush().await.ok()?;
        let mut limited = transport.take(ANSWER_BYTES_MAX);
        while !repeats_id(&answer) && limited.read_buf(&mut answer).await.ok()? > 0 {}
        Some(())
    };
    // However it ends, the bytes that have arrived are the answer.
    let _ = timeout(PROBE_TIMEOUT, talk).await;
    answer
}
