//! Runs the server, from loading the configuration to the exit status.
//!
//! This module orders startup and shutdown. Ports are bound first, because a port conflict is the most common
//! mistake and nothing has been modified at that point. The client port starts listening last, once the node
//! can serve requests.

use std::io::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use broker::{BootstrapMode, Event, Node, StopReason};
use tokio::net::TcpSocket;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};

use crate::audit;
use crate::boot::{self, ClusterIdentity, DataDirs, FatalError};
use crate::budget::Budgets;
use crate::checkup::Checkup;
use crate::clock::Clock;
use crate::cluster::{self, Cluster, FatalReceiver, Identity, PeerRouter, Sockets};
use crate::config::{self, Config};
use crate::driver::{self, DriverDeps, Queues, RunningCore, State};
use crate::fd_limit;
use crate::http_ports::{Handles, HttpPorts};
use crate::identity::{Auth, SeedUsers, reinstate};
use crate::metrics::{Metrics, history};
use crate::panics;
use crate::readiness::{Phase, Readiness};
use crate::stderr;
use crate::tcp::conn_limits::ConnectionLimiter;
use crate::tcp::wrong_port::NodePorts;
use crate::tcp::{self, Shared};
use crate::telemetry;
use crate::tls::{self, Tls};
use crate::traces::{self, Traces};

const DEVELOPMENT_HINT: &str = "\nTo try Malachi on this machine without any settings, run `malachi server --dev`. \
                                For the container image, see docs/operators/containers.md.";
const RECOVER_HINT: &str = "run `malachi data recover --dry-run` to see what can be rebuilt";

/// Options for [`run`].
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Path of the configuration file. Environment variables override its values. Defaults to
    /// `MALACHI_CONFIG_FILE`, then to `malachi.toml` in the working directory.
    pub config_file: Option<PathBuf>,
    /// Whether to run in development mode, as with `MALACHI_CONFIG_ENV=dev`.
    pub development: bool,
    /// The release that the node runs as. Only the upgrade drill changes the default.
    pub build: broker::Build,
}

/// Runs the server until it receives SIGTERM or SIGINT, and returns the exit status.
///
/// The status is 0 after a clean shutdown, 78 if the data directories are unsafe to run on, and 1 for any
/// other error. Errors are printed to stderr, one line each.
pub fn run(options: Options, http: &dyn HttpPorts) -> ExitCode {
    if let Err(error) = stderr::start() {
        // The process is exiting, so a failed write cannot be reported.
        drop(writeln!(std::io::stderr(), "cannot start the logging thread: {error}"));
        return ExitCode::FAILURE;
    }
    panics::install_hook();
    let status = match start(&options, http) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            stderr::write_important(&format!("{error}\n"));
            ExitCode::from(error.exit_code())
        }
    };
    crate::log_limit::flush();
    audit::flush();
    stderr::flush();
    status
}

fn start(options: &Options, http: &dyn HttpPorts) -> Result<(), FatalError> {
    tls::survive_sighup().map_err(signal_error)?;
    let config::LoadedConfig { config, warnings } =
        config::load(options.config_file.as_deref(), options.development)
            .map_err(|problems| config_error(options, &problems))?;
    config.memory.choose_page_size();
    let runtime = match config.connection_threads {
        0 => Builder::new_current_thread().enable_all().build(),
        threads => Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
    };
    let runtime =
        runtime.map_err(|error| FatalError::General(format!("cannot start the runtime: {error}")))?;
    // By default, SIGXFSZ kills the process when its log file reaches `ulimit -f`. Now the write just fails.
    let _file_too_large = runtime
        .block_on(async { signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw())) })
        .map_err(signal_error)?;
    telemetry::init(config.log_format);
    crate::log_limit::start(config.repeated_log_lines)
        .map_err(|error| FatalError::General(format!("cannot start the logging thread: {error}")))?;
    audit::start(config.audit.clone())
        .map_err(|error| FatalError::General(format!("cannot start the audit thread: {error}")))?;
    for warning in warnings {
        tracing::warn!(detail = warning, "configuration");
    }
    let result = runtime.block_on(serve(Arc::new(config), options, http));
    // The grace period is over: do not wait for the remaining tasks.
    runtime.shutdown_background();
    result
}

