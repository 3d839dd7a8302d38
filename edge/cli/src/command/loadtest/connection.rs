//! A connection that bypasses the client's task and channels, to keep their overhead out of the measurement.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::link::{Link, Received};
use client::{Error, Options, Request, Response, Transport, features};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Minimum and maximum buffer capacity reserved for one read.
const READ_BYTES: (usize, usize) = (1024, 16 * 1024 * 1024);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A socket and its protocol state. The ticket `T` is returned with each response.
pub(super) struct RawConnection<T> {
    stream: Transport,
    link: Link<Option<T>>,
}

impl<T> RawConnection<T> {
    /// Connects to the first of the listed brokers that can be reached.
    pub(super) async fn open(options: &Options) -> Result<Self, Error> {
        let mut fallbacks = options.fallback_addresses.iter();
        let mut options = options.clone();
        loop {
            match (Self::open_one(&options).await, fallbacks.next()) {
                (Err(error), Some(next)) if error.is_connection_lost() => options.address.clone_from(next),
                (result, _) => return result,
            }
        }
    }

    /// Connects, authenticates and checks the release and the cluster id.
    async fn open_one(options: &Options) -> Result<Self, Error> {
        let stream = Transport::open(options).await?;
        let mut connection = Self { stream, link: Link::new(options.frame_bytes_max) };
        let string = |text: &str| Some(Bytes::copy_from_slice(text.as_bytes()));
        let auth = options.credentials.login_request().await?;
        if let Response::Error(reason) = connection.handshake_step(&auth).await? {
            return Err(Error::Refused(reason));
        }
        let features = features::CLUSTER_ID | features::STORAGE_FULL;
        let hello =
            Request::Hello { client: string(&options.client_name), features, software: String::new() };
        options.check_hello(connection.handshake_step(&hello).await?)?;
        Ok(connection)
    }

    async fn handshake_step(&mut self, request: &Request) -> Result<Response, Error> {
        self.link.send(request, None);
        let exchange = async {
            self.flush().await?;
            self.next_response().await
        };
        Ok(timeout(LOGIN_TIMEOUT, exchange).await.map_err(|_| Error::TimedOut)??.1)
    }

    /// Encodes a request into the send buffer.
    pub(super) fn send(&mut self, request: &Request, ticket: T) {
        self.link.send(request, Some(ticket));
    }

    pub(super) async fn flush(&mut self) -> Result<(), Error> {
        self.stream.write_all_buf(self.link.outgoing()).await.map_err(network_error)?;
        self.stream.flush().await.map_err(network_error)
    }

    pub(super) fn unsent_bytes(&mut self) -> usize {
        self.link.outgoing().len()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.link.in_flight()
    }

    /// Reads until a complete response is available.
    pub(super) async fn next_response(&mut self) -> Result<(Option<T>, Response), Error> {
        loop {
            if let Some(response) = self.try_next_response()? {
                return Ok(response);
            }
            self.reserve_read_capacity();
            match self.stream.read_buf(self.link.incoming()).await {
                Ok(0) => return Err(Error::Closed),
                Ok(_) => {}
                Err(error) => return Err(network_error(error)),
            }
        }
    }

    /// Reserves space for the rest of a large frame, so that it is never moved. Small frames reuse one small
    /// buffer.
    fn reserve_read_capacity(&mut self) {
        let missing = self.link.missing_bytes();
        self.link.incoming().reserve(missing.clamp(READ_BYTES.0, READ_BYTES.1));
    }

    /// Decodes a buffered response without reading from the socket.
    pub(super) fn try_next_response(&mut self) -> Result<Option<(Option<T>, Response)>, Error> {
        match self.link.receive()? {
            None => Ok(None),
            Some(Received::Response(ticket, response)) => Ok(Some((ticket, response))),
            _ => {
                unreachable!("this connection opens no streams")
            }
        }
    }

    /// Performs one read or write, whichever is ready first. Cancel safe.
    pub(super) async fn transfer(&mut self) -> Result<(), Error> {
        self.reserve_read_capacity();
        let (outgoing, incoming) = self.link.buffers();
        match self.stream.transfer(outgoing, incoming).await.map_err(network_error)? {
            Some(0) => Err(Error::Closed),
            Some(_) | None => Ok(()),
        }
    }
}

fn network_error(error: io::Error) -> Error {
    Error::Network(Arc::new(error))
}
