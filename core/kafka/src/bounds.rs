//! Walks a message without allocating, to prove that decoding it takes bounded memory.
//!
//! The walk must consume exactly the bytes that the library does, or the library would read an unchecked
//! length.

use std::ops::RangeInclusive;

use crate::DecodeError::{self, Malformed, TooManyElements};
use crate::reader::Reader;

/// Maximum array elements and tagged fields in one request, at all depths together.
pub const ELEMENTS_MAX: usize = 100_000;
/// The size of the largest struct in an array of a request.
const STRUCT_BYTES: usize = 128;
/// A tagged field can take a B-tree node of its own.
const TAGGED_FIELD_BYTES: usize = 512;

/// The versions that have a field, and its encoding.
pub(crate) type Field = (RangeInclusive<i16>, Shape);

#[derive(Debug)]
pub(crate) enum Shape {
    /// This many bytes.
    Fixed(usize),
    Text,
    Blob,
    Array(&'static Shape),
    Struct(&'static [Field]),
    /// A struct that follows only if the byte before it is 1.
    Nullable(&'static Shape),
    /// A tagged field that the library knows. It ignores the declared size of those, so that must be exact.
    Tagged(u64, &'static Shape),
}

pub(crate) struct Walk<'a> {
    pub(crate) reader: Reader<'a>,
    version: i16,
    /// Whether the version has varint lengths and tagged fields.
    flexible: bool,
    pub(crate) elements_left: usize,
    /// At least what decoding the walked bytes allocates.
    pub(crate) heap_bytes: usize,
}

impl<'a> Walk<'a> {
    pub(crate) fn new(reader: Reader<'a>, version: i16, flexible: bool) -> Self {
        Self { reader, version, flexible, elements_left: ELEMENTS_MAX, heap_bytes: 0 }
    }

    /// Walks a struct, including its tagged fields.
    pub(crate) fn fields(&mut self, fields: &[Field]) -> Result<(), DecodeError> {
        for (versions, shape) in fields {
            if versions.contains(&self.version) {
                self.value(shape)?;
            }
        }
        let tagged = if self.flexible { self.varint()? } else { 0 };
        self.count(tagged, TAGGED_FIELD_BYTES)?;
        for _ in 0..tagged {
            let tag = self.varint()? as u64;
            let len = self.varint()?;
            let known = fields.iter().find_map(|(_, shape)| match shape {
                Shape::Tagged(known, inner) if *known == tag => Some(*inner),
                _ => None,
            });
            let bytes_before = self.reader.0.len();
            self.value(known.unwrap_or(&Shape::Fixed(len)))?;
            if bytes_before - self.reader.0.len() != len {
                return Err(Malformed);
            }
        }
        Ok(())
    }

    pub(crate) fn value(&mut self, shape: &Shape) -> Result<(), DecodeError> {
        let len = match shape {
            Shape::Fixed(len) => *len,
            Shape::Tagged(..) => 0,
            Shape::Text | Shape::Blob => self.length(shape)?,
            Shape::Struct(fields) => return self.fields(fields),
            Shape::Nullable(inner) => {
                let is_present = self.reader.take(1).ok_or(Malformed)? == [1];
                return if is_present { self.value(inner) } else { Ok(()) };
            }
            Shape::Array(element) => {
                let count = self.length(shape)?;
                self.count(count, if let Shape::Fixed(len) = element { *len } else { STRUCT_BYTES })?;
                return (0..count).try_for_each(|_| self.value(element));
            }
        };
        self.reader.take(len).map(drop).ok_or(Malformed)
    }

    /// Null counts as empty. The library knows where it is allowed.
    pub(crate) fn length(&mut self, shape: &Shape) -> Result<usize, DecodeError> {
        let is_text = matches!(shape, Shape::Text);
        let len = match (self.flexible, is_text) {
            (true, _) => self.varint()? as i64 - 1,
            (false, true) => self.reader.i16().ok_or(Malformed)?.into(),
            (false, false) => self.reader.i32().ok_or(Malformed)?.into(),
        };
        // A longer string could not be passed on to a client that uses an older version.
        if len < -1 || is_text && len > i16::MAX.into() { Err(Malformed) } else { Ok(len.max(0) as usize) }
    }

    fn varint(&mut self) -> Result<usize, DecodeError> {
        self.reader.unsigned_varint::<32>().map(|value| value as usize).ok_or(Malformed)
    }

    fn count(&mut self, elements: usize, bytes_each: usize) -> Result<(), DecodeError> {
        self.elements_left = self.elements_left.checked_sub(elements).ok_or(TooManyElements)?;
        self.heap_bytes += elements * bytes_each;
        Ok(())
    }
}
