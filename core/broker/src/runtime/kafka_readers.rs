//! The names under which this node's open Kafka connections have read, and the topic that each name meant then.

use std::sync::Arc;

use metadata::vnode::Usage;
use types::collections::SortedMap;
use types::{TopicId, TopicName};

use crate::api::event::ConnectionId;

/// Names of all connections together. One user gets half of what the others leave.
const NAMES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct KafkaReaders {
    connections: SortedMap<ConnectionId, Reader>,
    usage: Usage,
}

#[derive(Debug, Default)]
struct Reader {
    user: Arc<str>,
    /// `None` if the client came with an offset while no topic had the name.
    topics: SortedMap<TopicName, Option<TopicId>>,
    /// A name did not fit in the table, so the connection counts for all that it does not list.
    is_incomplete: bool,
}

impl KafkaReaders {
    /// Notes that a connection has an offset under `name`.
    pub(crate) fn record(
        &mut self,
        connection: ConnectionId,
        user: &Arc<str>,
        name: &TopicName,
        topic: Option<TopicId>,
    ) {
        let reader = self
            .connections
            .entry(connection)
            .or_insert_with(|| Reader { user: user.clone(), ..Reader::default() });
        if let Some(known) = reader.topics.get_mut(name) {
            *known = topic.or(*known);
        } else if self.usage.room(&reader.user, NAMES_MAX) > 0 {
            reader.topics.insert(name.clone(), topic);
            self.usage.replace(&reader.user, 0, 1);
        } else {
            reader.is_incomplete = true;
        }
    }

    /// Whether the connection has had an offset under `name`.
    pub(crate) fn knows_name(&self, connection: ConnectionId, name: &TopicName) -> bool {
        self.connections.get(&connection).is_some_and(|reader| reader.topics.contains_key(name))
    }

    /// Whether the connection's last offset under `name` was not one in `topic`.
    pub(crate) fn knows_other_topic(
        &self,
        connection: ConnectionId,
        name: &TopicName,
        topic: TopicId,
    ) -> bool {
        let known = self.connections.get(&connection).and_then(|reader| reader.topics.get(name));
        known.is_some_and(|known| *known != Some(topic))
    }

    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        if let Some(reader) = self.connections.remove(&connection) {
            self.usage.replace(&reader.user, reader.topics.len(), 0);
        }
    }

    /// The user of a connection that may have an offset under `name`, other than one in the topic `returning`.
    pub(crate) fn find(&self, name: &TopicName, returning: Option<TopicId>) -> Option<Arc<str>> {
        let has_other_offset = |reader: &&Reader| match reader.topics.get(name) {
            Some(topic) => returning.is_none() || *topic != returning,
            None => reader.is_incomplete,
        };
        self.connections.values().find(has_other_offset).map(|reader| reader.user.clone())
    }
}
