//! Decides from a survey which Raft groups to force, builds their states, and lists what may be lost.

use std::cmp::Reverse;

use bytes::Bytes;
use metadata::cluster::{Cluster, Topology};
use metadata::vnode::{Inventory, LocalReplica, Vnode};
use raft::SnapshotMark;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{NodeId, SegmentId, TopicId, TopicName, VnodeId, quorum};

use super::survey::Reports;
use super::{Halt, Summary};
use crate::context::Context;
use crate::control::matching_node;
use crate::metadata::forced::Remains;
use crate::metadata::recovery::Evidence;
use crate::metadata::{CLUSTER, group_name};

/// The most replicas that an error names.
const NAMED_MAX: usize = 20;

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The snapshot from which each forced group continues.
    pub(super) groups: SortedMap<VnodeId, (SnapshotMark, Bytes)>,
    /// The nodes that were declared lost, and then those removed earlier.
    pub(super) gone: Vec<NodeId>,
    pub(super) summary: Summary,
}

impl Plan {
    /// `surveyed` names the groups whose state the reports include. If it lacks any, they are added to it.
    pub(super) fn new(
        ctx: &Context,
        lost: &[String],
        reports: &Reports,
        surveyed: &mut SortedSet<VnodeId>,
    ) -> Result<Self, Halt> {
        let version = ctx.rt.config.build.version();
        let cluster =
            remains(reports, CLUSTER).newest_cluster(version).map_err(|it| unusable(CLUSTER, &it))?;
        let no_ring = "no running node has the state of the cluster Raft group; see `malachi data recover`";
        let topology = cluster.topology().ok_or_else(|| Halt::Waiting(no_ring.to_owned()))?;
        let lost: SortedSet<_> =
            lost.iter().map(|name| find_node(&cluster, name)).collect::<Result<_, _>>()?;
        let mut plan =
            Self { gone: lost.iter().copied().chain(cluster.removed_nodes()).collect(), ..Self::default() };
        check_nodes(&cluster, ctx.rt.config.node, &plan.gone, reports)?;
        let failed = failed_groups(topology, reports)?;
        let mut needed = failed.clone();
        needed.extend(failed.iter().filter_map(|group| partner_of(topology, *group)));
        if !needed.is_subset(surveyed) {
            surveyed.extend(needed);
            return Err(Halt::Surveying);
        }
        plan.summary.removed_nodes = lost.iter().map(|node| name_of(&cluster, *node)).collect();
        let inventory = inventory(ctx, reports, &plan.gone);
        let mut unknown: SortedSet<TopicId> = inventory.best.keys().map(|id| id.range.topic).collect();
        let mut vnodes = SortedMap::new();
        for group in needed.into_iter().filter(|group| *group != CLUSTER) {
            vnodes.insert(
                group,
                remains(reports, group).newest_vnode(version).map_err(|it| unusable(group, &it))?,
            );
        }
        follow_ring(topology, reports, &failed, &mut vnodes)?;
        unknown
            .retain(|topic| vnodes.values().all(|it| it.stored(*topic).is_none() && !it.has_deleted(*topic)));
        let replicas = reports.values().flat_map(|report| &report.replicas);
        let sealed = replicas.filter(|it| it.is_sealed).map(|it| it.segment).collect();
        let mut evidence = Evidence::default();
        reports.values().for_each(|report| evidence.merge(&report.batches.transactions));
        for &group in &failed {
            let remains = remains(reports, group);
            let mark = remains.next_mark();
            plan.describe_group(&cluster, group, &remains)?;
            let (state, error) = if group == CLUSTER {
                let state = cluster.forced(&lost, mark.index).encode_snapshot();
                (state.clone(), Cluster::decode_snapshot(state).err().map(|error| error.to_string()))
            } else {
                let mut vnode = vnodes[&group].clone();
                let partner = partner_of(topology, group).map(|partner| &vnodes[&partner]);
                check_adopted(&cluster, &inventory, &vnode.adopt_replicas(&inventory, partner))?;
                let has_kafka = cluster.nodes().any(|(node, _)| cluster.kafka_address(node, 0).is_some());
                let unread = Vec::from_iter(unsearched(&inventory, reports).filter(|_| has_kafka));
                recover_ledgers(&mut vnode, (&vnodes[&group], partner), &inventory, &evidence, &unread);
                let unmarked = unread.iter().filter(|id| vnodes[&group].may_hide_mark(**id));
                plan.note_lost_marks(&vnode, partner, unmarked.map(|id| id.range.topic).collect());
                // A healthy partner's copy has lost nothing. If both have failed, their copies change alike.
                let healthy =
                    partner.filter(|_| partner_of(topology, group).is_some_and(|it| !failed.contains(&it)));
                let is_stale = |vnode: &Vnode, name: &TopicName| match vnode.coordinator(name) {
                    Some(_) => healthy.is_none_or(|it| it.coordinator(name).is_none()),
                    None => vnode.owns(name),
                };
                let notes = evidence.recover_coordinators(&mut vnode, is_stale, inventory.now);
                plan.summary.risks.extend(notes.into_iter().map(|note| ("transaction", note)));
                plan.note_inferred_kinds(&vnodes[&group], &vnode);
                plan.assess_topics(&vnode);
                plan.reserve_tails(&mut vnode, partner, &inventory, &sealed);
                let state = vnode.at(mark.index).encode_snapshot();
                (state.clone(), Vnode::decode_snapshot(state).err().map(|error| error.to_string()))
            };
            error.map_or(Ok(()), |error| Err(unusable(group, &error)))?;
            plan.groups.insert(group, (mark, state));
        }
        let unread: u64 = reports.values().map(|report| report.batches.unread).sum();
        let has_ids = plan.summary.risks.iter().any(|(kind, _)| *kind == "transaction");
        if unread > 0 && (has_ids || !evidence.ranges.is_empty()) {
            let detail = format!(
                "commits whose only markers are in {unread} replica(s) that were not searched to their end, \
                 and which then commit only in part; each dry run within a minute searches further"
            );
            plan.summary.risks.push(("transaction", detail));
        }
        if cluster.tier().location.is_some() {
            let detail = "uploads and backups, which stop until you run `malachi tier take-over`";
            plan.summary.risks.push(("tier", detail.to_owned()));
        }
        for topic in unknown {
            let detail = format!("no metadata names topic {topic}; `malachi data export` reads its replicas");
            plan.summary.risks.push(("set_aside", detail));
        }
        Ok(plan)
    }

