//! Runs loads over the native protocol, and compares each with this machine's limit:
//! `make bench NAME=speed`.
//!
//! Each load gets a new broker, and its baseline is measured right next to it. Runs are short and repeated,
//! because a shared device's performance changes within seconds. The output is the median, minimum and
//! maximum of `ROUNDS` rounds of `SECONDS_EACH` seconds.
//!
//! `ONLY` selects one of `small`, `large`, `tail`, `catch-up`, `replicated` and `interference`, or
//! `cold-reader`, which is one case of the last.

use std::time::{Duration, Instant};

use client::{Client, Error, Fetch};
use load::baseline::disk::{self, PageCache};
use load::{Ratios, baseline, ms};

use crate::broker::{Broker, next_page};
use crate::cluster::Cluster;
use crate::loadtest::{self, Report};
use crate::probe::print_line;
use crate::{interference, setting};

const P1: &str = "--connections 1 --record-size 1000";
const P2: &str = "--connections 64 --record-size 100";
const P3: &str = "--connections 8 --in-flight 8 --batch 100 --record-size 1000";
const P4: &str = "--connections 8 --in-flight 8 --batch 4 --record-size 16384";
const TAIL: &str = "--scenario tail --connections 2 --batch 100 --record-size 1000 --window 10000 --max 1000";
/// Size of the catch-up backlog, in 1,000-byte records.
const CATCH_UP_RECORDS: u32 = 2_000_000;
/// Maximum number of rounds for the slow catch-up and interference benchmarks.
const LONG_ROUNDS: u64 = 3;
const BASELINE_TIME: Duration = Duration::from_secs(1);

const MINIMAL_SERVER: &str = "minimal durable server";
const PACED: &str = "minimal pipeline at the same rate";
const SYNC: &str = "write + fsync";
const SEQUENTIAL: &str = "sequential append";

type Settings = &'static [(&'static str, &'static str)];
/// A retention limit low enough that the log recycles its old segment files.
const RECYCLING: Settings =
    &[("MALACHI_RETENTION_MAX_BYTES", "268435456"), ("MALACHI_RETENTION_INTERVAL_MS", "200")];

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let mut table = Ratios::default();
    let only = std::env::var("ONLY").unwrap_or_default();
    let is_selected = |part: &str| only.is_empty() || only == part;
    for round in 0..setting("ROUNDS", 7) {
        if is_selected("large") {
            large(program, &mut table).await;
        }
        if is_selected("tail") {
            tail(program, &mut table).await?;
        }
        if is_selected("replicated") {
            replicated(program, &mut table).await;
        }
        if is_selected("small") {
            small(program, &mut table).await;
        }
        if is_selected("catch-up") && round < LONG_ROUNDS {
            catch_up(program, &mut table).await?;
        }
        let only_cold_reader = only == "cold-reader";
        if only_cold_reader || (is_selected("interference") && round < LONG_ROUNDS) {
            interference::measure(program, only_cold_reader, &mut table).await?;
        }
    }
    print_line(&table);
    Ok(())
}

fn seconds() -> u64 {
    setting("SECONDS_EACH", 1)
}

/// Runs `work` and also returns the CPU steal time during it, in milliseconds (see `proc_stat(5)`).
fn with_steal_time<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let ticks = || {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        stat.split_whitespace().nth(8).and_then(|ticks| ticks.parse::<f64>().ok()).unwrap_or(0.0)
    };
    let before = ticks();
    (work(), (ticks() - before) * 10.0)
}

fn with_baseline(load: &str) -> String {
    format!("{load} --baseline-dir {}", std::env::temp_dir().display())
}

async fn run_standalone(program: &str, settings: Settings, load: &str) -> Report {
    let mut broker = Broker::new(program);
    broker.set(settings);
    broker.start().await;
    // A topic's first record creates its segment, and it takes a few seconds to reach every topic.
    let warmup = if load.contains("--topics") { 4 } else { 1 };
    loadtest::run(program, broker.port(), seconds(), &format!("{load} --warmup {warmup}"))
}

fn minimal_server(connections: usize, block_bytes: usize, followers: usize) -> baseline::Measurement {
    baseline::durable_server(&std::env::temp_dir(), connections, block_bytes, followers, BASELINE_TIME)
        .expect("the baseline run failed")
}

fn fsync_baseline(block_bytes: usize) -> baseline::Measurement {
    baseline::fsync(&std::env::temp_dir(), block_bytes, BASELINE_TIME).expect("the baseline run failed")
}

fn sequential_baseline() -> [f64; 2] {
    disk::sequential_write(&std::env::temp_dir(), 1).expect("the baseline run failed")
}

