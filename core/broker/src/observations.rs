//! Keeps the driver's reports on volumes, network paths, activity and clients. No decision depends on them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{Instant, NodeId, WallTime, limits};

use crate::api::event::{Volume, VolumeSpace};
use crate::api::overview::ACTIVITY_SAMPLES_MAX;
use crate::context::Context;
use crate::runtime::Runtime;

/// How long an address counts as foreign. The driver dials it again several times within this period.
const FOREIGN_REPORT_DURATION: Duration = Duration::from_secs(30);
/// How long a failed path test is reported. The driver repeats it within this period.
const BAD_PATH_REPORT_DURATION: Duration = Duration::from_secs(30);

/// What the driver reports only so that operators can see it.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    /// The last measurement of each volume, indexed by `Volume`.
    pub(crate) space: [Option<VolumeSpace>; 2],
    /// Listed addresses that led to another cluster, and when each report expires.
    pub(crate) foreign_until: SortedMap<String, Instant>,
    /// Peers whose latest connection runs through a third node.
    pub(crate) relayed: Vec<NodeId>,
    /// Peers to which the direct network path failed its test, and when each report expires.
    bad_path_until: SortedMap<NodeId, Instant>,
    /// The samples of this node's activity, in ascending order of time.
    pub(crate) activity: VecDeque<(WallTime, Bytes)>,
    /// The latest measurement of this node's clients.
    pub(crate) clients: Arc<Vec<wire::clients::Row>>,
}

impl Observations {
    pub(crate) fn log_space(&self) -> Option<VolumeSpace> {
        self.space[Volume::Log as usize]
    }

    pub(crate) fn on_volume_measured(&mut self, volume: Volume, space: VolumeSpace) {
        self.space[volume as usize] = Some(space);
    }

    pub(crate) fn on_peer_relayed(&mut self, rt: &Runtime, node: NodeId, is_relayed: bool) {
        self.relayed.retain(|other| *other != node && rt.liveness.is_up(*other));
        self.relayed.extend(is_relayed.then_some(node));
        self.bad_path_until.retain(|other, _| *other != node || is_relayed);
    }

    pub(crate) fn on_bad_path(&mut self, ctx: &Context, address: &str) {
        self.bad_path_until.retain(|_, until| ctx.rt.now < *until);
        let owners = ctx.meta.cluster().nodes().filter(|(_, entry)| entry.peer.as_str() == address);
        self.bad_path_until.extend(owners.map(|(node, _)| (node, ctx.rt.now.plus(BAD_PATH_REPORT_DURATION))));
    }

    /// The peers that have no direct connection because its path failed a test.
    pub(crate) fn bad_paths(&self, rt: &Runtime) -> impl Iterator<Item = NodeId> {
        let current = self.bad_path_until.iter().filter(|(_, until)| rt.now < **until).map(|(node, _)| *node);
        current.filter(|node| !rt.liveness.is_up(*node) || self.relayed.contains(node))
    }

    pub(crate) fn on_foreign_cluster(&mut self, rt: &Runtime, address: String) {
        let now = rt.now;
        let foreign = &mut self.foreign_until;
        foreign.retain(|_, until| now < *until);
        if foreign.len() < limits::NODES_MAX {
            foreign.insert(address, now.plus(FOREIGN_REPORT_DURATION));
        }
    }

    pub(crate) fn record_activity(&mut self, at: WallTime, sample: Bytes) {
        // Times must ascend even if the clock was set back.
        self.activity.truncate(self.activity.partition_point(|(other, _)| *other < at));
        if self.activity.len() == ACTIVITY_SAMPLES_MAX {
            self.activity.pop_front();
        }
        self.activity.push_back((at, sample));
    }

    /// Returns the previous table.
    pub(crate) fn record_clients(&mut self, rows: Vec<wire::clients::Row>) -> Arc<Vec<wire::clients::Row>> {
        std::mem::replace(&mut self.clients, Arc::new(rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activity_is_bounded_and_ascends_after_the_clock_is_set_back() {
        let mut observations = Observations::default();
        (1..=1000).for_each(|at| observations.record_activity(WallTime(at), Bytes::new()));
        assert_eq!(observations.activity.len(), ACTIVITY_SAMPLES_MAX);
        observations.record_activity(WallTime(102), Bytes::new());
        assert_eq!(Vec::from_iter(observations.activity.iter().map(|(at, _)| at.0)), [101, 102]);
    }
}
