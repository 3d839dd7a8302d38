//! The console's single sign-on, with a real OpenID Connect provider.

use serde_json::{Value, json};

use super::provider::Provider;
use crate::http::client::{Http, Response, with_console};
use crate::process::{Broker, Fixture, wait_for};

const ORIGIN: &str = "https://localhost";

struct Setup {
    broker: Broker,
    provider: Provider,
    api: Http,
    _fixture: Fixture,
}

impl Setup {
    fn start(identity_claim: &str, failures_max: &str) -> Self {
        let (provider, mut fixture) = Provider::start();
        fixture.env.retain(|(name, _)| name != "MALACHI_OIDC_AUTH" && name != "MALACHI_OIDC_AUDIENCE");
        let fixture = fixture
            .with("MALACHI_CONSOLE_URL", &format!("{ORIGIN}/malachi"))
            .with("MALACHI_REPEATED_LOG_LINES", "100")
            .with("MALACHI_DASHBOARD_AUTH_RATE_LIMIT", failures_max)
            .with("MALACHI_OIDC_CLIENT_ID", "console")
            .with("MALACHI_OIDC_CLIENT_SECRET", "secret")
            .with("MALACHI_OIDC_IDENTITY_CLAIM", identity_claim)
            .with("MALACHI_OIDC_ROLE_CLAIM", "realm.roles")
            .with("MALACHI_OIDC_ROLES", "dev=viewer,sre=admin")
            .with("MALACHI_OIDC_LOCAL_USERS", "linked");
        let (fixture, api) = with_console(fixture);
        let mut broker = fixture.start();
        broker.allow_log("the OIDC provider");
        broker.wait_for_output("loaded the OIDC provider's keys");
        Self { broker, provider, api, _fixture: fixture }
    }

    /// Returns a browser that has been to the provider, and the path that it was sent back to.
    fn authorize(&mut self, page: &str) -> (Http, String) {
        let response = self.api.get(&format!("/malachi/api/v1/sso/login?page={page}"));
        let callback = self.provider.ask(&format!("browse {}", response.header("location")));
        (self.browser(&response).unwrap(), callback.strip_prefix(ORIGIN).unwrap().to_owned())
    }

    /// A browser with the cookie that `response` sets, or the cause of the failure.
    fn browser(&self, response: &Response) -> Result<Http, String> {
        assert_eq!(response.status, 303, "{response:?}");
        let cookie = response.header("set-cookie").split(';').next().unwrap();
        let Some((_, cause)) = response.header("location").split_once("#sso_error=") else {
            return Ok(self.api.with("Cookie", cookie));
        };
        assert!(!cookie.contains("malachi_token"));
        Err(cause.to_owned())
    }

    /// The user and role of the new session, or the cause of the failure.
    fn finish(&self, browser: &Http, callback: &str) -> String {
        let me = self.browser(&browser.get(callback)).map(|it| it.get("/malachi/api/v1/me").ok());
        me.map_or_else(
            |cause| cause,
            |me| ["username", "role"].map(|key| me[key].as_str().unwrap()).join(" "),
        )
    }

    fn log_in(&mut self, person: &Value) -> String {
        self.provider.ask(&format!("person {person}"));
        let (browser, callback) = self.authorize("/");
        self.finish(&browser, &callback)
    }
}

#[test]
#[ignore = "needs node"]
fn claims_decide_the_role_and_local_users_stay_closed() {
    let mut setup = Setup::start("sub", "3");
    setup.api.login("admin", "admin123").new_user("linked", &[], Some("operator"));
    let person = |sub: &str, roles: Value| json!({ "sub": sub, "realm": { "roles": roles } });
    for (person, expected) in [
        (person("auth0|123", json!(["dev", "sre", "x"])), "auth0|123 admin"),
        (person("auth0|123", json!("dev")), "auth0|123 viewer"),
        (person("auth0|123", json!(["admin"])), "no_role"),
        (person("admin", json!("sre")), "name_taken"),
        (person("linked", json!("sre")), "linked operator"),
        (person("..", json!("sre")), "invalid_username"),
        (Value::Null, "provider_refused"),
    ] {
        assert_eq!(setup.log_in(&person), expected);
    }
    let log = setup.broker.wait_for_output("access_denied");
    for event in ["user_created", "role_changed", "dashboard_login_success", "no_role"] {
        assert!(log.lines().any(|line| line.contains(event) && line.contains("auth0|123")), "{event}\n{log}");
    }

    setup.provider.ask("keys ec");
    wait_for("the new key", || setup.log_in(&person("ann", json!("dev"))) == "ann viewer");
    let (browser, callback) = setup.authorize("/");
    setup.provider.ask("fail");
    assert_eq!(setup.finish(&browser, &callback), "provider_unavailable");

    setup.provider.ask("keys ec");
    let bad_code = callback.replace("code=", "code=x");
    wait_for("the limit", || setup.finish(&browser, &bad_code) == "rate_limit_exceeded");
    setup.api.login("admin", "admin123");
}

#[test]
#[ignore = "needs node"]
fn a_login_is_bound_to_its_browser_client_and_subject() {
    let mut setup = Setup::start("email", "100");
    let ann = json!({ "sub": "1", "email": "ann@a.test", "realm": { "roles": ["dev"] } });
    for (faults, expected) in [
        (json!({ "exp": 99_999_999_999.5 }), "ann@a.test viewer"),
        (json!({ "expires_in": "3599" }), "ann@a.test viewer"),
        (json!({ "exp": 1 }), "token_expired"),
        (json!({ "unsigned": true }), "invalid_signature"),
        (json!({ "nonce": "other" }), "invalid_nonce"),
        (json!({ "iss": "other" }), "invalid_issuer"),
        (json!({ "aud": "other" }), "invalid_audience"),
        (json!({ "aud": ["console", "other"] }), "invalid_audience"),
        (json!({ "azp": "other" }), "invalid_audience"),
        (json!({ "email_verified": false }), "email_not_verified"),
        (json!({ "sub": "2" }), "name_taken"),
        (Value::Null, "ann@a.test viewer"),
    ] {
        setup.provider.ask(&format!("faults {faults}"));
        assert_eq!(setup.log_in(&ann), expected, "{faults}");
    }

    let (browser, callback) = setup.authorize("/");
    let (thief, own_callback) = setup.authorize("/");
    assert_eq!(setup.finish(&thief, &callback), "invalid_state");
    let with_state = |state: &str| format!("{}&state={state}", callback.split_once("&state=").unwrap().0);
    let state_of_no_cookie = "-WjPnMI4Tl-zMeLTOg5ybPM5ns16N-bCFjunOfgS-_I";
    assert_eq!(setup.finish(&setup.api, &with_state(state_of_no_cookie)), "invalid_state");
    assert_eq!(
        setup.finish(&thief, &with_state(own_callback.split_once("&state=").unwrap().1)),
        "code_refused"
    );
    assert_eq!(setup.finish(&browser, &callback), "ann@a.test viewer");
    assert_eq!(setup.finish(&browser, &callback), "code_refused");

    for (page, expected) in [("/topics%3Fq=a%0D%0Ab", "topics?q=ab"), ("/../other", ""), ("@x.test", "")] {
        let (browser, callback) = setup.authorize(page);
        assert_eq!(browser.get(&callback).header("location"), format!("{ORIGIN}/malachi/{expected}"));
    }
}