/// Audits configuration problems and combines them into one error, one line each.
fn config_error(options: &Options, problems: &[config::ConfigError]) -> FatalError {
    let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    if audit::start(config::audit_settings(options.config_file.as_deref(), options.development)).is_ok() {
        for line in &lines {
            audit::Event::new(audit::Kind::ConfigValidationFailed, "startup").with("check", &**line).emit();
        }
    }
    let is_hint_useful = !options.development && config::lacks_production_settings(problems);
    FatalError::General(lines.join("\n") + if is_hint_useful { DEVELOPMENT_HINT } else { "" })
}

async fn serve(config: Arc<Config>, options: &Options, http: &dyn HttpPorts) -> Result<(), FatalError> {
    let stop = ShutdownSignal::install()?;
    let client = bind(config.bind.client, config.ports.tcp, "MALACHI_TCP_PORT")?;
    let dashboard = bind(config.bind.dashboard, config.ports.dashboard, "MALACHI_DASHBOARD_PORT")?;
    let sockets = Sockets::bind(&config)?;
    let kafka = tcp::kafka::Ports::bind(&config.kafka, config.bind.client).map_err(FatalError::General)?;
    let node_ports = NodePorts::new(&config, kafka.main_port());
    let auth =
        Auth::open(&config.identity, config.connections.publish, config.memory.password_hashing_bytes())
            .map_err(|error| FatalError::General(format!("cannot start the hashing threads: {error}")))?;
    let auth = Arc::new(auth);
    let tls = open_tls(config.tls.clone())?;
    let http_tls = open_tls(config.http.tls.clone())?;
    let metrics = Arc::new(Metrics::new(config.metrics));
    metrics.set_tls_enabled(tls.is_some());
    let peer_tls = config.peer_tls.iter().map(|peer| &peer.0);
    let certificates: Vec<_> = tls.iter().chain(&http_tls).chain(peer_tls).cloned().collect();
    for listener in &certificates {
        tls::watch(listener.clone(), metrics.certificates.clone()).map_err(signal_error)?;
    }
    let budgets = Budgets::new(&config, metrics.budget.clone());
    let queues = Queues::new();
    let data_dirs = boot::open(&config, options.build, &queues)?;
    if data_dirs.disks.log.is_open() {
        crate::offline::rebuild_lost_metas(&config.storage.log_dir, &config.storage.raft_dir);
    }
    let ready = Readiness::new(&data_dirs.disks.health());
    let (stop_clients, draining) = watch::channel(false);
    let shared = Handles {
        ready: ready.clone(),
        auth: auth.clone(),
        metrics: metrics.clone(),
        core: queues.weak(),
        cluster_id: Arc::default(),
        config: config.clone(),
        tls: http_tls,
        ports: node_ports,
        budgets: budgets.clone(),
        draining,
    };
    let cluster_id = shared.cluster_id.clone();
    let (dashboard_stop, dashboard_stopped) = watch::channel(false);
    let dashboard = listen(dashboard, config.ports.dashboard, "MALACHI_DASHBOARD_PORT")?;
    let dashboard = http
        .start(dashboard, shared, dashboard_stopped)
        .await
        .map_err(|error| FatalError::General(format!("cannot start the HTTP thread: {error}")))?;
    let key_refresher = tokio::spawn(auth.external.clone().run());
    let sweeper = tokio::spawn(sweep(auth.clone(), config.identity.sweep_interval));
    let sampler = tokio::spawn(history::record(metrics.clone(), queues.weak()));
    let client_sampler = tokio::spawn(metrics.clients.clone().measure(queues.weak(), config.clone()));
    let limits = config.connections;
    let clients = ClientPort {
        limiter: ConnectionLimiter::new(limits.per_address_max, limits.total_max, fd_limit::SHARES.clients),
        socket: client,
        node_ports,
        kafka,
        budgets,
        cluster_id,
        auth,
        metrics,
        tls,
        certificates,
        stop_clients,
    };
    let result = serve_node(&config, queues, data_dirs, sockets, clients, &ready, stop).await;
    sweeper.abort();
    key_refresher.abort();
    sampler.abort();
    client_sampler.abort();
    ready.set_phase(Phase::ShuttingDown);
    dashboard_stop.send_replace(true);
    drop(tokio::time::timeout(config.shutdown_grace, dashboard).await);
    result
}

