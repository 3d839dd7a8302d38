//! How many replicas records need, and the one rule for removing a replica.
//!
//! A replica that may be intact goes only when the required number of others are verified on reachable nodes that
//! stay. That number comes from the metadata alone, so no failure lowers it. Drains, moves, a lowered factor, the
//! cleanup of strays and compaction all ask [`Redundancy::is_met_by`].

use metadata::cluster::NodeState;
use metadata::vnode::Topic;
use types::settings::{Source, TopicConfig};
use types::{NodeId, RangeId, quorum};
use wire::Reason;

use super::{Catalog, assignments};
use crate::runtime::Runtime;

/// The replica counts of a sealed segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Redundancy {
    /// What repair aims for.
    pub(crate) wanted: usize,
    /// What must remain if a replica goes.
    pub(crate) required: usize,
}

impl Redundancy {
    /// For a segment that has `current` replicas.
    pub(crate) fn of(meta: &Catalog, range: RangeId, current: usize) -> Self {
        let factor = meta.config(range.topic).replicas;
        // A lowered default may be a mistake, so a segment keeps what it has. Replicas beyond every default that
        // there ever was are the surplus of an unfinished move.
        let inherited = if factor.is_chosen() { 0 } else { current.min(meta.cluster().default_factor_max()) };
        let wanted = assignments::factor(meta, range).unwrap_or(factor.value.max(inherited));
        Self { wanted, required: wanted.min(meta.cluster().size()).max(in_sync_min(meta, range)) }
    }

    /// For the compacted successor of a segment with `current` replicas. It need not be wider than that one, or a
    /// topic whose placement cannot be met would never be compacted.
    pub(crate) fn of_replacement(meta: &Catalog, range: RangeId, current: usize) -> Self {
        let Self { wanted, required } = Self::of(meta, range, current);
        Self { wanted, required: required.min(current) }
    }

    /// Whether other replicas may go once those on `nodes` are verified.
    pub(crate) fn is_met_by(self, rt: &Runtime, meta: &Catalog, nodes: &[NodeId]) -> bool {
        let stays =
            |node: NodeId| meta.cluster().node(node).is_some_and(|row| row.state != NodeState::Draining);
        let counted = nodes.iter().filter(|node| stays(**node) && rt.liveness.is_up(**node)).count();
        counted >= self.required
    }
}

/// The topic's `min.insync.replicas`, capped at the range's factor.
pub(crate) fn in_sync_min(meta: &Catalog, range: RangeId) -> usize {
    meta.stored(range.topic).map_or(1, |row| in_sync_min_with(meta, row, assignments::factor(meta, range)))
}

/// Like [`in_sync_min`], for new records. Until a reassignment has ended, its lower factor caps the number only in an
/// active segment that is on the assigned nodes alone.
pub(crate) fn in_sync_min_of_appends(meta: &Catalog, range: RangeId) -> usize {
    let Some(row) = meta.stored(range.topic) else { return 1 };
    let factor = assignments::with_own_factor(meta, range).map(|assignment| {
        let has_arrived = assignment.reassignment.is_some()
            && meta
                .state_for(range.topic)
                .active_segment(range)
                .is_some_and(|(_, segment)| assignment.is_met_by(segment));
        usize::from(if has_arrived { assignment.current_factor() } else { assignment.stand_in_factor() })
    });
    in_sync_min_with(meta, row, factor)
}

/// How many of a sealed segment's `total` replicas must be complete before a retry of its records is acknowledged.
pub(crate) fn complete_min(meta: &Catalog, range: RangeId, total: usize) -> usize {
    quorum::ack_count(total.max(1)).max(in_sync_min(meta, range))
}

/// For the ranges without an assignment.
pub(crate) fn in_sync_min_of(meta: &Catalog, row: &Topic) -> usize {
    in_sync_min_with(meta, row, None)
}

fn in_sync_min_with(meta: &Catalog, row: &Topic, assigned_factor: Option<usize>) -> usize {
    let own @ 2.. = meta.config_of(row).in_sync_min else { return 1 };
    // Nobody can write to such a topic, or lower the setting to let a drain finish.
    if row.is_trashed() {
        return 1;
    }
    if let Some(factor) = assigned_factor {
        return factor.min(own as usize).min(meta.cluster().peak_size());
    }
    cap_in_sync_min(meta, own, &meta.config_of(row))
}

/// An inherited factor adapts to a cluster that was never that large. The loss of a node must not lower the result.
fn cap_in_sync_min(meta: &Catalog, own: u64, config: &TopicConfig) -> usize {
    let minimum = config.replicas.value.min(own as usize);
    if config.replicas.source == Source::Topic { minimum } else { minimum.min(meta.cluster().peak_size()) }
}

/// Refuses a `min.insync.replicas` that would stop writes even with every node up.
pub(crate) fn check_in_sync_min(meta: &Catalog, config: &TopicConfig) -> Result<(), Reason> {
    let needed = cap_in_sync_min(meta, config.in_sync_min, config);
    if needed > meta.cluster().active_count().max(1) { Err(Reason::TooFewNodes) } else { Ok(()) }
}

/// Refuses a chosen factor that the cluster cannot honour.
pub(crate) fn check_factor(meta: &Catalog, config: &TopicConfig) -> Result<(), Reason> {
    let factor = config.replicas.value;
    let lacks_nodes = factor > meta.cluster().active_count().max(1);
    let lacks_domains = config.strict_domains.value && config.min_domains.value > Some(factor);
    if config.replicas.is_chosen() && (lacks_nodes || lacks_domains) {
        return Err(Reason::InvalidReplicationFactor);
    }
    Ok(())
}
