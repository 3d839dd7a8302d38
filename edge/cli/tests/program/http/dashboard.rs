//! The dashboard port: sessions, headers, CORS and the read routes.

use serde_json::json;

use super::client::{Http, with_console};
use crate::process::{Fixture, wait_for};

#[test]
fn cookie_leads_to_the_console_until_logout() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let http = Http::dashboard(&fixture);
    assert_eq!(http.get("/").header("location"), "/login");
    assert_eq!(http.with("Origin", "null").get("/stream").error(), "401 authentication_required");
    assert!(http.get("/login").body.contains("<form"));
    assert_eq!(http.try_login("admin", "wrong").error(), "403 invalid_credentials");
    assert_eq!(http.send("POST", "/login", "{").error(), "403 invalid_request");

    let login = http.try_login("admin", "admin123");
    let cookie = format!("malachi_token={}", login.ok()["token"].as_str().unwrap());
    assert_eq!(login.header("set-cookie"), format!("{cookie}; HttpOnly; Path=/; SameSite=Strict"));
    let browser = http.with("Cookie", &cookie);
    assert_eq!(browser.get("/").header("location"), format!("http://localhost:{}/", api.port));
    assert_eq!(api.with("Cookie", &cookie).get("/api/v1/me").ok()["username"], "admin");
    let mut stream = browser.events("/stream");
    assert!(stream.next().unwrap().data["system"]["uptime_seconds"].is_u64());

    for response in [browser.get("/logout"), browser.get("/")] {
        assert_eq!((response.status, response.header("location")), (302, "/login"));
        assert_eq!(
            response.header("set-cookie"),
            "malachi_token=; HttpOnly; Path=/; SameSite=Strict; Max-Age=0"
        );
    }
    assert_eq!(browser.get("/metrics").error(), "403 invalid_session");
    wait_for("the stream to end", || stream.next().is_none());
}

#[test]
fn security_headers_are_everywhere_and_cors_is_on_two_paths() {
    let origin = "http://localhost:3000";
    let fixture = Fixture::new()
        .with("MALACHI_DASHBOARD_CORS_ENABLED", "true")
        .with("MALACHI_DASHBOARD_CORS_ORIGINS", origin);
    let _broker = fixture.start();
    let http = Http::dashboard(&fixture);
    for (method, path, status, has_cors) in [
        ("GET", "/health", 200, false),
        ("GET", "/logo.svg", 200, false),
        ("GET", "/metrics", 401, true),
        ("GET", "/metrics/", 404, false),
        ("GET", "/users/ann", 404, false),
        ("GET", "/users/%zz/acls", 400, false),
        ("GET", "http://localhost/health", 404, false),
        ("POST", "/users", 403, false),
        ("OPTIONS", "/stream", 204, true),
        ("OPTIONS", "/anything", 204, false),
    ] {
        let response = http.with("Origin", origin).send(method, path, "");
        assert_eq!((response.status, response.header("x-frame-options")), (status, "DENY"), "{path}");
        assert!(response.header("content-security-policy").starts_with("default-src 'self'"), "{path}");
        assert_eq!(response.header("access-control-allow-origin") == origin, has_cors, "{path}");
        assert_eq!(response.header("strict-transport-security"), "");
    }
    let refused = http.with("Origin", "null").send("OPTIONS", "/metrics", "");
    assert_eq!((refused.header("vary"), refused.header("access-control-allow-methods")), ("origin", ""));
}

#[test]
fn disabling_authentication_opens_only_the_read_routes() {
    let (fixture, api) = with_console(Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false"));
    let _broker = fixture.start();
    let http = Http::dashboard(&fixture);
    let admin = api.login("admin", "admin123");
    admin.post("/api/v1/topics", json!({ "topic": "t" })).ok();
    admin.post("/api/v1/topics/t/records", json!({ "records": [{ "value": "v" }] })).ok();
    let ranges = || http.get("/topic?name=t").ok()["ranges"].take();
    let active =
        json!({ "state": "active", "start_offset": 0, "length": null, "byte_size": null, "sealed_at": null });
    assert_eq!(ranges()[0]["segments"][0], active);
    for range in [0, 1] {
        admin.post("/api/v1/topics/t/ranges/split", json!({ "range": range })).ok();
    }
    wait_for("the segment to be sealed", || ranges()[0]["segments"][0]["length"] == 1);
    assert_eq!([0, 1, 3].map(|range| ranges()[range]["parents"].take()), [0, 1, 2]);
    assert_eq!(http.get("/topic").error(), "404 not_found");
    assert_eq!(
        [http.get("/users"), http.get("/policies"), api.get("/api/v1/topics")].map(|r| r.status),
        [401; 3]
    );
}

#[test]
fn metrics_token_reads_only_metrics() {
    let fixture = Fixture::new().with("MALACHI_METRICS_TOKEN", "0123456789abcdef");
    let _broker = fixture.start();
    let bearer = |token| Http::dashboard(&fixture).with("Authorization", &format!("Bearer {token}"));
    let scraper = bearer("0123456789abcdef");
    assert!(scraper.get("/metrics").ok()["topics"].is_array());
    assert!(
        scraper.with("Accept", "application/openmetrics-text").get("/metrics").body.contains("malachi_up 1")
    );
    assert_eq!(scraper.get("/rate_limits").error(), "403 invalid_session");
    assert_eq!(bearer("0123456789abcdeF").get("/metrics").error(), "403 invalid_session");
}

#[test]
fn streams_are_limited_and_end_at_shutdown() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    let admin = Http::dashboard(&fixture).login("admin", "admin123");
    let _streams: Vec<_> = (0..56).map(|_| admin.events("/stream")).collect();
    assert_eq!(admin.get("/stream").error(), "429 too_many_streams");
    let _other = admin.new_user("other", &[], Some("viewer")).events("/stream");
    admin.get("/health").ok();
    assert!(broker.stop().success());
}
