//! Encoding and decoding of the client protocol.
//!
//! This crate defines frames, requests, responses and error reasons (`docs/reference/protocol.md` lists them
//! all). It does no I/O and knows nothing about sessions, topics or authorization.
//!
//! Invariants:
//! - Decoding never panics: any input yields a message or an error. Lengths and counts are checked against
//!   the remaining input before anything is allocated.
//! - A decoder consumes its whole payload, and `decode(encode(x)) == x`.
//! - Records pass through as shared slices. They are validated once on arrival and never re-encoded.

pub mod access;
pub mod backup;
pub mod clients;
pub mod features;
mod formats;
pub mod frame;
pub mod import;
mod operations;
pub mod partitions;
pub mod reason;
pub mod redelivery;
pub mod request;
pub mod response;
pub mod scan;
pub mod tier;
pub mod tier_status;
pub mod transactions;
pub mod trash;

pub use operations::ApiKey;
pub use reason::{Effect, Reason, Retry};
pub use request::Request;
pub use response::{BatchPage, Page, Payload, Response};
pub use types::VectoredBuf;

use bytes::Bytes;

/// A nullable byte string. Null and empty are distinct, and the bytes need not be UTF-8.
pub type Str = Option<Bytes>;

/// The payload is not a valid encoding for its operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed: {0}")]
pub struct Malformed(#[from] pub types::codec::Error);
