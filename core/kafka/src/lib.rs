//! Kafka's protocol as functions of bytes: requests, responses and record batches.
//!
//! The message structs and their codecs come from the `kafka-protocol` crate. The codecs are generic, and the
//! broker reaches them only through [`decode`] and [`encode`], so that they are compiled once, here. The
//! library's record and compression modules are not used: they are unbounded, and lose duplicate headers.
//!
//! Invariants:
//! - The library sees a request only after a bounds check, because it allocates arrays by their declared
//!   length.
//! - A handler may set every field of a response, whatever the version.
//! - A batch that passes [`batch::validate`] can be served to Kafka consumers and converted for native ones.

mod api;
pub mod batch;
mod bounds;
pub mod client;
pub mod consumer;
mod frame;
mod generated;
mod pattern;
pub mod properties;
mod reader;
pub mod source;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod trimmer;

pub use api::{APIS, Api, Request, Response, api_versions};
pub use bounds::ELEMENTS_MAX;
pub use frame::{DecodeError, Decoded, EncodeError, Header, decode, encode, response_prefix};
pub use kafka_protocol::messages::{self, ApiKey};
pub use kafka_protocol::{ResponseError as ErrorCode, protocol::StrBytes};
pub use pattern::{Matcher, Pattern, PatternError};
pub use trimmer::Trimmer;
pub use uuid::Uuid;

/// Makes the string type of the message structs.
pub fn string(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}
