//! One connection to a server as a pure machine, the same shape for all servers.
//!
//! Owns what is said; [`crate::socket`] moves the bytes, in the same way for all of them, so that no driver is stronger
//! than another. Sessions own their buffers: what the server sends is understood where it arrived.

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
    /// Makes the first log while it opens, and others when it is told to.
    Make,
    /// Appends.
    Append,
    /// Reads, so many records at a time or under way, 2 or more.
    Read(u32),
    /// The same, and waits at the end of the log for more.
    Follow(u32),
}

/// Why a connection is of no use any more.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The server said no, in these words.
    #[error("refused: {0}")]
    Refused(String),
    /// Bytes that make no sense.
    #[error("not understood: {0}")]
    Protocol(&'static str),
    /// Malachi's own client says it.
    #[error("{0}")]
    Client(#[from] client::Error),
}

/// What comes from a server.
pub(crate) trait Sink: Send {
    /// The batch of that number is acknowledged, every record of it. Batches count from 0 on each connection.
    fn acknowledged(&mut self, batch: u64);
    /// The next record that was read.
    fn record(&mut self, value: &[u8]);
}

/// One connection. Methods put bytes behind what is to be sent; nothing waits.
pub(crate) trait Session: Send {
    /// What is to be sent, and where what arrived is to be put.
    fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut);
    /// Begins; called once, before anything else.
    fn open(&mut self);
    /// Whether it is ready for what its role is.
    fn is_open(&self) -> bool;
    /// Makes a log, and is not open until that is there.
    fn make(&mut self, log: Log);
    /// Appends a batch.
    fn append(&mut self, log: Log, records: &Records);
    /// Reads a log from its beginning; the same or another, when that was read to its end.
    fn read(&mut self, log: Log);
    /// Takes in what has arrived. After an error the connection is given up.
    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error>;
}

/// The bytes of a session that keeps them itself.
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

    /// Keeps what came.
    #[derive(Debug, Default)]
    pub(crate) struct Kept {
        pub(crate) batches: Vec<u64>,
        pub(crate) values: Vec<Vec<u8>>,
    }

    impl Sink for Kept {
        fn acknowledged(&mut self, batch: u64) {
            self.batches.push(batch);
        }

        fn record(&mut self, value: &[u8]) {
            self.values.push(value.to_vec());
        }
    }
}
