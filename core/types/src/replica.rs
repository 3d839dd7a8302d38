//! What a store reports about a segment replica. Peer messages carry these types, so the order of their
//! fields and the numbers of their variants are part of the peer protocol.

use crate::{Codec, Epoch, Offset, WallTime};

/// A replica's offsets, size and state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Extent {
    /// Offset of its first record.
    pub base: Offset,
    /// Exclusive durable end.
    pub end: Offset,
    /// Bytes of log up to `end`.
    pub bytes: u64,
    /// Highest epoch it has durably accepted.
    pub epoch: Epoch,
    /// The last append time or, once sealed, the seal time, which is no earlier. `None` if an unsealed
    /// replica's log has not been opened since startup.
    pub last_append: Option<WallTime>,
    /// The replica replaces another and may hold less than that one acknowledged.
    pub rebuilding: bool,
    pub state: State,
}

impl Extent {
    fn is_valid(&self) -> bool {
        self.base <= self.end && self.end.is_bounded() && self.epoch.is_bounded()
    }
}

/// Which operations a replica accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum State {
    /// Accepts appends.
    Active = 0,
    /// Permanently closed to appends.
    Sealed = 1,
    /// A write failed. Appends are rejected until the next startup or, after `ENOSPC`, the next fence. The
    /// data within the extent is intact and can be read and sealed.
    Stopped(FailReason) = 2,
    /// Durably out of service, because it is corrupt or was declared so. Its data is kept and is readable
    /// around the corruption, but its replies do not count and it cannot be sealed.
    Quarantined(FailReason) = 3,
}

/// Why a replica failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub enum FailReason {
    /// The volume is full.
    Enospc = 0,
    /// The device failed.
    Eio = 1,
    /// The volume is read-only.
    Erofs = 2,
    /// Corruption or any other cause.
    Other = 3,
}

/// The location and kind of on-disk corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Damage {
    /// Byte position in the replica's log file.
    pub position: u64,
    /// The base offset expected at that position.
    pub offset: Offset,
    pub class: DamageClass,
    /// The first offset after the corruption that may be intact, or the replica's end. `None` if no read has
    /// searched for it.
    pub resume_at: Option<Offset>,
}

impl Damage {
    fn is_valid(&self) -> bool {
        self.offset.is_bounded() && self.resume_at.as_ref().is_none_or(Offset::is_bounded)
    }
}

/// What is wrong with a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub enum DamageClass {
    /// No header of this segment begins there.
    Header = 0,
    /// The header is intact, the payload is not.
    Payload = 1,
    /// An intact frame that is not the next one.
    Order = 2,
    /// The file ends inside the frame, or before it.
    Truncated = 3,
    /// An intact frame of a newer format that this build does not support.
    Unsupported = 4,
    /// `copy.meta` is missing or damaged.
    Meta = 5,
}
