//! Measures replicated produce throughput on a three-node cluster: `make bench NAME=replication`.
//!
//! `malachi loadtest` generates the load and verifies every acknowledged record. Small and large batches are
//! each sent to the primary and to a follower that forwards them. The output includes CPU time per record,
//! which stays stable on a busy machine. `SECONDS_EACH` sets the length of each step (default 5).
//!
//! `make bench NAME=slow-follower` measures the effect of one slow disk at a fixed request rate. It restarts a follower
//! alternately with and without `SLOW_MS` (default 200) added to each fsync, and compares the median p99 over
//! `ROUNDS` (default 3). It needs `strace` to inject the delay.

use std::time::{Duration, Instant};

use client::{Depth, Error, Record};
use load::{Process, Stat};

use crate::cluster::{Cluster, NODES};
use crate::loadtest::{self, Report};
use crate::probe::print_line;
use crate::setting;

/// How long to wait for a segment with three replicas.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Requests per second in the slow follower test, well below saturation.
const RATE: &str = "2000";

/// Creates a topic with an open, fully replicated segment and returns its replica nodes, primary first.
pub(crate) async fn create_replicated_topic(cluster: &Cluster, name: &str) -> Vec<usize> {
    let mut ids = Vec::new();
    for node in 0..NODES {
        let client = cluster.client(node).await.expect("failed to connect");
        ids.push(client.cluster().await.expect("failed to get the cluster status").responder);
    }
    let client = cluster.client(0).await.expect("failed to connect");
    let record = Record { key: None, value: vec![0; 100].into(), timestamp: 0, headers: Vec::new() };
    let started = Instant::now();
    loop {
        drop(client.create_topic(name, 0).await);
        let stored = client.produce(name, std::slice::from_ref(&record)).await;
        let segments = client.segments(name, Depth::Metadata).await.unwrap_or_default();
        if let (Ok(_), Some(segment)) = (&stored, segments.iter().find(|segment| segment.end.is_none())) {
            let replicas =
                segment.replicas.iter().map(|replica| ids.iter().position(|id| *id == replica.node));
            let replicas: Vec<usize> = replicas.flatten().collect();
            if replicas.len() == NODES {
                return replicas;
            }
        }
        assert!(started.elapsed() < READY_TIMEOUT, "no segment has three replicas: {stored:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A load test report and the CPU time that the run used.
struct LoadResult {
    report: Report,
    /// Seconds for each node, then for the load generator.
    cpu: Vec<f64>,
}

/// Runs a load test against one node.
fn run_load(cluster: &Cluster, program: &str, node: usize, topic: &str, extra_args: &[&str]) -> LoadResult {
    let (before, children_before) = (cluster.cpu_seconds(), Process::current().children_cpu_seconds());
    let arguments = format!("--topic {topic} {}", extra_args.join(" "));
    let report =
        loadtest::run(program, cluster.nodes[node].port(), crate::setting("SECONDS_EACH", 5), &arguments);
    let cpu = cluster.cpu_seconds();
    let mut cpu: Vec<f64> = cpu.iter().zip(before).map(|(after, before)| after - before).collect();
    cpu.push(Process::current().children_cpu_seconds() - children_before);
    LoadResult { report, cpu }
}

fn print_result(label: &str, result: &LoadResult) {
    // The CPU time includes the verification reads, which are a small part of it.
    let per_record = |seconds: &f64| format!("{:5.1}", seconds * 1e6 / result.report.number("/records"));
    let cpu: Vec<String> = result.cpu.iter().map(per_record).collect();
    let all = result.cpu.iter().sum::<f64>() * 1e6 / result.report.number("/records");
    print_line(&format!(
        "{label:<44} {:>8.0} acks/s {:>7.1} MB/s  p50 {:>7.2} p99 {:>7.2} ms  {all:5.1} µs/record: {}",
        result.report.number("/ops_per_s"),
        result.report.number("/mb_per_s"),
        result.report.number("/latency_ms/p50"),
        result.report.number("/latency_ms/p99"),
        cpu.join(" "),
    ));
}

/// Runs each load without a rate limit.
async fn max_throughput(cluster: &Cluster, program: &str) {
    print_line("CPU time per record: each node (primary first), then the load generator");
    let single = ["--connections", "64", "--batch", "1", "--record-size", "100"];
    let large = ["--connections", "8", "--batch", "100", "--record-size", "1024"];
    for (label, load_args) in
        [("64 connections, 1 record of 100 B", single), ("8 connections, 100 of 1 KiB", large)]
    {
        for (target, index) in [("the primary", 0), ("a follower", 1)] {
            let name = format!("{}-{index}", load_args[1]);
            let replicas = create_replicated_topic(cluster, &name).await;
            let mut result = run_load(cluster, program, replicas[index], &name, &load_args);
            result.cpu = replicas.iter().chain([&NODES]).map(|node| result.cpu[*node]).collect();
            print_result(&format!("{label}, at {target}"), &result);
        }
    }
}

/// Alternates runs with and without a slow follower, so that background noise affects both equally.
async fn slow_follower(cluster: &mut Cluster, program: &str) {
    let delay_ms = setting("SLOW_MS", 200);
    let args =
        ["--connections", "64", "--batch", "1", "--record-size", "100", "--rate", RATE, "--warmup", "2"];
    let mut p99 = [Vec::new(), Vec::new()];
    let mut replicas = create_replicated_topic(cluster, "slow").await;
    for round in 0..2 * setting("ROUNDS", 3) {
        let is_slow = round % 2 == 1;
        cluster.nodes[replicas[2]].kill();
        if is_slow {
            cluster.nodes[replicas[2]].spawn_slowed(delay_ms);
        } else {
            cluster.nodes[replicas[2]].spawn();
        }
        let slowed = replicas[2];
        cluster.wait_until_healthy().await;
        // The segment may have been sealed during the restart, and the next one may have a different primary.
        replicas = create_replicated_topic(cluster, "slow").await;
        assert!(replicas[0] != slowed, "the restarted follower became the primary");
        let mut result = run_load(cluster, program, replicas[0], "slow", &args);
        result.cpu = replicas.iter().chain([&NODES]).map(|node| result.cpu[*node]).collect();
        let label = format!("one follower's fsyncs delayed by {delay_ms} ms");
        print_result(if is_slow { &label } else { "no fsync delay" }, &result);
        p99[usize::from(is_slow)].push(result.report.number("/latency_ms/p99"));
        // Restart the same node next round, so that only the delay differs.
        replicas.retain(|node| *node != slowed);
        replicas.push(slowed);
    }
    let [without, with] = p99.map(|all| Stat::of(&all).median);
    print_line(&format!(
        "p99 with a slow follower: {:.2} times the baseline ({with:.2} ms vs {without:.2} ms)",
        with / without
    ));
}

pub(crate) async fn run(program: &str, is_slow: bool) -> Result<(), Error> {
    let mut cluster = Cluster::new(program, 1);
    cluster.start().await;
    if is_slow {
        slow_follower(&mut cluster, program).await;
    } else {
        max_throughput(&cluster, program).await;
    }
    Ok(())
}
