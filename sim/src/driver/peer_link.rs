//! Drives the production [`Link`] at each end of a connection: handshake, windows, calls and timeouts.
//!
//! As in the server, links run beside the node's core. They keep answering pings while it is paused, and
//! return a message's window credit only once the core has taken it.

use std::collections::VecDeque;
use std::time::Duration;

use broker::{CallId, Event, PeerEvent, RpcId};
use bytes::{Buf, Bytes};
use peer::{
    Link, Message, PathTest, PeerIdentity, Received, ReportLimit, Secret, Setup, Trust, WindowPermit,
};
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, Instant, NodeId};

use super::{DriverEvent, Host, Process, process};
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
    report_limit: ReportLimit,
}

/// What a link has for its driver.
enum Output {
    Event(PeerEvent, Option<WindowPermit>),
    /// The link's own peer is silent.
    Silent,
    Reported(NodeId),
}

pub(crate) struct End {
    id: LinkId,
    link: Link,
    is_up: bool,
    rpcs: SortedMap<peer::CallId, RpcId>,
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
            features: PeerIdentity::QUIET_LINKS,
            name,
            build,
            address,
        };
        let trust = Trust::Secret(Secret::new(b"the secret of the cluster").expect("it is long enough"));
        let setup = Setup { identity, trust, channel_binding: Bytes::new(), nonce };
        let link = if is_dialer { Link::dial(setup, Some(id.peer), now) } else { Link::accept(setup, now) };
        Self { id, link, is_up: false, rpcs: SortedMap::new(), wake_at: u64::MAX, test: None }
    }

    /// Makes the link test its path as the server would, before it reports the peer as up.
    pub(crate) fn test_path<P>(&mut self, process: &Process<P>, peer_boot_id: u64, is_relayed: bool) {
        let peer = self.id.peer;
        let others = process.peers.iter().filter(|other| **other != peer);
        let others: Vec<bool> = others.map(|other| process.connections.contains_key(other)).collect();
        let has_broken = process.links.broken.get(&peer) == Some(&peer_boot_id);
        self.test = Some((PathTest::for_connection(has_broken, is_relayed, &others), peer_boot_id));
    }

    fn next_event(&mut self, now: Instant) -> Result<Option<Output>, peer::Error> {
        while let Some(received) = self.link.receive(now)? {
            if let (Received::Up(_), Some((test, _))) = (&received, self.test) {
                self.link.test_path(test, now);
                continue;
            }
            let mut rpc = |call| self.rpcs.remove(&call).expect("a call completes once");
            let (event, permit) = match received {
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
                Received::Silent => return Ok(Some(Output::Silent)),
                Received::Reported(node) => return Ok(Some(Output::Reported(node))),
            };
            return Ok(Some(Output::Event(event, permit)));
        }
        Ok(None)
    }
}

/// Starts the handshake of a new connection. The node must have no other link to that peer.
pub(crate) fn open<H: Host>(host: &mut H, end: End) {
    let id = end.id;
    process(host, id.node).links.ends.insert(id.peer, end);
    flush(host, id);
}

/// Closes a node's link to `peer`, if it has one.
pub(crate) fn close_to<H: Host>(host: &mut H, node: NodeId, peer: NodeId) {
    if let Some(id) = process(host, node).links.ends.get(&peer).map(|end| end.id) {
        close(host, id);
    }
}

/// Fails the link's calls and then reports the peer as down.
pub(crate) fn close<H: Host>(host: &mut H, id: LinkId) {
    if link_end(host, id).is_none() {
        return;
    }
    let end = process(host, id.node).links.ends.remove(&id.peer).expect("checked above");
    for rpc in end.rpcs.into_values() {
        queue_event(host, id, PeerEvent::RpcFailed { rpc });
    }
    if end.is_up {
        queue_event(host, id, PeerEvent::Down);
    }
    host.closed_link(id);
    if let Some((_, boot)) = end.test.filter(|_| end.is_up) {
        process(host, id.node).links.broken.insert(id.peer, boot);
        retest_paths(host, id.node);
    }
}

