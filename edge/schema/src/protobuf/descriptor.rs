//! Reduces a file's descriptor to what decoding needs, and estimates its size when it is decoded and in a pool.

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumOptions, FieldDescriptorProto, FileDescriptorProto,
    MessageOptions,
};
use prost_reflect::{Cardinality, DescriptorPool, Kind, MessageDescriptor};

use super::wire::{self, Raw};
use crate::limits::{Memory, check_name, descend};
use crate::reader::Reader;
use crate::{Result, invalid};

/// The pool's memory for a message, field or other definition, and how often it copies the name of one.
const DEFINITION_BYTES: usize = 1024;
const NAME_COPIES: usize = 8;
/// Its memory for an import or an error.
const ENTRY_BYTES: usize = 256;
/// The memory for a decoded message and for any field, in lists that may be half empty.
const MESSAGE_BYTES: usize = 560;
const FIELD_BYTES: usize = 112;
/// A byte of a packed list can become a number of 32 bits.
const PACKED_GROWTH: usize = 2 * size_of::<i32>();

/// Charges for an encoded descriptor before it is decoded, because two bytes of it can cost hundreds.
pub(super) fn measure(
    message: &MessageDescriptor,
    data: &[u8],
    depth: usize,
    memory: &mut Memory,
) -> Result<()> {
    let depth = descend(depth)?;
    memory.charge(MESSAGE_BYTES)?;
    let mut reader = Reader(data);
    while !reader.0.is_empty() {
        memory.charge(FIELD_BYTES)?;
        let (number, Raw::Bytes(bytes)) = wire::read_field(&mut reader, depth, memory)? else { continue };
        // Custom options are unknown fields.
        match message.get_field(number as u32).map(|field| field.kind()) {
            Some(Kind::Message(inner)) => measure(&inner, bytes, depth, memory)?,
            Some(Kind::String | Kind::Bytes) | None => memory.charge(bytes.len())?,
            Some(_) => memory.charge(PACKED_GROWTH * bytes.len())?,
        }
    }
    Ok(())
}

/// For a schema that came as text. Java's serializer numbers only the messages that are written in it, so the
/// entries that the parser has made for `map<K, V>` must not displace them.
pub(super) fn put_implied_entries_last(messages: &mut [DescriptorProto]) {
    messages.sort_by_key(|message| message.options.as_ref().is_some_and(MessageOptions::map_entry));
    for message in messages {
        put_implied_entries_last(&mut message.nested_type);
    }
}

pub(super) fn reduce(file: &mut FileDescriptorProto, memory: &mut Memory) -> Result<()> {
    file.options = None;
    file.source_code_info = None;
    file.service.clear();
    file.weak_dependency.clear();
    memory.charge(file.dependency.len() * ENTRY_BYTES)?;
    let mut scope = 0;
    for name in file.package().split_terminator('.') {
        scope = define(name, scope, memory)?;
    }
    reduce_messages(&mut file.message_type, scope, memory)?;
    reduce_enums(&mut file.enum_type, scope, memory)?;
    reduce_fields(&mut file.extension, scope, memory)
}

/// Charges for a definition. `scope` is the length of the enclosing full name, and the result that of its own.
fn define(name: &str, scope: usize, memory: &mut Memory) -> Result<usize> {
    if name.is_empty() || name.contains('.') {
        return Err(invalid(format!("{name:?} is not a valid name")));
    }
    let length = scope + 1 + name.len();
    check_name(length)?;
    memory.charge(DEFINITION_BYTES + NAME_COPIES * length)?;
    Ok(length)
}

fn reduce_messages(messages: &mut [DescriptorProto], scope: usize, memory: &mut Memory) -> Result<()> {
    for message in messages {
        let scope = define(message.name(), scope, memory)?;
        message.options =
            is_map_entry(message).then(|| MessageOptions { map_entry: Some(true), ..Default::default() });
        message.reserved_range.clear();
        message.reserved_name.clear();
        for range in &mut message.extension_range {
            // Each field may conflict with each range.
            memory.charge((1 + message.field.len()) * ENTRY_BYTES)?;
            range.options = None;
        }
        for oneof in &mut message.oneof_decl {
            define(oneof.name(), scope, memory)?;
            oneof.options = None;
        }
        reduce_fields(&mut message.field, scope, memory)?;
        reduce_fields(&mut message.extension, scope, memory)?;
        reduce_enums(&mut message.enum_type, scope, memory)?;
        reduce_messages(&mut message.nested_type, scope, memory)?;
    }
    Ok(())
}

/// A registry that prints a descriptor as text may write a map as a message with `option map_entry = true`.
fn is_map_entry(message: &DescriptorProto) -> bool {
    let Some(options) = &message.options else { return false };
    let mut enabled =
        options.uninterpreted_option.iter().filter(|option| option.identifier_value() == "true");
    options.map_entry()
        || enabled.any(|option| matches!(&option.name[..], [name] if name.name_part == "map_entry" && !name.is_extension))
}

fn reduce_fields(fields: &mut [FieldDescriptorProto], scope: usize, memory: &mut Memory) -> Result<()> {
    for field in fields {
        define(field.name(), scope, memory)?;
        memory.charge(NAME_COPIES * (field.type_name().len() + field.extendee().len()))?;
        field.options = None;
        field.default_value = None;
        field.json_name.clone_from(&field.name);
    }
    Ok(())
}

fn reduce_enums(enums: &mut [EnumDescriptorProto], scope: usize, memory: &mut Memory) -> Result<()> {
    for definition in enums {
        define(definition.name(), scope, memory)?;
        definition.options = Some(EnumOptions { allow_alias: Some(true), ..Default::default() });
        definition.reserved_range.clear();
        definition.reserved_name.clear();
        for value in &mut definition.value {
            define(value.name(), scope, memory)?;
            value.options = None;
        }
    }
    Ok(())
}

pub(super) fn check_map_entries(pool: &DescriptorPool) -> Result<()> {
    match pool.all_messages().find(|message| message.is_map_entry() && !is_valid_entry(message)) {
        Some(entry) => Err(invalid(format!("{} is not a valid map entry", entry.full_name()))),
        None => Ok(()),
    }
}

fn is_valid_entry(entry: &MessageDescriptor) -> bool {
    let is_key =
        |kind| !matches!(kind, Kind::Float | Kind::Double | Kind::Bytes | Kind::Enum(_) | Kind::Message(_));
    entry.fields().map(|field| field.number()).eq([1, 2])
        && entry.fields().all(|field| field.cardinality() != Cardinality::Repeated)
        && is_key(entry.map_entry_key_field().kind())
}
