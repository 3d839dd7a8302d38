//! The push streams of one connection: either one exclusive `subscribe` stream or many multiplexed streams.
//!
//! The client identifies a stream by the correlation id that opened it. The node uses that request's number.

use interface::{FetchFormat, Request};
use types::collections::SortedMap;
use types::limits;
use wire::Reason;

#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// Maps the node's request numbers to correlation ids.
    open: SortedMap<u64, u32>,
    /// Whether the connection accepts only stream acknowledgements and closes when its stream ends.
    exclusive: bool,
    /// Streams with a push that has not been written to the socket yet.
    unwritten: Vec<u64>,
}

impl Streams {
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.exclusive
    }

    /// Validates a request against the open streams, and rewrites its stream id to the node's number.
    pub(crate) fn admit(&self, correlation_id: u32, request: &mut Request) -> Result<(), Reason> {
        if let Request::AckStream { stream, .. }
        | Request::RewindStream { stream, .. }
        | Request::CloseStream { stream } = request
        {
            *stream = self.number_of(*stream).ok_or(Reason::NoSuchStream)?;
        } else if let Request::OpenStream(_) = request {
            if self.number_of(correlation_id.into()).is_some() {
                return Err(Reason::UnexpectedFrame);
            }
            if self.open.len() >= limits::STREAMS_PER_CONNECTION_MAX {
                return Err(Reason::TooManyStreams);
            }
        } else if matches!(request, Request::Subscribe(_)) && !self.is_empty() {
            return Err(Reason::UnexpectedFrame);
        }
        Ok(())
    }

    fn number_of(&self, correlation_id: u64) -> Option<u64> {
        self.open.iter().find(|(_, id)| u64::from(**id) == correlation_id).map(|(number, _)| *number)
    }

    pub(crate) fn insert(&mut self, number: u64, correlation_id: u32, exclusive: bool) {
        self.open.insert(number, correlation_id);
        self.exclusive = exclusive;
    }

    /// Records a pending push and returns its correlation id and record form, or `None` if the stream has
    /// ended.
    pub(crate) fn begin_push(&mut self, number: u64) -> Option<(u32, FetchFormat)> {
        let correlation_id = *self.open.get(&number)?;
        self.unwritten.push(number);
        Some((correlation_id, if self.exclusive { FetchFormat::Records } else { FetchFormat::Compressed }))
    }

    /// Returns the streams that may push again. Call after the output is flushed.
    pub(crate) fn take_written(&mut self) -> impl Iterator<Item = u64> {
        self.unwritten.drain(..)
    }

    /// Removes a stream and returns its correlation id.
    pub(crate) fn remove(&mut self, number: u64) -> Option<u32> {
        self.open.remove(&number)
    }

    /// Removes all streams and returns their correlation ids.
    pub(crate) fn remove_all(&mut self) -> impl Iterator<Item = u32> + use<> {
        std::mem::take(&mut self.open).into_values()
    }
}
