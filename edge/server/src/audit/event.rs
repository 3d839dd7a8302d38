//! One audit event: how it is built, counted and encoded.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value, json};

use super::Kind;
use super::output::{self, Priority, Settings};
use crate::config::LogFormat;
use crate::telemetry::truncate;

static COUNTS: [AtomicU64; Kind::ALL.len()] = [const { AtomicU64::new(0) }; Kind::ALL.len()];

/// The number of events of `kind` since the process started, whether or not an output took them.
pub(crate) fn count(kind: Kind) -> u64 {
    COUNTS[kind as usize].load(Ordering::Relaxed)
}

/// An audit event. Every string is truncated to 256 bytes, so callers may pass client input.
#[derive(Clone, Debug)]
#[must_use = "call `emit`"]
pub struct Event<'a> {
    kind: Kind,
    action: &'a str,
    user: &'a str,
    client: Option<IpAddr>,
    reason: Option<&'a str>,
    metadata: Map<String, Value>,
}

impl<'a> Event<'a> {
    /// A successful `action` by the user `system`, from an unknown address.
    pub fn new(kind: Kind, action: &'a str) -> Self {
        let action = truncate(action);
        let metadata = Map::new();
        Self { kind, action, user: "system", client: None, reason: None, metadata }
    }

    /// Sets the acting user, unless `user` is empty.
    pub fn user(self, user: &'a str) -> Self {
        if user.is_empty() { self } else { Self { user: truncate(user), ..self } }
    }

    pub fn client(self, client: impl Into<Option<IpAddr>>) -> Self {
        Self { client: client.into(), ..self }
    }

    /// Marks the action as failed if there is a `reason`.
    pub fn failure(self, reason: Option<&'a str>) -> Self {
        Self { reason: reason.map(truncate), ..self }
    }

    /// Adds a metadata field, unless `value` is `None`. `target` names the affected user, topic or node.
    pub fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        match value.into() {
            Value::Null => None,
            Value::String(text) => self.metadata.insert(key.to_owned(), truncate(&text).into()),
            value => self.metadata.insert(key.to_owned(), value),
        };
        self
    }

    /// Counts the event and hands it to the outputs. Never waits for I/O and never fails.
    pub fn emit(self) {
        COUNTS[self.kind as usize].fetch_add(1, Ordering::Relaxed);
        // Unit tests start no outputs.
        let Some(settings) = output::settings() else { return self.log(LogFormat::Json, "") };
        let json = self.to_json(settings);
        if let Some(format) = settings.stream
            && crate::log_limit::allow_audit(self.kind.as_str(), self.result() != "success")
        {
            self.log(format, &json);
        }
        output::append(&json, self.priority());
    }

    /// Writes the event to the log stream.
    fn log(&self, format: LogFormat, json: &str) {
        if format == LogFormat::Text {
            return tracing::info!(target: "audit", "[AUDIT] {json}");
        }
        let details = self.metadata.iter().filter(|(key, _)| *key != "target");
        let details = details.map(|(key, value)| match value {
            Value::String(text) => format!("{key}={text}"),
            value => format!("{key}={value}"),
        });
        let object = self.metadata.get("target").and_then(Value::as_str).unwrap_or_default();
        tracing::info!(
            target: "audit",
            event_type = self.kind.as_str(),
            actor = self.user,
            client = self.address(),
            action = self.action,
            result = self.result(),
            reason = self.reason.unwrap_or_default(),
            object,
            detail = details.collect::<Vec<_>>().join(" "),
            "audit"
        );
    }

    fn to_json(&self, settings: &Settings) -> String {
        let mut id = [0; 16];
        // An event with a zero id is better than none.
        let _ = getrandom::fill(&mut id);
        let mut metadata = self.metadata.clone();
        metadata.extend(self.reason.map(|reason| ("reason".to_owned(), reason.into())));
        let now = SystemTime::now().max(SystemTime::UNIX_EPOCH);
        let json = json!({
            "timestamp": humantime::format_rfc3339_millis(now).to_string(),
            "event_id": URL_SAFE_NO_PAD.encode(id),
            "event_type": self.kind.as_str(),
            "actor": { "username": self.user, "ip": self.address() },
            "action": self.action,
            "result": self.result(),
            "metadata": metadata,
            "hostname": settings.hostname,
            "node": settings.node,
        });
        escape_non_ascii(&json.to_string())
    }

    fn address(&self) -> String {
        self.client.map_or_else(|| "unknown".to_owned(), |client| client.to_string())
    }

    fn result(&self) -> &'static str {
        match (self.kind, self.reason) {
            (Kind::AuthLockout, _) => "automatic",
            (Kind::SessionExpired, _) => "expired",
            (Kind::DashboardAuthFailure, Some("rate_limit_exceeded")) => "rate_limited",
            (Kind::SessionHijackAttempt | Kind::ConfigValidationFailed, _) | (_, Some(_)) => "failure",
            (_, None) => "success",
        }
    }

    fn priority(&self) -> Priority {
        match self.reason {
            Some("rate_limit_exceeded" | "account_locked" | "overloaded") => Priority::Throttled,
            Some("permission_denied" | "insufficient_permissions") => Priority::Denial,
            Some(_) => Priority::Failure,
            None => match self.kind {
                Kind::AuthSuccess
                | Kind::SessionCreated
                | Kind::SessionExpired
                | Kind::SessionRevoked
                | Kind::SessionHijackAttempt
                | Kind::DashboardLoginSuccess
                | Kind::DashboardAccess => Priority::Access,
                _ => Priority::Normal,
            },
        }
    }
}

/// JSON allows raw C1 controls and direction overrides, which a terminal that shows the log would obey.
fn escape_non_ascii(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x7f) => out.push(byte.into()),
            _ => out.push_str(&format!("\\u{unit:04x}")),
        }
    }
    out
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn no_denial_uses_the_budget_of_failed_logins() {
        let priority = |kind, reason| Event::new(kind, "action").failure(Some(reason)).priority();
        assert_eq!(priority(Kind::AuthFailure, "invalid_credentials"), Priority::Failure);
        assert_eq!(priority(Kind::AccessDenied, "permission_denied"), Priority::Denial);
        assert_eq!(priority(Kind::TopicCreated, "permission_denied"), Priority::Denial);
        assert_eq!(priority(Kind::DashboardAuthFailure, "insufficient_permissions"), Priority::Denial);
    }

    #[test]
    fn hostile_text_becomes_one_bounded_line_of_printable_ascii() {
        let hostname = "h".to_owned();
        let node = "n".to_owned();
        let settings = Settings { stream: None, file: None, file_bytes_max: 1, hostname, node };
        let user = "a\"\n\x1b\x7f\u{9b}\u{202e}\u{1f600}";
        let event = Event::new(Kind::AuthFailure, "authenticate").user(user).failure(Some("no"));
        let line = event.with("target", "x".repeat(999)).with("absent", None::<u64>).to_json(&settings);
        assert!(line.bytes().all(|byte| byte.is_ascii_graphic()), "{line}");
        let json: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(json["actor"], json!({ "username": user, "ip": "unknown" }));
        assert_eq!(json["metadata"], json!({ "reason": "no", "target": "x".repeat(256) }));
        assert_eq!(json["result"], "failure");
    }
}