async fn small(program: &str, table: &mut Ratios) {
    let [floor, sync] = [minimal_server(1, 1000, 0), fsync_baseline(1000)]
        .map(|run| [run.latency.p50, run.latency.p99].map(ms));
    let report = run_standalone(program, &[], P1).await;
    for (index, percentile) in ["p50", "p99"].into_iter().enumerate() {
        let label = format!("P1 {percentile}, ms");
        let ms = report.number(&format!("/latency_ms/{percentile}"));
        table.add(&label, ms, SYNC, sync[index]);
        table.add(&label, ms, MINIMAL_SERVER, floor[index]);
        table.add(&format!("no broker: {MINIMAL_SERVER}, {percentile}, ms"), floor[index], SYNC, sync[index]);
    }
    let report = run_standalone(program, &[], &with_baseline(P2)).await;
    let acks = report.number("/ops_per_s");
    table.add("P2, acks/s", acks, MINIMAL_SERVER, minimal_server(64, 100, 0).per_second);
    table.add("P2, acks/s", acks, "an echo server", report.number("/baseline/loopback_per_s"));
}

async fn large(program: &str, table: &mut Ratios) {
    let mb_per_s =
        async |settings, load: &str| run_standalone(program, settings, load).await.number("/mb_per_s");
    let mut plain = 0.0;
    let mut one_file = 0.0;
    // Run P3 last, because it is the baseline for the loads below.
    for (name, load) in [("P4", P4), ("P3", P3)] {
        let recycling = mb_per_s(RECYCLING, &format!("{load} --no-verify")).await;
        let [append_rate, overwrite_rate] = sequential_baseline();
        let label = format!("{name} with file recycling (unverified), MB/s");
        table.add(&label, recycling, "sequential overwrite", overwrite_rate);
        let report = run_standalone(program, &[], &with_baseline(load)).await;
        let syncs = report.number("/baseline/disk_mb_per_s");
        (plain, one_file) = (report.number("/mb_per_s"), append_rate);
        table.add(&format!("{name}, MB/s"), plain, SEQUENTIAL, append_rate);
        table.add(&format!("{name}, MB/s"), plain, "overwrite with an fsync per MiB", syncs);
    }
    let files =
        disk::scattered_write(&std::env::temp_dir(), 1000, 100_000, 1).expect("the baseline run failed");
    table.add("no broker: 1,000 files, MB/s", files, SEQUENTIAL, one_file);
    let topics = mb_per_s(&[], &format!("{P3} --topics 1000")).await;
    table.add("P5, MB/s", topics, "P3", plain);
    table.add("P5, MB/s", topics, "append + fsync to 1,000 files", files);
    for codec in ["lz4", "zstd"] {
        // The client compresses, and one thread cannot keep up.
        let compressed = mb_per_s(&[], &format!("{P3} --threads 2 --compression {codec}")).await;
        table.add(&format!("P3, {codec}, MB/s"), compressed, "P3", plain);
    }
    let mut broker = Broker::new(program);
    broker.start().await;
    let before = broker.core_seconds();
    let report = loadtest::run(program, broker.port(), seconds(), &format!("{P3} --no-verify"));
    let micros = (broker.core_seconds() - before) * 1e6 / report.number("/operations");
    table.add("P3, core thread, µs per request", micros, "records per request", 100.0);
}

async fn tail(program: &str, table: &mut Ratios) -> Result<(), Error> {
    // The maximum rate, in 100 KB requests per second.
    let full = (run_standalone(program, &[], P3).await.number("/mb_per_s") * 10.0) as u32;
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    // Run long enough that p99.9 rests on more than one sample.
    let seconds = seconds().max(2);
    let load = |topic: &str, rate: u32| {
        let arguments = format!("{TAIL} --rate {rate} --warmup 1 --topic {topic}");
        loadtest::run(program, broker.port(), seconds, &arguments)
    };
    let paced_baseline = |rate| {
        baseline::paced_pipeline(broker.dir(), 100_000, rate, seconds as u32)
            .expect("the baseline run failed")
    };
    // Discard the first run. After P3, it hit a device stall of 0.1 to 0.2 s in every round.
    load("first", full / 2);
    for (name, topic, rate) in [("C1", "half", full / 2), ("C1 at half its rate", "quarter", full / 4)] {
        let (floor, baseline_ms) = with_steal_time(|| paced_baseline(rate));
        let floor = [floor.p99, floor.p999].map(ms);
        let (report, ms) = with_steal_time(|| load(topic, rate));
        table.add(&format!("{name}, CPU steal, ms"), ms, PACED, baseline_ms);
        for ((percentile, key), floor) in [("p99", "p99"), ("p99.9", "p999")].into_iter().zip(floor) {
            table.add(
                &format!("{name}, {percentile}, ms"),
                report.number(&format!("/latency_ms/{key}")),
                PACED,
                floor,
            );
        }
    }
    let resident_mib = || broker.process().resident_bytes() as f64 / f64::from(1 << 20);
    let before = resident_mib();
    // This consumer is never polled, so it never acknowledges.
    let _stopped = client.stream_consumer("stopped").group("stopped").window(10_000).open().await?;
    // Produce several times the broker's memory limit.
    for _ in 0..3 {
        load("stopped", full / 2);
    }
    table.add(
        "C3, MiB after three C1 runs with a stalled consumer",
        resident_mib(),
        "before the runs",
        before,
    );
    let peak_mib = broker.process().peak_resident_bytes() as f64 / f64::from(1 << 20);
    table.add("C3, peak MiB", peak_mib, "before the runs", before);
    Ok(())
}

