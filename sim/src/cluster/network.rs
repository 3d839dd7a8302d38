//! Peer connections, which preserve order within each stream, time out on silence and reconnect.
//!
//! A partitioned link buffers its messages and delivers them in order if it heals in time. Otherwise each end
//! detects the broken connection independently, and messages in flight are lost.

use std::collections::BTreeMap;

use broker::{CallId, Event, PeerEvent, RpcId};
use bytes::Buf;
use peer::message::Category;
use peer::{Message, Rope, StreamId};
use rand::Rng;
use types::NodeId;

use super::world::{SimEvent, World};
use crate::invariants::{Violation, ensure};
use crate::raft::links::Links;

/// A message in flight.
#[derive(Clone, Debug)]
pub(super) enum Packet {
    OneWay(Message),
    Request(RpcId, Message),
    Reply(RpcId, Message),
}

/// The network's view of a connection. Either end may not have seen it yet, or may still use its predecessor.
#[derive(Debug)]
struct Connection {
    number: u64,
    /// When each end sees the connection open. Nothing is delivered to it earlier.
    up_at: BTreeMap<NodeId, u64>,
    /// The latest scheduled arrival for each sender and channel.
    last_arrival: BTreeMap<(NodeId, Channel), u64>,
    buffered: Vec<(NodeId, NodeId, Packet)>,
}

/// The unit within which messages stay ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Channel {
    Stream(StreamId),
    Reply(RpcId),
}

/// The links and connections between nodes.
pub(super) struct Network {
    pub(super) links: Links<()>,
    /// Two nodes whose connection bypasses their cut link through a third node.
    pub(super) relayed: Option<[NodeId; 2]>,
    /// A vnode whose Raft messages are all lost.
    pub(super) muted: Option<types::VnodeId>,
    /// Nodes that a boot scheduled by an earlier fault must not start.
    pub(super) held_down: Vec<NodeId>,
    connections: BTreeMap<(NodeId, NodeId), Connection>,
}

impl Network {
    pub(super) fn new() -> Self {
        Self {
            links: Links::new(3000, true),
            relayed: None,
            muted: None,
            held_down: Vec::new(),
            connections: BTreeMap::new(),
        }
    }
}

fn pair(a: NodeId, b: NodeId) -> (NodeId, NodeId) {
    (a.min(b), a.max(b))
}

impl World {
    /// Opens missing connections for all nodes, and schedules the next attempt.
    pub(super) fn dial(&mut self) -> Result<(), Violation> {
        let next = self.fault_rng.random_range(50_000..250_000);
        self.schedule_in(next, SimEvent::Dial);
        let ids = self.ids();
        for id in ids {
            self.dial_from(id);
        }
        Ok(())
    }

    /// Opens the missing connections of one node.
    pub(super) fn dial_from(&mut self, id: NodeId) {
        for other in self.ids() {
            let (a, b) = pair(id, other);
            let is_unconnected = a != b && !self.network.connections.contains_key(&(a, b));
            let is_cut = self.is_cut(a, b) || self.is_cut(b, a);
            if is_unconnected
                && !is_cut
                && self.is_running(a)
                && self.is_running(b)
                && self.wants_connection(a, b)
            {
                self.connect(a, b);
            }
        }
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.network.links.cut.contains(&(from, to))
            && self.network.relayed.is_none_or(|[a, b]| pair(a, b) != pair(from, to))
    }

    /// Whether two processes can communicate in both directions, connected or not.
    pub(super) fn is_reachable(&self, a: NodeId, b: NodeId) -> bool {
        self.can_deliver(a, b) && self.can_deliver(b, a)
    }

    /// Whether both processes are running and the link from `from` to `to` is intact.
    pub(super) fn can_deliver(&self, from: NodeId, to: NodeId) -> bool {
        self.is_running(from) && self.is_running(to) && !self.is_cut(from, to)
    }

    fn is_running(&self, id: NodeId) -> bool {
        let node = &self.nodes[&id];
        node.process.is_some() && node.paused_until <= self.now
    }

    fn wants_connection(&self, a: NodeId, b: NodeId) -> bool {
        let wants = |a: NodeId, b: NodeId| {
            let node = &self.nodes[&a];
            let requested = node.process.as_ref().is_some_and(|process| process.peers.contains(&b));
            requested || node.seeds.contains(&b)
        };
        wants(a, b) || wants(b, a)
    }

    fn connect(&mut self, a: NodeId, b: NodeId) {
        let number = self.next_number();
        let mut up_at = BTreeMap::new();
        for (id, other) in [(a, b), (b, a)] {
            let at = self.now + self.fault_rng.random_range(200..self.network.links.delay.max(400) * 3);
            up_at.insert(id, at);
            let process_id = (id, self.nodes[&id].boot_id);
            self.schedule_at(at, SimEvent::Connected(process_id, other, number));
        }
        let connection = Connection { number, up_at, last_arrival: BTreeMap::new(), buffered: Vec::new() };
        self.network.connections.insert(pair(a, b), connection);
    }

