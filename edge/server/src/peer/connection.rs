//! Drives one peer connection: moves bytes, timers, commands and events between the socket, the protocol
//! `Link` and the node.
//!
//! Reading, writing and event delivery proceed independently. A peer that stops reading does not block input
//! from it, and a full event queue does not block output to it.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use peer::message::replica;
use peer::{CallId, Error, Link, Peer, PeerIdentity, Received, Refusal, SendError, WindowPermit};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use types::collections::SortedMap;
use types::{NodeId, VectoredBuf};

use super::table::{CommandReceiver, CommandSender, Entry, LastReceived};
use super::{
    Caller, CloseCause, CloseRequest, Command, Failure, Keepalive, PeerEvent, Shared, relay, stopped,
};
use crate::tcp::conn_limits::{ConnectionSlot, Descriptor};
use crate::telemetry::truncate;

/// The minimum free space in the read buffer, and the amount to reserve when there is less.
const READ_BYTES: (usize, usize) = (16 * 1024, 128 * 1024);
/// Commands executed before the socket is polled again.
const COMMAND_BATCH_MAX: usize = 256;
/// How long the peer has to read the closing frame.
const LINGER: Duration = Duration::from_secs(1);

/// A plaintext or TLS byte stream.
pub(super) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// How a connection closed.
#[derive(Debug)]
pub(super) struct Closed {
    /// The peer's id, if it authenticated.
    pub(super) node: Option<NodeId>,
    /// Whether it ever became the active connection to that peer.
    pub(super) was_registered: bool,
    pub(super) cause: CloseCause,
}

impl From<Error> for CloseCause {
    fn from(error: Error) -> Self {
        Self::Protocol(error)
    }
}

impl From<std::io::Error> for CloseCause {
    fn from(error: std::io::Error) -> Self {
        Self::Transport(error.to_string())
    }
}

impl<T> From<mpsc::error::SendError<T>> for CloseCause {
    fn from(_: mpsc::error::SendError<T>) -> Self {
        Self::ShuttingDown
    }
}

struct Connection {
    link: Link,
    shared: Arc<Shared>,
    number: u64,
    /// This node's id for an outbound connection; `None` for an inbound one.
    dialled_by: Option<NodeId>,
    node: Option<NodeId>,
    /// The name from the handshake. The peer may not be in the metadata yet.
    node_name: Option<String>,
    /// The authenticated peer, while the network path to it is being tested.
    untested: Option<Peer>,
    /// Whether this is, or was, the active connection to the peer.
    is_registered: bool,
    /// The connection that this one replaced, until that one has delivered its `Down` event.
    predecessor: Option<watch::Receiver<()>>,
    done: (watch::Sender<()>, watch::Receiver<()>),
    commands: (CommandSender, CommandReceiver),
    close: (mpsc::Sender<CloseRequest>, mpsc::Receiver<CloseRequest>),
    /// Events waiting for queue capacity, with the flow-control credit they hold. The windows bound its size.
    pending: VecDeque<(PeerEvent, Option<WindowPermit>)>,
    tokens: SortedMap<CallId, u64>,
    calls: SortedMap<u64, CallId>,
    /// A slot in the limit on unauthenticated connections, released after the handshake.
    handshake_slot: Option<(ConnectionSlot, Descriptor)>,
    last_received: LastReceived,
}

/// Drives a link until it closes. `dialled_by` is this node's id for an outbound connection and `None` for an
/// inbound one.
pub(super) async fn run(
    link: Link,
    mut transport: Box<dyn Transport>,
    dialled_by: Option<NodeId>,
    handshake_slot: Option<(ConnectionSlot, Descriptor)>,
    shared: Arc<Shared>,
    mut stop: watch::Receiver<bool>,
) -> Closed {
    let mut connection = Connection {
        link,
        number: shared.next_connection(),
        dialled_by,
        node: None,
        node_name: None,
        untested: None,
        is_registered: false,
        predecessor: None,
        done: watch::channel(()),
        commands: CommandSender::new(shared.queue_max),
        close: mpsc::channel(1),
        pending: VecDeque::new(),
        tokens: SortedMap::new(),
        calls: SortedMap::new(),
        handshake_slot,
        last_received: LastReceived::default(),
        shared,
    };
    let cause = connection.serve(&mut transport, &mut stop).await;
    connection.deregister(&cause).await;
    let Connection { node, is_registered: was_registered, mut link, done, .. } = connection;
    drop(done);
    // Send the closing frame, if any, and give the peer time to read it. A silent peer gets nothing more, because the
    // calls that are still in flight have been reported as failed.
    if !matches!(cause, CloseCause::Protocol(Error::IdleTimeout)) {
        drop(timeout(LINGER, close_gracefully(&mut link, &mut transport)).await);
    }
    Closed { node, was_registered, cause }
}

