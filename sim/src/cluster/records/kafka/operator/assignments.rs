//! The operator's reassignments and elections.
//!
//! `ASSIGNED`: once the faults end, every reassignment finishes, each segment is on its assigned nodes, and the
//! elected leader is the primary.

use kafka::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use kafka::messages::elect_leaders_request::TopicPartitions;
use kafka::messages::{AlterPartitionReassignmentsRequest, BrokerId, ElectLeadersRequest};
use metadata::vnode::Assignment;
use rand::seq::SliceRandom;
use types::settings::{Defaults, FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE, Source};
use types::{NodeId, RangeId};
use wire::request::ConfigScope;

use super::super::name_of;
use super::commands::Target;
use super::model::Stored;
use super::settings::{Changes, encode};
use super::{Checked, SECOND, state};
use crate::cluster::records::TIMEOUT;
use crate::cluster::world::World;
use crate::invariants::ensure;

/// The target may include nodes that are down or draining.
pub(super) fn reassign(world: &mut World, to: Target) -> Checked {
    let mut nodes = world.ids();
    nodes.shuffle(&mut world.records.rng);
    nodes.truncate(world.pick(&[1, 2, 3, 3, 3, 4]));
    let number = world.pick_partition(to.topic).number;
    let cancels = world.chance(0.25);
    world.reassign_partition(to, number, (!cancels).then_some(&nodes[..]))
}

pub(super) fn elect(world: &mut World, to: Target) -> Checked {
    let numbers = vec![world.pick_partition(to.topic).number];
    let topic = TopicPartitions::default().with_topic(name_of(to.topic)).with_partitions(numbers);
    let topics = world.chance(0.5).then(|| vec![topic]);
    let request = ElectLeadersRequest::default().with_election_type(world.pick(&[0, 0, 1]));
    world.administer_kafka(to, request.with_topic_partitions(topics))
}

/// A partition with an assignment.
struct Assigned<'a> {
    topic: &'a Stored,
    range: RangeId,
    assignment: &'a Assignment,
}

impl Assigned<'_> {
    fn deviation(&self) -> Option<String> {
        let Self { topic, range, assignment } = *self;
        for (id, segment) in topic.vnode.segments_of(range) {
            if !assignment.is_met_by(segment)
                || segment.is_active() && segment.replicas[0] != assignment.leader
            {
                return Some(format!("{id} is {segment:?}, despite {assignment:?}"));
            }
        }
        assignment.reassignment.as_ref().map(|_| format!("{range:?} does not finish {assignment:?}"))
    }
}

impl World {
    /// `None` cancels.
    pub(super) fn reassign_partition(
        &mut self,
        to: Target,
        number: i32,
        target: Option<&[NodeId]>,
    ) -> Checked {
        let Some(cluster) = self.newest_cluster() else { return Ok(()) };
        let brokers = target.map(|nodes| {
            Vec::from_iter(nodes.iter().map(|node| BrokerId(cluster.broker_id(*node).unwrap_or(-1))))
        });
        let partition = ReassignablePartition::default().with_partition_index(number).with_replicas(brokers);
        let topic =
            ReassignableTopic::default().with_name(name_of(to.topic)).with_partitions(vec![partition]);
        self.administer_kafka(to, AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]))
    }

    /// They act only on the topics that list throttled replicas.
    pub(super) fn set_throttled_rates(&mut self, rate: Option<&'static str>) -> Checked {
        let settings =
            encode(&Changes::from([(LEADER_THROTTLED_RATE, rate), (FOLLOWER_THROTTLED_RATE, rate)]));
        let request = wire::Request::Configure { scope: ConfigScope::Cluster, settings, dry_run: false };
        self.call_until_done(&request.into()).map(drop)
    }

    fn assigned_partitions(&self) -> Vec<Assigned<'_>> {
        let mut all = Vec::new();
        for topic in state(self).model.topics.iter().filter_map(|topic| topic.stored.as_ref()) {
            for (range, row) in topic.vnode.ranges_of(topic.id) {
                all.extend(row.assignment.as_deref().map(|assignment| Assigned { topic, range, assignment }));
            }
        }
        all
    }

    /// A reassignment rightly waits if it could reach its factor only with the nodes that it removes.
    pub(super) fn nodes_for_reassignments(&self) -> usize {
        let Some(cluster) = self.newest_cluster() else { return 0 };
        let needed = |Assigned { topic, assignment, .. }: Assigned<'_>| {
            let configured = topic.row().layers(cluster, &Defaults::default()).resolve().replicas;
            let factor =
                if configured.source == Source::Policy { configured.value } else { assignment.factor.into() };
            let removing = assignment.removing().filter(|node| self.nodes.contains_key(node)).count();
            if removing > 0 { factor + removing } else { 0 }
        };
        self.assigned_partitions().into_iter().map(needed).max().unwrap_or(0)
    }

    pub(super) fn finish_reassignments(&mut self) -> Checked {
        // Primaries avoid a node for a minute after its last failure.
        let deadline = self.clock.now + 60 * SECOND + TIMEOUT;
        loop {
            let deviation = self.assigned_partitions().iter().find_map(Assigned::deviation);
            let Some(deviation) = deviation else { return Ok(()) };
            ensure(self.clock.now < deadline, "ASSIGNED", || format!("{deviation}: {}", self.describe()))?;
            self.run_until(self.clock.now + SECOND / 2)?;
        }
    }
}
