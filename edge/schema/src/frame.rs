//! Finds the schema's id in a record, where Confluent's serializers put it.
//!
//! ```text
//! in the data:   0 | id (4 bytes)    | message indexes, for Protobuf | payload
//! in a header:   1 | GUID (16 bytes) | message indexes, for Protobuf
//! ```

use std::fmt;

use bytes::Bytes;
use types::record::Record;
use uuid::Uuid;

/// How a record names its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    Number(u32),
    Guid(Uuid),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Guid(guid) => guid.fmt(f),
        }
    }
}

/// A key or value that appears to name a schema.
#[derive(Debug)]
pub struct Frame {
    pub(crate) id: SchemaId,
    /// What follows the id, if that is in a header.
    pub(crate) header_rest: Option<Bytes>,
    /// The key or value, without an id.
    pub(crate) data: Bytes,
}

impl Frame {
    pub fn of_key(record: &Record) -> Option<Self> {
        Self::find(record, "__key_schema_id", record.key.as_ref()?)
    }

    pub fn of_value(record: &Record) -> Option<Self> {
        if record.is_tombstone() {
            return None;
        }
        Self::find(record, "__value_schema_id", &record.value)
    }

    fn find(record: &Record, header_name: &str, data: &Bytes) -> Option<Self> {
        // An application that forwards a record may keep the old header before its own.
        let header = record.headers.iter().rfind(|header| header.name == header_name);
        if let Some((id, rest)) =
            header.and_then(|it| split_guid(&it.value).or_else(|| split_number(&it.value)))
        {
            return Some(Self { id, header_rest: Some(rest), data: data.clone() });
        }
        let (id, data) = split_number(data)?;
        Some(Self { id, header_rest: None, data })
    }
}

fn split_number(bytes: &Bytes) -> Option<(SchemaId, Bytes)> {
    let (id, rest) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    Some((SchemaId::Number(u32::from_be_bytes(*id)), bytes.slice_ref(rest)))
}

fn split_guid(bytes: &Bytes) -> Option<(SchemaId, Bytes)> {
    let (id, rest) = bytes.strip_prefix(&[1])?.split_first_chunk()?;
    Some((SchemaId::Guid(Uuid::from_bytes(*id)), bytes.slice_ref(rest)))
}
