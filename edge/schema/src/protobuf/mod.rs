//! Writes Protobuf in its JSON mapping, with `protox-parse` and `prost-reflect`.
//!
//! Those crates trust their input to be of a reasonable shape, and neither a stack overflow nor a lack of memory
//! can be caught. So `text` and `descriptor` reduce a schema first, and `measure` checks a message.

mod compile;
mod descriptor;
mod measure;
mod text;

use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};

pub(crate) use self::compile::compile;
use crate::json::Output;
use crate::reader::Reader;
use crate::{Frame, Result, invalid};

/// Default values are written, so that a search finds a count of 0 or an enum's first value.
const OPTIONS: SerializeOptions =
    SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);

#[derive(Debug)]
pub(crate) struct Schema(FileDescriptor);

pub(crate) fn decode(schema: &Schema, frame: &Frame, out: &mut Output) -> Result<()> {
    let mut data = Reader(&frame.data);
    let descriptor = match &frame.header_rest {
        Some(indexes) => find_message(&schema.0, &mut Reader(indexes))?,
        None => find_message(&schema.0, &mut data)?,
    };
    measure::record(&descriptor, data.0)?;
    let message = DynamicMessage::decode(descriptor, data.0).map_err(invalid)?;
    message.serialize_with_options(&mut serde_json::Serializer::new(out), &OPTIONS).map_err(invalid)
}

/// Reads a count and that many indexes, from the outermost message inwards. No index means the first message.
fn find_message(file: &FileDescriptor, indexes: &mut Reader<'_>) -> Result<MessageDescriptor> {
    let absent = || invalid("the schema has no message at the record's indexes");
    let mut next = || usize::try_from(indexes.zigzag()?).map_err(|_| absent());
    let count = next()?;
    let first = if count == 0 { 0 } else { next()? };
    let mut message = file.messages().nth(first).ok_or_else(absent)?;
    for _ in 1..count {
        let child = message.child_messages().nth(next()?);
        message = child.filter(|child| !child.is_map_entry()).ok_or_else(absent)?;
    }
    Ok(message)
}
