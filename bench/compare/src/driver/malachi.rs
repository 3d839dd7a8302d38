//! Drives Malachi with the Rust client and its default options.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, BufMut as _};
use client::{
    Batch, BufferedProducer, Client, Error, Event, Options, Producer, Record, Start, StreamConsumer,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use load::pacer::Timer;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::DriverArguments;
use crate::workload::NODES;

const HEADER_BYTES: usize = 16;
/// Room for a record's lengths and timestamp.
const FRAMING_BYTES: usize = 32;
const FILLER_OFFSETS: usize = 1 << 20;
const KEYS_PER_LANE: usize = 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const READ_TIMEOUT: Duration = Duration::from_secs(30);

static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| load::random_bytes(2 * FILLER_OFFSETS));

pub(crate) async fn serve() -> Result<()> {
    writeln!(io::stdout(), "Rust client {}", env!("CARGO_PKG_VERSION"))?;
    let job = DriverArguments::decode(&io::stdin().lines().next().context("no command")??)?;
    if let Err(error) = Box::pin(run(job)).await {
        writeln!(io::stdout(), "error {}", format!("{error:#}").replace('\n', " "))?;
    }
    Ok(())
}

fn reply(numbers: &[u64]) -> io::Result<()> {
    writeln!(io::stdout(), "{}", numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" "))
}

/// What the lanes and the consumers share.
struct Load {
    job: DriverArguments,
    state: Mutex<State>,
}

struct State {
    origin: Instant,
    /// Acknowledged minus delivered records. A delivery can overtake its acknowledgement.
    unread: i64,
    /// Each stream's next sequence number.
    expected: Vec<u32>,
    acknowledgements: Vec<u64>,
    deliveries: Vec<u64>,
    /// Empty until the start.
    rates: Vec<u64>,
}

impl Load {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn on_acknowledged(&self, records: usize) {
        let state = &mut *self.state();
        state.unread += records as i64;
        if let Some(rate) = state.rates.get_mut(state.origin.elapsed().as_secs() as usize) {
            *rate += records as u64;
        }
    }