/// Runs the handshake. An acceptor's proof is left in the link, unsent.
pub(super) async fn authenticate(
    link: &mut Link,
    transport: &mut Box<dyn Transport>,
    shared: &Shared,
) -> Result<Peer, CloseCause> {
    let deadline = shared.clock.to_tokio(link.next_wake());
    let exchange = async {
        loop {
            flush(link, transport).await?;
            link.incoming().reserve(types::limits::PEER_HANDSHAKE_BYTES_MAX);
            if transport.read_buf(link.incoming()).await? == 0 {
                return Err(CloseCause::Transport("the peer closed the connection".to_owned()));
            }
            if let Some(Received::Up(peer)) = link.receive(shared.clock.now())? {
                return Ok(peer);
            }
        }
    };
    timeout_at(deadline, exchange).await.map_err(|_| Error::HandshakeTimeout)?
}

/// Writes all of the link's output.
pub(super) async fn flush(link: &mut Link, transport: &mut Box<dyn Transport>) -> std::io::Result<()> {
    while !link.outgoing().is_empty() {
        transport.write_buf(link.outgoing()).await?;
    }
    transport.flush().await
}

async fn close_gracefully(link: &mut Link, transport: &mut Box<dyn Transport>) -> std::io::Result<()> {
    flush(link, transport).await?;
    transport.shutdown().await?;
    let mut sink = [0; 1024];
    while transport.read(&mut sink).await? > 0 {}
    Ok(())
}

impl Connection {
    /// Authenticates the peer, then runs the connection or the tunnel that the peer asks for.
    async fn serve(
        &mut self,
        transport: &mut Box<dyn Transport>,
        stop: &mut watch::Receiver<bool>,
    ) -> CloseCause {
        let authenticated = tokio::select! {
            result = authenticate(&mut self.link, transport, &self.shared) => result,
            () = stopped(stop) => {
                Err(self.link.refuse(Refusal::Closing, "this node is shutting down".to_owned()).into())
            }
        };
        let peer = match authenticated {
            Ok(peer) => peer,
            Err(cause) => return cause,
        };
        // An evicted connection is about to be dropped. If it registered, its `Up` would get no `Down`.
        if self.handshake_slot.take().is_some_and(|(slot, _)| !slot.set_authenticated()) {
            return self.link.refuse(Refusal::Busy, "too many connections".to_owned()).into();
        }
        if self.dialled_by.is_none() && peer.identity.features & PeerIdentity::WANTS_TUNNEL != 0 {
            return tokio::select! {
                result = relay::serve(&peer.identity, &mut self.link, transport, &self.shared) => {
                    result.map_or_else(Into::into, |()| CloseCause::Transport("the tunnel closed".to_owned()))
                }
                () = stopped(stop) => CloseCause::ShuttingDown,
            };
        }
        let PeerIdentity { node, incarnation, features, .. } = peer.identity;
        let is_relayed = self.is_relayed(&peer);
        if features & self.link.advertised_features() & PeerIdentity::TESTS_PATH != 0 {
            // In one packet with a probe, the proof would be dropped too, and the dialer could not name the
            // fault. A write error repeats in `drive`.
            drop(timeout(LINGER, flush(&mut self.link, transport)).await);
            self.link.test_path(self.shared.path_test(&peer.identity, is_relayed), self.shared.clock.now());
            self.untested = Some(peer);
        } else if let Err(cause) = self.on_authenticated(peer) {
            return cause;
        }
        let cause = self.drive(transport, stop).await;
        if self.is_registered {
            self.shared.on_path_closed(node, incarnation, &cause);
        } else if cause.is_bad_path() {
            self.shared.paths.on_refused(is_relayed);
        }
        cause
    }

    fn is_relayed(&self, peer: &Peer) -> bool {
        (peer.identity.features | self.link.advertised_features()) & PeerIdentity::RELAYED != 0
    }

