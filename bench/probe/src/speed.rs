//! The loads of `docs/speed.md`, each beside what limits it on this machine: `make speed`.
//!
//! Each load has a new broker, and its limit is measured next to it. Both are short and there are many rounds, because
//! a shared device is another one a few seconds later. Prints the median of `ROUNDS` rounds of `SECONDS_EACH`, with the
//! least and the most. `ONLY` is one of `small`, `large`, `tail`, `catch-up`, `replicated` and `beside`.

use std::io::Write;
use std::time::Instant;

use client::{Client, Error, Fetch};

use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::disk::Pages;
use crate::load::{self, Report};
use crate::probe::{Probe, say};
use crate::{bare, beside, copies, disk, paced, setting};

const P1: &str = "--connections 1 --record-size 1000";
const P2: &str = "--connections 64 --record-size 100";
const P3: &str = "--connections 8 --in-flight 8 --batch 100 --record-size 1000";
const P4: &str = "--connections 8 --in-flight 8 --batch 4 --record-size 16384";
const TAIL: &str = "--scenario tail --connections 2 --batch 100 --record-size 1000 --window 10000 --max 1000";
/// Records of 1,000 bytes that a reader catches up on.
const CATCH_UP_RECORDS: u32 = 2_000_000;
/// Rounds of that, and of what disturbs a producer, at the most: they are long.
const LONG_ROUNDS: u64 = 3;

const BARE: &str = "a bare durable server";
const PACED: &str = "a bare server and consumer at that rate";
const SYNC: &str = "a write and its sync";
const STREAMED: &str = "a new file, streamed";

type Settings = &'static [(&'static str, &'static str)];
/// A log that has reached its retention writes over its own old files.
const RECYCLING: Settings =
    &[("MALACHI_RETENTION_MAX_BYTES", "268435456"), ("MALACHI_RETENTION_INTERVAL_MS", "200")];

