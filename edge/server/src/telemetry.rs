//! Configures structured logging to stderr.
//!
//! Log untrusted text as a string field, after [`truncate`]. String fields are quoted and escaped; `%` fields
//! are not, so a newline in one would forge a log line.

use std::sync::OnceLock;

use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Registry, reload};

use crate::config::LogFormat;
use crate::log_limit::LimitLayer;
use crate::stderr::LogWriter;

/// Maximum length of untrusted text in a log field, before escaping.
pub(crate) const FIELD_BYTES_MAX: usize = 256;

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Installs the global subscriber. Later calls have no effect.
pub(crate) fn init(format: LogFormat) {
    let directives = directives();
    let (layer, handle) = reload::Layer::new(filter(&directives));
    FILTER.get_or_init(|| handle);
    let filtered = tracing_subscriber::registry().with(layer);
    let terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let lines = tracing_subscriber::fmt::layer()
        .log_internal_errors(false)
        .with_writer(|| LogWriter)
        .with_ansi(terminal);
    // A test that embeds the server may have installed one already.
    match format {
        LogFormat::Text => drop(filtered.with(lines).with(LimitLayer).try_init()),
        LogFormat::Json => drop(filtered.with(lines.json().flatten_event(true)).with(LimitLayer).try_init()),
    }
    for directive in directives.split(',').filter(|text| !is_valid(text)) {
        tracing::warn!(detail = format!("RUST_LOG: ignored invalid directive {directive}"), "configuration");
    }
}

/// Replaces the general level of `RUST_LOG`, or returns to it. Its directives for single modules stay.
pub(crate) fn set_level(level: Option<&str>) {
    let mut directives = directives();
    if let Some(level) = level {
        let level = if level == "FATAL" { "ERROR" } else { level };
        // Of two directives for one target, the later wins. A client must not be able to silence the audit log.
        directives = format!("audit=info,{directives},{level}");
    }
    if let Some(handle) = FILTER.get() {
        // It fails only if another subscriber is installed.
        let _ = handle.reload(filter(&directives));
    }
}

/// The general level of `RUST_LOG`, under Kafka's name.
pub(crate) fn initial_level() -> String {
    let directives = directives();
    let general = directives
        .rsplit(',')
        .filter(|text| !text.is_empty())
        .find_map(|text| text.parse::<LevelFilter>().ok());
    general.unwrap_or(LevelFilter::INFO).into_level().map_or("FATAL", |level| level.as_str()).to_owned()
}

fn directives() -> String {
    std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default()
}

fn is_valid(directive: &str) -> bool {
    directive.is_empty() || directive.parse::<Directive>().is_ok()
}

/// `tracing_subscriber` would print invalid directives directly to stderr.
fn filter(directives: &str) -> EnvFilter {
    let valid = Vec::from_iter(directives.split(',').filter(|text| is_valid(text)));
    EnvFilter::builder().with_default_directive(LevelFilter::INFO.into()).parse_lossy(valid.join(","))
}

/// Converts client-supplied bytes to lossy UTF-8 of at most `FIELD_BYTES_MAX` bytes.
pub fn to_bounded_string(bytes: &[u8]) -> String {
    let end = bytes.len().min(FIELD_BYTES_MAX);
    truncate(&types::name::escape(&bytes[..end])).to_owned()
}

/// Truncates `text` to `FIELD_BYTES_MAX` bytes at a character boundary.
pub fn truncate(text: &str) -> &str {
    let max = text.len().min(FIELD_BYTES_MAX);
    let end = (0..=max).rev().find(|end| text.is_char_boundary(*end)).unwrap_or_default();
    &text[..end]
}

/// Runs `action` and returns what it logged.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) fn capture(format: LogFormat, action: impl FnOnce()) -> String {
    use tracing::subscriber::with_default;

    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).with_ansi(false);
    match format {
        LogFormat::Text => with_default(subscriber.finish(), action),
        LogFormat::Json => with_default(subscriber.json().flatten_event(true).finish(), action),
    }
    std::fs::read_to_string(file.path()).unwrap()
}
