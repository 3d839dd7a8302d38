//! Asks random nodes for Kafka's Metadata, as a restart script does, and compares each full ISR with the disks.

use broker::Volume;
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::{MetadataRequest, MetadataResponse};
use storage::segment::layout;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, SegmentId};

use super::super::{Client, name_of};
use super::watch::Partition;
use super::{Checked, MANUAL_TOPIC, PARTITIONS, SECOND, state};
use crate::cluster::records::durable_image;
use crate::cluster::world::World;
use crate::invariants::balance::{FACTOR, ISR};
use crate::invariants::{Violation, ensure};

const TICKS_PER_REQUEST: u64 = 6;
/// The peers of a node that has lost power keep their connections for up to three seconds.
pub(super) const DETECTION: u64 = 3 * SECOND + SECOND / 2;
/// New segments avoid a node for a minute after its failure, even if that leaves them with two replicas.
const AVOIDANCE: u64 = 70 * SECOND;
const FULL_TIMEOUT: u64 = 90 * SECOND;

#[derive(Default)]
pub(super) struct Observations {
    /// The nodes that the episodes have stopped, and when.
    pub(super) stopped_at: SortedMap<NodeId, u64>,
    /// When each node last came back without its files.
    emptied_at: SortedMap<NodeId, u64>,
    /// When a node's last outage or stall ended.
    pub(super) failed_at: Option<u64>,
    /// When the running calm began.
    pub(super) calm_since: u64,
    /// The listed copies that were found complete. Reading one again would be slow.
    complete: SortedSet<(SegmentId, NodeId)>,
    /// When the last request was sent whose response had only full ISRs.
    all_full_at: u64,
    /// The last partition whose ISR was not full.
    last_shrunk: String,
}

impl World {
    pub(super) fn ask_for_isrs(&mut self) -> Checked {
        let is_due =
            state(self).ticks.is_multiple_of(TICKS_PER_REQUEST) && state(self).topics == PARTITIONS.len();
        if !is_due || self.requests_in_flight(Client::RestartScript) > 0 {
            return Ok(());
        }
        let Some(node) = self.random_serving_node() else { return Ok(()) };
        let named = (0..PARTITIONS.len())
            .map(|topic| MetadataRequestTopic::default().with_name(Some(name_of(topic))));
        // The list of all topics takes another path.
        let topics = self.chance(0.5).then(|| named.collect());
        let sent_at = self.clock.now;
        let request = MetadataRequest::default().with_topics(topics);
        self.ask((Client::RestartScript, node), 12, request, move |world, response| {
            world.on_isrs(node, &response, sent_at)
        })
    }

    fn on_isrs(&mut self, node: NodeId, response: &MetadataResponse, sent_at: u64) -> Checked {
        let mut full = 0;
        for topic in 0..PARTITIONS.len() {
            let found = response.topics.iter().find(|found| found.name == Some(name_of(topic)));
            for reported in found.into_iter().flat_map(|found| &found.partitions) {
                let partition = Partition { topic, number: reported.partition_index.cast_unsigned() };
                if reported.error_code != 0 || reported.isr_nodes.len() < reported.replica_nodes.len() {
                    self.balance().isr.last_shrunk =
                        format!("node {node} reports {partition:?} as {reported:?}");
                    ensure(
                        !self.must_stay_full(partition) || self.may_be_connecting(node, sent_at),
                        ISR,
                        || format!("only planned moves happen, but {}", state(self).isr.last_shrunk),
                    )?;
                    self.summary.shrunk_isrs += 1;
                    continue;
                }
                // A cluster that has grown may not have widened the list yet, which is not the subject here.
                if reported.replica_nodes.len() < FACTOR {
                    continue;
                }
                if let Some(missing) = self.find_missing_copy(partition, sent_at)? {
                    let detail = format!("node {node} reports {partition:?} as {reported:?}, but {missing}");
                    return Err(Violation::new(ISR, detail));
                }
                self.summary.full_isrs += 1;
                full += 1;
            }
        }
        if full == PARTITIONS.iter().sum::<u32>() {
            self.balance().isr.all_full_at = sent_at;
        }
        Ok(())
    }

