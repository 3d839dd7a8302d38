//! Recognizes Kafka's settings where ours are expected, so that the refusal can name our equivalent.

use kafka::properties;

use super::from_kafka::names::{Spelling, equivalent};

/// Follows the refusals of Kafka's settings.
pub(super) const TRANSLATE: &str = "`malachi config from-kafka FILE` translates a whole server.properties";
/// The edits within which a name is rather a misspelling of one of ours.
const TYPO_EDITS_MAX: usize = 2;

/// For `LOG_DIRS`, `kafka_log_dirs` and the like. `nearest` is the one of our names that it most resembles.
pub(super) fn of_words(name: &str, nearest: &str, spelling: Spelling) -> Option<String> {
    let name = name.to_ascii_lowercase();
    let is_typo = strsim::damerau_levenshtein(&name, &nearest.to_ascii_lowercase()) <= TYPO_EDITS_MAX;
    // `port` is more likely to mean the native one.
    if is_typo && !name.contains('.') || name == "port" {
        return None;
    }
    let name = name.replace('_', ".");
    let bare = name.strip_prefix("kafka.cfg.").or(name.strip_prefix("kafka."));
    equivalent(&name, spelling).or_else(|| equivalent(bare?, spelling))
}

/// The warning for a variable of Kafka's container images, such as `KAFKA_LOG_DIRS`.
pub(super) fn of_image_variable(variable: &str) -> Option<String> {
    // Kubernetes sets `KAFKA_PORT` if there is a service named `kafka`, and `malachi import` reads the password.
    let name = variable.strip_prefix("KAFKA_").filter(|name| !["PORT", "SASL_PASSWORD"].contains(name))?;
    let advice = of_words(name.trim_start_matches("CFG_"), "", Spelling::Variable)?;
    Some(format!("{} has no effect: it {advice}", variable.escape_debug()))
}

/// One problem for each of Kafka's settings under a key of the file. TOML makes tables of a name with dots.
pub(super) fn of_key(key: &str, value: &toml::Value, nearest: &str) -> Vec<String> {
    let toml::Value::Table(table) = value else {
        let advice = of_words(key, nearest, Spelling::Key);
        return Vec::from_iter(advice.map(|advice| format!("{} {advice}", key.escape_debug())));
    };
    let mut problems = Vec::new();
    for (word, value) in table {
        problems.extend(of_key(&format!("{key}.{word}"), value, nearest));
    }
    problems
}

/// One problem for each of Kafka's settings in a file that is not TOML.
pub(super) fn of_properties(text: &str) -> Vec<String> {
    let mut problems = Vec::new();
    // A string of several lines, such as `kafka_broker_config`, may rightly have Kafka's names.
    if text.contains("\"\"\"") || text.contains("'''") {
        return problems;
    }
    for property in properties::parse(text).unwrap_or_default() {
        if let Some(advice) = equivalent(&property.name, Spelling::Key).filter(|_| property.name != "port") {
            problems.push(format!("line {}: {} {advice}", property.line, property.name));
        }
    }
    problems
}
