//! Test harness: a member with simulated storage, and a cluster of such members with a simulated network.

use std::collections::VecDeque;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{NodeId, RaftIndex};

use crate::*;

/// A member and what its storage would hold after a power loss now.
pub(super) struct Node {
    pub(super) config: Config,
    pub(super) group: Group,
    pub(super) stored: Recovered,
    /// The stored snapshot's image.
    pub(super) image: Bytes,
    /// Submitted writes that are not durable yet.
    pub(super) pending_writes: VecDeque<Persist>,
    /// Messages it sent.
    pub(super) sent: VecDeque<(NodeId, Message)>,
    /// All actions other than writes and sends.
    pub(super) actions: Vec<Action>,
    /// The most recently requested snapshot.
    pub(super) requested_snapshot: Option<Snapshot>,
    /// Commands applied, from the snapshot on.
    pub(super) machine: Vec<Bytes>,
}

impl Node {
    pub(super) fn new(config: Config, stored: Recovered) -> Self {
        Self::with_image(config, stored, Bytes::new())
    }

    fn with_image(config: Config, stored: Recovered, image: Bytes) -> Self {
        let machine = if image.is_empty() { Vec::new() } else { decode_machine(&image) };
        Self {
            group: Group::new(config.clone(), stored.clone()).unwrap(),
            config,
            stored,
            image,
            pending_writes: VecDeque::new(),
            sent: VecDeque::new(),
            actions: Vec::new(),
            requested_snapshot: None,
            machine,
        }
    }

    pub(super) fn step(&mut self, event: Event) {
        let mut out = Vec::new();
        self.group.step(event, &mut out);
        for action in out {
            match action {
                Action::Persist(persist) => self.pending_writes.push_back(persist),
                Action::Send { to, message } => {
                    // Every message must survive a round trip through the codec.
                    assert_eq!(Message::decode(message.encode()), Ok(message.clone()));
                    self.sent.push_back((to, message));
                }
                other => {
                    self.apply_action(&other);
                    self.actions.push(other);
                }
            }
        }
    }

    fn apply_action(&mut self, action: &Action) {
        match action {
            Action::Apply { entry, .. } => self.machine.push(entry.data.clone()),
            Action::Restore { state, .. } => self.machine = decode_state(state),
            Action::TakeSnapshot(request) => {
                let image = request.image(&encode_state(&self.machine));
                self.requested_snapshot = Some(Snapshot { mark: request.mark, image });
            }
            _ => {}
        }
    }

    /// The oldest write becomes durable.
    pub(super) fn write_one(&mut self) {
        let persist = self.pending_writes.pop_front().unwrap();
        self.store(&persist);
        self.step(Event::Persisted(persist.id));
    }

    pub(super) fn store(&mut self, persist: &Persist) {
        if let Some(snapshot) = &persist.snapshot {
            assert!(persist.entries.is_empty());
            self.save(snapshot.mark, snapshot.image.clone());
            self.stored.entries.clear();
        }
        self.stored.hard_state = persist.hard_state;
        if let Some(first) = persist.entries.first() {
            self.stored.entries.retain(|entry| entry.index < first.index);
        }
        self.stored.entries.extend(persist.entries.iter().cloned());
    }

    fn save(&mut self, mark: SnapshotMark, image: Bytes) {
        self.stored.snapshot = mark;
        self.stored.members = Image::decode(image.clone()).unwrap().members;
        self.stored.entries.retain(|entry| entry.index > mark.index);
        self.image = image;
    }

    pub(super) fn write_all(&mut self) {
        while !self.pending_writes.is_empty() {
            self.write_one();
        }
    }

    /// Simulates a power loss, which only durable state survives.
    pub(super) fn restarted(self) -> Self {
        Self::with_image(self.config, self.stored, self.image)
    }

    pub(super) fn propose(&mut self, id: u64, text: &'static str) {
        self.step(Event::Propose { id: ProposalId(id), data: Bytes::from_static(text.as_bytes()) });
    }

