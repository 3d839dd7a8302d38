//! Fields of the operations that change a topic's settings, or predict what a change would delete.

use bytes::Bytes;
use types::codec::Codec;
use types::{limits, settings};

use crate::Str;

/// Names from [`types::settings`] with their values as text. Null removes a setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct SettingChanges(#[codec(len = ..=settings::COUNT_MAX)] pub Vec<(Bytes, Str)>);

/// A change that may lower a topic's retention limits.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum RetentionChange {
    /// As in `alter_topic`.
    Alter(SettingChanges) = 0,
    /// As in `bind_topic_policy`.
    Bind(Str) = 1,
    /// A new definition of the topic's policy, as in `define_policy`.
    Define(Bytes) = 2,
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
