//! Unequal zones, and the check of [`crate::invariants::zones`].
//!
//! The check compares the voters in each leader's Raft configuration with the nodes that exist. It asks the broker
//! for no verdict.

use broker::test_hooks::CLUSTER_GROUP;
use raft::MemberRole;
use rand::seq::SliceRandom;
use types::VnodeId;
use types::settings::SPREAD_BY;
use wire::Request;
use wire::request::ConfigScope;

use super::settings::{Changes, encode};
use super::{Checked, SECOND};
use crate::cluster::world::World;
use crate::invariants::ensure;
use crate::invariants::zones::Zones;

/// The zones of the first nodes. Most clusters are small, because every node costs processor time.
pub(super) const LAYOUTS: [&[u128]; 10] = [
    &[0, 1, 2],
    &[0, 1, 2],
    &[0, 1, 2],
    &[0, 0, 1],
    &[0, 0, 1, 2],
    &[0, 0, 1, 2],
    &[0, 1, 1, 2],
    &[0, 0, 0, 1, 2],
    &[0, 0, 1, 1, 2],
    &[0, 0, 0, 1, 1, 2],
];
/// The fewest voters that can do without a zone. The cluster Raft group must shrink to them if more cannot.
const VOTERS_MIN: usize = 3;
/// A new voter's node must have been healthy for ten seconds, and the groups move one after another.
const SPREAD_TIMEOUT: u64 = 40 * SECOND;

impl World {
    /// The nodes join in any order.
    pub(super) fn add_nodes_in_zones(&mut self, layout: &[u128]) {
        let mut zones = layout.to_vec();
        zones.shuffle(&mut self.records.rng);
        for zone in zones {
            self.add_node_in_rack(zone);
        }
    }

    /// The operator may have chosen an attribute that changes with every boot.
    pub(super) fn spread_by_zone(&mut self) -> Checked {
        let settings = encode(&Changes::from([(SPREAD_BY, None)]));
        let request = Request::Configure { scope: ConfigScope::Cluster, settings, dry_run: false };
        self.call_until_done(&request.into()).map(drop)
    }

    /// Waits until any one zone could be lost.
    pub(in crate::cluster::records) fn check_zones(&mut self) -> Checked {
        let deadline = self.clock.now + SPREAD_TIMEOUT;
        loop {
            self.wait(Self::convergence_blocker)?;
            let exposed = self.groups().into_iter().find_map(|group| self.describe_exposure(group));
            let Some(exposed) = exposed else { break };
            ensure(self.clock.now < deadline, "ZONES", || exposed)?;
            self.run_until(self.clock.now + SECOND / 2)?;
        }
        let has_choice = self.nodes.len() > VOTERS_MIN && Zones::of(&self.ids()).can_spread(VOTERS_MIN);
        self.summary.zone_checks += u64::from(has_choice);
        Ok(())
    }

    /// Says which zone the group cannot do without, if other voters would avoid that.
    fn describe_exposure(&self, group: VnodeId) -> Option<String> {
        let (_, replica) = self.leader(group)?;
        let voters = replica.members().iter().filter(|(_, role)| *role == MemberRole::Voter);
        let voters = Vec::from_iter(voters.map(|(member, _)| member.node));
        let nodes = Zones::of(&self.ids());
        // The size of a vnode is the operator's choice.
        let size = if group == CLUSTER_GROUP { VOTERS_MIN } else { voters.len() };
        if !nodes.can_spread(size) {
            return None;
        }
        let seats = Zones::of(&voters);
        let zone = seats.indispensable()?;
        Some(format!("{group} stops without zone {zone}: its voters are in {seats:?}, of nodes in {nodes:?}"))
    }
}
