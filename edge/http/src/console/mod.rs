//! The console port (`MALACHI_CONSOLE_PORT`): the web console's files and `/api/v1`.
//!
//! The broker works without its console, so neither a missing bundle nor a taken port stops the node.

mod bundle;
mod sign_on;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::middleware::map_request_with_state;
use axum::response::{IntoResponse, Response};
use server::tcp;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::error::ApiError;
use super::{Shared, api, listener, middleware, stopped};
use bundle::Bundle;
pub use bundle::EmbeddedFiles;

const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Forbids inline scripts and other origins, as a second defense against markup in names and records.
const CONTENT_SECURITY_POLICY: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; \
    img-src 'self' data:; object-src 'none'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

const MISSING: &str = "The console was not built into this release. Install Node.js and build again with \
    `make run`, or set MALACHI_CONSOLE_DIR to a built console. /api/v1 works without it.\n";

/// Serves until `stop` is set. Returns at once if the console is disabled.
pub(super) async fn serve(embedded: EmbeddedFiles, shared: Shared, stop: watch::Receiver<bool>) {
    let config = &shared.config.http;
    let ip = shared.config.bind.dashboard;
    let Some(port) = config.console_port else { return };
    let bundle = match &config.console_dir {
        Some(dir) => Bundle::read(dir).map_err(|error| format!("{}: {error}", dir.display())),
        None => Bundle::embedded(embedded).map_err(|_| MISSING.trim_end().to_owned()),
    };
    let mut bundle = bundle.inspect_err(|detail| tracing::warn!(detail, "web console is missing")).ok();
    if let Some(bundle) = &mut bundle {
        bundle.replace_in_index("=\"/", &format!("=\"{}/", config.prefix()));
        if let Ok((_, url)) = sign_on::settings(&shared) {
            let tag = r#"name="sso" content=""#;
            bundle.replace_in_index(tag, &format!("{tag}{}", url.of(sign_on::START)));
        }
    }
    let bundle = bundle.map(Arc::new);
    let listener = tokio::select! {
        listener = listen(ip, port) => listener,
        () = stopped(stop.clone()) => return,
    };
    let host = match ip.filter(|ip| !ip.is_unspecified()) {
        None | Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST)) => "localhost".to_owned(),
        Some(IpAddr::V4(ip)) => ip.to_string(),
        Some(IpAddr::V6(ip)) => format!("[{ip}]"),
    };
    let url = config.console_url(&host).unwrap_or_default();
    if bundle.is_some() {
        tracing::info!(%url, "web console is listening");
    } else {
        tracing::info!(url = %format_args!("{url}api/v1"), "HTTP API is listening");
    }
    let files = move |request: Request| std::future::ready(respond(bundle.as_deref(), &request));
    let router =
        api::router(config.prefix()).merge(sign_on::routes()).fallback(files).with_state(shared.clone());
    let mut router = middleware::guard(router, config.public_url.as_ref().map(|url| url.origin.as_str()));
    if !config.prefix().is_empty() {
        // A router's own layers run after it has chosen the route.
        let strip = map_request_with_state(Arc::<str>::from(config.prefix()), strip_prefix);
        router = Router::new().fallback_service(router).layer(strip);
    }
    let router = super::allowed_hosts::guard(router, config);
    let router =
        middleware::default_headers(router, config, HeaderValue::from_static(CONTENT_SECURITY_POLICY));
    let routers =
        listener::Routers { all: router, without_tls: super::plaintext::router(Router::new(), &shared) };
    listener::serve(listener, routers, shared, stop).await;
}

/// The prefix is optional: a proxy may have removed it, and scripts may call the node directly.
async fn strip_prefix(State(prefix): State<Arc<str>>, mut request: Request) -> Request {
    let target = request.uri().to_string();
    let stripped = target.strip_prefix(&*prefix).and_then(|rest| match rest.chars().next() {
        Some('/') => rest.parse::<Uri>().ok(),
        None | Some('?') => Some(Uri::from_static("/")),
        Some(_) => None,
    });
    if let Some(uri) = stripped {
        *request.uri_mut() = uri;
    }
    request
}

/// Waits until the port can be opened.
async fn listen(ip: Option<IpAddr>, port: u16) -> TcpListener {
    let mut is_reported = false;
    loop {
        match tcp::bind(ip, port).and_then(tcp::listen) {
            Ok(listener) => return listener,
            Err(error) if !is_reported => {
                let detail = tcp::bind_error("MALACHI_CONSOLE_PORT", ip, port, &error);
                tracing::error!(detail, "cannot open the console port; retrying in the background");
                is_reported = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
    }
}

/// Handles a request that matches no API route.
fn respond(bundle: Option<&Bundle>, request: &Request) -> Response {
    let path = request.uri().path();
    let response = match bundle {
        _ if path.starts_with("/api/") => None,
        None => Some((StatusCode::SERVICE_UNAVAILABLE, MISSING).into_response()),
        Some(_) if !matches!(*request.method(), Method::GET | Method::HEAD) => None,
        Some(bundle) => bundle.respond(path, request.headers()),
    };
    response.unwrap_or_else(|| ApiError::not_found().into_response())
}