/// Identifies the cluster, starts the core, serves clients and shuts down.
async fn serve_node(
    config: &Config,
    queues: Queues,
    data_dirs: DataDirs,
    sockets: Option<Sockets>,
    clients: ClientPort,
    ready: &Readiness,
    mut stop: ShutdownSignal,
) -> Result<(), FatalError> {
    let (fatal_tx, mut fatal_rx) = cluster::fatal_channel();
    let known = cluster::local_identity(config, &data_dirs)?;
    let mut cluster = match sockets {
        Some(sockets) => {
            Some(Cluster::start(config, &data_dirs, known, sockets, clients.node_ports, fatal_tx.clone())?)
        }
        None => None,
    };
    let cluster_identity = match (known, &mut cluster) {
        (Some(known), _) => known,
        (None, Some(cluster)) => tokio::select! {
            discovered = cluster.discover(config, &data_dirs) => discovered?,
            () = stop.recv() => return Ok(()),
        },
        (None, None) => unreachable!("a node that runs discovery has peer networking enabled"),
    };
    if data_dirs.disks.log.is_open() {
        boot::cluster_name::record(config)?;
    }
    let state_dir = data_dirs.state_dir.clone();
    clients.cluster_id.get_or_init(|| cluster_identity.control_plane);
    let identity = Identity {
        node: data_dirs.node,
        incarnations: data_dirs.incarnations,
        control_plane: cluster_identity.control_plane,
    };
    let peer_router = cluster.as_ref().map_or_else(|| PeerRouter::standalone(fatal_tx), Cluster::router);
    let peers = queues.peers();
    let clock = queues.clock();
    let running = start_core(
        config,
        &clients,
        ready,
        CoreParts { queues, data_dirs, cluster_identity, peer_router, clock },
    )?;
    let recovery = tokio::spawn(crate::recovery::serve(config.storage.raft_dir.clone(), running.core.weak()));
    let joined = cluster.map(|cluster| cluster.run(config, identity, state_dir, clock, peers));
    let served =
        serve_clients(config, clients, running, cluster_identity, ready, &mut stop, &mut fatal_rx).await;
    recovery.abort();
    if let Some(joined) = joined {
        joined.leave().await;
        tokio::time::sleep(ABSENCE_MIN.min(config.shutdown_grace)).await;
    }
    if let Some(closed) = served.closed {
        join_core(closed).await;
    }
    served.result
}

/// How long a stopping node stays away, so that its peers fail its segments over. They take a quicker return
/// for a broken connection, and writes would then wait for this node's whole recovery.
const ABSENCE_MIN: Duration = Duration::from_millis(300);

/// Periodically evicts idle rate-limit buckets and expired sessions.
async fn sweep(auth: Arc<Auth>, interval: Duration) {
    let mut timer = tokio::time::interval(interval);
    loop {
        timer.tick().await;
        auth.sweep();
    }
}

/// The client socket and the state needed to serve it.
struct ClientPort {
    limiter: Arc<ConnectionLimiter>,
    budgets: Arc<Budgets>,
    /// Shared with the HTTP API, which starts before the id is known.
    cluster_id: Arc<std::sync::OnceLock<types::ControlPlaneId>>,
    socket: TcpSocket,
    kafka: tcp::kafka::Ports,
    node_ports: NodePorts,
    auth: Arc<Auth>,
    metrics: Arc<Metrics>,
    tls: Option<Arc<Tls>>,
    /// Those of every listener, for `malachi doctor`.
    certificates: Vec<Arc<Tls>>,
    /// Also ends the streams and long polls of the HTTP ports.
    stop_clients: watch::Sender<bool>,
}

