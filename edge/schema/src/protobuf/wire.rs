//! Splits an encoded message into its fields, which needs no schema.

use crate::limits::{Memory, descend};
use crate::reader::Reader;
use crate::{Result, invalid};

const END_GROUP: u64 = 4;

/// A field's value before its type is known.
#[derive(Clone, Copy, Debug)]
pub(super) enum Raw<'a> {
    Varint(u64),
    Fixed32(u32),
    Fixed64(u64),
    /// What follows a length, or the content of a group.
    Bytes(&'a [u8]),
}

/// The ways to encode a value, apart from groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WireType {
    Varint,
    Fixed32,
    Fixed64,
    Bytes,
}

impl WireType {
    pub(super) fn read<'a>(self, reader: &mut Reader<'a>) -> Result<Raw<'a>> {
        Ok(match self {
            Self::Varint => Raw::Varint(reader.varint()?),
            Self::Fixed32 => Raw::Fixed32(u32::from_le_bytes(reader.array()?)),
            Self::Fixed64 => Raw::Fixed64(u64::from_le_bytes(reader.array()?)),
            Self::Bytes => {
                let length = reader.varint()?;
                Raw::Bytes(reader.take(length)?)
            }
        })
    }

    /// What an absent field stands for.
    pub(super) fn zero(self) -> Raw<'static> {
        match self {
            Self::Varint => Raw::Varint(0),
            Self::Fixed32 => Raw::Fixed32(0),
            Self::Fixed64 => Raw::Fixed64(0),
            Self::Bytes => Raw::Bytes(&[]),
        }
    }
}

/// Returns the next field's number and value.
pub(super) fn read_field<'a>(
    reader: &mut Reader<'a>,
    depth: usize,
    memory: &mut Memory,
) -> Result<(u64, Raw<'a>)> {
    let tag = reader.varint()?;
    Ok((tag >> 3, read_value(tag, reader, depth, memory)?))
}

fn read_value<'a>(tag: u64, reader: &mut Reader<'a>, depth: usize, memory: &mut Memory) -> Result<Raw<'a>> {
    match tag & 7 {
        0 => WireType::Varint.read(reader),
        1 => WireType::Fixed64.read(reader),
        2 => WireType::Bytes.read(reader),
        3 => read_group((tag & !7) | END_GROUP, reader, descend(depth)?, memory),
        5 => WireType::Fixed32.read(reader),
        _ => Err(wrong_type()),
    }
}

fn read_group<'a>(
    end_tag: u64,
    reader: &mut Reader<'a>,
    depth: usize,
    memory: &mut Memory,
) -> Result<Raw<'a>> {
    let start = reader.0;
    loop {
        let content = &start[..start.len() - reader.0.len()];
        let tag = reader.varint()?;
        if tag == end_tag {
            return Ok(Raw::Bytes(content));
        }
        // A field is passed over once for each group around it. The charge bounds that time.
        memory.charge(1)?;
        read_value(tag, reader, depth, memory)?;
    }
}

pub(super) fn wrong_type() -> crate::Error {
    invalid("a field has the wrong wire type")
}
