//! Resolves the topic and node ids in log events to names.

use std::collections::HashMap;
use std::mem;

use types::{NodeId, RangeId, TopicId};

use crate::telemetry::truncate;

/// Entries per generation of a [`NameCache`].
pub(super) const GENERATION_MAX: usize = 1024;

/// An id that has a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Id {
    Topic(TopicId),
    Node(NodeId),
}

/// The current metadata.
pub(crate) trait NameSource {
    fn name(&self, id: Id) -> Option<&str>;
}

impl NameSource for broker::Node {
    fn name(&self, id: Id) -> Option<&str> {
        match id {
            Id::Topic(topic) => self.lookup_topic_name(topic),
            Id::Node(node) => self.lookup_node_name(node),
        }
    }
}

/// Recently seen names, for log lines that follow a deletion and for tasks that cannot read the metadata. Ids
/// are never reused, so entries need no invalidation. Two generations approximate LRU eviction.
#[derive(Debug, Default)]
pub(crate) struct NameCache {
    current: HashMap<Id, String>,
    previous: HashMap<Id, String>,
}

impl NameCache {
    /// Caches and returns `latest`, truncated. Falls back to the cached name if `latest` is absent or empty.
    pub(crate) fn resolve(&mut self, id: Id, latest: Option<&str>) -> Option<String> {
        let Self { current, previous } = self;
        let latest = latest.filter(|name| !name.is_empty()).map(|name| truncate(name).to_owned());
        let name = latest.or_else(|| current.get(&id).or_else(|| previous.get(&id)).cloned())?;
        if current.len() >= GENERATION_MAX {
            *previous = mem::take(current);
        }
        current.insert(id, name.clone());
        Some(name)
    }
}

/// Looks names up in the metadata, then in the cache. An unknown name is `None`, which omits the log field.
pub(super) struct Names<'a> {
    pub(super) source: &'a dyn NameSource,
    pub(super) cache: &'a mut NameCache,
}

impl Names<'_> {
    /// The name of the topic that `range` belongs to.
    pub(super) fn topic(&mut self, range: RangeId) -> Option<String> {
        self.resolve(Id::Topic(range.topic))
    }

    pub(super) fn node(&mut self, node: NodeId) -> Option<String> {
        self.resolve(Id::Node(node))
    }

    fn resolve(&mut self, id: Id) -> Option<String> {
        self.cache.resolve(id, self.source.name(id))
    }
}

/// Joins names with commas. An unknown name is `?`, so that the list lines up with its list of ids.
pub(super) fn join(names: impl Iterator<Item = Option<String>>) -> String {
    names.map(|name| name.unwrap_or_else(|| "?".to_owned())).collect::<Vec<_>>().join(",")
}
