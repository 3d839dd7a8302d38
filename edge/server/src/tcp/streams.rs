//! The push streams of one connection: the one of a `subscribe`, which has the connection to itself, or many.
//!
//! A client names a stream by the correlation id that opened it, the core by the number of that request.

use std::collections::BTreeMap;

use broker::{Form, Request};
use types::limits;
use wire::Reason;

/// The open streams.
#[derive(Debug, Default)]
pub(super) struct Streams {
    /// Correlation ids, by the core's numbers.
    open: BTreeMap<u64, u32>,
    /// The connection takes nothing but acknowledgements, and ends with its stream.
    exclusive: bool,
    /// Those with a push that is not written yet.
    pushing: Vec<u64>,
}

impl Streams {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.exclusive
    }

    /// Refuses a request that does not go with the streams there are, and has it name its stream as the core does.
    pub(super) fn admit(&self, correlation_id: u32, request: &mut Request) -> Result<(), Reason> {
        if let Request::AckStream { stream, .. } | Request::CloseStream { stream } = request {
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

    pub(super) fn opened(&mut self, number: u64, correlation_id: u32, exclusive: bool) {
        self.open.insert(number, correlation_id);
        self.exclusive = exclusive;
    }

    /// A push is about to be written: under which id, and in which form. `None` when its stream is over.
    pub(super) fn push(&mut self, number: u64) -> Option<(u32, Form)> {
        let correlation_id = *self.open.get(&number)?;
        self.pushing.push(number);
        Some((correlation_id, if self.exclusive { Form::Records } else { Form::Packed }))
    }

    /// Everything was written: gives the streams that may push again.
    pub(super) fn written(&mut self) -> impl Iterator<Item = u64> {
        self.pushing.drain(..)
    }

    /// Forgets a stream; gives its correlation id.
    pub(super) fn end(&mut self, number: u64) -> Option<u32> {
        self.open.remove(&number)
    }

    /// The same for all.
    pub(super) fn end_all(&mut self) -> impl Iterator<Item = u32> + use<> {
        std::mem::take(&mut self.open).into_values()
    }
}
