//! Load on a server, and reading back what it acknowledged.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cell::Shape;
use crate::logs::{self, Log};
use crate::payload::{Ledger, Records};
use crate::session::{Role, Session, Sink};
use crate::socket::Socket;

/// Longest latency that is told from longer ones.
const LATENCY_NANOS_MAX: u64 = 120_000_000_000;
/// Longest wait, after the sending ended, for what is under way.
pub(crate) const LAST_ANSWERS: Duration = Duration::from_secs(60);
/// Longest silence of a server that has records to give.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(20);

/// A server that listens, and how one speaks to it.
pub(crate) trait Target: Sync {
    fn address(&self) -> SocketAddr;
    /// A session that was not opened yet. `number` is another one for each connection.
    fn session(&self, role: Role, number: u64) -> Box<dyn Session>;
}

/// When sending ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    /// After a warm-up, which is not measured, and a time that is.
    Time { warm_up: Duration, measured: Duration },
    /// When each connection has sent so many records.
    Records(u64),
}

/// What appending came to.
#[derive(Debug)]
pub(crate) struct Appended {
    /// Records sent by each connection. All of them are acknowledged.
    pub(crate) sent: Vec<u64>,
    /// Records acknowledged in the measured time.
    pub(crate) records: u64,
    /// Nanoseconds from a batch's sending to its acknowledgement, of those.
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

/// Appends on all connections at once, each sending another batch for each that is acknowledged. Each has sent
/// `sent` records before.
pub(crate) async fn append(
    sockets: Vec<Socket>,
    shape: Shape,
    sent: u64,
    until: Until,
) -> anyhow::Result<Appended> {
    let begin = Instant::now();
    let (limit, from, end) = match until {
        Until::Time { warm_up, measured } => (u64::MAX, begin + warm_up, begin + warm_up + measured),
        Until::Records(records) => (records, begin, begin + LAST_ANSWERS),
    };
    let mut tasks = JoinSet::new();
    for (connection, socket) in (0..).zip(sockets) {
        let books = Books::new(from, end);
        let appender = Appender { socket, shape, connection, sent, books, limit };
        tasks.spawn(timeout(end - begin + LAST_ANSWERS, appender.run()));
    }
    let mut all = Appended { sent: vec![0; shape.connections as usize], records: 0, latencies: histogram() };
    while let Some(done) = tasks.join_next().await {
        let appender = done?.context("what was sent is not acknowledged")??;
        all.sent[appender.connection as usize] = appender.sent;
        all.records += appender.books.batches * u64::from(shape.batch_records);
        all.latencies.add(&appender.books.latencies)?;
    }
    Ok(all)
}

/// Writes a batch to each of many logs, since a server may put off making one until then. Gives the records that each
/// connection has sent.
pub(crate) async fn prime(target: &dyn Target, shape: Shape) -> anyhow::Result<u64> {
    if shape.logs == 1 {
        return Ok(0);
    }
    let records = u64::from(shape.logs.div_ceil(shape.connections) * shape.batch_records);
    append(connect(target, shape, Role::Append).await?, shape, 0, Until::Records(records)).await?;
    Ok(records)
}

/// For latencies in nanoseconds.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, LATENCY_NANOS_MAX, 3).expect("the bounds are far apart")
}

/// One connection that appends.
struct Appender {
    socket: Socket,
    shape: Shape,
    connection: u32,
    sent: u64,
    /// Records at which it stops.
    limit: u64,
    books: Books,
}

impl Appender {
    async fn run(mut self) -> anyhow::Result<Self> {
        loop {
            self.send();
            if self.books.in_flight() == 0 {
                return Ok(self);
            }
            self.socket.exchange(&mut self.books).await?;
        }
    }

    fn send(&mut self) {
        let Shape { in_flight, batch_records: count, record_bytes: bytes, .. } = self.shape;
        while self.books.in_flight() < in_flight && self.sent < self.limit {
            let now = Instant::now();
            if now >= self.books.end {
                return;
            }
            let records = Records { connection: self.connection, first: self.sent, count, bytes };
            self.socket.session.append(Log::of(self.shape, self.connection, self.sent), &records);
            self.sent += u64::from(count);
            self.books.under_way.push_back(Some(now));
        }
    }
}

