//! The heal phase: with all faults removed, the group must finish every request and converge.

use raft::Change;
use types::NodeId;

use super::world::World;
use crate::invariants::{Violation, ensure};

/// The time limit for the heal phase, in microseconds.
const HEAL_TIMEOUT: u64 = 60_000_000;
const STEP: u64 = 250_000;

impl World {
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.healing = true;
        self.clock.log(|| "healing all faults".to_owned());
        self.heal_network();
        self.slow.clear();
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let node = self.nodes.get_mut(&id).expect("nodes are never removed");
            node.paused_until = 0;
            if node.store.is_broken {
                self.stop_process(id, true)?;
            }
            self.is_down.remove(&id);
            self.boot(id)?;
        }
        let deadline = self.clock.now + HEAL_TIMEOUT;
        let leader = self.wait_for_leader(deadline)?;
        self.replace_lost(leader, deadline)?;
        let leader = self.wait_for_leader(deadline)?;
        self.final_write_and_read(leader, deadline)?;
        self.wait_until(deadline, "members did not converge", Self::has_converged)?;
        self.wait_until(deadline, "a request never completed", Self::is_idle)?;
        let (_, machine) = self.checker.latest_state();
        ensure(machine.count >= self.checker.acknowledged_count(), "DURABILITY", || {
            format!("{} commands acknowledged, {} applied", self.checker.acknowledged_count(), machine.count)
        })
    }

    fn wait_until(
        &mut self,
        deadline: u64,
        failure: &str,
        done: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        while !done(self) {
            ensure(self.clock.now < deadline, "LIVENESS", || format!("{failure}: {}", self.describe()))?;
            self.delete_removed_replicas()?;
            let until = self.clock.now + STEP;
            self.run_until(until)?;
        }
        Ok(())
    }

    fn wait_for_leader(&mut self, deadline: u64) -> Result<NodeId, Violation> {
        self.wait_until(deadline, "no leader was elected", |world| world.ready_leader().is_some())?;
        Ok(self.ready_leader().expect("the wait ended with a leader"))
    }

    /// Removes the member that lost its disk, as an operator would.
    fn replace_lost(&mut self, leader: NodeId, deadline: u64) -> Result<(), Violation> {
        let lost = self.nodes.values().find(|node| node.is_lost).map(|node| node.id);
        let Some(lost) = lost else { return Ok(()) };
        let mut leader = leader;
        loop {
            let members = self.process(leader).group.members();
            if members.of_node(lost).is_none() {
                return Ok(());
            }
            self.change(leader, Change::Remove(lost))?;
            let until = self.clock.now + STEP;
            self.run_until(until)?;
            leader = self.wait_for_leader(deadline)?;
            ensure(self.clock.now < deadline, "LIVENESS", || "a lost member cannot be removed".to_owned())?;
        }
    }

    /// Completes one more command and one more read, to prove that the group is live.
    fn final_write_and_read(&mut self, leader: NodeId, deadline: u64) -> Result<(), Violation> {
        let acknowledged = self.checker.acknowledged_count();
        let reads = self.summary.reads;
        let mut leader = leader;
        while self.checker.acknowledged_count() == acknowledged || self.summary.reads == reads {
            ensure(self.clock.now < deadline, "LIVENESS", || {
                format!("no write and read completed: {}", self.describe())
            })?;
            self.propose(leader)?;
            self.read(leader)?;
            let until = self.clock.now + STEP;
            self.run_until(until)?;
            leader = self.wait_for_leader(deadline)?;
        }
        Ok(())
    }

    /// Whether every member has applied every committed entry.
    fn has_converged(&self) -> bool {
        let (last, _) = self.checker.latest_state();
        let Some(members) = self.checker.members() else {
            return self.founders.iter().all(|id| self.applied_at(*id) >= last);
        };
        members.iter().all(|(member, _)| {
            let node = &self.nodes[&member.node];
            node.is_lost || (node.replica == Some(member.replica) && self.applied_at(member.node) >= last)
        })
    }

    /// Whether no request or disk write is in flight.
    fn is_idle(&self) -> bool {
        self.nodes.values().all(|node| {
            let has_pending = node
                .process
                .as_ref()
                .is_some_and(|process| !process.proposals.is_empty() || !process.reads.is_empty());
            !has_pending && node.store.is_idle()
        })
    }

    fn describe(&self) -> String {
        let node = |node: &super::member::Node| {
            let group = node.process.as_ref().map(|process| &process.group);
            let pending = node.process.as_ref().map(|process| (process.proposals.len(), process.reads.len()));
            format!("{} {group:?} pending {pending:?} lost {}", node.id, node.is_lost)
        };
        let nodes: Vec<String> = self.nodes.values().map(node).collect();
        format!("{:?}; {:?}; {}", self.checker.latest_state().0, self.checker.members(), nodes.join("; "))
    }
}
