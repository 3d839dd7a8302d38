//! Reads cookies, and decides the path and the `Secure` attribute of new ones.

use axum::http::{HeaderMap, HeaderName, header};
use server::config::http::Http;

use super::auth::{COOKIE, header_bytes};

/// Where the browser that sent a request may send its cookies.
pub(super) struct Scope {
    path: String,
    is_secure: bool,
}

impl Scope {
    /// A browser discards a `Secure` cookie that arrives over plain HTTP, so the attribute needs a sign of
    /// HTTPS. Anybody can send the headers, so they can only add it.
    pub(super) fn new(config: &Http, headers: &HeaderMap, is_console: bool) -> Self {
        let url = config.public_url.as_ref().filter(|_| is_console);
        let is_secure = config.tls.is_some()
            || url.is_some_and(|url| url.origin.starts_with("https"))
            || header_bytes(headers, &header::ORIGIN).starts_with(b"https")
            || header_bytes(headers, &HeaderName::from_static("x-forwarded-proto")).starts_with(b"https");
        // Other applications behind the same proxy must not receive the token.
        Self { path: format!("{}/", url.map_or("", |url| url.prefix.as_str())), is_secure }
    }

    /// The header that stores a session's `token` in the browser, or that deletes it for `None`.
    pub(super) fn session(&self, token: Option<&str>) -> [(HeaderName, String); 1] {
        match token {
            Some(token) => self.set(COOKIE, token, "SameSite=Strict"),
            None => self.set(COOKIE, "", "SameSite=Strict; Max-Age=0"),
        }
    }

    pub(super) fn set(&self, name: &str, value: &str, attributes: &str) -> [(HeaderName, String); 1] {
        let secure = if self.is_secure { "; Secure" } else { "" };
        [(header::SET_COOKIE, format!("{name}={value}; HttpOnly; Path={}; {attributes}{secure}", self.path))]
    }
}

/// The cookies of other applications on the host need not be ASCII.
pub(super) fn read<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).into_iter();
    let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.find_map(|pair| str::from_utf8(pair).ok()?.trim().strip_prefix(name)?.strip_prefix('='))
}
