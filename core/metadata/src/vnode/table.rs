//! What a vnode needs to know of a table to store it, and to move or delete a topic.
//!
//! To add a table, implement [`Table`] and list it in [`Tables`]. A table without rows has no section, so an
//! older build reads all snapshots and exports until a command of the new machine version has added a row.

use bytes::{Bytes, BytesMut};
use types::TopicId;
use types::codec::{Codec, Reader};

use super::tables::Tables;
use crate::machine::Version;
use crate::sections::{Error, Sections, put_section};

/// Rows that each belong to one topic.
pub(super) trait Table: Default {
    /// From 16 on, and above that of every table that its rows refer to.
    const SECTION: u16;
    /// The machine version that introduced it.
    const SINCE: Version;
    /// Whether partial states have its rows.
    const IS_IN_PARTIAL_STATES: bool;

    fn is_empty(&self) -> bool;

    /// Adds the rows of a topic that has none here.
    fn copy_topic(&mut self, from: &Self, topic: TopicId);

    fn remove_topic(&mut self, topic: TopicId);

    /// The encoded size of the topic's rows, with their keys.
    fn bytes_of(&self, topic: TopicId) -> usize;

    /// Writes `count:u32` and the rows, by strictly increasing key. Derived indexes are left out.
    fn encode(&self, out: &mut BytesMut);

    /// Fills this table in `tables`, and checks it against those with lower sections.
    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error>;
}

pub(super) fn put_table<T: Table>(out: &mut BytesMut, table: &T) {
    if !table.is_empty() {
        put_section(out, T::SECTION, |out| table.encode(out));
    }
}

pub(super) fn read_table<T: Table>(sections: &Sections, tables: &mut Tables) -> Result<(), Error> {
    let no_rows = Bytes::from_static(&[0; size_of::<u32>()]);
    let rows = match sections.get(T::SECTION) {
        Some(rows) if rows == no_rows => return Err(Error::Inconsistent("a section has no rows")),
        Some(rows) => rows,
        // The decoder still runs, because another table may require rows in this one.
        None => no_rows,
    };
    Reader::read_all(rows, |reader| T::decode(reader, tables))
}

pub(super) fn row_bytes(key: &impl Codec, row: &impl Codec) -> usize {
    key.encoded_len() + row.encoded_len()
}
