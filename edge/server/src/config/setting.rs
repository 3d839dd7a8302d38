//! Setting definitions and value parsing.
//!
//! A [`ValueType`] parses one value in isolation, and never clamps it or falls back to a default. Checks
//! across settings are in `assemble`.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use types::collections::SortedSet;

use views::quantity;

/// The units of milliseconds and of bytes, from the largest.
pub(super) const TIME: &[(u64, &str)] =
    &[(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")];
pub(super) const SIZE: &[(u64, &str)] =
    &[(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"), (1, "B")];

/// The definition of one setting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    /// The name without the `MALACHI_` prefix. The file key is its lower-case form.
    pub(crate) name: &'static str,
    /// An older name that is still accepted.
    pub(crate) alias: Option<&'static str>,
    pub(crate) value_type: ValueType,
    pub(crate) default: Option<&'static str>,
    /// The description in the configuration reference.
    pub(crate) doc: &'static str,
    /// Whether the value is masked in all output.
    pub(crate) secret: bool,
    /// Whether the default suits most deployments. Listings show these settings last, or only on request.
    pub(crate) advanced: bool,
    pub(crate) effect: Effect,
    /// Another setting. This one has no effect while that one is false or unset.
    pub(crate) needs: Option<&'static str>,
}

impl Setting {
    /// The primary name, then the alias.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.alias)
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        self.name == name || self.alias == Some(name)
    }

    pub(super) fn default_value(&self) -> Value {
        self.default.map_or(Value::Unset, |text| self.parse(text).expect("defaults are valid"))
    }

    /// Parses `text`. The error is phrased to follow the value, and does not contain it.
    pub(super) fn parse(&self, text: &str) -> Result<Value, String> {
        if text.contains(char::REPLACEMENT_CHARACTER) {
            return Err("is not valid UTF-8".to_owned());
        }
        let needs_value = self.effect == Effect::Active && (self.secret || self.default.is_some());
        match self.value_type.parse(text.trim()) {
            // Usually a template whose variable was undefined.
            Some(Value::Unset) if needs_value => {
                Err("is empty; give a value or remove the setting".to_owned())
            }
            // Spaces may be part of a password.
            Some(Value::Text(_)) if self.secret => Ok(Value::Text(text.to_owned())),
            Some(value) => Ok(value),
            None => Err(format!("is not {}", self.value_type.accepts())),
        }
    }
}

/// Whether a setting has an effect in this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Active,
    /// Accepted only for compatibility with another implementation.
    Ignored,
}

/// The syntax of a value. Numeric types carry an inclusive range, in the unit that a bare number has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    /// 1 to 65535.
    Port,
    Integer(u64, u64),
    Millis(u64, u64),
    Seconds(u64, u64),
    Bytes(u64, u64),
    Mebibytes(u64, u64),
    Bool,
    /// One of the listed values, ignoring ASCII case.
    Choice(&'static [&'static str]),
    /// Any text. Blank text is [`Value::Unset`].
    Text,
    /// Comma-separated items, trimmed, with empty items dropped.
    List,
    /// A list of CIDR ranges or single addresses.
    Networks,
    /// A list of `key=value` items with distinct keys.
    Pairs,
}

/// A parsed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Unset,
    Number(u64),
    Flag(bool),
    Text(String),
    List(Vec<String>),
}

impl Value {
    /// The canonical spelling, or `None` if unset. Numbers are in the setting's own unit.
    pub(super) fn to_text(&self) -> Option<String> {
        match self {
            Self::Unset => None,
            Self::Number(number) => Some(number.to_string()),
            Self::Flag(flag) => Some(flag.to_string()),
            Self::Text(text) => Some(text.clone()),
            Self::List(items) => Some(items.join(",")),
        }
    }
}

