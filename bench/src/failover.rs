//! Measures how long a producer pauses when its range's primary is killed: `make bench NAME=failover`.
//!
//! The Rust client sends numbered records, one at a time, to a three-node cluster with three replicas. In
//! each of `ROUNDS` rounds the primary gets `kill -9` and is then restarted. The kernel closes its
//! connections immediately, so the pause includes no failure detection time. Every record must be read back
//! once and in order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::{Batch, Client, Error, Fetch, Options, Producer};
use load::{Stat, Table};

use crate::cluster::{Cluster, NODES};
use crate::probe::print_line;
use crate::setting;

/// Duration of the load before and after each kill.
const LOAD_TIME: Duration = Duration::from_millis(700);

/// Sends numbered records one at a time and returns the longest acknowledgement latency.
async fn send(producer: &mut Producer, next: &mut u64) -> Result<Duration, Error> {
    let started = Instant::now();
    let mut longest = Duration::ZERO;
    while started.elapsed() < LOAD_TIME + longest {
        let mut batch = Batch::default();
        let sent = Instant::now();
        batch.push_parts(Some(b"key"), &next.to_be_bytes(), 0);
        producer.send(batch).await?;
        producer.flush().await?;
        (longest, *next) = (longest.max(sent.elapsed()), *next + 1);
    }
    Ok(longest)
}

async fn read_back(client: &Client, topic: &str, count: u64) -> Result<(), Error> {
    let mut fetch = Fetch { topic: Some(topic.to_owned().into()), max: 1000, ..Fetch::default() };
    let mut numbers = Vec::new();
    loop {
        let page = client.fetch(fetch.clone()).await?;
        if page.count == 0 {
            break;
        }
        // The keyless records were sent only to locate the primary.
        let records = page
            .decode_records()
            .expect("failed to decode the records")
            .into_iter()
            .filter(|record| record.key.is_some());
        numbers.extend(records.map(|record| record.value.first_chunk().copied().map(u64::from_be_bytes)));
        fetch.cursor = Some(page.next_cursor);
    }
    assert!(
        numbers.into_iter().eq((0..count).map(Some)),
        "{topic} has missing, duplicate or reordered records"
    );
    Ok(())
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let mut cluster = Cluster::new(program);
    cluster.start().await;
    let mut pauses: BTreeMap<(bool, bool), Vec<f64>> = BTreeMap::new();
    let mut total = 0;
    for round in 0..setting("ROUNDS", 24) {
        let topic = format!("t{round}");
        let mut next = 0;
        let primary = cluster.create_replicated_topic(&topic).await[0];
        let via_primary = round % 2 == 1;
        let address = |node: usize| format!("127.0.0.1:{}", cluster.nodes[node % NODES].port());
        let entry_node = primary + usize::from(!via_primary);
        let fallback_addresses = vec![address(entry_node + 1), address(entry_node + 2)];
        let client = Client::connect_with(Options {
            fallback_addresses,
            ..Options::new(address(entry_node), "admin", "admin123")
        })
        .await?;
        let mut producer = client.producer(&topic, 1);
        send(&mut producer, &mut next).await?;
        let leads = cluster.leader().await == primary;
        let killed = Instant::now();
        cluster.nodes[primary].kill();
        let pause = killed.elapsed() + send(&mut producer, &mut next).await?;
        pauses.entry((leads, via_primary)).or_default().push(pause.as_secs_f64() * 1e3);
        cluster.nodes[primary].spawn();
        cluster.wait_until_healthy().await;
        read_back(&cluster.client(primary).await?, &topic, next).await?;
        total += next;
    }
    let mut table =
        Table::new(["killed node", "client connected to", ">kills", ">pause, ms: median (min to max)"]);
    for ((leads, via_primary), pauses) in pauses {
        let role = if leads { "primary and vnode leader" } else { "primary only" };
        let entry_node = if via_primary { "the primary" } else { "another node" };
        table.row([role, entry_node, &pauses.len().to_string(), &Stat::of(&pauses).to_string()]);
    }
    print_line(&format!("{table}\n{total} records acknowledged, each read back once and in order"));
    Ok(())
}
