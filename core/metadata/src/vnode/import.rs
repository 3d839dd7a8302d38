//! Topics that are copied from a Kafka cluster with their offsets.
//!
//! A topic is importing from its creation, and never again once it has finished. A node with stale metadata can
//! therefore refuse a producer wrongly, but never admit one.

use types::codec::Codec;
use types::{Offset, RangeId, RangeSeq, TopicId, WallTime};

use super::tables::Tables;
use super::{CreateTopic, Refusal, Reply, Settings, Topic, Vnode};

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

impl Vnode {
    pub(super) fn begin_import(
        &mut self,
        create: CreateTopic,
        settings: Settings,
        source: String,
        starts: &[Offset],
    ) -> Result<Reply, Refusal> {
        if !starts.iter().all(Offset::is_bounded) {
            return Err(Refusal::InvalidLength);
        }
        let topic = create.id;
        let reply = self.create_fixed_topic(create, starts.len() as u64, settings)?;
        for (seq, start) in (0..).zip(starts) {
            let range =
                self.tables.ranges.get_mut(RangeId { topic, seq: RangeSeq(seq) }).expect("created above");
            // The earlier offsets count as expired long ago, so they cannot hide the original of a producer's retry.
            (range.sealed_end, range.removed_until) = (*start, WallTime(1));
        }
        let row = self.tables.topics.get_mut(topic).expect("created above");
        row.import = Some(Box::new(Import { source, is_finished: false }));
        Ok(reply)
    }
}

impl Tables {
    pub(super) fn finish_import(&mut self, topic: TopicId) -> Result<Reply, Refusal> {
        let row = self.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)?;
        row.import.iter_mut().for_each(|import| import.is_finished = true);
        Ok(Reply::TopicAltered)
    }
}
