//! Counts what one connection, or one HTTP request, does.

use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use broker::{Fetched, Reply};
use connection::Produced;
use kafka::ErrorCode;
use wire::Reason;
use wire::clients::{Identity, Origin, Protocol};

use super::table::{Failure, Tally};
use super::{Clients, lock};

const SOFTWARE_CHARS_MAX: usize = 64;

/// Clones count for the same connection, which is open until the last one is dropped.
#[derive(Clone, Debug)]
pub struct Activity(Arc<Connection>);

#[derive(Debug)]
pub(super) struct Connection {
    clients: Arc<Clients>,
    number: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    user: Arc<str>,
    origin: Origin,
    tally: Tally,
    /// A pause can outlast many sweeps.
    paused_until: Option<Instant>,
}

impl Activity {
    /// `user` is empty if the client has yet to log in.
    pub fn open(clients: &Arc<Clients>, protocol: Protocol, address: IpAddr, user: Arc<str>) -> Self {
        let origin = Origin { client_id: Arc::default(), address, protocol, software: Arc::default() };
        let state = Mutex::new(State { user, origin, tally: Tally::default(), paused_until: None });
        let number = clients.next_number.fetch_add(1, Relaxed);
        let connection = Arc::new(Connection { clients: clients.clone(), number, state });
        lock(&clients.open).insert(number, Arc::downgrade(&connection));
        Self(connection)
    }

    pub(crate) fn set_user(&self, user: Arc<str>) {
        self.state().user = user;
    }

    /// What the client did before it named its first id counts for that id.
    pub(crate) fn set_client_id(&self, id: &str) {
        let state = self.state();
        if &*state.origin.client_id == id {
            return;
        }
        let had_id = !state.origin.client_id.is_empty();
        drop(state);
        if had_id {
            self.0.report(0);
        }
        self.state().origin.client_id = id.into();
    }

    pub fn set_software(&self, software: &str) {
        self.state().origin.software = String::from_iter(software.chars().take(SOFTWARE_CHARS_MAX)).into();
    }

    pub fn on_received(&self, bytes: usize) {
        self.state().tally.traffic.bytes_in += bytes as u64;
    }

    pub fn on_sent(&self, bytes: usize) {
        self.state().tally.traffic.bytes_out += bytes as u64;
    }

    pub fn on_request(&self) {
        self.state().tally.traffic.requests += 1;
    }

    /// Counts the error or the records of a native reply.
    pub fn on_reply(&self, reply: &Reply, produced: Option<&Produced>) {
        match (reply, produced) {
            (Reply::Failed(reason), _) => self.on_refused(*reason),
            (Reply::Fetched(fetched), _) => self.on_fetched(fetched),
            (Reply::Ok(payload), Some(produced)) => {
                self.on_produced(&produced.topic, payload.stored_count().unwrap_or(0), produced.value_bytes);
            }
            _ => {}
        }
    }

    pub fn on_refused(&self, reason: Reason) {
        let mut state = self.state();
        state.tally.count_error(Failure::Native(reason));
        state.tally.is_throttled |= reason == Reason::RateLimited;
    }

    /// Counts a request that fails before it reaches the node.
    pub fn on_http_error(&self, name: &'static str) {
        self.state().tally.count_error(Failure::Http(name));
    }

    pub(crate) fn on_kafka_response(&self, errors: &[ErrorCode]) {
        let mut state = self.state();
        state.tally.traffic.requests += 1;
        if let Some(error) = errors.first() {
            state.tally.count_error(Failure::Kafka(*error));
        }
    }

    pub(crate) fn on_produced(&self, topic: &[u8], records: u32, bytes: u64) {
        let mut state = self.state();
        state.tally.traffic.records_in += u64::from(records);
        state.tally.count_topic(topic, records, bytes);
    }

    pub(crate) fn on_fetched(&self, fetched: &Fetched) {
        self.on_consumed(&fetched.topic, fetched.count, crate::metrics::stored_bytes(fetched) as u64);
    }

    pub(crate) fn on_consumed(&self, topic: &[u8], records: u32, bytes: u64) {
        let mut state = self.state();
        state.tally.traffic.records_out += u64::from(records);
        state.tally.count_topic(topic, records, bytes);
    }

    pub(crate) fn on_throttled(&self, pause: Duration) {
        let mut state = self.state();
        state.tally.is_throttled = true;
        state.paused_until = state.paused_until.max(Instant::now().checked_add(pause));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }
}

impl Connection {
    /// Moves the counts to the node's table. Only a sweep counts the connection itself.
    pub(super) fn report(&self, connections: u32) {
        let mut state = lock(&self.state);
        let mut tally = std::mem::take(&mut state.tally);
        tally.connections = connections;
        tally.is_throttled |= state.paused_until.is_some_and(|until| until > Instant::now());
        let identity = Identity { user: state.user.clone(), origin: Some(state.origin.clone()) };
        drop(state);
        lock(&self.clients.table).record(identity, tally);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        lock(&self.clients.open).remove(&self.number);
        self.report(0);
    }
}
