//! The socket I/O loop. All servers share it, so no driver has an advantage.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{timeout, timeout_at};

use crate::session::{Session, Sink};

/// Buffer capacity reserved per read.
const READ_BYTES: usize = 256 * 1024;
/// Longest wait for a connection to be ready for use.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

/// A connected session.
pub(crate) struct Socket {
    stream: TcpStream,
    pub(crate) session: Box<dyn Session>,
}

/// The sink used during the handshake, when no records or acknowledgements are expected.
struct NullSink;

impl Sink for NullSink {
    fn on_ack(&mut self, _batch: u64) {}

    fn record(&mut self, _value: &[u8]) {}
}

impl Socket {
    /// Connects and completes the handshake.
    pub(crate) async fn open(address: SocketAddr, session: Box<dyn Session>) -> anyhow::Result<Self> {
        let opening = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let mut socket = Self { stream, session };
            socket.session.open();
            socket.ready().await?;
            Ok(socket)
        };
        timeout(OPEN_TIMEOUT, opening).await.context("timed out connecting to the server")?
    }

    /// Drives I/O until the session is open.
    pub(crate) async fn ready(&mut self) -> anyhow::Result<()> {
        while !self.session.is_open() {
            self.exchange(&mut NullSink).await?;
        }
        Ok(())
    }

    /// Runs one exchange. Returns whether it completed before `end`.
    pub(crate) async fn exchange_by(&mut self, end: Instant, sink: &mut dyn Sink) -> anyhow::Result<bool> {
        let Ok(exchanged) = timeout_at(end.into(), self.exchange(sink)).await else { return Ok(false) };
        exchanged.map(|()| Instant::now() < end)
    }

    /// Performs one read or write, whichever is ready first.
    pub(crate) async fn exchange(&mut self, sink: &mut dyn Sink) -> anyhow::Result<()> {
        let (outgoing, incoming) = self.session.buffers();
        let (mut read, mut write) = self.stream.split();
        incoming.reserve(READ_BYTES);
        let received = tokio::select! {
            sent = write.write_buf(outgoing), if !outgoing.is_empty() => sent.map(|_| None),
            received = read.read_buf(incoming) => received.map(Some),
        };
        match received? {
            None => Ok(()),
            Some(0) => anyhow::bail!("the server closed the connection"),
            Some(_) => Ok(self.session.receive(sink)?),
        }
    }
}
