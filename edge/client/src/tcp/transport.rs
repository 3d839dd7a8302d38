//! A full-duplex byte stream over TCP or TLS, independent of the wire protocol.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;

use super::Options;
use crate::Error;

/// TCP keepalive idle time, probe interval and probe count. A subscription has no other way to detect that
/// the broker's host has died.
const KEEPALIVE: (Duration, Duration, u32) = (Duration::from_secs(30), Duration::from_secs(10), 3);

/// The head start of each IP address of a host name, as in RFC 8305.
const NEXT_IP_DELAY: Duration = Duration::from_millis(250);

/// A connected TCP or TLS stream, before authentication.
#[derive(Debug)]
pub struct Transport {
    stream: Stream,
    /// Whether the TLS layer may still be buffering written bytes.
    unflushed: bool,
    /// Alternates on each poll, so that neither direction starves the other.
    sends_first: bool,
}

#[derive(Debug)]
enum Stream {
    Plain(TcpStream),
    #[cfg(feature = "tls")]
    Tls(Box<tokio_rustls::client::TlsStream<TcpStream>>),
}

impl Transport {
    /// Connects and, if configured, performs the TLS handshake. The caller must apply a timeout.
    pub async fn connect(options: &Options) -> Result<Self, Error> {
        let unconnected = |error| Error::ConnectFailed(Arc::new(error));
        let unresolved = |error| unconnected(io::Error::new(io::ErrorKind::NotFound, error));
        let addresses: Vec<_> = lookup_host(&options.address).await.map_err(unresolved)?.collect();
        let stream = connect_any(addresses).await.map_err(unconnected)?;
        set_socket_options(&stream);
        #[cfg(feature = "tls")]
        if let Some(tls) = &options.tls {
            let stream = tls.connect(&options.address, stream).await?;
            return Ok(Self::new(Stream::Tls(Box::new(stream))));
        }
        Ok(Self::new(Stream::Plain(stream)))
    }

    fn new(stream: Stream) -> Self {
        Self { stream, unflushed: false, sends_first: false }
    }

    /// Writes from `outgoing` or appends to `incoming`, whichever is ready first. Returns `None` after a
    /// write and `Some(n)` after reading `n` bytes, where 0 means EOF. Cancel safe.
    pub async fn transfer(
        &mut self,
        outgoing: &mut BytesMut,
        incoming: &mut BytesMut,
    ) -> io::Result<Option<usize>> {
        let transfer = poll_fn(|context| {
            self.sends_first = !self.sends_first;
            if self.sends_first
                && let Poll::Ready(sent) = self.poll_send(context, outgoing)
            {
                return Poll::Ready(sent.map(|()| None));
            }
            if let Poll::Ready(read) = pin!(self.read_buf(incoming)).poll(context) {
                return Poll::Ready(read.map(Some));
            }
            self.poll_send(context, outgoing).map(|sent| sent.map(|()| None))
        });
        transfer.await
    }

    /// Also returns `Pending` when there is nothing to send.
    fn poll_send(&mut self, context: &mut Context<'_>, outgoing: &mut BytesMut) -> Poll<io::Result<()>> {
        if !outgoing.is_empty() {
            return pin!(self.write_buf(outgoing)).poll(context).map(|written| written.map(drop));
        }
        if self.unflushed { Pin::new(self).poll_flush(context) } else { Poll::Pending }
    }
}

/// Connects to the first address that answers. In sequence, a dead host would use up every attempt's timeout.
async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut last_error = io::Error::from(io::ErrorKind::NotFound);
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        let Ok(finished) = tokio::time::timeout(NEXT_IP_DELAY, attempts.join_next()).await else { continue };
        match finished.transpose()? {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) => last_error = error,
            None => return Err(last_error),
        }
    }
}

/// Enables `TCP_NODELAY` and keepalive. Errors are ignored, because the connection works without them.
fn set_socket_options(stream: &TcpStream) {
    let (idle, interval, probes) = KEEPALIVE;
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, idle);
    let _ = sockopt::set_tcp_keepintvl(stream, interval);
    let _ = sockopt::set_tcp_keepcnt(stream, probes);
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match &mut this.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => {
                this.unflushed = true;
                Pin::new(stream).poll_write(context, bytes)
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = match &mut this.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => Pin::new(stream).poll_flush(context),
        };
        if let Poll::Ready(Ok(())) = flushed {
            this.unflushed = false;
        }
        flushed
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_ip_address_does_not_hide_the_next() -> io::Result<()> {
        // A listener with a full backlog drops connection attempts.
        let socket = tokio::net::TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, 1], 0).into())?;
        let silent = socket.listen(0)?;
        let live = std::net::TcpListener::bind("127.0.0.1:0")?;
        let _queued = TcpStream::connect(silent.local_addr()?).await?;
        let connect = connect_any(vec![silent.local_addr()?, live.local_addr()?]);
        let stream = tokio::time::timeout(Duration::from_secs(20), connect).await??;
        assert_eq!(stream.peer_addr()?, live.local_addr()?);
        Ok(())
    }
}
