//! Many real nodes, their clients' requests, and a count of what each node does.
//!
//! Frames and the results of tasks arrive at the next full millisecond, and a node handles the events of each
//! millisecond as one batch. No event costs the simulator more in a larger cluster.

use broker::api::kafka::{self, groups::GroupReply};
use broker::test_hooks::TestHooks;
use broker::{
    BootstrapMode, Config, ConnectionId, Event, LogEvent, Node, PeerEvent, Permissions, Priority, Reply,
    Request, RequestId, SeedUser, TraceEvent,
};
use bytes::Bytes;
use peer::Message;
use peer::message::group::KafkaGroupReply;
use peer::message::{JobReply, Kind, ProposeReply, ReadIndexReply};
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, NodeId, Rng};
use wire::Reason;

use super::checks::Terms;
use super::gossip::{Gossip, GossipEvent};
use super::network::{Network, NetworkEvent};
use crate::disk::Faults;
use crate::driver::peer_link::LinkId;
use crate::driver::{self, DriverEvent, Host, Machine};
use crate::harness::{Clock, Options};
use crate::invariants::{Violation, control};

const USER: &str = "admin";
/// The first nodes, one in each zone, are everybody's seeds.
pub(super) const SEED_NODES: usize = 3;
const WAIT_MS_MAX: u64 = 600_000;
const CHECK_INTERVAL_MS: u64 = 100;
const RETRY_AFTER_MS: u64 = 100;
const REQUEST_MS_MAX: u64 = 120_000;

pub(super) type Process = driver::Process<ProcessState>;

/// The nodes. Their ids count from 1.
pub(super) struct Cluster {
    pub(super) clock: Clock<SimEvent>,
    pub(super) rng: Rng,
    pub(super) terms: Terms,
    /// Connections so far. Their numbers go into the ids of calls, which must not repeat on a node.
    pub(super) connections: u64,
    machines: Vec<Machine<(), ProcessState>>,
    requests: u64,
    replies: Vec<(RequestId, Reply)>,
}

/// What the server keeps beside its node.
pub(super) struct ProcessState {
    pub(super) network: Network,
    pub(super) gossip: Gossip,
    pub(super) work: Work,
}

/// What a node has done since the counts were last reset.
#[derive(Default)]
pub(super) struct Work {
    /// The events that its core has handled.
    pub(super) events: u64,
    /// The messages that it has sent.
    pub(super) messages: SortedMap<Kind, u64>,
    /// The packets that it has sent, by the receiver's [`index`].
    pub(super) packets: Vec<u64>,
    /// Its requests for a leader that reached another node.
    pub(super) misdirected: u64,
    pub(super) failed_dials: u64,
}

/// How a request ended.
pub(super) struct Answer {
    pub(super) reply: Reply,
    pub(super) attempts: u32,
    pub(super) elapsed_ms: u64,
}

struct Call {
    node: NodeId,
    request: Request,
    attempts: u32,
    started_ms: u64,
}

pub(super) enum SimEvent {
    Driver(DriverEvent),
    /// These are dropped if their process has ended.
    Network(driver::ProcessId, NetworkEvent),
    Gossip(driver::ProcessId, GossipEvent),
    Check,
}

impl From<DriverEvent> for SimEvent {
    fn from(event: DriverEvent) -> Self {
        Self::Driver(event)
    }
}

/// The node's place in a list of all nodes.
pub(super) fn index(id: NodeId) -> usize {
    id.0 as usize - 1
}

pub(super) fn node_at(index: usize) -> NodeId {
    NodeId(index as u128 + 1)
}

pub(super) fn peer_address(id: NodeId) -> String {
    format!("n{}:4043", id.0)
}

