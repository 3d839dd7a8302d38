//! A session's bytes on their way: the same loop for every server, so that no driver is stronger than another.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{timeout, timeout_at};

use crate::session::{Session, Sink};

/// Room made for one read.
const READ_BYTES: usize = 256 * 1024;
/// Longest wait for a connection to be ready for use.
const OPEN_MAX: Duration = Duration::from_secs(20);

/// A connected session.
pub(crate) struct Socket {
    stream: TcpStream,
    pub(crate) session: Box<dyn Session>,
}

/// While a session opens nothing is to come.
struct Nothing;

impl Sink for Nothing {
    fn acknowledged(&mut self, _batch: u64) {}

    fn record(&mut self, _value: &[u8]) {}
}

impl Socket {
    /// Connects, and says what has to be said before the session is of use.
    pub(crate) async fn open(address: SocketAddr, session: Box<dyn Session>) -> anyhow::Result<Self> {
        let opening = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let mut socket = Self { stream, session };
            socket.session.open();
            socket.ready().await?;
            Ok(socket)
        };
        timeout(OPEN_MAX, opening).await.context("the server does not let us in")?
    }

    /// Goes on until the session is open.
    pub(crate) async fn ready(&mut self) -> anyhow::Result<()> {
        while !self.session.is_open() {
            self.exchange(&mut Nothing).await?;
        }
        Ok(())
    }

    /// One exchange; whether there was one before `end`.
    pub(crate) async fn exchange_by(&mut self, end: Instant, sink: &mut dyn Sink) -> anyhow::Result<bool> {
        let Ok(exchanged) = timeout_at(end.into(), self.exchange(sink)).await else { return Ok(false) };
        exchanged.map(|()| Instant::now() < end)
    }

    /// Sends some bytes or takes some in, whichever can be done first.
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
