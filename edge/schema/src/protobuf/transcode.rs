//! Writes an encoded message as JSON, without building its values in memory.
//!
//! Fields may come in any order, and repeatedly: lists grow, messages merge, and otherwise the last value counts. So
//! each message is first split into its *occurrences* of fields, which are then sorted and written.

use std::collections::BTreeMap;

use serde::Serialize;

use super::tables::{Field, Message, MessageIndex, Schema, Shape, Type};
use super::wire::{self, Raw, WireType, wrong_type};
use crate::json::Output;
use crate::limits::{Memory, descend};
use crate::reader::{Reader, unzigzag};
use crate::{Result, invalid};

/// A list may be half empty.
const OCCURRENCE_BYTES: usize = 2 * size_of::<Occurrence<'_>>();
/// What a map holds for an entry, apart from its key's text.
const ENTRY_BYTES: usize = 256;

#[derive(Clone, Copy)]
pub(super) struct Occurrence<'a> {
    /// An index into the message's fields.
    pub(super) field: usize,
    /// How many came before it in the message.
    position: usize,
    pub(super) raw: Raw<'a>,
}

impl<'a> Occurrence<'a> {
    /// A message that is no field of another.
    pub(super) fn outermost(data: &'a [u8]) -> Self {
        Self { field: 0, position: 0, raw: Raw::Bytes(data) }
    }
}

pub(super) fn record(schema: &Schema, message: MessageIndex, data: &[u8], out: &mut Output) -> Result<()> {
    Transcoder { schema, memory: Memory::default(), out }.message(message, &[Occurrence::outermost(data)], 0)
}

pub(super) struct Transcoder<'a> {
    pub(super) schema: &'a Schema,
    /// Nothing is given back, so this also bounds the work that writes no output.
    memory: Memory,
    pub(super) out: &'a mut Output,
}

impl Transcoder<'_> {
    /// Writes the message that `pieces` merge into.
    pub(super) fn message(
        &mut self,
        index: MessageIndex,
        pieces: &[Occurrence<'_>],
        depth: usize,
    ) -> Result<()> {
        let depth = descend(depth)?;
        let message = self.schema.message(index);
        let found = self.split(message, pieces, depth)?;
        match message.well_known {
            Some(kind) => self.well_known(kind, message, &found, depth),
            None => self.object(message, &found, depth),
        }
    }

    /// Returns the occurrences in the order of the fields, and of their arrival within a field.
    pub(super) fn split<'d>(
        &mut self,
        message: &Message,
        pieces: &[Occurrence<'d>],
        depth: usize,
    ) -> Result<Vec<Occurrence<'d>>> {
        // Every field is visited, even if it is absent.
        self.memory.charge(message.fields.len())?;
        let mut found = Vec::with_capacity(message.fields.len().min(16));
        // For each oneof, the occurrence that cleared the other alternatives.
        let mut chosen: BTreeMap<u32, Occurrence<'d>> = BTreeMap::new();
        for piece in pieces {
            let Raw::Bytes(data) = piece.raw else { return Err(wrong_type()) };
            let mut reader = Reader(data);
            while !reader.0.is_empty() {
                self.memory.charge(OCCURRENCE_BYTES)?;
                let (number, raw) = wire::read_field(&mut reader, depth, &mut self.memory)?;
                let Ok(field) = message.fields.binary_search_by_key(&number, |field| field.number) else {
                    return Err(invalid(format!(
                        "bytes are left over: {} has no field {number}",
                        message.name
                    )));
                };
                if !message.fields[field].accepts(raw) {
                    return Err(wrong_type());
                }
                let occurrence = Occurrence { field, position: found.len(), raw };
                if let Shape::Oneof(oneof) = message.fields[field].shape
                    && chosen.get(&oneof).is_none_or(|earlier| earlier.field != field)
                {
                    chosen.insert(oneof, occurrence);
                }
                found.push(occurrence);
            }
        }
        found.retain(|occurrence| match message.fields[occurrence.field].shape {
            Shape::Oneof(oneof) => occurrence.position >= chosen[&oneof].position,
            _ => true,
        });
        found.sort_unstable_by_key(|occurrence| (occurrence.field, occurrence.position));
        Ok(found)
    }

    pub(super) fn object(&mut self, message: &Message, found: &[Occurrence<'_>], depth: usize) -> Result<()> {
        self.out.raw(b"{")?;
        self.members(message, found, depth)?;
        self.out.raw(b"}")
    }

    /// Adds the fields to an open object. Zeros are written too, so that a search finds them.
    pub(super) fn members(
        &mut self,
        message: &Message,
        mut found: &[Occurrence<'_>],
        depth: usize,
    ) -> Result<()> {
        for (index, field) in message.fields.iter().enumerate() {
            let count = found.iter().take_while(|occurrence| occurrence.field == index).count();
            let (own, later) = found.split_at(count);
            found = later;
            if count > 0 || !matches!(field.shape, Shape::Optional | Shape::Oneof(_)) {
                self.out.separate()?;
                self.out.raw(field.prefix.as_bytes())?;
                self.field(field, own, depth)?;
            }
        }
        Ok(())
    }

    pub(super) fn field(&mut self, field: &Field, found: &[Occurrence<'_>], depth: usize) -> Result<()> {
        match field.shape {
            Shape::Map(entry) => self.map(entry, found, descend(depth)?),
            Shape::List => self.list(field.value, found, depth),
            Shape::Plain | Shape::Optional | Shape::Oneof(_) => self.single(field.value, found, depth),
        }
    }

    fn single(&mut self, value: Type, found: &[Occurrence<'_>], depth: usize) -> Result<()> {
        match value {
            Type::Message(message) => self.message(message, found, depth),
            _ => write_scalar(self.schema, value, last(value, found), self.out),
        }
    }

    fn list(&mut self, item: Type, found: &[Occurrence<'_>], depth: usize) -> Result<()> {
        self.out.raw(b"[")?;
        let wire_type = item.wire_type();
        for occurrence in found {
            match occurrence.raw {
                Raw::Bytes(packed) if wire_type != WireType::Bytes => {
                    let mut reader = Reader(packed);
                    while !reader.0.is_empty() {
                        self.out.separate()?;
                        write_scalar(self.schema, item, wire_type.read(&mut reader)?, self.out)?;
                    }
                }
                _ => {
                    self.out.separate()?;
                    self.single(item, &[*occurrence], depth)?;
                }
            }
        }
        self.out.raw(b"]")
    }

    /// Writes the last value of each key, in the order of the keys' texts.
    fn map(&mut self, entry: MessageIndex, found: &[Occurrence<'_>], depth: usize) -> Result<()> {
        let entry = self.schema.message(entry);
        let [key, value] = &entry.fields[..] else { return Err(invalid("a map entry has extensions")) };
        let mut entries = BTreeMap::new();
        for occurrence in found {
            let parts = self.split(entry, &[*occurrence], depth)?;
            let mut text = Output::default();
            write_scalar(self.schema, key.value, last(key.value, of_field(&parts, 0)), &mut text)?;
            let text = text.finish()?;
            self.memory.charge(ENTRY_BYTES + text.capacity())?;
            entries.insert(text, parts);
        }
        self.out.raw(b"{")?;
        for (text, parts) in &entries {
            self.out.separate()?;
            if text.starts_with('"') {
                self.out.raw(text.as_bytes())?;
            } else {
                self.out.value(text)?;
            }
            self.out.raw(b":")?;
            self.single(value.value, of_field(parts, 1), depth)?;
        }
        self.out.raw(b"}")
    }
}

/// The part of a split message that belongs to the field at `index`.
pub(super) fn of_field<'a, 'd>(found: &'a [Occurrence<'d>], index: usize) -> &'a [Occurrence<'d>] {
    let start = found.partition_point(|occurrence| occurrence.field < index);
    let end = found.partition_point(|occurrence| occurrence.field <= index);
    &found[start..end]
}

pub(super) fn last<'d>(value: Type, found: &[Occurrence<'d>]) -> Raw<'d> {
    match found.last() {
        Some(occurrence) => occurrence.raw,
        None => value.wire_type().zero(),
    }
}

