//! A client's side of the protocol. Responses get no bounds check here; [`crate::source`] adds one.

use bytes::{Buf, Bytes, BytesMut};
pub use kafka_protocol::protocol::Request;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

use crate::batch::{self, Builder, Codec, Producer, Record, Records, WireBatch};
use crate::messages::{RequestHeader, ResponseHeader};

/// Encodes a request frame, including its length. Panics if `version` lacks a field that is set.
pub fn request<R: Request>(version: i16, correlation_id: i32, request: &R) -> Bytes {
    request_as("test", version, correlation_id, request).expect("the request is valid in this version")
}

/// Like [`request`], with a client id. Returns `None` if the request is invalid in `version`.
pub fn request_as<R: Request>(client: &str, version: i16, correlation_id: i32, request: &R) -> Option<Bytes> {
    let mut frame = BytesMut::zeroed(4);
    RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(crate::string(client)))
        .encode(&mut frame, R::header_version(version))
        .and_then(|()| request.encode(&mut frame, version))
        .ok()?;
    let length = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Some(frame.freeze())
}

/// Decodes exactly one response frame, including its length. Returns its correlation id and its body.
pub fn response<R: Request>(version: i16, mut frame: Bytes) -> Option<(i32, R::Response)> {
    frame.try_get_u32().ok().filter(|length| *length as usize == frame.len())?;
    let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version)).ok()?;
    let body = R::Response::decode(&mut frame, version).ok()?;
    frame.is_empty().then_some((header.correlation_id, body))
}

/// Encodes a batch as a producer does.
#[must_use]
pub fn batch(records: &[Record<'_>], codec: Codec, producer: Option<Producer>) -> Bytes {
    let mut builder = Builder::new(0, 0);
    (0..).zip(records).for_each(|(offset, record)| builder.push(offset, record));
    builder.finish_as_producer(codec, producer)
}

/// What a consumer gets from one partition of a Fetch response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    /// Includes those of the first batch that precede the requested offset.
    pub records: Vec<FetchedRecord>,
    /// The offset after the last batch, or `None` if there is no batch.
    pub next_offset: Option<i64>,
}

/// One record of [`Fetched`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedRecord {
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
}

/// Decodes complete batches. Verifies their checksums, and skips control records.
pub fn fetched(mut batches: &[u8]) -> Result<Fetched, batch::Error> {
    let mut fetched = Fetched::default();
    while !batches.is_empty() {
        let WireBatch { base_offset, header, body } = WireBatch::split_off(&mut batches)?;
        fetched.next_offset = Some(base_offset + i64::from(header.last_offset_delta) + 1);
        for record in Records::of(body)?.iter() {
            let record = record?;
            fetched.records.extend((!header.control).then(|| FetchedRecord {
                offset: base_offset + i64::from(record.offset_delta),
                timestamp: record.timestamp,
                key: record.key.map(Bytes::copy_from_slice),
                value: record.value.map(Bytes::copy_from_slice),
            }));
        }
    }
    Ok(fetched)
}
