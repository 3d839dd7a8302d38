//! The core thread's event loop: collects events, steps the node and performs its actions.
//!
//! The driver owns the queues into the core, the table of clients and a single timer. It makes no decisions.
//!
//! Invariants:
//! - Only this thread accesses the node, and it blocks only on its queues.
//! - Requests go through a bounded queue, so a slow core applies backpressure to clients.
//! - Every batch serves the disks, then the peers, and then the clients for a bounded time (see `intake`).

mod backlog;
mod clock_sync;
mod event_batch;
mod explanations;
mod inspect;
mod intake;
mod leadership;
mod log_disk;
mod objects;
mod reporter;
mod tasks;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use broker::arrival::PAUSE_THRESHOLD;
use broker::{Action, Actions, ConnectionId, Event, Node, Reply, Session, StopReason, Volume};
use connection::ClientEvent;
use storage::disk::{Completion, DiskJob};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{mpsc, oneshot, watch};
use types::{Incarnation, NodeId};

use self::clock_sync::ClockSync;
use self::event_batch::EventBatch;
use self::intake::Intake;
pub(crate) use self::log_disk::LogDisk;
pub(crate) use self::objects::Objects;
use self::reporter::Reporter;
use self::tasks::Tasks;
use crate::boot::clock_steps::ClockSteps;
use crate::budget::Cpus;
use crate::clock::Clock;
use crate::cluster::PeerRouter;
use crate::disk::RealDisk;
use crate::disk::health::{Cause, VolumeHealth};
use crate::identity::{Auth, GeneratedPassword};
use crate::inbox::Sender;
use crate::log_events::{self, EventLogger};
use crate::metrics::{CoreStats, Metrics};
use crate::peer::PeerEvent;
use crate::readiness::Readiness;
use crate::traces::Traces;

/// Capacity of the client queue, in batches of events.
const INPUTS_MAX: usize = 1024;
/// Capacity of the peer queue, in batches of up to 64 events. A full queue applies backpressure to peers.
const PEER_BATCHES_MAX: usize = 8;
/// Capacity of the completion queue. A disk thread blocks when it is full.
const COMPLETIONS_MAX: usize = 16 * 1024;

/// Input from client connections.
#[allow(clippy::large_enum_variant, reason = "boxing an event would cost an allocation per request")]
enum Input {
    Connect(ConnectionId, Sender<ClientEvent>),
    Event(Event),
    Events(Vec<Event>),
    Inspect(inspect::Inspection),
}

/// Input about other nodes.
#[derive(Debug)]
pub(crate) enum PeerInput {
    /// Events from peer connections, in order.
    Events(Vec<PeerEvent>),
    /// A status change from the failure detector.
    StatusChanged {
        node: NodeId,
        /// The incarnation that the status applies to.
        incarnation: Incarnation,
        status: membership::Status,
    },
}

/// The handle through which connection tasks send events to the core.
#[derive(Clone, Debug)]
pub struct CoreHandle {
    inputs: mpsc::Sender<Input>,
    next_connection_id: Arc<AtomicU64>,
    clock: Clock,
}

impl CoreHandle {
    /// A handle that does not keep the core running.
    pub(crate) fn weak(&self) -> WeakCoreHandle {
        WeakCoreHandle {
            inputs: self.inputs.downgrade(),
            next_connection_id: self.next_connection_id.clone(),
            clock: self.clock,
        }
    }

    /// Registers a connection and its reply channel. Returns `None` if the core has stopped.
    pub async fn connect(&self, replies: Sender<ClientEvent>) -> Option<ConnectionId> {
        let id = ConnectionId(self.next_connection_id.fetch_add(1, Ordering::Relaxed));
        self.inputs.send(Input::Connect(id, replies)).await.is_ok().then_some(id)
    }

    /// Sends an event, waiting for queue capacity. Returns `false` if the core has stopped.
    pub async fn send(&self, event: Event) -> bool {
        self.inputs.send(Input::Event(event)).await.is_ok()
    }

    /// Drains `events` and sends them as one ordered batch. Returns `false` if the core has stopped.
    pub(crate) async fn send_all(&self, events: &mut Vec<Event>) -> bool {
        let input = match events.len() {
            0 => return true,
            // In the common case, the caller keeps its allocation.
            1 => Input::Event(events.remove(0)),
            _ => Input::Events(std::mem::take(events)),
        };
        self.inputs.send(input).await.is_ok()
    }
}

