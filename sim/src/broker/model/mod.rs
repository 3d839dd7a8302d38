//! The reference model, built from client requests and the node's replies.
//!
//! It tracks topics, ranges, positions, and each key's records in arrival order. It knows nothing of storage
//! formats or recovery. A write with an unknown outcome stays unknown until a reader receives or skips it,
//! which fixes the outcome permanently.
//!
//! - [`keyspace`] hashes keys with an independent implementation, and [`ranges`] predicts every split and
//!   merge.
//! - [`log`] holds the records. [`position`] counts how many of each key a reader has passed, so splits and
//!   merges do not affect it. [`read`] checks what readers receive.
//! - A topic that is deleted and recreated is a new incarnation that shares nothing with the old one.

mod group;
pub(super) mod keyspace;
mod log;
mod position;
mod ranges;
mod read;
mod segments;
mod stream;
mod times;
mod topic;

use std::rc::Rc;

use broker::RequestId;
use bytes::Bytes;
use types::TopicId;
use types::collections::SortedMap;

pub(super) use group::CursorOwner;
pub(super) use keyspace::Span;
pub(super) use log::{Outcome, RecordId};
pub(super) use position::Position;
pub(super) use ranges::{Change, Range, State};
pub(super) use read::{Page, PageBounds, ReaderKind};
pub(super) use segments::Segments;
pub(super) use stream::Stream;
pub(super) use times::SeekBounds;
pub(super) use topic::Topic;

use crate::invariants::{Violation, ensure};

/// Index into the world's list of calls.
pub(super) type CallId = usize;

/// Numbers the boots of the node from 0. A power loss is identified by the boot it ended.
pub(super) type BootId = u32;

/// The model's view of a cursor that the node issued.
#[derive(Clone, Debug)]
pub(super) struct IssuedCursor {
    /// Index of the topic incarnation in `Model::topics`.
    pub(super) topic: usize,
    pub(super) position: Rc<Position>,
    /// The group member that received the cursor, if any.
    pub(super) owner: Option<CursorOwner>,
}

/// A topic name and its current incarnation.
#[derive(Clone, Debug)]
pub(super) struct TopicSlot {
    pub(super) name: &'static str,
    /// Index of the topic incarnation in `Model::topics`.
    pub(super) current: Option<usize>,
    /// Keyspace bits of each in-flight create request.
    pub(super) creating: SortedMap<CallId, u8>,
    /// Keyspace bits of create requests with an unknown outcome.
    pub(super) unknown_creates: Vec<u8>,
    /// The id of a topic whose creation was logged but not yet acknowledged.
    pub(super) created_id: Option<TopicId>,
    /// Assignments logged before the creation, as (group, generation, member count).
    pub(super) early_assignments: Vec<(Bytes, u64, usize)>,
}

#[derive(Debug)]
pub(super) struct Model {
    pub(super) names: Vec<TopicSlot>,
    /// Every incarnation of every topic.
    pub(super) topics: Vec<Topic>,
    pub(super) segments: Segments,
    pub(super) cursors: SortedMap<Bytes, IssuedCursor>,
    /// The keys of `cursors`, in issue order.
    pub(super) issued: Vec<Bytes>,
    /// Open streams, by the request that opened them.
    pub(super) streams: SortedMap<RequestId, Stream>,
    pub(super) boot_id: BootId,
    /// The last boot that ended in a power loss.
    pub(super) power_lost: Option<BootId>,
    /// The highest wall-clock time the node has seen, in milliseconds.
    pub(super) wall_max: u64,
}

impl Model {
    pub(super) fn new(names: &[&'static str]) -> Self {
        let name = |name: &&'static str| TopicSlot {
            name,
            current: None,
            creating: SortedMap::new(),
            unknown_creates: Vec::new(),
            created_id: None,
            early_assignments: Vec::new(),
        };
        Self {
            names: names.iter().map(name).collect(),
            topics: Vec::new(),
            segments: Segments::default(),
            cursors: SortedMap::new(),
            issued: Vec::new(),
            streams: SortedMap::new(),
            boot_id: 0,
            power_lost: None,
            wall_max: 0,
        }
    }

    /// Returns the current incarnation of a topic name.
    pub(super) fn current(&self, name: usize) -> Option<&Topic> {
        self.names[name].current.map(|topic| &self.topics[topic])
    }

    /// Returns the index of the topic incarnation with this id.
    pub(super) fn by_id(&self, id: TopicId) -> Option<usize> {
        self.topics.iter().rposition(|topic| topic.id == id)
    }

    pub(super) fn index_of(&self, name: &[u8]) -> Option<usize> {
        self.names.iter().position(|known| known.name.as_bytes() == name)
    }

    /// Adds a topic incarnation and returns its index.
    pub(super) fn create_topic(&mut self, name: usize, id: TopicId, bits: u8) -> Result<usize, Violation> {
        ensure(self.by_id(id).is_none(), "INV-12", || {
            format!("topic {} was created with the reused id {id}", self.names[name].name)
        })?;
        let taken = self.names[name].current.is_some();
        ensure(!taken, "INV-12", || {
            format!("topic {} was created although it already exists", self.names[name].name)
        })?;
        let topic = self.topics.len();
        self.topics.push(Topic::new(name, self.names[name].name, id, bits));
        self.names[name].current = Some(topic);
        for (group, generation, members) in std::mem::take(&mut self.names[name].early_assignments) {
            self.on_assignment(topic, &group, generation, members);
        }
        Ok(topic)
    }

    /// Marks a topic incarnation as deleted.
    pub(super) fn delete_topic(&mut self, topic: usize) {
        let deleted = &mut self.topics[topic];
        deleted.deleted = true;
        let id = deleted.id;
        let name = deleted.name;
        self.names[name].current = None;
        self.segments.remove_ranges(|range| range.topic == id);
    }

    /// Records a cursor that the node issued, refining its position if it was issued before.
    pub(super) fn issue_cursor(&mut self, token: &Bytes, mut cursor: IssuedCursor) -> Rc<Position> {
        if let Some(known) = self.cursors.get(token) {
            let position = (*cursor.position).clone().refined(&known.position);
            cursor.position = Rc::new(position);
        } else {
            self.issued.push(token.clone());
        }
        let position = Rc::clone(&cursor.position);
        self.cursors.insert(token.clone(), cursor);
        position
    }

    /// Marks the outcome of every in-flight request as unknown.
    pub(super) fn on_crash(&mut self, power_loss: bool) {
        for topic in &mut self.topics {
            topic.on_crash(self.boot_id, self.wall_max);
        }
        for name in &mut self.names {
            let lost = std::mem::take(&mut name.creating);
            name.unknown_creates.extend(lost.into_values());
            name.created_id = None;
            name.early_assignments.clear();
        }
        self.segments.on_crash();
        self.streams.clear();
        if power_loss {
            self.power_lost = Some(self.boot_id);
        }
        self.boot_id += 1;
    }

    pub(super) fn on_ready(&mut self) {
        let boot_id = self.boot_id;
        self.topics.iter_mut().for_each(|topic| topic.on_ready(boot_id));
    }

    /// Records a rebalance. Member streams may restart from the group's committed position.
    pub(super) fn on_assignment(&mut self, topic: usize, group: &Bytes, generation: u64, members: usize) {
        let committed = self.topics[topic].possible_position(group);
        self.topics[topic].group(group).members.assignment = Some((generation, members));
        let key_hashes = &self.topics[topic].log.key_hashes;
        for stream in self.streams.values_mut().filter(|stream| stream.is_member(topic, group)) {
            stream.position.reassign(&committed, key_hashes);
        }
    }
}
