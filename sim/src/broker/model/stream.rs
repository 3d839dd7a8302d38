//! The model of a push stream: its position and flow-control state.

use bytes::Bytes;

use super::CallId;
use super::position::Position;

/// An open stream.
#[derive(Clone, Debug)]
pub(in super::super) struct Stream {
    /// The call that opened the stream.
    pub(in super::super) call: CallId,
    /// Index of the topic's name.
    pub(in super::super) name: Option<usize>,
    /// The topic incarnation being read, or `None` until the topic exists.
    pub(in super::super) topic: Option<usize>,
    pub(in super::super) group: Bytes,
    pub(in super::super) member: Option<Bytes>,
    pub(in super::super) window: u32,
    pub(in super::super) max: u32,
    pub(in super::super) position: Position,
    /// Records pushed but not yet acknowledged.
    pub(in super::super) in_flight: u32,
    /// The last push has not been written to the socket yet.
    pub(in super::super) pushing: bool,
}

impl Stream {
    /// Whether flow control allows another push.
    pub(in super::super) fn may_push(&self) -> bool {
        !self.pushing && self.in_flight < self.window
    }

    /// Whether the stream reads `topic` as a member of `group`.
    pub(in super::super) fn is_member(&self, topic: usize, group: &Bytes) -> bool {
        self.topic == Some(topic) && self.group == *group && self.member.is_some()
    }
}
