//! What each of many idle things costs one broker: `make costs`. `SCALE` divides the numbers.
//!
//! Each kind has a new broker. Memory is what the process has resident beyond what it had when it was empty: as the things
//! were made, and after a kill and a start for those that outlive one.

use std::time::{Duration, Instant};

use client::{Client, Error};
use tokio::task::JoinSet;

use crate::broker::Broker;
use crate::probe::{Probe, say};
use crate::scale::{record, wide};
use crate::setting;

/// Connections that make things.
const MAKERS: u64 = 32;
/// How long the broker is left alone, and then watched.
const IDLE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Topic,
    Range,
    Segment,
    Written,
    Group,
    Connection,
    Stream,
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    say(
        "| idle | so many | bytes each | descriptors | % of a core | start, s | bytes each after it |\n|---|---:|---:|---:|---:|---:|---:|",
    );
    for (kind, name, count) in [
        (Kind::Topic, "topic", 100_000),
        (Kind::Written, "topic with an active segment", 20_000),
        (Kind::Range, "range, with the one it was split from", 16_000),
        (Kind::Segment, "sealed segment", 20_000),
        (Kind::Group, "group", 60_000),
        (Kind::Connection, "connection", 1_000),
        (Kind::Stream, "stream on a shared connection", 20_000),
    ] {
        measure(program, kind, name, count / setting("SCALE", 1)).await?;
    }
    Ok(())
}

async fn measure(program: &str, kind: Kind, name: &str, count: u64) -> Result<(), Error> {
    let mut broker = Broker::new(program);
    // What was freed is given back at once, and in small pages: it is what is kept that is measured.
    broker.settings = vec![("MIMALLOC_PURGE_DELAY", "0"), ("MIMALLOC_ALLOW_THP", "0")];
    broker.settings.extend((kind == Kind::Segment).then_some(("MALACHI_SEGMENT_MAX_BYTES", "1")));
    let client = broker.start().await;
    client.create_topic("one", 0).await?;
    client.produce("one", &[record(0, 0)]).await?;
    let empty = Probe::of(broker.pid());
    let (kib, descriptors) = (empty.kib(), empty.descriptors());
    let mut streams = Vec::new();
    match kind {
        Kind::Range => wide(&client, count as usize).await?,
        // A stream keeps its connection from timing out.
        Kind::Connection | Kind::Stream => {
            let sharing = if kind == Kind::Stream { 250 } else { 1 };
            for _ in 0..count / sharing {
                let client = broker.client().await?;
                for _ in 0..sharing {
                    let mut stream = client.subscription("one", b"all").open();
                    stream.next().await?;
                    streams.push(stream);
                }
            }
        }
        Kind::Topic | Kind::Segment | Kind::Written | Kind::Group => {
            let mut makers = JoinSet::new();
            for maker in 0..MAKERS {
                makers.spawn(make(broker.client().await?, kind, maker, count));
            }
            makers.join_all().await.into_iter().collect::<Result<(), Error>>()?;
        }
    }
    tokio::time::sleep(IDLE).await;
    let probe = Probe::of(broker.pid());
    tokio::time::sleep(IDLE).await;
    let each = |probe: &Probe| probe.kib().saturating_sub(kib) * 1024 / count;
    let (more, busy) =
        (probe.descriptors().saturating_sub(descriptors), probe.seconds() * 100.0 / IDLE.as_secs_f64());
    let row = format!("| {name} | {count} | {} | {more} | {busy:.1} |", each(&probe));
    if !streams.is_empty() {
        say(&format!("{row} | |"));
        return Ok(());
    }
    let before = broker.client().await?.topics("").await?.len();
    broker.kill();
    let began = Instant::now();
    let client = broker.start().await;
    say(&format!("{row} {:.1} | {} |", began.elapsed().as_secs_f64(), each(&Probe::of(broker.pid()))));
    assert_eq!(client.topics("").await?.len(), before);
    Ok(())
}

/// One maker's share of so many.
async fn make(client: Client, kind: Kind, maker: u64, count: u64) -> Result<(), Error> {
    let end = client.seek_time("one", u64::MAX).await?;
    for number in (maker..count).step_by(MAKERS as usize) {
        let name = format!("name-{}", if kind == Kind::Segment { maker } else { number });
        if kind == Kind::Group {
            client.commit("one", name.as_bytes(), end.clone()).await?;
        } else if kind != Kind::Segment || number == maker {
            client.create_topic(&name, 0).await?;
        }
        if matches!(kind, Kind::Segment | Kind::Written) {
            client.produce(&name, &[record(number, number)]).await?;
        }
    }
    Ok(())
}
