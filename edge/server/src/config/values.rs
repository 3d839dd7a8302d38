//! The parsed value and origin of every setting.
//!
//! Parse errors are detected here, and other modules add cross-setting errors through `Values::refuse`. All
//! problems are collected so that the operator can fix them in one pass.

use std::time::Duration;

use ipnet::IpNet;

use super::ConfigError;
use super::list::{self, PREFIX};
use super::setting::{self, Effect, Setting, Value};
use super::sources::{Input, Origin, Sources};

/// Shown in place of a secret.
pub(super) const MASK: &str = "***";

/// One setting with its effective value.
#[derive(Clone, Debug)]
pub(crate) struct Resolved {
    pub(crate) setting: &'static Setting,
    pub(crate) value: Value,
    input: Option<Input>,
    /// Whether `input` was refused, which makes `value` a placeholder.
    is_invalid: bool,
}

/// All settings, in the order of the list.
#[derive(Debug)]
pub(crate) struct Values {
    resolved: Vec<Resolved>,
    /// Path of the configuration file, for error messages.
    file: String,
    pub(crate) problems: Vec<ConfigError>,
    pub(crate) warnings: Vec<String>,
    /// Those of `MALACHI_KAFKA_BROKER_CONFIG` that have no variable of their own.
    pub(super) broker_config: types::settings::Settings,
}

impl Values {
    /// Parses every setting. An invalid value is recorded as a problem and replaced by the default.
    pub(super) fn resolve(sources: &Sources) -> Self {
        let mut values = Self {
            resolved: Vec::new(),
            file: sources.path.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
            problems: [&sources.misnamed[..], &sources.problems].concat(),
            warnings: sources.warnings.clone(),
            broker_config: types::settings::Settings::default(),
        };
        for setting in list::all() {
            values.resolve_one(setting, sources);
        }
        super::broker_config::expand(&mut values);
        values
    }

    /// Also checks overridden inputs, which would take effect as soon as the override is removed.
    fn resolve_one(&mut self, setting: &'static Setting, sources: &Sources) {
        let parsed: Vec<_> =
            sources.inputs(setting).map(|input| (input, setting.parse(&input.text))).collect();
        for (input, result) in &parsed {
            if let Err(problem) = result {
                self.problems.push(self.describe(setting, Some(input), problem));
            }
        }
        for pair in parsed.windows(2) {
            if let [(input, Ok(value)), (other, Ok(other_value))] = pair
                && input.origin == other.origin
                && value != other_value
            {
                let problem =
                    format!("conflicts with {PREFIX}{}, another name for the same setting", other.name);
                self.problems.push(self.describe(setting, Some(input), &problem));
            }
        }
        let (input, result) = parsed.into_iter().next().unzip();
        let is_invalid = matches!(result, Some(Err(_)));
        let value = result.and_then(Result::ok).unwrap_or_else(|| setting.default_value());
        self.resolved.push(Resolved { setting, value, input: input.cloned(), is_invalid });
    }

    /// Sets `name` to `text`, which is a part of the setting `from`.
    pub(super) fn set_from(&mut self, from: &str, name: &str, text: &str) -> Result<(), String> {
        let input = self.get(from).input.clone();
        let resolved = self.resolved.iter_mut().find(|resolved| resolved.setting.name == name);
        let resolved = resolved.expect("the setting is in the list");
        // Kafka's -1 arrives as an empty text, which counts as unset in a variable too.
        let value =
            if text.is_empty() { resolved.setting.default_value() } else { resolved.setting.parse(text)? };
        if resolved.input.is_some() && resolved.value != value {
            return Err(format!("conflicts with {PREFIX}{name}"));
        }
        resolved.value = value;
        resolved.input = input;
        Ok(())
    }

    /// Supplies a default that depends on the build or on another setting.
    pub(super) fn default_to(&mut self, name: &str, value: Value) {
        let is_unset =
            |resolved: &&mut Resolved| resolved.setting.name == name && resolved.value == Value::Unset;
        if let Some(resolved) = self.resolved.iter_mut().find(is_unset) {
            resolved.value = value;
        }
    }

    /// Records an error for a setting, unless its value failed to parse. `problem` is printed after the value.
    pub(crate) fn refuse(&mut self, name: &str, problem: &str) {
        let error = self.message(name, problem);
        if !self.get(name).is_invalid && !self.problems.contains(&error) {
            self.problems.push(error);
        }
    }

