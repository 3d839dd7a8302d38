//! A fixed-rate producer and a tailing consumer.
//!
//! The load is open loop, and latency counts from the scheduled send time. This avoids coordinated omission:
//! a stall affects every record it delays.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use hdrhistogram::Histogram;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::load::{self, IDLE_TIMEOUT, Target};
use crate::logs::Log;
use crate::payload::{Records, Verifier};
use crate::session::{Role, Sink};
use crate::socket::Socket;
use crate::workload::{Shape, TAIL_PERIOD};

/// Time for the consumer to subscribe before the first batch is due.
const START_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct TailStats {
    /// Nanoseconds from scheduled send to arrival, for each record due in the measurement window.
    pub(crate) latencies: Histogram<u64>,
    /// The measurement window, extended to the arrival of the last record.
    pub(crate) elapsed: Duration,
}

/// Runs the workload. Fails unless every record is acknowledged and arrives intact exactly once.
pub(crate) async fn run(
    target: &dyn Target,
    shape: Shape,
    [warm_up, measured]: [Duration; 2],
) -> anyhow::Result<TailStats> {
    let producer = Socket::open(target.address(), target.session(Role::Append, 1)).await?;
    let session = target.session(Role::Follow(shape.page_records()), 2);
    let consumer = Socket::open(target.address(), session).await?;
    let schedule = Schedule::new(Instant::now() + START_DELAY, warm_up + measured);
    // A separate task keeps the producer and consumer from blocking each other.
    let mut task = JoinSet::new();
    task.spawn(produce(producer, shape, schedule));
    let produced = async { task.join_next().await.context("producer task is missing")?? };
    let ((), stats) = tokio::try_join!(produced, TailConsumer::new(shape, schedule, warm_up).run(consumer))?;
    Ok(stats)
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
        Self { begin, batches: u64::try_from(batches).expect("the batch count is bounded") }
    }

    fn due(self, batch: u64) -> Instant {
        self.begin + TAIL_PERIOD * u32::try_from(batch).expect("the batch count is bounded")
    }

    /// Emits each batch number when it is due. Uses a thread because runtime timers would add a millisecond
    /// to every latency.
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
    let (mut ticks, mut acks) = (schedule.ticks(), AckCounter(0));
    while acks.0 < schedule.batches {
        tokio::select! {
            Some(batch) = ticks.recv() => {
                let records = Records { connection: 0, first: batch * u64::from(count), count, bytes };
                socket.session.append(Log::FIRST, &records);
            }
            exchanged = timeout(IDLE_TIMEOUT, socket.exchange(&mut acks)) => {
                exchanged.context("timed out waiting for acknowledgements")??;
            }
        }
    }
    Ok(())
}

/// Counts batches.
struct AckCounter(u64);

impl Sink for AckCounter {
    fn on_ack(&mut self, _batch: u64) {
        self.0 += 1;
    }

    fn record(&mut self, _value: &[u8]) {}
}

struct TailConsumer {
    schedule: Schedule,
    batch_records: u64,
    /// End of the warm-up.
    from: Instant,
    verifier: Verifier,
    stats: TailStats,
}

impl TailConsumer {
    fn new(shape: Shape, schedule: Schedule, warm_up: Duration) -> Self {
        let (batch_records, from) = (u64::from(shape.batch_records), schedule.begin + warm_up);
        let verifier = Verifier::new(&[schedule.batches * batch_records], shape.record_bytes);
        let stats =
            TailStats { latencies: load::histogram(), elapsed: schedule.due(schedule.batches) - from };
        Self { schedule, batch_records, from, verifier, stats }
    }

    async fn run(mut self, mut socket: Socket) -> anyhow::Result<TailStats> {
        let end = self.schedule.due(self.schedule.batches) + load::DRAIN_TIMEOUT;
        socket.session.read(Log::FIRST);
        while self.verifier.received() < self.verifier.expected()
            && socket.exchange_by(end, &mut self).await?
        {}
        load::verify(&self.verifier)?;
        Ok(self.stats)
    }

    fn record_arrival(&mut self, sequence: u64, now: Instant) {
        let due = self.schedule.due(sequence / self.batch_records);
        if due >= self.from {
            let nanos = u64::try_from((now - due).as_nanos()).unwrap_or(u64::MAX);
            self.stats.latencies.saturating_record(nanos);
            self.stats.elapsed = self.stats.elapsed.max(now - self.from);
        }
    }
}

impl Sink for TailConsumer {
    fn on_ack(&mut self, _batch: u64) {}

    fn record(&mut self, value: &[u8]) {
        if let Some(sequence) = self.verifier.observe(value) {
            self.record_arrival(sequence, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Workload;

    #[test]
    fn latency_counts_from_when_a_record_was_due() {
        let (begin, ms) = (Instant::now(), Duration::from_millis);
        let mut consumer = TailConsumer::new(Workload::Tail.shape(), Schedule::new(begin, ms(30)), ms(10));
        assert_eq!(consumer.verifier.expected(), 300);
        let mut record_arrival = |sequence, at| {
            consumer.record_arrival(sequence, begin + ms(at));
            let TailStats { latencies, elapsed } = &consumer.stats;
            (latencies.len(), latencies.max() / 1_000_000, *elapsed)
        };
        assert_eq!(record_arrival(99, 12), (0, 0, ms(20)), "that was the warm-up");
        assert_eq!(record_arrival(100, 13), (1, 3, ms(20)));
        assert_eq!(record_arrival(299, 70), (2, 50, ms(60)), "falling behind lowers the rate");
    }
}
