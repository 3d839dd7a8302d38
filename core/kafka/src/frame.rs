//! Decodes request frames and encodes response frames.
//!
//! ```text
//! request  = length:i32  key:i16  version:i16  correlation id:i32  client id:string  [tagged fields]  body
//! response = length:i32  correlation id:i32  [tagged fields]  body
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::bounds::Walk;
use crate::generated::REQUESTS;
use crate::messages::ApiVersionsResponse;
use crate::reader::Reader;
use crate::{APIS, ApiKey, ELEMENTS_MAX, ErrorCode, Request, Response, StrBytes};

/// The header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub key: ApiKey,
    pub version: i16,
    pub correlation_id: i32,
    /// Empty if null. A copy, so that keeping the header does not keep the frame.
    pub client_id: StrBytes,
}

/// A decoded request.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    pub header: Header,
    /// Its strings and bytes share the frame's buffer. Copy those that outlive the request.
    pub request: Request,
    /// An upper bound on the memory that it holds in addition to the frame.
    pub heap_bytes: usize,
}

/// Why a request was not decoded. The connection closes, unless there is a [`response`](Self::response).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("version {version} of API key {key} is not supported")]
    Unsupported { key: i16, version: i16, correlation_id: i32 },
    #[error("the request is malformed")]
    Malformed,
    #[error("the request has more than {ELEMENTS_MAX} elements")]
    TooManyElements,
}

impl DecodeError {
    /// For an unsupported version of ApiVersions, the frame that tells the client which versions to try.
    #[must_use]
    pub fn response(&self) -> Option<Bytes> {
        const API_VERSIONS: i16 = ApiKey::ApiVersions as i16;
        let Self::Unsupported { key: API_VERSIONS, correlation_id, .. } = *self else { return None };
        let header =
            Header { key: ApiKey::ApiVersions, version: 0, correlation_id, client_id: StrBytes::new() };
        let response = ApiVersionsResponse::default()
            .with_error_code(ErrorCode::UnsupportedVersion.code())
            .with_api_keys(
                crate::api_versions().into_iter().filter(|api| api.api_key == API_VERSIONS).collect(),
            );
        encode(&header, response.into()).ok()
    }
}

/// A response, or a string in it, is too long for its length field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response cannot be encoded: {0}")]
pub struct EncodeError(pub(crate) String);

/// Decodes a frame without its length.
///
/// Like Kafka, this ignores bytes after the body: librdkafka sends some when it asks for all topics.
pub fn decode(mut frame: Bytes) -> Result<Decoded, DecodeError> {
    let mut reader = Reader(&frame);
    let (Some(key), Some(version), Some(correlation_id)) = (reader.i16(), reader.i16(), reader.i32()) else {
        return Err(DecodeError::Malformed);
    };
    let index = APIS.iter().position(|api| api.key as i16 == key && (api.min..=api.max).contains(&version));
    let index = index.ok_or(DecodeError::Unsupported { key, version, correlation_id })?;
    let key = APIS[index].key;
    let client_id = reader.i16().and_then(|len| reader.take(len.max(0) as usize));
    let client_id = str::from_utf8(client_id.ok_or(DecodeError::Malformed)?).unwrap_or("(not UTF-8)");
    let header = Header { key, version, correlation_id, client_id: crate::string(client_id) };

    let mut walk = Walk::new(reader, version, key.request_header_version(version) >= 2);
    walk.fields(&[])?;
    let header_bytes = frame.len() - walk.reader.0.len();
    walk.fields(REQUESTS[index])?;
    let heap_bytes = walk.heap_bytes + client_id.len();
    let trailing_bytes = walk.reader.0.len();

    frame.advance(header_bytes);
    let request = Request::decode(key, version, &mut frame).ok_or(DecodeError::Malformed)?;
    debug_assert_eq!(frame.len(), trailing_bytes, "the generated fields of {key:?} are out of date");
    Ok(Decoded { header, request, heap_bytes })
}

/// Encodes the frame that answers `header`, including its length.
///
/// Fields that the request's version lacks are dropped, and a null that it forbids becomes an empty value.
pub fn encode(header: &Header, mut response: Response) -> Result<Bytes, EncodeError> {
    debug_assert_eq!(header.key, response.key());
    response.downgrade(header.version);
    let mut frame = BytesMut::with_capacity(128);
    put_prefix(&mut frame, header, 0);
    response.encode(header.version, &mut frame)?;
    let length = i32::try_from(frame.len() - 4).map_err(|_| EncodeError("it exceeds 2 GiB".to_owned()))?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame.freeze())
}

/// The length and header of a response whose body, of less than 2 GiB, the caller encodes.
#[must_use]
pub fn response_prefix(header: &Header, body_bytes: usize) -> Bytes {
    let mut prefix = BytesMut::with_capacity(9);
    put_prefix(&mut prefix, header, body_bytes);
    prefix.freeze()
}

fn put_prefix(out: &mut BytesMut, header: &Header, body_bytes: usize) {
    let tag_count_bytes = usize::from(header.key.response_header_version(header.version) >= 1);
    out.put_u32((4 + tag_count_bytes + body_bytes) as u32);
    out.put_i32(header.correlation_id);
    out.put_bytes(0, tag_count_bytes);
}
