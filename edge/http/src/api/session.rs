//! Login, logout, and the current user's identity and password.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::http::StatusCode;
use axum::response::IntoResponse;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::access::User;
use wire::Reason;

use super::{ACKNOWLEDGED, Acknowledged, AnyCaller, ApiError, Caller, Json, Shared, Success};
use crate::auth::Visitor;

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(log_in))
        .routes(routes!(log_out))
        .routes(routes!(me))
        .routes(routes!(change_own_password))
}

#[derive(Deserialize, ToSchema)]
pub(crate) struct Credentials {
    username: String,
    #[schema(format = Password)]
    password: String,
}

#[derive(Serialize, ToSchema)]
struct LoggedIn {
    s: Success,
    /// A bearer token. It is valid only on this node and, by default, only from the same address.
    token: String,
}

#[derive(Serialize, ToSchema)]
struct Me {
    #[serde(flatten)]
    user: User,
    /// When the session ends, in Unix seconds. Null with Basic credentials.
    #[schema(required)]
    expires_at: Option<u64>,
    /// False for a user whom single sign-on created.
    has_password: bool,
    /// Whether this node accepts `decode=true` for records.
    has_schema_registry: bool,
}

/// Log in
#[utoipa::path(post, path = "/api/v1/login", tag = "session", security(()), request_body = Credentials,
    responses((status = 200, description = "The token, which is also set as a cookie", body = LoggedIn)))]
pub(crate) async fn log_in(
    visitor: Visitor,
    Json(body): Json<Credentials>,
) -> Result<impl IntoResponse, ApiError> {
    let token = visitor.log_in(body.username, body.password).await.map_err(|mut error| {
        // A 401 asks the client to log in, which it has just tried.
        if error.is(Reason::InvalidCredentials) {
            error.status = StatusCode::FORBIDDEN;
        }
        error
    })?;
    Ok((visitor.cookies.session(Some(&token)), Json(LoggedIn { s: Success::Ok, token })))
}

/// Log out
///
/// Revokes the request's token, if any, and deletes the cookie.
#[utoipa::path(post, path = "/api/v1/logout", tag = "session", security((), ("bearer" = []), ("cookie" = [])),
    responses((status = 200, description = "Logged out", body = Acknowledged)))]
async fn log_out(visitor: Visitor) -> impl IntoResponse {
    visitor.log_out();
    (visitor.cookies.session(None), ACKNOWLEDGED)
}

/// Describe the current session
#[utoipa::path(get, path = "/api/v1/me", tag = "session",
    responses((status = 200, description = "The logged-in user", body = Me)))]
async fn me(caller: Caller) -> Result<Json<Me>, ApiError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let expires_at = caller.visitor.expires_at()?.map(|at| (now + (at - Instant::now())).as_secs());
    Ok(Json(Me {
        user: caller.user.to_wire().into(),
        expires_at,
        has_password: caller.user.has_password,
        has_schema_registry: caller.shared.decoder.is_some(),
    }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct OwnPassword {
    #[schema(format = Password)]
    current_password: String,
    #[schema(format = Password, min_length = 1)]
    new_password: String,
}

/// Change your own password
///
/// Needs no role. A wrong current password counts as a failed login. Success ends all of your sessions.
#[utoipa::path(put, path = "/api/v1/me/password", tag = "session", request_body = OwnPassword,
    responses((status = 200, description = "Changed", body = Acknowledged)))]
async fn change_own_password(
    AnyCaller(mut caller): AnyCaller,
    Json(body): Json<OwnPassword>,
) -> Result<Json<Acknowledged>, ApiError> {
    let [current_password, new_password] = [body.current_password, body.new_password].map(views::wire_name);
    match caller.request(wire::Request::ChangeOwnPassword { current_password, new_password }).await {
        Err(mut error) if error.is(Reason::InvalidCredentials) => {
            // A 401 would tell the client that its session has ended.
            error.status = StatusCode::FORBIDDEN;
            Err(error.with_message("The current password is wrong."))
        }
        result => result.map(|_| ACKNOWLEDGED),
    }
}
