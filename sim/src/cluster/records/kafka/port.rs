//! Kafka connections. The node's end is the real connection machine, and the client's a queue of callbacks.
//!
//! A client abandons a connection after a timeout, or at random. The node notices that late, and may receive the
//! last requests only after the client has sent newer ones on another connection. An impatient producer closes its
//! connection instead, and the node reads the end of the stream right after the last request.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::time::Duration;

use broker::api::kafka::Listener;
use broker::test_hooks::{CLUSTER_GROUP, TestHooks};
use broker::{ConnectionId, Event, Reply, RequestId};
use bytes::{Buf, Bytes};
use connection::kafka::{Close, Connection, Login, Mechanisms, Settings, Step, Verdict};
use connection::{ClientEvent, Unlimited};
use kafka::client;
use types::{ControlPlaneId, Instant, NodeId, limits};

use super::{Checked, unexpected};
use crate::cluster::node::ADMIN;
use crate::cluster::records::TIMEOUT;
use crate::cluster::world::{SimEvent, World};
use crate::driver::ProcessId;
use crate::invariants::{Violation, ensure};

/// The client id of all requests but the checks of ListOffsets.
pub(super) const CLIENT_ID: &str = "test";
/// Above the ids of all native connections.
pub(super) const FIRST_ID: u64 = 1 << 50;
/// How long the network holds requests that nobody releases, in microseconds.
const HOLD_MAX: u64 = 5_000_000;
const SETTINGS: Settings = Settings {
    node: connection::Settings {
        frame_bytes_max: limits::FRAME_BYTES_MAX,
        batch_bytes_max: limits::KAFKA_BATCH_BYTES_MAX,
        cluster_id: ControlPlaneId(1),
        is_development: false,
    },
    listener: Listener::Main,
    mechanisms: Mechanisms::ALL,
    login_timeout: Duration::MAX,
    idle_timeout: Duration::MAX,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Compaction(usize),
    Namesake(usize),
    /// Any client of the `operator` world.
    Careless(usize),
    /// The share session of a worker, and its heartbeats.
    Worker(usize),
    ShareMember(usize),
    Producer(usize),
    Impatient(usize),
    /// Pipelines without idempotence, and follows the leader. It acts only while there are no faults.
    Switching(usize),
    Consumer(usize),
    Transactional(usize),
    /// Repeats the requests of a producer.
    Echo(usize),
    /// Reads committed records.
    Committed(usize),
    /// Asks for stable offsets.
    Monitor(usize),
    /// Ends other clients' fetch sessions.
    SessionCloser,
    /// Watches the ISRs.
    RestartScript,
}

pub(super) struct Socket {
    /// `None` once the client has abandoned it.
    client: Option<Client>,
    process: ProcessId,
    connection: Connection<Unlimited>,
    calls: VecDeque<Call>,
    stalled_until: u64,
    hangs_up_at: u64,
    /// The client has closed it, and the node has yet to read that.
    has_unread_eof: bool,
    /// An [`Action::FlushInput`](broker::Action::FlushInput) that the connection has yet to get.
    flush_before: Option<Instant>,
}

impl Socket {
    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }
}

type OnResponse = Box<dyn FnOnce(&mut World, Bytes) -> Checked>;

struct Call {
    correlation_id: i32,
    sent_at: u64,
    timeout: u64,
    on_response: OnResponse,
}

/// The client's end.
impl World {
    /// Sends a request, and connects first if necessary. If the connection fails, `then` is never called.
    pub(super) fn ask<R: client::Request<Response: Debug> + Debug>(
        &mut self,
        to: (Client, NodeId),
        version: i16,
        request: R,
        then: impl FnOnce(&mut Self, R::Response) -> Checked + 'static,
    ) -> Checked {
        self.ask_as(CLIENT_ID, to, version, request, then)
    }

