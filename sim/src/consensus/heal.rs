//! The heal phase: every group with a quorum must finish its requests, and no obsolete state may remain.

use raft::ReplicaId;
use types::{NodeId, VnodeId};

use super::world::World;
use crate::disk::Layer;
use crate::invariants::{Violation, ensure};

/// The time limit for the heal phase, in microseconds.
const HEAL_TIMEOUT: u64 = 120_000_000;
const STEP: u64 = 250_000;

impl World {
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.healing = true;
        self.clock.log(|| "healing all faults".to_owned());
        self.heal_network();
        for id in self.ids() {
            self.node(id).paused_until = 0;
            let has_lost = self.lost.iter().any(|(node, _)| *node == id);
            let has_failed = self.nodes[&id]
                .process
                .as_ref()
                .is_some_and(|process| process.has_failed || !process.is_recovered);
            if has_failed || has_lost {
                self.stop_process(id, true);
            }
            self.heal_disk(id);
            self.boot(id)?;
        }
        let deadline = self.clock.now + HEAL_TIMEOUT;
        let wait = |world: &mut Self, failure: &str, done: &dyn Fn(&Self, VnodeId) -> bool| {
            world.wait_until(deadline, failure, done)
        };
        wait(self, "no leader was elected", &|world, group| world.leader(group).is_some())?;
        wait(self, "lost members were not replaced", &Self::has_target_members)?;
        for group in self.viable_groups() {
            self.final_write_and_read(group, deadline)?;
        }
        wait(self, "members did not converge", &Self::has_converged)?;
        wait(self, "a non-member still has state", &Self::has_no_leftovers)?;
        wait(self, "a request never completed", &Self::is_idle)?;
        self.check_space_reclaimed()?;
        for (group, model) in &self.groups {
            let count = model.checker.latest_state().1.count;
            let acknowledged = model.checker.acknowledged_count();
            ensure(count >= acknowledged, "DURABILITY", || {
                format!("{acknowledged} commands of {group} acknowledged, {count} applied")
            })?;
        }
        Ok(())
    }

    /// The groups that must make progress.
    fn viable_groups(&self) -> Vec<VnodeId> {
        self.groups.iter().filter(|(_, model)| !model.quorum_at_risk).map(|(group, _)| *group).collect()
    }

    fn wait_until(
        &mut self,
        deadline: u64,
        failure: &str,
        done: &dyn Fn(&Self, VnodeId) -> bool,
    ) -> Result<(), Violation> {
        loop {
            let Some(pending) = self.viable_groups().into_iter().find(|group| !done(self, *group)) else {
                return Ok(());
            };
            ensure(self.clock.now < deadline, "LIVENESS", || {
                format!("{failure}: {}", self.describe(pending))
            })?;
            let until = self.clock.now + STEP;
            self.run_until(until)?;
        }
    }

    fn leader(&self, group: VnodeId) -> Option<NodeId> {
        let ready = self.nodes.values().filter(|node| node.is_ready(group));
        let term = |node: &&super::node::Node| {
            node.process.as_ref().and_then(|process| process.host.group(group)).map(raft::Group::term)
        };
        ready.max_by_key(term).map(|node| node.id)
    }

    fn has_target_members(&self, group: VnodeId) -> bool {
        let Some(leader) = self.leader(group) else { return false };
        let state = self.nodes[&leader].process.as_ref().and_then(|process| process.host.group(group));
        state.is_some_and(|state| self.is_fully_replicated(group, state.members()))
    }

    /// Completes one more command and one more read, to prove that the group is live.
    fn final_write_and_read(&mut self, group: VnodeId, deadline: u64) -> Result<(), Violation> {
        let acknowledged = self.model(group).checker.acknowledged_count();
        let reads = self.summary.reads;
        while self.model(group).checker.acknowledged_count() == acknowledged || self.summary.reads == reads {
            ensure(self.clock.now < deadline, "LIVENESS", || {
                format!("no write and read completed: {}", self.describe(group))
            })?;
            if let Some(leader) = self.leader(group) {
                self.propose(leader, group)?;
                self.read(leader, group)?;
            }
            let until = self.clock.now + STEP;
            self.run_until(until)?;
        }
        Ok(())
    }

    /// Whether every member has applied every committed entry.
    fn has_converged(&self, group: VnodeId) -> bool {
        let checker = &self.groups[&group].checker;
        let (last, _) = checker.latest_state();
        let Some(members) = checker.members() else { return false };
        members.iter().all(|(member, _)| {
            let node = self.nodes.get(&member.node);
            node.is_some_and(|node| {
                self.replica_at(member.node, group) == Some(member.replica)
                    && node.applied(group) >= Some(last)
            })
        })
    }

    fn replica_at(&self, id: NodeId, group: VnodeId) -> Option<ReplicaId> {
        self.nodes.get(&id)?.process.as_ref()?.host.replica(group)
    }

    /// Whether only current members store any state for the group.
    fn has_no_leftovers(&self, group: VnodeId) -> bool {
        let Some(members) = self.groups[&group].checker.members() else { return false };
        self.nodes.values().all(|node| {
            let Some(process) = node.process.as_ref().filter(|process| process.is_recovered) else {
                return false;
            };
            let member = members.of_node(node.id).map(|(replica, _)| replica);
            process.host.replica(group) == member
                && (member.is_some() || process.host.stored(group).is_none())
        })
    }

    /// Whether no request is in flight.
    fn is_idle(&self, group: VnodeId) -> bool {
        self.nodes.values().filter_map(|node| node.process.as_ref()).all(|process| {
            let replica_state = process.replica_states.get(&group);
            process.host.pending_log_requests() == 0
                && replica_state.is_none_or(|replica_state| {
                    replica_state.proposals.is_empty() && replica_state.reads.is_empty()
                })
        })
    }

    /// Checks that each log has deleted its old files and snapshots.
    fn check_space_reclaimed(&self) -> Result<(), Violation> {
        for (id, node) in &self.nodes {
            let Some(process) = &node.process else { continue };
            let gauges = process.host.gauges();
            let live = gauges.entry_bytes + gauges.groups * 150;
            let files = 8 + 4 * live as u64 / self.log_file_bytes;
            let names = node.disk.list(Layer::Cached);
            let count = |pattern: &str| names.keys().filter(|name| name.contains(pattern)).count();
            let fits = count(".wal") as u64 <= files && count("snap") <= 2 * gauges.groups + 2;
            ensure(fits || self.summary.flips > 0, "SPACE", || {
                format!(
                    "node {id} has {} files for {gauges:?}: {:?}",
                    names.len(),
                    Vec::from_iter(names.keys())
                )
            })?;
        }
        Ok(())
    }

    fn describe(&self, group: VnodeId) -> String {
        let node = |node: &super::node::Node| {
            let process = node.process.as_ref();
            let state = process.map(|process| {
                let host = &process.host;
                let replica_state = process.replica_states.get(&group);
                let pending = replica_state
                    .map(|replica_state| (replica_state.proposals.len(), replica_state.reads.len()));
                (
                    host.replica(group),
                    host.group(group),
                    host.stored(group),
                    pending,
                    host.pending_log_requests(),
                )
            });
            format!("{} {state:?} lost {}", node.id, self.lost.contains(&(node.id, group)))
        };
        let nodes: Vec<String> = self.nodes.values().map(node).collect();
        let model = &self.groups[&group];
        format!(
            "{group}, {:?}; {:?}; {}",
            model.checker.latest_state().0,
            model.checker.members(),
            nodes.join("; ")
        )
    }
}
