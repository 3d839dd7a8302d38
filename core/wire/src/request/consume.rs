//! Consumer requests: fetch, commit, subscribe, acknowledge and position reset.

use types::codec::Codec;
use types::limits;

use crate::Str;
use crate::formats::Present;

/// A request to read records from a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Fetch {
    pub topic: Str,
    /// Where to resume. Takes precedence over the group's committed positions, but not over a member's
    /// assignment.
    pub cursor: Str,
    /// The consumer group whose committed positions to start from.
    pub group: Str,
    /// The group member whose assignment to read.
    pub member: Str,
    /// Requested record limit. See [`max_effective`](Self::max_effective).
    pub max: u32,
    /// Requested long-poll timeout. See [`wait_ms_effective`](Self::wait_ms_effective).
    pub wait_ms: u32,
}

/// A request to commit a consumer group's positions.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Commit {
    pub topic: Str,
    pub group: Str,
    /// Positions to commit; null commits nothing.
    pub cursor: Str,
}

/// A request to reset a consumer group to a cursor, or to the positions of another group.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ResetGroup {
    pub topic: Str,
    pub group: Str,
    /// A cursor for the whole topic, not one issued to a member. Null if `source_group` is set.
    pub cursor: Str,
    /// Another group on the topic to copy positions from. Null if `cursor` is set.
    pub source_group: Str,
    /// Reset even if the group has active members. They resume from the new positions.
    pub force: bool,
    /// Report the outcome without changing anything.
    pub dry_run: bool,
}

/// A request to open a push stream.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Subscribe {
    pub topic: Str,
    pub group: Str,
    /// The group member whose assignment to read.
    pub member: Str,
    /// Requested limit on unacknowledged records. See [`window_effective`](Self::window_effective).
    pub window: u32,
    /// Requested record limit per push. See [`max_effective`](Self::max_effective).
    pub max: u32,
    /// Only for a broker with [`MEMBER_PROGRESS`](crate::features::MEMBER_PROGRESS).
    #[codec(trailing, with = Present)]
    pub process: Option<Process>,
}

/// The process behind a group member. It is the same on each of the process's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Process {
    /// The cluster's time when the consumer started, in Unix milliseconds. Of two processes with the same
    /// member name, the one with the higher `(started_ms, id)` fences the other.
    pub started_ms: u64,
    pub id: u64,
    /// How long the member may hold records without finishing one.
    pub processing_timeout_ms: u32,
}

impl Process {
    /// The processing timeout of our clients, unless the application sets one.
    pub const PROCESSING_TIMEOUT_MS_DEFAULT: u32 = 300_000;
}

/// Commits positions and returns credit on a push stream. `topic`, `group` and `member` repeat those of the
/// subscription.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct StreamAck {
    pub topic: Str,
    pub group: Str,
    pub member: Str,
    /// Positions to commit; null commits nothing.
    pub cursor: Str,
    /// Credit returned, in records.
    pub count: u32,
}

impl Fetch {
    /// The record limit, after applying the default (for 0) and the cap that every fetch operation supports.
    #[must_use]
    pub fn max_effective(&self) -> u32 {
        match self.max {
            0 => limits::FETCH_RECORDS_DEFAULT,
            max => max.min(limits::FETCH_RECORDS_MAX),
        }
    }

    /// The long-poll timeout in milliseconds, after applying the cap. 0 means no wait.
    #[must_use]
    pub fn wait_ms_effective(&self) -> u32 {
        self.wait_ms.min(limits::FETCH_WAIT_MS_MAX)
    }
}

impl Subscribe {
    /// The limit on unacknowledged records, after applying the default (for 0) and the cap.
    #[must_use]
    pub fn window_effective(&self) -> u32 {
        match self.window {
            0 => limits::STREAM_WINDOW_DEFAULT,
            window => window.min(limits::STREAM_WINDOW_MAX),
        }
    }

    /// The record limit per push, after applying the default (for 0) and the cap.
    #[must_use]
    pub fn max_effective(&self) -> u32 {
        match self.max {
            0 => limits::FETCH_RECORDS_DEFAULT,
            max => max.min(limits::FETCH_RECORDS_MAX),
        }
    }
}
