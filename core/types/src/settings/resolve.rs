//! Decides which value is in effect: the bound policy's, else the topic's own, else this broker's or the cluster's
//! live value, else the one of the nodes' environment, else the default. A group's own values rank like a topic's.
//!
//! There are five exceptions:
//! - A group that keeps its keys in order has two defaults of its own.
//! - A recall turns tiering off, whatever is set.
//! - An undefined policy may have overridden anything. Its topics neither expire, upload nor evict, except by the
//!   cluster's age limit for that case.
//! - Without `delete` in a topic's cleanup policy, only a bound policy expires its records.
//! - A topic's `retention.bytes` replaces the cluster's maximum sizes of a range and of a topic. A policy's maximum
//!   size of a range replaces it in turn.

use std::str::FromStr;

use super::{
    ACCEPTS_DEAD_LETTERS, AUTO_SPLIT, CLEANUP_POLICY, COMPACTION_LAG_MS_MAX, Kind, LOCAL_RETENTION_BYTES,
    LOCAL_RETENTION_MS, MAX_SKEW, MESSAGE_BYTES, MESSAGE_BYTES_DEFAULT, MIN_DOMAINS, MIN_INSYNC_REPLICAS,
    OFF, PREFER, READ_RETENTION_MS, REMOTE_COPY_DISABLE, REMOTE_STORAGE, REPLICAS, REQUIRE, RETENTION_BYTES,
    RETENTION_MS, RETENTION_NODE_BYTES, RETENTION_RANGE_BYTES, RETENTION_TOPIC_BYTES, SEGMENT_BYTES,
    SEGMENT_MS, SPREAD_BY, STRICT_DOMAINS, Settings, TIMESTAMP_AFTER_MS, TIMESTAMP_BEFORE_MS, TIMESTAMP_TYPE,
    UNDEFINED_POLICY_RETENTION_MS, UNREAD_RETENTION_MS, definition, is_retention_limit, is_true,
};
use crate::selector::Selector;

/// Kafka's value for a local limit that is not set.
const LOCAL_UNSET: &str = "-2";

/// Everything that decides a topic's settings.
#[derive(Clone, Copy, Debug)]
pub struct Layers<'a> {
    pub cluster: &'a Defaults,
    pub policy: Binding<'a>,
    pub own: &'a Settings,
    pub is_recalled: bool,
}

/// The values of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    /// What an operator has set for one broker.
    pub broker: Settings,
    /// What an operator has set while the cluster ran.
    pub live: Settings,
    /// What the nodes were started with.
    pub environment: Settings,
    /// Defaults that follow from the cluster's metadata, and replace those of the table.
    pub inferred: Settings,
}

/// A topic's policy.
#[derive(Clone, Copy, Debug)]
pub enum Binding<'a> {
    None,
    Defined(&'a Settings),
    Undefined,
}

/// A value in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sourced<T> {
    pub value: T,
    pub source: Source,
}

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Default,
    Environment,
    Cluster,
    Broker,
    Group,
    Topic,
    Policy,
    UndefinedPolicy,
    Recall,
}

/// The typed values in effect of the settings that a topic can inherit. `None` means off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    pub age_ms_max: Sourced<Option<u64>>,
    pub read_age_ms_max: Sourced<Option<u64>>,
    pub unread_age_ms_max: Sourced<Option<u64>>,
    /// See [`RETENTION_BYTES`].
    pub bytes_min: Sourced<Option<u64>>,
    pub bytes_max: Sourced<Option<u64>>,
    pub topic_bytes_max: Sourced<Option<u64>>,
    pub node_bytes_max: Sourced<Option<u64>>,
    pub spread_by: Sourced<Option<String>>,
    pub require: Sourced<Option<Selector>>,
    pub prefer: Sourced<Option<Selector>>,
    pub min_domains: Sourced<Option<usize>>,
    pub max_skew: Sourced<Option<usize>>,
    pub strict_domains: Sourced<bool>,
    pub auto_split: Sourced<bool>,
    pub tier: Sourced<bool>,
    pub local_age_ms_max: Sourced<Option<u64>>,
    pub local_bytes_min: Sourced<Option<u64>>,
    pub replicas: Sourced<usize>,
    /// The largest batch that a Kafka producer may send, as compressed.
    pub message_bytes_max: usize,
    /// The largest record in a compressed Kafka batch.
    pub record_bytes_max: usize,
    pub compression: super::TopicCompression,
    /// Whether Kafka consumers see the append times of new records in place of the producers' timestamps.
    pub uses_append_time: bool,
    pub timestamp_before_ms_max: Option<i64>,
    pub timestamp_after_ms_max: Option<i64>,
    /// [`MIN_INSYNC_REPLICAS`], not yet capped at the factor.
    pub in_sync_min: u64,
    /// This and `segment_ms` are `None` if only the node's own limit applies.
    pub segment_bytes: Option<u64>,
    pub segment_ms: Option<u64>,
    pub compaction_lag_ms_max: Option<u64>,
    /// Whether share groups may write their dead letters to the topic.
    pub accepts_dead_letters: bool,
    /// Whether the topic or its policy [has constraints](Settings::has_constraints).
    pub has_constraints: bool,
}

