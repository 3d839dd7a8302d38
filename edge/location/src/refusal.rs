//! Classifies a store's errors by their code. The status is not enough: 404 also means a missing bucket, and 409 a
//! concurrent write or a retention lock.

use std::error::Error;

use archive::{ErrorKind, StoreError};
use reqwest::StatusCode;
use reqwest::header::HeaderMap;

use crate::unavailable;

/// Why one attempt failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// An immediate retry may succeed.
    #[error("{0}")]
    Transient(StoreError),
    #[error("{0}")]
    Final(StoreError),
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Self {
        let own = causes(&error).find_map(|cause| cause.downcast_ref::<Self>());
        own.cloned().unwrap_or_else(|| Self::Transient(root_cause(&error)))
    }
}

pub(crate) fn interpret(status: StatusCode, headers: &HeaderMap, body: &str) -> Failure {
    use ErrorKind::{Corrupt, Denied, Exists, NotFound, Unavailable};
    let code = element(body, "Code").or(status.canonical_reason()).unwrap_or("");
    let status = status.as_u16();
    let error = |kind, advice: &str| {
        // The other elements can repeat the request, with its session token.
        let message =
            element(body, "Message").map(|text| format!(": {}", printable(text))).unwrap_or_default();
        StoreError::new(kind, format!("{status} {}{advice}{message}", printable(code)))
    };
    let region = headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
    Failure::Final(match (status, code) {
        (404, "NoSuchKey") => error(NotFound, ""),
        (304 | 412, _) => error(Exists, ""),
        (416, _) => error(Corrupt, " (the object is too short)"),
        (301 | 307, _) | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
            let region = element(body, "Region").or(region).unwrap_or("the bucket's region");
            error(Denied, &format!(" (set AWS_REGION to {})", printable(region)))
        }
        (_, "InvalidObjectState") => error(Denied, " (restore the object from its archive storage class)"),
        (501, _) | (_, "ObjectLockedByBucketPolicy") => error(Denied, ""),
        (404 | 507, _) | (_, "RequestTimeTooSkewed" | "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
            error(Unavailable, "")
        }
        (408 | 409 | 429 | 499.., _)
        | (_, "RequestTimeout" | "IncompleteBody" | "BadDigest" | "XAmzContentSHA256Mismatch")
        | (_, "ThrottlingException" | "KMS.ThrottlingException") => {
            return Failure::Transient(error(Unavailable, ""));
        }
        _ => error(Denied, ""),
    })
}

/// The innermost error. The outer ones repeat it with URLs and retry counts.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> StoreError {
    let text = causes(error).last().unwrap_or(error).to_string();
    let advice = if text.contains("UnknownIssuer") { " (set AWS_CA_BUNDLE for a private CA)" } else { "" };
    unavailable(printable(element(&text, "Message").unwrap_or(&text)) + advice)
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&cause| cause.source())
}

fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    Some(document.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

fn printable(text: &str) -> String {
    text.trim_end_matches('.').chars().filter(|c| !c.is_control()).take(320).collect()
}
