//! The tier drill's records. They are large, so that a debug build can write and check gigabytes.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use client::{Batch, Client, Error, Fetch, Options, Page};

use crate::drill::{Random, log, pause_for};
use crate::process::DEADLINE;
use crate::process::node::{Node, runtime};

/// Every batch has the same keys.
pub(super) const EVENTS: &str = "events";
/// Compacted. It gets every fourth batch, in which one key is new and the others repeat.
pub(super) const STATE: &str = "state";
const STATE_EVERY: u64 = 4;
const BATCH_RECORDS: u64 = 32;
pub(super) const VALUE_BYTES: usize = 16 << 10;
pub(super) const BATCH_BYTES: u64 = BATCH_RECORDS * VALUE_BYTES as u64;

/// The keys of one batch. Its number is each record's timestamp.
fn keys(topic: &str, batch: u64) -> Vec<u64> {
    match topic {
        EVENTS => (0..BATCH_RECORDS).collect(),
        _ if batch.is_multiple_of(STATE_EVERY) => (1..BATCH_RECORDS).chain([batch * BATCH_RECORDS]).collect(),
        _ => Vec::new(),
    }
}

fn value(key: u64, batch: u64) -> &'static [u8] {
    static POOL: LazyLock<Vec<u8>> =
        LazyLock::new(|| (0..1 << 19).flat_map(|seed| Random::new(seed).next().to_be_bytes()).collect());
    &POOL[Random::new((key << 32) | batch).below(POOL.len() - VALUE_BYTES)..][..VALUE_BYTES]
}

async fn connect(node: &Node) -> Result<Client, Error> {
    let options = Options::new(node.fixture.address(), "admin", "admin123");
    Client::connect_with(Options { reconnect_timeout: Duration::ZERO, request_timeout: DEADLINE, ..options })
        .await
}

/// One writer and one reader, which move to the next node after an error.
#[derive(Default)]
pub(super) struct Clients {
    /// The batches below this number are acknowledged.
    pub(super) acked: AtomicU64,
    /// The writer runs at full speed up to this batch, and slowly beyond it.
    pub(super) target: AtomicU64,
    is_stopping: AtomicBool,
}

/// Stops the clients on drop, and so also when the drill fails.
pub(super) struct Running<'a>(pub(super) &'a Clients);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.is_stopping.store(true, SeqCst);
    }
}

impl Clients {
    fn repeat(&self, role: &str, nodes: &[Node], mut work: impl AsyncFnMut(&Node) -> Result<(), Error>) {
        let runtime = runtime();
        let mut errors = BTreeMap::<String, u64>::new();
        for node in nodes.iter().cycle().take_while(|_| !self.is_stopping.load(SeqCst)) {
            // A producer would retry a destroyed cluster for minutes.
            let stopped = async {
                while !self.is_stopping.load(SeqCst) {
                    tokio::time::sleep(Duration::from_millis(250)).await;
                }
            };
            let attempt = work(node);
            let result = runtime.block_on(async {
                tokio::select! {
                    result = attempt => result,
                    () = stopped => Ok(()),
                }
            });
            if let Err(error) = result {
                *errors
                    .entry(error.reason().map_or_else(|| error.to_string(), |it| it.to_string()))
                    .or_default() += 1;
            }
            pause_for(Duration::from_millis(250));
        }
        log(&format!("the {role}'s errors: {errors:?}"));
    }

    pub(super) fn write(&self, nodes: &[Node]) {
        self.repeat("writer", nodes, async |node: &Node| {
            let client = connect(node).await?;
            let mut producers = [STATE, EVENTS].map(|topic| (topic, client.producer(topic, 8)));
            while !self.is_stopping.load(SeqCst) {
                let number = self.acked.load(SeqCst);
                for (topic, producer) in
                    producers.iter_mut().filter(|(topic, _)| !keys(topic, number).is_empty())
                {
                    let mut batch = Batch::default();
                    for key in keys(topic, number) {
                        batch.push_parts(Some(&key.to_be_bytes()), value(key, number), number);
                    }
                    producer.send(batch).await?;
                    producer.flush().await?;
                }
                if self.acked.fetch_add(1, SeqCst) >= self.target.load(SeqCst) {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
            Ok(())
        });
    }

    /// Reads `EVENTS` again and again, slower than the writer, and so mostly from the location.
    pub(super) fn read(&self, nodes: &[Node]) {
        let mut reader = Reader::new(EVENTS);
        self.repeat("reader", nodes, async |node: &Node| {
            let client = connect(node).await?;
            while !self.is_stopping.load(SeqCst) {
                let acked = self.acked.load(SeqCst);
                if !reader.read_page(&client).await? {
                    std::mem::replace(&mut reader, Reader::new(EVENTS)).assert_has(acked);
                    break;
                }
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
            Ok(())
        });
    }
}

/// Reads a topic, and checks each record's content and its place among those of its key.
#[derive(Clone)]
pub(super) struct Reader {
    topic: &'static str,
    pub(super) fetch: Fetch,
    /// For each key, one more than its highest batch.
    ends: BTreeMap<u64, u64>,
    /// Includes the duplicates from a writer that moved to another node.
    pub(super) records: u64,
}

impl Reader {
    pub(super) fn new(topic: &'static str) -> Self {
        let fetch = Fetch { topic: Some(Bytes::from(topic)), max: 128, ..Fetch::default() };
        Self { topic, fetch, ends: BTreeMap::new(), records: 0 }
    }

    /// Reads until the topic ends, or until it has the records of so many batches.
    pub(super) fn read(&mut self, node: &Node, batches: u64) -> Result<(), Error> {
        runtime().block_on(async {
            let client = connect(node).await?;
            while self.records / BATCH_RECORDS < batches && self.read_page(&client).await? {}
            Ok(())
        })
    }

    /// Returns `false` at the end.
    async fn read_page(&mut self, client: &Client) -> Result<bool, Error> {
        let page: Page = client.fetch(self.fetch.clone()).await?;
        assert_eq!(page.lost, 0, "{} skipped records", self.topic);
        for record in page.decode_records().unwrap() {
            let key = u64::from_be_bytes(record.key.as_deref().unwrap().try_into().unwrap());
            let batch = record.timestamp;
            let end = self.ends.entry(key).or_default();
            assert!(record.value == value(key, batch), "key {key} of batch {batch} is corrupt");
            assert!(batch + 1 >= *end, "{}: key {key} went back from {end} to {batch}", self.topic);
            assert!(batch <= *end || self.topic == STATE, "key {key} skipped from {end} to {batch}");
            *end = batch + 1;
        }
        self.records += u64::from(page.count);
        self.fetch.cursor = Some(page.next_cursor);
        Ok(page.count > 0)
    }

    #[track_caller]
    pub(super) fn assert_has(&self, batches: u64) {
        for batch in 0..batches {
            let missing = keys(self.topic, batch).into_iter().find(|key| self.ends.get(key) <= Some(&batch));
            assert_eq!(missing, None, "{} lacks a key of batch {batch} of {batches}", self.topic);
        }
    }

    /// Whether it has read less than half of what `STATE` was sent.
    pub(super) fn is_compacted(&self, batches: u64) -> bool {
        self.records < batches / STATE_EVERY * BATCH_RECORDS / 2
    }
}
