//! Topics that are copied from a Kafka cluster with their offsets.
//!
//! A topic is importing from its creation, and never again once it has finished. A node with stale metadata can
//! therefore refuse a producer wrongly, but never admit one.

use types::codec::Codec;

use super::{Life, Topic};

/// Where a topic comes from.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Origin {
    /// The importer's name for the original.
    pub source: String,
}

impl Topic {
    /// Whether only the importer may append. Retention and compaction wait too, so that it can compare the records.
    /// An undelete resumes the import, so this also holds for a deleted topic.
    #[must_use]
    pub fn is_importing(&self) -> bool {
        self.life.undeleted() == Life::Following
    }

    /// Whether the topic is or was imported from `source`.
    #[must_use]
    pub fn comes_from(&self, source: &str) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.source == source)
    }
}
