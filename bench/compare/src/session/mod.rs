//! Sans-I/O protocol drivers with a common interface.
//!
//! A session encodes and decodes messages, and [`crate::socket`] does the I/O identically for all servers.
//! Sessions own their buffers and parse responses in place.

mod amqp;
mod echo;
mod malachi;
mod nats;
mod outstanding;
mod redis;

use bytes::BytesMut;

pub(crate) use amqp::{Amqp, Queue};
pub(crate) use echo::{Echo, serve as serve_echo};
pub(crate) use malachi::Malachi;
pub(crate) use nats::Nats;
pub(crate) use redis::Redis;

use crate::logs::Log;
use crate::payload::Records;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Creates the first log during the handshake, and others on request.
    Create,
    Append,
    /// Reads with this page size or prefetch window, at least 2 records.
    Read(u32),
    /// Like `Read`, but waits for new records at the end of the log.
    Follow(u32),
}

/// A fatal connection error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The server returned this error message.
    #[error("refused: {0}")]
    Refused(String),
    /// A malformed or unexpected response.
    #[error("protocol error: {0}")]
    Protocol(&'static str),
    /// An error from the Malachi client.
    #[error("{0}")]
    Client(#[from] client::Error),
}

/// Receives acknowledgements and records from a session.
pub(crate) trait Sink: Send {
    /// Called when every record of `batch` is acknowledged. Batches count from 0 on each connection.
    fn on_ack(&mut self, batch: u64);
    /// The next record that was read.
    fn record(&mut self, value: &[u8]);
}

/// One connection. Methods append to the outgoing buffer and never block.
pub(crate) trait Session: Send {
    /// Returns the outgoing and incoming buffers.
    fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut);
    /// Starts the handshake. Called once, before any other method.
    fn open(&mut self);
    /// Whether the session is ready for its role.
    fn is_open(&self) -> bool;
    /// Creates a log. `is_open` returns `false` until the log exists.
    fn create_log(&mut self, log: Log);
    /// Appends a batch.
    fn append(&mut self, log: Log, records: &Records);
    /// Reads a log from the start. May be called again once the previous log has been read to its end.
    fn read(&mut self, log: Log);
    /// Processes the incoming buffer. Errors are fatal to the connection.
    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error>;
}

/// I/O buffers for sessions that do not use a client library.
#[derive(Debug, Default)]
struct Buffers {
    outgoing: BytesMut,
    incoming: BytesMut,
}

impl Buffers {
    fn both(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        (&mut self.outgoing, &mut self.incoming)
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use super::Sink;

    #[derive(Debug, Default)]
    pub(crate) struct RecordingSink {
        pub(crate) batches: Vec<u64>,
        pub(crate) values: Vec<Vec<u8>>,
    }

    impl Sink for RecordingSink {
        fn on_ack(&mut self, batch: u64) {
            self.batches.push(batch);
        }

        fn record(&mut self, value: &[u8]) {
            self.values.push(value.to_vec());
        }
    }
}
