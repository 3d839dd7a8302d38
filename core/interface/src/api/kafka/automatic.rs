//! What Metadata reports of a partition with an automatic assignment, and the rule for its ISR.
//!
//! A restart script stops the next node once every ISR is full. So a full ISR must mean that all the partition's
//! segments have their replicas, wherever those are.

use placement::rank::{Item, rank};
use types::{Codec, NodeId, RangeId, SegmentId, SegmentSeq};

use super::admin::{Cluster, Member, Partition, Replicas, Topic};

/// The automatic assignment of a partition's newest range.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Automatic {
    pub replicas: Vec<NodeId>,
    pub leader: NodeId,
    /// Whether the open segment is about to give way to `leader`.
    pub is_moving: bool,
}

/// Where the records of a partition are, in all its ranges. Empty for one without an assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Copies {
    /// The nodes that a segment with local records lists.
    pub holders: Vec<NodeId>,
    /// Those of them whose replicas may be incomplete.
    pub lagging: Vec<NodeId>,
    /// Whether a segment lists too few nodes, or the vnode cannot confirm that this is up to date.
    pub is_short: bool,
}

impl Topic {
    /// Keeps every ISR from being full. Without a read barrier, the rows may lack a lag, or be unable to get one.
    pub fn mark_unconfirmed(&mut self) {
        for partition in &mut self.partitions {
            partition.copies.is_short |= !partition.copies.holders.is_empty();
        }
    }
}

impl Cluster {
    /// Topics that were read since the view `earlier` may lack the lags that a later audit has reported.
    pub fn ignore_audits_since(&mut self, earlier: &Self) {
        for (node, member) in &mut self.nodes {
            member.is_audited &= earlier.nodes.get(node).is_some_and(|member| member.is_audited);
        }
    }

    /// Reports the assignment in its order. A stand-in outside it is listed too while it leads, because clients
    /// expect the leader among the replicas, and an election must see that it is not the preferred one.
    pub(super) fn automatic_replicas(&self, topic: &Topic, partition: &Partition) -> Option<Replicas> {
        let automatic = partition.automatic.as_deref()?;
        let mut all = self.broker_ids(&automatic.replicas);
        let leader = self.automatic_leader(topic, partition, automatic);
        if let Some(leader) = leader.filter(|leader| !all.contains(leader)) {
            self.add_stand_in(partition, &mut all, leader);
        }
        let (up, offline): (Vec<i32>, Vec<i32>) = all.iter().copied().partition(|id| self.is_up(*id));
        let in_sync = if leader.is_some() { up } else { Vec::new() };
        let mut replicas = Replicas { leader, all, in_sync, offline };
        self.shrink_isr(partition, &mut replicas);
        Some(replicas)
    }

    /// Tools read the factor from the list's length, so the stand-in takes a node's place if that hides nothing: the
    /// node is up but has no Kafka address, or the partition has no records. Otherwise it is added at the end.
    fn add_stand_in(&self, partition: &Partition, all: &mut Vec<i32>, stand_in: i32) {
        let is_empty = !partition.is_active && partition.copies.holders.is_empty();
        let gives_place = |id: &i32| is_empty || self.is_up(*id) && !self.brokers.contains_key(id);
        match all.iter().position(gives_place) {
            Some(place) => all[place] = stand_in,
            None => all.push(stand_in),
        }
    }

    fn is_up(&self, broker: i32) -> bool {
        self.member(broker).is_some_and(|member| member.is_up)
    }

    /// See [`Member::slow_for`].
    #[must_use]
    pub fn is_slow(&self, broker: i32) -> bool {
        self.member(broker).is_some_and(|member| member.slow_for.is_some())
    }

    fn member(&self, broker: i32) -> Option<&Member> {
        self.nodes.values().find(|member| member.id == broker)
    }

    pub(super) fn awaits_stand_in(&self, leader: NodeId) -> bool {
        self.nodes.get(&leader).is_some_and(|member| member.awaits_stand_ins)
    }

    /// `None` while the open segment waits for replicas that are all down, or a stand-in has yet to be stored.
    fn automatic_leader(&self, topic: &Topic, partition: &Partition, automatic: &Automatic) -> Option<i32> {
        let stored = || partition.replicas.iter().map(|id| id.cast_signed());
        if partition.is_active && !partition.replicas.is_empty() && !stored().any(|id| self.is_up(id)) {
            return None;
        }
        let reachable =
            |node: &NodeId| self.nodes.get(node).filter(|member| self.brokers.contains_key(&member.id));
        let able = |node: &NodeId| reachable(node).filter(|member| member.can_lead);
        let primary = stored().next().filter(|id| self.brokers.contains_key(id));
        let assigned = || std::iter::once(&automatic.leader).chain(&automatic.replicas);
        let is_leaving =
            primary.is_some_and(|id| self.is_slow(id)) && assigned().any(|it| able(it).is_some());
        let gives_way = is_leaving || automatic.is_moving && able(&automatic.leader).is_some();
        if partition.is_active && primary.is_some() && !gives_way {
            return primary;
        }
        if self.awaits_stand_in(automatic.leader) {
            return None;
        }
        if let Some(member) = assigned().find_map(able).or_else(|| assigned().find_map(reachable)) {
            return Some(member.id);
        }
        // Any node can take the first write, and Metadata then names the one that has opened a segment.
        let range = RangeId { topic: topic.id, seq: partition.range };
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        let ranked = rank(Item::Segment(SegmentId { range, seq: SegmentSeq(0) }), &nodes);
        let stand_in = ranked.iter().find_map(able).map(|member| member.id);
        Some(primary.or(stand_in).unwrap_or(self.local))
    }

    /// Leaves out the followers that lag. If that leaves the ISR full although a segment lacks a replica, one follower
    /// stands for the missing one.
    pub(super) fn shrink_isr(&self, partition: &Partition, replicas: &mut Replicas) {
        let leader = replicas.leader;
        let lagging = self.broker_ids(&partition.copies.lagging);
        replicas.in_sync.retain(|id| Some(*id) == leader || !lagging.contains(id));
        if replicas.in_sync.len() < replicas.all.len() || self.has_all_replicas(&partition.copies) {
            return;
        }
        // Consumers in its rack lose least by a follower that does not get the newest records.
        let unfitness = |id: &i32| {
            let is_audited = self.member(*id).is_some_and(|member| member.is_audited);
            (!is_audited, !partition.replicas.contains(&id.cast_unsigned()))
        };
        let followers = replicas.in_sync.iter().copied().filter(|id| Some(*id) != leader);
        let left_out = followers.max_by_key(unfitness);
        replicas.in_sync.retain(|id| Some(*id) != left_out);
    }

    fn has_all_replicas(&self, copies: &Copies) -> bool {
        let is_present = |node: &NodeId| self.nodes.get(node).is_some_and(|member| member.is_audited);
        !copies.is_short && copies.lagging.is_empty() && copies.holders.iter().all(is_present)
    }
}
