//! A topic's own settings, and the commands that change them or depend on them.
//!
//! A value in effect comes from the bound policy if that sets it, else from the topic, else from the cluster.

use std::borrow::Cow;
use std::collections::BTreeMap;

use types::codec::Codec;
use types::settings::{
    self, BYTES_MAX, CLEANUP_POLICY, COUNT_MAX, MESSAGE_BYTES, MESSAGE_BYTES_DEFAULT, OFF, REPLICAS,
    RETENTION_BYTES, RETENTION_MS, RETENTION_TOPIC_BYTES, TIMESTAMP_TYPE,
};
use types::{SegmentId, TopicId};

use super::{Command, Refusal, Reply, Topic, Vnode};
use crate::cluster::{Cluster, Policy, PolicyName, Setting, Tiering};
use crate::machine;

/// Values as text, by the names in [`types::settings`]. The state machine only bounds them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_bounded)]
pub struct Settings(BTreeMap<String, String>);

/// Arguments of [`Command::AlterTopic`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Alteration {
    /// If the topic is still bound to this policy, it is unbound and takes these settings, before `changes`.
    pub adopt: Option<(PolicyName, Settings)>,
    /// `None` removes a setting. The settings that are not named stay.
    pub changes: BTreeMap<String, Option<String>>,
}

/// What a retention sweep knew when it decided to delete a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct ExpiryBasis {
    /// [`Topic::limits_digest`].
    pub limits: u64,
    /// [`Vnode::policy_epoch`] before the sweep confirmed its policies.
    pub policy_epoch: u64,
}

impl Settings {
    pub const REMOTE_STORAGE: &str = "remote.storage.enable";
    pub const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
    pub const LOCAL_RETENTION_MS: &str = "local.retention.ms";
    pub const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";

    /// Sets or removes the named settings.
    pub fn merge(&mut self, changes: impl IntoIterator<Item = (String, Option<String>)>) {
        for (name, value) in changes {
            match value {
                Some(value) => self.0.insert(name, value),
                None => self.0.remove(&name),
            };
        }
    }

    /// The changes that set all of these values.
    pub fn to_changes(&self) -> impl Iterator<Item = (String, Option<String>)> {
        self.0.iter().map(|(name, value)| (name.clone(), Some(value.clone())))
    }

    fn is_bounded(&self) -> bool {
        self.0.len() <= COUNT_MAX
            && self.0.iter().all(|(name, value)| name.len().max(value.len()) <= BYTES_MAX)
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Names and values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The largest batch that a Kafka producer may send, as compressed.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.get(MESSAGE_BYTES).and_then(|text| text.parse().ok()).unwrap_or(MESSAGE_BYTES_DEFAULT)
    }

    /// Whether Kafka consumers see append times in place of the producers' timestamps.
    #[must_use]
    pub fn uses_append_time(&self) -> bool {
        self.get(TIMESTAMP_TYPE) == Some("LogAppendTime")
    }

    /// Whether the cleanup policy has `compact`.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.get(CLEANUP_POLICY).is_some_and(|list| settings::items(list).any(|it| it == "compact"))
    }

    /// Whether the cleanup policy has `delete`. If not, neither the topic's limits nor the defaults apply.
    #[must_use]
    pub fn expires_records(&self) -> bool {
        self.get(CLEANUP_POLICY).is_none_or(|list| settings::items(list).any(|it| it == "delete"))
    }

    /// A limit. Whatever is not a number turns it off, which deletes nothing.
    #[must_use]
    pub fn limit(&self, name: &str) -> Setting<u64> {
        self.0.get(name).map_or(Setting::Inherit, |text| text.parse().map_or(Setting::Off, Setting::Value))
    }

    fn switch(&self, name: &str) -> Option<bool> {
        self.get(name).map(|text| text.eq_ignore_ascii_case("true"))
    }

    /// Whether the topic must leave the location, whatever its policy says. With these settings, Kafka deletes the
    /// remote records. We bring them back.
    #[must_use]
    pub fn is_recalled(&self) -> bool {
        self.switch(Self::REMOTE_STORAGE) == Some(false) && self.switch(Self::DELETE_ON_DISABLE) == Some(true)
    }

    /// The tiering of [`under`](Self::under), without a copy of the policy.
    #[must_use]
    pub fn tiering(&self, policy: &Policy) -> Tiering {
        let mut tiering = policy.tiering.clone();
        let is_paused = self.switch("remote.log.copy.disable") == Some(true);
        let enabled = if is_paused { Some(false) } else { self.switch(Self::REMOTE_STORAGE) };
        fill(&mut tiering.enabled, enabled.map_or(Setting::Inherit, Setting::Value));
        if self.is_recalled() {
            tiering.enabled = Setting::Value(false);
        }
        // -2 is Kafka's value for "not set".
        let limit = |name| if self.get(name) == Some("-2") { Setting::Inherit } else { self.limit(name) };
        fill(&mut tiering.local_age_ms_max, limit(Self::LOCAL_RETENTION_MS));
        fill(&mut tiering.local_bytes_max, limit(Self::LOCAL_RETENTION_BYTES));
        tiering
    }

    /// The replication factor, if one is set.
    #[must_use]
    pub fn replicas(&self) -> Option<u8> {
        self.get(REPLICAS).filter(|text| settings::check(REPLICAS, Some(text)).is_ok())?.parse().ok()
    }

    /// `policy`, with these settings where it sets nothing.
    #[must_use]
    pub fn under<'a>(&self, policy: &'a Policy) -> Cow<'a, Policy> {
        if self.0.is_empty() {
            return Cow::Borrowed(policy);
        }
        let mut policy = Policy { tiering: self.tiering(policy), ..policy.clone() };
        let expires = self.expires_records();
        let limit = |name| if expires { self.limit(name) } else { Setting::Off };
        fill(&mut policy.age_ms_max, limit(RETENTION_MS));
        fill(&mut policy.bytes_max, limit(RETENTION_BYTES));
        fill(&mut policy.topic_bytes_max, limit(RETENTION_TOPIC_BYTES));
        fill(&mut policy.placement.replicas, self.replicas().map_or(Setting::Inherit, Setting::Value));
        Cow::Owned(policy)
    }

    /// The settings that replace a policy in which release 0.2 kept the limits of topics. `None` for any other
    /// policy, and for one that an operator has given a field that no topic setting can hold.
    #[must_use]
    pub fn of_auto_policy(name: &str, policy: &Policy) -> Option<Self> {
        name.strip_prefix("auto.")?;
        let replicas = policy.placement.replicas.map(|count| u64::from(*count));
        let all = [
            (RETENTION_MS, &policy.age_ms_max),
            (RETENTION_TOPIC_BYTES, &policy.topic_bytes_max),
            (REPLICAS, &replicas),
        ];
        let set = all.into_iter().filter(|(_, setting)| **setting != Setting::Inherit);
        let text = |setting: &Setting<u64>| setting.value().map_or(OFF.to_owned(), u64::to_string);
        let settings = Self(set.map(|(name, setting)| (name.to_owned(), text(setting))).collect());
        (*settings.under(Policy::inherit()) == *policy).then_some(settings)
    }
}

