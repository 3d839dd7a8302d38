//! `MALACHI_CONSOLE_URL`: where browsers reach the console. No request header can change it.

use oauth2::url::Url;

use super::Values;

/// None of the parts needs escaping in HTML or in a header.
#[derive(Clone, Debug)]
pub struct PublicUrl {
    /// As a browser sends it in `Origin`.
    pub origin: String,
    pub(super) domain: Option<String>,
    /// Empty, or a path without a trailing slash.
    pub prefix: String,
}

impl PublicUrl {
    pub(super) fn configure(values: &mut Values) -> Option<Self> {
        let parsed = Self::parse(values.text("CONSOLE_URL")?);
        parsed.inspect_err(|problem| values.refuse("CONSOLE_URL", problem)).ok()
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte));
        let url = Url::parse(text)
            .ok()
            .filter(|url| is_plain && matches!(url.scheme(), "http" | "https") && !url.path().contains("//"))
            .ok_or("is not an http or https URL with only a host, a port and a plain path")?;
        if matches!(url.path().split('/').nth(1), Some("api" | "assets")) {
            return Err("has a path that starts with /api or /assets, which the console uses itself");
        }
        Ok(Self {
            origin: url.origin().ascii_serialization(),
            domain: url.domain().map(str::to_owned),
            prefix: url.path().trim_end_matches('/').to_owned(),
        })
    }

    /// The URL of `path`, which starts with a slash.
    pub fn of(&self, path: &str) -> String {
        format!("{}{}{path}", self.origin, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_normalised_or_refused() {
        let home = |text: &str| PublicUrl::parse(text).map(|url| url.of("/")).ok();
        assert_eq!(home("HTTPS://LocalHost:443/a/b/").as_deref(), Some("https://localhost/a/b/"));
        assert_eq!(home("http://[::1]:81").as_deref(), Some("http://[::1]:81/"));
        assert_eq!(["/a", "localhost:80"].map(home), [None, None]);
        for rest in ["//a", "/a?b", "/a;b", "/a\"", "@a.test", "/api", "/assets/a"] {
            assert_eq!(home(&format!("https://localhost{rest}")), None, "{rest}");
        }
    }
}
