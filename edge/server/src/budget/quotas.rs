//! Enforces the quotas on produced bytes, request time and new connections. The core enforces the others.
//!
//! A connection looks its quotas up only when they or its client id have changed. Without any, it takes no lock.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use broker::budget::{ByteRates, Meter};
use types::collections::SortedMap;
use types::quota::{Client, Entity, Kind, Limit, Quotas};

use crate::clock::Clock;
use crate::metrics::{Activity, BudgetSeries};

/// Kafka's longest pause for request time and for new connections.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How soon a waiting produce notices that its quota has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
const NANOS_PER_PERCENT: f64 = 1e7;

/// Makes the waiting produces of one bucket take turns.
type Turn = tokio::sync::Mutex<()>;

/// The cluster's quotas, and what this node's clients have used of them.
#[derive(Debug)]
pub(crate) struct NodeQuotas {
    state: Mutex<State>,
    /// Counts the changes of the table, from 1.
    version: AtomicU64,
    environment: ByteRates,
    clock: Clock,
    series: BudgetSeries,
}

#[derive(Debug)]
struct State {
    table: Quotas,
    produced: Meter,
    time: Meter,
    connections: Meter,
    turns: SortedMap<Entity, Weak<Turn>>,
    /// The number of turns at which the unused ones are removed.
    sweep_at: usize,
}

impl NodeQuotas {
    pub(super) fn new(environment: ByteRates, series: BudgetSeries) -> Arc<Self> {
        let state = Mutex::new(State {
            table: Quotas::default(),
            produced: Meter::new(Kind::ProducedBytes),
            time: Meter::new(Kind::RequestTime),
            connections: Meter::new(Kind::Connections),
            turns: SortedMap::new(),
            sweep_at: 0,
        });
        Arc::new(Self { state, version: AtomicU64::new(1), environment, clock: Clock::new(), series })
    }

    pub(crate) fn set(&self, table: Quotas) {
        let mut state = self.lock();
        state.table = table;
        self.version.fetch_add(1, Relaxed);
    }

    /// Counts a new connection, or returns how long to hold it before it is closed.
    pub(crate) fn admit_connection(&self, address: IpAddr) -> Result<(), Duration> {
        let table = self.lock().table.clone();
        let Some(limit) = table.connection_limit(address) else { return Ok(()) };
        let mut state = self.lock();
        let delay = state.connections.delay(&limit, self.clock.now());
        if !delay.is_zero() {
            return Err(delay.min(PAUSE_MAX));
        }
        state.connections.record(&limit, 1.0, self.clock.now());
        Ok(())
    }

