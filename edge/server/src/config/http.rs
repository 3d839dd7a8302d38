//! Settings of the two HTTP ports.

use std::path::PathBuf;
use std::sync::Arc;

use axum::http::HeaderValue;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::cluster::Cluster;
use super::public_url::PublicUrl;
use super::{Environment, Values, assemble, tls};
use crate::identity::Rate;

const DASHBOARD_CSP: &str = "default-src 'self'; script-src 'self' 'unsafe-inline'; \
    style-src 'self' 'unsafe-inline'; img-src 'self' data:; connect-src 'self'";
const METRICS_TOKEN_BYTES_MIN: usize = 16;

#[derive(Clone, Debug)]
pub struct Http {
    /// Whether the dashboard's read routes need a login.
    pub requires_login: bool,
    pub metrics_token: Option<MetricsToken>,
    pub head_limits: HeadLimits,
    /// `None` disables the console and `/api/v1`.
    pub console_port: Option<u16>,
    /// Replaces the embedded console.
    pub console_dir: Option<PathBuf>,
    /// `None` serves plain HTTP.
    pub tls: Option<crate::tls::Settings>,
    /// Whether the operator has declared a proxy that ends TLS.
    pub(crate) has_tls_proxy: bool,
    pub public_url: Option<PublicUrl>,
    /// The `Strict-Transport-Security` header, if it is sent.
    pub hsts: Option<HeaderValue>,
    pub dashboard_csp: HeaderValue,
    /// The names that `Host` may have, besides `localhost` and IP addresses. `None` allows any.
    pub allowed_hosts: Option<Arc<[String]>>,
    /// `None` disables CORS.
    pub cors_origins: Option<Vec<String>>,
    /// The configured limit per action, for display.
    pub rates: [(&'static str, Rate); 4],
    pub rates_enabled: bool,
    /// `None` disables the decoding of records.
    pub schema_registry: Option<schema::Registry>,
}

/// Limits on the request line and headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadLimits {
    pub headers_max: usize,
    /// At least 8192, the smallest buffer that hyper accepts.
    pub bytes_max: usize,
}

impl Http {
    /// The console's path prefix, which is empty or starts with a slash.
    pub fn prefix(&self) -> &str {
        self.public_url.as_ref().map_or("", |url| url.prefix.as_str())
    }

    /// The console's URL on `host`, unless the console is disabled.
    pub fn console_url(&self, host: &str) -> Option<String> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        self.console_port.map(|port| format!("{scheme}://{host}:{port}/"))
    }
}

/// The digest of the scrape token, so that neither a comparison nor debug output reveals the token.
#[derive(Clone, Debug)]
pub struct MetricsToken([u8; 32]);

impl MetricsToken {
    pub fn matches(&self, token: &[u8]) -> bool {
        self.0.ct_eq(&Sha256::digest(token)).into()
    }
}

pub(super) fn http(
    values: &mut Values,
    environment: Environment,
    client_tls: Option<&crate::tls::Settings>,
    cluster: &Cluster,
) -> Http {
    let requires_login = values.flag("DASHBOARD_AUTH_ENABLED");
    if !requires_login && environment == Environment::Production {
        let warning = "MALACHI_DASHBOARD_AUTH_ENABLED: /metrics is served without authentication, as are \
                       /stream, /topic and /rate_limits";
        values.warnings.push(warning.to_owned());
    }
    if tls::path(values, "CONSOLE_DIR").is_some_and(|dir| !dir.join("index.html").is_file()) {
        values.warn("CONSOLE_DIR", "has no index.html");
    }
    let tls = tls::http_tls(values, environment, client_tls);
    // With TLS on the client port only, a proxy may terminate TLS. Browsers ignore HSTS on plain HTTP.
    let is_https = client_tls.is_some() || tls.is_some();
    let public_url = PublicUrl::configure(values);
    let rate = |action| assemble::configured_rate(values, action);
    Http {
        rates: [
            ("auth", assemble::login_rate(values, environment).unwrap_or(rate("AUTH"))),
            ("dashboard_auth", rate("DASHBOARD_AUTH")),
            ("publish", rate("PUBLISH")),
            ("subscribe", rate("SUBSCRIBE")),
        ],
        rates_enabled: values.flag("RATE_LIMIT_ENABLED"),
        requires_login,
        metrics_token: metrics_token(values),
        head_limits: HeadLimits {
            headers_max: values.count("DASHBOARD_MAX_HEADER_COUNT"),
            bytes_max: values.count("DASHBOARD_MAX_HEADER_BYTES"),
        },
        console_port: console_port(values),
        console_dir: tls::path(values, "CONSOLE_DIR"),
        tls,
        has_tls_proxy: values.flag("HTTP_TLS_PROXY"),
        hsts: (is_https && values.flag("HSTS_ENABLED")).then(|| hsts(values)),
        dashboard_csp: dashboard_csp(values),
        allowed_hosts: allowed_hosts(values, environment, cluster, public_url.as_ref()),
        public_url,
        schema_registry: super::schema_registry::registry(values),
        cors_origins: values.flag("DASHBOARD_CORS_ENABLED").then_some(cors_origins(values)),
    }
}

