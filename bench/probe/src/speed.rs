//! The loads of `docs/speed.md`, each beside what limits it on this machine: `make speed`.
//!
//! Each load has a new broker, and its limit is measured just before it. Prints the median of `ROUNDS` rounds, with the
//! least and the most. `ONLY` is one of `small`, `large`, `catch-up` and `replicated`.

use std::io::Write;
use std::time::Instant;

use client::{Client, Error, Fetch};

use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::load::{self, Report};
use crate::probe::{Probe, say};
use crate::{bare, copies, disk, setting};

const P1: &str = "--connections 1 --record-size 1000";
const P2: &str = "--connections 64 --record-size 100";
const P3: &str = "--connections 8 --in-flight 8 --batch 100 --record-size 1000";
const P4: &str = "--connections 8 --in-flight 8 --batch 4 --record-size 16384";
const TAIL: &str = "--scenario tail --connections 2 --batch 100 --record-size 1000 --window 10000 --max 1000";
/// Records of 1,000 bytes that a reader catches up on.
const CATCH_UP_RECORDS: u32 = 2_000_000;

const BARE: &str = "a bare durable server";

type Settings = &'static [(&'static str, &'static str)];
/// A log that has reached its retention writes over its own old files.
const RECYCLING: Settings =
    &[("MALACHI_RETENTION_MAX_BYTES", "268435456"), ("MALACHI_RETENTION_INTERVAL_MS", "200")];

