//! Translates between the core and the peer connections: actions to commands, and connection events to core
//! events.
//!
//! The router maps the core's call ids to per-connection calls. It runs on the core thread and never blocks.

use broker::{CallId, Event, PeerEvent as CorePeerEvent, RpcId};
use peer::{Message, PeerIdentity};
use tokio::sync::watch;
use types::NodeId;
use types::collections::SortedMap;

use super::FatalSender;
use crate::driver::PeerInput;
use crate::peer::{Caller, Command, Keepalive, PeerEvent, Peers, Target, is_foreign_cluster};

/// Routes messages between the core and other nodes.
#[derive(Debug)]
pub(crate) struct PeerRouter {
    transport: Transport,
    /// Seed addresses, dialed in addition to the registered nodes.
    seeds: Vec<String>,
    registered_nodes: watch::Sender<Vec<(NodeId, String)>>,
    calls: InboundCalls,
    /// Commands buffered until the end of the current event batch.
    outgoing: SortedMap<NodeId, Vec<Command>>,
    /// RPCs that could not be sent and must be reported to the core as failed.
    unsent: Vec<(NodeId, RpcId)>,
}

#[derive(Debug)]
enum Transport {
    Peers(Peers),
    /// Peer networking is disabled. Learning that the cluster has other nodes is fatal.
    Standalone(FatalSender),
}

impl Transport {
    /// Returns the commands if they could not be queued.
    fn send(&self, to: NodeId, commands: Vec<Command>) -> Result<(), Vec<Command>> {
        match self {
            Self::Peers(peers) => peers.send(to, commands).map_err(|(_, commands)| commands),
            Self::Standalone(_) => Err(commands),
        }
    }
}

/// Inbound RPCs that the core has not replied to yet.
#[derive(Debug, Default)]
struct InboundCalls {
    last_id: u64,
    by_id: SortedMap<CallId, (NodeId, Caller)>,
    by_caller: SortedMap<Caller, CallId>,
}

impl InboundCalls {
    fn add(&mut self, node: NodeId, caller: Caller) -> CallId {
        self.last_id += 1;
        let call = CallId(self.last_id);
        self.by_id.insert(call, (node, caller));
        self.by_caller.insert(caller, call);
        call
    }

    fn take(&mut self, call: CallId) -> Option<Caller> {
        let (_, caller) = self.by_id.remove(&call)?;
        self.by_caller.remove(&caller);
        Some(caller)
    }

    /// Removes a call that its sender cancelled.
    fn cancel(&mut self, caller: Caller) {
        if let Some(call) = self.by_caller.remove(&caller) {
            self.by_id.remove(&call);
        }
    }

    fn remove_node(&mut self, node: NodeId) {
        self.by_id.retain(|_, (from, _)| *from != node);
        self.by_caller.retain(|_, call| self.by_id.contains_key(call));
    }
}

impl PeerRouter {
    pub(crate) fn new(
        peers: Peers,
        seeds: Vec<String>,
        registered_nodes: watch::Sender<Vec<(NodeId, String)>>,
    ) -> Self {
        Self::with_transport(Transport::Peers(peers), seeds, registered_nodes)
    }

    /// Creates the router for a node without peer networking.
    pub(crate) fn standalone(fatal_tx: FatalSender) -> Self {
        Self::with_transport(Transport::Standalone(fatal_tx), Vec::new(), watch::Sender::new(Vec::new()))
    }

    fn with_transport(
        transport: Transport,
        seeds: Vec<String>,
        registered_nodes: watch::Sender<Vec<(NodeId, String)>>,
    ) -> Self {
        let outgoing = SortedMap::new();
        let unsent = Vec::new();
        Self { transport, seeds, registered_nodes, calls: InboundCalls::default(), outgoing, unsent }
    }

