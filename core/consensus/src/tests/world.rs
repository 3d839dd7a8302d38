//! A test cluster: one host and disk per node, with instant message delivery.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{Change, ProposalId, ReadId, ReplicaId, Role};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, VnodeId};

use super::disk::Disk;
use crate::{Action, Config, Host, RaftEnvelope};

pub(super) const GROUP: VnodeId = VnodeId(7);

pub(super) fn node(number: u128) -> NodeId {
    NodeId(number << 64 | number)
}

pub(super) struct Node {
    pub(super) host: Host,
    pub(super) disk: Disk,
    /// A text log of the host's actions, excluding disk jobs.
    pub(super) events: Vec<String>,
    /// The commands applied to each group's state machine.
    pub(super) machines: SortedMap<VnodeId, Vec<String>>,
    /// Whether loaded replicas are started automatically.
    pub(super) auto_start: bool,
}

pub(super) struct World {
    pub(super) nodes: SortedMap<NodeId, Node>,
    envelopes: VecDeque<(NodeId, NodeId, VnodeId, Bytes)>,
    /// Nodes that can neither send nor receive.
    pub(super) partitioned: SortedSet<NodeId>,
    /// Drops the acknowledgements of snapshot chunks.
    pub(super) drops_chunk_replies: bool,
    counter: u64,
    snapshot_entries: u64,
}

impl World {
    pub(super) fn new(count: u128) -> Self {
        Self::with_snapshots_after(count, 1_000_000)
    }

    pub(super) fn with_snapshots_after(count: u128, snapshot_entries: u64) -> Self {
        let mut world = Self {
            nodes: SortedMap::new(),
            envelopes: VecDeque::new(),
            partitioned: SortedSet::new(),
            drops_chunk_replies: false,
            counter: 0,
            snapshot_entries,
        };
        for number in 1..=count {
            world.start_on(node(number), Disk::default());
        }
        world.run_until_idle();
        world
    }

    fn start_on(&mut self, id: NodeId, disk: Disk) {
        self.counter += 1;
        let config = Config { snapshot_entries: self.snapshot_entries, ..Config::new(id, self.counter) };
        let log = storage::raft_log::Config { file_bytes: 4096, files_max: 3, ..config.log.clone() };
        let mut host = Host::new(Config { log, ..config });
        host.start();
        let events = Vec::new();
        let machines = SortedMap::new();
        self.nodes.insert(id, Node { host, disk, events, machines, auto_start: true });
        self.drain(id);
    }

    /// Restarts a node. Disk jobs that have not run are lost.
    pub(super) fn restart(&mut self, id: NodeId) {
        self.restart_without_loading(id);
        self.run_until_idle();
    }

    /// Restarts a node from an older backup of its disk.
    pub(super) fn restart_from(&mut self, id: NodeId, mut older: Disk) {
        older.crash();
        self.start_on(id, older);
        self.run_until_idle();
    }