fn open_tls(settings: Option<tls::Settings>) -> Result<Option<Arc<Tls>>, FatalError> {
    let opened = settings.map(|settings| Tls::open(settings).map(Arc::new));
    opened.transpose().map_err(|error| FatalError::General(error.to_string()))
}

fn signal_error(error: std::io::Error) -> FatalError {
    FatalError::General(format!("cannot install signal handler: {error}"))
}

struct ServeOutcome {
    result: Result<(), FatalError>,
    /// Resolves when the core exits. `None` if shutdown should not wait for it.
    closed: Option<oneshot::Receiver<()>>,
}

async fn serve_clients(
    config: &Config,
    clients: ClientPort,
    running: RunningCore,
    cluster_identity: ClusterIdentity,
    ready: &Readiness,
    stop: &mut ShutdownSignal,
    fatal_rx: &mut FatalReceiver,
) -> ServeOutcome {
    let RunningCore { core, clock, mut state, closed } = running;
    let early_exit = |result| ServeOutcome { result, closed: None };
    let recovered = tokio::select! {
        recovered = wait_for(&mut state, |state| *state != State::Recovering) => recovered,
        () = stop.recv() => return early_exit(Ok(())),
        Some(error) = fatal_rx.recv() => return early_exit(Err(error)),
    };
    match recovered {
        Ok(State::Stopped(stop)) => return early_exit(Err(stop_error(config, &stop))),
        // Only the HTTP ports stay open, to report the cause.
        Ok(State::Suspended) => {
            ready.set_phase(Phase::Suspended);
            stop.recv().await;
            return early_exit(Ok(()));
        }
        Ok(State::Recovering | State::Serving | State::ReadyToExit) => {}
        Err(error) => return early_exit(Err(error)),
    }
    if let Err(error) = mark_initialized(config, cluster_identity).await {
        return early_exit(Err(error));
    }
    if !config.identity.is_development {
        reinstate(config.identity.defaults.clone(), core.weak(), clients.auth.clone()).await;
    }
    let ClientPort { socket, kafka, node_ports, limiter, budgets, auth, metrics, tls, stop_clients, .. } =
        clients;
    let mut ports = match kafka.listen() {
        Ok(ports) => ports,
        Err(problem) => return early_exit(Err(FatalError::General(problem))),
    };
    match listen(socket, config.ports.tcp, "MALACHI_TCP_PORT") {
        Ok(listener) => ports.push((tcp::Protocol::Native, listener)),
        Err(error) => return early_exit(Err(error)),
    }
    if cluster_identity.initialized || !cluster_identity.founded {
        tokio::spawn(config.initial_state.clone().report_drift(core.weak(), auth.clone()));
    }
    let clients_stopped = stop_clients.subscribe();
    let limits = config.connections;
    let decompress_permits =
        tokio::sync::Semaphore::new(tokio::runtime::Handle::current().metrics().num_workers());
    let cluster_id = cluster_identity.control_plane;
    let shared = Shared {
        cluster_id,
        is_development: config.identity.is_development,
        limits,
        balancers: tcp::proxy::Balancers::new(&config.identity.balancers, fd_limit::SHARES.clients),
        auth,
        core: core.clone(),
        clock,
        metrics,
        budgets,
        decompress_permits,
        tls,
        readiness: ready.clone(),
        ports: node_ports,
        kafka: config.kafka.clone(),
    };
    let mut clients = tokio::spawn(tcp::serve(ports, limiter, Arc::new(shared), clients_stopped));
    ready.set_phase(Phase::Serving);
    tracing::info!(port = config.ports.tcp, "ready");
    let result = tokio::select! {
        () = stop.recv() => Ok(()),
        stopped = wait_for_stop(&mut state, ready) => stopped.and_then(|stop| Err(stop_error(config, &stop))),
        Some(error) = fatal_rx.recv() => Err(error),
    };
    ready.set_phase(Phase::ShuttingDown);
    tracing::info!("shutting down");
    let deadline = tokio::time::Instant::now() + config.shutdown_grace;
    if result.is_ok() {
        hand_over(core, &mut state, deadline).await;
    }
    stop_clients.send_replace(true);
    if tokio::time::timeout_at(deadline, &mut clients).await.is_err() {
        clients.abort();
        tracing::warn!("closed connections with requests still in flight");
    }
    ServeOutcome { result, closed: Some(closed) }
}

