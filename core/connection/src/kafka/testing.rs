//! Drives Kafka connections against a real node, in memory and in virtual time.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::time::Duration;

use broker::api::kafka::{Exchange, Listener, admin};
use broker::{
    Action, Config, ConnectionId, Dispatch, Event, Node, Permissions, Reply, RequestId, SeedUser, Session,
    Volume,
};
use bytes::{Buf, Bytes};
use kafka::client;
use storage::store::MemoryStore;
use types::collections::SortedMap;
use types::{Instant, NodeId, WallTime, limits};

use super::{Connection, Login, Mechanisms, Settings, Step, Verdict};
use crate::memory_disk::Disk;
use crate::{ClientEvent, Unlimited};

/// The connection of logins and native requests.
const DIRECT: ConnectionId = ConnectionId(0);

pub(super) const SETTINGS: Settings = Settings {
    node: crate::Settings {
        frame_bytes_max: limits::FRAME_BYTES_DEFAULT,
        batch_bytes_max: 10 << 20,
        cluster_id: types::ControlPlaneId(1),
        is_development: false,
    },
    listener: Listener::Main,
    mechanisms: Mechanisms::ALL,
    login_timeout: Duration::from_secs(10),
    idle_timeout: Duration::MAX,
};

/// One node with the users `admin`, `producer`, `consumer` and `nobody`.
pub(super) struct Broker {
    pub(super) node: Node,
    pub(super) now: Instant,
    /// For the connections that are opened from now on.
    pub(super) settings: Settings,
    /// Replaces the node's replies to Kafka connections, as in an outage.
    pub(super) failure: Option<wire::Reason>,
    /// Changes those replies, as if the node had peers.
    pub(super) edit: fn(Reply) -> Reply,
    /// A connection whose task does not run. Its replies wait for it.
    pub(super) paused: Option<ConnectionId>,
    raft: Disk,
    events: VecDeque<Event>,
    wake_at: Option<Instant>,
    connections: SortedMap<ConnectionId, (Connection<Unlimited>, Session)>,
    /// Frames by correlation id.
    responses: SortedMap<i32, Bytes>,
    direct_reply: Option<Reply>,
    last_id: i32,
}

/// Stands for the response to a request of type `R`.
pub(super) struct Ticket<R> {
    connection: ConnectionId,
    correlation_id: i32,
    version: i16,
    request: PhantomData<R>,
}

impl Broker {
    pub(super) fn start() -> Self {
        Self::with(|_| {})
    }

    pub(super) fn with(configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::new(NodeId(1), 7);
        config.raft_log.file_bytes = 1024 * 1024;
        config.kafka.address = Some("localhost:9092".into());
        for name in ["admin", "producer", "consumer", "nobody"] {
            let [admin, produce, consume] = ["admin", "producer", "consumer"].map(|it| it == name);
            let permissions = Permissions { admin, produce, consume };
            config.seed_users.push(SeedUser { name: name.into(), hash: "$hash".into(), permissions });
        }
        configure(&mut config);
        let mut broker = Self {
            node: Node::with_store(config, Box::<MemoryStore>::default()),
            now: Instant(1_000_000),
            settings: SETTINGS,
            failure: None,
            edit: |reply| reply,
            paused: None,
            raft: Disk::default(),
            events: [Event::Start].into(),
            wake_at: None,
            connections: SortedMap::new(),
            responses: SortedMap::new(),
            direct_reply: None,
            last_id: 0,
        };
        broker.advance(Duration::from_secs(2));
        broker
    }

    pub(super) fn connect(&mut self, user: &str) -> ConnectionId {
        let session = self.session(user);
        let id = ConnectionId(self.next_id() as u64);
        let settings = Settings { login_timeout: Duration::MAX, ..self.settings };
        let connection = Connection::new(settings, "192.0.2.1".into(), Unlimited, self.now);
        self.connections.insert(id, (connection, session));
        id
    }

    pub(super) fn disconnect(&mut self, connection: ConnectionId) {
        self.connections.remove(&connection);
        self.events.push_back(Event::Disconnected(connection));
        self.settle();
    }

    pub(super) fn is_closed(&self, connection: ConnectionId) -> bool {
        !self.connections.contains_key(&connection)
    }

    pub(super) fn call<R: client::Request>(
        &mut self,
        connection: ConnectionId,
        version: i16,
        request: R,
    ) -> R::Response {
        let ticket = self.send(connection, version, request);
        self.receive(&ticket)
    }

