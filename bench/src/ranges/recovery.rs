//! How long a write to all ranges takes after `kill -9`, when their segments must be sealed and replaced.

use std::collections::BTreeMap;
use std::time::Instant;

use client::{Client, Depth, Error, Options};

use super::{Row, wait_for_write_back};
use crate::broker::Broker;
use crate::cluster::{Cluster, NODES};
use crate::scale::{create_wide_topic, produce_keys, read_all, record};
use crate::setting;

/// Writes to all ranges before a node is killed. They open the segments, and the producer learns its routes.
const WRITES_BEFORE_KILL: u64 = 5;

/// Restarts a single broker. The fsyncs are all from its start to the last acknowledgement, including those
/// that no request waited for.
pub(super) async fn restart(server: &str) -> Result<Vec<Row>, Error> {
    let ranges = 10_000 / setting("SCALE", 1);
    let mut broker = Broker::new(server);
    let keys = 2 * ranges;
    let client = broker.start().await;
    create_wide_topic(&client, ranges as usize).await?;
    let started = Instant::now();
    produce_keys(&client, keys, 0).await?;
    let new_seconds = started.elapsed().as_secs_f64();
    // The keys miss some of the ranges.
    let written = client.segments("wide", Depth::Metadata).await?.len();
    wait_for_write_back(&broker).await;
    broker.kill();
    let client = broker.start().await;
    let started = Instant::now();
    produce_keys(&client, keys, 1).await?;
    let seconds = started.elapsed().as_secs_f64();
    let fsyncs = broker.metric("malachi_disk_sync_duration_seconds_count");
    read_back(&client, keys, 2).await?;
    let label = format!("first write to {ranges} ranges after a restart");
    Ok(vec![
        Row(format!("{label}, s"), seconds, "to the new topic", new_seconds),
        Row(format!("{label}, fsyncs"), fsyncs, "ranges written", written as f64),
    ])
}

/// Kills one of three nodes. A surviving node forwards the producer's requests, unless it routes directly.
pub(super) async fn failover(server: &str) -> Result<Vec<Row>, Error> {
    let ranges = 1024 / setting("SCALE", 1);
    let mut rows = Vec::new();
    for (name, kills_leader, direct_routing) in [
        ("vnode follower killed", false, false),
        ("vnode leader killed", true, false),
        ("vnode follower killed, direct routing", false, true),
    ] {
        let few = pause_ms(server, 16, kills_leader, direct_routing).await?;
        let many = pause_ms(server, ranges, kills_leader, direct_routing).await?;
        rows.push(Row(format!("{name}, pause of {ranges} ranges, ms"), many, "16 ranges", few));
    }
    Ok(rows)
}

/// The time from the kill until a batch with eight keys per range is acknowledged.
async fn pause_ms(server: &str, ranges: u64, kills_leader: bool, direct_routing: bool) -> Result<f64, Error> {
    let mut cluster = Cluster::new(server);
    cluster.start().await;
    cluster.create_replicated_topic("ready").await;
    let leader = cluster.leader().await;
    let keys = 8 * ranges;
    create_wide_topic(&cluster.client(leader).await?, ranges as usize).await?;
    let options = Options { direct_routing, ..cluster.nodes[(leader + 2) % NODES].options() };
    let client = Client::connect_with(options).await?;
    let mut producer = client.producer("wide", 1);
    let mut write = async |value| {
        let records: Vec<_> = (0..keys).map(|key| record(key, value)).collect();
        producer.send(records.iter().collect()).await?;
        producer.flush().await
    };
    for value in 0..WRITES_BEFORE_KILL {
        write(value).await?;
    }
    let killed = Instant::now();
    cluster.nodes[(leader + usize::from(!kills_leader)) % NODES].kill();
    write(WRITES_BEFORE_KILL).await?;
    let pause = killed.elapsed();
    let read = async || read_back(&client, keys, WRITES_BEFORE_KILL + 1).await;
    crate::retry("the records", read).await;
    Ok(pause.as_secs_f64() * 1e3)
}

/// Checks that each key has the values `0..values`, once and in order.
async fn read_back(client: &Client, keys: u64, values: u64) -> Result<(), Error> {
    let mut next = BTreeMap::new();
    read_all(client, "wide", |page| {
        for found in page.decode_records().expect("failed to decode the records") {
            let next = next.entry(found.key).or_insert(0_u64);
            assert_eq!(found.value, next.to_string(), "a record is missing, duplicated or reordered");
            *next += 1;
        }
    })
    .await?;
    assert!(next.len() as u64 == keys && next.values().all(|next| *next == values), "records are missing");
    Ok(())
}