/// When batches were sent, and how long they took.
#[derive(Debug)]
struct Books {
    /// Of the batches from number `first` on, those without an acknowledgement.
    under_way: VecDeque<Option<Instant>>,
    first: u64,
    /// Acknowledged though a batch before them is not.
    early: usize,
    from: Instant,
    end: Instant,
    /// Acknowledged in the measured time.
    batches: u64,
    latencies: Histogram<u64>,
}

impl Books {
    /// What is acknowledged between the two is measured.
    fn new(from: Instant, end: Instant) -> Self {
        let (under_way, latencies) = (VecDeque::new(), histogram());
        Self { under_way, first: 0, early: 0, from, end, batches: 0, latencies }
    }

    fn in_flight(&self) -> usize {
        self.under_way.len() - self.early
    }

    fn acknowledged_at(&mut self, batch: u64, now: Instant) {
        let index = batch.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        let place = index.and_then(|index| self.under_way.get_mut(index));
        // One that is told of again was counted.
        let Some(sent) = place.and_then(Option::take) else { return };
        self.early += 1;
        while let Some(None) = self.under_way.front() {
            self.under_way.pop_front();
            self.first += 1;
            self.early -= 1;
        }
        if (self.from..self.end).contains(&now) {
            let nanos = u64::try_from((now - sent).as_nanos()).unwrap_or(u64::MAX);
            self.latencies.saturating_record(nanos);
            self.batches += 1;
        }
    }
}

impl Sink for Books {
    fn acknowledged(&mut self, batch: u64) {
        self.acknowledged_at(batch, Instant::now());
    }

    fn record(&mut self, _value: &[u8]) {}
}

impl Sink for Ledger {
    fn acknowledged(&mut self, _batch: u64) {}

    fn record(&mut self, value: &[u8]) {
        self.see(value);
    }
}

/// A connection that reads the logs from their beginning, as often as it is asked to.
pub(crate) struct Reading {
    socket: Socket,
}

impl Reading {
    pub(crate) async fn open(target: &dyn Target, shape: Shape) -> anyhow::Result<Self> {
        let session = target.session(Role::Read(shape.page_records()), u64::from(u32::MAX));
        Ok(Self { socket: Socket::open(target.address(), session).await? })
    }

    /// Reads everything; an error when anything is missing, damaged or there twice. Gives the time it took.
    pub(crate) async fn read(&mut self, appended: &Appended, shape: Shape) -> anyhow::Result<Duration> {
        let mut ledger = Ledger::new(&appended.sent, shape.record_bytes);
        let filled = logs::filled(shape, &appended.sent);
        let begin = Instant::now();
        for (log, records) in filled {
            if !self.take(log, records, &mut ledger).await? {
                break;
            }
        }
        let elapsed = begin.elapsed();
        prove(&ledger)?;
        Ok(elapsed)
    }

    /// Reads a log; whether it gave so many records. Empty pages are silence too.
    async fn take(&mut self, log: Log, records: u64, ledger: &mut Ledger) -> anyhow::Result<bool> {
        let wanted = ledger.taken() + records;
        self.socket.session.read(log);
        while ledger.taken() < wanted {
            let (taken, end) = (ledger.taken(), Instant::now() + SILENCE_MAX);
            while ledger.taken() == taken {
                if !self.socket.exchange_by(end, ledger).await? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// An error when anything is missing, damaged or there twice.
pub(crate) fn prove(ledger: &Ledger) -> anyhow::Result<()> {
    let complaint = ledger.complaint();
    ensure!(complaint.is_none(), "void: {}", complaint.unwrap_or_default());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_acknowledged_in_the_measured_time_counts_once() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let mut books = Books::new(at(10), at(20));
        books.under_way.extend((0..5).map(|_| Some(at(5))));
        books.acknowledged_at(1, at(9));
        assert_eq!((books.in_flight(), books.batches), (4, 0), "that was the warm-up");
        books.acknowledged_at(2, at(10));
        books.acknowledged_at(2, at(11));
        books.acknowledged_at(9, at(11));
        assert_eq!((books.in_flight(), books.batches, books.first), (3, 1, 0));
        books.acknowledged_at(0, at(19));
        assert_eq!((books.in_flight(), books.batches, books.first), (2, 2, 3));
        books.acknowledged_at(0, at(19));
        books.acknowledged_at(4, at(20));
        books.acknowledged_at(3, at(21));
        assert_eq!((books.in_flight(), books.batches, books.first), (0, 2, 5));
        let milliseconds = books.latencies.max() / 1_000_000;
        assert_eq!((books.latencies.len(), milliseconds), (2, 14));
    }
}
