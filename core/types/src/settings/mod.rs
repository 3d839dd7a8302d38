//! The settings of the cluster, brokers, policies, topics and groups: what exists, and which value is in effect.
//!
//! Every scope stores its values as text in a [`Settings`] map, under the names of one table, [`ALL`]. Only
//! [`Layers`] knows which scope wins.

mod compression;
mod conflicts;
mod descriptions;
mod map;
mod resolve;
mod share;
mod table;
mod typed;
mod variable;

pub use compression::TopicCompression;
pub use map::{Changes, Settings};
pub use resolve::{Binding, Defaults, Layers, Source, Sourced, TopicConfig};
pub use share::*;
pub use table::*;
pub use variable::{Place, Syntax, Variable};

use crate::selector::{self, SELECTOR_BYTES_MAX, Selector};

/// The value that turns a limit off.
pub const OFF: &str = "-1";

/// A read-only config that tells Kafka clients how native producers' keys reach a topic's partitions. It is
/// [`FIXED_ROUTING`] or [`ELASTIC_ROUTING`], and not in the table, because nothing can set it.
pub const KEY_ROUTING: &str = "malachi.key.routing";
/// Java's hash, modulo the partition count.
pub const FIXED_ROUTING: &str = "murmur2";
/// By the key spans of the ranges.
pub const ELASTIC_ROUTING: &str = "elastic";

/// The highest replication factor.
pub const REPLICAS_MAX: usize = 16;
/// Settings of one topic, of one policy, or of the cluster.
pub const COUNT_MAX: usize = 128;
/// Length of a name, and of most values.
pub const BYTES_MAX: usize = 256;
/// Kafka's limit on any value. Only lists of replicas can be that long here.
pub const LIST_BYTES_MAX: usize = 32_767;
const PAIRS_BYTES_MAX: usize = 16 * 1024;
/// The default of [`MESSAGE_BYTES`].
pub const MESSAGE_BYTES_DEFAULT: usize = 1_048_588;

/// Where a value can be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    Policy,
    Topic,
    Broker,
    /// A Kafka consumer group or share group.
    Group,
}

impl std::fmt::Display for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Cluster => "cluster",
            Self::Policy => "policy",
            Self::Topic => "topic",
            Self::Broker => "broker",
            Self::Group => "group",
        })
    }
}

/// The values that a setting takes. Bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Boolean,
    /// From a minimum to a maximum.
    Int(i32, i32),
    /// From a minimum.
    Long(i64),
    /// From 0 to 1.
    Ratio,
    Choice(&'static [&'static str]),
    /// Any of these, separated by commas.
    List(&'static [&'static str]),
    /// A list of `partition:broker`, or `*`.
    Replicas,
    /// From a minimum to a maximum, or [`OFF`].
    Limit(u64, u64),
    /// A duration from a minimum to a maximum.
    Millis(u64, u64),
    /// The name of a node attribute, or empty.
    Attribute,
    /// A [`Selector`], or empty.
    Selector,
    /// A list of `name=value`.
    Pairs,
    /// An [`OffsetReset`].
    OffsetReset,
    /// The name of a topic that is not one of Kafka's internal ones, or empty.
    Topic,
    /// The name of a record's header, or empty.
    Header,
}