/// A handle that does not keep the core running. Used by the HTTP endpoint.
#[derive(Clone, Debug)]
pub struct WeakCoreHandle {
    inputs: mpsc::WeakSender<Input>,
    next_connection_id: Arc<AtomicU64>,
    clock: Clock,
}

impl WeakCoreHandle {
    /// The core's clock. The times in a request must be on it.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// Returns `None` if the core has stopped.
    pub fn upgrade(&self) -> Option<CoreHandle> {
        Some(CoreHandle {
            inputs: self.inputs.upgrade()?,
            next_connection_id: self.next_connection_id.clone(),
            clock: self.clock,
        })
    }
}

/// The core's lifecycle state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Recovering,
    Serving,
    /// Leadership transfer is finished. The node still serves, but the process may exit.
    ReadyToExit,
    /// The metadata needs a newer build, so nothing is served.
    Suspended,
    Stopped(StopReason),
}

/// The queue into which disk threads send completions.
pub(crate) type Completions = mpsc::Sender<(Volume, Completion)>;

/// The core's input queues. They are created first, because the disks need the completion queue.
#[derive(Debug)]
pub(crate) struct Queues {
    inputs: (mpsc::Sender<Input>, mpsc::Receiver<Input>),
    completions: (Completions, mpsc::Receiver<(Volume, Completion)>),
    peers: (mpsc::Sender<PeerInput>, mpsc::Receiver<PeerInput>),
    next_connection_id: Arc<AtomicU64>,
    clock: Clock,
}

impl Queues {
    pub(crate) fn new() -> Self {
        Self {
            inputs: mpsc::channel(INPUTS_MAX),
            completions: mpsc::channel(COMPLETIONS_MAX),
            peers: mpsc::channel(PEER_BATCHES_MAX),
            next_connection_id: Arc::default(),
            clock: Clock::new(),
        }
    }

    /// The clock that the core will run on.
    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    /// Returns a weak handle, which is usable before the core starts.
    pub(crate) fn weak(&self) -> WeakCoreHandle {
        WeakCoreHandle {
            inputs: self.inputs.0.downgrade(),
            next_connection_id: self.next_connection_id.clone(),
            clock: self.clock,
        }
    }

    /// Returns the sender for peer input.
    pub(crate) fn peers(&self) -> mpsc::Sender<PeerInput> {
        self.peers.0.clone()
    }

    /// Opens a disk that delivers its completions to these queues.
    pub(crate) fn open_disk(
        &self,
        volume: Volume,
        root: &Path,
        options: &crate::disk::Options,
    ) -> std::io::Result<RealDisk> {
        let completions = self.completions.0.clone();
        RealDisk::open(root, options, move |completion| {
            // Sending fails only when the process is exiting.
            drop(completions.blocking_send((volume, completion)));
        })
    }
}

/// Both data directories.
#[derive(Debug)]
pub(crate) struct Disks {
    pub(crate) log: LogDisk,
    pub(crate) raft: RealDisk,
}

impl Disks {
    /// The health of the log directory and of the Raft directory.
    pub(crate) fn health(&self) -> [VolumeHealth; 2] {
        [self.log.health(), self.raft.health()]
    }
}

/// A running core. It exits when the last [`CoreHandle`] is dropped or the node stops.
#[derive(Debug)]
pub(crate) struct RunningCore {
    pub(crate) core: CoreHandle,
    pub(crate) clock: Clock,
    pub(crate) state: watch::Receiver<State>,
    /// Resolves once the core has exited and its disks are closed.
    pub(crate) closed: oneshot::Receiver<()>,
}

/// What the driver needs besides disks and client connections.
#[derive(Debug)]
pub(crate) struct DriverDeps {
    pub(crate) markers: crate::boot::marker::Markers,
    pub(crate) checkup: crate::checkup::Checkup,
    pub(crate) clock: Clock,
    pub(crate) auth: Arc<Auth>,
    pub(crate) budgets: Arc<crate::budget::Budgets>,
    /// The limit on a response to a client, in bytes.
    pub(crate) frame_bytes_max: usize,
    pub(crate) limiter: Arc<crate::tcp::conn_limits::ConnectionLimiter>,
    pub(crate) metrics: Arc<Metrics>,
    /// `None` while tracing is off.
    pub(crate) traces: Option<Traces>,
    pub(crate) peer_router: PeerRouter,
    pub(crate) objects: Objects,
    pub(crate) readiness: Readiness,
    /// The directory to poll for free space if the Raft log fails.
    pub(crate) raft_dir: Option<PathBuf>,
    /// The generated admin password, handed over once that user is created.
    pub(crate) generated_password: Option<GeneratedPassword>,
}

