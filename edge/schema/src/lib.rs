//! Turns keys and values into JSON, with the schemas of a registry that has Confluent's API.
//!
//! A [`Decoder`] finds the schema's id in a record, gets the schema from its cache or the [`Registry`], and decodes
//! on a thread of its own. Nothing here encodes, validates or registers anything.
//!
//! Records, schemas and the registry's responses are all untrusted. [`limits`] bounds what each may cost.

mod avro;
mod cache;
mod decoder;
mod frame;
mod json;
pub mod limits;
mod owners;
mod protobuf;
mod reader;
mod registry;
mod schema;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod worker;

pub use decoder::{Decoded, DecodedRecord, Decoder, Lookups};
pub use frame::{Frame, SchemaId};
pub use owners::{Owners, Rights};
pub use registry::{Registry, Settings, SettingsError};
pub use schema::{Format, Schema, Source};

/// Why a key or value was not decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The registry did not answer, or refused the login. A later attempt may succeed.
    #[error("the schema registry is unavailable: {0}")]
    Unavailable(String),
    /// The schema is unknown or unusable, or the data does not fit it.
    #[error("{0}")]
    Invalid(String),
}

type Result<T, E = Error> = std::result::Result<T, E>;

/// Shortens `problem`, because it may quote a schema, and is repeated for every record.
#[cold]
fn invalid(problem: impl std::fmt::Display) -> Error {
    Error::Invalid(problem.to_string().chars().take(limits::ERROR_CHARS_MAX).collect())
}