impl<'a> Layers<'a> {
    #[must_use]
    pub fn resolve(&self) -> TopicConfig {
        TopicConfig {
            age_ms_max: self.parse(RETENTION_MS),
            read_age_ms_max: self.parse(READ_RETENTION_MS),
            unread_age_ms_max: self.parse(UNREAD_RETENTION_MS),
            bytes_min: self.parse(RETENTION_BYTES),
            bytes_max: self.parse(RETENTION_RANGE_BYTES),
            topic_bytes_max: self.parse(RETENTION_TOPIC_BYTES),
            node_bytes_max: self.parse(RETENTION_NODE_BYTES),
            spread_by: self.parse(SPREAD_BY),
            require: self.parse(REQUIRE),
            prefer: self.parse(PREFER),
            min_domains: self.parse(MIN_DOMAINS),
            max_skew: self.parse(MAX_SKEW),
            strict_domains: self.get(STRICT_DOMAINS).map(is_true),
            auto_split: self.get(AUTO_SPLIT).map(is_true),
            tier: self.get(REMOTE_STORAGE).map(is_true),
            local_age_ms_max: self.parse(LOCAL_RETENTION_MS),
            local_bytes_min: self.parse(LOCAL_RETENTION_BYTES),
            message_bytes_max: self.parse(MESSAGE_BYTES).value.unwrap_or(MESSAGE_BYTES_DEFAULT),
            record_bytes_max: self.parse("max.decompressed.message.bytes").value.unwrap_or(usize::MAX),
            compression: super::TopicCompression::of(self),
            uses_append_time: self.get(TIMESTAMP_TYPE).value == "LogAppendTime",
            timestamp_before_ms_max: self.parse(TIMESTAMP_BEFORE_MS).value,
            timestamp_after_ms_max: self.parse(TIMESTAMP_AFTER_MS).value,
            in_sync_min: self.parse(MIN_INSYNC_REPLICAS).value.unwrap_or(1),
            segment_bytes: self.parse(SEGMENT_BYTES).live().flatten(),
            segment_ms: self.parse(SEGMENT_MS).live().flatten(),
            compaction_lag_ms_max: self.parse(COMPACTION_LAG_MS_MAX).unless_default().flatten(),
            replicas: self.parse(REPLICAS).map(|count: Option<usize>| count.unwrap_or(1).max(1)),
            accepts_dead_letters: is_true(self.get(ACCEPTS_DEAD_LETTERS).value),
            has_constraints: self.own.has_constraints()
                || matches!(self.policy, Binding::Defined(policy) if policy.has_constraints()),
        }
    }