    fn turn(&self, bucket: &Entity) -> Arc<Turn> {
        let mut state = self.lock();
        if let Some(turn) = state.turns.get(bucket).and_then(Weak::upgrade) {
            return turn;
        }
        if state.turns.len() >= state.sweep_at {
            state.turns.retain(|_, turn| turn.strong_count() > 0);
            state.sweep_at = 2 * state.turns.len();
        }
        let turn = Arc::new(Turn::default());
        state.turns.insert(bucket.clone(), Arc::downgrade(&turn));
        turn
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The quotas of one connection.
#[derive(Clone, Debug)]
pub(crate) struct ClientQuotas {
    node: Arc<NodeQuotas>,
    client: Client,
    /// That of the table which the limits are from, or 0.
    version: u64,
    produce: Option<Arc<ProduceLimit>>,
    time: Option<Limit>,
}

#[derive(Debug)]
struct ProduceLimit {
    limit: Limit,
    turn: Arc<Turn>,
    is_from_environment: bool,
}

impl ClientQuotas {
    pub(super) fn new(node: Arc<NodeQuotas>, user: Arc<str>) -> Self {
        Self { node, client: Client { user, id: Arc::default() }, version: 0, produce: None, time: None }
    }

    pub(crate) fn set_client_id(&mut self, id: &Arc<str>) {
        if self.client.id != *id {
            self.client.id = id.clone();
            self.version = 0;
        }
    }

    fn refresh(&mut self) {
        let version = self.node.version.load(Relaxed);
        // Otherwise all clients would share the default user's quota until they have logged in.
        if self.version == version || &*self.client.user == super::ANONYMOUS {
            return;
        }
        let table = self.node.lock().table.clone();
        let live = table.limit(&self.client, Kind::ProducedBytes);
        let is_from_environment = live.is_none();
        self.produce = live.or_else(|| self.node.environment.limit(&self.client)).map(|limit| {
            Arc::new(ProduceLimit { turn: self.node.turn(&limit.bucket), limit, is_from_environment })
        });
        self.time = table.limit(&self.client, Kind::RequestTime);
        self.version = version;
    }

    pub(crate) fn limits_produces(&mut self) -> bool {
        self.refresh();
        self.produce.is_some()
    }

    /// The produce quota in bytes per second, if there is one.
    pub(crate) fn produce_rate(&mut self) -> Option<u64> {
        self.refresh();
        self.produce.as_ref().map(|produce| produce.limit.rate as u64)
    }

    pub(crate) fn counts_uncompressed(&self) -> bool {
        self.produce.as_ref().is_some_and(|produce| produce.is_from_environment)
    }

    /// The quota in bytes per second, if the next produce would have to wait for it.
    pub(crate) fn exceeded_produce_rate(&mut self) -> Option<u64> {
        self.refresh();
        let limit = &self.produce.as_ref()?.limit;
        let delay = self.node.lock().produced.delay(limit, self.node.clock.now());
        (!delay.is_zero()).then_some(limit.rate as u64)
    }

    /// Waits until the quota allows a produce, and counts its `bytes`. A cancelled call counts nothing.
    pub(crate) async fn throttle_produce(mut self, bytes: usize, activity: &Activity) {
        let mut has_waited = false;
        loop {
            self.refresh();
            let Some(produce) = &self.produce else { return };
            let _turn = produce.turn.lock().await;
            while self.version == self.node.version.load(Relaxed) {
                let delay = self.node.lock().produced.delay(&produce.limit, self.node.clock.now());
                if delay.is_zero() {
                    self.node.lock().produced.record(&produce.limit, bytes as f64, self.node.clock.now());
                    return;
                }
                if !has_waited {
                    self.node.series.produces_throttled.inc();
                    has_waited = true;
                }
                activity.on_throttled(delay.min(RECHECK_INTERVAL));
                tokio::time::sleep(delay.min(RECHECK_INTERVAL)).await;
            }
        }
    }

    /// Counts `bytes` at once, and returns how long the client must then pause, as Kafka's clients expect.
    pub(crate) fn charge_produce(&mut self, bytes: usize) -> Duration {
        self.refresh();
        let Some(produce) = &self.produce else { return Duration::ZERO };
        let now = self.node.clock.now();
        let mut state = self.node.lock();
        state.produced.record(&produce.limit, bytes as f64, now);
        let delay = state.produced.delay(&produce.limit, now);
        self.node.series.produces_throttled.inc_by((!delay.is_zero()).into());
        delay
    }

    /// Counts the time on `stopwatch`, and returns how long the client must then pause.
    pub(crate) fn charge_time(&mut self, stopwatch: &Stopwatch) -> Duration {
        self.refresh();
        stopwatch.is_on.store(self.time.is_some(), Relaxed);
        let Some(limit) = &self.time else { return Duration::ZERO };
        let percent = stopwatch.nanos.swap(0, Relaxed) as f64 / NANOS_PER_PERCENT;
        let now = self.node.clock.now();
        let mut state = self.node.lock();
        state.time.record(limit, percent, now);
        let delay = state.time.delay(limit, now);
        self.node.series.requests_throttled.inc_by((!delay.is_zero()).into());
        delay.min(PAUSE_MAX)
    }
}

/// The time for which a connection has occupied threads. It runs only under a quota.
#[derive(Debug, Default)]
pub(crate) struct Stopwatch {
    is_on: AtomicBool,
    nanos: AtomicU64,
}

impl Stopwatch {
    pub(crate) fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let started_at = self.is_on.load(Relaxed).then(Instant::now);
        let result = work();
        if let Some(started_at) = started_at {
            self.nanos.fetch_add(started_at.elapsed().as_nanos() as u64, Relaxed);
        }
        result
    }

    /// Leaves out the time for which `future` waits.
    pub(crate) async fn time_polls<F: Future>(&self, mut future: Pin<Box<F>>) -> F::Output {
        std::future::poll_fn(|context| self.time(|| future.as_mut().poll(context))).await
    }
}