    pub(super) fn ask_as<R: client::Request<Response: Debug> + Debug>(
        &mut self,
        client_id: &str,
        (client, node): (Client, NodeId),
        version: i16,
        request: R,
        then: impl FnOnce(&mut Self, R::Response) -> Checked + 'static,
    ) -> Checked {
        let correlation_id = self.next_number() as i32;
        self.clock.log(|| format!("Kafka {client:?} sends {correlation_id} to node {node}: {request:?}"));
        let on_response = Box::new(move |world: &mut Self, frame| {
            let response = client::response::<R>(version, frame).filter(|(id, _)| *id == correlation_id);
            world.clock.log(|| format!("Kafka {client:?} receives {response:?}"));
            let broken = || Violation::new("WIRE", format!("expected the response to {correlation_id}"));
            then(world, response.ok_or_else(broken)?.1)
        });
        let Some(id) = self.connect_kafka(client, node) else {
            self.on_kafka_disconnect(client);
            return Ok(());
        };
        let sent_at = self.clock.now;
        // No broker could keep their order if the network delayed them. An impatient one has its own timeouts.
        let is_unsequenced = matches!(client, Client::Impatient(_) | Client::Switching(_));
        let is_delayed = !is_unsequenced && self.is_unlucky(0.005);
        let delay = if is_delayed { self.pick(&[50_000, 500_000, 5_000_000]) } else { 0 };
        let timeout = if is_delayed {
            0
        } else if is_unsequenced {
            TIMEOUT
        } else {
            self.pick(&[2_000_000, 6_000_000, TIMEOUT])
        };
        // A client may still have a socket to a node that was removed.
        let node_now = if self.nodes.contains_key(&node) { self.clock(node) } else { Instant(0) };
        let arrives_at = node_now.plus(Duration::from_micros(delay));
        let socket = self.socket(id);
        let frame =
            client::request_as(client_id, version, correlation_id, &request).expect("the request is valid");
        socket.connection.incoming().0.extend_from_slice(&frame);
        socket.connection.on_arrival(frame.len(), arrives_at);
        socket.calls.push_back(Call { correlation_id, sent_at, timeout, on_response });
        socket.stalled_until = socket.stalled_until.max(sent_at + delay);
        self.clock.schedule_in(0, SimEvent::KafkaServe(id));
        Ok(())
    }

    pub(super) fn requests_in_flight(&self, client: Client) -> usize {
        self.records
            .kafka
            .sockets
            .values()
            .filter(|it| it.client == Some(client))
            .map(|it| it.calls.len())
            .sum()
    }

    /// Whether a node may yet act on a request that its client has given up.
    pub(super) fn has_abandoned_sockets(&self) -> bool {
        self.records.kafka.sockets.values().any(|socket| socket.client.is_none())
    }

    /// The connection that the client's next request to this node would use, if it has one.
    pub(super) fn socket_id(&self, client: Client, to: NodeId) -> Option<ConnectionId> {
        let mut sockets = self.records.kafka.sockets.iter();
        sockets.find(|(_, it)| it.client == Some(client) && it.process.0 == to).map(|(id, _)| *id)
    }

    fn connect_kafka(&mut self, client: Client, to: NodeId) -> Option<ConnectionId> {
        let id = ConnectionId(FIRST_ID + self.next_number());
        if let Some(id) = self.socket_id(client, to) {
            return Some(id);
        }
        let node = self.nodes.get(&to).filter(|_| self.is_kafka_port_open(to))?;
        let socket = Socket {
            client: Some(client),
            process: (to, node.boot_id),
            connection: Connection::new(SETTINGS, "192.0.2.1".into(), Unlimited, self.clock(to)),
            calls: VecDeque::new(),
            stalled_until: 0,
            hangs_up_at: u64::MAX,
            has_unread_eof: false,
            flush_before: None,
        };
        self.kafka().sockets.insert(id, socket);
        Some(id)
    }

    fn abandon(&mut self, id: ConnectionId) {
        let now = self.clock.now;
        let delay = self.pick(&[0, 20_000, 2_000_000]);
        let socket = self.socket(id);
        let Some(client) = socket.client.take() else { return };
        socket.hangs_up_at = socket.stalled_until.max(now) + delay;
        if !std::mem::take(&mut socket.calls).is_empty() {
            self.on_kafka_disconnect(client);
        }
    }

    /// As in TCP, the node still gets what was sent before.
    pub(super) fn close_kafka_socket(&mut self, client: Client, node: NodeId) {
        let Some(id) = self.socket_id(client, node) else { return };
        self.clock.log(|| format!("Kafka {client:?} closes {id:?}"));
        let socket = self.socket(id);
        socket.client = None;
        socket.calls.clear();
        socket.has_unread_eof = true;
        self.clock.schedule_in(0, SimEvent::KafkaServe(id));
    }