    async fn drive(
        &mut self,
        transport: &mut Box<dyn Transport>,
        stop: &mut watch::Receiver<bool>,
    ) -> CloseCause {
        let (mut reader, mut writer) = tokio::io::split(transport);
        let mut unflushed = false;
        let events = self.shared.events.clone();
        let mut retests = self.shared.paths.retests.subscribe();
        // Reuse both futures across iterations, because registering either takes a lock.
        let mut stopped = pin!(stopped(stop));
        let mut timer = pin!(sleep_until(self.shared.clock.to_tokio(self.link.next_wake())));
        loop {
            if self.link.is_testing_path()
                && let Some(total) = self.shared.paths.retransmissions(self.shared.clock.now())
            {
                self.link.note_retransmissions(total);
            }
            if let Err(cause) = self.process_input() {
                return cause;
            }
            let wake = self.shared.clock.to_tokio(self.link.next_wake());
            // Only move the timer earlier. An early wakeup just costs one tick.
            if wake < timer.deadline() {
                timer.as_mut().reset(wake);
            }
            let is_quiet = self.link.is_quiet();
            let (outgoing, incoming) = self.link.buffers();
            let has_outgoing = !outgoing.is_empty();
            if incoming.capacity() - incoming.len() < READ_BYTES.0 {
                incoming.reserve(READ_BYTES.1);
            }
            let next: Result<(), CloseCause> = tokio::select! {
                () = &mut stopped => {
                    Err(self.link.refuse(Refusal::Closing, "this node is shutting down".to_owned()).into())
                }
                Some(CloseRequest { refusal, detail }) = self.close.1.recv() => {
                    Err(self.link.refuse(refusal, detail).into())
                }
                read = reader.read_buf(incoming) => match read {
                    Ok(0) => Err(CloseCause::Transport("the peer closed the connection".to_owned())),
                    Ok(_) => {
                        self.last_received.set(self.shared.clock.now());
                        Ok(())
                    }
                    Err(error) => Err(error.into()),
                },
                // TLS buffers unsent data until it is flushed.
                written = write(&mut writer, outgoing), if has_outgoing || unflushed => {
                    unflushed = has_outgoing;
                    written.map_err(CloseCause::from)
                }
                () = wait_for_predecessor(&mut self.predecessor), if self.predecessor.is_some() => {
                    self.predecessor = None;
                    Ok(())
                }
                permit = events.reserve(), if self.predecessor.is_none() && !self.pending.is_empty() => match permit {
                    Ok(permit) => {
                        self.deliver_event(permit);
                        while !self.pending.is_empty() && let Ok(permit) = events.try_reserve() {
                            self.deliver_event(permit);
                        }
                        Ok(())
                    }
                    Err(error) => Err(error.into()),
                },
                Some(commands) = self.commands.1.recv() => self.execute_batch(commands),
                Ok(()) = retests.changed(), if is_quiet => {
                    self.link.retest_path(*retests.borrow_and_update(), self.shared.clock.now());
                    Ok(())
                }
                () = &mut timer => {
                    // Unless the link is quiet, the timer fires often enough. The branch above costs a lock per message.
                    if self.is_registered && retests.has_changed().unwrap_or(false) {
                        self.link.retest_path(*retests.borrow_and_update(), self.shared.clock.now());
                    }
                    let ticked = self.link.tick(self.shared.clock.now()).map_err(CloseCause::from);
                    timer.as_mut().reset(self.shared.clock.to_tokio(self.link.next_wake()));
                    ticked
                }
            };
            if let Err(cause) = next {
                return cause;
            }
        }
    }

    fn process_input(&mut self) -> Result<(), CloseCause> {
        let now = self.shared.clock.now();
        while let Some(received) = self.link.receive(now)? {
            self.on_received(received)?;
        }
        Ok(())
    }

    /// Delivers the oldest pending event and returns its flow-control credit to the peer.
    fn deliver_event(&mut self, permit: mpsc::Permit<'_, PeerEvent>) {
        if let Some((event, window_permit)) = self.pending.pop_front() {
            permit.send(event);
            window_permit.iter().for_each(|window_permit| self.link.release(window_permit));
        }
    }