    /// Saves the most recently requested snapshot.
    pub(super) fn save_snapshot(&mut self) {
        let Snapshot { mark, image } = self.requested_snapshot.take().unwrap();
        self.save(mark, image);
        self.step(Event::SnapshotSaved { index: mark.index });
    }

    /// Completes a pending `LoadSnapshot`, if there is one.
    pub(super) fn load_snapshot(&mut self) {
        let is_load = |action: &Action| matches!(action, Action::LoadSnapshot { .. });
        if self.actions.iter().any(is_load) {
            self.actions.retain(|action| !is_load(action));
            self.step(Event::SnapshotLoaded { mark: self.stored.snapshot, image: self.image.clone() });
        }
    }

    pub(super) fn texts(&self) -> Vec<&str> {
        self.machine.iter().map(|data| std::str::from_utf8(data).unwrap()).collect()
    }

    /// Applied commands with their local proposal ids.
    pub(super) fn applied(&self) -> Vec<(&str, Option<u64>)> {
        let applied = |action: &Action| match action {
            Action::Apply { entry, proposal } => {
                let text = String::from_utf8(entry.data.to_vec()).unwrap();
                Some((&*text.leak(), proposal.map(|id| id.0)))
            }
            _ => None,
        };
        self.actions.iter().filter_map(applied).collect()
    }
}

/// The test state machine is the list of applied commands.
pub(super) fn encode_state(machine: &[Bytes]) -> Vec<u8> {
    machine.join(&b'\n')
}

fn decode_state(state: &[u8]) -> Vec<Bytes> {
    if state.is_empty() {
        return Vec::new();
    }
    state.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice).collect()
}

fn decode_machine(image: &Bytes) -> Vec<Bytes> {
    decode_state(&Image::decode(image.clone()).unwrap().state)
}

/// The members of one group, connected by an in-memory network.
pub(super) struct Cluster {
    pub(super) nodes: SortedMap<NodeId, Node>,
    /// Nodes whose incoming and outgoing messages are dropped.
    pub(super) isolated: Vec<NodeId>,
    /// A node whose writes do not complete in [`Cluster::run_until_idle`].
    pub(super) stalled: Option<NodeId>,
}

pub(super) fn node(number: u128) -> NodeId {
    NodeId(number)
}

pub(super) fn settings(number: u128) -> Config {
    Config {
        seed: 7 * number as u64,
        snapshot_bytes: 1000,
        snapshot_entries: 1000,
        snapshot_chunk_bytes: 100,
        ..Config::joining(node(number))
    }
}

impl Cluster {
    /// A new group of `count` voters.
    pub(super) fn bootstrapped(count: u128) -> Self {
        let voters: Vec<NodeId> = (1..=count).map(node).collect();
        let config = |number| Config { voters: voters.clone(), ..settings(number) };
        let member = |number| (node(number), Node::new(config(number), Recovered::default()));
        let mut cluster =
            Self { nodes: (1..=count).map(member).collect(), isolated: Vec::new(), stalled: None };
        for member in cluster.nodes.values_mut() {
            member.step(Event::Start);
        }
        cluster.run_until_idle();
        cluster
    }

    /// A new group of `count` voters, and its elected leader.
    pub(super) fn with_leader(count: u128) -> (Self, NodeId) {
        let mut cluster = Self::bootstrapped(count);
        let leader = cluster.elect();
        (cluster, leader)
    }

