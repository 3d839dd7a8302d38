//! What a cluster of three acknowledges in a second when every record is on two disks first: `make copies`.
//!
//! Starts that program three times on one machine, as one cluster, and puts load on it with `malachi loadtest`, which
//! reads back what was acknowledged and fails when anything is missing: many connections with a record each, at the node
//! that is primary of the range and at one that passes everything on, and few connections with large batches. Beside
//! requests a second it says what processor time each of the processes spent for a record, which stays what it is on a
//! machine that has other things to do. `SECONDS_EACH` is how long each step lasts, 5 if it is not set.
//!
//! With `slow` behind the program's name the question is what one slow disk does to everybody: the same load at a fixed
//! rate, one follower started again each time, in turns as it is and with each of its syncs `SLOW_MS` later, 200 if it is
//! not set. `ROUNDS` is how often, 3 if it is not set; the medians of p99 are compared. That takes `strace`, which delays
//! the calls of that process alone.

use std::time::{Duration, Instant};

use client::{Depth, Error, Record};

use crate::cluster::{Cluster, NODES};
use crate::load::{self, Report};
use crate::probe::say;
use crate::setting;

/// For the copies of a new segment to be where they shall be.
const READY_MAX: Duration = Duration::from_secs(60);
/// Requests a second while one disk is slow: what the machine does without an effort.
const RATE: &str = "2000";

/// What the children of this process that have ended spent, in seconds.
fn spent_by_ended() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = fields.iter().skip(13).take(2).filter_map(|field| field.parse::<f64>().ok());
    ticks.sum::<f64>() / 100.0
}

/// A new topic whose range takes records; gives who holds them, the primary first.
pub(crate) async fn topic(cluster: &Cluster, name: &str) -> Vec<usize> {
    let mut ids = Vec::new();
    for node in 0..NODES {
        let client = cluster.client(node).await.expect("every node lets clients in");
        ids.push(client.cluster().await.expect("every node knows its cluster").asked);
    }
    let client = cluster.client(0).await.expect("every node lets clients in");
    let record = Record { key: None, value: vec![0; 100].into(), timestamp: 0, headers: Vec::new() };
    let began = Instant::now();
    loop {
        drop(client.create_topic(name, 0).await);
        let stored = client.produce(name, std::slice::from_ref(&record)).await;
        let segments = client.segments(name, Depth::Tables).await.unwrap_or_default();
        if let (Ok(_), Some(segment)) = (&stored, segments.iter().find(|segment| segment.end.is_none())) {
            let copies = segment.copies.iter().map(|copy| ids.iter().position(|id| *id == copy.node));
            let copies: Vec<usize> = copies.flatten().collect();
            if copies.len() == NODES {
                return copies;
            }
        }
        assert!(began.elapsed() < READY_MAX, "no three copies: {stored:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// What a run said, and the processor time of its records.
struct Told {
    report: Report,
    /// Of the nodes, then of the load itself: seconds.
    spent: Vec<f64>,
}

/// Puts load on a node.
fn load(cluster: &Cluster, program: &str, node: usize, topic: &str, more: &[&str]) -> Told {
    let (before, ended) = (cluster.processor_seconds(), spent_by_ended());
    let arguments = format!("--topic {topic} {}", more.join(" "));
    let report = load::run(program, cluster.client_port(node), crate::setting("SECONDS_EACH", 5), &arguments);
    let spent = cluster.processor_seconds();
    let mut spent: Vec<f64> = spent.iter().zip(before).map(|(after, before)| after - before).collect();
    spent.push(spent_by_ended() - ended);
    Told { report, spent }
}

fn tell(what: &str, told: &Told) {
    // What is read back afterwards is counted too, and is little.
    let per_record = |seconds: &f64| format!("{:5.1}", seconds * 1e6 / told.report.number("/records"));
    let spent: Vec<String> = told.spent.iter().map(per_record).collect();
    let all = told.spent.iter().sum::<f64>() * 1e6 / told.report.number("/records");
    say(&format!(
        "{what:<44} {:>8.0} acks/s {:>7.1} MB/s  p50 {:>7.2} p99 {:>7.2} ms  {all:5.1} µs/record: {}",
        told.report.number("/ops_per_s"),
        told.report.number("/mb_per_s"),
        told.report.number("/latency_ms/p50"),
        told.report.number("/latency_ms/p99"),
        spent.join(" "),
    ));
}

/// Everything as fast as it goes.
async fn fast(cluster: &Cluster, program: &str) {
    say("processor time of a record: each node's, the primary first, then that of the load");
    let single = ["--connections", "64", "--batch", "1", "--record-size", "100"];
    let large = ["--connections", "8", "--batch", "100", "--record-size", "1024"];
    for (what, load_args) in
        [("64 connections, 1 record of 100 B", single), ("8 connections, 100 of 1 KiB", large)]
    {
        for (place, at) in [("the primary", 0), ("a follower", 1)] {
            let name = format!("{}-{at}", load_args[1]);
            let copies = topic(cluster, &name).await;
            let mut told = load(cluster, program, copies[at], &name, &load_args);
            told.spent = copies.iter().chain([&NODES]).map(|node| told.spent[*node]).collect();
            tell(&format!("{what}, at {place}"), &told);
        }
    }
}

/// The same load with and without a slow follower, in turns: what else the machine does changes too.
async fn slow(cluster: &mut Cluster, program: &str) {
    let delay = Duration::from_millis(setting("SLOW_MS", 200));
    let args =
        ["--connections", "64", "--batch", "1", "--record-size", "100", "--rate", RATE, "--warmup", "2"];
    let mut p99 = [Vec::new(), Vec::new()];
    let mut copies = topic(cluster, "slow").await;
    for round in 0..2 * setting("ROUNDS", 3) {
        let is_slow = round % 2 == 1;
        cluster.kill_one(copies[2]);
        if is_slow {
            cluster.start_one_slowed(copies[2], delay);
        } else {
            cluster.start_one(copies[2]);
        }
        let slowed = copies[2];
        cluster.wait_until_whole().await;
        // The segment may have ended meanwhile, and the next one may have another primary.
        copies = topic(cluster, "slow").await;
        assert!(copies[0] != slowed, "the node that is to follow has become primary");
        let mut told = load(cluster, program, copies[0], "slow", &args);
        told.spent = copies.iter().chain([&NODES]).map(|node| told.spent[*node]).collect();
        let what = format!("one follower's syncs {} ms later", delay.as_millis());
        tell(if is_slow { &what } else { "all disks as they are" }, &told);
        p99[usize::from(is_slow)].push(told.report.number("/latency_ms/p99"));
        // The same node again, so that the next round differs in nothing else.
        copies.retain(|node| *node != slowed);
        copies.push(slowed);
    }
    let [without, with] = p99.map(|mut all| {
        all.sort_by(f64::total_cmp);
        all[all.len() / 2]
    });
    say(&format!("p99 with it: {:.2} times that without, {with:.2} and {without:.2} ms", with / without));
}

pub(crate) async fn run(program: &str, is_slow: bool) -> Result<(), Error> {
    let mut cluster = Cluster::new(program, "1");
    cluster.start().await;
    if is_slow {
        slow(&mut cluster, program).await;
    } else {
        fast(&cluster, program).await;
    }
    Ok(())
}
