//! The dashboard port (`MALACHI_DASHBOARD_PORT`): probes, metrics and administration.
//!
//! The administrative routes use the handlers of `/api/v1`. `conventions` adapts their errors to this port.

mod conventions;
mod monitoring;
mod pages;
mod probes;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{any, delete, get, post, put};
use broker::{Operation, Role};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use wire::Reason;

use super::api::{policies, session, users};
use super::auth::Visitor;
use super::caller::Caller;
use super::error::ApiError;
use super::{Shared, middleware};

/// Builds the routes. All but the probes run on `workers`.
pub(super) fn router(shared: &Shared, workers: Handle) -> Router {
    let router = Router::new()
        .route("/", get(pages::home))
        .route("/login", get(pages::login_form).post(session::log_in))
        .route("/logout", get(pages::log_out).post(pages::log_out))
        .route("/logo.svg", get(pages::logo))
        .route("/metrics", get(monitoring::metrics))
        .route("/stream", get(monitoring::stream))
        .route("/state_hashes", get(monitoring::state_hashes))
        .route("/topic", get(monitoring::topic))
        .route("/rate_limits", get(monitoring::rate_limits))
        .route("/users", get(users::list_users).post(users::create_user))
        .route("/users/{username}", delete(users::delete_user))
        .route("/users/{username}/password", put(users::set_password))
        .route("/users/{username}/role", put(users::set_role))
        .route("/users/{username}/unlock", post(users::unlock_user))
        .route(
            "/users/{username}/acls",
            get(users::list_acls).post(users::grant_acl).delete(users::revoke_acl),
        )
        .route("/policies", get(policies::list_policies))
        .route(
            "/policies/{name}",
            get(policies::get_policy).put(policies::define_policy).delete(policies::delete_policy),
        )
        .route(
            "/topics/{topic}/policy",
            get(policies::get_topic_policy).put(policies::bind_policy).delete(policies::unbind_policy),
        )
        .method_not_allowed_fallback(ApiError::not_found())
        .route_layer(from_fn_with_state(workers, offload))
        .merge(probes())
        .fallback(ApiError::not_found())
        .with_state(shared.clone());
    let router =
        middleware::guard(router, None).layer(from_fn_with_state(shared.clone(), conventions::apply));
    let router = super::allowed_hosts::guard(router, &shared.config.http);
    middleware::default_headers(router, &shared.config.http, shared.config.http.dashboard_csp.clone())
}

pub(super) fn probes() -> Router<Shared> {
    Router::new().route("/health", any(probes::liveness)).route("/ready", any(probes::readiness))
}

async fn offload(State(workers): State<Handle>, request: Request, next: Next) -> Result<Response, ApiError> {
    // Dropping the set cancels the handler when the client disconnects.
    let mut task = JoinSet::new();
    task.spawn_on(server::panics::isolated(next.run(request)), &workers);
    Ok(task.join_next().await.and_then(Result::ok).ok_or(Reason::InternalError)?)
}

/// Requires the viewer role. Returns `None` if `MALACHI_DASHBOARD_AUTH_ENABLED` is off.
async fn admit_reader(visitor: Visitor) -> Result<Option<Caller>, ApiError> {
    if !visitor.shared.config.http.requires_login {
        return Ok(None);
    }
    let caller = Caller::admit(visitor, Some(Role::Viewer)).await?;
    caller.check_deny_rules(Operation::Describe).await?;
    Ok(Some(caller))
}
