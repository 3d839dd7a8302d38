//! Measures the traffic of idle Raft groups on three nodes with fault-free disks and links.

use consensus::{Action, Config, Host};
use raft::Role;
use storage::disk::Disk;
use types::collections::SortedMap;
use types::{NodeId, VnodeId};

use super::network::EnvelopeBatch;
use crate::disk::{Faults, SimDisk};

/// Ticks after which every group must have a leader.
const TICKS_MAX: u64 = 400;

pub struct IdleCluster {
    nodes: SortedMap<NodeId, (Host, SimDisk)>,
    /// Raft envelopes sent so far.
    pub envelopes: u64,
    /// Bytes sent so far, including each envelope's group id.
    pub bytes: u64,
}

impl IdleCluster {
    /// Creates `groups` Raft groups and waits until each has a leader.
    #[must_use]
    pub fn new(groups: u64) -> Self {
        let ids = [NodeId(1), NodeId(2), NodeId(3)];
        let node = |id: NodeId| {
            let host = Host::new(Config::new(id, id.0 as u64));
            (id, (host, SimDisk::new(id.0 as u64, Faults::none())))
        };
        let mut idle = Self { nodes: ids.into_iter().map(node).collect(), envelopes: 0, bytes: 0 };
        idle.nodes.values_mut().for_each(|(host, _)| host.start());
        idle.run_to_idle();
        for (host, _) in idle.nodes.values_mut() {
            (1..=groups).for_each(|group| host.create_group(VnodeId(group), &ids));
        }
        idle.run_to_idle();
        let mut ticks = 0;
        while idle.leaders() < groups {
            assert!(ticks < TICKS_MAX, "a group never elected a leader");
            ticks += 1;
            idle.run_ticks(1);
        }
        idle
    }

    fn leaders(&self) -> u64 {
        let is_leader = |group: &raft::Group| u64::from(group.role() == Role::Leader);
        self.nodes.values().flat_map(|(host, _)| host.groups()).map(|(_, group)| is_leader(group)).sum()
    }

    /// Runs `count` ticks, delivering all messages after each.
    pub fn run_ticks(&mut self, count: u64) {
        for _ in 0..count {
            self.nodes.values_mut().for_each(|(host, _)| host.tick());
            self.run_to_idle();
        }
    }

    fn run_to_idle(&mut self) {
        loop {
            let mut outbox: Vec<(NodeId, NodeId, EnvelopeBatch)> = Vec::new();
            for (id, (host, disk)) in &mut self.nodes {
                drain_actions(host, disk);
                outbox.extend(host.take_outbox().map(|(to, envelopes)| (*id, to, envelopes)));
            }
            if outbox.is_empty() {
                return;
            }
            for (from, to, envelopes) in outbox {
                let Some((host, _)) = self.nodes.get_mut(&to) else { continue };
                for (group, envelope) in envelopes {
                    self.envelopes += 1;
                    self.bytes += 8 + envelope.len() as u64;
                    host.receive(from, group, envelope);
                }
            }
        }
    }
}

/// Performs a host's actions and disk jobs until it is idle.
fn drain_actions(host: &mut Host, disk: &mut SimDisk) {
    loop {
        while let Some(action) = host.next_action() {
            match action {
                Action::Disk(job) => disk.submit(job),
                Action::ReplicaLoaded { group, .. } => host.start_group(group),
                Action::DecodeSnapshot { group, incarnation, .. } => {
                    host.install_snapshot(group, incarnation);
                }
                Action::TakeSnapshot { group, order } => host.save_snapshot(group, &order, &[]),
                _ => {}
            }
        }
        match disk.wait() {
            Some(completion) => host.complete(completion),
            None => return,
        }
    }
}
