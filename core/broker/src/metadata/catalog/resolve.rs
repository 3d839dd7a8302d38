//! Finds a topic for a client's request. `tidy` keeps the code that serves clients from looking in other ways.

use bytes::Bytes;
use metadata::vnode::{Absent, Live};
use types::{TopicId, TopicName};
use wire::Reason;

use super::Catalog;

/// What a topic is looked up by: its id, its name, or a name that is not validated yet.
pub(crate) trait Key {
    fn id_in(self, catalog: &Catalog) -> Result<TopicId, Absent>;
}

impl Catalog {
    /// The topic, unless it is in the trash or unknown. The answer is only as fresh as the local metadata.
    pub(crate) fn resolve(&self, key: impl Key) -> Result<Live<'_>, Absent> {
        let id = key.id_in(self)?;
        match self.state_for(id).resolve(id) {
            Err(Absent::NotLoaded) if self.has_tombstone(id) || self.is_topic_loaded(id) => Err(Absent::Gone),
            found => found,
        }
    }

    /// Whether the topic is known to be trashed or purged.
    pub(crate) fn is_gone(&self, topic: TopicId) -> bool {
        matches!(self.resolve(topic), Err(Absent::Gone))
    }

    /// See [`Live::for_kafka`].
    pub(crate) fn resolve_for_kafka(&self, key: impl Key) -> Result<Live<'_>, Absent> {
        self.resolve(key)?.for_kafka()
    }
}

/// The error for a request that has passed a read barrier if its topic was missing. One that loses its topic later
/// fails as `Unavailable`, because the name may belong to a new topic by then.
pub(crate) fn absent_reason(absent: Absent) -> Reason {
    match absent {
        Absent::Gone => Reason::NoSuchTopic,
        Absent::NotLoaded => Reason::Unavailable,
    }
}

impl Key for TopicId {
    fn id_in(self, _: &Catalog) -> Result<TopicId, Absent> {
        Ok(self)
    }
}

impl Key for &TopicName {
    fn id_in(self, catalog: &Catalog) -> Result<TopicId, Absent> {
        match catalog.topic_by_name(self) {
            Some((id, _)) => Ok(id),
            None if catalog.is_name_loaded(self) => Err(Absent::Gone),
            None => Err(Absent::NotLoaded),
        }
    }
}

impl Key for &Bytes {
    fn id_in(self, catalog: &Catalog) -> Result<TopicId, Absent> {
        match catalog.topic(self) {
            Some(id) => Ok(id),
            None => TopicName::new(self).map_err(|_| Absent::Gone)?.id_in(catalog),
        }
    }
}
