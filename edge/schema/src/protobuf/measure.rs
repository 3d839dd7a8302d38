//! Walks an encoded message before it is decoded, and refuses one that would be too deep, too large or too slow.
//!
//! A few bytes of input can cost hundreds in memory, and each `Any` starts the decoder's own count of levels again.

use std::collections::BTreeSet;

use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::{WireType, decode_key};
use prost_reflect::prost_types::Any;
use prost_reflect::{Cardinality, Kind, MessageDescriptor, Value};

use crate::limits::{Memory, descend};
use crate::reader::Reader;
use crate::{Result, invalid};

/// A list or tree may be half empty.
const VALUE_BYTES: usize = 2 * size_of::<Value>();
/// The first node of the tree that holds a message's fields.
const MESSAGE_BYTES: usize = 5 * VALUE_BYTES;
/// An `Any` is held as a field, encoded again, and decoded again.
const ANY_COPIES: usize = 3;

pub(super) fn record(message: &MessageDescriptor, data: &[u8]) -> Result<()> {
    Walk { memory: &mut Memory::default(), allows_unknown: false }.message(message, data, 0)
}

/// A descriptor's custom options are unknown fields.
pub(super) fn descriptor(message: &MessageDescriptor, data: &[u8], memory: &mut Memory) -> Result<()> {
    Walk { memory, allows_unknown: true }.message(message, data, 0)
}

struct Walk<'a> {
    /// Also pays a byte for each step of the decoder's searches through a schema, which bounds their time.
    memory: &'a mut Memory,
    allows_unknown: bool,
}

impl Walk<'_> {
    fn message(&mut self, message: &MessageDescriptor, data: &[u8], depth: usize) -> Result<()> {
        let mut reader = Reader(data);
        self.fields(message, &mut reader, depth)?;
        reader.finish()
    }

    /// Reads up to the end of the data or of a group. The decoder checks that it is the right one.
    fn fields(&mut self, message: &MessageDescriptor, reader: &mut Reader<'_>, depth: usize) -> Result<()> {
        let depth = descend(depth)?;
        self.memory.charge(MESSAGE_BYTES + message.fields().len() + message.extensions().len())?;
        let start = reader.0;
        let mut single_messages = BTreeSet::new();
        while !reader.0.is_empty() {
            let (number, wire_type) = decode_key(&mut reader.0).map_err(invalid)?;
            if wire_type == WireType::EndGroup {
                break;
            }
            let (kind, cardinality) = self.find_field(message, number)?;
            // The decoder would merge the two, and could give an `Any` a type that it was not measured with.
            if kind.as_message().is_some()
                && cardinality != Cardinality::Repeated
                && !single_messages.insert(number)
            {
                return Err(invalid(format!("field {number} of {} occurs twice", message.full_name())));
            }
            self.value(&kind, wire_type, reader, depth)?;
        }
        if message.full_name() == "google.protobuf.Any" {
            self.any(message, &start[..start.len() - reader.0.len()], depth)?;
        }
        Ok(())
    }

    fn find_field(&mut self, message: &MessageDescriptor, number: u32) -> Result<(Kind, Cardinality)> {
        if let Some(field) = message.get_field(number) {
            self.memory.charge(field.containing_oneof().map_or(0, |oneof| oneof.fields().len()))?;
            return Ok((field.kind(), field.cardinality()));
        }
        self.memory.charge(message.extensions().len())?;
        match message.get_extension(number) {
            Some(extension) => Ok((extension.kind(), extension.cardinality())),
            None if self.allows_unknown => Ok((Kind::Bytes, Cardinality::Repeated)),
            None => {
                Err(invalid(format!("bytes are left over: {} has no field {number}", message.full_name())))
            }
        }
    }

    fn value(
        &mut self,
        kind: &Kind,
        wire_type: WireType,
        reader: &mut Reader<'_>,
        depth: usize,
    ) -> Result<()> {
        self.memory.charge(VALUE_BYTES)?;
        match (wire_type, kind) {
            (WireType::LengthDelimited, _) => {
                let length = reader.varint()?;
                let bytes = reader.take(length)?;
                match kind {
                    Kind::Message(message) => self.message(message, bytes, depth),
                    Kind::String | Kind::Bytes => self.memory.charge(bytes.len()),
                    _ => self.memory.charge(packed_count(kind, bytes) * VALUE_BYTES),
                }
            }
            (WireType::StartGroup, Kind::Message(group)) if !group.is_map_entry() => {
                self.fields(group, reader, depth)
            }
            // The decoder ignores the wire type of a map, and would read other messages than were measured.
            (_, Kind::Message(_)) | (WireType::StartGroup | WireType::EndGroup, _) => {
                Err(invalid("a field has the wrong wire type"))
            }
            (WireType::Varint, _) => reader.varint().map(drop),
            (WireType::ThirtyTwoBit, _) => reader.take(4).map(drop),
            (WireType::SixtyFourBit, _) => reader.take(8).map(drop),
        }
    }

    fn any(&mut self, any: &MessageDescriptor, data: &[u8], depth: usize) -> Result<()> {
        self.memory.charge((ANY_COPIES - 1) * data.len())?;
        let Any { type_url, value } = Any::decode(data).map_err(invalid)?;
        let name = type_url.rsplit('/').next().unwrap_or_default();
        match any.parent_pool().get_message_by_name(name) {
            Some(content) => self.message(&content, &value, depth),
            None => Err(invalid(format!("an Any holds {name:?}, which the schema does not import"))),
        }
    }
}

fn packed_count(kind: &Kind, bytes: &[u8]) -> usize {
    match kind.wire_type() {
        WireType::ThirtyTwoBit => bytes.len() / 4,
        WireType::SixtyFourBit => bytes.len() / 8,
        _ => bytes.iter().filter(|byte| **byte < 0x80).count(),
    }
}