/// Starts the core: as a task if the current runtime is single-threaded, otherwise on a dedicated thread.
pub(crate) fn start(
    node: Node,
    disks: Disks,
    queues: Queues,
    clock_steps: ClockSteps,
    deps: DriverDeps,
) -> std::io::Result<RunningCore> {
    let (inputs_tx, inputs) = queues.inputs;
    // The disks hold their own senders, so this one can be dropped.
    let (_, completions) = queues.completions;
    // Keep a sender alive so that the queue stays open on a node without peers.
    let (peers_tx, peers) = queues.peers;
    let (state_tx, state) = watch::channel(State::Recovering);
    let clock = deps.clock;
    let driver = Driver {
        reporter: Reporter::new(deps.readiness.clone(), deps.raft_dir.as_deref()),
        reported_space: [None; 2],
        volumes: disks.health().map(|health| (health, None)),
        node,
        disks,
        deps,
        actions: Actions::new(),
        logger: EventLogger::new(),
        log_jobs: Vec::new(),
        tasks: Tasks::new(Cpus::available().compute_threads()),
        connections: HashMap::new(),
        queue_depths: (0, 0),
        wake_at: None,
        now: types::Instant(0),
        clock_sync: ClockSync::new(clock_steps),
        batch: EventBatch::new(std::time::Instant::now()),
        state: state_tx,
    };
    let (close, closed) = oneshot::channel();
    let run = async move {
        let disks = Box::pin(driver.run(Intake::new(completions, peers, inputs))).await;
        // Closing the disks blocks on I/O.
        drop(tokio::task::spawn_blocking(move || drop((disks, peers_tx, close))).await);
    };
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        tokio::spawn(run);
    } else {
        // This runtime only waits on queues and a timer, so it needs no I/O driver.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        std::thread::Builder::new().name("core".to_owned()).spawn(move || runtime.block_on(run))?;
    }
    Ok(RunningCore {
        core: CoreHandle { inputs: inputs_tx, next_connection_id: queues.next_connection_id, clock },
        clock,
        state,
        closed,
    })
}

/// A connected client.
struct Client {
    replies: Sender<ClientEvent>,
    /// Set after a successful login.
    session: Option<Session>,
}

struct Driver {
    node: Node,
    disks: Disks,
    deps: DriverDeps,
    actions: Actions,
    logger: EventLogger,
    reporter: Reporter,
    /// The monitor of each data directory, and the problem that the node last received from it.
    volumes: [(VolumeHealth, Option<String>); 2],
    reported_space: [Option<broker::VolumeSpace>; 2],
    /// Log-disk jobs buffered until the end of the current batch.
    log_jobs: Vec<DiskJob>,
    tasks: Tasks,
    connections: HashMap<ConnectionId, Client>,
    /// Lengths of the client and completion queues, sampled after the latest batch.
    queue_depths: (usize, usize),
    wake_at: Option<types::Instant>,
    /// The timestamp of the current batch.
    now: types::Instant,
    clock_sync: ClockSync,
    batch: EventBatch,
    state: watch::Sender<State>,
}

