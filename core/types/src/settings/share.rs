//! The settings of Kafka's share groups, which a cluster accepts from machine version 5 on.

use std::time::Duration;

use super::is_true;
use crate::TopicName;

/// Where a share group begins in a topic that it has not read before.
pub const SHARE_OFFSET_RESET: &str = "share.auto.offset.reset";
/// Whether a share group receives the records of open and aborted transactions.
pub const SHARE_ISOLATION: &str = "share.isolation.level";
/// How long a member holds a record.
pub const SHARE_LOCK_MS: &str = "share.record.lock.duration.ms";
/// How often a record is delivered before it is dead.
pub const SHARE_DELIVERY_LIMIT: &str = "share.delivery.count.limit";
/// The offsets of one partition that a share group may have locked and not finished.
pub const SHARE_LOCKS: &str = "share.partition.max.record.locks";
/// Whether a member may renew its locks.
pub const SHARE_RENEWAL: &str = "share.renew.acknowledge.enable";
/// The interval of heartbeats in a share group.
pub const SHARE_HEARTBEAT_MS: &str = "share.heartbeat.interval.ms";
/// The session timeout in a share group.
pub const SHARE_SESSION_MS: &str = "share.session.timeout.ms";
/// Members of a share group.
pub const SHARE_GROUP_SIZE: &str = "group.share.max.size";
/// The wait before a record's second delivery, which doubles with each further one.
pub const RETRY_BACKOFF_MS: &str = "malachi.retry.backoff.ms";
/// Whether a share group gets each key's records one at a time and in order. It needs machine version 6.
pub const KEY_ORDER: &str = "malachi.key.order";
/// How long after its append a share group gets a record. It needs machine version 7.
pub const DELIVERY_DELAY_MS: &str = "malachi.delivery.delay.ms";
/// The header that has a record's earliest time of delivery, or empty. It needs machine version 7.
pub const DELIVERY_TIME_HEADER: &str = "malachi.delivery.time.header";
/// The topic that receives a share group's dead records, or empty.
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// Whether a dead letter has the key, value and headers of its record.
pub const DEAD_LETTER_COPY: &str = "errors.deadletterqueue.copy.record.enable";
/// Whether a topic may receive dead letters.
pub const ACCEPTS_DEAD_LETTERS: &str = "errors.deadletterqueue.group.enable";

/// The user who last set [`DEAD_LETTER_TOPIC`] or [`DEAD_LETTER_COPY`], and whose permissions each dead letter needs.
///
/// It is stored among a group's settings. It is not in the table, so no client can set it or is shown it as one.
/// Its value may be more than a name: `core/broker/src/auth/recorded.rs` describes the forms.
pub const DEAD_LETTER_USER: &str = "malachi.dead.letter.user";

/// The default that [`KEY_ORDER`] gives a setting in place of the table's, which is Kafka's.
///
/// A key's later records depend on the one that fails. So its deliveries should outlast a short outage, and its dead
/// letter should tell what the key has gone without.
pub(super) fn default_with_order(name: &str) -> Option<&'static str> {
    match name {
        RETRY_BACKOFF_MS => Some("1000"),
        DEAD_LETTER_COPY => Some("true"),
        _ => None,
    }
}

/// Whether a cluster can have this value only once it offers share groups.
#[must_use]
pub fn needs_share_groups(name: &str, value: &str) -> bool {
    match name {
        ACCEPTS_DEAD_LETTERS => is_true(value),
        RETRY_BACKOFF_MS | KEY_ORDER | DEAD_LETTER_TOPIC | DEAD_LETTER_COPY | DEAD_LETTER_USER => true,
        _ => ["share.", "group.share.", "malachi.delivery."].iter().any(|prefix| name.starts_with(prefix)),
    }
}

/// Whether any of the changes sets such a value. Every cluster can remove one.
#[must_use]
pub fn changes_need_share_groups(changes: &super::Changes) -> bool {
    changes.iter().any(|(name, value)| value.as_ref().is_some_and(|value| needs_share_groups(name, value)))
}

/// Whether any of the changes sets a value that release 0.6 does not know. Every cluster can remove one.
#[must_use]
pub fn changes_need_release_0_7(changes: &super::Changes) -> bool {
    [DELIVERY_DELAY_MS, DELIVERY_TIME_HEADER]
        .iter()
        .any(|name| changes.get(*name).is_some_and(Option::is_some))
}

/// Why a group cannot have this [`DEAD_LETTER_TOPIC`]. The topic need not exist yet.
pub(super) fn dead_letter_topic_problem(name: &str) -> Option<&'static str> {
    if name.starts_with("__") {
        Some("DLQ topic name must not start with '__'")
    } else if !name.is_empty() && TopicName::new(name.as_bytes()).is_err() {
        Some("no topic can have this name")
    } else {
        None
    }
}

/// The value of [`SHARE_OFFSET_RESET`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Latest,
    Earliest,
    /// The first record that is at most this old.
    ByDuration(Duration),
}