    /// Queues a one-way message. It is dropped if the peer is not connected.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        self.enqueue(to, Command::Send(message));
    }

    pub(crate) fn watch(&mut self, node: NodeId) {
        self.enqueue(node, Command::Keepalive(Keepalive::Watch));
    }

    pub(crate) fn request(
        &mut self,
        to: NodeId,
        request: RpcId,
        message: Message,
        timeout: std::time::Duration,
        send_by: Option<tokio::time::Instant>,
    ) {
        self.enqueue(to, Command::Call { token: request.0, message, timeout, send_by });
    }

    /// Queues the reply to an inbound RPC. It is dropped if the caller disconnected or cancelled.
    pub(crate) fn reply(&mut self, to: NodeId, call: CallId, message: Message) {
        if let Some(caller) = self.calls.take(call) {
            self.enqueue(to, Command::Reply { caller, message });
        }
    }

    fn enqueue(&mut self, to: NodeId, command: Command) {
        self.outgoing.entry(to).or_default().push(command);
    }

    /// Sends the buffered commands, one batch per peer. Called at the end of each event batch.
    pub(crate) fn flush(&mut self) {
        while let Some((to, commands)) = self.outgoing.pop_first() {
            let Err(commands) = self.transport.send(to, commands) else { continue };
            self.unsent.extend(commands.into_iter().filter_map(|command| match command {
                Command::Call { token, .. } => Some((to, RpcId(token))),
                Command::Send(_) | Command::Cancel { .. } | Command::Reply { .. } | Command::Keepalive(_) => {
                    None
                }
            }));
        }
    }

    /// Updates the set of other nodes registered in the cluster.
    pub(crate) fn set_nodes(&mut self, nodes: Vec<(NodeId, String)>) {
        match &self.transport {
            Transport::Peers(peers) => peers.dial(targets(&self.seeds, &nodes)),
            Transport::Standalone(_) if nodes.is_empty() => {}
            Transport::Standalone(fatal_tx) => {
                fatal_tx.send(super::peering_disabled_error(&format!("has {} other node(s)", nodes.len())))
            }
        }
        self.registered_nodes.send_replace(nodes);
    }

    /// Makes a registered name available to the log lines of the connection and gossip tasks.
    pub(crate) fn remember_name(&self, node: NodeId, name: Option<&str>) {
        if let Transport::Peers(peers) = &self.transport {
            peers.resolve_name(node, name);
        }
    }

    /// The number of peers that are connected through a relay.
    pub(crate) fn relayed_count(&self) -> usize {
        match &self.transport {
            Transport::Peers(peers) => peers.relayed_count(),
            Transport::Standalone(_) => 0,
        }
    }

    /// Whether any RPC failures are waiting to be reported to the core.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Returns a failure event for each RPC that could not be sent.
    pub(crate) fn take_unsent(&mut self) -> Vec<Event> {
        let to_failure = |(node, rpc)| Event::Peer(node, CorePeerEvent::RpcFailed { rpc });
        self.unsent.drain(..).map(to_failure).collect()
    }

    /// Converts peer and membership updates to core events and appends them to `out`.
    pub(crate) fn translate(&mut self, from: PeerInput, out: &mut Vec<Event>) {
        match from {
            PeerInput::Events(events) => {
                for event in events {
                    if let PeerEvent::Up { node, peer } = &event {
                        out.push(Event::PeerRelayed(
                            *node,
                            peer.identity.features & PeerIdentity::RELAYED != 0,
                        ));
                    }
                    out.extend(self.translate_event(event));
                }
            }
            PeerInput::StatusChanged { node, incarnation, status } => {
                out.push(Event::Peer(node, CorePeerEvent::StatusChanged { incarnation, status }));
            }
        }
    }

    /// Whether this node dials `address`, as opposed to having been dialed from it.
    fn is_listed(&self, address: &str) -> bool {
        targets(&self.seeds, &self.registered_nodes.borrow()).iter().any(|target| target.address == address)
    }

    /// Converts a connection event. Returns `None` if the core does not need it.
    fn translate_event(&mut self, event: PeerEvent) -> Option<Event> {
        Some(match event {
            PeerEvent::Up { node, .. } => Event::Peer(node, CorePeerEvent::Up),
            PeerEvent::Down { node, .. } => {
                self.calls.remove_node(node);
                Event::Peer(node, CorePeerEvent::Down)
            }
            PeerEvent::Message { node, message } => Event::Peer(node, CorePeerEvent::Message(message)),
            PeerEvent::Request { node, caller, message } => {
                let call = self.calls.add(node, caller);
                Event::Peer(node, CorePeerEvent::Request { call, message })
            }
            PeerEvent::Response { node, token, message } => {
                Event::Peer(node, CorePeerEvent::Response { rpc: RpcId(token), message })
            }
            PeerEvent::Failed { node, token, .. } => {
                Event::Peer(node, CorePeerEvent::RpcFailed { rpc: RpcId(token) })
            }
            PeerEvent::Cancelled { caller } => {
                self.calls.cancel(caller);
                return None;
            }
            PeerEvent::Refused { address, cause }
                if is_foreign_cluster(&cause) && self.is_listed(&address) =>
            {
                Event::ForeignCluster(address)
            }
            PeerEvent::Refused { address, cause } if cause.is_bad_path() && self.is_listed(&address) => {
                Event::BadPath(address)
            }
            PeerEvent::Refused { .. } => return None,
        })
    }
}

