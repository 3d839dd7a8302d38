//! Conditional writes to Google Cloud Storage.
//!
//! Its XML API ignores `If-None-Match` on a PUT and needs `x-goog-if-generation-match: 0`. It also rejects a request
//! with both `x-goog-` and `x-amz-` headers, so a PUT needs Google's variant of the V4 signature. The HMAC key is the same.

use std::time::SystemTime;

use object_store::aws::AwsCredential;
use object_store::client::HttpRequest;
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH};
use ring::{digest, hmac};

use crate::refusal::Failure;
use crate::transport::header;

const ALGORITHM: &str = "GOOG4-HMAC-SHA256";

pub(crate) fn sign_put(
    request: &mut HttpRequest,
    credential: &AwsCredential,
    content_sha256: &[u8],
    now: SystemTime,
) -> Result<(), Failure> {
    let time = humantime::format_rfc3339_seconds(now).to_string().replace(['-', ':'], "");
    let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
    let content = hex(content_sha256);
    let signed = [
        ("host", host.as_str()),
        ("x-goog-content-sha256", &content),
        ("x-goog-date", &time),
        ("x-goog-if-generation-match", "0"),
    ];
    let names = signed.map(|(name, _)| name).join(";");
    let lines = signed.map(|(name, value)| format!("{name}:{value}\n")).concat();
    let canonical = format!("PUT\n{}\n\n{lines}\n{names}\n{content}", request.uri().path());
    let canonical = hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
    let scope = format!("{}/auto/storage/goog4_request", &time[..8]);
    let text = format!("{ALGORITHM}\n{time}\n{scope}\n{canonical}");
    let secret = format!("GOOG4{}", credential.secret_key).into_bytes();
    let signature = hex(&scope.split('/').chain([text.as_str()]).fold(secret, |key, part| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
    }));

    let key = &credential.key_id;
    let length = request.body().content_length();
    let authorization =
        format!("{ALGORITHM} Credential={key}/{scope}, SignedHeaders={names}, Signature={signature}");
    let headers = request.headers_mut();
    headers.clear();
    headers.insert(CONTENT_LENGTH, length.into());
    headers.insert(AUTHORIZATION, header(&authorization)?);
    for (name, value) in signed {
        headers.insert(name, header(value)?);
    }
    Ok(())
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The expected value is from `curl --aws-sigv4 goog:goog:auto:storage`.
    #[test]
    fn signature_matches_another_implementation() {
        let mut request = HttpRequest::new(b"data".to_vec().into());
        *request.uri_mut() = "http://storage.googleapis.com/bucket/objects/a".parse().unwrap();
        let credential = AwsCredential { key_id: "key".into(), secret_key: "secret".into(), token: None };
        let content = digest::digest(&digest::SHA256, b"data");
        sign_put(&mut request, &credential, content.as_ref(), SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(
            request.headers()[AUTHORIZATION],
            "GOOG4-HMAC-SHA256 Credential=key/19700101/auto/storage/goog4_request, \
             SignedHeaders=host;x-goog-content-sha256;x-goog-date;x-goog-if-generation-match, \
             Signature=82b48fb525a5380e902b8a0d2583a5271bfc93853a65f10a10a5adfa5c638dcf"
        );
    }
}