    /// Breaks a connection. Each end notices within `delay_max` microseconds.
    pub(super) fn disconnect(&mut self, a: NodeId, b: NodeId, delay_max: u64) {
        let Some(connection) = self.network.connections.remove(&pair(a, b)) else { return };
        for (id, other) in [(a, b), (b, a)] {
            let Some(boot_id) = self.nodes.get(&id).map(|node| node.boot_id) else { continue };
            let detected_at = self.now + self.fault_rng.random_range(100..delay_max.max(200));
            let at = detected_at.max(connection.up_at.get(&id).copied().unwrap_or(0) + 1);
            self.schedule_at(at, SimEvent::Disconnected((id, boot_id), other, connection.number));
        }
    }

    /// Breaks all connections of a node.
    pub(super) fn disconnect_all(&mut self, id: NodeId, delay_max: u64) {
        let keys: Vec<_> = self.network.connections.keys().copied().collect();
        for (a, b) in keys.into_iter().filter(|(a, b)| *a == id || *b == id) {
            self.disconnect(a, b, delay_max);
        }
    }

    /// Schedules an idle timeout for each connection on a cut link.
    pub(super) fn on_partition(&mut self) {
        let cut: Vec<_> = self.network.links.cut.iter().copied().collect();
        for (from, to) in cut {
            let Some(connection) = self.network.connections.get(&pair(from, to)) else { continue };
            let number = connection.number;
            let timeout = self.fault_rng.random_range(800_000..5_000_000);
            self.schedule_in(timeout, SimEvent::IdleTimeout(from, to, number));
        }
        self.summary.partitions += 1;
    }

    pub(super) fn on_idle_timeout(&mut self, a: NodeId, b: NodeId, number: u64) {
        let is_same = self.network.connections.get(&pair(a, b)).is_some_and(|known| known.number == number);
        if is_same && (self.is_cut(a, b) || self.is_cut(b, a)) {
            self.disconnect(a, b, 2_000_000);
        }
    }

    /// Restores all links and delivers their buffered messages.
    pub(super) fn heal_network(&mut self) {
        self.network.links.heal(&mut self.fault_rng, self.now);
        self.release_buffered();
    }

    /// Delivers the messages buffered on links that are no longer cut.
    pub(super) fn release_buffered(&mut self) {
        let mut released = Vec::new();
        for connection in self.network.connections.values_mut() {
            for (from, to, packet) in std::mem::take(&mut connection.buffered) {
                if self.network.links.cut.contains(&(from, to)) {
                    connection.buffered.push((from, to, packet));
                } else {
                    released.push((from, to, connection.number, packet));
                }
            }
        }
        for (from, to, number, packet) in released {
            self.send(from, to, number, packet);
        }
    }

    /// Sends on connection `number`, or drops the packet if that connection has closed.
    pub(super) fn send(&mut self, from: NodeId, to: NodeId, number: u64, packet: Packet) {
        let is_cut = self.is_cut(from, to);
        let delay = self.network.links.delay;
        let extra_delay_max = self.network.links.straggler_delay;
        let Some(boot_id) = self.nodes.get(&to).map(|node| node.boot_id) else { return };
        let Some(connection) = self.network.connections.get_mut(&pair(from, to)) else { return };
        if connection.number != number {
            return;
        }
        if is_cut {
            return connection.buffered.push((from, to, packet));
        }
        let mut at = self.now + self.fault_rng.random_range(100..=delay.max(200));
        // A TCP retransmission stalls the stream.
        if self.fault_rng.random_bool(0.003) {
            at += self.fault_rng.random_range(0..200_000);
        }
        if extra_delay_max > 0 && self.fault_rng.random_bool(0.01) {
            at += self.fault_rng.random_range(0..extra_delay_max);
        }
        at = at.max(connection.up_at.get(&to).copied().unwrap_or(0) + 1);
        let last_arrival = connection.last_arrival.entry((from, channel(&packet))).or_default();
        at = at.max(*last_arrival + 1);
        *last_arrival = at;
        self.schedule_at(at, SimEvent::Deliver((to, boot_id), from, number, packet));
    }

