//! The messages of `google.protobuf` that have their own form in JSON.

use chrono::DateTime;

use super::tables::{Field, Message, Type};
use super::transcode::{Occurrence, Transcoder, last, of_field, text_of};
use super::wire::{Raw, wrong_type};
use crate::Result;
use crate::limits::{JSON_BYTES_MAX, descend};

const NANOS_PER_SECOND: u32 = 1_000_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum WellKnown {
    Any,
    Duration,
    FieldMask,
    Timestamp,
    /// Stands for the field that is set.
    Value,
    /// Stands for its only field.
    Wrapper,
}

impl WellKnown {
    /// A schema can bring its own definition. One with another number of fields is an ordinary message.
    pub(super) fn of(name: &str, fields: &[Field]) -> Option<Self> {
        match (name.strip_prefix("google.protobuf.")?, fields.len()) {
            ("Any", 2) => Some(Self::Any),
            ("Duration", 2) => Some(Self::Duration),
            ("FieldMask", 1) => Some(Self::FieldMask),
            ("Timestamp", 2) => Some(Self::Timestamp),
            ("Value", 6) => Some(Self::Value),
            (name, 1) if name == "Struct" || name.ends_with("Value") => Some(Self::Wrapper),
            _ => None,
        }
    }
}

impl Transcoder<'_> {
    pub(super) fn well_known(
        &mut self,
        kind: WellKnown,
        message: &Message,
        found: &[Occurrence<'_>],
        depth: usize,
    ) -> Result<()> {
        let text = match (kind, found.last()) {
            (WellKnown::Any, None) => return self.out.raw(b"{}"),
            (WellKnown::Any, Some(_)) => return self.any(found, depth),
            (WellKnown::Value, None) => return self.out.raw(b"null"),
            (WellKnown::Value, Some(set)) => return self.field(&message.fields[set.field], found, depth),
            (WellKnown::Wrapper, _) => return self.field(&message.fields[0], found, depth),
            (WellKnown::FieldMask, _) => field_mask(found),
            (WellKnown::Duration, _) => duration(found),
            (WellKnown::Timestamp, _) => timestamp(found),
        };
        match text {
            Some(text) => self.out.value(text),
            // One impossible date must not hide the rest of the record.
            None => self.object(message, found, depth),
        }
    }

    /// The content stays bytes if the schema does not know its type.
    fn any(&mut self, found: &[Occurrence<'_>], depth: usize) -> Result<()> {
        let url = text_of(last(Type::String, of_field(found, 0)))?;
        let Raw::Bytes(data) = last(Type::Bytes, of_field(found, 1)) else { return Err(wrong_type()) };
        let pieces = [Occurrence::outermost(data)];
        let schema = self.schema;
        self.out.raw(br#"{"@type":"#)?;
        self.out.value(url)?;
        match schema.by_name.get(url.rsplit('/').next().unwrap_or_default()) {
            Some(&index) if schema.message(index).well_known.is_some() => {
                self.out.raw(br#","value":"#)?;
                self.message(index, &pieces, depth)?;
            }
            Some(&index) => {
                let depth = descend(depth)?;
                let content = self.split(schema.message(index), &pieces, depth)?;
                self.members(schema.message(index), &content, depth)?;
            }
            None => {
                self.out.raw(br#","value":"#)?;
                self.out.base64(data)?;
            }
        }
        self.out.raw(b"}")
    }
}

fn integer(found: &[Occurrence<'_>], index: usize) -> Option<i64> {
    match last(Type::Int64, of_field(found, index)) {
        Raw::Varint(bits) => Some(bits.cast_signed()),
        _ => None,
    }
}

fn timestamp(found: &[Occurrence<'_>]) -> Option<String> {
    let nanos = u32::try_from(integer(found, 1)? as i32).ok().filter(|nanos| *nanos < NANOS_PER_SECOND)?;
    Some(format!("{:?}Z", DateTime::from_timestamp(integer(found, 0)?, nanos)?.naive_utc()))
}

/// Has 0, 3, 6 or 9 decimal places.
fn duration(found: &[Occurrence<'_>]) -> Option<String> {
    let seconds = integer(found, 0)?;
    let nanos = i64::from(integer(found, 1)? as i32);
    if nanos.unsigned_abs() >= u64::from(NANOS_PER_SECOND) || seconds.signum() * nanos.signum() < 0 {
        return None;
    }
    let sign = if seconds < 0 || nanos < 0 { "-" } else { "" };
    let fraction = format!(".{:09}", nanos.unsigned_abs());
    let fraction = fraction.trim_end_matches("000").trim_end_matches('.');
    Some(format!("{sign}{}{fraction}s", seconds.unsigned_abs()))
}

/// The paths in lower camel case, with commas between them.
fn field_mask(found: &[Occurrence<'_>]) -> Option<String> {
    let mut text = String::new();
    for occurrence in found {
        let path = text_of(occurrence.raw).ok().filter(|path| text.len() + path.len() < JSON_BYTES_MAX)?;
        let mut starts_word = false;
        for letter in path.chars() {
            if letter != '_' {
                text.push(if starts_word { letter.to_ascii_uppercase() } else { letter });
            }
            starts_word = letter == '_';
        }
        text.push(',');
    }
    text.pop();
    Some(text)
}