    /// Keeps the value of a refused setting out of all output.
    pub(super) fn hide(&mut self, name: &str) {
        let resolved = self.resolved.iter_mut().find(|resolved| resolved.setting.name == name);
        let resolved = resolved.expect("the setting is in the list");
        resolved.value = Value::Text(MASK.to_owned());
        if let Some(input) = &mut resolved.input {
            MASK.clone_into(&mut input.text);
        }
    }

    /// Records a warning for a setting. `problem` is printed after the value.
    pub(crate) fn warn(&mut self, name: &str, problem: &str) {
        self.warnings.push(self.message(name, problem).to_string());
    }

    /// The setting's name as the operator wrote it, its value (masked if secret), its origin and `problem`.
    pub(super) fn message(&self, name: &str, problem: &str) -> ConfigError {
        let resolved = self.get(name);
        self.describe(resolved.setting, resolved.input.as_ref(), problem)
    }

    fn describe(&self, setting: &Setting, input: Option<&Input>, problem: &str) -> ConfigError {
        let Some(Input { name, text, origin }) = input else {
            return ConfigError::new(&setting.variable(), problem);
        };
        let shown = if is_secret(setting, text) { MASK.to_owned() } else { format!("{text:?}") };
        let origin = if *origin == Origin::File { self.file.as_str() } else { "the environment" };
        ConfigError::new(&format!("{PREFIX}{name}"), format!("{shown} from {origin} {problem}"))
    }

    /// The settings to display: all but the legacy names that are not in use.
    pub(super) fn visible(&self) -> impl Iterator<Item = &Resolved> {
        self.resolved
            .iter()
            .filter(|resolved| resolved.setting.effect != Effect::Ignored || resolved.input.is_some())
    }

    /// Looks up a setting. Panics if `name` is not in the list.
    pub(crate) fn get(&self, name: &str) -> &Resolved {
        let found = self.resolved.iter().find(|resolved| resolved.setting.is_named(name));
        found.unwrap_or_else(|| panic!("{name} is not declared in the list"))
    }

    /// Whether the setting was set explicitly, and not to blank text.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.get(name).input.as_ref().is_some_and(|input| !input.text.trim().is_empty())
    }

    /// Returns a numeric setting that has a default.
    pub(crate) fn number(&self, name: &str) -> u64 {
        match self.get(name).value {
            Value::Number(number) => number,
            _ => {
                unreachable!("{name} is not a numeric setting with a default")
            }
        }
    }

    pub(crate) fn optional_number(&self, name: &str) -> Option<u64> {
        match self.get(name).value {
            Value::Number(number) => Some(number),
            _ => None,
        }
    }

    /// Returns a numeric setting, saturated to `usize`.
    pub(crate) fn count(&self, name: &str) -> usize {
        usize::try_from(self.number(name)).unwrap_or(usize::MAX)
    }

    /// Returns a setting given in milliseconds.
    pub(crate) fn millis(&self, name: &str) -> Duration {
        Duration::from_millis(self.number(name))
    }

    /// Returns a boolean setting that has a default.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.optional_flag(name)
            .unwrap_or_else(|| unreachable!("{name} is not a boolean setting with a default"))
    }

    pub(crate) fn optional_flag(&self, name: &str) -> Option<bool> {
        match self.get(name).value {
            Value::Flag(flag) => Some(flag),
            _ => None,
        }
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        match &self.get(name).value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns a list setting; empty if unset.
    pub(crate) fn list(&self, name: &str) -> &[String] {
        match &self.get(name).value {
            Value::List(items) => items,
            _ => &[],
        }
    }

    pub(crate) fn networks(&self, name: &str) -> Vec<IpNet> {
        self.list(name).iter().map(|item| setting::network(item).expect("the type is Networks")).collect()
    }

    pub(crate) fn pairs(&self, name: &str) -> Vec<(String, String)> {
        let pairs = self.list(name).iter().map(|item| setting::pair(item).expect("the type is Pairs"));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

impl Resolved {
    pub(super) fn origin(&self) -> Origin {
        self.input.as_ref().map_or(Origin::Default, |input| input.origin)
    }

    /// The effective value, masked if secret, or `None` if it is unset or invalid.
    pub(super) fn display_value(&self) -> Option<String> {
        let text = self.value.to_text().filter(|_| !self.is_invalid)?;
        Some(if is_secret(self.setting, &text) { MASK.to_owned() } else { text })
    }
}

/// A URL may carry a password even if its setting is not secret.
fn is_secret(setting: &Setting, text: &str) -> bool {
    setting.secret || has_url_password(text)
}

pub(super) fn has_url_password(text: &str) -> bool {
    text.split_once("://").is_some_and(|(_, rest)| rest.contains('@'))
}
