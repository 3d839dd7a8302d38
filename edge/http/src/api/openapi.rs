//! The parts of the OpenAPI document that all operations share: authentication and errors.

use utoipa::openapi::security::{ApiKey, ApiKeyValue, Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{Content, OpenApi, Ref, ResponseBuilder};

use crate::auth::COOKIE;
use crate::error::ErrorBody;

#[derive(utoipa::OpenApi)]
#[openapi(
    info(title = "Malachi HTTP API", description = "Administers a cluster, and produces and reads records."),
    components(schemas(ErrorBody)),
    security(("bearer" = []), ("cookie" = []), ("basic" = []))
)]
struct Base;

/// The status range, name and description of the responses that any operation can give.
const ERRORS: [(&str, &str, &str); 2] = [
    ("4XX", "Refused", "The request is invalid, is not allowed, or conflicts with the current state."),
    ("5XX", "Failed", "The cluster could not complete the request. A change may still have taken effect."),
];

/// The document without any operation.
pub(super) fn base() -> OpenApi {
    let mut document = <Base as utoipa::OpenApi>::openapi();
    let components = document.components.get_or_insert_default();
    components.add_security_scheme("bearer", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    components.add_security_scheme("basic", SecurityScheme::Http(Http::new(HttpAuthScheme::Basic)));
    components
        .add_security_scheme("cookie", SecurityScheme::ApiKey(ApiKey::Cookie(ApiKeyValue::new(COOKIE))));
    for (_, name, description) in ERRORS {
        let content = Content::new(Some(Ref::from_schema_name("Error")));
        let response = ResponseBuilder::new().description(description).content("application/json", content);
        components.responses.insert(name.to_owned(), response.build().into());
    }
    document
}

/// Adds the error responses to every operation, and returns the document as JSON.
pub(super) fn render(mut document: OpenApi) -> String {
    for path in document.paths.paths.values_mut() {
        for operation in [&mut path.get, &mut path.put, &mut path.post, &mut path.patch, &mut path.delete]
            .into_iter()
            .flatten()
        {
            for (status, name, _) in ERRORS {
                operation.responses.responses.insert(status.to_owned(), Ref::from_response_name(name).into());
            }
        }
    }
    document.to_pretty_json().expect("the document has only string keys") + "\n"
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn document() -> String {
        render(crate::api::routes().into_openapi())
    }

    #[test]
    fn openapi_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/openapi.json");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, document()).unwrap();
        }
        let is_current = std::fs::read_to_string(path).unwrap() == document();
        assert!(is_current, "docs/reference/openapi.json is out of date; run this test with UPDATE_DOCS=1");
    }

    /// Client generators fail on either mistake, and utoipa checks neither.
    #[test]
    fn references_resolve_and_operation_ids_are_unique() {
        let text = document();
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        let values = |key: &'static str| text.split(key).skip(1).map(|rest| rest.split('"').next().unwrap());
        for pointer in values("\"$ref\": \"#") {
            assert!(json.pointer(pointer).is_some(), "{pointer} is not defined");
        }
        let mut ids = std::collections::BTreeSet::new();
        for id in values("\"operationId\": \"") {
            assert!(ids.insert(id), "{id} is used twice");
        }
        assert!(ids.contains("log_in"));
    }
}
