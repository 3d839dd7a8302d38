//! The traffic of this node's clients over the last few intervals.
//!
//! Clients choose their ids, so the table is bounded. When it is full, the smaller half is summed into one row for
//! each user.
//!
//! Invariants:
//! - No traffic is lost, so a user who spreads a flood over many ids still has the largest sum.
//! - A client with more than 1/300 of any measure keeps its row: fewer than 1,800 can have that much of one of the six.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kafka::ErrorCode;
use types::collections::SharedSort;
use wire::Reason;
use wire::clients::{Identity, Order, Row, TOPICS_MAX, Traffic};

pub(super) const ROWS_MAX: usize = 4096;
/// Rates are averages over this many sweeps.
pub(super) const INTERVALS: usize = 5;
/// A topic's weight halves at each sweep. With this much, even an empty record names it for ten of them.
const TOPIC_WEIGHT_MIN: u64 = 1024;

#[derive(Debug, Default)]
pub(super) struct Table {
    entries: HashMap<Identity, Entry>,
    /// The lengths of the intervals, newest first.
    lengths: [Duration; INTERVALS],
}

#[derive(Debug, Default)]
struct Entry {
    /// The current interval. Its topics and its last error also cover earlier ones.
    tally: Tally,
    /// Newest first.
    earlier: [Traffic; INTERVALS - 1],
    /// The previous sweep's count, which stands in while the current one is incomplete.
    earlier_connections: u32,
}

/// What a client has done since the last sweep.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) traffic: Traffic,
    pub(super) connections: u32,
    pub(super) is_throttled: bool,
    last_error: Option<Failure>,
    topics: Vec<Topic>,
}

#[derive(Debug)]
struct Topic {
    name: Arc<str>,
    weight: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    Native(Reason),
    Kafka(ErrorCode),
    Http(&'static str),
}

/// The result of a sweep.
#[derive(Default)]
pub(super) struct Interval {
    pub(super) rows: Vec<Row>,
    /// The counts of this interval alone.
    pub(super) by_user: HashMap<Arc<str>, Traffic>,
}

impl Table {
    pub(super) fn record(&mut self, identity: Identity, tally: Tally) {
        if self.entries.len() >= ROWS_MAX && !self.entries.contains_key(&identity) {
            self.sum_smaller_half();
        }
        self.entries.entry(identity).or_default().tally.include(tally);
    }

    pub(super) fn finish_interval(&mut self, elapsed: Duration) -> Interval {
        self.lengths.rotate_right(1);
        self.lengths[0] = elapsed;
        let period: Duration = self.lengths.iter().sum();
        self.entries.retain(|_, entry| entry.tally.connections > 0 || entry.traffic() != Traffic::default());
        let mut interval = Interval::default();
        for (identity, entry) in &mut self.entries {
            interval.by_user.entry(identity.user.clone()).or_default().include(&entry.tally.traffic);
            entry.tally.topics.shared_sort_by_key(|topic| Reverse(topic.weight));
            interval.rows.push(entry.row(identity.clone(), period));
            entry.start_interval();
        }
        interval
    }

    fn sum_smaller_half(&mut self) {
        let mut totals = [1_u64; Order::ALL.len()];
        for entry in self.entries.values() {
            for (total, measure) in totals.iter_mut().zip(entry.measures()) {
                *total = total.saturating_add(measure);
            }
        }
        let mut entries = Vec::from_iter(self.entries.drain());
        entries.sort_by_cached_key(|(_, entry)| Reverse(entry.largest_share(&totals)));
        for (rank, (mut identity, entry)) in entries.into_iter().enumerate() {
            if rank >= ROWS_MAX / 2 {
                identity.origin = None;
            }
            // There may be as many users as clients.
            if self.entries.len() >= ROWS_MAX * 3 / 4 && !self.entries.contains_key(&identity) {
                identity = Identity::default();
            }
            self.entries.entry(identity).or_default().include(entry);
        }
    }
}

impl Entry {
    fn traffic(&self) -> Traffic {
        let mut sum = self.tally.traffic;
        for earlier in &self.earlier {
            sum.include(earlier);
        }
        sum
    }

