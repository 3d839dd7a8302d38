//! The liveness and readiness probes. They never wait for the core.

use std::time::Instant;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use server::readiness::Problem;

use crate::Shared;

pub(super) async fn readiness(State(shared): State<Shared>) -> Response {
    match shared.ready.problem(Instant::now()) {
        None => json(StatusCode::OK, r#"{"status":"ready"}"#),
        Some(problem) => unavailable("not_ready", problem),
    }
}

pub(super) async fn liveness(State(shared): State<Shared>) -> Response {
    match shared.ready.liveness_problem(Instant::now()) {
        None => json(StatusCode::OK, r#"{"status":"ok"}"#),
        Some(problem) => unavailable("failed", problem),
    }
}

fn unavailable(status: &str, Problem { cause, detail }: Problem) -> Response {
    let detail = serde_json::Value::String(detail);
    let body = format!(r#"{{"status":"{status}","cause":"{cause}","detail":{detail}}}"#);
    json(StatusCode::SERVICE_UNAVAILABLE, body)
}

fn json(status: StatusCode, body: impl Into<String>) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], body.into()).into_response()
}
