//! What each of many idle things costs one broker: `make costs`. `SCALE` divides the numbers; `ONLY` is a part of
//! the names of the rows that are wanted.
//!
//! Each kind has a new broker. Memory is what the process has resident beyond what it had when it was empty: as the things
//! were made, and after a kill and a start for those that outlive one. What is idle must not be paid for by what is not: beside
//! them, records are appended to another topic one by one, and the core's time for each is taken.

use std::time::{Duration, Instant};

use client::{Client, Error, Fetch};
use tokio::task::JoinSet;

use crate::broker::Broker;
use crate::probe::{Probe, say};
use crate::scale::{record, wide};
use crate::setting;

/// Connections that make things.
const MAKERS: u64 = 32;
/// How long the broker is left alone, and then watched.
const IDLE: Duration = Duration::from_secs(10);
/// Records appended before the things are made, and beside them.
const APPENDS: u32 = 2_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Topic,
    Range,
    Segment,
    Written,
    Group,
    Member,
    Connection,
    Stream,
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    say(
        "| idle | so many | bytes each | descriptors | % of a core | µs for an append: before, beside them | start, s | bytes each after it |\n|---|---:|---:|---:|---:|---:|---:|---:|",
    );
    for (kind, name, count) in [
        (Kind::Topic, "topic", 100_000),
        (Kind::Written, "topic with an active segment", 20_000),
        (Kind::Range, "range, with the one it was split from", 16_000),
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
    // What was freed is given back at once, and in small pages: it is what is kept that is measured.
    broker.settings = vec![("MIMALLOC_PURGE_DELAY", "0"), ("MIMALLOC_ALLOW_THP", "0")];
    broker.settings.extend((kind == Kind::Segment).then_some(("MALACHI_SEGMENT_MAX_BYTES", "1")));
    let client = broker.start().await;
    client.create_topic("one", 0).await?;
    client.produce("one", &[record(0, 0)]).await?;
    // Where every record ends a segment, an append is something else.
    let appends = if kind == Kind::Segment { APPENDS / 20 } else { APPENDS };
    client.create_topic("busy", 0).await?;
    let alone = append(&broker, appends).await?;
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
        Kind::Topic | Kind::Segment | Kind::Written | Kind::Group | Kind::Member => {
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
    let bytes = each(&probe);
    let beside = append(&broker, appends).await?;
    let row = format!("| {name} | {count} | {bytes} | {more} | {busy:.1} | {alone:.0}, {beside:.0} |");
    if matches!(kind, Kind::Member | Kind::Connection | Kind::Stream) {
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

/// Microseconds of the core for each of so many records that are appended one after the other.
async fn append(broker: &Broker, count: u32) -> Result<f64, Error> {
    let (client, before) = (broker.client().await?, broker.core_seconds());
    for number in 0..count.into() {
        client.produce("busy", &[record(number, number)]).await?;
    }
    Ok((broker.core_seconds() - before) * 1e6 / f64::from(count))
}

/// One maker's share of so many.
async fn make(client: Client, kind: Kind, maker: u64, count: u64) -> Result<(), Error> {
    let end = client.seek_time("one", u64::MAX).await?;
    for number in (maker..count).step_by(MAKERS as usize) {
        let name = format!("name-{}", if kind == Kind::Segment { maker } else { number });
        if kind == Kind::Group {
            client.commit("one", name.as_bytes(), end.clone()).await?;
        } else if kind == Kind::Member {
            // It stays one for half a minute.
            let (topic, group, member) = (Some("one".into()), Some(name.clone().into()), Some("m".into()));
            client.fetch(Fetch { topic, group, member, max: 1, ..Fetch::default() }).await?;
        } else if kind != Kind::Segment || number == maker {
            client.create_topic(&name, 0).await?;
        }
        if matches!(kind, Kind::Segment | Kind::Written) {
            client.produce(&name, &[record(number, number)]).await?;
        }
    }
    Ok(())
}
