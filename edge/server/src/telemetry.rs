//! Configures structured logging to stderr.
//!
//! Log untrusted text as a string field, after [`truncate`]. String fields are quoted and escaped; `%` fields
//! are not, so a newline in one would forge a log line.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::prelude::*;

use crate::config::LogFormat;
use crate::log_limit::LimitLayer;
use crate::stderr::LogWriter;

/// Maximum length of untrusted text in a log field, before escaping.
pub(crate) const FIELD_BYTES_MAX: usize = 256;

/// Installs the global subscriber. Later calls have no effect.
pub(crate) fn init(format: LogFormat) {
    // `tracing_subscriber` would print invalid directives and its own errors directly to stderr.
    let directives = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default();
    let (valid, invalid): (Vec<&str>, Vec<&str>) =
        directives.split(',').partition(|text| text.is_empty() || text.parse::<Directive>().is_ok());
    let filter =
        EnvFilter::builder().with_default_directive(LevelFilter::INFO.into()).parse_lossy(valid.join(","));
    let terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let subscriber = tracing_subscriber::fmt()
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(|| LogWriter)
        .with_ansi(terminal);
    // A test that embeds the server may have installed one already.
    match format {
        LogFormat::Text => drop(subscriber.finish().with(LimitLayer).try_init()),
        LogFormat::Json => drop(subscriber.json().flatten_event(true).finish().with(LimitLayer).try_init()),
    }
    for directive in invalid {
        tracing::warn!(detail = format!("RUST_LOG: ignored invalid directive {directive}"), "configuration");
    }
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
