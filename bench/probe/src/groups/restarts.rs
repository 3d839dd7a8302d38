//! Runs a consumer group of eight and restarts one member every five seconds.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, Error, Record};
use load::Summary;
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, NODES};
use crate::probe::print_line;

const MEMBERS: usize = 8;
const RANGES: u32 = 32;
const RESTART_INTERVAL: Duration = Duration::from_secs(5);
/// How long a restarted member stays down.
const DOWNTIME: Duration = Duration::from_millis(200);
/// Records per request. `PAUSE` separates the requests.
const RECORDS: u64 = 8;
const PAUSE: Duration = Duration::from_millis(20);
/// Records sent during the warm-up are not measured, because of the coordinator's initial rebalance delay.
const WARMUP: Duration = Duration::from_secs(10);
/// How long to wait for the remaining records after the producer stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Delivery statistics shared by all members.
struct Deliveries {
    started: Instant,
    /// Time to first delivery, indexed by record number.
    latencies: Vec<Option<Duration>>,
    duplicates: u64,
    /// Number of leading records excluded from the results.
    warmup_records: usize,
    members: [MemberStats; MEMBERS],
}

#[derive(Clone, Copy)]
struct MemberStats {
    records: u64,
    last: Instant,
    longest_gap: Duration,
}

impl Deliveries {
    fn record(&mut self, member: usize, value: &[u8]) {
        let text = String::from_utf8_lossy(value);
        let (number, sent) = text.split_once(' ').expect("malformed record value");
        let number: usize = number.parse().expect("malformed record number");
        let sent = Duration::from_micros(sent.parse().expect("malformed send time"));
        if self.latencies.len() <= number {
            self.latencies.resize(number + 1, None);
        }
        match self.latencies[number] {
            Some(_) => self.duplicates += 1,
            None => self.latencies[number] = Some(self.started.elapsed().saturating_sub(sent)),
        }
        if sent < WARMUP {
            self.warmup_records = self.latencies.len();
            self.members[member].last = Instant::now();
            return;
        }
        let stats = &mut self.members[member];
        stats.longest_gap = stats.longest_gap.max(stats.last.elapsed());
        (stats.records, stats.last) = (stats.records + 1, Instant::now());
    }
}

type Shared = Arc<Mutex<Deliveries>>;

fn lock(deliveries: &Shared) -> std::sync::MutexGuard<'_, Deliveries> {
    deliveries.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Consumes and commits until `leave` is set.
async fn run_member(address: String, number: usize, deliveries: Shared, leave: Arc<AtomicBool>) {
    let Ok(client) = Client::connect(&address, "admin", "admin123").await else { return };
    let builder = client.consumer("jobs").group("team").member(format!("m{number}"));
    let Ok(mut consumer) = builder.wait(Duration::from_millis(500)).max(500).open().await else { return };
    while !leave.load(Ordering::Relaxed) {
        let Ok(page) = consumer.poll().await else { continue };
        for record in page.decode_records().expect("failed to decode the records") {
            lock(&deliveries).record(number, &record.value);
        }
        if !page.records.is_empty() {
            drop(consumer.commit().await);
        }
    }
    drop(consumer.leave().await);
}

pub(crate) async fn run(program: &str, duration: Duration) -> Result<(), Error> {
    let mut cluster = Cluster::new(program, 1);
    cluster.start().await;
    let client = cluster.client(0).await?;
    client.create_topic("jobs", 16).await?;
    client.split_topic("jobs", RANGES).await?;
    let started = Instant::now();
    let stats = MemberStats { records: 0, last: started, longest_gap: Duration::ZERO };
    let deliveries = Deliveries {
        started,
        latencies: Vec::new(),
        duplicates: 0,
        warmup_records: 0,
        members: [stats; MEMBERS],
    };
    let deliveries: Shared = Arc::new(Mutex::new(deliveries));
    let start = |number: usize| -> (JoinHandle<()>, Arc<AtomicBool>) {
        let leave = Arc::new(AtomicBool::new(false));
        let address = format!("127.0.0.1:{}", cluster.nodes[number % NODES].port());
        (tokio::spawn(run_member(address, number, Arc::clone(&deliveries), Arc::clone(&leave))), leave)
    };
    let mut members: Vec<_> = (0..MEMBERS).map(start).collect();
    let producer = tokio::spawn({
        let client = cluster.client(1).await?;
        async move {
            let mut number = 0;
            while started.elapsed() < duration {
                let sent = started.elapsed().as_micros();
                let record = |number: u64| Record {
                    key: Some(Bytes::from(format!("k{}", number % 9973))),
                    value: Bytes::from(format!("{number} {sent}")),
                    timestamp: 0,
                    headers: Vec::new(),
                };
                let records: Vec<Record> = (number..number + RECORDS).map(record).collect();
                client.produce("jobs", &records).await.expect("produce failed");
                number += RECORDS;
                tokio::time::sleep(PAUSE).await;
            }
            number
        }
    });
    tokio::time::sleep(WARMUP).await;
    let mut restarts = 0;
    while started.elapsed() + RESTART_INTERVAL < duration {
        tokio::time::sleep(RESTART_INTERVAL).await;
        let number = restarts % MEMBERS;
        let (task, leave) = &mut members[number];
        if (restarts / MEMBERS).is_multiple_of(2) {
            task.abort();
            drop(task.await);
        } else {
            leave.store(true, Ordering::Relaxed);
            drop(task.await);
        }
        tokio::time::sleep(DOWNTIME).await;
        members[number] = start(number);
        restarts += 1;
    }
    let produced = usize::try_from(producer.await.expect("no panic")).unwrap_or(usize::MAX);
    let ended = Instant::now();
    while lock(&deliveries).latencies.iter().filter(|latency| latency.is_some()).count() < produced {
        assert!(ended.elapsed() < DRAIN_TIMEOUT, "not every record was delivered");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    print_report(&lock(&deliveries), restarts);
    for (task, leave) in members {
        leave.store(true, Ordering::Relaxed);
        drop(task.await);
    }
    Ok(())
}

fn print_report(deliveries: &Deliveries, restarts: usize) {
    let latencies: Summary =
        deliveries.latencies.iter().skip(deliveries.warmup_records).flatten().copied().collect();
    print_line(&format!(
        "{restarts} restarts in {:.0} s, {} records, all delivered, {} redelivered",
        deliveries.started.elapsed().as_secs_f64(),
        latencies.count,
        deliveries.duplicates
    ));
    print_line(&format!("  end-to-end latency:  {latencies}"));
    let longest_gap = deliveries.members.iter().map(|stats| stats.longest_gap).max().unwrap_or_default();
    let min = deliveries.members.iter().map(|stats| stats.records).min().unwrap_or_default();
    let max = deliveries.members.iter().map(|stats| stats.records).max().unwrap_or_default();
    print_line(&format!(
        "  longest delivery gap for a member, including restarts: {:.1} s; records per member: {min} to \
         {max}",
        longest_gap.as_secs_f64()
    ));
}
