//! Collects the driver's statistics from the owners.

use metadata::machine::digest;
use types::TopicId;

use super::Node;
use crate::api::stats::{Gauges, StateHash, TopicStats};
use crate::context::Context;
use crate::metadata::{Catalog, cluster_gauges};

pub(super) fn gauges(node: &Node) -> Gauges {
    let Context { rt, meta, raft, summaries, replicas, .. } = &node.ctx;
    let repair = node.maintenance.repair();
    Gauges {
        topics: summaries.cluster_topic_count(meta),
        trash_bytes: meta
            .vnodes()
            .flat_map(|state| state.trash().filter_map(|(_, topic)| state.bytes_on(rt.config.node, topic)))
            .fold(0, u64::saturating_add),
        unavailable_segments: repair.unavailable(),
        repairing_segments: repair.repairing(),
        assigned_leaders: rt.loads.of(rt.config.node).leaders,
        assigned_load: rt.loads.of(rt.config.node).load,
        reassigning_partitions: crate::maintenance::repair::led_reassignments(&node.ctx),
        under_replicated_segments: repair.under_replicated(),
        pending_fetches: node.reader.pending_fetches(),
        transaction_age_max: node.kafka.ledgers.oldest_age(&node.ctx),
        transaction_scans: node.kafka.ledgers.scans.backlog(),
        streams: node.groups.stream_count(),
        groups: node.groups.coordinator().count(),
        fetch_sessions: node.kafka.fetches.session_stats(),
        fetched_partitions: node.kafka.fetches.fetched_partitions(),
        kafka_groups: node.kafka_groups.stats(),
        share_groups: node.share_groups.stats(),
        kafka_transactions: node.transactions.stats(),
        abandoned: rt.abandonment.stats(),
        switches: node.kafka.produces.switches.stats(),
        table_refusals: rt.table_refusals(),
        orphan_replicas: node.maintenance.orphans().count(),
        compaction: node.maintenance.compactor().gauges(),
        reads: node.reader.gauges(),
        bad_paths: node.observations.bad_paths(&node.ctx.rt).count(),
        is_slow: node.ctx.rt.liveness.is_slow(node.ctx.rt.config.node) && !node.ctx.rt.is_shutting_down(),
        store: replicas.store().gauges(),
        raft_log: raft.log_gauges(),
        cluster: cluster_gauges(rt, meta, raft),
        domain_violations: node.diagnosis.violations().totals(&node.ctx),
        failures: replicas.disk_health().failures,
        ..node.writer.gauges()
    }
}

pub(super) fn topic_stats(node: &Node, first: TopicId, max: usize) -> (Vec<TopicStats>, Option<TopicId>) {
    let ids = node.ctx.meta.topic_ids_from(first, max + 1);
    let stats = ids.iter().take(max).filter_map(|id| {
        let state = node.ctx.meta.state_for(*id);
        let overview = state.topic_overview(*id)?;
        let is_partial = state.is_partial();
        let domain_violations = node.diagnosis.violations().of_topic(&node.ctx.meta, *id);
        let backup_age_ms = crate::tier::status::backup_age_ms(&node.ctx, state, *id);
        let now = node.ctx.rt.wall;
        let mirror = state.stored(*id)?.mirror().map(|origin| crate::api::stats::MirrorStats {
            age_ms: origin.progress.age_ms(now).unwrap_or(now.0),
            records_age_ms: origin.progress.records_age_ms(now).unwrap_or(now.0),
            is_stopped: origin.progress.stop.is_some(),
        });
        Some(TopicStats { overview, is_partial, domain_violations, backup_age_ms, mirror })
    });
    (stats.collect(), ids.get(max).copied())
}

pub(super) fn state_hashes(meta: &Catalog) -> impl Iterator<Item = StateHash> + use<> {
    let cluster = meta.cluster();
    let nonces = cluster.tier().capped_list();
    let vnodes = cluster.topology().into_iter().flat_map(|ring| ring.placements.keys());
    let vnodes = vnodes.map(|id| (id, meta.vnode_state(*id))).filter(|(_, state)| !state.is_partial());
    Vec::from_iter(vnodes.map(|(id, state)| (*id, state.clone())))
        .into_iter()
        .map(|(id, state)| {
            (format!("vnode {id}"), state.applied(), state.encode_snapshot(), state.capped_lists())
        })
        .chain([("cluster".to_owned(), cluster.applied(), cluster.encode_snapshot(), vec![nonces])])
        .map(|(group, applied, state, capped_lists)| StateHash {
            group,
            applied,
            hash: digest(&state),
            bytes: state.len(),
            capped_lists,
        })
}
