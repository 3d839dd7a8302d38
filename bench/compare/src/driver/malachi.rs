//! Drives Malachi with the Rust client and its default options.

use std::io::{self, Write as _};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, BufMut as _};
use client::{Batch, Client, Depth, Error, Fetch, Options, Producer, Reason};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use load::pacer::Timer;

use super::Job;

const HEADER_BYTES: usize = 16;
/// Room for a record's lengths and timestamp.
const FRAMING_BYTES: usize = 32;
const FILLER_OFFSETS: usize = 1 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(30);

static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| load::random_bytes(2 * FILLER_OFFSETS));

pub(crate) async fn serve() -> Result<()> {
    writeln!(io::stdout(), "Rust client {}", env!("CARGO_PKG_VERSION"))?;
    // Waits on another thread, so that the last job's connections can close.
    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        match Box::pin(run(&line?)).await {
            Ok(numbers) => reply(&numbers)?,
            Err(error) => writeln!(io::stdout(), "error {}", format!("{error:#}").replace('\n', " "))?,
        }
    }
    Ok(())
}

fn reply(numbers: &[u64]) -> io::Result<()> {
    writeln!(io::stdout(), "{}", numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" "))
}

async fn run(line: &str) -> Result<Vec<u64>> {
    let (command, job) = &Job::decode(line)?;
    let client = &connect(job, 0).await?;
    let topics = stream::iter(0..job.shape.topics).map(|number| Ok(topic(job, number)));
    match command.as_str() {
        "create" => {
            let members = client.ring().await?.vnodes.first().map_or(0, |vnode| vnode.members.len());
            ensure!(members == nodes(job), "the cluster has not formed");
            let create = |name: String| async move {
                match client.create_topic(&name, 0).await {
                    Err(Error::Refused(Reason::AlreadyExists)) => Ok(()),
                    result => result,
                }
            };
            topics.try_for_each_concurrent(16, create).await?;
        }
        "delete" => topics.try_for_each(|name| async move { client.purge_topic(&name, false).await }).await?,
        "produce" => return produce(job, client).await,
        "read" => {
            let mut first = None;
            for (number, count) in job.counts.split_terminator(',').enumerate() {
                read(job, client, number, count.parse()?, |_| _ = first.get_or_insert_with(Instant::now))
                    .await?;
            }
            return Ok(vec![first.map_or(0, micros)]);
        }
        _ => bail!("unknown command"),
    }
    Ok(Vec::new())
}

fn nodes(job: &Job) -> usize {
    job.addresses.split(',').count()
}

fn topic(job: &Job, number: usize) -> String {
    format!("{}{number}", job.prefix)
}

/// Never 0, which marks the records sent before the start.
fn micros(origin: Instant) -> u64 {
    origin.elapsed().as_micros() as u64 + 1
}

async fn connect(job: &Job, node: usize) -> Result<Client, Error> {
    let mut fallback_addresses: Vec<String> = job.addresses.split(',').map(str::to_owned).collect();
    let options = Options::new(fallback_addresses.remove(node), "admin", "admin123");
    Box::pin(Client::connect_with(Options { fallback_addresses, ..options })).await
}

/// The node that is the first topic's primary.
async fn primary(job: &Job, client: &Client) -> Result<u64> {
    let segment = client.segments(&topic(job, 0), Depth::Metadata).await?.pop().context("no segment")?;
    ensure!(segment.replicas.len() == nodes(job), "the topic is under-replicated");
    for node in 1..nodes(job) {
        if connect(job, node).await?.cluster().await?.responder == segment.replicas[0].node {
            return Ok(node as u64);
        }
    }
    Ok(0)
}

/// One lane's records to one topic.
struct Writer {
    producer: Producer,
    lane: u32,
    topic: usize,
    sequence: u32,
}

impl Writer {
    async fn send(&mut self, records: usize, bytes: usize, sent: u64) -> Result<(), Error> {
        let mut batch = Batch::with_capacity(records * (bytes + FRAMING_BYTES));
        let mut value = Vec::with_capacity(bytes);
        for _ in 0..records {
            fill(&mut value, self.lane, self.sequence, sent, bytes);
            batch.push_parts(None, &value, 0);
            self.sequence += 1;
        }
        self.producer.send(batch).await?;
        self.producer.flush().await
    }
}

