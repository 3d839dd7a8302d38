//! Measures the write pause caused by splits and merges under load.
//!
//! The topic's left half is repeatedly split and merged while its right half is untouched. Each half has a
//! producer with one request in flight. An operation's pause is the left producer's slowest request, from the
//! start of the operation through the first request that starts after it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, Error, Event, Record};
use load::Summary;
use tokio::sync::mpsc;
use types::Keyspace;
use types::keyspace::KeyHash;

use super::record;
use crate::broker::Broker;

const TOPIC: &str = "churn";
/// Number of keys per half. Every request has one record for each.
const KEYS: usize = 10;

/// Start and end time of one request.
type RequestSpan = (Instant, Instant);

struct Writer {
    client: Client,
    keys: Vec<u64>,
    done: Arc<AtomicBool>,
    spans: mpsc::UnboundedSender<RequestSpan>,
}

impl Writer {
    /// Returns the number of requests sent.
    async fn run(self) -> Result<u64, Error> {
        let mut next = 0;
        while !self.done.load(Ordering::Relaxed) {
            let records: Vec<Record> = self.keys.iter().map(|key| record(*key, next)).collect();
            let start = Instant::now();
            self.client.produce(TOPIC, &records).await?;
            next += 1;
            // The receiver stops listening after the last merge.
            let _ = self.spans.send((start, Instant::now()));
        }
        Ok(next)
    }
}

/// Consumes until `written` is set and the topic is drained. Returns the number of records per key.
async fn read(client: Client, written: Arc<AtomicBool>) -> Result<BTreeMap<Bytes, u64>, Error> {
    let mut next: BTreeMap<Bytes, u64> = BTreeMap::new();
    // The second consumer starts after the last write, so it ends at the real end of the topic.
    for follow in [true, false] {
        let mut consumer = client.stream_consumer(TOPIC).group("g").follow(follow).open().await?;
        while !(follow && written.load(Ordering::Relaxed)) {
            let Ok(event) = tokio::time::timeout(Duration::from_millis(200), consumer.next()).await else {
                continue;
            };
            let Some(event) = event else { break };
            let Event::Records(records) = event? else { continue };
            for record in records.iter() {
                let value: u64 = String::from_utf8_lossy(&record.value).parse().unwrap_or(u64::MAX);
                let expected = next.entry(record.key.unwrap_or_default()).or_default();
                assert_eq!(value, *expected, "skipped, repeated or out of order");
                *expected += 1;
            }
            consumer.commit().await?;
        }
        consumer.close().await?;
    }
    Ok(next)
}

/// Runs a split or merge and returns its result and pause.
async fn measure_pause<T>(
    operation: impl Future<Output = Result<T, Error>>,
    spans: &mut mpsc::UnboundedReceiver<RequestSpan>,
) -> Result<(T, Duration), Error> {
    let requested = Instant::now();
    let result = operation.await?;
    let done = Instant::now();
    let mut longest = Duration::ZERO;
    while let Some((start, end)) = spans.recv().await {
        if end >= requested {
            longest = longest.max(end - start);
        }
        if start >= done {
            break;
        }
    }
    Ok((result, longest))
}

/// Runs `times` splits and merges, checks that each key's records arrive once and in order, and returns the
/// summary lines.
pub(crate) async fn run(broker: &Broker, times: usize) -> Result<Vec<String>, Error> {
    let client = broker.client().await?;
    client.create_topic(TOPIC, 16).await?;
    let (mut parent, _) = client.split_range(TOPIC, 0).await?;
    let keyspace = Keyspace::from_bits(16).expect("16 bits is a valid keyspace width");
    let is_left = |key: &u64| {
        let position = keyspace.position(KeyHash::Xxh32, key.to_string().as_bytes());
        u64::from(position.0) < keyspace.size() / 2
    };
    let (left_keys, right_keys): (Vec<u64>, Vec<u64>) = (0..1000).partition(is_left);
    let done = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicBool::new(false));
    let (left_in, mut left) = mpsc::unbounded_channel();
    let (right_in, mut right) = mpsc::unbounded_channel();
    let mut writers = Vec::new();
    for (keys, spans) in [(left_keys, left_in), (right_keys, right_in)] {
        let keys = keys.into_iter().take(KEYS).collect();
        let writer = Writer { client: broker.client().await?, keys, done: done.clone(), spans };
        writers.push(tokio::spawn(writer.run()));
    }
    let reader = tokio::spawn(read(broker.client().await?, written.clone()));
    let mut pauses = Vec::with_capacity(times);
    for _ in 0..times / 2 {
        let ((low, high), split) = measure_pause(client.split_range(TOPIC, parent), &mut left).await?;
        let (merged, merge) = measure_pause(client.merge_ranges(TOPIC, low, high), &mut left).await?;
        parent = merged;
        pauses.extend([split, merge]);
    }
    done.store(true, Ordering::Relaxed);
    let mut written_each = Vec::new();
    for writer in writers {
        written_each.push(writer.await.expect("the writer does not panic")?);
    }
    written.store(true, Ordering::Relaxed);
    let read = reader.await.expect("the reader saw records out of order")?;
    let expected: u64 = written_each.iter().map(|count| count * KEYS as u64).sum();
    assert_eq!(read.len(), 2 * KEYS, "some keys were not delivered");
    assert_eq!(read.into_values().sum::<u64>(), expected, "some records were not delivered");
    let others: Summary =
        std::iter::from_fn(|| right.try_recv().ok()).map(|(start, end)| end - start).collect();
    Ok(vec![
        format!("pause per split or merge: {}", Summary::from_iter(pauses)),
        format!("{} requests to the other range: {others}", others.count),
        format!("{expected} records, in order per key"),
    ])
}
