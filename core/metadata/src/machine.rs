//! Shared by all state machines: the command envelope, version gating and the state digest.
//!
//! ```text
//! entry = version:u16  kind:u16  body
//! ```
//!
//! `version` is the state machine version that introduced this layout of the command. A Raft group runs at
//! one *effective* version. Every member refuses an entry above that version, exactly as an older build
//! would. Each state machine defines its own kinds and layouts.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{self, Codec, Reader};
use xxhash_rust::xxh64::xxh64;

/// The state machine version that all members of a Raft group apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct Version(pub u16);

impl Version {
    /// The version of an empty state. It must never change, because existing logs are replayed from there.
    /// Lower numbers belong to formats that no build reads any longer.
    pub const FIRST: Self = Self(4);
    /// Adds share groups: their rows, their commands and their settings.
    pub const SHARE_GROUPS: Self = Self(5);
    /// All rows and commands that release 0.6 adds.
    pub const RELEASE_0_6: Self = Self(6);
    /// All rows and commands that release 0.7 adds.
    pub const RELEASE_0_7: Self = Self(7);
    /// The highest version this build supports.
    pub const BUILD: Self = Self::RELEASE_0_7;
}

/// A command as stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The version that introduced this layout.
    pub version: Version,
    /// The command number. Never reused.
    pub kind: u16,
    /// The arguments, in the layout that `version` and `kind` select.
    pub body: Bytes,
}

impl Envelope {
    /// Splits an entry; fails only when it is shorter than the envelope.
    pub fn decode(entry: &Bytes) -> Result<Self, codec::Error> {
        let mut reader = Reader::new(entry.clone());
        let version = Version(reader.u16()?);
        let kind = reader.u16()?;
        let body = reader.take(reader.remaining())?;
        Ok(Self { version, kind, body })
    }

    /// Writes the version and kind. The caller appends the body.
    pub fn write_header(version: Version, kind: u16, out: &mut BytesMut) {
        out.put_u16(version.0);
        out.put_u16(kind);
    }
}

/// The size of a list that only its cap shortens, because what needs an entry can be of any age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CappedList {
    pub name: &'static str,
    pub entries: usize,
    pub entries_max: usize,
    /// In a snapshot.
    pub bytes: usize,
}

/// Hashes a canonical encoding, to compare members at the same applied index. The digest is not cryptographic
/// and is never stored.
#[must_use]
pub fn digest(canonical: &[u8]) -> u64 {
    xxh64(canonical, 0)
}