impl Cluster {
    pub(super) fn new(seed: u64, verbose: bool) -> Self {
        let mut clock = Clock::new(Options { verbose, ..Options::default() }).without_total_limit();
        clock.schedule_in(0, SimEvent::Check);
        Self {
            clock,
            rng: Rng::new(seed),
            terms: Terms::default(),
            connections: 0,
            machines: Vec::new(),
            requests: 0,
            replies: Vec::new(),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.clock.now / 1000
    }

    /// `None` while the node is down.
    pub(super) fn process(&self, id: NodeId) -> Option<&Process> {
        self.machines.get(index(id))?.process.as_ref()
    }

    pub(super) fn process_id(&self, id: NodeId) -> Option<driver::ProcessId> {
        self.process(id).map(|_| (id, self.machines[index(id)].boot_id))
    }

    pub(super) fn state(&mut self, id: NodeId) -> &mut ProcessState {
        &mut driver::process(self, id).state
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = (NodeId, &Process)> {
        (0..self.machines.len()).map(node_at).filter_map(|id| Some((id, self.process(id)?)))
    }

    pub(super) fn processes_mut(&mut self) -> impl Iterator<Item = &mut Process> {
        self.machines.iter_mut().filter_map(|machine| machine.process.as_mut())
    }

    /// Starts a node with empty disks.
    pub(super) fn add_node(&mut self) -> NodeId {
        let id = node_at(self.machines.len());
        self.machines.push(Machine::new(self.rng.u64(), 0, &Faults::none(), ()));
        self.boot(id);
        id
    }

    /// Cuts a node's power. Its peers notice only the silence.
    pub(super) fn kill(&mut self, id: NodeId) {
        self.machines[index(id)].crash(true);
    }

    pub(super) fn boot(&mut self, id: NodeId) {
        let boot_id = self.machines[index(id)].boot_id + 1;
        let incarnation = Incarnation(boot_id * membership::incarnation::BLOCK * 2);
        let config = config(id, incarnation, self.rng.u64());
        let gossip = Gossip::new(id, incarnation, self.rng.u64());
        let state = ProcessState { network: Network::default(), gossip, work: Work::default() };
        self.machines[index(id)].boot(Node::new(config), 0, state);
        self.step_node(id, Event::Start).expect("the node starts");
        self.start_network(id);
        self.start_gossip(id);
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        self.run_until(self.now_ms() + ms);
    }

    pub(super) fn run_until(&mut self, end_ms: u64) {
        let end = self.clock.now.max(end_ms * 1000);
        while let Some(event) = self.clock.next_until(end).expect("time advances") {
            if let Err(violation) = self.handle(event) {
                panic!("{violation} (after {} ms)", self.now_ms());
            }
        }
    }

    fn handle(&mut self, event: SimEvent) -> Result<(), Violation> {
        match event {
            SimEvent::Driver(event) => driver::handle(self, event),
            SimEvent::Network(process, _) | SimEvent::Gossip(process, _)
                if self.process_id(process.0) != Some(process) =>
            {
                Ok(())
            }
            SimEvent::Network((id, _), event) => {
                self.on_network_event(id, event);
                Ok(())
            }
            SimEvent::Gossip((id, _), event) => self.on_gossip_event(id, event),
            SimEvent::Check => {
                self.clock.schedule_in(CHECK_INTERVAL_MS * 1000, SimEvent::Check);
                self.check_leaders()
            }
        }
    }

    /// Runs until nothing is `missing`, and returns how many milliseconds that took.
    pub(super) fn wait_until(&mut self, missing: impl Fn(&Self) -> Option<String>) -> u64 {
        let start_ms = self.now_ms();
        while let Some(what) = missing(self) {
            assert!(self.now_ms() - start_ms < WAIT_MS_MAX, "LIVENESS violated: {what}");
            self.run_for(CHECK_INTERVAL_MS);
        }
        self.now_ms() - start_ms
    }

    /// Sends the requests evenly over `spread_ms`, the nth on the nth connection, and repeats each until it succeeds.
    pub(super) fn call_all(
        &mut self,
        spread_ms: u64,
        requests: impl ExactSizeIterator<Item = (NodeId, Request)>,
    ) -> Vec<Answer> {
        let start_ms = self.now_ms();
        let count = requests.len();
        let mut calls = Vec::new();
        let mut due = SortedSet::new();
        for (number, (node, request)) in requests.enumerate() {
            let started_ms = start_ms + spread_ms * number as u64 / count as u64;
            calls.push(Call { node, request, attempts: 0, started_ms });
            due.insert((started_ms, number));
        }
        let mut answers = SortedMap::new();
        while answers.len() < count {
            let now_ms = self.now_ms();
            assert!(now_ms - start_ms < REQUEST_MS_MAX, "LIVENESS violated: a request has no reply");
            while let Some(&(at_ms, number)) = due.first()
                && at_ms <= now_ms
            {
                due.pop_first();
                self.send_request(number, &mut calls[number]);
            }
            self.run_for(1);
            for (id, reply) in std::mem::take(&mut self.replies) {
                let number = id.connection.0 as usize;
                let Call { attempts, started_ms, request, .. } = &calls[number];
                let elapsed_ms = self.now_ms() - started_ms;
                if needs_retry(&reply) {
                    assert!(elapsed_ms < REQUEST_MS_MAX / 2, "LIVENESS violated: {request:?} gets {reply:?}");
                    due.insert((now_ms + RETRY_AFTER_MS, number));
                } else {
                    answers.insert(number, Answer { reply, attempts: *attempts, elapsed_ms });
                }
            }
        }
        answers.into_values().collect()
    }

    fn send_request(&mut self, connection: usize, call: &mut Call) {
        // The client of a node that is down moves to the next one.
        while !self.process(call.node).is_some_and(|process| process.ready) {
            call.node = node_at((index(call.node) + 1) % self.machines.len());
        }
        call.attempts += 1;
        self.requests += 1;
        let id = RequestId { connection: ConnectionId(connection as u64), number: self.requests };
        let session = driver::process(self, call.node).node.session(USER);
        let event = Event::Request { id, session, request: call.request.clone() };
        self.step_node(call.node, event).expect("no invariant is violated");
    }

    pub(super) fn micros_to_next_millisecond(&self) -> u64 {
        1000 - self.clock.now % 1000
    }

    pub(super) fn count_message(&mut self, from: NodeId, message: &Message) {
        *self.state(from).work.messages.entry(message.kind()).or_default() += 1;
    }
}

/// The server's defaults, in three zones. Only the files are smaller, because the simulated disks are in memory.
fn config(id: NodeId, incarnation: Incarnation, seed: u64) -> Config {
    let mut config = Config::new(id, u128::from(seed) << 64 | id.0);
    let name = format!("n{}", id.0);
    config.kafka.address = Some(format!("{name}:9092").into());
    config.identity.name = name.into();
    config.identity.peer = peer_address(id).into();
    config.identity.incarnation = incarnation;
    config.identity.attributes.insert(control::RACK.into(), control::rack(id).to_string().into());
    config.accepts_peers = true;
    config.initial_nodes = Some(SEED_NODES);
    if index(id) > 0 {
        config.bootstrap = BootstrapMode::Join;
    }
    let permissions = Permissions { admin: true, produce: true, consume: true };
    config.seed_users = vec![SeedUser { name: USER.into(), hash: "$test$".into(), permissions }];
    config.raft_log.file_bytes = 64 * 1024;
    config.store.preallocate_bytes = (0, 0);
    config.store.journal_bytes = 100_000;
    config.store.prealloc_file_bytes = 3000;
    config
}

/// A repeated creation may find its own topic.
fn needs_retry(reply: &Reply) -> bool {
    match reply {
        Reply::Failed(reason) => *reason != Reason::AlreadyExists,
        Reply::Kafka(reply) => matches!(**reply, kafka::Reply::Groups(GroupReply::Failed(_))),
        _ => false,
    }
}

/// Whether the sender of this reply was asked as a leader, and is none.
fn is_refusal_to_lead(message: &Message) -> bool {
    matches!(
        message,
        Message::ProposeReply(ProposeReply::NotLeader { .. })
            | Message::ReadIndexReply(ReadIndexReply::NotLeader { .. })
            | Message::KafkaGroupReply(KafkaGroupReply::NotCoordinator { .. })
            | Message::JobReply(JobReply::NotServed { .. })
    )
}

impl Host for Cluster {
    type Event = SimEvent;
    type NodeState = ();
    type ProcessState = ProcessState;

    const HAS_PEERS: bool = true;
    const CHANGES_QUOTAS: bool = true;

    fn event_queue(&mut self) -> &mut Clock<SimEvent> {
        &mut self.clock
    }

    fn machine(&mut self, id: NodeId) -> Option<&mut Machine<(), ProcessState>> {
        self.machines.get_mut(index(id))
    }

    fn step_node(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        let process = driver::process(self, id);
        process.state.work.events += 1;
        if !std::mem::replace(&mut process.is_batching, true) {
            // Just after everything that arrives at a full millisecond.
            let delay = self.micros_to_next_millisecond() % 1000 + 1;
            driver::flush_in(self, id, delay);
        }
        driver::step(self, id, event)
    }

    fn task_micros(&mut self, _priority: Priority) -> u64 {
        self.micros_to_next_millisecond()
    }

    fn replied(
        &mut self,
        _id: NodeId,
        request: RequestId,
        reply: Reply,
        _traces: &[TraceEvent],
    ) -> Result<(), Violation> {
        self.replies.push((request, reply));
        Ok(())
    }

    fn logged(&mut self, id: NodeId, event: LogEvent) -> Result<(), Violation> {
        self.clock.log(|| format!("node {id} logs {event:?}"));
        Ok(())
    }

    fn after_actions(&mut self, id: NodeId) -> Result<(), Violation> {
        if self.dial_new_peers(id) {
            self.update_gossip_seeds(id);
        }
        Ok(())
    }

    fn check_message(&mut self, from: NodeId, to: NodeId, message: Message) -> Result<Message, Violation> {
        self.count_message(from, &message);
        if is_refusal_to_lead(&message) && self.process(to).is_some() {
            self.state(to).work.misdirected += 1;
        }
        Ok(message)
    }

    fn carry_frames(&mut self, sender: LinkId, frames: Bytes) {
        self.send_frames(sender, frames);
    }

    fn closed_link(&mut self, link: LinkId) {
        self.on_link_closed(link);
    }

    fn filter_peer_event(&mut self, id: NodeId, peer: NodeId, event: PeerEvent) -> Option<PeerEvent> {
        self.handle_clock_messages(id, peer, event)
    }
}