    fn measures(&self) -> [u64; Order::ALL.len()] {
        let traffic = self.traffic();
        let connections = self.tally.connections.max(self.earlier_connections);
        Order::ALL.map(|order| order.measure(&traffic, connections))
    }

    /// In billionths.
    fn largest_share(&self, totals: &[u64]) -> u64 {
        let shares = self.measures().into_iter().zip(totals).map(|(own, total)| own as f64 / *total as f64);
        (shares.fold(0.0, f64::max) * 1e9) as u64
    }

    fn include(&mut self, other: Self) {
        for (own, earlier) in self.earlier.iter_mut().zip(&other.earlier) {
            own.include(earlier);
        }
        self.earlier_connections += other.earlier_connections;
        self.tally.include(other.tally);
    }

    fn row(&self, identity: Identity, period: Duration) -> Row {
        let counts = self.traffic();
        let rate = |count: u64| (count as f64 * 1000.0 / period.as_secs_f64()) as u64;
        Row {
            identity,
            connections: self.tally.connections,
            rates: Traffic {
                requests: rate(counts.requests),
                errors: rate(counts.errors),
                bytes_in: rate(counts.bytes_in),
                bytes_out: rate(counts.bytes_out),
                records_in: rate(counts.records_in),
                records_out: rate(counts.records_out),
            },
            is_throttled: self.tally.is_throttled,
            topics: self.tally.topics.iter().map(|topic| topic.name.clone()).collect(),
            last_error: self.tally.last_error.filter(|_| counts.errors > 0).map(Failure::name),
            ..Row::default()
        }
    }

    fn start_interval(&mut self) {
        self.earlier.rotate_right(1);
        self.earlier[0] = std::mem::take(&mut self.tally.traffic);
        self.earlier_connections = std::mem::take(&mut self.tally.connections);
        self.tally.is_throttled = false;
        for topic in &mut self.tally.topics {
            topic.weight /= 2;
        }
        self.tally.topics.retain(|topic| topic.weight > 0);
    }
}

impl Tally {
    pub(super) fn count_error(&mut self, error: Failure) {
        self.traffic.errors += 1;
        self.last_error = Some(error);
    }

    pub(super) fn count_topic(&mut self, name: &[u8], records: u32, bytes: u64) {
        // An empty reply may name a topic that does not exist, by a name of any length.
        if records > 0 {
            self.weigh_topic(name, bytes.max(TOPIC_WEIGHT_MIN));
        }
    }

    /// A topic that finds no room takes over the lightest one's place and weight. That keeps every topic with more than
    /// an eighth of the total (Space-Saving, by Metwally, Agrawal and El Abbadi).
    fn weigh_topic(&mut self, name: &[u8], weight: u64) {
        if let Some(known) = self.topics.iter_mut().find(|topic| topic.name.as_bytes() == name) {
            known.weight += weight;
            return;
        }
        let name: Arc<str> = String::from_utf8_lossy(name).into();
        if self.topics.len() < TOPICS_MAX {
            self.topics.push(Topic { name, weight });
        } else if let Some(lightest) = self.topics.iter_mut().min_by_key(|topic| topic.weight) {
            lightest.name = name;
            lightest.weight += weight;
        }
    }

    fn include(&mut self, other: Self) {
        self.traffic.include(&other.traffic);
        self.connections += other.connections;
        self.is_throttled |= other.is_throttled;
        self.last_error = other.last_error.or(self.last_error);
        for topic in other.topics {
            self.weigh_topic(topic.name.as_bytes(), topic.weight);
        }
    }
}

impl Failure {
    fn name(self) -> Arc<str> {
        match self {
            Self::Native(reason) => reason.as_str().into(),
            Self::Http(name) => name.into(),
            Self::Kafka(error) => crate::metrics::kafka::error_name(error).into(),
        }
    }
}