/// Tests a node's other links after one has broken, as the server does.
fn retest_paths<H: Host>(host: &mut H, node: NodeId) {
    change_links(host, node, |_| true, |link, now| link.retest_path(PathTest::SIZE, now));
}

/// Applies `change` to the established links to the peers that `selects` accepts.
fn change_links<H: Host>(
    host: &mut H,
    node: NodeId,
    selects: impl Fn(NodeId) -> bool,
    change: impl Fn(&mut Link, Instant),
) {
    let now = Instant(host.event_queue().now);
    let mut changed = Vec::new();
    for end in process(host, node).links.ends.values_mut().filter(|end| end.is_up && selects(end.id.peer)) {
        change(&mut end.link, now);
        changed.push(end.id);
    }
    for id in changed {
        flush(host, id);
    }
}

pub(super) fn watch<H: Host>(host: &mut H, node: NodeId, peer: NodeId) {
    let id = current_link(host, node, peer);
    let now = Instant(host.event_queue().now);
    if let Some(end) = link_end(host, id) {
        end.link.watch(now);
        flush(host, id);
    }
}

pub(super) fn on_frames<H: Host>(host: &mut H, id: LinkId, frames: &[u8]) -> Result<(), Violation> {
    let Some(end) = link_end(host, id) else { return Ok(()) };
    end.link.incoming().extend_from_slice(frames);
    poll(host, id)
}

pub(super) fn on_timer<H: Host>(host: &mut H, id: LinkId) -> Result<(), Violation> {
    let now = host.event_queue().now;
    let Some(end) = link_end(host, id).filter(|end| end.wake_at == now) else { return Ok(()) };
    end.wake_at = u64::MAX;
    // A failed link repeats its error when it is polled.
    _ = end.link.tick(Instant(now));
    poll(host, id)
}

fn poll<H: Host>(host: &mut H, id: LinkId) -> Result<(), Violation> {
    let now = Instant(host.event_queue().now);
    while let Some(next) = link_end(host, id).and_then(|end| end.next_event(now).transpose()) {
        match next {
            Ok(Output::Silent) => {
                if process(host, id.node).links.report_limit.admit(now) {
                    change_links(
                        host,
                        id.node,
                        |peer| peer != id.peer,
                        |link, now| link.report_silent(id.peer, now),
                    );
                }
            }
            Ok(Output::Reported(node)) => change_links(host, id.node, |peer| peer == node, Link::suspect),
            Ok(Output::Event(event, permit)) => {
                if let PeerEvent::Request { message, .. } = &event {
                    host.request_arrived(id.node, message);
                }
                process(host, id.node).links.events.push_back((id, event, permit));
            }
            Err(peer::Error::IdleTimeout | peer::Error::HandshakeTimeout | peer::Error::BadPath) => {
                close(host, id)
            }
            Err(error) => return Err(Violation::new("LINK", format!("{id:?}: {error}"))),
        }
    }
    flush(host, id);
    deliver_events(host, id.node)
}

/// Sends the link's output and schedules its timer.
fn flush<H: Host>(host: &mut H, id: LinkId) {
    let now = host.event_queue().now;
    while let Some(end) = link_end(host, id) {
        let out = end.link.outgoing();
        if out.is_empty() {
            let at = end.link.next_wake().0.max(now + 1);
            if at < end.wake_at {
                end.wake_at = at;
                host.event_queue().schedule_at(at, DriverEvent::LinkTimer(id).into());
            }
            return;
        }
        let frames = out.copy_to_bytes(out.remaining());
        host.carry_frames(id, frames);
    }
}