    /// Whether only planned moves happen, and all ISRs have been full since that began. A drain reassigns a manual
    /// partition, whose new node is out of the ISR until it has caught up.
    fn must_stay_full(&self, partition: Partition) -> bool {
        let balance = state(self);
        let Observations { all_full_at, calm_since, failed_at, .. } = balance.isr;
        let may_avoid_a_node = failed_at.is_some_and(|at| self.clock.now < at + AVOIDANCE);
        balance.is_calm() && all_full_at > calm_since && !may_avoid_a_node && partition.topic != MANUAL_TOPIC
    }

    /// Deletes a stopped node's replicas of the sealed segments that are complete on all their nodes.
    pub(super) fn delete_sealed_replicas(&mut self, id: NodeId) -> Checked {
        for (segment, sealed) in state(self).watch.sealed.clone() {
            let mut is_dispensable = sealed.replicas.contains(&id) && sealed.replicas.len() >= FACTOR;
            for holder in &sealed.replicas {
                is_dispensable = is_dispensable && self.has_complete_copy(*holder, segment)?;
            }
            if is_dispensable {
                self.node(id).disks[Volume::Log as usize].remove_all(layout::dir(segment).as_str());
                self.records.damaged.insert((id, segment));
                self.balance().isr.complete.remove(&(segment, id));
                self.summary.damaged += 1;
            }
        }
        let now = self.clock.now;
        self.balance().isr.emptied_at.insert(id, now);
        Ok(())
    }

    /// Considers what the cluster must have known at `asked_at`. A seal counts from the moment of its commit.
    fn find_missing_copy(
        &mut self,
        partition: Partition,
        asked_at: u64,
    ) -> Result<Option<String>, Violation> {
        let watch = &state(self).watch;
        let range = watch.lists[&partition].range;
        let due = watch.sealed.iter().filter(|(id, sealed)| id.range == range && sealed.seen_at < asked_at);
        for (segment, replicas) in Vec::from_iter(due.map(|(id, sealed)| (*id, sealed.replicas.clone()))) {
            if replicas.len() < FACTOR {
                return Ok(Some(format!("{segment} is only on {replicas:?}")));
            }
            for id in replicas {
                if let Some(stopped_at) = state(self).isr.stopped_at.get(&id) {
                    if stopped_at + DETECTION < asked_at {
                        return Ok(Some(format!("{segment} has a copy on node {id}, which is down")));
                    }
                } else if state(self).isr.emptied_at.get(&id) < Some(&asked_at)
                    && !self.has_complete_copy(id, segment)?
                {
                    return Ok(Some(format!("the copy of {segment} on node {id} is incomplete")));
                }
            }
        }
        Ok(None)
    }

    fn has_complete_copy(&mut self, id: NodeId, segment: SegmentId) -> Result<bool, Violation> {
        let Some(node) = self.nodes.get(&id) else { return Ok(false) };
        if state(self).isr.complete.contains(&(segment, id)) {
            return Ok(true);
        }
        let end = self.records.history.end_of(segment);
        let image = durable_image::replica(node, segment)?;
        let is_complete = image.is_some_and(|image| image.is_intact() && Some(image.extent.end) >= end);
        if is_complete {
            self.balance().isr.complete.insert((segment, id));
        }
        Ok(is_complete)
    }

    /// Takes a cluster whose nodes are all up.
    pub(super) fn await_full_isrs(&mut self) -> Checked {
        let since = self.clock.now;
        while state(self).isr.all_full_at <= since {
            ensure(self.clock.now < since + FULL_TIMEOUT, ISR, || {
                format!("every node is up, but {}", state(self).isr.last_shrunk)
            })?;
            self.pass(SECOND / 10)?;
        }
        Ok(())
    }
}