/// Waits for the core to give its work and its clients to other nodes, giving up at `deadline`.
async fn hand_over(
    core: driver::CoreHandle,
    state: &mut watch::Receiver<State>,
    deadline: tokio::time::Instant,
) {
    let transfer = async {
        if core.send(Event::Shutdown).await {
            drop(wait_for(state, |state| !matches!(state, State::Recovering | State::Serving)).await);
        }
    };
    if tokio::time::timeout_at(deadline, transfer).await.is_err() {
        tracing::warn!("leadership transfer timed out");
    }
}

/// Records that a Raft log exists, so that a later startup treats its absence as data loss.
async fn mark_initialized(config: &Config, cluster_identity: ClusterIdentity) -> Result<(), FatalError> {
    if cluster_identity.initialized {
        return Ok(());
    }
    let storage = config.storage.clone();
    let result =
        tokio::task::spawn_blocking(move || boot::mark_initialized(&storage, cluster_identity)).await;
    result.map_err(|error| FatalError::General(format!("cannot persist the cluster id: {error}")))?
}

/// Waits for the core to exit and close the disks, which it does after the last connection closes.
async fn join_core(closed: oneshot::Receiver<()>) {
    if tokio::time::timeout(Duration::from_secs(10), closed).await.is_err() {
        tracing::warn!("timed out waiting for the core to stop");
    }
}

/// Waits until the node stops itself and returns the reason. A suspended node keeps running but is marked not
/// ready.
async fn wait_for_stop(
    state: &mut watch::Receiver<State>,
    ready: &Readiness,
) -> Result<StopReason, FatalError> {
    loop {
        match wait_for(state, |state| matches!(state, State::Suspended | State::Stopped(_))).await? {
            State::Stopped(stop) => return Ok(stop),
            State::Recovering | State::Serving | State::ReadyToExit | State::Suspended => {}
        }
        ready.set_phase(Phase::Suspended);
        // A suspended node never resumes; its only next state is `Stopped`.
        let changed = state.changed().await;
        changed.map_err(|_| FatalError::General("the core stopped".to_owned()))?;
    }
}

async fn wait_for(
    state: &mut watch::Receiver<State>,
    predicate: impl Fn(&State) -> bool,
) -> Result<State, FatalError> {
    let result = state.wait_for(predicate).await.map(|state| state.clone());
    result.map_err(|_| FatalError::General("the core stopped".to_owned()))
}

struct CoreParts {
    queues: Queues,
    data_dirs: DataDirs,
    cluster_identity: ClusterIdentity,
    peer_router: PeerRouter,
    clock: Clock,
}