    /// Restarts a node without running any disk job.
    pub(super) fn restart_without_loading(&mut self, id: NodeId) {
        let mut disk = self.nodes[&id].disk.clone();
        disk.crash();
        self.start_on(id, disk);
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    /// Calls into a node's host and handles the resulting actions, without running its disk.
    pub(super) fn with_host(&mut self, id: NodeId, operation: impl FnOnce(&mut Host)) {
        operation(&mut self.node(id).host);
        self.drain(id);
    }

    pub(super) fn create_group(&mut self, ids: &[NodeId]) {
        for id in ids {
            self.with_host(*id, |host| host.create_group(GROUP, ids));
        }
        self.run_until_idle();
        for _ in 0..100 {
            self.tick();
            if self.leader().is_some() {
                return;
            }
        }
        panic!("no leader was elected");
    }

    fn drain(&mut self, id: NodeId) {
        while let Some(action) = self.node(id).host.next_action() {
            self.handle_action(id, action);
        }
        let outbox: Vec<_> = self.node(id).host.take_outbox().collect();
        for (to, envelopes) in outbox {
            self.envelopes.extend(envelopes.into_iter().map(|(group, envelope)| (id, to, group, envelope)));
        }
    }

    fn handle_action(&mut self, id: NodeId, action: Action) {
        let node = self.node(id);
        match action {
            Action::Disk(job) => node.disk.jobs.push_back(job),
            Action::ReplicaLoaded { group, state, is_blank } => {
                let text = |state: Bytes| String::from_utf8(state.to_vec()).unwrap();
                let machine = state.map(text).unwrap_or_default();
                node.machines.insert(group, machine.split_terminator(' ').map(str::to_owned).collect());
                node.events.push(format!("recovered {group} blank {is_blank}"));
                if node.auto_start {
                    node.host.start_group(group);
                }
            }
            Action::Apply { group, entry, proposal } => {
                let text = String::from_utf8(entry.data.to_vec()).unwrap();
                node.machines.get_mut(&group).unwrap().push(text);
                if let Some(proposal) = proposal {
                    node.events.push(format!("applied {}", proposal.0));
                }
            }
            Action::Restore { group, state, .. } => {
                let text = String::from_utf8(state.to_vec()).unwrap();
                node.machines.insert(group, text.split_terminator(' ').map(str::to_owned).collect());
                node.events.push(format!("restored {group}"));
            }
            Action::DecodeSnapshot { group, incarnation, .. } => {
                node.host.install_snapshot(group, incarnation);
            }
            Action::TakeSnapshot { group, order } => {
                let state: String = node.machines[&group].iter().map(|text| format!("{text} ")).collect();
                node.host.save_snapshot(group, &order, state.as_bytes());
            }
            Action::MembersChanged { proposal: Some(proposal), .. } => {
                node.events.push(format!("changed {}", proposal.0));
            }
            Action::MembersChanged { .. } | Action::LogEvent(_) => {}
            Action::Loaded => node.events.push("loaded".to_owned()),
            Action::Left { group } => node.events.push(format!("left {group}")),
            Action::MemberLost { group, node: lost } => {
                node.events.push(format!("member lost {group} {}", lost.0))
            }
            Action::ReplicaLost { group, replica } => node.events.push(format!("lost {group} {}", replica.0)),
            Action::RoleChanged { role, .. } => node.events.push(format!("{role:?}")),
            Action::Refused { id, .. } => node.events.push(format!("refused {}", id.0)),
            Action::OutcomeUnknown { id, .. } => node.events.push(format!("unknown {}", id.0)),
            Action::ReadReady { id, .. } => node.events.push(format!("read {}", id.0)),
            Action::ReadRefused { id, .. } => node.events.push(format!("read refused {}", id.0)),
            Action::Contradiction { contradiction: raft::SafetyViolation::MissingEntries, .. } => {
                node.events.push("missing entries".to_owned());
            }
            Action::Contradiction { contradiction, .. } => panic!("{contradiction}"),
            Action::Failed { .. } => node.events.push("failed".to_owned()),
            Action::Stop(stop) => node.events.push(format!("stop: {stop}")),
        }
    }

    /// Runs one job of a node's disk; `false` when there is none.
    pub(super) fn run_job(&mut self, id: NodeId) -> bool {
        let Some(completion) = self.node(id).disk.run_one() else { return false };
        self.with_host(id, |host| host.complete(completion));
        true
    }

    /// Runs disk jobs and delivers messages until none remain.
    pub(super) fn run_until_idle(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for _ in 0..100_000 {
            let mut worked = false;
            for id in &ids {
                worked |= self.run_job(*id);
            }
            if let Some((from, to, group, envelope)) = self.envelopes.pop_front() {
                worked = true;
                let is_lost = self.drops_chunk_replies && is_chunk_reply(&envelope);
                let arrives =
                    !self.partitioned.contains(&from) && !self.partitioned.contains(&to) && !is_lost;
                if arrives && self.nodes.contains_key(&to) {
                    self.with_host(to, |host| assert!(host.receive(from, group, envelope)));
                }
            }
            if !worked {
                return;
            }
        }
        panic!("the cluster never became idle");
    }

    pub(super) fn tick(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.with_host(id, Host::tick);
        }
        self.run_until_idle();
    }

