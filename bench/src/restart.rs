//! Measures recovery time after a kill on a three-node cluster: `make bench NAME=restart`.
//!
//! The benchmark writes to a topic with `SEGMENTS` ranges (default 10,000), so that every node has about that
//! many replicas. It kills and restarts one node, while the others seal that node's segments, and then all
//! three. It prints the time from process start to the first login, produce and fetch.

use std::time::{Duration, Instant};

use client::{Client, Error, Fetch, RangeState, Record};

use crate::cluster::{Cluster, NODES};
use crate::probe::print_line;
use crate::scale::record;
use crate::{retry, setting};

/// Number of concurrent splits, each on its own connection.
const SPLITTERS: usize = 16;
/// Time allowed for creating all ranges.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(1200);

fn print_time(label: &str, elapsed: Duration) {
    print_line(&format!("{label:<60} {:>9.0} ms", elapsed.as_secs_f64() * 1e3));
}

/// Splits the topic until it has `target` ranges. Each round rereads the ranges, so refused splits are
/// retried.
async fn create_wide_topic(cluster: &Cluster, target: usize) -> Result<(), Error> {
    let leader = cluster.leader().await;
    let mut clients = Vec::new();
    for _ in 0..SPLITTERS {
        clients.push(cluster.client(leader).await?);
    }
    let started = Instant::now();
    loop {
        assert!(started.elapsed() < SPLIT_TIMEOUT, "timed out splitting the topic");
        drop(clients[0].create_topic("wide", 20).await);
        let Ok((_, ranges)) = clients[0].topic("wide").await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let active: Vec<u64> = ranges
            .iter()
            .filter(|range| range.state == RangeState::Active)
            .map(|range| range.range)
            .collect();
        if active.len() >= target {
            return Ok(());
        }
        let split_count = active.len().min(target - active.len());
        let mut tasks = Vec::new();
        for (index, client) in clients.iter().enumerate() {
            let client = client.clone();
            let to_split = active[..split_count].to_vec();
            tasks.push(tokio::spawn(async move {
                for range in to_split.into_iter().skip(index).step_by(SPLITTERS) {
                    drop(client.split_range("wide", range).await);
                }
            }));
        }
        for task in tasks {
            task.await.expect("no panic");
        }
    }
}

/// Produces one record for each of `keys` keys, retrying until all are stored.
async fn produce_keys(client: &Client, keys: usize) {
    let records: Vec<Record> = (0..keys as u64).map(|key| record(key, 0)).collect();
    for chunk in records.chunks(500) {
        retry("a produce", async || client.produce("wide", chunk).await).await;
    }
}

/// Prints how long a restarted node takes to serve a login, a produce and a fetch.
async fn measure_startup(cluster: &Cluster, node: usize, started: Instant) {
    let client = retry("a login", async || cluster.client(node).await).await;
    print_time(&format!("  node {node}: first login"), started.elapsed());
    retry("a produce", async || client.produce("wide", &[record(1, 0)]).await).await;
    print_time(&format!("  node {node}: first produce"), started.elapsed());
    let fetch = || Fetch { topic: Some("wide".into()), max: 10, ..Fetch::default() };
    let has_records = async || match client.fetch(fetch()).await {
        Ok(page) if page.count > 0 => Ok(()),
        other => Err(other.err()),
    };
    retry("records", has_records).await;
    print_time(&format!("  node {node}: first fetch"), started.elapsed());
    let cpu = cluster.cpu_seconds()[node];
    print_line(&format!("  node {node}: {cpu:.1} s CPU so far"));
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let segments = setting("SEGMENTS", 10_000) as usize;
    let mut cluster = Cluster::new(program);
    cluster.start().await;
    let started = Instant::now();
    create_wide_topic(&cluster, segments).await?;
    print_time(&format!("create a topic with {segments} ranges"), started.elapsed());
    let started = Instant::now();
    let leader = cluster.leader().await;
    // Three times as many keys as ranges leave few of them without a record.
    produce_keys(&cluster.client(leader).await?, segments * 3).await;
    print_time("write to all ranges, three replicas each", started.elapsed());

    let node = (leader + 1) % NODES;
    cluster.nodes[node].kill();
    let started = Instant::now();
    cluster.nodes[node].spawn();
    print_line("one node killed and restarted");
    measure_startup(&cluster, node, started).await;

    cluster.kill();
    let started = Instant::now();
    cluster.start_all();
    print_line("all nodes killed and restarted");
    for node in 0..NODES {
        measure_startup(&cluster, node, started).await;
    }
    Ok(())
}