    fn describe_group(
        &mut self,
        cluster: &Cluster,
        group: VnodeId,
        remains: &Remains<'_>,
    ) -> Result<(), Halt> {
        let name = group_name(group);
        let (left, all) = remains.voters();
        let subject = if group == CLUSTER { "users, ACLs and policies" } else { "topics and positions" };
        let mut risk =
            ("recent_changes", format!("{name}: changes to {subject} that reached no surviving node"));
        let source = match remains.survivor() {
            Some((node, _)) => format!("{} ({left} of {all} voters left)", name_of(cluster, node)),
            None if group == CLUSTER => "the nodes that observed it (no member left)".to_owned(),
            // Forcing the group would delete files that hold more than the views do.
            None if remains.0.values().any(|report| report.is_damaged) => {
                return Err(unusable(group, "its remaining Raft replicas are corrupt"));
            }
            None => {
                risk = (
                    "vnode",
                    format!("{name}: its positions, and the topics that no running node has loaded"),
                );
                "the topics that other nodes have loaded (no member left)".to_owned()
            }
        };
        self.summary.groups.push(format!("{name}, from {source}"));
        self.summary.risks.push(risk);
        Ok(())
    }

    /// Names the elastic `topics` that may have Kafka batches. Their next Kafka write makes them fixed again.
    fn note_lost_marks(&mut self, vnode: &Vnode, partner: Option<&Vnode>, topics: SortedSet<TopicId>) {
        for topic in topics.into_iter().filter(|topic| partner.is_none_or(|it| it.stored(*topic).is_none())) {
            if let Some(row) = vnode.stored(topic).filter(|row| !row.is_fixed()) {
                let name = &row.name;
                let detail = format!(
                    "{name}: its kind and aborts, if Kafka producers have only just begun to write to it"
                );
                self.summary.risks.push(("recent_changes", detail));
            }
        }
    }

    /// Names the topics with one range whose later history is inferred from their replicas.
    fn note_inferred_kinds(&mut self, before: &Vnode, after: &Vnode) {
        for (topic, old) in before.all_topics() {
            if let Some(detail) = after.describe_inferred_kind(topic, old) {
                self.summary.risks.push(("recent_changes", detail));
            }
        }
    }

    fn reserve_tails(
        &mut self,
        vnode: &mut Vnode,
        partner: Option<&Vnode>,
        inventory: &Inventory,
        sealed: &SortedSet<SegmentId>,
    ) {
        let own = vnode.topics().filter(|(topic, _)| partner.is_none_or(|it| it.stored(*topic).is_none()));
        for (topic, name) in Vec::from_iter(own.map(|(topic, row)| (topic, row.name.clone()))) {
            if let count @ 1.. = vnode.reserve_unknown_tails(topic, inventory, sealed) {
                let detail =
                    format!("{name}: any segments that only the lost nodes knew, in {count} range(s)");
                self.summary.risks.push(("active_tail", detail));
            }
        }
    }

