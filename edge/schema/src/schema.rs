//! A schema of any format: its text from the registry, and its compiled form. No I/O happens here.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::json::{self, Output};
use crate::limits::Memory;
use crate::{Frame, Result, avro, invalid, protobuf};

/// The registry's `schemaType`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    #[default]
    Avro,
    Protobuf,
    Json,
}

impl Format {
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "avro",
            Self::Protobuf => "protobuf",
            Self::Json => "json",
        }
    }
}

/// A schema as the registry has it.
#[derive(Debug, Default)]
pub struct Source {
    pub format: Format,
    pub text: String,
    /// The texts of the direct and indirect references, each after those that it refers to.
    pub references: Vec<String>,
    /// The index in `references` for each name under which one is imported.
    pub names: BTreeMap<String, usize>,
}

/// A schema that is ready to decode.
#[derive(Debug)]
pub struct Schema {
    compiled: Compiled,
    /// Estimated size in memory.
    pub(crate) bytes: usize,
}

#[derive(Debug)]
enum Compiled {
    Avro(avro::Schema),
    Protobuf(protobuf::Schema),
    Json,
}

impl Schema {
    pub fn compile(source: &Source) -> Result<Self> {
        let mut memory = Memory::default();
        let compiled = match source.format {
            Format::Avro => avro::compile(source, &mut memory).map(Compiled::Avro),
            Format::Protobuf => protobuf::compile(source, &mut memory).map(Compiled::Protobuf),
            Format::Json => Ok(Compiled::Json),
        };
        let compiled = compiled.map_err(|error| invalid(format!("the schema cannot be used: {error}")))?;
        Ok(Self { compiled, bytes: memory.bytes })
    }

    pub fn format(&self) -> Format {
        match self.compiled {
            Compiled::Avro(_) => Format::Avro,
            Compiled::Protobuf(_) => Format::Protobuf,
            Compiled::Json => Format::Json,
        }
    }

    /// Returns one line of JSON. Fails unless the schema accounts for every byte.
    pub fn decode(&self, frame: &Frame) -> Result<String> {
        let mut out = Output::for_record();
        match &self.compiled {
            Compiled::Avro(schema) => avro::decode(schema, &frame.data, &mut out)?,
            Compiled::Protobuf(schema) => protobuf::decode(schema, frame, &mut out)?,
            Compiled::Json => json::decode(&frame.data, &mut out)?,
        }
        out.finish()
    }
}
