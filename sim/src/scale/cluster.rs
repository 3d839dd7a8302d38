//! Drives many real nodes and their peer links without faults, and counts what they send.
//!
//! Time advances in steps of one millisecond. A frame or a disk job takes one step, and a node handles each
//! step's events as one batch.

use broker::cluster_clock::{ClusterClock, PROBE_INTERVAL};
use broker::test_hooks::TestHooks;
use broker::{
    Action, Actions, BootstrapMode, Config, ConnectionId, Event, Node, PeerEvent, Permissions, Reply,
    Request, RequestId, SeedUser, Volume,
};
use bytes::{Buf, Bytes};
use peer::Message;
use storage::disk::Disk;
use storage::store::MemoryStore;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, WallTime};

use crate::cluster::peer_link::{End, LinkId};
use crate::disk::{Faults, SimDisk};

const USER: &str = "admin";
const WALL_MS: u64 = 1_700_000_000_000;
const LINK_TICK_MS: u64 = 10;
const WAIT_MS_MAX: u64 = 300_000;

/// The running nodes. Their ids count from 1.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) processes: SortedMap<NodeId, Process>,
    pub(super) now_ms: u64,
    requests: u64,
}

/// A node, and what the server runs beside it.
pub(super) struct Process {
    pub(super) node: Node,
    pub(super) is_ready: bool,
    /// Messages sent, by kind.
    pub(super) messages: SortedMap<String, u64>,
    pub(super) sent_bytes: u64,
    raft_disk: SimDisk,
    events: Vec<Event>,
    replies: SortedMap<RequestId, Reply>,
    links: SortedMap<NodeId, End>,
    /// The links that may have input or output.
    busy_links: SortedSet<NodeId>,
    wake_at: Option<Instant>,
    probe_at: Instant,
}

impl Cluster {
    /// Starts a node and connects it to all others.
    pub(super) fn add_node(&mut self, configure: impl Fn(&mut Config)) {
        let number = self.processes.len() as u64 + 1;
        let id = NodeId(number.into());
        let now = Instant(self.now_ms * 1000);
        let mut config = Config::new(id, u128::from(number) << 64 | u128::from(number));
        config.identity.name = format!("n{number}").into();
        config.identity.peer = format!("n{number}:4043").into();
        let permissions = Permissions { admin: true, produce: true, consume: true };
        config.seed_users = vec![SeedUser { name: USER.into(), hash: "$test$".into(), permissions }];
        config.raft_log.file_bytes = 64 * 1024;
        configure(&mut config);
        if number > 1 {
            config.bootstrap = BootstrapMode::Join;
        }
        let open = |node: NodeId, peer: NodeId, is_dialer: bool| {
            let nonce = std::array::from_fn(|_| u8::from(is_dialer));
            End::new(LinkId { node, peer, number: peer.0 as u64 }, is_dialer, nonce, now)
        };
        for (other, process) in &mut self.processes {
            process.links.insert(id, open(*other, id, false));
        }
        let process = Process {
            node: Node::with_store(config, Box::<MemoryStore>::default()),
            is_ready: false,
            messages: SortedMap::new(),
            sent_bytes: 0,
            raft_disk: SimDisk::new(number, Faults::none()),
            events: vec![Event::Start],
            replies: SortedMap::new(),
            links: self.processes.keys().map(|other| (*other, open(id, *other, true))).collect(),
            busy_links: self.processes.keys().copied().collect(),
            wake_at: None,
            probe_at: now,
        };
        self.processes.insert(id, process);
    }

    pub(super) fn run_until(&mut self, end_ms: u64) {
        while self.now_ms < end_ms {
            self.now_ms += 1;
            let mut sent = Vec::new();
            self.processes.values_mut().for_each(|process| process.step(self.now_ms, &mut sent));
            for (LinkId { node, peer, .. }, frames) in sent {
                if let Some(end) = self.processes.get_mut(&peer).and_then(|process| process.link(node)) {
                    end.link.incoming().extend_from_slice(&frames);
                }
            }
        }
    }

    pub(super) fn wait_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = self.now_ms + WAIT_MS_MAX;
        while !condition(self) {
            assert!(self.now_ms < deadline, "timed out waiting until {what}");
            self.run_until(self.now_ms + 10);
        }
    }

    /// Sends the requests evenly over `spread_ms`, the nth on the nth connection, and returns their replies.
    pub(super) fn call_all(
        &mut self,
        spread_ms: u64,
        requests: impl ExactSizeIterator<Item = (NodeId, Request)>,
    ) -> Vec<Reply> {
        let start = self.now_ms;
        let count = requests.len() as u64;
        let mut pending = Vec::new();
        for (at, (node, request)) in (0..).zip(requests) {
            self.run_until(start + spread_ms * at / count);
            self.requests += 1;
            let id = RequestId { connection: ConnectionId(at), number: self.requests };
            let process = self.processes.get_mut(&node).expect("the node runs");
            process.events.push(Event::Request { id, session: process.node.session(USER), request });
            pending.push((node, id));
        }
        self.wait_until("every request has a reply", |cluster| {
            pending.iter().all(|(node, id)| cluster.processes[node].replies.contains_key(id))
        });
        pending.iter().filter_map(|(node, id)| self.processes.get_mut(node)?.replies.remove(id)).collect()
    }
}