impl ValueType {
    fn parse(self, text: &str) -> Option<Value> {
        let within = |number: Option<u64>, min: u64, max: u64| {
            number.filter(|number| (min..=max).contains(number)).map(Value::Number)
        };
        let items = || text.split(',').map(str::trim).filter(|item| !item.is_empty());
        let list = || Value::List(items().map(str::to_owned).collect());
        match self {
            Self::Port => within(quantity::integer(text), 1, 65_535),
            Self::Integer(min, max) => within(quantity::integer(text), min, max),
            Self::Millis(min, max) => within(quantity::duration(text, Duration::from_millis(1)), min, max),
            Self::Seconds(min, max) => within(quantity::duration(text, Duration::from_secs(1)), min, max),
            Self::Bytes(min, max) => within(quantity::bytes(text), min, max),
            Self::Mebibytes(min, max) => within(quantity::mebibytes(text), min, max),
            Self::Bool => match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" | "1" => Some(Value::Flag(true)),
                "false" | "no" | "off" | "0" => Some(Value::Flag(false)),
                _ => None,
            },
            Self::Choice(choices) => {
                let choice = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text))?;
                Self::Text.parse(choice)
            }
            Self::Text if text.is_empty() => Some(Value::Unset),
            Self::Text => Some(Value::Text(text.to_owned())),
            Self::List => Some(list()),
            Self::Networks => items().all(|item| network(item).is_some()).then(list),
            Self::Pairs => {
                let mut keys = SortedSet::new();
                items().all(|item| pair(item).is_some_and(|(key, _)| keys.insert(key))).then(list)
            }
        }
    }

    /// Describes the accepted values, phrased to follow "is not".
    pub(crate) fn accepts(self) -> String {
        let range = |min: u64, max: u64, scale: u64, units: &[(u64, &str)]| {
            let [low, high] = [min, max].map(|bound| in_largest_unit(bound.saturating_mul(scale), units));
            if max == u64::MAX { format!("from {low}") } else { format!("from {low} to {high}") }
        };
        match self {
            Self::Port => "a port from 1 to 65535".to_owned(),
            Self::Integer(min, max) => format!("an integer {}", range(min, max, 1, &[])),
            Self::Millis(min, max) => {
                format!("a duration {} (whole ms, or a unit: s, m, h, d)", range(min, max, 1, TIME))
            }
            Self::Seconds(min, max) => {
                format!("a duration {} (whole seconds, or a unit: m, h, d)", range(min, max, 1000, TIME))
            }
            Self::Bytes(min, max) => {
                format!("a size {} (bytes, or a unit such as MB or MiB)", range(min, max, 1, SIZE))
            }
            Self::Mebibytes(min, max) => format!("a size {} (whole MiB)", range(min, max, 1 << 20, SIZE)),
            Self::Bool => "true or false".to_owned(),
            Self::Choice(choices) => {
                let choices: Vec<&str> =
                    choices.iter().map(|choice| if choice.is_empty() { "empty" } else { choice }).collect();
                format!("one of {}", choices.join(", "))
            }
            Self::Text => "a string".to_owned(),
            Self::List => "a comma-separated list".to_owned(),
            Self::Networks => {
                "a comma-separated list of IP addresses or CIDR ranges without host bits".to_owned()
            }
            Self::Pairs => "a comma-separated list of key=value pairs with distinct keys".to_owned(),
        }
    }
}

pub(super) fn in_largest_unit(number: u64, units: &[(u64, &str)]) -> String {
    let unit = units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size));
    unit.map_or_else(|| number.to_string(), |(size, name)| format!("{}{name}", number / size))
}

/// Parses one item of [`ValueType::Networks`].
pub(super) fn network(item: &str) -> Option<IpNet> {
    let Some((address, _)) = item.split_once('/') else {
        return Some(item.parse::<IpAddr>().ok()?.to_canonical().into());
    };
    // Host bits suggest a typo: `10.0.0.1/3` for `/32` would trust an eighth of all addresses. This also
    // refuses IPv4-mapped ranges, which no client's canonical address would match.
    let address = address.parse::<IpAddr>().ok()?.to_canonical();
    item.parse::<IpNet>().ok().filter(|network| network.network() == address)
}

/// Parses one item of [`ValueType::Pairs`].
pub(super) fn pair(item: &str) -> Option<(&str, &str)> {
    let (key, value) = item.split_once('=').map(|(key, value)| (key.trim(), value.trim()))?;
    // `zone=a rack=b` and `zone=a;rack=b` are two pairs with the wrong separator.
    let is_joined = value.contains('=') && value.contains([' ', ';']);
    let is_garbled = item.contains(|c: char| c.is_control() || c == '"' || c == '\'');
    (!key.is_empty() && !value.is_empty() && !is_joined && !is_garbled).then_some((key, value))
}