async fn produce(job: &Job, control: &Client) -> Result<Vec<u64>> {
    let shape = job.shape;
    let clients = stream::iter(0..shape.connections).map(|number| connect(job, number % nodes(job)));
    let clients: Vec<Client> = clients.buffered(4).try_collect().await?;
    let primed = stream::iter(0..shape.lanes).map(|lane| prime(job, &clients[lane % clients.len()], lane));
    let lanes: Vec<Vec<Writer>> = primed.buffered(4).try_collect().await?;
    reply(&[primary(job, control).await?])?;
    let (origin, mut samples) = (Instant::now(), Vec::new());
    let tasks = try_join_all(lanes.into_iter().map(|lane| tokio::spawn(run_lane(job.clone(), lane, origin))));
    if shape.period > 0 {
        let count = shape.lanes as u64 * (1 + job.batches * shape.batch as u64);
        let delivered = |sent| {
            if sent > 0 {
                samples.extend([sent, micros(origin)]);
            }
        };
        read(job, control, 0, count, delivered).await?;
    }
    let mut counts = vec![0; shape.topics];
    for lane in tasks.await? {
        let (writers, acknowledgements) = lane?;
        writers.iter().for_each(|writer| counts[writer.topic] += u64::from(writer.sequence));
        if shape.period == 0 {
            samples.extend(acknowledgements);
        }
    }
    reply(&counts)?;
    Ok(samples)
}

async fn prime(job: &Job, client: &Client, lane: usize) -> Result<Vec<Writer>> {
    let mut writers = Vec::new();
    for number in (lane % job.shape.topics..job.shape.topics).step_by(job.shape.lanes) {
        let producer = client.producer(&topic(job, number), 1);
        let mut writer = Writer { producer, lane: lane as u32, topic: number, sequence: 0 };
        writer.send(1, job.shape.bytes, 0).await?;
        writers.push(writer);
    }
    Ok(writers)
}

async fn run_lane(job: Job, mut writers: Vec<Writer>, origin: Instant) -> Result<(Vec<Writer>, Vec<u64>)> {
    let (shape, slots) = (job.shape, writers.len());
    let (mut timer, mut samples) = (Timer::new()?, Vec::new());
    for turn in 0..job.batches {
        let writer = &mut writers[turn as usize % slots];
        let due = (turn * shape.lanes as u64 + u64::from(writer.lane) + 1) * shape.period;
        let mut sent = micros(origin);
        if sent >= job.micros {
            break;
        } else if due > sent {
            timer.sleep_until(origin + Duration::from_micros(due)).await?;
            sent = micros(origin);
        } else if shape.period > 0 {
            sent = due;
        }
        writer.send(shape.batch, shape.bytes, sent).await?;
        samples.extend([sent, micros(origin)]);
    }
    Ok((writers, samples))
}

/// Verifies a topic's first `count` records, and passes on the time at which each was sent.
async fn read(
    job: &Job,
    client: &Client,
    number: usize,
    mut count: u64,
    mut delivered: impl FnMut(u64),
) -> Result<()> {
    let topic = Some(topic(job, number).into());
    let mut fetch = Fetch { topic, max: 1000, wait_ms: 1000, ..Fetch::default() };
    let (mut expected, mut progressed) = (vec![0; job.shape.lanes], Instant::now());
    while count > 0 {
        let page = client.fetch(fetch.clone()).await?;
        for record in page.decode_records().ok().context("malformed page")? {
            let sent = verify(&record.value, job.shape.bytes, &mut expected);
            delivered(sent.context("a record is corrupt or out of sequence")?);
        }
        if page.count > 0 {
            progressed = Instant::now();
        }
        ensure!(progressed.elapsed() < READ_TIMEOUT, "{count} acknowledged records are missing");
        count = count.checked_sub(page.count.into()).context("more records than were acknowledged")?;
        fetch.cursor = Some(page.next_cursor);
    }
    Ok(())
}

fn filler(lane: u32, sequence: u32, bytes: usize) -> &'static [u8] {
    &POOL[(lane as usize * 7919 + sequence as usize * 1031) % FILLER_OFFSETS..][..bytes - HEADER_BYTES]
}

fn fill(value: &mut Vec<u8>, lane: u32, sequence: u32, sent: u64, bytes: usize) {
    value.clear();
    value.put_u32(lane);
    value.put_u32(sequence);
    value.put_u64(sent);
    value.put_slice(filler(lane, sequence, bytes));
}

/// Returns the time of sending if the value is intact and the next of its lane.
fn verify(value: &[u8], bytes: usize, expected: &mut [u32]) -> Option<u64> {
    let (mut header, rest) = value.split_at_checked(HEADER_BYTES)?;
    let (lane, sequence, sent) = (header.get_u32(), header.get_u32(), header.get_u64());
    let next = expected.get_mut(lane as usize)?;
    (*next == sequence && rest == filler(lane, sequence, bytes)).then(|| {
        *next += 1;
        sent
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_back_rejects_gaps_repetitions_and_corruption() {
        let (mut value, mut expected) = (Vec::new(), [0, 5]);
        fill(&mut value, 1, 5, 77, 100);
        assert_eq!(verify(&value, 100, &mut expected), Some(77));
        assert_eq!(verify(&value, 100, &mut expected), None);
        assert_eq!(verify(&value, 100, &mut [0, 4]), None);
        assert_eq!(verify(&value[..99], 100, &mut [0, 5]), None);
        value[99] ^= 1;
        assert_eq!(verify(&value, 100, &mut [0, 5]), None);
    }
}
