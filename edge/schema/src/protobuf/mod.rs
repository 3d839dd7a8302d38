//! Writes Protobuf in its JSON mapping.
//!
//! `protox-parse` and `prost-reflect` parse and link a schema. They trust their input to be of a reasonable shape, and
//! neither a stack overflow nor a lack of memory can be caught. So `text` and `descriptor` check and reduce it first.
//! Records never reach those crates: `transcode` reads them with the tables that `tables` makes of the linked schema.

mod compile;
mod descriptor;
mod tables;
mod text;
mod transcode;
mod well_known;
mod wire;

pub(crate) use self::compile::compile;
use self::tables::MessageIndex;
pub(crate) use self::tables::Schema;
use crate::json::Output;
use crate::reader::Reader;
use crate::{Frame, Result, invalid};

pub(crate) fn decode(schema: &Schema, frame: &Frame, out: &mut Output) -> Result<()> {
    let mut data = Reader(&frame.data);
    let message = match &frame.header_rest {
        Some(indexes) => find_message(schema, &mut Reader(indexes))?,
        None => find_message(schema, &mut data)?,
    };
    transcode::record(schema, message, data.0, out)
}

/// Reads a count and that many indexes, from the outermost message inwards. No index means the first message.
fn find_message(schema: &Schema, indexes: &mut Reader<'_>) -> Result<MessageIndex> {
    let absent = || invalid("the schema has no message at the record's indexes");
    let mut next = || usize::try_from(indexes.zigzag()?).map_err(|_| absent());
    let count = next()?;
    let first = if count == 0 { 0 } else { next()? };
    let mut message = *schema.outermost.get(first).ok_or_else(absent)?;
    for _ in 1..count {
        message = schema.message(message).nested.get(next()?).copied().flatten().ok_or_else(absent)?;
    }
    Ok(message)
}