    pub(super) fn at(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    /// Completes writes and delivers messages until none remain.
    pub(super) fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            let mut idle = true;
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                if self.stalled != Some(id) {
                    self.at(id).write_all();
                }
                self.at(id).load_snapshot();
                while let Some((to, message)) = self.at(id).sent.pop_front() {
                    idle = false;
                    self.deliver(id, to, message);
                }
            }
            if idle
                && self
                    .nodes
                    .iter()
                    .all(|(id, node)| node.pending_writes.is_empty() || self.stalled == Some(*id))
            {
                return;
            }
        }
        panic!("the group never became idle");
    }

    pub(super) fn deliver(&mut self, from: NodeId, to: NodeId, message: Message) {
        let lost = self.isolated.contains(&from) || self.isolated.contains(&to);
        if let Some(node) = self.nodes.get_mut(&to)
            && !lost
        {
            node.step(Event::Receive(message));
        }
    }

    pub(super) fn tick(&mut self) {
        for node in self.nodes.values_mut() {
            node.step(Event::Tick);
        }
        self.run_until_idle();
    }

    pub(super) fn ticks(&mut self, count: u32) {
        (0..count).for_each(|_| self.tick());
    }

    /// Ticks until a reachable member is a ready leader.
    pub(super) fn elect(&mut self) -> NodeId {
        for _ in 0..500 {
            self.tick();
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("no leader was elected");
    }

    /// Ticks until a reachable member is the leader, ready or not.
    pub(super) fn elect_any(&mut self) -> NodeId {
        for _ in 0..500 {
            for node in self.nodes.values_mut() {
                node.step(Event::Tick);
            }
            for _ in 0..50 {
                let ids: Vec<_> = self.nodes.keys().copied().collect();
                for id in ids {
                    self.at(id).write_all();
                    for (to, message) in std::mem::take(&mut self.at(id).sent) {
                        self.deliver(id, to, message);
                    }
                    if self.at(id).group.role() == Role::Leader && !self.isolated.contains(&id) {
                        return id;
                    }
                }
            }
        }
        panic!("no leader was elected");
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        let is_leader = |id: &NodeId, node: &Node| node.group.is_ready() && !self.isolated.contains(id);
        let leaders = self.nodes.iter().filter(|(id, node)| is_leader(id, node));
        leaders.max_by_key(|(_, node)| node.group.term()).map(|(id, _)| *id)
    }

    pub(super) fn others(&self, excluded: NodeId) -> Vec<NodeId> {
        self.nodes.keys().copied().filter(|id| *id != excluded).collect()
    }

    /// Restarts one node from its durable state.
    pub(super) fn restart(&mut self, id: NodeId) {
        let node = self.nodes.remove(&id).unwrap();
        self.nodes.insert(id, node.restarted());
        self.at(id).step(Event::Start);
    }

    pub(super) fn propose(&mut self, at: NodeId, id: u64, text: &'static str) {
        self.at(at).propose(id, text);
        self.run_until_idle();
    }

    pub(super) fn reconfigure(&mut self, at: NodeId, id: u64, change: Change) {
        self.at(at).step(Event::Reconfigure { id: ProposalId(id), change });
        self.run_until_idle();
    }

    /// Starts a newly added node under the replica id that the leader assigned.
    pub(super) fn join(&mut self, number: u128, leader: NodeId) {
        let (replica, _) = self.at(leader).group.members().of_node(node(number)).unwrap();
        let config = Config { replica: Some(replica), ..settings(number) };
        let mut member = Node::new(config, Recovered::default());
        member.step(Event::Start);
        self.nodes.insert(node(number), member);
        self.ticks(10);
    }

    /// Asserts that every reachable member applies exactly `texts`.
    #[track_caller]
    pub(super) fn assert_applied(&mut self, texts: &[&str]) {
        self.ticks(5);
        for (id, node) in self.nodes.iter().filter(|(id, _)| !self.isolated.contains(id)) {
            assert_eq!(node.texts(), texts, "node {id}");
        }
    }
}

/// The action that completes the proposal `id`, if any.
pub(super) fn outcome(actions: &[Action], id: u64) -> Option<Action> {
    let is_outcome = |action: &&Action| match action {
        Action::Apply { proposal, .. } | Action::MembersChanged { proposal, .. } => {
            *proposal == Some(ProposalId(id))
        }
        Action::Refused { id: proposal, .. } | Action::OutcomeUnknown { id: proposal } => proposal.0 == id,
        _ => false,
    };
    let found: Vec<_> = actions.iter().filter(is_outcome).collect();
    assert!(found.len() <= 1, "one outcome: {found:?}");
    found.first().map(|action| (*action).clone())
}

pub(super) fn index(index: u64) -> RaftIndex {
    RaftIndex(index)
}