/// Hands the waiting events to the core, or schedules that for the end of its pause.
pub(super) fn deliver_events<H: Host>(host: &mut H, id: NodeId) -> Result<(), Violation> {
    let now = host.event_queue().now;
    while let Some(machine) = host.machine(id)
        && let Some(process) = &mut machine.process
    {
        let paused_until = machine.paused_until;
        if now < paused_until {
            host.event_queue().schedule_at(paused_until, DriverEvent::PeerEvents(id).into());
            break;
        }
        let Some((link, event, permit)) = process.links.events.pop_front() else { break };
        match event {
            PeerEvent::Up => _ = process.connections.insert(link.peer, link.number),
            PeerEvent::Down => _ = process.connections.remove(&link.peer),
            _ => {}
        }
        if let Some(permit) = permit
            && let Some(end) = link_end(host, link)
        {
            end.link.release(&permit);
            flush(host, link);
        }
        let Some(event) = host.filter_peer_event(id, link.peer, event) else { continue };
        host.event_queue().log(|| format!("node {id} from {}: {}", link.peer, describe_event(&event)));
        host.step_node(id, Event::Peer(link.peer, event))?;
    }
    Ok(())
}

fn queue_event<H: Host>(host: &mut H, id: LinkId, event: PeerEvent) {
    process(host, id.node).links.events.push_back((id, event, None));
    host.event_queue().schedule_in(1, DriverEvent::PeerEvents(id.node).into());
}

/// Starts an RPC. Without a connection it fails immediately.
pub(super) fn send_request<H: Host>(
    host: &mut H,
    node: NodeId,
    to: NodeId,
    rpc: RpcId,
    message: &Message,
    timeout: Duration,
) {
    host.event_queue().log(|| format!("node {node} sends {rpc:?} to {to}: {message:?}"));
    let id = current_link(host, node, to);
    let now = Instant(host.event_queue().now);
    let Some(end) = link_end(host, id) else {
        return queue_event(host, id, PeerEvent::RpcFailed { rpc });
    };
    end.rpcs.insert(end.link.call(message, now, now.plus(timeout)).expect("the request fits"), rpc);
    flush(host, id);
}

pub(super) fn fail_unsent_request<H: Host>(host: &mut H, node: NodeId, to: NodeId, rpc: RpcId) {
    host.event_queue().log(|| format!("node {node} is too late to send {rpc:?} to {to}"));
    let id = current_link(host, node, to);
    queue_event(host, id, PeerEvent::RpcFailed { rpc });
}

/// Sends a one-way message. Without a connection it is dropped.
pub(crate) fn send_message<H: Host>(host: &mut H, node: NodeId, to: NodeId, message: &Message) {
    if matches!(message, Message::Raft(envelopes) if envelopes.is_empty()) {
        return;
    }
    let id = current_link(host, node, to);
    if let Some(end) = link_end(host, id) {
        end.link.send(message).expect("the message fits");
        flush(host, id);
    }
}

pub(super) fn send_response<H: Host>(
    host: &mut H,
    node: NodeId,
    peer: NodeId,
    call: CallId,
    message: Message,
) -> Result<(), Violation> {
    let is_first = process(host, node).links.answered.insert(call);
    ensure(is_first, "REPLY", || format!("node {node} replied twice to {call:?} from {peer}: {message:?}"))?;
    let id = LinkId { node, peer, number: call.0 >> 32 };
    match link_end(host, id) {
        Some(end) => end.link.reply(peer::CallId(call.0 as u32), &message).expect("the reply fits"),
        None => host.responded_too_late(peer, message),
    }
    flush(host, id);
    Ok(())
}

/// The link that the core believes it has to `peer`. It names no link if the core has none.
fn current_link<H: Host>(host: &mut H, node: NodeId, peer: NodeId) -> LinkId {
    LinkId { node, peer, number: process(host, node).connections.get(&peer).copied().unwrap_or(u64::MAX) }
}

/// `None` once the link has closed or its process has ended.
fn link_end<H: Host>(host: &mut H, id: LinkId) -> Option<&mut End> {
    let process = host.machine(id.node)?.process.as_mut()?;
    process.links.ends.get_mut(&id.peer).filter(|end| end.id.number == id.number)
}

fn describe_event(event: &PeerEvent) -> String {
    let PeerEvent::Message(Message::Raft(envelopes)) = event else { return format!("{event:?}") };
    let describe = |entry: &peer::message::RaftGroupMessage| {
        format!("{}: {:?}", entry.vnode, consensus::RaftEnvelope::decode(entry.message.clone()))
    };
    envelopes.iter().map(describe).collect::<Vec<_>>().join("; ")
}
