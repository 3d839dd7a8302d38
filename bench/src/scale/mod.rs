//! A scale test of a single broker: `make bench NAME=scale`.
//!
//! It runs 1,000 splits and merges under load, then creates a topic with 10,000 ranges, 10,000 single-range
//! topics, 1,000 long polls and 1,000 idle streams, all of which must still be served. Finally it kills and
//! restarts the broker and reads the records back.
//!
//! Each step prints its duration and the broker's resource usage. `SCALE` divides all counts. Needs a limit
//! of at least 5,000 open files (`ulimit -n`).

mod churn;

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, Fetch, Page, Record};

use crate::broker::{Broker, next_page};
use crate::probe::{Probe, print_line};

/// Connections that write to many topics.
const WRITERS: usize = 8;
/// How long the idle broker is measured.
const IDLE: Duration = Duration::from_secs(10);

pub(crate) fn record(key: u64, value: u64) -> Record {
    let key = Some(Bytes::from(key.to_string()));
    Record { key, value: Bytes::from(value.to_string()), timestamp: 0, headers: Vec::new() }
}

pub(crate) async fn create_wide_topic(client: &Client, ranges: usize) -> Result<(), Error> {
    client.create_topic("wide", 16).await?;
    client.split_topic("wide", ranges as u32).await.map(drop)
}

/// Produces one record for each of `keys` keys.
pub(crate) async fn produce_keys(client: &Client, keys: u64, value: u64) -> Result<(), Error> {
    let records: Vec<Record> = (0..keys).map(|key| record(key, value)).collect();
    for chunk in records.chunks(1000) {
        client.produce("wide", chunk).await?;
    }
    Ok(())
}

/// Reads an entire topic and returns the numbers of records and pages.
pub(crate) async fn read_all(
    client: &Client,
    topic: &str,
    mut visit: impl FnMut(&Page),
) -> Result<(u64, u64), Error> {
    let topic = Some(Bytes::copy_from_slice(topic.as_bytes()));
    let mut cursor = None;
    let mut count = 0;
    let mut pages = 0;
    loop {
        let page =
            client.fetch(Fetch { topic: topic.clone(), cursor, max: 1000, ..Fetch::default() }).await?;
        pages += 1;
        if page.count == 0 {
            return Ok((count, pages));
        }
        visit(&page);
        count += u64::from(page.count);
        cursor = Some(page.next_cursor);
    }
}

pub(crate) async fn produce_to_each_topic(broker: &Broker, topics: usize) -> Result<(), Error> {
    let mut tasks = Vec::new();
    for index in 0..WRITERS {
        let client = broker.client().await?;
        tasks.push(tokio::spawn(async move {
            for topic in (index..topics).step_by(WRITERS) {
                client.produce(&format!("topic-{topic}"), &[record(1, 1)]).await?;
            }
            Ok::<_, Error>(())
        }));
    }
    for task in tasks {
        task.await.expect("no panic")?;
    }
    Ok(())
}

async fn measure_idle_consumers(broker: &Broker, probe: &mut Probe, waiting: usize) -> Result<(), Error> {
    let client = broker.client().await?;
    client.create_topic("quiet", 0).await?;
    let mut tasks = Vec::new();
    for _ in 0..waiting {
        let client = broker.client().await?;
        tasks.push(tokio::spawn(async move {
            let fetch = Fetch { topic: Some("quiet".into()), wait_ms: 20_000, ..Fetch::default() };
            while client.fetch(fetch.clone()).await?.count == 0 {}
            Ok::<_, Error>(())
        }));
    }
    probe.report(&format!("{waiting} long polls"));
    for n in 0..waiting {
        let mut consumer = client.stream_consumer("quiet").group(format!("group-{n}")).open().await?;
        // The first event is the assignment, so the stream is open.
        consumer.next().await.transpose()?;
        tasks.push(tokio::spawn(async move { next_page(&mut consumer).await.map(drop) }));
    }
    probe.report(&format!("{waiting} idle streams"));
    tokio::time::sleep(IDLE).await;
    probe.report("idle");
    client.produce("quiet", &[record(1, 1)]).await?;
    for task in tasks {
        task.await.expect("no panic")?;
    }
    probe.report("one record delivered to all consumers");
    Ok(())
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let divisor = crate::setting("SCALE", 1) as usize;
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    let mut probe = Probe::new(broker.process());
    probe.report("started");

    let summary = churn::run(&broker, 1000 / divisor).await?;
    probe.report(&format!("{} splits and merges under load", 1000 / divisor));
    summary.iter().for_each(|line| print_line(&format!("    {line}")));

    let ranges = 10_000 / divisor;
    create_wide_topic(&client, ranges).await?;
    probe.report(&format!("a topic of {ranges} ranges"));
    let keys = 20_000 / divisor as u64;
    produce_keys(&client, keys, 1).await?;
    probe.report(&format!("{keys} records across all ranges"));
    produce_keys(&client, keys, 2).await?;
    probe.report("a second write to all ranges");
    let (count, pages) = read_all(&client, "wide", |_| {}).await?;
    assert_eq!(count, 2 * keys);
    probe.report(&format!("{count} records read in {pages} pages"));

    let topics = 10_000 / divisor;
    for topic in 0..topics {
        client.create_topic(&format!("topic-{topic}"), 0).await?;
    }
    probe.report(&format!("{topics} topics"));
    produce_to_each_topic(&broker, topics).await?;
    probe.report("one record per topic");
    tokio::time::sleep(IDLE).await;
    probe.report("idle");

    measure_idle_consumers(&broker, &mut probe, 1000 / divisor).await?;

    broker.kill();
    broker.spawn();
    let mut probe = Probe::new(broker.process());
    let client = crate::retry("a login", async || broker.client().await).await;
    probe.report("killed and restarted");
    let (count, pages) = read_all(&client, "wide", |_| {}).await?;
    assert_eq!(count, 2 * keys);
    probe.report(&format!("{count} records read in {pages} pages"));
    produce_keys(&client, keys, 3).await?;
    probe.report(&format!("{keys} records across all ranges"));
    tokio::time::sleep(IDLE).await;
    probe.report("idle");
    Ok(())
}
