//! Keeps one fault in place under load, on three or five nodes, and compares the verdicts on every range and node
//! with what the fault is and which writes succeed.

use broker::{Event, Volume};
use rand::seq::SliceRandom;
use types::NodeId;
use types::collections::SortedMap;
use wire::request::Subject;

use super::{Checked, SECOND};
use crate::cluster::records::scenarios::three_node_world;
use crate::cluster::records::sick_node::Fault as Sickness;
use crate::cluster::records::{bytes, topic_name};
use crate::cluster::world::World;
use crate::harness::{Options, Outcome, Simulation};
use crate::invariants::Violation;
use crate::invariants::verdicts::{NodeTruth, check_node, check_range};

/// Longer than placement avoids a node after a failure.
const SETTLE: u64 = 75 * SECOND;
/// The writes through each node that decide whether a range is writable, and how long the last may take.
const WRITES: usize = 3;
const WRITE_TIME: u64 = 5 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Down,
    MajorityDown,
    CutOff,
    Sick(Sickness),
    AllFull,
    Slow,
}

const FAULTS: [Fault; 8] = [
    Fault::Down,
    Fault::MajorityDown,
    Fault::CutOff,
    Fault::Sick(Sickness::Eio),
    Fault::AllFull,
    Fault::Sick(Sickness::StuckCore),
    Fault::Sick(Sickness::Hang),
    Fault::Slow,
];

pub fn steady_fault(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    let fault = FAULTS[seed as usize % FAULTS.len()];
    let nodes = [3, 5][seed as usize / FAULTS.len() % 2];
    (world.setup.vnode_replicas, world.setup.nodes_max) = (nodes, nodes);
    world.records.settings.as_mut().expect("the world has records").replication_factor = nodes;
    (3..nodes).for_each(|_| _ = world.add_node());
    world.run_script(|world| {
        world.set_up_two_ranges()?;
        let mut ids = world.ids();
        ids.shuffle(&mut world.rng);
        let mut truths = SortedMap::from_iter(ids.iter().map(|id| (*id, NodeTruth::Healthy)));
        world.check_verdicts(&ids, &truths)?;
        let answering = world.inject_lasting(fault, &ids, &mut truths)?;
        let end = world.clock.now + SETTLE;
        while world.clock.now < end {
            answering.iter().try_for_each(|via| world.write_every_range(*via, 0).map(drop))?;
            world.run_until(world.clock.now + 2 * SECOND)?;
        }
        world.check_verdicts(&answering, &truths)
    })
}

impl World {
    /// Strikes the first of `ids`, or more. Returns the nodes that still take requests.
    fn inject_lasting(
        &mut self,
        fault: Fault,
        ids: &[NodeId],
        truths: &mut SortedMap<NodeId, NodeTruth>,
    ) -> Result<Vec<NodeId>, Violation> {
        let victim = ids[0];
        let others = &ids[1..];
        self.clock.log(|| format!("lasting fault {fault:?} of node {victim}"));
        let broken = if matches!(fault, Fault::MajorityDown | Fault::AllFull) { ids } else { &ids[..1] };
        let truth = if fault == Fault::Slow { NodeTruth::Slow } else { NodeTruth::Broken };
        truths.extend(broken.iter().map(|id| (*id, truth)));
        let answering = match fault {
            Fault::Down | Fault::MajorityDown => {
                let (down, up) = ids.split_at(if fault == Fault::Down { 1 } else { ids.len() / 2 + 1 });
                down.iter().for_each(|id| self.stop_process(*id, true));
                up
            }
            Fault::CutOff => {
                self.network.links.cut.extend(others.iter().flat_map(|id| [(victim, *id), (*id, victim)]));
                ids
            }
            Fault::Sick(sickness) => {
                self.make_sick(victim, sickness, &[Volume::Log], self.clock.now + 10 * SETTLE);
                if sickness != Sickness::StuckCore {
                    self.step(victim, Event::VolumeTested(Volume::Log, Some("injected fault".to_owned())))?;
                }
                others
            }
            Fault::AllFull => {
                for id in ids {
                    self.operator.faulty.insert(*id, self.nodes[id].boot_id);
                    self.node(*id).disks[Volume::Log as usize].faults_mut().capacity_bytes = Some(0);
                }
                ids
            }
            Fault::Slow => {
                self.slow_down(victim, &[Volume::Log, Volume::Raft], 1000);
                others
            }
        };
        Ok(answering.to_vec())
    }

    fn check_verdicts(&mut self, answering: &[NodeId], truths: &SortedMap<NodeId, NodeTruth>) -> Checked {
        let mut sent: SortedMap<NodeId, Vec<u64>> = SortedMap::new();
        for via in answering.repeat(WRITES) {
            sent.entry(via).or_default().extend(self.write_every_range(via, 0)?);
            self.run_until(self.clock.now + SECOND / 4)?;
        }
        self.run_until(self.clock.now + WRITE_TIME)?;
        for (via, sent) in sent {
            let acknowledged =
                sent.iter().filter(|it| self.records.model.acknowledged_topic((**it, 0)).is_some()).count();
            for range in [1, 2] {
                let subject = Subject::Range { topic: Some(bytes(&topic_name(0))), range };
                check_range(acknowledged, sent.len(), &self.explain(via, subject)?)?;
            }
            for (&node, &truth) in truths {
                // A node that is cut off cannot know better.
                let truth =
                    if self.is_reachable(via, node) || node == via { truth } else { NodeTruth::Broken };
                check_node(truth, &self.explain(via, Subject::Node { node })?)?;
            }
        }
        Ok(())
    }
}
