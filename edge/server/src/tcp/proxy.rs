//! The PROXY protocol, versions 1 and 2: a load balancer names its client before any other byte.
//!
//! A trusted balancer must send the header, and nobody else's is read. If the header were optional, a client
//! behind a balancer that sends none could supply its own.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::fd_limit::PortShare;

const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum connections that wait for their header. The connection limits need the address in it.
const WAITING_MAX: usize = 4096;
/// The protocol's limit for a version 1 line.
const V1_BYTES_MAX: usize = 107;
/// The fixed part of a version 2 header, which ends with the length of the rest.
const V2_FIXED_BYTES: usize = 16;
/// Our limit for a version 2 header with its extensions.
const V2_BYTES_MAX: usize = 4096;

/// The trusted balancers of one listener.
#[derive(Debug)]
pub struct Balancers {
    networks: Vec<IpNet>,
    waiting: Semaphore,
}

impl Balancers {
    pub fn new(networks: &[IpNet], share: PortShare) -> Self {
        Self { networks: networks.to_vec(), waiting: Semaphore::new(WAITING_MAX.min(share.0 / 2)) }
    }

    /// Returns the canonical address of the client on a new connection from `peer`, or `None` if the
    /// connection must close.
    pub async fn client_address(&self, stream: &mut TcpStream, peer: IpAddr) -> Option<IpAddr> {
        let peer = peer.to_canonical();
        if !self.networks.iter().any(|network| network.contains(&peer)) {
            return Some(peer);
        }
        let read = async {
            let _permit = self.waiting.try_acquire().map_err(|_| io::Error::other("too many are pending"))?;
            tokio::time::timeout(HEADER_TIMEOUT, read_header(stream)).await?
        };
        match read.await {
            Ok(client) => Some(client.unwrap_or(peer).to_canonical()),
            // A TCP health check connects and leaves.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) =>
            {
                None
            }
            Err(error) => {
                tracing::warn!(client = %peer, %error, "no valid PROXY header");
                None
            }
        }
    }
}

/// Reads the header and no byte beyond it. Returns `None` for the balancer's own connections.
async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; v1::PROTOCOL_PREFIX.len()];
    stream.read_exact(&mut header).await?;
    if header == v1::PROTOCOL_PREFIX.as_bytes() {
        while !header.ends_with(b"\n") && header.len() < V1_BYTES_MAX {
            header.push(stream.read_u8().await?);
        }
        return Ok(match v1::Header::try_from(&header[..]).map_err(io::Error::other)?.addresses {
            v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
            v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.into()),
            v1::Addresses::Unknown => None,
        });
    }
    if !v2::PROTOCOL_PREFIX.starts_with(&header) {
        return Err(io::Error::other("the connection starts with other data"));
    }
    header.resize(V2_FIXED_BYTES, 0);
    stream.read_exact(&mut header[v1::PROTOCOL_PREFIX.len()..]).await?;
    let rest = u16::from_be_bytes([header[V2_FIXED_BYTES - 2], header[V2_FIXED_BYTES - 1]]);
    let length = V2_FIXED_BYTES + usize::from(rest);
    if length > V2_BYTES_MAX {
        return Err(io::Error::other(format!("{length} bytes exceed the limit of {V2_BYTES_MAX}")));
    }
    header.resize(length, 0);
    stream.read_exact(&mut header[V2_FIXED_BYTES..]).await?;
    let header = v2::Header::try_from(&header[..]).map_err(io::Error::other)?;
    Ok(match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => Some(addresses.source_address.into()),
        (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => Some(addresses.source_address.into()),
        _ => None,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A version 2 header from 192.0.2.1, with `padding` bytes of extensions.
    fn binary(command: u8, padding: u16) -> Vec<u8> {
        let addresses = [192, 0, 2, 1, 10, 0, 0, 1, 0, 1, 0, 2];
        let length = (12 + padding).to_be_bytes();
        let padding = vec![0; padding.into()];
        [v2::PROTOCOL_PREFIX, &[command, 0x11], &length, &addresses, &padding].concat()
    }

    #[tokio::test]
    async fn exactly_the_header_is_read_wherever_it_is_split() {
        for (header, client) in [
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 1 2\r\n".to_vec(), Some("192.0.2.1")),
            (b"PROXY TCP6 2001:db8::1 ::1 1 2\r\n".to_vec(), Some("2001:db8::1")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (binary(0x21, 0), Some("192.0.2.1")),
            (binary(0x21, 30), Some("192.0.2.1")),
            (binary(0x20, 0), None),
        ] {
            let input = [&header[..], b"!"].concat();
            for split in 0..input.len() {
                let mut stream = input[..split].chain(&input[split..]);
                assert_eq!(read_header(&mut stream).await.unwrap(), client.map(|text| text.parse().unwrap()));
                assert_eq!(stream.read_u8().await.unwrap(), b'!');
            }
        }
    }

    #[tokio::test]
    async fn missing_malformed_and_oversized_headers_are_refused() {
        for input in [
            b"GET / HTTP/1.1\r\n".to_vec(),
            b"PROXY TCP4 host 10.0.0.1 1 2\r\n".to_vec(),
            format!("PROXY UNKNOWN {}\r\n", "x".repeat(100)).into_bytes(),
            binary(0x31, 0),
            binary(0x21, 5000),
        ] {
            assert_eq!(read_header(&mut &input[..]).await.unwrap_err().kind(), io::ErrorKind::Other);
        }
    }
}