impl Driver {
    async fn run(mut self, mut intake: Intake) -> Disks {
        self.begin_batch();
        self.step_all([Event::Start]);
        self.end_batch();
        // Reuse one timer, because registering a new one takes a lock.
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        while !matches!(*self.state.borrow(), State::Stopped(_)) {
            let tick = self.clock_sync.next_tick();
            let wake = self.deps.clock.to_tokio(self.wake_at.map_or(tick, |at| at.min(tick)));
            if wake != timer.deadline() {
                timer.as_mut().reset(wake);
            }
            let mut timer_fired = false;
            let mut finished = None;
            // This only ends the wait. Whichever branch does, the batch serves every queue and due timer.
            tokio::select! {
                biased;
                Some(event) = self.deps.objects.next_completion() => finished = Some(event),
                Some(output) = self.tasks.next_output() => finished = Some(Event::Computed(output)),
                is_open = intake.wait() => if !is_open {
                    break;
                },
                () = std::future::ready(()), if self.deps.peer_router.has_unsent() => {}
                () = &mut timer => timer_fired = true,
            }
            self.begin_batch();
            let taken = intake.take();
            let completed = &mut intake.disk.taken;
            let peer_inputs = &mut intake.peers.taken;
            if timer_fired || tick <= self.now || self.wake_at.is_some_and(|at| at <= self.now) {
                self.report_volumes();
                self.step_all([Event::Timer]);
            }
            if let Some(event) = finished {
                self.step_all([event]);
            }
            for output in self.tasks.ready_outputs() {
                self.step_all([Event::Computed(output)]);
            }
            if !completed.is_empty() {
                self.step_all(
                    completed.drain(..).map(|(volume, completion)| Event::Disk(volume, completion)),
                );
            }
            let unsent = self.deps.peer_router.take_unsent();
            if !peer_inputs.is_empty() || !unsent.is_empty() {
                let mut events = Vec::new();
                for input in peer_inputs.drain(..) {
                    self.deps.peer_router.translate(input, &mut events);
                }
                if self.clock_sync.intercept(&mut events, &mut self.deps.peer_router) {
                    self.clock_sync.update_node(&mut self.node, &mut self.actions);
                }
                events.extend(unsent);
                events.retain(|event| !self.reporter.intercept(event));
                self.step_all(events);
            }
            self.serve_clients(&mut intake, taken.client_time(self.batch.busy_time())).await;
            self.queue_depths = intake.depths();
            self.end_batch();
            self.deps.metrics.core_batches.inc();
            self.deps.metrics.core_busy.inc_by(self.batch.busy_time().as_secs_f64());
            if !intake.backlog.is_empty() {
                // Connection tasks may share this thread.
                tokio::task::yield_now().await;
            }
        }
        self.logger.flush(&self.node);
        if let Some(traces) = self.deps.traces.take() {
            drop(tokio::task::spawn_blocking(|| traces.shut_down()).await);
        }
        self.disks
    }

    /// Handles client input in every batch, whatever triggered it, so that appends join the batch's flush.
    /// Stops once `time` has passed.
    async fn serve_clients(&mut self, intake: &mut Intake, time: Duration) {
        let deadline = std::time::Instant::now() + time;
        loop {
            intake.take_clients();
            // The process may have been paused within this batch. The node must know before it gets what came since.
            let now = self.deps.clock.now();
            if now.since(self.now) > PAUSE_THRESHOLD {
                self.now = now;
            }
            while let Some(input) = intake.backlog.pop() {
                // Reading the clock would be a noticeable part of a small produce.
                let is_small = matches!(&input, Input::Event(Event::Request { request: broker::Request::Produce(it), .. })
                    if it.count == 1 && it.compression.is_none());
                self.handle_input(input);
                if (!is_small || intake.backlog.len().is_multiple_of(16))
                    && std::time::Instant::now() >= deadline
                {
                    return intake.backlog.take_turns();
                }
            }
            if !self.batch.should_poll_again(std::time::Instant::now()) {
                return;
            }
            self.batch.yield_to_connections().await;
        }
    }

    /// Passes changes in free space and in the results of the test writes to the node.
    fn report_volumes(&mut self) {
        let times = self.volumes.each_ref().map(|(health, _)| health.fsync_time());
        self.node.step(self.now, Event::FsyncsTimed(times), &mut self.actions);
        for (volume, (health, reported)) in [Volume::Log, Volume::Raft].into_iter().zip(&mut self.volumes) {
            if let Some(space) = health.space()
                && self.reported_space[volume as usize].replace(space) != Some(space)
            {
                self.node.step(self.now, Event::VolumeMeasured(volume, space), &mut self.actions);
            }
            let problem = health.problem();
            if problem != *reported {
                reported.clone_from(&problem);
                self.node.step(self.now, Event::VolumeTested(volume, problem), &mut self.actions);
            }
        }
    }

