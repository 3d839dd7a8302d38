//! The parsed value and origin of every setting.
//!
//! Parse errors are detected here, and other modules add cross-setting errors through `Values::refuse`. All
//! problems are collected so that the operator can fix them in one pass.

use std::time::Duration;

use super::ConfigError;
use super::list;
use super::setting::{Effect, Setting, Value, default_value};
use super::sources::{Origin, Sources};

/// Shown in place of a secret.
const MASK: &str = "***";

/// One setting with its effective value.
#[derive(Clone, Debug)]
pub(crate) struct Resolved {
    pub(crate) setting: &'static Setting,
    pub(crate) value: Value,
    pub(crate) origin: Origin,
    /// The raw input, if the setting was set.
    text: Option<String>,
}

/// All settings, in the order of the list.
#[derive(Debug)]
pub(crate) struct Values {
    pub(crate) resolved: Vec<Resolved>,
    /// Path of the configuration file, for error messages.
    file: String,
    pub(crate) problems: Vec<ConfigError>,
    pub(crate) warnings: Vec<String>,
}

impl Values {
    /// Parses every setting. An invalid value is recorded as a problem and replaced by the default.
    pub(crate) fn resolve(sources: Sources, production: bool) -> Self {
        let file = sources.path.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
        let mut values = Self { resolved: Vec::new(), file, problems: Vec::new(), warnings: Vec::new() };
        for setting in list::all() {
            values.resolve_one(setting, sources.get(setting.name), production);
        }
        values.problems.splice(0..0, sources.problems);
        values.warnings.splice(0..0, sources.warnings);
        values.warn_about_ignored();
        values
    }

    fn resolve_one(&mut self, setting: &'static Setting, raw: Option<(&str, Origin)>, production: bool) {
        let mut resolved = Resolved {
            setting,
            value: default_value(setting.value_type, setting.default, production),
            origin: Origin::Default,
            text: None,
        };
        if let Some((text, origin)) = raw {
            (resolved.origin, resolved.text) = (origin, Some(text.to_owned()));
            match setting.value_type.parse(text, setting.default, production) {
                Ok(parsed) => {
                    resolved.value = parsed.value;
                    if let Some(coerced_to) = parsed.coerced_to {
                        let displayed = resolved.display_raw();
                        let warning =
                            format!("{}: {displayed} is interpreted as {coerced_to}", setting.variable());
                        self.warnings.push(warning);
                    }
                }
                Err(accepts) => {
                    let problem = format!("is not {accepts}");
                    self.problems.push(self.error_for(&resolved, &problem));
                }
            }
        }
        self.resolved.push(resolved);
    }

    fn warn_about_ignored(&mut self) {
        let is_ignored = |resolved: &&Resolved| {
            resolved.origin != Origin::Default && resolved.setting.effect != Effect::Active
        };
        let names: Vec<String> =
            self.resolved.iter().filter(is_ignored).map(|resolved| resolved.setting.variable()).collect();
        if !names.is_empty() {
            self.warnings.push(format!("these settings have no effect in this build: {}", names.join(", ")));
        }
    }

    /// Records an error for a setting. `problem` is printed after the value.
    pub(crate) fn refuse(&mut self, name: &str, problem: &str) {
        let error = self.error_for(self.get(name), problem);
        self.problems.push(error);
    }

    /// Builds an error from the setting's name, value (masked if secret), origin and `problem`.
    fn error_for(&self, resolved: &Resolved, problem: &str) -> ConfigError {
        let displayed = resolved.display_raw();
        let problem = match resolved.origin {
            Origin::Default => problem.to_owned(),
            Origin::Environment => format!("{displayed} from the environment {problem}"),
            Origin::File => format!("{displayed} from {} {problem}", self.file),
        };
        ConfigError::new(&resolved.setting.variable(), problem)
    }

    /// Looks up a setting. Panics if `name` is not in the list.
    pub(crate) fn get(&self, name: &str) -> &Resolved {
        let found = self.resolved.iter().find(|resolved| resolved.setting.name == name);
        found.expect("the setting is declared in the list")
    }

    /// Whether the setting was set explicitly.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.get(name).origin != Origin::Default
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

    pub(crate) fn flag(&self, name: &str) -> bool {
        match self.get(name).value {
            Value::Flag(flag) => flag,
            _ => {
                unreachable!("{name} is not a boolean setting")
            }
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
}

impl Resolved {
    /// The effective value, masked if secret, or `None` if unset.
    pub(crate) fn display_value(&self) -> Option<String> {
        let value = match &self.value {
            Value::Unset => return None,
            _ if self.setting.secret => MASK.to_owned(),
            Value::Number(number) => number.to_string(),
            Value::Flag(flag) => flag.to_string(),
            Value::Text(text) => text.clone(),
            Value::List(items) => items.join(","),
        };
        Some(value)
    }

    fn display_raw(&self) -> String {
        if self.setting.secret {
            MASK.to_owned()
        } else {
            format!("{:?}", self.text.as_deref().unwrap_or(""))
        }
    }
}
