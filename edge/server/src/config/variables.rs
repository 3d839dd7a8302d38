//! Recognizes environment variables that are not broker settings: those of the CLI, those that Kubernetes
//! injects, and misspellings.

use std::collections::BTreeMap;

use super::list::{self, CLIENT_VARIABLES, PREFIX};
use super::setting::Effect;

/// Jaro-Winkler similarity from which a name counts as a misspelling, such as `PASSWORD` for `PASS`.
const SIMILARITY_MIN: f64 = 0.85;

/// Returns one warning for each variable that nothing reads and that resembles one of the CLI's.
#[must_use]
pub fn misspelt_client_variables() -> Vec<String> {
    let variables = prefixed(super::environment_variables());
    let warning = |name: &String| {
        if name == "NODE" {
            return Some(format!("{PREFIX}NODE has no effect; use {PREFIX}HOST and {PREFIX}PORT"));
        }
        let meant = nearest(name, CLIENT_VARIABLES.iter().copied());
        let is_misspelt = meant != name && strsim::jaro_winkler(name, meant) >= SIMILARITY_MIN;
        is_misspelt
            .then(|| format!("{PREFIX}{} is ignored; did you mean {PREFIX}{meant}?", name.escape_debug()))
    };
    variables.keys().filter(|name| list::find(name).is_none()).filter_map(warning).collect()
}

/// The `MALACHI_` variables by name, without the prefix, except those that Kubernetes injected.
pub(super) fn prefixed(variables: impl Iterator<Item = (String, String)>) -> BTreeMap<String, String> {
    let all: BTreeMap<String, String> = variables.collect();
    let own = all.iter().filter(|(variable, text)| !is_service_link(variable, text, &all));
    own.filter_map(|(variable, text)| Some((variable.strip_prefix(PREFIX)?.to_owned(), text.clone())))
        .collect()
}

/// For a service `malachi`, every pod gets `MALACHI_SERVICE_HOST`, `MALACHI_SERVICE_PORT[_NAME]`,
/// `MALACHI_PORT=tcp://ADDRESS` and `MALACHI_PORT_4040_TCP[_ADDR]`. Other service names work alike.
fn is_service_link(variable: &str, text: &str, all: &BTreeMap<String, String>) -> bool {
    let is_url = text.split_once("://").is_some_and(|(scheme, _)| ["tcp", "udp", "sctp"].contains(&scheme));
    let service = variable.strip_suffix("_PORT").filter(|_| is_url);
    if variable.strip_prefix(PREFIX).and_then(list::find).is_some() {
        // A service `malachi-console` collides with a setting. Without that service, the URL is a mistake.
        return service.is_some_and(|service| all.contains_key(&format!("{service}_SERVICE_HOST")));
    }
    let words: Vec<&str> = variable.split('_').collect();
    service.is_some()
        || words.windows(2).any(|words| matches!(words, ["SERVICE", "HOST" | "PORT"]))
        || words.windows(3).any(|words| matches!(words, ["PORT", _, "TCP" | "UDP" | "SCTP"]))
}

/// The primary name of the setting, or the one of `others`, that most resembles `name`.
pub(super) fn suggestion(name: &str, others: &[&'static str]) -> &'static str {
    let settings = list::all().filter(|setting| setting.effect != Effect::Ignored);
    let name = nearest(name, settings.flat_map(|setting| setting.names()).chain(others.iter().copied()));
    list::find(name).map_or(name, |setting| setting.name)
}

fn nearest(name: &str, candidates: impl Iterator<Item = &'static str>) -> &'static str {
    let name = name.to_ascii_uppercase();
    // Edit distance finds swapped letters, and shared letter pairs find swapped or missing words.
    let similarity =
        |other| strsim::normalized_damerau_levenshtein(&name, other) + strsim::sorensen_dice(&name, other);
    candidates.max_by(|a, b| similarity(*a).total_cmp(&similarity(*b))).expect("there are candidates")
}
