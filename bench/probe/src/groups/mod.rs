//! What groups bear: `make groups`.
//!
//! First a group of eight on three nodes, of which one member is restarted every five seconds for `GROUPS_SECONDS` (600):
//! in turn without a word, its connection simply gone, and by leaving. Tells how long records took from before they were
//! sent until somebody was given them for the first time, and the longest that a member was given nothing. Every record
//! must be given. Then one node with 1,000 groups on one topic, and with 1,000 members of one group; `GROUPS_SCALE`
//! divides both. Tells what the broker holds, and what an append costs it with nobody, with the groups, and with the
//! members waiting.
//!
//! Whoever runs it must be allowed 5,000 open files (`ulimit -n`): the connections are its own too.

mod restarts;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, Error, Fetch, Record};

use crate::broker::Broker;
use crate::probe::{Probe, say};

/// Appends whose cost is told.
const APPENDS: u32 = 2_000;
/// The same while each of them is waited for by everybody.
const AWAITED: u32 = 30;
/// Longest time until everybody waits.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// Until what was asked last has come to the broker.
const SETTLED: Duration = Duration::from_secs(2);
/// How long a long poll waits.
const POLL_MS: u32 = 30_000;
/// Ticks of processor time in a second, on every Linux there is.
const TICKS: f64 = 100.0;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn record(key: u64) -> Record {
    let key = Some(Bytes::from(key.to_string()));
    Record { key, value: Bytes::from_static(b"for a group"), timestamp: 0, headers: Vec::new() }
}

/// Processor time of the broker so far.
fn spent(broker: &Broker) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", broker.pid())).unwrap_or_default();
    let fields = stat.rsplit_once(')').map(|(_, fields)| fields).unwrap_or_default();
    let ticks = fields.split_whitespace().skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok());
    ticks.sum::<f64>() / TICKS
}

/// Appends one record at a time; tells what each costs the broker.
async fn append(broker: &Broker, client: &Client, topic: &str, what: &str, count: u32) -> Result<(), Error> {
    let (before, began) = (spent(broker), Instant::now());
    for key in 0..count {
        client.produce(topic, &[record(key.into())]).await?;
    }
    let each = |seconds: f64| seconds * 1e6 / f64::from(count);
    let (processor, took) = (each(spent(broker) - before), each(began.elapsed().as_secs_f64()));
    say(&format!("  {what:<48} {processor:>9.0} us of processor, {took:>9.0} us for an append"));
    Ok(())
}

/// A reader that waits, takes what comes, commits it, and waits again, as often as it may.
async fn wait_again(
    client: Client,
    topic: &'static str,
    (group, member): (String, String),
    seen: Arc<Seen>,
) -> Result<(), Error> {
    loop {
        seen.asked.fetch_add(1, Ordering::Relaxed);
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
            seen.committed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// What readers have come to.
#[derive(Default)]
struct Seen {
    asked: AtomicU64,
    committed: AtomicU64,
}

async fn until(what: &AtomicU64, wanted: u64) -> Duration {
    let began = Instant::now();
    while what.load(Ordering::Relaxed) < wanted {
        assert!(began.elapsed() < WAIT_MAX, "{} of {wanted}", what.load(Ordering::Relaxed));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    began.elapsed()
}

async fn many(program: &str, divisor: u64) -> Result<(), Error> {
    let wanted = 1000 / divisor.max(1);
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    let mut probe = Probe::of(broker.pid());
    client.create_topic("t", 16).await?;
    client.produce("t", &[record(0)]).await?;
    probe.look("a topic with a record");
    append(&broker, &client, "t", "without groups", APPENDS).await?;
    probe.look(&format!("{APPENDS} records more"));
    let end = client.seek_time("t", u64::MAX).await?;
    for group in 0..wanted {
        client.commit("t", format!("g{group}").as_bytes(), end.clone()).await?;
    }
    probe.look(&format!("{wanted} groups that committed"));
    append(&broker, &client, "t", &format!("{wanted} groups with positions"), APPENDS).await?;
    let end = client.seek_time("t", u64::MAX).await?;
    for group in 0..wanted {
        client.commit("t", format!("g{group}").as_bytes(), end.clone()).await?;
    }
    probe.look("they are at the end");
    let mut waiting = tokio::task::JoinSet::new();
    let (seen, began) = (Arc::new(Seen::default()), Instant::now());
    for group in 0..wanted {
        let client = broker.client().await?;
        waiting.spawn(wait_again(client, "t", (format!("g{group}"), "m".to_owned()), Arc::clone(&seen)));
    }
    until(&seen.asked, wanted).await;
    let took = began.elapsed();
    tokio::time::sleep(SETTLED).await;
    probe.look(&format!("a member of each waits, after {:.1} s", took.as_secs_f64()));
    let (before, began) = (spent(&broker), Instant::now());
    for turn in 1..=u64::from(AWAITED) {
        client.produce("t", &[record(turn)]).await?;
        until(&seen.committed, turn * wanted).await;
    }
    let each = |seconds: f64| seconds * 1e3 / f64::from(AWAITED);
    say(&format!(
        "  {:<48} {:>9.1} ms of processor, {:>9.1} ms until each was given it and has committed",
        "an append that all of them wait for",
        each(spent(&broker) - before),
        each(began.elapsed().as_secs_f64())
    ));
    waiting.shutdown().await;
    probe.look("they are gone");

    client.create_topic("wide", 16).await?;
    let mut active = std::collections::VecDeque::from([0]);
    while (active.len() as u64) < wanted {
        let Some(range) = active.pop_front() else { break };
        let (left, right) = client.split_range("wide", range).await?;
        active.extend([left, right]);
    }
    for part in (0..4000).map(record).collect::<Vec<_>>().chunks(1000) {
        client.produce("wide", part).await?;
    }
    let end = client.seek_time("wide", u64::MAX).await?;
    client.commit("wide", b"team", end).await?;
    probe.look(&format!("a topic of {} ranges", active.len()));
    append(&broker, &client, "wide", "without members", APPENDS).await?;
    let end = client.seek_time("wide", u64::MAX).await?;
    client.commit("wide", b"team", end).await?;
    let (seen, began) = (Arc::new(Seen::default()), Instant::now());
    for member in 0..wanted {
        let client = broker.client().await?;
        waiting.spawn(wait_again(
            client,
            "wide",
            ("team".to_owned(), format!("m{member}")),
            Arc::clone(&seen),
        ));
    }
    until(&seen.asked, wanted).await;
    let took = began.elapsed();
    tokio::time::sleep(SETTLED).await;
    probe.look(&format!("{wanted} members wait, after {:.1} s", took.as_secs_f64()));
    append(&broker, &client, "wide", "each record waited for by one of them", APPENDS).await?;
    let began = Instant::now();
    while client.group_lag("wide", b"team").await?.records > 0 {
        assert!(began.elapsed() < WAIT_MAX, "not everything is committed");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    probe.look("they were given them, and committed");
    let group = client.describe_group("wide", b"team").await?;
    let idle = group.members.iter().filter(|member| member.ranges == 0).count();
    say(&format!("  {} members, {idle} of them without a range", group.members.len()));
    waiting.shutdown().await;
    Ok(())
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let seconds = number("GROUPS_SECONDS", 600);
    if seconds > 0 {
        restarts::run(program, Duration::from_secs(seconds)).await?;
    }
    many(program, number("GROUPS_SCALE", 1)).await
}