    fn stats(&self) -> CoreStats {
        let (requests_waiting, completions_waiting) = self.queue_depths;
        CoreStats {
            gauges: self.node.gauges(),
            tier: self.node.tier_gauges(),
            lags: self.node.group_lags(),
            groups: self.node.group_names(self.deps.metrics.maintenance.groups_max()).into(),
            peers_relayed: self.deps.peer_router.relayed_count(),
            requests_waiting,
            completions_waiting,
            tasks_waiting: self.tasks.waiting(),
            log: self.disks.log.counters(),
            raft: self.disks.raft.counters(),
            unusable: [Volume::Log, Volume::Raft].map(|volume| {
                let (health, _) = &self.volumes[volume as usize];
                health.cause().or(self.node.is_volume_hung(volume).then_some(Cause::Hung))
            }),
        }
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Connect(id, replies) => {
                self.connections.insert(id, Client { replies, session: None });
            }
            Input::Event(event) => {
                if let Event::Disconnected(id) = event {
                    self.connections.remove(&id);
                }
                self.step_all([event]);
            }
            Input::Events(_) => unreachable!("the backlog holds single events"),
            Input::Inspect(read) => read(self),
        }
    }

    fn step_all(&mut self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            self.batch.record(&event);
            if let Some(traces) = &mut self.deps.traces {
                traces.on_event(&event);
            }
            self.node.step(self.now, event, &mut self.actions);
        }
        self.perform_all();
    }

    /// Starts a batch and samples the clocks. All events of a batch share one timestamp.
    fn begin_batch(&mut self) {
        self.batch = EventBatch::new(std::time::Instant::now());
        self.now = self.deps.clock.now();
        self.clock_sync.set_local_clocks(self.now, self.deps.clock.wall());
        self.clock_sync.update_node(&mut self.node, &mut self.actions);
        self.clock_sync.tick(&mut self.deps.peer_router, &self.deps.metrics.maintenance);
    }

    /// Ends the batch: flushes the node, then submits the buffered peer messages and disk jobs together.
    fn end_batch(&mut self) {
        self.node.flush(&mut self.actions);
        self.perform_all();
        if let Some(traces) = &mut self.deps.traces {
            traces.on_batch_end();
        }
        self.reporter.tick(&self.node, &mut self.deps.peer_router);
        self.deps.peer_router.flush();
        // The jobs may be in a format that the markers do not announce.
        if !matches!(*self.state.borrow(), State::Stopped(StopReason::FormatNotRaised { .. })) {
            self.disks.log.submit_all(self.log_jobs.drain(..));
        }
        self.logger.flush_if_due(&self.node);
    }

    fn perform_all(&mut self) {
        if let Some(traces) = &mut self.deps.traces {
            traces.on_stepped(&mut self.node);
        }
        let mut actions = std::mem::take(&mut self.actions);
        actions.drain(..).for_each(|action| self.perform(action));
        self.actions = actions;
    }

    fn perform(&mut self, mut action: Action) {
        self.complete_explanation(&mut action);
        if let Some(traces) = &mut self.deps.traces {
            traces.on_action(&action, &mut self.deps.peer_router);
        }
        match action {
            Action::Disk(Volume::Log, job) => self.log_jobs.push(job),
            Action::Disk(Volume::Raft, job) => self.disks.raft.submit(job),
            Action::Compute { task, priority } => self.tasks.submit(task, priority),
            Action::Object { id, location, request } => {
                self.deps.objects.submit(id, location, request, self.node.tier_location());
            }
            Action::Reply { id, reply } => {
                self.track_session(id.connection, &reply);
                self.deliver(id.connection, ClientEvent::Reply { number: id.number, reply });
            }
            Action::Push { stream, fetched } => {
                self.deliver(stream.connection, ClientEvent::Push { stream: stream.number, fetched });
            }
            Action::StreamEnded { stream, reason } => {
                self.deliver(stream.connection, ClientEvent::StreamEnded { stream: stream.number, reason });
            }
            Action::Redirect { connection } => self.deliver(connection, ClientEvent::Redirect),
            Action::FlushInput { connection, before } => {
                self.deliver(connection, ClientEvent::FlushInput { before });
            }
            Action::SessionRenewed { connection, session } => {
                if let Some(client) = self.connections.get_mut(&connection) {
                    // The renewed session lacks the certificate.
                    client.session.get_or_insert_with(|| session.clone()).revision = session.revision;
                }
                self.deliver(connection, ClientEvent::SessionRenewed(session));
            }
            Action::SessionsRevoked { user, revision } => self.revoke(&user, revision),
            Action::SetQuotas(quotas) => self.deps.budgets.quotas.set(quotas),
            Action::LimitConnections(max) => self.deps.limiter.override_per_address(max),
            Action::UserSeeded { user } => {
                tracing::info!(user = &*user, "default user created");
                self.announce_generated_password();
            }
            Action::WakeAt(at) => self.wake_at = Some(at),
            Action::Ready => {
                self.clock_sync.on_serving(&self.node);
                self.announce_generated_password();
                self.set_state(State::Serving);
            }
            Action::Suspended => self.set_state(State::Suspended),
            Action::RaiseFormat(format) => self.raise_format(format),
            Action::Send { to, message } => self.deps.peer_router.send(to, message),
            Action::SendRequest { to, rpc, message, timeout, send_by } => {
                let send_by = send_by.map(|instant| self.deps.clock.to_tokio(instant));
                self.deps.peer_router.request(to, rpc, message, timeout, send_by)
            }
            Action::SendResponse { to, call, message } => self.deps.peer_router.reply(to, call, message),
            Action::WatchPeer(node) => self.deps.peer_router.watch(node),
            Action::SetPeers(nodes) => {
                for (node, _) in &nodes {
                    self.deps.peer_router.remember_name(*node, self.node.lookup_node_name(*node));
                }
                self.deps.peer_router.set_nodes(nodes);
                self.clock_sync.on_peers_changed(&self.node);
            }
            Action::HandoffComplete => self.set_state(State::ReadyToExit),
            Action::Stop(stop) => self.set_state(State::Stopped(stop)),
            Action::Log(event) => {
                log_events::count(&event, &self.deps.metrics);
                let has_stopped = matches!(event, broker::LogEvent::MetadataStopped { .. });
                self.logger.log(event, &self.node);
                if let Some(dir) = self.deps.raft_dir.take_if(|_| has_stopped) {
                    crate::boot::restart_on_free_space::spawn_watcher(dir);
                }
            }
        }
    }

    /// Blocks the core for a few fsyncs, once per format: nothing may be written in it before the markers
    /// are.
    fn raise_format(&mut self, format: u16) {
        use crate::boot::FatalError::{General, UnsafeData};
        if let Err(General(detail) | UnsafeData(detail)) = self.deps.markers.raise(format) {
            self.set_state(State::Stopped(broker::StopReason::FormatNotRaised { detail }));
        }
    }

    fn set_state(&mut self, state: State) {
        if matches!(*self.state.borrow(), State::Stopped(_)) {
            return;
        }
        // Flush first: the process may exit as soon as it sees the new state.
        self.logger.flush(&self.node);
        drop(self.state.send(state));
    }

    fn deliver(&mut self, connection: ConnectionId, event: ClientEvent) {
        let Some(client) = self.connections.get(&connection) else { return };
        // The inbox has space for every in-flight request, so a failed send means the connection is gone.
        if !client.replies.try_send(event) {
            self.connections.remove(&connection);
        }
    }

    fn track_session(&mut self, connection: ConnectionId, reply: &Reply) {
        if let Reply::Authenticated(session) = reply
            && let Some(client) = self.connections.get_mut(&connection)
        {
            client.session = Some(session.clone());
        }
    }

    /// Revokes the user's sessions older than `revision`, and the certificates that its deletion stops. This is rare
    /// enough to scan every connection.
    fn revoke(&mut self, user: &str, revision: u64) {
        self.deps.auth.sessions.revoke(user, revision);
        let is_revoked = |session: &Session| {
            let is_older = &*session.user == user && session.revision < revision;
            let has_name = session.certificate.is_some() && session.names().any(|name| name == user);
            is_older || has_name && self.node.is_revoked(session)
        };
        let connections =
            self.connections.iter().filter(|(_, client)| client.session.as_ref().is_some_and(is_revoked));
        let connections: Vec<ConnectionId> = connections.map(|(id, _)| *id).collect();
        tracing::info!(user, connections = connections.len(), "sessions revoked");
        for connection in connections {
            self.deliver(connection, ClientEvent::SessionRevoked);
        }
    }

    /// Does nothing until the administrator exists. An earlier process may have created it.
    fn announce_generated_password(&mut self) {
        if let Some(hash) = self.node.lookup_password_hash(GeneratedPassword::USER)
            && let Some(generated) = self.deps.generated_password.take()
        {
            generated.announce(hash);
        }
    }
}