pub(super) fn text_of(raw: Raw<'_>) -> Result<&str> {
    let Raw::Bytes(bytes) = raw else { return Err(wrong_type()) };
    std::str::from_utf8(bytes).map_err(|_| invalid("a string is not UTF-8"))
}

/// A varint that is too wide for its field loses its upper bits, as in every Protobuf library.
fn write_scalar(schema: &Schema, value: Type, raw: Raw<'_>, out: &mut Output) -> Result<()> {
    match (value, raw) {
        (Type::Bool, Raw::Varint(bits)) => out.value(bits != 0),
        (Type::Int32, Raw::Varint(bits)) => out.value(bits as i32),
        (Type::Uint32, Raw::Varint(bits)) => out.value(bits as u32),
        (Type::Sint32, Raw::Varint(bits)) => out.value(unzigzag(u64::from(bits as u32))),
        (Type::Fixed32, Raw::Fixed32(bits)) => out.value(bits),
        (Type::Sfixed32, Raw::Fixed32(bits)) => out.value(bits.cast_signed()),
        (Type::Int64, Raw::Varint(bits)) | (Type::Sfixed64, Raw::Fixed64(bits)) => {
            write_quoted(bits.cast_signed(), out)
        }
        (Type::Uint64, Raw::Varint(bits)) | (Type::Fixed64, Raw::Fixed64(bits)) => write_quoted(bits, out),
        (Type::Sint64, Raw::Varint(bits)) => write_quoted(unzigzag(bits), out),
        (Type::Float, Raw::Fixed32(bits)) => out.float(f32::from_bits(bits)),
        (Type::Double, Raw::Fixed64(bits)) => out.float(f64::from_bits(bits)),
        (Type::String, _) => out.value(text_of(raw)?),
        (Type::Bytes, Raw::Bytes(bytes)) => out.base64(bytes),
        (Type::Enum(index), Raw::Varint(bits)) => match schema.enums[index].get(&(bits as i32)) {
            Some(symbol) => out.raw(symbol.as_bytes()),
            None => out.value(bits as i32),
        },
        _ => Err(wrong_type()),
    }
}

fn write_quoted(number: impl Serialize, out: &mut Output) -> Result<()> {
    out.raw(b"\"")?;
    out.value(number)?;
    out.raw(b"\"")
}
