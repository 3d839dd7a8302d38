//! Measures metadata throughput and latency on a three-node cluster: `make bench NAME=metadata`.
//!
//! Clients create topics at increasing concurrency, first through the vnode leader and then through a node
//! that forwards to it. Each command is one Raft entry, fsynced by two nodes before the reply. At the end,
//! every node must have all topics, both before and after the cluster is killed and restarted.
//!
//! `SECONDS_EACH` sets the length of each step (default 5). `VNODES` sets the number of vnodes (default 1).

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Client, Error, Reason};
use load::baseline::Measurement;
use load::{Latencies, Table, ms, number};
use tokio::task::JoinSet;

use crate::cluster::{self, Cluster};
use crate::probe::print_line;
use crate::{retry, setting};

/// Numbers of concurrent commands. Each needs its own connection, because a connection's requests run in
/// order.
const CONCURRENCY_LEVELS: [usize; 4] = [1, 16, 64, 256];

/// Has each client create topics one at a time for `duration`.
async fn run_step(clients: Vec<Client>, prefix: &str, duration: Duration) -> Result<Measurement, Error> {
    let (latencies, mut tasks, started) = (Arc::new(Latencies::new()), JoinSet::new(), Instant::now());
    for (task, client) in clients.into_iter().enumerate() {
        let (prefix, latencies) = (format!("{prefix}-{task}"), Arc::clone(&latencies));
        tasks.spawn(async move {
            for topic in (0_u64..).take_while(move |_| started.elapsed() < duration) {
                let sent = Instant::now();
                client.create_topic(&format!("{prefix}-{topic}"), 0).await?;
                latencies.record(sent.elapsed());
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<(), Error>>()?;
    Ok(Measurement::since(started, &latencies))
}

/// Creates one topic through each node and returns their number. Retries, because leadership moves in a new
/// cluster.
async fn warm_up(cluster: &Cluster) -> usize {
    for node in 0..cluster::NODES {
        let create =
            async || match cluster.client(node).await?.create_topic(&format!("first-{node}"), 0).await {
                // An attempt that got no reply may still have succeeded.
                Err(Error::Refused(Reason::AlreadyExists)) => Ok(()),
                result => result,
            };
        retry("a metadata change", create).await;
    }
    cluster::NODES
}

/// Waits until every node has all `created` topics.
async fn wait_for_topic_count(cluster: &Cluster, created: usize) {
    for node in 0..cluster::NODES {
        let count = async || cluster.client(node).await?.topics("").await.map(|topics| topics.len());
        let has_all = async || match count().await {
            Ok(count) if count == created => Ok(()),
            other => Err(other),
        };
        retry(&format!("{created} acknowledged topics on node {node}"), has_all).await;
    }
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let duration = Duration::from_secs(setting("SECONDS_EACH", 5));
    let mut cluster = Cluster::new(program, setting("VNODES", 1));
    cluster.start().await;
    let mut created = warm_up(&cluster).await;
    let leader = cluster.leader().await;
    let headings = "sent to,>concurrency,>commands/s,>p50 ms,>p99 ms,>max ms,cores used by each node";
    let mut table = Table::new(headings.split(','));
    for (target, node) in [("the leader", leader), ("a follower", (leader + 1) % cluster::NODES)] {
        for concurrency in CONCURRENCY_LEVELS {
            let mut clients = Vec::new();
            for _ in 0..concurrency {
                clients.push(cluster.client(node).await?);
            }
            let (before, started) = (cluster.cpu_seconds(), Instant::now());
            let Measurement { per_second, latency } =
                run_step(clients, &format!("n{node}-{concurrency}"), duration).await?;
            let (after, seconds) = (cluster.cpu_seconds(), started.elapsed().as_secs_f64());
            let cores = [0, 1, 2].map(|node| format!("{:.2}", (after[node] - before[node]) / seconds));
            created += latency.count as usize;
            let [p50, p99, max] = [latency.p50, latency.p99, latency.max].map(ms).map(number);
            table.row([
                target,
                &concurrency.to_string(),
                &number(per_second),
                &p50,
                &p99,
                &max,
                &cores.join(" "),
            ]);
        }
    }
    print_line(&table);
    wait_for_topic_count(&cluster, created).await;
    cluster.kill();
    cluster.start().await;
    wait_for_topic_count(&cluster, created).await;
    print_line(&format!(
        "{created} topics acknowledged; all three nodes have them before and after a kill and restart"
    ));
    Ok(())
}
