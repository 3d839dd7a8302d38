//! Many real nodes in a full mesh without faults, and a count of what they send.
//!
//! Frames and the results of tasks arrive at the next full millisecond, and a node handles the events of each
//! millisecond as one batch.

use broker::cluster_clock::{ClusterClock, PROBE_INTERVAL};
use broker::test_hooks::TestHooks;
use broker::{
    BootstrapMode, Config, ConnectionId, Event, Node, PeerEvent, Permissions, Priority, Reply, Request,
    RequestId, SeedUser, TraceEvent, Volume,
};
use bytes::{Buf, Bytes};
use peer::Message;
use storage::disk::DiskJob;
use storage::store::MemoryStore;
use types::collections::SortedMap;
use types::{Instant, NodeId};

use crate::disk::Faults;
use crate::driver::peer_link::{self, End, LinkId};
use crate::driver::{self, DriverEvent, Host, Machine};
use crate::harness::{Clock, Options};
use crate::invariants::{Violation, ensure};

const USER: &str = "admin";
const WAIT_MS_MAX: u64 = 300_000;

pub(super) type Process = driver::Process<Traffic>;

/// The running nodes. Their ids count from 1.
pub(super) struct Cluster {
    clock: Clock<SimEvent>,
    machines: SortedMap<NodeId, Machine<(), Traffic>>,
    requests: u64,
    replies: SortedMap<RequestId, Reply>,
}

/// What a node has sent.
#[derive(Default)]
pub(super) struct Traffic {
    /// Messages by kind.
    pub(super) messages: SortedMap<String, u64>,
    pub(super) sent_bytes: u64,
}

pub(super) enum SimEvent {
    Driver(DriverEvent),
    /// A node asks its peers for their time, as its server would.
    ProbeClocks(NodeId),
}

impl From<DriverEvent> for SimEvent {
    fn from(event: DriverEvent) -> Self {
        Self::Driver(event)
    }
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self {
            clock: Clock::new(Options::default()).without_total_limit(),
            machines: SortedMap::new(),
            requests: 0,
            replies: SortedMap::new(),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.clock.now / 1000
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = (NodeId, &Process)> {
        self.machines.iter().filter_map(|(id, machine)| Some((*id, machine.process.as_ref()?)))
    }

    pub(super) fn processes_mut(&mut self) -> impl Iterator<Item = &mut Process> {
        self.machines.values_mut().filter_map(|machine| machine.process.as_mut())
    }

    /// Removes a node without closing its connections.
    pub(super) fn kill(&mut self, id: NodeId) {
        self.machines.remove(&id);
    }

    /// Starts a node and connects it to all others.
    pub(super) fn add_node(&mut self, configure: impl Fn(&mut Config)) {
        let number = self.machines.len() as u64 + 1;
        let id = NodeId(number.into());
        let mut config = crate::node_config::base(id, u128::from(number) << 64 | u128::from(number));
        config.identity.name = format!("n{number}").into();
        config.identity.peer = format!("n{number}:4043").into();
        let permissions = Permissions { admin: true, produce: true, consume: true };
        config.seed_users = vec![SeedUser { name: USER.into(), hash: "$test$".into(), permissions }];
        config.raft_log.file_bytes = 64 * 1024;
        configure(&mut config);
        if number > 1 {
            config.bootstrap = BootstrapMode::Join;
        }
        let others: Vec<NodeId> = self.machines.keys().copied().collect();
        let mut machine = Machine::new(number, 0, &Faults::none(), ());
        machine.boot(Node::with_store(config, Box::<MemoryStore>::default()), 0, Traffic::default());
        self.machines.insert(id, machine);
        self.step_node(id, Event::Start).expect("the node starts");
        let now = Instant(self.clock.now);
        for other in others {
            // Numbers go into the ids of calls, which must not repeat on a node.
            let number = number << 16 | other.0 as u64;
            peer_link::open(self, End::new(LinkId { node: other, peer: id, number }, false, [0; 32], now));
            peer_link::open(self, End::new(LinkId { node: id, peer: other, number }, true, [1; 32], now));
        }
        self.clock.schedule_in(0, SimEvent::ProbeClocks(id));
    }

    pub(super) fn run_until(&mut self, end_ms: u64) {
        let end = self.clock.now.max(end_ms * 1000);
        while let Some(event) = self.clock.next_until(end).expect("time advances") {
            match event {
                SimEvent::Driver(event) => driver::handle(self, event).expect("no invariant is violated"),
                SimEvent::ProbeClocks(id) => self.probe_clocks(id),
            }
        }
    }

    pub(super) fn wait_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = self.now_ms() + WAIT_MS_MAX;
        while !condition(self) {
            assert!(self.now_ms() < deadline, "timed out waiting until {what}");
            self.run_until(self.now_ms() + 10);
        }
    }

