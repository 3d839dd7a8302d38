//! Consumer group benchmarks: `make bench NAME=groups`.
//!
//! The first runs a group of eight on three nodes for `GROUPS_SECONDS` (default 600) and restarts one member
//! every five seconds, alternating between crashes and clean leaves. It reports end-to-end latency and the
//! longest gap in a member's deliveries. Every record must be delivered.
//!
//! The second runs one node with 1,000 groups on a topic, and then with 1,000 members in one group. It
//! reports resource usage and the cost of an append. `GROUPS_SCALE` divides both counts.
//!
//! Needs a limit of at least 5,000 open files (`ulimit -n`).

mod restarts;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, Error, Fetch};

use crate::broker::Broker;
use crate::probe::{Probe, print_line};
use crate::scale::{create_wide_topic, produce_keys, record};
use crate::setting;

/// Number of appends to time.
const APPENDS: u32 = 2_000;
/// Number of appends to time while every group is long-polling.
const FAN_OUT_APPENDS: u32 = 30;
/// How long to wait for all consumers to reach a given point.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for the last requests to reach the broker.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a long poll waits.
const POLL_MS: u32 = 30_000;

/// Appends one record at a time and prints the cost per append.
async fn append(broker: &Broker, client: &Client, topic: &str, label: &str, count: u32) -> Result<(), Error> {
    let (before, started) = (broker.process().cpu_seconds(), Instant::now());
    for key in 0..count {
        client.produce(topic, &[record(key.into(), 0)]).await?;
    }
    let per_append = |seconds: f64| seconds * 1e6 / f64::from(count);
    let (cpu, elapsed) =
        (per_append(broker.process().cpu_seconds() - before), per_append(started.elapsed().as_secs_f64()));
    print_line(&format!("  {label:<48} {cpu:>9.0} us CPU, {elapsed:>9.0} us per append"));
    Ok(())
}

/// Long-polls and commits in a loop.
async fn consume_loop(
    client: Client,
    topic: &'static str,
    (group, member): (String, String),
    counters: Arc<Counters>,
) -> Result<(), Error> {
    loop {
        counters.fetches.fetch_add(1, Ordering::Relaxed);
        let fetch = Fetch {
            topic: Some(Bytes::from_static(topic.as_bytes())),
            group: Some(group.clone().into()),
            member: Some(member.clone().into()),
            wait_ms: POLL_MS,
            max: 100,
            cursor: None,
        };
        let page = client.fetch(fetch).await?;
        if page.count > 0 {
            client.commit(topic, group.as_bytes(), page.next_cursor).await?;
            counters.committed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Progress summed over all consumers.
#[derive(Default)]
struct Counters {
    fetches: AtomicU64,
    committed: AtomicU64,
}

async fn wait_for_count(counter: &AtomicU64, target: u64) -> Duration {
    let started = Instant::now();
    while counter.load(Ordering::Relaxed) < target {
        assert!(
            started.elapsed() < WAIT_TIMEOUT,
            "timed out at {} of {target}",
            counter.load(Ordering::Relaxed)
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    started.elapsed()
}

async fn run_scale(program: &str, divisor: u64) -> Result<(), Error> {
    let target = 1000 / divisor.max(1);
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    let mut probe = Probe::new(broker.process());
    client.create_topic("t", 16).await?;
    client.produce("t", &[record(0, 0)]).await?;
    probe.report("a topic with a record");
    append(&broker, &client, "t", "without groups", APPENDS).await?;
    probe.report(&format!("{APPENDS} more records"));
    let end = client.seek_time("t", u64::MAX).await?;
    for group in 0..target {
        client.commit("t", format!("g{group}").as_bytes(), end.clone()).await?;
    }
    probe.report(&format!("{target} groups that committed"));
    append(&broker, &client, "t", &format!("{target} groups with positions"), APPENDS).await?;
    let end = client.seek_time("t", u64::MAX).await?;
    for group in 0..target {
        client.commit("t", format!("g{group}").as_bytes(), end.clone()).await?;
    }
    probe.report("all groups committed to the end");
    let mut waiting = tokio::task::JoinSet::new();
    let (counters, started) = (Arc::new(Counters::default()), Instant::now());
    for group in 0..target {
        let client = broker.client().await?;
        waiting.spawn(consume_loop(
            client,
            "t",
            (format!("g{group}"), "m".to_owned()),
            Arc::clone(&counters),
        ));
    }
    wait_for_count(&counters.fetches, target).await;
    let elapsed = started.elapsed();
    tokio::time::sleep(SETTLE_TIME).await;
    probe.report(&format!("one member per group polling after {:.1} s", elapsed.as_secs_f64()));
    let (before, started) = (broker.process().cpu_seconds(), Instant::now());
    for round in 1..=u64::from(FAN_OUT_APPENDS) {
        client.produce("t", &[record(round, 0)]).await?;
        wait_for_count(&counters.committed, round * target).await;
    }
    let per_append = |seconds: f64| seconds * 1e3 / f64::from(FAN_OUT_APPENDS);
    print_line(&format!(
        "  {:<48} {:>9.1} ms CPU, {:>9.1} ms until all groups have committed",
        "one append delivered to every group",
        per_append(broker.process().cpu_seconds() - before),
        per_append(started.elapsed().as_secs_f64())
    ));
    waiting.shutdown().await;
    probe.report("members disconnected");

    create_wide_topic(&client, target as usize).await?;
    produce_keys(&client, 4000, 0).await?;
    let end = client.seek_time("wide", u64::MAX).await?;
    client.commit("wide", b"team", end).await?;
    probe.report(&format!("a topic of {target} ranges"));
    append(&broker, &client, "wide", "without members", APPENDS).await?;
    let end = client.seek_time("wide", u64::MAX).await?;
    client.commit("wide", b"team", end).await?;
    let (counters, started) = (Arc::new(Counters::default()), Instant::now());
    for member in 0..target {
        let client = broker.client().await?;
        waiting.spawn(consume_loop(
            client,
            "wide",
            ("team".to_owned(), format!("m{member}")),
            Arc::clone(&counters),
        ));
    }
    wait_for_count(&counters.fetches, target).await;
    let elapsed = started.elapsed();
    tokio::time::sleep(SETTLE_TIME).await;
    probe.report(&format!("{target} members polling after {:.1} s", elapsed.as_secs_f64()));
    append(&broker, &client, "wide", "each record delivered to one member", APPENDS).await?;
    let started = Instant::now();
    while client.group_lag("wide", b"team").await?.records > 0 {
        assert!(started.elapsed() < WAIT_TIMEOUT, "not everything is committed");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    probe.report("all records delivered and committed");
    let group = client.describe_group("wide", b"team").await?;
    let idle = group.members.iter().filter(|member| member.ranges == 0).count();
    print_line(&format!("  {} members, {idle} of them without a range", group.members.len()));
    waiting.shutdown().await;
    Ok(())
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let seconds = setting("GROUPS_SECONDS", 600);
    if seconds > 0 {
        restarts::run(program, Duration::from_secs(seconds)).await?;
    }
    run_scale(program, setting("GROUPS_SCALE", 1)).await
}
