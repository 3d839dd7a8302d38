//! Drives the production [`Link`] at each end of a connection: handshake, windows, calls and timeouts.
//!
//! As in the server, links run beside the node's core. They keep answering pings while it is paused, and
//! return a message's window credit only once the core has taken it.

use std::collections::VecDeque;
use std::time::Duration;

use broker::{CallId, Event, PeerEvent, RpcId};
use bytes::{Buf, Bytes};
use peer::message::Category;
use peer::{Link, Message, PathTest, PeerIdentity, Received, Secret, Setup, Trust, WindowPermit};
use rand::Rng;
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, Instant, NodeId, VectoredBuf};

use super::world::{SimEvent, World};
use crate::invariants::{Violation, ensure};

/// `node`'s end of a connection. Connection numbers are never reused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkId {
    pub(crate) node: NodeId,
    pub(crate) peer: NodeId,
    pub(crate) number: u64,
}

/// The links of one process.
#[derive(Default)]
pub(super) struct PeerLinks {
    ends: SortedMap<NodeId, End>,
    /// Events that the core has not taken yet.
    events: VecDeque<(LinkId, PeerEvent, Option<WindowPermit>)>,
    answered: SortedSet<CallId>,
    /// The boot of each peer whose connection has broken before.
    broken: SortedMap<NodeId, u64>,
}

pub(crate) struct End {
    pub(crate) id: LinkId,
    pub(crate) link: Link,
    pub(crate) is_up: bool,
    pub(crate) rpcs: SortedMap<peer::CallId, RpcId>,
    /// When its next timer event is scheduled.
    wake_at: u64,
    /// The test that must pass before the peer is up, and the peer's boot.
    test: Option<(PathTest, u64)>,
}

impl End {
    pub(crate) fn new(id: LinkId, is_dialer: bool, nonce: [u8; 32], now: Instant) -> Self {
        let [name, build, address] = ["node", "simulated", "node:4043"].map(str::to_owned);
        let identity = PeerIdentity {
            control_plane: None,
            cluster_name: None,
            node: id.node,
            incarnation: Incarnation(1),
            features: 0,
            name,
            build,
            address,
        };
        let trust = Trust::Secret(Secret::new(b"the secret of the cluster").expect("it is long enough"));
        let setup = Setup { identity, trust, channel_binding: Bytes::new(), nonce };
        let link = if is_dialer { Link::dial(setup, Some(id.peer), now) } else { Link::accept(setup, now) };
        Self { id, link, is_up: false, rpcs: SortedMap::new(), wake_at: u64::MAX, test: None }
    }

    pub(crate) fn next_event(
        &mut self,
        now: Instant,
    ) -> Result<Option<(PeerEvent, Option<WindowPermit>)>, peer::Error> {
        while let Some(received) = self.link.receive(now)? {
            if let (Received::Up(_), Some((test, _))) = (&received, self.test) {
                self.link.test_path(test, now);
                continue;
            }
            let mut rpc = |call| self.rpcs.remove(&call).expect("a call completes once");
            return Ok(Some(match received {
                Received::Up(_) | Received::PathConfirmed => {
                    self.is_up = true;
                    (PeerEvent::Up, None)
                }
                Received::OneWay { message, permit } => (PeerEvent::Message(message), Some(permit)),
                Received::Request { call, message, permit } => {
                    let call = CallId(self.id.number << 32 | u64::from(call.0));
                    (PeerEvent::Request { call, message }, Some(permit))
                }
                Received::Reply { call, message, permit } => {
                    (PeerEvent::Response { rpc: rpc(call), message }, Some(permit))
                }
                Received::Failed { call, .. } => (PeerEvent::RpcFailed { rpc: rpc(call) }, None),
                Received::Cancelled { .. } | Received::Unsupported { .. } => continue,
            }));
        }
        Ok(None)
    }
}

impl World {
    /// Starts the handshake of a new connection, which replaces any earlier one.
    pub(super) fn open_link(&mut self, node: NodeId, peer: NodeId, number: u64, is_dialer: bool) {
        if let Some(earlier) = self.process(node).links.ends.get(&peer).map(|end| end.id) {
            self.close_link(earlier);
        }
        let id = LinkId { node, peer, number };
        let mut end = End::new(id, is_dialer, self.fault_rng.random(), Instant(self.clock.now));
        let boot = self.nodes[&peer].boot_id;
        let is_relayed = self.is_relayed(node, peer);
        let process = self.process(node);
        let others = process.peers.iter().filter(|other| **other != peer);
        let others: Vec<bool> = others.map(|other| process.connections.contains_key(other)).collect();
        let has_broken = process.links.broken.get(&peer) == Some(&boot);
        end.test = Some((PathTest::for_connection(has_broken, is_relayed, &others), boot));
        self.process(node).links.ends.insert(peer, end);
        self.flush_link(id);
    }

