//! Measures how late records arrive during a rolling restart: `make bench NAME=rolling-restart`.
//!
//! In each of `ROUNDS` rounds, each of three nodes gets SIGTERM and is restarted. Every node starts out with one
//! consumer of each kind. A delay runs from the moment a record is sent to its first delivery, so it includes
//! the producer's pauses. Every record must be delivered.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::{Batch, Client, Error};
use load::Table;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, NODES};
use crate::probe::print_line;
use crate::setting;

const TOPIC: &str = "jobs";
const RANGES: u64 = 8;
const SEND_INTERVAL: Duration = Duration::from_millis(20);
const DOWNTIME: Duration = Duration::from_secs(1);
/// Time between one node's return and the next node's stop.
const UPTIME: Duration = Duration::from_secs(4);
/// The benchmark fails if records are missing and none arrives for this long.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Consumers that together must receive every record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Audience {
    PollingGroup,
    PushGroup,
    /// A consumer without a group, which first connects to this node.
    Plain(usize),
}

/// Carries each delivery's audience, record number and time.
type Deliveries = mpsc::Sender<(Audience, usize, Instant)>;

async fn consume(client: Client, audience: Audience, member: String, out: Deliveries) -> Result<(), Error> {
    let mut subscription = None;
    let mut builder = client.consumer(TOPIC);
    match audience {
        Audience::PollingGroup => builder = builder.group("polling").member(member),
        Audience::PushGroup => subscription = Some(client.subscription(TOPIC, b"push").member(member).open()),
        Audience::Plain(_) => {}
    }
    let mut consumer = builder.open().await?;
    loop {
        let page = match &mut subscription {
            Some(subscription) => subscription.next().await?,
            None => consumer.poll().await?,
        };
        for record in page.decode_records().expect("failed to decode the records") {
            let number = usize::from_be_bytes(*record.value.first_chunk().expect("malformed record value"));
            if out.send((audience, number, Instant::now())).await.is_err() {
                return Ok(());
            }
        }
        if audience == Audience::PollingGroup {
            consumer.commit().await?;
        }
    }
}

/// Produces until `stop` closes. Returns each record's send time, and the longest wait for an acknowledgement.
async fn produce(client: Client, stop: oneshot::Sender<()>) -> Result<(Vec<Instant>, Duration), Error> {
    let (mut producer, mut sent, mut longest) = (client.producer(TOPIC, 1), Vec::new(), Duration::ZERO);
    while !stop.is_closed() {
        let (mut batch, now) = (Batch::default(), Instant::now());
        for _ in 0..RANGES {
            let number = sent.len().to_be_bytes();
            batch.push_parts(Some(&number), &number, 0);
            sent.push(now);
        }
        producer.send(batch).await?;
        producer.flush().await?;
        longest = longest.max(now.elapsed());
        sleep(SEND_INTERVAL).await;
    }
    Ok((sent, longest))
}

/// Restarts the nodes under load, and returns the result of [`produce`].
async fn restart_nodes(cluster: &mut Cluster) -> Result<(Vec<Instant>, Duration), Error> {
    sleep(UPTIME).await;
    let (stop, running) = oneshot::channel();
    let producer = tokio::spawn(produce(cluster.client(0).await?, stop));
    for node in (0..setting("ROUNDS", 3)).flat_map(|_| 0..NODES) {
        sleep(UPTIME).await;
        cluster.nodes[node].stop().await;
        sleep(DOWNTIME).await;
        cluster.nodes[node].spawn();
        cluster.wait_until_healthy().await;
    }
    sleep(UPTIME).await;
    drop(running);
    producer.await.expect("the producer panicked")
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let mut cluster = Cluster::new(program, 1);
    cluster.start().await;
    let client = cluster.client(0).await?;
    client.create_topic(TOPIC, 16).await?;
    for range in 0..RANGES - 1 {
        client.split_range(TOPIC, range).await?;
    }
    let (out, mut deliveries) = mpsc::channel(1 << 16);
    let mut consumers = JoinSet::new();
    // For each audience, the time at which each record first arrived, and the number of deliveries.
    let mut received: BTreeMap<Audience, (BTreeMap<usize, Instant>, usize)> = BTreeMap::new();
    for node in 0..NODES {
        for audience in [Audience::PollingGroup, Audience::PushGroup, Audience::Plain(node)] {
            received.entry(audience).or_default();
            consumers.spawn(consume(cluster.client(node).await?, audience, format!("m{node}"), out.clone()));
        }
    }
    let mut restarts = std::pin::pin!(restart_nodes(&mut cluster));
    let (mut sent, mut longest_ack) = (Vec::new(), Duration::ZERO);
    while sent.is_empty() || received.values().any(|(first, _)| first.len() < sent.len()) {
        tokio::select! {
            result = &mut restarts, if sent.is_empty() => (sent, longest_ack) = result?,
            Some(result) = consumers.join_next() => result.expect("a consumer panicked")?,
            delivery = timeout(DELIVERY_TIMEOUT, deliveries.recv()) => {
                let (audience, number, at) = delivery.ok().flatten().expect("not every record was delivered");
                let (first, count) = received.entry(audience).or_default();
                first.entry(number).or_insert(at);
                *count += 1;
            }
        }
    }
    let mut table = Table::new(["client", ">worst delay, ms", ">redelivered"]);
    table.row(["Producer", &longest_ack.as_millis().to_string()]);
    for (audience, (first, count)) in received {
        let worst = first.iter().map(|(number, at)| *at - sent[*number]).max().unwrap_or_default();
        table.row([
            format!("{audience:?}"),
            worst.as_millis().to_string(),
            (count - first.len()).to_string(),
        ]);
    }
    print_line(&format!("{table}\n{} records acknowledged, all delivered", sent.len()));
    Ok(())
}
