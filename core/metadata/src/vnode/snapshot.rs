//! The canonical snapshot encoding of a vnode: equal states give equal bytes.
//!
//! ```text
//! snapshot = magic "MVN" format:u8  machine_version:u16  applied:u64
//!            ring_version:u64 ownership(00 | 01 after:u32 upto:u32 | 02)  lease:u64
//!            migrating(count:u32 (topic:u128 migration:u128)*)  tables
//!            tombstones(count:u32 (topic:u128 index:u64)*), from machine version 2
//! ```
//!
//! The storage layer's checksum detects disk corruption. This decoder checks logical consistency, so that no
//! later command runs on invalid state.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{self, Reader, Writer};
use types::{FenceToken, RaftIndex};

use super::ownership::RingView;
use super::tables::Tables;
use super::{Export, Vnode, fields};
use crate::machine::Version;

const MAGIC: [u8; 3] = *b"MVN";
const FORMAT: u8 = 1;
/// Encoded size of a migration fence: topic id and migration id.
const MIGRATING_BYTES: usize = 32;
const TOMBSTONE_BYTES: usize = 24;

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
        out.put_u8(FORMAT);
        out.put_u16(self.version.0);
        out.put_u64(self.applied.0);
        out.put_u64(self.ring_view.ring_version);
        fields::put_ownership(&mut out, self.ring_view.ownership);
        out.put_u64(self.lease.0);
        out.put_count(self.migrating.len());
        for (topic, id) in &self.migrating {
            out.put_u128(topic.0);
            out.put_u128(id.0);
        }
        self.tables.encode(&mut out);
        if self.version >= Version(2) {
            out.put_count(self.tombstones.len());
        }
        for (topic, index) in &self.tombstones {
            out.put_u128(topic.0);
            out.put_u64(index.0);
        }
        out.freeze()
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
        state.applied = RaftIndex(reader.u64()?);
        let ring_version = reader.u64()?;
        state.ring_view = RingView { ring_version, ownership: fields::ownership(&mut reader)? };
        state.lease = FenceToken(reader.u64()?);
        let mut order = Ascending::default();
        for _ in 0..reader.count(MIGRATING_BYTES)? {
            let topic = fields::topic_id(&mut reader)?;
            order.check(topic)?;
            state.migrating.insert(topic, fields::migration_id(&mut reader)?);
        }
        state.tables = Tables::decode(&mut reader)?;
        if version >= Version(2) {
            let mut order = Ascending::default();
            for _ in 0..reader.count(TOMBSTONE_BYTES)? {
                let topic = fields::topic_id(&mut reader)?;
                order.check(topic)?;
                state.tombstones.insert(topic, RaftIndex(reader.u64()?));
            }
        }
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
        let mut reader = Reader::new(bytes);
        let tables = Tables::decode(&mut reader)?;
        reader.finish()?;
        if tables.topics.len() != 1 {
            return Err(Error::Inconsistent("export must contain exactly one topic"));
        }
        Ok(Self { tables })
    }
}

/// Rejects duplicate or unsorted rows, so that each state has one encoding.
pub(super) struct Ascending<K>(Option<K>);

impl<K> Default for Ascending<K> {
    fn default() -> Self {
        Self(None)
    }
}

impl<K: Ord> Ascending<K> {
    pub(super) fn check(&mut self, key: K) -> Result<(), Error> {
        if self.0.as_ref().is_some_and(|last| *last >= key) {
            return Err(Error::Inconsistent("rows are out of order"));
        }
        self.0 = Some(key);
        Ok(())
    }
}
