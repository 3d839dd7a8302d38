//! Finds the partitions that the loss of one zone would stop.
//!
//! Stand-ins take the lost nodes' places only in a new segment. The open one must be sealed first, and that needs
//! enough of its own replicas.

use metadata::vnode::Segment;
use placement::domains::{Domain, Domains};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, TopicId, quorum};

use super::{Catalog, assignments, placement_rules};
use crate::api::policy::ZoneRisk;

const PARTITIONS_NAMED_MAX: usize = 5;

/// Judges the assignment and the open segment of each active range. Reads no sealed segment.
pub(crate) fn risks(meta: &Catalog, topic: TopicId) -> Vec<ZoneRisk> {
    let Some(zones) = placement_rules::group_domains(meta) else { return Vec::new() };
    let Some(row) = meta.stored(topic) else { return Vec::new() };
    let nodes: Vec<NodeId> = meta.cluster().nodes().map(|(id, _)| id).collect();
    if zones.count(&nodes) < 2 {
        return Vec::new();
    }
    let state = meta.state_for(topic);
    let mut found = SortedMap::<(Domain, bool), SortedSet<u32>>::new();
    for (id, range) in state.active_ranges_of(topic) {
        let Some(partition) = row.partitions_in(range.span).next() else { continue };
        let manual = assignments::of(meta, id).and_then(|it| vital_zone(&zones, &it.replicas));
        let automatic = assignments::automatic(meta, id).and_then(|it| vital_zone(&zones, &it.replicas));
        let open =
            state.active_segment(id).and_then(|(_, Segment { replicas, .. })| vital_zone(&zones, replicas));
        for zone in [&manual, &automatic, &open].into_iter().flatten() {
            let is_manual = manual.as_ref() == Some(zone);
            found.entry((zone.clone(), is_manual)).or_default().insert(partition.number);
        }
    }
    let describe = |((zone, is_manual), partitions): ((Domain, bool), SortedSet<u32>)| ZoneRisk {
        zone: zone.map(|name| String::from_utf8_lossy(&name).into_owned()),
        is_manual,
        count: partitions.len(),
        partitions: partitions.into_iter().take(PARTITIONS_NAMED_MAX).collect(),
    };
    found.into_iter().map(describe).collect()
}

/// The zone without which a segment on `replicas` could not be sealed. It holds a majority, so there is at most one.
fn vital_zone(zones: &Domains, replicas: &[NodeId]) -> Option<Domain> {
    replicas.iter().map(|node| zones.of(*node)).find(|zone| {
        let outside = replicas.iter().filter(|node| zones.of(**node) != *zone).count();
        outside < quorum::seal_count(replicas.len())
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn zone_is_vital_if_it_holds_a_majority() {
        let cases = [("a", Some("a")), ("ab", None), ("abc", None), ("baa", Some("a")), ("aabb", None)];
        for (layout, expected) in cases.into_iter().chain([("abbb", Some("b")), ("aabbc", None)]) {
            let nodes: Vec<NodeId> = (0..).map(NodeId).take(layout.len()).collect();
            let zones = Domains::new(nodes.iter().copied().zip(layout.bytes().map(|zone| vec![zone].into())));
            assert_eq!(vital_zone(&zones, &nodes).flatten(), expected.map(Bytes::from), "{layout}");
        }
    }
}