fn fill<T>(setting: &mut Setting<T>, own: Setting<T>) {
    if let Setting::Inherit = setting {
        *setting = own;
    }
}

impl Cluster {
    /// The topic's tiering from its policy and its own settings, whether or not there is a location.
    /// An undefined policy may have forbidden uploads, so it turns them off, and sets no local limit.
    #[must_use]
    pub fn tiering_of(&self, topic: &Topic) -> Tiering {
        match topic.policy.as_ref().map_or(Some(Policy::inherit()), |name| self.policy(name.as_str())) {
            Some(policy) => topic.settings.tiering(policy),
            None => Tiering {
                enabled: Setting::Value(false),
                local_age_ms_max: Setting::Off,
                local_bytes_max: Setting::Off,
            },
        }
    }

    /// See [`Settings::of_auto_policy`]. Before machine version 3, every policy is an ordinary one.
    #[must_use]
    pub fn auto_policy(&self, name: &str) -> Option<Settings> {
        Settings::of_auto_policy(name, self.policy(name).filter(|_| self.version() >= machine::Version::V3)?)
    }

    /// The policies that are still to be replaced by topic settings.
    pub fn auto_policies(&self) -> impl Iterator<Item = &PolicyName> {
        let names = self.policies().map(|(name, _)| name);
        names.filter(|name| {
            self.auto_policy(name.as_str()).is_some() && self.is_policy_bindable(name.as_str())
        })
    }
}

impl Alteration {
    /// Replaces the topic's `auto.*` policy by its values, if it has one. No value in effect changes.
    #[must_use]
    pub fn adopting(cluster: &Cluster, topic: &Topic) -> Self {
        let adopt = |name: &PolicyName| cluster.auto_policy(name.as_str()).map(|own| (name.clone(), own));
        Self { adopt: topic.policy.as_ref().and_then(adopt), changes: BTreeMap::new() }
    }

    /// Changes the row, unless its settings would exceed their bounds or change the timestamps of stored records.
    pub fn apply_to(self, topic: &mut Topic) -> Result<(), Refusal> {
        let (mut policy, mut settings) = (topic.policy.clone(), topic.settings.clone());
        if let Some((_, adopted)) = self.adopt.filter(|(name, _)| topic.policy.as_ref() == Some(name)) {
            policy = None;
            settings.0.extend(adopted.0);
        }
        settings.merge(self.changes);
        if !settings.is_bounded() {
            return Err(Refusal::InvalidSettings);
        }
        if settings.uses_append_time() != topic.settings.uses_append_time() {
            return Err(Refusal::ImmutableSetting);
        }
        (topic.policy, topic.settings) = (policy, settings);
        Ok(())
    }
}

impl Topic {
    /// Changes with the topic's settings and with its binding.
    #[must_use]
    pub fn limits_digest(&self) -> u64 {
        machine::digest(&(self.policy.clone(), self.settings.clone()).to_bytes())
    }
}

impl Vnode {
    /// The number of [`Command::PoliciesChanged`] that were applied.
    #[must_use]
    pub fn policy_epoch(&self) -> u64 {
        self.policy_epoch
    }

    pub(super) fn alter_topic(&mut self, topic: TopicId, alteration: Alteration) -> Result<Reply, Refusal> {
        let topic = self.writable_tables(topic)?.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)?;
        alteration.apply_to(topic).map(|()| Reply::TopicAltered)
    }

    pub(super) fn expire_segment(
        &mut self,
        segment: SegmentId,
        basis: ExpiryBasis,
    ) -> Result<Reply, Refusal> {
        let is_stale = |topic: &Topic| {
            let has_new_policy = topic.policy.is_some() && basis.policy_epoch < self.policy_epoch;
            has_new_policy || topic.limits_digest() != basis.limits
        };
        if self.stored(segment.range.topic).is_some_and(is_stale) {
            return Err(Refusal::LimitsChanged);
        }
        self.execute(Command::DeleteSegment { segment })
    }
}
