//! A group of eight of which one member is restarted every five seconds.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, Error, Record};
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, NODES};
use crate::probe::say;

const MEMBERS: usize = 8;
const RANGES: usize = 32;
const EVERY: Duration = Duration::from_secs(5);
/// How long a member that was restarted is away.
const AWAY: Duration = Duration::from_millis(200);
/// Records in one request, and the pause after it.
const RECORDS: u64 = 8;
const PAUSE: Duration = Duration::from_millis(20);
/// What was sent earlier is given, and not counted: the coordinator of a new topic first waits for members there may be.
const WARM: Duration = Duration::from_secs(10);
/// Longest wait for what was not given yet.
const REST_MAX: Duration = Duration::from_secs(60);

/// What was given.
struct Given {
    began: Instant,
    /// By record: how long it took until somebody was given it.
    first: Vec<Option<Duration>>,
    repeated: u64,
    /// Records before this one are not counted.
    warm: usize,
    members: [Seen; MEMBERS],
}

#[derive(Clone, Copy)]
struct Seen {
    records: u64,
    last: Instant,
    longest: Duration,
}

impl Given {
    fn take(&mut self, member: usize, value: &[u8]) {
        let text = String::from_utf8_lossy(value);
        let (number, sent) = text.split_once(' ').expect("it is ours");
        let number: usize = number.parse().expect("it is ours");
        let sent = Duration::from_micros(sent.parse().expect("it is ours"));
        if self.first.len() <= number {
            self.first.resize(number + 1, None);
        }
        match self.first[number] {
            Some(_) => self.repeated += 1,
            None => self.first[number] = Some(self.began.elapsed().saturating_sub(sent)),
        }
        if sent < WARM {
            self.warm = self.first.len();
            self.members[member].last = Instant::now();
            return;
        }
        let seen = &mut self.members[member];
        seen.longest = seen.longest.max(seen.last.elapsed());
        (seen.records, seen.last) = (seen.records + 1, Instant::now());
    }
}

type Shared = Arc<Mutex<Given>>;

fn lock(given: &Shared) -> std::sync::MutexGuard<'_, Given> {
    given.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads and commits until it is to leave.
async fn member(address: String, number: usize, given: Shared, leave: Arc<AtomicBool>) {
    let Ok(client) = Client::connect(&address, "admin", "admin123").await else { return };
    let builder = client.consumer("jobs").group("team").member(format!("m{number}"));
    let Ok(mut consumer) = builder.wait(Duration::from_millis(500)).max(500).open().await else { return };
    while !leave.load(Ordering::Relaxed) {
        let Ok(page) = consumer.poll().await else { continue };
        for record in page.decode_records().expect("a page holds records") {
            lock(&given).take(number, &record.value);
        }
        if !page.records.is_empty() {
            drop(consumer.commit().await);
        }
    }
    drop(consumer.leave().await);
}

pub(crate) async fn run(program: &str, time: Duration) -> Result<(), Error> {
    let mut cluster = Cluster::new(program, "1");
    cluster.start().await;
    let client = cluster.client(0).await?;
    client.create_topic("jobs", 16).await?;
    let mut active = std::collections::VecDeque::from([0]);
    while active.len() < RANGES {
        let Some(range) = active.pop_front() else { break };
        let (left, right) = client.split_range("jobs", range).await?;
        active.extend([left, right]);
    }
    let began = Instant::now();
    let seen = Seen { records: 0, last: began, longest: Duration::ZERO };
    let given = Given { began, first: Vec::new(), repeated: 0, warm: 0, members: [seen; MEMBERS] };
    let given: Shared = Arc::new(Mutex::new(given));
    let start = |number: usize| -> (JoinHandle<()>, Arc<AtomicBool>) {
        let leave = Arc::new(AtomicBool::new(false));
        let address = format!("127.0.0.1:{}", cluster.client_port(number % NODES));
        (tokio::spawn(member(address, number, Arc::clone(&given), Arc::clone(&leave))), leave)
    };
    let mut members: Vec<_> = (0..MEMBERS).map(start).collect();
    let producer = tokio::spawn({
        let client = cluster.client(1).await?;
        async move {
            let mut number = 0;
            while began.elapsed() < time {
                let sent = began.elapsed().as_micros();
                let record = |number: u64| Record {
                    key: Some(Bytes::from(format!("k{}", number % 9973))),
                    value: Bytes::from(format!("{number} {sent}")),
                    timestamp: 0,
                    headers: Vec::new(),
                };
                let records: Vec<Record> = (number..number + RECORDS).map(record).collect();
                client.produce("jobs", &records).await.expect("nothing is wrong with the brokers");
                number += RECORDS;
                tokio::time::sleep(PAUSE).await;
            }
            number
        }
    });
    tokio::time::sleep(WARM).await;
    let mut turn = 0;
    while began.elapsed() + EVERY < time {
        tokio::time::sleep(EVERY).await;
        let number = turn % MEMBERS;
        let (task, leave) = &mut members[number];
        if (turn / MEMBERS).is_multiple_of(2) {
            task.abort();
            drop(task.await);
        } else {
            leave.store(true, Ordering::Relaxed);
            drop(task.await);
        }
        tokio::time::sleep(AWAY).await;
        members[number] = start(number);
        turn += 1;
    }
    let produced = usize::try_from(producer.await.expect("no panic")).unwrap_or(usize::MAX);
    let ended = Instant::now();
    while lock(&given).first.iter().filter(|first| first.is_some()).count() < produced {
        assert!(ended.elapsed() < REST_MAX, "not every record was given");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    tell(&mut lock(&given), turn);
    for (task, leave) in members {
        leave.store(true, Ordering::Relaxed);
        drop(task.await);
    }
    Ok(())
}

fn tell(given: &mut Given, restarts: usize) {
    let mut took: Vec<Duration> = given.first.iter().skip(given.warm).flatten().copied().collect();
    took.sort_unstable();
    let at = |share: f64| {
        let index = ((took.len().max(1) - 1) as f64 * share) as usize;
        took.get(index).map_or(0.0, |took| took.as_secs_f64() * 1e3)
    };
    say(&format!(
        "{restarts} restarts in {:.0} s, {} records, each given, {} again",
        given.began.elapsed().as_secs_f64(),
        took.len(),
        given.repeated
    ));
    say(&format!(
        "  from before it was sent until it was given:  p50 {:.1} ms  p99 {:.1} ms  p99.9 {:.1} ms  longest {:.1} ms",
        at(0.5),
        at(0.99),
        at(0.999),
        at(1.0)
    ));
    let longest = given.members.iter().map(|seen| seen.longest).max().unwrap_or_default();
    let least = given.members.iter().map(|seen| seen.records).min().unwrap_or_default();
    let most = given.members.iter().map(|seen| seen.records).max().unwrap_or_default();
    say(&format!(
        "  longest that a member was given nothing, its restarts included: {:.1} s; records of a member: {least} to {most}",
        longest.as_secs_f64()
    ));
}