/// The addresses to dial: every registered node, and every seed that is not one of them.
fn targets(seeds: &[String], nodes: &[(NodeId, String)]) -> Vec<Target> {
    let is_registered = |seed: &&String| nodes.iter().any(|(_, address)| address == *seed);
    let seeds = seeds.iter().filter(|seed| !is_registered(seed));
    let seeds = seeds.map(|address| Target { address: address.clone(), node: None });
    let nodes = nodes.iter().map(|(node, address)| Target { address: address.clone(), node: Some(*node) });
    seeds.chain(nodes).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::boot::FatalError;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn receive_call(router: &mut PeerRouter, node: NodeId, number: u64) -> CallId {
        let caller = Caller::new(number, 1);
        let message = Message::ReadIndex { vnode: types::VnodeId(0) };
        match router.translate_event(PeerEvent::Request { node, caller, message }) {
            Some(Event::Peer(from, CorePeerEvent::Request { call, .. })) if from == node => call,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn unsendable_rpc_is_reported_as_failed() {
        let mut router = PeerRouter::standalone(super::super::fatal_channel().0);
        let message = Message::ReadIndex { vnode: types::VnodeId(0) };
        router.request(A, RpcId(7), message, std::time::Duration::from_secs(1), None);
        router.flush();
        assert!(router.has_unsent());
        match &router.take_unsent()[..] {
            [Event::Peer(node, CorePeerEvent::RpcFailed { rpc })] => assert_eq!((*node, *rpc), (A, RpcId(7))),
            other => panic!("{other:?}"),
        }
        assert!(!router.has_unsent());
    }

    #[test]
    fn standalone_node_stops_if_the_cluster_has_other_nodes() {
        let (fatal_tx, mut fatal_rx) = super::super::fatal_channel();
        let mut router = PeerRouter::standalone(fatal_tx);
        router.set_nodes(Vec::new());
        assert!(fatal_rx.try_recv().is_err());
        router.set_nodes(vec![(A, "a:1".to_owned())]);
        let Ok(FatalError::UnsafeData(line)) = fatal_rx.try_recv() else { panic!("expected a fatal error") };
        assert!(line.contains("1 other node(s)") && line.contains("MALACHI_CLUSTER_SECRET"), "{line}");
    }

    #[test]
    fn inbound_call_is_removed_on_reply_cancel_or_disconnect() {
        let mut router = PeerRouter::standalone(super::super::fatal_channel().0);
        let first = receive_call(&mut router, A, 1);
        let second = receive_call(&mut router, B, 2);
        let third = receive_call(&mut router, B, 3);
        assert_eq!(router.calls.take(first), Some(Caller::new(1, 1)));
        assert_eq!(router.calls.take(first), None);
        assert!(router.translate_event(PeerEvent::Cancelled { caller: Caller::new(2, 1) }).is_none());
        assert_eq!(router.calls.take(second), None);
        let down = PeerEvent::Down { node: B, reason: String::new() };
        assert!(matches!(router.translate_event(down), Some(Event::Peer(B, CorePeerEvent::Down))));
        assert_eq!(router.calls.take(third), None);
        assert!(router.calls.by_id.is_empty() && router.calls.by_caller.is_empty());
    }

    #[test]
    fn dial_targets_are_registered_nodes_and_remaining_seeds() {
        let seeds = ["a:1".to_owned(), "b:1".to_owned()];
        let all = targets(&seeds, &[(A, "a:1".to_owned()), (B, "c:1".to_owned())]);
        let target = |address: &str, node| Target { address: address.to_owned(), node };
        assert_eq!(all, [target("b:1", None), target("a:1", Some(A)), target("c:1", Some(B))]);
    }
}
