//! Settings for metrics and traces.

use hyper::Uri;

use super::Values;
use crate::{metrics, traces};

pub(super) fn metrics(values: &Values) -> metrics::Settings {
    metrics::Settings {
        topics_max: values.count("METRICS_MAX_TOPICS"),
        groups_max: values.count("RETENTION_METRICS_MAX_GROUPS"),
        tls_required: values.flag("REQUIRE_TLS"),
    }
}

/// Returns `None` if tracing is off.
pub(super) fn traces(values: &mut Values) -> Option<traces::Settings> {
    let url = traces_url(values.text("TRACES_ENDPOINT").filter(|text| !text.is_empty())?);
    if url.is_none() {
        let problem = "must be the http:// URL of an OTLP collector, such as http://localhost:4318";
        values.refuse("TRACES_ENDPOINT", problem);
    }
    Some(traces::Settings { url: url?, sample_one_in: values.number("TRACES_SAMPLE_ONE_IN") })
}

fn traces_url(endpoint: &str) -> Option<String> {
    let uri = endpoint.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("http"))?;
    let authority = uri.authority()?.as_str();
    // `Uri` accepts a port that is not a number, and credentials that the exporter would not send.
    let is_valid = !authority.contains('@') && (uri.port().is_some() || uri.host() == Some(authority));
    let has_path = uri.path() != "/" || uri.query().is_some();
    is_valid.then(|| if has_path { uri.to_string() } else { format!("{uri}v1/traces") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traces_endpoint_gets_the_standard_path_unless_it_has_one() {
        for (endpoint, url) in [
            ("http://localhost:4318", Some("http://localhost:4318/v1/traces")),
            ("http://localhost/otlp", Some("http://localhost/otlp")),
            ("http://localhost:port", None),
            ("https://localhost", None),
            ("localhost:4318", None),
        ] {
            assert_eq!(traces_url(endpoint).as_deref(), url, "{endpoint}");
        }
    }
}
