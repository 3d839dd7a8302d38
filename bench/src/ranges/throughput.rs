//! Produce loads at full speed: their rate, the bytes that reach the device, and the core thread's time.
//!
//! A megabyte produced counts record values only. The device's counter includes other processes.

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use client::{Client, Error, Record};
use load::{Ledger, Tag, Verifier};

use super::{Row, wait_for_write_back};
use crate::broker::Broker;
use crate::scale::{create_wide_topic, produce_keys, read_all};
use crate::{loadtest, setting};

pub(super) const PRODUCED: &str = "MB produced";
const ONE_RANGE: &str = "one range";
const LOAD: &str = "--topic wide --keys 100000 --batch 128 --record-size 1024 --connections 4 --in-flight 8";
const VALUE_BYTES: usize = 1024;
const KEYS: u64 = 100_000;

fn seconds() -> u64 {
    setting("SECONDS_EACH", 15)
}

fn megabytes(records: f64) -> f64 {
    records * VALUE_BYTES as f64 / 1e6
}

async fn start(
    server: &str,
    ranges: usize,
    settings: &[(&'static str, &str)],
) -> Result<(Broker, Client), Error> {
    let mut broker = Broker::new(server);
    broker.set(&[("MALACHI_AUTO_SPLIT", "false")]);
    broker.set(settings);
    let client = broker.start().await;
    create_wide_topic(&client, ranges).await?;
    Ok((broker, client))
}

/// Runs `load` on one range and on `ranges`. It returns the number of records, and the seconds that they took.
async fn compare(
    server: &str,
    name: &str,
    ranges: usize,
    load: impl AsyncFn(&Broker, &Client) -> Result<(f64, f64), Error>,
) -> Result<Vec<Row>, Error> {
    let mut rows = Vec::new();
    let mut rates = Vec::new();
    let many = format!("{ranges} ranges");
    for (ranges, label) in [(1, ONE_RANGE), (ranges, many.as_str())] {
        let (broker, client) = start(server, ranges, &[]).await?;
        let written = || load::device_written_bytes(broker.dir()).expect("TMPDIR must be on a block device");
        let before = written();
        let (records, seconds) = load(&broker, &client).await?;
        wait_for_write_back(&broker).await;
        let label = format!("{name}, {label}, MB written to the device");
        rows.push(Row(label, (written() - before) as f64 / 1e6, PRODUCED, megabytes(records)));
        rates.push(megabytes(records) / seconds);
    }
    rows.push(Row(format!("{name}, {many}, MB/s"), rates[1], ONE_RANGE, rates[0]));
    Ok(rows)
}

/// Every request has keys of many ranges, so the broker appends one or two records at a time.
pub(super) async fn mixed_batches(server: &str, program: &str) -> Result<Vec<Row>, Error> {
    let load = async |broker: &Broker, _: &Client| {
        let report = loadtest::run(program, broker.port(), seconds(), LOAD);
        Ok((report.number("/records"), report.number("/records") / report.number("/records_per_s")))
    };
    compare(server, "loadtest", 256, load).await
}

/// One `BufferedProducer` with its default options.
pub(super) async fn producer(server: &str) -> Result<Vec<Row>, Error> {
    compare(server, "Rust producer", 64, async |_: &Broker, client: &Client| produce_and_verify(client).await)
        .await
}

async fn produce_and_verify(client: &Client) -> Result<(f64, f64), Error> {
    let keys: Vec<Bytes> = load::shuffled(0..KEYS, 0).iter().map(|key| key.to_string().into()).collect();
    let record = |sequence: u64| {
        let mut value = BytesMut::with_capacity(VALUE_BYTES);
        Tag { run: 0, connection: 0, sequence, nanos: 0 }.put_value(VALUE_BYTES, &mut value);
        let key = Some(keys[(sequence % KEYS) as usize].clone());
        Record { key, value: value.freeze(), timestamp: 0, headers: Vec::new() }
    };
    let producer = client.buffered_producer("wide");
    let mut ledger = Ledger::new(0);
    let started = Instant::now();
    let time = Duration::from_secs(seconds().div_ceil(2));
    while started.elapsed() < time {
        producer.send(record(ledger.reserve(1))).await?;
    }
    producer.flush().await?;
    let seconds = started.elapsed().as_secs_f64();
    let count = ledger.sent as u32;
    ledger.acknowledge(0, count);
    let mut verifier = Verifier::new([ledger]);
    read_all(client, "wide", |page| {
        for found in page.decode_records().expect("failed to decode the records") {
            let sequence = Tag::read(&found.value).expect("a value was truncated").sequence;
            verifier.observe(0, sequence, sequence % KEYS, found == record(sequence));
        }
    })
    .await?;
    let verification = verifier.finish();
    assert!(verification.passed(), "{verification}");
    Ok((f64::from(count), seconds))
}

/// The connections get their own threads, so that the core thread runs only the node.
pub(super) async fn core_time(server: &str, program: &str) -> Result<Vec<Row>, Error> {
    const OPENING_KEYS: u64 = 1000;
    let mut ms_per_mb = Vec::new();
    for ranges in [1, 64] {
        let (broker, client) = start(server, ranges, &[("MALACHI_CONNECTION_THREADS", "2")]).await?;
        produce_keys(&client, OPENING_KEYS, 0).await?;
        let cpu_seconds = || broker.process().thread_cpu_seconds("core").expect("there is no core thread");
        // The load test's own reading would count as core time, so the records are counted afterwards.
        let before = cpu_seconds();
        let load = format!("{LOAD} --compression zstd --no-verify");
        let acknowledged =
            loadtest::run(program, broker.port(), seconds().div_ceil(3), &load).number("/records");
        let ms = (cpu_seconds() - before) * 1e3;
        let found = read_all(&client, "wide", |_| {}).await?.0.saturating_sub(OPENING_KEYS) as f64;
        assert!(found >= acknowledged, "read {found} of {acknowledged} records");
        ms_per_mb.push(ms / megabytes(found));
    }
    Ok(vec![Row(
        "zstd, 64 ranges, core thread CPU, ms per MB".to_owned(),
        ms_per_mb[1],
        ONE_RANGE,
        ms_per_mb[0],
    )])
}