impl Process {
    fn step(&mut self, now_ms: u64, sent: &mut Vec<(LinkId, Bytes)>) {
        let now = Instant(now_ms * 1000);
        if now_ms.is_multiple_of(LINK_TICK_MS) {
            self.run_link_timers(now);
        }
        self.busy_links.clone().into_iter().for_each(|peer| self.receive(peer, now));
        self.events.extend(self.wake_at.take_if(|at| *at <= now).map(|_| Event::Timer));
        if !self.events.is_empty() {
            let mut actions = Actions::new();
            self.node.step(now, Event::WallClock(WallTime(WALL_MS + now_ms)), &mut actions);
            self.events.drain(..).for_each(|event| self.node.step(now, event, &mut actions));
            self.node.flush(&mut actions);
            actions.into_iter().for_each(|action| self.perform(action, now));
            while let Some(completion) = self.raft_disk.wait() {
                self.events.push(Event::Disk(Volume::Raft, completion));
            }
        }
        for peer in std::mem::take(&mut self.busy_links) {
            while let Some(End { id, link, .. }) = self.links.get_mut(&peer)
                && let out = link.outgoing()
                && !out.is_empty()
            {
                let frames = out.copy_to_bytes(out.remaining());
                self.sent_bytes += frames.len() as u64;
                *self.messages.entry("Ping, Pong, Credit".to_owned()).or_default() += link_frames(&frames);
                sent.push((*id, frames));
            }
        }
    }

    fn run_link_timers(&mut self, now: Instant) {
        // First, because a link that times out below takes no more messages.
        if self.probe_at <= now {
            self.probe_at = now.plus(PROBE_INTERVAL);
            for to in Vec::from_iter(self.links.keys().copied()) {
                self.perform(Action::Send { to, message: Message::ClockProbe(now) }, now);
            }
        }
        for (peer, end) in self.links.iter_mut().filter(|(_, end)| end.link.next_wake() <= now) {
            // A failed link repeats its error when it is polled.
            _ = end.link.tick(now);
            self.busy_links.insert(*peer);
        }
    }

    fn receive(&mut self, peer: NodeId, now: Instant) {
        while let Some(end) = self.links.get_mut(&peer)
            && let Some(next) = end.next_event(now).transpose()
        {
            let Ok((event, permit)) = next else {
                self.links.remove(&peer);
                return self.events.push(Event::Peer(peer, PeerEvent::Down));
            };
            permit.iter().for_each(|permit| end.link.release(permit));
            match event {
                PeerEvent::Message(Message::ClockProbe(at)) => {
                    let message = Message::ClockSample(ClusterClock::default().sample(now, at));
                    self.perform(Action::Send { to: peer, message }, now);
                }
                PeerEvent::Message(Message::ClockSample(_)) => {}
                event => self.events.push(Event::Peer(peer, event)),
            }
        }
    }

    fn perform(&mut self, action: Action, now: Instant) {
        match action {
            Action::Reply { id, reply } => _ = self.replies.insert(id, reply),
            Action::Disk(Volume::Raft, job) => self.raft_disk.submit(job),
            Action::WakeAt(at) => self.wake_at = Some(at),
            Action::Ready => self.is_ready = true,
            Action::Compute { task, .. } => self.events.push(Event::Computed(task.run())),
            Action::Send { to, message } => {
                if let Some(end) = self.count_on_link(to, &message) {
                    end.link.send(&message).expect("the message fits");
                }
            }
            Action::SendRequest { to, rpc, message, timeout, .. } => match self.count_on_link(to, &message) {
                Some(end) => {
                    let call = end.link.call(&message, now, now.plus(timeout));
                    end.rpcs.insert(call.expect("the request fits"), rpc);
                }
                None => self.events.push(Event::Peer(to, PeerEvent::RpcFailed { rpc })),
            },
            Action::SendResponse { to, call, message } => {
                if let Some(end) = self.count_on_link(to, &message) {
                    end.link.reply(peer::CallId(call.0 as u32), &message).expect("the reply fits");
                }
            }
            Action::Log(_) | Action::SetPeers(_) | Action::SetQuotas(_) | Action::UserSeeded { .. } => {}
            action => panic!("unexpected {action:?}"),
        }
    }

    /// Counts a message, and returns its link if that is up.
    fn count_on_link(&mut self, to: NodeId, message: &Message) -> Option<&mut End> {
        *self.messages.entry(format!("{:?}", message.kind())).or_default() += 1;
        self.link(to).filter(|end| end.is_up)
    }

    fn link(&mut self, peer: NodeId) -> Option<&mut End> {
        self.busy_links.insert(peer);
        self.links.get_mut(&peer)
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
