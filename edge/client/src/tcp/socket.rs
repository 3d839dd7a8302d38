//! Moves bytes between an authenticated transport and its [`Link`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use wire::response::Hello;
use wire::{Payload, Request, Response, features, frame};

use super::Options;
use super::connection::Ticket;
use super::transport::Transport;
use crate::Error;
use crate::link::{Link, Received};

/// Buffer capacity reserved for one read.
const READ_BYTES: usize = 64 * 1024;
/// The receive buffer grows when its spare capacity falls below this.
const READ_CAPACITY_MIN: usize = READ_BYTES / 4;
/// Largest single reservation. A frame's declared length is untrusted, so the buffer grows as data arrives.
const READ_BYTES_MAX: usize = 1024 * 1024;
/// How long to keep reading a failed connection for a final error frame.
const FINAL_READ_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Socket {
    transport: Transport,
    pub(super) link: Link<Ticket>,
    /// The broker's `hello` response, or `None` if it predates that request.
    pub(super) hello: Option<Hello>,
}

impl Socket {
    /// Connects and authenticates within `connect_timeout`.
    pub(super) async fn open(options: &Options) -> Result<Self, Error> {
        match timeout(options.connect_timeout, Self::handshake(options)).await {
            Ok(result) => result,
            Err(_) => Err(Error::ConnectFailed(Arc::new(io::ErrorKind::TimedOut.into()))),
        }
    }

    async fn handshake(options: &Options) -> Result<Self, Error> {
        let transport = Transport::open(options).await?;
        let mut socket = Self { transport, link: Link::new(options.frame_bytes_max), hello: None };
        socket.authenticate(options).await?;
        socket.hello = socket.exchange_hello(options).await?;
        Ok(socket)
    }

    async fn authenticate(&mut self, options: &Options) -> Result<(), Error> {
        let (username, password) = (string(&options.user), string(&options.password));
        let response = self.round_trip(&Request::Auth { username, password }).await?;
        super::client::into_payload(response).map(|_| ())
    }

    /// An older broker rejects `hello` but keeps the connection open.
    async fn exchange_hello(&mut self, options: &Options) -> Result<Option<Hello>, Error> {
        let hello = Request::Hello {
            client: string(&options.client_name),
            features: features::BATCHES | features::LOSS_REPORTING,
        };
        match self.round_trip(&hello).await? {
            Response::Ok(Payload::Hello(hello)) => Ok(Some(hello)),
            Response::Ok(_) | Response::Error(_) | Response::UnknownError(_) => Ok(None),
        }
    }

    /// Sends one request and waits for its response. Nothing else may be in flight.
    async fn round_trip(&mut self, request: &Request) -> Result<Response, Error> {
        self.link.send(request, Ticket::None);
        loop {
            let transferred = self.transfer().await;
            match self.link.receive()? {
                None => transferred?,
                Some(Received::Response(_, response)) => return Ok(response),
                _ => {
                    unreachable!("no stream is open during the handshake")
                }
            }
        }
    }

    /// Flushes, half-closes and reads until EOF, which shows that the broker received everything. The caller
    /// must apply a timeout.
    pub(super) async fn close(mut self) {
        let (outgoing, _) = self.link.buffers();
        if self.transport.write_all_buf(outgoing).await.is_err() || self.transport.shutdown().await.is_err() {
            return;
        }
        loop {
            self.link.incoming().clear();
            if !matches!(self.transport.read_buf(self.link.incoming()).await, Ok(1..)) {
                return;
            }
        }
    }

    /// Performs one read or write, whichever is ready first. Cancel safe.
    pub(super) async fn transfer(&mut self) -> Result<(), Error> {
        let missing = frame::missing_bytes(self.link.incoming()).unwrap_or(0);
        let incoming = self.link.incoming();
        if incoming.capacity() - incoming.len() < missing.max(READ_CAPACITY_MIN) {
            incoming.reserve(missing.clamp(READ_BYTES, READ_BYTES_MAX));
        }
        let (outgoing, incoming) = self.link.buffers();
        match self.transport.transfer(outgoing, incoming).await {
            Ok(Some(0)) => Err(Error::Closed),
            Ok(_) => Ok(()),
            Err(error) => {
                self.read_final_error().await;
                Err(Error::Network(Arc::new(error)))
            }
        }
    }

    /// Reads any remaining bytes after an I/O error. They may hold an error such as `frame_too_large`, which
    /// callers report in preference to the less specific OS error.
    async fn read_final_error(&mut self) {
        let read_to_end =
            async { while let Ok(1..) = self.transport.read_buf(self.link.incoming()).await {} };
        // A timeout is harmless: the caller decodes whatever has arrived.
        let _ = timeout(FINAL_READ_TIMEOUT, read_to_end).await;
    }
}

fn string(text: &str) -> wire::Str {
    Some(Bytes::copy_from_slice(text.as_bytes()))
}
