//! The canonical snapshot encoding of a vnode: equal states give equal bytes.
//!
//! [`crate::sections`] has the framing. The sections below 16 belong to the vnode as a whole. The others hold its
//! [tables](super::table), and an export consists of only those.
//!
//! The storage layer's checksum detects disk corruption. This decoder checks logical consistency, so that no
//! later command runs on invalid state.

use bytes::{Bytes, BytesMut};
use types::codec::{Codec, Reader};

use super::tables::Tables;
use super::{Export, TOMBSTONES_MAX, Vnode};
use crate::machine::{CappedList, Version};
pub use crate::sections::Error;
use crate::sections::{Header, Sections, end_sections, put_section};

const MAGIC: [u8; 3] = *b"MVN";

const OWNERSHIP: u16 = 1;
const FENCES: u16 = 2;
const TOMBSTONES: u16 = 3;
const COUNTERS: u16 = 4;
const STAGED: u16 = 5;
const STAGED_PRODUCERS: u16 = 6;
const USED_NAMES: u16 = 7;

impl Vnode {
    /// The canonical encoding of the state.
    #[must_use]
    pub fn encode_snapshot(&self) -> Bytes {
        let mut out = Header { version: self.version, applied: self.applied }.encode(MAGIC);
        put_section(&mut out, OWNERSHIP, |out| (self.ring_view, self.lease).encode_to(out));
        put_section(&mut out, FENCES, |out| self.migrating.encode_to(out));
        put_section(&mut out, TOMBSTONES, |out| self.tombstones.encode_to(out));
        put_section(&mut out, COUNTERS, |out| (self.policy_epoch, self.round).encode_to(out));
        put_unless_empty(&mut out, STAGED, &self.staged);
        put_unless_empty(&mut out, STAGED_PRODUCERS, &self.staged_producers);
        put_unless_empty(&mut out, USED_NAMES, &self.used_names);
        self.tables.encode(&mut out);
        end_sections(out)
    }

    /// The vnode's deleted topics, and each topic's deleted groups and removed ranges.
    #[must_use]
    pub fn capped_lists(&self) -> Vec<CappedList> {
        let entries = self.tombstones.len();
        let bytes = self.tombstones.encoded_len() + self.used_names.by_hash.len() * size_of::<(u32, u32)>();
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
        let Header { version, applied } = Header::decode(&mut reader, MAGIC, supported)?;
        let is_known = |number| (OWNERSHIP..=USED_NAMES).contains(&number) || Tables::has_section(number);
        let sections = Sections::split(reader, is_known)?;
        let mut state = Self::empty_at(version, applied);
        (state.ring_view, state.lease) = sections.read(OWNERSHIP)?;
        state.migrating = sections.read(FENCES)?;
        state.tombstones = sections.read(TOMBSTONES)?;
        (state.policy_epoch, state.round) = sections.read(COUNTERS)?;
        state.staged = read_or_empty(&sections, STAGED)?;
        state.staged_producers = read_or_empty(&sections, STAGED_PRODUCERS)?;
        state.used_names = read_or_empty(&sections, USED_NAMES)?;
        state.tables = Tables::decode(&sections)?;
        if state.tables.version() > version {
            return Err(Error::Inconsistent("a row is newer than the machine version"));
        }
        if state.migrating.keys().any(|topic| state.tables.topics.get(*topic).is_none()) {
            return Err(Error::Inconsistent("fence on an unknown topic"));
        }
        Ok(state)
    }
}

fn put_unless_empty<T: Codec + Default + PartialEq>(out: &mut BytesMut, section: u16, value: &T) {
    if *value != T::default() {
        put_section(out, section, |out| value.encode_to(out));
    }
}

fn read_or_empty<T: Codec + Default + PartialEq>(sections: &Sections, section: u16) -> Result<T, Error> {
    if sections.get(section).is_none() {
        return Ok(T::default());
    }
    let value: T = sections.read(section)?;
    if value == T::default() { Err(Error::Inconsistent("a section has no rows")) } else { Ok(value) }
}

impl Export {
    /// The canonical encoding of the topic's rows.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.tables.encode(&mut out);
        end_sections(out)
    }

    /// Decodes and validates an export.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let tables = Tables::decode(&Sections::split(Reader::new(bytes), Tables::has_section)?)?;
        if tables.topics.len() != 1 {
            return Err(Error::Inconsistent("export must contain exactly one topic"));
        }
        Ok(Self { tables })
    }
}
