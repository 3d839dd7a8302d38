//! The canonical snapshot encoding of a vnode: equal states give equal bytes.
//!
//! ```text
//! snapshot = magic "MVN" format:u8  machine_version:u16  applied:u64
//!            ring_version:u64 ownership(00 | 01 after:u32 upto:u32 | 02)  lease:u64
//!            migrating(count:u32 (topic:u128 migration:u128)*)  tables
//!            tombstones(count:u32 (topic:u128 index:u64)*), from machine version 2
//!            policy_epoch:u64, from machine version 3
//!            round:u64, unless it is zero
//! ```
//!
//! The storage layer's checksum detects disk corruption. This decoder checks logical consistency, so that no
//! later command runs on invalid state.

use bytes::{Bytes, BytesMut};
use types::codec::{self, Codec, Reader};

use super::tables::Tables;
use super::{Export, TOMBSTONES_MAX, Vnode};
use crate::machine::{CappedList, Version};

const MAGIC: [u8; 3] = *b"MVN";
const FORMAT: u8 = 1;

/// Why a snapshot or export could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A newer build wrote the snapshot in an unknown format.
    #[error("snapshot format {0} is newer than this build's {FORMAT}")]
    UnsupportedFormat(u8),
    /// The snapshot requires a newer state machine version.
    #[error("state machine version {} is newer than this build's {}", .0.0, Version::BUILD.0)]
    UnsupportedVersion(Version),
    #[error("invalid snapshot: {0}")]
    Codec(#[from] codec::Error),
    /// The rows decode but violate an invariant.
    #[error("invalid snapshot: {0}")]
    Inconsistent(&'static str),
}

impl Vnode {
    /// The canonical encoding of the state.
    #[must_use]
    pub fn encode_snapshot(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.extend_from_slice(&MAGIC);
        (FORMAT, self.version, self.applied).encode_to(&mut out);
        (self.ring_view, self.lease).encode_to(&mut out);
        self.migrating.encode_to(&mut out);
        self.tables.encode(&mut out);
        self.tombstones.encode_to(&mut out);
        (self.policy_epoch, self.round).encode_to(&mut out);
        out.freeze()
    }

    /// The vnode's deleted topics, and each topic's deleted groups and removed ranges.
    #[must_use]
    pub fn capped_lists(&self) -> Vec<CappedList> {
        let (entries, bytes) = (self.tombstones.len(), self.tombstones.encoded_len());
        let mut lists =
            vec![CappedList { name: "deleted_topics", entries, entries_max: TOMBSTONES_MAX, bytes }];
        for (_, topic) in self.tables.topics.iter() {
            lists.extend(topic.resets.capped_list());
            lists.extend(topic.history.capped_list());
        }
        lists
    }

    /// Decodes and validates a snapshot.
    pub fn decode_snapshot(bytes: Bytes) -> Result<Self, Error> {
        Self::decode_snapshot_up_to(Version::BUILD, bytes)
    }

    /// Like [`decode_snapshot`](Self::decode_snapshot), for a build whose highest version is `supported`.
    pub fn decode_snapshot_up_to(supported: Version, bytes: Bytes) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        if reader.take(MAGIC.len())?[..] != MAGIC {
            return Err(Error::Inconsistent("bad magic number"));
        }
        match reader.u8()? {
            FORMAT => {}
            0 => return Err(Error::Inconsistent("no format version")),
            newer => return Err(Error::UnsupportedFormat(newer)),
        }
        let version = Version(reader.u16()?);
        if version > supported {
            return Err(Error::UnsupportedVersion(version));
        }
        let mut state = Self::new(version);
        (state.applied, state.ring_view, state.lease) = reader.read()?;
        state.migrating = reader.read()?;
        state.tables = Tables::decode(&mut reader)?;
        (state.tombstones, state.policy_epoch, state.round) = reader.read()?;
        reader.finish()?;
        if state.migrating.keys().any(|topic| state.tables.topics.get(*topic).is_none()) {
            return Err(Error::Inconsistent("fence on an unknown topic"));
        }
        Ok(state)
    }
}

impl Export {
    /// The canonical encoding of the topic's rows.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.tables.encode(&mut out);
        out.freeze()
    }

    /// Decodes and validates an export.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let tables = Reader::read_all(bytes, Tables::decode)?;
        if tables.topics.len() != 1 {
            return Err(Error::Inconsistent("export must contain exactly one topic"));
        }
        Ok(Self { tables })
    }
}