    /// The network holds what the client has just sent to this node, as a proxy might. The client gives the
    /// connection up, and the node does not learn that. Returns the connection, if there is one.
    pub(super) fn hold_requests(&mut self, client: Client, node: NodeId) -> Option<ConnectionId> {
        let id = self.socket_id(client, node)?;
        let until = self.clock.now + HOLD_MAX;
        self.clock.log(|| format!("the network holds the requests of Kafka {client:?} on {id:?}"));
        self.socket(id).stalled_until = until;
        self.abandon(id);
        Some(id)
    }

    /// Delivers held requests. Returns `false` if they have arrived already, or never will.
    pub(super) fn release_requests(&mut self, id: ConnectionId) -> bool {
        let now = self.clock.now;
        let socket = self.kafka().sockets.get_mut(&id);
        let Some(socket) = socket.filter(|socket| now < socket.stalled_until) else { return false };
        socket.stalled_until = now;
        self.clock.log(|| format!("the network delivers the requests on {id:?}"));
        self.clock.schedule_in(0, SimEvent::KafkaServe(id));
        true
    }

    /// The nodes notice it a little later.
    pub(super) fn close_sockets_of(&mut self, client: Client) {
        let sockets = self.records.kafka.sockets.iter().filter(|(_, socket)| socket.client == Some(client));
        for id in Vec::from_iter(sockets.map(|(id, _)| *id)) {
            self.abandon(id);
        }
    }

    fn on_kafka_disconnect(&mut self, client: Client) {
        self.clock.log(|| format!("Kafka {client:?} loses its connection"));
        match client {
            Client::Compaction(_) | Client::Namesake(_) | Client::Careless(_) | Client::SessionCloser => {}
            Client::Worker(_) | Client::ShareMember(_) | Client::RestartScript => {}
            // Its batches stay in flight, which fails the run.
            Client::Switching(_) => {}
            Client::Producer(index) => self.kafka().producers[index].must_retry = true,
            Client::Impatient(index) => self.on_impatient_disconnect(index),
            Client::Consumer(index) => self.kafka().consumers[index].on_disconnect(),
            Client::Transactional(_) | Client::Echo(_) | Client::Committed(_) | Client::Monitor(_) => {}
        }
    }

    /// Notices crashed nodes and closed ports, and runs the timers of both ends.
    pub(super) fn check_kafka_sockets(&mut self) -> Checked {
        self.probe_quorums();
        let open = Vec::from_iter(self.nodes.keys().copied().filter(|node| self.is_kafka_port_open(*node)));
        for id in Vec::from_iter(self.kafka().sockets.keys().copied()) {
            let now = self.clock.now;
            let socket = &self.records.kafka.sockets[&id];
            let hangs_up_at = if open.contains(&socket.process.0) { socket.hangs_up_at } else { now };
            let Some(resumes_at) = self.resumes_at(id).filter(|at| now < hangs_up_at.max(*at)) else {
                self.hang_up(id)?;
                continue;
            };
            let node_now = self.clock(socket.process.0);
            if resumes_at <= now && socket.connection.deadline().is_some_and(|at| at <= node_now) {
                self.clock.schedule_in(0, SimEvent::KafkaServe(id));
            }
            let Some(call) = socket.calls.front() else { continue };
            ensure(now < call.sent_at.max(resumes_at) + TIMEOUT, "INV-5", || {
                format!("Kafka request {} has no response", call.correlation_id)
            })?;
            if !self.healing && now >= call.sent_at + call.timeout {
                self.abandon(id);
            }
        }
        Ok(())
    }
}

/// The node's end.
impl World {
    fn socket(&mut self, id: ConnectionId) -> &mut Socket {
        self.kafka().sockets.get_mut(&id).expect("the socket is open")
    }

    /// Stands in for the server's probes, which a leader answers while it has a quorum.
    fn probe_quorums(&mut self) {
        let leader = self.leader(CLUSTER_GROUP).map(|(id, _)| id);
        for (id, node) in &self.nodes {
            let Some(process) = &node.process else { continue };
            if process.node.has_cluster_leader() || leader.is_some_and(|it| self.is_reachable(*id, it)) {
                self.records.kafka.quorum_at.insert((*id, node.boot_id), self.clock.now);
            }
        }
    }

    pub(super) fn is_kafka_port_open(&self, id: NodeId) -> bool {
        let node = &self.nodes[&id];
        node.process.as_ref().is_some_and(|process| {
            let quorum_at =
                self.records.kafka.quorum_at.get(&(id, node.boot_id)).unwrap_or(&process.state.started_at);
            process.ready
                && process.node.kafka_problem(Duration::from_micros(self.clock.now - quorum_at)).is_none()
        })
    }

