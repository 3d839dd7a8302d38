//! Topics that are copied from a Kafka cluster with their offsets.
//!
//! A topic is importing from its creation, and never again once it has finished. A node with stale metadata can
//! therefore refuse a producer wrongly, but never admit one.

use types::codec::Codec;
use types::mirror::{Progress, Report};
use types::settings::Changes;
use types::{Offset, RangeSeq, TopicId, WallTime};

use super::tables::Tables;
use super::{Attribution, Life, Refusal, Reply, Topic};

/// Where a topic comes from.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Origin {
    /// The importer's name for the original.
    pub source: String,
    pub progress: Progress,
}

impl Origin {
    /// A restore may end before the records for which the times stand.
    pub(super) fn restored(&self) -> Self {
        let progress = Progress { caught_up_at: None, checkpoint_at: None, ..self.progress.clone() };
        Self { source: self.source.clone(), progress }
    }
}

impl Topic {
    /// Whether it was imported from the topic with this id. The importer's name for that ends with it, as a UUID.
    #[must_use]
    pub fn is_copy_of(&self, id: types::TopicId) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.source.replace('-', "").ends_with(&id.to_string()))
    }

    /// Whether only the importer may append. Retention waits too, because the topic follows its source's starts.
    /// An undelete resumes the import, so this also holds for a deleted topic.
    #[must_use]
    pub fn is_importing(&self) -> bool {
        self.life.undeleted() == Life::Following
    }

    /// `None` unless the topic is importing, and not deleted.
    #[must_use]
    pub fn mirror(&self) -> Option<&Origin> {
        self.origin.as_deref().filter(|_| self.life == Life::Following)
    }

    /// Whether the topic is or was imported from `source`.
    #[must_use]
    pub fn comes_from(&self, source: &str) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.source == source)
    }
}

impl Tables {
    pub(super) fn grow_import(&mut self, id: TopicId, total: u32, by: Attribution) -> Result<Reply, Refusal> {
        let topic = self.topics.get(id).ok_or(Refusal::NoSuchTopic)?;
        if topic.mirror().is_none() {
            return Err(Refusal::NotImporting);
        }
        if topic.partition_count() >= total as usize {
            return Ok(Reply::TopicAltered);
        }
        self.grow(id, total.into(), by, Vec::new())
    }

    pub(super) fn trim_import(
        &mut self,
        id: TopicId,
        starts: &[(RangeSeq, Offset)],
    ) -> Result<Reply, Refusal> {
        self.topics.get(id).ok_or(Refusal::NoSuchTopic)?.mirror().ok_or(Refusal::NotImporting)?;
        self.trim_ranges(id, starts)
    }

    pub(super) fn report_import(
        &mut self,
        id: TopicId,
        report: Report,
        changes: Changes,
        now: WallTime,
    ) -> Result<Reply, Refusal> {
        let topic = self.topics.get_mut(id).ok_or(Refusal::NoSuchTopic)?;
        let mut origin = topic.mirror().ok_or(Refusal::NotImporting)?.clone();
        topic.configure(changes)?;
        origin.progress.record(report, now);
        topic.origin = Some(Box::new(origin));
        Ok(Reply::TopicAltered)
    }
}
