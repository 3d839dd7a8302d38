//! Hands a topic's manual assignments back to the cluster.
//!
//! A manual assignment has its own factor, and an automatic one has the topic's. So the topic's factor rises to that of
//! its widest partition, and no partition loses a replica.

use types::codec::Codec;
use types::settings::REPLICAS;
use types::{RangeId, SegmentSeq, TopicId};

use super::{AutoAssignment, Refusal, Reply, Vnode};

/// Arguments of [`Command::ReleaseAssignments`](super::Command::ReleaseAssignments).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct ReleaseAssignments {
    pub topic: TopicId,
    /// What the proposer read as [`Vnode::widest_assignment`]. The command is refused if that has changed.
    pub widest: u8,
    /// Whether `widest` becomes the topic's own factor. A vnode knows neither the cluster's default nor its policies.
    pub sets_factor: bool,
}

impl Vnode {
    /// The highest factor of the topic's manual assignments, or 0 if it has none.
    #[must_use]
    pub fn widest_assignment(&self, topic: TopicId) -> u8 {
        let manual = self.ranges_of(topic).filter_map(|(_, range)| range.assignment.as_deref());
        manual.map(|assignment| assignment.factor).max().unwrap_or(0)
    }

    pub(super) fn release_assignments(&mut self, release: ReleaseAssignments) -> Result<Reply, Refusal> {
        let ReleaseAssignments { topic, widest, sets_factor } = release;
        self.writable_tables(topic)?.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        let mut rows: Vec<(RangeId, AutoAssignment)> = Vec::new();
        for (id, range) in self.leaf_ranges_of(topic) {
            let Some(manual) = range.assignment.as_deref() else { continue };
            if self.is_reassigning(id) {
                return Err(Refusal::Reassigning);
            }
            let replicas = manual.replicas.clone();
            rows.push((id, AutoAssignment { replicas, leader: manual.leader, moves_below: SegmentSeq(0) }));
        }
        if rows.is_empty() {
            return Ok(Reply::TopicAltered);
        }
        if self.widest_assignment(topic) != widest {
            return Err(Refusal::StaleReplicaSet);
        }
        if sets_factor {
            let row = self.tables.topics.get_mut(topic).expect("looked up above");
            row.configure([(REPLICAS.to_owned(), Some(widest.to_string()))].into())?;
        }
        for (id, row) in rows {
            self.tables.ranges.set_assignment(id, None);
            self.tables.automatic.insert(id, row);
        }
        Ok(Reply::TopicAltered)
    }
}
