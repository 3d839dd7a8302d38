//! The soak's faults. Node 0 keeps its process through all of them, because a restart would hide a leak.

use ::load::s3;

use super::{NODES, Soak, VNODES};
use crate::drill::pause_for;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill,
    /// Segments that are on both nodes lose their quorum. No Raft group does, because each has five members.
    KillTwo,
    Restart,
    /// The node returns with empty directories.
    LostDisk,
    Pause,
    Isolate,
    OneWayPartition,
    /// Partitions two nodes from the other three, with the same effect on quorums.
    Divide,
    /// Removes two vnodes, and then lets the cluster add them again.
    Reshard,
    /// With one in how many requests it hits.
    Store(s3::Fault, u64),
}

pub(super) const ALL: [Fault; 12] = [
    Fault::Kill,
    Fault::KillTwo,
    Fault::Restart,
    Fault::LostDisk,
    Fault::Pause,
    Fault::Isolate,
    Fault::OneWayPartition,
    Fault::Divide,
    Fault::Reshard,
    Fault::Store(s3::Fault::Throttle, 1),
    Fault::Store(s3::Fault::Hang, 1),
    Fault::Store(s3::Fault::LostReply, 2),
];

impl Soak {
    pub(super) fn inject(&mut self, fault: Fault) {
        let ends_process = matches!(fault, Fault::Kill | Fault::KillTwo | Fault::Restart | Fault::LostDisk);
        let mut nodes = Vec::from_iter(usize::from(ends_process)..NODES);
        self.random.shuffle(&mut nodes);
        let (targets, others) = nodes.split_at(match fault {
            Fault::Reshard | Fault::Store(..) => 0,
            Fault::KillTwo | Fault::OneWayPartition | Fault::Divide => 2,
            _ => 1,
        });
        let loses_two = matches!(fault, Fault::KillTwo | Fault::Divide);
        if loses_two {
            self.wait("five members in every Raft group", |soak| {
                soak.rig.raft_problem(&Vec::from_iter(0..NODES))
            });
        }
        let duration = self.random.between(3000, 20_000);
        let names = Vec::from_iter(targets.iter().map(|node| self.rig.nodes[*node].name));
        self.shared.lock().announce(&format!("{fault:?} {names:?} for {duration:.0?}"));
        self.shared.lock().count("faults", 1);
        let links = || targets.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)));
        match fault {
            Fault::Kill | Fault::KillTwo | Fault::LostDisk => {
                targets.iter().for_each(|it| self.rig.kill(*it))
            }
            Fault::Restart => self.rig.stop(targets[0]),
            Fault::Pause => self.rig.freeze(targets[0]),
            Fault::Isolate | Fault::Divide => {
                links().for_each(|(one, other)| self.rig.hosts.partition(one, other))
            }
            Fault::OneWayPartition => self.rig.hosts.partition_one_way(targets[0], targets[1]),
            Fault::Reshard => self.command(&format!("reshard --to {VNODES}")),
            Fault::Store(fault, every) => self.proxy.inject(fault, every),
        }
        pause_for(duration);
        if loses_two {
            let majority = Vec::from_iter((0..NODES).filter(|node| !targets.contains(node)));
            self.wait("a leader for every Raft group", |soak| soak.rig.raft_problem(&majority));
        }
        match fault {
            Fault::Kill | Fault::KillTwo | Fault::Restart => self.rig.spawn_nodes(targets),
            Fault::LostDisk => {
                let fixture = &self.rig.nodes[targets[0]].fixture;
                for dir in [fixture.log_dir(), fixture.raft_dir()] {
                    std::fs::remove_dir_all(dir).unwrap();
                }
                self.command(&format!("cluster remove {} --force --yes", names[0]));
                self.rig.spawn_nodes(targets);
            }
            Fault::Pause => self.rig.thaw(targets[0]),
            Fault::Isolate | Fault::Divide => {
                links().for_each(|(one, other)| self.rig.hosts.heal(one, other))
            }
            Fault::OneWayPartition => self.rig.hosts.heal(targets[0], targets[1]),
            Fault::Reshard => self.command("reshard --auto"),
            Fault::Store(..) => self.proxy.heal(),
        }
        self.wait("recovery", |soak| soak.rig.problem());
    }
}
