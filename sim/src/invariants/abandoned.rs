//! Writes without a sequence number that their producer has given up. It has one request in flight.
//!
//! ABANDONED: such a write is not stored after an acknowledged one that its producer sent later.
//!
//! No broker can promise that without exception, so each write has a [`Custody`]: the time for which a node may still
//! store it or pass it on. Only a write that was sent within that time may end up before it.
//!
//! - A node's custody starts when the write arrives, and lasts for [`HOLD_MAX`] at most.
//! - It ends when the node pauses, when it answers the client, and when the client's close reaches it.
//! - The next node has custody only if the write was forwarded in time. Its own starts on arrival, however long the
//!   network took, because it cannot know that.

use types::NodeId;
use types::collections::{SortedMap, SortedSet};

use super::{Violation, ensure};

/// The "few seconds" for which a running node may keep a write. All times are in microseconds.
const HOLD_MAX: u64 = 5_000_000;
/// A node must notice a pause of this length.
pub(crate) const PAUSE_MIN: u64 = 1_200_000;
/// The time that a node has to act on what ends its custody.
const REACTION: u64 = 100_000;

/// One request with one record.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) producer: usize,
    pub(crate) topic: usize,
    /// Its number in the world's model of records.
    pub(crate) record: u64,
    pub(crate) sent_at: u64,
    pub(crate) is_acknowledged: bool,
    pub(crate) custody: Custody,
}

/// Where a write is stored. Only the indexes of one log can be compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) log: u64,
    pub(crate) index: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Custody {
    /// When it ends, for each node that has had it.
    ends: SortedMap<NodeId, u64>,
    /// The nodes to which the write was forwarded in time, and which it has yet to reach.
    destinations: SortedSet<NodeId>,
}

impl Custody {
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.ends.keys().copied().collect()
    }

    pub(crate) fn last_end(&self) -> u64 {
        self.ends.values().copied().max().unwrap_or(0)
    }

    pub(crate) fn start(&mut self, node: NodeId, now: u64) {
        self.ends.insert(node, now + HOLD_MAX);
    }

    pub(crate) fn end(&mut self, node: NodeId, at: u64) {
        if let Some(end) = self.ends.get_mut(&node) {
            *end = (at + REACTION).min(*end);
        }
    }

    pub(crate) fn on_forwarded(&mut self, from: NodeId, to: NodeId, now: u64) {
        if self.ends.get(&from).is_some_and(|end| now <= *end) {
            self.destinations.insert(to);
        }
    }

    pub(crate) fn on_arrival(&mut self, node: NodeId, now: u64) {
        if self.destinations.remove(&node) {
            self.start(node, now);
        }
    }
}

/// Checks the writes that were found, which are in the order of sending. Returns how many were overtaken within
/// their custody.
pub(crate) fn check_order(stored: &[(&Write, Position)]) -> Result<u64, Violation> {
    let mut excused = 0;
    for (at, (write, position)) in stored.iter().enumerate() {
        if write.is_acknowledged {
            continue;
        }
        let overtakes = |(later, place): &&(&Write, Position)| {
            later.is_acknowledged
                && later.producer == write.producer
                && later.topic == write.topic
                && place.log == position.log
                && place.index < position.index
        };
        let Some((later, place)) = stored[at + 1..].iter().rfind(overtakes) else { continue };
        ensure(later.sent_at <= write.custody.last_end(), "ABANDONED", || {
            format!(
                "{write:?} was given up, but is stored at {position:?}; record {} was sent at {}, and is at {place:?}",
                later.record, later.sent_at
            )
        })?;
        excused += 1;
    }
    Ok(excused)
}
