//! Recognizes environment variables that are not broker settings: those of the CLI, those that Kubernetes
//! injects, and misspellings.

use std::collections::BTreeMap;

use super::list::{self, CLIENT_VARIABLES, PREFIX};
use super::setting::Effect;

/// Jaro-Winkler similarity from which a name counts as a misspelling, such as `PASSWORD` for `PASS`.
const SIMILARITY_MIN: f64 = 0.85;
/// A shorter name with two other letters is often another name, as `KAFKA_HOST` is to `KAFKA_PORT`.
const LONG_NAME_BYTES: usize = 14;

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

/// The primary name of the setting from which the unknown `name` is one slip away.
pub(super) fn one_slip_from(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_uppercase();
    if means_retention_age(&name) {
        return Some("RETENTION_MAX_AGE_MS");
    }
    let close = Vec::from_iter(active_names().filter(|real| is_slip(&name, real)));
    if close.is_empty() {
        return None;
    }
    list::find(nearest(&name, close.into_iter())).map(|setting| setting.name)
}

/// People have many names for this limit, and the nearest real ones are those of other limits.
fn means_retention_age(name: &str) -> bool {
    const OF_AGE: [&str; 9] = ["AGE", "TIME", "PERIOD", "MS", "SECONDS", "MINUTES", "HOURS", "DAYS", "MAX"];
    let is_about_retention = name.starts_with("RETENTION") || name.starts_with("MAX_AGE");
    is_about_retention && name.split('_').all(|word| word == "RETENTION" || OF_AGE.contains(&word))
}

/// The setting that `variable` would name if its prefix were right, as with `malachi_` or `MALACI_`. A digit in it is
/// more likely to number one of several brokers.
pub(super) fn with_misspelt_prefix(variable: &str) -> Option<&'static str> {
    if variable.starts_with(PREFIX) {
        return None;
    }
    let variable = variable.to_ascii_uppercase();
    let is_close = |prefix: &str| {
        !prefix.contains(|c: char| c.is_ascii_digit()) && strsim::damerau_levenshtein(prefix, PREFIX) <= 1
    };
    active_names().find(|name| variable.strip_suffix(name).is_some_and(is_close))
}

fn active_names() -> impl Iterator<Item = &'static str> {
    list::all().filter(|setting| setting.effect != Effect::Ignored).flat_map(|setting| setting.names())
}

/// Whether `name` is `real` with a letter or two mistyped, with its words in another order, or with one word added,
/// left out or replaced. Two words must remain, because other programs have names like `MALACHI_ADDRESS`.
fn is_slip(name: &str, real: &str) -> bool {
    let letters_max = if real.len() < LONG_NAME_BYTES { 1 } else { 2 };
    if strsim::damerau_levenshtein(name, real) <= letters_max {
        return true;
    }
    let mut added = Vec::from_iter(name.split(|c: char| !c.is_ascii_alphanumeric()));
    let mut missing = Vec::new();
    let mut shared = 0;
    for word in real.split('_') {
        match added.iter().position(|other| *other == word) {
            Some(index) => {
                added.remove(index);
                shared += 1;
            }
            None => missing.push(word),
        }
    }
    match (&added[..], &missing[..]) {
        // Such as `ADMIN_PASSWORD` or `TLS_CERT`.
        ([added], [missing]) if added.starts_with(missing) || missing.starts_with(added) => shared >= 1,
        ([] | [_], [] | [_]) => shared >= 2,
        _ => false,
    }
}

/// The primary name of the setting, or the one of `others`, that most resembles `name`.
pub(super) fn suggestion(name: &str, others: &[&'static str]) -> &'static str {
    let name = nearest(name, active_names().chain(others.iter().copied()));
    list::find(name).map_or(name, |setting| setting.name)
}

fn nearest(name: &str, candidates: impl Iterator<Item = &'static str>) -> &'static str {
    let name = name.to_ascii_uppercase();
    // Edit distance finds swapped letters, and shared letter pairs find swapped or missing words.
    let similarity =
        |other| strsim::normalized_damerau_levenshtein(&name, other) + strsim::sorensen_dice(&name, other);
    candidates.max_by(|a, b| similarity(*a).total_cmp(&similarity(*b))).expect("there are candidates")
}
