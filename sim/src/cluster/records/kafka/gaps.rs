//! The operator who accepts losses, and the rules for Kafka readers at a gap.
//!
//! - KAFKA-GAP: no Kafka reader passes lost records before an operator has accepted that, or removed their node.
//! - KAFKA-ERROR: a reader gets `CORRUPT_MESSAGE` only in a run that has lost records, or reserved offsets.
//!
//! Nothing here draws a random number or sends a request in a run without a gap.

use broker::LogEvent;
use broker::api::maintenance_config::LogEvent::Skipped;
use broker::test_hooks::TestHooks;
use metadata::cluster::Cluster;
use metadata::machine::Version;
use types::collections::SortedSet;
use types::{LostOffsets, NodeId, RangeId, TopicId};

use super::{Checked, unexpected};
use crate::cluster::records::bytes;
use crate::cluster::world::World;
use crate::invariants::ensure;

/// The client of [`World::accept_open_gaps`].
const OPERATOR: usize = 98;

#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The ranges in which the operator has asked to accept a loss.
    accepted: SortedSet<RangeId>,
    /// How often a reader was told of lost records.
    pub(super) stops: u64,
}

impl World {
    /// Handles a reader's `CORRUPT_MESSAGE`. The reader keeps its position, as real clients do.
    pub(super) fn on_stopped_at_loss(&mut self, response: &impl std::fmt::Debug) -> Checked {
        self.kafka().gaps.stops += 1;
        let has_gap = self.latest_vnode_states().iter().any(|state| !state.topics_with_gaps().is_empty());
        if has_gap || self.records.loss.has_had_gap() { Ok(()) } else { unexpected(response) }
    }

    /// Accepts the open gaps of one topic, unless such a request is in flight.
    pub(super) fn accept_open_gaps(&mut self) -> Checked {
        if !self.records.loss.has_had_gap() || self.is_calling(OPERATOR) {
            return Ok(());
        }
        let Some((topic, name, gaps)) = self.find_open_gaps() else { return Ok(()) };
        let Some(node) = self.random_serving_node() else { return Ok(()) };
        self.kafka().gaps.accepted.extend(gaps.iter().map(|gap| RangeId { topic, seq: gap.range }));
        let request = wire::Request::AcceptGaps { topic: Some(bytes(&name)), gaps };
        self.call_then(OPERATOR, node, request.into(), |_, _| Ok(()))
    }

    fn find_open_gaps(&self) -> Option<(TopicId, String, Vec<LostOffsets>)> {
        let cluster = self.newest_cluster().filter(|cluster| cluster.version() >= Version::RELEASE_0_7)?;
        self.latest_vnode_states().into_iter().find_map(|state| {
            state.topics_with_gaps().into_iter().find_map(|topic| {
                let live = state.resolve(topic).ok().filter(|live| state.owns(&live.name))?;
                let gaps = Vec::from_iter(state.open_gaps(cluster, topic).iter().map(|gap| gap.lost));
                (!gaps.is_empty()).then(|| (topic, live.name.as_str().to_owned(), gaps))
            })
        })
    }

    /// A node names the user only of a Kafka reader that has passed lost records.
    pub(in crate::cluster) fn check_kafka_skip(&self, id: NodeId, event: &LogEvent) -> Checked {
        let LogEvent::Maintenance(Skipped { range, user: Some(_), .. }) = event else { return Ok(()) };
        let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) else { return Ok(()) };
        let cluster = process.node.cluster_metadata();
        let may_pass = cluster.version() < Version::RELEASE_0_7
            || self.records.kafka.gaps.accepted.contains(range)
            || self.has_lost_a_node(cluster, *range);
        ensure(may_pass, "KAFKA-GAP", || {
            format!("nobody has accepted the loss, but node {id} logs {event:?}")
        })
    }

    /// Whether a replica or a witness of the range was removed.
    fn has_lost_a_node(&self, cluster: &Cluster, range: RangeId) -> bool {
        self.latest_vnode_states().into_iter().any(|state| {
            state.segments_of(range).any(|(_, row)| {
                let doubt = row.end().and_then(|end| state.doubt_at(range, end));
                let witnesses = doubt.into_iter().flat_map(|doubt| &doubt.witnesses);
                row.replicas.iter().chain(witnesses).any(|node| cluster.is_node_removed(*node))
            })
        })
    }
}
