//! Writes Avro's binary encoding as JSON, without building the value in memory.
//!
//! Every value writes at least one byte, so the limit on the output also bounds the time.
//!
//! The crate `apache-avro` is not used, because its schema parser has no bound on memory: it copies a type for
//! each alias, and expands nested default values. Reading with the writer's schema needs neither.

mod compile;
mod logical;

pub(crate) use self::compile::compile;
use self::logical::{Binary, Time};
use crate::json::Output;
use crate::limits::descend;
use crate::reader::Reader;
use crate::{Result, invalid};

#[derive(Debug)]
pub(crate) struct Schema {
    types: Vec<Type>,
    root: TypeIndex,
}

/// Types refer to each other by their place in the schema, because a record may contain itself.
#[derive(Clone, Copy, Debug)]
struct TypeIndex(usize);

#[derive(Debug)]
enum Type {
    Null,
    Boolean,
    Int(Option<Time>),
    Long(Option<Time>),
    Float,
    Double,
    String,
    Bytes(Option<Binary>),
    Fixed(u64, Option<Binary>),
    Enum(Vec<String>),
    Array(TypeIndex),
    Map(TypeIndex),
    /// No branch is a union itself.
    Union(Vec<TypeIndex>),
    Record(Vec<Field>),
}

#[derive(Debug)]
struct Field {
    /// The JSON before the value, as in `,"name":`.
    prefix: String,
    value: TypeIndex,
}

pub(crate) fn decode(schema: &Schema, data: &[u8], out: &mut Output) -> Result<()> {
    let mut transcoder = Transcoder { types: &schema.types, reader: Reader(data), out };
    transcoder.value(schema.root, 0)?;
    transcoder.reader.finish()
}

struct Transcoder<'a> {
    types: &'a [Type],
    reader: Reader<'a>,
    out: &'a mut Output,
}

impl Transcoder<'_> {
    fn value(&mut self, index: TypeIndex, depth: usize) -> Result<()> {
        let Self { types, reader, out } = self;
        match &types[index.0] {
            Type::Null => out.raw(b"null"),
            Type::Boolean => match reader.array()? {
                [byte @ (0 | 1)] => out.value(byte == 1),
                _ => Err(invalid("a boolean is neither 0 nor 1")),
            },
            Type::Int(time) => {
                let number =
                    i32::try_from(reader.zigzag()?).map_err(|_| invalid("an int is out of range"))?;
                write_integer(number.into(), *time, out)
            }
            Type::Long(time) => write_integer(reader.zigzag()?, *time, out),
            Type::Float => out.float(f32::from_le_bytes(reader.array()?)),
            Type::Double => out.float(f64::from_le_bytes(reader.array()?)),
            Type::String => out.value(read_string(reader)?),
            Type::Bytes(meaning) => write_bytes(read_bytes(reader)?, *meaning, out),
            Type::Fixed(size, meaning) => write_bytes(reader.take(*size)?, *meaning, out),
            Type::Enum(symbols) => out.value(choose(symbols, reader)?),
            Type::Union(branches) => {
                let branch = *choose(branches, reader)?;
                self.value(branch, depth)
            }
            Type::Array(item) => self.collection(*item, false, descend(depth)?),
            Type::Map(item) => self.collection(*item, true, descend(depth)?),
            Type::Record(fields) => self.record(fields, descend(depth)?),
        }
    }

    fn record(&mut self, fields: &[Field], depth: usize) -> Result<()> {
        self.out.raw(b"{")?;
        for field in fields {
            self.out.raw(field.prefix.as_bytes())?;
            self.value(field.value, depth)?;
        }
        self.out.raw(b"}")
    }

    /// An array or map is a series of blocks, which ends with an empty one.
    fn collection(&mut self, item: TypeIndex, is_map: bool, depth: usize) -> Result<()> {
        self.out.raw(if is_map { b"{" } else { b"[" })?;
        loop {
            let count = self.reader.zigzag()?;
            if count == 0 {
                return self.out.raw(if is_map { b"}" } else { b"]" });
            }
            if count < 0 {
                // The block's size follows, for readers that skip it.
                self.reader.zigzag()?;
            }
            for _ in 0..count.unsigned_abs() {
                self.out.separate()?;
                if is_map {
                    self.out.value(read_string(&mut self.reader)?)?;
                    self.out.raw(b":")?;
                }
                self.value(item, depth)?;
            }
        }
    }
}

fn choose<'a, T>(choices: &'a [T], reader: &mut Reader<'_>) -> Result<&'a T> {
    let index = reader.zigzag()?;
    let choice = usize::try_from(index).ok().and_then(|index| choices.get(index));
    choice.ok_or_else(|| invalid(format!("a union or enum has no entry {index}")))
}

fn read_bytes<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8]> {
    let length = reader.zigzag()?;
    reader.take(length)
}

fn read_string<'a>(reader: &mut Reader<'a>) -> Result<&'a str> {
    std::str::from_utf8(read_bytes(reader)?).map_err(|_| invalid("a string is not UTF-8"))
}

fn write_integer(number: i64, time: Option<Time>, out: &mut Output) -> Result<()> {
    match time.and_then(|time| time.format(number)) {
        Some(text) => out.value(text),
        None => out.value(number),
    }
}

fn write_bytes(bytes: &[u8], meaning: Option<Binary>, out: &mut Output) -> Result<()> {
    match meaning {
        Some(meaning) => out.value(meaning.format(bytes)?),
        None => out.base64(bytes),
    }
}
