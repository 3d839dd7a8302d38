//! The life cycle of a topic.
//!
//! ```text
//! Following ──finish──▶ Open ──seal──▶ Sealed
//!     └──────────────────┼───────────────┘   ◀──────────────┐
//!                     delete                            undelete
//!                        ▼                                  │
//!                    Deleting ──────────fenced─────────▶ Trashed
//!                        └───────▶ purged (no row) ◀────────┘
//! ```
//!
//! Invariants:
//! - The leaf ranges are active exactly while the topic accepts appends.
//! - A topic has its name in every stage but `Trashed`.
//! - Only an undelete leads back, and it leads to the stage at which the topic was deleted.

use types::codec::Codec;
use types::{TopicId, WallTime};

use super::tables::Tables;
use super::{RangeState, Refusal, Reply, Topic};

/// The stage that a topic has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Life {
    /// Accepts records only from its [`Origin`](super::Origin).
    Following = 0,
    /// Accepts records from producers.
    Open = 1,
    /// Permanently read-only.
    Sealed = 2,
    /// Read-only. It is trashed or purged once no primary can write to it, and only that frees its name.
    Deleting { was: Former } = 3,
    /// Gone for clients, but stored until it is purged. Its `leaves` do not count as ranges in use.
    Trashed { was: Former, at: WallTime, leaves: u32 } = 4,
}

/// The stage at which a topic was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Former {
    Following = 0,
    Open = 1,
    Sealed = 2,
}

impl Life {
    /// Whether the ranges accept records, from producers or from the topic's origin.
    #[must_use]
    pub fn accepts_appends(self) -> bool {
        matches!(self, Self::Following | Self::Open)
    }

    /// Whether a deletion has begun, and has not been undone.
    #[must_use]
    pub fn is_deleted(self) -> bool {
        matches!(self, Self::Deleting { .. } | Self::Trashed { .. })
    }

    /// The stage without its deletion, if it has one.
    pub(super) fn undeleted(self) -> Self {
        match self.former() {
            Former::Following => Self::Following,
            Former::Open => Self::Open,
            Former::Sealed => Self::Sealed,
        }
    }

    pub(super) fn former(self) -> Former {
        match self {
            Self::Following => Former::Following,
            Self::Open => Former::Open,
            Self::Sealed => Former::Sealed,
            Self::Deleting { was } | Self::Trashed { was, .. } => was,
        }
    }

    pub(super) fn leaf_state(self) -> RangeState {
        if self.accepts_appends() { RangeState::Active } else { RangeState::Sealed }
    }
}

/// Orders the copies of one topic's row. It rises with every change of stage, also with an undelete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LifeProgress {
    undeletes: u64,
    stage: u8,
}

impl Topic {
    #[must_use]
    pub fn life_progress(&self) -> LifeProgress {
        let stage = match self.life {
            Life::Following => 0,
            Life::Open => 1,
            Life::Sealed => 2,
            Life::Deleting { .. } => 3,
            Life::Trashed { .. } => 4,
        };
        LifeProgress { undeletes: self.deletions.undone, stage }
    }

    /// Names the topic in a report. A trashed one can share its name with others, so its `id` follows.
    #[must_use]
    pub fn label(&self, id: TopicId) -> String {
        if self.is_trashed() { format!("{} (trashed, {id})", self.name) } else { self.name.to_string() }
    }

    #[must_use]
    pub fn trashed_at(&self) -> Option<WallTime> {
        if let Life::Trashed { at, .. } = self.life { Some(at) } else { None }
    }

    #[must_use]
    pub fn is_trashed(&self) -> bool {
        self.trashed_at().is_some()
    }
}

impl Tables {
    pub(super) fn life(&self, id: TopicId) -> Result<Life, Refusal> {
        self.topics.get(id).map(|topic| topic.life).ok_or(Refusal::NoSuchTopic)
    }

    /// Every change of stage passes here, so that the indexes and the leaf ranges follow. The name must be free
    /// if the topic leaves the trash.
    pub(super) fn set_life(&mut self, id: TopicId, life: Life) {
        if self.life(id).is_ok_and(|old| old.leaf_state() != life.leaf_state()) {
            self.ranges.set_leaf_states(id, life.leaf_state());
        }
        self.topics.update(id, |topic| topic.life = life);
    }

    pub(super) fn finish_import(&mut self, id: TopicId) -> Result<Reply, Refusal> {
        match self.life(id)? {
            Life::Following => self.set_life(id, Life::Open),
            Life::Open | Life::Sealed => {}
            Life::Deleting { .. } | Life::Trashed { .. } => return Err(Refusal::NoSuchTopic),
        }
        Ok(Reply::TopicAltered)
    }

    pub(super) fn seal_topic(&mut self, id: TopicId) -> Result<Reply, Refusal> {
        match self.life(id)? {
            Life::Following => return Err(Refusal::Importing),
            Life::Open => self.set_life(id, Life::Sealed),
            Life::Sealed | Life::Deleting { .. } | Life::Trashed { .. } => {}
        }
        Ok(Reply::TopicSealed)
    }

    pub(super) fn begin_deletion(&mut self, id: TopicId, purges: bool) -> Result<Reply, Refusal> {
        let topic = self.topics.get_mut(id).ok_or(Refusal::NoSuchTopic)?;
        topic.deletions.purges |= purges;
        if !topic.life.is_deleted() {
            let was = topic.life.former();
            self.set_life(id, Life::Deleting { was });
        }
        Ok(Reply::TopicSealed)
    }
}
