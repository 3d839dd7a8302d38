//! Caches each topic's routes and the direct connections to range primaries.
//!
//! Routes are refreshed from the bootstrap broker in the background, and producers never wait for them. Until
//! routes are known, or when a primary is unreachable, records go to the bootstrap broker, which forwards
//! them.
//!
//! - A route is published only after its broker is connected and has passed the cluster id check.
//! - A stale route adds latency but loses no records, because any broker forwards to the current primary.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::{Payload, Reason, Request, response};

use super::connection::Connection;
use super::{Client, Options};
use crate::Error;
use crate::producer::Partitioner;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const REFRESH_DELAY_AFTER_ERROR: Duration = Duration::from_millis(100);
/// Kept short, because a broker's advertised address may not be reachable from this client.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to avoid a broker after a failed or lost connection.
const BROKER_COOLDOWN: Duration = Duration::from_secs(5);
/// How long to avoid an address that leads to another cluster. Each attempt is a login there.
const FOREIGN_COOLDOWN: Duration = Duration::from_secs(60);
/// How long the first request to a topic waits for its ranges.
const FIRST_LOOKUP_WAIT: Duration = Duration::from_millis(250);
/// The broker cache and the topic cache are each cleared when they reach this size.
const CACHE_ENTRIES_MAX: usize = 1024;

/// Shared by the clones of a client.
#[derive(Debug, Default)]
pub(super) struct RouteCache {
    topics: Mutex<BTreeMap<Bytes, Arc<TopicRoutes>>>,
    brokers: Mutex<BTreeMap<Bytes, Broker>>,
}

#[derive(Debug)]
enum Broker {
    Connected(Connection),
    AvoidedUntil(Instant),
}

/// The cached routes of one topic.
#[derive(Debug)]
pub(super) struct TopicRoutes {
    topic: Bytes,
    state: Mutex<State>,
    /// Whether producers still wait for the first lookup.
    is_awaited: watch::Sender<bool>,
}

#[derive(Debug)]
struct State {
    route_table: Option<Arc<RouteTable>>,
    /// The routes with every range at the bootstrap broker. They need no connections, so they are known sooner.
    ranges: Option<Partitioner>,
    refresh_at: Instant,
    refreshing: bool,
}

#[derive(Debug)]
pub(super) struct RouteTable {
    pub(super) partitioner: Partitioner,
    /// Address and connection for broker indexes 1 and up.
    pub(super) brokers: Vec<(Bytes, Connection)>,
}

