//! Runs the real failure detector beside each node, as the server does over UDP.
//!
//! No packet is lost, so it must never declare a running node down.

use broker::{Event, PeerEvent};
use membership::{Action, Address, Config, Key, MemberView, Membership, Status, incarnation};
use types::collections::SortedMap;
use types::{Incarnation, Instant, NodeId};

use super::cluster::{Cluster, SEED_NODES, SimEvent, node_at, peer_address};
use crate::driver::{self, Host};
use crate::invariants::{Violation, ensure};

const CONTROL_PLANE: u128 = 1;
/// The server waits until it has had a peer for this long.
const START_DELAY_MICROS: u64 = 1_000_000;

pub(super) struct Gossip {
    machine: Membership,
    /// The first one of this process.
    incarnation: Incarnation,
    wake_at: Option<Instant>,
    /// What the node was last told of each peer.
    reported: SortedMap<NodeId, (Incarnation, Status)>,
}

pub(super) enum GossipEvent {
    /// Fires unless it has been replaced.
    Wake(Instant),
    Input(Box<membership::Event>),
}

impl Gossip {
    pub(super) fn new(id: NodeId, first: Incarnation, seed: u64) -> Self {
        let incarnations = (first, Incarnation(first.0 + incarnation::BLOCK));
        let key = Key::without_secret(CONTROL_PLANE);
        let config =
            Config::new(id, format!("n{}", id.0).into(), address(id), incarnations, CONTROL_PLANE, key);
        Self {
            machine: Membership::new(config, seed),
            incarnation: first,
            wake_at: None,
            reported: SortedMap::new(),
        }
    }
}

impl Cluster {
    pub(super) fn start_gossip(&mut self, id: NodeId) {
        self.update_gossip_seeds(id);
        self.schedule_gossip_input(id, START_DELAY_MICROS, membership::Event::Start);
    }

    pub(super) fn update_gossip_seeds(&mut self, id: NodeId) {
        let registered = driver::process(self, id).peers.iter().copied();
        let mut seeds: Vec<NodeId> = registered.chain((0..SEED_NODES).map(node_at)).collect();
        seeds.sort_unstable();
        seeds.dedup();
        self.schedule_gossip_input(
            id,
            0,
            membership::Event::SetSeeds(seeds.into_iter().map(address).collect()),
        );
    }

    pub(super) fn on_gossip_event(&mut self, id: NodeId, event: GossipEvent) -> Result<(), Violation> {
        let now = Instant(self.clock.now);
        let gossip = &mut self.state(id).gossip;
        let event = match event {
            GossipEvent::Wake(at) if gossip.wake_at == Some(at) => membership::Event::Timer,
            GossipEvent::Wake(_) => return Ok(()),
            GossipEvent::Input(event) => *event,
        };
        let mut actions = Vec::new();
        gossip.machine.step(now, event, &mut actions);
        actions.into_iter().try_for_each(|action| self.perform_gossip_action(id, action))
    }

    fn perform_gossip_action(&mut self, id: NodeId, action: Action) -> Result<(), Violation> {
        match action {
            Action::Send { to, bytes } => {
                let to = node_of(&to);
                self.count_packet(id, to);
                let delay = self.micros_to_next_millisecond();
                self.schedule_gossip_input(to, delay, membership::Event::Packet(bytes));
            }
            Action::WakeAt(at) => {
                self.state(id).gossip.wake_at = Some(at);
                let process = self.process_id(id).expect("the node is running");
                let event = SimEvent::Gossip(process, GossipEvent::Wake(at));
                self.clock.schedule_at(at.0.max(self.clock.now), event);
            }
            Action::Changed(view) => return self.report_status(id, &view),
            Action::Reserve(ceiling) => {
                self.schedule_gossip_input(id, 0, membership::Event::Reserved(ceiling))
            }
            Action::Renewed(_)
            | Action::Forgotten(_)
            | Action::Duplicate { .. }
            | Action::Superseded { .. } => {
                return Err(Violation::new("MEMBERSHIP", format!("node {id}: {action:?}")));
            }
        }
        Ok(())
    }

    fn report_status(&mut self, id: NodeId, view: &MemberView) -> Result<(), Violation> {
        let &MemberView { node, incarnation, status, .. } = view;
        let is_running = self.process(node).is_some_and(|it| it.state.gossip.incarnation <= incarnation);
        ensure(status != Status::Down || !is_running, "MEMBERSHIP", || {
            format!("node {id} declares {node} down, which is running")
        })?;
        if self.state(id).gossip.reported.insert(node, (incarnation, status)) == Some((incarnation, status)) {
            return Ok(());
        }
        self.step_node(id, Event::Peer(node, PeerEvent::StatusChanged { incarnation, status }))
    }

    /// A node that is down gets nothing.
    fn schedule_gossip_input(&mut self, id: NodeId, micros: u64, event: membership::Event) {
        if let Some(process) = self.process_id(id) {
            self.clock.schedule_in(micros, SimEvent::Gossip(process, GossipEvent::Input(Box::new(event))));
        }
    }
}

fn address(id: NodeId) -> Address {
    Address::new(peer_address(id).as_bytes()).expect("the address is short ASCII")
}

fn node_of(address: &Address) -> NodeId {
    let (name, _port) = address.as_str().split_once(':').expect("an address has a port");
    NodeId(name[1..].parse().expect("a name ends with the node's id"))
}