    pub(super) fn on_connected(&mut self, id: NodeId, other: NodeId, number: u64) -> Result<(), Violation> {
        let before = self.process(id).connections.get(&other).copied();
        if before.is_some_and(|before| before >= number) {
            return Ok(());
        }
        if let Some(before) = before {
            self.on_disconnected(id, other, before)?;
        }
        if let Some(process) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) {
            process.connections.insert(other, number);
            self.log(|| format!("node {id} connected to {other}"));
            self.step(id, Event::Peer(other, PeerEvent::Up))?;
        }
        Ok(())
    }

    pub(super) fn on_disconnected(
        &mut self,
        id: NodeId,
        other: NodeId,
        number: u64,
    ) -> Result<(), Violation> {
        let process = self.process(id);
        if process.connections.get(&other) != Some(&number) {
            return Ok(());
        }
        process.connections.remove(&other);
        process.outgoing_rpcs.retain(|_, (to, _)| *to != other);
        process.incoming_rpcs.retain(|_, (from, ..)| *from != other);
        self.log(|| format!("node {id} disconnected from {other}"));
        self.step(id, Event::Peer(other, PeerEvent::Down))
    }

    pub(super) fn deliver(
        &mut self,
        id: NodeId,
        from: NodeId,
        number: u64,
        packet: Packet,
    ) -> Result<(), Violation> {
        let process = self.process(id);
        if process.connections.get(&from) != Some(&number) {
            return Ok(());
        }
        let event = match packet {
            Packet::OneWay(message) => PeerEvent::Message(message),
            Packet::Request(rpc_id, message) => {
                process.incoming_rpc_count += 1;
                let call = CallId(process.incoming_rpc_count);
                process.incoming_rpcs.insert(call, (from, number, rpc_id));
                PeerEvent::Request { call, message }
            }
            Packet::Reply(rpc_id, message) => {
                if process.outgoing_rpcs.remove(&rpc_id).is_none() {
                    return Ok(());
                }
                PeerEvent::Response { rpc: rpc_id, message }
            }
        };
        self.summary.messages += 1;
        self.voters.on_message(from, id, self.now);
        self.log(|| format!("node {id} from {from}: {}", describe_event(&event)));
        self.step(id, Event::Peer(from, event))
    }

    /// Fails an RPC if it is still pending.
    pub(super) fn on_rpc_timeout(&mut self, id: NodeId, rpc_id: RpcId) -> Result<(), Violation> {
        match self.process(id).outgoing_rpcs.remove(&rpc_id) {
            Some((to, _)) => self.step(id, Event::Peer(to, PeerEvent::RpcFailed { rpc: rpc_id })),
            None => Ok(()),
        }
    }

    /// Sends an RPC request and schedules its timeout. Without a connection it fails immediately.
    pub(super) fn send_rpc(&mut self, id: NodeId, to: NodeId, rpc_id: RpcId, message: Message, timeout: u64) {
        let process_id = (id, self.nodes[&id].boot_id);
        self.log(|| format!("node {id} sends {rpc_id:?} to {to}: {message:?}"));
        let process = self.process(id);
        let Some(number) = process.connections.get(&to).copied() else {
            process.outgoing_rpcs.insert(rpc_id, (to, 0));
            return self.schedule_in(1, SimEvent::RpcTimeout(process_id, rpc_id));
        };
        process.outgoing_rpcs.insert(rpc_id, (to, number));
        self.schedule_in(timeout, SimEvent::RpcTimeout(process_id, rpc_id));
        self.send(id, to, number, Packet::Request(rpc_id, message));
    }

    pub(super) fn send_message(&mut self, id: NodeId, to: NodeId, mut message: Message) {
        if let Message::Raft(envelopes) = &mut message {
            envelopes.retain(|envelope| Some(envelope.vnode) != self.network.muted);
            if envelopes.is_empty() {
                return;
            }
        }
        if let Some(number) = self.process(id).connections.get(&to).copied() {
            self.send(id, to, number, Packet::OneWay(message));
        }
    }

    pub(super) fn send_rpc_reply(
        &mut self,
        id: NodeId,
        to: NodeId,
        call: CallId,
        message: Message,
    ) -> Result<(), Violation> {
        let process = self.process(id);
        let is_first = process.answered.insert(call);
        ensure(is_first, "REPLY", || format!("node {id} replied twice to {call:?} from {to}: {message:?}"))?;
        match process.incoming_rpcs.remove(&call) {
            Some((_, number, rpc_id)) => self.send(id, to, number, Packet::Reply(rpc_id, message)),
            None => self.unmatched_replies.push((to, message)),
        }
        Ok(())
    }
}

/// Selects a packet's channel. Bulk streams do not block others, and replies may arrive in any order.
fn channel(packet: &Packet) -> Channel {
    match packet {
        Packet::OneWay(message) | Packet::Request(_, message) => Channel::Stream(message.stream()),
        Packet::Reply(rpc_id, _) => Channel::Reply(*rpc_id),
    }
}

/// Encodes and decodes a message, and checks that it is unchanged.
pub(super) fn round_trip(message: &Message) -> Result<Message, Violation> {
    // A reply uses its request's stream, whose size limit is not known here.
    if message.kind().category() != Category::Reply && !message.fits_stream() {
        return Err(Violation::new("CODEC", format!("{:?} is too large to be sent", message.kind())));
    }
    let mut rope = Rope::new();
    message.encode(&mut rope);
    let bytes = rope.copy_to_bytes(rope.remaining());
    let decoded = Message::decode(message.kind(), bytes);
    match decoded {
        Ok(decoded) if decoded == *message => Ok(decoded),
        other => Err(Violation::new("CODEC", format!("{message:?} arrives as {other:?}"))),
    }
}

fn describe_event(event: &PeerEvent) -> String {
    let PeerEvent::Message(Message::Raft(envelopes)) = event else { return format!("{event:?}") };
    let describe = |entry: &peer::message::RaftGroupMessage| {
        format!("{}: {:?}", entry.vnode, consensus::RaftEnvelope::decode(entry.message.clone()))
    };
    envelopes.iter().map(describe).collect::<Vec<_>>().join("; ")
}