    /// Sends the requests evenly over `spread_ms`, the nth on the nth connection, and returns their replies.
    pub(super) fn call_all(
        &mut self,
        spread_ms: u64,
        requests: impl ExactSizeIterator<Item = (NodeId, Request)>,
    ) -> Vec<Reply> {
        let start = self.now_ms();
        let count = requests.len() as u64;
        let mut pending = Vec::new();
        for (at, (node, request)) in (0..).zip(requests) {
            self.run_until(start + spread_ms * at / count);
            self.requests += 1;
            let id = RequestId { connection: ConnectionId(at), number: self.requests };
            let session = driver::process(self, node).node.session(USER);
            self.step_node(node, Event::Request { id, session, request }).expect("no invariant is violated");
            pending.push(id);
        }
        self.wait_until("every request has a reply", |cluster| {
            pending.iter().all(|id| cluster.replies.contains_key(id))
        });
        pending.iter().filter_map(|id| self.replies.remove(id)).collect()
    }

    fn probe_clocks(&mut self, id: NodeId) {
        if !self.machines.contains_key(&id) {
            return;
        }
        let now = Instant(self.clock.now);
        let peers: Vec<NodeId> = driver::process(self, id).connections.keys().copied().collect();
        for peer in peers {
            self.send_clock_message(id, peer, Message::ClockProbe(now));
        }
        self.clock.schedule_at(now.plus(PROBE_INTERVAL).0, SimEvent::ProbeClocks(id));
    }

    fn send_clock_message(&mut self, from: NodeId, to: NodeId, message: Message) {
        self.count_message(from, &message);
        peer_link::send_message(self, from, to, &message);
    }

    fn count_message(&mut self, from: NodeId, message: &Message) {
        *driver::process(self, from).state.messages.entry(format!("{:?}", message.kind())).or_default() += 1;
    }

    fn micros_to_next_millisecond(&self) -> u64 {
        1000 - self.clock.now % 1000
    }
}

impl Host for Cluster {
    type Event = SimEvent;
    type NodeState = ();
    type ProcessState = Traffic;

    const HAS_PEERS: bool = true;
    const CHANGES_QUOTAS: bool = true;

    fn event_queue(&mut self) -> &mut Clock<SimEvent> {
        &mut self.clock
    }

    fn machine(&mut self, id: NodeId) -> Option<&mut Machine<(), Traffic>> {
        self.machines.get_mut(&id)
    }

    fn step_node(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        if !driver::process(self, id).is_batching {
            driver::process(self, id).is_batching = true;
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
        self.replies.insert(request, reply);
        Ok(())
    }

    fn before_disk_job(&mut self, volume: Volume, job: &DiskJob) -> Result<(), Violation> {
        ensure(volume == Volume::Raft, "REPLY", || {
            format!("replicas are in memory, but a node issued {job:?}")
        })
    }

    fn check_message(&mut self, from: NodeId, _to: NodeId, message: Message) -> Result<Message, Violation> {
        self.count_message(from, &message);
        Ok(message)
    }

    fn carry_frames(&mut self, sender: LinkId, frames: Bytes) {
        let traffic = &mut driver::process(self, sender.node).state;
        traffic.sent_bytes += frames.len() as u64;
        let own_frames = link_frames(&frames);
        if own_frames > 0 {
            *traffic.messages.entry("Ping, Pong, Credit".to_owned()).or_default() += own_frames;
        }
        let receiver = LinkId { node: sender.peer, peer: sender.node, number: sender.number };
        let delay = self.micros_to_next_millisecond();
        self.clock.schedule_in(delay, DriverEvent::Deliver(receiver, frames).into());
    }

    /// The server answers the probes of its peers' clocks by itself.
    fn filter_peer_event(&mut self, id: NodeId, peer: NodeId, event: PeerEvent) -> Option<PeerEvent> {
        match event {
            PeerEvent::Message(Message::ClockProbe(probed_at)) => {
                let sample = ClusterClock::default().sample(Instant(self.clock.now), probed_at);
                self.send_clock_message(id, peer, Message::ClockSample(sample));
                None
            }
            PeerEvent::Message(Message::ClockSample(_)) => None,
            event => Some(event),
        }
    }
}

/// Counts the frames of stream 0, which the link sends by itself.
fn link_frames(mut frames: &[u8]) -> u64 {
    let mut count = 0;
    while !frames.is_empty() {
        let len = frames.get_u32();
        let stream = frames.get_u32();
        let _kind = frames.get_u16();
        frames.advance(len as usize);
        count += u64::from(stream == 0);
    }
    count
}
