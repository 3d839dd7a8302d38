//! Measures what idle topics, ranges, groups and connections cost one broker: `make bench NAME=costs`.
//!
//! Each kind of object gets a new broker. Memory is the growth in resident size, measured after creation and,
//! for persistent objects, again after a kill and restart. Idle objects must not slow down other work, so the
//! benchmark also measures the core thread's time per append to another topic.
//!
//! `SCALE` divides the object counts. `ONLY` selects the rows whose name contains it.

use std::time::{Duration, Instant};

use client::link::{Link, Received, into_payload};
use client::{Client, Error, Fetch, Payload, Subscribe, Transport};
use tokio::task::JoinSet;

use crate::broker::Broker;
use crate::probe::print_line;
use crate::scale::{create_wide_topic, record};
use crate::setting;

/// Number of connections that create objects.
const WORKERS: u64 = 32;
/// Length of the settling period and of the measurement that follows it.
const IDLE: Duration = Duration::from_secs(10);
/// Number of appends timed before and after the objects are created.
const APPENDS: u32 = 2_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Topic,
    Range,
    Segment,
    ActiveTopic,
    Group,
    Member,
    Connection,
    Stream,
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    print_line(
        "| idle object | count | bytes each | descriptors | % of a core | µs per append: before, after \
         | restart, s | bytes each after restart |\n|---|---:|---:|---:|---:|---:|---:|---:|",
    );
    for (kind, name, count) in [
        (Kind::Topic, "topic", 100_000),
        (Kind::ActiveTopic, "topic with an active segment", 20_000),
        (Kind::Range, "range, including its parent", 16_000),
        (Kind::Segment, "sealed segment", 20_000),
        (Kind::Group, "group", 60_000),
        (Kind::Member, "group with a member", 20_000),
        (Kind::Connection, "connection", 1_000),
        (Kind::Stream, "stream on a shared connection", 20_000),
    ] {
        if std::env::var("ONLY").map_or(true, |only| name.contains(&only)) {
            measure(program, kind, name, count / setting("SCALE", 1)).await?;
        }
    }
    Ok(())
}

async fn measure(program: &str, kind: Kind, name: &str, count: u64) -> Result<(), Error> {
    let mut broker = Broker::new(program);
    // Release freed memory immediately and disable huge pages, so that only live memory is measured.
    broker.set(&[("MIMALLOC_PURGE_DELAY", "0"), ("MIMALLOC_ALLOW_THP", "0")]);
    if kind == Kind::Segment {
        broker.set(&[("MALACHI_SEGMENT_MAX_BYTES", "1")]);
    }
    let client = broker.start().await;
    client.create_topic("one", 0).await?;
    client.produce("one", &[record(0, 0)]).await?;
    // Appends are much slower when every record rolls a segment.
    let appends = if kind == Kind::Segment { APPENDS / 20 } else { APPENDS };
    client.create_topic("busy", 0).await?;
    let append_before = append(&broker, appends).await?;
    let process = broker.process();
    let resident = process.resident_bytes();
    let descriptors = process.descriptors();
    let mut streams = Vec::new();
    match kind {
        Kind::Range => create_wide_topic(&client, count as usize).await?,
        // A stream keeps its connection from timing out.
        Kind::Connection | Kind::Stream => {
            let per_connection = if kind == Kind::Stream { 250 } else { 1 };
            for _ in 0..count / per_connection {
                streams.push(open_streams(&broker, per_connection).await?);
            }
        }
        Kind::Topic | Kind::Segment | Kind::ActiveTopic | Kind::Group | Kind::Member => {
            let mut workers = JoinSet::new();
            for worker in 0..WORKERS {
                workers.spawn(create_objects(broker.client().await?, kind, worker, count));
            }
            workers.join_all().await.into_iter().collect::<Result<(), Error>>()?;
        }
    }
    tokio::time::sleep(IDLE).await;
    let cpu_before = process.cpu_seconds();
    tokio::time::sleep(IDLE).await;
    let bytes_each = |broker: &Broker| broker.process().resident_bytes().saturating_sub(resident) / count;
    let busy = (process.cpu_seconds() - cpu_before) * 100.0 / IDLE.as_secs_f64();
    let bytes = bytes_each(&broker);
    let extra_descriptors = process.descriptors().saturating_sub(descriptors);
    let append_after = append(&broker, appends).await?;
    let row = format!(
        "| {name} | {count} | {bytes} | {extra_descriptors} | {busy:.1} | {append_before:.0}, {append_after:.0} |"
    );
    if matches!(kind, Kind::Member | Kind::Connection | Kind::Stream) {
        print_line(&format!("{row} | |"));
        return Ok(());
    }
    let before = broker.client().await?.topics("").await?.len();
    broker.kill();
    let started = Instant::now();
    let client = broker.start().await;
    print_line(&format!("{row} {:.1} | {} |", started.elapsed().as_secs_f64(), bytes_each(&broker)));
    assert_eq!(client.topics("").await?.len(), before);
    Ok(())
}

/// Appends `count` records one at a time and returns the core thread's microseconds per append.
async fn append(broker: &Broker, count: u32) -> Result<f64, Error> {
    let client = broker.client().await?;
    let before = broker.core_seconds();
    for number in 0..count.into() {
        client.produce("busy", &[record(number, number)]).await?;
    }
    Ok((broker.core_seconds() - before) * 1e6 / f64::from(count))
}

/// Creates this worker's portion of `count` objects.
async fn create_objects(client: Client, kind: Kind, worker: u64, count: u64) -> Result<(), Error> {
    let end = client.seek_time("one", u64::MAX).await?;
    for number in (worker..count).step_by(WORKERS as usize) {
        let name = format!("name-{}", if kind == Kind::Segment { worker } else { number });
        if kind == Kind::Group {
            client.commit("one", name.as_bytes(), end.clone()).await?;
        } else if kind == Kind::Member {
            // The membership lasts for 30 seconds.
            let topic = Some("one".into());
            let group = Some(name.clone().into());
            let member = Some("m".into());
            client.fetch(Fetch { topic, group, member, max: 1, ..Fetch::default() }).await?;
        } else if kind != Kind::Segment || number == worker {
            client.create_topic(&name, 0).await?;
        }
        if matches!(kind, Kind::Segment | Kind::ActiveTopic) {
            client.produce(&name, &[record(number, number)]).await?;
        }
    }
    Ok(())
}

/// Opens `count` streams on one connection, which a `StreamConsumer` cannot, and waits for a record on each.
async fn open_streams(broker: &Broker, mut count: u64) -> Result<Transport, Error> {
    let options = broker.options();
    let mut transport = Transport::open(&options).await?;
    let mut link = Link::new(options.frame_bytes_max);
    link.send(&options.credentials.login_request().await?, ());
    for _ in 0..count {
        let topic = Some("one".into());
        let group = Some("all".into());
        link.open_stream(Subscribe { topic, group, member: None, window: 0, max: 0, process: None });
    }
    while count > 0 {
        let (outgoing, incoming) = link.buffers();
        let read =
            transport.transfer(outgoing, incoming).await.map_err(|error| Error::Network(error.into()))?;
        while let Some(Received::Response((), response) | Received::StreamResponse(_, response)) =
            link.receive()?
        {
            if let Payload::CompressedBatches(page) = into_payload(response)? {
                count -= u64::from(page.count() > 0);
            }
        }
        if read == Some(0) {
            return Err(Error::Closed);
        }
    }
    Ok(transport)
}
