//! Turns salvaged metadata into the Raft directory of a new one-node cluster, for `malachi data recover`.
//!
//! The ring starts afresh and every topic moves to the vnode that its name hashes to. That needs no special
//! case for an interrupted reshard, or for vnodes whose local replicas stopped at different ring versions.

use std::cmp::Reverse;

use bytes::Bytes;
use consensus::host::sole_voter;
use metadata::cluster::Cluster;
pub use metadata::vnode::LocalReplica;
use metadata::vnode::{RangeKind, Survivor, Vnode};
use storage::format::batch::{Batch, Flags};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RangeId, SegmentId, TopicId, TopicName, VnodeId, WallTime};

use super::CLUSTER;
use super::catalog::token_of;
use super::salvage::SalvagedCatalog;
pub use super::transaction_recovery::{Evidence, Outcome, Outcomes};
use crate::api::build::Build;

/// The metadata of the new cluster.
#[derive(Debug)]
pub struct Recovered {
    /// The name and content of each file of the Raft log.
    pub files: Vec<(String, Bytes)>,
    pub topics: SortedSet<TopicId>,
    /// Replicas of any other segment must leave the log directory before the broker starts.
    pub segments: SortedSet<SegmentId>,
    /// What the operator must know about Kafka transactions.
    pub transactions: Vec<String>,
    /// One note for each topic whose kind was inferred from its replicas.
    pub inferred_kinds: Vec<String>,
}

impl SalvagedCatalog {
    /// Builds the new cluster, given the replicas on `node` that hold records. `salt` must be random. Fails
    /// if the broker would reject the result.
    pub fn recover(
        &self,
        node: NodeId,
        replicas: impl Iterator<Item = (SegmentId, LocalReplica)>,
        evidence: &Evidence,
        now: WallTime,
        salt: u32,
    ) -> Result<Recovered, String> {
        let mut by_topic = SortedMap::<TopicId, SortedMap<_, _>>::new();
        for (id, replica) in replicas {
            by_topic.entry(id.range.topic).or_default().insert(id, replica);
        }
        let peers = self.peers_of(node);
        let survivor = Survivor { node, former_peers: [0, 1].map(|at| peers.iter().nth(at).copied()), now };
        // The survivor may have no replica of the cluster Raft group, or may have lost its upgrade entry.
        let versions = self.vnodes.values().map(Vnode::version).chain([self.cluster.version()]);
        let version = versions.fold(Build::CURRENT.version_min, Ord::max);
        let cluster = self.cluster.recovered(node, peers.into_iter(), version, sole_voter::INDEX);
        let ring = &cluster.topology().ok_or("the ring is empty")?.ring;
        let mut vnodes: SortedMap<VnodeId, Vnode> =
            ring.iter().map(|(id, _)| (id, Vnode::empty_at(version, sole_voter::INDEX))).collect();
        let mut rows: Vec<_> = self
            .vnodes
            .values()
            .flat_map(|source| source.all_topics().map(move |row| (source, row)))
            .collect();
        // A migrating topic can be in two vnodes. The one that knows more of it goes first, and wins.
        rows.sort_by_cached_key(|(source, (id, row))| {
            let progress = source.ranges_of(*id).map(|(_, range)| 1 + u128::from(range.next_segment_seq.0));
            let progress = (row.removed_ranges(), progress.sum::<u128>());
            Reverse((progress, source.owns(&row.name) && source.migration_of(*id).is_none()))
        });
        let mut topics = SortedSet::new();
        let mut inferred_kinds = Vec::new();
        for (source, (id, row)) in rows {
            let target = ring.route(token_of(&row.name)).and_then(|vnode| vnodes.get_mut(&vnode));
            let replicas = by_topic.entry(id).or_default();
            if let Some(target) = target
                && target.recover_topic(source, id, replicas, survivor)
            {
                topics.insert(id);
                inferred_kinds.extend(target.describe_inferred_kind(id, row));
            }
        }
        let mut states = vec![(CLUSTER, cluster.encode_snapshot())];
        Cluster::decode_snapshot(states[0].1.clone()).map_err(|error| error.to_string())?;
        let mut transactions = Vec::new();
        for (id, vnode) in &mut vnodes {
            evidence.ranges.iter().for_each(|(range, first)| vnode.recover_ledger(*range, *first, None, now));
            let is_own = |_: &Vnode, name: &TopicName| ring.route(token_of(name)) == Some(*id);
            transactions.extend(evidence.recover_coordinators(vnode, is_own, now));
            let state = vnode.encode_snapshot();
            Vnode::decode_snapshot(state.clone()).map_err(|error| error.to_string())?;
            states.push((*id, state));
        }
        let segments = vnodes.values().flat_map(Vnode::segment_ids).collect();
        Ok(Recovered {
            files: sole_voter::directory(node, states.into_iter(), salt),
            topics,
            segments,
            transactions,
            inferred_kinds,
        })
    }

    /// Whether the range is known to have Kafka transactions.
    #[must_use]
    pub fn has_ledger(&self, range: RangeId) -> bool {
        self.vnodes.values().any(|vnode| vnode.ledger(range).is_some())
    }

    /// Adds the outcomes of transactions whose markers this node lacks.
    pub fn complete(&self, outcomes: &mut Outcomes) {
        self.vnodes.values().for_each(|vnode| outcomes.complete_from(vnode));
    }

    /// The other nodes that are registered or hold replicas, and were not removed.
    #[must_use]
    pub fn peers_of(&self, node: NodeId) -> SortedSet<NodeId> {
        let holders = self.vnodes.values().flat_map(Vnode::replica_sets).flat_map(|(_, nodes)| nodes);
        let all = self.cluster.nodes().map(|(id, _)| id).chain(holders.copied());
        all.filter(|id| *id != node && !self.cluster.is_node_removed(*id)).collect()
    }

    /// The vnodes on the ring of which this node has no replica.
    pub fn absent_vnodes(&self) -> impl Iterator<Item = VnodeId> {
        let ring = self.cluster.topology().into_iter().flat_map(|topology| topology.placements.keys());
        ring.copied().filter(|id| !self.vnodes.contains_key(id))
    }
}

/// `None` if compaction may have dropped the batch's flags.
#[must_use]
pub fn range_kind_of(batch: &Batch) -> Option<RangeKind> {
    let flags = batch.header.flags;
    if flags.has(Flags::KAFKA) || flags.has(Flags::PARTITION) {
        Some(RangeKind::Partition)
    } else if flags.has(Flags::CONTROL) || flags.has(Flags::SPARSE) {
        None
    } else {
        Some(RangeKind::Elastic)
    }
}