impl RouteTable {
    fn is_equivalent(&self, other: &Self) -> bool {
        let same = |(a, b): (&(Bytes, Connection), &(Bytes, Connection))| a.0 == b.0 && a.1.is_same(&b.1);
        self.partitioner == other.partitioner
            && self.brokers.len() == other.brokers.len()
            && self.brokers.iter().zip(&other.brokers).all(same)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No critical section can panic partway through an update.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RouteCache {
    /// Returns the shared, continuously updated cache entry for a topic.
    pub(super) fn topic(&self, name: &Bytes) -> Arc<TopicRoutes> {
        let mut topics = lock(&self.topics);
        if topics.len() >= CACHE_ENTRIES_MAX {
            // Existing producers keep their own `Arc`.
            topics.clear();
        }
        let new = || {
            let state =
                State { route_table: None, ranges: None, refresh_at: Instant::now(), refreshing: false };
            Arc::new(TopicRoutes {
                topic: name.clone(),
                state: Mutex::new(state),
                is_awaited: watch::Sender::new(true),
            })
        };
        topics.entry(name.clone()).or_insert_with(new).clone()
    }

    /// Returns a connection to the broker, or `None` if it is unreachable, incompatible or in its cooldown.
    async fn get_or_connect(&self, address: &Bytes, client: &Client) -> Option<Connection> {
        match lock(&self.brokers).get(address) {
            Some(Broker::Connected(connection)) => return Some(connection.clone()),
            Some(Broker::AvoidedUntil(until)) if *until > Instant::now() => return None,
            Some(Broker::AvoidedUntil(_)) | None => {}
        }
        let options = client.options();
        let options = Options {
            address: String::from_utf8(address.to_vec()).ok()?,
            fallback_addresses: Vec::new(),
            // This connection is to one broker, and must not move to another.
            direct_routing: false,
            connect_timeout: options.connect_timeout.min(CONNECT_TIMEOUT),
            // Forwarding is better than waiting for a login.
            reconnect_timeout: Duration::ZERO,
            ..Options::clone(options)
        };
        let connection = Connection::open_direct(options).await;
        let is_foreign = matches!(connection, Err(Error::WrongCluster(_)));
        let cooldown = if is_foreign { FOREIGN_COOLDOWN } else { BROKER_COOLDOWN };
        // Requests are built for the bootstrap broker's frame limit.
        let connection = connection
            .ok()
            .filter(|direct| direct.frame_bytes_max() >= client.connection().frame_bytes_max());
        let mut brokers = lock(&self.brokers);
        if brokers.len() >= CACHE_ENTRIES_MAX {
            brokers.clear();
        }
        let avoided = Broker::AvoidedUntil(Instant::now() + cooldown);
        let broker = connection.clone().map_or(avoided, Broker::Connected);
        brokers.insert(address.clone(), broker);
        connection
    }

    /// Starts the cooldown for a broker whose connection was lost.
    pub(super) fn avoid(&self, address: &Bytes) {
        let until = Instant::now() + BROKER_COOLDOWN;
        lock(&self.brokers).insert(address.clone(), Broker::AvoidedUntil(until));
    }
}

impl TopicRoutes {
    /// The latest routes, if known.
    pub(super) fn route_table(&self) -> Option<Arc<RouteTable>> {
        lock(&self.state).route_table.clone()
    }

    /// The topic's ranges, without direct routes. Waits briefly for the first lookup.
    pub(super) async fn ranges(&self) -> Option<Partitioner> {
        let mut receiver = self.is_awaited.subscribe();
        let lookup = receiver.wait_for(|is_awaited| !is_awaited);
        if tokio::time::timeout(FIRST_LOOKUP_WAIT, lookup).await.is_err() {
            self.is_awaited.send_replace(false);
        }
        lock(&self.state).ranges.clone()
    }

    fn set_ranges(&self, ranges: Option<Partitioner>) {
        lock(&self.state).ranges = ranges;
        self.is_awaited.send_replace(false);
    }

    /// Whether the latest routes differ from `used`.
    pub(super) fn differs_from(&self, used: Option<&Arc<RouteTable>>) -> bool {
        match (&lock(&self.state).route_table, used) {
            (None, None) => false,
            (Some(cached), Some(used)) => !Arc::ptr_eq(cached, used),
            (Some(_), None) | (None, Some(_)) => true,
        }
    }

    /// Discards the routes. Records go to the bootstrap broker until the next refresh.
    pub(super) fn invalidate(&self) {
        let mut state = lock(&self.state);
        state.route_table = None;
        state.ranges = None;
        state.refresh_at = state.refresh_at.min(Instant::now() + REFRESH_DELAY_AFTER_ERROR);
    }

    pub(super) fn request_refresh(&self) {
        let mut state = lock(&self.state);
        state.refresh_at = state.refresh_at.min(Instant::now());
    }

    /// Whether routes are known and none of them uses `address`.
    pub(super) fn excludes(&self, address: &Bytes) -> bool {
        let route_table = self.route_table();
        route_table.is_some_and(|route_table| route_table.brokers.iter().all(|(other, _)| other != address))
    }

    /// Claims a refresh if one is due. On `true`, the caller must call `finish_refresh`.
    fn try_start_refresh(&self) -> bool {
        let mut state = lock(&self.state);
        let is_due = !state.refreshing && state.refresh_at <= Instant::now();
        state.refreshing |= is_due;
        is_due
    }

    fn finish_refresh(&self, fetched: Option<RouteTable>) {
        let mut state = lock(&self.state);
        (state.refreshing, state.refresh_at) = (false, Instant::now() + REFRESH_INTERVAL);
        // Keep the cached routes if the refresh failed: their brokers may be healthier than the bootstrap
        // broker.
        let Some(fetched) = fetched else { return };
        if !state.route_table.as_ref().is_some_and(|cached| cached.is_equivalent(&fetched)) {
            state.route_table = Some(Arc::new(fetched));
        }
    }
}

impl Client {
    /// Returns the id of the range that currently owns `key`. Fails with [`Reason::Migrating`] if the ranges
    /// change during the lookup.
    pub async fn range_of(&self, topic: &str, key: &[u8]) -> Result<u64, Error> {
        let request = Request::Routes { topic: Some(Bytes::copy_from_slice(topic.as_bytes())) };
        let Payload::Routes(routes) = self.call(request).await? else {
            return Err(crate::link::unexpected_payload());
        };
        let position =
            Partitioner::new(&routes, &[]).ok_or(Error::Refused(Reason::Unsupported))?.position(key);
        let (_, ranges) = self.topic(topic).await?;
        let mut current = ranges.iter().filter(|range| range.state != response::RangeState::Replaced);
        let owner = current.find(|range| (range.key_start..range.key_end).contains(&position));
        owner.map(|range| range.range).ok_or(Error::Refused(Reason::Migrating))
    }

    /// Spawns a background refresh of the topic's routes if one is due.
    pub(super) fn refresh_routes_if_due(&self, topic_routes: &Arc<TopicRoutes>) {
        let needed = self.options().direct_routing || self.options().idempotent;
        if needed && topic_routes.try_start_refresh() {
            let client = self.clone();
            let topic_routes = Arc::clone(topic_routes);
            tokio::spawn(async move {
                let fetched = client.fetch_routes(&topic_routes).await;
                topic_routes.finish_refresh(fetched);
            });
        }
    }

    async fn fetch_routes(&self, cache: &TopicRoutes) -> Option<RouteTable> {
        let response = self.call(Request::Routes { topic: Some(cache.topic.clone()) }).await;
        let Ok(Payload::Routes(routes)) = response else {
            cache.set_ranges(None);
            return None;
        };
        cache.set_ranges(Partitioner::new(&routes, &[]));
        self.build_route_table(&routes).await
    }

    /// Connects to the listed brokers. Unreachable ones map to the bootstrap broker.
    async fn build_route_table(&self, routes: &response::Routes) -> Option<RouteTable> {
        let mut brokers = Vec::new();
        let mut broker_indexes = Vec::new();
        for address in routes.brokers.iter().filter(|_| self.options().direct_routing) {
            let connected = self.routes().get_or_connect(address, self).await;
            broker_indexes.push(connected.map_or(0, |connection| {
                brokers.push((address.clone(), connection));
                brokers.len()
            }));
        }
        Partitioner::new(routes, &broker_indexes).map(|partitioner| RouteTable { partitioner, brokers })
    }
}
