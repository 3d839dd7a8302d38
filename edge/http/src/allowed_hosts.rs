//! Refuses requests for a foreign `Host`, against DNS rebinding.
//!
//! A web page can make its own domain resolve to a broker that only the visitor reaches. The browser then treats
//! the broker as the page's origin, and the page can log in with the public development passwords.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{StatusCode, header};
use axum::middleware::map_request_with_state;
use server::config::http::Http;

use super::error::ApiError;

pub(super) fn guard(router: Router, config: &Http) -> Router {
    let Some(names) = config.allowed_hosts.clone() else { return router };
    router.layer(map_request_with_state(names, check))
}

async fn check(State(names): State<Arc<[String]>>, request: Request) -> Result<Request, ApiError> {
    // A request without the header does not come from a browser.
    if request.headers().get_all(header::HOST).iter().all(|host| is_allowed(host.as_bytes(), &names)) {
        return Ok(request);
    }
    let message = "This broker does not answer to that host name. Use localhost or an IP address, or add the \
                   name to MALACHI_HTTP_ALLOWED_HOSTS.";
    Err(ApiError::new(StatusCode::FORBIDDEN, "auth", "host_not_allowed", message))
}

/// Ignores the port, which differs behind a tunnel or a container's port mapping.
fn is_allowed(header: &[u8], names: &[String]) -> bool {
    let Some(authority) = Authority::try_from(header).ok().filter(|_| !header.contains(&b'@')) else {
        return false;
    };
    let host = authority.host().trim_end_matches('.');
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || names.iter().any(|name| name.trim_end_matches('.').eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_addresses_and_whole_known_names_are_allowed() {
        let is_allowed = |host: &str| super::is_allowed(host.as_bytes(), &["Broker.test".to_owned()]);
        for host in ["localhost", "LOCALHOST.:1", "127.0.0.1:4042", "10.0.0.1", "[::1]:80", "broker.test:1"] {
            assert!(is_allowed(host), "{host}");
        }
        for host in
            ["", "x", "localhost.test", "127.0.0.1.test:1", "a.broker.test", "x@localhost", "localhost,x"]
        {
            assert!(!is_allowed(host), "{host}");
        }
    }
}
