//! Measures each client's traffic, for `list_clients`, the metrics by user and the log.
//!
//! A connection counts in its own [`Activity`], so requests share no lock. Every two seconds, a sweep moves those
//! counts into the node's bounded table, and hands the resulting rates to the core. A connection that closes, or
//! changes its client id, moves its counts itself.
//!
//! No thread holds two of this module's locks at once.

mod activity;
mod table;
#[cfg(test)]
mod tests;
mod users;

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use broker::Node;
use types::collections::SortedSet;
use types::quota::Client;
use wire::clients::Row;

pub use self::activity::Activity;
use self::activity::Connection;
use self::table::Table;
use self::users::UserSeries;
use super::Registrar;
use crate::config::Config;
use crate::driver::WeakCoreHandle;
use crate::telemetry::to_bounded_string;

const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The busiest client is logged from this load per second on.
const LOGGED_LOAD_MIN: u64 = 1024 * 1024;

/// The clients of this node.
#[derive(Debug)]
pub struct Clients {
    open: Mutex<HashMap<u64, Weak<Connection>>>,
    next_number: AtomicU64,
    table: Mutex<Table>,
    users: Mutex<UserSeries>,
}

impl Clients {
    pub(super) fn new(registrar: &Registrar<'_>) -> Arc<Self> {
        Arc::new(Self {
            open: Mutex::default(),
            next_number: AtomicU64::new(0),
            table: Mutex::default(),
            users: Mutex::new(UserSeries::new(registrar)),
        })
    }

    /// Never returns while the runtime runs.
    pub(crate) async fn measure(self: Arc<Self>, core: WeakCoreHandle, config: Arc<Config>) {
        let mut swept_at = Instant::now();
        let mut next_log_at = swept_at;
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let throttled_readers = core.inspect(Node::throttled_readers).await.unwrap_or_default();
            let now = Instant::now();
            let elapsed = now - swept_at;
            swept_at = now;
            let clients = self.clone();
            let config = config.clone();
            let sweep = move || {
                let mut rows = clients.sweep(elapsed, throttled_readers);
                add_environment_quotas(&mut rows, &config);
                rows
            };
            // Thousands of connections take milliseconds, for which no request should wait.
            let Ok(rows) = tokio::task::spawn_blocking(sweep).await else { return };
            if now >= next_log_at
                && let Some(busiest) = rows.iter().max_by_key(|row| row.rates.load())
                && busiest.rates.load() / 1000 >= LOGGED_LOAD_MIN
            {
                log_busiest(busiest);
                next_log_at = now + LOG_INTERVAL;
            }
            core.record_clients(rows).await;
        }
    }

    /// `elapsed` is the time since the previous sweep.
    fn sweep(&self, elapsed: Duration, throttled_readers: Vec<Client>) -> Vec<Row> {
        let open = Vec::from_iter(lock(&self.open).values().filter_map(Weak::upgrade));
        for connection in open {
            connection.report(1);
        }
        let mut interval = lock(&self.table).finish_interval(elapsed);
        let throttled_readers = SortedSet::from_iter(throttled_readers);
        for row in &mut interval.rows {
            row.is_throttled |= throttled_readers.contains(&row.identity.client());
        }
        let mut users = lock(&self.users);
        users.record(interval.by_user);
        users.record_throttling(&interval.rows, elapsed);
        interval.rows
    }
}

fn add_environment_quotas(rows: &mut [Row], config: &Config) {
    for row in rows {
        let client = row.identity.client();
        row.producer_byte_rate = config.produce_rates.limit(&client).map(|limit| limit.rate as u64);
        row.consumer_byte_rate = config.consume_rates.limit(&client).map(|limit| limit.rate as u64);
    }
}

fn log_busiest(row: &Row) {
    let origin = row.identity.origin.as_ref();
    tracing::info!(
        user = &*row.identity.user,
        client = origin.map(|origin| origin.address.to_string()),
        client_id = origin.map(|origin| to_bounded_string(origin.client_id.as_bytes())),
        bytes_in_per_second = row.rates.bytes_in / 1000,
        bytes_out_per_second = row.rates.bytes_out / 1000,
        requests_per_second = row.rates.requests / 1000,
        "busiest client"
    );
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
