//! Reduces a file's descriptor to what decoding needs, and estimates its size in a pool.

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumOptions, FieldDescriptorProto, FileDescriptorProto,
    MessageOptions,
};
use prost_reflect::{Cardinality, DescriptorPool, Kind, MessageDescriptor};

use crate::limits::{Memory, check_name};
use crate::{Result, invalid};

/// The pool's memory for a message, field or other definition, and how often it copies the name of one.
const DEFINITION_BYTES: usize = 1024;
const NAME_COPIES: usize = 8;
/// Its memory for an import or an error.
const ENTRY_BYTES: usize = 256;
/// `prost-reflect` decodes these again with its own definitions, which `measure` must therefore have used too.
const DECODED_AGAIN: [&str; 6] = ["Any", "FieldMask", "ListValue", "Struct", "Struct.FieldsEntry", "Value"];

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

/// Checks the messages whose fields `prost-reflect` takes for granted.
pub(super) fn check_special_messages(pool: &DescriptorPool) -> Result<()> {
    if let Some(entry) =
        pool.all_messages().find(|message| message.is_map_entry() && !is_valid_entry(message))
    {
        return Err(invalid(format!("{} is not a valid map entry", entry.full_name())));
    }
    for name in DECODED_AGAIN {
        let name = format!("google.protobuf.{name}");
        if let Some(own) = pool.get_message_by_name(&name)
            && let Some(standard) = DescriptorPool::global().get_message_by_name(&name)
            && (own.extensions().len() > 0 || !shape(&own).eq(shape(&standard)))
        {
            return Err(invalid(format!("{name} differs from its standard definition")));
        }
    }
    Ok(())
}

fn is_valid_entry(entry: &MessageDescriptor) -> bool {
    let is_key =
        |kind| !matches!(kind, Kind::Float | Kind::Double | Kind::Bytes | Kind::Enum(_) | Kind::Message(_));
    entry.fields().map(|field| field.number()).eq([1, 2])
        && entry.fields().all(|field| field.cardinality() != Cardinality::Repeated)
        && is_key(entry.map_entry_key_field().kind())
}

/// The number, cardinality and type name of each field. Kinds from different pools never compare equal.
fn shape(message: &MessageDescriptor) -> impl Iterator<Item = (u32, Cardinality, String)> {
    message.fields().map(|field| (field.number(), field.cardinality(), format!("{:?}", field.kind())))
}