    fn on_received(&mut self, received: Received) -> Result<(), CloseCause> {
        let (event, window_permit) = match received {
            Received::Up(_) => unreachable!("a link authenticates once"),
            Received::PathConfirmed => {
                let peer = self.untested.take().expect("a path is confirmed once");
                return self.on_authenticated(peer);
            }
            Received::OneWay { message, permit } => {
                (PeerEvent::Message { node: self.peer_id(), message }, Some(permit))
            }
            Received::Request { call, message, permit } => {
                let caller = Caller { connection: self.number, call };
                (PeerEvent::Request { node: self.peer_id(), caller, message }, Some(permit))
            }
            Received::Reply { call, message, permit } => {
                let token = self.remove_call(call).expect("a call completes once");
                (PeerEvent::Response { node: self.peer_id(), token, message }, Some(permit))
            }
            Received::Failed { call, failure } => {
                let token = self.remove_call(call).expect("a call completes once");
                (PeerEvent::Failed { node: self.peer_id(), token, failure: failure.into() }, None)
            }
            Received::Cancelled { call } => {
                (PeerEvent::Cancelled { caller: Caller { connection: self.number, call } }, None)
            }
            Received::Silent => {
                self.shared.report_silent(self.peer_id());
                return Ok(());
            }
            Received::Reported(node) => {
                self.shared.table.suspect(node);
                return Ok(());
            }
            Received::Unsupported { kind } => {
                tracing::debug!(
                    node = self.node.map(tracing::field::display),
                    node_name = self.node_name,
                    kind,
                    "peer does not support a message kind"
                );
                return Ok(());
            }
        };
        self.pending.push_back((event, window_permit));
        Ok(())
    }

    /// Tries to register this as the active connection to the newly authenticated peer.
    fn on_authenticated(&mut self, mut peer: Peer) -> Result<(), CloseCause> {
        let node = peer.identity.node;
        let is_relayed = self.is_relayed(&peer);
        let entry = Entry {
            connection: self.number,
            incarnation: peer.identity.incarnation,
            address: peer.identity.address.clone(),
            dialled_by: self.dialled_by.unwrap_or(node),
            is_relayed,
            relays: peer.identity.features & PeerIdentity::RELAYS != 0,
            commands: self.commands.0.clone(),
            close: self.close.0.clone(),
            done: self.done.1.clone(),
            last_received: self.last_received.clone(),
        };
        self.node = Some(node);
        self.node_name = self.shared.resolve_name(node, Some(&peer.identity.name));
        match self.shared.table.register(node, entry, self.shared.clock.now()) {
            Ok(replaced) => {
                self.is_registered = true;
                self.shared.on_answer(node);
                self.predecessor = replaced.map(|entry| entry.done);
                tracing::info!(
                    %node, node_name = self.node_name, build = truncate(&peer.identity.build),
                    "peer connected"
                );
                if is_relayed {
                    // Only the dialer announces the bit, but both ends report the relay.
                    peer.identity.features |= PeerIdentity::RELAYED;
                    tracing::info!(%node, node_name = self.node_name, "peer is reachable only through a relay");
                }
                self.pending.push_back((PeerEvent::Up { node, peer }, None));
                // The node got its cluster id during this handshake, so `reconnect_all` missed this
                // connection.
                if self.link.advertised_cluster() != self.shared.claim().control_plane {
                    return Err(self
                        .link
                        .refuse(Refusal::Closing, "reconnecting with a cluster id".to_owned())
                        .into());
                }
                Ok(())
            }
            Err(refusal) => {
                let name = peer.identity.name;
                Err(self.link.refuse(refusal, format!("{name} ({node}) is already connected")).into())
            }
        }
    }

    /// Executes `commands` and any others already queued, so that small messages share a write.
    fn execute_batch(&mut self, commands: Vec<Command>) -> Result<(), CloseCause> {
        let mut next = Some(commands);
        let mut count = 0;
        while let Some(commands) = next {
            count += commands.len();
            commands.into_iter().try_for_each(|command| self.execute(command))?;
            next = if count < COMMAND_BATCH_MAX { self.commands.1.try_recv() } else { None };
        }
        Ok(())
    }