    /// From when the connection can run. `None` if it, or its process, has ended.
    fn resumes_at(&self, id: ConnectionId) -> Option<u64> {
        let Socket { process: (node, boot_id), stalled_until, .. } = self.records.kafka.sockets.get(&id)?;
        let node = self.nodes.get(node).filter(|node| node.boot_id == *boot_id && node.process.is_some())?;
        Some(node.paused_until.max(*stalled_until))
    }

    pub(super) fn hang_up(&mut self, id: ConnectionId) -> Checked {
        self.abandon(id);
        let is_running = self.resumes_at(id).is_some();
        let socket = self.kafka().sockets.remove(&id).filter(|_| is_running);
        socket.map_or(Ok(()), |socket| self.step(socket.process.0, Event::Disconnected(id)))
    }

    pub(in crate::cluster) fn serve_kafka(&mut self, id: ConnectionId) -> Checked {
        let Some(resumes_at) = self.resumes_at(id) else { return Ok(()) };
        let node = self.socket(id).process.0;
        let now = self.clock(node);
        if self.clock.now < resumes_at {
            self.clock.schedule_at(resumes_at, SimEvent::KafkaServe(id));
            // What the network still holds has not arrived, although it is in the connection's buffer.
            if self.nodes[&node].paused_until <= self.clock.now
                && let Some(before) = self.socket(id).flush_before.take()
            {
                return self.step(node, Event::InputFlushed { connection: id, before });
            }
            return Ok(());
        }
        if let Some(before) = self.socket(id).flush_before.take() {
            self.socket(id).connection.on_event(ClientEvent::FlushInput { before });
        }
        let session = self.process(node).node.session(ADMIN);
        let connection = &mut self.socket(id).connection;
        // The client may have connected before the node knew its user.
        connection.on_event(ClientEvent::SessionRenewed(session.clone()));
        loop {
            match connection.step(now) {
                Step::Blocked => break,
                Step::Progress => {}
                Step::Run(job) => connection.on_job_done(job.run()),
                Step::Verify(_) => {
                    let login = Login { session: session.clone(), connection: id, expires_at: None };
                    connection.on_verdict(Verdict::Accepted(login, Bytes::new()), now);
                }
            }
        }
        let out = connection.outgoing().0;
        let mut output = out.copy_to_bytes(out.remaining());
        connection.on_written(output.len());
        let events = std::mem::take(connection.events());
        let exit = connection.exit();
        events.into_iter().try_for_each(|event| self.step(node, event))?;
        while let Some(&length) = output.first_chunk() {
            let frame = output.split_to(4 + u32::from_be_bytes(length) as usize);
            self.clock.mix_trace(crc32fast::hash(&frame).into());
            if self.is_unlucky(0.01) {
                self.abandon(id);
            }
            self.socket(id).calls.pop_front().map_or(Ok(()), |call| (call.on_response)(self, frame))?;
        }
        let socket = self.socket(id);
        if std::mem::take(&mut socket.has_unread_eof) {
            socket.connection.on_eof();
            self.clock.schedule_in(0, SimEvent::KafkaServe(id));
        }
        match exit {
            None => Ok(()),
            Some(Close::Finished | Close::Stopped(_) | Close::LateRequest) => self.hang_up(id),
            Some(cause) => unexpected(&cause),
        }
    }

    pub(in crate::cluster) fn redirect_kafka_client(&mut self, id: ConnectionId) {
        if let Some(socket) = self.kafka().sockets.get_mut(&id) {
            socket.connection.on_event(ClientEvent::Redirect);
        }
    }

    pub(in crate::cluster) fn flush_kafka_input(&mut self, id: ConnectionId, before: Instant) {
        if let Some(socket) = self.kafka().sockets.get_mut(&id) {
            socket.flush_before = Some(before);
            self.clock.schedule_in(0, SimEvent::KafkaServe(id));
        }
    }

    pub(in crate::cluster) fn is_of_kafka_client(request: RequestId) -> bool {
        request.connection.0 >= FIRST_ID
    }

    pub(in crate::cluster) fn on_kafka_reply(&mut self, id: RequestId, reply: Reply) {
        if let Some(socket) = self.kafka().sockets.get_mut(&id.connection) {
            socket.connection.on_event(ClientEvent::Reply { number: id.number, reply });
            self.clock.schedule_in(0, SimEvent::KafkaServe(id.connection));
        } else {
            self.kafka().transactions.on_native_reply(id, reply);
        }
    }
}
