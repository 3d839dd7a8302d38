//! What decoding needs of a linked schema. The tables are smaller than the pool, whose size has been charged.

use std::collections::BTreeMap;

use prost_reflect::{EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use serde_json::Value;

use super::well_known::WellKnown;
use super::wire::{Raw, WireType};

#[derive(Debug)]
pub(crate) struct Schema {
    messages: Vec<Message>,
    /// The name of each number, as JSON.
    pub(super) enums: Vec<BTreeMap<i32, String>>,
    pub(super) by_name: BTreeMap<String, MessageIndex>,
    /// The messages at the top level of the schema's own file.
    pub(super) outermost: Vec<MessageIndex>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct MessageIndex(usize);

#[derive(Debug)]
pub(super) struct Message {
    pub(super) name: String,
    /// Ordered by number, and with the extensions.
    pub(super) fields: Vec<Field>,
    /// The messages that are defined inside it. A map's entry has a place, but cannot be a record.
    pub(super) nested: Vec<Option<MessageIndex>>,
    pub(super) well_known: Option<WellKnown>,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) number: u64,
    /// The JSON before the value, as in `"name":`.
    pub(super) prefix: String,
    pub(super) value: Type,
    pub(super) shape: Shape,
}

impl Field {
    pub(super) fn accepts(&self, raw: Raw<'_>) -> bool {
        let expected = self.value.wire_type();
        match raw {
            Raw::Varint(_) => expected == WireType::Varint,
            Raw::Fixed32(_) => expected == WireType::Fixed32,
            Raw::Fixed64(_) => expected == WireType::Fixed64,
            // A list of numbers may be packed.
            Raw::Bytes(_) => expected == WireType::Bytes || matches!(self.shape, Shape::List),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// If it is absent, it is zero.
    Plain,
    Optional,
    /// The number is the same for all the alternatives.
    Oneof(u32),
    List,
    /// The entry has exactly the fields 1 and 2.
    Map(MessageIndex),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Type {
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Sint32,
    Sint64,
    Fixed32,
    Fixed64,
    Sfixed32,
    Sfixed64,
    Float,
    Double,
    String,
    Bytes,
    Enum(usize),
    Message(MessageIndex),
}

impl Type {
    pub(super) fn wire_type(self) -> WireType {
        match self {
            Self::Fixed32 | Self::Sfixed32 | Self::Float => WireType::Fixed32,
            Self::Fixed64 | Self::Sfixed64 | Self::Double => WireType::Fixed64,
            Self::String | Self::Bytes | Self::Message(_) => WireType::Bytes,
            _ => WireType::Varint,
        }
    }
}

impl Schema {
    pub(super) fn of(root: &FileDescriptor) -> Self {
        let pool = root.parent_pool();
        let mut indexes = Indexes::default();
        for (index, message) in pool.all_messages().enumerate() {
            indexes.messages.insert(message.full_name().to_owned(), MessageIndex(index));
        }
        for (index, definition) in pool.all_enums().enumerate() {
            indexes.enums.insert(definition.full_name().to_owned(), index);
        }
        let messages = pool.all_messages().map(|message| indexes.message(&message)).collect();
        let enums = pool.all_enums().map(|definition| symbols(&definition)).collect();
        let outermost = root.messages().map(|message| indexes.of(&message)).collect();
        Self { messages, enums, by_name: indexes.messages, outermost }
    }

    pub(super) fn message(&self, index: MessageIndex) -> &Message {
        &self.messages[index.0]
    }
}

/// The place of every definition of a pool, by its full name.
#[derive(Default)]
struct Indexes {
    messages: BTreeMap<String, MessageIndex>,
    enums: BTreeMap<String, usize>,
}

impl Indexes {
    fn of(&self, message: &MessageDescriptor) -> MessageIndex {
        self.messages[message.full_name()]
    }

    fn message(&self, message: &MessageDescriptor) -> Message {
        let mut fields = Vec::new();
        for field in message.fields() {
            fields.push(Field {
                number: field.number().into(),
                prefix: prefix(field.name()),
                value: self.value(&field.kind()),
                shape: self.shape(&field),
            });
        }
        for extension in message.extensions() {
            fields.push(Field {
                number: extension.number().into(),
                prefix: prefix(&format!("[{}]", extension.full_name())),
                value: self.value(&extension.kind()),
                shape: if extension.supports_presence() { Shape::Optional } else { Shape::List },
            });
        }
        fields.sort_by_key(|field| field.number);
        let nested = message.child_messages().map(|child| (!child.is_map_entry()).then(|| self.of(&child)));
        let well_known = WellKnown::of(message.full_name(), &fields);
        Message { name: message.full_name().to_owned(), fields, nested: nested.collect(), well_known }
    }

    fn shape(&self, field: &FieldDescriptor) -> Shape {
        // The `optional` of proto3 is a oneof with one field.
        let oneof = field.containing_oneof().filter(|oneof| oneof.fields().len() > 1);
        let first_alternative = oneof.as_ref().and_then(|oneof| oneof.fields().next());
        match (field.kind(), first_alternative) {
            (Kind::Message(entry), _) if field.is_map() => Shape::Map(self.of(&entry)),
            _ if field.is_list() => Shape::List,
            (_, Some(first)) => Shape::Oneof(first.number()),
            _ if field.supports_presence() => Shape::Optional,
            _ => Shape::Plain,
        }
    }

    fn value(&self, kind: &Kind) -> Type {
        match kind {
            Kind::Bool => Type::Bool,
            Kind::Int32 => Type::Int32,
            Kind::Int64 => Type::Int64,
            Kind::Uint32 => Type::Uint32,
            Kind::Uint64 => Type::Uint64,
            Kind::Sint32 => Type::Sint32,
            Kind::Sint64 => Type::Sint64,
            Kind::Fixed32 => Type::Fixed32,
            Kind::Fixed64 => Type::Fixed64,
            Kind::Sfixed32 => Type::Sfixed32,
            Kind::Sfixed64 => Type::Sfixed64,
            Kind::Float => Type::Float,
            Kind::Double => Type::Double,
            Kind::String => Type::String,
            Kind::Bytes => Type::Bytes,
            Kind::Enum(definition) => Type::Enum(self.enums[definition.full_name()]),
            Kind::Message(message) => Type::Message(self.of(message)),
        }
    }
}

fn prefix(name: &str) -> String {
    format!("{}:", Value::from(name))
}

/// Of several names for a number, the first counts.
fn symbols(definition: &EnumDescriptor) -> BTreeMap<i32, String> {
    let is_null = definition.full_name() == "google.protobuf.NullValue";
    let mut symbols = BTreeMap::new();
    for value in &definition.enum_descriptor_proto().value {
        let json = if is_null { Value::Null } else { Value::from(value.name()) };
        symbols.entry(value.number()).or_insert_with(|| json.to_string());
    }
    symbols
}