    /// Fails the link's calls and then reports the peer as down.
    pub(super) fn close_link(&mut self, id: LinkId) {
        if self.link_end(id).is_none() {
            return;
        }
        let end = self.process(id.node).links.ends.remove(&id.peer).expect("checked above");
        let failed = end.rpcs.into_values().map(|rpc| PeerEvent::RpcFailed { rpc });
        failed.chain(end.is_up.then_some(PeerEvent::Down)).for_each(|event| self.queue_peer_event(id, event));
        if self.is_connection_open(id.node, id.peer, id.number) {
            self.disconnect(id.node, id.peer, 2_000_000);
        }
        if let Some((_, boot)) = end.test.filter(|_| end.is_up) {
            self.process(id.node).links.broken.insert(id.peer, boot);
            self.retest_paths(id.node);
        }
    }

    /// Tests a node's other links after one has broken, as the server does.
    fn retest_paths(&mut self, node: NodeId) {
        let now = Instant(self.clock.now);
        let mut tested = Vec::new();
        for end in self.process(node).links.ends.values_mut().filter(|end| end.is_up) {
            end.link.retest_path(PathTest::SIZE, now);
            tested.push(end.id);
        }
        tested.into_iter().for_each(|id| self.flush_link(id));
    }

    pub(super) fn on_frame(&mut self, id: LinkId, frame: &[u8]) -> Result<(), Violation> {
        let Some(end) = self.link_end(id) else { return Ok(()) };
        end.link.incoming().extend_from_slice(frame);
        self.poll_link(id)
    }

    pub(super) fn on_link_timer(&mut self, id: LinkId) -> Result<(), Violation> {
        let now = self.clock.now;
        let Some(end) = self.link_end(id).filter(|end| end.wake_at == now) else { return Ok(()) };
        end.wake_at = u64::MAX;
        // A failed link repeats its error when it is polled.
        _ = end.link.tick(Instant(now));
        self.poll_link(id)
    }

    fn poll_link(&mut self, id: LinkId) -> Result<(), Violation> {
        let now = Instant(self.clock.now);
        while let Some(next) = self.link_end(id).and_then(|end| end.next_event(now).transpose()) {
            match next {
                Ok((event, permit)) => {
                    if let PeerEvent::Request { message, .. } = &event {
                        self.on_request_arrived(id.node, message);
                    }
                    self.process(id.node).links.events.push_back((id, event, permit));
                }
                Err(peer::Error::IdleTimeout | peer::Error::HandshakeTimeout | peer::Error::BadPath) => {
                    self.close_link(id)
                }
                Err(error) => return Err(Violation::new("LINK", format!("{id:?}: {error}"))),
            }
        }
        self.flush_link(id);
        self.deliver_peer_events(id.node)
    }

    /// Sends the link's output and schedules its timer.
    fn flush_link(&mut self, id: LinkId) {
        let now = self.clock.now;
        while let Some(end) = self.link_end(id) {
            let out = end.link.outgoing();
            if out.is_empty() {
                let at = end.link.next_wake().0.max(now + 1);
                if at < end.wake_at {
                    end.wake_at = at;
                    self.clock.schedule_at(at, SimEvent::LinkTimer(id));
                }
                return;
            }
            let frames = out.copy_to_bytes(out.remaining());
            self.send(id, frames);
        }
    }