async fn catch_up(program: &str, table: &mut Ratios) -> Result<(), Error> {
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    let load = format!(
        "--scenario fetch --topic old --connections 2 --max 1000 --record-size 1000 --prepopulate {CATCH_UP_RECORDS}"
    );
    loadtest::run(program, broker.port(), 1, &load);
    // Warm the page cache, which appends do not populate.
    disk::read(broker.dir(), PageCache::Keep);
    let cached = disk::read(broker.dir(), PageCache::Keep);
    table.add(
        "C2 cached, one reader with checksums, MB/s",
        fetch_all(&client).await?,
        "raw file read",
        cached,
    );
    let limits =
        [("raw file read", PageCache::Keep), ("raw file read with drop-behind", PageCache::DropBehind)];
    let limits = limits.map(|(baseline_name, pages)| {
        disk::evict(broker.dir());
        (baseline_name, disk::read(broker.dir(), pages))
    });
    for (label, is_pushed) in [("C2 cold, MB/s", false), ("C2 cold, pushed, MB/s", true)] {
        // Restart the broker, which would otherwise keep recently read files cached for the next reader.
        broker.kill();
        let client = broker.start().await;
        disk::evict(broker.dir());
        let rate = if is_pushed { stream_all(&client).await? } else { fetch_all(&client).await? };
        limits.into_iter().for_each(|(baseline_name, limit)| table.add(label, rate, baseline_name, limit));
    }
    Ok(())
}

/// Fetches the entire topic with one reader and returns MB/s.
async fn fetch_all(client: &Client) -> Result<f64, Error> {
    let mut fetch = Fetch { topic: Some("old".into()), max: 1000, ..Fetch::default() };
    let started = Instant::now();
    let mut count = 0;
    while count < CATCH_UP_RECORDS {
        let page = client.fetch(fetch.clone()).await?;
        assert!(page.count > 0, "the topic ended after {count} records");
        (count, fetch.cursor) = (count + page.count, Some(page.next_cursor));
    }
    Ok(f64::from(count) / 1e3 / started.elapsed().as_secs_f64())
}

/// Reads the entire topic through one push stream, which overlaps transfer and processing, and returns MB/s.
async fn stream_all(client: &Client) -> Result<f64, Error> {
    let mut consumer = client.stream_consumer("old").group("behind").window(10_000).open().await?;
    // Exclude the first page, whose latency includes the login.
    let remaining = CATCH_UP_RECORDS - next_page(&mut consumer).await?.count;
    let started = Instant::now();
    let mut count = 0;
    while count < remaining {
        count += next_page(&mut consumer).await?.count;
    }
    Ok(f64::from(count) / 1e3 / started.elapsed().as_secs_f64())
}

async fn replicated(program: &str, table: &mut Ratios) {
    let mut cluster = Cluster::new(program);
    cluster.start().await;
    let at_primary = async |topic: &str, load: &str| {
        let port = cluster.nodes[cluster.create_replicated_topic(topic).await[0]].port();
        loadtest::run(program, port, seconds(), &format!("{load} --topic {topic} --warmup 1"))
    };
    let third = sequential_baseline()[0] / 3.0;
    let report = at_primary("large", P3).await;
    table.add("R1 as P3, MB/s", report.number("/mb_per_s"), "one third of sequential append", third);
    let report = at_primary("small", &with_baseline(P2)).await;
    table.add(
        "R1 as P2, acks/s",
        report.number("/ops_per_s"),
        MINIMAL_SERVER,
        minimal_server(64, 100, 2).per_second,
    );
    table.add(
        "R1 as P2, acks/s",
        report.number("/ops_per_s"),
        "an echo server",
        report.number("/baseline/loopback_per_s"),
    );
}
