//! The settings in effect for one share group.

use std::sync::Arc;
use std::time::Duration;

use types::TopicName;
use types::codec::Codec;
pub use types::settings::OffsetReset;
use types::settings::{self, Layers};

/// What applies to a share group, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareConfig {
    /// Where the group begins in a topic that it has not read before.
    pub offset_reset: OffsetReset,
    /// Whether the records of open and aborted transactions are left out.
    pub is_committed: bool,
    /// Whether a record is delivered only once all earlier records of its key in its partition are finished.
    pub is_ordered: bool,
    pub lock_duration: Duration,
    /// The deliveries after which a record is dead, unless the group [keeps it](Self::keeps_failed). At least 2.
    pub delivery_limit: u16,
    /// The offsets of one partition that may have been locked and not finished.
    pub locks_max: u64,
    pub can_renew: bool,
    /// Always shorter than `session_timeout`.
    pub heartbeat_interval: Duration,
    pub session_timeout: Duration,
    pub members_max: usize,
    /// The wait before a record's second delivery.
    pub backoff: Duration,
    /// `None` if every record is due at once.
    pub delay: Option<Delay>,
    /// Without a target, dead records are discarded.
    pub dead_letters: Option<DeadLetterTarget>,
}

/// When a share group's records are due. A record waits for both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Delay {
    pub after_append_ms: u64,
    /// The name of the header that has a record's earliest time.
    pub header: Option<Arc<str>>,
}

/// Where a share group's dead records go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterTarget {
    pub topic: TopicName,
    /// Whether a dead letter has the key, value and headers of its record.
    pub copies_record: bool,
    /// Who configured the target. Each dead letter needs this user's permissions.
    ///
    /// This is the stored text, which may be more than a name: `core/broker/src/auth/recorded.rs` describes the forms.
    pub user: Arc<str>,
}

impl ShareConfig {
    /// The configuration of the group whose settings are the `own` of `layers`.
    #[must_use]
    pub fn of(layers: Layers<'_>) -> Self {
        // Every stored value has been checked against its range.
        let number = |name: &str| layers.parse::<u64>(name).value.unwrap_or_default();
        let duration = |name: &str| Duration::from_millis(number(name));
        let session_timeout = duration(settings::SHARE_SESSION_MS);
        let heartbeat = duration(settings::SHARE_HEARTBEAT_MS);
        let offset_reset = OffsetReset::parse(layers.get(settings::SHARE_OFFSET_RESET).value);
        let header = Some(layers.get(settings::DELIVERY_TIME_HEADER).value).filter(|name| !name.is_empty());
        let delay =
            Delay { after_append_ms: number(settings::DELIVERY_DELAY_MS), header: header.map(Arc::from) };
        Self {
            delay: (delay != Delay::default()).then_some(delay),
            offset_reset: offset_reset.unwrap_or(OffsetReset::Latest),
            is_committed: layers.get(settings::SHARE_ISOLATION).value == "read_committed",
            is_ordered: settings::is_true(layers.get(settings::KEY_ORDER).value),
            lock_duration: duration(settings::SHARE_LOCK_MS),
            delivery_limit: number(settings::SHARE_DELIVERY_LIMIT).try_into().unwrap_or(u16::MAX),
            locks_max: number(settings::SHARE_LOCKS),
            can_renew: settings::is_true(layers.get(settings::SHARE_RENEWAL).value),
            // The cluster's session timeout may have fallen below a group's own interval.
            heartbeat_interval: if heartbeat < session_timeout { heartbeat } else { session_timeout / 3 },
            session_timeout,
            members_max: number(settings::SHARE_GROUP_SIZE) as usize,
            backoff: duration(settings::RETRY_BACKOFF_MS),
            dead_letters: DeadLetterTarget::of(layers),
        }
    }

    /// Whether a record that has used its deliveries is tried again. To discard it would let its key go on without it.
    #[must_use]
    pub fn keeps_failed(&self) -> bool {
        self.is_ordered && self.dead_letters.is_none()
    }
}

