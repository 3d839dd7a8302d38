//! Each user's share of the resources that the server owns, on the client port and over HTTP alike.
//!
//! `broker::budget` has the rules. The core applies them to replies, consumers and the consume quota.

pub(crate) mod cgroup;
mod cpus;
mod memory;
mod quotas;
mod share;
pub(crate) mod tail_cache;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use broker::budget::{Account, Pool};
use connection::ORDINARY_REQUEST_BYTES_MAX;

pub(crate) use self::cpus::Cpus;
pub(crate) use self::memory::MemoryLimit;
pub(crate) use self::quotas::{ClientQuotas, NodeQuotas, Stopwatch};
pub(crate) use self::share::Share;
use crate::config::Config;
use crate::fd_limit::SHARES;
use crate::metrics::{Activity, BudgetSeries};

/// The account of HTTP and Kafka clients that have not logged in. No user has this name.
pub const ANONYMOUS: &str = "";
/// Maximum open event streams, over both HTTP ports.
const EVENT_STREAMS_MAX: usize = 64;

/// While others wait for its memory, a reply must be read within this time, plus its size at this rate.
const SEND_GRACE: Duration = Duration::from_secs(2);
const SEND_BYTES_PER_SECOND_MIN: f64 = 4.0 * 1024.0 * 1024.0;
/// How fast a user may send requests that are denied. Even receiving them takes processor time.
const DENIED_BYTES_PER_SECOND_MAX: f64 = 64.0 * 1024.0 * 1024.0;
const CONTENTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The node's pools and quotas.
#[derive(Debug)]
pub struct Budgets {
    state: Mutex<State>,
    /// The size of the request pool.
    pub(crate) request_bytes: usize,
    exclusive_turn: tokio::sync::Mutex<()>,
    send_timeout: Duration,
    pub(crate) quotas: Arc<NodeQuotas>,
    series: BudgetSeries,
}

#[derive(Debug)]
struct State {
    requests: Pool,
    http_pages: Pool,
    connections: Pool,
    event_streams: Pool,
    users: HashMap<Box<str>, Weak<UserBudget>>,
}

impl Budgets {
    pub(crate) fn new(config: &Config, series: BudgetSeries) -> Arc<Self> {
        let request_bytes = config.memory.request_bytes().min(config.connections.receive_bytes_max);
        series.limit.set(config.memory.0 as i64);
        series.request_limit.set(request_bytes as i64);
        let state = Mutex::new(State {
            requests: Pool::new(request_bytes),
            http_pages: Pool::new(config.memory.http_page_bytes()),
            connections: Pool::new(SHARES.clients.connections_max(config.connections.total_max)),
            event_streams: Pool::new(EVENT_STREAMS_MAX),
            users: HashMap::new(),
        });
        let send_timeout = config.connections.send_timeout;
        Arc::new(Self {
            state,
            request_bytes,
            exclusive_turn: tokio::sync::Mutex::default(),
            send_timeout,
            quotas: NodeQuotas::new(config.produce_rates.clone(), series.clone()),
            series,
        })
    }

    /// The budget that all connections of the user share.
    pub fn of_user(self: &Arc<Self>, name: &str) -> Arc<UserBudget> {
        let mut state = self.lock();
        if let Some(user) = state.users.get(name).and_then(Weak::upgrade) {
            return user;
        }
        if state.users.len() == state.users.capacity() {
            state.users.retain(|_, user| user.strong_count() > 0);
        }
        let user = Arc::new(UserBudget {
            node: self.clone(),
            name: name.into(),
            requests: ["ordinary", "large"]
                .map(|size| Share::new(state.requests.account(&format!("{size} {name}")))),
            http_pages: Share::new(state.http_pages.account(name)),
            connections: state.connections.account(name),
            event_streams: state.event_streams.account(name),
            compute_turn: tokio::sync::Mutex::default(),
            denial_turn: tokio::sync::Mutex::default(),
        });
        state.users.insert(name.into(), Arc::downgrade(&user));
        user
    }

    /// Call before the metrics are rendered.
    pub fn update_gauges(&self) {
        let requests = self.lock().requests.usage();
        self.series.request_bytes.set(requests.used as i64);
        self.series.requests_waiting.set(requests.waiting as i64);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One user's shares.
#[derive(Debug)]
pub struct UserBudget {
    pub node: Arc<Budgets>,
    name: Arc<str>,
    requests: [Share; 2],
    pub http_pages: Share,
    pub connections: Account,
    pub event_streams: Account,
    compute_turn: tokio::sync::Mutex<()>,
    denial_turn: tokio::sync::Mutex<()>,
}

impl UserBudget {
    /// The share that pays for a request of this size.
    pub fn requests(&self, bytes: usize) -> &Share {
        &self.requests[usize::from(bytes > ORDINARY_REQUEST_BYTES_MAX)]
    }

    /// Runs `work` on another thread. A user occupies one such thread at a time.
    pub async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let _turn = self.compute_turn.lock().await;
        run_blocking(work).await
    }

    /// Like [`compute`](Self::compute), but one at a time on the whole node, which bounds the memory of such work.
    pub(crate) async fn compute_exclusively<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let _turn = self.compute_turn.lock().await;
        let _node_turn = self.node.exclusive_turn.lock().await;
        run_blocking(work).await
    }

    /// Waits out denied requests of `bytes`. The user's connections take turns.
    pub async fn throttle_denied(&self, bytes: usize) {
        let _turn = self.denial_turn.lock().await;
        tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / DENIED_BYTES_PER_SECOND_MAX)).await;
    }

    /// For a client that has not named its id yet.
    pub(crate) fn quotas(&self) -> ClientQuotas {
        ClientQuotas::new(self.node.quotas.clone(), self.name.clone())
    }

    /// Waits until the quota allows a produce without a client id, and counts its `bytes`.
    pub async fn throttle_produce(&self, bytes: usize, activity: &Activity) {
        self.quotas().throttle_produce(bytes, activity).await;
    }

    /// Resolves, and logs why, once `client` has had long enough to read `bytes`. That is soon if anybody
    /// waits for the reply memory in `account`.
    pub async fn slow_reader(&self, client: IpAddr, bytes: usize, account: Option<&Account>) {
        let blocks_others = async {
            tokio::time::sleep(
                SEND_GRACE + Duration::from_secs_f64(bytes as f64 / SEND_BYTES_PER_SECOND_MIN),
            )
            .await;
            while !account.is_some_and(Account::is_contended) {
                tokio::time::sleep(CONTENTION_CHECK_INTERVAL).await;
            }
        };
        let _elapsed = tokio::time::timeout(self.node.send_timeout, blocks_others).await;
        self.report_cut(client, "slow_reader", bytes);
    }

    /// Logs and counts a connection that is closed for holding `bytes` too long.
    pub(crate) fn report_cut(&self, client: IpAddr, reason: &'static str, bytes: usize) {
        self.node.series.cut.with_label_values(&[reason]).inc();
        tracing::warn!(%client, user = &*self.name, reason, bytes, "slow client disconnected");
    }
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and is about to drop this task too.
        Err(Err(_)) => std::future::pending().await,
    }
}