fn start_core(
    config: &Config,
    clients: &ClientPort,
    ready: &Readiness,
    parts: CoreParts,
) -> Result<RunningCore, FatalError> {
    let CoreParts { queues, data_dirs, cluster_identity, peer_router, clock } = parts;
    let ClientPort { auth, metrics, .. } = clients;
    let mut seed = [0; 32];
    getrandom::fill(&mut seed)
        .map_err(|error| FatalError::General(format!("cannot generate random bytes: {error}")))?;
    let seed_word = |at: usize| u64::from_be_bytes(*seed[at..].first_chunk().expect("the seed has 32 bytes"));
    let id = data_dirs.node;
    let mut node = broker::Config::new(id, u128::from(seed_word(0)) << 64 | u128::from(seed_word(8)));
    node.identity = cluster::local_node_info(config, &data_dirs);
    node.bootstrap = if cluster_identity.founded {
        BootstrapMode::Create { vnodes: config.cluster.vnodes }
    } else {
        BootstrapMode::Join
    };
    node.cluster = cluster_identity.control_plane;
    node.kafka = clients.kafka.node_config(&config.kafka);
    config.apply_to(&mut node);
    node.set(types::settings::LOG_LEVEL, crate::telemetry::initial_level());
    node.initial_nodes = Some(config.cluster.initial_nodes);
    node.directories =
        [&config.storage.log_dir, &config.storage.raft_dir].map(|dir| dir.display().to_string());
    (node.build, node.format) = (data_dirs.build, data_dirs.format);
    node.compaction.passes_max = crate::budget::Cpus::available().compaction_passes();
    config.memory.apply_to(&mut node);
    let seeds = config.identity.defaults.clone().into_seed_users(auth.passwords, &config.storage.raft_dir);
    let SeedUsers { users, generated: generated_password } =
        seeds.map_err(|error| FatalError::General(format!("default users: {error}")))?;
    node.seed_users = users;
    let descriptors = fd_limit::SHARES.limit;
    node.store.open_replicas_max = fd_limit::SHARES.replicas;
    // An evicted replica frees nothing while its file awaits reuse, so the pool gets at most 5% of the volume.
    if let Ok(volume) = rustix::fs::statvfs(&data_dirs.state_dir) {
        let files = volume.f_blocks.saturating_mul(volume.f_frsize) / 20 / node.segment_bytes.max(1);
        node.store.recycled_files_max =
            node.store.recycled_files_max.min(files.try_into().unwrap_or(usize::MAX));
    }
    node.store.seed = seed_word(16);
    node.raft_log.seed = seed_word(24);
    tracing::info!(
        node = %id,
        node_name = &*config.cluster.name,
        cluster = %cluster_identity.control_plane,
        incarnation = data_dirs.incarnations.first.0,
        log_dir = %config.storage.log_dir.display(),
        raft_dir = %config.storage.raft_dir.display(),
        release = data_dirs.build.release,
        format = data_dirs.format,
        descriptors,
        connections_max = fd_limit::SHARES.clients.connections_max(config.connections.total_max),
        memory_limit_bytes = config.memory.0,
        "starting"
    );
    let clock_steps = boot::clock_steps::ClockSteps::open(&data_dirs.state_dir, clock.wall())?;
    let mut node = Node::new(node);
    let exporter = config
        .traces
        .as_ref()
        .map(|settings| traces::start(settings, &config.cluster.name, metrics.spans_exported.clone()));
    let exporter = exporter
        .transpose()
        .map_err(|error| FatalError::General(format!("cannot export traces: {error}")))?;
    let deps = DriverDeps {
        budgets: clients.budgets.clone(),
        frame_bytes_max: config.connections.frame_bytes_max,
        limiter: clients.limiter.clone(),
        markers: data_dirs.markers,
        checkup: Checkup::new(id, config, descriptors, clients.certificates.clone(), auth.clone()),
        traces: exporter.map(|exporter| Traces::new(exporter, &mut node)),
        raft_dir: Some(config.storage.raft_dir.clone()),
        objects: driver::Objects::new([config.storage.log_dir.clone(), config.storage.raft_dir.clone()]),
        clock,
        auth: auth.clone(),
        metrics: metrics.clone(),
        peer_router,
        readiness: ready.clone(),
        generated_password,
    };
    tokio::spawn(crate::budget::tail_cache::follow_memory_pressure(config.memory, queues.weak()));
    driver::start(node, data_dirs.disks, queues, clock_steps, deps)
        .map_err(|error| FatalError::General(format!("cannot start the core: {error}")))
}

fn stop_error(config: &Config, stop: &StopReason) -> FatalError {
    describe_stop(&config.storage.log_dir, &config.storage.raft_dir, stop)
}

