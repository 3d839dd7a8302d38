//! What a client knows of the brokers that take its records, and the connections to them.
//!
//! Owns when the broker the client was told of is asked (its *front*), and which of the brokers that one names are of
//! use. Nobody waits for any of that: until something is known, and wherever another broker cannot be reached, records
//! go by the front, which passes them on.
//!
//! - A way is only told of once there is a connection to its broker.
//! - What is known may be out of date. That costs time, and never a record: whoever is sent one passes it on.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use wire::{Payload, Reason, Request, features, response};

use super::connection::Connection;
use super::{Client, Options};
use crate::Error;
use crate::routes::Table;

/// How long what is known is taken for good.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// The same after something went wrong.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// Longest time to connect to a broker that was named: it may be named by an address that means nothing here.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// A broker that could not be reached, or was lost, is not tried for so long.
const AVOID_FOR: Duration = Duration::from_secs(5);
/// Brokers and topics that are remembered; beyond that everything is forgotten and learned anew.
const REMEMBERED_MAX: usize = 1024;

/// Shared by the clones of a client.
#[derive(Debug, Default)]
pub(super) struct Routes {
    topics: Mutex<BTreeMap<Bytes, Arc<OfTopic>>>,
    brokers: Mutex<BTreeMap<Bytes, Broker>>,
}

/// A broker that was named.
#[derive(Debug)]
enum Broker {
    Reached(Connection),
    AvoidedUntil(Instant),
}

/// What is known of one topic.
#[derive(Debug)]
pub(super) struct OfTopic {
    topic: Bytes,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    ways: Option<Arc<Ways>>,
    ask_at: Instant,
    asking: bool,
}

/// How records go.
#[derive(Debug)]
pub(super) struct Ways {
    pub(super) table: Table,
    /// The brokers of ways 1 and up, by address.
    pub(super) others: Vec<(Bytes, Connection)>,
}

