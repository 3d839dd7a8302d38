//! The heal phase: all live nodes must agree on each member's status, incarnation, address and digest.

use membership::{MemberView, Status};
use types::NodeId;

use super::node::Node;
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
        let seeds = self.seed_addresses();
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.nodes.get_mut(&id).expect("nodes are never removed").paused_until = 0;
            self.boot(id)?;
            // Update nodes that still have the old address of a seed.
            if self.nodes[&id].seeds != seeds {
                self.step(id, membership::Event::SetSeeds(seeds.clone()))?;
            }
        }
        let started_at = self.clock.now;
        while let Some(mismatch) = self.first_disagreement() {
            ensure(self.clock.now < started_at + HEAL_TIMEOUT, "CONVERGENCE", || mismatch)?;
            let until = self.clock.now + STEP;
            self.run_until(until)?;
        }
        self.summary.heal_micros_max = self.clock.now - started_at;
        Ok(())
    }

    /// Describes one way in which the nodes have not converged.
    fn first_disagreement(&self) -> Option<String> {
        let pairs = self.nodes.values().flat_map(|observer| {
            let others = self.nodes.values().filter(move |other| other.id != observer.id);
            others.map(move |other| (observer, other))
        });
        pairs.filter_map(|(observer, other)| disagreement(observer, other)).next()
    }
}

fn disagreement(observer: &Node, other: &Node) -> Option<String> {
    let view = observer.process.as_ref()?.member(other.id);
    let agrees = match (&other.process, &view) {
        (None, None) => true,
        (None, Some(view)) => view.status == Status::Down,
        (Some(_), None) => false,
        (Some(process), Some(view)) => {
            let MemberView { name, address, incarnation, status, digest, .. } = view;
            *status == Status::Alive
                && *incarnation == process.incarnation()
                && *address == other.address
                && *digest == Some(other.digest)
                && **name == *name_of(other.id)
        }
    };
    let actual = other.process.as_ref().map(membership::Membership::incarnation);
    (!agrees)
        .then(|| format!("node {} has incarnation {actual:?}, but {} sees {view:?}", other.id, observer.id))
}

fn name_of(id: NodeId) -> String {
    format!("node {id}")
}