    fn execute(&mut self, command: Command) -> Result<(), CloseCause> {
        let sent = match command {
            Command::Send(message) => self.link.send(&message),
            Command::Call { token, message, .. } if self.link.is_congested_for(&message) => {
                let node = self.peer_id();
                let failure = Failure::Unsent(SendError::QueueFull);
                self.pending.push_back((PeerEvent::Failed { node, token, failure }, None));
                Ok(())
            }
            Command::Call { token, message, timeout, send_by } => {
                // Read before the check, so that the link sees any pause that the check misses.
                let now = self.shared.clock.now();
                if send_by.is_some_and(|send_by| Instant::now() > send_by) {
                    let node = self.peer_id();
                    self.pending.push_back((PeerEvent::Failed { node, token, failure: Failure::Late }, None));
                    return Ok(());
                }
                match self.link.call(&message, now, now.plus(timeout)) {
                    Ok(call) => {
                        self.tokens.insert(call, token);
                        self.calls.insert(token, call);
                        Ok(())
                    }
                    Err(unsent) => {
                        let node = self.peer_id();
                        let failure = Failure::Unsent(unsent);
                        self.pending.push_back((PeerEvent::Failed { node, token, failure }, None));
                        Err(unsent)
                    }
                }
            }
            Command::Cancel { token } => {
                if let Some(call) = self.calls.remove(&token) {
                    self.tokens.remove(&call);
                    self.link.cancel(call);
                }
                Ok(())
            }
            Command::Reply { caller, mut message } if caller.connection == self.number => {
                if self.link.is_congested_for(&message) {
                    message = peer::Message::ReplicaReply(replica::Reply::Failed(replica::Error::Overloaded));
                }
                self.link.reply(caller.call, &message)
            }
            Command::Reply { .. } => Ok(()),
            Command::Keepalive(command) => {
                let now = self.shared.clock.now();
                match command {
                    Keepalive::Watch => self.link.watch(now),
                    Keepalive::Suspect => self.link.suspect(now),
                    Keepalive::ReportSilent(node) => self.link.report_silent(node, now),
                }
                Ok(())
            }
        };
        match sent {
            Ok(()) => Ok(()),
            Err(SendError::QueueFull) => {
                let detail = "the peer is too slow to receive its messages".to_owned();
                Err(self.link.refuse(Refusal::Busy, detail).into())
            }
            Err(unsent @ (SendError::TooLarge | SendError::NotConnected)) => {
                tracing::warn!(
                    node = %self.peer_id(), node_name = self.node_name, reason = %unsent,
                    "failed to send peer message"
                );
                Ok(())
            }
        }
    }

    fn remove_call(&mut self, call: CallId) -> Option<u64> {
        let token = self.tokens.remove(&call)?;
        self.calls.remove(&token);
        Some(token)
    }

    fn peer_id(&self) -> NodeId {
        self.node.expect("messages and commands flow only after authentication")
    }

    /// Reports the pending calls as failed and the peer as down, then frees the table entry.
    ///
    /// The order matters. If the entry were freed first, a new connection could report `Up` before this one
    /// reports `Down`, and the core would treat a connected peer as down.
    async fn deregister(&mut self, cause: &CloseCause) {
        let Some(node) = self.node else { return };
        self.report_closed(node, cause).await;
        self.shared.table.deregister(node, self.number);
    }

    async fn report_closed(&mut self, node: NodeId, cause: &CloseCause) {
        // Reject new commands. The loop below drains those already queued.
        self.commands.1.close();
        let mut failed: Vec<u64> =
            self.link.drain_pending_calls().into_iter().filter_map(|call| self.remove_call(call)).collect();
        while let Some(commands) = self.commands.1.try_recv() {
            failed.extend(commands.into_iter().filter_map(|command| match command {
                Command::Call { token, .. } => Some(token),
                Command::Send(_) | Command::Cancel { .. } | Command::Reply { .. } | Command::Keepalive(_) => {
                    None
                }
            }));
        }
        for token in failed {
            let event = PeerEvent::Failed { node, token, failure: Failure::Disconnected };
            self.pending.push_back((event, None));
        }
        if self.is_registered {
            tracing::info!(%node, node_name = self.node_name, reason = cause.to_string(), "peer disconnected");
            self.pending.push_back((PeerEvent::Down { node, reason: cause.to_string() }, None));
        }
        wait_for_predecessor(&mut self.predecessor).await;
        // Wait for queue capacity instead of dropping events: every `Up` must get its `Down`.
        for (event, _) in self.pending.drain(..) {
            if self.shared.events.send(event).await.is_err() {
                return;
            }
        }
    }
}

/// Writes part of `outgoing`, or flushes if it is empty. Cancel safe.
async fn write(writer: &mut (impl AsyncWrite + Unpin), outgoing: &mut VectoredBuf) -> std::io::Result<()> {
    if outgoing.is_empty() { writer.flush().await } else { writer.write_buf(outgoing).await.map(drop) }
}

/// Waits until the replaced connection, if any, has delivered its final events.
async fn wait_for_predecessor(predecessor: &mut Option<watch::Receiver<()>>) {
    if let Some(predecessor) = predecessor {
        // No value is ever sent; the signal is the sender being dropped.
        while predecessor.changed().await.is_ok() {}
    }
}
