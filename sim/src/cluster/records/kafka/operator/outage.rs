//! A lasting outage of a minority, in whatever state the operator has left the cluster.
//!
//! `SERVING`: once the outage is known, a partition with enough live replicas takes writes promptly. That holds
//! although a Kafka producer puts its batch into one request with those of the partitions that are stuck.

use std::cell::RefCell;
use std::rc::Rc;

use broker::test_hooks::CLUSTER_GROUP;
use kafka::messages::produce_response::PartitionProduceResponse;
use types::quorum::ack_count;
use types::record::Record;
use types::settings::{Defaults, MIN_INSYNC_REPLICAS};
use types::{NodeId, RangeId, RangeSeq};

use super::writers::produce_request;
use super::{AUDITOR, Checked, Client, SECOND, is_open, state};
use crate::cluster::world::World;
use crate::driver::WALL_MS;
use crate::invariants::{Violation, ensure};

/// The failure detector takes up to 7 s, and the failovers follow.
pub(super) const DETECTION: u64 = 9 * SECOND;
const PROMPT: u64 = 2 * SECOND;
/// A redirect to the leader or a segment's end may cost an attempt.
const ATTEMPTS: usize = 4;

impl World {
    pub(super) fn run_outage(&mut self) -> Checked {
        let Some(topic) = self.pick_topic(|row| is_open(row) && row.is_fixed() && row.partition_count() > 1)
        else {
            return Ok(());
        };
        let mut survivors = self.ids();
        self.write_to_all_partitions(topic, survivors[0])?;
        // Two replicas of one segment leave its partition stuck.
        let mut targets = self.active_replicas(topic);
        for _ in 0..(survivors.len() - 1) / 2 {
            targets.retain(|id| survivors.contains(id));
            let victim = self.pick(if targets.is_empty() { &survivors } else { &targets });
            survivors.retain(|id| *id != victim);
            self.network.held_down.push(victim);
            self.stop_process(victim, false);
        }
        let mut healthy = self.healthy_partitions(topic, &survivors);
        if healthy.is_empty() || self.network.held_down.is_empty() {
            return Ok(());
        }
        self.run_until(self.clock.now + DETECTION)?;
        if self.leader(CLUSTER_GROUP).is_none()
            || self.groups().iter().any(|group| self.leader(*group).is_none())
        {
            return Ok(());
        }
        // A segment may have been opened on the victims just as they stopped.
        let still_healthy = self.healthy_partitions(topic, &survivors);
        healthy.retain(|number| still_healthy.contains(number));
        let description = state(self).model.describe_topic(topic);
        let mut results = Vec::new();
        for _ in 0..ATTEMPTS {
            let node = self.pick(&survivors);
            let sent_at = self.clock.now;
            results = self.write_to_all_partitions(topic, node)?;
            let elapsed = self.clock.now - sent_at;
            ensure(elapsed < PROMPT, "SERVING", || {
                format!("a produce at node {node} takes {elapsed} us: {}; {description}", failures(&results))
            })?;
            healthy.retain(|number| {
                !results.iter().any(|result| result.index == *number && result.error_code == 0)
            });
            self.run_until(self.clock.now + SECOND / 4)?;
        }
        self.summary.outages += 1;
        self.summary.stuck_partitions +=
            results.iter().filter(|result| result.error_code != 0).count() as u64;
        ensure(healthy.is_empty(), "SERVING", || {
            format!(
                "partitions {healthy:?} take no writes on {survivors:?}: {}; {description}",
                failures(&results)
            )
        })
    }

    /// The nodes that have the active segment of a random partition.
    fn active_replicas(&mut self, topic: usize) -> Vec<NodeId> {
        let seq = RangeSeq(self.pick_partition(topic).number as u64);
        let Some(stored) = &state(self).model.topics[topic].stored else { return Vec::new() };
        let active = stored.vnode.active_segment(RangeId { topic: stored.id, seq });
        active.map(|(_, row)| row.replicas.clone()).unwrap_or_default()
    }

    /// The partitions whose active segment keeps a majority, if the survivors are enough for the topic's settings.
    fn healthy_partitions(&self, topic: usize, survivors: &[NodeId]) -> Vec<i32> {
        let (Some(stored), Some(cluster)) = (&state(self).model.topics[topic].stored, self.newest_cluster())
        else {
            return Vec::new();
        };
        let defaults = Defaults { live: cluster.live_settings().clone(), ..Defaults::default() };
        let layers = stored.row().layers(cluster, &defaults);
        let assigned = stored.vnode.ranges_of(stored.id).filter_map(|(_, range)| range.assignment.as_ref());
        let factor = assigned
            .map(|assignment| usize::from(assignment.stand_in_factor()))
            .fold(layers.resolve().replicas.value, usize::max);
        let min_insync = layers.get(MIN_INSYNC_REPLICAS).value.parse().unwrap_or(1);
        if survivors.len() < ack_count(factor).max(factor.min(min_insync)) {
            return Vec::new();
        }
        let has_majority = |replicas: &[NodeId]| {
            replicas.iter().filter(|id| survivors.contains(id)).count() >= ack_count(replicas.len())
        };
        let ranges = stored.vnode.active_ranges_of(stored.id).map(|(range, _)| range);
        ranges
            .filter(|range| {
                stored.vnode.active_segment(*range).is_none_or(|(_, row)| has_majority(&row.replicas))
            })
            .map(|range| range.seq.0 as i32)
            .collect()
    }

    fn write_to_all_partitions(
        &mut self,
        topic: usize,
        node: NodeId,
    ) -> Result<Vec<PartitionProduceResponse>, Violation> {
        let now = self.clock.now;
        let model = &mut self.careless().model;
        let mut batches = Vec::new();
        for partition in 0..model.row(topic).map_or(0, |row| row.partition_count() as i32) {
            let number = model.add(topic, Record::tombstone(format!("{now}.{partition}"), WALL_MS), now);
            batches.push(model.kafka_batch(partition, &[number], None));
        }
        let results = Rc::new(RefCell::new(Vec::new()));
        let slot = Rc::clone(&results);
        self.ask(
            (Client::Careless(AUDITOR), node),
            9,
            produce_request(topic, batches),
            move |_, mut response| {
                slot.replace(response.responses.remove(0).partition_responses);
                Ok(())
            },
        )?;
        while self.is_waiting(AUDITOR) {
            self.run_until(self.clock.now + SECOND / 50)?;
        }
        Ok(results.take())
    }
}

fn failures(results: &[PartitionProduceResponse]) -> String {
    let failed = results.iter().filter(|result| result.error_code != 0);
    format!(
        "{:?}",
        Vec::from_iter(failed.map(|result| (result.index, result.error_code, &result.error_message)))
    )
}
