//! Refuses a change whose request has input that the route would ignore, such as a misplaced `dry_run`.
//!
//! The OpenAPI document says what each route takes, so a new route is covered without further work.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, FromRequestParts, OptionalFromRequest, Request};
use serde_json::Value;

use super::{ApiError, Json, Query};

const PREFIX: &str = "/api/v1";

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Empty {}

/// The dashboard port serves some of the same routes without the prefix.
fn operation(method: &str, path: &str) -> Option<&'static Value> {
    static PATHS: LazyLock<Value> = LazyLock::new(|| serde_json::json!(super::routes().into_openapi().paths));
    let segments = |path| str::split(str::trim_start_matches(path, PREFIX), '/');
    PATHS.as_object()?.iter().find_map(|(template, operations)| {
        let is_match = segments(template).count() == segments(path).count()
            && segments(template)
                .zip(segments(path))
                .all(|(part, actual)| part == actual || part.starts_with('{'));
        operations.get(method).filter(|_| is_match)
    })
}

pub(crate) async fn refuse_undeclared_input(request: Request) -> Result<Request, ApiError> {
    let change = (!request.method().is_safe()).then(|| request.method().as_str().to_lowercase());
    let Some(operation) = change.and_then(|method| operation(&method, request.uri().path())) else {
        return Ok(request);
    };
    let (mut parts, body) = request.into_parts();
    let Query(query) = Query::<BTreeMap<String, String>>::from_request_parts(&mut parts, &()).await?;
    let declared =
        || operation["parameters"].as_array().into_iter().flatten().filter(|it| it["in"] == "query");
    if let Some(name) = query.keys().find(|name| !declared().any(|it| it["name"] == **name)) {
        return Err(ApiError::invalid(format!("This route takes no query parameter `{name:.64}`.")));
    }
    if operation.get("requestBody").is_some() {
        return Ok(Request::from_parts(parts, body));
    }
    // The caller is not authenticated yet, so this reads no more than an empty object needs.
    let mut request = Request::new(body);
    DefaultBodyLimit::max(16).apply(&mut request);
    let empty = Json::<Empty>::from_request(request, &()).await;
    empty.map_err(|_| ApiError::invalid("This route takes no request body."))?;
    Ok(Request::from_parts(parts, Body::empty()))
}