/// Figures by name, in the order in which they came first: of each round, what was reached and its limit.
#[derive(Default)]
struct Table(Vec<(String, &'static str, Vec<[f64; 2]>)>);

impl Table {
    fn add(&mut self, what: &str, figure: f64, against: &'static str, limit: f64) {
        // Rounds take minutes.
        drop(writeln!(std::io::stderr(), "{what}: {figure:.2}; {against}: {limit:.2}"));
        match self.0.iter_mut().find(|row| row.0 == what && row.1 == against) {
            Some(row) => row.2.push([figure, limit]),
            None => self.0.push((what.to_owned(), against, vec![[figure, limit]])),
        }
    }

    fn print(&self) {
        say("| what | median | least to most | against | which is | ratio |\n|---|---:|---:|---|---:|---:|");
        for (what, against, rounds) in &self.0 {
            let spread = |of: fn(&[f64; 2]) -> f64| {
                let mut all: Vec<f64> = rounds.iter().map(of).collect();
                all.sort_by(f64::total_cmp);
                [0, all.len() / 2, all.len() - 1]
                    .map(|at| format!("{:.*}", if all[at] < 100.0 { 2 } else { 0 }, all[at]))
            };
            let ([least, median, most], [_, limit, _], [_, ratio, _]) =
                (spread(|it| it[0]), spread(|it| it[1]), spread(|it| it[0] / it[1]));
            say(&format!("| {what} | {median} | {least} to {most} | {against} | {limit} | {ratio} |"));
        }
    }
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let mut table = Table::default();
    let only = std::env::var("ONLY").unwrap_or_default();
    let wants = |part: &str| only.is_empty() || only == part;
    for _ in 0..setting("ROUNDS", 3) {
        if wants("small") {
            small(program, &mut table).await;
        }
        if wants("large") {
            let mb_per_s = large(program, &mut table).await;
            // Half of that, in requests of 100 KB.
            let rate = (mb_per_s * 5.0) as u32;
            tail(program, rate, &mut table).await?;
        }
        if wants("catch-up") {
            catch_up(program, &mut table).await?;
        }
        if wants("replicated") {
            replicated(program, &mut table).await;
        }
    }
    table.print();
    Ok(())
}

fn with_baseline(load: &str) -> String {
    format!("{load} --baseline-dir {}", std::env::temp_dir().display())
}

async fn alone(program: &str, settings: Settings, load: &str) -> Report {
    let mut broker = Broker::new(program);
    broker.settings = settings.to_vec();
    broker.start().await;
    // A topic's first record makes its first segment, and connections take some seconds to come to each.
    let warmup = if load.contains("--topics") { 5 } else { 2 };
    load::run(program, broker.port(), &format!("{load} --warmup {warmup}"))
}

fn bare(connections: usize, block_bytes: usize, followers: usize) -> bare::Reached {
    bare::measure(&std::env::temp_dir(), connections, block_bytes, followers).expect("the volume has room")
}

fn streamed() -> [f64; 2] {
    disk::streamed(&std::env::temp_dir(), 2).expect("the volume has room")
}

async fn small(program: &str, table: &mut Table) {
    let told = alone(program, &[], &with_baseline(P1)).await;
    for (share, least) in ["p50", "p99"].into_iter().zip(bare(1, 1000, 0).latency) {
        let [ms, sync] =
            ["/latency_ms", "/baseline/disk_sync_ms"].map(|path| told.number(&format!("{path}/{share}")));
        table.add(&format!("P1 {share}, ms"), ms, "a write and its sync", sync);
        table.add(&format!("P1 {share}, ms"), ms, BARE, least);
    }
    let told = alone(program, &[], &with_baseline(P2)).await;
    table.add("P2, acks/s", told.number("/ops_per_s"), BARE, bare(64, 100, 0).per_second);
    table.add(
        "P2, acks/s",
        told.number("/ops_per_s"),
        "an echo server",
        told.number("/baseline/loopback_per_s"),
    );
}

/// Gives what P3 reached.
async fn large(program: &str, table: &mut Table) -> f64 {
    let mut reached = Vec::new();
    for (name, load) in [("P3", P3), ("P4", P4)] {
        let told = alone(program, &[], &with_baseline(load)).await;
        let (what, mb_per_s) = (format!("{name}, MB/s"), told.number("/mb_per_s"));
        let [grown, written_over] = streamed();
        table.add(&what, mb_per_s, "a new file, streamed", grown);
        table.add(&what, mb_per_s, "1 MiB syncs, written over", told.number("/baseline/disk_mb_per_s"));
        reached.push(mb_per_s);
        let recycling = alone(program, RECYCLING, &format!("{load} --no-verify")).await.number("/mb_per_s");
        let what = format!("{name} at its retention (not read back), MB/s");
        table.add(&what, recycling, "a file, streamed over", written_over);
    }
    // Packing is the client's work, and more than one thread does.
    let (lz4, zstd) = ("--threads 2 --compression lz4", "--threads 2 --compression zstd");
    for (name, more) in [("P5", "--topics 1000"), ("P3, lz4", lz4), ("P3, zstd", zstd)] {
        let told = alone(program, &[], &format!("{P3} {more}")).await;
        table.add(&format!("{name}, MB/s"), told.number("/mb_per_s"), "P3", reached[0]);
        if name == "P5" {
            let limit =
                disk::scattered(&std::env::temp_dir(), 1000, 100_000, 2).expect("the volume has room");
            table.add("P5, MB/s", told.number("/mb_per_s"), "1,000 files, appended to and synced", limit);
        }
    }
    let mut broker = Broker::new(program);
    broker.start().await;
    let before = broker.core_seconds();
    let requests = load::run(program, broker.port(), &format!("{P3} --no-verify")).number("/operations");
    table.add(
        "P3, core thread, µs a request",
        (broker.core_seconds() - before) * 1e6 / requests,
        "its records",
        100.0,
    );
    reached[0]
}

async fn tail(program: &str, rate: u32, table: &mut Table) -> Result<(), Error> {
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    let least = disk::paced(&broker.dir, 100_000, rate, 5).expect("the volume has room");
    let load = |topic: &str| {
        load::run(program, broker.port(), &format!("{TAIL} --rate {rate} --warmup 2 --topic {topic}"))
    };
    let told = load("tail");
    for ((name, key), least) in [("p99", "p99"), ("p99.9", "p999")].into_iter().zip(least) {
        table.add(
            &format!("C1 {name}, ms"),
            told.number(&format!("/latency_ms/{key}")),
            "appends and syncs alone at that rate",
            least,
        );
    }
    let probe = Probe::of(broker.pid());
    let before = probe.kib();
    // It is never asked for a page, so it acknowledges none.
    let _stopped = client.subscription("stopped", b"stopped").window(10_000).open();
    for _ in 0..3 {
        load("stopped");
    }
    table.add(
        "C3, MiB after three times C1 beside a stopped consumer",
        probe.kib() as f64 / 1024.0,
        "before it",
        before as f64 / 1024.0,
    );
    Ok(())
}

async fn catch_up(program: &str, table: &mut Table) -> Result<(), Error> {
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    let load = format!(
        "--scenario fetch --topic old --connections 2 --max 1000 --record-size 1000 --prepopulate {CATCH_UP_RECORDS}"
    );
    load::run(program, broker.port(), &load);
    // Appends leave the page cache.
    disk::read(&broker.dir);
    let cached = disk::read(&broker.dir);
    table.add(
        "C2 cached, one reader with checksums, MB/s",
        read_through(&client).await?,
        "its files read",
        cached,
    );
    disk::evict(&broker.dir);
    let cold = disk::read(&broker.dir);
    disk::evict(&broker.dir);
    table.add("C2 cold, MB/s", read_through(&client).await?, "its files read", cold);
    disk::evict(&broker.dir);
    table.add("C2 cold, pushed, MB/s", pushed_through(&client).await?, "its files read", cold);
    Ok(())
}

/// MB/s of one reader from the beginning to the end.
async fn read_through(client: &Client) -> Result<f64, Error> {
    let mut fetch = Fetch { topic: Some("old".into()), max: 1000, ..Fetch::default() };
    let (began, mut count) = (Instant::now(), 0);
    while count < CATCH_UP_RECORDS {
        let page = client.read(fetch.clone()).await?;
        assert!(page.count > 0, "only {count} records are there");
        (count, fetch.cursor) = (count + page.count, Some(page.next_cursor));
    }
    Ok(f64::from(count) / 1e3 / began.elapsed().as_secs_f64())
}

/// The same of one subscription: the next page is on its way while it takes one.
async fn pushed_through(client: &Client) -> Result<f64, Error> {
    let mut subscription = client.subscription("old", b"behind").max(1000).window(10_000).open();
    // Its login is not measured, so its first page is not counted.
    let left = CATCH_UP_RECORDS - subscription.next().await?.count;
    let (began, mut count) = (Instant::now(), 0);
    while count < left {
        subscription.ack().await?;
        count += subscription.next().await?.count;
    }
    Ok(f64::from(count) / 1e3 / began.elapsed().as_secs_f64())
}

async fn replicated(program: &str, table: &mut Table) {
    let mut cluster = Cluster::new(program, "1");
    cluster.start().await;
    let at_primary = async |topic: &str, load: &str| {
        let port = cluster.client_port(copies::topic(&cluster, topic).await[0]);
        load::run(program, port, &format!("{load} --topic {topic} --warmup 2"))
    };
    let told = at_primary("small", &with_baseline(P2)).await;
    table.add("R1 as P2, acks/s", told.number("/ops_per_s"), BARE, bare(64, 100, 2).per_second);
    table.add(
        "R1 as P2, acks/s",
        told.number("/ops_per_s"),
        "an echo server",
        told.number("/baseline/loopback_per_s"),
    );
    let told = at_primary("large", P3).await;
    table.add(
        "R1 as P3, MB/s",
        told.number("/mb_per_s"),
        "a third of a new file, streamed",
        streamed()[0] / 3.0,
    );
}