    fn assess_topics(&mut self, vnode: &Vnode) {
        for (topic, row) in vnode.topics().chain(vnode.trash_from(None)) {
            let mut absent = 0;
            let mut open = 0;
            for (_, segment) in vnode.ranges_of(topic).flat_map(|(range, _)| vnode.segments_of(range)) {
                let gone = segment.replicas.iter().filter(|node| self.gone.contains(node)).count();
                if gone == segment.replicas.len() && !segment.is_uploaded() {
                    absent += 1;
                } else if segment.is_active() && gone >= quorum::ack_count(segment.replicas.len()) {
                    open += 1;
                }
            }
            let name = row.label(topic);
            let risks = &mut self.summary.risks;
            if absent > 0 {
                risks.push((
                    "no_replica",
                    format!("{name}: {absent} segment(s) that only the lost nodes had"),
                ));
            }
            if open > 0 {
                risks.push((
                    "active_tail",
                    format!("{name}: any records that only the lost nodes had, in {open} range(s)"),
                ));
            }
        }
    }
}

/// Gives a ledger to the ranges with transactional batches, and a provisional one to those with `unread` segments.
/// A lost ledger was opened after the last seal that the `stale` state has.
fn recover_ledgers(
    vnode: &mut Vnode,
    (stale, partner): (&Vnode, Option<&Vnode>),
    inventory: &Inventory,
    evidence: &Evidence,
    unread: &[SegmentId],
) {
    let doubted = unread.iter().map(|id| (id.range, Some(inventory.best[id].end)));
    for (range, end) in evidence.ranges.keys().map(|range| (*range, None)).chain(doubted) {
        let from = stale.sealed_end_of(range).unwrap_or_default();
        if end.is_none_or(|end| from < end) && partner.is_none_or(|it| it.stored(range.topic).is_none()) {
            vnode.recover_ledger(range, from, end, inventory.now);
        }
    }
}

fn remains(reports: &Reports, group: VnodeId) -> Remains<'_> {
    Remains(reports.iter().filter_map(|(node, report)| Some((*node, report.groups.get(&group)?))).collect())
}

/// The other vnode of a pending ring change that involves `group`.
fn partner_of(topology: &Topology, group: VnodeId) -> Option<VnodeId> {
    topology.transfer().filter(|pair| pair.contains(&group))?.into_iter().find(|vnode| *vnode != group)
}

/// Applies the migrations that the `failed` vnodes have missed.
fn follow_ring(
    topology: &Topology,
    reports: &Reports,
    failed: &SortedSet<VnodeId>,
    vnodes: &mut SortedMap<VnodeId, Vnode>,
) -> Result<(), Halt> {
    let snapshots = reports.values().flat_map(|report| report.in_transit.iter().cloned());
    let in_transit = Result::<Vec<_>, _>::from_iter(snapshots.map(Vnode::decode_snapshot))
        .map_err(|error| Halt::Refused(format!("cannot decode a migrating topic: {error}")))?;
    let mut order = Vec::from_iter(failed.iter().copied());
    order.shared_sort_by_key(|group| vnodes.get(group).map(|it| it.recovery_order(*group, topology)));
    for &group in &order {
        let Some(mut vnode) = vnodes.remove(&group) else { continue };
        let partner = partner_of(topology, group).map(|partner| &vnodes[&partner]);
        vnode.follow_ring(group, topology, partner, &in_transit);
        vnodes.insert(group, vnode);
    }
    for group in order {
        let Some(partner) = partner_of(topology, group) else { continue };
        let Some(mut vnode) = vnodes.remove(&group) else { continue };
        vnode.yield_names(&vnodes[&partner]);
        vnodes.insert(group, vnode);
    }
    Ok(())
}

/// A node that has not reported could hold a vote, or the only trace of a segment.
fn check_nodes(cluster: &Cluster, local: NodeId, gone: &[NodeId], reports: &Reports) -> Result<(), Halt> {
    let is_running =
        |node: &&NodeId| **node == local || reports.values().any(|it| it.connected.contains(*node));
    if let Some(node) = gone.iter().find(is_running) {
        let advice =
            if cluster.is_node_removed(*node) { "but was removed; stop it" } else { "so it is not lost" };
        return Err(Halt::Refused(format!("{} is running, {advice}", name_of(cluster, *node))));
    }
    if cluster.node(local).is_none() {
        return Err(Halt::Refused("this node has not joined the cluster; use one that has".to_owned()));
    }
    let absent = cluster.nodes().filter(|(node, _)| !gone.contains(node) && !reports.contains_key(node));
    match absent.map(|(_, row)| row.name.as_str()).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => Ok(()),
        names => Err(Halt::Refused(format!(
            "cannot reach {names}; start every node that still has its data, and name the others as lost"
        ))),
    }
}