    /// The value in effect, as text.
    #[must_use]
    pub fn get(&self, name: &str) -> Sourced<&'a str> {
        let exception = match name {
            REMOTE_STORAGE if self.is_recalled => Some(Source::Recall.of("false")),
            RETENTION_NODE_BYTES => self.exemption_from_node_limit(),
            _ => None,
        };
        exception
            .or_else(|| self.chosen(name))
            .or_else(|| self.replaced_maximum(name))
            .or_else(|| self.of_ordered_group(name))
            .unwrap_or_else(|| self.cluster.get(name))
    }

    /// Like [`get`](Self::get), but a value that only the topic's other settings suspend reads back as it was
    /// written. Tools that manage topics would otherwise see drift, and set it again for ever.
    #[must_use]
    pub fn reported(&self, name: &str) -> Sourced<&'a str> {
        // This limit replaces the general one, and Kafka has no name for it.
        if name == RETENTION_MS && self.parse::<u64>(UNREAD_RETENTION_MS).value.is_some() {
            return self.get(UNREAD_RETENTION_MS);
        }
        let effective = self.get(name);
        match (effective.source, self.own.get(name)) {
            (Source::Policy | Source::UndefinedPolicy | Source::Recall, _) | (_, None) => effective,
            (_, Some(own)) => Source::Topic.of(own),
        }
    }

    /// Whether the topic has this setting, and its policy makes it behave otherwise.
    #[must_use]
    pub fn is_defeated(&self, name: &str) -> bool {
        let Some(own) = self.explicit(name) else { return false };
        let own_limit = own.parse::<u64>().ok();
        let policy_limit = |name: &str| self.of_policy(name)?.value.parse::<u64>().ok();
        match name {
            CLEANUP_POLICY => {
                let limits =
                    [RETENTION_MS, UNREAD_RETENTION_MS, RETENTION_RANGE_BYTES, RETENTION_TOPIC_BYTES];
                !self.own.expires_records() && limits.into_iter().any(|name| policy_limit(name).is_some())
            }
            REMOTE_COPY_DISABLE => is_true(own) && is_true(self.get(REMOTE_STORAGE).value),
            REMOTE_STORAGE if self.is_recalled => false,
            RETENTION_MS if policy_limit(UNREAD_RETENTION_MS).is_some() => {
                let config = self.resolve();
                config.unread_age_limit() != own_limit || config.read_age_limit() != own_limit
            }
            // A maximum deletes whole segments, however little remains.
            RETENTION_BYTES
                if policy_limit(RETENTION_RANGE_BYTES).or(policy_limit(RETENTION_TOPIC_BYTES)).is_some() =>
            {
                true
            }
            // Whatever the policy says of this limit, it deletes by the other one.
            RETENTION_TOPIC_BYTES if policy_limit(RETENTION_RANGE_BYTES).is_some() && own_limit.is_none() => {
                true
            }
            _ => self.of_policy(name).is_some_and(|imposed| !are_equivalent(name, imposed.value, own)),
        }
    }

    /// The value of the policy, or else of the topic.
    fn chosen(&self, name: &str) -> Option<Sourced<&'a str>> {
        self.of_policy(name).or_else(|| self.of_topic(name).map(|value| Source::Topic.of(value)))
    }

    /// Turns off a maximum of the cluster that would delete what the topic's `retention.bytes` keeps.
    fn replaced_maximum(&self, name: &str) -> Option<Sourced<&'a str>> {
        let is_maximum = matches!(name, RETENTION_RANGE_BYTES | RETENTION_TOPIC_BYTES);
        (is_maximum && self.chosen(RETENTION_BYTES)?.source == Source::Topic).then(|| Source::Topic.of(OFF))
    }

    /// Only a group can set these, so they hide no value of the cluster.
    fn of_ordered_group(&self, name: &str) -> Option<Sourced<&'a str>> {
        let value = super::share::default_with_order(name)?;
        (self.own.switch(super::KEY_ORDER) == Some(true)).then(|| Source::Default.of(value))
    }

    fn of_policy(&self, name: &str) -> Option<Sourced<&'a str>> {
        match self.policy {
            Binding::None => None,
            Binding::Defined(policy) if name == RETENTION_BYTES => {
                policy.get(RETENTION_RANGE_BYTES).map(|_| Source::Policy.of(OFF))
            }
            Binding::Defined(policy) => policy.get(name).map(|value| Source::Policy.of(value)),
            Binding::Undefined => Some(Source::UndefinedPolicy.of(match name {
                RETENTION_MS if self.own.expires_records() => {
                    self.cluster.get(UNDEFINED_POLICY_RETENTION_MS).value
                }
                REMOTE_STORAGE => "false",
                LOCAL_RETENTION_MS | LOCAL_RETENTION_BYTES => OFF,
                _ if is_retention_limit(name) => OFF,
                _ => return None,
            })),
        }
    }

    fn of_topic(&self, name: &str) -> Option<&'a str> {
        match name {
            RETENTION_MS | RETENTION_BYTES | RETENTION_RANGE_BYTES | RETENTION_TOPIC_BYTES
                if !self.own.expires_records() =>
            {
                Some(OFF)
            }
            REMOTE_STORAGE if self.own.switch(REMOTE_COPY_DISABLE) == Some(true) => Some("false"),
            _ => self.explicit(name),
        }
    }

    /// The topic's own value, unless that asks to inherit one.
    fn explicit(&self, name: &str) -> Option<&'a str> {
        let is_local_limit = matches!(name, LOCAL_RETENTION_MS | LOCAL_RETENTION_BYTES);
        self.own.get(name).filter(|value| !(is_local_limit && *value == LOCAL_UNSET))
    }

    fn exemption_from_node_limit(&self) -> Option<Sourced<&'a str>> {
        let of_range = self.chosen(RETENTION_RANGE_BYTES).or_else(|| self.chosen(RETENTION_BYTES));
        let mut limits = of_range.into_iter().chain(self.chosen(RETENTION_TOPIC_BYTES));
        let off = limits.find(|limit| limit.value.parse::<u64>().is_err())?;
        Some(off.source.of(OFF))
    }

    /// Whatever does not parse is off, which for a limit deletes nothing.
    #[must_use]
    pub fn parse<T: FromStr>(&self, name: &str) -> Sourced<Option<T>> {
        self.get(name).map(|text| if text.is_empty() { None } else { text.parse().ok() })
    }
}