    async fn wait_for_consumers(&self, lag: u64) -> Result<()> {
        let start = Instant::now();
        while self.state().unread > lag as i64 {
            ensure!(start.elapsed() < READ_TIMEOUT, "acknowledged records were not delivered");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

async fn run(job: DriverArguments) -> Result<()> {
    let shape = job.shape;
    let origin = Instant::now();
    let expected = vec![0; shape.lanes * KEYS_PER_LANE];
    let state = State {
        origin,
        unread: 0,
        expected,
        acknowledgements: Vec::new(),
        deliveries: Vec::new(),
        rates: Vec::new(),
    };
    let load = Arc::new(Load { job, state: Mutex::new(state) });
    let clients = stream::iter(0..shape.producers).map(|number| connect(&load.job, number % NODES));
    let clients: Vec<Client> = clients.buffered(4).try_collect().await?;
    let mut consumers = JoinSet::new();
    for number in 0..shape.topics {
        let builder = clients[number % clients.len()].stream_consumer(&topic(&load.job, number));
        consumers.spawn(consume(load.clone(), Box::pin(builder.start(Start::End).open()).await?));
    }
    tokio::select! {
        result = produce(&load, &clients) => result?,
        Some(result) = consumers.join_next() => result??,
    }
    let state = load.state();
    ensure!(state.unread == 0, "more records were delivered than acknowledged");
    reply(&state.acknowledgements)?;
    reply(&state.deliveries)?;
    Ok(reply(&state.rates)?)
}

fn topic(job: &DriverArguments, number: usize) -> String {
    format!("{}{number}", job.prefix)
}

/// Never 0, which marks the records that are not sampled.
fn micros(origin: Instant) -> u64 {
    origin.elapsed().as_micros() as u64 + 1
}

async fn connect(job: &DriverArguments, node: usize) -> Result<Client, Error> {
    let mut fallback_addresses: Vec<String> = job.native_addresses.split(',').map(str::to_owned).collect();
    let options = Options::new(fallback_addresses.remove(node), "admin", "admin123");
    Box::pin(Client::connect_with(Options { fallback_addresses, ..options })).await
}

async fn produce(load: &Arc<Load>, clients: &[Client]) -> Result<()> {
    let job = &load.job;
    let shape = load.job.shape;
    let keyed = clients.iter().filter(|_| shape.partitions > 1);
    let keyed: Vec<BufferedProducer> = keyed.map(|client| client.buffered_producer(&topic(job, 0))).collect();
    let mut lanes = Vec::new();
    for id in 0..shape.lanes {
        let topics = (id % shape.topics..shape.topics).step_by(shape.lanes);
        let producers =
            topics.map(|number| clients[id % clients.len()].producer(&topic(job, number), 1)).collect();
        let keyed = keyed.get(id % clients.len()).cloned();
        let mut lane = Lane { load: load.clone(), id, producers, keyed, sequences: vec![0; KEYS_PER_LANE] };
        for turn in 0..lane.producers.len() {
            lane.send(turn, 1, 0).await?;
        }
        lanes.push(lane);
    }
    load.wait_for_consumers(0).await?;
    reply(&[])?;
    load.state().origin = Instant::now();
    load.state().rates = vec![0; Duration::from_micros(job.micros).as_secs() as usize];
    let mut lanes: JoinSet<_> = lanes.into_iter().map(Lane::run).collect();
    while let Some(result) = lanes.join_next().await {
        result??;
    }
    load.wait_for_consumers(0).await
}

struct Lane {
    load: Arc<Load>,
    id: usize,
    /// One for each of the lane's topics.
    producers: Vec<Producer>,
    /// Takes the records instead if they have keys. It batches those of many lanes, as Kafka's producer does.
    keyed: Option<BufferedProducer>,
    sequences: Vec<u32>,
}

impl Lane {
    async fn run(mut self) -> Result<()> {
        let DriverArguments { shape, lag, micros: end, .. } = self.load.job;
        let origin = self.load.state().origin;
        let mut timer = Timer::new()?;
        for turn in 0.. {
            self.load.wait_for_consumers(lag).await?;
            let due = (turn * shape.lanes + self.id + 1) as u64 * shape.period;
            let now = micros(origin);
            let mut sent = if shape.period > 0 { due } else { now };
            if sent >= end {
                break;
            } else if due > now {
                timer.sleep_until(origin + Duration::from_micros(due)).await?;
                sent = micros(origin);
            }
            self.send(turn, shape.batch, sent).await?;
            self.load.state().acknowledgements.extend([sent, micros(origin)]);
        }
        Ok(())
    }

    async fn send(&mut self, turn: usize, records: usize, sent: u64) -> Result<(), Error> {
        let shape = self.load.job.shape;
        let mut next = |value: &mut Vec<u8>, slot: usize, number: usize| {
            let stream = (self.id + slot * shape.lanes) as u32;
            fill(value, stream, self.sequences[slot], if number == records { sent } else { 0 }, shape.bytes);
            self.sequences[slot] += 1;
        };
        if let Some(producer) = &self.keyed {
            let random = RandomState::new();
            let mut receipts = Vec::new();
            for number in 1..=records {
                let mut value = Vec::with_capacity(shape.bytes);
                next(&mut value, random.hash_one(number) as usize % KEYS_PER_LANE, number);
                let value = bytes::Bytes::from(value);
                let record = Record { key: Some(value.slice(..4)), value, timestamp: 0, headers: Vec::new() };
                receipts.push(producer.send(record).await?);
            }
            for receipt in receipts {
                receipt.stored().await?;
                self.load.on_acknowledged(1);
            }
        } else {
            let slot = turn % self.producers.len();
            let mut value = Vec::with_capacity(shape.bytes);
            let mut batch = Batch::with_capacity(records * (shape.bytes + FRAMING_BYTES));
            for number in 1..=records {
                next(&mut value, slot, number);
                batch.push_parts(None, &value, 0);
            }
            self.producers[slot].send(batch).await?;
            self.producers[slot].flush().await?;
            self.load.on_acknowledged(records);
        }
        Ok(())
    }
}

/// Verifies a topic's records. Returns only on failure.
async fn consume(load: Arc<Load>, mut consumer: StreamConsumer) -> Result<()> {
    loop {
        let records = match consumer.next().await.context("the consumer ended")?? {
            Event::Records(records) => records,
            lost @ Event::Lost(_) => bail!("{lost}"),
            _ => continue,
        };
        let state = &mut *load.state();
        for record in records.iter() {
            let sent = verify(&record.value, load.job.shape.bytes, &mut state.expected);
            if let sent @ 1.. = sent.context("a record is corrupt or out of sequence")? {
                state.deliveries.extend([sent, micros(state.origin)]);
            }
            state.unread -= 1;
        }
    }
}

fn filler(stream: u32, sequence: u32, bytes: usize) -> &'static [u8] {
    &POOL[(stream as usize * 7919 + sequence as usize * 1031) % FILLER_OFFSETS..][..bytes - HEADER_BYTES]
}

fn fill(value: &mut Vec<u8>, stream: u32, sequence: u32, sent: u64, bytes: usize) {
    value.clear();
    value.put_u32(stream);
    value.put_u32(sequence);
    value.put_u64(sent);
    value.put_slice(filler(stream, sequence, bytes));
}

/// Returns the time of sending if the value is intact and the next of its stream.
fn verify(value: &[u8], bytes: usize, expected: &mut [u32]) -> Option<u64> {
    let (mut header, rest) = value.split_at_checked(HEADER_BYTES)?;
    let stream = header.get_u32();
    let sequence = header.get_u32();
    let sent = header.get_u64();
    let next = expected.get_mut(stream as usize)?;
    (*next == sequence && rest == filler(stream, sequence, bytes)).then(|| {
        *next += 1;
        sent
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_back_rejects_gaps_repetitions_and_corruption() {
        let mut value = Vec::new();
        let mut expected = [0, 5];
        fill(&mut value, 1, 5, 77, 100);
        assert_eq!(verify(&value, 100, &mut expected), Some(77));
        assert_eq!(verify(&value, 100, &mut expected), None);
        assert_eq!(verify(&value, 100, &mut [0, 4]), None);
        assert_eq!(verify(&value[..99], 100, &mut [0, 5]), None);
        value[99] ^= 1;
        assert_eq!(verify(&value, 100, &mut [0, 5]), None);
    }
}
