//! Measures metadata throughput and latency on a three-node cluster: `make bench NAME=metadata`.
//!
//! Clients create topics at increasing concurrency, first through the vnode leader and then through a node
//! that forwards to it. Each command is one Raft entry, fsynced by two nodes before the reply. At the end,
//! every node must have all topics, both before and after the cluster is killed and restarted.
//!
//! `SECONDS_EACH` sets the length of each step (default 5). `VNODES` sets the number of vnodes (default 1).

use std::io::Write as _;
use std::time::{Duration, Instant};

use client::{Client, Error};

use crate::cluster::{self, Cluster};

/// Numbers of concurrent commands. Each needs its own connection, because a connection's requests run in
/// order.
const CONCURRENCY_LEVELS: [usize; 4] = [1, 16, 64, 256];
/// How long a node may take to apply all acknowledged commands.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The sorted command latencies and total duration of one step.
struct StepResult {
    latencies: Vec<Duration>,
    elapsed: Duration,
}

impl StepResult {
    fn percentile(&self, percent: usize) -> f64 {
        let index = (self.latencies.len() * percent / 100).min(self.latencies.len().saturating_sub(1));
        self.latencies.get(index).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    }
}

/// Has each client create topics one at a time for `duration`.
async fn run_step(clients: Vec<Client>, prefix: &str, duration: Duration) -> Result<StepResult, Error> {
    let started = Instant::now();
    let mut tasks = Vec::new();
    for (task, client) in clients.into_iter().enumerate() {
        let prefix = format!("{prefix}-{task}");
        tasks.push(tokio::spawn(async move {
            let mut latencies = Vec::new();
            while started.elapsed() < duration {
                let sent = Instant::now();
                client.create_topic(&format!("{prefix}-{}", latencies.len()), 0).await?;
                latencies.push(sent.elapsed());
            }
            Ok::<_, Error>(latencies)
        }));
    }
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.expect("no panic")?);
    }
    latencies.sort_unstable();
    Ok(StepResult { latencies, elapsed: started.elapsed() })
}

/// Creates one topic through each node and returns their number. Retries, because leadership moves in a new
/// cluster.
async fn warm_up(cluster: &Cluster) -> usize {
    let started = Instant::now();
    for node in 0..cluster::NODES {
        let name = format!("first-{node}");
        loop {
            let created = match cluster.client(node).await {
                // An attempt that got no reply may still have succeeded.
                Ok(client) => {
                    client.create_topic(&name, 0).await.is_ok()
                        || client.topics(&name).await.is_ok_and(|topics| !topics.is_empty())
                }
                Err(_) => false,
            };
            if created {
                break;
            }
            assert!(started.elapsed() < CATCH_UP_TIMEOUT, "node {node} does not accept metadata changes");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    cluster::NODES
}

/// Waits until every node has all `created` topics.
async fn wait_for_topic_count(cluster: &Cluster, created: usize) {
    let started = Instant::now();
    for node in 0..cluster::NODES {
        loop {
            let topics = match cluster.client(node).await {
                Ok(client) => client.topics("").await.map(|topics| topics.len()),
                Err(error) => Err(error),
            };
            match topics {
                Ok(topics) if topics == created => break,
                topics => assert!(
                    started.elapsed() < CATCH_UP_TIMEOUT,
                    "node {node} has {topics:?} of {created} topics that were acknowledged"
                ),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let seconds = std::env::var("SECONDS_EACH").ok().and_then(|text| text.parse().ok()).unwrap_or(5.0);
    let vnodes = std::env::var("VNODES").unwrap_or_else(|_| "1".to_owned());
    let duration = Duration::from_secs_f64(seconds);
    let mut cluster = Cluster::new(program, &vnodes);
    cluster.start().await;
    let mut created = warm_up(&cluster).await;
    let leader = cluster.leader().await;
    print_line(format_args!(
        "| sent to | concurrency | commands/s | p50 ms | p99 ms | max ms | CPU per node, cores |"
    ));
    print_line(format_args!("|---|---:|---:|---:|---:|---:|---|"));
    for (target, node) in [("the leader", leader), ("a follower", (leader + 1) % cluster::NODES)] {
        for concurrency in CONCURRENCY_LEVELS {
            let mut clients = Vec::new();
            for _ in 0..concurrency {
                clients.push(cluster.client(node).await?);
            }
            let before = cluster.cpu_seconds();
            let step = run_step(clients, &format!("n{node}-{concurrency}"), duration).await?;
            let after = cluster.cpu_seconds();
            let cores = before.iter().zip(&after).map(|(before, after)| after - before);
            let cores: Vec<String> =
                cores.map(|cpu| format!("{:.2}", cpu / step.elapsed.as_secs_f64())).collect();
            created += step.latencies.len();
            print_line(format_args!(
                "| {target} | {concurrency} | {:.0} | {:.2} | {:.2} | {:.1} | {} |",
                step.latencies.len() as f64 / step.elapsed.as_secs_f64(),
                step.percentile(50),
                step.percentile(99),
                step.percentile(100),
                cores.join(" "),
            ));
        }
    }
    wait_for_topic_count(&cluster, created).await;
    cluster.kill();
    cluster.start().await;
    wait_for_topic_count(&cluster, created).await;
    print_line(format_args!(
        "\n{created} topics acknowledged; all three nodes have them before and after a kill and restart"
    ));
    Ok(())
}

fn print_line(line: std::fmt::Arguments<'_>) {
    drop(writeln!(std::io::stdout(), "{line}"));
}