    /// Hands the waiting events to the core, or schedules that for the end of its pause.
    pub(super) fn deliver_peer_events(&mut self, id: NodeId) -> Result<(), Violation> {
        while let Some(node) = self.nodes.get_mut(&id)
            && let Some(process) = &mut node.process
        {
            if self.clock.now < node.paused_until {
                self.clock.schedule_at(node.paused_until, SimEvent::PeerEvents(id));
                break;
            }
            let Some((link, event, permit)) = process.links.events.pop_front() else { break };
            match event {
                PeerEvent::Up => _ = process.connections.insert(link.peer, link.number),
                PeerEvent::Down => _ = process.connections.remove(&link.peer),
                _ => {}
            }
            if let Some(permit) = permit {
                self.summary.messages += 1;
                self.voters.on_message(link.peer, id, self.clock.now);
                if let Some(end) = self.link_end(link) {
                    end.link.release(&permit);
                    self.flush_link(link);
                }
            }
            if let Some(held) = &mut self.network.held_commits
                && matches!(event, PeerEvent::Request { message: Message::OffsetCommit(_), .. })
            {
                held.push((id, Event::Peer(link.peer, event)));
                continue;
            }
            let Some(event) = self.disturb_transaction(id, link.peer, event) else { continue };
            self.clock.log(|| format!("node {id} from {}: {}", link.peer, describe_event(&event)));
            self.step(id, Event::Peer(link.peer, event))?;
        }
        Ok(())
    }

    fn queue_peer_event(&mut self, id: LinkId, event: PeerEvent) {
        self.process(id.node).links.events.push_back((id, event, None));
        self.clock.schedule_in(1, SimEvent::PeerEvents(id.node));
    }

    /// Starts an RPC. Without a connection it fails immediately.
    pub(super) fn send_rpc(
        &mut self,
        node: NodeId,
        to: NodeId,
        rpc: RpcId,
        message: Message,
        timeout: Duration,
    ) {
        self.clock.log(|| format!("node {node} sends {rpc:?} to {to}: {message:?}"));
        self.on_request_sent(node, to, &message);
        let id = self.current_link(node, to);
        let now = Instant(self.clock.now);
        let Some(end) = self.link_end(id) else {
            return self.queue_peer_event(id, PeerEvent::RpcFailed { rpc });
        };
        end.rpcs.insert(end.link.call(&message, now, now.plus(timeout)).expect("the request fits"), rpc);
        self.flush_link(id);
    }

    pub(super) fn fail_unsent_rpc(&mut self, node: NodeId, to: NodeId, rpc: RpcId) {
        self.clock.log(|| format!("node {node} is too late to send {rpc:?} to {to}"));
        let id = self.current_link(node, to);
        self.queue_peer_event(id, PeerEvent::RpcFailed { rpc });
    }

    pub(super) fn send_message(&mut self, node: NodeId, to: NodeId, mut message: Message) {
        if let Message::Raft(envelopes) = &mut message {
            let cut =
                self.network.cut_replica.filter(|(id, _)| [node, to].contains(id)).map(|(_, vnode)| vnode);
            envelopes.retain(|envelope| ![self.network.muted, cut].contains(&Some(envelope.vnode)));
            if envelopes.is_empty() {
                return;
            }
        }
        let id = self.current_link(node, to);
        if let Some(end) = self.link_end(id) {
            end.link.send(&message).expect("the message fits");
            self.flush_link(id);
        }
    }

    pub(super) fn send_rpc_reply(
        &mut self,
        node: NodeId,
        peer: NodeId,
        call: CallId,
        message: Message,
    ) -> Result<(), Violation> {
        let is_first = self.process(node).links.answered.insert(call);
        ensure(is_first, "REPLY", || {
            format!("node {node} replied twice to {call:?} from {peer}: {message:?}")
        })?;
        let id = LinkId { node, peer, number: call.0 >> 32 };
        match self.link_end(id) {
            Some(end) => end.link.reply(peer::CallId(call.0 as u32), &message).expect("the reply fits"),
            None => self.unmatched_replies.push((peer, message)),
        }
        self.flush_link(id);
        Ok(())
    }

    /// The link that the core believes it has to `peer`. It names no link if the core has none.
    fn current_link(&mut self, node: NodeId, peer: NodeId) -> LinkId {
        LinkId { node, peer, number: self.process(node).connections.get(&peer).copied().unwrap_or(u64::MAX) }
    }

    /// `None` once the link has closed or its process has ended.
    fn link_end(&mut self, id: LinkId) -> Option<&mut End> {
        let process = self.nodes.get_mut(&id.node)?.process.as_mut()?;
        process.links.ends.get_mut(&id.peer).filter(|end| end.id.number == id.number)
    }
}

/// Encodes and decodes a message, and checks that it is unchanged.
pub(super) fn round_trip(message: &Message) -> Result<Message, Violation> {
    // A reply uses its request's stream, whose size limit is not known here.
    if message.kind().category() != Category::Reply && !message.fits_stream() {
        return Err(Violation::new("CODEC", format!("{:?} is too large to be sent", message.kind())));
    }
    let mut rope = VectoredBuf::new();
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