fn describe_stop(log_dir: &Path, raft_dir: &Path, stop: &StopReason) -> FatalError {
    let rejoin_hint = || boot::rejoin_hint(log_dir);
    let log_dir = log_dir.display();
    let raft_dir = raft_dir.display();
    match stop {
        StopReason::Unreadable { .. } => FatalError::General(stop.to_string()),
        StopReason::Damaged { .. } => FatalError::UnsafeData(format!(
            "{stop} ({raft_dir}); keep both directories, and {RECOVER_HINT}{}",
            rejoin_hint()
        )),
        StopReason::Orphans { .. } => FatalError::UnsafeData(format!(
            "{stop}: {log_dir} holds records that are unknown to {raft_dir}; restore the matching Raft \
             directory, or save the records with `malachi data export`{}",
            rejoin_hint()
        )),
        StopReason::StaleMetadata { .. } => FatalError::UnsafeData(format!(
            "{stop}: {raft_dir} is outdated or truncated; restore the Raft directory that matches {log_dir}, \
             or {RECOVER_HINT}"
        )),
        StopReason::UnknownFlag { .. } => {
            FatalError::UnsafeData(format!("{stop}; upgrade to a release that supports it"))
        }
        StopReason::NotFinalized { .. } => FatalError::UnsafeData(format!(
            "{stop}; start the previous release on every node, run `malachi upgrade finalize`, and then upgrade"
        )),
        StopReason::Expelled => FatalError::UnsafeData(format!(
            "{stop}; keep {log_dir} and {raft_dir} for `malachi data export`, and rejoin with new directories"
        )),
        StopReason::FormatNotRaised { .. } => FatalError::UnsafeData(stop.to_string()),
        StopReason::NewerFormat { .. } => {
            FatalError::UnsafeData(format!("{stop}; run the release that wrote it or a newer one"))
        }
    }
}

fn bind(ip: Option<IpAddr>, port: u16, variable: &str) -> Result<TcpSocket, FatalError> {
    tcp::bind(ip, port).map_err(|error| FatalError::General(tcp::bind_error(variable, ip, port, &error)))
}

fn listen(socket: TcpSocket, port: u16, variable: &str) -> Result<tokio::net::TcpListener, FatalError> {
    tcp::listen(socket)
        .map_err(|error| FatalError::General(format!("{variable}: cannot listen on port {port}: {error}")))
}

/// Listens for SIGTERM and SIGINT.
struct ShutdownSignal {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl ShutdownSignal {
    fn install() -> Result<Self, FatalError> {
        let install = |kind| signal(kind).map_err(signal_error);
        Ok(Self {
            terminate: install(SignalKind::terminate())?,
            interrupt: install(SignalKind::interrupt())?,
        })
    }

    /// Waits for a shutdown signal.
    async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn stop_reason_is_one_line_with_a_remedy() {
        let dir = Path::new("/nowhere");
        let flag = StopReason::UnknownFlag { flag: "later".to_owned(), known: vec!["old".to_owned()] };
        for (stop, parts) in [
            (flag, ["later", "old", "upgrade to a release that supports it"]),
            (
                StopReason::NotFinalized { version: 4, needed: 5 },
                ["version 4", "previous release", "upgrade finalize"],
            ),
            (StopReason::Orphans { replicas: 3 }, ["3", "/nowhere", "restore the matching Raft directory"]),
            (StopReason::Damaged { detail: "d".to_owned() }, ["d", "/nowhere", "malachi data recover"]),
        ] {
            let error = describe_stop(dir, dir, &stop);
            let line = error.to_string();
            assert!(error.exit_code() == 78 && line.lines().count() == 1, "{line}");
            assert!(parts.iter().all(|part| line.contains(part)), "{line}");
            assert!(!line.contains("cluster remove"), "the node never joined a cluster: {line}");
        }
    }

    #[tokio::test]
    async fn suspended_node_is_not_ready_but_keeps_running() {
        let ready = Readiness::default();
        ready.set_phase(Phase::Serving);
        let (state_tx, mut state) = watch::channel(State::Serving);
        state_tx.send(State::Suspended).unwrap();
        let stop = StopReason::Orphans { replicas: 1 };
        let stop_node = async {
            let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
            while ready.problem(std::time::Instant::now()).unwrap().cause != "version_mismatch" {
                assert!(tokio::time::Instant::now() < deadline);
                tokio::task::yield_now().await;
            }
            state_tx.send(State::Stopped(stop.clone())).unwrap();
        };
        let (stopped, ()) = tokio::join!(wait_for_stop(&mut state, &ready), stop_node);
        assert_eq!(stopped.unwrap(), stop);
    }
}