fn failed_groups(topology: &Topology, reports: &Reports) -> Result<SortedSet<VnodeId>, Halt> {
    // A joining vnode whose members all run may just not have been created yet.
    let joining =
        topology.joining_vnode().filter(|(_, nodes)| nodes.iter().any(|it| !reports.contains_key(it)));
    let mut failed = SortedSet::new();
    for group in topology.placements.keys().copied().chain(joining.map(|it| it.0)).chain([CLUSTER]) {
        let remains = remains(reports, group);
        let (left, all) = remains.voters();
        if 2 * left > all {
            continue;
        }
        // The reports differ in age, so a group that is changing its members can seem to have failed.
        if remains.replicas().any(|(_, replica)| replica.is_leader) {
            return Err(Halt::Waiting(format!("{} still has a leader", group_name(group))));
        }
        failed.insert(group);
    }
    let healthy =
        "every Raft group has a quorum; to give up a dead node, use `malachi cluster remove --force`";
    if failed.is_empty() { Err(Halt::Refused(healthy.to_owned())) } else { Ok(failed) }
}

fn inventory(ctx: &Context, reports: &Reports, gone: &[NodeId]) -> Inventory {
    let all = reports.iter().flat_map(|(node, report)| report.replicas.iter().map(|it| (*node, *it)));
    let mut all: Vec<_> = all.collect();
    all.shared_sort_by_key(|(_, replica)| Reverse((replica.is_sealed, replica.end)));
    let mut best = SortedMap::new();
    let mut holders = SortedMap::<_, Vec<_>>::new();
    for (node, it) in all {
        best.entry(it.segment).or_insert(LocalReplica {
            base: it.base,
            end: it.end,
            bytes: it.bytes,
            is_sealed: it.is_sealed,
            sample_key: None,
            range_kind: reports
                .values()
                .find_map(|report| report.batches.range_kinds.get(&it.segment))
                .copied(),
            has_kafka_batch: reports.values().any(|report| report.batches.with_kafka.contains(&it.segment)),
        });
        holders.entry(it.segment).or_default().push(node);
    }
    let replication_factor = ctx.rt.config.settings().segment_replicas;
    let now = ctx.rt.wall;
    Inventory { best, holders, gone: gone.to_vec(), replication_factor, now }
}

/// The segments with records that were not all read.
fn unsearched(inventory: &Inventory, reports: &Reports) -> impl Iterator<Item = SegmentId> {
    let written = inventory.best.iter().filter(|(_, it)| it.end > it.base).map(|(id, _)| *id);
    written.filter(move |id| !reports[&inventory.holders[id][0]].batches.complete.contains(id))
}

/// The recovered vnode would give the ids of these segments to new ones.
fn check_adopted(cluster: &Cluster, inventory: &Inventory, left: &SortedSet<SegmentId>) -> Result<(), Halt> {
    let replicas = left.iter().flat_map(|id| inventory.holders[id].iter().map(move |node| (id, *node)));
    let names = replicas.take(NAMED_MAX).map(|(id, node)| format!("{id} on {}", name_of(cluster, node)));
    match left.len() {
        0 => Ok(()),
        count => Err(Halt::Refused(format!(
            "{count} segment(s) fit no surviving metadata ({}); stop each of those nodes, save the topic with \
             `malachi data export`, move the entries with these names out of its log directory, and start it",
            names.collect::<Vec<_>>().join(", ")
        ))),
    }
}

fn unusable(group: VnodeId, reason: &str) -> Halt {
    Halt::Refused(format!("cannot rebuild {}: {reason}; see `malachi data recover`", group_name(group)))
}

fn find_node(cluster: &Cluster, query: &str) -> Result<NodeId, Halt> {
    matching_node(cluster, query).ok_or_else(|| {
        let names = cluster.nodes().map(|(_, row)| row.name.as_str()).collect::<Vec<_>>().join(", ");
        Halt::Refused(format!("{query:?} is not one of {names}; leave out nodes that were already removed"))
    })
}

pub(super) fn name_of(cluster: &Cluster, node: NodeId) -> String {
    cluster.node(node).map_or_else(|| format!("node {node}"), |row| row.name.as_str().to_owned())
}
