//! Replacements for axum's extractors that reject bad input with an [`ApiError`].

use std::time::Duration;

use axum::body::HttpBody;
use axum::extract::{FromRequest, FromRequestParts, OptionalFromRequest, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use server::telemetry::truncate;

use super::budget::ConnectionBudget;
use super::error::ApiError;
use super::middleware::BODY_BYTES_MAX;

/// Time allowed for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_millis(5000);

/// A JSON body. A request may have any `Content-Type`, so that a plain `curl -d` works.
pub(super) struct Json<T>(pub(super) T);

/// The query string.
pub(super) struct Query<T>(pub(super) T);

/// The percent-decoded path parameters.
pub(super) struct Path<T>(pub(super) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        axum::Json(self.0).into_response()
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        parse(&read_body(request).await?)
    }
}

impl<T: DeserializeOwned, S: Send + Sync> OptionalFromRequest<S> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Option<Self>, ApiError> {
        let body = read_body(request).await?;
        if matches!(body.trim_ascii(), b"" | b"null") { Ok(None) } else { parse(&body).map(Some) }
    }
}

pub(super) async fn read_body(request: Request) -> Result<Bytes, ApiError> {
    let size = request.body().size_hint();
    let headers = request.headers();
    // This client waits for `100 Continue`, so it gets the refusal instead of a reset.
    if headers.contains_key(header::EXPECT) && size.lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let length = size.upper().filter(|_| !headers.contains_key(header::CONTENT_ENCODING));
    let length = length.map_or(BODY_BYTES_MAX, |length| length as usize);
    if let Some(budget) = request.extensions().get::<ConnectionBudget>().cloned() {
        budget.reserve_body(length.min(BODY_BYTES_MAX)).await;
    }
    match tokio::time::timeout(BODY_TIMEOUT, Bytes::from_request(request, &())).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(error)) if error.status() == StatusCode::PAYLOAD_TOO_LARGE => Err(too_large()),
        Ok(Err(error)) => Err(rejected(error)),
        Err(_) => {
            let message = format!("The request body did not arrive within {BODY_TIMEOUT:?}.");
            Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "request", "body_timeout", message))
        }
    }
}

pub(super) fn too_large() -> ApiError {
    let message = "The request body is too large. Send at most 1 MiB.";
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "request", "body_too_large", message)
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<Json<T>, ApiError> {
    let body = types::text::read_bytes(body).map_err(rejected)?;
    // Serde would also fill a struct from an array.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(ApiError::invalid("The request body must be a JSON object in UTF-8."));
    }
    axum::Json::from_bytes(&body).map(|json| Json(json.0)).map_err(rejected)
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        axum::extract::Query::try_from_uri(&parts.uri).map(|query| Self(query.0)).map_err(rejected)
    }
}

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        axum::extract::Path::from_request_parts(parts, state).await.map(|path| Self(path.0)).map_err(rejected)
    }
}

/// The message quotes the client's input, so it is truncated.
fn rejected(rejection: impl ToString) -> ApiError {
    ApiError::invalid(truncate(&rejection.to_string()))
}