    /// Runs the request as far as it gets without time passing.
    pub(super) fn send<R: client::Request>(
        &mut self,
        connection: ConnectionId,
        version: i16,
        request: R,
    ) -> Ticket<R> {
        let ticket = self.write(connection, version, request);
        self.settle();
        ticket
    }

    /// Only puts the request in the read buffer, so that the next one arrives together with it.
    pub(super) fn write<R: client::Request>(
        &mut self,
        connection: ConnectionId,
        version: i16,
        request: R,
    ) -> Ticket<R> {
        let correlation_id = self.next_id();
        let (machine, _) = self.connections.get_mut(&connection).expect("the connection is open");
        machine.incoming().0.extend_from_slice(&client::request(version, correlation_id, &request));
        machine.on_read(self.now);
        Ticket { connection, correlation_id, version, request: PhantomData }
    }

    pub(super) fn try_receive<R: client::Request>(&mut self, ticket: &Ticket<R>) -> Option<R::Response> {
        let frame = self.responses.remove(&ticket.correlation_id)?;
        Some(client::response::<R>(ticket.version, frame).expect("the response is well-formed").1)
    }

    /// Lets time pass until the response arrives.
    pub(super) fn receive<R: client::Request>(&mut self, ticket: &Ticket<R>) -> R::Response {
        self.wait_for(|broker| {
            let response = broker.try_receive(ticket);
            assert!(response.is_some() || !broker.is_closed(ticket.connection), "the connection has closed");
            response
        })
    }

    /// Runs a request of the native protocol as `admin`.
    pub(super) fn native(&mut self, request: wire::Request) -> Reply {
        let Ok(Dispatch::Core(request)) = Dispatch::from_wire(request) else { panic!("it needs a driver") };
        let session = self.session("admin");
        self.ask(|id| Event::Request { id, session, request })
    }

    /// One request. Each record's key is its timestamp modulo 8.
    pub(super) fn produce_native(&mut self, topic: &'static str, timestamps: impl IntoIterator<Item = u64>) {
        let mut records = bytes::BytesMut::new();
        let mut count = 0;
        for timestamp in timestamps {
            let key = Some((timestamp % 8).to_string().into());
            types::record::Record { key, value: vec![7; 100].into(), timestamp, headers: Vec::new() }
                .encode(&mut records);
            count += 1;
        }
        let request = broker::Request::Produce(broker::Produce {
            topic: Some(topic.into()),
            crc: wire::request::checksum(&records),
            records: records.freeze(),
            compression: types::Compression::None,
            count,
            sequence: None,
            routing: wire::request::Routing::Current,
            partitioned: None,
            wants_ids: false,
            arrival: None,
        });
        let session = self.session("admin");
        assert!(matches!(self.ask(|id| Event::Request { id, session, request }), Reply::Ok(_)));
    }

    pub(super) fn session(&mut self, user: &str) -> Session {
        let login = broker::Login::Proven { username: user.to_owned().into() };
        match self.ask(|id| Event::Login { id, login }) {
            Reply::Authenticated(session) => session,
            refusal => panic!("{user}: {refusal:?}"),
        }
    }

    pub(super) fn ask(&mut self, event: impl FnOnce(RequestId) -> Event) -> Reply {
        let id = RequestId { connection: DIRECT, number: self.next_id() as u64 };
        self.events.push_back(event(id));
        self.wait_for(|broker| broker.direct_reply.take())
    }

    pub(super) fn advance(&mut self, time: Duration) {
        let until = self.now.plus(time);
        self.settle();
        while self.now < until {
            self.tick(until);
        }
    }

    fn wait_for<T>(&mut self, mut poll: impl FnMut(&mut Self) -> Option<T>) -> T {
        let until = self.now.plus(Duration::from_secs(600));
        self.settle();
        loop {
            if let Some(found) = poll(self) {
                return found;
            }
            assert!(self.now < until, "no answer within ten minutes");
            self.tick(until);
        }
    }

    fn next_id(&mut self) -> i32 {
        self.last_id += 1;
        self.last_id
    }

    /// Makes the smallest progress, so that a test can act in the middle of a request.
    pub(super) fn advance_one_step(&mut self) {
        if !self.step() {
            self.move_clock(self.now.plus(Duration::from_millis(100)));
        }
    }

