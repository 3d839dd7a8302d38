//! Turns the body of a produce request into uncompressed UTF-8.

use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use bytes::Bytes;
use compression::kafka::{Codec, Error};

use super::ApiError;
use crate::extract::too_large;
use crate::middleware::BODY_BYTES_MAX;

/// Applies `Content-Encoding` and the `charset` of `Content-Type`. The size limit holds for the result too.
pub(super) fn decode(headers: &HeaderMap, body: Bytes) -> Result<Bytes, ApiError> {
    let value_of = |name: HeaderName| {
        headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_ascii_lowercase()
    };
    let mut body = match value_of(header::CONTENT_ENCODING).as_str() {
        // Some clients put the charset in this header.
        "" | "identity" | "utf-8" => body,
        "gzip" | "x-gzip" => match Codec::Gzip.decompress(&body, BODY_BYTES_MAX) {
            Ok(plain) => Bytes::from(plain.into_owned()),
            Err(Error::TooLarge) => return Err(too_large()),
            Err(Error::Undecodable) => return Err(ApiError::invalid("The request body is not valid gzip.")),
        },
        _ => {
            let message = "This Content-Encoding is not supported. Use gzip or none.";
            return Err(ApiError::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "request",
                "unsupported_encoding",
                message,
            ));
        }
    };
    // Older Java clients declare Latin-1 by default, whether they send that or UTF-8.
    let is_latin_1 = |parameter: &str| parameter.trim().replace('"', "") == "charset=iso-8859-1";
    if value_of(header::CONTENT_TYPE).split(';').any(is_latin_1) && std::str::from_utf8(&body).is_err() {
        body = body.iter().map(|byte| char::from(*byte)).collect::<String>().into();
    }
    if body.len() > BODY_BYTES_MAX { Err(too_large()) } else { Ok(body) }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn decoded(name: HeaderName, value: &'static str, body: &[u8]) -> Result<Bytes, u16> {
        let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
        decode(&headers, Bytes::copy_from_slice(body)).map_err(|error| error.status.as_u16())
    }

    #[test]
    fn gzip_is_decompressed_up_to_the_body_limit() {
        let gzip = |body: &[u8]| decoded(header::CONTENT_ENCODING, "GZIP", body);
        assert_eq!(gzip(&Codec::Gzip.compress(b"{}")), Ok("{}".into()));
        assert_eq!(gzip(&Codec::Gzip.compress(&vec![0; BODY_BYTES_MAX + 1])), Err(413));
        assert_eq!(gzip(b"{}"), Err(400));
        assert_eq!(decoded(header::CONTENT_ENCODING, "br", b"{}"), Err(415));
    }

    #[test]
    fn only_declared_latin_1_is_converted() {
        for body in ["é".as_bytes(), b"\xe9"] {
            assert_eq!(
                decoded(header::CONTENT_TYPE, "text/plain; charset=\"ISO-8859-1\"", body),
                Ok("é".into())
            );
        }
        let other = decoded(header::CONTENT_TYPE, "text/plain;charset=iso-8859-15", b"\xa4");
        assert_eq!(other, Ok(Bytes::from_static(b"\xa4")));
    }
}