impl Delay {
    /// The topic's age limit, if retention may delete records before their fixed delay is over.
    #[must_use]
    pub fn outlasted_limit_ms(&self, topic: &settings::TopicConfig) -> Option<u64> {
        topic.unread_age_limit().filter(|kept_ms| self.after_append_ms >= (*kept_ms).max(1))
    }
}

impl Default for ShareConfig {
    /// That of a group without settings, in a cluster without any.
    fn default() -> Self {
        let none = settings::Settings::default();
        Self::of(settings::Defaults::default().layers(settings::Binding::None, &none))
    }
}

impl DeadLetterTarget {
    fn of(layers: Layers<'_>) -> Option<Self> {
        let own = layers.own;
        Some(Self {
            topic: TopicName::new(own.get(settings::DEAD_LETTER_TOPIC)?.as_bytes()).ok()?,
            copies_record: settings::is_true(layers.get(settings::DEAD_LETTER_COPY).value),
            // No user has the empty name, so the records would wait instead of being discarded.
            user: own.get(settings::DEAD_LETTER_USER).unwrap_or_default().into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use types::settings::{Binding, Defaults, Settings};

    use super::*;

    #[test]
    fn defaults_are_those_of_kafka() {
        let expected = ShareConfig {
            offset_reset: OffsetReset::Latest,
            is_committed: false,
            is_ordered: false,
            lock_duration: Duration::from_secs(30),
            delivery_limit: 5,
            locks_max: 2000,
            can_renew: true,
            heartbeat_interval: Duration::from_secs(5),
            session_timeout: Duration::from_secs(45),
            members_max: types::limits::KAFKA_GROUP_MEMBERS_MAX,
            delay: None,
            backoff: Duration::ZERO,
            dead_letters: None,
        };
        assert_eq!(ShareConfig::default(), expected);
    }

    #[test]
    fn ordered_group_backs_off_and_copies_its_records_unless_it_says_otherwise() {
        let cluster = Defaults::default();
        let in_effect = |own: &Settings| {
            let config = ShareConfig::of(cluster.layers(Binding::None, own));
            (config.backoff, config.dead_letters.is_some_and(|target| target.copies_record))
        };
        let own =
            Settings::default().with(settings::KEY_ORDER, true).with(settings::DEAD_LETTER_TOPIC, "dead");
        assert_eq!(in_effect(&own), (Duration::from_secs(1), true));
        let own = own.with(settings::RETRY_BACKOFF_MS, 0).with(settings::DEAD_LETTER_COPY, false);
        assert_eq!(in_effect(&own), (Duration::ZERO, false));
    }

    #[test]
    fn group_overrides_the_cluster_and_heartbeats_fit_the_session() {
        let live = Settings::default()
            .with(settings::SHARE_DELIVERY_LIMIT, 7)
            .with(settings::SHARE_LOCKS, 300)
            .with(settings::SHARE_SESSION_MS, 9000);
        let cluster = Defaults { live, ..Defaults::default() };
        let own = Settings::default()
            .with(settings::SHARE_LOCKS, 400)
            .with(settings::SHARE_HEARTBEAT_MS, 10_000)
            .with(settings::DEAD_LETTER_TOPIC, "")
            .with(settings::DEAD_LETTER_COPY, true);
        let config = ShareConfig::of(cluster.layers(Binding::None, &own));
        assert_eq!(config.delivery_limit, 7);
        assert_eq!(config.locks_max, 400);
        assert_eq!(config.heartbeat_interval, Duration::from_secs(3));
        assert_eq!(config.dead_letters, None);

        let own = own.with(settings::DEAD_LETTER_TOPIC, "dead").with(settings::DEAD_LETTER_USER, "ann");
        let topic = TopicName::new(b"dead").unwrap();
        let target = DeadLetterTarget { topic, copies_record: true, user: "ann".into() };
        assert_eq!(ShareConfig::of(cluster.layers(Binding::None, &own)).dead_letters, Some(target));
    }
}
