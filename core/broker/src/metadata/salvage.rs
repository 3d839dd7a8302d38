//! Rebuilds topic names and segment lengths from what is left of a Raft log, for the offline tools.
//!
//! Entries above the stored commit index are applied too, because that index lags after a crash. This hides
//! no acknowledged record: any proposed seal covers all of them.

use std::collections::BTreeMap;

pub use metadata::vnode::Segment;
use metadata::vnode::{Command, Vnode};
use raft::Image;
use storage::raft_log::{SalvagedGroup, SalvagedLog};
use types::{RaftIndex, SegmentId, TopicId, TopicName, VnodeId};

use super::CLUSTER;
use super::origin::Origin;

/// The metadata of the vnodes that one node hosted. It may be stale or incomplete.
#[derive(Debug, Default)]
pub struct Catalog {
    /// Every name found, including those of deleted topics.
    pub names: BTreeMap<TopicId, TopicName>,
    pub segments: BTreeMap<SegmentId, Segment>,
    /// One description per fault in the Raft directory.
    pub problems: Vec<String>,
    vnodes: Vec<Vnode>,
}

impl Catalog {
    #[must_use]
    pub fn new(log: SalvagedLog) -> Self {
        let mut catalog = Self { problems: log.problems, ..Self::default() };
        // The ids from `CLUSTER` up are not vnodes.
        for (id, group) in log.groups.range(..CLUSTER) {
            let vnode = catalog.rebuild(*id, group);
            catalog.names.extend(vnode.topics().map(|(id, topic)| (id, topic.name.clone())));
            for (id, segment) in vnode.segments() {
                // A migrating topic is in two vnodes. Keep the row that has the seal.
                if catalog.segments.get(&id).is_none_or(|known| known.end().is_none()) {
                    catalog.segments.insert(id, segment.clone());
                }
            }
            catalog.vnodes.push(vnode);
        }
        catalog
    }

    fn rebuild(&mut self, id: VnodeId, group: &SalvagedGroup) -> Vnode {
        let (mut vnode, mut covered) = (Vnode::default(), 0);
        if let Some((index, image)) = &group.snapshot {
            match Image::decode(image.clone()).map(|image| Vnode::decode_snapshot(image.state)) {
                Ok(Ok(state)) => (vnode, covered) = (state, index.0),
                Ok(Err(error)) => self.problems.push(format!("snapshot of vnode {id}: {error}")),
                Err(error) => self.problems.push(format!("snapshot of vnode {id}: {error}")),
            }
        }
        for (index, (term, data)) in &group.entries {
            let entry = raft::command_of(data).and_then(|entry| Origin::decode_entry(&entry).ok());
            let Some((origin, command)) = entry else { continue };
            // After a lost entry the state machine may refuse this command, but the name is still right.
            if let Some(Command::CreateTopic(create)) = Command::read(&command) {
                self.names.extend(TopicName::new(&create.name).map(|name| (create.id, name)));
            }
            if *index > covered && !origin.has_stale_term(*term) {
                vnode.apply(RaftIndex(*index), &command);
            }
        }
        if let Some(version) = vnode.unsupported_version() {
            self.problems.push(format!("vnode {id} has the newer version {}", version.0));
        }
        vnode
    }

    /// Whether a vnode lists the topic as existing.
    #[must_use]
    pub fn has_topic(&self, topic: TopicId) -> bool {
        self.vnodes.iter().any(|vnode| vnode.topic(topic).is_some())
    }

    /// Whether the segment is known to be deleted or discarded. A damaged log proves neither.
    #[must_use]
    pub fn is_deleted(&self, segment: SegmentId) -> bool {
        let was_allocated = |vnode: &Vnode| {
            vnode.range(segment.range).is_some_and(|range| segment.seq < range.next_segment_seq)
        };
        self.problems.is_empty()
            && self.vnodes.iter().any(was_allocated)
            && !self.vnodes.iter().any(|vnode| vnode.references_segment(segment))
    }
}