/// Figures by name, in the order in which they came first: of each round, what was reached and its limit.
#[derive(Default)]
pub(crate) struct Table(Vec<(String, &'static str, Vec<[f64; 2]>)>);

impl Table {
    pub(crate) fn add(&mut self, what: &str, figure: f64, against: &'static str, limit: f64) {
        // Rounds take minutes.
        drop(writeln!(std::io::stderr(), "{what}: {figure:.2}; {against}: {limit:.2}"));
        match self.0.iter_mut().find(|row| row.0 == what && row.1 == against) {
            Some(row) => row.2.push([figure, limit]),
            None => self.0.push((what.to_owned(), against, vec![[figure, limit]])),
        }
    }

    fn print(&self) {
        say("| what | median (least to most) | against | which is | ratio |\n|---|---:|---|---:|---:|");
        for (what, against, rounds) in &self.0 {
            let spread = |of: fn(&[f64; 2]) -> f64| {
                let mut all: Vec<f64> = rounds.iter().map(of).collect();
                all.sort_by(f64::total_cmp);
                [0, all.len() / 2, all.len() - 1]
                    .map(|at| format!("{:.*}", if all[at] < 100.0 { 2 } else { 0 }, all[at]))
            };
            let [figure, limit] = [spread(|it| it[0]), spread(|it| it[1])]
                .map(|[least, median, most]| format!("{median} ({least} to {most})"));
            let [_, ratio, _] = spread(|it| it[0] / it[1]);
            let ratio = if rounds.iter().any(|it| it[1] == 0.0) { "" } else { &ratio };
            say(&format!("| {what} | {figure} | {against} | {limit} | {ratio} |"));
        }
    }
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let mut table = Table::default();
    let only = std::env::var("ONLY").unwrap_or_default();
    let wants = |part: &str| only.is_empty() || only == part;
    for round in 0..setting("ROUNDS", 7) {
        if wants("large") {
            large(program, &mut table).await;
        }
        if wants("tail") {
            tail(program, &mut table).await?;
        }
        if wants("replicated") {
            replicated(program, &mut table).await;
        }
        if wants("small") {
            small(program, &mut table).await;
        }
        if wants("catch-up") && round < LONG_ROUNDS {
            catch_up(program, &mut table).await?;
        }
        if wants("beside") && round < LONG_ROUNDS {
            beside::measure(program, &mut table).await?;
        }
    }
    table.print();
    Ok(())
}

fn seconds() -> u64 {
    setting("SECONDS_EACH", 1)
}

/// What some work gives, and for how many milliseconds the processors of this virtual machine wanted to run meanwhile and
/// were not let (`steal` in `proc_stat(5)`).
fn withheld<T>(work: impl FnOnce() -> T) -> (T, f64) {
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

async fn alone(program: &str, settings: Settings, load: &str) -> Report {
    let mut broker = Broker::new(program);
    broker.settings = settings.to_vec();
    broker.start().await;
    // A topic's first record makes its first segment, and connections take some seconds to come to each.
    let warmup = if load.contains("--topics") { 4 } else { 1 };
    load::run(program, broker.port(), seconds(), &format!("{load} --warmup {warmup}"))
}

fn bare(connections: usize, block_bytes: usize, followers: usize) -> bare::Reached {
    bare::measure(&std::env::temp_dir(), connections, block_bytes, followers).expect("the volume has room")
}

fn synced(block_bytes: usize) -> bare::Reached {
    bare::synced(&std::env::temp_dir(), block_bytes).expect("the volume has room")
}

fn streamed() -> [f64; 2] {
    disk::streamed(&std::env::temp_dir(), 1).expect("the volume has room")
}

async fn small(program: &str, table: &mut Table) {
    let (least, sync) = (bare(1, 1000, 0).latency, synced(1000).latency);
    let told = alone(program, &[], P1).await;
    for (at, share) in ["p50", "p99"].into_iter().enumerate() {
        let (what, ms) = (format!("P1 {share}, ms"), told.number(&format!("/latency_ms/{share}")));
        table.add(&what, ms, SYNC, sync[at]);
        table.add(&what, ms, BARE, least[at]);
        table.add(&format!("no broker: {BARE}, {share}, ms"), least[at], SYNC, sync[at]);
    }
    let told = alone(program, &[], &with_baseline(P2)).await;
    let acks = told.number("/ops_per_s");
    table.add("P2, acks/s", acks, BARE, bare(64, 100, 0).per_second);
    table.add("P2, acks/s", acks, "an echo server", told.number("/baseline/loopback_per_s"));
}

async fn large(program: &str, table: &mut Table) {
    let mb_per_s = async |settings, load: &str| alone(program, settings, load).await.number("/mb_per_s");
    let (mut plain, mut one_file) = (0.0, 0.0);
    // P3 last: what follows is held against it.
    for (name, load) in [("P4", P4), ("P3", P3)] {
        let recycling = mb_per_s(RECYCLING, &format!("{load} --no-verify")).await;
        let [grown, written_over] = streamed();
        let what = format!("{name} at its retention (not read back), MB/s");
        table.add(&what, recycling, "a file, streamed over", written_over);
        let told = alone(program, &[], &with_baseline(load)).await;
        let syncs = told.number("/baseline/disk_mb_per_s");
        (plain, one_file) = (told.number("/mb_per_s"), grown);
        table.add(&format!("{name}, MB/s"), plain, STREAMED, grown);
        table.add(&format!("{name}, MB/s"), plain, "1 MiB syncs, written over", syncs);
    }
    let files = disk::scattered(&std::env::temp_dir(), 1000, 100_000, 1).expect("the volume has room");
    table.add("no broker: 1,000 files, MB/s", files, STREAMED, one_file);
    let topics = mb_per_s(&[], &format!("{P3} --topics 1000")).await;
    table.add("P5, MB/s", topics, "P3", plain);
    table.add("P5, MB/s", topics, "1,000 files, appended to and synced", files);
    for codec in ["lz4", "zstd"] {
        // Packing is the client's work, and more than one thread does.
        let packed = mb_per_s(&[], &format!("{P3} --threads 2 --compression {codec}")).await;
        table.add(&format!("P3, {codec}, MB/s"), packed, "P3", plain);
    }
    let mut broker = Broker::new(program);
    broker.start().await;
    let before = broker.core_seconds();
    let told = load::run(program, broker.port(), seconds(), &format!("{P3} --no-verify"));
    let micros = (broker.core_seconds() - before) * 1e6 / told.number("/operations");
    table.add("P3, core thread, µs a request", micros, "its records", 100.0);
}

async fn tail(program: &str, table: &mut Table) -> Result<(), Error> {
    // In requests of 100 KB.
    let full = (alone(program, &[], P3).await.number("/mb_per_s") * 10.0) as u32;
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    // A thousandth of them must be more than one.
    let seconds = seconds().max(2);
    let load = |topic: &str, rate: u32| {
        let arguments = format!("{TAIL} --rate {rate} --warmup 1 --topic {topic}");
        load::run(program, broker.port(), seconds, &arguments)
    };
    let bare =
        |rate| paced::measure(&broker.dir, 100_000, rate, seconds as u32).expect("the volume has room");
    // Not counted: whoever came first behind P3 met a stall of the device of 0.1 to 0.2 s in every round.
    load("first", full / 2);
    for (name, topic, rate) in [("C1", "half", full / 2), ("C1 at half its rate", "quarter", full / 4)] {
        let (least, bare_ms) = withheld(|| bare(rate));
        let (told, ms) = withheld(|| load(topic, rate));
        table.add(&format!("{name}, ms that the host withheld"), ms, PACED, bare_ms);
        for ((share, key), least) in [("p99", "p99"), ("p99.9", "p999")].into_iter().zip(least) {
            table.add(
                &format!("{name}, {share}, ms"),
                told.number(&format!("/latency_ms/{key}")),
                PACED,
                least,
            );
        }
    }
    let probe = Probe::of(broker.pid());
    let before = probe.kib();
    // It is never asked for a page, so it acknowledges none.
    let _stopped = client.subscription("stopped", b"stopped").window(10_000).open();
    // Several times what the broker may hold.
    for _ in 0..3 {
        load("stopped", full / 2);
    }
    table.add(
        "C3, MiB after three times C1 beside a stopped consumer",
        probe.kib() as f64 / 1024.0,
        "before it",
        before as f64 / 1024.0,
    );
    table.add("C3, MB at the most since its start", probe.peak_kib() as f64 * 1.024e-3, "the limit", 512.0);
    // Its files go afterwards: that stalls the device.
    broker.kill();
    tail_at_retention(program, full / 2, seconds, table).await;
    Ok(())
}

/// The state that a log is in for most of its life: no append changes the length of a file.
async fn tail_at_retention(program: &str, rate: u32, seconds: u64, table: &mut Table) {
    let mut broker = Broker::new(program);
    broker.settings = RECYCLING.to_vec();
    broker.dir.push("at-retention");
    broker.start().await;
    let load = format!("{TAIL} --rate {rate} --warmup 3 --no-verify");
    let (told, ms) = withheld(|| load::run(program, broker.port(), seconds, &load));
    let what = "C1 at its retention (not read back)";
    table.add(&format!("{what}, ms that the host withheld"), ms, "of", (seconds + 3) as f64 * 1e3);
    for (share, key, wanted) in [("p99", "p99", 3.0), ("p99.9", "p999", 10.0)] {
        table.add(
            &format!("{what}, {share}, ms"),
            told.number(&format!("/latency_ms/{key}")),
            "wanted",
            wanted,
        );
    }
}

async fn catch_up(program: &str, table: &mut Table) -> Result<(), Error> {
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    let load = format!(
        "--scenario fetch --topic old --connections 2 --max 1000 --record-size 1000 --prepopulate {CATCH_UP_RECORDS}"
    );
    load::run(program, broker.port(), 1, &load);
    // Appends leave the page cache.
    disk::read(&broker.dir, Pages::Kept);
    let cached = disk::read(&broker.dir, Pages::Kept);
    table.add(
        "C2 cached, one reader with checksums, MB/s",
        read_through(&client).await?,
        "its files read",
        cached,
    );
    let limits = [("its files read", Pages::Kept), ("the same, their pages given back", Pages::GivenBack)];
    let limits = limits.map(|(against, pages)| {
        disk::evict(&broker.dir);
        (against, disk::read(&broker.dir, pages))
    });
    for (what, is_pushed) in [("C2 cold, MB/s", false), ("C2 cold, pushed, MB/s", true)] {
        // A broker that has just read its files would keep them for whoever comes next.
        broker.kill();
        let client = broker.start().await;
        disk::evict(&broker.dir);
        let rate = if is_pushed { pushed_through(&client).await? } else { read_through(&client).await? };
        limits.into_iter().for_each(|(against, limit)| table.add(what, rate, against, limit));
    }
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
        load::run(program, port, seconds(), &format!("{load} --topic {topic} --warmup 1"))
    };
    let third = streamed()[0] / 3.0;
    let told = at_primary("large", P3).await;
    table.add("R1 as P3, MB/s", told.number("/mb_per_s"), "a third of a new file, streamed", third);
    let told = at_primary("small", &with_baseline(P2)).await;
    table.add("R1 as P2, acks/s", told.number("/ops_per_s"), BARE, bare(64, 100, 2).per_second);
    table.add(
        "R1 as P2, acks/s",
        told.number("/ops_per_s"),
        "an echo server",
        told.number("/baseline/loopback_per_s"),
    );
}