fn allowed_hosts(
    values: &mut Values,
    environment: Environment,
    cluster: &Cluster,
    public_url: Option<&PublicUrl>,
) -> Option<Arc<[String]>> {
    let mut names = values.list("HTTP_ALLOWED_HOSTS").to_vec();
    if names == ["*"] || (names.is_empty() && environment == Environment::Production) {
        return None;
    }
    if !names.concat().bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        values.refuse("HTTP_ALLOWED_HOSTS", "is not * or a list of host names without schemes and ports");
    }
    let advertised =
        [&cluster.client, &cluster.peer].into_iter().filter_map(|address| address.rsplit_once(':'));
    names.extend(advertised.map(|(host, _)| host.to_owned()));
    names.extend(public_url.and_then(|url| url.domain.clone()));
    Some(names.into())
}

/// Returns the origins as browsers send them: in lower case and without a trailing slash.
fn cors_origins(values: &mut Values) -> Vec<String> {
    let items = values.list("DASHBOARD_CORS_ORIGINS").iter();
    let origins: Vec<String> = items.map(|item| item.trim_end_matches('/').to_ascii_lowercase()).collect();
    let is_origin =
        |text: &str| text.split_once("://").is_some_and(|(_, host)| !host.contains(['/', '*', ' ', ';']));
    if !origins.iter().all(|origin| origin == "*" || is_origin(origin)) {
        values
            .refuse("DASHBOARD_CORS_ORIGINS", "is not * or a list of origins, each as scheme://host[:port]");
    }
    origins
}

fn console_port(values: &mut Values) -> Option<u16> {
    let port = values.flag("CONSOLE_ENABLED").then(|| values.number("CONSOLE_PORT"))?;
    let others = ["TCP_PORT", "DASHBOARD_PORT", "PEER_PORT"];
    let Some(other) = others.into_iter().find(|name| values.number(name) == port) else {
        return u16::try_from(port).ok();
    };
    if values.is_set("CONSOLE_PORT") {
        values.refuse("CONSOLE_PORT", &format!("conflicts with MALACHI_{other}"));
    } else {
        // A configuration from before the console must keep working.
        values
            .warnings
            .push(format!("MALACHI_CONSOLE_PORT: the console is off, because MALACHI_{other} is {port}"));
    }
    None
}

fn metrics_token(values: &mut Values) -> Option<MetricsToken> {
    let token = values.text("METRICS_TOKEN").map(str::trim).filter(|token| !token.is_empty())?;
    if token.len() < METRICS_TOKEN_BYTES_MIN {
        values.refuse("METRICS_TOKEN", &format!("must have at least {METRICS_TOKEN_BYTES_MIN} characters"));
        return None;
    }
    Some(MetricsToken(Sha256::digest(token).into()))
}

fn hsts(values: &Values) -> HeaderValue {
    let subdomains = if values.flag("HSTS_INCLUDE_SUBDOMAINS") { "; includeSubDomains" } else { "" };
    format!("max-age={}{subdomains}", values.number("HSTS_MAX_AGE")).parse().expect("the text is ASCII")
}

fn dashboard_csp(values: &mut Values) -> HeaderValue {
    let text = values.text("DASHBOARD_CSP").filter(|text| !text.is_empty()).unwrap_or(DASHBOARD_CSP);
    text.parse().unwrap_or_else(|_| {
        values.refuse("DASHBOARD_CSP", "must not contain line breaks or control characters");
        HeaderValue::from_static(DASHBOARD_CSP)
    })
}
