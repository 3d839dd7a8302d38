//! Fields of the operations that change settings, or predict what a change would delete.

use bytes::Bytes;
use types::codec::Codec;
use types::{limits, settings};

use crate::{Reason, Str};

/// Names from [`types::settings`] with their values as text. Null removes a setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct SettingChanges(#[codec(len = ..=settings::COUNT_MAX)] pub Vec<(Bytes, Str)>);

impl From<settings::Changes> for SettingChanges {
    fn from(changes: settings::Changes) -> Self {
        Self(changes.into_iter().map(|(name, value)| (name.into(), value.map(Bytes::from))).collect())
    }
}

/// Whose settings an operation reads or changes.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum ConfigScope {
    Cluster = 0,
    /// The policy with this name.
    Policy(Str) = 1,
    /// The topic with this name.
    Topic(Str) = 2,
    /// The node with this broker id, or else with this name.
    Broker(Str) = 3,
    /// The Kafka consumer group with this id.
    Group(Str) = 4,
}

impl ConfigScope {
    /// The scope in the table of settings.
    #[must_use]
    pub fn kind(&self) -> settings::Scope {
        match self {
            Self::Cluster => settings::Scope::Cluster,
            Self::Policy(_) => settings::Scope::Policy,
            Self::Topic(_) => settings::Scope::Topic,
            Self::Broker(_) => settings::Scope::Broker,
            Self::Group(_) => settings::Scope::Group,
        }
    }

    /// Why a change of these settings was refused, where the description of `reason` does not tell.
    #[must_use]
    pub fn explain(&self, reason: Reason) -> Option<&'static str> {
        match (self, reason) {
            (Self::Group(_), Reason::GroupActive) => {
                Some("malachi.key.order cannot change while the group has members.")
            }
            (Self::Group(_), Reason::WrongGroupKind) => {
                Some("malachi.key.order is for share groups, and an ordinary consumer group has this name.")
            }
            _ => None,
        }
    }
}

impl Reason {
    /// The refusal of a name or value that `scope` cannot have.
    #[must_use]
    pub fn invalid_setting(scope: settings::Scope) -> Self {
        match scope {
            settings::Scope::Cluster | settings::Scope::Broker | settings::Scope::Group => {
                Self::InvalidSetting
            }
            settings::Scope::Policy => Self::InvalidPolicy,
            settings::Scope::Topic => Self::InvalidTopicSetting,
        }
    }
}

/// A change that may lower a topic's retention limits, or make compaction remove its records sooner.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum RetentionChange {
    /// As in `alter_topic`.
    Alter(SettingChanges) = 0,
    /// As in `bind_topic_policy`.
    Bind(Str) = 1,
    /// A new definition of the topic's policy, as in `define_policy`.
    Define(Bytes) = 2,
    /// As in `configure`, for the cluster or a policy.
    Configure(ConfigScope, SettingChanges) = 3,
    /// Ends an import, during which no limit applies.
    FinishImport = 4,
    /// Removes the definition of the topic's policy, as a forced `delete_policy` does.
    Undefine = 5,
}

/// Asks which of a topic's records are beyond the limits only after a change.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct PreviewRetention {
    pub topic: Str,
    pub change: RetentionChange,
    /// The range number, end offset and bytes of active segments, which the metadata does not have.
    #[codec(len = ..=2 * limits::ACTIVE_RANGES_PER_TOPIC_MAX)]
    pub active: Vec<(u64, u64, u64)>,
}
