//! What Metadata reports of a range without an assignment: a guess at what the placement of release 0.5 will do.
//!
//! Only a cluster that is being upgraded has such ranges. The next release deletes this file.

use bytes::Bytes;
use placement::domains::Domains;
use placement::rank::{Item, rank, ring_from, round_robin};
use types::collections::SharedSort;
use types::{NodeId, RangeId, SegmentId, SegmentSeq};

use super::admin::{Cluster, Partition, Replicas, Topic};

impl Cluster {
    /// Lists the leader first, and equally many replicas for all partitions, as Kafka's tools expect.
    pub(super) fn guessed_replicas(&self, topic: &Topic, partition: &Partition) -> Replicas {
        let count = usize::from(topic.replication_factor).min(self.nodes.len()).max(1);
        let stored: Vec<i32> = partition.replicas.iter().map(|id| id.cast_signed()).collect();
        let is_listed = |id: &i32| self.brokers.contains_key(id);
        if stored.len() == count && stored.iter().all(is_listed) {
            return Replicas {
                leader: Some(stored[0]),
                all: stored.clone(),
                in_sync: stored,
                offline: Vec::new(),
            };
        }
        let is_up = |id: &i32| self.nodes.values().any(|node| node.id == *id && node.is_up);
        if partition.is_active && !stored.is_empty() && !stored.iter().any(is_up) {
            return Replicas { leader: None, all: stored.clone(), in_sync: Vec::new(), offline: stored };
        }
        let range = RangeId { topic: topic.id, seq: partition.range };
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        let mut ranked = rank(Item::Segment(SegmentId { range, seq: SegmentSeq(0) }), &nodes);
        let active: Vec<_> = nodes.into_iter().filter(|node| !self.nodes[node].is_draining).collect();
        let preferred = round_robin(range, &active).filter(|_| topic.is_fixed);
        ranked.shared_sort_by_key(|node| {
            (self.nodes[node].is_draining, !self.nodes[node].is_up, Some(*node) != preferred)
        });
        let ranked_ids = ranked.iter().map(|node| self.nodes[node].id);
        let leader = stored.iter().copied().take(1).chain(ranked_ids).find(is_listed).unwrap_or(self.local);
        if topic.is_fixed
            && let Some(ring) = self.follower_ring(leader, range)
        {
            ranked
                .shared_sort_by_key(|node| ring.iter().position(|other| other == node).unwrap_or(usize::MAX));
        }
        let mut all = vec![leader];
        for id in stored.iter().copied().filter(|id| self.has_broker(*id)) {
            if all.len() < count && !all.contains(&id) {
                all.push(id);
            }
        }
        while all.len() < count
            && let Some(id) = self.next_follower(&ranked, &all)
        {
            all.push(id);
        }
        let (mut in_sync, offline): (Vec<i32>, Vec<i32>) = all.iter().copied().partition(is_up);
        in_sync.retain(|id| *id == leader || stored.is_empty() || stored.contains(id));
        Replicas { leader: Some(leader), all, in_sync, offline }
    }

    /// The order in which the leader of a fixed topic's range will take its followers, if the racks decide that.
    fn follower_ring(&self, leader: i32, range: RangeId) -> Option<Vec<NodeId>> {
        let (primary, _) = self.nodes.iter().find(|(_, member)| member.id == leader)?;
        let mut nodes = Vec::new();
        let mut racks = Vec::new();
        for (node, member) in self.nodes.iter().filter(|(_, member)| member.is_up && !member.is_draining) {
            let rack = self.brokers.get(&member.id)?.rack.clone()?;
            nodes.push(*node);
            racks.push((*node, Bytes::from(rack)));
        }
        ring_from(*primary, range, &nodes, &Domains::new(racks))
    }

    /// Prefers the least used rack, because a rollback or a cancellation makes an assignment of the reported list.
    fn next_follower(&self, ranked: &[NodeId], chosen: &[i32]) -> Option<i32> {
        let rack = |id: i32| self.brokers.get(&id).and_then(|broker| broker.rack.as_deref());
        let sharing_rack = |id: i32| chosen.iter().filter(|other| rack(**other) == rack(id)).count();
        let free = ranked.iter().map(|node| &self.nodes[node]).filter(|member| !chosen.contains(&member.id));
        let best = free.min_by_key(|member| (member.is_draining, !member.is_up, sharing_rack(member.id)))?;
        Some(best.id)
    }
}
