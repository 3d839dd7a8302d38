//! Reads a client's socket, and tells how long the bytes can have lain there, and whether the client has closed it.
//!
//! The kernel goes on receiving while the process is paused, or while a connection does not read. The time of a read
//! therefore says nothing. What is known is when the socket was last empty, and that a waiting reader is woken soon.
//!
//! A connection that had a request in its socket during a pause thus gets one error. Its retry passes, because the
//! socket has been empty in between, so a machine that is paused again and again still makes progress.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::time::Duration;

use broker::arrival::earliest_arrival;
use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use types::Instant;

use super::socket::Socket;
use crate::clock::Clock;

/// How often a connection that does not read looks whether its client has closed.
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// What is known about the unread input of one socket.
pub(super) struct Input {
    clock: Clock,
    /// No unread byte reached this machine earlier.
    earliest: Instant,
    /// Whether the latest read left nothing in the socket.
    is_drained: bool,
    /// Whether a read is waiting for the empty socket.
    is_watched: bool,
    /// Set while the socket is never found empty.
    backlog: Option<Backlog>,
}

/// Input that a read has left in the socket. Whatever follows it arrived later.
struct Backlog {
    /// How much of it is still unread, at most.
    bytes: usize,
    seen_at: Instant,
}

/// The result of [`Input::receive`].
pub(super) enum Received {
    /// This many bytes, which reached the machine no earlier than `earliest`.
    Bytes { count: usize, earliest: Instant },
    /// The input has ended.
    End,
    /// The client has closed or reset the connection, behind input that is still unread.
    Hangup,
}

/// What a connection wants from its socket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interest {
    Bytes,
    Hangup,
    Nothing,
}

impl Input {
    /// For a socket that has just been accepted. It may have been in the accept queue throughout a pause.
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            clock,
            earliest: earliest_arrival(clock.now()),
            is_drained: false,
            is_watched: false,
            backlog: None,
        }
    }

    /// Waits for what `interest` names. Cancel safe.
    pub(super) async fn receive(
        &mut self,
        socket: &mut Socket,
        buffer: &mut BytesMut,
        interest: Interest,
    ) -> io::Result<Received> {
        match interest {
            Interest::Bytes => self.read(socket, buffer).await,
            Interest::Hangup => loop {
                // The runtime reports a socket with unread input as ready, so it cannot wait for this alone.
                tokio::time::sleep(CLOSE_CHECK_INTERVAL).await;
                if socket.has_peer_closed() {
                    return Ok(Received::Hangup);
                }
            },
            Interest::Nothing => std::future::pending().await,
        }
    }

    /// Appends to `buffer`. Cancel safe.
    pub(super) async fn read(&mut self, socket: &mut Socket, buffer: &mut BytesMut) -> io::Result<Received> {
        let watch = Watch(self);
        // Taken before the system call, because a pause can begin as that returns.
        let mut polled_at = Instant(0);
        let count = {
            let mut read = pin!(socket.read_buf(buffer));
            let poll = poll_fn(|context| {
                polled_at = watch.0.clock.now();
                let result = read.as_mut().poll(context);
                watch.0.is_watched |= result.is_pending() && watch.0.is_drained;
                result
            });
            poll.await?
        };
        watch.0.stop_watching(polled_at);
        let earliest = watch.0.earliest;
        watch.0.is_drained = socket.is_drained(buffer.len() < buffer.capacity());
        if watch.0.is_drained {
            watch.0.earliest = polled_at;
            watch.0.backlog = None;
        } else {
            watch.0.advance_backlog(socket, count, polled_at);
        }
        Ok(if count == 0 { Received::End } else { Received::Bytes { count, earliest } })
    }

    /// Lets `earliest` advance although the client keeps its socket full, as one under a quota does. All its batches
    /// would otherwise seem to be from before the last pause, and the retries of those would keep the socket full.
    fn advance_backlog(&mut self, socket: &Socket, read_bytes: usize, polled_at: Instant) {
        if let Some(backlog) = &mut self.backlog {
            backlog.bytes = backlog.bytes.saturating_sub(read_bytes);
            if backlog.bytes > 0 {
                return;
            }
            self.earliest = self.earliest.max(backlog.seen_at);
        }
        self.backlog = socket.unread_bytes_max().map(|bytes| Backlog { bytes, seen_at: polled_at });
    }

    fn stop_watching(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_watched) {
            self.earliest = self.earliest.max(earliest_arrival(now));
        }
    }
}

/// Notes the end of a wait also if the read is cancelled.
struct Watch<'a>(&'a mut Input);

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if self.0.is_watched {
            self.0.stop_watching(self.0.clock.now());
        }
    }
}

impl Interest {
    pub(super) fn new(is_reading: bool, knows_of_close: bool) -> Self {
        match (is_reading, knows_of_close) {
            (true, _) => Self::Bytes,
            (false, false) => Self::Hangup,
            (false, true) => Self::Nothing,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const CHUNK: [u8; 1024] = [0; 1024];

    /// Sends a chunk, and waits until the socket has `unread_chunks` with it.
    async fn send_chunk(client: &mut TcpStream, socket: &Socket, unread_chunks: usize) {
        client.write_all(&CHUNK).await.unwrap();
        while socket.unread_bytes_max().unwrap() < unread_chunks * CHUNK.len() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn socket_that_is_never_empty_does_not_keep_an_old_time() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.set_nodelay(true).unwrap();
        let mut socket = Socket::Plain(listener.accept().await.unwrap().0);
        let clock = Clock::new();
        let mut input = Input::new(clock);
        send_chunk(&mut client, &socket, 1).await;
        send_chunk(&mut client, &socket, 2).await;
        send_chunk(&mut client, &socket, 3).await;
        let resumed_at = clock.now().plus(Duration::from_micros(1));
        while clock.now() < resumed_at {
            tokio::task::yield_now().await;
        }

        let mut is_old = Vec::new();
        for _ in 0..5 {
            let mut buffer = BytesMut::with_capacity(CHUNK.len());
            let Received::Bytes { earliest, .. } = input.read(&mut socket, &mut buffer).await.unwrap() else {
                panic!("the input has ended")
            };
            is_old.push(earliest < resumed_at);
            send_chunk(&mut client, &socket, 3).await;
        }
        assert_eq!(is_old, [true, true, true, false, false]);
    }
}
