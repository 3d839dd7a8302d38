//! Client requests: the envelope, and the field types that the table in `operations` refers to.
//!
//! ```text
//! request body = api_key:u16 correlation_id:u32 payload
//! ```
//!
//! Decoding has two steps, and the broker runs its checks between them. The envelope yields the operation and
//! correlation id even if the payload is malformed. Values are not validated here: a null or invalid topic
//! name decodes, and is later treated as a topic that does not exist.

mod cluster;
mod consume;
mod inspect;
mod produce;
mod settings;

use bytes::{Buf, Bytes, BytesMut};
use types::codec::{Codec, Length, Writer};
use types::limits;

pub use crate::operations::{Request, RequestKind};
pub use cluster::NodeChange;
pub use consume::{Commit, Fetch, Process, ResetGroup, StreamAck, Subscribe};
pub use inspect::{Depth, Subject};
pub use produce::{Produce, ProduceBatch, ProduceIdempotent, checksum};
pub use settings::{ConfigScope, PreviewRetention, RetentionChange, SettingChanges};
pub use types::Routing;

use crate::{ApiKey, Malformed, Str};

/// Size of the envelope that precedes every payload.
pub const ENVELOPE_BYTES: usize = 6;
/// The target of a `reshard` that lets the number of vnodes follow that of the nodes.
pub const AUTOMATIC_VNODES: u32 = 0;

/// Maximum length of a permission list. Only three distinct permissions exist. A 1-byte null decodes to a
/// 32-byte item, so the size of the input is too loose a bound on memory.
pub(crate) const PERMISSIONS_MAX: usize = 256;

/// The request header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The operation number, which may be unknown. See [`ApiKey::from_number`].
    pub api_key: u16,
    /// An arbitrary value chosen by the client and echoed in the response.
    pub correlation_id: u32,
}

impl Envelope {
    /// Splits a frame body into envelope and payload. Returns `None` if the body is too short.
    #[must_use]
    pub fn split(mut body: Bytes) -> Option<(Self, Bytes)> {
        if body.len() < ENVELOPE_BYTES {
            return None;
        }
        let envelope = Self { api_key: body.get_u16(), correlation_id: body.get_u32() };
        Some((envelope, body))
    }
}

/// An ACL entry: allows a user one operation on the topics that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Acl {
    pub username: Str,
    /// `produce` or `consume`.
    pub operation: Str,
    /// The topic pattern.
    pub pattern: Str,
}

/// The page size for a list operation: the default if `max` is 0, otherwise `max` capped at the limit.
#[must_use]
pub fn list_max_effective(max: u32) -> u32 {
    match max {
        0 => limits::LIST_ITEMS_DEFAULT,
        max => max.min(limits::LIST_ITEMS_MAX),
    }
}

impl Request {
    #[must_use]
    pub fn api_key(&self) -> ApiKey {
        match self.predecessor() {
            _ if self.explicit_routing().is_some() => ApiKey::ProduceRouted,
            Some(_) => ApiKey::ProduceAfter,
            None => ApiKey::from_number(self.kind().number()).expect("one row declares both"),
        }
    }

    /// Decodes an operation's payload and rejects trailing bytes, unless the operation ignores its payload.
    pub fn decode(api_key: ApiKey, payload: Bytes) -> Result<Self, Malformed> {
        if api_key == ApiKey::ProduceAfter {
            return Ok(Self::ProduceIdempotent(ProduceIdempotent::decode_after(payload)?));
        }
        if api_key == ApiKey::ProduceRouted {
            return Ok(Self::ProduceIdempotent(ProduceIdempotent::decode_routed(payload)?));
        }
        let kind = RequestKind::from_number(api_key.number()).expect("there is no other alias");
        Ok(Self::decode_fields(kind, if api_key.ignores_payload() { Bytes::new() } else { payload })?)
    }

    /// Appends the whole frame to `out`, length prefix included.
    pub fn encode(&self, correlation_id: u32, out: &mut BytesMut) {
        out.put_count(ENVELOPE_BYTES + Length::of(|out| self.encode_payload(out)));
        (self.api_key().number(), correlation_id).encode_to(out);
        self.encode_payload(out);
    }

    fn encode_payload(&self, out: &mut impl Writer) {
        if let Some(routing) = self.explicit_routing() {
            (routing, self.predecessor()).encode_to(out);
        } else if let Some(after) = self.predecessor() {
            after.encode_to(out);
        }
        self.encode_fields(out);
    }

    fn explicit_routing(&self) -> Option<Routing> {
        let Self::ProduceIdempotent(produce) = self else { return None };
        Some(produce.routing).filter(|routing| *routing != Routing::Unstated)
    }

    fn predecessor(&self) -> Option<u32> {
        if let Self::ProduceIdempotent(produce) = self { produce.sequence.after } else { None }
    }
}