    pub(super) fn ticks(&mut self, count: u32) {
        (0..count).for_each(|_| self.tick());
    }

    /// The reachable, ready leader with the highest term.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leads = |(id, node): (&NodeId, &Node)| {
            let group = node.host.group(GROUP)?;
            (group.role() == Role::Leader && group.is_ready() && !self.partitioned.contains(id))
                .then(|| (group.term(), *id))
        };
        self.nodes.iter().filter_map(leads).max().map(|(_, id)| id)
    }

    pub(super) fn await_leader(&mut self) -> NodeId {
        for _ in 0..200 {
            if let Some(leader) = self.leader() {
                return leader;
            }
            self.tick();
        }
        panic!("no leader was elected");
    }

    pub(super) fn propose(&mut self, text: &str) -> u64 {
        let leader = self.await_leader();
        let id = self.propose_at(leader, text);
        self.run_until_idle();
        id
    }

    pub(super) fn propose_at(&mut self, id: NodeId, text: &str) -> u64 {
        self.counter += 1;
        let number = self.counter;
        let data = Bytes::from(text.to_owned());
        self.with_host(id, |host| host.propose(GROUP, ProposalId(number), data));
        number
    }

    pub(super) fn read_at(&mut self, id: NodeId) -> u64 {
        self.counter += 1;
        let number = self.counter;
        self.with_host(id, |host| host.read(GROUP, ReadId(number)));
        number
    }

    /// Changes the members and waits until it is done.
    pub(super) fn change_members(&mut self, change: Change) {
        for _ in 0..50 {
            let leader = self.await_leader();
            self.counter += 1;
            let number = self.counter;
            self.with_host(leader, |host| host.reconfigure(GROUP, ProposalId(number), change));
            self.run_until_idle();
            if self.node(leader).events.contains(&format!("changed {number}")) {
                return;
            }
            self.tick();
        }
        panic!("{change:?} never completed");
    }

    pub(super) fn add_voter(&mut self, id: NodeId) {
        self.change_members(Change::AddLearner(id));
        self.ticks(3);
        self.change_members(Change::Promote(id));
        self.ticks(3);
    }

    pub(super) fn deliver(
        &mut self,
        from: NodeId,
        to: NodeId,
        group: VnodeId,
        envelope: &RaftEnvelope,
    ) -> bool {
        let mut accepted = false;
        self.with_host(to, |host| accepted = host.receive(from, group, envelope.encode()));
        accepted
    }

    pub(super) fn applied(&self, id: NodeId) -> String {
        self.nodes[&id].machines.get(&GROUP).map(|applied| applied.join(" ")).unwrap_or_default()
    }

    pub(super) fn replica(&self, id: NodeId) -> Option<ReplicaId> {
        self.nodes[&id].host.replica(GROUP)
    }

    pub(super) fn has_event(&self, id: NodeId, expected: &str) -> bool {
        self.nodes[&id].events.iter().any(|event| event == expected)
    }

    pub(super) fn event_count(&self, id: NodeId, expected: &str) -> usize {
        self.nodes[&id].events.iter().filter(|event| *event == expected).count()
    }
}

fn is_chunk_reply(envelope: &Bytes) -> bool {
    let envelope = RaftEnvelope::decode(envelope.clone());
    matches!(
        envelope,
        Ok(RaftEnvelope::Message(raft::Message { body: raft::Body::SnapshotChunkReply { .. }, .. }))
    )
}