impl Kind {
    /// The value that turns such a setting off, if there is one.
    #[must_use]
    pub fn off(self) -> Option<&'static str> {
        match self {
            Self::Boolean => Some("false"),
            Self::Long(..0) | Self::Limit(..) => Some(OFF),
            Self::Attribute | Self::Selector | Self::Pairs | Self::Topic | Self::Header => Some(""),
            _ => None,
        }
    }

    fn bytes_max(self) -> usize {
        match self {
            Self::Selector => SELECTOR_BYTES_MAX,
            Self::Replicas => LIST_BYTES_MAX,
            Self::Pairs => PAIRS_BYTES_MAX,
            Self::Attribute => crate::limits::POLICY_NAME_BYTES_MAX,
            _ => BYTES_MAX,
        }
    }

    /// Why it does not accept `text`. Where Kafka has words for that, these are the same: clients match them.
    fn problem(self, text: &str) -> String {
        let too_low = |min: i64| format!("Value must be at least {min}");
        let too_high = |max: i32| format!("Value must be no more than {max}");
        match self {
            Self::Boolean => "Expected value to be either true or false".to_owned(),
            Self::Int(min, max) => match text.parse::<i32>() {
                Ok(number) if number < min => too_low(min.into()),
                Ok(_) => too_high(max),
                Err(_) => "Not a number of type INT".to_owned(),
            },
            Self::Long(min) if text.parse::<i64>().is_ok() => too_low(min),
            Self::Long(_) => "Not a number of type LONG".to_owned(),
            Self::Ratio => match text.parse::<f64>() {
                Ok(ratio) if ratio < 0.0 => too_low(0),
                Ok(ratio) if ratio > 1.0 => too_high(1),
                _ => "Not a number of type DOUBLE".to_owned(),
            },
            Self::Choice(choices) | Self::List(choices) => {
                format!("String must be one of: {}", choices.join(", "))
            }
            Self::Topic => share::dead_letter_topic_problem(text).unwrap_or_default().to_owned(),
            _ => format!("expected {self}"),
        }
    }

    fn accepts(self, text: &str) -> bool {
        let is_id = |text: &str| !text.starts_with('+') && text.parse::<u32>().is_ok();
        let is_replica = |item: &str| item.split_once(':').is_some_and(|(a, b)| is_id(a) && is_id(b));
        match self {
            Self::Boolean => text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false"),
            Self::Int(min, max) => text.parse().is_ok_and(|number: i32| (min..=max).contains(&number)),
            Self::Long(min) => text.parse().is_ok_and(|number: i64| number >= min),
            Self::Ratio => text.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)),
            Self::Choice(choices) => choices.contains(&text),
            Self::List(choices) => items(text).all(|item| choices.contains(&item)),
            Self::Replicas => text == "*" || items(text).all(|item| item.is_empty() || is_replica(item)),
            Self::Limit(..) if text == OFF => true,
            Self::Limit(min, max) | Self::Millis(min, max) => {
                text.parse().is_ok_and(|number: u64| (min..=max).contains(&number))
            }
            Self::Attribute => text.is_empty() || selector::check_key(text).is_ok(),
            Self::Selector => text.is_empty() || text.parse::<Selector>().is_ok(),
            Self::Pairs => items(text).all(|item| {
                item.split_once('=').is_some_and(|(name, value)| !name.is_empty() && !value.is_empty())
            }),
            Self::OffsetReset => OffsetReset::parse(text).is_some(),
            Self::Topic => share::dead_letter_topic_problem(text).is_none(),
            Self::Header => !text.contains(char::is_control),
        }
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Boolean => f.write_str("true or false"),
            Self::Int(min, max) => write!(f, "an integer from {min} to {max}"),
            Self::Long(i64::MIN) => f.write_str("a 64-bit integer"),
            Self::Long(min) => write!(f, "a 64-bit integer of at least {min}"),
            Self::Ratio => f.write_str("a number from 0 to 1"),
            Self::Choice(choices) => write!(f, "one of {}", choices.join(", ")),
            Self::List(choices) => write!(f, "a list of {}", choices.join(", ")),
            Self::Replicas => f.write_str("a list of partition:broker, or *"),
            Self::Limit(min, u64::MAX) => write!(f, "an integer of at least {min}, or -1 for no limit"),
            Self::Limit(min, max) => write!(f, "an integer from {min} to {max}, or -1 for no limit"),
            Self::Millis(min, max) => write!(f, "{min} to {max} milliseconds"),
            Self::Attribute => f.write_str("the name of a node attribute, such as rack"),
            Self::Selector => f.write_str("a selector, such as disk=ssd,!spot"),
            Self::Pairs => f.write_str("a list of name=value"),
            Self::OffsetReset => f.write_str("latest, earliest, or an age such as by_duration:PT1H"),
            Self::Topic => f.write_str("the name of a topic"),
            Self::Header => f.write_str("the name of a header"),
        }
    }
}

/// Why a value cannot be set. It quotes a bounded part of the input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("Unknown {0} config name: {1}")]
    Unknown(Scope, String),
    #[error("The value of {0} is longer than {1} bytes")]
    TooLong(&'static str, usize),
    #[error("Invalid value {value} for configuration {name}: {problem}")]
    Invalid { name: &'static str, value: String, problem: String },
}

/// The setting with this name, in whichever scope.
#[must_use]
pub fn definition(name: &str) -> Option<&'static Definition> {
    ALL.binary_search_by_key(&name, |definition| definition.name).ok().map(|index| &ALL[index])
}

