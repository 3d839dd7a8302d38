//! A translation in progress: Kafka's properties, the settings made from them, and what is said about each.

use kafka::properties::Property;
use types::collections::SortedMap;

use super::Verdict;
use crate::config::list;
use crate::config::setting::{self, TIME, Value, ValueType};
use crate::config::values::has_url_password;

/// One of our settings, named without the prefix.
pub(super) struct Assignment {
    pub(super) name: &'static str,
    pub(super) value: String,
}

/// What is said about one of Kafka's names.
pub(super) struct Remark {
    pub(super) verdict: Verdict,
    pub(super) text: String,
}

pub(super) struct Draft<'a> {
    /// The last property of each name, which is the one that Kafka uses.
    pub(super) properties: SortedMap<&'a str, &'a Property>,
    pub(super) settings: Vec<Assignment>,
    pub(super) remarks: SortedMap<String, Remark>,
    pub(super) steps: Vec<String>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(properties: &'a [Property]) -> Self {
        let mut last = SortedMap::new();
        for property in properties {
            last.insert(property.name.as_str(), property);
        }
        Self { properties: last, settings: Vec::new(), remarks: SortedMap::new(), steps: Vec::new() }
    }

    /// The property, unless it is absent or empty.
    pub(super) fn get(&self, name: &str) -> Option<&'a Property> {
        self.properties.get(name).copied().filter(|property| !property.value.is_empty())
    }

    pub(super) fn value(&self, name: &str) -> Option<&'a str> {
        self.get(name).map(|property| property.value.as_str())
    }

    /// The first of `names` that is set. It replaces the others, as in Kafka.
    pub(super) fn first_of(&mut self, names: &[&str]) -> Option<&'a Property> {
        let first = names.iter().find_map(|name| self.get(name))?;
        for name in names.iter().filter(|name| **name != first.name) {
            self.remark(name, Verdict::Unnecessary, format!("{} replaces it", first.name));
        }
        Some(first)
    }

    /// Adds or replaces a setting, and returns its line in the file.
    pub(super) fn set(&mut self, name: &'static str, value: impl Into<String>) -> String {
        let assignment = Assignment { name, value: value.into() };
        let line = assignment.to_line();
        self.settings.retain(|other| other.name != name);
        self.settings.push(assignment);
        line
    }

    /// Sets `name` to `value`, which comes from `source`, if the broker accepts that. Returns whether it does.
    pub(super) fn translate(&mut self, source: &Property, name: &'static str, value: &str) -> bool {
        match checked(name, value) {
            Ok(value) => {
                let line = self.set(name, value);
                self.remark(&source.name, Verdict::Translated, line);
                true
            }
            Err(problem) => {
                let text = format!("its value {problem}; set {} yourself", name.to_ascii_lowercase());
                self.remark(&source.name, Verdict::Unsupported, text);
                false
            }
        }
    }

    /// Adds to what is said about `name`. The gravest verdict stands.
    pub(super) fn remark(&mut self, name: &str, verdict: Verdict, text: impl Into<String>) {
        let text = text.into();
        let Some(remark) = self.remarks.get_mut(name) else {
            self.remarks.insert(name.to_owned(), Remark { verdict, text });
            return;
        };
        remark.verdict = remark.verdict.max(verdict);
        if !remark.text.contains(&text) {
            remark.text = format!("{}; {text}", remark.text);
        }
    }

    /// Adds something that the operator must do or know.
    pub(super) fn step(&mut self, text: impl Into<String>) {
        self.steps.push(text.into());
    }
}

impl Assignment {
    pub(super) fn to_line(&self) -> String {
        let key = self.name.to_ascii_lowercase();
        let value = &self.value;
        let is_text = list::find(self.name).is_some_and(|setting| setting.value_type == ValueType::Text);
        let is_integer = value.parse::<i64>().is_ok_and(|number| number.to_string() == *value);
        if !is_text && (is_integer || value == "true" || value == "false") {
            format!("{key} = {value}")
        } else if value.contains('\n') {
            format!("{key} = \"\"\"\n{}\n\"\"\"", escape(value))
        } else {
            format!("{key} = \"{}\"", escape(value))
        }
    }
}

/// Whether a config provider or a template has yet to fill the value in.
pub(super) fn is_placeholder(value: &str) -> bool {
    value.contains("${") || value.contains("{{")
}

/// The value as we write it. The error is phrased to follow the value, and does not contain it.
fn checked(name: &str, value: &str) -> Result<String, String> {
    if is_placeholder(value) {
        return Err("is a placeholder".to_owned());
    } else if has_url_password(value) {
        return Err("contains a password".to_owned());
    } else if value.contains(char::is_control) {
        return Err("contains control characters".to_owned());
    }
    let setting = list::find(name).expect("translations name our settings");
    Ok(match (setting.parse(value)?, setting.value_type) {
        (Value::Number(millis), ValueType::Millis(..)) => setting::in_largest_unit(millis, TIME),
        (value, _) => value.to_text().unwrap_or_default(),
    })
}

fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"")
}
