//! A producer on a schedule, and a consumer that follows it.
//!
//! The loop is open: a batch is sent when it is due, whatever is still under way, and latency counts from that time.
//! So a server that stalls pays for every record that had to wait.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use hdrhistogram::Histogram;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cell::{Shape, TAIL_PERIOD};
use crate::load::{self, SILENCE_MAX, Target};
use crate::logs::Log;
use crate::payload::{Ledger, Records};
use crate::session::{Role, Sink};
use crate::socket::Socket;

/// For the consumer to take its place before the first batch is due.
const LEAD: Duration = Duration::from_millis(100);

/// What following came to.
#[derive(Debug)]
pub(crate) struct Followed {
    /// Nanoseconds from when it was due to its arrival, of each record due in the measured time.
    pub(crate) latencies: Histogram<u64>,
    /// The measured time, and as much more as the last of them came behind its end.
    pub(crate) took: Duration,
}

/// Appends and follows; an error unless every record is acknowledged, and arrives once and whole.
pub(crate) async fn run(
    target: &dyn Target,
    shape: Shape,
    [warm_up, measured]: [Duration; 2],
) -> anyhow::Result<Followed> {
    let producer = Socket::open(target.address(), target.session(Role::Append, 1)).await?;
    let following = target.session(Role::Follow(shape.page_records()), 2);
    let consumer = Socket::open(target.address(), following).await?;
    let schedule = Schedule::new(Instant::now() + LEAD, warm_up + measured);
    // A task of its own, so that neither waits for the other.
    let mut task = JoinSet::new();
    task.spawn(produce(producer, shape, schedule));
    let produced = async { task.join_next().await.context("it was started")?? };
    let ((), followed) = tokio::try_join!(produced, Follower::new(shape, schedule, warm_up).run(consumer))?;
    Ok(followed)
}

/// When batches are due.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    begin: Instant,
    batches: u64,
}

impl Schedule {
    fn new(begin: Instant, time: Duration) -> Self {
        let batches = time.as_nanos().div_ceil(TAIL_PERIOD.as_nanos());
        Self { begin, batches: u64::try_from(batches).expect("a cell lasts minutes") }
    }

    fn due(self, batch: u64) -> Instant {
        self.begin + TAIL_PERIOD * u32::try_from(batch).expect("a cell lasts minutes")
    }

    /// Tells each batch when it is due. By a thread: the runtime's timers would add a millisecond to every latency.
    fn ticks(self) -> mpsc::Receiver<u64> {
        let (sender, ticks) = mpsc::channel(1);
        std::thread::spawn(move || {
            (0..self.batches).try_for_each(|batch| {
                std::thread::sleep(self.due(batch).saturating_duration_since(Instant::now()));
                sender.blocking_send(batch)
            })
        });
        ticks
    }
}

async fn produce(mut socket: Socket, shape: Shape, schedule: Schedule) -> anyhow::Result<()> {
    let Shape { batch_records: count, record_bytes: bytes, .. } = shape;
    let (mut ticks, mut acknowledged) = (schedule.ticks(), Acknowledged(0));
    while acknowledged.0 < schedule.batches {
        tokio::select! {
            Some(batch) = ticks.recv() => {
                let records = Records { connection: 0, first: batch * u64::from(count), count, bytes };
                socket.session.append(Log::FIRST, &records);
            }
            exchanged = timeout(SILENCE_MAX, socket.exchange(&mut acknowledged)) => {
                exchanged.context("what was sent is not acknowledged")??;
            }
        }
    }
    Ok(())
}

/// Counts batches.
struct Acknowledged(u64);

impl Sink for Acknowledged {
    fn acknowledged(&mut self, _batch: u64) {
        self.0 += 1;
    }

    fn record(&mut self, _value: &[u8]) {}
}

/// The consumer's books.
struct Follower {
    schedule: Schedule,
    batch_records: u64,
    /// What is due before this is the warm-up.
    from: Instant,
    ledger: Ledger,
    followed: Followed,
}

impl Follower {
    fn new(shape: Shape, schedule: Schedule, warm_up: Duration) -> Self {
        let (batch_records, from) = (u64::from(shape.batch_records), schedule.begin + warm_up);
        let ledger = Ledger::new(&[schedule.batches * batch_records], shape.record_bytes);
        let followed = Followed { latencies: load::histogram(), took: schedule.due(schedule.batches) - from };
        Self { schedule, batch_records, from, ledger, followed }
    }

    async fn run(mut self, mut socket: Socket) -> anyhow::Result<Followed> {
        let end = self.schedule.due(self.schedule.batches) + load::LAST_ANSWERS;
        socket.session.read(Log::FIRST);
        while self.ledger.taken() < self.ledger.wanted() && socket.exchange_by(end, &mut self).await? {}
        load::prove(&self.ledger)?;
        Ok(self.followed)
    }

    fn arrived(&mut self, sequence: u64, now: Instant) {
        let due = self.schedule.due(sequence / self.batch_records);
        if due >= self.from {
            let nanos = u64::try_from((now - due).as_nanos()).unwrap_or(u64::MAX);
            self.followed.latencies.saturating_record(nanos);
            self.followed.took = self.followed.took.max(now - self.from);
        }
    }
}

impl Sink for Follower {
    fn acknowledged(&mut self, _batch: u64) {}

    fn record(&mut self, value: &[u8]) {
        if let Some(sequence) = self.ledger.see(value) {
            self.arrived(sequence, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cell::Cell;

    #[test]
    fn latency_counts_from_when_a_record_was_due() {
        let (begin, ms) = (Instant::now(), Duration::from_millis);
        let mut follower = Follower::new(Cell::Tail.shape(), Schedule::new(begin, ms(30)), ms(10));
        assert_eq!(follower.ledger.wanted(), 300);
        let mut arrived = |sequence, at| {
            follower.arrived(sequence, begin + ms(at));
            let Followed { latencies, took } = &follower.followed;
            (latencies.len(), latencies.max() / 1_000_000, *took)
        };
        assert_eq!(arrived(99, 12), (0, 0, ms(20)), "that was the warm-up");
        assert_eq!(arrived(100, 13), (1, 3, ms(20)));
        assert_eq!(arrived(299, 70), (2, 50, ms(60)), "falling behind lowers the rate");
    }
}