impl OffsetReset {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "latest" => Some(Self::Latest),
            "earliest" => Some(Self::Earliest),
            _ => iso_duration(text.strip_prefix("by_duration:")?).map(Self::ByDuration),
        }
    }
}

/// Parses `PnDTnHnMn.nS` of ISO 8601. Like Java, it takes either case, and needs at least one of the four parts.
fn iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (mut date, mut time) = text.split_once('T').unwrap_or((text, ""));
    let days = take_part(&mut date, 'D', 86_400)?;
    let hours = take_part(&mut time, 'H', 3600)?;
    let minutes = take_part(&mut time, 'M', 60)?;
    let seconds = if time.is_empty() { Duration::ZERO } else { decimal_seconds(time.strip_suffix('S')?)? };
    let total = days.checked_add(hours)?.checked_add(minutes)?.checked_add(seconds)?;
    // Record timestamps are signed milliseconds.
    (date.is_empty() && i64::try_from(total.as_millis()).is_ok()).then_some(total)
}

/// Removes a leading number with this unit from `text`. A missing part is zero.
fn take_part(text: &mut &str, unit: char, unit_seconds: u64) -> Option<Duration> {
    let Some((number, rest)) = text.split_once(unit) else { return Some(Duration::ZERO) };
    *text = rest;
    let count: u64 = number.parse().ok()?;
    count.checked_mul(unit_seconds).map(Duration::from_secs)
}

fn decimal_seconds(text: &str) -> Option<Duration> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if fraction.len() > 9 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let nanos = format!("{fraction:0<9}").parse().ok()?;
    Some(Duration::new(whole.parse().ok()?, nanos))
}

#[cfg(test)]
mod tests {
    use super::super::{Scope, Settings, check, of_scope};
    use super::*;

    #[test]
    fn durations_are_those_of_java() {
        let parse = |text: &str| OffsetReset::parse(&format!("by_duration:{text}"));
        for (text, millis) in
            [("PT0S", 0), ("P2D", 172_800_000), ("pt1h30m", 5_400_000), ("P1DT1M0.25S", 86_460_250)]
        {
            assert_eq!(parse(text), Some(OffsetReset::ByDuration(Duration::from_millis(millis))), "{text}");
        }
        let too_long = format!("PT{}.999999999S", u64::MAX);
        for text in
            ["", "P", "PT", "P1DT", "1H", "P1H", "PT1D", "PT1M1H", "PT-1S", "-PT1S", "PT1.5H", &too_long]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn values_have_their_ranges() {
        for (name, good, bad) in [
            (SHARE_OFFSET_RESET, "earliest", "none"),
            (SHARE_OFFSET_RESET, "by_duration:PT1H", "by_duration"),
            (SHARE_ISOLATION, "read_committed", "committed"),
            (SHARE_LOCK_MS, "1000", "999"),
            (SHARE_LOCK_MS, "3600000", "3600001"),
            (SHARE_DELIVERY_LIMIT, "2", "1"),
            (SHARE_DELIVERY_LIMIT, "1000", "1001"),
            (SHARE_LOCKS, "100", "99"),
            (SHARE_LOCKS, "10000", "10001"),
            (RETRY_BACKOFF_MS, "900000", "900001"),
            (DELIVERY_DELAY_MS, "0", "-1"),
            (DELIVERY_DELAY_MS, "31536000000", "31536000001"),
            (DELIVERY_TIME_HEADER, "", "run\nat"),
            (DELIVERY_TIME_HEADER, "Run At", &"h".repeat(257)),
            (DEAD_LETTER_TOPIC, "", "__dead"),
            (DEAD_LETTER_TOPIC, "_dead", "@kafka-1"),
        ] {
            let accepts = |value| check(Scope::Group, name, Some(value)).is_ok();
            assert!(accepts(good) && !accepts(bad), "{name}: {good}, {bad}");
        }
    }

    #[test]
    fn only_a_stored_group_has_a_dead_letter_user() {
        assert!(check(Scope::Group, DEAD_LETTER_USER, Some("admin")).is_err());
        assert!(check(Scope::Group, DEAD_LETTER_USER, None).is_err());
        let stored = Settings::default().with(DEAD_LETTER_USER, "admin");
        assert!(stored.is_valid(Scope::Group) && !stored.is_valid(Scope::Cluster));
    }

    /// Release 0.4 refuses any other, so the members of a Raft group would disagree during an upgrade.
    #[test]
    fn groups_have_only_four_settings_without_share_groups() {
        let old = of_scope(Scope::Group).filter(|row| !needs_share_groups(row.name, row.default));
        assert_eq!(old.count(), 4);
        assert!(!needs_share_groups(ACCEPTS_DEAD_LETTERS, "false"));
        assert!(needs_share_groups(ACCEPTS_DEAD_LETTERS, "TRUE"));
    }
}
