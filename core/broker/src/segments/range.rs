//! What a primary keeps of one range: where its active segment stands, what is in flight to it, and what waits.

use std::collections::VecDeque;

use bytes::Bytes;
use storage::format::batch::Seed;
use types::{Instant, Offset, SegmentId, WallTime, limits};

use crate::ending::Ending;
use crate::followers::Crew;
use crate::produce::Asker;
use crate::producers::Producers;
use crate::records::Records;
use crate::resize::Meter;

/// What this node knows of a range beyond the metadata.
#[derive(Debug)]
pub(crate) struct Range {
    /// The topic's name, as its waiters are indexed.
    pub(crate) topic: Bytes,
    /// Where its active segment stands.
    pub(crate) state: State,
    /// The copies of that segment on other nodes, when there are any.
    pub(crate) crew: Option<Box<Crew>>,
    /// Requests that wait for a segment, in arrival order. Counted in the node's load.
    pub(crate) waiting: VecDeque<Waiting>,
    /// Lower bound for the time of the next batch.
    pub(crate) appended_at: WallTime,
    /// Since when requests wait for the range's parents to end.
    pub(crate) paused_at: Option<Instant>,
    /// When its last segment was full or old, until the next one takes records.
    pub(crate) rolled_at: Option<Instant>,
    /// What is remembered of producers that repeat themselves.
    pub(crate) producers: Box<Producers>,
    /// What it takes.
    pub(crate) meter: Meter,
}

/// Where a range's active segment stands.
#[derive(Debug)]
pub(crate) enum State {
    /// There is none; the next produce opens one.
    Idle,
    /// A parent's segment is on its way to being sealed, and somebody waits.
    Blocked,
    /// Its registration is on its way through metadata.
    Registering,
    /// Registered; its copy could not be made. Tried again by the first produce after this instant.
    Unmade { segment: SegmentId, base: Offset, retry_at: Instant },
    /// Registered; its copy is being made.
    Creating { segment: SegmentId, base: Offset },
    /// Takes appends.
    Open(Open),
    /// Active since an earlier process lifetime: must be ended before anything is appended.
    Stale { segment: SegmentId, base: Offset },
    /// On its way to being sealed.
    Ending(Ending),
    /// Its only copy is out of service. Nothing is appended until a person has looked.
    Stopped,
}

/// A segment that takes appends.
#[derive(Debug)]
pub(crate) struct Open {
    pub(crate) segment: SegmentId,
    pub(crate) seed: Seed,
    pub(crate) base: Offset,
    /// Exclusive end of what was given out.
    pub(crate) appended_end: Offset,
    /// Exclusive end of what may be read: synced on a quorum, and here.
    pub(crate) committed_end: Offset,
    /// Bytes of the frames given out.
    pub(crate) bytes: u64,
    /// When it began to take appends.
    pub(crate) opened_at: Instant,
    /// Appends the store has not answered, in order.
    pub(crate) in_flight: VecDeque<InFlight>,
    /// Whether its successor was asked for.
    pub(crate) next_asked: bool,
}

/// One append on its way.
#[derive(Clone, Debug)]
pub(crate) struct InFlight {
    pub(crate) asker: Asker,
    pub(crate) count: u32,
    pub(crate) bytes: usize,
    /// Exclusive end of the batch.
    pub(crate) end: Offset,
    /// When it was given that.
    pub(crate) at: Instant,
    /// What it brings, where it may turn out that it was not stored.
    pub(crate) records: Option<Records>,
    /// Who has asked for the same again.
    pub(crate) echoes: Vec<Waiting>,
}

/// One produce that has no segment yet.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    pub(crate) asker: Asker,
    pub(crate) records: Records,
}

impl Waiting {
    pub(crate) fn bytes(&self) -> usize {
        self.records.bytes()
    }
}

impl Range {
    pub(crate) fn new(topic: Bytes, state: State, appended_at: WallTime) -> Self {
        let (waiting, producers, meter) = (VecDeque::new(), Box::default(), Meter::default());
        let (crew, paused_at, rolled_at) = (None, None, None);
        Self { topic, state, crew, waiting, appended_at, paused_at, rolled_at, producers, meter }
    }