fn are_equivalent(name: &str, a: &str, b: &str) -> bool {
    match definition(name).map(|definition| definition.kind) {
        Some(Kind::Boolean) => is_true(a) == is_true(b),
        Some(Kind::Int(..) | Kind::Long(_)) => a.parse::<u64>().ok() == b.parse().ok(),
        _ => a == b,
    }
}

impl Defaults {
    /// The value in effect. It is empty for a name that the table lacks.
    #[must_use]
    pub fn get(&self, name: &str) -> Sourced<&str> {
        self.candidates(name).into_iter().flatten().next().expect("there is always a default")
    }

    /// The value of each source that has one, from the strongest to the default.
    #[must_use]
    pub fn candidates(&self, name: &str) -> [Option<Sourced<&str>>; 4] {
        let default = definition(name).map_or("", |definition| definition.default);
        [
            self.broker.get(name).map(|value| Source::Broker.of(value)),
            self.live.get(name).map(|value| Source::Cluster.of(value)),
            self.environment
                .get(name)
                .filter(|value| *value != default)
                .map(|value| Source::Environment.of(value)),
            Some(Source::Default.of(self.inferred.get(name).unwrap_or(default))),
        ]
    }

    /// The node's own limit, if that applies in place of `value`. Tools still read `value`, or they would see drift.
    #[must_use]
    pub fn cap(&self, name: &str, value: &str) -> Option<&str> {
        let cap = match name {
            SEGMENT_BYTES => self.environment.get(name)?,
            super::FETCH_BYTES => definition(name)?.default,
            _ => return None,
        };
        (value.parse::<u64>().ok()? > cap.parse::<u64>().ok()?).then_some(cap)
    }

    /// The value in effect of a count or limit, unless it is off.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name).value.parse().ok()
    }

    /// The value in effect of a switch.
    #[must_use]
    pub fn is_on(&self, name: &str) -> bool {
        is_true(self.get(name).value)
    }

    /// The layers of a topic that is not recalled.
    #[must_use]
    pub fn layers<'a>(&'a self, policy: Binding<'a>, own: &'a Settings) -> Layers<'a> {
        Layers { cluster: self, policy, own, is_recalled: false }
    }
}

impl TopicConfig {
    /// The age limit of segments that some consumer group has not read, or of a topic without groups.
    #[must_use]
    pub fn unread_age_limit(&self) -> Option<u64> {
        self.unread_age_ms_max.value.or(self.age_ms_max.value)
    }

    /// The age limit of segments that every group has read. Never above the other one.
    #[must_use]
    pub fn read_age_limit(&self) -> Option<u64> {
        [self.read_age_ms_max, self.unread_age_ms_max, self.age_ms_max]
            .iter()
            .filter_map(|limit| limit.value)
            .min()
    }
}

impl<T> Sourced<T> {
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Sourced<U> {
        self.source.of(convert(self.value))
    }

    /// The value, if anything has set it.
    pub fn unless_default(self) -> Option<T> {
        (self.source != Source::Default).then_some(self.value)
    }

    /// The value, if it was set while the cluster ran.
    pub fn live(self) -> Option<T> {
        (!matches!(self.source, Source::Default | Source::Environment)).then_some(self.value)
    }

    /// Whether the topic or its policy has decided on it, and not the cluster.
    pub fn is_chosen(&self) -> bool {
        !matches!(self.source, Source::Default | Source::Environment | Source::Cluster | Source::Broker)
    }
}

impl Source {
    pub fn of<T>(self, value: T) -> Sourced<T> {
        Sourced { value, source: self }
    }

    /// Its name in responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Environment => "environment",
            Self::Cluster => "cluster",
            Self::Broker => "broker",
            Self::Group => "group",
            Self::Topic => "topic",
            Self::Policy => "policy",
            Self::UndefinedPolicy => "undefined_policy",
            Self::Recall => "recall",
        }
    }
}