    fn tick(&mut self, until: Instant) {
        self.move_clock(until);
        self.settle();
    }

    /// Moves to the next deadline, but not beyond `until`.
    fn move_clock(&mut self, until: Instant) {
        let running = self.connections.iter().filter(|(id, _)| Some(**id) != self.paused);
        let deadlines = running.filter_map(|(_, (connection, _))| connection.deadline());
        self.now = deadlines.chain(self.wake_at).fold(until, Instant::min).max(self.now);
        self.events.extend(self.wake_at.take_if(|at| *at <= self.now).map(|_| Event::Timer));
    }

    fn settle(&mut self) {
        while self.step() {}
    }

    /// Runs the connections and then the node once. Returns `false` if the node had nothing to do.
    fn step(&mut self) -> bool {
        self.step_connections();
        self.events.extend(self.raft.run_one().map(|done| Event::Disk(Volume::Raft, done)));
        if self.events.is_empty() {
            return false;
        }
        let mut actions = Vec::new();
        self.events.push_front(Event::WallClock(WallTime(1_700_000_000_000 + self.now.0 / 1000)));
        self.events.drain(..).for_each(|event| self.node.step(self.now, event, &mut actions));
        self.node.flush(&mut actions);
        actions.into_iter().for_each(|action| self.perform(action));
        true
    }

    fn step_connections(&mut self) {
        self.connections.retain(|&id, (connection, session)| {
            if Some(id) == self.paused {
                return true;
            }
            loop {
                match connection.step(self.now) {
                    Step::Blocked => break,
                    Step::Progress => {}
                    Step::Run(job) => connection.on_job_done(job.run()),
                    Step::Verify(_) => {
                        let login = Login { session: session.clone(), connection: id, expires_at: None };
                        connection.on_verdict(Verdict::Accepted(login, Bytes::new()), self.now);
                    }
                }
            }
            self.responses.extend(take_frames(connection).into_iter().map(|it| ((&it[4..]).get_i32(), it)));
            self.events.extend(connection.events().drain(..));
            self.events.extend(connection.exit().map(|_| Event::Disconnected(id)));
            connection.exit().is_none()
        });
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Reply { id, reply } if id.connection == DIRECT => self.direct_reply = Some(reply),
            Action::Reply { id, reply } => {
                if let Some((connection, _)) = self.connections.get_mut(&id.connection) {
                    let reply = self.failure.map_or((self.edit)(reply), Reply::Failed);
                    connection.on_event(ClientEvent::Reply { number: id.number, reply });
                }
            }
            Action::SessionsRevoked { user, revision } => {
                let revoked =
                    self.connections.values_mut().filter(|it| it.1.user == user && it.1.revision < revision);
                revoked.for_each(|(connection, _)| connection.on_event(ClientEvent::SessionRevoked));
            }
            Action::Redirect { connection } => {
                if let Some((connection, _)) = self.connections.get_mut(&connection) {
                    connection.on_event(ClientEvent::Redirect);
                }
            }
            Action::FlushInput { connection, before } => {
                if let Some((connection, _)) = self.connections.get_mut(&connection) {
                    connection.on_event(ClientEvent::FlushInput { before });
                }
            }
            Action::Disk(_, job) => self.raft.jobs.push_back(job),
            Action::Compute { task, .. } => self.events.push_back(Event::Computed(task.run())),
            Action::WakeAt(at) => self.wake_at = Some(at),
            Action::Stop(reason) => panic!("{reason}"),
            _ => {}
        }
    }
}

/// A [`Broker::edit`] by which another broker leads partition 0 of `t`.
pub(super) fn led_elsewhere(reply: Reply) -> Reply {
    let Some(admin::Reply::LedElsewhere(_)) = admin::Request::reply(reply.clone()) else { return reply };
    let topic = types::TopicName::new(b"t").expect("the name is valid");
    admin::Reply::LedElsewhere([(topic, [0].into())].into()).into()
}

/// Writes the connection's output, and returns its frames with their lengths.
pub(super) fn take_frames<H: super::Host>(connection: &mut Connection<H>) -> Vec<Bytes> {
    let out = connection.outgoing().0;
    let mut bytes = out.copy_to_bytes(out.remaining());
    connection.on_written(bytes.len());
    let next = || {
        let length = u32::from_be_bytes(*bytes.first_chunk()?);
        Some(bytes.split_to(4 + length as usize))
    };
    std::iter::from_fn(next).collect()
}