impl Ways {
    fn is_like(&self, other: &Self) -> bool {
        let same = |(a, b): (&(Bytes, Connection), &(Bytes, Connection))| a.0 == b.0 && a.1.is_same(&b.1);
        self.table == other.table
            && self.others.len() == other.others.len()
            && self.others.iter().zip(&other.others).all(same)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that holds one of the locks can panic half-way through a change.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Routes {
    /// What is known of a topic, now and later.
    pub(super) fn topic(&self, name: &Bytes) -> Arc<OfTopic> {
        let mut topics = lock(&self.topics);
        if topics.len() >= REMEMBERED_MAX {
            // Whoever has one keeps it.
            topics.clear();
        }
        let new = || {
            let state = State { ways: None, ask_at: Instant::now(), asking: false };
            Arc::new(OfTopic { topic: name.clone(), state: Mutex::new(state) })
        };
        topics.entry(name.clone()).or_insert_with(new).clone()
    }

    /// The connection to a broker, made if there is none and none has failed lately; `None` if it is of no use.
    async fn reach(&self, address: &Bytes, client: &Client) -> Option<Connection> {
        match lock(&self.brokers).get(address) {
            Some(Broker::Reached(connection)) => return Some(connection.clone()),
            Some(Broker::AvoidedUntil(until)) if *until > Instant::now() => return None,
            Some(Broker::AvoidedUntil(_)) | None => {}
        }
        let options = client.options();
        let options = Options {
            address: String::from_utf8(address.to_vec()).ok()?,
            others: Vec::new(),
            connect_timeout: options.connect_timeout.min(CONNECT_WITHIN),
            ..Options::clone(options)
        };
        let connection = Connection::open(options).await.ok();
        // What fits a request of the front has to fit here.
        let connection = connection.filter(|connection| client.connection().is_matched_by(connection));
        let mut brokers = lock(&self.brokers);
        if brokers.len() >= REMEMBERED_MAX {
            brokers.clear();
        }
        let avoided = Broker::AvoidedUntil(Instant::now() + AVOID_FOR);
        let broker = connection.clone().map_or(avoided, Broker::Reached);
        brokers.insert(address.clone(), broker);
        connection
    }

    /// A broker was lost: nothing is sent there for a while.
    pub(super) fn avoid(&self, address: &Bytes) {
        let until = Instant::now() + AVOID_FOR;
        lock(&self.brokers).insert(address.clone(), Broker::AvoidedUntil(until));
    }
}

impl OfTopic {
    /// How records go, if anything is known.
    pub(super) fn ways(&self) -> Option<Arc<Ways>> {
        lock(&self.state).ways.clone()
    }

    /// Whether that is something else than what is in use.
    pub(super) fn is_other(&self, used: Option<&Arc<Ways>>) -> bool {
        match (&lock(&self.state).ways, used) {
            (None, None) => false,
            (Some(known), Some(used)) => !Arc::ptr_eq(known, used),
            (Some(_), None) | (None, Some(_)) => true,
        }
    }

    /// What was known turned out wrong: everything goes by the front until more is.
    pub(super) fn forget(&self) {
        let mut state = lock(&self.state);
        state.ways = None;
        state.ask_at = state.ask_at.min(Instant::now() + ASK_AGAIN);
    }

    /// It is time to ask.
    pub(super) fn ask_soon(&self) {
        let mut state = lock(&self.state);
        state.ask_at = state.ask_at.min(Instant::now());
    }

    /// Whether what is known now leads nothing to a broker.
    pub(super) fn leads_past(&self, address: &Bytes) -> bool {
        let ways = self.ways();
        ways.is_some_and(|ways| ways.others.iter().all(|(other, _)| other != address))
    }

    /// Whether it is time to ask; whoever is told so does, and says what came of it.
    fn is_due(&self) -> bool {
        let mut state = lock(&self.state);
        let is_due = !state.asking && state.ask_at <= Instant::now();
        state.asking |= is_due;
        is_due
    }

    fn learn(&self, learned: Option<Ways>) {
        let mut state = lock(&self.state);
        (state.asking, state.ask_at) = (false, Instant::now() + ASK_EVERY);
        // When nobody answers, what is known stays: it may serve better than the one that was asked.
        let Some(learned) = learned else { return };
        if !state.ways.as_ref().is_some_and(|known| known.is_like(&learned)) {
            state.ways = Some(Arc::new(learned));
        }
    }
}

impl Client {
    /// The number of the range that holds a key now. [`Reason::Migrating`] when the ranges changed while they were listed.
    pub async fn range_of(&self, topic: &str, key: &[u8]) -> Result<u64, Error> {
        let asked = Request::Routes { topic: Some(Bytes::copy_from_slice(topic.as_bytes())) };
        let Payload::Routes(routes) = self.call(asked).await? else { return Err(super::client::mismatch()) };
        let position = Table::new(&routes, &[]).ok_or(Error::Refused(Reason::Unsupported))?.position(key);
        let (_, ranges) = self.topic(topic).await?;
        let mut present = ranges.iter().filter(|range| range.state != response::RangeState::Replaced);
        let holder = present.find(|range| (range.key_start..range.key_end).contains(&position));
        holder.map(|range| range.range).ok_or(Error::Refused(Reason::Migrating))
    }

    /// Has it found out, now and then, where the records of a topic go.
    pub(super) fn look_for_routes(&self, of: &Arc<OfTopic>) {
        let is_wanted = self.options().routes || self.keeps_order();
        if is_wanted && self.connection().has(features::ROUTES) && of.is_due() {
            let (client, of) = (self.clone(), Arc::clone(of));
            tokio::spawn(async move {
                let learned = client.ask_for_routes(&of.topic).await;
                of.learn(learned);
            });
        }
    }

    async fn ask_for_routes(&self, topic: &Bytes) -> Option<Ways> {
        let asked = self.call(Request::Routes { topic: Some(topic.clone()) }).await;
        let Ok(Payload::Routes(routes)) = asked else { return None };
        self.ways(&routes).await
    }

    /// The ways by those of the named brokers that can be reached.
    async fn ways(&self, routes: &response::Routes) -> Option<Ways> {
        let (mut others, mut ways) = (Vec::new(), Vec::new());
        for address in routes.brokers.iter().filter(|_| self.options().routes) {
            let reached = self.routes().reach(address, self).await;
            ways.push(reached.map_or(0, |connection| {
                others.push((address.clone(), connection));
                others.len()
            }));
        }
        Table::new(routes, &ways).map(|table| Ways { table, others })
    }
}
