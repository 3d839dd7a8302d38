//! Generates load and reads back the acknowledged records.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::logs::{self, Log};
use crate::payload::{Records, Verifier};
use crate::session::{Role, Session, Sink};
use crate::socket::Socket;
use crate::workload::Shape;

/// Upper bound of the latency histogram.
const LATENCY_NANOS_MAX: u64 = 120_000_000_000;
/// How long to wait for in-flight requests after sending stops.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a server may make no progress while records are outstanding.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A running server and its protocol driver.
pub(crate) trait Target: Sync {
    fn address(&self) -> SocketAddr;
    /// Creates an unopened session. `number` must be unique per connection.
    fn session(&self, role: Role, number: u64) -> Box<dyn Session>;
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum StopCondition {
    /// Stop after the warm-up and the measurement window.
    Time { warm_up: Duration, measured: Duration },
    /// Stop when each connection has sent this many records.
    Records(u64),
}

#[derive(Debug)]
pub(crate) struct AppendStats {
    /// Records sent by each connection. All of them are acknowledged.
    pub(crate) sent: Vec<u64>,
    /// Records acknowledged in the measured time.
    pub(crate) records: u64,
    /// Send-to-acknowledgement latency of each measured batch, in nanoseconds.
    pub(crate) latencies: Histogram<u64>,
}

/// Opens the connections of a load, one after the other.
pub(crate) async fn connect(target: &dyn Target, shape: Shape, role: Role) -> anyhow::Result<Vec<Socket>> {
    let mut sockets = Vec::new();
    for connection in 0..shape.connections {
        let session = target.session(role, u64::from(connection) + 1);
        sockets.push(Socket::open(target.address(), session).await?);
    }
    Ok(sockets)
}

/// Runs a closed-loop producer on each connection. `sent` is the number of records each connection has
/// already sent.
pub(crate) async fn append(
    sockets: Vec<Socket>,
    shape: Shape,
    sent: u64,
    until: StopCondition,
) -> anyhow::Result<AppendStats> {
    let begin = Instant::now();
    let (limit, from, end) = match until {
        StopCondition::Time { warm_up, measured } => (u64::MAX, begin + warm_up, begin + warm_up + measured),
        StopCondition::Records(records) => (records, begin, begin + DRAIN_TIMEOUT),
    };
    let mut tasks = JoinSet::new();
    for (connection, socket) in (0..).zip(sockets) {
        let tracker = LatencyTracker::new(from, end);
        let appender = Appender { socket, shape, connection, sent, tracker, limit };
        tasks.spawn(timeout(end - begin + DRAIN_TIMEOUT, appender.run()));
    }
    let mut all =
        AppendStats { sent: vec![0; shape.connections as usize], records: 0, latencies: histogram() };
    while let Some(done) = tasks.join_next().await {
        let appender = done?.context("timed out waiting for acknowledgements")??;
        all.sent[appender.connection as usize] = appender.sent;
        all.records += appender.tracker.batches * u64::from(shape.batch_records);
        all.latencies.add(&appender.tracker.latencies)?;
    }
    Ok(all)
}

/// Writes one batch to each log of a multi-log workload, because a server may create logs lazily. Returns the
/// records sent per connection.
pub(crate) async fn prime(target: &dyn Target, shape: Shape) -> anyhow::Result<u64> {
    if shape.logs == 1 {
        return Ok(0);
    }
    let records = u64::from(shape.logs.div_ceil(shape.connections) * shape.batch_records);
    append(connect(target, shape, Role::Append).await?, shape, 0, StopCondition::Records(records)).await?;
    Ok(records)
}

/// Creates a histogram for latencies in nanoseconds.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, LATENCY_NANOS_MAX, 3).expect("the bounds are far apart")
}

/// One connection that appends.
struct Appender {
    socket: Socket,
    shape: Shape,
    connection: u32,
    sent: u64,
    /// Number of records after which sending stops.
    limit: u64,
    tracker: LatencyTracker,
}

impl Appender {
    async fn run(mut self) -> anyhow::Result<Self> {
        loop {
            self.send();
            if self.tracker.in_flight() == 0 {
                return Ok(self);
            }
            self.socket.exchange(&mut self.tracker).await?;
        }
    }

    fn send(&mut self) {
        let Shape { in_flight, batch_records: count, record_bytes: bytes, .. } = self.shape;
        while self.tracker.in_flight() < in_flight && self.sent < self.limit {
            let now = Instant::now();
            if now >= self.tracker.end {
                return;
            }
            let records = Records { connection: self.connection, first: self.sent, count, bytes };
            self.socket.session.append(Log::for_record(self.shape, self.connection, self.sent), &records);
            self.sent += u64::from(count);
            self.tracker.send_times.push_back(Some(now));
        }
    }
}