    /// The latest time at which a request that it takes may have been born, when the clock shows `wall`. An append time is
    /// not earlier than its request was born, and must not be what a producer likes.
    pub(crate) fn latest_birth(&self, wall: WallTime) -> WallTime {
        WallTime(wall.0.saturating_add(limits::PRODUCER_AHEAD_MS)).max(self.appended_at)
    }

    /// Whether this node is at something that its records go to, or wait for.
    pub(crate) fn is_at_work(&self) -> bool {
        match &self.state {
            State::Open(_) | State::Registering | State::Creating { .. } => true,
            State::Idle
            | State::Blocked
            | State::Unmade { .. }
            | State::Stale { .. }
            | State::Ending(_)
            | State::Stopped => !self.waiting.is_empty(),
        }
    }

    /// Whether its segment has several copies that all hold everything, which readers know, and nobody waits.
    pub(crate) fn is_at_rest(&self) -> bool {
        let State::Open(open) = &self.state else { return false };
        let is_answered = open.in_flight.is_empty() && open.committed_end == open.appended_end;
        is_answered && self.crew.as_ref().is_some_and(|crew| crew.primary.is_at_rest())
    }

    /// The segment that this node has to do with, if there is one.
    pub(crate) fn segment(&self) -> Option<SegmentId> {
        match &self.state {
            State::Unmade { segment, .. }
            | State::Creating { segment, .. }
            | State::Stale { segment, .. } => Some(*segment),
            State::Open(open) => Some(open.segment),
            State::Ending(ending) => Some(ending.segment),
            State::Idle | State::Blocked | State::Registering | State::Stopped => None,
        }
    }

    /// First offset of that segment.
    pub(crate) fn segment_base(&self) -> Option<Offset> {
        match &self.state {
            State::Unmade { base, .. } | State::Creating { base, .. } | State::Stale { base, .. } => {
                Some(*base)
            }
            State::Open(open) => Some(open.base),
            State::Ending(ending) => Some(ending.base),
            State::Idle | State::Blocked | State::Registering | State::Stopped => None,
        }
    }

    /// Whether its segment ends, which this node does not do by itself: nothing is taken before that.
    pub(crate) fn is_others_to_end(&self) -> bool {
        match &self.state {
            State::Ending(ending) => ending.is_stuck() && ending.is_others_to_end(),
            State::Idle
            | State::Blocked
            | State::Registering
            | State::Unmade { .. }
            | State::Creating { .. }
            | State::Open(_)
            | State::Stale { .. }
            | State::Stopped => false,
        }
    }

    /// Exclusive end of what may be read while a segment takes appends.
    pub(crate) fn open_end(&self) -> Option<Offset> {
        match &self.state {
            State::Open(open) => Some(open.committed_end),
            State::Idle
            | State::Blocked
            | State::Registering
            | State::Unmade { .. }
            | State::Creating { .. }
            | State::Stale { .. }
            | State::Ending(_)
            | State::Stopped => None,
        }
    }

    /// The appends the store has not answered.
    pub(crate) fn into_in_flight(self) -> VecDeque<InFlight> {
        match self.state {
            State::Open(open) => open.in_flight,
            State::Ending(ending) => ending.in_flight,
            State::Idle
            | State::Blocked
            | State::Registering
            | State::Unmade { .. }
            | State::Creating { .. }
            | State::Stale { .. }
            | State::Stopped => VecDeque::new(),
        }
    }

    /// Exclusive end of what may be read of the segment that is active in metadata, if there is one and its
    /// end is known. `None` when only the copy knows.
    pub(crate) fn committed_end(&self) -> Option<Offset> {
        match &self.state {
            State::Open(open) => Some(open.committed_end),
            State::Ending(ending) => ending.committed_end,
            State::Creating { base, .. } | State::Unmade { base, .. } => Some(*base),
            State::Idle | State::Blocked | State::Registering | State::Stale { .. } | State::Stopped => None,
        }
    }
}
