//! Tracks in-flight RPCs in both directions: their kinds, deadlines and reply streams.
//!
//! Every call has a deadline. A reply to a call that is no longer pending, for example after a timeout or
//! cancellation, is dropped. A reply of the wrong kind is a protocol violation.

use std::collections::VecDeque;

use types::collections::{SortedMap, SortedSet};
use types::{Instant, limits};

use crate::message::{Kind, Message, kind};
use crate::stream::StreamId;

/// Identifies a call within one direction of a connection. Ids wrap after `u32::MAX`, skipping 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u32);

#[derive(Clone, Copy, Debug)]
struct PendingCall {
    kind: Kind,
    deadline: Instant,
    sent_at: Instant,
    is_awaited: bool,
}

/// Calls this side made.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    last_id: u32,
    pending: SortedMap<u32, PendingCall>,
    deadlines: SortedSet<(Instant, u32)>,
    /// The pending calls that are not idle polls.
    awaited_count: usize,
}

impl Outgoing {
    /// Registers a call and returns its id, or `None` if too many are pending.
    pub(super) fn start(&mut self, request: &Message, now: Instant, deadline: Instant) -> Option<CallId> {
        if self.pending.len() >= limits::PEER_CALLS_MAX {
            return None;
        }
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            if !self.pending.contains_key(&self.last_id) {
                break;
            }
        }
        let is_awaited = !request.is_idle_poll();
        self.awaited_count += usize::from(is_awaited);
        self.pending
            .insert(self.last_id, PendingCall { kind: request.kind(), deadline, sent_at: now, is_awaited });
        self.deadlines.insert((deadline, self.last_id));
        Some(CallId(self.last_id))
    }

    /// Removes a call and returns whether it was pending.
    pub(super) fn remove(&mut self, call: CallId) -> bool {
        let pending = self.pending.remove(&call.0);
        if let Some(pending) = pending {
            self.deadlines.remove(&(pending.deadline, call.0));
            self.awaited_count -= usize::from(pending.is_awaited);
        }
        pending.is_some()
    }

    /// Completes a call and returns whether it was still pending. Fails if the reply has the wrong kind.
    pub(super) fn on_reply(&mut self, call: u32, kind: u16) -> Result<bool, &'static str> {
        match self.pending.get(&call) {
            Some(pending) if kind::reply_kind(pending.kind.number()) != kind => {
                Err("reply kind does not match the request")
            }
            Some(_) | None => Ok(self.remove(CallId(call))),
        }
    }

    /// Removes the next expired call and returns it with its send time.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<(CallId, Instant)> {
        let (deadline, call) = *self.deadlines.first()?;
        if deadline > now {
            return None;
        }
        let sent_at = self.pending.get(&call).expect("every deadline belongs to a pending call").sent_at;
        self.remove(CallId(call));
        Some((CallId(call), sent_at))
    }

    pub(super) fn awaits_reply(&self) -> bool {
        self.awaited_count > 0
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns all pending calls, in id order.
    pub(super) fn drain(&mut self) -> Vec<CallId> {
        self.deadlines.clear();
        self.awaited_count = 0;
        std::mem::take(&mut self.pending).into_keys().map(CallId).collect()
    }
}

/// Calls the peer made.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    open: SortedMap<u32, (u16, StreamId)>,
    /// Unsupported messages still to be reported to the peer, as `(kind, call)`.
    unsupported: VecDeque<(u16, u32)>,
}

impl Incoming {
    pub(super) fn open(&mut self, call: u32, kind: u16, stream: StreamId) -> Result<CallId, &'static str> {
        if self.open.len() >= limits::PEER_CALLS_MAX {
            return Err("too many calls");
        }
        if self.open.insert(call, (kind, stream)).is_some() {
            return Err("duplicate call id");
        }
        Ok(CallId(call))
    }

    /// Removes a call and returns its kind and reply stream, or `None` if the peer cancelled it.
    pub(super) fn close(&mut self, call: CallId) -> Option<(u16, StreamId)> {
        self.open.remove(&call.0)
    }

    /// Queues a report of an unknown message kind. `call` is 0 for a one-way message.
    pub(super) fn record_unsupported(&mut self, kind: u16, call: u32) -> Result<(), &'static str> {
        // Coalesce reports for one-way messages, so that the peer does not log each one.
        if call == 0 && self.unsupported.contains(&(kind, 0)) {
            return Ok(());
        }
        if self.unsupported.len() >= limits::PEER_CALLS_MAX {
            return Err("too many calls");
        }
        self.unsupported.push_back((kind, call));
        Ok(())
    }

    pub(super) fn pop_unsupported(&mut self) -> Option<(u16, u32)> {
        self.unsupported.pop_front()
    }
}