/// When batches were sent, and how long they took.
#[derive(Debug)]
struct LatencyTracker {
    /// Send time of each batch from number `first` onwards; `None` once acknowledged.
    send_times: VecDeque<Option<Instant>>,
    first: u64,
    /// Batches acknowledged while an earlier batch is still in flight.
    acked_out_of_order: usize,
    from: Instant,
    end: Instant,
    /// Batches acknowledged in the measurement window.
    batches: u64,
    latencies: Histogram<u64>,
}

impl LatencyTracker {
    /// Measures the acknowledgements that arrive in `from..end`.
    fn new(from: Instant, end: Instant) -> Self {
        let (send_times, latencies) = (VecDeque::new(), histogram());
        Self { send_times, first: 0, acked_out_of_order: 0, from, end, batches: 0, latencies }
    }

    fn in_flight(&self) -> usize {
        self.send_times.len() - self.acked_out_of_order
    }

    fn record_ack(&mut self, batch: u64, now: Instant) {
        let index = batch.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        let slot = index.and_then(|index| self.send_times.get_mut(index));
        // Ignore duplicate acknowledgements.
        let Some(sent) = slot.and_then(Option::take) else { return };
        self.acked_out_of_order += 1;
        while let Some(None) = self.send_times.front() {
            self.send_times.pop_front();
            self.first += 1;
            self.acked_out_of_order -= 1;
        }
        if (self.from..self.end).contains(&now) {
            let nanos = u64::try_from((now - sent).as_nanos()).unwrap_or(u64::MAX);
            self.latencies.saturating_record(nanos);
            self.batches += 1;
        }
    }
}

impl Sink for LatencyTracker {
    fn on_ack(&mut self, batch: u64) {
        self.record_ack(batch, Instant::now());
    }

    fn record(&mut self, _value: &[u8]) {}
}

impl Sink for Verifier {
    fn on_ack(&mut self, _batch: u64) {}

    fn record(&mut self, value: &[u8]) {
        self.observe(value);
    }
}

/// A connection that can read the logs from the start repeatedly.
pub(crate) struct LogReader {
    socket: Socket,
}

impl LogReader {
    pub(crate) async fn open(target: &dyn Target, shape: Shape) -> anyhow::Result<Self> {
        let session = target.session(Role::Read(shape.page_records()), u64::from(u32::MAX));
        Ok(Self { socket: Socket::open(target.address(), session).await? })
    }

    /// Reads all logs and returns the elapsed time. Fails if a record is missing, corrupt or duplicated.
    pub(crate) async fn read(&mut self, appended: &AppendStats, shape: Shape) -> anyhow::Result<Duration> {
        let mut verifier = Verifier::new(&appended.sent, shape.record_bytes);
        let counts = logs::record_counts(shape, &appended.sent);
        let begin = Instant::now();
        for (log, records) in counts {
            if !self.read_log(log, records, &mut verifier).await? {
                break;
            }
        }
        let elapsed = begin.elapsed();
        verify(&verifier)?;
        Ok(elapsed)
    }

    /// Reads `records` records from a log. Returns `false` on an idle timeout; empty pages do not count as
    /// progress.
    async fn read_log(&mut self, log: Log, records: u64, verifier: &mut Verifier) -> anyhow::Result<bool> {
        let expected = verifier.received() + records;
        self.socket.session.read(log);
        while verifier.received() < expected {
            let (received, end) = (verifier.received(), Instant::now() + IDLE_TIMEOUT);
            while verifier.received() == received {
                if !self.socket.exchange_by(end, verifier).await? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// Fails if a record is missing, corrupt or duplicated.
pub(crate) fn verify(verifier: &Verifier) -> anyhow::Result<()> {
    let mismatch = verifier.mismatch();
    ensure!(mismatch.is_none(), "verification failed: {}", mismatch.unwrap_or_default());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_in_measurement_window_count_once() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let mut tracker = LatencyTracker::new(at(10), at(20));
        tracker.send_times.extend((0..5).map(|_| Some(at(5))));
        tracker.record_ack(1, at(9));
        assert_eq!((tracker.in_flight(), tracker.batches), (4, 0), "that was the warm-up");
        tracker.record_ack(2, at(10));
        tracker.record_ack(2, at(11));
        tracker.record_ack(9, at(11));
        assert_eq!((tracker.in_flight(), tracker.batches, tracker.first), (3, 1, 0));
        tracker.record_ack(0, at(19));
        assert_eq!((tracker.in_flight(), tracker.batches, tracker.first), (2, 2, 3));
        tracker.record_ack(0, at(19));
        tracker.record_ack(4, at(20));
        tracker.record_ack(3, at(21));
        assert_eq!((tracker.in_flight(), tracker.batches, tracker.first), (0, 2, 5));
        let milliseconds = tracker.latencies.max() / 1_000_000;
        assert_eq!((tracker.latencies.len(), milliseconds), (2, 14));
    }
}
