//! Settings of the audit log.

use super::{Environment, LogFormat, Values, cluster, tls};
use crate::audit::Settings;

const DEFAULT_FILE: &str = "/var/log/malachi/audit.log";

pub(super) fn audit(
    values: &mut Values,
    environment: Environment,
    format: LogFormat,
    node: &str,
) -> Settings {
    let output = values.text("AUDIT_LOG_OUTPUT");
    let to_stream = matches!(output, Some("both" | "stdout"));
    let to_file = matches!(output, Some("both" | "file"));
    let file = tls::path(values, "AUDIT_LOG_FILE");
    if file.is_some() && !to_file {
        values.warn("AUDIT_LOG_FILE", "has no effect unless MALACHI_AUDIT_LOG_OUTPUT is `both` or `file`");
    }
    // A development broker must run without access to system directories.
    let has_default = environment == Environment::Production || values.is_set("AUDIT_LOG_OUTPUT");
    Settings {
        stream: to_stream.then_some(format),
        file: file.or(has_default.then(|| DEFAULT_FILE.into())).filter(|_| to_file),
        file_bytes_max: values.number("AUDIT_LOG_MAX_SIZE_MB").saturating_mul(1024 * 1024),
        hostname: cluster::host_name(),
        node: node.to_owned(),
    }
}
