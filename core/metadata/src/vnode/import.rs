//! Topics that are copied from a Kafka cluster with their offsets.
//!
//! A topic is importing from its creation, and never again once it has finished. A node with stale metadata can
//! therefore refuse a producer wrongly, but never admit one.

use types::TopicId;
use types::codec::Codec;

use super::tables::Tables;
use super::{Refusal, Reply, Topic};

/// Where a topic comes from.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Import {
    /// The importer's name for the original.
    pub source: String,
    pub is_finished: bool,
}

impl Topic {
    /// Whether only the importer may append. Retention and compaction wait too, so that it can compare the records.
    #[must_use]
    pub fn is_importing(&self) -> bool {
        self.import.as_ref().is_some_and(|import| !import.is_finished)
    }

    /// Whether the topic is or was imported from `source`.
    #[must_use]
    pub fn comes_from(&self, source: &str) -> bool {
        self.import.as_ref().is_some_and(|import| import.source == source)
    }
}

impl Tables {
    pub(super) fn finish_import(&mut self, topic: TopicId) -> Result<Reply, Refusal> {
        let row = self.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)?;
        row.import.iter_mut().for_each(|import| import.is_finished = true);
        Ok(Reply::TopicAltered)
    }
}