/// The cluster's setting whose variable is `MALACHI_` and `name`.
#[must_use]
pub fn of_variable(name: &str) -> Option<&'static Definition> {
    ALL.iter().find(|definition| definition.variable.is_some_and(|variable| variable.name == name))
}

/// The setting that Kafka's brokers know by this name.
#[must_use]
pub fn of_broker_name(name: &str) -> Option<&'static Definition> {
    ALL.iter().find(|definition| definition.broker_name == Some(name))
}

/// The settings that can be set in `scope`, sorted by name.
pub fn of_scope(scope: Scope) -> impl Iterator<Item = &'static Definition> {
    ALL.iter().filter(move |definition| definition.has_scope(scope))
}

/// Whether the setting is one of the limits by which retention deletes records.
#[must_use]
pub fn is_retention_limit(name: &str) -> bool {
    name.starts_with("retention.")
}

/// The value of a switch.
#[must_use]
pub fn is_true(text: &str) -> bool {
    text.eq_ignore_ascii_case("true")
}

/// Checks that `scope` can have this value. `None` removes the setting. Spaces around a value do not count.
pub fn check(scope: Scope, name: &str, value: Option<&str>) -> Result<(), Error> {
    let unknown = || Error::Unknown(scope, name.chars().take(BYTES_MAX).collect());
    let definition = definition(name).filter(|definition| definition.has_scope(scope)).ok_or_else(unknown)?;
    let name = definition.name;
    let kind = definition.kind_in(scope);
    let Some(value) = value.map(str::trim) else { return Ok(()) };
    if value.len() > kind.bytes_max() {
        return Err(Error::TooLong(name, kind.bytes_max()));
    }
    let problem = match name {
        GROUP_MIGRATION if kind.accepts(&value.to_ascii_lowercase()) => return Ok(()),
        _ if !kind.accepts(value) => kind.problem(value),
        "compression.gzip.level" if value.parse() == Ok(0_i32) => {
            "Value must be between 1 and 9 or equal to -1".to_owned()
        }
        GROUP_PROTOCOLS if !items(value).any(|protocol| protocol == "classic") => {
            "the classic protocol cannot be turned off".to_owned()
        }
        // A vnode's state machine must know which topics are compacted, and cannot see the cluster's values.
        CLEANUP_POLICY if scope != Scope::Topic && value != definition.default => {
            "the default is always delete; set it on each topic, with --topic".to_owned()
        }
        _ => return Ok(()),
    };
    Err(Error::Invalid { name, value: value.chars().take(BYTES_MAX).collect(), problem })
}

/// The items of a list.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').filter(move |_| !list.is_empty()).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scope_can_have_every_default_at_once() {
        assert!(ALL.is_sorted_by(|a, b| a.name < b.name));
        for scope in [Scope::Cluster, Scope::Broker, Scope::Group, Scope::Policy, Scope::Topic] {
            let all = of_scope(scope).fold(Settings::default(), |all, row| all.with(row.name, row.default));
            assert!(all.is_valid(scope), "{scope}");
        }
        assert_eq!(definition(MESSAGE_BYTES).map(|row| row.default.parse()), Some(Ok(MESSAGE_BYTES_DEFAULT)));
    }

    #[test]
    fn values_are_checked_as_in_kafka() {
        for (name, good, bad) in [
            (CLEANUP_POLICY, "compact, delete", "compact,"),
            (CLEANUP_POLICY, "", "Compact"),
            (RETENTION_MS, " -1 ", "-2"),
            (RETENTION_MS, "0", &"0".repeat(BYTES_MAX + 1)),
            (RETENTION_BYTES, "-5", "9223372036854775808"),
            (SEGMENT_BYTES, "1048576", "1048575"),
            (MESSAGE_BYTES, "0", "2147483648"),
            ("compression.gzip.level", "-1", "0"),
            (ACCEPTS_DEAD_LETTERS, "true", "yes"),
            ("preallocate", "TRUE", "1"),
            ("min.cleanable.dirty.ratio", "1e-2", "NaN"),
            ("leader.replication.throttled.replicas", "0:1,1:2", "0:1,*"),
            ("leader.replication.throttled.replicas", "0:1,,1:2,", "+0:1"),
        ] {
            assert_eq!(
                [good, bad].map(|it| check(Scope::Topic, name, Some(it)).is_ok()),
                [true, false],
                "{name}"
            );
        }
        assert_eq!(check(Scope::Topic, "typo", None), Err(Error::Unknown(Scope::Topic, "typo".to_owned())));
    }
}
